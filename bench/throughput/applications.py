"""Request patterns of real applications: several shards compared with one shard and with the best of Redis and Valkey.

In a parallel row each request needs one hash slot, or no data flows between its keys, so more shards should be faster. The other
rows should not be slower. An operation is one repetition of a row's commands. Operations are pipelined, so that the server is the
limit; a rate is marked with * if the load generator may have been the limit instead.

Each row gets new servers. They share the CPUs with the load and alternate within each round; rates and ratios are medians of the
rounds. The peers are those of peers.py, each with one thread and with an I/O thread per CPU. Markdown goes to standard output.
"""

import argparse
import os
import shlex
import statistics
import sys
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import dataclass

import support

from bench.throughput.peers import compare, peer_servers, plan_for
from bench.throughput.scaling import VARIANTS, Setup, info, names_from, positive
from bench.throughput.scaling_rows import VALUE, Command, Draw, Keyspace, Row, populate, prepare, set_one

ENTITIES = 10_000  # users of the rate limiter, or job queues
CACHE_KEYS = 500_000
CACHE_WRITES = 120_000  # replayed in a loop; their values alone exceed CACHE_ARGUMENTS' maxmemory
CACHE_ARGUMENTS = ("--maxmemory", "24mb", "--maxmemory-policy", "allkeys-lru")

RATE_LIMIT_SCRIPT = "local key = KEYS[1] .. ':' .. ARGV[1] redis.call('INCR', key) redis.call('PEXPIRE', key, 60000) return 1"
JOB_SCRIPT = ("local call = redis.call "
              "local function add(prefix, id) call('HSET', prefix .. ':job:' .. id, 'data', ARGV[1]) call('LPUSH', KEYS[1], id) end "
              "add(ARGV[2], call('INCR', KEYS[2]) % 8) call('LTRIM', KEYS[1], 0, 9) return 1")
COPY_SCRIPT = "redis.call('SET', KEYS[1], redis.call('GET', KEYS[2])) return 1"
LIBRARY = ("#!lua name=app\n"
           "redis.register_function('touch', function(keys, args) redis.call('SET', keys[1], args[1]) return redis.call('STRLEN', keys[1]) end)")
IDLE_WORKER: Command = ("BRPOP", *(f"idle:{number}" for number in range(8)), 0)


@dataclass(frozen=True)
class Application:
    title: str
    parallel: bool
    operation: Callable[[Draw], list[Command]]
    arguments: tuple[str, ...] = ()  # for every server
    bystander: tuple[Command, ...] = ()  # sent before the load by another connection, which then stays open
    evicts: bool = False


def entity(draw: Draw, tagged: bool) -> str:
    number = draw.index(ENTITIES)
    return f"app:{{{number}}}" if tagged else f"app:{number}"


def derived_key(draw: Draw, kind: str) -> str:
    """A name outside the populated strings."""
    return f"{kind}:{draw.index(draw.keyspace.size)}"


def rate_limit(user: str) -> list[Command]:
    return [("EVAL", RATE_LIMIT_SCRIPT, 1, user, 7)]


def add_job(queue: str) -> list[Command]:
    return [("EVAL", JOB_SCRIPT, 2, f"{queue}:wait", f"{queue}:id", VALUE, queue)]


def set_and_publish(draw: Draw) -> list[Command]:
    return [*set_one(draw), ("PUBLISH", derived_key(draw, "channel"), VALUE)]


def watched_exec(draw: Draw) -> list[Command]:
    """The transaction only reads: an aborted EXEC would have a reply of another length."""
    key = draw.key()
    return [("WATCH", key), ("MULTI",), ("STRLEN", key), ("EXEC",)]


def mset_two(draw: Draw) -> list[Command]:
    return [("MSET", draw.key(), VALUE, draw.key(), VALUE)]


def push_and_delete(draw: Draw) -> list[Command]:
    key = derived_key(draw, "list")
    return [("LPUSH", key, VALUE), ("DEL", key)]


APPLICATIONS = {
    "computed-tag": Application("Script, computed key, hash tag", True, lambda draw: rate_limit(entity(draw, tagged=True))),
    "computed": Application("Script, computed key", False, lambda draw: rate_limit(entity(draw, tagged=False))),
    "job-tag": Application("Job script, hash tag", True, lambda draw: add_job(entity(draw, tagged=True))),
    "job": Application("Job script", False, lambda draw: add_job(entity(draw, tagged=False))),
    "two-keys": Application("Script, two keys", False, lambda draw: [("EVAL", COPY_SCRIPT, 2, *draw.keys(2))]),
    "fcall": Application("FCALL", True, lambda draw: [("FCALL", "touch", 1, draw.key(), VALUE)], bystander=(("FUNCTION", "LOAD", LIBRARY),)),
    "publish": Application("SET + PUBLISH", False, set_and_publish),
    "exec-publish": Application("EXEC with PUBLISH", False, lambda draw: [("MULTI",), *set_and_publish(draw), ("EXEC",)]),
    "watch": Application("WATCH + EXEC", True, watched_exec),
    "copy": Application("COPY", False, lambda draw: [("COPY", draw.key(), derived_key(draw, "copy"), "REPLACE")]),
    "ping": Application("4 GETs + PING", True, lambda draw: [*(("GET", key) for key in draw.keys(4)), ("PING",)]),
    "expiry-events": Application("SET, expiry events on", True, set_one, ("--notify-keyspace-events", "Ex"), (("SUBSCRIBE", "__keyevent@0__:expired"),)),
    "all-events": Application("SET, all events on", False, set_one, ("--notify-keyspace-events", "KEA"), (("PSUBSCRIBE", "__keyspace@0__:other*"),)),
    "tracking": Application("MSET, a tracking client", True, mset_two, bystander=(("HELLO", 3), ("CLIENT", "TRACKING", "ON"), ("GET", "other"))),
    "lpush-worker": Application("LPUSH + DEL, an idle worker", True, push_and_delete, bystander=(IDLE_WORKER,)),
    "mset-worker": Application("MSET, an idle worker", True, mset_two, bystander=(IDLE_WORKER,)),
    "evicting": Application("SET, evicting", True, lambda draw: [("SET", f"cache:{draw.index(CACHE_KEYS)}", VALUE * 16)], CACHE_ARGUMENTS, evicts=True),
}


