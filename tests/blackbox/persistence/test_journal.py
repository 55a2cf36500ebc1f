"""With `appendfsync always`, all shards share the fsyncs of one journal, and no crash loses what a client has seen."""

import contextlib
import os
import re
import resource
import shutil
import signal
import subprocess
from pathlib import Path

import programs
import pytest
from cluster_kit import key_in
from persistence_kit import AOF, DEBUG, files, in_threads, info, kill, refusal, rewritten, succeeds, tool
from power_kit import lose_power, manifest
from support import readable, wait_until

ALWAYS = (*AOF, *DEBUG, "--appendfsync", "always", "--save", "")
KEYS = [key_in(slot) for slot in range(16)]
STALL_US = 600_000_000


def mset(value):
    return ("MSET", *(word for key in KEYS for word in (key, value)))


def has_journal(server):
    return manifest(server.dir).read_text().splitlines()[:3:2] == ["slotwise-manifest 5", "fsync journal"]


def crash_before_write_back(server, value):
    """Leaves one acknowledged MSET that only the journal has."""
    server.start().client().must(*mset(value))
    lose_power(server)
    for path in files(server.dir, "*.incr.aof"):
        os.truncate(path, 0)


@contextlib.contextmanager
def stalled(server):
    with server.client() as client:
        client.must("DEBUG", "AOF-FLUSH-SLEEP", STALL_US)
        yield
        client.must("DEBUG", "AOF-FLUSH-SLEEP", 0)


@contextlib.contextmanager
def traced_syncs(server, path, *options):
    trace = ["-f", "-Y", "-y", "-o", path, "-e", "trace=fdatasync,fsync", *options, "-p", str(server.pid)]
    with subprocess.Popen([programs.require("strace"), *trace], stderr=subprocess.PIPE) as tracer:
        try:
            assert b"attached" in tracer.stderr.readline()
            yield
        finally:
            tracer.terminate()


@pytest.mark.root
@pytest.mark.shards("16-epoll")
@pytest.mark.parametrize(("policy", "command"), [
    ("always", mset("x" * 200_000)),
    ("always", ("BGREWRITEAOF",)),
    ("always", ("CONFIG", "SET", "appendfsync", "everysec")),
    ("no", ("CONFIG", "SET", "appendfsync", "always")),
], ids=["large write", "rewrite", "from always", "to always"])
def test_a_slow_disk_syncs_the_logs_concurrently(servers, scratch, policy, command):
    def most_concurrent():
        running, most = set(), 0
        for thread, rest in re.findall(r"(?m)^(\d+)<(?:aof-journal|aof-checkpoint|aof-sync)> +(.*)", (scratch / "trace").read_text()):
            (running.add if "incr.aof" in rest and "unfinished" in rest else running.discard)(thread)
            most = max(most, len(running))
        return most

    with servers.slotwise(*ALWAYS, "--appendfsync", policy) as server, server.client() as client:
        with traced_syncs(server, scratch / "trace", "-e", "inject=fdatasync:delay_enter=300000"):
            client.must(*mset("small"))
            client.must(*command)
            client.must("SET", "after", 1)
            wait_until(lambda: most_concurrent() >= 4, 20, "concurrent fsyncs")
        assert client.must("DBSIZE") == len(KEYS) + 1


@pytest.mark.root
@pytest.mark.shards("16-epoll")
def test_a_write_to_all_shards_takes_one_fsync_and_none_on_a_core(servers, scratch):
    with servers.slotwise(*ALWAYS) as server, server.client() as client, traced_syncs(server, scratch / "trace"):
        for number in range(100):
            client.must(*mset(number))
    threads = re.findall(r"(?m)^\d+<(.*?)> +f\w*sync\(", (scratch / "trace").read_text())
    assert set(threads) <= {"aof-journal", "aof-checkpoint", "aof-sync"}
    assert 100 <= threads.count("aof-journal") < 400, "a commit may begin between two parts of a write"


@pytest.mark.root
@pytest.mark.shards("4-epoll")
def test_a_large_write_waits_only_for_the_fsync_of_its_log(servers, scratch):
    with servers.slotwise(*ALWAYS) as server, server.client() as client, traced_syncs(server, scratch / "trace"):
        for number in range(100):
            client.must("SET", KEYS[number % 4], "x" * 140_000)
    trace = (scratch / "trace").read_text()
    assert trace.count(".incr.aof>") >= 100
    assert trace.count(".journal>") < 50, "the lengths are committed only at checkpoints"


