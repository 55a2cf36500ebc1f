"""Nodes that return at new addresses find each other by their host names, and an outdated address joins nothing to a cluster or a group."""

import contextlib
import functools
import socket
from pathlib import Path

import group_kit
import pytest
from cluster_kit import ask, field, first_slot, has_data, is_ok, is_primary, join, key_in, kill, lines, log_of, node_id, ready, shut_down, up_to_date
from lossless_kit import AOF, LOSSLESS, PATIENT, wait_until_in_sync
from ports import BUS_OFFSET
from support import of_threads, wait_until

pytestmark = [pytest.mark.root, pytest.mark.shards(1)]

PASSWORD = "correct-horse"
LOGIN = ("--requirepass", PASSWORD, "--masterauth", PASSWORD)
MODES = {"default": (), "lossless": (*LOSSLESS, *PATIENT)}


class Hosts(contextlib.ExitStack):
    """Servers that all use one port, each at an address 127.0.0.N. Tests reach them through their Unix sockets."""

    def __init__(self, dns, servers, port):
        super().__init__()
        self.dns, self.servers, self.port = dns, servers, port
        dns.answers.set()

    def adopt(self, server):
        server.command = [str(self.port) if word == str(server.port) else word for word in server.command]
        server.port, server.is_redis = self.port, False
        server.client = functools.partial(server.client, unix=True)
        return self.dns.used_by(server)

    def node(self, name, *extra):
        options = ("--cluster-enabled", "yes", "--repl-diskless-sync-delay", "0", "--cluster-announce-hostname", f"{name}.test", *AOF)
        server = self.adopt(self.servers.slotwise(*options, *extra, name=name))
        server.login = (PASSWORD,) if "--requirepass" in extra else ()
        return server

    @staticmethod
    def start(server, host):
        server.host, server.ip = host, f"127.0.0.{host}"
        server.command += ["--bind", server.ip, "--bind-source-addr", server.ip]
        return server.start()

    def publish(self, servers):
        self.dns.hosts.update({server.name: server.host for server in servers})

    def cluster(self, name, first_host, primaries, count, *extra):
        """A cluster with one key on each primary, whose nodes have saved each other's names."""
        nodes = [self.start(self.node(f"{name}{number}", *extra), first_host + number) for number in range(count)]
        self.publish(nodes)
        join(nodes, primaries, lambda node: (node.ip, self.port))
        ready(nodes, count - primaries)
        wait_until_whole(nodes)
        wait_until(lambda: all(Path(node.dir, "nodes.conf").read_text().count(".test,") == count for node in nodes), 20, "the saved names")
        for node in nodes[:primaries]:
            assert ask(node, "SET", key_in(first_slot(node)), name) == b"OK"
            if count > primaries:
                up_to_date(node)
        return nodes

    def black_hole(self, host):
        """Makes connections to an address hang: the kernel drops the SYN for a listener whose queue is full."""
        for port in (self.port, self.port + BUS_OFFSET):
            listener = self.enter_context(socket.create_server((f"127.0.0.{host}", port), backlog=0))
            self.enter_context(socket.create_connection(listener.getsockname()))


@pytest.fixture
def hosts(dns, servers, port):
    with Hosts(dns, servers, port) as made:
        yield made


def wait_until_whole(nodes):
    """Waits until the nodes know exactly each other at their present addresses, serve, and replicate."""
    def is_whole(node):
        addresses = {line[0]: node.ip if "myself" in line[2] else line[1].split(":")[0] for line in lines(node)}
        return addresses == expected and is_ok(node) and has_data(node)

    expected = {node_id(node): node.ip for node in nodes}
    wait_until(lambda: all(map(is_whole, nodes)), 30, "the nodes to find each other")
    if LOSSLESS[0] in nodes[0].command:
        wait_until_in_sync(nodes)


def assert_keeps_its_keys(nodes, name):
    assert [ask(node, "DBSIZE") for node in nodes] == [1] * len(nodes)
    assert {ask(node, "GET", key_in(first_slot(node))) for node in nodes if is_primary(node)} == {name.encode()}


@pytest.mark.parametrize("mode, protection", [("default", "none"), ("lossless", "password"), ("default", "tls")])
def test_a_cluster_recovers_after_all_nodes_have_restarted_at_new_addresses(request, hosts, mode, protection):
    if protection == "tls":
        request.getfixturevalue("tls_everywhere")
    nodes = hosts.cluster("shop", 10, 2, 4, *MODES[mode], *LOGIN * (protection == "password"))
    for first_host, stop in ((20, shut_down), (30, kill)):
        for node in nodes:
            stop(node)
            hosts.black_hole(node.host)
        hosts.dns.queries.clear()
        for number, node in enumerate(nodes):
            hosts.start(node, first_host + number)
        hosts.dns.wait_for_query(b"shop0")  # answered with the old address
        hosts.publish(nodes)
        wait_until_whole(nodes)
        assert_keeps_its_keys(nodes, "shop")


