"""A Sentinel as a process: signals, clients, its configuration files, and Valkey's names."""

import os
import signal
import socket
import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import programs
import pytest
from replication_kit import starts
from sentinel_kit import Deployment, config_file, fields, named_port, survives_restart
from support import wait_until


@pytest.fixture
def deployment(servers):
    """These tests choose their nodes themselves, so they do not run once per mix."""
    made = Deployment(servers, "s1")
    yield made
    made.close()


def monitor(node):
    return f"sentinel monitor mine 127.0.0.1 {node.port} 1\n"


def test_process_survives_sighup_and_cleans_up_at_shutdown(deployment):
    sentinel = deployment.sentinel("pidfile sentinel.pid\nunixsocket sentinel.sock\n").start()
    files = [Path(sentinel.server.dir, name) for name in ("sentinel.pid", "sentinel.sock")]
    os.kill(sentinel.pid, signal.SIGHUP)
    assert sentinel.must("PING") == b"PONG"
    assert [path.exists() for path in files] == [True, True]
    with sentinel.client() as client:
        client.send_raw(b"SHUTDOWN\r\nSENTINEL CONFIG SET sentinel-user late\r\n")
        assert client.socket.recv(9) == b"", "SHUTDOWN has no reply"
    assert sentinel.server.process.wait(60) == 0
    assert [path.exists() for path in files] == [False, False]
    assert "sentinel-user" not in config_file(sentinel.server).read_text(), "nothing runs after SHUTDOWN"


def test_process_answers_half_closed_clients_and_long_pipelines(deployment):
    def send(connection, requests):
        connection.sendall(requests)
        connection.shutdown(socket.SHUT_WR)

    sentinel = deployment.sentinel("").start()
    for count in (*[1] * 10, 4000):
        with sentinel.client() as client, client.socket.makefile("rb") as replies, ThreadPoolExecutor(1) as pool:
            sent = pool.submit(send, client.socket, b"PING %s\r\n" % (b"x" * 1000) * count)
            assert replies.read() == b"$1000\r\n%s\r\n" % (b"x" * 1000) * count
            sent.result()


def test_process_counts_clients_and_closes_idle_ones(deployment):
    sentinel = deployment.sentinel("timeout 5\n").start()
    subscriber = deployment.keep(sentinel.client())
    subscriber.must("SUBSCRIBE", "+sdown")
    assert deployment.keep(sentinel.client()).socket.recv(1) == b"", "an idle client is closed"
    info = sentinel.info("clients")
    assert (info["connected_clients"], info["pubsub_clients"]) == ("2", "1")
    assert sentinel.stat("total_connections_received") >= 4 and sentinel.stat("total_commands_processed") >= 3, "INFO stats counts"
    ends = f"0100007F:{sentinel.port:04X} 0100007F:{subscriber.socket.getsockname()[1]:04X}"
    wait_until(lambda: any(ends in row and row.split()[5].startswith("02:") for row in Path("/proc/net/tcp").read_text().splitlines()),
               10, "a keepalive timer")


def test_process_restarts_with_settings_from_includes_and_options(deployment):
    old = deployment.node("s1")
    new = deployment.node("s1", "--replicaof", "127.0.0.1", str(old.port))
    new.wait_up()
    sentinel = deployment.sentinel("include first.conf\n")
    Path(sentinel.server.dir, "first.conf").write_text(f"sentinel known-replica mine 127.0.0.1 {new.port}\ninclude second.conf\n")
    Path(sentinel.server.dir, "second.conf").write_text(monitor(old) + "sentinel parallel-syncs mine 7\n")
    sentinel.server.command += ["--sentinel", "rename-command", "mine", "SLAVEOF", "REPLICAOF"]
    sentinel.start()
    wait_until(lambda: sentinel.call("SENTINEL", "FAILOVER", "mine") == b"OK", 30, "SENTINEL FAILOVER to be accepted")
    wait_until(lambda: named_port(sentinel) == new.port, 30, "the promotion")
    survives_restart(new, [old], [sentinel.server])
    found = fields(sentinel.must("SENTINEL", "MASTER", "mine"))
    assert (found[b"parallel-syncs"], found[b"num-slaves"]) == (b"7", b"1")


def test_process_reconnects_at_once_with_a_new_password(deployment):
    deployment.login = ("pw",)
    sentinel = deployment.sentinel(monitor(deployment.node("s1", "--requirepass", "pw"))).start()
    sentinel.must("SENTINEL", "DEBUG", "ping-period", 600_000)  # also the delay between connection attempts
    sentinel.must("SENTINEL", "SET", "mine", "auth-pass", "pw")
    wait_until(lambda: fields(sentinel.must("SENTINEL", "MASTER", "mine"))[b"runid"], 20, "INFO from the primary")


