"""TLS for clients: certificates, who is let in, what the log says of those who are not, and the record layer's edges.

Bounds on latency are in bench/timing/test_tls_timing.py.
"""

import contextlib
import os
import random
import re
import shutil
import socket
import ssl
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor, wait

import programs
import pytest
import support
from process_kit import read_to_end
from sentinel_kit import new_sentinel
from support import WAIT_SECONDS_MIN, ErrorReply, free_port, wait_until
from tls_helpers import log_says
from tls_kit import Authority, TlsClient, arguments, client_hello, connections_that_sent, context, handshake_storm, hello_flood, openssl, refused

TLS12, TLS13 = ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3


@contextlib.contextmanager
def s_client(port, certificates, version):
    """Yields say(line, expected): types a line into `openssl s_client`, and returns its output up to the line with `expected`."""
    words = ["openssl", "s_client", "-connect", f"127.0.0.1:{port}", "-CAfile", certificates / "ca.crt",
             "-cert", certificates / "client.crt", "-key", certificates / "client.key", version]
    with subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.STDOUT) as program:
        def say(line, expected):
            program.stdin.write(line + b"\n")
            program.stdin.flush()
            said = b""
            while expected not in said and (more := program.stdout.readline()):
                said += more
            return said
        try:
            yield say
        finally:
            program.kill()


# --- being served -----------------------------------------------------------------------------------------------------

@pytest.mark.parametrize(("certificate", "kind"), [("server", "ECDSA"), ("rsa", "RSA")], ids=["ecdsa", "rsa"])
def test_both_versions_and_all_ciphers_carry_requests_of_every_size(tls_server, certificates, size, seed, certificate, kind):
    count, draw = size(600, 5000), random.Random(seed)
    with tls_server(certificate=certificate) as one:
        for version, ciphers in [(TLS13, None), (TLS12, f"ECDHE-{kind}-AES256-GCM-SHA384"),
                                 (TLS12, f"ECDHE-{kind}-AES128-GCM-SHA256"),
                                 (TLS12, f"ECDHE-{kind}-CHACHA20-POLY1305")]:
            with TlsClient(one.tls_port, context(certificates, version=version, ciphers=ciphers)) as client:
                for length in [0, 1, 100, 16383, 16384, 16385, 40_000, 1_000_000, 5_000_000]:
                    value = draw.randbytes(1) * length
                    assert client.call("SET", "key", value) == b"OK", length
                    is_intact = client.call("GET", "key") == value  # too large for pytest's diff
                    assert is_intact, f"{length} bytes by {client.socket.cipher()}"
                many = client.pipeline([("SET", f"k{n}", "v" * (n % 300)) for n in range(count)])
                assert set(many) == {b"OK"}
                many = client.pipeline([("GET", f"k{n}") for n in range(count)])
                assert [len(value) for value in many] == [n % 300 for n in range(count)]


def test_records_may_come_byte_by_byte_and_many_at_once(tls_server, certificates):
    with tls_server() as one:
        made = context(certificates)
        raw = socket.create_connection(("127.0.0.1", one.tls_port), WAIT_SECONDS_MIN)
        raw.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        incoming, outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        tls = made.wrap_bio(incoming, outgoing)

        def exchange(step):
            while True:
                try:
                    return step()
                except ssl.SSLWantReadError:
                    for byte in outgoing.read():
                        raw.sendall(bytes([byte]))
                    got = raw.recv(65536)
                    assert got, "the server has closed the connection"
                    incoming.write(got)

        exchange(tls.do_handshake)
        tls.write(b"PING\r\n")
        assert exchange(lambda: tls.read(100)) == b"+PONG\r\n"
        for _ in range(300):
            tls.write(b"ECHO x\r\n")  # a record each, in one segment or a few
        raw.sendall(outgoing.read())
        answer = b""
        while len(answer) < 300 * 7:
            answer += exchange(lambda: tls.read(65536))
        assert answer == b"$1\r\nx\r\n" * 300
        raw.close()


def test_keys_are_renewed_when_the_client_asks(tls_server, certificates):
    with tls_server() as one, s_client(one.tls_port, certificates, "-tls1_3") as say:
        for line in [b"PING", b"K", b"PING", b"k", b"PING", b"K", b"K", b"PING"]:  # K and k are s_client's commands for KeyUpdate
            expected = b"+PONG" if line == b"PING" else b"KEYUPDATE"
            assert expected in say(line, expected)


