"""A cluster node stays responsive under load, fails when one of its shards hangs, counts what each slot costs, and migrates large keys.

The time bounds that belong to these tests are in bench/timing/test_cluster_timing.py.
"""

import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
import support
from cluster_kit import (
    ADMIN_COMMANDS, DEBUG, NODE_TIMEOUT_MS, agree, ask, configure, detect_failures, fail_over, field, fill_large, flags,
    gossip_quickly, is_ok, is_primary, key_in, kill, lines, log_of, node_id, pipelined_load, stop_detecting_failures,
)
from support import ErrorReply, readable, wait_until

pytestmark = pytest.mark.shards(2, soak=(1, 4))

FOREVER = 3600  # seconds
MIGRATE_TIMEOUT_MS = 300_000
ELEMENTS = 24_000  # per large key: RESTORE decodes payloads of 256 KB and more incrementally


@pytest.fixture
def replicated(clusters):
    """A primary that allows DEBUG, its replica, and all nodes but that primary."""
    nodes = clusters.cluster("sss", extra=DEBUG)
    replica = clusters.add_replica(nodes, nodes[0])
    return nodes[0], replica, [*nodes[1:], replica]


def wait_for_takeover(replica, rest):
    detect_failures(rest, replica)
    wait_until(lambda: is_primary(replica), 10, "the replica in its place")
    wait_until(lambda: all(is_ok(node) for node in rest), 5, "a cluster that works")
    stop_detecting_failures(rest)


def test_a_node_with_a_shard_that_hangs_is_replaced(replicated, shards):
    victim, replica, rest = replicated
    detect_failures([victim])
    with victim.client() as client:
        start = time.monotonic()
        client.send("DEBUG", "STALL-SHARD", shards - 1, FOREVER)
        wait_for_takeover(replica, rest)
        assert time.monotonic() - start > NODE_TIMEOUT_MS / 1000, "no sooner than the time-out"
    assert f"Shard {shards - 1} hangs" in log_of(victim) and "cluster bus is suspended" in log_of(victim)


def test_a_node_whose_shard_hung_follows_its_successor(replicated, shards):
    victim, replica, rest = replicated
    me = node_id(victim)
    detect_failures([victim], timeout_ms=1000)
    with victim.client() as client:
        client.send("DEBUG", "STALL-SHARD", shards - 1, 5)
        wait_until(lambda: "cluster bus is suspended" in log_of(victim), 5, "the hang to be detected")
        with victim.suspended():  # so that the stall cannot end before the election
            wait_for_takeover(replica, rest)
    wait_until(lambda: "is back" in log_of(victim), 20, "the shard to be back")
    stop_detecting_failures([victim])
    wait_until(lambda: not is_primary(victim), 10, "the old primary to follow the new one")
    wait_until(lambda: all("fail" not in flags(node, me) for node in rest), 10, "everybody to see it again")


def test_a_shard_that_hangs_for_less_than_the_time_out_is_not_noticed(clusters):
    nodes = clusters.cluster("sss", extra=DEBUG)
    me = node_id(nodes[0])
    configure(nodes[:1], "cluster-node-timeout", 1000)  # it leaves the bus early; the others wait for the default 15 s
    seen = set()

    def is_back():
        seen.update(flags(node, me) for node in nodes[1:])
        return "is back" in log_of(nodes[0])

    with nodes[0].client() as client:
        client.send("DEBUG", "STALL-SHARD", 0, 4)
        wait_until(is_back, 5, "the shard to be back")
    wait_until(lambda: is_back() and all(line[7] == "connected" for node in nodes for line in lines(node)), 10, "all links")
    assert seen == {"master"}


def test_a_node_that_sleeps_is_a_node_that_has_failed(replicated):
    victim, replica, rest = replicated
    with victim.client() as client:
        client.send("DEBUG", "SLEEP", FOREVER)
        wait_for_takeover(replica, rest)
        assert not readable(client)


