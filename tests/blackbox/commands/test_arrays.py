"""Array commands give the replies and events of Redis 8.8."""

import random

import pytest
from grammar import arrays
from grammar.arrays import TOP

DEBUG = ("--enable-debug-command", "yes")


@pytest.fixture
def pair(servers):
    with servers.slotwise(*DEBUG).start().client() as ours, servers.redis8(*DEBUG).start().client() as theirs:
        yield ours, theirs


def assert_same(pair, *words):
    for client in pair:
        client.send(*words)
    ours, theirs = (client.read()[0] for client in pair)
    assert ours == theirs, words[:20]


@pytest.mark.parametrize("resp", [2, 3])
def test_random_commands_get_the_replies_of_redis(pair, seed, size, resp):
    draw = random.Random(seed + resp)
    for client in pair:
        client.pipeline([("HELLO", resp), ("SET", "string", "x")])
    for _ in range(size(2000, 30_000)):
        assert_same(pair, *arrays.command(draw))


def test_patterns_match_as_in_redis(pair):
    assert_same(pair, "ARSET", "texts", 0, *arrays.TEXTS)
    for pattern in arrays.PATTERNS:
        for kind in "RE", "GLOB", "MATCH":
            for option in "OR", "NOCASE":
                assert_same(pair, "ARGREP", "texts", "-", "+", kind, pattern, option)
    assert_same(pair, "ARGREP", "texts", "-", "+", *["EXACT", "a"] * 251)
    assert_same(pair, "ARGREP", "texts", "-", "+", "RE", "a" * 2049)


def test_extreme_numbers_aggregate_as_in_redis(pair):
    numbers = ["inf", "-inf", "1e4932", "1e4932", "1e-4940", "1e30", "-1e30", "-0.0", "-0", 0, "0.004", "0.00001", 2**61 - 1, "0.5", 2**63 - 1,
               f"{2**63 - 1}.5", -2**63, "99999999999999999.5", "0.999999999999999999"]
    assert_same(pair, "ARSET", "numbers", 0, *numbers)
    for start in range(len(numbers)):
        for operation in "SUM", "MIN", "MAX", "XOR":
            for span in (start, start), (start + 1, start), (start, start + 2):
                assert_same(pair, "AROP", "numbers", *span, operation)


def test_decimals_keep_their_text_in_dump_payloads(pair, seed, size):
    draw = random.Random(seed)
    numbers = [draw.uniform(-1, 1) * 10 ** draw.randrange(-5, 20) for _ in range(size(4000, 200_000))]
    assert_same(pair, "ARINSERT", "decimals", *(text for number in numbers for text in (repr(number), f"{number:.17g}", f"{number:.3f}")))
    for source, target in pair, pair[::-1]:
        target.must("RESTORE", "copy", 0, source.must("DUMP", "decimals"))
        assert target.must("DEBUG", "DIGEST-VALUE", "copy") == source.must("DEBUG", "DIGEST-VALUE", "decimals")


def test_metadata_and_payloads_equal_those_of_redis(pair):
    assert_same(pair, "ARSET", "key", 3, "a", 1, "1.5", "2.0", "0.1", "a longer string")
    assert_same(pair, "ARSEEK", "key", 5)
    for words in "ARINFO key", "ARINFO none", "ARINFO key x", "DUMP key", "OBJECT ENCODING key", "DEBUG DIGEST":
        assert_same(pair, *words.split())
    assert_same(pair, "COMMAND", "INFO", *pair[1].must("ACL", "CAT", "array"))
    ours, theirs = (client.must("ARINFO", "key", "FULL") for client in pair)
    assert ours[::2] == theirs[::2]


def test_long_ranges_are_answered_in_batches(pair):
    for key in "a", "b":  # one on each shard
        assert_same(pair, "ARSET", key, 0, *range(17_000), *["x" * 40_000] * 20)
        for words in [("ARGETRANGE", 17_100, 16_990), ("ARLASTITEMS", 30), ("ARSCAN", TOP, 16_990), ("AROP", 0, TOP, "SUM"),
                      ("ARGREP", "-", "+", "EXACT", 5), ("ARGREP", "+", "-", "RE", "^1.?$"), ("ARGREP", "-", "+", "MATCH", "none"),
                      ("ARGETRANGE", TOP, 0), ("ARDELRANGE", TOP, 3), ("ARGETRANGE", 17_000, 0)]:
            assert_same(pair, words[0], key, *words[1:])


def test_explosive_patterns_get_an_answer_or_an_error(client):
    client.must("ARSET", "key", 0, "a" * 50_000)
    assert client.call("ARGREP", "key", "-", "+", "RE", "(a*)*(a|aa)+b") == []
    for pattern in "((a{255}){255}){255}", "(" * 1000 + ")" * 1000, "(a{255}){20}b":
        assert client.call("ARGREP", "key", "-", "+", "RE", pattern) == b"ERR regular expression is too complex"


def test_writes_send_the_events_of_redis(servers, seed):
    draw = random.Random(seed)
    commands = [arrays.write(draw) for _ in range(200)] + [("ARDELRANGE", key, 0, TOP) for key in arrays.KEYS]

    def events(server):
        with server.start().client() as client, server.client() as subscriber:
            subscriber.must("PSUBSCRIBE", "*")
            client.must("CONFIG", "SET", "notify-keyspace-events", "EAn")
            client.pipeline([*commands, ("PUBLISH", "end", "")])
            return list(iter(lambda: subscriber.read()[0].value()[2:], [b"end", b""]))

    assert events(servers.slotwise()) == events(servers.redis8())
