"""Commands on large values run on worker threads. They stay atomic, and give the results that they give within EXEC, where they run inline."""
import itertools
import json
import socket
from concurrent.futures import ThreadPoolExecutor

import pytest
from cluster_kit import field
from support import ErrorReply, encode, readable, wait_until

SIZE = 20_000
FILL = """for i = ARGV[1] + 1, ARGV[1] + 1000 do local c, m = redis.call, 'member:' .. i
  c('sadd', 'a', m) c('sadd', 'b', 'member:' .. i + 9000) c('zadd', 'y', i, m) c('zadd', 'z', -i, 'member:' .. i + 9000) c('hset', 'h', m, i)
  c('rpush', 'l', i * 7919 % 1000003 + 1e9) c('xadd', 'x', i, 'f', i) c('geoadd', 'g', i % 100 / 100, i / 1e5, m) end
redis.call('sadd', 'few', 'one')"""
AREA = "FROMLONLAT 0.5 0.1 BYRADIUS 200 km"
READS = [
    "SMEMBERS a", "HGETALL h", "LRANGE l 0 -1", "ZRANGE y 0 -1", "DUMP y", "DUMP x", "XRANGE x - + COUNT 9000", "XREVRANGE x 9500 5", "SINTER a b a",
    "SUNION a few missing", "SDIFF a b", "SINTERCARD 2 a b", "ZDIFF 2 y z", "ZINTER 2 y b", "ZINTERCARD 2 y z", "SORT l DESC LIMIT 5 10",
    "SORT_RO a", "SORT y BY nosort DESC", f"GEOSEARCH g {AREA} ASC COUNT 10", "XREAD BLOCK 0 STREAMS x 0", "MEMORY USAGE h SAMPLES 0",
    "SINTERCARD 2 a b LIMIT 8000", "SDIFFCARD 2 a b LIMIT 8000",
]
LOOKUPS = ["HMGET h", "SMISMEMBER a", "ZMSCORE y", "GEOPOS g", "GEOHASH g", "ZMSCORE missing", "HMGET a", "ARMGET missing"]
WRITES = [
    "SUNIONSTORE out a b few", "SINTERSTORE out out b", "SDIFFSTORE out a b", "ZUNIONSTORE out 2 y z", "ZREMRANGEBYRANK out 100 20000",
    "ZRANGESTORE out y 5 -1", "SORT l STORE out", "SORT a STORE out", "SORT a BY nosort STORE out",
    "COPY h out REPLACE", f"GEOSEARCHSTORE out g {AREA}",
]
SLOW_READ = ("ZINTERCARD", 60, *["y", "g"] * 30)
SLOW_WRITE = ("ZUNIONSTORE", "{y}out", 20, *["y"] * 20)


def comparable(reply):
    return str(reply) if isinstance(reply, ErrorReply) else reply


def inline(client, *request):
    return comparable(client.pipeline([("MULTI",), request, ("EXEC",)])[2][0])


def digest(client):
    return client.must("DEBUG", "DIGEST-VALUE", "out")


def begin(server, client, *requests):
    """Sends a pipeline, and waits until its first command has looked up its keys."""
    before = field(server, "keyspace_hits")
    client.send_raw(b"".join(encode(*request) for request in requests))
    wait_until(lambda: field(server, "keyspace_hits") != before, 60, "the command to begin")


@pytest.fixture(params=["1", "4"], ids=["1-shard", "4-shards"])  # with three, all one-letter keys above would share a shard
def filled(servers, request):
    with servers.slotwise("--shards", request.param, "--enable-debug-command", "yes", "--repl-diskless-sync-delay", "0") as server:
        with server.client() as client:
            for first in range(0, SIZE, 1000):
                client.must("EVAL", FILL, 0, first)
        yield server


def test_long_reads_give_the_same_replies_alone_and_in_a_pipeline(filled):
    members = [f"member:{n}" for n in range(SIZE - 8000, SIZE + 1000)]
    requests = [tuple(read.split()) for read in READS] + [(*read.split(), *members) for read in LOOKUPS]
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


