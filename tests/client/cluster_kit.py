"""Clusters created by an unmodified redis-cli, queries about their state, and a client that follows redirections."""

import re
import subprocess
import time

import programs
import support
from support import Client, ErrorReply, wait_until

NODE_TIMEOUT_MS = 2000


class Clusters:
    """Starts cluster nodes. A kind is "s" (Slotwise), "r" (Debian's Redis 7) or "v" (Valkey 9)."""

    def __init__(self, servers):
        self.servers = servers

    def node(self, kind="s", extra=()):
        """A cluster node that knows no other."""
        return self.single(kind, ["--cluster-enabled", "yes", "--cluster-node-timeout", str(NODE_TIMEOUT_MS),
                                  "--repl-diskless-sync-delay", "0", *extra])

    def single(self, kind="s", extra=()):
        """A standalone server."""
        server = self.servers.of_kind(kind, *extra)
        server.kind, server.is_redis = kind, kind == "r"
        return server.start()

    def cluster(self, kinds, replicas=0, extra=()):
        """A working cluster with one node for each letter of `kinds`."""
        nodes = [self.node(kind, extra) for kind in kinds]
        cli("--cluster", "create", *map(address, nodes), "--cluster-replicas", replicas, "--cluster-yes")
        wait_until(lambda: all(is_ok(node) for node in nodes), 20, "a cluster that works")
        return nodes


def address(node):
    return f"127.0.0.1:{node.port}"


def cli(*words, bound=90, program="redis-cli"):
    tls = support.TLS.tool if support.TLS else []
    done = subprocess.run([programs.require(program), *tls, *map(str, words)], capture_output=True, text=True, timeout=bound)
    end = (done.stdout + done.stderr)[-600:]
    assert done.returncode == 0, f"redis-cli {' '.join(map(str, words))}:\n{end}"
    return done.stdout


def ask(node, *words):
    with node.client(timeout=10) as client:
        return client.call(*words)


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


def owners(node):
    """Slot ranges by node as this one sees them."""
    return sorted((line[0], sorted(item for item in line[8:] if not item.startswith("["))) for line in lines(node) if line[8:])


def agree(nodes):
    """Whether all see the same owners, and no slot is under way."""
    seen = [owners(node) for node in nodes]
    return all(one == seen[0] for one in seen) and not any("[" in " ".join(line) for node in nodes for line in lines(node))


def knows_replicas(nodes, count):
    """Whether everybody knows so many replicas."""
    return all(sum("slave" in line[2] and "fail" not in line[2] for line in lines(node)) == count for node in nodes)


def filled(nodes, keys=400):
    follower = Follower(nodes)
    for number in range(keys):
        follower.write(f"key:{number}", str(number))
    return follower


def has_data(node):
    return is_primary(node) or b"master_link_status:up" in ask(node, "INFO", "replication")


def ready(nodes, replicas):
    wait_until(lambda: knows_replicas(nodes, replicas), 15, "everybody to know the replicas")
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
    for primary in [node for node in nodes if is_primary(node)]:
        up_to_date(primary)
    victim.process.kill()
    victim.process.wait()
    rest = [node for node in nodes if node is not victim]
    follower.ports = [node.port for node in rest]
    wait_until(lambda: sum(is_primary(node) for node in rest) == 3 and all(is_ok(node) for node in rest), 30, "a successor")
    follower.check()
    for number in range(400, 500):
        follower.write(f"key:{number}", "after")
    victim.start()
    wait_until(lambda: not is_primary(victim), 20, "the old primary to follow")
    wait_until(lambda: has_data(victim), 20, "the old primary's data")
    wait_until(lambda: agree(nodes) and all(is_ok(node) for node in nodes), 15, "everybody to agree")
    follower.check()


def primary_of(node):
    """The name of this replica's primary."""
    return next(line[3] for line in lines(node) if "myself" in line[2])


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
            self.connections[port] = Client(("127.0.0.1", port), timeout=5)
        return self.connections[port]

    def drop(self, port):
        connection = self.connections.pop(port, None)
        if connection:
            connection.close()

    def call(self, key, *words, seconds=15):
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
