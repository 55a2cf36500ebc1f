"""Queries with large results take turns, so a burst of them takes a bounded amount of memory and none fails."""

from concurrent.futures import ThreadPoolExecutor

import burst_kit
import pytest
from burst_kit import LIMIT, MIB
from cluster_kit import DEBUG, field
from support import ErrorReply, encode, wait_until

pytestmark = pytest.mark.jemalloc

DOCUMENTS = 500
QUERIES = [
    f"FT.SEARCH idx * LIMIT 0 {DOCUMENTS}",
    f"FT.AGGREGATE idx * LOAD 2 @n @body SORTBY 2 @n DESC MAX {DOCUMENTS}",
    "FT.AGGREGATE idx * LOAD 1 @body GROUPBY 1 @body REDUCE COUNT 0 SORTBY 1 @body MAX 1",
    f"FT.AGGREGATE idx * LOAD 1 @body WITHCURSOR COUNT {DOCUMENTS + 1}",
]
# The cursor holds all bodies, because a step uses them.
LARGE_CURSOR = f"FT.AGGREGATE idx * LOAD 1 @body SORTBY 1 @body MAX {DOCUMENTS} WITHCURSOR COUNT".split()


def add_documents(client):
    client.must(*"FT.CREATE idx PREFIX 1 d: SCHEMA n NUMERIC".split())
    client.must("CONFIG", "SET", "search-timeout", 0)
    client.pipeline([("HSET", f"d:{n}", "n", n, "body", f"{n:010000}") for n in range(DOCUMENTS)])


@pytest.mark.shards(1, 16)
@pytest.mark.parametrize("query", QUERIES, ids=["search", "sort", "group", "cursor"])
def test_a_burst_of_large_queries_is_bounded(servers, query):
    with servers.slotwise(*DEBUG, "--save", "", "--maxmemory", str(LIMIT), "--maxmemory-policy", "allkeys-lru") as server, server.client() as client:
        burst_kit.fill(server, 0.75)
        add_documents(client)
        peak = burst_kit.burst(server, lambda _: encode(*query.split()), 100)
        assert (field(server, "evicted_keys"), field(server, "total_error_replies")) == (0, 0)
        assert peak < 1.25 * LIMIT + 32 * MIB
        wait_until(lambda: field(server, "mem_in_flight") < MIB // 8, 20, "the results to be freed")


@pytest.mark.shards(2)
def test_a_burst_of_queries_for_one_large_document_is_bounded(servers):
    with servers.slotwise(*DEBUG, "--save", "", "--maxmemory", str(LIMIT), "--maxmemory-policy", "allkeys-lru") as server, server.client() as client:
        burst_kit.fill(server, 0.75)
        client.must(*"FT.CREATE idx PREFIX 1 d: SCHEMA n NUMERIC".split())
        client.must("HSET", "d:1", "n", 1, "body", bytes(MIB))
        assert burst_kit.burst(server, lambda _: encode("FT.SEARCH", "idx", "*"), 300) < burst_kit.RESIDENT_MAX


def read_cursor(client, reply):
    numbers = []
    while True:
        assert not isinstance(reply, ErrorReply), reply
        (_, *rows), cursor = reply
        numbers += [int(body[-9:]) for _, body in rows]
        if cursor == 0:
            return numbers
        reply = client.call("FT.CURSOR", "READ", "idx", cursor)


@pytest.mark.shards(1, 16)
def test_a_burst_of_large_cursors_waits_for_their_readers(servers, size):
    with servers.slotwise(*DEBUG, "--save", "", "--maxmemory", str(LIMIT), "--maxmemory-policy", "allkeys-lru") as server, server.client() as client:
        burst_kit.fill(server, 0.9)
        add_documents(client)
        clients = [server.client(timeout=300) for _ in range(size(40, 300))]
        with ThreadPoolExecutor(len(clients)) as pool:
            with server.suspended():
                for number, each in enumerate(clients):
                    each.send(*LARGE_CURSOR, (10, 100)[number % 2])
                results = pool.map(lambda it: read_cursor(it, it.read()[0].value()), clients)
            assert all(it == list(range(DOCUMENTS)) for it in results)
        assert field(server, "evicted_keys") == 0


@pytest.mark.shards(1, 4)
@pytest.mark.parametrize("is_atomic", [False, True], ids=["alone", "in MULTI"])
def test_a_cursor_counts_as_stored_only_while_it_is_not_read(server, client, is_atomic):
    def call(*words):
        return client.pipeline([("MULTI",), words, ("EXEC",)])[2][0] if is_atomic else client.must(*words)

    def is_in_flight():
        call("FT.CURSOR", "READ", "idx", cursor, "COUNT", 20)
        return abs(field(server, "mem_stored") - stored) < MIB // 4 and field(server, "mem_in_flight") > MIB

    add_documents(client)
    stored = field(server, "mem_stored")
    _, cursor = call(*LARGE_CURSOR, 100)
    wait_until(is_in_flight, 20, "the rows to be in flight")
    wait_until(lambda: field(server, "mem_stored") > stored + 2 * MIB, 20, "the rows to count")
    wait_until(is_in_flight, 20, "the rows to be in flight again")
    call("FT.CURSOR", "DEL", "idx", cursor)
    wait_until(lambda: field(server, "mem_in_flight") + abs(field(server, "mem_stored") - stored) < MIB // 2, 20, "the rows to be freed")


@pytest.mark.shards(1, 4)
def test_a_client_does_not_wait_forever_for_its_own_cursors(client):
    add_documents(client)
    client.must("CONFIG", "SET", "maxmemory", "64mb")
    first, *_, last = [client.call(*LARGE_CURSOR, 10) for _ in range(4)]
    assert last.startswith(b"SEARCH_LIMIT_OVER")
    assert read_cursor(client, first) == list(range(DOCUMENTS))


@pytest.mark.shards(1, 4)
def test_queries_that_have_waited_get_the_same_replies_although_others_leave(server, client):
    add_documents(client)
    expected = [client.must(*query.split()) for query in QUERIES]
    client.must("CONFIG", "SET", "in-flight-memory-limit", "8mb")
    clients = [server.client(timeout=120) for _ in 3 * QUERIES]
    with server.suspended():
        for each, query in zip(clients, 3 * QUERIES):
            each.send_raw(encode(*query.split()) + encode("ECHO", "next"))
    for each in clients[:len(QUERIES)]:
        each.socket.close()
    for each, reply in zip(clients[len(QUERIES):], 2 * expected):
        assert [each.read()[0].value() for _ in range(2)] == [reply, b"next"]
    assert field(server, "mem_in_flight_waits") > 0
