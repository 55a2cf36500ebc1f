"""A request of many arguments is not copied more often than it must be, and stores exactly what was sent."""

import random

import pytest
import tls_kit
from cluster_kit import DEBUG, field
from process_kit import MEGABYTE, anonymous_bytes, connect, peak_bytes, read_exactly, send_in_pieces
from support import encode, wait_until

pytestmark = pytest.mark.jemalloc

REQUEST_BYTES = 60 * MEGABYTE


def request_of(command, size):
    values = [b"%0*d" % (size, n) + b"x" for n in range(REQUEST_BYTES // (size + 20))]
    if command in ("MSET", "HSET"):
        values = [word for number, value in enumerate(values) for word in (b"k%d" % number, value)]
    start = {"MSET": [], "EVAL": ["return #ARGV", 0]}.get(command, ["key"])
    return encode(command, *start, *values)


def growth(server, client, request):
    """By how much the peak of resident memory and the stored data grow, in multiples of the request."""
    peak, stored = peak_bytes(server.pid), field(server, "mem_stored")
    client.send_raw(request)
    assert client.read()[0].kind != b"-"
    peak = peak_bytes(server.pid) - peak
    wait_until(lambda: field(server, "lazyfree_pending_objects") == 0, 20, "the input to be freed")
    return peak / len(request), (field(server, "mem_stored") - stored) / len(request)


@pytest.mark.shards(1, 16)
@pytest.mark.parametrize("size", [600, 5000, 500_000])
def test_mset_takes_little_more_memory_than_its_values(servers, size):
    with servers.slotwise("--save", "") as server, server.client() as client:
        peak, _ = growth(server, client, request_of("MSET", size))
        assert peak <= 1.5


@pytest.mark.shards(2)
def test_the_same_holds_with_tls(servers, tmp_path):
    tls_kit.issue_certificates(tmp_path)
    with tls_kit.with_tls_port(servers.slotwise, tmp_path, "--save", "") as server:
        with tls_kit.TlsClient(server.tls_port, tls_kit.context(tmp_path)) as client:
            peak, _ = growth(server, client, request_of("MSET", 5000))
            assert peak <= 1.5


@pytest.mark.shards(1, 16)
@pytest.mark.parametrize("command, size", [("MSET", 100), ("RPUSH", 100), ("RPUSH", 5000), ("HSET", 5000), ("SADD", 500_000)])
def test_a_request_is_held_once_beside_what_it_stores(servers, command, size):
    with servers.slotwise("--save", "") as server, server.client() as client:
        peak, stored = growth(server, client, request_of(command, size))
        # The server also keeps the position of each argument, which matters if they are short.
        assert peak - stored <= (1.9 if size <= 100 else 1.5)
        client.must("FLUSHALL")
        wait_until(lambda: field(server, "used_memory") < 8 * MEGABYTE, 20, "all memory to be freed")


@pytest.mark.shards(2)
def test_announced_arguments_take_no_memory(server):
    before = anonymous_bytes(server.pid)
    start = b"*2000000000\r\n" + b"$1\r\nx\r\n" * 100_000 + b"$500000000\r\nx"
    with connect(server) as sender:
        sender.sendall(start)
        wait_until(lambda: field(server, "total_net_input_bytes") >= len(start), 20, "the input to arrive")
        assert field(server, "used_memory") < 10 * MEGABYTE
        assert anonymous_bytes(server.pid) - before < 20 * MEGABYTE


@pytest.mark.shards(1, 4)
@pytest.mark.parametrize("in_transaction", [False, True])
def test_arguments_of_mixed_sizes_arrive_intact(servers, shards, in_transaction):
    draw = random.Random(shards)
    sizes = [0, 1, 30, 511, 512, 513, 2000, 20_000, 40_000, 200_000]
    values = [draw.randbytes(draw.choices(sizes, weights=[20] * 7 + [3, 2, 1])[0]) for _ in range(4000)]
    pairs = {b"%d" % number + draw.randbytes(draw.choice([0, 600])): value for number, value in enumerate(values)}
    requests = [encode("PING"), encode("MSET", *(word for pair in pairs.items() for word in pair)), encode("RPUSH", "list", *values), encode("PING")]
    replies = b"+PONG\r\n+OK\r\n:4000\r\n+PONG\r\n"
    if in_transaction:
        requests = [encode("MULTI"), *requests, encode("EXEC")]
        replies = b"+OK\r\n" + b"+QUEUED\r\n" * 4 + b"*4\r\n" + replies
    with servers.slotwise(*DEBUG, "--appendonly", "yes", "--repl-diskless-sync-delay", "0") as primary, primary.client() as client:
        with servers.slotwise("--replicaof", "127.0.0.1", str(primary.port)) as replica, connect(primary) as sender:
            wait_until(lambda: client.call("WAIT", 1, 100) == 1, 60, "the full sync")
            send_in_pieces(sender, b"".join(requests), shards)
            assert read_exactly(sender, len(replies)) == replies
            client.must("SET", "last", 1)
            assert client.call("WAIT", 1, 20_000) == 1
            client.must("DEBUG", "LOADAOF")
            with replica.client() as reader:
                for node in (client, reader):
                    assert node.must("MGET", *pairs) == list(pairs.values())
                    assert node.must("LRANGE", "list", 0, -1) == values
