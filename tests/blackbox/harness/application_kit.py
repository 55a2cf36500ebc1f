"""Applications that are configured for Sentinel, running through faults of a standalone group or of Redis with Sentinel.

The applications are in libraries/applications. A process gets its library and role as arguments, and its settings as JSON in $SETTINGS.
A producer writes a key or enqueues a job named `item-NUMBER` at intervals, and a worker runs those jobs. Each appends a JSON line to its
journal for every outcome: the monotonic time, and either the number or the text of an error.
"""

import itertools
import json
import os
import re
import signal
import subprocess
import time
from collections import defaultdict
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from pathlib import Path

import group_kit
import programs
import sentinel_kit
from cluster_kit import ask, kill, shut_down
from lossless_kit import AOF
from process_kit import repeating
from support import ROOT, wait_until

PASSWORD = "secret"
PROGRAMS = ROOT / "tests/blackbox/libraries/applications"
PYTHON = ROOT / "target/venv-queues/bin/python"
NODE_PACKAGES = Path(os.environ.get("NODE_MODULES_HOME", ROOT / "target/node"))
PROBE = "Probe"
PROBE_SECONDS = 0.02
#: Longer than the longest backoff of a library, and than BullMQ needs to recover a job.
RESUME_SECONDS = 45
FAULTS = ("kill", "freeze", "stop", "failover", "kill and restart", "kill a replica", "kill", "freeze", "stop", "freeze a replica")


@dataclass(frozen=True)
class Application:
    library: str
    package: str | None  # of Node.js; None for a Python library
    db: int
    interval: float  # seconds between a producer's requests
    stored: tuple = (("KEYS", "item-*"),)  # requests whose replies name the keys, or the jobs that are queued, begun or failed
    roles: tuple = ("producer",)


def job_queue(library, package, db, interval, *stored):
    return Application(library, package, db, interval, tuple(tuple(it.split()) for it in stored), ("producer", "worker"))


APPLICATIONS = (
    Application("redis-py", None, 1, 0.05),
    Application("ioredis", "ioredis", 2, 0.05),
    Application("node-redis", "redis", 3, 0.05),
    job_queue("Celery", None, 4, 0.2, "LRANGE celery 0 -1", "HVALS unacked"),
    # Celery's worker pops a job and then records it in a second request. A lost connection between the two drops the job with any server,
    # so only a queue without a worker shows whether the server keeps Celery's jobs.
    Application("Celery without a worker", None, 7, 0.2, (("LRANGE", "celery", 0, -1),)),
    job_queue("RQ", None, 5, 0.4, "LRANGE rq:queue:jobs 0 -1", "LRANGE rq:queue:jobs:intermediate 0 -1", "ZRANGE rq:wip:jobs 0 -1",
              "ZRANGE rq:failed:jobs 0 -1"),
    job_queue("BullMQ", "bullmq", 6, 0.2, "LRANGE bull:jobs:wait 0 -1", "LRANGE bull:jobs:active 0 -1"),
)


class Group:
    """Three members with a password and the AOF."""

    name = group_kit.NAME

    def __init__(self, servers, *extra):
        self.servers = group_kit.members(servers, *AOF, "--requirepass", PASSWORD, *extra)
        for one in self.servers:
            one.login = (PASSWORD,)
            one.start()
        self.sentinel_ports = [one.sentinel_port for one in self.servers]

    def settle(self):
        """Waits until every server is in sync, and returns the primary."""
        return group_kit.formed(self.servers)[0]

    def fail_over(self, number):
        return group_kit.ask_sentinel(self.servers[number % 3], "FAILOVER", self.name)


