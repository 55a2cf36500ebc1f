"""FT.AGGREGATE, its cursors, and FT.HYBRID."""

import random
import statistics

import pytest
from search_kit import entries, vector
from support import ErrorReply, wait_until

SCHEMA = "city TAG kind TAG SORTABLE price NUMERIC note TEXT v VECTOR FLAT 6 TYPE FLOAT32 DIM 1 DISTANCE_METRIC L2"
CITIES = ["Oslo", "Rome", "Lima"]


def fill(client, count=30):
    client.must("FT.CREATE", "sales", "PREFIX", 1, "sale:", "SCHEMA", *SCHEMA.split())
    client.pipeline([("HSET", f"sale:{n}", "city", CITIES[n % 3], "kind", "Retail", "price", n, "note", "gift wrap" if n % 10 == 0 else "plain",
                      "v", vector(n), "extra", "a,b") for n in range(count)])
    return client


@pytest.fixture
def sales(client):
    return fill(client)


def near(position):
    return "PARAMS", 2, "v", vector(position)


def aggregate(client, pipeline, *more, query="*"):
    return [entries(row) for row in client.must("FT.AGGREGATE", "sales", query, "TIMEOUT", 0, *pipeline.split(), *more)[1:]]


def column(rows, name):
    return [float(row[name]) for row in rows]


def hybrid(client, clauses):
    reply = entries(client.must("FT.HYBRID", "sales", *clauses.split(), *near(10.25), "TIMEOUT", 0))
    return [entries(row) for row in reply["results"]]


@pytest.mark.shards(1, 4)
def test_each_reducer(sales):
    prices = range(0, 30, 3)
    for reducer, expected in {
        "COUNT 0": b"10", "SUM 1 @price": b"135", "AVG 1 @price": b"13.5", "MIN 1 @price": b"0", "MAX 1 @price": b"27",
        "STDDEV 1 @price": b"%.12g" % statistics.stdev(prices), "QUANTILE 2 @price 0.5": b"12", "COUNT_DISTINCT 1 @note": b"2",
        "COUNT_DISTINCTISH 1 @price": b"10", "TOLIST 1 @note": [b"gift wrap", b"plain"], "FIRST_VALUE 4 @__key BY @price DESC": b"sale:27",
        "RANDOM_SAMPLE 2 @city 2": [b"Oslo", b"Oslo"],
        "COLLECT 10 FIELDS 1 @price SORTBY 2 @price DESC LIMIT 1 2": [[b"price", b"24"], [b"price", b"21"]],
    }.items():
        assert aggregate(sales, f"GROUPBY 1 @city REDUCE {reducer} AS r FILTER @city=='Oslo'") == [{"city": b"Oslo", "r": expected}], reducer


def test_replies_in_both_protocols(server, sales):
    request = "FT.AGGREGATE sales * GROUPBY 1 @city REDUCE MAX 1 @price SORTBY 1 @city MAX 1".split()
    assert sales.must(*request) == [3, [b"city", b"Lima", b"__generated_aliasmaxprice", b"29"]]
    with server.client(resp=3) as client:
        row = {b"extra_attributes": {b"city": b"Lima", b"__generated_aliasmaxprice": b"29"}, b"values": []}
        reply = {b"attributes": [], b"format": b"STRING", b"results": [row], b"total_results": 3, b"warning": []}
        assert client.must(*request) == reply
        assert client.must(*request, "WITHCURSOR") == [reply, 0]


@pytest.mark.shards(4)
def test_an_aggregation_in_a_transaction_a_script_and_a_profile(sales):
    request = "* GROUPBY 0 REDUCE SUM 1 @price AS sum".split()
    expected = [1, [b"sum", b"535"]]
    assert sales.transaction([("HSET", "sale:new", "price", 100), ("FT.AGGREGATE", "sales", *request)]) == [1, expected]
    assert sales.must("EVAL", "return redis.call(unpack(ARGV))", 0, "FT.AGGREGATE", "sales", *request) == expected
    assert sales.must("FT.PROFILE", "sales", "AGGREGATE", "QUERY", *request)[0] == expected


