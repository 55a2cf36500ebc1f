"""Does a cluster form, send clients where keys are, move slots under load, survive kills and restarts, and mix with Redis?

usage: cluster.py [WORD ...] [--shards N] [--jobs N] [--tls] [--slotwise PATH] [--redis PATH] [--cli PATH]

Every test is a function whose name is the sentence it proves; WORDs select those whose name holds one of them. Clusters
are made by an unmodified redis-cli. Keys are written by a client that follows redirections and remembers what it wrote.
"""

import argparse
import re
import subprocess
import sys
import threading
import time
import traceback
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import support
import tls_kit
from support import Client, ErrorReply, readable, wait_until

NODE_TIMEOUT_MS = 2000


def test_a_cluster_forms_and_sends_clients_where_keys_are(house):
    nodes = house.cluster("sss")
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
    follower = Follower(nodes)
    for number in range(300):
        follower.write(f"key:{number}", str(number))
    follower.check()


def test_slots_move_under_load_and_nothing_is_lost(house):
    nodes = house.cluster("sss")
    move_under_load(nodes)


class Load:
    """A client that writes without pause, beside what a test does. Leaving it waits for the end and tells of errors."""

    def __init__(self, nodes, keys=2000):
        self.follower, self.keys = Follower(nodes), keys
        self.stop, self.problems = threading.Event(), []
        self.thread = threading.Thread(target=self.write)

    def write(self):
        number = 0
        try:
            while not self.stop.is_set():
                self.follower.write(f"key:{number % self.keys}", str(number))
                number += 1
        except Exception as problem:  # the thread that waits for it tells
            self.problems.append(problem)

    def __enter__(self):
        self.thread.start()
        return self.follower

    def __exit__(self, *_):
        self.stop.set()
        self.thread.join()
        assert not self.problems, f"{self.problems}"


def move_under_load(nodes, slots=100):
    with Load(nodes) as follower:
        first, second = (node_id(node) for node in nodes[:2])
        for source, target in ((first, second), (second, first)):
            wait_until(lambda: agree(nodes), 15, "everybody to agree")  # the tool does not begin before
            cli("--cluster", "reshard", address(nodes[0]), "--cluster-from", source, "--cluster-to", target,
                "--cluster-slots", slots, "--cluster-yes")
    follower.check()
    wait_until(lambda: agree(nodes), 15, "everybody to agree")
    cli("--cluster", "check", address(nodes[0]))


def test_a_replica_takes_over_when_its_primary_is_killed(house):
    nodes = house.cluster("ssssss", replicas=1)
    follower = Follower(nodes)
    for number in range(200):
        follower.write(f"key:{number}", str(number))
    time.sleep(1.0)  # replication is not waited for by SET
    victim = next(node for node in nodes if is_primary(node))
    rest = [node for node in nodes if node is not victim]
    victim.process.kill()
    victim.process.wait()
    wait_until(lambda: sum(is_primary(node) for node in rest) == 3, 20, "a replica in its place")
    wait_until(lambda: all(is_ok(node) for node in rest), 20, "a cluster that works")
    follower.ports = [node.port for node in rest]
    follower.check()


def test_a_replica_without_its_primarys_data_leaves_the_place_to_it(house):
    nodes = house.cluster("sss", extra=("--appendonly", "yes"))
    primary, replica = nodes[0], house.node()
    keys = [f"{{{tag}}}" for tag in range(100) if not isinstance(ask(primary, "SET", f"{{{tag}}}", "there"), ErrorReply)]
    ask(replica, "CLUSTER", "MEET", "127.0.0.1", primary.port)
    name = node_id(primary)
    ask(primary, "CONFIG", "SET", "requirepass", "secret")  # which the replica does not know
    wait_until(lambda: ask(replica, "CLUSTER", "REPLICATE", name) == b"OK", 10,
               "the replica to know its primary")
    wait_until(lambda: knows_replicas(nodes[1:], 1), 10, "the others to know the replica")
    # First it has never had them; then it has them, but has just started and cannot know how old they are.
    for starts in (False, True):
        primary.process.kill()
        primary.process.wait()
        if starts:
            replica.process.kill()
            replica.process.wait()
            replica.start()
        wait_until(lambda: any("fail" in line[2].split(",") for line in lines(replica)), 20, "the primary to be missed")
        time.sleep(2 * NODE_TIMEOUT_MS / 1000)
        assert not is_primary(replica), "it waits for its primary"
        primary.start()  # without the password
        wait_until(lambda: is_ok(primary) and has_data(replica), 20, "both to be there again")
        assert [ask(primary, "GET", key) for key in keys] == [b"there"] * len(keys)


