"""The report's measurements. Each returns its figures together with their method, and uses the code of the benchmark for that subject."""

import os
import signal
import statistics
from argparse import Namespace
from collections.abc import Callable, Sequence
from contextlib import ExitStack

import lossless_kit
import programs
import support

from bench.cluster import failover, lossless
from bench.report.page import Row, Section, cost_chart, number, table
from bench.server import fixed_rate, memory, shard_cost, stalls
from bench.throughput import peers, scaling
from bench.throughput.scaling_chart import chart
from bench.throughput.scaling_plan import read_host
from bench.throughput.scaling_rows import ROWS, Keyspace, prepare

KINDS = ("s", "r8", "v")  # in the order of the columns
SERVERS = programs.Servers(shards=0)  # the default shard count
FIXED_RATE = 3000
SHAPES = ("Strings of 64 bytes", "The same with a TTL", "Hashes of 5 fields", "Members of one large set", "Members of one large sorted set")


def start(stack: ExitStack, *arguments: str) -> list[support.Server]:
    return [stack.enter_context(SERVERS.of_kind(kind, *arguments)) for kind in KINDS]


def start_pairs(stack: ExitStack, *arguments: str) -> list[tuple[support.Server, support.Server]]:
    """A primary and its replica for each product."""
    pairs = []
    for kind, primary in zip(KINDS, start(stack, *arguments, "--repl-diskless-sync-delay", "0")):
        pairs.append((primary, stack.enter_context(SERVERS.of_kind(kind, *arguments, "--replicaof", "127.0.0.1", str(primary.port)))))
        scaling.await_replica(primary)
    return pairs


def medians(rounds: Sequence[Sequence[Sequence[float]]]) -> list[list[float]]:
    """Turns results by round, product and figure into medians by figure and product."""
    by_product = [[statistics.median(figure) for figure in zip(*product)] for product in zip(*rounds)]
    return [list(figure) for figure in zip(*by_product)]


def throughput(options: Namespace) -> Section:
    rows = []
    for title, products in peers.measure(Namespace(**vars(options), rows=peers.DEFAULT_ROWS.split(","))).items():
        rates, p99 = map(list, zip(*products.values()))
        is_headline = title in ("GET, no pipeline", "GET, pipeline 16")
        rows += [Row(f"{title}, requests/s", rates, True, is_headline), Row("p99 of those, ms", p99, False, is_headline)]
    return Section(f"{options.clients} clients, {options.keys:,} keys. Each peer runs with one I/O thread and with one per CPU, and its faster result counts.\n"
                   "p99 is the round trip of a whole pipeline. Without deep pipelines, the load generator can be the limit.", rows)


def durable_writes(options: Namespace) -> Section:
    rows = []
    for policy, depth in (("everysec", 16), ("always", 1)):
        with ExitStack() as stack:
            servers = start(stack, "--appendonly", "yes", "--appendfsync", policy, "--auto-aof-rewrite-percentage", "0")
            pipelines = prepare(ROWS["set"], Keyspace(options.keys, zipf=False, tagged=False), depth, options.clients, 0)
            rates = [statistics.median(setup.rates) for setup in peers.alternate(servers, pipelines, options)]
        rows.append(Row(f"SET/s with the AOF (`{policy}`), pipeline {depth}", rates, True, policy == "everysec"))
    with ExitStack() as stack:
        rates = lossless.measure([(primary, False) for primary, _ in start_pairs(stack)], options.clients, 16, options)
    rows.append(Row("SET/s with a replica, pipeline 16", rates, True, True))
    return Section(f"{options.clients} clients. Automatic AOF rewrites are off. The replica is the same product, on the same CPUs.", rows)


def latency(options: Namespace) -> Section:
    rows = []
    with ExitStack() as stack:
        pairs = start_pairs(stack, "--appendonly", "yes")
        for waits in (False, True):
            figures = medians([[fixed_rate.measure(pair, FIXED_RATE, options.seconds, waits) for pair in pairs] for _ in range(options.rounds)])
            rows += [Row(f"{'With WAIT: ' if waits else ''}{title}, µs", values) for title, values in zip(fixed_rate.ROWS, figures)]
    return Section(f"{FIXED_RATE:,} unpipelined SETs per second over 50 connections, to a primary with a replica. Both have the AOF. With WAIT,\n"
                   "`WAIT 1 0` follows each SET. CPU is the user and system time per request.", rows)


