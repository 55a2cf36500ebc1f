"""Vector sets: the same replies as Redis 8.8, data that moves in both directions, and snapshots and searches beside writes."""

import json
import random
import struct

import pytest
from migration_kit import REDIS, form, migrate
from migration_kit import key as key_in_slot
from support import ErrorReply, encode, wait_until

QUANTIZATIONS = ("Q8", "NOQUANT", "BIN")


def vector(rng, dimension=8):
    return "FP32", struct.pack(f"<{dimension}f", *(rng.gauss(0, 1) for _ in range(dimension)))


def fill(client, rng, key, names, *options, reduce=(), dimension=8):
    requests = [("VADD", key, *reduce, *vector(rng, dimension), name, "SETATTR", f'{{"n":{name}}}', "M", 4, "EF", 16, *options) for name in names]
    assert set(client.pipeline(requests)) <= {0, 1}


def parse_doubles(reply):
    """A reply of VEMB. The last digit of a double's text may differ from Redis's."""
    start = 2 if reply[0] in (b"int8", b"f32", b"bin") else 0
    return reply[:start] + [float(number) for number in reply[start:]]


def content(client, key):
    names = client.must("VRANGE", key, "-", "+")
    vectors = client.pipeline([("VEMB", key, name, "RAW") for name in names])
    return names, [parse_doubles(reply) for reply in vectors], client.pipeline([("VGETATTR", key, name) for name in names])


def recall(client, rng, key, *options):
    queries = [("VSIM", key, *vector(rng), "EF", 60, *options) for _ in range(20)]
    return sum(len(set(client.must(*query)) & set(client.must(*query, "TRUTH"))) for query in queries) / 200


@pytest.fixture
def redis8(servers):
    return servers.redis8("--vset-force-single-threaded-execution", "yes", "--repl-diskless-sync-delay", "0").start()


def random_request(rng):
    key, name = rng.choice([*QUANTIZATIONS, "reduced"]), rng.choice(["", *"abcdefg"])
    dimension = 70 if key == "BIN" else 7
    given = rng.choice([vector(rng, dimension), ("VALUES", dimension, *(rng.randint(-9, 9) for _ in range(dimension)))])
    add = ("VADD", key, "REDUCE", 4, *given, name) if key == "reduced" else ("VADD", key, *given, name, key)
    options = rng.sample([("WITHATTRIBS",), ("EPSILON", 0.437), ("FILTER", ".n > 1"), ("EF", 50), ("TRUTH",), ("NOTHREAD",)], 2)
    search = ("VSIM", key, *rng.choice([given, ("ELE", name)]), "WITHSCORES", "COUNT", 100, *options[0], *options[1])
    request = list(rng.choice([
        add, (*add, "SETATTR", f'{{"n":{rng.randrange(4)}}}', "EF", 50, "M", 16), search, search,
        ("VREM", key, name), ("VSETATTR", key, name, rng.choice(["", "text", '{"n":2}'])), ("VGETATTR", key, name),
        ("VEMB", key, name), ("VEMB", key, name, "RAW"), ("VISMEMBER", key, name), ("VLINKS", key, "missing", "WITHSCORES"),
        (rng.choice(["VCARD", "VDIM", "VINFO", "TYPE"]), key), ("VRANDMEMBER", key, rng.choice([0, 100])),
        ("VRANGE", key, rng.choice(["-", "[b", "(b", "[f"]), rng.choice(["+", "[e", "(e"]), rng.randint(-1, 3)),
    ]))  # fmt: skip
    if rng.random() < 0.15:
        request[rng.randrange(1, len(request))] = rng.choice(["string", "0", "-", "+", "nan", *QUANTIZATIONS])
    elif rng.random() < 0.1 and request[0] != "VRANDMEMBER":
        request.pop()
    return request


def comparable(request, node):
    """A reply without what is unspecified, and its scores, whose last bits depend on the CPU."""
    reply = node.value()
    if isinstance(reply, ErrorReply):
        return (reply.lower() if b"number of arguments" in reply else reply), []
    if reply and request[0] == "VEMB":
        return ([item.kind for item in node.payload], parse_doubles(reply)), []
    if not reply or request[0] not in ("VSIM", "VINFO", "VRANDMEMBER"):
        return node, []
    if request[0] == "VRANDMEMBER":
        return sorted(reply), []
    if isinstance(reply, dict):
        rows = [[name, *(value if isinstance(value, list) else [value])] for name, value in reply.items()]
    else:
        width = 2 + ("WITHATTRIBS" in request)
        rows = [reply[at : at + width] for at in range(0, len(reply), width)]
    if request[0] == "VINFO":
        return [row[0] if row[0].endswith((b"level", b"uid")) else row for row in rows], []
    return (node.kind, [[row[0], *row[2:]] for row in sorted(rows)]), [float(row[1]) for row in rows + sorted(rows)]


