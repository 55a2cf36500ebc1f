"""The keys that are evicted during a snapshot count toward its memory limit."""

import os
from concurrent.futures import ThreadPoolExecutor

import pytest
from cluster_kit import field
from support import wait_until

MB = 1 << 20


@pytest.mark.shards(1, 3)
@pytest.mark.parametrize("start", [("BGSAVE",), ("CONFIG", "SET", "appendonly", "yes")], ids=["snapshot", "rewrite"])
def test_writes_of_new_keys_wait_while_evicted_keys_fill_the_memory_of_a_snapshot(servers, start):
    cache = ("--maxmemory", "40mb", "--maxmemory-policy", "allkeys-lru", "--snapshot-memory-limit", "1mb", "--appendfsync", "no")
    with servers.slotwise(*cache) as server, server.client() as client, server.client() as writer, ThreadPoolExecutor() as pool:
        for batch in range(25):
            client.pipeline([("SET", f"small:{batch}:{n}", os.urandom(2000)) for n in range(1000)])
        client.must("CONFIG", "SET", "rdb-key-save-delay", 1000)
        client.must(*start)
        wait_until(lambda: field(server, "current_save_keys_processed") > 0, 60, "the snapshot to begin")
        written = pool.submit(lambda: [writer.must("SET", f"large:{n}", bytes(200_000)) for n in range(150)])
        peak = 0
        while field(server, "current_save_keys_processed") in range(1, 3000) and not written.done():
            peak = max(peak, field(server, "used_memory"))
        client.must("CONFIG", "SET", "rdb-key-save-delay", 0)
        assert written.result() == [b"OK"] * 150
        # Each shard has 1 MB for the snapshot, and may exceed maxmemory by 1 MB.
        assert 0 < peak < (40 + 2 * servers.shards + 4) * MB
        wait_until(lambda: field(server, "used_memory") < 42 * MB, 60, "eviction to catch up")
