"""Cluster features that come from Valkey: client addresses, the manual failover timeout, replicated SETSLOT and CLUSTERSCAN."""

from pathlib import Path

import pytest
from cluster_kit import (
    Follower, ask, configure, fail_over, filled, gossip_quickly, has_data, is_ok, key_in, kill, know_each_other,
    lines, log_of, node_id, ready, up_to_date,
)
from support import Client, readable, wait_until

CLIENT_ADDRESS = ("--cluster-announce-client-ipv4", "127.0.0.9", "--cluster-announce-client-ipv6", "::9",
                  "--cluster-announce-client-port", "4001", "--cluster-announce-client-tls-port", "4002")
BOTH_FAMILIES = ("--bind", "127.0.0.1", "::1")


def join(nodes, ranges):
    """Makes a cluster whose first nodes own these slot ranges."""
    gossip_quickly(nodes, 200)
    for epoch, (node, slots) in enumerate(zip(nodes, ranges), 1):
        assert ask(node, "CLUSTER", "ADDSLOTSRANGE", *slots) == ask(node, "CLUSTER", "SET-CONFIG-EPOCH", epoch) == b"OK"
    for at, node in enumerate(nodes):
        for other in nodes[:at]:
            ask(node, "CLUSTER", "MEET", "127.0.0.1", other.port)
    wait_until(lambda: know_each_other(nodes) and all(map(is_ok, nodes)), 20, "a cluster that works")
    return nodes


def with_replica(clusters, primary_kind, replica_kind):
    """Two primaries, and a replica of the first."""
    nodes = join([clusters.node(kind) for kind in (primary_kind, "s", replica_kind)], [(0, 8191), (8192, 16383)])
    assert ask(nodes[2], "CLUSTER", "REPLICATE", node_id(nodes[0])) == b"OK"
    ready(nodes, 1)
    assert ask(nodes[0], "SET", key_in(0), "value") == b"OK"
    up_to_date(nodes[0])
    return nodes


def open_slots(node):
    return [item for line in lines(node) if "myself" in line[2] for item in line[8:] if item.startswith("[")]


@pytest.mark.parametrize("kinds", ["ss", "sv", "vs"])
def test_clients_are_given_the_client_address_of_their_ip_version(clusters, kinds):
    owner, other = join([clusters.node(kinds[0], CLIENT_ADDRESS), clusters.node(kinds[1], BOTH_FAMILIES)], [(0, 16383)])
    wait_until(lambda: ask(other, "GET", "b") == b"MOVED 3300 127.0.0.9:4001", 10, "the client address")
    for host, ip in (("127.0.0.1", b"127.0.0.9"), ("::1", b"::9")):
        with Client((host, other.port)) as client:
            assert client.call("GET", "b") == b"MOVED 3300 %s:4001" % ip
            assert client.call("CLUSTER", "SLOTS")[0][2][:2] == [ip, 4001]
            assert b" %s:4001@%d " % (ip, owner.port + 10000) in client.call("CLUSTER", "NODES")
            shown = [dict(zip(shard[3][0][::2], shard[3][0][1::2])) for shard in client.call("CLUSTER", "SHARDS") if shard[1]]
            assert [(node[b"ip"], node[b"endpoint"], node[b"port"]) for node in shown] == [(ip, ip, 4001)]
    assert ask(other, "CLUSTER", "SAVECONFIG") == b"OK"
    saved = (Path(ask(other, "CONFIG", "GET", "dir")[1].decode()) / "nodes.conf").read_text()
    assert all(field in saved for field in (f"127.0.0.1:{owner.port}@", "client-ipv6=::9", "client-tcp-port=4001", "client-tls-port=4002"))
    with owner.suspended():
        kill(other)
        other.start()
        assert b" 127.0.0.9:4001@" in ask(other, "CLUSTER", "NODES"), "the address survives a restart"
    assert ask(owner, "CONFIG", "SET", "cluster-announce-client-ipv4", "", "cluster-announce-client-port", 0) == b"OK"
    wait_until(lambda: ask(other, "GET", "b") == b"MOVED 3300 127.0.0.1:%d" % owner.port, 15, "the ordinary address")


def test_client_addresses_are_kept_from_redis_and_from_replication(clusters, servers):
    redis = servers.redis8("--cluster-enabled", "yes", "--loglevel", "verbose").start()
    redis.is_redis = False
    owner, replica = clusters.node("s", (*CLIENT_ADDRESS, "--cluster-announce-hostname", "owner.example")), clusters.node()
    join([owner, replica, redis], [(0, 16383)])
    wait_until(lambda: b"owner.example" in ask(redis, "CLUSTER", "NODES"), 10, "a ping with extensions")
    assert ask(redis, "GET", "b") == b"MOVED 3300 127.0.0.1:%d" % owner.port
    assert "unknown extension" not in log_of(redis)
    wait_until(lambda: ask(replica, "GET", "b") == b"MOVED 3300 127.0.0.9:4001", 10, "the client address")
    assert ask(replica, "CLUSTER", "REPLICATE", node_id(owner)) == b"OK"
    wait_until(lambda: has_data(replica), 20, "a replica with its data")
    assert ask(owner, "CONFIG", "SET", "cluster-announce-client-ipv4", "::1").endswith(b"Invalid IPv4 address")


