"""Queries agree with a brute-force model on indexes that are large enough for every shortcut of their evaluation."""

import math
import signal
from random import Random

import pytest
from process_kit import terminate
from replication_kit import DEBUG
from search_kit import count, entries, vector
from search_model_kit import INDEX, PREFIX, TENANTS, Queries, Tickets, intersection, key_order, random_point
from support import wait_until

#: Posting lists change their encoding at the document ID 65,536, so each shard begins with more documents than that.
FIRST_TICKETS_PER_SHARD = 70_000
#: Deletions and expiry never leave fewer.
TICKETS_PER_SHARD_MIN = 50_000
COMMON_OPTIONS = ("DIALECT", 2, "TIMEOUT", 0)
#: The offset and the count of LIMIT. The server selects more than 256 results in another way than fewer.
PAGES = [(0, 1), (0, 3), (5, 10), (40, 20), (290, 10), (1000, 10)]
OTHER_SCORERS = ["BM25STD.NORM", "BM25STD.TANH", "TFIDF", "TFIDF.DOCNORM", "BM25", "DISMAX"]
#: Reading a longer ranking or cursor would take most of the test's time.
RESULTS_READ_MAX = 12_000


def search(client, text, *options):
    return client.must("FT.SEARCH", INDEX, text, *options, *COMMON_OPTIONS)


def aggregate(client, text, *steps):
    return client.must("FT.AGGREGATE", INDEX, text, *steps, *COMMON_OPTIONS)


def check_page(client, tickets, query, ranking, page, *options):
    """The page must be that part of `ranking`, with the tickets' content and the total of all matches."""
    offset, length = page
    total, *results = search(client, query.text, *options, "LIMIT", offset, length, "RETURN", 2, "tenant", "status")
    context = (query.text, page, options)
    assert [key for key in results[::2] if key not in query.scores] == [], context
    assert total == len(query.scores), context
    assert results[::2] == ranking[offset:offset + length], context
    for key, fields in zip(results[::2], results[1::2]):
        assert entries(fields) == {name: tickets.by_key[key][name].encode() for name in ("tenant", "status")}, context


def read_ranking(client, query, scorer):
    """The best matches with their scores. The server prunes nothing until it has found as many as are requested."""
    total, *results = search(client, query.text, "SCORER", scorer, "WITHSCORES", "NOCONTENT", "LIMIT", 0, RESULTS_READ_MAX)
    scores = {key: float(score) for key, score in zip(results[::2], results[1::2])}
    context = (query.text, scorer)
    assert total == len(query.scores), context
    assert len(scores) == len(results) // 2 == min(total, RESULTS_READ_MAX), context
    assert scores.keys() <= query.scores.keys(), context
    assert list(scores) == sorted(scores, key=lambda key: (-scores[key], key_order(key))), context
    return scores


def check_ranking(client, tickets, query, random):
    """Checks the server's long ranking against the model, and its pages against that ranking.

    The model cannot give the order by itself, because scores that are equal in theory may differ in their last bit.
    """
    scores = read_ranking(client, query, "BM25STD")
    best_expected = sorted(query.scores.values(), reverse=True)
    for (key, score), expected_at_rank in zip(scores.items(), best_expected):
        assert math.isclose(score, query.scores[key], rel_tol=1e-6), (query.text, key)
        assert math.isclose(score, expected_at_rank, rel_tol=1e-6), (query.text, key)
    for page in [(0, 0), (0, 10), *random.sample(PAGES, 3)]:
        check_page(client, tickets, query, list(scores), page)


def check_other_scorer(client, tickets, query, random):
    scorer = random.choice(OTHER_SCORERS)
    ranking = list(read_ranking(client, query, scorer))
    for page in random.sample(PAGES, 2):
        check_page(client, tickets, query, ranking, page, "SCORER", scorer)


def sorted_by_field(tickets, query, field, direction):
    keys = sorted(query.scores, key=key_order)
    present = sorted((key for key in keys if field in tickets.by_key[key]), key=lambda key: tickets.by_key[key][field])
    missing = [key for key in keys if field not in tickets.by_key[key]]
    return present + missing if direction == "ASC" else present[::-1] + missing[::-1]


def check_sorting(client, tickets, query, random):
    field = random.choice(["age", "created", "tenant", "project"])
    direction = random.choice(["ASC", "DESC"])
    ranking = sorted_by_field(tickets, query, field, direction)
    for page in random.sample(PAGES, 2):
        check_page(client, tickets, query, ranking, page, "SORTBY", field, direction)


