"""TLS for clients: certificates, who is let in, what the log says of those who are not, and the record layer's edges.

usage: tls.py [WORD ...] [--shards N] [--slotwise PATH]

Every test is a function whose name is the sentence it proves. Certificates are made by the openssl program in a directory
of the run's own; redis-cli is the one of $REDIS_CLI, else that beside $REDIS7 or on the path, and its test is left out without one.
"""

import atexit
import contextlib
import os
import re
import shutil
import socket
import ssl
import subprocess
import sys
import tempfile
import threading
import time
from pathlib import Path

import runtime
import support
from runtime import equal, main, true
from support import ErrorReply, free_port, wait_until
from tls_kit import Authority, TlsClient, arguments, context, openssl

TESTS = []
PLACE = Path(tempfile.mkdtemp(prefix="tls-", dir=support.scratch_root()))
atexit.register(shutil.rmtree, PLACE, True)
TLS12, TLS13 = ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3


def test(function):
    TESTS.append(function)
    return function


def certificates():
    """Those that all tests use, made once."""
    if not (PLACE / "ca.crt").exists():
        authority = Authority(PLACE)
        authority.sign("server")
        authority.sign("rsa", kind="rsa")
        authority.sign("client", common_name="alice")
        authority.sign("old", extensions=None)
        authority.sign("named", extensions="subjectAltName=DNS:localhost")
        authority.sign("expired", between=("20200101", "20210101"))
        authority.sign("early", between=("20400101", "20410101"))
        Authority(PLACE, "other").sign("stranger")
    return PLACE


def server(house, *extra, certificate="server"):
    """A server that speaks TLS on `tls_port` and plain text on `port`."""
    at, port = certificates(), free_port()
    made = house.server(*arguments(at, certificate, port=port), *extra)
    made.tls_port = port
    return made


def refused(port, made):
    """Why a handshake, or the first request after it, fails."""
    try:
        with TlsClient(port, made, timeout=10) as client:
            answer = client.call("PING")
            raise AssertionError(f"it was served: {answer}")
    except (OSError, ConnectionError) as error:
        return str(error)


def log_says(one, words):
    wait_until(lambda: words in one.log_tail(200), 10, f"a line with '{words}' in the log:\n{one.log_tail()}")


# --- being served -----------------------------------------------------------------------------------------------------

def test_both_versions_and_all_ciphers_carry_requests_of_every_size(house):
    at = certificates()
    for certificate in ["server", "rsa"]:
        with server(house, "--client-output-buffer-limit", "normal 0 0 0", certificate=certificate) as one:
            kind = "ECDSA" if certificate == "server" else "RSA"
            for version, ciphers in [(TLS13, None), (TLS12, f"ECDHE-{kind}-AES256-GCM-SHA384"),
                                     (TLS12, f"ECDHE-{kind}-AES128-GCM-SHA256"),
                                     (TLS12, f"ECDHE-{kind}-CHACHA20-POLY1305")]:
                with TlsClient(one.tls_port, context(at, version=version, ciphers=ciphers)) as client:
                    for size in [0, 1, 100, 16383, 16384, 16385, 40_000, 1_000_000, 5_000_000]:
                        value = os.urandom(1) * size
                        assert client.call("SET", "key", value) == b"OK", size
                        assert (client.call("GET", "key") == value) == True, f"{size} bytes by {client.socket.cipher()}"
                    many = client.pipeline([("SET", f"k{n}", "v" * (n % 300)) for n in range(5000)])
                    assert set(many) == {b"OK"}
                    many = client.pipeline([("GET", f"k{n}") for n in range(5000)])
                    assert [len(value) for value in many] == [n % 300 for n in range(5000)]


def test_records_may_come_byte_by_byte_and_many_at_once(house):
    with server(house) as one:
        made = context(certificates())
        raw = socket.create_connection(("127.0.0.1", one.tls_port), 10)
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


