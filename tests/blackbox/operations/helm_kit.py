"""Runs Helm on the chart, a Kubernetes API server on loopback to install it into, and the chart's containers under crun."""

import base64
import json
import os
import secrets
import subprocess
from contextlib import ExitStack

import programs
import yaml
from example_kit import DEPLOY, Kubernetes, pod_of
from lossless_kit import PATIENT
from manual_kit import FENCE
from support import ROOT, WAIT_SECONDS_MIN, free_port, wait_until
from tls_kit import Authority, openssl

CHART = DEPLOY / "helm/slotwise"
CHART_OF_0_6_0 = ROOT / "tests/blackbox/stored/slotwise-0.6.0.tgz"
MODES = ["single", "group", "cluster"]
# Values that turn on every optional object and field of the chart.
EVERYTHING = {
    "auth": {"existingSecret": "credentials", "passwordKey": "redis-password", "secondPasswordKey": "new",
             "users": [{"name": "app", "rules": "~app:* +@all -@dangerous"}]},
    "tls": {"existingSecret": "certificate"},
    "backup": {"enabled": True, "className": "cheap"},
    "monitoring": {"serviceMonitor": {"enabled": True, "labels": {"release": "prometheus"}}, "prometheusRule": {"enabled": True}},
    "service": {"annotations": {"note": "yes"}},
    "networkPolicy": {
        "enabled": True, "clientsFrom": [{"ipBlock": {"cidr": "192.0.2.0/24"}}], "metricsFrom": [{"namespaceSelector": {}}],
        "extraIngress": [{"ports": [{"port": 8080}]}],
    },
    "extraEnv": [{"name": "TZ", "value": "UTC"}],
    "readinessProbe": {"timeoutSeconds": 3},
    "storage": {"className": "fast"},
    "image": {"repository": "registry.example:5000/slotwise", "pullPolicy": "Always"},
    "imagePullSecrets": [{"name": "registry"}],
    "nodeSelector": {"disk": "ssd"},
    "tolerations": [{"key": "dedicated", "operator": "Exists"}],
    "serviceAccountName": "default",
    "priorityClassName": "system-cluster-critical",
    "podLabels": {"team": "007"},
    "podAnnotations": {"note": "yes"},
    "topologySpreadConstraints": [{"maxSkew": 1, "topologyKey": "topology.kubernetes.io/zone", "whenUnsatisfiable": "ScheduleAnyway"}],
    "extraVolumes": [{"name": "users", "secret": {"secretName": "users"}}],
    "extraVolumeMounts": [{"name": "users", "mountPath": "/etc/users"}],
    "directives": ["include /etc/users/users.conf"],
}
NAME = "cache-slotwise"
PASSWORD = "--two words \"a\" 'b' $HOME $(POD) $$ `c` \\x41 * #ä"
SECURE = {"auth": {"existingSecret": "credentials", "passwordKey": "redis-password"}, "tls": {"existingSecret": "certificate"}}
# Timeouts that suit a busy machine, and no delays that only slow the tests down.
TIMING = [" ".join(PATIENT).removeprefix("--"), "repl-diskless-sync-delay 0"]


def program(name):
    return programs.require(ROOT / "target/kubernetes/bin" / name)


def run(name, *arguments, text=None, kubeconfig=os.devnull):
    """Runs helm or kubectl without the user's environment, so that neither can reach a Kubernetes cluster of the user's."""
    environment = {"KUBECONFIG": str(kubeconfig), "HOME": os.path.dirname(kubeconfig) if kubeconfig != os.devnull else "/nonexistent"}
    return subprocess.run([program(name), *map(str, arguments)], input=text, env=environment, capture_output=True, text=True, timeout=300)


def output_of(done):
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def error_of(done):
    assert done.returncode != 0, done.stdout
    return done.stderr


def objects_in(text):
    return [document for document in yaml.safe_load_all(text) if document]


def template(values, *options, release="cache"):
    """The result of `helm template`, in the namespace "shop". By default the objects' names start with "cache-slotwise"."""
    return run("helm", "template", release, CHART, "--namespace", "shop", "--values", "-", *options, text=json.dumps(values))


