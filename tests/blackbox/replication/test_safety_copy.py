"""A replica keeps its data in a safety copy before a full sync from a primary that has lost data, and at no other time."""

import json
import shutil
import signal
import subprocess
import urllib.request
from pathlib import Path

import pytest
from replication_kit import wait_same_offset
from support import WAIT_SECONDS_MIN, default_slotwise, wait_until

SNAPSHOTS = ("--save", "3600 1", "--appendonly", "no")
AOF = ("--save", "", "--appendonly", "yes")
BOTH = ("--save", "3600 1", "--appendonly", "yes")
PRIMARIES = ["s2", "r8", "v"]


def write(node, prefix, count, value="paid"):
    node.must("MSET", *(word for number in range(count) for word in (f"{prefix}:{number}", value)))


def follower(topology, primary, *options, kind="s3"):
    replica = topology.node(kind, "--replicaof", "127.0.0.1", str(primary.port), *options)
    replica.wait_up()
    return replica


def filled_pair(topology, primary_options=SNAPSHOTS, replica_options=SNAPSHOTS, kind="s2"):
    """The replica has 1,000 keys that are in none of its snapshots."""
    primary = topology.node(kind, *primary_options)
    replica = follower(topology, primary, *replica_options)
    write(primary, "order", 1000)
    synced(primary, replica)
    return primary, replica


def synced(primary, *replicas):
    def has_history(replica):
        return replica.info()["master_replid"] == primary.info()["master_replid"]

    for replica in replicas:
        wait_until(lambda replica=replica: replica.link_up() and has_history(replica), 20, "the sync")
    wait_same_offset(primary, *replicas)


def lose_files(node):
    node.end(signal.SIGKILL)
    shutil.rmtree(Path(node.server.dir, "appendonlydir"), ignore_errors=True)
    Path(node.server.dir, "dump.rdb").unlink(missing_ok=True)


def copy_of(replica):
    return Path(replica.must("CONFIG", "GET", "dir")[1].decode(), "dump.rdb.before-sync")


def report(replica):
    info = replica.info()
    return int(info["replica_safety_copy"]), int(info["replica_safety_copy_failed"])


def assert_no_copy(*replicas):
    for replica in replicas:
        assert report(replica) == (0, 0) and not copy_of(replica).exists()


def loaded(topology, replica):
    """A server with the data of the replica's safety copy."""
    assert report(replica)[0] == 1
    assert [path.name for path in copy_of(replica).parent.glob("*before-sync*")] == ["dump.rdb.before-sync"]
    node = topology.node("s1", *SNAPSHOTS)
    node.end(signal.SIGKILL)
    shutil.copy(copy_of(replica), Path(node.server.dir, "dump.rdb"))
    return node.start()


@pytest.mark.parametrize("options", [SNAPSHOTS, AOF, BOTH, (*SNAPSHOTS, "--repl-diskless-load", "swapdb"),
                                     (*AOF, "--repl-diskless-load", "flush-before-load", "--snapshot-files", "per-shard")])
def test_the_copy_has_what_was_in_memory(topology, options):
    primary, replica = filled_pair(topology, replica_options=options)
    primary.end(signal.SIGKILL)
    synced(primary.start(), replica)
    assert replica.must("DBSIZE") == 0
    assert loaded(topology, replica).must("DBSIZE") == 1000


@pytest.mark.parametrize("options", [SNAPSHOTS, AOF])
def test_the_steps_of_the_runbook_restore_it(topology, options):
    primary, replica = filled_pair(topology, options, options)
    lose_files(primary)
    synced(primary.start(), replica)
    write(primary, "since", 5)
    primary.end()
    tool = Path(default_slotwise()).with_name("slotwise-dump")
    subprocess.run([tool, "restore", replica.info()["replica_safety_copy_file"], primary.server.dir, "--force"], check=True)
    synced(primary.start(), replica)
    assert (primary.must("DBSIZE"), replica.must("GET", "order:999")) == (1000, b"paid")
    copy_of(replica).unlink()
    wait_until(lambda: report(replica) == (0, 0), 10, "the report to end")


def test_the_report_lasts_until_the_copy_is_deleted(topology, port):
    def get(path):
        return urllib.request.build_opener(urllib.request.ProxyHandler({})).open(f"http://127.0.0.1:{port}{path}", timeout=WAIT_SECONDS_MIN)

    def has_banner():
        with get("/events") as events:
            return "safety copy" in str(json.loads(events.readline().removeprefix(b"data: "))["problems"])

    primary, replica = filled_pair(topology, replica_options=(*SNAPSHOTS, "--http-port", str(port)))
    primary.end(signal.SIGKILL)
    synced(primary.start(), replica)
    replica.logged("is kept in the safety copy")
    replica.end()
    synced(primary, replica.start())
    wait_until(has_banner, 10, "the banner")
    with get("/metrics") as metrics:
        assert b"\nslotwise_replica_safety_copy 1\n" in metrics.read()
    replica.must("REPLICAOF", "NO", "ONE")
    assert report(replica) == (1, 0)
    copy_of(replica).unlink()
    wait_until(lambda: "replica_safety_copy" not in replica.info() and not has_banner(), 10, "the report to end")


