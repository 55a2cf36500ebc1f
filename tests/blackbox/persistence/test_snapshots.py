"""Snapshots while the server goes on: is what BGSAVE writes the data set at the moment it was begun?"""

import functools
import glob
import os
import random
import signal
import time

import pytest
from persistence_kit import DEBUG, HOLD_US, Place, in_threads, info, redis, redis_check, refusal, running, start
from support import wait_until

pytestmark = pytest.mark.shards(1, 4)
expensive = pytest.mark.shards(4, soak=(1,))

NO_SAVE_POINTS = ("--save", "")


def saved(client, seconds=30):
    """Waits for the end of a save; whether it was well."""
    wait_until(lambda: info(client, "rdb_bgsave_in_progress") == "0", seconds, "the end of a save")
    return info(client, "rdb_last_bgsave_status") == "ok"


def fill(client, keys):
    """Small keys in several databases, and a big value of each type."""
    for db in (0, 1, 9):
        client.must("SELECT", db)
        count = keys if db == 0 else keys // 20
        for first in range(0, count, 5000):
            client.pipeline([
                ("SET", f"key:{n}", f"value {n} " * 8, *(("PX", 10**9 + n) if n % 10 == 0 else ()))
                for n in range(first, min(first + 5000, count))
            ])
        client.pipeline([
            *(("SADD", "set", *(f"member:{n}" for n in range(first, first + 1000))) for first in range(0, 20000, 1000)),
            *(("HSET", "hash", *(x for n in range(first, first + 1000) for x in (f"field:{n}", f"v{n}")))
              for first in range(0, 20000, 1000)),
            *(("ZADD", "zset", *(x for n in range(first, first + 1000) for x in (n, f"name:{n}")))
              for first in range(0, 20000, 1000)),
            *(("RPUSH", "list", *(f"element:{n}" * 3 for n in range(first, first + 1000)))
              for first in range(0, 20000, 1000)),
            *(("XADD", "stream", f"{n + 1}-0", "field", f"value:{n}") for n in range(5000)),
            ("SET", "long", b"0123456789" * 300000),
            ("XGROUP", "CREATE", "stream", "group", "0"),
            ("XREADGROUP", "GROUP", "group", "me", "COUNT", "500", "STREAMS", "stream", ">"),
        ])
    client.must("SELECT", 0)


def disturb(server, seed, wild, count, progress, stop):
    """Writes of all kinds until told to stop. `count` is the number of the first batch."""
    r = random.Random(seed)
    with server.client() as client:
        while not stop.is_set() and count < 2000:
            db = r.choice([0, 0, 0, 1, 9])
            n = r.randrange(20000)
            batch = [
                ("SELECT", db), ("SET", f"key:{n}", "new"), ("DEL", f"key:{n + 1}"), ("SET", f"fresh:{n}", "x" * 100),
                ("RENAME", f"key:{n + 2}", f"renamed:{n}"), ("APPEND", f"key:{n + 3}", "tail"),
                ("PEXPIRE", f"key:{n + 4}", 1 + n % 5), ("SADD", "set", f"new:{n}"), ("SREM", "set", f"member:{n}"),
                ("HSET", "hash", f"field:{n}", "changed", f"other:{n}", "x"), ("HDEL", "hash", f"field:{n + 1}"),
                ("ZINCRBY", "zset", 5, f"name:{n}"), ("ZREM", "zset", f"name:{n + 7}"), ("LPUSH", "list", "head"),
                ("RPOP", "list"), ("LSET", "list", n % 1000, "set"), ("XADD", "stream", "*", "f", "v"),
                ("XDEL", "stream", f"{n % 5000}-0"), ("XACK", "stream", "group", f"{n % 500}-0"),
                ("SETRANGE", "long", n, "middle"), ("COPY", "hash", f"copy:{n % 3}", "REPLACE"),
                ("MOVE", f"key:{n + 5}", (db + 1) % 16),
            ]
            if wild and count % 40 == 20:
                batch += [("SWAPDB", 1, 9), ("SELECT", 9), ("FLUSHDB",), ("SET", "after", "flush")]
            if count % 60 == 30:
                key = r.choice(["set", "hash", "zset", "list", "stream", "long"])
                batch.append(r.choice([("DEL", key), ("RENAME", key, "elsewhere"), ("SET", key, "string")]))
            client.pipeline(batch)
            progress.append(count)
            count += 1


