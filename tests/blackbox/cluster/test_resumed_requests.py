"""A request that has waited takes effect only if its slot, the pauses, the server's state and its permissions still allow that."""

import socket

import pytest
from cluster_kit import ask, field
from migration_kit import (
    REDIS, VALKEY, cancel, finish, form, hold_at_takeover, jobs, key, prevent_pause, start_and_hold, stored, wait_for_state,
)
from support import ErrorReply, encode, readable, wait_until

pytestmark = pytest.mark.shards(1, 4)

LONG_PAUSE = ("--cluster-slot-migration-write-pause-timeout", "600000")
MEMBERS = 10_000
INPUT, OUTPUT = key(0, "input"), key(0, "output")
SCRIPT = ("EVAL", "return redis.call('SADD', KEYS[1], 'late')", 1, OUTPUT)
WRITES = [("SADD", OUTPUT, "late"), SCRIPT, ("MULTI",), ("SADD", OUTPUT, "later"), ("EXEC",)]


def replies(client, count):
    return [client.read()[0].value() for _ in range(count)]


def codes(found):
    return [it.split()[0].decode() if isinstance(it, ErrorReply) else it for it in found]


def suspend(node, client, rest=WRITES):
    """Sends a long write and more requests, and pauses writes while its worker runs. Repeats with more work if the worker is faster."""
    ask(node, "SADD", INPUT, *range(MEMBERS))
    for count in (60, 240, 960, 3840):
        hits = field(node, "keyspace_hits")
        client.send_raw(b"".join(encode(*it) for it in [("SINTERSTORE", OUTPUT, *[INPUT] * count), *rest]))
        wait_until(lambda hits=hits: field(node, "keyspace_hits") != hits or readable(client), 60, "the write to begin")
        assert ask(node, "CLIENT", "PAUSE", 600_000, "WRITE") == b"OK"
        if ask(node, "EXISTS", OUTPUT) == 0:
            return
        ask(node, "CLIENT", "UNPAUSE")
        replies(client, 1 + len(rest))
        client.pipeline([("DISCARD",), ("SELECT", 0)])  # `rest` may leave a transaction open, in another database
        ask(node, "DEL", OUTPUT)
    pytest.fail("no pause has arrived during the write")


@pytest.mark.parametrize("dialect", [REDIS, VALKEY])
@pytest.mark.parametrize("succeeds", [True, False])
def test_a_write_that_resumes_during_a_handoff_waits_for_its_outcome(clusters, dialect, succeeds):
    source, target = form(clusters, "ss", LONG_PAUSE)
    with source.client() as writer:
        start_and_hold(dialect, source, target)
        suspend(source, writer)
        ask(target, "DEBUG", "SLOTMIGRATION", "PREVENT-FAILOVER", 1)
        prevent_pause(source, False)
        wait_for_state(dialect, target, "takeover", "failover-granted")
        ask(source, "CLIENT", "UNPAUSE")
        wait_until(lambda: field(source, "blocked_clients") == 1 or readable(writer), 60, "the worker's result")
        assert not readable(writer, 0.2) and ask(source, "EXISTS", OUTPUT) == 0
        if succeeds:
            ask(target, "DEBUG", "SLOTMIGRATION", "PREVENT-FAILOVER", 0)
            finish(dialect, source, target)
            found = codes(replies(writer, 6))
            assert found[:3] == ["MOVED"] * 3 and found[5] in ("MOVED", "EXECABORT")
            assert ask(target, "KEYS", "*") == [INPUT.encode()]
            wait_until(lambda: stored(source) == 0, 30, "the source to delete its keys")
        else:
            ask(source, "CONFIG", "SET", "cluster-slot-migration-write-pause-timeout", 100)
            assert replies(writer, 6) == [MEMBERS, 1, 0, b"OK", b"QUEUED", [1]]


