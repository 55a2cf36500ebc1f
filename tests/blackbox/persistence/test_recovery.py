"""Does a start bring back what append-only files hold: ours under any number of shards, and Redis's of all kinds?"""

import fcntl
import os
import random
import shutil
import time

import dataset_kit
import pytest
from dataset_kit import Values, fill, timeless
from persistence_kit import AOF, DEBUG, LOOSE, Place, info, killed, redis, refusal, rewritten, running, start, tool, unpack_release
from support import wait_until

pytestmark = pytest.mark.shards(1, 4, soak=(2, 3, 5, 8))
expensive = pytest.mark.shards(4, soak=(1, 2, 3, 5, 8))

LIBRARY = "#!lua name=l\nredis.register_function('f', function() return 7 end)"
DBS = (0, 3, 15)


@pytest.fixture
def keys(size):
    """Random keys for each database."""
    return size(15, 60)


def same(left, right, names, what):
    """Two servers hold the same keys, and no others."""
    dataset_kit.same(left, right, names, what, timeless)


def picture(client):
    """All keys with their digests and expiry times."""
    found = {}
    for db in range(16):
        client.must("SELECT", db)
        for key in client.must("KEYS", "*"):
            found[db, key] = client.pipeline([("TYPE", key), ("DEBUG", "DIGEST-VALUE", key), ("PEXPIRETIME", key)])
    client.must("SELECT", 0)
    return found


def encodings(left, right, names, what):
    """OBJECT ENCODING, but for what 7.2 keeps in forms that 7.0 does not have."""
    for key in dataset_kit.in_both(left, right, names):
        a, b = left.must("OBJECT", "ENCODING", key), right.must("OBJECT", "ENCODING", key)
        newer = {a, b} in ({b"listpack", b"hashtable"}, {b"listpack", b"quicklist"}, {b"intset", b"hashtable"})
        assert a == b or newer, f"{what}: {key} is {a} there and {b} here"


def make(client, values, keys):
    """A data set by everything that leaves something in a log."""
    names = fill(client, values, keys, True, DBS)
    client.must("SELECT", 3)
    client.must("FUNCTION", "LOAD", LIBRARY)
    client.must("MULTI")
    client.must("SET", "in:multi", "1")
    client.must("SELECT", 0)
    client.must("RPUSH", "in:multi", "a", "b")
    client.must("EXEC")
    client.must("EVAL", "for i = 1, 5 do redis.call('ZADD', KEYS[1], i, 'm' .. i) end", 1, "by:script")
    client.must("SADD", "popped", *range(50))
    client.must("SPOP", "popped", 20)
    client.must("SET", "counter", "10", "EX", 100000)
    client.must("INCRBYFLOAT", "counter", "0.5")
    client.must("SET", "gone", "x", "PX", 1)
    client.must("SET", "renamed", "x")
    client.must("RENAME", "renamed", "{other}name")
    client.must("SWAPDB", 3, 4)
    client.must("SWAPDB", 4, 3)
    time.sleep(0.01)
    client.call("GET", "gone")
    more = [(0, k) for k in ("in:multi", "by:script", "popped", "counter", "{other}name")] + [(3, "in:multi")]
    return sorted(set(names) | set(more))


def written_by_redis(servers, seed, keys, place, preamble, rewrite, extra=()):
    """A running Redis with a data set in its files, and a client."""
    values = Values(seed)
    theirs = redis(servers, place, *AOF, "--aof-use-rdb-preamble", preamble, *extra).start()
    b = theirs.client()
    names = make(b, values, keys)
    if rewrite:
        b.must("BGREWRITEAOF")
        rewritten(b)
        values = Values(seed + 1)
        b.must("SELECT", 0)
        for _, key in names[:20]:
            b.must("DEL", key)
        names = sorted(set(names[20:]) | set(fill(b, values, 20, True, (0, 15))))
        b.must("SELECT", 0)
        names = [name for name in names if exists(b, name)]
    # What a log cannot tell (how many entries a group has read, in 7.0) is no part of what it brings back.
    b.must("DEBUG", "LOADAOF")
    return theirs, b, [name for name in names if exists(b, name)]


def exists(client, name):
    client.must("SELECT", name[0])
    return client.must("EXISTS", name[1]) == 1


def copied(source, target):
    shutil.copytree(os.path.join(source.path, "appendonlydir"), os.path.join(target.path, "appendonlydir"))


