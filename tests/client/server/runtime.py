"""Does the server hold when clients misbehave, rush, stall, vanish or come in thousands, and does its life run clean?

usage: runtime.py [WORD ...] [--shards N] [--slotwise PATH] [--full]

Every test is a function whose name is the sentence it proves; WORDs select those whose name holds one of them. A test
takes a `House`, which starts servers with the wanted number of shards. --full uses the sizes of the requirements (a
million requests, 10,000 and 20,000 connections) where the usual run, which must be quick, uses a tenth.
"""

import argparse
import os
import random
import re
import resource
import select
import signal
import socket
import struct
import subprocess
import sys
import tempfile
import threading
import time
import traceback
from contextlib import ExitStack
from pathlib import Path

import support
from support import ErrorReply, encode, wait_until

TESTS = []


def test(function):
    TESTS.append(function)
    return function


class House:
    """Starts servers for tests, and keeps one that tests share as long as it lives."""

    def __init__(self, options):
        self.options = options
        self.shards = options.shards
        self.full = options.full
        self.shared = None

    def server(self, *extra, shards=None):
        """A server of the test's own; use it in a `with`."""
        return support.slotwise(self.options.slotwise, shards=shards or self.shards, extra=extra)

    def common(self):
        """The shared server, empty."""
        if self.shared is None or not self.shared.alive():
            self.shared = self.server().start()
        with self.shared.client() as client:
            empty(client)
        return self.shared

    def close(self):
        if self.shared is not None:
            self.shared.stop()


def empty(client):
    """Removes all keys, also where FLUSHALL does not exist."""
    if isinstance(client.call("FLUSHALL"), ErrorReply):
        keys = client.call("KEYS", "*")
        if isinstance(keys, list):
            for start in range(0, len(keys), 1000):
                client.call("DEL", *keys[start:start + 1000])


def equal(found, expected, what=""):
    if found != expected:
        raise AssertionError(f"{what}: {str(found)[:300]} instead of {str(expected)[:300]}")


def true(condition, what):
    if not condition:
        raise AssertionError(what)


# --- many requests, few reads ------------------------------------------------------------------------------------------