@pytest.mark.parametrize("kind", PRIMARIES)
@pytest.mark.parametrize("options", [SNAPSHOTS, AOF])
def test_new_writes_do_not_hide_an_empty_return(topology, kind, options):
    primary, replica = filled_pair(topology, options, kind=kind)
    replica.stop_running()
    lose_files(primary)
    write(primary.start(), "order", 3000, "new")
    replica.go_on()
    synced(primary, replica)
    assert loaded(topology, replica).must("GET", "order:0") == b"paid"


@pytest.mark.parametrize("kind", PRIMARIES)
def test_an_older_snapshot_with_the_same_keys_is_a_loss(topology, kind):
    primary, replica = filled_pair(topology, kind=kind)
    primary.must("SAVE")
    primary.must("SET", "order:0", "shipped")
    synced(primary, replica)
    primary.end(signal.SIGKILL)
    synced(primary.start(), replica)
    assert loaded(topology, replica).must("GET", "order:0") == b"shipped"


@pytest.mark.parametrize("kind", PRIMARIES)
def test_a_snapshot_that_lacks_only_pings_is_no_loss(topology, kind):
    def await_ping():
        offset = replica.info()["master_repl_offset"]
        wait_until(lambda: replica.info()["master_repl_offset"] != offset, 10, "a PING")

    primary, replica = filled_pair(topology, kind=kind)
    await_ping()
    await_ping()
    primary.must("SAVE")
    await_ping()
    primary.end(signal.SIGKILL)
    synced(primary.start(), replica)
    assert primary.syncs()[0] == 1
    assert_no_copy(replica)


@pytest.mark.parametrize("kind", PRIMARIES)
@pytest.mark.parametrize("how", [signal.SIGTERM, signal.SIGKILL])
def test_a_restart_from_the_aof_is_no_loss(topology, kind, how):
    primary, replica = filled_pair(topology, AOF, kind=kind)
    replica.stop_running()
    primary.end(how)
    write(primary.start(), "order", 10, "shipped")
    if kind == "s2":
        primary.must("DEL", "order:500")
    replica.go_on()
    synced(primary, replica)
    assert_no_copy(replica)


def test_an_older_aof_is_a_loss(topology, scratch):
    primary, replica = filled_pair(topology, AOF)
    directory = Path(primary.server.dir, "appendonlydir")
    primary.end()
    shutil.copytree(directory, scratch / "old")
    primary.start().must("SET", "late", 1)
    synced(primary, replica)
    assert_no_copy(replica)
    lose_files(primary)
    shutil.copytree(scratch / "old", directory)
    synced(primary.start(), replica)
    assert loaded(topology, replica).must("GET", "late") == b"1"


def test_the_replication_user_needs_no_further_permission(topology):
    user = ("--user", "copier", "on", ">secret", "+psync", "+replconf", "+ping")
    primary, replica = filled_pair(topology, (*AOF, *user), (*SNAPSHOTS, "--masteruser", "copier", "--masterauth", "secret"))
    primary.end()
    synced(primary.start(), replica)
    assert_no_copy(replica)
    assert primary.must("ACL", "LOG") == []


@pytest.mark.parametrize("options", [SNAPSHOTS, AOF])
@pytest.mark.parametrize("event", ["nothing", "restart", "crash"])
def test_a_replica_that_restarts_meanwhile_decides_alike(topology, options, event):
    primary, replica = filled_pair(topology, (*SNAPSHOTS, "--repl-backlog-size", "16kb"), options)
    replica.end()
    primary.must("DEL", *(f"order:{number}" for number in range(900)))
    primary.must("SET", "order:999", "x" * 200_000)
    if event != "nothing":
        write(primary, "order", 1000)
        primary.end(signal.SIGTERM if event == "restart" else signal.SIGKILL)
        primary.start()
    synced(primary, replica.start())
    if event == "crash":
        assert loaded(topology, replica).must("DBSIZE") == 1000
    else:
        assert_no_copy(replica)


@pytest.mark.parametrize("kind", PRIMARIES)
def test_a_freed_backlog_is_no_loss(topology, kind):
    primary, replica = filled_pair(topology, (*SNAPSHOTS, "--repl-backlog-ttl", "1"), kind=kind)
    replica.stop_running()
    primary.must("CLIENT", "KILL", "TYPE", "replica")
    wait_until(lambda: primary.info()["repl_backlog_active"] == "0", 10, "the backlog to be freed")
    primary.must("FLUSHALL")
    replica.go_on()
    synced(primary, replica)
    assert_no_copy(replica)


def test_a_sync_that_an_operator_asks_for_is_no_loss(topology):
    _, replica = filled_pair(topology)
    below = follower(topology, replica, *SNAPSHOTS)
    other = topology.node("s1")
    replica.follow(other)
    synced(other, replica, below)
    assert_no_copy(replica, below)