def refused(servers, place, *more):
    """What a start says that must not succeed."""
    return refusal(servers.slotwise(*place.args(*AOF, *more)))


@expensive
@pytest.mark.parametrize("preamble", ["yes", "no"])
@pytest.mark.parametrize("rewrite", [False, True], ids=["fresh", "rewritten"])
def test_an_aof_directory_of_redis_is_loaded(servers, seed, keys, preamble, rewrite):
    with Place() as source, Place() as place:
        theirs, b, names = written_by_redis(servers, seed, keys, source, preamble, rewrite, LOOSE if rewrite else ())
        copied(source, place)
        what = f"preamble {preamble}, rewrite {rewrite}"
        for shards in (servers.shards, servers.shards % 4 + 1):
            with running(servers, place, *AOF, *(LOOSE if rewrite else ()), shards=shards) as ours:
                a = ours.client()
                same(b, a, names, what)
                if not os.path.exists(os.path.join(place.path, "seen")):
                    encodings(b, a, names, what)  # later starts read our own base
                    open(os.path.join(place.path, "seen"), "w").close()
                a.must("SELECT", 0)
                assert a.must("FCALL", "f", 0) == 7, f"{what}: the function is lost"
                assert info(a, "loading") == "0", "it still loads"
        # Redis goes on in its files: these are no longer what our set was made from.
        incremental = [n for n in os.listdir(f"{place.path}/appendonlydir") if n.endswith("incr.aof") and
                       n.count(".") == 4]
        with open(f"{place.path}/appendonlydir/{sorted(incremental)[-1]}", "ab") as file:
            file.write(b"*2\r\n$6\r\nSELECT\r\n$1\r\n0\r\n")
        text = refused(servers, place)
        assert "two data sets" in text and "appendonly.aof.manifest" in text, text


@expensive
@pytest.mark.parametrize("preamble", ["yes", "no"])
def test_a_single_aof_of_redis_6_is_loaded(servers, seed, keys, preamble):
    with Place() as source, Place() as place, Place() as cut:
        theirs, b, names = written_by_redis(servers, seed, keys, source, preamble, True)
        directory = os.path.join(source.path, "appendonlydir")
        files = sorted(os.listdir(directory), key=lambda name: "incr" in name)
        files = [name for name in files if not name.endswith("manifest")]
        whole = b"".join(open(os.path.join(directory, name), "rb").read() for name in files)
        assert whole.startswith(b"REDIS") == (preamble == "yes"), "the base is of the other kind"
        open(os.path.join(place.path, "appendonly.aof"), "wb").write(b"#TS:1628217470\r\n" * (preamble == "no") + whole)
        with running(servers, place, *AOF) as ours:
            same(b, ours.client(), names, f"a single log, preamble {preamble}")
        with running(servers, place, *AOF, shards=servers.shards + 1) as ours:
            same(b, ours.client(), names, "the same at the next start")
        log = os.path.join(place.path, "appendonly.aof")
        os.utime(log, (1, 1))
        with running(servers, place, *AOF) as ours:
            same(b, ours.client(), names, "with another date on the log")
        open(log, "ab").write(b"#\r\n")
        assert "two data sets" in refused(servers, place), "a log that has changed is passed over"
        # A script instead of what it did, and a function, which no Redis writes down.
        select = b"*2\r\n$6\r\nSELECT\r\n$1\r\n0\r\n"
        text = b"redis.call('SET', 'by:log', 'script')"
        script = b"*3\r\n$4\r\nEVAL\r\n$%d\r\n%s\r\n$1\r\n0\r\n" % (len(text), text)
        log = os.path.join(cut.path, "appendonly.aof")
        open(log, "wb").write(whole + select + script)
        with running(servers, cut, *AOF) as ours:
            assert ours.client().must("GET", "by:log") == b"script", "a script in a log has not been run"
        shutil.rmtree(os.path.join(cut.path, "appendonlydir"))
        open(log, "wb").write(whole + script.replace(b"$4\r\nEVAL", b"$5\r\nFCALL"))
        text = refused(servers, cut)
        assert "has a script at offset" in text and str(len(whole)) in text, text


