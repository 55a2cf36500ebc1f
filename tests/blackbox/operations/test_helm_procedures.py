"""The procedures of docs/reference/helm.md work as they are written. They run on the chart's containers, with a stand-in for kubectl."""

import base64
import json
import os
import re
import select
import shlex
import shutil
import signal
import socket
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

import pytest
import yaml
from helm_kit import NAME, SECURE, TIMING, Release, blocks_of
from image_kit import Container
from support import WAIT_SECONDS_MIN, wait_until

pytestmark = pytest.mark.root

KEYS = [f"key-{number}" for number in range(8)]
# The stand-in for kubectl and helm hands its arguments to the test, which owns the containers.
KUBECTL = """
import json, socket, sys
with socket.socket(socket.AF_UNIX) as connection:
    connection.connect("kubectl.sock")
    has_input = sys.argv[1] == "create" or "-i" in sys.argv or "/dev/stdin" in sys.argv
    connection.sendall(json.dumps([sys.argv[1:], sys.stdin.read() if has_input else ""]).encode() + b"\\n")
    status, output, errors = json.load(connection.makefile())
print(output, end="")
print(errors, end="", file=sys.stderr)
sys.exit(status)
"""


class OperatedRelease(Release):
    """A release on which the commands of the manual can run."""

    def stop_pods(self, pods):
        containers = [container for name, container in self.containers.items() if name.partition("/")[0] in pods]
        with ThreadPoolExecutor(len(containers)) as threads:
            assert set(threads.map(Container.stop, containers)) == {0}

    def kubectl(self, arguments, text):
        """The exit status, the output and the errors of a command of kubectl or helm."""
        output = ""
        match arguments:
            case ["exec", "-i", pod, *rest] | ["exec", pod, *rest]:
                # Like kubectl, this runs the command as the pod's user. By default, crun would run it as root.
                command = [*self.containers[pod].crun, "exec", "--user", "999:0", "test", *rest[rest.index("--") + 1:]]
                done = subprocess.run(command, input=text, capture_output=True, text=True, timeout=WAIT_SECONDS_MIN)
                return done.returncode, done.stdout, done.stderr
            case ["get", "pod", pod, "-o", "jsonpath={.status.podIP}"]:
                output = self.addresses[pod]
            case ["get", "secret", secret, "-o", "jsonpath={.data.password}"]:
                output = base64.b64encode(self.secrets[secret]["password"].encode()).decode()
            case ["patch", "secret", secret, "--patch-file", "/dev/stdin"]:
                self.secrets[secret] |= json.loads(text)["stringData"]
            case ["upgrade", "cache", "deploy/helm/slotwise", "--wait", "--timeout", _, "--values", "values.yaml", *options]:
                self.roll(options)
            case ["scale", "statefulset", name, "--replicas", "0"] if name == NAME:
                self.stop_pods(self.pods)
            case ["scale", "statefulset", name, "--replicas", count] if (name, int(count)) == (NAME, len(self.pods)):
                for pod in self.pods:
                    self.start(pod)
            case ["switch-applications"]:  # a test puts this where the manual says so
                self.switch_applications()
            case ["create", "-f", "-"]:
                self.start_restore_pod(yaml.safe_load(text)["spec"])
            case ["wait", "--for=condition=Ready", "pod/restore", _]:
                self.wait_for("restore", lambda: self.containers["restore"].execute("true").returncode == 0)
            case ["delete", "pod", "restore"]:
                self.containers.pop("restore").stop("KILL")
            case ["wait", "--for=delete", *_] | ["patch", "cronjob", *_]:
                pass  # scaling has already waited for the pods, and no CronJob runs by itself here
            case _:
                raise AssertionError(f"teach this function: kubectl {arguments}")
        return 0, output, ""

    def roll(self, options):
        """Replaces the pods one at a time, as an upgrade does. After each, all servers must work together again."""
        self.change_values(self.values, *options)
        for pod in reversed(self.pods):
            assert self.containers[pod].stop() == 0
            self.start(pod)
            self.wait_until_healthy(pod)
            wait_until(lambda: all(re.search("(group|lossless)_in_sync:1", self.status(other)) for other in self.pods), 60, "all to be in sync")

    def status(self, pod):
        return self.cli(pod, *(("info", "group") if self.values["mode"] == "group" else ("cluster", "info")))

    def pods_that_accept(self, password):
        command = ("env", f"REDISCLI_AUTH={password}", "sh", "-c", "redis-cli $CLI_TLS_OPTIONS ping")
        return [pod for pod in self.pods if self.containers[pod].execute(*command).stdout.strip() == "PONG"]

    def switch_applications(self):
        """Every server must accept the old and the new password at this point."""
        for password in {self.password, *self.secrets[NAME].values()}:
            assert self.pods_that_accept(password) == list(self.pods)

    def change_password(self, heading):
        [preparation] = blocks_of("Change the password", "sh")
        before, after = blocks_of(heading, "sh")
        self.run_script(f"{preparation}{before}kubectl switch-applications\n{after}", release="cache", secret=NAME)
        assert self.pods_that_accept(self.password) == []
        self.password = self.secrets[NAME]["password"]
        assert self.pods_that_accept(self.password) == list(self.pods)

    def start_restore_pod(self, pod):
        claims = {f"data-{name}": self.dir / f"data-{name}" for name in self.pods} | {f"{NAME}-backups": self.dir / f"backups-{NAME}-backup"}
        directories = {volume["name"]: claims[volume["persistentVolumeClaim"]["claimName"]] for volume in pod["volumes"]}
        [container] = pod["containers"]
        volumes = {mount["mountPath"]: directories[mount["name"]] for mount in container["volumeMounts"]}
        self.containers["restore"] = self.run("restore", volumes, [], {}, entrypoint=container["command"], uid=pod["securityContext"]["runAsUser"])

    def follow(self, headings, **variables):
        """Runs the commands of those sections in one shell, with these variables in place of the page's examples."""
        self.run_script("".join(block for heading in headings for block in blocks_of(heading, "sh")), **variables)

    def run_script(self, commands, **variables):
        variables |= {"name": NAME, "pods": len(self.pods)}
        script = "".join(f"{name}={value}\n" for name, value in variables.items()) + re.sub(r"^name=slotwise .*", "", commands, flags=re.M)
        script = f'kubectl() {{ {shlex.join([sys.executable, "-S", "-c", KUBECTL])} "$@"; }}\nhelm() {{ kubectl "$@"; }}\n{script}'
        (self.dir / "kubectl.sock").unlink(missing_ok=True)
        [manifest] = blocks_of("Prepare the restore", "yaml")
        (self.dir / "restore-pod.yaml").write_text(manifest)
        log = self.dir / "shell.log"
        with socket.socket(socket.AF_UNIX) as listener, log.open("w") as output:
            listener.bind(str(self.dir / "kubectl.sock"))
            listener.listen()
            shell = subprocess.Popen(["timeout", "500", "sh", "-euc", script], cwd=self.dir, stdin=subprocess.DEVNULL, stdout=output, stderr=output,
                                     start_new_session=True)
            try:
                while shell.poll() is None:
                    if select.select([listener], [], [], 0.1)[0]:
                        with listener.accept()[0] as connection, connection.makefile() as request:
                            connection.sendall(json.dumps(self.kubectl(*json.loads(request.readline()))).encode())
            finally:
                if shell.poll() is None:
                    os.killpg(shell.pid, signal.SIGKILL)
        assert shell.wait() == 0, log.read_text()

    def wait_until_the_test_passes(self):
        wait_until(lambda: self.helm_test()[0] == 0, 90, "helm test to pass")

    def write_keys(self, value):
        for key in KEYS:
            assert any(self.cli(pod, "-c", "set", key, value) == "OK" for pod in self.pods)

    def values_seen_from(self, pod):
        return {self.cli(pod, "-c", "get", key) for key in KEYS}

    def check_pairs(self):
        pods = list(self.pods)
        for pair in zip(pods[::2], pods[1::2]):
            [replica] = [pod for pod in pair if self.cli(pod, "role").startswith("slave")]
            [primary] = set(pair) - {replica}
            assert f"master_host:{self.addresses[primary]}" in self.cli(replica, "info", "replication").split()


