"""A release of the chart in the Kubernetes cluster that KUBECONFIG names, and an application that writes to it."""

import json
import os
import re
import secrets
import subprocess
import time
from itertools import pairwise
from pathlib import Path

from helm_kit import CHART, blocks_of, output_of
from support import wait_until

NAME = "slotwise"
POD_COUNTS = {"single": 1, "group": 3, "cluster": 6}
# How applications reach a release; see application.sh.
ROUTES = {"single": [NAME], "group": ["sentinel", f"{NAME}-primary"], "cluster": ["nodes"]}
COMMAND_SECONDS = 900


def setting(name):
    assert os.environ.get(name), f"Set {name}. See docs/internals/testing.md."
    return os.environ[name]


def wait_for(condition, what):
    """Like wait_until, but with a pause between attempts, each of which starts kubectl."""
    return wait_until(lambda: condition() or time.sleep(0.5), 75, what)


class Release:
    """A release in a namespace of its own, which enforces the restricted Pod Security level."""

    def __init__(self, mode):
        setting("KUBECONFIG")  # the user's default cluster is never used by accident
        self.mode = mode
        self.namespace = f"slotwise-test-{mode}-{secrets.token_hex(3)}"
        self.password = None
        self.pods = [f"{NAME}-{number}" for number in range(POD_COUNTS[mode])]
        self.values = {"mode": mode, "shards": 2, "resources": {"requests": {"cpu": "50m", "memory": "64Mi"}, "limits": {"memory": "512Mi"}},
                       "backup": {"enabled": True, "schedule": "0 0 29 2 *", "resources": {"requests": {"cpu": "20m"}}},
                       "group": {"proxy": {"resources": {"requests": {"cpu": "20m"}}}}, "directives": ["enable-debug-command local"]}
        if proxy_image := os.environ.get("SLOTWISE_PROXY_IMAGE"):
            self.values["group"]["proxy"]["image"] = proxy_image

    def __enter__(self):
        self.kubectl("create", "namespace", self.namespace)
        self.kubectl("label", "namespace", self.namespace, "pod-security.kubernetes.io/enforce=restricted")
        return self

    def __exit__(self, failure, *_):
        if failure:
            print(self.run("kubectl", "get", "pods", "--output", "wide").stdout, self.run("kubectl", "events", "--types", "Warning").stdout)
            for pod in [*self.pods, f"{NAME}-test"]:
                print(f"The log of {pod}:", self.run("kubectl", "logs", pod, "--tail", "100").stdout, sep="\n")
        self.kubectl("delete", "namespace", self.namespace, "--wait=false")

    def run(self, program, *arguments, text=""):
        return subprocess.run([program, "--namespace", self.namespace, *map(str, arguments)], input=text, capture_output=True, text=True,
                              timeout=COMMAND_SECONDS)

    def kubectl(self, *arguments, text=""):
        return output_of(self.run("kubectl", *arguments, text=text))

    def get(self, *arguments):
        return json.loads(self.kubectl("get", *arguments, "--output", "json"))

    def helm(self, verb, *options, chart=CHART, image=None):
        """Installs or upgrades the release with its current values."""
        repository, _, tag = (image or setting("SLOTWISE_IMAGE")).rpartition(":")
        values = self.values | {"image": {"repository": repository, "tag": tag}}
        return self.run("helm", verb, NAME, chart, "--values", "-", "--timeout", "10m", *options, text=json.dumps(values))

    def deploy(self, verb, **source):
        """Installs or upgrades the release, and waits until every pod has the new revision and the chart's test passes."""
        output_of(self.helm(verb, **source))
        self.wait_until_healthy()

    def wait_until_healthy(self):
        def is_rolled_out():
            servers = self.get("statefulset", NAME)
            status = servers["status"]
            counts = {status.get(field) for field in ("updatedReplicas", "readyReplicas", "availableReplicas")}
            return status.get("observedGeneration") == servers["metadata"]["generation"] and counts == {len(self.pods)}
        wait_until(lambda: is_rolled_out() or time.sleep(2), 150, "all servers to be ready")
        wait_for(lambda: self.run("helm", "test", NAME).returncode == 0, "helm test to pass")

    def cli(self, pod, *words):
        """What redis-cli prints in a server's pod."""
        return self.run("kubectl", "exec", pod, "--container", NAME, "--", "redis-cli", "--pass", self.password, *words).stdout.strip()

    def primary(self):
        return wait_for(lambda: next((pod for pod in self.pods if self.cli(pod, "role").startswith("master")), None), "a primary")

    def addresses(self):
        """The address of each server's pod, by the pod's UID."""
        pods = self.get("pods", "--selector", f"app={NAME}")["items"]
        return {pod["metadata"]["uid"]: (pod["metadata"]["name"], pod["status"].get("podIP")) for pod in pods}

    def replace_pods(self, pods):
        """Deletes pods at the same time. Returns the addresses of all pods, by name, once those have been replaced."""
        deleted = {uid for uid, (name, _) in self.addresses().items() if name in pods}
        self.kubectl("delete", "pod", *pods, "--wait=false")

        def replaced():
            current = self.addresses()
            addresses = dict(current.values())
            return not deleted & set(current) and len(addresses) == len(self.pods) and all(addresses.values()) and addresses
        return wait_for(replaced, "the new pods")

    def back_up(self):
        """Runs the CronJob once."""
        self.kubectl("create", "job", "backup-now", "--from", f"cronjob/{NAME}-backup")
        self.kubectl("wait", "job/backup-now", "--for", "condition=Complete", "--timeout", "5m")

    def follow(self, directory, headings, **variables):
        """Runs the commands of those sections of the chart's reference in one shell, with these variables in place of its examples."""
        [manifest] = blocks_of("Prepare the restore", "yaml")
        manifest = manifest.replace("REGISTRY/slotwise:TAG", setting("SLOTWISE_IMAGE")).replace("cpu: 500m", "cpu: 20m")
        (directory / "restore-pod.yaml").write_text(manifest)
        variables |= {"name": NAME, "pods": len(self.pods)}
        script = [f'kubectl() {{ command kubectl --namespace {self.namespace} "$@"; }}', *(f"{name}={value}" for name, value in variables.items())]
        script += [re.sub(r"^name=slotwise\b.*", "", block, flags=re.M) for heading in headings for block in blocks_of(heading, "sh")]
        output_of(subprocess.run(["sh", "-euc", "\n".join(script)], cwd=directory, stdin=subprocess.DEVNULL, capture_output=True, text=True,
                                 timeout=COMMAND_SECONDS))


