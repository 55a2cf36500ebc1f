"""After a crash of all members, one whose AOF has lost the last acknowledged write does not replace the others' data.

The watermarks trail the AOFs, so they cannot show that loss. The tests put them back to their state before the write.
"""

import shutil
import threading
from pathlib import Path

import pytest
from cluster_kit import ask, field, kill, log_of, shut_down
from group_kit import NAME, ask_again, ask_sentinel, formed, members
from lossless_kit import AOF, lossless_cluster, primary_first, wait_for_reply
from support import wait_until

pytestmark = pytest.mark.shards(1)

WATERMARK = "nodes.conf.watermark"


def wait_for_rewrite(server):
    wait_until(lambda: not field(server, "aof_rewrite_in_progress") + field(server, "aof_rewrite_scheduled"), 30, "the AOF rewrite")


def wait_for_watermarks(group):
    """Waits until every member maintains its watermark, which it does once its AOF counts as complete."""
    def wait_for_change(paths):
        before = [path.read_bytes() for path in paths]
        wait_until(lambda: ask(group[0], "INCR", "{key}counter") and all(
            path.read_bytes() != content for path, content in zip(paths, before, strict=True)), 30, "new watermarks")

    for one in group:
        wait_for_rewrite(one)
    watermarks = [Path(one.dir, WATERMARK) for one in group]
    wait_until(lambda: all(path.exists() for path in watermarks), 30, "the watermarks")
    wait_for_change(watermarks)


def crash_and_lose_last_write(group, victim, scratch):
    """Kills a group, whose primary is first, right after a write. The AOF of `victim` loses that write."""
    wait_for_watermarks(group)
    assert ask(group[0], "SET", "key", "first") == b"OK"
    aof = Path(victim.dir, "appendonlydir")
    watermarks = {path: path.read_bytes() for path in (Path(one.dir, WATERMARK) for one in group)}
    with victim.suspended():
        shutil.copytree(aof, scratch / "aof")
    assert ask(group[0], "SET", "key", "last") == b"OK"
    for one in group:
        one.suspend()
    for one in group:
        kill(one)
    shutil.rmtree(aof)
    shutil.copytree(scratch / "aof", aof)
    for path, content in watermarks.items():
        path.write_bytes(content)


def start_members(servers, shard_counts, *extra):
    group = members(servers, *AOF, *extra)
    for one, count in zip(group, shard_counts, strict=True):
        one.command += ["--shards", str(count)]
    return formed([one.start() for one in group])


def assert_claims_all_writes(server):
    assert "no longer in sync" not in log_of(server), "only the comparison can reveal the loss"


@pytest.mark.parametrize("shard_counts, fsync, rewrites", [
    ((1, 1, 1), "everysec", False), ((16, 16, 16), "always", False), ((1, 4, 16), "everysec", True), ((1, 1, 2), "always", True),
])
def test_a_primary_that_has_lost_its_last_append_is_not_promoted(servers, scratch, shard_counts, fsync, rewrites):
    primary, *_ = group = start_members(servers, shard_counts, "--appendfsync", fsync)
    assert ask(primary, "MSET", *(word for number in range(500) for word in (number, number))) == b"OK"
    for one in group if rewrites else []:
        wait_for_rewrite(one)
        ask(one, "BGREWRITEAOF")
    crash_and_lose_last_write(group, primary, scratch)
    for one in group:
        one.start()
    assert_claims_all_writes(primary)
    assert ask_again(formed(group)[0], "GET", "key") == b"last"


@pytest.mark.parametrize("shard_counts", [(1, 1, 1), (16, 2, 1)])
def test_a_replica_that_has_lost_its_last_append_yields_to_the_other(servers, scratch, shard_counts):
    _, victim, intact = group = start_members(servers, shard_counts)
    crash_and_lose_last_write(group, victim, scratch)
    victim.start()
    intact.start()
    assert_claims_all_writes(victim)
    assert formed([victim, intact])[0] is intact
    assert ask_again(intact, "GET", "key") == b"last"


def test_a_member_waits_for_those_that_are_still_loading(servers):
    group = members(servers, "--save", "3600 1", "--min-replicas-to-write", "2")
    primary, *replicas = group = formed([one.start() for one in group])
    assert ask(primary, "MSET", *(word for number in range(100) for word in (number, number))) == b"OK"
    for one in [*replicas, primary]:
        shut_down(one)
    slow = replicas[0]
    slow.command += ["--key-load-delay", "200000"]
    starting = threading.Thread(target=slow.start)  # it returns when the load is over
    starting.start()
    try:
        primary.start()
        replicas[1].start()
        wait_until(lambda: "is still loading its data" in log_of(primary), 30, "the primary to wait")
        assert b"still loading" in ask_sentinel(slow, "FAILOVER", NAME, "TAKEOVER")
        wait_until(lambda: "Requesting promotion" in "".join(map(log_of, group)), 60, "a promotion")
        assert "DB loaded from disk" in log_of(slow)
    finally:
        starting.join()
    assert ask_again(formed(group)[0], "DBSIZE") == 100


@pytest.mark.shards(2)
def test_a_lossless_cluster_compares_what_its_nodes_have_loaded(clusters, scratch):
    primary, *replicas = nodes = primary_first(lossless_cluster(clusters, extra=AOF))
    crash_and_lose_last_write(nodes, primary, scratch)
    for node in nodes:
        node.start()
    assert_claims_all_writes(primary)
    wait_until(lambda: ask(primary, "ROLE")[0] == b"slave", 30, "the primary to yield")
    wait_for_reply(primary_first(replicas)[0], ("GET", "key"), b"last")