@pytest.mark.parametrize("mode, headings", [
    ("single", ["Restore a single server"]),
    ("group", ["Restore a group"]),
    ("cluster", ["Shell functions for a cluster", "Restore a cluster"]),
], ids=["single", "group", "cluster"])
def test_a_backup_is_restored(image, scratch, mode, headings):
    values = SECURE | {"mode": mode, "directives": TIMING, "backup": {"enabled": True}, "group": {"proxy": {"enabled": False}}}
    with OperatedRelease(image, scratch, values) as release:
        release.install()
        release.wait_until_the_test_passes()
        release.write_keys("saved")
        backup = release.back_up()
        release.write_keys("damaged")

        release.follow(["Prepare the restore", *headings, "Finish the restore"], backup=f"/backups/{backup.name}")
        release.wait_until_the_test_passes()
        for pod in release.pods:
            assert release.values_seen_from(pod) == {"saved"}
            assert list((scratch / f"data-{pod}").glob("before-restore-*/appendonlydir")), "the old data is kept"
        if mode == "cluster":
            release.check_pairs()


@pytest.mark.parametrize("lossless, lost", [(True, 2), (False, 3)], ids=["lossless-primary", "ordinary-replica"])
def test_a_lost_volume_fails_the_test_until_it_is_replaced(image, scratch, lossless, lost):
    pod = f"{NAME}-{lost}"
    with OperatedRelease(image, scratch, SECURE | {"mode": "cluster", "cluster": {"lossless": lossless}, "directives": TIMING}) as release:
        release.install()
        release.wait_until_the_test_passes()
        release.write_keys("kept")
        old_id = release.cli(pod, "cluster", "myid")
        release.containers[pod].stop("KILL")
        shutil.rmtree(scratch / f"data-{pod}")
        release.start(pod)
        release.wait_for(pod, lambda: release.cli(pod, "ping") == "PONG")
        assert " 503 " in release.containers[pod].http(release.addresses[pod], "/ready")
        assert "cluster_known_nodes:1" in release.cli(pod, "cluster", "info").split()
        assert release.helm_test()[0] == 1

        release.follow(["Shell functions for a cluster", "Replace a lost volume"], lost=lost)
        release.wait_until_the_test_passes()
        release.check_pairs()
        assert release.values_seen_from(pod) == {"kept"}
        assert [other for other in release.pods if old_id in release.cli(other, "cluster", "nodes")] == []


@pytest.mark.parametrize("mode", ["group", "cluster"])
def test_the_password_changes_while_the_servers_keep_working_together(image, scratch, mode):
    with OperatedRelease(image, scratch, {"mode": mode, "directives": TIMING, "group": {"proxy": {"enabled": False}}}) as release:
        release.install()
        release.wait_until_the_test_passes()
        release.write_keys("kept")
        release.change_password("In a group or a cluster")
        release.wait_until_the_test_passes()
        assert release.values_seen_from(f"{NAME}-0") == {"kept"}


def test_the_password_of_a_single_server_changes_twice_without_a_restart(image, scratch):
    pod = f"{NAME}-0"
    with OperatedRelease(image, scratch, {"tls": SECURE["tls"]}) as release:
        release.install()
        for _ in range(2):
            release.change_password("On a single server")
        assert release.containers[pod].stop() == 0
        release.start(pod)
        release.wait_until_healthy(pod)
        assert release.pods_that_accept(release.password) == [pod]
