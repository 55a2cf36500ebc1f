"""The connections of a core share transactions, buffers and appends, but no state, limit, error or wait."""

import binascii
import contextlib
import itertools
import re
from pathlib import Path

import pytest
from process_kit import info_number, read_to_end
from support import ErrorReply, encode, readable, wait_until

pytestmark = pytest.mark.shards(4)

SHARDS = 16
KEYS = [
    next(f"{{{tag}}}" for tag in itertools.count() if binascii.crc_hqx(b"%d" % tag, 0) % SHARDS == shard) for shard in range(SHARDS)
]
# A request that spans shards makes its whole group a transaction.
NEIGHBORS = pytest.mark.parametrize("neighbor", [("EXISTS", KEYS[2]), ("DEL", KEYS[1] + "none", KEYS[2])], ids=["forward", "split"])
READ = "return redis.call('GET', KEYS[1])"


@contextlib.contextmanager
def one_core(servers, count, *options):
    """A server, and `count` clients of its first core."""
    with contextlib.ExitStack() as stack:
        server = stack.enter_context(servers.slotwise("--move-clients", "no", "--borrow", "no", *options, shards=SHARDS))
        clients = (stack.enter_context(server.client()) for _ in range(2 * count * SHARDS))
        yield server, list(itertools.islice((it for it in clients if b"io-thread=0" in it.must("CLIENT", "INFO").split()), count))


def send_together(server, pipelines):
    """The server finds all these pipelines in one iteration."""
    with server.suspended():
        for client, requests in pipelines.items():
            client.send_raw(b"".join(encode(*it) for it in requests))


def replies(client, count=1):
    return [client.read()[0].value() for _ in range(count)]


def together(server, pipelines):
    send_together(server, pipelines)
    return [replies(client, len(requests)) for client, requests in pipelines.items()]


def test_pipelines_that_arrive_together_share_a_transaction_and_its_appends(servers):
    with one_core(servers, 12, "--appendonly", "yes", "--appendfsync", "no") as (server, clients):
        def counts():
            transactions = re.search(rb"shard0:.*transactions=(\d+)", clients[0].must("INFO", "shards"))[1]
            return int(transactions), int(re.search(r"syscw: (\d+)", Path(f"/proc/{server.pid}/io").read_text())[1])

        def are_shared():
            before = counts()
            assert together(server, {it: [("SET", key, "v") for key in KEYS] for it in clients}) == [[b"OK"] * SHARDS] * len(clients)
            transactions, writes = (new - old for new, old in zip(counts(), before, strict=True))
            return 0 < transactions <= 3 and writes <= 4 * SHARDS

        wait_until(are_shared, 60, "one transaction for several pipelines")


def test_each_client_keeps_its_database_protocol_permissions_and_errors(servers):
    one, other = KEYS[1:3]
    with one_core(servers, 5) as (server, (plain, selecting, modern, restricted, failing)):
        plain.pipeline([("MSET", one, "a", other, "b"), ("EVAL", READ, 1, one), ("ACL", "SETUSER", "u", "on", ">p", "~*", "+eval")])
        selecting.pipeline([("SELECT", 3), ("SET", one, "c")])
        modern.must("HELLO", 3)
        restricted.must("AUTH", "u", "p")
        script = ("EVAL", READ, 1, one)
        for _ in range(20):
            found = together(server, {
                selecting: [script, ("SELECT", 0), script, ("SELECT", 3), ("MGET", one, other)],
                restricted: [script],
                modern: [("HGETALL", one + "none"), ("GET", other)],
                failing: [("MULTI",), ("INCR", one), ("GET", other), ("EXEC",)],
                plain: [script, ("HGETALL", one + "none"), ("MGET", one, other)],
            })
            assert found[0] == [b"c", b"OK", b"a", b"OK", [b"c", None]]
            assert isinstance(found[1][0], ErrorReply) and b"'get'" in found[1][0]
            assert found[2] == [{}, b"b"]
            assert found[3][3] == [b"ERR value is not an integer or out of range", b"b"]
            assert found[4] == [b"a", [], [b"a", b"b"]]


@NEIGHBORS
@pytest.mark.parametrize("size", [30_000, 90_000], ids=["copied", "shared"])
def test_only_the_client_that_exceeds_its_output_limit_is_closed(servers, neighbor, size):
    with one_core(servers, 4, "--client-output-buffer-limit", "normal 200000 0 0") as (server, (first, greedy, last, other)):
        value, get = b"v" * size, ("GET", KEYS[1])
        first.must("SET", KEYS[1], value)
        send_together(server, {other: [neighbor], first: [get] * 2, greedy: [get] * 20, last: [get] * 2})
        assert (replies(first, 2), replies(last, 2), replies(other)) == ([value] * 2, [value] * 2, [0])
        assert read_to_end(greedy.socket) == b""
        assert info_number(first, "stats", "client_output_buffer_limit_disconnections") == 1


