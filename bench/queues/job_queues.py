"""Server CPU per job of BullMQ, Celery and RQ, on Slotwise and on Redis 8.8, and the share of requests on each execution path.

Each server has its own producer and worker processes, which use the real library with its default settings (see queues/). In a
round the producer adds trivial jobs one at a time while the workers process them. The clients are the limit, so the server is
lightly loaded, and its CPU time includes wakeups and timers. The servers alternate within each round; CPU times and ratios are
medians of the rounds. Commands per job include those that scripts call.

The hash tag is in BullMQ's and Celery's key prefix, so it covers all their keys. RQ has no such setting: its tag is in the queue
name, and the keys of jobs and workers stay untagged.

The shares come from INFO execution. Markdown goes to standard output and progress to standard error. $SLOTWISE_OPTIONS is passed to Slotwise.

tools/install-test-deps.sh installs the libraries and Redis 8.8 ($REDIS8 names another binary).
"""

import argparse
import os
import shlex
import shutil
import signal
import statistics
import subprocess
import sys
import time
from collections import Counter
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from pathlib import Path

import programs
import support

from bench.common.measure import server_cpu_ns
from bench.throughput.scaling import info, names_from, positive, progress

CLIENTS = Path(__file__).resolve().parent
NODE_PACKAGES = support.ROOT / "target" / "node"
VENV = support.ROOT / "target" / "venv-queues"
STALL_SECONDS = 60.0
POLL_SECONDS = 0.01
PATHS = ("requests_local", "requests_forward", "requests_split", "requests_exclusive")
COMMANDS = "total_commands_processed"


@dataclass(frozen=True)
class Library:
    """The client program takes ROLE PORT TAGGED PROGRESS_FILE, where ROLE is `worker` or `producer` and TAGGED is 0 or 1.

    A worker appends a byte to the file for each job that it has completed. The producer reads a number of jobs from each line of its
    standard input, adds them, and then appends a byte too.
    """

    title: str
    interpreter: str
    program: str
    installed: Path  # exists if the library is installed
    jobs: int  # per round, for about a second


LIBRARIES = {
    "bullmq": Library("BullMQ", programs.NODE, "bullmq_client.js", NODE_PACKAGES / "node_modules" / "bullmq", 1200),
    "celery": Library("Celery", str(VENV / "bin" / "python"), "celery_client.py", VENV / "bin" / "celery", 250),
    "rq": Library("RQ", str(VENV / "bin" / "python"), "rq_client.py", VENV / "bin" / "rq", 50),
}


def end_group(process: subprocess.Popen[bytes]) -> None:
    """Kills a client and the processes that it has forked."""
    with suppress(ProcessLookupError):
        os.killpg(process.pid, signal.SIGKILL)
    process.communicate()


class Deployment:
    """A server with its producer and workers, and their results."""

    def __init__(self, stack: ExitStack, server: support.Server, library: Library, tagged: bool, workers: int) -> None:
        self.server = stack.enter_context(server)
        self.progress_file, self.log = Path(server.dir, "progress"), Path(server.dir, "clients.log")
        self.progress_file.touch()
        self.producer, *self.workers = (self.start(stack, library, role, tagged) for role in ("producer", *["worker"] * workers))
        self.cpu_us: list[float] = []  # per job, an entry per round
        self.rates: list[float] = []
        self.jobs = 0
        self.counts: Counter[str] = Counter()  # increase of the INFO counters in all rounds

    def start(self, stack: ExitStack, library: Library, role: str, tagged: bool) -> subprocess.Popen[bytes]:
        command = [library.interpreter, str(CLIENTS / library.program), role, str(self.server.port), str(int(tagged)), str(self.progress_file)]
        # Not inherited: $CELERY_BROKER_URL, for example, would redirect the clients to another server.
        environment = {"PATH": os.environ["PATH"], "NODE_MODULES_HOME": str(NODE_PACKAGES)}
        with self.log.open("ab") as log:
            process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=log, stderr=log, bufsize=0, cwd=self.server.dir, env=environment,
                                       start_new_session=True)
        stack.callback(end_group, process)
        return process

    def failure(self, problem: str) -> RuntimeError:
        clients = self.log.read_text(errors="replace")[-3000:]
        return RuntimeError(f"{self.server.name}: {problem}\nserver log:\n{self.server.log_tail(10)}\nclient log:\n{clients}")

    def check_alive(self) -> None:
        if not self.server.alive() or any(process.poll() is not None for process in (self.producer, *self.workers)):
            raise self.failure("a process has exited")

    def workers_are_blocked(self) -> bool:
        self.check_alive()
        return int(info(self.server, "clients")["blocked_clients"]) >= len(self.workers)

    def run(self, jobs: int) -> None:
        """Adds the jobs and waits for their completion, without sending any request of its own."""
        done, advanced = self.progress_file.stat().st_size, time.monotonic()
        goal = done + jobs + 1
        self.check_alive()
        assert self.producer.stdin
        self.producer.stdin.write(b"%d\n" % jobs)
        while done < goal:
            time.sleep(POLL_SECONDS)
            self.check_alive()
            if (size := self.progress_file.stat().st_size) > done:
                done, advanced = size, time.monotonic()
            elif time.monotonic() - advanced > STALL_SECONDS:
                raise self.failure(f"no job was completed for {STALL_SECONDS:g} s")

    def counters(self) -> Counter[str]:
        fields = info(self.server, "stats") | info(self.server, "execution")
        return Counter({name: int(fields[name]) for name in (COMMANDS, *PATHS) if name in fields})

    def measure(self, jobs: int) -> None:
        before = self.counters()
        began, cpu_before = time.monotonic(), server_cpu_ns(self.server.pid)[0]
        self.run(jobs)
        self.cpu_us.append((server_cpu_ns(self.server.pid)[0] - cpu_before) / jobs / 1e3)
        self.rates.append(jobs / (time.monotonic() - began))
        self.jobs += jobs
        self.counts += self.counters() - before