@pytest.mark.parametrize("resp", [2, 3])
def test_random_commands_get_the_replies_of_redis(server, redis8, resp, seed, size):
    rng = random.Random(seed + resp)
    with server.client(resp) as ours, redis8.client(resp) as theirs:
        for number in range(size(1500, 30_000)):
            request = [("FLUSHALL",), ("SET", "string", 1)][number % 300] if number % 300 < 2 else random_request(rng)
            ours.send(*request)
            theirs.send(*request)
            expected, scores = comparable(request, theirs.read()[0])
            assert comparable(request, ours.read()[0]) == (expected, pytest.approx(scores, abs=1e-6)), request


def random_filter(rng, depth):
    if depth == 0:
        return rng.choice([".a", ".b", ".a-b", "0", "2", "-1.5", "1e1", "null", '"2"', "'ab'", '""', "[]", '[1, "ab", -2]'])
    left, right = (random_filter(rng, rng.randrange(depth)) for _ in range(2))
    operator = rng.choice("+ - * / % ** < <= > >= == != in and or && ||".split())
    return rng.choice(["{} {} {}", "( {} {} {} )", "not ( {} {} {} )", "!( {} ) {} {}"]).format(left, operator, right)


def test_filters_select_what_they_select_in_redis(client, redis8, seed, size):
    rng = random.Random(seed)
    values = [0, 1, 2, -2.5, "", "2", "ab", "cab", 'a"}', True, False, None, [], [1, "ab"], [[2]], {"a": 1}]
    objects = [{name: rng.choice(values) for name in rng.sample(["a", "b", "a-b", "c"], rng.randint(3, 4))} for _ in range(30)]
    texts = [json.dumps(it, indent=rng.choice([None, 1])) for it in objects] + ["text", '{"a":1,"b":tru', "[1]"]
    invalid = ["", "1 +", "1 $ 2", "(1", "1) + 2", "1 2", "1 foo 2", '"a', "1 in [.a]", "1 in [1 2]", "-.a", "1.2.3", ".a.b"]
    with redis8.client() as theirs:
        for each in client, theirs:
            each.pipeline([("VADD", "k", "VALUES", 1, 1, name, "SETATTR", text) for name, text in enumerate(texts)])
        for text in invalid + [random_filter(rng, 3) for _ in range(size(500, 20_000))]:
            found, expected = (each.call("VSIM", "k", "ELE", 0, "COUNT", 50, "TRUTH", "FILTER", text) for each in (client, theirs))
            assert found == expected if text in invalid else sorted(found) == sorted(expected), text


def test_payloads_move_in_both_directions_with_their_graph(client, redis8, seed):
    rng = random.Random(seed)
    with redis8.client() as theirs:
        for source, target in (client, theirs), (theirs, client):
            source.must("FLUSHALL")
            for key, count in zip(QUANTIZATIONS, (700, 50, 50), strict=True):
                fill(source, rng, key, range(count), key, reduce=("REDUCE", 8), dimension=12)
                # Within a transaction, no background work precedes the DUMP.
                late = [("VADD", key, "REDUCE", 8, *vector(rng, 12), name, key, "M", 4) for name in ("late", 1)]
                payload = source.transaction([("VREM", key, 0), *late, ("DUMP", key)])[-1]
                target.must("RESTORE", key, 0, payload, "REPLACE")
                assert content(target, key) == content(source, key)
                assert target.must("VLINKS", key, "late")[-1]
            fill(target, rng, "Q8", range(100), reduce=("REDUCE", 8), dimension=12)
            assert recall(target, rng, "Q8") > 0.9
            assert recall(target, rng, "Q8", "FILTER", ".n % 4 == 0") > 0.9


@pytest.mark.parametrize("is_primary", [True, False])
def test_replication_with_redis(server, redis8, is_primary, seed):
    rng = random.Random(seed)
    source, target = (server, redis8) if is_primary else (redis8, server)
    with source.client() as primary, target.client() as replica:
        primary.must("CONFIG", "SET", "repl-diskless-sync-delay", 0)
        fill(primary, rng, "k", range(100))
        replica.must("REPLICAOF", "127.0.0.1", source.port)
        wait_until(lambda: replica.call("VCARD", "k") == 100, 60, "the full sync")
        fill(primary, rng, "k", range(50 if is_primary else 100, 150), "CAS")  # Redis 8.8.0 does not propagate updates
        primary.pipeline([("VREM", "k", 1), ("VSETATTR", "k", 2, ""), ("SET", "done", 1)])
        wait_until(lambda: replica.call("EXISTS", "done") == 1, 60, "the stream")
        assert content(replica, "k") == content(primary, "k")


