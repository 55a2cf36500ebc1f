"""A real Kubernetes API server accepts the Helm chart and the generated manifests, and their upgrades, at the restricted Pod Security level.

No pod runs here. test_helm_containers.py runs the containers.
"""

import copy
import json
import shutil
import tempfile
from pathlib import Path

import pytest
import support
from example_kit import DEPLOY, pod_of, template_of
from helm_kit import CHART, CHART_OF_0_6_0, EVERYTHING, MODES, NAME, SECURE, ApiServer, Namespace, blocks_of, error_of, objects_in, only, output_of

MANIFESTS_OF_0_5_0 = support.ROOT / "tests/blackbox/stored/kubernetes-0.5.0"
WORKLOADS = "statefulsets,deployments,jobs,cronjobs"
SERVER_COUNTS = {"single": 1, "group": 3, "cluster": 6}
NO_PASSWORD = {"auth": {"enabled": False}}


def definition_of(kind):
    """Stands in for a definition that the Prometheus operator installs. It accepts any fields."""
    plural = f"{kind.lower()}s"
    return {
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition", "metadata": {"name": f"{plural}.monitoring.coreos.com"},
        "spec": {
            "group": "monitoring.coreos.com", "scope": "Namespaced", "names": {"kind": kind, "plural": plural},
            "versions": [{"name": "v1", "served": True, "storage": True,
                          "schema": {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}}],
        },
    }


@pytest.fixture(scope="module")
def api_server():
    with tempfile.TemporaryDirectory(prefix="kubernetes-", dir=support.scratch_root()) as directory, ApiServer(Path(directory)) as server:
        server.start()
        namespace = Namespace(server)
        output_of(namespace.create([definition_of("ServiceMonitor"), definition_of("PrometheusRule")]))
        support.wait_until(lambda: namespace.kubectl("get", "servicemonitors,prometheusrules").returncode == 0, 60, "the definitions")
        yield server


@pytest.fixture
def namespace(api_server):
    return Namespace(api_server)


def server_variables(namespace):
    [servers] = namespace.get("statefulsets")
    return {variable["name"] for variable in pod_of(servers)["containers"][0]["env"]}


def pod_for(workload):
    """The Pod that a controller would create. Pod Security admission refuses only Pods, not the objects that hold their templates."""
    template = copy.deepcopy(template_of(workload))
    for claim in workload["spec"].get("volumeClaimTemplates", ()):
        name = claim["metadata"]["name"]
        template["spec"].setdefault("volumes", []).append({"name": name, "persistentVolumeClaim": {"claimName": name}})
    metadata = template.get("metadata", {}) | {"name": workload["metadata"]["name"]}
    return {"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": template["spec"]}


def check_admission(namespace, workloads):
    created = output_of(namespace.create(map(pod_for, workloads), "--dry-run=server"))
    assert len(created.splitlines()) == len(workloads) > 0


def check_release(namespace):
    """The hooks of the release are valid, and all of its pods are admitted."""
    hooks = objects_in(output_of(namespace.helm("get", "hooks", "cache")))
    output_of(namespace.create(hooks, "--dry-run=server"))
    check_admission(namespace, namespace.get(WORKLOADS) + hooks)


@pytest.mark.parametrize("mode", MODES)
def test_a_release_is_installed_upgraded_rolled_back_and_uninstalled(namespace, mode):
    storage = {"mode": mode, "storage": EVERYTHING["storage"]}
    notes = output_of(namespace.install(storage | NO_PASSWORD))
    assert f".{namespace.name}.svc:" in notes and "NONE" in notes
    check_release(namespace)

    namespace.set_ready(NAME, SERVER_COUNTS[mode])
    for tag in ("first", "second"):  # the second upgrade changes the pods of existing Jobs
        notes = output_of(namespace.upgrade(EVERYTHING | storage | {"image": {"tag": tag}}))
    assert "in the Secret credentials" in notes
    images = {container["image"] for workload in namespace.get("statefulsets,jobs,cronjobs") for container in pod_of(workload)["containers"]}
    assert images == {"slotwise:second"}
    assert len(namespace.get("servicemonitors,prometheusrules")) == 2
    check_release(namespace)

    output_of(namespace.helm("rollback", "cache", "2", "--no-hooks"))
    assert pod_of(only(namespace.get("statefulsets"), "StatefulSet"))["containers"][0]["image"] == "slotwise:first"

    output_of(namespace.helm("uninstall", "cache"))
    left = namespace.get(f"{WORKLOADS},services,configmaps,secrets,poddisruptionbudgets,persistentvolumeclaims,servicemonitors,networkpolicies")
    assert [one["metadata"]["name"] for one in left] == ["cache-slotwise-backups"]


