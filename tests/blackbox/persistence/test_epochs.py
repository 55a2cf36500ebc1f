"""The AOF's cost follows the shards that are written, and a power failure still rolls back to one promised state."""

import itertools
import random
import re
import subprocess
from pathlib import Path

import programs
import pytest
from cluster_kit import key_in
from persistence_kit import AOF, DEBUG, files, info, is_stored, kill, rewritten, stall_rewrite, succeeds, unpack_release
from power_kit import edit_manifest, lose_power, manifest
from process_kit import repeating
from support import encode, readable, wait_until

# Epochs are 30 seconds apart, unless WAITAOF asks for one.
RARE_EPOCHS = (*AOF, *DEBUG, "--appendfsync", "no")
KEYS = [key_in(slot) for slot in range(8)]


def sizes(directory):
    return {path: Path(path).stat().st_size for path in files(directory, "*")}


def log_of(directory, shard):
    return Path(files(directory, f"appendonly.aof.*.{shard}.*.incr.aof")[-1])


def set_all(client, value, keys=KEYS):
    client.must("MSET", *(word for key in keys for word in (key, value)))


def sync(client):
    assert client.must("WAITAOF", 1, 0, 0) == [1, 0]


@pytest.mark.root
@pytest.mark.shards("128-epoll")
@pytest.mark.parametrize("policy", ["everysec", "no", "always"])
def test_writes_to_one_key_append_to_and_sync_one_log_and_hold_no_other_shard(servers, scratch, policy):
    def lends():
        counts = re.findall(rb",lends=(\d+)", client.must("INFO", "everything"))
        assert len(counts) >= 128
        return counts[:77] + counts[78:]

    with servers.slotwise(*AOF, "--appendfsync", policy, "--borrow", "no") as server, server.client() as client:
        if policy != "always":  # there a checkpoint of all logs would follow
            set_all(client, "old")
            sync(client)
        before, lent, log = sizes(server.dir), lends(), log_of(server.dir, 77)
        trace = ["-f", "-y", "-o", scratch / "trace", "-e", "trace=fdatasync,fsync", "-p", str(server.pid)]
        with subprocess.Popen([programs.require("strace"), *trace], stderr=subprocess.PIPE) as tracer:
            try:
                assert b"attached" in tracer.stderr.readline()
                client.must("SET", key_in(77), 1)
                if policy == "everysec":
                    wait_until(lambda: b"#EPOCH" in log.read_bytes(), 10, "a regular epoch")
                client.must("SET", key_in(77), 2)
                sync(client)
                wait_until(lambda: log.name in (scratch / "trace").read_text(), 10, "the fsync of the log")
            finally:
                tracer.terminate()
        assert set(re.findall(r"sync\(\d+<[^>]*/([^>]*)(?<!journal)>", (scratch / "trace").read_text())) == {log.name}
        assert {path for path, _ in sizes(server.dir).items() - before.items() if not path.endswith(".journal")} == {str(log)}
        assert lends() == lent


@pytest.mark.shards(128)
def test_an_mset_over_many_shards_logs_at_most_twice_its_size(servers, seed):
    draw = random.Random(seed)
    requests = [("MSET", *(word for _ in range(200) for word in (f"key:{draw.getrandbits(32):08x}", "0123456789"))) for _ in range(30)]
    with servers.slotwise(*RARE_EPOCHS) as server, server.client() as client:
        before = sum(sizes(server.dir).values())
        for request in requests:
            client.must(*request)
        sync(client)
        # The number of seals depends on the time between the requests.
        seals = sum(len(seal) for path in sizes(server.dir) for seal in re.findall(rb"#SEAL:.*\n", Path(path).read_bytes()))
        assert sum(sizes(server.dir).values()) - before - seals <= 2 * sum(len(encode(*request)) for request in requests)


@pytest.mark.shards(1, 8, "8-epoll")
@pytest.mark.parametrize("event", ["nothing", "rewrite", "unfinished rewrite", "restart", "slow disk", "off and on"])
def test_writes_confirmed_by_waitaof_survive_a_power_failure(servers, event):
    server = servers.slotwise(*RARE_EPOCHS).start()
    client = server.client()
    set_all(client, "first")
    sync(client)
    set_all(client, "second", KEYS[:3])
    if event == "rewrite":
        client.must("BGREWRITEAOF")
        rewritten(client)
    elif event == "unfinished rewrite":
        stall_rewrite(server)
    elif event == "restart":
        kill(server)
        client = server.start().client()
    elif event == "slow disk":
        client.must("DEBUG", "AOF-FLUSH-SLEEP", 120_000)
    elif event == "off and on":
        client.must("CONFIG", "SET", "appendonly", "no")
        wait_until(lambda: info(client, "aof_current_size") is None, 5, "the end of the logs")
        client.must("CONFIG", "SET", "appendonly", "yes")
    client.must("SET", KEYS[1], "third")
    sync(client)
    lose_power(server)
    with servers.slotwise(*AOF, "--dir", server.dir, shards=3) as restarted:
        assert restarted.client().must("MGET", *KEYS) == [b"second", b"third", b"second", *[b"first"] * 5]