@NEIGHBORS
def test_a_client_that_waits_for_a_worker_holds_up_no_other(servers, neighbor):
    source, target, counter = (KEYS[1] + name for name in ("source", "target", "counter"))
    with one_core(servers, 4) as (server, (slow, writer, quick, other)):
        slow.must("SADD", source, *range(50_000))
        rest = [("MULTI",), ("SCARD", target), ("INCR", counter), ("EXEC",), ("EVAL", READ, 1, counter), ("DEL", counter, target)]
        slow.must("EVAL", READ, 1, counter)
        # The write would not go to a worker if the request before it used its hash slot.
        earlier = next(name for name in map("other:{}".format, itertools.count()) if binascii.crc_hqx(name.encode(), 0) % SHARDS == 1)

        def is_overtaken():
            send_together(server, {
                other: [neighbor],
                slow: [("SET", earlier, 1), ("SUNIONSTORE", target, *[source] * 30), ("INCR", counter), *rest],
                writer: [("SADD", source, 0)],
                quick: [("SCARD", source)],
            })
            assert (replies(quick), replies(other)) == ([50_000], [0])
            is_running = quick.must("EXISTS", target) == 0 and not readable(slow)
            assert replies(slow, 9) == [b"OK", 50_000, 1, b"OK", b"QUEUED", b"QUEUED", [50_000, 2], b"2", 2]
            assert replies(writer) == [0]
            return is_running

        for _ in range(3):
            wait_until(is_overtaken, 60, "replies during the long write")


def test_a_busy_shard_holds_up_only_the_clients_that_need_it(servers):
    seconds = "local t = tonumber(redis.call('INFO', 'server'):match('server_time_usec:(%d+)'))"
    loop = f"redis.call('GET', KEYS[1]) local stop while true do {seconds} stop = stop or t + 1e6 if t > stop then return 1 end end"
    with one_core(servers, 4) as (server, (runner, stuck, single, spanning)):
        def are_answered_first():
            runner.send("EVAL", loop, 1, KEYS[1])
            readable(runner, 0.2)
            send_together(server, {stuck: [("EXISTS", *KEYS)], single: [("SET", KEYS[2] + "x", 1)], spanning: [("EXISTS", *KEYS[2:])]})
            assert (replies(single), replies(spanning)) == ([b"OK"], [0])
            is_waiting = not readable(stuck, 0.1)
            assert (replies(runner), replies(stuck)) == ([1], [0])
            return is_waiting

        wait_until(are_answered_first, 60, "replies during the script")


def test_replies_that_have_been_sent_are_freed_while_another_client_waits(servers):
    source, large = KEYS[1] + "source", KEYS[1] + "large"
    with one_core(servers, 2) as (server, (slow, reader)):
        slow.pipeline([("SADD", source, *range(50_000)), ("HSET", large, "field", "v" * 1_000_000)])
        before = info_number(reader, "memory", "used_memory")

        def are_freed_first():
            count = ("SCARD", source)
            send_together(server, {reader: [("HGET", large, "field")] * 25, slow: [count, ("SINTERCARD", 200, *[source] * 200), count]})
            assert replies(reader, 25) == [b"v" * 1_000_000] * 25
            wait_until(lambda: info_number(reader, "memory", "used_memory") < before + 10_000_000, 60, "the replies to be freed")
            is_waiting = not readable(slow, 0.02)
            assert replies(slow, 3) == [50_000] * 3
            return is_waiting

        wait_until(are_freed_first, 60, "free memory during the long read")


@pytest.mark.parametrize("appendonly", ["no", "yes"])
def test_a_request_gets_busy_although_a_write_in_its_group_has_to_wait(servers, appendonly):
    options = ("--busy-reply-threshold", "1500", "--appendonly", appendonly, "--appendfsync", "no")
    with one_core(servers, 4, *options) as (server, (runner, spanning, single, killer)):
        runner.send("EVAL", "while true do end", 1, KEYS[1])
        assert not readable(runner, 0.5)
        send_together(server, {spanning: [("MSET", KEYS[1], "a", KEYS[2], "a")], single: [("INCR", KEYS[1] + "count")]})
        assert replies(single)[0].startswith(b"BUSY")
        killer.must("SCRIPT", "KILL")
        assert isinstance(replies(runner)[0], ErrorReply)
        written = b"a" if replies(spanning) == [b"OK"] else None
        assert single.must("MGET", KEYS[1], KEYS[2], KEYS[1] + "count") == [written, written, None]