def long_commands(options: Namespace) -> Section:
    rows = []
    with ExitStack() as stack:
        servers = start(stack)
        for server in servers:
            stalls.fill(server, options.elements)
        for command in stalls.COMMANDS[:6]:
            waits, times = medians([[stalls.measure(server, command) for server in servers] for _ in range(options.rounds)])
            name = command.split()[0]
            rows += [Row(f"Longest wait for other keys during a large {name}, ms", waits, False, name == "HGETALL"), Row(f"{name} itself, ms", times)]
    return Section(f"One command runs on {options.elements:,} elements, while four connections read other keys.", rows)


def bytes_per_item(options: Namespace) -> Section:
    rows = []
    for shape in (shape._replace(items=options.elements) for shape in memory.SHAPES if shape.title in SHAPES):
        has_ttl = "TTL" in shape.title
        title = "Strings of 64 bytes with a TTL" if has_ttl else shape.title
        rows.append(Row(f"{title}, bytes each", [memory.bytes_per_item(SERVERS.of_kind(kind), shape) for kind in KINDS], False, has_ttl))
    return Section(f"The growth of a fresh server's resident set, divided by {options.elements:,} items, measured once. Names have 13 to 17 bytes.", rows)


def failovers(options: Namespace) -> Section:
    rows = []
    cases = [("s", lossless_kit.LOSSLESS), *((kind, ()) for kind in KINDS)]
    for name, fault in (("killed", signal.SIGKILL), ("paused", signal.SIGSTOP)):
        [[safe, usual, *others]] = medians([[[failover.cluster_failover(*case, fault, SERVERS)] for case in cases] for _ in range(options.rounds)])
        rows += [Row(f"Failover of a {name} primary at a node timeout of 2 s, s", [usual, *others], False, name == "killed"),
                 Row("The same with Slotwise in lossless mode, s", [safe, *others], False, name == "killed")]
    return Section("The time from the fault of a primary in a six-node cluster until its replica accepts a write. Lossless mode has its own timeout.", rows)


def waiting(options: Namespace) -> Section:
    rows = []
    with ExitStack() as stack:
        primaries = [lossless.start_group(stack, kind, shards=0) for kind in KINDS]
        safe = lossless.start_group(stack, "s", lossless_kit.LOSSLESS, shards=0)
        cases = [*((primary, waits) for waits in (False, True) for primary in primaries), (safe, False)]
        for load, (clients, depth) in lossless.LOADS.items():
            rates = lossless.measure(cases, clients, depth, options)
            if len(lossless_kit.in_sync(safe)) != 2:
                raise SystemExit("The replica left the in-sync set, so writes did not wait for it. Use an idle machine.")
            rows += [Row(f"SET/s, {load}: asynchronous replica", rates[:3], True, clients == 1), Row("The same with WAIT", rates[3:6], True),
                     Row("The same in lossless mode, peers with WAIT", [rates[6], *rates[4:6]], True, clients == 1)]
    return Section("A cluster of one primary and one replica. `WAIT 1 0` follows each pipeline. A real network adds its round trip.", rows)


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
              "remaining CPUs if there are enough. A saturated server uses 90 % of its CPUs. Bold marks a loss against one shard.")
    head = [f"{own.shards[-1]} shards", "Requests/s", "Relative to one shard", "Relative to separate servers", "Saturated"]
    return Section(f"{method}\n\n{table(head, rows)}", charts={"scaling.svg": chart(curves, f"{len(host.cpus)} CPUs, pipelines of {own.depth}")})


def cost_of_shards(options: Namespace) -> Section:
    counts = [1, 2] if options.quick else [1 << bit for bit in range(max(16, len(os.sched_getaffinity(0))).bit_length())]
    costs = {workload.name: {shards: shard_cost.measure(options.slotwise, shards, workload, options.rounds, options.seconds) for shards in counts}
             for workload in shard_cost.WORKLOADS}
    method = (f"The server's CPU per request under saturation: it is suspended while {shard_cost.CLIENTS} clients send, with `move-clients no`. With local\n"
              "keys, no request leaves its core. More shards than CPUs add context switches and hide contention, so this shows overhead, not scaling.")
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
    "failover": ("Failover", failovers),
    "lossless": ("Lossless mode and WAIT", waiting),
    "scaling": ("Scaling", real_scaling),
    "cost": ("Many shards", cost_of_shards),
}