def render(values, *options, release="cache"):
    """All objects of the chart, including its hooks."""
    return objects_in(output_of(template(values, *options, release=release)))


def hook_of(one):
    return one["metadata"].get("annotations", {}).get("helm.sh/hook")


def only(objects, kind):
    [found] = [one for one in objects if one["kind"] == kind]
    return found


def blocks_of(heading, language):
    """The code blocks in one language that docs/reference/helm.md has between a heading and the next one."""
    page = (ROOT / "docs/reference/helm.md").read_text()
    section = page.split(f"## {heading}\n")[1].split("\n##")[0]
    blocks = [block for block_language, block in FENCE.findall(section) if block_language == language]
    assert blocks, heading
    return blocks


class Release(Kubernetes):
    """The release "cache" of the chart, with the Secrets that SECURE names."""

    def __init__(self, image, directory, values):
        super().__init__(image, directory, PASSWORD)
        self.values = values
        self.objects = render(values)
        authority = Authority(directory)
        certificate, key = authority.sign("server", extensions=f"subjectAltName=DNS:{NAME}.shop.svc,DNS:*.{NAME}.shop.svc")
        files = {"ca.crt": authority.certificate, "tls.crt": certificate, "tls.key": key}
        self.secrets = {"credentials": {"redis-password": PASSWORD}, "certificate": {name: path.read_text() for name, path in files.items()}}
        self.secrets[NAME] = {"password": PASSWORD}  # in place of the generated one

    def install(self):
        self.apply([one for one in self.objects if not hook_of(one) and one["kind"] != "CronJob"])

    def cli(self, name, *words):
        return self.containers[name].execute("sh", "-c", 'exec redis-cli $CLI_TLS_OPTIONS "$@"', "sh", *words).stdout.strip()

    def change_values(self, values, *options):
        """Pods that start from now on have these values, with the changes that the options of Helm make."""
        self.values = values
        self.objects = render(values, *options)
        self.pods = dict.fromkeys(self.pods, pod_of(only(self.objects, "StatefulSet")))

    def outcome(self, workload):
        """The exit status and the log of a Pod or Job."""
        container = self.start_once(workload)
        return container.process.wait(2 * WAIT_SECONDS_MIN), container.log

    def helm_test(self):
        return self.outcome(only(self.objects, "Pod"))

    def check_size(self, values):
        """The outcome of the hook that precedes an upgrade to other values."""
        [hook] = [one for one in render(self.values | values) if hook_of(one) == "pre-upgrade,pre-rollback"]
        return self.outcome(hook)

    def back_up(self):
        """Runs the CronJob once. Returns the backup, which is a file or a directory."""
        self.run_jobs(self.objects, "CronJob")
        [backup] = (self.dir / f"backups-{NAME}-backup").glob("slotwise-*")
        return backup

    def check_that_it_is_closed(self, pod, port=6379):
        container = self.containers[pod]
        assert container.shell(f"env -u REDISCLI_AUTH redis-cli $CLI_TLS_OPTIONS -p {port} ping").startswith("NOAUTH")
        assert container.shell(f"redis-cli -p {port} ping") == "", "a client without TLS"
        assert container.shell(f"redis-cli --tls --cacert /tls/ca.crt -p {port} ping") == "", "a client without a certificate"


