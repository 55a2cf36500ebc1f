"""Connection, transaction and server commands reply byte for byte as redis-server does, errors above all.

Each line below is sent to both servers, in RESP2 and in RESP3, on one connection each, in order. Lines whose answer
is a matter of the server itself (addresses, times, sizes) are compared by their shape: numbers and texts are left out.
"""

import shlex

import pytest
from support import readable, wait_until

pytestmark = pytest.mark.shards(1, 2)

# Answers equal to the byte.
EQUAL = """
PING
PING hello
PING a b
ECHO x
ECHO
SELECT 1
SELECT x
SELECT -1
SELECT 16
SELECT 99999999999
SELECT 0
HELLO 4
HELLO x
HELLO 03
HELLO 3 foo
HELLO 3 AUTH a
HELLO 3 SETNAME "a b"
HELLO 2 AUTH a b
AUTH a
AUTH a b
AUTH default anything
AUTH a b c
CLIENT
CLIENT FOO
CLIENT ID x
CLIENT GETNAME
CLIENT SETNAME worker
CLIENT GETNAME
CLIENT SETNAME "a b"
CLIENT SETNAME ""
CLIENT GETNAME
CLIENT LIST TYPE x
CLIENT LIST TYPE
CLIENT LIST ID x
CLIENT LIST ID
CLIENT LIST ID 123456
CLIENT LIST FOO
CLIENT LIST TYPE master
CLIENT LIST TYPE REPLICA
CLIENT KILL
CLIENT KILL x
CLIENT KILL ID x
CLIENT KILL ID 0
CLIENT KILL ID 123456
CLIENT KILL TYPE x
CLIENT KILL TYPE pubsub
CLIENT KILL USER x
CLIENT KILL ADDR 1.2.3.4:5 LADDR 1.2.3.4:6
CLIENT KILL SKIPME x
CLIENT KILL FOO x
CLIENT KILL ID 1 ID
CLIENT REPLY x
CLIENT REPLY ON
CLIENT UNBLOCK x
CLIENT UNBLOCK 5 x
CLIENT UNBLOCK 123456
CLIENT UNBLOCK 1 TIMEOUT x
CLIENT PAUSE x
CLIENT PAUSE -1
CLIENT PAUSE 0 x
CLIENT PAUSE 1 WRITE x
CLIENT PAUSE 1 WRITE
CLIENT UNPAUSE
CLIENT NO-EVICT on
CLIENT NO-EVICT off
CLIENT NO-EVICT x
MULTI
MULTI
WATCH k
SET k v
EXEC
EXEC
DISCARD
MULTI
NOSUCH
SET k v
EXEC
MULTI
SET k
EXEC
MULTI
CLIENT GETNAME
PING
SELECT 2
SET k v
SELECT 0
COMMAND GETKEYS GET a
CONFIG GET maxmemory-samples
EXEC
WATCH k
UNWATCH
WATCH k
SET k w
MULTI
GET k
EXEC
MULTI
DISCARD
MULTI
SHUTDOWN
EXEC
COMMAND FOO
COMMAND COUNT x
COMMAND INFO nosuch
COMMAND DOCS nosuch
COMMAND GETKEYS GET a
COMMAND GETKEYS MSET a 1 b 2
COMMAND GETKEYS MSET a
COMMAND GETKEYS ZUNIONSTORE d 2 a b
COMMAND GETKEYS ZUNIONSTORE d 3 a b
COMMAND GETKEYS SINTERCARD 2 a b
COMMAND GETKEYS SET a
COMMAND GETKEYS PING a
COMMAND GETKEYS NOSUCH a
COMMAND GETKEYS OBJECT ENCODING a
COMMAND GETKEYS MEMORY USAGE a
COMMAND GETKEYSANDFLAGS SET a b
COMMAND GETKEYSANDFLAGS SET a b GET
COMMAND GETKEYSANDFLAGS COPY a b
COMMAND GETKEYSANDFLAGS RENAME a b
COMMAND GETKEYSANDFLAGS ZUNIONSTORE d 2 a b
COMMAND GETKEYSANDFLAGS SINTERSTORE d a b
COMMAND LIST FILTERBY MODULE x
COMMAND LIST FILTERBY ACLCAT nosuch
COMMAND LIST FILTERBY PATTERN mult*
COMMAND LIST FILTERBY x y
COMMAND LIST FILTERBY
COMMAND LIST x
CONFIG
CONFIG FOO
CONFIG GET
CONFIG GET maxmemory-samples
CONFIG GET nosuch
CONFIG SET a
CONFIG SET nosuch 1
CONFIG SET a b c
CONFIG SET maxmemory-samples x
CONFIG SET maxmemory-samples 7 lfu-log-factor x
CONFIG GET maxmemory-samples
CONFIG SET maxmemory-samples 7 lfu-log-factor 9
CONFIG GET lfu-log-factor
CONFIG SET maxmemory-samples 5 lfu-log-factor 10
CONFIG SET databases 3
CONFIG REWRITE
CONFIG RESETSTAT
CONFIG RESETSTAT x
INFO nosuch
MEMORY
MEMORY FOO
MEMORY USAGE
MEMORY USAGE nokey
MEMORY USAGE k SAMPLES
MEMORY USAGE k SAMPLES x
MEMORY USAGE k SAMPLES -1
MEMORY USAGE k FOO
MEMORY PURGE
SLOWLOG FOO
SLOWLOG GET x
SLOWLOG GET -2
SLOWLOG GET 1 2
SLOWLOG RESET
SLOWLOG LEN
LATENCY FOO
LATENCY LATEST
LATENCY HISTORY x
LATENCY GRAPH x
LATENCY RESET
LATENCY RESET x
LATENCY HISTOGRAM nosuch
SHUTDOWN x
SHUTDOWN SAVE NOSAVE
SHUTDOWN ABORT NOW
SHUTDOWN ABORT
TIME x
DEBUG FOO
DEBUG SLEEP
DEBUG SLEEP 0
DEBUG OBJECT nokey
DEBUG HTSTATS 99
DEBUG HTSTATS-KEY k
DEBUG HTSTATS-KEY nokey
DEBUG LISTPACK k
DEBUG SET-ACTIVE-EXPIRE 1
DEBUG QUICKLIST-PACKED-THRESHOLD 100b
DEBUG QUICKLIST-PACKED-THRESHOLD x
DEBUG CHANGE-REPL-ID
DEBUG ERROR "ERR made up"
DEBUG PROTOCOL x
DEBUG PROTOCOL string
DEBUG PROTOCOL integer
DEBUG PROTOCOL double
DEBUG PROTOCOL bignum
DEBUG PROTOCOL null
DEBUG PROTOCOL array
DEBUG PROTOCOL set
DEBUG PROTOCOL map
DEBUG PROTOCOL attrib
DEBUG PROTOCOL push
DEBUG PROTOCOL verbatim
DEBUG PROTOCOL true
DEBUG PROTOCOL false
"""