def test_every_curve_serves_and_the_clients_first_choice_is_used(tls_server, certificates):
    with tls_server(certificate="rsa") as one:
        for version in [TLS12, TLS13]:
            for curve in ["secp384r1", "prime256v1"]:
                made = context(certificates, "rsa", version=version)  # in TLS 1.2, an EC certificate needs its curve offered
                made.set_ecdh_curve(curve)
                with TlsClient(one.tls_port, made) as client:
                    assert client.call("PING") == b"PONG", f"{curve} with {version}"
        for version in ["-tls1_2", "-tls1_3"]:
            said = openssl("s_client", "-connect", f"127.0.0.1:{one.tls_port}", "-cert", certificates / "client.crt", "-key",
                           certificates / "client.key", version, "-groups", "X25519:P-384:P-256", text="Q\n")
            assert re.search("Temp Key: X25519", said), said[-900:]


def test_a_client_may_resume_its_session(tls_server, certificates):
    for version in [TLS12, TLS13]:
        with tls_server() as one:
            made = context(certificates, version=version)
            with TlsClient(one.tls_port, made) as first:
                assert first.call("PING") == b"PONG"
                session = first.socket.session
            with TlsClient(one.tls_port, made, session=session) as second:
                assert second.call("PING") == b"PONG"
                assert second.socket.session_reused, f"resumed with {version}"
            with one.client() as plain:
                plain.must("CONFIG", "SET", "tls-session-caching", "no")
            with TlsClient(one.tls_port, made, session=session) as third:
                assert third.call("PING") == b"PONG"
                assert not third.socket.session_reused, "nothing is remembered"


def test_sessions_are_kept_for_their_time_and_as_many_as_configured(tls_server, certificates):
    with tls_server("--tls-session-cache-size", "1") as one, one.client() as plain:
        made = context(certificates, version=TLS12)
        made.options |= ssl.OP_NO_TICKET  # a session in a ticket takes no room in the cache

        def session_of(session=None):
            with TlsClient(one.tls_port, made, session=session) as client:
                assert client.call("PING") == b"PONG"
                return client.socket.session, client.socket.session_reused
        first, second = session_of()[0], session_of()[0]
        assert session_of(second)[1], "the newest is kept"
        assert not session_of(first)[1], "the other had to go"
        plain.must("CONFIG", "SET", "tls-session-cache-size", 0)
        first, second = session_of()[0], session_of()[0]
        assert session_of(first)[1] and session_of(second)[1], "both are kept"
        plain.must("CONFIG", "SET", "tls-session-cache-timeout", 1)
        first = session_of()[0]
        time.sleep(2.1)  # OpenSSL counts whole seconds
        assert not session_of(first)[1], "its time is over"


def test_the_server_shows_another_certificate_where_it_is_a_client(tls_server, certificates):
    openssl("pkcs8", "-topk8", "-v2", "aes256", "-passout", "pass:secret", "-in", certificates / "client.key", "-out", certificates / "sealed.key")
    primary = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    primary.load_cert_chain(certificates / "server.crt", certificates / "server.key")
    primary.load_verify_locations(certificates / "ca.crt")
    primary.verify_mode = ssl.CERT_REQUIRED
    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.settimeout(WAIT_SECONDS_MIN)
        port = listener.getsockname()[1]
        words = ["--tls-client-cert-file", str(certificates / "client.crt"), "--tls-client-key-file", str(certificates / "sealed.key"),
                 "--tls-client-key-file-pass", "secret", "--tls-replication", "yes", "--replicaof", f"127.0.0.1 {port}"]
        with tls_server(*words):
            connection, _ = listener.accept()
            connection.settimeout(WAIT_SECONDS_MIN)
            with primary.wrap_socket(connection, server_side=True) as link:
                assert link.getpeercert()["subject"][1][0][1] == "alice", "the certificate's name"
                assert b"PING" in link.recv(100), "the link begins"


def test_redis_cli_speaks_tls(tls_server, certificates):
    cli = programs.require("redis-cli")
    with tls_server() as one:
        words = [cli, "-p", str(one.tls_port), "--tls", "--cacert", certificates / "ca.crt", "--cert", certificates / "client.crt",
                 "--key", certificates / "client.key"]
        out = subprocess.run([*words, "INFO", "server"], capture_output=True, text=True, timeout=60).stdout
        assert f"name=tls,bind=127.0.0.1,port={one.tls_port}" in out, out


