"""Values that workers read, beside background work, cold storage and other jobs. The soak also runs these tests under sanitizers."""
import contextlib
import select
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
from cluster_kit import field
from support import wait_until

SIZE = 10_000
PAIRS = [word for n in range(SIZE) for word in (n, f"member:{n}")]


@contextlib.contextmanager
def repeating(server, *requests):
    """Runs each request again and again on a connection of its own. Yields the sizes of the replies, which are complete afterwards."""
    sizes, stop = set(), threading.Event()

    def repeat(request):
        with server.client() as client:
            while not stop.is_set():
                reply = client.must(*request)
                sizes.add(len(reply) if isinstance(reply, list) else reply)

    with ThreadPoolExecutor(len(requests)) as pool:
        running = [pool.submit(repeat, request) for request in requests]
        try:
            wait_until(lambda: sizes, 60, "the first reply")
            yield sizes
        finally:
            stop.set()
        for each in running:
            each.result()


@pytest.mark.parametrize("tier", ["", "--value-compression yes", "--tier-dir . --tier-max-size 256mb"], ids=["resident", "compressed", "disk"])
def test_readers_see_whole_values_while_keys_are_changed_flushed_and_saved(servers, tier):
    size, keys = 1000, ["z"] * 20  # a larger value would not become cold
    fill = ("ZADD", "z", *PAIRS[:2 * size])
    rewrite = "redis.call('zrem', 'z', 'member:1') redis.call('zadd', 'z', 1, 'member:1')"  # undeclared keys cannot wait in advance
    with servers.slotwise("--shards", "2", "--tier-stress", "yes" if tier else "no", *tier.split()) as server, server.client() as client:
        client.must(*fill)
        assert (client.must("MEMORY", "USAGE", "z") < 20 * size) == bool(tier)
        with repeating(server, ("ZUNION", len(keys), *keys), ("ZUNION", len(keys), *keys), ("ZUNIONSTORE", "out", len(keys), *keys)) as sizes:
            for _ in range(10):
                for change in [("BGSAVE", "SCHEDULE")], [("EVAL", rewrite, 0)], [("ZADD", "z", 0.5, "member:2")], [("FLUSHDB",), fill]:
                    assert len(client.must("ZUNION", len(keys), *keys)) == size
                    client.transaction(change)
        assert sizes == {size}


@pytest.mark.parametrize("read", ["MEMORY USAGE h SAMPLES 0", f"HSCAN h 0 COUNT {SIZE} MATCH *x*y"])
def test_overlapping_reads_starve_neither_a_snapshot_nor_the_expiry_of_fields(servers, read):
    with servers.slotwise("--shards", "2", "--enable-debug-command", "yes") as server, server.client() as client:
        client.must("ZADD", "z", *PAIRS)
        client.must("HSET", "h", *PAIRS)
        with repeating(server, *[("ZINTERCARD", 4, *"zzzz"), read.split()] * 4):
            client.must("HPEXPIRE", "h", 100, "FIELDS", SIZE // 2, *range(SIZE // 2))
            wait_until(lambda: client.must("HLEN", "h") == SIZE // 2, 60, "the fields to expire")
            client.must("BGSAVE")
            wait_until(lambda: field(server, "rdb_bgsave_in_progress") == 0, 60, "the snapshot")
        digest = client.must("DEBUG", "DIGEST")
        client.must("DEBUG", "RELOAD", "NOSAVE")
        assert client.must("DEBUG", "DIGEST") == digest


def test_overlapping_reads_do_not_starve_eviction(servers):
    with servers.slotwise("--shards", "2", "--maxmemory-policy", "allkeys-lru") as server, server.client() as client:
        empty = field(server, "used_memory")  # right after SADD, this could still include the request
        client.must("SADD", "s", *(f"{n:0500}" for n in range(SIZE)))
        with repeating(server, *[("SINTERCARD", 8, *"ssssssss")] * 8):
            client.must("CONFIG", "SET", "maxmemory", empty + 3_000_000)
            client.must("SET", "small", "value")
            wait_until(lambda: not client.must("EXISTS", "s"), 60, "the eviction")


def test_a_short_job_overtakes_long_ones(servers):
    with servers.slotwise("--shards", "1") as server, contextlib.ExitStack() as stack:
        client, *slow = (stack.enter_context(server.client()) for _ in range(25))
        client.must("ZADD", "z", *PAIRS)
        for each in slow:
            each.send("ZUNION", 200, *["z"] * 200)
        wait_until(lambda: field(server, "keyspace_hits") == 200 * len(slow), 60, "the long jobs to begin")
        assert client.must("ZINTERCARD", 1, "z") == SIZE
        assert len(select.select([each.socket for each in slow], [], [], 0)[0]) < len(slow) / 2
