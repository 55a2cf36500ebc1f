"""slotwise-dump exits with 0 only if it has done its whole job, and always does so for healthy input."""

import gzip
import itertools
import os
import shutil
import signal
import subprocess
from pathlib import Path

import cluster_kit
import pytest
from persistence_kit import AOF, HOLD_US, fails, files, info, instant, kill, rewritten, succeeds, tool
from power_kit import lose_power
from process_kit import repeating
from replication_kit import NO_LPUSH
from support import ROOT, default_slotwise, encode, wait_until

DUMP = f"{default_slotwise()}-dump"
AT_ONCE = ("--repl-diskless-sync-delay", "0")
WRITE = encode("SET", "key", "value")
SNAPSHOT = b"REDIS0010\xfe\x00\x00\x03old\x05value\xff" + bytes(8)
WRITERS = ("merge", "export", "restore")
NUMBERS = itertools.count()


def new_path(scratch):
    return scratch / f"output-{next(NUMBERS)}"


def is_healthy(source, scratch):
    for subcommand in ("info", "check"):
        succeeds(subcommand, source)
    for subcommand in WRITERS:
        succeeds(subcommand, source, new_path(scratch))


def is_not_converted(source, scratch, reason, keys_left=None):
    """Nothing is written from the source, except `keys_left` keys on request."""
    for subcommand in WRITERS:
        output = new_path(scratch)
        assert reason in fails(subcommand, source, output), subcommand
        assert not output.exists() and not list(scratch.glob("temp-*")), subcommand
        if keys_left is not None:
            assert f": {keys_left} keys" in succeeds(subcommand, source, output, "--allow-partial").stdout, subcommand


def stopped(servers, directory, *options, shards=2, how=signal.SIGTERM):
    """Leaves the files of a server that has written 100 keys, and has got the signal `how`."""
    directory.mkdir(exist_ok=True)
    with servers.slotwise("--dir", str(directory), "--save", "3600 1", *options, shards=shards) as server, server.client() as client:
        for number in range(100):
            client.must("SET", f"key:{number}", number)
        server.stop(how)
    return directory


def cut(path, count):
    os.truncate(path, os.path.getsize(path) - count)


@pytest.mark.parametrize("name, contents", [
    ("empty.rdb", b""), ("empty.aof", b""), ("empty", b""), ("short.rdb", SNAPSHOT[:-12]), ("magic.rdb", SNAPSHOT[:3]),
    ("checksum.rdb", SNAPSHOT[:-8] + b"checksum"), ("longer.rdb", SNAPSHOT + b"garbage"), ("text", b"no data\n"),
    ("short.rdb.gz", gzip.compress(SNAPSHOT)[:-3]), ("longer.rdb.gz", gzip.compress(SNAPSHOT) + b"garbage"),
    ("torn.aof", WRITE + WRITE[:-4]), ("open.aof", WRITE + encode("MULTI") + WRITE), ("corrupt.aof", WRITE + b"garbage\r\n" + WRITE),
    ("unknown-module.rdb", SNAPSHOT[:-9] + b"\x07\x01m\x81" + bytes(range(1, 9)) + b"\x00" + SNAPSHOT[-9:]),
], ids=lambda value: value if isinstance(value, str) else "")
def test_a_damaged_file_fails_every_subcommand(scratch, name, contents):
    source = scratch / name
    source.write_bytes(contents)
    for subcommand in ("info", "check"):
        fails(subcommand, source)
        assert subprocess.run([DUMP, subcommand, "-"], input=contents, capture_output=True, timeout=60).returncode == 1
    is_not_converted(source, scratch, name)


def test_a_directory_without_data_fails_every_subcommand(scratch):
    (scratch / "empty").mkdir()
    for subcommand in ("info", "check", "log"):
        fails(subcommand, scratch / "empty")
    is_not_converted(scratch / "empty", scratch, "Nothing to load")


@pytest.mark.parametrize("tail, reason", [(WRITE[:-4], "truncated"), (encode("INCR", "key"), "1 commands fail")], ids=["torn", "failing"])
def test_the_readable_part_of_an_aof_is_used_only_on_request(scratch, tail, reason):
    log = scratch / "appendonly.aof"
    log.write_bytes(WRITE + tail)
    is_not_converted(log, scratch, reason, keys_left=1)
    fails("check", log)
    succeeds("check", log, "--allow-partial")


