"""What keeps the rebalancer from moving slots, how it explains that, and its commands."""

from cluster_kit import ask, configure, detect_failures, field, key_in, kill, log_of, node_id, shut_down, stop_detecting_failures
from migration_kit import VALKEY, form, jobs, prevent_pause, wait_for_state
from rebalance_kit import ON, QUICK, eventually, plan, set_weight, slots_of, status, wait_for_status
from support import wait_until


def wait_for_rounds(node):
    def sent():
        return int(field(node, "cluster_stats_messages_module_sent", ("CLUSTER", "INFO")))
    before = sent()
    wait_until(lambda: sent() > before + 40, 20, "several rounds of messages")


def test_it_is_off_by_default_and_rejects_bad_arguments(clusters):
    node = clusters.node()
    assert status(node)["state"] == "off"
    assert b"dry-run" in ask(node, "CLUSTER", "REBALANCE", "PLAN")
    for weight in (-1, 1001, 0.5, "x"):
        assert b"from 0 to 1000" in ask(node, "CLUSTER", "REBALANCE", "WEIGHT", weight)
    assert b"STATUS, PLAN or WEIGHT" in ask(node, "CLUSTER", "REBALANCE", "NOW")


def test_the_weight_reaches_the_replica_and_survives_a_restart(clusters):
    primary, replica = form(clusters, "s", ON, replicas=[("s", 0)])
    set_weight(primary, 7)
    wait_until(lambda: ask(replica, "CLUSTER", "REBALANCE", "WEIGHT") == 7, 10, "the replica to copy the weight")
    assert b"Set it there" in ask(replica, "CLUSTER", "REBALANCE", "WEIGHT", 2)
    shut_down(replica)
    kill(primary)
    assert ask(replica.start(), "CLUSTER", "REBALANCE", "WEIGHT") == 7


def test_a_dry_run_shows_and_logs_the_plan_and_moves_nothing(clusters):
    nodes = form(clusters, "sss", ["--cluster-rebalance", "dry-run", *QUICK])
    set_weight(nodes[0], 2)
    wait_for_status(nodes[1], "dry-run")
    planned = eventually(nodes[1], lambda: len((now := plan(nodes[1]))["moves"]) == 2 and now, "a move from each other node")
    assert {move["target"] for move in planned["moves"]} == {node_id(nodes[0])}
    [row] = (row for row in planned["nodes"] if row["weight"] == 2)
    assert row["memory-before"] == 67 and row["memory-after"] >= 95
    wait_until(lambda: any("Rebalancer would move" in log_of(node) for node in nodes), 10, "the plan in the log")
    assert not any(jobs(VALKEY, node) for node in nodes)


def test_redis_valkey_and_disabled_nodes_are_left_alone(clusters):
    first, second, *others = form(clusters, "sssrv")
    before = list(map(slots_of, others))
    configure([first, second], "cluster-rebalance-interval", 200)
    configure([first, second], "cluster-rebalance", "on")
    set_weight(first, 0)
    eventually(second, lambda: not slots_of(first), "the drain")
    assert list(map(slots_of, others)) == before


def test_a_drain_must_leave_three_primaries(clusters):
    nodes = form(clusters, "sss", ON)
    set_weight(nodes[0], 0)
    wait_for_status(nodes[0], "blocked", "three primaries must remain")
    assert not jobs(VALKEY, nodes[0])


def test_a_drain_waits_for_memory(clusters):
    drained, *others = form(clusters, "ssss", ON)
    configure(others, "maxmemory", 10_000)  # less than an empty node uses
    set_weight(drained, 0)
    wait_for_status(drained, "blocked", "80% of its memory")
    configure(others, "maxmemory", 0)
    eventually(drained, lambda: not slots_of(drained), "the drain")


