"""Bounds on the latency and CPU time of the event loop. tests/blackbox/server checks the same behavior without a clock."""

import signal
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path

import pytest
import support
from process_kit import connect, cpu_seconds, idle_share, in_parallel, read_exactly, sending, terminate, threads_of, wait_until_idle
from programs import Servers
from support import Client, Server, encode

pytestmark = pytest.mark.shards(1, 4, "2-epoll")

FLOOD = """
import socket, sys, threading
burst = sys.stdin.buffer.read()
sock = socket.create_connection(("127.0.0.1", int(sys.argv[1])))
def read():
    while sock.recv(1 << 20):
        pass
threading.Thread(target=read, daemon=True).start()
while True:
    sock.sendall(burst)
"""


# A reply that waited for the next tick would do so for about 100 ms, the largest four times.
@pytest.mark.parametrize(("length", "count", "most"), [(40_000, 1, 0.05), (1_000_000, 1, 0.05), (10_000_000, 1, 0.2), (1000, 1000, 0.05)])
def test_a_reply_larger_than_the_socket_takes_does_not_wait_for_the_clock(server: Server, client: Client, length: int, count: int, most: float) -> None:
    def busy() -> float:
        """For how long the threads of the server and this one have run or waited for a CPU."""
        threads = [*support.of_threads(server.pid, "schedstat"), Path("/proc/thread-self/schedstat").read_text()]
        return sum(int(number) for text in threads for number in text.split()[:2]) / 1e9

    client.must("SET", "v", b"y" * length)
    total = count * (length + len(f"${length}\r\n\r\n"))
    waits = []  # in which neither side had anything to do
    for _ in range(15):
        start, before = time.monotonic(), busy()
        client.send_raw(encode("GET", "v") * count)
        assert len(read_exactly(client.socket, total)) == total
        waits.append(time.monotonic() - start - (busy() - before))
    assert sorted(waits)[len(waits) // 2] < most


def test_a_request_of_very_many_arguments_is_read_in_linear_time(client: Client) -> None:
    data = encode("DEL", *(f"a:{n}" for n in range(1_000_000)))
    start = time.monotonic()
    client.send_raw(data)
    assert client.read()[0].value() == 0
    assert time.monotonic() - start < 20


def test_transactions_that_queue_up_do_not_wait_for_the_clock(server: Server) -> None:
    request = encode("MSET", *(word for n in range(40) for word in (f"t:{n}", "v")))
    start = time.monotonic()
    with connect(server) as sock:
        for _ in range(1000):
            sock.sendall(request)
            assert read_exactly(sock, 5) == b"+OK\r\n"
    one_by_one = time.monotonic() - start
    socks = [connect(server) for _ in range(100)]
    start = time.monotonic()
    for _ in range(10):
        for sock in socks:
            sock.sendall(request)
    for sock in socks:
        assert read_exactly(sock, 50) == b"+OK\r\n" * 10
        sock.close()
    # A command that waits for the next tick waits for up to a tenth of a second, one by one or not.
    assert time.monotonic() - start < 1.5 + 3 * one_by_one


@pytest.mark.parametrize("borrow", ["no", "yes"])
def test_cores_that_wait_for_a_lent_shard_sleep(servers: Servers, borrow: str) -> None:
    request = encode("MSET", *(word for n in range(12) for word in (f"l:{n}", "v")))

    def work(_: int) -> None:
        with connect(server) as sock:
            for _ in range(300):
                sock.sendall(request)
                assert sock.recv(100) == b"+OK\r\n"

    with servers.slotwise("--borrow", borrow) as server:
        before, start = cpu_seconds(server.pid), time.monotonic()
        in_parallel(work, 6)
        assert (cpu_seconds(server.pid) - before) / 1800 < 0.001, "CPU seconds for an MSET"
        assert time.monotonic() - start < 20


def test_a_quiet_client_is_served_beside_a_flood(server: Server, client: Client) -> None:
    client.pipeline([("SET", f"f:{n}", "x" * 64) for n in range(1000)])
    burst = b"".join(encode("GET", f"f:{n % 1000}") for n in range(100_000))
    start = time.perf_counter()
    with connect(server) as sock, sending(sock, burst):
        read_exactly(sock, 100_000 * 71)
        whole = 1000 * (time.perf_counter() - start)
    times: list[float] = []
    with subprocess.Popen([sys.executable, "-c", FLOOD, str(server.port)], stdin=subprocess.PIPE) as flood:
        try:
            assert flood.stdin
            flood.stdin.write(burst)
            flood.stdin.close()
            time.sleep(0.5)
            end = time.monotonic() + 20
            while len(times) < 1500 and time.monotonic() < end:
                start = time.perf_counter()
                assert client.call("GET", f"f:{len(times) % 1000}") == b"x" * 64
                times.append(time.perf_counter() - start)
                time.sleep(0.001)
        finally:
            flood.kill()
    times.sort()
    p50, p99 = times[len(times) // 2] * 1000, times[len(times) * 99 // 100] * 1000
    print(f"beside a pipeline of 100,000: p50 {p50:.2f} ms, p99 {p99:.2f} ms, max {times[-1] * 1000:.2f} ms")
    assert p99 < whole / 2


@pytest.mark.parametrize("has_clients", [False, True])
def test_an_idle_server_uses_little_cpu(servers: Servers, size: Callable[[int, int], int], has_clients: bool) -> None:
    support.raise_file_limit()
    with servers.slotwise("--maxclients", "12000") as server:
        clients = [server.client() for _ in range(size(2000, 10_000) if has_clients else 0)]
        for client in clients:
            client.must("SET", "k", "v")
        wait_until_idle(server.pid)
        assert idle_share(server.pid, 3) < 0.005 * len(threads_of(server.pid))
        for client in clients:
            client.close()


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT], ids=["SIGTERM", "SIGINT"])
def test_after_multi_shard_work_the_server_idles_and_a_signal_ends_it_promptly(server: Server, number: int) -> None:
    def work(_: int) -> None:
        with server.client() as client:
            for _ in range(50):
                client.transaction([("MSET", *(word for n in range(12) for word in (f"w:{n}", "v"))), ("DBSIZE",)])

    in_parallel(work, 24)
    wait_until_idle(server.pid)
    assert idle_share(server.pid, 0.5) < 0.01 * len(threads_of(server.pid))
    start = time.monotonic()
    assert terminate(server, number) == 0
    assert time.monotonic() - start < 10


def test_an_idle_client_is_closed_soon_after_timeout(servers: Servers) -> None:
    with servers.slotwise("--timeout", "1") as server, connect(server) as idle:
        start = time.monotonic()
        assert idle.recv(10) == b""
        assert time.monotonic() - start < 12


def test_debug_sleep_ends_in_time(servers: Servers) -> None:
    with servers.slotwise("--enable-debug-command", "yes") as server, server.client() as client:
        start = time.monotonic()
        client.must("DEBUG", "SLEEP", "0.6")
        assert time.monotonic() - start < 5


def test_hotkeys_ranks_a_few_slow_commands_above_many_fast_ones(client: Client) -> None:
    client.must("HOTKEYS", "START", "METRICS", 1, "CPU", "COUNT", 5)
    client.pipeline([("SET", f"big:{n % 3}", "x" * 1000) for n in range(300)])
    client.must("RPUSH", "list", *range(20_000))
    for _ in range(20):
        client.must("LPOS", "list", "none")
    [found] = client.must("HOTKEYS", "GET")
    assert found[found.index(b"by-cpu-time-us") + 1][0] == b"list"
