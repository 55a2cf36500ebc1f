"""Definitions in snapshots, the AOF, replication and clusters."""

import signal
from pathlib import Path

import migration_kit
import pytest
from cluster_kit import ask, node_id
from process_kit import info_number, terminate
from replication_kit import Topology, wait_same_offset
from search_kit import CREATE, count, error, fill, found, info, run
from support import encode, wait_until

FIRST = [
    CREATE,
    "FT.CREATE rich ON JSON PREFIX 2 j: k: FILTER '@n > 0' LANGUAGE german LANGUAGE_FIELD $.l SCORE 0.5 SCORE_FIELD $.s PAYLOAD_FIELD $.p "
    "NOFREQS NOHL MAXTEXTFIELDS TEMPORARY 9999 STOPWORDS 1 und INDEXALL ENABLE SCHEMA $.t AS t TEXT WEIGHT 2 NOSTEM WITHSUFFIXTRIE "
    "$.g TAG CASESENSITIVE INDEXEMPTY INDEXMISSING $.n AS n NUMERIC SORTABLE NOINDEX $.geo GEO $.shape GEOSHAPE FLAT "
    "$.v[*] VECTOR HNSW 10 TYPE INT8 DIM 3 DISTANCE_METRIC IP M 8 EPSILON 0.5",
    """JSON.SET j:1 $ '{"n":1,"t":"red"}'""",
    "FT.ALIASADD old idx",
    "FT.DICTADD words one two",
    "FT.SYNUPDATE idx colors red green",
    "FT.CREATE doomed PREFIX 1 d:1 SCHEMA n NUMERIC",
]
LATER = ["FT.ALTER idx SCHEMA ADD g AS word TEXT", "FT.ALIASUPDATE live idx", "FT.ALIASDEL old", "FT.DROPINDEX doomed DD",
         "FT.CREATE late SCHEMA g TAG", "FT.SYNUPDATE idx colors rain", "FT.DEL idx d:2", "FT.DICTDEL words one"]
# What Redis Stack 7.4 writes for this index.
STACK_INDEX = "FT.CREATE i PREFIX 1 h: SCHEMA t TEXT g TAG n NUMERIC SORTABLE v VECTOR FLAT 6 TYPE FLOAT32 DIM 8 DISTANCE_METRIC L2"
STACK_BYTES = bytes.fromhex(
    "f7817edfe29dd7b1d01702010201050269000280000880530204050274000200020102000281ffffffffffffffff020004000000000000f03f050267"
    "000200020802000281ffffffffffffffff020605012c05026e000200020202210200050276000200021002000281ffffffffffffffff022002000200"
    "0208020002000244000244000505484153480002010503683a00020002000200020004000000000000f03f02000281fffffffffffffc18020000"
)


def state(client):
    names = run(client, "FT._LIST")
    described = ["index_options", "index_definition", "attributes", "stopwords_list", "num_docs"]
    return {name: [*map(info(client, name).get, described), client.must("FT.SYNDUMP", name), client.must("FT.ALIASLIST", name),
                   client.must("FT.SEARCH", name, "red", "WITHSCORES")] for name in names}, run(client, "FT.DICTDUMP words")


@pytest.mark.parametrize(("options", "save"), [
    ((), "SAVE"), ((), "BGSAVE"), (("--appendonly", "yes"), "PING"), (("--appendonly", "yes"), "BGREWRITEAOF")])
def test_indexes_survive_a_crash_and_a_change_of_the_shard_count(servers, options, save):
    server = servers.slotwise(*options).start()
    for lines in (FIRST, LATER):
        with server.client() as client:
            fill(client, 40)
            run(client, *lines, save)
            busy = ["rdb_bgsave_in_progress", "aof_rewrite_in_progress", "aof_rewrite_scheduled"]
            wait_until(lambda: not any(info_number(client, "persistence", name) for name in busy), 20, save)
            expected = state(client)
        terminate(server, signal.SIGKILL)
        server.command += ["--shards", "3"]
        with server.start().client() as client:
            assert state(client) == expected


def test_snapshots_have_the_bytes_that_redis_writes(server, client):
    run(client, STACK_INDEX, "SAVE")
    files = list(Path(server.dir).glob("*.rdb"))
    assert files and all(STACK_BYTES in file.read_bytes() for file in files)


