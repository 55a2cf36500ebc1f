"""In the default mode, a migration that meets a fault ends with one owner, one primary per group, and no stray keys."""

import re
from pathlib import Path

import pytest
from cluster_kit import agree, ask, configure, is_ok, is_primary, kill, node_id, primary_of, shut_down, up_to_date
from migration_kit import VALKEY, assert_serves, fill, form, key, migrate, start, stored, wait_for_state
from support import readable, wait_until

pytestmark = pytest.mark.shards(2)

SAVE = ("--save", "3600 1")


def test_a_target_accepts_no_write_until_its_claim_is_known(clusters):
    source, target = form(clusters, "ss", ("--cluster-slot-migration-write-pause-timeout", "600000"))
    ask(target, "DEBUG", "SLOTMIGRATION", "PREVENT-FAILOVER", 1)
    start(VALKEY, source, target)
    wait_for_state(VALKEY, target, "failover-granted")
    with target.client() as writer:
        with source.suspended():
            ask(target, "DEBUG", "SLOTMIGRATION", "PREVENT-FAILOVER", 0)
            wait_for_state(VALKEY, target, "success")
            writer.send("INCR", key(0))
            assert not readable(writer, 0.5)
        assert writer.read()[0].value() == 1


def test_a_job_starts_again_if_its_source_takes_an_epoch_during_the_handoff(clusters):
    source, target = nodes = form(clusters, "ss", ("--cluster-slot-migration-write-pause-timeout", "600000"))
    data = fill(source)
    ask(target, "DEBUG", "SLOTMIGRATION", "PREVENT-FAILOVER", 1)
    start(VALKEY, source, target)
    wait_for_state(VALKEY, target, "failover-granted")
    assert ask(source, "CLUSTER", "BUMPEPOCH").startswith(b"BUMPED")
    wait_until(lambda: agree(nodes), 20, "the new epoch")
    ask(target, "DEBUG", "SLOTMIGRATION", "PREVENT-FAILOVER", 0)
    assert wait_for_state(VALKEY, source, "success", "failed")["state"] == "success"
    assert_serves(target, data)


def test_a_replaced_target_gives_its_imported_slots_to_its_successor(clusters):
    source, target, replica = nodes = form(clusters, "ss", SAVE, replicas=[("s", 1)])
    data = fill(source)
    shut_down(replica)
    migrate(VALKEY, source, target)
    with source.suspended(), target.suspended():
        replica.start()
        assert ask(replica, "CLUSTER", "FAILOVER", "TAKEOVER") == b"OK"
        kill(replica)
    # The takeover has to beat the epoch of the import.
    conf = Path(replica.dir, "nodes.conf")
    conf.write_text(re.sub(r"(myself,master - \d+ \d+) \d+", r"\1 100", conf.read_text()))
    replica.start()
    wait_until(lambda: primary_of(target) == node_id(replica) and agree(nodes) and is_ok(replica), 30, "one primary in the group")
    assert_serves(replica, data)


def test_a_promoted_replica_that_missed_an_export_deletes_its_keys(clusters):
    source, target, replica = nodes = form(clusters, "ss", SAVE, replicas=[("s", 0)])
    fill(source)
    up_to_date(source)
    configure([replica], "masterauth", "wrong")
    ask(source, "CLIENT", "KILL", "TYPE", "replica")
    migrate(VALKEY, source, target)
    wait_until(lambda: agree(nodes), 20, "the replica to learn the new owner")
    assert (stored(replica), ask(replica, "DBSIZE")) == (500, 0)
    assert ask(replica, "CLUSTER", "FAILOVER", "TAKEOVER") == b"OK"
    wait_until(lambda: not is_primary(source) and stored(replica) == 0, 20, "the keys to be deleted")


def test_keys_of_a_lost_slot_are_hidden_until_they_are_deleted(clusters):
    loser, winner = nodes = form(clusters, "ss")
    fill(loser, slots=[1])
    ask(loser, "CLIENT", "PAUSE", 60000, "WRITE")
    assert ask(winner, "CLUSTER", "SETSLOT", 1, "NODE", node_id(winner)) == b"OK"
    wait_until(lambda: agree(nodes), 20, "the new owner")
    assert (stored(loser), ask(loser, "DBSIZE"), ask(loser, "KEYS", "*")) == (500, 0, [])
    ask(loser, "CLIENT", "UNPAUSE")
    wait_until(lambda: stored(loser) == 0, 20, "the keys to be deleted")