def test_the_built_in_cli_speaks_tls(tls_server, certificates, scratch):
    with tls_server() as one:
        client = scratch / "redis-cli"
        client.symlink_to(one.command[0])

        def ask(*words):
            ran = subprocess.run([client, "-p", str(one.tls_port), *words, "ping"], capture_output=True, text=True, timeout=60)
            return ran.returncode, (ran.stdout + ran.stderr).strip()
        shown = ("--cert", certificates / "client.crt", "--key", certificates / "client.key")
        assert ask("--tls", "--cacert", certificates / "ca.crt", *shown) == (0, "PONG")
        assert ask("-u", f"rediss://localhost:{one.tls_port}", "--cacert", certificates / "ca.crt", *shown) == (0, "PONG")
        assert "invalid peer certificate" in ask("--tls", "--cacert", certificates / "client.crt", *shown)[1], "a server of another CA"
        assert ask("--tls", "--cacert", certificates / "ca.crt")[0] == 1, "the server wants a certificate"
        with one.client() as plain:
            plain.must("CONFIG", "SET", "tls-auth-clients", "no")
        assert ask("--tls", "--cacert", certificates / "ca.crt") == (0, "PONG")


def test_ciphers_that_are_chosen_are_used(tls_server, certificates):
    with tls_server() as one, one.client() as plain:
        def used(version, ciphers=None):
            with TlsClient(one.tls_port, context(certificates, version=version, ciphers=ciphers)) as client:
                assert client.call("PING") == b"PONG"
                return client.socket.cipher()[0]

        plain.must("CONFIG", "SET", "tls-ciphersuites", "TLS_CHACHA20_POLY1305_SHA256")
        assert used(TLS13) == "TLS_CHACHA20_POLY1305_SHA256"
        plain.must("CONFIG", "SET", "tls-ciphersuites", "")
        first, second = "ECDHE-ECDSA-AES128-GCM-SHA256", "ECDHE-ECDSA-CHACHA20-POLY1305"
        plain.must("CONFIG", "SET", "tls-ciphers", f"{first}:{second}")
        assert used(TLS12, f"{second}:{first}") == second, "the client's wish"
        plain.must("CONFIG", "SET", "tls-prefer-server-ciphers", "yes")
        assert used(TLS12, f"{second}:{first}") == first, "the server's wish"
        plain.must("CONFIG", "SET", "tls-protocols", "TLSv1.2")
        assert "protocol version" in refused(one.tls_port, context(certificates, version=TLS13)), "no TLS 1.3"


# --- who is let in ----------------------------------------------------------------------------------------------------

def test_certificates_of_clients_are_asked_for_as_configured(tls_server, certificates):
    with tls_server() as one, one.client() as plain:
        assert "certificate required" in refused(one.tls_port, context(certificates, None)), "none"
        assert "unknown ca" in refused(one.tls_port, context(certificates, "stranger")), "another authority's"
        for cause in ("peer sent no certificates", "unable to get local issuer certificate"):
            log_says(one, cause)  # one does not hide the other
        with TlsClient(one.tls_port, context(certificates, "old")) as client:
            assert client.call("PING") == b"PONG", "version 1, as openssl makes it"
        plain.must("CONFIG", "SET", "tls-auth-clients", "optional")
        with TlsClient(one.tls_port, context(certificates, None)) as client:
            assert client.call("PING") == b"PONG"
        assert "unknown ca" in refused(one.tls_port, context(certificates, "stranger")), "a bad one is worse than none"
        plain.must("CONFIG", "SET", "tls-auth-clients", "no")
        for certificate in [None, "stranger"]:
            with TlsClient(one.tls_port, context(certificates, certificate)) as client:
                assert client.call("PING") == b"PONG"


@pytest.mark.parametrize(("certificate", "said"), [("expired", "certificate has expired"), ("early", "certificate is not yet valid")], ids=["expired", "early"])
def test_certificates_out_of_their_time_are_refused_and_the_log_says_so(tls_server, certificates, certificate, said):
    with tls_server() as one:
        assert "alert" in refused(one.tls_port, context(certificates, certificate)), "the client hears why"
        log_says(one, f"invalid peer certificate: {said}")
    with tls_server(certificate=certificate) as one:
        heard = refused(one.tls_port, context(certificates))
        assert said in heard, f"a server whose certificate is {certificate}: {heard}"
        log_says(one, "received fatal alert")


