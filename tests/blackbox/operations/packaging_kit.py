"""Runs the packaging scripts of tools/, and installs their results, without changing the checkout or this machine."""

import os
import shutil
import subprocess
import tempfile
from pathlib import Path

import programs
import pytest
import support
from support import ROOT


def run(*command, timeout=300, **options):
    """Runs a program to its end; what it said is the reason where it failed."""
    done = subprocess.run(command, capture_output=True, text=True, timeout=timeout, **options)
    assert done.returncode == 0, f"{' '.join(map(str, command))}: {(done.stdout + done.stderr)[-800:]}"
    return done.stdout


def build(script, directory, program):
    """Runs tools/SCRIPT in a mirror of the checkout made of symlinks, and returns the mirror's target directory."""
    programs.require("strip")  # without it the scripts would compress the debug information
    mirror = directory / "checkout"
    (mirror / "tools").mkdir(parents=True)
    for name in (f"tools/{script}", "tools/man.sh", "tools/notices.sh", "Cargo.toml", "LICENSE", "README.md", "config", "deploy", "docs"):
        (mirror / name).symlink_to(ROOT / name)
    # The fastest compression level: the default one would take most of the test's time.
    gzip = mirror / "tools" / "gzip"
    gzip.write_text(f'#!/bin/sh\nexec "{programs.require("gzip")}" -1 "$@"\n')
    gzip.chmod(0o755)
    environment = {**os.environ, "PATH": f"{gzip.parent}:{os.environ['PATH']}", "DPKG_DEB_COMPRESSOR_LEVEL": "1"}
    run(mirror / "tools" / script, "--program", program, env=environment)
    return mirror / "target"


class Root:
    """This machine's file system, with a layer of its own for all that is written."""

    def __init__(self, stack):
        self.dir = Path(tempfile.mkdtemp(prefix="package-", dir=support.scratch_root()))
        stack.callback(shutil.rmtree, self.dir, ignore_errors=True)
        layer, self.path = self.dir / "layer", self.dir / "root"
        for directory in (layer, self.path):
            directory.mkdir()
        # A layer must not lie on an overlay itself, as the root of a container does.
        try:
            self.mount(stack, layer, "-t", "tmpfs", "tmpfs")
            for name in ("upper", "work"):
                (layer / name).mkdir()
            self.mount(stack, self.path, "-t", "overlay", "overlay", "-o", f"lowerdir=/,upperdir={layer}/upper,workdir={layer}/work")
        except AssertionError as problem:
            pytest.skip(f"cannot mount an overlay on the root file system: {problem}")
        self.mount(stack, self.path / "proc", "-t", "proc", "proc")
        self.mount(stack, self.path / "dev", "--bind", "/dev")

    @staticmethod
    def mount(stack, place, *how):
        run("mount", *how, str(place))
        stack.callback(subprocess.run, ["umount", "-l", str(place)], capture_output=True, timeout=60)

    def run(self, *command):
        return run("chroot", str(self.path), *command)

    def install(self, package):
        (self.path / "var/lib/man-db/auto-update").unlink(missing_ok=True)  # indexing all man pages takes seconds
        shutil.copy(package, self.path / "slotwise.deb")
        self.run("dpkg", "-i", "/slotwise.deb")
