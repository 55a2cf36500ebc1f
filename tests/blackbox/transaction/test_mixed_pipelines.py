"""Pipelines that mix all kinds of requests behave as in Redis, whichever execution path each request takes."""

import hashlib
import itertools
import random
import re
import signal
import socket
import struct

import pytest
from dataset_kit import must_all
from process_kit import info_number, wait_for_clients
from replication_kit import Node, Topology, digest, same_data, wait_same_offset
from support import encode, wait_until

pytestmark = pytest.mark.shards(16, soak=(1, 2, 4, "2-epoll"))

TAGS = "abcd"  # on four different shards
FAR_FUTURE = 4_000_000_000

# Script bodies by name. KEYS[1] and ARGV[1] name counters, and ARGV[2] is a number.
SCRIPTS = {
    "confined": "return redis.call('INCRBY', KEYS[1], ARGV[2])",
    "read_only": "return redis.call('GET', KEYS[1])",
    "loop": "for i = 1, 3 do redis.call('INCR', KEYS[1]) end return redis.call('GET', KEYS[1])",
    "all_declared": "local sum = 0 for _, key in ipairs(KEYS) do sum = sum + redis.call('INCR', key) end return sum",
    "computed": "return redis.call('INCRBY', KEYS[1] .. ':sub', ARGV[2])",
    "undeclared": "return {redis.call('INCR', KEYS[1]), redis.call('INCRBY', ARGV[1], ARGV[2])}",
    "sometimes_undeclared": "local n = redis.call('INCR', KEYS[1]) if n % 4 == 0 then redis.call('SET', ARGV[1], n) end return n",
    "publishes": "redis.call('INCR', KEYS[1]) redis.call('PUBLISH', 'news', ARGV[2]) return redis.call('GET', ARGV[1])",
    "selects": "redis.call('INCR', KEYS[1]) redis.call('SELECT', 1) return redis.call('INCR', ARGV[1])",
    "fails": "redis.call('INCR', KEYS[1]) redis.call('DEL', ARGV[1]) return redis.error_reply('FAILED after writing')",
}
LIBRARY = "#!lua name=mixed\n" + "".join(f"redis.register_function('{name}', function(KEYS, ARGV) {body} end)\n" for name, body in SCRIPTS.items())


class Unanswered(tuple):
    """A command whose reply CLIENT REPLY suppresses."""