def test_a_sentinel_that_assigns_an_empty_primary_causes_a_copy(topology):
    primary, replica = filled_pair(topology)
    replica.must("REPLICAOF", "NO", "ONE")
    primary.end(signal.SIGKILL)
    replica.must("CLIENT", "SETNAME", "sentinel-0123abcd-cmd")
    replica.follow(primary.start())
    synced(primary, replica)
    assert loaded(topology, replica).must("DBSIZE") == 1000


def test_the_replica_of_a_replica_learns_the_verdict(topology):
    primary, middle = filled_pair(topology, AOF, ("--save", ""))
    below = follower(topology, middle, *SNAPSHOTS)
    primary.end()
    synced(primary.start(), middle, below)
    assert_no_copy(middle, below)
    lose_files(primary)
    synced(primary.start(), middle, below)
    assert_no_copy(middle)  # it has no persistence
    assert loaded(topology, below).must("DBSIZE") == 1000


def test_a_crash_loop_does_not_replace_the_copy_with_less(topology):
    primary, replica = filled_pair(topology)
    for written, kept, has_failed in [(0, 1000, 0), (0, 1000, 0), (900, 1000, 1), (901, 901, 0)]:
        if written:
            write(primary, "since", written)
            synced(primary, replica)
        primary.end(signal.SIGKILL)
        synced(primary.start(), replica)
        assert (loaded(topology, replica).must("DBSIZE"), report(replica)[1]) == (kept, has_failed)


def test_a_small_loss_replaces_the_copy_only_with_clearly_more(topology):
    primary, replica = filled_pair(topology)
    for count, kept in [(1000, 1000), (1100, 1000), (1101, 1101)]:
        write(primary, "order", count)
        primary.must("SAVE")
        write(primary, "order", 1, "shipped")
        synced(primary, replica)
        primary.end(signal.SIGKILL)
        synced(primary.start(), replica)
        assert loaded(topology, replica).must("DBSIZE") == kept


def test_a_crash_after_a_restart_without_writes_is_no_loss(topology):
    primary, replica = filled_pair(topology)
    for how in (signal.SIGTERM, signal.SIGKILL):
        primary.end(how)
        synced(primary.start(), replica)
    assert_no_copy(replica)


def test_the_loss_of_keys_with_a_ttl_is_a_loss(topology):
    primary, replica = filled_pair(topology, AOF)
    primary.must("EVAL", "for n = 0, 999 do redis.call('EXPIRE', 'order:' .. n, 86400) end", 0)
    synced(primary, replica)
    replica.stop_running()
    lose_files(primary)
    primary.start().must("SET", "late", 1)
    primary.end()
    primary.start()
    replica.go_on()
    synced(primary, replica)
    assert loaded(topology, replica).must("DBSIZE") == 1000


def test_the_copy_waits_for_a_running_rewrite(topology):
    primary, replica = filled_pair(topology, replica_options=AOF)
    wait_until(lambda: replica.info("persistence")["aof_rewrite_in_progress"] == "0", 10, "the first rewrite")
    replica.config(rdb_key_save_delay=2000)
    replica.must("BGREWRITEAOF")
    primary.end(signal.SIGKILL)
    synced(primary.start(), replica)
    assert loaded(topology, replica).must("DBSIZE") == 1000


def test_a_shutdown_during_the_copy_keeps_the_data(topology):
    primary, replica = filled_pair(topology, replica_options=AOF)
    wait_until(lambda: replica.info("persistence")["aof_rewrite_in_progress"] == "0", 10, "the first rewrite")
    replica.config(rdb_key_save_delay=100_000)
    primary.end(signal.SIGKILL)
    primary.start()
    replica.logged("seems to have returned with less data")
    assert replica.must("DBSIZE") == 1000
    assert replica.end() == 0
    synced(primary, replica.start())
    assert loaded(topology, replica).must("DBSIZE") == 1000


def test_a_copy_that_cannot_be_written_is_reported_and_the_sync_goes_on(topology):
    primary, replica = filled_pair(topology)
    (copy_of(replica) / "in the way").mkdir(parents=True)
    primary.end(signal.SIGKILL)
    synced(primary.start(), replica)
    assert report(replica) == (0, 1)
    replica.logged("Can't write the safety copy")
    replica.must("CONFIG", "RESETSTAT")
    assert report(replica) == (0, 0)


@pytest.mark.root
@pytest.mark.parametrize(("megabytes", "expected"), [(3, (1, 0)), (5, (0, 1))])
def test_the_copy_takes_at_most_half_of_the_free_space(topology, scratch, megabytes, expected):
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=8m", "tmpfs", scratch], check=True)
    try:
        primary, replica = filled_pair(topology, replica_options=(*SNAPSHOTS, "--dir", str(scratch), "--rdbcompression", "no"))
        write(primary, "order", 1000, "x" * 1000 * megabytes)
        synced(primary, replica)
        primary.end(signal.SIGKILL)
        synced(primary.start(), replica)
        assert report(replica) == expected
        assert not list(scratch.glob("temp*"))
    finally:
        subprocess.run(["umount", "--lazy", scratch], check=True)
