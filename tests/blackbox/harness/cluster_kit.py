"""Clusters created by an unmodified redis-cli, queries about their state, and a client that follows redirections."""

import binascii
import contextlib
import fcntl
import functools
import itertools
import re
import signal
import subprocess
import threading
import time
from pathlib import Path

import programs
import support
from support import Client, ErrorReply, wait_until

SLOTS = 16384
DEFAULT_NODE_TIMEOUT_MS = 15000
NODE_TIMEOUT_MS = 2000  # only while a test waits for a failure to be detected: see detect_failures()
DEBUG = ("--enable-debug-command", "yes")


class Clusters:
    """Starts cluster nodes. A kind is "s" (Slotwise), "r" (Debian's Redis 7) or "v" (Valkey 9)."""

    def __init__(self, servers):
        self.servers = servers

    def node(self, kind="s", extra=()):
        """A cluster node that knows no other. It starts a full sync at once instead of waiting 5 s for more replicas."""
        return self.single(kind, ["--cluster-enabled", "yes", "--repl-diskless-sync-delay", "0", *extra])

    def single(self, kind="s", extra=()):
        """A standalone server."""
        server = self.servers.of_kind(kind, *extra)
        server.kind, server.is_redis = kind, kind == "r"
        return server.start()

    def cluster(self, kinds, replicas=0, extra=(), program="redis-cli"):
        """A working cluster with one node for each letter of `kinds`."""
        nodes = [self.node(kind, extra) for kind in kinds]
        if replicas:
            gossip_quickly(nodes)
        if programs.ALLOWED is None or program != "redis-cli":
            cli("--cluster", "create", *map(address, nodes), "--cluster-replicas", replicas, "--cluster-yes", program=program)
        else:  # a sample runs without redis-cli
            join(nodes, len(nodes) // (1 + replicas))
        wait_until(lambda: all(is_ok(node) for node in nodes), 20, "a cluster that works")
        return nodes

    def add_replica(self, nodes, of, extra=()):
        """One more node, a replica of `of` that has its data."""
        replica, primary = self.node(extra=extra), node_id(of)
        gossip_quickly([*nodes, replica])
        for node in nodes:
            ask(replica, "CLUSTER", "MEET", "127.0.0.1", node.port)
        wait_until(lambda: ask(replica, "CLUSTER", "REPLICATE", primary) == b"OK", 10, "the replica to know its primary")
        ready([*nodes, replica], 1)
        return replica


def address(node):
    return f"127.0.0.1:{node.port}"


def cli(*words, bound=300, program="redis-cli", typed=""):
    tls = support.TLS.tool if support.TLS else []
    done = subprocess.run([programs.require(program), *tls, *map(str, words)], input=typed, capture_output=True, text=True, timeout=bound)
    end = (done.stdout + done.stderr)[-600:]
    assert done.returncode == 0, f"redis-cli {' '.join(map(str, words))}:\n{end}"
    return done.stdout


def ask(node, *words):
    with node.client() as client:
        return client.call(*words)


def join(nodes, primaries, address=lambda node: ("127.0.0.1", node.port)):
    """Gives the first nodes equal shares of the slots. Group N is nodes[N::primaries]."""
    for number, node in enumerate(nodes):
        ask(node, "CLUSTER", "SET-CONFIG-EPOCH", number + 1)
        for other in nodes[:number]:
            ask(node, "CLUSTER", "MEET", *address(other))
    wait_until(lambda: know_each_other(nodes), 20, "the nodes to meet")
    for number, node in enumerate(nodes):
        if number < primaries:
            reply = ask(node, "CLUSTER", "ADDSLOTSRANGE", SLOTS * number // primaries, SLOTS * (number + 1) // primaries - 1)
        else:
            reply = ask(node, "CLUSTER", "REPLICATE", node_id(nodes[number % primaries]))
        assert reply == b"OK", reply


def configure(nodes, name, value):
    for node in nodes:
        answer = ask(node, "CONFIG", "SET", name, value)
        assert answer == b"OK", f"CONFIG SET {name} {value}: {answer!r}"


def gossip_quickly(nodes, interval_ms=1000):
    """Spreads role changes in a second instead of half the node timeout. Redis 7.0 lacks the setting."""
    configure([node for node in nodes if not node.is_redis], "cluster-ping-interval", interval_ms)


def detect_failures(nodes, successor=None, timeout_ms=NODE_TIMEOUT_MS):
    """Shortens the node timeout. Call it after causing the failure.

    On a loaded machine healthy nodes may then be marked as failed too, so only `successor` may start an election.
    The others get the flag "nofailover", which a search for "fail" also finds.
    """
    configure([node for node in nodes if node is not successor], "cluster-replica-no-failover", "yes")
    configure(nodes, "cluster-node-timeout", timeout_ms)


def stop_detecting_failures(nodes):
    """Restores the defaults that detect_failures() changed."""
    configure(nodes, "cluster-node-timeout", DEFAULT_NODE_TIMEOUT_MS)
    configure(nodes, "cluster-replica-no-failover", "no")


def kill(node):
    node.process.kill()
    node.process.wait()


def shut_down(node):
    """Stops a node cleanly, and keeps its directory."""
    node.process.terminate()
    assert node.process.wait(support.STOP_SECONDS_MAX) == 0


@contextlib.contextmanager
def stalled_file(node, name):
    """Blocks the saves of a state file, with a lease on its temporary file."""
    def lease():
        with contextlib.suppress(FileExistsError, BlockingIOError):  # a save is running
            file = files.enter_context(Path(node.dir, f"{name}.tmp-{node.pid}").open("xb"))
            fcntl.fcntl(file, fcntl.F_SETSIG, signal.SIGURG)  # ignored by default, unlike SIGIO
            fcntl.fcntl(file, fcntl.F_SETLEASE, fcntl.F_WRLCK)
            return True
        return False

    with contextlib.ExitStack() as files:
        wait_until(lease, 10, "the lease")
        yield


def log_of(server):
    return Path(server.log_path).read_text(errors="replace")


def field(node, name, command=("INFO",)):
    """A numeric field of INFO or CLUSTER INFO."""
    return int(re.search(rf"^{name}:(\d+)", ask(node, *command).decode(), re.MULTILINE)[1])


def key_slot(key):
    """The slot of a key without a hash tag."""
    return binascii.crc_hqx(key.encode(), 0) % SLOTS


@functools.cache
def key_in(slot):
    """A key, also usable as a hash tag, that hashes to this slot."""
    return _key_by_slot()[slot]


@functools.cache
def _key_by_slot():
    keys, names = {}, (f"k{number}" for number in itertools.count())
    while len(keys) < SLOTS:
        name = next(names)
        keys.setdefault(key_slot(name), name)
    return keys


def first_slot(node):
    """The lowest slot that this primary owns."""
    return int(next(line for line in lines(node) if "myself" in line[2])[8].split("-")[0])


def is_ok(node):
    try:
        return b"cluster_state:ok" in ask(node, "CLUSTER", "INFO")
    except (OSError, ConnectionError):
        return False


def lines(node):
    return [line.split() for line in ask(node, "CLUSTER", "NODES").decode().splitlines()]


def is_primary(node):
    return any("myself" in line[2] and "master" in line[2] for line in lines(node))


def node_id(node):
    return ask(node, "CLUSTER", "MYID").decode()


def flags(node, about):
    """The flags that `node` has for the node whose id is `about`."""
    return next((line[2] for line in lines(node) if line[0] == about), "")


def owners(node):
    """Slot ranges by node as this one sees them."""
    return sorted((line[0], sorted(item for item in line[8:] if not item.startswith("["))) for line in lines(node) if line[8:])


def agree(nodes):
    """Whether all see the same owners with the same epochs, and no slot is under way."""
    seen = [sorted((line[0], line[6], line[8:]) for line in lines(node) if line[8:]) for node in nodes]
    return all(one == seen[0] for one in seen) and not any(item.startswith("[") for *_, slots in seen[0] for item in slots)


def know_each_other(nodes):
    """Whether each has completed its handshake with all the others and is connected to them."""
    return all(sum("handshake" not in line[2] and line[7] == "connected" for line in lines(node)) == len(nodes) for node in nodes)


def knows_replicas(nodes, count):
    """Whether everybody knows so many replicas."""
    return all(sum("slave" in line[2] and "fail" not in line[2] for line in lines(node)) == count for node in nodes)


def filled(nodes, keys=100):
    follower = Follower(nodes)
    for number in range(keys):
        follower.write(f"key:{number}", str(number))
    return follower


def has_data(node):
    return is_primary(node) or b"master_link_status:up" in ask(node, "INFO", "replication")


def ready(nodes, replicas):
    for node in nodes:
        wait_until(lambda: knows_replicas([node], replicas), 15, "everybody to know the replicas")
    wait_until(lambda: know_each_other(nodes), 15, "all links")
    for node in nodes:
        wait_until(lambda: has_data(node), 20, "replicas with their data")


def up_to_date(primary):
    """Waits until a replica has acknowledged everything that was written so far."""
    written = int(re.search(rb"master_repl_offset:(\d+)", ask(primary, "INFO", "replication"))[1])

    def acknowledged():
        return [int(offset) for offset in re.findall(rb"slave\d+:.*offset=(\d+)", ask(primary, "INFO", "replication"))]

    wait_until(lambda: max(acknowledged(), default=-1) >= written, 10, "a replica with all data")


def killed_and_back(nodes, is_victim):
    """One of three primaries of this kind is killed, replaced by its replica, and follows that when it comes back."""
    ready(nodes, 3)
    victim = next(node for node in nodes if is_primary(node) and is_victim(node))
    follower = filled(nodes)
    successor = replica_of(nodes, victim)
    up_to_date(victim)
    kill(victim)
    rest = [node for node in nodes if node is not victim]
    detect_failures(rest, successor)
    follower.ports = [node.port for node in rest]
    wait_until(lambda: is_primary(successor), 30, "a successor")
    wait_until(lambda: sum(is_primary(node) for node in rest) == 3 and all(is_ok(node) for node in rest), 30, "a cluster that works")
    stop_detecting_failures(rest)
    follower.check()
    for number in range(100, 150):
        follower.write(f"key:{number}", "after")
    victim.start()
    wait_until(lambda: not is_primary(victim), 20, "the old primary to follow")
    wait_until(lambda: has_data(victim), 20, "the old primary's data")
    wait_until(lambda: agree(nodes) and all(is_ok(node) for node in nodes), 15, "everybody to agree")
    follower.check()


def primary_of(node):
    """The name of this replica's primary."""
    return next(line[3] for line in lines(node) if "myself" in line[2])


def replica_of(nodes, primary):
    name = node_id(primary)
    return next(node for node in nodes if primary_of(node) == name)


def fail_over(nodes, successor, *how):
    """Runs CLUSTER FAILOVER on a replica and waits until it has swapped roles with its primary.

    Within twice the node timeout, no node votes twice about one primary, and Redis 7.0 does not start a second election.
    """
    name, old = node_id(successor), named(nodes, primary_of(successor))
    wait_until(lambda: has_data(successor), 20, "a replica with its data")
    for node in nodes:
        wait_until(lambda: "slave" in flags(node, name), 15, "everybody to know the replica")
    wait_until(lambda: len({field(node, "cluster_current_epoch", ("CLUSTER", "INFO")) for node in nodes}) == 1, 15, "one epoch")
    wait_until(lambda: ask(successor, "CLUSTER", "FAILOVER", *how) == b"OK", 5, "the failover to begin")
    wait_until(lambda: is_primary(successor) and not is_primary(old), 12, "the replica to be a primary")
    # CLUSTER NODES shows the decision before the shards have changed their role.
    wait_until(lambda: [ask(node, "ROLE")[0] for node in (successor, old)] == [b"master", b"slave"], 12, "both to change their role")


def fail_over_in_every_way(nodes):
    """Swaps roles there and back between Slotwise primaries and their replicas of another kind, and checks all keys."""
    ready(nodes, 3)
    first, second = [node for node in nodes if is_primary(node)][:2]
    replicas = [replica_of(nodes, primary) for primary in (first, second)]
    assert first.kind == second.kind == "s" and all(replica.kind != "s" for replica in replicas), "replicas of the other kind"
    with Load(nodes) as follower:
        for successor in (replicas[0], first):
            fail_over(nodes, successor)
    follower.check()
    # FORCE asks nobody but the voters, TAKEOVER nobody at all; both find all data there because nothing is written.
    for how, successor, old in (("FORCE", replicas[1], second), ("TAKEOVER", second, replicas[1])):
        wait_until(lambda: has_data(successor), 20, "a replica with its data")
        up_to_date(old)
        fail_over(nodes, successor, how)
        wait_until(lambda: agree(nodes) and all(is_ok(node) for node in nodes), 15, "everybody to agree")
        follower.check()


def reshard(nodes, source, target, slots, **options):
    """Moves the lowest slots of `source` with redis-cli."""
    wait_until(lambda: agree(nodes), 15, "everybody to agree")  # the tool does not begin before
    cli("--cluster", "reshard", address(nodes[0]), "--cluster-from", node_id(source), "--cluster-to", node_id(target),
        "--cluster-slots", slots, "--cluster-yes", **options)


def move_under_load(nodes, slots, program="redis-cli"):
    """Moves slots from the first node to the second and back while a client writes to them."""
    with Load(nodes, range(slots)) as follower:
        for source, target in (nodes[:2], nodes[1::-1]):
            reshard(nodes, source, target, slots, program=program)
    follower.check()
    wait_until(lambda: agree(nodes), 15, "everybody to agree")
    cli("--cluster", "check", address(nodes[0]), program=program)


@contextlib.contextmanager
def pipelined_load(node, connections):
    """Keeps a primary busy with connections that pipeline 64 SETs each."""
    command = [programs.require("redis-benchmark"), "-h", "127.0.0.1", "-p", str(node.port), "-c", str(connections // 2), "-P", "64",
               "-n", "1000000000", "-q", "-r", "10000", "SET", "{%s}:__rand_int__" % key_in(first_slot(node)), "x" * 64]
    loads = [subprocess.Popen(command, stdout=subprocess.DEVNULL) for _ in range(2)]
    try:
        wait_until(lambda: field(node, "connected_clients") >= connections - 2, 20, "the connections")
        yield
        assert all(load.poll() is None for load in loads), "redis-benchmark ended early"
    finally:
        for load in loads:
            load.kill()
            load.wait()


ADMIN_COMMANDS = (("CLUSTER", "INFO"), ("INFO",), ("CONFIG", "GET", "maxmemory"), ("CLUSTER", "SLOTS"),
                  ("CONFIG", "SET", "maxmemory-samples", "5"))


def fill_large(server, elements):
    """Large keys of each type; their names."""
    def words(form, first, last):
        return [word for number in range(first, last) for word in form(number)]
    forms = {
        "hash": ("HSET", lambda number: (f"field:{number}", f"value:{number}")),
        "set": ("SADD", lambda number: (f"member:{number}",)),
        "zset": ("ZADD", lambda number: (number % 1000, f"member:{number}")),
        "list": ("RPUSH", lambda number: (f"element:{number}",)),
    }
    with server.client() as client:
        for name, (command, form) in forms.items():
            for first in range(0, elements, 1000):
                client.must(command, name, *words(form, first, first + 1000))
        client.pipeline([("XADD", "stream", "*", "field", number) for number in range(elements // 10)])
        # Strings of more than 2 MB are freed incrementally.
        client.must("SET", "string", bytes(number % 251 for number in range(1000)) * max(elements // 20, 2200))
    return [*forms, "stream", "string"]


def named(nodes, name):
    """The node of that name."""
    return next(node for node in nodes if node_id(node) == name)


class Follower:
    """Follows redirections and remembers what it wrote."""

    def __init__(self, nodes):
        self.ports = [node.port for node in nodes]
        self.port = self.ports[0]
        self.connections = {}
        self.owners = {}
        self.wrote = {}

    def connection(self, port):
        if port not in self.connections:
            self.connections[port] = Client(("127.0.0.1", port))
        return self.connections[port]

    def drop(self, port):
        connection = self.connections.pop(port, None)
        if connection:
            connection.close()

    def call(self, key, *words, seconds=120):
        limit, asking, at = time.monotonic() + seconds, False, None
        tries = 0
        while time.monotonic() < limit:
            port = at or self.owners.get(key, self.port)
            try:
                connection = self.connection(port)
                if asking:
                    connection.call("ASKING")
                answer = connection.call(*words)
            except (OSError, ConnectionError):
                self.drop(port)
                self.owners.pop(key, None)
                tries += 1
                self.port, at, asking = self.ports[tries % len(self.ports)], None, False
                time.sleep(0.02)
                continue
            at, asking = None, False
            if not isinstance(answer, ErrorReply):
                return answer
            word, *rest = answer.decode().split()
            if word == "MOVED":
                self.owners[key] = int(rest[1].rsplit(":", 1)[1])
            elif word == "ASK":
                at, asking = int(rest[1].rsplit(":", 1)[1]), True
            elif word in ("TRYAGAIN", "CLUSTERDOWN", "LOADING", "MASTERDOWN"):
                self.owners.pop(key, None)
                tries += 1
                self.port = self.ports[tries % len(self.ports)]
                time.sleep(0.02)
            else:
                raise AssertionError(f"{words}: {answer!r}")
        raise AssertionError(f"{words}: not served within {seconds} s")

    def write(self, key, value):
        assert self.call(key, "SET", key, value) == b"OK"
        self.wrote[key] = value

    def check(self):
        lost = [key for key, value in self.wrote.items() if self.call(key, "GET", key) != value.encode()]
        assert not lost, f"{len(lost)} of {len(self.wrote)} keys are lost or old: {lost[:5]}"


class Load:
    """A client that keeps writing to these slots during a `with` block. All its keys exist when the block begins."""

    #: The lowest slots of each of three primaries, which redis-cli moves first.
    LOWEST = [first + offset for offset in range(8) for first in (0, 5461, 10923)]

    def __init__(self, nodes, slots=LOWEST):
        self.follower = Follower(nodes)
        self.keys = [f"{{{key_in(slot)}}}{number}" for number in range(3) for slot in slots]
        self.stop, self.problems = threading.Event(), []
        self.thread = threading.Thread(target=self.write)

    def write(self):
        try:
            for number, key in enumerate(itertools.cycle(self.keys)):
                self.follower.write(key, str(number))
                if self.stop.wait(0.004):
                    return
        except Exception as problem:  # reported by __exit__
            self.problems.append(problem)

    def __enter__(self):
        for key in self.keys:
            self.follower.write(key, "first")
        self.thread.start()
        return self.follower

    def __exit__(self, *_):
        self.stop.set()
        self.thread.join()
        assert not self.problems, f"{self.problems}"
