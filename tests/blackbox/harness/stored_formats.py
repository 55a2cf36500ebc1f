"""Describes the formats that Slotwise stores, and pins that description to the version in Cargo.toml.

After a change of a format, raise the version, update docs/reference/deployment.md and the changelog, build the server, and run this file.
"""

import argparse
import hashlib
import json
import re
import sys
import tomllib
from pathlib import Path

import support
from support import ROOT, wait_until

PINNED = ROOT / "tests/blackbox/stored/formats.json"
FAR_FUTURE_MS = 4_000_000_000_000
# Commands that create the key K. Their results depend on neither time nor chance.
SAMPLES = {
    "string": ["SET K text"],
    "integer": ["SET K 12345"],
    "hyperloglog": ["PFADD K a b c"],
    "list": ["RPUSH K a 1"],
    "intset": ["SADD K 1 70000"],
    "set": ["SADD K a"],
    "sorted-set": ["ZADD K 1.5 a 2 b"],
    "large-sorted-set": [f"ZADD K 1.5 {'a' * 70}"],
    "hash": ["HSET K a 1 b 2"],
    "large-hash": [f"HSET K a {'a' * 70}"],
    "hash-with-ttl": ["HSET K a 1", f"HPEXPIREAT K {FAR_FUTURE_MS} FIELDS 1 a"],
    "stream": ["XADD K 1-1 a 1", "XGROUP CREATE K group 0"],
    "idempotent-stream": [f"XADD K {FAR_FUTURE_MS}-1 a 1", "XADD K IDMP producer id * a 2"],
    "array": ["ARSET K 5 text 1 1.5"],
    "json": ['JSON.SET K $ {"a":[1,2.5,"b",null]}'],
    "bloom": ["BF.RESERVE K 0.01 10", "BF.ADD K a"],
    "cuckoo": ["CF.RESERVE K 16", "CF.ADD K a"],
    "count-min": ["CMS.INITBYDIM K 4 2", "CMS.INCRBY K a 3"],
    "top-k": ["TOPK.RESERVE K 2", "TOPK.ADD K a"],
    "t-digest": ["TDIGEST.CREATE K", "TDIGEST.ADD K 1 2 3"],
    "time-series": ["TS.ADD K 1 1.5 CHUNK_SIZE 48 LABELS a b", "TS.ADD K 2 2.5"],
    "vector-set": ["VADD K VALUES 2 1 0 a"],
    "suggestions": ["FT.SUGADD K word 1 PAYLOAD text"],
}


def version():
    return tomllib.loads((ROOT / "Cargo.toml").read_text())["workspace"]["package"]["version"]


def create(client, keys):
    for key in keys:
        for command in SAMPLES[key]:
            client.must(*(key if word == "K" else word for word in command.split()))


def digest(data):
    return f"{len(data)} bytes, {hashlib.sha256(data).hexdigest()[:16]}"


def split_snapshot(data):
    """The names of the leading AUX fields of an uncompressed snapshot, and what follows them, without the checksum."""
    at, strings = len("REDIS0010"), []
    while len(strings) % 2 or data[at] == 0xFA:
        at += len(strings) % 2 == 0
        kind, size = divmod(data[at], 64)
        if kind == 1:
            at += 1
            size = size * 256 + data[at]
        elif kind == 3:  # an integer
            size = 1 << size
        strings.append(data[at + 1:at + 1 + size])
        at += 1 + size
    return [name.decode() for name in strings[::2]], data[at:-8]


