"""BACKUP: the files hold the data as of SEAL, for Slotwise and for Redis."""

import os
import subprocess
from contextlib import ExitStack
from pathlib import Path

import programs
import pytest
from cluster_kit import key_in
from persistence_kit import AOF, DEBUG, fails, refusal, succeeds
from search_kit import entries, error, run
from support import default_slotwise, wait_until
from threshold_kit import clients_on_core


def status(client):
    return entries(run(client, "BACKUP STATUS"))


def wait_for(client, state):
    wait_until(lambda: status(client)["state"] == state, 30, f"the state {state}")


def start(client):
    run(client, "BACKUP START")
    wait_for(client, b"incrementing")
    [base] = run(client, "BACKUP LIST")
    return Path(base.decode()).parent


def restored_digest(servers, directory, scratch):
    succeeds("restore", directory, scratch / "new")
    with servers.slotwise(*DEBUG, "--dir", str(scratch / "new"), shards=3) as server, server.client() as client:
        return run(client, "DEBUG DIGEST")


@pytest.mark.shards(1, 4)
def test_a_backup_has_the_writes_before_its_seal_and_no_others(servers, scratch):
    with servers.slotwise(*DEBUG) as server, server.client() as client:
        run(client, "MSET a 1 b 2")
        directory = start(client)
        client.must("SET", "long", os.urandom(3_000_000))
        run(client, "PUBLISH news x", "MULTI", "INCR a", "INCR b", "EXEC", "SELECT 3", "RPUSH list x")
        assert run(client, "WAIT 1 1") == 0 and b"connected_slaves:0" in run(client, "INFO replication")
        client.pipeline([("SET", "before", 1), ("BACKUP", "SEAL"), ("SET", "after", 1)])
        digest = run(client, "DEL after", "DEBUG DIGEST")
        assert run(client, "BACKUP LIST") == sorted(bytes(path) for path in directory.iterdir())
        assert restored_digest(servers, directory, scratch) == digest
        with servers.redis7(*DEBUG, *AOF, "--dir", str(directory.parent), "--appenddirname", directory.name) as redis:
            with redis.client() as other:
                assert run(other, "DEBUG DIGEST") == digest


def test_a_replica_is_backed_up_in_the_database_that_its_stream_has_selected(servers, scratch):
    primary = servers.slotwise(*DEBUG, "--repl-diskless-sync-delay", "0").start()
    replica = servers.slotwise("--replicaof", f"127.0.0.1 {primary.port}").start()
    with primary.client() as client, replica.client() as copy:
        assert run(client, "SELECT 5", "SET a 1", "WAIT 1 30000", "SET b 1", "WAIT 1 30000") == 1
        directory = start(copy)
        assert run(client, "SET c 1", "WAIT 1 30000") == 1
        run(copy, "BACKUP SEAL")
        assert restored_digest(servers, directory, scratch) == run(client, "DEBUG DIGEST")
        run(copy, "BACKUP CLEANUP", "CONFIG SET replica-read-only no")
        assert "writable replica" in error(copy, "BACKUP START")
        run(copy, "CONFIG SET replica-read-only yes")
        start(copy)
        run(copy, "REPLICAOF NO ONE")
        wait_for(copy, b"failed")
        assert not list(directory.iterdir())


@pytest.mark.shards(2)
def test_a_backup_of_a_replica_has_every_write_that_the_replica_has_acknowledged(servers, scratch):
    primary = servers.slotwise(*DEBUG, "--repl-diskless-sync-delay", "0").start()
    replica = servers.slotwise(*DEBUG, *AOF, "--move-clients", "no", "--replicaof", f"127.0.0.1 {primary.port}").start()
    with primary.client() as client, ExitStack() as stack:
        [copy] = clients_on_core(stack, replica, core=1, count=1)
        assert run(client, "SET first 1", "WAIT 1 30000") == 1
        directory = start(copy)
        # The first core applies the stream. It acknowledges the write, and then stalls before the end of its turn.
        run(copy, "DEBUG AOF-FLUSH-SLEEP 500000")
        assert client.pipeline([("SET", key_in(0), 1), ("WAIT", 1, 30000)]) == [b"OK", 1]
        run(copy, "BACKUP SEAL")
        assert restored_digest(servers, directory, scratch) == run(client, "DEBUG DIGEST")


