"""The Helm chart renders what its values ask for, refuses impossible values, and is the source of the manifests in deploy/kubernetes."""

import json
import re
import subprocess
import tomllib

import programs
import pytest
import yaml
from example_kit import DEPLOY, kustomize, pod_of, selects, template_of
from helm_kit import CHART, EVERYTHING, MODES, NAME, blocks_of, error_of, hook_of, objects_in, only, output_of, program, render, run, template
from manual_kit import FENCE
from support import ROOT

DIGEST = "sha256:" + "0a" * 32


def arguments_of(objects):
    return pod_of(only(objects, "StatefulSet"))["containers"][0]["args"]


def setting(objects, directive):
    """The argument of a directive on the server's command line, or None."""
    arguments = arguments_of(objects)
    return arguments[arguments.index(f"--{directive}") + 1] if f"--{directive}" in arguments else None


def names_of(objects):
    return {(one["kind"], one["metadata"]["name"]) for one in objects}


def test_the_chart_has_the_version_of_the_server():
    version = tomllib.loads((ROOT / "Cargo.toml").read_text())["workspace"]["package"]["version"]
    chart = yaml.safe_load((CHART / "Chart.yaml").read_text())
    assert (chart["version"], chart["appVersion"]) == (version, version)


def test_the_reference_describes_every_value():
    def paths(schema, prefix):
        for name, child in schema["properties"].items():
            yield from paths(child, f"{prefix}{name}.") if "properties" in child else [prefix + name]

    page = (ROOT / "docs/reference/helm.md").read_text()
    schema = json.loads((CHART / "values.schema.json").read_text())
    assert [path for path in paths(schema, "") if f"`{path}`" not in page] == []


def test_the_values_in_the_manual_give_what_it_says():
    def example(page):
        [block] = [block for language, block in FENCE.findall((ROOT / page).read_text()) if language == "yaml"]
        return render(yaml.safe_load(block))

    objects = example("docs/install.md")
    assert setting(objects, "shards") == "4"
    assert f"of {setting(objects, 'maxmemory').removesuffix('mb')} MB" in (ROOT / "docs/install.md").read_text()
    [configuration] = blocks_of("Configuration", "yaml")
    assert "--include /etc/private/private.conf" in arguments_of(render(yaml.safe_load(configuration)))
    [users] = blocks_of("ACL users", "yaml")
    assert len(pod_of(only(render(yaml.safe_load(users)), "StatefulSet"))["initContainers"]) == 1
    [policy] = blocks_of("NetworkPolicy", "yaml")
    assert len(only(render(yaml.safe_load(policy)), "NetworkPolicy")["spec"]["ingress"]) == 2

    rows = re.findall(r"^\| `(\S+)` \| `(\S+)` \| (\d+) \| `(\d+mb)` \|$", (ROOT / "docs/reference/helm.md").read_text(), re.M)
    assert rows
    for cpu, memory, shards, maxmemory in rows:
        objects = render({"resources": {"requests": {"cpu": cpu}, "limits": {"memory": memory}}})
        assert (setting(objects, "shards"), setting(objects, "maxmemory")) == (shards, maxmemory)


def test_the_manifests_are_generated_from_the_chart(scratch):
    program("helm")
    subprocess.run([ROOT / "tools/manifests.sh", scratch], check=True, timeout=300)
    generated = {path.relative_to(scratch): path.read_text() for path in scratch.rglob("*.yaml")}
    committed = {path.relative_to(DEPLOY / "kubernetes"): path.read_text() for path in DEPLOY.glob("kubernetes/**/*.yaml")
                 if path.name not in ("kustomization.yaml", "servers.yaml", "sentinels.yaml")}
    assert generated == committed, "run tools/manifests.sh"
    assert (CHART / "files/slotwise-rules.yml").read_text() == (DEPLOY / "prometheus/slotwise-rules.yml").read_text(), "run tools/manifests.sh"


def test_the_lossless_example_has_the_settings_of_the_chart():
    values = yaml.safe_load((DEPLOY / "helm/kustomize-values.yaml").read_text())
    objects = render(values | {"mode": "cluster", "cluster": {}}, "--kube-version", "1.25.0", release="slotwise")
    assert pod_of(only(kustomize("cluster-lossless"), "StatefulSet")) == pod_of(only(objects, "StatefulSet"))


@pytest.mark.parametrize("values", [{}, EVERYTHING], ids=["defaults", "everything"])
@pytest.mark.parametrize("mode", MODES)
def test_the_chart_passes_the_linter(mode, values):
    output_of(run("helm", "lint", "--strict", CHART, "--values", "-", text=json.dumps(values | {"mode": mode})))


