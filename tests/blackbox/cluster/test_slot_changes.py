"""Slot changes are saved, answered as by Redis, and atomic with respect to writes."""

import re
import threading
import time
from pathlib import Path

import support
from cluster_kit import ask, is_ok, kill, node_id, owners
from support import Beside, wait_until


def pair(clusters, kind="s"):
    """Two primaries; the first has all slots, and what the second says of slots counts more."""
    nodes = [clusters.node(kind) for _ in range(2)]
    for epoch, node in enumerate(nodes, 1):
        assert ask(node, "CLUSTER", "SET-CONFIG-EPOCH", epoch) == b"OK"
    assert ask(nodes[0], "CLUSTER", "ADDSLOTSRANGE", 0, 16383) == b"OK"
    ask(nodes[0], "CLUSTER", "MEET", "127.0.0.1", nodes[1].port)
    wait_until(lambda: all(is_ok(node) for node in nodes), 20, "a cluster that works")
    return nodes


class Saves(Beside):
    """Counts how often nodes.conf is replaced, or at least those saves that it sees."""

    def __init__(self, node):
        super().__init__()
        self.file, self.seen = Path(node.dir) / "nodes.conf", set()

    def watch(self):
        while not self.stop.is_set():
            self.seen.add(self.file.stat().st_mtime_ns)
            time.sleep(0.001)


def test_slots_that_a_pipeline_moves_are_saved_together_and_survive_a_kill(clusters, size):
    source, target = pair(clusters)
    new, count = node_id(target), size(2560, 8192)  # saved in batches of up to 1,024
    moved, kept = f"0-{count - 1}", f"{count}-16383"
    for node, left in ((target, moved), (source, kept)):
        with node.client() as client, Saves(node) as saves:
            found = client.pipeline([("CLUSTER", "SETSLOT", slot, "NODE", new) for slot in range(count)])
            kill(node)
        assert set(found) == {b"OK"}
        assert len(saves.seen) < count / 8, f"{len(saves.seen)} saves"
        conf = (Path(node.dir) / "nodes.conf").read_text().splitlines()
        assert next(line for line in conf if "myself" in line).split()[8:] == [left]
        node.start()
    wait_until(lambda: owners(source) == owners(target) and is_ok(source) and is_ok(target), 20, "both to agree")
    assert [slots for _, slots in owners(source)] == [slots for _, slots in sorted([(new, [moved]), (node_id(source), [kept])])]


