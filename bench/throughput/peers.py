"""Measures Slotwise, Redis and Valkey in turn on the same CPUs, which the load shares with them."""

import argparse
import os
import statistics
from contextlib import ExitStack

import programs
import support

from bench.throughput.scaling import Setup
from bench.throughput.scaling_load import Plan, connected_load
from bench.throughput.scaling_plan import Placement
from bench.throughput.scaling_rows import ROWS, Keyspace, Pipelines, checked_call, populate, prepare

CPUS_PER_LOAD_PROCESS = 4
WARM_UP_SECONDS = 0.15
PEERS = {"Redis 8.8": "r8", "Valkey 9.1": "v"}
WORKLOADS = (("get", 1), ("get", 16), ("set", 16), ("get", 200), ("mset", 16), ("eval", 16))  # row and pipeline depth

Results = dict[str, dict[str, tuple[float, float]]]  # workload, product: requests per second and p99 in milliseconds


def peer_servers(arguments: list[str]) -> list[support.Server]:
    """Each peer with one thread and with an I/O thread per CPU, not yet started."""
    threads = sorted({1, len(os.sched_getaffinity(0))})
    return [support.redis(programs.peer(kind), [*arguments, "--io-threads", str(count)], name=name) for name, kind in PEERS.items() for count in threads]


def alternate(servers: list[support.Server], pipelines: Pipelines, options: argparse.Namespace) -> list[Setup]:
    """Measures the servers in turn, with the load on the same CPUs. The rates are command sequences per second."""
    cpus = sorted(os.sched_getaffinity(0))
    with servers[0].client() as client:
        plan = Plan(pipelines.prepared, checked_call(client, pipelines.samples[0]) * pipelines.sequences, b"")
    with ExitStack() as loads:
        processes = -(-len(cpus) // CPUS_PER_LOAD_PROCESS)
        setups = []
        for server in servers:
            load = loads.enter_context(connected_load(plan, [server.port], options.clients, processes, cpus))
            load.run(min(WARM_UP_SECONDS, options.seconds))
            setups.append(Setup([server], load, Placement(cpus, cpus, processes), options.clients))
        for _ in range(options.rounds):
            for setup in setups:
                setup.measure(options.seconds, pipelines.sequences)
    return setups


def measure(options: argparse.Namespace) -> Results:
    keyspace = Keyspace(options.keys, zipf=False, tagged=False)
    servers = [support.slotwise(options.slotwise, None, name="Slotwise"), *peer_servers([])]
    results: Results = {}
    with ExitStack() as running:
        for server in servers:
            with running.enter_context(server).client() as client:
                populate(client, keyspace, options.clients)
        for name, depth in WORKLOADS:
            title = f"{ROWS[name].title}, " + (f"pipeline {depth}" if depth > 1 else "no pipeline")
            setups = alternate(servers, prepare(ROWS[name], keyspace, depth, options.clients, 0), options)
            best = results[title] = {}
            for server, setup in zip(servers, setups):
                best[server.name] = max(best.get(server.name, (0.0, 0.0)), (statistics.median(setup.rates), setup.percentile_ms(0.99)))
    return results
