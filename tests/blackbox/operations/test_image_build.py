"""The Dockerfile's build stage and tools/setup.sh install everything that the build needs.

A development machine hides a missing package, and test_image.py takes binaries that are already built. So the soak runs the stage
in a root file system that has only the packages of its base image.
"""

import os
import re
import shutil
import subprocess
import tomllib
from pathlib import Path

import programs
import pytest
from packaging_kit import run
from support import ROOT

BASE_IMAGE = "rust:1.100-slim-bookworm"
BASE_PACKAGES = ["ca-certificates", "gcc", "libc6-dev"]  # what that image adds to a minimal Debian, besides the toolchain
BUILD_SECONDS = 4 * 3600


def build_stage():
    """The instructions of the Dockerfile's first stage, as pairs of name and arguments."""
    _, stage, *_ = (ROOT / "Dockerfile").read_text().replace("\\\n", "").split("\nFROM ")
    base, *lines = stage.splitlines()
    assert base == f"{BASE_IMAGE} AS build", "update BASE_IMAGE and BASE_PACKAGES"
    return [line.split(" ", 1) for line in lines if line and not line.startswith("#")]


def setup_on_a_bare_machine(directory, rust_version):
    """Runs the check of tools/setup.sh on a machine with Rust but no build tools and no apt-get. Returns the packages it asks for."""
    tools = directory / "bin"
    tools.mkdir()
    (tools / "sed").symlink_to(programs.require("sed"))
    for name in ("cargo", "rustc"):
        (tools / name).write_text(f"#!/bin/sh\necho {name} {rust_version}\n")
        (tools / name).chmod(0o755)
    done = subprocess.run(["/bin/sh", "-c", ". tools/setup.sh; need_build_tools"], cwd=ROOT, capture_output=True, text=True, timeout=60,
                          env={"PATH": str(tools), "CARGO_HOME": str(directory)})
    assert done.returncode == 1, done.stderr
    return set(done.stderr.split("apt-get install -y")[1].split())


def required_rust():
    return tomllib.loads((ROOT / "Cargo.toml").read_text())["workspace"]["package"]["rust-version"]


def test_the_setup_script_and_the_build_stage_install_the_same_packages(scratch):
    [install] = [rest for _, rest in build_stage() if "apt-get install" in rest]
    packages = re.search(r"--no-install-recommends ([^&]*)", install)[1].split()
    assert "git" in packages, "the build script of glommio runs it"
    assert setup_on_a_bare_machine(scratch, f"{required_rust()}.0") == {*packages, *BASE_PACKAGES} - {"ca-certificates"}


def test_the_setup_script_replaces_a_toolchain_that_cargo_would_refuse(scratch):
    major, minor = required_rust().split(".")
    assert "curl" in setup_on_a_bare_machine(scratch, f"{major}.{int(minor) - 1}.0"), "curl downloads rustup"
    assert f"Rust {required_rust()} or newer" in (ROOT / "docs/install.md").read_text()


def test_the_setup_script_installs_the_toolchain_of_the_workflows_beside_an_old_default(scratch):
    [pinned] = {tag for file in (ROOT / ".github/workflows").iterdir() for tag in re.findall(r"\brust:([\d.]+)", file.read_text())}
    tools = scratch / "bin"
    tools.mkdir()
    scripts = dict.fromkeys(("cargo", "cc", "make", "git", "pkg-config", "curl"), "")
    scripts["rustc"] = 'echo "rustc ${RUSTUP_TOOLCHAIN:-1.70.0}"'
    scripts["rustup"] = f'''cd "$CARGO_HOME"
        if [ "$*" != "toolchain list" ]; then echo "$*" >>changes; elif [ -e changes ]; then echo {pinned}-x86_64-unknown-linux-gnu; fi'''
    for name, script in scripts.items():
        (tools / name).write_text(f"#!/bin/sh\n{script}\n")
        (tools / name).chmod(0o755)
    (tools / "sed").symlink_to(programs.require("sed"))
    for _ in range(2):
        output = run("/bin/sh", "-ec", ". tools/setup.sh; need_build_tools; rustc", cwd=ROOT, env={"PATH": str(tools), "CARGO_HOME": str(scratch)})
        assert output.splitlines()[-1] == f"rustc {pinned}"
    assert (scratch / "changes").read_text() == f"toolchain install {pinned} --profile minimal --no-self-update\n"


