"""CPU and latency of unpipelined SETs at a fixed rate, on a primary with a replica and the AOF.

Requests go to 50 connections in turn. Latency counts from the time at which a request was due, so a stall delays all requests behind it.
Slotwise has a shard for each CPU. The servers alternate, and the table has the medians of the rounds, in microseconds.
"""

import argparse
import os
import statistics
import time
from contextlib import ExitStack
from functools import partial

from support import Server, encode, redis, slotwise

from bench.common.measure import server_cpu_ns

OPTIONS = ("--appendonly", "yes", "--repl-diskless-sync-delay", "0")
ROWS = ["CPU of the primary", "CPU of the replica", "median latency", "p99"]


def measure(pair: tuple[Server, Server], rate: int, seconds: float, waits: bool) -> list[float]:
    """One figure for each of ROWS."""
    suffix, expected = (encode("WAIT", 1, 0), b"+OK\r\n:1\r\n") if waits else (b"", b"+OK\r\n")
    requests = [encode("SET", f"key:{n}", "v" * 200) + suffix for n in range(int(rate * seconds))]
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
                    raise SystemExit(f"unexpected reply: {reply!r}")
            latencies.append(1e6 * (time.monotonic() - due))
        cpu = [(server_cpu_ns(it.pid)[0] - start) / 1000 / len(requests) for it, start in zip(pair, before, strict=True)]
    return [*cpu, statistics.median(latencies), statistics.quantiles(latencies, n=100)[-1]]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--redis", default="redis-server", metavar="PATH")
    parser.add_argument("--rate", type=int, default=3000, help="requests per second (default: %(default)s)")
    parser.add_argument("--rounds", type=int, default=9)
    parser.add_argument("--seconds", type=float, default=1, help="duration of one measurement (default: %(default)s)")
    options = parser.parse_args()
    with ExitStack() as stack:
        pairs = []
        for start in (partial(slotwise, shards=len(os.sched_getaffinity(0))), partial(redis, options.redis)):
            primary = stack.enter_context(start(extra=OPTIONS))
            pairs.append((primary, stack.enter_context(start(extra=(*OPTIONS, "--replicaof", "127.0.0.1", str(primary.port))))))
            with primary.client() as client:
                client.pipeline([("SET", "ready", 1), ("WAIT", 1, 0)])
        cases = [(pair, waits) for waits in (False, True) for pair in pairs]
        rounds = [[measure(pair, options.rate, options.seconds, waits) for pair, waits in cases] for _ in range(options.rounds)]
    print("| µs per SET | Slotwise | Redis | Slotwise, WAIT | Redis, WAIT |\n|---|--:|--:|--:|--:|")
    for row, title in enumerate(ROWS):
        cells = (f"{statistics.median(it[row] for it in column):,.0f}" for column in zip(*rounds, strict=True))
        print(f"| {title} | {' | '.join(cells)} |")


if __name__ == "__main__":
    main()
