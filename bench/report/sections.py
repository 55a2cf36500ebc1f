"""The report's measurements. Each function returns the raw samples of one section; page.py has the wording."""

import os
import signal
from argparse import Namespace
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial

import lossless_kit

from bench.common import paired
from bench.report import clusters, fixed_rate, persistence, products, shard_cost, stalls, workloads
from bench.report.products import AOF, KINDS, LARGE_DATA_FLAGS, SERVERS
from bench.report.samples import DRAGONFLY, REDIS, SLOTWISE, VALKEY, Rounds, Samples
from bench.server import memory
from bench.throughput import scaling
from bench.throughput.scaling_plan import read_host
from bench.throughput.scaling_rows import ROWS

CLUSTER_LOADS = {"one-client": (1, 1), "many-clients": (50, 1), "pipelined": (50, 16)}  # the clients, and the requests in a pipeline
SHAPES = {  # the titles in memory.SHAPES
    "strings": "Strings of 64 bytes", "strings-ttl": "The same with a TTL", "hashes": "Hashes of 5 fields", "set": "Members of one large set",
    "sorted-set": "Members of one large sorted set", "lists": "Elements of lists of 3",
}
NODE_TIMEOUT_MS = 2000
CHART_POINTS_MIN = 3  # a line through two points says no more than their ratio


def by_figure(figures: Sequence[str], samples: Mapping[str, Sequence[Sequence[float]]]) -> dict[str, Rounds]:
    """Regroups samples that are given by server, round and figure."""
    return {figure: {server: [values[index] for values in rounds] for server, rounds in samples.items()} for index, figure in enumerate(figures)}


def throughput(options: Namespace) -> Samples:
    samples = {name: workloads.measure(workload, options) for name, workload in workloads.IN_MEMORY.items()}
    return samples | {"slotwise-alone": {"rate": workloads.measure_absolute_rates(options)}}


def large_values(options: Namespace) -> Samples:
    return {name: workloads.measure(workload, options) for name, workload in workloads.LARGE_VALUES.items()}


def durable_writes(options: Namespace) -> Samples:
    return {name: workloads.measure(workload, options) for name, workload in workloads.DURABLE.items()}


def aof_cost(options: Namespace) -> Samples:
    return {name: workloads.measure_aof_cost(workload, options) for name, workload in workloads.AOF_COST.items()}


def job_queues(options: Namespace) -> Samples:
    return {name: {"cpu_us": workloads.cpu_per_job(library, options)} for name, library in workloads.installed_libraries().items()}


def latency(options: Namespace) -> Samples:
    def sample(case: tuple[str, str]) -> list[float]:
        mode, server = case
        return fixed_rate.measure(pairs[server], fixed_rate.REQUESTS_PER_SECOND, options.seconds, waits=mode == "wait")

    modes = ("plain", "wait")
    with ExitStack() as stack:
        pairs = products.start_pairs(stack, *AOF)
        cases = [(mode, server) for mode in modes for server in pairs]
        paired.alternate(cases, sample, 2)  # warm-up
        measured = dict(zip(cases, paired.alternate(cases, sample, options.rounds)))
    return {mode: by_figure(fixed_rate.FIGURES, {server: measured[mode, server] for server in pairs}) for mode in modes}


def servers_that_agree(servers: products.Servers, name: str, request: stalls.Request) -> list[str]:
    """The servers that do the same work for the request as Slotwise. Only Dragonfly may be missing among them."""
    outcomes = {server: stalls.outcome(process, request) for server, process in servers.items()}
    if any(outcomes[peer] != outcomes[SLOTWISE] for peer in (REDIS, VALKEY)):
        raise RuntimeError(f"the replies to {name} differ: {outcomes}")
    if outcomes.get(DRAGONFLY, outcomes[SLOTWISE]) != outcomes[SLOTWISE]:
        scaling.progress(f"    Dragonfly is not measured for {name}: its reply begins with {outcomes[DRAGONFLY]!r}, not {outcomes[SLOTWISE]!r}")
    return [server for server, outcome in outcomes.items() if outcome == outcomes[SLOTWISE]]


def long_commands(options: Namespace) -> Samples:
    requests = stalls.requests(options.elements)
    with ExitStack() as stack:
        servers = products.start(stack, products.create() | products.create_dragonfly(options, *LARGE_DATA_FLAGS))
        with ThreadPoolExecutor() as pool:
            list(pool.map(lambda server: stalls.fill(server, options.elements), servers.values()))
        measured: dict[str, dict[str, list[tuple[float, float]]]] = {
            name: {server: [] for server in servers_that_agree(servers, name, request)} for name, request in requests.items()
        }
        # Every round runs all the commands, because the page shows their times side by side.
        for _ in range(options.rounds):
            for name, by_server in measured.items():
                one_round = paired.alternate([servers[server] for server in by_server], partial(stalls.measure, request=requests[name]), 1)
                for rounds, new in zip(by_server.values(), one_round):
                    rounds.extend(new)
    return {name: by_figure(("wait_ms", "command_ms"), by_server) for name, by_server in measured.items()}


def bytes_per_item(options: Namespace) -> Samples:
    samples: Samples = {}
    for name, title in SHAPES.items():
        shape = next(shape for shape in memory.SHAPES if shape.title == title)._replace(items=options.elements)
        servers = products.create() | products.create_dragonfly(options, *LARGE_DATA_FLAGS)
        with ThreadPoolExecutor() as pool:
            sizes = list(pool.map(partial(memory.bytes_per_item, shape=shape), servers.values()))
        samples[name] = {"bytes": {server: [max(0, size)] for server, size in zip(servers, sizes)}}
    return samples