@pytest.mark.parametrize("resources, shards, maxmemory", [
    ({}, "1", "1204mb"),
    ({"requests": {"cpu": "500m"}, "limits": {"memory": "512Mi"}}, "1", "283mb"),
    ({"requests": {"cpu": "1m"}, "limits": {"memory": "64Mi"}}, "1", "14mb"),
    ({"requests": {"cpu": 1.5}, "limits": {"memory": "1G"}}, "2", "547mb"),
    ({"requests": {"cpu": "1.5"}, "limits": {"memory": "1.5Gi"}}, "2", "897mb"),
    ({"requests": {"cpu": "3000m"}, "limits": {"memory": 1073741824}}, "3", "590mb"),
    ({"requests": {"cpu": ".5"}, "limits": {"memory": "1073741824"}}, "1", "590mb"),
    ({"requests": {"cpu": "2001m"}, "limits": {"memory": "1e9"}}, "3", "547mb"),
    ({"requests": {"cpu": 2, "memory": "1Gi"}, "limits": {"cpu": "8", "memory": "1Ti"}}, "8", "629121mb"),
    ({"requests": {"cpu": 2, "memory": "1048576Ki"}, "limits": None}, "2", "590mb"),
    ({"requests": {"cpu": 16}, "limits": {"memory": "512M"}}, "7", "268mb"),
    ({"requests": {"cpu": 16}, "limits": {"memory": "128Mi"}}, "4", "52mb"),
    ({"requests": None, "limits": None}, None, None),
], ids=str)
def test_the_shards_and_maxmemory_follow_the_resources(resources, shards, maxmemory):
    objects = render({"resources": resources})
    assert (setting(objects, "shards"), setting(objects, "maxmemory")) == (shards, maxmemory)


@pytest.mark.parametrize("maxmemory, expected", [("300mb", "300mb"), (1500000000, "1500000000"), (0, "0"), ("0", "0"), ("auto", None)])
def test_explicit_sizes_replace_the_derived_ones(maxmemory, expected):
    objects = render({"shards": 5, "maxmemory": maxmemory})
    assert (setting(objects, "shards"), setting(objects, "maxmemory")) == ("5", expected)


def test_numbers_can_be_set_on_the_command_line():
    objects = render({}, "--set", "mode=cluster,cluster.nodes=10,resources.requests.cpu=2.5,resources.limits.memory=4294967296")
    assert (setting(objects, "shards"), setting(objects, "maxmemory")) == ("3", "2433mb")
    assert only(objects, "StatefulSet")["spec"]["replicas"] == 10