def test_where_properties_come_from(sales):
    assert aggregate(sales, "LOAD 5 @__key @extra AS e absent LIMIT 10 1") == [{"__key": b"sale:10", "e": b"a,b"}]
    assert aggregate(sales, "GROUPBY 1 @kind") == [{"kind": b"retail"}]
    assert aggregate(sales, "LOAD 2 kind absent GROUPBY 2 @kind @absent") == [{"kind": b"Retail", "absent": None}]
    assert aggregate(sales, "LOAD * APPLY split(@extra) AS e GROUPBY 1 @e") == [{"e": b"a"}, {"e": b"b"}]
    assert aggregate(sales, "LOAD * APPLY -1 AS price LIMIT 0 1") == [{**entries(sales.must("HGETALL", "sale:0")), "price": b"-1"}]
    assert aggregate(sales, "APPLY matched_terms() AS t LIMIT 0 2", query="wrap|plain|gift") == [{"t": [b"wrap", b"gift"]}, {"t": [b"plain"]}]
    sales.must("FT.CREATE", "json", "ON", "JSON", "SCHEMA", "$.n", "AS", "n", "NUMERIC")
    sales.must("JSON.SET", "j", "$", '{"n":2,"a":{"b":1.5}}')
    assert sales.must(*"FT.AGGREGATE json * LOAD 3 $.a.b AS b APPLY @n*@b AS p".split()) == [1, [b"b", b"1.5", b"n", b"2", b"p", b"3"]]


@pytest.mark.shards(1, 4)
def test_steps_see_the_nearest_documents_and_the_best_score_of_all_shards(sales):
    rows = aggregate(sales, "FILTER @price!=10 DIALECT 2", *near(10.25), query="*=>[KNN 3 @v $v AS d]")
    assert rows == [{"d": b"0.5625", "price": b"11"}, {"d": b"1.5625", "price": b"9"}]
    raw, normalized = (column(aggregate(sales, f"ADDSCORES SCORER {name}", query="gift|plain"), "__score") for name in ("BM25STD", "BM25STD.NORM"))
    assert normalized == pytest.approx([score / max(raw) for score in raw])


def test_results_do_not_depend_on_the_shard_count(servers, seed, size):
    generator, count = random.Random(seed), size(2000, 200_000)
    prices = [("HSET", f"sale:{n}", "price", repr(generator.uniform(-1, 1) * 10 ** generator.randrange(19))) for n in range(count)]
    replies = []
    for shards in 1, 5:
        with servers.slotwise(shards=shards).start().client() as client:
            fill(client, count).pipeline(prices)
            replies.append([aggregate(client, pipeline) for pipeline in (
                "GROUPBY 1 @city REDUCE SUM 1 @price REDUCE STDDEV 1 @price REDUCE FIRST_VALUE 1 @price REDUCE QUANTILE 2 @price 0.9",
                "GROUPBY 0 REDUCE TOLIST 1 @price REDUCE COUNT_DISTINCTISH 1 @price",
                "GROUPBY 1 @price REDUCE COUNT 0 AS n GROUPBY 1 @n REDUCE AVG 1 @price",
                f"LOAD 1 @__key SORTBY 2 @city DESC LIMIT 5 {count}",
            )])
    assert replies[0] == replies[1] and len(replies[0][-1]) == count - 5


def test_bad_requests_name_the_problem(sales):
    for pipeline, message in {
        "SORTBY 1 @extra": b"not loaded nor in pipeline: `extra`",
        "GROUPBY 1 @city FILTER @price": b"not loaded nor in pipeline: `price`", "GROUPBY 9 @city": b"GROUPBY",
        "GROUPBY 2 @city @city": b"more than once", "GROUPBY 0 LOAD *": b"LOAD cannot", "GROUPBY 0 REDUCE MODE 0": b"No such reducer",
        "GROUPBY 0 REDUCE QUANTILE 2 @price 2": b"between 0.0 and 1.0", "APPLY 1+ AS x": b"Syntax error", "LIMIT 0 -1": b"LIMIT",
        "LIMIT 5 0": b"offset", "SIDEWAYS": b"`SIDEWAYS`", "WITHCURSOR COUNT 0": b"COUNT", "FILTER 1 " * 3000: b"Too many steps",
        "APPLY format('%s%s',@city,@city) AS city " * 60: b"Too many bytes",
        f"APPLY split('{'a,' * 1000}') AS a APPLY @a AS b GROUPBY 2 @a @b": b"Too many group updates",
    }.items():
        reply = sales.call("FT.AGGREGATE", "sales", "*", *pipeline.split())
        assert isinstance(reply, ErrorReply) and message in reply, pipeline[:80]


