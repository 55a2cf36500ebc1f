"""Point-in-time restore, the listing of logged commands, and AOF retention."""

import itertools
import random
import re
import shlex
import time
from contextlib import ExitStack, contextmanager
from datetime import datetime
from pathlib import Path

import pytest
from cluster_kit import key_in
from persistence_kit import AOF, DEBUG, fails, files, info, instant, kill, rewritten, stall_rewrite, succeeds
from process_kit import repeating
from support import encode, wait_until

RETAIN = ("--aof-retention-seconds", "3600")
ACCOUNTS = [f"account:{number}" for number in range(16)]
RANGE = re.compile(r"(\d{4}-\S+) to (\d{4}-[^\s,]+[\dZ])")


@pytest.fixture
def restored(servers, scratch):
    """restored(directory, *options) restores into a new directory, and yields a client of a server started there."""
    numbers = itertools.count()

    @contextmanager
    def restore(source, *options):
        directory = scratch / f"restored-{next(numbers)}"
        succeeds("restore", source, directory, *options)
        with servers.slotwise(*DEBUG, "--dir", str(directory), shards=2) as server, server.client() as client:
            yield client

    return restore


def rewrite(client):
    client.must("BGREWRITEAOF")
    rewritten(client)
    assert info(client, "aof_last_bgrewrite_status") == "ok"


def listed(directory, *options):
    """The lines of `log` as (time, ID, database, command and arguments)."""
    lines = map(shlex.split, succeeds("log", directory, *options).stdout.splitlines())
    return [(when, identifier, db, command) for when, identifier, db, *command in lines]


def retained(server):
    return [Path(path) for path in files(server.dir, "appendonly.aof.retained.*")]


def ranges(error):
    return [tuple(datetime.fromisoformat(end).timestamp() for end in pair) for pair in RANGE.findall(error)]


def value_at(restored, directory, when):
    with restored(directory, "--time", when) as client:
        return client.must("GET", "key")


def test_transfers_restore_to_before_a_flushall_and_to_random_times(servers, restored, seed):
    with servers.slotwise(*AOF, *DEBUG, *RETAIN, shards=4) as server, server.client() as client, ExitStack() as stack:
        client.must("MSET", *(word for account in ACCOUNTS for word in (account, 1000)))
        writers = [(stack.enter_context(server.client()), random.Random(seed + number)) for number in range(3)]

        def transfer(thread, turn):
            writer, chance = writers[thread]
            (source, target), amount = chance.sample(ACCOUNTS, 2), chance.randrange(1, 100)
            writer.transaction([("DECRBY", source, amount), ("INCRBY", target, amount), ("SET", f"turn:{thread}", turn)])

        begin = float(instant())
        with repeating(transfer, len(writers)) as turns:
            wait_until(lambda: turns() > 300, 30, "transfers before the rewrite")
            rewrite(client)
            done = turns()
            wait_until(lambda: turns() > done + 300, 30, "transfers after the rewrite")
        end = float(instant())
        digest = client.must("DEBUG", "DIGEST")
        client.must("FLUSHALL")
        client.must("SET", "later", "write")
        [(_, identifier, _, _)] = listed(server.dir, "--command", "flushall")
        with restored(server.dir, "--before", identifier) as copy:
            assert copy.must("DEBUG", "DIGEST") == digest

        rewrite(client)
        with restored(server.dir, "--before", identifier) as copy:
            assert copy.must("DEBUG", "DIGEST") == digest, "an ID stays valid when its file is retained"

        chance, progress = random.Random(seed), []
        for when in sorted(chance.uniform(begin, end) for _ in range(20)):
            with restored(server.dir, "--time", f"{when:.3f}") as copy:
                assert sum(map(int, copy.must("MGET", *ACCOUNTS))) == 1000 * len(ACCOUNTS), when
                progress.append(sum(int(turn or 0) for turn in copy.must("MGET", "turn:0", "turn:1", "turn:2")))
        assert progress == sorted(progress) and progress[0] < progress[-1]


