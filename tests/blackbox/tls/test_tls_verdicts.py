"""Slotwise accepts and rejects the same certificates and cipher lists as redis-server, as a server and as a replica.

The reference is Redis 8. Each property below is tried on its own in a chain of root, intermediate and leaf, and then in seeded
combinations.
"""

import functools
import itertools
import random
import socket
import ssl
import tempfile
from pathlib import Path
from typing import NamedTuple

import programs
import pytest
import support
from tls_helpers import require_tls
from tls_kit import TlsClient, openssl

DIRECTORY = None  # of the generated keys and certificates, which all tests of a process share
SERIALS = itertools.count(1)
TLS12, TLS13 = ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3
CA, LEAF = "basicConstraints=critical,CA:TRUE", "basicConstraints=CA:FALSE subjectAltName=DNS:db.good.test"


@pytest.fixture(scope="session", autouse=True)
def generated_files(tmp_path_factory):
    global DIRECTORY
    programs.require("openssl")
    DIRECTORY = tmp_path_factory.mktemp("chains")


class Profile(NamedTuple):
    """How a certificate is issued."""
    extensions: str
    key: str = "P-256"
    days: int = 90
    options: str = ""


class Case(NamedTuple):
    """A peer's chain. `trusted` (the CA file) and `sent` (after the leaf) are made of the letters r, i and l."""
    root: Profile = Profile(CA)
    intermediate: Profile = Profile(CA)
    leaf: Profile = Profile(LEAF)
    trusted: str = "r"
    sent: str = "i"

    def __repr__(self):
        return repr({name: value for name, value in self._asdict().items() if value != self._field_defaults[name]})


ISSUERS = [
    Profile(CA, days=-1), Profile(CA, key="P-521"), Profile(CA + ",pathlen:0"), Profile(""), Profile(LEAF),
    Profile("keyUsage=digitalSignature"), Profile(CA, options="-sha1"),
    *(Profile(f"{CA} {more}") for more in [
        "keyUsage=cRLSign", "extendedKeyUsage=serverAuth", "extendedKeyUsage=clientAuth",
        "nameConstraints=critical,permitted;DNS:good.test", "nameConstraints=critical,excluded;DNS:good.test"]),
]
LEAVES = [
    Profile(LEAF, days=-1), Profile(""), Profile(CA + " subjectAltName=DNS:db.bad.test"),
    *(Profile(LEAF, key=key) for key in ["P-384", "P-521", "RSA", "ED25519", "ED448"]),
    *(Profile(LEAF, options=options) for options in ["-sha512", "-sha1", "-badsig"]),
    *(Profile(f"{LEAF} {more}") for more in [
        "extendedKeyUsage=serverAuth", "extendedKeyUsage=clientAuth", "extendedKeyUsage=anyExtendedKeyUsage", "nsCertType=server",
        "nsCertType=client", "keyUsage=critical,keyEncipherment", "certificatePolicies=critical,1.3.6.1.4.1.32473.1",
        "1.3.6.1.4.1.32473.2=critical,ASN1:NULL"]),
]
PLACEMENTS = [("r", "i"), ("ri", ""), ("r", "ri"), ("r", ""), ("i", ""), ("i", "ir"), ("l", "i"), ("", "ir")]


@pytest.fixture
def attempts(seed, size):
    """Pairs of a case and a TLS version. The cases alternate between the versions; with --soak each gets both."""
    cases = [*single_properties(), *combinations(seed, size(6, 300))]
    return [(case, [TLS12, TLS13][(seed + number + turn) % 2]) for number, case in enumerate(cases) for turn in range(size(1, 2))]


def single_properties():
    yield from (Case(trusted=trusted, sent=sent) for trusted, sent in PLACEMENTS)
    yield from (Case(leaf=leaf) for leaf in LEAVES)
    for issuer in ISSUERS:
        yield from [Case(root=issuer), Case(intermediate=issuer), Case(intermediate=issuer, trusted="ri", sent="")]
    yield Case(intermediate=Profile(CA, key="RSA"), leaf=Profile(LEAF, options="-sigopt rsa_padding_mode:pss"))


def combinations(seed, count):
    choose = random.Random(seed).choice
    issuers = ISSUERS + [Profile(CA)] * len(ISSUERS)
    for _ in range(count):
        yield Case(choose(issuers), choose(issuers), choose(LEAVES), *choose(PLACEMENTS[:3]))


@functools.cache
def key_file(name, kind):
    path = DIRECTORY / f"{next(SERIALS)}.key"
    algorithm = ["EC", "-pkeyopt", f"ec_paramgen_curve:{kind}"] if kind.startswith("P-") else [kind]
    openssl("genpkey", "-algorithm", *algorithm, "-out", path)
    return path


