"""A cluster on hosts in network namespaces, and a round in which one primary is cut off and the network heals again.

Each node is a host: a network namespace with an address of its own, on a bridge. A cut moves hosts to another bridge, so that
packets vanish as they do on a broken cable, or takes an interface down. Clients reach every node through its unix socket,
which no namespace separates, so they can look at both sides.
"""

import contextlib
import re
import signal
import subprocess
import threading
import time

import programs
import support
from cluster_kit import configure, detect_failures, first_slot, key_in, know_each_other, stop_detecting_failures
from network_kit import Network
from support import Client, wait_until

NODE_TIMEOUT_MS = 1500
PORT = 7000  # each host has its own ports


class Host(support.Server):
    """A server on a host of the network, spoken to through its unix socket."""

    def __init__(self, network, kind, servers, options):
        self.number = network.add()
        self.address = network.address(self.number)
        extra = ["--port", str(PORT), "--bind", "0.0.0.0", "--protected-mode", "no", "--cluster-enabled", "yes",
                 "--repl-diskless-sync-delay", "0", "--cluster-require-full-coverage", "no", *options]
        like = servers.of_kind(kind, *extra)
        support.SERVERS[support.SERVERS.index(like)] = self
        self.__dict__.update(like.__dict__, number=self.number, address=self.address)
        self.command = ["ip", "netns", "exec", network.hosts[self.number][0], *self.command]

    def start(self):
        with open(self.log_path, "ab") as log:
            self.process = subprocess.Popen(self.command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, cwd=self.dir,
                                            start_new_session=True)

        def answers():
            try:
                return self.ask("PING") == b"PONG"
            except OSError:
                return False
        wait_until(answers, 30, "the node on its host")
        return self

    def client(self, resp=2, timeout=support.WAIT_SECONDS_MIN, unix=True):
        return Client(self.socket_path, timeout=timeout, resp=resp)

    def ask(self, *words):
        with self.client() as client:
            return client.call(*words)

    def info(self, name):
        text = self.ask("INFO", "replication").decode()
        return next((line.split(":", 1)[1] for line in text.splitlines() if line.startswith(name + ":")), None)

    def is_primary(self):
        return self.info("role") == "master"

    def is_ok(self):
        return b"cluster_state:ok" in self.ask("CLUSTER", "INFO")


@contextlib.contextmanager
def cluster_on_hosts(servers, kinds):
    """A network and its hosts. `kinds` names three primaries and then the replica of the first."""
    with running_hosts(servers, kinds) as (network, hosts):
        form(hosts)
        yield network, hosts


@contextlib.contextmanager
def running_hosts(servers, kinds, options=()):
    """A network and its hosts, which do not know each other yet."""
    programs.require("ip")
    network, hosts = Network(), []
    try:
        try:
            network.open()
            for kind in kinds:
                hosts.append(Host(network, kind, servers, options))
        except OSError as problem:
            programs.skip(f"cannot create network namespaces: {problem}")
        for host in hosts:
            host.start()
        yield network, hosts
    finally:
        for host in hosts:
            host.stop(signal.SIGKILL)
        network.close()


def form(hosts):
    """Makes a cluster by hand: redis-cli is on none of the hosts."""
    share = 16384 // 3
    for at, host in enumerate(hosts[:3]):
        last = 16383 if at == 2 else (at + 1) * share - 1
        assert host.ask("CLUSTER", "ADDSLOTSRANGE", at * share, last) == b"OK", "the slots"
        host.ask("CLUSTER", "SET-CONFIG-EPOCH", at + 1)
    for host in hosts[1:]:
        assert hosts[0].ask("CLUSTER", "MEET", host.address, PORT) == b"OK", "the meeting"
    wait_until(lambda: know_each_other(hosts), 20, "everybody to know everybody")
    first = hosts[0].ask("CLUSTER", "MYID")
    for host in hosts[3:]:
        wait_until(lambda: host.ask("CLUSTER", "REPLICATE", first) == b"OK", 10, "the replica to know its primary")
    wait_until(lambda: all(host.is_ok() for host in hosts), 20, "a cluster that works")
    settle(hosts[0], hosts[3:], hosts)


