"""The procedures of docs/reference/helm.md work as they are written. They run on the chart's containers, with a stand-in for kubectl."""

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
# The stand-in for kubectl hands its arguments to the test, which owns the containers.
KUBECTL = """
import json, socket, sys
with socket.socket(socket.AF_UNIX) as connection:
    connection.connect("kubectl.sock")
    connection.sendall(json.dumps([sys.argv[1:], sys.stdin.read() if sys.argv[1] == "create" else ""]).encode() + b"\\n")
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
        """The exit status, the output and the errors of a kubectl command."""
        output = ""
        match arguments:
            case ["exec", pod, *rest]:
                # Like kubectl, this runs the command as the pod's user. By default, crun would run it as root.
                command = [*self.containers[pod].crun, "exec", "--user", "999:0", "test", *rest[rest.index("--") + 1:]]
                done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=WAIT_SECONDS_MIN)
                return done.returncode, done.stdout, done.stderr
            case ["get", "pod", pod, "-o", "jsonpath={.status.podIP}"]:
                output = self.addresses[pod]
            case ["scale", "statefulset", name, "--replicas", "0"] if name == NAME:
                self.stop_pods(self.pods)
            case ["scale", "statefulset", name, "--replicas", count] if (name, int(count)) == (NAME, len(self.pods)):
                for pod in self.pods:
                    self.start(pod)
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

    def start_restore_pod(self, pod):
        claims = {f"data-{name}": self.dir / f"data-{name}" for name in self.pods} | {f"{NAME}-backups": self.dir / f"backups-{NAME}-backup"}
        directories = {volume["name"]: claims[volume["persistentVolumeClaim"]["claimName"]] for volume in pod["volumes"]}
        [container] = pod["containers"]
        volumes = {mount["mountPath"]: directories[mount["name"]] for mount in container["volumeMounts"]}
        self.containers["restore"] = self.run("restore", volumes, [], {}, entrypoint=container["command"], uid=pod["securityContext"]["runAsUser"])

    def follow(self, headings, **variables):
        """Runs the commands of those sections in one shell, with these variables in place of the page's examples."""
        variables |= {"name": NAME, "pods": len(self.pods)}
        commands = "".join(block for heading in headings for block in blocks_of(heading, "sh"))
        script = "".join(f"{name}={value}\n" for name, value in variables.items()) + re.sub(r"^name=slotwise .*", "", commands, flags=re.M)
        script = f'kubectl() {{ {shlex.join([sys.executable, "-S", "-c", KUBECTL])} "$@"; }}\n{script}'
        [manifest] = blocks_of("Prepare the restore", "yaml")
        (self.dir / "restore-pod.yaml").write_text(manifest)
        log = self.dir / "shell.log"
        with socket.socket(socket.AF_UNIX) as listener, log.open("w") as output:
            listener.bind(str(self.dir / "kubectl.sock"))
            listener.listen()
            shell = subprocess.Popen(["timeout", "180", "sh", "-euc", script], cwd=self.dir, stdin=subprocess.DEVNULL, stdout=output, stderr=output,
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
        release.containers[f"{pod}/meet"].stop("KILL")
        shutil.rmtree(scratch / f"data-{pod}")
        release.start(pod)
        release.wait_until_healthy(pod)
        symptom = "expected cluster_lossless_single_copy_groups:0" if lossless else "is a primary without a replica"
        wait_until(lambda: symptom in release.helm_test()[1], 60, "helm test to report the single copy")
        assert release.helm_test()[0] == 1

        release.follow(["Shell functions for a cluster", "Replace a lost volume"], lost=lost)
        release.wait_until_the_test_passes()
        release.check_pairs()
        assert release.values_seen_from(pod) == {"kept"}
        assert [other for other in release.pods if old_id in release.cli(other, "cluster", "nodes")] == []
