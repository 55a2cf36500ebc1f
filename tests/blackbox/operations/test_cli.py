"""slotwise-cli accepts redis-cli's options for single commands, and refuses what it cannot do."""

import os
import subprocess

import programs
import pytest
import support
from support import WAIT_SECONDS_MIN


@pytest.fixture
def cli(scratch):
    """Runs the CLI, or another `program`; returns the exit status, the output and the error output."""
    link = scratch / "slotwise-cli"
    link.symlink_to(support.default_slotwise())

    def run(*arguments, program=link, **variables):
        arguments = [str(argument) if isinstance(argument, int) else argument for argument in arguments]
        done = subprocess.run([program, *arguments], stdin=subprocess.DEVNULL, capture_output=True, timeout=WAIT_SECONDS_MIN,
                              env={**os.environ, **variables})
        return done.returncode, done.stdout, done.stderr.decode()
    run.path = link
    return run


def test_output_and_exit_status_match_redis_cli(cli, server, client):
    client.must("RPUSH", "list", "a\"b", b"\xff")
    for arguments in (
        ["lrange", "list", "0", "-1"], ["--no-raw", "lrange", "list", "0", "-1"], ["--raw", "--no-raw", "get", "missing"],
        ["--no-raw", "--raw", "llen", "list"], ["-n", "3", "exists", "list"], ["echo", "--help"], ["echo", "--"], ["echo", b"\xff"],
        ["-h", "localhost", "--no-auth-warning", "ping"], ["-s", server.socket_path, "ping"], ["--no-raw", "incr", "list"],
    ):
        assert cli("-p", server.port, *arguments) == cli("-p", server.port, *arguments, program=programs.require("redis-cli")), arguments
    assert cli("-p", server.port, "-e", "incr", "list")[0] == 1


def test_credentials_come_from_options_the_uri_or_the_environment(cli, server, client, port):
    client.must("ACL", "SETUSER", "joe", "on", ">-p@ss", "+@all")
    uri = f"redis://joe:-p%40ss@127.0.0.1:{server.port}/2"
    for arguments, variables in (
        (["-p", server.port, "--user", "joe", "-a", "-p@ss", "-n", 2], {}),
        (["-p", port, "-p", server.port, "--user", "joe", "--pass", "-p@ss", "-n", 2], {"REDISCLI_AUTH": "wrong"}),
        (["-p", server.port, "--user", "joe", "-n", 2], {"REDISCLI_AUTH": "-p@ss"}),
        (["-p", port, "-u", uri], {}),
        (["-u", uri.replace(str(server.port), str(port)), "-p", server.port], {}),
    ):
        status, output, errors = cli(*arguments, "client", "info", **variables)
        assert (status, errors) == (0, "") and b" user=joe " in output and b" db=2 " in output, arguments


@pytest.mark.parametrize("arguments, text", [
    ([], "does not support interactive mode"),
    (["-c", "ping"], "does not support -c. Use redis-cli"),
    (["--scan"], "does not support --scan. Use redis-cli"),
    (["monitor"], "does not support MONITOR"),
    (["Subscribe", "news"], "does not support SUBSCRIBE"),
    (["hello", "3"], "does not support RESP3"),
    (["-p", "70000", "ping"], "invalid value '70000'"),
    (["-a"], "a value is required"),
    (["-u", "http://:secret@localhost", "ping"], "must start with redis://"),
    (["ping"], "Connection refused"),
])
def test_failures_exit_with_status_1_and_a_reason(cli, port, arguments, text):
    status, output, errors = cli("-p", port, *arguments)
    assert (status, output) == (1, b"")
    assert text in errors and "secret" not in errors


def test_stat_prints_a_heading_and_the_key_count(cli, server, client):
    client.must("MSET", "a", 1, "b", 2)
    with subprocess.Popen([cli.path, "-p", str(server.port), "--stat"], stdout=subprocess.PIPE, text=True) as process:
        try:
            row = dict(zip(process.stdout.readline().split(), process.stdout.readline().split()))
        finally:
            process.kill()
    assert row["keys"] == "2"


def test_shutdown_succeeds_without_a_reply(cli, server):
    assert cli("-p", server.port, "shutdown", "nosave") == (0, b"", "")
    assert server.process.wait(WAIT_SECONDS_MIN) == 0
