"""Values of several kilobytes are sent from the memory of their keys, and received directly into it."""

import random
import re
import socket

import pytest
from cluster_kit import DEBUG, field
from support import encode, wait_until

KIB = 1 << 10
MIB = 1 << 20
# On both sides of each threshold: sending from the key, borrowing a shard, a receive buffer, an allocation of its own, a streak of long requests,
# an output block, joining receive buffers, a piece for TLS, and one offer to the socket.
LENGTHS = [length + step for length in (3 * KIB, 8 * KIB, 16 * KIB, 32 * KIB, 40 * KIB, 64 * KIB, 128 * KIB, 256 * KIB, MIB) for step in (-1, 0)]
READS = {
    "GET": lambda key: ("GET", key),
    "GETEX": lambda key: ("GETEX", key, "EX", 1000),
    "GETRANGE": lambda key: ("GETRANGE", key, 0, -1),
}


def core_of(client):
    return re.search(rb" io-thread=(\d+)", client.must("CLIENT", "INFO"))[1]


def random_requests(draw, model, count, lengths):
    """Reads and writes of a few keys, each with its reply. They change `model`."""
    for _ in range(count):
        key, other = (f"key{draw.randrange(6)}" for _ in range(2))
        value = draw.randbytes(draw.choice(lengths))
        old = model.get(key)
        kind = draw.randrange(7) if old is not None else 0
        if kind == 0:
            model[key] = value
            yield ("SET", key, value, "GET"), old
        elif kind == 1:
            model[key] = old + b"+"
            yield ("APPEND", key, "+"), len(old) + 1
        elif kind == 2:
            model[key] = b"!" + old[1:]
            yield ("SETRANGE", key, 0, "!"), len(old)
        elif kind == 3:
            yield ("GETDEL", key), model.pop(key)
        elif kind == 4:
            yield ("MGET", key, other, key), [old, model.get(other), old]
        else:
            yield draw.choice(list(READS.values()))(key), old


@pytest.mark.shards(1, 2, 16)
@pytest.mark.parametrize("options", [(), ("--io-backend", "epoll"), ("--appendonly", "yes", "--appendfsync", "always")], ids=["plain", "epoll", "always"])
def test_a_later_write_never_changes_a_reply(servers, shards, options):
    draw, model = random.Random(shards), {}
    with servers.slotwise(*options) as server, server.client(timeout=120) as client:
        for send in (client.pipeline, client.transaction) * 3:
            requests, expected = zip(*random_requests(draw, model, 60, LENGTHS))
            wrong = [request[:2] for request, reply, right in zip(requests, send(requests), expected, strict=True) if reply != right]
            assert not wrong
        wait_until(lambda: field(server, "mem_in_flight") < MIB, 30, "the replies to be freed")


@pytest.mark.shards(1, 4)
def test_a_client_may_change_between_long_and_short_requests(servers, shards):
    draw, model = random.Random(shards), {}
    with servers.slotwise() as server, server.client() as client:
        for length in LENGTHS:
            for number in range(6):
                key = f"key{number}"
                model[key] = draw.randbytes(length)
                request = encode("SET", key, model[key], "EX", 1000)
                cut = draw.choice([0, 10, 2000, len(request) - 20, len(request) - 1])
                client.send_raw(request[:cut])
                client.send_raw(request[cut:])
                assert client.read()[0].value() == b"OK"
            assert client.pipeline([("INCR", f"count{length}")] * 3000) == list(range(1, 3001))
            assert client.must("MGET", *model) == list(model.values())


@pytest.mark.shards(4)
def test_a_client_that_reads_only_after_sending_is_not_stuck_when_it_is_to_move(servers):
    with servers.slotwise(*DEBUG) as server, server.client() as client:
        client.must("SET", "read", bytes(MIB))
        client.must("DEBUG", "MOVE-CLIENTS", 1)
        client.send_raw(encode("GET", "read") * 40)
        # Clients are asked to move ten times a second. Another one shows that this has happened, while the first one's socket is full.
        with server.client() as other:
            for _ in range(3):
                core = core_of(other)
                wait_until(lambda core=core: core_of(other) != core, 30, "a client to move")
        client.send_raw(encode("SET", "written", bytes(MIB)) * 40)
        assert [client.read()[0].value() for _ in range(80)] == [bytes(MIB)] * 40 + [b"OK"] * 40


@pytest.mark.shards(1, 4)
def test_an_exec_with_more_replies_than_it_lends_returns_each_version(servers, shards):
    with servers.slotwise() as server, server.client(timeout=120) as client:
        client.must("SET", "key", bytes(MIB))
        requests = [request for number in range(1, 25) for request in (("SETRANGE", "key", 0, bytes([number])), ("GET", "key"))]
        assert client.transaction(requests)[1::2] == [bytes([number]) + bytes(MIB - 1) for number in range(1, 25)]


@pytest.mark.shards(1, 4)
def test_a_slow_reader_gets_the_old_values_and_counts_toward_its_limit(servers, shards):
    old_values = {f"key{number}": bytes([number]) * 8 * KIB for number in range(100)}
    requests = b"".join(encode("GET", key) for key in old_values) * 40
    with servers.slotwise() as server, server.client() as client, server.client(timeout=120) as slow:
        client.pipeline([("SET", key, value) for key, value in old_values.items()])
        slow.send_raw(requests)
        wait_until(lambda: b"cmdstat_get:calls=4000," in client.must("INFO", "commandstats"), 30, "the reads to run")
        client.pipeline([("SETRANGE", key, 0, "new") for key in old_values])
        assert [slow.read()[0].value() for _ in range(4000)] == list(old_values.values()) * 40

        client.must("CONFIG", "SET", "client-output-buffer-limit", "normal 8mb 0 0")
        with socket.create_connection(("127.0.0.1", server.port)) as silent:
            silent.sendall(requests)
            wait_until(lambda: field(server, "client_output_buffer_limit_disconnections") == 1, 30, "the client to be closed")
