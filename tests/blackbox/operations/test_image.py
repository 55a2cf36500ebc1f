"""The container image can replace the official Redis image, and runs under a container runtime's usual restrictions.

By default the Dockerfile's last stage is applied to an overlay of this machine. With --soak, buildah builds it on a minimal Debian.
"""

import json
import os
import re
import runpy
import subprocess
import sys

import programs
import pytest
import support
import tls_kit
import yaml
from image_kit import FILTERED, REFUSED, Container
from support import WAIT_SECONDS_MIN, wait_until


@pytest.fixture
def data(scratch):
    """A bind mount as Docker creates it: owned by root."""
    (scratch / "data").mkdir(0o755)
    return scratch / "data"


def certificates(data):
    tls_kit.Authority(data.parent).sign("server")
    for name in ("ca.crt", "server.crt", "server.key"):
        (data.parent / name).rename(data / name)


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
    assert (data / "dump.rdb").stat().st_mode & 0o077 == 0
    certificates(data)
    with Container(image, {"/data": data}, *arguments, *tls_kit.arguments("/data", port=6380)) as container:
        container.wait_until_healthy()
        assert container.shell("redis-cli -p 6380 --tls --cacert /data/ca.crt --cert /data/server.crt --key /data/server.key get key") == "value"
        assert container.shell("echo get key | valkey-cli -c; redis-cli --scan --pattern 'k?y'; slotwise-cli get key") == "value\nkey\nvalue"
        assert container.shell("slotwise-dump --version; id -u redis; id -u valkey").split()[2:] == ["999", "999"]
        assert "t-digest-c" in container.shell("cat /usr/share/doc/slotwise/THIRD-PARTY-NOTICES")


@pytest.mark.root
def test_the_settings_of_a_redis_stack_container_take_effect(image, data):
    (data / "stack").mkdir()
    env = ["REDIS_ARGS=--requirepass s* --appendonly yes", "REDIS_DATA_DIR=/data/stack", "REDISCLI_AUTH=s*"]
    configuration = image[0] / "redis-stack.conf"
    configuration.write_text("maxclients 77\nappendonly no\n")
    try:
        for command in ([], ["redis-stack-server", "--shards", "1"]):
            with Container(image, {"/data": data}, *command, env=env) as container:
                container.wait_until_healthy()
                assert container.shell("env -u REDISCLI_AUTH redis-cli ping").startswith("NOAUTH")
                settings = container.shell("for name in appendonly dir maxclients; do redis-cli config get $name; done")
                assert settings.split()[1::2] == ["yes", "/data/stack", "77"]
    finally:
        configuration.unlink()
    with Container(image, {"/data": data}, env=['REDIS_ARGS="--requirepass secret"']) as container:
        assert container.process.wait(WAIT_SECONDS_MIN) == 1
        assert "REDIS_ARGS must begin with an option" in container.log and "secret" not in container.log


@pytest.mark.root
@pytest.mark.parametrize("arguments, options", [
    ([], {}),
    (["sh", "-c", "exec env -i /usr/local/bin/valkey-server"], {}),
    ([], {"entrypoint": ["redis-server"]}),
    (["slotwise"], {"entrypoint": ["slotwise-run"]}),
    ([], {"uid": 12345}),
    ([], {"capabilities": []}),
], ids=["default", "shell", "kubernetes-command", "slotwise-run", "arbitrary-user", "no-capabilities"])
def test_protected_mode_admits_private_addresses_however_the_server_is_started(image, data, arguments, options):
    volume = (image[0] / "data").stat()  # a named volume inherits these
    os.chown(data, volume.st_uid, volume.st_gid)
    data.chmod(volume.st_mode)
    with Container(image, {"/data": data}, *arguments, **options) as container:
        container.wait_until_healthy()
        assert container.shell("redis-cli config get protected-mode; redis-cli save").split() == ["protected-mode", "private", "OK"]


