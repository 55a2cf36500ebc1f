"""Parallel flows between two Slotwise nodes: the same data, the same bytes, whole transactions, and one stream where there is
anything else at the other end."""

import socket

import pytest
from replication_kit import WAIT_MS, FakeReplica, Proxy, Writers, equal_digest, is_foreign, starts, wait_same_offset
from support import encode, wait_until

FLOWS = ("--repl-parallel-flows", "yes", "--repl-backlog-size", "64mb")
ACCOUNTS, IN_ALL = 40, 40_000
FLOW_ENDS = ("s4:s4", "s2:s4")


def shards_of_kind(kind):
    return 1 if is_foreign(kind) else int(kind[1:])


def shards_of(node):
    return shards_of_kind(node.kind)


def are_possible(primary_kind, replica_kind):
    return min(shards_of_kind(primary_kind), shards_of_kind(replica_kind)) > 1


with_flows = pytest.mark.ends("both", default=FLOW_ENDS, only=are_possible)


def flows_between(primary, replica):
    """How many flows are to be expected."""
    flows = min(shards_of(primary), shards_of(replica))
    return flows if flows > 1 else 0


def flows_of(replica):
    return int(replica.info().get("master_link_flows", 0))


def carried(replica):
    return int(replica.info().get("master_link_flow_bytes", 0))


