"""A client that stops reading or sending costs no key and no write. It is closed only if its buffers do not fit below maxmemory."""

import contextlib
import time

import pytest
import tls_kit
from cluster_kit import field, log_of
from process_kit import MEGABYTE, connect, read_exactly
from support import encode, wait_until

pytestmark = pytest.mark.jemalloc

KEYS = 3000
ELEMENTS = [b"%0100d" % n for n in range(1000)]
READ, REPLY = encode("LRANGE", "list", 0, -1), encode(*ELEMENTS)
# Longer than a client needs to count as stalled.
PAUSE_SECONDS = 7


def options(policy="allkeys-lru", maxmemory="64mb"):
    return "--save", "", "--maxmemory", maxmemory, "--maxmemory-policy", policy


def fill(client):
    """Stores 30 MB."""
    client.pipeline([("SET", f"key:{n}", b"v" * 10_000) for n in range(KEYS)])
    client.must("RPUSH", "list", *ELEMENTS)


def write_until_closed(server, client, count=1):
    def is_closed():
        client.must("SET", "other", 1)
        return field(server, "evicted_clients") >= count

    wait_until(is_closed, 60, "stalled clients to be closed")
    wait_until(lambda: field(server, "used_memory") < 72 * MEGABYTE, 60, "their memory to be freed")
    client.must("SET", "other", 2)
    assert field(server, "evicted_keys") == 0
    assert "has stopped reading" in log_of(server)


@pytest.mark.shards(1, 16)
@pytest.mark.parametrize("policy, clients", [("allkeys-lru", 1), ("noeviction", 20)])
def test_clients_that_do_not_read_are_closed(servers, policy, clients):
    with servers.slotwise(*options(policy)) as server, server.client() as client, contextlib.ExitStack() as stack:
        fill(client)
        small = stack.enter_context(connect(server))
        small.sendall(encode("SET", "upload", bytes(100_000))[:-10])
        for _ in range(clients):
            stack.enter_context(connect(server)).sendall(READ * (1000 // clients + 60))
        write_until_closed(server, client)
        small.sendall(bytes(8) + b"\r\n")
        assert read_exactly(small, 5) == b"+OK\r\n", "a stalled client with a small buffer stays"


@pytest.mark.shards(2)
@pytest.mark.parametrize("kind", ["subscriber", "monitor", "tracker", "old values", "upload", "many arguments"])
def test_any_kind_of_stalled_buffer_closes_its_client(servers, kind):
    with servers.slotwise(*options(), "--client-output-buffer-limit", "pubsub 0 0 0") as server, server.client() as client, server.client() as stalled:
        fill(client)
        if kind == "subscriber":
            stalled.must("SUBSCRIBE", "news")
            client.pipeline([("PUBLISH", "news", bytes(100_000))] * 700)
        elif kind == "monitor":
            stalled.must("MONITOR")
            client.pipeline([("SET", "copy", b"v" * 100_000)] * 700)
        elif kind == "tracker":
            stalled.must("HELLO", 3)
            stalled.must("CLIENT", "TRACKING", "ON", "BCAST")
            for number in range(700):
                client.pipeline([("SET", b"%0100000d" % number, 1), ("DEL", b"%0100000d" % number)])
        elif kind == "old values":
            stalled.send_raw((encode("SETRANGE", "string", MEGABYTE, "v") + encode("GETDEL", "string")) * 70)
        elif kind == "upload":
            stalled.send_raw(encode("SET", "upload", bytes(60 * MEGABYTE))[:-10])
        else:
            stalled.send_raw(encode("RPUSH", "upload", *[bytes(1000)] * 60_000)[:-10])
        write_until_closed(server, client)


@pytest.mark.shards(2)
def test_an_abandoned_transaction_is_closed(servers):
    with servers.slotwise(*options()) as server, server.client() as client, server.client() as stalled:
        fill(client)
        stalled.pipeline([("MULTI",), *[("SET", "copy", bytes(100_000))] * 430])
        write_until_closed(server, client)


@pytest.mark.shards(2)
def test_a_transaction_that_does_not_fit_leaves_the_room_to_others(servers):
    with servers.slotwise(*options("noeviction")) as server, server.client() as client, server.client() as stalled:
        fill(client)
        replies = stalled.pipeline([("MULTI",), *[("SET", "copy", bytes(100_000))] * 600])
        assert any(reply.startswith(b"OOM") for reply in replies)
        write_until_closed(server, client)


@pytest.mark.shards(2)
def test_a_tls_client_that_does_not_read_is_closed(servers, tmp_path):
    tls_kit.issue_certificates(tmp_path)
    with tls_kit.with_tls_port(servers.slotwise, tmp_path, *options()) as server, server.client() as client:
        fill(client)
        with tls_kit.TlsClient(server.tls_port, tls_kit.context(tmp_path)) as stalled:
            stalled.send_raw(READ * 1000)
            write_until_closed(server, client)


@pytest.mark.shards(2)
def test_healthy_clients_stay_although_their_buffers_do_not_fit(servers):
    with servers.slotwise(*options()) as server, server.client() as client, contextlib.ExitStack() as stack:
        fill(client)
        reader, sender, protected = (stack.enter_context(connect(server)) for _ in range(3))
        reader.sendall(READ * 600)
        sender.sendall(READ * 600)
        protected.sendall(encode("CLIENT", "NO-EVICT", "ON") + READ * 600)
        received, ticks = b"", 10 * PAUSE_SECONDS
        for _ in range(ticks):
            time.sleep(0.1)
            received += read_exactly(reader, 30_000)
            sender.sendall(encode("PING"))
            client.must("SET", "other", 1)
        replies = REPLY * 600
        assert received + read_exactly(reader, len(replies) - len(received)) == replies
        assert read_exactly(sender, len(replies) + 7 * ticks) == replies + b"+PONG\r\n" * ticks
        assert read_exactly(protected, 5 + len(replies)) == b"+OK\r\n" + replies
        assert (field(server, "evicted_clients"), field(server, "evicted_keys")) == (0, 0)


@pytest.mark.shards(2)
@pytest.mark.parametrize("maxmemory, request_, reply, count", [
    ("0", READ, REPLY, 600),
    ("256mb", READ, REPLY, 600),
    # These replies are sent from the memory of their key.
    ("64mb", encode("GET", "string"), b"$%d\r\n%s\r\n" % (MEGABYTE, bytes(MEGABYTE)), 100),
], ids=["no limit", "high limit", "shared string"])
def test_a_stalled_client_stays_while_memory_is_plentiful(servers, maxmemory, request_, reply, count):
    with servers.slotwise(*options(maxmemory=maxmemory)) as server, server.client() as client, connect(server) as stalled:
        fill(client)
        client.must("SET", "string", bytes(MEGABYTE))
        stalled.sendall(request_ * count)
        time.sleep(PAUSE_SECONDS)
        assert all(read_exactly(stalled, len(reply)) == reply for _ in range(count))