def test_the_namespace_refuses_a_pod_that_runs_as_root(namespace):
    output_of(namespace.install({"storage": {"enabled": False}, "podSecurityContext": {"runAsUser": 0}}))
    [servers] = namespace.get("statefulsets")
    assert 'violates PodSecurity "restricted' in error_of(namespace.create([pod_for(servers)], "--dry-run=server"))


def test_an_upgrade_that_would_harm_the_servers_changes_nothing(namespace):
    releases = {mode: f"{mode}-{'x' * (35 - len(mode))}" for mode in MODES}  # with "-slotwise", the longest names that the chart accepts
    for mode, release in releases.items():
        output_of(namespace.install({"mode": mode, "backup": {"enabled": True}}, release=release))
    before = namespace.get(WORKLOADS)
    for mode, values, message in [
        ("single", {"mode": "group"}, "cannot change to mode group"),
        ("group", {"mode": "cluster"}, "cannot change to mode cluster"),
        ("cluster", {"mode": "single"}, "cannot change to mode single"),
        ("single", {"storage": {"size": "20Gi"}}, "Enlarge the volumes"),
        ("single", {"storage": {"className": "fast"}}, "Enlarge the volumes"),
        ("single", {"storage": {"enabled": False}}, "Enlarge the volumes"),
        ("single", {"storage": {"existingClaim": "mine"}}, "Enlarge the volumes"),
        ("single", {"fullnameOverride": "other"}, f"Set fullnameOverride={releases['single']}-slotwise."),
        ("group", {"group": {"members": 5}}, "cannot change group.members"),
        ("group", {"group": {"name": "other"}}, "cannot change group.name"),
        ("cluster", {"cluster": {"nodes": 8}}, f"scale.sh 8 --name {releases['cluster']}-slotwise -n {namespace.name}"),
    ]:
        assert message in error_of(namespace.upgrade({"mode": mode} | values, release=releases[mode]))
    assert namespace.get(WORKLOADS) == before


@pytest.mark.parametrize("mode, servers", [("group", 3), ("cluster", 6)])
def test_an_upgrade_restarts_no_server_while_another_one_is_down(namespace, mode, servers):
    values = {"mode": mode}
    new_image = values | {"image": {"tag": "new"}}
    output_of(namespace.install(values))
    assert f"Only 0 of the {servers} servers" in error_of(namespace.upgrade(new_image))
    namespace.set_ready(NAME, servers - 1)
    assert f"Only {servers - 1} of the {servers} servers" in error_of(namespace.upgrade(new_image))
    output_of(namespace.upgrade(values | {"backup": {"enabled": True}}))  # restarts no server
    output_of(namespace.upgrade(new_image | {"allowUnsafeUpgrade": True}))
    assert "allowUnsafeUpgrade" in error_of(namespace.upgrade(values))
    namespace.set_ready(NAME, servers, updated=servers - 1)
    assert f"has reached only {servers - 1} of the {servers} servers" in error_of(namespace.upgrade(values))
    namespace.set_ready(NAME, servers)
    output_of(namespace.upgrade(values))


def test_an_upgrade_removes_the_password_or_tls_only_on_request(namespace):
    output_of(namespace.install(SECURE))
    assert "would replace the password" in error_of(namespace.upgrade({"image": {"tag": "new"}}))
    assert "would remove the password" in error_of(namespace.upgrade(SECURE | NO_PASSWORD))
    assert "would turn TLS off" in error_of(namespace.upgrade({"auth": SECURE["auth"]}))
    output_of(namespace.upgrade(SECURE | {"image": {"tag": "new"}}))  # a single server need not be ready
    assert "NONE" in output_of(namespace.upgrade(NO_PASSWORD | {"allowUnsafeUpgrade": True}))


