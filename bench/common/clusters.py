"""Small clusters without replicas, formed with CLUSTER commands so that nothing but the nodes runs."""

import binascii

from support import wait_until


SLOTS = 16384
#: The bus listens 10,000 above; beyond this its port would be one that the system gives to outgoing connections.
PORT_MAX = 22_000
CLUSTER = ["--cluster-enabled", "yes", "--cluster-node-timeout", "15000"]


def node(make):
    """A server of `make` whose bus has a port."""
    while True:
        server = make()
        if server.port < PORT_MAX:
            return server
        server.stop()


def ask(server, *words):
    with server.client(timeout=60.0) as client:
        return client.must(*words)


class Cluster:
    """Several nodes with the interface of one server."""

    def __init__(self, name, nodes):
        self.name, self.nodes = name, nodes

    @property
    def port(self):
        return self.nodes[0].port

    @property
    def pids(self):
        return [node.pid for node in self.nodes]

    def alive(self):
        return all(node.alive() for node in self.nodes)

    def log_tail(self):
        return "\n".join(node.log_tail(10) for node in self.nodes)

    def client(self, **options):
        return self.nodes[0].client(**options)

    def start(self, owners=None):
        """Starts the nodes; the first `owners` of them share the slots."""
        for each in self.nodes:
            each.start()
        owners = self.nodes[:owners] if owners else self.nodes
        bounds = [at * SLOTS // len(owners) for at in range(len(owners) + 1)]
        for at, each in enumerate(owners):
            ask(each, "CLUSTER", "ADDSLOTSRANGE", bounds[at], bounds[at + 1] - 1)
            ask(each, "CLUSTER", "SET-CONFIG-EPOCH", at + 1)
        for each in self.nodes[1:]:
            ask(self.nodes[0], "CLUSTER", "MEET", "127.0.0.1", each.port)

        def is_whole(each):
            told = ask(each, "CLUSTER", "INFO")
            return b"cluster_state:ok" in told and b"cluster_known_nodes:%d\r" % len(self.nodes) in told
        wait_until(lambda: all(map(is_whole, self.nodes)), 60, "a cluster that works")
        return self

    def stop(self):
        for each in self.nodes:
            each.stop()

    def __enter__(self):
        try:
            return self.start()
        except BaseException:
            self.stop()
            raise

    def __exit__(self, *_):
        self.stop()


def tags(first, last):
    """A tag for each slot from `first` to `last`."""
    found, number = {}, 0
    while len(found) < last - first + 1:
        slot = binascii.crc_hqx(b"%d" % number, 0) % SLOTS
        if first <= slot <= last:
            found.setdefault(slot, b"%d" % number)
        number += 1
    return [found[slot] for slot in range(first, last + 1)]
