"""The files under deploy/ start what they promise.

Each server is started on this machine with the very arguments and start scripts of the compose and Kubernetes files; only names,
addresses and ports differ, since all of them share the loopback address here. test_examples.py runs them unchanged, as root.
"""

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import programs
import pytest
import support
from cluster_kit import SLOTS, Load, address, ask, cli, fail_over, is_ok, is_primary, lines, ready, shut_down
from example_kit import DEPLOY, documents, kustomize, pod_of, selects
from lossless_kit import LOSSLESS, PATIENT, wait_until_in_sync
from rebalance_kit import QUICK, Counters, slots_of
from support import wait_until

EXAMPLES = sorted(file.parent.name for file in DEPLOY.glob("kubernetes/*/kustomization.yaml"))


def pod(objects, name):
    """The pod of a StatefulSet."""
    return next(one for one in objects if one["kind"] == "StatefulSet" and one["metadata"]["name"] == name)["spec"]["template"]["spec"]


class Machine:
    """Containers as processes, each with its own /data and port."""

    def __init__(self, directory):
        self.dir = directory
        self.bin = self.dir / "bin"
        self.bin.mkdir()
        for program in ("slotwise", "redis-sentinel"):
            (self.bin / program).symlink_to(support.default_slotwise())
        self.words = {}
        self.ports = {}
        self.servers = {}

    def name(self, name, place=None, port=6379):
        """`place` is how others call the container in what they are started with."""
        environment = {"PATH": f"{self.bin}:{os.environ['PATH']}", "SKIP_DROP_PRIVS": "1"}
        self.servers[name] = support.Server(name, [str(DEPLOY / "docker/docker-entrypoint.sh")], env=environment)
        self.ports[name] = self.servers[name].port
        (self.dir / name).symlink_to(self.servers[name].dir)
        if place is None:
            return
        for separator in (" ", ":"):
            self.words[f"{place}{separator}{port}"] = f"127.0.0.1{separator}{self.ports[name]}"
        self.words[place] = "127.0.0.1"

    def here(self, text, name):
        """The same with this machine's names and ports."""
        text = text.replace("/data", str(self.dir / name)).replace("port 26379", f"port {self.ports[name]}")
        for word in sorted(self.words, key=len, reverse=True):
            text = text.replace(word, self.words[word])
        return text

    def prepare(self, name, script, **variables):
        """Runs what an init container runs."""
        for variable, value in variables.items():
            script = script.replace(f"${variable}", value)
        subprocess.run(["sh", "-euc", self.here(script, name)], check=True, timeout=60)

    def start(self, name, arguments, *more):
        arguments = [self.here(argument, name) for argument in arguments]
        if "--http-port" in arguments:
            arguments[arguments.index("--http-port") + 1] = str(support.free_port())
            more = (*more, "--http-bind", "127.0.0.1")
        else:
            more = (*more, "--http-port", "0") if "redis-sentinel" not in arguments else more
        if "redis-sentinel" not in arguments:
            assert "--shards" in arguments, "without a CPU limit, the default follows the size of the host"
            more = (*more, "--port", str(self.ports[name]))
        self.servers[name].command += [*arguments, *more, "--bind", "127.0.0.1"]
        self.servers[name].start()

    def ask(self, name, *words):
        with self.servers[name].client() as client:
            return client.call(*words)


@pytest.fixture
def machine(scratch):
    return Machine(scratch)


def watched(machine, sentinels, primary):
    """All Sentinels know each other, the primary and its replicas."""
    for name in sentinels:
        def knows(name=name):
            found = machine.ask(name, "SENTINEL", "MASTER", "mymaster")
            if not isinstance(found, list):
                return False
            facts = dict(zip(found[::2], found[1::2]))
            return facts[b"num-slaves"] == b"2" and facts[b"num-other-sentinels"] == b"2" and facts[b"flags"] == b"master"
        wait_until(knows, 40, f"{name} to know all others")
        assert machine.ask(name, "SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mymaster") == [b"127.0.0.1", b"%d" % machine.ports[primary]]


