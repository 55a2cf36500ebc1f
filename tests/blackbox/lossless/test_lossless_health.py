"""A lossless cluster keeps serving through planned stops, stalled and full disks, and the loss of a zone."""

import contextlib
import os
import resource
import socket
import subprocess

import pytest
from cluster_kit import ask, configure, field, is_primary, key_in, kill, log_of, node_id, shut_down, stalled_file
from history_kit import History
from lossless_kit import AOF, LOSSLESS, PATIENT, groups, in_sync, join, lossless_cluster, primary_first, status, wait_until_in_sync
from support import readable, wait_until

pytestmark = pytest.mark.shards(2, soak=(1, 4, "2-epoll"))

KEY = key_in(7)


def reply(node, *words):
    """None if the reply is held, or the connection is closed."""
    with contextlib.suppress(OSError), node.client(timeout=2) as client:
        return client.call(*words)
    return None


def wait_for_write(nodes):
    wait_until(lambda: any(reply(node, "SET", KEY, "new") == b"OK" for node in nodes), 30, "an acknowledged write")


def wait_for_health(node, health):
    wait_until(lambda: f"health:{health}".encode() in (reply(node, "CLUSTER", "INFO") or b""), 30, f"the health {health}")


def test_a_rolling_restart_needs_no_failure_detection(clusters):
    nodes = lossless_cluster(clusters, extra=("--save", "3600 1", "--cluster-manual-failover-timeout", "60000"))
    with History(nodes) as history:
        for at in (0, 1):
            node = primary_first(nodes)[at]
            name, others = node_id(node), [other for other in nodes if other is not node]
            shut_down(node)
            primary = primary_first(others)[0]
            assert f"Replica {name} is stopping" in primary.log_tail(200)
            history.advance()
            node.start()
            wait_until_in_sync(nodes)


def test_a_primary_is_replaced_before_its_final_snapshot(clusters):
    old, *others = primary_first(lossless_cluster(clusters, extra=("--save", "3600 1", "--cluster-node-timeout", "600000")))
    assert ask(old, "MSET", *(word for number in range(600) for word in (f"{{a}}{number}", number))) == b"OK"
    configure([old], "rdb-key-save-delay", 1_000_000)
    old.process.terminate()
    wait_for_write(others)
    assert old.alive()
    kill(old)


def test_a_raft_leader_with_a_stalled_disk_does_not_block_a_failover(clusters):
    nodes = lossless_cluster(clusters, 1, 4, ("--cluster-node-timeout", "600000"))
    leader = wait_until(lambda: next((node for node in nodes if status(node)["role"] == "leader"), None), 20, "a leader")
    configure([leader], "cluster-replica-no-failover", "yes")
    if is_primary(leader):
        assert ask(primary_first(nodes)[1], "CLUSTER", "FAILOVER", "FORCE") == b"OK"
        wait_until(lambda: not is_primary(leader), 20, "the failover")
        wait_until_in_sync(nodes)
    old, *others = primary_first(nodes)
    with stalled_file(leader, "nodes.conf.raft"):
        kill(old)
        wait_for_write(others)


def test_a_replica_that_cannot_save_its_promotion_gives_way(clusters):
    nodes = lossless_cluster(clusters)
    old, stalled, other = primary_first(nodes)
    epoch = groups(old)[0]["epoch"]
    with stalled_file(stalled, "nodes.conf.raft"):
        assert ask(stalled, "CLUSTER", "FAILOVER", "FORCE") == b"OK"
        wait_until(lambda: groups(old)[0]["epoch"] != epoch, 20, "the promotion")
        wait_for_write([old, other])
        assert status(other)["keepers_reachable"] == "2"
    wait_until_in_sync(nodes)


def test_a_reset_does_not_empty_a_replica_that_is_being_promoted(clusters):
    old, *replicas = primary_first(lossless_cluster(clusters, extra=("--cluster-node-timeout", "600000")))
    new = next(node for node in replicas if status(node)["role"] != "leader")
    assert ask(old, "SET", KEY, "kept") == b"OK"
    epoch = groups(old)[0]["epoch"]
    with new.client() as client:
        with stalled_file(new, "nodes.conf.raft"):
            client.must("CLUSTER", "FAILOVER", "FORCE")
            wait_until(lambda: groups(old)[0]["epoch"] != epoch, 20, "the promotion")
            client.send("CLUSTER", "RESET", "HARD")
            assert not readable(client, 0.1)
        assert b"containing keys" in client.read()[0].value()
    wait_until(lambda: reply(new, "GET", KEY) == b"kept", 20, "the value")


