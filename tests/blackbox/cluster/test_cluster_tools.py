"""The tools that operators have for Redis clusters work unmodified on ours, alone and mixed with Redis's nodes.

Each function of redis-cli --cluster, redis-cli -c and redis-benchmark --cluster. In the names of clusters `s` is one of our
nodes and `r` one of Redis's. Keys are checked at the end of each test by a client that knows what it wrote.
"""

import re
import subprocess

import programs
import pytest
from cluster_kit import (
    SLOTS, Follower, Load, address, agree, ask, cli, detect_failures, fail_over_in_every_way, filled, gossip_quickly, has_data,
    is_ok, is_primary, key_in, kill, killed_and_back, know_each_other, knows_replicas, lines, move_under_load, node_id, owners,
    primary_of, ready, reshard,
)
from support import ErrorReply, wait_until

pytestmark = pytest.mark.shards(2, soak=(1, 4))


def slots_of(node):
    """How many slots a node says are its own."""
    mine = next(line for line in lines(node) if "myself" in line[2])
    count = 0
    for item in mine[8:]:
        if not item.startswith("["):
            first, _, last = item.partition("-")
            count += int(last or first) - int(first) + 1
    return count


def owner_of(nodes, slot):
    key = key_in(slot)
    return key, next(node for node in nodes if not isinstance(ask(node, "GET", key), ErrorReply))


def test_redis_cli_shows_and_configures_all_nodes(clusters, scratch, size):
    nodes = clusters.cluster("srsrsr", replicas=1)
    follower = filled(nodes)
    ready(nodes, 3)
    first = address(nodes[0])
    thorough = size([], ["--cluster-search-multiple-owners"])  # a round trip for each slot and primary
    assert "[OK] All 16384 slots covered." in cli("--cluster", "check", first, *thorough), "check"
    assert "[OK] 100 keys in 3 masters." in cli("--cluster", "info", first), "info"
    assert cli("--cluster", "call", first, "PING").count("PONG") == 6
    assert cli("--cluster", "call", first, "PING", "--cluster-only-masters").count("PONG") == 3
    cli("--cluster", "set-timeout", first, 30000)
    for node in nodes:
        assert ask(node, "CONFIG", "GET", "cluster-node-timeout") == [b"cluster-node-timeout", b"30000"]
    backup = scratch / "backup"
    backup.mkdir()
    cli("--cluster", "backup", first, backup)
    files = sorted(path.name for path in backup.iterdir())
    assert sum(name.endswith(".rdb") for name in files) == 3
    assert "nodes.json" in files, f"{files}"
    assert all(path.stat().st_size > 100 for path in backup.glob("*.rdb")), "snapshots with keys"
    follower.check()


def test_redis_cli_mends_slots_that_a_move_left_open(clusters):
    nodes = clusters.cluster("ssr", extra=("--enable-debug-command", "yes"))
    follower = filled(nodes)
    key, source = owner_of(nodes, 12182)
    follower.write(key, "kept")
    others = [node for node in nodes if node is not source]
    target, third = others
    fix = ("--cluster", "fix", address(nodes[0]), "--cluster-yes")

    def is_mended(holder):
        wait_until(lambda: agree(nodes), 15, "everybody to agree")
        cli("--cluster", "check", address(third))
        assert ask(holder, "GET", key) == b"kept"

    # Only the one side knows of the move.
    assert ask(source, "CLUSTER", "SETSLOT", 12182, "MIGRATING", node_id(target)) == b"OK"
    cli(*fix)
    is_mended(source)
    assert ask(target, "CLUSTER", "SETSLOT", 12182, "IMPORTING", node_id(source)) == b"OK"
    cli(*fix)
    is_mended(source)
    # Both know, and a key has gone already.
    ask(target, "CLUSTER", "SETSLOT", 12182, "IMPORTING", node_id(source))
    ask(source, "CLUSTER", "SETSLOT", 12182, "MIGRATING", node_id(target))
    assert ask(source, "MIGRATE", "127.0.0.1", target.port, key, 0, 60000) == b"OK"
    assert ask(source, "GET", key).startswith(b"ASK 12182 "), "the key is asked for elsewhere"
    cli(*fix)
    is_mended(target)
    follower.check()


def test_redis_cli_covers_slots_that_nobody_owns_and_collects_their_keys(clusters):
    nodes = clusters.cluster("ssr")
    follower = filled(nodes)
    key, source = owner_of(nodes, 12182)
    follower.write(key, "kept")
    empty = next(slot for slot in range(100) if all(ask(node, "CLUSTER", "COUNTKEYSINSLOT", slot) == 0 for node in nodes))
    owned = ((source, 12182), (nodes[0], empty))
    for node, slot in owned:
        assert ask(node, "CLUSTER", "DELSLOTS", slot) == b"OK"
    # A packet that was already under way can give a slot back to its owner.
    wait_until(lambda: all([b"already unassigned" in ask(node, "CLUSTER", "DELSLOTS", slot) for node in nodes for _, slot in owned]),
               10, "all to have dropped the slots")
    wait_until(lambda: any(not is_ok(node) for node in nodes), 10, "slots to be missing")
    # It asks for a word of its own even with --cluster-yes.
    cli("--cluster", "fix", address(nodes[0]), "--cluster-yes", typed="yes\nyes\nyes\n")
    wait_until(lambda: agree(nodes) and all(is_ok(node) for node in nodes), 15, "a cluster that is whole")
    cli("--cluster", "check", address(nodes[1]))
    assert ask(source, "GET", key) == b"kept"
    follower.check()


