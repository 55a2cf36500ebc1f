"""A replica behind delay, packet loss and little bandwidth catches up, and resumes after it lost the link."""

import ipaddress
import random
import re
import subprocess
import time

import programs
import pytest
import replication_kit as kit
from replication_kit import Load, Proxy
from support import Client, free_port, wait_until

pytestmark = pytest.mark.soak

KINDS = ("r", "s1", "s4")


class Netns:
    """A namespace in which a node runs behind a link with delay, loss and little bandwidth; removed by close().

    Where the kernel has no netem, a token bucket and a filter that takes packets away at random do the last two (`narrow`), and
    the delay is left to a proxy; where it has not even these, all but the namespace is.
    """

    def __init__(self, delay_ms, loss_percent, rate):
        number = free_port()  # reserved for this test, so no other has the same names or subnet
        self.name, link, peer = f"swrepl{number}", f"swr{number}o", f"swr{number}i"
        self.outer, self.inner = (str(ipaddress.ip_address("10.212.0.0") + 4 * number + host) for host in (1, 2))
        self.sh("ip", "netns", "add", self.name)
        try:
            self.sh("ip", "link", "add", link, "type", "veth", "peer", "name", peer)
            self.sh("ip", "link", "set", peer, "netns", self.name)
            self.sh("ip", "addr", "add", f"{self.outer}/30", "dev", link)
            self.sh("ip", "link", "set", link, "up")
            for words in (("addr", "add", f"{self.inner}/30", "dev", peer), ("link", "set", peer, "up"), ("link", "set", "lo", "up")):
                self.sh("ip", "-n", self.name, *words)
        except RuntimeError:
            self.close()
            raise
        self.link, self.peer = link, peer
        words = ["delay", f"{delay_ms}ms", "loss", f"{loss_percent}%", "rate", rate]
        try:
            self.sh("tc", "qdisc", "add", "dev", link, "root", "netem", *words)
            self.sh("ip", "netns", "exec", self.name, "tc", "qdisc", "add", "dev", peer, "root", "netem", *words)
            self.shaped = self.narrow = True
        except (RuntimeError, OSError):
            self.shaped, self.narrow = False, self.narrowed(loss_percent, rate)

    def narrowed(self, loss_percent, rate):
        """Loses and narrows without netem: what the filter picks goes down another link, at whose end nobody takes it."""
        pit, bottom = self.link.replace("o", "p"), self.link.replace("o", "b")
        # Classic BPF: a random number of 32 bits, below the share a match (which is lost), else none.
        program = f"4,32 0 0 {2**32 - 4096 + 56},53 1 0 {int(loss_percent / 100 * 2**32)},6 0 0 {2**32 - 1},6 0 0 0"
        try:
            self.sh("ip", "link", "add", pit, "type", "veth", "peer", "name", bottom)
            self.sh("ip", "link", "set", bottom, "netns", self.name)
            self.sh("ip", "link", "set", pit, "up")
            self.sh("ip", "-n", self.name, "link", "set", bottom, "up")
            for (tc, device), hole in zip(self.ends(), (pit, bottom)):
                self.sh(*tc, "qdisc", "add", "dev", device, "root", "tbf", "rate", rate, "burst", "64kb", "latency", "400ms")
                self.sh(*tc, "qdisc", "add", "dev", device, "ingress")
                self.sh(*tc, "filter", "add", "dev", device, "ingress", "protocol", "ip", "bpf", "bytecode", program,
                        "action", "mirred", "egress", "redirect", "dev", hole)
        except (RuntimeError, OSError):
            return False
        return True

    def lost(self):
        """How many packets the filter has taken away, of both directions."""
        told = [self.sh(*tc, "-s", "filter", "show", "dev", device, "ingress") for tc, device in self.ends()]
        return sum(int(count) for text in told for count in re.findall(r"Sent \d+ bytes (\d+) pkt", text))

    def mend(self):
        """Loses and delays nothing from here on: questions about thousands of keys want a good link."""
        for tc, device in self.ends():
            for discipline in ("root", "ingress"):
                subprocess.run([*tc, "qdisc", "del", "dev", device, discipline], capture_output=True, timeout=60, check=False)

    def ends(self):
        """How to speak of the link's ends to tc: this one and the one within."""
        return (("tc",), self.link), (("ip", "netns", "exec", self.name, "tc"), self.peer)

    def cut(self, seconds):
        """Nothing passes for so long, and neither end is told."""
        self.sh("ip", "link", "set", self.link, "down")
        time.sleep(seconds)
        self.sh("ip", "link", "set", self.link, "up")

    @staticmethod
    def sh(*words):
        done = subprocess.run(words, capture_output=True, timeout=60, text=True)
        if done.returncode:
            raise RuntimeError(f"{' '.join(words)}: {done.stderr.strip()}")
        return done.stdout

    def close(self):
        subprocess.run(["ip", "netns", "del", self.name], capture_output=True, timeout=60, check=False)