def test_a_pause_that_has_ended_costs_a_later_handoff_no_write(clusters):
    source, target = form(clusters, "ss", LONG_PAUSE)
    ask(source, "CLIENT", "PAUSE", 1, "WRITE")
    ask(source, "SADD", INPUT, *range(MEMBERS))
    start_and_hold(REDIS, source, target)
    ask(target, "DEBUG", "SLOTMIGRATION", "PREVENT-FAILOVER", 1)
    with source.client() as writer:
        writer.send_raw(encode("ZUNIONSTORE", OUTPUT, 21, OUTPUT, *[INPUT] * 20) * 30)
        wait_until(lambda: ask(source, "EXISTS", OUTPUT), 60, "the first write")
        prevent_pause(source, False)
        wait_for_state(REDIS, target, "takeover")
        wait_until(lambda: field(source, "blocked_clients") == 1 or ask(source, "ZSCORE", OUTPUT, 0) == b"600", 60, "the writes to stop")
        ask(target, "DEBUG", "SLOTMIGRATION", "PREVENT-FAILOVER", 0)
        finish(REDIS, source, target)
        assert int(ask(target, "ZSCORE", OUTPUT, 0)) == 20 * replies(writer, 30).count(MEMBERS)
    wait_until(lambda: stored(source) == 0, 30, "the source to delete its keys")


def test_a_blocked_reader_claims_no_entry_during_a_handoff(clusters):
    source, target = form(clusters, "ss", LONG_PAUSE)
    stream = key(0, "stream")
    ask(source, "XADD", stream, 1, "field", "value")
    ask(source, "XGROUP", "CREATE", stream, "group", 0)
    ask(source, "XREADGROUP", "GROUP", "group", "first", "STREAMS", stream, ">")
    with source.client() as reader:
        reader.send("XREADGROUP", "GROUP", "group", "second", "BLOCK", 0, "CLAIM", 1500, "STREAMS", stream, ">")
        hold_at_takeover(REDIS, source, target)
        wait_until(lambda: readable(reader) or ask(source, "XPENDING", stream, "group", "IDLE", 2000, "-", "+", 1), 30, "an idle entry")
        ask(target, "DEBUG", "SLOTMIGRATION", "PREVENT-FAILOVER", 0)
        finish(REDIS, source, target)
        owner = b"first" if codes(replies(reader, 1)) == ["MOVED"] else b"second"
    assert ask(target, "XPENDING", stream, "group")[3] == [[owner, b"1"]]


def test_a_handoff_waits_for_a_migrate_of_its_keys(clusters):
    source, target = form(clusters, "ss", LONG_PAUSE)
    ask(source, "SET", key(0), "value")
    start_and_hold(REDIS, source, target)
    with source.client() as client, socket.create_server(("127.0.0.1", 0)) as listener:
        client.send("MIGRATE", *listener.getsockname(), key(0), 0, 60_000)
        with listener.accept()[0] as peer:
            request = b""
            while b"value" not in request:
                request += peer.recv(1000) or pytest.fail("MIGRATE has disconnected")
            prevent_pause(source, False)
            wait_for_state(REDIS, source, "handoff-prep", "completed")
            assert not readable(client, 0.2) and jobs(REDIS, source)[0]["state"] == "handoff-prep"
            peer.sendall(b"+OK\r\n" * (1 + request.count(b"SELECT")))
            assert replies(client, 1) == [b"OK"]
    finish(REDIS, source, target)
    assert ask(target, "EXISTS", key(0)) == 0


def test_keys_can_expire_and_be_evicted_during_a_handoff(clusters):
    source, target = form(clusters, "ss", LONG_PAUSE)
    ask(source, "DEBUG", "SET-ACTIVE-EXPIRE", 0)
    ask(source, "SET", key(0, "evicted"), 1)
    ask(source, "SET", key(0, "expired"), 1, "PX", 1)
    ask(source, "HSETEX", key(0, "hash"), "PX", 1, "FIELDS", 1, "field", 1)
    hold_at_takeover(REDIS, source, target)
    assert ask(source, "GET", key(0, "expired")) is None and ask(source, "HGET", key(0, "hash"), "field") is None
    ask(source, "CONFIG", "SET", "maxmemory-policy", "allkeys-random", "maxmemory", 1)
    wait_until(lambda: stored(source) == 0, 30, "the eviction")
    ask(source, "CONFIG", "SET", "maxmemory", 0)
    cancel(REDIS, source, target)
    assert ask(source, "SET", key(0), 1) == b"OK"


