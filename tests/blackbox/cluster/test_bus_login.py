"""The bus of a cluster with a password takes only nodes that log in, and reveals nothing to a listener that does not know the password."""

import hashlib
import socket

import pytest
from cluster_kit import DEBUG, ask, configure, detect_failures, field, is_ok, join, kill, know_each_other, lines, log_of, node_id, ready, shut_down
from config_kit import check_config
from ports import BUS_OFFSET
from process_kit import read_to_end
from support import WAIT_SECONDS_MIN, Client, encode, wait_until

PASSWORD = "correct-horse"
PROTECTED = ("--requirepass", PASSWORD)
MODE = "cluster-bus-port-protected-mode"
OPEN_BUS = (f"--{MODE}", "no")
LOGIN_REQUEST = encode("slotwise-login-1")
CLUSTER_INFO = ("CLUSTER", "INFO")


def node(servers, *extra, login=(PASSWORD,)):
    server = servers.slotwise("--cluster-enabled", "yes", "--repl-diskless-sync-delay", "0", "--cluster-ping-interval", "200", *extra)
    server.login, server.is_redis = login, False
    return server.start()


def formed(nodes):
    join(nodes, len(nodes))
    wait_until(lambda: all(map(is_ok, nodes)), 20, "the cluster")
    return nodes


def meet(server, other):
    assert ask(server, "CLUSTER", "MEET", "127.0.0.1", other.port) == b"OK"


def wait_for_log(server, text):
    wait_until(lambda: text in log_of(server), 20, f"the log line {text!r}")


def packets_received(server):
    return field(server, "cluster_stats_messages_received", CLUSTER_INFO)


def wait_for_pings(nodes):
    before = [packets_received(one) for one in nodes]
    wait_until(lambda: all(packets_received(one) > count + 10 for one, count in zip(nodes, before, strict=True)), 20, "more packets")
    wait_until(lambda: know_each_other(nodes), 20, "all links")


PEER = ("--user", "peer", "on", ">shared", "+psync", "+replconf", "+ping", "--masteruser", "peer", "--masterauth", "shared")
ADMIN = ("--user", "admin", "on", f">{PASSWORD}", "~*", "&*", "+@all")
SETUPS = {
    "requirepass": (PROTECTED, (PASSWORD,)),
    "masterauth": ((*PROTECTED, "--masterauth", PASSWORD), (PASSWORD,)),
    "lossless": ((*PROTECTED, "--cluster-lossless", "yes", "--appendonly", "yes"), (PASSWORD,)),
    "default-off": (("--user", "default", "off", *ADMIN, *PEER), ("admin", PASSWORD)),
    "default-restricted": (("--user", "default", "on", "nopass", "+ping", *ADMIN, *PEER), ("admin", PASSWORD)),
}


@pytest.mark.parametrize("setup", SETUPS)
def test_nodes_with_the_password_form_a_cluster_that_a_stranger_cannot_join(servers, setup):
    options, login = SETUPS[setup]
    first, *_ = nodes = formed([node(servers, *options, login=login) for _ in range(3)])
    assert ask(first, "FT.CREATE", "docs", "SCHEMA", "text", "TEXT") == b"OK"
    assert ask(first, "HSET", "{b}", "text", "confidential") == 1
    wait_until(lambda: ask(nodes[2], "FT.SEARCH", "docs", "*") == [1, b"{b}", [b"text", b"confidential"]], 20, "the search")
    assert "Can't log in" not in log_of(first)

    stranger = node(servers, login=())
    meet(stranger, first)
    wait_for_log(first, "Refusing a bus link from 127.0.0.1: the link did not begin with a login")
    wait_for_log(stranger, f"set '{MODE} no'")
    assert packets_received(stranger) == 0
    assert len(lines(first)) == 3


@pytest.mark.parametrize("options, login, reason", [
    pytest.param(("--requirepass", "other"), ("other",), "the password or the user is wrong", id="other-password"),
    pytest.param(("--masterauth", "other"), (), "the password or the user is wrong", id="guessed-password"),
    pytest.param(("--masteruser", "nobody", "--masterauth", PASSWORD), (), "the password or the user is wrong", id="unknown-user"),
    pytest.param(("--masteruser", "app", "--masterauth", "app"), (), "'masteruser' lacks the permission +psync", id="no-permission"),
    pytest.param(("--user", "default", "on", f">{PASSWORD}", "+@all"), (PASSWORD,), "this node has no password to log in with", id="only-a-hash"),
])
def test_a_node_that_cannot_log_in_says_why(servers, options, login, reason):
    member = node(servers, *PROTECTED, "--user", "app", "on", ">app", "~*", "+@all", "-@admin")
    newcomer = node(servers, *options, login=login)
    meet(newcomer, member)
    wait_for_log(newcomer, f"Can't log in to the cluster node at 127.0.0.1:{member.port + BUS_OFFSET}: {reason}")
    assert packets_received(member) == packets_received(newcomer) == 0


