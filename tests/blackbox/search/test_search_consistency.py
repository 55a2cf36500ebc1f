"""Indexes follow their keys, and long queries share the server with other clients."""

import pytest
from process_kit import info_number, repeating, wait_for_clients
from replication_kit import DEBUG
from search_kit import CREATE, SMALL_KEYS_MAX, count, entries, error, fill, found, info, run, wait_for_backfill
from support import wait_until


@pytest.fixture
def server(servers):
    return servers.slotwise(*DEBUG).start()


@pytest.mark.shards(1, 4, "2-epoll")
def test_a_write_is_visible_to_the_next_query_in_pipelines_transactions_and_scripts(client):
    run(client, CREATE)
    for tag, send in [("a", client.pipeline), ("b", client.transaction)]:
        query = ("FT.SEARCH", "idx", f"@g:{{{tag}}}", "LIMIT", 0, 0)
        replies = send([command for n in range(20) for command in [("HSET", f"d:{n}", "g", tag), query]])
        assert replies[1::2] == [[n + 1] for n in range(20)]
    script = "redis.call('HINCRBY', KEYS[1], 'n', 1) return redis.call('FT.SEARCH', 'idx', '@n:[1 1]', 'NOCONTENT')"
    assert client.must("EVAL", script, 1, "d:7") == [1, b"d:7"]
    client.send("CLIENT", "REPLY", "SKIP")
    client.send("FT.SEARCH", "idx", "*")
    assert client.must("PING") == b"PONG"


def test_an_index_follows_generic_commands(client):
    run(client, CREATE, "HSET d:1 t red", "HSET outside t red")
    client.must("RESTORE", "d:2", 0, client.must("DUMP", "d:1"))
    for line, expected in [
        ("RENAME outside d:3", "123"), ("RENAME d:1 outside", "23"), ("COPY d:2 d:4", "234"), ("SET d:2 string", "34"),
        ("MOVE d:3 1", "4"), ("SWAPDB 0 1", "3"), ("HSET d:5 t red", "35"), ("DEBUG RELOAD", "35"), ("HDEL d:3 t", "5"), ("UNLINK d:5", ""),
    ]:
        run(client, line)
        assert found(client, "red") == [f"d:{digit}" for digit in expected], line
    assert run(client, "SELECT 1", "FLUSHDB", "SELECT 0", "FT._LIST") == [b"idx"]
    assert run(client, "FLUSHDB", "FT._LIST") == []


def test_expired_keys_and_fields_do_not_match_before_they_are_deleted(client):
    run(client, CREATE, "DEBUG SET-ACTIVE-EXPIRE 0", "HSET d:key t red", "HSET d:field t red g a")
    replies = client.transaction([("PEXPIRE", "d:key", 20), ("HPEXPIRE", "d:field", 20, "FIELDS", 1, "t"), ("FT.SEARCH", "idx", "red")])
    assert replies[-1][0] == 2
    wait_until(lambda: count(client, "red") == 0, 10, "the deadlines")
    assert run(client, "FT.SEARCH idx *") == [1, b"d:field", [b"g", b"a"]]
    assert client.must("DBSIZE") == 2


@pytest.mark.jemalloc
def test_index_memory_counts_toward_maxmemory_and_evicted_keys_leave_the_index(client):
    client.pipeline([("HSET", f"d:{n}", "t", " ".join(f"w{n}x{k}" for k in range(20))) for n in range(1000)])
    before = info_number(client, "memory", "used_memory")
    run(client, CREATE)
    size = float(info(client)["total_index_memory_sz_mb"]) * 2**20
    assert size / 2 < info_number(client, "memory", "used_memory") - before
    run(client, f"CONFIG SET maxmemory-policy allkeys-random maxmemory {info_number(client, 'memory', 'mem_stored') - 200_000}")
    wait_until(lambda: client.must("DBSIZE") < 1000, 10, "eviction")
    run(client, "CONFIG SET maxmemory 0")
    assert found(client) == sorted(key.decode() for key in client.must("KEYS", "*"))


@pytest.mark.shards(1)
def test_a_backfill_without_memory_pauses_and_queries_warn(client):
    words = " ".join(f"word{n}" for n in range(300))
    client.must("EVAL", "for n = 1, ARGV[1] do redis.call('HSET', 'd:' .. n, 't', ARGV[2]) end", 0, 3 * SMALL_KEYS_MAX, words)
    client.must("HELLO", 3)
    client.pipeline([CREATE.split(), ("CONFIG", "SET", "maxmemory", 1)])
    assert client.call("SET", "key", "value").startswith(b"OOM")
    wait_until(lambda: "partial data" in repr(client.must("FT.SEARCH", "idx", "*", "LIMIT", 0, 0)), 10, "the warning")


@pytest.mark.shards(1)
def test_a_large_backfill_runs_in_the_background_and_queries_wait_for_a_rebuild(client):
    run(client, f"DEBUG POPULATE {SMALL_KEYS_MAX}")
    fill(client, 100)
    progress = entries(client.transaction([CREATE.split(), ("FT.INFO", "idx")])[1])
    assert (progress["indexing"], progress["percent_indexed"]) == (1, b"0")
    wait_for_backfill(client)
    assert count(client) == 100
    assert client.transaction([("SWAPDB", 0, 1), ("SWAPDB", 0, 1), ("FT.SEARCH", "idx", "*")])[2].startswith(b"LOADING")
    assert count(client) == 100


@pytest.mark.shards(1, 2)
def test_long_queries_survive_writes_timeouts_and_disconnects(server, client):
    documents, everything = 3000, "FT.SEARCH idx * SORTBY t HIGHLIGHT LIMIT 0 10000"
    run(client, CREATE)
    fill(client, documents)
    with server.client() as writer, repeating(lambda *_: writer.pipeline([("HINCRBY", f"d:{n}", "n", 1) for n in range(0, documents, 300)])):
        reply = run(client, f"{everything} TIMEOUT 0")
    assert reply[0] == len(set(reply[1::2])) == documents
    with server.client(resp=3) as modern:
        assert run(modern, f"{everything} TIMEOUT 1")[b"warning"] == [b"Timeout limit was reached"]
        modern.send(*everything.split())
    wait_for_clients(client, 1)
    run(client, "CONFIG SET search-on-timeout fail")
    assert error(client, f"_FT.DEBUG {everything} TIMEOUT_AFTER_N 0 DEBUG_PARAMS_COUNT 2") == "SEARCH_TIMEOUT Timeout limit was reached"
    run(client, "FT.ALTER idx SCHEMA ADD n AS number TAG")
    assert run(client, "FT.TAGVALS idx number") == sorted(set(client.pipeline([("HGET", f"d:{n}", "n") for n in range(documents)])))
