"""The replies of FT.SEARCH and of the commands that define and describe indexes. The query language has unit tests in src/types/search/value."""

import signal

import pytest
import support
from process_kit import terminate
from search_kit import CREATE, count, entries, error, fill, found, info, run, vector


@pytest.mark.shards(1, 4)
def test_search_sorts_pages_and_returns_fields(server, client):
    fill(client, 5)
    run(client, CREATE, "HSET d:none g g1", "HSET other g g1", "SET d:string x")
    assert run(client, "FT.SEARCH idx '@n:[3 3]'") == [1, b"d:3", [b"t", b"red green", b"g", b"g0", b"n", b"3"]]
    assert run(client, "FT.SEARCH idx @g:{g1} SORTBY n DESC NOCONTENT") == [3, b"d:4", b"d:1", b"d:none"]
    assert run(client, "FT.SEARCH idx * SORTBY n LIMIT 2 1 WITHSORTKEYS RETURN 5 g AS tag absent n") == [
        6, b"d:2", b"#2", [b"n", b"2", b"tag", b"g2"]]
    assert run(client, "FT.SEARCH idx * FILTER n (1 3 INKEYS 2 d:1 d:3 RETURN 0") == [1, b"d:3"]
    assert run(client, "FT.SEARCH idx $w PARAMS 2 w runs DIALECT 2 RETURN 1 t HIGHLIGHT TAGS [ ]") == [1, b"d:4", [b"t", b"[running]"]]
    assert run(client, "FT.SEARCH idx * FILTER n '' '' NOCONTENT") == [1, b"d:0"]
    assert run(client, "FT.SEARCH idx runs VERBATIM") == [0]
    with server.client(resp=3) as modern:
        assert run(modern, "FT.SEARCH idx running WITHSCORES SCORER DOCSCORE WITHPAYLOADS RETURN 1 n") == {
            b"attributes": [], b"total_results": 1, b"format": b"STRING", b"warning": [],
            b"results": [{b"id": b"d:4", b"score": 1.0, b"payload": None, b"extra_attributes": {b"n": b"4"}, b"values": []}]}


@pytest.mark.shards(1)
@pytest.mark.parametrize("numbers", [range(30_000), range(30_000, 0, -1)], ids=["ascending", "descending"])
def test_the_first_page_of_a_list_of_tags_is_the_start_of_its_whole_ranking(client, numbers):
    run(client, CREATE)
    client.pipeline([("HSET", f"d:{n}", "g", "aabbbcd"[n % 7], "t", "word " * (1 + n * 7919 % 97)) for n in numbers])
    run(client, "HSET d:both g a,c t 'word word word'", "HSET d:15000 g c t ''")
    query = "FT.SEARCH idx @g:{a|b|c} NOCONTENT WITHSCORES TIMEOUT 0 LIMIT 0"
    ranking = run(client, f"{query} 30000")
    assert ranking[1] == b"d:both"
    for limit in (1, 10, 500):
        assert run(client, f"{query} {limit}") == ranking[:1 + 2 * limit]


def test_a_decimal_number_or_a_parameter_is_one_term(client):
    run(client, "FT.CREATE idx SCHEMA t TEXT")
    texts = {"escaped": r"1\.2", "plain": "version 1.2", "apart": "2 cats 1 dog", "negative": r"\-1\.2", "mail": r"me\@home 1\.2e\+3"}
    client.pipeline([("HSET", key, "t", text) for key, text in texts.items()])

    def found(*query):
        return sorted(client.must("FT.SEARCH", "idx", *query, "NOCONTENT", "TIMEOUT", 0)[1:])

    for dialect in (1, 2):
        assert found("1.2", "DIALECT", dialect) == found("@t:1.2.", "DIALECT", dialect) == [b"escaped", b"plain"]
        assert found("version 1.2", "SLOP", 0, "INORDER", "DIALECT", dialect) == [b"plain"]
    assert found("-1.2", "DIALECT", 2) == [b"negative"]
    assert found("$p", "PARAMS", 2, "p", "1.2", "DIALECT", 2) == [b"escaped"]
    assert found("$p 1.2e+3", "PARAMS", 2, "p", "me@home", "DIALECT", 2) == [b"mail"]


def test_suggestions_ignore_the_case_of_dotted_i_and_final_sigma(client):
    for text, prefix in (("İstanbul", "ist"), ("ΝΕΑΝΊΑΣ", "νεανίας")):
        client.must("FT.SUGADD", "s", text, 1)
        assert client.must("FT.SUGGET", "s", prefix) == [text.encode()]