@pytest.mark.parametrize("name", ["compose", "kubernetes"])
def test_one_server_keeps_its_data(machine, name):
    compose = documents("compose.yaml")[0]["services"]["slotwise"]["command"]
    manifest = pod(documents("kubernetes", "single", "slotwise.yaml"), "slotwise")["containers"][0]["args"]
    machine.name(name)
    machine.start(name, compose if name == "compose" else manifest)
    assert machine.ask(name, "SET", "key", "value") == b"OK"
    assert (machine.dir / name / "appendonlydir").is_dir(), "the data is in the volume"


def test_compose_starts_replicas_and_sentinels_that_find_each_other(machine):
    services = documents("compose-replicas.yaml")[0]["services"]
    servers = [f"server-{n}" for n in (1, 2, 3)]
    sentinels = [f"sentinel-{n}" for n in (1, 2, 3)]
    for name in (*servers, *sentinels):
        machine.name(name)
    # One container writes the files of all others, into their volumes.
    script = services["roles"]["command"][-1].replace("$$", "$").replace("chown -R 999:0", ": ")
    script = script.replace("/server-$n", f"{machine.dir}/server-$n").replace("/sentinel-$n", f"{machine.dir}/sentinel-$n")
    primary = services["server-1"]["networks"]["replicas"]["ipv4_address"]
    script = script.replace(f"{primary} 6379", f"127.0.0.1 {machine.ports['server-1']}")
    subprocess.run(["sh", "-euc", script], check=True, timeout=60)
    for name in sentinels:
        file = machine.dir / name / "sentinel.conf"
        file.write_text(file.read_text().replace("port 26379", f"port {machine.ports[name]}"))
    for name in (*servers, *sentinels):
        machine.start(name, services[name]["command"])
    watched(machine, sentinels, "server-1")


def test_kubernetes_starts_replicas_and_sentinels_that_find_each_other(machine):
    server = pod(documents("kubernetes", "replicas", "servers.yaml"), "slotwise")
    sentinel = pod(documents("kubernetes", "replicas", "sentinels.yaml"), "sentinel")
    for n in range(3):
        machine.name(f"slotwise-{n}", f"slotwise-{n}.slotwise.shop.svc")
        machine.name(f"sentinel-{n}", f"sentinel-{n}.sentinel.shop.svc", 26379)
    for kind, spec in (("slotwise", server), ("sentinel", sentinel)):
        for n in range(3):
            name = f"{kind}-{n}"
            machine.prepare(name, spec["initContainers"][0]["command"][-1], POD=name, NAMESPACE="shop")
            machine.start(name, spec["containers"][0]["args"])
    watched(machine, [f"sentinel-{n}" for n in range(3)], "slotwise-0")


@pytest.mark.parametrize("name", ["compose", "kubernetes"])
def test_the_nodes_of_a_cluster_form_one(machine, name):
    redis_cli = programs.require("redis-cli")
    compose = documents("compose-cluster.yaml")[0]["services"]["node-1"]["command"]
    manifest = pod(documents("kubernetes", "cluster", "nodes.yaml"), "slotwise")["containers"][0]["args"]
    arguments = compose if name == "compose" else manifest
    for n in range(6):
        machine.name(f"node-{n}")
        own = [argument.replace("$(IP)", "127.0.0.1").replace("$(POD)", f"node-{n}").replace("$(NAMESPACE)", "shop") for argument in arguments]
        machine.start(f"node-{n}", own)
    places = [f"127.0.0.1:{port}" for port in machine.ports.values()]
    made = subprocess.run([redis_cli, "--cluster", "create", *places, "--cluster-replicas", "1", "--cluster-yes"],
                          capture_output=True, text=True, timeout=300)
    assert made.returncode == 0, made.stdout[-500:] + made.stderr
    wait_until(lambda: b"cluster_state:ok" in machine.ask("node-0", "CLUSTER", "INFO"), 30, "the cluster to be up")
    assert name == "compose" or b",node-0.slotwise.shop.svc" in machine.ask("node-0", "CLUSTER", "NODES")


