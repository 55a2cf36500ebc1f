"""Every client gets its own replies, in order, while scripts, subscriptions, large values and disconnects interleave.

Clients use private keys, so every reply is known in advance.
"""

import random
import socket
import struct
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from support import ErrorReply, encode, wait_until

ANY = object()  # any reply that is not an error
PUSH = object()  # the command is answered by a push


class Workload:
    """Generates one client's commands. Each method returns (command, expected reply) pairs."""

    def __init__(self, name, rng):
        self.name, self.rng = name, rng
        self.values = {f"{name}:{number}": None for number in range(6)}

    def key(self):
        return self.rng.choice(list(self.values))

    def store(self, size):
        key = self.key()
        self.values[key] = self.rng.randbytes(size)
        return key, self.values[key]

    def set(self):
        return [(("SET", *self.store(self.rng.choice([8, 8, 5000]))), b"OK")]

    def large(self):
        return [(("SET", *self.store(self.rng.choice([50_000, 100_000]))), b"OK"), *self.mget(), *self.get()]

    def get(self):
        key = self.key()
        return [(("GET", key), self.values[key])]

    def mset(self):
        return [(("MSET", *self.store(8), *self.store(8)), b"OK")]

    def mget(self):
        keys = [self.key() for _ in range(3)]
        return [(("MGET", *keys), [self.values[key] for key in keys])]

    def script(self):
        key, loops = self.key(), self.rng.choice([1, 200_000, 500_000])
        body = f"for i = 1, {loops} do end return "
        return [self.rng.choice([
            (("EVAL", body + "7", 0), 7),
            (("EVAL", body + "redis.call('GET', KEYS[1])", 1, key), self.values[key]),
            (("EVAL", body + "redis.call('GET', KEYS[1])", 2, key, self.key()), self.values[key]),
            (("EVAL", body + "redis.call('GET', ARGV[1])", 0, key), self.values[key]),
        ])]

    def subscription(self):
        command = self.rng.choice(["", "P", "S"]) + "SUBSCRIBE"
        return [((command, "news"), PUSH), *self.mget(), *self.get(), ((command.replace("SUB", "UNSUB"), "news"), PUSH)]

    def publish(self):
        return [(("PUBLISH", "news", self.name), ANY)]

    def tracking(self):
        return [(("CLIENT", "TRACKING", self.rng.choice(["ON", "OFF", "OFF"])), b"OK")]

    def blocking(self):
        return [(("BLPOP", self.key() + ":empty", self.key() + ":empty", 0.001), None)]

    def admin(self):
        return [(self.rng.choice([
            ("DBSIZE",), ("PING",), ("INFO", "replication"), ("CLIENT", "LIST"), ("CONFIG", "SET", "slowlog-max-len", 100),
            ("CLIENT", "PAUSE", 1), ("ACL", "SETUSER", "other"), ("SCAN", 0), ("PUBSUB", "NUMPAT"),
        ]), ANY)]

    def transaction(self):
        kinds = [self.set, self.get, self.mset, self.script, self.admin, self.tracking, self.publish]
        watch = [(("WATCH", self.key()), b"OK")] * self.rng.randrange(2)
        queued = [pair for kind in self.rng.choices(kinds, k=self.rng.randint(1, 3)) for pair in kind()]
        return [*watch, (("MULTI",), b"OK"), *((command, b"QUEUED") for command, _ in queued), (("EXEC",), [reply for _, reply in queued])]

    def pipeline(self, kinds):
        pairs = [pair for kind in self.rng.choices(kinds, k=self.rng.randint(1, 6)) for pair in getattr(self, kind)()]
        return [*pairs, (("ECHO", self.name), self.name.encode())]


def matches(found, expected):
    if isinstance(expected, list):
        return isinstance(found, list) and len(found) == len(expected) and all(map(matches, found, expected))
    return not isinstance(found, ErrorReply) and (expected is ANY or found == expected)


