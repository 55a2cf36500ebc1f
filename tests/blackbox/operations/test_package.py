"""The Debian package installs, serves, keeps its data over an upgrade, and leaves nothing after a purge.

tools/package.sh makes the package from the program under test. It is installed into a copy of this machine's own file system
that is thrown away: what the package writes goes to a layer above the files that are here.
"""

import re
import subprocess
import tempfile
import tomllib
from contextlib import ExitStack, contextmanager
from pathlib import Path

import programs
import pytest
import support
import tls_kit
from packaging_kit import Root, build, run


@pytest.fixture(scope="module")
def built():
    """The directory with the package and the tarball."""
    for program in ("dpkg-deb", "objdump"):
        programs.require(program)
    with tempfile.TemporaryDirectory(prefix="package-", dir=support.scratch_root()) as directory:
        yield build("package.sh", Path(directory), Path(support.default_slotwise()).resolve().parent)


def assert_has_notices(directory, libraries=()):
    text = (directory / "THIRD-PARTY-NOTICES").read_text(errors="replace")
    sections = dict(re.findall(r"^======== (\S+) (.*?)(?=^======== |\Z)", text, re.M | re.S))
    dependencies = tomllib.loads((support.ROOT / "Cargo.toml").read_text())["workspace"]["dependencies"]
    crates = [name for name in dependencies if not name.startswith("slotwise-")]
    assert {*crates, "protobuf", *(f"lib/{Path(library).name}" for library in libraries)} - set(sections) == set()
    assert [name for name, section in sections.items() if "\n-- " not in section] == [], "components without a license text"
    assert "PUC-Rio" in sections["Lua"] and "jemalloc/COPYING" in sections["tikv-jemalloc-sys"] and "MIT" in sections["t-digest-c"]


def unit_command(root, unit):
    """The unit's ExecStart as its user, on a free port."""
    text = (root.path / f"lib/systemd/system/{unit}.service").read_text()
    user, command = (re.search(rf"^{key}=(.*)", text, re.M)[1] for key in ("User", "ExecStart"))
    return ["chroot", f"--userspec={user}:{user}", str(root.path), *command.split(), "--port", "{port}"]


@contextmanager
def service(root, shards):
    """A client of the server as the package's unit starts and stops it."""
    command = [*unit_command(root, "slotwise"), "--http-port", "0", "--shards", str(shards)]
    with support.Server("service", command) as server:
        with server.client() as client:
            yield client
        assert server.stop() == 0, "the status after SIGTERM"


def newer(package, directory):
    """The same package with a higher version, as the next release would have it."""
    tree = directory / "newer"
    run("dpkg-deb", "-R", str(package), str(tree))
    control = tree / "DEBIAN" / "control"
    lines = [line + ".1" if line.startswith("Version:") else line for line in control.read_text().splitlines()]
    control.write_text("\n".join(lines) + "\n")
    made = directory / "newer.deb"
    run("dpkg-deb", "-Znone", "--root-owner-group", "--build", str(tree), str(made))
    return made


