"""Queries and definitions in a cluster whose replicas are Redis, as during a migration."""

from contextlib import closing

from cluster_kit import ask, fail_over, up_to_date
from migration_kit import form, key
from replication_kit import FakeReplica
from search_kit import CREATE, info, run
from support import wait_until


def test_queries_work_once_all_primaries_are_slotwise_and_redis_can_take_over_again(clusters):
    nodes = form(clusters, ["r8", "r8"], replicas=[("s", 0), ("s", 1)])
    old, new = nodes[:2], nodes[2:]
    for node, slot in zip(old, (0, 16383)):
        assert ask(node, "HSET", f"d:{key(slot)}", "t", "red") == 1
    fail_over(nodes, new[0])
    assert b"node with slots" in ask(new[0], "TS.MGET", "FILTER", "kind=raw")
    fail_over(nodes, new[1])
    for node in new:
        up_to_date(node)
        wait_until(lambda: ask(node, "TS.MGET", "FILTER", "kind=raw") == [], 20, "a query of all primaries")
    assert ask(new[1], *CREATE.split()) == b"OK"
    assert [ask(node, *"FT.SEARCH idx red LIMIT 0 0 TIMEOUT 0".split()) for node in new] == [[2], [2]]
    fail_over(nodes, old[1])
    assert ask(old[1], "HGET", f"d:{key(16383)}", "t") == b"red"


def definitions(client):
    described = {name: [info(client, name)[it] for it in ("index_options", "index_definition", "attributes")] for name in run(client, "FT._LIST")}
    return described, [client.call(*line.split()) for line in ("FT.SYNDUMP a", "FT.ALIASLIST a", "FT.ALIASLIST b", "FT.DICTDUMP terms")]


def test_the_redis_replica_of_any_primary_gets_each_change_as_ordinary_commands(clusters):
    leader, other, own_replica = form(clusters, "ss", replicas=[("s", 1)])
    changes = [
        "FT.CREATE a PREFIX 2 x y FILTER @n>1 LANGUAGE german SCORE 0.5 SCORE_FIELD s NOFREQS STOPWORDS 1 der SCHEMA n NUMERIC SORTABLE NOINDEX "
        "t AS title TEXT WEIGHT 2.5 NOSTEM PHONETIC dm:en SORTABLE UNF g TAG SEPARATOR ; CASESENSITIVE WITHSUFFIXTRIE INDEXEMPTY INDEXMISSING",
        "FT.CREATE b ON JSON SCHEMA $.g TAG $.v AS v VECTOR HNSW 8 TYPE FLOAT16 DIM 4 DISTANCE_METRIC IP M 7",
        "FT.ALTER a SCHEMA ADD p GEO area GEOSHAPE FLAT v VECTOR FLAT 6 TYPE FLOAT32 DIM 2 DISTANCE_METRIC L2",
        "FT.SYNUPDATE a group sofa couch", "FT.ALIASADD live a", "FT.ALIASUPDATE live b", "FT.ALIASDEL live",
        "FT.DICTADD terms one two", "FT.DICTDEL terms one", "FT.DROPINDEX b",
    ]
    with closing(FakeReplica(other, capa=("psync2", "rdb-channel-repl")).sync()) as redis, leader.client() as client:
        with clusters.single().client() as replayed, own_replica.client() as follower:
            wait_until(lambda: client.call("TS.MGET", "FILTER", "kind=raw") == [], 20, "a query of all primaries")
            for change in changes:
                run(client, change)
                assert ask(other, "SET", key(16383), "done") == b"OK"
                for name, *arguments in redis.until("SET", key(16383), "done"):
                    if b"FT." in name:
                        assert name.startswith(b"_FT.") and b"MERGE" not in name
                        replayed.must(name[1:], *arguments)
                assert definitions(replayed) == definitions(client), change
            wait_until(lambda: run(follower, "FT._LIST") == [b"a"], 20, "the Slotwise replica")
            assert definitions(follower) == definitions(client)
            assert b"replica_diverged:0" in run(follower, "INFO replication")
