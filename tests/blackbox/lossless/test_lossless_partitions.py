"""Lossless mode between hosts in network namespaces. Clients reach both sides of each partition, through unix sockets."""

import random

import pytest
from cluster_kit import configure, fail_over, flags, is_primary, node_id
from history_kit import History
from lossless_kit import LOSSLESS, PATIENT, in_sync, join, primary_first, status, wait_until_in_sync
from partition_kit import PORT, running_hosts
from support import wait_until

pytestmark = pytest.mark.root

SLOTS = (0, 1, 16382, 16383)  # two of each group: while a write to one is held, only the lease protects reads of the other

# The (sender, receiver) pairs that lose their packets, given the primary, its replica and the other nodes.
# They are cut in order. A primary that lost its replica first could still remove it.
PARTITIONS = {
    "primary isolated": lambda primary, replica, rest: [pair for host in (*rest, replica) for pair in ((primary, host), (host, primary))],
    "primary cannot send": lambda primary, replica, rest: [(primary, host) for host in (*rest, replica)],
    "primary cannot receive": lambda primary, replica, rest: [(host, primary) for host in (*rest, replica)],
    "replica isolated": lambda primary, replica, rest: [pair for host in (primary, *rest) for pair in ((replica, host), (host, replica))],
    "replica cannot hear its primary": lambda primary, replica, rest: [(primary, replica)],
}


@pytest.fixture
def cluster(servers):
    """A network, and two groups of two hosts."""
    # Dead links are replaced after half of the node timeout.
    with running_hosts(servers, "ssss", (*LOSSLESS, *PATIENT, "--cluster-node-timeout", "6000")) as (network, hosts):
        join(hosts, 2, lambda host: (host.address, PORT))
        wait_until_in_sync(hosts)
        yield network, hosts


def partition_and_heal(network, hosts, history, name, group):
    wait_until_in_sync(hosts)
    primary, replica = primary_first(hosts[group::2])
    pairs = PARTITIONS[name](primary, replica, hosts[1 - group::2])
    with network.dropping([(sender.number, receiver.number) for sender, receiver in pairs]):
        winner, loser = (replica, primary) if name.startswith("primary") else (primary, replica)
        wait_until(lambda: is_primary(winner) and node_id(loser) not in in_sync(winner), 20, f"the majority to continue: {name}")
        for _ in range(10):
            history.advance()
    wait_until_in_sync(hosts)
    history.advance()


@pytest.mark.parametrize("name", PARTITIONS)
def test_a_partition_leaves_a_linearizable_history(cluster, name):
    network, hosts = cluster
    with History(hosts, SLOTS) as history:
        partition_and_heal(network, hosts, history, name, 0)  # its primary is also the Raft leader


def test_a_primary_that_can_only_send_does_not_remove_its_successor(cluster, size):
    """Only a node that is not a keeper has idle links, on which TCP still delivers a proposal without acknowledgements."""
    network, hosts = cluster
    node = wait_until(lambda: next((host for host in hosts if status(host)["role"] == "none"), None), 20, "a node that is no keeper")
    if not is_primary(node):
        fail_over(hosts, node, "FORCE")
        wait_until_in_sync(hosts)
    configure(hosts, "cluster-node-timeout", 15000)
    configure(hosts, "cluster-lossless-timeout", size(2000, 400))  # the shorter it is, the less likely a ping blocks the link first
    with History(hosts, SLOTS) as history:
        partition_and_heal(network, hosts, history, "primary cannot receive", node.number % 2)


@pytest.mark.parametrize("has_successor", [True, False])
def test_a_primary_that_cannot_reach_the_other_primaries_stops_no_slot(servers, has_successor):
    with running_hosts(servers, "ssss", (*LOSSLESS, *PATIENT, "--cluster-node-timeout", "4000")) as (network, hosts):
        join(hosts, 3, lambda host: (host.address, PORT))
        wait_until_in_sync(hosts)
        primary, replica = primary_first(hosts[::3])
        name = node_id(primary)
        configure([replica], "cluster-replica-no-failover", "no" if has_successor else "yes")
        pairs = [pair for other in hosts[1:3] for pair in ((primary.number, other.number), (other.number, primary.number))]
        with History(hosts, SLOTS) as history, network.dropping(pairs):
            wait_until(lambda: "fail" in flags(hosts[2], name).split(",") and status(primary)["health"] == "isolated", 30, "the failure reports")
            wait_until(lambda: is_primary(replica) == has_successor, 30, "the handover")
            history.advance()


@pytest.mark.soak
def test_many_partitions_leave_a_linearizable_history(cluster, seed):
    network, hosts = cluster
    with History(hosts, SLOTS) as history:
        chance = random.Random(seed)
        for name in chance.choices(list(PARTITIONS), k=20):
            partition_and_heal(network, hosts, history, name, chance.randrange(2))