def test_a_manual_failover_loses_nothing(house):
    nodes = house.cluster("ssssss", replicas=1)
    follower = Follower(nodes)
    for number in range(200):
        follower.write(f"key:{number}", str(number))
    replica = next(node for node in nodes if not is_primary(node))
    known = lambda node: sum("slave" in line[2] for line in lines(node)) == 3
    wait_until(lambda: all(map(known, nodes)), 10, "everybody to know who is a replica")
    wait_until(lambda: ask(replica, "CLUSTER", "FAILOVER") == b"OK", 5, "the failover to begin")
    wait_until(lambda: is_primary(replica), 10, "the replica to be a primary")
    follower.check()


def test_a_node_remembers_its_cluster_over_a_restart(house):
    nodes = house.cluster("sss")
    node = nodes[0]
    before = ask(node, "CLUSTER", "MYID")
    node.process.kill()
    node.process.wait()
    node.start()
    assert ask(node, "CLUSTER", "MYID") == before
    wait_until(lambda: all(is_ok(node) for node in nodes), 20, "a cluster that works")


def test_messages_reach_subscribers_of_other_nodes(house):
    nodes = house.cluster("sss")
    with nodes[1].client() as subscriber:
        subscriber.call("SUBSCRIBE", "news")
        wait_until(lambda: ask(nodes[0], "PUBLISH", "news", "hello") is not None, 5, "the message to leave")
        assert subscriber.read()[0].value() == [b"message", b"news", b"hello"]


def test_ours_and_redis_are_one_cluster(house):
    nodes = house.cluster("srs")
    follower = Follower(nodes)
    for number in range(300):
        follower.write(f"key:{number}", str(number))
    follower.check()
    move_under_load(nodes)


def owner_of(nodes, key):
    return next(node for node in nodes if not isinstance(ask(node, "EXISTS", key), ErrorReply))


def blocks(node, count):
    return f"blocked_clients:{count}\r\n".encode() in ask(node, "INFO", "clients")


def test_who_waits_for_a_slot_is_sent_away_when_it_goes(house):
    nodes = house.cluster("sss")
    source = owner_of(nodes, "foo")
    target = next(node for node in nodes if node is not source)
    with source.client(timeout=10) as blocked, source.client(timeout=10) as subscriber, source.client(timeout=10) as stays:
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


def test_replicas_serve_reads_to_who_asks_for_them(house):
    nodes = house.cluster("ssssss", replicas=1)
    primary = next(node for node in nodes if is_primary(node) and not isinstance(ask(node, "EXISTS", "foo"), ErrorReply))
    assert ask(primary, "SET", "foo", "1") == b"OK"
    wait_until(lambda: knows_replicas(nodes, 3), 10, "everybody to know the replicas")
    replica = next(node for node in nodes if not is_primary(node) and primary_of(node) == node_id(primary))
    moved = ErrorReply(f"MOVED 12182 127.0.0.1:{primary.port}".encode())
    with replica.client(timeout=10) as client:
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


