"""Queries and index definitions across the nodes of a cluster. A standalone server with the same data gives the expected replies."""

import shlex
import signal
from concurrent.futures import ThreadPoolExecutor

import pytest
import redis

import migration_kit
from cluster_kit import (agree, ask, configure, detect_failures, fail_over, flags, is_ok, know_each_other, node_id,
                         reshard, shut_down, stop_detecting_failures, up_to_date)
from lossless_kit import lossless_cluster
from migration_kit import REDIS, form
from search_kit import CREATE, WORDS, entries, vector
from support import ErrorReply, wait_until

DOCUMENTS = 120
VECTOR = "PARAMS 2 q AAAABBBB"
SCORED = "FT.SEARCH idx 'red|run*' WITHSCORES LIMIT 0 200"
QUERIES = [
    SCORED,
    "FT.SEARCH idx '%rein% @g:{g*}' WITHSCORES EXPLAINSCORE SCORER TFIDF HIGHLIGHT LIMIT 3 5",
    "FT.SEARCH idx '@n:[10 90]' SORTBY n DESC WITHSORTKEYS RETURN 1 t",
    "FT.SEARCH idx '@n:[10 90]' SORTBY n LIMIT 20 10",
    "FT.SEARCH idx red WITHSCORES SCORER BM25STD.NORM LIMIT 7 20",
    "FT.AGGREGATE idx green LOAD 1 @t APPLY upper(@t) AS loud LIMIT 15 10",
    "FT.AGGREGATE idx * LOAD * SORTBY 2 @n DESC LIMIT 2 5",
    f"FT.SEARCH idx '*=>[KNN 7 @v $q]' {VECTOR} DIALECT 2",
    "FT.AGGREGATE idx * GROUPBY 1 @g REDUCE COUNT 0 REDUCE STDDEV 1 @n REDUCE QUANTILE 2 @n 0.5 REDUCE TOLIST 1 @n",
    "FT.AGGREGATE idx shoes ADDSCORES LOAD * APPLY sqrt(50-@n) AS root SORTBY 2 @n ASC MAX 50",
    f"FT.HYBRID idx SEARCH green VSIM @v $q {VECTOR}",
    f"FT.HYBRID idx SEARCH green VSIM @v $q EXPLAINSCORE {VECTOR}",
    "FT.PROFILE idx SEARCH QUERY quick WITHSCORES",
    "FT.INFO idx",
    "FT.TAGVALS idx g",
    "FT.SPELLCHECK idx 'red shoos rein'",
    "TS.QUERYINDEX kind=raw",
    "TS.QUERYLABELS VALUES parity",
    "TS.MGET LATEST WITHLABELS FILTER kind=(raw,sum)",
    "TS.MRANGE - + FILTER kind=raw GROUPBY parity REDUCE sum",
    "TS.MREVRANGE - + LATEST AGGREGATION avg 2 FILTER kind=(raw,sum)",
]


def call(node, line):
    return ask(node, *shlex.split(line))


def must(node, *lines):
    with node.client() as client:
        return [client.must(*shlex.split(line)) for line in lines][-1]


def tag(number):
    """Every third key is in one of the lowest eight slots."""
    return migration_kit.key(number % 8 if number % 3 == 0 else number * 5431 % 16384, number)


def load(primaries):
    """Each primary runs the writes for its own slots, and redirects the others."""
    must(primaries[-1], f"{CREATE} v VECTOR FLAT 6 TYPE FLOAT32 DIM 2 DISTANCE_METRIC L2")
    writes = []
    for n in range(DOCUMENTS):
        text = " ".join(word for position, word in enumerate(WORDS) if n >> position & 1)
        writes.append(("HSET", f"d:{tag(n)}", "t", text, "g", f"g{n % 5}", "n", n, "v", vector(n, n % 7)))
    for n in range(12):
        raw, total = f"raw{n % 2}:{tag(n)}", f"sum:{tag(n)}"
        writes += [("TS.CREATE", raw, "LABELS", "kind", "raw", "parity", n % 2), ("TS.CREATE", total, "LABELS", "kind", "sum"),
                   ("TS.CREATERULE", raw, total, "AGGREGATION", "sum", 10), ("TS.MADD", raw, 1, n, raw, 12, 0.1 * n)]
    for node in primaries:
        with node.client() as client:
            assert all(reply.startswith(b"MOVED") for reply in client.pipeline(writes) if isinstance(reply, ErrorReply))


