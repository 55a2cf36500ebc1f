"""The runbook of docs/runbook.md, and other operator actions that change a node's data or membership."""

import re
import shutil
import tarfile
from pathlib import Path

import pytest
from cluster_kit import DEBUG, address, ask, cli, configure, field, is_primary, kill, know_each_other, log_of, node_id, ready, shut_down, up_to_date
from lossless_kit import (
    AOF, LOSSLESS, PATIENT, corrupt_and_repair, delete_data, in_sync, join, log_with, lossless_cluster, primary_first, status, wait_for_reply,
    wait_until_in_sync,
)
from support import wait_until

pytestmark = pytest.mark.shards(2, soak=(1, 4))


def write(primary, value):
    assert ask(primary, "SET", "key", value) == b"OK"


def assert_all_have(nodes, value):
    wait_until_in_sync(nodes)
    wait_for_reply(primary_first(nodes)[0], ("GET", "key"), value)
    wait_until(lambda: len({ask(node, "DEBUG", "DIGEST") for node in nodes}) == 1, 20, "equal data")


def add_again(node, nodes):
    """Makes a reset node a replica of the first of `nodes`."""
    wait_until_in_sync(nodes)
    cli("--cluster", "add-node", address(node), address(nodes[0]), "--cluster-slave", "--cluster-master-id", node_id(nodes[0]))
    wait_until(lambda: know_each_other([*nodes, node]), 20, "the nodes to meet")


def test_a_replica_that_is_removed_and_added_again_gets_all_data(clusters):
    primary, other, replica = nodes = primary_first(lossless_cluster(clusters))
    write(primary, "value")
    cli("--cluster", "del-node", address(primary), node_id(replica))
    assert ask(replica, "CLUSTER", "RESET", "HARD") == b"OK"
    add_again(replica, [primary, other])
    wait_until_in_sync(nodes)
    assert ask(replica, "DBSIZE") == 1
    assert ask(replica, "CLUSTER", "FAILOVER", "FORCE") == b"OK"
    wait_until(lambda: is_primary(replica), 20, "the failover")
    assert_all_have(nodes, b"value")


def test_local_commands_leave_no_member_without_its_data(clusters):
    primary, replica, _ = nodes = primary_first(lossless_cluster(clusters))
    assert ask(primary, "SAVE") == ask(replica, "SAVE") == b"OK"
    write(primary, "value")
    configure([replica], "replica-read-only", "no")
    for setting in ("no", "yes"):  # the mode stays on
        configure([replica], "cluster-lossless", setting)
        assert ask(replica, "FLUSHALL").startswith(b"READONLY")
    assert ask(primary, "DEBUG", "RELOAD", "NOSAVE").startswith(b"ERR NOSAVE")
    assert ask(replica, "DEBUG", "RELOAD", "NOSAVE") == b"OK"
    assert_all_have(nodes, b"value")
    assert ask(primary, "SAVE") == ask(primary, "DEBUG", "RELOAD", "NOSAVE") == b"OK"
    wait_for_reply(primary, ("SET", "other", 1), b"OK")
    assert_all_have(nodes, b"value")
    configure(nodes, "cluster-lossless", "no")
    wait_for_reply(replica, ("FLUSHALL",), b"OK")


def test_a_dead_primary_is_replaced_by_a_new_node(clusters):
    old, *rest = primary_first(lossless_cluster(clusters))
    write(old, "value")
    name = node_id(old)
    kill(old)
    for node in primary_first(rest):
        wait_for_reply(node, ("CLUSTER", "FORGET", name), b"OK")
    new = clusters.node(extra=(*LOSSLESS, *PATIENT, *DEBUG))
    add_again(new, primary_first(rest))
    assert_all_have([*rest, new], b"value")


@pytest.mark.parametrize("reaches_survivor", [True, False])
def test_a_lost_majority_returns_after_takeover_and_forget(clusters, reaches_survivor):
    *lost, survivor = nodes = primary_first(lossless_cluster(clusters, extra=AOF))
    write(lost[0], "before")
    names = [node_id(node) for node in lost]
    for node in lost:
        kill(node)
    assert ask(survivor, "CLUSTER", "FAILOVER", "TAKEOVER") == b"OK"
    for name in names:
        assert ask(survivor, "CLUSTER", "FORGET", name) == b"OK"
    wait_for_reply(survivor, ("GET", "key"), b"before")
    write(survivor, "after")
    if reaches_survivor:
        for node in lost:
            node.start()
        for node in lost:
            wait_for_reply(node, ("SET", "key", "split brain"), address(survivor).encode())
        for node in lost:
            wait_for_reply(node, ("CLUSTER", "RESET", "HARD"), b"OK")  # LOADING during its full sync
    else:
        with survivor.suspended():
            for node in lost:
                shutil.rmtree(node.dir)
                Path(node.dir).mkdir()
                node.start()
                assert ask(node, "SET", "key", "split brain").startswith(b"CLUSTERDOWN")
    for count, node in enumerate(lost):
        add_again(node, [survivor, *lost[:count]])
    assert_all_have(nodes, b"after")


