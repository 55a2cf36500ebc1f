"""The report's measurements. Each returns its figures together with their method."""

import os
import signal
import statistics
from argparse import Namespace
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import lossless_kit
import programs
import support

from bench.report import clusters, fixed_rate, persistence, shard_cost, stalls
from bench.report.page import Row, Section, cost_chart, number, table
from bench.server import memory
from bench.throughput import peers, scaling
from bench.throughput.scaling_chart import chart
from bench.throughput.scaling_plan import read_host
from bench.throughput.scaling_rows import ROWS, Keyspace, prepare

KINDS = ("s", "r8", "v")  # in the order of the columns
SERVERS = programs.Servers(shards=0)  # the default shard count
FIXED_RATE = 3000
LOADS = {"1 client": (1, 1), "50 clients": (50, 1), "50 clients, pipeline 16": (50, 16)}
SHAPES = ("Strings of 64 bytes", "The same with a TTL", "Hashes of 5 fields", "Members of one large set", "Members of one large sorted set")


def start(stack: ExitStack, *arguments: str) -> list[support.Server]:
    return [stack.enter_context(SERVERS.of_kind(kind, *arguments)) for kind in KINDS]


def start_pairs(stack: ExitStack, *arguments: str) -> list[tuple[support.Server, support.Server]]:
    """A primary and its replica for each product."""
    pairs = []
    for kind, primary in zip(KINDS, start(stack, *arguments, "--repl-diskless-sync-delay", "0")):
        pairs.append((primary, stack.enter_context(SERVERS.of_kind(kind, *arguments, "--replicaof", "127.0.0.1", str(primary.port)))))
    for primary, _ in pairs:
        scaling.await_replica(primary)
    return pairs


def medians(rounds: Sequence[Sequence[Sequence[float]]]) -> list[list[float]]:
    """Turns results by round, product and figure into medians by figure and product."""
    by_product = [[statistics.median(figure) for figure in zip(*product)] for product in zip(*rounds)]
    return [list(figure) for figure in zip(*by_product)]


def throughput(options: Namespace) -> Section:
    rows = []
    for title, products in peers.measure(options).items():
        rates, p99 = map(list, zip(*products.values()))
        headlines = (title.replace("GET", "GET/s"), "p99 of those, ms") if title in ("GET, no pipeline", "GET, pipeline 16") else ("", "")
        rows += [Row(title, rates, True, headlines[0]), Row(title, p99, False, headlines[1])]
    return Section(f"{options.clients} clients, {options.keys:,} keys. Each peer runs with one I/O thread and with one per CPU, and its faster result counts.\n"
                   "p99 is the round trip of a whole pipeline. Without deep pipelines, the load generator can be the limit.",
                   rows, columns=["Requests/s", "p99, ms"])


def durable_writes(options: Namespace) -> Section:
    rows = []
    for policy, depth in (("everysec", 16), ("always", 1)):
        with ExitStack() as stack:
            servers = start(stack, "--appendonly", "yes", "--appendfsync", policy, "--auto-aof-rewrite-percentage", "0")
            pipelines = prepare(ROWS["set"], Keyspace(options.keys, zipf=False, tagged=False), depth, options.clients, 0)
            rates = [statistics.median(setup.rates) for setup in peers.alternate(servers, pipelines, options)]
        title = f"SET/s with the AOF (`{policy}`), " + (f"pipeline {depth}" if depth > 1 else "no pipeline")
        rows.append(Row(title, rates, True, title if policy == "everysec" else ""))
    with ExitStack() as stack:
        rates = clusters.set_rates([(primary, False) for primary, _ in start_pairs(stack)], options.clients, 16, options)
    title = "SET/s with a replica, pipeline 16"
    rows.append(Row(title, rates, True, title))
    return Section(f"{options.clients} clients. Automatic AOF rewrites are off. The replica is the same product, on the same CPUs.", rows)


def latency(options: Namespace) -> Section:
    with ExitStack() as stack:
        pairs = start_pairs(stack, "--appendonly", "yes")
        modes = [medians([[fixed_rate.measure(pair, FIXED_RATE, options.seconds, waits) for pair in pairs] for _ in range(options.rounds)])
                 for waits in (False, True)]
    rows = [Row(f"{title}, µs", mode[index]) for index, title in enumerate(fixed_rate.ROWS) for mode in modes]
    return Section(f"{FIXED_RATE:,} unpipelined SETs per second over 50 connections, to a primary with a replica. Both have the AOF. With WAIT,\n"
                   "`WAIT 1 0` follows each SET. CPU is the user and system time per request. On a virtual machine, p99 can vary twofold between runs.",
                   rows, columns=["SET", "With WAIT"])