@pytest.mark.shards(1, 4)
def test_a_restore_by_time_is_exact_across_rewrites_and_restarts(servers, restored, scratch):
    data, times = scratch / "data", []
    data.mkdir()

    def write(client):
        client.must("SET", "key", len(times))
        times.append(instant())

    with servers.slotwise(*AOF, *RETAIN, "--dir", str(data)) as server, server.client() as client:
        write(client)
        write(client)
        rewrite(client)
        idle = instant()
        write(client)
    with servers.slotwise(*AOF, *RETAIN, "--dir", str(data), shards=3) as server, server.client() as client:
        write(client)
        stall_rewrite(server)
        write(client)
        client.must("CONFIG", "SET", "rdb-key-save-delay", 0)
        rewritten(client)
        write(client)
        assert [value_at(restored, data, when) for when in times] == [b"%d" % number for number in range(6)]
        assert value_at(restored, data, idle) == b"1"
    with restored(data) as client:
        assert client.must("GET", "key") == b"5"


@pytest.mark.shards(1, 4)
def test_a_restore_before_a_command_keeps_earlier_writes_and_drops_its_transaction(servers, restored, scratch):
    keys = [f"key:{number}" for number in range(8)]
    script = "for _, key in ipairs(KEYS) do redis.call('SET', key, ARGV[1]) end"
    with servers.slotwise(*AOF) as server, server.client() as client:
        client.pipeline([*(("EVAL", script, 8, *keys, turn) for turn in range(20)), ("DEL", keys[0])])
        client.must("SET", keys[0], "later")
        client.transaction([*(("SET", key, "transaction") for key in keys), ("RPUSH", "list", "item")])
        client.pipeline([*(("SET", key, "pipeline") for key in keys), ("FLUSHALL",), *(("SET", key, "after") for key in keys)])
        with restored(server.dir, "--before", "del") as copy:
            assert copy.must("MGET", *keys) == [b"19"] * 8
        with restored(server.dir, "--before", "RPUSH") as copy:
            assert copy.must("MGET", *keys) == [b"later", *[b"19"] * 7] and copy.must("DBSIZE") == 8
        with restored(server.dir, "--before", "FLUSHALL") as copy:
            assert copy.must("MGET", *keys) == [b"pipeline"] * 8
        assert "one transaction with others" in succeeds("restore", server.dir, scratch / "new", "--before", "RPUSH").stderr


def aof_with(servers, *logs):
    """The directory of a stopped server whose shard N has logs[N]: annotations, and tuples that are commands on its one key."""
    server = servers.slotwise(*AOF, shards=len(logs)).start()
    kill(server)
    for shard, (path, log) in enumerate(zip(files(server.dir, "*.incr.aof"), logs, strict=True)):
        items = (f"{item}\r\n".encode() if isinstance(item, str) else encode(item[0], key_in(shard), *item[1:]) for item in log)
        Path(path).write_bytes(b"".join(items))
    return server.dir


def test_a_time_within_a_transaction_or_before_a_clock_step_is_cut_consistently(servers, restored):
    clock, stepped = "#CLOCK:1000000000", "#CLOCK:900000000"
    directory = aof_with(
        servers,
        [clock, "#AT:1000", ("SET", "first"), "#AT:1000", "#TX:1 0,1", ("SET", "both"), "#AT:8000", ("SET", "late")],
        [clock, "#AT:1000", ("SET", "first"), "#AT:3000", "#TX:1 0,1", ("SET", "both"), stepped, "#AT:20000", ("SET", "later")],
    )
    for when, value in [("1000.003", b"first"), ("1000.005", b"both")]:
        with restored(directory, "--time", when) as client:
            assert client.must("MGET", key_in(0), key_in(1)) == [value, value]


def test_logs_without_times_restore_to_before_a_command_with_the_transactions_that_precede_it(servers, restored, scratch):
    directory = aof_with(
        servers,
        ["#AT:100", "#TX:2 0,1", ("SET", "first"), "#TX:1 0,1", ("SET", "second"), ("DEL",)],
        ["#AT:200", "#TX:2 0,1", ("SET", "first"), "#TX:1 0,1", ("SET", "second"), ("SET", "later")],
    )
    with restored(directory, "--before", "DEL") as client:
        assert client.must("MGET", key_in(0), key_in(1)) == [b"second", b"second"]
    assert "earlier version" in fails("restore", directory, scratch / "new", "--time", 1000)


