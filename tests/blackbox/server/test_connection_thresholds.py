"""Connections in the numbers, and with the amounts of input and output, at which the server splits its work or gives up."""

import contextlib
import socket

import pytest
from process_kit import info_number
from replication_kit import FakeReplica
from sentinel_kit import new_sentinel
from support import readable, ready_sockets, wait_until


@pytest.mark.shards(1, "1-epoll")
def test_more_clients_and_bytes_than_one_turn_of_the_event_loop_takes(server, client):
    """With epoll, a turn has at most 256 events and 512 KB."""
    with contextlib.ExitStack() as stack:
        clients = [stack.enter_context(server.client()) for _ in range(600)]
        assert {one.call("PING") for one in clients} == {b"PONG"}
        with server.suspended():
            for number, one in enumerate(clients):
                one.send("ECHO", b"%04d" % number * 2000)
        for number, one in enumerate(clients):
            assert one.read()[0].value() == b"%04d" % number * 2000


@pytest.mark.shards(17)
def test_a_replica_with_more_than_16_shards_applies_a_burst_in_order(servers):
    """The number of requests with which a replica starts a batch early grows with its shards, up to 16."""
    primary = servers.slotwise("--repl-diskless-sync-delay", "0", shards=1).start()
    replica = servers.slotwise("--replicaof", "127.0.0.1", str(primary.port)).start()
    with primary.client() as client, replica.client() as follower:
        client.must("SET", "synced", 1)
        wait_until(lambda: follower.call("EXISTS", "synced") == 1, 20, "the full sync")
        with replica.suspended():
            for first in range(0, 10_000, 1000):
                client.pipeline([("RPUSH", number % 50, number) for number in range(first, first + 1000)])
        assert client.must("WAIT", 1, 50_000) == 1
        for key in range(50):
            assert follower.must("LRANGE", key, 0, -1) == [b"%d" % number for number in range(key, 10_000, 50)]


def test_a_replica_that_sends_a_request_over_64_kilobytes_is_disconnected(servers):
    server = servers.slotwise("--repl-diskless-sync-delay", "0").start()
    with server.client() as client, contextlib.closing(FakeReplica(server).sync()) as replica:
        assert info_number(client, "replication", "connected_slaves") == 1
        with contextlib.suppress(ConnectionError):
            replica.socket.sendall(b"*30000\r\n" + b"$1\r\nx\r\n" * 20_000)
        wait_until(lambda: info_number(client, "replication", "connected_slaves") == 0, 10, "the disconnection")


def test_migrate_keeps_its_key_if_the_reply_has_a_line_over_64_kilobytes(client):
    client.must("SET", "key", "value")
    with socket.create_server(("127.0.0.1", 0)) as listener:
        client.send("MIGRATE", *listener.getsockname(), "key", 0, 3_600_000)
        with contextlib.ExitStack() as stack:
            def answer_until_migrate_fails():
                """MIGRATE connects once more after a failed read."""
                if ready_sockets([listener], 0):
                    target = stack.enter_context(listener.accept()[0])
                    with contextlib.suppress(ConnectionError):
                        target.sendall(b"+" + b"x" * 70_000)
                return readable(client)

            wait_until(answer_until_migrate_fails, 10, "the reply")
    assert client.read()[0].value().startswith(b"IOERR")
    assert client.must("GET", "key") == b"value"


def test_a_sentinel_disconnects_a_client_whose_request_exceeds_a_megabyte():
    sentinel = new_sentinel("s", "").start()
    with sentinel.client() as client:
        assert client.call("PING", "x" * 900_000) == b"x" * 900_000
        with pytest.raises(ConnectionError):
            client.call("PING", "x" * 2_000_000)
    with sentinel.client() as client:
        assert client.call("PING") == b"PONG"
