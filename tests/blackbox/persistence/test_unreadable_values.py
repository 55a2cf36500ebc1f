"""A value that the disk tier cannot read can be removed, and does not cost the other keys at shutdown."""

import contextlib
import os
import re
from pathlib import Path

import pytest
from persistence_kit import AOF, info, refusal, terminate
from process_kit import wait_until_idle
from support import wait_until

pytestmark = [pytest.mark.jemalloc, pytest.mark.shards(2, soak=(1, 4))]

KEYS = 6000
OPTIONS = ("--save", "3600 1", "--maxmemory", "12mb", "--tier-dir", ".", "--tier-max-size", "64mb")


def value_of(key):
    return f"<value of {key}>".encode() + b"v" * 3000


def filled(servers, *more):
    server = servers.slotwise(*OPTIONS, *more).start()
    with server.client() as client:
        for first in range(0, KEYS, 100):
            keys = [f"key:{number}" for number in range(first, first + 100)]
            client.must("MSET", *(word for key in keys for word in (key, value_of(key))))
    wait_until_idle(server.pid)
    return server


def corrupt(server, count):
    """Changes a byte in the values of some keys that are only on disk, and returns these keys."""
    path = next(fd for fd in Path(f"/proc/{server.pid}/fd").iterdir() if "slotwise-tier" in os.path.realpath(fd))
    with path.open("r+b", buffering=0) as file, server.client() as client:
        found = list(re.finditer(rb"<value of (\S+)>", file.read()))
        # Where a record crosses a block of the file, the match may not be the name of a key.
        sizes = ((match, client.must("MEMORY", "USAGE", match[1])) for match in found[::len(found) // (3 * count)])
        chosen = [match for match, size in sizes if size is not None and size < 100][:count]
        assert len(chosen) == count
        for match in chosen:
            file.seek(match.end())
            file.write(b"X")
        os.fsync(file.fileno())
    return [match[1].decode() for match in chosen]


def fail_snapshot(client):
    client.must("BGSAVE")
    wait_until(lambda: info(client, "rdb_last_bgsave_status") == "err", 30, "the snapshot to fail")
    assert client.call("SET", "healthy", 1).startswith(b"MISCONF")


def wait_for_writes(client):
    wait_until(lambda: client.call("SET", "healthy", 1) == b"OK", 60, "writes to resume")


def test_unreadable_keys_can_be_removed_while_other_writes_are_refused(servers):
    server = filled(servers)
    client = server.client()
    keys = corrupt(server, 6)
    fail_snapshot(client)
    assert all(f'"{key}" can\'t be read' in server.log_tail(100) for key in keys)
    assert client.call("DEL", keys[0], "healthy").startswith(b"MISCONF")
    assert client.call("APPEND", keys[0], "x").startswith(b"MISCONF")
    assert client.must("DEL", keys[0], keys[1]) == 2
    assert client.must("UNLINK", keys[2]) == 1
    assert client.must("SET", keys[3], "new") == b"OK"
    assert client.pipeline([("MULTI",), ("DEL", keys[4]), ("EXEC",)])[-1] == [1]
    assert client.must("PEXPIRE", keys[5], 1) == 1
    wait_for_writes(client)
    assert terminate(server) == 0
    assert server.start().client().must("DBSIZE") == KEYS - 5 + 1


def test_flushall_ends_the_refusal_of_writes(servers):
    server = filled(servers)
    client = server.client()
    corrupt(server, 1)
    fail_snapshot(client)
    client.must("FLUSHALL")
    wait_for_writes(client)


def test_an_unreadable_key_can_be_evicted(servers):
    server = filled(servers, "--maxmemory-policy", "volatile-ttl")
    client = server.client()
    [key] = corrupt(server, 1)
    client.must("EXPIRE", key, 9999)
    client.must("CONFIG", "SET", "maxmemory", 1)
    wait_until(lambda: client.call("SET", "probe", 1) and client.must("EXISTS", key) == 0, 30, "the eviction")
    client.must("SAVE")


@pytest.mark.parametrize("form, how", [("one", "SIGTERM"), ("per-shard", "SHUTDOWN")])
def test_a_shutdown_saves_the_other_keys_and_keeps_the_previous_snapshot(servers, form, how):
    server = filled(servers, "--snapshot-files", form)
    client = server.client()
    client.must("SAVE")
    previous = sorted(path.read_bytes() for path in Path(server.dir).glob("dump*.rdb"))
    client.must("SET", "healthy", 1)
    keys = corrupt(server, 3)
    if how == "SHUTDOWN":
        with contextlib.suppress(ConnectionError):
            client.call("SHUTDOWN")
    else:
        server.process.terminate()
    assert server.process.wait(60) == 1
    assert "lacks 3 keys" in server.log_tail()
    assert sorted(path.read_bytes() for path in Path(server.dir).glob("*.before-read-error-*")) == previous
    client = server.start().client()
    assert (client.must("DBSIZE"), client.must("EXISTS", "healthy", *keys)) == (KEYS - 3 + 1, 1)
    assert "may have those keys" in server.log_tail(100)


def test_a_shutdown_saves_the_other_keys_if_they_keep_the_first_aof_from_being_written(servers):
    server = filled(servers)
    client = server.client()
    corrupt(server, 3)
    client.must("CONFIG", "SET", "save", "", "appendonly", "yes")
    wait_until(lambda: info(client, "aof_last_bgrewrite_status") == "err", 20, "the rewrite to fail")
    assert terminate(server) == 1
    assert "lacks 3 keys" in server.log_tail()
    assert servers.slotwise(*OPTIONS, *AOF, "--dir", server.dir).start().client().must("DBSIZE") == KEYS - 3


def test_a_shutdown_with_an_aof_loses_nothing(servers):
    server = filled(servers, *AOF)
    [key] = corrupt(server, 1)
    assert terminate(server) == 0
    assert "two data sets" in refusal(servers.slotwise(*OPTIONS, "--dir", server.dir))
    client = server.start().client()
    assert (client.must("DBSIZE"), client.must("GET", key)) == (KEYS, value_of(key))