@pytest.mark.parametrize("is_needed", [False, True])
def test_corruption_after_the_point_fails_a_restore_only_if_it_hides_a_needed_part(servers, restored, scratch, is_needed):
    sealed = ["#AT:300", "#SEAL:3ba70e829b810459"]
    part = ["#TX:1/2", ("SET", "both")]
    logs = [[*sealed, "garbage", *part], []] if is_needed else [[*sealed, *part], [*sealed, "garbage"]]
    directory = aof_with(servers, ["#AT:100", *part, ("DEL",)], *logs)
    offset = Path(files(directory, "*.incr.aof")[0]).read_bytes().index(encode("DEL", key_in(0)))
    if is_needed:
        assert "Bad file format" in fails("restore", directory, scratch / "new", "--before", f"1.0.1:{offset}")
    else:
        with restored(directory, "--before", f"1.0.1:{offset}") as client:
            assert client.must("MGET", key_in(0), key_in(1)) == [b"both", b"both"]


def test_the_listing_filters_by_time_key_and_name(servers):
    with servers.slotwise(*AOF, shards=4) as server, server.client() as client:
        client.must("SET", "user:1", "order:1")
        first = instant()
        client.must("SELECT", 2)
        client.must("XGROUP", "CREATE", "order:1", "group", "0", "MKSTREAM")
        client.must("RPUSH", "user:2", "x" * 100, "\x1b[2J\n", *range(10))
        second = instant()
        client.must("FLUSHDB")

        def names(*options):
            return [command[0] for *_, command in listed(server.dir, *options)]

        assert names() == ["SET", "XGROUP", "RPUSH", "FLUSHDB"]
        assert names("--since", first, "--until", second) == ["XGROUP", "RPUSH"]
        assert names("--key", "order:*") == ["XGROUP", "FLUSHDB"]
        assert names("--command", "set,rpush", "--key", "*:2") == ["RPUSH"]
        [(when, _, db, command)] = listed(server.dir, "--command", "RPUSH")
        assert db == "db2" and command[2:4] == ["x" * 64 + "...(100", "bytes)"] and r"\x1b[2J\n" in command
        assert float(first) < datetime.fromisoformat(when).timestamp() < float(second)
        assert names("--since", when, "--command", "rpush") == ["RPUSH"]
        local = datetime.fromtimestamp(float(second)).isoformat(" ", "milliseconds")
        assert names("--since", local) == ["FLUSHDB"]
        assert listed(server.dir, "--command", "RPUSH", "--full")[0][3] == ["RPUSH", "user:2", "x" * 100, r"\x1b[2J\n", *map(str, range(10))]


def test_a_point_that_is_not_in_the_aof_is_refused(servers, scratch):
    with servers.slotwise(*AOF) as server, server.client() as client:
        def refusal(*options):
            return fails("restore", server.dir, scratch / "new", *options)

        client.must("SET", "key", "old")
        early = instant()
        rewrite(client)
        client.must("SET", "key", "first")
        client.must("SET", "key", "second")
        written = instant()
        assert retained(server) == []
        [(start, end)] = ranges(refusal("--time", early))
        assert float(early) < start < float(written) < end
        assert "outside the retained range" in refusal("--time", int(time.time()) + 3600)
        assert "YYYY-MM-DD" in refusal("--time", "yesterday")
        assert "several commands" in refusal("--before", "SET")
        assert "no command 'FLUSHALL'" in refusal("--before", "FLUSHALL")
        assert "no command with the ID" in refusal("--before", listed(server.dir)[0][1] + "1")
        client.must("SAVE")
        assert "not a Slotwise AOF" in fails("restore", Path(server.dir) / "dump.rdb", scratch / "new", "--time", written)
        kill(server)
        assert "Omit --time" in refusal("--time", instant())
        assert not (scratch / "new").exists()


