"""The temporary memory of long commands, and values that wait to be freed, evict no key and make no write fail."""

import pytest
from cluster_kit import field
from support import ErrorReply, readable, wait_until

pytestmark = [pytest.mark.shards(1, 4), pytest.mark.jemalloc]

MEMBERS = 150_000
FILL = {
    "zset": "redis.call('ZADD', KEYS[1], i, 'member:' .. i)",
    "set": "redis.call('SADD', KEYS[1], 'member:' .. i)",
    "list": "redis.call('RPUSH', KEYS[1], string.format('%60d', i))",
    "stream": "redis.call('XADD', KEYS[1], i, 'field', string.format('%60d', i))",
}


@pytest.fixture(params=["allkeys-lru", "noeviction"])
def cache(servers, request):
    with servers.slotwise("--maxmemory-policy", request.param, "--enable-debug-command", "yes") as server:
        with server.client() as client:
            client.must("DEBUG", "POPULATE", 10_000, "cached", 500)
        yield server


def fill(server, client, kind, free_bytes):
    client.must("EVAL", f"for i = 1, {MEMBERS} do {FILL[kind]} end", 1, "large")
    client.must("CONFIG", "SET", "maxmemory", field(server, "used_memory") + free_bytes)


def test_long_commands_take_no_memory_from_other_keys(cache):
    with cache.client() as client, cache.client() as other:
        fill(cache, client, "zset", 2_000_000)
        for command in ["SORT_RO large ALPHA LIMIT 0 10", "SORT large BY weight:* ALPHA LIMIT 0 10 GET #", "ZINTERCARD 2 large large",
                        "ZUNIONSTORE large 1 large WEIGHTS 0.5", "ZRANGESTORE large large 0 -1"]:
            client.send(*command.split())
            while not readable(client) or field(cache, "lazyfree_pending_objects"):
                assert other.pipeline([("SET", number, 1) for number in range(8)]) == [b"OK"] * 8, command
            assert not isinstance(client.read()[0].value(), ErrorReply), command
            assert field(cache, "evicted_keys") == 0, command
        wait_until(lambda: field(cache, "mem_in_flight") < 100_000, 10, "only the buffers for INFO to be in flight")


@pytest.mark.parametrize("kind, removal", [
    ("zset", "ZREMRANGEBYSCORE large 0 140000"), ("set", "UNLINK large"), ("list", "LTRIM large 0 9"), ("stream", "XTRIM large MAXLEN 9"),
])
def test_removed_elements_make_room_at_once(cache, kind, removal):
    with cache.client() as client:
        fill(cache, client, kind, 300_000)
        client.must(*removal.split())
        written = client.pipeline([("SETRANGE", number, 20_000, "x") for number in range(100)])
        assert written == [20_001] * 100 and field(cache, "evicted_keys") == 0


@pytest.mark.parametrize("shape", ["pipeline", "long pipeline", "transaction", "small values"])
def test_a_deletion_makes_room_for_the_writes_behind_it_on_other_shards(cache, shape):
    size, writes = 8_000_000, [("SETRANGE", f"new:{number}", 250_000, "x") for number in range(16)]
    if shape == "small values":
        writes = [("SET", f"new:{number}", "x" * 100) for number in range(2000)]
    with cache.client() as client:
        for attempt in range(8):  # the keys are on different shards
            client.must("CONFIG", "SET", "maxmemory", 0)
            client.must("DEL", *(key for _, key, *_ in writes))
            client.must("SETRANGE", f"old:{attempt}", size, "x")
            wait_until(lambda: field(cache, "lazyfree_pending_objects") == 0, 10, "the values to be freed")
            client.must("CONFIG", "SET", "maxmemory", field(cache, "mem_stored") + 100_000)
            commands = [("DEL", f"old:{attempt}"), *[("EXISTS", "none")] * (40 * (shape == "long pipeline")), *writes]
            replies = client.transaction(commands) if shape == "transaction" else client.pipeline(commands)
            assert [reply for reply in replies if isinstance(reply, ErrorReply)] == [] and len(replies) == len(commands), attempt
            assert field(cache, "evicted_keys") == 0, attempt


@pytest.mark.parametrize("removal", ["ZREMRANGEBYRANK large 0 9000", "UNLINK large"])
def test_a_removal_admits_no_more_than_it_frees(server, client, shards, removal):
    fill(server, client, "zset", 300_000)
    client.pipeline([removal.split(), *(("SETRANGE", number, 200_000, "x") for number in range(300))])
    limit = field(server, "maxmemory") + (shards + 3) * 2**20  # the tolerance, and a write on each core
    wait_until(lambda: field(server, "used_memory") < limit, 10, "the members to be freed")


@pytest.mark.parametrize("add, first_huge", [
    ("'HSET', KEYS[1], i", 1), ("'RPUSH', KEYS[1]", 1), ("'XADD', KEYS[1], i, 'field'", MEMBERS // 2),
], ids=["hash", "list", "stream"])
def test_a_value_with_a_few_huge_elements_makes_room_for_its_size(cache, shards, add, first_huge):
    script = f"for i = 1, {MEMBERS} do redis.call({add}, string.rep('x', i >= {first_huge} and i < {first_huge + 8} and 4e6 or 60)) end"
    with cache.client() as client:
        client.must("EVAL", script, 1, "large")
        limit = field(cache, "mem_stored") + 300_000
        client.must("CONFIG", "SET", "maxmemory", limit)
        writes = [("SETRANGE", f"{{large}}{number}", 1_000_000, "x") for number in range(30)]
        assert client.pipeline([("GET", "other"), ("UNLINK", "large"), *writes])[2:] == [1_000_001] * 30
        assert field(cache, "evicted_keys") == 0

        client.must("FLUSHALL", "SYNC")
        client.must("EVAL", script, 1, "large")
        client.pipeline([("UNLINK", "large"), *(("SETRANGE", number, 1_000_000, "x") for number in range(300))])
        wait_until(lambda: field(cache, "mem_stored") < limit + (2 * shards + 3) * 2**20, 10, "the value to be freed")


def test_a_stored_result_counts_toward_maxmemory(cache):
    with cache.client() as client:
        fill(cache, client, "zset", 1_000_000)
        assert client.call("ZUNIONSTORE", "copy", 1, "large") == MEMBERS
        wait_until(lambda: client.call("SET", "small", 1) != b"OK" or field(cache, "evicted_keys") > 0, 10, "the limit to apply")