@pytest.mark.root
def test_the_package_keeps_data_and_configuration_until_it_is_purged(built, shards):
    programs.require("systemd-analyze")
    package = next(built.glob("*.deb"))
    assert "libssl" in run("dpkg-deb", "--field", str(package), "Depends"), "the package depends on OpenSSL"
    contents = run("dpkg-deb", "--contents", str(package))
    assert all(f"usr/share/doc/slotwise/{page.relative_to(support.ROOT)}" in contents for page in support.ROOT.glob("docs/**/*.md"))
    run("dpkg-deb", "--extract", package, built / "extracted")
    assert_has_notices(built / "extracted/usr/share/doc/slotwise")
    with ExitStack() as stack:
        root = Root(stack)
        root.install(package)
        wanted = root.path / "etc/systemd/system/multi-user.target.wants"
        assert [link.name for link in wanted.glob("slotwise*")] == ["slotwise.service"], "only the server is enabled"
        root.run("systemd-analyze", "verify", "--man=no", "slotwise.service", "slotwise-sentinel.service")
        with support.Server("sentinel", unit_command(root, "slotwise-sentinel")) as sentinel, sentinel.client() as client:
            assert client.call("ROLE")[0] == b"sentinel"
        assert "sentinel myid" in (root.path / "etc/slotwise/sentinel.conf").read_text(), "the Sentinel can save its state"
        (wanted / "slotwise.service").unlink()  # systemctl disable
        settings = root.path / "etc" / "slotwise" / "slotwise.conf"
        data = root.path / "var" / "lib" / "slotwise"
        with service(root, shards) as client:
            client.must("SET", "key", "value")
            client.must("CONFIG", "SET", "maxmemory", "100mb")
            client.must("CONFIG", "REWRITE")
        assert (data / "dump.rdb").exists(), "the data is where a service keeps it"
        root.install(newer(package, root.dir))
        assert not list(wanted.glob("slotwise*")), "an upgrade leaves disabled units disabled"
        assert "maxmemory 100mb" in settings.read_text(), "an upgrade keeps the configuration"
        with service(root, shards) as client:
            assert client.call("GET", "key") == b"value", "after the upgrade"
            assert client.must("CONFIG", "GET", "maxmemory")[1] == b"104857600"
        root.run("dpkg", "--purge", "slotwise")
        assert any(data.iterdir()), "a purge keeps the data"
        for left in (settings.parent, root.path / "usr" / "bin" / "slotwise"):
            assert not left.exists(), f"{left} is gone"
        assert not list((root.path / "var/lib/systemd").glob("deb-systemd-helper-*/**/slotwise*")), "the recorded unit state is gone"


def test_the_tarball_runs_with_its_own_libraries(built, scratch):
    programs.require("openssl")
    run("tar", "-xzf", next(built.glob("*.tar.gz")), "-C", scratch)
    place = next(scratch.iterdir())
    assert all((place / linked).is_file() for linked in ("config/slotwise.conf", "deploy/compose.yaml")), "the manual links to them"
    tls_port = support.free_port()
    tls_kit.Authority(scratch).sign("server")
    with support.slotwise(str(place / "slotwise"), shards=None, extra=tls_kit.arguments(scratch, port=tls_port)) as server:
        with tls_kit.TlsClient(tls_port, tls_kit.context(scratch, "server"), timeout=support.WAIT_SECONDS_MIN) as client:
            assert client.call("PING") == b"PONG", "over TLS"
        loaded = {line.split()[-1] for line in Path(f"/proc/{server.pid}/maps").read_text().splitlines() if ".so" in line}
        assert loaded, "the server loads libraries"
        assert_has_notices(place, loaded)
        assert Path(f"/proc/{server.pid}/comm").read_text() == "slotwise\n", "the name that pgrep finds"
        assert run(place / "slotwise-cli", "-p", str(server.port), "ping") == "PONG\n"
        assert [library for library in loaded if not library.startswith(str(place.resolve()))] == [], "libraries of the system"


def test_the_man_pages_render_and_list_every_option(scratch):
    programs.require("groff")
    binaries = Path(support.default_slotwise()).parent
    run(support.ROOT / "tools/man.sh", binaries, "1.2.3", scratch)
    (scratch / "slotwise-cli").symlink_to(binaries / "slotwise")
    pages = {}
    for page in scratch.glob("*.1"):
        done = subprocess.run(["groff", "-man", "-ww", "-Tascii", "-P-cbou", "-rHY=0", "-rLL=200n", page], capture_output=True, text=True, timeout=60)
        assert (done.returncode, done.stderr) == (0, ""), page.name
        assert "Slotwise 1.2.3" in done.stdout and "@HELP@" not in done.stdout
        pages[page.stem] = done.stdout
    assert sorted(pages) == ["slotwise", "slotwise-cli", "slotwise-dump", "slotwise-sentinel"]
    dump = binaries / "slotwise-dump"
    subcommands = set(re.findall(r"^  ([a-z][\w-]*) ", run(dump, "--help"), re.M)) - {"help"}
    assert "check" in subcommands
    helps = [("slotwise", run(binaries / "slotwise", "--help").split("Examples")[0]), ("slotwise-cli", run(scratch / "slotwise-cli", "--help"))]
    for page, text in [*helps, *(("slotwise-dump", run(dump, name, "--help")) for name in subcommands)]:
        assert [option for option in re.findall(r"--[a-z-]+", text) if option not in pages[page]] == [], page
