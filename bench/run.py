#!/usr/bin/env python3
"""Runs a benchmark, with the test harness (tests/blackbox/harness) on the import path. bench/README.md describes each."""

import argparse
import os
import runpy
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]


def benchmarks() -> dict[str, str]:
    """The module of each benchmark, by name. A benchmark is a file that parses a command line."""
    files = (path for path in ROOT.glob("bench/*/*.py") if "argparse.ArgumentParser(" in path.read_text())
    return {path.stem: f"bench.{path.parent.name}.{path.stem}" for path in files}


def main() -> None:
    modules = benchmarks()
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("name", choices=sorted(modules))
    parser.add_argument("arguments", nargs=argparse.REMAINDER, default=[], help="the benchmark's own; try --help")
    options = parser.parse_args(sys.argv[1:] or ["--help"])
    sys.argv = [f"bench/run.py {options.name}", *options.arguments]
    sys.path[:1] = [str(ROOT), str(ROOT / "tests" / "blackbox" / "harness")]
    os.environ.setdefault("SLOTWISE", str(ROOT / "target" / "release" / "slotwise"))
    import support

    support.EXTRA_ARGUMENTS[:] = ["--save", ""]  # an automatic snapshot would disturb the measurement
    runpy.run_module(modules[options.name], run_name="__main__")


if __name__ == "__main__":
    main()
