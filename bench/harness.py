"""Makes the test harness (tests/client) importable by benchmarks. Import it before any module from there."""

import sys
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parent.parent / "tests" / "client"))

import support

support.EXTRA_ARGUMENTS[:] = ["--save", ""]  # an automatic snapshot would disturb the measurement
