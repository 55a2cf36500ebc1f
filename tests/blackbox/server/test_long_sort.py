"""A long SORT with key patterns is atomic, and starves no writer."""
from concurrent.futures import ThreadPoolExecutor

import pytest
from cluster_kit import field
from process_kit import repeating
from support import wait_until

pytestmark = pytest.mark.shards(1, 4)

SIZE = 20_000
FILL = f"""for i = 1, {SIZE} do local c = redis.call
  c('rpush', 'ids', i) c('sadd', 'members', i) c('set', 'weight:' .. i, i * 7919 % 20011)
  if i % 10 > 0 then c('hset', 'user:' .. i .. ':profile', 'name', 'name' .. i) end end"""
WEIGHTS = ("SORT_RO", "ids", "BY", "nosort", "GET", "weight:*")
FIRST, LAST = "weight:1", f"weight:{SIZE}"


@pytest.fixture(autouse=True)
def filled(client):
    client.must("EVAL", FILL, 0)


def test_replies_and_hits_equal_those_of_redis(servers, server, client):
    requests = [tuple(line.split()) for line in [
        "SORT ids BY weight:*", "SORT_RO ids BY weight:* ALPHA DESC LIMIT 7 20 GET # GET user:*:profile->name", "SORT members GET weight:* GET none",
        "SORT ids BY user:*:profile->name", "SORT members BY nosort GET user:*:profile->name STORE out", "LRANGE out 0 -1",
        "SORT ids BY weight:* LIMIT 0 0 STORE out", "EXISTS out", "SORT ids BY weight:* DESC STORE ids", "LRANGE ids 0 -1",
    ]]
    with servers.redis8() as peer, peer.client() as theirs:
        theirs.must("EVAL", FILL, 0)
        assert [client.call(*request) for request in requests] == theirs.pipeline(requests)
        assert client.pipeline(requests) == theirs.pipeline(requests)
        for counter in ("keyspace_hits", "keyspace_misses"):
            assert field(server, counter) == field(peer, counter)
    assert b"cmdstat_sort_ro:calls=2," in client.must("INFO", "commandstats")


def test_it_reads_one_instant_while_its_keys_change(server, client):
    changes = [
        lambda n: [("MSET", FIRST, n, LAST, n)],
        lambda n: [("EVAL", "redis.call('mset', unpack(ARGV))", 0, FIRST, n, LAST, n)],
        lambda n: [("SET", FIRST, n, "PX", 1 + n % 9), ("SET", LAST, n, "PX", 1 + n % 9)],
        lambda n: [("SWAPDB", 0, 1), ("EVAL", "redis.call('select', 1) redis.call('mset', unpack(ARGV))", 0, FIRST, n, LAST, n), ("SWAPDB", 0, 1)],
    ]
    with server.client() as writer, ThreadPoolExecutor() as pool:
        for change in changes:
            writer.transaction(change(step := 0))
            replies = pool.submit(lambda: [client.must(*WEIGHTS) for _ in range(3)])
            while not replies.done():
                writer.transaction(change(step := step + 1))
            assert [reply[0] for reply in replies.result()] == [reply[-1] for reply in replies.result()]


@pytest.mark.parametrize("sorts", [
    ["SORT_RO ids BY weight:* LIMIT 0 1", "SORT_RO members BY weight:* LIMIT 0 1"], ["SORT ids BY weight:* STORE out"] * 3,
], ids=["overlapping", "consecutive"])
def test_sorts_do_not_starve_a_writer(server, client, sorts):
    sorters = [server.client() for _ in sorts]
    with repeating(lambda number, _: sorters[number].must(*sorts[number].split()), len(sorts)):
        wait_until(lambda: field(server, "keyspace_hits") > 2 * SIZE, 60, "the sorts to begin")
        assert [client.must("INCR", FIRST) for _ in range(5)] == list(range(7920, 7925))


def test_a_monitor_sees_it_once(server, client):
    with server.client() as monitor:
        monitor.must("MONITOR")
        client.pipeline([WEIGHTS, ("GET", "end")])
        assert [monitor.read()[0].value().split(b'"')[1] for _ in range(2)] == [b"SORT_RO", b"GET"]
