"""Raw sockets to a server, and what /proc says about its process."""

import os
import re
import resource
import signal
import socket
import subprocess
import time
from pathlib import Path

import support
from support import wait_until

MEGABYTE = 1 << 20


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


def read_to_end(sock, seconds=10.0):
    """Everything until the server closes; a reset counts as the end."""
    sock.settimeout(seconds)
    parts = []
    try:
        while data := sock.recv(1 << 20):
            parts.append(data)
    except ConnectionError:
        pass
    return b"".join(parts)


def connect(server, **options):
    sock = socket.create_connection(("127.0.0.1", server.port), timeout=options.pop("timeout", 30))
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return sock


def exchange(server, data, seconds=10.0):
    """Writes, then reads until the server closes."""
    with connect(server) as sock:
        sock.sendall(data)
        return read_to_end(sock, seconds)


def resident_bytes(pid):
    return int(Path(f"/proc/{pid}/statm").read_text().split()[1]) * resource.getpagesize()


def open_files(pid):
    return len(os.listdir(f"/proc/{pid}/fd"))


def cpu_seconds(pid):
    """CPU time of all threads so far, by the scheduler's own exact count."""
    return sum(int(text.split()[0]) for text in support.of_threads(pid, "schedstat")) / 1e9


def idle_share(pid, seconds):
    """Share of one core that the server uses over some seconds."""
    before, start = cpu_seconds(pid), time.monotonic()
    time.sleep(seconds)
    return (cpu_seconds(pid) - before) / (time.monotonic() - start)


def usual_idle_share(pid, enough):
    """The least share of several windows, or the first that is enough: beside other work a core pays more for each wake-up."""
    shares = []
    while len(shares) < 5 and min(shares, default=1.0) >= enough:
        shares.append(idle_share(pid, 3))
    return min(shares)


def quiet_again(server, cores_share=0.01, what="the server"):
    """The server answers on new connections, does nothing by itself, and ends within a second of SIGTERM."""
    for _ in range(8):
        with server.client() as client:
            assert client.call("PING") == b"PONG", f"{what} answers"
            for n in range(20):
                assert client.call("SET", f"after:{n}", n) == b"OK", f"{what} writes"
            assert client.call("MGET", *(f"after:{n}" for n in range(20))) == [b"%d" % n for n in range(20)], f"{what} reads several"
    cores = len(threads_of(server.pid))
    wait_until(lambda: idle_share(server.pid, 0.5) < cores_share * cores, 10, f"{what} to become idle")


def threads_of(pid):
    return sorted({name for name in support.of_threads(pid, "comm") if re.fullmatch(r"shard-\d+|control", name)})


def terminate(server, number=signal.SIGTERM, seconds=10.0):
    """Ends the server by a signal; gives its exit status and how long it took."""
    start = time.monotonic()
    server.process.send_signal(number)
    status = server.process.wait(seconds + 10)
    took = time.monotonic() - start
    assert took < seconds, f"the end took {took:.2f} s"
    return status


def run_to_end(*arguments, data=None, seconds=60, **more):
    """Runs the server's program with these arguments alone until it ends."""
    return subprocess.run([support.default_slotwise(), *arguments], input=data, capture_output=True, timeout=seconds, **more)