def test_keys_are_renewed_when_the_client_asks(house):
    with server(house) as one:
        words = ["openssl", "s_client", "-connect", f"127.0.0.1:{one.tls_port}", "-CAfile", str(PLACE / "ca.crt"),
                 "-cert", str(PLACE / "client.crt"), "-key", str(PLACE / "client.key"), "-tls1_3", "-quiet"]
        words.remove("-quiet")  # with it the letters below are data
        program = subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
        for line in [b"PING\n", b"K\n", b"PING\n", b"k\n", b"PING\n", b"K\n", b"K\n", b"PING\n", b"Q\n"]:
            time.sleep(0.2)
            program.stdin.write(line)
            program.stdin.flush()
        out = program.communicate(timeout=20)[0]
        assert (out.count(b"+PONG"), out.count(b"KEYUPDATE")) == (4, 4), out[-600:]


def test_every_curve_serves_and_the_clients_first_choice_is_used(house):
    with server(house, certificate="rsa") as one:
        for version in [TLS12, TLS13]:
            for curve in ["secp384r1", "prime256v1"]:
                made = context(certificates(), "rsa", version=version)  # in TLS 1.2, an EC certificate needs its curve offered
                made.set_ecdh_curve(curve)
                with TlsClient(one.tls_port, made) as client:
                    assert client.call("PING") == b"PONG", f"{curve} with {version}"
        for version in ["-tls1_2", "-tls1_3"]:
            said = openssl("s_client", "-connect", f"127.0.0.1:{one.tls_port}", "-cert", PLACE / "client.crt", "-key",
                           PLACE / "client.key", version, "-groups", "X25519:P-384:P-256", text="Q\n")
            assert re.search("Temp Key: X25519", said), said[-900:]


def test_a_client_may_resume_its_session(house):
    for version in [TLS12, TLS13]:
        with server(house) as one:
            made = context(certificates(), version=version)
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


def test_sessions_are_kept_for_their_time_and_as_many_as_configured(house):
    with server(house, "--tls-session-cache-size", "1") as one, one.client() as plain:
        made = context(certificates(), version=TLS12)
        made.options |= ssl.OP_NO_TICKET  # a session in a ticket takes no room in the cache

        def session_of(session=None):
            with TlsClient(one.tls_port, made, session=session) as client:
                assert client.call("PING") == b"PONG"
                return client.socket.session, client.socket.session_reused
        first, second = session_of()[0], session_of()[0]
        assert session_of(second)[1], "the newest is kept"
        assert not session_of(first)[1], "the other had to go"
        plain.must("CONFIG", "SET", "tls-session-cache-timeout", 1, "tls-session-cache-size", 0)
        first, second = session_of()[0], session_of()[0]
        assert session_of(first)[1] and session_of(second)[1], "both are kept"
        time.sleep(2.1)  # OpenSSL counts whole seconds
        assert not session_of(first)[1], "its time is over"


def test_the_server_shows_another_certificate_where_it_is_a_client(house):
    at = certificates()
    openssl("pkcs8", "-topk8", "-v2", "aes256", "-passout", "pass:secret", "-in", at / "client.key", "-out", at / "sealed.key")
    primary = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    primary.load_cert_chain(at / "server.crt", at / "server.key")
    primary.load_verify_locations(at / "ca.crt")
    primary.verify_mode = ssl.CERT_REQUIRED
    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.settimeout(20)
        port = listener.getsockname()[1]
        words = ["--tls-client-cert-file", str(at / "client.crt"), "--tls-client-key-file", str(at / "sealed.key"),
                 "--tls-client-key-file-pass", "secret", "--tls-replication", "yes", "--replicaof", f"127.0.0.1 {port}"]
        with server(house, *words):
            connection, _ = listener.accept()
            with primary.wrap_socket(connection, server_side=True) as link:
                assert link.getpeercert()["subject"][1][0][1] == "alice", "the certificate's name"
                assert b"PING" in link.recv(100), "the link begins"


