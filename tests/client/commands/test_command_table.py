"""COMMAND, COMMAND INFO and COMMAND DOCS say the same as redis-server 7.2.4's, for every command that both have.

What that server says is kept in stored/commands-7.2.4.json.xz (see command_metadata.py). Sentences (summaries, complexities, remarks
in histories, notes) are our own, so only their presence is compared. Intended differences are listed in docs/compatibility.md.
"""

import re

import pytest
from command_metadata import everything, stored
from support import ROOT

pytestmark = [pytest.mark.shards(1), pytest.mark.parametrize("resp", [2, 3], ids=["resp2", "resp3"])]


def explained():
    """What docs/compatibility.md says differs: (command, field) of the rows of its table."""
    text_of = (ROOT / "docs" / "compatibility.md").read_text()
    section = re.search(r"^## The command table beside.*?(?=^## |\Z)", text_of, re.S | re.M)
    assert section, "docs/compatibility.md has no section about the command table"
    rows = re.findall(r"^\| (`.*`) \| ([a-z_, ]+) \| (.+) \|$", section[0], re.M)
    found = {
        (name, field.strip())
        for names, fields, _ in rows
        for name in re.findall(r"`([^`]+)`", names)
        for field in fields.split(",")
    }
    return found


def differences(ours, theirs, known, used):
    """Lines about what differs and is not known; what is known and differs goes into `used`."""
    found = []
    for name in sorted(theirs["COMMAND INFO"].keys() - ours["COMMAND INFO"].keys()):
        # A container that is missing takes its subcommands along.
        rows = {(name, "missing"), (name.split("|")[0], "missing")} & known
        used |= rows
        if not rows:
            found.append(f"{name}: missing here")
    for answer, commands in ours.items():
        for name, parts in commands.items():
            if ours["COMMAND DOCS"][name]["group"] == "module":
                continue  # the reference has no modules
            reference = theirs[answer].get(name)
            if reference is None:
                used.add((name, "command"))
                if (name, "command") not in known:
                    found.append(f"{answer} {name}: the reference has no such command")
                continue
            for part in sorted(parts.keys() | reference.keys()):
                if parts.get(part) == reference.get(part):
                    continue
                used.add((name, part))
                if (name, part) in known:
                    continue
                found.append(f"{answer} {name}, {part}:\n  ours   {parts.get(part)}\n  theirs {reference.get(part)}")
    return found


def test_the_command_table_differs_from_that_of_redis_exactly_as_documented(servers, resp):
    known, used = explained(), set()
    with servers.slotwise("--compat-version", "7.2").start().client(resp) as client:
        found = differences(everything(client), stored(), known, used)
    found += [f"docs/compatibility.md explains {part} of {name}, which does not differ" for name, part in sorted(known - used)]
    assert not found, "\n".join(found)


def test_command_info_equals_that_of_redis_byte_for_byte(servers, server, resp):
    """For commands whose reply has a fixed order and no text of ours: those without subcommands and notes."""
    with servers.redis7() as other, server.client(resp) as ours, other.client(resp) as theirs:
        for name in ("get", "watch", "echo", "client|id", "config|get", "nosuch", "zadd", "mset"):
            ours.send("COMMAND", "INFO", name)
            theirs.send("COMMAND", "INFO", name)
            assert ours.read()[1] == theirs.read()[1], name
