"""Throttled writers share a budget of bytes, which respects every limit of the replica. Those that leave free their connections."""

import contextlib
import socket
import struct
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
from cgroup_kit import with_mock_cgroup
from process_kit import MEGABYTE, info_number, read_to_end
from replication_kit import FakeReplica, Proxy, wait_same
from support import encode, wait_until

THROTTLED = ("--repl-throttling-enabled", "yes", "--repl-diskless-sync-delay", "0", "--repl-timeout", "3600", "--save", "")
WRITERS = 64
WRITE_BYTES = 400_000
PART = bytes(WRITE_BYTES // 40)
PARTS = [("SET", f"part:{number}", PART) for number in range(40)]
#: Requests that add WRITE_BYTES to the replication stream.
WRITES = {
    "values": [("SET", "value", bytes(WRITE_BYTES))],
    "pipelines": PARTS,
    "transactions": [("MULTI",), *PARTS, ("EXEC",)],
    "scripts": [("EVAL", f"redis.call('SET', KEYS[1], ('x'):rep({WRITE_BYTES}))", 1, "script")],
}


@contextlib.contextmanager
def endless_full_sync(primary):
    """A replica that keeps signaling that it is loading its snapshot."""
    stop = threading.Event()

    def send_keepalives():
        while not stop.wait(0.2):
            replica.raw(b"\n")

    with contextlib.closing(FakeReplica(primary, capa=("eof", "psync2"))) as replica, ThreadPoolExecutor(1) as pool:
        assert replica.psync().startswith(b"+FULLRESYNC")
        with primary.client() as client:
            wait_until(lambda: b"state=online" in client.must("INFO", "replication"), 30, "the snapshot to be sent")
        keepalives = pool.submit(send_keepalives)
        try:
            yield
        finally:
            stop.set()
        keepalives.result()


@contextlib.contextmanager
def repeating(primary, requests, count=WRITERS):
    """Has many clients repeat these requests. Yields the number of times that each has completed them."""
    stop, completed = threading.Event(), [0] * count

    def repeat(number):
        with primary.client(timeout=300) as client:
            while not stop.is_set():
                client.pipeline(requests)
                completed[number] += 1

    with ThreadPoolExecutor(count) as pool:
        running = [pool.submit(repeat, number) for number in range(count)]
        try:
            yield completed
        finally:
            stop.set()
            with primary.client() as client:
                client.must("CONFIG", "SET", "repl-throttling-enabled", "no", "client-output-buffer-limit", "replica 0 0 0")
        for writer in running:
            writer.result()


def unsent_bytes(client):
    [line] = client.must("CLIENT", "LIST", "TYPE", "replica").splitlines()
    return int(dict(field.split(b"=", 1) for field in line.split())[b"omem"])


def assert_writers_stay_within(primary, requests, limit_bytes):
    """Large writers fill a good part of the limit during a full sync, but no more, and a small writer passes them."""
    with endless_full_sync(primary), repeating(primary, requests), primary.client(timeout=120) as client:
        wait_until(lambda: unsent_bytes(client) > limit_bytes // 3, 60, "the writes to accumulate")
        wait_until(lambda: info_number(client, "clients", "blocked_clients") > WRITERS // 2, 60, "the writers to wait")
        assert unsent_bytes(client) <= limit_bytes
        assert [client.must("INCR", "small") for _ in range(20)] == list(range(1, 21))
        before = unsent_bytes(client)
        wait_until(lambda: unsent_bytes(client) >= before + len(PART), 120, "a large writer to continue")
        assert unsent_bytes(client) <= limit_bytes
        assert b"repl_throttled_by" in client.must("INFO", "replication")


@pytest.mark.shards(1, 16)
@pytest.mark.parametrize("kind", WRITES)
def test_many_writers_stay_within_the_limit_during_a_full_sync(servers, kind):
    with servers.slotwise(*THROTTLED, "--client-output-buffer-limit", "replica 12mb 0 0") as primary:
        assert_writers_stay_within(primary, WRITES[kind], 12 * MEGABYTE)


@pytest.mark.shards(2)
@pytest.mark.parametrize(("limit", "backlog"), [("0 12mb 60", "1mb"), ("256mb 12mb 0", "1mb"), ("12mb 256mb 60", "1mb"),
                                                ("12mb 8mb 1", "1mb"), ("1mb 0 0", "12mb")],
                         ids=["soft only", "soft with 0 seconds", "soft above hard", "both", "below the backlog"])
def test_a_full_sync_respects_each_form_of_the_limit(servers, limit, backlog):
    with servers.slotwise(*THROTTLED, "--client-output-buffer-limit", f"replica {limit}", "--repl-backlog-size", backlog) as primary:
        assert_writers_stay_within(primary, WRITES["values"], 12 * MEGABYTE)


@pytest.mark.root
@pytest.mark.jemalloc
@pytest.mark.shards(2)
@pytest.mark.parametrize("limit", ["256mb 64mb 60", "0 0 0"])
def test_a_full_sync_respects_the_memory_of_the_container(servers, tmp_path, limit):
    (tmp_path / "memory.max").write_text(str(100 * MEGABYTE))
    server = servers.slotwise(*THROTTLED, "--client-output-buffer-limit", f"replica {limit}", "--maxmemory", "0")
    with with_mock_cgroup(server, tmp_path) as primary, primary.client() as client:
        for number in range(700):
            client.must("SET", number, bytes(100_000))  # the snapshot compresses them
        with endless_full_sync(primary), repeating(primary, WRITES["scripts"], count=8):
            wait_until(lambda: b"repl_throttled_by" in client.must("INFO", "replication"), 60, "the throttle")
            assert client.must("INCR", "small") == 1
            assert info_number(client, "memory", "used_memory") < 100 * MEGABYTE * 15 // 16


@pytest.mark.ends("primary", default=("s1:s1", "s16:s16"))
def test_a_slow_replica_stays_at_half_of_a_limit_that_changes_and_no_writer_starves(topology):
    primary = topology.primary(*THROTTLED, "--client-output-buffer-limit", "replica 0 0 0")
    proxy = topology.keep(Proxy(primary.port))
    replica = topology.replica(None, "--replicaof", "127.0.0.1", str(proxy.port))
    wait_until(lambda: primary.must("WAIT", 1, 100) == 1, 30, "the replica")
    proxy.rate = 16 * MEGABYTE
    mixed = [request for requests in WRITES.values() for request in requests]
    with repeating(primary, mixed, count=16) as completed, repeating(primary, [("INCR", "small")] * 100, count=2) as small:
        wait_until(lambda: "repl_throttled_by" in primary.info(), 120, "the throttle")
        primary.config(**{"client-output-buffer-limit": "replica 8mb 0 0"})
        wait_until(lambda: unsent_bytes(primary) < 4 * MEGABYTE, 120, "the replica to catch up")
        before = completed + small

        def have_all_written():
            assert unsent_bytes(primary) < 8 * MEGABYTE
            return all(now > earlier for now, earlier in zip(completed + small, before, strict=True))

        wait_until(have_all_written, 120, "each writer to have a turn")
    proxy.rate = 0
    wait_same(primary, replica)
    assert primary.stat("sync_full") == 1


@pytest.mark.ends("primary", default=("s1:s1",))
def test_writers_wait_for_a_replica_that_loads_from_disk(topology):
    primary = topology.primary(*THROTTLED, "--client-output-buffer-limit", "replica 8mb 0 0", "--repl-diskless-sync", "no")
    primary.must("DEBUG", "POPULATE", 100)
    # The load takes 7 s, which is longer than a replica may be silent in any phase.
    replica = topology.replica(None, "--key-load-delay", "70000", "--replicaof", "127.0.0.1", str(primary.port))
    wait_until(lambda: "Started streaming" in primary.log(), 30, "the snapshot to be sent")
    with repeating(primary, WRITES["values"], count=2):
        wait_until(lambda: replica.link_up() or primary.stat("client_output_buffer_limit_disconnections"), 120, "the load")
    assert (primary.stat("sync_full"), primary.stat("client_output_buffer_limit_disconnections")) == (1, 0)
    wait_same(primary, replica)


@pytest.mark.ends("primary", default=("s1:s1",))
def test_a_replica_that_stops_while_it_loads_from_disk_is_dropped(topology):
    primary = topology.primary(*THROTTLED, "--client-output-buffer-limit", "replica 8mb 0 0", "--repl-diskless-sync", "no")
    topology.keep(FakeReplica(primary)).sync()
    with repeating(primary, WRITES["values"], count=2):
        wait_until(lambda: primary.stat("client_output_buffer_limit_disconnections") == 1, 60, "the replica to be dropped")


@contextlib.contextmanager
def writes_held_by_a_replica(primary, client):
    with endless_full_sync(primary):
        client.must("SET", "large", bytes(4 * MEGABYTE))
        wait_until(lambda: unsent_bytes(client) > 4 * MEGABYTE, 30, "the write to reach the stream")
        client.must("CONFIG", "SET", "client-output-buffer-limit", "replica 1mb 0 0")
        wait_until(lambda: b"repl_throttled_by" in client.must("INFO", "replication"), 30, "the throttle")
        yield


@pytest.mark.shards(1, 4)
def test_throttled_clients_that_leave_free_their_connections_on_a_crowded_server(servers):
    increment = encode("INCR", "count")
    requests = [increment, encode("GET", "count") + increment, encode("MULTI") + increment + encode("EXEC"),
                encode("EVAL", "redis.call('INCR', KEYS[1])", 1, "count"), encode("SET", "long", bytes(300_000)) + increment] * 4
    with servers.slotwise(*THROTTLED, "--maxclients", "50") as primary, primary.client() as client, contextlib.ExitStack() as stack:
        for _ in range(24):  # the server is crowded, so it does not wait long for clients that may still read
            stack.enter_context(primary.client()).must("PING")
        with writes_held_by_a_replica(primary, client):
            connected = info_number(client, "clients", "connected_clients")
            for _ in range(3):  # more clients in all than maxclients allows
                with contextlib.ExitStack() as leaving:
                    writers = [leaving.enter_context(primary.client(timeout=60)) for _ in requests]
                    for writer, request in zip(writers, requests, strict=True):
                        writer.send_raw(request)
                        writer.socket.shutdown(socket.SHUT_WR)
                    assert not any(b":" in read_to_end(writer.socket) for writer in writers)
                wait_until(lambda: info_number(client, "clients", "connected_clients") == connected, 60, "the clients to be released")
            assert client.must("GET", "count") is None
        assert client.must("INCR", "count") == 1


@pytest.mark.shards(1, 4, "2-tls")
@pytest.mark.parametrize("size", [10, 200_000, 3 * MEGABYTE])
def test_the_write_of_a_client_that_has_timed_out_does_not_run_later(servers, size):
    with servers.slotwise(*THROTTLED) as primary, primary.client() as client:
        with writes_held_by_a_replica(primary, client):
            connected = info_number(client, "clients", "connected_clients")
            with primary.client(timeout=2) as writer, pytest.raises(TimeoutError):
                writer.call("SET", "key", bytes(size))
            wait_until(lambda: info_number(client, "clients", "connected_clients") == connected, 30, "the client to be released")
        assert info_number(client, "clients", "blocked_clients") == 0
        assert client.must("SETNX", "key", "newer") == 1


@pytest.mark.shards(1, 4)
def test_a_throttled_client_that_resets_gives_up_its_turn_and_one_that_half_closes_gets_its_reply(servers):
    with servers.slotwise(*THROTTLED) as primary, primary.client() as client, primary.client() as patient:
        with writes_held_by_a_replica(primary, client):
            with primary.client() as writer:
                writer.socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
                writer.send("INCR", "count")
                wait_until(lambda: info_number(client, "clients", "blocked_clients") == 1, 30, "the write to wait")
            wait_until(lambda: info_number(client, "clients", "blocked_clients") == 0, 30, "the write to be dropped")
            patient.send_raw(encode("GET", "count") + encode("INCR", "count"))
            patient.socket.shutdown(socket.SHUT_WR)
            wait_until(lambda: info_number(client, "clients", "blocked_clients") == 1, 30, "the write to wait")
        assert read_to_end(patient.socket) == b"$-1\r\n:1\r\n"


@pytest.mark.shards(1)
def test_clients_that_leave_while_a_snapshot_holds_their_writes_free_their_connections(servers):
    slow = ("--snapshot-memory-limit", "1mb", "--rdb-key-save-delay", "1000000", "--save", "", "--rdbcompression", "no")
    with servers.slotwise(*slow, "--maxclients", "4") as server, server.client() as client, server.client() as writer:
        for number in range(2000):
            client.must("SET", number, bytes(10_000))
        client.must("BGSAVE")
        writer.send_raw(b"".join(encode("SETRANGE", number, 0, "x") for number in range(2000)))
        wait_until(lambda: info_number(client, "clients", "blocked_clients") == 1, 30, "the writes to wait")
        writer.socket.shutdown(socket.SHUT_WR)
        wait_until(lambda: info_number(client, "clients", "connected_clients") == 1, 60, "the writer to be released")
        assert b" fd=-1 " in client.must("CLIENT", "LIST")
        client.must("CONFIG", "SET", "rdb-key-save-delay", 0)
        wait_until(lambda: client.must("GETRANGE", 1999, 0, 0) == b"x", 60, "the writes to run")
