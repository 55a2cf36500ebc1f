"""The report's closed-loop workloads and job queues. Each gets new servers, so that no row inherits the state of another."""

import functools
import json
import shutil
import subprocess
from argparse import Namespace
from collections.abc import Mapping
from contextlib import ExitStack
from typing import NamedTuple

import support

from bench.common import paired
from bench.queues.job_queues import LIBRARIES, Deployment, Library
from bench.report import products
from bench.report.products import ALWAYS, AOF, SERVERS
from bench.report.samples import DRAGONFLY, SLOTWISE, Rounds
from bench.throughput import peers
from bench.throughput.scaling import Setup, await_replica, progress
from bench.throughput.scaling_load import Plan
from bench.throughput.scaling_rows import ROWS, VALUE, Keyspace, Row, prepare

WORKERS = 3
CLIENTS = 50
DATA_BYTES_MAX = 64 << 20  # limits the number of keys when the values are large
KB = 1024
SATURATING_DEPTH = 200  # with pipelines this long, the server is the limit, and not the load generator

# As in a queue library, the job's key is computed by the script, and has no hash tag.
ENQUEUE = ("local job = redis.call('INCR', KEYS[1]) % 5000 "
           "redis.call('HSET', 'queue:job:' .. job, 'payload', ARGV[1]) redis.call('ZADD', KEYS[2], job, job) return 1")
JOB = Row("Job script", lambda draw: [("EVAL", ENQUEUE, 2, "queue:sequence", "queue:pending", draw.key())])


