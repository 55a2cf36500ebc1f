"""Keeping a short pipeline together costs no keys, and what it stores and its replies stay bounded."""

import burst_kit
import pytest
from burst_kit import LIMIT, MIB, RESIDENT_MAX
from cluster_kit import DEBUG, field
from support import ErrorReply, encode

pytestmark = [pytest.mark.shards(1, 4), pytest.mark.jemalloc]
TAGS = pytest.mark.parametrize("tag", ["", "{t}"], ids=["many-slots", "one-slot"])


@TAGS
def test_a_deletion_makes_room_for_the_writes_behind_it(servers, tag):
    with servers.slotwise("--maxmemory-policy", "allkeys-lru", *DEBUG) as server, server.client() as client:
        client.must("DEBUG", "POPULATE", 2000, "cached", 10_000)
        # The cores keep some memory from the first long pipeline that they see.
        client.pipeline([("DEL", "missing"), *(("SET", f"{tag}earlier:{n}", bytes(100)) for n in range(2000))])
        client.must("SETRANGE", f"{tag}old", 8 * MIB, "x")
        client.must("CONFIG", "SET", "maxmemory", field(server, "used_memory") + 150_000)
        client.pipeline([("DEL", f"{tag}old"), *(("SET", f"{tag}{n}", bytes(100)) for n in range(2000))])
        assert field(server, "evicted_keys") == 0


@TAGS
def test_short_writes_that_store_much_stop_at_the_limit(servers, shards, tag):
    with servers.slotwise("--maxmemory", "64mb") as server, server.client() as client:
        replies = client.pipeline([("SETRANGE", f"{tag}{n}", 10_000_000, "x") for n in range(32)])
        assert sum(not isinstance(reply, ErrorReply) for reply in replies) in range(5, 9)


def test_pipelines_of_large_reads_of_one_key_take_bounded_memory(servers):
    with servers.slotwise("--save", "", "--maxmemory", str(LIMIT), "--maxmemory-policy", "allkeys-lru", *DEBUG) as server:
        burst_kit.fill(server)
        with server.client() as client:
            client.must("RPUSH", "long", *[bytes(400)] * 10_000)
        assert burst_kit.burst(server, lambda _: encode("LRANGE", "long", 0, -1) * 32, 10) < RESIDENT_MAX
        assert field(server, "evicted_keys") == 0
