"""Kills the server with SIGKILL while many clients write, starts it again with another number of shards, and looks.

Every client knows what it has sent and what was acknowledged. After each kill: every acknowledged write is there and whatever
another client has read, nothing
is there that was not sent, and what was written in one step (MSET, MULTI, a script, RENAME, COPY, SMOVE, a move between
lists) is there wholly or not at all. Under `always` and under `everysec` alike, since a killed process leaves behind what
it has given to the kernel; and with a disk that is slow, whose answers wait for a thread to write.
"""

import contextlib
import functools
import random
from concurrent.futures import ThreadPoolExecutor

import pytest
from persistence_kit import AOF, DEBUG, in_threads, kill
from support import ErrorReply, wait_until

CLIENTS = 12
GROUP = 3
SCRIPT = (
    b"for i = 1, #KEYS do redis.call('SET', KEYS[i], ARGV[1]) end "
    b"redis.call('INCR', KEYS[1] .. ':undeclared') return redis.call('GET', KEYS[1])"
)


class Writer:
    """One client's keys and what is known about them. A number is written to all places of a step."""

    def __init__(self, index, seed):
        self.index = index
        self.random = random.Random(seed * 1000 + index)
        self.sent = {}
        self.acked = {}
        self.seen = {}  # what others have read
        self.acknowledged = 0
        self.tokens_at = [0] * GROUP  # which of its two sets a token is in, as last acknowledged
        self.token_moves = {}

    def names(self, kind):
        return [f"{kind}:{self.index}:{place}".encode() for place in range(GROUP)]

    def begin(self, kind):
        number = self.sent.get(kind, 0) + 1
        self.sent[kind] = number
        return number

    def step(self, client):
        kind = self.random.choice(("set", "incr", "push", "mset", "multi", "script", "rename", "move", "copy", "zset"))
        number = self.begin(kind)
        text = str(number).encode()
        names = self.names(kind)
        if kind == "set":
            client.call("SET", names[0], text)
        elif kind == "incr":
            got = client.call("INCR", names[0])
            assert got == number, f"INCR gave {got}, expected {number}"
        elif kind == "push":
            client.call("RPUSH", names[0], text)
        elif kind == "zset":
            client.call("ZADD", names[0], text, text)
        elif kind == "mset":
            client.call("MSET", *[part for name in names for part in (name, text)])
        elif kind == "multi":
            client.call("MULTI")
            client.call("SET", names[0], text)
            client.call("RPUSH", names[1], text)
            client.call("HSET", names[2], "n", text)
            client.call("EXEC")
        elif kind == "script":
            client.call("EVAL", SCRIPT, str(GROUP), *names, text)
        elif kind == "rename":
            # The value goes round: one of the three names has it.
            place = number % GROUP
            if number == 1:
                client.call("SET", names[place], b"value")
            else:
                client.call("RENAME", names[(number - 1) % GROUP], names[place])
        elif kind == "move":
            if number == 1:
                client.call("RPUSH", names[0], b"a", b"b", b"c", b"d")
            else:
                client.call("LMOVE", names[number % 2], names[1 - number % 2], "LEFT", "RIGHT")
        elif kind == "copy":
            client.call("MULTI")
            client.call("SET", names[0], text)
            client.call("COPY", names[0], names[1], "REPLACE")
            client.call("EXEC")
        self.acked[kind] = number
        self.acknowledged += 1

    def within(self, kind, number):
        low, seen, high = self.acked.get(kind, 0), self.seen.get(kind, 0), self.sent.get(kind, 0)
        assert max(low, seen) <= number <= high, (
            f"client {self.index}, {kind}: {number} is there; acknowledged up to {low}, read up to {seen}, sent up to {high}"
        )
        # From here on that is what there is.
        self.sent[kind] = self.acked[kind] = self.seen[kind] = number

    def look(self, client):
        for kind in sorted(self.sent):
            names = self.names(kind)
            if kind in ("set", "incr"):
                self.within(kind, int(client.call("GET", names[0]) or 0))
            elif kind == "push":
                found = [int(text) for text in client.call("LRANGE", names[0], "0", "-1")]
                assert found == list(range(1, len(found) + 1)), f"client {self.index}: its list holds {found}"
                self.within(kind, len(found))
            elif kind == "zset":
                found = client.call("ZCARD", names[0])
                last = client.call("ZRANGE", names[0], "-1", "-1")
                assert not found or int(last[0]) == found, f"client {self.index}: its sorted set has {found} members up to {last[0]}"
                self.within(kind, found)
            elif kind in ("mset", "script"):
                values = client.call("MGET", *names)
                assert len(set(values)) == 1, f"client {self.index}: half of a step ({kind}): {values}"
                self.within(kind, int(values[0] or 0))
                if kind == "script":
                    count = int(client.call("GET", names[0] + b":undeclared") or 0)
                    assert count == int(values[0] or 0), f"client {self.index}: half of a script: {count} of {values[0]}"
            elif kind == "multi":
                value = int(client.call("GET", names[0]) or 0)
                length = client.call("LLEN", names[1])
                field = int(client.call("HGET", names[2], "n") or 0)
                assert value == length == field, f"client {self.index}: half of an EXEC: {value}, {length}, {field}"
                self.within(kind, value)
            elif kind == "rename":
                there = [place for place, value in enumerate(client.call("MGET", *names)) if value]
                low, high = self.acked.get(kind, 0), self.sent[kind]
                fits = [n for n in range(low, high + 1) if ([n % GROUP] if n else []) == there]
                assert fits, f"client {self.index}: renamed {low} to {high} times, found at {there}"
                self.within(kind, fits[0])
            elif kind == "move":
                found = sorted(
                    client.call("LRANGE", names[0], "0", "-1") + client.call("LRANGE", names[1], "0", "-1")
                )
                assert found == [b"a", b"b", b"c", b"d"] or not (found or self.acked.get(kind, 0)), f"client {self.index}: elements on the move: {found}"
                self.acked[kind] = self.sent[kind] = 1 if found else 0
            elif kind == "copy":
                values = client.call("MGET", names[0], names[1])
                assert values[0] == values[1], f"client {self.index}: half of a copy: {values}"
                self.within(kind, int(values[0] or 0))


