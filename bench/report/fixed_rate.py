"""CPU and latency of unpipelined SETs at a fixed rate, on a primary with a replica and the AOF.

Requests go to 50 connections in turn. Latency counts from the time at which a request was due, so a stall delays all requests behind it.
"""

import statistics
import time
from contextlib import ExitStack

from support import Server, encode

from bench.common.measure import server_cpu_ns

FIGURES = ("primary_cpu_us", "replica_cpu_us", "median_us", "p99_us")
REQUESTS_PER_SECOND = 3000
VALUE_BYTES = 200


def measure(pair: list[Server], rate: int, seconds: float, waits: bool) -> list[float]:
    """One value for each of FIGURES."""
    suffix, expected = (encode("WAIT", 1, 0), b"+OK\r\n:1\r\n") if waits else (b"", b"+OK\r\n")
    requests = [encode("SET", f"key:{n}", "v" * VALUE_BYTES) + suffix for n in range(int(rate * seconds))]
    with ExitStack() as stack:
        sockets = [stack.enter_context(pair[0].client()).socket for _ in range(50)]
        before, begun, latencies = [server_cpu_ns(it.pid)[0] for it in pair], time.monotonic(), []
        for n, request in enumerate(requests):
            due, socket, reply = begun + n / rate, sockets[n % len(sockets)], b""
            if (early := due - time.monotonic()) > 0:
                time.sleep(early)
                due = time.monotonic()  # the timer's delay is not the server's
            socket.sendall(request)
            while reply != expected:
                reply += (piece := socket.recv(64))
                if not piece or not expected.startswith(reply):
                    raise RuntimeError(f"unexpected reply: {reply!r}")
            latencies.append(1e6 * (time.monotonic() - due))
        cpu = [(server_cpu_ns(it.pid)[0] - start) / 1000 / len(requests) for it, start in zip(pair, before, strict=True)]
    return [*cpu, statistics.median(latencies), statistics.quantiles(latencies, n=100)[-1]]
