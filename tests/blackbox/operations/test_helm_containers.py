"""The containers of the Helm chart work in each mode, with a password and TLS. crun runs them in place of a kubelet."""

import base64
import gzip
import os
import shlex
import shutil
import subprocess
from concurrent.futures import ThreadPoolExecutor

import pytest
from example_kit import DEPLOY, pod_of
from helm_kit import EVERYTHING, MODES, NAME, PASSWORD, SECURE, TIMING, Release, hook_of, only, render
from image_kit import Container
from support import WAIT_SECONDS_MIN, wait_until

pytestmark = pytest.mark.root


def scrape(release, pod):
    """Fetches the metrics of a pod with the ServiceMonitor's settings. Like Prometheus, it verifies the name in the certificate."""
    def secret(source):
        return release.secrets[source["name"]][source["key"]]

    def file(source):
        path = release.dir / f"scrape-{source['key']}"
        path.write_text(secret(source))
        return path

    user = only(release.objects, "Secret")
    release.secrets[user["metadata"]["name"]] = user["stringData"]
    [endpoint] = only(release.objects, "ServiceMonitor")["spec"]["endpoints"]
    login = f"{secret(endpoint['basicAuth']['username'])}:{secret(endpoint['basicAuth']['password'])}"
    tls = endpoint["tlsConfig"]
    return subprocess.check_output([
        "ip", "netns", "exec", release.namespaces[pod], "curl", "--silent", "--show-error", "--noproxy", "*",
        "--cacert", file(tls["ca"]["secret"]), "--cert", file(tls["cert"]["secret"]), "--key", file(tls["keySecret"]),
        "--header", f"Authorization: Basic {base64.b64encode(login.encode()).decode()}",
        "--resolve", f"{tls['serverName']}:9121:{release.addresses[pod]}", f"{endpoint['scheme']}://{tls['serverName']}:9121/metrics",
    ], text=True, timeout=WAIT_SECONDS_MIN)


def test_a_single_server_takes_its_settings_and_is_tested_scraped_and_backed_up(image, scratch):
    pod = f"{NAME}-0"
    text = "$(CLI_TLS_OPTIONS) $$ # 'ä': <yes>"
    values = SECURE | {
        "resources": {"requests": {"cpu": "1500m"}, "limits": {"memory": "512Mi"}},
        "directives": ["maxmemory-policy allkeys-lru", f'masteruser "{text}"', "appendonly no", "save 60 1000"],
        "backup": {"enabled": True}, "monitoring": {"serviceMonitor": {"enabled": True}},
    }
    with Release(image, scratch, values) as release:
        release.install()
        release.check_that_it_is_closed(pod)
        expected = {"shards": "2", "maxmemory": str(283 << 20), "maxmemory-policy": "allkeys-lru", "masteruser": text, "appendonly": "no"}
        assert {name: release.cli(pod, "config", "get", name).splitlines()[1] for name in expected} == expected
        assert release.helm_test()[0] == 0
        assert release.cli(pod, "dbsize") == "0", "the test removes its key"
        assert "\nredis_up 1" in scrape(release, pod)
        assert release.cli(pod, "set", "key", "precious") == "OK"
        assert b"precious" in gzip.decompress(release.back_up().read_bytes())

        release.secrets["credentials"]["redis-password"] = "wrong"
        status, log = release.helm_test()
        assert status == 1 and "FAILED" in log and "WRONGPASS" in log


def test_a_cache_without_storage_or_a_password_writes_no_file(image, scratch):
    pod = f"{NAME}-0"
    with Release(image, scratch, {"storage": {"enabled": False}, "auth": {"enabled": False}}) as release:
        release.install()
        assert release.helm_test()[0] == 0
        assert release.cli(pod, "set", "key", "value") == "OK"
        assert release.containers[pod].stop() == 0
    assert [path.name for path in (scratch / f"data-{pod}").iterdir() if path.suffix != ".lock"] == []


def test_a_group_fails_over_and_is_tested_and_backed_up(image, scratch):
    with Release(image, scratch, SECURE | {"mode": "group", "directives": TIMING, "backup": {"enabled": True}}) as release:
        def primary_that_accepts(value):
            return next((pod for pod in release.pods if release.cli(pod, "set", value, value) == "OK"), None)

        release.install()
        for port in (6379, 26379):
            release.check_that_it_is_closed(f"{NAME}-0", port)
        old = wait_until(lambda: primary_that_accepts("before"), 30, "a primary")
        wait_until(lambda: "group_members_in_sync:3" in release.cli(old, "info", "group"), 30, "three copies")
        release.containers[old].stop("KILL")
        new = wait_until(lambda: primary_that_accepts("after"), 60, "a failover")
        assert release.helm_test()[0] == 1, "a member is down"
        release.start(old)
        release.wait_until_healthy(old)

        with release.hosts.open("a") as hosts:  # HAProxy's image is not available here, so its name leads straight to the primary
            print(release.addresses[new], f"{NAME}-primary", file=hosts)
        status, log = release.helm_test()
        assert status == 0, log
        backup = gzip.decompress(release.back_up().read_bytes())
        assert b"before" in backup and b"after" in backup


