"""The manual's procedures work as written.

A procedure is the `sh` blocks under one heading, run line by line. Only ports and directories are substituted. Servers listen on loopback,
and the server under test stands in for the build of tools/run.sh.
"""

import contextlib
import os
import re
import shlex
import signal
import subprocess

import ports
import programs
import pytest
import support
import tls_kit
from lossless_kit import PATIENT
from manual_kit import commands
from support import ROOT, wait_until


def test_the_example_of_aggregation_prints_what_it_shows(machine):
    machine.run_line("slotwise")
    lines = commands("docs/reference/search-aggregation.md")
    for line, output in zip(lines, machine.run(lines)):
        assert "#" not in line or output.split() == line.split("# ")[1].split(), line


def test_the_example_of_time_series_prints_what_it_shows(machine):
    machine.run_line("slotwise")
    lines = commands("docs/reference/time-series.md")
    assert [output.split() for output in machine.run(lines)] == [line.split("# ")[1].split() for line in lines]


def test_the_quick_start_stores_and_reads_a_key(machine):
    lines = [line for line in commands("README.md") if not line.startswith("tools/test.sh")]
    output = machine.run(lines)
    assert machine.is_slotwise()
    stored = [value.decode() for value in machine.contents().values()]
    assert stored and set(stored) <= set(output)


@pytest.mark.parametrize("page", ["probabilistic", "vector-sets"])
def test_the_example_of_a_value_type_prints_what_it_shows(machine, page):
    machine.run_line("slotwise")
    lines = commands(f"docs/reference/{page}.md")
    for line, output in zip(lines, machine.run(lines)):
        assert "#" not in line or output == line.split("# ")[1], line


@contextlib.contextmanager
def cluster_example(scratch, page, heading=None):
    """Runs a page's example on free ports. Yields the words of its output, and the first port."""
    programs.require("redis-cli")
    first = ports.free_range(9)
    server = scratch / "slotwise"  # returns when the daemon listens, as it does by the time that a user has typed the next command
    server.write_text('#!/bin/sh -e\ncase $0 in *-cli) exec redis-cli "$@" ;; esac\n'
                      f'{shlex.quote(support.default_slotwise())} "$@" --bind 127.0.0.1 {shlex.join(PATIENT)}\n'
                      'until redis-cli -p "$2" PING; do sleep 0.1; done\n')
    server.chmod(0o755)
    starts = {"3000": first, "700": first, "2700": first + 3}
    script = re.sub(r"\b(3000|700|2700)(\d)\b", lambda port: str(starts[port[1]] + int(port[2]) - 1), "\n".join(commands(page, heading)))
    script = re.sub("target/(cluster|group)", "$DIR", script)
    environment = dict(os.environ, SLOTWISE=str(server), PORT=str(first), SENTINEL_PORT=str(first + 3), HTTP_PORT=str(first + 6),
                       DIR=str(scratch / "cluster"))
    try:
        done = subprocess.run(["timeout", "240", "sh", "-ec", script], cwd=ROOT, env=environment,
                              stdin=subprocess.DEVNULL, capture_output=True, text=True)
        assert done.returncode == 0, done.stdout + done.stderr
        yield done.stdout.split(), first
    finally:
        for path in scratch.glob("cluster/*/slotwise.pid"):
            pid = int(path.read_text())
            with contextlib.suppress(OSError):
                if path.parent.samefile(f"/proc/{pid}/cwd"):
                    os.kill(pid, signal.SIGKILL)


def test_the_lossless_example_reads_a_write_of_the_killed_primary(scratch):
    with cluster_example(scratch, "docs/failover.md") as (output, _):
        assert output[-2:] == ["OK", "paid"]


def test_the_rebalancing_example_drains_a_primary(scratch):
    with cluster_example(scratch, "docs/cluster.md", "Rebalance automatically") as (output, _):
        assert "coordinator" in output and output[-1] == "cluster_size:3"


@pytest.mark.parametrize("page", ["json", "search", "search-queries", "arrays", "notifications"])
def test_an_example_gives_the_replies_in_its_comments(machine, page):
    machine.configure("slotwise", "no")
    lines = commands(f"docs/reference/{page}.md")
    assert machine.run(lines) == [line.rpartition(" # ")[2] for line in lines]


