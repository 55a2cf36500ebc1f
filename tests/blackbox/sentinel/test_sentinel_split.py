"""Three hosts, each with a server and a Sentinel, and a network between them that is cut.

The hosts are network namespaces. A client lives on a host: it asks the Sentinel there, and connects from
there to the address that it is told.
"""

import ctypes
from concurrent.futures import ThreadPoolExecutor

import programs
import pytest
import replication_kit as kit
from network_kit import Network
from replication_kit import same_data, wait_same_offset
from sentinel_kit import (CONFIGURATION, DOWN_AFTER_MS, FAILOVER_SECONDS_MAX, NEVER_MS, SENTINEL_KINDS, WAIT_MS, Node, all_known, new_sentinel,
                          replace_primary, set_down_after, shorten_periods, survives_restart, wait_reconfigured)
from support import WAIT_SECONDS_MIN, Client, ErrorReply, wait_until

CLONE_NEWNET = 0x4000_0000
LIBC = ctypes.CDLL(None, use_errno=True)
#: A primary that nobody follows any more refuses writes. The lag is lowered at the cut, so that a slow replica does not count as lost.
CAREFUL = ("--min-replicas-to-write", "1", "--min-replicas-max-lag", "600")


def on_host(namespace, call):
    """What `call` gives on that host. It has a thread of its own: the sockets that it makes stay in the thread's namespace."""
    def run():
        with open(f"/var/run/netns/{namespace}", encoding="ascii") as file:
            if LIBC.setns(file.fileno(), CLONE_NEWNET):
                raise OSError(ctypes.get_errno(), "setns")
        return call()
    with ThreadPoolExecutor(1) as thread:
        return thread.submit(run).result()


class Host:
    """A server and a Sentinel side by side."""

    def __init__(self, network):
        self.number = network.add()
        self.address = network.address(self.number)
        self.namespace = network.hosts[self.number][0]
        self.node = self.sentinel = None

    def place(self, server):
        """Has a server, not yet started, run here and be asked from here."""
        server.command = ["ip", "netns", "exec", self.namespace, *server.command]
        server.client = lambda **options: self.connect("127.0.0.1", server.port, **options)
        return server

    def connect(self, address, port, timeout=WAIT_SECONDS_MIN, resp=2):
        return on_host(self.namespace, lambda: Client((address, port), timeout=timeout, resp=resp))

    def told(self):
        """The address that the Sentinel here names."""
        with self.sentinel.client() as client:
            address, port = client.must("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mine")
        return address.decode(), int(port)

    def write(self, key):
        """A client's write: asks, connects, sets. Gives the address that took it, or the error's text."""
        address = self.told()
        try:
            with self.connect(*address) as client:
                answer = client.call("SET", key, f"from {self.address}")
                return answer.decode() if isinstance(answer, ErrorReply) else address
        except OSError as problem:
            return str(problem)


@pytest.fixture
def network():
    programs.require("ip")
    made = Network()
    try:
        try:
            made.open()
        except OSError as problem:
            pytest.skip(f"cannot create a network: {problem}")
        yield made
    finally:
        made.close()


@pytest.fixture
def hosts(network, deployment):
    """Three hosts, the primary on the first of them."""
    hosts = [Host(network) for _ in range(3)]
    for host, kind in zip(hosts, deployment.kinds):
        server = deployment.server(kind, [*kit.QUICK, "--bind", "0.0.0.0", "--protected-mode", "no", *CAREFUL])
        host.node = Node(host.place(server), kind).start()
        deployment.nodes.append(host.node)
    first = hosts[0]
    for host in hosts[1:]:
        host.node.must("REPLICAOF", first.address, first.node.port)
        host.node.must("CONFIG", "REWRITE")
    for host in hosts[1:]:
        host.node.wait_up()
    lines = CONFIGURATION.format(host=first.address, primary=first.node.port) + "bind 0.0.0.0\n"
    for host, kind in zip(hosts, SENTINEL_KINDS):
        host.sentinel = host.place(new_sentinel(kind, lines)).start()
    sentinels = [host.sentinel for host in hosts]
    shorten_periods(sentinels)
    wait_until(lambda: all_known(sentinels), 30, "the Sentinels to know each other and the replicas")
    return hosts


@pytest.mark.root
def test_a_primary_on_the_minoritys_side_is_replaced_and_steps_down(network, hosts):
    lonely, *rest = hosts
    sentinels = [host.sentinel for host in hosts]
    old = (lonely.address, lonely.node.port)
    wait_until(lambda: lonely.node.info()["min_slaves_good_slaves"] == "2", 20, "the primary to count both replicas")
    for host in hosts:
        assert host.write(f"before:{host.number}") == old
    with lonely.node.client() as client:
        client.must("SET", "sure", 1)
        assert client.must("WAIT", 2, WAIT_MS) == 2
    network.side(lonely.number, 1)
    lonely.node.config(min_replicas_max_lag=2)
    set_down_after([lonely.sentinel], DOWN_AFTER_MS)
    replace_primary([host.sentinel for host in rest], lonely.node.port)
    new = rest[0].told()
    assert rest[1].told() == new != old
    for host in rest:
        wait_until(lambda host=host: host.write(f"split:{host.number}") == new, 20, "a write on the majority's side")
    assert lonely.told() == old, "one Sentinel alone replaces nobody"
    wait_until(lambda: "NOREPLICAS" in lonely.write("lost"), 10, "the minority to refuse writes")
    set_down_after([lonely.sentinel], NEVER_MS)
    network.side(lonely.number, 0)
    wait_until(lambda: lonely.told() == new and lonely.node.info()["role"] == "slave", FAILOVER_SECONDS_MAX, "the old primary to step down")
    promoted = next(host.node for host in rest if (host.address, host.node.port) == new)
    others = [host.node for host in hosts if host.node is not promoted]
    for host in hosts:
        wait_until(lambda host=host: host.write(f"whole:{host.number}") == new, 20, "every client to write to one primary")
    wait_reconfigured(sentinels, promoted, others)
    wait_same_offset(promoted, *others)
    for node in others:
        same_data(promoted, node)
    assert promoted.must("GET", "sure") == b"1"
    survives_restart(promoted, others, sentinels)