# Like Docker 20.10, it knows no named build contexts. It keeps a copy of the context that it is given.
OLD_DOCKER = """#!/bin/sh -e
case "$*" in *--build-context*) echo "unknown flag: --build-context" >&2 && exit 125 ;; esac
for context; do :; done
[ "$1" != build ] || cp -a "$context" "$(dirname "$0")/context"
"""


def test_an_image_of_built_programs_needs_no_named_context_and_no_stage_that_compiles(scratch):
    checkout, built, temporary = scratch / "check out", scratch / "built programs", scratch / "tmp dir"
    for directory in (checkout / "tools", built, temporary):
        directory.mkdir(parents=True)
    for name in ("tools/image.sh", "Dockerfile", "Cargo.toml", "LICENSE", "config", "deploy"):
        (checkout / name).symlink_to(ROOT / name)
    for file, text in ((scratch / "docker", OLD_DOCKER), (checkout / "tools/notices.sh", "#!/bin/sh\necho notices\n"),
                       (built / "slotwise", "server"), (built / "slotwise-dump", "tool")):
        file.write_text(text)
        file.chmod(0o755)
    run(checkout / "tools/image.sh", "--program", built / "slotwise", env={**os.environ, "BUILDER": str(scratch / "docker"), "TMPDIR": str(temporary)})
    assert not list(temporary.iterdir())

    context = scratch / "context"
    first, last = (context / "Dockerfile").read_text().split("\nFROM ")
    assert first == "FROM scratch AS binaries\nCOPY binaries/ /\n"
    assert last == (ROOT / "Dockerfile").read_text().rsplit("\nFROM ", 1)[1]
    binaries = {f"/{file.name}": file.read_text() for file in (context / "binaries").iterdir()}
    assert binaries == {"/slotwise": "server", "/slotwise-dump": "tool", "/THIRD-PARTY-NOTICES": "notices\n"}
    for stage, sources in re.findall(r"^COPY (--from=binaries )?(.*) \S+$", last, re.M):
        for source in sources.split():
            if stage:
                assert source in binaries
            else:
                copy, original = context / source, ROOT / source
                assert (copy.read_bytes(), copy.lstat().st_mode) == (original.read_bytes(), original.stat().st_mode)


@pytest.mark.soak
@pytest.mark.root
@pytest.mark.timeout(BUILD_SECONDS + 600)
def test_the_build_stage_compiles_with_only_the_packages_that_it_installs(scratch):
    root = scratch / "root"
    run(programs.require("mmdebstrap"), "--variant=minbase", f"--include={','.join(BASE_PACKAGES)}", "bookworm", root, timeout=1800)
    # This machine's toolchain stands in for the image's. The crates come from its cache, so only apt needs the network.
    run("cargo", "fetch", "--locked", cwd=ROOT)
    registry = Path(os.environ.get("CARGO_HOME", Path.home() / ".cargo")) / "registry"
    for name in ("cache", "index"):
        shutil.copytree(registry / name, root / "usr/local/cargo/registry" / name)
    (root / "usr/local/rust").mkdir()
    environment = ["PATH=/usr/local/rust/bin:/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin", "HOME=/root",
                   "CARGO_HOME=/usr/local/cargo", "CARGO_NET_OFFLINE=true"]
    toolchain = run("rustc", "--print", "sysroot", cwd=ROOT).strip()
    # The mounts exist only in the command's own namespace, so they end with it.
    enter = 'mount --bind -o ro "$1" usr/local/rust && mount -t proc proc proc && shift && exec chroot . "$@"'

    def shell(directory, script):
        subprocess.run(["unshare", "--mount", "sh", "-c", enter, "sh", toolchain, "env", "-i", "-C", directory, *environment,
                        "sh", "-c", script], cwd=root, stdin=subprocess.DEVNULL, check=True, timeout=BUILD_SECONDS)

    directory = "/"
    for instruction, rest in build_stage():
        if instruction == "RUN":
            shell(directory, rest)
        elif instruction == "WORKDIR":
            directory = rest
        else:
            assert (instruction, rest) == ("COPY", ". ."), f"teach this test {instruction} {rest}"
            ignored = [pattern.removeprefix("**/") for pattern in (ROOT / ".dockerignore").read_text().split()]
            shutil.copytree(ROOT, root / directory[1:], symlinks=True, ignore=shutil.ignore_patterns(*ignored))
    binaries = re.search(r"^COPY --from=build (.*) /$", (ROOT / "Dockerfile").read_text(), re.M)[1].split()
    for binary in binaries:
        shell("/", f"{binary} --version")
