"""The files of a cluster node state its replication position, and a restarted primary yields only to a provably newer replica."""

import os
import random
import resource
import shutil
import struct
from pathlib import Path

import pytest
from cluster_kit import ask, configure, field, gossip_quickly, has_data, is_primary, kill, ready, shut_down
from lossless_kit import join, log_with, wait_for_reply
from power_kit import crc64, lose_power
from support import wait_until

pytestmark = pytest.mark.shards(4, soak=(1, 16))

AOF = ("--appendonly", "yes")
SNAPSHOTS = ("--save", "3600 1")
QUIET = ("--cluster-node-timeout", "60000", "--repl-ping-replica-period", "3600")


def group(clusters, *extra, replica_kind="s"):
    nodes = [clusters.node(kind, (*QUIET, *extra)) for kind in ("s", replica_kind)]
    gossip_quickly(nodes, 200)
    join(nodes, 1)
    ready(nodes, 1)
    return nodes


def write(primary, value, replicas, key="key"):
    wait_for_reply(primary, ("SET", key, value), b"OK")
    with primary.client() as client:
        client.must("SET", key, value)
        assert client.call("WAIT", replicas, 0) >= replicas


def refuse_syncs(primary):
    ask(primary, "ACL", "SETUSER", "default", "-psync", "-sync")
    ask(primary, "CLIENT", "KILL", "TYPE", "replica")


def offset(node):
    return field(node, "master_repl_offset")


def rewrite(node):
    ask(node, "BGREWRITEAOF")
    wait_until(lambda: not field(node, "aof_rewrite_in_progress") and not field(node, "aof_rewrite_scheduled"), 30, "the rewrite")


def served(nodes, key="key"):
    """The index of the node that answers for a key, and its answer."""
    def answer():
        replies = ((at, ask(node, "GET", key)) for at, node in enumerate(nodes))
        return next(((at, reply) for at, reply in replies if not (reply or b"").startswith((b"CLUSTERDOWN", b"MOVED", b"LOADING"))), None)
    return wait_until(answer, 30, "a node to serve")


def mixed_writes(primary, rng):
    """Writes whose bytes in the AOF differ from those in the stream."""
    with primary.client() as client:
        for _ in range(40):
            keys = [f"key:{rng.randrange(100)}" for _ in range(rng.randint(1, 12))]
            client.pipeline([("APPEND", key, "." * rng.choice([1, 700])) for key in keys])
            client.transaction([("INCR", f"{{{keys[0]}}}{n}") for n in range(rng.randint(1, 3))])
            client.must("EVAL", "redis.set_repl(redis.REPL_REPLICA) return redis.call('DEL', KEYS[1])", 1, "absent")
            client.must("EVAL", "redis.set_repl(redis.REPL_REPLICA) return redis.call('SET', KEYS[1], 1)", 1, "unlogged")
            client.must("WAIT", 1, 0)
        client.pipeline([("SET", f"key:{n}", n) for n in range(8)])


@pytest.mark.parametrize("appendfsync", ["everysec", "always"])
@pytest.mark.parametrize("last_event", ["write", "rewrite"])
def test_the_aof_of_a_killed_primary_has_its_exact_offset(clusters, seed, appendfsync, last_event):
    primary, replica = group(clusters, *AOF, "--appendfsync", appendfsync)
    write(primary, "first", 1)
    rng = random.Random(seed)
    mixed_writes(primary, rng)
    rewrite(primary)
    if last_event == "write":
        mixed_writes(primary, rng)
    expected = offset(primary)
    kill(primary)
    kill(replica)
    for _ in range(2):
        primary.start()
        wait_until(lambda: offset(primary), 20, "the offset of the files")
        assert offset(primary) == expected
        kill(primary)


def test_the_aof_of_a_stopped_replica_has_its_exact_offset(clusters, seed):
    primary, replica = group(clusters, *AOF)
    write(primary, "first", 1)
    mixed_writes(primary, random.Random(seed))
    expected = offset(primary)
    wait_until(lambda: offset(replica) == expected and not field(replica, "aof_rewrite_in_progress"), 20, "the replica's AOF")
    kill(primary)
    shut_down(replica)
    replica.start()
    assert wait_until(lambda: offset(replica), 20, "the offset of the files") == expected


