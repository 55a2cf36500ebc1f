"""A long write stores a worker's result. That equals what it stores within EXEC, and a running snapshot keeps the old value."""
import json

import pytest
from cluster_kit import field
from support import readable, wait_until

SIZE = 20_000
DB = 1
FILL = """for i = 1, ARGV[1] do local c = redis.call
  c('rpush', 'list', i, 'a', 'b', 'c', 'd', 'e', 'f') c('sadd', 'set', 'member:' .. i) c('xadd', 'stream', i, 'f', i) end"""
SETUP = [
    "XGROUP CREATE stream g 0", "XREADGROUP GROUP g one COUNT 10000 STREAMS stream >", "SETRANGE string 5000000 x",
    "CMS.INITBYDIM counts 300000 4", "CMS.INCRBY counts item 3", "BF.RESERVE filter 0.001 3000000", "BF.ADD filter item",
]
# Each write gets its own copy of the source.
WRITES = {
    "list": ["LREM {} 0 a", "LMOVEM {0} {0}:new LEFT LEFT COUNT 9000 BULK", "LMOVEM list {} RIGHT LEFT EXACTLY 20000 OBO",
             "BLMOVEM {0} {0}:new RIGHT RIGHT 0 COUNT 999999 OBO", "LMOVEM {0} {0} LEFT RIGHT COUNT 9000 BULK"],
    "stream": ["XTRIM {} MAXLEN 10 DELREF", "XADD {} DELREF MAXLEN 10 99999 f v", "XADD {} ACKED MAXLEN 10 99999-* f v",
               "XADD {} DELREF MAXLEN 10 5 f v", "XGROUP DELCONSUMER {} g one", "XREADGROUP GROUP g two STREAMS {} >"],
    "string": ["SETBIT {} 90000000 1", "BITFIELD {} OVERFLOW FAIL INCRBY u2 90000000 7", "BITFIELD {} SET u8 0 1 SET u8 90000000 2",
               "SET {} short IFDNE 0123456789abcdef", "DELEX {} IFDEQ 0123456789abcdef"],
    "json": ["JSON.DEL {} $[*].n", "JSON.DEL {} $[*]", "JSON.NUMINCRBY {} $..n 2", "JSON.NUMMULTBY {} $..n 1e305", "JSON.TOGGLE {} $..on",
             "JSON.TOGGLE {} ..none", "JSON.SET {} $[*].n null", "JSON.MSET {} $[*].n 0", "JSON.MERGE {} $[*].on 1", "JSON.CLEAR {} $[*]",
             "JSON.ARRPOP {} $..list", "JSON.ARRAPPEND {} ..list 1", "JSON.ARRTRIM {} $..list 1 1", 'JSON.STRAPPEND {} $..n "x"'],
    "counts": ["CMS.MERGE {0} 2 {0} counts", "CMS.MERGE {} 1 counts WEIGHTS 9999999999", "COPY filter {} REPLACE"],
}
CASES = [(source, f"{source}:{n}", write) for source, writes in WRITES.items() for n, write in enumerate(writes)]
REQUESTS = [tuple(write.format(key).split()) for _, key, write in CASES]
OPTIONS = ("--enable-debug-command", "yes", "--repl-diskless-sync-delay", "0", "--rdbcompression", "no")


def fill(client):
    client.must("SELECT", DB)
    client.must("FLUSHDB")
    client.must("EVAL", FILL, 0, SIZE)
    client.must("JSON.SET", "json", "$", json.dumps([{"n": n, "on": True, "list": [n, 2]} for n in range(SIZE // 2)]))
    for line in SETUP:
        client.must(*line.split())
    for source, key, _ in CASES:
        client.must("COPY", source, key)


def state(client):
    keys = sorted(client.must("KEYS", "*"))
    pending = [client.must("XPENDING", key, "g") for key in keys if key.startswith(b"stream")]
    return dict(zip(keys, client.must("DEBUG", "DIGEST-VALUE", *keys))), pending


@pytest.mark.parametrize("shards", ["1", "4"])
def test_long_writes_equal_those_in_a_transaction_and_reach_a_replica(servers, shards):
    with servers.slotwise("--shards", shards, *OPTIONS) as server, server.client() as client:
        fill(client)
        replies, stored = client.transaction(REQUESTS), state(client)
        fill(client)
        with servers.slotwise(*OPTIONS, "--replicaof", "127.0.0.1", str(server.port)) as replica, replica.client() as copy:
            assert client.must("WAIT", 1, 0) == 1
            for request, reply in zip(REQUESTS, replies, strict=True):
                assert client.call(*request) == reply, request
            assert client.must("WAIT", 1, 0) == 1
            copy.must("SELECT", DB)
            assert state(client) == state(copy) == stored


def test_a_snapshot_keeps_the_values_that_it_had_not_reached_before_their_long_writes(servers):
    with servers.slotwise("--shards", "1", *OPTIONS) as server, server.client() as client:
        client.must("DEBUG", "POPULATE", 40_000, "earlier", 1000)  # more than the snapshot's buffer
        fill(client)
        before = state(client)
        client.must("CONFIG", "SET", "rdb-key-save-delay", 200)
        client.must("BGSAVE")
        assert len(client.must("SPOP", "set", SIZE - 10)) == SIZE - 10
        for request in REQUESTS:
            client.call(*request)
        client.must("CONFIG", "SET", "rdb-key-save-delay", 0)
        wait_until(lambda: field(server, "rdb_bgsave_in_progress") == 0, 60, "the snapshot")
        assert state(client) != before
        client.must("DEBUG", "RELOAD", "NOSAVE")
        assert state(client) == before


def test_a_trim_copies_no_stream_whose_entries_are_unread_or_pending(servers):
    with servers.slotwise() as server, server.client() as client:
        client.must("EVAL", "for i = 1, ARGV[1] do redis.call('xadd', 'x', i, 'f', string.rep('v', 1000)) end", 0, SIZE)
        client.must("XGROUP", "CREATE", "x", "g", 0)
        used = field(server, "used_memory")
        for acked in range(1, 41):
            client.must("XREADGROUP", "GROUP", "g", "c", "COUNT", 500, "STREAMS", "x", ">")
            add = ("XADD", "x", "ACKED", "MAXLEN", 10, "*", "f", "v")
            assert client.pipeline([("XACK", "x", "g", 300 * acked), add, ("INFO", "memory"), ("XLEN", "x")])[-1] == SIZE
        assert field(server, "used_memory_peak") < 1.5 * used


def test_a_long_write_does_not_exceed_maxmemory_for_a_copy(servers):
    with servers.slotwise("--shards", "1", *OPTIONS) as server, server.client() as client, server.client() as other:
        client.must("JSON.SET", "j", "$", json.dumps([{"n": 100, "text": "x" * 200}] * SIZE))
        client.must("DEBUG", "POPULATE", 10_000, "other", 10_000)
        wait_until(lambda: field(server, "lazyfree_pending_objects") == 0, 20, "the request to be freed")
        client.must("CONFIG", "SET", "maxmemory", field(server, "used_memory") + 2_000_000)
        for _ in range(5):
            client.send("JSON.SET", "j", "$[*].n", 200)
            while not readable(client):
                other.must("SET", "{j}k", 1)
            assert client.read()[0].value() == b"OK"
