"""Pipelines and scripts at the sizes where the engine stops comparing, batching, analyzing or keeping an undo log."""

import contextlib

import pytest
from cluster_kit import key_slot
from threshold_kit import flatten, repeat

pytestmark = pytest.mark.shards(4)

#: Writes keys of all shards without declaring them. A script that has not yet held those shards is rolled back and restarted.
UNDECLARED_WRITES = " for n = 1, 20 do redis.call('INCR', 'undeclared' .. n) end "


def undeclared_counters(client):
    return set(client.must("MGET", *(f"undeclared{number}" for number in range(1, 21))))


def test_a_pipeline_with_more_than_16_long_reads_gets_each_reply_in_order(client):
    keys = [f"{{{tag}}}list" for tag in "abcd"]
    for key in keys:
        client.must("RPUSH", key, *range(9000))
    for key in keys:
        searches = [("LPOS", key, 8900 + number) for number in range(30)]
        sorts = [("SORT_RO", key, "LIMIT", number, 1) for number in range(20)]
        assert client.pipeline(searches) == list(range(8900, 8930))
        assert client.pipeline([*sorts, ("LSET", key, 0, 9000), sorts[0]]) == [*([b"%d" % number] for number in range(20)), b"OK", [b"1"]]


def test_requests_on_more_than_256_slots_precede_the_script_that_follows_them(client):
    script = ("EVAL", "return redis.call('INCR', KEYS[1])", 1)
    for round_number in range(10):
        writes = [("MSET", *flatten((f"key{row}:{column}", round_number) for column in range(20))) for row in range(26)]
        replies = client.pipeline([*writes, (*script, "key25:19"), ("GET", "key25:19"), (*script, "key0:0")])
        assert replies == [b"OK"] * 26 + [round_number + 1, b"%d" % (round_number + 1), round_number + 1]


def test_scripts_on_more_than_256_slots_run_in_order(client):
    """Above that number, the engine assumes without comparing that a pipeline returns to a slot."""
    by_shard = {}
    for number in range(2000):
        key = f"key{number}"
        by_shard.setdefault(key_slot(key) % 4, {})[key_slot(key)] = key
    script = "local sum = 0 for _, key in ipairs(KEYS) do sum = sum + redis.call('INCR', key) end return sum"
    groups = [list(keys.values())[:150] for keys in by_shard.values()]
    calls = [("EVAL", script, len(keys), *keys) for keys in [*groups, groups[0]]]
    for round_number in range(1, 6):
        assert client.pipeline(calls) == [150 * (2 * round_number - 1), *[150 * round_number] * 3, 150 * 2 * round_number]


@pytest.mark.shards(40)
def test_a_pipeline_of_more_client_lists_than_are_asked_at_once(client):
    own_id = client.must("CLIENT", "ID")
    replies = client.pipeline([("CLIENT", "LIST", "ID", own_id + number % 2 * 10**6) for number in range(300)])
    assert [reply.count(b"\n") for reply in replies] == [1, 0] * 150


def test_a_script_changes_a_stream_with_over_64_consumers_or_groups_once(client):
    client.must("XGROUP", "CREATE", "stream", "group", 0, "MKSTREAM")
    client.pipeline([("XGROUP", "CREATECONSUMER", "stream", "group", number) for number in range(100)])
    client.must("XGROUP", "CREATE", "other stream", 0, 0, "MKSTREAM")
    client.pipeline([("XGROUP", "CREATE", "other stream", number, 0) for number in range(1, 100)])
    for key in ("stream", "other stream"):
        # Each key gets a script of its own, because the server remembers that a script has needed all shards.
        client.must("EVAL", f"redis.call('XADD', KEYS[1], '*', 'field', '{key}')" + UNDECLARED_WRITES, 1, key)
        assert client.must("XLEN", key) == 1
    assert undeclared_counters(client) == {b"2"}


def test_a_script_that_replaces_over_8_megabytes_within_one_value_runs_once(client):
    repeat(client, 1200, "'HSET', 'hash', n, string.rep('x', 10000)")
    script = "local sum = 0 for n = 1, 1200 do sum = sum + redis.call('HSTRLEN', KEYS[1], n) redis.call('HSET', KEYS[1], n, n) end"
    assert client.must("EVAL", script + UNDECLARED_WRITES + "return sum", 1, "hash") == 1200 * 10_000
    assert client.must("HMGET", "hash", *range(1, 1201)) == [b"%d" % number for number in range(1, 1201)]
    assert undeclared_counters(client) == {b"1"}


def counts_from_many_connections(server, function):
    with contextlib.ExitStack() as stack:
        clients = [stack.enter_context(server.client()) for _ in range(8)]
        return [client.must("FCALL", function, 1, number) for number, client in enumerate(clients * 3)]


def test_a_variable_that_is_changed_more_than_12_calls_deep_has_one_value(server, client):
    chain = "".join(f"local function level{depth}() local value = level{depth - 1}() return value end\n" for depth in range(1, 20))
    client.must("FUNCTION", "LOAD", "#!lua name=deep\nlocal last = 0\nlocal function level0() last = last + 1 return last end\n"
                f"{chain}redis.register_function('next_id', function() return level19() end)")
    assert counts_from_many_connections(server, "next_id") == list(range(1, 25))


def test_a_variable_of_a_library_that_is_too_costly_to_analyze_has_one_value(server, client):
    """The analysis follows the long function once for each of its callers, until it has used up the budget of the library."""
    long_function = f"local function long(a) {'a = a + 1 ' * 20_000} return a end\n"
    callers = "for n = 1, 1200 do redis.register_function('caller' .. n, function() return long(n) end) end\n"
    first = "redis.register_function('increment', function(keys, args) return redis.call('INCR', keys[1] .. args[1]) end)\n"
    counter = "redis.register_function('next_id', function() state.last = state.last + 1 return state.last end)"
    client.must("FUNCTION", "LOAD", f"#!lua name=costly\nlocal state = {{last = 0}}\n{long_function}{first}{callers}{counter}")
    assert client.must("FCALL", "caller1200", 0) == 21_200
    assert client.pipeline([("FCALL", "increment", 1, "counter", number) for number in range(8)]) == [1] * 8
    assert counts_from_many_connections(server, "next_id") == list(range(1, 25))
