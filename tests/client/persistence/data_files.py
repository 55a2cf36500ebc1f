"""Startup and slotwise-dump agree about a directory, and neither skips or destroys data silently.

    verdicts   `check` predicts startup for many kinds of corruption, changes nothing, and `--fix` reports the truth
    kills      kill -9 at each stage of an AOF rewrite loses no acknowledged write, even with a torn append
    live       no subcommand changes the files of a running server
    stale      `export` and `merge` read the latest data set, or refuse
    versions   `export` names the Redis version that reads its output
    restored   a snapshot that was never loaded is reported, and survives the next save
    replay     limits for clients drop no logged write, and `check` reports the writes that replay does drop

    tests/run.py data_files [--slotwise PATH] [--redis PATH] [--shards N] [--seed N] [CHECK ...]
"""

import itertools
import os
import random
import shutil
import sys
from pathlib import Path

import recovery
from persistence import Place, expect, info
from recovery import AOF, begun, killed, tool
from support import encode, redis, slotwise, wait_until

TORN = encode("SET", "torn", "value")[:-4]
FORMS = (("--snapshot-files", "one"), ("--snapshot-files", "per-shard"))


def start(options, place, *more):
    return begun(slotwise(options.slotwise, options.shards, place.args(*more)))


def starts(options, place):
    """Whether a server with `appendonly yes` starts."""
    try:
        killed(start(options, place, *AOF))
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


def stall_rewrite(server):
    """Returns when all shards have switched to their next file. The bases take minutes."""
    server.client().must("CONFIG", "SET", "rdb-key-save-delay", 10_000_000)
    server.client().must("BGREWRITEAOF")
    wait_until(lambda: "rewriting started" in server.log_tail(), 20, "the rewrite to start")


def check_verdicts(options):
    draw = random.Random(options.seed)

    def flip(path):
        data = bytearray(path.read_bytes())
        data[draw.randrange(len(data))] ^= 1 << draw.randrange(8)
        path.write_bytes(data)

    damages = {
        "missing": Path.unlink,
        "empty": lambda path: os.truncate(path, 0),
        "truncated": lambda path: os.truncate(path, draw.randrange(1, path.stat().st_size)),
        "flipped bit": flip,
        "torn": lambda path: append(path, TORN),
        "zeros": lambda path: append(path, bytes(600)),
        "unknown command": lambda path: append(path, encode("NOSUCH", "k")),
        "bad function": lambda path: append(path, encode("FUNCTION", "LOAD", "nonsense")),
    }
    verdicts = []

    def compare(source, path, name, is_repairable=False):
        with Place() as place:
            shutil.copytree(source.path, place.path, dirs_exist_ok=True)
            damages[name](Path(place.path) / path.relative_to(source.path))
            before = contents(place)
            done = tool(options, "check", place.path)
            what = f"{path.name}, {name}"
            assert contents(place) == before, f"{what}: check changed a file"
            verdicts.append(starts(options, place))
            assert done.returncode == (0 if verdicts[-1] else 1), f"{what}: startup disagrees with {done}"
            if not verdicts[-1] and (is_repairable or "--fix would" in done.stdout):
                done = tool(options, "check", place.path, "--fix", "--yes")
                assert done.returncode == 0 or not is_repairable, f"{what}: {done}"
                assert (done.returncode == 0) == starts(options, place), f"{what}: startup disagrees with {done}"
                left = contents(place).values()
                lost = [file.name for file, data in before.items() if file.suffix == ".aof" and data not in left]
                assert not lost, f"{what}: no copy of {lost} is left"

    with Place() as source:
        # A base and a log, then a second generation with two logs.
        server = start(options, source, *AOF)
        write(server.client(), "a")
        finish(server.client(), "BGREWRITEAOF")
        write(server.client(), "b")
        server.client().must("SAVE")
        killed(server)
        server = start(options, source, *AOF)
        write(server.client(), "c")
        stall_rewrite(server)
        write(server.client(), "d")
        killed(server)
        assert len(listed(source)) == 4, f"files: {listed(source)}"
        for path, name in itertools.product(listed(source), damages):
            compare(source, path, name, path.suffix == ".aof" and name not in {"missing", "bad function"})
        for name in ("missing", "empty", "flipped bit"):
            compare(source, manifest(source), name)
    with Place() as source:
        with redis(options.redis, source.args(*AOF)) as theirs:
            write(theirs.client(), "a")
            theirs.client().must("SAVE")
        for path, name in itertools.product(sorted(contents(source, "appendonlydir/*")), ("missing", "torn", "unknown command")):
            compare(source, path, name)
        shutil.rmtree(manifest(source).parent)
        for name in ("empty", "truncated", "zeros"):
            compare(source, Path(source.file), name)
    assert set(verdicts) == {True, False}, "only one verdict occurred"
    print(f"  {len(verdicts)} directories, of which {sum(verdicts)} start")


