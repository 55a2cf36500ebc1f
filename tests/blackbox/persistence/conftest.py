"""Fixtures of the persistence tests."""

import subprocess

import pytest

pytest.register_assert_rewrite("persistence_kit")


@pytest.fixture
def small_disk(scratch):
    """small_disk("3m") mounts a tmpfs of that size and returns its path. For tests marked `root`."""
    def mount(capacity):
        done = subprocess.run(["mount", "-t", "tmpfs", "-o", f"size={capacity}", "tmpfs", scratch], capture_output=True, text=True)
        if done.returncode != 0:
            pytest.skip(f"cannot mount a tmpfs: {done.stderr.strip()}")
        return str(scratch)

    yield mount
    if scratch.is_mount():
        subprocess.run(["umount", "--lazy", scratch], check=True)  # a server may still have files open


@pytest.fixture
def directory(scratch):
    """A data directory that outlives servers."""
    return str(scratch)
