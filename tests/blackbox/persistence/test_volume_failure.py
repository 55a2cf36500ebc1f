"""A volume can lose unsynced writes while its machine stays up. Recovery notices that, and still keeps all after a plain crash."""

import os
import resource
from contextlib import suppress
from pathlib import Path

import pytest
from cluster_kit import key_in
from persistence_kit import AOF, DEBUG, files, in_threads, kill, refusal, stall_rewrite, succeeds, tool
from support import wait_until
from turn_kit import KEYS, kept_turns, write_turns

WARNING = "although the machine was not restarted"


@pytest.fixture
def server(servers):
    return servers.slotwise(*AOF, *DEBUG, "--appendfsync", "no", "--save", "").start()


def log_with(server, turn):
    return next(path for path in map(Path, files(server.dir, "*.incr.aof")) if b"turn %d;" % turn in path.read_bytes())


def lose_end(log, turn):
    """Truncates a log between two appends, so that it looks complete."""
    data = log.read_bytes()
    os.truncate(log, data.rindex(b"#N:", 0, data.index(b"turn %d;" % turn)))


def lose_sector(log, turn):
    """Zeroes a sector within a long value."""
    data = log.read_bytes()
    at = (data.index(b"turn %d;" % turn) // 512 + 2) * 512
    log.write_bytes(data[:at] + bytes(512) + data[at + 512:])


@pytest.mark.shards(1, 4, 16)
@pytest.mark.parametrize("event", ["nothing", "epoch", "unfinished rewrite"])
@pytest.mark.parametrize("damage", ["end", "sector"])
def test_what_survives_is_a_prefix_of_the_writes(server, event, damage):
    client = server.client()
    write_turns(client, 10, b"x" * 2000)
    if event == "epoch":
        client.must("WAITAOF", 1, 0, 0)
    write_turns(client, 20, b"x" * 2000, first=10)
    if event == "unfinished rewrite":
        stall_rewrite(server)
    write_turns(client, 10, b"x" * 2000, first=30)
    kill(server)
    log = log_with(server, 21)
    (lose_end if damage == "end" else lose_sector)(log, 21)
    has_later_writes = any(b"turn 39;" in Path(path).read_bytes() for path in files(server.dir, "*.incr.aof"))
    assert kept_turns(server.start()) == 21
    assert (WARNING in server.log_tail(100)) == has_later_writes
    kill(server)
    assert kept_turns(server.start()) == 21


@pytest.mark.shards(1, 4)
def test_files_of_a_rewrite_are_dropped_if_all_appends_before_them_are_lost(server):
    client = server.client()
    write_turns(client, 8)
    earlier = files(server.dir, "*.incr.aof")
    stall_rewrite(server)
    write_turns(client, 8, first=8)
    kill(server)
    for path in earlier:
        os.truncate(path, 0)
    assert kept_turns(server.start()) == 0


@pytest.mark.shards(4)
def test_a_log_that_lacks_synced_writes_stops_startup_until_it_is_repaired(servers, server):
    client = server.client()
    for first in range(0, 400, 4):  # more epochs than recovery goes back
        write_turns(client, 4, first=first)
        client.must("WAITAOF", 1, 0, 0)
    kill(server)
    lose_end(log_with(server, 21), 21)
    assert "slotwise-dump check" in refusal(servers.slotwise(*AOF, "--dir", server.dir))
    assert tool("check", server.dir).returncode != 0
    succeeds("check", server.dir, "--fix", "--yes")
    assert kept_turns(server.start()) == 21


@pytest.mark.shards(1, 4)
@pytest.mark.parametrize("later_epochs", [2, 3, 40])
def test_a_hole_is_corruption_if_more_epochs_follow_than_can_have_been_unsynced(servers, server, later_epochs):
    client = server.client()
    write_turns(client, 8, b"x" * 2000)
    for first in range(8, 8 + 4 * later_epochs, 4):
        write_turns(client, 4, first=first)
        client.must("WAITAOF", 1, 0, 0)
    kill(server)
    lose_sector(log_with(server, 5), 5)
    if later_epochs > 2:
        assert "Bad file format" in refusal(servers.slotwise(*AOF, "--dir", server.dir))
        succeeds("check", server.dir, "--fix", "--yes")
    assert kept_turns(server.start()) == 5


@pytest.mark.shards(4)
def test_a_plain_crash_keeps_the_writes_that_overtook_a_failed_append(servers):
    """A replica that ignores disk errors goes on appending to its other logs."""
    primary = servers.slotwise().start()
    options = ("--replicaof", "127.0.0.1", str(primary.port), "--replica-ignore-disk-write-errors", "yes")
    replica = servers.slotwise(*AOF, "--save", "", "--appendfsync", "no", *options).start()
    writer = primary.client()
    reader = replica.client()
    writer.must("SET", KEYS[0], 0)
    assert writer.must("WAITAOF", 0, 1, 20_000) == [0, 1]
    resource.prlimit(replica.pid, resource.RLIMIT_FSIZE, (100_000, 100_000))
    writer.must("SET", KEYS[1], b"x" * 200_000)
    wait_until(lambda: reader.must("EXISTS", KEYS[1]) == 1, 20, "the write that fails")
    writer.must("SET", KEYS[2], "later")
    wait_until(lambda: reader.must("EXISTS", KEYS[2]) == 1, 20, "the write to another log")
    kill(replica)
    with servers.slotwise(*AOF, "--dir", replica.dir) as restarted:
        assert restarted.client().must("MGET", *KEYS[:3]) == [b"0", None, b"later"]


@pytest.mark.shards(4, 16)
@pytest.mark.parametrize("delay_us", [0, 20_000])
def test_a_plain_crash_loses_no_acknowledged_write_however_many_are_in_flight(server, delay_us):
    """On the slow disk, more appends wait than a header can list."""
    def increments(key):
        def job(_):
            with suppress(OSError), server.client() as client:
                while True:
                    acknowledged[key] = client.must("INCR", key)
        return job

    acknowledged = dict.fromkeys((key_in(slot) for slot in range(60)), 0)
    server.client().must("DEBUG", "AOF-FLUSH-SLEEP", delay_us)
    with in_threads(server, *map(increments, acknowledged)):
        wait_until(lambda: min(acknowledged.values()) > 20, 60, "the writes")
        kill(server)
    assert not delay_us or any(b"#UNLISTED:" in Path(path).read_bytes() for path in files(server.dir, "*.incr.aof"))
    client = server.start().client()
    assert all(int(client.must("GET", key)) >= count for key, count in acknowledged.items())
    assert WARNING not in server.log_tail(100)
