"""Lossless mode keeps a linearizable history through kills, pauses and restarts, and stays down when it cannot."""

import time

import pytest
from cluster_kit import ask, configure, is_primary, key_in, kill, know_each_other, node_id, shut_down
from history_kit import History
from lossless_kit import AOF, delete_data, in_sync, lossless_cluster, primary_first, status, wait_for_reply, wait_until_in_sync
from support import ErrorReply, readable, wait_until

pytestmark = pytest.mark.shards(2, soak=(1, 4, "2-epoll"))

KEY = key_in(7)


@pytest.mark.parametrize("damage", [("RPOP", key_in(0), 1000), ("LSET", key_in(0), 0, "other")], ids=["stale", "lost"])
def test_the_history_check_detects_damage(server, damage):
    with pytest.raises(AssertionError, match="stale reply|are lost"), History([server]):
        ask(server, *damage)


def test_a_write_and_its_readers_wait_for_the_replica(clusters):
    primary, replica = lossless_cluster(clusters, 1, 1, ("--cluster-lossless-timeout", "5000", "--min-replicas-to-write", "1"))
    with primary.client() as writer, primary.client() as reader:
        with replica.suspended():
            writer.send("SET", KEY, "value")
            assert not readable(writer, 0.3)
            reader.send("GET", KEY)
            assert not readable(reader, 0.3) or reader.read()[0].value() is None
        assert writer.read()[0].value() == b"OK"
    with replica.client() as client:
        assert client.pipeline([("READONLY",), ("GET", KEY)])[1] == b"value"


@pytest.mark.shards(2, "2-tls", soak=(1, 4, "2-epoll"))
@pytest.mark.parametrize(("primaries", "replicas"), [(2, 1), (1, 2)])
def test_a_primary_is_killed_while_its_replicas_lag(clusters, primaries, replicas):
    nodes = lossless_cluster(clusters, primaries, replicas)
    with History(nodes) as history:
        old, replica, *_ = primary_first(nodes[::primaries])
        with replica.suspended():
            ask(old, "CLIENT", "KILL", "TYPE", "replica")
            time.sleep(0.1)  # asynchronous replication would acknowledge writes now
            kill(old)
        history.advance()
        old.start()
        wait_until_in_sync(nodes)


def test_a_replica_with_a_much_shorter_timeout_grants_leases(clusters):
    primary, replica = lossless_cluster(clusters, 1, 1, ("--cluster-replica-no-failover", "yes"))
    configure([replica], "cluster-lossless-timeout", 200)
    time.sleep(2)  # the last long lease ends
    for number in range(10):
        wait_for_reply(primary, ("SET", KEY, number), b"OK")
        time.sleep(0.05)


def test_a_paused_primary_serves_no_stale_read_when_it_resumes(clusters):
    nodes = lossless_cluster(clusters)
    old, *others = primary_first(nodes)
    with History(nodes) as history, old.client() as reader:
        reader.must("SET", KEY, "old")
        with old.suspended():
            history.advance()
            wait_for_reply(primary_first(others)[0], ("SET", KEY, "new"), b"OK")
            reader.send("GET", KEY)
        try:
            assert isinstance(reader.read()[0].value(), ErrorReply)
        except ConnectionError:
            pass  # it has closed the connection with the held reply
        wait_until_in_sync(nodes)


def test_a_paused_replica_leaves_the_set_and_returns(clusters):
    nodes = lossless_cluster(clusters, 2, 1)
    with History(nodes) as history:
        primary, replica = primary_first(nodes[::2])
        name = node_id(replica)
        with replica.suspended():
            history.advance()
            assert name not in in_sync(primary) and int(status(primary)["single_copy_groups"]) >= 1
        wait_until_in_sync(nodes)
        kill(primary)


@pytest.mark.parametrize("files", ["none", "old snapshot", "aof"])
def test_a_primary_restarts_at_once(clusters, files):
    nodes = lossless_cluster(clusters, 2, 1, AOF if files == "aof" else ())
    with History(nodes) as history:
        primary, _ = primary_first(nodes[::2])
        if files == "old snapshot":
            assert ask(primary, "SAVE") == b"OK"
            history.advance()
        kill(primary)
        primary.start()
        history.advance()
        wait_until_in_sync(nodes)


@pytest.mark.parametrize(("stop", "extra"), [(kill, AOF), (shut_down, ())], ids=["aof", "shutdown"])
def test_the_whole_cluster_restarts(clusters, stop, extra):
    nodes = lossless_cluster(clusters, extra=extra)
    with History(nodes) as history:
        for node in nodes:
            stop(node)
        for node in reversed(nodes):
            node.start()
        history.advance()
        wait_until_in_sync(nodes)