def truncate(node, value, extra_bytes=0):
    path, offset = log_with(node, value)
    path.write_bytes(path.read_bytes()[:offset + extra_bytes])


def stop_together(nodes):
    """Stops a whole group cleanly, so that all its nodes stay in the in-sync set and keep their roles."""
    configure(nodes, "min-replicas-to-write", len(nodes) - 1)
    for node in reversed(primary_first(nodes)):
        shut_down(node)


@pytest.mark.parametrize("change", ["repaired", "torn", "older directory"])
def test_a_primary_with_incomplete_files_does_not_overwrite_its_replicas(clusters, scratch, change):
    primary, *_ = nodes = primary_first(lossless_cluster(clusters, extra=(*AOF, "--appendfsync", "always")))
    write(primary, "first")
    with primary.suspended():
        shutil.copytree(primary.dir, scratch / "copy")
    write(primary, "second")
    stop_together(nodes)
    if change == "older directory":
        shutil.copytree(scratch / "copy", primary.dir, dirs_exist_ok=True)
    elif change == "repaired":
        corrupt_and_repair(primary, b"second")
    else:
        truncate(primary, b"second", 5)
    for node in nodes:
        node.command += ("--cluster-lossless-timeout", "800")
        node.start()
    assert_all_have(nodes, b"second")


@pytest.mark.parametrize("options", [("--cluster-node-timeout", "600000"), ("--cluster-node-timeout", "1000", "--min-replicas-to-write", "1")])
def test_a_rolled_back_primary_waits_for_a_replica_that_starts_late(clusters, scratch, options):
    nodes = lossless_cluster(clusters, 3, 1, AOF)
    primary, replica = group = primary_first(nodes[2::3])
    write(primary, "first")
    with primary.suspended():
        shutil.copytree(primary.dir, scratch / "copy")
    write(primary, "second")
    stop_together(group)
    shutil.copytree(scratch / "copy", primary.dir, dirs_exist_ok=True)
    primary.command += ("--cluster-lossless-timeout", "200", *options)
    primary.start()
    wait_until(lambda: field(primary, "uptime_in_seconds") >= 3, 20, "many leases to pass")
    assert b"waits for" in ask(primary, "GET", "key")
    replica.command += ("--cluster-lossless-timeout", "400")
    replica.start()
    wait_for_reply(replica, ("GET", "key"), b"second")


def test_a_rolled_back_primary_does_not_overwrite_replicas_that_must_not_fail_over(clusters, scratch):
    primary, replica, _ = nodes = primary_first(lossless_cluster(clusters, extra=(*AOF, "--cluster-replica-no-failover", "yes")))
    write(primary, "first")
    with primary.suspended():
        shutil.copytree(primary.dir, scratch / "copy")
    write(primary, "second")
    assert ask(replica, "CONFIG", "SET", "cluster-node-timeout", 2000, "cluster-lossless-timeout", 500) == b"OK"
    written = field(replica, "uptime_in_seconds")
    wait_until(lambda: field(replica, "uptime_in_seconds") > written + 6, 20, "two node timeouts to pass")
    kill(primary)
    shutil.copytree(scratch / "copy", primary.dir, dirs_exist_ok=True)
    primary.start()
    wait_until(lambda: "has newer data" in log_of(primary), 20, "the comparison")
    assert ask(replica, "CLUSTER", "FAILOVER", "FORCE") == b"OK"
    assert_all_have(nodes, b"second")


def test_a_cluster_restarts_from_the_files_of_release_5607830(clusters, scratch):
    """The archive has the directories of a primary and two replicas of that release after SIGKILL, named by port."""
    with tarfile.open(Path(__file__).parents[1] / "stored" / "lossless-1.tar.xz") as archive:
        archive.extraction_filter = getattr(tarfile, "data_filter", None)  # missing before Python 3.11.4
        archive.extractall(scratch)
    nodes = {path.name: clusters.node(extra=(*LOSSLESS, *DEBUG)) for path in scratch.iterdir()}
    for port, node in nodes.items():
        kill(node)
        shutil.copytree(scratch / port, node.dir, dirs_exist_ok=True)
        conf = Path(node.dir, "nodes.conf")
        conf.write_text(re.sub(r"(\d+)@\d+", lambda old: f"{nodes[old[1]].port}@{nodes[old[1]].port + 10000}", conf.read_text()))
        node.command += AOF
    for node in nodes.values():
        node.start()
        assert status(node)["state"] == "on" and "no longer in sync" not in log_of(node)
    assert_all_have(list(nodes.values()), b"value")


