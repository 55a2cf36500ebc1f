"""Startup and slotwise-dump agree about a directory, and neither skips or destroys data silently."""

import itertools
import os
import random
import shutil
from pathlib import Path

import pytest
from persistence_kit import AOF, DEBUG, Place, info, killed, redis, stall_rewrite, start, tool
from support import encode, wait_until

TORN = encode("SET", "torn", "value")[:-4]
FORMS = (("--snapshot-files", "one"), ("--snapshot-files", "per-shard"))


def starts(servers, place):
    """Whether a server with `appendonly yes` starts."""
    try:
        killed(start(servers, place, *AOF))
    except RuntimeError as error:
        assert "exit status 1" in str(error), f"no orderly refusal: {error}"
        return False
    return True


def write(client, prefix, keys=20):
    for n in range(0, keys, 2):
        client.must("MSET", f"{prefix}:{n}", n, f"{prefix}:{n + 1}", n)


def contents(place, pattern="**/*"):
    return {path: path.read_bytes() for path in Path(place.path).glob(pattern) if path.is_file()}


def manifest(place):
    return Path(place.path, "appendonlydir", "slotwise.manifest")


def listed(place, shard=0):
    """The files of one shard, in the order in which they are loaded."""
    lines = [line.split() for line in manifest(place).read_text().splitlines()]
    return [manifest(place).with_name(line[1]) for line in lines if line[0] == "file" and line[3] == str(shard)]


def append(path, data):
    with open(path, "ab") as file:
        file.write(data)


def finish(client, command):
    client.must(command)
    wait_idle(client)


def wait_idle(client):
    fields = ("aof_rewrite_scheduled", "aof_rewrite_in_progress", "rdb_bgsave_in_progress")
    wait_until(lambda: all(info(client, field) == "0" for field in fields), 20, "the background job")


def flip(path, draw):
    data = bytearray(path.read_bytes())
    data[draw.randrange(len(data))] ^= 1 << draw.randrange(8)
    path.write_bytes(data)


DAMAGES = {
    "missing": lambda path, draw: path.unlink(),
    "empty": lambda path, draw: os.truncate(path, 0),
    "truncated": lambda path, draw: os.truncate(path, draw.randrange(1, path.stat().st_size)),
    "flipped bit": flip,
    "torn": lambda path, draw: append(path, TORN),
    "zeros": lambda path, draw: append(path, bytes(600)),
    "unknown command": lambda path, draw: append(path, encode("NOSUCH", "k")),
    "bad function": lambda path, draw: append(path, encode("FUNCTION", "LOAD", "nonsense")),
}


def comparison(servers, seed):
    """compare(), which corrupts a copy of a directory and holds `check` against startup, and the list of its verdicts."""
    draw = random.Random(seed)
    verdicts = []

    def compare(source, path, name, is_repairable=False):
        with Place() as place:
            shutil.copytree(source.path, place.path, dirs_exist_ok=True)
            DAMAGES[name](Path(place.path) / path.relative_to(source.path), draw)
            before = contents(place)
            done = tool("check", place.path, "--allow-partial")
            what = f"{path.name}, {name}"
            assert contents(place) == before, f"{what}: check changed a file"
            verdicts.append(starts(servers, place))
            assert done.returncode == (0 if verdicts[-1] else 1), f"{what}: startup disagrees with {done}"
            if not verdicts[-1] and (is_repairable or "--fix would" in done.stdout):
                done = tool("check", place.path, "--fix", "--yes")
                assert done.returncode == 0 or not is_repairable, f"{what}: {done}"
                assert (done.returncode == 0 or "can start now" in done.stderr) == starts(servers, place), f"{what}: startup disagrees with {done}"
                left = contents(place).values()
                lost = [file.name for file, data in before.items() if file.suffix == ".aof" and data not in left]
                assert not lost, f"{what}: no copy of {lost} is left"

    return compare, verdicts


