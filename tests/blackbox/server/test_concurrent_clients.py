"""Clients that compete for shards or disconnect at any point are served correctly and leave nothing behind."""

import random
import select
import socket
import struct
import subprocess
import tempfile
import time
from contextlib import ExitStack

import programs
import pytest
import support
from process_kit import (
    MEGABYTE, connect, in_parallel, info_number, open_files, quiet_again, read_exactly, read_to_end, repeating, resident_bytes, terminate,
    wait_for_clients, wait_until_idle,
)
from support import WAIT_SECONDS_MIN, encode, wait_until

pytestmark = pytest.mark.shards(1, 4, "2-epoll")


def leave(sock, how):
    """Closes in one of three ways: plainly, with a reset, or after ending the write side."""
    if how == 0:
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    elif how == 1:
        try:
            sock.shutdown(socket.SHUT_WR)
        except OSError:
            pass
    sock.close()


def test_a_client_that_ends_its_side_gets_the_replies_to_what_it_sent(server):
    keys = [f"e:{n}" for n in range(50)]
    with server.client() as client:
        client.pipeline([("SET", key, "x" * 100) for key in keys])
    for count in (1, 50, 3000):
        for tail in (b"", encode("MGET", *keys)[:40]):
            with connect(server) as sock:
                sock.sendall(b"".join(encode("GET", keys[n % 50]) for n in range(count)) + encode("DBSIZE") + tail)
                sock.shutdown(socket.SHUT_WR)
                got = read_to_end(sock)
                assert got == (b"$100\r\n" + b"x" * 100 + b"\r\n") * count + b":%d\r\n" % len(keys), f"{count} requests"
    with connect(server) as sock:
        sock.shutdown(socket.SHUT_WR)
        assert read_to_end(sock) == b""


def test_clients_that_vanish_in_the_middle_of_anything_leave_nothing_behind(server, size, seed):
    keys = [f"van:{n}" for n in range(64)]
    with server.client() as client:
        client.pipeline([("SET", key, "x" * 200) for key in keys])
        wait_for_clients(client, 1)
        files = open_files(server.pid)
    generator = random.Random(seed)
    pairs = [word for key in keys for word in (key, "y" * 200)]
    works = [encode("MSET", *pairs), encode("MGET", *keys), b"".join(encode("GET", key) for key in keys) * 10,
             encode("WATCH", *keys) + encode("MULTI") + encode("MSET", *pairs) + encode("EXEC"),
             encode("MULTI") + encode("GET", keys[0]) + encode("DBSIZE") + encode("EXEC"),
             encode("KEYS", "*") * 20, encode("CLIENT", "LIST") * 5, encode("CONFIG", "SET", "timeout", "0"),
             encode("RENAME", keys[0], keys[1]) + encode("DBSIZE"), encode("SET", "half", "x" * 1000)[:500],
             encode("WATCH", *keys), encode("MULTI") + encode("SET", "a", "b")]
    for _ in range(size(200, 3000)):
        sock = connect(server)
        sock.sendall(b"".join(generator.choices(works, k=generator.randint(1, 4))))
        leave(sock, generator.randrange(3))
    wait_until(lambda: open_files(server.pid) <= files, 60, "the descriptors of clients that left")
    with server.client() as client:
        for key in keys:
            client.call("SET", key, "z")
        wait_for_clients(client, 1)
        wait_until(lambda: info_number(client, "clients", "watching_clients") == 0, 5, "the watches of clients that left")
    quiet_again(server)
    assert terminate(server) == 0, "exit status"


@pytest.mark.shards(4, "2-epoll", soak=(1,))
def test_a_storm_of_short_connections_leaks_nothing(server, size):
    def storm(count):
        for n in range(count):
            sock = connect(server)
            if n % 2:
                sock.sendall(b"PING\r\n")
                assert sock.recv(100) == b"+PONG\r\n"
            leave(sock, n % 3)

    in_parallel(lambda _: storm(size(200, 500)), 4)
    with server.client() as client:
        wait_for_clients(client, 1)
        files, memory = open_files(server.pid), resident_bytes(server.pid)
    in_parallel(lambda _: storm(size(1000, 5000)), 4)
    wait_until(lambda: open_files(server.pid) <= files, 10, "the descriptors")
    grown = resident_bytes(server.pid) - memory
    assert grown < 3 * MEGABYTE, f"memory grew by {grown} bytes"
    quiet_again(server)