@pytest.mark.parametrize("change, code", [("ACL SETUSER writer resetkeys %R~*", "NOPERM"), ("CONFIG SET min-replicas-to-write 1", "NOREPLICAS")])
def test_a_resumed_pipeline_gets_the_errors_of_a_new_one(server, change, code):
    ask(server, "ACL", "SETUSER", "writer", "on", "nopass", "+@all", "~*")
    with server.client() as writer:
        writer.must("AUTH", "writer", "any")
        suspend(server, writer, [*WRITES, ("SCARD", INPUT), ("SELECT", 1), ("MULTI",), ("SCARD", INPUT)])
        assert ask(server, *change.split()) == b"OK"
        ask(server, "CLIENT", "UNPAUSE")
        found = codes(replies(writer, 10))
        assert found[:3] == [code] * 3 and found[5:] == ["EXECABORT", MEMBERS, b"OK", b"OK", b"QUEUED"]
        assert writer.call("EXEC") == [0]
    assert ask(server, "EXISTS", OUTPUT) == 0


def test_a_resumed_script_has_the_current_permissions(server):
    with server.client() as writer:
        suspend(server, writer, [SCRIPT])
        ask(server, "ACL", "SETUSER", "default", "-sadd")
        ask(server, "CLIENT", "UNPAUSE")
        size, error = replies(writer, 2)
        assert size == ask(server, "SCARD", OUTPUT) == MEMBERS and b"no permissions" in error


def test_a_resumed_scan_shows_no_key_that_has_become_forbidden(server):
    ask(server, "ACL", "SETUSER", "writer", "on", "nopass", "+@all", "~*")
    ask(server, "SET", "secret", 1)
    with server.client() as writer:
        writer.must("AUTH", "writer", "any")
        listing = ("SCAN", 0, "COUNT", 100)
        suspend(server, writer, [("SADD", OUTPUT, "late"), listing, ("MULTI",), listing, ("EXEC",)])
        ask(server, "ACL", "SETUSER", "writer", "resetkeys", f"~{OUTPUT}", f"~{INPUT}")
        ask(server, "CLIENT", "UNPAUSE")
        assert "secret" not in repr(replies(writer, 6))


def test_the_waiting_requests_of_a_deleted_user_do_not_run(server):
    ask(server, "ACL", "SETUSER", "writer", "on", "nopass", "+@all", "~*")
    with server.client() as writer:
        writer.must("AUTH", "writer", "any")
        suspend(server, writer)
        assert ask(server, "ACL", "DELUSER", "writer") == 1
        ask(server, "CLIENT", "UNPAUSE")
        assert ask(server, "DEL", OUTPUT) == 0  # waits for the lock of the long write


@pytest.mark.parametrize("half_closes", [False, True])
def test_the_paused_pipeline_of_a_disconnected_client_is_dropped(server, half_closes):
    with server.client() as writer:
        suspend(server, writer)
        wait_until(lambda: field(server, "blocked_clients") == 1, 60, "the worker's result")
        if half_closes:
            writer.socket.shutdown(socket.SHUT_WR)
            assert writer.socket.recv(1) == b""
    wait_until(lambda: (field(server, "blocked_clients"), field(server, "connected_clients")) == (0, 1), 30, "the client to be freed")
    ask(server, "CLIENT", "UNPAUSE")
    assert ask(server, "DEL", OUTPUT, INPUT) == 1  # would wait for the locks of the long write


def test_a_renamed_exec_resumes_and_spans_shards(servers):
    with servers.slotwise("--rename-command", "EXEC", "COMMIT") as server, server.client() as writer:
        suspend(server, writer, [("MULTI",), ("RENAME", OUTPUT, "a"), ("RENAME", "a", "b"), ("COMMIT",)])
        ask(server, "ACL", "SETUSER", "other")
        ask(server, "CLIENT", "UNPAUSE")
        assert replies(writer, 5)[4] == [b"OK", b"OK"]
