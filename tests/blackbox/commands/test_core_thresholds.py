"""Redis's own data types and its Lua libraries, at the sizes where the server changes an encoding or an algorithm."""

import random
import struct
import time

import pytest
from power_kit import crc64
from process_kit import exchange, info_number, read_to_end
from support import wait_until
from threshold_kit import RELOADABLE, Twins, flatten, repeat

#: The types of DUMP payloads that Redis wrote before version 7.
HASH_ZIPMAP = 9
ZSET_ZIPLIST = 12
HASH_ZIPLIST = 13
#: The header of a ziplist or listpack has this count if it has this many entries or more.
COUNT_UNKNOWN = 65_535


@pytest.fixture
def twins(servers, client):
    with servers.redis8().start().client() as reference:
        yield Twins(client, reference)


def old_payload(value_type, blob):
    """A DUMP payload of RDB version 9 whose value is one string."""
    body = bytes([value_type]) + struct.pack(">BI", 0x80, len(blob)) + blob + struct.pack("<H", 9)
    return body + struct.pack("<Q", crc64(body))


def ziplist(strings):
    """A ziplist of strings with fewer than 250 bytes each."""
    entries = []
    previous_length = 0
    for string in strings:
        length = bytes([len(string)]) if len(string) < 64 else struct.pack(">H", 0x4000 | len(string))
        entries.append(bytes([previous_length]) + length + string)
        previous_length = len(entries[-1])
    body = b"".join(entries)
    header_length = 10
    end = header_length + len(body)
    return struct.pack("<IIH", end + 1, end - previous_length, min(len(strings), COUNT_UNKNOWN)) + body + b"\xff"


def zipmap(pairs):
    """A zipmap of short strings. Its first byte counts up to 253 pairs."""
    body = b"".join(bytes([len(field)]) + field + bytes([len(value), 0]) + value for field, value in pairs)
    return bytes([min(len(pairs), 254)]) + body + b"\xff"


def test_hrandfield_finds_the_few_fields_that_have_not_expired_among_thousands(servers):
    with servers.slotwise(*RELOADABLE).start().client() as client:
        client.must("DEBUG", "SET-ACTIVE-EXPIRE", 0)
        expiring = [f"old{number}" for number in range(5000)]
        keys = [f"hash{number}" for number in range(6)]
        for key in keys:
            client.must("HSET", key, f"kept in {key}", 1)
            client.must("HSETEX", key, "PX", 1, "FIELDS", len(expiring), *flatten((field, 1) for field in expiring))
        time.sleep(0.01)
        for key in keys:
            kept = f"kept in {key}".encode()
            assert client.pipeline([("HRANDFIELD", key)] * 3) == [kept] * 3
            assert client.must("HRANDFIELD", key, 2) == [kept]
            assert client.must("HRANDFIELD", key, -3) == [kept] * 3


def test_a_random_reply_ends_at_the_output_buffer_limit(server, client):
    client.must("CONFIG", "SET", "client-output-buffer-limit", "normal 1mb 0 0")
    client.must("SADD", "set", "member")
    with server.client() as greedy:
        greedy.send("SRANDMEMBER", "set", -10**12)
        read_to_end(greedy.socket)
    assert info_number(client, "stats", "client_output_buffer_limit_disconnections") == 1


def test_an_inline_request_has_at_most_64_kilobytes(server):
    longest = b"EXISTS ".ljust(64 * 1024 - 2, b"k")
    assert exchange(server, longest + b"\r\nQUIT\r\n") == b":0\r\n+OK\r\n"
    with server.client() as client:
        client.send_raw(longest + b"kkk\r\n")
        assert client.read()[0].value() == b"ERR Protocol error: too big inline request"


def test_the_error_for_an_unknown_command_quotes_128_bytes_of_its_arguments(twins):
    for arguments in (["a" * 127, "b"], ["a" * 200, "b"], ["word"] * 40):
        assert twins.call("NOSUCH", *arguments).startswith(b"ERR unknown command")


