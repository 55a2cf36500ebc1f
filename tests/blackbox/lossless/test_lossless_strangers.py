"""A lossless node refuses the nodes of other clusters, however they are introduced, and still takes new ones."""

from pathlib import Path

import pytest
from cluster_kit import ask, gossip_quickly, is_ok, join, know_each_other, lines, log_of, node_id, owners, shut_down
from lossless_kit import AOF, LOSSLESS, PATIENT, lossless_cluster, status, wait_until_in_sync
from ports import BUS_OFFSET
from support import wait_until

pytestmark = pytest.mark.shards(1)

REFUSAL = "it belongs to another cluster"


def meet(node, other):
    assert ask(node, "CLUSTER", "MEET", "127.0.0.1", other.port) == b"OK"


def known(node):
    return {line[0] for line in lines(node) if "handshake" not in line[2]}


def other_cluster(clusters, kind):
    """A cluster with a key, whose last node is of this kind."""
    if kind == "lossless":
        nodes = lossless_cluster(clusters, replicas=1)
    else:
        nodes = [clusters.node(extra=("--cluster-node-timeout", "2000")) for _ in range(4 if kind == "empty primary" else 2)]
        join(nodes[:2], 1)
        for node in nodes[2:]:
            meet(node, nodes[0])
        wait_until(lambda: know_each_other(nodes) and all(map(is_ok, nodes)), 20, "the other cluster")
    assert ask(nodes[0], "SET", "key", "theirs") == b"OK"
    return nodes[::-1] if kind == "primary" else nodes


@pytest.mark.parametrize("direction", ["outgoing", "incoming"])
@pytest.mark.parametrize("kind", ["lossless", "primary", "replica", "empty primary"])
def test_meet_does_not_join_another_cluster(clusters, kind, direction):
    [ours] = lossless_cluster(clusters, replicas=0)
    assert ask(ours, "SET", "key", "ours") == b"OK"
    theirs = other_cluster(clusters, kind)
    slots = owners(theirs[0])
    meet(*((ours, theirs[-1]) if direction == "outgoing" else (theirs[-1], ours)))
    wait_until(lambda: REFUSAL in log_of(ours) + log_of(theirs[-1]), 20, "the refusal")
    wait_until(lambda: len(lines(ours)) == 1 and len(lines(theirs[-1])) == len(theirs), 30, "the handshake to end")
    assert all(known(node) == set(map(node_id, theirs)) and owners(node) == slots for node in theirs)
    assert ask(ours, "GET", "key") == b"ours" and b"theirs" in [ask(node, "GET", "key") for node in theirs]


def test_gossip_of_a_node_that_has_met_two_clusters_does_not_join_them(clusters):
    one, other = (lossless_cluster(clusters, replicas=1) for _ in range(2))
    bridge = clusters.node(extra=(*LOSSLESS, *PATIENT))
    gossip_quickly([bridge], 100)
    with one[0].suspended(), other[0].suspended():
        meet(bridge, one[0])
        meet(bridge, other[0])
    wait_until(lambda: status(bridge)["state"] == "on" and any(REFUSAL in log_of(node) for node in [bridge, *one, *other]), 20, "a refusal")
    for nodes in (one, other):
        names = {*map(node_id, nodes), node_id(bridge)}
        wait_until(lambda nodes=nodes, names=names: all(known(node) <= names for node in nodes), 30, "the clusters to be apart")
        assert ask(nodes[0], "SET", "key", 1) == b"OK"


def test_clusters_whose_files_name_each_other_separate(clusters):
    [one], [other] = (lossless_cluster(clusters, replicas=0, extra=AOF) for _ in range(2))
    entries = [f"{node_id(node)} 127.0.0.1:{node.port}@{node.port + BUS_OFFSET} master - 0 0 0 connected\n" for node in (other, one)]
    for node, entry in zip((one, other), entries, strict=True):
        shut_down(node)
        path = Path(node.dir, "nodes.conf")
        path.write_text(entry + path.read_text())
    for node in (one, other):
        node.start()
    for node in (one, other):
        wait_until(lambda node=node: len(lines(node)) == 1 and is_ok(node), 30, "the other node to be removed")


@pytest.mark.parametrize("direction", ["outgoing", "incoming"])
def test_a_node_of_another_cluster_joins_after_a_reset(clusters, direction):
    [ours], [new] = (lossless_cluster(clusters, replicas=0) for _ in range(2))
    assert ask(ours, "SET", "key", "ours") == ask(new, "CLUSTER", "RESET", "HARD") == b"OK"
    meet(*((ours, new) if direction == "outgoing" else (new, ours)))
    wait_until(lambda: know_each_other([ours, new]) and ask(new, "CLUSTER", "REPLICATE", node_id(ours)) == b"OK", 20, "the nodes to meet")
    wait_until_in_sync([ours, new])
    assert ask(new, "DBSIZE") == 1
