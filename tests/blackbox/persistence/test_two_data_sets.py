"""A start that would skip the server's own newer AOF or snapshot is refused, and no other start is."""

import os
import shutil
from pathlib import Path

import pytest
from persistence_kit import AOF, Place, killed, refusal, rewritten, start, succeeds, unpack_release
from support import wait_until

NO_AOF = ("--appendonly", "no")
FORMS = ["one", "per-shard"]


@pytest.fixture
def place():
    with Place() as place:
        yield place


def keys_served(servers, place, *options):
    server = start(servers, place, *options)
    keys = server.client().must("DBSIZE")
    killed(server)
    return keys


def write(client, prefix):
    client.must("MSET", *(word for number in range(10) for word in (f"{prefix}:{number}", number)))


def turn_aof_on(client):
    client.must("CONFIG", "SET", "appendonly", "yes")
    wait_until(lambda: b"aof_enabled:1" in client.must("INFO", "persistence"), 20, "the AOF")
    rewritten(client)


def snapshot_files(place):
    return sorted(Path(place.path).glob("dump*.rdb"))


def make_older(paths):
    """As a copy or a step of the clock may."""
    for path in paths:
        os.utime(path, (1, 1))


@pytest.mark.shards(1, 4)
@pytest.mark.parametrize("form", [None, *FORMS])
@pytest.mark.parametrize("writes_are_in", ["log", "base"])
def test_a_newer_aof_is_not_skipped(servers, place, form, writes_are_in):
    server = start(servers, place, "--snapshot-files", form or "one")
    client = server.client()
    write(client, "old")
    if form:
        client.must("SAVE")
    if writes_are_in == "base":
        write(client, "new")
    turn_aof_on(client)
    if writes_are_in == "log":
        write(client, "new")
    killed(server)
    aof = Path(place.path, "appendonlydir")
    make_older(aof.iterdir())
    said = refusal(servers.slotwise(*place.args()))
    assert "start with 'appendonly yes'" in said and f"move the directory '{aof}' away" in said, said
    assert keys_served(servers, place, *AOF) == 20
    aof.rename(aof.with_name("discarded"))
    assert keys_served(servers, place) == (10 if form else 0)


@pytest.mark.shards(1, 4)
@pytest.mark.parametrize("form", FORMS)
@pytest.mark.parametrize("keeps", ["snapshot", "aof"])
def test_a_newer_snapshot_is_not_skipped(servers, place, form, keeps):
    server = start(servers, place, *AOF, "--snapshot-files", form)
    client = server.client()
    write(client, "old")
    client.must("CONFIG", "SET", "appendonly", "no")
    wait_until(lambda: b"aof_enabled:0" in client.must("INFO", "persistence"), 20, "the end of the AOF")
    write(client, "new")
    client.must("SAVE")
    killed(server)
    make_older(snapshot_files(place))
    for _ in range(2):
        said = refusal(servers.slotwise(*place.args(*AOF)))
    assert "start with 'appendonly no'" in said and all(f"'{path}'" in said for path in snapshot_files(place)), said
    if keeps == "snapshot":
        server = start(servers, place, *NO_AOF)
        turn_aof_on(server.client())
        killed(server)
    else:
        for path in snapshot_files(place):
            path.unlink()
    assert keys_served(servers, place, *AOF) == (20 if keeps == "snapshot" else 10)


@pytest.mark.parametrize("version, name", [(1, "single"), (2, "."), (3, "log"), (3, "base"), (4, "journal"), (4, "gap")])
def test_the_aof_of_an_earlier_release_is_not_skipped(servers, place, version, name):
    unpack_release(version, place.path)
    directory = str(Path(place.path, name))
    assert "two data sets" in refusal(servers.slotwise("--dir", directory))
    assert b"keys=" in servers.slotwise("--dir", directory, *AOF).start().client().must("INFO", "keyspace")


def test_a_function_library_counts_as_data(servers, place):
    server = start(servers, place, *AOF)
    server.client().must("FUNCTION", "LOAD", "#!lua name=library\nredis.register_function('f', function() return 1 end)")
    killed(server)
    assert "two data sets" in refusal(servers.slotwise(*place.args()))