def test_a_geoshape_field_may_be_sortable(client):
    run(client, "FT.CREATE idx SCHEMA s GEOSHAPE FLAT SORTABLE", "HSET a s 'POINT(2 2)'", "HSET b s 'POINT(1 1)'")
    within = "'@s:[WITHIN $p]' PARAMS 2 p 'POLYGON((0 0, 0 3, 3 3, 3 0, 0 0))' DIALECT 3"
    assert run(client, f"FT.SEARCH idx {within} SORTBY s NOCONTENT") == [2, b"b", b"a"]


def test_json_documents_are_indexed_and_returned_by_path(server, client):
    text = b'{"name":"Ada \\"L\\"","tags":["a","b"],"ok":true,"none":null,"v":[1,2]}'
    run(client, "FT.CREATE idx ON JSON SCHEMA $.name AS name TEXT $.tags[*] AS tags TAG $.ok AS ok TAG $.none AS none NUMERIC "
        "$.v AS v VECTOR FLAT 6 TYPE FLOAT32 DIM 2 DISTANCE_METRIC L2")
    client.must("JSON.SET", "k", "$", text)
    assert run(client, "FT.SEARCH idx '@tags:{B} @ok:{true} ada'") == [1, b"k", [b"$", text]]
    assert run(client, "FT.SEARCH idx * RETURN 4 name ok tags $.v")[2] == [b"name", b'Ada "L"', b"ok", b"1", b"tags", b"a", b"$.v", b"[1,2]"]
    assert run(client, "FT.SEARCH idx * RETURN 1 tags DIALECT 3")[2] == [b"tags", b'["a","b"]']
    nearest = client.must("FT.SEARCH", "idx", "*=>[KNN 1 @v $v]", "PARAMS", 2, "v", vector(1, 4), "DIALECT", 2)
    assert nearest == [1, b"k", [b"__v_score", b"4", b"$", text]]
    with server.client(resp=3) as modern:
        assert run(modern, "FT.SEARCH idx * RETURN 1 v FORMAT EXPAND DIALECT 3")[b"results"][0][b"extra_attributes"] == {b"v": [[1, 2]]}
    run(client, "JSON.SET k $.none '{}'")
    assert found(client) == []
    assert entries(info(client)["Index Errors"])["last indexing error key"] == b"k"


def test_results_and_scores_do_not_depend_on_the_shard_count(servers):
    queries = ["red|rain WITHSCORES", "'gre* -coats' WITHSCORES SCORER TFIDF LIMIT 7 30", "%shoos% WITHSCORES EXPLAINSCORE", "* SORTBY g LIMIT 90 20"]
    replies = []
    for shards in ("1", "5"):
        with servers.slotwise("--shards", shards) as server, server.client() as client:
            run(client, CREATE)
            fill(client, 200)
            replies.append([run(client, f"FT.SEARCH idx {query}") for query in queries])
    assert replies[0] == replies[1]
    assert all(len(reply) > 10 for reply in replies[0])


def test_indexes_are_altered_aliased_and_dropped(client):
    run(client, CREATE, "HSET d:1 t boy g A,b extra x", "HSET d:2 n text", "HSET kept t boy")
    run(client, "FT.ALIASADD live idx", "FT.ALTER live SCHEMA ADD extra TAG", "FT.SYNUPDATE idx people boy child")
    assert found(client, "child @extra:{x}", "live") == ["d:1"]
    assert run(client, "FT.SYNDUMP idx") == [b"boy", [b"people"], b"child", [b"people"]]
    assert run(client, "FT.TAGVALS idx g") == [b"a", b"b"]
    assert info(client, "live")["attributes"][2] == [b"identifier", b"n", b"attribute", b"n", b"type", b"NUMERIC", b"SORTABLE", b"UNF"]
    run(client, "FT.CREATE late SKIPINITIALSCAN FILTER '@n > 1' SCHEMA n NUMERIC", "HSET a n 1", "HSET b n 2", "FT.ALIASUPDATE live late")
    assert found(client, index="live") == ["b"]
    assert run(client, "FT.MGET live a b") == [None, [b"n", b"2"]]
    run(client, "FT.DROPINDEX idx DD", "FT.DROPINDEX live")
    assert sorted(client.must("KEYS", "*")) == [b"a", b"b", b"d:2", b"kept"]
    assert run(client, "FT._LIST") == []
    assert error(client, "FT.ALIASDEL live") == "ERR Alias does not exist"


