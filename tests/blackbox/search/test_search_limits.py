"""Queries and rebuilds that run out of time or memory give an error, and never an incomplete result without a warning."""

import socket

import pytest
from search_kit import CREATE, count, error, fill, run
from support import wait_until

TIMEOUT = "SEARCH_TIMEOUT Timeout limit was reached"


def add_slow_documents(client, documents):
    """Returns a path that visits thousands of values in each of them."""
    run(client, "FT.CREATE idx ON JSON SCHEMA $.x TAG")
    client.pipeline([("JSON.SET", n, "$", '{"a":' * 25 + "1" + "}" * 25) for n in range(documents)])
    return "$..*..*..x"


@pytest.mark.shards(1, 4)
def test_an_aggregation_over_a_long_union_counts_every_document(client):
    run(client, CREATE)
    client.must("EVAL", "for n = 1, 20000 do redis.call('HSET', 'd:' .. n, 'g', n) end", 0)
    tags = "|".join(map(str, range(20_001)))
    steps = "GROUPBY 0 REDUCE COUNT 0 AS n TIMEOUT 20000"
    assert client.must("FT.AGGREGATE", "idx", f"@g:{{{tags}}}", *steps.split()) == [1, [b"n", b"20000"]]


def test_a_timeout_is_an_error_unless_the_reply_can_warn(server, client):
    path = add_slow_documents(client, 500)
    for query in (f"FT.SEARCH idx * RETURN 1 {path} LIMIT 0 500", f"FT.AGGREGATE idx * LOAD 3 {path} AS x GROUPBY 1 @x REDUCE COUNT 0"):
        assert error(client, f"{query} TIMEOUT 1") == TIMEOUT
        with server.client(resp=3) as modern:
            assert run(modern, f"{query} TIMEOUT 1")[b"warning"] == [b"Timeout limit was reached"]


def test_a_query_without_a_timeout_ends_when_its_client_leaves(server, client):
    path = add_slow_documents(client, 5000)
    fields = " ".join(f"{path} AS x{n}" for n in range(30))
    with socket.create_connection(("127.0.0.1", server.port), 30) as leaving:
        leaving.sendall(f"FT.AGGREGATE idx * LOAD 90 {fields} TIMEOUT 0\r\n".encode())
        leaving.shutdown(socket.SHUT_WR)
        assert leaving.recv(100).startswith(b"-ERR The query was canceled")


def test_a_path_that_is_too_costly_is_an_error_and_not_a_missing_field(client):
    add_slow_documents(client, 1)
    for query in ("FT.SEARCH idx * RETURN", "FT.AGGREGATE idx * LOAD"):
        assert "too complex" in error(client, f"{query} 1 ${'..*' * 12} TIMEOUT 0")


def test_a_query_that_multiplies_a_document_is_refused(client):
    run(client, CREATE, "CONFIG SET request-memory-limit 64mb search-timeout 0")
    client.must("HSET", "d:1", "t", "aa bb " * 5000, "large", "x" * 1_000_000)
    aliases = " ".join(f"large AS x{n}" for n in range(100))
    for query in (f"FT.SEARCH idx * RETURN 300 {aliases}", f"FT.AGGREGATE idx * LOAD 300 {aliases} WITHCURSOR"):
        assert "request-memory-limit" in error(client, query)
    assert b"Too many word positions" in client.call("FT.SEARCH", "idx", '"' + "aa bb " * 2000 + '"')
    assert b"Too many word positions" in client.call("FT.SEARCH", "idx", "aa bb " * 2000, "SCORER", "TFIDF")
    assert count(client, '"aa bb aa bb"') == 1


@pytest.mark.shards(1)
def test_a_rebuild_pauses_without_memory_and_queries_fail_meanwhile(client):
    run(client, CREATE)
    fill(client, 100)
    run(client, "CONFIG SET maxmemory 1 search-on-oom fail")
    wait_until(lambda: "SEARCH_OUT_OF_MEMORY" in repr(client.call("FT.SEARCH", "idx", "*")), 10, "the refusal")
    run(client, "CONFIG SET search-on-oom return")
    run(client, "SWAPDB 0 1", "SWAPDB 0 1")
    assert error(client, "FT.SEARCH idx *").startswith("OOM The index cannot be rebuilt")
    run(client, "CONFIG SET maxmemory 0")
    wait_until(lambda: client.call("FT.SEARCH", "idx", "*", "LIMIT", 0, 0) == [100], 10, "the rebuild")


def test_the_timeout_of_a_cursor_applies_to_each_page(client):
    path = add_slow_documents(client, 200)
    query = f"FT.AGGREGATE idx * LOAD 3 {path} AS x APPLY exists(@x) AS y"
    assert error(client, f"{query} GROUPBY 1 @y WITHCURSOR TIMEOUT 1") == TIMEOUT
    assert run(client, f"{query} WITHCOUNT WITHCURSOR COUNT 1 TIMEOUT 100")[0][0] == 200
    assert run(client, f"{query} GROUPBY 0 REDUCE COUNT 0 AS n WITHCURSOR COUNT 1 TIMEOUT 100")[0] == [1, [b"n", b"200"]]


def test_the_steps_after_the_merge_time_out(client):
    run(client, CREATE)
    fill(client, 2000)
    steps = ["APPLY", f"'{'a' * 60_000}'", "AS", "x", *["FILTER", "contains(@x, 'a')"] * 20]
    assert client.call("FT.AGGREGATE", "idx", "*", "GROUPBY", 1, "@n", *steps).decode() == TIMEOUT


def test_groups_and_collected_rows_are_limited(client):
    run(client, CREATE, "FT.CONFIG SET MAX_AGGREGATE_GROUPS 3", "FT.CONFIG SET MAXAGGREGATERESULTS 4")
    fill(client, 30)
    assert "MAX_AGGREGATE_GROUPS" in error(client, "FT.AGGREGATE idx * GROUPBY 1 @n")
    assert [len(row[3]) for row in run(client, "FT.AGGREGATE idx * GROUPBY 1 @g REDUCE COLLECT 3 FIELDS 1 @n")[1:]] == [4] * 3