@expensive
def test_a_truncated_aof_loads_as_in_redis(servers, seed, keys, size):
    draw = random.Random(seed)
    with Place() as source:
        theirs, b, names = written_by_redis(servers, seed, keys, source, "yes", True)
        # A unit at the end, so that cuts fall into it.
        b.must("SELECT", 0)
        b.must("MULTI")
        for n in range(30):
            b.must("SET", f"late:{n}", "x" * n)
        b.must("EXEC")
        theirs.stop()
        directory = os.path.join(source.path, "appendonlydir")
        last = sorted(name for name in os.listdir(directory) if "incr" in name)[-1]
        whole = os.path.getsize(os.path.join(directory, last))
        cuts = [whole - 1, whole - 20, whole - 400] + [draw.randrange(1, whole) for _ in range(size(2, 40))]
        for length in cuts:
            with Place() as left, Place() as right:
                for place in (left, right):
                    copied(source, place)
                    os.truncate(os.path.join(place.path, "appendonlydir", last), length)
                if length == cuts[0]:
                    text = refused(servers, left, "--aof-load-truncated", "no")
                    assert "Unexpected end of file reading the append only file" in text, text
                with redis(servers, left, *AOF) as theirs:
                    with running(servers, right, *AOF) as ours:
                        a, b = ours.client(), theirs.client()
                        found = []
                        for db in DBS:
                            b.must("SELECT", db)
                            found += [(db, key) for key in b.must("KEYS", "*")]
                        same(b, a, found, f"cut at {length} of {whole}")