def test_check_predicts_startup_for_corrupt_files(servers, seed):
    compare, verdicts = comparison(servers, seed)
    with Place() as source:
        # A base and a log, then a second generation with two logs.
        server = start(servers, source, *AOF)
        write(server.client(), "a")
        finish(server.client(), "BGREWRITEAOF")
        write(server.client(), "b")
        server.client().must("SAVE")
        killed(server)
        server = start(servers, source, *AOF)
        write(server.client(), "c")
        stall_rewrite(server)
        write(server.client(), "d")
        killed(server)
        assert len(listed(source)) == 4, f"files: {listed(source)}"
        for path, name in itertools.product(listed(source), DAMAGES):
            compare(source, path, name, path.suffix == ".aof" and name not in {"missing", "bad function"})
        for name in ("missing", "empty", "flipped bit"):
            compare(source, manifest(source), name)
    assert set(verdicts) == {True, False}, "only one verdict occurred"


def test_check_predicts_startup_for_corrupt_files_of_redis(servers, seed):
    compare, verdicts = comparison(servers, seed)
    with Place() as source:
        with redis(servers, source, *AOF) as theirs:
            write(theirs.client(), "a")
            theirs.client().must("SAVE")
        for path, name in itertools.product(sorted(contents(source, "appendonlydir/*")), ("missing", "torn", "unknown command")):
            compare(source, path, name)
        shutil.rmtree(manifest(source).parent)
        for name in ("empty", "truncated", "zeros"):
            compare(source, Path(source.file), name)
    assert set(verdicts) == {True, False}, "only one verdict occurred"


@pytest.mark.shards(1, 2)
@pytest.mark.parametrize("fsync", ["everysec", "always"])
def test_a_kill_at_each_stage_of_a_rewrite_loses_nothing(servers, shards, fsync):
    def listed_only(server, place):
        before = listed(place)
        server.client().must("BGREWRITEAOF")
        wait_until(lambda: listed(place) != before, 20, "the next manifest")

    def write_to_logs(server, name):
        write(server.client(), name)
        wait_until(lambda: b"mem_aof_buffer:0" in server.client().must("INFO", "memory"), 20, "the journal's write-back")

    stages = {
        "requested": lambda server, _: server.client().must("BGREWRITEAOF"),
        "listed": listed_only,
        "switched": lambda server, _: stall_rewrite(server),
        "appended": lambda server, _: (stall_rewrite(server), write_to_logs(server, "appended")),
        "finished": lambda server, _: finish(server.client(), "BGREWRITEAOF"),
    }
    with Place() as place:
        arguments = (*AOF, *DEBUG, "--appendfsync", fsync)
        server = start(servers, place, *arguments)
        for name, reach in stages.items():
            current = listed(place)[-1]
            write_to_logs(server, name)
            digest = server.client().must("DEBUG", "DIGEST")
            reach(server, place)
            killed(server)
            # The kill interrupts an append to the file that the shard wrote last.
            last = listed(place)[-1]
            append(current if current in listed(place) and not last.stat().st_size else last, TORN)
            done = tool("check", place.path)
            assert done.returncode == 1 and "A server can start" in done.stdout, f"{name}: {done}"
            server = start(servers, place, *arguments)
            assert server.client().must("DEBUG", "DIGEST") == digest, f"{name}, {shards} shards, {fsync}: the data differ"
        killed(server)


def test_no_subcommand_changes_the_files_of_a_running_server(servers):
    def refuses(place, reason, *words):
        before = {path: (path.stat().st_ino, data) for path, data in contents(place).items()}
        done = tool(*words)
        assert done.returncode == 1 and reason in done.stderr, str(done)
        after = contents(place)
        assert after.keys() == before.keys(), f"{words} added or removed a file"
        for path, (inode, data) in before.items():
            assert path.stat().st_ino == inode and after[path].startswith(data), f"{words} changed {path}"

    with Place() as place, Place() as other:
        server = start(servers, place, *AOF)
        write(server.client(), "a")
        server.client().must("SAVE")
        for _ in range(2):
            done = tool("merge", place.path, f"{place.path}/backup.rdb", "--force")
            assert "20 keys" in done.stdout and "a server is writing" in done.stderr, str(done)
        assert "20 keys" in tool("export", place.path, other.path).stdout, "a live directory cannot be read"
        append(listed(place)[-1], TORN)
        for path in (place.path, manifest(place).parent, manifest(place)):
            refuses(place, "running server", "check", path, "--fix", "--yes")
        lock = manifest(place).with_name("appendonly.aof.lock")
        for path in (manifest(place), listed(place)[-1], lock):
            refuses(place, "belongs to an AOF", "merge", other.file, path, "--force")
        lock.unlink()
        refuses(place, "running server", "check", place.path, "--fix", "--yes")
        for more in (AOF, ()):
            if not more:
                server = start(servers, place)
            refuses(place, "running server", "export", other.path, place.path, "--force")
            refuses(place, "running server", "merge", other.path, place.file, "--force")
            killed(server)
        with redis(servers, other, *AOF):
            refuses(other, "running server", "export", place.file, other.path, "--force")