def test_a_temporary_index_expires_with_its_documents(client):
    client.transaction([("HSET", "d:1", "g", "a"), ("FT.CREATE", "idx", "TEMPORARY", 0, "SCHEMA", "g", "TAG")])
    support.wait_until(lambda: run(client, "FT._LIST") == [], 10, "the index to expire")
    assert client.must("DBSIZE") == 0


@pytest.mark.parametrize("drop", ["FT.DROPINDEX cart", "FT.DROPINDEX alias", "FT.DROP cart KEEPDOCS", "FT._DROPINDEXIFX cart _FORCEKEEPDOCS"])
def test_dropping_a_temporary_index_deletes_its_documents(server, client, drop):
    fill(client, 10)
    run(client, "FT.CREATE cart PREFIX 1 d: TEMPORARY 3600 SCHEMA g TAG", "FT.ALIASADD alias cart", "HSET other g a",
        "ACL SETUSER reader on nopass +@all %R~*")
    with server.client() as reader:
        reader.must("AUTH", "reader", "any")
        assert error(reader, drop).startswith("NOPERM")
    assert run(client, drop, "KEYS *") == [b"other"]


def test_explain_and_profile_describe_a_query(client):
    run(client, CREATE, "HSET d:1 t red")
    assert run(client, "FT.EXPLAIN idx red|green VERBATIM") == b"\n".join(run(client, "FT.EXPLAINCLI idx red|green VERBATIM"))
    results, profile = run(client, "FT.PROFILE idx SEARCH QUERY red|green NOCONTENT")
    assert results == [1, b"d:1"]
    assert entries(entries(entries(profile)["Shards"][0])["Iterators profile"])["Type"] == b"UNION"


def test_invalid_requests_get_clear_errors_and_change_nothing(client):
    run(client, CREATE, "FT.CONFIG SET MAXSEARCHRESULTS 50")
    assert run(client, "CONFIG GET search-max-search-results")[1] == b"50"
    before = info(client)["attributes"]
    for line, expected in [
        (CREATE, "SEARCH_INDEX_EXISTS Index already exists"),
        ("FT.INFO other", "SEARCH_INDEX_NOT_FOUND Index not found: other"),
        ("FT.CREATE x SCHEMA a BLOB", "Invalid field type for field `a`"),
        ("FT.CREATE x PREFIX 9 a SCHEMA a TAG", "Bad arguments for PREFIX"),
        ("FT.CREATE x ON JSON SCHEMA $[ TAG", "Invalid JSONPath"),
        ("FT.CREATE x SCHEMA v VECTOR HNSW 4 TYPE FLOAT32 DIM 2", "DISTANCE_METRIC"),
        ("FT.CREATE x SCHEMA v VECTOR FLAT 2 DIM 99999999", "outside acceptable bounds"),
        ("FT.CREATE x SCHEMA " + " ".join(f"f{n} TAG" for n in range(1100)), "limited to 1024 fields"),
        ("FT.ALTER idx SCHEMA ADD new TAG t TAG", "Duplicate field"),
        ("FT.DROPINDEX idx NOW", "Unknown argument `NOW`"),
        ("FT.SEARCH idx (", "Syntax error"),
        ("FT.SEARCH idx * LIMIT 0 51", "LIMIT exceeds maximum of 50"),
        ("FT.SEARCH idx * SORTBY other", "Property `other` not loaded nor in schema"),
        ("FT.SEARCH idx * PARAMS 4 a 1 a 2", "Duplicate parameter `a`"),
        ("FT.SEARCH idx * DIALECT 9", "DIALECT requires"),
        ("FT.TAGVALS idx t", "Not a tag field"),
    ]:
        assert expected in error(client, line), line
    assert (run(client, "FT._LIST"), info(client)["attributes"]) == ([b"idx"], before)
    client.must("SELECT", 1)
    assert "db != 0" in error(client, "FT.CREATE x SCHEMA a TAG")
    assert "Index not found" in error(client, "FT.SEARCH idx *")