@expensive
@pytest.mark.parametrize("wild", [False, True], ids=["writes", "swapdb-flushdb"])
def test_bgsave_under_writes_saves_the_data_set_at_its_start(servers, seed, size, wild):
    with Place() as place:
        # The file must be that of the test's BGSAVE, however long the fill takes. At 100 ms a key it lasts until the delay is cut.
        slow = ("--snapshot-memory-limit", "1mb", "--rdb-key-save-delay", "100000", *NO_SAVE_POINTS)
        with running(servers, place, *DEBUG, *slow) as ours:
            client = ours.client()
            fill(client, size(20000, 100000))
            digest = client.must("DEBUG", "DIGEST")
            keys = client.must("DBSIZE")
            client.must("BGSAVE")
            progress = []
            with in_threads(ours, *(functools.partial(disturb, ours, seed + n, wild, 20 * n, progress) for n in range(2))):
                assert client.call("BGSAVE") == b"ERR Background save already in progress", "a second BGSAVE"
                assert client.call("SAVE") == b"ERR Background save already in progress", "SAVE beside a BGSAVE"
                assert info(client, "rdb_bgsave_in_progress") == "1", "INFO knows nothing of a save"
                assert int(info(client, "current_save_keys_total")) > keys, "INFO does not know how many keys there are"
                wait_until(lambda: progress or b"blocked_clients:0" not in client.must("INFO", "clients"), 20, "writes to meet the save")
                client.must("CONFIG", "SET", "rdb-key-save-delay", 6)
                assert saved(client), "the save failed"
            assert int(info(client, "rdb_last_cow_size")) > 0, "writes made the save copy nothing"
            assert client.must("PING") == b"PONG", "the server is gone"
        assert place.names() == ["dump.rdb"], f"files: {place.names()}"
        with running(servers, place, *DEBUG) as ours:
            client = ours.client()
            assert client.must("DBSIZE") == keys, "another number of keys"
            assert client.must("DEBUG", "DIGEST") == digest, "the file is not the data set at the cut"
        redis_check("rdb", place.file)
        with redis(servers, place) as theirs:
            client = theirs.client()
            assert client.must("DBSIZE") == keys, "Redis finds another number of keys"
            assert client.must("SCARD", "set") == 20000, "Redis finds another set"
            assert client.must("STRLEN", "long") == 3000000, "Redis finds another string"


def test_flushall_ends_a_save_and_saves_only_with_save_points(servers):
    with Place() as place:
        with running(servers, place, *NO_SAVE_POINTS, "--rdb-key-save-delay", str(HOLD_US)) as ours:
            client = ours.client()
            client.pipeline([("SET", f"key:{n}", "x") for n in range(2000)])
            client.must("BGSAVE")
            assert info(client, "rdb_bgsave_in_progress") == "1", "a save that takes its time is over"
            client.must("FLUSHALL")
            wait_until(lambda: info(client, "rdb_bgsave_in_progress") == "0", 5, "the end of a save")
            assert info(client, "rdb_last_bgsave_status") == "ok", "a save that was given up is no failure"
            wait_until(lambda: place.names() == [], 5, "nothing to be left behind")
            client.must("CONFIG", "SET", "rdb-key-save-delay", 0)
            client.must("SET", "a", "b")
            client.must("BGSAVE")
            assert saved(client), "a save after one that was given up"
            client.must("CONFIG", "SET", "save", "3600 1")
            client.must("FLUSHALL")
            assert info(client, "rdb_changes_since_last_save") == "0", "FLUSHALL with save points saves"
        with running(servers, place) as ours:
            assert ours.client().must("DBSIZE") == 0, "FLUSHALL with save points leaves keys in the file"


