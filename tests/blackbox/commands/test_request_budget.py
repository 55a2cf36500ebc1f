"""A short request cannot exhaust memory: beyond its budget it fails, changes nothing and evicts nothing."""

import re
import resource
from pathlib import Path

import pytest
from support import Client, ErrorReply, wait_until
from test_every_command import LINES, words_of

pytestmark = [pytest.mark.shards(2), pytest.mark.jemalloc]

MB = 1 << 20
LONG = "x" * 100_000
MANY = 5000
EXTREMES = (400_000_000, -50_000_000, 2**32 - 1, 2**63 - 1, -(2**63) + 1)


def counter(client, name):
    return int(re.search(rf"\n{name}:(\d+)", client.must("INFO").decode())[1])


def memory_of(server, field):
    return int(re.search(rf"{field}:\s*(\d+)", Path(f"/proc/{server.pid}/status").read_text())[1]) << 10


@pytest.fixture
def cache(servers):
    """A client of a cache, which must end without evictions and without having used much memory."""
    server = servers.slotwise("--maxmemory", "32mb", "--maxmemory-policy", "allkeys-lru", "--request-memory-limit", "4mb",
                              "--enable-debug-command", "yes").start()
    with server.client() as client:
        client.must("MSET", *(word for number in range(1000) for word in (f"cached:{number}", number)))
        before, cap = memory_of(server, "VmHWM"), memory_of(server, "VmSize") + 3000 * MB
        resource.prlimit(server.pid, resource.RLIMIT_AS, (cap, cap))
        yield client
        assert counter(client, "evicted_keys") == 0
        assert memory_of(server, "VmHWM") - before < 150 * MB


def test_every_command_with_keys_survives_extreme_numbers(cache):
    tried = set()
    for words in map(words_of, LINES):
        keys = cache.call("COMMAND", "GETKEYS", *words)
        if isinstance(keys, ErrorReply) or words[0] in (b"MIGRATE", b"WATCH"):
            continue
        numbers = [at for at, word in enumerate(words) if re.fullmatch(rb"-?\d+", word)]
        variants = [[*words[:at], extreme, *words[at + 1:]] for at in numbers for extreme in EXTREMES]
        for variant in variants + [[*words, extreme] for extreme in EXTREMES]:
            # On copies of the keys, and in a transaction, where nothing blocks.
            *_, replies, _, _ = cache.pipeline([*(("COPY", key, key, "DB", 9) for key in keys), ("SELECT", 9), ("MULTI",),
                                                ("DEBUG", "DIGEST-VALUE", *keys), variant, ("DEBUG", "DIGEST-VALUE", *keys), ("EXEC",),
                                                ("DEL", *keys), ("SELECT", 0)])
            if isinstance(replies, list):
                tried.add(words[0])
                if isinstance(replies[1], ErrorReply) and replies[1].startswith(b"OOM"):
                    assert replies[0] == replies[2], variant
        assert counter(cache, "evicted_keys") == 0, words
        cache.pipeline([("MULTI",), words, ("EXEC",)])
    assert len(tried) > 200