def connect_bystander(stack: ExitStack, server: support.Server, commands: tuple[Command, ...]) -> None:
    client = stack.enter_context(server.client())
    for command in commands:
        if command is IDLE_WORKER:
            client.send(*command)
            support.wait_until(lambda: info(server, "clients")["blocked_clients"] == "1", 1, "the worker to block")
        else:
            client.must(*command)


def measure(application: Application, options: argparse.Namespace) -> list[Setup]:
    """The results of several shards, of one shard, and of the peers."""
    arguments = [*application.arguments, *(VARIANTS["aof"][1] if options.aof else []), *options.server_options]
    keyspace = Keyspace(CACHE_WRITES if application.evicts else options.keys, zipf=False, tagged=False)
    pipelines = prepare(Row(application.title, application.operation), keyspace, options.depth, options.clients, 0)
    servers = [support.slotwise(options.slotwise, shards, [*arguments, *options.slotwise_options]) for shards in (options.shards, 1)]
    servers += [] if options.no_peers else peer_servers(arguments)
    with ExitStack() as stack:
        for server in servers:
            stack.callback(server.stop)  # removes the directories of servers that never start
        for server in servers:
            with stack.enter_context(server).client() as client:
                if not application.evicts:
                    populate(client, keyspace, options.clients)
            if application.bystander:
                connect_bystander(stack, server, application.bystander)
        plan = plan_for(servers[0], pipelines)
        setups = compare([([server], plan) for server in servers], options.clients, pipelines.sequences, options)
        for server in servers:
            stats = info(server, "stats")
            if stats["total_error_replies"] != "0":
                raise RuntimeError(f"{server.name} replied with errors during {application.title}")
            if application.evicts and stats["evicted_keys"] == "0":
                raise RuntimeError(f"{server.name} evicted nothing during {application.title}: raise --seconds")
    return setups


TABLE_HEAD = """\
| Row | Parallel | Operations/s | Server CPUs | Ratio to one shard | Ratio to the best peer |
|---|---|--:|--:|--:|--:|"""


def table_line(application: Application, sharded: Setup, one: Setup, *peers: Setup) -> str:
    best = max(peers, key=lambda peer: statistics.median(peer.rates), default=None)
    cells = (application.title, "yes" if application.parallel else "no", sharded.rate_text(), f"{statistics.median(sharded.cpus_used):.2f}",
             f"{sharded.ratio_to(one):.2f}", f"{sharded.ratio_to(best):.2f}" if best else "-")
    return "| " + " | ".join(cells) + " |"


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add = parser.add_argument
    add("--slotwise", metavar="PATH", default=support.default_slotwise(),
        help="server binary (default: $SLOTWISE, else the release build)")
    add("--shards", type=positive, default=2, help="compared with one shard (default: %(default)s)")
    add("--rows", type=names_from(APPLICATIONS), default=list(APPLICATIONS), help=f"comma-separated, any of {', '.join(APPLICATIONS)} (default: all)")
    add("--aof", action="store_true", help="turn on the AOF in every server, with appendfsync everysec")
    add("--server-options", type=shlex.split, default=[], metavar="TEXT", help="for every server: '--appendfsync always', for example")
    add("--slotwise-options", type=shlex.split, default=[], metavar="TEXT", help="for Slotwise only: '--borrow no', for example")
    add("--no-peers", action="store_true", help="compare with one shard only")
    add("--clients", type=positive, default=48, help="connections to each server (default: %(default)s)")
    add("--depth", type=positive, default=50, help="operations per pipeline (default: %(default)s)")
    add("--keys", type=positive, default=100_000, help="string keys in each server (default: %(default)s)")
    add("--rounds", type=positive, default=3, help="measurements of each server (default: %(default)s)")
    add("--seconds", type=float, default=1, help="duration of one measurement (default: %(default)s)")
    options = parser.parse_args()
    if not 0 < options.seconds <= 600:
        parser.error("--seconds must be above 0 and at most 600")
    if not os.access(options.slotwise, os.X_OK):
        parser.error(f"{options.slotwise} is not an executable: run `cargo build --release`, or pass --slotwise")
    return options


def main() -> None:
    options = parse_options()
    extra = shlex.join([*options.server_options, *options.slotwise_options])
    settings = (f", {VARIANTS['aof'][0]}" if options.aof else "") + (f", `{extra}`" if extra else "")
    print(f"{options.shards} shards on {len(os.sched_getaffinity(0))} CPUs, {options.clients} clients, {options.depth} operations per pipeline, "
          f"{options.keys:,} keys, median of {options.rounds} x {options.seconds:g} s{settings}.\n", TABLE_HEAD, sep="\n", flush=True)
    for name in options.rows:
        print(table_line(APPLICATIONS[name], *measure(APPLICATIONS[name], options)), flush=True)


if __name__ == "__main__":
    try:
        main()
    except KeyboardInterrupt:
        sys.exit(130)
