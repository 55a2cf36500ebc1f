"""The journal of `appendfsync always` takes little of a small volume, and gives back the space that it does not need."""

import os
from pathlib import Path

import pytest
from persistence_kit import AOF, files, info
from power_kit import lose_power
from support import wait_until

ALWAYS = (*AOF, "--appendfsync", "always", "--save", "")
pytestmark = pytest.mark.shards(2)


def journal_bytes(server):
    return sum(map(os.path.getsize, files(server.dir, "*.journal")))


def write_burst(client, megabytes):
    """Overwrites a few keys with values that go through the journal. Returns the last value."""
    for number in range(megabytes * 10):
        value = b"%06d" % number * 17_000
        client.must("SET", f"key:{number % 5}", value)
    return value


def test_the_files_shrink_after_a_burst_although_small_writes_go_on(servers):
    server = servers.slotwise(*ALWAYS).start()
    client = server.client()
    wait_until(lambda: write_burst(client, 4) and journal_bytes(server) > 2 << 20, 60, "the journal to grow")
    wait_until(lambda: client.must("INCR", "count") and journal_bytes(server) < 1 << 20, 60, "the journal to shrink")
    count = client.must("INCR", "count")
    lose_power(server)
    assert int(server.start().client().must("GET", "count")) == count
    assert "truncated" not in server.log_tail(100)


@pytest.mark.root
def test_the_journal_leaves_most_of_a_small_volume_to_the_logs(servers, small_disk):
    directory = small_disk("24m")
    server = servers.slotwise(*ALWAYS, "--dir", directory, "--auto-aof-rewrite-percentage", "0").start()
    write_burst(server.client(), 19)
    assert sum(map(os.path.getsize, files(directory, "*.journal"))) < 3 << 20


@pytest.mark.root
def test_on_a_full_disk_the_journal_frees_its_spare_space_for_the_logs(servers, small_disk):
    directory = small_disk("200m")
    server = servers.slotwise(*ALWAYS, "--dir", directory, "--auto-aof-rewrite-percentage", "0").start()
    client = server.client()
    write_burst(client, 14)
    ballast = Path(directory, "ballast")
    with ballast.open("wb") as file:
        volume = os.statvfs(directory)
        os.posix_fallocate(file.fileno(), 0, volume.f_bavail * volume.f_frsize - (300 << 10))
    value = write_burst(client, 1)
    assert info(client, "aof_last_write_status") == "ok"
    ballast.unlink()
    lose_power(server, directory)
    assert server.start().client().must("GET", "key:4") == value
