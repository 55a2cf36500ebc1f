"""How long a failover takes, and what watching costs: Slotwise's Sentinels beside Redis's, in turn in one run.

    bench/run.py failover [--rounds 10] [--primaries 100] [--slotwise PATH] [--redis PATH]

Three Sentinels watch a primary and two replicas with down-after-milliseconds 1000. Each round writes with WAIT 2, kills the
primary (SIGKILL), and takes the time until another server accepts a write; every acknowledged key must be there. Then one
Sentinel watches many primaries for a while, and its processor time and memory are read from /proc.
"""

import argparse
import os
import shutil
import signal
import statistics
import sys
import time
from pathlib import Path

import programs
import replication_kit as kit
import sentinel_kit as suite
import support

KEYS = 50
WATCH_SECONDS = 15
DOWN_AFTER_MS = 1000
SERVERS = programs.Servers(shards=1)


def stop_servers():
    while support.SERVERS:
        support.SERVERS.pop().stop(signal.SIGKILL)


def first_write_seconds(watched: suite.Watched) -> tuple[float, object]:
    """Kills the primary; the seconds until one of the others accepts a write, and which one."""
    others = [node for node in watched.nodes if node is not watched.primary]
    clients = [node.client() for node in others]
    began = time.monotonic()
    watched.primary.end(9)
    while time.monotonic() - began < suite.FAILOVER_SECONDS_MAX:
        for client, node in zip(clients, others):
            try:
                if client.call("SET", "first", 1) == b"OK":
                    return time.monotonic() - began, node
            except (OSError, ConnectionError):
                clients[others.index(node)] = node.client()  # a promotion closes the connections
        time.sleep(0.001)
    raise TimeoutError("no server accepts writes")


def failovers(nodes: str, kind: str, rounds: int) -> list[float]:
    """The seconds of so many failovers in a row."""
    seconds = []
    try:
        watched = suite.Watched(suite.Deployment(SERVERS, nodes), sentinels=[kind] * 3, quick=False,
                                lines=f"sentinel down-after-milliseconds mine {DOWN_AFTER_MS}\n")
        for number in range(rounds):
            suite.write_for_sure(watched.primary, f"sure{number}", KEYS)
            taken, promoted = first_write_seconds(watched)
            seconds.append(taken)
            for key in range(KEYS):
                assert promoted.must("GET", f"sure{number}:{key}") == str(key).encode(), "an acknowledged write"
            old, watched.primary = watched.primary, promoted
            support.wait_until(lambda port=promoted.port: watched.address() == port, 30, "all Sentinels to name it")
            old.start()
            suite.failed_over(watched, promoted)
            support.wait_until(watched.all_known, 30, "the Sentinels to know the replicas again")
    finally:
        stop_servers()
    return seconds


def summary(seconds: list[float]) -> str:
    return f"failover in {statistics.median(seconds):.3f} s (median of {len(seconds)}, {min(seconds):.3f} to {max(seconds):.3f})"


def watching(kind: str, primaries: int) -> tuple[float, float]:
    """Share of one processor, and megabytes, of a Sentinel that watches so many primaries."""
    topology = kit.Topology(SERVERS, "r", "r")
    try:
        nodes = [topology.node("r") for _ in range(10)]
        lines = "".join(f"sentinel monitor p{number} 127.0.0.1 {nodes[number % len(nodes)].port} 1\n" for number in range(primaries))
        server = suite.new_sentinel(kind, lines).start()
        time.sleep(3)

        def ticks() -> int:
            fields = Path(f"/proc/{server.process.pid}/stat").read_text().rsplit(")", 1)[1].split()
            return int(fields[11]) + int(fields[12])
        before = ticks()
        time.sleep(WATCH_SECONDS)
        share = (ticks() - before) / os.sysconf("SC_CLK_TCK") / WATCH_SECONDS
        status = Path(f"/proc/{server.process.pid}/status").read_text()
        kilobytes = next(int(line.split()[1]) for line in status.splitlines() if line.startswith("VmRSS"))
        return share, kilobytes / 1024
    finally:
        stop_servers()


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=10)
    parser.add_argument("--primaries", type=int, default=100)
    parser.add_argument("--nodes", default="r,r,r")
    parser.add_argument("--slotwise", default=support.default_slotwise())
    parser.add_argument("--redis", default=os.environ.get("REDIS7", "redis-server"))
    options = parser.parse_args()
    for variable, program in (("SLOTWISE", options.slotwise), ("REDIS7", options.redis)):
        os.environ[variable] = os.path.abspath(shutil.which(program) or parser.error(f"{program} does not exist"))
    for kind, name in (("s", "Slotwise"), ("r", "Redis")):
        seconds = failovers(options.nodes, kind, options.rounds)
        share, megabytes = watching(kind, options.primaries)
        print(f"{name}: {summary(seconds)}; {options.primaries} primaries take {share:.2%} of a processor and {megabytes:.0f} MB", flush=True)
    return 0


if __name__ == "__main__":
    sys.exit(main())
