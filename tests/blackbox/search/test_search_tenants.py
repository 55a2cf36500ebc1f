"""Conditions keep users apart: none vanishes from a query, and all returned content has matched, even while documents change."""

import itertools
import json
from random import Random

import pytest
from process_kit import repeating
from replication_kit import DEBUG
from search_kit import SMALL_KEYS_MAX, entries, error, info, run, vector
from support import wait_until

SCHEMA = {
    "owner": "TEXT NOSTEM",
    "tenant": "TAG",
    "label": "TAG",
    "number": "NUMERIC SORTABLE",
    "place": "VECTOR FLAT 6 TYPE FLOAT32 DIM 1 DISTANCE_METRIC L2",
}
OWNERS = ["ann", "ops", "will", "it", "-", "it-ops", "the ann"]
PARAMETERS = ("PARAMS", 4, "here", vector(0), "far", vector(100))
#: A cursor with more than 1,000 matches builds its later rows at its first read.
CURSOR_DOCUMENTS = [60, 3000]
#: Each of these matches exactly the documents of tenant `a`.
QUERIES = [
    "@tenant:{a}",
    "@label:{mine*}",
    "-@label:{other*}",
    '@owner:"it-ops"',
    '-@owner:"will"',
    "@place:[VECTOR_RANGE 50 $here]",
    "-@place:[VECTOR_RANGE 50 $far]",
]
#: So do these pipelines. A FILTER may stand before or after the sort.
PIPELINES = [
    *((query, ()) for query in QUERIES),
    ("@tenant:{a}", ("SORTBY", 2, "@number", "DESC", "MAX", 9999)),
    ("@tenant:{a}", ("ADDSCORES",)),
    ("@tenant:{a}=>[KNN 9999 @place $here]", ()),
    ("*", ("FILTER", "@tenant=='a'")),
    ("*", ("SORTBY", 2, "@number", "ASC", "MAX", 9999, "APPLY", "upper(@tenant)", "AS", "upper", "FILTER", "@upper=='A'")),
]


@pytest.fixture
def server(servers):
    return servers.slotwise(*DEBUG, "--search-timeout", "0").start()


def create_index(client, key_type="HASH"):
    path = "$.{}" if key_type == "JSON" else "{}"
    fields = [word for name, kind in SCHEMA.items() for word in (path.format(name), "AS", name, *kind.split())]
    client.must("FT.CREATE", "idx", "ON", key_type, "PREFIX", 1, "d:", "SCHEMA", *fields)


class Documents:
    """Makes the writes of documents whose fields all tell their tenant. The labels rotate, and are fewer than a pattern's limit."""

    def __init__(self, key_type="HASH"):
        self.key_type = key_type
        self.writes = itertools.count()
        secret = ("$.secret", "AS", "secret") if key_type == "JSON" else ("secret",)
        self.fields = (3 + len(secret), "tenant", "number", "label", *secret)
        self.load = ("LOAD", *self.fields)

    def write(self, number, tenant):
        label = f"{'mine' if tenant == 'a' else 'other'}{next(self.writes) % 150}"
        place = 0 if tenant == "a" else 100
        fields = {"owner": "it-ops" if tenant == "a" else "will ops", "tenant": tenant, "label": label, "number": number, "secret": f"{tenant} {label}"}
        if self.key_type == "JSON":
            return "JSON.SET", f"d:{number}", "$", json.dumps({**fields, "place": [place]})
        return "HSET", f"d:{number}", *itertools.chain(*fields.items()), "place", vector(place)


def open_cursor(client, query, *steps, count):
    (_, *rows), cursor = client.must("FT.AGGREGATE", "idx", query, *steps, "WITHCURSOR", "COUNT", count, *PARAMETERS, "DIALECT", 2)
    return rows, cursor


def read_rest(client, cursor, count=500):
    rows = []
    while cursor != 0:
        (_, *page), cursor = client.must("FT.CURSOR", "READ", "idx", cursor, "COUNT", count)
        rows += page
    return rows