@pytest.mark.parametrize("values, message", [
    ({"mod": "group"}, "'mod' not allowed"),
    ({"mode": "sentinel"}, "/mode"),
    ({"backup": {"enable": True}}, "'enable' not allowed"),
    ({"backup": {"keep": 0}}, "/backup/keep"),
    ({"backup": {"schedule": "hourly"}}, "/backup/schedule"),
    ({"group": {"members": 4}}, "/group/members"),
    ({"group": {"name": "it's"}}, "/group/name"),
    ({"cluster": {"nodes": 4}}, "/cluster/nodes"),
    ({"cluster": {"nodes": 7}}, "/cluster/nodes"),
    ({"shards": 0}, "/shards"),
    ({"maxmemory": "1Gi"}, "/maxmemory"),
    ({"maxmemory": -1}, "/maxmemory"),
    ({"maxmemory": "2049MB"}, "is above resources.limits.memory"),
    ({"maxmemory": 3000000000}, "is above resources.limits.memory"),
    ({"storage": {"size": 10}}, "Give it a unit"),
    ({"backup": {"size": "500m"}}, "Give it a unit"),
    ({"image": {"repository": "registry.example:5000/slotwise:v2"}}, "Move that part to image.tag"),
    ({"image": {"tag": 20270108}}, "--set-string"),
    ({"image": {"tag": "sha256:short"}}, "/image/tag"),
    ({"resources": {"limit": {"memory": "1Gi"}}}, "'limit' not allowed"),
    ({"resources": {"limits": {"memroy": "1Gi"}}}, "memroy"),
    ({"resources": {"limits": {"memory": "1GB"}}}, "/resources/limits/memory"),
    ({"resources": {"limits": {"memory": "40Mi"}}}, "at least 64Mi"),
    ({"resources": {"limits": {"memory": "512m"}}}, "at least 64Mi"),
    ({"resources": {"limits": {"cpu": "500m"}}}, "resources.requests.cpu (1) is above resources.limits.cpu (500m)"),
    ({"directives": ["hz 20\nport 1"]}, "/directives/0"),
    ({"directives": ["MaxMemory 1gb"]}, "Set the value maxmemory instead"),
    ({"directives": ["port 7000"]}, "the chart relies on"),
    ({"mode": "group", "storage": {"enabled": False}}, "needs storage.enabled"),
    ({"mode": "group", "storage": {"existingClaim": "mine"}}, "needs mode single"),
    ({"mode": "cluster", "service": {"type": "LoadBalancer"}}, "service.type needs"),
    ({"mode": "group", "group": {"proxy": {"enabled": False}}, "service": {"type": "NodePort"}}, "service.type needs"),
    ({"service": {"loadBalancerSourceRanges": ["192.0.2.0/24"]}}, "needs service.type=LoadBalancer"),
    ({"readOnlyService": {"enabled": True}}, "readOnlyService needs mode group"),
    ({"monitoring": {"prometheusRule": {"enabled": True}}}, "needs monitoring.serviceMonitor.enabled"),
    ({"mode": "cluster", "image": {"tag": "0.6.0"}}, "needs Slotwise 0.7.0"),
    ({"extraEnv": [{"name": "SLOTWISE_PASSWORD", "value": ""}]}, "extraEnv cannot set"),
    ({"livenessProbe": {"periodSeconds": 0}}, "/livenessProbe/periodSeconds"),
    ({"auth": {"users": [{"name": "default", "rules": "+get"}]}}, "cannot define the user default"),
    ({"auth": {"users": [{"name": "app", "rules": "+get"}] * 2}}, "twice"),
    ({"auth": {"users": [{"name": "app", "rules": "+get >secret"}]}}, "Put the password into a Secret"),
    ({"auth": {"users": [{"name": "app", "rules": "nopass +get"}]}}, "Put the password into a Secret"),
    ({"auth": {"users": [{"name": "app", "rules": "+get\nport 1"}]}}, "/auth/users/0/rules"),
    ({"auth": {"enabled": False, "users": [{"name": "app", "rules": "+get"}]}}, "needs an existingSecret"),
    ({"auth": {"users": [{"name": "app", "rules": "+get"}]}, "directives": ["aclfile /data/users.acl"]}, "both auth.users and an aclfile"),
    ({"podLabels": {"app": "mine"}}, "podLabels cannot set"),
    ({"fullnameOverride": "a" * 46}, "at most 45"),
    ({"fullnameOverride": "1st"}, "must start with a letter"),
], ids=str)
def test_an_impossible_value_is_refused(values, message):
    assert message in error_of(template(values))


@pytest.mark.parametrize("tag, suffix", [("20270108", ":20270108"), (DIGEST, f"@{DIGEST}"), (f"v2@{DIGEST}", f":v2@{DIGEST}")])
def test_an_image_is_named_by_its_tag_or_its_digest(tag, suffix):
    servers = only(render({}, "--set-string", f"image.tag={tag}"), "StatefulSet")
    assert pod_of(servers)["containers"][0]["image"] == f"slotwise{suffix}"


def test_a_backup_that_cannot_finish_fails_at_its_deadline():
    backups = only(render({"backup": {"enabled": True, "deadlineSeconds": 1000000}}), "CronJob")
    assert backups["spec"]["jobTemplate"]["spec"]["activeDeadlineSeconds"] == 1000000


def test_values_that_look_like_numbers_or_booleans_stay_text():
    objects = render({
        "mode": "group", "fullnameOverride": "no", "group": {"name": "1e3"}, "image": {"tag": "1.10"},
        "auth": {"existingSecret": "123", "passwordKey": "true"}, "tls": {"existingSecret": "null"}, "storage": {"className": "off"},
        "backup": {"enabled": True, "existingClaim": "010"}, "monitoring": {"serviceMonitor": {"enabled": True}},
    })
    servers = only(objects, "StatefulSet")
    container = pod_of(servers)["containers"][0]
    assert (servers["metadata"]["name"], servers["spec"]["selector"]) == ("no", {"matchLabels": {"app": "no"}})
    assert (container["image"], setting(objects, "group-name")) == ("slotwise:1.10", "1e3")
    assert container["env"][-1]["valueFrom"]["secretKeyRef"] == {"name": "123", "key": "true", "optional": False}
    assert pod_of(servers)["volumes"][0]["secret"]["secretName"] == "null"
    assert servers["spec"]["volumeClaimTemplates"][0]["spec"]["storageClassName"] == "off"
    assert pod_of(only(objects, "CronJob"))["volumes"][0]["persistentVolumeClaim"] == {"claimName": "010"}
    assert only(objects, "ServiceMonitor")["spec"]["endpoints"][0]["basicAuth"]["password"] == {"name": "123", "key": "true"}