def test_a_backup_is_aborted_or_expires_and_leaves_other_files_alone(client):
    assert "No backup ready to seal" in error(client, "BACKUP SEAL")
    directory = start(client)
    assert all("in progress" in error(client, f"BACKUP {verb}") for verb in ("START", "CLEANUP"))
    run(client, "BACKUP ABORT")
    assert status(client)["error"] == b"aborted by user" and not list(directory.iterdir())
    start(client)
    (directory / "other").write_text("text")
    run(client, "BACKUP SEAL")
    assert "CLEANUP" in error(client, "BACKUP START")
    run(client, "CONFIG SET backup-sealed-ttl 1")
    wait_for(client, b"idle")
    assert "not empty" in error(client, "BACKUP START")
    assert [path.name for path in directory.iterdir()] == ["other"]


def test_a_truncated_backup_is_refused(client, scratch):
    directory = start(client)
    run(client, "SET key value", "BACKUP SEAL")
    os.truncate(directory / "appendonly.aof.1.incr.aof", 0)
    for arguments in (("check", directory), ("restore", directory, scratch / "new")):
        assert "truncated" in str(fails(*arguments))


def test_a_seal_that_would_lack_data_fails(client):
    directory = start(client)
    run(client, "MULTI")
    assert "not allowed inside a transaction" in error(client, "BACKUP SEAL")
    run(client, "DISCARD")
    (directory / "appendonly.aof.1.base.rdb").unlink()
    assert "Backup failed" in error(client, "BACKUP SEAL")


@pytest.mark.root
@pytest.mark.parametrize("stage", ["snapshot", "stream"])
def test_a_backup_that_fills_the_disk_fails_and_frees_its_space(servers, small_disk, stage):
    disk = Path(small_disk("1m"))
    with servers.slotwise("--dir", str(disk), "--save", "") as server, server.client() as client:
        if stage == "stream":
            start(client)
        client.must("SET", "long", os.urandom(3_000_000))
        if stage == "snapshot":
            run(client, "BACKUP START")
        wait_for(client, b"failed")
        assert b"No space left" in status(client)["error"] and not list((disk / "backupdir").iterdir())
        run(client, "DEL long")
        start(client)
        assert run(client, "BACKUP SEAL") == b"OK"


@pytest.mark.parametrize("options", [AOF, ()], ids=["aof", "snapshot"])
@pytest.mark.parametrize("kind, name, value", [("aof", "manifest", b"sealed"), ("rdb", "1.base.rdb", b"started")])
def test_preload_file_replaces_the_data_and_keeps_the_old_files(servers, scratch, options, kind, name, value):
    options = ("--dir", str(scratch), *options)
    with servers.slotwise(*options) as server, server.client() as client:
        run(client, "SET key started", "FT.CREATE idx SCHEMA t TEXT")
        backup = start(client) / f"appendonly.aof.{name}"
        run(client, "SET key sealed", "BACKUP SEAL", "MSET key later other 1", "SAVE")
    (scratch / "corrupt").write_text("text")
    for wrong in (f"{kind}:{backup}.missing", f"{kind}:{scratch}/corrupt", f"{kind}:{backup.parent}", f"{kind}:relative", str(backup)):
        assert "preload-file" in refusal(servers.slotwise(*options, "--preload-file", wrong))
    assert not list(scratch.glob("before-restore-*"))
    with servers.slotwise(*options, "--preload-file", f"{kind}:{backup}", shards=3) as server, server.client() as client:
        assert run(client, "MGET key other") == [value, None] and run(client, "FT._LIST") == [b"idx"]
        run(client, "SET new 1", "SAVE")
    with servers.slotwise(*options) as server, server.client() as client:
        assert run(client, "MGET key other new") == [value, None, b"1"]
    [aside] = scratch.glob("before-restore-*")
    with servers.slotwise("--dir", str(aside)) as server, server.client() as client:
        assert run(client, "GET key") == b"later"


def test_an_interrupted_restore_stops_the_server_until_it_is_repeated(servers, scratch):
    options = ("--dir", str(scratch))
    with servers.slotwise(*options) as server, server.client() as client:
        run(client, "SET key value", "SAVE")
        preload = ("--preload-file", f"rdb:{start(client)}/appendonly.aof.1.base.rdb")
        run(client, "BACKUP SEAL")
    kill = [programs.require("strace"), "-o", os.devnull, "-e", "inject=/^rename:signal=KILL:when=2"]
    dump = Path(default_slotwise()).with_name("slotwise-dump")
    subprocess.run([*kill, dump, "restore", preload[1].removeprefix("rdb:"), "--force", "--", *options], timeout=60, check=False)
    assert not (scratch / "dump.rdb").exists()
    assert "restore was interrupted" in refusal(servers.slotwise(*options))
    with servers.slotwise(*options, *preload) as server, server.client() as client:
        assert run(client, "GET key") == b"value"
