"""COMMAND, COMMAND INFO and COMMAND DOCS say the same as redis-server 7.2.4's, for every command that both have.

What that server says is kept in stored/commands-7.2.4.json.xz (see command_metadata.py). Sentences (summaries, complexities, remarks
in histories, notes) are our own, so only their presence is compared. Intended differences are listed in INTENDED.
"""

import pytest
from command_metadata import everything, stored

pytestmark = [pytest.mark.shards(1), pytest.mark.parametrize("resp", [2, 3], ids=["resp2", "resp3"])]

# The fields that differ, and their commands. "command" means that Redis 7.2.4 lacks the command.
INTENDED = [
    # added in Valkey
    ("command", "cluster|slot-stats client|capa clusterscan commandlog commandlog|get commandlog|help commandlog|len commandlog|reset delifeq "
                "script|show"),
    # added in Valkey 9.2
    ("command", "acl|delrole acl|getrole acl|roles acl|setrole"),
    # options added in Valkey
    ("arguments", "geosearch geosearchstore zrange zrangebylex zrangebyscore zrevrange zrevrangebylex zrevrangebyscore zscan"),
    ("arity arguments", "move sismember"),
    # of Redis Enterprise
    ("command", "client|maint_notifications"),
    # added after Redis 7.2
    ("command", "hexpire hexpireat hexpiretime hgetdel hgetex hpersist hpexpire hpexpireat hpexpiretime hpttl hsetex httl delex digest increx "
                "msetex xackdel xcfgset xdelex xidmprecord xnack"),
    # added after Redis 7.2
    ("command", "arcount ardel ardelrange arget argetrange argrep arinfo arinsert arlastitems arlen armget armset arnext arop arring arscan "
                "arseek arset"),
    # added in Redis 8.10
    ("command", "backup backup|abort backup|cleanup backup|help backup|list backup|seal backup|start backup|status blmovem himport "
                "himport|discard himport|discardall himport|help himport|prepare himport|set lmovem sdiffcard sunioncard"),
    # automatic rebalancing, which only Slotwise has
    ("command", "cluster|rebalance"),
    # atomic slot migration, added in Redis 8.4 and Valkey 9.0
    ("command", "trimslots cluster|flushslot cluster|syncslots cluster|migration cluster|migrateslots cluster|getslotmigrations "
                "cluster|cancelslotmigrations"),
    # options added after Redis 7.2
    ("arguments history", "set hscan bitop xadd xreadgroup xtrim"),
    # TIMEOUT, added in Valkey
    ("arguments history", "cluster|setslot"),
    # options added after Redis 7.2
    ("arguments", "client|kill xread zinter zinterstore zunion zunionstore"),
    # added in Redis 8.6
    ("command", "hotkeys hotkeys|get hotkeys|help hotkeys|reset hotkeys|start hotkeys|stop"),
    # Internal: replicates a migration intent.
    ("command", "migrate-intent"),
]
# Commands that joined @blocking after Redis 7.2.
NEWLY_BLOCKING = ("wait", "waitaof")


def explained():
    known = {(name, field) for fields, names in INTENDED for name in names.split() for field in fields.split()}
    return known | {(name, "ACL categories") for name in NEWLY_BLOCKING}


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
    found += [f"INTENDED lists {part} of {name}, which does not differ" for name, part in sorted(known - used)]
    assert not found, "\n".join(found)


def test_command_info_equals_that_of_redis_byte_for_byte(servers, server, resp):
    """For commands whose reply has a fixed order and no text of ours: those without subcommands and notes."""
    with servers.redis7() as other, server.client(resp) as ours, other.client(resp) as theirs:
        for name in ("get", "watch", "echo", "client|id", "config|get", "nosuch", "zadd", "mset"):
            ours.send("COMMAND", "INFO", name)
            theirs.send("COMMAND", "INFO", name)
            assert ours.read()[1] == theirs.read()[1], name