class Workload:
    """Generates the requests of one connection. Each kind is a method that returns a list of commands."""

    IN_TRANSACTION = ("plain", "multi_key", "data_flow", "script", "function", "script_cache", "select", "keyless", "publish", "pop")
    KINDS = (*IN_TRANSACTION, "watch", "transaction", "suppressed", "invalid")

    def __init__(self, rng):
        self.rng, self.tags = rng, TAGS

    def key(self, kind="counter"):
        return f"{{{self.rng.choice(self.tags)}}}{kind}:{self.rng.randrange(2)}"

    def keys(self, kind="counter"):
        return [self.key(kind) for _ in range(self.rng.randint(1, 4))]

    def number(self):
        return self.rng.randrange(100)

    def one_of(self, *commands):
        return [self.rng.choice(commands)]

    def plain(self):
        key, number = self.key(), self.number()
        return self.one_of(
            ("GET", key), ("SET", key, number), ("INCR", key), ("INCRBY", key, number), ("GETDEL", key), ("GET", key + ":sub"),
            ("EXPIREAT", key, FAR_FUTURE + number), ("EXPIRETIME", key), ("SADD", self.key("set"), number % 10), ("SMEMBERS", self.key("set")),
            ("RPUSH", self.key("list"), number), ("LPOP", self.key("list")), ("LRANGE", self.key("list"), 0, -1),
        )

    def multi_key(self):
        pairs = [argument for key in self.keys() for argument in (key, self.number())]
        deleted = self.keys(self.rng.choice(["counter", "list", "set"]))
        return self.one_of(("MSET", *pairs), ("MGET", *self.keys()), ("EXISTS", *self.keys()), ("DEL", *deleted))

    def data_flow(self):
        return self.one_of(
            ("COPY", self.key(), self.key(), "REPLACE"), ("COPY", self.key(), self.key(), "DB", self.rng.randrange(2)),
            ("RENAME", self.key(), self.key()), ("MSETNX", self.key(), 1, self.key(), 2),
            ("LMOVE", self.key("list"), self.key("list"), "LEFT", "RIGHT"), ("SUNIONSTORE", self.key("set"), *self.keys("set")),
        )

    def script_arguments(self):
        keys = [self.key() for _ in range(self.rng.choice([1, 1, 1, 2]))]
        return len(keys), *keys, self.key(), self.number()

    def script_text(self, variants):
        """The server remembers how a script behaved, so each variant of its text starts without that history."""
        return f"{self.rng.choice(list(SCRIPTS.values()))} -- {self.rng.randrange(variants)}"

    def script(self):
        return [("EVAL", self.script_text(8), *self.script_arguments())]

    def function(self):
        return [("FCALL", self.rng.choice([*SCRIPTS, "missing"]), *self.script_arguments())]

    def script_cache(self):
        text = self.script_text(1000)
        sha = hashlib.sha1(text.encode()).hexdigest()
        call, load = ("EVALSHA", sha, *self.script_arguments()), ("SCRIPT", "LOAD", text)
        return self.rng.choice([
            [call], [load, call], [call, load, call], [call, ("EVAL", text, *self.script_arguments()), call], [load, call, ("SCRIPT", "FLUSH"), call],
        ])

    def select(self):
        return [("SELECT", self.rng.choice([0, 0, 1, 1, 99]))]

    def keyless(self):
        return self.one_of(("PING",), ("ECHO", self.number()), ("DBSIZE",))

    def publish(self):
        return [("PUBLISH", "news", self.number())]

    def pop(self):
        """BLPOP never blocks here, because one of its lists has an element."""
        keys = self.keys("list")
        return [("RPUSH", self.rng.choice(keys), self.number()), ("BLPOP", *keys, 0)]

    def watch(self):
        return self.one_of(("WATCH", self.key()), ("WATCH", *self.keys()), ("UNWATCH",))

    def invalid(self):
        return self.one_of(("NOSUCHCOMMAND", self.key()), ("GET",), ("LLEN", self.key()), ("EXEC",), ("DISCARD",), ("EVAL", "return 1", 5))

    def some(self, kinds, most):
        return [command for kind in self.rng.choices(kinds, k=self.rng.randint(0, most)) for command in getattr(self, kind)()]

    def transaction(self):
        watching = [("WATCH", *self.keys()), *self.some(["plain", "script", "select"], 2)] if self.rng.random() < 0.5 else []
        queued = self.some(self.IN_TRANSACTION, 4)
        if self.rng.random() < 0.2:
            special = self.rng.choice([("NOSUCHCOMMAND", 1), ("GET",), ("UNWATCH",), ("BLPOP", self.key("empty"), 0)])
            queued.insert(self.rng.randint(0, len(queued)), special)
        return [*watching, ("MULTI",), *queued, ("DISCARD",) if self.rng.random() < 0.1 else ("EXEC",)]

    def suppressed(self):
        if self.rng.random() < 0.5:
            first, *rest = getattr(self, self.rng.choice(self.IN_TRANSACTION))()
            return [Unanswered(("CLIENT", "REPLY", "SKIP")), Unanswered(first), *rest]
        commands = [("CLIENT", "REPLY", "OFF"), *self.some([*self.IN_TRANSACTION, "transaction"], 3)]
        return [*map(Unanswered, commands), ("CLIENT", "REPLY", "ON")]

    def pipelines(self, count):
        """Each pipeline uses some of the kinds and hash tags, so that long runs on one path occur. It may end inside a transaction."""
        pending = []
        for _ in range(count):
            length = self.rng.randint(1, self.rng.choice([4, 32, 200]))
            kinds = ["plain", *self.rng.sample(self.KINDS, self.rng.choice([1, 2, 4, len(self.KINDS)]))]
            self.tags = self.rng.sample(TAGS, self.rng.choice([1, 2, 4]))
            while len(pending) < length:
                pending += self.some(kinds, 1)
            yield pending[:length]
            del pending[:length]
        yield [*pending, ("ECHO", "no reply is left over")]


def send_all(client, commands):
    client.send_raw(b"".join(encode(*command) for command in commands))


def listing(commands):
    return "\n".join(" ".join(map(str, command)) for command in commands)


def compare_replies(server, reference, seed, count):
    """Sends the same random pipelines to both servers, and compares the bytes of every reply."""
    with server.client() as ours, reference.client() as theirs:
        for client in (ours, theirs):
            client.must("FUNCTION", "LOAD", LIBRARY)
        for number, commands in enumerate(Workload(random.Random(seed)).pipelines(count)):
            send_all(ours, commands)
            send_all(theirs, commands)
            for index, command in enumerate(commands):
                if not isinstance(command, Unanswered):
                    found, expected = ours.read()[1], theirs.read()[1]
                    assert found == expected, f"request {index} of pipeline {number}, the last of:\n{listing(commands[:index + 1][-40:])}"


