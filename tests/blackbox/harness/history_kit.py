"""Clients that use every node of a cluster during faults, and check that their history is linearizable.

They append unique values to lists and read the lengths. A length is a position in the key's history, so no search is needed:

- a read returns at least, and a write more than, every length that was returned before it began;
- in the end, each acknowledged value is at the position that its reply gave, and no value occurs twice.

Each node has its own writer and reader, which ignore MOVED. A deposed primary therefore keeps getting requests.
"""

import itertools
import threading
import time

from cluster_kit import ask, key_in
from support import ErrorReply, wait_until

REFUSALS = (b"MOVED", b"ASK", b"TRYAGAIN", b"CLUSTERDOWN", b"LOADING", b"NOREPLICAS")
READ_TIMEOUT_S = 1  # only a read that begins after a failover can be stale, so readers do not wait for a held reply


class History:
    """Runs during a `with` block, at the end of which the cluster must serve all `slots`."""

    def __init__(self, nodes, slots=(0, 1), pause_s=0.03):
        self.nodes, self.pause_s = list(nodes), pause_s
        self.keys = [key_in(slot) for slot in slots]
        self.lengths = dict.fromkeys(self.keys, 0)  # the highest that any reply has shown
        self.writes = {key: [] for key in self.keys}  # acknowledged: (when it was sent, length, value)
        self.reads, self.problems = 0, []
        self.allows_stale_reads = False  # without lossless mode, a deposed primary serves reads until it learns of its successor
        self.lock, self.stop, self.numbers = threading.Lock(), threading.Event(), itertools.count()
        self.threads = [threading.Thread(target=self.run, args=(node, writes)) for node in nodes for writes in (True, False)]

    def run(self, node, writes):
        served, probes = set(), itertools.cycle(self.keys)
        while not self.stop.wait(self.pause_s):
            try:
                with node.client(timeout=10 if writes else READ_TIMEOUT_S) as client:
                    while not self.stop.wait(self.pause_s):
                        probe = next(probes)
                        served = {key for key in (probe, *served - {probe}) if self.request(node, client, key, writes)}
            except OSError:
                pass  # the request may or may not have taken effect

    def request(self, node, client, key, writes):
        """Sends one request and records its reply. Returns whether it was served."""
        value = b"%d" % next(self.numbers)
        words = ("RPUSH", key, value) if writes else ("LLEN", key)
        least, sent = self.lengths[key] + writes, time.monotonic()
        may_be_stale = self.allows_stale_reads and not writes
        reply = client.call(*words)
        if isinstance(reply, ErrorReply) and reply.startswith(b"ASK"):
            node = next(other for other in self.nodes if reply.endswith(b":%d" % other.port))
            with node.client() as target:
                reply = target.pipeline([("ASKING",), words])[1]
        if isinstance(reply, ErrorReply):
            if not reply.startswith(REFUSALS):
                self.problems.append(f"{words} on port {node.port}: {reply!r}")
            return False
        with self.lock:
            if reply < least and not may_be_stale:
                self.problems.append(f"stale reply at {time.strftime('%X')}: {words} on port {node.port} gave {reply}, not {least} or more")
            self.lengths[key] = max(self.lengths[key], reply)
            if writes:
                self.writes[key].append((sent, reply, value))
            else:
                self.reads += 1
        return True

    def advance(self, slots=None):
        """Waits until each slot has acknowledged a write that was sent after this call."""
        keys, began = [key_in(slot) for slot in slots] if slots else self.keys, time.monotonic()
        wait_until(lambda: self.problems or all(self.writes[key] and self.writes[key][-1][0] > began for key in keys), 20, "acknowledged writes")
        assert not self.problems, self.problems[:5]

    def stored(self, key):
        for node in self.nodes:
            try:
                if isinstance(values := ask(node, "LRANGE", key, 0, -1), list):
                    return values
            except OSError:
                continue
        return None

    def check(self):
        assert not self.problems, self.problems[:5]
        for key, writes in self.writes.items():
            values = wait_until(lambda: self.stored(key), 20, f"a node that has {key}")
            lost = [(length, value) for _, length, value in writes if values[length - 1:length] != [value]]
            assert not lost, f"{len(lost)} of {len(writes)} acknowledged writes to {key} are lost: {lost[:5]}"
            assert len(set(values)) == len(values), f"a write to {key} was applied twice"
            assert len(values) >= self.lengths[key], f"a read of {key} saw a write that is lost"

    def __str__(self):
        return f"{sum(map(len, self.writes.values()))} acknowledged writes and {self.reads} reads"

    def close(self):
        self.stop.set()
        for thread in self.threads:
            thread.join()

    def __enter__(self):
        for thread in self.threads:
            thread.start()
        try:
            self.advance()
            wait_until(lambda: self.reads, 20, "a read")
        except BaseException:
            self.close()
            raise
        return self

    def __exit__(self, failure, *_):
        try:
            if not failure:
                self.advance()
        finally:
            self.close()
        if not failure:
            self.check()
