"""What COMMAND and COMMAND DOCS say, in a comparable form, and the stored answers of redis-server 7.2.4.

To regenerate the stored answers:

    PYTHONPATH=tests/blackbox/harness python3 tests/blackbox/commands/command_metadata.py PATH-OF-REDIS-SERVER
"""

import json
import lzma
import re
import sys

from support import ROOT, redis

REFERENCE = ROOT / "tests" / "blackbox" / "stored" / "commands-7.2.4.json.xz"


def pairs(value):
    """A map, whichever version of the protocol it came in."""
    if isinstance(value, dict):
        return {text(key): item for key, item in value.items()}
    return {text(value[i]): value[i + 1] for i in range(0, len(value), 2)}


def text(value):
    return value.decode() if isinstance(value, bytes) else value


def plain(value):
    """Bytes to text, all the way down."""
    if isinstance(value, (list, tuple)):
        return [plain(item) for item in value]
    if isinstance(value, dict):
        return {text(key): plain(item) for key, item in value.items()}
    return text(value)


def of_key_spec(spec):
    spec = pairs(spec)
    found = {name: plain(spec[name]) for name in spec if name not in ("notes", "begin_search", "find_keys")}
    found["flags"] = sorted(found["flags"])
    found["notes"] = "notes" in spec
    for part in ("begin_search", "find_keys"):
        search = pairs(spec[part])
        found[part] = [text(search["type"]), pairs(plain(search["spec"]))]
    return found


def of_info(info):
    """One entry of COMMAND as a dict of comparable parts, and those of its subcommands by name."""
    name = text(info[0])
    found = {
        name: {
            "arity": info[1],
            "flags": sorted(plain(info[2])),
            "first key, last key, step": info[3:6],
            "ACL categories": sorted(plain(info[6])),
            "tips": sorted(plain(info[7])),
            "key specifications": [of_key_spec(spec) for spec in info[8]],
        }
    }
    for sub in info[9]:
        found.update(of_info(sub))
    return found


def of_arguments(arguments):
    found = []
    for argument in arguments:
        argument = pairs(argument)
        part = {name: plain(argument[name]) for name in argument if name not in ("arguments", "flags")}
        part["flags"] = sorted(plain(argument.get("flags", [])))
        part["arguments"] = of_arguments(argument.get("arguments", []))
        found.append(part)
    return found


def of_docs(docs):
    """COMMAND DOCS as a dict of comparable parts by name, subcommands included."""
    found = {}
    for name, one in pairs(docs).items():
        one = pairs(one)
        found[name] = {
            part: sorted(plain(value)) if part == "doc_flags" else plain(value)
            for part, value in one.items()
            if part not in ("summary", "complexity", "history", "arguments", "subcommands")
        }
        if "replaced_by" in one:
            # The commands and options it names.
            found[name]["replaced_by"] = re.findall(r"`!?([^`]+)`", text(one["replaced_by"]))
        found[name]["summary"] = bool(one.get("summary"))
        found[name]["complexity"] = bool(one.get("complexity"))
        # The versions of a history in their order, each with whether something is said about it.
        found[name]["history"] = [[text(version), bool(change)] for version, change in one.get("history", [])]
        found[name]["arguments"] = of_arguments(one.get("arguments", []))
        if "subcommands" in one:
            found.update(of_docs(one["subcommands"]))
    return found


def everything(client):
    """All answers of one server, by what they are about."""
    info = {}
    for entry in client.must("COMMAND"):
        info.update(of_info(entry))
    return {
        "COMMAND INFO": info,
        "COMMAND DOCS": of_docs(client.must("COMMAND", "DOCS")),
    }


def stored():
    return json.loads(lzma.decompress(REFERENCE.read_bytes()))


def store(server):
    with server.client(3) as client:
        content = json.dumps(everything(client), sort_keys=True, separators=(",", ":"))
    REFERENCE.write_bytes(lzma.compress(content.encode()))


if __name__ == "__main__":
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    with redis(sys.argv[1]) as started:
        store(started)