@pytest.mark.parametrize("protocol", [2, 3])
def test_long_pops_give_the_same_replies_and_leave_the_same_values(filled, protocol):
    pops = [
        "ZPOPMIN out 9000", "ZPOPMAX out 99999", "ZMPOP 2 missing out MAX COUNT 19990", "LPOP out 9000", "RPOP out 99999",
        "LMPOP 2 missing out RIGHT COUNT 9000", "BLMPOP 0 2 missing out LEFT COUNT 9000", "BZMPOP 0 2 missing out MIN COUNT 9000",
    ]
    with filled.client() as client:
        client.must("HELLO", protocol)
        for pop in pops:
            copy = ("COPY", "y" if "Z" in pop else "l", "out", "REPLACE")
            client.must(*copy)
            reply, stored = inline(client, *pop.split()), digest(client)
            client.must(*copy)
            assert (client.must(*pop.split()), digest(client)) == (reply, stored), pop
            assert (client.pipeline([copy, tuple(pop.split()), ("ECHO", "end")]), digest(client)) == ([1, reply, b"end"], stored), pop


@pytest.mark.parametrize("command, source, end", [("BLMPOP", "l", "LEFT"), ("BZMPOP", "y", "MIN")])
def test_a_blocked_long_pop_is_served(filled, command, source, end):
    with filled.client() as client, filled.client() as waiter:
        client.must("DEL", "out")
        waiter.send(command, 0, 2, "missing", "out", end, "COUNT", 9000)
        wait_until(lambda: b"blocked_clients:1" in client.must("INFO", "clients"), 10, "the client to block")
        client.must("COPY", source, "out")
        assert waiter.read()[0].value() == [b"out", client.must(command[1:], 1, source, end, "COUNT", 9000)[1]]


