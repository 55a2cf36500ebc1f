"""Our nodes and Valkey's are one cluster, whoever is primary and whoever replica.

In the names of clusters `s` is one of ours and `v` one of Valkey's. Keys are written by a client that knows what it wrote.
"""

import socket
import struct
from pathlib import Path

import programs
import pytest
from cluster_kit import (
    DEBUG, Follower, address, agree, ask, cli, detect_failures, fail_over, fail_over_in_every_way, filled, first_slot,
    gossip_quickly, has_data, is_ok, is_primary, key_in, kill, killed_and_back, know_each_other, knows_replicas, lines,
    move_under_load, node_id, primary_of, ready, replica_of, up_to_date,
)
from support import ErrorReply, readable, wait_until


@pytest.fixture(params=["redis-cli", "valkey-cli"])
def tool(request):
    """Debian's redis-cli, or the valkey-cli beside valkey-server."""
    return programs.require(Path(programs.peer("v")).with_name("valkey-cli") if request.param == "valkey-cli" else request.param)


def test_each_tool_makes_checks_and_extends_a_mixed_cluster(clusters, tool, size):
    added = [clusters.node(kind) for kind in "sv"]  # started early: a primary serves nobody for its first two seconds
    gossip_quickly(added)
    nodes = clusters.cluster("svsvsv", replicas=1, program=tool)
    ready(nodes, 3)
    first = address(nodes[0])
    assert "[OK] All 16384 slots covered." in cli("--cluster", "check", first, program=tool), "check"
    follower = filled(nodes)
    for slot in [first_slot(node) + offset for node in nodes[:3] for offset in range(4)]:  # among those that move
        follower.write(key_in(slot), "moves")
    for more in added:
        cli("--cluster", "add-node", address(more), first, program=tool)
        nodes.append(more)
        wait_until(lambda: know_each_other(nodes) and agree(nodes), 15, "a node more")
        wait_until(lambda: is_ok(more), 15, "the new node to serve")
        cli("--cluster", "reshard", first, "--cluster-from", "all", "--cluster-to", node_id(more), "--cluster-slots", size(6, 60),
            "--cluster-pipeline", 50, "--cluster-yes", program=tool)
        wait_until(lambda: agree(nodes), 15, "everybody to agree")
    follower.check()


def test_slots_move_both_ways_under_load(clusters, tool, size):
    nodes = clusters.cluster("svssvv", replicas=1, program=tool)
    ready(nodes, 3)
    move_under_load(nodes, size(8, 150), tool)


def test_values_of_all_types_move_both_ways(clusters):
    nodes = clusters.cluster("svs", extra=DEBUG)
    ours, theirs = nodes[0], nodes[1]
    slot = first_slot(ours)
    tag = f"{{{key_in(slot)}}}"
    writes = [
        ("SET", "string", "x" * 1000), ("SET", "number", "12345"), ("SETRANGE", "long", "300000", "end"),
        ("HSET", "hash", *(word for at in range(20) for word in (f"f{at}", f"v{at}"))),
        ("HSET", "table", *(word for at in range(900) for word in (f"f{at}", f"v{at}"))),
        ("SADD", "ints", *map(str, range(100))), ("SADD", "words", *(f"m{at}" for at in range(20))),
        ("SADD", "set", *(f"m{at}" for at in range(900))),
        ("ZADD", "zset", *(word for at in range(20) for word in (str(at / 3), f"m{at}"))),
        ("ZADD", "ranks", *(word for at in range(900) for word in (str(at / 3), f"m{at}"))),
        ("RPUSH", "list", *(f"e{at}" for at in range(900))),
        ("XADD", "stream", "1-1", "a", "b"), ("XADD", "stream", "2-1", "c", "d"), ("XADD", "stream", "3-1", "e", "f"),
        ("XDEL", "stream", "2-1"), ("XGROUP", "CREATE", "stream", "group", "0"),
        ("XREADGROUP", "GROUP", "group", "one", "COUNT", "1", "STREAMS", "stream", ">"),
        ("PFADD", "hll", *(f"p{at}" for at in range(500))), ("SETEX", "fades", "5000", "x"),
    ]
    for word, *rest in writes:
        at = 2 if word == "XGROUP" else 6 if word == "XREADGROUP" else 0
        rest[at if word != "XGROUP" else 1] = tag + rest[at if word != "XGROUP" else 1]
        answer = ask(ours, word, *rest)
        assert not isinstance(answer, ErrorReply), f"{word}: {answer!r}"
    keys = sorted(ask(ours, "CLUSTER", "GETKEYSINSLOT", slot, 100))
    before = {key: ask(ours, "DEBUG", "DIGEST-VALUE", key) for key in keys}
    assert not any(isinstance(digest, ErrorReply) for digest in before.values())
    for source, target in ((ours, theirs), (theirs, ours)):
        assert ask(target, "CLUSTER", "SETSLOT", slot, "IMPORTING", node_id(source)) == b"OK"
        assert ask(source, "CLUSTER", "SETSLOT", slot, "MIGRATING", node_id(target)) == b"OK"
        assert ask(source, "MIGRATE", "127.0.0.1", target.port, "", 0, 60000, "KEYS", *keys) == b"OK"
        for node in (target, source, nodes[2]):
            assert ask(node, "CLUSTER", "SETSLOT", slot, "NODE", node_id(target)) == b"OK"
        assert sorted(ask(target, "CLUSTER", "GETKEYSINSLOT", slot, 100)) == keys
        assert ask(source, "CLUSTER", "COUNTKEYSINSLOT", slot) == 0
        assert {key: ask(target, "DEBUG", "DIGEST-VALUE", key) for key in keys} == before
        assert 4000 < ask(target, "TTL", tag + "fades") <= 5000, "a time to live"
        assert ask(target, "XPENDING", tag + "stream", "group") == [1, b"1-1", b"1-1", [[b"one", b"1"]]]
        wait_until(lambda: agree(nodes), 15, "everybody to know the new epoch")