@pytest.mark.parametrize("mode", MODES)
def test_two_releases_share_no_name_and_each_selector_finds_one_workload(mode):
    first, second = (render(EVERYTHING | {"mode": mode}, release=release) for release in ("cache", "jobs"))
    assert not names_of(first) & names_of(second)
    for one in first:
        assert one["metadata"]["labels"]["app.kubernetes.io/instance"] == "cache"
        if one["kind"] in ("Service", "PodDisruptionBudget", "StatefulSet", "Deployment"):
            selector = one["spec"]["selector"].get("matchLabels", one["spec"]["selector"])
            [selected] = [other for other in first + second if selects(selector, other)]
            assert selected in first and selected["kind"] in ("StatefulSet", "Deployment")
    monitored = only(first, "ServiceMonitor")["spec"]["selector"]["matchLabels"].items()
    services = [one for one in first + second if one["kind"] == "Service" and monitored <= one["metadata"]["labels"].items()]
    assert names_of(services) == {("Service", "cache-slotwise")}


@pytest.mark.parametrize("mode", MODES)
def test_every_pod_gets_the_scheduling_values_and_the_pull_secrets(mode):
    affinity = {"nodeAffinity": {"preferredDuringSchedulingIgnoredDuringExecution": []}}
    objects = render(EVERYTHING | {"mode": mode, "affinity": affinity})
    assert pod_of(only(objects, "StatefulSet"))["affinity"] == affinity
    for workload in filter(pod_of, objects):
        for field in ("nodeSelector", "tolerations", "imagePullSecrets", "serviceAccountName", "priorityClassName"):
            assert pod_of(workload)[field] == EVERYTHING[field], workload["metadata"]["name"]
        assert template_of(workload)["metadata"]["labels"]["team"] == "007"


def test_the_cluster_is_formed_by_an_ordinary_job():
    """With --wait, a post-install hook would wait for the pods to be ready, while the pods wait for the hook."""
    objects = render({"mode": "cluster", "auth": {"existingSecret": "credentials"}})
    assert {hook_of(one) for one in objects} == {None, "test", "pre-upgrade,pre-rollback"}
    [job] = [one for one in objects if one["kind"] == "Job" and not hook_of(one)]
    assert "--cluster create" in pod_of(job)["containers"][0]["command"][-1]


def test_the_pods_restart_when_their_configuration_changes_but_not_when_a_cluster_grows():
    def pod_template(kind, **values):
        return template_of(only(render(values), kind))

    cluster = pod_template("StatefulSet", mode="cluster")
    assert pod_template("StatefulSet", mode="cluster", directives=["hz 20"]) != cluster
    assert pod_template("StatefulSet", mode="cluster", cluster={"nodes": 8}) == cluster
    assert pod_template("Deployment", mode="group", group={"members": 5}) != pod_template("Deployment", mode="group")


@pytest.mark.parametrize("mode", MODES)
def test_a_rendering_demands_a_password_but_generates_none(mode):
    objects = render({"mode": mode, "auth": {"optional": True}})
    assert objects == render({"mode": mode, "auth": {"optional": True}})
    assert "Secret" not in {one["kind"] for one in objects}
    variables = {variable["name"]: variable for variable in pod_of(only(objects, "StatefulSet"))["containers"][0]["env"]}
    assert variables["SLOTWISE_PASSWORD"]["valueFrom"]["secretKeyRef"] == {"name": NAME, "key": "password", "optional": False}


@pytest.mark.parametrize("mode, pause", [("group", 30), ("cluster", 10)])
def test_the_pods_pause_by_themselves_where_kubernetes_would_not(mode, pause):
    for version in ("1.25.0", "1.33.4-eks-1"):
        pod = pod_of(only(render({"mode": mode}, "--kube-version", version), "StatefulSet"))
        assert pod["containers"][0]["lifecycle"] == {"preStop": {"exec": {"command": ["sleep", str(pause)]}}}
        assert pod["terminationGracePeriodSeconds"] == 120 + pause
    servers = only(render({"mode": mode}, "--kube-version", "1.34.0-gke.1"), "StatefulSet")
    assert servers["spec"]["minReadySeconds"] == pause and "lifecycle" not in pod_of(servers)["containers"][0]