def test_the_users_take_their_passwords_from_secrets(image, scratch):
    def as_user(user, password, *words):
        return release.cli(pod, "--user", user, "--pass", password, "--no-auth-warning", *words)

    pod = f"{NAME}-0"
    users = [
        {"name": "app", "rules": "~app:$(POD):* +@all -@dangerous", "secondPasswordKey": "app-new"},
        {"name": "reports", "rules": "+ping (~* +get)", "existingSecret": "reports", "passwordKey": "password"},
    ]
    with Release(image, scratch, {"auth": {"users": users}}) as release:
        release.secrets[NAME] |= {"app": f"{PASSWORD}!", "app-new": "newer"}
        release.secrets["reports"] = {"password": "read only"}
        release.install()
        for password in (f"{PASSWORD}!", "newer"):
            assert as_user("app", password, "set", "app:$(POD):1", "value") == "OK"
        assert as_user("app", "newer", "set", "other", "value").startswith("NOPERM")
        assert as_user("reports", "read only", "get", "app:$(POD):1") == "value"
        assert as_user("reports", "read only", "del", "app:$(POD):1").startswith("NOPERM")
        assert as_user("reports", "newer", "ping").startswith("NOAUTH")
        assert "newer" not in release.containers[pod].shell("cat /run/slotwise-users/* /proc/1/cmdline /proc/1/environ")

        release.secrets["reports"]["password"] = ""
        container = release.run_in(pod, release.pods[pod], release.pods[pod]["initContainers"][0])
        assert container.process.wait(WAIT_SECONDS_MIN) == 1 and "The password of the user reports is empty" in container.log


def test_a_chart_that_is_only_rendered_waits_for_the_secret(image, scratch):
    with Release(image, scratch, {}) as release:
        [hook] = [one for one in release.objects if hook_of(one) == "pre-install,pre-upgrade"]
        assert release.outcome(hook) == (0, "")
        del release.secrets[NAME]
        status, log = release.outcome(hook)
        assert status == 1 and f"Create the Secret {NAME}" in log


def test_the_jobs_of_a_cluster_leave_a_stranger_at_a_stale_address_alone(image, scratch):
    values = {"mode": "cluster", "directives": TIMING, "backup": {"enabled": True}}
    with Release(image, scratch, values) as release:
        release.add_pods(release.objects)
        stranger, *others = release.pods
        own_pod = release.pods[stranger]
        release.pods[stranger] = pod_of(only(render(values | {"auth": {"existingSecret": NAME}}, release="other"), "StatefulSet"))
        for pod in release.pods:
            release.start(pod)
        for pod in release.pods:
            release.containers[pod].wait_until_healthy()
        [job] = [one for one in release.objects if one["kind"] == "Job" and "create" in one["metadata"]["name"]]
        create = release.start_once(job)
        wait_until(lambda: create.log.count("Waiting for pod 0") >= 2, 60, "the Job to reject the stranger")
        assert all("cluster_known_nodes:1" in release.cli(pod, "cluster", "info").split() for pod in release.pods)

        assert release.cli(stranger, "cluster", "addslotsrange", "0", "16383") == "OK"
        assert release.outcome(only(release.objects, "CronJob"))[0] == 1, "only the stranger has slots to back up"

        release.containers[stranger].stop("KILL")
        shutil.rmtree(scratch / f"data-{stranger}")
        release.pods[stranger] = own_pod
        release.start(stranger)
        release.finish(create)
        release.wait_until_healthy(others[0])


def write_kubectl(release, directory):
    """Writes a stand-in for kubectl that runs commands in the containers of the release, and keeps the number of pods in a file."""
    commands = {pod: [*map(str, release.containers[pod].crun), "exec", "test"] for pod in release.pods}
    branches = "\n".join(f'"exec {pod}") shift 5; exec {shlex.join(command)} "$@" ;;' for pod, command in commands.items())
    (directory / "replicas").write_text(str(len(release.pods)))
    (directory / "kubectl").write_text(f"""#!/bin/sh -e
[ "$1 $2" = "-n shop" ]
shift 2
case "$1 $2" in
"get statefulset") [ "$3" = {NAME} ]; cat {shlex.quote(str(directory))}/replicas ;;
"scale statefulset") [ "$3" = {NAME} ]; echo "$5" >{shlex.quote(str(directory))}/replicas ;;
{branches}
*) exit 1 ;;
esac
""")
    (directory / "kubectl").chmod(0o755)


