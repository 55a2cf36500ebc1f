"""In the default mode, a target takes slots only when the replicas that could replace it have their keys."""

import pytest
from cluster_kit import ask, configure, flags, has_data, is_ok, is_primary, kill, log_of, node_id, stop_detecting_failures
from migration_kit import REDIS, VALKEY, assert_serves, fill, finish, form, jobs, key, start, stored
from support import wait_until

pytestmark = pytest.mark.shards(2)


def disconnect(primary, replica):
    """The replica stays on the cluster bus."""
    configure([replica], "masterauth", "wrong")
    assert ask(primary, "CLIENT", "KILL", "TYPE", "replica") == 1


def start_and_wait_for_replica(dialect, source, target):
    start(dialect, source, target)
    wait_until(lambda: "A slot import waits for replicas" in log_of(target), 30, "the import to wait")


def test_a_failover_of_the_target_loses_no_key_that_its_replica_lacks(clusters):
    source, target, replica = form(clusters, "ss", replicas=[("s", 1)])
    data = fill(source)
    disconnect(target, replica)
    start_and_wait_for_replica(REDIS, source, target)
    assert ask(source, "SET", key(0, "written meanwhile"), 1) == b"OK"
    kill(target)
    assert ask(replica, "CLUSTER", "FAILOVER", "TAKEOVER") == b"OK"
    wait_until(lambda: is_primary(replica) and is_ok(source), 20, "the failover")
    assert_serves(source, data)


@pytest.mark.parametrize("dialect", [REDIS, VALKEY])
def test_an_import_outlasts_the_replication_timeout_and_ends_when_the_replica_has_the_keys(clusters, dialect):
    source, target, replica = form(clusters, "ss", replicas=[("s", 1)])
    data = fill(source)
    disconnect(target, replica)
    configure([source, target], "repl-timeout", 4)
    start_and_wait_for_replica(dialect, source, target)
    configure([source, target], "repl-timeout", 60)
    configure([replica], "masterauth", "")
    finish(dialect, source, target)
    assert has_data(replica) and stored(replica) == len(data)
    assert jobs(REDIS, target)[0]["retries"] == 0


@pytest.mark.parametrize("reason", ["failed", "no-failover", "outdated"])
def test_an_import_does_not_wait_for_a_replica_that_cannot_be_elected(clusters, reason):
    source, target, replica = form(clusters, "ss", replicas=[("s", 1)])
    data, name = fill(source), node_id(replica)
    disconnect(target, replica)
    if reason == "no-failover":
        configure([replica], "cluster-replica-no-failover", "yes")
    else:
        configure([source, target, replica], "cluster-node-timeout", 3000)
    if reason == "failed":
        configure([target], "cluster-replica-validity-factor", 0)
        kill(replica)
        wait_until(lambda: "fail" in flags(target, name).split(","), 30, "the failure to be detected")
        stop_detecting_failures([source, target])
        wait_until(lambda: is_ok(source) and is_ok(target), 20, "a cluster that works")
    if reason == "outdated":
        configure([target, replica], "cluster-replica-validity-factor", 1)
        configure([target, replica], "repl-ping-replica-period", 1)
    start(REDIS, source, target)
    wait_until(lambda: jobs(REDIS, target)[0]["state"] == "completed" and is_ok(target), 60, "the handoff")
    assert stored(target) == len(data)
