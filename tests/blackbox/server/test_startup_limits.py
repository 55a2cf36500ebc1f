"""Does a start end well where it gets less than it asks for: memory, descriptors, CPUs, system calls; and does a stop?"""

import os
import re
import signal
import sys
import tempfile

import filtered
import programs
import pytest
from process_kit import run_to_end, startup_error
from support import wait_until

# What systemd calls @resources: Debian's unit for redis-server ends a process that asks for any of them.
RESOURCES = "ioprio_set,mbind,migrate_pages,move_pages,sched_setaffinity,sched_setattr,sched_setparam," \
            "sched_setscheduler,set_mempolicy,setpriority,setrlimit"


def under(servers, program, *arguments, extra=(), shards=None):
    """A server that another program starts."""
    server = servers.slotwise(*extra, shards=shards)
    server.command[:0] = [programs.require(program), *arguments]
    return server


def under_filter(servers, way, names, extra=()):
    """A server under a filter of system calls."""
    try:
        filtered.numbers()
    except SystemExit as missing:
        pytest.skip(str(missing))
    return under(servers, sys.executable, filtered.__file__, way, names, extra=extra)


# --- what a start gets ------------------------------------------------------------------------------------------------

@pytest.mark.shards(1, 4)
def test_calls_for_which_a_filter_kills_are_not_made(servers):
    extra = ["--appendonly", "yes", "--pin", "yes"]
    with under_filter(servers, "--kill", RESOURCES, extra) as server, server.client() as client:
        client.must("SET", "key", "value")
        client.must("BGSAVE")
        wait_until(lambda: b"rdb_bgsave_in_progress:0" in client.must("INFO", "persistence"), 30, "the snapshot")
        assert b"rdb_last_bgsave_status:ok" in client.must("INFO", "persistence"), "it is written"
        client.must("BGREWRITEAOF")
        wait_until(lambda: b"aof_rewrite_in_progress:0" in client.must("INFO", "persistence"), 30, "the rewrite")
        assert client.call("GET", "key") == b"value"


def test_random_bytes_come_from_the_device_where_getrandom_is_forbidden(servers):
    with under_filter(servers, "--refuse", "getrandom") as server, server.client() as client:
        assert client.must("ACL", "GENPASS") != client.must("ACL", "GENPASS")


@pytest.mark.root
@pytest.mark.shards(1, 4)
def test_little_locked_memory_does_not_keep_a_privileged_server_from_starting(servers):
    with under(servers, "prlimit", "--memlock=65536:65536") as server, server.client() as client:
        assert client.call("PING") == b"PONG"


@pytest.mark.shards(1, 4)
def test_epoll_serves_where_io_uring_is_forbidden(servers):
    with under_filter(servers, "--refuse", "io_uring_setup,io_uring_enter,io_uring_register") as server:
        assert "through epoll" in server.log_tail() and "forbidden" in server.log_tail(), server.log_tail()
        with server.client() as client:
            info = client.must("INFO", "server").decode()
            assert "multiplexing_api:epoll" in info and "io_backend:epoll" in info, info
            client.must("SET", "large", "x" * 5_000_000)
            assert len(client.call("GET", "large")) == 5_000_000


@pytest.mark.shards(1, 4)
def test_a_server_that_must_use_io_uring_does_not_start_where_it_is_forbidden(servers):
    ended = startup_error(under_filter(servers, "--refuse", "io_uring_setup", ["--io-backend", "io_uring"]))
    assert "exit status 1)" in ended and "io_uring is forbidden" in ended


@pytest.mark.root
@pytest.mark.parametrize("limit", [65536, 262144])
def test_an_ordinary_user_with_little_locked_memory_is_served_all_the_same(servers, limit):
    with tempfile.TemporaryDirectory() as directory:
        os.chmod(directory, 0o777)
        server = under(servers, "prlimit", f"--memlock={limit}:{limit}", programs.require("setpriv"), "--reuid", "65534", "--regid", "65534",
                       "--clear-groups", "--bounding-set=-all", "--inh-caps=-all", extra=["--dir", directory, "--unixsocket", ""], shards=8)
        with server, server.client() as client:
            assert client.call("PING") == b"PONG"


def test_a_start_with_too_little_stack_names_the_limit(servers):
    ended = startup_error(under(servers, "prlimit", "--stack=131072:131072"))
    assert "exit status 1)" in ended and "ulimit -s" in ended


def test_a_start_without_descriptors_ends_with_a_line_that_names_the_limit(servers):
    server = under(servers, "prlimit", "--nofile=16:16", extra=["--maxclients", "1"], shards=8)
    ended = startup_error(server)
    assert "exit status 1)" in ended and "ulimit -n" in ended


@pytest.mark.parametrize("options", [(), ("--appendonly", "yes"), ("--io-backend", "epoll")], ids=["default", "aof", "epoll"])
def test_a_start_that_would_leave_no_descriptor_for_clients_names_the_limit_that_does(servers, options):
    def limited(limit):
        return under(servers, "prlimit", f"--nofile={limit}:{limit}", extra=["--maxclients", "4", *options], shards=2)

    ended = startup_error(limited(20))
    found = re.search(r"'ulimit -n' of 20 is not enough .* at least (\d+)", ended)
    assert found is not None, ended
    with limited(int(found[1])) as server, server.client() as client:
        assert client.call("SET", "key", "value") == b"OK"
        assert client.call("SAVE") == b"OK"


def test_a_cpu_that_is_not_there_is_done_without(servers):
    with servers.slotwise("--server_cpulist", "1000", "--pin", "yes", shards=1) as server, server.client() as client:
        assert client.call("PING") == b"PONG"
        assert "CPU affinity to [1000]" in server.log_tail(), server.log_tail()


def test_the_first_number_of_the_version_is_that_of_the_redis_it_stands_for():
    text = run_to_end("--version").stdout.decode()
    assert re.search(r"v=(\d+(?:\.\d+)+)", text)[1] == "8.8.0", text
    assert re.search(r"\d+(?:\.\d+)+", text)[0] == "8.8.0", text


# --- how it ends ------------------------------------------------------------------------------------------------------

@pytest.mark.shards(1, 4)
def test_ctrl_c_again_ends_a_server_that_cannot_save(servers):
    with servers.slotwise("--dbfilename", "taken") as server:
        with server.client() as client:
            client.must("SET", "key", "value")
            os.makedirs(os.path.join(server.dir, "taken", "by a directory"))
            assert b"ERR" in client.call("SHUTDOWN"), "the first stop fails"

        def interrupted():
            if server.alive():
                server.process.send_signal(signal.SIGINT)
            return not server.alive()

        wait_until(interrupted, 30, "the end")
        assert server.process.returncode == 1
        assert "You insist... exiting now." in server.log_tail(), server.log_tail()