def test_a_pipeline_of_slot_changes_is_answered_as_by_redis(clusters):
    def change(*words):
        return ("CLUSTER", "SETSLOT", *words)

    def told(kind):
        """All replies, with letters for nodes, and what has been counted."""
        nodes = pair(clusters, kind)
        one, two = map(node_id, nodes)
        nobody, seen = "0123456789" * 4, []
        reply = lambda word: ("CLIENT", "REPLY", word)
        with nodes[0].client() as client, nodes[1].client() as other:
            client.must("SET", "bar", "here")  # slot 5061; that of foo is 12182
            client.must("ACL", "SETUSER", "some", "on", "nopass", "~*", "+@all", "-cluster|addslots")
            seen += client.pipeline([
                change(1, "NODE", two), change(5061, "NODE", two), change(2, "NODE", nobody), change(16384, "NODE", two),
                change("x", "STABLE"), change(2), change(2, "NONSENSE"), change(3, "MIGRATING", two), change(3, "STABLE"),
                change(12182, "NODE", two), ("GET", "foo"), ("GET", "bar"), change(12182, "NODE", one), ("GET", "foo"),
                change(3, "MIGRATING", two), ("MULTI",), change(3, "STABLE"), change(4, "MIGRATING", nobody), ("GET", "bar"),
                ("EXEC",), ("CLUSTER", "DELSLOTS", 7, 8), ("CLUSTER", "DELSLOTS", 8, 9), ("CLUSTER", "ADDSLOTS", 7),
                ("CLUSTER", "ADDSLOTSRANGE", 7, 8), change(7, "NODE", two), ("CLUSTER", "ADDSLOTS", 8),
            ])
            # Keys that came while the slot was only on its way keep it here.
            client.must(*change(12182, "NODE", two))
            client.must(*change(12182, "IMPORTING", two))
            seen += client.pipeline([("ASKING",), ("SET", "foo", "new")])
            seen += client.pipeline([change(12182, "NODE", one), change(12182, "NODE", two), ("GET", "foo")])
            # Some replies are left out.
            client.send_raw(b"".join(support.encode(*words) for words in (
                change(3, "STABLE"), change("x", "STABLE"), reply("SKIP"), change("x", "STABLE"), change(3, "STABLE"), reply("OFF"),
                change(3, "STABLE"), change(3, "STABLE"), reply("ON"), change(3, "STABLE"), change(3, "NONSENSE"), ("PING",))))
            seen += [client.read()[0].value() for _ in range(7)]
            seen += client.pipeline([("AUTH", "some", "any"), change(3, "STABLE"), change("x", "STABLE"), ("CLUSTER", "ADDSLOTS", 1),
                                     change(3, "STABLE"), change(3, "STABLE"), ("AUTH", "default", "any")])
            counted = [re.sub("usec.*?,(?=rej)|,slowlog.*", "", line) for line in client.call("INFO", "commandstats", "errorstats").decode().split()
                       if "slot" in line or "errorstat" in line]
            other.must("CLUSTER", "REPLICATE", one)
            seen += other.pipeline([change(3, "STABLE"), change(1, "NODE", two), change("x")])
        letters = {one: "ONE", two: "TWO", str(nodes[1].port): "PORT", "this user": "User some"}  # the last in Redis 7.0
        return [re.sub("|".join(letters), lambda found: letters[found[0]], str(one)) for one in seen] + sorted(counted)

    ours, theirs = told("s"), told("r")
    assert [pair for pair in zip(ours, theirs) if pair[0] != pair[1]] == []
    assert len(ours) == len(theirs)


def test_no_write_is_acknowledged_and_left_behind_when_its_slot_goes(clusters, size):
    source, target = pair(clusters)
    to = node_id(target)

    def give(*requests):
        """A way to give slots away; what it returns is whether that worked."""
        return lambda client, slot: set(client.pipeline([tuple(slot if word == "SLOT" else word for word in words)
                                                         for words in requests])) == {b"OK"}

    one = ("CLUSTER", "SETSLOT", "SLOT", "NODE", to)
    ways = {"alone": give(one), "twice": give(one, one), "all": give(("CLUSTER", "FLUSHSLOTS")), "reset": give(("CLUSTER", "RESET"))}
    given = dict.fromkeys(ways, 0)
    for name, way in ways.items():
        if name == "all":  # from here on the node is alone
            for node, other in ((source, target), (target, source)):
                assert ask(node, "CLUSTER", "FORGET", node_id(other)) == b"OK"
            assert ask(source, "CLUSTER", "FLUSHSLOTS") == b"OK"
            ask(source, "CONFIG", "SET", "cluster-node-timeout", 100)  # a node that had no slots waits for that long
        with source.client() as changer, source.client() as writer:
            turns = size(5, 9) if name in {"all", "reset"} else size(25, 61)
            for turn in range(turns):
                if name in {"all", "reset"}:
                    assert changer.call("CLUSTER", "ADDSLOTSRANGE", 0, 16383) == b"OK"
                    wait_until(lambda: is_ok(source), 10, "the node to serve again")
                    assert set(writer.pipeline([("SET", number, "") for number in range(50)])) == {b"OK"}  # on all cores
                    changer.must("FLUSHALL")
                key, answers = f"{name}:{turn}", []
                late = threading.Timer(turn % 8 / 5_000, lambda: answers.append(writer.call("SET", key, "value")))
                races = turn < turns - 1  # the last write comes after the change, which therefore wins at least once
                if races:
                    late.start()
                is_given = way(changer, changer.call("CLUSTER", "KEYSLOT", key))
                if not races:
                    late.start()
                late.join()
                given[name] += is_given
                assert not (is_given and answers == [b"OK"]), f"{name}: {key} is left behind"
                if not is_given:
                    changer.must("DEL", key)
                    if name in {"all", "reset"}:
                        changer.must("CLUSTER", "FLUSHSLOTS")
    assert min(given.values()) > 0, given