def test_redis_cli_speaks_tls(house):
    beside = Path(os.environ.get("REDIS7", "/nowhere")).with_name("redis-cli")
    cli = os.environ.get("REDIS_CLI") or (str(beside) if beside.exists() else shutil.which("redis-cli"))
    if cli is None:
        return "there is none"
    with server(house) as one:
        words = [cli, "-p", str(one.tls_port), "--tls", "--cacert", PLACE / "ca.crt", "--cert", PLACE / "client.crt",
                 "--key", PLACE / "client.key"]
        out = subprocess.run([*words, "INFO", "server"], capture_output=True, text=True, timeout=20).stdout
        assert f"name=tls,bind=127.0.0.1,port={one.tls_port}" in out, out


def test_the_small_client_speaks_tls(house):
    at = certificates()
    with server(house) as one, tempfile.TemporaryDirectory(dir=support.scratch_root()) as folder:
        client = Path(folder, "redis-cli")
        client.symlink_to(one.command[0])

        def ask(*words):
            ran = subprocess.run([client, "-p", str(one.tls_port), *words, "ping"], capture_output=True, text=True, timeout=60)
            return ran.returncode, (ran.stdout + ran.stderr).strip()
        shown = ("--cert", at / "client.crt", "--key", at / "client.key")
        assert ask("--tls", "--cacert", at / "ca.crt", *shown) == (0, "PONG")
        assert ask("-u", f"rediss://localhost:{one.tls_port}", "--cacert", at / "ca.crt", *shown) == (0, "PONG")
        assert "invalid peer certificate" in ask("--tls", "--cacert", at / "client.crt", *shown)[1], "a server of another CA"
        assert ask("--tls", "--cacert", at / "ca.crt")[0] == 1, "the server wants a certificate"
        with one.client() as plain:
            plain.must("CONFIG", "SET", "tls-auth-clients", "no")
        assert ask("--tls", "--cacert", at / "ca.crt") == (0, "PONG")


def test_ciphers_that_are_chosen_are_used(house):
    with server(house) as one, one.client() as plain:
        def used(version, ciphers=None):
            with TlsClient(one.tls_port, context(certificates(), version=version, ciphers=ciphers)) as client:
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
        assert "protocol version" in refused(one.tls_port, context(certificates(), version=TLS13)), "no TLS 1.3"


# --- who is let in ----------------------------------------------------------------------------------------------------

def test_certificates_of_clients_are_asked_for_as_configured(house):
    at = certificates()
    with server(house) as one, one.client() as plain:
        assert "certificate required" in refused(one.tls_port, context(at, None)), "none"
        assert "unknown ca" in refused(one.tls_port, context(at, "stranger")), "another authority's"
        for cause in ("peer sent no certificates", "unable to get local issuer certificate"):
            log_says(one, cause)  # one does not hide the other
        with TlsClient(one.tls_port, context(at, "old")) as client:
            assert client.call("PING") == b"PONG", "version 1, as openssl makes it"
        plain.must("CONFIG", "SET", "tls-auth-clients", "optional")
        with TlsClient(one.tls_port, context(at, None)) as client:
            assert client.call("PING") == b"PONG"
        assert "unknown ca" in refused(one.tls_port, context(at, "stranger")), "a bad one is worse than none"
        plain.must("CONFIG", "SET", "tls-auth-clients", "no")
        for certificate in [None, "stranger"]:
            with TlsClient(one.tls_port, context(at, certificate)) as client:
                assert client.call("PING") == b"PONG"


def test_certificates_out_of_their_time_are_refused_and_the_log_says_so(house):
    at = certificates()
    for certificate, said in [("expired", "certificate has expired"), ("early", "certificate is not yet valid")]:
        with server(house) as one:
            began = time.monotonic()
            heard = refused(one.tls_port, context(at, certificate))
            assert "alert" in heard and time.monotonic() - began < 5, f"the client hears why at once: {heard}"
            log_says(one, f"invalid peer certificate: {said}")
        with server(house, certificate=certificate) as one:
            heard = refused(one.tls_port, context(at))
            assert said in heard, f"a server whose certificate is {certificate}: {heard}"
            log_says(one, "received fatal alert")


