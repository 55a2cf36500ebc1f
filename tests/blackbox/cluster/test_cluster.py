"""A cluster forms, redirects clients, moves slots under load, survives kills and restarts, and mixes with Redis.

Clusters are made by an unmodified redis-cli. Keys are written by a client that follows redirections and remembers what it wrote.
"""

import time
from pathlib import Path

import pytest
import support
from cluster_kit import (
    Follower, ask, detect_failures, fail_over, filled, flags, gossip_quickly, has_data, is_ok, is_primary, key_in, kill,
    know_each_other, knows_replicas, lines, move_under_load, node_id, ready, replica_of, up_to_date,
)
from support import ErrorReply, readable, wait_until

pytestmark = pytest.mark.shards(4, soak=(1, 2))


def test_a_cluster_forms_and_sends_clients_where_keys_are(clusters):
    nodes = clusters.cluster("sss")
    answers = {ask(node, "SET", "foo", "1") for node in nodes}
    moved = {answer for answer in answers if answer.startswith(b"MOVED 12182 127.0.0.1:")}
    assert b"OK" in answers and len(moved) == 1, f"{answers}"
    owner = next(node for node in nodes if ask(node, "GET", "foo") == b"1")
    assert ask(owner, "MGET", "foo", "bar") == ErrorReply(b"CROSSSLOT Keys in request don't hash to the same slot")
    assert ask(owner, "SELECT", "1") == ErrorReply(b"ERR SELECT is not allowed in cluster mode")
    other = next(node for node in nodes if node is not owner)
    with other.client() as client:
        client.call("MULTI")
        assert client.call("GET", "foo").startswith(b"MOVED"), "a queued command is sent away"
        assert client.call("EXEC").startswith(b"EXECABORT"), "and its transaction is over"
        assert client.call("EVAL", "return redis.call('get', KEYS[1])", "1", "foo").startswith(b"MOVED"), "scripts too"
    filled(nodes, 300).check()


def test_slots_move_under_load_and_nothing_is_lost(clusters, size):
    nodes = clusters.cluster("sss")
    move_under_load(nodes, size(8, 100))


def test_a_replica_takes_over_when_its_primary_is_killed(clusters):
    nodes = clusters.cluster("ssssss", replicas=1)
    ready(nodes, 3)
    follower = filled(nodes, 200)
    victim, rest = nodes[0], nodes[1:]
    successor = replica_of(nodes, victim)
    up_to_date(victim)  # replication is not waited for by SET
    kill(victim)
    detect_failures(rest, successor)
    wait_until(lambda: is_primary(successor), 20, "a replica in its place")
    assert sum(is_primary(node) for node in rest) == 3
    wait_until(lambda: all(is_ok(node) for node in rest), 20, "a cluster that works")
    follower.ports = [node.port for node in rest]
    follower.check()


def test_a_replica_without_its_primarys_data_leaves_the_place_to_it(clusters):
    nodes = clusters.cluster("sss", extra=("--appendonly", "yes"))
    primary, replica = nodes[0], clusters.node()
    follower = Follower([primary])
    for slot in range(30):
        follower.write(key_in(slot), "there")
    gossip_quickly([*nodes, replica])
    ask(replica, "CLUSTER", "MEET", "127.0.0.1", primary.port)
    wait_until(lambda: know_each_other([*nodes, replica]), 10, "a node more")
    name = node_id(primary)
    ask(primary, "CONFIG", "SET", "cluster-bus-port-protected-mode", "no", "requirepass", "secret")  # which the replica does not know
    wait_until(lambda: ask(replica, "CLUSTER", "REPLICATE", name) == b"OK", 10,
               "the replica to know its primary")
    wait_until(lambda: knows_replicas(nodes[1:], 1), 10, "the others to know the replica")
    timeout_ms = 1000
    # First it has never had them; then it has them, but has just started and cannot know how old they are.
    for starts in (False, True):
        kill(primary)
        if starts:
            kill(replica)
            replica.start()
        detect_failures([*nodes[1:], replica], replica, timeout_ms)
        wait_until(lambda: "fail" in flags(replica, name).split(","), 20, "the primary to be missed")
        time.sleep(2 * timeout_ms / 1000)  # an election would start within a second
        assert not is_primary(replica), "it waits for its primary"
        # Once it has the data it may replace a primary that is still marked as failed. Its restart resets this.
        assert ask(replica, "CONFIG", "SET", "cluster-replica-no-failover", "yes") == b"OK"
        primary.start()  # without the password
        wait_until(lambda: is_ok(primary) and has_data(replica), 20, "both to be there again")
        wait_until(lambda: all("fail" not in flags(node, name) for node in [*nodes[1:], replica]), 20, "the primary to be seen again")
        assert is_primary(primary)
        follower.check()