@pytest.mark.parametrize("load", ["disabled", "swapdb"])
def test_a_replica_gets_indexes_by_full_sync_and_from_the_stream(servers, load):
    topology = Topology(servers, "s2", "s3")
    primary, replica = topology.primary(), topology.node("s3", "--repl-diskless-load", load)
    fill(primary.client(), 40)
    run(replica, "FT.CREATE replaced SCHEMA t TEXT")
    for lines in (FIRST, LATER):
        run(primary, *lines)
        replica.must("REPLICAOF", "127.0.0.1", primary.port)
        replica.wait_up()
        wait_same_offset(primary, replica)
        assert state(replica) == state(primary)
    assert error(replica, "FT.DROPINDEX idx").startswith("READONLY")
    run(primary, "DEBUG SET-ACTIVE-EXPIRE 0", "PEXPIRE d:3 50")
    wait_until(lambda: "d:3" not in found(replica), 10, "the key to expire on the replica")
    topology.close()


def test_a_node_with_all_slots_serves_any_index_until_it_loses_one(clusters):
    (node,) = migration_kit.form(clusters, "s", ["--cluster-require-full-coverage", "no"])
    with node.client() as client:
        run(client, CREATE)
        fill(client, 20)
        assert count(client) == 20
        run(client, "CLUSTER DELSLOTS 5")
        assert "only some hash slots" in error(client, "FT.SEARCH idx *")
        run(client, "FT.DROPINDEX idx")


@pytest.mark.parametrize("is_atomic", [True, False], ids=["atomic", "by-key"])
def test_an_index_with_a_hash_tag_follows_its_slot(clusters, is_atomic):
    source, target = migration_kit.form(clusters, "ss")
    name = migration_kit.key(1)
    definition = f"{name} PREFIX 1 {name} SCHEMA t TEXT"
    with source.client() as old, target.client() as new:
        run(new, f"FT.CREATE {definition}")
        fill(old, 20, name)
        keys = found(old, index=name)
        if is_atomic:
            migration_kit.start_and_hold(migration_kit.REDIS, source, target)
            run(old, f"FT.ALIASADD live {name}")
            assert found(old, index="live") == found(new, index=name) == keys
            migration_kit.prevent_pause(source, on=False)
            migration_kit.finish(migration_kit.REDIS, source, target)
        else:
            new.must("CLUSTER", "SETSLOT", 1, "IMPORTING", node_id(source))
            old.must("CLUSTER", "SETSLOT", 1, "MIGRATING", node_id(target))
            old.must("MIGRATE", "127.0.0.1", target.port, "", 0, 60_000, "KEYS", *keys)
            assert found(old, index=name) == keys
            for node in (target, source):
                ask(node, "CLUSTER", "SETSLOT", 1, "NODE", node_id(target))
        assert len(keys) == 20 and found(new, index=name) == keys
        assert found(old, index=name) == keys
        assert old.transaction([("FT.SEARCH", name, "*")])[0].startswith(b"MOVED 1 ")


@pytest.mark.parametrize("kind", ["s1", "s3"])
def test_a_large_index_is_dropped_in_batches_that_reach_the_replica(servers, kind):
    topology = Topology(servers, kind, "s2")
    primary, replica = topology.primary(), topology.node("s2")
    replica.must("REPLICAOF", "127.0.0.1", primary.port)
    replica.wait_up()
    with primary.client() as client:
        run(client, CREATE, "SET kept 1")
        fill(client, 11_000)
        wait_until(lambda: b"docs_in_indexes:11000" in client.must("INFO", "search"), 30, "the published size")
        assert client.pipeline([("FT.DROPINDEX", "idx", "DD"), ("DBSIZE",)]) == [b"OK", 1]
    wait_same_offset(primary, replica)
    assert (run(replica, "KEYS *"), run(replica, "FT._LIST")) == ([b"kept"], [])
    assert int(replica.must("INFO", "commandstats").split(b"cmdstat_exec:calls=")[1].split(b",")[0]) > 10
    topology.close()


def test_an_aof_keeps_the_documents_that_an_earlier_release_kept_when_it_dropped_a_temporary_index(servers, tmp_path):
    lines = ["FT._CREATEIFNX cart TEMPORARY 3600 SCHEMA t TEXT", "HSET doc t red", "FT._DROPINDEXIFX cart _FORCEKEEPDOCS"]
    (tmp_path / "appendonly.aof").write_bytes(b"".join(encode(*line.split()) for line in lines))
    with servers.slotwise("--dir", str(tmp_path), "--appendonly", "yes") as server, server.client() as client:
        assert (run(client, "FT._LIST"), run(client, "KEYS *")) == ([], [b"doc"])