def long_commands(options: Namespace) -> Section:
    rows = []
    with ExitStack() as stack:
        servers = start(stack)
        with ThreadPoolExecutor() as pool:
            list(pool.map(lambda server: stalls.fill(server, options.elements), servers))
        for title, request in stalls.requests(options.elements).items():
            waits, times = medians([[stalls.measure(server, request) for server in servers] for _ in range(options.rounds)])
            headline = f"Longest wait for other keys during HGETALL of {options.elements:,} fields, ms" if title == "HGETALL" else ""
            rows += [Row(title, waits, False, headline), Row(title, times)]
    return Section(f"One command runs on {options.elements:,} elements or on a large string, while four connections read other keys. Work that\n"
                   "continues after the reply is not included.", rows, columns=["Others wait, ms", "The command, ms"])


def bytes_per_item(options: Namespace) -> Section:
    rows = []
    for shape in (shape._replace(items=options.elements) for shape in memory.SHAPES if shape.title in SHAPES):
        with ThreadPoolExecutor() as pool:
            sizes = list(pool.map(memory.bytes_per_item, map(SERVERS.of_kind, KINDS), [shape] * len(KINDS)))
        rows.append(Row(shape.title, sizes, False, "Bytes per 64-byte string with a TTL" if "TTL" in shape.title else ""))
    return Section(f"The growth of a fresh server's resident set, divided by {options.elements:,} items, measured once. Names have 13 to 17 bytes.",
                   rows, columns=["Bytes per item"])


def snapshots(options: Namespace) -> Section:
    keys = options.elements
    with ExitStack() as stack:
        saving = start(stack, "--repl-diskless-sync-delay", "0")
        logging = start(stack, "--appendonly", "yes", "--auto-aof-rewrite-percentage", "0")
        with ThreadPoolExecutor() as pool:
            list(pool.map(lambda server: persistence.fill(server, keys), saving + logging))
        figures = medians([[[*persistence.snapshot(saver, keys), persistence.full_sync(saver, SERVERS.of_kind(kind), keys),
                             persistence.restart(saver, keys), persistence.restart(logger, keys)]
                            for kind, saver, logger in zip(KINDS, saving, logging)] for _ in range(options.rounds)])
    titles = ("BGSAVE, s", "Longest write during it, ms", "Extra memory during it, %", "Full sync, s", "Startup from a snapshot, s", "Startup from the AOF, s")
    return Section(f"{keys:,} strings of 64 bytes. During BGSAVE and the sync, a client overwrites {persistence.WRITES_PER_SECOND:,} random keys per second.\n"
                   "The AOF has one SET per key, and the files are in the page cache. A full sync is timed from REPLICAOF, including the time to connect.",
                   [Row(*row) for row in zip(titles, figures)])


def failovers(options: Namespace) -> Section:
    def one_round(fault: signal.Signals) -> list[list[float]]:
        with ExitStack() as stack, ThreadPoolExecutor(len(clusters.PRODUCTS)) as pool:
            return list(pool.map(lambda nodes: [clusters.failover(nodes, fault)], clusters.start(stack, SERVERS, 3, "--cluster-node-timeout", "2000")))

    rows = []
    for name, fault in (("Killed", signal.SIGKILL), ("Paused", signal.SIGSTOP)):
        [[safe, usual, *others]] = medians([one_round(fault) for _ in range(options.rounds)])
        same, is_headline = "The same with Slotwise in lossless mode, s", fault == signal.SIGKILL
        rows += [Row(f"{name} primary, s", [usual, *others], False, "Cluster failover after a crash (2 s node timeout), s" if is_headline else ""),
                 Row(same, [safe, *others], False, same if is_headline else "")]
    return Section("The time from the fault of a primary in an idle six-node cluster until its replica accepts a write, with `cluster-node-timeout 2000`.\n"
                   "The clusters run concurrently. Only lossless mode, which has its own timeout, guarantees every acknowledged write.", rows)