def test_messagepack_chooses_the_widths_of_redis(twins):
    lengths = [15, 16, 31, 32, 255, 256, 65_535, 65_536]
    builders = [
        "local value = string.rep('x', ARGV[1])",
        "local value = {} for n = 1, ARGV[1] do value[n] = n end",
    ]
    round_trip = " local packed = cmsgpack.pack(value) return {redis.sha1hex(packed), #cmsgpack.unpack(packed)}"
    for builder in builders:
        replies = twins.pipeline([("EVAL", builder + round_trip, 0, length) for length in lengths])
        assert [unpacked_length for _, unpacked_length in replies] == lengths

    # The order of a map's entries is not specified, so only its header is compared.
    of_map = """local map = {} for n = 1, ARGV[1] do map[-n] = true end
        local packed = cmsgpack.pack(map)
        local count = 0 for _ in pairs(cmsgpack.unpack(packed)) do count = count + 1 end
        return {packed:byte(1), #packed, count}"""
    assert [reply[2] for reply in twins.pipeline([("EVAL", of_map, 0, length) for length in lengths])] == lengths

    integers = [sign * (1 << bits) + offset for sign in (1, -1) for bits in (5, 7, 8, 15, 16, 31, 32) for offset in (-1, 0, 1)]
    of_integer = "local packed = cmsgpack.pack(tonumber(ARGV[1])) return {packed, cmsgpack.unpack(packed)}"
    assert [reply[1] for reply in twins.pipeline([("EVAL", of_integer, 0, integer) for integer in integers])] == integers


def test_tohex_writes_at_most_eight_digits(twins):
    assert twins.call("EVAL", "return {bit.tohex(255, 8), bit.tohex(255, 9), bit.tohex(255, -100)}", 0) == [b"000000ff"] * 2 + [b"000000FF"]


def test_cjson_encodes_1000_levels_whatever_its_setting(client):
    script = """local json = cjson.new() json.encode_max_depth(5000)
        local value = 1 for _ = 1, ARGV[1] do value = {value} end
        return json.encode(value)"""
    assert client.call("EVAL", script, 0, 1000) == b"[" * 1000 + b"1" + b"]" * 1000
    assert b"excessive nesting (1001)" in client.call("EVAL", script, 0, 1001)


def test_cjson_encodes_a_marked_array_of_over_a_million_elements(client):
    length = (1 << 20) + 1
    script = """local json = cjson.new() json.decode_array_with_array_mt(true)
        local array = json.decode('[]') for n = 1, ARGV[1] do array[n] = true end
        return json.encode(array)"""
    assert client.must("EVAL", script, 0, length) == b"[" + b",".join([b"true"] * length) + b"]"


def test_rounding_carries_into_the_next_digit_or_overflows(twins):
    assert twins.call("INCRBYFLOAT", "sum", "0.999999999999999999") == b"1"
    assert twins.call("INCRBYFLOAT", "sum", "-9.999999999999999999") == b"-9"
    twins.pipeline([("INCRBYFLOAT", "huge", "1.18973149535723176507e4932"), ("INCRBYFLOAT", "huge", "1.18973149535723176502e4932")])


def test_bitwise_operations_on_arrays_truncate_floats_beyond_53_bits(twins):
    for value in ("9007199254740991.0", "9007199254740992.0", "-9007199254740994.0", "4611686018427387904.0", "1e+18", "1e+19"):
        twins.pipeline([("ARSET", "array", 0, value, 5), *(("AROP", "array", 0, 1, operation) for operation in ("AND", "OR", "XOR"))])


def test_a_search_within_centimeters_finds_the_members_of_redis(twins):
    twins.call("GEOADD", "places", *flatten((13 + number / 500_000, 52, number) for number in range(20)))
    for meters in (0, 0.01, 0.1, 0.5, 2):
        assert b"10" in twins.call("GEOSEARCH", "places", "FROMMEMBER", 10, "BYRADIUS", meters, "m", "ASC")


def test_the_access_counter_stops_at_255(twins):
    twins.call("CONFIG", "SET", "maxmemory-policy", "allkeys-lfu", "lfu-log-factor", 0, "lfu-decay-time", 0)
    twins.call("SET", "key", "value")
    assert twins.pipeline([("GET", "key"), ("OBJECT", "FREQ", "key")] * 300)[-1] == 255


def test_intersections_and_differences_of_more_than_four_small_sets(client, seed):
    generator = random.Random(seed)
    members = [b"member%d" % number for number in range(100)]
    large = {f"large{number}": set(generator.sample(members, 90)) for number in range(7)}
    small = {f"small{number}": set(generator.sample(members, 17)) for number in range(7)}
    client.pipeline([("SADD", key, *values) for key, values in {**large, **small}.items()])
    common = set.intersection(*large.values())
    assert set(client.must("SINTER", *large)) == common
    assert client.must("SINTERCARD", len(large), *large) == len(common)
    assert set(client.must("SDIFF", "large0", *small)) == large["large0"].difference(*small.values())


