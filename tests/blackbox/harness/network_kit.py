"""Hosts in network namespaces, joined by bridges, for tests that partition a network. Needs root and iproute2."""

import contextlib
import os
import subprocess


def ip(*words):
    done = subprocess.run(["ip", *words], capture_output=True, timeout=20, text=True)
    if done.returncode:
        raise OSError(f"ip {' '.join(words)}: {done.stderr.strip()}")


class Network:
    """Two bridges, and hosts on either; all of it goes by name with close(), whatever of it is there."""

    def __init__(self):
        self.tag = f"sw{os.getpid():x}x"  # unique among test processes
        self.bridges = [f"{self.tag}b{number}" for number in range(2)]
        self.hosts = []

    def open(self):
        for bridge in self.bridges:
            ip("link", "add", bridge, "type", "bridge")
            ip("link", "set", bridge, "up")

    def add(self, address=None):
        number = len(self.hosts)
        name, outer, inner = f"{self.tag}-{number}", f"{self.tag}o{number}", f"{self.tag}i{number}"
        self.hosts.append((name, outer))
        ip("netns", "add", name)
        ip("link", "add", outer, "type", "veth", "peer", "name", inner)
        ip("link", "set", inner, "netns", name)
        ip("link", "set", outer, "master", self.bridges[0], "up")
        ip("-n", name, "addr", "add", f"{address or self.address(number)}/24", "dev", inner)
        ip("-n", name, "link", "set", inner, "up")
        ip("-n", name, "link", "set", "lo", "up")
        return number

    @staticmethod
    def address(number):
        return f"10.77.7.{number + 1}"

    def side(self, number, bridge):
        """Puts a host on the one or the other bridge."""
        ip("link", "set", self.hosts[number][1], "master", self.bridges[bridge])

    def cable(self, number, state):
        """Takes a host's interface down, or up again."""
        ip("link", "set", self.hosts[number][1], state)

    @contextlib.contextmanager
    def dropping(self, pairs):
        """Silently drops the packets of each (sender, receiver), in that direction only, by sending them to an unused MAC address."""
        def change(verb, *words):
            for sender, receiver in pairs:
                ip("-n", self.hosts[sender][0], "neigh", verb, self.address(receiver), "dev", f"{self.tag}i{sender}", *words)

        change("replace", "lladdr", "02:00:00:00:00:01", "nud", "permanent")
        try:
            yield
        finally:
            change("del")

    def close(self):
        for words in ([["netns", "del", name] for name, _ in self.hosts]
                      + [["link", "del", outer] for _, outer in self.hosts]
                      + [["link", "del", bridge] for bridge in self.bridges]):
            subprocess.run(["ip", *words], capture_output=True, timeout=20, check=False)