def test_clients_find_the_name_that_they_ask_for(tls_server, certificates):
    made = context(certificates)
    made.check_hostname = True
    with tls_server(certificate="named") as one:
        for name, is_right in [("localhost", True), ("example.org", False)]:
            with socket.create_connection(("127.0.0.1", one.tls_port), WAIT_SECONDS_MIN) as raw:
                try:
                    with made.wrap_socket(raw, server_hostname=name) as client:
                        client.sendall(b"PING\r\n")
                        assert (client.recv(100), is_right) == (b"+PONG\r\n", True), name
                except ssl.SSLCertVerificationError as error:
                    assert "Hostname mismatch" in str(error) and not is_right, f"{name}: {error}"
        log_says(one, "received fatal alert")


def test_a_clients_certificate_names_its_user(tls_server, certificates):
    with tls_server("--user", "alice", "on", "~*", "+@all") as one, one.client() as plain:
        with TlsClient(one.tls_port, context(certificates)) as client:
            assert client.call("ACL", "WHOAMI") == b"default"
        plain.must("CONFIG", "SET", "tls-auth-clients-user", "CN")
        with TlsClient(one.tls_port, context(certificates)) as client:
            assert client.call("ACL", "WHOAMI") == b"alice"
            made, session = client.socket.context, client.socket.session
        with TlsClient(one.tls_port, made, session=session) as client:
            assert (client.call("ACL", "WHOAMI"), client.socket.session_reused) == (b"alice", True), "a resumed session"
        with TlsClient(one.tls_port, context(certificates, "old")) as client:
            assert client.call("ACL", "WHOAMI") == b"default", "there is no such user"
        plain.must("ACL", "SETUSER", "alice", "off")
        with TlsClient(one.tls_port, context(certificates)) as client:
            assert client.call("ACL", "WHOAMI") == b"default", "it may not log in"
        log = [dict(zip(entry[::2], entry[1::2])) for entry in plain.must("ACL", "LOG")]
        assert [(entry[b"reason"], entry[b"context"], entry[b"object"], entry[b"username"]) for entry in log] == \
            [(b"tls-cert", b"toplevel", b"", name) for name in [b"alice", b"old"]]
        assert b"acl_access_denied_tls_cert:2\r\n" in plain.must("INFO", "stats"), "they are counted"


def test_one_connection_too_many_is_closed(tls_server, certificates):
    with tls_server("--maxclients", "2") as one, one.client() as plain:
        made = context(certificates)
        wait_until(lambda: b"connected_clients:1" in plain.call("INFO", "clients"), 10, "the end of those before")
        with TlsClient(one.tls_port, made) as client:
            assert client.call("PING") == b"PONG"
            refused(one.tls_port, made)
        wait_until(lambda: b"connected_clients:1" in plain.call("INFO", "clients"), 10, "its place")
        with TlsClient(one.tls_port, made) as client:
            assert client.call("PING") == b"PONG"


# --- the wrong language -----------------------------------------------------------------------------------------------

def test_the_log_names_who_speaks_the_wrong_protocol_and_they_are_told(tls_server, certificates):
    with tls_server() as one:
        with support.Client(("127.0.0.1", one.tls_port)) as client:
            assert b"TLS" in client.call("PING"), "a plain client is told"
        log_says(one, "does not speak TLS: it sent '*1\\r\\n$4\\r\\nPING")
        refused(one.port, context(certificates))
        log_says(one, "speaks TLS to a port for plain text")


def test_half_a_handshake_holds_up_nobody(tls_server, certificates):
    made = context(certificates)
    hello = client_hello(made)
    with tls_server() as one, connections_that_sent(one.tls_port, [hello[:n] for n in range(300)]):
        for _ in range(5):
            with TlsClient(one.tls_port, made) as client:
                assert client.call("PING") == b"PONG"


def send_slowly(connection, data, stop):
    """A byte a second, as long as the other side wants them."""
    with contextlib.suppress(OSError):
        for byte in data:
            connection.sendall(bytes([byte]))
            if stop.wait(1):
                break