def test_keys_that_go_to_many_servers_at_once_arrive_as_they_were_sent(server):
    """Each server is a listener of this test, which looks at what it gets."""
    count = 60
    with ExitStack() as stack:
        payload = stack.enter_context(server.client())
        payload.must("SET", "sample", "v")
        dumped = payload.must("DUMP", "sample")
        listeners = [stack.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(count)]

        def migrate(number):
            listener, key = listeners[number], f"goes:{number}"
            expected = encode("SELECT", "0") + encode("RESTORE", key, "0", dumped)
            with server.client() as client:
                client.must("SET", key, "v")
                client.send("MIGRATE", "127.0.0.1", listener.getsockname()[1], key, 0, 600_000)
                listener.settimeout(WAIT_SECONDS_MIN)
                link, _ = listener.accept()
                with link:
                    link.settimeout(WAIT_SECONDS_MIN)
                    assert read_exactly(link, len(expected)) == expected
                    link.sendall(b"+OK\r\n+OK\r\n")
                    assert client.read()[0].value() == b"OK"

        in_parallel(migrate, count)


@pytest.mark.shards(4, "2-epoll", soak=(1,))
def test_a_client_that_goes_on_writing_is_answered_while_others_cache_its_keys(server, shards):
    """It sends on until it has read some replies: the server must not wait for a pause."""
    burst = b"".join(encode("SET", f"t:{n}", "v") for n in range(100))
    with ExitStack() as stack:
        for _ in range(2 * shards):  # some on each core
            cache = stack.enter_context(server.client())
            cache.must("HELLO", "3")
            cache.must("CLIENT", "TRACKING", "ON", "BCAST", "PREFIX", "t:", "NOLOOP")
        with connect(server) as sock:
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 1 << 16)  # bounds what is left to run at the end
            sent = got = 0
            until = time.monotonic() + 2 * WAIT_SECONDS_MIN  # detects a hang
            while got < 5 * 10_000:
                assert time.monotonic() < until, f"{got // 5} replies while {100 * sent} commands were sent"
                if support.ready_sockets([sock], 0.01, select.POLLOUT):
                    sock.sendall(burst)
                    sent += 1
                while support.ready_sockets([sock], 0):
                    data = sock.recv(1 << 16)
                    assert data, "the server closed"
                    got += len(data)
            assert len(read_exactly(sock, 5 * 100 * sent - got)) == 5 * 100 * sent - got


def test_work_over_several_shards_by_many_clients_ends_in_peace(server, size, seed):
    keys = [f"w:{n}" for n in range(30)]

    def worker(number):
        generator = random.Random(seed + number)
        with server.client() as client:
            for _ in range(size(80, 3000)):
                some = generator.sample(keys, 5)
                roll = generator.randrange(7)
                if roll == 0:
                    client.must("MSET", *(word for key in some for word in (key, number)))
                elif roll == 1:
                    client.call("RENAME", some[0], some[1])
                elif roll == 2:
                    client.must("MGET", *some)
                elif roll == 3:
                    client.must("WATCH", *some[:3])
                    client.transaction([("SET", some[3], 1), ("DEL", some[4], some[0]), ("DBSIZE",)])
                elif roll == 4:
                    client.transaction([("INCR", f"n:{number}"), ("GET", some[0])])
                elif roll == 5:
                    client.pipeline([("SET", key, "v") for key in some] + [("KEYS", "*"), ("DBSIZE",)])
                else:
                    client.must("CLIENT", "LIST")
                    client.must("CONFIG", "SET", "timeout", "0")

    in_parallel(worker, 24)
    quiet_again(server)
    assert terminate(server) == 0, "exit status"


def test_info_counts_a_slow_write_that_another_connection_has_completed(server):
    fill = "for i = 1, 2000 do redis.call('rpush', KEYS[1], string.rep('x', 1000)) end"
    with ExitStack() as stack:
        clients = [stack.enter_context(server.client()) for _ in range(4)]
        for number in range(40):
            writer, reader = clients[number % 4], clients[(number + 1) % 4]
            writer.must("EVAL", fill, 1, f"list:{number}")
            assert f"db0:keys={number + 1},".encode() in reader.must("INFO", "keyspace")