def check_sorting_without_count(client, tickets, query, random):
    """Such a search stops early, so its total may end with its page."""
    field = random.choice(["age", "created"])
    for direction in ("ASC", "DESC"):
        ranking = sorted_by_field(tickets, query, field, direction)
        for offset, length in random.sample(PAGES, 3):
            total, *keys = search(client, query.text, "NOCONTENT", "SORTBY", field, direction, "WITHOUTCOUNT", "LIMIT", offset, length)
            assert keys == ranking[offset:offset + length], (query.text, field, direction, offset)
            assert total in (len(ranking), min(len(ranking), offset + length)), query.text


def check_groups(client, tickets, query, _random):
    expected = {}
    for key in query.scores:
        ticket = tickets.by_key[key]
        members, total = expected.get(ticket["tenant"], (0, 0))
        expected[ticket["tenant"]] = (members + 1, total + ticket["created"])
    reducers = ("REDUCE", "COUNT", 0, "AS", "members", "REDUCE", "SUM", 1, "@created", "AS", "total")
    group_count, *rows = aggregate(client, query.text, "GROUPBY", 1, "@tenant", *reducers)
    found = {row["tenant"].decode(): (int(row["members"]), float(row["total"])) for row in map(entries, rows)}
    assert (group_count, found) == (len(expected), expected), query.text


def check_rows(client, tickets, query, random):
    """Checks a sorted and an unsorted page of an aggregation, and all rows of a cursor."""
    offset, length = random.choice(PAGES)
    load = ("LOAD", 1, "@__key")
    newest_first = sorted(query.scores, key=lambda key: (-tickets.by_key[key]["created"], key))
    _, *rows = aggregate(client, query.text, *load, "SORTBY", 4, "@created", "DESC", "@__key", "ASC", "LIMIT", offset, length)
    assert keys_of(rows) == newest_first[offset:offset + length], query.text

    unsorted = sorted(query.scores, key=key_order)
    total, *rows = aggregate(client, query.text, *load, "LIMIT", offset, length)
    assert (total, keys_of(rows)) == (len(unsorted), unsorted[offset:offset + length]), query.text

    oldest_first = sorted(unsorted, key=lambda key: -tickets.by_key[key].get("age", -1))
    total, *rows = aggregate(client, query.text, *load, "SORTBY", 2, "@age", "DESC", "LIMIT", offset, length)
    assert (total, keys_of(rows)) == (len(unsorted), oldest_first[offset:offset + length]), query.text

    if len(unsorted) <= RESULTS_READ_MAX:
        (_, *rows), cursor = aggregate(client, query.text, *load, "WITHCURSOR", "COUNT", 500)
        while cursor != 0:
            (_, *more_rows), cursor = client.must("FT.CURSOR", "READ", INDEX, cursor)
            rows += more_rows
        assert keys_of(rows) == unsorted, query.text


def keys_of(rows):
    return [entries(row)["__key"] for row in rows]


def distances_to(point, tickets, query, field):
    """The squared distance of each match that has this vector field."""
    vectors = ((key, tickets.by_key[key].get(field)) for key in query.scores)
    return {key: sum((own - other) ** 2 for own, other in zip(stored, point)) for key, stored in vectors if stored}


def nearest_neighbors(client, query, field, point, neighbor_count):
    """The total, and each result's key and distance."""
    total, *results = search(client, f"({query.text})=>[KNN {neighbor_count} @{field} $point AS distance]", "PARAMS", 2, "point", vector(*point),
                             "SORTBY", "distance", "LIMIT", 0, neighbor_count, "RETURN", 1, "distance")
    return total, [(key, float(entries(fields)["distance"])) for key, fields in zip(results[::2], results[1::2])]


def check_exact_vectors(client, tickets, query, random):
    point = random_point(random)
    neighbor_count = random.choice([1, 10, 300])
    distances = distances_to(point, tickets, query, "position")
    nearest = sorted(distances.items(), key=lambda neighbor: (neighbor[1], key_order(neighbor[0])))[:neighbor_count]
    assert nearest_neighbors(client, query, "position", point, neighbor_count) == (len(nearest), nearest), query.text

    radius = random.choice([5000, 50_000])
    inside = sorted(key for key, distance in distances.items() if distance <= radius)
    total, *keys = search(client, f"({query.text}) @position:[VECTOR_RANGE {radius} $point]", "PARAMS", 2, "point", vector(*point),
                          "NOCONTENT", "LIMIT", 0, len(inside) + 1)
    assert (total, sorted(keys)) == (len(inside), inside), query.text