def test_the_time_while_the_aof_was_off_is_outside_the_range(servers, restored, scratch):
    with servers.slotwise(*AOF, *RETAIN) as server, server.client() as client:
        client.must("SET", "key", "logged")
        logged = instant()
        time.sleep(0.02)  # file times are coarse
        client.must("SET", "other", "logged")
        client.must("CONFIG", "SET", "appendonly", "no")
        client.must("SET", "key", "not logged")
        off = instant()
        client.must("SET", "key", "in the base")
        client.must("CONFIG", "SET", "appendonly", "yes")
        wait_until(lambda: retained(server), 20, "the new AOF")
        client.must("SET", "other", "logged again")
        before, after = ranges(fails("restore", server.dir, scratch / "new", "--time", off))
        assert before[1] < float(off) < after[0]
        assert value_at(restored, server.dir, logged) == b"logged"


def test_corruption_before_the_point_is_refused_with_file_and_offset(servers, restored, scratch):
    with servers.slotwise(*AOF, "--appendfsync", "always") as server, server.client() as client:
        times = []
        for value in ("first", "second", "third", "fourth"):
            client.must("SET", "key", value)
            times.append(instant())
        server.process.terminate()  # after a crash, the journal would repair the log
        server.process.wait(30)
        [log] = [Path(path) for path in files(server.dir, "*.incr.aof") if b"third" in Path(path).read_bytes()]
        log.write_bytes(log.read_bytes().replace(b"third", b"thirD"))
        assert re.search(f"{log.name}: at offset \\d+", fails("restore", server.dir, scratch / "new", "--time", times[2]))
        assert value_at(restored, server.dir, times[0]) == b"first"


def test_retention_is_bounded_by_size_and_age(servers, restored, scratch):
    with servers.slotwise(*AOF, *RETAIN, "--rdbcompression", "no") as server, server.client() as client:
        times = []
        for number in range(4):
            client.must("MSET", "key", number, "padding", "x" * 50_000)
            times.append(instant())
            rewrite(client)
        directories = retained(server)
        assert len(directories) == 4
        assert "Everything is OK" in succeeds("check", directories[1]).stdout

        client.must("CONFIG", "SET", "aof-retention-max-size", 250_000)  # each has a base and a write of 50 kB
        wait_until(lambda: retained(server) == directories[2:], 20, "the size limit")
        assert "outside the retained range" in fails("restore", server.dir, scratch / "new", "--time", times[1])
        assert value_at(restored, server.dir, times[2]) == b"2"

        directories[2].rename(directories[2].with_suffix(f".{int(time.time() - 1800) * 1000}"))
        leftover = directories[0].with_name(f"temp-{directories[0].name}")
        leftover.mkdir()
        client.must("CONFIG", "SET", "aof-retention-seconds", 1200)
        wait_until(lambda: retained(server) == directories[3:] and not files(server.dir, "temp-*"), 20, "the age limit")

        client.must("CONFIG", "SET", "aof-retention-seconds", 0)
        rewrite(client)
        assert retained(server) == directories[3:]


def test_a_restored_state_replaces_a_directory_with_retained_files(servers, scratch):
    directory = scratch / "data"
    directory.mkdir()
    with servers.slotwise(*AOF, *RETAIN, "--dir", str(directory)) as server, server.client() as client:
        client.must("SET", "key", "value")
        client.must("FLUSHALL")
        rewrite(client)
    succeeds("restore", directory, scratch / "new", "--before", "FLUSHALL")
    succeeds("restore", scratch / "new", directory, "--force")
    with servers.slotwise(*AOF, "--dir", str(directory)) as server, server.client() as client:
        assert client.must("GET", "key") == b"value"


def test_info_shows_the_recoverable_range(servers, restored):
    with servers.slotwise(*AOF, *RETAIN) as server, server.client() as client:
        def since():
            return int(info(client, "aof_recoverable_since_ms"))

        client.must("SET", "key", "old")
        first = wait_until(since, 10, "the range")
        wait_until(lambda: time.time() * 1000 > first + 5, 10, "the range to begin")
        rewrite(client)
        client.must("SET", "key", "new")
        [(start, end)] = ranges(succeeds("info", server.dir).stdout)
        # INFO is updated in the background. An update that ran while the files were being retained has missed them, and the next one corrects it.
        wait_until(lambda: since() <= first, 10, "the range to include the retained files")
        assert round(start * 1000) <= since() <= first < end * 1000
        assert value_at(restored, server.dir, first) == b"old"
        client.must("CONFIG", "SET", "aof-retention-max-size", 1)
        wait_until(lambda: since() > first, 10, "the range to shrink")
        # The range starts at the last SET, or at the end of the second in which the rewrite began if that is earlier.
        expected = {b"new"} if since() % 1000 else {b"old", b"new"}
        assert value_at(restored, server.dir, since()) in expected


