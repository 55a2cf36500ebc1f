"""A slow script occupies its own shard. Work that needs all shards waits for it without holding the others."""
import binascii
import contextlib
import time

import pytest
from support import wait_until

SHARDS = 4
KEYS = [next(f"k{n}" for n in range(99) if binascii.crc_hqx(b"k%d" % n, 0) % SHARDS == shard) for shard in range(SHARDS)]
GLOBAL = [("SCAN", 0), ("RANDOMKEY",), ("FUNCTION", "LIST"), ("RENAME", KEYS[3], KEYS[1])]
OPTIONS = ("--shards", str(SHARDS), "--move-clients", "no", "--appendonly", "yes", "--busy-reply-threshold")


def connect(server, stack):
    """One connection for each core."""
    clients = {}
    while len(clients) < SHARDS:
        client = stack.enter_context(server.client())
        clients[int(client.must("CLIENT", "INFO").split(b" io-thread=")[1].split()[0])] = client
    return [clients[core] for core in sorted(clients)]


@pytest.mark.parametrize("waiting", GLOBAL, ids=lambda it: it[0])
def test_other_shards_answer_during_an_endless_script(servers, waiting):
    with servers.slotwise(*OPTIONS, "0") as server, contextlib.ExitStack() as stack:
        stack.callback(server.process.kill)
        clients = connect(server, stack)
        clients[1].pipeline([("SET", key, 0) for key in KEYS])
        clients[3].send("EVAL", "while true do end", 1, KEYS[3])
        for n in range(15):  # longer than the interval of the AOF's epochs
            time.sleep(0.1)
            if n == 2:
                clients[2].send(*waiting)
            assert clients[1].must("INCR", KEYS[1]) > 0


def test_consecutive_scripts_starve_no_request_for_all_shards(servers):
    with servers.slotwise(*OPTIONS, "60000") as server, contextlib.ExitStack() as stack:
        clients = connect(server, stack)
        for _ in range(8):
            clients[3].send("EVAL", "for i = 1, 1e7 do end return redis.call('incr', KEYS[1])", 1, KEYS[3])
            clients[1].must("SET", KEYS[1], 1)
            assert clients[2].must("RANDOMKEY") and clients[0].must("FUNCTION", "LIST") == []
            assert clients[1].must("WAITAOF", 1, 0, 0) == [1, 0]
        wait_until(lambda: clients[1].must("GET", KEYS[3]) == b"8", 60, "all scripts to end")
