"""A replica that failed to apply a write is not counted or promoted until a full sync succeeds.

    tests/run.py replication_diverged [WORD ...]

Most tests cause the failure by disabling LPUSH on the replica.
"""

import argparse
import signal
import sys
import urllib.request
from pathlib import Path

import replication
import replication_kit as kit
from replication_feed import REPLID, fed, good
from replication_kit import GETACK, encode, equal, starts, true, wait_same_offset
from support import free_port, wait_until

NO_LPUSH = ("--rename-command", "LPUSH", "")
HEALTHY, DIVERGED = ("0", "100"), ("1", "0")


def state(replica):
    info = replica.info()
    return info["replica_diverged"], info["slave_priority"]


def diverge(primary, replica):
    primary.must("SET", "key", 1)
    wait_same_offset(primary, replica)
    assert state(replica) == HEALTHY
    primary.must("LPUSH", "{key}list", 1)
    wait_same_offset(primary, replica)
    assert state(replica) == DIVERGED


def a_failed_write_is_never_acknowledged(bench):
    wrong_type = [encode("SET", key, 1) + encode("LPUSH", key, 1) for key in "ab"]  # on different shards
    failures = [*wrong_type, encode("NOSUCH"), encode("RENAME", "a", "b"), encode("SELECT", 99), encode("EVALSHA", "0" * 40, 0)]
    failures += [encode("MULTI") + encode("SET", "c", 1) + failure + encode("EXEC") for failure in failures]
    primary, replica, link = fed(bench, None, "--appendonly", "yes", "--appendfsync", "always", offset=0)
    for number, failure in enumerate(failures, 1):
        assert state(replica) == HEALTHY
        link.raw(failure + GETACK)
        while (request := link.request()) != [b"REPLCONF", b"ACK", b"-1"]:
            assert all(int(offset) < len(failure) for offset in request[2::2]), f"{request} after {failure}"
        assert state(replica) == DIVERGED, failure
        link.close()
        link = primary.wait_link(number)
        assert link.done.wait(60), "the next sync"
        assert link.psync[1:] == [b"?", b"-1"], "a full sync is requested"
        replica.wait_up()


def wait_counts_the_replica_again_after_a_full_sync(bench):
    for kind in ("r", "s4"):
        primary, port = bench.node(kind), free_port()
        replica = bench.replica(primary, *NO_LPUSH, "--http-port", str(port))
        diverge(primary, replica)
        assert primary.must("WAIT", 1, 100) == 0
        with urllib.request.urlopen(f"http://127.0.0.1:{port}/metrics", timeout=30) as response:
            assert b"\nslotwise_replica_diverged 1\n" in response.read(), "the metric"
        replica.must("CLIENT", "KILL", "TYPE", "master")
        assert primary.must("WAIT", 1, 0) == 1
        assert (state(replica), replica.must("LLEN", "{key}list")) == (HEALTHY, 1)


def min_replicas_to_write_does_not_count_it(bench):
    primary = bench.primary("--repl-parallel-flows", "yes")
    diverge(primary, bench.replica(primary, *NO_LPUSH, "--repl-parallel-flows", "yes"))
    primary.config(min_replicas_to_write=1)
    wait_until(lambda: primary.info()["min_slaves_good_slaves"] == "0", 10, "the replica's report")
    starts(primary.call("SET", "key", 2), b"NOREPLICAS")


def the_state_survives_a_restart(bench):
    primary = bench.primary()
    replica = bench.replica(primary, *NO_LPUSH, "--replicaof", "127.0.0.1", str(primary.port))
    diverge(primary, replica)
    replica.must("SAVE")
    assert b"repl-id" not in Path(replica.server.dir, "dump.rdb").read_bytes(), "the snapshot allows a partial resync"
    replica.end(signal.SIGKILL)
    primary.stop_running()
    assert (state(replica.start()), replica.must("DBSIZE")) == (DIVERGED, 1)
    primary.go_on()
    kit.wait_same(primary, replica)
    assert (state(replica), list(Path(replica.server.dir).glob("*.diverged"))) == (HEALTHY, [])


def an_unreadable_snapshot_causes_no_sync_loop(bench):
    def behave(link):
        if link.number == 0:
            good(stream=encode("NOSUCH"))(link)
        elif link.handshake()[1] == b"?":
            link.full(REPLID, 500, b"REDIS0099")
        else:
            link.raw(b"+CONTINUE\r\n" + encode("SET", "after", 1))
        link.stays = True
    primary, replica, link = fed(bench, behave)
    wait_until(lambda: state(replica) == DIVERGED, 10, "the failure")
    link.close()
    wait_until(lambda: replica.must("EXISTS", "after"), 15, "a partial resync")
    assert (state(replica), len(primary.links)) == (DIVERGED, 3)


def other_replicas_sync_from_it_only_after_a_promotion_and_in_full(bench):
    primary = bench.primary()
    replica = bench.replica(primary, *NO_LPUSH)
    below = bench.replica(replica)
    diverge(primary, replica)
    kit.wait_same(primary, below)
    starts(bench.keep(kit.FakeReplica(replica)).psync(), b"-NOMASTERLINK")
    replica.must("REPLICAOF", "NO", "ONE")
    replica.must("SET", "key", 2)
    wait_until(lambda: below.call("GET", "key") == b"2", 15, "the new primary's write")
    kit.wait_same(replica, below)


def it_stands_for_election_only_when_forced(bench):
    cluster = ("--cluster-enabled", "yes", "--cluster-node-timeout", "1000", "--cluster-replica-validity-factor", "0")
    nodes = [bench.node("s1", *cluster, *extra) for extra in ((), (), (), NO_LPUSH)]
    primary, replica = nodes[2:]
    for node, slots in zip(nodes, [(0, 0), (1, 1), (2, 16383)]):
        node.must("CLUSTER", "ADDSLOTSRANGE", *slots)
    for index, node in enumerate(nodes):
        node.must("CLUSTER", "SET-CONFIG-EPOCH", index + 1)
        for other in nodes[:index]:
            node.must("CLUSTER", "MEET", "127.0.0.1", other.port)
    wait_until(lambda: replica.call("CLUSTER", "REPLICATE", primary.must("CLUSTER", "MYID")) == b"OK", 20, "the handshake")
    wait_until(lambda: all(b"cluster_state:ok" in node.must("CLUSTER", "INFO") for node in nodes), 20, "the cluster")
    diverge(primary, replica)
    primary.end(signal.SIGKILL)
    replica.logged("Currently unable to failover: This replica failed to apply a write")
    assert replica.info()["role"] == "slave"
    replica.must("CLUSTER", "FAILOVER", "FORCE")
    wait_until(lambda: replica.info()["role"] == "master", 15, "the forced failover")


TESTS = [
    it_stands_for_election_only_when_forced,
    a_failed_write_is_never_acknowledged,
    wait_counts_the_replica_again_after_a_full_sync,
    min_replicas_to_write_does_not_count_it,
    the_state_survives_a_restart,
    an_unreadable_snapshot_causes_no_sync_loop,
    other_replicas_sync_from_it_only_after_a_promotion_and_in_full,
]


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("words", nargs="*", metavar="WORD")
    kit.add_peers(parser)
    return replication.run_all("replication_diverged", TESTS, parser.parse_args())


if __name__ == "__main__":
    sys.exit(main())