def test_clients_find_the_name_that_they_ask_for(house):
    made = context(certificates())
    made.check_hostname = True
    with server(house, certificate="named") as one:
        for name, is_right in [("localhost", True), ("example.org", False)]:
            with socket.create_connection(("127.0.0.1", one.tls_port), 10) as raw:
                try:
                    with made.wrap_socket(raw, server_hostname=name) as client:
                        client.sendall(b"PING\r\n")
                        assert (client.recv(100), is_right) == (b"+PONG\r\n", True), name
                except ssl.SSLCertVerificationError as error:
                    assert "Hostname mismatch" in str(error) and not is_right, f"{name}: {error}"
        log_says(one, "received fatal alert")


def test_a_clients_certificate_names_its_user(house):
    at = certificates()
    with server(house, "--user", "alice", "on", "~*", "+@all") as one, one.client() as plain:
        with TlsClient(one.tls_port, context(at)) as client:
            assert client.call("ACL", "WHOAMI") == b"default"
        plain.must("CONFIG", "SET", "tls-auth-clients-user", "CN")
        with TlsClient(one.tls_port, context(at)) as client:
            assert client.call("ACL", "WHOAMI") == b"alice"
            made, session = client.socket.context, client.socket.session
        with TlsClient(one.tls_port, made, session=session) as client:
            assert (client.call("ACL", "WHOAMI"), client.socket.session_reused) == (b"alice", True), "a resumed session"
        with TlsClient(one.tls_port, context(at, "old")) as client:
            assert client.call("ACL", "WHOAMI") == b"default", "there is no such user"
        plain.must("ACL", "SETUSER", "alice", "off")
        with TlsClient(one.tls_port, context(at)) as client:
            assert client.call("ACL", "WHOAMI") == b"default", "it may not log in"
        log = [dict(zip(entry[::2], entry[1::2])) for entry in plain.must("ACL", "LOG")]
        assert [(entry[b"reason"], entry[b"context"], entry[b"object"], entry[b"username"]) for entry in log] == \
            [(b"tls-cert", b"toplevel", b"", name) for name in [b"alice", b"old"]]
        assert b"acl_access_denied_tls_cert:2\r\n" in plain.must("INFO", "stats"), "they are counted"


def test_one_connection_too_many_is_closed(house):
    with server(house, "--maxclients", "2") as one, one.client() as plain:
        made = context(certificates())
        wait_until(lambda: b"connected_clients:1" in plain.call("INFO", "clients"), 10, "the end of those before")
        with TlsClient(one.tls_port, made) as client:
            assert client.call("PING") == b"PONG"
            refused(one.tls_port, made)
        wait_until(lambda: b"connected_clients:1" in plain.call("INFO", "clients"), 10, "its place")
        with TlsClient(one.tls_port, made) as client:
            assert client.call("PING") == b"PONG"


# --- the wrong language -----------------------------------------------------------------------------------------------

def test_the_log_names_who_speaks_the_wrong_language_and_they_hear_of_it_at_once(house):
    with server(house) as one:
        began = time.monotonic()
        with support.Client(("127.0.0.1", one.tls_port)) as client:
            assert b"TLS" in client.call("PING"), "a plain client is told"
        log_says(one, "does not speak TLS but begins with '*1\\r\\n$4\\r\\nPING")
        refused(one.port, context(certificates()))
        log_says(one, "speaks TLS to a port for plain text")
        assert time.monotonic() - began < 5, "at once"


def first_words(made):
    """What a client says first."""
    outgoing = ssl.MemoryBIO()
    try:
        made.wrap_bio(ssl.MemoryBIO(), outgoing).do_handshake()
    except ssl.SSLWantReadError:
        pass
    return outgoing.read()


def send_slowly(connection, data):
    """A byte a second, as long as the other side wants them."""
    try:
        for byte in data:
            connection.sendall(bytes([byte]))
            time.sleep(1)
    except OSError:
        pass


