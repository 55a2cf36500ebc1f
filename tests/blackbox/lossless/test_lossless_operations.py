"""Operating a lossless cluster: slot migration, redis-cli, rolling restarts, switching the mode, and where it is refused."""

import os
import subprocess
from pathlib import Path

import migration_kit as migration
import pytest
import support
from cluster_kit import (
    DEBUG,
    address,
    agree,
    ask,
    cli,
    configure,
    fail_over,
    gossip_quickly,
    is_ok,
    key_in,
    kill,
    lines,
    log_of,
    node_id,
    ready,
    reshard,
    shut_down,
    stalled_file,
)
from history_kit import History
from lossless_kit import AOF, LOSSLESS, PATIENT, in_sync, join, lossless_cluster, primary_first, status, wait_for_reply, wait_until_in_sync
from support import ErrorReply, wait_until

pytestmark = pytest.mark.shards(2, soak=(1, 4))


def wait_for_mode(nodes, state):
    wait_until(lambda: all(status(node)["state"] == state for node in nodes), 20, f"lossless mode to be {state}")


def primaries(nodes):
    return [primary_first(nodes[group::2])[0] for group in range(2)]


def replace_primary(nodes, group):
    victim, successor = primary_first(nodes[group::2])
    kill(victim)
    primary_first([successor])
    victim.start()
    wait_until_in_sync(nodes)


def test_a_key_by_key_migration_survives_failovers_at_both_ends(clusters):
    nodes = lossless_cluster(clusters, 2, 1)
    source, target = primaries(nodes)
    data = migration.fill(source, 20, [0])
    with History(nodes) as history:
        assert ask(target, "CLUSTER", "SETSLOT", 0, "IMPORTING", node_id(source)) == b"OK"
        assert ask(source, "CLUSTER", "SETSLOT", 0, "MIGRATING", node_id(target)) == b"OK"
        assert ask(source, "MIGRATE", "127.0.0.1", target.port, "", 0, 60000, "KEYS", key_in(0), *list(data)[:10]) == b"OK"
        for group in range(2):
            replace_primary(nodes, group)
            history.advance()
        cli("--cluster", "fix", address(nodes[0]), "--cluster-yes")
        wait_until(lambda: agree(nodes), 20, "the slot to be closed")
    (owner,) = [node for node in primaries(nodes) if ask(node, "CLUSTER", "COUNTKEYSINSLOT", 0) > 0]
    migration.assert_serves(owner, data)


@pytest.mark.shards(1, soak=(4,))
@pytest.mark.parametrize("replicas", [0, 1])
def test_a_transaction_is_not_redirected_to_copies_that_an_interrupted_migrate_left(clusters, replicas):
    source, target = primaries(lossless_cluster(clusters, 2, replicas))
    moved, copied = (f"{{{key_in(0)}}}{name}" for name in ("moved", "copied"))
    assert ask(source, "MSET", moved, 1, copied, 1) == b"OK"
    assert ask(target, "CLUSTER", "SETSLOT", 0, "IMPORTING", node_id(source)) == b"OK"
    assert ask(source, "CLUSTER", "SETSLOT", 0, "MIGRATING", node_id(target)) == b"OK"

    def migrate(key, *options):
        assert ask(source, "MIGRATE", "127.0.0.1", target.port, key, 0, 60000, *options) == b"OK"

    def increment(node, *keys):
        with node.client() as client:
            assert node is source or client.call("ASKING") == b"OK"
            assert client.call("MULTI") == b"OK"
            assert [client.call("INCR", key) for key in keys] == [b"QUEUED"] * len(keys)
            return client.call("EXEC")

    migrate(moved)
    migrate(copied, "COPY")
    assert increment(source, moved, copied).startswith(b"TRYAGAIN")
    assert increment(source, copied, moved).startswith(b"TRYAGAIN")
    assert increment(source, moved).startswith(b"ASK 0 ")
    assert increment(source, copied) == [2]
    migrate(copied, "REPLACE")
    assert increment(source, moved, copied).startswith(b"ASK 0 ")
    assert increment(target, moved, copied) == [2, 3]


@pytest.mark.parametrize(("dialect", "group"), [(migration.VALKEY, 0), (migration.REDIS, 1)], ids=["source", "target"])
def test_an_atomic_migration_survives_failovers_before_and_after_the_handoff(clusters, dialect, group):
    nodes = lossless_cluster(clusters, 2, 1)
    source, target = primaries(nodes)
    data = migration.fill(source)
    with History(nodes, (0, 1, migration.STAYING)) as history:
        migration.start_and_hold(dialect, source, target)
        replace_primary(nodes, group)
        history.advance()
        source, target = primaries(nodes)
        migration.assert_serves(source, data)
        wait_until(lambda: migration.stored(target) == 0, 20, "the target to discard the import")
        migration.prevent_pause(source, False)
        migration.migrate(dialect, source, target)
        replace_primary(nodes, 1)
    migration.assert_serves(primaries(nodes)[1], data)


