"""Slotwise passes Redis's own Tcl suite, apart from the checks listed in tests/compat/known.txt.

Each test runs one mode of tests/compat/run.py, with one shard and with four. REDIS_SRC names the checkout of redis/redis, and
SUITE_FILES may name units.
"""

import signal
import subprocess
import sys

import library_kit
import ports
import programs
import pytest
import support

pytestmark = [pytest.mark.soak, pytest.mark.outside]

PORTS = 100  # for the suite's servers
PORTS_BELOW = 32  # the suite's coordinator listens on one of these


@pytest.mark.parametrize("mode", [
    pytest.param(mode, marks=pytest.mark.timeout(seconds))
    for mode, seconds in (("external", 3600), ("replace", 3600), ("replication", 7200), ("cluster", 7200), ("sentinel", 3600))])
def test_the_suite_of_redis_fails_only_in_known_checks(mode):
    library_kit.checkout("REDIS_SRC", "redis/redis at version 7.2.4 or 8.8")
    programs.require("tclsh")
    command = [sys.executable, support.ROOT / "tests" / "compat" / "run.py", *library_kit.chosen_files(),
               "--baseport", str(ports.free_range(PORTS_BELOW + PORTS) + PORTS_BELOW), "--portcount", str(PORTS),
               *([] if mode == "external" else [f"--{mode}"])]
    process = subprocess.Popen(command, stdin=subprocess.DEVNULL)
    try:
        assert process.wait() == 0, "the captured output names the failed checks"
    finally:
        if process.poll() is None:
            process.send_signal(signal.SIGINT)  # unlike SIGKILL, this lets it stop the suite and its servers
            process.wait()
