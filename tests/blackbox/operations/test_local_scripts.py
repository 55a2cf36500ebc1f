"""tools/group.sh and tools/create-cluster.sh start and stop servers on one machine."""

import os
import signal
import socket
import subprocess
from contextlib import ExitStack

import ports
import programs
import pytest
import support
from lossless_kit import PATIENT
from support import ROOT, WAIT_SECONDS_MIN, Client, wait_until


class Script(ExitStack):
    """A script with ports and a directory of its own. Servers that it leaves running are killed."""

    def __init__(self, name, scratch):
        super().__init__()
        self.program, self.scratch, self.dir = ROOT / "tools" / name, scratch, scratch / "the servers"
        self.first = {variable: ports.free_range(3) for variable in ("PORT", "SENTINEL_PORT", "HTTP_PORT")}
        self.ports = range(self.first["PORT"], self.first["PORT"] + 3)
        self.callback(lambda: [os.kill(pid, signal.SIGKILL) for pid in map(self.pid, self.ports) if pid])

    def run(self, *arguments, status=0):
        env = {**os.environ, **{name: str(port) for name, port in self.first.items()},
               "DIR": self.dir.name, "NODES": "3", "REPLICAS": "0", "SLOTWISE": str(support.default_slotwise())}
        done = subprocess.run([self.program, *arguments], env=env, cwd=self.scratch, capture_output=True, text=True, timeout=300)
        assert done.returncode == status, done.stdout + done.stderr
        return done.stdout + done.stderr

    def pid(self, port):
        """The process ID of a running server, or None."""
        try:
            pid = int((self.dir / str(port) / "slotwise.pid").read_text())
            return pid if os.path.samefile(f"/proc/{pid}/cwd", self.dir / str(port)) else None
        except OSError:
            return None


def ask(port, *words, password=None):
    with Client(("127.0.0.1", port), timeout=WAIT_SECONDS_MIN) as client:
        if password:
            client.must("AUTH", password)
        return client.call(*words)


@pytest.mark.parametrize("password", [None, "two words"])
def test_one_command_starts_a_group_that_keeps_its_data_until_it_is_cleaned(scratch, password):
    with Script("group.sh", scratch) as script:
        def start():
            printed = script.run("start", *PATIENT, *(("--requirepass", password) if password else ()))
            assert all(b"group_members_in_sync:3" in ask(port, "INFO", "group", password=password) for port in script.ports)
            sentinel = script.first["SENTINEL_PORT"] + 2
            _, primary = ask(sentinel, "SENTINEL", "GET-MASTER-ADDR-BY-NAME", "jobs", password=password)
            assert f"redis-cli -p {int(primary)}\n" in printed and f"127.0.0.1:{sentinel}" in printed
            return int(primary)

        primary = start()
        assert ask(primary, "INCR", "key", password=password) == 1
        replica = next(port for port in script.ports if port != primary)
        before = script.pid(primary)
        os.kill(script.pid(replica), signal.SIGKILL)
        wait_until(lambda: b"in_sync=0" in ask(primary, "INFO", "group", password=password), 20, "the replica to be dropped")
        start()
        assert all(map(script.pid, script.ports)) and script.pid(primary) == before, "only the missing member is started"

        script.run("stop")
        assert not any(map(script.pid, script.ports))
        assert ask(start(), "INCR", "key", password=password) == 2
        pids = list(map(script.pid, script.ports))
        script.run("clean")
        assert not script.dir.exists() and not any(os.path.exists(f"/proc/{pid}/cwd") for pid in pids)


@pytest.mark.parametrize("name", ["group.sh", "create-cluster.sh"])
def test_a_server_that_cannot_start_is_reported_with_the_reason(scratch, name):
    with Script(name, scratch) as script:
        assert "no-such-option" in script.run("start", "--no-such-option", "1", status=1)
        assert f"tools/{name} clean" in script.run(status=2)


def test_a_group_does_not_wait_for_a_member_whose_port_is_taken(scratch):
    with Script("group.sh", scratch) as script, socket.create_server(("127.0.0.1", script.ports[1])):
        assert f"port {script.ports[1]} has ended" in script.run("start", status=1)


def test_two_commands_start_a_cluster(scratch):
    programs.require("redis-cli")
    with Script("create-cluster.sh", scratch) as script:
        script.run("start", "--cluster-node-timeout", "60000")
        script.run("create")
        wait_until(lambda: b"cluster_state:ok" in ask(script.ports[0], "CLUSTER", "INFO"), 30, "the cluster to be up")
        script.run("stop")
        assert not any(map(script.pid, script.ports))
