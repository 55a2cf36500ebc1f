"""Builds the container image from the binaries under test, and runs it with crun, which needs no daemon and no registry.

SECCOMP_PROFILE names a seccomp profile in the format of Docker, containerd and Podman, to test under that.
"""

import errno
import json
import os
import re
import runpy
import shlex
import shutil
import subprocess
import tempfile
from pathlib import Path

import programs
import pytest
import support
from packaging_kit import Root, run
from support import ROOT, WAIT_SECONDS_MIN, wait_until

FILTERED = str(support.ROOT / "tests" / "blackbox" / "server" / "filtered.py")
# Calls that container runtimes refuse to a process without capabilities, as far as a server could want them.
REFUSED = "io_uring_setup,io_uring_enter,io_uring_register,mbind,set_mempolicy,move_pages,migrate_pages,perf_event_open,bpf," \
          "keyctl,add_key,kexec_load,mount,umount2,pivot_root,ptrace,reboot,setns,unshare,userfaultfd,clock_settime"
# The capabilities of Docker's default set that matter here.
CAPABILITIES = [f"CAP_{name}" for name in ("CHOWN", "DAC_OVERRIDE", "FOWNER", "KILL", "SETGID", "SETUID")]
PATH = "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"


def build_on_host(stack):
    """Applies the Dockerfile's last stage to an overlay of this machine, which stands in for the base image and its packages.

    Returns the root directory and the image configuration.
    """
    programs.require("redis-cli")
    root = Root(stack)
    shutil.rmtree(root.path / "usr/local/bin")
    (root.path / "usr/local/bin").mkdir()
    for name, line in (("passwd", "root:x:0:0::/root:/bin/sh"), ("group", "root:x:0:"), ("shadow", "root:*:::::::"), ("gshadow", "root:*::")):
        (root.path / "etc" / name).write_text(line + "\n")
    config = {"Env": [PATH]}
    stage = (ROOT / "Dockerfile").read_text().rsplit("\nFROM ", 1)[1].replace("\\\n", "")
    for line in stage.splitlines()[1:]:
        instruction, _, rest = line.partition(" ")
        if instruction == "RUN":
            root.run("env", PATH, "sh", "-c", rest if not rest.startswith("apt-get ") else ":")
        elif instruction == "COPY":
            *sources, target = shlex.split(rest)
            context = ROOT
            if sources[0] == "--from=binaries":
                context, sources = Path(support.default_slotwise()).parent, sources[1:]
            (root.path / target[1:]).mkdir(parents=True, exist_ok=True)
            for source in sources:
                # One notice stands in for all of them, which take seconds to collect. test_package.py checks those.
                file = ROOT / "deploy/licenses/t-digest-c.txt" if source == "/THIRD-PARTY-NOTICES" else context / source.lstrip("/")
                run("install", "-m755", file, root.path / target[1:] / Path(source).name)
        elif instruction in ("ENTRYPOINT", "CMD"):
            config[instruction.capitalize()] = json.loads(rest)
        elif instruction == "WORKDIR":
            config["WorkingDir"] = rest
        else:
            assert instruction in ("", "#", "EXPOSE", "HEALTHCHECK", "LABEL", "VOLUME"), f"teach this function {instruction}"
    return root.path, config


