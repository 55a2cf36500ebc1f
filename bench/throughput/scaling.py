"""How does throughput scale with the number of shards?

For each shard count N, one server with N shards on N CPUs is compared with one shard on one CPU, and with N separate one-shard
servers on the same N CPUs. The separate servers share nothing (each has the whole dataset and 1/N of the clients), so they show
what the machine allows. The setups alternate in random order; rates and ratios are medians of the rounds. Latencies are round
trips of a whole pipeline, pooled over the rounds. A transaction counts as one request.

Servers get one CPU of each physical core first, one NUMA node after the other. The load runs on the cores that they leave free,
and shares their CPUs only if too few are left. A server is saturated if it uses 90 % of its CPUs. While neither it nor the load is
that busy, its clients are doubled, twice at most. If it stays partly idle, it waits for itself or for other programs on the host.
A rate is marked with * if a load process was over 90 % busy. Replicas have as many shards as their primaries and run on the
CPUs beyond the largest shard count, or on all CPUs if there are none.

All rows and variants take about 25 minutes on two CPUs; --rows and --variants select fewer. Markdown goes to standard output,
progress to standard error, and an SVG chart to --chart. $SLOTWISE_OPTIONS is passed to every server.
"""

import argparse
import math
import os
import statistics
import sys
import time
from collections.abc import Callable, Collection
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass, field
from pathlib import Path

import support

from bench.common import paired
from bench.common.measure import BUSY_SHARE_MAX, server_cpu_ns
from bench.throughput.scaling_chart import Curve, Point, chart
from bench.throughput.scaling_load import Load, Plan, connected_load
from bench.throughput.scaling_plan import IDLE, SATURATED, Host, Placement, default_clients, read_host
from bench.throughput.scaling_rows import KEYS_PER_COLLECTION, ROWS, SCRIPT_ROW, Keyspace, Pipelines, Row, calibrate, checked_call, encode, populate, prepare

CLIENT_FACTORS = (1, 2, 4)  # multiples of the default number of clients, tried until the server is saturated
PLACEMENT_SECONDS = 2.0  # Slotwise samples its load every 0.5 s, and needs several samples to settle which cores serve the clients
LOGIN = ("bench", "bench-password")
ACL_RULES = ("on", f">{LOGIN[1]}", "~bench:*", "+@read", "+@write", "+@transaction", "+@scripting", "-@dangerous")

VARIANTS: dict[str, tuple[str, list[str]]] = {  # title, server arguments
    "default": ("Default settings", []),
    # An automatic rewrite would run into the next setup's measurement, so the AOF is rewritten between rows instead.
    "aof": ("AOF, `appendfsync everysec`", ["--appendonly", "yes", "--appendfsync", "everysec", "--auto-aof-rewrite-percentage", "0"]),
    "replica": ("With a replica", ["--repl-diskless-sync-delay", "0"]),
    "acl": ("ACL user with a key pattern and command categories", []),
    "cluster": ("Cluster mode, one node, hash tags", ["--cluster-enabled", "yes"]),
    "zipf": ("Zipf keys", []),
    "script": ("Unpipelined script", []),
}


@dataclass
class Setup:
    """The servers that are measured together, and one row's results for them: an entry per round."""

    servers: list[support.Server]
    load: Load
    placement: Placement
    clients: int
    replicas: list[support.Server] = field(default_factory=list)  # whose CPU time counts too
    rates: list[float] = field(default_factory=list)
    cpu_us: list[float] = field(default_factory=list)  # per request
    p99_ms: list[float] = field(default_factory=list)
    cpus_used: list[float] = field(default_factory=list)
    load_busy: list[float] = field(default_factory=list)
    round_trips: list[float] = field(default_factory=list)  # of all rounds

    def cpu_seconds(self) -> float:
        return sum(server_cpu_ns(server.pid)[0] for server in self.servers + self.replicas) / 1e9

    def await_replicas(self) -> None:
        if self.replicas:
            for server in self.servers:
                await_replica(server)

    def measure(self, seconds: float, requests_per_pipeline: int) -> None:
        cpu_before = self.cpu_seconds()
        runs = self.load.run(seconds)
        self.await_replicas()
        cpu = self.cpu_seconds() - cpu_before
        elapsed = max(run.ended for run in runs) - min(run.began for run in runs)
        round_trips = [round_trip for run in runs for round_trip in run.round_trips]
        requests = len(round_trips) * requests_per_pipeline
        self.rates.append(requests / elapsed)
        self.cpu_us.append(cpu / requests * 1e6)
        self.p99_ms.append(percentile_ms(round_trips, 0.99))
        self.cpus_used.append(cpu / elapsed)
        self.load_busy.append(max(run.cpu_seconds for run in runs) / elapsed)
        self.round_trips += round_trips

    def saturation(self) -> str:
        return self.placement.saturation(statistics.median(self.cpus_used), statistics.median(self.load_busy))

    def point(self) -> Point:
        return Point(len(self.placement.server_cpus), statistics.median(self.rates), self.saturation() == SATURATED)

    def rate_text(self) -> str:
        return f"{statistics.median(self.rates):,.0f}" + ("*" if statistics.median(self.load_busy) > BUSY_SHARE_MAX else "")

    def ratio_to(self, other: "Setup") -> float:
        return paired.ratio(self.rates, other.rates).median