def test_messages_reach_subscribers_of_the_other_kind(clusters):
    nodes = clusters.cluster("svsvsv", replicas=1)
    ready(nodes, 3)
    for here in nodes:
        there = [node for node in nodes if node.kind != here.kind]
        if here.kind != nodes[0].kind:  # Valkey may omit its name on a link that the receiver has not yet associated with it
            wait_until(lambda: all(len(ask(node, "CLUSTER", "LINKS")) == 10 for node in there), 15, "links in both directions")
        news = b"news:%d" % here.port  # the previous node's messages may still be under way
        clients = [node.client() for node in there]
        try:
            for client in clients:
                assert client.call("SUBSCRIBE", news) == [b"subscribe", news, 1]
            for text in ("short", "x" * 100_000):
                ask(here, "PUBLISH", news, text)
                for client in clients:
                    assert client.read()[0].value() == [b"message", news, text.encode()]
        finally:
            for client in clients:
                client.close()
    for primary in [node for node in nodes if is_primary(node)]:
        for replica in [node for node in nodes if not is_primary(node) and primary_of(node) == node_id(primary)]:
            channel = key_in(first_slot(primary))
            with replica.client() as client:
                assert client.call("SSUBSCRIBE", channel) == [b"ssubscribe", channel.encode(), 1]
                # Valkey sends these by shard id, which it may learn later than the role.
                wait_until(lambda: ask(primary, "SPUBLISH", channel, "hello") == 0 and readable(client, 0.2), 10, "a message")
                assert client.read()[0].value() == [b"smessage", channel.encode(), b"hello"]


def test_names_and_replica_groups_are_told_to_all(clusters):
    nodes = clusters.cluster("svsvsv", replicas=1)
    ready(nodes, 3)
    for number, node in enumerate(nodes):
        assert ask(node, "CONFIG", "SET", "cluster-announce-hostname", f"host{number}.example") == b"OK"
        assert ask(node, "CONFIG", "SET", "cluster-announce-human-nodename", f"node{number}") == b"OK"
    names = [node_id(node) for node in nodes]
    for node in nodes:
        for number, name in enumerate(names):
            told = lambda: any(line[0] == name and f",host{number}.example" in line[1] for line in lines(node))
            wait_until(told, 15, "all names")

    def groups(node):
        """Names of nodes, by replica group."""
        shards = ask(node, "CLUSTER", "SHARDS")
        return sorted(sorted(one[one.index(b"id") + 1] for one in shard[shard.index(b"nodes") + 1]) for shard in shards)

    wait_until(lambda: all(groups(node) == groups(nodes[0]) for node in nodes), 15, "all to see the same groups")
    assert [len(group) for group in groups(nodes[0])] == [2, 2, 2]
    assert len({ask(node, "CLUSTER", "MYSHARDID") for node in nodes}) == 3


def test_failovers_by_hand_go_both_ways_and_lose_nothing(clusters):
    fail_over_in_every_way(clusters.cluster("sssvvv", replicas=1))


def test_a_killed_primary_of_ours_is_replaced_by_theirs_and_comes_back(clusters):
    killed_and_back(clusters.cluster("sssvvv", replicas=1), lambda node: node.kind == "s")


def test_a_killed_primary_of_theirs_is_replaced_by_ours_and_comes_back(clusters):
    killed_and_back(clusters.cluster("vvvsss", replicas=1), lambda node: node.kind == "v")


