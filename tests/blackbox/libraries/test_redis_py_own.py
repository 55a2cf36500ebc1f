"""The server passes every test of redis-py's own suite that Redis 8 passes.

The tests are not part of this repository. REDIS_PY_SRC names a checkout of redis/redis-py (or an unpacked source
distribution, which has them too) at version 8; the interpreter must have pytest-asyncio. The suite runs against a server
by itself, and what of it is for clusters too against one of three primaries with a replica each. Tests of Sentinel, TLS and
modules are left out. The checkout stays as it is: the suite runs in a scratch copy.

Redis is asked only for the tests that have failed. SUITE_FILES may name files of the suite's directory tests. SUITE_VERSION=8.8
runs the tests of commands that are newer than the version the server gives itself.
"""

import contextlib
import os
import re
import shutil
import subprocess
import sys
import tempfile
import time
from collections import Counter
from pathlib import Path

import library_kit
import programs
import pytest
from cluster_kit import Clusters, lines
from left_out import left_out
from support import scratch_root, wait_until

FILES = """
    test_commands.py test_pubsub.py test_scripting.py test_pipeline.py test_lock.py test_connection.py
    test_connection_pool.py test_monitor.py test_function.py test_encoding.py test_cache.py test_multiprocessing.py
    test_helpers.py test_retry.py test_credentials.py test_command_parser.py test_hash.py test_utils.py test_parsers
""".split()

LEFT_OUT = "not onlycluster and not redismod and not ssl"
DIRECTIVES = ("--enable-debug-command", "yes", "--enable-protected-configs", "yes")
CLUSTER_FILES = [*FILES, "test_cluster.py", "test_cluster_transaction.py"]
LEFT_OUT_OF_CLUSTER = "not onlynoncluster and not redismod and not ssl"
SECONDS_MAX = 900  # of one file
ALONE, REPLICA, CLUSTER = 6379, 6380, (16379, 16380)  # the ports that the suite has in mind
OUTCOME = re.compile(r"^(tests/\S+?::.+?) (PASSED|FAILED|ERROR|SKIPPED|XFAIL|XPASS)\b", re.M)


def compare(source, form, servers, files, version):
    """Fails if a test passes with Redis only."""
    passed, skipped, failed = 0, Counter(), {}
    with form(source, servers, "s", version) as suite:
        for name in files:
            outcomes, reasons = suite(name)
            passed += sum(outcome == "PASSED" for outcome in outcomes.values())
            failed.update((test, reasons.get(test, "")) for test, outcome in outcomes.items() if outcome in {"FAILED", "ERROR"})
            skipped.update(reasons["skipped"])
    missing = {test: left_out(reason) for test, reason in failed.items()}
    open_tests = [test for test in failed if not missing[test]]
    worse = []
    if open_tests:
        with form(source, servers, "r8", version) as suite:
            there, _ = suite(*open_tests)
        worse = [test for test in open_tests if there.get(test, "PASSED") == "PASSED"]
    print(f"{passed} passed, {len(failed)} failed, {sum(skipped.values())} skipped; {len(worse)} pass with Redis only")
    for reason, count in skipped.most_common():
        print(f"    {count} skipped: {reason}")
    for kind, count in Counter(filter(None, missing.values())).items():
        print(f"    {count} failed: they ask for {kind}")
    for test in open_tests:
        print(f"    {test} {'passes with Redis only' if test in worse else 'fails'}: {failed[test][:300]}", flush=True)
    assert worse == [], "tests that pass with Redis only"
    assert passed, "no test passed"


@contextlib.contextmanager
def alone(source, servers, kind, version):
    """The suite for a server by itself."""
    with pair(servers, kind) as ports, copy_of(source, ports, version) as place:
        yield lambda *names: run(place, names, LEFT_OUT, f"redis://127.0.0.1:{ports[ALONE]}/9")


@contextlib.contextmanager
def in_cluster(source, servers, kind, version):
    """The suite for three primaries and their replicas. Some of its tests speak to a server that is no node, too."""
    with contextlib.ExitStack() as stack:
        nodes = [stack.push(node) for node in Clusters(servers).cluster([kind] * 6, replicas=1, extra=DIRECTIVES)]
        wait_until(lambda: all(knows_all(node) for node in nodes), 20, "all to know each other")
        with pair(servers, kind) as ports:
            ports.update(zip(CLUSTER, (node.port for node in nodes), strict=False))
            with copy_of(source, ports, version) as place:
                yield lambda *names: run(place, names, LEFT_OUT_OF_CLUSTER, f"redis://127.0.0.1:{nodes[0].port}/0")