def test_the_services_of_the_kubernetes_group_lead_to_its_members():
    objects = kustomize("group")
    named = {(one["kind"], one["metadata"]["name"]): one for one in objects}
    for service in (one["spec"] for one in objects if one["kind"] == "Service"):
        [selected] = [one for one in objects if pod_of(one) and selects(service["selector"], one)]
        assert {port["port"] for port in service["ports"]} <= {port["containerPort"] for port in pod_of(selected)["containers"][0]["ports"]}
    assert named["Service", "slotwise"]["spec"]["publishNotReadyAddresses"], "the group forms before any member is ready"
    members = named["StatefulSet", "slotwise"]["spec"]
    assert members["podManagementPolicy"] == "Parallel"
    listed = [word for word in pod(objects, "slotwise")["containers"][0]["args"] if word.endswith(".svc")]
    proxied = re.findall(r'"(.*)\.\$\{CLUSTER_DOMAIN\}:6379"', named["ConfigMap", "slotwise-proxy"]["data"]["haproxy.cfg"])
    assert listed == [name.replace("${NAMESPACE}", "$(NAMESPACE)") for name in proxied] and len(listed) == members["replicas"]


def test_the_lossless_compose_file_only_adds_the_mode():
    plain, lossless = (documents(name)[0]["services"] for name in ("compose-cluster.yaml", "compose-cluster-lossless.yaml"))
    assert lossless == {name: {"command": [*node["command"], *LOSSLESS]} for name, node in plain.items() if name.startswith("node-")}


SCALE = DEPLOY / "kubernetes/cluster/scale.sh"
KUBECTL = """#!/bin/sh -e
cd "$(dirname "$0")"
[ "$1 $2" = "-n shop" ]
shift 2
case $1 in
get) cat replicas ;;
scale) echo "$5" >replicas ;;
exec) port=$(cat "$2.port"); shift 5; CLI_TLS_OPTIONS="-p $port" exec "$@" ;; # the variable adds options to redis-cli
esac
"""