def test_a_refused_copy_during_a_save_leaves_no_trace_in_the_file(servers):
    with Place() as place:
        with running(servers, place, *NO_SAVE_POINTS, "--rdb-key-save-delay", str(HOLD_US)) as ours:
            client = ours.client()
            client.pipeline([("SET", f"key:{n}", n) for n in range(200)])
            client.must("BGSAVE")
            client.must("SET", "later", "not saved")
            assert client.pipeline([("COPY", "key:0", f"key:{n}") for n in range(1, 200)] + [("COPY", "key:0", "later")]) == [0] * 200
            client.must("CONFIG", "SET", "rdb-key-save-delay", 0)
            assert saved(client)
        with running(servers, place) as ours:
            assert ours.client().must("MGET", "later", *(f"key:{n}" for n in range(200))) == [None, *(b"%d" % n for n in range(200))]


MISCONF = b"MISCONF Redis is configured to save RDB snapshots, but it's currently unable to persist to disk."


def test_a_failed_save_refuses_writes_until_one_succeeds(servers):
    with Place() as place:
        with running(servers, place) as ours:
            client = ours.client()
            client.must("SET", "a", "b")
            moved = place.path + ".away"
            os.rename(place.path, moved)
            try:
                client.must("BGSAVE")
                assert not saved(client), "a save without a directory succeeds"
                assert info(client, "rdb_saves_consecutive_failures") == "1"
                client.must("BGSAVE")
                assert not saved(client) and info(client, "rdb_saves_consecutive_failures") == "2"
                for command in (("SET", "a", "c"), ("PING",), ("EVAL", "return redis.call('set', 'x', 1)", 0)):
                    answer = client.call(*command)
                    assert MISCONF in bytes(answer), f"{command}: {answer}"
                client.must("MULTI")
                assert MISCONF in bytes(client.call("SET", "a", "c")), "a write is queued"
                assert bytes(client.call("EXEC")).startswith(b"EXECABORT"), "EXEC after a refusal"
                assert client.must("GET", "a") == b"b", "reads are refused"
                assert client.call("SAVE") == b"ERR", "a SAVE without a directory succeeds"
                client.must("CONFIG", "SET", "stop-writes-on-bgsave-error", "no")
                client.must("SET", "a", "d")
                client.must("CONFIG", "SET", "stop-writes-on-bgsave-error", "yes")
                assert MISCONF in bytes(client.call("SET", "a", "e")), "a write is let in"
            finally:
                os.rename(moved, place.path)
            client.must("CONFIG", "SET", "save", "1 1")
            wait_until(lambda: client.call("SET", "a", "f") == b"OK", 15, "writes to be let in again")
            assert info(client, "rdb_last_bgsave_status") == "ok", "INFO still tells of the failure"
            assert info(client, "rdb_saves_consecutive_failures") == "0"


@pytest.mark.root
def test_a_save_to_a_full_disk_fails_and_leaves_no_temporary_file(servers, seed, small_disk):
    directory, draw = small_disk("1m"), random.Random(seed)
    # With save points, the failed save would refuse the FLUSHALL that makes room.
    with servers.slotwise("--dir", directory, *NO_SAVE_POINTS) as ours:
        client = ours.client()
        client.must("SET", "small", "x")
        client.must("BGSAVE")
        assert saved(client), "there is room for a small file"
        client.pipeline([("SET", f"key:{n}", draw.randbytes(100)) for n in range(20000)])
        client.must("BGSAVE")
        assert not saved(client), "a save into a full disk succeeds"
        assert os.listdir(directory) == ["dump.rdb"], f"files: {os.listdir(directory)}"
        client.must("FLUSHALL")
        client.must("BGSAVE")
        assert saved(client), "a save fails with room on the disk"