def test_nodes_are_added_balanced_and_removed_under_load(clusters, size):
    nodes = clusters.cluster("srs")
    added = [clusters.node(), clusters.node("r")]
    gossip_quickly([*nodes, *added])
    share = size(0.003, 0.03)
    with Load(nodes) as follower:
        first = address(nodes[0])
        cli("--cluster", "add-node", address(added[0]), first)
        # A primary serves nobody for two seconds after its start.
        wait_until(lambda: know_each_other([*nodes, added[0]]) and all(map(is_ok, [*nodes, added[0]])), 15, "a node more")
        weight = f"{node_id(added[0])}={share}"
        cli("--cluster", "rebalance", first, "--cluster-use-empty-masters", "--cluster-weight", weight)
        wait_until(lambda: agree([*nodes, added[0]]), 15, "everybody to agree")
        assert slots_of(added[0]) == pytest.approx(SLOTS * share / (3 + share), abs=4)
        cli("--cluster", "add-node", address(added[1]), first, "--cluster-slave", "--cluster-master-id", node_id(added[0]))
        everybody = [*nodes, *added]
        wait_until(lambda: knows_replicas(everybody, 1), 15, "a replica")
        wait_until(lambda: b"master_link_status:up" in ask(added[1], "INFO", "replication"), 20, "a replica with its data")
        # Away with both again: its slots go, the replica first.
        cli("--cluster", "rebalance", first, "--cluster-weight", f"{node_id(added[0])}=0")
        wait_until(lambda: agree(everybody) and slots_of(added[0]) == 0, 15, "a node without slots")
        # Now it is a replica, and its own one follows the same primary. While they load its data they forget nobody.
        wait_until(lambda: primary_of(added[0]) == primary_of(added[1]) and all(map(has_data, added)), 20, "replicas with their data")
        for node in (added[1], added[0]):
            name = node_id(node)
            cli("--cluster", "del-node", first, name)
            wait_until(lambda: all(name not in str(lines(one)) for one in nodes), 10, "a node less")
    follower.check()
    cli("--cluster", "check", address(nodes[2]))


def test_keys_of_a_single_server_are_imported(clusters, size):
    count = size(100, 500)
    nodes = clusters.cluster("srs")
    for redis in (True, False):
        source = clusters.single("r" if redis else "s")
        with source.client() as client:
            client.pipeline([("SET", f"{redis}:{number}", number) for number in range(count)])
            client.call("RPUSH", f"{redis}:list", *range(300))
        cli("--cluster", "import", address(nodes[0]), "--cluster-from", address(source), "--cluster-copy" if redis else
            "--cluster-replace")
        follower = Follower(nodes)
        for number in range(0, count, 7):
            assert follower.call(f"{redis}:{number}", "GET", f"{redis}:{number}") == str(number).encode()
        assert follower.call(f"{redis}:list", "LLEN", f"{redis}:list") == 300
        assert ask(source, "DBSIZE") == (count + 1 if redis else 0)


def test_redis_cli_and_redis_benchmark_find_their_way(clusters, size):
    nodes = clusters.cluster("srs")
    for number in range(size(6, 20)):
        assert cli("-c", "-p", nodes[0].port, "SET", f"key:{number}", number).strip() == "OK"
        assert cli("-c", "-p", nodes[2].port, "GET", f"key:{number}").strip() == str(number)
    done = subprocess.run([programs.require("redis-benchmark"), "--cluster", "-p", str(nodes[0].port), "-n", str(size(1000, 20000)),
                           "-c", "12", "-r", "5000", "-P", "4", "-t", "set,get,incr,lpush", "-q", "--threads", "2"],
                          capture_output=True, text=True, timeout=300)
    assert done.returncode == 0 and "rror" not in done.stdout + done.stderr, done.stdout[-800:] + done.stderr[-800:]
    assert sum(f"{word}: " in done.stdout for word in ("SET", "GET", "INCR", "LPUSH")) == 4


