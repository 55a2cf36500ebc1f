"""JSON, time series, probabilistic types and vector sets, at the sizes where the server changes an encoding or an algorithm."""

import json
import random
import struct

import pytest
from support import ErrorReply
from threshold_kit import RELOADABLE, Twins, flatten, repeat, snapshot_in_progress


@pytest.fixture
def server(servers):
    return servers.slotwise(*RELOADABLE).start()


def is_error(reply, text):
    return isinstance(reply, ErrorReply) and text.encode() in reply


@pytest.mark.parametrize("length", [8192, 8193])
def test_an_array_of_floats_on_both_sides_of_the_longest_packed_one(client, seed, length):
    generator = random.Random(seed)
    numbers = [round(generator.uniform(-1, 1), 6) for _ in range(length)]
    client.must("JSON.SET", "document", "$", json.dumps({"numbers": numbers}))
    client.must("RESTORE", "copy", 0, client.must("DUMP", "document"))
    assert json.loads(client.must("JSON.GET", "copy", ".numbers")) == numbers
    assert client.must("JSON.ARRAPPEND", "document", ".numbers", "0.5") == length + 1
    client.must("JSON.SET", "document", "$.numbers[8191]", "0.25")
    client.must("JSON.DEL", "document", "$.numbers[0]")
    numbers[8191] = 0.25
    assert json.loads(client.must("JSON.GET", "document", ".numbers")) == [*numbers[1:], 0.5]


def test_decimals_with_more_than_63_digits_keep_their_value(client):
    texts = [f"0.{'0' * zeros}125" for zeros in range(58, 70)] * 20
    client.must("JSON.SET", "document", "$", f"[{','.join(texts)}]")
    assert json.loads(client.must("JSON.GET", "document")) == [float(text) for text in texts]


def test_objects_nest_127_levels_deep(client):
    def nested(levels):
        return '{"a":' * levels + "1" + "}" * levels

    client.must("JSON.SET", "document", "$", nested(127))
    assert is_error(client.call("JSON.SET", "document", "$", nested(128)), "recursion limit exceeded")
    assert client.must("JSON.GET", "document").decode() == nested(127)


def test_a_path_descends_at_most_512_levels_through_its_filters(client):
    client.must("JSON.SET", "document", "$", "[" * 120 + "1" + "]" * 120)

    def nested_filters(count):
        path = "$[0]"
        for _ in range(count):
            path = f"${'[0]' * 110}[?({path})]"
        return path

    assert client.must("JSON.TYPE", "document", nested_filters(2)) == [b"array"]
    assert is_error(client.call("JSON.TYPE", "document", nested_filters(6)), "too complex")


def test_a_filter_with_more_regular_expressions_than_are_cached(client):
    items = [{"text": f"item{number % 7}", "pattern": f"^item{number % 40}$"} for number in range(400)]
    client.must("JSON.SET", "document", "$", json.dumps(items))
    expected = [item for item in items if item["pattern"] == f"^{item['text']}$"]
    assert json.loads(client.must("JSON.GET", "document", "$[?(@.text =~ @.pattern)]")) == expected


def test_a_regular_expression_has_at_most_16_kilobytes(client):
    longest = "a" * (16 * 1024)
    client.must("JSON.SET", "document", "$", '["b"]')
    assert client.call("JSON.GET", "document", f'$[?(@ =~ "[{longest[3:]}b]")]') == b'["b"]'
    assert is_error(client.call("JSON.GET", "document", f'$[?(@ =~ "[{longest[2:]}b]")]'), "regular expression is too large")


def test_a_long_update_of_a_document_that_is_too_large_to_copy_changes_each_value_once(client):
    items = [{"count": number, "text": "x" * 400} for number in range(20_000)]
    client.must("JSON.SET", "document", "$", json.dumps(items))
    client.must("CONFIG", "SET", "in-flight-memory-limit", "2mb")
    expected = list(range(1, 20_001))
    assert json.loads(client.must("JSON.NUMINCRBY", "document", "$..count", 1)) == expected
    assert json.loads(client.must("JSON.GET", "document", "$[*].count")) == expected


def samples(client, key):
    return [(time, float(value)) for time, value in client.must("TS.RANGE", key, "-", "+")]


