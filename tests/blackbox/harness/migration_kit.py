"""Atomic slot migration between any two servers: forming the cluster, running jobs, and writers that verify every reply."""

import threading

from cluster_kit import DEBUG, ask, gossip_quickly, is_ok, key_in, know_each_other, node_id, ready
from support import ErrorReply, wait_until

REDIS, VALKEY = "redis", "valkey"
#: The slots that move, all of the first node.
RANGES = (0, 49, 300, 300)
MOVING = [*range(50), 300]
#: A slot of the first node that stays, and one of the second node.
STAYING, OTHER = 1000, 16383
FINAL_STATES = {"completed", "success", "failed", "canceled", "cancelled"}


def key(slot, name=""):
    return f"{{{key_in(slot)}}}{name}"


def form(clusters, kinds, extra=(), replicas=()):
    """Primaries with equal shares of the slots, and then a replica for each (kind, index of its primary)."""
    nodes = [clusters.node(kind, [*DEBUG, *extra]) for kind in [*kinds, *(kind for kind, _ in replicas)]]
    gossip_quickly(nodes, 200)
    for index, node in enumerate(nodes):
        if index < len(kinds):
            ask(node, "CLUSTER", "ADDSLOTSRANGE", 16384 * index // len(kinds), 16384 * (index + 1) // len(kinds) - 1)
        ask(node, "CLUSTER", "SET-CONFIG-EPOCH", index + 1)
    for index, node in enumerate(nodes):
        for other in nodes[:index]:
            ask(node, "CLUSTER", "MEET", "127.0.0.1", other.port)
    wait_until(lambda: know_each_other(nodes), 20, "the nodes to meet")
    for replica, (_, index) in zip(nodes[len(kinds):], replicas):
        assert ask(replica, "CLUSTER", "REPLICATE", node_id(nodes[index])) == b"OK"
    ready(nodes, len(replicas))
    wait_until(lambda: all(is_ok(node) for node in nodes), 20, "a cluster that works")
    return nodes


def start(dialect, source, target, ranges=RANGES):
    if dialect == REDIS:
        reply = ask(target, "CLUSTER", "MIGRATION", "IMPORT", *ranges)
    else:
        reply = ask(source, "CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", *ranges, "NODE", node_id(target))
    assert not isinstance(reply, ErrorReply), reply


def jobs(dialect, node):
    """A node's jobs as dictionaries, the newest first.

    A source that has lost all its slots becomes a replica of the target, and answers with LOADING during its full sync.
    """
    reply = None

    def has_answered():
        nonlocal reply
        reply = ask(node, "CLUSTER", *(("MIGRATION", "STATUS", "ALL") if dialect == REDIS else ("GETSLOTMIGRATIONS",)))
        return not (isinstance(reply, ErrorReply) and reply.startswith(b"LOADING"))

    wait_until(has_answered, 20, "the node to finish loading")
    text = [[item.decode() if isinstance(item, bytes) else item for item in job] for job in reply]
    return [dict(zip(job[::2], job[1::2])) for job in text]


def wait_for_state(dialect, node, *states):
    """Waits until the newest job is in one of these states, and returns it."""
    try:
        wait_until(lambda: any(job["state"] in states for job in jobs(dialect, node)[:1]), 30, f"a job in state {states}")
    except TimeoutError as error:
        raise AssertionError(f"{error}: {jobs(dialect, node)}") from None
    return jobs(dialect, node)[0]


def reason(job):
    return job.get("last_error") or job.get("message")


def finish(dialect, source, target):
    """Waits for the success of the newest job on both nodes."""
    for node in (target, source) if dialect == REDIS else (source, target):  # first the one that has started it
        job = wait_for_state(dialect, node, *FINAL_STATES)
        assert job["state"] in ("completed", "success"), (jobs(dialect, source), jobs(dialect, target))


def migrate(dialect, source, target, ranges=RANGES):
    start(dialect, source, target, ranges)
    finish(dialect, source, target)


def prevent_pause(source, on=True):
    """Keeps the source's exports from beginning their handoff."""
    if source.kind == "r8":
        assert ask(source, "DEBUG", "ASM-FAILPOINT", *(("migrate-main-channel", "handoff-prep") if on else ("", ""))) == b"OK"
    else:
        assert ask(source, "DEBUG", "SLOTMIGRATION", "PREVENT-PAUSE", int(on)) == b"OK"


def start_and_hold(dialect, source, target):
    """Starts a job, and waits until the target has the snapshot. The handoff waits for prevent_pause(source, False)."""
    prevent_pause(source)
    start(dialect, source, target)
    wait_for_state(dialect, target, "wait-stream-eof", "waiting-for-paused")


def cancel(dialect, source, target):
    if dialect == REDIS:
        assert ask(target, "CLUSTER", "MIGRATION", "CANCEL", "ALL") == 1
    else:
        assert ask(source, "CLUSTER", "CANCELSLOTMIGRATIONS") == b"OK"


def hold_at_takeover(dialect, source, target):
    """Starts a job, and waits until the source has granted the slots, which the target does not take."""
    ask(target, "DEBUG", "SLOTMIGRATION", "PREVENT-FAILOVER", 1)
    start(dialect, source, target)
    wait_for_state(dialect, target, "takeover", "failover-granted")


def stored(node):
    """The number of keys in a node's memory, including hidden ones."""
    fields = ask(node, "INFO", "keyspace").decode().replace(",", "=").split("=")
    return int(fields[1]) if len(fields) > 1 else 0


def fill(node, count=500, slots=MOVING):
    """Writes strings, and returns them."""
    data = {key(slots[number % len(slots)], number): b"%d" % number for number in range(count)}
    with node.client() as client:
        assert set(client.pipeline([("SET", *pair) for pair in data.items()])) == {b"OK"}
    return data


def assert_serves(node, data):
    with node.client() as client:
        assert client.pipeline([("GET", name) for name in data]) == list(data.values())


class Writers:
    """During a `with` block, threads write to migrating slots. Each reply must follow from the writes acknowledged before it.

    A writer begins at the source and may be redirected once, by MOVED to the target.
    """

    def __init__(self, source, target, slots=(0, 49, 300)):
        self.source, self.target = source, target
        self.stop, self.problems = threading.Event(), []
        self.rounds = dict.fromkeys(slots, 0)
        self.threads = [threading.Thread(target=self.run, args=(slot,)) for slot in slots]

    def run(self, slot):
        try:
            with self.source.client() as first, self.target.client() as second:
                self.write(slot, [first, second])
        except Exception as problem:  # reported by __exit__
            self.problems.append(problem)

    def write(self, slot, clients):
        def call(*words):
            reply = clients[0].call(*words)
            if isinstance(reply, ErrorReply):
                assert reply == b"MOVED %d 127.0.0.1:%d" % (slot, self.target.port) and len(clients) == 2, reply
                del clients[0]
                return call(*words)
            return reply

        script = "redis.call('append', KEYS[1], 'x'); return redis.call('incr', KEYS[2])"
        here, there = key(slot, ":here"), key(slot, ":there")
        assert call("SET", here, "token") == b"OK"
        while not self.stop.is_set():
            count = self.rounds[slot] + 1
            assert call("INCR", key(slot, ":counter")) == count
            assert call("RPUSH", key(slot, ":list"), count) == count
            assert call("SADD", key(slot, ":set"), f"member:{count}") == 1
            assert call("EVAL", script, 2, key(slot, ":text"), key(slot, ":runs")) == count
            assert call("RENAME", here, there) == b"OK"
            here, there = there, here
            self.rounds[slot] = count
        assert call("SCARD", key(slot, ":set")) == call("STRLEN", key(slot, ":text")) == self.rounds[slot]
        assert call("EXISTS", here, there) == 1

    def advance(self, rounds=20):
        """Waits until every writer has done more."""
        goal = {slot: count + rounds for slot, count in self.rounds.items()}
        wait_until(lambda: self.problems or all(self.rounds[slot] >= goal[slot] for slot in goal), 30, "more writes")

    def __enter__(self):
        for thread in self.threads:
            thread.start()
        self.advance()
        return self

    def __exit__(self, failure, *_):
        if not failure:
            self.advance()
        self.stop.set()
        for thread in self.threads:
            thread.join()
        assert failure or not self.problems, self.problems
