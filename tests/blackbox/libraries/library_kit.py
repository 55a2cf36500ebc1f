"""What the tests of client libraries share: a server to connect to, and the checkouts that hold outside suites."""

import os
from pathlib import Path

import programs
import pytest
import support
import tls_kit


def make_certificates(directory):
    """A CA, a client certificate, and a server certificate for 127.0.0.1: the libraries check the host name."""
    programs.require("openssl")
    authority = tls_kit.Authority(directory)
    authority.sign("server", extensions="subjectAltName=IP:127.0.0.1")
    authority.sign("client")
    return directory


def start(servers, certificates):
    """A running server and the port for a library, which is a TLS port if there are certificates."""
    if not certificates:
        server = servers.slotwise().start()
        return server, server.port
    port = support.free_port()
    return servers.slotwise(*tls_kit.arguments(certificates, port=port)).start(), port


def checkout(variable, repository):
    """The directory that an environment variable names. Skips the test if it is unset."""
    if not os.environ.get(variable):
        pytest.skip(f"${variable} does not name a checkout of {repository}")
    return Path(os.environ[variable]).resolve()


def chosen_files():
    """The files of an outside suite that $SUITE_FILES names; none stands for all."""
    return os.environ.get("SUITE_FILES", "").split()