def build_with_buildah(stack):
    """Runs tools/image.sh, with a minimal Debian from mmdebstrap (or the tarball $IMAGE_BASE) as the base image.

    Returns the root directory and the image configuration.
    """
    if not (shutil.which("buildah") and shutil.which("mmdebstrap")):
        pytest.skip("building the image needs the packages buildah and mmdebstrap")
    work = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="image-", dir=support.scratch_root())))
    base = os.environ.get("IMAGE_BASE")
    if not base:
        run("mmdebstrap", "--variant=minbase", "bookworm", base := work / "base.tar")
    (work / "storage.conf").write_text(f'[storage]\ndriver = "vfs"\ngraphroot = "{work}/graph"\nrunroot = "{work}/run"\n')
    environment = {**os.environ, "CONTAINERS_STORAGE_CONF": str(work / "storage.conf"), "BUILDAH_ISOLATION": "chroot", "BUILDER": "buildah"}

    def buildah(*arguments):
        return run("buildah", *arguments, env=environment).strip()

    empty = buildah("from", "scratch")
    buildah("add", empty, base, "/")
    buildah("config", "--env", PATH, empty)
    buildah("commit", "--rm", empty, "docker.io/library/debian:bookworm-slim")
    checkout = work / "checkout"  # without src/, so the build cannot compile
    for name in ("tools", "deploy", "config"):
        shutil.copytree(ROOT / name, checkout / name)
    for name in ("Dockerfile", ".dockerignore", "Cargo.toml", "LICENSE"):
        shutil.copy(ROOT / name, checkout)
    (checkout / "tools/notices.sh").unlink()
    (checkout / "tools/notices.sh").symlink_to(ROOT / "tools/notices.sh")
    run(checkout / "tools/image.sh", "--program", support.default_slotwise(), "--", "--pull-never", env=environment)
    manifest = json.loads(run("tar", "-xOf", checkout / "target/slotwise-image.tar", "manifest.json"))
    assert "docker.io/library/slotwise:latest" in manifest[0]["RepoTags"]
    config = json.loads(buildah("inspect", "--type", "image", "docker.io/library/slotwise:latest"))["OCIv1"]["config"]
    return Path(buildah("mount", buildah("from", "--pull-never", "docker.io/library/slotwise:latest"))), config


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
    """A container with a read-only root and a network of its own, which has only the loopback interface.

    `volumes` maps paths in the container to directories. Like Docker's, `entrypoint` replaces the image's. `beside` is a container
    whose network this one joins, and `network` the name of a network namespace to join instead.
    """

    def __init__(self, image, volumes, *arguments, entrypoint=None, uid=0, capabilities=CAPABILITIES, cwd=None, beside=None, env=(),
                 network=None):
        root, config = image
        self.bundle = Path(tempfile.mkdtemp(prefix="bundle-", dir=support.scratch_root()))
        capabilities = capabilities if uid == 0 else []
        process = {
            "terminal": False, "user": {"uid": uid, "gid": 0}, "env": [*config["Env"], *env], "cwd": cwd or config["WorkingDir"],
            "noNewPrivileges": True,
            "args": [*entrypoint, *arguments] if entrypoint else [*config["Entrypoint"], *(arguments or config["Cmd"])],
            "capabilities": {name: capabilities for name in ("bounding", "effective", "permitted")},
            "rlimits": [{"type": "RLIMIT_MEMLOCK", "hard": 65536, "soft": 65536}, {"type": "RLIMIT_NOFILE", "hard": 4096, "soft": 1024}],
        }
        mounts = [{"destination": "/proc", "type": "proc", "source": "proc"},
                  {"destination": "/dev", "type": "tmpfs", "source": "tmpfs", "options": ["nosuid", "mode=755"]},
                  *({"destination": path, "type": "bind", "source": str(source), "options": ["bind", "rw"]} for path, source in volumes.items())]
        linux = {"namespaces": [{"type": kind} for kind in ("pid", "mount", "ipc", "network")], "seccomp": seccomp()}
        if beside or network:
            linux["namespaces"][-1]["path"] = f"/proc/{beside.pid}/ns/net" if beside else f"/run/netns/{network}"
        specification = {"ociVersion": "1.0.2", "process": process, "root": {"path": str(root), "readonly": True}, "mounts": mounts, "linux": linux}
        (self.bundle / "config.json").write_text(json.dumps(specification))
        # crun needs a cgroup v2 view, also on a machine that still mounts v1.
        view = 'umount -R -l /sys/fs/cgroup 2>/dev/null; mount -t cgroup2 cgroup2 /sys/fs/cgroup 2>/dev/null; exec "$@"'
        self.crun = [programs.require("unshare"), "--mount", "sh", "-c", view, "sh",
                     programs.require("crun"), "--root", self.bundle / "state", "--cgroup-manager", "disabled"]
        with (self.bundle / "log").open("w") as log:
            self.process = subprocess.Popen([*self.crun, "run", "--bundle", self.bundle, "--pid-file", self.bundle / "pid", "test"],
                                            stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    @property
    def log(self):
        return (self.bundle / "log").read_text()

    @property
    def pid(self):
        """The host's ID of the container's first process."""
        file = self.bundle / "pid"
        return int(wait_until(lambda: file.exists() and file.read_text(), 30, "the container to start"))

    def status(self, field):
        return re.search(rf"^{field}:\s*(\S+)", Path(f"/proc/{self.pid}/status").read_text(), re.M)[1]

    def execute(self, *command):
        """Runs a command in the container, as `docker exec` does."""
        return subprocess.run([*self.crun, "exec", "test", *command], stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=WAIT_SECONDS_MIN)

    def shell(self, script, shell="sh"):
        """The output of a script in the container, as with a CMD-SHELL health check."""
        return self.execute(shell, "-c", script).stdout.strip()

    def http(self, address, path, header="Accept: */*"):
        """The response of port 9121 in the container; empty if nothing listens."""
        request = rf"GET {path} HTTP/1.0\r\nHost: localhost\r\n{header}\r\n\r\n"
        return self.shell(f"exec 3<>/dev/tcp/{address}/9121 && printf '{request}' >&3 && cat <&3", "bash")

    def wait_until_healthy(self, port=6379):
        def healthy():
            if self.process.poll() is not None:
                if re.match(r"(crun|unshare|clone).*(not permitted|namespace|cgroup)", self.log):
                    pytest.skip(f"this machine allows no containers: {self.log[-200:].strip()}")
                raise AssertionError(self.log[-800:])
            return self.shell(f"redis-cli -p {port} ping | grep PONG")
        wait_until(healthy, 30, "the health check")

    def stop(self, signal="TERM"):
        """Signals the first process, as `docker stop` does, and returns the exit status."""
        if self.process.poll() is None:
            subprocess.run([*self.crun, "kill", "test", signal], capture_output=True, timeout=WAIT_SECONDS_MIN)
        return self.process.wait(WAIT_SECONDS_MIN)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.stop("KILL")
        shutil.rmtree(self.bundle)
