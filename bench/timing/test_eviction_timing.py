"""Time and CPU bounds of eviction and active expiry. tests/blackbox/memory/test_eviction.py checks the behaviour."""

import time

import pytest
from process_kit import MEGABYTE, idle_share
from programs import Servers
from support import Client, Server, encode, load_pipelined, wait_until

pytestmark = pytest.mark.shards(4)


def used_memory(client: Client) -> int:
    return int(client.must("INFO", "memory").split(b"used_memory:")[1].split()[0])


def fill(server: Server, count: int, *value_and_options: object) -> None:
    load_pipelined(("127.0.0.1", server.port), (encode("SET", f"k:{n}", *value_and_options) for n in range(count)), len(b"+OK\r\n"))


def test_a_write_takes_less_than_two_seconds_while_30_mib_are_evicted(servers: Servers) -> None:
    value = b"v" * 300
    with servers.slotwise("--maxmemory-policy", "allkeys-lru") as server, server.client() as client, server.client() as writer:
        fill(server, 150_000, value)
        goal = used_memory(client) - 30 * MEGABYTE
        client.must("CONFIG", "SET", "maxmemory", goal)
        while True:
            began = time.monotonic()
            assert writer.call("SET", "other", value) == b"OK"
            assert time.monotonic() - began < 2
            if used_memory(client) <= goal:
                break


def test_keys_that_expire_together_are_gone_within_ten_seconds(server: Server, client: Client) -> None:
    fill(server, 60_000, "v", "PX", 1500)
    due = time.monotonic() + 1.5
    wait_until(lambda: client.must("DBSIZE") < 7000, 10, "the end of expired keys")
    assert time.monotonic() - due < 10


@pytest.mark.parametrize("options", [(), ("EX", 3600)], ids=["persistent", "volatile"])
@pytest.mark.parametrize("prefix", ["key:", "{tag}"])
def test_99_percent_of_due_keys_among_ten_million_are_gone_within_a_second(client: Client, prefix: str, options: tuple[object, ...]) -> None:
    def add(count: int, name: str, *expiry: object) -> None:
        script = "for n = ARGV[1], ARGV[1] + 999 do redis.call('set', ARGV[2] .. n, 'v', unpack(ARGV, 3)) end"
        for first in range(0, count, 1000):
            client.must("EVAL", script, 0, first, name, *expiry)

    others = 10_000_000
    add(others, prefix, *options)
    for count in (1000, 1_000_000):
        deadline = time.time() + 1 + count / 200_000
        add(count, f"{prefix}due:", "PXAT", int(deadline * 1000))
        time.sleep(deadline - time.time())
        while client.must("DBSIZE") > others + count // 100:
            assert time.time() - deadline < 1
            time.sleep(0.01)
        print(f"{count} due keys: {time.time() - deadline:.2f} s")


def test_an_idle_server_below_maxmemory_uses_half_a_percent_of_a_cpu_per_thread(servers: Servers, shards: int) -> None:
    with servers.slotwise("--maxmemory", "100mb") as server, server.client() as client:
        client.must("SET", "a", "b")
        time.sleep(1.5)
        assert idle_share(server.pid, 3) < 0.005 * (shards + 1)
