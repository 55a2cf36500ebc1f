"""Snapshots, the AOF and cold values at the sizes where the server pauses, gives up an optimization or stops logging."""

import contextlib
import random
import re
import struct
from pathlib import Path

import pytest
from dataset_kit import must_all
from process_kit import info_number, startup_error
from support import encode, wait_until
from threshold_kit import RELOADABLE, flatten, repeat, snapshot_in_progress


@pytest.fixture
def server(servers):
    return servers.slotwise(*RELOADABLE, "--rdbcompression", "no").start()


@pytest.mark.shards(1)
def test_a_snapshot_keeps_more_than_64_large_values_that_change_during_it(client):
    keys = [f"hash{number}" for number in range(80)]
    repeat(client, 1500, "'HSET', 'hash0', n, string.rep('x', 100)")
    must_all(client, [("COPY", "hash0", key) for key in keys[1:]])
    client.must("DEBUG", "POPULATE", 1000)
    digest = client.must("DEBUG", "DIGEST")
    with snapshot_in_progress(client):
        must_all(client, [command for key in keys for command in (("HSET", key, 1, "new", "added", 1), ("HDEL", key, 2))])
    client.must("DEBUG", "RELOAD", "NOSAVE")
    assert client.must("DEBUG", "DIGEST") == digest


@pytest.mark.shards(1)
def test_a_snapshot_keeps_strings_over_64_kilobytes_that_change_during_it(client, seed):
    generator = random.Random(seed)
    values = {f"key{number}": generator.randbytes(60_000 + 500 * number) for number in range(200)}
    client.must("MSET", *flatten(values.items()))
    with snapshot_in_progress(client):
        must_all(client, [("SETRANGE", key, 50_000, "changed") for key in values])
    client.must("DEBUG", "RELOAD", "NOSAVE")
    assert client.must("MGET", *values) == list(values.values())


@pytest.mark.shards(1)
def test_a_snapshot_keeps_a_vector_set_of_which_over_4_megabytes_change(client):
    dimension = 16_384
    vectors = [struct.pack("<f", 1) * number + bytes(4 * (dimension - number)) for number in range(1, 101)]
    must_all(client, [("VADD", "vectors", "FP32", vector, name, "NOQUANT", "M", 4, "EF", 4) for name, vector in enumerate(vectors)])
    reads = [("VEMB", "vectors", name, "RAW") for name in range(100)]
    before = client.pipeline(reads)
    with snapshot_in_progress(client):
        must_all(client, [("VREM", "vectors", name) for name in range(99)])
    client.must("DEBUG", "RELOAD", "NOSAVE")
    assert client.pipeline(reads) == before


def test_a_snapshot_of_too_many_keys_to_inspect_keeps_the_producers_of_a_stream(client):
    """With few keys, the server checks whether any stream still needs a newer RDB version."""
    client.must("XADD", "stream", "*", "field", 0)
    client.must("XCFGSET", "stream", "IDMP-DURATION", 86_400)
    first_id = client.must("XADD", "stream", "IDMP", "producer", "order", "*", "field", 1)
    client.must("DEBUG", "POPULATE", 50_000)
    client.must("DEBUG", "RELOAD")
    assert client.must("XADD", "stream", "IDMP", "producer", "order", "*", "field", 1) == first_id


def test_an_aof_with_more_failing_commands_than_are_logged_loads_the_others(servers, scratch):
    commands = [("SET", "text", "word"), *[("INCR", "text"), ("INCR", "counter")] * 15]
    (scratch / "appendonly.aof").write_bytes(b"".join(encode(*command) for command in commands))
    server = servers.slotwise("--dir", str(scratch), "--appendonly", "yes").start()
    with server.client() as client:
        assert client.must("MGET", "text", "counter") == [b"word", b"15"]
    assert Path(server.log_path).read_text().count("has a command that fails") == 10


def test_an_annotation_in_the_aof_has_at_most_1024_bytes(servers, scratch):
    def server_with_annotation(length):
        directory = scratch / str(length)
        directory.mkdir()
        (directory / "appendonly.aof").write_bytes(encode("SET", "before", 1) + b"#".ljust(length - 1, b"x") + b"\r\n" + encode("SET", "after", 2))
        return servers.slotwise("--dir", str(directory), "--appendonly", "yes")

    with server_with_annotation(1024).start().client() as client:
        assert client.must("MGET", "before", "after") == [b"1", b"2"]
    assert "more than 1024 bytes" in startup_error(server_with_annotation(1025))


@pytest.mark.jemalloc
@pytest.mark.shards("1-disk", "33-zstd")
def test_collections_that_are_too_large_to_become_cold_keep_their_content(client):
    """A collection stays in memory if it has over 1,024 elements or a large one.

    The second variant has more shards than there are stripes of the tiers' counters.
    """
    client.must("CONFIG", "SET", "list-max-listpack-size", 8)
    lists = {f"many{count}": [b"%d" % number for number in range(count)] for count in (1, 200, 1024, 1025)}
    lists["uneven"] = [*lists["many200"], b"x" * 40_000]
    for key, elements in lists.items():
        client.must("RPUSH", key, *elements)
    wait_until(lambda: re.search(rb"tier_(disk|compressed)_values:[1-9]", client.must("INFO", "tiering")), 10, "a small value to become cold")
    for _ in range(2):
        for key, elements in lists.items():
            assert client.must("LRANGE", key, 0, -1) == elements


TIER = (*RELOADABLE, "--maxmemory", "16mb", "--tier-dir", ".", "--tier-max-size", "64mb")


@pytest.mark.jemalloc
@pytest.mark.shards(1)
def test_many_clients_read_more_cold_values_than_are_loaded_at_once(servers, seed):
    """At most 2 MB are being read from the disk at a time."""
    generator = random.Random(seed)
    values = [generator.randbytes(250_000) for _ in range(40)]
    server = servers.slotwise(*TIER, "--maxmemory", "256mb", "--tier-stress", "yes").start()
    with contextlib.ExitStack() as stack:
        readers = [stack.enter_context(server.client()) for _ in values]
        for key, reader in enumerate(readers):
            reader.must("SET", key, values[key])
        wait_until(lambda: info_number(readers[0], "tiering", "tier_disk_values") == len(values), 10, "the values to become cold")
        with server.suspended():
            for key, reader in enumerate(readers):
                reader.send("GET", key)
        assert [reader.read()[0].value() for reader in readers] == values


@pytest.mark.jemalloc
@pytest.mark.shards(1)
def test_more_than_1024_values_that_cannot_become_cold_displace_each_other_and_not_the_keys_on_disk(servers, seed):
    generator = random.Random(seed)
    with servers.slotwise(*TIER, "--maxmemory-policy", "allkeys-lru").start().client() as client:
        for first in range(0, 2500, 50):
            must_all(client, [("SET", key, generator.randbytes(8000)) for key in range(first, first + 50)])
        for first in range(0, 4000, 20):
            must_all(client, [("XADD", f"stream{number}", "*", "field", bytes(6000)) for number in range(first, first + 20)])
        wait_until(lambda: info_number(client, "memory", "mem_stored") <= 16 << 20, 20, "eviction")
        assert info_number(client, "stats", "evicted_keys") > 1024
        assert client.must("EXISTS", *range(2500)) > 2000
