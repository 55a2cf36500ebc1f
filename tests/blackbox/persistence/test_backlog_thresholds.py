"""Snapshots, cold values and defragmentation with more pending work, or larger values, than they take on at once."""

import random

import pytest
from dataset_kit import must_all
from process_kit import info_number
from support import wait_until
from threshold_kit import RELOADABLE, repeat, snapshot_in_progress

DISK_TIER = ("--maxmemory", "512mb", "--tier-dir", ".", "--tier-max-size", "128mb", "--tier-stress", "yes")


def wait_for_cold_values(client, count):
    wait_until(lambda: info_number(client, "tiering", "tier_disk_values") == count, 30, "the values to become cold")


@pytest.mark.shards(3)
def test_a_snapshot_keeps_the_large_values_of_shards_that_wait_for_each_other(servers):
    """One shard at a time writes a large value to the file. The others pause their scans once 64 of their own are waiting."""
    with servers.slotwise(*RELOADABLE, "--rdbcompression", "no").start().client() as client:
        keys = [f"list{number}" for number in range(450)]
        repeat(client, 600, "'RPUSH', 'original', n .. string.rep('x', 120)")
        must_all(client, [command for key in keys for command in (("COPY", "original", key), ("RPUSH", key, key))])
        digest = client.must("DEBUG", "DIGEST")
        with snapshot_in_progress(client):
            must_all(client, [("LSET", key, 300, "changed") for key in keys[100:]])
        client.must("DEBUG", "RELOAD", "NOSAVE")
        assert client.must("DEBUG", "DIGEST") == digest


@pytest.mark.jemalloc
@pytest.mark.shards(1)
def test_a_snapshot_keeps_over_16_megabytes_of_cold_values_that_are_replaced_during_it(servers, seed):
    generator = random.Random(seed)
    values = [generator.randbytes(100_000) for _ in range(300)]
    with servers.slotwise(*RELOADABLE, *DISK_TIER).start().client() as client:
        must_all(client, [("SET", key, value) for key, value in enumerate(values)])
        wait_for_cold_values(client, len(values))
        with snapshot_in_progress(client):
            must_all(client, [("SET", key, "new") for key in range(len(values))])
        client.must("DEBUG", "RELOAD", "NOSAVE")
        assert [key for key, value in enumerate(values) if client.must("GET", key) != value] == []


@pytest.mark.jemalloc
@pytest.mark.shards(1)
def test_a_list_with_a_large_element_that_sampling_misses_stays_in_memory(servers):
    """The size of a list is estimated from its first eight nodes."""
    small = [b"%d" % number for number in range(200)]
    uneven = [*small, b"x" * 300_000]
    with servers.slotwise(*DISK_TIER, "--list-max-listpack-size", "8").start().client() as client:
        client.must("RPUSH", "uneven", *uneven)
        for number in range(1, 4):
            client.must("RPUSH", f"small{number}", *small)
            wait_for_cold_values(client, number)
        assert client.must("LRANGE", "uneven", 0, -1) == uneven
        assert client.must("LRANGE", "small1", 0, -1) == small


@pytest.mark.jemalloc
@pytest.mark.shards(1)
def test_defragmentation_keeps_a_series_whose_list_of_chunks_is_too_large_for_a_slab(servers):
    eager = ("--active-defrag-ignore-bytes", "100kb", "--active-defrag-threshold-lower", "1", "--active-defrag-cycle-min", "50",
             "--active-defrag-cycle-max", "75")
    with servers.slotwise("--activedefrag", "no", *eager).start().client() as client:
        for key in ("kept", "deleted"):
            client.must("TS.CREATE", key, "ENCODING", "UNCOMPRESSED", "CHUNK_SIZE", 48, "RETENTION", 9000)
        repeat(client, 12_000, "'TS.MADD', 'kept', n, n, 'deleted', n, n")
        repeat(client, 4000, "'SET', 'filler' .. n, string.rep('x', 1000)")
        client.must("DEL", "deleted", *(f"filler{number}" for number in range(4001) if number % 4))
        keys = client.must("DBSIZE")
        client.must("CONFIG", "SET", "activedefrag", "yes")

        def examined_keys():
            return info_number(client, "stats", "active_defrag_key_hits") + info_number(client, "stats", "active_defrag_key_misses")

        wait_until(lambda: examined_keys() >= keys, 30, "a pass")
        assert client.must("TS.RANGE", "kept", "-", "+") == [[time, b"%d" % time] for time in range(3000, 12_001)]


@pytest.mark.jemalloc
@pytest.mark.shards(1)
def test_a_disk_tier_works_with_the_smallest_table_of_hints(servers, seed):
    """The table grows with `maxmemory` from 8 MB on."""
    generator = random.Random(seed)
    values = [generator.randbytes(2000) for _ in range(200)]
    with servers.slotwise(*DISK_TIER, "--maxmemory", "7mb").start().client() as client:
        for key, value in enumerate(values):
            client.must("SET", key, value)
        wait_for_cold_values(client, len(values))
        assert client.pipeline([("GET", key) for key in range(len(values))]) == values
