"""A server that cannot start threads, nor have io_uring start any, still syncs and saves its data."""

import os
import subprocess

import programs
import pytest
import support
import tls_kit
from support import WAIT_SECONDS_MIN, wait_until

pytestmark = [pytest.mark.root, pytest.mark.shards(1, 4, "4-epoll")]

# The limit does not apply to root. The capability gives the user access to the checkout.
USER = ["--reuid", "54321", "--regid", "54321", "--clear-groups", "--inh-caps", "+dac_override", "--ambient-caps", "+dac_override"]


def limit_threads(server, count):
    limit = [programs.require("prlimit"), "--pid", str(server.pid), f"--nproc={count}:"]
    subprocess.run([programs.require("setpriv"), *USER, *limit], check=True)


def at_limit(servers, *extra):
    server = servers.slotwise("--enable-debug-command", "yes", *extra)
    server.command[:0] = [programs.require("setpriv"), *USER]
    os.chown(server.dir, 54321, 54321)
    limit_threads(server.start(), 1)
    return server, server.client()


def wait_for_info(client, *lines):
    wait_until(lambda: all(line.encode() in client.must("INFO") for line in lines), 10, lines)


def write(client, value):
    client.must("MSET", *(word for number in range(20) for word in (f"key:{number}", value)))


@pytest.mark.parametrize("policy", ["always", "everysec"])
def test_writes_are_synced(servers, policy):
    _, client = at_limit(servers, "--appendonly", "yes", "--appendfsync", policy)
    for number in range(2):
        write(client, number)
        assert client.must("WAITAOF", 1, 0, 0) == [1, 0]


def test_a_failed_fsync_is_still_not_acknowledged(servers, scratch):
    server, client = at_limit(servers, "--appendonly", "yes", "--appendfsync", "always")
    fail = ["-f", "-o", scratch / "trace", "-e", "trace=fdatasync", "-e", "inject=fdatasync:error=EIO", "-p", str(server.pid)]
    with subprocess.Popen([programs.require("strace"), *fail], stderr=subprocess.PIPE) as tracer:
        try:
            assert b"attached" in tracer.stderr.readline()
            with pytest.raises(ConnectionError):
                write(client, "lost")
            assert server.process.wait(WAIT_SECONDS_MIN) == 1
        finally:
            tracer.kill()
    assert "Input/output error" in server.log_tail()


def test_snapshots_rewrites_and_shutdown_work(servers):
    server, client = at_limit(servers)
    write(client, "first")
    client.must("SAVE")
    client.must("BGSAVE")
    wait_for_info(client, "rdb_bgsave_in_progress:0", "rdb_last_bgsave_status:ok")
    client.must("CONFIG", "SET", "appendonly", "yes")
    for policy in ("always", "everysec"):
        wait_for_info(client, "aof_rewrite_in_progress:0", "aof_rewrite_scheduled:0", "aof_last_bgrewrite_status:ok")
        client.must("CONFIG", "SET", "appendfsync", policy)
        write(client, policy)
        client.must("BGREWRITEAOF")
    wait_for_info(client, "aof_rewrite_in_progress:0", "aof_rewrite_scheduled:0", "aof_last_bgrewrite_status:ok")
    client.must("DEBUG", "AOF-FLUSH-SLEEP", 7000)
    for _ in range(20):
        write(client, "last")
    client.send("SHUTDOWN", "SAVE")
    assert server.process.wait(WAIT_SECONDS_MIN) == 0
    log = server.log_tail(1000)
    assert "Using the reserve thread" in log and "Can't record" not in log
    assert 1 <= log.count("Can't start the background AOF writer") < 10, "once a minute, not for each append"
    assert server.start().client().must("GET", "key:7") == b"last"


def test_tls_works_once_the_limit_is_raised(servers, scratch):
    tls_kit.Authority(scratch).sign("server")
    server, client = at_limit(servers)
    port = support.free_port()
    client.must("CONFIG", "SET", *(word.removeprefix("--") for word in tls_kit.arguments(scratch, port=port)))
    limit_threads(server, 1000)
    with tls_kit.TlsClient(port, tls_kit.context(scratch, "server")) as secure:
        assert secure.call("PING") == b"PONG"