class Bank(Writers):
    """Long runs of plain commands, several databases, MSET, and transfers whose sum never changes.

    The writers pause `lead` batches after the last advance(), so the load cannot overflow the backlog while a node is slow.
    """

    def __init__(self, node, seed, clients=2, transfers=True, lead=12):
        self.transfers, self.lead, self.limit = transfers, lead, lead
        if transfers:
            with node.client() as client:
                client.must("MSET", *[word for n in range(ACCOUNTS) for word in (f"account:{n}", IN_ALL // ACCOUNTS)])
        super().__init__(node, [seed * 100 + n for n in range(clients)])

    def advance(self, batches):
        self.limit = self.batches + batches + self.lead
        super().advance(batches)

    def write(self, client, number, draw):
        n = 0
        while not self.stopped.is_set():
            if self.batches >= self.limit:
                self.stopped.wait(0.01)
                continue
            batch = [("SELECT", draw.choice((0, 0, 0, 5)))]
            for _ in range(400):
                n += 1
                key = draw.randrange(2000)
                batch.append(draw.choice((
                    ("SET", f"key:{key}", n), ("INCR", f"count:{number}:{key}"), ("APPEND", f"log:{number}:{key}:{n // 9000}", "x"),
                    ("HINCRBY", f"hash:{key % 50}", n % 20, 1), ("SADD", f"set:{number}:{key % 30}", n % 999),
                )))
            batch += [("SPOP", f"set:{number}:3", 2), ("MSET", *[word for m in range(6) for word in (f"m:{number}:{m}", n)])]
            if draw.random() < 0.05:
                batch.append(("SET", f"big:{number}", "b" * draw.choice((20_000, 600_000))))
            if self.transfers:
                batch.append(("SELECT", 0))
                for _ in range(draw.choice((0, 1, 3))):
                    one, other = draw.sample(range(ACCOUNTS), 2)
                    batch += [("MULTI",), ("DECRBY", f"account:{one}", 7), ("INCRBY", f"account:{other}", 7), ("EXEC",)]
            client.pipeline(batch)
            self.batches += 1


def total(node):
    return sum(map(int, node.must("MGET", *[f"account:{n}" for n in range(ACCOUNTS)])))


def stream_bytes(node, replid, start, count):
    """Bytes of a node's backlog."""
    wire = FakeReplica(node)
    starts(wire.psync(replid, start), b"+CONTINUE", f"PSYNC {replid} {start} of {node.kind}")
    found = wire.exactly(count)
    wire.close()
    return found


def pair(topology, *extra):
    primary = topology.primary(*said_to(topology.primary_kind), *extra)
    replica = topology.replica(primary, *said_to(topology.replica_kind))
    expected = flows_between(primary, replica)
    wait_until(lambda: flows_of(replica) == expected, 5, f"{expected} flows")
    return primary, replica


def said_to(kind):
    """The directives for a node: Redis does not know of flows."""
    return FLOWS[2:] if is_foreign(kind) else FLOWS


@pytest.mark.ends("both", default=(*FLOW_ENDS, "s4:r", "r:s4", "s4:s1"))
def test_flows_carry_the_stream_and_leave_the_same_data_and_the_same_bytes(topology, seed, size):
    primary, replica = pair(topology)
    expected = flows_between(primary, replica)
    if expected:
        wait_until(lambda: f",flows={expected}" in primary.info().get("slave0", ""), 5, "the primary to show its flows")
    start = int(primary.info()["master_repl_offset"]) + 1
    with Bank(primary, seed, clients=2 if expected else 1, lead=12 if expected else 1) as bank:
        if expected:
            wait_until(lambda: bank.advance(5) or carried(replica) > 100_000, 30, "the flows to carry the stream")
        bank.advance(size(2, 50))
        assert primary.must("WAIT", 1, WAIT_MS) == 1, "WAIT under load"
        bank.stop()
    wait_same_offset(primary, replica)
    assert total(replica) == IN_ALL, "the sum of the accounts"
    equal_digest(primary, replica)
    assert (carried(replica) > 0) == (expected > 0), f"{carried(replica)} bytes over flows"
    replid, end = replica.info()["master_replid"], int(replica.info()["master_repl_offset"])
    if not (primary.is_redis or replica.is_redis):
        count = min(end - start + 1, 8 << 20)
        same = stream_bytes(primary, replid, start, count) == stream_bytes(replica, replid, start, count)
        assert same, "the replica's backlog is not its primary's"


@with_flows
def test_flows_that_are_cut_go_on_where_they_stopped_and_lose_nothing(topology, seed, size):
    primary = topology.primary(*said_to(topology.primary_kind))
    proxy = topology.keep(Proxy(primary.port))
    replica = topology.replica(None, *said_to(topology.replica_kind))
    with Bank(primary, seed) as bank:
        replica.must("REPLICAOF", "127.0.0.1", proxy.port)
        replica.wait_up()
        for turn in range(6):
            bank.advance(size(4, 40))
            resumed = primary.syncs()[1]
            if turn % 3 == 0:
                proxy.cut()
            elif turn % 3 == 1:
                primary.must("CLIENT", "KILL", "TYPE", "replica")
            else:
                replica.must("CLIENT", "KILL", "TYPE", "master")
            wait_until(lambda: primary.syncs()[1] > resumed, 10, "the partial resync")
            replica.wait_up()
        bank.stop()
    wait_same_offset(primary, replica)
    full, partial, _ = primary.syncs()
    assert full == 1 and partial >= 4, f"{full} full and {partial} partial syncs"
    assert total(replica) == IN_ALL, "the sum of the accounts"
    equal_digest(primary, replica)


@with_flows
def test_a_replica_with_flows_promoted_under_load_has_whole_transactions_and_feeds_its_old_primary(topology, seed, size):
    primary, replica = pair(topology)
    with Bank(primary, seed) as bank:
        bank.advance(size(15, 100))
        replica.must("REPLICAOF", "NO", "ONE")
        assert total(replica) == IN_ALL, "the sum of the accounts on the promoted replica"
        offset = int(replica.info()["second_repl_offset"]) - 1
        # What its primary had written up to there is what it has, byte for byte: another replica goes on from there.
        bank.stop()
    assert int(primary.info()["master_repl_offset"]) >= offset, "the promoted replica is ahead of its primary"
    other = topology.replica(replica, *said_to(topology.replica_kind))
    with Bank(replica, seed + 1, transfers=False) as bank:
        bank.advance(size(4, 40))
    primary.follow(replica)
    primary.wait_up()
    wait_same_offset(replica, other, primary)
    assert total(primary) == IN_ALL, "the sum of the accounts on the old primary"
    equal_digest(replica, other)
    equal_digest(replica, primary)


@pytest.mark.ends("replica", default=("s4:s4",), soak=("s2:s2", "s5:s5", "s4:s4-tls"), only=are_possible)
def test_sub_replicas_snapshots_and_restarts_of_a_replica_with_flows_stand_at_one_offset(topology, seed, size):
    primary = topology.node("s4", *FLOWS)
    # It saves at shutdown, but starts no BGSAVE that would make SAVE fail.
    replica = topology.replica(None, *FLOWS, "--save", "3600 1000000", "--replicaof", f"127.0.0.1 {primary.port}")
    replica.wait_up()
    with Bank(primary, seed) as bank:
        bank.advance(size(4, 40))
        below = topology.node(topology.replica_kind, *said_to(topology.replica_kind))
        below.follow(replica)
        below.wait_up()
        assert flows_of(below) == 0, "flows to a replica's replica"
        wait_until(lambda: below.online_at(replica), 10, "the end of the full sync")
        replica.must("SAVE")
        bank.advance(size(4, 40))
        for number in (9, 15):
            replica.end(number)
            bank.advance(size(4, 40))
            replica.start()
            replica.wait_up()
            below.wait_up()
            bank.advance(size(4, 40))
        bank.stop()
    wait_same_offset(primary, replica, below)
    assert primary.syncs()[0] == 1, "full syncs of the primary"
    for one in (replica, below):
        assert total(one) == IN_ALL, "the sum of the accounts"
        equal_digest(primary, one)


@with_flows
@pytest.mark.parametrize(("ours", "theirs"), [("no", "yes"), ("yes", "no")], ids=["primary", "replica"])
def test_where_one_side_wants_no_flows_there_is_one_stream(topology, seed, size, ours, theirs):
    primary = topology.primary("--repl-parallel-flows", ours)
    replica = topology.replica(primary, "--repl-parallel-flows", theirs)
    with Bank(primary, seed) as bank:
        bank.advance(size(10, 40))
    wait_same_offset(primary, replica)
    assert (flows_of(replica), carried(replica)) == (0, 0), "flows"
    equal_digest(primary, replica)


@with_flows
def test_flows_that_cannot_be_made_or_break_leave_the_main_connection(topology, seed, size):
    primary = topology.primary(*said_to(topology.primary_kind))
    replica = topology.replica(None, *said_to(topology.replica_kind))
    proxy = topology.keep(Proxy(primary.port))
    replica.must("REPLICAOF", "127.0.0.1", proxy.port)
    replica.wait_up()
    wait_until(lambda: f",flows={flows_between(primary, replica)}" in primary.info().get("slave0", ""), 5, "flows")
    with Bank(primary, seed) as bank:
        bank.advance(2)  # briefly: the replica falls back to one stream only if a flow breaks within 10 s
        # One flow alone breaks: the last connection that was made. The proxy keeps that from the primary, which would end
        # the whole link.
        proxy.hold()
        proxy.pairs[-1][0].shutdown(socket.SHUT_RDWR)
        replica.logged("is lost")
        proxy.release()
        wait_until(lambda: replica.link_up() and flows_of(replica) == 0, 10, "one stream after a flow was lost")
        bank.advance(size(4, 40))
        # Flows are refused: the proxy takes one connection more.
        proxy.hold()
        proxy.cut()
        wait_until(lambda: len(proxy.pairs) >= 1, 10, "the main connection")
        proxy.refusing = True
        proxy.release()
        replica.wait_up()
        replica.logged("Can't open parallel flow")
        bank.advance(size(4, 40))
        bank.stop()
    wait_same_offset(primary, replica)
    equal_digest(primary, replica)
    assert primary.syncs()[0] == 1, "full syncs"


def test_what_is_no_flow_of_anybody_is_closed(topology):
    node = topology.node("s4", *FLOWS)
    for asked in (("PSYNC", "flow-of:" + "a" * 40, 0), ("PSYNC", "flow-of:", -5), ("PSYNC", "flow-of:x", 1 << 40)):
        wire = FakeReplica(node)
        wire.raw(encode(*asked))
        assert wire.closed(), str(asked)
    wire = FakeReplica(node, capa=("psync2", "eof", "flows:3"))
    words = wire.psync().split()
    assert (words[0], words[3:5]) == (b"+FULLRESYNC", [b"FLOWS", b"3"]), str(words)
    wire.take_snapshot()
    flow = FakeReplica(node)
    flow.send("PSYNC", b"flow-of:" + words[5], 2)
    assert flow.line() == b"+OK", "a flow"
    again = FakeReplica(node)
    again.send("PSYNC", b"flow-of:" + words[5], 2)
    assert again.closed(), "the same flow twice"
    node.must("SET", "key", "value")
    head = wire.exactly(9)
    assert head[0] == 0 and head[5:9] != b"\0\0\0\0", f"a frame on the main connection, not {head}"
    flow.close()
    assert wire.closed(), "the main connection goes on without its flow"
