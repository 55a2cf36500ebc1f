"""Recovery keeps all that is provably consistent, and sets aside the rest."""

import os
import random
import shutil
import subprocess
from contextlib import suppress
from pathlib import Path

import programs
import pytest
from persistence_kit import AOF, DEBUG, files, in_threads, instant, kill, refusal, rewritten, stall_rewrite, succeeds, tool
from power_kit import edit_manifest, lose_power, manifest
from support import encode, wait_until
from turn_kit import KEYS, kept_turns, write_turns

pytestmark = pytest.mark.shards(1, 4)


@pytest.fixture
def server(servers, directory):
    return servers.slotwise(*AOF, *DEBUG, "--appendfsync", "no", "--dir", directory).start()


def shut_down(server):
    server.process.terminate()
    assert server.process.wait(60) == 0


def log_with(directory, text):
    return next(path for path in map(Path, files(directory, "*.incr.aof")) if text in path.read_bytes())


def dropped(directory):
    return Path(directory, "appendonlydir", "appendonly.aof.dropped")


@pytest.mark.parametrize("event", ["nothing", "epoch", "rewrite", "unfinished rewrite", "slow disk", "policy change"])
def test_a_new_boot_id_loses_no_write_of_intact_files(server, directory, event):
    client = server.client()
    client.must("MSET", *range(20))
    if event == "epoch":
        client.must("WAITAOF", 1, 0, 0)
    elif event == "rewrite":
        client.must("BGREWRITEAOF")
        rewritten(client)
    elif event == "unfinished rewrite":
        stall_rewrite(server)
    elif event == "slow disk":
        client.must("DEBUG", "AOF-FLUSH-SLEEP", 10_000)
    elif event == "policy change":
        for policy, recorded in [("always", "journal"), ("no", "relaxed")]:
            client.must("CONFIG", "SET", "appendfsync", policy)
            wait_until(lambda word=recorded: word in manifest(directory).read_text(), 20, "the manifest")
    write_turns(client, 30, bytes(2000))  # zeros look like lost sectors
    lose_power(server, directory)
    assert kept_turns(server.start()) == 30
    assert server.client().must("DBSIZE") == 14
    assert not dropped(directory).exists() and not files(directory, "*.unlisted-*")


@pytest.mark.parametrize("delay_us", [0, 10_000])
def test_a_new_boot_id_loses_no_acknowledged_write_of_concurrent_clients(server, directory, delay_us):
    def increments(key):
        def job(_):
            with suppress(OSError), server.client() as client:
                while True:
                    acknowledged[key] = client.must("INCR", key)
        return job

    acknowledged = dict.fromkeys(KEYS, 0)
    server.client().must("DEBUG", "AOF-FLUSH-SLEEP", delay_us)
    with in_threads(server, *map(increments, KEYS)):
        wait_until(lambda: min(acknowledged.values()) > 30, 60, "the writes")
        lose_power(server, directory)
    client = server.start().client()
    assert all(int(client.must("GET", key)) >= count for key, count in acknowledged.items())