@dataclass
class Result:
    """Of one row. The dictionaries are by shard count, and begin with the same setup of one shard."""

    title: str
    variant: str
    sharded: dict[int, Setup]
    separate: dict[int, Setup]
    full_syncs: int  # a replica that falls too far behind needs one, which disturbs the measurement

    def curve(self) -> Curve:
        ours, theirs = ([setup.point() for setup in group.values()] for group in (self.sharded, self.separate))
        return Curve(self.title, VARIANTS[self.variant][0], ours, theirs)

    def table_lines(self) -> list[str]:
        return [table_line(self.title, count, setup, self.sharded[1], self.separate[count] if count > 1 else None) for count, setup in self.sharded.items()]


def percentile_ms(seconds: list[float], share: float) -> float:
    return sorted(seconds)[math.ceil(share * len(seconds)) - 1] * 1e3


def warm_up_seconds(sample_seconds: float) -> float:
    """Shorter for samples so short that they only check that a benchmark runs."""
    return min(PLACEMENT_SECONDS, 6 * sample_seconds)


def progress(text: str) -> None:
    print(text, file=sys.stderr, flush=True)


def info(server: support.Server, section: str) -> dict[str, str]:
    with server.client() as client:
        lines = client.must("INFO", section).decode().splitlines()
    return dict(line.split(":", 1) for line in lines if ":" in line)


def await_replica(server: support.Server) -> None:
    """Waits until the replica has caught up, so that it takes no CPU from the next measurement."""
    with server.client() as client:
        client.must("SET", "bench:marker", "1")  # WAIT covers only the writes up to this connection's last one
        support.wait_until(lambda: client.must("WAIT", 1, 1000) == 1, 10, "the replica to catch up")


def rewrite_aof(server: support.Server) -> None:
    """Keeps the AOF from growing over the whole run."""
    with server.client() as client:
        client.must("BGREWRITEAOF")
    flags = ("aof_rewrite_in_progress", "aof_rewrite_scheduled")
    support.wait_until(lambda: all(info(server, "persistence")[flag] == "0" for flag in flags), 10, "the AOF rewrite")