def test_a_cleanly_stopped_primary_without_a_backlog_keeps_its_writes(clusters):
    primary, _ = nodes = group(clusters, *SNAPSHOTS, "--repl-backlog-ttl", "1")
    write(primary, "old", 1)
    refuse_syncs(primary)
    wait_until(lambda: not field(primary, "repl_backlog_active"), 20, "the backlog to expire")
    write(primary, "new", 0)
    shut_down(primary)
    primary.start()
    assert served(nodes) == (0, b"new")


def test_a_rewritten_aof_outranks_a_stale_replica_after_a_power_failure(clusters):
    primary, _ = nodes = group(clusters, *AOF)
    write(primary, "old", 1)
    refuse_syncs(primary)
    write(primary, "new", 0)
    rewrite(primary)
    lose_power(primary)
    for path in Path(primary.dir, "appendonlydir").glob("*.incr.aof"):
        path.write_bytes(b"")
    primary.start()
    assert served(nodes) == (0, b"new")


@pytest.mark.parametrize("stop", [kill, shut_down])
@pytest.mark.parametrize("persistence", [AOF, SNAPSHOTS], ids=["aof", "snapshots"])
def test_a_primary_that_lost_writes_yields_although_it_restarts_twice(clusters, scratch, persistence, stop):
    primary, replica = nodes = group(clusters, *persistence)
    write(primary, "old", 1)
    logs, synced = Path(primary.dir, "appendonlydir"), Path(scratch, "synced")
    if persistence == AOF:
        shutil.copytree(logs, synced)
    else:
        ask(primary, "SAVE")
    write(primary, "new", 1)
    kill(primary)
    if persistence == AOF:
        shutil.copytree(synced, logs, dirs_exist_ok=True)
        lose_power(primary)
    with replica.suspended():
        primary.start()
        stop(primary)
    primary.start()
    assert served(nodes) == (1, b"new")


@pytest.mark.parametrize("damage", ["turned off", "truncated"])
def test_an_aof_that_lacks_writes_without_a_reboot_yields(clusters, damage):
    primary, _ = nodes = group(clusters, *AOF)
    write(primary, "old", 1)
    if damage == "turned off":
        configure([primary], "appendonly", "no")
        wait_until(Path(primary.dir, "appendonlydir", "slotwise.manifest.incomplete").exists, 20, "the marker")
    write(primary, "newer", 1)
    kill(primary)
    if damage == "truncated":
        path, start = log_with(primary, b"newer")
        os.truncate(path, start + 5)
    primary.start()
    assert served(nodes) == (1, b"newer")


@pytest.mark.parametrize("disk", ["fast", "slow"])
def test_a_primary_that_is_killed_right_after_its_disk_has_filled_yields(clusters, disk):
    primary, replica = nodes = group(clusters, *AOF)
    if disk == "slow":
        ask(primary, "DEBUG", "AOF-FLUSH-SLEEP", 200_000)
    write(primary, "old", 1)
    marker, value = Path(primary.dir, "appendonlydir", "slotwise.manifest.incomplete"), b"x" * 200_000
    wait_until(lambda: not marker.exists(), 20, "the files to count as complete")
    resource.prlimit(primary.pid, resource.RLIMIT_FSIZE, (100_000, 100_000))
    with primary.client() as client, replica.client() as reader:
        client.send("SET", "key", value)
        reader.must("READONLY")
        wait_until(lambda: marker.exists() and reader.call("GET", "key") == value, 20, "the marker, and the write to reach the replica")
    kill(primary)
    primary.start()
    assert served(nodes) == (1, value)


