"""Arrays move between Slotwise and Redis 8.8 in snapshots, replication and slot migration, and survive restarts."""

import random

import pytest
from cluster_kit import ask
from grammar import arrays
from migration_kit import MOVING, REDIS, VALKEY, form, key, migrate, reason, start, wait_for_state
from persistence_kit import kill, rewritten, succeeds
from support import wait_until

BOTH_WAYS = pytest.mark.parametrize("source, target", [("slotwise", "redis8"), ("redis8", "slotwise")])


def write(client, draw, prefix=""):
    client.pipeline([(name, prefix + array, *rest) for name, array, *rest in (arrays.write(draw) for _ in range(150))])


def content(client, prefix=""):
    return [(client.must("ARSCAN", prefix + name, 0, arrays.TOP), client.must("ARNEXT", prefix + name)) for name in arrays.KEYS]


@BOTH_WAYS
def test_a_snapshot_loads_on_the_other_server(servers, seed, scratch, source, target):
    with getattr(servers, source)("--dir", str(scratch)).start().client() as client:
        write(client, random.Random(seed))
        client.must("SAVE")
        succeeds("check", scratch / "dump.rdb")
        expected = content(client)
    with getattr(servers, target)("--dir", str(scratch)).start().client() as client:
        assert content(client) == expected


def test_a_snapshot_has_version_14_only_while_it_holds_an_array(servers, scratch):
    with servers.slotwise("--dir", str(scratch)).start().client() as client:
        for words, magic in (("ARSET", "key", 0, "x"), b"REDIS0014"), (("SET", "key", "x"), b"REDIS0010"):
            client.pipeline([words, ("SAVE",)])
            assert (scratch / "dump.rdb").read_bytes()[:9] == magic


@BOTH_WAYS
def test_a_replica_of_the_other_kind_stays_identical(servers, seed, source, target):
    draw = random.Random(seed)
    primary = getattr(servers, source)("--repl-diskless-sync-delay", "0").start()
    with primary.client() as client, getattr(servers, target)().start().client() as replica:
        write(client, draw)
        replica.must("REPLICAOF", "127.0.0.1", primary.port)
        write(client, draw)
        wait_until(lambda: b"master_link_status:up" in replica.must("INFO", "replication"), 20, "the full sync")
        write(client, draw)
        for name in arrays.KEYS:
            client.pipeline([("COPY", name, "spare"), ("RENAME", "spare", f"copy:{name}")])
        assert client.must("WAIT", 1, 0) == 1
        assert content(replica) == content(client) == content(replica, "copy:")


def test_the_aof_restores_arrays_that_changed_during_a_rewrite(servers, seed, scratch):
    draw = random.Random(seed)
    server = servers.slotwise("--appendonly", "yes").start()
    with server.client() as client:
        client.must("ARSET", "sparse", 0, *range(10_000))
        write(client, draw)
        client.must("BGREWRITEAOF")
        write(client, draw)
        wait_until(lambda: rewritten(client), 20, "the rewrite")
        expected = content(client)
    succeeds("backup", "--port", server.port, scratch / "dump.rdb")
    kill(server)
    with server.start().client() as client:
        assert content(client) == expected


@pytest.mark.shards(4)
def test_a_script_that_restarts_on_all_shards_writes_once(client):
    script = """
        redis.call('ARINSERT', KEYS[1], 'new')
        redis.call('ARDELRANGE', KEYS[1], 0, 9)
        redis.call('ARRING', KEYS[1], 500, 'newer')
        for number = 1, 20 do redis.call('EXISTS', 'undeclared:' .. number) end
    """
    client.must("ARINSERT", "key", *range(1000))
    client.must("EVAL", script, 1, "key")
    assert client.must("ARLASTITEMS", "key", 1000) == [b"%d" % number for number in range(502, 1000)] + [b"new", b"newer"]


def test_slot_migration_moves_arrays_to_redis_and_back(clusters, seed):
    nodes, prefix, draw = form(clusters, ["s2", "r8"]), key(MOVING[0]), random.Random(seed)
    for source, target in nodes, nodes[::-1]:
        with source.client() as old, target.client() as new:
            write(old, draw, prefix)
            expected = content(old, prefix)
            migrate(REDIS, source, target)
            assert content(new, prefix) == expected


def test_an_array_stays_if_the_target_cannot_store_it(clusters):
    source, target = form(clusters, ["s2", "v"])
    ask(source, "ARSET", key(MOVING[0]), 0, "x")
    start(VALKEY, source, target)
    assert "an array" in str(reason(wait_for_state(VALKEY, source, "failed")))
    assert ask(source, "ARGET", key(MOVING[0]), 0) == b"x"