def test_half_a_handshake_holds_up_nobody(house):
    with server(house) as one:
        made, idle = context(certificates()), []
        hello = first_words(made)
        later = socket.create_connection(("127.0.0.1", one.tls_port), 40)
        slow = socket.create_connection(("127.0.0.1", one.tls_port), 40)
        threading.Thread(target=send_slowly, args=(slow, hello), daemon=True).start()
        for n in range(300):
            idle.append(socket.create_connection(("127.0.0.1", one.tls_port), 40))
            idle[-1].sendall(hello[:n])
        began = time.monotonic()
        for _ in range(5):
            with TlsClient(one.tls_port, made) as client:
                assert client.call("PING") == b"PONG"
        assert time.monotonic() - began < 10, "others are served meanwhile"
        assert idle[200].recv(10) == b"", "those that say no more are let go"
        assert slow.recv(10) == b"", "and those that say a byte a second"
        with made.wrap_socket(later) as begun:
            begun.sendall(b"PING\r\n")
            assert begun.recv(10) == b"+PONG\r\n", "a client may begin when it has something to say, as some pools do"
        [one.close() for one in idle]


def test_damaged_records_and_other_surprises_end_the_connection(house):
    with server(house) as one:
        for version, junk in [(TLS13, b"\x17\x03\x03\x00\x20" + b"x" * 32), (TLS13, b"\x16\x03\x03\x00\x05hello"),
                              (TLS12, b"\x17\x03\x03\x00\x20" + b"x" * 32), (TLS13, b"\x17\x03\x03\xff\xff"),
                              (TLS12, b"*1\r\n$4\r\nPING\r\n")]:
            with TlsClient(one.tls_port, context(certificates(), version=version)) as client:
                assert client.call("PING") == b"PONG"
                under = socket.socket(fileno=os.dup(client.socket.fileno()))
                under.settimeout(10)
                under.sendall(junk)
                got = under.recv(100)
                assert got[:1] in (b"\x15", b"\x17", b""), f"an alert, not {got}"
                while got:
                    got = under.recv(100)
                under.close()
        with TlsClient(one.tls_port, context(certificates())) as client:
            assert client.call("PING") == b"PONG"


def test_another_handshake_on_the_same_connection_is_refused(house):
    with server(house) as one:
        words = ["timeout", "30", "openssl", "s_client", "-connect", f"127.0.0.1:{one.tls_port}", "-CAfile", PLACE / "ca.crt",
                 "-cert", PLACE / "client.crt", "-key", PLACE / "client.key", "-tls1_2"]
        program = subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
        program.stdin.write(b"PING\n")
        program.stdin.flush()
        said = b""
        while b"+PONG" not in said:
            line = program.stdout.readline()
            assert line, f"no answer: {said[-300:]}"
            said += line
        program.stdin.write(b"R\n")  # s_client's word for it; it ends when it is refused
        program.stdin.flush()
        out = program.stdout.read()
        program.communicate()
        assert b"RENEGOTIATING" in out and b"no renegotiation" in out, out[-300:]
        with TlsClient(one.tls_port, context(certificates())) as client:
            assert client.call("PING") == b"PONG"


def test_a_client_that_ends_its_side_gets_its_answers_first(house):
    with server(house) as one:
        with TlsClient(one.tls_port, context(certificates())) as client:
            client.call("SET", "large", "x" * 3_000_000)
            client.send("GET", "large")
            assert len(client.read()[0].value()) == 3_000_000
            client.send("QUIT")
            assert client.read()[0].value() == b"OK"
            assert client.socket.recv(10) == b"", "and the end is a clean one"


def test_requests_that_arrive_with_the_handshake_and_close_notify_are_answered(house):
    with server(house) as one, socket.create_connection(("127.0.0.1", one.tls_port), 30) as raw:
        incoming, outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        tls = context(certificates(), version=TLS13).wrap_bio(incoming, outgoing)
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

def fails(house, *words):
    """What the log of a server says that does not start."""
    at = certificates()
    one = house.server(*words)
    del at
    try:
        one.start()
    except RuntimeError as error:
        return str(error)
    one.stop()
    raise AssertionError(f"it starts with {words}")


