"""Creates the servers that the report compares."""

import os
from argparse import Namespace
from contextlib import ExitStack

import programs
import support

from bench.report.samples import DRAGONFLY, IO_THREADS, REDIS, SLOTWISE, VALKEY
from bench.throughput.scaling import await_replica

KINDS = {SLOTWISE: "s", REDIS: "r8", VALKEY: "v"}  # the test harness's names for the servers that every run measures
SERVERS = programs.Servers(shards=0)  # the default shard count
AOF = ("--appendonly", "yes", "--auto-aof-rewrite-percentage", "0")
ALWAYS = (*AOF, "--appendfsync", "always")
# Dragonfly's flags for the sections on stalls and memory. The first lets scripts create the data. It makes every script lock all threads, so it
# must stay off where scripts are timed. Without the second, Dragonfly would truncate its reply to KEYS.
LARGE_DATA_FLAGS = ("--default_lua_flags=allow-undeclared-keys", "--keys_output_limit=1000000000")

Servers = dict[str, support.Server]  # by the name under which their samples are saved


def create(*arguments: str) -> Servers:
    """Slotwise, Redis and Valkey with the same directives, not yet started."""
    return {name: SERVERS.of_kind(kind, *arguments) for name, kind in KINDS.items()}


def create_with_io_threads() -> Servers:
    """Redis and Valkey with an I/O thread for each CPU, not yet started."""
    threads = str(len(os.sched_getaffinity(0)))
    return {name + IO_THREADS: SERVERS.of_kind(KINDS[name], "--io-threads", threads) for name in (REDIS, VALKEY)}


def create_dragonfly(options: Namespace, *flags: str) -> Servers:
    """Dragonfly with as many threads as Slotwise has shards, not yet started. The result is empty if the run has no Dragonfly."""
    if not options.dragonfly:
        return {}
    command = [
        options.dragonfly, "--port={port}", "--bind=127.0.0.1", "--dir={dir}", f"--proactor_threads={options.shards}",
        "--version_check=false",  # otherwise it contacts its makers' server
        "--dbfilename=",  # no snapshots
        "--logtostderr",
        *flags,
    ]
    return {DRAGONFLY: support.Server(DRAGONFLY, command)}


def start(stack: ExitStack, servers: Servers) -> Servers:
    return {name: stack.enter_context(server) for name, server in servers.items()}


def start_pairs(stack: ExitStack, *arguments: str) -> dict[str, list[support.Server]]:
    """A primary and its replica for Slotwise, Redis and Valkey."""
    pairs = {}
    for name, primary in start(stack, create(*arguments, "--repl-diskless-sync-delay", "0")).items():
        replica = SERVERS.of_kind(KINDS[name], *arguments, "--replicaof", "127.0.0.1", str(primary.port))
        pairs[name] = [primary, stack.enter_context(replica)]
    for primary, _ in pairs.values():
        await_replica(primary)
    return pairs