def test_a_node_that_slept_follows_its_successor(replicated):
    victim, replica, rest = replicated
    with victim.client() as client:
        client.send("DEBUG", "SLEEP", 2)
        time.sleep(0.5)
        with victim.suspended():  # so that the sleep cannot end before the election
            wait_for_takeover(replica, rest)
        assert client.read()[0].value() == b"OK"
    wait_until(lambda: not is_primary(victim), 10, "the old primary to follow the new one")


def test_a_server_without_a_cluster_says_that_a_shard_hangs_too(servers):
    server = servers.slotwise(*DEBUG, "--cluster-node-timeout", "4000").start()  # a shard hangs after half of that
    with server.client() as client:
        client.call("DEBUG", "STALL-SHARD", 0, 6)
        wait_until(lambda: "is back" in log_of(server), 10, "the line")
    text = log_of(server)
    assert (text.count("Shard 0 hangs"), text.count("is back")) == (1, 1)


def test_the_control_core_stays_alive_under_load(clusters, size):
    nodes = clusters.cluster("sss", extra=("--loglevel", "debug"))  # the level at which suspicions are logged
    busy, rest = nodes[0], nodes[1:]
    me, seen = node_id(busy), set()
    pongs = lambda: field(busy, "cluster_stats_messages_pong_sent", ("CLUSTER", "INFO"))
    gossip_quickly(rest, 100)
    with pipelined_load(busy, size(100, 5000)), busy.client() as admin:
        commands_before, pongs_before = field(busy, "total_commands_processed"), pongs()
        for _ in range(size(2, 30)):
            for words in ADMIN_COMMANDS:
                answer = admin.call(*words)
                assert not isinstance(answer, ErrorReply), f"{words}: {answer!r}"
            seen.update(flags(node, me) for node in rest)
            seen.update(line[2] for line in lines(busy) if line[0] != me)
        wait_until(lambda: pongs() >= pongs_before + 2, 10, "pings to be answered under load")
        wait_until(lambda: field(busy, "total_commands_processed") > commands_before + 4000, 10, "the load to be served")
    assert not any("fail" in one for one in seen), f"{seen}"
    assert all("fail" not in flags(node, me) for node in rest), "nobody has been lost"
    assert "possibly failing" not in "".join(log_of(node) for node in nodes), "and nobody thought so"