def test_snapshot_memory_limit_blocks_writers_but_not_readers(servers):
    """Strings that a small change makes a save copy whole, and a writer that takes nothing."""
    def used(client):
        lines = client.must("INFO", "memory").decode().splitlines()
        return int(next(line for line in lines if line.startswith("used_memory:")).split(":")[1])

    count, size = 400, 60_000
    with Place() as place:
        slow = ("--snapshot-memory-limit", "1mb", "--rdbcompression", "no", *DEBUG)
        with running(servers, place, *slow) as ours:
            client = ours.client()
            for first in range(0, count, 50):
                client.pipeline([("SET", f"key:{n}", b"v" * size) for n in range(first, first + 50)])
            client.must("SET", "read", "me")
            digest = client.must("DEBUG", "DIGEST")
            before = used(client)
            client.must("CONFIG", "SET", "rdb-key-save-delay", HOLD_US)
            client.must("BGSAVE")

            def write(_stop):
                with ours.client() as writer:
                    for n in range(count):
                        writer.must("SETRANGE", f"key:{n}", 0, "new")

            with in_threads(ours, write) as (writer,):
                # Somebody waits for the disk. What is kept is the bound, a value, and what was on its way.
                wait_until(lambda: b"blocked_clients:1" in client.must("INFO", "clients"), 20, "a writer that waits")
                more = used(client) - before
                assert more < servers.shards * (1 << 20) + (5 << 20), f"{more} bytes are kept"
                assert not writer.done(), "the writer has not waited"
                assert client.must("GET", "read") == b"me", "nobody reads"
                assert len(client.must("GET", f"key:{count - 1}")) == size, "nobody reads what the save has not seen"
                if servers.shards == 1:
                    client.must("SET", "fresh", "what was not there is nothing to keep")
                client.must("CONFIG", "SET", "rdb-key-save-delay", 0)
            assert saved(client), "the save failed"
            assert b"blocked_clients:0" in client.must("INFO", "clients"), "somebody waits still"
        with running(servers, place, *DEBUG) as ours:
            assert ours.client().must("DEBUG", "DIGEST") == digest, "the file is not the data set at the cut"


def test_save_points_and_bgsave_in_a_transaction_start_saves(servers):
    with Place() as place:
        with running(servers, place, "--save", "1 3") as ours:
            client = ours.client()
            began = client.must("LASTSAVE")
            client.pipeline([("SET", f"key:{n}", "x") for n in range(2)])
            time.sleep(2.5)
            assert client.must("LASTSAVE") == began, "a save point before its time"
            client.must("SET", "third", "x")
            wait_until(lambda: client.must("LASTSAVE") > began, 6, "a save point to save")
            assert saved(client), "a save point fails"
            assert info(client, "rdb_changes_since_last_save") == "0", "changes are still counted"
            assert info(client, "rdb_saves") == "1", "saves are miscounted"
            assert int(info(client, "rdb_last_bgsave_time_sec")) >= 0, "INFO does not say how long it took"
            client.must("CONFIG", "SET", "save", "")
            client.must("MULTI")
            client.must("SET", "a", "1")
            client.must("BGSAVE")
            client.must("SET", "b", "2")
            reply = client.must("EXEC")
            assert reply[1] == b"Background saving scheduled", f"BGSAVE in EXEC: {reply}"
            wait_until(lambda: info(client, "rdb_saves") == "2", 5, "a scheduled save")
            assert saved(client), "a scheduled save fails"
            assert client.call("BGSAVE", "later") == b"ERR syntax error", "BGSAVE with another word"
        with running(servers, place) as ours:
            assert ours.client().must("DBSIZE") == 5, "a scheduled save went through the middle of a transaction"


def filled(servers, place, *more):
    server = start(servers, place, *more)
    server.client().pipeline([("SET", f"key:{n}", "x") for n in range(1000)])
    return server


def shut_down(server, *words):
    """Stops the server by SHUTDOWN with these options, or by ("SIGTERM",)."""
    if words == ("SIGTERM",):
        server.process.send_signal(signal.SIGTERM)
    else:
        with pytest.raises(ConnectionError):
            server.client().call("SHUTDOWN", *words)
    assert server.process.wait(60) == 0


