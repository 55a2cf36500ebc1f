"""The Debian package installs, serves, keeps its data over an upgrade, and leaves nothing after a purge.

tools/package.sh makes the package from the program under test. It is installed into a copy of this machine's own file system
that is thrown away: what the package writes goes to a layer above the files that are here.
"""

import shutil
import subprocess
import tempfile
from contextlib import ExitStack, contextmanager
from pathlib import Path

import programs
import pytest
import support
import tls_kit
from packaging_kit import build, run


@pytest.fixture(scope="module")
def built():
    """The directory with the package and the tarball."""
    for program in ("dpkg-deb", "objdump"):
        programs.require(program)
    with tempfile.TemporaryDirectory(prefix="package-", dir=support.scratch_root()) as directory:
        yield build("package.sh", Path(directory), Path(support.default_slotwise()).resolve().parent)


class Root:
    """This machine's file system, with a layer of its own for all that is written."""

    def __init__(self, stack):
        self.dir = Path(tempfile.mkdtemp(prefix="package-", dir=support.scratch_root()))
        stack.callback(shutil.rmtree, self.dir, ignore_errors=True)
        layer, self.path = self.dir / "layer", self.dir / "root"
        for directory in (layer, self.path):
            directory.mkdir()
        # A layer must not lie on an overlay itself, as the root of a container does.
        self.mount(stack, layer, "-t", "tmpfs", "tmpfs")
        for name in ("upper", "work"):
            (layer / name).mkdir()
        self.mount(stack, self.path, "-t", "overlay", "overlay",
                   "-o", f"lowerdir=/,upperdir={layer}/upper,workdir={layer}/work")
        self.mount(stack, self.path / "proc", "-t", "proc", "proc")
        self.mount(stack, self.path / "dev", "--bind", "/dev")

    @staticmethod
    def mount(stack, place, *how):
        run("mount", *how, str(place))
        stack.callback(subprocess.run, ["umount", "-l", str(place)], capture_output=True, timeout=60)

    def run(self, *command):
        return run("chroot", str(self.path), *command)

    def install(self, package):
        shutil.copy(package, self.path / "slotwise.deb")
        self.run("dpkg", "-i", "/slotwise.deb")


@contextmanager
def service(root, shards):
    """A client of the server as the package's unit starts and stops it."""
    command = ["chroot", "--userspec=slotwise:slotwise", str(root.path), "/usr/bin/slotwise", "/etc/slotwise/slotwise.conf",
               "--daemonize", "no", "--port", "{port}", "--http-port", "0", "--shards", str(shards)]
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
    package = next(built.glob("*.deb"))
    assert "libssl" in run("dpkg-deb", "--field", str(package), "Depends"), "the package depends on OpenSSL"
    with ExitStack() as stack:
        try:
            root = Root(stack)
        except AssertionError as problem:
            pytest.skip(f"cannot mount an overlay on the root file system: {problem}")
        root.install(package)
        settings = root.path / "etc" / "slotwise" / "slotwise.conf"
        data = root.path / "var" / "lib" / "slotwise"
        with service(root, shards) as client:
            client.must("SET", "key", "value")
            client.must("CONFIG", "SET", "maxmemory", "100mb")
            client.must("CONFIG", "REWRITE")
        assert (data / "dump.rdb").exists(), "the data is where a service keeps it"
        root.install(newer(package, root.dir))
        assert "maxmemory 100mb" in settings.read_text(), "an upgrade keeps the configuration"
        with service(root, shards) as client:
            assert client.call("GET", "key") == b"value", "after the upgrade"
            assert client.must("CONFIG", "GET", "maxmemory")[1] == b"104857600"
        root.run("dpkg", "--purge", "slotwise")
        for left in (settings.parent, data, root.path / "usr" / "bin" / "slotwise"):
            assert not left.exists(), f"{left} is gone"


def test_the_tarball_runs_with_its_own_libraries(built, scratch):
    programs.require("openssl")
    run("tar", "-xzf", next(built.glob("*.tar.gz")), "-C", scratch)
    place = next(scratch.iterdir())
    tls_port = support.free_port()
    tls_kit.Authority(scratch).sign("server")
    with support.slotwise(str(place / "slotwise"), shards=None, extra=tls_kit.arguments(scratch, port=tls_port)) as server:
        with tls_kit.TlsClient(tls_port, tls_kit.context(scratch, "server"), timeout=support.WAIT_SECONDS_MIN) as client:
            assert client.call("PING") == b"PONG", "over TLS"
        loaded = {line.split()[-1] for line in Path(f"/proc/{server.pid}/maps").read_text().splitlines() if ".so" in line}
        assert loaded, "the server loads libraries"
        assert [library for library in loaded if not library.startswith(str(place.resolve()))] == [], "libraries of the system"
