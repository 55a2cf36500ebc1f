"""A large value that crosses shards is logged and replicated as its command, and the shards replay that together."""

import random
import re
import time
from pathlib import Path

import pytest
from cluster_kit import key_in
from persistence_kit import AOF, DEBUG, HOLD_US, files, in_threads, info, kill, refusal, rewritten, stall_rewrite, succeeds, tool
from power_kit import manifest
from replication_kit import QUICK, FakeReplica, Node, wait_same, wait_same_offset
from support import wait_until

OPTIONS = (*AOF, *DEBUG, *QUICK, "--save", "", "--auto-aof-rewrite-percentage", "0", "--propagation-error-behavior", "panic")
A, B, C, D = (key_in(slot) for slot in range(4))
FUTURE_MS = 4_000_000_000_000
COUNT = 1500


def spread(count, words):
    return (word for at in range(count) for word in words(at))


# The commands that build a large value of each type under the key k, from random bytes r(length).
BUILDERS = {
    "string": lambda k, r: [("SET", k, r(200_000))],
    "list": lambda k, r: [("RPUSH", k, *(r(20) for _ in range(COUNT)))],
    "set": lambda k, r: [("SADD", k, *range(r(1)[0], COUNT, 2), *(r(20) for _ in range(COUNT)))],
    "zset": lambda k, r: [("ZADD", k, *spread(COUNT, lambda at: (r(1)[0] / 7, 2 * at + r(1)[0] % 2)))],
    "hash": lambda k, r: [("HSET", k, *spread(COUNT, lambda at: (at, r(20)))), ("HPEXPIREAT", k, FUTURE_MS, "FIELDS", 1, 7)],
    "skewed hash": lambda k, r: [("HSET", k, "large", r(200_000), *range(400))],
    "stream": lambda k, r: [*(("XADD", k, at + 1, "f", r(2000)) for at in range(100)), ("XGROUP", "CREATE", k, "g", 0)],
    "array": lambda k, r: [("ARSET", k, 5, *(r(20) for _ in range(COUNT)))],
    "json": lambda k, r: [("JSON.SET", k, "$", str([r(50).hex() for _ in range(COUNT)]).replace("'", '"'))],
    "bloom": lambda k, r: [("BF.RESERVE", k, 0.01, 200_000), ("BF.MADD", k, r(8), r(8))],
    "cuckoo": lambda k, r: [("CF.RESERVE", k, 200_000), ("CF.ADD", k, r(8))],
    "count-min": lambda k, r: [("CMS.INITBYDIM", k, 20_000, 2), ("CMS.INCRBY", k, r(8), 3)],
    "top-k": lambda k, r: [("TOPK.RESERVE", k, 5, 10_000, 2, 0.9), ("TOPK.ADD", k, r(8))],
    "t-digest": lambda k, r: [("TDIGEST.CREATE", k, "COMPRESSION", 5000), ("TDIGEST.ADD", k, *(at + r(1)[0] / 7 for at in range(10_000)))],
    "series": lambda k, r: [("TS.CREATE", k, "ENCODING", "UNCOMPRESSED"), ("TS.MADD", *spread(6000, lambda at: (k, at + 1, r(1)[0])))],
    "vector set": lambda k, r: [("VADD", k, "VALUES", 2, *r(2), at, "SETATTR", f'{{"a":"{r(4000).hex()}"}}') for at in range(20)],
    "suggestions": lambda k, r: [("FT.SUGADD", k, r(8).hex(), 1, "PAYLOAD", r(4000).hex()) for _ in range(20)],
    "geo": lambda k, r: [("GEOADD", k, *spread(COUNT, lambda at: (r(1)[0] / 100, r(1)[0] / 100, at)))],
}
# The commands that compute D from A and B.
COMBINATIONS = {
    "string": ["BITOP XOR D A B", "BITOP NOT D A", "BITOP DIFF D A B"],
    "list": ["SORT A ALPHA STORE D", "SORT A BY nosort GET # GET none:* STORE D"],
    "set": ["SUNIONSTORE D A B", "SINTERSTORE D A A", "SDIFFSTORE D A B", "SORT A ALPHA DESC STORE D"],
    "zset": ["ZUNIONSTORE D 2 A B WEIGHTS 0.1 3", "ZINTERSTORE D 2 A A", "ZDIFFSTORE D 2 A none", "ZRANGESTORE D A 1 -2",
             "ZUNIONSTORE D 2 A B AGGREGATE COUNT", "SORT A BY weight:* STORE D"],
    "geo": ["GEOSEARCHSTORE D A FROMLONLAT 1 1 BYRADIUS 900 km", "GEORADIUS A 1 1 900 km STORE B STORE D"],
    "count-min": ["CMS.MERGE B 2 A B WEIGHTS 2 1"],
    "t-digest": ["TDIGEST.MERGE D 2 A B OVERRIDE"],
}
MOVES = ["COPY A D REPLACE", "COPY A D DB 1 REPLACE", "RENAME A D"]


