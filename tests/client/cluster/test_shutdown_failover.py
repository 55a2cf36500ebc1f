"""Valkey's shutdown options `failover` and `safe`."""

import pytest
from cluster_kit import ask, configure, first_slot, is_primary, key_in, node_id, ready, shut_down, up_to_date
from support import STOP_SECONDS_MAX, ErrorReply, wait_until


@pytest.mark.parametrize("kind", "sv")
def test_a_stopping_primary_hands_over(clusters, kind):
    patient = ("--cluster-node-timeout", "600000", "--cluster-manual-failover-timeout", "60000", "--cluster-ping-interval", "200")
    nodes = clusters.cluster("sss", extra=patient)
    primary, replica = nodes[0], clusters.node(kind, patient)
    ask(replica, "CLUSTER", "MEET", "127.0.0.1", primary.port)
    wait_until(lambda: ask(replica, "CLUSTER", "REPLICATE", node_id(primary)) == b"OK", 20, "the replica to know its primary")
    ready([*nodes, replica], 1)
    key = key_in(first_slot(primary))
    assert ask(primary, "SET", key, 1) == b"OK"
    up_to_date(primary)
    configure([primary], "shutdown-on-sigterm", "failover")
    assert ask(primary, "INCR", key) == 2
    shut_down(primary)
    wait_until(lambda: is_primary(replica) and ask(replica, "GET", key) == b"2", 20, "the replica to serve")


def test_a_safe_shutdown_needs_a_successor(clusters):
    nodes = clusters.cluster("sss", extra=("--cluster-manual-failover-timeout", "60000"))
    primary = nodes[0]
    assert isinstance(ask(primary, "SHUTDOWN", "SAFE", "FAILOVER"), ErrorReply)
    assert ask(primary, "SET", key_in(first_slot(primary)), 1) == b"OK"
    replica = clusters.add_replica(nodes, primary)
    up_to_date(primary)
    with primary.client() as client:
        client.send("SHUTDOWN", "SAFE", "FAILOVER")
        assert primary.process.wait(STOP_SECONDS_MAX) == 0
    assert is_primary(replica)