@pytest.mark.shards(1, 4)
def test_equal_data_sets_start_with_either_setting(servers, place):
    server = start(servers, place, *AOF, "--save", "3600 1")
    client = server.client()
    write(client, "key")
    for command in ["HSET hash f 1", "HEXPIRE hash 9999 FIELDS 1 f", "XADD stream * f 1", "SADD set a b", "JSON.SET json $ [1]", "SET timed 1 EX 9999",
                    "TS.ADD series 1 1", "BF.ADD filter a", "VADD vectors VALUES 2 1 2 a", "TDIGEST.CREATE digest", "TDIGEST.ADD digest 1 2"]:
        client.must(*command.split())
    keys = client.must("DBSIZE")
    server.stop()
    for options in NO_AOF, AOF, AOF, NO_AOF:
        server = start(servers, place, *options, "--save", "3600 1")
        assert server.client().must("DBSIZE") == keys
        server.stop()


@pytest.mark.parametrize("is_recorded", [True, False], ids=["recorded", "killed-before-the-record"])
def test_a_snapshot_that_was_saved_beside_the_aof_never_stops_a_restart(servers, place, is_recorded):
    server = start(servers, place, *AOF)
    manifest = Path(place.path, "appendonlydir", "slotwise.manifest")
    earlier_manifest = manifest.read_bytes()
    write(server.client(), "old")
    server.client().must("SAVE")
    write(server.client(), "new")
    killed(server)
    if not is_recorded:
        manifest.write_bytes(earlier_manifest)
    make_older(manifest.parent.iterdir())
    assert keys_served(servers, place, *AOF) == 20


def test_a_rewrite_without_appendonly_supersedes_the_earlier_snapshots(servers, place):
    server = start(servers, place)
    client = server.client()
    for prefix in "ab":
        client.must("SAVE")
        write(client, prefix)
        client.must("BGREWRITEAOF")
        rewritten(client)
    killed(server)
    assert keys_served(servers, place, *AOF) == 20


@pytest.mark.parametrize("options", [AOF, NO_AOF], ids=["aof", "rdb"])
def test_a_restored_backup_starts(servers, place, options, scratch):
    server = start(servers, place)
    write(server.client(), "old")
    server.client().must("SAVE")
    shutil.copy(place.file, scratch / "backup.rdb")
    turn_aof_on(server.client())
    write(server.client(), "new")
    killed(server)
    succeeds("restore", scratch / "backup.rdb", place.path, "--force")
    assert keys_served(servers, place, *options) == 10


def test_an_aof_is_loaded_beside_the_empty_snapshot_of_a_fresh_installation(servers, place):
    with Place() as other:
        server = start(servers, other, *AOF)
        write(server.client(), "key")
        killed(server)
        fresh = start(servers, place)
        fresh.client().must("SAVE")
        killed(fresh)
        shutil.copytree(Path(other.path, "appendonlydir"), Path(place.path, "appendonlydir"))
    assert keys_served(servers, place, *AOF) == 10


def test_the_aof_of_another_server_in_the_directory_stops_no_start(servers, place):
    other = start(servers, place, *AOF, "--dbfilename", "other.rdb")
    write(other.client(), "key")
    assert keys_served(servers, place) == 0
    other.client().must("SAVE")
    killed(other)
    assert keys_served(servers, place) == 0


def test_a_replica_restarts_with_the_snapshot_of_a_primary_without_an_aof(servers, place):
    """A crash after a full sync, and before the new AOF is complete, leaves these files."""
    replica = start(servers, place, *AOF)
    write(replica.client(), "old")
    killed(replica)
    primary = servers.slotwise("--repl-diskless-sync-delay", "0").start()
    primary.client().must("SET", "new", 1)
    primary.client().must("SAVE")
    shutil.copy(Path(primary.dir, "dump.rdb"), place.file)
    replica = start(servers, place, *AOF, "--replicaof", "127.0.0.1", str(primary.port))
    wait_until(lambda: replica.client().call("GET", "new") == b"1", 30, "the full sync")
    rewritten(replica.client())
    killed(replica)
    assert keys_served(servers, place, *AOF) == 1
