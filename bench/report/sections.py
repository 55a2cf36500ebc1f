"""The report's measurements. Each returns its figures together with their method."""

import os
import signal
import statistics
from argparse import Namespace
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial

import lossless_kit
import support

from bench.common import paired
from bench.report import clusters, fixed_rate, persistence, shard_cost, stalls, workloads
from bench.report.page import Row, Section, cost_chart, marked, number, ratio_text, table
from bench.report.workloads import AOF, KINDS, SERVERS, start, start_pairs
from bench.server import memory
from bench.throughput import scaling
from bench.throughput.scaling_chart import chart
from bench.throughput.scaling_plan import read_host
from bench.throughput.scaling_rows import ROWS, VALUE

FIXED_RATE = 3000
LOADS = {"1 client": (1, 1), "50 clients": (50, 1), "50 clients ×16": (50, 16)}
SHAPES = ("Strings of 64 bytes", "The same with a TTL", "Hashes of 5 fields", "Members of one large set", "Members of one large sorted set",
          "Elements of lists of 3")
SCALING_CHART, COST_CHART = CHARTS = "scaling.svg", "shard-cost.svg"
CHART_POINTS_MIN = 3  # a line through two points says no more than their ratio


def by_figure(samples: Sequence[Sequence[Sequence[float]]]) -> list[list[list[float]]]:
    """Turns samples by product, round and figure into samples by figure, product and round."""
    return [list(map(list, figure)) for figure in zip(*(zip(*rounds) for rounds in samples))]


def closed_loop(chosen: list[workloads.Workload], figures: tuple[str, ...], options: Namespace) -> list[Row]:
    """A row for each workload and figure, which is a field of Setup. Of a peer's settings, the one that is best in that figure counts."""
    rows = []
    for workload in chosen:
        products = workloads.measure(workload, options)
        for figure, headline in zip(figures, workload.headlines):
            [ours], *peers = ([getattr(setup, figure) for setup in settings] for settings in products)
            is_rate = figure == "rates"
            rows.append(Row(workload.title, [ours, *(list(paired.strongest(ours, peer, is_rate)) for peer in peers)], is_rate, headline))
    return rows


def throughput(options: Namespace) -> Section:
    return Section(f"50 clients, {options.keys:,} keys, values of {len(VALUE)} bytes. Without pipelines the load generator can be the limit:\n"
                   "compare CPU. p99 covers a whole pipeline. Each peer's better figure counts, with one I/O thread or one per CPU.\n"
                   "The job script runs INCR, HSET (computed key) and ZADD.",
                   closed_loop(workloads.IN_MEMORY, ("rates", "cpu_us", "p99_ms"), options), columns=["Requests/s", "CPU, µs", "p99, ms"])


def durable_writes(options: Namespace) -> Section:
    return Section("The same load, with `appendfsync everysec`. With `always`, the disk is the limit. CPU includes the replica's.",
                   closed_loop(workloads.DURABLE, ("rates", "cpu_us"), options), columns=["Requests/s", "CPU, µs"])


def job_queues(options: Namespace) -> Section:
    rows = [Row(library.title, workloads.cpu_per_job(library, options), False, f"CPU per {library.title} job with the AOF, µs")
            for library in workloads.installed_libraries()]
    if not rows:
        return Section("No queue library is installed.")
    return Section(f"With the AOF. One producer and {workloads.WORKERS} workers are the limit.", rows, columns=["CPU per job, µs"])


def latency(options: Namespace) -> Section:
    def sample(case: tuple[list[support.Server], bool]) -> list[float]:
        return fixed_rate.measure(case[0], FIXED_RATE, options.seconds, case[1])

    with ExitStack() as stack:
        pairs = start_pairs(stack, *AOF)
        cases = [(pair, waits) for waits in (False, True) for pair in pairs]
        paired.alternate(cases, sample, 2)  # warm-up
        figures = by_figure(paired.alternate(cases, sample, options.rounds))
    rows = [Row(title, mode) for title, samples in zip(fixed_rate.ROWS, figures) for mode in (samples[:len(KINDS)], samples[len(KINDS):])]
    return Section(f"{FIXED_RATE:,} SETs of {fixed_rate.VALUE_BYTES} bytes per second over 50 connections, with the AOF and a replica.\n"
                   "With WAIT, `WAIT 1 0` follows each SET.", rows, columns=["µs", "With WAIT"])