def test_transactions_that_queue_up_are_all_answered(server):
    request = encode("MSET", *(word for n in range(40) for word in (f"t:{n}", "v")))
    socks = [connect(server) for _ in range(100)]
    for _ in range(10):
        for sock in socks:
            sock.sendall(request)
    for sock in socks:
        assert read_exactly(sock, 50) == b"+OK\r\n" * 10
        sock.close()


def test_nothing_is_written_once_a_pause_has_been_answered(server):
    """Writes on their way between cores have run by then: a hand-over relies on it."""
    with server.client() as client:
        writers = [server.client() for _ in range(8)]

        def load(number, turn):
            keys = [f"k{(number * 31 + at) % 64}" for at in range(40)]
            many = ["MSET"] + [word for at in "abc" for word in (f"{at}{number}:{turn}", 1)]
            writers[number].pipeline([("INCR", key) for key in keys] + [tuple(many)])

        def seen():
            counters = client.must("MGET", *[f"k{at}" for at in range(64)])
            return sum(int(counter or 0) for counter in counters), client.must("DBSIZE")

        with repeating(load, len(writers)) as turns:
            for _ in range(15):
                resumed = turns()
                wait_until(lambda: turns() > resumed + 1, 5, "the writers")
                client.must("CLIENT", "PAUSE", 600_000, "WRITE")
                try:
                    before = seen()
                    time.sleep(0.03)
                    assert seen() == before, "counters and keys during a pause"
                finally:
                    client.must("CLIENT", "UNPAUSE")
        assert seen()[0] > 0, "somebody has written"


@pytest.mark.min_shards(2)
@pytest.mark.parametrize("borrow", ["no", "yes"])
def test_cores_that_wait_for_a_lent_shard_are_woken_and_sleep_afterwards(servers, size, borrow):
    request = encode("MSET", *(word for n in range(12) for word in (f"l:{n}", "v")))

    def work(_):
        with connect(server) as sock:
            for _ in range(size(100, 300)):
                sock.sendall(request)
                assert sock.recv(100) == b"+OK\r\n"

    with servers.slotwise("--borrow", borrow) as server:
        in_parallel(work, 6)
        wait_until_idle(server.pid)


def test_a_long_pipeline_is_spread_over_event_loop_iterations_so_that_others_are_served(server, client):
    count = 20_000
    client.pipeline([("SET", f"f:{n}", "x" * 64) for n in range(100)])
    # BLPOP holds the pipeline back until the server has read all of it.
    burst = encode("BLPOP", "go", 0) + b"".join(encode("GET", f"f:{n}") for n in range(100)) * (count // 100)
    with connect(server) as sock:
        sock.sendall(burst)
        wait_until(lambda: b" tot-net-in=%d " % len(burst) in client.must("CLIENT", "LIST"), 5, "the server to read the pipeline")
        client.must("RPUSH", "go", "now")
        for n in range(100):
            assert client.call("GET", f"f:{n}") == b"x" * 64
        assert read_exactly(sock, 21) == encode("go", "now")
        assert read_exactly(sock, count * 71).count(b"$64\r\n" + b"x" * 64 + b"\r\n") == count
    assert 0 < info_number(client, "debug", "eventloop_cmd_per_cycle_max") < count / 2


def test_many_commands_pass_through_redis_cli_pipe(server, size):
    total = size(20_000, 1_000_000)
    with tempfile.TemporaryFile(dir=support.scratch_root()) as data:
        for start in range(0, total, 10_000):
            data.write(b"".join(encode("SET", f"pipe:{n}", n) for n in range(start, start + 10_000)))
        data.seek(0)
        done = subprocess.run([programs.require("redis-cli"), "-p", str(server.port), "--pipe", "--pipe-timeout", "0"],
                              stdin=data, capture_output=True, timeout=300)
    assert f"errors: 0, replies: {total}" in done.stdout.decode(), f"{done.stdout!r} {done.stderr!r}"
    with server.client() as client:
        assert client.call("DBSIZE") == total