def check_approximate_vectors(client, tickets, query, random):
    """A graph may miss a neighbor, but must return enough results that match the filter, with their exact distances."""
    point = random_point(random)
    distances = distances_to(point, tickets, query, "embedding")
    total, neighbors = nearest_neighbors(client, query, "embedding", point, 10)
    assert total == len(dict(neighbors)) == min(10, len(distances)), query.text
    assert neighbors == sorted(((key, distances.get(key)) for key, _ in neighbors), key=lambda neighbor: neighbor[1]), query.text


FURTHER_CHECKS = [check_other_scorer, check_sorting, check_groups, check_rows, check_exact_vectors, check_approximate_vectors]


def check_random_queries(client, tickets, random, query_count):
    queries = Queries(tickets, random)
    # The index stores the totals of `*` and of a single tag, so these two stop early in the most orders.
    for query in (queries.everything(), queries.tags("status", "open")):
        for check in (check_ranking, check_sorting_without_count, check_rows):
            check(client, tickets, query, random)
    for number in range(query_count):
        query = queries.random_query()
        check_ranking(client, tickets, query, random)
        if number % 3 == 0:
            check_sorting_without_count(client, tickets, query, random)
        FURTHER_CHECKS[number % len(FURTHER_CHECKS)](client, tickets, query, random)


def existing_keys(tickets, numbers):
    return [key for number in numbers if (key := f"{PREFIX}{number}".encode()) in tickets.by_key]


@pytest.mark.shards(1)
def test_a_tenant_gets_only_its_own_tickets(client, seed):
    """Such a query has windows without matches between windows with matches, in which another tenant's tickets used to be returned."""
    random = Random(seed)
    tickets = Tickets("HASH")
    tickets.create_index(client)
    tickets.write(client, random, range(TICKETS_PER_SHARD_MIN))
    queries = Queries(tickets, random)
    conditions = [queries.tags("status", "open"), queries.between("age", 0, 14), queries.negation(queries.tags("status", "closed"))]
    for tenant in range(0, TENANTS, 5):
        own_tickets = queries.tags("tenant", f"t{tenant}")
        for condition in conditions:
            check_ranking(client, tickets, intersection(own_tickets, condition), random)


@pytest.mark.shards(1, 2)
@pytest.mark.parametrize("key_type", ["HASH", "JSON"])
def test_random_queries_agree_with_the_model_after_deletions_updates_expiry_and_a_restart(servers, shards, seed, size, key_type):
    random = Random(f"{seed} {key_type} {shards}")
    server = servers.slotwise(*DEBUG, "--save", "").start()  # An automatic snapshot could make SAVE fail.
    tickets = Tickets(key_type)
    first_count = size(FIRST_TICKETS_PER_SHARD, 3 * FIRST_TICKETS_PER_SHARD) * shards
    numbers = range(first_count)

    def check(client):
        assert len(tickets.by_key) > TICKETS_PER_SHARD_MIN * shards
        check_random_queries(client, tickets, random, query_count=size(18, 36))

    with server.client() as client:
        tickets.create_index(client)
        tickets.write(client, random, numbers)
        check(client)

        # Consecutive deletions empty whole windows, and scattered ones leave gaps in the others.
        tickets.delete(client, existing_keys(tickets, numbers[first_count // 5:first_count // 3]))
        tickets.delete(client, existing_keys(tickets, random.sample(numbers, first_count // 10)))
        check(client)

        # This replaces some tickets. It creates others, which take the IDs of deleted tickets in another order than their keys.
        tickets.write(client, random, random.sample(range(first_count * 11 // 10), first_count // 4))
        check(client)

        # The expired keys stay in memory, so the index has to leave them out by itself.
        client.must("DEBUG", "SET-ACTIVE-EXPIRE", 0)
        tickets.remove_labels(client, existing_keys(tickets, random.sample(numbers, first_count // 20)))
        tickets.expire(client, existing_keys(tickets, [*numbers[-first_count // 20:], *numbers[:first_count // 2:40]]))
        wait_until(lambda: count(client, index=INDEX) == len(tickets.by_key), 10, "the deadlines")
        check(client)
        client.must("SAVE")

    # The rebuilt index gives the tickets IDs in the order of the hash table, so no value is clustered any more.
    terminate(server, signal.SIGKILL)
    with server.start().client() as client:
        check(client)