@pytest.mark.parametrize("start", [WRITE, SNAPSHOT + WRITE], ids=["commands", "preamble"])
@pytest.mark.parametrize("tail", [WRITE[:-4], encode("MULTI") + WRITE, encode("MULTI") + WRITE + b"garbage\r\n" + WRITE, bytes(600)],
                         ids=["torn", "open transaction", "corrupt", "zeros"])
def test_fix_truncates_a_single_file_aof(servers, scratch, start, tail):
    log = scratch / "appendonly.aof"
    log.write_bytes(start + tail)
    assert tool("check", log, "--fix", answer="n\n").returncode == 1 and log.read_bytes() == start + tail
    succeeds("check", scratch, "--fix", "--yes")
    [copy] = scratch.glob("*.before-fix-*")
    assert (log.read_bytes(), copy.read_bytes()) == (start, start + tail)
    succeeds("check", scratch)
    with servers.slotwise(*AOF, "--dir", str(scratch), "--aof-load-truncated", "no") as server, server.client() as client:
        assert client.must("GET", "key") == b"value"


@pytest.mark.parametrize("name, contents", [
    ("dump.rdb", SNAPSHOT[:-12]), ("dump.rdb", SNAPSHOT + b"garbage"), ("preamble.aof", SNAPSHOT[:-12]), ("text.aof", b"no data\n"),
    ("failing.aof", WRITE + encode("INCR", "key")), ("appendonly.aof.1.0.1.incr.aof", WRITE + WRITE[:-4]),
], ids=lambda value: value if isinstance(value, str) else "")
def test_fix_fails_and_changes_nothing_if_it_cannot_repair(scratch, name, contents):
    (scratch / name).write_bytes(contents)
    fails("check", scratch / name, "--fix", "--yes")
    assert os.listdir(scratch) == [name] and (scratch / name).read_bytes() == contents


def test_fix_repairs_the_last_file_of_a_stopped_redis(servers, scratch):
    data = scratch / "data"
    data.mkdir()
    with servers.redis7(*AOF, "--dir", str(data), "--save", "", "--appendfsync", "always") as server, server.client() as client:
        client.must("SET", "first", 1)
        client.must("SET", "second", 2)
        is_healthy(data, scratch)
        assert "running server" in fails("check", data, "--fix", "--yes")
    [log] = files(data, "*.incr.aof")
    cut(log, 4)
    fails("info", data)
    is_not_converted(data, scratch, "truncated", keys_left=1)
    succeeds("check", log, "--fix", "--yes")
    is_healthy(data, scratch)


@pytest.mark.shards(1, 4)
@pytest.mark.parametrize("damage", ["truncated", "zeros", "corrupt", "missing"])
@pytest.mark.parametrize("how", [signal.SIGTERM, signal.SIGKILL], ids=["stopped", "killed"])
def test_a_damaged_log_fails_every_subcommand(servers, scratch, shards, damage, how):
    data = stopped(servers, scratch / "data", *AOF, shards=shards, how=how)
    is_healthy(data, scratch)
    log = Path(max(files(data, "*.incr.aof"), key=os.path.getsize))
    contents = log.read_bytes()
    match damage:
        case "truncated":
            log.write_bytes(contents[:contents.rindex(b"key:")])
        case "zeros":
            log.write_bytes(contents + bytes(600))
        case "corrupt":
            log.write_bytes(contents.replace(b"*3", b"?3", 1))
        case "missing":
            log.unlink()
    for subcommand in ("info", "check", "log"):
        fails(subcommand, data)
    is_not_converted(data, scratch, log.name, keys_left=99 if (damage, how) == ("truncated", signal.SIGTERM) else None)
    if damage != "missing":
        succeeds("check", data, "--fix", "--yes")
        is_healthy(data, scratch)


@pytest.mark.parametrize("how", [signal.SIGTERM, signal.SIGKILL], ids=["stopped", "killed"])
def test_a_log_that_has_become_empty_fails_every_subcommand(servers, scratch, how):
    data = stopped(servers, scratch / "data", *AOF, shards=4, how=how)
    os.truncate(files(data, "*.incr.aof")[0], 0)
    for subcommand in ("info", "check", "log"):
        fails(subcommand, data)
    is_not_converted(data, scratch, "--allow-partial")


