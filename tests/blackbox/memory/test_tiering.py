"""Values that are compressed or on disk behave like all others, and a failing disk causes errors instead of wrong results."""

import json
import os
import random
import re
import resource
import subprocess
from pathlib import Path

import migration_kit
import programs
import pytest
import support
from cluster_kit import DEBUG, kill, log_of
from dataset_kit import Values, fill, must_all
from process_kit import info_number, repeating, startup_error, wait_until_idle
from support import ErrorReply, readable, wait_until

pytestmark = pytest.mark.jemalloc

MIB = 1 << 20
LIMIT = 12 * MIB
VALUE_BYTES = 4000
KEYS = 5 * LIMIT // VALUE_BYTES
PLAIN = (*DEBUG, "--save", "", "--rdbcompression", "no", "--repl-diskless-sync-delay", "0")
COMPRESSED = (*PLAIN, "--value-compression", "yes")
DISK = (*PLAIN, "--maxmemory", str(LIMIT), "--tier-dir", ".", "--tier-max-size", "128mb")
STRESSED = (*DISK, "--tier-stress", "yes")


def stat(client, name):
    return info_number(client, "tiering", f"tier_{name}")


def used(client):
    return info_number(client, "memory", "used_memory")


def noise(n, version=0):
    return random.Random(n + (version << 32)).randbytes(VALUE_BYTES)


def record(n):
    r = random.Random(n)
    fields = {f"{random.Random(field).getrandbits(64):x}": r.choice([True, None, "unknown", r.randrange(99)]) for field in range(35)}
    return json.dumps(fields, separators=(",", ":")).encode()


def batches(numbers):
    return (numbers[at:at + 100] for at in range(0, len(numbers), 100))


def store(client, numbers, value=noise, prefix="k"):
    for batch in batches(numbers):
        must_all(client, [("SET", f"{prefix}{n}", value(n)) for n in batch])


def verify(client, numbers, value=noise, prefix="k"):
    for batch in batches(numbers):
        assert client.pipeline([("GET", f"{prefix}{n}") for n in batch]) == [value(n) for n in batch]


def store_until_full(client):
    """The numbers of the keys that were accepted."""
    accepted = []
    for batch in batches(range(KEYS)):
        replies = client.pipeline([("SET", f"k{n}", noise(n)) for n in batch])
        accepted += [n for n, reply in zip(batch, replies) if reply == b"OK"]
        if replies[-1].startswith(b"OOM"):
            return accepted
    pytest.fail("no write was refused")


def on_disk(client, count):
    """The names of some keys whose values are not in memory."""
    sizes = client.pipeline([("MEMORY", "USAGE", f"k{n}") for n in range(1000)])
    return [f"k{n}" for n, size in enumerate(sizes) if size and size < 100][:count]


def tier_file(server):
    return next(fd for fd in Path(f"/proc/{server.pid}/fd").iterdir() if "slotwise-tier" in os.path.realpath(fd))


def wait_for_info(client, line):
    wait_until(lambda: line in client.must("INFO", "all"), 60, line)


def assert_within_limit(client):
    assert stat(client, "disk_value_bytes") > 3 * LIMIT
    wait_until(lambda: used(client) <= LIMIT, 30, "memory to be within maxmemory")


def test_compression_halves_the_memory_of_json_records_even_after_reads_and_a_restart(servers):
    server, numbers = servers.slotwise(*PLAIN).start(), range(20_000)
    client, records = server.client(), [record(n) for n in range(2000)] * 10
    store(client, numbers, records.__getitem__)
    plain, digest = used(client), client.must("DEBUG", "DIGEST")
    client.must("CONFIG", "SET", "value-compression", "yes")
    wait_until(lambda: stat(client, "compressed_values") == len(numbers), 60, "compression")
    assert stat(client, "compressed_dictionaries") >= 1
    verify(client, numbers, records.__getitem__)
    wait_until(lambda: used(client) < plain / 2, 30, "the cached copies to be dropped")
    wait_until_idle(server.pid)
    client.must("DEBUG", "RELOAD")
    assert client.must("DEBUG", "DIGEST") == digest
    wait_until(lambda: used(client) < plain / 2, 60, "compression")
    client.must("FLUSHALL", "SYNC")
    assert [stat(client, f"compressed_{name}") for name in ("values", "stored_bytes", "cached_bytes")] == [0, 0, 0]