def test_an_unfinished_handshake_times_out_but_a_silent_client_may_begin_later(tls_server, certificates):
    """Takes the server's fixed limit of 20 s."""
    made, stop = context(certificates), threading.Event()
    hello = client_hello(made)
    with tls_server() as one, connections_that_sent(one.tls_port, [b"", b"", hello[:200]]) as (later, slow, idle), ThreadPoolExecutor(1) as pool:
        sending = pool.submit(send_slowly, slow, hello, stop)
        try:
            assert idle.recv(10) == b"", "those that say no more are let go"
            assert read_to_end(slow, WAIT_SECONDS_MIN) == b"", "and those that say a byte a second"
        finally:
            stop.set()
        sending.result()
        with made.wrap_socket(later) as begun:
            begun.sendall(b"PING\r\n")
            assert begun.recv(10) == b"+PONG\r\n", "a client may begin when it has something to say, as some pools do"


def test_corrupt_records_and_other_surprises_end_the_connection(tls_server, certificates):
    with tls_server() as one:
        for version, junk in [(TLS13, b"\x17\x03\x03\x00\x20" + b"x" * 32), (TLS13, b"\x16\x03\x03\x00\x05hello"),
                              (TLS12, b"\x17\x03\x03\x00\x20" + b"x" * 32), (TLS13, b"\x17\x03\x03\xff\xff"),
                              (TLS12, b"*1\r\n$4\r\nPING\r\n")]:
            with TlsClient(one.tls_port, context(certificates, version=version)) as client:
                assert client.call("PING") == b"PONG"
                under = socket.socket(fileno=os.dup(client.socket.fileno()))
                under.settimeout(WAIT_SECONDS_MIN)
                under.sendall(junk)
                got = under.recv(100)
                assert got[:1] in (b"\x15", b"\x17", b""), f"an alert, not {got}"
                while got:
                    got = under.recv(100)
                under.close()
        with TlsClient(one.tls_port, context(certificates)) as client:
            assert client.call("PING") == b"PONG"


def test_another_handshake_on_the_same_connection_is_refused(tls_server, certificates):
    with tls_server() as one:
        with s_client(one.tls_port, certificates, "-tls1_2") as say:
            assert b"+PONG" in say(b"PING", b"+PONG")
            out = say(b"R", b"no renegotiation")  # s_client's word for it; it ends when it is refused
        assert b"RENEGOTIATING" in out and b"no renegotiation" in out, out[-300:]
        with TlsClient(one.tls_port, context(certificates)) as client:
            assert client.call("PING") == b"PONG"


def test_a_client_that_ends_its_side_gets_its_answers_first(tls_server, certificates):
    with tls_server() as one:
        with TlsClient(one.tls_port, context(certificates)) as client:
            client.call("SET", "large", "x" * 3_000_000)
            client.send("GET", "large")
            assert len(client.read()[0].value()) == 3_000_000
            client.send("QUIT")
            assert client.read()[0].value() == b"OK"
            assert client.socket.recv(10) == b"", "and the end is a clean one"


def test_requests_that_arrive_with_the_handshake_and_close_notify_are_answered(tls_server, certificates):
    with tls_server() as one, socket.create_connection(("127.0.0.1", one.tls_port), WAIT_SECONDS_MIN) as raw:
        incoming, outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        tls = context(certificates, version=TLS13).wrap_bio(incoming, outgoing)
        for _ in range(100):
            with contextlib.suppress(ssl.SSLWantReadError):
                tls.do_handshake()
                break
            raw.sendall(outgoing.read())
            incoming.write(raw.recv(65536))
        tls.write(b"INCR counter\r\n")
        with contextlib.suppress(ssl.SSLWantReadError):
            tls.unwrap()
        raw.sendall(outgoing.read())
        while received := raw.recv(65536):  # until the server closes the connection
            incoming.write(received)
        assert tls.read(100) == b":1\r\n"


# --- configuration ----------------------------------------------------------------------------------------------------

def fails(servers, *words):
    """What the log of a server says that does not start."""
    one = servers.slotwise(*words)
    try:
        one.start()
    except RuntimeError as error:
        return str(error)
    one.stop()
    raise AssertionError(f"it starts with {words}")