def test_redis_cli_creates_grows_reshards_fixes_and_shrinks_a_cluster(clusters):
    options = (*LOSSLESS, *PATIENT, "--cluster-ping-interval", "500")
    nodes = clusters.cluster("sss", extra=options)
    wait_until_in_sync(nodes)
    first, primary, replica = nodes[0], clusters.node(extra=options), clusters.node(extra=options)
    everyone = [*nodes, primary, replica]
    with History(everyone) as history:
        cli("--cluster", "add-node", address(primary), address(first))
        wait_for_mode([primary], "on")
        ready([*nodes, primary], 0)
        cli("--cluster", "add-node", address(replica), address(first), "--cluster-slave", "--cluster-master-id", node_id(primary))
        ready(everyone, 1)
        reshard(everyone, first, primary, 3)
        wait_until_in_sync(everyone)
        history.advance()

        assert ask(first, "CLUSTER", "DELSLOTS", 100) == b"OK"
        wait_until(lambda: agree(everyone), 20, "an uncovered slot")
        cli("--cluster", "fix", address(first), typed="yes\n")
        wait_until_in_sync(everyone)

        cli("--cluster", "del-node", address(first), node_id(replica))
        wait_until(lambda: agree([*nodes, primary]), 20, "the nodes to agree")
        reshard([*nodes, primary], primary, first, 4)  # `fix` may have given it the uncovered slot
        ready([*nodes, primary], 1)  # it becomes a replica, and as in Redis refuses CLUSTER RESET while it loads
        cli("--cluster", "del-node", address(first), node_id(primary))
        wait_until(lambda: agree(nodes) and all(len(lines(node)) == 3 for node in nodes), 20, "three nodes")
        cli("--cluster", "check", address(first))


def restart_each(nodes, settle):
    """The manual's rolling upgrade, to the server under test."""
    primary, *replicas = primary_first(nodes)
    for node in (*replicas, primary):
        if node is primary:
            fail_over(nodes, replicas[0])
            settle()
        shut_down(node)
        node.command[0] = support.default_slotwise()
        node.start()
        settle()


def test_a_rolling_restart_loses_nothing(clusters):
    nodes = lossless_cluster(clusters, extra=("--cluster-manual-failover-timeout", "60000"))
    with History(nodes):
        restart_each(nodes, lambda: wait_until_in_sync(nodes))