@pytest.mark.root
@pytest.mark.parametrize("variable", ["SLOTWISE_PASSWORD=secret", "REDIS_ARGS=--requirepass secret --user app on",
                                      "REDIS_ARGS=--user default on >secret +@all"])
@pytest.mark.parametrize("arguments, options", [
    (["sh", "-c", "redis-server"], {}),
    (["sh", "-c", "redis-server $REDIS_ARGS"], {}),
    (["sh", "-c", 'redis-server --requirepass "$UNSET"'], {}),
    (["sh", "-c", "redis-server --user other on"], {}),
    ([], {"entrypoint": ["redis-server"]}),
], ids=["shell", "passed-on", "empty-option", "other-user", "kubernetes-command"])
def test_a_password_variable_applies_however_the_server_is_started(image, data, variable, arguments, options):
    with Container(image, {"/data": data}, *arguments, env=[variable, "REDISCLI_AUTH=secret"], **options) as container:
        container.wait_until_healthy()
        assert container.shell("env -u REDISCLI_AUTH redis-cli ping").startswith("NOAUTH")
        assert container.shell("redis-cli ping") == "PONG"


@pytest.mark.root
def test_config_rewrite_saves_only_what_differs_from_the_defaults_of_the_image(image, data):
    (data / "redis.conf").touch()
    with Container(image, {"/data": data}, "/data/redis.conf", "--http-bind", "*") as container:
        container.wait_until_healthy()
        assert container.shell("redis-cli config rewrite") == "OK"
        assert not re.search("protected-mode|http-port", (data / "redis.conf").read_text())
        assert container.shell("redis-cli config set protected-mode yes; redis-cli config rewrite") == "OK\nOK"
        assert "protected-mode yes" in (data / "redis.conf").read_text()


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
@pytest.mark.parametrize("command", ["valkey-sentinel {}", "redis-server {} --sentinel"])
@pytest.mark.parametrize("directory, uid", [("/data", "999"), ("/etc/slotwise", "0")])
def test_a_sentinel_drops_privileges_if_it_can_still_save_its_state(image, data, scratch, directory, uid, command):
    (scratch / "etc").mkdir(0o755)
    volumes = {"/data": data, "/etc/slotwise": scratch / "etc"}
    (volumes[directory] / "sentinel.conf").write_text("")
    with Container(image, volumes, *command.format(f"{directory}/sentinel.conf").split()) as container:
        container.wait_until_healthy(26379)
        assert container.shell("redis-cli -p 26379 sentinel flushconfig") == "OK"
        assert container.status("Uid") == uid


@pytest.mark.root
def test_the_working_directory_and_a_private_configuration_become_accessible(image, data, scratch):
    (scratch / "etc").mkdir(0o700)
    (scratch / "etc/redis.conf").touch(0o600)
    with Container(image, {"/mnt": data, "/etc/slotwise": scratch / "etc"}, "/etc/slotwise/redis.conf", cwd="/mnt") as container:
        container.wait_until_healthy()
        assert container.stop() == 0
    assert (data / "dump.rdb").stat().st_uid == 999


@pytest.mark.root
def test_a_volume_with_unrelated_files_keeps_its_owner(image, data):
    (data / "thesis.tex").touch()
    with Container(image, {"/data": data}) as container:
        assert container.process.wait(WAIT_SECONDS_MIN) == 1
        assert "unrelated file 'thesis.tex'" in container.log
    assert data.stat().st_uid == (data / "thesis.tex").stat().st_uid == 0


@pytest.mark.root
@pytest.mark.parametrize("arguments", [
    [], ["--port", "7000", "--bind", "127.0.0.2", "--requirepass", "secret"], ["redis-sentinel", "sentinel.conf"],
    ["--port", "0", "--unixsocket", "/data/redis.sock"], ["--port", "0", *tls_kit.arguments("/data", port=6380)],
], ids=["default", "address", "sentinel", "socket", "tls"])
def test_the_health_check_finds_the_server(image, data, arguments):
    check = " ".join(json.loads(re.search(r"^HEALTHCHECK .* CMD (.*)", (support.ROOT / "Dockerfile").read_text(), re.M)[1]))
    (data / "sentinel.conf").touch()
    certificates(data)
    with Container(image, {"/data": data}, *arguments) as container:
        wait_until(lambda: re.search(r"(PONG|NOAUTH|TLS).*healthy", container.shell(f"{check} && echo healthy"), re.S), 30, "a reply")


