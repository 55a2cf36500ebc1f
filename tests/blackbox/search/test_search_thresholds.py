"""Indexes and queries at the sizes where search changes its algorithm, cuts a result or refuses a request."""

import pytest
from search_kit import CREATE, count, entries, fill, found, run
from support import ErrorReply
from threshold_kit import RELOADABLE, flatten, repeat

NO_TIMEOUT = ("TIMEOUT", 0)


@pytest.mark.shards(1, 3)
def test_a_pattern_searches_its_first_200_terms(server, client):
    run(client, CREATE)
    client.pipeline([("HSET", f"d:{number:04}", "t", f"word{number:04}x", "g", f"tag{number:04}") for number in range(1000)])
    first_keys = [f"d:{number:04}" for number in range(200)]
    with server.client(resp=3) as modern:
        for query in ("word*", "*ord*", "w'wor?0*x'", "@g:{tag*}"):
            assert found(client, query) == first_keys, query
            assert modern.must("FT.SEARCH", "idx", query, "DIALECT", 2, *NO_TIMEOUT)[b"warning"] != [], query
        assert modern.must("FT.SEARCH", "idx", "word01*", *NO_TIMEOUT)[b"warning"] == []


def test_a_word_over_128_bytes_is_not_stemmed_and_only_its_first_64_letters_sound(client):
    run(client, "FT.CREATE idx SCHEMA t TEXT p TEXT NOSTEM PHONETIC dm:en")
    stems = {length: "ba" * (length // 2 - 3) + "rt" for length in (128, 130)}
    client.pipeline([("HSET", length, "t", stem + "ings") for length, stem in stems.items()])
    assert found(client, f"@t:{stems[128]}") == ["128"]
    assert found(client, f"@t:{stems[130]}") == []
    assert found(client, f"@t:{stems[130]}ings") == ["130"]
    client.must("HSET", "sound", "p", "f" + "a" * 63 + "t")
    assert found(client, "@p:f" + "o" * 63 + "k") == ["sound"]
    assert found(client, "@p:f" + "o" * 62 + "k") == []


def test_a_number_of_over_64_digits_is_one_word(client):
    run(client, CREATE)
    client.pipeline([("HSET", f"d:{length}", "t", "7" * length) for length in (63, 64, 65, 130)])
    for length in (63, 64, 65, 130):
        assert found(client, "7" * length) == [f"d:{length}"]


def test_matched_terms_lists_at_most_100(client):
    run(client, CREATE)
    words = {b"word%d" % number for number in range(150)}
    client.must("HSET", "d:1", "t", b" ".join(words))
    for requested, expected in ((99, 99), (101, 100)):
        _, row = client.must("FT.AGGREGATE", "idx", "word*", "APPLY", f"matched_terms({requested})", "AS", "terms", *NO_TIMEOUT)
        assert len(words.intersection(entries(row)["terms"])) == expected


def test_each_of_128_text_fields_is_searched_separately_after_a_reload(servers):
    with servers.slotwise(*RELOADABLE).start().client() as client:
        schema = flatten((f"field{number}", "TEXT") for number in range(128))
        assert isinstance(client.call("FT.CREATE", "idx", "SCHEMA", *schema, "extra", "TEXT"), ErrorReply)
        client.must("FT.CREATE", "idx", "SCHEMA", *schema)
        client.pipeline([("HSET", number, f"field{number}", "common") for number in range(128)])
        client.must("DEBUG", "RELOAD")
        for number in range(128):
            assert found(client, f"@field{number}:common") == [str(number)]


def test_a_cursor_has_pages_of_at_most_10000_rows_and_ends_at_the_configured_limit(client):
    run(client, CREATE)
    repeat(client, 10_500, "'HSET', 'd:' .. n, 'n', n")

    def read_pages(*options):
        (_, *rows), cursor = client.must("FT.AGGREGATE", "idx", "*", "LOAD", 1, "@n", *options, *NO_TIMEOUT)
        pages = [rows]
        while cursor:
            (_, *rows), cursor = client.must("FT.CURSOR", "READ", "idx", cursor)
            pages.append(rows)
        return [[int(number) for _, number in page] for page in pages if page]

    assert read_pages("WITHCURSOR", "COUNT", 20_000) == [list(range(1, 10_001)), list(range(10_001, 10_501))]
    assert read_pages("LIMIT", 0, 1500, "WITHCURSOR", "COUNT", 5000) == [list(range(1, 1501))]
    run(client, "CONFIG SET search-max-aggregate-results 5")
    assert read_pages("WITHCURSOR", "COUNT", 100) == [[1, 2, 3, 4, 5]]
    assert read_pages("WITHCURSOR", "COUNT", 3) == [[1, 2, 3], [4, 5]]
    assert read_pages("SORTBY", 2, "@n", "DESC", "MAX", 100, "WITHCURSOR") == [[10_500, 10_499, 10_498, 10_497, 10_496]]
    assert isinstance(client.call("FT.AGGREGATE", "idx", "*", "LIMIT", 0, 6), ErrorReply)


def test_highlighting_stops_after_16_megabytes_of_tags_and_keeps_the_text(client):
    run(client, CREATE)
    text = b"red " * 9000
    client.must("HSET", "d:1", "t", text)
    opening = b"<" * 1024
    closing = b">" * 1024
    _, _, (_, highlighted) = client.must("FT.SEARCH", "idx", "red", "HIGHLIGHT", "TAGS", opening, closing, *NO_TIMEOUT)
    assert highlighted.translate(None, b"<>") == text
    assert 8192 <= highlighted.count(opening + b"red" + closing) <= 8192 + len(text) // 2048 + 1


@pytest.mark.shards(1)
def test_a_union_of_so_many_ranges_that_planning_stops_listing_their_documents(client):
    run(client, CREATE)
    repeat(client, 8000, "'HSET', 'd:' .. n, 'n', n")
    starts = range(1, 7800, 13)
    ranges = [(start, start + 99) for start in starts if start % 1000 < 800]
    expected = {f"d:{number}" for low, high in ranges for number in range(low, high + 1)}
    assert found(client, "|".join(f"(@n:[{low} {high}])" for low, high in ranges)) == sorted(expected)


@pytest.mark.shards(1)
def test_the_best_results_may_lie_beyond_document_262144(client):
    """The summaries of each 64 documents are stored in chunks of 4,096, so their second chunk begins there."""
    documents = 266_000
    run(client, "FT.CREATE idx PREFIX 1 d: SCHEMA t TEXT NOSTEM g TAG")
    # The first keys are written last, and get the highest IDs. Texts with one word have the best scores.
    script = """for n = ARGV[1], ARGV[2], -1 do
        local is_short = n % 500 == 0 and (n < 3000 or n > 264000)
        redis.call('HSET', 'd:' .. n, 't', is_short and 'xx' or 'xx yy', 'g', 'g' .. n % 3)
    end"""
    for last in range(documents, 0, -2000):
        client.must("EVAL", script, 0, last, last - 1999)

    def is_short(number):
        return number % 500 == 0 and (number < 3000 or number > 264_000)

    def check(numbers):
        ranking = sorted(numbers, key=lambda number: not is_short(number))
        for query, matches in (("*", ranking), ("xx", ranking), ("@g:{g1}", [number for number in ranking if number % 3 == 1])):
            for length in (3, 20):
                reply = client.must("FT.SEARCH", "idx", query, "NOCONTENT", "LIMIT", 0, length, *NO_TIMEOUT)
                assert reply == [len(matches), *(b"d:%d" % number for number in matches[:length])], query
        _, *rows = client.must("FT.AGGREGATE", "idx", "*", "LOAD", 1, "@__key", "LIMIT", 0, 5, *NO_TIMEOUT)
        assert [key for _, key in rows] == [b"d:%d" % number for number in numbers[:5]]
        assert count(client, "-yy") == sum(map(is_short, numbers))

    check(range(1, documents + 1))
    client.must("DEL", *(f"d:{number}" for number in range(1, 1200)))
    check(range(1200, documents + 1))


def aggregate(*steps):
    return "FT.AGGREGATE", "idx", "*", *steps, *NO_TIMEOUT


def apply(expression):
    return aggregate("LOAD", 1, "@n", "APPLY", expression, "AS", "result")


def load(names):
    return "LOAD", len(names), *names


def properties(number):
    return [f"@p{index}" for index in range(number)]


def vector_index(dimension=2, links=16, effort=10):
    options = ("TYPE", "FLOAT32", "DISTANCE_METRIC", "L2", "DIM", dimension, "M", links, "EF_CONSTRUCTION", effort)
    return "FT.CREATE", f"vectors {dimension} {links} {effort}", "SCHEMA", "v", "VECTOR", "HNSW", len(options), *options


def within_polygon(vertices):
    """A polygon whose vertices lie on a parabola. The last one repeats the first."""
    points = ",".join(f"{number} {number * number}" for number in [*range(vertices - 1), 0])
    return "FT.SEARCH", "shapes", "@shape:[WITHIN $area]", "PARAMS", 2, "area", f"POLYGON(({points}))", "DIALECT", 3, *NO_TIMEOUT


#: Each documented limit, with a function that makes a request of a given size.
LIMITS = {
    "properties": (2048, lambda size: aggregate(*load(properties(size)))),
    "bytes of a property's name": (1024, lambda size: aggregate("APPLY", 1, "AS", "p" * size)),
    "sort keys": (8, lambda size: aggregate(*load(properties(size)), "SORTBY", size, *properties(size))),
    "bytes of an expression": (64 << 10, lambda size: apply("@n".ljust(size))),
    "properties of an expression": (256, lambda size: aggregate(
        *load(properties(size)), "APPLY", f"format('{'%s' * size}', {','.join(properties(size))})", "AS", "result",
    )),
    "long expressions in a pipeline": (4, lambda size: aggregate(*["FILTER", "1".ljust(60 << 10)] * size)),
    "arguments of RETURN": (3072, lambda size: ("FT.SEARCH", "idx", "*", "RETURN", size, *range(size), *NO_TIMEOUT)),
    "arguments of two RETURN clauses": (3072, lambda size: (
        "FT.SEARCH", "idx", "*", "RETURN", 1, "first", "RETURN", size - 1, *range(size - 1), *NO_TIMEOUT,
    )),
    "bytes of a tag": (1024, lambda size: ("FT.SEARCH", "idx", "red", "HIGHLIGHT", "TAGS", "<" * size, ">", *NO_TIMEOUT)),
    "terms to check": (256, lambda size: ("FT.SPELLCHECK", "idx", " ".join(f"word{number}" for number in range(size)))),
    "dimensions": (32_768, lambda size: vector_index(dimension=size)),
    "links": (4096, lambda size: vector_index(links=size)),
    "effort": (1_000_000, lambda size: vector_index(effort=size)),
    "vertices": (10_000, within_polygon),
}


def test_a_request_works_at_each_limit_and_is_refused_above_it(client):
    run(client, CREATE, "FT.CREATE shapes SCHEMA shape GEOSHAPE FLAT", "CONFIG SET search-timeout 0")
    fill(client, 3)
    for name, (limit, request) in LIMITS.items():
        assert not isinstance(reply := client.call(*request(limit)), ErrorReply), (name, reply)
        assert isinstance(client.call(*request(limit + 1)), ErrorReply), name


def test_an_expression_is_limited_in_its_time_format_and_in_its_memory(client):
    run(client, CREATE)
    client.must("HSET", "d:1", "n", 0, "list", "x," * 1_500_000)
    assert entries(client.must(*apply(f"timefmt(@n, '{'%Y'.ljust(1024)}')"))[1])["result"] == b"1970".ljust(1026)
    assert entries(client.must(*apply(f"timefmt(@n, '{'%Y'.ljust(1025)}')"))[1]).get("result") is None
    assert isinstance(client.call(*aggregate("LOAD", 1, "@list", "APPLY", "split(@list)", "AS", "parts")), ErrorReply)


def test_a_row_has_at_most_64_megabytes(client):
    run(client, CREATE)
    client.must("HSET", "d:1", "n", 0, "large", "x" * (1 << 20))

    def load_copies(copies):
        names = [f"copy{number}" for number in range(copies)]
        return client.call(*aggregate(*load(flatten(("@large", "AS", name) for name in names))))

    assert entries(load_copies(3)[1])["copy2"] == b"x" * (1 << 20)
    assert b"bytes processed for one row" in load_copies(65)


def test_errors_quote_only_the_start_of_a_long_argument(client):
    run(client, CREATE)
    long_word = "w" * 5000
    for request in (("FT.SEARCH", "idx", "*", long_word), ("FT.SEARCH", "idx", f"@{long_word}:[1 2]", "DIALECT", 2), aggregate(long_word)):
        reply = client.call(*request)
        assert isinstance(reply, ErrorReply)
        assert len(reply) < 300