def file_with(text):
    path = DIRECTORY / f"{next(SERIALS)}.pem"
    path.write_text(text, encoding="utf-8")
    return path


@functools.cache
def public_key_file(key):
    return file_with(openssl("pkey", "-in", key, "-pubout"))


@functools.cache
def issue(name, profile, issuer=None, issuer_key="P-256"):
    """A certificate as PEM. It depends only on its issuer's name and key, so chains share it."""
    key = key_file(name, profile.key)
    signer = ["-key", key]
    if issuer:
        signer = ["-force_pubkey", public_key_file(key), "-CAkey", key_file(issuer, issuer_key),
                  "-CA", file_with(issue(issuer, Profile(CA, issuer_key)))]
    extensions = ["-extfile", file_with(profile.extensions.replace(" ", "\n"))] if profile.extensions else []
    return openssl("x509", "-new", "-subj", f"/CN={name}", "-set_serial", next(SERIALS), "-days", profile.days, *signer, *extensions,
                   *profile.options.split())


def chain(case, letters):
    issued = {"r": issue("root", case.root), "i": issue("intermediate", case.intermediate, "root", case.root.key),
              "l": issue("leaf", case.leaf, "intermediate", case.intermediate.key)}
    return "".join(issued[letter] for letter in letters)


def peer_context(case, protocol, version):
    """A peer that presents the chain, however weak, and verifies nothing."""
    context = ssl.SSLContext(protocol)
    context.check_hostname, context.verify_mode, context.maximum_version = False, ssl.CERT_NONE, version
    context.set_ciphers("ALL:@SECLEVEL=0")
    context.load_cert_chain(file_with(chain(case, "l" + case.sent)), key_file("leaf", case.leaf.key))
    return context


class Subject:
    """A running server whose verdicts are collected."""

    def __init__(self, create):
        self.port = support.free_port()
        self.own = issue("own", Profile(LEAF, "RSA"))
        certificate = str(file_with(self.own))
        server = create(
            "--tls-port", str(self.port), "--tls-replication", "yes", "--tls-cert-file", certificate,
            "--tls-key-file", str(key_file("own", "RSA")), "--tls-ca-cert-file", certificate).start()
        self.admin = server.client()

    def trust(self, pem):
        self.admin.must("CONFIG", "SET", "tls-ca-cert-file", str(file_with(pem + self.own)))

    def cipher_for(self, context):
        """The cipher with which a client is served, or None if it is rejected."""
        try:
            with TlsClient(self.port, context) as client:
                assert client.call("PING") == b"PONG"
                return client.socket.cipher()[0]
        except (ssl.SSLError, ConnectionError):
            return None

    def accepts_client(self, case, version=TLS13):
        return self.cipher_for(peer_context(case, ssl.PROTOCOL_TLS_CLIENT, version)) is not None

    def accepts_primary(self, case, version):
        context = peer_context(case, ssl.PROTOCOL_TLS_SERVER, version)
        with socket.create_server(("127.0.0.1", 0)) as listener:
            listener.settimeout(support.WAIT_SECONDS_MIN)
            self.admin.must("REPLICAOF", *listener.getsockname())
            connection = listener.accept()[0]
            connection.settimeout(support.WAIT_SECONDS_MIN)
            try:
                with context.wrap_socket(connection, server_side=True) as link:
                    return b"PING" in link.recv(100)
            except (ssl.SSLError, ConnectionError):
                return False
            finally:
                self.admin.must("REPLICAOF", "NO", "ONE")


def compare(servers, inputs, verdict):
    """Fails unless both servers give the same verdict on every input, and the inputs have both outcomes."""
    require_tls("r8")
    ours, theirs = Subject(servers.slotwise), Subject(servers.redis8)
    results = [(one, verdict(ours, one), verdict(theirs, one)) for one in inputs]
    different = [f"{one}: {found}, Redis {expected}" for one, found, expected in results if found != expected]
    assert not different, "\n".join([f"{len(different)} of {len(results)} verdicts differ", *different])
    accepted = sum(bool(found) for _, found, _ in results)
    assert len(results) / 5 < accepted < len(results), f"{accepted} of {len(results)} are accepted"


def compare_chains(servers, attempts, accepts):
    def verdict(subject, attempt):
        case, version = attempt
        subject.trust(chain(case, case.trusted))
        return accepts(subject, case, version)
    compare(servers, attempts, verdict)


@pytest.mark.timeout(1800)  # over 700 attempts with --soak
def test_client_certificates_get_the_same_verdicts(servers, attempts):
    compare_chains(servers, attempts, Subject.accepts_client)


