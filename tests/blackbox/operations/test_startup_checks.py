"""--check-config finds what would stop startup, without side effects; startup refuses a data directory that it cannot write to."""

import os
import subprocess

import programs
import pytest
import support
from support import WAIT_SECONDS_MIN


def unprivileged():
    """A command prefix under which file permissions also apply to root."""
    return [programs.require("setpriv"), "--bounding-set=-dac_override", "--inh-caps=-dac_override"] if os.geteuid() == 0 else []


def slotwise(directory, *arguments):
    command = [*unprivileged(), support.default_slotwise(), *map(str, arguments)]
    return subprocess.run(command, cwd=directory, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=WAIT_SECONDS_MIN)


@pytest.fixture
def read_only(scratch):
    (scratch / "read-only").mkdir(0o555)
    return scratch / "read-only"


def test_a_check_beside_a_running_server_passes_and_changes_nothing(server, scratch):
    text = f"port {server.port}\nbind 127.0.0.1\nappendonly yes\ndaemonize yes\nlogfile log\npidfile pid\n"
    (scratch / "a.conf").write_text(text)
    for arguments in (["--check-config", "a.conf"], ["a.conf", "--check-config"], ["--check-config", "a.conf", "--sentinel"]):
        done = slotwise(scratch, *arguments)
        assert (done.returncode, done.stdout) == (0, "The configuration is valid.\n"), done.stderr
    assert {file.name: file.read_text() for file in scratch.iterdir()} == {"a.conf": text}


@pytest.mark.parametrize("text, options, reason", [
    ("port 1\nmaxmemory lots", [], "at line 2"),
    ("", ["--maxclients", "many"], "maxclients"),
    ("maxmemroy 1gb", [], "Did you mean 'maxmemory'?"),
    ("APPEND_ONLY yes", [], "Did you mean 'appendonly'?"),
    ("port=6379", [], "Did you mean 'port'?"),
    ("", ["--requirepas", "x"], "Did you mean 'requirepass'?"),
    ("include missing.conf", [], "missing.conf"),
    ("dir missing", [], "missing"),
    ("dir read-only", [], "is not writable"),
    ("logfile read-only/log", [], "Can't open the log file"),
    ("logfile missing/log", [], "Can't open the log file"),
    ("aclfile missing.acl", [], "missing.acl"),
    ("tls-port 1\ntls-cert-file missing.crt\ntls-key-file missing.key\ntls-ca-cert-file missing.crt", [], "missing.crt"),
    ("port 0", [], "not listen anywhere"),
    ("sentinel monitor mymaster 127.0.0.1 1 0", ["--sentinel"], "Quorum"),
])
def test_a_check_names_what_is_wrong(scratch, read_only, text, options, reason):
    (scratch / "a.conf").write_text(text + "\n")
    done = slotwise(scratch, "--check-config", "a.conf", *options)
    assert (done.returncode, done.stdout) == (1, "")
    assert reason in done.stderr


@pytest.mark.parametrize("options", [[], ["--save", "", "--appendonly", "yes"]], ids=["snapshots", "aof"])
def test_startup_refuses_an_unwritable_data_directory(read_only, port, options):
    done = slotwise(read_only, "--bind", "127.0.0.1", "--port", port, *options)
    assert done.returncode == 1
    assert f"'{read_only}' is not writable: Permission denied" in done.stderr


@pytest.mark.root
@pytest.mark.parametrize("options", [
    "--dir read-only",
    "--dir read-only --save '' --appendonly yes",
    "--dir read-only --save '' --cluster-enabled yes",
    "--logfile read-only/log",
    "--tier-dir read-only --maxmemory 100mb --tier-max-size 1gb",
])
@pytest.mark.parametrize("invocation, advice", [("INVOCATION_ID=1", "ReadWritePaths"), ("-u INVOCATION_ID", "Mount the directory")], ids=["systemd", "other"])
def test_the_advice_for_a_read_only_mount_names_its_cause(scratch, read_only, port, options, invocation, advice):
    script = f'mount -t tmpfs -o ro tmpfs read-only && exec env {invocation} "$0" --bind 127.0.0.1 --port {port} --shards 1 {options}'
    done = subprocess.run([programs.require("unshare"), "--mount", "sh", "-c", script, support.default_slotwise()], cwd=scratch,
                          stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=WAIT_SECONDS_MIN)
    assert done.returncode == 1
    assert advice in done.stdout + done.stderr


@pytest.mark.parametrize("options, warns", [(["--save", ""], False), (["--stop-writes-on-bgsave-error", "no"], True)])
def test_a_cache_starts_in_an_unwritable_directory(servers, read_only, options, warns):
    server = servers.slotwise("--dir", str(read_only), *options)
    server.command[:0] = unprivileged()
    with server, server.client() as client:
        assert client.call("SET", "key", "value") == b"OK"
        assert ("is not writable" in server.log_tail()) == warns