def exported(path):
    """The output of an export."""
    with Place() as out:
        done = tool("export", path, out.path)
        assert (done.returncode == 0) == bool(contents(out)), f"the exit status is wrong: {done}"
        return done.stdout + done.stderr


@pytest.mark.parametrize("more", [*FORMS, ("--dbfilename", "data", "--appendfilename", "log")], ids=["one", "per-shard", "renamed"])
def test_export_and_merge_read_the_latest_data_set_or_refuse(servers, more):
    def expect_export(place, text):
        """Also for a copy whose file times suggest either order."""
        said = exported(place.path)
        assert text in said, said
        for old in ("*", "appendonlydir/*"):
            with Place() as copy:
                shutil.copytree(place.path, copy.path, dirs_exist_ok=True, copy_function=shutil.copyfile)
                for path in contents(copy, old):
                    os.utime(path, (1, 1))
                said = exported(copy.path)
                assert text in said, f"with old {old}: {said}"

    with Place() as place, Place() as out:
        server = start(servers, place, *AOF, *more)
        client = server.client()
        write(client, "a")
        finish(client, "BGSAVE")
        write(client, "b")
        expect_export(place, ": 40 keys")
        client.must("CONFIG", "SET", "appendonly", "no")
        write(client, "c")
        client.must("SAVE")
        killed(server)
        expect_export(place, "two data sets")
        assert "two data sets" in tool("merge", place.path, out.file).stderr, "merge reads the stale AOF"
        assert ": 60 keys" in exported(min(contents(place, "*"))), "the named snapshot is not read whole"
        assert "may be newer" in exported(manifest(place).parent), "no warning about the named AOF"
        server = start(servers, place, *more)
        assert "manifest' is not loaded" in server.log_tail(100), server.log_tail(100)
        server.client().must("CONFIG", "SET", "appendonly", "yes")
        wait_until(lambda server=server: "rewrite finished" in server.log_tail(), 20, "the rewrite")
        write(server.client(), "d")
        killed(server)
        expect_export(place, ": 80 keys")


def test_export_reads_the_latest_data_set_of_redis(servers):
    with Place() as place:
        with redis(servers, place, *AOF) as theirs:
            write(theirs.client(), "a")
            theirs.client().must("SAVE")
            os.utime(place.file, (1, 1))
            write(theirs.client(), "b")
            assert ": 40 keys" in exported(place.path), "Redis's stale snapshot is read"
            theirs.client().must("CONFIG", "SET", "appendonly", "no")
            write(theirs.client(), "c")
            theirs.client().must("SAVE")
        date_aof(place, -1)
        assert ": 60 keys" in exported(place.path), "Redis's stale AOF is read"


@pytest.mark.parametrize("later_writes, text", [(0, ": 20 keys"), (20, "two data sets")], ids=["equal", "different"])
def test_export_compares_files_of_redis_from_the_same_second(servers, later_writes, text):
    """The last append and the save began in the same second, so only equal contents settle it."""
    with Place() as place:
        with redis(servers, place, *AOF) as theirs:
            write(theirs.client(), "a")
            theirs.client().must("SAVE")
            write(theirs.client(), "b", later_writes)
        date_aof(place, 0)
        said = exported(place.path)
        assert text in said, said


def date_aof(place, seconds):
    """Sets the time of the AOF files relative to the second in which Redis began the snapshot."""
    begun_second = int.from_bytes(Path(place.file).read_bytes().split(b"\x05ctime\xc2")[1][:4], "little")
    for path in contents(place, "appendonlydir/*"):
        os.utime(path, (begun_second + seconds,) * 2)


def test_limits_for_clients_drop_no_logged_write(servers):
    with Place() as place:
        server = start(servers, place, *AOF, "--appendfsync", "always")
        commands = [("SETRANGE", "a", 2 << 20, "x"), ("APPEND", "a", "y"), ("SETBIT", "b", 16 << 20, 1), ("BITFIELD", "c", "SET", "u8", 16 << 20, 1)]
        lengths = [("STRLEN", key) for key in "abc"]
        expected = server.client().pipeline(commands + lengths)[-3:]
        killed(server)
        server = start(servers, place, *AOF, "--proto-max-bulk-len", "1mb")
        assert server.client().pipeline(lengths) == expected, "a lower proto-max-bulk-len loses writes"


