"""The container image can replace the official Redis image, and runs under a container runtime's usual restrictions.

By default the Dockerfile's last stage is applied to an overlay of this machine. With --soak, buildah builds it on a minimal Debian.
"""

import os
import runpy
import signal
import subprocess
import sys
from contextlib import ExitStack

import programs
import pytest
import support
import tls_kit
import yaml
from image_kit import FILTERED, REFUSED, Container, build_on_host, build_with_buildah
from support import WAIT_SECONDS_MIN, wait_until


@pytest.fixture(scope="module")
def image(request):
    with ExitStack() as stack:
        yield (build_with_buildah if request.config.option.soak else build_on_host)(stack)


@pytest.fixture
def data(scratch):
    """A bind mount as Docker creates it: owned by root."""
    (scratch / "data").mkdir(0o755)
    return scratch / "data"


@pytest.mark.root
def test_the_server_drops_privileges_and_keeps_its_data_in_a_root_owned_volume(image, data, shards):
    programs.require("openssl")
    arguments = ["--appendonly", "yes", "--shards", str(shards)]
    with Container(image, {"/data": data}, "redis-server", *arguments) as container:
        container.wait_until_healthy()
        assert (container.status("Uid"), container.status("Gid"), int(container.status("CapEff"), 16)) == ("999", "999", 0)
        assert container.shell("redis-cli set key value && redis-cli save") == "OK\nOK"
        assert "io_backend:epoll" in container.shell("redis-cli info server"), "io_uring is refused, so epoll serves"
        assert "requests per second" in container.shell("valkey-benchmark -q -n 2000 -t set,get")
        assert container.stop() == 0
    tls_kit.Authority(data).sign("server")
    with Container(image, {"/data": data}, *arguments, *tls_kit.arguments("/data", port=6380)) as container:
        container.wait_until_healthy()
        assert container.shell("redis-cli -p 6380 --tls --cacert /data/ca.crt --cert /data/server.crt --key /data/server.key get key") == "value"
        assert container.shell("echo get key | valkey-cli -c; redis-cli --scan --pattern 'k?y'; slotwise-cli get key") == "value\nkey\nvalue"
        assert container.shell("slotwise-dump --version; id -u redis; id -u valkey").split()[2:] == ["999", "999"]


@pytest.mark.root
@pytest.mark.parametrize("arguments, options", [
    ([], {}),
    (["sh", "-c", "exec env -i /usr/local/bin/valkey-server"], {}),
    ([], {"entrypoint": ["redis-server"]}),
    (["slotwise"], {"entrypoint": ["slotwise-run"]}),
    ([], {"uid": 12345}),
    ([], {"capabilities": []}),
], ids=["default", "shell", "kubernetes-command", "slotwise-run", "arbitrary-user", "no-capabilities"])
def test_protected_mode_is_off_however_the_server_is_started(image, data, arguments, options):
    volume = (image[0] / "data").stat()  # a named volume inherits these
    os.chown(data, volume.st_uid, volume.st_gid)
    data.chmod(volume.st_mode)
    with Container(image, {"/data": data}, *arguments, **options) as container:
        container.wait_until_healthy()
        assert container.shell("redis-cli config get protected-mode; redis-cli save").split() == ["protected-mode", "no", "OK"]


@pytest.mark.root
def test_the_configuration_file_overrides_the_defaults_and_stays_valid_for_redis(image, data, servers):
    (data / "redis.conf").write_text("protected-mode yes\n")
    with Container(image, {"/data": data}, "/data/redis.conf") as container:
        container.wait_until_healthy()
        assert container.shell("redis-cli config get protected-mode; redis-cli config rewrite").split() == ["protected-mode", "yes", "OK"]
    (data / "redis.conf").write_text((data / "redis.conf").read_text().replace('"/data"', f'"{data}"'))
    redis = servers.redis7()
    redis.command.insert(1, str(data / "redis.conf"))
    with redis, redis.client() as client:
        assert client.call("PING") == b"PONG"


@pytest.mark.root
def test_a_user_who_cannot_write_to_the_volume_is_told_at_startup(image, data):
    with Container(image, {"/data": data}, uid=999) as container:
        assert container.process.wait(WAIT_SECONDS_MIN) == 1
        assert "'/data' is not writable" in container.log


@pytest.mark.root
@pytest.mark.parametrize("directory, uid", [("/data", "999"), ("/etc/slotwise", "0")])
def test_a_sentinel_drops_privileges_if_it_can_still_save_its_state(image, data, scratch, directory, uid):
    (scratch / "etc").mkdir(0o755)
    volumes = {"/data": data, "/etc/slotwise": scratch / "etc"}
    (volumes[directory] / "sentinel.conf").write_text("")
    with Container(image, volumes, "valkey-sentinel", f"{directory}/sentinel.conf") as container:
        container.wait_until_healthy(26379)
        assert container.shell("redis-cli -p 26379 sentinel flushconfig") == "OK"
        assert container.status("Uid") == uid


@pytest.mark.root
def test_an_exporter_sidecar_gets_port_9121(image, data):
    exporter = programs.monitor("prometheus-redis-exporter")
    with Container(image, {"/data": data}) as container:
        container.wait_until_healthy()
        assert container.http("127.0.0.1", "/health") == ""
        sidecar = subprocess.Popen(["nsenter", "--net", "--target", str(container.pid), exporter], stderr=subprocess.DEVNULL)
        try:
            wait_until(lambda: "\nredis_up 1" in container.http("127.0.0.1", "/metrics"), 30, "the exporter")
        finally:
            sidecar.kill()
            sidecar.wait()


@pytest.mark.root
def test_http_bind_star_serves_ipv4_and_ipv6_on_port_9121(image, data):
    with Container(image, {"/data": data}, "--http-bind", "*") as container:
        container.wait_until_healthy()
        for address in ("127.0.0.2", "::1"):
            assert " 200 OK" in container.http(address, "/health"), address


@pytest.mark.root
def test_the_kubernetes_cluster_sidecar_exits_on_sigterm(image, data):
    objects = yaml.safe_load_all((support.ROOT / "deploy/kubernetes/cluster/nodes.yaml").read_text())
    sidecar = next(one for one in objects if one["kind"] == "StatefulSet")["spec"]["template"]["spec"]["containers"][1]
    with Container(image, {"/data": data}, entrypoint=sidecar["command"], uid=999) as container:
        wait_until(lambda: int(container.status("SigCgt"), 16) >> (signal.SIGTERM - 1) & 1, 30, "the shell to handle SIGTERM")
        assert container.stop() == 0


def test_the_server_runs_under_the_filter_of_a_container_runtime(servers):
    """Needs neither root nor containers."""
    try:
        runpy.run_path(FILTERED)["numbers"]()
    except SystemExit as missing_headers:
        pytest.skip(str(missing_headers))
    profile = os.environ.get("SECCOMP_PROFILE")
    rules = ["--profile", os.path.abspath(profile)] if profile else ["--refuse", REFUSED]
    server = servers.slotwise()
    server.command[:0] = [sys.executable, FILTERED, *rules]
    with server, server.client() as client:
        assert b"io_backend:epoll" in client.must("INFO", "server")
