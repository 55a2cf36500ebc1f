"""RESTORE accepts a payload at each limit of its reader. Above the limit it refuses the payload and keeps the key's old value."""

import math
import random
import string
import struct

import pytest
from power_kit import crc64
from support import ErrorReply
from threshold_kit import flatten

pytestmark = pytest.mark.shards(1)

#: The types of DUMP payloads.
MODULE = 7
HASH_ZIPLIST = 13
ARRAY = 28
RDB_VERSION = 12
#: The opcodes of the fields of a module's value.
END, UNSIGNED, DOUBLE, STRING = b"\0", b"\2", b"\4", b"\5"
MODULE_NAME_ALPHABET = string.ascii_uppercase + string.ascii_lowercase + string.digits + "-_"
#: A table makes the checksum quick enough for a payload of half a megabyte.
CHECKSUMS_OF_BYTES = [crc64([byte]) for byte in range(256)]


def length(number):
    return bytes([number]) if number < 64 else struct.pack(">BQ", 0x81, number)


def blob(content):
    return length(len(content)) + content


def payload(value_type, content):
    body = bytes([value_type]) + content + struct.pack("<H", RDB_VERSION)
    checksum = 0
    for byte in body:
        checksum = CHECKSUMS_OF_BYTES[(checksum ^ byte) & 0xFF] ^ checksum >> 8
    return body + struct.pack("<Q", checksum)


def field(value):
    if isinstance(value, bytes):
        return STRING + blob(value)
    if isinstance(value, float):
        return DOUBLE + struct.pack("<d", value)
    return UNSIGNED + length(value)


def module_payload(name, version, fields, ending=END):
    module_id = 0
    for letter in name:
        module_id = module_id << 6 | MODULE_NAME_ALPHABET.index(letter)
    return payload(MODULE, length(module_id << 10 | version) + b"".join(map(field, fields)) + ending)


def restore(client, accepted):
    client.must("RESTORE", "key", 0, accepted, "REPLACE")


def assert_refused(client, refused):
    before = client.must("DUMP", "key")
    reply = client.call("RESTORE", "key", 0, refused, "REPLACE")
    assert isinstance(reply, ErrorReply) and b"Bad data format" in reply, reply
    assert client.must("DUMP", "key") == before


def test_a_ziplist_has_a_complete_header(client):
    entries = b"\0\1f\3\1v"
    ziplist = struct.pack("<IIH", 17, 13, 2) + entries + b"\xff"
    restore(client, payload(HASH_ZIPLIST, blob(ziplist)))
    assert client.must("HGETALL", "key") == [b"f", b"v"]
    for header_bytes in range(10):
        header = struct.pack("<IIH", header_bytes + 1, 10, 0)[:header_bytes]
        assert_refused(client, payload(HASH_ZIPLIST, blob(header + b"\xff")))


def test_a_short_string_of_an_array_has_at_most_7_bytes(client):
    def array(text):
        count, has_last_insertion, index, short_string_tag = 1, 0, 5, 3
        return payload(ARRAY, bytes([count, has_last_insertion, index, short_string_tag]) + blob(text))

    restore(client, array(b"x" * 7))
    assert client.must("ARGET", "key", 5) == b"x" * 7
    assert_refused(client, array(b"x" * 8))


def test_a_suggestion_has_at_most_1024_bytes(client):
    def dictionary(text):
        return module_payload("trietype0", 1, [1, text + b"\0", 1.0, b"\0"])

    restore(client, dictionary(b"x" * 1024))
    assert client.must("FT.SUGGET", "key", "xx") == [b"x" * 1024]
    assert_refused(client, dictionary(b"x" * 1025))


def test_a_time_series_has_no_timestamp_over_63_bits(client):
    def series(retention):
        chunk_bytes, uncompressed = 48, 1
        header = [b"key", retention, chunk_bytes, uncompressed, 7, 1.5, 1, 0, 0, 0, 0.0, 0, 0]
        chunk = [7, 1, chunk_bytes, struct.pack("<Qd", 7, 1.5).ljust(chunk_bytes, b"\0")]
        return module_payload("TSDB-TYPE", 8, [*header, 1, *chunk])

    restore(client, series(2**63 - 1))
    assert client.must("TS.RANGE", "key", "-", "+") == [[7, b"1.5"]]
    assert_refused(client, series(2**63))


#: A sub-filter of 64 bits for one item, with an error rate of one half.
BITS_PER_ITEM = 1 / math.log(2)
BLOOM_OPTIONS = 5


def test_a_bloom_filter_has_at_most_1075_sub_filters(client):
    def bloom(count):
        sub_filter = [1, 0.5, 1, BITS_PER_ITEM, 64, 0, bytes(8), 0]
        return module_payload("MBbloom--", 4, [0, count, BLOOM_OPTIONS, 1, *sub_filter * count])

    def scandump_header(count):
        sub_filter = struct.pack("<QQQddIQB", 8, 64, 0, 0.5, BITS_PER_ITEM, 1, 1, 0)
        return struct.pack("<QIII", 0, count, BLOOM_OPTIONS, 1) + sub_filter * count

    restore(client, bloom(1075))
    client.must("BF.LOADCHUNK", "loaded", 1, scandump_header(1075))
    for key in ("key", "loaded"):
        assert client.must("BF.INFO", key, "FILTERS") == [1075]
        assert client.must("BF.ADD", key, "item") == 1
        assert client.must("BF.EXISTS", key, "item") == 1
    assert_refused(client, bloom(1076))
    for count in (1076, 1077):
        assert isinstance(client.call("BF.LOADCHUNK", "refused", 1, scandump_header(count)), ErrorReply)
    assert client.must("EXISTS", "refused") == 0