@expensive
def test_a_corrupt_aof_of_redis_stops_startup(servers, seed, keys):
    with Place() as source:
        theirs, b, _ = written_by_redis(servers, seed, keys, source, "yes", True)
        theirs.stop()
        directory = os.path.join(source.path, "appendonlydir")
        last = sorted(name for name in os.listdir(directory) if "incr" in name)[-1]
        whole = open(os.path.join(directory, last), "rb").read()
        middle = whole.index(b"\r\n*", len(whole) // 2) + 2
        unknown = b"*2\r\n$7\r\nNOSUCHC\r\n$1\r\nk\r\n"
        for name, damaged, text in (
            ("zeros at the end", whole + bytes(100), "Bad file format reading the append only file"),
            ("a flipped byte", whole[:middle] + b"+" + whole[middle + 1:], f"at offset {middle}"),
            ("an unknown command", whole + unknown, "Unknown command 'NOSUCHC' reading the append only file"),
            ("a database too many", whole + b"*2\r\n$6\r\nSELECT\r\n$2\r\n16\r\n", "selects database '16'"),
        ):
            with Place() as place:
                copied(source, place)
                open(os.path.join(place.path, "appendonlydir", last), "wb").write(damaged)
                said = refused(servers, place)
                assert text in said, f"{name}: {said}"
        for name, damage, text in (
            ("an empty manifest", lambda text: b"", "Found an empty AOF manifest"),
            ("a manifest cut short", lambda text: text[:-1], "too long line"),
            ("a file that is not there", lambda text: text.replace(b"incr", b"incs"), "No such file or directory"),
        ):
            with Place() as place:
                copied(source, place)
                path = os.path.join(place.path, "appendonlydir", "appendonly.aof.manifest")
                text_before = open(path, "rb").read()
                open(path, "wb").write(damage(text_before))
                said = refused(servers, place)
                assert text in said, f"{name}: {said}"
        with Place() as place:
            copied(source, place)
            os.remove(os.path.join(place.path, "appendonlydir", "appendonly.aof.manifest"))
            said = refused(servers, place)
            assert "but no manifest" in said, said


def test_a_corrupt_log_or_manifest_stops_startup(servers):
    with Place() as place:
        ours = start(servers, place, *AOF)
        a = ours.client()
        for n in range(200):
            a.must("SET", f"key:{n}", "x" * 20)
        killed(ours)
        directory = os.path.join(place.path, "appendonlydir")
        log = max((n for n in os.listdir(directory) if n.endswith("incr.aof")),
                  key=lambda n: os.path.getsize(os.path.join(directory, n)))
        path = os.path.join(directory, log)
        content = open(path, "rb").read()
        middle = content.index(b"\r\n*", len(content) // 2) + 2
        open(path, "wb").write(content[:middle] + b"?" + content[middle + 1:])
        said = refused(servers, place)
        assert log in said and f"offset {middle}" in said and "slotwise-dump check" in said, said
        open(path, "wb").write(content)
        manifest = os.path.join(directory, "slotwise.manifest")
        text = open(manifest, "rb").read()
        open(manifest, "wb").write(text.replace(b"relaxed", b"always"))
        said = refused(servers, place)
        assert "is invalid: line" in said and "checksum" in said, said
        open(manifest, "wb").write(text)
        with running(servers, place, *AOF) as ours:
            assert ours.client().must("DBSIZE") == 200, "the files were changed by refusals"


def test_two_unrelated_data_sets_stop_startup(servers):
    with Place() as place:
        # A snapshot that a user puts where nothing is: taken in, and not asked about again.
        with redis(servers, place) as theirs:
            theirs.client().must("MSET", "a", "1", "b", "2")
            theirs.client().must("SAVE")
        for _ in range(2):
            with running(servers, place, *AOF) as ours:
                a = ours.client()
                assert a.must("GET", "a") == b"1" and a.must("DBSIZE") == 2, "the snapshot is not taken in"
        with running(servers, place, *AOF) as ours:
            a = ours.client()
            a.must("SET", "c", "3")
            a.must("SAVE")  # ours, and newer than the log: no question
        with running(servers, place, *AOF) as ours:
            assert ours.client().must("DBSIZE") == 3, "a write is lost"
        time.sleep(0.05)
        with Place() as other:
            with redis(servers, other) as theirs:
                theirs.client().must("SET", "stranger", "1")
                theirs.client().must("SAVE")
            shutil.copy2(other.file, place.file)
        said = refused(servers, place)
        assert "two data sets" in said and "dump.rdb" in said and "slotwise.manifest" in said, said
        os.rename(place.file, place.file + ".away")
        with running(servers, place, *AOF) as ours:
            assert ours.client().must("DBSIZE") == 3, "the own files are not gone on with"
        os.rename(place.file + ".away", place.file)
        os.rename(os.path.join(place.path, "appendonlydir"), os.path.join(place.path, "away"))
        with running(servers, place, *AOF) as ours:
            assert ours.client().must("KEYS", "*") == [b"stranger"], "the other file is not taken in"
        # Without append-only files the snapshot is what counts.
        with running(servers, place) as ours:
            assert ours.client().must("KEYS", "*") == [b"stranger"], "appendonly no loads something else"


def test_a_directory_from_redis_starts_after_a_copy_chmod_or_hard_link(servers):
    """What a start must not ask about: the directory is the same, however it came to lie there."""
    def hard_link(path):
        os.link(f"{path}/dump.rdb", f"{path}/backup.rdb")

    def new_owner(path):
        for directory, _, names in os.walk(path):
            for name in names:
                os.chmod(os.path.join(directory, name), 0o640)

    def plain_copy(path):
        shutil.move(path, path + ".old")
        shutil.copytree(path + ".old", path, copy_function=shutil.copyfile)
        shutil.rmtree(path + ".old")

    with Place() as place:
        with redis(servers, place, *AOF, "--save", "3600", "1") as theirs:
            theirs.client().must("MSET", "a", "1", "b", "2")
            theirs.stop()  # saves a snapshot
        ours = start(servers, place, *AOF)
        ours.client().must("SET", "c", "3")
        killed(ours)
        for change in (hard_link, new_owner, plain_copy, plain_copy):
            change(place.path)
            ours = start(servers, place, *AOF)
            assert ours.client().must("DBSIZE") == 3, f"{change.__name__}: a write is lost"
            killed(ours)
        # Redis goes on in its files: that is another data set.
        with redis(servers, place, *AOF) as theirs:
            theirs.client().must("SET", "only", "there")
        assert "two data sets" in refused(servers, place), "what Redis has written since is passed over"


def test_servers_with_their_own_file_names_share_a_directory(servers):
    def named(name):
        return (*AOF, "--appendfilename", f"{name}.aof", "--dbfilename", f"{name}.rdb")

    with Place() as place:
        first = start(servers, place, *named("a"))
        second = start(servers, place, *named("b"))
        first.client().must("SET", "a", "1")
        second.client().must("MSET", "b", "1", "c", "1")
        said = refused(servers, place, *named("b")[2:])
        assert "another server (process" in said and "'b.aof.*'" in said and "its own" in said, said
        second.client().must("BGREWRITEAOF")
        rewritten(second.client())
        killed(first)
        killed(second)
        for name, keys in (("b", 2), ("a", 1)):
            with running(servers, place, *named(name)) as ours:
                assert ours.client().must("DBSIZE") == keys, f"'{name}' has not its own keys"
        directory = os.path.join(place.path, "appendonlydir")
        # As an earlier version has left it: one name for all manifests.
        os.rename(f"{directory}/a.aof.slotwise.manifest", f"{directory}/slotwise.manifest")
        with running(servers, place, *AOF, "--dbfilename", "c.rdb") as ours:
            assert ours.client().must("DBSIZE") == 0, "a set of another name is taken for this one"
        with running(servers, place, *named("a")) as ours:
            assert ours.client().must("DBSIZE") == 1, "the set of an earlier version is lost"
        # And as it holds the directory while it runs.
        held = os.open(directory, os.O_RDONLY)
        fcntl.flock(held, fcntl.LOCK_EX)
        said = refused(servers, place, *named("a")[2:])
        assert "earlier version" in said, said
        os.close(held)


def test_an_export_takes_the_data_back_to_redis(servers):
    with Place() as place, Place() as other:
        with redis(servers, place, *AOF) as theirs:
            theirs.client().must("SET", "before", "1")
        with running(servers, place, *AOF) as ours:
            a = ours.client()
            a.must("SET", "paid-order", "1")
            a.must("FUNCTION", "LOAD", LIBRARY)
            a.must("SAVE")
            log = ours.log_tail(100)
            assert "SAVE before you go back to Redis" in log and "slotwise-dump export" in log, log
        # Whoever goes back without an export has the last snapshot, and can come again.
        with redis(servers, place, *AOF) as theirs:
            assert theirs.client().must("MGET", "before", "paid-order") == [b"1", b"1"], "Redis has lost a write"
        with running(servers, place, *AOF) as ours:
            assert ours.client().must("MGET", "before", "paid-order") == [b"1", b"1"], "a write is lost"
        done = tool("merge", place.path, f"{place.path}/all.rdb")
        assert "export" in done.stdout, str(done)
        os.remove(f"{place.path}/all.rdb")
        done = tool("export", place.path, other.path)
        assert done.returncode == 0 and "2 keys" in done.stdout, str(done)
        assert tool("export", place.path, other.path).returncode == 1, "existing files are replaced"
        # In the same directory as well, over what Redis has left there.
        done = tool("export", place.path, place.path, "--force")
        assert done.returncode == 0, str(done)
        for where in (other, place):
            for how in ("yes", "no", "yes"):
                with redis(servers, where, "--appendonly", how) as theirs:
                    b = theirs.client()
                    assert b.must("MGET", "before", "paid-order") == [b"1", b"1"], f"appendonly {how} starts without"
                    assert b.must("FCALL", "f", 0) == 7, "the function is lost"


# What is stored there, how its server is started, and the digest that the server told which wrote it.
EARLIER = (
    ("taken-over", AOF, "c44489eff2977211adce15cb865a6cd52f8acdbb"),
    ("named", (*AOF, "--appendfilename", "node-0.aof"), "7737820415cf544e2964811183843f3b1c23345e"),
    ("single", AOF, "7737820415cf544e2964811183843f3b1c23345e"),
    ("snapshot", (), "7737820415cf544e2964811183843f3b1c23345e"),
    ("snapshots", (), "7737820415cf544e2964811183843f3b1c23345e"),
    ("snapshots", AOF, "7737820415cf544e2964811183843f3b1c23345e"),
)


@pytest.mark.parametrize("is_copy", [False, True], ids=["original", "copy"])
@pytest.mark.parametrize("name, words, digest", EARLIER, ids=[name + "-aof" * bool(words) for name, words, _ in EARLIER])
def test_files_of_the_first_release_still_load(servers, name, words, digest, is_copy):
    """Among the sets is one that was made from Redis's files, rewritten and gone on with under other shards."""
    with Place() as place:
        unpack_release(1, place.path)
        path = os.path.join(place.path, name)
        if is_copy:
            shutil.copytree(path, path + ".copy", copy_function=shutil.copyfile)
            path += ".copy"
        for words_of_tool in (("check", path), ("merge", path, place.file)):
            done = tool(*words_of_tool)
            assert done.returncode == 0, f"{name}: {done}"
        for shards in (servers.shards, servers.shards + 1):
            ours = servers.slotwise("--dir", path, *DEBUG, *words, shards=shards).start()
            found = ours.client().must("DEBUG", "DIGEST").decode()
            assert found == digest, f"{name}, {shards} shards, copy {is_copy}: the data are others"
            killed(ours)


@expensive
@pytest.mark.parametrize("fsync", ["everysec", "always", "no"])
def test_the_aof_survives_kills_under_changing_shard_counts(servers, seed, size, fsync):
    counts, keys = [1, 3, 8, servers.shards, 2], size(10, 20)
    with Place() as place:
        extra = [*AOF, *DEBUG, "--appendfsync", fsync, "--aof-load-truncated", "no"]
        if fsync == "always":
            extra += ["--aof-timestamp-enabled", "yes"]
        if fsync == "no":
            extra += ["--rename-command", "DEL", "erase", "--rename-command", "PEXPIREAT", ""]
        before, digest = {}, None
        for turn, shards in enumerate([servers.shards, *counts]):
            ours = start(servers, place, *extra, shards=shards)
            a = ours.client()
            if digest is not None:
                found = a.must("DEBUG", "DIGEST")
                if found != digest:
                    now = picture(a)
                    other = [name for name in {*now, *before} if now.get(name) != before.get(name)]
                    told = [(name, str(before.get(name))[:300], str(now.get(name))[:300]) for name in other[:3]]
                    pytest.fail(f"{fsync}: other data after turn {turn} under {shards} shards: {told}")
                assert a.must("FCALL", "f", 0) == 7, "the function is lost"
                a.must("FUNCTION", "FLUSH")
            values = Values(seed + turn)
            if fsync == "no":
                fill(a, values, keys, True, DBS)
                a.must("FUNCTION", "LOAD", LIBRARY)
            else:
                make(a, values, keys)
            a.must("SELECT", 0)
            a.must("MSET", *[word for n in range(50) for word in (f"m:{turn}:{n}", n)])
            a.must("SUNIONSTORE", f"union:{turn}", "popped", "s1", "s2")
            if turn == 2:
                a.must("SELECT", 15)
                a.must("FLUSHDB")
            before, digest = picture(a), a.must("DEBUG", "DIGEST")
            killed(ours)


def test_replay_keeps_expiry_times(servers):
    """What has expired since is gone, what expired before the kill does not come back, and nothing loses its expiry."""
    with Place() as place:
        ours = start(servers, place, *AOF)
        a = ours.client()
        for n in range(50):
            a.must("SET", f"short:{n}", n, "PX", 150)
            a.must("SET", f"long:{n}", n, "EX", 1000)
        assert a.transaction([("SET", "kept", "1", "PX", 150), ("INCRBYFLOAT", "kept", "1")]) == [b"OK", b"2"]
        expiry = a.must("PEXPIRETIME", "long:7")
        killed(ours)
        time.sleep(0.2)
        with running(servers, place, *AOF, shards=servers.shards + 1) as ours:
            a = ours.client()
            assert a.must("GET", "short:7") is None and a.must("GET", "kept") is None, "a key outlives its time"
            assert a.must("PEXPIRETIME", "long:7") == expiry > 0, "an expiry is lost"
            wait_until(lambda: a.must("DBSIZE") == 50, 5, "the others to go")


def test_corruption_at_the_end_of_a_log_loses_few_keys(servers):
    keys = 5000
    with Place() as place:
        ours = start(servers, place, *AOF)
        a = ours.client()
        for first in range(0, keys, 10):
            a.must("MSET", *[word for n in range(first, first + 9) for word in (f"key:{n}", "x" * 20)])
            a.must("SET", f"key:{first + 9}", "x" * 20)
        killed(ours)
        directory = os.path.join(place.path, "appendonlydir")
        logs = sorted(n for n in os.listdir(directory) if n.endswith("incr.aof"))
        path = os.path.join(directory, logs[-1])
        whole = open(path, "rb").read()
        damages = {f"the byte {back} from the end": whole[:-back] + b"?" + whole[len(whole) - back + 1:]
                   for back in (1, 2, 7, 22, 25, 33, 46, 60)}
        damages["zeros behind the end"] = whole + bytes(5000)
        damages["zeros for the last bytes"] = whole[:-9] + bytes(9)
        for what, damaged in damages.items():
            with Place() as other:
                shutil.copytree(place.path, other.path, dirs_exist_ok=True)
                directory = os.path.join(other.path, "appendonlydir")
                open(os.path.join(directory, logs[-1]), "wb").write(damaged)
                done = tool("check", directory, "--allow-partial")
                if done.returncode != 0:
                    refused(servers, other)
                    done = tool("check", directory, "--fix", "--yes")
                    assert done.returncode == 0, f"{what}: {done}"
                with running(servers, other, *AOF) as ours:
                    left = ours.client().must("DBSIZE")
                    assert left > keys - 500, f"{what}: {left} of {keys} keys are left"
                    assert "zeros behind" not in what or left == keys, f"{what}: {left} of {keys} keys are left"


@expensive
def test_slotwise_dump_checks_describes_and_merges_an_aof(servers, seed, keys):
    with Place() as place, Place() as other:
        ours = start(servers, place, *AOF)
        a = ours.client()
        names = make(a, Values(seed), keys)
        killed(ours)
        directory = os.path.join(place.path, "appendonlydir")
        before = {n: open(os.path.join(directory, n), "rb").read() for n in os.listdir(directory)}
        done = tool("check", place.path)
        assert done.returncode == 0 and "is OK" in done.stdout, str(done)
        done = tool("info", directory)
        assert "written with" in done.stdout and "commands" in done.stdout, str(done)
        for source in (place.path, directory, os.path.join(directory, "slotwise.manifest")):
            done = tool("merge", source, other.file, "--force")
            assert done.returncode == 0, str(done)
        assert tool("merge", directory, other.file).returncode == 1, "an existing file is replaced"
        with redis(servers, other) as theirs:
            with running(servers, place, *AOF) as ours:
                same(theirs.client(), ours.client(), names, "merged, and loaded by Redis")
                assert theirs.client().must("FCALL", "f", 0) == 7, "the function is lost on the way"
        done = tool("info", other.file)
        assert "snapshot, version 10" in done.stdout and "db 15" in done.stdout, str(done)
        for name, old in before.items():
            now = open(os.path.join(directory, name), "rb").read()
            assert name.endswith((".manifest", ".lock")) or now == old, f"{name} was changed by looking at it"


@pytest.mark.shards(1)  # no Slotwise server runs
def test_slotwise_dump_merges_an_aof_of_redis(servers, seed, keys):
    with Place() as source, Place() as other:
        theirs, b, names = written_by_redis(servers, seed, keys, source, "no", True)
        done = tool("merge", os.path.join(source.path, "appendonlydir"), other.file)
        assert done.returncode == 0, str(done)
        with redis(servers, other) as again:
            same(b, again.client(), names, "Redis's directory merged")
        assert tool("check", os.path.join(source.path, "appendonlydir")).returncode == 0, "it is well"


def test_slotwise_dump_repairs_a_corrupt_log_and_keeps_a_copy(servers):
    with Place() as place:
        ours = start(servers, place, *AOF)
        a = ours.client()
        for n in range(300):
            a.must("SET", f"key:{n}", "x" * 20)
        killed(ours)
        directory = os.path.join(place.path, "appendonlydir")
        log = max((n for n in os.listdir(directory) if n.endswith("incr.aof")),
                  key=lambda n: os.path.getsize(os.path.join(directory, n)))
        path = os.path.join(directory, log)
        whole = open(path, "rb").read()
        open(path, "wb").write(whole[:-5])
        done = tool("check", directory)
        assert done.returncode == 1 and "truncated in" in done.stdout and "A server can start" in done.stdout, str(done)
        middle = whole.index(b"\r\n*", len(whole) * 2 // 3) + 2
        open(path, "wb").write(whole[:middle] + b"?" + whole[middle + 1:])
        done = tool("check", directory)
        assert done.returncode == 1 and f"offset {middle}" in done.stdout and "cannot start" in done.stdout, str(done)
        done = tool("check", directory, "--fix", answer="n\n")
        assert "Nothing was changed" in done.stdout and done.returncode == 1, str(done)
        done = tool("check", directory, "--fix", "--yes")
        assert done.returncode == 0 and "Backup: " in done.stdout, str(done)
        copies = [n for n in os.listdir(directory) if ".before-fix-" in n]
        kept = next(n for n in copies if n.startswith(log))
        assert open(os.path.join(directory, kept), "rb").read()[middle:middle + 1] == b"?", "the copy is another"
        with running(servers, place, *AOF) as ours:
            size = ours.client().must("DBSIZE")
            assert size < 300 and (servers.shards > 1 or size > 150), f"{size} keys after mending"