@pytest.mark.root
def test_the_health_check_fails_without_a_server_and_a_shell_keeps_its_status(image, data):
    with Container(image, {"/data": data}, "sh", "-c", "docker-entrypoint.sh --health-check || exit 7") as container:
        assert container.process.wait(WAIT_SECONDS_MIN) == 7


@pytest.mark.root
@pytest.mark.parametrize("script, entrypoint, status", [
    ('redis-server --maxmemory "${LIMIT:-1gb}"', None, 0),
    ("set -eo pipefail\necho starting\nredis-server\n", ["env"], 0),
    ("set -o pipefail; redis-server 2>&1 | tee log", None, 143),
    ("if true; then redis-server; fi; echo stopped", None, 143),
    ("redis-server & wait", None, 143),
    ("redis-server --daemonize yes && tail -f /dev/null", None, 143),
], ids=["simple", "no-entry-point", "pipe", "compound", "background", "daemon"])
def test_a_server_below_a_shell_saves_when_the_container_stops(image, data, script, entrypoint, status):
    with Container(image, {"/data": data}, "sh", "-c", script, entrypoint=entrypoint) as container:
        container.wait_until_healthy()
        assert container.shell("redis-cli set key unsaved") == "OK"
        assert container.stop() == status
    assert b"unsaved" in (data / "dump.rdb").read_bytes()


@pytest.mark.root
@pytest.mark.parametrize("recipe", ["compose", "kubernetes"])
def test_a_scheduled_backup_replaces_the_oldest_and_can_be_restored(image, data, scratch, recipe):
    service = yaml.safe_load((support.ROOT / "deploy/compose-backup.yaml").read_text())["services"]["backup"]
    _, job = yaml.safe_load_all((support.ROOT / "deploy/kubernetes/backup/backup.yaml").read_text())
    command = service["command"] if recipe == "compose" else job["spec"]["jobTemplate"]["spec"]["template"]["spec"]["containers"][0]["args"]
    command = [word.replace("//slotwise:", "//127.0.0.1:") for word in command]
    backups, uid = scratch / "backups", 0 if recipe == "compose" else 999
    backups.mkdir()
    backups.chmod(0o775)
    old = [backups / f"slotwise-20200101T0000{second:02}.000Z.rdb.gz" for second in range(48)]
    for file in old:
        file.touch()
        os.utime(file, (0, 0))
    with Container(image, {"/backups": backups}, *command, uid=uid) as backup:
        wait_until(lambda: "Can't connect" in backup.log, 30, "the backup to fail")
        assert sorted(backups.glob("slotwise-*")) == old
    with Container(image, {"/data": data}, "--repl-diskless-sync-delay", "0") as server:
        server.wait_until_healthy()
        server.shell("redis-cli set key saved")
        with Container(image, {"/backups": backups}, *command, uid=uid, beside=server) as backup:
            wait_until(lambda: not old[0].exists(), 30, "the backup")
            assert backup.shell(service["healthcheck"]["test"][1]) if recipe == "compose" else backup.process.wait(WAIT_SECONDS_MIN) == 0
        server.shell("redis-cli set key lost")
        assert server.stop() == 0
    *kept, newest = sorted(backups.glob("slotwise-*"))
    assert kept == old[1:]
    with Container(image, {"/data": data, "/backups": backups}, "slotwise-dump", "restore", f"/backups/{newest.name}", "/data", "--force") as restore:
        assert restore.process.wait(WAIT_SECONDS_MIN) == 0, restore.log
    with Container(image, {"/data": data}) as server:
        server.wait_until_healthy()
        assert server.shell("redis-cli get key") == "saved"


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
