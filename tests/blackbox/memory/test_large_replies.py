"""A large reply exists once, and its limits hold for the whole request, however many shards write it."""

import random
import re
from pathlib import Path

import pytest
from cluster_kit import field
from support import encode, wait_until

pytestmark = pytest.mark.jemalloc

MIB = 1 << 20
GET = "return redis.call('GET', KEYS[1])"
PUBLISH = "for i = 1, 3000 do redis.call('PUBLISH', 'c', ARGV[1]) end"


def keys(prefix, count):
    return [f"{prefix}{n % 16}" for n in range(count)]


def each(count, prefix, *words):
    return b"".join(encode(*(key if it is None else it for it in words)) for key in keys(prefix, count))


def transaction(requests):
    return encode("MULTI") + requests + encode("EXEC")


def fill(client):
    for n in range(16):
        client.must("MSET", f"short{n}", bytes(500), f"medium{n}", bytes(60_000), f"long{n}", bytes(MIB))
        client.must("RPUSH", f"list{n}", *[bytes(1024)] * 1024)


def run_unread(server, client, request):
    """Sends a request and reads nothing. Returns when it has run, or its client was closed."""
    closed = field(server, "client_output_buffer_limit_disconnections")
    with server.client(timeout=120) as greedy:
        try:
            # INFO keeps the new name out of the batch before it.
            greedy.send_raw(request + encode("INFO", "server") +  encode("CLIENT", "SETNAME", "done"))
        except ConnectionError:
            pass
        wait_until(lambda: b"name=done" in client.call("CLIENT", "LIST")
                   or field(server, "client_output_buffer_limit_disconnections") > closed, 120, "the request to end")
    wait_until(lambda: b"name=done" not in client.call("CLIENT", "LIST") and field(server, "mem_in_flight") < MIB, 60, "its memory to be freed")


OVERSIZED = {
    "MGET": lambda: encode("MGET", *keys("medium", 48_000)),
    "MGET without replies": lambda: encode("CLIENT", "REPLY", "OFF") + encode("MGET", *keys("medium", 48_000)),
    "GET in MULTI": lambda: transaction(each(3000, "long", "GET", None)),
    "GETEX in MULTI": lambda: transaction(each(3000, "long", "GETEX", None)),
    "scripts in MULTI": lambda: transaction(each(3000, "long", "EVAL", GET, 1, None)),
    "MULTI with a client command": lambda: transaction(encode("CLIENT", "ID") + each(3000, "long", "GETEX", None)),
    "messages of a script": lambda: encode("HELLO", 3) + encode("SUBSCRIBE", "c") + encode("EVAL", PUBLISH, 0, bytes(MIB)),
    "pipelined scripts": lambda: each(3000, "long", "EVAL", GET, 1, None),
    "pipelined LRANGE": lambda: each(3000, "list", "LRANGE", None, 0, -1),
}


@pytest.mark.shards(1, 8)
def test_a_server_outlives_requests_that_exceed_its_address_space(servers):
    server = servers.slotwise("--save", "")
    server.command = ["prlimit", f"--as={1 << 30}", *server.command]
    with server, server.client(timeout=120) as client:
        fill(client)
        for name, request in OVERSIZED.items():
            client.must("CONFIG", "RESETSTAT")
            run_unread(server, client, request())
            assert field(server, "total_error_replies") + field(server, "client_output_buffer_limit_disconnections") > 0, name
            assert client.transaction([("GET", key) for key in keys("long", 20)]) == [bytes(MIB)] * 20, name


@pytest.mark.shards(1, 8)
@pytest.mark.parametrize("request_of", [
    pytest.param(lambda: transaction(each(150, "list", "LRANGE", None, 0, -1)), id="long replies"),
    pytest.param(lambda: transaction(each(2600, "medium", "GET", None)), id="many replies"),
    pytest.param(lambda: encode("MGET", *keys("medium", 2600)), id="MGET"),
    pytest.param(lambda: encode("HSET", "h", "f", bytes(MIB)) + encode("HMGET", "h", *["f"] * 150), id="one reply"),
])
def test_a_reply_of_150_megabytes_is_held_once(servers, request_of):
    def peak():
        return int(re.search(r"VmHWM:\s*(\d+)", Path(f"/proc/{server.pid}/status").read_text())[1]) << 10

    with servers.slotwise("--save", "") as server, server.client(timeout=120) as client:
        fill(client)
        before = peak()
        run_unread(server, client, request_of())
        assert field(server, "total_error_replies") == 0
        assert peak() - before < 200 * MIB


@pytest.mark.shards(1, 8)
def test_the_budget_of_an_mget_is_for_all_its_shards(client):
    fill(client)
    client.must("CONFIG", "SET", "request-memory-limit", "4mb")
    fitting = keys("medium", 60)
    for many in keys("short", 10_000), keys("short", 200_000), keys("medium", 100), keys("long", 100):
        for run in client.pipeline, client.transaction:
            before, refused, after = run([("MGET", *fitting), ("MGET", *many), ("MGET", *fitting)])
            assert refused.startswith(b"OOM") and before == after == [bytes(60_000)] * 60


@pytest.mark.shards(1, 4)
@pytest.mark.parametrize("seed", range(3))
def test_replies_of_all_sizes_arrive_whole_and_in_order(client, seed):
    draw, values = random.Random(seed), {}

    def request():
        key, *others = (f"k{draw.randrange(30)}" for _ in range(draw.choice([2, 40])))
        old = values.get(key)
        if draw.random() < 0.3:
            values[key] = draw.randbytes(draw.choice([0, 20, 512, 513, 5000, 70_000, 300_000]))
            return ("SET", key, values[key], "GET"), old
        return draw.choice([(("GET", key), old), (("EVAL", GET, 1, key), old), (("MGET", *others), [values.get(it) for it in others])])

    for run in (client.pipeline, client.transaction) * 2:
        commands, replies = zip(*(request() for _ in range(120)))
        assert run(list(commands)) == list(replies)


@pytest.mark.shards(1, 4)
@pytest.mark.parametrize("value_bytes", [1000, 100_000])
def test_an_open_transaction_obeys_the_query_buffer_limit(server, client, value_bytes):
    client.must("CONFIG", "SET", "client-query-buffer-limit", "1mb")
    commands = [("SET", "key", bytes(value_bytes))] * (900_000 // value_bytes)
    assert client.transaction(commands) == [b"OK"] * len(commands)
    with server.client() as greedy, pytest.raises(ConnectionError):
        for command in [("MULTI",), *commands, *commands]:
            greedy.must(*command)
    assert field(server, "client_query_buffer_limit_disconnections") == 1