@pytest.mark.parametrize("appendonly", ["no", "yes"])
def test_the_offline_migration_and_the_way_back_keep_the_data(machine, appendonly):
    machine.configure("redis", appendonly)
    expected = machine.fill()
    (machine.root / "var/lib/slotwise").mkdir()  # as after installing the package
    machine.run(commands("docs/from-redis.md", "Offline migration"))
    assert machine.is_slotwise()
    assert machine.contents() == expected

    machine.call("SET", "later", "write")
    machine.run(commands("docs/from-redis.md", "Back to Redis"))
    assert not machine.is_slotwise()
    assert machine.contents() == {**expected, b"later": b"write"}


def prepare_redis(machine, command, **values):
    """Runs a command from the table under "Online migration", and substitutes `values` for words such as PASSWORD."""
    assert f"| `{command}` |" in (ROOT / "docs/from-redis.md").read_text()
    machine.call(*(values.get(word, word) for word in command.split()))


def production_redis(machine, appendonly="yes", extra=""):
    """Starts Redis with a password and with settings from its file and from CONFIG SET. Returns those that must carry over."""
    machine.password = "secret"
    own_files = "".join(f'{name} "{machine.root}/redis.{name}"\n' for name in ("pidfile", "logfile"))
    machine.configure("redis", appendonly, f"requirepass secret\nappendfsync always\nsave 900 5\n{own_files}{extra}")
    machine.call("CONFIG", "SET", "maxmemory", "1gb", "maxmemory-policy", "allkeys-lfu")
    machine.call("ACL", "SETUSER", "app", "on", ">app-secret", "~key:*", "+get")
    prepare_redis(machine, "CONFIG SET masterauth PASSWORD", PASSWORD="secret")
    return {name: machine.call("CONFIG", "GET", name) for name in ("appendonly", "appendfsync", "save", "maxmemory", "maxmemory-policy")}


def assert_promoted(machine, settings, expected):
    """Slotwise is a primary with Redis's data, settings and users, before and after a crash."""
    for has_crashed in (False, True):
        if has_crashed:
            machine.crash_and_restart(6380, "slotwise")
        assert machine.is_slotwise(6380) and machine.call("ROLE", port=6380)[0] == b"master"
        assert {name: machine.call("CONFIG", "GET", name, port=6380) for name in settings} == settings
        if b"cluster_enabled:1" in machine.call("INFO", "cluster", port=6380):
            wait_until(lambda: b"cluster_state:ok" in machine.call("CLUSTER", "INFO", port=6380), 30, "the cluster")
        assert machine.contents(6380) == expected
        with support.Client(("127.0.0.1", machine.ports[6380])) as client:
            assert client.call("GET", "key:1").startswith(b"NOAUTH")
            client.must("AUTH", "app", "app-secret")
            assert client.call("DEL", "key:1").startswith(b"NOPERM")


def test_the_online_migration_swaps_the_roles(machine):
    machine.configure("redis", "no")
    expected = machine.fill()
    machine.run(commands("docs/from-redis.md", "Online migration"))
    assert machine.is_slotwise(6380)
    assert machine.contents(6380) == expected

    machine.call("SET", "later", "write", port=6380)
    with machine.servers[machine.ports[6379]].client() as redis:
        assert redis.call("SET", "stale", "write").startswith(b"READONLY")
        wait_until(lambda: redis.call("GET", "later") == b"write", 15, "Redis to replicate from Slotwise")


@pytest.mark.parametrize("redis, appendonly", [("r", "yes"), ("r", "no"), ("r8", "yes"), ("v", "yes")])
def test_the_online_migration_keeps_passwords_persistence_and_limits(machine, redis, appendonly):
    machine.redis = redis
    settings = production_redis(machine, appendonly)
    expected = machine.fill()
    machine.run(commands("docs/from-redis.md", "Online migration"))
    if appendonly == "yes":
        machine.call("SET", "later", "write", port=6380)
        expected[b"later"] = b"write"
        wait_until(lambda: machine.contents() == expected, 15, "Redis to replicate from Slotwise")
    assert (machine.root / "redis.pidfile").read_text().strip() == str(machine.servers[machine.ports[6379]].pid)
    assert_promoted(machine, settings, expected)
    machine.crash_and_restart(6379, "redis")
    assert machine.call("ROLE")[0] == b"slave"