@pytest.mark.parametrize("fsync", ["everysec", "always"])
def test_rewrites_and_a_shutdown_under_load_leave_a_healthy_aof(servers, scratch, fsync):
    data = scratch / "data"
    data.mkdir()
    options = (*AOF, "--dir", str(data), "--appendfsync", fsync, "--aof-retention-seconds", "3600")
    with servers.slotwise(*options, shards=4) as server, server.client() as client, server.client() as writer:
        with repeating(lambda _, turn: writer.pipeline([("SET", key, turn) for key in "abcdefgh"])) as turns:
            for _ in range(10):
                before = turns()
                wait_until(lambda before=before: turns() > before, 10, "a write")
                client.must("BGREWRITEAOF")
                rewritten(client)
        server.stop()
    is_healthy(data, scratch)
    succeeds("log", data, "--command", "DEL")


def test_a_missing_journal_fails_until_it_is_repaired(servers, scratch):
    data = stopped(servers, scratch / "data", *AOF, "--appendfsync", "always", how=signal.SIGKILL)
    is_healthy(data, scratch)
    for journal in files(data, "*.journal"):
        os.unlink(journal)
    fails("check", data)
    is_not_converted(data, scratch, "journal")
    succeeds("check", data, "--fix", "--yes")
    servers.slotwise(*AOF, "--dir", str(data), "--aof-load-truncated", "no").start().stop()


@pytest.mark.shards(1, 4)
@pytest.mark.parametrize("fsync", ["everysec", "always"])
def test_a_power_failure_is_a_problem_only_if_it_has_damaged_the_logs(servers, scratch, shards, fsync):
    with servers.slotwise(*AOF, "--appendfsync", fsync, shards=shards) as server, server.client() as client:
        for turn in range(20):
            client.must("MSET", *(word for key in "abcdefgh" for word in (key, turn)))
            if turn == 10:
                client.must("WAITAOF", 1, 0, 0)
        lose_power(server)
        is_healthy(server.dir, scratch)
        if fsync == "everysec":  # otherwise the journal completes the log
            log = Path(files(server.dir, "*.incr.aof")[0])
            os.truncate(log, log.read_bytes().rindex(b"18\r\n") + 1)
            fails("check", server.dir)
            succeeds("check", server.dir, "--fix", "--yes")
            is_healthy(server.dir, scratch)


@pytest.mark.parametrize("turn", [3, 9, 18])
def test_one_repair_is_enough_for_a_log_that_is_corrupt_after_a_crash(servers, scratch, turn):
    with servers.slotwise(*AOF, shards=4) as server, server.client() as client:
        for number in range(20):
            client.pipeline([("SET", key, f"value{number}") for key in "abcdefgh"])
        kill(server)
        log = Path(files(server.dir, "*.incr.aof")[0])
        value = b"value%d\r\n" % turn
        log.write_bytes(log.read_bytes().replace(b"$%d\r\n%s" % (len(value) - 2, value), b"?%d\r\n%s" % (len(value) - 2, value), 1))
        fails("check", server.dir)
        succeeds("check", server.dir, "--fix", "--yes")
        is_healthy(server.dir, scratch)


def test_one_file_of_an_aof_does_not_pass_for_its_data(servers, scratch):
    with servers.slotwise(*AOF, shards=2) as server, server.client() as client:
        client.must("MSET", "a", 1, "b", 2)
        client.must("BGREWRITEAOF")
        rewritten(client)
        for file in files(server.dir, "*.base.rdb") + files(server.dir, "*.incr.aof"):
            is_not_converted(file, scratch, "only one of the files")
            succeeds("info", file)
            succeeds("check", file)
            assert "running server" in fails("check", file, "--fix", "--yes")


def test_a_snapshot_that_lacks_a_part_fails(servers, scratch):
    data = stopped(servers, scratch / "data", "--snapshot-files", "per-shard", shards=4)
    is_healthy(data, scratch)
    first, *_, last = sorted(data.glob("*.rdb"))
    keys_lost = int(succeeds("info", last).stdout.split("db 0: ")[1].split()[0])
    last.unlink()
    fails("check", first)
    is_not_converted(first, scratch, last.name, keys_left=100 - keys_lost)
    is_not_converted(data, scratch, last.name)


