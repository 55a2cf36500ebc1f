"""Does a start end well where it gets less than it asks for: memory, descriptors, CPUs, system calls; and does a stop?

usage: starts.py [WORD ...] [--shards N] [--slotwise PATH]

Every test is a function whose name is the sentence it proves, in the manner of runtime.py, whose helpers it uses.
"""

import os
import re
import shutil
import signal
import sys
import tempfile
from pathlib import Path

import runtime
from runtime import equal, main, run_to_end, true
from support import wait_until

TESTS = []
HERE = Path(__file__).resolve().parent
# What systemd calls @resources: Debian's unit for redis-server ends a process that asks for any of them.
RESOURCES = "ioprio_set,mbind,migrate_pages,move_pages,sched_setaffinity,sched_setattr,sched_setparam," \
            "sched_setscheduler,set_mempolicy,setpriority,setrlimit"


def test(function):
    TESTS.append(function)
    return function


def under(house, *prefix, extra=(), shards=None):
    """A server that another program starts."""
    server = house.server(*extra, shards=shards)
    server.command[:0] = prefix
    return server


def filtered(house, way, names, extra=()):
    """A server under a filter of system calls."""
    return under(house, sys.executable, str(HERE / "filtered.py"), way, names, extra=extra)


# --- what a start gets ------------------------------------------------------------------------------------------------

def test_calls_for_which_a_filter_kills_are_not_made(house):
    extra = ["--appendonly", "yes", "--pin", "yes"]
    with filtered(house, "--kill", RESOURCES, extra) as server, server.client() as client:
        client.must("SET", "key", "value")
        client.must("BGSAVE")
        wait_until(lambda: b"rdb_bgsave_in_progress:0" in client.must("INFO", "persistence"), 30, "the snapshot")
        assert b"rdb_last_bgsave_status:ok" in client.must("INFO", "persistence"), "it is written"
        client.must("BGREWRITEAOF")
        wait_until(lambda: b"aof_rewrite_in_progress:0" in client.must("INFO", "persistence"), 30, "the rewrite")
        assert client.call("GET", "key") == b"value"


def test_little_locked_memory_does_not_keep_a_privileged_server_from_starting(house):
    if os.geteuid() != 0:
        return "it takes root"
    with under(house, "prlimit", "--memlock=65536:65536") as server, server.client() as client:
        assert client.call("PING") == b"PONG"


def test_epoll_serves_where_io_uring_is_forbidden(house):
    with filtered(house, "--refuse", "io_uring_setup,io_uring_enter,io_uring_register") as server:
        assert "through epoll" in server.log_tail() and "forbidden" in server.log_tail(), server.log_tail()
        with server.client() as client:
            info = client.must("INFO", "server").decode()
            assert "multiplexing_api:epoll" in info and "io_backend:epoll" in info, info
            client.must("SET", "large", "x" * 5_000_000)
            assert len(client.call("GET", "large")) == 5_000_000
    refused = filtered(house, "--refuse", "io_uring_setup", ["--io-backend", "io_uring"])
    try:
        refused.start()
    except RuntimeError as ended:
        assert "exit status 1)" in str(ended) and "io_uring is forbidden" in str(ended), ended
        return
    raise AssertionError("it has started without the back end that it was told to use")


def test_an_ordinary_user_with_little_locked_memory_is_served_all_the_same(house):
    if os.geteuid() != 0 or not shutil.which("setpriv"):
        return "it takes root, and setpriv"
    with tempfile.TemporaryDirectory() as directory:
        os.chmod(directory, 0o777)
        for limit in (65536, 262144):
            server = house.server("--dir", directory, "--unixsocket", "", shards=8)
            server.command[:0] = ["prlimit", f"--memlock={limit}:{limit}", "setpriv", "--reuid", "65534", "--regid", "65534",
                                  "--clear-groups", "--bounding-set=-all", "--inh-caps=-all"]
            with server, server.client() as client:
                assert client.call("PING") == b"PONG"


def test_a_start_without_descriptors_ends_with_a_line_that_names_the_limit(house):
    server = under(house, "prlimit", "--nofile=16:16", extra=["--maxclients", "1"], shards=8)
    try:
        server.start()
    except RuntimeError as ended:
        assert "exit status 1)" in str(ended) and "ulimit -n" in str(ended), ended
        return
    raise AssertionError("eight shards have started with sixteen descriptors")


def test_a_start_that_would_leave_no_descriptor_for_clients_names_the_limit_that_does(house):
    for options in ((), ("--appendonly", "yes"), ("--io-backend", "epoll")):
        def start(limit, options=options):
            return under(house, "prlimit", f"--nofile={limit}:{limit}", extra=["--maxclients", "4", *options], shards=2)
        server = start(20)
        try:
            server.start()
        except RuntimeError as ended:
            found = re.search(r"'ulimit -n' of 20 is not enough .* at least (\d+)", str(ended))
            assert found is not None, ended
        else:
            server.stop()
            raise AssertionError(f"two shards have started with 20 descriptors and {options}")
        with start(int(found[1])) as server, server.client() as client:
            assert client.call("SET", "key", "value") == b"OK", options
            assert client.call("SAVE") == b"OK", options


def test_a_cpu_that_is_not_there_is_done_without(house):
    with house.server("--server_cpulist", "1000", "--pin", "yes", shards=1) as server, server.client() as client:
        assert client.call("PING") == b"PONG"
        assert "CPUs [1000]" in server.log_tail(), server.log_tail()


def test_the_first_number_of_the_version_is_that_of_the_redis_it_stands_for(house):
    text = run_to_end(house, "--version").stdout.decode()
    assert re.search(r"v=(\d+(?:\.\d+)+)", text)[1] == "8.2.3", text
    assert re.search(r"\d+(?:\.\d+)+", text)[0] == "8.2.3", text


# --- how it ends ------------------------------------------------------------------------------------------------------

def test_ctrl_c_again_ends_a_server_that_cannot_save(house):
    with house.server("--save", "900 1", "--dbfilename", "taken") as server:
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


if __name__ == "__main__":
    runtime.TESTS[:] = TESTS
    sys.exit(main())