@pytest.mark.shards(1, 4)
@pytest.mark.parametrize("crash", [kill, lose_power])
@pytest.mark.parametrize("first_policy", ["always", "no"])
def test_large_writes_after_the_last_commit_are_kept_up_to_the_first_missing_one(servers, crash, first_policy):
    server = servers.slotwise(*ALWAYS, "--appendfsync", first_policy).start()
    client = server.client()
    for _ in range(2):
        client.must(*mset("small"))
    client.must("CONFIG", "SET", "appendfsync", "always")
    wait_until(lambda: has_journal(server), 10, "the journal")
    journals = {path: Path(path).read_bytes() for path in files(server.dir, "*.journal")}
    for number, key in enumerate(KEYS[:8]):
        client.must("SET", key, b"value %d;" % number * 20_000)
    crash(server)
    for path, content in journals.items():
        Path(path).write_bytes(content)  # undoes a checkpoint
    log = next(path for path in map(Path, files(server.dir, "*.incr.aof")) if b"value 5;" in path.read_bytes())
    log.write_bytes(log.read_bytes().replace(b"value 5;" * 64, bytes(512), 1))
    expected = [b"value %d;" % number * 20_000 for number in range(5)] + [b"small"] * 3
    assert server.start().client().must("MGET", *KEYS[:8]) == expected


@pytest.mark.shards(1, 16)
def test_recovery_and_tools_read_writes_that_only_the_journal_has(servers, scratch):
    server = servers.slotwise(*ALWAYS)
    crash_before_write_back(server, "kept")
    succeeds("check", server.dir)
    assert "kept" in succeeds("log", server.dir).stdout
    succeeds("export", server.dir, scratch / "export")
    assert servers.slotwise("--dir", str(scratch / "export")).start().client().must("MGET", *KEYS) == [b"kept"] * 16
    server.command += ["--shards", "3", "--appendfsync", "everysec"]
    assert server.start().client().must("MGET", *KEYS) == [b"kept"] * 16
    assert not has_journal(server) and not files(server.dir, "*.journal")


@pytest.mark.shards(1, 4)
def test_a_server_on_a_full_disk_serves_the_journal_and_replays_it_later(servers):
    server, value = servers.slotwise(*ALWAYS), b"x" * 6000
    crash_before_write_back(server, value)
    command, server.command = server.command, [programs.require("prlimit"), "--fsize=20000:", *server.command]
    with server.start().client() as client:
        assert client.must("MGET", *KEYS) == [value] * 16
        assert client.call("SET", "new", 1).startswith(b"MISCONF")
        resource.prlimit(server.pid, resource.RLIMIT_FSIZE, resource.getrlimit(resource.RLIMIT_FSIZE))
        wait_until(lambda: client.call("SET", "new", 1) == b"OK", 10, "writes to resume")
    lose_power(server)
    server.command = command
    assert server.start().client().must("MGET", "new", *KEYS) == [b"1", *[value] * 16]


@pytest.mark.shards(4)
def test_nothing_reveals_an_uncommitted_write_and_other_shards_stay_readable(servers):
    server = servers.slotwise(*ALWAYS, "--notify-keyspace-events", "El").start()
    writer, subscriber, blocked, other, *readers = (server.client() for _ in range(8))
    subscriber.must("SUBSCRIBE", "__keyevent@0__:rpush")
    blocked.send("BLPOP", KEYS[1], 0)
    wait_until(lambda: b"blocked_clients:1" in other.must("INFO", "clients"), 10, "the blocked client")
    with stalled(server):
        writer.send("RPUSH", KEYS[1], "a", "b")
        wait_until(lambda: b"flags=b" not in other.must("CLIENT", "LIST"), 10, "the write")
        reads = [("LLEN", KEYS[1]), ("EXISTS", *KEYS), ("DBSIZE",), ("EVAL", "return redis.call('DBSIZE')", 0)]
        for reader, request in zip(readers, reads, strict=True):
            reader.send(*request)
        assert other.must("GET", KEYS[0]) is None and other.must("MGET", *KEYS[2:5]) == [None] * 3
        assert not any(readable(client, 0.05) for client in (writer, subscriber, blocked, *readers))
    assert [client.read()[0].value() for client in (writer, *readers)] == [2, 1, 1, 1, 1]
    assert blocked.read()[0].value()[1] == b"a" and subscriber.read()[0].value()[0] == b"message"


