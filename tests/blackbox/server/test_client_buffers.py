"""Clients that send too much, announce too much or read too slowly get all their replies or are closed at their limits."""

import time
from contextlib import suppress
from pathlib import Path

import pytest
from process_kit import MEGABYTE, connect, exchange, info_number, read_exactly, read_to_end, resident_bytes, sending, wait_for_clients
from support import encode, wait_until

pytestmark = pytest.mark.shards(1, 4, "2-epoll")


def test_replies_to_requests_written_before_the_first_read_all_come_in_order(server, size):
    keys, total = 1000, size(60_000, 1_000_000)  # more than the 1 MB of requests that the server reads ahead
    values = [(b"%d." % n) * 400 for n in range(keys)]
    values = [value[:1000].ljust(1000, b"x") for value in values]
    with server.client() as client:
        client.pipeline([("SET", f"big:{n}", values[n]) for n in range(keys)])
    expected = b"".join(b"$1000\r\n%s\r\n" % value for value in values)
    requests = b"".join(encode("GET", f"big:{n}") for n in range(keys))
    with connect(server) as sock:
        for _ in range(total // keys):
            sock.sendall(requests)
        for round_number in range(total // keys):
            is_expected = read_exactly(sock, len(expected)) == expected  # too long for pytest to show a diff
            assert is_expected, f"replies of round {round_number} are not those of the requests"
    with server.client() as client:
        assert client.call("PING") == b"PONG"


def test_a_client_that_reads_slowly_gets_everything(server):
    with server.client() as client:
        client.call("SET", "v", b"y" * 10_000)
    with connect(server) as sock:
        sock.sendall(encode("GET", "v") * 500 + encode("PING"))
        got, reads = bytearray(), 0
        while not got.endswith(b"+PONG\r\n"):
            data = sock.recv(65536)
            assert data, "the server closed"
            got += data
            reads += 1
            if reads % 8 == 0:
                time.sleep(0.005)
        assert (len(got), got.count(b"$10000\r\n" + b"y" * 10_000 + b"\r\n")) == (500 * 10_010 + 7, 500)


def test_an_output_limit_closes_the_client_that_does_not_read(servers):
    with servers.slotwise("--client-output-buffer-limit", "normal 4mb 0 0") as server:
        with server.client() as client:
            client.call("SET", "v", b"y" * 100_000)
            with connect(server) as sock:
                try:
                    for _ in range(200):
                        sock.sendall(encode("GET", "v") * 10)
                except ConnectionError:
                    pass
                wait_until(lambda: b"closed for overcoming of output buffer limits" in Path(server.log_path).read_bytes(),
                           5, "the log line")
                got = len(read_to_end(sock))
            assert got < 100 * MEGABYTE, f"the client got {got} bytes"
            assert client.call("PING") == b"PONG"
            assert resident_bytes(server.pid) < 150 * MEGABYTE, "the memory of unread replies is bounded"


def test_a_soft_output_limit_closes_after_its_time(servers):
    with servers.slotwise("--client-output-buffer-limit", "normal 0 1mb 1") as server, server.client() as client:
        client.call("SET", "v", b"y" * 100_000)
        with connect(server) as sock:
            start = time.monotonic()
            sock.sendall(encode("GET", "v") * 200)
            wait_until(lambda: info_number(client, "stats", "client_output_buffer_limit_disconnections") == 1, 3, "the disconnection")
            assert time.monotonic() - start > 0.9, "closed before its time"
            got = read_to_end(sock)
            assert len(got) < 200 * 100_000, "the client was closed before it had everything"


def test_an_input_limit_closes_the_client_that_sends_too_much(servers):
    with servers.slotwise("--client-query-buffer-limit", "1mb") as server, server.client() as client:
        with connect(server) as sock:
            with suppress(ConnectionError):
                sock.sendall(b"*2\r\n$3\r\nGET\r\n$100000000\r\n" + b"z" * 10_000_000)
            assert read_to_end(sock) == b"", "closed after at most 10 MB of a request"
        wait_until(lambda: info_number(client, "stats", "client_query_buffer_limit_disconnections") == 1, 5, "the disconnection")
        assert client.call("PING") == b"PONG"


def test_a_long_pipeline_is_not_an_oversized_request(servers, size):
    with servers.slotwise("--client-query-buffer-limit", "1mb") as server:
        count = size(30_000, 100_000)  # of 80 bytes each
        with connect(server) as sock, sending(sock, b"".join(encode("SET", f"k:{n}", "v" * 50) for n in range(count))):
            assert read_exactly(sock, 5 * count).count(b"+OK\r\n") == count


def test_announced_sizes_cost_nothing_until_bytes_come(server, client):
    before = resident_bytes(server.pid)
    socks = []
    for n in range(200):
        sock = connect(server)
        sock.sendall([b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$536870912\r\nabc", b"*2147483647\r\n$4\r\nMGET\r\n$1\r\na\r\n",
                      b"*1048576\r\n$3\r\nDEL\r\n"][n % 3])
        socks.append(sock)
    wait_for_clients(client, 201)
    wait_until(lambda: b" tot-net-in=0 " not in client.must("CLIENT", "LIST"), 5, "the server to read all requests")
    grown = resident_bytes(server.pid) - before
    assert grown < 8 * MEGABYTE, f"200 announced requests took {grown} bytes"
    for sock in socks:
        sock.close()
    assert exchange(server, b"*2147483648\r\n") == b"-ERR Protocol error: invalid multibulk length\r\n"


def test_a_bulk_above_proto_max_bulk_len_is_a_protocol_error(servers):
    with servers.slotwise("--proto-max-bulk-len", "1mb") as server:
        assert exchange(server, b"*2\r\n$3\r\nGET\r\n$1048577\r\n") == b"-ERR Protocol error: invalid bulk length\r\n"
        with server.client() as client:
            assert client.call("SET", "k", b"x" * MEGABYTE) == b"OK"


def test_an_announced_value_is_no_used_memory_until_it_comes(server):
    used = lambda client: info_number(client, "memory", "used_memory")
    with server.client() as client, connect(server) as sock:
        before = used(client)
        sock.sendall(b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$400000000\r\n" + bytes(10 * MEGABYTE))
        wait_until(lambda: used(client) > before + 9 * MEGABYTE, 10, "what came is counted")
        assert used(client) < before + 40 * MEGABYTE, "what has not come is counted"
        sock.close()
        wait_until(lambda: used(client) < before + 4 * MEGABYTE, 10, "the memory of a request that ended is free")


def test_a_request_of_very_many_arguments_is_answered(client, size):
    assert client.call("DEL", *(f"a:{n}" for n in range(size(70_000, 1_000_000)))) == 0


def test_suppressed_replies_do_not_count_against_the_output_limit(servers):
    with servers.slotwise("--client-output-buffer-limit", "normal 100kb 0 0") as server, server.client() as client:
        names = [f"{number}{'k' * 20_000}" for number in range(40)]
        client.pipeline([("SET", name, "v") for name in names])
        assert exchange(server, encode("CLIENT", "REPLY", "SKIP") + encode("KEYS", "*") + encode("QUIT")) == b"+OK\r\n"


def test_a_command_for_all_shards_runs_once_within_a_transaction(servers):
    with servers.slotwise() as server, server.client() as client:
        assert client.transaction([("DBSIZE",)]) == [0]
        assert b"cmdstat_dbsize:calls=1," in client.call("INFO", "commandstats")