def test_requests_that_multiply_their_data_are_refused(cache):
    for command in [
        ("SET", "s", LONG), ("HSET", "h", "f", LONG), ("SADD", "set", LONG), ("ZADD", "z", 1, LONG), ("RPUSH", "l", *["s"] * MANY),
        ("XADD", "x", "1-1", "f", LONG), ("XGROUP", "CREATE", "x", "g", 0), ("XREADGROUP", "GROUP", "g", "c", "STREAMS", "x", ">"),
        ("ARSET", "a", 0, LONG), ("JSON.SET", "j", "$", f'["{LONG}"]'), ("JSON.SET", "zeros", "$", str([0] * MANY)),
        ("VADD", "v", "VALUES", 1, 1, LONG), ("TS.CREATE", "t", "LABELS", "a", "b", "long", LONG), ("SET", "text", "x" * 9000),
    ]:
        cache.must(*command)
    table = f"local t = {{}} for i = 1, {MANY} do t[i] = ARGV[1] end "
    changes = counter(cache, "rdb_changes_since_last_save")
    for command in [
        ("MGET", *["s", "h", "l"] * MANY), ("HMGET", "h", *["f"] * MANY), ("HGETEX", "h", "EX", 99, "FIELDS", MANY, *["f"] * MANY),
        ("SRANDMEMBER", "set", -MANY), ("ZRANDMEMBER", "z", -MANY), ("HRANDFIELD", "h", -MANY, "WITHVALUES"), ("VRANDMEMBER", "v", -MANY),
        ("SORT", "l", "BY", "nosort", "GET", "*"), ("SORT", "l", "BY", "nosort", "GET", "*", "STORE", "new"), ("SORT", "l", "BY", "*", "ALPHA"),
        ("XREAD", "STREAMS", *["x"] * MANY, *[0] * MANY), ("XREADGROUP", "GROUP", "g", "c", "STREAMS", *["x"] * MANY, *[0] * MANY),
        ("XCLAIM", "x", "g", "other", 0, *["1-1"] * MANY), ("ARMGET", "a", *[0] * MANY),
        ("JSON.MGET", *["j"] * MANY, "$"), ("JSON.GET", "j", f"${[0] * 500}"), ("JSON.GET", "zeros", "INDENT", LONG),
        ("JSON.RESP", "j", f"${[0] * 60}"), ("JSON.SET", "zeros", "$[:400]", f'"{LONG}"'),
        ("SETRANGE", "s", 400 * MB, "x"), ("SETBIT", "new", 2**32 - 1, 1), ("BITFIELD", "s", "SET", "u8", 2**31, 1),
        ("VADD", "new", "REDUCE", 4000, "FP32", bytes(16_000), "e"),
        ("ARMSET", "new", *(word for index in range(0, 5_000_000, 120) for word in (index, 1))), ("LCS", "text", "text"),
        ("TS.MGET", "SELECTED_LABELS", *["long"] * 900, "FILTER", "a=b"), ("COMMAND", "DOCS", *["client"] * MANY),
        ("EVAL", table + "return t", 0, LONG), ("EVAL", table + "return {map = t}", 0, LONG),
        ("EVAL", table + "return #cjson.encode(t)", 0, LONG), ("EVAL", table + "return #table.concat(t)", 0, LONG),
        ("EVAL", table + "redis.call('RPUSH', 'new', unpack(t))", 0, LONG),
    ]:
        reply = cache.call(*command)
        assert isinstance(reply, ErrorReply) and re.search(rb"memory|too large", reply), str(command)[:80]
        assert counter(cache, "rdb_changes_since_last_save") == changes, str(command)[:80]
    assert cache.must("MGET", *["s"] * 30) == [LONG.encode()] * 30
    cache.must("TS.MADD", "t", 1, 1, "t", 9_000_000, 1)
    [reply] = cache.pipeline([("MULTI",), ("TS.RANGE", "t", "-", "+", "AGGREGATION", "sum", 1, "EMPTY"), ("EXEC",)])[2]
    assert reply.startswith(b"OOM")


@pytest.mark.parametrize("write, reads", [
    ("'APPEND', 'k', text", ["GET k", "MGET k", "GETRANGE k 0 -1", "DUMP k"]),
    ("'HSET', 'k', i .. text, text", ["HGETALL k", "HKEYS k", "HVALS k", "HSCAN k 0 COUNT 99999", "HRANDFIELD k 99999"]),
    ("'RPUSH', 'k', text", ["LRANGE k 0 -1", "SORT k ALPHA", "SORT_RO k BY nosort"]),
    ("'SADD', 'k', text", ["SMEMBERS k", "SUNION k", "SINTER k k", "SDIFF k none", "SRANDMEMBER k 99999"]),
    ("'GEOADD', 'k', 0, i / 1e4, text", ["ZRANGE k 0 -1 WITHSCORES", "ZUNION 1 k", "GEOSEARCH k FROMLONLAT 0 0 BYRADIUS 999 km"]),
    ("'XADD', 'k', i, 'a', 1, 'b', 2", ["XRANGE k - +", "XREVRANGE k + -", "XREAD STREAMS k none 0 0", "XINFO STREAM k FULL COUNT 0"]),
    ("'HSETNX', 'k', 'f', i == 1 and text:rep(9999) or ''", ["HGET k f", "HMGET k f"]),
    ("'TS.ADD', 'k', i, i", ["TS.RANGE k - +", "TS.REVRANGE k - + AGGREGATION max 1"]),
    ("'ARSET', 'k', i, text", ["ARGETRANGE k 1 10000", "ARSCAN k 0 99999"]),
    ("'JSON.MERGE', 'k', '$', cjson.encode({[text] = i})", ["JSON.GET k", "JSON.MGET k $", "JSON.RESP k", "JSON.OBJKEYS k"]),
], ids=lambda it: it[0].split()[0] if isinstance(it, list) else "")
def test_one_value_can_be_read_whole_in_a_transaction_and_in_a_script(client, write, reads):
    client.must("EVAL", f"for i = 1, 10000 do local text = redis.sha1hex(i) redis.call({write}) end", 1, "k")
    for read in map(str.split, reads):
        script = ("EVAL", "return redis.call(unpack(ARGV))", 1, "k", *read)
        sizes = []
        for limit in (0, "32kb"):
            client.must("CONFIG", "SET", "request-memory-limit", limit)
            replies = [client.call(*read), *client.pipeline([("MULTI",), read, ("EXEC",)])[2], client.call(*script)]
            sizes.append([len(str(it)) for it in replies])
        assert sizes[0] == sizes[1] and min(sizes[0]) > 32 << 10, read