def long_commands(options: Namespace) -> Section:
    rows = []
    with ExitStack() as stack:
        servers = start(stack)
        with ThreadPoolExecutor() as pool:
            list(pool.map(lambda server: stalls.fill(server, options.elements), servers))
        for title, request in stalls.requests(options.elements).items():
            waits, times = by_figure(paired.alternate(servers, partial(stalls.measure, request=request), options.rounds))
            headline = f"Longest wait for other keys during HGETALL of {options.elements:,} fields, ms" if title == "HGETALL" else ""
            rows += [Row(title, waits, False, headline), Row(title, times)]
    return Section(f"One command runs on {options.elements:,} elements or a large string, while four connections read other keys.\n"
                   "Work after the reply is excluded.", rows, columns=["Others wait, ms", "Command, ms"])


def bytes_per_item(options: Namespace) -> Section:
    rows = []
    for shape in (shape._replace(items=options.elements) for shape in memory.SHAPES if shape.title in SHAPES):
        with ThreadPoolExecutor() as pool:
            sizes = list(pool.map(memory.bytes_per_item, map(SERVERS.of_kind, KINDS), [shape] * len(KINDS)))
        rows.append(Row(shape.title, [[max(0, size)] for size in sizes], False, "Bytes per 64-byte string with a TTL" if "TTL" in shape.title else ""))
    return Section(f"Resident set growth with {options.elements:,} items, measured once. Names have 13 to 17 bytes.",
                   rows, columns=["Bytes per item"])


def snapshots(options: Namespace) -> Section:
    keys = options.elements

    def sample(product: tuple[str, support.Server, support.Server]) -> list[float]:
        kind, saver, logger = product
        return [*persistence.snapshot(saver, keys), persistence.full_sync(saver, SERVERS.of_kind(kind), keys),
                persistence.restart(saver, keys), persistence.restart(logger, keys)]

    with ExitStack() as stack:
        saving, logging = start(stack, "--repl-diskless-sync-delay", "0"), start(stack, *AOF)
        with ThreadPoolExecutor() as pool:
            list(pool.map(lambda server: persistence.fill(server, keys), saving + logging))
        figures = by_figure(paired.alternate(list(zip(KINDS, saving, logging)), sample, options.rounds))
    titles = ("BGSAVE, s", "Longest write meanwhile, ms", "Extra memory meanwhile, %", "Full sync, s", "Startup from a snapshot, s", "Startup from the AOF, s")
    return Section(f"{keys:,} strings of 64 bytes. During BGSAVE and the sync, a client overwrites {persistence.WRITES_PER_SECOND:,} random keys per second.\n"
                   "The AOF has one SET per key. Files are in the page cache. Syncs are timed from REPLICAOF.",
                   [Row(*row) for row in zip(titles, figures)])


def failovers(options: Namespace) -> Section:
    def one_round(fault: signal.Signals) -> list[float]:
        with ExitStack() as stack, ThreadPoolExecutor(len(clusters.PRODUCTS)) as pool:
            return list(pool.map(lambda nodes: clusters.failover(nodes, fault), clusters.start(stack, SERVERS, 3, "--cluster-node-timeout", "2000")))

    rows, rounds = [], min(options.rounds, paired.ROUNDS_FOR_CONFIDENCE)  # each round needs new clusters
    for name, fault in (("Killed", signal.SIGKILL), ("Paused", signal.SIGSTOP)):
        safe, usual, *others = map(list, zip(*(one_round(fault) for _ in range(rounds))))
        headlines = ("Cluster failover after a crash (2 s node timeout), s", "The same with Slotwise in lossless mode, s") if name == "Killed" else ("", "")
        rows += [Row(name, [usual, *others], False, headlines[0]), Row(name, [safe, *others], False, headlines[1])]
    return Section("From a primary's fault in an idle six-node cluster until its replica accepts a write, with `cluster-node-timeout 2000`.\n"
                   f"The clusters run concurrently, {rounds} times. Only lossless mode, which has its own timeout, guarantees every acknowledged write.",
                   rows, columns=["Seconds", "Lossless mode"])


