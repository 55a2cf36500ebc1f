"""Clusters of each product: how long a failover takes, and what it costs to wait for a replica."""

import argparse
import signal
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import cluster_kit
import lossless_kit
import programs
import support

from bench.throughput import peers
from bench.throughput.scaling import Setup
from bench.throughput.scaling_load import Plan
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


def writes(cases: list[tuple[list[support.Server], bool]], clients: int, depth: int, options: argparse.Namespace) -> list[Setup]:
    """The results of SET for each primary with its replica, with or without WAIT."""
    pipelines = prepare(ROWS["set"], Keyspace(options.keys, zipf=False, tagged=False), depth, clients, 0).prepared
    plain = Plan(pipelines, depth * len(b"+OK\r\n"), b"")
    waiting = Plan([pipeline + support.encode("WAIT", 1, 0) for pipeline in pipelines], plain.reply_bytes + len(b":1\r\n"), b"")
    return peers.compare([(nodes, waiting if waits else plain) for nodes, waits in cases], clients, depth, options)
