"""A replica that failed to apply a write is not counted or promoted until a full sync succeeds.

Most tests cause the failure by giving the name LPUSH to another command on the replica.
"""

import signal
import urllib.request
from pathlib import Path

import pytest
import replication_kit as kit
from replication_helpers import REPLID, fed, good
from replication_kit import GETACK, NO_LPUSH, starts, wait_same_offset
from support import WAIT_SECONDS_MIN, encode, wait_until

HEALTHY, DIVERGED = ("0", "100"), ("1", "0")


def state(replica):
    info = replica.info()
    return info["replica_diverged"], info["slave_priority"]


def diverge(primary, replica):
    primary.must("SET", "key", 1)
    wait_same_offset(primary, replica)
    assert state(replica) == HEALTHY
    primary.config(repl_diskless_sync_delay=3600)  # postpones the repair
    primary.must("LPUSH", "{key}list", 1)
    wait_same_offset(primary, replica)
    assert state(replica) == DIVERGED


def test_a_failed_write_is_never_acknowledged(topology):
    wrong_type = [encode("SET", key, 1) + encode("LPUSH", key, 1) for key in "ab"]  # on different shards
    failures = [*wrong_type, encode("NOSUCH"), encode("RENAME", "a", "b"), encode("SELECT", 99), encode("EVALSHA", "0" * 40, 0)]
    failures += [encode("MULTI") + encode("SET", "c", 1) + failure + encode("EXEC") for failure in failures]
    primary, replica, link = fed(topology, None, "--appendonly", "yes", "--appendfsync", "always", offset=0)
    for number, failure in enumerate(failures, 1):
        assert state(replica) == HEALTHY
        link.raw(failure + GETACK)
        while (request := link.request()) != [b"REPLCONF", b"ACK", b"-1"]:
            assert all(int(offset) < len(failure) for offset in request[2::2]), f"{request} after {failure}"
        assert state(replica) == DIVERGED, failure
        link.close()
        link = primary.wait_link(number)
        assert link.done.wait(WAIT_SECONDS_MIN), "the next sync"
        assert link.psync[1:] == [b"?", b"-1"], "a full sync is requested"
        replica.wait_up()


def test_a_full_sync_resets_the_fsynced_offset(topology):
    primary, replica, link = fed(topology, None, "--appendonly", "yes", "--appendfsync", "always", offset=0)
    write = encode("SET", "key", "x" * 1000)
    link.raw(write)
    while link.request()[3:] != [b"FACK", b"%d" % len(write)]:
        pass
    link.close()
    link = primary.wait_link(1)  # answered with a full sync to offset 0
    assert link.done.wait(WAIT_SECONDS_MIN)
    assert link.request() == [b"REPLCONF", b"ACK", b"0"]


@pytest.mark.parametrize("kind", ["r", "s4"])
def test_wait_counts_the_replica_again_after_a_full_sync(topology, port, kind):
    primary = topology.node(kind)
    replica = topology.replica(primary, *NO_LPUSH, "--http-port", str(port))
    diverge(primary, replica)
    assert primary.must("WAIT", 1, 100) == 0
    direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with direct.open(f"http://127.0.0.1:{port}/metrics", timeout=WAIT_SECONDS_MIN) as response:
        assert b"\nslotwise_replica_diverged 1\n" in response.read(), "the metric"
    if kind == "r":
        replica.must("CLIENT", "KILL", "TYPE", "master")  # it drops the link to Slotwise by itself
    primary.config(repl_diskless_sync_delay=0)
    assert primary.must("WAIT", 1, 0) == 1
    assert (state(replica), replica.must("LLEN", "{key}list")) == (HEALTHY, 1)


def test_min_replicas_to_write_does_not_count_it(topology):
    primary = topology.primary("--repl-parallel-flows", "yes")
    diverge(primary, topology.replica(primary, *NO_LPUSH, "--repl-parallel-flows", "yes"))
    primary.config(min_replicas_to_write=1)
    wait_until(lambda: primary.info()["min_slaves_good_slaves"] == "0", 10, "the replica's report")
    starts(primary.call("SET", "key", 2), b"NOREPLICAS")


