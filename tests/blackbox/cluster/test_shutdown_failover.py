"""Valkey's shutdown options `failover` and `safe`."""

import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from cluster_kit import address, ask, configure, first_slot, flags, is_primary, key_in, kill, log_of, node_id, ready, shut_down, up_to_date
from migration_kit import fill, form
from process_kit import wait_for_clients
from support import STOP_SECONDS_MAX, ErrorReply, wait_until

LINGERS = "Redirecting clients"
LINGER_SECONDS = 3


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


@pytest.mark.parametrize("hung_index", [0, 1])
def test_a_stopping_primary_asks_the_next_replica_if_one_does_not_answer(clusters, hung_index):
    patient = ("--cluster-node-timeout", "600000", "--cluster-manual-failover-timeout", "20000", "--repl-ping-replica-period", "3600")
    primary, *others = nodes = clusters.cluster("sss", extra=patient)
    replicas = [clusters.node(extra=patient) for _ in range(2)]
    for replica in replicas:
        for node in nodes:
            ask(replica, "CLUSTER", "MEET", "127.0.0.1", node.port)
        wait_until(lambda replica=replica: ask(replica, "CLUSTER", "REPLICATE", node_id(primary)) == b"OK", 20, "the primary to be known")
    ready([primary, *others, *replicas], 2)
    with primary.client() as client:
        assert client.pipeline([("SET", key_in(first_slot(primary)), 1), ("WAIT", 2, 0)]) == [b"OK", 2]
    replicas.sort(key=node_id)
    with replicas.pop(hung_index).suspended():
        configure([primary], "shutdown-on-sigterm", "failover")
        shut_down(primary)
        assert is_primary(replicas[0])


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


@pytest.mark.parametrize("has_client", [True, False])
def test_a_primary_that_has_handed_over_stays_only_for_its_clients(clusters, has_client):
    primary, replica = form(clusters, "s", ("--cluster-manual-failover-timeout", "60000", "--shutdown-timeout", "60"), replicas=[("s", 0)])
    up_to_date(primary)
    with primary.client() as admin, primary.client() as client:
        client.must("PING")
        if not has_client:
            client.close()
            wait_for_clients(admin, 1)
        key, began = key_in(0), time.monotonic()
        admin.send("SHUTDOWN", "NOSAVE", "FAILOVER")
        if has_client:
            wait_until(lambda: LINGERS in log_of(primary), 60, "the handover")
            try:
                assert client.call("SET", key, 1) == ask(primary, "GET", key) == f"MOVED 0 {address(replica)}".encode()
            except OSError:  # a loaded machine can keep this test from running until the node has exited
                if time.monotonic() - began < LINGER_SECONDS:
                    raise
        assert primary.process.wait(STOP_SECONDS_MAX) == 0
    assert is_primary(replica) and (LINGERS in log_of(primary)) == has_client


def test_a_node_that_only_redirects_is_no_successor(clusters):
    primary, replica = form(clusters, "s", ("--cluster-manual-failover-timeout", "60000", "--shutdown-timeout", "60"), replicas=[("s", 0)])
    up_to_date(primary)
    name = node_id(primary)
    with primary.client() as admin, primary.client() as client:
        client.must("PING")
        admin.send("SHUTDOWN", "NOSAVE", "FAILOVER")
        assert primary.process.wait(STOP_SECONDS_MAX) == 0
    wait_until(lambda: {"slave", "nofailover"} <= set(flags(replica, name).split(",")), 15, "the last packets of the old primary")


def test_a_primary_that_has_handed_over_redirects_while_it_saves(clusters):
    primary, replica = form(clusters, "s", ("--cluster-manual-failover-timeout", "60000"), replicas=[("s", 0)])
    fill(primary, 600)
    up_to_date(primary)
    assert ask(primary, "CONFIG", "SET", "rdb-key-save-delay", 1_000_000, "shutdown-on-sigterm", "save failover") == b"OK"
    moved = f"MOVED 0 {address(replica)}".encode()
    with primary.client() as writer, primary.client() as reader:
        reader.must("READONLY")
        primary.process.terminate()
        wait_until(lambda: "Saving the final RDB" in log_of(primary), 60, "the final snapshot")
        assert ask(replica, "SET", key_in(0), 1) == b"OK"
        assert ask(primary, "CLUSTER", "SLOTS")[0][2][1] == replica.port
        assert writer.call("SET", key_in(0), 2) == reader.call("GET", key_in(0)) == ask(primary, "GET", key_in(0)) == moved
        assert b"role:slave" in writer.call("INFO")
    kill(primary)


@pytest.mark.shards(4, 16)
def test_requests_in_flight_between_cores_are_redirected_when_the_final_save_begins(clusters):
    primary, replica = form(clusters, "s", ("--move-clients", "no"), replicas=[("s", 0)])
    assert ask(replica, "CONFIG", "SET", "save", "") == b"OK"
    Path(replica.dir, "dump.rdb").unlink(missing_ok=True)
    Path(replica.dir, "dump.rdb").mkdir()  # each save fails, so that the shutdown can be repeated
    done = []

    def read(slot):
        get, moved = ("GET", key_in(slot)), f"MOVED {slot} {address(primary)}".encode()
        with replica.client() as client:
            client.must("READONLY")
            while not done:
                assert client.call(*get) in (None, moved)

    with ThreadPoolExecutor(16) as pool:
        readers = [pool.submit(read, 3 * slot) for slot in range(16)]
        try:
            for _ in range(30):
                assert isinstance(ask(replica, "SHUTDOWN", "SAVE"), ErrorReply)
        finally:
            done.append(True)
    for reader in readers:
        reader.result()


def test_a_replica_whose_final_snapshot_fails_keeps_replicating(clusters):
    primary, replica = form(clusters, "s", replicas=[("s", 0)])
    snapshot = Path(replica.dir, "dump.rdb")
    snapshot.unlink(missing_ok=True)
    snapshot.mkdir()
    assert isinstance(ask(replica, "SHUTDOWN", "SAVE"), ErrorReply)
    assert ask(primary, "SET", "key", "value") == b"OK"
    with replica.client() as reader:
        reader.must("READONLY")
        wait_until(lambda: reader.call("GET", "key") == b"value", 30, "the write to arrive")
    snapshot.rmdir()
