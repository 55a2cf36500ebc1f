"""A node without an AOF or a replica saves soon after it has imported keys, because their source has deleted them."""

import time

import migration_kit as kit
import pytest
from cluster_kit import ask, field, is_ok, kill, node_id, reshard
from migration_kit import REDIS, VALKEY
from support import wait_until

SNAPSHOTS = ("--save", "3600 1", "--appendonly", "no")


def assert_survives_crash(target, data):
    wait_until(lambda: field(target, "rdb_changes_since_last_save") == 0, 20, "a snapshot")
    kill(target)
    target.start()
    wait_until(lambda: is_ok(target), 20, "the target to serve")
    kit.assert_serves(target, data)


@pytest.mark.parametrize("dialect", [REDIS, VALKEY])
def test_an_atomic_import_survives_a_crash(clusters, dialect):
    source, target = kit.form(clusters, "ss", SNAPSHOTS)
    data = kit.fill(source)
    kit.migrate(dialect, source, target)
    assert_survives_crash(target, data)


def test_many_slots_that_move_key_by_key_share_snapshots(clusters):
    source, target = nodes = kit.form(clusters, "ss", SNAPSHOTS)
    data = kit.fill(source, slots=range(200))
    began = time.monotonic()
    reshard(nodes, source, target, 200)
    assert field(target, "rdb_saves") <= 1 + (time.monotonic() - began) / 3
    assert_survives_crash(target, data)


def test_continuous_imports_do_not_postpone_the_snapshot(clusters):
    source, target = kit.form(clusters, "ss", SNAPSHOTS)
    names = iter(kit.fill(source, 5000, [0]))
    ask(target, "CLUSTER", "SETSLOT", 0, "IMPORTING", node_id(source))
    ask(source, "CLUSTER", "SETSLOT", 0, "MIGRATING", node_id(target))

    def has_saved_twice():
        assert ask(source, "MIGRATE", "127.0.0.1", target.port, next(names), 0, 60000) == b"OK"
        return field(target, "rdb_saves") >= 2

    wait_until(has_saved_twice, 20, "two snapshots")


def test_a_snapshot_that_began_earlier_does_not_count(clusters):
    source, target = kit.form(clusters, "ss", SNAPSHOTS)
    data = kit.fill(source)
    kit.fill(target, slots=[kit.OTHER])
    ask(target, "CONFIG", "SET", "rdb-key-save-delay", 100_000)
    ask(target, "BGSAVE")
    kit.migrate(REDIS, source, target)
    assert field(target, "rdb_bgsave_in_progress") == 1
    ask(target, "CONFIG", "SET", "rdb-key-save-delay", 0)
    assert_survives_crash(target, data)


@pytest.mark.parametrize(("options", "replicas"), [(("--save", ""), ()), ((*SNAPSHOTS, "--appendonly", "yes"), ()), (SNAPSHOTS, [("s", 1)])])
def test_other_nodes_do_not_save(clusters, options, replicas):
    source, target, *_ = kit.form(clusters, "ss", options, replicas)
    kit.fill(source)
    kit.migrate(REDIS, source, target)
    time.sleep(5)
    assert field(target, "rdb_saves") == 0
