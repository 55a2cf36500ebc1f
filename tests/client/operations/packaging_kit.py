"""Runs the packaging scripts of tools/ without writing to the checkout's target directory."""

import os
import subprocess

import programs
from support import ROOT


def run(*command, **options):
    """Runs a program to its end; what it said is the reason where it failed."""
    done = subprocess.run(command, capture_output=True, text=True, timeout=300, **options)
    assert done.returncode == 0, f"{' '.join(map(str, command))}: {(done.stdout + done.stderr)[-800:]}"
    return done.stdout


def build(script, directory, program):
    """Runs tools/SCRIPT in a mirror of the checkout made of symlinks, and returns the mirror's target directory."""
    programs.require("strip")  # without it the scripts would compress the debug information
    mirror = directory / "checkout"
    (mirror / "tools").mkdir(parents=True)
    for name in (f"tools/{script}", "Cargo.toml", "LICENSE", "README.md", "config", "deploy", "docs"):
        (mirror / name).symlink_to(ROOT / name)
    # The fastest compression level: the default one would take most of the test's time.
    gzip = mirror / "tools" / "gzip"
    gzip.write_text(f'#!/bin/sh\nexec "{programs.require("gzip")}" -1 "$@"\n')
    gzip.chmod(0o755)
    environment = {**os.environ, "PATH": f"{gzip.parent}:{os.environ['PATH']}", "DPKG_DEB_COMPRESSOR_LEVEL": "1"}
    run(mirror / "tools" / script, "--program", program, env=environment)
    return mirror / "target"
