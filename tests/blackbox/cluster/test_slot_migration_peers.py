"""Atomic slot migration with Redis 8 and Valkey 9, as source, target and replica. Kinds: `s` is ours, `r8` Redis, `v` Valkey."""

from pathlib import Path

import programs
import pytest
from cluster_kit import Load, address, agree, ask, cli, configure, fail_over, is_primary, kill, node_id, ready, up_to_date
from dataset_kit import Values, contents, must_all
from migration_kit import (
    MOVING, OTHER, REDIS, STAYING, VALKEY, Writers, assert_serves, fill, finish, form, jobs, key, migrate, prevent_pause, reason,
    start, start_and_hold, stored, wait_for_state,
)
from support import wait_until

PAIRS = pytest.mark.parametrize(("dialect", "peer"), [(REDIS, "s3"), (VALKEY, "s3"), (REDIS, "r8"), (VALKEY, "v")])
FAR_MS = 4_000_000_000_000
LIBRARY = "#!lua name=lib\nredis.register_function('answer', function() return 42 end)"


def fill_with_every_type(node, seed):
    """Returns the names of the keys. The last is a hash with an expiring field."""
    values, names = Values(seed), [key(MOVING[number % len(MOVING)], number) for number in range(80)]
    with node.client() as client:
        for name in names:
            client.pipeline(values.commands(name, streams=True))
            client.call("XAUTOCLAIM", name, "g", "c1", 0, 0)  # the peers do not send pending entries that were deleted
        names += [key(1, name) for name in ("log", "geo", "bits", "empty", "large", "fields")]
        must_all(client, [
            ("PFADD", names[-6], *range(100)),
            ("GEOADD", names[-5], 13.4, 52.5, "place"),
            ("SETBIT", names[-4], 3_000_000, 1),
            ("XGROUP", "CREATE", names[-3], "group", "$", "MKSTREAM"),
            ("HSET", names[-2], *(f"{number:0200}" for number in range(4000))),
            ("HSET", names[-1], "stays", 1, "expires", 2),
            ("HPEXPIREAT", names[-1], FAR_MS, "FIELDS", 1, "expires"),
        ])
    return names


def without_times(value):
    """Valkey and Redis rebuild large streams with commands, which resets when a consumer was last seen."""
    if isinstance(value, tuple) and value[:1] == (b"seen-time",):
        return None
    return [without_times(item) for item in value] if isinstance(value, (list, tuple)) else value


def data_of(node, names):
    with node.client() as client:
        return without_times(contents(client, names)), client.must("HPEXPIRETIME", names[-1], "FIELDS", 2, "stays", "expires")


@PAIRS
def test_slots_move_there_and_back_with_every_type_under_writers(clusters, seed, dialect, peer):
    nodes = form(clusters, ["s", peer])
    names = fill_with_every_type(nodes[0], seed)
    expected = data_of(nodes[0], names)
    ask(nodes[0], "SET", key(STAYING), 1)
    ask(nodes[0], "FUNCTION", "LOAD", LIBRARY)
    for (source, target), slots in zip((nodes, nodes[::-1]), ((0, 49, 300), (2, 3))):
        with Writers(source, target, slots):
            migrate(dialect, source, target)
        assert data_of(target, names) == expected
        wait_until(lambda: agree(nodes), 10, "one view of the slots")
        wait_until(lambda: stored(source) == int(source is nodes[0]), 10, "the source to delete its keys")
        if dialect == REDIS:
            assert ask(target, "FCALL", "answer", 0) == 42
            ask(source, "FUNCTION", "FLUSH")


@pytest.mark.shards("2-tls")
@PAIRS
def test_slots_move_with_tls_and_acls(clusters, dialect, peer):
    nodes = form(clusters, ["s", peer])
    data = fill(nodes[0])
    admins = [node.client() for node in nodes]
    for admin in admins:
        admin.must("ACL", "SETUSER", "mover", "on", ">secret", "~*", "+cluster|syncslots", "+select", "+@write")
        admin.must("CONFIG", "SET", "masteruser", "mover", "masterauth", "secret")
        admin.must("ACL", "SETUSER", "default", "-cluster|syncslots")
    for source, target in (nodes, nodes[::-1]):
        migrate(dialect, source, target)
        assert_serves(target, data)
        wait_until(lambda: agree(nodes), 10, "one view of the slots")
    if dialect == VALKEY:
        admins[0].must("CONFIG", "SET", "masterauth", "wrong")
        start(dialect, *nodes)
        assert "WRONGPASS" in reason(wait_for_state(dialect, nodes[0], "failed"))


