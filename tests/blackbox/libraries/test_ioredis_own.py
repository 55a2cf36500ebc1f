"""The server passes every test of ioredis's own suite that Redis 8 passes, alone and as a cluster.

The tests are not part of this repository. IOREDIS_SRC names a checkout of redis/ioredis at version 5 in which `npm ci`
has been run. The checkout stays as it is: the suite runs in a scratch copy, in which the port of the server under test stands
for 6379, and those of a cluster's nodes for 3000 to 3005. Redis is asked only for the tests that have failed. SUITE_FILES may name
files of the suite.
"""

import fcntl
import os
import re
import shutil
import tempfile
from contextlib import ExitStack
from pathlib import Path

import library_kit
import programs
import pytest
from cluster_kit import Clusters, address, cli, is_ok
from mocha import compare, mocha
from support import scratch_root, wait_until

SECONDS_MAX = 900  # of one run of mocha
ALONE = ("test/helpers/*.ts", "test/unit/**/*.ts", "test/functional/**/*.ts")
CLUSTER = ("test/cluster/**/*.ts",)


def copy_of(source, scratch, ports, six):
    """The suite, speaking to our ports; what it is built with stays where it is."""
    for name in ("package.json", "tsconfig.json"):
        shutil.copy(source / name, scratch / name)
    for name in ("lib", "test"):
        shutil.copytree(source / name, scratch / name)
    (scratch / "node_modules").symlink_to(source / "node_modules")
    for path in [*scratch.glob("lib/**/*.ts"), *scratch.glob("test/**/*.ts")]:
        text = path.read_text()
        if ports:
            text = re.sub(r"(?<!\d)6379(?!\d)", str(ports), text)
        for place, port in enumerate(six):
            text = re.sub(rf"(?<!\d)300{place}(?!\d)", str(port), text)
        path.write_text(text)


def run(scratch, files, names):
    words = ["--no-experimental-strip-types", *files]
    return mocha(words, scratch, SECONDS_MAX, names, TS_NODE_TRANSPILE_ONLY="true", NODE_ENV="test")


def alone(source, servers, kind, files, names):
    """What the suite says of a server by itself."""
    with tempfile.TemporaryDirectory(dir=scratch_root()) as scratch, servers.of_kind(kind) as server:
        copy_of(source, Path(scratch), server.port, ())
        return run(Path(scratch), (ALONE[0], *files) if files else ALONE, names)


def in_cluster(source, servers, kind, files, names):
    """What it says of three primaries and their replicas."""
    with tempfile.TemporaryDirectory(dir=scratch_root()) as scratch, ExitStack() as stack:
        # The suite takes the three lowest ports for those of the primaries, and the slots for laid out in their order.
        nodes = sorted((stack.push(Clusters(servers).node(kind)) for _ in range(6)), key=lambda node: node.port)
        cli("--cluster", "create", *map(address, nodes), "--cluster-replicas", 1, "--cluster-yes")
        wait_until(lambda: all(map(is_ok, nodes)), 20, "a cluster that works")
        copy_of(source, Path(scratch), 0, [node.port for node in nodes])
        return run(Path(scratch), files or CLUSTER, names)


@pytest.mark.soak
@pytest.mark.outside
@pytest.mark.shards(1, 4)
@pytest.mark.timeout(8 * SECONDS_MAX)  # two runs of mocha, and the wait for three other variants
@pytest.mark.parametrize("form", [alone, in_cluster])
def test_what_passes_with_redis_passes_here(servers, form):
    source = library_kit.checkout("IOREDIS_SRC", "redis/ioredis")
    assert (source / "node_modules" / ".bin" / "mocha").exists(), f"run npm ci in {source}"
    programs.node()
    programs.peer("r8")
    # The suite's mock servers listen on fixed ports, so only one variant runs at a time.
    with open(Path(tempfile.gettempdir(), f"slotwise-test-ioredis-{os.getuid()}"), "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        compare(lambda kind, names: form(source, servers, kind, library_kit.chosen_files(), names))
