"""Client-side caches are invalidated when keys change wholesale, or without a command that names them."""

import pytest
from cluster_kit import ask, node_id
from migration_kit import REDIS, STAYING, form, key, migrate
from support import wait_until

pytestmark = pytest.mark.shards(1, 4)

DEBUG = ("--enable-debug-command", "yes")
EVERYTHING = [b"invalidate", None]
SWAP = ("SWAPDB", 0, 1)


def tracking(node, *options, keys=("k",)):
    client = node.client(resp=3)
    client.must("CLIENT", "TRACKING", "ON", *options)
    client.pipeline([("GET", name) for name in keys])
    return client


def next_push(client):
    return client.read()[0].value()


@pytest.mark.parametrize("requests", [
    [SWAP], [("MULTI",), SWAP, ("EXEC",)], [("EVAL", "return redis.call('SWAPDB', 0, 1)", 0)],
    [("DEBUG", "RELOAD", "NOSAVE")], [("DEBUG", "RELOAD", "NOSAVE", "NOFLUSH", "MERGE")], [("DEBUG", "LOADAOF")],
], ids=lambda requests: " ".join(map(str, requests[0])))
def test_replacing_a_database_invalidates_everything_once(servers, requests):
    server = servers.slotwise(*DEBUG, "--appendonly", "yes").start()
    with server.client() as client, server.client() as receiver, server.client() as redirected:
        client.pipeline([("SET", "k", "old"), ("SAVE",)])
        receiver_id = receiver.must("CLIENT", "ID")
        receiver.must("SUBSCRIBE", "__redis__:invalidate")
        redirected.pipeline([("CLIENT", "TRACKING", "ON", "REDIRECT", receiver_id), ("GET", "k")])
        with tracking(server) as reader, tracking(server, "BCAST", "PREFIX", "k") as broadcast:
            client.pipeline(requests)
            for tracker in (reader, broadcast):
                assert next_push(tracker) == EVERYTHING
                assert tracker.call("PING") == b"PONG"
            assert next_push(receiver) == [b"message", b"__redis__:invalidate", None]


def test_swapping_a_database_with_itself_invalidates_nothing(server):
    with tracking(server) as reader:
        assert ask(server, "SWAPDB", 0, 0) == b"OK"
        assert reader.call("PING") == b"PONG"


def test_a_replica_invalidates_at_a_full_sync_and_a_swap(servers):
    primary = servers.slotwise("--repl-diskless-sync-delay", "0").start()
    replica = servers.slotwise().start()
    with tracking(replica) as reader:
        ask(replica, "REPLICAOF", "127.0.0.1", primary.port)
        assert next_push(reader) == EVERYTHING
    wait_until(lambda: b"master_link_status:up" in ask(replica, "INFO", "replication"), 20, "the full sync")
    with tracking(replica) as reader:
        ask(primary, *SWAP)
        assert next_push(reader) == EVERYTHING


@pytest.mark.parametrize("write", [("MOVE", "k", 0), ("COPY", "k", "k", "DB", 0), ("COPY", "k", "other", "DB", 0), ("RENAME", "k", "other")])
def test_a_key_that_arrives_from_elsewhere_is_invalidated(server, client, write):
    client.pipeline([("SELECT", 1), ("SET", "k", 1)])
    name = "other" if "other" in write else "k"
    with tracking(server, keys=[name]) as reader:
        client.must(*write)
        assert next_push(reader) == [b"invalidate", [name.encode()]]


def test_debug_populate_invalidates_the_keys_that_it_creates(servers):
    server = servers.slotwise(*DEBUG).start()
    with tracking(server, keys=["key:0"]) as reader:
        assert ask(server, "DEBUG", "POPULATE", 1) == b"OK"
        assert next_push(reader) == [b"invalidate", [b"key:0"]]


@pytest.mark.parametrize("how", ["atomic", "key by key"])
def test_missing_keys_are_invalidated_when_their_slot_leaves(clusters, how):
    """Another node can create them afterwards. There are more keys than one step of the sweep visits."""
    source, target = form(clusters, "ss")
    leaving = {key(0, number) for number in range(5000)}
    with tracking(source, keys=[key(STAYING)]) as reader:
        for first in range(0, len(leaving), 500):
            reader.pipeline([("GET", key(0, number)) for number in range(first, first + 500)])
        if how == "atomic":
            migrate(REDIS, source, target)
        else:
            ask(target, "CLUSTER", "SETSLOT", 0, "IMPORTING", node_id(source))
            ask(source, "CLUSTER", "SETSLOT", 0, "MIGRATING", node_id(target))
        assert {next_push(reader)[1][0].decode() for _ in leaving} == leaving
        assert reader.call("PING") == b"PONG", "the key of a slot that stays is still tracked"


def test_a_replica_that_is_reset_invalidates_everything(clusters):
    _, replica = form(clusters, "s", replicas=[("s", 0)])
    with tracking(replica, keys=[]) as reader:
        assert ask(replica, "CLUSTER", "RESET") == b"OK"
        assert next_push(reader) == EVERYTHING
