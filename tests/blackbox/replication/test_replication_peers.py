"""Differential replication with Redis 8.8 or Valkey 9.1: random writes in both directions must leave identical data.

Slotwise runs with one and with four shards. A replica must also report no failed command.
"""

import random
import shutil
from pathlib import Path

import grammar
import pytest
import replication_kit as kit
from grammar import newer as grammar_newer
from replication_helpers import postpone_expiry
from support import wait_until

pytestmark = pytest.mark.parametrize("peer", ["r8", "v"])

OURS = ("s1", "s4")
COMMANDS_PER_ROUND = 500
FIELD_TIME_MAX = 2**46 - 1  # later times, which only Valkey accepts, are capped
AOF = ("--appendonly", "yes", "--appendfsync", "no", "--auto-aof-rewrite-percentage", "0")


def is_valkey(node):
    return "valkey_version" in node.info("server")


def write_commands(node):
    """{name: ACL categories} of all write commands and subcommands."""
    return {one[0].decode().upper(): one[6] for entry in node.must("COMMAND") for one in (entry, *entry[9])
            if b"write" in one[2] and b"module" not in one[2]}


def hash_options(d, options, values=False):
    """A FIELDS block among random options, which may repeat or conflict."""
    names = [b"m%d" % d.random.randrange(4) for _ in range(d.random.randint(1, 3))]
    block = ["FIELDS", len(names), *(word for name in names for word in ([name, d.bytes()] if values else [name]))]
    parts = [option.split() for option in d.random.choices(options, k=d.random.randint(0, 3))]
    parts.insert(d.random.choice([len(parts), d.random.randint(0, len(parts))]), block)
    return [word for part in parts for word in part]


def polygon(d):
    count = d.random.randint(3, 6)
    options = d.random.choice([[], ["STOREDIST"], ["COUNT", 3], ["COUNT", 2, "ANY"]])
    return ["polygon", grammar.geo_key(d), "BYPOLYGON", count, *(word for _ in range(count) for word in grammar.place(d)), *options]


EXPIRIES = ["EX 100000", "PXAT 4000000000000", "PXAT 9000000000000000000", "PXAT 1"]
EXTRA = [
    ("HSETEX", lambda d: [d.key("h"), *hash_options(d, [*EXPIRIES, "KEEPTTL", "FNX", "FXX", "NX", "XX"], values=True)], 8),
    ("HGETEX", lambda d: [d.key("h"), *hash_options(d, [*EXPIRIES, "PERSIST"])], 3),
    ("HPEXPIRE", lambda d: [d.key("h"), d.random.choice([10**8, 10**9, 10**14, 10**17]), *hash_options(d, ["NX", "XX", "GT", "LT"])], 5),
    ("RENAME", lambda d: d.keys(d.random.choice("hr"), 2, 2), 3),
    ("COPY", lambda d: [*d.keys(d.random.choice("hr"), 2, 2), "DB", d.random.randrange(2), "REPLACE"], 3),
    ("MOVE", lambda d: [d.key(d.random.choice("hrs")), d.random.randrange(2), "REPLACE"], 3),
    ("XADD", lambda d: [d.key("r"), "IDMP", "p", d.small(), "*", "f", "v"], 1),
    ("ZUNIONSTORE", lambda d: [d.key("z"), *grammar.numkeys(d, "z"), "AGGREGATE", "COUNT"], 1),
    ("ZINTERSTORE", lambda d: [d.key("z"), *grammar.numkeys(d, "z"), "AGGREGATE", "COUNT"], 1),
    ("GEOSEARCHSTORE", polygon, 2),
    ("DELIFEQ", lambda d: [d.key("s"), d.bytes()], 1),
]