def test_an_older_snapshot_does_not_stand_in_for_an_incomplete_one(servers, scratch):
    older = stopped(servers, scratch / "older")
    data = stopped(servers, scratch / "data", "--snapshot-files", "per-shard")
    shutil.copy(older / "dump.rdb", data)
    max(set(data.glob("*.rdb")) - {data / "dump.rdb"}).unlink()
    fails("check", data)
    is_not_converted(data, scratch, "latest snapshot is incomplete")
    is_healthy(data / "dump.rdb", scratch)


def test_a_corrupt_snapshot_beside_the_aof_fails_a_check_of_both(servers, scratch):
    data = stopped(servers, scratch / "data", *AOF)
    cut(data / "dump.rdb", 20)
    for arguments in (("info",), ("check",), ("check", "--fix", "--yes")):
        fails(*arguments, data)
    succeeds("check", data / "appendonlydir")


@pytest.mark.parametrize("aof", [AOF, ()], ids=["aof", "rdb"])
@pytest.mark.parametrize("marker", ["diverged", "restoring"])
def test_a_directory_that_is_marked_as_incomplete_fails(servers, scratch, aof, marker):
    data = stopped(servers, scratch / "data", *aof)
    (data / f"dump.rdb.{marker}").touch()
    fails("check", data)
    is_not_converted(data, scratch, marker, keys_left=100)


def test_a_point_in_time_after_the_end_of_a_truncated_log_is_not_restored(servers, scratch):
    data = scratch / "data"
    data.mkdir()
    with servers.slotwise(*AOF, "--dir", str(data), "--save", "", shards=2) as server, server.client() as client:
        times = []
        for turn in ("first", "second", "third", "fourth"):
            for shard in range(2):
                client.must("SET", cluster_kit.key_in(shard), turn)
            times.append(instant())
        server.stop()
    log = Path(files(data, "*.incr.aof")[0])
    os.truncate(log, log.read_bytes().index(b"third"))
    succeeds("restore", data, new_path(scratch), "--time", times[0])
    assert "truncated" in fails("restore", data, new_path(scratch), "--time", times[2])
    succeeds("restore", data, new_path(scratch), "--time", times[2], "--allow-partial")


@pytest.mark.shards(1, 4)
@pytest.mark.parametrize("fsync", ["everysec", "always"])
def test_the_aof_of_a_busy_server_is_healthy(servers, scratch, shards, fsync):
    options = (*AOF, "--appendfsync", fsync, "--auto-aof-rewrite-percentage", "0")
    with servers.slotwise(*options, shards=shards) as server, server.client() as client:
        with repeating(lambda _, turn: client.must("MSET", *(word for key in "abcdefgh" for word in (key, turn)))) as turns:
            wait_until(turns, 10, "the first write")
            for _ in range(2):
                is_healthy(server.dir, scratch)
                succeeds("log", server.dir, "--command", "DEL")
        kill(server)
        succeeds("check", server.dir, "--fix", "--yes")
        is_healthy(server.dir, scratch)


def test_a_running_server_does_not_excuse_a_log_that_has_lost_writes(servers, scratch):
    with servers.slotwise(*AOF, shards=2) as server, server.client() as client:
        for number in range(100):
            client.must("SET", f"key:{number}", number)
        os.truncate(files(server.dir, "*.incr.aof")[0], 0)
        fails("check", server.dir)
        is_not_converted(server.dir, scratch, "appendonlydir")


def test_a_listing_that_cannot_be_written_fails(servers, scratch):
    data = stopped(servers, scratch / "data", *AOF)
    reader, writer = os.pipe()
    os.close(reader)
    with open(writer, "wb") as closed, open("/dev/full", "wb") as full:
        for arguments, output in itertools.product((("log", data), ("info", data), ("merge", data, "-")), (closed, full)):
            assert subprocess.run([DUMP, *arguments], stdout=output, stderr=subprocess.DEVNULL, timeout=60).returncode == 1, arguments


def test_nothing_is_restored_for_a_replica(scratch):
    (scratch / "backup.rdb").write_bytes(SNAPSHOT)
    command = ("restore", scratch / "backup.rdb", scratch / "data", "--", "--replicaof")
    assert "replicaof" in fails(*command, "127.0.0.1", 1) and not (scratch / "data").exists()
    succeeds(*command, "no", "one")


def diverge(primary, replica):
    primary.must("CONFIG", "SET", "repl-diskless-sync-delay", 3600)  # postpones the repair
    primary.must("LPUSH", "list", 1)
    wait_until(lambda: b"replica_diverged:1" in replica.must("INFO", "replication"), 10, "the divergence")


