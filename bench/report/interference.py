"""How much of the host's CPU time other programs and the hypervisor take, before and during a measurement.

The load average cannot tell: it lags by a minute, includes the benchmark itself, and omits steal time.
"""

import ctypes
import multiprocessing
import os
import signal
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from multiprocessing.connection import Connection
from pathlib import Path
from typing import NamedTuple, TypeVar

PROGRAMS_SHARE_MAX, STEAL_SHARE_MAX = 0.1, 0.1
IDLE_SECONDS = 3
READING_SECONDS, READINGS_PER_WINDOW = 5, 4  # a window is about as long as the rounds of one row
PR_SET_CHILD_SUBREAPER = 36
KERNEL_THREAD = 0x00200000  # PF_KTHREAD

Result = TypeVar("Result")


class Reading(NamedTuple):
    """Clock ticks of all CPUs since boot."""

    total: int
    busy: int  # includes the benchmark, kernel threads and other containers
    steal: int
    programs: int  # of the visible processes outside the benchmark


class Interference(NamedTuple):
    """Shares of the time of all CPUs."""

    programs: float
    steal: float

    @property
    def is_excessive(self) -> bool:
        return self.programs > PROGRAMS_SHARE_MAX or self.steal > STEAL_SHARE_MAX

    def __str__(self) -> str:
        return f"other programs took {100 * self.programs:.0f} % of the CPU time and the hypervisor stole {100 * self.steal:.0f} %"


def worst(measured: Sequence[Interference]) -> Interference:
    return Interference(*map(max, zip(*measured)))


def read(benchmark: int, proc: Path = Path("/proc")) -> Reading:
    """`benchmark` is a process ID. Its descendants count as the benchmark, and so do kernel threads, which do its disk and network I/O."""
    user, nice, system, idle, iowait, irq, softirq, steal = map(int, (proc / "stat").read_text().split()[1:9])
    parents, ticks = {}, {}
    for pid in map(int, filter(str.isdigit, os.listdir(proc))):
        with suppress(OSError, IndexError):  # the process has exited
            fields = (proc / str(pid) / "stat").read_bytes().rpartition(b")")[2].split()
            parents[pid] = int(fields[1])
            if not int(fields[6]) & KERNEL_THREAD:
                ticks[pid] = sum(map(int, fields[11:15]))  # with the children that it has reaped, so short-lived programs count

    def is_foreign(pid: int) -> bool:
        while pid != benchmark and pid in parents:
            pid = parents[pid]
        return pid != benchmark

    busy = user + nice + system + irq + softirq
    return Reading(busy + idle + iowait + steal, busy, steal, sum(used for pid, used in ticks.items() if is_foreign(pid)))


def between(first: Reading, last: Reading) -> Interference:
    total = max(1, last.total - first.total)
    return Interference(max(0, last.programs - first.programs) / total, (last.steal - first.steal) / total)


def worst_window(readings: Sequence[Reading]) -> Interference:
    """An average over a whole section would hide a burst that spoils one row."""
    span = min(READINGS_PER_WINDOW, len(readings) - 1)
    return worst([between(first, last) for first, last in zip(readings, readings[span:])])


def while_idle() -> Interference:
    """Nothing of the benchmark runs yet, so all CPU use is foreign, even that of processes which /proc does not show."""
    first = read(os.getpid())
    time.sleep(IDLE_SECONDS)
    last = read(os.getpid())
    return between(*(reading._replace(programs=reading.busy) for reading in (first, last)))


def watch(pipe: Connection, parent_end: Connection, benchmark: int) -> None:
    """Takes readings until the parent asks for the result, or exits."""
    parent_end.close()
    signal.signal(signal.SIGTERM, signal.SIG_DFL)
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    readings = [read(benchmark)]
    while not pipe.poll(READING_SECONDS):
        readings.append(read(benchmark))
    with suppress(ConnectionError):
        pipe.send(worst_window([*readings, read(benchmark)]))


def during(work: Callable[[], Result]) -> tuple[Result, Interference]:
    """The readings are taken in another process, because a thread would delay the clients that `work` times."""
    ctypes.CDLL(None).prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)  # otherwise init would inherit the CPU time of a killed client's children
    context = multiprocessing.get_context("fork")
    ours, theirs = context.Pipe()
    watcher = context.Process(target=watch, args=(theirs, ours, os.getpid()))
    with ours:
        with theirs:
            watcher.start()
        try:
            result = work()
            ours.send(None)
            return result, ours.recv()
        finally:
            watcher.kill()
            watcher.join()