class Application:
    """A pod that writes numbered keys through every route to a release, and remembers which writes were acknowledged."""

    def __init__(self, release):
        self.release = release
        self.routes = ROUTES[release.mode]
        container = {
            "name": "application", "image": setting("SLOTWISE_IMAGE"), "command": ["sleep", "infinity"], "env": [{"name": "NAME", "value": NAME}],
            "resources": {"requests": {"cpu": "100m"}}, "securityContext": {"allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]}},
            "volumeMounts": [{"name": "state", "mountPath": "/state"}],
        }
        pod = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "application"}, "spec": {
            "containers": [container], "volumes": [{"name": "state", "emptyDir": {}}], "terminationGracePeriodSeconds": 1,
            "securityContext": {"runAsNonRoot": True, "runAsUser": 999, "seccompProfile": {"type": "RuntimeDefault"}},
        }}
        release.kubectl("create", "--filename", "-", text=json.dumps(pod))
        release.kubectl("wait", "pod/application", "--for", "condition=Ready", "--timeout", "5m")
        self.shell("cat >/state/application.sh; touch /state/acknowledged", Path(__file__).with_name("application.sh").read_text())
        self.use_password(release.password)

    def shell(self, script, text=""):
        return self.release.kubectl("exec", "application", "--stdin", "--", "sh", "-c", script, text=text)

    def now(self):
        """The time in the pod, whose clock can differ from this machine's."""
        return float(self.shell("date +%s.%N"))

    def use_password(self, password):
        self.shell("cat >/state/password.new && mv /state/password.new /state/password", password)

    def start(self):
        self.shell("rm -f /state/stop")
        for route in self.routes:
            self.shell(f"(touch /state/running-{route}; sh /state/application.sh write {route}; rm /state/running-{route}) >/dev/null 2>&1 </dev/null &")
        self.wait_for_writes()

    def stop(self):
        self.shell("touch /state/stop")
        wait_for(lambda: "running" not in self.shell("ls /state"), "the writers to stop")

    def times(self, route, since):
        """When the writes through a route were acknowledged."""
        lines = (line.split() for line in self.shell("cat /state/acknowledged").splitlines())
        return [float(when) for when, key in lines if key.startswith(f"{route}:") and float(when) >= since]

    def wait_for_writes(self):
        since = self.now()
        wait_for(lambda: all(len(self.times(route, since)) >= 20 for route in self.routes), "writes to be acknowledged")

    def longest_pause(self, route, since):
        """When the longest time without an acknowledged write began and ended."""
        return max(pairwise([since, *self.times(route, since)]), key=lambda pause: pause[1] - pause[0])

    def wait_for_names(self, addresses):
        """Waits until DNS gives these addresses for the pods with these names, and returns the time."""
        waits = (f"until getent hosts {pod}.{NAME} | grep -q '^{address} '; do sleep 0.2; done" for pod, address in addresses.items())
        return float(self.shell("; ".join([*waits, "date +%s.%N"])))

    def check_writes(self):
        """Checks that the release has every acknowledged write, and returns their number."""
        keys = [line.split()[1] for line in self.shell("cp /state/acknowledged /state/snapshot && cat /state/snapshot").splitlines()]

        def read():
            values = self.shell(f"sh /state/application.sh read {self.routes[0]} || true").splitlines()
            # A missing key is an empty line. Any other line is an error, after which reading is tried again.
            return len(values) == len(keys) and set(values) <= {"", *keys} and values
        lost = [key for key, value in zip(keys, wait_for(read, "a reply for every key")) if value != key]
        assert keys and not lost, f"{len(lost)} of {len(keys)} acknowledged writes are lost, first {lost[:3]}"
        return len(keys)
