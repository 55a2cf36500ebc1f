"""Pipelines and transactions with more long commands, shards or reply bytes than the server takes on at once."""

import contextlib
import random

import pytest
from dataset_kit import must_all
from process_kit import info_number, read_to_end
from support import encode, wait_until
from threshold_kit import clients_on_core, key_on_shard, repeat

OUTPUT_LIMIT = ("client-output-buffer-limit", "normal 1mb 0 0")


@pytest.mark.shards(2)
def test_more_than_16_long_reads_in_a_pipeline_that_spans_shards_precede_its_writes(client):
    first, second = key_on_shard(0, 2), key_on_shard(1, 2)
    repeat(client, 8200, f"'LPUSH', '{first}list', n")
    reads = [("SORT_RO", f"{first}list", "LIMIT", number, 1) for number in range(20)]
    replies = client.pipeline([("MSET", first, 1, second, 1), *reads, ("DEL", f"{first}list", second), reads[0]])
    assert replies == [b"OK", *([b"%d" % number] for number in range(1, 21)), 2, []]


@pytest.mark.shards(1)
def test_a_write_with_more_than_8192_arguments_waits_for_a_long_read_of_its_key(server, client):
    repeat(client, 10_000, "'ZADD', 'scores', n, n")
    removal = encode("ZREM", "scores", *range(1, 9001))
    with server.client() as reader, server.client() as writer:
        writer.send_raw(removal[:-1])
        hits = info_number(client, "stats", "keyspace_hits")
        reader.send("ZINTERCARD", 40, *["scores"] * 40)
        wait_until(lambda: info_number(client, "stats", "keyspace_hits") > hits, 30, "the read to begin")
        writer.send_raw(removal[-1:])
        assert writer.read()[0].value() == 9000
        assert reader.read()[0].value() == 10_000
    assert client.must("ZRANGE", "scores", 0, -1) == [b"%d" % number for number in range(9001, 10_001)]


@pytest.mark.shards(18)
def test_transactions_on_more_than_16_shards_are_isolated_from_small_ones_that_arrive_with_them(servers):
    server = servers.slotwise("--move-clients", "no").start()
    keys = [key_on_shard(shard, 18) for shard in range(18)]
    script = "for _, key in ipairs(KEYS) do redis.call('RPUSH', key, ARGV[1]) end return redis.call('LLEN', KEYS[1])"
    shares = [keys[:2], keys, keys[:3], keys[:17]] * 2
    history = {}
    with contextlib.ExitStack() as stack:
        clients = clients_on_core(stack, server, 0, len(shares))
        for turn in range(3):
            names = [b"%d.%d" % (turn, number) for number in range(len(shares))]
            with server.suspended():
                for client, share, name in zip(clients, shares, names):
                    client.send("EVAL", script, len(share), *share, name)
            for client, share, name in zip(clients, shares, names):
                position = client.read()[0].value()
                history[position] = (share, name)
        assert sorted(history) == list(range(1, 3 * len(shares) + 1))
        for key in keys:
            assert clients[0].must("LRANGE", key, 0, -1) == [name for _, (share, name) in sorted(history.items()) if key in share]


@pytest.mark.parametrize("limit", [OUTPUT_LIMIT, ("maxmemory-clients", "1mb")], ids=["output-limit", "client-memory"])
def test_a_transaction_whose_replies_exceed_a_limit_runs_all_its_writes(server, client, limit):
    """As in Redis, the client is disconnected. CLIENT SETNAME makes the client's own core run the transaction."""
    client.must("SET", "long", bytes(300_000))
    client.must("CONFIG", "SET", *limit)
    commands = [("MULTI",), ("CLIENT", "SETNAME", "greedy"), *[("GET", "long"), ("INCR", "counter")] * 10, ("EXEC",)]
    with server.client() as greedy:
        greedy.send_raw(b"".join(encode(*command) for command in commands))
        assert len(read_to_end(greedy.socket)) < 1 << 20
    assert client.must("GET", "counter") == b"10"


@pytest.mark.jemalloc
@pytest.mark.shards(2)
def test_a_request_reads_more_cold_values_than_fit_in_the_in_flight_memory_limit(servers, seed):
    generator = random.Random(seed)
    values = {f"key{number}": generator.randbytes(100_000) for number in range(30)}
    options = ("--maxmemory", "256mb", "--tier-dir", ".", "--tier-max-size", "64mb", "--tier-stress", "yes")
    with servers.slotwise(*options, "--in-flight-memory-limit", "1mb").start().client() as client:
        must_all(client, [("SET", key, value) for key, value in values.items()])
        wait_until(lambda: info_number(client, "tiering", "tier_disk_values") == len(values), 10, "the values to become cold")
        assert client.must("MGET", *values) == list(values.values())
