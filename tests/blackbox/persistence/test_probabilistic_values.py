"""The probabilistic types as values: snapshots, the AOF, replication, slot migration, scripts and the generic commands."""

import random

import pytest
from migration_kit import MOVING, REDIS, finish, form, key, prevent_pause, start_and_hold
from persistence_kit import kill, rewritten, succeeds
from support import ErrorReply, wait_until

DEBUG = ("--enable-debug-command", "yes")

#: For each key, the command that creates it and the one that adds items. The large ones are written incrementally.
VALUES = {
    "bloom": ("BF.RESERVE 0.01 20", "BF.MADD"),
    "bloom:large": ("BF.RESERVE 0.01 200000", "BF.MADD"),
    "cuckoo": ("CF.RESERVE 32 EXPANSION 2", "CF.INSERT ITEMS"),
    "cuckoo:large": ("CF.RESERVE 200000", "CF.INSERTNX ITEMS"),
    "count-min": ("CMS.INITBYDIM 20000 3", "CMS.INCRBY"),
    "top-k": ("TOPK.RESERVE 10", "TOPK.ADD"),
    "top-k:large": ("TOPK.RESERVE 1000 50 3 0.9", "TOPK.INCRBY"),
    "t-digest": ("TDIGEST.CREATE COMPRESSION 20", "TDIGEST.ADD"),
}


def on_key(command, name):
    first, *rest = command.split()
    return first, name, *rest


def create(client, prefix=""):
    for name, (command, _) in VALUES.items():
        client.must(*on_key(command, prefix + name))


def add(client, generator, prefix="", rounds=5):
    """Adds items to every value. The read in between makes the t-digest compress."""
    for _ in range(rounds):
        for name, (_, command) in VALUES.items():
            client.must(*on_key(command, prefix + name), *(generator.randrange(1, 1000) for _ in range(40)))
        if generator.random() < 0.5:
            client.must("TDIGEST.QUANTILE", prefix + "t-digest", 0.5)


def merge(client):
    """Merges into keys on every shard."""
    for number in range(4):
        client.must("CMS.INITBYDIM", f"sum:{number}", 20000, 3)
        client.must("CMS.MERGE", f"sum:{number}", 2, "count-min", f"sum:{max(number - 1, 0)}", "WEIGHTS", 2, 1)
        client.must("TDIGEST.MERGE", f"merged:{number}", 1, "t-digest")
        client.must("TDIGEST.ADD", f"merged:{number}", number)


def digest(client):
    return client.must("DEBUG", "DIGEST")


@pytest.mark.shards(1, 4)
def test_the_aof_restores_identical_values_under_other_defaults(servers, seed):
    generator = random.Random(seed)
    server = servers.slotwise(*DEBUG, "--appendonly", "yes").start()
    with server.client() as client:
        create(client)
        client.must("PEXPIREAT", "t-digest", 9_000_000_000_000)
        add(client, generator)
        client.must("BGREWRITEAOF")
        add(client, generator)
        wait_until(lambda: rewritten(client), 20, "the rewrite")
        client.must("CONFIG", "SET", "bf-initial-size", 3, "cf-bucket-size", 5)
        client.pipeline([("BF.MADD", "implicit:b", *range(9)), ("CF.ADD", "implicit:c", "x")])
        merge(client)
        add(client, generator)
        expected = digest(client)
    kill(server)
    succeeds("check", server.dir)
    with server.start().client() as client:
        assert digest(client) == expected
        assert client.must("PEXPIRETIME", "t-digest") == 9_000_000_000_000


def test_a_snapshot_restores_identical_values(servers, seed, scratch):
    server = servers.slotwise(*DEBUG).start()
    with server.client() as client:
        create(client)
        add(client, random.Random(seed))
        expected = digest(client)
        client.must("DEBUG", "RELOAD")
        assert digest(client) == expected
    succeeds("backup", "--port", server.port, scratch / "dump.rdb")
    succeeds("check", scratch / "dump.rdb")
    with servers.slotwise(*DEBUG, "--dir", str(scratch), shards=3).start().client() as client:
        assert digest(client) == expected


def test_a_replica_stays_identical_while_both_sides_read(servers, seed):
    generator = random.Random(seed)
    primary = servers.slotwise(*DEBUG, "--repl-diskless-sync-delay", "0").start()
    with primary.client() as client, servers.slotwise(*DEBUG, "--cf-max-expansions", "1", shards=3).start().client() as replica:
        create(client)
        add(client, generator)
        replica.must("REPLICAOF", "127.0.0.1", primary.port)
        add(client, generator)
        wait_until(lambda: b"master_link_status:up" in replica.must("INFO", "replication"), 20, "the full sync")
        for _ in range(5):
            add(client, generator, rounds=1)
            replica.must("TDIGEST.CDF", "t-digest", 500)
        merge(client)
        assert client.must("WAIT", 1, 0) == 1
        assert digest(replica) == digest(client)
        assert replica.call("CF.COMPACT", "cuckoo").startswith(b"READONLY")