def test_slot_stats_tell_keys_time_and_bytes_of_each_slot(clusters):
    first, second, third = clusters.cluster("sss")
    stats = lambda node, *words: ask(node, "CLUSTER", "SLOT-STATS", *words)
    of = lambda node, slot: stats(node, "SLOTSRANGE", slot, slot)
    slot, request = 5061, support.encode("SET", "bar", "xyz")
    assert of(first, slot) == [[slot, [b"key-count", 0]]]
    assert stats(first, "ORDERBY", "cpu-usec") == ErrorReply(b"ERR Unrecognized sort metric for ORDERBY.")
    assert len(stats(first, "SLOTSRANGE", 0, 16383)) == 5461, "only slots of this node are told"
    assert ask(first, "CONFIG", "SET", "cluster-slot-stats-enabled", "yes") == b"OK"
    start = time.monotonic()
    with first.client() as client:
        for _ in range(100):
            client.call("SET", "bar", "xyz")
        assert client.call("GET", "bar") == b"xyz"
        client.call("MULTI")
        client.call("LPUSH", "{bar}list", "1", "2", "3")
        assert client.call("EXEC") == [3]
        assert client.call("EVAL", "return redis.call('get', KEYS[1])", "1", "bar") == b"xyz"
    [[found, facts]] = of(first, slot)
    facts = dict(zip(facts[::2], facts[1::2]))
    assert (found, facts[b"key-count"]) == (slot, 2)
    written = len(request) * 100 + len(support.encode("GET", "bar")) + len(support.encode("LPUSH", "{bar}list", "1", "2", "3"))
    written += len(support.encode("EVAL", "return redis.call('get', KEYS[1])", "1", "bar"))
    assert facts[b"network-bytes-in"] == written
    assert facts[b"network-bytes-out"] == 100 * len("+OK\r\n") + 2 * len("$3\r\nxyz\r\n") + len(":3\r\n")
    assert 0 < facts[b"cpu-usec"] < (time.monotonic() - start) * 1_000_000, f"{facts}"
    for metric in ("key-count", "cpu-usec", "network-bytes-in", "network-bytes-out"):
        [[best, _]] = stats(first, "ORDERBY", metric, "LIMIT", 1)
        assert best == slot
    assert [one[0] for one in stats(first, "ORDERBY", "key-count", "LIMIT", 3, "ASC")] == [0, 1, 2]
    with first.client(resp=3) as client:
        assert client.call("CLUSTER", "SLOT-STATS", "SLOTSRANGE", slot, slot)[0][1][b"key-count"] == 2
    assert ask(first, "CONFIG", "RESETSTAT") == b"OK"
    assert of(first, slot)[0][1][2:] == [b"cpu-usec", 0, b"network-bytes-in", 0, b"network-bytes-out", 0]
    # A slot that goes and comes back begins at zero.
    ask(first, "GET", "{bar}none")
    assert of(first, slot)[0][1][3 + 2] > 0, "counted again"
    ask(first, "DEL", "bar", "{bar}list")
    for source, target in ((first, second), (second, first)):
        ask(target, "CLUSTER", "SETSLOT", slot, "IMPORTING", ask(source, "CLUSTER", "MYID"))  # so that it takes a new epoch
        for node in (target, source, third):
            assert ask(node, "CLUSTER", "SETSLOT", slot, "NODE", ask(target, "CLUSTER", "MYID")) == b"OK"
        wait_until(lambda: agree([first, second, third]), 15, "everybody to know the new epoch")
    assert of(first, slot)[0][1][2:] == [b"cpu-usec", 0, b"network-bytes-in", 0, b"network-bytes-out", 0]


def test_slot_stats_need_a_cluster(client):
    assert client.call("CLUSTER", "SLOT-STATS", "SLOTSRANGE", 0, 0) == ErrorReply(b"ERR This instance has cluster support disabled")


def test_what_cluster_shards_and_slots_say_is_never_old(clusters):
    nodes = clusters.cluster("sss")
    replica = clusters.add_replica(nodes, nodes[0])
    with nodes[0].client() as client:
        tag = next(tag for tag in map(str, range(1000)) if client.call("SET", "{%s}" % tag, "x") == b"OK")
        for number in range(30):
            client.call("SET", "{%s}" % tag, "y" * number)
            told = offsets(client.call("CLUSTER", "SHARDS"))[nodes[0].port]
            held = int(info_field(client, "master_repl_offset"))
            pinged = 14 * 2  # a PING to replicas may come between
            assert held - pinged <= told <= held, f"SHARDS says {told}, INFO {held}"
    ports = lambda node: {entry[1] for run in ask(node, "CLUSTER", "SLOTS") for entry in run[2:]}
    wait_until(lambda: all(replica.port in ports(node) for node in nodes), 10, "the replica in SLOTS")
    kill(replica)
    detect_failures(nodes)
    # As soon as a node says that the replica has failed, SLOTS and SHARDS of that node say so too.
    me = next(line[0] for line in lines(nodes[1]) if "slave" in line[2])
    wait_until(lambda: "fail" in flags(nodes[1], me).replace("fail?", ""), 10, "the failure")
    assert replica.port not in ports(nodes[1]), "SLOTS does not name it"
    health = {port: what for port, what in healths(ask(nodes[1], "CLUSTER", "SHARDS")).items()}
    assert health[replica.port] == b"fail"


def each_node(shards):
    for shard in shards:
        shard = dict(zip(shard[::2], shard[1::2]))
        for node in shard[b"nodes"]:
            yield dict(zip(node[::2], node[1::2]))


def offsets(shards):
    return {node[b"port"]: node[b"replication-offset"] for node in each_node(shards)}


def healths(shards):
    return {node[b"port"]: node[b"health"] for node in each_node(shards)}