def test_a_cluster_is_made_by_host_names_and_speaks_of_them(clusters):
    options = ("--cluster-announce-hostname", "localhost", "--cluster-preferred-endpoint-type", "hostname")
    nodes = [clusters.node(kind, options) for kind in "srs"]
    cli("--cluster", "create", *(f"localhost:{node.port}" for node in nodes), "--cluster-yes")
    wait_until(lambda: all(is_ok(node) for node in nodes), 20, "a cluster that works")
    wait_until(lambda: all(line[1].endswith(",localhost") for node in nodes for line in lines(node)), 10, "all names")
    answers = [ask(node, "GET", "foo") for node in nodes]
    assert sum(answer is not None and answer.startswith(b"MOVED 12182 localhost:") for answer in answers) == 2
    more = clusters.node(extra=options)
    cli("--cluster", "add-node", f"localhost:{more.port}", f"localhost:{nodes[1].port}")
    wait_until(lambda: len(lines(nodes[0])) == 4, 10, "a node more")
    filled(nodes, 100).check()


def test_slots_move_both_ways_between_ours_and_redis_under_load(clusters, size):
    nodes = clusters.cluster("srsrsr", replicas=1)
    ready(nodes, 3)
    move_under_load(nodes, size(8, 150))


def test_a_killed_primary_of_ours_is_replaced_by_redis_and_comes_back(clusters):
    killed_and_back(clusters.cluster("sssrrr", replicas=1), lambda node: not node.is_redis)


def test_a_killed_primary_of_redis_is_replaced_by_ours_and_comes_back(clusters):
    killed_and_back(clusters.cluster("rrrsss", replicas=1), lambda node: node.is_redis)


def test_failovers_by_hand_go_both_ways_and_lose_nothing(clusters):
    fail_over_in_every_way(clusters.cluster("sssrrr", replicas=1))


def test_a_replica_moves_to_a_primary_that_has_lost_its_own(clusters):
    nodes = clusters.cluster("ssrrss", replicas=1)
    ready(nodes, 3)
    spare = clusters.node()
    gossip_quickly([spare])
    home = next(node for node in nodes if is_primary(node))
    cli("--cluster", "add-node", address(spare), address(nodes[0]), "--cluster-slave", "--cluster-master-id", node_id(home))
    everybody = [*nodes, spare]
    ready(everybody, 4)
    victim = next(node for node in nodes if not is_primary(node) and primary_of(node) != node_id(home))
    orphan = primary_of(victim)
    kill(victim)
    detect_failures([node for node in everybody if node is not victim])
    followers = [node for node in everybody if node is not victim and not is_primary(node)]
    wait_until(lambda: any(primary_of(node) == orphan for node in followers), 30, "a replica to move")
    assert any(primary_of(node) == node_id(home) for node in followers), "one stays behind"


@pytest.mark.timeout(1500)
def test_slots_move_while_redis_benchmark_and_a_checking_client_go_on(clusters, size, scratch):
    nodes = clusters.cluster("sss")
    slots, output = size(8, 5000), scratch / "output"
    command = [programs.require("redis-benchmark"), "--cluster", "-p", str(nodes[0].port), "-n", "1000000000", "-c", "12", "-r", "5000",
               "-t", "set", "-q"]
    with Load(nodes, range(slots)) as follower, output.open("w") as file:
        before = ask(nodes[0], "DBSIZE")
        load = subprocess.Popen(command, stdout=file, stderr=subprocess.STDOUT)
        try:
            wait_until(lambda: ask(nodes[0], "DBSIZE") > before + 100, 15, "load")
            reshard(nodes, nodes[0], nodes[1], slots, bound=1200)
            ended = load.poll()
        finally:
            load.terminate()
            load.wait()
    text = output.read_text()
    assert ended is None and "rror" not in text, text[-800:]
    follower.check()
    wait_until(lambda: agree(nodes), 15, "everybody to agree")
    cli("--cluster", "check", address(nodes[0]))
    assert slots_of(nodes[1]) == 16384 // 3 + 1 + slots


def test_a_forgotten_node_stays_away_until_it_is_met_again(clusters):
    # Only one of ours: a second would keep gossiping the ban for a minute, and so undo the MEET below.
    nodes = clusters.cluster("rsr")
    more = clusters.node()
    cli("--cluster", "add-node", address(more), address(nodes[0]))
    wait_until(lambda: know_each_other([*nodes, more]), 10, "a node more")
    name = node_id(more)
    for node in nodes:
        # Another node's gossip may have spread it already.
        assert ask(node, "CLUSTER", "FORGET", name) in (b"OK", b"ERR Unknown node " + name.encode()), "forgotten"
    assert ask(more, "CLUSTER", "RESET") == b"OK"

    def packets(node):
        return int(re.search(rb"cluster_stats_messages_received:(\d+)", ask(node, "CLUSTER", "INFO"))[1])

    for node, before in [(node, packets(node)) for node in nodes]:
        wait_until(lambda: packets(node) >= before + 4, 10, "further gossip")
    assert all(name not in str(lines(node)) for node in nodes), "it stays away"
    for node in nodes:
        # Gossip does not bring it back for a minute; whoever is told to meet it does.
        assert ask(node, "CLUSTER", "MEET", "127.0.0.1", more.port) == b"OK"
    wait_until(lambda: all(name in str(lines(node)) for node in nodes), 10, "it to be back")
    assert owners(nodes[0]) == owners(nodes[1]) == owners(nodes[2]), "nothing has moved"