def test_the_servers_get_extra_containers_variables_and_probe_settings():
    sidecar = {"name": "sidecar", "image": "sidecar"}
    preparation = {"name": "prepare", "image": "prepare"}
    variable = {"name": "TZ", "value": "UTC"}
    pod = pod_of(only(render({
        "extraContainers": [sidecar], "extraInitContainers": [preparation], "extraEnv": [variable],
        "startupProbe": {"failureThreshold": 1000000}, "livenessProbe": {"timeoutSeconds": 5},
    }), "StatefulSet"))
    server, *others = pod["containers"]
    assert (others, pod["initContainers"], server["env"][-1]) == ([sidecar], [preparation], variable)
    assert server["startupProbe"] == {"httpGet": {"path": "/ready", "port": "metrics"}, "periodSeconds": 1, "failureThreshold": 1000000}
    assert (server["livenessProbe"]["timeoutSeconds"], server["livenessProbe"]["failureThreshold"]) == (5, 6)


@pytest.mark.parametrize("mode", MODES)
def test_the_network_policies_admit_only_what_each_pod_needs(mode):
    def open_ports(source_labels, target):
        [policy] = [one["spec"] for one in objects if one["kind"] == "NetworkPolicy" and selects(one["spec"]["podSelector"]["matchLabels"], target)]
        assert all(rule["from"] for rule in policy["ingress"]), "a rule without sources admits everyone"
        return {port["port"] for rule in policy["ingress"] for port in rule["ports"]
                if any(source["podSelector"]["matchLabels"].items() <= source_labels.items() for source in rule["from"])}

    def labels_of(workload):
        return template_of(workload)["metadata"]["labels"]

    values = {"mode": mode, "networkPolicy": {"enabled": True}, "backup": {"enabled": True}, "readOnlyService": {"enabled": mode == "group"}}
    objects = render(values)
    servers = only(objects, "StatefulSet")
    client_ports = {6379, 26379} if mode == "group" else {6379}
    for labels in ({f"{NAME}-client": "true"}, labels_of(only(objects, "CronJob")), labels_of(only(objects, "Pod"))):
        assert open_ports(labels, servers) == client_ports
    assert open_ports(labels_of(servers), servers) == client_ports | (set() if mode == "single" else {16379})
    assert open_ports(labels_of(only(render(values, release="other"), "StatefulSet")), servers) == set()
    if mode == "group":
        proxies = only(objects, "Deployment")
        assert open_ports(labels_of(proxies), servers) >= {6379, 9121}
        assert open_ports({f"{NAME}-client": "true"}, proxies) == {6379, 6380}
        assert open_ports({}, proxies) == set()


def test_the_alerting_rules_are_the_shipped_ones_for_this_release_only(scratch):
    objects = render(EVERYTHING)
    rules = only(objects, "PrometheusRule")["spec"]
    [group] = rules["groups"]
    [shipped] = yaml.safe_load((DEPLOY / "prometheus/slotwise-rules.yml").read_text())["groups"]
    assert [rule | {"expr": ""} for rule in group["rules"]] == [rule | {"expr": ""} for rule in shipped["rules"]]
    for rule in group["rules"]:
        assert f'job="{NAME}",namespace="shop"' in rule["expr"] and "job=~" not in rule["expr"], rule["alert"]
    assert only(objects, "Service")["metadata"]["labels"][only(objects, "ServiceMonitor")["spec"]["jobLabel"]] == NAME
    (scratch / "rules.yml").write_text(yaml.safe_dump(rules))
    subprocess.run([programs.monitor("promtool"), "check", "rules", scratch / "rules.yml"], check=True, timeout=60)


def test_the_chart_can_be_a_dependency(scratch):
    (scratch / "charts").mkdir()
    output_of(run("helm", "package", CHART, "--destination", scratch / "charts"))
    dependency = {"name": "slotwise", "version": "*", "condition": "slotwise.enabled"}
    (scratch / "Chart.yaml").write_text(json.dumps({"apiVersion": "v2", "name": "shop", "version": "1.0.0", "dependencies": [dependency]}))
    (scratch / "values.yaml").write_text(json.dumps({"global": {"region": "north"}, "slotwise": {"enabled": True, "mode": "group"}}))
    servers = only(objects_in(output_of(run("helm", "template", "shop", scratch))), "StatefulSet")
    assert (servers["metadata"]["name"], servers["spec"]["replicas"]) == ("shop-slotwise", 3)