class ApiServer(ExitStack):
    """kube-apiserver and its etcd. There is no kubelet, so it validates and stores objects, but runs no pod."""

    def __init__(self, directory):
        super().__init__()
        self.dir = directory
        self.kubeconfig = directory / "kubeconfig"

    def start(self):
        etcd_url = f"http://127.0.0.1:{free_port()}"
        peer_url = f"http://127.0.0.1:{free_port()}"
        port = free_port()
        token = secrets.token_hex()
        key = self.dir / "service-accounts.key"
        openssl("ecparam", "-genkey", "-name", "prime256v1", "-noout", "-out", key)
        (self.dir / "tokens.csv").write_text(f"{token},admin,admin,system:masters\n")
        self.kubeconfig.touch(mode=0o600)
        self.kubeconfig.write_text(json.dumps({
            "apiVersion": "v1", "kind": "Config", "current-context": "test",
            "clusters": [{"name": "test", "cluster": {"server": f"https://127.0.0.1:{port}", "certificate-authority": "apiserver.crt"}}],
            "users": [{"name": "test", "user": {"token": token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
        }))
        self.spawn("etcd", f"--data-dir={self.dir}/etcd", f"--listen-client-urls={etcd_url}", f"--advertise-client-urls={etcd_url}",
                   f"--listen-peer-urls={peer_url}", f"--initial-advertise-peer-urls={peer_url}", f"--initial-cluster=default={peer_url}",
                   "--unsafe-no-fsync")
        server = self.spawn("kube-apiserver", f"--etcd-servers={etcd_url}", "--bind-address=127.0.0.1", "--advertise-address=127.0.0.1",
                            f"--secure-port={port}", f"--cert-dir={self.dir}", f"--token-auth-file={self.dir}/tokens.csv",
                            "--authorization-mode=RBAC", "--endpoint-reconciler-type=none", "--service-cluster-ip-range=10.96.0.0/16",
                            "--service-account-issuer=https://127.0.0.1", f"--service-account-key-file={key}",
                            f"--service-account-signing-key-file={key}")

        def is_ready():
            assert server.poll() is None, (self.dir / "kube-apiserver.log").read_text()[-2000:]
            return run("kubectl", "get", "--raw", "/readyz", kubeconfig=self.kubeconfig).returncode == 0
        wait_until(is_ready, 180, "the API server")

    def start_controller(self, name, *arguments):
        """Starts kube-controller-manager or kube-scheduler."""
        self.spawn(name, f"--kubeconfig={self.kubeconfig}", "--leader-elect=false", "--secure-port=0", *arguments)

    def spawn(self, name, *arguments):
        with (self.dir / f"{name}.log").open("w") as log:
            process = subprocess.Popen([program(name), *arguments], env={}, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        self.callback(process.wait)
        self.callback(process.kill)
        return process


class Namespace:
    """A new namespace that enforces the restricted Pod Security level."""

    def __init__(self, api_server):
        self.kubeconfig = api_server.kubeconfig
        self.name = f"test-{secrets.token_hex(4)}"
        labels = {"pod-security.kubernetes.io/enforce": "restricted", "pod-security.kubernetes.io/enforce-version": "latest"}
        output_of(self.create([
            {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": self.name, "labels": labels}},
            {"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": "default"}},  # a controller would create this
        ]))

    def kubectl(self, *arguments, text=None):
        return run("kubectl", "--namespace", self.name, *arguments, text=text, kubeconfig=self.kubeconfig)

    def create(self, objects, *options):
        return self.kubectl("create", "--filename", "-", *options, text=yaml.safe_dump_all(objects))

    def get(self, kinds):
        return json.loads(output_of(self.kubectl("get", kinds, "--output", "json")))["items"]

    def secret(self, name):
        data = json.loads(output_of(self.kubectl("get", "secret", name, "--output", "json")))["data"]
        return {key: base64.b64decode(value).decode() for key, value in data.items()}

    def set_secret(self, name, **passwords):
        """Creates the Secret, or changes some of its keys."""
        if self.create([{"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}, "stringData": passwords}]).returncode:
            output_of(self.kubectl("patch", "secret", name, "--patch", json.dumps({"stringData": passwords})))

    def set_ready(self, name, count, updated=None):
        """Reports how many pods of a StatefulSet are ready, and how many have its current revision, as its controller would."""
        status = json.dumps({"status": {"replicas": count, "readyReplicas": count, "updatedReplicas": updated or count}})
        output_of(self.kubectl("patch", "statefulset", name, "--subresource", "status", "--type", "merge", "--patch", status))

    def helm(self, *arguments, text=None):
        return run("helm", "--namespace", self.name, *arguments, text=text, kubeconfig=self.kubeconfig)

    def install(self, values, *options, release="cache", chart=CHART):
        return self.helm("install", release, chart, "--values", "-", *options, text=json.dumps(values))

    def upgrade(self, values, *options, release="cache"):
        """Leaves out the hooks, because their pods would never run here."""
        return self.helm("upgrade", release, CHART, "--values", "-", "--no-hooks", *options, text=json.dumps(values))
