"""The rebalancer fills, drains and relieves nodes while a client verifies every write, also when nodes are killed."""

import pytest

from cluster_kit import DEBUG, SLOTS, address, agree, ask, cli, configure, field, gossip_quickly, has_data, is_primary, key_in, kill, node_id
from lossless_kit import AOF, LOSSLESS, PATIENT, lossless_cluster
from migration_kit import VALKEY, form, jobs, prevent_pause
from rebalance_kit import ON, QUICK, Counters, eventually, set_weight, slots_of, status, wait_for_status
from support import wait_until

ANY_LOAD = ("--cluster-rebalance-cpu-threshold", "0")


@pytest.mark.parametrize("is_lossless", [False, True])
def test_an_added_node_is_filled_and_a_drained_one_can_be_deleted(clusters, is_lossless):
    nodes = lossless_cluster(clusters, 3, 0, ON) if is_lossless else form(clusters, "sss", ON)
    new = clusters.node(extra=[*ON, *((*LOSSLESS, *PATIENT) if is_lossless else ())])
    gossip_quickly([new], 200)
    old, *others = nodes = [*nodes, new]
    with Counters(nodes):
        cli("--cluster", "add-node", address(new), address(old))
        eventually(old, lambda: len(slots_of(new)) >= 0.9 * SLOTS / 4, "the new node to have its share")
        wait_for_status(new, "idle", "balanced")
        set_weight(old, 0)
        eventually(new, lambda: not slots_of(old) and agree(nodes), "the old node to be empty")
        wait_for_status(new, "idle", "balanced")
        wait_until(lambda: ask(old, "DBSIZE") == 0 if is_primary(old) else has_data(old), 20, "its keys to be deleted or replaced")
        cli("--cluster", "del-node", address(new), node_id(old))
    assert all(len(slots_of(node)) >= 0.9 * SLOTS / 3 for node in others)


def test_a_skewed_load_is_spread(clusters):
    nodes, hot = form(clusters, "sss", [*QUICK, *ANY_LOAD]), set(range(0, 4000, 21))
    with Counters(nodes, hot):
        configure(nodes, "cluster-rebalance", "on")

        def is_even():
            return all(len(slots_of(node) & hot) <= 1.25 * len(hot) / 3 for node in nodes) and status(nodes[0])["state"] == "idle"
        eventually(nodes[0], is_even, "an even load")


def test_a_key_that_is_too_hot_is_named_and_stays(clusters):
    nodes = form(clusters, "sss", [*ON, *ANY_LOAD])
    with Counters(nodes, [77]):
        wait_for_status(nodes[1], "idle", "Slot 77 is too hot")
        eventually(nodes[1], lambda: status(nodes[1])["hot-key"] == key_in(77), "the name of the key")
    assert 77 in slots_of(nodes[0])


def fill(node, slots, size):
    with node.client() as client:
        client.pipeline([("SETRANGE", key_in(slot), size - 1, "x") for slot in slots])


def test_large_slots_are_spread_but_not_to_a_full_node(clusters):
    source, roomy, full = nodes = form(clusters, "sss", QUICK)
    fill(source, range(0, 4000, 40), 400_000)
    configure([full], "maxmemory", int(field(full, "used_memory")))
    configure(nodes, "cluster-rebalance", "on")
    eventually(source, lambda: ask(roomy, "DBSIZE") >= 30 and status(source)["state"] in ("idle", "blocked"), "the keys to move")
    assert (ask(source, "DBSIZE") + ask(roomy, "DBSIZE"), ask(full, "DBSIZE")) == (100, 0)


def test_a_value_that_does_not_fit_evicts_nothing_on_the_target(clusters):
    source, target, *_ = form(clusters, "ssss", QUICK)
    fill(source, [0], 12_000_000)
    fill(target, range(4096, 4196), 10_000)
    configure([target], "maxmemory-policy", "allkeys-lru")
    configure([target], "maxmemory", (int(field(target, "used_memory")) + 18_000_000) * 10 // 8)
    configure([source, target], "cluster-rebalance", "on")
    set_weight(source, 0)
    wait_for_status(source, "blocked", "The target is short of memory")
    assert (ask(source, "STRLEN", key_in(0)), ask(target, "DBSIZE")) == (12_000_000, 100)


@pytest.mark.parametrize("victim", ["coordinator", "source", "target"])
@pytest.mark.parametrize("is_lossless", [False, True])
def test_a_kill_during_a_move_loses_nothing(clusters, is_lossless, victim):
    """In lossless mode a replica takes over. In the default mode the node restarts with its AOF."""
    one_shard = [*ON, *DEBUG, "--shards", "1"]
    nodes = lossless_cluster(clusters, 3, 1, one_shard) if is_lossless else form(clusters, "sss", [*one_shard, *AOF])
    name = wait_for_status(nodes[0], "idle")["coordinator"]
    coordinator, target, _ = sorted(nodes[:3], key=lambda node: node_id(node) != name)
    with Counters(nodes):
        for node in nodes:
            prevent_pause(node)
        set_weight(target, 2)
        [job] = eventually(target, lambda: [job for job in jobs(VALKEY, target) if job["state"] == "waiting-for-paused"], "a job")
        source = next(node for node in nodes if node_id(node) == job["source_node"])
        killed = {"coordinator": coordinator, "source": source, "target": target}[victim]
        kill(killed)
        for node in nodes:
            if node is not killed:
                prevent_pause(node, False)
        killed.start()
        gossip_quickly([killed], 200)
        group = nodes[nodes.index(target)::3]
        eventually(killed, lambda: max(len(slots_of(node)) for node in group) >= 0.9 * SLOTS / 2, "the target's group to have its share")