@pytest.mark.parametrize("step", [
    "redis.call('APPEND', KEYS[1], 'x') local text = redis.call('GET', KEYS[1])", "local text = ARGV[1] .. i",
    "local text = cjson.encode({i, ARGV[1]})", "local numbers = {} for n = 1, 60000 do numbers[n] = n end",
])
def test_the_garbage_of_a_script_is_not_charged(cache, step):
    cache.must("SET", "text", LONG * 10)
    assert cache.call("EVAL", f"for i = 1, 100 do {step} end return 'done'", 1, "text", LONG * 10) == b"done"


def test_a_value_larger_than_the_cache_is_refused(cache):
    cache.must("SETRANGE", "s", 9 * MB, "x")
    payload = cache.must("DUMP", "s")
    cache.must("DEL", "s")
    wait_until(lambda: counter(cache, "used_memory") < 4 * MB, 10, "the string to be freed")
    cache.must("CONFIG", "SET", "maxmemory", "8mb", "maxmemory-policy", "noeviction")
    assert cache.call("RESTORE", "s", 0, payload).startswith(b"OOM")
    wait_until(lambda: counter(cache, "used_memory") < 4 * MB, 10, "the payload to be freed")
    cache.must("CONFIG", "SET", "maxmemory-policy", "allkeys-lru")
    with Client(cache.socket.getpeername()) as other:
        other.send_raw(b"*3\r\n$3\r\nSET\r\n$1\r\ns\r\n$%d\r\n" % (200 * MB))
        assert other.read()[0].value() == b"ERR Protocol error: invalid bulk length"


def test_the_budget_follows_maxmemory_unless_it_is_set(server):
    with server.client() as client:
        client.must("HSET", "h", "f", LONG)
        client.must("CONFIG", "SET", "maxmemory", "10mb")
        assert client.call("HMGET", "h", *["f"] * 700).startswith(b"OOM the request needs more memory")
        client.must("CONFIG", "SET", "request-memory-limit", "100mb")
        assert len(client.must("HMGET", "h", *["f"] * 700)) == 700


def test_a_replica_applies_what_its_primary_has_accepted_and_no_more(cache, servers):
    cache.must("CONFIG", "SET", "repl-diskless-sync-delay", 0)
    port = str(counter(cache, "tcp_port"))
    with servers.slotwise("--replicaof", "127.0.0.1", port, "--maxmemory", "1mb", "--request-memory-limit", "1kb").start().client() as replica:
        wait_until(lambda: b"master_link_status:up" in replica.must("INFO"), 30, "the full sync")
        cache.must("SETRANGE", "s", 2 * MB, "x")
        cache.must("CF.RESERVE", "cuckoo", 1000, "EXPANSION", 4)
        assert set(cache.must("CF.INSERT", "cuckoo", "ITEMS", *["same"] * 90, "other")) == {1, -1}
        assert isinstance(cache.call("CF.ADD", "cuckoo", "same"), ErrorReply)
        added = cache.must("BF.INSERT", "bloom", "CAPACITY", 1000, "EXPANSION", 32768, "ITEMS", *range(1100))
        assert added[0] == 1 and isinstance(added[-1], ErrorReply)
        assert cache.must("WAIT", 1, 0) == 1
        for command in [("STRLEN", "s"), ("CF.INFO", "cuckoo"), ("BF.INFO", "bloom")]:
            assert replica.must(*command) == cache.must(*command)
        assert counter(replica, "replica_diverged") == 0


@pytest.mark.parametrize("head", [b"\0", b"\2\1"], ids=["string", "set"])
def test_restore_is_refused_before_it_expands_its_payload(cache, head):
    copies = 1_500_000  # of 264 bytes each
    packed = b"\0x" + b"\xe0\xff\0" * copies
    lengths = b"".join(b"\x80" + number.to_bytes(4, "big") for number in (len(packed), 1 + 264 * copies))
    assert b"maxmemory" in cache.call("RESTORE", "k", 0, head + b"\xc3" + lengths + packed + b"\x0a" + bytes(9))
