"""Do a primary, two replicas and a sub-replica agree whenever it is quiet, whatever happened before?

Slotwise and Redis are mixed as the seed says. Clients write random commands of every kind and steps whose acknowledgement
they remember (SET and WAIT). Meanwhile links are cut in proxies or by CLIENT KILL, held back, nodes are stopped for a
moment, killed and started again, moved to another parent, or take over. At each quiet point all data sets and all offsets
are equal, and what WAIT has acknowledged is there, also after the promotion of a replica that had acknowledged it.
"""

import random
import threading
import time

import pytest
import replication_kit as kit
from replication_helpers import postpone_expiry
from replication_kit import Proxy, Words, same_data
from support import Client, ErrorReply, wait_until

QUIET_SECONDS_MAX = 60
BATCHES_PER_FAULT = 40  # of about ten random commands each


class Place:
    """A node with the proxy by which its replicas reach it, and its parent."""

    def __init__(self, node, name, proxy):
        self.node, self.name, self.proxy, self.parent = node, name, proxy, None

    def __str__(self):
        return f"{self.name}({self.node.kind})"


class Acknowledged:
    """A client that increments numbers and remembers which WAIT said that how many replicas have."""

    def __init__(self, chaos, number):
        self.chaos, self.key, self.sent, self.sure = chaos, f"sure:{number}", 0, 0
        self.sure_of_all = 0  # the last number that every direct replica had acknowledged
        self.lock = threading.Lock()
        self.writing = threading.Lock()  # held from the check of the gate until WAIT has answered
        self.stopped = threading.Event()
        self.thread = threading.Thread(target=self.run, daemon=True)
        self.thread.start()

    def run(self):
        while not self.stopped.is_set():
            epoch, place = self.chaos.epoch, self.chaos.primary
            try:
                with Client(self.chaos.address(place)) as client:
                    while not self.stopped.wait(0.01) and self.chaos.epoch == epoch:
                        with self.writing:
                            if not self.chaos.gate.is_set():
                                continue
                            self.sent += 1
                            number = self.sent
                            if client.call("SET", self.key, number) != b"OK":
                                break
                            count = client.call("WAIT", 2, 300)
                        with self.lock:
                            if isinstance(count, int) and self.chaos.epoch == epoch:
                                if count >= 1:
                                    self.sure = number
                                if count >= 2:
                                    self.sure_of_all = number
            except (OSError, ConnectionError):
                time.sleep(0.05)