def test_list_settings_beyond_16_bits_work_as_in_redis(twins):
    twins.call("CONFIG", "SET", "list-max-listpack-size", 65_537, "list-compress-depth", 65_537)
    twins.call("RPUSH", "list", *range(10))
    assert twins.call("OBJECT", "ENCODING", "list") == b"listpack"
    twins.call("RPUSH", "list", *range(10_000))
    twins.pipeline([("OBJECT", "ENCODING", "list"), ("LINSERT", "list", "BEFORE", 5000, "new"), ("LRANGE", "list", 0, -1)])


@pytest.mark.parametrize(("count", "length"), [(128, 64), (129, 8), (253, 8), (254, 8), (600, 8), (3, 65)])
def test_old_encodings_are_converted_at_the_configured_limits(twins, count, length):
    twins.call("CONFIG", "SET", "hash-max-listpack-entries", 512)
    pairs = [((b"name%d" % number).ljust(length, b"."), b"%d" % number) for number in range(count)]
    twins.pipeline([
        ("RESTORE", "zipmap", 0, old_payload(HASH_ZIPMAP, zipmap(pairs))),
        ("RESTORE", "zset", 0, old_payload(ZSET_ZIPLIST, ziplist(flatten(pairs)))),
        ("RESTORE", "hash", 0, old_payload(HASH_ZIPLIST, ziplist(flatten(pairs)))),
    ])
    assert twins.call("ZRANGE", "zset", 0, -1, "WITHSCORES") == flatten(pairs)
    for key in ("zipmap", "hash"):
        assert twins.call("HLEN", key) == count
        assert twins.call("HMGET", key, *dict(pairs)) == list(dict(pairs).values())
    twins.call("OBJECT", "ENCODING", "zipmap")
    assert twins.tested.must("OBJECT", "ENCODING", "zset") == (b"listpack" if count <= 128 and length <= 64 else b"skiplist")
    assert twins.tested.must("OBJECT", "ENCODING", "hash") == (b"listpack" if count <= 512 and length <= 64 else b"hashtable")


def test_a_listpack_grows_and_shrinks_across_65535_entries(twins):
    twins.call("CONFIG", "SET", "zset-max-listpack-entries", 100_000, "hash-max-listpack-entries", 100_000)
    count = COUNT_UNKNOWN // 2 + 3
    entries = ziplist(flatten((b"m%d" % number, b"%d" % number) for number in range(count)))
    twins.pipeline([("RESTORE", "zset", 0, old_payload(ZSET_ZIPLIST, entries)), ("RESTORE", "hash", 0, old_payload(HASH_ZIPLIST, entries))])
    last = f"m{count - 1}"
    reads = [
        ("ZCARD", "zset"), ("ZRANK", "zset", last), ("ZREVRANK", "zset", last), ("ZRANGE", "zset", -2, -1, "WITHSCORES"),
        ("HLEN", "hash"), ("HGET", "hash", last), ("OBJECT", "ENCODING", "zset"), ("OBJECT", "ENCODING", "hash"),
    ]
    assert twins.pipeline(reads)[0] == count
    for number in range(5):
        twins.pipeline([("ZREM", "zset", f"m{number}"), ("HDEL", "hash", f"m{number}"), *reads])
    for number in range(5):
        twins.pipeline([("ZADD", "zset", -number, f"new{number}"), ("HSET", "hash", f"new{number}", 1), *reads])
    twins.reference.must("RESTORE", "zset", 0, twins.tested.must("DUMP", "zset"), "REPLACE")
    twins.pipeline([("ZREMRANGEBYRANK", "zset", 10, -10), *reads, ("ZRANGE", "zset", 0, -1)])


def test_a_stream_node_with_more_than_65535_listpack_entries(twins):
    twins.call("CONFIG", "SET", "stream-node-max-entries", 20_000, "stream-node-max-bytes", 0)
    for client in (twins.tested, twins.reference):
        client.must("EVAL", "local fields = {} for n = 1, 400 do fields[n] = n end"
                    " for n = 1, 400 do redis.call('XADD', KEYS[1], n, unpack(fields)) end", 1, "stream")
    reads = [("XLEN", "stream"), ("XRANGE", "stream", 398, "+"), ("XREVRANGE", "stream", 330, "-", "COUNT", 8)]
    twins.pipeline([*reads, ("XDEL", "stream", 399), ("XTRIM", "stream", "MAXLEN", "~", 10), ("XTRIM", "stream", "MINID", 327), *reads])
    payloads = [client.must("DUMP", "stream") for client in (twins.tested, twins.reference)]
    for payload in payloads:
        assert twins.pipeline([("RESTORE", "stream", 0, payload, "REPLACE"), *reads])[1] == 73