def settle(primary, replicas, hosts):
    """Waits until the replicas follow, and everybody knows."""
    for replica in replicas:
        wait_until(lambda: replica.info("master_link_status") == "up"
                   and replica.info("master_host") == primary.address, 30, "a replica's link")
    wait_until(lambda: not any(re.search(rb"\bfail\b", host.ask("CLUSTER", "NODES")) for host in hosts), 30, "nobody to be missed")
    wait_until(lambda: all(host.is_ok() for host in hosts), 20, "a cluster that works")
    names = [replica.ask("CLUSTER", "MYID") for replica in replicas]
    knows = lambda host: all(any(line.startswith(name) and b"slave" in line for line in host.ask("CLUSTER", "NODES").splitlines())
                             for name in names)
    wait_until(lambda: all(map(knows, hosts)), 15, "everybody to know who is a replica")


class Writer:
    """Writes numbers to keys of one slot on one host, and remembers what WAIT has acknowledged."""

    def __init__(self, host, tag, first):
        self.host, self.tag, self.next = host, tag, first
        self.sure = {}
        self.last_ok = self.refused = None  # when the last accepted write was sent; the first refusal
        self.wait_ms = 1000
        self.stopped = threading.Event()
        self.thread = threading.Thread(target=self.run, daemon=True)
        self.thread.start()

    def run(self):
        with self.host.client() as client:
            while not self.stopped.wait(0.005):
                key, value = f"{{{self.tag}}}{self.next % 500}", str(self.next)
                self.next += 1
                sent = time.monotonic()
                answer = client.call("SET", key, value)
                if answer != b"OK":
                    self.refused = self.refused or answer
                    time.sleep(0.01)
                    continue
                self.last_ok = sent
                if client.call("WAIT", "1", self.wait_ms) >= 1:
                    self.sure[key] = int(value)

    def stop(self):
        self.stopped.set()
        self.thread.join()


def one_round(network, hosts, old, new, by_cable, first, majority_timeout_ms):
    """Cuts `old` off, with clients writing on it; `new` takes over.

    Returns the next number to write, and for how many seconds after the cut `old` accepted writes.
    """
    rest = [host for host in hosts if host is not old]
    tag = key_in(first_slot(old))
    writer = Writer(old, tag, first)
    try:
        wait_until(lambda: len(writer.sure) > 20, 20, "acknowledged writes")
        writer.wait_ms = 30
        cut = time.monotonic()
        network.cable(old.number, "down") if by_cable else network.side(old.number, 1)
        detect_failures([old], timeout_ms=NODE_TIMEOUT_MS)
        detect_failures(rest, new, majority_timeout_ms)
        wait_until(new.is_primary, 20, "the replica to take over")
        taken_over = time.monotonic()
        wait_until(lambda: writer.refused, 10, "the minority to refuse writes")
        time.sleep(0.2)
    finally:
        writer.stop()
    assert writer.refused.startswith(b"CLUSTERDOWN"), f"{writer.refused!r} is no reason"
    assert writer.last_ok < taken_over, "two primaries took writes at the same time"
    assert not old.is_ok() and old.is_primary(), "the minority knows that it is one"
    wait_until(lambda: all(host.is_ok() for host in rest), 10, "the majority to work")
    stop_detecting_failures(rest)
    # On the majority's side a history goes on that the old primary knows nothing of.
    acknowledged = dict(writer.sure)
    read = lambda host, key: int(host.ask("GET", key) or -1)
    lost = [key for key, value in acknowledged.items() if read(new, key) < value]
    assert not lost, f"{len(lost)} of {len(acknowledged)} acknowledged writes are lost: {lost[:5]}"
    number = writer.next + 1_000_000
    for at in range(50):
        key = f"{{{tag}}}{at}"
        assert new.ask("SET", key, number + at) == b"OK", "the majority takes writes"
        acknowledged[key] = number + at
    configure(rest, "cluster-node-timeout", majority_timeout_ms)  # dead links are replaced after half of it
    network.cable(old.number, "up") if by_cable else network.side(old.number, 0)
    wait_until(lambda: not old.is_primary(), 30, "the old primary to follow")
    settle(new, [old], hosts)
    stop_detecting_failures(hosts)
    wait_until(lambda: all(host.is_ok() for host in hosts), 20, "a cluster that works")
    # Redis begins with a copy, so the link is up when all is there; then the streams have to be level.
    wait_until(lambda: old.info("slave_repl_offset") == new.info("master_repl_offset"), 20, "one stream")
    keys = [f"{{{tag}}}{at}" for at in range(500)]
    with old.client() as client:
        client.call("READONLY")
        for key, value in acknowledged.items():
            assert int(client.call("GET", key)) >= value, f"{key} is lost on the old primary"
        everything = client.call("MGET", *keys)
    assert len(everything) == len(keys) and everything == new.ask("MGET", *keys), "two histories"
    return number + 100, writer.last_ok - cut