def info_field(client, name):
    return next(line.split(":", 1)[1] for line in client.call("INFO").decode().splitlines() if line.startswith(name + ":"))


def test_a_manual_failover_under_load_sends_writers_away_and_loses_nothing(clusters):
    nodes = clusters.cluster("sss")
    old, new = nodes[0], clusters.add_replica(nodes, nodes[0])
    tags = [key_in(slot) for slot in range(100)]
    nodes.append(new)
    # A user with few permissions goes another way through the gates.
    for node in (old, new):
        ask(node, "ACL", "SETUSER", "some", "on", "nopass", "~*", "+@read", "+@write", "+@connection")
    for turn in range(2):  # nobody votes about a primary twice within two time-outs
        wrote, others, over = {}, set(), threading.Event()

        def write(number):
            with old.client() as client:
                if number % 2:
                    client.call("AUTH", "some", "any")
                at = 0
                while not over.wait(0.005):
                    key, value = "{%s}%d" % (tags[at % len(tags)], number), f"{turn}:{at}"
                    answer = client.call("SET", key, value)
                    at += 1
                    if answer == b"OK":
                        wrote[key] = value.encode()
                    elif answer.startswith(b"MOVED"):
                        if f":{new.port}".encode() in answer:
                            return
                    else:
                        others.add(answer)

        with ThreadPoolExecutor(8) as pool:
            writers = [pool.submit(write, number) for number in range(8)]
            try:
                wait_until(lambda: len(wrote) >= 100 or any(one.done() for one in writers), 10, "writes")
                fail_over(nodes, new)
                wait_until(lambda: all(one.done() for one in writers), 10, "the writers to be sent away")
            finally:
                over.set()
        for one in writers:
            one.result()
        assert others == set()
        with new.client() as client:
            found = client.pipeline([("GET", key) for key in wrote])
        lost = [key for key, value in zip(wrote, found) if value != wrote[key]]
        assert not lost, f"{len(lost)} of {len(wrote)} writes are lost: {lost[:5]}"
        old, new = new, old
        wait_until(lambda: b"master_link_status:up" in ask(new, "INFO", "replication"), 15, "the link")
        me = node_id(new)
        wait_until(lambda: all("slave" in flags(node, me) for node in nodes), 10, "everybody to know the new replica")


def test_large_keys_move_intact_while_others_are_served(clusters, size):
    source, target = clusters.single("s", DEBUG), clusters.single("s", DEBUG)
    names = fill_large(source, size(ELEMENTS, 100_000))
    digests = {name: ask(source, "DEBUG", "DIGEST-VALUE", name) for name in names}
    with source.client() as mover, source.client() as other:
        for name in names:
            with target.suspended():
                mover.send("MIGRATE", "127.0.0.1", target.port, name, 0, MIGRATE_TIMEOUT_MS)
                for number in range(16):
                    assert other.call("GET", f"small:{number}") is None
                assert not readable(mover)
            assert mover.read()[0].value() == b"OK"
            assert ask(target, "EXISTS", name) == 1
    assert {name: ask(target, "DEBUG", "DIGEST-VALUE", name) for name in names} == digests
    assert (ask(source, "DBSIZE"), ask(target, "DBSIZE")) == (0, len(names))
    # All at once, and back from a real node.
    redis = clusters.single("r")
    for here, there in ((target, redis), (redis, target)):
        assert ask(here, "MIGRATE", "127.0.0.1", there.port, "", 0, MIGRATE_TIMEOUT_MS, "KEYS", *names) == b"OK"
    assert {name: ask(target, "DEBUG", "DIGEST-VALUE", name) for name in names} == digests