def words(line, **keys):
    return [({"A": A, "B": B, "C": C, "D": D} | keys).get(word, word) for word in line.split()]


def build(client, kind, key, source=random):
    client.must("DEL", key)
    for command in BUILDERS[kind](key, source.randbytes):
        client.must(*command)


def logged(directory):
    return b"".join(Path(path).read_bytes() for path in files(directory, "*.incr.aof"))


def digest(client):
    return client.must("DEBUG", "DIGEST")


def memory_mb(server, field="VmHWM"):
    return int(re.search(rf"{field}:\s+(\d+)", Path(f"/proc/{server.pid}/status").read_text())[1]) / 1024


def shut_down(server):
    server.process.terminate()
    assert server.process.wait(60) == 0


@pytest.fixture
def start(servers, directory):
    return lambda *more, shards=4: servers.slotwise(*OPTIONS, "--dir", directory, *more, shards=shards).start()


@pytest.fixture
def server(start):
    return start()


def assert_restarts(server, start, *shard_counts):
    with server.client() as client:
        expected = digest(client)
    for shards in shard_counts:
        kill(server)
        server = start(shards=shards)
        assert digest(server.client()) == expected, f"{shards} shards"
    return server


def replica_of(primary, server, kind):
    replica = Node(server, kind).start()
    replica.follow(primary)
    replica.wait_up()
    return replica


@pytest.mark.parametrize("kind", BUILDERS)
def test_the_log_gets_the_command_and_not_the_value(server, start, directory, kind):
    client = server.client()
    build(client, kind, A)
    build(client, kind, B)
    client.must("PEXPIREAT", A, FUTURE_MS)
    for at, line in enumerate((*COMBINATIONS.get(kind, ()), *MOVES)):
        before = len(logged(directory))
        client.must(*words(line, D=f"{{{D}}}{at}"))
        assert 0 < len(logged(directory)) - before < 2000, line
    expected = digest(client)
    client.must("DEBUG", "LOADAOF")
    assert digest(client) == expected
    assert_restarts(server, start, 3)


def test_a_small_value_is_logged_by_value(server, directory):
    client = server.client()
    client.must("SADD", A, "member")
    client.must("SUNIONSTORE", B, A)
    client.must("RENAME", B, C)
    assert logged(directory).count(b"RESTORE") == 2 and b"SLOTWISE" not in logged(directory)


@pytest.mark.parametrize("members", [3, COUNT])
def test_replicas_get_the_command(servers, members):
    primary = Node(servers.slotwise(*OPTIONS, shards=4), "s4").start()
    primary.must("SADD", A, *range(members))
    replica = FakeReplica(primary).sync()
    lines = ["SUNIONSTORE B A C", "ZUNIONSTORE C 2 A B", "SORT A BY weight:* STORE D", "COPY B D REPLACE", "RENAME D B", "SDIFFSTORE C A B"]
    for line in (*lines, "SET end 1"):
        primary.must(*words(line))
    received = [b" ".join(command).decode() for command in replica.until("SET", "end", 1) if command[0] != b"SELECT"]
    replica.close()
    assert received == [" ".join(words(line)) for line in lines]


