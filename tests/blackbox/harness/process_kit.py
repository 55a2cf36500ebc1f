"""Raw sockets to a server, concurrent clients, and what /proc says about its process."""

import os
import random
import re
import resource
import signal
import socket
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from pathlib import Path

import support
from support import WAIT_SECONDS_MIN, wait_until

MEGABYTE = 1 << 20
IDLE_WAKEUPS_MAX = 20  # per core and second; the fastest timer ticks ten times a second


def read_exactly(sock, count):
    """`count` bytes; fewer when the other side closes."""
    parts, left = [], count
    while left > 0:
        data = sock.recv(min(left, 1 << 20))
        if not data:
            break
        parts.append(data)
        left -= len(data)
    return b"".join(parts)


def read_to_end(sock, seconds=WAIT_SECONDS_MIN):
    """Everything until the server closes; a reset counts as the end."""
    sock.settimeout(max(seconds, WAIT_SECONDS_MIN))
    parts = []
    try:
        while data := sock.recv(1 << 20):
            parts.append(data)
    except ConnectionError:
        pass
    return b"".join(parts)


def connect(server, **options):
    sock = socket.create_connection(("127.0.0.1", server.port), timeout=options.pop("timeout", WAIT_SECONDS_MIN))
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return sock


def exchange(server, data, seconds=WAIT_SECONDS_MIN):
    """Writes, then reads until the server closes."""
    with connect(server) as sock:
        sock.sendall(data)
        return read_to_end(sock, seconds)


def send_in_pieces(sock, data, seed):
    generator = random.Random(seed)
    at = 0
    while at < len(data):
        size = generator.choice([1, 7, 100, 1000, 16 * 1024, 16 * 1024 + 1, 40_000, 200_000])
        sock.sendall(data[at:at + size])
        at += size
        if generator.random() < 0.1:
            time.sleep(0.001)


@contextmanager
def sending(sock, data, seed=None):
    """Sends on another thread while the `with` body reads: in pieces of random sizes if there is a seed."""
    with ThreadPoolExecutor(1) as pool:
        sent = pool.submit(sock.sendall, data) if seed is None else pool.submit(send_in_pieces, sock, data, seed)
        try:
            yield
        except BaseException:
            with suppress(OSError):
                sock.shutdown(socket.SHUT_RDWR)  # unblocks the sender
            raise
        sent.result()


def in_parallel(work, count):
    """Runs work(0) to work(count - 1), each on its own thread. Returns their results, or raises the first exception."""
    with ThreadPoolExecutor(count) as pool:
        return list(pool.map(work, range(count)))


@contextmanager
def repeating(step, count=1):
    """Calls step(thread, turn) again and again on `count` threads while the `with` body runs. Turns count from 1.

    Yields a function that returns how many turns the slowest thread has completed. Both that function and the end of the
    `with` raise the exception of a step that failed.
    """
    stop, turns = threading.Event(), [0] * count

    def run(number):
        while not stop.is_set():
            step(number, turns[number] + 1)
            turns[number] += 1

    def completed():
        for thread in threads:
            if thread.done():
                thread.result()
        return min(turns)

    with ThreadPoolExecutor(count) as pool:
        try:
            threads = [pool.submit(run, number) for number in range(count)]
            yield completed
        finally:
            stop.set()
    completed()


def answers(port, host="127.0.0.1"):
    """Whether a server answers PING at this address."""
    try:
        with support.Client((host, port)) as client:
            return client.call("PING") == b"PONG"
    except ConnectionError:
        return False


def info_number(client, section, field):
    return int(re.search(rf"^{field}:(\d+)", client.must("INFO", section).decode(), re.MULTILINE)[1])


def wait_for_clients(client, count):
    """Waits until exactly `count` clients are connected. The one that Server.start() used may not have left yet."""
    wait_until(lambda: info_number(client, "clients", "connected_clients") == count, 10, f"{count} connected clients")


def startup_error(server):
    """Starts a server that must fail to start. Returns its exit status and the end of its log, as text."""
    try:
        server.start()
    except RuntimeError as error:
        return str(error)
    raise AssertionError(f"the server has started: {server.command}")


def resident_bytes(pid):
    return int(Path(f"/proc/{pid}/statm").read_text().split()[1]) * resource.getpagesize()


def anonymous_bytes(pid):
    """Resident memory without mapped code, whose amount depends on the page cache."""
    _, resident, mapped, *_ = map(int, Path(f"/proc/{pid}/statm").read_text().split())
    return (resident - mapped) * resource.getpagesize()


def peak_bytes(pid):
    """The most memory that has been resident at once."""
    return int(re.search(r"VmHWM:\s*(\d+)", Path(f"/proc/{pid}/status").read_text())[1]) << 10


def open_files(pid):
    return len(os.listdir(f"/proc/{pid}/fd"))


def cpu_seconds(pid):
    """CPU time of all threads so far, by the scheduler's own exact count."""
    return sum(int(text.split()[0]) for text in support.of_threads(pid, "schedstat")) / 1e9


def idle_share(pid, seconds):
    """Share of one core that the server uses over some seconds. It depends on the machine: tests use wait_until_idle."""
    before, start = cpu_seconds(pid), time.monotonic()
    time.sleep(seconds)
    return (cpu_seconds(pid) - before) / (time.monotonic() - start)


def wakeups(pid):
    """How often the threads of a process have gone to sleep."""
    return sum(int(re.search(r"\nvoluntary_ctxt_switches:\s*(\d+)", text)[1]) for text in support.of_threads(pid, "status"))


def wait_until_idle(pid, what="the server"):
    """Waits for a period in which the process neither spins nor polls.

    A thread that spins is never asleep, and one that polls wakes up more often than timers require. Unlike CPU time, neither
    grows on a slow machine.
    """
    def is_idle():
        start, before = time.monotonic(), wakeups(pid)
        for _ in range(5):
            time.sleep(0.06)
            if any(text.rsplit(")", 1)[1].split()[0] == "R" for text in support.of_threads(pid, "stat")):
                return False
        return wakeups(pid) - before <= IDLE_WAKEUPS_MAX * cores * (time.monotonic() - start)

    cores = len(threads_of(pid))
    wait_until(is_idle, 10, f"{what} to become idle")


def quiet_again(server, what="the server"):
    """The server answers on new connections, and then does nothing by itself."""
    for _ in range(8):
        with server.client() as client:
            assert client.call("PING") == b"PONG", f"{what} answers"
            assert client.pipeline([("SET", f"after:{n}", n) for n in range(20)]) == [b"OK"] * 20, f"{what} writes"
            assert client.call("MGET", *(f"after:{n}" for n in range(20))) == [b"%d" % n for n in range(20)], f"{what} reads several"
    wait_until_idle(server.pid, what)


def threads_of(pid):
    return sorted({name for name in support.of_threads(pid, "comm") if re.fullmatch(r"shard-\d+|control", name)})


def is_closed(client):
    """Whether the server has ended this connection."""
    try:
        client.call("PING")
    except ConnectionError:
        return True
    return False


def terminate(server, number=signal.SIGTERM, seconds=WAIT_SECONDS_MIN):
    """Ends the server by a signal and returns its exit status."""
    server.process.send_signal(number)
    return server.process.wait(max(seconds, WAIT_SECONDS_MIN))


def run_to_end(*arguments, data=None, seconds=60, **more):
    """Runs the server's program with these arguments alone until it ends."""
    return subprocess.run([support.default_slotwise(), *arguments], input=data, capture_output=True, timeout=seconds, **more)