def test_files_that_cannot_be_used_are_named(house):
    at, port = certificates(), str(free_port())
    (at / "junk.crt").write_text("nothing")
    (at / "junk.key").write_text("nothing")
    good = arguments(at)
    for words, expected in [
            (["--tls-port", port], "No tls-cert-file configured!"),
            (["--tls-port", port, *good[:2]], "No tls-key-file configured!"),
            (["--tls-port", port, *good[:4]], "Either tls-ca-cert-file or tls-ca-cert-dir must be specified"),
            (["--tls-port", port, *arguments(at, "junk")], "Failed to load certificate"),
            (["--tls-port", port, *arguments(at, "missing")], "No such file or directory"),
            (["--tls-port", port, *good[:2], "--tls-key-file", str(at / "rsa.key"), *good[4:]], "key values mismatch"),
            (["--tls-port", port, *good[:4], "--tls-ca-cert-file", str(at / "junk.crt")], "Failed to configure CA"),
            (["--tls-port", port, *good, "--tls-ciphers", "RC4-MD5"], "no cipher match"),
            (["--tls-port", port, *good, "--tls-protocols", "TLSv1.1"], "tls-protocols"),
    ]:
        said = fails(house, *words)
        assert expected in said and "Failed to configure TLS" in said, f"{expected}: {said}"


def test_keys_are_read_in_every_form_that_openssl_writes(house):
    at, port = certificates(), free_port()
    for source in ["server", "rsa"]:
        tool = "rsa" if source == "rsa" else "ec"
        forms = {
            "traditional": [tool, "-in", at / f"{source}.key"] + (["-traditional"] if tool == "rsa" else []),
            "pkcs8": ["pkcs8", "-topk8", "-nocrypt", "-in", at / f"{source}.key"],
            "pbes2": ["pkcs8", "-topk8", "-v2", "aes256", "-passout", "pass:secret", "-in", at / f"{source}.key"],
            "des3": ["pkcs8", "-topk8", "-v2", "des3", "-passout", "pass:secret", "-in", at / f"{source}.key"],
            "old": [tool, "-aes128", "-passout", "pass:secret", "-in", at / f"{source}.key"]
            + (["-traditional"] if tool == "rsa" else []),
        }
        for name, words in forms.items():
            openssl(*words, "-out", at / f"{name}.key")
            words = ["--tls-port", str(port), "--tls-cert-file", str(at / f"{source}.crt"), "--tls-key-file",
                     str(at / f"{name}.key"), "--tls-ca-cert-file", str(at / "ca.crt")]
            with house.server(*words, "--tls-key-file-pass", "secret"):
                with TlsClient(port, context(at)) as client:
                    assert client.call("PING") == b"PONG", f"{source} as {name}"
        assert "bad decrypt" in fails(house, *words, "--tls-key-file-pass", "wrong"), "another password"
        assert "no password is configured" in fails(house, *words), "none"


def test_new_certificates_come_by_config_set_and_bad_ones_change_nothing(house):
    at = certificates()
    with server(house) as one, one.client() as plain:
        with TlsClient(one.tls_port, context(at)) as stays:
            def shown():
                with TlsClient(one.tls_port, context(at)) as client:
                    return client.socket.getpeercert()["subject"][1][0][1]

            assert shown() == "server"
            answer = plain.call("CONFIG", "SET", "tls-cert-file", str(at / "rsa.crt"))
            assert answer == ErrorReply(b"ERR CONFIG SET failed (possibly related to argument 'tls-cert-file') - Unable to "
                                     b"update TLS configuration. Check server logs.")
            log_says(one, "key values mismatch")
            assert shown() == "server"
            plain.must("CONFIG", "SET", "tls-cert-file", str(at / "rsa.crt"), "tls-key-file", str(at / "rsa.key"))
            assert shown() == "rsa"
            assert stays.call("PING") == b"PONG", "connections stay"