def test_long_pops_reach_a_replica(servers, filled):
    options = ("--enable-debug-command", "yes", "--replicaof", "127.0.0.1", str(filled.port))
    with filled.client() as client, servers.slotwise(*options) as replica, replica.client() as copy:
        wait_until(lambda: b"master_link_status:up" in copy.must("INFO", "replication"), 60, "the full sync")
        members, popped = client.must("SMEMBERS", "a"), client.must("SPOP", "a", 9000)
        assert len(popped) == 9000 and sorted(popped + client.must("SMEMBERS", "a")) == sorted(members)
        assert 4000 < len(set(popped) & set(members[:SIZE // 2])) < 5000
        assert len(set(client.must("SPOP", "b", SIZE))) == SIZE and client.must("EXISTS", "b") == 0
        for pop in ("ZPOPMIN y 9000", "ZMPOP 1 z MAX COUNT 9000", "LMPOP 1 l LEFT COUNT 9000",
                    "BLMPOP 0 1 l RIGHT COUNT 9000", "BZMPOP 0 1 z MIN COUNT 9000", "WAIT 1 0"):
            client.must(*pop.split())
        assert copy.must("DEBUG", "DIGEST") == client.must("DEBUG", "DIGEST")


def group_state(client):
    """Consumers and pending entries without their idle times."""
    pending = [(name, owner, deliveries) for name, owner, _, deliveries in client.must("XPENDING", "out", "g", "-", "+", SIZE)]
    return pending, client.must("XINFO", "GROUPS", "out")


def test_long_deliveries_give_the_same_replies_as_inline_and_reach_redis(servers, filled):
    requests = [tuple(line.split()) for line in [
        "COPY x out REPLACE", "XGROUP CREATE out g 0", "XREADGROUP GROUP g one COUNT 8500 STREAMS out >", "XDEL out 5 5000 15000",
        "XREADGROUP GROUP g one STREAMS out 0", "XREADGROUP GROUP g two BLOCK 0 STREAMS out >", "XAUTOCLAIM out g three 0 0 COUNT 9000 JUSTID",
    ]]
    with filled.client() as client, servers.redis8("--replicaof", "127.0.0.1", str(filled.port)) as replica, replica.client() as copy:
        wait_until(lambda: b"master_link_status:up" in copy.must("INFO", "replication"), 60, "the full sync")
        expected = client.transaction(requests), group_state(client)
        assert (client.pipeline(requests), group_state(client)) == expected
        assert client.must("WAIT", 1, 0) == 1 and group_state(copy) == expected[1]


def without_idle_times(reply):
    return [(key, [entry[:2] + entry[3:] for entry in entries]) for key, entries in reply or []]


def test_long_deliveries_from_several_streams_and_with_claim_are_the_same_as_inline(servers, filled):
    setup = [tuple(line.format(key).split()) for key in ("out", "other") for line in ("COPY x {} REPLACE", "XGROUP CREATE {} g 0")]
    reads = [("XREADGROUP", "GROUP", "g", *line.split()) for line in [
        "one COUNT 4500 STREAMS out other > >", "one MAXCOUNT 9000 STREAMS other out 4400 >", "two COUNT 4200 STREAMS other other > >",
        "three CLAIM 999999 COUNT 4200 STREAMS out other > >", "four CLAIM 0 STREAMS out >", "five CLAIM 999999 BLOCK 1 STREAMS out >",
    ]]
    options = ("--shards", "2", "--replicaof", "127.0.0.1", str(filled.port))
    with filled.client() as client, servers.slotwise(*options) as replica, replica.client() as copy:
        wait_until(lambda: b"master_link_status:up" in copy.must("INFO", "replication"), 60, "the full sync")

        def outcome(run):
            replies = run(setup + reads)[len(setup):]
            return [without_idle_times(it) for it in replies], group_state(client), client.must("XINFO", "GROUPS", "other")

        expected = outcome(client.transaction)
        assert [sum(len(entries) for _, entries in it) for it in expected[0]] == [9000, 9000, 8400, 8400, SIZE, 0]
        assert outcome(client.pipeline) == expected
        assert client.must("WAIT", 1, 0) == 1 and (group_state(copy), copy.must("XINFO", "GROUPS", "other")) == expected[1:]


def test_long_removals_of_pending_entries_are_the_same_as_inline_and_reach_redis(servers, filled):
    setup = ["COPY x out REPLACE", "XGROUP CREATE out g 0", "XREADGROUP GROUP g one COUNT 9000 STREAMS out >",
             "XREADGROUP GROUP g two COUNT 10500 STREAMS out >"]
    removals = ["XTRIM out MAXLEN 0 ACKED", "XGROUP DELCONSUMER out g two", "XTRIM out MINID 9500 ACKED", "XTRIM out MAXLEN 10700 DELREF"]
    requests = [tuple(line.split()) for line in setup + removals]
    with filled.client() as client, servers.redis8("--replicaof", "127.0.0.1", str(filled.port)) as replica, replica.client() as copy:
        wait_until(lambda: b"master_link_status:up" in copy.must("INFO", "replication"), 60, "the full sync")

        def state(server):
            return server.must("XPENDING", "out", "g"), server.must("XRANGE", "out", "-", "+")

        expected = client.transaction(requests)[len(setup):], state(client)
        assert expected[0] == [0, 10500, 499, 8801]
        assert (client.pipeline(requests)[len(setup):], state(client)) == expected
        assert client.must("WAIT", 1, 0) == 1 and state(copy) == expected[1]


def test_a_blocked_reader_gets_a_long_reply(filled):
    with filled.client() as client, filled.client() as reader:
        reader.send("XREAD", "BLOCK", 0, "STREAMS", "out", 0)
        wait_until(lambda: field(filled, "blocked_clients") == 1, 10, "the reader to block")
        client.must("COPY", "x", "out")
        assert len(reader.read()[0].value()[0][1]) == SIZE


def test_long_json_reads_give_the_same_replies_as_inline(server):
    reads = ["GET j", "GET j $", "GET j $..n", "GET j $..n-1", "GET j INDENT . $[0] $[*]", "GET j $[?(@.n>19990)]", "GET j ..none", "RESP j",
             "MGET j none j $..n", "TYPE j $..n", "TYPE j ..none", "OBJKEYS j $[*]", "STRLEN j $..text", "ARRINDEX j $ 1", "DEBUG MEMORY j $..n"]
    requests = [tuple(f"JSON.{read}".split()) for read in reads]
    with server.client() as client:
        client.must("JSON.SET", "j", "$", json.dumps([{"n": n, "text": "x" * 50} for n in range(SIZE)]))
        expected = [inline(client, *request) for request in requests]
        assert [comparable(reply) for reply in client.pipeline([*requests, ("JSON.DEL", "j", "$[*].n")])] == [*expected, SIZE]


def test_scans_and_searches_give_the_same_replies_as_inline(filled):
    requests = [tuple(line.split()) for line in [
        "HSCAN h 0 COUNT 9000", "SSCAN a 0 COUNT 9000 MATCH *7", "ZSCAN y 0 COUNT 9000", "XREAD COUNT 9000 STREAMS missing x 0 7", "XREAD STREAMS x 0",
        "XINFO STREAM x FULL COUNT 9000", "LPOS l last", "LPOS l last COUNT 0", "LPOS l last MAXLEN 80000", "LPOS l last RANK -1", "BITCOUNT bits",
        "BITCOUNT bits 1 -2", "BITPOS bits 1", "BITPOS bits 1 0 -2", "LCS s t IDX", "BITOP NOT out bits", "BITPOS out 0", "BITCOUNT out",
        "COPY bits out REPLACE", "BITCOUNT out", "DIGEST bits",
    ]]
    with filled.client() as client:
        client.must("HEXPIRE", "h", 1000, "FIELDS", 1, "member:1")
        client.must("RPUSH", "l", *["filler"] * 70_000, "last")
        client.must("SETBIT", "bits", 40_000_000, 1)
        client.must("MSET", "s", "abc" * 2000, "t", "cba" * 2000)
        client.must("XGROUP", "CREATE", "x", "group", 0)
        client.must("XREADGROUP", "GROUP", "group", "consumer", "STREAMS", "x", ">")
        expected = [inline(client, *request) for request in requests]
        assert [client.must(*request) for request in requests] == expected
        assert client.pipeline(requests) == expected
        assert [entry[0] for entry in client.must("XPENDING", "x", "group", "-", "+", 9000)] == [b"%d-0" % n for n in range(1, 9001)]
        client.must("XCLAIM", "x", "group", "consumer", 0, "15000-0", "IDLE", 10**9)
        assert [entry[0] for entry in client.must("XPENDING", "x", "group", "IDLE", 10**8, "-", "+", 5)] == [b"15000-0"]
        for request in [("HRANDFIELD", "h"), ("SRANDMEMBER", "a"), ("ZRANDMEMBER", "y")]:
            first, second = (set(client.must(*request, 9000)) for _ in range(2))
            assert len(first) == len(second) == 9000 and first != second
            assert len(client.must(*request, -2 * SIZE)) == 2 * SIZE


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


@pytest.mark.parametrize("neighbors", ["", "y", "abcd"], ids=["alone", "pipeline-on-one-slot", "pipeline-across-shards"])
@pytest.mark.parametrize("command", [SLOW_READ, SLOW_WRITE], ids=["read", "write"])
def test_other_keys_are_served_during_a_long_command(filled, neighbors, command):
    """The counter could not be raised after the command has begun, and before its reply, if the command held its shard."""
    with filled.client() as slow, filled.client() as other:
        def increments_during_command():
            begin(filled, slow, command, *(("TYPE", f"{{{name}}}missing") for name in neighbors))
            increments = 0
            while other.must("INCR", "{y}n") and not readable(slow):
                increments += 1
            assert [slow.read()[0].value() for _ in range(1 + len(neighbors))] == [SIZE, *[b"none"] * len(neighbors)]
            return increments

        wait_until(lambda: increments_during_command() > 3, 60, "requests during the command")


def test_a_long_write_is_admitted_and_counted_once(filled):
    with filled.client() as client, filled.client() as subscriber:
        subscriber.must("PSUBSCRIBE", "*")
        client.must("CONFIG", "SET", "notify-keyspace-events", "Kzm", "maxmemory", field(filled, "used_memory") + 500_000)
        assert client.call("ZUNIONSTORE", "out", 3, "y", "z", "missing") == SIZE + 9000
        assert client.call("SET", "k", 1).startswith(b"OOM")
        assert [field(filled, name) for name in ("keyspace_hits", "keyspace_misses")] == [2, 1]
        client.must("GET", "{missing}2")
        assert [subscriber.read()[0].value()[3] for _ in range(3)] == [b"keymiss", b"zunionstore", b"keymiss"]


def test_long_writes_do_not_starve_a_read(filled):
    # Each write begins a window of 32 requests, so that it may wait for a worker.
    writes = [("ZUNIONSTORE", "{y}out", 1, "y"), *[("TYPE", "y")] * 31] * 200
    with filled.client() as reader, filled.client() as first, filled.client() as second:
        for writer in (first, second):
            begin(filled, writer, *writes, ("SET", "{y}done", 1))
        assert reader.must("ZRANGE", "y", 0, 0) == [b"member:1"]
        assert reader.must("GET", "{y}done") is None


def test_a_client_that_is_killed_during_a_long_read_pops_nothing(filled):
    with filled.client() as victim, filled.client() as client:
        number = victim.must("CLIENT", "ID")
        begin(filled, victim, SLOW_READ, ("BLPOP", "queue", 0))
        assert client.must("CLIENT", "KILL", "ID", number) == 1
        client.must("RPUSH", "queue", "job")
        wait_until(lambda: b"cmdstat_zintercard" in client.must("INFO", "commandstats"), 60, "the end of the read")
        assert client.must("LPOP", "queue") == b"job"


def test_a_demotion_during_a_long_command_refuses_only_writes(filled):
    with filled.client() as client, filled.client() as operator, socket.create_server(("127.0.0.1", 0)) as silent:
        def is_demoted_in_time():
            operator.must("REPLICAOF", "NO", "ONE")
            # The write may wait for the read only because it is not among the same 32 requests.
            begin(filled, client, *[("TYPE", "y")] * 31, SLOW_READ, ("ZREM", "y", "none"), ("SCARD", "a"), ("MULTI",), ("DEL", "none"), ("EXEC",))
            operator.must("REPLICAOF", *silent.getsockname())
            *_, size, removed, members, _, _, executed = (client.read()[0].value() for _ in range(37))
            assert (size, members) == (SIZE, SIZE)
            return removed != 0 and (removed.split()[0], executed.split()[0])

        assert wait_until(is_demoted_in_time, 60, "a demotion during the read") == (b"READONLY", b"EXECABORT")
        assert client.pipeline([SLOW_READ, ("EVAL", "return 1", 1, "y"), ("ZCARD", "y")]) == [SIZE, 1, SIZE]


def test_a_replica_keeps_the_writes_that_wait_for_a_long_read_when_its_primary_dies(servers, filled):
    with servers.slotwise("--shards", "2", "--replicaof", "127.0.0.1", str(filled.port)) as replica, filled.client() as writer:
        with replica.client() as reader, replica.client() as operator:
            wait_until(lambda: b"master_link_status:up" in operator.must("INFO", "replication"), 60, "the full sync")
            assert writer.pipeline([("SET", "n", 0), ("WAIT", 1, 0)])[1] == 1
            begin(replica, reader, SLOW_READ)
            writer.must("ZADD", "y", 0, "new")
            writer.pipeline([("INCR", "n")] * 1000)
            sent = field(filled, "master_repl_offset")
            wait_until(lambda: field(replica, "slave_read_repl_offset") >= sent, 60, "the writes to arrive")
            filled.process.kill()
            operator.must("REPLICAOF", "NO", "ONE")
            assert operator.pipeline([("ZCARD", "y"), ("GET", "n")]) == [SIZE + 1, b"1000"]


@pytest.mark.parametrize("shards", ["1", "3"])
def test_keys_and_a_long_scan_list_one_instant_while_keys_are_renamed_and_swapped(servers, shards):
    def count_keys():
        """There is always one moving key, and one of the two others is a set."""
        scans = [("MATCH", "moving:*"), ("TYPE", "set")]
        return {len(reader.must("KEYS", "moving:*"))} | {len(reader.must("SCAN", 0, "COUNT", 10**6, *it)[1]) for it in scans}

    with servers.slotwise("--shards", shards, "--enable-debug-command", "yes") as server, server.client() as reader, server.client() as writer:
        writer.must("DEBUG", "POPULATE", 25_000)
        writer.must("DEBUG", "POPULATE", 25_000, "{one-slot}")
        writer.pipeline([("SET", "moving:0", 1), ("SADD", "typed:0", 1), ("SET", "typed:1", 1)])
        with ThreadPoolExecutor() as pool:
            counts, step = pool.submit(lambda: set().union(*(count_keys() for _ in range(8)))), 0
            while not counts.done():
                old, new = f"typed:{step % 2}", f"typed:{1 - step % 2}"
                writer.transaction([("RENAME", f"moving:{step}", f"moving:{step + 1}"), ("SUNIONSTORE", new, old), ("SET", old, 1)])
                if (step := step + 1) % 100 == 0:
                    writer.transaction([("SWAPDB", 0, 1), ("SWAPDB", 0, 1)])
        assert counts.result() == {1}


@pytest.mark.parametrize("shards", ["1", "3"])
def test_long_and_short_scans_continue_one_another(servers, shards):
    with servers.slotwise("--shards", shards, "--enable-debug-command", "yes") as server, server.client() as client:
        assert client.must("SCAN", 0, "COUNT", 9000) == [b"0", []]
        client.must("DEBUG", "POPULATE", 9000)
        assert len(client.must("SCAN", 0, "COUNT", 9000)[1]) == 9000
        client.must("DEBUG", "POPULATE", 30_000, "{one-slot}")
        cursor, keys = None, []
        for count in itertools.cycle([9000, 7]):
            cursor, found = client.pipeline([("PING",), ("SCAN", cursor or 0, "COUNT", count), ("GET", "k")])[1]
            assert len(found) < 2 * count + 50
            keys += found
            if cursor == b"0":
                break
        assert sorted(keys) == sorted(client.must("KEYS", "*")) and len(keys) == 39_000
        assert str(client.call("SCAN", "x", "COUNT", 9000)) == str(client.call("SCAN", "x"))
