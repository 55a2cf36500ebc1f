"""Active defragmentation gives memory back and changes no data, whatever else the server is doing."""

import shutil
from pathlib import Path

import pytest
from support import wait_until

pytestmark = [pytest.mark.shards(3, soak=(1, "2-epoll")), pytest.mark.jemalloc]

ITEMS = 12_000
EAGER = ["--activedefrag", "no", "--active-defrag-ignore-bytes", "100kb", "--active-defrag-threshold-lower", "1",
         "--active-defrag-cycle-min", "50", "--active-defrag-cycle-max", "75", "--enable-debug-command", "yes"]

# For each shape, how item i is added and removed. `pad` makes the memory of the items outweigh everything else.
SHAPES = {
    "short strings": ("c('set','s'..i,pad,'ex',90000)", "c('del','s'..i)"),
    "long strings": ("c('set','l'..i,pad..pad..pad)", "c('del','l'..i)"),
    "embedded hashes": ("c('hset','h'..i,'a',pad:sub(1,60),'b',pad:sub(1,60),'c',i)", "c('del','h'..i)"),
    "listpacks": ("c('rpush','p'..i,pad,pad)", "c('del','p'..i)"),
    "small streams": ("c('xadd','x'..i,'1-1','f',pad)", "c('del','x'..i)"),
    "JSON documents": ("c('json.set','j'..i,'$',cjson.encode({pad,pad}))", "c('del','j'..i)"),
    "a large hash": ("c('hset','hash',i,pad)", "c('hdel','hash',i)"),
    "a large set": ("c('sadd','set',i..pad)", "c('srem','set',i..pad)"),
    "a large sorted set": ("c('zadd','zset',i%50,i..pad)", "c('zrem','zset',i..pad)"),
    "large lists": ("c('rpush','list'..i%4,pad:rep(2))", "c('del','list'..i%4)"),
    "a large stream": ("c('xadd','stream',i..'-1','f',pad)", "c('xdel','stream',i..'-1')"),
}


def info(client, field):
    lines = client.must("INFO", "memory", "stats", "persistence").decode().splitlines()
    return int(next(line for line in lines if line.startswith(field + ":")).partition(":")[2])


def for_items(client, statement, items):
    script = f"local c, pad = redis.call, string.rep('v', 200) for i = 0 + ARGV[1], ARGV[1] + 999 do {statement} end"
    for first in range(0, items, 1000):
        client.must("EVAL", script, 0, first)


def fragment(client, shapes, items):
    """Adds items of these shapes, and removes three in four."""
    client.must("CONFIG", "SET", "list-max-listpack-size", 1, "stream-node-max-entries", 1)
    for_items(client, " ".join(add for add, _ in shapes), items)
    for_items(client, "if i % 4 > 0 then " + " ".join(remove for _, remove in shapes) + " end", items)
    wait_until(lambda: info(client, "lazyfree_pending_objects") == 0, 5, "the deleted values to be freed")


def defragment(client):
    """Returns when a pass has examined every key."""
    keys = client.must("DBSIZE")
    client.must("CONFIG", "SET", "activedefrag", "yes")
    wait_until(lambda: info(client, "active_defrag_key_hits") + info(client, "active_defrag_key_misses") >= keys, 10, "a pass")
    assert info(client, "active_defrag_hits") > 0