class RedisWithSentinel:
    """Three servers of Redis 8 with a password and the AOF, and three Sentinels. Faults spare the Sentinels."""

    name = "mine"

    def __init__(self, servers, down_after_ms):
        lines = f"requirepass {PASSWORD}\nsentinel auth-pass mine {PASSWORD}\nsentinel down-after-milliseconds mine {down_after_ms}\n"
        watched = sentinel_kit.Watched(sentinel_kit.Deployment(servers, "r8,r8,r8"), *AOF, "--requirepass", PASSWORD, "--masterauth", PASSWORD,
                                       lines=lines, login=(PASSWORD,), sentinels=["r8"] * 3, quick=False)
        self.nodes, self.sentinels = watched.nodes, watched.sentinels
        self.servers = [node.server for node in self.nodes]
        self.sentinel_ports = [one.port for one in self.sentinels]

    def settle(self):
        def is_calm(sentinel):
            primary = sentinel_kit.fields(sentinel_kit.ask(sentinel, "MASTER", self.name))
            replicas = sentinel_kit.replicas_known_to(sentinel).values()
            return primary[b"flags"] == b"master" and [(it[b"flags"], it[b"master-link-status"]) for it in replicas] == [(b"slave", b"ok")] * 2

        def primary():
            port = sentinel_kit.agreed_port(self.sentinels)
            others = [node for node in self.nodes if node.port != port]
            is_settled = all(node.info().get("master_port") == str(port) and node.link_up() for node in others) and all(map(is_calm, self.sentinels))
            return is_settled and next(one for one in self.servers if one.port == port)

        return wait_until(primary, sentinel_kit.FAILOVER_SECONDS_MAX, "the Sentinels and servers to agree")

    def fail_over(self, number):
        return ask(self.sentinels[number % 3], "SENTINEL", "FAILOVER", self.name)


class Journal:
    """The outcomes of one client."""

    def __init__(self, interval):
        self.interval = interval
        self.successes = []  # (time, number)
        self.errors = []

    def poll(self):
        """Reads new outcomes."""

    def has_succeeded_since(self, moment):
        self.poll()
        return any(at > moment for at, _ in self.successes[-3:])

    def numbers(self):
        self.poll()
        return {number for _, number in list(self.successes)}

    def pause(self, began):
        """The longest time without a success since `began`, less the client's own interval."""
        times = sorted([began, *(at for at, _ in list(self.successes) if at > began)])
        return max(0, max(later - earlier for earlier, later in itertools.pairwise(times)) - self.interval)


class Probe(Journal):
    """Writes to each server directly, without asking a Sentinel. So it shows when any server acknowledges writes."""

    def __init__(self, servers, interval):
        super().__init__(interval)
        self.servers, self.clients, self.counter = servers, {}, itertools.count()

    def step(self, at, _turn):
        number = next(self.counter)
        try:
            if at not in self.clients:
                self.clients[at] = self.servers[at].client()
            if self.clients[at].call("SET", f"item-{number}", number) == b"OK":
                self.successes.append((time.monotonic(), number))
        except OSError:
            if client := self.clients.pop(at, None):
                client.close()
        time.sleep(self.interval)


class Process(Journal):
    """A producer or a worker. A worker that exits is restarted, as a service manager would."""

    def __init__(self, application, role, directory, **settings):
        super().__init__(settings["interval"])
        self.role, self.exits, self.offset = role, 0, 0
        self.journal, self.log = (Path(directory, f"{application.library}-{role}.{kind}") for kind in ("journal", "log"))
        self.journal.touch()
        if application.package and not (NODE_PACKAGES / "node_modules" / application.package).is_dir():
            programs.skip(f"{application.package} is not installed in {NODE_PACKAGES}; run {programs.INSTALL}")
        interpreter, script = (programs.node(), "clients.js") if application.package else (programs.require(PYTHON), "clients.py")
        self.command = [interpreter, PROGRAMS / script, application.library, role]
        settings |= {"password": PASSWORD, "db": application.db, "journal": str(self.journal)}
        # Nothing is inherited: $CELERY_BROKER_URL, for example, would redirect a client to another server.
        self.environment = {"SETTINGS": json.dumps(settings), "NODE_MODULES_HOME": str(NODE_PACKAGES)}
        self.start()

    def start(self):
        with self.log.open("ab") as log:
            self.process = subprocess.Popen(self.command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, cwd=self.log.parent,
                                            env=self.environment, start_new_session=True)

    def end(self):
        with suppress(ProcessLookupError):
            os.killpg(self.process.pid, signal.SIGKILL)
        self.process.wait()

    def poll(self):
        with self.journal.open("rb") as journal:
            journal.seek(self.offset)
            lines = [line for line in journal.read().splitlines(keepends=True) if line.endswith(b"\n")]
        self.offset += sum(map(len, lines))
        for at, outcome in map(json.loads, lines):
            (self.errors if isinstance(outcome, str) else self.successes).append((at, outcome))
        if self.process.poll() is not None:
            assert self.role == "worker", f"a producer has exited: {self.describe()}"
            self.exits += 1
            self.end()
            self.start()

    def describe(self):
        return f"{self.log.stem}, last errors {self.errors[-3:]}, log:\n{self.log.read_text(errors='replace')[-2000:]}"


