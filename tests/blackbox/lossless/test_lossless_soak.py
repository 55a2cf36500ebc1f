"""Long runs of lossless mode with its default timeouts. tools/soak.sh runs each alone, as the stages `kills` and `hogs`."""

import os
import random
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from cluster_kit import ask, kill
from history_kit import History
from lossless_kit import AOF, LOSSLESS, delete_data, groups, join, primary_first, status, wait_until_in_sync

pytestmark = [pytest.mark.soak, pytest.mark.timeout(0)]  # every wait has its own bound

SLOTS = [(0, 1), (8000, 8001), (16000, 16001)]  # of each group
ALL_SLOTS = [slot for slots in SLOTS for slot in slots]


@pytest.fixture
def nodes(clusters):
    """Three groups of two nodes. The first group has an AOF."""
    options = (*LOSSLESS, "--cluster-require-full-coverage", "no")
    nodes = [clusters.node(extra=(*options, *(() if number % 3 else AOF))) for number in range(6)]
    join(nodes, 3)
    wait_until_in_sync(nodes)
    return nodes


def test_kills_lose_no_write(nodes, seed):
    count = int(os.environ.get("SOAK_KILLS", "1000"))
    numbers, failed = iter(range(1, count + 1)), threading.Event()
    down = threading.Semaphore(2)  # three of the five keepers stay

    def kill_one(group, slots, chance):
        with down:
            wait_until_in_sync(group)
            primary, replica = primary_first(group)
            victim = primary if chance.random() < 0.9 else replica
            if chance.random() < 0.5:  # asynchronous replication would lose the writes after this
                ask(primary, "CLIENT", "KILL", "TYPE", "replica")
            time.sleep(chance.uniform(0, 0.03))
            kill(victim)
            if chance.random() < 0.5:
                delete_data(victim)
            if chance.random() < 0.5:  # otherwise it is back before the failover
                history.advance(slots)
            victim.start()
        history.advance(slots)
        wait_until_in_sync(group)

    def kill_repeatedly(index):
        chance = random.Random(seed + index)
        try:
            while not failed.is_set() and (number := next(numbers, None)):
                kill_one(nodes[index::3], SLOTS[index], chance)
                if number % 50 == 0:
                    print(f"{number} kills, {history}", flush=True)
        except BaseException:
            failed.set()
            raise

    with History(nodes, ALL_SLOTS, pause_s=0.015) as history, ThreadPoolExecutor(3) as pool:
        try:
            list(pool.map(kill_repeatedly, range(3)))
        finally:
            failed.set()
    print(f"{count} kills, {history}: none lost or stale")


def test_cpu_hogs_cause_no_failover(nodes):
    seconds = 60 * float(os.environ.get("SOAK_MINUTES", "30"))
    count = int(os.environ.get("SOAK_HOGS", str(4 * len(os.sched_getaffinity(0)))))
    spin = f"import time\nend = time.monotonic() + {seconds}\nwhile time.monotonic() < end: pass"

    def primaries():
        return {(group["primary"], group["epoch"]) for node in nodes for group in groups(node)}

    with History(nodes, ALL_SLOTS) as history:
        before, version = primaries(), int(status(nodes[0])["record_version"])
        # Like the servers, each has its own session, since Linux may share the CPUs equally between sessions.
        hogs = [subprocess.Popen([sys.executable, "-c", spin], start_new_session=True) for _ in range(count)]
        try:
            end = time.monotonic() + seconds
            while time.monotonic() < end:
                time.sleep(1)
                history.advance()
                assert primaries() == before, "a false failover"
        finally:
            for hog in hogs:
                hog.kill()
                hog.wait()
    changes = int(status(nodes[0])["record_version"]) - version
    print(f"{seconds / 60:g} minutes beside {count} hogs, load average {os.getloadavg()[1]:.1f}: no failover, {changes} record changes, {history}")