class Bench:
    """The servers of one variant, and the measurement of rows on them."""

    def __init__(self, options: argparse.Namespace, host: Host, variant: str, stack: ExitStack) -> None:
        self.options, self.variant, self.stack = options, variant, stack
        self.host, self.cpus = host, host.cpus
        self.keyspace = Keyspace(options.keys, zipf=variant == "zipf", tagged=variant == "cluster")
        self.singles = [self.start(1, [cpu]) for cpu in self.cpus[:options.shards[-1]]]
        self.sharded = {count: self.start(count, self.cpus[:count]) for count in options.shards[1:]}
        self.servers = [*self.singles, *self.sharded.values()]
        with ThreadPoolExecutor(len(self.cpus)) as pool:
            list(pool.map(self.fill, self.servers))
        self.script_loops, self.script_us = 0, 0.0
        if variant == "script":
            with self.singles[0].client() as client:
                self.script_loops, self.script_us = calibrate(client, self.keyspace)

    def start(self, shards: int, cpus: list[int]) -> support.Server:
        server: support.Server = self.stack.enter_context(support.slotwise(self.options.slotwise, shards, VARIANTS[self.variant][1], cpus))
        with server.client() as client:
            if self.variant == "cluster":
                client.must("CLUSTER", "ADDSLOTSRANGE", 0, 16383)
            elif self.variant == "acl":
                client.must("ACL", "SETUSER", LOGIN[0], *ACL_RULES)
        if self.variant == "replica":
            replica_cpus = self.cpus[self.options.shards[-1]:] or self.cpus
            arguments = ["--replicaof", "127.0.0.1", str(server.port)]
            self.stack.enter_context(support.slotwise(self.options.slotwise, shards, arguments, replica_cpus, "replica"))
        return server

    def fill(self, server: support.Server) -> None:
        with server.client() as client:
            if self.variant == "cluster":
                support.wait_until(lambda: b"cluster_state:ok" in client.must("CLUSTER", "INFO"), 10, "cluster_state:ok")
            populate(client, self.keyspace, self.client_counts(self.options.shards[-1])[-1])
        if self.variant == "replica":
            await_replica(server)

    def plan(self, pipelines: Pipelines) -> Plan:
        """Checks the first replies of every server, and takes the reply length from them."""
        lengths: set[int] = set()
        for server in self.servers:
            with server.client() as client:
                if self.variant == "acl":
                    client.must("AUTH", *LOGIN)
                lengths.update(checked_call(client, sample) for sample in pipelines.samples)
        if len(lengths) != 1:
            raise RuntimeError(f"replies differ in length: {sorted(lengths)}")
        return Plan(pipelines.prepared, lengths.pop() * pipelines.sequences, encode([("AUTH", *LOGIN)]) if self.variant == "acl" else b"")

    def client_counts(self, shards: int) -> list[int]:
        return [self.options.clients] if self.options.clients else [factor * default_clients(shards) for factor in CLIENT_FACTORS]

    def connect(self, stack: ExitStack, plan: Plan, servers: list[support.Server], cpu_count: int) -> Setup:
        """Connects enough clients to saturate the servers, and warms them up."""
        placement, ports = self.host.place(cpu_count), [server.port for server in servers]
        attempt = stack.enter_context(ExitStack())
        for clients in self.client_counts(cpu_count):
            attempt.close()
            processes = min(self.options.load_processes or placement.load_processes, clients)
            load = attempt.enter_context(connected_load(plan, ports, clients, processes, placement.load_cpus))
            warm_up = Setup(servers, load, placement, clients)
            warm_up.measure(self.options.seconds / 2, 1)
            self.settle(warm_up)
            if warm_up.saturation() != IDLE:
                break
        if len(servers) < cpu_count:  # several shards
            load.run(warm_up_seconds(self.options.seconds))
            self.settle(warm_up)
        return Setup(servers, load, placement, clients)

    def settle(self, setup: Setup) -> None:
        if self.variant == "replica":
            for server in setup.servers:
                await_replica(server)

    def counter(self, name: str) -> int:
        return sum(int(info(server, "stats")[name]) for server in self.servers)

    def measure(self, row: Row) -> Result:
        options = self.options
        pipelines = prepare(row, self.keyspace, 1 if row is SCRIPT_ROW else options.depth, self.client_counts(options.shards[-1])[0], self.script_loops)
        plan = self.plan(pipelines)
        errors, full_syncs = self.counter("total_error_replies"), self.counter("sync_full")

        def sample(setup: Setup) -> None:
            setup.measure(options.seconds, pipelines.sequences * row.requests)
            self.settle(setup)

        with ExitStack() as stack:
            one = self.connect(stack, plan, self.singles[:1], 1)
            sharded = {count: self.connect(stack, plan, [server], count) for count, server in self.sharded.items()}
            separate = {count: self.connect(stack, plan, self.singles[:count], count) for count in self.sharded}
            paired.alternate([one, *sharded.values(), *separate.values()], sample, options.rounds)
        if self.counter("total_error_replies") != errors:
            raise RuntimeError(f"a server replied with errors during {row.title}")
        new_full_syncs = self.counter("sync_full") - full_syncs
        title = row.title + (" (disturbed by a full sync)" if new_full_syncs else "")
        if self.variant == "aof":
            for server in self.servers:
                rewrite_aof(server)
        return Result(title, self.variant, {1: one, **sharded}, {1: one, **separate}, new_full_syncs)


TABLE_HEAD = """\
| Row | Shards | Requests/s | p50 ms | p99 ms | Server CPUs | Ratio to one shard | Separate servers, requests/s | Ratio to separate servers \
| Clients | Saturated |
|---|--:|--:|--:|--:|--:|--:|--:|--:|--:|---|"""


def table_line(title: str, shards: int, setup: Setup, one: Setup, separate: Setup | None) -> str:
    figures = (percentile_ms(setup.round_trips, 0.5), percentile_ms(setup.round_trips, 0.99), statistics.median(setup.cpus_used), setup.ratio_to(one))
    limit = (separate.rate_text(), f"{setup.ratio_to(separate):.2f}") if separate else ("-", "-")
    cells = (title, str(shards), setup.rate_text(), *(f"{figure:.2f}" for figure in figures), *limit, str(setup.clients), setup.saturation())
    return "| " + " | ".join(cells) + " |"


def positive(text: str) -> int:
    if int(text) < 1:
        raise argparse.ArgumentTypeError("must be at least 1")
    return int(text)


def shard_counts(text: str) -> list[int]:
    return sorted({1, *map(positive, text.split(","))})


