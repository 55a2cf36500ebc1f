"""Near maxmemory, a pipeline with removals stays parallel if its writes fit, and its removals make room for those that do not."""

import pytest
from cluster_kit import field
from support import ErrorReply, wait_until

pytestmark = [pytest.mark.shards(2, 16), pytest.mark.jemalloc]

OOM = b"OOM command not allowed when used memory > 'maxmemory'."
COUNT = "return redis.call('INCR', KEYS[1])"
PAD = "return redis.call('SETRANGE', KEYS[1], ARGV[1], 'x')"
LIBRARY = "#!lua name=counters\nredis.register_function('count', function(keys) return redis.call('INCR', keys[1]) end)"
REMOVALS = [("DEL",), ("UNLINK",), ("GETDEL",), ("LPOP",), ("HDEL", "field")]


@pytest.fixture(params=["allkeys-lru", "noeviction"])
def policy(request):
    return request.param


@pytest.fixture
def cache(servers, policy):
    with servers.slotwise("--maxmemory-policy", policy, "--enable-debug-command", "yes") as server:
        with server.client() as client:
            client.must("DEBUG", "POPULATE", 2000, "cached", 10_000)
        yield server


def leave_room(server, client, free_bytes):
    wait_until(lambda: field(server, "lazyfree_pending_objects") == 0, 10, "removed values to be freed")
    client.must("CONFIG", "SET", "maxmemory", field(server, "mem_stored") + free_bytes)


def errors(replies):
    return [reply for reply in replies if isinstance(reply, ErrorReply)]


def test_removals_and_small_writes_run_in_parallel(cache):
    with cache.client() as client:
        digest = client.must("SCRIPT", "LOAD", COUNT)
        client.must("FUNCTION", "LOAD", LIBRARY)
        leave_room(cache, client, 1_000_000)
        writes = {
            "EVAL": lambda key: ("EVAL", COUNT, 1, key),
            "EVALSHA": lambda key: ("EVALSHA", digest, 1, key),
            "FCALL": lambda key: ("FCALL", "count", 1, key),
            "SET": lambda key: ("SET", key, "value"),
            "SETRANGE": lambda key: ("SETRANGE", key, 100, "value"),
            "SETBIT": lambda key: ("SETBIT", key, 1000, 1),
            "BITFIELD": lambda key: ("BITFIELD", key, "SET", "u32", "#10", 4_000_000_000, "INCRBY", "i8", 16, 1),
        }
        for name, write in writes.items():
            pipeline = []
            for number, (removal, *arguments) in enumerate(REMOVALS):
                pipeline += [(removal, f"old:{number}", *arguments), write(f"{name}:{number}")]

            def runs_in_parallel(pipeline=pipeline):
                before = field(cache, "requests_split", ("INFO", "execution"))
                assert errors(client.pipeline(pipeline)) == []
                return field(cache, "requests_split", ("INFO", "execution")) - before >= len(pipeline)

            # A script is sequential before its first run, and after a slow one.
            wait_until(runs_in_parallel, 5, f"a parallel pipeline with {name}")


@pytest.mark.parametrize("write", [
    lambda key: ("EVAL", PAD, 1, key, 500_000),
    lambda key: ("SETBIT", key, 4_000_000, 1),
    lambda key: ("BITFIELD", key, "GET", "u8", 0, "SET", "u8", 4_000_000, 1),
    lambda key: ("BITFIELD", key, "INCRBY", "i64", "#62500", 1),
], ids=["script", "SETBIT", "BITFIELD", "BITFIELD with #"])
def test_a_deletion_makes_room_for_short_requests_that_store_much(cache, write):
    keys = [f"new:{number}" for number in range(12)]
    with cache.client() as client:
        client.must("CONFIG", "SET", "maxmemory", "1gb")
        client.pipeline([("EVAL", PAD, 1, "small", 0)] * 20)
        client.must("EVAL", PAD, 1, keys[0], 500_000)
        for attempt in range(4):  # the keys are on different shards
            client.must("CONFIG", "SET", "maxmemory", "1gb")
            client.must("DEL", *keys)
            client.must("SETRANGE", f"old:{attempt}", 10_000_000, "x")
            leave_room(cache, client, 100_000)
            before = field(cache, "requests_split", ("INFO", "execution"))
            assert errors(client.pipeline([("DEL", f"old:{attempt}"), *map(write, keys)])) == []
            assert field(cache, "requests_split", ("INFO", "execution")) == before
            assert field(cache, "evicted_keys") == 0


@pytest.mark.parametrize("policy", ["noeviction"])
@pytest.mark.parametrize("write", [
    lambda key: ("SETRANGE", key, 50_000, "x"),
    lambda key: ("EVAL", PAD, 1, key, 50_000),
], ids=["command", "script"])
def test_the_pipeline_that_fills_the_memory_refuses_no_write_before_one_that_succeeds(cache, write):
    with cache.client() as client:
        for attempt in range(5):
            client.must("CONFIG", "SET", "maxmemory", 0)
            client.must("EVAL", PAD, 1, "small", 0)
            leave_room(cache, client, 200_000)
            replies = client.pipeline([write(f"new:{attempt}:{number}") for number in range(24)])
            refused = [isinstance(reply, ErrorReply) for reply in replies]
            assert refused == sorted(refused) and not refused[0]

            leave_room(cache, client, -200_000)
            replies = client.pipeline([write(f"more:{number}") for number in range(24)])
            assert [reply[:len(OOM)] for reply in errors(replies)] == [OOM] * 24


@pytest.mark.parametrize("policy", ["noeviction"])
def test_the_pipeline_that_fills_the_memory_exceeds_the_limit_by_a_bounded_amount(cache, shards):
    size = 200_000
    with cache.client() as client:
        leave_room(cache, client, 200_000)
        assert errors(client.pipeline([("SETRANGE", f"new:{number}", size, "x") for number in range(200)])) != []
        limit = field(cache, "maxmemory")
        unchecked = shards * (2**18 + size)  # each core checks the limit after 256 KiB
        assert field(cache, "mem_stored") < limit + min(limit // 8, shards * 2**20) + unchecked