class Workload(NamedTuple):
    row: Row
    clients: int = CLIENTS
    depth: int = 1
    value_bytes: int = len(VALUE)  # of the strings that the servers hold at the start
    directives: tuple[str, ...] = ()
    has_replica: bool = False

    def keyspace(self, options: Namespace) -> Keyspace:
        return Keyspace(min(options.keys, DATA_BYTES_MAX // self.value_bytes), zipf=False, tagged=False)


def large_set(value_bytes: int, depth: int = 1, directives: tuple[str, ...] = ()) -> Workload:
    value = "v" * value_bytes
    return Workload(Row("SET", lambda draw: [("SET", draw.key(), value)]), depth=depth, value_bytes=value_bytes, directives=directives)


IN_MEMORY = {
    "get-one-client": Workload(ROWS["get"], clients=1),
    "get": Workload(ROWS["get"]),
    "get-pipelined": Workload(ROWS["get"], depth=16),
    "set-pipelined": Workload(ROWS["set"], depth=16),
    "mget": Workload(ROWS["mget"]),
    "mset-pipelined": Workload(ROWS["mset"], depth=16),
    "eval-pipelined": Workload(ROWS["eval"], depth=16),
}
LARGE_VALUES = {
    "get-4k": Workload(ROWS["get"], value_bytes=4 * KB),
    "get-4k-pipelined": Workload(ROWS["get"], depth=16, value_bytes=4 * KB),
    "get-32k": Workload(ROWS["get"], value_bytes=32 * KB),
    "set-4k": large_set(4 * KB),
    "set-4k-pipelined": large_set(4 * KB, depth=16),
    "set-32k": large_set(32 * KB),
    "set-4k-always": large_set(4 * KB, directives=ALWAYS),
    "set-32k-always": large_set(32 * KB, directives=ALWAYS),
}
DURABLE = {
    "set-pipelined": Workload(ROWS["set"], depth=16, directives=AOF),
    "set-pipelined-replica": Workload(ROWS["set"], depth=16, directives=AOF, has_replica=True),
    "job-replica": Workload(JOB, clients=10, directives=AOF, has_replica=True),
    "set-always": Workload(ROWS["set"], directives=ALWAYS),
    "set-pipelined-always": Workload(ROWS["set"], depth=16, directives=ALWAYS),
    "mset-always": Workload(ROWS["mset"], clients=4, directives=ALWAYS),
}
# Where the load generator is the limit, the rate does not show what the AOF costs. It is not the limit under these two loads.
AOF_COST = {
    "saturated": Workload(ROWS["set"], depth=SATURATING_DEPTH),
    "one-client": Workload(ROWS["set"], clients=1),
}
AOF_MODES = {"off": (), "everysec": AOF, "always": ALWAYS}
ABSOLUTE_RATES = ("get-one-client", "get", "get-pipelined")


@functools.lru_cache(maxsize=1)
def fill_requests(keyspace: Keyspace, value_bytes: int) -> list[bytes]:
    """Large MSETs, because with `appendfsync always` the peers would sync after every few single SETs."""
    value = b"v" * value_bytes
    keys = [keyspace.string(index) for index in range(keyspace.size)]
    step = min(2000, (1 << 20) // value_bytes)
    return [support.encode("MSET", *(argument for key in keys[first:first + step] for argument in (key, value))) for first in range(0, len(keys), step)]


def fill(server: support.Server, workload: Workload, options: Namespace) -> None:
    support.load_pipelined(("127.0.0.1", server.port), fill_requests(workload.keyspace(options), workload.value_bytes), len(b"+OK\r\n"), batch=1)
    if workload.has_replica:
        await_replica(server)


def plan_for(server: support.Server, workload: Workload, options: Namespace) -> Plan:
    """Raises RuntimeError if the server answers the workload's requests with an error."""
    return peers.plan_for(server, prepare(workload.row, workload.keyspace(options), workload.depth, workload.clients, 0))


def figures_of(setups: Mapping[str, Setup]) -> dict[str, Rounds]:
    return {"rate": {name: setup.rates for name, setup in setups.items()}, "cpu_us": {name: setup.cpu_us for name, setup in setups.items()}}


def compare(groups: dict[str, list[support.Server]], workload: Workload, options: Namespace) -> dict[str, Rounds]:
    """Measures the groups in the same rounds. A group is a primary and perhaps its replica. Dragonfly is left out if it refuses the workload."""
    targets = {}
    for name, group in groups.items():
        fill(group[0], workload, options)
        try:
            targets[name] = (group, plan_for(group[0], workload, options))
        except RuntimeError as error:
            if name != DRAGONFLY:
                raise
            progress(f"    Dragonfly is not measured for {workload.row.title}: {error}")
    setups = peers.compare(list(targets.values()), workload.clients, workload.depth, options)
    return figures_of(dict(zip(targets, setups)))


def start_singles(stack: ExitStack, servers: products.Servers) -> dict[str, list[support.Server]]:
    return {name: [server] for name, server in products.start(stack, servers).items()}


def measure(workload: Workload, options: Namespace) -> dict[str, Rounds]:
    """Compares Slotwise with its peers. Dragonfly and the peers' I/O threads take part only in workloads without the AOF."""
    with ExitStack() as stack:
        if workload.has_replica:
            groups = products.start_pairs(stack, *workload.directives)
        elif workload.directives:
            groups = start_singles(stack, products.create(*workload.directives))
        else:
            threaded = products.create_with_io_threads() if workload.clients > 1 else {}  # one connection cannot use several threads
            groups = start_singles(stack, products.create() | threaded | products.create_dragonfly(options))
        return compare(groups, workload, options)


def measure_aof_cost(workload: Workload, options: Namespace) -> dict[str, Rounds]:
    """Compares Slotwise with itself, in each of AOF_MODES."""
    with ExitStack() as stack:
        servers = {mode: SERVERS.slotwise(*directives) for mode, directives in AOF_MODES.items()}
        return compare(start_singles(stack, servers), workload, options)


def measure_absolute_rates(options: Namespace) -> Rounds:
    """Slotwise's rate for each of ABSOLUTE_RATES. The workloads take turns in the same rounds, so that their rates can be compared."""
    with ExitStack() as stack:
        setups = {}
        for name in ABSOLUTE_RATES:
            workload = IN_MEMORY[name]
            server = stack.enter_context(SERVERS.of_kind(products.KINDS[SLOTWISE]))
            fill(server, workload, options)
            setups[name] = peers.connect(stack, ([server], plan_for(server, workload, options)), workload.clients, options)
        paired.alternate(ABSOLUTE_RATES, lambda name: setups[name].measure(options.seconds, IN_MEMORY[name].depth), options.rounds)
    return figures_of(setups)["rate"]


def installed_libraries() -> dict[str, Library]:
    return {name: library for name, library in LIBRARIES.items() if shutil.which(library.interpreter) and library.installed.exists()}


def library_version(name: str, library: Library) -> str:
    if library.program.endswith(".js"):
        return str(json.loads((library.installed / "package.json").read_text())["version"])
    program = f"import importlib.metadata; print(importlib.metadata.version({name!r}))"
    return subprocess.check_output([library.interpreter, "-c", program], text=True).strip()


def cpu_per_job(library: Library, options: Namespace) -> Rounds:
    """In microseconds."""
    jobs = max(1, round(library.jobs * options.seconds))
    with ExitStack() as stack:
        deployments = {name: Deployment(stack, server, library, False, WORKERS) for name, server in products.create(*AOF).items()}
        for deployment in deployments.values():
            support.wait_until(deployment.workers_are_blocked, 30, "the workers to start")
        for deployment in deployments.values():
            deployment.run(3 * jobs)  # warm-up
        paired.alternate(list(deployments.values()), lambda deployment: deployment.measure(jobs), options.rounds)
    return {name: deployment.cpu_us for name, deployment in deployments.items()}
