"""The Compose and Kubernetes examples work as written, with and without a password."""

import base64
import gzip

import pytest
from example_kit import Compose, Kubernetes, documents
from image_kit import Container
from lossless_kit import PATIENT
from support import wait_until

pytestmark = pytest.mark.root

PASSWORD = "--two words \"a\" 'b' $HOME $(POD) $$ `c` \\x41 * #ä"
SENTINEL = ("-p", "26379", "sentinel")


@pytest.mark.parametrize("password", [None, "", PASSWORD], ids=["unset", "empty", "password"])
@pytest.mark.parametrize("platform, files, server, backups", [
    (Compose, ["compose.yaml", "compose-backup.yaml"], "slotwise", "backups"),
    (Kubernetes, ["single", "backup"], "slotwise-0", "backups-slotwise-backup"),
], ids=["compose", "kubernetes"])
def test_one_server_becomes_healthy_and_is_backed_up(image, scratch, platform, files, server, backups, password):
    with platform(image, scratch, password) as example:
        example.up(*files)
        assert example.is_open(server) == (not password)
        assert example.cli(server, "set", "key", "value") == "OK"
    [backup] = (scratch / backups).glob("slotwise-*")
    assert gzip.decompress(backup.read_bytes()).startswith(b"REDIS")


def test_prometheus_gets_the_metrics_with_the_credentials_of_the_service_monitor(image, scratch):
    secret, monitor = documents("kubernetes", "monitoring-password.yaml")
    secrets = {secret["metadata"]["name"]: secret["stringData"], "slotwise": {"password": PASSWORD}}
    [endpoint] = monitor["spec"]["endpoints"]
    login = ":".join(secrets[source["name"]][source["key"]] for source in map(endpoint["basicAuth"].get, ("username", "password")))
    with Kubernetes(image, scratch, PASSWORD) as example:
        example.up("single")
        server, address = example.containers["slotwise-0"], example.addresses["slotwise-0"]
        assert " 401 " in server.http(address, "/metrics")
        assert "\nredis_up 1" in server.http(address, "/metrics", f"Authorization: Basic {base64.b64encode(login.encode()).decode()}")


@pytest.mark.parametrize("platform, file, servers, sentinels", [
    (Compose, "compose-replicas.yaml", ["server-1", "server-2", "server-3"], ["sentinel-1", "sentinel-2", "sentinel-3"]),
    (Kubernetes, "replicas", ["slotwise-0", "slotwise-1", "slotwise-2"], ["sentinel-0", "sentinel-1", "sentinel-2"]),
], ids=["compose", "kubernetes"])
def test_a_replaced_primary_accepts_no_write_after_its_restart(image, scratch, platform, file, servers, sentinels):
    old, *replicas = servers
    with platform(image, scratch, PASSWORD) as example:
        def sees_all(sentinel):
            lines = [example.cli(sentinel, *SENTINEL, kind, "mymaster").splitlines() for kind in ("replicas", "sentinels")]
            return lines[0].count("ok") == 2 and lines[1].count("sentinel") == 2

        example.up(file)
        assert not any(map(example.is_open, servers)) and not any(example.is_open(name, 26379) for name in sentinels)
        wait_until(lambda: example.cli(old, "set", "key", "before") == "OK", 30, "a replica")
        wait_until(lambda: all(example.cli(name, "get", "key") == "before" for name in replicas), 30, "both replicas")
        wait_until(lambda: all(map(sees_all, sentinels)), 30, "the Sentinels to know all others")

        assert example.containers[old].stop() == 0
        wait_until(lambda: any(example.cli(name, "set", "key", "after") == "OK" for name in replicas), 60, "a failover")
        example.start(old)
        example.wait_until_healthy(old)
        assert example.cli(old, "set", "key", "lost").startswith(("NOREPLICAS", "READONLY", "LOADING"))
        wait_until(lambda: example.cli(old, "get", "key") == "after", 30, "the old primary to follow the new one")