@pytest.mark.parametrize("damage", ["end", "sector"])
def test_writes_after_a_lost_one_are_set_aside(server, directory, damage):
    write_turns(server.client(), 40, b"x" * 2000)
    lose_power(server, directory)
    log = log_with(directory, b"turn 21;")
    data = log.read_bytes()
    at = (data.index(b"turn 21;") // 512 + 2) * 512
    log.write_bytes(data[:at] + (bytes(512) + data[at + 512:] if damage == "sector" else b""))
    later = [text for turn in range(21, 40) for path in files(directory, "*.aof") if (text := b"turn %d;" % turn) in Path(path).read_bytes()]
    assert kept_turns(server.start()) == 21
    assert later and all(text in dropped(directory).read_bytes() for text in later)
    assert dropped(directory).name in Path(server.log_path).read_text()


@pytest.mark.root
def test_on_a_full_disk_a_log_is_truncated_only_when_its_end_can_be_saved(servers, small_disk):
    directory = small_disk("2m")
    server = servers.slotwise(*AOF, "--appendfsync", "no", "--dir", directory).start()
    write_turns(server.client(), 10, b"x" * 20_000)
    kill(server)
    log = log_with(directory, b"turn 9;")
    os.truncate(log, log.stat().st_size - 1000)
    with pytest.raises(OSError, match="No space"):
        Path(directory, "ballast").write_bytes(bytes(4 << 20))
    assert kept_turns(server.start()) == 9
    assert b"turn 9;" in log.read_bytes()
    Path(directory, "ballast").unlink()
    wait_until(lambda: server.client().call("SADD", "new", 1) == 1, 20, "writes to resume")
    kill(server)
    assert kept_turns(server.start()) == 9
    assert b"turn 9;" in dropped(directory).read_bytes()


def test_a_repair_names_and_preserves_the_snapshot(server, directory):
    write_turns(server.client(), 40)
    server.client().must("SAVE")
    shut_down(server)
    snapshot = Path(directory, "dump.rdb").read_bytes()
    log = log_with(directory, b"turn 21;")
    log.write_bytes(log.read_bytes().replace(b"$8\r\nturn 21;", b"??\r\nturn 21;"))
    assert "dump.rdb" in succeeds("check", directory, "--fix", "--yes").stdout
    assert kept_turns(server.start()) == 21
    server.client().must("SAVE")
    assert [path.read_bytes() for path in Path(directory).glob("dump.rdb.not-loaded-*")] == [snapshot]


@pytest.mark.parametrize("is_redis_aof", [False, True])
def test_a_corrupt_tail_is_dropped_only_below_the_limit(servers, server, directory, is_redis_aof):
    write_turns(server.client(), 40)
    kill(server)
    log = log_with(directory, b"turn 0;")
    if is_redis_aof:
        shutil.rmtree(log.parent)
        log = Path(directory, "appendonly.aof")
        log.write_bytes(b"".join(encode("RPUSH", KEYS[0], f"turn {turn};") for turn in range(40)))
    log.write_bytes(log.read_bytes() + b"garbage!" * 100)
    options = (*AOF, "--dir", directory, "--aof-load-corrupt-tail-max-size")
    assert "Bad file format" in refusal(servers.slotwise(*options, "500"))
    for limit in ("1kb", "0"):
        with servers.slotwise(*options, limit) as restarted:
            assert kept_turns(restarted) == 40
    assert b"garbage!" * 100 in (log if is_redis_aof else dropped(directory)).read_bytes()


@pytest.mark.parametrize("policy", ["everysec", "always"])
def test_a_lost_manifest_is_rebuilt(servers, directory, policy, seed):
    draw, count = random.Random(seed), 0
    for event in draw.sample(["nothing", "rewrite", "unfinished rewrite"] * 2, 6):
        server = servers.slotwise(*AOF, "--appendfsync", policy, "--dir", directory, shards=draw.randint(1, 3)).start()
        client = server.client()
        assert [client.must("INCR", key) for key in KEYS] == [count + 1] * 4
        if event == "rewrite":
            client.must("BGREWRITEAOF")
            rewritten(client)
        elif event == "unfinished rewrite":
            stall_rewrite(server)
        count += 2
        assert [client.must("INCR", key) for key in KEYS] == [count] * 4
        kill(server)
        draw.choice([Path.unlink, lambda path: path.write_bytes(b"")])(manifest(directory))
        assert "slotwise-dump check --fix" in refusal(server)
        succeeds("check", draw.choice([directory, manifest(directory).parent, manifest(directory)]), "--fix", "--yes")
    with servers.slotwise(*AOF, "--dir", directory) as server:
        assert server.client().must("MGET", *KEYS) == [b"%d" % count] * 4


def test_the_manifest_of_a_later_release_is_not_rebuilt(server, directory):
    write_turns(server.client(), 4)
    kill(server)
    edit_manifest(directory, "slotwise-manifest", 99)
    assert "unsupported version" in tool("check", directory, "--fix", "--yes").stderr
    assert manifest(directory).read_text().startswith("slotwise-manifest 99")


def test_logs_that_an_outdated_manifest_lacks_are_not_overwritten(server, directory):
    shut_down(server)
    outdated = manifest(directory).read_bytes()
    write_turns(server.start().client(), 1)
    shut_down(server)
    manifest(directory).write_bytes(outdated)
    server.start()
    (preserved,) = (path for path in map(Path, files(directory, "*.unlisted-*")) if b"turn 0;" in path.read_bytes())
    assert preserved.name in Path(server.log_path).read_text()


def kill_at_the_end_of_a_rewrite(server, calls, path, command=("BGREWRITEAOF",)):
    """Starts or resumes a rewrite with a command, and has the server killed at the first of these system calls for a path."""
    trace = ["-f", "-o", os.devnull, "-P", path, "-e", f"inject={calls}:error=EIO:signal=KILL", "-p", str(server.pid)]
    with subprocess.Popen([programs.require("strace"), *trace], stderr=subprocess.PIPE) as tracer:
        try:
            assert b"attached" in tracer.stderr.readline()
            with suppress(ConnectionError):
                server.client().must(*command)
            server.process.wait(60)
        finally:
            tracer.terminate()


@pytest.mark.root
@pytest.mark.parametrize("policy", ["everysec", "always"])
def test_startup_removes_the_files_that_a_rewrite_had_replaced(servers, directory, policy):
    server = servers.slotwise(*AOF, "--appendfsync", policy, "--dir", directory).start()
    write_turns(server.client(), 4)
    old = files(directory, "*.incr.aof")
    kill_at_the_end_of_a_rewrite(server, "unlink,unlinkat", old[0])
    assert Path(old[0]).exists() and Path(old[0]).name not in manifest(directory).read_text()
    server.start()
    assert [server.client().must("LLEN", key) for key in KEYS] == [1] * 4
    shut_down(server)
    unlisted = {Path(path).name for path in files(directory, "*")} - set(manifest(directory).read_text().split())
    assert unlisted == {"slotwise.manifest", "appendonly.aof.lock"}


@pytest.mark.root
@pytest.mark.parametrize("moved", [0, -1], ids=["first file", "last file"])
def test_startup_retains_the_files_that_a_rewrite_had_replaced(servers, directory, scratch, moved):
    server = servers.slotwise(*AOF, "--aof-retention-seconds", "3600", "--dir", directory).start()
    write_turns(server.client(), 4)
    old, before = files(directory, "*.incr.aof"), instant()
    kill_at_the_end_of_a_rewrite(server, "rename,renameat,renameat2", old[moved])
    server.start()
    assert not any(map(os.path.exists, old))
    succeeds("restore", directory, scratch / "restored", "--time", before)
    assert servers.slotwise("--dir", str(scratch / "restored")).start().client().must("DBSIZE") == 4


@pytest.mark.root
def test_old_files_in_an_earlier_dir_are_removed_but_not_by_a_copy(servers, directory, scratch):
    server = servers.slotwise(*AOF, "--enable-protected-configs", "yes", "--dir", directory).start()
    write_turns(server.client(), 4)
    old = files(directory, "*.incr.aof")
    (scratch / "new").mkdir()
    server.client().must("CONFIG", "SET", "dir", str(scratch / "new"))
    kill_at_the_end_of_a_rewrite(server, "unlink,unlinkat", min(old))
    shutil.copytree(scratch / "new", scratch / "copy")
    for name, are_kept in (("copy", True), ("new", False)):
        with servers.slotwise(*AOF, "--dir", str(scratch / name)) as restarted:
            assert restarted.client().must("DBSIZE") == 4
        assert {os.path.exists(path) for path in old} == {are_kept}


@pytest.mark.root
def test_startup_completes_a_change_of_dir_that_the_old_manifest_lacks(servers, directory, scratch):
    options = (*AOF, "--enable-protected-configs", "yes", "--aof-retention-seconds", "3600")
    server = servers.slotwise(*options, *DEBUG, "--dir", directory).start()
    write_turns(server.client(), 4)
    old, before = files(directory, "*.incr.aof"), instant()
    (scratch / "new").mkdir()
    server.client().must("CONFIG", "SET", "dir", str(scratch / "new"))
    stall_rewrite(server)
    temporary = manifest(directory).with_name("temp-slotwise.manifest")
    kill_at_the_end_of_a_rewrite(server, "open,openat", temporary, ("CONFIG", "SET", "rdb-key-save-delay", 0))
    assert Path(old[0]).name in manifest(directory).read_text()
    assert Path(old[0]).name not in manifest(scratch / "new").read_text()
    with servers.slotwise(*options, "--dir", str(scratch / "new")) as restarted:
        restarted.client().must("SET", "later", 1)
    assert not any(map(os.path.exists, old))
    succeeds("restore", scratch / "new", scratch / "restored", "--time", before)
    assert servers.slotwise("--dir", str(scratch / "restored")).start().client().must("DBSIZE") == 4
    assert servers.slotwise(*options, "--dir", directory).start().client().must("DBSIZE") == 5


def test_a_backup_that_is_copied_over_an_aof_leaves_its_files(servers, server, directory):
    write_turns(server.client(), 4)
    kill(server)
    old = files(directory, "*.incr.aof")
    other = servers.slotwise(*AOF).start()
    for _ in range(2):
        other.client().must("BGREWRITEAOF")
        rewritten(other.client())
    shut_down(other)
    shutil.copytree(manifest(other.dir).parent, manifest(directory).parent, dirs_exist_ok=True)
    assert server.start().client().must("DBSIZE") == 0
    assert all(map(os.path.exists, old))


@pytest.mark.shards(2)
@pytest.mark.parametrize("writes", [False, True])
def test_restarts_do_not_pile_up_files(server, directory, writes):
    server.client().must("SET", "count", 0)
    for _ in range(10 if writes else 4):
        if writes:
            server.client().must("INCR", "count")
        kill(server)
        server.start()
    wait_until(lambda: len(files(directory, "*")) == 6, 20, "two files per shard, the manifest and the lock")
    kill(server)
    assert int(server.start().client().must("GET", "count")) == 10 * writes
