"""Finds the peers and tools that tests need. A test whose program is missing is skipped, with the reason."""

import os
import shutil

from support import ROOT

INSTALL = "tools/install-test-deps.sh"

# Kind of peer: its environment variable and where INSTALL puts it.
PEERS = {
    "r": ("REDIS7", "redis-server"),
    "r8": ("REDIS8", ROOT / "target/servers/redis-server-8.8.0/bin/redis-server"),
    "v": ("VALKEY9", ROOT / "target/servers/valkey-server-9.1.0/bin/valkey-server"),
}


def skip(reason):
    import pytest  # benchmarks use this module without pytest as long as nothing is missing

    pytest.skip(reason)


def require(program):
    """The path of a program, given by name or by path."""
    return shutil.which(program) or skip(f"{program} is not installed; run {INSTALL}")


def peer(kind):
    """The path of Redis 7 ("r"), Redis 8 ("r8") or Valkey 9 ("v")."""
    variable, default = PEERS[kind]
    program = os.environ.get(variable) or str(default)
    return shutil.which(program) or skip(f"{program} is not installed; run {INSTALL} or set ${variable}")
