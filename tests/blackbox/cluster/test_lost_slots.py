"""What blocked clients and sharded subscribers get when their node stops serving their slot."""

import pytest
from cluster_kit import ask, configure, fail_over, field, kill, node_id, primary_of
from migration_kit import REDIS, VALKEY, form, key, migrate
from support import ErrorReply, wait_until

pytestmark = pytest.mark.shards(4, soak=(1,))

SLOT = 1
STREAM, SECOND, CHANNEL = (key(SLOT, name).encode() for name in ("stream", "second", "channel"))
GROUP_READ = ("XREADGROUP", "GROUP", "group", "one", "BLOCK", 0, "STREAMS", STREAM, ">")
READ = ("XREAD", "BLOCK", 0, "STREAMS", STREAM, "$")
POPS = [
    ("BLPOP", key(SLOT), 0), ("BRPOP", key(SLOT), 0), ("BLMOVE", key(SLOT), key(SLOT, "to"), "LEFT", "LEFT", 0),
    ("BRPOPLPUSH", key(SLOT), key(SLOT, "to"), 0), ("BLMPOP", 0, 1, key(SLOT), "LEFT"),
    ("BZPOPMIN", key(SLOT), 0), ("BZPOPMAX", key(SLOT), 0), ("BZMPOP", 0, 1, key(SLOT), "MIN"),
]
ENDED = [b"sunsubscribe", CHANNEL, 0]
NOT_SERVED = b"CLUSTERDOWN"


def reply_of(client):
    return client.read()[0].value()


def redirect(word, node):
    return ErrorReply(f"{word} {SLOT} 127.0.0.1:{node.port}".encode())


def block(node, commands, first=None):
    """One blocked client for each command. Each sends `first` before it."""
    clients, before = [node.client() for _ in commands], field(node, "blocked_clients")
    for client, command in zip(clients, commands):
        if first:
            client.must(first)
        client.send(*command)
    wait_until(lambda: field(node, "blocked_clients") == before + len(commands), 10, "the clients to block")
    return clients


def subscribe(node, first=None):
    client = node.client()
    if first:
        client.must(first)
    assert client.call("SSUBSCRIBE", CHANNEL) == [b"ssubscribe", CHANNEL, 1]
    return client


def open_slot(source, target):
    assert ask(target, "CLUSTER", "SETSLOT", SLOT, "IMPORTING", node_id(source)) == b"OK"
    assert ask(source, "CLUSTER", "SETSLOT", SLOT, "MIGRATING", node_id(target)) == b"OK"


def assign_slot(owner, *nodes):
    for node in nodes:
        assert ask(node, "CLUSTER", "SETSLOT", SLOT, "NODE", node_id(owner)) == b"OK"


@pytest.mark.parametrize("kind", ["s", "r8"])
def test_a_request_that_wakes_during_a_migration_is_routed_again(clusters, kind):
    source, target = form(clusters, [kind] * 2)
    for stream in (STREAM, SECOND):
        ask(source, "XGROUP", "CREATE", stream, "group", "$", "MKSTREAM")
    both = [(*GROUP_READ[:-1], SECOND, ">", ">"), (*READ[:-1], SECOND, "$", "$")]
    moved, staying, group_of_both, of_both, *others = block(source, [GROUP_READ, (*GROUP_READ[:-2], SECOND, ">"), *both, READ, *POPS])
    open_slot(source, target)
    assert ask(source, "MIGRATE", "127.0.0.1", target.port, STREAM, 0, 60000) == b"OK"
    assert reply_of(moved) == redirect("ASK", target)
    assert reply_of(group_of_both).startswith(b"TRYAGAIN")
    ask(source, "XADD", SECOND, "1-1", "field", "value")
    assert reply_of(staying) == [[SECOND, [[b"1-1", [b"field", b"value"]]]]]
    assert reply_of(of_both).startswith(b"TRYAGAIN")

    (asking,) = block(target, [GROUP_READ], "ASKING")
    with target.client() as client:
        client.pipeline([("ASKING",), ("XADD", STREAM, "1-1", "field", "value")])
    assert reply_of(asking) == [[STREAM, [[b"1-1", [b"field", b"value"]]]]]

    assert ask(source, "MIGRATE", "127.0.0.1", target.port, SECOND, 0, 60000) == b"OK"
    assign_slot(target, target, source)
    assert {reply_of(client) for client in others} == {redirect("MOVED", target)}


@pytest.mark.parametrize("way", [REDIS, VALKEY, "gossip", "delslots"])
def test_clients_of_a_primary_and_its_replica_are_sent_away_with_the_slot(clusters, way):
    source, target, replica = form(clusters, "ss", replicas=[("s", 0)])
    ask(source, "XGROUP", "CREATE", STREAM, "group", "$", "MKSTREAM")
    blocked, subscribers = block(source, [GROUP_READ, READ, *POPS]), [subscribe(source)]
    if way == "delslots":
        assert ask(source, "CLUSTER", "DELSLOTS", SLOT) == b"OK"
        assert all(reply_of(client).startswith(NOT_SERVED) for client in blocked)
    else:
        blocked += block(replica, [READ], "READONLY")
        subscribers.append(subscribe(replica))
        if way == "gossip":
            assert ask(target, "CLUSTER", "SETSLOT", SLOT, "IMPORTING", node_id(source)) == b"OK"
            assign_slot(target, target)
        else:
            migrate(way, source, target)
        assert {reply_of(client) for client in blocked} == {redirect("MOVED", target)}
    assert all(reply_of(client) == ENDED for client in subscribers)


