"""Certificates, and servers that use them."""

import functools
import shutil

import programs
import pytest
import tls_kit


@pytest.fixture(scope="session")
def issued_certificates(tmp_path_factory):
    programs.require("openssl")
    return tls_kit.issue_certificates(tmp_path_factory.mktemp("issued"))


@pytest.fixture
def certificates(issued_certificates, scratch):
    """A directory with the files of tls_kit.issue_certificates, which the test may change."""
    return shutil.copytree(issued_certificates, scratch / "certificates")


@pytest.fixture
def tls_server(servers, certificates):
    """tls_server(*arguments, certificate="server") creates a Slotwise server with a `tls_port`."""
    return functools.partial(tls_kit.with_tls_port, servers.slotwise, certificates)