def test_files_that_are_renewed_are_read_again(house):
    at = certificates()
    for end in ["crt", "key"]:
        shutil.copy(at / f"server.{end}", at / f"renewed.{end}")
    with server(house, certificate="renewed") as one, one.client() as plain:
        def shown():
            with TlsClient(one.tls_port, context(at)) as client:
                return client.socket.getpeercert()["subject"][1][0][1]

        assert shown() == "server"
        (at / "new.crt").write_bytes((at / "rsa.crt").read_bytes())
        os.replace(at / "new.crt", at / "renewed.crt")
        log_says(one, "the old ones stay in force")
        assert shown() == "server"
        (at / "new.key").write_bytes((at / "rsa.key").read_bytes())
        os.replace(at / "new.key", at / "renewed.key")
        wait_until(lambda: shown() == "rsa", 10, "the new certificate")
        del plain


def test_a_failed_reload_is_retried_after_chmod(house):
    at = certificates()
    for end in ["crt", "key"]:
        shutil.copy(at / f"server.{end}", at / f"mode.{end}")
    with server(house, certificate="mode") as one:
        os.replace(shutil.copy(at / "rsa.key", at / "next.key"), at / "mode.key")
        log_says(one, "key values mismatch")
        (at / "mode.key").chmod(0o640)
        wait_until(lambda: one.log_tail(200).count("key values mismatch") >= 2, 20, "another attempt")


def test_pem_files_may_be_combined_indented_and_have_any_name(house):
    at = certificates()
    key = openssl("ec", "-aes128", "-passout", "pass:secret", "-in", at / "server.key")
    text = key + (at / "server.crt").read_text() + (at / "ca.crt").read_text()
    path = at / os.fsdecode(b"all-\xff.pem")
    with server(house, "--tls-key-file-pass", "secret") as one, one.client() as plain:
        for form in ["\ufeff" + text, text.replace("\n", " \r\n  "), text.replace("\n", "\n\n"), text.rstrip()]:
            path.write_text(form, encoding="utf-8")
            plain.must("CONFIG", "SET", "tls-cert-file", bytes(path), "tls-key-file", bytes(path), "tls-ca-cert-file", bytes(path))
            with TlsClient(one.tls_port, context(at)) as client:
                assert client.call("PING") == b"PONG"
        for directive in ["tls-ciphers", "tls-ciphersuites", "tls-key-file-pass", "tls-cert-file", "tls-ca-cert-dir"]:
            assert isinstance(plain.call("CONFIG", "SET", directive, "a\0b"), ErrorReply), directive


def test_a_hashed_directory_adds_trusted_cas(house):
    at = certificates()
    (at / "hashed").mkdir()
    shutil.copy(at / "other.crt", at / "hashed")
    openssl("rehash", at / "hashed")
    with server(house, "--tls-ca-cert-dir", str(at / "hashed")) as one:
        for certificate in ["client", "stranger"]:
            with TlsClient(one.tls_port, context(at, certificate)) as client:
                assert client.call("PING") == b"PONG", certificate


def test_ports_are_opened_and_closed_while_it_runs(house):
    at = certificates()
    with server(house) as one, TlsClient(one.tls_port, context(at)) as stays:
        other = free_port()
        stays.must("CONFIG", "SET", "tls-port", other)
        with TlsClient(other, context(at)) as client:
            assert client.call("CONFIG", "GET", "tls-port") == [b"tls-port", str(other).encode()]
        stays.must("CONFIG", "SET", "port", "0")
        assert stays.call("PING") == b"PONG"
        for port in [one.port, one.tls_port]:
            try:
                support.Client(("127.0.0.1", port)).close()
                raise AssertionError(f"port {port} is still open")
            except ConnectionRefusedError:
                pass
        assert f"tcp_port:{other}".encode() in stays.call("INFO", "server"), "INFO names the port that is there"


def test_info_and_the_log_say_until_when_certificates_hold(house):
    at = certificates()
    Authority(at, "short").sign("brief", days=3)
    with house.server(*arguments(at, "brief", "short", port=free_port())) as one, one.client() as plain:
        log_says(one, "(serial 03ED) expires in ")
        info = plain.must("INFO", "tls").decode()
        left = int(re.search(r"tls_server_cert_expires_in_seconds:(\d+)", info)[1])
        assert 2 * 86400 < left <= 3 * 86400, info
        assert "tls_server_cert_serial:03ED" in info and "tls_ca_cert_expires_in_seconds:" in info, info