@pytest.mark.shards(1, 2)
def test_a_user_needs_access_to_all_keys_that_an_index_can_cover(server, client):
    run(client, CREATE, "FT.CREATE private PREFIX 2 d: p: SCHEMA t TEXT", "HSET d:1 t red", "ACL SETUSER reader on nopass +@all %R~d:* ~p:")
    with server.client() as reader:
        reader.must("AUTH", "reader", "any")
        assert (count(reader), run(reader, "FT._LIST")) == (1, [b"idx"])
        for line in ["FT.SEARCH private *", "FT.INFO private", "FT.DROPINDEX private", "FT.ALIASADD a private", "FT.DROPINDEX idx DD",
                     "FT.DROP idx", "FT.CREATE x SCHEMA t TEXT", "FT.CREATE x PREFIX 1 d: TEMPORARY 1 SCHEMA t TEXT"]:
            words = line.split()
            in_script = reader.call("EVAL", "return redis.pcall(unpack(ARGV))", 0, *words)
            assert all(reply.startswith(b"NOPERM") for reply in [reader.call(*words), *reader.transaction([words]), in_script]), line
        run(reader, "FT.DROPINDEX idx")
    assert found(client, index="private") == ["d:1"]


@pytest.mark.shards(1, 4)
def test_add_creates_updates_and_replaces_a_hash(client):
    run(client, "FT.CREATE idx SCORE_FIELD s LANGUAGE_FIELD l PAYLOAD_FIELD p SCHEMA t TEXT",
        "FT.ADD idx k 0.5 PAYLOAD data LANGUAGE german FIELDS t Katzen", "FT.ADD idx k 0.25 REPLACE PARTIAL NOCREATE FIELDS n 1")
    assert run(client, "FT.SEARCH idx Katze LANGUAGE german SCORER DOCSCORE WITHSCORES WITHPAYLOADS") == [
        1, b"k", b"0.25", b"data", [b"t", b"Katzen", b"n", b"1"]]
    assert run(client, "FT.ADD idx k 1 REPLACE FIELDS t dogs", "HGETALL k") == [b"s", b"1", b"t", b"dogs"]
    assert (found(client, "dog"), found(client, "Katzen")) == (["k"], [])


def test_a_refused_add_changes_nothing(client):
    run(client, CREATE, "FT.CREATE json ON JSON SCHEMA $.t TEXT", "FT.ADD idx d:1 1.0 LANGUAGE english FIELDS t red", "SET d:string x")
    for arguments, message in {
        "idx d:1 1 FIELDS t x": "already exists",
        "idx d:2 1 REPLACE NOCREATE FIELDS t x": "does not exist",
        "idx d:string 1 REPLACE FIELDS t x": "WRONGTYPE",
        "idx d:1 2 REPLACE FIELDS t x": "between 0 and 1",
        "idx d:1 1 REPLACE NOSAVE FIELDS t x": "not supported",
        "idx d:1 1 REPLACE FIELDS t": "pairs",
        "idx d:1 1 REPLACE NOCREATE FIELDS": "pairs",
        "idx d:1 1 REPLACE PARTIAL NOCREATE": "No field list",
        "json d:2 1 FIELDS t x": "ON HASH",
        "absent d:2 1 FIELDS t x": "not found",
    }.items():
        assert message in error(client, f"FT.ADD {arguments}"), arguments
    assert [run(client, line) for line in ("HGETALL d:1", "GET d:string", "DBSIZE")] == [[b"t", b"red"], b"x", 2]


def test_added_documents_are_replayed_from_the_aof(servers):
    server = servers.slotwise("--appendonly", "yes").start()
    with server.client() as client:
        run(client, CREATE, "FT.ADD idx d:1 1 FIELDS n 1", "FT.ADD idx d:1 1 REPLACE FIELDS t red",
            "MULTI", "FT.ADD idx d:1 1 REPLACE PARTIAL FIELDS g a", "EXEC")
    terminate(server, signal.SIGKILL)
    with server.start().client() as client:
        assert run(client, "FT.SEARCH idx red") == [1, b"d:1", [b"t", b"red", b"g", b"a"]]


@pytest.mark.shards(1, 4)
def test_add_gives_an_index_the_fields_for_its_score_language_and_payload(servers):
    server = servers.slotwise("--appendonly", "yes", "--repl-diskless-sync-delay", "0").start()
    replica = servers.slotwise("--replicaof", f"127.0.0.1 {server.port}").start()
    search = "FT.SEARCH idx Katze LANGUAGE german SCORER DOCSCORE WITHSCORES WITHPAYLOADS"
    expected = [1, b"d:1", b"0.5", b"data", [b"t", b"Katzen"]]
    with server.client() as client, replica.client() as follower:
        assert run(client, CREATE, "WAIT 1 30000") == 1
        assert run(client, "FT.ADD idx d:1 0.5 PAYLOAD data LANGUAGE german FIELDS t Katzen", "WAIT 1 30000") == 1
        assert run(client, "HMGET d:1 __score __payload __language") == [b"0.5", b"data", b"german"]
        assert run(client, search) == run(follower, search) == expected
    terminate(server, signal.SIGKILL)
    with server.start().client() as client:
        assert run(client, search) == expected