@pytest.fixture
def fragmented(servers):
    """A server with fragmented data of all shapes, on which defragmentation is still off."""
    server = servers.slotwise(*EAGER).start()
    with server.client() as client:
        fragment(client, SHAPES.values(), ITEMS // 3)
    return server


@pytest.mark.parametrize("shape", SHAPES)
def test_the_pages_of_deleted_items_are_released(servers, shape):
    with servers.slotwise(*EAGER).start().client() as client:
        fragment(client, [SHAPES[shape]], 2 * ITEMS)
        digest, before = client.must("DEBUG", "DIGEST"), info(client, "allocator_frag_bytes")
        assert info(client, "active_defrag_hits") == 0
        client.must("CONFIG", "SET", "activedefrag", "yes")
        # The removed items took at least 160 bytes each, 2.8 MB in all. The margin is for new slabs, of up to 448 KB on arm64.
        wait_until(lambda: info(client, "allocator_frag_bytes") < before - 2_000_000, 10, "fragmentation to fall")
        wait_until(lambda: info(client, "active_defrag_hits") > ITEMS // 4, 10, "the remaining items to move")
        assert client.must("DEBUG", "DIGEST") == digest


def test_it_is_on_by_default_and_leaves_a_dense_heap_alone(client):
    assert client.must("CONFIG", "GET", "activedefrag")[1] == b"yes"
    for_items(client, SHAPES["short strings"][0], ITEMS)
    assert [info(client, field) for field in ("active_defrag_running", "active_defrag_misses", "total_active_defrag_time")] == [0, 0, 0]


def test_a_cycle_ends_by_itself_and_its_statistics_can_be_reset(fragmented):
    with fragmented.client() as client:
        defragment(client)
        wait_until(lambda: info(client, "active_defrag_running") == 0, 20, "the end of the cycle")
        assert info(client, "total_active_defrag_time") > 0
        client.must("CONFIG", "SET", "activedefrag", "no")
        client.must("CONFIG", "RESETSTAT")
        wait_until(lambda: info(client, "active_defrag_hits") == info(client, "current_active_defrag_time") == 0, 5, "the reset")


def test_turning_it_off_stops_a_cycle(fragmented):
    with fragmented.client() as client:
        client.must("CONFIG", "SET", "active-defrag-cycle-min", 1, "active-defrag-cycle-max", 1, "activedefrag", "yes")
        wait_until(lambda: info(client, "active_defrag_running") == 1, 10, "a cycle with the configured effort")
        client.must("CONFIG", "SET", "activedefrag", "no")
        wait_until(lambda: info(client, "active_defrag_running") == 0, 5, "the cycle to stop")


def test_a_snapshot_taken_meanwhile_restores_the_data_of_its_start(fragmented, servers):
    with fragmented.client() as client:
        digest = client.must("DEBUG", "DIGEST")
        client.must("CONFIG", "SET", "rdb-key-save-delay", 100_000)
        client.must("BGSAVE")
        for_items(client, "if i % 8 == 0 then c('hset','hash',i,'new') c('zadd','zset',-1,i) c('lpop','list0') c('append','s'..i,'x') end", 1000)
        changed = client.must("DEBUG", "DIGEST")
        defragment(client)
        assert info(client, "rdb_bgsave_in_progress") == 1
        client.must("CONFIG", "SET", "rdb-key-save-delay", 0)
        wait_until(lambda: info(client, "rdb_bgsave_in_progress") == 0, 20, "the snapshot")
        assert client.must("DEBUG", "DIGEST") == changed
    restarted = servers.slotwise(*EAGER)
    for file in Path(fragmented.dir).glob("*.rdb"):
        shutil.copy(file, restarted.dir)
    with restarted.start().client() as client:
        wait_until(lambda: client.call("DEBUG", "DIGEST") == digest, 10, "the snapshot to load")


def test_replies_that_are_being_sent_stay_intact(fragmented):
    requests = [("GET", "huge"), ("HGETALL", "hash"), ("LRANGE", "list0", 0, -1), ("ZRANGE", "zset", 0, -1), ("DUMP", "set")] * 3
    with fragmented.client() as client, fragmented.client() as reader:
        client.must("SET", "huge", bytes(range(256)) * 32_768)
        expected = [client.must(*request) for request in requests]
        for request in requests:
            reader.send(*request)
        defragment(client)
        assert [reader.read()[0].value() for _ in requests] == expected


def test_scripts_and_transactions_across_shards_lose_no_write(fragmented):
    # The undeclared keys restart the script with all shards, which undoes its first writes.
    script = """redis.call('hincrby', KEYS[1], 'count', 1) redis.call('zincrby', 'zset', 1, 'count')
                redis.call('rpush', 'list0', 'count') return redis.call('hincrby', 'h' .. ARGV[1], 'c', 1)"""
    with fragmented.client() as client:
        length, rounds = client.must("LLEN", "list0"), 0
        client.must("CONFIG", "SET", "active-defrag-cycle-us", 1, "active-defrag-max-scan-fields", 5, "activedefrag", "yes")

        def write_and_count_hits():
            nonlocal rounds
            for _ in range(20):
                item = 4 * rounds % (ITEMS // 3)
                before = int(client.must("HGET", f"h{item}", "c"))
                assert client.must("EVAL", f"{script} -- {rounds}", 1, "hash", item) == before + 1
                client.transaction([("RENAME", "set", "moved"), ("SADD", "moved", rounds), ("RENAME", "moved", "set")])
                rounds += 1
            return info(client, "active_defrag_hits")

        wait_until(lambda: write_and_count_hits() > ITEMS // 2, 20, "most allocations to move")
        assert [int(client.must("HGET", "hash", "count")), int(client.must("ZSCORE", "zset", "count"))] == [rounds, rounds]
        assert [client.must("LLEN", "list0"), client.must("SCARD", "set")] == [length + rounds, ITEMS // 12 + rounds]