def test_the_online_migration_keeps_an_acl_file_and_tls(machine):
    authority = tls_kit.Authority(machine.root)
    authority.sign("server")
    tls_ports = {port: ports.free_port() for port in (6379, 6380)}
    (machine.root / "etc/redis/users.acl").write_text("user default on >secret ~* &* +@all\n")
    options = tls_kit.arguments(machine.root, port=tls_ports[6379])
    extra = "".join(f'{name[2:]} "{value}"\n' for name, value in zip(options[::2], options[1::2], strict=True))
    settings = production_redis(machine, extra=f'{extra}aclfile "{machine.root}/etc/redis/users.acl"\n')
    machine.call("ACL", "SETUSER", "replica", "on", ">other", "+psync", "+replconf", "+ping")
    prepare_redis(machine, "CONFIG SET masteruser USER masterauth PASSWORD", USER="replica", PASSWORD="other")
    prepare_redis(machine, "ACL SAVE")
    prepare_redis(machine, "CONFIG SET tls-replication yes")
    expected = machine.fill()

    def adapted(line):
        """The servers replicate over TLS. The test keeps the plaintext ports for its own commands."""
        line = re.sub(r"(?<=REPLICAOF 127.0.0.1 )\d+", lambda port: str(tls_ports[int(port[0])]), line)
        return f"{line} --tls-port {tls_ports[6380]} --aclfile /etc/slotwise/users.acl" if line.startswith("slotwise ") else line

    machine.run(["cp /etc/redis/users.acl /etc/slotwise/", *map(adapted, commands("docs/from-redis.md", "Online migration"))])
    machine.call("SET", "later", "write", port=6380)
    wait_until(lambda: machine.call("GET", "later") == b"write", 15, "Redis to replicate from Slotwise over TLS")
    assert_promoted(machine, settings, {**expected, b"later": b"write"})


def test_the_migration_with_sentinel_keeps_passwords_persistence_and_limits(machine):
    settings = production_redis(machine)
    expected = machine.fill()
    machine.run(commands("docs/from-redis.md", "Online migration", count=2))
    (machine.root / "etc/redis/sentinel.conf").write_text(
        f"sentinel monitor mymaster 127.0.0.1 {machine.ports[6379]} 1\nsentinel auth-pass mymaster secret\n")
    machine.run_line("redis-server /etc/redis/sentinel.conf --sentinel --port 26379")
    machine.call("SENTINEL", "DEBUG", "INFO-PERIOD", 200, "PUBLISH-PERIOD", 200, port=26379)
    machine.run(commands("docs/from-redis.md", "With Sentinel"))
    assert_promoted(machine, settings, expected)


def test_the_cluster_migration_keeps_passwords_persistence_and_limits(machine):
    settings = production_redis(machine, extra="cluster-enabled yes\ncluster-config-file nodes-redis.conf\n")
    machine.call("CLUSTER", "ADDSLOTSRANGE", 0, 16383)
    wait_until(lambda: b"cluster_state:ok" in machine.call("CLUSTER", "INFO"), 30, "the cluster")
    machine.call("SET", "key:1", "value")
    machine.run(commands("docs/from-redis.md", "Online migration", count=1) + commands("docs/from-redis.md", "Cluster migration"))
    machine.call("SET", "later", "write", port=6380)
    wait_until(lambda: machine.call("DBSIZE") == 2, 30, "Redis to replicate from Slotwise")
    assert_promoted(machine, settings, {b"key:1": b"value", b"later": b"write"})


@pytest.mark.parametrize("heading", ["Pipes", "Compression"])
def test_a_compressed_backup_restores(machine, heading):
    machine.configure("slotwise", "no")
    expected = machine.fill()
    machine.run([*commands("docs/reference/backup.md", heading), "slotwise --dir /var/lib/slotwise-restored --port 6380"])
    assert machine.contents(6380) == expected


@pytest.mark.parametrize("appendonly", ["no", "yes"])
def test_a_restore_returns_to_the_backup(machine, appendonly):
    machine.configure("slotwise", appendonly)
    expected = machine.fill()
    machine.run(commands("docs/persistence.md", "Creating a backup"))
    machine.call("DEL", "hash")
    machine.call("SET", "later", "write")

    machine.run(commands("docs/persistence.md", "Restoring a backup"))
    assert machine.contents() == expected
    machine.run(["redis-cli SHUTDOWN", "slotwise /etc/slotwise/slotwise.conf"])
    assert machine.contents() == expected, "the restored data must survive a restart"


def test_a_point_in_time_restore_undoes_a_flushall(machine):
    machine.configure("slotwise", "yes")
    expected = machine.fill()
    machine.call("FLUSHALL")
    machine.call("SET", "later", "write")

    output = machine.run(commands("docs/persistence.md", "Point-in-time restore"))
    assert any(line.endswith("db0 FLUSHALL") for line in output)
    assert machine.contents(6380) == expected
    assert machine.contents() == {b"later": b"write"}
