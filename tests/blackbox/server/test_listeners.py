"""The server listens where it is told to, admits or refuses clients with a reason, and keeps idle connections cheaply."""

import os
import re
import resource
import socket
import subprocess
import time
from contextlib import ExitStack
from pathlib import Path

import programs
import pytest
import support
from process_kit import anonymous_bytes, answers, connect, exchange, open_files, read_to_end, terminate, wait_for_clients, wait_until_idle
from support import WAIT_SECONDS_MIN, encode, wait_until

pytestmark = pytest.mark.shards(1, 4, "2-epoll")


def start_without_ping(server):
    """Starts a server whose PING may be refused: waits for its log instead."""
    with open(server.log_path, "ab") as log:
        server.process = subprocess.Popen(server.command, stdin=subprocess.DEVNULL, stdout=log, stderr=log,
                                          cwd=server.dir, start_new_session=True)
    wait_until(lambda: b"Ready to accept" in Path(server.log_path).read_bytes() or not server.alive(), 20, "start")
    assert server.alive(), server.log_tail()


def test_the_port_is_free_as_soon_as_a_killed_server_has_ended(servers):
    for _ in range(3):
        with servers.slotwise() as server, socket.socket() as successor:
            successor.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            server.process.kill()
            server.process.wait()
            successor.bind(("127.0.0.1", server.port))
            successor.listen()
            assert successor.getsockname()[1] == server.port


def test_one_client_too_many_reads_why(servers):
    with servers.slotwise("--maxclients", "10") as server:
        clients = [server.client()]
        wait_for_clients(clients[0], 1)
        clients += [server.client() for _ in range(9)]
        for client in clients:
            assert client.call("PING") == b"PONG"
        for _ in range(3):
            assert exchange(server, b"") == b"-ERR max number of clients reached\r\n"
        clients.pop().close()
        wait_until(lambda: exchange(server, b"QUIT\r\n") == b"+OK\r\n", 5, "room for a client")
        wait_for_clients(clients[0], 9)
        assert clients[0].call("CONFIG", "SET", "maxclients", "12") == b"OK"
        clients += [server.client() for _ in range(3)]
        for client in clients:
            assert client.call("PING") == b"PONG"
            client.close()


@pytest.mark.shards("2-epoll", 4)
@pytest.mark.root
@pytest.mark.parametrize(("mode", "password", "refused"), [("yes", "", True), ("no", "", False), ("yes", "x", False)])
def test_a_client_from_elsewhere_is_refused_in_protected_mode(private_network, servers, mode, password, refused):
    server = servers.slotwise("--bind", "0.0.0.0", "--protected-mode", mode, "--requirepass", password)
    start_without_ping(server)
    with socket.create_connection((private_network, server.port), timeout=WAIT_SECONDS_MIN) as sock:
        sock.sendall(b"AUTH x\r\nQUIT\r\n" if password else b"QUIT\r\n")
        got = read_to_end(sock)
    assert got.startswith(b"-DENIED Redis is running in protected mode" if refused else b"+OK\r\n")


def test_a_unix_socket_has_its_permissions_and_goes_with_the_server(servers):
    with servers.slotwise("--unixsocketperm", "770") as server:
        assert os.stat(server.socket_path).st_mode & 0o777 == 0o770, "mode"
        with server.client(unix=True) as client:
            assert client.call("PING") == b"PONG"
            many = [server.client(unix=True) for _ in range(50)]
            for one in many:
                assert one.pipeline([("SET", f"u:{n}", n) for n in range(50)]) == [b"OK"] * 50
            for one in many:
                one.close()
        terminate(server)
        assert not os.path.exists(server.socket_path), "the socket's file is gone"


@pytest.mark.root
@pytest.mark.usefixtures("private_network")
def test_several_addresses_and_optional_ones_are_bound(servers):
    with servers.slotwise("--bind", "127.0.0.1", "127.0.0.2", "-::*", "-192.0.2.77") as server:
        for family, address in ((socket.AF_INET, "127.0.0.1"), (socket.AF_INET, "127.0.0.2"), (socket.AF_INET6, "::1")):
            with socket.socket(family) as sock:
                sock.settimeout(WAIT_SECONDS_MIN)
                try:
                    sock.connect((address, server.port))
                except OSError:
                    if family == socket.AF_INET6 and not os.path.exists("/proc/net/if_inet6"):
                        continue
                    raise
                sock.sendall(b"PING\r\n")
                assert sock.recv(100) == b"+PONG\r\n", address


def test_port_zero_leaves_the_unix_socket(servers):
    server = servers.slotwise("--port", "0")
    start_without_ping(server)
    with server.client(unix=True) as client:
        assert client.call("PING") == b"PONG"


def test_requests_of_browsers_leave_one_line_in_the_log_however_many_come(server):
    for number in range(40):
        request = (b"POST / HTTP/1.1\r\n", b"Host: x\r\n")[number % 2]
        assert exchange(server, request) == b"", "the connection ends without a word"
    assert server.log_tail(1000).count("SECURITY ATTACK") == 1, "lines"