def write_until_killed(writer, server, _stop):
    try:
        with server.client() as client:
            while True:
                writer.step(client)
    except ConnectionError:
        pass


def read_until_killed(writers, server, source, _stop):
    """What was read stays, too."""
    try:
        with server.client() as client:
            while True:
                writer, kind = source.choice(writers), source.choice(("set", "incr", "mset", "script"))
                names = writer.names(kind)[:1 if kind in ("set", "incr") else GROUP]
                if source.random() < 0.3:
                    found = client.call("MGET", *names)
                else:
                    found = [client.call("GET", source.choice(names))]
                numbers = [int(text or 0) for text in found if not isinstance(text, ErrorReply)]
                writer.seen[kind] = max([writer.seen.get(kind, 0), *numbers])
    except ConnectionError:
        pass


def round_of(server, writers, source, steps):
    """Kills the server once about `steps` more writes have been acknowledged."""
    def acknowledged():
        return sum(writer.acknowledged for writer in writers)

    def let_write(count):
        target = acknowledged() + count
        wait_until(lambda: acknowledged() >= target or any(job.done() for job in running), 30, f"{count} acknowledged writes")

    jobs = [functools.partial(write_until_killed, writer, server) for writer in writers]
    jobs.append(functools.partial(read_until_killed, writers, server, random.Random(source.randrange(1 << 30))))
    with in_threads(server, *jobs) as running:
        let_write(steps // 2)
        if source.random() < 0.6:
            with server.client() as client:
                client.call(source.choice(("BGREWRITEAOF", "BGSAVE")))  # an error if one is under way
        let_write(source.randint(0, steps // 2))
        ended_early = [job for job in running if job.done()]
        kill(server)
    assert not ended_early, "a client lost its connection before the kill"


@pytest.mark.shards(2, "2-zstd-disk")
@pytest.mark.timeout(1800)
def test_kills_lose_no_acknowledged_write_and_split_no_transaction(servers, seed, size):
    source = random.Random(seed)
    writers = [Writer(index, seed) for index in range(CLIENTS)]
    server = servers.slotwise(*AOF, *DEBUG)
    base = list(server.command)

    def restart(*more):
        server.command = [*base, *more]
        with server.start().client() as client:
            for writer in writers:
                writer.look(client)

    for _ in range(size(20, 300)):
        restart("--shards", str(source.choice((1, 2, 3, 4, 5, 16))), "--appendfsync", source.choice(("always", "everysec")))
        # The disk is slow at times, so that threads write the logs.
        delay_us, most_steps = source.choice(((0, 2000), (0, 2000), (6000, 600), (20_000, 250), (60_000, 100)))
        with server.client() as client:
            client.must("DEBUG", "AOF-FLUSH-SLEEP", delay_us)
        round_of(server, writers, source, source.randint(most_steps // 10, most_steps))
    restart("--shards", "2")


def test_a_shutdown_with_a_snapshot_logs_every_acknowledged_write(servers):
    server = servers.slotwise(*AOF, "--shards", "1", "--save", "3600 1")
    acknowledged = []

    def write():
        with contextlib.suppress(OSError, EOFError), server.client() as client:
            while isinstance(count := client.call("INCR", "count"), int):
                acknowledged.append(count)

    server.start()
    for _ in range(20):
        goal = len(acknowledged) + 100
        with ThreadPoolExecutor(8) as pool:
            for _ in range(8):
                pool.submit(write)
            try:
                wait_until(lambda goal=goal: len(acknowledged) >= goal, 20, "writes")
            finally:
                server.process.terminate()
            assert server.process.wait(30) == 0
        with server.start().client() as client:
            assert int(client.call("GET", "count")) >= max(acknowledged)
