"""Lua state that outlives a call has one value, whichever core serves a connection."""

import contextlib

import pytest
from support import encode

pytestmark = pytest.mark.shards(4)

LIBRARY = """#!lua name=ids
local last = 0
redis.register_function('next_id', function() last = last + 1 return last end)
"""


@pytest.fixture
def clients(servers):
    server = servers.slotwise().start()
    with contextlib.ExitStack() as stack:
        yield [stack.enter_context(server.client()) for _ in range(8)]


def test_a_library_variable_has_one_value_until_the_library_is_replaced(clients):
    clients[0].must("FUNCTION", "LOAD", LIBRARY)
    for number, client in enumerate(clients * 20):
        client.send("FCALL", "next_id", 1, number)
    assert sorted(client.read()[0].value() for client in clients * 20) == list(range(1, 161))
    clients[1].must("FUNCTION", "LOAD", "#!lua name=other\nredis.register_function('other', function() end)")
    assert clients[2].transaction([("FCALL", "next_id", 0)]) == [161]
    clients[3].must("FUNCTION", "LOAD", "REPLACE", LIBRARY)
    assert [client.must("FCALL", "next_id", 0) for client in clients] == list(range(1, 9))


@pytest.mark.parametrize("extra", ["n = n + 1", "redis.call('DBSIZE')"], ids=["variable", "other shards"])
def test_calls_in_flight_run_once_or_not_at_all_when_a_function_is_replaced(clients, extra):
    versions = [f"#!lua name=l\nlocal n = 0 redis.register_function('f', function(k) {it} return redis.call('INCR', k[1]) end)" for it in ("", extra)]
    calls, replies = [("FCALL", "f", 1, key) for key in "abcd"], []
    batches = [calls, [("MULTI",), *calls, ("EXEC",)]] * 3
    for _ in range(30):
        clients[7].must("FUNCTION", "LOAD", "REPLACE", versions[0])
        clients[7].pipeline(calls)
        clients[7].send("FUNCTION", "LOAD", "REPLACE", versions[1])
        for client, batch in zip(clients, batches):
            client.send_raw(b"".join(encode(*command) for command in batch))
        for client, batch in zip(clients, batches):
            values = [client.read()[0].value() for _ in batch]
            replies += values if batch is calls else values[-1]
        assert clients[7].read()[0].value() == b"l"
    failed = [reply for reply in replies if not isinstance(reply, int)]
    assert all(reply.startswith(b"TRYAGAIN") for reply in failed)
    assert sum(map(int, clients[0].must("MGET", *"abcd"))) == 30 * len(calls) + len(replies) - len(failed)


def test_cjson_settings_apply_to_all_connections_until_script_flush(clients):
    def thirds(cjson):
        return {client.must("EVAL", f"return {cjson}.encode(1/3)", 0) for client in clients}

    clients[0].must("EVAL", "cjson.encode_number_precision(2) cjson.new().encode_number_precision(5)", 0)
    assert thirds("cjson") == {b"0.33"}
    assert thirds("cjson.new()") == {b"0.33333333333333"}
    clients[0].must("SCRIPT", "FLUSH")
    assert thirds("cjson") == {b"0.33333333333333"}


def test_read_only_tables_look_like_other_tables(clients):
    assert clients[0].must("EVAL", "return {next(os), type(next(os, 'clock')), type(getmetatable(os))}", 0) == [b"clock", b"nil", b"nil"]


def test_scripts_and_functions_work_after_a_large_flush(client):
    body = f"return #'{'x' * 2_000_000}'"
    for _ in range(2):
        sha = client.must("SCRIPT", "LOAD", body)
        client.must("FUNCTION", "LOAD", f"#!lua name=large\nredis.register_function('f', function() {body} end)")
        assert client.must("EVALSHA", sha, 0) == client.must("FCALL", "f", 0) == 2_000_000
        client.pipeline([("SCRIPT", "FLUSH", "ASYNC"), ("FUNCTION", "FLUSH", "ASYNC")])
        assert client.call("EVALSHA", sha, 0).startswith(b"NOSCRIPT")
        assert b"not found" in client.call("FCALL", "f", 0)