def test_a_node_without_the_password_is_not_invited_in(servers):
    member, stranger = node(servers, *PROTECTED), node(servers, login=())
    meet(member, stranger)
    wait_for_log(member, "the password or the user is wrong")
    assert packets_received(stranger) == 0


@pytest.mark.parametrize("answer", [b"+OK\r\n", encode("x" * 32), b"RCmb" + bytes(3000)], ids=["ok", "wrong-proof", "packet"])
def test_a_listener_at_a_nodes_address_gets_neither_the_password_nor_a_packet(servers, port, answer):
    member = node(servers, *PROTECTED)
    with socket.create_server(("127.0.0.1", port)) as listener:
        listener.settimeout(WAIT_SECONDS_MIN)
        assert ask(member, "CLUSTER", "MEET", "127.0.0.1", port, port) == b"OK"
        link, _ = listener.accept()
        with link:
            link.settimeout(WAIT_SECONDS_MIN)
            link.sendall(encode("c" * 32) + answer)
            received = read_to_end(link)
    assert received.startswith(LOGIN_REQUEST + b"*3\r\n$7\r\ndefault\r\n")
    for secret in (PASSWORD.encode(), hashlib.sha256(PASSWORD.encode()).hexdigest().encode(), b"RCmb"):
        assert secret not in received
    wait_for_log(member, "it has not shown that it knows the password")


def test_a_link_that_sends_no_credentials_is_closed(servers):
    member = node(servers, *PROTECTED)
    address = ("127.0.0.1", member.port + BUS_OFFSET)
    with socket.create_connection(address, 60) as silent, Client(address) as challenged, socket.create_connection(address, 60) as endless:
        [challenge] = challenged.call("slotwise-login-1")
        assert len(challenge) == 32
        endless.sendall(b"*1\r\n$99999\r\n" + b"x" * 33_000)
        assert read_to_end(endless).startswith(b"-the link did not begin with a login")
        assert read_to_end(silent, 60) == b""
        with pytest.raises(ConnectionError):
            challenged.read()


@pytest.mark.parametrize("kind", ["r", "v"])
def test_a_cluster_with_other_servers_needs_the_setting_and_says_so(servers, clusters, kind):
    ours, other = node(servers, *PROTECTED), clusters.node(kind)
    assert f"set '{MODE} no'" in log_of(ours), "the notice at startup"
    configure([other], "requirepass", PASSWORD)
    other.login = (PASSWORD,)
    meet(ours, other)
    wait_for_log(ours, "it closed the link without an answer")
    configure([ours], MODE, "no")
    meet(ours, other)
    wait_until(lambda: know_each_other([ours, other]), 20, "the nodes to meet")


def test_the_protection_is_turned_on_node_by_node_and_ends_the_links_of_a_stranger(servers):
    nodes = formed([node(servers, *PROTECTED, *OPEN_BUS) for _ in range(3)])
    stranger = node(servers, login=())
    meet(stranger, nodes[0])
    wait_until(lambda: know_each_other([*nodes, stranger]), 20, "the stranger to join")
    for count, member in enumerate(nodes, 1):
        configure([member], MODE, "yes")
        wait_until(lambda count=count: sum(line[5] != "0" and line[4] != "0" for line in lines(stranger)) >= count, 20, "unanswered pings")
    wait_for_log(stranger, "Can't log in")
    for member in nodes:
        assert ask(member, "CLUSTER", "FORGET", node_id(stranger)) == b"OK"
    wait_for_pings(nodes)
    before = packets_received(stranger)
    wait_for_pings(nodes)
    assert packets_received(stranger) == before
    assert all(map(is_ok, nodes))


def test_turning_the_protection_on_ends_the_link_of_a_user_without_the_permission(servers):
    member = node(servers, *PROTECTED, *OPEN_BUS, "--user", "app", "on", ">app", "~*", "+@all", "-@admin")
    stranger = node(servers, "--requirepass", "app", "--masteruser", "app", login=("app",))
    meet(stranger, member)
    wait_until(lambda: any(line[0] == node_id(member) for line in lines(stranger)), 20, "the link")
    configure([member], MODE, "yes")
    wait_for_log(stranger, "'masteruser' lacks the permission +psync")