# --- many -------------------------------------------------------------------------------------------------------------

def test_a_storm_of_handshakes_holds_up_no_request(house):
    with server(house, certificate="rsa") as one, one.client() as plain:
        made, served, slowest = context(certificates()), [], 0.0

        def connect(count):
            for _ in range(count):
                with TlsClient(one.tls_port, made, timeout=60) as client:
                    served.append(client.call("PING"))

        threads = [threading.Thread(target=connect, args=(25,)) for _ in range(20)]
        [thread.start() for thread in threads]
        while any(thread.is_alive() for thread in threads):
            began = time.monotonic()
            plain.must("PING")
            slowest = max(slowest, time.monotonic() - began)
            time.sleep(0.005)
        assert served == [b"PONG"] * 500
        assert slowest < 2, f"a PING took {slowest:.2f} s"


def test_two_thousand_handshakes_at_once_hold_up_no_request(house):
    count, answers = 2000, []
    with server(house) as one, one.client() as plain, TlsClient(one.tls_port, context(certificates())) as secured:
        hello = first_words(context(certificates()))

        def begin():
            """Each gets the server's half of a handshake, which is the dear one, and the client has nothing to compute."""
            support.raise_file_limit()
            clients = []
            for _ in range(count):
                clients.append(socket.create_connection(("127.0.0.1", one.tls_port), 60))
                clients[-1].sendall(hello)
            for client in clients:
                try:
                    answers.append(client.recv(1))
                except ConnectionError:
                    answers.append(b"")
            [client.close() for client in clients]

        thread, slowest = threading.Thread(target=begin), 0.0
        thread.start()
        while thread.is_alive():
            for client in [plain, secured]:
                began = time.monotonic()
                assert client.call("PING") == b"PONG"
                slowest = max(slowest, time.monotonic() - began)
            time.sleep(0.005)
        assert len(answers) == count and answers.count(b"\x16") > count // 2, f"{len(answers)} have heard something"
        assert slowest < 2, f"a PING took {slowest:.2f} s"
        print(f"      the slowest PING took {slowest * 1000:.0f} ms", flush=True)


def check_idle_memory(house, version, least, most):
    with server(house) as one, one.client() as plain:
        def used():
            time.sleep(0.3)  # cores tell of their memory in turns
            return int(re.search(rb"used_memory:(\d+)", plain.must("INFO", "memory"))[1])

        made, before = context(certificates(), version=version), used()
        clients = [TlsClient(one.tls_port, made) for _ in range(200)]
        for client in clients:
            assert client.call("ECHO", "x" * 10_000) == b"x" * 10_000
        each = (used() - before) / len(clients)
        assert least * 1024 < each < most * 1024, f"{each:.0f} bytes"
        sizes = re.findall(rb"tot-mem=(\d+)", plain.must("CLIENT", "LIST"))
        assert all(int(size) < most * 1024 for size in sizes), sizes
        print(f"      {each:.0f} bytes for each", flush=True)
        [client.close() for client in clients]
        wait_until(lambda: used() - before < 8 * 1024 * len(clients), 20, "the memory to be released")


def test_an_idle_connection_takes_little_memory(house):
    check_idle_memory(house, TLS13, 1, 12)
    check_idle_memory(house, TLS12, 16, 36)  # OpenSSL's state is counted too


def test_a_client_that_asks_for_small_records_gets_them(house):
    at = certificates()
    with server(house) as one:
        said = openssl("s_client", "-quiet", "-connect", f"127.0.0.1:{one.tls_port}", "-CAfile", at / "ca.crt", "-cert", at / "client.crt",
                       "-key", at / "client.key", "-maxfraglen", "512", text=f"ECHO {'x' * 5000}\r\nQUIT\r\n")
        assert "x" * 5000 in said, said[-300:]


if __name__ == "__main__":
    runtime.TESTS[:] = TESTS
    sys.exit(main())
