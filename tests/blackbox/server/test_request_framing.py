"""Requests are parsed and answered in order, however they are split and whichever core serves the client."""

import contextlib
import random
import re
import time
from contextlib import ExitStack

import pytest
from process_kit import connect, exchange, read_exactly, read_to_end, repeating, sending
from support import ErrorReply, encode, wait_until

pytestmark = pytest.mark.shards(1, 4, "2-epoll")


def mixed_commands(generator, count):
    """Commands with known replies that touch one shard, another, several, all or none; each with its reply."""
    commands, state = [], {}
    keys = [f"m:{n}" for n in range(40)]
    for number in range(count):
        roll = generator.randrange(14)
        key = generator.choice(keys)
        if roll < 3:
            state[key] = b"%d" % number
            commands.append((("SET", key, number), b"OK"))
        elif roll < 6:
            commands.append((("GET", key), state.get(key)))
        elif roll == 6:
            chosen = generator.sample(keys, 5)
            for one in chosen:
                state[one] = b"v%d" % number
            commands.append((("MSET", *(word for one in chosen for word in (one, f"v{number}"))), b"OK"))
        elif roll == 7:
            chosen = generator.sample(keys, 6)
            commands.append((("MGET", *chosen), [state.get(one) for one in chosen]))
        elif roll == 8:
            commands.append((("ECHO", f"e{number}"), b"e%d" % number))
        elif roll == 9:
            commands.append((("DBSIZE",), len(state)))
        elif roll == 10:
            other = generator.choice(keys)
            if key in state:
                state[other] = state.pop(key)
                commands.append((("RENAME", key, other), b"OK"))
            else:
                commands.append((("RENAME", key, other), ErrorReply(b"ERR no such key")))
        elif roll == 11:
            commands.append((("NOSUCH",), ErrorReply(b"ERR unknown command 'NOSUCH'")))
        elif roll == 12:
            commands += [(("MULTI",), b"OK"), (("SET", key, f"t{number}"), b"QUEUED"), (("GET", key), b"QUEUED"),
                         (("EXEC",), [b"OK", b"t%d" % number])]
            state[key] = b"t%d" % number
        else:
            chosen = generator.sample(keys, 3)
            commands.append((("DEL", *chosen), sum(state.pop(one, None) is not None for one in chosen)))
    return commands


def mixed_pipelines(server, generator, rounds):
    """Sends mixed commands in pieces of any size and checks every reply."""
    for _ in range(rounds):
        with server.client() as client:
            client.must("FLUSHALL")
            commands = mixed_commands(generator, 3000)
            data = b"".join(encode(*command) for command, _ in commands)
            with sending(client.socket, data, generator.randrange(1 << 30)):
                for number, (command, expected) in enumerate(commands):
                    assert client.read()[0].value() == expected, f"command {number} {command}"


def test_a_pipeline_of_every_kind_of_command_keeps_the_order_of_its_replies(server, size, seed):
    mixed_pipelines(server, random.Random(seed), size(2, 40))


def test_a_pipeline_keeps_its_order_although_an_older_configuration_relaxes_it(servers, size, seed):
    with servers.slotwise("--pipeline-order", "relaxed") as server:
        mixed_pipelines(server, random.Random(seed + 1), size(2, 40))


def moves(client):
    """How many times a client has moved to another core."""
    return sum(int(count) for count in re.findall(rb"taken_over=(\d+)", client.must("INFO", "shards")))