@pytest.mark.shards(1, 4)
def test_info_search_counts_the_requests_just_before_it(client):
    run(client, CREATE, "HSET d:1 n 1", "HSET d:2 n 2", "HSET d:3 n many", "FT.EXPLAIN idx * DIALECT 2")
    _, cursor = run(client, "FT.AGGREGATE idx * WITHCURSOR COUNT 1 DIALECT 3")
    run(client, f"FT.CURSOR READ idx {cursor}")
    expected = {"total_num_docs_in_indexes:2", "errors_for_index_with_max_failures:1", "total_queries_processed:1",
                "total_query_commands:2", "dialect_2:0", "dialect_3:1", "fields_tag:Tag=1,IndexErrors=0"}

    def lines():
        return {line.removeprefix("search_") for line in run(client, "INFO search").decode().splitlines()}

    assert expected <= lines()
    run(client, "FT.DROPINDEX idx")
    assert "number_of_indexes:0" in lines()


def test_the_next_query_obeys_a_new_memory_limit(client):
    run(client, CREATE, "HSET d:1 n 1", "CONFIG SET search-on-oom fail maxmemory 1")
    assert "memory" in error(client, "FT.SEARCH idx *")
    assert run(client, "CONFIG SET maxmemory 0", "FT.SEARCH idx * NOCONTENT") == [1, b"d:1"]


def test_errors_name_the_malformed_argument(client):
    run(client, "FT.CREATE idx ON JSON SCHEMA $.n AS n NUMERIC $.p AS p GEO")
    for line, message in {
        "FT.SEARCH idx * GEOFILTER p 0 north 1 km": "<lat>",
        "FT.SEARCH idx * FILTER n '' 1 DIALECT 2": "cannot be empty",
        "FT.SEARCH idx * FILTER n 1": "FILTER requires 3 arguments",
        "FT.SEARCH idx * FILTER p 1 2 DIALECT 2": "not a numeric field",
        "FT.CONFIG SET BM25STD_TANH_FACTOR 0": "BM25STD_TANH_FACTOR must be between 1 and 10000",
        "FT.CONFIG SET ON_OOM never": "Use one of: return, fail, ignore",
    }.items():
        assert message in error(client, line), line
    for value, message in {"true": b"Boolean type", "[1,true]": b"only contain numeric", "{}": b"Object type"}.items():
        client.must("JSON.SET", "k", "$", f'{{"n":{value}}}')
        assert message.decode() in str(run(client, "FT.INFO idx")), value


def test_add_with_a_condition_replaces_only_if_it_holds(client):
    run(client, CREATE, "FT.ADD idx d:1 1 IF @n>5 FIELDS n 1")
    conditions = {"@n>5": b"NOADD", "@t!=1": b"NOADD", "!exists(@t)": b"OK", "@n==2||@t": b"OK"}
    assert {text: run(client, f"FT.ADD idx d:1 1 REPLACE IF {text} FIELDS n 2") for text in conditions} == conditions


@pytest.mark.shards(1, 4)
def test_each_invalid_write_counts_as_an_indexing_failure(client):
    run(client, CREATE, *(f"HSET d:{n % 4} n invalid{n}" for n in range(20)))
    assert info(client)["hash_indexing_failures"] == 20


def test_empty_values_match_fuzzy_terms_and_are_highlighted(client):
    run(client, "FT.CREATE idx SCHEMA t TEXT INDEXEMPTY g TAG", "HSET a t ''", r"HSET b t '\-205'")
    assert [found(client, query) for query in ("%x%", "%xy%", "-20*")] == [["a"], [], ["b"]]
    assert run(client, "FT.SEARCH idx '@t:$p | @g:{$p}' PARAMS 2 p '' HIGHLIGHT DIALECT 2") == [1, b"a", [b"t", b"<b></b>"]]


def test_named_properties_precede_load_all_and_max_replaces_an_earlier_limit(client):
    run(client, CREATE, "HSET d:1 t a n 1", "HSET d:2 t b n 2")
    assert run(client, "FT.AGGREGATE idx * LOAD * LIMIT 0 2 SORTBY 2 @n DESC MAX 1") == [2, [b"n", b"2", b"t", b"b"]]