@pytest.mark.parametrize("peer", ["r", "r8", "v"])
def test_redis_and_valkey_replicas_compute_the_same_values(servers, peer):
    primary = Node(servers.slotwise(*OPTIONS, shards=4), "s4").start()
    replica = replica_of(primary, servers.of_kind(peer, *DEBUG), peer)
    client = primary.client()
    client.must("MSET", *spread(200, lambda at: (f"weight:{at}", at % 7)))
    for kind in ("string", "list", "set", "zset", "geo"):
        build(client, kind, A)
        build(client, kind, B)
        ties = ["SORT A BY weight:* ALPHA STORE D"] * (kind in ("set", "zset"))
        for at, line in enumerate((*COMBINATIONS[kind], *ties, *MOVES)):
            client.must(*words(line, D=f"{{{D}}}{kind}{at}"))
    wait_same(primary, replica)
    client.must("FLUSHALL")
    client.must("GEOADD", A, *(word for at in range(3000) for word in (1, 1, f"member{at}")))
    client.must("GEOSEARCHSTORE", B, A, "FROMLONLAT", 1, 1, "BYRADIUS", 1, "km", "COUNT", 1500)
    client.must("ZADD", C, *(word for at in range(3000) for word in (at * 7 % 100, f"member{at}")))
    client.must("ZRANGESTORE", D, C, "[member2", "+", "BYLEX")
    client.must("RPUSH", "numbers", 2, "", 1)
    client.must("SORT", "numbers", "STORE", "sorted")
    wait_same(primary, replica)


def test_transactions_scripts_and_pipelines_keep_their_order(server, start):
    client = server.client()
    lines = ["SADD A first", "SUNIONSTORE B A C", "SADD A second", "RENAME A C", "SREM B 1000", "SUNIONSTORE A B C", "SADD C third", "RENAME B D"]
    script = ";".join(f"redis.call({', '.join(map(repr, words(line)))})" for line in lines)
    commands = [words(line) for line in lines]
    runs = [
        lambda: client.transaction(commands),
        lambda: client.pipeline(commands * 3),
        lambda: client.must("EVAL", script, 4, A, B, C, D),
        lambda: client.must("EVAL", f"{script}; redis.call('SET', '{D}', 1)", 3, A, B, C),  # rolled back, and run again with all shards
    ]
    for db, run in enumerate(runs):
        client.must("SELECT", db)
        build(client, "set", A)
        run()
        assert client.must("SMISMEMBER", A, "first", "second") == [1, 1]
    assert_restarts(server, start, 4)


def test_expired_sources_stay_missing_in_the_replay(server, start):
    client = server.client()
    client.must("DEBUG", "SET-ACTIVE-EXPIRE", 0)
    build(client, "zset", A)
    client.must("ZADD", B, 1, "expired")
    client.must("ZADD", A, 1, "x", 1, "y")
    client.must("SET", "weight:x", 5, "PX", 1)
    client.must("HSETEX", "hash:y", "PX", 1, "FIELDS", 1, "f", "expired")
    client.must("PEXPIRE", B, 1)
    time.sleep(0.01)
    client.must("ZUNIONSTORE", C, 2, A, B)
    client.must("SORT", A, "BY", "weight:*", "GET", "#", "GET", "hash:*->f", "STORE", D)
    assert client.must("ZSCORE", C, "expired") is None and client.must("LRANGE", D, -4, -1) == [b"x", b"", b"y", b""]
    assert_restarts(server, start, 4)


def test_a_source_that_a_writable_replica_cannot_delete_stays_missing(servers, server, start):
    primary = Node(servers.slotwise(*OPTIONS, shards=1), "s1").start()
    primary.must("DEBUG", "SET-ACTIVE-EXPIRE", 0)
    build(primary, "set", A)
    primary.must("SADD", B, "expired")
    primary.must("PEXPIRE", B, 1)
    time.sleep(0.01)
    replica = Node(server, "s4")
    replica.must("CONFIG", "SET", "replica-read-only", "no")
    replica.follow(primary)
    replica.wait_up()
    client = server.client()
    rewritten(client)
    assert client.must("SUNIONSTORE", C, A, B) == client.must("SCARD", A) and client.must("DBSIZE") == 3
    kill(server)
    assert start().client().must("SMISMEMBER", C, "expired") == [0]


def test_ties_in_the_sort_of_a_set_keep_their_order(server, start):
    client = server.client()
    build(client, "set", A)
    client.must("SORT", A, "BY", "none:*", "ALPHA", "STORE", B)
    assert_restarts(server, start, 4)


def test_a_renamed_series_keeps_its_rules(server, start):
    client = server.client()
    build(client, "series", A)
    client.must("TS.CREATE", B)
    client.must("TS.CREATERULE", A, B, "AGGREGATION", "sum", 10)
    client.must("RENAME", A, C)
    client.must("TS.ADD", C, 7000, 1)
    client = assert_restarts(server, start, 4).client()
    client.must("TS.ADD", C, 8000, 1)
    assert client.must("TS.GET", B) == [7000, b"1"] and C.encode() in client.must("TS.INFO", B)


