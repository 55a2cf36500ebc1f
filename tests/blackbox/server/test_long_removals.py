"""A worker thread completes long removals. Every later request sees their whole effect, and requests for other keys do not wait."""
from concurrent.futures import ThreadPoolExecutor

import pytest
from cluster_kit import field
from support import wait_until

SIZE, REMOVED = 60_000, 9000
FILL = "for i = ARGV[1] + 1, ARGV[1] + 5000 do redis.call('zadd', 'z', i, 'member:' .. i) redis.call('sadd', 's', 'member:' .. i) end"
LATER = [
    ("ZCARD", "z"), ("ZSCORE", "z", "member:9001"), ("ZRANGE", "z", 0, 2), ("ZADD", "z", 0, "member:9001"), ("ZRANK", "z", "member:40000"),
    ("OBJECT", "ENCODING", "z"), ("EVAL", "return redis.call('zcount', 'z', 0, 30000)", 0),
]

pytestmark = pytest.mark.shards(1, 4)


def fill(client):
    client.must("FLUSHALL")
    for first in range(0, SIZE, 5000):
        client.must("EVAL", FILL, 0, first)


def test_later_requests_see_what_they_see_in_redis(servers, server):
    removals = [("ZREMRANGEBYRANK", "z", 100, REMOVED + 99), ("ZREMRANGEBYSCORE", "z", "(50", 20_000), ("ZPOPMAX", "z", REMOVED)]
    requests = [it for removal in removals for it in (removal, *LATER)]
    with server.client() as client, servers.redis8() as peer, peer.client() as redis:
        fill(redis)
        expected = redis.pipeline(requests)
        for run in (client.pipeline, client.transaction, lambda it: [client.must(*request) for request in it]):
            fill(client)
            assert run(requests) == expected


def test_a_long_pop_removes_exactly_the_members_that_it_returns(server):
    with server.client() as client:
        fill(client)
        members = set(client.must("SMEMBERS", "s"))
        for count in (REMOVED, 30_000, 20_990):
            popped, size, rest = client.pipeline([("SPOP", "s", count), ("SCARD", "s"), ("SMEMBERS", "s")])
            assert len(set(popped)) == count and set(popped) <= members
            members -= set(popped)
            assert size == len(members) and set(rest) == members
        assert client.must("OBJECT", "ENCODING", "s") == b"listpack"


def test_removals_reach_a_snapshot_the_aof_and_a_replica(servers):
    options = ("--enable-debug-command", "yes")
    with servers.slotwise(*options, "--appendonly", "yes", "--repl-diskless-sync-delay", "0") as primary, primary.client() as client:
        fill(client)
        with servers.slotwise(*options, "--replicaof", "127.0.0.1", str(primary.port)) as replica, replica.client() as copy:
            wait_until(lambda: b"master_link_status:up" in copy.must("INFO", "replication"), 60, "the full sync")
            removals = [("SPOP", "s", REMOVED), ("ZREMRANGEBYRANK", "z", 5, REMOVED + 4)]
            assert client.pipeline([*removals, ("BGSAVE",), *removals, ("WAIT", 1, 0)])[-1] == 1
            stored = copy.must("DEBUG", "DIGEST")
        wait_until(lambda: field(primary, "rdb_bgsave_in_progress") == 0, 60, "the snapshot")
        client.must("DEBUG", "LOADAOF")
        assert client.must("DEBUG", "DIGEST") == stored
        assert client.pipeline([*removals, ("DEBUG", "RELOAD"), ("SCARD", "s"), ("ZCARD", "z")])[-2:] == [SIZE - 3 * REMOVED] * 2


def test_the_memory_is_freed_without_another_access(server):
    with server.client() as client:
        client.must("EVAL", "for i = 1, 20000 do redis.call('zadd', 'z', i, string.rep('x', 1000) .. i) end", 0)
        before = field(server, "used_memory")
        assert client.must("ZREMRANGEBYRANK", "z", 0, 9999) == 10_000
        wait_until(lambda: field(server, "used_memory") < before - 9_000_000, 30, "the members to be freed")


def test_a_rolled_back_script_removes_nothing_twice(server):
    script = "local n = redis.call('zremrangebyrank', KEYS[1], 0, ARGV[1] - 1) for i = 1, 20 do redis.call('incr', 'other' .. i) end return n"
    with server.client() as client:
        fill(client)
        assert client.must("EVAL", script, 1, "z", REMOVED) == REMOVED
        assert client.pipeline([("ZCARD", "z"), ("ZRANGE", "z", 0, 0)]) == [SIZE - REMOVED, [b"member:9001"]]


def test_other_keys_are_served_while_a_request_waits_for_a_removal(server):
    """The counter could not rise between the two increments if the removal, or the read behind it, held the shard."""
    with server.client() as slow, server.client() as other, ThreadPoolExecutor() as pool:
        def increments_during_removal():
            fill(slow)
            # The read must not be among the same 32 requests as the removal, because no other client may run between those.
            removal = [("INCR", "{z}n"), *[("TYPE", "z")] * 30, ("ZREMRANGEBYRANK", "z", 0, SIZE // 4 - 1)]
            requests = [*removal, ("ZRANK", "z", f"member:{SIZE}"), ("INCR", "{z}n")]
            replies = pool.submit(slow.pipeline, requests)
            while not replies.done():
                other.must("INCR", "{z}n")
            before, *_, removed, rank, after = replies.result()
            assert (removed, rank) == (SIZE // 4, SIZE - SIZE // 4 - 1)
            return after - before - 1

        wait_until(lambda: increments_during_removal() > 1, 60, "requests during the removal")


def test_lrem_in_a_long_list_matches_redis(servers, server):
    requests = [("LREM", "l", *it) for it in [(1, "rare"), (-1, "rare"), (0, "missing"), (2, "rare"), (0, "rare"), (-20, "often"), (0, "often")]]
    elements = ["rare" if n % 20_000 == 19_999 else "often" if n % 1000 == 0 else n for n in range(160_000)]
    with server.client() as client, servers.redis8() as peer, peer.client() as redis:
        for one in (client, redis):
            one.must("RPUSH", "l", *elements)
        for request in requests:
            checks = [request, ("LLEN", "l"), ("LPOS", "l", request[3], "COUNT", 0)]
            assert client.pipeline(checks) == redis.pipeline(checks), request
        assert client.must("LRANGE", "l", 0, -1) == redis.must("LRANGE", "l", 0, -1)
        client.must("RPUSH", "same", *["x"] * 140_000)
        assert client.pipeline([("LREM", "same", 0, "x"), ("EXISTS", "same")]) == [140_000, 0]
