"""The cluster view, the banner and the metrics of one node report what happens on the others."""

import json

from cluster_kit import DEBUG, address, ask, configure, detect_failures, key_in, kill, node_id, shut_down
from lossless_kit import AOF, LOSSLESS, PATIENT, delete_data, wait_until_in_sync
from migration_kit import VALKEY, prevent_pause, start_and_hold
from rebalance_kit import ON, Counters
from support import wait_until
from web_kit import ClusterSite


def view(site, user=None):
    return json.loads(site.get("/cluster", user=user)[2])


def row(site, node):
    return wait_until(lambda: [one for one in view(site)["nodes"] if one["address"] == address(node)], 20, "the node")[0]


def test_the_load_and_the_failure_of_another_groups_replica_are_reported(clusters):
    site = ClusterSite(clusters, "ssss", 2)
    *alive, replica = site.nodes
    ask(alive[1], "SET", key_in(16000), 1)
    wait_until(lambda: row(site, replica)["lag"] == 0 and (row(site, replica)["resources"] or {}).get("keys") == 1, 20, "the replica's summary")
    assert row(site, replica)["primary"] == node_id(alive[1]) and row(site, alive[1])["slots"] == [[8192, 16383]]
    site.wait_for_no_problems()
    with replica.suspended():
        ask(alive[1], "SET", key_in(16000), "x" * 5000)
        wait_until(lambda: int(site.metrics()["slotwise_cluster_replica_lag_max_bytes"]) > 5000, 20, "the lag")
    kill(replica)
    detect_failures(alive)
    site.wait_for_problem("warning", rf"Node {address(replica)} has failed.*without a healthy replica: 1 of 2 \({address(alive[1])}\)")
    ask(site.server, "ACL", "SETUSER", "viewer", "on", ">p", "+info")
    [restricted] = site.problems("viewer:p")
    assert "has failed" in restricted and "127.0.0.1" not in restricted, "addresses need the permission for CLUSTER NODES"
    assert ">## Cluster in the default mode" in site.get("/runbook")[2]
    assert row(site, alive[1])["lacks_replica"] and row(site, replica)["resources"] is None
    replica.start()
    site.wait_for_no_problems()


def test_a_dead_primary_is_named_before_the_node_timeout_and_its_replica_is_not(clusters):
    site = ClusterSite(clusters, "ssss", 2)
    _, primary, _, replica = site.nodes
    site.wait_for_no_problems()
    configure(site.nodes, "cluster-node-timeout", 120_000)
    kill(primary)
    wait_until(lambda: row(site, replica)["health"] == "syncing", 20, "the replica to report its lost link")
    site.wait_for_problem("warning", rf"^Node {address(primary)} is not responding\. Requests for 8192 slots may fail")
    assert not any(address(replica) in text or "cannot fail over" in text for text in site.problems())
    assert row(site, primary)["resources"] is None and "cluster forget" in site.get("/runbook")[2]


def test_migrations_of_both_kinds_between_other_nodes_are_listed_once(clusters):
    site = ClusterSite(clusters, "sssr", 4, *DEBUG, index=2)
    source, target, _, redis = site.nodes
    ends = {"source": node_id(source), "target": node_id(target)}
    assert ask(target, "CLUSTER", "SETSLOT", 777, "IMPORTING", ends["source"]) == b"OK"
    assert ask(source, "CLUSTER", "SETSLOT", 777, "MIGRATING", ends["target"]) == b"OK"
    site.wait_for_problem("warning", "Slot 777 is open.*--cluster fix")
    assert view(site)["open_slots"] == [{"slots": [[777, 777]], **ends}]
    for node in (source, target):
        ask(node, "CLUSTER", "SETSLOT", 777, "STABLE")
    site.wait_for_no_problems()
    assert (row(site, redis)["health"], row(site, redis)["resources"], view(site)["rebalance"]) == ("ok", None, None)

    start_and_hold(VALKEY, source, target)
    [job] = wait_until(lambda: view(site)["jobs"], 20, "the job")
    assert job.items() >= {"slots": [[0, 49], [300, 300]], **ends}.items()
    assert site.metrics()["slotwise_cluster_atomic_migrations"] == "1"
    ask(site.server, "ACL", "SETUSER", "viewer", "on", ">p", "+info", "+cluster|nodes")
    assert view(site, "viewer:p")["jobs"] == []
    prevent_pause(source, False)
    wait_until(lambda: not view(site)["jobs"], 20, "the job to end")


def test_the_hot_key_needs_the_permission_for_key_names(clusters):
    site = ClusterSite(clusters, "sss", 3, *ON)
    configure(site.nodes, "cluster-rebalance-cpu-threshold", 0)
    ask(site.server, "ACL", "SETUSER", "viewer", "on", ">p", "+info", "+cluster|nodes")
    with Counters(site.nodes, [77]):
        site.wait_for_problem("notice", "Slot 77 is too hot")
        wait_until(lambda: view(site)["rebalance"]["hot_key"] == key_in(77), 30, "the hot key")
        assert key_in(77) not in f"{view(site, 'viewer:p')} {site.problems()} {site.metrics()}"
    assert ask(site.server, "ACL", "LOG") == []


def test_the_banner_names_the_best_copy_of_a_group_that_is_down(clusters):
    site = ClusterSite(clusters, "ssss", 3, *LOSSLESS, *PATIENT, *AOF)
    primary, *_, replica = site.nodes
    wait_until_in_sync(site.nodes)
    assert ask(primary, "SET", key_in(0), 1) == b"OK"
    shut_down(replica)
    assert ask(primary, "SET", key_in(0), 2) == b"OK"
    shut_down(primary)
    delete_data(primary)
    for best in (primary, replica):
        best.start()
        site.wait_for_problem("critical", rf"best reachable copy of this group's data is on \D*({address(best)}|{node_id(best)}).*TAKEOVER")
    assert ask(replica, "CLUSTER", "FAILOVER", "TAKEOVER") == b"OK"
    wait_until(lambda: not any("best reachable copy" in text for text in site.problems()), 20, "the line to disappear")


def test_the_banner_names_the_best_copy_in_the_default_mode(clusters):
    site = ClusterSite(clusters, "sss", 1, *AOF, index=1)
    primary, stale, best = site.nodes
    for value, replica in enumerate((stale, best)):
        with primary.client() as client:
            client.must("SET", "key", str(value) * 5000)
            assert client.call("WAIT", 2 - value, 0) == 2 - value
        shut_down(replica)
    kill(primary)
    for replica in (stale, best):
        replica.start()
        detect_failures([replica])
        site.wait_for_problem("critical", rf"best reachable copy of the data of {address(primary)} is on {address(replica)}")
    assert ask(best, "CLUSTER", "FAILOVER", "TAKEOVER") == b"OK"
    wait_until(lambda: not any("best reachable copy" in text for text in site.problems()), 20, "the line to disappear")


def test_a_primary_without_its_data_names_the_best_copy_while_it_waits_for_a_replica(clusters):
    site = ClusterSite(clusters, "sss", 1, *AOF, "--cluster-node-timeout", "600000")
    primary, replica, _ = site.nodes
    with primary.client() as client:
        client.must("SET", "key", 1)
        assert client.call("WAIT", 2, 0) == 2
    for node in site.nodes:
        shut_down(node)
    delete_data(primary)
    replica.start()
    primary.start()
    site.wait_for_problem("critical", rf"best reachable copy of the data of {address(primary)} is on {address(replica)}")