@pytest.mark.parametrize("mode", MODES)
def test_nodes_that_have_each_others_addresses_recover_after_a_further_restart(hosts, mode):
    nodes = hosts.cluster("shop", 10, 1, 3, *MODES[mode])
    for node in nodes:
        kill(node)
    for number, node in enumerate(nodes):
        hosts.start(node, 10 + (number + 1) % 3)
    wait_until(lambda: any("A different node replied" in log_of(node) for node in nodes), 20, "a node to meet the wrong peer")
    for node in nodes:
        kill(node)
    for number, node in enumerate(nodes):
        hosts.start(node, 20 + number)
    hosts.publish(nodes)
    wait_until_whole(nodes)
    assert_keeps_its_keys(nodes, "shop")


@pytest.mark.parametrize("mode", MODES)
def test_two_clusters_that_have_each_others_addresses_stay_apart(hosts, mode):
    """The stored addresses and the cached names all lead to the other cluster, a replica's to a primary with other data."""
    shop, mail = hosts.cluster("shop", 10, 1, 2, *MODES[mode]), hosts.cluster("mail", 20, 1, 2, *MODES[mode])
    for node in shop + mail:
        shut_down(node)
    for node, host in zip(shop + mail, (20, 21, 10, 11), strict=True):
        hosts.start(node, host)
    for node in shop + mail:
        wait_until(lambda node=node: "where a different node answers" in log_of(node), 20, "a probe to reach the other cluster")
        assert len(lines(node)) == 2 and field(node, "sync_full") == 0
    hosts.publish(shop + mail)
    for nodes, name in ((shop, "shop"), (mail, "mail")):
        wait_until_whole(nodes)
        assert_keeps_its_keys(nodes, name)


def test_slots_do_not_migrate_to_a_stranger_at_the_address_of_their_target(hosts):
    source, target = hosts.cluster("shop", 10, 2, 2, "--cluster-node-timeout", "600000")
    name = node_id(target)
    with source.suspended():
        kill(target)
        [stranger] = hosts.cluster("mail", target.host, 1, 1)
    assert ask(source, "CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", 0, 10, "NODE", name) == b"OK"
    wait_until(lambda: b"failed" in ask(source, "CLUSTER", "GETSLOTMIGRATIONS")[0], 30, "the job to fail")
    assert_keeps_its_keys([source], "shop")
    assert_keeps_its_keys([stranger], "mail")


def lost_peers(hosts, node, count):
    """Adds nodes without an address to a stopped node's nodes.conf. The name server ignores their names."""
    path = Path(node.dir, "nodes.conf")
    lost = [f"{number:040x} :0@0,lost{number}.test master,noaddr - 0 0 0 disconnected\n" for number in range(count)]
    path.write_text("".join(lost) + path.read_text())
    hosts.dns.ignored.update(f"lost{number}" for number in range(count))


def test_lookups_that_hang_delay_no_other(hosts):
    nodes = hosts.cluster("shop", 10, 2, 2)
    for node in nodes:
        kill(node)
    lost_peers(hosts, nodes[0], 20)
    hosts.dns.ignored.add("shop0")  # so the first node has to find the second
    for number, node in enumerate(nodes):
        hosts.start(node, 20 + number)
    hosts.dns.wait_for_query(b"lost19")
    hosts.publish(nodes)
    wait_until(lambda: f"{node_id(nodes[0])} {nodes[0].ip}:".encode() in ask(nodes[1], "CLUSTER", "NODES"), 30, "the nodes to find each other")


def test_hundreds_of_silent_peers_take_a_limited_number_of_threads(hosts):
    def resolvers():
        return sum("resolver" in name for name in of_threads(node.pid, "comm"))

    [node] = hosts.cluster("shop", 10, 1, 1)
    kill(node)
    lost_peers(hosts, node, 300)
    hosts.start(node, 10)
    wait_until(lambda: resolvers() >= 32, 30, "the lookups")
    assert ask(node, "CLUSTER", "SAVECONFIG") == b"OK" and resolvers() == 32


def test_a_member_refuses_a_group_with_the_same_name_and_list_at_an_outdated_address(hosts):
    def group(first_host):
        members = [hosts.adopt(group_kit.member(hosts.servers, *AOF, "--group-members", "a.test b.test c.test", name=name)) for name in "abc"]
        hosts.dns.hosts.update({name: first_host + number for number, name in enumerate("abc")})
        return group_kit.formed([hosts.start(one, first_host + number) for number, one in enumerate(members)])

    *other_members, stranger = group(20)
    assert ask(other_members[0], "SET", "owner", "mail") == b"OK"
    for one in (*other_members, stranger):
        shut_down(one)
    primary, replica, moved = members = group(10)
    assert ask(primary, "SET", "owner", "shop") == b"OK"
    shut_down(moved)
    hosts.start(stranger, moved.host)
    for one in (primary, replica, stranger):
        wait_until(lambda one=one: "it belongs to another group" in log_of(one), 20, "the refusal")
    assert group_kit.ask_again(primary, "SET", "later", 1) == b"OK"
    assert "Forgetting node" not in log_of(primary)
    assert field(primary, "connected_slaves") == 1 and field(stranger, "sync_full") == 0
    hosts.publish([hosts.start(moved, 30)])
    assert ask(group_kit.formed(members)[0], "MGET", "owner", "later") == [b"shop", b"1"]
