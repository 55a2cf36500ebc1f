"""The keyspace events and the INFO and CLIENT INFO fields of Redis 8.8 have the same values as in Redis."""

import random

import pytest
from support import wait_until

pytestmark = pytest.mark.shards(4)

DEBUG = ("--enable-debug-command", "yes")
CREATE = {
    "string": "SET {} 1", "list": "RPUSH {} 1 2", "set": "SADD {} 1 2", "zset": "GEOADD {} 1 1 a", "hash": "HSET {} f v", "stream": "XADD {} 1-1 f v",
    "hll": "PFADD {} a", "none": "DEL {}",
}
# Commands that may replace the key `k`, and some that only modify it. Sources are named after their types.
REPLACE = [
    "SET k 1", "SET k v NX", "SET k v XX", "SET k v GET", "SET k v KEEPTTL", "SET k v EX 999", "SET k v IFEQ 1", "SET k v IFNE 1", "SETNX k v",
    "SETEX k 999 v", "PSETEX k 999000 v", "GETSET k v", "MSET k v k w", "MSET k v list w", "MSETNX k v other w", "MSETEX 2 k v list w EX 999",
    "INCR k", "INCRBYFLOAT k 1.5", "INCREX k", "INCREX k BYFLOAT 1.5 EX 999", "APPEND k v", "SETRANGE k 0 v", "SETBIT k 9 1", "BITFIELD k SET u8 0 1",
    "BITOP OR k string", "BITOP NOT k none", "PFMERGE k hll", "RENAME string k", "RENAME hash k", "RENAME k k", "RENAMENX list k", "MOVE k 1",
    "COPY list k", "COPY list k REPLACE", "COPY stream k REPLACE", "RESTORE k 0 PAYLOAD REPLACE", "RESTORE k 1 PAYLOAD REPLACE ABSTTL",
    "SORT list STORE k", "SORT none STORE k", "SUNIONSTORE k set", "SINTERSTORE k set", "SDIFFSTORE k set", "SDIFFSTORE k set set", "SUNIONSTORE k k",
    "ZUNIONSTORE k 1 zset", "ZINTERSTORE k 1 zset", "ZDIFFSTORE k 1 zset", "ZRANGESTORE k zset 0 -1", "ZRANGESTORE k none 0 -1",
    "GEOSEARCHSTORE k zset FROMMEMBER a BYRADIUS 1 km", "GEORADIUS zset 1 1 1 km STORE k", "GEORADIUSBYMEMBER zset a 1 km STOREDIST k",
    "LMOVE list k LEFT LEFT", "SMOVE set k 1", "SPOP k 1", "EVAL redis.pcall('set','k',1);redis.pcall('rename','list','k') 1 k",
]


def info(client, *sections):
    return dict(line.split(":", 1) for line in client.must("INFO", *sections).decode().splitlines() if ":" in line)


def events_of(server, payload):
    """For each command and each type of the old value: the events of `k`, in order."""
    found = {}
    with server.client() as client, server.client() as listener:
        client.must("CONFIG", "SET", "notify-keyspace-events", "KAnoc")
        listener.must("SUBSCRIBE", "__keyspace@0__:k")
        mark = ("PUBLISH", "__keyspace@0__:k", "mark")
        for line in REPLACE:
            command = [payload if word == "PAYLOAD" else word for word in line.split()]
            sources = [create.format(kind).split() for kind, create in CREATE.items() if kind in line]
            for kind, create in CREATE.items():
                client.pipeline([("DEL", "k", "other", *CREATE), *sources, create.format("k").split(), mark, command, mark])
                for _ in range(2):
                    found[line, kind] = list(iter(lambda: listener.read()[0].value()[2], b"mark"))
    return found


def test_overwritten_and_type_changed_match_redis(servers):
    found = {}
    for shards in {1, servers.shards}:
        with servers.slotwise(shards=shards) as server, server.client() as client:
            payload = client.pipeline([("SADD", "set", 1), ("DUMP", "set")])[1]
            found[shards] = events_of(server, payload)
    with servers.redis8() as peer:
        wanted = events_of(peer, payload)
    assert wanted["SET k 1", "list"] == [b"overwritten", b"type_changed", b"set"], "events of Redis"
    for shards, events in found.items():
        assert {case: (events[case], wanted[case]) for case in wanted if events[case] != wanted[case]} == {}, f"{shards} shards"


