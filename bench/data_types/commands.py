"""Server CPU per request for commands of every type, at small and large sizes: Slotwise against Redis and Valkey, as a Markdown table.

Each server has one thread (one shard) on the first CPU, and redis-benchmark runs on the last, by default with 10 clients and pipelines of 16.
CPU is the user and system time of all server threads. The servers alternate, and the best round of each counts. The ratio is to the
better peer. $REDIS8 and $VALKEY9 name the peers; by default they are those that tools/test.sh --all installs.
"""

import argparse
import os
import re
import statistics
import sys
from contextlib import ExitStack

import programs
import support

from bench.common.measure import find_errors, run_command, server_cpu_ns
from bench.data_types.command_rows import DATA, ROWS, Row
from bench.throughput.peers import PEERS
from bench.throughput.scaling import positive

FILL_STEP = 2000
FILL_PRELUDE = "local c = redis.call local function k(p, i) return string.format('%s%012d', p, i) end"


def fill(server: support.Server) -> None:
    """Runs each statement of DATA for its range of `i`. `k(prefix, i)` spells a key as redis-benchmark does."""
    with server.client(timeout=120.0) as client:
        for count, statement in DATA:
            script = f"{FILL_PRELUDE} for i = 0 + ARGV[1], ARGV[2] - 1 do {statement} end"
            for start in range(0, count, FILL_STEP):
                client.must("EVAL", script, 0, start, min(count, start + FILL_STEP))


def load(server: support.Server, arguments: list[str], requests: int, cpus: set[int]) -> tuple[float, float]:
    """Sends a command `requests` times. Returns the server's CPU per request in microseconds, and the elapsed seconds."""
    command = ["redis-benchmark", "-p", str(server.port), "-n", str(requests), "-q", *arguments]
    before, _ = server_cpu_ns(server.pid)
    status, text, seconds, _ = run_command(command, cpus)
    after, _ = server_cpu_ns(server.pid)
    if errors := find_errors(status, text):
        raise SystemExit(f"{server.name}: {' '.join(arguments)[:100]}: {errors[0]}")
    return (after - before) / requests / 1000, seconds


def measure(row: Row, servers: list[support.Server], options: argparse.Namespace, cpus: set[int], startup: float) -> list[float]:
    """The CPU per request of each server. All servers get the same number of requests, so that their data stays alike."""

    def one_round(requests: int) -> list[tuple[float, float]]:
        results = []
        for server in servers:
            if row.refill:
                load(server, row.arguments(row.refill), requests, cpus)
            results.append(load(server, row.arguments(row.command), requests, cpus))
        return results

    # Warm up, and find how many requests fill the time of a measurement. redis-benchmark sends only whole pipelines.
    requests = batch = row.clients * row.depth
    while (seconds := min(seconds for _, seconds in one_round(requests)) - startup) < min(0.1, options.seconds / 3):
        requests *= 3
    requests = max(1, round(1.1 * requests * options.seconds / seconds / batch)) * batch
    rounds = [one_round(requests) for _ in range(options.rounds)]
    return [min(cpu for cpu, _ in results) for results in zip(*rounds)]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add = parser.add_argument
    add("--slotwise", metavar="PATH", default=support.default_slotwise())
    add("--only", metavar="REGEX", default="", help="only the rows whose title matches")
    add("--rounds", type=positive, default=2)
    add("--seconds", type=float, default=1, help="duration of one measurement on the fastest server (default: %(default)s)")
    options = parser.parse_args()
    rows = [row for row in ROWS if re.search(options.only, row.title, re.IGNORECASE)]
    if not rows:
        parser.error("no row matches --only")
    first, last = min(os.sched_getaffinity(0)), max(os.sched_getaffinity(0))
    servers = [support.slotwise(options.slotwise, cpus={first}, name="Slotwise")]
    servers += [support.redis(programs.peer(kind), ["--save", ""], cpus={first}, name=name) for name, kind in PEERS.items()]
    ratios = []
    with ExitStack() as running:
        for server in servers:
            fill(running.enter_context(server))
        # What a run of redis-benchmark takes besides its requests.
        startup = statistics.median(load(server, ["ping"], 1, {last})[1] for server in servers * 3)
        print("| Command | " + " | ".join(f"{server.name}, µs" for server in servers) + " | Ratio |\n|---|" + "--:|" * (len(servers) + 1))
        for row in rows:
            own, *peers = costs = measure(row, servers, options, {last}, startup)
            ratios.append(own / min(peers))
            ratio = f"**{ratios[-1]:.2f}**" if ratios[-1] > 1 else f"{ratios[-1]:.2f}"
            print(f"| {row.title} | " + " | ".join(f"{cost:.2f}" for cost in costs) + f" | {ratio} |")
            sys.stdout.flush()
    lost = sum(ratio > 1 for ratio in ratios)
    print(f"\nThe geometric mean of the ratios is {statistics.geometric_mean(ratios):.2f}. Slotwise takes more CPU in {lost} of {len(ratios)} rows.")


if __name__ == "__main__":
    main()