@pytest.mark.parametrize("change", [corrupt_and_repair, truncate])
def test_the_only_copy_serves_a_shortened_aof_only_after_a_takeover(clusters, change):
    [node] = lossless_cluster(clusters, 1, 0, AOF)
    write(node, "first")
    shut_down(node)
    node.start()
    wait_for_reply(node, ("SET", "key", "second"), b"OK")
    shut_down(node)
    change(node, b"second")
    if change is corrupt_and_repair:
        Path(node.dir, "nodes.conf.watermark").unlink()  # a repair is detected even without it
    node.start()
    wait_for_reply(node, ("GET", "key"), b"restarted without all")
    assert ask(node, "CLUSTER", "FAILOVER", "TAKEOVER") == b"OK"
    wait_for_reply(node, ("GET", "key"), b"first")
    shut_down(node)
    node.start()
    wait_for_reply(node, ("GET", "key"), b"first")


def test_a_backup_from_before_a_disk_loss_does_not_pass_for_the_current_aof(clusters, scratch):
    """The new AOF counts its generations from 1 again, so the backup looks longer."""
    [node] = lossless_cluster(clusters, 1, 0, AOF)
    aof = Path(node.dir, "appendonlydir")
    for _ in range(4):
        wait_for_reply(node, ("SET", "key", "first"), b"OK")
        shut_down(node)
        node.start()
    wait_for_reply(node, ("GET", "key"), b"first")
    shut_down(node)
    shutil.copytree(aof, scratch / "copy")
    delete_data(node)
    node.start()
    wait_for_reply(node, ("GET", "key"), b"restarted without all")
    assert ask(node, "CLUSTER", "FAILOVER", "TAKEOVER") == b"OK"
    wait_for_reply(node, ("SET", "key", "second"), b"OK")
    shut_down(node)
    delete_data(node)
    shutil.copytree(scratch / "copy", aof)
    node.start()
    wait_for_reply(node, ("GET", "key"), b"restarted without all")


@pytest.mark.parametrize("change, lost, best", [(corrupt_and_repair, b"second", 1), (truncate, b"fourth", 0)])
def test_a_takeover_is_refused_on_all_but_the_best_copy(clusters, change, lost, best):
    nodes = lossless_cluster(clusters, 3, 1, AOF)
    primary, replica = group = primary_first(nodes[2::3])
    names = [node_id(node) for node in group]
    write(primary, "first")
    write(primary, "second" + "." * 1000)
    shut_down(replica)
    wait_for_reply(primary, ("SET", "key", "third" + "." * 1000), b"OK")
    write(primary, "fourth")
    shut_down(primary)
    change(primary, lost)
    primary.start()
    shut_down(primary)  # the estimate survives another restart
    for node in group:
        node.start()
    wait_until(lambda: all(status(node).get("best_copy") == names[best] for node in group), 30, "both to name the best copy")
    assert int(status(group[best])["data_offset"]) > int(status(group[1 - best])["data_offset"])
    wait_until(lambda: f"best reachable copy is on node {names[best]}" in log_of(primary), 30, "the log to name it")
    assert names[best].encode() in ask(group[1 - best], "CLUSTER", "FAILOVER", "TAKEOVER")
    assert ask(group[best], "CLUSTER", "FAILOVER", "TAKEOVER") == b"OK"
    assert_all_have(group, b"second" if best else b"third")


@pytest.mark.parametrize("replica_restarts", [False, True])
def test_a_repaired_primary_yields_to_its_replica_in_the_default_mode_too(clusters, replica_restarts):
    primary, replica = nodes = [clusters.node(extra=(*AOF, "--cluster-ping-interval", "500")) for _ in range(2)]
    join(nodes, 1)
    ready(nodes, 1)
    wait_for_reply(primary, ("SET", "key", "first"), b"OK")
    write(primary, "second")
    up_to_date(primary)
    kill(primary)
    if replica_restarts:
        wait_until(lambda: field(replica, "aof_rewrite_in_progress") + field(replica, "aof_rewrite_scheduled") == 0, 30, "the replica's AOF")
        shut_down(replica)
        replica.start()
    corrupt_and_repair(primary, b"second")
    primary.start()
    wait_for_reply(replica, ("GET", "key"), b"second")


def test_a_replica_with_the_right_offset_but_other_keys_joins_only_after_a_full_sync(clusters):
    primary, replica, _ = nodes = primary_first(lossless_cluster(clusters))
    name, full_syncs = node_id(replica), field(primary, "sync_full")
    assert ask(primary, "DEBUG", "SET-ACTIVE-EXPIRE", 0) == ask(primary, "SET", "expired", 1, "PX", 1) == b"OK"
    assert ask(primary, "HSETEX", "expired fields", "PX", 1, "FIELDS", 1, "field", 1) == 1
    ask(primary, "EVAL", "redis.set_repl(redis.REPL_NONE) redis.call('SET', KEYS[1], 1)", 1, "key")
    with replica.suspended():
        wait_until(lambda: name not in in_sync(primary), 20, "the replica to leave the set")
    wait_until_in_sync(nodes)
    assert "has 2 keys at an offset at which its primary had 3" in log_of(replica)
    assert ask(replica, "DBSIZE") == 3 and field(primary, "sync_full") == full_syncs + 1