def test_a_t_digest_stays_identical_after_the_primary_has_loaded_its_snapshot(servers):
    primary = servers.slotwise(*DEBUG, "--repl-diskless-sync-delay", "0").start()
    with servers.slotwise(*DEBUG).start().client() as replica:
        replica.must("REPLICAOF", "127.0.0.1", primary.port)
        wait_until(lambda: b"master_link_status:up" in replica.must("INFO", "replication"), 20, "the full sync")
        with primary.client() as client:
            client.must("TDIGEST.CREATE", "t")
            client.must("TDIGEST.ADD", "t", *range(500))
            client.must("DEBUG", "RELOAD")
            client.must("TDIGEST.ADD", "t", *range(0, 900, 3))
            assert client.must("WAIT", 1, 0) == 1
            assert digest(replica) == digest(client)


def test_slot_migration_moves_values_that_are_being_written(clusters, servers, seed):
    source, target = form(clusters, ["s2", "s3"])
    prefix = key(MOVING[0])
    with source.client() as client, servers.slotwise().start().client() as twin:
        for one in client, twin:
            create(one, prefix)
            add(one, random.Random(seed), prefix)
            one.must("TDIGEST.QUANTILE", prefix + "t-digest", 0.5)
        start_and_hold(REDIS, source, target)
        for one in client, twin:
            add(one, random.Random(seed + 1), prefix)
        prevent_pause(source, False)
        finish(REDIS, source, target)
        with target.client() as moved:
            for name in VALUES:
                assert moved.must("DUMP", prefix + name) == twin.must("DUMP", prefix + name), name


@pytest.mark.shards(4)
def test_copy_and_rename_keep_values_on_every_shard(servers, seed):
    with servers.slotwise(*DEBUG).start().client() as client:
        create(client)
        add(client, random.Random(seed))
        for name in VALUES:
            expected = client.must("DEBUG", "DIGEST-VALUE", name)
            for number in range(6):
                assert client.must("COPY", name, f"copy:{number}", "REPLACE") == 1
                client.must("RENAME", f"copy:{number}", f"renamed:{number}")
                assert client.must("DEBUG", "DIGEST-VALUE", f"renamed:{number}") == expected
            client.must(*on_key(VALUES[name][1], "renamed:0"), 5000, 5000)
            assert client.must("DEBUG", "DIGEST-VALUE", name) == expected != client.must("DEBUG", "DIGEST-VALUE", "renamed:0")


@pytest.mark.shards(4)
def test_a_script_that_restarts_on_all_shards_writes_once(servers):
    script = """
        local replies = {redis.call(ARGV[1], KEYS[1], unpack(ARGV, 2))}
        for number = 1, 20 do redis.call('EXISTS', 'undeclared:' .. number) end
        return replies
    """
    with servers.slotwise(*DEBUG).start().client() as client:
        create(client)
        create(client, "twin:")
        for number, (name, (_, command)) in enumerate(VALUES.items()):
            words = (*command.split(), *range(1, 101))
            # A script that has restarted once takes all shards at once, so each key gets a script of its own.
            assert client.must("EVAL", f"{script} -- {number}", 1, name, *words) == [client.must(words[0], f"twin:{name}", *words[1:])]
            assert len(set(client.must("DEBUG", "DIGEST-VALUE", name, f"twin:{name}"))) == 1, name


def test_writes_break_watches_and_send_only_generic_events(server, client):
    client.must("CONFIG", "SET", "notify-keyspace-events", "EAn")
    with server.client() as subscriber, server.client() as watcher:
        subscriber.must("PSUBSCRIBE", "__keyevent@0__:*")
        for name, (creates, adds) in VALUES.items():
            client.must(*on_key(creates, name))
            watcher.must("WATCH", name)
            client.must(*on_key(adds, name), 1, 1)
            assert watcher.transaction([("PING",)]) is None
            client.must("DEL", name)
            events = [subscriber.read()[0].value()[2:] for _ in range(2)]
            assert events == [[b"__keyevent@0__:new", name.encode()], [b"__keyevent@0__:del", name.encode()]]


def test_memory_is_reported_and_freed_lazily(client):
    def memory(field):
        return int(dict(line.split(":") for line in client.must("INFO", "memory").decode().split() if ":" in line)[field])

    before = memory("used_memory")
    client.must("CF.RESERVE", "large", 1 << 26)
    assert 1 << 26 < client.must("MEMORY", "USAGE", "large") < (1 << 26) + 1000
    wait_until(lambda: memory("used_memory") > before + (1 << 25), 10, "the filter to be counted")
    assert client.must("OBJECT", "ENCODING", "large") == b"raw"
    assert client.must("SCAN", 0, "TYPE", "MBbloomCF")[1] == [b"large"]
    assert isinstance(client.call("GET", "large"), ErrorReply)
    client.must("UNLINK", "large")
    wait_until(lambda: memory("lazyfreed_objects") == 1 and memory("used_memory") < before + (1 << 25), 10, "the filter to be freed")