@pytest.mark.parametrize("settings, words, saves", [
    pytest.param(NO_SAVE_POINTS, ("SAVE",), True, id="save-without-save-points"),
    pytest.param((), (), True, id="plain"),
    pytest.param((), ("NOSAVE",), False, id="nosave"),
    pytest.param(NO_SAVE_POINTS, ("NOW",), False, id="now-without-save-points"),
    pytest.param((), ("SIGTERM",), True, id="sigterm"),
])
def test_shutdown_saves_as_its_options_and_the_save_points_say(servers, settings, words, saves):
    with Place() as place:
        shut_down(filled(servers, place, *settings), *words)
        assert os.path.exists(place.file) == saves
        assert start(servers, place).client().must("DBSIZE") == (1000 if saves else 0)


def test_a_failed_save_prevents_shutdown_unless_it_is_forced(servers):
    with Place() as place, Place() as away:
        server = filled(servers, place)
        os.rename(place.path, away.path)
        client = server.client()
        assert client.call("SHUTDOWN") == b"ERR Errors trying to SHUTDOWN. Check logs."
        assert server.alive(), "the server has stopped"
        assert client.must("GET", "key:1") == b"x", "the server does not serve"
        shut_down(server, "FORCE")
        assert not os.path.exists(place.file) and not os.path.exists(away.file), "a file out of nowhere"


@expensive
def test_per_shard_snapshots_load_completely_or_not_at_all(servers):
    with Place() as place:
        apart = ("--snapshot-files", "per-shard")
        with running(servers, place, *DEBUG) as ours:
            client = ours.client()
            fill(client, 3000)
            client.must("SAVE")
            client.must("CONFIG", "SET", "snapshot-files", "per-shard")
            client.must("BGSAVE")
            assert saved(client), "a save into several files fails"
            assert len(place.names()) == servers.shards, f"files: {place.names()}"
            first = place.names()
            client.must("SET", "more", "x")
            client.must("SAVE")
            assert len(place.names()) == servers.shards and place.names() != first, f"files: {place.names()}"
            digest = client.must("DEBUG", "DIGEST")
            client.must("DEBUG", "RELOAD")
            assert client.must("DEBUG", "DIGEST") == digest, "DEBUG RELOAD changes the data"
        for shards in {1, servers.shards, 3}:
            with running(servers, place, *DEBUG, *apart, shards=shards) as ours:
                assert ours.client().must("DEBUG", "DIGEST") == digest, f"other data with {shards} shards"
        for name in place.names():
            redis_check("rdb", os.path.join(place.path, name))
        # One that this server has not written: an empty snapshot without its facts. Of its own it takes the newer.
        with open(place.file, "wb") as file:
            file.write(b"REDIS0010\xff" + bytes(8))
        assert "move away the one that should not be loaded" in refusal(servers.slotwise(*place.args()))
        os.remove(place.file)
        if servers.shards > 1:
            os.remove(glob.glob(os.path.join(place.path, "dump.*.1-of-*.rdb"))[0])
            assert "is incomplete" in refusal(servers.slotwise(*place.args()))


@expensive
def test_saves_and_loading_leave_used_memory_accurate(servers):
    """What INFO counts as used is what the data take, whatever threads the bytes have passed through."""
    def used(client):
        for line in client.must("INFO", "memory").decode().splitlines():
            if line.startswith("used_memory:"):
                return int(line.split(":")[1])

    with Place() as place:
        with running(servers, place, *DEBUG) as ours:
            client = ours.client()
            client.must("DEBUG", "POPULATE", "20000", "key", "1000")
            for _ in range(2):
                client.must("BGSAVE")  # what comes with the first stays
                assert saved(client), "a save fails"
            before = used(client)
            for _ in range(3):
                client.must("BGSAVE")
                assert saved(client), "a save fails"
            client.pipeline([("INFO",)] * 3000)
            after = used(client)
            assert abs(after - before) < 2_000_000, f"used_memory was {before} and is {after}"
            client.must("SAVE")
        with running(servers, place) as ours:
            loaded = used(ours.client())
            assert abs(loaded - before) < 4_000_000, f"used_memory was {before} and is {loaded} after a start"
