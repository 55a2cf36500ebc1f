"""After the repair of a primary's AOF or a power failure in the default mode, the node with the most data serves."""

import os

import pytest
from cluster_kit import ask, field, has_data, is_primary, kill, log_of, node_id, ready, shut_down
from lossless_kit import AOF, corrupt_and_repair, join, log_with, wait_for_reply
from power_kit import lose_power
from support import wait_until

pytestmark = pytest.mark.shards(1, 4)


def group(clusters, size):
    nodes = [clusters.node(extra=(*AOF, "--cluster-ping-interval", "200", "--cluster-node-timeout", "60000")) for _ in range(size)]
    join(nodes, 1)
    ready(nodes, size - 1)
    return nodes


def write(primary, name, replicas):
    """Writes a key to the AOF of the primary and of so many replicas."""
    wait_for_reply(primary, ("SET", "ready", 1), b"OK")
    with primary.client() as client:
        client.must("SET", name, "." * 5000)
        assert client.call("WAITAOF", 1, replicas, 0) == [1, replicas]


def assert_serves(winner, nodes, name):
    wait_for_reply(winner, ("GET", name), b"...")
    wait_until(lambda: all(node is winner or not is_primary(node) and has_data(node) for node in nodes), 30, "the others to follow")


@pytest.mark.parametrize("event", ["replica is cut off", "replica crashes", "both restart"])
@pytest.mark.parametrize("corrupt, best, kept", [(b"second", 1, "second"), (b"fourth", 0, "third")])
def test_the_better_of_a_repaired_primary_and_a_stale_replica_serves(clusters, event, corrupt, best, kept):
    primary, replica = nodes = group(clusters, 2)
    write(primary, "first", 1)
    write(primary, "second", 1)
    if event == "replica is cut off":
        ask(primary, "ACL", "SETUSER", "default", "-psync", "-sync")
        ask(primary, "CLIENT", "KILL", "TYPE", "replica")
    else:
        kill(replica)
    if event == "both restart":
        shut_down(primary)
        primary.start()
    write(primary, "third", 0)
    write(primary, "fourth", 0)
    shut_down(primary)
    corrupt_and_repair(primary, corrupt)
    if not replica.alive():
        replica.start()
    primary.start()
    assert_serves(nodes[best], nodes, kept)
    assert ("less data than its replica" if best else "is the best reachable copy") in log_of(primary)


@pytest.mark.parametrize("lost, best, kept", [(b"second", 1, "second"), (b"fourth", 0, "third"), (None, 0, "fourth")])
def test_the_better_of_a_rebooted_primary_and_a_running_replica_serves(clusters, lost, best, kept):
    primary, replica = nodes = group(clusters, 2)
    write(primary, "first", 1)
    write(primary, "second", 1)
    ask(primary, "ACL", "SETUSER", "default", "-psync", "-sync")
    ask(primary, "CLIENT", "KILL", "TYPE", "replica")
    write(primary, "third", 0)
    write(primary, "fourth", 0)
    lose_power(primary)
    if lost:  # the file keeps its length, but its last blocks were never written
        path, offset = log_with(primary, lost)
        for length in (offset, path.stat().st_size):
            os.truncate(path, length)
    primary.start()
    assert_serves(nodes[best], nodes, kept)


def test_the_best_replica_takes_over_although_it_starts_last_and_the_primary_restarts_twice(clusters):
    primary, *replicas = nodes = group(clusters, 3)
    stale, best = sorted(replicas, key=node_id)  # the smaller ID would win a tie
    write(primary, "first", 2)
    shut_down(stale)
    write(primary, "second", 1)
    offset = field(best, "master_repl_offset")
    shut_down(best)
    shut_down(primary)
    corrupt_and_repair(primary, b"first")
    stale.start()
    primary.start()
    kill(primary)
    primary.start()
    wait_until(lambda: field(primary, "uptime_in_seconds") > 3, 20, "the usual wait for replicas to pass")
    assert field(primary, "master_repl_offset") < field(stale, "master_repl_offset") < offset
    best.start()
    assert_serves(best, nodes, "second")
