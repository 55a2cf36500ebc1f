"""The first results of a query cost what they return, and a page that is loaded after the ranking has only matching content."""

from concurrent.futures import ThreadPoolExecutor
from random import Random

import pytest
from migration_kit import form
from process_kit import repeating
from search_kit import CREATE, count, entries, error, fill, run
from support import ErrorReply

#: More than the 1,000 matches up to which a cursor's first request builds all rows.
CURSOR_DOCUMENTS = 2500
CURSOR = "FT.AGGREGATE idx * LOAD 1 @__key WITHCURSOR COUNT 100"


def visited_matches(client, kind, query):
    """The matches that the shards have looked at."""
    _, profile = run(client, f"FT.PROFILE idx {kind} QUERY {query}")
    [node] = entries(profile)["Shards"]
    return entries(entries(node)["Iterators profile"])["Number of reading operations"]


def numbers_of(rows):
    return [int(entries(row)["__key"].removeprefix(b"d:")) for row in rows]


def read_rest(client, cursor):
    rows = []
    while cursor != 0:
        (_, *page), cursor = client.must("FT.CURSOR", "READ", "idx", cursor, "COUNT", 1000)
        rows += page
    return numbers_of(rows)


@pytest.mark.shards(1, 2)
def test_queries_that_want_their_first_results_look_at_few_matches(client):
    documents = 60_000
    run(client, CREATE)
    # The query indexes the first keys before all others, so they get the first IDs however far indexing falls behind.
    fill(client, 100)
    assert count(client) == 100
    fill(client, documents)
    newest = [f"d:{number}".encode() for number in range(documents - 1, 0, -1)]
    for query in ("* SORTBY n DESC", "@g:{g1} SORTBY n", "'red @g:{g1}' SORTBY n DESC WITHOUTCOUNT", "*"):
        assert visited_matches(client, "SEARCH", query) < documents / 50, query
    for query in ("* LOAD 1 @t LIMIT 0 10", "* LOAD 1 @t WITHCURSOR COUNT 10", "* SORTBY 2 @n DESC MAX 10"):
        assert visited_matches(client, "AGGREGATE", query) < documents / 4, query

    assert run(client, "FT.SEARCH idx * NOCONTENT SORTBY n DESC WITHOUTCOUNT") == [documents, *newest[:10]]
    assert run(client, "FT.SEARCH idx @g:{g2} NOCONTENT SORTBY n DESC WITHOUTCOUNT") == [documents // 3, *newest[:30:3]]
    odd = "FT.SEARCH idx red NOCONTENT SORTBY n DESC"
    assert run(client, f"{odd} WITHOUTCOUNT LIMIT 5 5") == [10, *newest[10:20:2]]
    assert run(client, f"{odd} WITHOUTCOUNT LIMIT 0 0") == [documents // 2]
    assert run(client, f"{odd} WITHCOUNT") == run(client, odd) == [documents // 2, *newest[:20:2]]


@pytest.mark.shards(1, 4)
def test_an_aggregation_returns_the_right_rows_on_both_sides_of_the_deepest_ranked_page(client):
    """A page that ends after row 10,000 is built by the plain pipeline."""
    documents = 12_000
    run(client, CREATE, "CONFIG SET search-timeout 0")
    fill(client, documents)
    orders = {"": list(range(documents)), "SORTBY 2 @n DESC": list(reversed(range(documents)))}
    for sort, numbers in orders.items():
        for offset in (9989, 9990, 9991, documents - 5):
            total, *rows = run(client, f"FT.AGGREGATE idx * LOAD 1 @__key {sort} LIMIT {offset} 10")
            assert (total, numbers_of(rows)) == (documents, numbers[offset:offset + 10]), (sort, offset)


@pytest.mark.shards(1, 4)
def test_only_the_returned_page_is_loaded(client):
    """The documents up to the end of each page exceed the request's memory limit."""
    run(client, CREATE, "CONFIG SET request-memory-limit 16mb search-timeout 0")
    padding = "x" * 200_000
    for number in range(300):
        client.must("HSET", f"d:{number}", "t", "red", "n", number, "padding", padding)
    assert "request-memory-limit" in error(client, "FT.SEARCH idx red LIMIT 0 300")
    total, *results = run(client, "FT.SEARCH idx red SORTBY n HIGHLIGHT FIELDS 1 t LIMIT 290 2")
    assert (total, results[::2]) == (300, [b"d:290", b"d:291"])
    assert entries(results[1]) == {"n": b"290", "t": b"<b>red</b>", "padding": padding.encode()}
    total, *rows = run(client, "FT.AGGREGATE idx red LOAD 2 @__key @padding LIMIT 290 2")
    assert (total, numbers_of(rows)) == (300, [290, 291])
    assert "aggregations and cursors" in error(client, "FT.AGGREGATE idx red LOAD 1 @padding LIMIT 0 300")
    lengths = run(client, "FT.AGGREGATE idx red LOAD 1 @padding APPLY strlen(@padding) AS padding LIMIT 0 300")
    assert lengths == [300, *[[b"padding", b"200000"]] * 300]


def check_pages_during_writes(reader, write, seed, query_count):
    """Every second ticket keeps changing its tenant, and the others keep changing a counter. Those must always be found."""
    tickets = 200
    random = Random(seed)
    run(reader, CREATE, "CONFIG SET search-timeout 0")
    write([("HSET", f"d:{number}", "t", "red " * 200, "g", "mine", "n", number) for number in range(tickets)])

    def change_some(*_):
        moved = [("HSET", f"d:{random.randrange(1, tickets, 2)}", "g", random.choice(["mine", "other"])) for _ in range(5)]
        write([*moved, ("HINCRBY", f"d:{random.randrange(0, tickets, 2)}", "views", 1)])

    with repeating(change_some):
        for _ in range(query_count):
            _, *results = run(reader, "FT.SEARCH idx 'red @g:{mine}' SORTBY n HIGHLIGHT LIMIT 2 60")
            _, *rows = run(reader, "FT.AGGREGATE idx @g:{mine} LOAD 2 @g @n LIMIT 2 60")
            for page in (results[1::2], rows):
                found = [entries(fields) for fields in page]
                numbers = [int(ticket["n"]) for ticket in found]
                assert [ticket["g"] for ticket in found] == [b"mine"] * 60
                assert numbers == sorted(set(numbers))
                assert set(range(4, numbers[-1], 2)) <= set(numbers)


@pytest.mark.shards(1, 4)
def test_a_page_has_only_matching_content_while_its_documents_change(server, client, seed):
    with server.client() as writer:
        check_pages_during_writes(client, writer.pipeline, seed, query_count=300)


@pytest.mark.shards(2)
def test_a_page_from_several_nodes_has_only_matching_content_while_its_documents_change(clusters, seed):
    first, second = form(clusters, "ss")
    with first.client() as reader, first.client() as first_writer, second.client() as second_writer:
        def write(commands):
            for writer in (first_writer, second_writer):
                errors = [reply for reply in writer.pipeline(commands) if isinstance(reply, ErrorReply)]
                assert all(reply.startswith(b"MOVED") for reply in errors)

        check_pages_during_writes(reader, write, seed, query_count=100)
        # A node that took the other for an older version would use the former phases, which always count.
        assert run(reader, "FT.SEARCH idx red NOCONTENT SORTBY n WITHOUTCOUNT LIMIT 1 2") == [3, b"d:1", b"d:2"]


@pytest.mark.shards(1, 4)
@pytest.mark.parametrize("documents", [99, 100, 1000, 1001, CURSOR_DOCUMENTS])
def test_an_unsorted_cursor_returns_each_match_once_up_to_its_limit(client, documents):
    run(client, CREATE)
    fill(client, documents)
    for limit in (documents + 1000, 1001, 1000, 100):
        (total, *rows), cursor = run(client, f"{CURSOR} APPLY @n*2 AS double LIMIT 0 {limit}")
        assert (total, cursor != 0) == (documents, documents >= 100)
        assert [int(entries(row)["double"]) for row in rows] == [2 * number for number in numbers_of(rows)]
        assert numbers_of(rows) + read_rest(client, cursor) == list(range(min(documents, limit)))


@pytest.mark.shards(1, 4)
def test_an_unsorted_cursor_builds_its_later_rows_when_it_is_first_read(client):
    run(client, CREATE)
    fill(client, CURSOR_DOCUMENTS)
    (_, *rows), cursor = run(client, CURSOR.replace("*", "'@n:[0 +inf]'"))
    run(client, "HSET d:5 n 6", "DEL d:7 d:150", "HSET d:160 n -1", f"HSET d:{CURSOR_DOCUMENTS} n 1")
    (total, *second_rows), cursor = run(client, f"FT.CURSOR READ idx {cursor}")
    run(client, f"HSET d:{CURSOR_DOCUMENTS + 1} n 1")
    assert total == CURSOR_DOCUMENTS
    expected = [number for number in range(CURSOR_DOCUMENTS + 1) if number not in (150, 160)]
    assert numbers_of(rows + second_rows) + read_rest(client, cursor) == expected


@pytest.mark.shards(1, 4)
def test_a_cursor_of_a_transaction_has_the_rows_of_that_moment(client):
    run(client, CREATE)
    fill(client, CURSOR_DOCUMENTS)
    [(_, cursor), _] = client.transaction([CURSOR.split(), ("HSET", f"d:{CURSOR_DOCUMENTS}", "n", 1)])
    assert read_rest(client, cursor) == list(range(100, CURSOR_DOCUMENTS))


@pytest.mark.shards(1)
def test_connections_that_share_a_new_cursor_get_different_pages(server, client):
    """Their first reads overlap, because building the rows yields. On several cores, a read could find the cursor taken."""
    run(client, CREATE)
    fill(client, 10 * CURSOR_DOCUMENTS)
    _, cursor = run(client, CURSOR)

    def read_page(_):
        with server.client() as reader:
            (_, *rows), _ = reader.must("FT.CURSOR", "READ", "idx", cursor)
            return numbers_of(rows)

    with ThreadPoolExecutor(4) as pool:
        pages = sorted(pool.map(read_page, range(4)))
    assert pages == [list(range(start, start + 100)) for start in range(100, 500, 100)]
    [((_, *rows), _)] = client.transaction([("FT.CURSOR", "READ", "idx", cursor)])
    assert numbers_of(rows) == list(range(500, 600))


@pytest.mark.shards(1)
def test_a_cursor_whose_first_read_has_failed_does_not_keep_others_from_opening(client):
    run(client, CREATE)
    client.pipeline([("HSET", f"d:{number}", "t", "red", "padding", "x" * 10_000) for number in range(CURSOR_DOCUMENTS)])
    run(client, "CONFIG SET request-memory-limit 16mb search-index-cursor-limit 2")
    for _ in range(3):
        _, cursor = run(client, "FT.AGGREGATE idx * LOAD 2 @__key @padding APPLY strlen(@padding) AS length WITHCURSOR COUNT 10")
        # The limit of aggregations equals that of the request here, and either may be checked first.
        assert error(client, f"FT.CURSOR READ idx {cursor}").startswith(("SEARCH_LIMIT_OVER", "OOM"))
    assert run(client, f"FT.CURSOR DEL idx {cursor}") == b"OK"
