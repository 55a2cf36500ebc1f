"""The container image runs as people run containers: default system-call filter, an ordinary user, read-only root.

tools/image.sh makes the image from the program under test, and crun runs it without a daemon. SECCOMP_PROFILE names the profile
of a container runtime, in the form of Docker, containerd and Podman, to test under that.
"""

import errno
import json
import os
import re
import runpy
import subprocess
import sys
import tempfile
from pathlib import Path

import programs
import pytest
import support
import tls_kit
from packaging_kit import build
from support import WAIT_SECONDS_MIN, wait_until

FILTERED = str(support.ROOT / "tests" / "client" / "server" / "filtered.py")
# Calls that container runtimes refuse to a process without capabilities, as far as a server could want them.
REFUSED = "io_uring_setup,io_uring_enter,io_uring_register,mbind,set_mempolicy,move_pages,migrate_pages,perf_event_open,bpf," \
          "keyctl,add_key,kexec_load,mount,umount2,pivot_root,ptrace,reboot,setns,unshare,userfaultfd,clock_settime"


class Image:
    """The image, unpacked as a container runtime does it."""

    def __init__(self, directory):
        self.dir = directory
        archive = build("image.sh", directory, support.default_slotwise()) / "slotwise-image.tar"
        self.layout = self.dir / "layout"
        self.root = self.dir / "root"
        for directory in (self.layout, self.root):
            directory.mkdir()
        subprocess.run(["tar", "-xf", str(archive), "-C", str(self.layout)], check=True)
        index = json.loads((self.layout / "index.json").read_text())
        manifest = self.blob(index["manifests"][0])
        self.config = self.blob(manifest["config"])["config"]
        for layer in manifest["layers"]:
            subprocess.run(["tar", "-xzpf", str(self.path(layer)), "-C", str(self.root)], check=True)

    def path(self, described):
        path = self.layout / "blobs" / described["digest"].replace(":", "/")
        assert path.stat().st_size == described["size"], "a blob's size"
        return path

    def blob(self, described):
        return json.loads(self.path(described).read_text())


def specification(image, arguments, data):
    """A container as Docker starts one: no capabilities to speak of, the network of this machine."""
    process = {
        "terminal": False, "user": {"uid": 999, "gid": 0}, "args": [*image.config["Entrypoint"], *arguments],
        "env": image.config["Env"], "cwd": image.config["WorkingDir"], "noNewPrivileges": True,
        "capabilities": {name: [] for name in ("bounding", "effective", "permitted")},
        "rlimits": [{"type": "RLIMIT_MEMLOCK", "hard": 65536, "soft": 65536},
                    {"type": "RLIMIT_NOFILE", "hard": 4096, "soft": 1024}],
    }
    return {
        "ociVersion": "1.0.2", "process": process, "root": {"path": str(image.root), "readonly": True},
        "mounts": [{"destination": "/proc", "type": "proc", "source": "proc"},
                   {"destination": "/dev", "type": "tmpfs", "source": "tmpfs", "options": ["nosuid", "mode=755"]},
                   {"destination": "/tmp", "type": "tmpfs", "source": "tmpfs"},
                   {"destination": "/data", "type": "bind", "source": str(data), "options": ["bind", "rw"]}],
        "linux": {"namespaces": [{"type": "pid"}, {"type": "mount"}, {"type": "ipc"}], "seccomp": seccomp()},
    }


def seccomp():
    """The filter of system calls, as a runtime reads it."""
    def refusal(action):
        return {"action": "SCMP_ACT_ERRNO", "errnoRet": action & 0xFFFF}

    if "SECCOMP_PROFILE" not in os.environ:
        return {"defaultAction": "SCMP_ACT_ALLOW", "syscalls": [{"names": REFUSED.split(","), **refusal(errno.EPERM)}]}
    filtered = runpy.run_path(FILTERED)
    actions, otherwise = filtered["of_profile"](os.environ["SECCOMP_PROFILE"])
    rules = [{"names": [name], **({"action": "SCMP_ACT_ALLOW"} if action == filtered["ALLOW"] else refusal(action))}
             for name, action in actions.items()]
    return {"defaultAction": "SCMP_ACT_ERRNO", "defaultErrnoRet": otherwise & 0xFFFF, "syscalls": rules}


