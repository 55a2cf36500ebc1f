"""Time bounds of cluster nodes. Run serially, on an idle machine, with a release build."""

import time

import pytest
from cluster_kit import (
    ADMIN_COMMANDS, DEBUG, NODE_TIMEOUT_MS, Clusters, ask, configure, field, fill_large, flags, lines, log_of, node_id, pipelined_load,
)
from partition_kit import NODE_TIMEOUT_MS as PARTITION_TIMEOUT_MS
from partition_kit import cluster_on_hosts, one_round
from programs import Servers
from support import Beside, ErrorReply, Server

SHORT_TIMEOUT = ("--cluster-node-timeout", str(NODE_TIMEOUT_MS))


def test_a_shard_that_hangs_for_nine_tenths_of_the_timeout_is_not_noticed(clusters: Clusters) -> None:
    nodes = clusters.cluster("sss", extra=(*DEBUG, *SHORT_TIMEOUT))
    me = node_id(nodes[0])
    seen: set[str] = set()
    with nodes[0].client() as client:
        client.send("DEBUG", "STALL-SHARD", 0, NODE_TIMEOUT_MS / 1000 * 0.9)
        end = time.monotonic() + 2 * NODE_TIMEOUT_MS / 1000
        while time.monotonic() < end:
            seen.update(flags(node, me) for node in nodes[1:])
            time.sleep(0.1)
    assert seen == {"master"}


@pytest.mark.parametrize("how", ["STALL-SHARD 1", "SLEEP"])
def test_a_node_that_hangs_is_replaced_within_a_few_timeouts(clusters: Clusters, how: str) -> None:
    nodes = clusters.cluster("sss", extra=(*DEBUG, *SHORT_TIMEOUT))
    replica = clusters.add_replica(nodes, nodes[0], SHORT_TIMEOUT)
    me = node_id(replica)
    seconds = 2 * NODE_TIMEOUT_MS / 1000 + 3 if how == "SLEEP" else 4 * NODE_TIMEOUT_MS / 1000 + 2
    with nodes[0].client() as client:
        client.send("DEBUG", *how.split(), seconds)
        time.sleep(seconds)
        assert "master" in flags(replica, me)


# A shard's event-loop iteration serves all that its connections have sent, so the bound grows with their number.
@pytest.mark.parametrize(("connections", "seconds", "bound"), [(500, 6, 1.0), pytest.param(5000, 30, 5.0, marks=pytest.mark.soak)])
def test_the_control_core_answers_promptly_under_load(clusters: Clusters, connections: int, seconds: int, bound: float) -> None:
    nodes = clusters.cluster("sss", extra=(*SHORT_TIMEOUT, "--loglevel", "debug"))  # the level at which suspicions are logged
    busy, rest = nodes[0], nodes[1:]
    me = node_id(busy)
    seen: set[str] = set()
    slowest = dict.fromkeys(ADMIN_COMMANDS, 0.0)
    with pipelined_load(busy, connections), busy.client() as admin:
        before, end = field(busy, "total_commands_processed"), time.monotonic() + seconds
        while time.monotonic() < end:
            for words in ADMIN_COMMANDS:
                start = time.monotonic()
                assert not isinstance(admin.call(*words), ErrorReply)
                slowest[words] = max(slowest[words], time.monotonic() - start)
            seen.update(flags(node, me) for node in rest)
            seen.update(line[2] for line in lines(busy) if line[0] != me)
            time.sleep(0.02)
        ran = field(busy, "total_commands_processed") - before
    assert seen == {"master"}
    assert ran > 1000 * seconds
    assert max(slowest.values()) < bound, slowest
    assert "possibly failing" not in "".join(log_of(node) for node in nodes)


def test_slot_stats_charge_a_hundred_writes_less_than_a_second(clusters: Clusters) -> None:
    node = clusters.cluster("sss")[0]
    configure([node], "cluster-slot-stats-enabled", "yes")
    with node.client(resp=3) as client:
        for _ in range(100):
            client.must("SET", "bar", "xyz")
        assert 0 < client.call("CLUSTER", "SLOT-STATS", "SLOTSRANGE", 5061, 5061)[0][1][b"cpu-usec"] < 1_000_000


class Waits(Beside):
    """A client that asks all shards again and again, and notes the longest that it has waited."""

    def __init__(self, server: Server) -> None:
        super().__init__()
        self.server, self.longest = server, 0.0

    def watch(self) -> None:
        with self.server.client() as client:
            while not self.stop.is_set():
                begun = time.monotonic()
                client.pipeline([("GET", f"small:{number}") for number in range(16)])
                self.longest = max(self.longest, time.monotonic() - begun)
                time.sleep(0.0005)


def test_nobody_waits_for_a_large_key_that_moves(clusters: Clusters) -> None:
    source, target = clusters.single(), clusters.single()
    for name in fill_large(source, 100_000):
        begun = time.monotonic()
        with Waits(source) as at_source, Waits(target) as at_target:
            assert ask(source, "MIGRATE", "127.0.0.1", target.port, name, 0, 30000) == b"OK"
            took = time.monotonic() - begun
        assert max(at_source.longest, at_target.longest) < max(0.15, took / 4), name


@pytest.mark.root
@pytest.mark.parametrize("by_cable", [False, True], ids=["bridge", "cable"])
def test_a_minority_refuses_writes_soon_after_the_timeout(servers: Servers, by_cable: bool) -> None:
    with cluster_on_hosts(servers, "ssss") as (network, hosts):
        # Each side counts from its first unanswered ping, and pings are half a timeout apart.
        _, accepted_for = one_round(network, hosts, hosts[0], hosts[3], by_cable, 0, PARTITION_TIMEOUT_MS * 3 // 2)
    # A node notices within a tick or two of 100 ms, and a request may be under way.
    assert accepted_for < PARTITION_TIMEOUT_MS / 1000 + 1.0