def random_write(rng):
    """A command with a deterministic effect on sizes. Keys are named after their usual types."""
    s, li, se, z, h = (f"{kind}{rng.randrange(4)}" for kind in "slezh")
    a, b = (rng.choice("slezh") + str(rng.randrange(4)) for _ in range(2))
    size, db = rng.randrange(1 << rng.randrange(13)), rng.randrange(2)
    items = rng.sample(range(1000), rng.choice([1, 1, 2, 5, 200]))
    doubled = [item for item in items for _ in range(2)]
    if rng.randrange(100) == 0:
        return rng.choice([("FLUSHDB",), ("SWAPDB", 0, 1), ("DEBUG", "RELOAD")])
    return rng.choice([
        ("SET", s, "x" * size), ("SET", s, -size), ("INCRBY", s, size**3), ("APPEND", s, "x" * size), ("SETRANGE", s, size, "x"),
        # Not on the other strings: Redis 8.8.0 miscounts SETBIT on an empty one.
        ("SETBIT", "bits", size, 1),
        ("RPUSH", li, *items), ("LPOP", li, size), ("LTRIM", li, 1, size), ("LMOVE", li, "l0", "LEFT", "RIGHT"),
        ("SADD", se, *items), ("SREM", se, *items), ("SUNIONSTORE", se, "e0", "e1"), ("ZADD", z, *doubled), ("ZPOPMIN", z, size),
        ("HSET", h, *doubled), ("HDEL", h, "f", *items), ("HSETEX", h, "EX", 9999, "FIELDS", 1, "f", "v"), ("HPERSIST", h, "FIELDS", 1, "f"),
        ("DEL", a, b), ("EXPIRE", a, 9999), ("RENAME", a, b), ("COPY", a, b, "REPLACE"), ("MOVE", a, db), ("SELECT", db), ("XADD", a, "*", "f", "v"),
        # The undeclared key makes the script roll back and run again with all shards.
        ("EVAL", "redis.pcall('rpush', KEYS[1], 1, 2); redis.pcall('append', ARGV[1], 'xy')", 1, li, s),
    ])


def test_keysizes_match_redis(servers, seed, size):
    rng = random.Random(seed)
    with servers.redis8(*DEBUG) as peer, servers.slotwise(*DEBUG) as server, peer.client() as theirs, server.client() as client:
        for _ in range(size(100, 2000)):
            commands = [random_write(rng) for _ in range(10)]
            theirs.pipeline(commands)
            client.pipeline(commands)
            wanted = info(theirs, "keysizes")
            wait_until(lambda wanted=wanted: info(client, "keysizes") == wanted, 2, f"{wanted} after {[command[:2] for command in commands]}")


def test_subexpiry_counts_hashes_with_a_field_ttl(servers):
    with servers.slotwise(*DEBUG) as server, server.client() as client:
        for line, count in [
            ("HSET small f v g v", 0), (f"HSET big f v g {'x' * 100}", 0), ("HEXPIRE small 999 FIELDS 2 f g", 1), ("HEXPIRE big 999 FIELDS 1 f", 2),
            ("COPY big copy", 3), ("DEBUG RELOAD", 3), ("HPERSIST small FIELDS 1 f", 3), ("HSET small g w", 2), ("HPEXPIRE big 1 FIELDS 1 f", 1),
            ("SET copy v", 0),
        ]:
            client.must(*line.split())
            wait_until(lambda count=count: info(client, "keyspace").get("db0", "").endswith(f",subexpiry={count}"), 5, f"{count} after {line}")


def test_client_fields_match_redis(servers):
    def transcript(server):
        seen = []
        with server.client() as admin:
            with server.client() as client:
                client_id = client.must("CLIENT", "ID")
                for line in ("SET a 1", "WATCH a b c", "WATCH a", "UNWATCH", "WATCH a", "MULTI", "EXEC", "WATCH b", "RESET", "WATCH c"):
                    client.must(*line.split())
                    fields = dict(field.split(b"=") for field in admin.must("CLIENT", "LIST", "ID", client_id).split())
                    seen.append((line, info(admin, "clients")["watching_clients"], fields[b"watch"], fields[b"tot-net-in"], fields[b"tot-cmds"]))
                fields = dict(field.split(b"=") for field in client.must("CLIENT", "INFO").split())
                seen.append((fields[b"tot-cmds"], int(fields[b"tot-net-out"]) - len(str(client_id))))
                assert not info(admin, "threads")["io_thread_" + fields[b"io-thread"].decode()].startswith("clients=0,")
            wait_until(lambda: info(admin, "clients")["watching_clients"] == "0", 5, "the watch of a closed client to end")
        return seen

    # The client must stay on the thread that CLIENT INFO names.
    with servers.redis8() as peer, servers.slotwise("--move-clients", "no") as server:
        assert transcript(server) == transcript(peer), "fields"


def assert_same_transcript(servers, transcript):
    with servers.redis8(*DEBUG).start().client() as theirs, servers.slotwise(*DEBUG).start().client() as ours:
        assert list(transcript(ours)) == list(transcript(theirs))


def test_pipeline_statistics_match_redis(servers):
    def transcript(client):
        for length in 1, 5:
            client.pipeline([("PING",)] * length)
            yield client.must("CLIENT", "INFO").split()[-3:]

    assert_same_transcript(servers, transcript)