GOOD_FILES = {"cert": "server.crt", "key": "server.key", "ca-cert": "ca.crt"}
UNUSABLE = {
    "no-certificate": ({}, [], "No tls-cert-file configured!"),
    "no-key": ({"cert": "server.crt"}, [], "No tls-key-file configured!"),
    "no-ca": ({"cert": "server.crt", "key": "server.key"}, [], "Either tls-ca-cert-file or tls-ca-cert-dir must be specified"),
    "junk-certificate": (GOOD_FILES | {"cert": "junk.crt", "key": "junk.key"}, [], "Failed to load certificate"),
    "missing-file": (GOOD_FILES | {"cert": "missing.crt", "key": "missing.key"}, [], "No such file or directory"),
    "wrong-key": (GOOD_FILES | {"key": "rsa.key"}, [], "key values mismatch"),
    "junk-ca": (GOOD_FILES | {"ca-cert": "junk.crt"}, [], "Failed to configure CA"),
    "no-cipher": (GOOD_FILES, ["--tls-ciphers", "RC4-MD5"], "no cipher match"),
    "old-protocol": (GOOD_FILES, ["--tls-protocols", "TLSv1.1"], "tls-protocols"),
}


@pytest.mark.parametrize(("files", "extra", "expected"), UNUSABLE.values(), ids=UNUSABLE)
def test_files_that_cannot_be_used_are_named(servers, certificates, port, files, extra, expected):
    (certificates / "junk.crt").write_text("nothing")
    (certificates / "junk.key").write_text("nothing")
    words = [word for kind, name in files.items() for word in (f"--tls-{kind}-file", str(certificates / name))]
    said = fails(servers, "--tls-port", str(port), *words, *extra)
    assert expected in said and "Failed to configure TLS" in said, said


@pytest.mark.parametrize(("source", "tool"), [("server", "ec"), ("rsa", "rsa")], ids=["ec", "rsa"])
def test_keys_are_read_in_every_form_that_openssl_writes(servers, certificates, source, tool):
    forms = {
        "traditional": [tool, "-in", certificates / f"{source}.key"] + (["-traditional"] if tool == "rsa" else []),
        "pkcs8": ["pkcs8", "-topk8", "-nocrypt", "-in", certificates / f"{source}.key"],
        "pbes2": ["pkcs8", "-topk8", "-v2", "aes256", "-passout", "pass:secret", "-in", certificates / f"{source}.key"],
        "des3": ["pkcs8", "-topk8", "-v2", "des3", "-passout", "pass:secret", "-in", certificates / f"{source}.key"],
        "old": [tool, "-aes128", "-passout", "pass:secret", "-in", certificates / f"{source}.key"]
        + (["-traditional"] if tool == "rsa" else []),
    }
    for name, words in forms.items():
        openssl(*words, "-out", certificates / f"{name}.key")
        port = free_port()
        words = ["--tls-port", str(port), "--tls-cert-file", str(certificates / f"{source}.crt"), "--tls-key-file",
                 str(certificates / f"{name}.key"), "--tls-ca-cert-file", str(certificates / "ca.crt")]
        with servers.slotwise(*words, "--tls-key-file-pass", "secret"):
            with TlsClient(port, context(certificates)) as client:
                assert client.call("PING") == b"PONG", f"{source} as {name}"
    assert "bad decrypt" in fails(servers, *words, "--tls-key-file-pass", "wrong"), "another password"
    assert "no password is configured" in fails(servers, *words), "none"


def test_new_certificates_come_by_config_set_and_bad_ones_change_nothing(tls_server, certificates):
    with tls_server() as one, one.client() as plain:
        with TlsClient(one.tls_port, context(certificates)) as stays:
            def shown():
                with TlsClient(one.tls_port, context(certificates)) as client:
                    return client.socket.getpeercert()["subject"][1][0][1]

            assert shown() == "server"
            answer = plain.call("CONFIG", "SET", "tls-cert-file", str(certificates / "rsa.crt"))
            assert answer == ErrorReply(b"ERR CONFIG SET failed (possibly related to argument 'tls-cert-file') - Unable to "
                                        b"update TLS configuration. Check server logs.")
            log_says(one, "key values mismatch")
            assert shown() == "server"
            plain.must("CONFIG", "SET", "tls-cert-file", str(certificates / "rsa.crt"), "tls-key-file", str(certificates / "rsa.key"))
            assert shown() == "rsa"
            assert stays.call("PING") == b"PONG", "connections stay"


