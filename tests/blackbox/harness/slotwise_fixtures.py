"""The pytest options, markers and fixtures that all black-box tests share. docs/internals/testing.md describes their use."""

import gc
import os
import random
import re
import shutil
import signal
import tempfile
from pathlib import Path

import ports
import programs
import pytest
import support
import tls_kit
from cluster_kit import Clusters
from programs import Servers

DEFAULT_SEED = 7200
DEFAULT_SHARDS = 2
MODE_OPTIONS = {
    "epoll": "--io-backend epoll",
    "zstd": "--tier-stress yes --value-compression yes",
    "disk": "--tier-stress yes --tier-dir . --tier-max-size 256mb",
}


def pytest_addoption(parser):
    group = parser.getgroup("slotwise")
    group.addoption("--slotwise", metavar="PATH", help="the server under test (default: $SLOTWISE, else the debug build)")
    group.addoption("--shards", metavar="LIST", help="run with these variants instead of each test's own, such as 1,8,2-epoll,2-tls")
    group.addoption("--seed", default=str(DEFAULT_SEED), help="seed of random tests, or 'random' (default: %(default)s)")
    group.addoption("--soak", action="store_true", help="use large sizes and include the tests marked 'soak'")


def pytest_configure(config):
    gc.set_threshold(20_000)  # parsing a long reply would otherwise start hundreds of collections
    for marker in (
        "shards(*variants, soak=()): run once per variant: a shard count, optionally with -epoll, -tls, -zstd or -disk; `soak` adds to --soak",
        "min_shards(count): leave out variants with fewer shards",
        "soak: long or exhaustive; selected only with --soak",
        "outside: another project's test suite; needs a checkout, and cannot run beside other tests",
        "jemalloc: depends on memory accounting, which the AddressSanitizer build lacks",
        "root: needs root privileges",
    ):
        config.addinivalue_line("markers", marker)
    target = Path(os.environ.get("CARGO_TARGET_DIR", support.ROOT / "target"))
    binary = config.option.slotwise or os.environ.get("SLOTWISE") or str(target / "debug" / "slotwise")
    if not (found := shutil.which(binary)) and not (config.option.collectonly or config.option.help):
        raise pytest.UsageError(f"{binary} does not exist; run 'cargo build' or pass --slotwise")
    os.environ["SLOTWISE"] = os.path.abspath(found or binary)
    if config.option.shards and not all(re.fullmatch(r"[1-9]\d*(-epoll|-tls|-zstd|-disk)*", it) for it in config.option.shards.split(",")):
        raise pytest.UsageError("--shards takes shard counts, each optionally followed by -epoll, -tls, -zstd or -disk, such as 1,8,2-epoll")
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # like Ctrl-C, so that fixtures remove servers, mounts and namespaces
    if hasattr(config, "workerinput"):
        config.option.seed = config.workerinput["seed"]
    elif config.option.seed == "random":
        config.option.seed = random.randrange(1 << 31)
    elif not config.option.seed.isdigit():
        raise pytest.UsageError("--seed takes a number or 'random'")
    config.option.seed = int(config.option.seed)


@pytest.hookimpl(optionalhook=True)
def pytest_configure_node(node):
    node.workerinput["seed"] = node.config.option.seed


def pytest_report_header(config):
    return f"server: {os.environ['SLOTWISE']}, seed: {config.option.seed}"


def shard_count(variant):
    return int(variant.split("-")[0])


def pytest_generate_tests(metafunc):
    if "shards" not in metafunc.fixturenames:
        return
    option = metafunc.config.option
    marker = metafunc.definition.get_closest_marker("shards")
    if option.shards:
        variants = option.shards.split(",")
    elif marker:
        variants = [str(one) for one in (*marker.args, *(marker.kwargs.get("soak", ()) if option.soak else ()))]
    else:
        return
    if least := metafunc.definition.get_closest_marker("min_shards"):
        variants = [one for one in variants if shard_count(one) >= least.args[0]] or [str(least.args[0])]
    metafunc.parametrize("shards", variants, indirect=True)


def pytest_collection_modifyitems(config, items):
    if not config.option.soak:
        config.hook.pytest_deselected(items=[item for item in items if item.get_closest_marker("soak")])
        items[:] = [item for item in items if not item.get_closest_marker("soak")]


def pytest_collection_finish():
    gc.freeze()  # later collections need not visit the test modules


def pytest_runtest_setup(item):
    if item.get_closest_marker("root") and os.geteuid() != 0:
        pytest.skip("needs root")


@pytest.fixture(autouse=True)
def stop_servers():
    """Stops every server of the test and releases its ports. A server that crashed fails the test."""
    yield
    created, support.SERVERS[:] = list(support.SERVERS), []
    for one in created:
        one.stop(signal.SIGKILL)
    ports.release_all()
    if crashes := [one.crash for one in created if one.crash and not one.may_crash]:
        pytest.fail("\n".join(crashes), pytrace=False)


@pytest.fixture
def shards(request, monkeypatch):
    """The shard count of this variant. Also applies the variant's I/O backend, TLS or tiers."""
    least = request.node.get_closest_marker("min_shards")
    variant = getattr(request, "param", None) or str(max(DEFAULT_SHARDS, least.args[0] if least else 0))
    for mode in variant.split("-")[1:]:
        if mode in MODE_OPTIONS:
            monkeypatch.setenv("SLOTWISE_OPTIONS", f"{os.environ.get('SLOTWISE_OPTIONS', '')} {MODE_OPTIONS[mode]}")
        elif mode == "tls":
            request.getfixturevalue("tls_everywhere")
        else:
            pytest.fail(f"unknown variant {variant!r}: a shard count may be followed by -epoll, -tls, -zstd or -disk", pytrace=False)
    return shard_count(variant)


@pytest.fixture(scope="session")
def shared_certificates(tmp_path_factory):
    programs.require("openssl")
    return tls_kit.Everywhere(tmp_path_factory.mktemp("certificates"))


@pytest.fixture
def tls_everywhere(shared_certificates, monkeypatch):
    """All servers and clients of the test use TLS only."""
    monkeypatch.setattr(support, "TLS", shared_certificates)


@pytest.fixture
def no_system_certificates(monkeypatch):
    """Keeps redis-py from parsing the system's CA bundle for each TLS connection, which is slow."""
    monkeypatch.setenv("SSL_CERT_FILE", os.devnull)


@pytest.fixture
def servers(shards):
    """Creates Slotwise servers and peers."""
    return Servers(shards)


@pytest.fixture
def server(servers):
    """A running Slotwise server with default settings."""
    return servers.slotwise().start()


@pytest.fixture
def client(server):
    """A RESP2 connection to `server`."""
    with server.client() as connection:
        yield connection


@pytest.fixture
def clusters(servers):
    """Starts cluster nodes and clusters."""
    return Clusters(servers)


@pytest.fixture
def port():
    """A free port, with a free bus port."""
    return ports.free_port()


@pytest.fixture
def scratch():
    """An empty directory on the checkout's file system, removed after the test."""
    path = Path(tempfile.mkdtemp(prefix="test-", dir=support.scratch_root()))
    yield path
    shutil.rmtree(path, ignore_errors=True)


@pytest.fixture
def seed(pytestconfig):
    """The seed for everything random in the test."""
    return pytestconfig.option.seed


@pytest.fixture
def size(pytestconfig):
    """size(usual, large) is `large` with --soak and `usual` otherwise."""
    return lambda usual, large: large if pytestconfig.option.soak else usual