@pytest.mark.shards(1, 4)
def test_values_larger_than_the_journal_survive_and_do_not_grow_it(servers):
    server = servers.slotwise(*ALWAYS, "--aof-buffer-limit", "1mb", "--auto-aof-rewrite-percentage", "0").start()
    sizes = [100, 30 << 20, 100, *[100_000] * 300, 1 << 20, 100]
    with server.client() as client:
        for number, size in enumerate(sizes):
            client.must("SET", number, "x" * size)
        digest = client.must("DEBUG", "DIGEST")
    lose_power(server)
    assert sum(map(os.path.getsize, files(server.dir, "*.journal"))) < 18 << 20
    assert server.start().client().must("DEBUG", "DIGEST") == digest


@pytest.mark.shards(1, 4)
def test_changes_of_the_policy_and_rewrites_under_load_lose_nothing(servers):
    server, counts = servers.slotwise(*ALWAYS).start(), [0] * 4

    def write(index):
        with contextlib.suppress(ConnectionError), server.client() as client:
            while True:
                counts[index] = client.must("INCR", KEYS[index])

    with in_threads(server, *(lambda _, index=index: write(index) for index in range(4))), server.client() as client:
        for policy in ("everysec", "always", "no", "always") * 3:
            client.must("BGREWRITEAOF")
            client.must("CONFIG", "SET", "appendfsync", policy)
            wait_until(lambda policy=policy: has_journal(server) == (policy == "always"), 10, "the manifest")
            rewritten(client)
        assert len(files(server.dir, "*.journal")) == 2
        lose_power(server)
    found = server.start().client().must("MGET", *KEYS[:4])
    assert all(0 < count <= int(value) <= count + 1 for count, value in zip(counts, found, strict=True))


@pytest.mark.shards(4)
@pytest.mark.parametrize("end", ["shutdown", "appendonly", "appendfsync"])
def test_an_orderly_end_removes_the_journal_from_the_manifest(servers, end):
    server = servers.slotwise(*ALWAYS).start()
    server.client().must(*mset("kept"))
    assert has_journal(server)
    if end == "shutdown":
        server.process.send_signal(signal.SIGTERM)
    else:
        server.client().must("CONFIG", "SET", end, "no")
    wait_until(lambda: not files(server.dir, "*.journal"), 10, "the removal of the journal")
    version = 4 if end == "appendfsync" else 3  # the logs of several shards are still in use
    assert manifest(server.dir).read_text().startswith(f"slotwise-manifest {version}\n") and not has_journal(server)
    lose_power(server)
    assert server.start().client().must("MGET", *KEYS) == [b"kept"] * 16


@pytest.mark.shards(4)
def test_turning_the_aof_off_ends_the_wait_for_a_full_disk(servers):
    server = servers.slotwise(*ALWAYS).start()
    writer, operator = server.client(), server.client()
    resource.prlimit(server.pid, resource.RLIMIT_FSIZE, (100_000, 100_000))
    writer.send("SET", "key", "x" * 200_000)
    wait_until(lambda: "Error writing to the AOF" in server.log_tail(), 10, "the failed write")
    assert info(operator, "aof_last_write_status") == "err" and not readable(writer)
    operator.must("CONFIG", "SET", "appendonly", "no")
    assert writer.read()[0].value() == b"OK"
    wait_until(lambda: writer.call("SET", "key", 1) == b"OK", 10, "writes to resume")


@pytest.mark.shards(1, 4)
def test_a_rewrite_ends_the_wait_for_files_that_cannot_grow(servers):
    server, value = servers.slotwise(*ALWAYS).start(), b"x" * 200_000
    writer = server.client()
    resource.prlimit(server.pid, resource.RLIMIT_FSIZE, (100_000, 100_000))
    writer.send("SET", "compressible", value)
    wait_until(lambda: "Error writing to the AOF" in server.log_tail(), 10, "the failed write")
    server.client().must("BGREWRITEAOF")
    assert writer.read()[0].value() == b"OK"
    wait_until(lambda: writer.call("SET", "next", 1) == b"OK", 10, "writes to resume")
    lose_power(server)
    assert server.start().client().must("MGET", "compressible", "next") == [value, b"1"]