@pytest.mark.parametrize("encoding", ["COMPRESSED", "UNCOMPRESSED"])
def test_a_series_with_the_largest_chunks_takes_late_samples_and_deletions(client, encoding):
    """A chunk ends after 16,385 samples even if it has room for more, and a snapshot writes 64 KB of chunks at a time."""
    client.must("TS.CREATE", "series", "ENCODING", encoding, "CHUNK_SIZE", 1 << 20, "DUPLICATE_POLICY", "LAST")
    repeat(client, 33_000, "'TS.ADD', 'series', 2 * n, n * 7919 % 10007")
    model = {2 * number: number * 7919 % 10_007 for number in range(1, 33_001)}
    for time in (1, 32_769, 32_770, 32_771, 32_772, 50_001, 66_000):
        client.must("TS.ADD", "series", time, -1)
        model[time] = -1
    assert client.must("TS.DEL", "series", 32_000, 33_000) == 503
    expected = [(time, value) for time, value in sorted(model.items()) if not 32_000 <= time <= 33_000]
    with snapshot_in_progress(client):
        client.must("TS.DEL", "series", 10_000, 60_000)
    client.must("DEBUG", "RELOAD", "NOSAVE")
    assert samples(client, "series") == expected


def test_a_series_hides_expired_samples_that_it_frees_256_chunks_at_a_time(client):
    client.must("TS.CREATE", "series", "ENCODING", "UNCOMPRESSED", "CHUNK_SIZE", 48, "RETENTION", 10_000)
    client.must("TS.CREATE", "sums")
    client.must("TS.CREATERULE", "series", "sums", "AGGREGATION", "sum", 100)
    repeat(client, 3000, "'TS.ADD', 'series', n, 1")

    def info():
        reply = client.must("TS.INFO", "series")
        return dict(zip(reply[::2], reply[1::2]))

    added = []
    for time in range(100_000, 100_015):
        client.must("TS.ADD", "series", time, 2)
        added.append((time, 2))
        assert samples(client, "series") == added
        assert info()[b"totalSamples"] == len(added)
        assert info()[b"firstTimestamp"] == 100_000
    assert info()[b"chunkCount"] <= 6
    assert sum(value for _, value in samples(client, "sums")) == 3000


def labels(count):
    return flatten((f"label{number}", "value") for number in range(count))


#: Each documented limit of a query, with a function that makes a query of a given size.
SERIES_QUERY_LIMITS = {
    "selected labels": (4096, lambda count: ("TS.MGET", "SELECTED_LABELS", *labels(count)[::2], "FILTER", "kind=raw")),
    "filters": (4096, lambda count: ("TS.QUERYINDEX", *["kind=raw"] * count)),
    "bytes of filters": (1 << 20, lambda length: ("TS.QUERYINDEX", "kind=(raw,".ljust(length - 1, "x") + ")")),
    "aggregators": (16, lambda count: ("TS.RANGE", "series", "-", "+", "AGGREGATION", ",".join(["sum"] * count), 10)),
    "joined keys": (1024, lambda count: ("TS.NRANGE", count, *["series"] * count, "-", "+")),
    "timestamps": (65_536, lambda count: ("TS.RANGE", "series", "-", "+", "FILTER_BY_TS", *range(count))),
}


def test_a_query_of_series_works_at_each_limit_and_is_refused_above_it(client):
    client.must("TS.ADD", "series", 1, 5, "LABELS", "kind", "raw")
    for name, (limit, query) in SERIES_QUERY_LIMITS.items():
        assert len(client.must(*query(limit))) == 1, name
        assert isinstance(client.call(*query(limit + 1)), ErrorReply), name


def test_a_series_feeds_up_to_1024_rules(client):
    destinations = [f"sums{number}" for number in range(1025)]
    client.pipeline([("TS.CREATE", key) for key in ("series", *destinations)])
    *accepted, refused = client.pipeline([("TS.CREATERULE", "series", key, "AGGREGATION", "sum", 10) for key in destinations])
    assert set(accepted) == {b"OK"}
    assert isinstance(refused, ErrorReply)
    client.must("TS.MADD", "series", 1, 3, "series", 2, 4)
    client.must("DEBUG", "RELOAD")
    client.must("TS.ADD", "series", 10, 0)
    assert client.pipeline([("TS.GET", key) for key in destinations]) == [[0, b"7"]] * 1024 + [[]]


def test_a_default_rule_keeps_its_own_labels_when_the_source_has_the_most(client):
    client.must("CONFIG", "SET", "ts-compaction-policy", "sum:10m:0m")
    client.must("TS.ADD", "series", 1, 1, "LABELS", *labels(4096))
    client.must("DEBUG", "RELOAD")
    [(_, inherited, _)] = client.must("TS.MGET", "WITHLABELS", "FILTER", "aggregation=SUM")
    assert len(inherited) == 4096
    assert isinstance(client.call("CONFIG", "SET", "ts-compaction-policy", ";".join(f"sum:{number}m:0m" for number in range(1, 1026))), ErrorReply)


