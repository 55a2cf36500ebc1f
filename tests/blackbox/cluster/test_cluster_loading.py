"""Role changes and lost slots that a node learns of while it is loading data take effect after the load.

`key-load-delay` and costly commands make small files load long enough for the cluster bus to deliver the news.
"""

from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from cluster_kit import (
    DEBUG, ask, field, gossip_quickly, has_data, is_ok, is_primary, key_in, kill, know_each_other, lines, log_of, node_id, primary_of,
    up_to_date,
)
from support import wait_until

pytestmark = pytest.mark.shards(2, soak=(1, 4))

KEYS = [f"{{{key_in(0)}}}{number}" for number in range(100)]
SLOW_LOAD = ("--key-load-delay", "20000")


def replica_group(clusters, replicas, extra=()):
    """A primary that owns all slots and has KEYS, and its replicas."""
    primary, *others = nodes = [clusters.node(extra=(*DEBUG, *extra)) for _ in range(1 + replicas)]
    gossip_quickly(nodes, 100)
    ask(primary, "CLUSTER", "ADDSLOTSRANGE", 0, 16383)
    for node in others:
        ask(node, "CLUSTER", "MEET", "127.0.0.1", primary.port)
    wait_until(lambda: know_each_other(nodes), 20, "the nodes to meet")
    for node in others:
        assert ask(node, "CLUSTER", "REPLICATE", node_id(primary)) == b"OK"
    wait_until(lambda: all(is_ok(node) and has_data(node) for node in nodes), 20, "a cluster that works")
    with primary.client() as client:
        client.must("MSET", *[word for key in KEYS for word in (key, "old")])
        assert client.call("WAIT", replicas, 20000) == replicas
    return nodes


def make_aof_slow_to_load(node):
    """The delay for keys applies to snapshots only."""
    big, copy = KEYS[0] + "big", KEYS[0] + "copy"
    with node.client() as client:
        client.must("SADD", big, "x", *range(5000))
        client.pipeline([("SUNIONSTORE", copy, big)] * 1000)
        client.must("DEL", big, copy)


def take_over_and_write(node):
    assert ask(node, "CLUSTER", "FAILOVER", "TAKEOVER") == b"OK"
    wait_until(lambda: ask(node, "MSET", KEYS[0], "new", KEYS[-1], "new", KEYS[0] + "added", "new") == b"OK", 20, "the new primary")
    assert ask(node, "DEL", *KEYS[1:-1]) == len(KEYS) - 2


def wait_until_follows(node, primary):
    def follows():
        text = ask(node, "INFO", "replication")
        return b"master_link_status:up" in text and b"master_port:%d" % primary.port in text

    wait_until(follows, 30, "the node to follow the new primary")
    with primary.client() as client:
        client.must("SET", KEYS[0], "newest")
        assert client.call("WAIT", 1, 20000) >= 1
    assert primary_of(node) == node_id(primary)
    assert ask(node, "DEBUG", "DIGEST") == ask(primary, "DEBUG", "DIGEST")


def wait_until_rewritten(node):
    wait_until(lambda: field(node, "aof_rewrite_in_progress") + field(node, "aof_rewrite_scheduled") == 0, 20, "the AOF rewrite")


@pytest.mark.parametrize("appendonly", ["yes", "no"])
def test_a_failed_over_primary_syncs_after_it_has_loaded_its_files(clusters, appendonly):
    old, new = replica_group(clusters, 1, ("--appendonly", appendonly))
    if appendonly == "yes":
        make_aof_slow_to_load(old)
    else:
        ask(old, "SAVE")
    up_to_date(old)
    kill(old)
    take_over_and_write(new)
    synced, logged = ask(new, "DEBUG", "DIGEST"), len(log_of(old))
    old.command += SLOW_LOAD
    old.start()
    wait_until(lambda: not is_primary(old) and has_data(old), 30, "the old primary to follow")
    assert ask(old, "DEBUG", "DIGEST") == synced
    log = log_of(old)[logged:]
    assert -1 < log.find("DB loaded") < log.find("MASTER <-> REPLICA sync")

    wait_until_rewritten(old)
    assert ask(old, "DEBUG", *(["LOADAOF"] if appendonly == "yes" else ["RELOAD", "NOSAVE"])) == b"OK"
    assert ask(old, "DEBUG", "DIGEST") == synced, "its files have the new data too"
    wait_until_follows(old, new)


