"""A slow name server delays only what needs its answer, and makes no valid name invalid. A name's old address is not relied on."""

import contextlib
import functools
import re

import group_kit
import pytest
from cluster_kit import kill
from sentinel_kit import ask, fields, new_sentinel, replicas_known_to
from support import readable, wait_until

pytestmark = pytest.mark.root

RESOLVES = "sentinel resolve-hostnames yes\n"


def test_sentinel_monitor_waits_for_the_lookup_while_other_clients_are_served(dns, port):
    with dns.used_by(new_sentinel("s", RESOLVES)) as sentinel, sentinel.client() as client:
        client.send("SENTINEL", "MONITOR", "mine", "primary.test", port, 1)
        client.send("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mine")
        dns.wait_for_query(b"primary")
        assert ask(sentinel, "MASTERS") == []
        assert not readable(client, 0.5)
        dns.answers.set()
        assert [client.read()[0].value() for _ in range(2)] == [b"OK", [b"127.0.0.1", b"%d" % port]]
        assert b"Invalid IP address or hostname" in client.call("SENTINEL", "MONITOR", "other", "unknown.test", port, 1)


def test_a_sentinel_starts_with_the_addresses_of_its_configured_names(dns, port):
    dns.delay = 1
    dns.answers.set()
    lines = f"{RESOLVES}sentinel monitor mine primary.test {port} 1\nsentinel known-replica mine replica.test 7001\n"
    with dns.used_by(new_sentinel("s", lines)) as sentinel:
        assert ask(sentinel, "GET-MASTER-ADDR-BY-NAME", "mine")[0] == b"127.0.0.1"
        assert replicas_known_to(sentinel)[7001][b"name"] == b"127.0.0.1:7001"


def test_a_sentinel_follows_a_failover_to_a_name_that_resolves_slowly(dns, port):
    with dns.used_by(new_sentinel("s", f"{RESOLVES}sentinel monitor mine 127.0.0.1 {port} 2\n")) as sentinel, sentinel.client() as peer:
        def after_hello():
            peer.must("PUBLISH", "__sentinel__:hello", f"127.0.0.1,7000,{'a' * 40},5,mine,promoted.test,7001,5")
            state = fields(ask(sentinel, "MASTER", "mine"))
            return int(state[b"port"]), int(state[b"config-epoch"])

        assert after_hello() == (port, 0), "the old primary must not get the new epoch"
        dns.answers.set()
        wait_until(lambda: after_hello() == (7001, 5), 30, "the switch")


def test_a_sentinel_adds_a_replica_as_soon_as_its_name_is_resolved(dns, servers):
    with servers.slotwise("--repl-diskless-sync-delay", "0") as primary, primary.client() as client, \
            servers.slotwise("--replicaof", f"127.0.0.1 {primary.port}", "--replica-announce-ip", "replica.test") as replica, \
            dns.used_by(new_sentinel("s", RESOLVES)) as sentinel:
        wait_until(lambda: b"state=online" in client.must("INFO", "replication"), 30, "the replica")
        ask(sentinel, "DEBUG", "info-period", 600_000)
        ask(sentinel, "MONITOR", "mine", "127.0.0.1", primary.port, 2)
        dns.wait_for_query(b"replica")
        assert replicas_known_to(sentinel) == {}
        dns.answers.set()
        wait_until(lambda: replica.port in replicas_known_to(sentinel), 30, "the discovery")


def test_the_lookup_does_not_count_against_the_timeout_of_migrate(dns, servers):
    with dns.used_by(servers.slotwise()) as source, servers.slotwise() as target, source.client() as client, source.client() as other:
        client.must("SET", "key", 1)
        client.send("MIGRATE", "target.test", target.port, "key", 0, 3000)
        dns.wait_for_query(b"target")
        assert other.must("GET", "key") == b"1"
        assert not readable(client, 3.5)
        dns.answers.set()
        assert client.read()[0].value() == b"OK"
        other.must("SET", "key", 2)
        assert client.call("MIGRATE", "unknown.test", target.port, "key", 0, 3000).startswith(b"IOERR")


def move(client, host, port):
    """Makes a server listen at 127.0.0.`host`. Returns its run ID."""
    client.must("CONFIG", "SET", "bind", f"127.0.0.{host}")
    client.must("CONFIG", "SET", "port", port)
    return re.search(rb"run_id:(\w+)", client.must("INFO", "server"))[1]


def calls(client, command):
    found = re.search(rf"cmdstat_{command}:calls=(\d+)", client.must("INFO", "commandstats").decode())
    return int(found[1]) if found else 0


@pytest.mark.parametrize("case", ["reconnection", "slow lookup", "announced name"])
def test_a_sentinel_follows_a_name_to_its_new_address(dns, servers, port, case):
    dns.hosts["primary"] = 2
    dns.answers.set()
    lines = f"{RESOLVES}sentinel monitor mine primary.test {port} 2\n" + "sentinel announce-hostnames yes\n" * (case == "announced name")
    with servers.slotwise() as first, first.client() as old, servers.slotwise() as second, second.client() as new:
        old_id, new_id = move(old, 2, port), move(new, 3, port)
        with dns.used_by(new_sentinel("s", lines)) as sentinel:
            def wait_for_server(run_id):
                wait_until(lambda: fields(ask(sentinel, "MASTER", "mine"))[b"runid"] == run_id, 30, "INFO of the server")

            ask(sentinel, "DEBUG", "info-period", 200, "publish-period", 600_000)
            wait_for_server(old_id)
            if case == "slow lookup":
                dns.answers.clear()
            dns.hosts["primary"] = 3
            if case != "announced name":
                assert old.must("CLIENT", "KILL", "TYPE", "normal") == 1
            if case == "slow lookup":
                wait_until(lambda: b"-cmd" in old.must("CLIENT", "LIST"), 30, "monitoring to continue at the old address")
                dns.answers.set()
            wait_for_server(new_id)
            wait_until(lambda: b"sentinel-" not in old.must("CLIENT", "LIST"), 30, "the old connections to close")