class StatefulSet:
    """The pods of the cluster example as processes, and a kubectl that scales them and runs redis-cli against them."""

    def __init__(self, machine, example):
        self.machine, self.pods, self.replicas = machine, [], machine.bin / "replicas"
        self.arguments = pod(kustomize(example), "slotwise")["containers"][0]["args"]
        (machine.bin / "kubectl").write_text(KUBECTL)
        (machine.bin / "kubectl").chmod(0o755)
        self.replicas.write_text("6")
        self.reconcile()

    def start(self, name):
        machine = self.machine
        if name in machine.servers:
            return machine.servers[name].start()  # on its old volume
        own = [argument.replace("$(IP)", "127.0.0.1").replace("$(POD)", name).replace("$(NAMESPACE)", "shop") for argument in self.arguments]
        machine.name(name)
        machine.start(name, own, *QUICK, *PATIENT, "--cluster-rebalance-interval", "500",
                      "--repl-diskless-sync-delay", "0", "--cluster-ping-interval", "500")
        (machine.bin / f"{name}.port").write_text(str(machine.ports[name]))
        return machine.servers[name]

    def reconcile(self):
        wanted = int(self.replicas.read_text() or len(self.pods))  # empty while it is being written
        while len(self.pods) < wanted:
            self.pods.append(self.start(f"slotwise-{len(self.pods)}"))
        while len(self.pods) > wanted:
            assert len(lines(self.pods[-1])) == 1, "a member of the cluster is being deleted"
            shut_down(self.pods.pop())

    def scale(self, count):
        with subprocess.Popen([SCALE, str(count), "-n", "shop"], env={"PATH": f"{self.machine.bin}:{os.environ['PATH']}"}) as script:
            try:
                wait_until(lambda: self.reconcile() or script.poll() is not None, 120, f"scaling to {count} pods")
            finally:
                script.kill()
        self.reconcile()
        assert script.returncode == 0 and len(self.pods) == count
        ready(self.pods, count // 2)
        table = lines(self.pods[0])
        assert sorted(line[3] for line in table if "slave" in line[2]) == sorted(line[0] for line in table if "master" in line[2])
        assert sum(len(slots_of(node)) >= 0.9 * SLOTS / (count // 2) for node in self.pods) == count // 2


def test_the_kubernetes_cluster_scales_out_and_in_without_losing_a_write(machine, size):
    cluster = StatefulSet(machine, "cluster-lossless")
    cli("--cluster", "create", *map(address, cluster.pods), "--cluster-replicas", 1, "--cluster-yes")
    ready(cluster.pods, 3)
    wait_until_in_sync(cluster.pods)
    with Counters(cluster.pods, range(0, SLOTS, 1024)) as counters:
        cluster.scale(8)
        counters.ports += [node.port for node in cluster.pods[6:]]
        fail_over(cluster.pods, cluster.pods[7])
        for count in size([6], [8, 6, 8]):  # the soak also repeats a size, and reuses volumes
            cluster.scale(count)


def test_a_rolling_update_turns_lossless_mode_on_without_an_unready_pod(machine):
    cluster = StatefulSet(machine, "cluster")
    pods = cluster.pods
    cli("--cluster", "create", *map(address, pods), "--cluster-replicas", 1, "--cluster-yes")
    ready(pods, 3)
    wait_until(lambda: all(map(is_ok, pods)), 30, "all pods to be ready")
    refused = subprocess.run([SCALE, "8", "-n", "shop"], env={"PATH": f"{machine.bin}:{os.environ['PATH']}"}, capture_output=True, text=True, timeout=60)
    assert refused.returncode == 1 and "apply -k deploy/kubernetes/cluster-lossless" in refused.stderr
    added = pod(kustomize("cluster-lossless"), "slotwise")["containers"][0]["args"][len(cluster.arguments):]
    with Load(pods) as writer:
        for node in reversed(pods):
            assert ask(node, "CONFIG", "SET", "cluster-manual-failover-timeout", 60000) == b"OK"
            shut_down(node)
            node.command += added
            node.start()
            ready(pods, 3)
            wait_until(lambda: all(map(is_ok, pods)), 30, "all pods to be ready")
            assert not is_primary(node)
        wait_until_in_sync(pods)
    writer.check()


@pytest.mark.parametrize("count", ["", "4", "7", "08", "many"])
def test_the_kubernetes_cluster_is_not_scaled_to_an_invalid_size(count, scratch):
    done = subprocess.run([SCALE, count], env={"PATH": str(scratch)}, capture_output=True, text=True, timeout=60)
    assert done.returncode == 2 and "even number, at least 6" in done.stderr


@pytest.mark.parametrize("options", [(), ("--cluster",)], ids=["detected", "requested"])
def test_scheduled_backups_of_a_cluster_are_rotated(clusters, scratch, options):
    node = clusters.node()
    with node.client() as client:
        client.must("CLUSTER", "ADDSLOTSRANGE", 0, 16383)
    environment = {"PATH": f"{Path(support.default_slotwise()).parent}:{os.environ['PATH']}"}
    command = [DEPLOY / "docker/scheduled-backup.sh", scratch, "2", "-p", str(node.port), *options]
    for _ in range(3):
        subprocess.run(command, env=environment, check=True, timeout=60)
    assert [sorted(os.listdir(backup)) for backup in scratch.glob("slotwise-*")] == [["cluster.json", "node-1.rdb.gz"]] * 2


@pytest.mark.parametrize("options", [(), ("--cluster",)], ids=["server", "cluster"])
def test_backups_of_an_emptied_server_do_not_displace_the_last_complete_one(clusters, scratch, options):
    def back_up():
        command = [DEPLOY / "docker/scheduled-backup.sh", scratch, "2", "-p", str(node.port), *(options or ["--single-node"])]
        done = subprocess.run(command, env=environment, check=True, capture_output=True, text=True, timeout=60)
        return sorted(backup.name for backup in scratch.glob("slotwise-*")), done.stderr

    node = clusters.node()
    environment = {"PATH": f"{Path(support.default_slotwise()).parent}:{os.environ['PATH']}"}
    with node.client() as client:
        client.must("CLUSTER", "ADDSLOTSRANGE", 0, 16383)
        wait_until(lambda: is_ok(node), 30, "the cluster to serve")
        client.must("SET", "order", os.urandom(20_000))
        before_shrinking = back_up()[0][-1]
        client.must("SET", "order", os.urandom(800))
        back_up()
        client.must("SET", "invoice", os.urandom(200))
        complete = back_up()[0][-1]
        client.must("FLUSHALL")
        for _ in range(4):
            names, errors = back_up()
            assert complete in names
        assert names[:-2] == [before_shrinking, complete] and f"Kept {complete}" in errors
        client.must("SET", "order", os.urandom(15_000))
        names, errors = back_up()
        assert len(names) == 2 and complete not in names and "Kept" not in errors


def test_the_job_that_forms_the_cluster_does_not_outlive_its_image_tag():
    assert documents("kubernetes", "cluster", "create.yaml")[0]["spec"]["ttlSecondsAfterFinished"] <= 60


def test_every_kubernetes_server_has_a_readiness_probe():
    sets = [one for file in DEPLOY.glob("kubernetes/*/*.yaml") for one in documents(file) if one.get("kind") == "StatefulSet"]
    assert len(sets) == 5
    for one in sets:
        assert "readinessProbe" in one["spec"]["template"]["spec"]["containers"][0], one["metadata"]


@pytest.mark.parametrize("example", EXAMPLES)
def test_a_kubernetes_example_needs_no_operator(example):
    assert {one["apiVersion"] for one in kustomize(example)} <= {"v1", "apps/v1", "batch/v1", "policy/v1"}


@pytest.mark.parametrize("example", EXAMPLES)
def test_a_kubernetes_example_meets_the_restricted_pod_security_level(example):
    pods = list(filter(None, map(pod_of, kustomize(example))))
    assert pods
    for one in pods:
        context = one["securityContext"]
        assert context["runAsNonRoot"] and context["runAsUser"] != 0 and context["seccompProfile"] == {"type": "RuntimeDefault"}
        assert not any(key.startswith("host") for part in (one, *one.get("volumes", ())) for key in part)
        for container in (*one.get("initContainers", ()), *one["containers"]):
            assert container["securityContext"] == {"allowPrivilegeEscalation": False, "readOnlyRootFilesystem": True, "capabilities": {"drop": ["ALL"]}}


def test_only_the_lossless_kubernetes_example_rebalances():
    def having(option):
        return [name for name in EXAMPLES for one in filter(None, map(pod_of, kustomize(name))) if option in one["containers"][0].get("args", ())]
    assert having("--cluster-rebalance") == having("--cluster-lossless") == ["cluster-lossless"]


def test_the_manifests_fit_the_schemas_of_kubernetes():
    validate = shutil.which("kubernetes-validate") or programs.require(Path(sys.executable).with_name("kubernetes-validate"))
    files = [file for file in DEPLOY.rglob("kubernetes/*/*.yaml") if file.name not in ("kustomization.yaml", "monitoring.yaml")]
    checked = subprocess.run([str(validate), "--strict", *map(str, files)], capture_output=True, text=True, timeout=300)
    assert checked.returncode == 0, checked.stdout + checked.stderr
