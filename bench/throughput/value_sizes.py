"""CPU per request and resident memory for values of 1 to 256 KB, on Slotwise, Redis 8.8 and Valkey 9.1.

Each row has about 100 MB of values, so they do not fit into the CPU's caches. redis-benchmark runs beside the servers with 50 clients.
It is often the limit, so the server's CPU time says more than its throughput. The servers alternate in short samples, and a ratio
is the median against the better peer, with its 90 % confidence interval. Resident memory is what the values have added after the
last sample, relative to their own size.

Markdown goes to standard output. $SLOTWISE_OPTIONS is passed to Slotwise; $REDIS8 and $VALKEY9 name the peers.
"""

import argparse
import os
import re
import statistics
from contextlib import ExitStack
from typing import NamedTuple

import programs
import support

from bench.common import paired
from bench.common.measure import Run, rss_bytes, sample
from bench.throughput.scaling import positive

PEERS = {"Redis 8.8": "r8", "Valkey 9.1": "v"}
DATA_BYTES = 100 << 20
KEY = "key:__rand_int__"
FILL_SCRIPT = "for i = ARGV[1], ARGV[2] do redis.call('SET', string.format('key:%012d', i), string.rep('v', ARGV[3])) end"
FILL_STEP = 100
TABLE_HEAD = """\
| Request | CPU, µs | CPU ratio | Throughput ratio | Resident per stored byte | The same on the better peer |
|---|--:|--:|--:|--:|--:|"""


class Row(NamedTuple):
    title: str
    kilobytes: int
    arguments: tuple[str, ...]  # of redis-benchmark
    options: tuple[str, ...] = ()  # of the servers
    is_cache: bool = False  # the servers keep only a part of the values

    @property
    def keys(self) -> int:
        return DATA_BYTES // (self.kilobytes << 10)


def plain_row(command: str, kilobytes: int, depth: int) -> Row:
    title = f"{command.upper()} of {kilobytes} KB" + (f", pipeline {depth}" if depth > 1 else "")
    return Row(title, kilobytes, ("-P", str(depth), "-t", command))


SIZES_AND_DEPTHS = [(1, 8), (4, 1), (4, 8), (16, 1), (16, 8), (48, 1), (256, 1)]
ROWS = [
    *(plain_row(command, kilobytes, depth) for command in ("get", "set") for kilobytes, depth in SIZES_AND_DEPTHS),
    Row("MGET of 8 times 4 KB", 4, ("MGET", *[KEY] * 8)),
    Row("SET of 16 KB, full cache", 16, ("-t", "set"), ("--maxmemory", "64mb", "--maxmemory-policy", "allkeys-lru"), is_cache=True),
    Row("SET of 16 KB, AOF", 16, ("-t", "set"), ("--appendonly", "yes", "--auto-aof-rewrite-percentage", "0")),
]


def fill(server: support.Server, row: Row) -> None:
    with server.client(timeout=120) as client:
        for first in range(0, row.keys, FILL_STEP):
            client.must("EVAL", FILL_SCRIPT, 0, first, min(first + FILL_STEP, row.keys) - 1, row.kilobytes << 10)


def run_load(server: support.Server, row: Row, seconds: float) -> Run:
    arguments = ["-c", "50", "-r", str(row.keys), "-d", str(row.kilobytes << 10), *row.arguments]
    run = sample(server, os.sched_getaffinity(0), seconds, arguments)
    if run.errors:
        raise SystemExit(f"{server.name}, {row.title}: {run.errors[0]}")
    return run


def resident_per_stored_byte(server: support.Server, row: Row, empty_bytes: int) -> float:
    with server.client() as client:
        keys = client.must("DBSIZE") if row.is_cache else row.keys
    return float((rss_bytes(server.pid) - empty_bytes) / (keys * (row.kilobytes << 10)))


def ratio_text(figures: list[list[float]], is_rate: bool) -> str:
    """Of the samples of Slotwise, followed by those of the peers."""
    ours, *peers = figures
    ratio = paired.ratio(ours, paired.strongest(ours, peers, is_rate))
    return f"{ratio.median:.2f} ({ratio.low:.2f} to {ratio.high:.2f})"


def measure(row: Row, options: argparse.Namespace) -> str:
    """The line of the table."""
    with ExitStack() as stack:
        unstarted = [support.slotwise(options.slotwise, options.shards, row.options)]
        unstarted += [support.redis(programs.peer(peer), row.options, name=name) for name, peer in PEERS.items()]
        servers = [stack.enter_context(server) for server in unstarted]
        empty_bytes = [rss_bytes(server.pid) for server in servers]
        for server in servers:
            fill(server, row)
            run_load(server, row, 4 * options.seconds)  # lets the placement of clients settle
        runs = paired.alternate(servers, lambda server: run_load(server, row, options.seconds), options.rounds)
        our_memory, *peer_memory = (resident_per_stored_byte(server, row, empty) for server, empty in zip(servers, empty_bytes, strict=True))
    cpu_us = [[run.cpu_us for run in of_server] for of_server in runs]
    rates = [[run.rps for run in of_server] for of_server in runs]
    cells = (row.title, f"{statistics.median(cpu_us[0]):.1f}", ratio_text(cpu_us, is_rate=False), ratio_text(rates, is_rate=True),
             f"{our_memory:.2f}", f"{min(peer_memory):.2f}")
    return "| " + " | ".join(cells) + " |"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add = parser.add_argument
    add("--slotwise", metavar="PATH", help="server binary (default: $SLOTWISE, else the release build)")
    add("--shards", type=positive, help="default: one for each CPU")
    add("--only", metavar="REGEX", default="", help="measure only the rows whose title matches")
    add("--rounds", type=positive, default=9, help="samples of each server (default: %(default)s)")
    add("--seconds", type=float, default=0.2, help="least duration of a sample (default: %(default)s)")
    options = parser.parse_args()
    print(TABLE_HEAD)
    for row in ROWS:
        if re.search(options.only, row.title):
            print(measure(row, options), flush=True)


if __name__ == "__main__":
    main()
