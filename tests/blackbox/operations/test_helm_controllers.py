"""The real StatefulSet controller replaces a broken single server at a rollback, and the real scheduler separates primaries and replicas.

There is no kubelet, so the tests report a pod as ready themselves.
"""

import json
import subprocess
import tempfile
from pathlib import Path

import pytest
import support
from example_kit import DEPLOY, template_of
from helm_kit import CHART_OF_0_6_0, NAME, ApiServer, Namespace, blocks_of, error_of, only, output_of, program, render
from support import wait_until

NO_PASSWORD = {"auth": {"enabled": False}}


@pytest.fixture(scope="module")
def api_server():
    with tempfile.TemporaryDirectory(prefix="kubernetes-", dir=support.scratch_root()) as directory, ApiServer(Path(directory)) as server:
        server.start()
        server.start_controller("kube-controller-manager", "--controllers=statefulset,garbagecollector")
        server.start_controller("kube-scheduler")
        yield server


@pytest.fixture
def namespace(api_server):
    return Namespace(api_server)


def wait_for_pod(namespace, image):
    """The only pod, once it has that image."""
    def find():
        return next((pod for pod in namespace.get("pods") if pod["spec"]["containers"][0]["image"] == image), None)
    return wait_until(find, 120, f"a pod with the image {image}")


def report_ready(namespace, pod):
    status = json.dumps({"status": {"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]}})
    output_of(namespace.kubectl("patch", "pod", pod["metadata"]["name"], "--subresource", "status", "--type", "merge", "--patch", status))


def change_the_policy(namespace, name, directory):
    """Follows the manual, which must leave the pod running."""
    [before] = namespace.get("pods")
    [commands] = blocks_of("Let a rollback repair a single server", "sh")
    script = f'kubectl() {{ {program("kubectl")} --namespace {namespace.name} "$@"; }}\n' + commands.replace("name=slotwise", f"name={name}")
    environment = {"KUBECONFIG": str(namespace.kubeconfig), "HOME": str(directory), "PATH": "/usr/bin:/bin"}
    subprocess.run(["sh", "-euc", script], cwd=directory, env=environment, check=True, timeout=300)
    [after] = wait_until(lambda: [pod for pod in namespace.get("pods") if pod["metadata"].get("ownerReferences")], 120, "the pod's adoption")
    assert after["metadata"]["uid"] == before["metadata"]["uid"]


def check_rollback(namespace, image):
    """Upgrades to an image whose pod never becomes ready, and returns to the first revision."""
    output_of(namespace.upgrade(NO_PASSWORD | {"image": {"tag": "broken"}}))
    wait_for_pod(namespace, "slotwise:broken")
    output_of(namespace.helm("rollback", "cache", "1"))
    wait_for_pod(namespace, image)


def test_a_rollback_replaces_a_single_server_that_cannot_start(namespace):
    output_of(namespace.install(NO_PASSWORD | {"image": {"tag": "good"}}))
    report_ready(namespace, wait_for_pod(namespace, "slotwise:good"))
    check_rollback(namespace, "slotwise:good")


@pytest.mark.parametrize("is_server_side", ["true", "false"], ids=["as-helm-4", "as-helm-3"])
def test_a_rollback_to_chart_0_6_0_replaces_the_server_once_the_policy_is_changed(namespace, scratch, is_server_side):
    output_of(namespace.install({}, f"--server-side={is_server_side}", chart=CHART_OF_0_6_0))
    report_ready(namespace, wait_for_pod(namespace, "slotwise:0.6.0"))
    assert "Let a rollback repair" in output_of(namespace.upgrade(NO_PASSWORD | {"image": {"tag": "good"}}))
    report_ready(namespace, wait_for_pod(namespace, "slotwise:good"))
    change_the_policy(namespace, NAME, scratch)
    check_rollback(namespace, "slotwise:0.6.0")


def test_the_manifest_of_a_single_server_updates_an_old_one_once_the_policy_is_changed(namespace, scratch):
    def update():
        return namespace.kubectl("apply", "--kustomize", DEPLOY / "kubernetes/single")

    output_of(namespace.kubectl("apply", "--filename", support.ROOT / "tests/blackbox/stored/kubernetes-0.5.0/single.yaml"))
    report_ready(namespace, wait_for_pod(namespace, "slotwise:latest"))
    assert "Forbidden" in error_of(update())
    change_the_policy(namespace, "slotwise", scratch)
    output_of(update())


@pytest.mark.parametrize("node_count, zone_count, pod_count", [(2, 1, 6), (3, 1, 8), (3, 3, 6), (4, 2, 6), (6, 3, 8), (5, 5, 10)])
def test_a_primary_and_its_replica_are_scheduled_apart(namespace, node_count, zone_count, pod_count):
    zones = {f"{namespace.name}-{number}": f"zone-{number % zone_count}" for number in range(node_count)}
    capacity = {"cpu": "32", "memory": "128Gi", "pods": "100"}
    output_of(namespace.create([{
        "apiVersion": "v1", "kind": "Node", "status": {"capacity": capacity, "allocatable": capacity},
        "metadata": {"name": node, "labels": {"kubernetes.io/hostname": node, "topology.kubernetes.io/zone": zone, "test": namespace.name}},
    } for node, zone in zones.items()]))
    output_of(namespace.kubectl("taint", "nodes", *zones, "node.kubernetes.io/not-ready-"))

    # The pods are created without their volumes, which nothing would provide here.
    template = template_of(only(render({"mode": "cluster", "nodeSelector": {"test": namespace.name}}), "StatefulSet"))
    names = [f"{NAME}-{number}" for number in range(pod_count)]
    output_of(namespace.create([{
        "apiVersion": "v1", "kind": "Pod", "spec": template["spec"] | {"volumes": [{"name": "data", "emptyDir": {}}]},
        "metadata": {"name": name, "labels": template["metadata"]["labels"] | {"statefulset.kubernetes.io/pod-name": name}},
    } for name in names]))

    def placement():
        nodes = {pod["metadata"]["name"]: pod["spec"].get("nodeName") for pod in namespace.get("pods")}
        return all(nodes.values()) and nodes

    nodes = wait_until(placement, 120, "all pods to be scheduled")
    for primary, replica in zip(names[::2], names[1::2]):
        assert nodes[primary] != nodes[replica], nodes
        assert zone_count == 1 or zones[nodes[primary]] != zones[nodes[replica]], nodes
