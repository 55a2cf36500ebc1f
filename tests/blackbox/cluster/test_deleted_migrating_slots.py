"""CLUSTER DELSLOTS on the source of an atomic migration deletes no keys, and CLUSTER FORGET during its handoff loses no write and no slot."""

import pytest
from cluster_kit import DEBUG, agree, ask, configure, field, flags, gossip_quickly, is_ok, kill, know_each_other, log_of, node_id, owners
from lossless_kit import LOSSLESS, PATIENT
from migration_kit import (
    REDIS, VALKEY, assert_serves, fill, finish, form, hold_at_takeover, key, migrate, start, start_and_hold, stored, wait_for_state,
)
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


def empty_primary(clusters, nodes, extra):
    """One more primary without slots, as `redis-cli --cluster del-node` expects to find."""
    node = clusters.node(extra=(*DEBUG, *extra))
    gossip_quickly([node], 200)
    for other in nodes:
        ask(node, "CLUSTER", "MEET", "127.0.0.1", other.port)
    wait_until(lambda: know_each_other([*nodes, node]) and is_ok(node), 20, "the new node to join")
    return node


def wait_until_all_know(nodes, owner):
    """Waits until all nodes agree that `owner` has slots, and then until they have passed the FORGET on several more times."""
    def is_whole():
        return agree(nodes) and all(map(is_ok, nodes)) and name in dict(owners(nodes[0]))

    def pings():
        return [field(node, "cluster_stats_messages_ping_received", ("CLUSTER", "INFO")) for node in nodes]

    name = node_id(owner)
    wait_until(is_whole, 30, "all nodes to know the new owner")
    before = pings()
    wait_until(lambda: all(now > then + 20 for now, then in zip(pings(), before, strict=True)), 30, "more pings")
    assert is_whole()


@pytest.mark.parametrize("dialect, told", [(REDIS, "source"), (VALKEY, "other"), (REDIS, "all")])
def test_a_target_that_is_forgotten_during_the_handoff_stays_with_its_slots(clusters, dialect, told):
    source, other, replica = nodes = form(clusters, "ss", LONG_PAUSE, replicas=[("s", 0)])
    target = empty_primary(clusters, nodes, LONG_PAUSE)
    data, name = fill(source, 20, [0, 1]), node_id(target)
    hold_at_takeover(dialect, source, target)
    with source.client() as writer:
        writer.send("SET", key(0), "late")
        for node in {"source": [source], "other": [other], "all": nodes}[told]:
            assert ask(node, "CLUSTER", "FORGET", name) == b"OK"
        if told != "source":
            wait_until(lambda: not flags(other, name) and not flags(replica, name), 20, "the FORGET to spread")
        assert not readable(writer, 1)
        ask(target, "DEBUG", "SLOTMIGRATION", "PREVENT-FAILOVER", 0)
        assert writer.read()[0].value().startswith(b"MOVED")
    wait_until_all_know([*nodes, target], target)
    assert f"Not forgetting node {name}" in log_of(source)
    assert_serves(target, data)


def test_a_forgotten_target_that_takes_the_last_slots_of_its_source_is_added_again(clusters):
    source, other = nodes = form(clusters, "ss", LONG_PAUSE)
    target = empty_primary(clusters, nodes, LONG_PAUSE)
    data = fill(source, 20, [0, 1])
    ask(target, "DEBUG", "SLOTMIGRATION", "PREVENT-FAILOVER", 1)
    start(REDIS, source, target, (0, 8191))
    wait_for_state(REDIS, target, "takeover")
    assert ask(other, "CLUSTER", "FORGET", node_id(target)) == b"OK"
    ask(target, "DEBUG", "SLOTMIGRATION", "PREVENT-FAILOVER", 0)
    wait_until_all_know([*nodes, target], target)
    assert_serves(target, data)


def test_a_target_forgets_its_source_only_after_it_has_taken_the_slots(clusters):
    source, other, target = form(clusters, "sss", (*LONG_PAUSE, "--cluster-allow-replica-migration", "no"))
    data, name = fill(source, 20, [0, 1]), node_id(source)
    ask(target, "DEBUG", "SLOTMIGRATION", "PREVENT-FAILOVER", 1)
    start(REDIS, source, target, (0, 5460))
    wait_for_state(REDIS, target, "takeover")
    assert ask(target, "CLUSTER", "FORGET", name) == b"OK"
    ask(target, "DEBUG", "SLOTMIGRATION", "PREVENT-FAILOVER", 0)
    wait_until(lambda: not flags(target, name) and not flags(other, name), 30, "the source to be forgotten")
    wait_until_all_know([other, target], target)
    assert_serves(target, data)


@pytest.mark.parametrize("told", ["source", "other"])
def test_forget_cancels_a_lossless_handoff(clusters, told):
    options = (*LONG_PAUSE, *LOSSLESS, *PATIENT)
    source, other, _ = nodes = form(clusters, "sss", options)
    target = empty_primary(clusters, nodes, options)
    data, name = fill(source, 20, [0, 1]), node_id(target)
    hold_at_takeover(VALKEY, source, target)
    assert ask(source if told == "source" else other, "CLUSTER", "FORGET", name) == b"OK"
    wait_for_state(VALKEY, source, "failed")
    wait_until(lambda: not any(flags(node, name) for node in nodes), 30, "the target to be forgotten")
    wait_until_all_know(nodes, source)
    assert_serves(source, data)


@pytest.mark.parametrize("extra", [(), (*LOSSLESS, *PATIENT)], ids=["default", "lossless"])
def test_a_node_that_has_given_its_new_slots_back_is_forgotten(clusters, extra):
    options = (*extra, "--cluster-allow-replica-migration", "no")
    source, *_ = nodes = form(clusters, "sss", options)
    target = empty_primary(clusters, nodes, options)
    name = node_id(target)
    migrate(VALKEY, source, target)
    wait_until(lambda: agree([*nodes, target]), 30, "all nodes to know the new owner")
    migrate(VALKEY, target, source)
    assert ask(source, "CLUSTER", "FORGET", name) == b"OK"
    wait_until(lambda: not any(flags(node, name) for node in nodes), 30, "the target to be forgotten")
    wait_until_all_know(nodes, source)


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