def assert_same_sequence(found, expected):
    """Shows only the surroundings of the first difference."""
    assert expected
    index = next((index for index, (one, other) in enumerate(itertools.zip_longest(found, expected)) if one != other), 0)
    window = slice(max(index - 5, 0), index + 5)
    assert found[window] == expected[window], f"item {index} differs:\n{listing(zip(found[window], expected[window]))}"


@pytest.fixture(params=["yes", "no"], ids=["borrow", "no-borrow"])
def borrow(request):
    return ("--borrow", request.param)


@pytest.fixture
def reference(servers):
    return servers.redis8().start()


@pytest.fixture
def case_seed(request, seed):
    """A different seed for each test and variant."""
    return f"{seed} {request.node.name}"


def test_random_pipelines_get_the_replies_of_redis(servers, reference, borrow, case_seed, size):
    with servers.slotwise(*borrow) as server:
        compare_replies(server, reference, case_seed, size(120, 5000))
        assert same_data(Node(reference, "r8"), Node(server, "s"))


@pytest.mark.parametrize("fsync", ["everysec", "always"])
def test_random_pipelines_leave_the_same_data_in_the_aof_and_on_a_replica(servers, reference, borrow, fsync, case_seed, size):
    topology = Topology(servers, "s", "s3")
    primary = topology.primary(*borrow, "--appendonly", "yes", "--appendfsync", fsync)
    replica = topology.replica(primary)
    compare_replies(primary.server, reference, case_seed, size(60 if fsync == "everysec" else 15, 1000))
    assert same_data(Node(reference, "r8"), primary)
    expected = digest(primary)
    wait_same_offset(primary, replica)
    assert digest(replica) == expected
    assert primary.syncs()[0] == 1, "the replica has applied the stream without another full sync"
    primary.end(signal.SIGKILL)
    primary.start()
    assert digest(primary) == expected


def monitored(monitor):
    """The lines up to the end of the workload, without times and addresses, and without the database of a script's SELECT.

    For that line, Redis shows the database after the command and Slotwise the one before it.
    """
    lines = []
    while not lines or b"no reply is left over" not in lines[-1]:
        lines.append(re.sub(rb"^\S+ \[(\d+) (lua)?\S*\]", rb"[\1 \2]", monitor.read()[0].value()))
    return [re.sub(rb'^\[\d+ lua\] "SELECT"', b'[lua] "SELECT"', line) for line in lines]


def test_monitor_shows_random_pipelines_as_redis_does(servers, reference, borrow, case_seed, size):
    with servers.slotwise(*borrow) as server, server.client() as ours, reference.client() as theirs:
        for monitor in (ours, theirs):
            monitor.must("MONITOR")
        compare_replies(server, reference, case_seed, size(60, 1000))
        assert_same_sequence(monitored(ours), monitored(theirs))


def published(server, subscriber):
    """The (channel, message) pairs that a pattern subscriber has been sent."""
    with server.client() as client:
        client.must("PUBLISH", "end", "")
    return list(iter(lambda: tuple(subscriber.read()[0].value()[2:]), (b"end", b"")))


def test_keyspace_events_and_messages_of_random_pipelines_arrive_in_request_order(servers, reference, borrow, case_seed, size):
    with servers.slotwise(*borrow) as server, server.client() as ours, reference.client() as theirs:
        for subscriber in (ours, theirs):
            subscriber.must("CONFIG", "SET", "notify-keyspace-events", "KA")
            subscriber.must("PSUBSCRIBE", "*")
        compare_replies(server, reference, case_seed, size(60, 1000))
        found, expected = published(server, ours), published(reference, theirs)
    assert_same_sequence(found, expected)


@pytest.fixture
def server(servers, borrow):
    return servers.slotwise(*borrow, "--move-clients", "no").start()  # keeps clients on every core