def test_process_keeps_a_password_that_is_not_utf8(deployment):
    node = deployment.node("s1")
    node.must("ACL", "SETUSER", "watcher", "on", b">p\xe4ss", "+@all", "&*")
    sentinel = deployment.sentinel(monitor(node) + 'sentinel auth-user mine watcher\nsentinel auth-pass mine "p\\xe4ss"\n').start()
    wait_until(lambda: b"user=watcher" in node.must("CLIENT", "LIST"), 20, "the Sentinel to log in")
    sentinel.must("SENTINEL", "FLUSHCONFIG")
    assert '"p\\xe4ss"' in config_file(sentinel.server).read_text(), "the saved password"


def saves_in_place(deployment, sentinel):
    """The file grows and shrinks, keeps its inode, and is read back each time."""
    path = config_file(sentinel.server)
    inode = path.stat().st_ino
    sentinel.start().must("SENTINEL", "MONITOR", "mine", "127.0.0.1", deployment.node("s1").port, 1)
    for user in (b"u" * 9000, b"short"):
        sentinel.must("SENTINEL", "CONFIG", "SET", "sentinel-user", user)
        sentinel.end(9)
        assert sentinel.start().must("SENTINEL", "CONFIG", "GET", "sentinel-user")[1] == user
        assert path.stat().st_ino == inode


def test_process_saves_in_a_directory_that_it_cannot_write(deployment):
    sentinel = deployment.sentinel("")
    if os.getuid() == 0:
        sentinel.server.command[:0] = [programs.require("setpriv"), "--bounding-set", "-dac_override", "--inh-caps", "-dac_override"]
    Path(sentinel.server.log_path).touch()
    os.chmod(sentinel.server.dir, 0o555)
    try:
        saves_in_place(deployment, sentinel)
    finally:
        os.chmod(sentinel.server.dir, 0o755)


def test_process_saves_a_bind_mounted_file(deployment):
    sentinel = deployment.sentinel("")
    mounted = [programs.require("unshare"), "-rm", "sh", "-c", 'mount --bind "$0" "$0" && exec "$@"', str(config_file(sentinel.server))]
    if subprocess.run([*mounted, "true"], capture_output=True, check=False).returncode:
        pytest.skip("cannot create a mount namespace")
    sentinel.server.command[:0] = mounted
    saves_in_place(deployment, sentinel)


def test_process_never_reveals_a_vote_that_it_could_not_save(deployment):
    node = deployment.node("s1")
    sentinel = deployment.sentinel(monitor(node)).start()
    path = config_file(sentinel.server)
    path.unlink()
    path.mkdir()
    request = ("SENTINEL", "IS-MASTER-DOWN-BY-ADDR", "127.0.0.1", node.port, 5, "a" * 40)
    for _ in range(2):
        starts(sentinel.call(*request), b"ERR Failed to save")
    path.rmdir()
    assert sentinel.must(*request) == [0, b"a" * 40, 5]


def test_process_accepts_valkey_names_and_rejects_control_characters(deployment):
    node = deployment.node("s1")
    sentinel = deployment.sentinel(monitor(node) + "SENTINEL primary-reboot-down-after-period mine 5000\n").start()
    path, port = config_file(sentinel.server), b"%d" % node.port
    assert "sentinel master-reboot-down-after-period mine 5000\n" in path.read_text(), "the setting is read"
    sentinel.must("SENTINEL", "SET", "mine", "PRIMARY-reboot-down-after-period", 7)
    assert [line for line in path.read_text().splitlines() if "-reboot-" in line] == ["sentinel master-reboot-down-after-period mine 7"]
    assert sentinel.must("SENTINEL", "GET-PRIMARY-ADDR-BY-NAME", "mine") == [b"127.0.0.1", port]
    assert fields(sentinel.must("SENTINEL", "PRIMARY", "mine"))[b"port"] == port
    assert [fields(one)[b"name"] for one in sentinel.must("SENTINEL", "PRIMARIES")] == [b"mine"]
    assert sentinel.must("SENTINEL", "IS-PRIMARY-DOWN-BY-ADDR", "127.0.0.1", port, 0, "*") == [0, b"*", 0]
    starts(sentinel.call("SENTINEL", "FAILOVER", "mine", "other"), b"ERR wrong number of arguments")
    for what, request in ((b"Master name", ("MONITOR", "a\nb", "127.0.0.1", port, 1)),
                          (b"'announce-ip'", ("CONFIG", "SET", "announce-ip", "a\nb")),
                          (b"rename-command arguments", ("SET", "mine", "rename-command", "INFO", "a\nb"))):
        assert sentinel.call("SENTINEL", *request) == b"ERR %s must not contain control characters" % what