class Chaos:
    def __init__(self, topology, kinds, seed):
        self.seed, self.random, self.kinds = seed, random.Random(seed), kinds
        self.epoch = 0
        self.gate = threading.Event()  # writers pass while it is set
        self.gate.set()
        self.places = []
        kinds = [self.random.choice(self.kinds) for _ in range(4)]
        if len(set(self.kinds)) > 1 and len(set(kinds)) == 1:
            kinds[self.random.randrange(4)] = next(kind for kind in self.kinds if kind != kinds[0])
        extra = ("--repl-backlog-size", self.random.choice(("64kb", "1mb", "8mb")),
                 "--repl-diskless-sync", self.random.choice(("yes", "no")), "--hz", "50")
        for name, kind in zip("ABCD", kinds):
            load = self.random.choice(("disabled", "swapdb", "on-empty-db"))
            more = ("--save", "") if self.random.random() < 0.5 else ()
            node = topology.node(kind, *extra, "--repl-diskless-load", load, *more)
            self.places.append(Place(node, name, topology.keep(Proxy(node.port))))
        self.say(", ".join(map(str, self.places)))
        self.primary = self.places[0]
        self.attach(self.places[1], self.primary)
        self.attach(self.places[2], self.primary)
        self.attach(self.places[3], self.places[1])

    def say(self, text):
        print(text)  # shown when the test fails

    def address(self, place):
        return ("127.0.0.1", place.node.port)

    def attach(self, place, parent):
        place.parent = parent
        answer = place.node.call("REPLICAOF", "127.0.0.1", parent.proxy.port)
        if isinstance(answer, ErrorReply):
            # It loads, or its parent has failed to start: asked again until it takes it.
            wait_until(lambda: not isinstance(place.node.call("REPLICAOF", "127.0.0.1", parent.proxy.port), ErrorReply),
                       20, f"{place} to take REPLICAOF ({answer})")

    def children(self, of):
        return [place for place in self.places if place.parent is of]

    # --- what happens ------------------------------------------------------------------------------------------------------

    def act(self):
        self.loader.granted += BATCHES_PER_FAULT
        kind = self.random.choices(
            ("cut", "kill link", "hold", "stop", "kill node", "move", "promote", "failover", "rest"), (5, 3, 2, 2, 2, 2, 1.5, 0.7, 1))[0]
        others = [place for place in self.places if place is not self.primary]
        if kind == "cut":
            place = self.random.choice(self.places)
            self.say(f"cut the links to {place}")
            place.proxy.cut()
        elif kind == "kill link":
            place, role = self.random.choice(self.places), self.random.choice(("master", "replica"))
            self.say(f"CLIENT KILL TYPE {role} at {place}")
            place.node.call("CLIENT", "KILL", "TYPE", role)
        elif kind == "hold":
            place, seconds = self.random.choice(self.places), self.random.choice((0.2, 0.5, 1.0))
            self.say(f"hold what {place} sends for {seconds} s")
            place.proxy.hold()
            time.sleep(seconds)
            place.proxy.release()
        elif kind == "stop":
            place, seconds = self.random.choice(others), self.random.choice((0.2, 1.0, 2.0))
            self.say(f"SIGSTOP {place} for {seconds} s")
            place.node.stop_running()
            time.sleep(seconds)
            place.node.go_on()
        elif kind == "kill node":
            place = self.random.choice(others)
            number = self.random.choice((9, 9, 15))
            self.say(f"signal {number} to {place}, and a new start")
            place.node.end(number, 30)
            time.sleep(self.random.choice((0, 0.5)))
            place.node.start()
            self.attach(place, place.parent)
        elif kind == "move":
            place = self.random.choice(others)
            below = self.below(place)
            parent = self.random.choice([one for one in self.places if one not in below])
            self.say(f"move {place} below {parent}")
            self.attach(place, parent)
        elif kind == "promote":
            self.promote()
        elif kind == "failover":
            self.failover()
        time.sleep(self.random.choice((0.05, 0.2, 0.5)))

    def below(self, place):
        found = [place]
        for child in self.children(place):
            found += self.below(child)
        return found

    def promote(self):
        """The primary is killed; the direct replica with the most of its stream takes over."""
        direct = self.children(self.primary)
        if len(direct) != 2:
            return  # WAIT speaks of direct replicas, and two of them make one safe to lose
        # A replica that was killed has what it acknowledged again when it is synced again.
        # One that has just been moved here may still lack what its predecessor acknowledged.
        offset = int(self.primary.node.info()["master_repl_offset"])
        wait_until(lambda: all(place.node.link_up() and int(place.node.info()["slave_repl_offset"]) >= offset for place in direct),
                   QUIET_SECONDS_MAX, "both direct replicas to be up")
        best = max(direct, key=lambda place: int(place.node.info()["slave_repl_offset"]))
        old = self.primary
        self.gate.clear()
        self.say(f"kill {old} and promote {best}")
        sure = {writer.key: writer.sure for writer in self.writers}
        old.node.end(9)
        wait_until(lambda: not any(place.node.link_up() or place.node.info()["master_sync_in_progress"] == "1" for place in direct),
                   QUIET_SECONDS_MAX, "both direct replicas to lose their link")
        best = max(direct, key=lambda place: int(place.node.info()["slave_repl_offset"]))
        best.node.must("REPLICAOF", "NO", "ONE")
        best.parent = None
        self.primary = best
        self.epoch += 1
        for writer in self.writers:
            found = int(best.node.must("GET", writer.key) or 0)
            with writer.lock:
                assert found >= sure[writer.key], f"{writer.key}: the promoted {best} lacks what WAIT acknowledged"
                writer.sure = writer.sure_of_all = 0
        old.node.start()
        self.attach(old, best)
        for place in direct:
            if place is not best:
                self.attach(place, best)
        self.gate.set()

    def failover(self):
        direct = [place for place in self.children(self.primary) if place.node.online_at(self.primary.node)]
        if not direct:
            return
        target, old = self.random.choice(direct), self.primary
        self.say(f"FAILOVER from {old} to {target}")
        answer = old.node.call("FAILOVER", "TO", "127.0.0.1", target.node.port, "TIMEOUT", 3000)
        if isinstance(answer, ErrorReply):
            return  # it went offline meanwhile
        wait_until(lambda: old.node.info()["master_failover_state"] == "no-failover", 30, "the failover's end")
        if target.node.info()["role"] == "master":
            self.primary, target.parent = target, None
            self.epoch += 1
            self.attach(old, target)
            for place in self.children(old):
                if place is not target:
                    self.attach(place, target)

    # --- quiet ----------------------------------------------------------------------------------------------------------------

    def quiet(self):
        self.say("quiet")
        self.loader.finish()
        self.gate.clear()
        for writer in self.writers:
            with writer.writing:
                pass
        for place in self.places:
            place.proxy.release()
        with self.primary.node.client() as client:
            postpone_expiry(client)
        for place in self.ordered():
            try:
                wait_until(lambda place=place: kit.caught_up(self.primary.node, place.node), QUIET_SECONDS_MAX, "equal offsets")
            except TimeoutError:
                told = "\n".join(f"{one}: {one.node.info()}" for one in (self.primary, place.parent, place))
                raise AssertionError(f"{place} does not reach the offset of {self.primary}:\n{told}") from None
        for place in self.places:
            if place is not self.primary:
                same_data(self.primary.node, place.node)
        for writer in self.writers:
            found = int(self.primary.node.must("GET", writer.key) or 0)
            assert found >= writer.sure, f"{writer.key}: the primary lacks what WAIT acknowledged"
        self.gate.set()

    def ordered(self):
        """Replicas, parents first."""
        return [place for place in self.below(self.primary) if place is not self.primary]

    def run(self, quiet_points):
        self.loader = Loader(self)
        self.writers = [Acknowledged(self, number) for number in range(2)]
        try:
            for _ in range(quiet_points):
                for _ in range(self.random.randint(2, 6)):
                    self.act()
                self.quiet()
        finally:
            for client in (self.loader, *self.writers):
                client.stopped.set()
            for client in (self.loader, *self.writers):
                client.thread.join()


