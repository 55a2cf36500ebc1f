"""Two builds with the same version store the same formats."""

import json

import stored_formats
from support import ROOT


def test_a_stored_format_changes_only_with_the_version():
    pinned = json.loads(stored_formats.PINNED.read_text())
    assert stored_formats.describe() == pinned["formats"], "raise the version in Cargo.toml, then run tests/client/stored_formats.py"
    assert stored_formats.version() == pinned["version"], "run tests/client/stored_formats.py"
    assert f"\n## {pinned['version']}\n" in (ROOT / "docs/changelog.md").read_text()