def send_fragmented(client, data, rng):
    """Paces the fragments, so that the server receives them separately."""
    cuts = sorted(rng.randrange(len(data)) for _ in range(rng.choice([0, 2, 8])))
    for start, end in zip([0, *cuts], [*cuts, len(data)], strict=True):
        client.send_raw(data[start:end])
        time.sleep(rng.choice([0, 0.001]))


def checking_client(server, seed, name, kinds, rounds):
    rng = random.Random(f"{seed} {name}")
    workload = Workload(name, rng)
    with server.client(resp=3) as client:
        client.must("CLIENT", "SETNAME", name)
        for _ in range(rounds):
            pairs = workload.pipeline(kinds)
            send_fragmented(client, b"".join(encode(*command) for command, _ in pairs), rng)
            for index, (command, expected) in enumerate(pairs):
                where = f"{name}, reply {index} of {[one[:2] for one, _ in pairs]}"
                try:
                    node = client.read()[0]
                    while node.kind == b">" and not node.value()[0].endswith(b"subscribe"):
                        node = client.read()[0]
                except OSError as error:
                    raise AssertionError(f"{where}: {error!r}") from error
                wanted = [command[0].lower().encode(), b"news", ANY] if expected is PUSH else expected
                assert matches(node.value(), wanted), f"{where}: {str(node.value())[:200]}"


def disconnecting_client(server, seed, name, kinds, rounds):
    rng = random.Random(f"{seed} {name}")
    workload = Workload(name, rng)
    with server.client() as admin:
        for _ in range(rounds):
            with server.client(resp=3) as client:
                client_id = client.must("CLIENT", "ID")
                data = b"".join(encode(*command) for command, _ in workload.pipeline(kinds))
                send_fragmented(client, data[:rng.choice([len(data), rng.randint(1, len(data))])], rng)
                ending = rng.choice(["close", "reset", "kill"])
                if ending == "reset":
                    client.socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
                elif ending == "kill":
                    admin.must("CLIENT", "KILL", "ID", client_id)


@pytest.fixture
def run(servers, seed, size):
    def run_clients(kinds, rounds, disconnecting=(), options=()):
        rounds *= size(1, 20)
        with servers.slotwise(*options) as server, ThreadPoolExecutor(12) as pool:
            jobs = [pool.submit(checking_client, server, seed, f"client{number}", kinds, rounds) for number in range(6)]
            jobs += [pool.submit(disconnecting_client, server, seed, f"gone{number}", disconnecting, rounds) for number in range(6) if disconnecting]
            for job in jobs:
                job.result()
            with server.client() as admin:
                wait_until(lambda: b"connected_clients:1\r\n" in admin.must("INFO", "clients"), 10, "closed clients to be freed")

    return run_clients


def test_input_stays_in_order_around_scripts(run):
    run(["script", "set", "set", "get"], 30)


def test_clients_may_disconnect_with_large_values_pending(run):
    run(["script", "get", "blocking"], 30, disconnecting=["large", "get"])


def test_subscribers_may_run_ordinary_commands(run):
    run(["subscription", "subscription", "get", "mset", "mget", "admin"], 100)


EVERYTHING = ["set", "large", "get", "mset", "mget", "script", "subscription", "publish", "tracking", "blocking", "admin", "transaction"]


def test_all_features_interleave(run):
    run(EVERYTHING, 40, disconnecting=EVERYTHING)


def test_all_features_interleave_while_replies_wait_for_fsync(run):
    run(EVERYTHING, 15, disconnecting=EVERYTHING, options=["--appendonly", "yes", "--appendfsync", "always"])


def test_replies_before_a_long_script_are_sent_while_others_disconnect(server):
    with server.client() as client:
        for number in range(12):
            others = [server.client(resp=3) for _ in range(12)]
            before = [("GET", "a"), ("GET", "b"), ("BLPOP", "empty", 0.001)][number % 3]
            client.send_raw(encode(*before) + encode("EVAL", "for i = 1, 5e6 do end return 7", 1, "ab"[number % 2]))
            for other in others:
                other.socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
                time.sleep(0.002)  # spreads the disconnects over the script's run
                other.send("PING")
                other.close()
            assert [client.read()[0].value() for _ in range(2)] == [None, 7]