def names_from(known: Collection[str]) -> Callable[[str], list[str]]:
    def names(text: str) -> list[str]:
        chosen = list(dict.fromkeys(text.split(",")))
        if unknown := [name for name in chosen if name not in known]:
            raise argparse.ArgumentTypeError(f"unknown name {unknown[0]!r}; choose from {', '.join(known)}")
        return chosen

    return names


def parse_options(host: Host) -> argparse.Namespace:
    cpu_count = len(host.cpus)
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add = parser.add_argument
    add("--slotwise", metavar="PATH", default=support.default_slotwise(),
        help="server binary (default: $SLOTWISE, else the release build)")
    add("--shards", type=shard_counts, default=host.default_shard_counts(),
        help="comma-separated counts; 1 is always measured (default: 1, 2, 4, ... up to two thirds of the physical cores, "
             "or to all CPUs with fewer than 8 cores)")
    add("--rows", type=names_from(ROWS), default=list(ROWS), help=f"any of {','.join(ROWS)} (default: all)")
    add("--variants", type=names_from(VARIANTS), default=list(VARIANTS),
        help=f"any of {','.join(VARIANTS)} (default: all); script has its own row and ignores --rows and --depth")
    add("--clients", type=positive, help="connections in each setup (default: 8 per shard and at least 16, or more to saturate the server)")
    add("--depth", type=positive, default=200, help="requests per pipeline, rounded to whole sequences in list and mixed (default: %(default)s)")
    add("--seconds", type=float, default=1, help="duration of one measurement (default: %(default)s)")
    add("--rounds", type=positive, default=3, help="measurements of each setup (default: %(default)s)")
    add("--keys", type=positive, default=100_000, help="string keys in each server (default: %(default)s)")
    add("--load-processes", type=positive, help="default: chosen from the shard count and the spare CPUs")
    add("--chart", metavar="PATH", type=Path, default=support.ROOT / "target" / "scaling.svg", help="SVG file (default: target/scaling.svg)")
    options = parser.parse_args()
    if options.shards[-1] > cpu_count:
        parser.error(f"--shards {options.shards[-1]} exceeds the {cpu_count} available CPUs")
    if options.clients and options.clients < options.shards[-1]:
        parser.error("--clients must be at least the largest shard count")
    if options.keys < KEYS_PER_COLLECTION:
        parser.error(f"--keys must be at least {KEYS_PER_COLLECTION}")
    if not 0 < options.seconds <= 600:
        parser.error("--seconds must be above 0 and at most 600")
    if not os.access(options.slotwise, os.X_OK):
        parser.error(f"{options.slotwise} is not an executable: run `cargo build --release`, or pass --slotwise")
    try:
        options.chart.parent.mkdir(parents=True, exist_ok=True)
        options.chart.open("a").close()
    except OSError as error:
        parser.error(f"cannot write --chart: {error}")
    return options


def main() -> None:
    host = read_host()
    options = parse_options(host)
    support.raise_file_limit()
    rows = {variant: [SCRIPT_ROW] if variant == "script" else [ROWS[name] for name in options.rows] for variant in options.variants}
    began, done, total = time.monotonic(), 0, sum(map(len, rows.values()))
    conditions = (f"{len(host.cpus)} CPUs (physical cores: {len(host.cores)}), pipeline depth {options.depth}, {options.keys:,} keys, "
                  f"median of {options.rounds} x {options.seconds:g} s")
    print(f"{conditions}. A rate with * may be limited by the load generator.", flush=True)
    curves: list[Curve] = []
    for variant in options.variants:
        progress(f"starting the servers for {variant}")
        lines = []
        with ExitStack() as stack:
            bench = Bench(options, host, variant, stack)
            for row in rows[variant]:
                done += 1
                progress(f"[{done}/{total}, {time.monotonic() - began:.0f} s] {variant}: {row.title}")
                result = bench.measure(row)
                lines += result.table_lines()
                curves.append(result.curve())
                options.chart.write_text(chart(curves, conditions))  # an interrupted run keeps its finished rows
        note = f", calibrated to {bench.script_us:.0f} us" if variant == "script" else ""
        print(f"\n### {VARIANTS[variant][0]}{note}\n", TABLE_HEAD, *lines, sep="\n", flush=True)
    points = [point for curve in curves for point in curve.sharded]
    if unsaturated := sum(not point.is_saturated for point in points):
        print(f"\nThe server was not saturated in {unsaturated} of {len(points)} measurements. The last column says why.", flush=True)
    progress(f"finished in {time.monotonic() - began:.0f} s; the chart is in {options.chart}")


if __name__ == "__main__":
    try:
        main()
    except KeyboardInterrupt:
        sys.exit(130)