def test_a_large_key_that_changes_while_it_moves_arrives_as_it_is_in_the_end(clusters, size):
    source, target = clusters.single(), clusters.single()
    elements = size(ELEMENTS // 4, 100_000)  # copied in pieces of 512
    fill_large(source, elements)
    with source.client() as mover, source.client() as writer:
        mover.send("MIGRATE", "127.0.0.1", target.port, "hash", 0, MIGRATE_TIMEOUT_MS)
        count = 0
        while writer.call("EXISTS", "hash") == 1:
            # It may be gone by now, and then this makes a new one.
            if writer.transaction([("EXISTS", "hash"), ("HSET", "hash", "changed", count)])[0] == 0:
                break
            count += 1
        assert mover.read()[0].value() == b"OK"
    if count > 0:
        assert ask(target, "HGET", "hash", "changed") == str(count - 1).encode()
    assert ask(target, "HLEN", "hash") == elements + (count > 0)
    # Gone, or bound to go, before it has moved.
    with source.client() as mover, source.client() as writer:
        mover.send("MIGRATE", "127.0.0.1", target.port, "set", 0, MIGRATE_TIMEOUT_MS)
        writer.call("DEL", "set")
        assert mover.read()[0].value() in (b"OK", b"NOKEY"), "moved or gone"
    with source.client() as client:
        client.must("PEXPIRE", "zset", 3_600_000)
        assert client.transaction([("MIGRATE", "127.0.0.1", target.port, "zset", 0, MIGRATE_TIMEOUT_MS)]) == [b"OK"]
    assert 3_000_000 < ask(target, "PTTL", "zset") <= 3_600_000, "the time that it had left"
    assert ask(target, "ZCARD", "zset") == elements
    # Nobody waits for the answer any more, and it goes on to its end.
    with source.client() as mover:
        mover.send("MIGRATE", "127.0.0.1", target.port, "list", 0, MIGRATE_TIMEOUT_MS)
    wait_until(lambda: ask(source, "EXISTS", "list") == 0, 30, "the list to be gone")
    assert ask(target, "LLEN", "list") == elements


def test_a_pipeline_is_redirected_for_keys_that_a_migrating_slot_no_longer_has(clusters):
    target, source, _ = clusters.cluster("sss")
    assert ask(source, "CLUSTER", "SETSLOT", ask(source, "CLUSTER", "KEYSLOT", "{2}a"), "MIGRATING", node_id(target)) == b"OK"
    requests = [("MGET", "{2}a"), ("MSET", "{2}a", "new"), ("DEL", "{2}a"), ("RENAME", "{2}a", "{2}b"), ("WATCH", "{2}a"),
                ("SUNION", "{2}a", "{2}b"), ("EVALSHA", "0" * 40, 1, "{2}a")]
    with source.client() as first, source.client() as second:  # on different cores
        for client in (first, second):
            for request in requests:
                for other in range(4):
                    reply, *_ = client.pipeline([request, ("DBSIZE",), ("GET", f"other{other}")])
                    assert isinstance(reply, ErrorReply) and reply.startswith(b"ASK "), (request, reply)
        assert first.call("DBSIZE") == 0


@pytest.mark.shards(4)
def test_asking_holds_for_a_command_that_has_to_wait_for_other_cores(clusters):
    target, source, _ = clusters.cluster("sss")
    assert ask(target, "CLUSTER", "SETSLOT", ask(target, "CLUSTER", "KEYSLOT", "{2}a"), "IMPORTING", node_id(source)) == b"OK"
    clients = [target.client() for _ in range(6)]
    for client in clients:
        assert client.pipeline([("ASKING",), ("SPUBLISH", "{2}a", "message")]) == [b"OK", 0]


@pytest.mark.parametrize("command", [("COUNTKEYSINSLOT", 20_000), ("GETKEYSINSLOT", 20_000, 1)], ids=lambda command: command[0])
def test_an_error_of_a_command_for_all_shards_is_counted_once(clusters, command):
    with clusters.node().client() as client:
        assert isinstance(client.call("CLUSTER", *command), ErrorReply)
        stats = client.must("INFO", "errorstats", "commandstats").decode()
    assert "errorstat_ERR:count=1\r\n" in stats
    line = next(line for line in stats.split() if command[0].lower() in line)
    assert ":calls=1," in line and "failed_calls=1" in line