class Writes(kit.Words):
    """The write commands of all grammars that a primary knows."""

    def __init__(self, seed, primary):
        super().__init__(random.Random(seed))
        known = {name.split("|")[0] for name in write_commands(primary)} | {"SELECT", "EVAL", "PFCOUNT"}
        entries = [(*entry, weight) for entry, weight in zip(self.table, self.weights)] + grammar_newer.commands((8, 8)) + EXTRA
        entries = [entry for entry in entries if entry[0] in known]
        self.table, self.weights = [entry[:2] for entry in entries], [entry[-1] for entry in entries]
        self.primary, self.history = primary, []

    def round(self):
        goal = len(self.history) + COMMANDS_PER_ROUND
        with self.primary.client() as client:
            while len(self.history) < goal:
                batch = self.batch()
                self.history += zip(batch, client.pipeline(batch))
            postpone_expiry(client)


def stream_groups(client, key):
    """Each group's position and pending entries. A NACKed entry has the empty owner on every server."""
    groups = [dict(zip(group[::2], group[1::2])) for group in client.must("XINFO", "GROUPS", key)]
    return [(group[b"name"], group[b"last-delivered-id"], [entry[:2] for entry in client.must("XPENDING", key, group[b"name"], "-", "+", 10**6)])
            for group in groups]


def dataset(node):
    """{(db, key): type, expiry and value}, including field expiry and consumer groups."""
    found = {}
    with node.client() as client:
        for db in node.info("keyspace"):
            client.must("SELECT", db.removeprefix("db"))
            for key in client.must("KEYS", "*"):
                kind, expiry, value = kit.content(client, key)
                if kind == b"hash":
                    times = client.must("HPEXPIRETIME", key, "FIELDS", len(value), *(field for field, _ in value))
                    value = [(*pair, min(time, FIELD_TIME_MAX)) for pair, time in zip(value, times)]
                elif kind == b"stream":
                    value = [value[0], dict(value[1][0])[b"last-generated-id"], stream_groups(client, key)]
                found[db, key] = (kind, expiry, kit.lenient(value) if kind == b"string" else value)
    return found


def compare(primary, others, history=()):
    expected = dataset(primary)
    for other in others:
        failed = [line for line in other.log().splitlines() if "CRITICAL" in line]
        assert failed == [], f"commands that failed on {other.kind}"
        found = dataset(other)
        for name in sorted(expected.keys() | found.keys()):
            if expected.get(name) != found.get(name):
                recent = "\n".join([str(entry)[:250] for entry in history if name[1] in entry[0]][-8:])
                raise AssertionError(f"{name} on {primary.kind} and {other.kind}: {kit.difference(expected.get(name), found.get(name))}\n{recent}")
    return len(expected)


def converge(primary, replicas, history=()):
    kit.wait_same_offset(primary, *replicas)
    return compare(primary, replicas, history)


def replicas_of(topology, primary, kinds, *extra):
    replicas = [topology.node(kind, "--replicaof", "127.0.0.1", str(primary.port), *extra) for kind in kinds]
    for replica in replicas:
        replica.wait_up()
    return replicas


def start_primary(topology, kind, *extra):
    # After a diskless sync the stream may start only with the replica's next periodic ACK.
    return topology.node(kind, "--repl-diskless-sync", "no", *extra)


def load_aof_of(topology, peer):
    node = kit.Node(topology.server("s4", AOF), "s4")
    topology.nodes.append(node)
    shutil.copytree(Path(peer.server.dir, "appendonlydir"), Path(node.server.dir, "appendonlydir"))
    return node.start()


def replicate_random_writes(topology, primary, kinds, seed, rounds):
    """Compares the data after each round, and after a full sync at the end."""
    replicas, writes = replicas_of(topology, primary, kinds), Writes(f"{seed} {primary.kind}", primary)
    keys = 0
    for _ in range(rounds):
        writes.round()
        keys += converge(primary, replicas, writes.history)
    assert keys > 0, "no keys were compared"
    assert primary.syncs()[0] == len(kinds), "full syncs"
    converge(primary, replicas_of(topology, primary, kinds[-1:]), writes.history)


