"""CLUSTER DELSLOTS on the source of an atomic migration deletes no keys."""

import pytest
from cluster_kit import ask, is_ok
from migration_kit import REDIS, VALKEY, assert_serves, fill, finish, form, hold_at_takeover, start_and_hold, stored, wait_for_state
from support import wait_until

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