class Container:
    """A running container of the image."""

    def __init__(self, image, port, *arguments):
        self.port = port
        self.bundle = Path(tempfile.mkdtemp(prefix="bundle-", dir=image.dir))
        data = image.dir / "data"
        data.mkdir(exist_ok=True)
        os.chown(data, 999, 0)
        (self.bundle / "config.json").write_text(json.dumps(specification(image, arguments, data)))
        self.name = f"slotwise-{os.getpid()}-{port}"
        state = self.bundle / "state"
        # A view of the control groups that crun understands wherever this machine still has those of version 1.
        view = "umount -R -l /sys/fs/cgroup 2>/dev/null; mount -t cgroup2 cgroup2 /sys/fs/cgroup 2>/dev/null; exec \"$@\""
        self.crun = ["unshare", "--mount", "sh", "-c", view, "sh",
                     "crun", "--root", str(state), "--cgroup-manager", "disabled"]
        self.log = self.bundle / "log"
        with self.log.open("w") as log:
            self.process = subprocess.Popen([*self.crun, "run", "--bundle", str(self.bundle), self.name],
                                            stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def client(self):
        return support.Client(("127.0.0.1", self.port))

    def answers(self):
        if self.process.poll() is not None:
            log = self.log.read_text()
            server_ran = re.search(r"^\d+:[A-Z] ", log, re.M)
            if not server_ran and any(word in log for word in ("not permitted", "namespace", "cgroup")):
                pytest.skip(f"this machine allows no containers: {log[-200:].strip()}")
            raise AssertionError(log[-800:])
        try:
            with self.client() as client:
                return client.call("PING") == b"PONG"
        except OSError:
            return False

    def __enter__(self):
        return self

    def end(self):
        """SIGTERM to the first process, as `docker stop` sends it; the exit status."""
        subprocess.run([*self.crun, "kill", self.name, "TERM"], capture_output=True, timeout=WAIT_SECONDS_MIN)
        return self.process.wait(WAIT_SECONDS_MIN)

    def __exit__(self, *_):
        if self.process.poll() is None:
            subprocess.run([*self.crun, "kill", self.name, "KILL"], capture_output=True, timeout=WAIT_SECONDS_MIN)
            self.process.wait(WAIT_SECONDS_MIN)


@pytest.mark.root
def test_the_image_serves_under_the_usual_restrictions_and_keeps_its_data(scratch, port, shards, size):
    for program in ("crun", "unshare", "openssl", "redis-benchmark"):
        programs.require(program)
    image = Image(scratch)
    arguments = ["--port", str(port), "--bind", "127.0.0.1", "--http-port", str(support.free_port()), "--appendonly", "yes",
                 "--shards", str(shards)]
    with Container(image, port, "redis-server", *arguments) as container:
        wait_until(container.answers, 30, "the first answer")
        with container.client() as client:
            client.must("SET", "key", "value")
            info = client.must("INFO", "server")
            assert b"io_backend:epoll" in info, "io_uring is refused, so epoll serves"
        done = subprocess.run(["redis-benchmark", "-p", str(port), "-q", "-n", str(size(2000, 20000)), "-t", "set,get"],
                              capture_output=True, text=True, timeout=300)
        assert done.returncode == 0, done.stderr
        assert container.end() == 0, "the status after SIGTERM"
    data, tls_port = image.dir / "data", support.free_port()
    for file in tls_kit.Authority(data).sign("server"):
        os.chown(file, 999, 0)
    with Container(image, port, *arguments, *tls_kit.arguments("/data", port=tls_port)) as container:
        wait_until(container.answers, 30, "the second start")
        with tls_kit.TlsClient(tls_port, tls_kit.context(data, "server"), timeout=WAIT_SECONDS_MIN) as client:
            assert client.call("PING") == b"PONG", "over TLS"
        with container.client() as client:
            assert client.call("GET", "key") == b"value"
        asked = subprocess.run([*container.crun, "exec", container.name, "redis-cli", "-p", str(port), "ping"],
                               capture_output=True, text=True, timeout=WAIT_SECONDS_MIN)
        assert asked.stdout.strip() == "PONG", asked.stderr


def test_the_server_runs_under_the_filter_of_a_container_runtime(servers):
    """Needs neither root nor containers."""
    try:
        runpy.run_path(FILTERED)["numbers"]()
    except SystemExit as missing_headers:
        pytest.skip(str(missing_headers))
    profile = os.environ.get("SECCOMP_PROFILE")
    rules = ["--profile", os.path.abspath(profile)] if profile else ["--refuse", REFUSED]
    server = servers.slotwise()
    server.command[:0] = [sys.executable, FILTERED, *rules]
    with server, server.client() as client:
        assert b"io_backend:epoll" in client.must("INFO", "server")


def test_the_entry_point_names_what_the_image_lacks(scratch):
    entry = scratch / "slotwise-run"
    entry.symlink_to(support.default_slotwise())
    asked = subprocess.run([str(entry), "sh", "-c", "true"], capture_output=True, text=True, timeout=WAIT_SECONDS_MIN)
    assert asked.returncode == 1
    assert "no program 'sh'" in asked.stderr, asked.stderr
