"""The target of an atomic migration must not take slots from a source that has resumed writes."""

import contextlib
import socket
import threading

import pytest
from cluster_kit import ask, configure, field
from migration_kit import OTHER, REDIS, VALKEY, finish, form, jobs, key, prevent_pause, reason, start, start_and_hold, wait_for_state
from replication_kit import Proxy
from support import wait_until

PAUSE_TIMEOUT = "cluster-slot-migration-write-pause-timeout"
LAG = "cluster-slot-migration-handoff-max-lag-bytes"
TOO_LATE = "may have resumed writes"


class GrantDelay(Proxy):
    """Holds back the grant until it is released. The end of a connection is not passed on, so it cannot warn the target."""

    def __init__(self, port):
        self.has_grant, self.released = threading.Event(), threading.Event()
        super().__init__(port)

    def pump(self, source, target, down):
        with contextlib.suppress(OSError):
            while data := source.recv(1 << 16):
                if b"STREAM-EOF" in data or b"FAILOVER-GRANTED" in data:
                    self.has_grant.set()
                    self.released.wait()
                target.sendall(data)

    def close(self):
        self.released.set()
        super().close()


class GrantThenClose(Proxy):
    """Delivers the first grant in one segment with the end of its connection, as a stalled target finds them after a restart of the source."""

    def pump(self, source, target, down):
        with contextlib.suppress(OSError):
            while data := source.recv(1 << 16):
                if b"STREAM-EOF" in data or b"FAILOVER-GRANTED" in data:
                    self.refusing = True
                    target.sendall(data, socket.MSG_MORE)
                    return target.shutdown(socket.SHUT_WR)
                target.sendall(data)


def route_through(proxy, caller, callee):
    configure([callee], "cluster-announce-bus-port", callee.port + 10000)
    configure([callee], "cluster-announce-port", proxy.port)
    wait_until(lambda: b":%d@" % proxy.port in ask(caller, "CLUSTER", "NODES"), 10, "the address of the proxy")


def wait_for_end_of_attempt(dialect, target):
    """Returns why the attempt has failed, or "completed"."""
    def outcome():
        for job in jobs(dialect, target)[:1]:
            return "completed" if job["state"] in ("completed", "success") else reason(job)
        return None  # a Valkey-dialect source has not connected yet
    return wait_until(outcome, 10, "the end of the attempt")


@pytest.mark.parametrize(("dialect", "kind"), [(REDIS, "r8"), (REDIS, "s"), (VALKEY, "v"), (VALKEY, "s")])
def test_a_grant_that_the_network_has_delayed_is_refused(clusters, dialect, kind):
    source, target = form(clusters, [kind, "s"])
    # The target keeps its default of 10 s unless the source is Slotwise.
    configure([source], *(("cluster-manual-failover-timeout", 1000) if kind == "v" else (PAUSE_TIMEOUT, 2000)))
    if kind == "s":
        configure([target], PAUSE_TIMEOUT, 2000)
    caller, callee = (target, source) if dialect == REDIS else (source, target)
    with contextlib.closing(GrantDelay(callee.port)) as proxy:
        route_through(proxy, caller, callee)
        assert ask(source, "SET", key(0), "old") == b"OK"
        start(dialect, source, target)
        wait_until(proxy.has_grant.is_set, 20, "the grant")
        assert ask(source, "SET", key(0), "new") == b"OK"  # waits for the end of the pause
        prevent_pause(source)
        proxy.released.set()
        assert TOO_LATE in wait_for_end_of_attempt(dialect, target)
        assert ask(source, "GET", key(0)) == b"new"


@pytest.mark.parametrize(("dialect", "kind"), [(REDIS, "r8"), (VALKEY, "v")])
def test_a_grant_on_a_connection_that_the_source_has_closed_is_refused(clusters, dialect, kind):
    source, target = form(clusters, [kind, "s"])
    caller, callee = (target, source) if dialect == REDIS else (source, target)
    with contextlib.closing(GrantThenClose(callee.port)) as proxy:
        route_through(proxy, caller, callee)
        start(dialect, source, target)
        assert "Connection lost" in wait_for_end_of_attempt(dialect, target)


@pytest.mark.parametrize("unapplied", [10, 3 << 20])
def test_a_target_with_a_busy_shard_does_not_take_slots_late_from_redis(clusters, unapplied):
    source, target = form(clusters, ["r8", "s"])
    configure([source], PAUSE_TIMEOUT, 2000)
    configure([source], LAG, "16mb")  # the target's own setting would rule out a pause at the larger lag
    configure([target], "busy-reply-threshold", 10)
    start_and_hold(REDIS, source, target)
    with target.client() as busy:
        busy.send("EVAL", "while true do end", 1, key(OTHER - 1))  # on the shard of slot 0
        wait_until(lambda: ask(target, "PING") != b"PONG", 10, "the script to run")
        assert ask(source, "SET", key(0), "x" * unapplied) == b"OK"
        prevent_pause(source, False)
        wait_for_state(REDIS, source, "failed")
        assert ask(source, "SET", key(0), "new") == b"OK"
        prevent_pause(source)
        assert ask(target, "SCRIPT", "KILL") == b"OK"
        busy.read()
    wait_until(lambda: ask(target, "PING") == b"PONG", 10, "the end of the script")
    assert wait_for_end_of_attempt(REDIS, target) != "completed"
    assert ask(source, "GET", key(0)) == b"new"
    prevent_pause(source, False)
    wait_for_state(REDIS, target, "completed")
    assert ask(target, "GET", key(0)) == b"new"


def test_the_time_before_the_pause_of_a_slotwise_source_does_not_count(clusters):
    source, target = form(clusters, "ss", (f"--{PAUSE_TIMEOUT}", "8000"))
    start_and_hold(REDIS, source, target)
    since = field(target, "uptime_in_seconds")
    wait_until(lambda: field(target, "uptime_in_seconds") > since + 4, 10, "half of the pause timeout to pass")
    prevent_pause(source, False)
    finish(REDIS, source, target)
    assert jobs(REDIS, target)[0]["retries"] == 0


def test_an_import_works_where_redis_has_no_config_command(clusters):
    target = clusters.node()
    source = clusters.node("r8", ["--rename-command", "CONFIG", "HIDDEN"])
    assert ask(source, "CLUSTER", "ADDSLOTSRANGE", 0, 16383) == ask(source, "CLUSTER", "MEET", "127.0.0.1", target.port) == b"OK"
    wait_until(lambda: ask(source, "SET", key(0), "value") == b"OK", 10, "the source to serve")
    wait_until(lambda: field(target, "cluster_slots_ok", ("CLUSTER", "INFO")) == 16384, 10, "the target to know the owner")
    start(REDIS, source, target)
    wait_for_state(REDIS, target, "completed")
    wait_until(lambda: ask(target, "GET", key(0)) == b"value", 10, "the target to serve")
