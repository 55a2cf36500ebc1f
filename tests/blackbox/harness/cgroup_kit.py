"""A mock cgroup, whose limits a server reads but the kernel does not enforce."""

from pathlib import Path

import programs
import pytest


def with_mock_cgroup(server, directory):
    """Shows the server this directory in place of the cgroup v2 hierarchy, in a mount namespace of its own."""
    mounts = Path("/proc/self/mountinfo").read_text().splitlines()
    mount_points = [line.split()[4] for line in mounts if " - cgroup2 " in line]
    if not mount_points:
        pytest.skip("needs a cgroup v2 mount")
    script = 'mount --bind "$0" "$1" && shift && exec "$@"'
    server.command[:0] = [programs.require("unshare"), "--mount", "sh", "-c", script, str(directory), mount_points[0]]
    return server