@pytest.mark.soak
def test_a_cluster_of_an_earlier_release_is_upgraded_and_becomes_lossless(clusters, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setenv("SLOTWISE", os.environ.get("SLOTWISE_OLD") or pytest.skip("set $SLOTWISE_OLD to a release without lossless mode"))
        nodes = [clusters.node(extra=("--cluster-ping-interval", "500")) for _ in range(3)]
    join(nodes, 1)

    def settle():
        ready(nodes, 2)
        if nodes[0].command[0] != support.default_slotwise():
            assert isinstance(ask(nodes[1], "CONFIG", "SET", "cluster-lossless", "yes"), ErrorReply)

    settle()
    with History(nodes) as history:
        history.allows_stale_reads = True
        restart_each(nodes, settle)
        history.allows_stale_reads = False
        configure(nodes, "cluster-lossless-timeout", PATIENT[1])
        for node in nodes:
            wait_until(lambda: ask(node, "CONFIG", "SET", "cluster-lossless", "yes") == b"OK", 20, "the mode to be accepted")
        wait_until_in_sync(nodes)
        kill(primary_first(nodes)[0])


def test_a_primary_that_stops_while_the_mode_turns_on_keeps_its_slots(clusters):
    nodes = [clusters.node(extra=(*AOF, *PATIENT, *DEBUG, "--cluster-node-timeout", "60000")) for _ in range(3)]
    gossip_quickly(nodes, 500)
    join(nodes, 3)
    first, second, last = nodes
    wait_for_reply(last, ("SET", key_in(16000), "value"), b"OK")
    with stalled_file(first, "nodes.conf.raft"), stalled_file(second, "nodes.conf.raft"):
        configure(nodes, "cluster-lossless", "yes")
        wait_until(lambda: all("being created" in status(node).get("reason", "") for node in nodes), 20, "all nodes to consent")
        shut_down(last)
    wait_until(lambda: status(first)["state"] == "on", 20, "the mode to turn on")
    last.command += LOSSLESS
    last.start()
    wait_until_in_sync(nodes)
    assert ask(last, "GET", key_in(16000)) == b"value"


def test_the_mode_is_switched_on_and_off_in_a_running_cluster(clusters):
    primary, replica, _ = nodes = migration.form(clusters, "s", PATIENT, replicas=[("s", 0), ("s", 0)])
    with History(nodes) as history:
        configure([primary], "cluster-lossless", "yes")
        wait_for_mode([primary], "starting")
        assert status(primary)["reason"]
        history.advance()
        configure(nodes, "cluster-lossless", "yes")
        wait_until_in_sync(nodes)
        history.advance()

        configure(nodes, "cluster-lossless", "no")
        wait_for_mode(nodes, "off")
        history.allows_stale_reads = True
        fail_over(nodes, replica)
        history.advance()

        configure(nodes, "cluster-lossless", "yes")
        wait_until_in_sync(nodes)
        history.allows_stale_reads = False
        kill(primary_first(nodes)[0])


@pytest.mark.parametrize("kind", ["r", "v"])
def test_a_redis_or_valkey_node_prevents_the_mode(clusters, kind):
    node, peer = migration.form(clusters, ["s", kind])

    def names_peer(text):
        return node_id(peer) in text or str(peer.port) in text

    refusal = ask(node, "CONFIG", "SET", "cluster-lossless", "yes")
    assert isinstance(refusal, ErrorReply) and names_peer(refusal.decode())
    assert status(node)["state"] == "off" and is_ok(node)
    shut_down(node)
    node.command += LOSSLESS
    node.start()
    wait_until(lambda: names_peer(status(node).get("reason", "")), 20, "the reason")
    assert status(node)["state"] == "starting"
    assert ask(node, "SET", key_in(0), "value").startswith(b"CLUSTERDOWN")


def test_redis_and_valkey_nodes_cannot_join(clusters):
    [node] = lossless_cluster(clusters, 1, 0, ("--cluster-node-timeout", "3000"))
    redis, valkey = clusters.node("r"), clusters.node("v")
    logged = len(log_of(node))
    ask(redis, "CLUSTER", "MEET", "127.0.0.1", node.port)
    ask(node, "CLUSTER", "MEET", "127.0.0.1", valkey.port)
    wait_until(lambda: "lossless" in log_of(node)[logged:] and len(lines(node)) == 1, 20, "the refusal")
    assert ask(node, "SET", "key", "value") == b"OK"


def test_the_mode_is_refused_outside_a_cluster(server, scratch, port):
    assert b"cluster-enabled" in ask(server, "CONFIG", "SET", "cluster-lossless", "yes")
    path = scratch / "server.conf"
    path.write_text(f"port {port}\nbind 127.0.0.1\ncluster-lossless yes\n")
    for mode in ((), ("--sentinel",)):
        done = subprocess.run([support.default_slotwise(), path, *mode], cwd=scratch, capture_output=True, text=True, timeout=60)
        assert done.returncode != 0 and "'group-name' and 'group-members'" in done.stdout + done.stderr


def test_a_primary_whose_import_is_uncommitted_refuses_to_become_a_replica(clusters):
    nodes = lossless_cluster(clusters)
    new, owner = clusters.node(extra=(*LOSSLESS, *PATIENT)), node_id(nodes[0])
    ask(new, "CLUSTER", "MEET", "127.0.0.1", nodes[0].port)
    wait_for_mode([new], "on")
    wait_until(lambda: agree([*nodes, new]), 20, "the node to join")
    for node in nodes:
        kill(node)
    with new.client() as importer:
        importer.send("CLUSTER", "SETSLOT", 0, "IMPORTING", owner)
        wait_until(lambda: b"cmd=cluster|setslot" in ask(new, "CLIENT", "LIST"), 5, "the import to begin")
        assert b"must be empty" in ask(new, "CLUSTER", "REPLICATE", owner)


def test_a_replaced_primary_with_an_old_nodes_conf_returns_to_its_group(clusters):
    nodes = lossless_cluster(clusters, 2, 1)
    old, other, successor, _ = nodes
    kill(old)
    conf = Path(old.dir, "nodes.conf")
    text = conf.read_text()
    primary_first([successor])
    old.start()
    wait_until_in_sync(nodes)
    reshard(nodes, successor, other, 1)
    wait_until(lambda: agree(nodes), 20, "the slot to move")
    kill(old)
    wait_until(lambda: len(in_sync(successor)) == 3, 20, "the node to leave the in-sync set")
    successor_id = node_id(successor)
    # The node learns the record, but cannot sync.
    ask(successor, "CONFIG", "SET", "cluster-bus-port-protected-mode", "no", "requirepass", "secret")
    old.start()
    wait_until(lambda: len(in_sync(old)) == 3, 20, "the record to arrive")
    shut_down(old)
    conf.write_text(text)
    old.start()
    wait_until(lambda: f"myself,slave {successor_id}".encode() in ask(old, "CLUSTER", "NODES"), 10, "the node to follow its successor")
