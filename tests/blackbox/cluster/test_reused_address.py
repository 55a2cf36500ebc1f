"""Another server answers at the address of a primary. The replica keeps its data and takes over."""

import shutil
from pathlib import Path

import pytest
from cluster_kit import ask, configure, detect_failures, field, has_data, is_primary, kill, log_of, up_to_date
from migration_kit import fill, form
from support import wait_until

pytestmark = pytest.mark.shards(2)


@pytest.mark.parametrize("kinds, is_node", [("sss", "yes"), ("sss", "no"), ("rrr", "yes")])
def test_a_primary_that_returns_with_an_empty_volume_is_replaced(clusters, kinds, is_node):
    primary, *voters, replica = form(clusters, kinds, replicas=[("s", 0)])
    data = fill(primary, 50)
    up_to_date(primary)
    kill(primary)
    shutil.rmtree(primary.dir)
    Path(primary.dir).mkdir()
    primary.command += ("--cluster-enabled", is_node)
    primary.start()
    wait_until(lambda: "Refusing to sync" in log_of(replica) or is_primary(replica), 30, "the replica to reach the stranger")
    detect_failures([*voters, replica], replica)
    wait_until(lambda: is_primary(replica), 60, "a failover")
    assert ask(replica, "DBSIZE") == len(data) and field(primary, "sync_full") == 0


@pytest.mark.parametrize("kind", "sv")
def test_a_replica_needs_no_permission_to_identify_its_primary(clusters, kind):
    primary, replica = form(clusters, kind, replicas=[("s", 0)])
    assert ask(primary, "ACL", "SETUSER", "replica", "on", ">secret", "+psync", "+replconf", "+ping") == b"OK"
    configure([replica], "masteruser", "replica")
    configure([replica], "masterauth", "secret")
    assert ask(primary, "CLIENT", "KILL", "TYPE", "replica") == 1
    assert ask(primary, "SET", "key", 1) == b"OK"
    wait_until(lambda: has_data(replica) and ask(replica, "DBSIZE") == 1, 30, "replication to resume")