def numbers_of_tenant_a(rows, context):
    """Checks that each row shows one state of a document of tenant `a`, and that no document has two rows."""
    rows = [entries(row) for row in rows]
    assert [row for row in rows if (row["tenant"], row["secret"]) != (b"a", b"a " + row["label"])] == [], context
    numbers = {int(row["number"]) for row in rows}
    assert len(numbers) == len(rows), context
    return numbers


@pytest.mark.shards(1, 4)
def test_no_command_drops_a_condition_of_stop_words_or_punctuation(client):
    create_index(client)
    for number, owner in enumerate(OWNERS):
        escaped = owner.replace("-", r"\-").replace(" ", r"\ ")
        client.must("HSET", f"d:{number}", "owner", escaped, "number", number, "place", vector(number))
    load = ("LOAD", 1, "@__key")
    for number, owner in enumerate(OWNERS):
        own = [] if owner in ("will", "it") else [f"d:{number}".encode()]
        parameters = ("PARAMS", 4, "user", owner, "here", vector(0))
        # In quotation marks, the separators of a name are not escaped as they are in its document.
        for condition, expected in (("@owner:$user", own), (f'@owner:("{owner}")', own if owner.isalpha() else [])):
            for query in (f"{condition} @number:[0 9]", f"({condition} @number:[0 9])=>[KNN 9 @place $here]"):
                assert client.must("FT.SEARCH", "idx", query, "NOCONTENT", *parameters, "DIALECT", 2)[1:] == expected, (query, owner)
                rows = client.must("FT.AGGREGATE", "idx", query, *load, *parameters, "DIALECT", 2)[1:]
                assert [entries(row)["__key"] for row in rows] == expected, (query, owner)
            for method in (("KNN", 2, "K", 9), ("RANGE", 2, "RADIUS", 999)):
                sides = ("SEARCH", f"{condition} @number:[0 9]", "VSIM", "@place", "$here", *method, "FILTER", condition)
                rows = entries(client.must("FT.HYBRID", "idx", *sides, *load, *parameters))["results"]
                assert [entries(row)["__key"] for row in rows] == expected, (sides, owner)
    sides = ("SEARCH", "nobody", "VSIM", "@place", "$here", "RANGE", 2, "RADIUS", 999, "FILTER", "will")
    assert entries(client.must("FT.HYBRID", "idx", *sides, *PARAMETERS))["results"] == []


@pytest.mark.shards(1)
def test_a_negated_vector_range_excludes_the_vectors_that_a_graph_search_misses(client, seed):
    """The graph is so sparse that its searches miss many vectors."""
    random = Random(seed)
    points = [[random.randrange(100) for _ in range(8)] for _ in range(5000)]
    run(client, "FT.CREATE idx SCHEMA v VECTOR HNSW 12 TYPE FLOAT32 DIM 8 DISTANCE_METRIC L2 M 2 EF_CONSTRUCTION 4 EF_RUNTIME 1")
    client.pipeline([("HSET", number, "v", vector(*point)) for number, point in enumerate(points)])
    wait_until(lambda: (info(client)["num_docs"], info(client)["vectors_unlinked"]) == (len(points), 0), 30, "the graph")
    radius = 3000
    for center in random.sample(points, 10):
        distances = [sum((own - other) ** 2 for own, other in zip(point, center)) for point in points]
        options = ("NOCONTENT", "LIMIT", 0, len(points), "PARAMS", 2, "center", vector(*center), "DIALECT", 2)
        _, *keys = client.must("FT.SEARCH", "idx", f"-@v:[VECTOR_RANGE {radius} $center]", *options)
        assert set(map(int, keys)) == {number for number, distance in enumerate(distances) if distance > radius}