@pytest.mark.parametrize(("source_kind", "replica_kind"), ["ss", "sv", "vs"])
def test_a_slot_under_way_survives_a_failover_of_either_side(clusters, source_kind, replica_kind):
    """All replicas are of one kind, because redis-cli assigns them at random."""
    nodes = clusters.cluster("vsv" + 3 * replica_kind, replicas=1)
    ready(nodes, 3)
    first = next(node for node in nodes if is_primary(node) and node.kind == source_kind)
    second = next(node for node in nodes if is_primary(node) and node.kind != source_kind)
    slot = first_slot(first)
    tag = f"{{{key_in(slot)}}}"
    for number in range(50):
        assert ask(first, "SET", f"{tag}{number}", number) == b"OK"
    up_to_date(first)
    assert ask(second, "CLUSTER", "SETSLOT", slot, "IMPORTING", node_id(first)) == b"OK"
    assert ask(first, "CLUSTER", "SETSLOT", slot, "MIGRATING", node_id(second)) == b"OK"
    keys = ask(first, "CLUSTER", "GETKEYSINSLOT", slot, 20)
    assert ask(first, "MIGRATE", "127.0.0.1", second.port, "", 0, 60000, "KEYS", *keys) == b"OK"
    up_to_date(first)
    up_to_date(second)
    for old in (first, second):
        fail_over(nodes, replica_of(nodes, old))
        wait_until(lambda: knows_replicas(nodes, 3), 15, "everybody to know")
    cli("--cluster", "fix", address(nodes[0]))
    follower = Follower(nodes)
    follower.wrote = {f"{tag}{number}": str(number) for number in range(50)}
    follower.check()
    for node in (first, second):
        fail_over(nodes, node)
        wait_until(lambda: knows_replicas(nodes, 3), 15, "everybody to know")
    wait_until(lambda: agree(nodes), 15, "everybody to agree")
    cli("--cluster", "check", address(nodes[0]))
    follower.check()


def test_a_forgotten_node_is_forgotten_by_all(clusters):
    nodes = clusters.cluster("svs")
    for teller in nodes[:2]:
        more = clusters.node("v")
        cli("--cluster", "add-node", address(more), address(nodes[0]))
        wait_until(lambda: know_each_other([*nodes, more]), 15, "a node more")
        name = node_id(more)
        kill(more)
        assert ask(teller, "CLUSTER", "FORGET", name) == b"OK"
        wait_until(lambda: all(name not in str(lines(node)) for node in nodes), 20, "all to forget it")


def moved_to_orphan(clusters, home_kind):
    nodes = clusters.cluster("svsvsv", replicas=1)
    ready(nodes, 3)
    primaries = [node for node in nodes if is_primary(node)]
    home = next(node for node in primaries if node.kind == home_kind)
    orphan = next(node for node in primaries if node.kind != home_kind)
    spare = clusters.node(orphan.kind)
    gossip_quickly([spare])
    cli("--cluster", "add-node", address(spare), address(nodes[0]), "--cluster-slave", "--cluster-master-id", node_id(home))
    nodes.append(spare)
    ready(nodes, 4)
    victim, name = replica_of(nodes, orphan), node_id(orphan)
    kill(victim)
    detect_failures([node for node in nodes if node is not victim])
    followers = [node for node in nodes if node is not victim and not is_primary(node)]
    wait_until(lambda: any(primary_of(node) == name for node in followers), 60, "a replica to move")
    wait_until(lambda: all(has_data(node) for node in followers), 30, "replicas with their data")


def test_a_replica_moves_from_ours_to_theirs_that_has_none(clusters):
    moved_to_orphan(clusters, "s")


def test_a_replica_moves_from_theirs_to_ours_that_has_none(clusters):
    moved_to_orphan(clusters, "v")


@pytest.mark.shards(2)
def test_the_bus_messages_of_valkey_9_2_do_no_harm(clusters):
    """Sends a refused vote and a PING with a replica priority, in the name of a Valkey node. No 9.2 is among the peers."""
    header_bytes, flags_offset, ping, pong, vote_refusal, reads_refusals, primary = 2256, 2250, 0, 1, 11, 1 << 14, 1
    nodes = clusters.cluster("svs")
    ours, theirs = nodes[:2]

    def packet(kind, body, extensions=0):
        header = bytearray(header_bytes)
        struct.pack_into(">4sIHHH", header, 0, b"RCmb", header_bytes + len(body), 1, theirs.port, kind)
        struct.pack_into("40s", header, 40, node_id(theirs).encode())
        struct.pack_into(">H", header, 2214, extensions)
        struct.pack_into(">HHBB", header, flags_offset - 2, bus_port(theirs), primary | reads_refusals, 0, 4)
        return bytes(header) + body

    refusal = packet(vote_refusal, struct.pack(">QB7x", 1, 3))
    ping_with_priority = packet(ping, struct.pack(">IHxxI4x", 16, 9, 100), extensions=1)
    # A node keeps one inbound link from each peer. If the Valkey node ran, it could reconnect and displace the test's link.
    with theirs.suspended(), socket.create_connection(("127.0.0.1", bus_port(ours)), timeout=30) as link:
        link.sendall(refusal)
        link.sendall(ping_with_priority)
        answer = link.makefile("rb").read(header_bytes)
    assert struct.unpack_from(">H", answer, 12) == (pong,), "the link stays open"
    assert not struct.unpack_from(">H", answer, flags_offset)[0] & reads_refusals, "a node must not ask for messages that it ignores"
    wait_until(lambda: agree(nodes) and all(map(is_ok, nodes)), 15, "a cluster that works")
    filled(nodes).check()


def bus_port(node):
    own = next(line for line in lines(node) if "myself" in line[2])
    return int(own[1].split("@")[1].split(",")[0])