@pytest.mark.parametrize("tail, text", [
    pytest.param(encode("INCR", "k"), "1 commands fail", id="failing-command"),
    pytest.param(encode("MULTI") + encode("DEL", "k"), "truncated in a command", id="open-transaction"),
])
def test_check_reports_the_writes_that_replay_drops(tail, text):
    with Place() as place:
        Path(place.path, "appendonly.aof").write_bytes(encode("SET", "k", "text") + tail)
        done = tool("check", place.path)
        assert done.returncode == 1 and text in done.stdout and "A server can start" in done.stdout, str(done)


def test_export_names_the_redis_version_that_reads_it(servers):
    with Place() as place:
        client = start(servers, place, *AOF, "--databases", "32").client()
        for text, *commands in (
            ("10: needs Redis 7.0", "HSET h f 1"),
            ("12: needs Redis 7.4", "HEXPIRE h 9999 FIELDS 1 f"),
            ("10: needs Redis 7.0", "DEL h"),
            ("13: needs Redis 8.6", "XADD s IDMP producer one * f 1"),
            ("14: needs Redis 8.8", "XADD t 1-1 f 1", "XGROUP CREATE t g 0", "XREADGROUP GROUP g c STREAMS t >", "XNACK t g FAIL IDS 1 1-1"),
            ("'databases 21'", "SELECT 20", "SET k 1"),
        ):
            for command in commands:
                client.must(*command.split())
            said = exported(place.path)
            assert text in said, said


def test_an_aof_of_valkey_is_exported_and_loaded(servers):
    with Place() as place:
        # Valkey 9 begins an AOF base with its own magic.
        Path(place.path, "appendonly.aof").write_bytes(b"VALKEY080\xfe\0\0\1k\1v\xff" + bytes(8) + encode("SET", "later", 1))
        assert ": 2 keys" in exported(place.path), "Valkey's AOF is not exported"
        assert start(servers, place, *AOF).client().must("DBSIZE") == 2, "Valkey's AOF is not loaded"


def restore(backup):
    for path, data in backup.items():
        path.write_bytes(data)
        os.utime(path, (1, 1))


def preserved(place):
    return sorted(contents(place, "*.not-loaded-*").values())


@pytest.mark.parametrize("is_running", [False, True], ids=["stopped", "running"])
@pytest.mark.parametrize("aof", [AOF, ()], ids=["aof", "rdb"])
@pytest.mark.parametrize("saved_as, form", list(itertools.product(FORMS, FORMS)), ids=lambda form: form[1])
def test_a_restored_snapshot_is_loaded_or_preserved(servers, saved_as, form, aof, is_running):
    with Place() as place:
        what = f"{saved_as[1]} over {form[1]}, AOF {bool(aof)}, running {is_running}"
        server = start(servers, place, *aof, *saved_as)
        write(server.client(), "a")
        server.client().must("SAVE")
        backup = contents(place, "*.rdb")
        killed(server)
        server = start(servers, place, *aof, *form)
        server.client().must("FLUSHALL")
        finish(server.client(), "BGSAVE")
        assert not preserved(place), f"{what}: the server's own snapshot is preserved"
        restore(backup)
        if not is_running:
            killed(server)
            server = start(servers, place, *aof, *form)
        is_loaded = server.client().must("DBSIZE") == 20
        if not is_loaded and not is_running:
            assert f"{min(backup).name}' is not loaded" in server.log_tail(100), f"{what}: {server.log_tail(100)}"
        server.client().must("SAVE")
        assert is_loaded or preserved(place) == sorted(backup.values()), f"{what}: the backup is lost"
        killed(server)


def test_only_the_last_three_unloaded_snapshots_are_preserved(servers):
    with Place() as place:
        client = start(servers, place).client()
        for size in range(1, 6):
            Path(place.file).write_bytes(b"x" * size)
            client.must("SAVE")
        assert preserved(place) == [b"xxx", b"xxxx", b"xxxxx"], f"preserved: {preserved(place)}"
