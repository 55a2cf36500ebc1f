"""Startup notices a log that has lost whole appends after a clean stop, and does not mistake its own truncations for that."""

import os
import shutil
from pathlib import Path

import pytest
from cluster_kit import key_in
from persistence_kit import AOF, files, kill, refusal, succeeds, terminate, unpack_release

WARNING = "lack writes"
STRICT = ("--aof-load-truncated", "no")
KEYS = [key_in(slot) for slot in range(40)]


def write(server):
    with server.client() as client:
        for key in KEYS:
            client.must("SET", key, "value")


def log_of(directory, text):
    return next(path for path in map(Path, reversed(files(directory, "*.incr.aof"))) if text in path.read_bytes())


def drop_last_append(log):
    os.truncate(log, log.read_bytes().rindex(b"#N:"))


def first_log(directory):
    """The latest log of the first key's shard, which does not have the last write."""
    return log_of(directory, b"\r\n%s\r\n" % os.fsencode(KEYS[0]))


def on(servers, directory, *options, shards=4):
    return servers.slotwise(*AOF, "--dir", str(directory), *options, shards=shards)


def starts_quietly(server):
    server.start()
    assert WARNING not in server.log_tail()
    assert terminate(server) == 0


@pytest.mark.parametrize("shards, fsync", [(2, "everysec"), (4, "always"), (16, "no")])
@pytest.mark.parametrize("damage", [drop_last_append, lambda log: os.truncate(log, 0)], ids=["cut", "emptied"])
def test_startup_reports_a_shortened_log_and_preserves_the_snapshot(servers, scratch, shards, fsync, damage):
    server = on(servers, scratch, "--appendfsync", fsync, "--save", "3600 1", shards=shards).start()
    write(server)
    assert terminate(server) == 0
    snapshot = (scratch / "dump.rdb").read_bytes()
    damage(first_log(scratch))
    assert WARNING in refusal(on(servers, scratch, *STRICT, shards=shards))
    server.start()
    assert WARNING in server.log_tail()
    assert server.client().must("EXISTS", *KEYS[1::2]) == len(KEYS) // 2, "the other logs keep their later writes"
    assert terminate(server) == 0
    assert snapshot in [path.read_bytes() for path in scratch.glob("dump.rdb.not-loaded-*")]
    starts_quietly(on(servers, scratch, *STRICT, shards=shards))


def crash_within_a_transaction(servers, directory):
    """Leaves logs that a truncation gives a gap: an incomplete transaction, and a later write to a shard that it does not touch."""
    server = on(servers, directory, "--appendfsync", "no").start()
    write(server)
    with server.client() as client:
        client.must("MSET", KEYS[0], "first part", KEYS[1], "second part")
        client.must("SET", KEYS[2], "later")
    kill(server)
    log = log_of(directory, b"first part")
    os.truncate(log, log.read_bytes().index(b"first part"))
    # The later write states that the torn one was still in flight, so a crash of the process explains it.
    later = log_of(directory, b"later")
    unsealed = b"".join(later.read_bytes().partition(b"later\r\n")[:2])
    later.write_bytes(b"#UNLISTED:1\r\n#N:".join(unsealed.rsplit(b"#N:", 1)))
    return server


@pytest.mark.parametrize("truncated_by", ["repair", "interrupted startup"])
def test_the_gap_of_a_truncation_is_no_loss(servers, scratch, truncated_by):
    server = crash_within_a_transaction(servers, scratch)
    if truncated_by == "repair":
        succeeds("check", "--fix", "--yes", scratch)
    else:
        # The manifest is then as it was between the truncation and the next generation.
        shutil.copytree(scratch / "appendonlydir", scratch / "repaired" / "appendonlydir")
        succeeds("check", "--fix", "--yes", scratch / "repaired")
        server.start()
        kill(server)
        shutil.copy(scratch / "repaired/appendonlydir/slotwise.manifest", scratch / "appendonlydir")
    bare = shutil.copytree(scratch / "appendonlydir", scratch / "bare/appendonlydir", ignore=shutil.ignore_patterns("*.dropped", "*fix*", "*.repaired"))
    assert WARNING in refusal(on(servers, bare.parent, *STRICT)), "the logs have a gap"
    starts_quietly(on(servers, scratch, *STRICT))


def test_an_earlier_truncation_hides_no_loss(servers, scratch):
    server = crash_within_a_transaction(servers, scratch).start()
    write(server)
    assert terminate(server) == 0 and files(scratch, "*.dropped")
    drop_last_append(first_log(scratch))
    assert WARNING in refusal(on(servers, scratch, *STRICT))


def test_changes_of_the_shard_count_are_no_loss(servers, scratch):
    for shards in (4, 1, 16, 3, 3):
        server = on(servers, scratch, *STRICT, shards=shards).start()
        write(server)
        assert terminate(server) == 0


@pytest.mark.parametrize("version", [1, 2, 3, 4])
def test_the_files_of_earlier_releases_show_no_loss(servers, scratch, version):
    unpack_release(version, scratch)
    directories = [path.parent for path in scratch.rglob("appendonlydir") if path.parent.name != "lossless"]
    assert directories
    for directory in directories:
        starts_quietly(on(servers, directory))
