"""With a disk tier, keys are evicted from the resource that is short."""

import os
import random

import pytest
from cluster_kit import field
from dataset_kit import must_all
from process_kit import info_number
from support import ErrorReply, wait_until

pytestmark = [pytest.mark.jemalloc, pytest.mark.shards(2)]

MIB = 1 << 20
TIER = ("--save", "", "--maxmemory", "16mb", "--tier-dir", ".", "--tier-max-size", "64mb")
CACHE = (*TIER, "--maxmemory-policy", "allkeys-lru")


def store(client, count):
    for first in range(0, count, 50):
        must_all(client, [("SET", key, os.urandom(8000)) for key in range(first, first + 50)])


@pytest.mark.parametrize("append", ["RPUSH jobs", "XADD events * body"])
def test_maxmemory_limits_the_values_that_cannot_move(servers, append):
    with servers.slotwise(*TIER) as server, server.client() as client:
        replies = [client.call(*append.split(), bytes(size)) for size in [1000] * 50 + [100_000] * 300]
        assert isinstance(replies[-1], ErrorReply) and field(server, "mem_stored") < 20 * MIB


def test_large_values_displace_each_other_and_not_the_keys_on_disk(servers):
    with servers.slotwise(*CACHE) as server, server.client() as client:
        store(client, 3000)
        for number in range(60):
            client.must("SET", f"report:{number}", bytes(1_200_000))
        wait_until(lambda: field(server, "mem_stored") <= 16 * MIB, 20, "eviction")
        assert client.call("EXISTS", *range(3000)) == 3000


def test_a_full_cache_serves_hot_keys_from_memory(servers):
    with servers.slotwise(*CACHE) as server, server.client() as client:
        store(client, 10_000)
        draw = random.Random(0)
        hot = draw.sample(sorted(client.must("KEYS", "*")), 300)

        def reads_from_disk():
            before = info_number(client, "tiering", "tier_disk_loads")
            for _ in range(50):
                client.must("MGET", *draw.sample(hot, 20))
            return info_number(client, "tiering", "tier_disk_loads") - before

        wait_until(lambda: reads_from_disk() < 50, 60, "the hot keys to stay in memory")
        assert client.call("EXISTS", *hot) > 270


def test_sort_keeps_no_value_that_a_pattern_has_loaded(servers):
    with servers.slotwise(*CACHE) as server, server.client(timeout=120) as client:
        store(client, 4000)
        client.must("RPUSH", "ids", *range(4000))
        client.pipeline([("MULTI",), ("SORT", "ids", "BY", "*->weight"), ("INFO", "tiering")])
        _, info = client.must("EXEC")
        assert b"tier_disk_cached_bytes:0\r" in info and field(server, "evicted_keys") == 0


def test_a_reload_frees_the_old_keys_before_it_reads_the_new_ones(servers):
    with servers.slotwise(*CACHE, "--enable-debug-command", "yes") as server, server.client(timeout=120) as client:
        store(client, 4000)
        client.pipeline([("MULTI",), ("DEBUG", "RELOAD"), ("INFO", "memory")])
        _, info = client.must("EXEC")
        assert b"lazyfree_pending_objects:0\r" in info and client.call("DBSIZE") == 4000


def test_saving_and_reloading_cold_values_does_not_raise_the_peak(servers):
    with servers.slotwise(*CACHE, "--enable-debug-command", "yes") as server, server.client(timeout=120) as client:
        store(client, 4000)
        digest, peak = client.must("DEBUG", "DIGEST"), field(server, "used_memory_peak")
        client.must("DEBUG", "RELOAD")
        assert field(server, "used_memory_peak") < peak + field(server, "maxmemory") // 2
        assert client.call("DEBUG", "DIGEST") == digest
