"""docs/commands.md matches the server's command table."""

import subprocess
import sys

import pytest
from support import ROOT

pytestmark = pytest.mark.shards(1)

OUT_OF_DATE = "docs/commands.md is out of date. Start this build and run: python3 tools/command_list.py PORT > docs/commands.md"


def test_the_command_list_is_up_to_date(server):
    script = ROOT / "tools" / "command_list.py"
    generated = subprocess.run([sys.executable, script, str(server.port)], stdout=subprocess.PIPE, text=True, check=True).stdout
    assert (ROOT / "docs" / "commands.md").read_text() == generated, OUT_OF_DATE