@pytest.mark.parametrize("peer", ["r8", "v"])
def test_mistakes_get_the_errors_of_the_peer(clusters, peer):
    ours, theirs = form(clusters, ["s", peer])
    if peer == "r8":
        requests = ["IMPORT {own} {own}", "IMPORT 8191 8192", "IMPORT 5 4", "IMPORT 0 16384", "IMPORT x y", "IMPORT 1 2 3",
                    "IMPORT 1 5 5 6", "STATUS ID", "STATUS ID x", "STATUS ALL x", "STATUS x", "CANCEL ALL", "CANCEL ID x", "x y"]
        requests = [f"CLUSTER MIGRATION {request}" for request in requests]
        requests += ["TRIMSLOTS x 1 0 0", "TRIMSLOTS RANGES 2 0 0", "TRIMSLOTS RANGES 1 {other} {other}"]
    else:
        ranges = ["{other} {other}", "8191 8192", "5 4", "{own} 16384", "{own}", "", "{own} {own} {own} {own}"]
        requests = [f"SLOTSRANGE {bounds} NODE {{peer}}" for bounds in ranges]
        requests += [f"SLOTSRANGE {{own}} {{own}} {rest}" for rest in ("NODE x", "NODE " + "0" * 40, "NODE {me}", "x y")]
        requests += ["SLOTSRANGE {own} {own} NODE {peer} SLOTSRANGE {own} {own} NODE {peer}", "x y"]
        requests = [f"CLUSTER MIGRATESLOTS {request}" for request in requests]
        requests += ["CLUSTER CANCELSLOTMIGRATIONS", "CLUSTER GETSLOTMIGRATIONS", "CLUSTER FLUSHSLOT 1", "CLUSTER FLUSHSLOT 1 x"]

    def replies(node, other, own_slot, other_slot):
        names = {"own": own_slot, "other": other_slot, "me": node_id(node), "peer": node_id(other)}
        answers = {request: ask(node, *request.format(**names).split()) for request in requests}
        return {request: str(answer).replace(str(own_slot), "N") for request, answer in answers.items()}

    assert replies(ours, theirs, STAYING, OTHER) == replies(theirs, ours, OTHER, STAYING)


def test_a_value_that_the_target_cannot_store_fails_the_job(clusters):
    ours, valkey = form(clusters, "sv")
    data = fill(ours)
    ask(ours, "XADD", key(1, "stream"), "IDMP", "producer", 1, "*", "field", "value")
    start(VALKEY, ours, valkey)
    assert "idempotent producers" in reason(wait_for_state(VALKEY, ours, "failed"))
    assert_serves(ours, data)


def test_valkey_cli_reshards_atomically(clusters):
    nodes = form(clusters, "ssv")
    tool = str(Path(programs.peer("v")).with_name("valkey-cli"))
    with Load(nodes) as follower:
        for source, target in zip(nodes, [*nodes[1:], nodes[0]]):
            cli("--cluster", "reshard", address(nodes[0]), "--cluster-from", node_id(source), "--cluster-to", node_id(target),
                "--cluster-slots", 20, "--cluster-yes", "--cluster-use-atomic-slot-migration", program=tool)
            wait_until(lambda: agree(nodes), 10, "one view of the slots")
    follower.check()
    assert [job["state"] for job in jobs(VALKEY, nodes[1])] == ["success"] * 2


#: The dialect, the kind of both primaries, and the kind of their replicas.
GROUPS = pytest.mark.parametrize(
    ("dialect", "primary", "replica"),
    [(REDIS, "s", "s3"), (REDIS, "r8", "s"), (VALKEY, "v", "s"), (VALKEY, "s", "r8"), (REDIS, "s", "v")],
)


@GROUPS
def test_replicas_follow_a_migration_and_can_be_promoted_after_it(clusters, dialect, primary, replica):
    nodes = form(clusters, [primary] * 2, replicas=[(replica, 0), (replica, 1)])
    source, target, of_source, of_target = nodes
    data = fill(source)
    start_and_hold(dialect, source, target)
    up_to_date(target)
    assert ask(of_target, "KEYS", "*") == []
    prevent_pause(source, False)
    finish(dialect, source, target)
    wait_until(lambda: stored(of_source) == 0 and ask(of_target, "DBSIZE") == len(data), 10, "the replicas")
    wait_until(lambda: agree(nodes), 10, "one view of the slots")
    fail_over(nodes, of_target)
    assert_serves(of_target, data)


@GROUPS
def test_a_replica_that_is_promoted_during_an_import_deletes_the_imported_keys(clusters, dialect, primary, replica):
    source, target, of_target = form(clusters, [primary] * 2, replicas=[(replica, 1)])
    data = fill(source)
    ask(target, "SET", key(OTHER), "own")
    start_and_hold(dialect, source, target)
    up_to_date(target)
    kill(target)
    assert ask(of_target, "CLUSTER", "FAILOVER", "TAKEOVER") == b"OK"
    wait_until(lambda: is_primary(of_target) and stored(of_target) == ask(of_target, "DBSIZE") == 1, 10, "the cleanup")
    assert_serves(source, data)


@pytest.mark.parametrize(("dialect", "primary"), [(REDIS, "s"), (REDIS, "r8"), (VALKEY, "v")])
def test_a_replica_can_do_its_full_sync_during_an_import(clusters, dialect, primary):
    source, target = form(clusters, [primary] * 2)
    data = fill(source)
    start_and_hold(dialect, source, target)
    replica = clusters.add_replica([source, target], target)
    ready([source, target, replica], 1)
    wait_until(lambda: stored(replica) == len(data) and ask(replica, "DBSIZE") == 0, 10, "hidden keys on the replica")
    prevent_pause(source, False)
    finish(dialect, source, target)
    wait_until(lambda: ask(replica, "DBSIZE") == len(data), 10, "visible keys on the replica")


def test_a_source_that_gives_away_its_last_slot_becomes_a_replica(clusters):
    source, target = form(clusters, "ss")
    data = fill(source)
    configure([source], "cluster-allow-replica-migration", "yes")
    start(VALKEY, source, target, (0, 8191))
    wait_for_state(VALKEY, target, "success")  # the source forgets its jobs when it becomes a replica
    ready([source, target], 1)
    assert_serves(target, data)
    wait_until(lambda: ask(source, "DBSIZE") == len(data), 10, "the full sync")
