"""A hello that is published on a watched server cannot lead a Sentinel, and its password, to a server that it does not know."""

import pytest
from sentinel_kit import CONFIGURATION, all_known, ask, fields, named_port, new_sentinel
from support import wait_until

CHANNEL = "__sentinel__:hello"
EPOCH = 5

pytestmark = pytest.mark.shards(1)


@pytest.fixture
def watched(servers):
    """A primary, its replica, and a Sentinel that knows both."""
    primary = servers.slotwise("--repl-diskless-sync-delay", "0").start()
    replica = servers.slotwise("--replicaof", f"127.0.0.1 {primary.port}").start()
    with new_sentinel("s", CONFIGURATION.format(host="127.0.0.1", primary=primary.port) + "sentinel resolve-hostnames yes\n") as sentinel:
        ask(sentinel, "DEBUG", "info-period", 200)
        wait_until(lambda: all_known([sentinel], replicas=1), 30, "the replica to be known")
        yield primary, replica, sentinel


def send_hello(server, sender_port, primary_host, primary_port):
    hello = f"127.0.0.1,{sender_port},{'a' * 40},{EPOCH},mine,{primary_host},{primary_port},{EPOCH}"
    with server.client() as client:
        wait_until(lambda: client.must("PUBLISH", CHANNEL, hello) == 1, 20, "the Sentinel's subscription")


@pytest.mark.parametrize("host", ["127.0.0.1", "localhost"])
def test_only_a_direct_hello_leads_to_an_unknown_primary(watched, servers, port, host):
    primary, _, sentinel = watched
    unknown = servers.slotwise().start()
    for _ in range(2):  # the first hello may have to wait for the lookup of the name
        send_hello(primary, port, host, unknown.port)
        wait_until(lambda: ask(sentinel, "SENTINELS", "mine"), 20, "the hello to be handled")
    assert named_port(sentinel) == primary.port
    assert fields(ask(sentinel, "MASTER", "mine"))[b"config-epoch"] == b"0"
    send_hello(sentinel, port, host, unknown.port)
    wait_until(lambda: named_port(sentinel) == unknown.port, 20, "the new primary")


def test_a_published_hello_makes_a_known_replica_the_primary(watched, port):
    primary, replica, sentinel = watched
    send_hello(primary, port, "127.0.0.1", replica.port)
    wait_until(lambda: named_port(sentinel) == replica.port, 20, "the new primary")