def test_a_primary_whose_commits_make_no_progress_gives_way_and_returns(clusters):
    nodes = lossless_cluster(clusters, extra=("--cluster-node-timeout", "8000"))
    old, *others = primary_first(nodes)
    assert ask(old, "SET", f"{{{KEY}}}old", "kept") == b"OK"
    with old.client() as client:
        client.must("DEBUG", "STALL-COMMITS")
        client.send("INCR", KEY)
        assert not readable(client, 0.2)
        wait_for_write(others)
    wait_until(lambda: "Node health changed: commits-stalled" in log_of(old), 10, "the cause in the log")
    wait_until_in_sync(nodes)
    wait_for_health(old, "ok")
    assert ask(primary_first(others)[0], "GET", f"{{{KEY}}}old") == b"kept"


def test_a_script_that_delays_commits_causes_no_failover(clusters):
    nodes = lossless_cluster(clusters, extra=("--cluster-node-timeout", "8000", "--busy-reply-threshold", "100"))
    primary = primary_first(nodes)[0]
    script = """redis.call('incr', KEYS[1])
                local from = redis.call('time')[1]
                while redis.call('time')[1] - from < 11 do end
                return redis.call('incr', KEYS[1])"""
    assert ask(primary, "EVAL", script, 1, KEY) == 2
    assert is_primary(primary) and "commits-stalled" not in log_of(primary)


def test_a_slow_aof_causes_no_failover_but_a_stalled_one_does(clusters):
    nodes = lossless_cluster(clusters, extra=AOF)
    old, *others = primary_first(nodes)
    with old.client() as client:
        client.must("DEBUG", "AOF-FLUSH-SLEEP", 200_000)
        for _ in range(5):
            client.must("INCR", KEY)
        assert (is_primary(old), status(old)["health"]) == (True, "ok")
        client.send("DEBUG", "AOF-FLUSH-SLEEP", 600_000_000)  # its reply may wait for the disk too
        client.send("INCR", KEY)
        wait_for_write(others)
    kill(old)


@pytest.mark.parametrize("fsync", ["everysec", "always"])
@pytest.mark.parametrize("role", ["primary", "replica"])
def test_a_node_with_a_full_disk_gives_way_and_returns(clusters, role, fsync):
    nodes = lossless_cluster(clusters, extra=(*AOF, "--appendfsync", fsync))
    others = primary_first(nodes)
    primary, full = others[0], others.pop(role == "replica")
    name, limits = node_id(full), resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.prlimit(full.pid, resource.RLIMIT_FSIZE, (100_000, limits[1]))
    with primary.client() as client:
        client.send("SET", KEY, "x" * 200_000)
        wait_for_health(full, "disk-error")
        wait_for_write(others)
        assert name not in in_sync(primary_first(others)[0])
    resource.prlimit(full.pid, resource.RLIMIT_FSIZE, limits)
    wait_for_health(full, "ok")
    wait_until_in_sync(nodes)
    with full.client() as client:
        assert client.pipeline([("READONLY",), ("GET", KEY)])[1] == b"new"


@pytest.mark.shards(1)
@pytest.mark.parametrize("fault", ["disk-error", "disk-stalled"])
def test_a_node_whose_disk_has_failed_reports_that_and_redirects_its_clients(clusters, fault):
    old, *others = primary_first(lossless_cluster(clusters, extra=(*AOF, "--appendfsync", "always")))
    with old.client() as client:
        if fault == "disk-error":
            resource.prlimit(old.pid, resource.RLIMIT_FSIZE, (100_000, 100_000))
        else:
            client.must("DEBUG", "AOF-FLUSH-SLEEP", 200_000)
            client.must("SET", KEY, "starts the writer thread")
            client.send("DEBUG", "AOF-FLUSH-SLEEP", 600_000_000)  # its reply may wait for the disk too
        client.send("SET", KEY, "x" * 200_000)
        wait_for_health(old, fault)
        wait_for_write(others)
    for request in [("GET", KEY), ("DEL", KEY)]:
        wait_until(lambda request=request: (reply(old, *request) or b"").startswith(b"MOVED"), 20, f"the redirection of {request}")
    assert ask(old, "CLUSTER", "SLOTS")[0][2][1] == primary_first(others)[0].port
    kill(old)


def test_appendfsync_always_acknowledges_a_write_only_when_there_is_space(clusters):
    [node] = lossless_cluster(clusters, 1, 0, (*AOF, "--appendfsync", "always"))
    limits = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.prlimit(node.pid, resource.RLIMIT_FSIZE, (100_000, limits[1]))
    with node.client() as client:
        client.send("APPEND", KEY, "x" * 200_000)
        wait_for_health(node, "disk-error")
        assert not readable(client)
        resource.prlimit(node.pid, resource.RLIMIT_FSIZE, limits)
        assert client.read()[0].value() == 200_000
    kill(node)
    node.start()
    wait_until(lambda: reply(node, "STRLEN", KEY) == 200_000, 20, "the value")