# Answers of one shape: the same types in the same places.
ALIKE = """
HELLO
TIME
CLIENT LIST
CLIENT INFO
COMMAND COUNT
INFO
INFO all
INFO everything
INFO server clients keyspace
MEMORY STATS
MEMORY USAGE k
MEMORY DOCTOR
DEBUG OBJECT k
CONFIG GET maxmemory*
"""

LAST = ["RESET", "PING", "QUIT"]


def shape(node):
    """The types of an answer, as deep as they go. How many configuration directives or bytes there are is left out."""
    if node.kind in b"*%~>" and node.payload is not None:
        return node.kind, len(node.payload), [shape(child) for child in node.payload]
    return node.kind


def ask(client, line):
    client.send(*shlex.split(line))
    return client.read()


@pytest.fixture(params=[2, 3], ids=["resp2", "resp3"])
def both(servers, request):
    """A connection to Slotwise and one to Redis."""
    # The slow log is off because SLOWLOG LEN would count a SLOWLOG RESET that happened to be slow.
    settings = ("--enable-debug-command", "yes", "--slowlog-log-slower-than", "-1")
    other, one = servers.redis7(*settings).start(), servers.slotwise(*settings, "--compat-version", "7.2").start()
    with one.client(request.param) as ours, other.client(request.param) as theirs:
        yield ours, theirs


