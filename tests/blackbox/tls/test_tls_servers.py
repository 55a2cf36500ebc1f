"""TLS between servers: replication, Sentinels, the cluster's bus and MIGRATE, among our servers and with Redis's.

No server is spoken to in plain text except by the tests' own clients.
"""

import functools
import os
import random

import pytest
import sentinel_kit
import support
from support import wait_until
from tls_helpers import log_says, require_tls
from tls_kit import TlsClient, arguments, context, with_tls_port

every_pair = pytest.mark.parametrize(("first", "second"), [("s", "s"), ("s", "r"), ("r", "s")])


@pytest.fixture
def node(servers, certificates):
    """node(kind, *arguments) creates a server that replicates over TLS. A full sync begins without the default delay of 5 s."""
    def create(kind, *extra, certificate="server"):
        require_tls(kind)
        return with_tls_port(functools.partial(servers.of_kind, kind), certificates, "--tls-replication", "yes",
                             "--repl-diskless-sync-delay", "0", *extra, certificate=certificate)
    return create


@pytest.fixture
def fill(size, seed):
    """fill(client, count) writes small keys, and one value that spans many records."""
    draw = random.Random(seed)

    def write(client, count=2000):
        client.pipeline([("SET", f"key:{n}", f"{n}" * (n % 90)) for n in range(size(count // 4, count))])
        client.must("SET", "large", draw.randbytes(1 << 20) * size(1, 5))
    return write


def is_up(client):
    return b"master_link_status:up" in client.must("INFO", "replication")


def same(primary, replica):
    """Waits until the replica has what the primary has."""
    primary.must("SET", "last", os.urandom(8).hex())
    last = primary.must("GET", "last")
    wait_until(lambda: replica.call("GET", "last") == last, 30, "the last write")
    names = ["large", *[f"key:{n}" for n in range(0, 2000, 7)]]
    ours, theirs = (client.pipeline([("GET", name) for name in names]) for client in (primary, replica))
    assert [name for name, one, other in zip(names, ours, theirs) if one != other] == [], "keys that differ"
    assert primary.must("DBSIZE") == replica.must("DBSIZE")


# --- replication ------------------------------------------------------------------------------------------------------

@every_pair
@pytest.mark.parametrize("diskless", ["no", "yes"], ids=["disk", "diskless"])
def test_a_full_sync_and_the_stream_go_over_tls(node, fill, first, second, diskless):
    with node(first, "--repl-diskless-sync", diskless) as one, one.client() as primary:
        fill(primary)
        with node(second, "--repl-diskless-load", "swapdb") as two, two.client() as replica:
            replica.must("REPLICAOF", "127.0.0.1", one.tls_port)
            wait_until(lambda: is_up(replica), 40, f"the link of a {second} to a {first}")
            same(primary, replica)
            fill(primary, 500)
            same(primary, replica)
            assert primary.call("WAIT", 1, 50_000) == 1
            listed = primary.must("INFO", "replication").decode()
            assert f"port={two.tls_port}" in listed, listed


@every_pair
def test_a_link_that_was_cut_goes_on_where_it_stopped(node, fill, first, second):
    with node(first, "--repl-backlog-size", "100mb") as one, one.client() as primary, \
            node(second) as two, two.client() as replica:
        fill(primary)
        replica.must("REPLICAOF", "127.0.0.1", one.tls_port)
        wait_until(lambda: is_up(replica), 40, "the link")
        for _ in range(3):
            primary.must("CLIENT", "KILL", "TYPE", "replica")
            fill(primary, 300)
            wait_until(lambda: is_up(replica), 40, "the link again")
            same(primary, replica)
        stats = primary.must("INFO", "stats")
        assert b"sync_full:1\r\n" in stats, "no second full sync"


def test_who_speaks_plain_text_or_is_of_another_ca_gets_no_stream(node):
    with node("s") as one, one.client():
        for words, port, said in [
                (["--tls-replication", "no"], one.tls_port, "this port speaks TLS only"),
                ([], one.port, "TLS handshake: the peer does not speak TLS"),
        ]:
            with node("s", *words) as two, two.client() as replica:
                replica.must("REPLICAOF", "127.0.0.1", port)
                log_says(two, said)
                assert not is_up(replica), "no link"
        with node("s", certificate="stranger") as two, two.client() as replica:
            replica.must("REPLICAOF", "127.0.0.1", one.tls_port)
            log_says(one, "unable to get local issuer certificate")
            assert not is_up(replica), "no link"


# --- Sentinels --------------------------------------------------------------------------------------------------------

def test_sentinels_watch_over_tls_and_fail_over(node, certificates, fill):
    def sentinel(kind):
        require_tls(kind)
        words = arguments(certificates)
        lines = "".join(f'{name[2:]} "{value}"\n' for name, value in zip(words[::2], words[1::2]))
        made = sentinel_kit.new_sentinel(kind, lines + sentinel_kit.CONFIGURATION.format(host="127.0.0.1", primary=one.tls_port))
        with sentinel_kit.config_file(made).open("a") as file:
            file.write(f"port 0\ntls-port {made.port}\ntls-replication yes\n")
        made.client = functools.partial(TlsClient, made.port, context(certificates))
        return made.start()

    with node("s") as one, one.client() as primary, node("s") as two, two.client() as replica:
        fill(primary, 100)
        replica.must("REPLICAOF", "127.0.0.1", one.tls_port)
        wait_until(lambda: is_up(replica), 40, "the link")
        sentinels = [sentinel(kind) for kind in sentinel_kit.SENTINEL_KINDS]
        sentinel_kit.shorten_periods(sentinels)
        wait_until(lambda: sentinel_kit.all_known(sentinels, replicas=1), 60, "all to know each other")
        one.process.kill()
        sentinel_kit.replace_primary(sentinels, one.tls_port)
        for server in sentinels:
            assert sentinel_kit.ask(server, "GET-MASTER-ADDR-BY-NAME", "mine") == [b"127.0.0.1", b"%d" % two.tls_port]
        with two.client() as client:  # the Sentinels have ended the others
            wait_until(lambda: client.call("SET", "key", "value") == b"OK", 20, "the new primary")


# --- the cluster ------------------------------------------------------------------------------------------------------

def cluster(node, kinds, *extra):
    """Nodes of these kinds that know each other over TLS, the first with all slots."""
    made = [node(kind, "--cluster-enabled", "yes", "--tls-cluster", "yes", *extra).start() for kind in kinds]
    clients = [one.client() for one in made]
    clients[0].must("CLUSTER", "ADDSLOTSRANGE", 0, 16383)
    for other in made[1:]:
        clients[0].must("CLUSTER", "MEET", "127.0.0.1", other.tls_port)
    wait_until(lambda: all(b"cluster_state:ok" in client.must("CLUSTER", "INFO")
                           and f"cluster_known_nodes:{len(made)}".encode() in client.must("CLUSTER", "INFO")
                           and b"handshake" not in client.must("CLUSTER", "NODES")
                           for client in clients), 60, "the nodes to know each other")
    return made, clients


def test_nodes_speak_tls_and_tell_each_client_its_own_port(node, certificates):
    made, clients = cluster(node, ["s", "s", "r"])
    for one in made:
        for port, expected in [(one.port, made[0].port), (one.tls_port, made[0].tls_port)]:
            with support.Client(("127.0.0.1", port)) if port == one.port else \
                    TlsClient(port, context(certificates)) as client:
                assert client.must("CLUSTER", "SLOTS")[0][2][1] == expected
                assert f":{expected}@".encode() in client.must("CLUSTER", "NODES"), "the port in front"
                if one is not made[0]:
                    assert client.call("GET", "key") == f"MOVED 12539 127.0.0.1:{expected}".encode()
    shards = clients[0].must("CLUSTER", "SHARDS")
    assert str(made[1].tls_port) in str(shards), "both ports"
    replica = clients[1]
    replica.must("CLUSTER", "REPLICATE", clients[0].must("CLUSTER", "MYID"))
    wait_until(lambda: is_up(replica), 40, "the replica")
    wait_until(lambda: clients[0].must("CLUSTER", "REPLICAS", clients[0].must("CLUSTER", "MYID")), 30, "the primary to know its replica")
    replica.must("CLUSTER", "FAILOVER")
    wait_until(lambda: b"role:master" in replica.must("INFO", "replication"), 30, "the failover")
    wait_until(lambda: is_up(clients[0]), 40, "the old primary to follow")


def test_a_bus_link_that_reuses_the_descriptor_of_a_closed_one_completes_its_handshake(node):
    made, clients = cluster(node, ["s", "s"], "--enable-debug-command", "yes")
    peer = clients[1].must("CLUSTER", "MYID")
    descriptors = f"/proc/{made[0].process.pid}/fd"
    before = len(os.listdir(descriptors))
    with made[1].client() as subscriber:
        subscriber.must("SUBSCRIBE", "channel")
        for number in range(20):
            clients[0].must("DEBUG", "CLUSTERLINK", "KILL", "TO", peer)
            wait_until(lambda: any(b"to" in link for link in clients[0].must("CLUSTER", "LINKS")), 30, "a new link")
            clients[0].must("PUBLISH", "channel", number)  # waits on the new link for the end of its handshake
            assert subscriber.read()[0].value() == [b"message", b"channel", b"%d" % number]
    wait_until(lambda: len(os.listdir(descriptors)) <= before + 2, 30, "the sockets of closed links to be closed")


def test_a_replica_that_starts_again_finds_its_primary_over_tls(node):
    made, clients = cluster(node, ["s", "s"])
    clients[1].must("CLUSTER", "REPLICATE", clients[0].must("CLUSTER", "MYID"))
    wait_until(lambda: is_up(clients[1]), 40, "the replica")
    made[1].process.terminate()
    made[1].process.wait(support.STOP_SECONDS_MAX)
    made[1].start()
    with made[1].client() as again:
        wait_until(lambda: is_up(again), 40, "the replica after its start")


def test_each_client_is_told_the_port_that_is_announced_for_it(node, certificates):
    announced = ["--cluster-announce-port", "7001", "--cluster-announce-tls-port", "7002", "--cluster-announce-bus-port", "7003"]
    with node("s", "--cluster-enabled", "yes", "--tls-cluster", "yes", *announced) as one, one.client() as plain, \
            TlsClient(one.tls_port, context(certificates)) as client:
        plain.must("CLUSTER", "ADDSLOTSRANGE", 0, 16383)
        for asks, expected in [(plain, 7001), (client, 7002)]:
            wait_until(lambda: asks.must("CLUSTER", "SLOTS"), 20, "the slots")
            assert asks.must("CLUSTER", "SLOTS")[0][2][1] == expected
            assert f":{expected}@7003".encode() in asks.must("CLUSTER", "NODES"), asks.must("CLUSTER", "NODES")
        client.must("CONFIG", "SET", "cluster-announce-tls-port", 0)
        wait_until(lambda: client.must("CLUSTER", "SLOTS")[0][2][1] == one.tls_port, 10, "the port that it listens on")


@every_pair
def test_keys_migrate_over_tls(node, seed, first, second):
    made, clients = cluster(node, [first, second])
    value = random.Random(seed).randbytes(3_000_000)
    clients[0].pipeline([("SET", "{key}large", value), ("SET", "key", "value")])
    there, here = clients[1].must("CLUSTER", "MYID"), clients[0].must("CLUSTER", "MYID")
    clients[1].must("CLUSTER", "SETSLOT", 12539, "IMPORTING", here)
    clients[0].must("CLUSTER", "SETSLOT", 12539, "MIGRATING", there)
    for name in ["{key}large", "key"]:
        assert clients[0].call("MIGRATE", "127.0.0.1", made[1].tls_port, name, 0, 50_000) == b"OK", f"{first} to {second}"
    clients[1].must("ASKING")
    is_intact = clients[1].call("GET", "{key}large") == value  # too large for pytest's diff
    assert is_intact
