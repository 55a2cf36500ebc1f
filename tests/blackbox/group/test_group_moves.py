"""A server under Sentinel moves into a group and back, by the procedures of docs/failover.md, while an application writes."""

import contextlib

import pytest
import redis
from cluster_kit import ask, field, kill, log_of, shut_down
from group_kit import NAME, Writer, formed, members, wait_for_reason
from lossless_kit import AOF
from sentinel_kit import new_sentinel
from support import wait_until


class Application(Writer):
    """Adds numbers to a set in database 1, through whichever of its Sentinels knows a primary."""

    def __init__(self, ports):
        super().__init__()
        sentinels = redis.Sentinel([("127.0.0.1", port) for port in ports], socket_timeout=30)
        self.client = sentinels.master_for(NAME, db=1)

    def write(self):
        while not self.stops.wait(0.005):
            with contextlib.suppress(redis.RedisError):
                self.client.sadd("numbers", len(self.acknowledged))
                self.acknowledged.append(len(self.acknowledged))

    def assert_complete(self):
        assert set(self.acknowledged) <= set(map(int, self.client.smembers("numbers")))


def monitor(server):
    return new_sentinel("s", f"sentinel monitor {NAME} 127.0.0.1 {server.port} 1\n")


def wait_for_link(replica):
    wait_until(lambda: b"master_link_status:up" in ask(replica, "INFO", "replication"), 20, "the full sync")


@pytest.mark.parametrize("kind", ["r8", "r", "s"])
def test_a_server_under_sentinel_moves_into_a_group(servers, kind):
    old = servers.of_kind(kind, "--repl-diskless-sync-delay", "0").start()
    sentinel = monitor(old).start()
    group = members(servers, *AOF, "--replicaof", "127.0.0.1", str(old.port), "--replica-priority", "0")
    for one in group:
        wait_for_link(one.start())
    wait_for_reason(group[0], "replicates another server")
    application = Application([one.sentinel_port for one in group])
    with application.running():
        application.wait_for_writes()
        shut_down(sentinel)
        shut_down(old)
        wait_until(lambda: all(b"master_link_status:down" in ask(one, "INFO", "replication") for one in group), 20, "the streams to end")
        assert ask(group[1], "REPLICAOF", "NO", "ONE") == b"OK"
        assert formed(group)[0] is group[1]
        application.wait_for_writes()
    application.assert_complete()
    assert int(field(group[1], "sync_full")) == 0, "the pause does not grow with the data"

    kill(group[1])  # its configuration still names the old server
    assert "Ignoring 'replicaof'" in log_of(group[1].start())
    formed(group)
    application.assert_complete()


@pytest.mark.parametrize("kind", ["r8", "s"])
def test_a_group_moves_back_to_a_server_under_sentinel(servers, kind):
    primary, *replicas = group = formed([one.start() for one in members(servers, *AOF)])
    new = servers.of_kind(kind, "--replicaof", "127.0.0.1", str(primary.port)).start()
    sentinel = monitor(new)
    application = Application([*(one.sentinel_port for one in group), sentinel.port])
    wait_for_link(new)
    with application.running():
        application.wait_for_writes()
        for one in replicas:
            shut_down(one)
        application.wait_for_writes()
        shut_down(primary)
        assert ask(new, "REPLICAOF", "NO", "ONE") == b"OK"
        sentinel.start()
        application.wait_for_writes()
    application.assert_complete()


def test_the_failover_command_of_an_outside_primary_promotes_no_member(servers):
    old = servers.slotwise("--repl-diskless-sync-delay", "0").start()
    one = members(servers, "--replicaof", "127.0.0.1", str(old.port))[0].start()
    wait_for_link(one)
    wait_until(lambda: ask(old, "FAILOVER", "TO", "127.0.0.1", one.port) == b"OK", 10, "the replica to be online")
    wait_until(lambda: "aborted" in log_of(old), 20, "the failover to end")
    assert ask(one, "ROLE")[0] == b"slave"