def measure(library: Library, tagged: bool, options: argparse.Namespace) -> list[Deployment]:
    """The results of Redis, then of each shard count."""
    jobs = options.jobs or library.jobs
    with ExitStack() as stack:
        peer = support.redis(programs.peer("r8"), name="Redis 8.8")
        peer.command += options.server_options
        deployments = [Deployment(stack, peer, library, tagged, options.workers)]
        for shards in options.shards:
            server = support.slotwise(options.slotwise, shards, name=f"{shards} shard" + "s" * (shards > 1))
            server.command += options.server_options
            deployments.append(Deployment(stack, server, library, tagged, options.workers))
        for deployment in deployments:
            support.wait_until(deployment.workers_are_blocked, 30, "the workers to start")
        for deployment in deployments:
            deployment.run(max(1, jobs // 2))  # warm-up
        for number in range(options.rounds):
            first = number % len(deployments)
            for deployment in deployments[first:] + deployments[:first]:
                deployment.measure(jobs)
    return deployments


TABLE_HEAD = """\
| Library | Hash tag | Server | Jobs/s | Commands per job | CPU per job, µs | Ratio to Redis (range) | Local | Forward | Split | Exclusive |
|---|---|---|--:|--:|--:|--:|--:|--:|--:|--:|"""


def table_line(library: Library, tagged: bool, deployment: Deployment, redis: Deployment) -> str:
    ratios = [ours / theirs for ours, theirs in zip(deployment.cpu_us, redis.cpu_us)]
    ratio = "-" if deployment is redis else f"{statistics.median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})"
    requests = sum(deployment.counts[path] for path in PATHS)
    shares = (f"{100 * deployment.counts[name] / requests:.0f} %" if requests else "-" for name in PATHS)
    cells = (library.title, "yes" if tagged else "no", deployment.server.name, f"{statistics.median(deployment.rates):,.0f}",
             f"{deployment.counts[COMMANDS] / deployment.jobs:.1f}", f"{statistics.median(deployment.cpu_us):,.0f}", ratio, *shares)
    return "| " + " | ".join(cells) + " |"


def shard_counts(text: str) -> list[int]:
    return sorted(set(map(positive, text.split(","))))


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add = parser.add_argument
    add("--slotwise", metavar="PATH", default=support.default_slotwise(),
        help="server binary (default: $SLOTWISE, else the release build)")
    add("--libraries", type=names_from(LIBRARIES), default=list(LIBRARIES), help=f"any of {','.join(LIBRARIES)} (default: all)")
    add("--shards", type=shard_counts, default=[1, 2, 16], help="comma-separated counts (default: 1,2,16)")
    add("--tags", type=names_from(("no", "yes")), default=["no", "yes"], help="whether the names have a hash tag (default: no,yes)")
    add("--workers", type=positive, default=3, help="workers for each server, each running one job at a time (default: %(default)s)")
    add("--jobs", type=positive, help="per round (default: " + ", ".join(f"{library.jobs} for {library.title}" for library in LIBRARIES.values()) + ")")
    add("--rounds", type=positive, default=5, help="measurements of each server (default: %(default)s)")
    add("--server-options", type=shlex.split, default=[], metavar="TEXT", help="for every server: '--appendonly yes', for example")
    options = parser.parse_args()
    if not os.access(options.slotwise, os.X_OK):
        parser.error(f"{options.slotwise} is not an executable: run `cargo build --release`, or pass --slotwise")
    for library in (LIBRARIES[name] for name in options.libraries):
        if not (shutil.which(library.interpreter) and library.installed.exists()):
            parser.error(f"{library.title} is not installed: --help says how to install it")
    return options


def main() -> None:
    options = parse_options()
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # the harness's handler would leave the clients running
    began = time.monotonic()
    print(f"{len(os.sched_getaffinity(0))} CPUs, one producer and {options.workers} workers, median of {options.rounds} rounds.\n",
          TABLE_HEAD, sep="\n", flush=True)
    for library in (LIBRARIES[name] for name in options.libraries):
        for tagged in (tag == "yes" for tag in options.tags):
            deployments = measure(library, tagged, options)
            print(*(table_line(library, tagged, deployment, deployments[0]) for deployment in deployments), sep="\n", flush=True)
    progress(f"finished in {time.monotonic() - began:.0f} s")


if __name__ == "__main__":
    try:
        main()
    except KeyboardInterrupt:
        sys.exit(130)
