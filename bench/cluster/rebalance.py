"""What does the rebalancer cost, while it measures and while it moves slots?

measuring: pipelined GET and SET on two servers that share a CPU, so that the host's speed affects both alike. They take turns with
    cluster-rebalance dry-run. That gives the cost of timing commands. The sweep over all slots, once per interval, is measured separately.
moving: one of two nodes has all keys, and the rebalancer moves about half of them. A quiet client at each node (`prober.py`) reads and
    writes slots that stay. Each round has a new cluster, and compares the p99 during the moves with that before them.

Each server has a CPU of its own if one remains for the clients. Otherwise they share all CPUs.

    bench/run.py rebalance [--slotwise PATH] [--parts measuring,moving] [--rounds N] [--seconds N] [--moves N] [--keys N]
"""

import argparse
import os
import statistics
import sys
import time
from collections.abc import Iterator
from typing import Any

import support
from rebalance_kit import slots_of, status

from bench.cluster.migrate import Probers
from bench.common.clusters import CLUSTER, SLOTS, Cluster, ask, node, tags
from bench.common.measure import cpu_of
from bench.report.persistence import VALUE, fill
from bench.server.monitoring import state, steady_load

CPUS = sorted(os.sched_getaffinity(0))
INTERVAL = "cluster-rebalance-interval"
DEFAULT_INTERVAL_MS, QUICK_INTERVAL_MS = 60_000, 500
STILL_SECONDS = 3
WAIT_SECONDS_MAX = 120
MEASURED_KEYS = 200_000
PROBED_SLOTS = 16


def new_cluster(options: argparse.Namespace, size: int) -> Cluster:
    def server(index: int) -> support.Server:
        cpus = {CPUS[index]} if size < len(CPUS) else None
        return node(lambda: support.slotwise(options.slotwise, shards=1, cpus=cpus, extra=[*CLUSTER, "--save", ""]))
    return Cluster("slotwise", [server(index) for index in range(size)])


def configure(cluster: Cluster, mode: str, interval_ms: int = DEFAULT_INTERVAL_MS) -> None:
    for server in cluster.nodes:
        ask(server, "CONFIG", "SET", "cluster-rebalance", mode, INTERVAL, interval_ms)


def compare(pairs: list[tuple[float, float]], digits: int) -> str:
    """The medians of the baselines and of the results, and the median and range of their ratios."""
    ratios = [result / base for base, result in pairs]
    base, result = map(statistics.median, zip(*pairs))
    return f"{base:.{digits}f} -> {result:.{digits}f}, ratio {statistics.median(ratios):.3f} ({min(ratios):.3f}-{max(ratios):.3f})"


def idle_cpu_ms_per_interval(cluster: Cluster, mode: str) -> float:
    configure(cluster, mode, QUICK_INTERVAL_MS)
    support.wait_until(lambda: status(cluster)["state"] in ("off", "idle"), WAIT_SECONDS_MAX, "the first measurements")
    before, _ = cpu_of(cluster)
    time.sleep(STILL_SECONDS)
    return (cpu_of(cluster)[0] - before) / 1e9 / STILL_SECONDS * QUICK_INTERVAL_MS


def cpu_ratio(measured: Cluster, other: Cluster, seconds: float) -> float:
    """The CPU per request of a loaded server that measures, relative to one that does not, over the same time."""
    configure(measured, "dry-run")
    configure(other, "off")
    time.sleep(1)  # the first sweep ends, and the sampling rate settles
    servers = [measured.nodes[0], other.nodes[0]]
    with servers[0].client() as first, servers[1].client() as second:
        before = list(map(state, servers, (first, second)))
        time.sleep(seconds)
        after = list(map(state, servers, (first, second)))
    on, off = ((cpu - old_cpu) / (count - old_count) for (_, old_count, _, old_cpu), (_, count, _, cpu) in zip(before, after))
    return float(on / off)