def answers(node, resp=2):
    """The replies to all queries, without times and sizes."""
    stable = {"FT.HYBRID": lambda reply: entries(reply)["results"], "FT.INFO": lambda reply: entries(reply)["num_docs"],
              "FT.PROFILE": lambda reply: reply[0 if resp == 2 else b"Results"]}
    with node.client(resp) as client:
        client.must("CONFIG", "SET", "search-timeout", 0)
        replies = {line: stable.get(line.split()[0], nonempty)(client.must(*shlex.split(line))) for line in QUERIES}
        pages = [client.must(*"FT.AGGREGATE idx * LOAD 1 t WITHCURSOR COUNT 50".split())]
        while pages[-1][1]:
            pages.append(client.must("FT.CURSOR", "READ", "idx", pages[-1][1]))
    return {**replies, "pages": [page for page, _ in pages]}


def nonempty(reply):
    assert len(reply) > 0
    return reply


@pytest.fixture
def single(clusters):
    server = clusters.single()
    load([server])
    return server


def query_during(change, nodes, single):
    """While `change` runs, each reply is exact, or an error that asks for a retry."""
    expected, exact, refused = call(single, SCORED), 0, 0
    with ThreadPoolExecutor() as pool:
        running = pool.submit(change)
        while not running.done() or not exact:
            reply = call(nodes[(exact + refused) % len(nodes)], f"{SCORED} TIMEOUT 0")
            if isinstance(reply, ErrorReply):
                assert reply.startswith((b"TRYAGAIN", b"CLUSTERDOWN")), reply
                refused += 1
            else:
                assert reply == expected
                exact += 1
        running.result()
    wait_until(lambda: agree(nodes), 20, "the nodes to agree")


def test_every_node_answers_like_a_single_server_also_during_migrations(clusters, single):
    nodes = source, target, third = form(clusters, ["s1", "s2", "s3"])
    load(nodes)
    expected = answers(single)
    assert [answers(node) for node in nodes] == [expected] * 3
    assert answers(target, 3) == answers(single, 3)

    migration_kit.start_and_hold(REDIS, source, target)
    assert answers(third) == answers(target) == expected

    def hand_off():
        migration_kit.prevent_pause(source, False)
        migration_kit.finish(REDIS, source, target)

    query_during(hand_off, nodes, single)
    must(third, f"CLUSTER SETSLOT 0 IMPORTING {node_id(target)}")
    must(target, f"CLUSTER SETSLOT 0 MIGRATING {node_id(third)}", f"MIGRATE 127.0.0.1 {third.port} d:{tag(0)} 0 60000")
    assert answers(source) == answers(third) == expected
    assert ask(target, "MIGRATE", "127.0.0.1", third.port, "", 0, 60000, "KEYS", *call(target, "CLUSTER GETKEYSINSLOT 0 100")) == b"OK"
    for node in (third, target):
        must(node, f"CLUSTER SETSLOT 0 NODE {node_id(third)}")
    query_during(lambda: reshard(nodes, target, source, 10), nodes, single)
    assert answers(third) == expected
    must(third, "FT.DROPINDEX idx DD")


def test_replicas_answer_and_queries_survive_a_failover_and_a_new_node(clusters, single):
    *primaries, replica = nodes = form(clusters, "sss", replicas=[("s", 0)])
    load(primaries)
    up_to_date(primaries[0])
    expected = answers(single)
    assert answers(replica) == expected
    query_during(lambda: fail_over(nodes, replica), nodes, single)
    must(primaries[1], "FT.ALIASADD live idx")

    new = clusters.node()
    must(new, *(f"CLUSTER MEET 127.0.0.1 {node.port}" for node in nodes))
    nodes.append(new)
    wait_until(lambda: know_each_other(nodes) and is_ok(new) and call(new, "FT.ALIASLIST idx") == [b"live"], 20, "the definitions")
    query_during(lambda: migration_kit.migrate(REDIS, replica, new), nodes, single)
    assert answers(new) == answers(primaries[0]) == expected

    remaining = DOCUMENTS - len(call(replica, "KEYS d:*"))
    must(replica, "FLUSHALL")
    wait_until(lambda: all(call(node, "FT.SEARCH live * LIMIT 0 0") == [remaining] for node in nodes), 20, "the other documents")
    for node in (new, *primaries[1:]):
        must(node, "FLUSHDB")
    wait_until(lambda: all(call(node, "FT._LIST") == [] for node in nodes), 20, "the last flush to drop the index everywhere")


