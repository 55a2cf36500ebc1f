"""The report's closed-loop workloads and job queues. Each gets new servers, so that no row inherits the state of another."""

import shutil
from argparse import Namespace
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from typing import NamedTuple

import programs
import support

from bench.common import paired
from bench.queues.job_queues import LIBRARIES, Deployment, Library
from bench.throughput import peers
from bench.throughput.scaling import Setup, await_replica
from bench.throughput.scaling_rows import ROWS, Keyspace, Row, populate, prepare

KINDS = ("s", "r8", "v")  # in the order of the columns
SERVERS = programs.Servers(shards=0)  # the default shard count
AOF = ("--appendonly", "yes", "--auto-aof-rewrite-percentage", "0")
ALWAYS = (*AOF, "--appendfsync", "always")
WORKERS = 3

# As in a queue library, the job's key is computed by the script, and has no hash tag.
ENQUEUE = ("local job = redis.call('INCR', KEYS[1]) % 5000 "
           "redis.call('HSET', 'queue:job:' .. job, 'payload', ARGV[1]) redis.call('ZADD', KEYS[2], job, job) return 1")
JOB = Row("Job script", lambda draw: [("EVAL", ENQUEUE, 2, "queue:sequence", "queue:pending", draw.key())])


class Workload(NamedTuple):
    title: str
    row: Row
    clients: int = 50
    depth: int = 1
    arguments: tuple[str, ...] = ()
    has_replica: bool = False
    headlines: tuple[str, str, str] = ("", "", "")  # the README's titles for the rate, the CPU per request and p99


CPU_HEADLINE = "CPU per request of those, µs"
IN_MEMORY = [
    Workload("GET, 1 client", ROWS["get"], clients=1),
    Workload("GET", ROWS["get"], headlines=("GET/s, no pipeline", CPU_HEADLINE, "")),
    Workload("GET ×16", ROWS["get"], depth=16, headlines=("GET/s, pipeline 16", "", "p99 of those, ms")),
    Workload("SET ×16", ROWS["set"], depth=16),
    Workload("MGET of 10", ROWS["mget"]),
    Workload("MSET of 10 ×16", ROWS["mset"], depth=16),
    Workload("EVAL, one key ×16", ROWS["eval"], depth=16),
    Workload("Job script, 10 clients", JOB, clients=10),
]
DURABLE = [
    Workload("SET ×16", ROWS["set"], 50, 16, AOF, headlines=("SET/s with the AOF (`everysec`), pipeline 16", "", "")),
    Workload("SET, replica", ROWS["set"], 50, 1, AOF, True),
    Workload("SET ×16, replica", ROWS["set"], 50, 16, AOF, True, ("The same with a replica", "", "")),
    Workload("Job script, 10 clients, replica", JOB, 10, 1, AOF, True, ("Job scripts/s with the AOF and a replica, 10 clients", CPU_HEADLINE, "")),
    Workload("SET, `always`", ROWS["set"], 50, 1, ALWAYS, headlines=("SET/s with `appendfsync always`, no pipeline", "", "")),
    Workload("SET, 200 clients, `always`", ROWS["set"], 200, 1, ALWAYS),
    Workload("SET ×16, `always`", ROWS["set"], 50, 16, ALWAYS),
    Workload("MSET of 10, 4 clients, `always`", ROWS["mset"], 4, 1, ALWAYS),
]


def start(stack: ExitStack, *arguments: str) -> list[support.Server]:
    return [stack.enter_context(SERVERS.of_kind(kind, *arguments)) for kind in KINDS]


def start_pairs(stack: ExitStack, *arguments: str) -> list[list[support.Server]]:
    """A primary and its replica for each product."""
    pairs = []
    for kind, primary in zip(KINDS, start(stack, *arguments, "--repl-diskless-sync-delay", "0")):
        pairs.append([primary, stack.enter_context(SERVERS.of_kind(kind, *arguments, "--replicaof", "127.0.0.1", str(primary.port)))])
    for primary, _ in pairs:
        await_replica(primary)
    return pairs


def measure(workload: Workload, options: Namespace) -> list[list[Setup]]:
    """The results by product and setting. Without the AOF, a peer has a second setting with I/O threads."""
    keyspace = Keyspace(options.keys, zipf=False, tagged=False)
    pipelines = prepare(workload.row, keyspace, workload.depth, workload.clients, 0)

    def fill(group: list[support.Server]) -> None:
        with group[0].client() as client:
            populate(client, keyspace, workload.clients)
        if workload.has_replica:
            await_replica(group[0])

    with ExitStack() as stack:
        if workload.has_replica:
            groups = start_pairs(stack, *workload.arguments)
        elif workload.arguments:
            groups = [[server] for server in start(stack, *workload.arguments)]
        else:
            groups = [[stack.enter_context(server)] for server in (SERVERS.slotwise(), *peers.peer_servers([]))]
        with ThreadPoolExecutor() as pool:
            list(pool.map(fill, groups))
        plan = peers.plan_for(groups[0][0], pipelines)
        setups = peers.compare([(group, plan) for group in groups], workload.clients, workload.depth, options)
    by_product: dict[str, list[Setup]] = {}
    for setup in setups:
        by_product.setdefault(setup.servers[0].name, []).append(setup)
    return list(by_product.values())


def installed_libraries() -> list[Library]:
    return [library for library in LIBRARIES.values() if shutil.which(library.interpreter) and library.installed.exists()]


def cpu_per_job(library: Library, options: Namespace) -> list[list[float]]:
    """Microseconds by product and round."""
    jobs = max(1, round(library.jobs * options.seconds))
    with ExitStack() as stack:
        deployments = [Deployment(stack, SERVERS.of_kind(kind, *AOF), library, False, WORKERS) for kind in KINDS]
        for deployment in deployments:
            support.wait_until(deployment.workers_are_blocked, 30, "the workers to start")
        for deployment in deployments:
            deployment.run(3 * jobs)  # warm-up
        paired.alternate(deployments, lambda deployment: deployment.measure(jobs), options.rounds)
    return [deployment.cpu_us for deployment in deployments]
