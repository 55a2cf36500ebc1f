"""The harness reports honestly: skips, empty selections, timeouts and crashes cannot pass for success."""

import subprocess
import sys
import textwrap

import ports
import pytest
import support


@pytest.fixture
def run_pytest(tmp_path):
    def run(source, *options):
        path = tmp_path / "test_sample.py"
        path.write_text("import os, signal, time, pytest, programs\n" + textwrap.dedent(source))
        command = [sys.executable, "-m", "pytest", "-c", support.ROOT / "pytest.ini", "-p", "no:cacheprovider", path, *options]
        return subprocess.run(command, capture_output=True, text=True)

    return run


MISSING_PROGRAM = "def test_it(): programs.require('no-such-program')"


def test_a_skip_is_reported_with_its_reason(run_pytest):
    done = run_pytest(MISSING_PROGRAM)
    assert done.returncode == 0
    assert "1 skipped" in done.stdout and "no-such-program is not installed" in done.stdout


@pytest.mark.parametrize(("source", "options", "message"), [
    pytest.param(MISSING_PROGRAM, ["--fail-on-skip"], "no-such-program is not installed", id="skip"),
    pytest.param("pytest.importorskip('no_such_module')", ["--fail-on-skip"], "(--fail-on-skip)", id="module-skip"),
    pytest.param("def test_it(): return 'needs two shards'", [], "should return None", id="returned-reason"),
    pytest.param("def test_it(): pass", ["-k", "other"], "1 deselected", id="empty-selection"),
    pytest.param("def test_it(): programs.require('sh')", ["--sample=1"], "no test of this folder passed", id="sample-of-skips"),
    pytest.param("def test_it(): time.sleep(600)", ["--timeout=0.1"], "Timeout", id="timeout"),
    pytest.param("def test_it(server): os.kill(server.pid, signal.SIGABRT); server.process.wait()", [], "slotwise crashed", id="crash"),
])
def test_the_run_fails(run_pytest, source, options, message):
    done = run_pytest(source, *options)
    assert done.returncode != 0
    assert message in done.stdout


@pytest.mark.parametrize("workers", ["0", "1"])
def test_a_sample_reports_what_it_leaves_out(run_pytest, workers):
    done = run_pytest("""
        @pytest.mark.root
        def test_root(): assert False
        @pytest.mark.shards(1, 4, 2)
        def test_variants(shards): assert shards == 4
        def test_peer(servers): servers.redis7()
        def test_later(): assert False
    """, "--sample=2", "-n", workers)
    assert done.returncode == 0, done.stdout
    assert ": 1 passed, 1 skipped" in done.stdout and "not in the sample: 4 tests" in done.stdout


def test_a_failure_shows_the_seed_and_the_log_of_a_stopped_server(run_pytest):
    done = run_pytest("""
        def test_it(servers):
            with servers.slotwise():
                assert False
    """, "--seed=4711")
    assert done.returncode == 1
    assert "Ready to accept connections" in done.stdout and "--seed=4711" in done.stdout


def test_servers_have_default_settings(client):
    assert client.call("CONFIG", "GET", "move-clients") == [b"move-clients", b"yes"]
    assert client.call("CONFIG", "GET", "save") == [b"save", b"3600 1 300 100 60 10000"]


@pytest.mark.parametrize(("low", "high"), [(32768, 60999), (15000, 40000), (49152, 65535)])
def test_server_and_bus_ports_avoid_the_ephemeral_range(low, high):
    usable = ports.candidates(low, high)
    assert len(usable) > 1000
    assert not [port for port in usable if low <= port <= high or low <= port + 10000 <= high or port + 10000 > 65535]