def test_data_are_saved_when_clients_have_all_descriptors(servers):
    with servers.slotwise("--appendonly", "yes") as server:
        with server.client() as client:
            client.call("SET", "a", "1")
            wait_for_clients(client, 1)
            soft, hard = resource.prlimit(server.pid, resource.RLIMIT_NOFILE)
            descriptors = lambda: {int(name) for name in os.listdir(f"/proc/{server.pid}/fd")}
            taken = descriptors()
            few = max(taken) + 1
            resource.prlimit(server.pid, resource.RLIMIT_NOFILE, (few, hard))
            with ExitStack() as clients:
                for _ in range(few - len(taken) + 1):  # the last one waits in vain until there is a descriptor
                    clients.enter_context(socket.create_connection(("127.0.0.1", server.port)))
                wait_until(lambda: descriptors() >= set(range(few)), 5, "clients to take all descriptors")
                for command, begun, ended in 2 * [
                    ("BGSAVE", b"rdb_bgsave_in_progress:1", b"rdb_last_bgsave_status:ok"),
                    ("BGREWRITEAOF", b"aof_rewrite_in_progress:1", b"aof_last_bgrewrite_status:ok"),
                ]:
                    client.must(command)
                    wait_until(lambda begun=begun: begun not in client.call("INFO", "persistence"), 10, command)
                    assert ended in client.call("INFO", "persistence"), server.log_tail(5)
                    wait_until(lambda: descriptors() >= set(range(few)), 5, "the descriptors of the save to be reserved again")
            assert "Can't update Redis's" not in server.log_tail(1000)
            assert server.log_tail(1000).count("Accepting client connection") < 3, "the log does not fill up"
            resource.prlimit(server.pid, resource.RLIMIT_NOFILE, (soft, hard))
            wait_until(lambda: answers(server.port), 10, "new clients are let in again")


@pytest.mark.shards(4, "2-epoll", soak=(1,))
def test_idle_connections_cost_little(servers, size):
    count = size(2000, 10_000)
    support.raise_file_limit()
    # Client migration starts at a time that depends on the host's load, and leaves reusable memory on the clients' old cores.
    with servers.slotwise("--maxclients", "12000", "--move-clients", "no") as server, ExitStack() as sockets:
        warm = [sockets.enter_context(connect(server)) for _ in range(50)]
        for sock in warm:
            sock.sendall(b"PING\r\n")
            sock.recv(10)
        before = anonymous_bytes(server.pid)
        for _ in range(count):
            sock = sockets.enter_context(connect(server))
            sock.sendall(encode("SET", "k", "v"))
            assert sock.recv(10) == b"+OK\r\n"
        each = (anonymous_bytes(server.pid) - before) / count
        assert each < 2048, f"an idle connection costs {each:.0f} bytes"
        wait_until_idle(server.pid)
        sockets.close()
        wait_until(lambda: open_files(server.pid) < 200, 20, "the descriptors")


@pytest.mark.shards("2-epoll", 4)
def test_an_idle_client_is_closed_after_timeout_and_a_busy_one_is_not(servers):
    def ping_and_check_idle():
        """Returns whether the idle client had been closed before the PING."""
        nonlocal busy, active
        is_closed, now = bool(support.ready_sockets([idle], 0.1)), time.monotonic()
        try:
            assert busy.call("PING") == b"PONG"
        except ConnectionError:  # correct only if this process has stalled
            assert time.monotonic() - active > 0.9, "the busy client was closed"
            busy = server.client()
        active = now
        return is_closed

    with servers.slotwise("--timeout", "1") as server:
        start = active = time.monotonic()
        busy = server.client()
        with connect(server) as idle:
            wait_until(ping_and_check_idle, 15, "the idle client to be closed")
            assert idle.recv(10) == b"", "closed"
            assert time.monotonic() - start > 0.9, "closed before its time"
        busy.close()


def test_tcp_keepalive_is_set_on_connections(servers):
    with servers.slotwise("--tcp-keepalive", "300") as server, server.client() as client:
        assert client.call("PING") == b"PONG"
        command = [programs.require("ss"), "-tno", "sport", "=", f":{server.port}"]
        # Until the reply is acknowledged, ss shows the retransmission timer instead.
        wait_until(lambda: b"timer:(keepalive" in subprocess.check_output(command), 5, "the keepalive timer")


def test_a_change_of_tcp_keepalive_applies_to_new_connections(servers):
    with servers.slotwise("--tcp-keepalive", "0") as server, server.client() as operator:
        for seconds, expected in [(600, rb"timer:\(keepalive,(9|10)min"), (0, rb"^((?!timer).)*$")]:
            operator.must("CONFIG", "SET", "tcp-keepalive", seconds)
            with server.client() as client:
                assert client.call("PING") == b"PONG"
                command = [programs.require("ss"), "-Htno", "dport", "=", f":{client.socket.getsockname()[1]}"]
                wait_until(lambda c=command, e=expected: re.search(e, subprocess.check_output(c)), 5, "the expected timer")
