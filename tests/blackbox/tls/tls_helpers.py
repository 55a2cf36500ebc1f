"""Shared by the TLS tests."""

import functools
import subprocess

import programs
from support import free_port, wait_until


def log_says(server, words):
    wait_until(lambda: words in server.log_tail(200), 10, f"'{words}' in the log")


@functools.cache
def speaks_tls(program):
    """Without a certificate it exits either way; the message tells whether it was built with TLS."""
    words = [program, "--bind", "127.0.0.1", "--port", "0", "--tls-port", str(free_port())]
    return "Failed to configure TLS" in subprocess.run(words, capture_output=True, text=True, timeout=60).stdout


def require_tls(kind):
    """Skips the test if this kind of peer is missing or was built without TLS."""
    if not kind.startswith("s") and not speaks_tls(program := programs.peer(kind)):
        programs.skip(f"{program} was built without TLS")
