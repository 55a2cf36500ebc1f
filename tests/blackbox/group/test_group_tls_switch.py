"""TLS is turned on and off in a running group. A Sentinel port never sends a client to a port that it cannot use."""

import contextlib
from pathlib import Path

import ports
import programs
import pytest
import redis
import tls_kit
from cluster_kit import ask, field, kill
from group_kit import NAME, Writer, ask_again, formed, members, set_list, state
from lossless_kit import AOF
from support import wait_until

pytestmark = [pytest.mark.shards(1), pytest.mark.usefixtures("no_system_certificates")]


class Group:
    """Three members that have certificates, but speak plaintext. Their bus ports are fixed, or follow the client ports."""

    def __init__(self, servers, scratch, has_fixed_bus, has_tls_ports=False):
        programs.require("openssl")
        directory = tls_kit.issue_certificates(scratch)
        files = {"ssl_ca_certs": "ca.crt", "ssl_certfile": "client.crt", "ssl_keyfile": "client.key"}
        self.tls_options = {"ssl": True, "ssl_check_hostname": False, **{name: directory / file for name, file in files.items()}}
        self.has_fixed_bus = has_fixed_bus
        self.members = members(servers, *AOF)
        self.tls_ports = {one: ports.free_port() for one in self.members}
        for one in self.members:
            one.command += tls_kit.arguments(directory, port=self.tls_ports[one] if has_tls_ports else None)
            if has_fixed_bus:
                one.command += ["--cluster-port", str(one.port + ports.BUS_OFFSET)]
            set_list(one, self.member_list(tls=False).split())
        self.members = formed([one.start() for one in self.members])

    def port_of(self, member, tls):
        return self.tls_ports[member] if tls else member.port

    def member_list(self, tls):
        def bus(member):
            return f"@{member.port + ports.BUS_OFFSET}" if self.has_fixed_bus else ""
        return " ".join(f"127.0.0.1:{self.port_of(one, tls)}{bus(one)}" for one in self.members)

    def options(self, tls):
        return {"socket_timeout": 20, **(self.tls_options if tls else {})}

    def connect(self, port, tls):
        return redis.Redis("127.0.0.1", port, retry=None, protocol=2, **self.options(tls))

    def configure(self, member, *pairs):
        assert ask_again(member, "CONFIG", "SET", *pairs) == b"OK"

    def switch(self, member, tls):
        word = "yes" if tls else "no"
        self.configure(member, "tls-replication", word, "tls-cluster", word, "group-members", self.member_list(tls))

    def named_ports(self, member, tls):
        """The ports of the primary and the replicas that a Sentinel port names; None if it refuses the transport."""
        try:
            with self.connect(member.sentinel_port, tls) as client:
                named = [*client.sentinel_masters().values(), *client.sentinel_slaves(NAME)]
                return {one["port"] for one in named}
        except redis.ConnectionError:
            return None

    def wait_until_all_name(self, tls):
        expected = {self.port_of(one, tls) for one in self.members}
        wait_until(lambda: all(self.named_ports(one, tls) == expected for one in self.members), 30, f"the ports {expected}")

    def assert_named_ports_work(self):
        for member in self.members:
            has_tls_port = ask_again(member, "CONFIG", "GET", "tls-port")[1] != b"0"
            for tls in (False, True) if has_tls_port else (False,):
                for port in self.named_ports(member, tls) or ():
                    assert port in [self.port_of(one, tls) for one in self.members]
                    with self.connect(port, tls) as client:
                        assert wait_until(lambda client=client: answers(client), 20, f"port {port} to answer")


def answers(client):
    with contextlib.suppress(redis.ConnectionError):  # a member closes its clients when its role changes
        return client.ping()


class Application(Writer):
    """Adds numbers to a set. It asks for the primary before each write, and notes every port that is not for its transport."""

    def __init__(self, group):
        super().__init__()
        self.group = group
        self.tls = False
        self.wrong_ports = []

    def write(self):
        group = self.group
        while not self.stops.wait(0.005):
            tls = self.tls
            member = group.members[len(self.acknowledged) % 3]
            with contextlib.suppress(redis.RedisError), group.connect(member.sentinel_port, tls) as sentinel:
                _, port = sentinel.sentinel_get_master_addr_by_name(NAME, return_responses=True)
                if port not in [group.port_of(one, tls) for one in group.members]:
                    self.wrong_ports.append(port)
                with group.connect(port, tls) as client:
                    client.sadd("numbers", len(self.acknowledged))
                    self.acknowledged.append(len(self.acknowledged))