def test_a_manual_failover_is_aborted_after_its_timeout(clusters):
    primary, other, replica = with_replica(clusters, "s", "s")
    configure([primary], "cluster-manual-failover-timeout", 3_600_000)
    configure([replica], "cluster-manual-failover-timeout", 1)
    with primary.suspended():
        assert ask(replica, "CLUSTER", "FAILOVER") == b"OK"
        wait_until(lambda: "Manual failover timed out" in log_of(replica), 10, "the replica to give up")
    wait_until(lambda: "Manual failover requested" in log_of(primary), 10, "the primary to pause writes")
    with primary.client() as writer:
        writer.send("SET", key_in(0), "later")
        assert not readable(writer, 0.3), "the primary's own timeout has not passed"


@pytest.mark.parametrize("kinds", ["ss", "sv", "vs"])
def test_a_promoted_replica_continues_a_migration(clusters, kinds):
    primary, other, replica = nodes = with_replica(clusters, *kinds)
    name, tag = node_id(other), key_in(9000)
    assert ask(other, "SET", tag, "moves") == b"OK"
    with primary.client() as client:
        changes = [(1, "MIGRATING", name), (2, "MIGRATING", name), (2, "STABLE"), (9000, "IMPORTING", name), (3, "IMPORTING", name)]
        replies = client.pipeline([("CLUSTER", "SETSLOT", *change, "TIMEOUT", 0) for change in changes])
    assert replies == [b"OK"] * 4 + [b"ERR I'm already the owner of hash slot 3"]
    assert ask(primary, "CLUSTER", "SETSLOT", 0, "NODE", name).startswith(b"ERR Can't assign hashslot 0")
    assert open_slots(replica) == open_slots(primary) == [f"[1->-{name}]", f"[9000-<-{name}]"]
    assert ask(other, "CLUSTER", "SETSLOT", 9000, "MIGRATING", node_id(primary)) == b"OK"
    assert ask(other, "MIGRATE", "127.0.0.1", primary.port, tag, 0, 60000) == b"OK"
    fail_over(nodes, replica)
    assert ask(replica, "GET", key_in(1)) == b"ASK 1 127.0.0.1:%d" % other.port
    assert ask(replica, "GET", key_in(0)) == b"value"
    with replica.client() as client:
        assert client.pipeline([("ASKING",), ("GET", tag)]) == [b"OK", b"moves"]


def test_setslot_fails_on_a_slow_replica_only_with_a_timeout(clusters):
    primary, other, replica = with_replica(clusters, "s", "s")
    migrating = ("CLUSTER", "SETSLOT", 1, "MIGRATING", node_id(other))
    for options, error in ((["TIMEOUT"], b"ERR Missing timeout value"), (["TIMEOUT", -1], b"ERR timeout is negative"),
                           (["TIMEOUT", "x"], b"ERR timeout is not an integer or out of range")):
        assert ask(primary, *migrating, *options) == error
    with replica.suspended(), primary.client() as client:
        assert client.call(*migrating, "TIMEOUT", 50) == b"NOREPLICAS Not enough good replicas to write."
        assert not open_slots(primary)
        assert client.call(*migrating) == b"OK" and open_slots(primary)
        assert client.transaction([("CLUSTER", "SETSLOT", 1, "STABLE")]) == [b"OK"]
    assert ask(primary, "CLUSTER", "SETSLOT", 2, "NODE", node_id(other), "TIMEOUT", 0) == b"OK"
    assert not open_slots(replica)


def scan(follower, *options, cursor=b"0", calls=10_000):
    """The keys that so many calls return, and the last cursor."""
    keys = []
    for _ in range(calls):
        cursor, found = follower.call(cursor, "CLUSTERSCAN", cursor, *options)
        keys += [key.decode() for key in found]
        if cursor == b"0":
            break
    return keys, cursor


@pytest.mark.shards(1, 4)
def test_clusterscan_returns_every_key_of_a_mixed_cluster_once(clusters):
    nodes = join([clusters.node(kind) for kind in "svs"], [(0, 5000, 9000, 9999), (5001, 8999), (10000, 16383)])
    follower = filled(nodes, 300)
    tagged = [f"{{b}}{number}" for number in range(200)]
    for key in tagged:
        follower.write(key, "value")
    for options in ((), ("COUNT", 1), ("COUNT", 1000), ("TYPE", "string")):
        keys, cursor = scan(follower, *options)
        assert cursor == b"0" and sorted(keys) == sorted(follower.wrote), options
    assert sorted(scan(follower, "SLOT", 3300)[0]) == sorted(scan(follower, "MATCH", "{b}*")[0]) == sorted(tagged)
    assert sorted(scan(follower, "MATCH", "key:2?")[0]) == [f"key:{number}" for number in range(20, 30)]
    assert scan(follower, "TYPE", "list") == ([], b"0")
    for request, error in ((("0-{b}-x",), b"ERR Invalid cursor"), (("0-{b}-0", "SLOT", 1), b"ERR Cursor slot mismatch with SLOT argument"),
                           (("0-{b}-0", "SLOT", 16384), b"ERR Invalid or out of range slot"), (("0-{b}-0", "x"), b"ERR syntax error")):
        assert ask(nodes[0], "CLUSTERSCAN", *request) == error
    assert ask(nodes[0], "EVAL", "return #redis.call('CLUSTERSCAN', '0-{b}-0', 'SLOT', 3300, 'COUNT', 999)[2]", 0) == 200


def test_a_clusterscan_cursor_survives_a_failover(clusters):
    nodes = with_replica(clusters, "s", "s")
    follower = Follower(nodes)
    for number in range(300):
        follower.write(f"{{b}}{number}", "value")
    before, cursor = scan(follower, "SLOT", 3300, calls=10)
    assert 0 < len(before) < 300
    fail_over(nodes, nodes[2])
    assert set(before + scan(follower, "SLOT", 3300, cursor=cursor)[0]) == set(follower.wrote)
