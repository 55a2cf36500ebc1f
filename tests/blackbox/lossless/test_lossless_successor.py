"""A replica that is being promoted holds requests, because its predecessor already redirects them to it."""

import contextlib

import pytest
from cluster_kit import address, ask, configure, key_in, stalled_file
from lossless_kit import lossless_cluster, primary_first, status, wait_for_reply, wait_until_in_sync
from support import readable, wait_until

pytestmark = pytest.mark.shards(1, 4)

KEY = key_in(7)


def group(clusters):
    """The primary, a replica that is not the Raft leader, and the other replica."""
    old, *replicas = primary_first(lossless_cluster(clusters, extra=("--cluster-node-timeout", "600000")))
    return old, *followers_first(replicas)


def followers_first(nodes):
    return sorted(nodes, key=lambda node: status(node)["role"] == "leader")


def redirection(node):
    return f"MOVED 7 {address(node)}".encode()


def test_a_successor_holds_requests_until_it_has_saved_its_promotion(clusters):
    old, new, _ = group(clusters)
    assert ask(old, "MSET", KEY, 1, f"{{{KEY}}}read", "value") == b"OK"
    with new.client() as writer, new.client() as reader, new.client() as transaction:
        assert writer.call("INCR", KEY) == redirection(old)
        with stalled_file(new, "nodes.conf.raft"):
            assert ask(new, "CLUSTER", "FAILOVER", "FORCE") == b"OK"
            wait_for_reply(old, ("GET", KEY), redirection(new))
            writer.send("INCR", KEY)
            reader.send("GET", f"{{{KEY}}}read")
            transaction.must("MULTI")
            transaction.send("INCR", f"{{{KEY}}}queued")
            assert not readable(writer, 0.2) and not readable(reader, 0) and not readable(transaction, 0)
        assert [client.read()[0].value() for client in (writer, reader, transaction)] == [2, b"value", b"QUEUED"]
        assert transaction.call("EXEC") == [1]


def test_held_requests_are_served_whichever_core_learns_of_the_promotion_first(clusters):
    old, new, other = group(clusters)
    keys = [key_in(slot) for slot in range(4) for _ in range(4)]
    for promotion in range(1, 9):
        with contextlib.ExitStack() as stack:
            clients = [stack.enter_context(new.client()) for _ in keys]
            with stalled_file(new, "nodes.conf.raft"):
                assert ask(new, "CLUSTER", "FAILOVER", "FORCE") == b"OK"
                wait_for_reply(old, ("GET", KEY), redirection(new))
                for client, key in zip(clients, keys, strict=True):
                    client.send("GET", key)
            assert [client.read()[0].value() for client in clients] == [None] * len(keys), promotion
        wait_until_in_sync([old, new, other])
        old, new, other = new, *followers_first([old, other])


def test_a_successor_with_a_stalled_disk_stops_holding_requests(clusters):
    old, new, _ = group(clusters)
    with new.client() as writer, stalled_file(new, "nodes.conf.raft"):
        assert ask(new, "CLUSTER", "FAILOVER", "FORCE") == b"OK"
        wait_for_reply(old, ("GET", KEY), redirection(new))
        writer.send("INCR", KEY)
        assert not readable(writer, 0.2)
        configure([new], "cluster-lossless-timeout", 400)
        configure([new], "cluster-node-timeout", 4000)
        wait_until(lambda: readable(writer, 0), 30, "the reply")
        assert writer.read()[0].value().startswith((b"MOVED", b"CLUSTERDOWN"))