def test_a_slot_with_a_search_index_stays_in_a_mixed_cluster(clusters):
    drained, other, *_ = form(clusters, "sssr")
    tag = f"{{{key_in(70)}}}"
    assert ask(drained, "FT.CREATE", f"{tag}index", "PREFIX", 1, tag, "SCHEMA", "title", "TEXT") == b"OK"
    assert ask(drained, "FT.DICTADD", "slang", "gr8") == 1
    configure([drained, other], "cluster-rebalance-interval", 200)
    configure([drained, other], "cluster-rebalance", "on")
    set_weight(drained, 0)
    wait_for_status(drained, "blocked", "A search index needs slot 70")
    assert slots_of(drained) == {70}
    assert ask(other, "FT.DICTDUMP", "slang") == [b"gr8"]
    assert ask(drained, "FT.DROPINDEX", f"{tag}index") == b"OK"
    eventually(drained, lambda: not slots_of(drained), "the drain")


def test_search_indexes_follow_their_slots_to_a_new_node(clusters):
    [old], new = form(clusters, "s", ON), clusters.node(extra=ON)
    assert ask(old, "FT.CREATE", "index", "SCHEMA", "title", "TEXT") == b"OK"
    for slot in range(0, 16384, 1024):
        assert ask(old, "HSET", key_in(slot), "title", "word") == 1
    ask(new, "CLUSTER", "MEET", "127.0.0.1", old.port)
    eventually(old, lambda: len(slots_of(new)) > 7000, "the new node to have its share")
    wait_until(lambda: ask(new, "FT.SEARCH", "index", "word", "LIMIT", 0, 0) == [16], 20, "all documents")


def test_a_target_gets_the_libraries_that_it_lacks_and_keeps_its_own(clusters):
    def load(node, name, version):
        ask(node, "FUNCTION", "LOAD", f"#!lua name={name}\nredis.register_function('{name}', function() return {version} end)")

    source, target = form(clusters, "ss", ON)
    load(source, "upgraded", 1)
    load(target, "upgraded", 2)
    prevent_pause(source)
    set_weight(target, 3)
    wait_for_state(VALKEY, target, "waiting-for-paused")
    load(source, "late", 3)
    prevent_pause(source, False)
    eventually(source, lambda: len(slots_of(target)) > 8192, "the first move")
    assert [ask(target, "FCALL", name, 0) for name in ("upgraded", "late")] == [2, 3]


def test_nothing_starts_while_a_node_is_failing(clusters):
    *nodes, replica = form(clusters, "ssss", ON, replicas=[("s", 0)])
    name = node_id(replica)
    kill(replica)
    detect_failures(nodes)
    wait_for_status(nodes[1], "blocked", f"Node {name} is failing")
    stop_detecting_failures(nodes)
    set_weight(nodes[1], 0)
    wait_for_rounds(nodes[1])
    assert not jobs(VALKEY, nodes[1])
    for node in nodes:
        ask(node, "CLUSTER", "FORGET", name)
    eventually(nodes[0], lambda: not slots_of(nodes[1]), "the drain")


def test_a_manual_migration_cancels_the_automatic_one_and_blocks_others(clusters):
    source, target = form(clusters, "ss", ON)
    prevent_pause(source)
    set_weight(target, 3)
    slot = int(wait_for_state(VALKEY, target, "waiting-for-paused")["slot_ranges"].split("-")[0])
    assert ask(target, "CLUSTER", "SETSLOT", slot, "IMPORTING", node_id(source)) == b"OK"
    assert ask(source, "CLUSTER", "SETSLOT", slot, "MIGRATING", node_id(target)) == b"OK"
    prevent_pause(source, False)
    wait_for_status(source, "blocked", f"Slot {slot} is open")
    configure([source, target], "cluster-rebalance-interval", 1000)
    for node in (target, source):
        assert ask(node, "CLUSTER", "SETSLOT", slot, "NODE", node_id(target)) == b"OK"
    wait_for_status(source, "blocked", "After a manual migration")
    assert len(slots_of(target)) == 8193