@pytest.mark.shards(1, 4)
@pytest.mark.parametrize("key_type", ["HASH", "JSON"])
@pytest.mark.parametrize("count", CURSOR_DOCUMENTS)
def test_a_cursor_returns_the_documents_that_still_match_and_no_others(client, key_type, count):
    create_index(client, key_type)
    documents = Documents(key_type)
    for query, steps in PIPELINES:
        client.pipeline([documents.write(number, "a") for number in range(count)])
        rows, cursor = open_cursor(client, query, *documents.load, *steps, count=2)
        (_, *second_rows), cursor = client.must("FT.CURSOR", "READ", "idx", cursor)
        client.pipeline([
            documents.write(20, "b"),
            ("DEL", "d:21"), documents.write(21, "b"),
            ("DEL", "d:22"),
            ("SET", "d:23", "no document"),
            documents.write(count, "b"), ("RENAME", f"d:{count}", "d:24"),
            documents.write(25, "a"),
            ("DEL", "d:26"), documents.write(26, "a"),
        ])
        found = numbers_of_tenant_a(rows + second_rows + read_rest(client, cursor), (query, steps))
        holds_all_fields = "KNN" in query or "ADDSCORES" in steps
        assert set(range(count)) - found == (set() if holds_all_fields else set(range(20, 25))), (query, steps)
        client.must("DEL", "d:23")


@pytest.mark.shards(1, 4)
def test_a_cursor_does_not_trust_the_revisions_of_a_rebuilt_index(client):
    """Both databases are written alike, so a rebuild gives the documents of one the IDs and versions of the other's."""
    documents = Documents()
    for database, tenant in ((1, "b"), (0, "a")):
        client.pipeline([("SELECT", database), *(documents.write(number, tenant) for number in range(100))])
    create_index(client)
    cursors = [open_cursor(client, "@tenant:{a}", *documents.load, count=1)[1] for _ in range(2)]
    run(client, "SWAPDB 0 1")
    assert read_rest(client, cursors[0]) == []
    run(client, "SWAPDB 0 1")
    assert numbers_of_tenant_a(read_rest(client, cursors[1]), "swapped back") == set(range(1, 100))


@pytest.mark.shards(1)
def test_a_cursor_ends_when_a_page_is_lost_to_an_error(client):
    documents = Documents()
    create_index(client)
    run(client, f"DEBUG POPULATE {SMALL_KEYS_MAX}")
    client.pipeline([documents.write(number, "a") for number in range(10)])
    _, cursor = open_cursor(client, "*", *documents.load, count=2)
    assert client.transaction([("SWAPDB", 0, 1), ("SWAPDB", 0, 1), ("FT.CURSOR", "READ", "idx", cursor)])[2].startswith(b"LOADING")
    assert "Cursor not found" in error(client, f"FT.CURSOR READ idx {cursor}")


@pytest.mark.shards(1)
def test_a_cursor_with_a_filter_holds_no_copy_of_its_documents(client):
    create_index(client)
    run(client, "CONFIG SET request-memory-limit 16mb")
    client.pipeline([("HSET", f"d:{number}", "number", number, "padding", "x" * 100_000) for number in range(300)])
    rows, cursor = open_cursor(client, "*", "LOAD", 1, "@padding", "FILTER", "@number>=50", count=10)
    assert len(rows + read_rest(client, cursor, count=10)) == 250


@pytest.mark.shards(1, 4)
@pytest.mark.parametrize("key_type", ["HASH", "JSON"])
def test_queries_and_cursors_agree_with_a_model_while_documents_move_between_tenants(server, client, seed, key_type):
    """Every second document keeps changing its tenant. The others keep being rewritten, and must always be found."""
    count = 2400
    random = Random(seed)
    documents = Documents(key_type)
    create_index(client, key_type)
    client.pipeline([documents.write(number, "a") for number in range(count)])
    staying = set(range(0, count, 2))

    def change_some(*_):
        commands = [documents.write(random.randrange(0, count, 2), "a")]
        for number in random.sample(range(1, count, 2), 5):
            commands += [("DEL", f"d:{number}")] * random.randrange(2)
            commands.append(documents.write(number, random.choice("ab")))
        writer.pipeline(commands)

    with server.client() as writer, repeating(change_some):
        for query, steps in PIPELINES:
            rows, cursor = open_cursor(client, query, *documents.load, *steps, count=100)
            assert numbers_of_tenant_a(rows + read_rest(client, cursor, count=100), (query, steps)) >= staying, (query, steps)
        for query in QUERIES:
            reply = client.must("FT.SEARCH", "idx", query, "RETURN", *documents.fields, "LIMIT", 0, count, *PARAMETERS, "DIALECT", 2)
            assert numbers_of_tenant_a(reply[2::2], query) >= staying, query
