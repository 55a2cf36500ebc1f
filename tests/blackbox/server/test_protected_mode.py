"""Without a password, the client port, the HTTP port, a Sentinel and the cluster bus serve only the addresses that protected mode admits."""

import http.client
import socket
import subprocess

import programs
import pytest
from cluster_kit import ask, know_each_other, log_of
from process_kit import read_to_end
from sentinel_kit import config_file, new_sentinel
from support import WAIT_SECONDS_MIN, free_port, wait_until

pytestmark = [pytest.mark.root, pytest.mark.shards(1)]

PRIVATE = ["10.1.2.3", "172.17.0.1", "192.168.0.9", "169.254.1.1", "100.64.0.1"]
PUBLIC = ["203.0.113.5", "172.32.0.1", "100.128.0.1"]


@pytest.fixture(autouse=True)
def addresses(private_network):
    for address in PRIVATE + PUBLIC:
        subprocess.run([programs.require("ip"), "address", "add", f"{address}/32", "dev", "lo"], check=True)


def reply_to(port, source):
    with socket.create_connection(("127.0.0.1", port), WAIT_SECONDS_MIN, (source, 0)) as connection:
        connection.sendall(b"QUIT\r\n")
        return read_to_end(connection)


def served_addresses(port):
    return [source for source in PRIVATE + PUBLIC if reply_to(port, source) == b"+OK\r\n"]


def http_status(port, source, path="/slowlog"):
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=WAIT_SECONDS_MIN, source_address=(source, 0))
    try:
        connection.request("GET", path)
        return connection.getresponse().status
    finally:
        connection.close()


@pytest.mark.parametrize("mode, served", [("yes", []), ("private", PRIVATE), ("no", PRIVATE + PUBLIC)])
def test_the_client_port_and_the_http_port_serve_the_same_addresses(servers, mode, served):
    http_port = free_port()
    with servers.slotwise("--bind", "0.0.0.0", "--protected-mode", mode, "--http-port", str(http_port)) as server:
        assert served_addresses(server.port) == served
        assert [source for source in PRIVATE + PUBLIC if http_status(http_port, source) == 200] == served


def test_a_server_for_local_clients_gives_other_machines_only_its_metrics(servers):
    http_port = free_port()
    with servers.slotwise("--bind", "127.0.0.1", "--protected-mode", "no", "--http-port", str(http_port)):
        assert http_status(http_port, PRIVATE[0]) == 401
        assert http_status(http_port, PRIVATE[0], "/metrics") == 200
        assert http_status(http_port, "127.0.0.1") == 200


def test_a_sentinel_refuses_public_addresses_also_after_it_has_rewritten_its_file():
    with new_sentinel("s", "") as sentinel:
        assert served_addresses(sentinel.port) == PRIVATE
        refusal = reply_to(sentinel.port, PUBLIC[0])
        assert refusal.startswith(b"-DENIED") and b"'protected-mode no'" in refusal
        assert ask(sentinel, "SENTINEL", "FLUSHCONFIG") == b"OK"
        assert "protected-mode" not in config_file(sentinel).read_text()


@pytest.mark.parametrize("line", ["protected-mode no", "requirepass secret"])
def test_a_sentinel_serves_all_addresses_if_told_to_or_with_a_password(line):
    sentinel = new_sentinel("s", f"{line}\n")
    sentinel.login = ("secret",) if "secret" in line else ()
    with sentinel:
        assert served_addresses(sentinel.port) == PRIVATE + PUBLIC
        assert ("has 'protected-mode no'" in log_of(sentinel)) == (line == "protected-mode no")


@pytest.mark.parametrize("mode, source, lifted_by", [
    ("yes", PRIVATE[0], ("protected-mode", "private")),
    ("private", PUBLIC[0], ("cluster-bus-port-protected-mode", "no")),
])
def test_the_cluster_bus_refuses_the_addresses_that_the_client_port_refuses(servers, mode, source, lifted_by):
    member = servers.slotwise("--cluster-enabled", "yes", "--protected-mode", mode).start()
    other = servers.slotwise("--cluster-enabled", "yes", "--bind-source-addr", source, "--cluster-announce-ip", "127.0.0.1").start()
    assert ask(other, "CLUSTER", "MEET", "127.0.0.1", member.port) == b"OK"
    wait_until(lambda: f"Refusing a bus link from {source}: protected mode is on" in log_of(member), 20, "the refusal")
    assert len(ask(member, "CLUSTER", "NODES").splitlines()) == 1
    assert ask(member, "CONFIG", "SET", *lifted_by) == b"OK"
    assert ask(other, "CLUSTER", "MEET", "127.0.0.1", member.port) == b"OK"
    wait_until(lambda: know_each_other([member, other]), 20, "the nodes to meet")