def check_kills(options):
    def listed_only(server, place):
        before = listed(place)
        server.client().must("BGREWRITEAOF")
        wait_until(lambda: listed(place) != before, 20, "the next manifest")

    stages = {
        "requested": lambda server, _: server.client().must("BGREWRITEAOF"),
        "listed": listed_only,
        "switched": lambda server, _: stall_rewrite(server),
        "appended": lambda server, _: (stall_rewrite(server), write(server.client(), "appended")),
        "finished": lambda server, _: finish(server.client(), "BGREWRITEAOF"),
    }
    for shards, fsync in ((1, "everysec"), (options.shards, "always"), (options.shards, "everysec")):
        with Place() as place:
            arguments = place.args(*AOF, "--appendfsync", fsync)
            server = begun(slotwise(options.slotwise, shards, arguments))
            for name, reach in stages.items():
                current = listed(place)[-1]
                write(server.client(), name)
                digest = server.client().must("DEBUG", "DIGEST")
                reach(server, place)
                killed(server)
                # The kill interrupts an append to the file that the shard wrote last.
                last = listed(place)[-1]
                append(current if current in listed(place) and not last.stat().st_size else last, TORN)
                done = tool(options, "check", place.path)
                assert done.returncode == 0 and "A server starts" in done.stdout, f"{name}: {done}"
                server = begun(slotwise(options.slotwise, shards, arguments))
                assert server.client().must("DEBUG", "DIGEST") == digest, f"{name}, {shards} shards, {fsync}: the data differ"
            killed(server)


def check_live(options):
    def refuses(place, reason, *words):
        before = {path: (path.stat().st_ino, data) for path, data in contents(place).items()}
        done = tool(options, *words)
        assert done.returncode == 1 and reason in done.stderr, str(done)
        after = contents(place)
        assert after.keys() == before.keys(), f"{words} added or removed a file"
        for path, (inode, data) in before.items():
            assert path.stat().st_ino == inode and after[path].startswith(data), f"{words} changed {path}"

    with Place() as place, Place() as other:
        server = start(options, place, *AOF)
        write(server.client(), "a")
        server.client().must("SAVE")
        for _ in range(2):
            done = tool(options, "merge", place.path, f"{place.path}/backup.rdb", "--force")
            assert "20 keys" in done.stdout and "a server is writing" in done.stderr, str(done)
        assert "20 keys" in tool(options, "export", place.path, other.path).stdout, "a live directory cannot be read"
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
                server = start(options, place)
            refuses(place, "running server", "export", other.path, place.path, "--force")
            refuses(place, "running server", "merge", other.path, place.file, "--force")
            killed(server)
        with redis(options.redis, other.args(*AOF)):
            refuses(other, "running server", "export", place.file, other.path, "--force")


def exported(options, path):
    """The output of an export."""
    with Place() as out:
        done = tool(options, "export", path, out.path)
        assert (done.returncode == 0) == bool(contents(out)), f"the exit status is wrong: {done}"
        return done.stdout + done.stderr


def check_stale(options):
    def expect_export(place, text):
        """Also for a copy whose file times suggest either order."""
        said = exported(options, place.path)
        assert text in said, said
        for old in ("*", "appendonlydir/*"):
            with Place() as copy:
                shutil.copytree(place.path, copy.path, dirs_exist_ok=True, copy_function=shutil.copyfile)
                for path in contents(copy, old):
                    os.utime(path, (1, 1))
                said = exported(options, copy.path)
                assert text in said, f"with old {old}: {said}"

    for more in (*FORMS, ("--dbfilename", "data", "--appendfilename", "log")):
        with Place() as place, Place() as out:
            server = start(options, place, *AOF, *more)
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
            assert "two data sets" in tool(options, "merge", place.path, out.file).stderr, "merge reads the stale AOF"
            assert ": 60 keys" in exported(options, min(contents(place, "*"))), "the named snapshot is not read whole"
            assert "may be newer" in exported(options, manifest(place).parent), "no warning about the named AOF"
            server = start(options, place, *more)
            assert "manifest' is not loaded" in server.log_tail(100), server.log_tail(100)
            server.client().must("CONFIG", "SET", "appendonly", "yes")
            wait_until(lambda server=server: "rewrite finished" in server.log_tail(), 20, "the rewrite")
            write(server.client(), "d")
            killed(server)
            expect_export(place, ": 80 keys")
    with Place() as place:
        with redis(options.redis, place.args(*AOF)) as theirs:
            write(theirs.client(), "a")
            theirs.client().must("SAVE")
            os.utime(place.file, (1, 1))
            write(theirs.client(), "b")
            assert ": 40 keys" in exported(options, place.path), "Redis's stale snapshot is read"
            theirs.client().must("CONFIG", "SET", "appendonly", "no")
            write(theirs.client(), "c")
            theirs.client().must("SAVE")
        date_aof(place, -1)
        assert ": 60 keys" in exported(options, place.path), "Redis's stale AOF is read"
    # The last append and the save began in the same second, so only equal contents settle it.
    for later_writes, text in ((0, ": 20 keys"), (20, "two data sets")):
        with Place() as place:
            with redis(options.redis, place.args(*AOF)) as theirs:
                write(theirs.client(), "a")
                theirs.client().must("SAVE")
                write(theirs.client(), "b", later_writes)
            date_aof(place, 0)
            said = exported(options, place.path)
            assert text in said, said


