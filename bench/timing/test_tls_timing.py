"""Bounds on latency around TLS handshakes. Run on an idle machine with a release build."""

import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor, wait
from pathlib import Path

import programs
import pytest
from programs import Servers
from support import Client, wait_until
from tls_kit import TlsClient, client_hello, connections_that_sent, context, handshake_storm, hello_flood, issue_certificates, refused, with_tls_port


@pytest.fixture(scope="module")
def certificates(tmp_path_factory: pytest.TempPathFactory) -> Path:
    programs.require("openssl")
    return issue_certificates(tmp_path_factory.mktemp("certificates"))


def slowest_ping(clients: list[Client], work: Callable[[], object]) -> float:
    """The seconds of the slowest PING while `work` runs."""
    slowest = 0.0
    with ThreadPoolExecutor(1) as pool:
        running = pool.submit(work)
        while not wait([running], 0.005).done:
            for client in clients:
                began = time.monotonic()
                assert client.call("PING") == b"PONG"
                slowest = max(slowest, time.monotonic() - began)
        running.result()
    return slowest


@pytest.mark.parametrize("certificate", ["expired", "early"])
def test_a_certificate_outside_its_validity_is_refused_at_once(servers: Servers, certificates: Path, certificate: str) -> None:
    with with_tls_port(servers.slotwise, certificates) as one:
        began = time.monotonic()
        assert "alert" in refused(one.tls_port, context(certificates, certificate))
        assert time.monotonic() - began < 5


def test_the_wrong_protocol_is_refused_and_logged_at_once(servers: Servers, certificates: Path) -> None:
    with with_tls_port(servers.slotwise, certificates) as one:
        began = time.monotonic()
        with Client(("127.0.0.1", one.tls_port)) as client:
            assert b"TLS" in client.call("PING")
        refused(one.port, context(certificates))
        wait_until(lambda: all(words in one.log_tail() for words in ("does not speak TLS", "speaks TLS to a port for plain text")), 10, "both log lines")
        assert time.monotonic() - began < 5


def test_half_handshakes_delay_no_new_client(servers: Servers, certificates: Path) -> None:
    made = context(certificates)
    hello = client_hello(made)
    with with_tls_port(servers.slotwise, certificates) as one, connections_that_sent(one.tls_port, [hello[:n] for n in range(300)]):
        began = time.monotonic()
        for _ in range(5):
            with TlsClient(one.tls_port, made) as client:
                assert client.call("PING") == b"PONG"
        assert time.monotonic() - began < 10


def test_a_storm_of_handshakes_holds_up_no_request(servers: Servers, certificates: Path) -> None:
    with with_tls_port(servers.slotwise, certificates, certificate="rsa") as one, one.client() as plain:
        assert slowest_ping([plain], lambda: handshake_storm(one.tls_port, context(certificates), 500)) < 2


def test_two_thousand_handshakes_at_once_hold_up_no_request(servers: Servers, certificates: Path) -> None:
    made = context(certificates)
    with with_tls_port(servers.slotwise, certificates) as one, one.client() as plain, TlsClient(one.tls_port, made) as secured:
        assert slowest_ping([plain, secured], lambda: hello_flood(one.tls_port, made, 2000)) < 2
