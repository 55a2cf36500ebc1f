"""Three hosts, each with a server and a Sentinel, and a network between them that is cut: for tests/run.py sentinel.

The hosts are network namespaces, those of partitions.py. A client lives on a host: it asks the Sentinel there, and connects from
there to the address that it is told.
"""

import ctypes
import os
from concurrent.futures import ThreadPoolExecutor

import partitions
import replication_kit as kit
import support
from sentinel_kit import Bench
from support import Client, ErrorReply, wait_until

CLONE_NEWNET = 0x4000_0000
LIBC = ctypes.CDLL(None, use_errno=True)
#: A primary that nobody follows any more refuses writes after 2 s: the one that is cut off has no history of its own.
CAREFUL = ("--min-replicas-to-write", "1", "--min-replicas-max-lag", "2")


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

    def connect(self, address, port, timeout=5.0, resp=2):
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

    def knows_all(self):
        with self.sentinel.client() as client:
            flat = client.must("SENTINEL", "MASTER", "mine")
        facts = dict(zip(flat[::2], flat[1::2]))
        return facts[b"num-slaves"] == b"2" and facts[b"num-other-sentinels"] == b"2"


class NoNamespaces(Exception):
    """This machine does not let us make a network."""


class Split:
    """The hosts, the primary on the first of them."""

    def __init__(self, options, sentinel_command, configuration):
        self.network, self.bench, self.hosts = partitions.Network(), Bench(options), []
        try:
            self.network.open()
            self.hosts = [Host(self.network) for _ in range(3)]
        except OSError as problem:
            self.close()
            raise NoNamespaces(problem) from problem
        try:
            for host, kind in zip(self.hosts, options.nodes.split(",")):
                server = self.bench.server(kind, [*kit.QUICK, "--repl-timeout", "5", "--bind", "0.0.0.0", "--protected-mode", "no", *CAREFUL])
                host.node = kit.Node(host.place(server), kind)
                self.bench.nodes.append(host.node)
                host.node.start()
            first = self.hosts[0]
            for host in self.hosts[1:]:
                host.node.must("REPLICAOF", first.address, first.node.port)
                host.node.must("CONFIG", "REWRITE")
            for host in self.hosts[1:]:
                host.node.wait_up()
            for host, kind in zip(self.hosts, options.sentinels.split(",")):
                host.sentinel = host.place(support.Server("sentinel", sentinel_command(options, kind)))
                path = os.path.join(host.sentinel.dir, "sentinel.conf")
                with open(path, "w", encoding="ascii") as file:
                    file.write(configuration.format(port=host.sentinel.port, host=first.address, primary=first.node.port) + "bind 0.0.0.0\n")
                host.sentinel.command = [word.replace("{conf}", path) for word in host.sentinel.command]
                host.sentinel.start()
            wait_until(lambda: all(host.knows_all() for host in self.hosts), 30, "the Sentinels to know each other and the replicas")
        except BaseException:
            self.close()
            raise

    def __enter__(self):
        return self

    def __exit__(self, kind, *_):
        if kind is not None:
            print(self.bench.logs(12))
            print("\n".join(host.sentinel.log_tail(12) for host in self.hosts))
        self.close()

    def close(self):
        for host in self.hosts:
            if host.sentinel is not None:
                host.sentinel.stop()
        self.bench.close()
        self.network.close()
