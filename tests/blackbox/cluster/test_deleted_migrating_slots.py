"""CLUSTER DELSLOTS on the source of an atomic migration deletes no keys, and CLUSTER FORGET of its target loses no write."""

import pytest
from cluster_kit import ask, configure, field, flags, is_ok, kill, node_id
from migration_kit import REDIS, VALKEY, assert_serves, fill, finish, form, hold_at_takeover, key, start_and_hold, stored, wait_for_state
from support import readable, wait_until

pytestmark = pytest.mark.shards(2)

LONG_PAUSE = ("--cluster-slot-migration-write-pause-timeout", "600000")


@pytest.mark.parametrize("lossless", ["no", "yes"])
def test_the_source_keeps_the_keys_before_the_handoff(clusters, lossless):
    source, target = form(clusters, "ss", (*LONG_PAUSE, "--cluster-lossless", lossless))
    data = fill(source, 20, [0, 1])
    start_and_hold(VALKEY, source, target)
    assert ask(source, "CLUSTER", "DELSLOTS", 0) == b"OK"
    wait_for_state(VALKEY, source, "failed")
    wait_until(lambda: stored(target) == 0, 30, "the target to delete its copies")
    assert ask(source, "CLUSTER", "ADDSLOTS", 0) == b"OK"
    wait_until(lambda: is_ok(source), 30, "all slots")
    assert_serves(source, data)


@pytest.mark.parametrize("dialect", [REDIS, VALKEY])
def test_a_granted_slot_cannot_be_deleted(clusters, dialect):
    source, target = form(clusters, "ss", LONG_PAUSE)
    data = fill(source, 20, [0, 1])
    hold_at_takeover(dialect, source, target)
    assert b"being handed off" in ask(source, "CLUSTER", "DELSLOTS", 0)
    ask(target, "DEBUG", "SLOTMIGRATION", "PREVENT-FAILOVER", 0)
    finish(dialect, source, target)
    assert_serves(target, data)


@pytest.mark.parametrize("dialect, by_gossip", [(REDIS, False), (VALKEY, True)])
def test_a_source_forgets_its_target_only_after_the_handoff(clusters, dialect, by_gossip):
    source, target, other = form(clusters, "sss", LONG_PAUSE)
    data, name = fill(source, 20, [0, 1]), node_id(target)
    hold_at_takeover(dialect, source, target)
    with source.client() as writer:
        writer.send("SET", key(0), "late")
        assert ask(other if by_gossip else source, "CLUSTER", "FORGET", name) == b"OK"
        assert not readable(writer, 1)
        ask(target, "DEBUG", "SLOTMIGRATION", "PREVENT-FAILOVER", 0)
        assert writer.read()[0].value().startswith((b"MOVED", b"CLUSTERDOWN"))
    wait_until(lambda: not flags(source, name), 30, "the source to forget the target")
    assert_serves(target, data)


def test_a_source_that_forgets_a_lost_target_resumes_under_a_new_epoch(clusters):
    source, target = form(clusters, "ss", (*LONG_PAUSE, "--cluster-require-full-coverage", "no"))
    data, name = fill(source, 20, [0, 1]), node_id(target)
    hold_at_takeover(REDIS, source, target)
    epoch = field(target, "cluster_current_epoch", ("CLUSTER", "INFO"))
    kill(target)
    assert ask(source, "CLUSTER", "FORGET", name) == b"OK"
    configure([source], "cluster-slot-migration-write-pause-timeout", 100)
    assert ask(source, "SET", key(0), "late") == b"OK"
    assert field(source, "cluster_my_epoch", ("CLUSTER", "INFO")) > epoch + 1 and not flags(source, name)
    assert_serves(source, data)