def test_a_generated_password_outlasts_upgrades_rollbacks_and_the_release(namespace):
    values = {"auth": {"users": [{"name": "app", "rules": "+get"}]}}
    notes = output_of(namespace.install(values))
    generated = namespace.secret(NAME)
    assert generated.keys() == {"password", "app"} and generated["password"] != generated["app"] and len(generated["password"]) >= 32
    assert f"in the Secret {NAME}" in notes and generated["password"] not in notes
    assert "SLOTWISE_PASSWORD" in server_variables(namespace)

    output_of(namespace.helm("upgrade", "cache", CHART, "--set", "image.tag=new"))  # with its hooks
    assert namespace.secret(NAME) == generated
    namespace.set_secret(NAME, password="changed")
    output_of(namespace.helm("rollback", "cache", "1"))
    output_of(namespace.helm("uninstall", "cache"))
    output_of(namespace.install(values))
    assert namespace.secret(NAME) == generated | {"password": "changed"}

    output_of(namespace.install({}, release="other"))
    assert namespace.secret("other-slotwise")["password"] != generated["password"]
    output_of(namespace.kubectl("delete", "secret", NAME))
    assert "has been deleted" in error_of(namespace.upgrade(values))


@pytest.mark.parametrize("mode, auth, options", [
    *((mode, {}, ("--reuse-values",)) for mode in MODES),
    ("single", {"existingSecret": "missing", "optional": True}, ("--reuse-values",)),
    ("cluster", {"existingSecret": "missing", "optional": True}, ()),
    ("group", {}, ()),
], ids=str)
def test_a_release_of_0_6_0_without_a_password_must_choose(namespace, mode, auth, options):
    values = {"mode": mode, "auth": auth, "backup": {"enabled": True}, "monitoring": {"serviceMonitor": {"enabled": True}}}
    output_of(namespace.install(values, chart=CHART_OF_0_6_0))
    namespace.set_ready(NAME, SERVER_COUNTS[mode])
    for more in ({}, {"allowUnsafeUpgrade": True}):
        error = error_of(namespace.upgrade(values | more, *options))
        assert "runs without a password" in error and "auth.enabled=false" in error
    assert "NONE" in output_of(namespace.upgrade(values, *options, "--set", "auth.enabled=false"))
    assert "SLOTWISE_PASSWORD" not in server_variables(namespace)
    check_release(namespace)
    output_of(namespace.helm("rollback", "cache", "1", "--no-hooks"))


def test_a_release_without_a_password_gets_one_on_request(namespace):
    output_of(namespace.install(NO_PASSWORD))
    assert "runs without a password" in error_of(namespace.upgrade({"image": {"tag": "new"}}))
    assert "NOW DEMAND A PASSWORD" in output_of(namespace.helm("upgrade", "cache", CHART, "--set", "auth.enabled=true"))
    assert namespace.secret(NAME)["password"] and "SLOTWISE_PASSWORD" in server_variables(namespace)


def test_an_installation_onto_the_volumes_of_a_release_without_a_password_must_choose(namespace):
    specification = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "10Gi"}}}
    output_of(namespace.create([{"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": f"data-{NAME}-0"}, "spec": specification}]))
    assert "has volumes from before" in error_of(namespace.install({}))
    output_of(namespace.install({"auth": {"enabled": True}}))


@pytest.mark.parametrize("mode, secret", [("group", ""), ("cluster", "mine")], ids=["generated", "existing"])
def test_a_password_changes_only_in_steps_that_lock_nobody_out(namespace, mode, secret):
    def upgrade(**auth):
        return namespace.upgrade({"mode": mode, "auth": {"existingSecret": secret, **auth}})

    if secret:
        namespace.set_secret(secret, password="old")
    output_of(namespace.install({"mode": mode, "auth": {"existingSecret": secret}}))
    namespace.set_ready(NAME, SERVER_COUNTS[mode])
    assert "has no password under that key" in error_of(upgrade(secondPasswordKey="new"))
    namespace.set_secret(secret or NAME, new="new")
    assert "would replace the password" in error_of(upgrade(passwordKey="new", secondPasswordKey="password"))
    output_of(upgrade(secondPasswordKey="new"))
    assert "SLOTWISE_SECOND_PASSWORD" in server_variables(namespace)
    assert "would replace the password" in error_of(upgrade(passwordKey="new"))
    output_of(upgrade(passwordKey="new", secondPasswordKey="password"))
    output_of(upgrade(passwordKey="new"))
    assert "SLOTWISE_SECOND_PASSWORD" not in server_variables(namespace)
    assert "would replace the password" in error_of(upgrade())
    namespace.set_secret(secret or NAME, password="new")
    output_of(upgrade())