def test_a_replica_that_restarts_after_a_failover_loads_before_it_follows_the_new_primary(clusters):
    old, new, replica = replica_group(clusters, 2)
    ask(replica, "SAVE")
    kill(replica)
    kill(old)
    take_over_and_write(new)
    replica.command += SLOW_LOAD
    replica.start()
    wait_until_follows(replica, new)
    assert field(new, "sync_full") == 0, "the position in its snapshot allows a partial sync"


def test_a_primary_that_is_replaced_during_a_reload_ends_with_the_new_data(clusters):
    old, new = replica_group(clusters, 1)
    ask(old, "CONFIG", "SET", *(word.removeprefix("--") for word in SLOW_LOAD))
    with old.client() as reloader:
        reloader.send("DEBUG", "RELOAD")
        wait_until(lambda: "Done loading RDB" in log_of(old) or field(old, "loading", ("INFO", "persistence")), 20, "the reload")
        take_over_and_write(new)
        assert reloader.read()[1] == b"+OK\r\n"
    wait_until_follows(old, new)


def test_slots_that_a_node_loses_while_it_starts_are_emptied_and_not_imported(clusters):
    loser, winner = nodes = [clusters.node(extra=DEBUG) for _ in range(2)]
    for epoch, (node, slots) in enumerate(((loser, (0, 8000)), (winner, (8001, 16383))), 1):
        ask(node, "CLUSTER", "ADDSLOTSRANGE", *slots)
        ask(node, "CLUSTER", "SET-CONFIG-EPOCH", epoch)
    ask(loser, "CLUSTER", "MEET", "127.0.0.1", winner.port)
    wait_until(lambda: know_each_other(nodes) and all(map(is_ok, nodes)), 20, "a cluster that works")
    with loser.client() as client:
        # Deleting that many keys takes long enough for the search for slots with keys to find some.
        client.must("DEBUG", "POPULATE", 200_000, "{%s}" % key_in(0))
        client.must("SET", key_in(1), "stays")
        client.must("SAVE")
    kill(loser)
    assert ask(winner, "CLUSTER", "SETSLOT", 0, "NODE", node_id(winner)) == b"OK"
    loser.command += ("--key-load-delay", "-20")
    loser.start()
    wait_until(lambda: ask(loser, "DBSIZE") == 1 and is_ok(loser), 20, "the keys of the lost slot to be deleted")
    assert next(line[8:] for line in lines(loser) if "myself" in line[2]) == ["1-8000"]
    assert ask(loser, "GET", key_in(1)) == b"stays"


def test_a_replica_that_is_reset_under_load_keeps_no_keys(clusters):
    primary, replica = replica_group(clusters, 1)
    with primary.client() as writer, replica.client() as admin:
        for number in range(3000):
            writer.send("SET", key_in(number), "x" * 100)
        admin.must("CLUSTER", "RESET")
        wait_until(lambda: admin.call("ROLE")[0] == b"master", 20, "the reset")
        wait_until(lambda: admin.call("DBSIZE") == 0, 20, "an empty node")


def test_a_change_of_appendfsync_during_startup_reaches_the_manifest(clusters):
    node = clusters.single(extra=("--appendonly", "yes"))
    make_aof_slow_to_load(node)
    assert ask(node, "WAITAOF", 1, 0, 0)[0] == 1
    kill(node)
    with ThreadPoolExecutor(1) as pool:
        started = pool.submit(node.start)
        wait_until(lambda: log_of(node).count("Server initialized") == 2, 20, "the server to listen")
        assert ask(node, "CONFIG", "SET", "appendfsync", "always") == b"OK"
        started.result()
    manifests = Path(node.dir, "appendonlydir")
    wait_until(lambda: any("fsync journal" in path.read_text() for path in manifests.glob("*manifest")), 20, "the manifest")