@pytest.mark.parametrize("kinds", [("s", "r8"), ("r8", "s")], ids="-".join)
def test_slot_migration_with_redis(clusters, kinds, seed):
    source, target = form(clusters, kinds)
    key = key_in_slot(1, "vectors")
    with source.client() as old, target.client() as new:
        fill(old, random.Random(seed), key, range(100), "NOQUANT", dimension=200)
        before = content(old, key)
        migrate(REDIS, source, target)
        assert content(new, key) == before


def test_copies_snapshots_and_the_aof_keep_their_state_beside_writes(servers, seed):
    rng = random.Random(seed)
    with servers.slotwise("--appendonly", "yes", "--enable-debug-command", "yes").start().client() as client:
        fill(client, rng, "k", range(600))
        before = content(client, "k")
        client.pipeline([("COPY", "k", "a"), ("RENAME", "a", "b")])
        client.pipeline([("BGSAVE",), *(("VREM", "k", name) for name in range(100))])
        fill(client, rng, "k", range(550, 650))
        wait_until(lambda: b"rdb_bgsave_in_progress:0" in client.must("INFO", "persistence"), 60, "the snapshot")
        digest = client.must("DEBUG", "DIGEST")
        client.must("DEBUG", "LOADAOF")
        assert client.must("DEBUG", "DIGEST") == digest
        client.must("DEBUG", "RELOAD", "NOSAVE")
        assert content(client, "k") == content(client, "b") == before


@pytest.mark.shards(4)
def test_a_restarted_script_changes_the_set_once(client, seed):
    fill(client, random.Random(seed), "k", range(300))
    script = """local replies = {redis.call('VREM', KEYS[1], 0), redis.call('VADD', KEYS[1], 'FP32', ARGV[1], 'new', 'M', 4)}
        for i = 1, 20 do redis.call('INCR', 'other' .. i) end
        return replies"""
    assert client.must("EVAL", script, 1, "k", bytes(32)) == [1, 1]
    assert client.must("VCARD", "k") == 300


@pytest.mark.shards(1, 2)
def test_long_replies_show_one_instant(server, client, seed):
    rng = random.Random(seed)
    names = [b"%04d" % number * 500 for number in range(200)]
    client.pipeline([("VADD", "k", *vector(rng), name, "M", 4, "EF", 8, "SETATTR", '{"n":1}') for name in names])
    assert client.must("VRANGE", "k", "-", "+") == names
    with server.client() as reader:
        reader.send_raw(encode("VSIM", "k", *vector(rng), "COUNT", 1000, "FILTER", ".n" + "+1" * 1500))
        for name in names[:100]:
            client.must("VREM", "k", name)
        found = sorted(reader.read()[0].value())
    assert len(found) >= 100 and found == names[-len(found) :]


def test_filter_ef_limits_a_search_to_the_nearest_elements(client):
    client.pipeline([("VADD", "k", "VALUES", 2, 10, n, n, "M", 4, "SETATTR", f'{{"n":{n}}}') for n in range(30)])
    search = "VSIM", "k", "ELE", 0, "FILTER", ".n in [1, 29]", "FILTER-EF"
    assert client.must(*search, 1) == [b"1"]
    assert client.must(*search, 100) == client.must(*search, 1, "TRUTH") == [b"1", b"29"]


def test_oversized_input_is_refused(client):
    assert client.call("VADD", "k", "FP32", bytes(4 * 65_537), "a") == b"ERR invalid vector specification"
    assert b"dimensions exceeds" in client.call("VADD", "k", "REDUCE", 65_536, "FP32", bytes(4 * 65_536), "a")
    assert client.must("DBSIZE") == 0
    client.must("VADD", "k", "VALUES", 1, 1, "a", "M", 4096, "EF", 1_000_000)
    assert b"expression exceeds" in client.call("VSIM", "k", "ELE", "a", "FILTER", "(" * 300_000)
    assert client.must("VSIM", "k", "ELE", "a", "COUNT", 2**63 - 1, "FILTER-EF", 2**63 - 1) == [b"a"]
    assert client.must("VRANDMEMBER", "k", -2) == [b"a", b"a"]
    assert isinstance(client.call("VRANDMEMBER", "k", -(2**63)), ErrorReply)