class Run(ExitStack):
    """All applications and the probe, running against a Group or a RedisWithSentinel.

    Without a `timeout`, the libraries keep their defaults. `slowdown` multiplies all intervals.
    """

    def __init__(self, deployment, directory, timeout=0, slowdown=1):
        super().__init__()
        self.deployment, self.directory, self.timeout, self.slowdown = deployment, directory, timeout, slowdown
        self.clients = {}  # by library and role
        self.pauses = defaultdict(list)  # by fault and client: the seconds in each round
        self.rounds = 0

    def __enter__(self):
        with ExitStack() as stack:
            self.primary = self.deployment.settle()
            self.probe = self.clients[PROBE, "producer"] = Probe(self.deployment.servers, PROBE_SECONDS * self.slowdown)
            self.check_probe = stack.enter_context(repeating(self.probe.step, len(self.deployment.servers)))
            for application in APPLICATIONS:
                for role in application.roles:
                    process = Process(application, role, self.directory, name=self.deployment.name, ports=self.deployment.sentinel_ports,
                                      timeout=self.timeout, interval=application.interval * self.slowdown)
                    stack.callback(process.end)
                    self.clients[application.library, role] = process
            self.wait_for_clients()
            self.push(stack.pop_all())
        return self

    def idle_clients(self, moment):
        self.check_probe()
        return [client for client in self.clients.values() if not client.has_succeeded_since(moment)]

    def wait_for_clients(self):
        moment = time.monotonic()
        try:
            wait_until(lambda: not self.idle_clients(moment), RESUME_SECONDS, "the clients")
        except TimeoutError:
            stuck = (client.describe() if isinstance(client, Process) else PROBE for client in self.idle_clients(moment))
            raise AssertionError("\n".join(["These clients make no progress:", *stuck])) from None

    def outage(self, seconds_max):
        """Lasts until a server accepts writes, and then until all clients have resumed, or for `seconds_max`."""
        def has_written():
            # A server's reply may have been on its way, but only one.
            return len(self.probe.successes) > count + 1

        count = len(self.probe.successes)
        wait_until(has_written, sentinel_kit.FAILOVER_SECONDS_MAX, "a server to accept writes")
        moment = time.monotonic()
        while self.idle_clients(moment) and time.monotonic() < moment + seconds_max:
            time.sleep(0.05)

    def round(self, fault, outage_seconds_max):
        """Causes a fault and repairs it. Returns the pause of each client, once the servers are in sync and all clients work."""
        replicas = [one for one in self.deployment.servers if one is not self.primary]
        victim = replicas[self.rounds % 2] if fault.endswith("a replica") else self.primary
        began = time.monotonic()
        if fault == "failover":
            assert (reply := self.deployment.fail_over(self.rounds)) == b"OK", reply
            wait_until(lambda: self.deployment.settle() is not victim, 20, "another primary")
        elif fault.startswith("freeze"):
            with victim.suspended():
                self.outage(outage_seconds_max)
        else:
            (shut_down if fault == "stop" else kill)(victim)
            if fault != "kill and restart":
                self.outage(outage_seconds_max)
            victim.start()
        self.deployment.settle()
        self.wait_for_clients()
        self.primary = self.deployment.settle()
        self.rounds += 1
        pauses = {name: client.pause(began) for name, client in self.clients.items()}
        for name, seconds in pauses.items():
            self.pauses[fault, name].append(seconds)
        return pauses

    def stored(self, application):
        with self.deployment.settle().client() as client:
            client.must("SELECT", application.db)
            return {int(number) for reply in client.transaction(application.stored) for number in re.findall(rb"item-(\d+)", b" ".join(reply))}

    def audit(self):
        """By library: how many writes or jobs were acknowledged, and the numbers of those that are not stored and have not run."""
        applications = (Application(PROBE, None, 0, PROBE_SECONDS), *APPLICATIONS)
        acknowledged = {it: self.clients[it.library, "producer"].numbers() for it in applications}
        missing = {it: acknowledged[it] - self.stored(it) for it in applications}
        self.wait_for_clients()  # a job may have been on its way to the worker
        for it in applications:
            if worker := self.clients.get((it.library, "worker")):
                missing[it] -= self.stored(it) | worker.numbers()
        return {it.library: (len(acknowledged[it]), sorted(missing[it])) for it in applications}
