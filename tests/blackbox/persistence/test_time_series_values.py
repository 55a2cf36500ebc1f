"""Time series as values, and compaction rules across shards: pipelines, transactions, scripts, files, replicas and slot migration."""

import random
from concurrent.futures import ThreadPoolExecutor

import pytest
from migration_kit import MOVING, REDIS, finish, form, key, prevent_pause, start_and_hold
from persistence_kit import kill, rewritten, succeeds
from support import wait_until

OPTIONS = ("--enable-debug-command", "yes", "--repl-diskless-sync-delay", "0")
NAMES = [f"series:{number}" for number in range(8)]
AGGREGATORS = ["min", "max", "sum", "avg", "count", "first", "last", "range", "std.p", "std.s", "var.p", "var.s", "twa", "countnan", "countall"]
#: Runs the commands in ARGV. It starts with one shard, and is rolled back when it needs another.
SCRIPT = """
    local replies = {}
    for at, line in ipairs(ARGV) do
        local words = {}
        for word in line:gmatch('%S+') do table.insert(words, word) end
        replies[at] = redis.pcall(unpack(words))
    end
    return replies
"""


def command(generator, now):
    one, other = generator.sample(NAMES, 2)
    time, value = max(0, now - generator.choice([0, 0, 0, 5, 40])), generator.choice([*range(20), "nan"])
    weights = {
        f"TS.ADD {one} {time} {value} CHUNK_SIZE 48 DUPLICATE_POLICY sum LABELS kind a": 30,
        f"TS.MADD {one} {time} {value} {other} {now} 1 {one} {now + 9} 2": 8,
        f"TS.INCRBY {one} 1 TIMESTAMP {now} UNCOMPRESSED": 4,
        f"TS.DEL {one} {time} {time + 25}": 3,
        f"TS.CREATERULE {one} {other} AGGREGATION {generator.choice(AGGREGATORS)} 10 3": 10,
        f"TS.DELETERULE {one} {other}": 3,
        f"TS.ALTER {one} LABELS kind {generator.choice('ab')}": 2,
        f"TS.REVRANGE {one} - + COUNT 3": 5,
        f"TS.GET {one} LATEST": 5,
        "TS.MGET LATEST FILTER kind=a": 1,
        f"RENAME {one} {other}": 3,
        f"COPY {one} {other} REPLACE": 1,
        f"DEL {one}": 1,
    }
    return generator.choices(list(weights), list(weights.values()))[0]


def pipelines(generator, numbers):
    for number in numbers:
        lines = [command(generator, 20 * number + at) for at in range(generator.choice([1, 3, 12]))]
        plain = [line.split() for line in lines]
        # A script that has restarted takes all shards from then on, so each is a new one.
        script = ("EVAL", f"{SCRIPT} -- {number}", 1, plain[0][1], *lines)
        yield generator.choice([plain, plain, [["MULTI"], *plain, ["EXEC"]], [script], [["MULTI"], plain[-1], script, ["EXEC"]]])


def state(client):
    found = [client.must("DEBUG", "DIGEST"), client.must("TS.QUERYINDEX", "kind=a")]
    for name in sorted(client.must("KEYS", "*")):
        fields = client.must("TS.INFO", name)
        info = dict(zip(fields[::2], fields[1::2]))
        found.append((name, info[b"sourceKey"], info[b"rules"], client.must("TS.GET", name, "LATEST")))
    return found


def follow(replica, primary):
    replica.must("REPLICAOF", "127.0.0.1", primary.port)
    wait_until(lambda: b"master_link_status:up" in replica.must("INFO", "replication"), 20, "the full sync")


def test_four_shards_their_aof_and_a_replica_agree_with_one_shard(servers, seed):
    generator, options = random.Random(seed), OPTIONS
    server = servers.slotwise(*options, "--appendonly", "yes", shards=4).start()
    with (server.client() as client, servers.slotwise(*OPTIONS, shards=1).start().client() as model,
          servers.slotwise(*options, "--ts-retention-policy", "1", shards=3).start().client() as replica):
        for number, pipeline in enumerate(pipelines(generator, range(300))):
            assert client.pipeline(pipeline) == model.pipeline(pipeline), pipeline
            if number == 30:
                follow(replica, server)
            elif number == 150:
                client.must("BGREWRITEAOF")
            elif number > 30 and number % 15 == 0:
                assert client.must("WAIT", 1, 20000) == 1
                assert state(replica) == state(client) == state(model)
        wait_until(lambda: rewritten(client), 20, "the rewrite")
        expected = state(model)
    kill(server)
    succeeds("check", server.dir)
    with server.start().client() as client:
        assert state(client) == expected
    assert "CRITICAL" not in server.log_tail(1000)
    kill(server)
    with servers.slotwise(*OPTIONS, "--appendonly", "yes", "--dir", str(server.dir), shards=3).start().client() as client:
        assert state(client) == expected