def test_a_rewrite_may_begin_between_the_commands(server, start):
    client = server.client()
    build(client, "zset", A)
    client.must("RENAME", A, B)
    stall_rewrite(server)
    client.must("ZUNIONSTORE", C, 1, B)
    client.must("RENAME", B, D)
    server = assert_restarts(server, start, 4)
    client = server.client()
    stall_rewrite(server)
    client.must("RENAME", D, A)
    client.must("CONFIG", "SET", "rdb-key-save-delay", 0)
    rewritten(client)
    assert_restarts(server, start, 2)


@pytest.mark.parametrize("command", ["BGSAVE", "BGREWRITEAOF"])
@pytest.mark.parametrize("kind", ["hash", "string"])
def test_a_rename_during_a_snapshot_needs_no_copy(server, start, command, kind):
    client = server.client()
    for batch in range(400):
        fields = [word for at in range(25) for word in (f"{batch}:{at}", random.randbytes(4000))]
        client.must(*(("APPEND", A, random.randbytes(100_000)) if kind == "string" else ("HSET", A, *fields)))
    client.must("SET", D, 1)  # the writer pauses after this key
    saved = digest(client)
    client.must("CONFIG", "SET", "rdb-key-save-delay", HOLD_US)
    client.must(command)
    wait_until(lambda: info(client, "current_save_keys_total") == "2", 20, "the snapshot to start")
    before = memory_mb(server, "VmRSS")
    client.must("RENAME", A, B)
    client.must(*(("SETRANGE", B, 39_000_000, "new") if kind == "string" else ("HSET", B, "399:0", "new")))
    client.must("RENAME", B, C)
    assert memory_mb(server, "VmRSS") - before < 15
    client.must("CONFIG", "SET", "rdb-key-save-delay", 0)
    rewritten(client)
    wait_until(lambda: info(client, "rdb_bgsave_in_progress") == "0", 60, "the snapshot")
    assert info(client, "rdb_last_bgsave_status") == info(client, "aof_last_bgrewrite_status") == "ok"
    kill(assert_restarts(server, start, 4))
    if command == "BGSAVE":
        assert digest(start("--appendonly", "no", "--appenddirname", "unused").client()) == saved


@pytest.mark.parametrize("policy", ["everysec", "always"])
def test_a_kill_during_renames_leaves_one_copy_with_all_acknowledged_writes(start, policy):
    server, keys, done = start("--appendfsync", policy), [A, B, C, D], []
    build(server.client(), "list", A)

    def rotate(stop):
        with server.client() as client, pytest.raises(OSError):
            for turn in range(100_000):
                client.pipeline([("RPUSH", keys[turn % 4], turn), ("RENAME", keys[turn % 4], keys[(turn + 1) % 4])])
                done.append(turn)

    with in_threads(server, rotate):
        wait_until(lambda: len(done) > 200, 60, "the renames")
        kill(server)
    client = start().client()
    [key] = client.must("KEYS", "*")
    turns = [int(turn) for turn in client.must("LRANGE", key, COUNT, -1)]
    assert turns in (done, [*done, len(done)])


@pytest.fixture
def history(server):
    """Stops the server after a union of shard 0's set on shard 1, and a later write on each."""
    client = server.client()
    build(client, "set", A)
    before = digest(client)
    client.must("SUNIONSTORE", B, A)
    client.must("SADD", A, "later")
    client.must("SADD", B, "later")
    shut_down(server)
    return before


def cut_lender(directory):
    log = Path(files(directory, "*.1.0.1.incr.aof")[0])
    log.write_bytes(log.read_bytes().partition(b"SLOTWISE-LEND-1")[0])


def test_a_command_is_dropped_if_the_log_of_its_source_lacks_it(history, start, directory):
    cut_lender(directory)
    assert digest(start().client()) == history


def test_a_record_that_an_older_generation_has_lost_is_reported(history, start, directory):
    shut_down(start())
    log = Path(files(directory, "*.1.0.1.incr.aof")[0])
    log.write_bytes(log.read_bytes().partition(b"#TX:")[0])
    assert "1 commands fail on replay" in tool("check", directory).stdout
    server = start("--propagation-error-behavior", "ignore")
    assert "the log of shard 0 lacks its part of the command" in server.log_tail(100)