def test_the_memory_limit_fails_the_query_and_is_released(sales):
    sales.must("CONFIG", "SET", "maxmemory", "64mb")
    request = ("FT.AGGREGATE sales * TIMEOUT 0 " + "APPLY format('%s%s',@city,@city) AS city " * 18).split()
    assert b"aggregations and cursors" in sales.call(*request)
    wait_until(lambda: isinstance(sales.call(*request, "LIMIT", 0, 2), list), 20, "the memory to be released")


@pytest.mark.shards(1, 4)
@pytest.mark.parametrize("steps", ["LOAD 1 price", "SORTBY 1 @price MAX 100"])
def test_any_connection_continues_a_cursor(server, sales, steps):
    page, cursor = sales.must(*f"FT.AGGREGATE sales * WITHCURSOR COUNT 4 {steps} FILTER @price>=2".split())
    pages, first = [page[1:]], cursor
    while cursor:
        with server.client() as other:
            page, cursor = other.must("FT.CURSOR", "READ", "sales", cursor, "COUNT", 10)
        pages.append(page[1:])
    assert [len(page) for page in pages] == [4, 10, 10, 4]
    assert [int(row[1]) for page in pages for row in page] == list(range(2, 30))
    assert b"Cursor not found" in sales.call("FT.CURSOR", "READ", "sales", first)


@pytest.mark.shards(1, 4)
def test_a_cursor_loads_documents_page_by_page(sales):
    page, cursor = sales.must(*"FT.AGGREGATE sales * LOAD 1 city SORTBY 1 @price MAX 5 WITHCURSOR COUNT 2".split())
    assert [row[1] for row in page[1:]] == [b"Oslo", b"Rome"]
    sales.pipeline([("DEL", "sale:2"), ("HSET", "sale:3", "city", "Bern", "price", 99)])
    assert sales.must("FT.CURSOR", "READ", "sales", cursor) == [[30, [b"city", b"Bern", b"price", b"99"]], cursor]
    assert sales.must("FT.CURSOR", "READ", "sales", cursor) == [[30, [b"city", b"Rome", b"price", b"4"]], 0]


def test_cursors_are_limited_protected_deleted_and_expired(server, sales):
    request = "FT.AGGREGATE sales * WITHCURSOR COUNT 1".split()
    sales.must(*request, "MAXIDLE", 1)
    wait_until(lambda: entries(entries(sales.must("FT.INFO", "sales"))["cursor_stats"])["index_total"] == 0, 20, "the cursor to expire")
    cursor = [sales.must(*request)[1] for _ in range(128)][0]
    assert isinstance(sales.call(*request), ErrorReply)
    sales.must("ACL", "SETUSER", "guest", "on", "nopass", "+@all", "~other:*")
    with server.client() as guest:
        guest.must("AUTH", "guest", "")
        for action in "READ", "DEL":
            assert guest.call("FT.CURSOR", action, "sales", cursor).startswith(b"NOPERM")
    assert sales.must("FT.CURSOR", "DEL", "sales", cursor) == b"OK"
    assert b"Cursor does not exist" in sales.call("FT.CURSOR", "DEL", "sales", cursor)
    assert sales.must(*request)[1]