def test_no_bucket_is_lost_when_rules_are_created_and_renamed_under_writes(servers):
    server = servers.slotwise(*OPTIONS, "--appendonly", "yes", shards=4).start()

    def write(name):
        with server.client() as writer:
            for start in range(0, 300, 20):
                assert writer.pipeline([("TS.ADD", name, time, 1) for time in range(start, start + 20)]) == list(range(start, start + 20))

    with server.client() as client, servers.slotwise(*OPTIONS, shards=3).start().client() as replica, ThreadPoolExecutor() as pool:
        follow(replica, server)
        for name in NAMES:
            client.pipeline([("TS.CREATE", name), ("TS.CREATE", f"{name}:0")])
            writing = pool.submit(write, name)
            last, _ = client.transaction([("TS.GET", name), ("TS.CREATERULE", name, f"{name}:0", "AGGREGATION", "sum", 1)])
            for number in range(10):
                client.must("RENAME", f"{name}:{number}", f"{name}:{number + 1}")
            writing.result()
            assert client.must("TS.RANGE", f"{name}:10", "-", "+", "LATEST") == [[time, b"1"] for time in range(last[0] + 1 if last else 0, 300)]
        assert client.must("WAIT", 1, 20000) == 1
        expected = state(client)
        assert state(replica) == expected
    kill(server)
    with server.start().client() as client:
        assert state(client) == expected


@pytest.mark.shards(4)
def test_a_confined_script_renames_a_linked_series_that_it_does_not_declare(client):
    for name in NAMES:
        client.pipeline([("TS.CREATE", name), ("TS.CREATE", "{t}:old"), ("TS.CREATERULE", name, "{t}:old", "AGGREGATION", "sum", 1)])
        client.must("EVAL", "return redis.call('RENAME', KEYS[1] .. ':old', KEYS[1] .. ':new')", 1, "{t}")
        client.must("TS.MADD", name, 1, 5, name, 2, 6)
        assert client.must("TS.GET", "{t}:new") == [1, b"5"]


@pytest.mark.shards(4)
def test_a_large_series_is_rolled_back_with_its_labels(client):
    client.must("TS.CREATE", "large", "UNCOMPRESSED", "LABELS", "kind", "old")
    client.pipeline([("TS.ADD", "large", time, 1) for time in range(1000)])
    lines = ["TS.DEL large 100 699", "TS.INCRBY large 1 TIMESTAMP 999", "TS.ALTER large LABELS kind new", "RENAME large {large}2", "DBSIZE"]
    assert client.must("EVAL", SCRIPT, 1, "large", *lines)[0] == 600
    assert client.must("TS.MGET", "FILTER", "kind=(old,new)") == [[b"{large}2", [], [999, b"2"]]]


@pytest.mark.shards(3)
@pytest.mark.parametrize("count", [13, 15], ids=["version 8", "version 9"])
def test_every_aggregator_continues_its_open_bucket_after_a_reload(servers, count):
    with servers.slotwise(*OPTIONS).start().client() as client:
        client.must("TS.CREATE", "source")
        for name in AGGREGATORS[:count]:
            client.pipeline([("TS.CREATE", name), ("TS.CREATERULE", "source", name, "AGGREGATION", name, 16)])
        for time, value in (2, 5), (6, -1), (22, 7), (24, "nan" if count == 15 else 2), (26, 3), (34, 9):
            client.must("DEBUG", "RELOAD")
            client.must("TS.ADD", "source", time, value)
        for name in AGGREGATORS[:count]:
            assert client.must("TS.RANGE", name, "-", "+", "LATEST") == client.must("TS.RANGE", "source", "-", "+", "AGGREGATION", name, 16), name


def test_slot_migration_keeps_rules(clusters):
    source, target = form(clusters, ["s2", "s3"])
    raw, sums = key(MOVING[0], "raw"), key(MOVING[0], "sums")
    with source.client() as client, target.client() as moved:
        client.pipeline([("TS.CREATE", raw), ("TS.CREATE", sums), ("TS.CREATERULE", raw, sums, "AGGREGATION", "sum", 10), ("TS.ADD", raw, 1, 1)])
        start_and_hold(REDIS, source, target)
        client.must("TS.MADD", raw, 2, 2, raw, 11, 4)
        prevent_pause(source, False)
        finish(REDIS, source, target)
        moved.must("TS.ADD", raw, 21, 8)
        assert moved.must("TS.RANGE", sums, "-", "+") == [[0, b"3"], [10, b"4"]]


@pytest.mark.parametrize("shards", [4, 3, 1])
def test_a_deferred_write_to_a_linked_key_is_completed_after_a_crash(servers, tmp_path, shards):
    options = (*OPTIONS, "--dir", str(tmp_path), "--appendonly", "yes")

    def source(client):
        info = client.must("TS.INFO", "b")
        return info[info.index(b"sourceKey") + 1]

    with servers.slotwise(*options, shards=4) as server, server.client() as client:
        client.pipeline([("TS.CREATE", "{a}old"), ("TS.CREATE", "b"), ("TS.CREATERULE", "{a}old", "b", "AGGREGATION", "sum", 10)])
        # The planner does not see the keys of this script, so the destination learns of the new name afterwards.
        client.must("EVAL", "redis.call('RENAME', KEYS[1] .. 'old', KEYS[1] .. 'new')", 1, "{a}")
        wait_until(lambda: source(client) == b"{a}new", 20, "the deferred write")
        kill(server)
    [log] = (path for path in (tmp_path / "appendonlydir").iterdir() if b"DONE" in path.read_bytes())
    log.write_bytes(log.read_bytes().partition(b"DONE")[0])
    with servers.slotwise(*options, shards=shards) as server, server.client() as client:
        wait_until(lambda: source(client) == b"{a}new", 20, "the recovered write")
        client.must("TS.MADD", "{a}new", 1, 5, "{a}new", 10, 1)
        client.must("DEBUG", "LOADAOF")
        assert client.must("TS.GET", "b") == [0, b"5"]