@pytest.mark.parametrize(("prefix", "reserve"), [("BF", (0.001, 10_000_000, "NONSCALING")), ("CF", (1 << 25,))])
def test_a_filter_over_16_megabytes_is_copied_in_chunks_beside_a_snapshot(client, prefix, reserve):
    items = range(2000)
    client.must(f"{prefix}.RESERVE", "source", *reserve)
    client.must(f"{prefix}.INSERT", "source", "ITEMS", *items)
    iterator, header = client.must(f"{prefix}.SCANDUMP", "source", 0)
    client.must(f"{prefix}.LOADCHUNK", "copy", iterator, header)
    lengths = []
    with snapshot_in_progress(client):
        while (chunk := client.must(f"{prefix}.SCANDUMP", "source", iterator))[0]:
            iterator, data = chunk
            lengths.append(len(data))
            client.must(f"{prefix}.LOADCHUNK", "copy", iterator, data)
        assert set(client.must(f"{prefix}.MEXISTS", "copy", *items)) == {1}
    assert len(lengths) == 2
    assert max(lengths) == 16 << 20
    client.must("DEBUG", "RELOAD", "NOSAVE")
    assert set(client.must(f"{prefix}.MEXISTS", "source", *items)) == {1}
    assert set(client.must(f"{prefix}.MEXISTS", "copy", *items)) == {0}


def test_a_large_cuckoo_filter_loses_no_item_in_long_chains_of_evictions(client):
    """After 64 evictions, an insert checks whether any free slot can be reached. In a large filter that check gives up."""
    client.must("CF.RESERVE", "filter", 8192, "BUCKETSIZE", 2, "MAXITERATIONS", 100, "EXPANSION", 0)
    replies = client.must("CF.INSERT", "filter", "ITEMS", *range(8500))
    stored = [item for item, reply in enumerate(replies) if reply == 1]
    assert 6500 < len(stored) <= 8192
    assert set(client.must("CF.MEXISTS", "filter", *stored)) == {1}


def test_a_large_increment_hardly_lowers_a_count_that_rarely_decays(client):
    """With this many rows, at most eight decrements are drawn one by one. Here fewer than one is expected in each row."""
    client.must("TOPK.RESERVE", "top", 2, 1, 4096, 0.5)
    client.must("TOPK.INCRBY", "top", "heavy", 20)
    client.must("TOPK.INCRBY", "top", "light", 100)
    assert client.must("TOPK.COUNT", "top", "heavy", "light") == [20, 0]


def random_vector(generator, dimension):
    return "FP32", struct.pack(f"<{dimension}f", *(generator.gauss(0, 1) for _ in range(dimension)))


def test_a_projection_over_64_kilobytes_reduces_vectors_as_in_redis(servers, client, seed):
    """The matrix is written in pieces of 64 KB, and applied to eight rows at a time."""
    generator = random.Random(seed)
    with servers.redis8().start().client() as reference:
        twins = Twins(client, reference)

        def add(name):
            return "VADD", "vectors", "REDUCE", 43, *random_vector(generator, 500), name, "NOQUANT"

        client.must(*add("first"))
        reference.must("RESTORE", "vectors", 0, client.must("DUMP", "vectors"))
        client.must("RESTORE", "vectors", 0, reference.must("DUMP", "vectors"), "REPLACE")
        for name in range(5):
            assert twins.call(*add(name)) == 1
            expected = [float(number) for number in reference.must("VEMB", "vectors", name)]
            assert [float(number) for number in client.must("VEMB", "vectors", name)] == pytest.approx(expected, rel=1e-5)


def test_a_graph_of_long_vectors_with_many_links_survives_removals(client, seed):
    """Only the first 2 KB of a vector are prefetched, and at most 32 neighbors are considered when links are replaced."""
    generator = random.Random(seed)
    vectors = {b"%d" % number: random_vector(generator, 520) for number in range(700)}
    client.pipeline([("VADD", "vectors", *vector, name, "NOQUANT", "M", 24, "EF", 48) for name, vector in vectors.items()])
    removed = generator.sample(sorted(vectors), 100)
    assert set(client.pipeline([("VREM", "vectors", name) for name in removed])) == {1}
    kept = sorted(vectors.keys() - removed)
    for name in kept[::20]:
        exact = client.must("VSIM", "vectors", *vectors[name], "TRUTH")
        assert exact[0] == name
        assert client.must("VSIM", "vectors", *vectors[name], "EF", 20_000) == exact
        assert client.must("VSIM", "vectors", *vectors[name], "EF", 20)[0] == name
        assert set(flatten(client.must("VLINKS", "vectors", name))) <= set(kept)
