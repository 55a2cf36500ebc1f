"""Certificates made by the openssl program, and servers and clients that speak TLS."""

import contextlib
import socket
import ssl
import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from support import WAIT_SECONDS_MIN, Client, free_port, raise_file_limit, slotwise


def openssl(*words, text=None):
    """Runs the openssl program; raises with what it said when it fails."""
    done = subprocess.run(["openssl", *map(str, words)], input=text, capture_output=True, text=True, timeout=300)
    if done.returncode != 0:
        raise RuntimeError(f"openssl {' '.join(map(str, words))}: {done.stderr}")
    return done.stdout


class Authority:
    """A certificate authority in a directory, with what it has signed beside it."""

    def __init__(self, directory, name="ca"):
        self.directory = Path(directory)
        self.name = name
        key, self.certificate = self.directory / f"{name}.key", self.directory / f"{name}.crt"
        openssl("ecparam", "-genkey", "-name", "prime256v1", "-noout", "-out", key)
        openssl("req", "-x509", "-new", "-sha256", "-key", key, "-days", 3650, "-subj", f"/O=Tests/CN={name}",
                "-out", self.certificate)

    def sign(self, name, common_name=None, kind="ec", days=365, extensions="basicConstraints=CA:FALSE", between=None):
        """A certificate and its key, by their paths. Without `extensions` it is of version 1; `between` are two days such as
        20200131."""
        key, request, out = (self.directory / f"{name}.{end}" for end in ("key", "csr", "crt"))
        if kind == "rsa":
            openssl("genrsa", "-out", key, 2048)
        else:
            openssl("ecparam", "-genkey", "-name", "prime256v1", "-noout", "-out", key)
        openssl("req", "-new", "-sha256", "-key", key, "-subj", f"/O=Tests/CN={common_name or name}", "-out", request)
        if between:
            settings = self.directory / "ca.cnf"
            settings.write_text(f"[ca]\ndefault_ca=x\n[x]\ndatabase={self.directory}/index\nnew_certs_dir={self.directory}\n"
                                "rand_serial=yes\nunique_subject=no\npolicy=any\n[any]\nO=optional\nCN=supplied\n")
            (self.directory / "index").touch()
            openssl("ca", "-batch", "-notext", "-config", settings, "-md", "sha256", "-in", request, "-out", out,
                    "-cert", self.certificate, "-keyfile", self.directory / f"{self.name}.key",
                    "-startdate", f"{between[0]}000000Z", "-enddate", f"{between[1]}000000Z")
            return out, key
        words = ["x509", "-req", "-sha256", "-in", request, "-CA", self.certificate, "-out", out, "-days", days,
                 "-CAkey", self.directory / f"{self.name}.key", "-set_serial", str(1000 + len(name))]
        if extensions:
            file = self.directory / f"{name}.ext"
            file.write_text(extensions + "\n")
            words += ["-extfile", file]
        openssl(*words)
        return out, key


def issue_certificates(directory):
    """Good and bad certificates of the CA "ca", and "stranger" of the CA "other"."""
    authority = Authority(directory)
    authority.sign("server")
    authority.sign("rsa", kind="rsa")
    authority.sign("client", common_name="alice")
    authority.sign("old", extensions=None)
    authority.sign("named", extensions="subjectAltName=DNS:localhost")
    authority.sign("expired", between=("20200101", "20210101"))
    authority.sign("early", between=("20400101", "20410101"))
    Authority(directory, "other").sign("stranger")
    return directory


def arguments(directory, certificate="server", authority="ca", port=None):
    """What a server needs to speak TLS with these."""
    at = Path(directory)
    port = ["--tls-port", str(port)] if port else []
    return [*port, "--tls-cert-file", str(at / f"{certificate}.crt"), "--tls-key-file", str(at / f"{certificate}.key"),
            "--tls-ca-cert-file", str(at / f"{authority}.crt")]


def with_tls_port(create, directory, *extra, certificate="server"):
    """A server from `create(*arguments)`, not yet started, that speaks TLS on `tls_port` and plain text on `port`."""
    port = free_port()
    made = create(*arguments(directory, certificate, port=port), *extra)
    made.tls_port = port
    return made


def local(shards, path, directory):
    """A server that speaks TLS with a certificate for 127.0.0.1, not yet started, and its port; `client` is the client's."""
    authority, port = Authority(directory), free_port()
    authority.sign("server", extensions="subjectAltName=IP:127.0.0.1")
    authority.sign("client")
    return slotwise(path, shards=shards, extra=arguments(directory, port=port)), port


def context(directory, certificate="client", authority="ca", version=None, ciphers=None):
    """A client's side: what it trusts, and what it shows."""
    at = Path(directory)
    made = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    made.check_hostname = False
    made.load_verify_locations(at / f"{authority}.crt")
    if certificate:
        made.load_cert_chain(at / f"{certificate}.crt", at / f"{certificate}.key")
    if version:
        made.minimum_version = made.maximum_version = version
    if ciphers:
        made.set_ciphers(ciphers)
    return made


class Everywhere:
    """Certificates that all servers and clients of a program use."""

    def __init__(self, directory):
        authority = Authority(directory)
        authority.sign("server")
        self.arguments = [*arguments(directory), "--tls-replication", "yes", "--tls-cluster", "yes"]
        files = {"--cacert": "ca.crt", "--cert": "server.crt", "--key": "server.key"}
        self.tool = ["--tls", *(word for name, file in files.items() for word in (name, str(Path(directory) / file)))]
        self.client = context(directory, "server")
        self.server = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        self.server.load_cert_chain(Path(directory) / "server.crt", Path(directory) / "server.key")


class TlsClient(Client):
    """A client as support.py has it, over TLS."""

    def __init__(self, port, made, timeout=WAIT_SECONDS_MIN, session=None):
        super().__init__(("127.0.0.1", port), timeout=timeout)
        try:
            self.socket = made.wrap_socket(self.socket, session=session)
        except OSError:
            self.socket.close()
            raise


def refused(port, made):
    """Why a handshake, or the first request after it, fails. A timeout is not a refusal."""
    try:
        with TlsClient(port, made) as client:
            raise AssertionError(f"it was served: {client.call('PING')}")
    except (ssl.SSLError, ConnectionError) as error:
        return str(error)


def client_hello(made):
    """What a client says first."""
    outgoing = ssl.MemoryBIO()
    with contextlib.suppress(ssl.SSLWantReadError):
        made.wrap_bio(ssl.MemoryBIO(), outgoing).do_handshake()
    return outgoing.read()


@contextlib.contextmanager
def connections_that_sent(port, messages):
    """One open TCP connection for each message."""
    raise_file_limit()
    with contextlib.ExitStack() as stack:
        connections = []
        for message in messages:
            connections.append(stack.enter_context(socket.create_connection(("127.0.0.1", port), 2 * WAIT_SECONDS_MIN)))
            connections[-1].sendall(message)
        yield connections


def handshake_storm(port, made, count):
    """The replies to PING on `count` new connections, 20 at a time."""
    def ping(_):
        with TlsClient(port, made) as client:
            return client.call("PING")
    with ThreadPoolExecutor(20) as pool:
        return list(pool.map(ping, range(count)))


def hello_flood(port, made, count):
    """The first byte of the replies to `count` ClientHellos at once. The server does its expensive half, and the client computes nothing."""
    def first_byte(connection):
        try:
            return connection.recv(1)
        except ConnectionError:
            return b""
    with connections_that_sent(port, [client_hello(made)] * count) as connections:
        return [first_byte(one) for one in connections]
