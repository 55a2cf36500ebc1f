"""Clusters of each product: how long a failover takes, and what it costs to wait for a replica."""

import argparse
import os
import signal
import statistics
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import cluster_kit
import lossless_kit
import programs
import support

from bench.throughput.peers import WARM_UP_SECONDS
from bench.throughput.scaling import Setup, await_replica
from bench.throughput.scaling_load import Plan, connected_load
from bench.throughput.scaling_plan import Placement
from bench.throughput.scaling_rows import ROWS, Keyspace, prepare

PRODUCTS = (("s", lossless_kit.LOSSLESS), ("s", ()), ("r8", ()), ("v", ()))
FAILOVER_SECONDS_MAX = 30


def start(stack: ExitStack, servers: programs.Servers, primaries: int, *arguments: str) -> list[list[support.Server]]:
    """A cluster for each of PRODUCTS: its primaries, and then a replica of each. Forming one is mostly waiting, so they form concurrently."""
    def form(nodes: list[support.Server]) -> None:
        lossless_kit.join(nodes, primaries)
        cluster_kit.ready(nodes, primaries)
        support.wait_until(lambda: all(map(cluster_kit.is_ok, nodes)), 10, "cluster_state:ok")

    common = ("--cluster-enabled", "yes", "--repl-diskless-sync-delay", "0", *arguments)
    clusters = [[stack.enter_context(servers.of_kind(kind, *common, *own)) for _ in range(2 * primaries)] for kind, own in PRODUCTS]
    with ThreadPoolExecutor(len(clusters)) as pool:
        list(pool.map(form, clusters))
    lossless_kit.wait_until_in_sync(clusters[0])
    return clusters


def failover(nodes: list[support.Server], fault: signal.Signals) -> float:
    """The seconds from the fault of the first primary until its replica accepts a write."""
    key = cluster_kit.key_in(0)
    with nodes[0].client() as primary, nodes[len(nodes) // 2].client() as replica:
        assert primary.pipeline([("INCR", key), ("WAIT", 1, 0)]) == [1, 1]
        began = time.monotonic()
        nodes[0].process.send_signal(fault)
        while isinstance(reply := replica.call("INCR", key), support.ErrorReply):
            assert time.monotonic() - began < FAILOVER_SECONDS_MAX, reply
            time.sleep(0.005)
        assert reply == 2, "an acknowledged write"
        return time.monotonic() - began


def set_rates(cases: list[tuple[support.Server, bool]], clients: int, depth: int, options: argparse.Namespace) -> list[float]:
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