@pytest.mark.min_shards(2)
def test_clients_that_move_from_core_to_core_notice_nothing(servers, size, seed):
    def serve(number, turn):
        """A client with a name, a database and RESP3 of its own, which always knows the next reply."""
        client, key, many = workers[number], f"count:{number}", number % 5 * 10 + 1
        count = turn * many
        assert client.pipeline([("INCR", key)] * many) == list(range(count - many + 1, count + 1)), f"client {number}"
        if number % 4 == 0:  # a step over all shards, for which clients wait
            scripts = [("EVAL", "return redis.call('incr', KEYS[1])", "1", f"{key}:{n}") for n in range(16)]
            assert client.pipeline(scripts) == [turn] * 16, f"scripts of client {number}"
        if number % 3 == 0:
            assert client.pipeline([("WATCH", key), ("MULTI",), ("GET", key), ("EXEC",)])[-1] == [b"%d" % count]
        if number % 7 == 0:
            assert client.call("BLPOP", "nothing", "0.01") is None

    with servers.slotwise("--enable-debug-command", "yes") as server, server.client() as boss, server.client() as idle:
        boss.must("DEBUG", "MOVE-CLIENTS", "1")
        boss.must("ACL", "SETUSER", "guest", "on", "nopass", "+@all", "~*")
        idle.must("AUTH", "guest", "any")
        mixed_pipelines(server, random.Random(seed), 2)
        workers = [server.client() for _ in range(30)]
        for number, client in enumerate(workers):
            client.must("HELLO", "3", "SETNAME", f"worker-{number}")
            client.must("SELECT", str(number % 15 + 1))
        wanted = moves(boss) + size(100, 3000)
        with repeating(serve, len(workers)) as turns:
            wait_until(lambda: turns() >= size(10, 200) and moves(boss) > wanted, size(10, 60), "enough requests and moves")
        for number, client in enumerate(workers):
            assert client.call("CLIENT", "GETNAME") == b"worker-%d" % number
            client.close()
        wait_until(lambda: len(boss.must("CLIENT", "LIST").splitlines()) == 2, 5, "the workers to leave")
        # What concerns all clients finds those that are on their way, too.
        assert idle.call("ACL", "WHOAMI") == b"guest"
        boss.must("ACL", "DELUSER", "guest")
        assert read_to_end(idle.socket) == b""
        boss.must("CLIENT", "KILL", "TYPE", "normal")
        with server.client() as later:  # which that was not for
            for _ in range(100):
                assert later.call("PING") == b"PONG"
                time.sleep(0.005)
        for _ in range(20):
            with server.client() as other:
                name = other.must("CLIENT", "ID")
                assert boss.call("CLIENT", "KILL", "ID", str(name)) in (0, 1)
                assert read_to_end(other.socket) == b""


@pytest.mark.min_shards(2)
def test_clients_that_move_right_after_a_write_without_a_reply_are_answered_again(servers, shards, size):
    request = [encode("MSETNX", *(word for n in range(8) for word in (f"t:{m}:{n}", "v"))) + encode("DEL", *(f"t:{m}:{n}" for n in range(8)))
               for m in range(12)]

    def write(number, _):
        sock = socks[number]
        sock.sendall(encode("CLIENT", "REPLY", "OFF"))
        for _ in range(3):
            sock.sendall(request[number])
            time.sleep(0.002)
        sock.sendall(encode("CLIENT", "REPLY", "ON"))
        assert read_exactly(sock, 5) == b"+OK\r\n"

    with servers.slotwise("--enable-debug-command", "yes") as server, ExitStack() as stack:
        caches = [stack.enter_context(server.client()) for _ in range(2 * shards)]  # some on each core
        for cache in caches:
            cache.must("HELLO", "3")
            cache.must("CLIENT", "TRACKING", "ON", "BCAST", "PREFIX", "t:")
        boss = stack.enter_context(server.client())
        socks = [stack.enter_context(connect(server)) for _ in request]
        boss.must("DEBUG", "MOVE-CLIENTS", "1")
        with repeating(write, len(socks)) as turns:
            wait_until(lambda: turns() >= size(30, 600) and moves(boss) > size(50, 500), size(10, 60), "enough requests and moves")


def test_a_request_half_read_behind_one_that_waits_is_read_again(server):
    for cut in range(1, 40, 3):
        with connect(server) as sock:
            keys = [f"h:{n}" for n in range(16)]
            last = encode("SET", "half:read", "value")
            first = b"".join(encode("GET", key) for key in keys) + encode("MGET", *keys) + encode("DBSIZE")
            sock.sendall(first + last[:cut])
            time.sleep(0.03)
            sock.sendall(last[cut:] + encode("GET", "half:read") + b"QUIT\r\n")
            got = read_to_end(sock)
            assert got.endswith(b"+OK\r\n$5\r\nvalue\r\n+OK\r\n"), f"cut at {cut}: {got[-80:]!r}"