def test_an_aof_counts_as_complete_again_when_its_failed_append_has_succeeded(clusters):
    primary, _ = group(clusters, *AOF)
    write(primary, "old", 1)
    limits = resource.prlimit(primary.pid, resource.RLIMIT_FSIZE)
    resource.prlimit(primary.pid, resource.RLIMIT_FSIZE, (100_000, limits[1]))
    marker = Path(primary.dir, "appendonlydir", "slotwise.manifest.incomplete")
    with primary.client() as client:
        client.send("SET", "key", b"x" * 200_000)
        wait_until(lambda: b"aof_last_write_status:err" in ask(primary, "INFO") and marker.exists(), 20, "the marker")
        resource.prlimit(primary.pid, resource.RLIMIT_FSIZE, limits)
        assert client.read()[0].value() == b"OK"
    wait_until(lambda: not marker.exists(), 20, "the marker to be removed")


def test_a_final_snapshot_is_outdated_by_later_writes(clusters):
    primary, _ = nodes = group(clusters, *SNAPSHOTS)
    write(primary, "old", 1)
    shut_down(primary)
    primary.start()
    write(primary, "new", 1)
    kill(primary)
    primary.start()
    assert served(nodes) == (1, b"new")


@pytest.mark.parametrize("kind, stop", [("s", kill), ("s", shut_down), ("r", shut_down)])
def test_a_replica_of_an_abandoned_history_is_not_newer_despite_its_offset(clusters, kind, stop):
    primary, replica = nodes = group(clusters, *SNAPSHOTS, replica_kind=kind)
    write(primary, "saved", 1)
    ask(primary, "SAVE")
    write(primary, "abandoned" * 1000, 1)
    configure([replica], "cluster-replica-no-failover", "yes")
    configure([replica], "masteruser", "unknown")
    configure([replica], "masterauth", "wrong")
    kill(primary)
    primary.start()
    write(primary, "new", 0)
    configure([replica], "cluster-replica-no-failover", "no")
    assert offset(replica) > offset(primary)
    ask(primary, "SAVE")
    stop(primary)
    primary.start()
    assert served(nodes) == (0, b"new")


def test_a_replica_that_synced_after_the_snapshot_is_newer_despite_its_offset(clusters):
    primary = clusters.node(extra=QUIET)
    join([primary], 1)
    write(primary, "saved", 0)
    ask(primary, "SAVE")
    write(primary, "new", 0)
    replica = clusters.add_replica([primary], primary, QUIET)
    assert offset(replica) == 0
    kill(primary)
    primary.start()
    assert served([primary, replica]) == (1, b"new")


def test_without_persistence_the_file_of_a_full_sync_does_not_revive_keys(clusters):
    options = (*QUIET, "--save", "")
    primary = clusters.node(extra=options)
    join([primary], 1)
    write(primary, "deleted", 0)
    replica = clusters.add_replica([primary], primary, options)
    ask(primary, "DEL", "key")
    for node in (replica, primary):
        shut_down(node)
    replica.start()
    assert ask(replica, "DBSIZE") == 1
    primary.start()
    assert served([primary, replica]) == (0, None)
    wait_until(lambda: has_data(replica) and not is_primary(replica) and ask(replica, "DBSIZE") == 0, 30, "the replica to sync")


def test_an_aof_without_a_position_gets_it_from_the_checkpoints_of_version_0_4(clusters):
    standalone = clusters.single(extra=AOF)
    ask(standalone, "SET", "key", "value")
    shut_down(standalone)
    node = clusters.node(extra=AOF)
    shut_down(node)
    logs = Path(node.dir, "appendonlydir")
    shutil.rmtree(logs)
    shutil.copytree(Path(standalone.dir, "appendonlydir"), logs)
    size = sum(path.stat().st_size for path in logs.glob("appendonly.aof.1.*"))
    content = b"slotwise-checkpoints 1\n" + struct.pack("<4Q", 1, size, 0, 12345).ljust(16 * 32, b"\0")
    checkpoints = Path(node.dir, "nodes.conf.checkpoints")
    checkpoints.write_bytes(content + struct.pack("<Q", crc64(content)))
    for _ in range(2):
        node.start()
        assert wait_until(lambda: offset(node), 20, "the offset of the files") == 12345
        shut_down(node)
    assert not checkpoints.exists()