@pytest.mark.parametrize("references", ["ACKED", "DELREF"])
def test_trimming_a_stream_with_groups_stops_at_its_limit(twins, references):
    twins.pipeline([("XADD", "stream", number, "field", number) for number in range(1, 1001)])
    twins.pipeline([("XGROUP", "CREATE", "stream", "group", 0), ("XREADGROUP", "GROUP", "group", "reader", "STREAMS", "stream", ">")])
    twins.call("XACK", "stream", "group", *(number for number in range(1, 1001) if number % 150))
    for limit in (99, 100, 250, 1000):
        twins.pipeline([
            ("XTRIM", "stream", "MAXLEN", "~", 300, "LIMIT", limit, references),
            ("XRANGE", "stream", "-", "+", "COUNT", 10),
            ("XPENDING", "stream", "group"),
        ])
    assert twins.call("XLEN", "stream") < 1000


def test_xpending_searches_more_than_8192_entries_of_one_consumer(client):
    repeat(client, 9000, "'XADD', 'stream', n, 'field', 1")
    client.must("XGROUP", "CREATE", "stream", "group", 0)
    client.must("EVAL", "redis.call('XREADGROUP', 'GROUP', 'group', 'reader', 'STREAMS', KEYS[1], '>')", 1, "stream")
    day_ms = 86_400_000
    client.must("XCLAIM", "stream", "group", "reader", 0, 5, 8500, 9000, "IDLE", day_ms, "JUSTID")
    pending = client.must("XPENDING", "stream", "group", "IDLE", day_ms, "-", "+", 10, "reader")
    assert [entry[0] for entry in pending] == [b"5-0", b"8500-0", b"9000-0"]


@pytest.mark.jemalloc
def test_a_stream_with_thousands_of_producers_is_freed_in_the_background(client):
    client.must("XADD", "stream", "*", "field", 1)
    client.must("XCFGSET", "stream", "IDMP-DURATION", 86_400)
    repeat(client, 5000, "'XADD', 'stream', 'IDMP', string.rep('p', 1000) .. n, 'id', '*', 'field', 1")
    client.must("CONFIG", "SET", "maxmemory", "1gb")
    stream_bytes = client.must("MEMORY", "USAGE", "stream", "SAMPLES", 0)
    assert stream_bytes > 5_000_000
    wait_until(lambda: info_number(client, "memory", "used_memory") > stream_bytes, 10, "the stream to be counted")
    assert b"too little data" not in client.must("MEMORY", "DOCTOR")
    before = info_number(client, "memory", "used_memory")
    client.must("UNLINK", "stream")
    wait_until(lambda: info_number(client, "memory", "used_memory") < before - stream_bytes * 0.7, 10, "the memory to be freed")


@pytest.mark.jemalloc
@pytest.mark.shards(1)
def test_more_than_1024_values_wait_to_be_freed_in_the_background(client):
    client.must("SADD", "set", *(f"member{number}" for number in range(200)))
    repeat(client, 1500, "'COPY', 'set', n")
    assert client.must("UNLINK", *range(1, 1501)) == 1500
    assert set(client.pipeline([("SCARD", "set")] * 100)) == {200}
    wait_until(lambda: info_number(client, "memory", "lazyfreed_objects") == 1500, 10, "the values to be freed")


def test_debug_object_calls_a_string_over_44_bytes_raw(servers):
    with servers.slotwise(*RELOADABLE).start().client() as client:
        for length, encoding in ((44, b"embstr"), (45, b"raw")):
            client.must("SET", "key", "x" * length)
            assert b" encoding:%s " % encoding in client.must("DEBUG", "OBJECT", "key")


def test_lolwut_draws_at_most_200_columns_and_rows(client):
    def dimensions(size):
        rows = client.must("LOLWUT", size, size).decode().splitlines()
        return len(rows), len(rows[0])

    assert dimensions(199) < dimensions(200) == dimensions(5000)


def test_migrate_sends_values_on_both_sides_of_64_kilobytes(servers, client, seed):
    generator = random.Random(seed)
    values = {f"key{length}": generator.randbytes(length) for length in (65_000, 66_000, 10, 200_000, 300_000)}
    client.must("MSET", *flatten(values.items()))
    target = servers.redis8().start()
    assert client.must("MIGRATE", "127.0.0.1", target.port, "", 0, 60_000, "KEYS", *values) == b"OK"
    assert client.must("DBSIZE") == 0
    with target.client() as reference:
        assert reference.must("MGET", *values) == list(values.values())
