"""Limits and script semantics are the same on every shard, whichever core serves the connection."""

import re
from pathlib import Path

import pytest
from process_kit import in_parallel, info_number, repeating, wait_for_clients
from support import ErrorReply, encode

MB = 1 << 20
TAGS = ["{a}", "{b}"]  # on different shards


def peak_memory(server):
    return int(re.search(r"VmHWM:\s+(\d+)", Path(f"/proc/{server.pid}/status").read_text())[1]) * 1024


@pytest.mark.jemalloc
@pytest.mark.parametrize("tag", TAGS)
@pytest.mark.parametrize("limit", [("--client-output-buffer-limit", "normal 4mb 0 0"), ("--maxmemory-clients", "8mb")], ids=["output", "clients"])
@pytest.mark.parametrize("read", [("LRANGE", 0, -1), ("EVAL",)], ids=["command", "script"])
def test_a_client_that_does_not_read_is_closed_near_its_limit(servers, tag, limit, read):
    with servers.slotwise(*limit) as server:
        admin, reader = server.client(), server.client()
        admin.must("RPUSH", tag, *["x" * 1000] * 1000)
        wait_for_clients(admin, 2)
        before = peak_memory(server)
        request = ("EVAL", "return redis.call('lrange', KEYS[1], 0, -1)", 1, tag) if read == ("EVAL",) else (read[0], tag, *read[1:])
        reader.send_raw(encode(*request) * 150)
        wait_for_clients(admin, 1)
        assert peak_memory(server) - before < 75 * MB, "all replies together take 150 MB"


@pytest.mark.jemalloc
@pytest.mark.parametrize("prefix", ["spread", *TAGS])
@pytest.mark.parametrize("in_exec", [False, True], ids=["pipeline", "transactions"])
def test_a_pipeline_stops_growing_at_maxmemory(servers, prefix, in_exec):
    with servers.slotwise("--maxmemory", "40mb") as server:
        client = server.client()
        writes = [("SETBIT", f"{prefix}:{number}", 8 * MB, 1) for number in range(200)]
        client.pipeline([request for write in writes for request in ([("MULTI",), write, ("EXEC",)] if in_exec else [write])])
        assert 10 < client.must("DBSIZE") < 60
        assert info_number(client, "memory", "used_memory") < 65 * MB


@pytest.mark.jemalloc
@pytest.mark.shards(8)
def test_maxmemory_applies_as_soon_as_a_pause_ends(servers):
    """Each core ends a pause by its own timer, so the first writes can reach a shard whose core still sleeps."""
    with servers.slotwise("--maxmemory", "10mb") as server:
        client = server.client()
        for turn in range(40):
            client.must("CLIENT", "PAUSE", 5, "WRITE")
            client.pipeline([("SETBIT", f"{{{turn}}}:{number}", 8 * MB, 1) for number in range(30)])
            assert 3 < client.must("DBSIZE") < 15
            client.must("FLUSHALL", "SYNC")


@pytest.mark.jemalloc
@pytest.mark.shards("2-epoll")
@pytest.mark.parametrize("threshold", [5000, 10], ids=["long", "busy"])
def test_input_behind_a_script_waits_in_the_kernel(servers, threshold):
    with servers.slotwise("--maxmemory", "32mb", "--busy-reply-threshold", str(threshold)) as server:
        before = peak_memory(server)
        replies = server.client().pipeline([("EVAL", "for i = 1, 2e7 do end", 0), *[("SET", "key", "x" * 20_000)] * 3000])
        assert replies[1:] == [b"OK"] * 3000
        assert peak_memory(server) - before < 30 * MB, "the input is 60 MB"


@pytest.mark.shards(4)
def test_eval_succeeds_beside_script_flush(server, size):
    def evaluate(number):
        client = server.client()
        for turn in range(size(10, 300)):
            scripts = [f"return redis.call('incr', KEYS[1]) -- {number} {turn} {index} {'-' * 2000}" for index in range(50)]
            replies = client.pipeline([("EVAL", script, 1, f"key{number}") for script in scripts])
            assert [reply for reply in replies if isinstance(reply, ErrorReply)] == []

    flusher = server.client()
    with repeating(lambda *_: flusher.pipeline([("SCRIPT", "FLUSH")] * 20)):
        in_parallel(evaluate, 4)


@pytest.mark.shards(1, 4)
@pytest.mark.parametrize(
    "state, step",
    [("local calls = 0", "calls = calls + 1 local count = calls"), ("local seen = {}", "table.insert(seen, 1) local count = #seen")],
    ids=["upvalue", "table"],
)
def test_a_function_with_state_runs_once_although_it_uses_undeclared_keys(client, state, step):
    body = f"{step} redis.call('MSET', 'a', 1, 'b', 1, 'c', 1, 'd', 1) return count"
    client.must("FUNCTION", "LOAD", f"#!lua name=lib\n{state}\nredis.register_function('f', function() {body} end)")
    assert [client.call("FCALL", "f", 1, "a") for _ in range(3)] == [1, 2, 3]


@pytest.mark.shards(4)
@pytest.mark.parametrize(("call", "restarts"), [("redis.call", 0), ("_G.redis.call", 1)], ids=["confined", "unconfined"])
def test_a_script_moves_a_large_value_between_shards_without_an_undo_copy(client, call, restarts):
    client.must("HSET", "{a}", *range(2000))
    assert client.call("EVAL", f"return {call}('RENAME', KEYS[1], KEYS[2])", 2, *TAGS) == b"OK"
    assert client.call("HLEN", "{b}") == 1000
    assert sum(map(int, re.findall(rb"scripts_again=(\d+)", client.must("INFO", "shards")))) == restarts


@pytest.mark.shards(4)
def test_messages_of_a_pipeline_keep_their_order_whichever_cores_run_its_scripts(server, size):
    def publish(number):
        channel, listener, sender = f"channel{number}", server.client(), server.client()
        listener.call("SUBSCRIBE", channel)
        for first in range(0, size(600, 20_000), 6):
            script = "return redis.call('publish', ARGV[1], ARGV[2])"
            sender.pipeline([("EVAL", script, 1, n, channel, n) if n % 5 else ("PUBLISH", channel, n) for n in range(first, first + 6)])
            assert [int(listener.read()[0].value()[2]) for _ in range(6)] == list(range(first, first + 6))

    in_parallel(publish, 6)
