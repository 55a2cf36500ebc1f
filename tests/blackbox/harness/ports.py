"""Allocates loopback ports for servers, safely across concurrent test processes.

A port is reserved together with its cluster bus port. Both lie outside the kernel's ephemeral range, where any outgoing
connection could take them before the server binds. A reservation is a byte lock in a file shared by all processes, so it
ends with its process.
"""

import fcntl
import functools
import os
import random
import socket
import tempfile
import threading
from pathlib import Path

BUS_OFFSET = 10000
LOWEST = 10000  # well-known services listen below

_lock = threading.Lock()
_reserved = set()  # fcntl locks do not exclude their own process


def candidates(ephemeral_low, ephemeral_high):
    """Ports that are outside the ephemeral range, as are their bus ports."""
    def outside(port):
        return not ephemeral_low <= port <= ephemeral_high

    return [port for port in range(LOWEST, 65536 - BUS_OFFSET) if outside(port) and outside(port + BUS_OFFSET)]


@functools.cache
def _usable():
    low, high = map(int, Path("/proc/sys/net/ipv4/ip_local_port_range").read_text().split())
    ports = candidates(low, high)
    if len(ports) < 500:
        raise RuntimeError(f"the ephemeral port range {low}-{high} leaves too few ports for test servers; "
                           "run: sysctl net.ipv4.ip_local_port_range='32768 60999'")
    return ports


@functools.cache
def _lock_file():
    # Never closed: closing it would drop every lock of this process.
    return os.open(Path(tempfile.gettempdir(), f"slotwise-test-ports-{os.getuid()}"), os.O_RDWR | os.O_CREAT, 0o600)


def _reserve(ports):
    if not _reserved.isdisjoint(ports):
        return False
    try:
        for port in ports:
            fcntl.lockf(_lock_file(), fcntl.LOCK_EX | fcntl.LOCK_NB, 1, port)
            with socket.socket() as probe:
                probe.bind(("127.0.0.1", port))
    except OSError:
        for port in ports:
            fcntl.lockf(_lock_file(), fcntl.LOCK_UN, 1, port)
        return False
    _reserved.update(ports)
    return True


def free_range(count):
    """Reserves consecutive unused ports and their bus ports until release_all(). Returns the first."""
    with _lock:
        for _ in range(1000):
            first = random.SystemRandom().choice(_usable())
            block = range(first, first + count)
            if all(port in _usable() for port in block[1:]) and _reserve([*block, *(port + BUS_OFFSET for port in block)]):
                return first
    raise RuntimeError(f"no {count} consecutive free ports found in 1000 tries")


def free_port():
    """Reserves an unused port and its bus port until release_all()."""
    return free_range(1)


def release_all():
    """Ends this process's reservations. Its servers must have stopped."""
    with _lock:
        for port in _reserved:
            fcntl.lockf(_lock_file(), fcntl.LOCK_UN, 1, port)
        _reserved.clear()