@pytest.mark.timeout(1800)  # over 700 attempts with --soak
def test_certificates_of_a_primary_get_the_same_verdicts(servers, attempts):
    compare_chains(servers, attempts, Subject.accepts_primary)


def test_ca_files_are_read_alike(servers):
    root = chain(Case(), "r")
    forms = {"BOM": "\ufeff" + root, "CRLF": root.replace("\n", "\r\n"), "twice": root * 2,
             "commented out": "".join(f"#{line}\n" for line in root.splitlines()),
             "after a key": key_file("root", "P-256").read_text() + root}
    for options in ["-text", "-trustout", "-addtrust clientAuth", "-addtrust serverAuth", "-addreject clientAuth"]:
        forms[options] = openssl("x509", *options.split(), text=root)
    forms["trusted intermediate"] = openssl("x509", "-addtrust", "clientAuth", text=chain(Case(), "i"))

    def verdict(subject, name):
        subject.trust(forms[name])
        return subject.accepts_client(Case())
    compare(servers, forms, verdict)


def test_ca_directories_are_read_alike(servers):
    root, empty = chain(Case(), "r"), tempfile.mkdtemp(dir=DIRECTORY)
    hashed, misnamed = (Path(tempfile.mkdtemp(dir=DIRECTORY)) for _ in range(2))
    (hashed / f"{openssl('x509', '-noout', '-subject_hash', text=root).strip()}.0").write_text(root)
    (misnamed / "00000000.0").write_text(root)

    def verdict(subject, directories):
        subject.admin.must("CONFIG", "SET", "tls-ca-cert-dir", directories)
        return subject.accepts_client(Case())
    compare(servers, [str(hashed), str(misnamed), f"{empty}:{hashed}", f"{empty}/missing"], verdict)


def test_many_cas_with_long_names_are_served_alike(servers):
    common = ["-key", key_file("others", "P-256"), "-extfile", file_with(CA)]
    others = "".join(openssl("x509", "-new", "-subj", f"/CN={number}" + f"/OU={'x' * 60}" * 40, *common) for number in range(30))

    def verdict(subject, trusted):
        subject.trust(others + chain(Case(), trusted))
        return subject.accepts_client(Case())
    compare(servers, ["r", ""], verdict)


def test_a_weak_own_certificate_is_served_at_security_level_zero(servers):
    subject = Subject(servers.slotwise)
    subject.trust(chain(Case(), "r"))
    weak = chain(Case(leaf=Profile(LEAF, options="-sha1")), "li")
    subject.admin.must("CONFIG", "SET", "tls-cert-file", str(file_with(weak)), "tls-key-file", str(key_file("leaf", "P-256")),
                       "tls-ciphers", "DEFAULT@SECLEVEL=0")
    assert subject.accepts_client(Case()), "the client is served"


def test_the_chain_is_completed_from_the_ca_file_alike(servers):
    def verdict(subject, files):
        own, trusted = (str(file_with(chain(Case(), letters))) for letters in files)
        subject.admin.must("CONFIG", "SET", "tls-cert-file", own, "tls-key-file", str(key_file("leaf", "P-256")),
                           "tls-ca-cert-file", trusted)
        context = peer_context(Case(), ssl.PROTOCOL_TLS_CLIENT, TLS13)
        context.verify_mode = ssl.CERT_REQUIRED
        context.load_verify_locations(cadata=chain(Case(), "r"))
        return subject.cipher_for(context)
    compare(servers, [("l", "ri"), ("li", "r"), ("lir", "r"), ("l", "r")], verdict)


def test_cipher_lists_select_the_same_ciphers(servers):
    ciphers = ["DEFAULT@SECLEVEL=2", "ECDH+AES128:!SHA256:!SHA1", "EECDH+AESGCM:EDH+AESGCM", "AES128-SHA256", "unknown:CHACHA20",
               "HIGH:MEDIUM:!aNULL:@STRENGTH", "kRSA,-AES256", "aECDSA", "unknown", "!ALL"]
    suites = ["TLS_AES_128_CCM_SHA256:TLS_AES_128_GCM_SHA256", "unknown:TLS_CHACHA20_POLY1305_SHA256", "unknown"]

    def verdict(subject, attempt):
        directive, value, version = attempt
        subject.trust(chain(Case(), "r"))
        is_valid = subject.admin.call("CONFIG", "SET", directive, value) == b"OK"
        return is_valid and subject.cipher_for(peer_context(Case(), ssl.PROTOCOL_TLS_CLIENT, version))
    compare(servers, [("tls-ciphers", one, TLS12) for one in ciphers] + [("tls-ciphersuites", one, TLS13) for one in suites], verdict)