@pytest.mark.parametrize("values, needs_step", [
    ({"mode": "cluster"}, True),
    ({"mode": "cluster", "image": {"tag": "latest"}}, True),
    ({"mode": "cluster", "tls": SECURE["tls"]}, False),
    ({"mode": "group"}, False),
    ({"mode": "single"}, False),
], ids=str)
def test_only_a_cluster_of_0_6_0_without_tls_needs_a_step_to_keep_its_password(namespace, values, needs_step):
    values = values | {"auth": {"existingSecret": "credentials"}}
    namespace.set_secret("credentials", password="secret")
    output_of(namespace.install(values, chart=CHART_OF_0_6_0))
    namespace.set_ready(NAME, SERVER_COUNTS[values["mode"]])
    if needs_step:
        assert "cluster-bus-port-protected-mode no" in error_of(namespace.upgrade(values))
        output_of(namespace.upgrade(values | {"directives": ["cluster-bus-port-protected-mode no"]}))
    output_of(namespace.upgrade(values))


def test_an_upgrade_keeps_an_existing_claim(namespace):
    output_of(namespace.install(NO_PASSWORD | {"storage": {"existingClaim": "mine"}}))
    check_release(namespace)
    assert "Enlarge the volumes" in error_of(namespace.upgrade(NO_PASSWORD | {"image": {"tag": "new"}}))
    for storage in ({"existingClaim": "other"}, {"enabled": False}):
        assert "would take the claim mine" in error_of(namespace.upgrade(NO_PASSWORD | {"storage": storage}))
    output_of(namespace.upgrade(NO_PASSWORD | {"storage": {"existingClaim": "mine"}, "image": {"tag": "new"}}))


@pytest.mark.parametrize("mode, exposed", [("single", {NAME}), ("group", {f"{NAME}-primary", f"{NAME}-replicas"})])
def test_a_load_balancer_exposes_only_the_client_port(namespace, mode, exposed):
    service = {"type": "LoadBalancer", "annotations": {"internal": "true"}, "loadBalancerSourceRanges": ["192.0.2.0/24"]}
    output_of(namespace.install({"mode": mode}))
    output_of(namespace.upgrade({"mode": mode, "service": service, "readOnlyService": service | {"enabled": mode == "group"}}))
    services = namespace.get("services")
    balancers = [one for one in services if one["spec"]["type"] == "LoadBalancer"]
    assert {one["metadata"]["name"] for one in balancers} == exposed
    for one in balancers:
        assert [port["port"] for port in one["spec"]["ports"]] == [6379]
        assert (one["metadata"]["annotations"]["internal"], one["spec"]["loadBalancerSourceRanges"]) == ("true", ["192.0.2.0/24"])
    [scraped] = [one for one in services if one["metadata"]["labels"].get("app") == NAME]
    assert "metrics" in [port["name"] for port in scraped["spec"]["ports"]]
    output_of(namespace.helm("rollback", "cache", "1", "--no-hooks"))


def test_taking_over_the_manifests_keeps_their_password_if_they_have_one(namespace):
    def take_over():
        return namespace.install({}, "--take-ownership", "--force-conflicts", release="slotwise")

    output_of(namespace.kubectl("apply", "--filename", MANIFESTS_OF_0_5_0 / "single.yaml"))
    assert "runs without a password" in error_of(take_over())
    namespace.set_secret("slotwise", password="secret")
    output_of(take_over())
    assert namespace.secret("slotwise") == {"password": "secret"} and "SLOTWISE_PASSWORD" in server_variables(namespace)


def test_the_restore_pod_of_the_manual_is_admitted(namespace):
    [manifest] = blocks_of("Prepare the restore", "yaml")
    output_of(namespace.create(objects_in(manifest.replace("NAME", NAME).replace("NUMBER", "0")), "--dry-run=server"))


