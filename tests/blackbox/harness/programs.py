"""Finds the peers and tools that tests need, and creates servers from them. A test whose program is missing is skipped, with the reason."""

import functools
import json
import os
import shutil
import subprocess

import support
from support import ROOT

INSTALL = "tools/install-test-deps.sh"
ALLOWED = None  # with --sample, the names of the only programs that tests may use

NODE_VERSION_MIN = int(json.loads((ROOT / "tests/blackbox/libraries/node/package.json").read_text())["engines"]["node"].removeprefix(">="))
# INSTALL puts a Node.js there if the machine's is missing or too old.
NODE = shutil.which(f"{ROOT}/target/nodejs-{NODE_VERSION_MIN}/bin/node") or "node"

# Kind of peer: its environment variable and where INSTALL puts it.
PEERS = {
    "r": ("REDIS7", "redis-server"),
    "r8": ("REDIS8", ROOT / "target/servers/redis-server-8.8.0/bin/redis-server"),
    "v": ("VALKEY9", ROOT / "target/servers/valkey-server-9.1.0/bin/valkey-server"),
}


def skip(reason):
    import pytest  # benchmarks use this module without pytest as long as nothing is missing

    pytest.skip(reason)


def check_allowed(name):
    if ALLOWED is not None and name not in ALLOWED:
        skip(f"the sample runs no {name}")


def require(program):
    """The path of a program, given by name or by path."""
    check_allowed(os.path.basename(program))
    return shutil.which(program) or skip(f"{program} is not installed; run {INSTALL}")


@functools.cache
def node_major_version(path):
    return int(subprocess.check_output([path, "--version"], text=True).removeprefix("v").partition(".")[0])


def node():
    """The path of a Node.js that is new enough for the clients."""
    path = require(NODE)
    if node_major_version(path) < NODE_VERSION_MIN:
        skip(f"{path} is older than Node.js {NODE_VERSION_MIN}; run {INSTALL}")
    return path


def monitor(name):
    """The path of a monitoring program, installed or unpacked in target/monitors (or $MONITORS)."""
    check_allowed(name)
    return shutil.which(name) or require(os.path.join(os.environ.get("MONITORS", ROOT / "target/monitors"), "usr/bin", name))


def peer(kind):
    """The path of Redis 7 ("r"), Redis 8 ("r8") or Valkey 9 ("v")."""
    check_allowed("Redis or Valkey server")
    variable, default = PEERS[kind]
    program = os.environ.get(variable) or str(default)
    return shutil.which(program) or skip(f"{program} is not installed; run {INSTALL} or set ${variable}")


class Servers:
    """Creates servers, not yet started: call start() or use `with`. All are stopped when the test ends."""

    def __init__(self, shards):
        self.shards = shards

    def slotwise(self, *arguments, shards=None, **options):
        return support.slotwise(shards=shards or self.shards, extra=arguments, **options)

    def redis7(self, *arguments):
        return support.redis(peer("r"), extra=arguments, name="redis7")

    def redis8(self, *arguments):
        return support.redis(peer("r8"), extra=arguments, name="redis8")

    def valkey9(self, *arguments):
        return support.redis(peer("v"), extra=arguments, name="valkey9")

    def of_kind(self, kind, *arguments):
        """By short name: "s" or "sN" (Slotwise with N shards), "r" (Redis 7), "r8" (Redis 8), "v" (Valkey 9)."""
        if kind.startswith("s"):
            return self.slotwise(*arguments, shards=int(kind[1:] or self.shards))
        return {"r": self.redis7, "r8": self.redis8, "v": self.valkey9}[kind](*arguments)
