"""A group recovers by itself from restarts that leave one complete copy."""

import pytest
from cluster_kit import ask, field, shut_down
from group_kit import formed, start_group, wipe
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