@pytest.mark.shards(4, soak=(2, 16))
@pytest.mark.parametrize("between", ["nothing", "SELECT", "PING", "WATCH", "PUBLISH"])
def test_other_clients_do_not_interleave_with_one_read_on_a_hash_slot(server, client, between, case_seed, size):
    """Every client increments the same counters. Within a pipeline, the values of each counter must be consecutive."""
    rng = random.Random(case_seed)
    computed = client.must("SCRIPT", "LOAD", "for i = 1, 2000 do end return redis.call('INCR', KEYS[1] .. ':count')")
    clients = [server.client() for _ in range(8)]
    subscriber = server.client()
    subscriber.must("SUBSCRIBE", "news")

    def pipeline():
        """At most 32 (tag, command) pairs, short enough for one read. The tag is None unless the command increments a counter."""
        tag, *others = rng.sample(TAGS, rng.choice([1, 2, 4]))
        pairs = []
        for _ in range(rng.randint(2, 10)):
            for one in [tag, *rng.sample(others, rng.randint(0, min(len(others), 1)))]:
                pairs.append((one, ("EVALSHA", computed, 1, f"{{{one}}}") if rng.random() < 0.5 else ("INCR", f"{{{one}}}:count")))
            filler = {"SELECT": ("SELECT", 0), "PING": ("PING",), "WATCH": ("WATCH", rng.choice(TAGS)), "PUBLISH": ("PUBLISH", "news", 1)}
            pairs += [(None, filler[between])] if between in filler else []
        return [*pairs, (None, ("UNWATCH",))] if between == "WATCH" else pairs

    for _ in range(size(25, 1000)):
        pipelines = [pipeline() for _ in clients]
        requests = [b"".join(encode(*command) for _, command in pairs) for pairs in pipelines]
        for connection, data in zip(clients, requests):
            connection.send_raw(data)
        for connection, pairs in zip(clients, pipelines):
            replies = [connection.read()[0].value() for _ in pairs]
            for tag in TAGS:
                values = [reply for (one, _), reply in zip(pairs, replies) if one == tag]
                assert all(isinstance(value, int) for value in values), values
                assert all(b == a + 1 for a, b in itertools.pairwise(values)), f"{tag} has {values} in:\n{listing(command for _, command in pairs)}"


PUSHES = {
    "LPUSH": lambda key: [("LPUSH", key, "job")],
    "behind-SET": lambda key: [("SET", f"{{{key}}}payload", 1), ("LPUSH", key, "job")],
    "EXEC": lambda key: [("MULTI",), ("LPUSH", key, "job"), ("EXEC",)],
    "confined-script": lambda key: [("EVAL", "return redis.call('LPUSH', KEYS[1], 'job')", 1, key)],
    "computed-key": lambda key: [("EVAL", "return redis.call('LPUSH', ARGV[1], 'job')", 1, f"{{{key}}}queue", key)],
    "RENAME": lambda key: [("LPUSH", f"{{{key}}}staged", "job"), ("RENAME", f"{{{key}}}staged", key)],
}


@pytest.mark.shards(4, soak=(2, 16))
def test_brpop_over_several_shards_is_served_from_the_key_that_a_pipeline_pushed_first(server, client):
    """SETRANGE delays the shard of the first push, so that the second would win if it ran in parallel."""
    with server.client() as worker:
        for (first, second), push in itertools.product(itertools.permutations(TAGS, 2), PUSHES.values()):
            worker.send("BRPOP", *TAGS, 0)
            wait_until(lambda: info_number(client, "clients", "blocked_clients") == 1, 10, "the worker to block")
            commands = [("SETRANGE", f"{{{first}}}large", 1 << 20, "x"), *push(first), *push(second), ("LLEN", first), ("LLEN", second)]
            lengths = must_all(client, commands)[-2:]
            assert (worker.read()[0].value(), lengths) == ([first.encode(), b"job"], [0, 1]), listing(commands)
            client.must("DEL", second, f"{{{first}}}large")


@pytest.mark.shards(4, soak=(2, 16))
def test_a_disconnect_behind_a_pipelined_watch_leaves_no_watched_key(server, client):
    def watched():
        return [info_number(client, "clients", field) for field in ("watching_clients", "total_watched_keys")]

    with server.client() as watcher:
        watcher.must("WATCH", *TAGS)
        wait_until(lambda: watched() == [1, len(TAGS)], 10, "INFO to count the watched keys")
    slow = ("EVAL", "for i = 1, 1e5 do end return redis.call('INCR', KEYS[1] .. ':count')", 1, "{a}")
    befores = [[], [("SET", "b", 1)], [slow], [("SELECT", 1)]]
    afters = [[], [slow], [("MULTI",), ("GET", "c")], [("BLPOP", "empty", 0)]]
    for before, keys, after, ending in itertools.product(befores, ["a", "b", TAGS], afters, ["close", "reset"]):
        with server.client() as watcher:
            watcher.must("PING")
            if ending == "reset":
                watcher.socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            send_all(watcher, [*before, ("WATCH", *keys), *after])
    wait_for_clients(client, 1)
    wait_until(lambda: watched() == [0, 0], 10, "the watched keys to be released")
