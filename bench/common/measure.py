"""CPU and memory counters, the redis-benchmark driver and the latency probe.

Server CPU is the process's CPU clock, because /proc/PID/stat counts in ticks of 10 ms, and /proc/PID/task loses the threads that have
ended, such as io_uring's workers. The second field of schedstat is the time spent runnable but not running: it says how much other work
on the machine disturbed the server.
"""

import json
import math
import os
import re
import subprocess
import sys
import threading
import time
from pathlib import Path

import support

RUN_SECONDS_MAX = 180.0
BUSY_SHARE_MAX = 0.90
#: The request count of the last sample, by server port and arguments of redis-benchmark.
SAMPLE_REQUESTS: dict[tuple[object, ...], int] = {}


def server_cpu_ns(pid):
    """(CPU nanoseconds, run-queue wait nanoseconds) of all threads of a process."""
    cpu, wait = time.clock_gettime_ns(~pid << 3 | 2), 0  # the clock ID that clock_getcpuclockid(3) returns
    for task in os.listdir(f"/proc/{pid}/task"):
        try:
            fields = Path(f"/proc/{pid}/task/{task}/schedstat").read_text().split()
        except OSError:
            continue  # the thread ended between listing and reading
        wait += int(fields[1])
    return cpu, wait


def serving_cpu_ns(pid):
    """CPU nanoseconds of the threads that run commands: a Slotwise's shards, of anything else its main thread."""
    shards, main = 0, 0
    for task in os.listdir(f"/proc/{pid}/task"):
        try:
            name = Path(f"/proc/{pid}/task/{task}/comm").read_text()
            cpu = int(Path(f"/proc/{pid}/task/{task}/schedstat").read_text().split()[0])
        except OSError:
            continue  # the thread ended between listing and reading
        if name.startswith("shard-"):
            shards += cpu
        if int(task) == pid:
            main = cpu
    return shards or main


def serving_of(server):
    """The same of a server, or of all processes of one that is a cluster."""
    return sum(serving_cpu_ns(pid) for pid in getattr(server, "pids", None) or [server.pid])


def cpu_of(server):
    """The same of a server, or of all processes of one that is a cluster."""
    used = [server_cpu_ns(pid) for pid in getattr(server, "pids", None) or [server.pid]]
    return sum(cpu for cpu, _ in used), sum(wait for _, wait in used)


def rss_bytes(pid):
    """Resident memory of a process."""
    for line in Path(f"/proc/{pid}/status").read_text().splitlines():
        if line.startswith("VmRSS:"):
            return int(line.split()[1]) * 1024
    raise RuntimeError("no VmRSS line")


class Run:
    """The figures of one redis-benchmark run."""

    def __init__(self):
        self.rps = self.cpu_us = 0.0
        self.errors = []


def run_command(arguments, cpus, seconds_max=RUN_SECONDS_MAX):
    """Runs a load generator on the given CPUs: (exit status, output, wall seconds, its CPU seconds)."""

    def before_exec():
        os.sched_setaffinity(0, cpus)
        support.raise_file_limit()

    began = time.monotonic()
    process = subprocess.Popen(arguments, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT,
                               preexec_fn=before_exec)
    late = threading.Timer(seconds_max, process.kill)
    late.start()
    try:
        output = process.stdout.read()
        _, status, usage = os.wait4(process.pid, 0)
    finally:
        late.cancel()
        process.stdout.close()
    process.returncode = os.waitstatus_to_exitcode(status)
    wall = time.monotonic() - began
    text = output.decode("utf-8", "replace")
    if process.returncode == -9:
        text += f"\nended by the bench after {seconds_max:.0f} s"
    return process.returncode, text, wall, usage.ru_utime + usage.ru_stime


def find_errors(status, text):
    """What redis-benchmark complained about: error replies, lost connections, a non-zero exit status."""
    lines = [line.strip() for line in re.split(r"[\r\n]+", text)]
    bad = [line for line in lines
           if re.match(r"(Error|ERROR|WARN|-?ERR|Could not|ended by|All clients disconnected|WRONGTYPE)", line)
           or "Server closed" in line or "Protocol error" in line]
    if status != 0:
        bad.append(f"exit status {status}")
    return bad


def benchmark(server, load_cpus, requests, arguments):
    """One redis-benchmark run of a single test against a started server."""
    command = ["redis-benchmark", "-h", "127.0.0.1", "-p", str(server.port), "-n", str(requests), *arguments]
    run = Run()
    cpu_before, _ = cpu_of(server)
    status, text, _, _ = run_command(command, load_cpus)
    if not server.alive():
        raise RuntimeError(f"{server.name} ended during: {' '.join(command)}\n{server.log_tail()}")
    run.errors = find_errors(status, text)
    run.cpu_us = (cpu_of(server)[0] - cpu_before) / requests / 1000
    if run.errors:
        return run
    match = re.search(r"throughput summary: ([0-9.]+)", text)
    if not match:
        run.errors = ["no summary in the output of redis-benchmark"]
        return run
    run.rps = float(match.group(1))
    return run


def sample(server: support.Server, load_cpus: set[int], seconds: float, arguments: list[str]) -> Run:
    """A redis-benchmark run of at least `seconds`. Shorter runs are discarded, and calibrate the next."""
    flags = dict(zip(arguments, arguments[1:]))
    batch = int(flags.get("-c", 50)) * int(flags.get("-P", 1))  # redis-benchmark sends only whole pipelines
    key = (server.port, *arguments)
    while True:
        requests = SAMPLE_REQUESTS.setdefault(key, 20 * batch)
        run = benchmark(server, load_cpus, requests, arguments)
        if run.errors or (elapsed := requests / run.rps) >= seconds:
            return run
        goal = 1.25 * seconds if elapsed > seconds / 10 else seconds / 5  # a very short run predicts the rate poorly
        SAMPLE_REQUESTS[key] = math.ceil(run.rps * goal / batch) * batch


def probe(server, cpus, interval_us, stop_path):
    """Starts bench/common/prober.py against the server; it runs until `stop_path` exists. Returns the process."""
    prober = Path(__file__).resolve().parent / "prober.py"
    process = subprocess.Popen(
        [sys.executable, str(prober), str(server.port), str(interval_us), stop_path, str(server.pid)],
        stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, preexec_fn=lambda: os.sched_setaffinity(0, cpus),
    )
    if process.stdout.readline().strip() != b"ready":
        raise RuntimeError("the prober did not start")
    return process


def probed(server, cpus, interval_us, work):
    """What bench/common/prober.py says of the server while `work` runs."""
    path = os.path.join(server.dir, f"stop-{time.monotonic_ns()}")
    process = probe(server, cpus, interval_us, path)
    try:
        work()
    finally:
        Path(path).touch()
        output, _ = process.communicate(timeout=120)
    return json.loads(output)
