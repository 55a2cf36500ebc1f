"""A paused or blocked request of a client that has disconnected is dropped. Other requests still run after a half-close, as in Redis."""

import socket
import struct

import pytest
from process_kit import info_number, read_to_end, wait_for_clients
from support import encode, wait_until

pytestmark = pytest.mark.shards(1, 4)

WRITES = [encode("INCR", "a"), encode("GET", "a") + encode("MSET", "a", 1, "b", 1), encode("SET", "a", bytes(300_000)),
          encode("MULTI") + encode("INCR", "a") + encode("EXEC"), encode("EVAL", "return redis.call('INCR', KEYS[1])", 1, "a")]


@pytest.mark.parametrize("resets", [False, True], ids=["close", "reset"])
def test_paused_writes_of_disconnected_clients_are_dropped(server, client, resets):
    client.must("CLIENT", "PAUSE", 600_000, "WRITE")
    for request in WRITES:
        with server.client() as writer:
            writer.socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", resets, 0))
            writer.send_raw(request)
            wait_until(lambda: info_number(client, "clients", "blocked_clients") == 1, 10, "the write to wait")
        wait_until(lambda: info_number(client, "clients", "blocked_clients") == 0, 10, "the write to be dropped")
        wait_for_clients(client, 1)
    client.must("CLIENT", "UNPAUSE")
    assert client.call("INCR", "a") == 1 and client.call("DBSIZE") == 1


def test_the_requests_before_a_paused_one_are_answered_after_a_half_close(server, client):
    client.must("CLIENT", "PAUSE", 600_000, "WRITE")
    with server.client() as writer:
        writer.send_raw(encode("EXISTS", "a") + encode("INCR", "a"))
        writer.socket.shutdown(socket.SHUT_WR)
        assert read_to_end(writer.socket) == b":0\r\n"
    client.must("CLIENT", "UNPAUSE")


@pytest.mark.parametrize("policy", ["everysec", "always"])
@pytest.mark.parametrize("blocking", [("BLPOP", "list", 0), ("BLPOP", "list", "a-list", "b-list", 0), ("WAIT", 1, 0),
                                      ("XREAD", "BLOCK", 0, "STREAMS", "stream", "$")], ids=str)
def test_the_requests_before_a_blocked_one_are_answered_after_a_half_close(servers, policy, blocking):
    with servers.slotwise("--appendonly", "yes", "--appendfsync", policy) as server, server.client() as other:
        for count in range(1, 21):
            with server.client() as client:
                client.send_raw(encode("MSET", "a", 1, "b", 1) + encode("INCR", "count") + encode(*blocking) + encode("SET", "later", 1))
                client.socket.shutdown(socket.SHUT_WR)
                assert read_to_end(client.socket) == b"+OK\r\n:%d\r\n" % count
        wait_for_clients(other, 1)
        assert info_number(other, "clients", "blocked_clients") == 0
        assert other.must("RPUSH", "list", "job") == other.must("LLEN", "list") == 1


def test_a_client_that_reads_late_gets_a_large_reply_before_a_blocked_request(server, client):
    value = bytes(20 << 20)
    client.must("SET", "large", value)
    with server.client() as reader:
        reader.send_raw(encode("GET", "large") + encode("BLPOP", "list", 0))
        wait_until(lambda: info_number(client, "clients", "blocked_clients") == 1, 10, "the request to block")
        reader.socket.shutdown(socket.SHUT_WR)
        wait_until(lambda: info_number(client, "clients", "blocked_clients") == 0, 10, "the request to be dropped")
        assert client.must("RPUSH", "list", "job") == client.must("LLEN", "list") == 1
        assert read_to_end(reader.socket) == b"$%d\r\n%s\r\n" % (len(value), value)


def test_requests_under_backpressure_still_run_after_a_half_close(servers):
    with servers.slotwise("--in-flight-memory-limit", "1kb") as server, server.client() as client:
        client.send_raw((encode("MSET", "a", bytes(500), "b", 1) + encode("MGET", "a", "b") + encode("INCR", "count")) * 50)
        client.socket.shutdown(socket.SHUT_WR)
        assert read_to_end(client.socket).endswith(b":50\r\n")
