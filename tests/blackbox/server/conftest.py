"""Fixtures for the tests of this folder."""

import contextlib
import ctypes
import os
import subprocess

import programs
import pytest
from dns_kit import NameServer

CLONE_NEWNET = 0x40000000


@pytest.fixture
def private_network():
    """Runs the test in a new network namespace, so that a server on wildcard addresses is unreachable from outside.

    Request it before `server`, and mark the test `root`. The value is an address in the namespace that is not a loopback address.
    """
    ip, address = programs.require("ip"), "198.51.100.1"
    libc = ctypes.CDLL(None, use_errno=True)
    with open("/proc/thread-self/ns/net", "rb") as original:
        if libc.unshare(CLONE_NEWNET) != 0:
            pytest.skip(f"cannot create a network namespace: {os.strerror(ctypes.get_errno())}")
        try:
            subprocess.run([ip, "link", "set", "lo", "up"], check=True)
            subprocess.run([ip, "address", "add", f"{address}/32", "dev", "lo"], check=True)
            yield address
        finally:
            assert libc.setns(original.fileno(), CLONE_NEWNET) == 0, os.strerror(ctypes.get_errno())


@pytest.fixture
def dns(private_network, tmp_path):
    """A name server in a new network namespace. Request it before `servers`, and mark the test `root`."""
    with contextlib.closing(NameServer(tmp_path)) as name_server:
        yield name_server