def test_an_upgrade_follows_the_size_that_scale_sh_has_set(namespace):
    output_of(namespace.install({"mode": "cluster"}))
    for old, new in ((6, 8), (8, 6)):
        output_of(namespace.kubectl("scale", "statefulset", "cache-slotwise", "--replicas", new))  # as the script does
        assert f"has {new} pods, but cluster.nodes is {old}" in error_of(namespace.upgrade({"mode": "cluster", "cluster": {"nodes": old}}))
        output_of(namespace.upgrade({"mode": "cluster", "cluster": {"nodes": new}}))
        assert only(namespace.get("statefulsets"), "StatefulSet")["spec"]["replicas"] == new


def test_the_storage_size_changes_once_the_stateful_set_is_deleted(namespace):
    output_of(namespace.install({}))
    output_of(namespace.upgrade({"storage": {"size": "10240Mi"}}))  # the same size
    output_of(namespace.kubectl("delete", "statefulset", "cache-slotwise"))  # --cascade=orphan would wait for a controller
    output_of(namespace.upgrade({"storage": {"size": "20Gi"}}))
    [claim] = only(namespace.get("statefulsets"), "StatefulSet")["spec"]["volumeClaimTemplates"]
    assert claim["spec"]["resources"]["requests"] == {"storage": "20Gi"}


@pytest.mark.parametrize("example", ["group", "cluster", "cluster-lossless", "backup"])
def test_the_manifests_update_an_installation_of_0_5_0(namespace, example):
    """The example "single" needs a step before the update, which test_helm_controllers.py follows."""
    def identities():
        objects = namespace.get("statefulsets,deployments,cronjobs,services,configmaps,poddisruptionbudgets,persistentvolumeclaims")
        return {(one["kind"], one["metadata"]["name"], one["metadata"]["uid"]) for one in objects}

    def arguments():
        return [pod_of(workload)["containers"][0].get("args") for workload in namespace.get(WORKLOADS)]

    output_of(namespace.kubectl("apply", "--filename", MANIFESTS_OF_0_5_0 / f"{example}.yaml"))
    old_identities = identities()
    old_arguments = arguments()
    output_of(namespace.kubectl("delete", "jobs", "--all"))  # as Kubernetes does a minute after the Job has finished
    output_of(namespace.kubectl("apply", "--kustomize", DEPLOY / "kubernetes" / example))
    assert identities() == old_identities
    assert arguments() == old_arguments
    check_admission(namespace, namespace.get(WORKLOADS))


def test_the_example_with_sentinels_is_admitted(namespace):
    output_of(namespace.kubectl("apply", "--kustomize", DEPLOY / "kubernetes/replicas"))
    output_of(namespace.kubectl("apply", "--filename", DEPLOY / "kubernetes/monitoring-password.yaml"))
    check_admission(namespace, namespace.get(WORKLOADS))


def test_a_release_takes_over_an_installation_of_the_manifests(namespace):
    output_of(namespace.kubectl("apply", "--filename", MANIFESTS_OF_0_5_0 / "group.yaml"))
    [old] = namespace.get("statefulsets")
    namespace.set_ready("slotwise", 3)
    options = ("--take-ownership", "--force-conflicts")
    assert "cannot change group.name" in error_of(namespace.install({"mode": "group"}, *options, release="slotwise"))
    output_of(namespace.install({"mode": "group", "group": {"name": "jobs"}, "auth": {"existingSecret": "slotwise"}}, *options, release="slotwise"))
    [new] = namespace.get("statefulsets")
    assert new["metadata"]["uid"] == old["metadata"]["uid"]
    assert "--maxmemory" in pod_of(new)["containers"][0]["args"]


def test_a_parent_chart_can_add_a_second_copy_of_the_chart(namespace, scratch):
    """The StatefulSet of the first copy belongs to the same release, but must not be taken for the second copy under an old name."""
    def deploy(aliases):
        dependencies = [{"name": "slotwise", "version": "*", "alias": alias} for alias in aliases]
        (scratch / "Chart.yaml").write_text(json.dumps({"apiVersion": "v2", "name": "shop", "version": "1.0.0", "dependencies": dependencies}))
        names = ",".join(f"{alias}.fullnameOverride={alias}" for alias in aliases)
        output_of(namespace.helm("upgrade", "--install", "shop", scratch, "--set", names))

    shutil.copytree(CHART, scratch / "charts/slotwise")
    deploy(["cache"])
    deploy(["cache", "jobs"])
    assert [servers["metadata"]["name"] for servers in namespace.get("statefulsets")] == ["cache", "jobs"]