def waiting(options: Namespace) -> Section:
    rows = []
    with ExitStack() as stack:
        safe, *primaries = (nodes[0] for nodes in clusters.start(stack, SERVERS, 1))
        cases = [*((primary, waits) for waits in (False, True) for primary in primaries), (safe, False)]
        for load, (clients, depth) in LOADS.items():
            rates = clusters.set_rates(cases, clients, depth, options)
            if len(lossless_kit.in_sync(safe)) != 2:
                raise RuntimeError("The replica left the in-sync set, so writes did not wait for it. Use an idle machine.")
            plain, lossless = f"SET/s with a replica, {load}", "The same in lossless mode, peers with WAIT"
            rows += [Row(plain, rates[:3], True, plain if clients == 1 else ""), Row("The same with WAIT", rates[3:6], True),
                     Row(lossless, [rates[6], *rates[4:6]], True, lossless if clients == 1 else "")]
    return Section("A cluster of one primary and one replica. With WAIT, `WAIT 1 0` follows each pipeline. A real network adds its round trip.\n"
                   "Waiting is more work than asynchronous replication, so do not read a higher rate with it as a gain.", rows)


def real_scaling(options: Namespace) -> Section:
    host, curves, rows = read_host(), [], []
    own = Namespace(**vars(options) | {"shards": host.default_shard_counts(), "clients": None, "load_processes": None, "depth": 200})
    for variant, names in (("default", ("get", "set", "mset", "eval")), ("replica", ("set",))):
        with ExitStack() as stack:
            bench = scaling.Bench(own, host, variant, stack)
            for name in names:
                curves.append(curve := bench.measure(ROWS[name])[1])
                last = curve.sharded[-1]
                gain = last.rate / curve.sharded[0].rate
                rows.append([curve.workload + (", with a replica" if variant == "replica" else ""), number(last.rate),
                             f"**{gain:.2f}**" if gain < 1 else f"{gain:.2f}", f"{last.rate / curve.separate[-1].rate:.2f}",
                             "yes" if last.is_saturated else "no"])
    method = (f"One CPU per shard, pipelines of {own.depth}. As many separate one-shard servers show what the machine allows. The load uses the\n"
              "remaining CPUs if there are enough. A saturated server uses 90 % of its CPUs. Bold marks a loss against one shard.\n"
              "Copying a request to another core and its reply back is a large part of the cost of a cheap command.")
    head = [f"{own.shards[-1]} shards", "Requests/s", "Relative to one shard", "Relative to separate servers", "Saturated"]
    return Section(f"{method}\n\n{table(head, rows)}", charts={"scaling.svg": chart(curves, f"{len(host.cpus)} CPUs, pipelines of {own.depth}")})


def cost_of_shards(options: Namespace) -> Section:
    counts = [1, 2] if options.quick else [1 << bit for bit in range(max(16, len(os.sched_getaffinity(0))).bit_length())]
    costs = {workload.name: {shards: shard_cost.measure(options.slotwise, shards, workload, options.rounds, options.seconds / 2) for shards in counts}
             for workload in shard_cost.WORKLOADS}
    method = (f"The server's CPU per request under saturation: it is suspended while {shard_cost.CLIENTS} clients send, with `move-clients no`. With local\n"
              "keys, no request leaves its core. More shards than CPUs add context switches and hide contention, so this shows overhead, not scaling.\n"
              f"Each sample lasts {options.seconds / 2:g} s. Below saturation a request costs more, because fewer connections share a message between cores.")
    head = ["µs per request, by shard count", *map(str, counts), f"{counts[-1]}, local keys"]
    rows = [[name, *(number(spread) for _, spread in curve.values()), number(curve[counts[-1]][0])] for name, curve in costs.items()]
    return Section(f"{method}\n\n{table(head, rows)}", charts={"shard-cost.svg": cost_chart(costs)})


# The manual links to these headings.
SECTIONS: dict[str, tuple[str, Callable[[Namespace], Section]]] = {
    "throughput": ("Throughput", throughput),
    "writes": ("Writes with the AOF or a replica", durable_writes),
    "latency": ("Latency at a fixed rate", latency),
    "stalls": ("Stalls", long_commands),
    "memory": ("Memory", bytes_per_item),
    "persistence": ("Snapshots, restarts and full syncs", snapshots),
    "failover": ("Failover", failovers),
    "lossless": ("Lossless mode and WAIT", waiting),
    "scaling": ("Scaling", real_scaling),
    "cost": ("Many shards", cost_of_shards),
}
