"""Does the Debian package install, serve, keep its data over an upgrade, and leave nothing after a purge?

usage: package.py [WORD ...] [--shards N] [--slotwise PATH]

tools/package.sh makes the package from the program under test. It is installed into a copy of this machine's own file system
that is thrown away: what the package writes goes to a layer above the files that are here.
"""

import os
import shutil
import subprocess
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path

import runtime
import support
import tls_kit
from runtime import equal, main, true
from support import wait_until

TESTS = []
ROOT = support.ROOT


def test(function):
    TESTS.append(function)
    return function


def run(*command, **options):
    """Runs a program to its end; what it said is the reason where it failed."""
    done = subprocess.run(command, capture_output=True, text=True, timeout=300, **options)
    assert done.returncode == 0, f"{' '.join(map(str, command))}: {(done.stdout + done.stderr)[-800:]}"
    return done.stdout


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


class Service:
    """The server as the package's unit starts it."""

    def __init__(self, root, port, shards):
        self.port = port
        self.process = subprocess.Popen(
            ["chroot", "--userspec=slotwise:slotwise", str(root.path), "/usr/bin/slotwise", "/etc/slotwise/slotwise.conf",
             "--daemonize", "no", "--port", str(port), "--http-port", "0", "--shards", str(shards)],
            stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        wait_until(self.answers, 30, "the first answer")

    def client(self):
        return support.Client(("127.0.0.1", self.port), timeout=20)

    def answers(self):
        if self.process.poll() is not None:
            raise AssertionError(f"the server ended with status {self.process.returncode}")
        try:
            with self.client() as client:
                return client.call("PING") == b"PONG"
        except OSError:
            return False

    def __enter__(self):
        return self

    def __exit__(self, *_):
        if self.process.poll() is None:
            self.process.terminate()
        self.process.wait(60)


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


def test_the_package_keeps_data_and_configuration_until_it_is_purged(house):
    if os.geteuid() != 0 or shutil.which("dpkg-deb") is None:
        return "it takes root and dpkg"
    program = Path(house.options.slotwise or support.default_slotwise()).resolve()
    made = run(str(ROOT / "tools" / "package.sh"), "--program", str(program.parent)).split()
    package = next(ROOT / name for name in made if name.endswith(".deb"))
    assert "libssl" in run("dpkg-deb", "--field", str(package), "Depends"), "the package depends on OpenSSL"
    with ExitStack() as stack:
        try:
            root = Root(stack)
        except AssertionError as problem:
            return f"no file system can be laid over this one: {str(problem)[-120:]}"
        root.install(package)
        settings = root.path / "etc" / "slotwise" / "slotwise.conf"
        data = root.path / "var" / "lib" / "slotwise"
        with Service(root, support.free_port(), house.shards) as service, service.client() as client:
            client.must("SET", "key", "value")
            client.must("CONFIG", "SET", "maxmemory", "100mb")
            client.must("CONFIG", "REWRITE")
        assert (data / "dump.rdb").exists(), "the data is where a service keeps it"
        root.install(newer(package, root.dir))
        assert "maxmemory 100mb" in settings.read_text(), "an upgrade keeps the configuration"
        with Service(root, support.free_port(), house.shards) as service, service.client() as client:
            assert client.call("GET", "key") == b"value", "after the upgrade"
            assert client.must("CONFIG", "GET", "maxmemory")[1] == b"104857600"
        root.run("dpkg", "--purge", "slotwise")
        for left in (settings.parent, data, root.path / "usr" / "bin" / "slotwise"):
            assert not left.exists(), f"{left} is gone"
    return None


def test_the_tarball_runs_with_its_own_libraries(house):
    program = Path(house.options.slotwise or support.default_slotwise()).resolve()
    made = run(str(ROOT / "tools" / "package.sh"), "--program", str(program.parent)).split()
    tarball = next(ROOT / name for name in made if name.endswith(".tar.gz"))
    with tempfile.TemporaryDirectory(dir=support.scratch_root()) as directory:
        run("tar", "-xzf", str(tarball), "-C", directory)
        place = next(Path(directory).iterdir())
        port, tls_port = support.free_port(), support.free_port()
        tls_kit.Authority(directory).sign("server")
        tls = tls_kit.arguments(directory, port=tls_port)
        process = subprocess.Popen([str(place / "slotwise"), "--port", str(port), "--dir", directory, *tls],
                                   stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        try:
            def answers():
                assert process.poll() is None, "the server's status"
                try:
                    with support.Client(("127.0.0.1", port), timeout=20) as client:
                        return client.call("PING") == b"PONG"
                except OSError:
                    return False
            wait_until(answers, 30, "the first answer")
            with tls_kit.TlsClient(tls_port, tls_kit.context(directory, "server")) as client:
                assert client.call("PING") == b"PONG", "over TLS"
            loaded = {line.split()[-1] for line in Path(f"/proc/{process.pid}/maps").read_text().splitlines() if ".so" in line}
            assert loaded, "the server loads libraries"
            assert [library for library in loaded if not library.startswith(str(place))] == [], "libraries of the system"
        finally:
            process.terminate()
            process.wait(60)


if __name__ == "__main__":
    runtime.TESTS[:] = TESTS
    sys.exit(main())
