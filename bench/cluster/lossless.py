"""What it costs to wait for a replica: asynchronous replication, WAIT and lossless mode, beside Redis 8.8, as a Markdown table.

Each setup is a cluster of one primary and one replica with one thread each, on loopback. Servers and load share the CPUs. The load is SET
of random keys; with WAIT, each pipeline ends in `WAIT 1 0`. Figures are medians of alternating rounds.
"""

import argparse
import os
import statistics
from contextlib import ExitStack

import cluster_kit
import lossless_kit
import programs
import support

from bench.throughput.scaling import Setup, await_replica, positive
from bench.throughput.scaling_load import Plan, connected_load
from bench.throughput.scaling_plan import Placement
from bench.throughput.scaling_rows import ROWS, Keyspace, prepare

LOADS = {"1 client": (1, 1), "50 clients": (50, 1), "50 clients, pipeline 16": (50, 16)}
WARM_UP_SECONDS = 0.3


def start_group(stack: ExitStack, kind: str, arguments: tuple[str, ...] = (), shards: int = 1) -> support.Server:
    """Returns the primary."""
    clusters = cluster_kit.Clusters(programs.Servers(shards))
    nodes = [clusters.node(kind, arguments) for _ in range(2)]
    for node in nodes:
        stack.callback(node.stop)
    lossless_kit.join(nodes, 1)
    support.wait_until(lambda: all(map(cluster_kit.is_ok, nodes)), 20, "cluster_state:ok")
    if arguments == lossless_kit.LOSSLESS:
        lossless_kit.wait_until_in_sync(nodes)
    await_replica(nodes[0])
    return nodes[0]


def measure(cases: list[tuple[support.Server, bool]], clients: int, depth: int, options: argparse.Namespace) -> list[float]:
    """SETs per second for each primary, with or without WAIT."""
    cpus = sorted(os.sched_getaffinity(0))
    pipelines = prepare(ROWS["set"], Keyspace(options.keys, zipf=False, tagged=False), depth, clients, 0).prepared
    plain = Plan(pipelines, depth * len(b"+OK\r\n"), b"")
    waiting = Plan([pipeline + support.encode("WAIT", 1, 0) for pipeline in pipelines], plain.reply_bytes + len(b":1\r\n"), b"")
    with ExitStack() as stack:
        setups = []
        for primary, waits in cases:
            load = stack.enter_context(connected_load(waiting if waits else plain, [primary.port], clients, 1, cpus))
            load.run(min(WARM_UP_SECONDS, options.seconds))
            await_replica(primary)
            setups.append(Setup([primary], load, Placement(cpus, cpus, 1), clients))
        for setup in setups * options.rounds:
            setup.measure(options.seconds, depth)
            await_replica(setup.servers[0])
    return [statistics.median(setup.rates) for setup in setups]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--keys", type=positive, default=100_000)
    parser.add_argument("--rounds", type=positive, default=3)
    parser.add_argument("--seconds", type=float, default=1, help="duration of one measurement (default: %(default)s)")
    options = parser.parse_args()
    with ExitStack() as stack:
        ours, lossless, redis = start_group(stack, "s"), start_group(stack, "s", lossless_kit.LOSSLESS), start_group(stack, "r8")
        cases = {"Slotwise": (ours, False), "Slotwise, WAIT": (ours, True), "Slotwise, lossless": (lossless, False),
                 "Redis": (redis, False), "Redis, WAIT": (redis, True)}
        print(f"| SET/s | {' | '.join(cases)} |\n|---|" + "--:|" * len(cases))
        for title, (clients, depth) in LOADS.items():
            rates = measure(list(cases.values()), clients, depth, options)
            if len(lossless_kit.in_sync(lossless)) != 2:
                raise SystemExit("the replica left the in-sync set, so writes did not wait for it")
            print(f"| {title} | " + " | ".join(f"{round(rate, -2):,.0f}" for rate in rates) + " |", flush=True)


if __name__ == "__main__":
    main()