def waiting(options: Namespace) -> Section:
    rows = []
    with ExitStack() as stack:
        safe, *usual = clusters.start(stack, SERVERS, 1)
        cases = [*((nodes, waits) for waits in (False, True) for nodes in usual), (safe, False)]
        for load, (clients, depth) in LOADS.items():
            setups = clusters.writes(cases, clients, depth, options)
            if len(lossless_kit.in_sync(safe[0])) != 2:
                raise RuntimeError("The replica left the in-sync set, so writes did not wait for it. Use an idle machine.")
            for title, compared, headline in ((load, setups[:3], "SET/s in a cluster with a replica, 1 client"), ("With WAIT", setups[3:6], ""),
                                              ("Lossless", [setups[6], *setups[4:6]], "The same in lossless mode, peers with WAIT")):
                rows += [Row(title, [setup.rates for setup in compared], True, headline if clients == 1 else ""),
                         Row(title, [setup.cpu_us for setup in compared])]
    return Section("A cluster of one primary and one replica, no AOF. WAIT follows each pipeline, and the peers use it against lossless mode.\n"
                   "A real network adds its round trip.", rows, columns=["SET/s", "CPU, µs"])


def real_scaling(options: Namespace) -> Section:
    host, curves, rows = read_host(), [], []
    own = Namespace(**vars(options) | {"shards": host.default_shard_counts(), "clients": None, "load_processes": None, "depth": 200})
    largest = own.shards[-1]
    for variant, names in (("default", ("get", "set", "mset", "eval")), ("replica", ("set",))):
        with ExitStack() as stack:
            bench = scaling.Bench(own, host, variant, stack)
            for name in names:
                result = bench.measure(ROWS[name])
                curves.append(result.curve())
                setup = result.sharded[largest]
                ratios = (paired.ratio(setup.rates, other.rates) for other in (result.sharded[1], result.separate[largest]))
                rows.append([result.title + (", replica" if variant == "replica" else ""), number(statistics.median(setup.rates)),
                             *(marked(ratio_text(ratio), ratio, True) for ratio in ratios), number(statistics.median(setup.cpu_us)),
                             "yes" if setup.point().is_saturated else "no"])
    method = (f"One CPU per shard, pipelines of {own.depth}. As many separate one-shard servers show what the machine allows. The load uses\n"
              "spare CPUs, if any. Saturated means 90 % busy. Copying between cores is much of a cheap command's cost.")
    head = [f"{largest} shards", "Requests/s", "Ratio to one shard", "To separate servers", "CPU, µs", "Saturated"]
    charts = {SCALING_CHART: chart(curves, f"{len(host.cpus)} CPUs, pipelines of {own.depth}")} if len(own.shards) >= CHART_POINTS_MIN else {}
    return Section(f"{method}\n\n{table(head, rows)}", charts=charts)


def cost_of_shards(options: Namespace) -> Section:
    counts = [1 << bit for bit in range(CHART_POINTS_MIN if options.quick else max(16, len(os.sched_getaffinity(0))).bit_length())]
    costs = {}
    for workload in shard_cost.WORKLOADS:
        samples = shard_cost.measure(counts, workload, options)
        one = samples[1][0]
        title = f"{workload.name}: {number(statistics.median(one))} µs with one shard"
        costs[title] = {shards: [paired.ratio(cpu, one) for cpu in pair] for shards, pair in samples.items()}
    return Section(f"To saturate it, the server is suspended while {shard_cost.CLIENTS} clients send, with `move-clients no`,\n"
                   f"{len(shard_cost.VALUE)}-byte values and samples of {options.seconds / 2:g} s. With local keys, no request leaves its core.\n"
                   "More shards than CPUs add context switches and hide contention, so this shows only overhead.\n"
                   "Below saturation a request costs more, because fewer connections share a message between cores.", charts={COST_CHART: cost_chart(costs)})


# The manual links to these headings.
SECTIONS: dict[str, tuple[str, Callable[[Namespace], Section]]] = {
    "throughput": ("Throughput", throughput),
    "writes": ("Writes with the AOF", durable_writes),
    "queues": ("Job queues", job_queues),
    "latency": ("Latency at a fixed rate", latency),
    "stalls": ("Stalls", long_commands),
    "memory": ("Memory", bytes_per_item),
    "persistence": ("Snapshots, restarts and full syncs", snapshots),
    "failover": ("Failover", failovers),
    "lossless": ("Lossless mode and WAIT", waiting),
    "scaling": ("Scaling", real_scaling),
    "cost": ("Many shards", cost_of_shards),
}