def test_a_cluster_forms_in_pairs_and_is_tested_backed_up_and_scaled_in(image, scratch):
    directives = [*TIMING, "cluster-rebalance-interval 500", "cluster-rebalance-cpu-threshold 100", "cluster-ping-interval 500"]
    values = SECURE | {"mode": "cluster", "cluster": {"nodes": 8}, "directives": directives, "backup": {"enabled": True}}
    with Release(image, scratch, values) as release:
        release.install()
        pods = list(release.pods)
        release.check_that_it_is_closed(pods[0])
        for pod in pods:
            wait_until(lambda: "cluster_lossless_in_sync:1" in release.cli(pod, "cluster", "info"), 60, f"{pod} to be in sync")
        for primary, replica in zip(pods[::2], pods[1::2]):
            assert f"master_host:{release.addresses[primary]}" in release.cli(replica, "info", "replication").split()
        assert f".{NAME}.shop.svc:6379" in release.cli(pods[1], "set", "key", "value"), "a redirection names a host that the certificate covers"
        release.run_jobs([one for one in release.objects if not hook_of(one)], "Job")  # as after an upgrade
        status, log = release.helm_test()
        assert status == 0, log

        keys = [f"key-{number}" for number in range(12)]
        for key in keys:
            assert release.cli(pods[0], "-c", "set", key, key) == "OK"
        snapshots = [gzip.decompress(file.read_bytes()) for file in release.back_up().glob("node-*.rdb.gz")]
        assert len(snapshots) == 4 and all(key.encode() in b"".join(snapshots) for key in keys)

        assert release.check_size({})[0] == 0
        status, log = release.check_size({"cluster": {"nodes": 6}})
        assert status == 1 and f"scale.sh 6 --name {NAME} -n shop" in log

        write_kubectl(release, scratch)
        subprocess.run([DEPLOY / "kubernetes/cluster/scale.sh", "6", "--name", NAME, "-n", "shop"],
                       env={"PATH": f"{scratch}:{os.environ['PATH']}"}, check=True, timeout=300)
        assert (scratch / "replicas").read_text() == "6\n"
        for pod in pods[6:]:
            assert release.containers[pod].stop() == 0
        assert [release.cli(pods[0], "-c", "get", key) for key in keys] == keys


@pytest.mark.parametrize("mode", ["group", "cluster"])
def test_a_password_and_tls_are_turned_on_by_restarting_all_pods_together(image, scratch, mode):
    values = {"mode": mode, "directives": TIMING, "group": {"proxy": {"enabled": False}}, "auth": {"enabled": False}}
    with Release(image, scratch, values) as release:
        release.install()
        wait_until(lambda: release.helm_test()[0] == 0, 60, "all copies to be in sync")
        assert any(release.cli(pod, "set", "key", "value") == "OK" for pod in release.pods)
        with ThreadPoolExecutor(len(release.containers)) as threads:
            assert set(threads.map(Container.stop, release.containers.values())) == {0}

        release.change_values(values | SECURE)
        release.swap_addresses(f"{NAME}-0", f"{NAME}-2")  # new pods get new addresses
        for pod in release.pods:
            release.start(pod)
        wait_until(lambda: release.helm_test()[0] == 0, 120, "all copies to be in sync again")
        release.check_that_it_is_closed(f"{NAME}-0")
        assert any(release.cli(pod, "get", "key") == "value" for pod in release.pods)


@pytest.mark.parametrize("mode", MODES)
def test_a_hook_refuses_a_mistake_in_the_directives_but_needs_no_file(image, scratch, mode):
    values = EVERYTHING | {"mode": mode}
    with Release(image, scratch, values) as release:
        def check(*directives, **changes):
            objects = render(values | {"directives": ["include /etc/users/users.conf", *directives]} | changes)
            [hook] = [one for one in objects if hook_of(one) == "pre-upgrade"]
            return release.outcome(hook)

        assert check("maxmemory-policy allkeys-lru", "tier-dir /mnt/tier", "tier-max-size 1gb") == (0, "")
        assert check("aclfile /data/users.acl", auth=SECURE["auth"]) == (0, "")
        status, log = check(auth={"users": [{"name": "app", "rules": "+@reed"}]})
        assert status == 1 and "+@reed" in log
        for mistake in ("maxmemory-polcy allkeys-lru", "maxmemory-policy allkeys-lur"):
            status, log = check(mistake)
            assert status == 1 and mistake.split()[1] in log