def test_a_cluster_that_is_down_serves_what_it_is_told_to(house):
    nodes = house.cluster("sss")
    node = owner_of(nodes, "foo")
    assert ask(node, "SET", "foo", "1") == b"OK"
    lost = next(slot for slot in range(16384) if ask(node, "CLUSTER", "COUNTKEYSINSLOT", slot) == 0 and slot != 12182)
    assert ask(node, "CLUSTER", "DELSLOTS", lost) == b"OK"
    down = ErrorReply(b"CLUSTERDOWN The cluster is down")
    with node.client(timeout=10) as client:
        wait_until(lambda: client.call("GET", "foo") == down, 5, "the cluster to be down")
        assert client.call("SPUBLISH", "foo", "x") == 0
        assert client.call("CONFIG", "SET", "cluster-allow-pubsubshard-when-down", "no") == b"OK"
        assert client.call("SPUBLISH", "foo", "x") == down
        assert client.call("CONFIG", "SET", "cluster-allow-reads-when-down", "yes") == b"OK"
        assert client.call("GET", "foo") == b"1"
        assert client.call("SET", "foo", "2") == ErrorReply(b"CLUSTERDOWN The cluster is down and only accepts read commands")
        assert client.call("CONFIG", "SET", "cluster-require-full-coverage", "no") == b"OK"
        wait_until(lambda: client.call("SET", "foo", "2") == b"OK", 10, "the cluster to be up")


def test_a_node_that_moves_to_another_port_is_found_there(house):
    nodes = house.cluster("srs")
    node, new = nodes[0], support.free_port()
    assert ask(node, "CONFIG", "SET", "port", new) == b"OK"
    node.port = new
    where = f"127.0.0.1:{new}@{new + 10000}"
    for other in nodes:
        wait_until(lambda: any(line[1].startswith(where) and line[7] == "connected" for line in lines(other)), 15, where)
    nodes[1].process.kill()
    nodes[1].process.wait()
    nodes[1].start()  # its links to the others are all new
    wait_until(lambda: all(is_ok(one) for one in nodes), 20, "a cluster that works")


def test_a_name_that_would_break_the_file_of_nodes_is_refused(house):
    node = house.node()
    for name in ("two words", "a,b", "a=b", '"'):
        assert b"invalid character" in ask(node, "CONFIG", "SET", "cluster-announce-human-nodename", name), name
    assert ask(node, "CONFIG", "SET", "cluster-announce-human-nodename", "east-1") == b"OK"


def run(tests, description, alone=(), **numbers):
    """The main program of a file of such tests. `alone` are those that run by themselves at the end; `numbers` are further
    options, numbers or words, with their defaults."""
    parser = argparse.ArgumentParser(description=description, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("words", nargs="*", metavar="WORD")
    parser.add_argument("--shards", type=int, default=2)
    parser.add_argument("--jobs", type=int, default=1, help="so many tests at a time")
    parser.add_argument("--slotwise", help="the server under test (target/quick/slotwise)")
    parser.add_argument("--redis", default="redis-server")
    parser.add_argument("--tls", action="store_true", help="everything goes over TLS")
    parser.add_argument("--cli", default="redis-cli")
    for name, default in numbers.items():
        parser.add_argument(f"--{name.replace('_', '-')}", type=type(default), default=default)
    options = parser.parse_args()
    CLI[:] = [options.cli]
    if options.tls:
        tls_kit.everywhere()
        CLI[1:] = support.TLS.tool
    chosen = [one for one in tests if not options.words or any(word in one.__name__ for word in options.words)]
    with ThreadPoolExecutor(options.jobs) as jobs:
        passed = sum(jobs.map(lambda one: attempt(one, options), [one for one in chosen if one not in alone]))
    passed += sum(attempt(one, options) for one in chosen if one in alone)
    failed = len(chosen) - passed
    print(f"{Path(sys.argv[0]).stem} with {options.shards} shards: {passed} passed, {failed} failed")
    return 1 if failed else 0


def attempt(one, options):
    """Runs one test; whether it passed."""
    start, house = time.monotonic(), House(options)
    try:
        one(house)
        print(f"ok    {one.__name__} ({time.monotonic() - start:.1f} s)", flush=True)
        return True
    except Exception as problem:
        detail = str(problem) if isinstance(problem, AssertionError) else traceback.format_exc()
        print(f"FAIL  {one.__name__}: {detail}", flush=True)
        for node in house.nodes:
            print(f"      {node.name} at {node.port}:\n{node.log_tail(12)}", flush=True)
        return False
    finally:
        house.close()


if __name__ == "__main__":
    sys.exit(run(TESTS, __doc__))