def test_corruption_before_a_loan_stops_startup_and_is_repaired(history, servers, start, directory):
    shut_down(start())
    log = Path(files(directory, "*.1.0.1.incr.aof")[0])
    log.write_bytes(log.read_bytes().replace(b"SLOTWISE-LEND-1", b"SLOTWISE-LEND-9"))
    assert "Unknown command 'SLOTWISE-LEND-9'" in refusal(servers.slotwise(*OPTIONS, "--dir", directory))
    assert tool("check", directory, "--fix", answer="y\n").returncode == 0
    assert digest(start().client()) == history


def test_the_tools_list_the_command_and_restore_the_data_before_it(history, servers, directory, scratch):
    succeeds("check", directory)
    lines = succeeds("log", directory, "--key", B).stdout.splitlines()
    assert [line.split()[3] for line in lines] == ["SUNIONSTORE", "SADD"]
    assert "SLOTWISE" not in succeeds("log", directory).stdout
    succeeds("restore", directory, scratch / "restored", "--before", "SUNIONSTORE")
    assert digest(servers.slotwise(*DEBUG, "--dir", str(scratch / "restored")).start().client()) == history
    succeeds("export", directory, scratch / "exported")
    client = servers.redis7("--dir", str(scratch / "exported")).start().client()
    assert client.must("SCARD", B) == client.must("SCARD", A) > COUNT


def test_a_rewrite_and_a_clean_shutdown_leave_only_the_formats_of_0_4(history, start, directory):
    server = start()
    assert manifest(directory).read_text().startswith("slotwise-manifest 4\n")
    server.client().must("BGREWRITEAOF")
    rewritten(server.client())
    shut_down(server)
    assert manifest(directory).read_text().startswith("slotwise-manifest 3\n") and b"SLOTWISE" not in logged(directory)


def test_random_large_values_are_equal_after_restarts_and_load_in_the_memory_of_serving(servers, server, start, scratch, seed, size):
    source = random.Random(seed)
    primary, client = Node(server, "s4"), server.client()
    (scratch / "replica").mkdir()
    replica = replica_of(primary, servers.slotwise(*OPTIONS, "--dir", str(scratch / "replica"), shards=3), "s3")
    rewritten(replica)
    tables = [f"{{{key}}}table" for key in source.sample([A, B, C, D], 4)]
    kinds = source.sample(list(BUILDERS) * size(1, 10), len(BUILDERS) * size(1, 10))
    for turn, kind in enumerate(kinds):
        if turn % 6 == 0:  # a table that dominates the memory is built, renamed, and replaces its predecessor
            client.must("DEL", *tables)
            for batch in range(300):
                client.must("HSET", tables[0], *spread(25, lambda at, batch=batch: (f"{batch}:{at}", source.randbytes(4000))))
                batch % 30 or wait_same_offset(primary, replica)
            client.must("RENAME", tables[0], tables[1])
            tables = source.sample(tables, 4)
        a, b, d = (f"{kind}:{number}" for number in source.sample(range(8), 3))
        build(client, kind, a, source)
        build(client, kind, b, source)
        client.must("DEL", d)
        lines = [*source.sample(COMBINATIONS.get(kind, []), len(COMBINATIONS.get(kind, []))), source.choice(MOVES), "DEL B"]
        commands = [words(line, A=a, B=b, D=d) for line in lines]
        replies = source.choice([client.transaction, client.pipeline])(commands)
        assert all(isinstance(reply, int) or reply == b"OK" for reply in replies), (lines, replies)
    wait_same_offset(primary, replica)
    serving = [memory_mb(server), memory_mb(replica.server)]
    expected = digest(client)
    assert digest(replica) == expected
    kill(replica.server)
    kill(server)
    for shards, more, peak in ((4, (), serving[0]), (7, (), serving[0]), (2, ("--dir", str(scratch / "replica")), serving[1])):
        server = start(*more, shards=shards)
        print(f"{shards} shards: {memory_mb(server):.0f} MB to load, {peak:.0f} MB to serve")
        assert memory_mb(server) < 1.25 * peak
        assert digest(server.client()) == expected
        kill(server)