def test_compression_comes_before_the_eviction_policy_and_leaves_random_bytes_alone(servers):
    client = servers.slotwise(*COMPRESSED, "--maxmemory", str(LIMIT)).start().client()
    store(client, range(KEYS // 2), lambda n: b"%08d" % n * 500, prefix="text")
    accepted = store_until_full(client)
    assert stat(client, "compressed_values") <= KEYS // 2
    verify(client, accepted)


@pytest.mark.shards(1)
@pytest.mark.parametrize("options", [(*COMPRESSED, "--maxmemory", str(LIMIT)), DISK], ids=["compressed", "disk"])
def test_no_client_can_tell_that_a_value_has_become_cold(servers, options, seed):
    server = servers.slotwise(*options, "--tier-min-value-size", "32", "--notify-keyspace-events", "KA").start()
    client, watcher = server.client(), server.client(resp=3)
    names = [name for _, name in fill(client, Values(seed), 100, streams=False)]
    special = [("HSET", "table", "long", "x" * 500, "f", "y" * 60), ("JSON.SET", "tree", "$", json.dumps(["text"] * 2000)),
               ("JSON.SET", "text", "$", json.dumps(["text"] * 200)), ("SETRANGE", "raw", 35, "x"), ("RPUSH", "queue", *["z" * 90] * 300),
               ("SADD", "members", *(f"member:{n}" for n in range(300))), ("ZADD", "ranks", *(n // 2 for n in range(600)))]
    names += [command[1] for command in special]
    must_all(client, [*special, ("HDEL", "table", "long"), *(("PERSIST", name) for name in names)])
    client.must("SREM", "members", *(f"member:{n}" for n in range(150)))
    client.must("CONFIG", "SET", "hash-max-listpack-entries", 1, "zset-max-listpack-entries", 1, "list-max-listpack-size", 1)
    looks = [("INFO", "keysizes"), ("HKEYS", "table"), ("SMEMBERS", "members")]
    looks += [(*command, name) for command in (["TYPE"], ["OBJECT", "ENCODING"], ["DUMP"], ["DEBUG", "DIGEST-VALUE"]) for name in names]
    must_all(watcher, [("CLIENT", "TRACKING", "on"), ("WATCH", *names), ("PSUBSCRIBE", "__keyspace*")])
    before = must_all(watcher, looks)
    sizes = {name: client.must("MEMORY", "USAGE", name) for name in ("tree", "text", "queue", "members", "ranks", "table")}
    client.must("CONFIG", "SET", "maxmemory", 1)
    for name, size in sizes.items():
        wait_until(lambda name=name, size=size: client.must("MEMORY", "USAGE", name) < size, 30, f"{name} to become cold")
    client.must("CONFIG", "SET", "maxmemory", LIMIT)
    assert must_all(watcher, looks) == before  # an invalidation or a notification would be among the replies
    assert watcher.transaction([("PING",)]) == [b"PONG"]


@pytest.mark.shards(2, soak=(1, 8, "2-epoll"))
@pytest.mark.parametrize("appendonly", ["no", "yes"])
def test_five_times_the_memory_is_saved_during_writes_and_loaded_again(servers, appendonly):
    server = servers.slotwise(*DISK, "--appendonly", appendonly).start()
    client = server.client()
    store(client, range(KEYS))
    assert_within_limit(client)
    digest = client.must("DEBUG", "DIGEST")
    client.must("BGSAVE" if appendonly == "no" else "BGREWRITEAOF")
    must_all(client, [[("APPEND", f"k{n}", "x"), ("DEL", f"k{n}"), ("RENAME", f"k{n}", n)][n % 3] for n in range(0, KEYS, 10)])
    if appendonly == "no":
        wait_for_info(client, b"rdb_bgsave_in_progress:0")
    else:
        client.must("WAITAOF", 1, 0, 0)
        digest = client.must("DEBUG", "DIGEST")
    kill(server)
    client = server.start().client()
    assert_within_limit(client)
    assert info_number(client, "memory", "used_memory_peak") < 2.5 * LIMIT
    assert client.must("DEBUG", "DIGEST") == digest


def test_five_times_the_memory_is_replicated_backed_up_and_restored(servers, scratch):
    primary = servers.slotwise(*DISK).start()
    client = primary.client()
    store(client, range(KEYS))
    replica = servers.slotwise(*DISK).start().client()
    replica.must("REPLICAOF", "127.0.0.1", primary.port)
    wait_for_info(replica, b"master_link_status:up")
    must_all(client, [("APPEND", f"k{n}", "x") for n in range(0, KEYS, 10)])
    assert client.must("WAIT", 1, 0) == 1
    assert_within_limit(replica)
    tool = [Path(support.default_slotwise()).with_name("slotwise-dump"), "--tier-dir", scratch]
    for words in (["backup", "-p", str(primary.port), "a.rdb"], ["export", "a.rdb", "b.rdb"], ["restore", "b.rdb", "restored"]):
        subprocess.run([*tool, *words], cwd=scratch, check=True, timeout=120)
    restored = servers.slotwise(*DISK, "--dir", str(scratch / "restored")).start().client()
    assert client.must("DEBUG", "DIGEST") == replica.must("DEBUG", "DIGEST") == restored.must("DEBUG", "DIGEST")


def test_five_times_the_memory_migrates(clusters):
    nodes = migration_kit.form(clusters, "ss", DISK)
    source, target = (node.client() for node in nodes)
    for slot in range(5):
        store(source, range(KEYS // 5), prefix=migration_kit.key(slot))
    digest = source.must("DEBUG", "DIGEST")
    migration_kit.migrate(migration_kit.VALKEY, *nodes)
    assert target.must("DEBUG", "DIGEST") == digest
    assert_within_limit(target)
    wait_until(lambda: stat(source, "disk_values") == 0, 30, "the source to free the values")


@pytest.mark.shards(1, 4, "2-epoll")
def test_no_execution_path_makes_a_core_wait_for_the_disk(servers):
    client = servers.slotwise(*DISK).start().client()
    client.must("SELECT", 3)
    store(client, range(KEYS // 2))
    client.must("CONFIG", "SET", "maxmemory", 2 * LIMIT)
    keys = on_disk(client, 100)
    values = [noise(int(key[1:])) for key in keys]
    must_all(client, [("TYPE", keys[0]), ("EXPIRE", keys[0], 999), ("EXISTS", *keys), ("SET", keys[98], "v"), ("DEL", keys[99])])
    assert stat(client, "disk_loads") == 0
    assert client.must("GET", keys[0]) == values[0]
    assert client.must("MGET", *keys[1:20]) == values[1:20]
    client.must("SELECT", 0)
    assert client.pipeline([("SELECT", 3), *(("GET", key) for key in keys[20:70])])[1:] == values[20:70]
    for command in ("MULTI",), ("GETDEL", keys[70]), ("SET", keys[71], "v", "GET"), ("RENAME", keys[72], keys[73]):
        client.must(*command)
    assert client.must("EXEC") == [*values[70:72], b"OK"]
    assert client.must("EVAL", "return redis.call('MGET', unpack(KEYS))", 6, *keys[74:80]) == values[74:80]
    assert (stat(client, "disk_loads"), stat(client, "disk_blocking_loads")) == (80, 0)
    assert client.must("EVAL", "return redis.call('GET', ARGV[1])", 0, keys[80]) == values[80]
    assert stat(client, "disk_blocking_loads") == 1


def test_other_clients_continue_during_a_slow_read_and_may_change_its_key(servers):
    server = servers.slotwise(*DISK).start()
    client, reader = server.client(), server.client()
    store(client, range(KEYS // 2))
    [key] = on_disk(client, 1)
    client.must("CONFIG", "SET", "tier-read-delay", 3_000_000)
    with server.client() as leaving:
        leaving.send("GET", key)
    reader.send("GET", key)
    assert not readable(reader, 0.05)
    assert [client.call("SET", key, "new"), client.call("GET", key)] == [b"OK", b"new"]
    assert reader.read()[0].value() == b"new"


@pytest.mark.shards(2, soak=(1, "2-epoll"))
@pytest.mark.parametrize("fault", ["read error", "wrong checksum"])
def test_an_unreadable_value_is_an_error_until_its_key_is_overwritten(servers, fault):
    server = servers.slotwise(*DISK).start()
    client = server.client()
    client.must("HSET", "doc", "text", "word " * 100)
    store(client, range(KEYS // 2))
    client.must("CONFIG", "SET", "maxmemory", 2 * LIMIT)
    wait_until_idle(server.pid)
    key, *others = on_disk(client, 10)
    assert tier_file(server).stat().st_mode & 0o777 == 0o600 and not list(Path(server.dir).glob("*tier*"))
    os.truncate(tier_file(server), 0)
    if fault == "wrong checksum":
        os.truncate(tier_file(server), 128 * MIB)
    client.must("RPUSH", "names", key)
    for command in [("GET", key), ("APPEND", key, "x"), ("MGET", "none", key, *others), ("RENAME", key, "new"), ("DUMP", key),
                    ("EVAL", "return redis.call('GET', ARGV[1])", 0, key), ("SORT", "names", "BY", "nosort", "GET", "*", "STORE", "new"),
                    ("SET", key, "v", "GET"), ("DEBUG", "OBJECT", key), ("DEBUG", "DIGEST"), ("DEBUG", "DIGEST-VALUE", key),
                    ("MIGRATE", "127.0.0.1", servers.slotwise().start().port, key, 0, 10_000)]:
        reply = client.call(*command)
        assert isinstance(reply, ErrorReply) and reply.startswith(b"IOERR"), command
    assert client.pipeline([("EXISTS", key), ("EXISTS", "new")]) == [1, 0]
    wait_until(lambda: re.search(r'The value of the key "k\d+" can.t be read', log_of(server)), 10, "the log to name a key")
    client.must("FT.CREATE", "index", "SCHEMA", "text", "TEXT")
    wait_until(lambda: "IOERR" in str(client.must("FT.INFO", "index")), 30, "an indexing failure")
    assert isinstance(client.call("SAVE"), ErrorReply)
    client.must("BGSAVE")
    wait_for_info(client, b"rdb_bgsave_in_progress:0")
    assert b"rdb_last_bgsave_status:err" in client.must("INFO") and not list(Path(server.dir).glob("*.rdb"))
    assert stat(client, "disk_read_errors") > 0 and "disk tier" in log_of(server)
    assert client.pipeline([("SET", key, "v"), ("GET", key), ("DEL", *others)]) == [b"OK", b"v", len(others)]


def test_failed_writes_lose_nothing_and_are_repeated(servers):
    server = servers.slotwise(*DISK).start()
    client = server.client()
    resource.prlimit(server.pid, resource.RLIMIT_FSIZE, (4 * MIB, resource.RLIM_INFINITY))
    accepted = store_until_full(client)
    wait_for_info(client, b"tier_disk_write_status:err")
    verify(client, accepted)
    resource.prlimit(server.pid, resource.RLIMIT_FSIZE, (resource.RLIM_INFINITY, resource.RLIM_INFINITY))
    wait_until(lambda: used(client) < 0.85 * LIMIT, 30, "demotion to resume")
    store(client, range(KEYS // 3), prefix="more")
    verify(client, accepted)


def test_stalled_writes_pause_a_full_sync_but_not_other_clients(servers, scratch):
    primary, replica = servers.slotwise(*PLAIN).start(), servers.slotwise(*DISK, "--repl-diskless-load", "swapdb").start()
    store(primary.client(), range(KEYS))
    clients = [replica.client() for _ in range(4)]
    stall = ["-f", "-o", scratch / "trace", "-e", "trace=pwrite64", "-e", "inject=pwrite64:delay_enter=600s", "-p", str(replica.pid)]
    with subprocess.Popen([programs.require("strace"), *stall], stderr=subprocess.PIPE) as tracer:
        try:
            assert b"attached" in tracer.stderr.readline()
            clients[0].must("REPLICAOF", "127.0.0.1", primary.port)
            wait_until(lambda: stat(clients[0], "disk_stored_bytes") > MIB, 60, "a backlog")
            for client in clients * 50:
                assert stat(client, "disk_written_bytes") == 0 and used(client) < 2.5 * LIMIT
        finally:
            tracer.kill()
    wait_for_info(clients[0], b"master_link_status:up")
    assert clients[0].must("DEBUG", "DIGEST") == primary.client().must("DEBUG", "DIGEST")


def test_a_full_tier_refuses_writes_or_evicts_as_the_policy_says(servers):
    client = servers.slotwise(*DISK, "--tier-max-size", "24mb").start().client()
    accepted = store_until_full(client)
    assert stat(client, "disk_full") == 1 and len(accepted) * VALUE_BYTES > 2 * LIMIT
    verify(client, accepted)
    client.must("DEL", *(f"k{n}" for n in accepted[::2]))
    store(client, range(len(accepted) // 4), prefix="more")
    verify(client, accepted[1::2])
    client.must("CONFIG", "SET", "maxmemory-policy", "allkeys-lru")
    store(client, range(KEYS // 2), prefix="cached")
    assert info_number(client, "stats", "evicted_keys") > 0


def test_compaction_keeps_up_with_overwrites_beside_a_reader_and_a_slow_snapshot(servers, seed):
    server = servers.slotwise(*DISK, "--tier-max-size", "48mb", "--rdb-key-save-delay", "300").start()
    client, reader, generator, count = server.client(), server.client(), random.Random(seed), KEYS // 2
    store(client, range(count))
    versions = [0] * count
    digest = client.must("DEBUG", "DIGEST")
    client.must("BGSAVE")
    with repeating(lambda _, turn: verify(reader, [turn % 1000])):
        for version in range(1, 12):
            changed = generator.sample(range(1000, count), count // 4)
            for n in changed:
                versions[n] = version
            store(client, changed, lambda n: noise(n, versions[n]))
    verify(client, range(count), lambda n: noise(n, versions[n]))
    assert stat(client, "disk_compacted_bytes") > 0
    wait_for_info(client, b"rdb_bgsave_in_progress:0")
    kill(server)
    assert server.start().client().must("DEBUG", "DIGEST") == digest


def test_a_stalled_full_sync_neither_blocks_a_full_cache_nor_empties_it(servers):
    server = servers.slotwise(*DISK, "--tier-max-size", "48mb", "--maxmemory-policy", "allkeys-lru", "--repl-timeout", "3600").start()
    client, replica = server.client(), server.client()
    store(client, range(KEYS))
    full = client.must("DBSIZE")
    replica.must("REPLCONF", "capa", "eof")
    replica.send("PSYNC", "?", -1)
    wait_for_info(client, b"rdb_bgsave_in_progress:1")
    for part in range(8):
        store(client, range(KEYS // 16), prefix=f"more{part}:")
        assert client.must("DBSIZE") > full / 2
    assert b"rdb_bgsave_in_progress:1" in client.must("INFO")


def test_a_file_full_of_large_values_is_neither_compacted_nor_evicted_whole(servers):
    server = servers.slotwise(*DISK, "--tier-max-size", "24mb").start()
    client = server.client()
    assert any(client.call("SET", n, b"x" * 530_000).startswith(b"OOM") for n in range(100))
    assert stat(client, "disk_compacted_bytes") == 0
    full = client.must("DBSIZE")
    client.must("CONFIG", "SET", "maxmemory-policy", "allkeys-lru")
    for n in range(100, 150):
        client.must("SET", n, b"x" * 530_000)
        assert client.must("DBSIZE") > 0.7 * full


def test_client_buffers_do_not_evict_the_keys_on_disk(servers):
    server = servers.slotwise(*DISK, "--maxmemory-policy", "allkeys-lru").start()
    client, greedy = server.client(), server.client()
    store(client, range(KEYS // 2))
    must_all(greedy, [("MULTI",), *[("ECHO", b"x" * MIB)] * 15])
    store(client, range(500), prefix="more")
    assert used(client) > LIMIT and client.must("DBSIZE") == KEYS // 2 + 500


def test_values_stay_compressed_after_compression_is_turned_off_if_memory_is_short(servers):
    client = servers.slotwise(*COMPRESSED, "--maxmemory", str(LIMIT)).start().client()
    store(client, range(KEYS), lambda n: b"%08d" % n * 500)
    client.must("CONFIG", "SET", "value-compression", "no")
    verify(client, range(KEYS), lambda n: b"%08d" % n * 500)
    wait_until(lambda: used(client) <= LIMIT, 30, "memory to be within maxmemory")


def test_a_script_that_changes_all_values_does_not_keep_them_in_memory(servers):
    client = servers.slotwise(*DISK).start().client()
    store(client, range(KEYS))
    script = "for n = 0, ARGV[1] - 1 do redis.call('APPEND', 'k' .. n, 'x') end return redis.call('INFO', 'tiering')"
    assert int(re.search(rb"tier_disk_values:(\d+)", client.must("EVAL", script, 0, KEYS))[1]) > KEYS // 2
    verify(client, range(0, KEYS, 10), lambda n: noise(n) + b"x")


def test_an_index_covers_more_than_memory_and_reports_unreadable_documents(servers):
    server = servers.slotwise(*DISK).start()
    client = server.client()
    for batch in batches(range(KEYS // 2)):
        must_all(client, [("HSET", f"k{n}", "n", n, "body", noise(n)) for n in batch])
    client.must("FT.CREATE", "index", "SCHEMA", "n", "NUMERIC")
    wait_until(lambda: client.must("FT.SEARCH", "index", "*", "LIMIT", 0, 0) == [KEYS // 2], 60, "the index")
    wait_until(lambda: used(client) <= LIMIT, 30, "memory to be within maxmemory")
    query = ("FT.SEARCH", "index", "@n:[7 7]", "RETURN", 1, "body")
    assert client.must(*query) == [1, b"k7", [b"body", noise(7)]]
    _, cursor = client.must("FT.AGGREGATE", "index", "*", "LOAD", 1, "body", "WITHCURSOR", "COUNT", 1, "TIMEOUT", 0)
    os.truncate(tier_file(server), 0)
    assert client.call("FT.SEARCH", "index", "*", "LIMIT", 0, KEYS // 2, "TIMEOUT", 0).startswith(b"IOERR")
    # The page is lost, so the cursor must not continue after it.
    assert client.call("FT.CURSOR", "READ", "index", cursor, "COUNT", KEYS // 4).startswith(b"IOERR")
    assert b"Cursor not found" in client.call("FT.CURSOR", "READ", "index", cursor)


def test_a_cold_key_of_20_bytes_takes_at_most_72(servers):
    client = servers.slotwise(*STRESSED).start().client()
    client.must("SET", "k" * 20, noise(0))
    assert client.must("MEMORY", "USAGE", "k" * 20) <= 72


@pytest.mark.parametrize("option, advice", [
    (("--maxmemory", "0"), "needs 'maxmemory'"),
    (("--tier-max-size", "0"), "'tier-max-size' of at least"),
    (("--tier-max-size", "1000000gb"), "No space left"),
    (("--tier-dir", "missing"), "Check 'tier-dir'"),
])
def test_a_tier_that_cannot_work_stops_the_start(servers, option, advice):
    assert advice in str(startup_error(servers.slotwise(*DISK, *option)))