def measuring(options: argparse.Namespace) -> None:
    with new_cluster(options, 1) as cluster, new_cluster(options, 1) as other:
        keys = min(MEASURED_KEYS, options.keys)
        fill(cluster.nodes[0], keys)
        fill(other.nodes[0], keys)
        for command in ("GET", "SET"):
            load = ["-t", command, "-P", "16", "-d", str(len(VALUE)), "-r", str(keys)]
            with steady_load(cluster.nodes[0], {CPUS[-1]}, load), steady_load(other.nodes[0], {CPUS[-1]}, load):
                ratios = [statistics.geometric_mean([cpu_ratio(cluster, other, options.seconds), cpu_ratio(other, cluster, options.seconds)])
                          for _ in range(options.rounds)]
            print(f"{command}, CPU per request with dry-run: {statistics.median(ratios):.3f} ({min(ratios):.3f}-{max(ratios):.3f})", flush=True)
        sweep_ms = idle_cpu_ms_per_interval(cluster, "dry-run") - idle_cpu_ms_per_interval(cluster, "off")
        print(f"one sweep: {sweep_ms:.1f} ms of CPU, or {sweep_ms / DEFAULT_INTERVAL_MS:.3%} of a core at the default interval", flush=True)


def writes(names: list[bytes], count: int) -> Iterator[bytes]:
    for number in range(count):
        key = b"{%s}:%d" % (names[number % len(names)], number)
        yield b"*3\r\n$3\r\nSET\r\n$%d\r\n%s\r\n$%d\r\n%s\r\n" % (len(key), key, len(VALUE), VALUE)


def wait_until_moving_is(cluster: Cluster, is_moving: bool) -> None:
    deadline = time.monotonic() + WAIT_SECONDS_MAX
    while ((now := status(cluster))["state"] == "moving") != is_moving:
        if time.monotonic() > deadline:
            sys.exit(f"rebalance: no progress: {now}")
        time.sleep(0.1)


def move_once(options: argparse.Namespace, names: list[bytes]) -> list[tuple[dict[str, Any], dict[str, Any]]]:
    """For the source and for the target, what the prober saw before and during the moves."""
    def probes(server: support.Server) -> list[str]:
        slots = sorted(slots_of(server))
        return [form % names[slot].decode() for slot in slots[::len(slots) // PROBED_SLOTS] for form in ("GET {%s}", "SET {%s} value XX")]

    with new_cluster(options, 2) as cluster:
        source, target = cluster.nodes
        support.load_pipelined(("127.0.0.1", source.port), writes(names[:SLOTS // 2], options.keys), 5)
        requests = [probes(source), probes(target)]
        probers = Probers(cluster.nodes, requests)
        time.sleep(STILL_SECONDS)
        before = probers.end()
        configure(cluster, "on", QUICK_INTERVAL_MS)
        wait_until_moving_is(cluster, True)
        began = time.perf_counter()
        configure(cluster, "on")  # sweeps are as rare as usual
        probers = Probers(cluster.nodes, requests)
        wait_until_moving_is(cluster, False)
        seconds, during, end = time.perf_counter() - began, probers.end(), status(cluster)
        if end["failed-jobs"] or not end["moved-slots"]:
            sys.exit(f"rebalance: {end}")
        print(f"moved {ask(target, 'DBSIZE')} keys in {end['moved-slots']} slots in {seconds:.1f} s", flush=True)
    return list(zip(before, during))


def moving(options: argparse.Namespace) -> None:
    names = tags(0, SLOTS - 1)
    results = [move_once(options, names) for _ in range(options.moves)]
    for role, pairs in zip(("source", "target"), zip(*results)):
        p99, slowest = ([(before[field], during[field]) for before, during in pairs] for field in ("p99_ms", "max_ms"))
        print(f"{role}, before -> during: p99 ms {compare(p99, 3)}; slowest ms {compare(slowest, 1)}", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--slotwise", default=support.default_slotwise())
    parser.add_argument("--parts", default="measuring,moving", choices=["measuring", "moving", "measuring,moving"], metavar="PARTS")
    parser.add_argument("--rounds", type=int, default=5, help="rounds of measuring")
    parser.add_argument("--seconds", type=float, default=1, help="least duration of one measurement (default: %(default)s)")
    parser.add_argument("--moves", type=int, default=3, help="rounds of moving")
    parser.add_argument("--keys", type=int, default=2_000_000, help="keys on the source; far fewer than 100,000 are no imbalance")
    options = parser.parse_args()
    for part in options.parts.split(","):
        {"measuring": measuring, "moving": moving}[part](options)


if __name__ == "__main__":
    main()
