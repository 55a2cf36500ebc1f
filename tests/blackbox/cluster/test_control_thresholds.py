"""More handshakes, migrations, connections and log lines than the control core keeps at a time."""

import contextlib
import os
import re
import socket
from pathlib import Path

import pytest
from cluster_kit import ask, configure, know_each_other, lines, log_of, node_id
from dataset_kit import must_all
from migration_kit import form, key
from process_kit import read_to_end
from support import ErrorReply, ready_sockets, wait_until

DEBUG = ("--enable-debug-command", "yes")


def bus_port(node):
    [myself] = [line for line in lines(node) if "myself" in line[2]]
    return int(re.search(r"@(\d+)", myself[1])[1])


def test_a_node_has_at_most_1024_handshakes_and_meets_a_node_when_they_have_expired(clusters):
    node = clusters.node("s", ["--cluster-node-timeout", "600000"])
    other = clusters.node("s")
    # The client ports make the addresses differ. A node connects only to the bus port, where nothing answers.
    with socket.create_server(("127.0.0.1", 0), backlog=2048) as mute, node.client() as client:
        must_all(client, [("CLUSTER", "MEET", "127.0.0.1", port, mute.getsockname()[1]) for port in range(1, 1101)])
        assert sum("handshake" in line[2] for line in lines(node)) == 1024
        configure([node], "cluster-node-timeout", 1000)
        wait_until(lambda: len(lines(node)) == 1, 30, "the handshakes to expire")
    configure([node], "cluster-node-timeout", 600_000)
    assert ask(node, "CLUSTER", "MEET", "127.0.0.1", other.port) == b"OK"
    wait_until(lambda: know_each_other([node, other]), 20, "the nodes to meet")


def test_a_node_accepts_at_most_64_migration_connections_that_have_not_begun_a_migration(clusters):
    source, target = form(clusters, "ss")
    introduction = ("CLUSTER", "SYNCSLOTS", "CONF", "NODE-ID", node_id(target))

    def introduce():
        with source.client() as caller:
            return caller.call(*introduction)

    assert ask(source, "SET", key(0), "value") == b"OK"
    with contextlib.ExitStack() as stack:
        callers = [stack.enter_context(source.client()) for _ in range(64)]
        assert [caller.call(*introduction) for caller in callers] == [b"OK"] * 64
        assert introduce() == b"ERR Too many slot migrations are in progress"
    wait_until(lambda: introduce() == b"OK", 10, "the connections to be forgotten")
    assert not isinstance(ask(target, "CLUSTER", "MIGRATION", "IMPORT", 0, 0), ErrorReply)
    wait_until(lambda: ask(target, "GET", key(0)) == b"value", 30, "the migration")


@pytest.mark.soak
def test_a_replica_tracks_at_most_1024_migrations_of_its_primary(clusters):
    """A primary runs at most 64, so the test adds the announcements to the replication stream."""
    primary, source, replica = form(clusters, "ss", replicas=[("s", 0)])
    announcement = ("DEBUG", "REPLICATE", "CLUSTER", "SYNCSLOTS", "ESTABLISH", "SOURCE", node_id(source))
    with primary.client() as client:
        must_all(client, [(*announcement, "NAME", f"{slot:040}", "SLOTSRANGE", slot, slot) for slot in range(10_000, 11_030)])
        client.must("SET", key(0), "after")
        assert client.must("WAIT", 1, 50_000) == 1
    assert ask(replica, "CLUSTER", "SAVECONFIG") == b"OK"
    assert re.findall(r"migratedSlots (\S+)", Path(replica.dir, "nodes.conf").read_text()) == ["10000-11023"]
    assert ask(replica, "DBSIZE") == 1


def test_a_node_with_a_shard_that_hangs_keeps_at_most_1024_bus_connections(clusters):
    victim, replica = form(clusters, "s", replicas=[("s", 0)])
    address = ("127.0.0.1", bus_port(victim))
    configure([victim], "cluster-node-timeout", 1000)
    with contextlib.ExitStack() as stack:
        stack.enter_context(victim.client()).send("DEBUG", "STALL-SHARD", 0, 3600)
        wait_until(lambda: "cluster bus is suspended" in log_of(victim), 20, "the hang to be detected")
        stack.enter_context(replica.suspended())
        sockets = [stack.enter_context(socket.create_connection(address)) for _ in range(1100)]
        wait_until(lambda: len(ready_sockets(sockets, 0)) >= 1100 - 1024, 30, "the surplus connections to be closed")
        closed = ready_sockets(sockets, 0)
        assert len(closed) < 100, "the replica has made only a few of the kept connections"
        assert {read_to_end(one) for one in closed} == {b""}


def test_a_stalled_log_counts_the_lines_that_it_drops_beyond_4096(servers, scratch):
    os.mkfifo(scratch / "log")
    with open(os.open(scratch / "log", os.O_RDWR | os.O_NONBLOCK), "r+b", buffering=0) as log:
        server = servers.slotwise("--logfile", str(scratch / "log"), "--loglevel", "notice", *DEBUG).start()
        while log.write(b"\n"):
            pass
        with server.client() as client:
            must_all(client, [("DEBUG", "CHANGE-REPL-ID")] * 4200)
        text = bytearray()

        def dropped_lines():
            return sum(map(int, re.findall(rb"Dropped (\d+) log lines", text)))

        def accounts_for_all_lines():
            text.extend(log.read(1 << 20) or b"")
            return text.count(b"control: Changing replication IDs") + dropped_lines() >= 4200

        wait_until(accounts_for_all_lines, 30, "the queued lines")
        assert 104 <= dropped_lines() < 120, "a few lines about the startup may have been in the queue"
