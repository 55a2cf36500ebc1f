"""Commands on large values run on worker threads. They stay atomic, and give the results that they give within EXEC, where they run inline."""
from concurrent.futures import ThreadPoolExecutor

import pytest
from support import ErrorReply, encode, wait_until

SIZE = 20_000
FILL = """for i = ARGV[1] + 1, ARGV[1] + 1000 do local c, m = redis.call, 'member:' .. i
  c('sadd', 'a', m) c('sadd', 'b', 'member:' .. i + 9000) c('zadd', 'y', i, m) c('zadd', 'z', -i, 'member:' .. i + 9000) c('hset', 'h', m, i)
  c('rpush', 'l', i * 7919 % 1000003 + 1e9) c('xadd', 'x', i, 'f', i) c('geoadd', 'g', i % 100 / 100, i / 1e5, m) end
redis.call('sadd', 'few', 'one')"""
AREA = "FROMLONLAT 0.5 0.1 BYRADIUS 200 km"
READS = [
    "SMEMBERS a", "HGETALL h", "LRANGE l 0 -1", "ZRANGE y 0 -1", "DUMP y", "XRANGE x - + COUNT 9000", "XREVRANGE x 9500 5", "SINTER a b a",
    "SUNION a few missing", "SDIFF a b", "SINTERCARD 2 a b", "ZDIFF 2 y z", "ZINTER 2 y b", "ZINTERCARD 2 y z", "SORT l DESC LIMIT 5 10",
    "SORT_RO a", f"GEOSEARCH g {AREA} ASC COUNT 10",
]
WRITES = [
    "SUNIONSTORE out a b few", "SINTERSTORE out out b", "SDIFFSTORE out a b", "ZUNIONSTORE out 2 y z", "ZREMRANGEBYRANK out 100 20000",
    "ZRANGESTORE out y 5 -1", "SORT l STORE out", "SORT a STORE out", "COPY h out REPLACE", f"GEOSEARCHSTORE out g {AREA}",
]


def comparable(reply):
    return str(reply) if isinstance(reply, ErrorReply) else reply


def inline(client, *request):
    return comparable(client.pipeline([("MULTI",), request, ("EXEC",)])[2][0])


def digest(client):
    return client.must("DEBUG", "DIGEST-VALUE", "out")


@pytest.fixture(params=["1", "3"], ids=["1-shard", "3-shards"])
def filled(servers, request):
    with servers.slotwise("--shards", request.param, "--enable-debug-command", "yes", "--repl-diskless-sync-delay", "0") as server:
        with server.client() as client:
            for first in range(0, SIZE, 1000):
                client.must("EVAL", FILL, 0, first)
        yield server


def test_long_reads_give_the_same_replies_alone_and_in_a_pipeline(filled):
    requests = [tuple(read.split()) for read in READS]
    with filled.client() as client:
        expected = [inline(client, *request) for request in requests]
        assert [comparable(client.call(*request)) for request in requests] == expected
        replies = client.pipeline([*(it for request in requests for it in (request, ("INCR", "n"))), ("DEL", "a", "y", "g")])
        assert [comparable(reply) for reply in replies[:-1:2]] == expected
        assert replies[1::2] == list(range(1, len(requests) + 1))
        assert b"cmdstat_sinter:calls=3," in client.must("INFO", "commandstats")


def test_long_writes_store_the_same_values_here_and_on_a_replica(servers, filled):
    options = ("--shards", "2", "--enable-debug-command", "yes", "--replicaof", "127.0.0.1", str(filled.port))
    with filled.client() as client:
        expected = [(inline(client, *write.split()), digest(client)) for write in WRITES]
        with servers.slotwise(*options) as replica, replica.client() as copy:
            wait_until(lambda: b"master_link_status:up" in copy.must("INFO", "replication"), 60, "the full sync")
            for write, (reply, stored) in zip(WRITES, expected):
                found, acknowledged = client.pipeline([tuple(write.split()), ("WAIT", 1, 0)])
                assert (comparable(found), acknowledged, digest(client), digest(copy)) == (reply, 1, stored, stored), write


def test_long_commands_stay_atomic_while_their_keys_are_written(filled):
    """A member moves between two sets, so their union always has the same size."""
    def count(request):
        with filled.client() as client:
            replies = [client.must(*request) for _ in range(6)]
            return {len(reply) if isinstance(reply, list) else reply for reply in replies}

    with filled.client() as writer, ThreadPoolExecutor() as pool:
        readers = [pool.submit(count, request) for request in [("SUNION", "a", "few"), ("SUNIONSTORE", "out", "few", "a")]]
        while not all(reader.done() for reader in readers):
            assert writer.must("SMOVE", "few", "a", "one") == 1
            assert writer.must("EVAL", "return redis.call('smove', 'a', 'few', 'one')", 0) == 1  # undeclared keys cannot wait in advance
        assert [reader.result() for reader in readers] == [{SIZE + 1}] * 2


def test_other_keys_are_served_during_a_long_command(filled):
    """The counter could not rise between the two increments if the command held its shard."""
    with filled.client() as slow, filled.client() as other, ThreadPoolExecutor() as pool:
        def increments_during_union():
            slow.send_raw(encode("INCR", "{y}n") + encode("ZUNIONSTORE", "{y}out", 20, *["y"] * 20) + encode("INCR", "{y}n"))
            replies = pool.submit(lambda: [slow.read()[0].value() for _ in range(3)])
            while not replies.done():
                other.must("INCR", "{y}n")
            before, size, after = replies.result()
            assert size == SIZE
            return after - before - 1

        wait_until(lambda: increments_during_union() > 3, 60, "requests during the command")


@pytest.mark.parametrize("shards", ["1", "3"])
def test_keys_lists_one_instant_while_keys_are_renamed_and_swapped(servers, shards):
    with servers.slotwise("--shards", shards, "--enable-debug-command", "yes") as server, server.client() as reader, server.client() as writer:
        writer.must("DEBUG", "POPULATE", 50_000)
        writer.must("SET", "moving:0", 1)
        with ThreadPoolExecutor() as pool:
            counts, step = pool.submit(lambda: {len(reader.must("KEYS", "moving:*")) for _ in range(20)}), 0
            while not counts.done():
                writer.must("RENAME", f"moving:{step}", f"moving:{step + 1}")
                if (step := step + 1) % 100 == 0:
                    writer.pipeline([("MULTI",), ("SWAPDB", 0, 1), ("SWAPDB", 0, 1), ("EXEC",)])
        assert counts.result() == {1}