def test_the_state_survives_a_restart(topology):
    primary = topology.primary()
    replica = topology.replica(primary, *NO_LPUSH, "--replicaof", "127.0.0.1", str(primary.port))
    diverge(primary, replica)
    replica.must("SAVE")
    assert b"repl-id" not in Path(replica.server.dir, "dump.rdb").read_bytes(), "the snapshot allows a partial resync"
    marker = Path(replica.server.dir, "dump.rdb.diverged")
    wait_until(marker.exists, 10, "the marker file")
    replica.end(signal.SIGKILL)
    primary.stop_running()
    assert (state(replica.start()), replica.must("DBSIZE")) == (DIVERGED, 1)
    primary.go_on()
    primary.config(repl_diskless_sync_delay=0)
    kit.wait_same(primary, replica)
    assert state(replica) == HEALTHY
    wait_until(lambda: not marker.exists(), 10, "the removal of the marker file")


def test_an_unreadable_snapshot_causes_no_sync_loop(topology):
    def behave(link):
        if link.number == 0:
            good(stream=encode("NOSUCH"))(link)
        elif link.handshake()[1] == b"?":
            link.full(REPLID, 500, b"REDIS0099")
        else:
            link.raw(b"+CONTINUE\r\n" + encode("SET", "after", 1))
        link.stays = True
    primary, replica, link = fed(topology, behave)
    wait_until(lambda: state(replica) == DIVERGED, 10, "the failure")
    link.close()
    wait_until(lambda: replica.must("EXISTS", "after"), 15, "a partial resync")
    assert (state(replica), len(primary.links)) == (DIVERGED, 3)


def test_other_replicas_sync_from_it_only_after_a_promotion_and_in_full(topology):
    primary = topology.primary()
    replica = topology.replica(primary, *NO_LPUSH)
    below = topology.replica(replica)
    diverge(primary, replica)
    kit.wait_same(primary, below)
    starts(topology.keep(kit.FakeReplica(replica)).psync(), b"-NOMASTERLINK")
    replica.must("REPLICAOF", "NO", "ONE")
    replica.must("SET", "key", 2)
    wait_until(lambda: below.call("GET", "key") == b"2", 15, "the new primary's write")
    kit.wait_same(replica, below)


def test_it_stands_for_election_only_when_forced(topology):
    cluster = ("--cluster-enabled", "yes", "--cluster-node-timeout", "60000", "--cluster-replica-validity-factor", "0")
    nodes = [topology.node("s1", *cluster, *extra) for extra in ((), (), (), NO_LPUSH)]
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
    for node in (*nodes[:2], replica):
        node.config(cluster_node_timeout=1000)  # only now, so that a stall cannot start an election before the divergence
    replica.logged("Currently unable to failover: This replica failed to apply a write")
    assert replica.info()["role"] == "slave"
    wait_until(lambda: all(b"slave" in node.must("CLUSTER", "NODES") for node in nodes[:2]), 20, "the voters to know the replica")
    replica.must("CLUSTER", "FAILOVER", "FORCE")
    wait_until(lambda: replica.info()["role"] == "master", 15, "the forced failover")


def test_a_json_root_that_redis_stack_has_emptied_is_kept(topology):
    stream = encode("JSON.SET", "k", "$", '{"a":1}') + encode("JSON.DEL", "k", "$.a") + encode("JSON.SET", "k", "$.b", 2)
    _, replica, _ = fed(topology, stream=stream + encode("SET", "{k}end", 1))
    wait_until(lambda: replica.must("EXISTS", "{k}end"), WAIT_SECONDS_MIN, "the stream")
    assert (replica.must("JSON.GET", "k"), state(replica)) == (b'{"b":2}', HEALTHY)