def test_a_client_that_sends_byte_by_byte_is_answered(server):
    with server.client() as client:
        for byte in encode("SET", "slow", "typist") + b"GET slow\r\n" + b"SET q \"a b\"\r\n" + encode("GET", "q"):
            client.send_raw(bytes([byte]))
        assert [client.read()[0].value() for _ in range(4)] == [b"OK", b"typist", b"OK", b"a b"]


def test_inline_requests_may_be_quoted(server):
    with server.client() as client:
        cases = [(b'ECHO "a b"\r\n', b"a b"), (b"ECHO 'it\\'s'\r\n", b"it's"), (b'ECHO "\\x41\\n"\n', b"A\n"),
                 (b"  ECHO   plain  \r\n", b"plain"), (b'SET "in line" \'v w\'\r\nGET "in line"\r\n', b"OK")]
        for line, expected in cases:
            client.send_raw(line)
            assert client.read()[0].value() == expected, str(line)
        assert client.read()[0].value() == b"v w"
        client.send_raw(b"\r\n\r\n*0\r\n*-1\r\nPING\r\n")
        assert client.read()[0].value() == b"PONG"


PROTOCOL_ERRORS = [
    (b"*abc\r\n", b"invalid multibulk length"), (b"*3000000000\r\n", b"invalid multibulk length"),
    (b"*2\r\n:3\r\n", b"expected '$', got ':'"), (b"*1\r\n$-5\r\n", b"invalid bulk length"),
    (b"*1\r\n$999999999999\r\n", b"invalid bulk length"), (b'ECHO "a\r\n', b"unbalanced quotes in request"),
    (b"a" * 70_000, b"too big inline request"), (b"*" + b"1" * 70_000, b"too big mbulk count string"),
    (b"*1\r\n$" + b"1" * 70_000, b"too big bulk count string"),
]


def test_a_protocol_error_has_its_text_comes_after_earlier_replies_and_closes(server):
    before = b"".join(encode("SET", f"p:{n}", n) for n in range(20)) + encode("MGET", *(f"p:{n}" for n in range(20)))
    replies = b"+OK\r\n" * 20 + b"*20\r\n" + b"".join(b"$%d\r\n%d\r\n" % (len(str(n)), n) for n in range(20))
    for request, text in PROTOCOL_ERRORS:
        for prefix, expected in ((b"", b""), (before, replies)):
            got = exchange(server, prefix + request)
            assert got == expected + b"-ERR Protocol error: " + text + b"\r\n", str(request[:20])


def test_quit_answers_and_closes_and_what_follows_it_does_not_run(server):
    for request in (encode("QUIT"), b"QUIT\r\n", encode("quit", "now")):
        data = encode("SET", "q:a", 1) + encode("SET", "q:b", 2) + request + encode("SET", "q:c", 3)
        got = exchange(server, data)
        assert got == b"+OK\r\n" * 3
    with server.client() as client:
        assert client.call("EXISTS", "q:a", "q:b") == 2
        assert client.call("EXISTS", "q:c") == 0


def test_client_list_shows_each_moving_client_once(servers):
    with servers.slotwise("--shards", "4", "--enable-debug-command", "yes") as server, contextlib.ExitStack() as stack:
        boss, *_ = clients = [stack.enter_context(server.client()) for _ in range(30)]
        ids = [client.must("CLIENT", "ID") for client in clients]
        boss.must("DEBUG", "MOVE-CLIENTS", "1")

        def have_moved():
            for _ in range(20):
                assert [int(it) for it in re.findall(rb"(?m)^id=(\d+)", boss.must("CLIENT", "LIST")) if int(it) in ids] == ids
            return moves(boss) > 150

        wait_until(have_moved, 60, "the moves")