def test_every_write_command_for_our_types_is_known(topology, peer):
    theirs = {name for name, categories in write_commands(topology.node(peer)).items() if b"@array" not in categories}
    assert theirs - write_commands(topology.node("s1")).keys() == set(), "unknown commands"


def test_random_writes_of_the_peer_are_applied_from_its_stream_and_aof(topology, peer, seed, size):
    primary = start_primary(topology, peer, *AOF)
    replicate_random_writes(topology, primary, OURS, seed, size(2, 40))
    compare(primary, [load_aof_of(topology, primary)])


@pytest.mark.parametrize("kind", [pytest.param("s1", marks=pytest.mark.soak), "s4"])
def test_random_writes_are_applied_by_the_peer(topology, peer, seed, size, kind):
    replicate_random_writes(topology, start_primary(topology, kind), [peer], seed, size(2, 40))


@pytest.mark.parametrize("kind", [pytest.param("s1", marks=pytest.mark.soak), "s4"])
def test_newer_values_reach_the_peer_through_copy_restore_and_partial_resync(topology, peer, kind):
    primary = start_primary(topology, kind)
    replicas = replicas_of(topology, primary, [peer])
    primary.must("HSETEX", "hash", "EX", 10**6, "FIELDS", 1500, *range(3000))
    primary.must("HSET", "hash", "persistent", 1)
    primary.must("SET", "string", "value")
    first, _, _ = (primary.must("XADD", "stream", "IDMP", "p", name, "*", "f", "v") for name in "aba")
    primary.must("XGROUP", "CREATE", "stream", "g", 0)
    primary.must("XREADGROUP", "GROUP", "g", "c", "STREAMS", "stream", ">")
    primary.must("XNACK", "stream", "g", "FAIL", "IDS", 1, first)
    converge(primary, replicas)
    primary.must("CLIENT", "KILL", "TYPE", "replica")
    for key in ("hash", "string", "stream"):
        for tag in "abcd":
            primary.must("COPY", key, f"{{{tag}}}{key}")
        # RDB version 15 and no checksum: neither peer accepts this footer.
        primary.must("RESTORE", f"restored {key}", 10**9, primary.must("DUMP", key)[:-10] + b"\x0f" + bytes(9))
    primary.must("FUNCTION", "LOAD", kit.LIBRARY.format(name="library"))
    primary.must("FUNCTION", "RESTORE", primary.must("FUNCTION", "DUMP")[:-10] + b"\x0f" + bytes(9), "FLUSH")
    assert converge(primary, replicas) == 18, "keys"
    assert primary.syncs()[:2] == (1, 1), "full and partial syncs"


def test_unusual_syntax_is_replicated_in_both_directions(topology, peer):
    """Each line is valid on at least one kind of primary."""
    lines = [
        "ZADD z 0x10 a -0x1p3 b 1 c 2 d 3 e 4 " + "long" * 30, "ZINCRBY z 0x2 a", "ZREMRANGEBYSCORE z (0x1 \t2",
        "ZUNIONSTORE union 1 z WEIGHTS 0x2", "ZRANGESTORE range z 0x1 9 BYSCORE", "GEOADD geo 0x1 0x2 a",
        "GEOSEARCHSTORE near geo FROMMEMBER a BYRADIUS 0x10 km", "RPUSH list 0x10 3", "SORT list STORE sorted",
        "SET s 1", "SET s 2 IFEQ 1 XX", "SET new 1 IFNE 2 NX", "MSETEX 1 m 1 EX 100000 EX 200000",
        "HSET h a 1 b 2", "HEXPIRE h 1800000000000 FIELDS 1 a", "HEXPIRE h 100000 FIELDS 1 b NX", "HEXPIRE h 200000 XX LT FIELDS 1 a",
    ]
    for kind, replica_kinds in ((peer, OURS), ("s1", [peer])):
        primary = start_primary(topology, kind)
        replicas = replicas_of(topology, primary, replica_kinds)
        history = [(line.encode().split(b" "), primary.call(*line.split(" "))) for line in lines]
        assert converge(primary, replicas, history) >= 4, history