@pytest.mark.shards(8)
@pytest.mark.parametrize("losers", [[2], [2, 5]], ids=["one marker", "all markers"])
@pytest.mark.parametrize("loses_writes", [False, True])
def test_an_epoch_that_lost_writes_is_rolled_back_and_idle_logs_are_kept(servers, losers, loses_writes):
    server = servers.slotwise(*RARE_EPOCHS).start()
    client = server.client()
    set_all(client, 0)
    for _ in range(100):
        client.must("INCR", KEYS[2])
        sync(client)
    client.transaction([("INCR", KEYS[2]), ("INCR", KEYS[5])])
    sync(client)
    client.must("INCR", KEYS[7])
    lose_power(server)
    for shard in losers:
        log = log_of(server.dir, shard)
        log.write_bytes(log.read_bytes().rpartition(b"#TX" if loses_writes else b"#EPOCH")[0])
    expected = b"0 0 100 0 0 0 0 0" if loses_writes else b"0 0 101 0 0 1 0 1"
    assert server.start().client().must("MGET", *KEYS) == expected.split()


@pytest.mark.shards(16)
@pytest.mark.parametrize("borrow", ["yes", "no"])
def test_epochs_are_consistent_while_further_shards_are_being_written(servers, borrow):
    server = servers.slotwise(*RARE_EPOCHS, "--borrow", borrow).start()
    writer, client = server.client(), server.client()
    with repeating(lambda _, turn: writer.must("SET", f"turn:{turn}", 1)) as completed:
        while completed() < 1500:
            client.must("INCR", "epochs")
            sync(client)
    kill(server)
    epoch_of = {}
    for path in files(server.dir, "*.incr.aof"):
        epoch = float("inf")
        for number, turn in reversed(re.findall(rb"#EPOCH:(\d+)|turn:(\d+)", Path(path).read_bytes())):
            if number:
                epoch = int(number)
            else:
                epoch_of[int(turn)] = epoch
    epochs = [epoch_of[turn] for turn in sorted(epoch_of)]
    assert len(set(epochs)) > 1 and epochs == sorted(epochs), "an epoch includes a write without an earlier one"


@pytest.mark.shards(8)
@pytest.mark.parametrize("is_recorded", [False, True])
def test_writes_acknowledged_under_always_survive_a_power_failure_after_the_policy_is_relaxed(servers, is_recorded):
    server = servers.slotwise(*AOF, *DEBUG, "--appendfsync", "always").start()
    client = server.client()
    set_all(client, "kept")
    sync(client)
    client.must("CONFIG", "SET", "appendfsync", "no")
    if is_recorded:
        wait_until(lambda: "fsync relaxed" in manifest(server.dir).read_text(), 10, "the manifest")
    lose_power(server)
    assert server.start().client().must("MGET", *KEYS) == [b"kept"] * 8


@pytest.mark.shards(1, 8)
def test_writes_that_a_replica_reports_as_synced_survive_its_power_failure(servers):
    with servers.slotwise("--repl-diskless-sync-delay", "0") as primary, primary.client() as client:
        replica = servers.slotwise(*AOF).start()
        replica.client().must("REPLICAOF", "127.0.0.1", primary.port)
        for key in KEYS[:3]:
            client.must("SET", key, "kept")
            assert client.must("WAITAOF", 0, 1, 0) == [0, 1]
        lose_power(replica)
    assert replica.start().client().must("MGET", *KEYS[:3]) == [b"kept"] * 3


@pytest.mark.root
@pytest.mark.shards(8)
def test_epochs_resume_when_a_full_disk_has_room_again(servers, small_disk):
    directory = small_disk("2m")
    ballast = Path(directory, "ballast")
    ballast.write_bytes(bytes(1 << 20))
    server = servers.slotwise(*RARE_EPOCHS, "--dir", directory).start()
    client = server.client()
    writer = server.client()
    count = next(turn for turn in itertools.count(1) if not is_stored(writer, client, "RPUSH", KEYS[5], "x" * 10_000))
    writer.send("WAITAOF", 1, 0, 0)
    assert not readable(writer, 0.2)
    ballast.unlink()
    assert [writer.read()[0].value() for _ in range(2)] == [count, [1, 0]]
    sync(client)
    lose_power(server, directory)
    assert server.start().client().must("LLEN", KEYS[5]) == count


@pytest.mark.parametrize("version", [1, 2])
@pytest.mark.parametrize("has_lost_power", [False, True])
def test_logs_with_the_earlier_annotations_are_loaded_continued_and_restored(servers, scratch, version, has_lost_power):
    """A server of manifest 2 with four shards set all KEYS to "retained", deleted them, rewrote its AOF, set them to "synced", marked an
    epoch, set them to "written", and was killed."""
    unpack_release(2, directory := scratch / "data")
    edit_manifest(directory, "slotwise-manifest", version)
    edit_manifest(directory, "boot", "an-earlier-boot" if has_lost_power else Path("/proc/sys/kernel/random/boot_id").read_text().strip())
    value = b"synced" if has_lost_power else b"written"
    server = servers.slotwise(*AOF, "--dir", str(directory)).start()
    client = server.client()
    assert client.must("MGET", *KEYS) == [value] * 8
    assert manifest(directory).read_text().startswith("slotwise-manifest 4\n")
    set_all(client, "new", KEYS[:2])
    sync(client)
    lose_power(server, directory)
    assert server.start().client().must("MGET", *KEYS) == [b"new"] * 2 + [value] * 6
    deletion = succeeds("log", directory, "--command", "DEL").stdout.split()[1]
    succeeds("restore", directory, scratch / "restored", "--before", deletion)
    with servers.slotwise("--dir", str(scratch / "restored")) as restored:
        assert restored.client().must("MGET", *KEYS) == [b"retained"] * 8