BERLIN, SHANGHAI = "CET-1CEST,M3.5.0,M10.5.0/3", "CST-8"
SPELLINGS = {
    BERLIN: """2021-07-25 14:30:00 | 2021-07-25T14:30 | 2021/7/25 14:30:00,000 | 2021-07-25t12:30:00z | 20210725T123000.000Z
        | 25 Jul 2021 14:30:00.000 | 4711:M 25 Jul 2021 14:30:00.000 | Sun Jul 25 14:30:00 CEST 2021 | Sun Jul 25 12:30:00 PM UTC 2021
        | Sun 25 Jul 2021 08:30:00 AM EDT | Sun, 25 Jul 2021 14:30:00 +0200 | 2021-07-25T14:30:00,000000000+02:00 | 2021-07-25 12:30:00.000123+00
        | 2021-07-25 18:00:00+05:30 | 2021-07-25 12:30:00.000 UTC | 07/25/2021 05:30:00.00 PDT | 25.07.2021 14:30:00.00 CEST | Sun Jul 25 09:30:00 -03 2021
        | 2021-07-25 12:30:00 +0000 UTC | July 25, 2021 at 2:30\u202fPM | Sun Jul 25 2021 14:30:00 GMT+0200 (Central European Summer Time)
        | 2021-07-25 12:30 (UTC) | "2021-07-25 14:30:00" | 1627216200 | @1627216200.0004 | 1627216200000""",
    SHANGHAI: "Sun Jul 25 20:30:00 CST 2021",
}


def test_times_are_accepted_as_other_programs_print_them(servers, scratch, monkeypatch):
    with servers.slotwise(*AOF) as server, server.client() as client:
        client.must("SET", "key", "value")
        for zone, spellings in SPELLINGS.items():
            monkeypatch.setenv("TZ", zone)
            for text in spellings.split("|"):
                understood, _, rest = fails("restore", server.dir, scratch / "new", "--time", text).partition(" is outside")
                assert rest and datetime.fromisoformat(understood).timestamp() == 1627216200, text


@pytest.mark.parametrize("text, cause", [
    ("03/04/2021 14:30", "2021-04-03 or 2021-03-04"), ("2021-07-25 14:30 CST", "'CST' is ambiguous"), ("2021-10-31 02:30", "repeats"),
    ("2021-03-28 02:30", "skips"), ("14:30", "date is missing"), ("2021-07-25", "time of day is missing"), ("20210725", "time of day is missing"),
    ("Jul 25 14:30:00", "four-digit year"), ("21-07-25 14:30", "four-digit year"), ("Mon Jul 25 14:30 2021", "is a Sunday"),
    ("2021-02-30 14:30", "not a valid date"), ("2021-07-25 14:30 PM", "not a valid time"), ("2021-07-25 14:30 +1é1", "UTC offset"),
])
def test_an_ambiguous_or_invalid_time_is_refused_with_the_cause(scratch, monkeypatch, text, cause):
    monkeypatch.setenv("TZ", BERLIN)
    assert cause in fails("restore", scratch, scratch / "new", "--time", text)


@pytest.mark.shards(1, 4)
def test_a_dropped_index_is_restored_with_its_documents(servers, restored):
    with servers.slotwise(*AOF) as server, server.client() as client:
        client.must("FT.CREATE", "index", "SCHEMA", "title", "TEXT")
        for number in range(20):
            client.must("HSET", f"document:{number}", "title", "word")
        client.must("FT.DROPINDEX", "index", "DD")
        assert len(listed(server.dir, "--command", "FT.CREATE")) == 1
        with restored(server.dir, "--before", "ft.dropindex") as copy:
            assert copy.must("FT.SEARCH", "index", "word", "LIMIT", 0, 0) == [20]
