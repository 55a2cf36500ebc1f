"""Whatever their environment is like, the programs work or end with a message. They never panic."""

import os
import re
import subprocess
from pathlib import Path

import programs
import pytest
from sentinel_kit import new_sentinel
from support import default_slotwise

SURROUNDINGS = {
    "missing locale": "export LC_ALL=xx_XX.UTF-8",
    "variables that are not UTF-8": r"export LANG=$'\xff' TZ=$'\xff' TMPDIR=$'\xff' NOTIFY_SOCKET=$'\xff'",
    "variable with an invalid name": 'set -- env =C:=x "$@"',
    "no variables": 'set -- env -i "$@"',
    "unknown time zone": "export TZ=No/Where",
    "time zone a day ahead": "export TZ=AAA-23BBB,J1/0,J365/24",
    "time zone a day behind": "export TZ=AAA24",
    "small default stack": "export RUST_MIN_STACK=1",
    "low soft stack limit": "ulimit -S -s 64",
    "low hard stack limit": "ulimit -s 512",
    "directory that is not UTF-8": r"mkdir -p $'\xff' && cd $'\xff'",
    "deleted directory": "mkdir gone && cd gone && rmdir ../gone",
    "closed streams": "exec <&- >&- 2>&-",
    "full streams": "exec >/dev/full 2>&1",
    "log beyond the file size limit": "truncate -s 2M big && exec >>big 2>&1 && ulimit -f 1024",
}


def after(setup, command):
    """A command that runs after a line of shell."""
    return [programs.require("bash"), "-c", f'{setup} && exec "$@"', "bash", *command]


def dump_tool():
    return str(Path(default_slotwise()).resolve().with_name("slotwise-dump"))


def use(server):
    with server.client() as client:
        client.must("RPUSH", "list", "b", "a", "B")
        assert client.call("SORT", "list", "ALPHA", "STORE", "sorted") == 3
        assert client.call("EVAL", "return #cjson.decode(ARGV[1])", 0, "[" * 500 + "]" * 500) == 1
        for command in ("INFO everything", "MEMORY STATS", "CONFIG GET *", "SAVE"):
            client.must(*command.split())


@pytest.mark.parametrize("name", SURROUNDINGS)
def test_the_programs_work_in_unusual_surroundings(servers, name):
    server, sentinel = servers.slotwise("--appendonly", "yes"), new_sentinel("s", "")
    for one in (server, sentinel):
        one.command = after(SURROUNDINGS[name], one.command)
        one.start()
    use(server)
    for action in ("info", "log"):
        done = subprocess.run(after(SURROUNDINGS[name], [dump_tool(), action, server.dir]), cwd=server.dir, capture_output=True, timeout=60)
        assert done.returncode == (name in ("full streams", "log beyond the file size limit")), done.stderr
    assert (server.stop(), sentinel.stop()) == (0, 0)


@pytest.mark.root
def test_a_server_needs_neither_proc_nor_sys(servers):
    server = servers.slotwise("--appendonly", "yes")
    server.command = [programs.require("unshare"), "--mount", *after("mount -t tmpfs none /proc && mount -t tmpfs none /sys", server.command)]
    use(server.start())
    assert server.stop() == 0


@pytest.mark.parametrize("options", [(), ("--locale-collate", "C")], ids=["default", "configured"])
def test_sort_compares_bytes_if_the_locale_is_missing(servers, options):
    server = servers.slotwise(*options)
    server.env = {"LC_ALL": "xx_XX.UTF-8"}
    with server, server.client() as client:
        assert ("is not installed" in server.log_tail()) == (not options)
        client.must("RPUSH", "list", "b", "a", "B")
        assert client.call("SORT", "list", "ALPHA") == [b"B", b"a", b"b"]
        assert b"Invalid locale name" in client.call("CONFIG", "SET", "locale-collate", "xx_XX.UTF-8")


def test_the_log_has_local_time(servers):
    server = servers.slotwise("--log-timestamp-format", "iso8601")
    server.env = {"TZ": "IST-5:30"}
    with server:
        assert re.search(r"\.\d{3}\+05:30 ", server.log_tail())


@pytest.mark.parametrize("option", ["--version", "--help", "--print-config", "--check-config"])
def test_lost_output_is_an_error_unless_the_reader_has_left(scratch, option):
    def run(output):
        return subprocess.run([os.path.abspath(default_slotwise()), option], cwd=scratch, stdout=output, stderr=subprocess.PIPE, timeout=60)

    reading, writing = os.pipe()
    os.close(reading)
    with open(writing, "wb") as pipe, open("/dev/full", "wb") as full:
        assert run(pipe).returncode == 0
        done = run(full)
        assert done.returncode == 1 and b"Can't write to standard output: No space left" in done.stderr


@pytest.mark.parametrize("name", ["slotwise", "slotwise-sentinel", "slotwise-cli"])
def test_an_error_that_cannot_be_printed_keeps_its_exit_status(name):
    with open("/dev/full", "wb") as full:
        assert subprocess.run([name, b"--no-such-option\xff"], executable=default_slotwise(), stderr=full, timeout=60).returncode == 1