def test_a_top_k_sketch_has_at_most_4096_rows(client):
    def top_k(depth):
        return module_payload("TopK-TYPE", 0, [1, 1, depth, 0.9, bytes(8 * depth), bytes(24), b"\0"])

    restore(client, top_k(4096))
    client.must("TOPK.ADD", "key", "item", "item")
    assert client.must("TOPK.LIST", "key", "WITHCOUNT") == [b"item", 2]
    assert_refused(client, top_k(4097))


def test_an_array_of_a_sketch_is_smaller_than_2_gigabytes(client):
    client.must("SET", "key", "old")
    announced_array = STRING + length(2**31)
    assert_refused(client, module_payload("TopK-TYPE", 0, [1, 2**28, 1, 0.9], announced_array + bytes(100)))


#: A t-digest with a compression of 10 has a capacity of 70 centroids, which a payload may exceed by 64.
CENTROIDS_MAX = 134


def t_digest(weights, ending=END):
    means = [float(number) for number in range(len(weights))]
    header = [10.0, means[0], means[-1], 70, len(weights), 0, 1, sum(weights), 0.0]
    return module_payload("TDIS-TYPE", 0, [*header, *means, *weights], ending)


def observations(client):
    reply = client.must("TDIGEST.INFO", "key")
    return reply[reply.index(b"Observations") + 1]


def test_a_t_digest_is_limited_in_its_centroids_and_their_weights(client):
    restore(client, t_digest([1.0] * CENTROIDS_MAX))
    client.must("TDIGEST.ADD", "key", 1000)
    assert observations(client) == CENTROIDS_MAX + 1
    assert client.must("TDIGEST.QUANTILE", "key", 0, 1) == [b"0", b"1000"]
    assert_refused(client, t_digest([1.0] * (CENTROIDS_MAX + 1)))
    restore(client, t_digest([2.0**62]))
    assert observations(client) == 2**62
    assert_refused(client, t_digest([2.0**64]))


def test_the_buffer_of_a_t_digest_is_limited_like_its_centroids(client):
    def with_buffer(count):
        merged = struct.pack("<Q", 0)
        nodes = struct.pack("<dQ", 0, 1) * count
        return t_digest([float(count)], END + b"\xfa" + blob(b"slotwise-tdigest-1") + blob(merged + nodes))

    restore(client, with_buffer(CENTROIDS_MAX + 1))
    assert observations(client) == CENTROIDS_MAX + 1
    assert_refused(client, with_buffer(CENTROIDS_MAX + 2))


def vector_set(elements, m=2):
    """A set of two-dimensional unit vectors. Each element is its angle and its list of links for each level; its name is its index."""
    fields = [2, len(elements), m << 8, 0]
    [one] = struct.unpack("<I", struct.pack("<f", 1))
    for number, (angle, levels) in enumerate(elements):
        links = flatten((len(level), 2 * m, *level) for level in levels)
        integers = [number, len(levels) - 1, *links, one]
        fields += [b"%d" % number, struct.pack("<2f", math.cos(angle), math.sin(angle)), len(integers), *integers]
    return module_payload("vectorset", 0, fields)


def nearest(client, angle, count):
    names = client.must("VSIM", "key", "VALUES", 2, math.cos(angle), math.sin(angle), "COUNT", count, "EF", 20)
    return [int(name) for name in names]


def test_a_vector_set_is_limited_in_its_links(client):
    pair = [(0, [[1]]), (1, [[0]])]
    restore(client, vector_set(pair, m=4096))
    assert nearest(client, 0.9, 2) == [1, 0]
    assert_refused(client, vector_set(pair, m=4097))
    assert_refused(client, vector_set([(0, [[1] * 2**18]), (1, [[0]])]))


def test_a_vector_set_with_more_than_16_levels_keeps_its_elements(client):
    restore(client, vector_set([(0, [[1]] * 20), (1, [[0]] * 20)], m=4))
    assert client.must("VLINKS", "key", 0) == [[b"1"]] * 16
    client.must("VADD", "key", "VALUES", 2, math.cos(2), math.sin(2), 2, "NOQUANT", "M", 4)
    assert client.must("VREM", "key", 0) == 1
    restore(client, client.must("DUMP", "key"))
    assert nearest(client, 0, 3) == [1, 2]


def test_a_search_in_a_graph_that_is_not_connected_finds_the_nearest_vectors(client, seed):
    """Sets of up to 512 elements are always scanned. In this one, each element is linked only to one other."""
    angles = [number / 200 for number in range(600)]
    random.Random(seed).shuffle(angles)
    restore(client, vector_set([(angle, [[number ^ 1]]) for number, angle in enumerate(angles)]))
    for wanted in (0.101, 1.501, 2.901):
        ranking = sorted(range(len(angles)), key=lambda number: abs(angles[number] - wanted))
        assert nearest(client, wanted, 5) == ranking[:5]


def test_a_filtered_search_ends_with_fewer_results_once_its_effort_is_spent(client):
    """Each element is linked to the two with the nearest angles, so the search passes the elements in the order of their distance."""
    count = 600
    restore(client, vector_set([(number / 200, [[(number - 1) % count, (number + 1) % count]]) for number in range(count)]))
    for number in (0, 2, 290):
        assert client.must("VSETATTR", "key", number, '{"wanted":1}') == 1

    def search(effort):
        return client.must("VSIM", "key", "ELE", 0, "COUNT", 5, "EF", 5, "FILTER", ".wanted == 1", "FILTER-EF", effort)

    assert search(10) == [b"0", b"2"]
    assert search(1000) == [b"0", b"2", b"290"]