@pytest.mark.parametrize("change", ["FLUSHSLOTS", "RESET"])
def test_a_primary_that_gives_up_all_slots_sends_its_clients_away(clusters, change):
    (node,) = form(clusters, "s")
    blocked, subscriber = block(node, [READ, *POPS]), subscribe(node)
    assert ask(node, "CLUSTER", change) == b"OK"
    assert all(reply_of(client).startswith(NOT_SERVED) for client in blocked)
    assert reply_of(subscriber) == ENDED


def test_a_failover_redirects_blocked_clients_and_keeps_subscribers(clusters):
    nodes = form(clusters, "sss", replicas=[("s", 0)])
    primary, replica = nodes[0], nodes[3]
    ask(primary, "XGROUP", "CREATE", STREAM, "group", "$", "MKSTREAM")
    blocked, subscribers = block(primary, [GROUP_READ, READ, *POPS]), [subscribe(primary), subscribe(replica)]
    fail_over(nodes, replica)
    assert {reply_of(client) for client in blocked} == {redirect("MOVED", replica)}
    assert ask(replica, "SPUBLISH", CHANNEL, "text") == 1
    assert all(reply_of(client) == [b"smessage", CHANNEL, b"text"] for client in subscribers)


@pytest.mark.parametrize("change", ["REPLICATE", "RESET"])
def test_a_replica_that_leaves_its_primary_sends_its_clients_away(clusters, change):
    first, second, replica = form(clusters, "ss", replicas=[("s", 0)])
    (reader,), subscriber = block(replica, [READ], "READONLY"), subscribe(replica)
    assert ask(replica, "CLUSTER", change, *([node_id(second)] if change == "REPLICATE" else [])) == b"OK"
    assert reply_of(reader).startswith(redirect("MOVED", first) if change == "REPLICATE" else NOT_SERVED)
    assert reply_of(subscriber) == ENDED


@pytest.mark.shards(2)
def test_replica_migration_ends_subscriptions(clusters):
    nodes = form(clusters, "ss", ("--cluster-allow-replica-migration", "no"), replicas=[("s", 0), ("s", 0), ("s", 1)])
    first, second, *spare, leaving = nodes
    subscribers = {replica: subscribe(replica) for replica in spare}
    kill(leaving)
    configure(spare, "cluster-replica-no-failover", "yes")
    configure(spare, "cluster-allow-replica-migration", "yes")
    configure([first, second, *spare], "cluster-node-timeout", 2000)
    moved = wait_until(lambda: [replica for replica in spare if primary_of(replica) == node_id(second)], 30, "a replica to migrate")
    assert reply_of(subscribers[moved[0]]) == ENDED


def test_an_abandoned_import_sends_asking_clients_away(clusters):
    source, target = form(clusters, "ss")
    open_slot(source, target)
    (blocked,), subscriber = block(target, POPS[:1], "ASKING"), subscribe(target, "ASKING")
    assert ask(target, "CLUSTER", "SETSLOT", SLOT, "STABLE") == b"OK"
    assert reply_of(blocked) == redirect("MOVED", source)
    assert reply_of(subscriber) == ENDED


@pytest.mark.parametrize("order", [1, -1])
def test_a_subscription_ends_after_the_exec_in_which_its_slot_left(clusters, order):
    (node,) = form(clusters, "s")
    with node.client() as client:
        replies = client.transaction([("SSUBSCRIBE", CHANNEL), ("CLUSTER", "DELSLOTS", SLOT)][::order])
        assert replies == [[b"ssubscribe", CHANNEL, 1], b"OK"][::order]
        assert reply_of(client) == ENDED


def test_a_subscription_ends_after_the_script_that_its_client_was_running(clusters):
    source, target = form(clusters, "ss", ("--busy-reply-threshold", "10"))
    assert ask(target, "CLUSTER", "SETSLOT", SLOT, "IMPORTING", node_id(source)) == b"OK"
    with source.client(resp=3) as client:
        client.call("SSUBSCRIBE", CHANNEL)
        client.send("EVAL", "while true do end", 1, key(SLOT + 1))
        wait_until(lambda: ask(source, "PING") != b"PONG", 10, "the script to run")
        assign_slot(target, target)
        received = field(target, "cluster_stats_messages_pong_received", ("CLUSTER", "INFO"))
        wait_until(lambda: field(target, "cluster_stats_messages_pong_received", ("CLUSTER", "INFO")) > received + 1, 10, "gossip")
        assert ask(source, "SCRIPT", "KILL") == b"OK"
        assert ENDED in [reply_of(client), reply_of(client)]