def test_a_stream_node_without_live_entries_reaches_the_peer(topology, peer):
    primary = start_primary(topology, "s4")
    for key, entries in (("small", 2), ("large", 3000)):
        with primary.client() as client:
            client.pipeline([("XADD", key, number, "f", "v" * 30) for number in range(1, entries + 1)])
        assert primary.must("XLEN", key) == entries
        last = min(entries, 100)  # of the first node
        primary.must("XDEL", key, last)
        primary.must("XTRIM", key, "MINID", last)
    replicas = replicas_of(topology, primary, [peer])
    for key in ("small", "large"):
        assert replicas[0].must("XLEN", key) == primary.must("XLEN", key)
        primary.must("RESTORE", f"restored {key}", 0, primary.must("DUMP", key))
    assert converge(primary, replicas) == 4, "keys"


def test_function_libraries_of_the_peer_are_applied(topology, peer):
    primary = start_primary(topology, peer)
    api = "server" if is_valkey(primary) else "redis"
    replicas = replicas_of(topology, primary, ["s1"])
    primary.must("FUNCTION", "LOAD", f"#!lua name=l\n{api}.register_function{{function_name='f', flags={{'no-writes'}}, "
                                     f"callback=function() return {api}.call('ping') end}}")
    replicas += replicas_of(topology, primary, ["s4"])
    converge(primary, replicas)
    assert [replica.must("FCALL_RO", "f", 0) for replica in replicas] == [b"PONG"] * 2


def test_atomic_slot_migration_is_applied_from_the_stream_and_aof(topology, peer):
    source, target = nodes = [start_primary(topology, peer, "--cluster-enabled", "yes", *AOF) for _ in range(2)]
    for index, node in enumerate(nodes):
        node.must("CLUSTER", "ADDSLOTSRANGE", 8192 * index, 8192 * index + 8191)
        node.must("CLUSTER", "SET-CONFIG-EPOCH", index + 1)
    source.must("CLUSTER", "MEET", "127.0.0.1", target.port)
    replicas = [replicas_of(topology, node, OURS, *AOF) for node in nodes]
    wait_until(lambda: all(b"cluster_state:ok" in node.must("CLUSTER", "INFO") for node in nodes), 20, "the cluster")
    for tag in ("{b}", "{c}", "{f}"):  # slots 3300, 7365 and 3168
        source.must("SET", tag + "string", 1, "EX", 10**6)
        source.must("HSETEX", tag + "hash", "EX", 10**6, "FIELDS", 1, "f", "v")
        source.must("SADD", tag + "set", *range(2000))
        source.must("XADD", tag + "stream", "*", "f", "v")
        source.must("XGROUP", "CREATE", tag + "stream", "g", 0)
        source.must("XREADGROUP", "GROUP", "g", "c", "STREAMS", tag + "stream", ">")
    if is_valkey(source):
        source.must("CLUSTER", "FLUSHSLOT", 3168)
        source.must("CLUSTER", "SETSLOT", 1, "STABLE", "TIMEOUT", 0)
        source.must("CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", 3200, 3400, "NODE", target.must("CLUSTER", "MYID"))
    else:
        target.must("CLUSTER", "MIGRATION", "IMPORT", 3168, 3168, 3200, 3400)
    wait_until(lambda: source.must("DBSIZE") == 4 and target.call("GET", "{b}string") == b"1", 20, "the migration")
    for node, its_replicas in zip(nodes, replicas):
        converge(node, its_replicas)
        restarted = its_replicas[-1]
        restarted.end()
        restarted.server.command += ["--replicaof", "no", "one"]
        compare(node, [load_aof_of(topology, node), restarted.start()])
