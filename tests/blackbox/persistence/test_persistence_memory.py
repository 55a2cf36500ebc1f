"""Loading and saving need little more memory than serving."""

import os
import re
from pathlib import Path

import pytest
from cluster_kit import key_in
from persistence_kit import AOF, info, kill, rewritten
from support import wait_until


def peak_mb(server):
    return int(re.search(r"VmHWM:\s+(\d+)", Path(f"/proc/{server.pid}/status").read_text())[1]) / 1024


def fill(client, key, megabytes):
    for batch in range(megabytes * 10):
        client.must("HSET", key, *(word for at in range(25) for word in (f"{batch}:{at}", os.urandom(4000))))


def delete(client, key):
    client.must("UNLINK", key)
    wait_until(lambda: b"lazyfree_pending_objects:0" in client.must("INFO", "memory"), 20, "the value to be freed")
    client.must("MEMORY", "PURGE")


@pytest.mark.shards(4)
@pytest.mark.parametrize("history", ["one log", "rewrite", "restart", "strings"])
def test_values_that_never_existed_together_are_not_loaded_together(servers, history):
    server = servers.slotwise(*AOF, "--auto-aof-rewrite-percentage", "0", "--rdbcompression", "no").start()
    client = server.client()
    fill(client, key_in(0), 50)
    if history == "rewrite":
        client.must("BGREWRITEAOF")
        rewritten(client)
    elif history == "restart":
        kill(server)
        client = server.start().client()
    for slot in (1, 2):
        delete(client, key_in(slot - 1))
        if history == "strings":
            client.must("SET", key_in(slot), b"x" * (30 << 20))
        else:
            fill(client, key_in(slot), 50)
    serving = peak_mb(server)
    kill(server)
    assert server.start().client().must("DBSIZE") == 1
    assert peak_mb(server) < 1.25 * serving


@pytest.mark.shards(16)
def test_the_large_commands_of_all_logs_are_not_read_at_once(servers):
    server = servers.slotwise(*AOF, "--auto-aof-rewrite-percentage", "0").start()
    client = server.client()
    fill(client, "resident", 50)
    for slot in range(16):
        client.must("SET", key_in(slot), b"x" * (8 << 20))
        delete(client, key_in(slot))
    serving = peak_mb(server)
    kill(server)
    assert server.start().client().must("DBSIZE") == 1
    assert peak_mb(server) < 1.25 * serving


@pytest.mark.shards(1, 8)
def test_loading_large_values_does_not_map_new_pages_for_each_of_them(servers):
    server = servers.slotwise(*AOF, "--auto-aof-rewrite-percentage", "0").start()
    client = server.client()
    value = os.urandom(1_100_000)
    for number in range(200):
        client.must("SET", number % 30, value)
    kill(server)
    assert server.start().client().must("MGET", *range(30)) == [value] * 30
    page_faults = int(Path(f"/proc/{server.pid}/stat").read_text().rpartition(")")[2].split()[7])
    assert page_faults < 1.5 * 200 * len(value) / os.sysconf("SC_PAGE_SIZE")


@pytest.mark.shards(16)
@pytest.mark.parametrize("command", ["BGSAVE", "BGREWRITEAOF"])
def test_the_buffers_of_a_snapshot_follow_maxmemory(servers, command):
    with servers.slotwise("--maxmemory", "64mb", "--rdbcompression", "no", "--rdb-key-save-delay", "100") as server, server.client() as client:
        for batch in range(500):
            client.must("MSET", *(word for at in range(25) for word in (f"{batch}:{at}", os.urandom(4000))))
        before = peak_mb(server)
        client.must(command)
        wait_until(lambda: info(client, "rdb_bgsave_in_progress") == "0", 60, "the snapshot")
        rewritten(client)
        assert info(client, "rdb_last_bgsave_status") == info(client, "aof_last_bgrewrite_status") == "ok"
        assert peak_mb(server) - before < 12
