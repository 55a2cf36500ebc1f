"""A primary that restarts with less data than its replica yields to it. One with all of its data stays the primary."""

import shutil
from pathlib import Path

import pytest
from cluster_kit import (
    Follower, ask, configure, filled, gossip_quickly, has_data, is_ok, is_primary, kill, know_each_other, log_of, node_id, ready, shut_down,
    up_to_date,
)
from support import wait_until

pytestmark = pytest.mark.shards(2, soak=(1, 4))


def cluster_with_data(clusters, kinds="ss", extra=()):
    """The first node owns nearly all slots, the second is its replica, and the others own one slot each, so that they vote."""
    primary, replica, *voters = nodes = [clusters.node(kind, extra) for kind in kinds]
    gossip_quickly(nodes, 200)
    ask(primary, "CLUSTER", "ADDSLOTSRANGE", len(voters), 16383)
    for slot, voter in enumerate(voters):
        ask(voter, "CLUSTER", "ADDSLOTS", slot)
    for number, node in enumerate(nodes):
        ask(node, "CLUSTER", "SET-CONFIG-EPOCH", number + 1)
        for other in nodes[:number]:
            ask(node, "CLUSTER", "MEET", "127.0.0.1", other.port)
    wait_until(lambda: know_each_other(nodes), 20, "the nodes to meet")
    assert ask(replica, "CLUSTER", "REPLICATE", node_id(primary)) == b"OK"
    ready(nodes, 1)
    written = filled(nodes)
    up_to_date(primary)
    return primary, replica, written


def check_roles_and_data(primary, replica, written):
    written.check()  # begins at the restarted node, which must not answer from its own data
    wait_until(lambda: is_primary(primary) and not is_primary(replica) and has_data(replica), 30, "the expected roles")
    assert ask(replica, "DBSIZE") == len(written.wrote)


@pytest.mark.parametrize("kinds", ["ss", "srvv", "svrr", "ssrv"])
def test_an_empty_primary_yields_to_its_replica(clusters, kinds):
    old, new, written = cluster_with_data(clusters, kinds, ("--cluster-allow-reads-when-down", "yes"))
    kill(old)
    old.start()
    check_roles_and_data(new, old, written)


def test_a_primary_with_an_old_snapshot_waits_for_a_slow_replica_and_yields(clusters):
    old, new, written = cluster_with_data(clusters, extra=("--cluster-node-timeout", "60000"))
    ask(old, "SAVE")
    written.write("key:0", "after the snapshot")
    up_to_date(old)
    kill(old)
    with new.suspended():
        old.start()
        assert ask(old, "PSYNC", "?", -1).startswith(b"NOMASTERLINK")
        assert ask(old, "GET", "key:0").startswith(b"CLUSTERDOWN")
    check_roles_and_data(new, old, written)


def test_an_empty_primary_exports_no_slots_before_it_has_heard_its_replica(clusters):
    old, new, written = cluster_with_data(clusters, "sss", ("--cluster-node-timeout", "60000"))
    other = next(owner[2] for first, _, owner, *_ in ask(old, "CLUSTER", "SLOTS") if first == 0)
    kill(old)
    with new.suspended():
        old.start()
        assert ask(old, "CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", 1, 8000, "NODE", other).startswith(b"TRYAGAIN")
    check_roles_and_data(new, old, written)


def test_an_empty_primary_yields_to_a_replica_that_restarted_from_its_aof(clusters):
    old, new, written = cluster_with_data(clusters, extra=("--appendonly", "yes"))
    with old.client() as client:
        client.must("SET", "key:0", "0")
        assert client.call("WAITAOF", 0, 1, 0)[1] == 1
    kill(new)
    kill(old)
    shutil.rmtree(Path(old.dir, "appendonlydir"))
    new.start()
    old.start()
    check_roles_and_data(new, old, written)


@pytest.mark.parametrize(("stop", "extra"), [
    (kill, ("--appendonly", "yes")),
    (shut_down, ("--rdb-key-save-delay", "15000", "--repl-ping-replica-period", "1")),  # a ping is due during the last save
], ids=["aof", "shutdown"])
def test_a_primary_with_all_its_data_stays(clusters, stop, extra):
    primary, replica, written = cluster_with_data(clusters, extra=extra)
    stop(primary)
    primary.start()
    check_roles_and_data(primary, replica, written)


def test_a_primary_with_an_aof_keeps_the_writes_that_its_replica_missed_before_a_shutdown(clusters):
    primary, replica, written = cluster_with_data(clusters, extra=("--appendonly", "yes", "--cluster-node-timeout", "60000"))
    with replica.suspended():
        assert ask(primary, "CLIENT", "KILL", "TYPE", "replica") == 1
        written.write("key:0", "only on the primary")
        shut_down(primary)
    primary.start()
    check_roles_and_data(primary, replica, written)


def test_a_backup_restored_to_a_stopped_cluster_replaces_the_newer_files_of_replicas(clusters):
    primary, replica, written = cluster_with_data(clusters)
    ask(primary, "SAVE")
    Follower([primary]).write("mistake", "after the backup")
    up_to_date(primary)
    shut_down(replica)
    kill(primary)
    replica.start()
    primary.start()
    check_roles_and_data(primary, replica, written)


def test_an_empty_primary_serves_if_its_replica_must_not_take_over(clusters):
    primary, replica, _ = cluster_with_data(clusters)
    configure([replica], "cluster-replica-no-failover", "yes")
    kill(primary)
    primary.start()
    wait_until(lambda: is_ok(primary), 20, "the primary to serve")
    assert is_primary(primary) and "has cluster-replica-no-failover set" in log_of(primary)