def knows_all(node):
    """Whether a node names five others that it reaches, three being replicas in step."""
    said = lines(node)
    return len(said) == 6 and sum("slave" in line[2] for line in said) == 3 and all(line[7] == "connected" for line in said)


@contextlib.contextmanager
def pair(servers, kind):
    """A server with a replica, by the ports that stand for theirs in the suite."""
    with servers.of_kind(kind, *DIRECTIVES) as server:
        with servers.of_kind(kind, *DIRECTIVES, "--replicaof", "127.0.0.1", str(server.port)) as replica:
            yield {ALONE: server.port, REPLICA: replica.port}


@contextlib.contextmanager
def copy_of(source, ports, version):
    """The suite and its library, speaking to our ports, and taking the server for the version that is asked for."""
    with tempfile.TemporaryDirectory(dir=scratch_root()) as scratch:
        place = Path(scratch)
        shutil.copy(source / "pyproject.toml", place)
        for name in ("redis", "tests"):
            shutil.copytree(source / name, place / name)
        for path in place.glob("**/*.py"):
            text = path.read_text()
            for named, port in ports.items():
                text = re.sub(rf"(?<!\d){named}(?!\d)", str(port), text)
            if path.name == "conftest.py":
                text = text.replace("tracemalloc.start()", "pass")  # it takes half of the time, and no test asks for it
                if version:
                    text = text.replace('REDIS_INFO["version"] = version', f'REDIS_INFO["version"] = "{version}"')
            path.write_text(text)
        yield place


def run(place, names, left_out, url):
    """Runs files or tests: the outcome of each, and why they were skipped or have failed."""
    begun = time.monotonic()
    command = [sys.executable, "-m", "pytest", "-c", "pyproject.toml", "-v", "-rsfE", "--timeout", "60", "-o", "filterwarnings=ignore",
               "-o", "addopts=", "-m", left_out, "--continue-on-collection-errors", "--tb=line", "-p", "no:cacheprovider", "--redis-url", url,
               *(name if "::" in name else f"tests/{name}" for name in names)]
    environment = {name: value for name, value in os.environ.items() if not name.startswith("PYTEST_")}  # those are the outer run's
    with open(place / "said", "w+", encoding="utf-8", errors="replace") as said:
        late = False
        try:
            subprocess.run(command, cwd=place, stdout=said, stderr=subprocess.STDOUT, timeout=SECONDS_MAX, check=False,
                           env={**environment, "COLUMNS": "400", "PYTHONUNBUFFERED": "1"})
        except subprocess.TimeoutExpired:
            late = True
        said.seek(0)
        text = said.read()
    outcomes = {}
    for name, outcome in OUTCOME.findall(text):
        if outcomes.get(name) != "FAILED":
            outcomes[name] = outcome  # of two the later one: what a test leaves behind may fail too
    reasons = dict(re.findall(r"^(?:FAILED|ERROR) (tests/\S+?::.+?) - (.*)", text, re.M))
    reasons["skipped"] = Counter()
    for count, reason in re.findall(r"^SKIPPED \[(\d+)\] \S+: (.*)", text, re.M):
        reasons["skipped"][reason] += int(count)
    if late or not re.search(r"^=+ .* in [\d.]+s.* =+$", text, re.M):
        outcomes[f"{names[0]} comes to its end"] = "FAILED"
        reasons[f"{names[0]} comes to its end"] = f"ended after {SECONDS_MAX} s" if late else text[-400:]
    counted = ", ".join(f"{count} {outcome.lower()}" for outcome, count in Counter(outcomes.values()).most_common())
    print(f"    {names[0] if len(names) == 1 else f'{len(names)} tests'}: {counted}, {time.monotonic() - begun:.0f} s", flush=True)
    return outcomes, reasons


@pytest.mark.soak
@pytest.mark.outside
@pytest.mark.shards(1, 4)
@pytest.mark.timeout(4 * SECONDS_MAX)
@pytest.mark.parametrize("form, files", [(alone, FILES), (in_cluster, CLUSTER_FILES)], ids=["alone", "in_cluster"])
def test_what_passes_with_redis_passes_here(servers, form, files):
    source = library_kit.checkout("REDIS_PY_SRC", "redis/redis-py")
    assert (source / "tests" / "test_commands.py").exists(), f"{source} has no tests"
    pytest.importorskip("pytest_asyncio")
    programs.peer("r8")
    compare(source, form, servers, library_kit.chosen_files() or files, os.environ.get("SUITE_VERSION"))
