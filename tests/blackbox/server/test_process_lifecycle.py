"""The process starts, idles, crashes and ends as an operator expects, and says why when it cannot start."""

import os
import re
import resource
import shutil
import signal
import subprocess
import time
from pathlib import Path

import programs
import pytest
import support
from process_kit import MEGABYTE, answers, connect, exchange, run_to_end, terminate, threads_of, wait_for_clients, wait_until_idle
from support import ErrorReply, WAIT_SECONDS_MIN, wait_until

pytestmark = pytest.mark.shards(1, 4, "2-epoll")


STARTUP_ERRORS = {
    "port in use": (["--port", "{port}", "--bind", "127.0.0.1"], r"Address already in use"),
    "foreign address": (["--port", "{port}", "--bind", "203.0.113.1"], r"203\.0\.113\.1.*Cannot assign requested address"),
    "bad value in a file": (["bad.conf"], r"bad\.conf.*\n?.*line 3|bad\.conf:3"),
    "unknown directive": (["--no-such-directive", "1"], r"no-such-directive"),
    "missing file": (["/no/such/file.conf"], r"/no/such/file\.conf.*No such file"),
    "missing dir": (["--port", "0", "--dir", "/no/such/dir"], r"/no/such/dir"),
    "logfile": (["--port", "0", "--logfile", "/no/such/dir/log"], r"/no/such/dir/log"),
    "unixsocket": (["--port", "0", "--unixsocket", "/no/such/dir/s"], r"unix socket '/no/such/dir/s'.*Failed opening Unix socket"),
    "no listener": (["--port", "0"], r"not listen anywhere"),
    "port out of range": (["--port", "99999"], r"port"),
    "no certificate": (["--port", "0", "--bind", "127.0.0.1", "--tls-port", "{free}"], r"No tls-cert-file configured"),
}


@pytest.mark.shards(1)  # of the server that has the port
@pytest.mark.parametrize("case", STARTUP_ERRORS)
def test_what_keeps_the_server_from_starting_is_one_clear_line(server, scratch, port, case):
    arguments, pattern = STARTUP_ERRORS[case]
    (scratch / "bad.conf").write_text("port 0\n\nmaxmemory lots\n")
    done = run_to_end(*(word.format(port=server.port, free=port) for word in arguments), cwd=scratch)
    text = (done.stdout + done.stderr).decode()
    assert done.returncode == 1, text[-300:]
    assert re.search(pattern, text), text[-300:]
    assert "panicked" not in text and "BUG REPORT" not in text, text[-500:]
    assert server.alive(), "the server that has the port"


@pytest.mark.shards(4)
def test_a_node_whose_directory_has_moved_is_the_same_node_after_a_restart(servers):
    with servers.slotwise("--cluster-enabled", "yes", "--enable-protected-configs", "yes") as server:
        moved = os.path.join(server.dir, "moved")
        os.mkdir(moved)
        with server.client() as client:
            name = client.call("CLUSTER", "MYID")
            refused = client.call("CONFIG", "SET", "dir", "/proc")
            assert isinstance(refused, ErrorReply), f"nothing can be written there: {refused}"
            assert client.call("CONFIG", "SET", "dir", moved) == b"OK"
        server.process.kill()
        server.process.wait()
        server.command += ["--dir", moved]
        server.start()
        with server.client() as client:
            assert client.call("CLUSTER", "MYID") == name


@pytest.mark.shards(4, soak=(1, "2-epoll"))
@pytest.mark.parametrize("enabled", ["yes", "no"])
def test_a_crash_by_signal_leaves_a_report_with_the_stack(servers, enabled):
    with servers.slotwise("--enable-debug-command", "yes", "--crash-log-enabled", enabled) as server:
        server.may_crash = True
        with server.client() as client:
            client.send("DEBUG", "SEGFAULT")
            wait_until(lambda: not server.alive(), 30, "the end")
        assert server.process.returncode == -signal.SIGSEGV, "the status tells the signal"
        log = server.log_tail(1000)
        found = re.search(r"BUG REPORT START.*by signal 11 \(SIGSEGV\).*Stack:.*fault.*BUG REPORT END", log, re.DOTALL)
        assert bool(found) == (enabled == "yes"), log[-2000:]


@pytest.mark.root
@pytest.mark.shards(1)
def test_a_crash_by_signal_ends_process_1_of_a_container(servers):
    server = servers.slotwise("--enable-debug-command", "yes")
    server.command[:0] = [programs.require("unshare"), "--pid", "--fork", "--kill-child", "--mount-proc"]
    server.may_crash = True
    with server, server.client() as client:
        client.send("DEBUG", "SEGFAULT")
        wait_until(lambda: not server.alive(), 30, "the end")
        assert server.process.returncode == 128 + signal.SIGSEGV
        assert "BUG REPORT END" in server.log_tail(1000)


@pytest.mark.parametrize(("option", "text"), [("--version", b"Slotwise"), ("-v", b"Slotwise"), ("--help", b"Usage: slotwise"), ("-h", b"Usage: slotwise")])
def test_the_program_tells_its_version_and_help(option, text):
    done = run_to_end(option)
    assert done.returncode == 0 and text in done.stdout, done