def test_manual_failovers_lose_nothing(clusters):
    nodes = lossless_cluster(clusters, extra=("--cluster-manual-failover-timeout", "60000"))
    with History(nodes) as history:
        for how in ((), ("FORCE",)):
            successor = primary_first(nodes)[-1]
            assert ask(successor, "CLUSTER", "FAILOVER", *how) == b"OK"
            wait_until(lambda: is_primary(successor), 20, "the failover")
            history.advance()
            wait_until_in_sync(nodes)


@pytest.mark.parametrize("has_majority", [True, False])
def test_takeover_promotes_a_replica_and_the_others_follow(clusters, has_majority):
    *others, successor = nodes = primary_first(lossless_cluster(clusters))
    assert ask(others[0], "SET", KEY, "before") == b"OK"
    lost = [] if has_majority else others
    for node in lost:
        kill(node)
    assert ask(successor, "CLUSTER", "FAILOVER", "TAKEOVER") == b"OK"
    wait_for_reply(successor, ("GET", KEY), b"before")
    with History(nodes):
        for node in lost:
            node.start()
        wait_until_in_sync(nodes)


def test_without_an_in_sync_copy_the_slots_stay_down_until_a_takeover(clusters):
    nodes = lossless_cluster(clusters, 2, 1)
    primary, replica = primary_first(nodes[::2])
    assert ask(primary, "SET", KEY, "both copies") == b"OK"
    shut_down(replica)
    wait_for_reply(primary, ("SET", KEY, "one copy"), b"OK")
    kill(primary)
    delete_data(primary)
    replica.start()
    primary.start()
    assert wait_for_reply(primary, ("GET", KEY), b"CLUSTER FAILOVER TAKEOVER").startswith(b"CLUSTERDOWN")
    wait_until(lambda: status(replica)["in_sync"] == "0", 20, "the replica to learn that it was dropped")
    assert isinstance(ask(replica, "CLUSTER", "FAILOVER", "FORCE"), ErrorReply)
    assert ask(replica, "CLUSTER", "FAILOVER", "TAKEOVER") == b"OK"
    wait_for_reply(replica, ("GET", KEY), b"both copies")
    wait_until_in_sync(nodes)


def test_a_manual_failover_waits_for_its_replica_to_be_in_sync_without_pausing_writes(clusters):
    primary, replica, _ = nodes = primary_first(lossless_cluster(clusters, extra=("--cluster-manual-failover-timeout", "600000")))
    shut_down(replica)
    ask(primary, "ACL", "SETUSER", "default", "-psync", "-sync")
    replica.start()
    wait_until(lambda: status(replica).get("in_sync") == "0" and know_each_other(nodes), 20, "the replica to return")
    assert ask(replica, "CLUSTER", "FAILOVER") == b"OK"
    assert ask(primary, "SET", KEY, "before") == b"OK"
    ask(primary, "ACL", "SETUSER", "default", "+psync")
    wait_for_reply(replica, ("GET", KEY), b"before")


def test_min_replicas_to_write_keeps_a_second_copy(clusters):
    nodes = lossless_cluster(clusters, 2, 1, ("--repl-diskless-load", "swapdb"))
    configure(nodes, "min-replicas-to-write", 1)
    with History(nodes):
        primary, replica = primary_first(nodes[::2])
        name = node_id(replica)
        with replica.suspended():
            wait_for_reply(primary, ("SET", KEY, "refused"), b"NOREPLICAS")
            assert name in in_sync(primary)
            kill(primary)
        primary.start()
        wait_until_in_sync(nodes)


def test_every_node_explains_why_a_dead_primary_is_not_replaced(clusters):
    nodes = lossless_cluster(clusters, 3, 0, ("--cluster-node-timeout", "1000"))
    name = node_id(nodes[0])
    kill(nodes[0])
    for node in nodes[1:]:
        wait_for_reply(node, ("GET", KEY), b"TAKEOVER")
        wait_until(lambda node=node: name in status(node).get("reason", ""), 20, "the reason")
    nodes[0].start()
    wait_for_reply(nodes[0], ("FLUSHALL",), b"restarted without all")


def test_a_primary_that_was_shut_down_returns_without_a_full_sync(clusters):
    nodes = lossless_cluster(clusters, 1, 2)
    old, *others = primary_first(nodes)
    assert ask(old, "SET", KEY, "value") == b"OK"
    configure([old], "save", "3600 1")
    shut_down(old)
    new = wait_until(lambda: next(filter(is_primary, others), None), 20, "a promotion")
    old.start()
    wait_until_in_sync(nodes)
    assert b"sync_full:0\r\n" in ask(new, "INFO", "stats")
