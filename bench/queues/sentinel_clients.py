"""Pauses and lost writes of applications that are configured for Sentinel, with a standalone group and with Redis 8.8 and Sentinel.

Celery, RQ, BullMQ, redis-py, ioredis and node-redis run at once, at a light rate. Each round causes one fault: SIGKILL, SIGSTOP (freeze),
SIGTERM (stop) or SENTINEL FAILOVER. The server returns when all clients have resumed, or --outage seconds after its successor's first
write. So a pause beyond that means that the client has waited for the old server. A fault of a member includes its Sentinel port, whereas
Redis's Sentinels are spared. All servers use the AOF.

A pause is the longest time without a success in a round, less the client's interval. The probe writes to all servers directly, so it shows
the servers' share, and with Redis it also writes to a former primary that no Sentinel names. A write is missing if it was acknowledged and
is not there at the end. A job is missing if it has not run and is not queued, begun or in RQ's failed registry. Celery's worker can drop
the job that it is receiving when its connection fails, with any server, so a second Celery queue has no worker. Errors are those that
a producer sees. A worker that exits is restarted.

Markdown goes to standard output and progress to standard error. $NODE_MODULES_HOME selects other versions of the Node.js libraries.
"""

import argparse
import itertools
import os
import signal
import statistics
import tempfile
from collections import Counter

import application_kit as kit
import programs
import support

from bench.throughput.scaling import names_from, positive, progress

DEFAULT_TIMEOUT = ("--cluster-lossless-timeout", "400")  # the members of tests have a longer one


def title(client: tuple[str, str]) -> str:
    return " ".join(client).removesuffix(" producer")


def table(run: kit.Run) -> str:
    faults = Counter({fault: len(seconds) for (fault, _), seconds in run.pauses.items()})
    audit = run.audit()
    lines = [["Pause in s: median / longest", *(f"{fault} ({count})" for fault, count in faults.items()), "Acknowledged", "Missing", "Errors", "Exits"],
             ["---", *["--:"] * (len(faults) + 4)]]
    for name, client in run.clients.items():
        pauses = (f"{statistics.median(seconds):.2f} / {max(seconds):.2f}" for seconds in (run.pauses[fault, name] for fault in faults))
        count, missing = audit[name[0]]
        counts = [count, len(missing), len(client.errors), ""] if name[1] == "producer" else ["", "", "", client.exits]
        lines.append([title(name), *pauses, *map(str, counts)])
    return "\n".join("| " + " | ".join(line) + " |" for line in lines)


def measure(kind: str, options: argparse.Namespace) -> None:
    servers, loads = programs.Servers(options.shards), []
    deployment: kit.Group | kit.RedisWithSentinel
    try:
        if kind == "group":
            heading, deployment = f"A group with {options.shards} shards", kit.Group(servers, *DEFAULT_TIMEOUT)
        else:
            heading, deployment = f"Redis with Sentinel, down after {options.down_after} ms", kit.RedisWithSentinel(servers, options.down_after)
        with tempfile.TemporaryDirectory(dir=support.scratch_root()) as directory, kit.Run(deployment, directory, options.client_timeout) as run:
            for fault in itertools.islice(itertools.cycle(options.faults), options.rounds):
                pauses = run.round(fault, options.outage)
                loads.append(os.getloadavg()[0])
                progress(f"{run.rounds} {fault}: " + ", ".join(f"{title(name)} {seconds:.2f}" for name, seconds in pauses.items()))
            print(f"{heading}; load average {min(loads):.1f} to {max(loads):.1f} on {len(os.sched_getaffinity(0))} CPUs.\n\n{table(run)}\n", flush=True)
    finally:
        while support.SERVERS:
            support.SERVERS.pop().stop(signal.SIGKILL)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add = parser.add_argument
    add("--servers", type=names_from(("group", "redis")), default=["group", "redis"], help="default: group,redis")
    add("--rounds", type=positive, default=50, help="default: %(default)s")
    add("--faults", type=names_from(kit.FAULTS), default=kit.FAULTS, help=f"repeated in this order (default: {','.join(kit.FAULTS)})")
    add("--shards", type=positive, default=4, help="of each member (default: %(default)s)")
    add("--down-after", type=positive, default=1000, metavar="MS", help="of Redis's Sentinels (default: %(default)s)")
    add("--outage", type=float, default=10, metavar="SECONDS", help="default: %(default)s")
    add("--client-timeout", type=float, default=0, metavar="SECONDS", help="for the libraries' sockets (default: their own settings)")
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # the harness's handler would leave the clients running
    for kind in options.servers:
        measure(kind, options)


if __name__ == "__main__":
    main()