def test_files_that_are_renewed_are_read_again(tls_server, certificates):
    for end in ["crt", "key"]:
        shutil.copy(certificates / f"server.{end}", certificates / f"renewed.{end}")
    with tls_server(certificate="renewed") as one:
        def shown():
            with TlsClient(one.tls_port, context(certificates)) as client:
                return client.socket.getpeercert()["subject"][1][0][1]

        assert shown() == "server"
        (certificates / "new.crt").write_bytes((certificates / "rsa.crt").read_bytes())
        os.replace(certificates / "new.crt", certificates / "renewed.crt")
        log_says(one, "the old ones remain in use")
        assert shown() == "server"
        (certificates / "new.key").write_bytes((certificates / "rsa.key").read_bytes())
        os.replace(certificates / "new.key", certificates / "renewed.key")
        wait_until(lambda: shown() == "rsa", 10, "the new certificate")


def test_a_failed_reload_is_retried_after_chmod(tls_server, certificates):
    for end in ["crt", "key"]:
        shutil.copy(certificates / f"server.{end}", certificates / f"mode.{end}")
    with tls_server(certificate="mode") as one:
        os.replace(shutil.copy(certificates / "rsa.key", certificates / "next.key"), certificates / "mode.key")
        log_says(one, "key values mismatch")
        (certificates / "mode.key").chmod(0o640)
        wait_until(lambda: one.log_tail(200).count("key values mismatch") >= 2, 20, "another attempt")


def test_pem_files_may_be_combined_indented_and_have_any_name(tls_server, certificates):
    key = openssl("ec", "-aes128", "-passout", "pass:secret", "-in", certificates / "server.key")
    text = key + (certificates / "server.crt").read_text() + (certificates / "ca.crt").read_text()
    path = certificates / os.fsdecode(b"all-\xff.pem")
    with tls_server("--tls-key-file-pass", "secret") as one, one.client() as plain:
        for form in ["\ufeff" + text, text.replace("\n", " \r\n  "), text.replace("\n", "\n\n"), text.rstrip()]:
            path.write_text(form, encoding="utf-8")
            plain.must("CONFIG", "SET", "tls-cert-file", bytes(path), "tls-key-file", bytes(path), "tls-ca-cert-file", bytes(path))
            with TlsClient(one.tls_port, context(certificates)) as client:
                assert client.call("PING") == b"PONG"
        for directive in ["tls-ciphers", "tls-ciphersuites", "tls-key-file-pass", "tls-cert-file", "tls-ca-cert-dir"]:
            assert isinstance(plain.call("CONFIG", "SET", directive, "a\0b"), ErrorReply), directive


def test_a_hashed_directory_adds_trusted_cas(tls_server, certificates):
    (certificates / "hashed").mkdir()
    shutil.copy(certificates / "other.crt", certificates / "hashed")
    openssl("rehash", certificates / "hashed")
    with tls_server("--tls-ca-cert-dir", str(certificates / "hashed")) as one:
        for certificate in ["client", "stranger"]:
            with TlsClient(one.tls_port, context(certificates, certificate)) as client:
                assert client.call("PING") == b"PONG", certificate


def test_ports_are_opened_and_closed_while_it_runs(tls_server, certificates):
    with tls_server() as one, TlsClient(one.tls_port, context(certificates)) as stays:
        other = free_port()
        stays.must("CONFIG", "SET", "tls-port", other)
        with TlsClient(other, context(certificates)) as client:
            assert client.call("CONFIG", "GET", "tls-port") == [b"tls-port", str(other).encode()]
        stays.must("CONFIG", "SET", "port", "0")
        assert stays.call("PING") == b"PONG"
        for port in [one.port, one.tls_port]:
            with pytest.raises(ConnectionRefusedError):
                support.Client(("127.0.0.1", port)).close()
        assert f"tcp_port:{other}".encode() in stays.call("INFO", "server"), "INFO names the port that is there"


def test_info_and_the_log_say_until_when_certificates_hold(servers, certificates):
    Authority(certificates, "short").sign("brief", days=3)
    with servers.slotwise(*arguments(certificates, "brief", "short", port=free_port())) as one, one.client() as plain:
        log_says(one, "(serial 03ED) expires in ")
        info = plain.must("INFO", "tls").decode()
        left = int(re.search(r"tls_server_cert_expires_in_seconds:(\d+)", info)[1])
        assert 2 * 86400 < left <= 3 * 86400, info
        assert "tls_server_cert_serial:03ED" in info and "tls_ca_cert_expires_in_seconds:" in info, info