def test_a_sentinel_does_not_make_a_primary_replicate_itself(dns, servers):
    dns.hosts["replica"] = 2
    dns.answers.set()
    with servers.slotwise() as primary, primary.client() as client:
        lines = (f"{RESOLVES}sentinel announce-hostnames yes\nsentinel monitor mine primary.test {primary.port} 2\n"
                 f"sentinel known-replica mine replica.test {primary.port}\n")
        with dns.used_by(new_sentinel("s", lines)) as sentinel:
            ask(sentinel, "DEBUG", "info-period", 200, "publish-period", 50, "tilt-trigger", 600_000)
            dns.hosts["replica"] = 1
            wait_until(lambda: replicas_known_to(sentinel)[primary.port][b"runid"], 30, "both names to lead to the primary")
            goal = calls(client, "publish") + 40
            wait_until(lambda: calls(client, "publish") >= goal, 30, "many publish periods, of which a conversion takes four")
            assert (calls(client, "slaveof"), client.must("ROLE")[0]) == (0, b"master")


def test_a_replica_resolves_its_primary_for_each_connection(dns, servers, port):
    dns.hosts["primary"] = 2
    dns.answers.set()
    options = ("--repl-diskless-sync-delay", "0")
    with servers.slotwise(*options) as first, first.client() as old, servers.slotwise(*options) as second, second.client() as new:
        for client, host in ((old, 2), (new, 3)):
            move(client, host, port)
            client.must("SET", "host", host)
        with dns.used_by(servers.slotwise("--replicaof", f"primary.test {port}")) as replica, replica.client() as client:
            wait_until(lambda: client.call("GET", "host") == b"2", 30, "the first sync")
            dns.hosts["primary"] = 3
            assert old.must("CLIENT", "KILL", "TYPE", "replica") == 1
            wait_until(lambda: client.call("GET", "host") == b"3", 30, "a sync from the new address")


def test_members_of_a_group_return_at_swapped_and_new_addresses_and_fail_over_without_dns(dns, servers, port):
    def start_at(server, host):
        dns.hosts[server.name] = host
        server.command += ["--bind", f"127.0.0.{host}"]
        return server.start()

    def increment(server):
        with server.client() as client:
            return client.call("INCR", "counter")

    options = ("--appendonly", "yes", "--port", str(port), "--group-members", "a.test b.test c.test")
    group = [dns.used_by(group_kit.member(servers, *options, name=name)) for name in "abc"]
    for one in group:
        one.client = functools.partial(one.client, unix=True)
    dns.answers.set()
    first, second, third = group_kit.formed([start_at(one, host) for host, one in enumerate(group, 2)])
    assert increment(first) == 1
    for one in group:
        kill(one)
    hosts = dict(dns.hosts)
    for one, host in [(first, hosts[second.name]), (second, hosts[first.name]), (third, 9)]:
        start_at(one, host)
    primary, *replicas = group_kit.formed(group)
    assert increment(primary) == 2
    wait_until(lambda: {group_kit.state(one)["primary"] for one in group} == {f"{primary.name}.test:{port}"}, 20, "the primary's name")
    dns.answers.clear()
    kill(primary)
    assert increment(group_kit.formed(replicas)[0]) == 3


def test_a_group_forms_and_fails_over_when_each_name_has_several_addresses(dns, servers, port):
    dns.hosts.update(a=[2, 3, 12], b=[4, 5, 14], c=[6, 7, 16])  # at first, nothing listens at the last ones
    dns.answers.set()
    options = ("--appendonly", "yes", "--port", str(port), "--group-members", "a.test b.test c.test")
    group = [dns.used_by(group_kit.member(servers, *options, name=name)) for name in "abc"]
    for one in group:
        one.client = functools.partial(one.client, unix=True)
        one.command += ["--bind", *(f"127.0.0.{host}" for host in dns.hosts[one.name][:2])]
    group_kit.wait_for_reason(group[0].start(), f"b.test:{port} (resolved to 127.0.0.")
    primary, *replicas = group_kit.formed([group[0], *(one.start() for one in group[1:])])
    assert group_kit.ask_again(primary, "INCR", "counter") == 1
    kill(primary)
    assert group_kit.ask_again(group_kit.formed(replicas)[0], "INCR", "counter") == 2
    primary.command += ["--bind", f"127.0.0.{dns.hosts[primary.name][2]}"]  # the others know it at one of its first two addresses
    group_kit.formed([primary.start(), *replicas])


def test_a_sentinel_with_more_than_64_lookups_at_once_answers_every_client(dns, port):
    with dns.used_by(new_sentinel("s", RESOLVES)) as sentinel, contextlib.ExitStack() as stack:
        clients = [stack.enter_context(sentinel.client()) for _ in range(70)]
        for number, client in enumerate(clients):
            dns.hosts[f"host{number}"] = number + 1
            client.send("SENTINEL", "MONITOR", f"primary{number}", f"host{number}.test", port, 1)
        wait_until(lambda: len(set(re.findall(rb"host\d+", b" ".join(dns.queries)))) == 64, 30, "64 lookups")
        assert ask(sentinel, "MASTERS") == []
        dns.answers.set()
        for number, client in enumerate(clients):
            assert client.read()[0].value() == b"OK"
            assert client.must("SENTINEL", "GET-MASTER-ADDR-BY-NAME", f"primary{number}")[0] == b"127.0.0.%d" % (number + 1)