def test_slow_log_limits_and_statistics_match_redis(servers):
    def transcript(client):
        for arguments in 2, 4, 5:
            client.must("CONFIG", "SET", "slowlog-log-slower-than", 0, "slowlog-entry-max-argc", arguments, "slowlog-entry-max-string-len", 6)
            client.must("SADD", "key", "a long member", "b", "c")
            yield client.must("SLOWLOG", "GET", 1)[0][3]
        client.must("CONFIG", "SET", "slowlog-log-slower-than", -1)
        client.must("SLOWLOG", "RESET")
        fields = dict(field.split("=") for field in info(client, "commandstats")["cmdstat_sadd"].split(","))
        yield list(fields), fields["slowlog_count"], int(info(client, "stats")["slowlog_commands_count"]) >= 6
        client.must("CONFIG", "RESETSTAT")
        yield {name: value for name, value in info(client, "stats").items() if name.startswith("slowlog_")}

    assert_same_transcript(servers, transcript)


@pytest.mark.parametrize("kind", ["slotwise", "redis8"])
def test_active_and_lazy_expiry_are_counted_separately(servers, kind):
    names = "expired_keys", "expired_keys_active", "expired_subkeys", "expired_subkeys_active"
    with getattr(servers, kind)(*DEBUG).start().client() as client:
        client.must("DEBUG", "SET-ACTIVE-EXPIRE", 0)
        client.must("CLIENT", "LIST")  # waits for all cores; until one knows that loading has ended, reads only hide its expired keys
        client.pipeline([("PSETEX", "a", 1, 1), ("PSETEX", "b", 1, 1), ("HSETEX", "h", "PX", 1, "FIELDS", 2, "a", 1, "b", 1), ("SET", "c", 1)])
        wait_until(lambda: client.pipeline([("GET", "a"), ("HGET", "h", "a")]) == [None, None], 10, "lazy expiry")
        client.must("RESTORE", "past", 1, client.must("DUMP", "c"), "ABSTTL")
        client.must("DEBUG", "SET-ACTIVE-EXPIRE", 1)
        wait_until(lambda: [info(client, "stats")[name] for name in names] == ["3", "1", "2", "1"], 10, "the counters")


def test_nested_commands_expire_unnamed_keys_as_in_redis(servers):
    def transcript(client):
        client.must("DEBUG", "SET-ACTIVE-EXPIRE", 0)
        for setting, *words in ("no", "SCAN", 0), ("yes", "SCAN", 0), ("yes", "RANDOMKEY"):
            client.must("CONFIG", "SET", "lazyexpire-nested-arbitrary-keys", setting)
            for commands in [words], [("MULTI",), words, ("EXEC",)], [("EVAL", "return redis.call(unpack(ARGV))", 0, *words)]:
                client.must("PSETEX", "key", 1, "value")
                wait_until(lambda: client.must("KEYS", "*") == [], 10, "the key to expire")
                yield setting, commands, client.pipeline(commands), client.must("DBSIZE")

    assert_same_transcript(servers, transcript)


def test_randomkey_ends_if_it_may_not_delete_the_expired_keys(servers):
    """Redis 8.8.0 does not reply in this case."""
    with servers.slotwise(*DEBUG, "--lazyexpire-nested-arbitrary-keys", "no").start().client() as client:
        client.pipeline([("DEBUG", "SET-ACTIVE-EXPIRE", 0), ("MSETEX", 1, "key", "value", "PXAT", 1)])
        assert client.transaction([("RANDOMKEY",), ("DBSIZE",)]) == [b"key", 1]


def test_a_replica_counts_its_sync_attempts(servers):
    peer, server = servers.redis8("--repl-diskless-sync-delay", "0"), servers.slotwise("--repl-diskless-load", "flushdb")
    with peer, server, peer.client() as primary, server.client() as replica:
        def is_up_after(attempts):
            fields = info(replica, "replication")
            return "master_link_up_since_seconds" in fields and (fields["master_current_sync_attempts"], fields["master_total_sync_attempts"]) == attempts

        primary.must("SET", "new", "four")
        replica.must("RPUSH", "old", 1)
        replica.must("REPLICAOF", "127.0.0.1", peer.port)
        wait_until(lambda: is_up_after(("1", "1")), 10, "the full sync")
        wait_until(lambda: info(replica, "keysizes") == {"db0_distrib_strings_sizes": "4=1"}, 5, "the sizes of the primary's keys")
        primary.must("CLIENT", "KILL", "TYPE", "replica")
        wait_until(lambda: is_up_after(("1", "2")), 10, "the reconnection")


@pytest.mark.parametrize("kind", ["slotwise", "redis8"])
def test_info_all_has_every_section_of_the_default(servers, kind):
    with getattr(servers, kind)() as server, server.client() as client:
        def sections(*words):
            return {line for line in client.must("INFO", *words).splitlines() if line.startswith(b"# ")}

        assert b"# Modules" in sections()
        assert sections() <= sections("all")