@pytest.fixture
def pair(servers):
    """A replica that cannot apply LPUSH, and clients of its primary and of it."""
    with servers.slotwise(*AT_ONCE) as primary, primary.client() as writer, \
            servers.slotwise(*AT_ONCE, *NO_LPUSH, "--replicaof", f"127.0.0.1 {primary.port}") as replica, replica.client() as reader:
        writer.must("SET", "key", "value")
        assert writer.must("WAIT", 1, 30_000) == 1
        yield replica, writer, reader
        kill(primary)  # its shutdown would wait for the replica


def test_a_diverged_replica_gives_no_backup(pair, scratch):
    replica, writer, reader = pair
    command = ("backup", "-p", replica.port, scratch / "backup.rdb", "--force")
    succeeds(*command)
    previous = (scratch / "backup.rdb").read_bytes()
    diverge(writer, reader)
    assert "diverged" in fails(*command)
    assert os.listdir(scratch) == ["backup.rdb"] and (scratch / "backup.rdb").read_bytes() == previous
    reader.call("BACKUP", "START")
    wait_until(lambda: b"failed" in reader.must("BACKUP", "STATUS"), 10, "the failure of BACKUP")
    reader.must("REPLCONF", "rdb-only", 1)
    assert "NOMASTERLINK" in str(reader.call("SYNC"))


@pytest.mark.parametrize("diskless, delay", [
    ("yes", ("repl-diskless-sync-delay", 3600)), ("yes", ("rdb-key-save-delay", HOLD_US)), ("no", ("rdb-key-save-delay", HOLD_US)),
], ids=["waiting", "sending", "saving"])
def test_a_backup_fails_if_the_replica_diverges_meanwhile(pair, scratch, delay, diskless):
    replica, writer, reader = pair
    reader.must("CONFIG", "SET", "repl-diskless-sync", diskless, *delay)
    with subprocess.Popen([DUMP, "backup", "-p", str(replica.port), scratch / "backup.rdb"]) as process:
        wait_until(lambda: b"sync_full:1" in reader.must("INFO", "stats"), 10, "the request")
        diverge(writer, reader)
        assert process.wait(60) == 1
    assert not os.listdir(scratch)
    reader.must("CONFIG", "SET", "rdb-key-save-delay", 0)
    wait_until(lambda: info(reader, "rdb_bgsave_in_progress") == "0", 10, "the end of the snapshot")


def test_a_replica_that_has_never_synced_gives_no_backup(servers, scratch, port):
    with servers.slotwise(*AT_ONCE, "--replicaof", f"127.0.0.1 {port}") as replica:
        fails("backup", "-p", replica.port, scratch / "backup.rdb")
    assert not os.listdir(scratch)


def test_a_part_of_a_cluster_is_backed_up_only_on_request(clusters, scratch):
    node = clusters.node(extra=AT_ONCE)
    cluster_kit.ask(node, "CLUSTER", "ADDSLOTSRANGE", 0, 8000)
    command = ("backup", "-p", node.port)
    assert "--single-node" in fails(*command, scratch / "node.rdb")
    assert "8001 of 16384" in fails(*command, "--cluster", scratch / "cluster")
    assert not os.listdir(scratch)
    succeeds(*command, "--single-node", scratch / "node.rdb")
    succeeds(*command, "--cluster", "--allow-partial", scratch / "cluster")
    for arguments in (("check", scratch / "cluster"), ("restore", scratch / "cluster", scratch / "restored")):
        fails(*arguments)
        succeeds(*arguments, "--allow-partial")


def test_a_failed_scheduled_backup_deletes_nothing(clusters, scratch):
    nodes = clusters.cluster("sss", extra=AT_ONCE)

    def status(*options):
        command = [ROOT / "deploy/docker/scheduled-backup.sh", scratch, "1", "-p", str(nodes[0].port), *options]
        return subprocess.run(command, env={"PATH": f"{Path(DUMP).parent}:{os.environ['PATH']}"}, timeout=60).returncode

    assert status("--cluster") == 0
    complete = sorted(scratch.rglob("*.gz"))
    assert len(complete) == 3
    cluster_kit.kill(nodes[2])
    assert status("--cluster") == status() == 1 and sorted(scratch.rglob("*.gz")) == complete
