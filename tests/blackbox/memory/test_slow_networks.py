"""No client waits for another's network. SLOTWISE_NETWORK_SEED chooses another mix of clients."""

import os
import random
import socket
from concurrent.futures import ThreadPoolExecutor
from threading import Event

import pytest
from cluster_kit import field
from support import encode, wait_until

pytestmark = pytest.mark.jemalloc

SEED = os.environ.get("SLOTWISE_NETWORK_SEED", "0")
CACHE = ("--save", "", "--maxmemory", "256mb", "--maxmemory-policy", "allkeys-lru")
VALUES = [b"%010000d" % n for n in range(100)]
KEYS = [f"page:{n}" for n in range(100)]
ARRAY = encode(*VALUES)
RANGE = "return redis.call('LRANGE', KEYS[1], 0, ARGV[1])"
# Requests for 1 MB, with their replies.
DOWNLOADS = [
    (encode("MGET", *KEYS), ARRAY),
    (encode("LRANGE", "large", 0, -1), ARRAY),
    (encode("EVAL", RANGE, 1, "large", -1), ARRAY),
    (b"".join(encode("GET", key) for key in KEYS), ARRAY.partition(b"\n")[2]),
    (encode("MULTI") + encode("LRANGE", "large", 0, -1) + encode("EXEC"), b"+OK\r\n+QUEUED\r\n*1\r\n" + ARRAY),
]
# The same commands for a few bytes, with their last reply.
SMALL = [
    ([("MGET", "x", "y")], [b"1", b"2"]),
    ([("LRANGE", "large", 0, 0)], VALUES[:1]),
    ([("EVAL", RANGE, 1, "large", 0)], VALUES[:1]),
    ([("GET", "x"), ("GET", "y")], b"2"),
    ([("MULTI",), ("GET", "x"), ("GET", "y"), ("EXEC",)], [b"1", b"2"]),
]
MESSAGE = encode("message", "feed", VALUES[0])


class SlowLink:
    """A connection with the segment size of Ethernet and a small window, so that the kernel buffers little."""

    def __init__(self, server, request, expected=b""):
        self.socket, self.received, self.expected = socket.socket(), bytearray(), expected
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, 1460)
        self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 8192)
        self.socket.connect(("127.0.0.1", server.port))
        self.socket.sendall(request)

    def trickle(self, count):
        try:
            self.received += self.socket.recv(count, socket.MSG_DONTWAIT)
        except BlockingIOError:
            pass

    def is_done(self):
        return len(self.received) >= len(self.expected)

    def finish(self):
        self.socket.settimeout(120)
        with self.socket, self.socket.makefile("rb") as file:
            self.received += file.read(len(self.expected) - len(self.received))
        return self.received == self.expected


def trickle(links, stop, count):
    while not stop.wait(0.1):
        for link in links:
            link.trickle(count)


def fill(client):
    client.must("MSET", "x", 1, "y", 2, *(word for pair in zip(KEYS, VALUES) for word in pair))
    client.must("RPUSH", "large", *VALUES)


def write_then_read(server, pairs):
    with server.client(timeout=120) as client:
        client.send_raw((encode("GET", KEYS[1]) + encode("SET", "copy", VALUES[2])) * pairs)
        return [client.read()[0].value() for _ in range(2 * pairs)] == [VALUES[1], b"OK"] * pairs


@pytest.mark.shards(1, 2, 16)
def test_requests_overtake_the_traffic_of_slow_clients(servers, shards):
    draw, stop = random.Random(f"{SEED} {shards}"), Event()
    with servers.slotwise(*CACHE) as server, server.client(timeout=120) as client, ThreadPoolExecutor() as pool:
        fill(client)
        subscribers = [SlowLink(server, encode("SUBSCRIBE", "feed"), b"*3\r\n$9\r\nsubscribe\r\n$4\r\nfeed\r\n:1\r\n") for _ in range(6)]
        wait_until(lambda: field(server, "pubsub_clients") == len(subscribers), 20, "the subscriptions")
        upload = encode("SET", "upload", bytes(2 << 20))
        cuts = [draw.randrange(100, 20_000) for _ in range(20)]
        uploads = [SlowLink(server, upload[:cut], b"+OK\r\n") for cut in cuts]
        downloads = [SlowLink(server, *draw.choice(DOWNLOADS)) for _ in range(80)]
        network = pool.submit(trickle, downloads + subscribers, stop, 1500)
        try:
            assert client.pipeline([("PUBLISH", "feed", VALUES[0])] * 500) == [len(subscribers)] * 500
            pipelines = [pool.submit(write_then_read, server, draw.randrange(1000, 2000)) for _ in range(2)]
            for number, subscriber in enumerate(subscribers):
                subscriber.socket.sendall(encode("SUBSCRIBE", "room") + encode("UNSUBSCRIBE", "feed"))
                subscriber.expected += MESSAGE * 500 + b"*3\r\n$9\r\nsubscribe\r\n$4\r\nroom\r\n:2\r\n"
                counts = [b"room", number + 1, b"feed", len(subscribers) - number - 1]
                wait_until(lambda counts=counts: client.call("PUBSUB", "NUMSUB", "room", "feed") == counts, 20, "the subscriptions to change")
                for commands, reply in draw.choices(SMALL, k=20):
                    with server.client(timeout=120) as newcomer:
                        assert draw.choice([client, newcomer]).pipeline(commands)[-1] == reply
                    assert not any(it.is_done() for it in downloads)
                assert client.call("LRANGE", "large", 0, -1) == VALUES
                assert client.call("SET", "upload", bytes(2 << 20)) == b"OK"
            assert all(it.result() for it in pipelines)
            assert not any(it.is_done() for it in downloads)
        finally:
            stop.set()
        network.result()
        for link, cut in zip(uploads, cuts):
            link.socket.sendall(upload[cut:])
        assert all(it.finish() for it in uploads + downloads + subscribers)
        assert field(server, "mem_in_flight_waits") > 0
        assert (field(server, "evicted_keys"), field(server, "total_error_replies")) == (0, 0)


@pytest.mark.shards(2)
def test_timeout_closes_only_the_clients_that_have_stopped_reading(server, client):
    fill(client)
    stop, readers = Event(), [SlowLink(server, *it) for it in DOWNLOADS]
    with ThreadPoolExecutor() as pool:
        pool.submit(trickle, readers, stop, 8000)
        try:
            client.must("CONFIG", "SET", "timeout", 3)
            stopped = SlowLink(server, encode("CLIENT", "SETNAME", "stopped") + encode("MGET", *KEYS))
            wait_until(lambda: b"name=stopped" in client.call("CLIENT", "LIST"), 20, "the client to connect")
            wait_until(lambda: b"name=stopped" not in client.call("CLIENT", "LIST"), 60, "its timeout")
            client.must("CONFIG", "SET", "timeout", 0)
        finally:
            stop.set()
    stopped.socket.close()
    assert all(it.finish() for it in readers)