@pytest.mark.parametrize("has_fixed_bus", [True, False])
@pytest.mark.parametrize("primary_position", [0, 2])
def test_tls_is_turned_on_and_off_while_an_application_writes(servers, scratch, has_fixed_bus, primary_position):
    group = Group(servers, scratch, has_fixed_bus)
    order = group.members[1:]
    order.insert(primary_position, group.members[0])
    application = Application(group)
    with application.running():
        for one in order:
            group.configure(one, "tls-port", group.tls_ports[one])
        group.wait_until_all_name(tls=True)
        application.tls = True
        for tls in (True, False):
            for one in order:
                group.switch(one, tls)
                application.wait_for_writes()
            formed(group.members)
            group.wait_until_all_name(tls=True)
            assert all((group.named_ports(one, tls=False) is None) == tls for one in order)
        application.tls = False
        for one in order:
            group.configure(one, "tls-port", 0)
            application.wait_for_writes()
    assert not application.wrong_ports
    numbers = ask(formed(group.members)[0], "SMEMBERS", "numbers")
    assert set(application.acknowledged) <= set(map(int, numbers))


@pytest.mark.parametrize("steps", [("list", "port", "tls"), ("port", "list", "tls"), ("port", "tls", "list")])
def test_no_order_of_the_changes_sends_clients_to_an_unusable_port(servers, scratch, steps):
    group = Group(servers, scratch, has_fixed_bus=True)
    for step in steps:
        for one in group.members:
            group.configure(one, *{
                "port": ("tls-port", group.tls_ports[one]),
                "tls": ("tls-replication", "yes", "tls-cluster", "yes"),
                "list": ("group-members", group.member_list(tls=True)),
            }[step])
            group.assert_named_ports_work()
        formed(group.members)
    group.wait_until_all_name(tls=True)


def bus_connections(group):
    """The local and remote addresses of the established connections to the bus ports."""
    bus_ports = {one.port + ports.BUS_OFFSET for one in group.members}
    rows = (line.split() for line in Path("/proc/net/tcp").read_text().splitlines()[1:])
    return {(local, remote) for _, local, remote, status, *_ in rows if status == "01" and int(remote.split(":")[1], 16) in bus_ports}


def test_members_stay_connected_during_the_switch_and_keep_no_plaintext_link(servers, scratch):
    group = Group(servers, scratch, has_fixed_bus=True, has_tls_ports=True)
    plaintext = bus_connections(group)
    for one in group.members:
        group.switch(one, tls=True)
        switched = field(one, "uptime_in_seconds")
        wait_until(lambda one=one, switched=switched: field(one, "uptime_in_seconds") > switched + 1, 20, "several ticks to pass")
        wait_until(lambda: all(state(member)["members_up"] == "3" for member in group.members), 20, "the members to hear each other")
    wait_until(lambda: plaintext.isdisjoint(bus_connections(group)), 20, "the plaintext links to be replaced")
    primary, *replicas = formed(group.members)
    assert [field(one, "master_port") for one in replicas] == [group.tls_ports[primary]] * 2


def test_subscribers_learn_the_new_primary_at_the_port_for_their_transport(servers, scratch):
    group = Group(servers, scratch, has_fixed_bus=True, has_tls_ports=True)
    group.wait_until_all_name(tls=True)
    old, *survivors = group.members
    with contextlib.ExitStack() as stack:
        subscribers = {tls: stack.enter_context(group.connect(survivors[0].sentinel_port, tls).pubsub()) for tls in (False, True)}
        for subscriber in subscribers.values():
            subscriber.subscribe("+switch-master")
            assert subscriber.get_message(timeout=20)["type"] == "subscribe"
        kill(old)
        new = formed(survivors)[0]
        for tls, subscriber in subscribers.items():
            expected = f"{NAME} 127.0.0.1 {group.port_of(old, tls)} 127.0.0.1 {group.port_of(new, tls)}"
            assert subscriber.get_message(timeout=20)["data"] == expected.encode()