def test_a_change_on_any_primary_is_on_all_when_it_returns(clusters):
    nodes = first, second, third = form(clusters, "sss")
    load(nodes)
    must(second, "FT.ALIASADD live idx", "FT.ALTER live SCHEMA ADD extra TAG", "FT.SYNUPDATE idx colors red crimson")
    assert must(third, "FT.DICTADD slang gr8 l8r", "FT.DICTADD slang b4", "FT.DICTDEL slang l8r other") == 1
    for node in nodes:
        assert call(node, "FT.SEARCH live 'crimson -@extra:{x}' LIMIT 0 0") == [DOCUMENTS // 2]
        assert call(node, "FT.DICTDUMP slang") == [b"b4", b"gr8"]
    must(second, "CONFIG SET search-default-dialect 2")
    assert call(second, f"FT.SEARCH idx '*=>[KNN 3 @v $q]' {VECTOR}")[0] == 3
    with second.client() as client:
        refused, changed = client.transaction([("FT.SEARCH", "idx", "*"), ("FT.ALIASDEL", "live")])
        assert b"not allowed in MULTI" in refused and changed == b"OK"
    wait_until(lambda: call(third, "FT.ALIASLIST idx") == [], 20, "the change of the transaction")
    must(third, "FT.DROPINDEX idx DD")
    assert [(call(node, "FT._LIST"), call(node, "KEYS d:*")) for node in nodes] == [([], [])] * 3

    with redis.RedisCluster("127.0.0.1", first.port) as client:
        assert set(client.execute_command(*CREATE.split(), target_nodes=client.PRIMARIES).values()) == {b"OK"}
        assert b"already exists" in call(first, CREATE)
        for n in range(10):
            client.hset(f"d:{n}", "t", "red")
        assert client.ft("idx").search("red").total == 10
        assert len(client.ts().mrange(0, 20, ["kind=raw"])) == len(client.ts().mget(["kind=raw"])) == 12
        client.flushall()
        must(second, CREATE)


@pytest.mark.parametrize("storage", [("--appendonly", "yes"), ("--save", "3600 1")], ids=["aof", "snapshot"])
def test_a_node_that_was_down_catches_up_and_revives_nothing(clusters, storage):
    *rest, absent = nodes = form(clusters, "sss", [*storage, "--cluster-require-full-coverage", "no"])
    must(absent, CREATE, "FT.ALIASADD live idx", "FT.DICTADD slang gr8")
    name = node_id(absent)
    shut_down(absent)
    detect_failures(rest)
    assert f"needs cluster node 127.0.0.1:{absent.port}" in call(rest[0], "FT.SEARCH idx *").decode()
    wait_until(lambda: all("fail" in flags(node, name).split(",") for node in rest), 20, "the failure to be detected")
    stop_detecting_failures(rest)
    wait_until(lambda: call(rest[1], "FT.CREATE next SCHEMA t TEXT") == b"OK", 20, "a change without the node")
    must(rest[1], "FT.ALIASUPDATE live next", "FT.DROPINDEX idx", "FT.DICTDEL slang gr8")
    for node in rest:
        shut_down(node)
    for node in nodes:
        node.start()
    configure(nodes, "cluster-node-timeout", 2000)  # a failure is only forgotten after twice that time
    wait_until(lambda: call(absent, "FT.ALIASLIST next") == [b"live"] and call(absent, "FT.DICTDUMP slang") == [], 20, "the changes")
    assert [call(node, "FT._LIST") for node in nodes] == [[b"next"]] * 3


def test_a_removed_node_brings_no_definitions_back(clusters):
    nodes = form(clusters, "ss")
    load(nodes)
    spare = clusters.node(extra=["--appendonly", "yes"])

    def join():
        must(spare, *(f"CLUSTER MEET 127.0.0.1 {node.port}" for node in nodes))
        wait_until(lambda: call(spare, "FT.SEARCH idx * LIMIT 0 0") == [DOCUMENTS], 20, "the new node to answer")

    join()
    must(spare, "CLUSTER RESET")
    wait_until(lambda: call(spare, "FT._LIST") == [], 20, "the reset to drop the index")
    must(nodes[0], "FT.ALIASADD live idx")  # the others have not forgotten it
    shut_down(spare)
    spare.start()
    assert b"not found" in call(spare, "FT.DROPINDEX idx DD")
    join()


def test_a_query_stops_retrying_when_its_index_is_dropped(clusters):
    first, second = form(clusters, "ss")

    def reports_the_drop():
        must(second, CREATE, "FLUSHALL")  # usually, the other node learns of this while its query is retrying
        return call(first, SCORED).startswith(b"SEARCH_INDEX_DROPPED_BG")

    wait_until(reports_the_drop, 20, "a query to notice the drop")


def test_a_temporary_index_expires_on_all_nodes_with_its_documents(clusters):
    nodes = form(clusters, "ss")
    must(nodes[1], f"HSET {migration_kit.key(migration_kit.OTHER)} t red", "FT.CREATE idx TEMPORARY 1 SCHEMA t TEXT")
    wait_until(lambda: all((call(node, "FT._LIST"), call(node, "DBSIZE")) == ([], 0) for node in nodes), 20, "the index to expire")


def test_a_stalled_node_gives_an_error_while_other_requests_run(clusters):
    first, stalled = nodes = form(clusters, "ss")
    load(nodes)
    stalled.suspend()
    try:
        with ThreadPoolExecutor() as pool:
            waiting = pool.submit(call, first, SCORED)
            assert call(first, f"HGET d:{tag(0)} n") == b"0"
            assert waiting.result().startswith(b"CLUSTERDOWN")
    finally:
        stalled.process.send_signal(signal.SIGCONT)
    wait_until(lambda: call(first, "FT.SEARCH idx * LIMIT 0 0") == [DOCUMENTS], 20, "the node to answer")


def test_permissions_apply_to_remote_results_over_tls(tls_everywhere, clusters, single):
    nodes = form(clusters, "ss")
    for number, node in enumerate(nodes):
        must(node, f"CONFIG SET requirepass secret{number}")
        node.login = [f"secret{number}"]
    load(nodes)
    assert answers(nodes[0]) == answers(single)
    must(nodes[1], "ACL SETUSER odd on >pass +@all ~raw1:*")
    assert b"only for connections between" in call(nodes[1], "FT._NODE 1 SUMMARY ''")
    assert call(nodes[1], f"AUTH 'internal query' {'x' * 40}").startswith(b"WRONGPASS")
    with nodes[1].client() as client:
        client.must("AUTH", "odd", "pass")
        assert client.must("TS.QUERYINDEX", "kind=raw") == call(single, "TS.QUERYINDEX parity=1")
        assert client.must("TS.MGET", "FILTER", "parity=1") == call(single, "TS.MGET FILTER parity=1")
        must(nodes[0], f"TS.CREATE {tag(0)} LABELS kind remote")
        assert b"permission" in client.call("TS.MGET", "FILTER", "kind=remote")
        for line in ["FT.SEARCH idx *", "FT.DROPINDEX idx", "FT.CREATE all SCHEMA t TEXT", "FT._MERGE 1 x"]:
            assert client.call(*line.split()).startswith(b"NOPERM"), line
        client.must(*"FT.CREATE own PREFIX 1 raw1: SCHEMA t TEXT".split())


def test_a_lossless_cluster_answers_during_a_migration(clusters, single):
    nodes = lossless_cluster(clusters, primaries=2, replicas=1)
    load(nodes[:2])
    query_during(lambda: migration_kit.migrate(REDIS, *nodes[:2]), nodes, single)
    assert answers(nodes[0]) == answers(nodes[3]) == answers(single)


def test_a_mixed_cluster_serves_only_indexes_of_one_slot(clusters):
    ours, _ = form(clusters, "sr")
    for line in (CREATE, "TS.MGET FILTER kind=raw"):
        assert b"Redis, Valkey or older Slotwise node" in call(ours, line)
    name = migration_kit.key(1)
    assert must(ours, f"FT.CREATE {name} PREFIX 1 {name} SCHEMA t TEXT", f"HSET {name}1 t red", f"FT.SEARCH {name} red LIMIT 0 0") == [1]


@pytest.mark.parametrize("option, drop", [("", "FT.DROPINDEX idx DD"), ("TEMPORARY 3600", "FT.DROPINDEX idx"), ("TEMPORARY 1", None)],
                         ids=["dropped", "temporary", "expired"])
def test_every_primary_deletes_a_large_index_in_batches(clusters, option, drop):
    nodes = form(clusters, "ss", replicas=[("s", 0), ("s", 1)])
    primaries, replicas = nodes[:2], nodes[2:]
    for node, slot in zip(primaries, (0, 16383), strict=True):
        prefix = migration_kit.key(slot)
        must(node, f"SET {prefix} kept", f"""EVAL "for i = 1, 11000 do redis.call('HSET', KEYS[1] .. i, 'n', i) end" 1 d:{prefix}""")
    must(nodes[1], f"FT.CREATE idx PREFIX 1 d: {option} SCHEMA n NUMERIC")
    wait_until(lambda: call(nodes[0], "FT.SEARCH idx * LIMIT 0 0") == [22_000], 60, "the backfills")
    if drop:
        wait_until(lambda: all(b"docs_in_indexes:11000" in call(node, "INFO search") for node in primaries), 30, "the published sizes")
        must(nodes[1], drop)
        assert [call(node, "DBSIZE") for node in primaries] == [1, 1]
    wait_until(lambda: all((call(node, "DBSIZE"), call(node, "FT._LIST")) == (1, []) for node in nodes), 60, "the deletions")
    for replica in replicas:
        assert int(call(replica, "INFO commandstats").split(b"cmdstat_exec:calls=")[1].split(b",")[0]) > 10
