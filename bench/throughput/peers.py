"""Measures Slotwise, Redis and Valkey in paired samples on the same CPUs, which the load shares with them."""

import argparse
import os
from contextlib import ExitStack

import programs
import support

from bench.common import paired
from bench.throughput.scaling import Setup, warm_up_seconds
from bench.throughput.scaling_load import Plan, connected_load
from bench.throughput.scaling_plan import Placement
from bench.throughput.scaling_rows import Pipelines, checked_call

CPUS_PER_LOAD_PROCESS = 4
PEERS = {"Redis 8.8": "r8", "Valkey 9.1": "v"}

Target = tuple[list[support.Server], Plan]  # a primary and perhaps its replica, and what to send to it


def peer_servers(arguments: list[str]) -> list[support.Server]:
    """Each peer with one thread and with an I/O thread per CPU, not yet started."""
    threads = sorted({1, len(os.sched_getaffinity(0))})
    return [support.redis(programs.peer(kind), [*arguments, "--io-threads", str(count)], name=name) for name, kind in PEERS.items() for count in threads]


def plan_for(server: support.Server, pipelines: Pipelines) -> Plan:
    with server.client() as client:
        return Plan(pipelines.prepared, checked_call(client, pipelines.samples[0]) * pipelines.sequences, b"")


def connect(stack: ExitStack, target: Target, clients: int, options: argparse.Namespace) -> Setup:
    """Connects the clients and warms the server up."""
    (primary, *replicas), plan = target
    cpus = sorted(os.sched_getaffinity(0))
    placement = Placement(cpus, cpus, min(clients, -(-len(cpus) // CPUS_PER_LOAD_PROCESS)))
    load = stack.enter_context(connected_load(plan, [primary.port], clients, placement.load_processes, cpus))
    setup = Setup([primary], load, placement, clients, replicas)
    load.run(warm_up_seconds(options.seconds) if primary.name == "slotwise" else options.seconds)  # only Slotwise moves clients by load
    setup.await_replicas()
    return setup


def compare(targets: list[Target], clients: int, depth: int, options: argparse.Namespace) -> list[Setup]:
    """The results of each target. A pipeline counts as `depth` requests."""
    with ExitStack() as stack:
        setups = [connect(stack, target, clients, options) for target in targets]
        paired.alternate(setups, lambda setup: setup.measure(options.seconds, depth), options.rounds)
    return setups
