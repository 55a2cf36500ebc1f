"""The file descriptor budget, compared with /proc/PID/fd."""

import os
import re
import resource
from contextlib import ExitStack

import programs
import pytest
from process_kit import exchange, info_number, open_files, wait_for_clients
from support import free_port, wait_until


def limited(server, soft, hard=""):
    """Gives a server that is not yet started an open file limit. Not even root can raise the hard one."""
    server.command[:0] = [programs.require("prlimit"), f"--nofile={soft}:{hard}"]
    if os.geteuid() == 0:
        server.command[:0] = [programs.require("setpriv"), "--bounding-set=-sys_resource", "--inh-caps=-sys_resource"]
    return server


def logged_budget(server):
    """The descriptors that are always open, the transient ones, and the headroom."""
    found = re.search(r"server needs (\d+) \(.*transient (\d+).*\), and up to (\d+) more", server.log_tail(1000))
    required, transient, headroom = map(int, found.groups())
    return required - transient, transient, headroom


def fill(server, stack, count):
    for _ in range(count):
        assert stack.enter_context(server.client()).call("PING") == b"PONG"
    assert exchange(server, b"") == b"-ERR max number of clients reached\r\n"


def wait_for_rewrite(client):
    idle = (b"aof_rewrite_in_progress:0", b"aof_rewrite_scheduled:0")
    wait_until(lambda: all(field in client.must("INFO", "persistence") for field in idle), 30, "the rewrite")
    assert b"aof_last_bgrewrite_status:ok" in client.must("INFO", "persistence")


@pytest.mark.shards(1, 24, "24-epoll")
@pytest.mark.parametrize("feature", ["default", "aof", "per-shard", "cluster", "tls", "http"])
def test_an_idle_server_has_exactly_the_budgeted_descriptors(servers, shared_certificates, feature):
    options = {
        "default": [],
        "aof": ["--appendonly", "yes"],
        "per-shard": ["--snapshot-files", "per-shard"],
        "cluster": ["--cluster-enabled", "yes"],
        "tls": ["--tls-port", str(free_port()), *shared_certificates.arguments],
        "http": ["--http-port", str(free_port()), "--http-bind", "127.0.0.1"],
    }[feature]
    with limited(servers.slotwise("--maxclients", "10", *options), 32) as server:
        permanent, transient, headroom = logged_budget(server)
        wait_until(lambda: open_files(server.pid) == permanent, 5, f"{permanent} descriptors instead of {open_files(server.pid)}")
        assert resource.prlimit(server.pid, resource.RLIMIT_NOFILE)[0] == 10 + permanent + transient + headroom


@pytest.mark.shards(24, "24-epoll")
def test_config_set_makes_room_for_all_clients_during_a_rewrite(servers, shards):
    with limited(servers.slotwise("--maxclients", "10"), 32) as server, server.client() as client, ExitStack() as stack:
        wait_for_clients(client, 1)
        idle = open_files(server.pid)
        assert idle <= 3 * shards + 24, "without the AOF, a shard has only its event loop and its probe"
        client.must("MSET", *range(20000))
        client.must("CONFIG", "SET", "appendonly", "yes", "maxclients", 500)
        wait_for_rewrite(client)
        client.must("CONFIG", "SET", "rdb-key-save-delay", 100000)
        client.must("BGREWRITEAOF")
        wait_until(lambda: open_files(server.pid) > idle + 4.5 * shards, 10, "logs, spares and the files of the rewrite")
        fill(server, stack, 499)
        assert info_number(client, "persistence", "aof_rewrite_in_progress") == 1


@pytest.mark.shards(24, "24-epoll")
@pytest.mark.parametrize("directive", ["appendonly no", "appendonly yes", "snapshot-files per-shard"])
def test_a_full_server_saves_under_a_low_hard_limit(servers, directive):
    with limited(servers.slotwise(*f"--{directive}".split()), 256, 256) as server, server.client() as client, ExitStack() as stack:
        wait_for_clients(client, 1)
        maxclients = info_number(client, "clients", "maxclients")
        assert maxclients == 256 - sum(logged_budget(server)[:2])
        assert b"not able to handle" in client.call("CONFIG", "SET", "maxclients", maxclients + 1)
        fill(server, stack, maxclients - 1)
        client.must("MSET", *range(2000))
        client.must("BGSAVE")
        wait_until(lambda: info_number(client, "persistence", "rdb_bgsave_in_progress") == 0, 30, "the snapshot")
        assert b"rdb_last_bgsave_status:ok" in client.must("INFO", "persistence")
        if directive == "appendonly yes":
            client.must("BGREWRITEAOF")
            wait_for_rewrite(client)


def test_config_set_refuses_an_aof_that_would_leave_no_descriptor_for_clients(servers):
    with limited(servers.slotwise(shards=24), 128, 128) as server, server.client() as client:
        assert b"ulimit -n" in client.call("CONFIG", "SET", "appendonly", "yes")
        assert client.call("CONFIG", "GET", "appendonly") == [b"appendonly", b"no"]
