"""The safety copy and the refusal of reads before the first sync, on a cluster replica."""

import migration_kit as kit
import pytest
from cluster_kit import ask, field, has_data, kill, node_id
from support import wait_until

SNAPSHOTS = ("--save", "3600 1", "--appendonly", "no")


def test_a_replica_that_may_not_take_over_keeps_a_copy(clusters):
    primary, _, replica = kit.form(clusters, "ss", SNAPSHOTS, [("s", 0)])
    ask(replica, "CONFIG", "SET", "cluster-replica-no-failover", "yes")
    kit.fill(primary)
    wait_until(lambda: kit.stored(replica) == 500, 10, "the keys")
    kill(primary)
    primary.start()
    wait_until(lambda: has_data(replica) and kit.stored(replica) == 0, 30, "the full sync")
    assert field(replica, "replica_safety_copy") == 1


@pytest.mark.parametrize("old_keys", [0, 1])
def test_reads_are_refused_until_the_sync_with_another_primary(clusters, old_keys):
    primary, old_primary, replica = kit.form(clusters, "ss", SNAPSHOTS, [("s", 1)])
    if old_keys:
        kit.fill(old_primary, old_keys, [kit.OTHER])
        wait_until(lambda: kit.stored(replica) == old_keys, 10, "the key")
    ask(primary, "CONFIG", "SET", "repl-diskless-sync-delay", 3600)
    ask(primary, "SET", kit.key(0), 1)
    assert ask(replica, "CLUSTER", "REPLICATE", node_id(primary)) == b"OK"
    with replica.client() as client:
        assert client.call("GET", kit.key(0)).startswith(b"MOVED")
        client.must("READONLY")
        assert client.call("GET", kit.key(0)).startswith(b"MASTERDOWN")
        ask(primary, "CONFIG", "SET", "repl-diskless-sync-delay", 0)
        wait_until(lambda: client.call("GET", kit.key(0)) == b"1", 20, "the sync")