def date_aof(place, seconds):
    """Sets the time of the AOF files relative to the second in which Redis began the snapshot."""
    begun_second = int.from_bytes(Path(place.file).read_bytes().split(b"\x05ctime\xc2")[1][:4], "little")
    for path in contents(place, "appendonlydir/*"):
        os.utime(path, (begun_second + seconds,) * 2)


def check_replay(options):
    with Place() as place:
        server = start(options, place, *AOF, "--appendfsync", "always")
        commands = [("SETRANGE", "a", 2 << 20, "x"), ("APPEND", "a", "y"), ("SETBIT", "b", 16 << 20, 1), ("BITFIELD", "c", "SET", "u8", 16 << 20, 1)]
        lengths = [("STRLEN", key) for key in "abc"]
        expected = server.client().pipeline(commands + lengths)[-3:]
        killed(server)
        server = start(options, place, *AOF, "--proto-max-bulk-len", "1mb")
        assert server.client().pipeline(lengths) == expected, "a lower proto-max-bulk-len loses writes"
    for tail, text in ((encode("INCR", "k"), "1 commands fail"), (encode("MULTI") + encode("DEL", "k"), "ends within")):
        with Place() as place:
            Path(place.path, "appendonly.aof").write_bytes(encode("SET", "k", "text") + tail)
            done = tool(options, "check", place.path)
            assert done.returncode == 0 and text in done.stdout and "A server starts" in done.stdout, str(done)


def check_versions(options):
    with Place() as place:
        client = start(options, place, *AOF, "--databases", "32").client()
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
            said = exported(options, place.path)
            assert text in said, said
    with Place() as place:
        # Valkey 9 begins an AOF base with its own magic.
        Path(place.path, "appendonly.aof").write_bytes(b"VALKEY080\xfe\0\0\1k\1v\xff" + bytes(8) + encode("SET", "later", 1))
        assert ": 2 keys" in exported(options, place.path), "Valkey's AOF is not exported"
        assert start(options, place, *AOF).client().must("DBSIZE") == 2, "Valkey's AOF is not loaded"


def check_restored(options):
    def restore(backup):
        for path, data in backup.items():
            path.write_bytes(data)
            os.utime(path, (1, 1))

    def preserved(place):
        return sorted(contents(place, "*.not-loaded-*").values())

    for saved_as, form, aof, is_running in itertools.product(FORMS, FORMS, (AOF, ()), (False, True)):
        with Place() as place:
            what = f"{saved_as[1]} over {form[1]}, AOF {bool(aof)}, running {is_running}"
            server = start(options, place, *aof, *saved_as)
            write(server.client(), "a")
            server.client().must("SAVE")
            backup = contents(place, "*.rdb")
            killed(server)
            server = start(options, place, *aof, *form)
            server.client().must("FLUSHALL")
            finish(server.client(), "BGSAVE")
            assert not preserved(place), f"{what}: the server's own snapshot is preserved"
            restore(backup)
            if not is_running:
                killed(server)
                server = start(options, place, *aof, *form)
            is_loaded = server.client().must("DBSIZE") == 20
            if not is_loaded and not is_running:
                assert f"{min(backup).name}' is not loaded" in server.log_tail(100), f"{what}: {server.log_tail(100)}"
            server.client().must("SAVE")
            assert is_loaded or preserved(place) == sorted(backup.values()), f"{what}: the backup is lost"
            killed(server)
    with Place() as place:
        client = start(options, place).client()
        for size in range(1, 6):
            Path(place.file).write_bytes(b"x" * size)
            client.must("SAVE")
        assert preserved(place) == [b"xxx", b"xxxx", b"xxxxx"], f"preserved: {preserved(place)}"


CHECKS = {
    "verdicts": check_verdicts, "kills": check_kills, "live": check_live, "stale": check_stale, "versions": check_versions,
    "restored": check_restored, "replay": check_replay,
}

if __name__ == "__main__":
    sys.exit(recovery.main("data_files", CHECKS, shards=2))