def snapshots(options: Namespace) -> Samples:
    keys = options.elements

    def sample(name: str) -> list[float]:
        return [*persistence.snapshot(saving[name], keys), persistence.full_sync(saving[name], SERVERS.of_kind(KINDS[name]), keys),
                persistence.restart(saving[name], keys), persistence.restart(logging[name], keys)]

    with ExitStack() as stack:
        saving = products.start(stack, products.create("--repl-diskless-sync-delay", "0"))
        logging = products.start(stack, products.create(*AOF))
        with ThreadPoolExecutor() as pool:
            list(pool.map(lambda server: persistence.fill(server, keys), [*saving.values(), *logging.values()]))
        measured = dict(zip(KINDS, paired.alternate(list(KINDS), sample, options.rounds)))
    figures = ("bgsave_s", "longest_write_ms", "extra_memory_percent", "full_sync_s", "snapshot_startup_s", "aof_startup_s")
    return {"strings": by_figure(figures, measured)}


def failovers(options: Namespace) -> Samples:
    def one_round(fault: signal.Signals) -> list[float]:
        with ExitStack() as stack, ThreadPoolExecutor(len(clusters.PRODUCTS)) as pool:
            started = clusters.start(stack, SERVERS, 3, "--cluster-node-timeout", str(NODE_TIMEOUT_MS))
            return list(pool.map(lambda nodes: clusters.failover(nodes, fault), started))

    faults = {"killed": signal.SIGKILL, "paused": signal.SIGSTOP}
    rounds = min(options.rounds, paired.ROUNDS_FOR_CONFIDENCE)  # each round needs new clusters
    samples: Samples = {}
    for name, measured in zip(faults, paired.alternate(list(faults.values()), one_round, rounds)):
        lossless, *ordinary = map(list, zip(*measured))
        seconds = dict(zip(KINDS, ordinary))
        samples[name] = {"seconds": seconds}
        samples[f"{name}-lossless"] = {"seconds": seconds | {SLOTWISE: lossless}}
    return samples


def waiting(options: Namespace) -> Samples:
    samples: Samples = {}
    with ExitStack() as stack:
        lossless, *ordinary = clusters.start(stack, SERVERS, 1)
        cases = {(mode, server): (nodes, mode == "wait") for mode in ("plain", "wait") for server, nodes in zip(KINDS, ordinary)}
        cases["lossless", SLOTWISE] = (lossless, False)
        for load, (clients, depth) in CLUSTER_LOADS.items():
            setups = dict(zip(cases, clusters.writes(list(cases.values()), clients, depth, options)))
            if len(lossless_kit.in_sync(lossless[0])) != 2:
                raise RuntimeError("The replica left the in-sync set, so writes did not wait for it. Use an idle machine.")
            plain, wait = ({server: setups[mode, server] for server in KINDS} for mode in ("plain", "wait"))
            samples[f"{load}-plain"] = workloads.figures_of(plain)
            samples[f"{load}-wait"] = workloads.figures_of(wait)
            samples[f"{load}-lossless"] = workloads.figures_of(wait | {SLOTWISE: setups["lossless", SLOTWISE]})
    return samples


def real_scaling(options: Namespace) -> Samples:
    """In place of a server's name, these samples have the number of shards, or the number of separate one-shard servers."""
    host = read_host()
    settings = {"shards": host.default_shard_counts(), "clients": None, "load_processes": None, "depth": workloads.SATURATING_DEPTH}
    samples: Samples = {}
    for variant, names in (("default", ("get", "set", "mset", "eval")), ("replica", ("set",))):
        with ExitStack() as stack:
            bench = scaling.Bench(Namespace(**vars(options) | settings), host, variant, stack)
            for name in names:
                result = bench.measure(ROWS[name])
                figures = samples[name if variant == "default" else f"{name}-{variant}"] = {}
                figures["full_syncs"] = {SLOTWISE: [result.full_syncs]}
                for layout, setups in (("sharded", result.sharded), ("separate", result.separate)):
                    figures[f"{layout}_rate"] = {str(count): setup.rates for count, setup in setups.items()}
                    figures[f"{layout}_cpus_used"] = {str(count): setup.cpus_used for count, setup in setups.items()}
    return samples


def cost_of_shards(options: Namespace) -> Samples:
    """In place of a server's name, these samples have the number of shards."""
    counts = [1 << bit for bit in range(CHART_POINTS_MIN if options.quick else max(16, len(os.sched_getaffinity(0))).bit_length())]
    samples: Samples = {}
    for workload in shard_cost.WORKLOADS:
        measured = shard_cost.measure(counts, workload, options)
        samples[workload.name] = {"local_keys_cpu_us": {str(shards): local for shards, (local, _) in measured.items()},
                                  "any_keys_cpu_us": {str(shards): spread for shards, (_, spread) in measured.items()}}
    return samples


SECTIONS: dict[str, Callable[[Namespace], Samples]] = {
    "throughput": throughput,
    "values": large_values,
    "writes": durable_writes,
    "aof": aof_cost,
    "queues": job_queues,
    "latency": latency,
    "stalls": long_commands,
    "memory": bytes_per_item,
    "persistence": snapshots,
    "failover": failovers,
    "lossless": waiting,
    "scaling": real_scaling,
    "cost": cost_of_shards,
}