def written_formats():
    """What a server writes for fixed data."""
    options = ("--appendonly", "yes", "--appendfsync", "always", "--rdbcompression", "no")
    with support.slotwise(shards=2, extra=options) as server, server.client() as client:
        wait_until(lambda: b"aof_rewrite_in_progress:0" in client.must("INFO", "persistence"), 20, "the first AOF")
        client.must(*"FT.CREATE index PREFIX 1 doc: SCHEMA t TEXT g TAG n NUMERIC p GEO v VECTOR HNSW 6 TYPE FLOAT32 DIM 2 DISTANCE_METRIC L2".split())
        client.must("FT.DICTADD", "dictionary", "word")
        client.must("FUNCTION", "LOAD", "#!lua name=library\nredis.register_function('one', function() return 1 end)")
        client.must("SET", "key", "value", "PXAT", FAR_FUTURE_MS)
        client.must("SAVE")
        snapshot = Path(server.dir, "dump.rdb").read_bytes()
        fields, body = split_snapshot(snapshot)
        create(client, SAMPLES)
        client.must("MSET", *range(20))
        wait_until(lambda: b"mem_aof_buffer:0" in client.must("INFO", "memory"), 20, "the journal's write-back")
        aof = Path(server.dir, "appendonlydir")
        logs = b"".join(path.read_bytes() for path in aof.glob("*.incr.aof"))
        # Epochs are written by a timer, and unlisted appends depend on the timing of the cores.
        annotations = {re.sub(r"[0-9a-f]+", "N", line.decode()) for line in re.findall(rb"^#(?!EPOCH|UNLISTED)[A-Z]+:[^\r]*", logs, re.M)}
        lines = [line.split() for line in (aof / "slotwise.manifest").read_text().splitlines()]
        return {
            **{f"value {key}": digest(client.must("DUMP", key)) for key in SAMPLES},
            "snapshot": f"{snapshot[:9].decode()}, {digest(body)}",
            "snapshot fields": sorted(fields),
            "manifest lines": sorted({f"{name} with {len(rest)} fields" for name, *rest in lines if name not in ("boot", "taken")}),
            "log annotations": sorted(annotations),
        }


def source(folder, without="test|simulation"):
    """The Rust code of a folder, without comments, tests, and the files whose paths match a pattern."""
    files = (path for path in sorted((ROOT / folder).rglob("*.rs")) if not re.search(without, str(path.relative_to(ROOT))))
    return "".join(re.sub(r"^ *//.*\n|(?s:^#\[cfg\(test\)\]\nmod \w+ \{.*)", "", path.read_text(), flags=re.M) for path in files)


def declared_formats():
    """What only a cluster writes: the names of versioned formats, and the types from which Borsh derives the layout of files."""
    formats = {
        "names": sorted(set(re.findall(r'"(slotwise-[a-z-]+[ -]\d+)', source("src"), re.I))),
        "cluster backup": re.search(r"const VERSION: \w+ = (\d+)", (ROOT / "src/recovery/backup/index.rs").read_text())[1],
    }
    recovery = source("src/recovery", without="test|backup/")
    borsh_type = re.compile(r"BorshSerialize[^;{]*?(?:struct|enum) (\w+) ?(\(.*?\);|\{.*?\n\})", re.S)
    declared = borsh_type.findall(source("src/cluster") + recovery)
    types = dict(declared)
    stored = ["DurableState", "SavedChanges", "Command"]  # an entry of the Raft log holds an encoded Command
    stored += [name for name, _ in borsh_type.findall(recovery)]
    for name in stored:
        assert [other for other, _ in declared].count(name) == 1, f"Two types are named {name}. Rename one, so that the stored one is pinned."
        formats[f"type {name}"] = " ".join(re.sub(r"\bpub(\(.*?\))? |\w+: ", "", types[name]).split())
        stored += sorted(set(re.findall(r"\w+", types[name])).intersection(types).difference(stored))
    return formats


def describe():
    return {**written_formats(), **declared_formats()}


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--unreleased", action="store_true", help="keep the version, because no build with it has been released")
    is_unreleased = parser.parse_args().unreleased
    pinned, formats = json.loads(PINNED.read_text()), describe()
    changed = sorted(name for name in formats | pinned["formats"] if formats.get(name) != pinned["formats"].get(name))
    print(f"Changed: {', '.join(changed) or 'nothing'}")
    if changed and pinned["version"] == version() and not is_unreleased:
        sys.exit(f"Version {version()} has other formats. Raise the version in Cargo.toml, or pass --unreleased.")
    PINNED.write_text(json.dumps({"version": version(), "formats": formats}, indent=1, sort_keys=True) + "\n")


if __name__ == "__main__":
    main()