@pytest.mark.shards(4)
def test_the_configuration_can_come_from_standard_input(servers, shards):
    server = servers.slotwise()
    with open(server.log_path, "ab") as log:
        server.process = subprocess.Popen([server.command[0], "-", "--loglevel", "warning"], stdin=subprocess.PIPE, stdout=log, stderr=log, cwd=server.dir)
    server.process.stdin.write(f"port {server.port}\nbind 127.0.0.1\nshards {shards}\ndatabases 3\n".encode())
    server.process.stdin.close()
    wait_until(lambda: answers(server.port), 10, "the server")
    with server.client() as client:
        assert client.call("CONFIG", "GET", "databases") == [b"databases", b"3"]
        assert client.call("CONFIG", "GET", "loglevel") == [b"loglevel", b"warning"]


def test_an_idle_server_sleeps(server):
    wait_until_idle(server.pid)


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT], ids=["SIGTERM", "SIGINT"])
def test_signals_end_it_cleanly_and_hangups_do_not(server, number):
    with server.client() as client:
        client.call("SET", "a", "b")
        server.process.send_signal(signal.SIGHUP)
        server.process.send_signal(signal.SIGPIPE)
        time.sleep(0.2)
        assert client.call("GET", "a") == b"b"
        assert terminate(server, number) == 0, f"exit status after {number}"
        assert client.socket.recv(10) == b""
    assert b"bye bye" in Path(server.log_path).read_bytes(), server.log_tail()


def zombie(pid):
    try:
        return Path(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split()[0] == "Z"
    except OSError:
        return True


def test_a_daemon_writes_its_pid_and_a_moved_log_begins_anew(servers):
    server = servers.slotwise()
    pid_file, log = os.path.join(server.dir, "pid"), os.path.join(server.dir, "daemon.log")
    done = subprocess.run([*server.command, "--daemonize", "yes", "--pidfile", pid_file, "--logfile", log,
                           "--loglevel", "verbose"], cwd=server.dir, timeout=WAIT_SECONDS_MIN, stdin=subprocess.DEVNULL,
                          stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    assert done.returncode == 0, "the parent's status"
    pid = int(wait_until(lambda: os.path.exists(pid_file) and Path(pid_file).read_text(), 10, "the pid file"))
    try:
        wait_until(lambda: answers(server.port), 10, "the daemon")
        wait_until(lambda: b"Ready to accept" in Path(log).read_bytes(), 10, "the daemon's first lines")
        os.rename(log, log + ".1")
        time.sleep(1.2)  # the server checks the log's path at most once a second
        with server.client() as client:
            client.call("CONFIG", "SET", "maxclients", "100")
        os.kill(pid, signal.SIGTERM)
        wait_until(lambda: not os.path.exists(f"/proc/{pid}") or zombie(pid), 5, "the daemon's end")
        assert b"bye bye" in Path(log).read_bytes(), "the new log has the last lines"
        assert b"Ready to accept" in Path(log + ".1").read_bytes(), "the old log has the first lines"
        assert not os.path.exists(pid_file), "the pid file is gone"
    finally:
        if os.path.exists(f"/proc/{pid}") and not zombie(pid):
            os.kill(pid, signal.SIGKILL)


@pytest.mark.root
def test_a_user_without_privileges_and_with_small_limits_can_run_it(servers):
    def lessen():
        resource.setrlimit(resource.RLIMIT_MEMLOCK, (8 * MEGABYTE, 8 * MEGABYTE))
        resource.setrlimit(resource.RLIMIT_NOFILE, (1024, 1024))
        os.setgroups([])
        os.setgid(65534)
        os.setuid(65534)

    server = servers.slotwise("--maxclients", "10000")
    # That user may have no access to the checkout.
    os.chmod(server.socket_dir, 0o777)
    words = [shutil.copy(server.command[0], server.socket_dir), *server.command[1:]]
    os.chmod(words[0], 0o755)
    words[words.index("--dir") + 1] = server.socket_dir
    with open(server.log_path, "wb") as log:
        server.process = subprocess.Popen(words, stdin=subprocess.DEVNULL, stdout=log, stderr=log, cwd="/", preexec_fn=lessen)
    wait_until(lambda: answers(server.port) or not server.alive(), 20, "the server")
    assert server.alive(), server.log_tail()
    lowered = re.search(r"maxclients has been reduced to (\d+)", server.log_tail(1000))
    assert lowered, server.log_tail()
    with server.client() as client:
        assert client.call("CONFIG", "GET", "maxclients") == [b"maxclients", lowered[1].encode()]
        wait_for_clients(client, 1)
        support.raise_file_limit()
        socks = [connect(server) for _ in range(int(lowered[1]) - 1)]
        for sock in socks:
            sock.sendall(b"PING\r\n")
        for sock in socks:
            assert sock.recv(100) == b"+PONG\r\n"
        assert exchange(server, b"") == b"-ERR max number of clients reached\r\n"
        for sock in socks:
            sock.close()


def test_threads_bear_names(server, shards):
    names = ["control", *(f"shard-{n}" for n in range(shards))]
    wait_until(lambda: len(threads_of(server.pid)) >= len(names), 5, "all threads to start")
    assert threads_of(server.pid) == names