@pytest.mark.parametrize("platform, file, members, suffix", [
    (Compose, "compose-group.yaml", ["member-1", "member-2", "member-3"], ""),
    (Kubernetes, "group", ["slotwise-0", "slotwise-1", "slotwise-2"], ".slotwise.shop.svc"),
], ids=["compose", "kubernetes"])
def test_a_group_keeps_its_writes_through_a_kill_a_rolling_restart_and_swapped_addresses(image, scratch, platform, file, members, suffix):
    with platform(image, scratch, PASSWORD) as example:
        written = []

        def write(asked):
            """Adds to a set as a Sentinel client would, finds all earlier writes there, and returns the primary."""
            def attempt():
                host = example.cli(asked, *SENTINEL, "get-master-addr-by-name", "jobs").partition("\n")[0]
                return host and example.cli(asked, "-h", host, "sadd", "set", written[-1]) in ("0", "1") and host

            written.append(str(len(written)))
            host = wait_until(attempt, 60, "a primary")
            wait_until(lambda: sorted(example.cli(asked, "-h", host, "smembers", "set").split()) == written, 30, f"the writes {written}")
            assert host.endswith(suffix)
            return host.removesuffix(suffix)

        def start(*names):
            for name in names:
                example.start(name)
            for name in names:
                example.wait_until_healthy(name)

        example.env["REDIS_ARGS"] = " ".join(PATIENT)
        example.up(file)
        assert not any(example.is_open(name, port) for name in members for port in (6379, 26379))
        old = write(members[0])
        survivor, other = (name for name in members if name != old)
        wait_until(lambda: "group_members_in_sync:3" in example.cli(old, "info", "group"), 30, "three copies")

        example.containers[old].stop("KILL")
        assert write(survivor) != old
        start(old)

        for name in reversed(members):
            assert example.containers[name].stop() == 0
            start(name)
            write(name)

        for name in (old, other):
            assert example.containers[name].stop() == 0
        example.swap_addresses(old, other)
        start(old, other)
        for name in members:
            write(name)


@pytest.mark.parametrize("files, password", [([], ""), (["compose-cluster-lossless.yaml"], PASSWORD)], ids=["plain", "lossless-password"])
def test_a_compose_cluster_serves_as_soon_as_up_has_waited(image, scratch, files, password):
    with Compose(image, scratch, password) as example:
        example.up("compose-cluster.yaml", *files)
        for number in range(1, 7):
            assert example.is_open(f"node-{number}") == (not password)
            assert example.cli(f"node-{number}", "-c", "incr", "key") == str(number)
        example.start("create")  # as at the next "up"
        example.finish(example.containers["create"])
        example.containers["node-6"].stop("KILL")
        assert not example.is_healthy("ready")
        assert example.containers["ready"].stop() == 143, "it ends on SIGTERM"


def test_the_kubernetes_cluster_forms_in_lossless_mode_with_a_password(image, scratch):
    with Kubernetes(image, scratch, PASSWORD) as example:
        example.up("cluster-lossless")
        for number, pod in enumerate(example.pods, 1):
            assert not example.is_open(pod)
            wait_until(lambda pod=pod: "cluster_lossless_in_sync:1" in example.cli(pod, "cluster", "info"), 30, f"{pod} to be in sync")
            assert example.cli(pod, "-c", "incr", "key") == str(number)


def test_a_sentinel_takes_a_changed_password_for_itself_and_all_primaries(image, scratch):
    data = scratch / "data"
    data.mkdir()
    (data / "sentinel.conf").write_text("sentinel monitor one 127.0.0.1 7001 1\n  SENTINEL Monitor two 127.0.0.1 7002 1\n")
    for password in ("first", "-", "second"):
        env = [f"SLOTWISE_PASSWORD={password}", f"REDISCLI_AUTH={password}"]
        with Container(image, {"/data": data}, "redis-server", "/data/sentinel.conf", "--sentinel", env=env) as container:
            container.wait_until_healthy(26379)
            assert container.shell("env -u REDISCLI_AUTH redis-cli -p 26379 ping").startswith("NOAUTH")
            assert container.shell("redis-cli -p 26379 sentinel flushconfig") == "OK"
        saved = [line.split()[2:] for line in (data / "sentinel.conf").read_text().splitlines() if line.startswith("sentinel auth-pass")]
        assert saved == [["one", password], ["two", password]]


def test_an_empty_password_variable_keeps_the_password_of_the_configuration(image, scratch):
    data = scratch / "data"
    data.mkdir()
    (data / "redis.conf").write_text("requirepass saved\n")
    with Container(image, {"/data": data}, "/data/redis.conf", env=["SLOTWISE_PASSWORD=", "REDISCLI_AUTH=saved"]) as container:
        container.wait_until_healthy()
        assert container.shell("env -u REDISCLI_AUTH redis-cli ping").startswith("NOAUTH")
