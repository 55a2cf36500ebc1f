"""A group recovers by itself from restarts that leave one complete copy."""

from pathlib import Path

import pytest
from cluster_kit import ask, field, kill, shut_down
from group_kit import NAME, ask_sentinel, formed, start_group, state, wipe
from support import wait_until

pytestmark = pytest.mark.shards(1)


def test_a_restarted_replica_does_not_wait_for_a_primary_that_has_returned_empty(servers):
    primary, replica, outdated = group = start_group(servers, "--min-replicas-to-write", "1")
    shut_down(outdated)
    rewrites = ("aof_rewrite_in_progress", "aof_rewrite_scheduled")
    wait_until(lambda: not any(field(replica, name) for name in rewrites), 20, "the AOF after the full sync")
    assert ask(primary, "SET", "kept", 1) == b"OK"
    wipe(primary)
    shut_down(replica)
    for one in group:
        one.start()
    assert ask(formed(group)[0], "INCR", "kept") == 2


@pytest.mark.shards(4)
def test_a_replica_that_restarts_without_the_address_of_its_primary_can_take_over(servers):
    primary, survivor, other = group = start_group(servers)
    ask(primary, "SET", "kept", 1)
    for one in group:
        one.suspend()
    kill(other)
    wipe(primary)
    primary.start()
    survivor.resume()
    wait_until(lambda: "noaddr" in Path(survivor.dir, "nodes.conf").read_text(), 20, "the address to be dropped")
    kill(survivor)
    survivor.start()
    connections = [survivor.client() for _ in range(8)]  # on all cores
    assert all(one.call("GET", "kept").startswith(b"MASTERDOWN") for one in connections)
    assert ask_sentinel(survivor, "FAILOVER", NAME, "TAKEOVER") == b"OK"
    formed([survivor, primary])
    assert [one.call("INCR", "kept") for one in connections] == list(range(2, 10))


def test_info_shows_at_once_that_a_member_has_left_the_in_sync_set(servers):
    primary, replica, _ = start_group(servers)
    replica.suspend()
    with primary.client() as client:
        assert client.call("SET", "key", 1) == b"OK"  # acknowledged only after the removal
        assert client.call("ROLE")[0] == b"master"  # answered only after the control core has finished the removal
    [line] = (line for name, line in state(primary).items() if name.startswith("member") and f"port={replica.port}," in line)
    assert "in_sync=0" in line