@pytest.mark.parametrize("protected_count", [1, 2])
def test_nodes_with_and_without_the_protection_work_together(servers, protected_count):
    nodes = formed([node(servers, *PROTECTED, *(() if number < protected_count else OPEN_BUS)) for number in range(3)])
    wait_for_pings(nodes)


def test_a_running_cluster_gets_a_password_without_an_outage(servers):
    nodes = [node(servers, *DEBUG, login=()) for _ in range(4)]
    join(nodes, 3)
    ready(nodes, 1)
    wait_until(lambda: all(map(is_ok, nodes)), 20, "the cluster")
    configure(nodes, "masterauth", PASSWORD)
    for member in nodes:
        configure([member], "requirepass", PASSWORD)
        member.login = (PASSWORD,)
        for other in set(nodes) - {member}:
            assert ask(member, "DEBUG", "CLUSTERLINK", "KILL", "ALL", node_id(other)) == b"OK"
        wait_for_pings(nodes)
    assert not any("Cluster state changed: fail" in log_of(member) for member in nodes)


def test_links_without_a_login_end_after_a_password_was_set(servers):
    member, stranger = formed([node(servers, login=()) for _ in range(2)])
    configure([member], "requirepass", PASSWORD)
    wait_until(lambda: "Can't log in" in log_of(stranger), 60, "the links to be closed")


@pytest.mark.parametrize("options, reason", [
    pytest.param((*PROTECTED, "--user", "default", "on", f">{PASSWORD}", "+@all", "-@dangerous"), "default user lacks the permission +psync", id="permission"),
    pytest.param(("--user", "default", "off"), "this node has no password to log in with", id="password"),
])
def test_a_node_that_could_not_log_in_warns_and_does_not_turn_the_protection_on(servers, options, reason):
    member = node(servers, *options, *ADMIN, login=("admin", PASSWORD))
    wait_for_log(member, reason)
    member.env = {}
    result = check_config(member)
    assert result.returncode == 0 and reason in result.stdout + result.stderr
    configure([member], MODE, "no")
    assert reason.encode() in ask(member, "CONFIG", "SET", MODE, "yes")
    assert ask(member, "CONFIG", "SET", MODE, "yes", "masteruser", "admin", "masterauth", PASSWORD) == b"OK"


def test_a_cluster_keeps_its_links_until_its_nodes_can_log_in(servers):
    nodes = formed([node(servers, *ADMIN, login=("admin", PASSWORD)) for _ in range(2)])
    for member in nodes:
        assert ask(member, "ACL", "SETUSER", "default", "off", "resetpass") == b"OK"
    end_of_grace = field(nodes[0], "uptime_in_seconds") + 22
    wait_until(lambda: field(nodes[0], "uptime_in_seconds") > end_of_grace, 60, "the time for a login to pass")
    wait_for_pings(nodes)
    assert "Until then, this node cannot open links" in log_of(nodes[0])


def test_a_restarted_primary_that_is_shut_out_takes_no_writes(servers):
    first, *_ = nodes = formed([node(servers, *PROTECTED, "--cluster-node-timeout", "600000") for _ in range(3)])
    shut_down(first)
    first.command += ["--masterauth", "wrong"]
    first.start()
    wait_for_log(first, "the password or the user is wrong")
    wait_until(lambda: field(first, "uptime_in_seconds") > 3, 20, "the delay after a restart to pass")
    assert ask(first, "SET", "{b}", 1).startswith(b"CLUSTERDOWN")
    configure([first], "masterauth", PASSWORD)
    wait_until(lambda: ask(first, "SET", "{b}", 1) == b"OK", 20, "the primary to serve")
    wait_for_pings(nodes)


def test_a_cluster_with_a_password_fails_over(servers):
    nodes = [node(servers, *PROTECTED, "--masterauth", PASSWORD) for _ in range(4)]
    join(nodes, 3)
    ready(nodes, 1)
    wait_until(lambda: all(map(is_ok, nodes)), 20, "the cluster")
    with nodes[0].client() as client:
        assert client.pipeline([("SET", "{b}", 1), ("WAIT", 1, 30_000)]) == [b"OK", 1]
    kill(nodes[0])
    detect_failures(nodes[1:], successor=nodes[3])
    wait_until(lambda: ask(nodes[3], "GET", "{b}") == b"1", 60, "the replica to take over")