@pytest.mark.root
def test_runbook_full_disk(clusters, scratch):
    """All nodes share one disk. Reads and failovers continue while it is full."""
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=8m", "tmpfs", scratch], check=True)
    try:
        for name in "abc":
            (scratch / name).mkdir()
        nodes = [clusters.node(extra=(*LOSSLESS, *PATIENT, *AOF, "--dir", str(scratch / name))) for name in "abc"]
        join(nodes, 1)
        wait_until_in_sync(nodes)
        old, *others = primary_first(nodes)
        assert ask(old, "SET", "kept", "value") == b"OK"
        with open(scratch / "filler", "wb", buffering=0) as filler:
            filler.write(bytes(8 << 20))
        kill(old)
        wait_until(lambda: any(reply(node, "GET", "kept") == b"value" for node in others), 30, "a failover")
        primary = primary_first(others)[0]
        reply(primary, "SET", KEY, "x" * 200_000)
        wait_for_health(primary, "disk-error")
        assert ask(primary, "SET", "refused", 1).startswith(b"MISCONF")
        assert ask(primary, "GET", "kept") == b"value"
        (scratch / "filler").unlink()
        wait_for_write(others)
        old.start()
        wait_until_in_sync(nodes)
    finally:
        subprocess.run(["umount", "--lazy", scratch], check=True)


def test_runbook_lose_a_zone(clusters):
    nodes = lossless_cluster(clusters, 1, 6)
    assert status(nodes[0])["survives_host_loss"] == "0" and "survives_zone_loss" not in status(nodes[0])
    nodes.sort(key=lambda node: (not is_primary(node), status(node)["role"] == "none"))
    lost, rest = nodes[:3], nodes[3:]  # the primary, and most keepers
    configure(nodes, "availability-zone", "a")
    wait_until(lambda: status(nodes[0]).get("survives_zone_loss") == "0", 20, "the warning")
    configure(rest[:2], "availability-zone", "b")
    configure(rest[2:], "availability-zone", "c")
    wait_until(lambda: all((one["survives_zone_loss"], one["keepers"]) == ("1", "5") for one in map(status, nodes)), 30, "keepers in all zones")
    wait_until_in_sync(nodes)
    with History(nodes) as history:
        for node in lost:
            kill(node)
        history.advance()
        for node in lost:
            node.command += ["--availability-zone", "a"]
            node.start()
        wait_until_in_sync(nodes)
        wait_until(lambda: status(rest[0])["survives_zone_loss"] == "1", 30, "full protection")


def test_a_keeper_that_was_reset_is_not_reachable(clusters):
    primary, replica, _ = primary_first(lossless_cluster(clusters, extra=("--cluster-node-timeout", "600000")))
    assert ask(replica, "CLUSTER", "RESET") == b"OK"
    wait_until(lambda: status(primary)["keepers_reachable"] == "2", 30, "the keeper to be missed")


def test_a_primary_whose_disk_tier_stalls_hands_over(clusters, scratch):
    tier = ("--tier-dir", str(scratch), "--tier-max-size", "32mb", "--tier-stress", "yes")
    old, *others = primary_first(lossless_cluster(clusters, extra=tier))
    for name in (KEY, *(f"{{{KEY}}}{number}" for number in range(30))):  # the later values push the first out of the write buffer
        assert ask(old, "SET", name, os.urandom(100_000)) == b"OK"
    wait_until(lambda: field(old, "tier_disk_written_bytes", ("INFO", "tiering")) > 2_000_000, 30, "values on disk")
    assert ask(old, "CONFIG", "SET", "tier-read-delay", 10_000_000, "cluster-lossless-timeout", 500, "cluster-node-timeout", 4000) == b"OK"
    with old.client() as client:
        client.send("GET", KEY)
        wait_until(lambda: any(map(is_primary, others)), 30, "a handover")
    kill(old)


def test_a_primary_without_a_majority_frees_the_clients_that_have_gone(clusters):
    primary, first, second = primary_first(lossless_cluster(clusters, extra=("--cluster-node-timeout", "600000")))
    with first.suspended(), second.suspended():
        for request in (("INCR", KEY), ("GET", KEY), ("EVAL", "return redis.call('INCR', KEYS[1])", 1, KEY)):
            with primary.client() as client:
                client.send(*request)
                client.socket.shutdown(socket.SHUT_WR)
                assert client.socket.recv(1) == b""
    wait_until(lambda: field(primary, "connected_clients") == 1, 20, "the clients to be freed")