class NodeElsewhere(kit.Node):
    """A node in another namespace, asked at its address there."""

    def __init__(self, server, kind, address):
        super().__init__(server, kind)
        server.client = lambda resp=2, timeout=60.0, unix=False: Client((address, server.port), timeout=timeout, resp=resp)

    def start(self):
        self.server.process = subprocess.Popen(self.server.command, stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL,
                                               stderr=open(self.server.log_path, "ab"), cwd=self.server.dir, start_new_session=True)

        def answers():
            try:
                with self.server.client() as client:
                    return client.call("PING") == b"PONG"
            except OSError:
                return False
        wait_until(answers, 30, "the node in its namespace")
        return self


def draw(source):
    """(delay in ms, loss in percent, bandwidth), and the kinds of the primary and the replica."""
    shape = (source.choice((5, 40, 150)), source.choice((0, 0.5, 3)), source.choice(("2mbit", "20mbit", "100mbit")))
    kinds = source.choice([(above, below) for above in KINDS for below in KINDS if (above, below) != ("r", "r")])
    print(f"delay {shape[0]} ms, loss {shape[1]} %, {shape[2]}; {kinds[0]} feeds {kinds[1]}")
    return shape, kinds


def slow_proxy(topology, primary, shape, host="127.0.0.1", narrow=True):
    proxy = topology.keep(Proxy(primary.port, host=host))
    proxy.delay, proxy.rate = shape[0] / 1000, int(shape[2][:-4]) * 125_000 if narrow else 0
    return host, proxy.port


def catch_up(primary, replica, address, source, net=None):
    kit.fill_all(primary, seed=source.randrange(1 << 31), keys=20)
    kit.fill_many(primary, 5000)
    replica.must("REPLICAOF", *address)
    with Load(primary, clients=1, rate=500) as load:
        wait_until(replica.link_up, 120, "the first sync")
        for _ in range(3):
            load.advance(source.choice((25, 75)))
            if net is None or source.random() < 0.4:
                primary.must("CLIENT", "KILL", "TYPE", "replica")
            else:
                net.cut(source.choice((0.5, 3, 14)))  # the last one is longer than repl-timeout
    kit.wait_same_offset(primary, replica, seconds=120)
    if net is not None:
        if net.narrow and not net.shaped:
            print(f"{net.lost()} packets lost")
        net.mend()
    kit.equal_digest(primary, replica)


LINK = ("--repl-backlog-size", "20mb", "--repl-timeout", "10")


@pytest.mark.root
@pytest.mark.parametrize("number", range(8))
def test_a_replica_in_another_namespace_catches_up_over_a_lossy_link(topology, seed, number):
    programs.require("ip")
    programs.require("tc")
    source = random.Random(seed + number)
    shape, kinds = draw(source)
    try:
        net = topology.keep(Netns(*shape))
    except RuntimeError as problem:
        pytest.skip(f"cannot create a network namespace: {problem}")
    primary = topology.node(kinds[0], "--bind", "127.0.0.1", net.outer, "--protected-mode", "no", *LINK)
    server = topology.server(kinds[1], [*kit.DEBUG, *kit.QUICK, "--bind", net.inner, "--protected-mode", "no", *LINK])
    server.command = ["ip", "netns", "exec", net.name, *server.command]
    replica = NodeElsewhere(server, kinds[1], net.inner)
    topology.nodes.append(replica)
    replica.start()
    address = (net.outer, primary.port) if net.shaped else slow_proxy(topology, primary, shape, net.outer, narrow=not net.narrow)
    catch_up(primary, replica, address, source, net)


def test_a_replica_behind_a_slow_proxy_catches_up(topology, seed):
    source = random.Random(seed)
    shape, kinds = draw(source)
    primary, replica = (topology.node(kind, *LINK) for kind in kinds)
    catch_up(primary, replica, slow_proxy(topology, primary, shape), source)