class Loader:
    """Sends as many batches of random commands as it was granted to whoever is the primary."""

    def __init__(self, chaos):
        self.chaos, self.words = chaos, Words(random.Random(chaos.seed + 1))
        self.granted, self.sent, self.stopped = 0, 0, threading.Event()
        self.thread = threading.Thread(target=self.run, daemon=True)
        self.thread.start()

    def run(self):
        while not self.stopped.is_set():
            epoch = self.chaos.epoch
            try:
                with Client(self.chaos.address(self.chaos.primary)) as client:
                    while not self.stopped.wait(0.015) and self.chaos.epoch == epoch:
                        if self.sent < self.granted:
                            self.send(client)
            except OSError:
                time.sleep(0.05)

    def send(self, client):
        batch = [one for one in self.words.batch() if one[0] not in ("FLUSHALL", "FLUSHDB", "SWAPDB")]
        if (self.sent + 1) % BATCHES_PER_FAULT == 0:
            batch += [("DISCARD",), ("UNWATCH",)]
        try:
            client.pipeline(batch)
        finally:
            self.sent += 1

    def finish(self):
        wait_until(lambda: self.sent == self.granted or not self.thread.is_alive(), QUIET_SECONDS_MAX, "the random commands")
        assert self.thread.is_alive(), "the loader failed"


def rounds(kinds, default, soak):
    return [pytest.param(kinds, number, marks=[pytest.mark.soak] * (number >= default)) for number in range(soak)]


@pytest.mark.parametrize(("kinds", "number"), [*rounds("r,s1,s4", 2, 8), *rounds("s2,s4,s4", 0, 4), *rounds("v,s1,s4", 0, 4)])
def test_all_nodes_agree_and_keep_acknowledged_writes_after_random_faults(topology, seed, size, kinds, number):
    Chaos(topology, kinds.split(","), seed + number).run(quiet_points=size(2, 15))