def test_replies_equal_those_of_redis(both):
    ours, theirs = both
    found = []
    for line in EQUAL.strip().splitlines() + LAST:
        mine, reference = ask(ours, line), ask(theirs, line)
        if mine[1] != reference[1]:
            found.append(f"{line}:\n  ours   {mine[1][:500]!r}\n  theirs {reference[1][:500]!r}")
    assert not found, "\n".join(found)


def test_replies_about_the_server_itself_have_the_shape_of_those_of_redis(both):
    ours, theirs = both
    found = []
    ours.call("SET", "k", "v"), theirs.call("SET", "k", "v")
    for line in ALIKE.strip().splitlines():
        mine, reference = ask(ours, line), ask(theirs, line)
        expected, actual = shape(reference[0]), shape(mine[0])
        if line == "HELLO":  # its last field lists the built-in modules, which Redis 7 does not have
            expected[2].pop(), actual[2].pop()
        if actual != expected:
            found.append(f"{line}:\n  ours   {mine[1][:500]!r}\n  theirs {reference[1][:500]!r}")
    assert not found, "\n".join(found)


@pytest.mark.parametrize("peer", ["redis7", "redis8"])
def test_info_has_every_field_that_redis_has(servers, client, peer):
    """Except those of its build, which say nothing of ours."""
    of_its_build = {"redis_build_id", "monotonic_clock", "gcc_version"}

    def fields(connection):
        connection.pipeline([("SET", "k", "v"), ("SELECT", "2"), ("SET", "k", "v")])
        lines = connection.must("INFO", "everything").decode().splitlines()
        return {line.split(":")[0] for line in lines if ":" in line}

    with getattr(servers, peer)() as other, other.client() as theirs:
        missing = fields(theirs) - fields(client) - of_its_build
    # What was counted differs, and so do the commands, errors and threads that have a line.
    counted = ("cmdstat_", "errorstat_", "latency_percentiles_", "io_thread_")
    assert [name for name in sorted(missing) if not name.startswith(counted)] == []


def info_field(client, name):
    return int(client.must("INFO").decode().partition(f"\n{name}:")[2].split()[0])


def test_info_counts_the_clients_that_have_sent_something_recently(server, client):
    others = [server.client() for _ in range(6)]

    def active_with(senders):
        for sender in senders * 3:
            sender.must("PING")
        return info_field(client, "active_clients")

    for senders in (others, others[:2], []):
        wait_until(lambda senders=senders: active_with(senders) == len(senders) + 1, 30, f"{len(senders)} clients and the asking one")
    assert info_field(client, "connected_clients") > len(others)


def test_info_counts_the_strings_that_unsent_replies_refer_to(server, client):
    size = 50_000_000

    def expect(shared, unshared):
        names = ("mem_clients_normal_shared", "mem_clients_normal_unshared")
        wait_until(lambda: [info_field(client, name) for name in names] == [shared, unshared], 30, f"{shared} and {unshared} bytes")
        stats = client.must("MEMORY", "STATS")
        assert [stats[stats.index(name) + 1] for name in (b"clients.normal.shared", b"clients.normal.unshared")] == [shared, unshared]

    client.must("SETRANGE", "long", size - 1, "x")
    with server.client() as reader:
        reader.send("GET", "long")
        wait_until(lambda: readable(reader), 30, "the reply to begin")
        expect(size, 0)
        client.must("DEL", "long")
        expect(size, size)
    expect(0, 0)


def test_info_counts_pipelines_and_the_reads_that_bring_them(servers):
    def stats(connection):
        lines = connection.must("INFO", "stats").decode().splitlines()
        return {name: float(value) for name, _, value in (line.partition(":") for line in lines) if value}

    with servers.slotwise() as server, server.client() as client:
        before = stats(client)
        for _ in range(3):
            client.pipeline([("SET", f"key:{number}", 1) for number in range(10)])
        after = stats(client)
    grown = {name: after[name] - before[name] for name in after}
    assert (grown["avg_pipeline_length_sum"], grown["avg_pipeline_length_cnt"]) == (31, 4), "the second INFO is a pipeline too"
    assert grown["total_client_processing_events"] == grown["eventloop_cycles_with_clients_processing"] == 4
    assert after["avg_pipeline_length"] == pytest.approx(after["avg_pipeline_length_sum"] / after["avg_pipeline_length_cnt"], abs=0.01)