@pytest.mark.shards(4)
def test_a_change_to_always_creates_a_removed_directory_again(servers):
    server = servers.slotwise(*AOF).start()
    client = server.client()
    client.must(*mset("kept"))
    shutil.rmtree(manifest(server.dir).parent)
    client.must("CONFIG", "SET", "appendfsync", "always")
    wait_until(lambda: manifest(server.dir).exists() and has_journal(server), 10, "the new AOF")
    lose_power(server)
    assert server.start().client().must("MGET", *KEYS) == [b"kept"] * 16


@pytest.mark.shards(16)
def test_writes_that_wait_for_the_journal_do_not_empty_a_full_cache(servers):
    server = servers.slotwise(*ALWAYS, "--maxmemory", "30mb", "--maxmemory-policy", "allkeys-lru", "--auto-aof-rewrite-percentage", "0").start()
    client, writers = server.client(), [server.client() for _ in range(50)]
    client.must("DEBUG", "AOF-FLUSH-SLEEP", 20_000)
    for turn in range(8):
        for index, writer in enumerate(writers):
            for number in range(16):
                writer.send("SET", f"{turn}:{index}:{number}", "x" * 10_000)
        assert all(writer.read()[0].value() == b"OK" for writer in writers for _ in range(16))
        assert client.must("DBSIZE") >= min(800 * (turn + 1), 2200)


@pytest.mark.shards(1)
def test_a_corrupt_journal_stops_startup_and_a_missing_one_is_reported(servers):
    server = servers.slotwise(*ALWAYS).start()
    for number in range(50):
        server.client().must("SET", "key", f"value-{number}")
    kill(server)
    journals = [Path(path) for path in files(server.dir, "*.journal")]
    for path in journals:
        path.write_bytes(path.read_bytes().replace(b"value-4", b"VALUE-4", 2))
    again = (*ALWAYS, "--dir", server.dir)
    assert journals[0].name in refusal(servers.slotwise(*again))
    for path in journals:
        path.unlink()
    assert "is missing" in tool("check", server.dir).stdout
    assert "is missing" in refusal(servers.slotwise(*again, "--aof-load-truncated", "no"))
    assert "is missing" in server.start().log_tail(100)


@pytest.mark.shards(1, 4)
@pytest.mark.parametrize("length", [512, 8192, 8250], ids=["after the first commit", "between commits", "in a commit"])
@pytest.mark.parametrize("crash", [kill, lose_power])
def test_a_truncated_journal_is_reported_and_the_logs_keep_their_writes(servers, crash, length):
    server = servers.slotwise(*ALWAYS).start()
    with server.client() as client:
        for number in range(100):
            client.must("SET", "key", f"value-{number}")
    wait_until(lambda: any(b"value-99" in Path(path).read_bytes() for path in files(server.dir, "*.incr.aof")), 10, "the write to the log")
    crash(server)
    assert "truncated" not in succeeds("check", server.dir).stdout
    journal = max(map(Path, files(server.dir, "*.journal")), key=lambda path: path.read_bytes().count(b"value-"))
    os.truncate(journal, length)
    message = f"{journal.name}' is truncated"
    assert message in tool("check", server.dir).stdout
    assert message in refusal(servers.slotwise(*ALWAYS, "--dir", server.dir, "--aof-load-truncated", "no"))
    assert message in server.start().log_tail(100)
    assert server.client().must("GET", "key") == b"value-99"


@pytest.mark.shards(1)
@pytest.mark.parametrize(("ending", "segment"), [("b", 0), ("a", 1), ("b", 1), ("a", 2)])
def test_an_emptied_journal_file_is_reported(servers, ending, segment):
    server = servers.slotwise(*ALWAYS).start()

    def has_begun():
        server.client().must("INCR", "count")
        heads = [Path(path).read_bytes()[:48] for path in files(server.dir, "*.journal")]
        return any(int.from_bytes(head[40:], "little") >= segment for head in heads)

    wait_until(has_begun, 30, "the segment")
    kill(server)
    os.truncate(*files(server.dir, f"*.{ending}.journal"), 0)
    assert f".{ending}.journal' is truncated" in tool("check", server.dir).stdout
