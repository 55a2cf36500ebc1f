"""Upper bounds on the timeouts and periods of replication. Run serially on an idle machine with a release build."""

import re
import time
from collections.abc import Iterator

import pytest
from replication_kit import GETACK, PING, FakePrimary, FakeReplica, Link, Topology, snapshot, wait_same_offset
from programs import Servers
from support import wait_until


@pytest.fixture
def topology(servers: Servers) -> Iterator[Topology]:
    made = Topology(servers, "s4", "s4")
    yield made
    made.close()


def test_wait_returns_soon_after_its_timeout(topology: Topology) -> None:
    primary, _ = topology.pair()
    primary.must("SET", "a", 1)
    began = time.monotonic()
    assert primary.must("WAIT", 2, 300) == 1
    assert time.monotonic() - began < 5


def test_a_failover_releases_writes_soon_after_its_timeout(topology: Topology) -> None:
    primary, replica = topology.pair()
    replica.stop_running()
    primary.must("SET", "before", 1)
    primary.must("FAILOVER", "TO", "127.0.0.1", replica.port, "TIMEOUT", 1000)
    began = time.monotonic()
    primary.must("SET", "paused", 1)
    assert time.monotonic() - began < 4


@pytest.mark.parametrize(("timeout", "arguments"), [(1, ()), (10, ("NOW",))], ids=["timeout", "now"])
def test_a_lagging_replica_delays_a_shutdown_only_briefly(topology: Topology, timeout: int, arguments: tuple[str, ...]) -> None:
    primary, replica = topology.pair("--shutdown-timeout", str(timeout))
    replica.stop_running()
    primary.must("SET", "a", 1)
    with primary.client() as client:
        client.send("SHUTDOWN", *arguments)
        assert primary.server.process.wait(5) == 0


def test_info_reports_recent_contact_on_a_healthy_link(topology: Topology) -> None:
    primary, replica = topology.pair()
    primary.must("SET", "a", 1)
    wait_same_offset(primary, replica)
    assert re.search(r",lag=[01]\b", primary.info()["slave0"])
    assert int(replica.info()["master_last_io_seconds_ago"]) <= 2


def test_a_waiting_replica_gets_two_keepalives_in_three_seconds(topology: Topology) -> None:
    fake = topology.keep(FakeReplica(topology.primary("--repl-diskless-sync-delay", "3"), capa=("eof", "psync2")))
    assert fake.psync().startswith(b"+FULLRESYNC")
    assert fake.newlines >= 2


def test_a_replica_acknowledges_at_once_when_asked_and_else_each_second(topology: Topology) -> None:
    def behave(link: Link) -> None:
        link.handshake()
        link.full("0123456789" * 4, 0, snapshot())
        link.stays = True
    primary = topology.keep(FakePrimary(behave))
    topology.replica().follow(primary)
    link = primary.wait_link(0)
    wait_until(link.done.is_set, 10, "the full sync")
    link.wait_ack(0)
    began = time.monotonic()
    link.raw(PING + GETACK)
    link.wait_ack(len(PING))
    assert time.monotonic() - began < 0.9
    for _ in range(3):
        link.wait_ack(len(PING + GETACK))
    assert time.monotonic() - began < 10