# --- many -------------------------------------------------------------------------------------------------------------

def ping_during(clients, work, *arguments):
    """Returns the result of `work`, and checks that established clients are served while it runs."""
    with ThreadPoolExecutor(1) as pool:
        running = pool.submit(work, *arguments)
        while True:
            for client in clients:
                assert client.call("PING") == b"PONG"
            if wait([running], 0.01).done:
                return running.result()


def test_a_storm_of_handshakes_is_served_beside_requests(tls_server, certificates, size):
    count = size(40, 500)
    with tls_server(certificate="rsa") as one, one.client() as plain:
        assert ping_during([plain], handshake_storm, one.tls_port, context(certificates), count) == [b"PONG"] * count


@pytest.mark.parametrize("version", [TLS12, TLS13], ids=["tls1.2", "tls1.3"])
@pytest.mark.parametrize("listener", ["clients", "bus", "http", "sentinel"])
def test_no_handshake_is_computed_for_clients_that_have_left(tls_server, certificates, port, listener, version):
    if listener == "sentinel":
        one = new_sentinel("s", "")
        one.command += arguments(certificates, port=port)
    else:
        options = {"clients": "--tls-port", "bus": "--cluster-enabled yes --tls-cluster yes --cluster-port", "http": "--http-port"}
        one = tls_server(*options[listener].split(), str(port))
    hello = client_hello(context(certificates, version=version))
    with one, contextlib.ExitStack() as stack:
        with one.suspended():
            *gone, waiting = stack.enter_context(connections_that_sent(port, [hello] * 41))
            for connection in gone:
                connection.shutdown(socket.SHUT_WR)  # the server sees a close, and the test still sees any answer
        assert waiting.recv(1) == b"\x16"
        assert not any(map(read_to_end, gone))


def test_many_simultaneous_handshakes_are_answered_beside_requests(tls_server, certificates, size):
    count = size(200, 2000)
    with tls_server() as one, one.client() as plain, TlsClient(one.tls_port, context(certificates)) as secured:
        answers = ping_during([plain, secured], hello_flood, one.tls_port, context(certificates), count)
        assert len(answers) == count and answers.count(b"\x16") > count // 2


@pytest.mark.parametrize(("version", "least", "most"), [(TLS13, 1, 12), (TLS12, 16, 36)], ids=["tls1.3", "tls1.2"])
@pytest.mark.jemalloc
def test_an_idle_connection_takes_little_memory(tls_server, certificates, size, version, least, most):
    """Between `least` and `most` KB. With TLS 1.2, OpenSSL's state is counted too."""
    with tls_server() as one, one.client() as plain, contextlib.ExitStack() as stack:
        def used():
            time.sleep(0.3)  # cores report their memory periodically; an older figure only prolongs the waits below
            return int(re.search(rb"used_memory:(\d+)", plain.must("INFO", "memory"))[1])

        made, before = context(certificates, version=version), used()
        clients = [stack.enter_context(TlsClient(one.tls_port, made)) for _ in range(size(50, 200))]
        for client in clients:
            assert client.call("ECHO", "x" * 10_000) == b"x" * 10_000
        wait_until(lambda: least * 1024 < (used() - before) / len(clients) < most * 1024, 10, f"{least} to {most} KB for each connection")
        totals = re.findall(rb"tot-mem=(\d+)", plain.must("CLIENT", "LIST"))
        assert max(map(int, totals)) < most * 1024
        stack.close()
        wait_until(lambda: used() - before < 8 * 1024 * len(clients), 20, "the memory to be released")


def test_a_client_that_asks_for_small_records_gets_them(tls_server, certificates):
    with tls_server() as one:
        said = openssl("s_client", "-quiet", "-connect", f"127.0.0.1:{one.tls_port}", "-CAfile", certificates / "ca.crt", "-cert", certificates / "client.crt",
                       "-key", certificates / "client.key", "-maxfraglen", "512", text=f"ECHO {'x' * 5000}\r\nQUIT\r\n")
        assert "x" * 5000 in said, said[-300:]