def test_replies_to_requests_written_before_the_first_read_all_come_in_order(house):
    server = house.common()
    keys, total = 1000, 1_000_000 if house.full else 200_000
    values = [(b"%d." % n) * 400 for n in range(keys)]
    values = [value[:1000].ljust(1000, b"x") for value in values]
    with server.client() as client:
        client.pipeline([("SET", f"big:{n}", values[n]) for n in range(keys)])
    expected = b"".join(b"$1000\r\n%s\r\n" % value for value in values)
    requests = b"".join(encode("GET", f"big:{n}") for n in range(keys))
    with connect(server, timeout=120) as sock:
        for _ in range(total // keys):
            sock.sendall(requests)
        for round_number in range(total // keys):
            got = read_exactly(sock, len(expected))
            assert got == expected, f"replies of round {round_number} are not those of the requests"
    with server.client() as client:
        assert client.call("PING") == b"PONG"


def test_a_client_that_reads_slowly_gets_everything(house):
    server = house.common()
    with server.client() as client:
        client.call("SET", "v", b"y" * 10_000)
    with connect(server, timeout=60) as sock:
        sock.sendall(encode("GET", "v") * 500 + encode("PING"))
        total = 500 * 10_010
        got, reads = 0, 0
        while got < total:
            data = sock.recv(65536)
            assert data, "the server closed"
            got += len(data)
            reads += 1
            if reads % 8 == 0:
                time.sleep(0.005)
        assert ((sock.recv(100) if got == total else b"") or b"+PONG\r\n") == b"+PONG\r\n"


def test_a_reply_larger_than_the_socket_takes_does_not_wait_for_the_clock(house):
    server = house.common()

    def busy():
        """For how long the threads of the server and this one have run or waited for a CPU."""
        threads = [*support.of_threads(server.pid, "schedstat"), Path("/proc/thread-self/schedstat").read_text()]
        return sum(int(number) for text in threads for number in text.split()[:2]) / 1e9

    def middle(times, work):
        """The middle one of so many durations in which neither side had anything to do: a busy machine stretches only the rest."""
        durations = []
        for _ in range(times):
            start, before = time.monotonic(), busy()
            work()
            durations.append(time.monotonic() - start - (busy() - before))
        return sorted(durations)[times // 2]

    def fetch():
        client.send("GET", "v")
        assert len(read_exactly(client.socket, size + len(f"${size}\r\n\r\n"))) == size + len(f"${size}\r\n\r\n")

    def fetch_many():
        client.send_raw(encode("GET", "v") * 1000)
        read_exactly(client.socket, 1000 * 1009)

    # Each that waited for the next tick would do so for about 100 ms, the largest four times.
    with server.client() as client:
        for size, most in ((40_000, 0.05), (1_000_000, 0.05), (10_000_000, 0.2)):
            client.call("SET", "v", b"y" * size)
            took = middle(15, fetch)
            assert took < most, f"a reply of {size} bytes waited for {took:.3f} s"
        client.call("SET", "v", b"y" * 1000)
        took = middle(15, fetch_many)
        assert took < 0.05, f"1000 replies of 1000 bytes waited for {took:.3f} s"


def test_an_output_limit_closes_the_client_that_does_not_read(house):
    with house.server("--client-output-buffer-limit", "normal 4mb 0 0") as server:
        with server.client() as client:
            client.call("SET", "v", b"y" * 100_000)
            with connect(server) as sock:
                try:
                    for _ in range(200):
                        sock.sendall(encode("GET", "v") * 10)
                except ConnectionError:
                    pass
                got = read_to_end(sock)
            assert len(got) < 100 * MEGABYTE, f"the client got {len(got)} bytes"
            wait_until(lambda: b"closed for overcoming of output buffer limits" in Path(server.log_path).read_bytes(),
                       5, "the log line")
            assert client.call("PING") == b"PONG"
            assert resident_bytes(server.pid) < 150 * MEGABYTE, "the memory of unread replies is bounded"


def test_a_soft_output_limit_closes_after_its_time(house):
    with house.server("--client-output-buffer-limit", "normal 0 1mb 1") as server, server.client() as client:
        client.call("SET", "v", b"y" * 100_000)
        with connect(server) as sock:
            sock.sendall(encode("GET", "v") * 200)
            time.sleep(3)
            got = read_to_end(sock)
            assert len(got) < 200 * 100_000, "the client was closed before it had everything"


def test_an_input_limit_closes_the_client_that_sends_too_much(house):
    with house.server("--client-query-buffer-limit", "1mb") as server, server.client() as client:
        with connect(server) as sock:
            try:
                sock.sendall(b"*2\r\n$3\r\nGET\r\n$100000000\r\n")
                for _ in range(100):
                    sock.sendall(b"z" * 100_000)
                    time.sleep(0.002)
                raise AssertionError("the server read 10 MB of a request")
            except ConnectionError:
                pass
        assert client.call("PING") == b"PONG"


def test_a_long_pipeline_is_not_an_oversized_request(house):
    with house.server("--client-query-buffer-limit", "1mb") as server:
        with server.client(timeout=60) as client:
            commands = [("SET", f"k:{n}", "v" * 50) for n in range(100_000)]
            sender = threading.Thread(target=client.send_raw, args=(b"".join(encode(*c) for c in commands),))
            sender.start()
            for _ in commands:
                assert client.read()[1] == b"+OK\r\n"
            sender.join()


def test_announced_sizes_cost_nothing_until_bytes_come(house):
    server = house.common()
    before = resident_bytes(server.pid)
    socks = []
    for n in range(200):
        sock = connect(server)
        sock.sendall([b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$536870912\r\nabc", b"*2147483647\r\n$4\r\nMGET\r\n$1\r\na\r\n",
                      b"*1048576\r\n$3\r\nDEL\r\n"][n % 3])
        socks.append(sock)
    time.sleep(0.3)
    grown = resident_bytes(server.pid) - before
    assert grown < 8 * MEGABYTE, f"200 announced requests took {grown} bytes"
    for sock in socks:
        sock.close()
    assert exchange(server, b"*2147483648\r\n") == b"-ERR Protocol error: invalid multibulk length\r\n"


def test_a_bulk_above_proto_max_bulk_len_is_a_protocol_error(house):
    with house.server("--proto-max-bulk-len", "1mb") as server:
        assert exchange(server, b"*2\r\n$3\r\nGET\r\n$1048577\r\n") == b"-ERR Protocol error: invalid bulk length\r\n"
        with server.client() as client:
            assert client.call("SET", "k", b"x" * MEGABYTE) == b"OK"


def test_huge_values_pass_between_shards_and_back(house):
    server = house.common()
    size = (100 if house.full else 30) * MEGABYTE
    with server.client(timeout=60) as client:
        for n in range(3):
            value = (b"%d" % n) * size
            assert client.call("SET", f"huge:{n}", value) == b"OK"
            assert client.call("STRLEN", f"huge:{n}") == size
            assert client.call("GET", f"huge:{n}") == value, "the value came back changed"
        for n in range(3):
            client.call("DEL", f"huge:{n}")


def long_text(size, seed):
    """Bytes in which no part is like another."""
    return random.Random(seed).randbytes(min(size, MEGABYTE)) * (size // MEGABYTE + 1)


def test_long_values_arrive_whole_whichever_way_they_come_and_go(house):
    server = house.common()
    with server.client(timeout=60) as client:
        for size in (32 * 1024 - 1, 32 * 1024, 64 * 1024, 300_000, 3 * MEGABYTE + 1):
            one, two = long_text(size, 1)[:size], long_text(size, 2)[:size]
            dialogue = [
                (("SET", "long:a", one), b"OK"), (("GET", "long:a"), one), (("SET", "long:a", two, "GET"), one),
                (("GETSET", "long:a", one), two), (("SETNX", "long:b", two), 1), (("SETNX", "long:b", one), 0),
                (("MSET", "long:c", two, "long:a", two), b"OK"), (("MGET", "long:a", "long:b"), [two, two]),
                (("APPEND", "long:a", one), 2 * size), (("GET", "long:a"), two + one),
                (("SETRANGE", "long:a", size, two), 2 * size), (("GETDEL", "long:a"), two + two), (("GET", "long:a"), None),
                (("SETEX", "long:a", 100, one), b"OK"), (("RPUSH", "long:l", one, "short", two), 3),
                (("LRANGE", "long:l", 0, -1), [one, b"short", two]), (("PING", one), one),
                (("EVAL", "return redis.call('SET', KEYS[1], ARGV[1])", 1, "long:a", two), b"OK"),
                (("GETEX", "long:a"), two), (("MULTI",), b"OK"), (("SET", "long:a", one), b"QUEUED"),
                (("GET", "long:a"), b"QUEUED"), (("APPEND", "long:a", two), b"QUEUED"), (("EXEC",), [b"OK", one, 2 * size]),
                (("CLIENT", "REPLY", "SKIP"), ()), (("GET", "long:a"), ()), (("STRLEN", "long:a"), 2 * size),
                (("DEL", "long:a", "long:b", "long:c", "long:l"), 4),
            ]
            wire = b"".join(encode(*command) for command, _ in dialogue)
            sender = threading.Thread(target=send_in_pieces, args=(client.socket, wire, size))
            sender.start()
            for command, expected in dialogue:
                if expected != ():
                    found = client.read()[0].value()
                    assert found == expected, f"{command[0]} with {size} bytes: {found!r:.100}"
            sender.join()


def test_a_long_value_that_changes_while_it_is_sent_arrives_as_it_was(house):
    server = house.common()
    size = 20 * MEGABYTE
    value = long_text(size, 3)[:size]
    changes = [("SETRANGE", "long", 0, "new"), ("APPEND", "long", "new"), ("SETBIT", "long", 8 * size - 1, 1), ("SET", "long", "x"), ("DEL", "long")]
    with server.client(timeout=60) as client, server.client(timeout=60) as reader:
        for change in changes:
            client.must("SET", "long", value)
            reader.send("GET", "long")
            first = reader.socket.recv(1000)  # the reply is under way, and more than the sockets hold
            client.must(*change)
            reader.buffer += first
            assert reader.read()[0].value() == value, f"{change[0]} changed a reply under way"
            if change[0] == "SETRANGE":
                assert client.must("GET", "long") == b"new" + value[3:], "the change was lost"


def test_a_long_request_waits_for_its_turn_as_any_other(house):
    server = house.common()
    value = long_text(MEGABYTE, 4)[:MEGABYTE]
    with server.client(timeout=60) as client, server.client(timeout=60) as other:
        client.send_raw(encode("BLPOP", "long:none", 0) + encode("SET", "long", value) + encode("GET", "long"))
        time.sleep(0.05)
        assert other.call("EXISTS", "long") == 0
        assert other.call("RPUSH", "long:none", "go") == 1
        assert client.read()[0].value() == [b"long:none", b"go"]
        assert client.read()[0].value() == b"OK"
        assert client.read()[0].value() == value, "the value came back changed"
        other.must("CLIENT", "PAUSE", 200, "WRITE")
        assert client.call("SET", "long", value[1:]) == b"OK"
        assert other.call("GET", "long") == value[1:], "the value came back changed"


def test_long_replies_show_a_value_as_it_was_at_one_moment(house):
    server = house.common()
    count = 6000
    names = [b"element:%0150d" % n for n in range(count)]
    with server.client(timeout=60) as client, server.client(timeout=60) as writer:
        client.must("RPUSH", "long:list", *names)
        client.must("SADD", "long:set", *names)
        client.must("HSET", "long:hash", *(word for name in names for word in (name, name[8:])))
        client.must("ZADD", "long:zset", *(word for n, name in enumerate(names) for word in (n, name)))
        scored = [word for n, name in enumerate(names) for word in (name, b"%d" % n)]
        reads = {
            ("LRANGE", "long:list", 0, -1): names, ("LRANGE", "long:list", 5, -7): names[5:-6],
            ("ZRANGE", "long:zset", 0, -1): names, ("ZREVRANGE", "long:zset", 3, -1): names[-4::-1],
            ("ZRANGE", "long:zset", 0, -1, "WITHSCORES"): scored, ("ZRANGEBYSCORE", "long:zset", 7, "+inf"): names[7:],
            ("SMEMBERS", "long:set"): names, ("HKEYS", "long:hash"): names, ("HVALS", "long:hash"): [name[8:] for name in names],
            ("HGETALL", "long:hash"): [word for name in names for word in (name, name[8:])],
        }
        # What comes together runs together, and what follows runs after it.
        asked = b"".join(encode(*read) for read in reads)
        client.send_raw(asked + encode("DEL", "long:set", "long:zset") + encode("EXISTS", "long:set"))
        together = [client.read()[0].value() for _ in reads]
        assert [client.read()[0].value() for _ in range(2)] == [2, 0]
        client.must("SADD", "long:set", *names)
        client.must("ZADD", "long:zset", *(word for n, name in enumerate(names) for word in (n, name)))
        for (read, expected), found in zip([*reads.items()] * 2, [*together, *(client.must(*read) for read in reads)]):
            if read[0] in ("SMEMBERS", "HKEYS", "HVALS"):
                found.sort()
            if read[0] == "HGETALL":
                found = [word for pair in sorted(zip(found[::2], found[1::2])) for word in pair]
            assert found == expected, f"{read}: {len(found)} elements, {found[:3]}"
        stop = threading.Event()

        def write():
            turn = 0
            while not stop.is_set():
                turn += 1
                writer.must("HSET", "long:hash", "first", turn, "second", turn)
                time.sleep(0.002 * (turn % 3))

        thread = threading.Thread(target=write)
        thread.start()
        try:
            for _ in range(8):
                found = client.must("HGETALL", "long:hash")
                found = dict(zip(found[::2], found[1::2]))
                assert found.get(b"first") == found.get(b"second"), "two fields that change together"
                assert len(found) in (count, count + 2), f"{len(found)} fields"
        finally:
            stop.set()
            thread.join()


def test_a_long_reply_is_one_of_the_values_that_its_key_had(house):
    server = house.common()
    old, new = ([b"%s:%0150d" % (word, n) for n in range(5000)] for word in (b"old", b"new"))
    text = {b"old": long_text(3 * MEGABYTE, 7), b"new": long_text(2 * MEGABYTE, 8)}
    fill = {
        "list": lambda words: ("RPUSH", words), "set": lambda words: ("SADD", words),
        "zset": lambda words: ("ZADD", [word for name in words for word in (1, name)]),
        "hash": lambda words: ("HSET", [word for name in words for word in (name, name)]),
    }
    reads = {
        "list": ("LRANGE", "long:list", 0, -1), "set": ("SMEMBERS", "long:set"), "hash": ("HKEYS", "long:hash"),
        "zset": ("ZRANGE", "long:zset", 0, -1), "string": ("GETRANGE", "long:string", 1, -1),
    }
    with server.client(timeout=60) as writer, server.client(timeout=60) as reader:
        for kind in reads:
            for name, words in ((b"old", old), (b"new", new)):
                command, words = fill[kind](words) if kind in fill else ("SET", [text[name]])
                writer.must(command, b"{long:%s}:%s" % (kind.encode(), name), *words)
        stop = threading.Event()

        def write():
            """Each step leaves one of the values, another type, or nothing."""
            turn = 0
            while not stop.is_set():
                for kind in reads:
                    key, turn = f"long:{kind}", turn + 1
                    value = f"{{{key}}}:{'old' if turn % 2 else 'new'}"
                    writer.must("COPY", value, key, "REPLACE")
                    time.sleep(0.003 * (turn % 4))
                    match turn % 7:
                        case 0:
                            writer.must("DEL", key)
                        case 1:
                            writer.must("PEXPIRE", key, 1)
                        case 2:
                            writer.must("EVAL", "redis.call('DEL', KEYS[1]) redis.call('SETBIT', KEYS[1], 1, 1)", 1, key)
                        case 3:
                            writer.must("RENAME", key, f"{{{key}}}:else")
                        case 4:
                            writer.must("MULTI"), writer.must("UNLINK", key), writer.must("COPY", value, key), writer.must("EXEC")

        thread = threading.Thread(target=write)
        thread.start()
        seen = set()
        try:
            for turn in range(100 if house.full else 20):
                # Some readers go away before they are answered.
                with server.client() as leaving:
                    leaving.send(*reads[[*reads][turn % len(reads)]])
                for kind, read in reads.items():
                    found = reader.call(*read)
                    if isinstance(found, ErrorReply):
                        assert found[:9] == b"WRONGTYPE"
                        continue
                    if kind == "string":
                        assert found in (b"", b"\x00", text[b"old"][1:], text[b"new"][1:]), f"{len(found)} bytes of no value"
                        continue
                    if kind != "list":
                        found.sort()
                    assert found in ([], old, new), f"{kind}: {len(found)} elements of no value"
                    seen.add(bytes(found[0][:3]) if found else b"")
        finally:
            stop.set()
            thread.join()
        assert {b"old", b"new"} <= seen, f"only {seen} were read"


def test_a_long_string_that_has_to_be_copied_changes_at_one_moment(house):
    server = house.common()
    size = 6 * MEGABYTE
    value = long_text(size, 9)[:size]
    marks = [b"<%d>" % n * 100 for n in range(4)]
    with server.client(timeout=60) as client, server.client(timeout=60) as other:
        writers = [server.client(timeout=60) for _ in marks]
        for turn in range(8):
            key = f"long:{turn % 2}"
            client.must("SET", key, value)
            for writer, mark in zip(writers, marks):
                writer.send("APPEND", key, mark)
            if turn % 4 == 1:
                other.must("DEL", key)
            if turn % 4 == 2:  # what was sent before runs before the pause is in force, or after it
                other.must("CLIENT", "PAUSE", 30_000, "WRITE")
                before = other.must("STRLEN", key)
                time.sleep(0.1)
                assert other.must("STRLEN", key) == before, "it changed during a pause"
                other.must("CLIENT", "UNPAUSE")
            if turn % 4 == 3:
                assert other.must("GET", key)[:size] == value, "part of a change is seen"
            lengths = [writer.read()[0].value() for writer in writers]
            order = [mark for _, mark in sorted(zip(lengths, marks))]
            found = client.must("GET", key)
            expected = value + b"".join(order)
            if turn % 4 == 1:  # some came after the deletion
                left = [mark for length, mark in sorted(zip(lengths, marks)) if length < size]
                expected = b"".join(left) if left else None
            assert found == expected, f"turn {turn}: {lengths}"
        client.must("SET", "long:0", value)
        client.send_raw(encode("SETRANGE", "long:0", size + 5, "end") + encode("SETRANGE", "long:0", 1, value) + encode("GET", "long:0"))
        assert [client.read()[0].value() for _ in range(2)] == [size + 8] * 2
        assert client.read()[0].value() == value[:1] + value + b"\0" * 4 + b"end", "SETRANGE"
        # A client that goes away has sent its command all the same.
        client.must("SET", "long:1", value)
        writers[0].send("APPEND", "long:1", "end")
        for writer in writers:
            writer.close()
        wait_until(lambda: client.must("STRLEN", "long:1") == size + 3, 20, "the change of a client that has gone")
        assert client.must("SETRANGE", "long:new", 100 * MEGABYTE, "end") == 100 * MEGABYTE + 3


def test_large_values_come_back_from_their_dumps(house):
    names = [b"element:%0150d" % n for n in range(6000)]
    with house.server("--enable-debug-command", "yes") as server, server.client(timeout=60) as client:
        client.must("SET", "long:string", long_text(3 * MEGABYTE, 5))
        client.must("RPUSH", "long:list", *names, long_text(MEGABYTE, 6))
        client.must("ZADD", "long:zset", *(word for n, name in enumerate(names) for word in (n, name)))
        client.must("HSET", "long:hash", *names)
        client.must("SADD", "long:set", *names)
        for key in ("long:string", "long:list", "long:zset", "long:hash", "long:set"):
            client.must("RESTORE", "long:copy", 0, client.must("DUMP", key), "REPLACE")
            one, other = client.must("DEBUG", "DIGEST-VALUE", key, "long:copy")
            assert other == one, key


def test_an_announced_value_is_no_used_memory_until_it_comes(house):
    server = house.common()
    used = lambda client: int(re.search(rb"used_memory:(\d+)", client.must("INFO", "memory"))[1])
    with server.client() as client, connect(server) as sock:
        before = used(client)
        sock.sendall(b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$400000000\r\n" + bytes(10 * MEGABYTE))
        wait_until(lambda: used(client) > before + 9 * MEGABYTE, 10, "what came is counted")
        assert used(client) < before + 40 * MEGABYTE, "what has not come is counted"
        sock.close()
        wait_until(lambda: used(client) < before + 4 * MEGABYTE, 10, "the memory of a request that ended is free")


def test_a_request_of_very_many_arguments_is_read_in_linear_time(house):
    server = house.common()
    with server.client(timeout=60) as client:
        count = 1_000_000
        words = ["DEL", *(f"a:{n}" for n in range(count))]
        data = encode(*words)
        start = time.monotonic()
        client.send_raw(data)
        assert client.read()[0].value() == 0
        assert time.monotonic() - start < 20, f"a million arguments took {time.monotonic() - start:.1f} s"


# --- how requests are cut ---------------------------------------------------------------------------------------------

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
            commands.append((("NOSUCH",), ErrorReply(b"ERR unknown command 'NOSUCH', with args beginning with: ")))
        elif roll == 12:
            commands += [(("MULTI",), b"OK"), (("SET", key, f"t{number}"), b"QUEUED"), (("GET", key), b"QUEUED"),
                         (("EXEC",), [b"OK", b"t%d" % number])]
            state[key] = b"t%d" % number
        else:
            chosen = generator.sample(keys, 3)
            commands.append((("DEL", *chosen), sum(state.pop(one, None) is not None for one in chosen)))
    return commands


def test_a_pipeline_of_every_kind_of_command_keeps_the_order_of_its_replies(house):
    with house.server("--pipeline-order", "strict") as server:
        mixed_pipelines(server, random.Random(7), 5 if not house.full else 40)


def test_a_relaxed_pipeline_on_own_keys_keeps_the_order_of_its_replies(house):
    mixed_pipelines(house.common(), random.Random(8), 5 if not house.full else 40)


def test_clients_that_move_from_core_to_core_notice_nothing(house):
    if house.shards == 1:
        return "it takes two shards"
    ends, failures = 0, []

    def serve(number):
        """A client with a name, a database and RESP3 of its own, which always knows the next reply."""
        try:
            with server.client() as client:
                client.must("HELLO", "3", "SETNAME", f"worker-{number}")
                client.must("SELECT", str(number % 15 + 1))
                key, count, rounds = f"count:{number}", 0, 0
                while time.monotonic() < ends:
                    many = number % 5 * 10 + 1
                    got = client.pipeline([("INCR", key)] * many)
                    assert got == list(range(count + 1, count + many + 1)), f"client {number}"
                    count += many
                    rounds += 1
                    if number % 4 == 0:  # a step over all shards, for which clients wait
                        scripts = [("EVAL", "return redis.call('incr', KEYS[1])", "1", f"{key}:{n}") for n in range(16)]
                        assert client.pipeline(scripts) == [rounds] * 16, f"scripts of client {number}"
                    if number % 3 == 0:
                        assert client.pipeline([("WATCH", key), ("MULTI",), ("GET", key), ("EXEC",)])[-1] == [b"%d" % count]
                    if number % 7 == 0:
                        assert client.call("BLPOP", "nothing", "0.01") is None
                assert client.call("CLIENT", "GETNAME") == b"worker-%d" % number
        except Exception as error:  # pylint: disable=broad-except
            failures.append(f"client {number}: {error!r}")

    with house.server("--enable-debug-command", "yes") as server, server.client() as boss, server.client() as idle:
        boss.must("DEBUG", "MOVE-CLIENTS", "1")
        boss.must("ACL", "SETUSER", "guest", "on", "nopass", "+@all", "~*")
        idle.must("AUTH", "guest", "any")
        mixed_pipelines(server, random.Random(9), 2)
        ends = time.monotonic() + (20 if house.full else 4)
        workers = [threading.Thread(target=serve, args=(number,)) for number in range(30)]
        for worker in workers:
            worker.start()
        for worker in workers:
            worker.join()
        assert failures == []
        moved = sum(int(count) for count in re.findall(rb"taken_over=(\d+)", boss.must("INFO", "shards")))
        assert moved > 100, f"{moved} moves"
        assert len(boss.must("CLIENT", "LIST").splitlines()) == 2
        # What concerns all clients finds those that are on their way, too.
        assert idle.call("ACL", "WHOAMI") == b"guest"
        boss.must("ACL", "DELUSER", "guest")
        ended(idle)
        boss.must("CLIENT", "KILL", "TYPE", "normal")
        with server.client() as later:  # which that was not for
            ends = time.monotonic() + 0.5
            while time.monotonic() < ends:
                assert later.call("PING") == b"PONG"
        for _ in range(20):
            with server.client() as other:
                name = other.must("CLIENT", "ID")
                assert (boss.call("CLIENT", "KILL", "ID", str(name)) in (0, 1)) == True
                ended(other)
    return None


def test_clients_that_move_right_after_a_write_without_a_reply_are_answered_again(house):
    if house.shards == 1:
        return "it takes two shards"
    failures, ends = [], 0
    request = [encode("MSETNX", *(word for n in range(8) for word in (f"t:{m}:{n}", "v"))) + encode("DEL", *(f"t:{m}:{n}" for n in range(8)))
               for m in range(12)]

    def write(number):
        try:
            with connect(server) as sock:
                while time.monotonic() < ends:
                    sock.sendall(encode("CLIENT", "REPLY", "OFF"))
                    for _ in range(3):
                        sock.sendall(request[number])
                        time.sleep(0.002)
                    sock.sendall(encode("CLIENT", "REPLY", "ON"))
                    assert read_exactly(sock, 5) == b"+OK\r\n"
        except Exception as error:  # pylint: disable=broad-except
            failures.append(f"client {number}: {error!r}")

    with house.server("--enable-debug-command", "yes") as server, ExitStack() as stack:
        caches = [stack.enter_context(server.client()) for _ in range(2 * house.shards)]  # some on each core
        for cache in caches:
            cache.must("HELLO", "3")
            cache.must("CLIENT", "TRACKING", "ON", "BCAST", "PREFIX", "t:")
        caches[0].must("DEBUG", "MOVE-CLIENTS", "1")
        ends = time.monotonic() + 5
        workers = [threading.Thread(target=write, args=(number,)) for number in range(len(request))]
        for worker in workers:
            worker.start()
        for worker in workers:
            worker.join()
        assert failures == []
    return None


def test_keys_that_go_to_many_servers_at_once_arrive_as_they_were_sent(house):
    """Each server is a listener of this test, which looks at what it gets."""
    count, failures = 60, []
    server = house.common()
    with ExitStack() as stack:
        payload = stack.enter_context(server.client())
        payload.must("SET", "sample", "v")
        dumped = payload.must("DUMP", "sample")
        listeners = [stack.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(count)]

        def migrate(number):
            listener, key = listeners[number], f"goes:{number}"
            expected = encode("SELECT", "0") + encode("RESTORE", key, "0", dumped)
            try:
                with server.client() as client:
                    client.must("SET", key, "v")
                    client.send("MIGRATE", "127.0.0.1", listener.getsockname()[1], key, 0, 20_000)
                    listener.settimeout(20)
                    link, _ = listener.accept()
                    with link:
                        link.settimeout(20)
                        assert read_exactly(link, len(expected)) == expected
                        link.sendall(b"+OK\r\n+OK\r\n")
                        assert client.read()[0].value() == b"OK"
            except Exception as error:  # pylint: disable=broad-except
                failures.append(f"{number}: {error!r}")

        workers = [threading.Thread(target=migrate, args=(number,)) for number in range(count)]
        for worker in workers:
            worker.start()
        for worker in workers:
            worker.join()
    assert failures == []


def test_a_client_that_goes_on_writing_is_answered_while_others_cache_its_keys(house):
    """It sends on until it has read some replies: the server must not wait for a pause."""
    burst = b"".join(encode("SET", f"t:{n}", "v") for n in range(100))
    with house.server() as server, ExitStack() as stack:
        for _ in range(2 * house.shards):  # some on each core
            cache = stack.enter_context(server.client())
            cache.must("HELLO", "3")
            cache.must("CLIENT", "TRACKING", "ON", "BCAST", "PREFIX", "t:", "NOLOOP")
        with connect(server) as sock:
            sent = got = 0
            until = time.monotonic() + 60
            while got < 5 * 10_000:
                assert time.monotonic() < until, f"{got // 5} replies while {100 * sent} commands were sent"
                if select.select([], [sock], [], 0.01)[1]:
                    sock.sendall(burst)
                    sent += 1
                while select.select([sock], [], [], 0)[0]:
                    got += len(sock.recv(1 << 16))
            assert len(read_exactly(sock, 5 * 100 * sent - got)) == 5 * 100 * sent - got


def ended(client):
    """The server has closed this connection."""
    client.socket.settimeout(5)
    try:
        assert client.socket.recv(100) == b""
    except ConnectionError:
        pass


def mixed_pipelines(server, generator, rounds):
    """Sends mixed commands in pieces of any size and checks every reply."""
    for _ in range(rounds):
        with server.client() as client:
            empty(client)
            commands = mixed_commands(generator, 3000)
            data = b"".join(encode(*command) for command, _ in commands)
            sender = threading.Thread(target=send_in_pieces, args=(client.socket, data, generator.randrange(1 << 30)))
            sender.start()
            for number, (command, expected) in enumerate(commands):
                found = client.read()[0].value()
                if found != expected:
                    sender.join(5)
                    raise AssertionError(f"command {number} {command}: {found!r} instead of {expected!r}")
            sender.join()


def send_in_pieces(sock, data, seed):
    generator = random.Random(seed)
    at = 0
    while at < len(data):
        size = generator.choice([1, 7, 100, 1000, 16 * 1024, 16 * 1024 + 1, 40_000, 200_000])
        sock.sendall(data[at:at + size])
        at += size
        if generator.random() < 0.1:
            time.sleep(0.001)


def test_a_request_half_read_behind_one_that_waits_is_read_again(house):
    server = house.common()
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


def test_a_client_that_sends_byte_by_byte_is_answered(house):
    server = house.common()
    with server.client() as client:
        for byte in encode("SET", "slow", "typist") + b"GET slow\r\n" + b"SET q \"a b\"\r\n" + encode("GET", "q"):
            client.send_raw(bytes([byte]))
        assert [client.read()[0].value() for _ in range(4)] == [b"OK", b"typist", b"OK", b"a b"]


def test_inline_requests_may_be_quoted(house):
    server = house.common()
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


def test_a_protocol_error_has_its_text_comes_after_earlier_replies_and_closes(house):
    server = house.common()
    before = b"".join(encode("SET", f"p:{n}", n) for n in range(20)) + encode("MGET", *(f"p:{n}" for n in range(20)))
    replies = b"+OK\r\n" * 20 + b"*20\r\n" + b"".join(b"$%d\r\n%d\r\n" % (len(str(n)), n) for n in range(20))
    for request, text in PROTOCOL_ERRORS:
        for prefix, expected in ((b"", b""), (before, replies)):
            got = exchange(server, prefix + request)
            assert got == expected + b"-ERR Protocol error: " + text + b"\r\n", str(request[:20])


def test_quit_answers_and_closes_and_what_follows_it_does_not_run(house):
    server = house.common()
    for request in (encode("QUIT"), b"QUIT\r\n", encode("quit", "now")):
        data = encode("SET", "q:a", 1) + encode("SET", "q:b", 2) + request + encode("SET", "q:c", 3)
        got = exchange(server, data)
        assert got in (b"+OK\r\n" * 3, b"+OK\r\n" * 2 + b"-ERR wrong number of arguments for 'quit' command\r\n+OK\r\n"), f"{got!r}"
    with server.client() as client:
        assert client.call("EXISTS", "q:a", "q:b") == 2


# --- how clients leave ------------------------------------------------------------------------------------------------

def test_a_client_that_ends_its_side_gets_the_replies_to_what_it_sent(house):
    server = house.common()
    keys = [f"e:{n}" for n in range(50)]
    with server.client() as client:
        client.pipeline([("SET", key, "x" * 100) for key in keys])
    for count in (1, 50, 3000):
        for tail in (b"", encode("MGET", *keys)[:40]):
            with connect(server) as sock:
                sock.sendall(b"".join(encode("GET", keys[n % 50]) for n in range(count)) + encode("DBSIZE") + tail)
                sock.shutdown(socket.SHUT_WR)
                got = read_to_end(sock)
                assert got == (b"$100\r\n" + b"x" * 100 + b"\r\n") * count + b":%d\r\n" % len(keys), f"{count} requests"
    with connect(server) as sock:
        sock.shutdown(socket.SHUT_WR)
        assert read_to_end(sock) == b""


def test_clients_that_vanish_in_the_middle_of_anything_leave_nothing_behind(house):
    with house.server() as server:
        keys = [f"van:{n}" for n in range(64)]
        with server.client() as client:
            client.pipeline([("SET", key, "x" * 200) for key in keys])
            files = open_files(server.pid)
        generator = random.Random(3)
        pairs = [word for key in keys for word in (key, "y" * 200)]
        works = [encode("MSET", *pairs), encode("MGET", *keys), b"".join(encode("GET", key) for key in keys) * 10,
                 encode("WATCH", *keys) + encode("MULTI") + encode("MSET", *pairs) + encode("EXEC"),
                 encode("MULTI") + encode("GET", keys[0]) + encode("DBSIZE") + encode("EXEC"),
                 encode("KEYS", "*") * 20, encode("CLIENT", "LIST") * 5, encode("CONFIG", "SET", "timeout", "0"),
                 encode("RENAME", keys[0], keys[1]) + encode("DBSIZE"), encode("SET", "half", "x" * 1000)[:500],
                 encode("WATCH", *keys), encode("MULTI") + encode("SET", "a", "b")]
        for _ in range(3000 if house.full else 600):
            sock = connect(server)
            sock.sendall(b"".join(generator.choices(works, k=generator.randint(1, 4))))
            leave(sock, generator.randrange(3))
        wait_until(lambda: open_files(server.pid) <= files, 60, "the descriptors of clients that left")
        with server.client() as client:
            for key in keys:
                client.call("SET", key, "z")
            info = client.call("INFO", "clients")
            if not isinstance(info, ErrorReply):
                assert re.search(rb"connected_clients:(\d+)", info)[1] == b"1", "clients counted"
                watched = re.search(rb"watching_clients:(\d+)", info)
                assert (watched and watched[1] or b"0") == b"0", "watching clients"
        quiet_again(server)
        assert terminate(server) == 0, "exit status"


def leave(sock, how):
    """Closes in one of three ways: plainly, with a reset, or after ending the write side."""
    if how == 0:
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    elif how == 1:
        try:
            sock.shutdown(socket.SHUT_WR)
        except OSError:
            pass
    sock.close()


def test_a_storm_of_short_connections_leaks_nothing(house):
    with house.server() as server:
        def storm(count):
            for n in range(count):
                sock = connect(server)
                if n % 2:
                    sock.sendall(b"PING\r\n")
                    assert sock.recv(100) == b"+PONG\r\n"
                leave(sock, n % 3)

        def storms(total):
            runners = [threading.Thread(target=storm, args=(total // 4,)) for _ in range(4)]
            for runner in runners:
                runner.start()
            for runner in runners:
                runner.join()

        storms(2000)
        time.sleep(0.3)
        files, memory = open_files(server.pid), resident_bytes(server.pid)
        storms(20_000 if house.full else 4000)
        wait_until(lambda: open_files(server.pid) <= files, 10, "the descriptors")
        grown = resident_bytes(server.pid) - memory
        assert grown < 3 * MEGABYTE, f"memory grew by {grown} bytes"
        quiet_again(server)


# --- many at once -----------------------------------------------------------------------------------------------------

def test_work_over_several_shards_by_many_clients_ends_in_peace(house):
    with house.server() as server:
        keys = [f"w:{n}" for n in range(30)]
        deadline = time.monotonic() + (20 if house.full else 5)
        problems = []

        def worker(number):
            generator = random.Random(number)
            try:
                with server.client() as client:
                    while time.monotonic() < deadline:
                        some = generator.sample(keys, 5)
                        roll = generator.randrange(7)
                        if roll == 0:
                            client.must("MSET", *(word for key in some for word in (key, number)))
                        elif roll == 1:
                            client.call("RENAME", some[0], some[1])
                        elif roll == 2:
                            client.must("MGET", *some)
                        elif roll == 3:
                            client.must("WATCH", *some[:3])
                            client.transaction([("SET", some[3], 1), ("DEL", some[4], some[0]), ("DBSIZE",)])
                        elif roll == 4:
                            client.transaction([("INCR", f"n:{number}"), ("GET", some[0])])
                        elif roll == 5:
                            client.pipeline([("SET", key, "v") for key in some] + [("KEYS", "*"), ("DBSIZE",)])
                        else:
                            client.must("CLIENT", "LIST")
                            client.must("CONFIG", "SET", "timeout", "0")
            except Exception:
                problems.append(traceback.format_exc())

        workers = [threading.Thread(target=worker, args=(number,)) for number in range(24)]
        for one in workers:
            one.start()
        for one in workers:
            one.join()
        assert not problems, "\n".join(problems[:2])
        quiet_again(server)
        assert terminate(server) == 0, "exit status"


def test_transactions_that_queue_up_do_not_wait_for_the_clock(house):
    server = house.common()
    keys = [f"t:{n}" for n in range(40)]
    request = encode("MSET", *(word for key in keys for word in (key, "v")))

    def queue_up():
        socks = [connect(server) for _ in range(100)]
        start = time.monotonic()
        for _ in range(10):
            for sock in socks:
                sock.sendall(request)
        for sock in socks:
            assert read_exactly(sock, 50) == b"+OK\r\n" * 10
            sock.close()
        return time.monotonic() - start

    def one_by_one():
        start = time.monotonic()
        with connect(server) as sock:
            for _ in range(1000):
                sock.sendall(request)
                assert read_exactly(sock, 5) == b"+OK\r\n"
        return time.monotonic() - start

    # A command that waits for the next tick waits for up to a tenth of a second, one by one or not.
    most = 1.5 + 3 * one_by_one()
    took = queue_up()
    for _ in range(4):  # something else may have had the processors
        took = took if took < most else queue_up()
    assert took < most, f"1000 commands over all shards took {took:.1f} s, five times, and at most {most:.1f} s is expected"


def test_nothing_is_written_once_a_pause_has_been_answered(house):
    """Writes on their way between cores have run by then: a hand-over relies on it."""
    with house.server() as server, server.client() as client:
        over = threading.Event()

        def load(seed):
            with server.client() as writer:
                for number in range(1_000_000):
                    if over.is_set():
                        return
                    keys = [f"k{(seed * 31 + at) % 64}" for at in range(40)]
                    many = ["MSET"] + [word for at in "abc" for word in (f"{at}{seed}:{number}", 1)]
                    writer.pipeline([("INCR", key) for key in keys] + [tuple(many)])

        threads = [threading.Thread(target=load, args=(seed,)) for seed in range(8)]
        for thread in threads:
            thread.start()

        def seen():
            counters = client.must("MGET", *[f"k{at}" for at in range(64)])
            return sum(int(counter or 0) for counter in counters), client.must("DBSIZE")

        try:
            for _ in range(15):
                time.sleep(0.03)
                client.must("CLIENT", "PAUSE", 5000, "WRITE")
                before = seen()
                time.sleep(0.03)
                assert seen() == before, "counters and keys during a pause"
                client.must("CLIENT", "UNPAUSE")
        finally:
            over.set()
            client.must("CLIENT", "UNPAUSE")
            for thread in threads:
                thread.join(10)
        assert seen()[0] > 0, "somebody has written"


def test_cores_that_wait_for_a_lent_shard_sleep(house):
    for borrow in ("no", "yes"):
        with house.server("--borrow", borrow) as server:
            request = encode("MSET", *(word for n in range(12) for word in (f"l:{n}", "v")))

            def work():
                with connect(server) as sock:
                    for _ in range(300):
                        sock.sendall(request)
                        assert sock.recv(100) == b"+OK\r\n"

            before, start = cpu_seconds(server.pid), time.monotonic()
            workers = [threading.Thread(target=work) for _ in range(6)]
            for one in workers:
                one.start()
            for one in workers:
                one.join()
            each = (cpu_seconds(server.pid) - before) / 1800
            took = time.monotonic() - start
            assert each < 0.001, f"--borrow {borrow}: {1e6 * each:.0f} us of CPU for an MSET"
            assert took < 20, f"--borrow {borrow}: 1800 MSETs of six clients took {took:.1f} s"


def test_a_quiet_client_is_served_beside_a_flood(house):
    with house.server() as server:
        with server.client() as client:
            client.pipeline([("SET", f"f:{n}", "x" * 64) for n in range(1000)])
        burst = b"".join(encode("GET", f"f:{n % 1000}") for n in range(100_000))
        with connect(server) as sock:
            start = time.perf_counter()
            sender = threading.Thread(target=sock.sendall, args=(burst,))
            sender.start()
            read_exactly(sock, 100_000 * 71)
            whole = 1000 * (time.perf_counter() - start)
            sender.join()
        flood = subprocess.Popen([sys.executable, "-c", FLOOD, str(server.port)], stdin=subprocess.PIPE)
        flood.stdin.write(burst)
        flood.stdin.close()
        time.sleep(0.5)
        times, end = [], time.monotonic() + 20
        with server.client() as client:
            while len(times) < 1500 and time.monotonic() < end:
                n = len(times)
                start = time.perf_counter()
                assert client.call("GET", f"f:{n % 1000}") == b"x" * 64
                times.append(time.perf_counter() - start)
                time.sleep(0.001)
        flood.kill()
        flood.wait()
        times.sort()
        p50, p99 = times[len(times) // 2] * 1000, times[len(times) * 99 // 100] * 1000
        print(f"    beside a pipeline of 100,000: p50 {p50:.2f} ms, p99 {p99:.2f} ms, max {times[-1] * 1000:.2f} ms")
        assert p99 < whole / 2, f"p99 of the quiet client is {p99:.1f} ms, and a whole pipeline takes {whole:.1f} ms"


FLOOD = """
import socket, sys, threading
burst = sys.stdin.buffer.read()
sock = socket.create_connection(("127.0.0.1", int(sys.argv[1])))
def read():
    while sock.recv(1 << 20):
        pass
threading.Thread(target=read, daemon=True).start()
while True:
    sock.sendall(burst)
"""


def test_a_million_commands_pass_through_redis_cli_pipe(house):
    server = house.common()
    total = 1_000_000 if house.full else 100_000
    with tempfile.TemporaryFile(dir=support.scratch_root()) as data:
        for start in range(0, total, 10_000):
            data.write(b"".join(encode("SET", f"pipe:{n}", n) for n in range(start, start + 10_000)))
        data.seek(0)
        done = subprocess.run(["redis-cli", "-p", str(server.port), "--pipe"], stdin=data, capture_output=True, timeout=120)
    assert f"errors: 0, replies: {total}" in done.stdout.decode(), f"{done.stdout!r} {done.stderr!r}"
    with server.client() as client:
        assert client.call("DBSIZE") == total


# --- connections ------------------------------------------------------------------------------------------------------

def test_one_client_too_many_reads_why(house):
    with house.server("--maxclients", "10") as server:
        clients = [server.client()]
        # Whoever asked whether the server is up may not have left yet.
        wait_until(lambda: b"connected_clients:1\r" in clients[0].call("INFO", "clients"), 5, "one client alone")
        clients += [server.client() for _ in range(9)]
        for client in clients:
            assert client.call("PING") == b"PONG"
        for _ in range(3):
            assert exchange(server, b"") == b"-ERR max number of clients reached\r\n"
        clients.pop().close()
        wait_until(lambda: exchange(server, b"QUIT\r\n") == b"+OK\r\n", 5, "room for a client")
        assert clients[0].call("CONFIG", "SET", "maxclients", "12") == b"OK"
        clients += [server.client() for _ in range(3)]
        for client in clients:
            assert client.call("PING") == b"PONG"
            client.close()


def test_a_client_from_elsewhere_is_refused_in_protected_mode(house):
    address = other_address()
    if address is None:
        return "this machine has loopback only"
    for extra, refused in ((("--protected-mode", "yes"), True), (("--protected-mode", "no"), False),
                           (("--protected-mode", "yes", "--requirepass", "x"), False)):
        with started(house, "--bind", "0.0.0.0", *extra) as server:
            with socket.create_connection((address, server.port), timeout=10) as sock:
                sock.sendall(b"AUTH x\r\nQUIT\r\n" if "--requirepass" in extra else b"QUIT\r\n")
                got = read_to_end(sock)
            assert got.startswith(b"-DENIED Redis is running in protected mode") == refused, f"{extra}: {got[:60]!r}"


class started:
    """A server whose PING may be refused: waits for its log instead."""

    def __init__(self, house, *extra):
        self.server = house.server(*extra)

    def __enter__(self):
        server = self.server
        with open(server.log_path, "ab") as log:
            server.process = subprocess.Popen(server.command, stdin=subprocess.DEVNULL, stdout=log, stderr=log,
                                              cwd=server.dir, start_new_session=True)
        wait_until(lambda: b"Ready to accept" in Path(server.log_path).read_bytes() or not server.alive(), 20, "start")
        assert server.alive(), server.log_tail()
        return server

    def __exit__(self, *_):
        self.server.stop()


def other_address():
    """An IPv4 address of this machine that is not loopback."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
        try:
            probe.connect(("192.0.2.1", 9))  # sends nothing; the kernel picks the source address
            address = probe.getsockname()[0]
        except OSError:
            return None
    return None if address.startswith("127.") else address


def test_a_unix_socket_has_its_permissions_and_goes_with_the_server(house):
    with house.server("--unixsocketperm", "770") as server:
        assert os.stat(server.socket_path).st_mode & 0o777 == 0o770, "mode"
        with server.client(unix=True) as client:
            assert client.call("PING") == b"PONG"
            many = [server.client(unix=True) for _ in range(50)]
            for one in many:
                assert one.pipeline([("SET", f"u:{n}", n) for n in range(50)]) == [b"OK"] * 50
            for one in many:
                one.close()
        terminate(server)
        assert not os.path.exists(server.socket_path), "the socket's file is gone"


def test_several_addresses_and_optional_ones_are_bound(house):
    with started(house, "--bind", "127.0.0.1", "127.0.0.2", "-::*", "-192.0.2.77") as server:
        for family, address in ((socket.AF_INET, "127.0.0.1"), (socket.AF_INET, "127.0.0.2"), (socket.AF_INET6, "::1")):
            with socket.socket(family) as sock:
                try:
                    sock.connect((address, server.port))
                except OSError:
                    if family == socket.AF_INET6 and not os.path.exists("/proc/net/if_inet6"):
                        continue
                    raise
                sock.sendall(b"PING\r\n")
                assert sock.recv(100) == b"+PONG\r\n", address


def test_port_zero_leaves_the_unix_socket(house):
    with started(house, "--port", "0") as server:
        with server.client(unix=True) as client:
            assert client.call("PING") == b"PONG"


def test_what_keeps_the_server_from_starting_is_one_clear_line(house):
    server = house.common()
    scratch = tempfile.mkdtemp(dir=support.scratch_root())
    bad = os.path.join(scratch, "bad.conf")
    Path(bad).write_text("port 0\n\nmaxmemory lots\n")
    cases = [
        (["--port", str(server.port), "--bind", "127.0.0.1"], r"Address already in use"),
        (["--port", str(support.free_port()), "--bind", "192.0.2.1"], r"192\.0\.2\.1.*Cannot assign requested address"),
        ([bad], r"bad\.conf.*\n?.*line 3|bad\.conf:3"),
        (["--no-such-directive", "1"], r"no-such-directive"),
        (["/no/such/file.conf"], r"/no/such/file\.conf.*No such file"),
        (["--port", "0", "--dir", "/no/such/dir"], r"/no/such/dir"),
        (["--port", "0", "--logfile", "/no/such/dir/log"], r"/no/such/dir/log"),
        (["--port", "0", "--unixsocket", "/no/such/dir/s"], r"unix socket '/no/such/dir/s'.*Failed opening Unix socket"),
        (["--port", "0"], r"not listen anywhere"),
        (["--port", "99999"], r"port"),
        (["--tls-port", "6380"], r"No tls-cert-file configured"),
    ]
    for arguments, pattern in cases:
        done = run_to_end(house, *arguments)
        text = (done.stdout + done.stderr).decode()
        assert done.returncode == 1, f"exit status of {arguments}: {text[-300:]}"
        assert re.search(pattern, text), f"{arguments}: {text[-300:]}"
        assert "panicked" not in text and "BUG REPORT" not in text, text[-500:]
    assert server.alive() == True, "the server that has the port"


def test_a_node_whose_directory_has_moved_is_the_same_node_after_a_restart(house):
    with house.server("--cluster-enabled", "yes", "--save", "", "--enable-protected-configs", "yes") as server:
        moved = os.path.join(server.dir, "moved")
        os.mkdir(moved)
        with server.client() as client:
            name = client.call("CLUSTER", "MYID")
            refused = client.call("CONFIG", "SET", "dir", "/proc")
            assert isinstance(refused, ErrorReply), f"nothing can be written there: {refused}"
            assert client.call("CONFIG", "SET", "dir", moved) == b"OK"
        server.process.kill()
        server.process.wait()
        server.command += ["--dir", moved]
        server.start()
        with server.client() as client:
            assert client.call("CLUSTER", "MYID") == name


def test_requests_of_browsers_leave_one_line_in_the_log_however_many_come(house):
    with house.server() as server:
        for number in range(40):
            request = (b"POST / HTTP/1.1\r\n", b"Host: x\r\n")[number % 2]
            assert exchange(server, request) == b"", "the connection ends without a word"
        assert server.log_tail(1000).count("SECURITY ATTACK") == 1, "lines"


def test_a_crash_by_signal_leaves_a_report_with_the_stack(house):
    for enabled in ("yes", "no"):
        with house.server("--enable-debug-command", "yes", "--crash-log-enabled", enabled) as server:
            with server.client() as client:
                client.send("DEBUG", "SEGFAULT")
                wait_until(lambda server=server: not server.alive(), 30, "the end")
            assert server.process.returncode == -signal.SIGSEGV, "the status tells the signal"
            log = server.log_tail(1000)
            found = re.search(r"BUG REPORT START.*by signal 11 \(SIGSEGV\).*Stack:.*fault.*BUG REPORT END", log, re.DOTALL)
            assert bool(found) == (enabled == "yes"), log[-2000:]


def test_data_are_saved_when_clients_have_all_descriptors(house):
    with house.server("--save", "", "--appendonly", "yes") as server:
        with server.client() as client:
            client.call("SET", "a", "1")
            soft, hard = resource.prlimit(server.pid, resource.RLIMIT_NOFILE)
            taken = {int(name) for name in os.listdir(f"/proc/{server.pid}/fd")}
            few = max(taken) + 1
            resource.prlimit(server.pid, resource.RLIMIT_NOFILE, (few, hard))
            with ExitStack() as clients:
                for _ in range(few - len(taken) + 1):  # the last one waits in vain until there is a descriptor
                    clients.enter_context(socket.create_connection(("127.0.0.1", server.port)))
                time.sleep(0.3)
                for command, begun, ended in 2 * [
                    ("BGSAVE", b"rdb_bgsave_in_progress:1", b"rdb_last_bgsave_status:ok"),
                    ("BGREWRITEAOF", b"aof_rewrite_in_progress:1", b"aof_last_bgrewrite_status:ok"),
                ]:
                    client.call(command)
                    wait_until(lambda begun=begun: begun not in client.call("INFO", "persistence"), 10, command)
                    assert ended in client.call("INFO", "persistence"), server.log_tail(5)
                    time.sleep(0.3)  # what the save has used is kept again
            assert server.log_tail(1000).count("Accepting client connection") < 3, "the log does not fill up"
            resource.prlimit(server.pid, resource.RLIMIT_NOFILE, (soft, hard))
            wait_until(lambda: answers(server), 10, "new clients are let in again")


def test_the_program_tells_its_version_and_help_and_reads_standard_input(house):
    for word in ("--version", "-v"):
        done = run_to_end(house, word)
        assert done.returncode == 0 and b"Slotwise" in done.stdout, f"{word}: {done}"
    for word in ("--help", "-h"):
        done = run_to_end(house, word)
        assert done.returncode == 0 and b"Usage: slotwise" in done.stdout, f"{word}: {done}"
    server = house.server()
    binary = server.command[0]
    server.process = subprocess.Popen([binary, "-", "--loglevel", "warning"], stdin=subprocess.PIPE, cwd=server.dir)
    try:
        server.process.stdin.write(f"port {server.port}\nbind 127.0.0.1\nshards {house.shards}\nsave ''\n"
                                   f"databases 3\n".encode())
        server.process.stdin.close()
        wait_until(lambda: answers(server), 10, "the server")
        with server.client() as client:
            assert client.call("CONFIG", "GET", "databases") == [b"databases", b"3"]
            assert client.call("CONFIG", "GET", "loglevel") == [b"loglevel", b"warning"]
    finally:
        server.stop()


def answers(server):
    try:
        with server.client(timeout=2) as client:
            return client.call("PING") == b"PONG"
    except OSError:
        return False


def test_idle_connections_cost_little(house):
    count = 10_000 if house.full else 2000
    support.raise_file_limit()
    with house.server("--maxclients", "12000") as server:
        warm = [connect(server) for _ in range(50)]
        for sock in warm:
            sock.sendall(b"PING\r\n")
            sock.recv(10)
        before = resident_bytes(server.pid)
        socks = []
        for _ in range(count):
            sock = connect(server)
            sock.sendall(encode("SET", "k", "v"))
            assert sock.recv(10) == b"+OK\r\n"
            socks.append(sock)
        each = (resident_bytes(server.pid) - before) / count
        cores = len(threads_of(server.pid))
        share = usual_idle_share(server.pid, 0.005 * cores)
        print(f"    {count} idle connections: {each:.0f} bytes each; {100 * share:.2f} % CPU over {cores} threads")
        assert each < 2048, f"an idle connection costs {each:.0f} bytes"
        assert share < 0.005 * cores, f"idle CPU is {100 * share:.2f} % of a core"
        for sock in socks + warm:
            sock.close()
        wait_until(lambda: open_files(server.pid) < 200, 20, "the descriptors")


def test_an_idle_server_sleeps(house):
    with house.server() as server:
        time.sleep(0.5)
        cores = len(threads_of(server.pid))
        share = usual_idle_share(server.pid, 0.005 * cores)
        print(f"    idle: {100 * share:.2f} % CPU over {cores} threads")
        assert share < 0.005 * cores, f"idle CPU is {100 * share:.2f} % of a core"


def test_an_idle_client_is_closed_after_timeout(house):
    with house.server("--timeout", "1") as server:
        with connect(server) as idle, server.client() as busy:
            start = time.monotonic()
            while time.monotonic() - start < 15 and not select.select([idle], [], [], 0.2)[0]:
                assert busy.call("PING") == b"PONG"
            assert idle.recv(10) == b"", "closed"
            assert 0.9 < time.monotonic() - start < 12, f"closed after {time.monotonic() - start:.1f} s"
            assert busy.call("PING") == b"PONG"


def test_tcp_keepalive_is_set_on_connections(house):
    with house.server("--tcp-keepalive", "300") as server, server.client() as client:
        assert client.call("PING") == b"PONG"
        try:
            shown = subprocess.run(["ss", "-tno", "sport", "=", f":{server.port}"], capture_output=True, text=True).stdout
        except FileNotFoundError:
            return "ss is missing"
        assert "timer:(keepalive" in shown, shown


# --- life -------------------------------------------------------------------------------------------------------------

def test_signals_end_it_cleanly_and_hangups_do_not(house):
    for number in (signal.SIGTERM, signal.SIGINT):
        with house.server() as server:
            with server.client() as client:
                client.call("SET", "a", "b")
                server.process.send_signal(signal.SIGHUP)
                server.process.send_signal(signal.SIGPIPE)
                time.sleep(0.2)
                assert client.call("GET", "a") == b"b"
                assert terminate(server, number) == 0, f"exit status after {number}"
                assert client.socket.recv(10) == b""
            assert b"bye bye" in Path(server.log_path).read_bytes(), server.log_tail()


def test_a_daemon_writes_its_pid_and_a_moved_log_begins_anew(house):
    server = house.server()
    pid_file, log = os.path.join(server.dir, "pid"), os.path.join(server.dir, "daemon.log")
    done = subprocess.run([*server.command, "--daemonize", "yes", "--pidfile", pid_file, "--logfile", log,
                           "--loglevel", "verbose"], cwd=server.dir, timeout=10, stdin=subprocess.DEVNULL,
                          stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    assert done.returncode == 0, "the parent's status"
    pid = None
    try:
        wait_until(lambda: answers(server), 10, "the daemon")
        pid = int(Path(pid_file).read_text())
        os.rename(log, log + ".1")
        time.sleep(1.2)
        with server.client() as client:
            client.call("CONFIG", "SET", "maxclients", "100")
        os.kill(pid, signal.SIGTERM)
        wait_until(lambda: not os.path.exists(f"/proc/{pid}") or zombie(pid), 5, "the daemon's end")
        assert b"bye bye" in Path(log).read_bytes(), "the new log has the last lines"
        assert b"Ready to accept" in Path(log + ".1").read_bytes(), "the old log has the first lines"
        assert not os.path.exists(pid_file), "the pid file is gone"
    finally:
        if pid and os.path.exists(f"/proc/{pid}") and not zombie(pid):
            os.kill(pid, signal.SIGKILL)
        server.stop()


def zombie(pid):
    try:
        return Path(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split()[0] == "Z"
    except OSError:
        return True


def test_a_user_without_privileges_and_with_small_limits_can_run_it(house):
    if os.geteuid() != 0:
        return "only root can become another user"
    server = house.server("--maxclients", "10000")
    for place in (server.dir, server.socket_dir):
        os.chmod(place, 0o777)
    binary = os.path.join(tempfile.mkdtemp(prefix="sw-"), "slotwise")
    try:
        os.chmod(os.path.dirname(binary), 0o755)
        with open(server.command[0], "rb") as source, open(binary, "wb") as copy:
            while piece := source.read(1 << 20):
                copy.write(piece)
        os.chmod(binary, 0o755)

        def lessen():
            resource.setrlimit(resource.RLIMIT_MEMLOCK, (8 * MEGABYTE, 8 * MEGABYTE))
            resource.setrlimit(resource.RLIMIT_NOFILE, (1024, 1024))
            os.setgroups([])
            os.setgid(65534)
            os.setuid(65534)

        log_path = os.path.join("/tmp", os.path.basename(server.dir) + ".log")
        with open(log_path, "wb") as log:
            words = [binary if word == server.command[0] else word for word in server.command]
            words[words.index("--dir") + 1] = server.socket_dir
            server.process = subprocess.Popen(words, stdin=subprocess.DEVNULL, stdout=log, stderr=log,
                                              cwd="/", preexec_fn=lessen)
        try:
            wait_until(lambda: answers(server) or not server.alive(), 20, "the server")
            assert server.alive(), Path(log_path).read_text()[-600:]
            text = Path(log_path).read_text()
            lowered = re.search(r"maxclients has been reduced to (\d+)", text)
            assert lowered, text[-600:]
            with server.client() as client:
                assert client.call("CONFIG", "GET", "maxclients") == [b"maxclients", lowered[1].encode()]
                support.raise_file_limit()
                socks = [connect(server) for _ in range(int(lowered[1]) - 1)]
                for sock in socks:
                    sock.sendall(b"PING\r\n")
                for sock in socks:
                    assert sock.recv(100) == b"+PONG\r\n"
                assert exchange(server, b"") == b"-ERR max number of clients reached\r\n"
                for sock in socks:
                    sock.close()
        finally:
            server.stop()
            os.unlink(log_path)
    finally:
        if os.path.exists(binary):
            os.unlink(binary)
        os.rmdir(os.path.dirname(binary))


def test_threads_bear_names(house):
    server = house.common()
    assert threads_of(server.pid) == ["control", *(f"shard-{n}" for n in range(house.shards))]


# --- all of them ------------------------------------------------------------------------------------------------------

def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("words", nargs="*", metavar="WORD")
    parser.add_argument("--shards", type=int, default=2)
    parser.add_argument("--slotwise", help="the server under test (target/quick/slotwise)")
    parser.add_argument("--full", action="store_true")
    options = parser.parse_args()
    chosen = [one for one in TESTS if not options.words or any(word in one.__name__ for word in options.words)]
    house, passed, failed = House(options), 0, 0
    try:
        for one in chosen:
            start = time.monotonic()
            try:
                skipped = one(house)
                passed += 1
                print(f"ok    {one.__name__} ({time.monotonic() - start:.1f} s){f': skipped, {skipped}' if skipped else ''}",
                      flush=True)
            except Exception as problem:
                failed += 1
                detail = str(problem) if isinstance(problem, AssertionError) else traceback.format_exc()
                print(f"FAIL  {one.__name__}: {detail}", flush=True)
                if house.shared is not None and not house.shared.alive():
                    print(house.shared.log_tail(60), flush=True)
    finally:
        house.close()
    print(f"{Path(sys.argv[0]).stem} with {options.shards} shards: {passed} passed, {failed} failed")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
