"""Long values and replies, which the server handles incrementally, arrive whole and change atomically."""

import itertools
import random
import time

import pytest
from process_kit import MEGABYTE, info_number, repeating, sending
from support import ErrorReply, encode, wait_until

pytestmark = pytest.mark.shards(1, 4, "2-epoll")


def same(found, expected):
    """Equality that pytest does not explain: a diff of megabytes takes minutes."""
    return found == expected


def long_text(size, seed):
    """Bytes in which no part is like another."""
    return random.Random(seed).randbytes(min(size, MEGABYTE)) * (size // MEGABYTE + 1)


@pytest.mark.shards(4, "2-epoll", soak=(1,))
def test_huge_values_pass_between_shards_and_back(server, size):
    length = size(17, 100) * MEGABYTE  # the server reads requests above 16 MB differently
    with server.client() as client:
        for n in range(3):
            value = (b"%d" % n) * length
            assert client.call("SET", f"huge:{n}", value) == b"OK"
            assert client.call("STRLEN", f"huge:{n}") == length
            assert same(client.call("GET", f"huge:{n}"), value), "the value came back changed"
        for n in range(3):
            client.call("DEL", f"huge:{n}")


@pytest.mark.shards(4, "2-epoll", soak=(1,))
def test_long_values_arrive_whole_whichever_way_they_come_and_go(server, seed):
    with server.client() as client:
        for size in (32 * 1024 - 1, 32 * 1024, 64 * 1024, 300_000, 3 * MEGABYTE + 1):
            one, two = long_text(size, 1)[:size], long_text(size, 2)[:size]
            dialogue = [
                (("SET", "long:a", one), b"OK"), (("GET", "long:a"), one), (("SET", "long:a", two, "GET"), one),
                (("GETSET", "long:a", one), two), (("SETNX", "long:b", two), 1), (("SETNX", "long:b", one), 0),
                (("MSET", "long:c", two, "long:a", two), b"OK"), (("MGET", "long:a", "long:b"), [two, two]),
                (("APPEND", "long:a", one), 2 * size), (("GET", "long:a"), two + one),
                (("SETRANGE", "long:a", size, two), 2 * size), (("GETDEL", "long:a"), two + two), (("GET", "long:a"), None),
                (("SETEX", "long:a", 10_000, one), b"OK"), (("RPUSH", "long:l", one, "short", two), 3),
                (("LRANGE", "long:l", 0, -1), [one, b"short", two]), (("PING", one), one),
                (("EVAL", "return redis.call('SET', KEYS[1], ARGV[1])", 1, "long:a", two), b"OK"),
                (("GETEX", "long:a"), two), (("MULTI",), b"OK"), (("SET", "long:a", one), b"QUEUED"),
                (("GET", "long:a"), b"QUEUED"), (("APPEND", "long:a", two), b"QUEUED"), (("EXEC",), [b"OK", one, 2 * size]),
                (("CLIENT", "REPLY", "SKIP"), ()), (("GET", "long:a"), ()), (("STRLEN", "long:a"), 2 * size),
                (("DEL", "long:a", "long:b", "long:c", "long:l"), 4),
            ]
            wire = b"".join(encode(*command) for command, _ in dialogue)
            with sending(client.socket, wire, seed + size):
                for command, expected in dialogue:
                    if expected != ():
                        found = client.read()[0].value()
                        assert same(found, expected), f"{command[0]} with {size} bytes: {found!r:.100}"


@pytest.mark.shards(4, "2-epoll", soak=(1,))
def test_a_long_value_that_changes_while_it_is_sent_arrives_as_it_was(server, size):
    length = size(12, 20) * MEGABYTE
    value = long_text(length, 3)[:length]
    changes = [("SETRANGE", "long", 0, "new"), ("APPEND", "long", "new"), ("SETBIT", "long", 8 * length - 1, 1), ("SET", "long", "x"), ("DEL", "long")]
    with server.client() as client, server.client() as reader:
        for change in changes:
            client.must("SET", "long", value)
            reader.send("GET", "long")
            first = reader.socket.recv(1000)  # the reply is under way, and more than the sockets hold
            client.must(*change)
            reader.buffer += first
            assert same(reader.read()[0].value(), value), f"{change[0]} changed a reply under way"
            if change[0] == "SETRANGE":
                assert same(client.must("GET", "long"), b"new" + value[3:]), "the change was lost"


def test_a_long_request_waits_for_its_turn_as_any_other(server):
    value = long_text(MEGABYTE, 4)[:MEGABYTE]
    with server.client() as client, server.client() as other:
        client.send_raw(encode("BLPOP", "long:none", 0) + encode("SET", "long", value) + encode("GET", "long"))
        wait_until(lambda: info_number(other, "clients", "blocked_clients") == 1, 5, "BLPOP to block")
        time.sleep(0.05)  # time for the SET to run too early
        assert other.call("EXISTS", "long") == 0
        assert other.call("RPUSH", "long:none", "go") == 1
        assert client.read()[0].value() == [b"long:none", b"go"]
        assert client.read()[0].value() == b"OK"
        assert same(client.read()[0].value(), value), "the value came back changed"
        other.must("CLIENT", "PAUSE", 200, "WRITE")
        assert client.call("SET", "long", value[1:]) == b"OK"
        assert same(other.call("GET", "long"), value[1:]), "the value came back changed"


@pytest.mark.shards(4, soak=(1, "2-epoll"))
def test_long_replies_show_a_value_as_it_was_at_one_moment(server, size):
    count = size(4200, 6000)  # above 4096 elements, replies are built incrementally
    names = [b"element:%0150d" % n for n in range(count)]
    with server.client() as client, server.client() as writer:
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
            assert same(found, expected), f"{read}: {len(found)} elements, {found[:3]}"

        def write(_, turn):
            writer.must("HSET", "long:hash", "first", turn, "second", turn)
            time.sleep(0.002 * (turn % 3))

        with repeating(write):
            for _ in range(8):
                found = client.must("HGETALL", "long:hash")
                found = dict(zip(found[::2], found[1::2]))
                assert found.get(b"first") == found.get(b"second"), "two fields that change together"
                assert len(found) in (count, count + 2), f"{len(found)} fields"


@pytest.mark.shards(4, soak=(1, "2-epoll"))
def test_a_long_reply_is_one_of_the_values_that_its_key_had(server, size):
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
    with server.client() as writer, server.client() as reader:
        for kind in reads:
            for name, words in ((b"old", old), (b"new", new)):
                command, words = fill[kind](words) if kind in fill else ("SET", [text[name]])
                writer.must(command, b"{long:%s}:%s" % (kind.encode(), name), *words)

        def write(_, turn):
            """Each step leaves one of the values, another type, or nothing."""
            key = f"long:{[*reads][turn % len(reads)]}"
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

        seen, abandoned = set(), itertools.cycle(reads.values())

        def read_all():
            """Returns whether both values have been read by now."""
            # Some readers go away before they are answered.
            with server.client() as leaving:
                leaving.send(*next(abandoned))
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
            return {b"old", b"new"} <= seen

        with repeating(write) as writes:
            for turn in range(size(10, 100)):
                wait_until(lambda: writes() > 2 * turn, 5, "the writer")
                read_all()
            wait_until(read_all, 10, "both values to be read")


@pytest.mark.shards(4, soak=(1, "2-epoll"))
def test_a_long_string_that_has_to_be_copied_changes_at_one_moment(server):
    size = 6 * MEGABYTE
    value = long_text(size, 9)[:size]
    marks = [b"<%d>" % n * 100 for n in range(4)]
    with server.client() as client, server.client() as other:
        writers = [server.client() for _ in marks]
        for turn in range(8):
            key = f"long:{turn % 2}"
            client.must("SET", key, value)
            for writer, mark in zip(writers, marks):
                writer.send("APPEND", key, mark)
            if turn % 4 == 1:
                other.must("DEL", key)
            if turn % 4 == 2:  # what was sent before runs before the pause is in force, or after it
                other.must("CLIENT", "PAUSE", 600_000, "WRITE")
                before = other.must("STRLEN", key)
                time.sleep(0.1)
                assert other.must("STRLEN", key) == before, "it changed during a pause"
                other.must("CLIENT", "UNPAUSE")
            if turn % 4 == 3:
                assert same(other.must("GET", key)[:size], value), "part of a change is seen"
            lengths = [writer.read()[0].value() for writer in writers]
            order = [mark for _, mark in sorted(zip(lengths, marks))]
            found = client.must("GET", key)
            expected = value + b"".join(order)
            if turn % 4 == 1:  # some came after the deletion
                left = [mark for length, mark in sorted(zip(lengths, marks)) if length < size]
                expected = b"".join(left) if left else None
            assert same(found, expected), f"turn {turn}: {lengths}"
        client.must("SET", "long:0", value)
        client.send_raw(encode("SETRANGE", "long:0", size + 5, "end") + encode("SETRANGE", "long:0", 1, value) + encode("GET", "long:0"))
        assert [client.read()[0].value() for _ in range(2)] == [size + 8] * 2
        assert same(client.read()[0].value(), value[:1] + value + b"\0" * 4 + b"end"), "SETRANGE"
        # A client that goes away has sent its command all the same.
        client.must("SET", "long:1", value)
        writers[0].send("APPEND", "long:1", "end")
        for writer in writers:
            writer.close()
        wait_until(lambda: client.must("STRLEN", "long:1") == size + 3, 20, "the change of a client that has gone")
        assert client.must("SETRANGE", "long:new", 100 * MEGABYTE, "end") == 100 * MEGABYTE + 3


def test_large_values_come_back_from_their_dumps(servers):
    names = [b"element:%0150d" % n for n in range(6000)]
    with servers.slotwise("--enable-debug-command", "yes") as server, server.client() as client:
        client.must("SET", "long:string", long_text(3 * MEGABYTE, 5))
        client.must("RPUSH", "long:list", *names, long_text(MEGABYTE, 6))
        client.must("ZADD", "long:zset", *(word for n, name in enumerate(names) for word in (n, name)))
        client.must("HSET", "long:hash", *names)
        client.must("SADD", "long:set", *names)
        for key in ("long:string", "long:list", "long:zset", "long:hash", "long:set"):
            client.must("RESTORE", "long:copy", 0, client.must("DUMP", key), "REPLACE")
            one, other = client.must("DEBUG", "DIGEST-VALUE", key, "long:copy")
            assert other == one, key
