"""The rebalancer's status and plan, and a client that keeps counters in chosen slots and verifies every reply."""

import collections
import threading

from cluster_kit import ask, key_in, lines
from support import Client, ErrorReply, wait_until

#: With a threshold of 100, the CPU time of a test's writers moves no slots.
QUICK = ("--cluster-rebalance-interval", "200", "--cluster-rebalance-cpu-threshold", "100")
ON = ("--cluster-rebalance", "on", *QUICK)


def as_map(reply):
    items = [item.decode() if isinstance(item, bytes) else item for item in reply]
    return dict(zip(items[::2], items[1::2]))


def status(node):
    return as_map(ask(node, "CLUSTER", "REBALANCE", "STATUS"))


def plan(node):
    return {name: list(map(as_map, rows)) for name, rows in as_map(ask(node, "CLUSTER", "REBALANCE", "PLAN")).items()}


def set_weight(node, weight):
    assert ask(node, "CLUSTER", "REBALANCE", "WEIGHT", weight) == b"OK"


def slots_of(node):
    own = next(line for line in lines(node) if "myself" in line[2])
    ranges = (item.split("-") for item in own[8:] if not item.startswith("["))
    return {slot for ends in ranges for slot in range(int(ends[0]), int(ends[-1]) + 1)}


def eventually(node, condition, what):
    """Waits for a condition. A failure shows what the rebalancer is doing."""
    try:
        return wait_until(condition, 60, what)
    except TimeoutError as error:
        raise AssertionError(f"{error}: {status(node)} {plan(node)}") from None


def wait_for_status(node, state, text=""):
    def found():
        now = status(node)
        return now["state"] == state and text in now["reason"] and now
    return eventually(node, found, f"the state {state} with '{text}'")


class Counters:
    """During a `with` block, increments one counter in each slot, all equally often. No reply may show a lost increment."""

    def __init__(self, nodes, slots=range(0, 16384, 128)):
        self.ports = [node.port for node in nodes]
        self.routes = {key_in(slot): self.ports[0] for slot in slots}
        self.acknowledged, self.unanswered = collections.Counter(), collections.Counter()
        self.clients, self.problems, self.stop = {}, [], threading.Event()
        self.thread = threading.Thread(target=self.run)

    def send(self, port, keys):
        try:
            if port not in self.clients:
                self.clients[port] = Client(("127.0.0.1", port))
            return self.clients[port].pipeline([("INCR", key) for key in keys])
        except OSError:
            if port in self.clients:
                self.clients.pop(port).close()
                self.unanswered.update(keys)
            return [None] * len(keys)

    def increment_all(self):
        """Returns whether every counter was served."""
        batches, served = collections.defaultdict(list), 0
        for key, port in self.routes.items():
            batches[port].append(key)
        for port, keys in batches.items():
            for key, reply in zip(keys, self.send(port, keys)):
                if isinstance(reply, int):
                    assert 0 < reply - self.acknowledged[key] <= 1 + self.unanswered.pop(key, 0), (key, self.acknowledged[key], reply)
                    self.acknowledged[key] = reply
                    served += 1
                elif isinstance(reply, ErrorReply) and reply.startswith(b"MOVED"):
                    self.routes[key] = int(reply.rsplit(b":", 1)[1])
                else:
                    assert reply is None or reply.startswith((b"CLUSTERDOWN", b"LOADING", b"TRYAGAIN")), reply
                    self.routes[key] = self.ports[(self.ports.index(port) + 1) % len(self.ports)]
        return served == len(self.routes)

    def run(self):
        try:
            while not self.stop.wait(0.02):
                self.increment_all()
        except Exception as problem:  # reported by __exit__
            self.problems.append(problem)

    def __enter__(self):
        wait_until(self.increment_all, 20, "all counters to be served")
        self.thread.start()
        return self

    def __exit__(self, failure, *_):
        self.stop.set()
        self.thread.join()
        assert not self.problems, self.problems
        if failure is None:
            wait_until(self.increment_all, 20, "all counters to be served")
        for client in self.clients.values():
            client.close()