@pytest.mark.shards(1, 4)
def test_hybrid_search_fuses_the_rankings_of_all_shards(sales):
    rows = hybrid(sales, "SEARCH gift VSIM @v $v KNN 2 K 2")
    assert [row["__key"] for row in rows] == [b"sale:10", b"sale:0", b"sale:11", b"sale:20"]
    assert column(rows, "__score") == pytest.approx([1 / 62 + 1 / 61, 1 / 61, 1 / 62, 1 / 63])
    rows = hybrid(sales, "SEARCH gift YIELD_SCORE_AS t VSIM @v $v RANGE 2 RADIUS 1 YIELD_SCORE_AS s "
                         "COMBINE LINEAR 6 ALPHA 2 BETA 3 YIELD_SCORE_AS c LOAD 1 @price")
    assert column(rows, "price") == [10, 0, 20, 11] and rows[3]["s"] == b"0.64"
    assert column(rows, "c") == pytest.approx([2 * float(row.get("t", 0)) + 3 * float(row.get("s", 0)) for row in rows])
    rows = hybrid(sales, "SEARCH gift VSIM @v $v FILTER 3 @city:{Lima} POLICY ADHOC COMBINE RRF 2 WINDOW 2 GROUPBY 1 @city REDUCE SUM 1 @price AS sum")
    assert [list(row.values()) for row in rows] == [[b"Lima", b"19"], [b"Oslo", b"0"], [b"Rome", b"10"]]
    profiled = sales.must(*"FT.PROFILE sales HYBRID QUERY SEARCH gift VSIM @v $v KNN 2 K 2".split(), *near(10.25))
    assert entries(profiled[0])["total_results"] == 4


def test_bad_hybrid_requests_name_the_problem(sales):
    for clauses, message in {
        "VSIM @v $v": b"SEARCH", "SEARCH gift": b"VSIM", "SEARCH gift VSIM @price $v": b"VECTOR", "SEARCH gift VSIM @v $w": b"`w`",
        "SEARCH gift VSIM @v $v KNN 2 K 0": b"Invalid K value", "SEARCH gift VSIM @v $v RANGE 0": b"RADIUS",
        "SEARCH gift VSIM @v $v COMBINE RRF 2 ALPHA 1": b"`ALPHA`", "SEARCH gift VSIM @v $v FILTER a)|(b": b"Syntax",
    }.items():
        assert message in sales.call("FT.HYBRID", "sales", *clauses.split(), *near(0)), clauses


@pytest.mark.shards(1, 4)
def test_hybrid_search_explains_its_scores(sales):
    query = "SEARCH gift VSIM @v $v KNN 2 K 2"
    rows = hybrid(sales, f"{query} EXPLAINSCORE")
    explained = {row["__key"]: row.pop("score") for row in rows}
    assert rows == hybrid(sales, query) and all(explained[row["__key"]][0] == row["__score"] for row in rows)
    formula, [[method, [text, nearest]]] = explained[b"sale:10"][1]
    assert formula.startswith(b"final score: 1 / (constant 60.00 + rank 2) + 1 / (constant 60.00 + rank 1) = 0.0325")
    assert method == b"Hybrid score (RRF: window=20, constant=60.00)"
    [_, _, [_, scored]] = sales.must(*"FT.SEARCH sales gift LIMIT 1 1 NOCONTENT WITHSCORES EXPLAINSCORE DIALECT 2 TIMEOUT 0".split())
    assert text == [b"text rank = 2", [[b"Text scorer: BM25STD", [scored]]]]
    assert nearest == [b"vector branch (KNN)", [b"vector rank = 1"]]
    assert b"0 [text: no match]" in explained[b"sale:11"][1][0] and b"0 [vector: no match]" in explained[b"sale:0"][1][0]

    [row] = hybrid(sales, "SEARCH absent VSIM @v $v RANGE 2 RADIUS 0.1 COMBINE LINEAR 4 ALPHA 1 BETA 2 EXPLAINSCORE")
    _, [[_, [_, [branch, lines]]]] = row["score"][1]
    assert branch == b"vector branch (RANGE: radius=0.1000)"
    assert lines == [b"matched within radius = true", b"vector contribution = 2.0000 * 0.9412 = 1.8824", b"normalized vector score = 0.9412"]
    for conflict in ("GROUPBY 1 @city", "WITHCURSOR", "APPLY 1 AS score"):
        assert isinstance(sales.call("FT.HYBRID", "sales", *f"{query} EXPLAINSCORE {conflict}".split(), *near(1)), ErrorReply), conflict