def test_a_manual_failover_loses_nothing(clusters):
    nodes = clusters.cluster("sss")
    replica = clusters.add_replica(nodes, nodes[0])
    follower = filled(nodes, 200)
    fail_over([*nodes, replica], replica)
    follower.check()


def test_a_node_remembers_its_cluster_over_a_restart(clusters):
    nodes = clusters.cluster("sss")
    node = nodes[0]
    before = ask(node, "CLUSTER", "MYID")
    kill(node)
    node.start()
    assert ask(node, "CLUSTER", "MYID") == before
    wait_until(lambda: all(is_ok(node) for node in nodes), 20, "a cluster that works")


def test_messages_reach_subscribers_of_other_nodes(clusters):
    nodes = clusters.cluster("sss")
    wait_until(lambda: know_each_other(nodes), 10, "all links")
    with nodes[1].client() as subscriber:
        subscriber.call("SUBSCRIBE", "news")
        assert ask(nodes[0], "PUBLISH", "news", "hello") == 0
        assert subscriber.read()[0].value() == [b"message", b"news", b"hello"]


def test_a_message_for_other_nodes_waits_until_its_writes_are_on_disk(clusters):
    nodes = clusters.cluster("sss", extra=["--appendonly", "yes", "--appendfsync", "always", "--enable-debug-command", "yes"])
    wait_until(lambda: know_each_other(nodes), 10, "all links")
    with nodes[0].client() as publisher, nodes[1].client() as subscriber:
        subscriber.must("SUBSCRIBE", "news")
        publisher.must("DEBUG", "AOF-FLUSH-SLEEP", 100_000)
        script = "redis.call('SET', KEYS[1], ARGV[1]) redis.call('PUBLISH', 'news', ARGV[1])"
        for slot in range(8):
            key, value = key_in(slot), b"value:%d" % slot
            transaction = [("MULTI",), ("SET", key, value), ("PUBLISH", "news", value), ("EXEC",)]
            requests = transaction if slot < 4 else [("EVAL", script, 1, key, value)]
            publisher.send_raw(b"".join(support.encode(*request) for request in requests))
            assert subscriber.read()[0].value() == [b"message", b"news", value]
            assert any(value in log.read_bytes() for log in Path(nodes[0].dir).rglob("*.aof*")), requests
            for _ in requests:
                publisher.read()


def test_ours_and_redis_are_one_cluster(clusters, size):
    nodes = clusters.cluster("srs")
    filled(nodes, 300).check()
    move_under_load(nodes, size(8, 100))


def owner_of(nodes, key):
    return next(node for node in nodes if not isinstance(ask(node, "EXISTS", key), ErrorReply))


def blocks(node, count):
    return f"blocked_clients:{count}\r\n".encode() in ask(node, "INFO", "clients")


def test_who_waits_for_a_slot_is_sent_away_when_it_goes(clusters):
    nodes = clusters.cluster("sss")
    source = owner_of(nodes, "foo")
    target = next(node for node in nodes if node is not source)
    with source.client() as blocked, source.client() as subscriber, source.client() as stays:
        blocked.send("BLPOP", "foo", "0")
        assert subscriber.call("SSUBSCRIBE", "foo") == [b"ssubscribe", b"foo", 1]
        assert stays.call("SUBSCRIBE", "foo") == [b"subscribe", b"foo", 1]
        wait_until(lambda: blocks(source, 1), 5, "a client that waits")
        assert ask(target, "CLUSTER", "SETSLOT", 12182, "IMPORTING", node_id(source)) == b"OK"
        assert ask(source, "CLUSTER", "SETSLOT", 12182, "MIGRATING", node_id(target)) == b"OK"
        for node in (target, source):
            assert ask(node, "CLUSTER", "SETSLOT", 12182, "NODE", node_id(target)) == b"OK"
        assert blocked.read()[0].value() == ErrorReply(f"MOVED 12182 127.0.0.1:{target.port}".encode())
        assert subscriber.read()[0].value() == [b"sunsubscribe", b"foo", 0]
        assert subscriber.call("PING") == b"PONG"
        assert ask(source, "PUBLISH", "foo", "still here") == 1
        assert stays.read()[0].value() == [b"message", b"foo", b"still here"]
        wait_until(lambda: blocks(source, 0), 5, "nobody to wait")


def test_replicas_serve_reads_to_who_asks_for_them(clusters):
    nodes = clusters.cluster("sss")
    primary = owner_of(nodes, "foo")
    replica = clusters.add_replica(nodes, primary)
    wait_until(lambda: is_ok(replica), 10, "the replica to serve")
    assert ask(primary, "SET", "foo", "1") == b"OK"
    moved = ErrorReply(f"MOVED 12182 127.0.0.1:{primary.port}".encode())
    with replica.client() as client:
        assert client.call("GET", "foo") == moved
        assert client.call("READONLY") == b"OK"
        wait_until(lambda: client.call("GET", "foo") == b"1", 10, "the key")
        assert client.call("SET", "foo", "2") == moved
        assert client.transaction([("GET", "foo"), ("STRLEN", "foo")]) == [b"1", 1]
        assert client.pipeline([("MULTI",), ("GET", "foo"), ("SET", "foo", "2")])[2] == moved
        assert client.call("EXEC").startswith(b"EXECABORT"), "the transaction is over"
        assert client.call("EVAL_RO", "return redis.call('get', KEYS[1])", 1, "foo") == b"1"
        assert client.call("READWRITE") == b"OK"
        assert client.call("GET", "foo") == moved
        assert client.call("SSUBSCRIBE", "foo") == [b"ssubscribe", b"foo", 1]

        def arrives():
            """What is published while the primary's link to its replica is not there yet is lost, as in Redis."""
            assert ask(primary, "SPUBLISH", "foo", "hello") == 0
            return readable(client, 0.2)
        wait_until(arrives, 10, "a message")
        assert client.read()[0].value() == [b"smessage", b"foo", b"hello"]


def test_a_cluster_that_is_down_serves_what_it_is_told_to(clusters):
    nodes = clusters.cluster("sss")
    node = owner_of(nodes, "foo")
    assert ask(node, "SET", "foo", "1") == b"OK"
    assert ask(node, "CLUSTER", "DELSLOTS", 16383) == b"OK"  # its own: gossip would restore another node's slot
    down = ErrorReply(b"CLUSTERDOWN The cluster is down")
    with node.client() as client:
        wait_until(lambda: client.call("GET", "foo") == down, 5, "the cluster to be down")
        assert client.call("SPUBLISH", "foo", "x") == 0
        assert client.call("CONFIG", "SET", "cluster-allow-pubsubshard-when-down", "no") == b"OK"
        assert client.call("SPUBLISH", "foo", "x") == down
        assert client.call("CONFIG", "SET", "cluster-allow-reads-when-down", "yes") == b"OK"
        assert client.call("GET", "foo") == b"1"
        assert client.call("SET", "foo", "2") == ErrorReply(b"CLUSTERDOWN The cluster is down and only accepts read commands")
        assert client.call("CONFIG", "SET", "cluster-require-full-coverage", "no") == b"OK"
        wait_until(lambda: client.call("SET", "foo", "2") == b"OK", 10, "the cluster to be up")


def test_a_node_that_moves_to_another_port_is_found_there(clusters):
    nodes = clusters.cluster("srs")
    gossip_quickly(nodes)
    node, new = nodes[0], support.free_port()
    assert ask(node, "CONFIG", "SET", "port", new) == b"OK"
    node.port = new
    where = f"127.0.0.1:{new}@{new + 10000}"
    for other in nodes:
        wait_until(lambda: any(line[1].startswith(where) and line[7] == "connected" for line in lines(other)), 15, where)
    kill(nodes[1])
    nodes[1].start()  # its links to the others are all new
    wait_until(lambda: all(is_ok(one) for one in nodes), 20, "a cluster that works")


def test_a_name_that_would_break_the_file_of_nodes_is_refused(clusters):
    node = clusters.node()
    for name in ("two words", "a,b", "a=b", '"'):
        assert b"invalid character" in ask(node, "CONFIG", "SET", "cluster-announce-human-nodename", name), name
    assert ask(node, "CONFIG", "SET", "cluster-announce-human-nodename", "east-1") == b"OK"
