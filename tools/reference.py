#!/usr/bin/env python3
"""Writes the generated pages of docs/reference: commands, directives, metrics and slotwise-dump, and the list of long commands.

It starts the debug build, or $SLOTWISE, on loopback. slotwise-dump must be in the same directory.
"""

import argparse
import csv
import http.client
import os
import re
import subprocess
import sys
from collections import defaultdict
from collections.abc import Iterable, Sequence
from contextlib import closing
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parent.parent / "tests" / "blackbox" / "harness"))

import support

# Headings for the command groups whose capitalized name does not read well.
HEADINGS = {
    "geo": "Geospatial", "hyperloglog": "HyperLogLog", "pubsub": "Pub/sub", "sorted-set": "Sorted set",
    "bf": "Bloom filter", "cf": "Cuckoo filter", "cms": "Count-min sketch", "ft": "Search", "_ft": "Search", "json": "JSON",
    "tdigest": "T-digest", "topk": "Top-K", "ts": "Time series",
}
# The tables of src/shard/observe/metric_names.rs, with the prefix and the labels of their metrics.
FIELD_TABLES = {
    "FIELDS": ("redis_", ""), "NEWER_FIELDS": ("redis_", ""), "OWN_FIELDS": ("slotwise_", ""),
    "OF_PRIMARY": ("redis_", "master_host, master_port"), "OF_SHARD": ("slotwise_shard_", "shard"),
}

Metrics = dict[str, tuple[str, str, str]]  # by name: type, labels and meaning


def table(head: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    first, *rest = ("| " + " | ".join(cell.replace("|", r"\|") for cell in row) + " |" for row in (head, *rows))
    return "\n".join([first, "|---" * len(head) + "|", *rest])


def code(*words: str) -> str:
    return ", ".join(f"`{word}`" for word in words if word)


def output(*command: str) -> str:
    return subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True).stdout


def commands() -> list[str]:
    with support.slotwise() as server, server.client(resp=3) as client:
        documented, entries = client.must("COMMAND", "DOCS"), client.must("COMMAND")
    categories = {entry[0]: b" ".join(sorted(entry[6])) for parent in entries for entry in (parent, *parent[9])}
    groups = defaultdict(list)
    for name, docs in sorted(documented.items()):
        # All module commands have one group, so they are sorted by their prefix.
        group = (name.partition(b".")[0] if b"module" in docs else docs[b"group"]).decode()
        heading = "Vector set" if docs.get(b"module") == b"vectorset" else HEADINGS.get(group, group.capitalize())
        for full_name, own in [(name, docs), *sorted(docs.get(b"subcommands", {}).items())]:
            groups[heading].append([code(full_name.decode().upper().replace("|", " ")), own[b"summary"].decode(), code(categories[full_name].decode())])
    return [
        "# Commands",
        "`COMMAND DOCS name` shows a command's arguments. See also the [missing commands](../compatibility.md#missing-features), the\n"
        "[differences from Redis](differences.md) and the [long commands](execution.md#long-commands). A Sentinel has its own commands.",
        *(f"## {heading}\n\n{table(['Command', 'Summary', 'ACL categories'], rows)}" for heading, rows in sorted(groups.items())),
    ]


def command_files() -> list[tuple[str, Path]]:
    """The source files that can declare long commands, each with the name of its group."""
    source = support.ROOT / "src"
    in_folders = [*source.glob("commands/data/*/*.rs"), *source.glob("types/probabilistic/commands/*/*.rs")]
    files = [(path.parent.name, path) for path in in_folders]
    files += [("server", path) for path in source.glob("commands/server/admin/*.rs")]
    for path in source.glob("types/*/commands/*.rs"):
        type_name = path.parents[1].name
        files.append(("vector_set" if type_name == "vector" else type_name, path))
    return sorted(files)


def with_long_commands(page: str) -> str:
    """Replaces a page's list of the commands whose declarations in the command table can return a job."""
    groups = defaultdict(list)
    for group, path in command_files():
        source = path.read_text()
        for found in re.finditer(r"long!\(([\w:]+)\)[),]+ ?(?:Extent.*)?\n(?! *[\"_])", source):
            name = re.findall(r'(?:name: |command\(\s*)"([A-Z_.]+)"', source[:found.start()])[-1]
            is_subcommand = found[1].upper().endswith(f"_{name}")
            groups[group].append(found[1].upper().replace("_", " ") if is_subcommand else name)
    names = {**HEADINGS, "timeseries": "Time series"}
    rows = sorted([names.get(group, group.replace("_", " ").capitalize()), ", ".join(sorted(set(found)))] for group, found in groups.items())
    return re.sub(r"(?<=Do not edit this table. -->\n\n)(\|.*\n)+", table(["Group", "Commands"], rows) + "\n", page)


def directives() -> list[str]:
    listing = output(support.default_slotwise(), "--print-directives").splitlines()
    supported, ignored, refused = [], defaultdict(list), []
    for row in sorted(csv.DictReader(listing, delimiter="\t", quoting=csv.QUOTE_NONE), key=lambda row: row["name"]):
        names = code(row["name"], row["alias"])
        if row["support"] == "supported":
            supported.append([names, code(row["default"]), row["values"], row["change"]])
        elif row["support"] == "ignored":
            ignored[row["reason"]].append(names)
        else:
            refused.append([names, row["reason"]])
    return [
        "# Directives",
        "Slotwise recognizes the directives of Redis 7.0 to 8.10 and Valkey 7.2 to 9.2: in files, on the command line and in CONFIG GET, SET and\n"
        "REWRITE. An existing `redis.conf` or `valkey.conf` works unless it has a [refused](#refused) setting. See also the\n"
        "[differences in parsing](differences.md#configuration).",
        "## Supported",
        "[config/slotwise.conf](../../config/slotwise.conf) explains these, except for a few that serve tests. CONFIG SET changes a *protected*\n"
        "one only with `enable-protected-configs`.",
        table(["Directive and alias", "Default", "Choices", "Changed at"], supported),
        "## Accepted without effect",
        "These are stored and shown by CONFIG GET. Ignoring them breaks no guarantee. One log line at startup names those that are set to a\n"
        "non-default value.",
        table(["Why", "Directives"], ([reason, ", ".join(names)] for reason, names in ignored.items())),
        "## Refused",
        "If one of these has a value that requests a missing feature, startup fails and CONFIG SET returns an error. The message names the\n"
        "feature and what to set instead. The `cluster-` directives are refused only in cluster mode.",
        table(["Directive", "What is missing"], refused),
    ]


def scrape(port: int, *awaited: str) -> Metrics:
    """The metrics of a server, once its text has all that is `awaited`."""
    def complete_text() -> str:
        with closing(http.client.HTTPConnection("127.0.0.1", port, timeout=support.WAIT_SECONDS_MIN)) as connection:
            try:
                connection.request("GET", "/metrics")
            except ConnectionRefusedError:
                return ""
            text = connection.getresponse().read().decode()
        return text if all(part in text for part in awaited) else ""

    families = re.findall(r"^# HELP (\w+) (.*)\n# TYPE \w+ (\w+)\n(.*)", support.wait_until(complete_text, 60, f"the metrics {awaited}"), re.M)
    return {name: (kind, ", ".join(re.findall(r'(\w+)="', sample)), meaning) for name, meaning, kind, sample in families}


def computed_metrics() -> Metrics:
    """Scrapes a server in each role, after requests that make its conditional metrics appear."""
    ports = [support.free_port() for _ in range(5)]
    with support.slotwise(shards=2, extra=["--http-port", str(ports[0])]) as primary, primary.client() as client:
        client.pipeline([("SET", "key", 1, "EX", 9000), ("LLEN", "key"), ("EVAL", "return 1", 8, *"abcdefgh")])
        with support.slotwise(extra=["--http-port", str(ports[1]), "--replicaof", "127.0.0.1", str(primary.port)]):
            found = scrape(ports[0], "connected_slave_lag", "db_avg_ttl", "redis_errors_total", "cross_shard_scripts", "cross_shard_commands",
                           "commands_latencies", "latency_percentiles", "request_duration")
            found |= scrape(ports[1], "redis_slave_info")
        file = Path(primary.dir, "sentinel.conf")
        file.write_text(f"bind 127.0.0.1\nhttp-port {ports[2]}\nsentinel monitor primary 127.0.0.1 {primary.port} 1\n")
        with support.Server("sentinel", [primary.command[0], str(file), "--sentinel", "--port", "{port}"]):
            found |= scrape(ports[2], "redis_sentinel_master_status")
    absent = [f"127.0.0.1:{support.free_port()}" for _ in range(3)]
    with support.slotwise(extra=["--http-port", str(ports[4]), "--group-name", "jobs", "--group-members", *absent,
                                 "--group-sentinel-port", str(support.free_port())]):
        found |= scrape(ports[4], "slotwise_group_state")
    options = f"--http-port {ports[3]} --cluster-enabled yes --cluster-lossless yes --cluster-rebalance on --availability-zone a"
    with support.slotwise(extra=options.split()) as node, node.client() as client:
        client.must("CLUSTER", "ADDSLOTSRANGE", 0, 16383)
        return found | scrape(ports[3], "lossless_enabled 1", "lossless_in_sync 1", "lossless_group_copies", "survives_zone_loss", "rebalance_state")


def metrics() -> list[str]:
    found = computed_metrics()
    # Many fields of INFO exist only in some states, so these come from the source.
    source = (support.ROOT / "src/shard/observe/metric_names.rs").read_text()
    for name, body in re.findall(r"const (\w+): &\[Field\] = &\[(.*?)\];", source, re.S):
        prefix, labels = FIELD_TABLES[name]
        for field, metric, kind in re.findall(r'"([^"]+)",\s*"(\w+)",\s*(Gauge|Counter)', body):
            found[prefix + metric] = (kind.lower(), labels, code(field))
    parts = ["# Metrics",
             "`/metrics` has those that apply to the server's role and settings. A meaning such as `used_memory` is a field of INFO or CLUSTER INFO.\n"
             "See [Monitor and tune](../monitoring.md#prometheus) for the setup, and the [monitoring reference](monitoring.md) for interpretation."]
    for heading, prefix in (("Only in Slotwise", "slotwise_"), ("As in redis_exporter", "redis_")):
        rows = ([code(name), *cells] for name, cells in sorted(found.items()) if name.startswith(prefix))
        parts += [f"## {heading}", table(["Metric", "Type", "Labels", "Meaning"], rows)]
    return parts


def dump_tool() -> list[str]:
    program = str(Path(support.default_slotwise()).with_name("slotwise-dump"))
    parts = ["# slotwise-dump", "[Persistence and backup](../persistence.md) has the procedures, and the [backup reference](backup.md) the details."]
    for name in re.findall(r"^  (?!help)([a-z][\w-]*)  ", output(program, "--help"), re.M):
        usage = re.sub(r" +\n", "\n", output(program, name, "--help"))
        parts += [f"## {name}", f"```text\n{usage}```"]
    return parts


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--out", type=Path, metavar="DIR", default=support.ROOT / "docs" / "reference", help="default: docs/reference")
    directory = parser.parse_args().out
    if not os.access(os.environ.setdefault("SLOTWISE", str(support.ROOT / "target/debug/slotwise")), os.X_OK):
        parser.error(f"{os.environ['SLOTWISE']} is not an executable: run `cargo build --bins`")
    for name, generate in (("commands", commands), ("directives", directives), ("metrics", metrics), ("slotwise-dump", dump_tool)):
        title, *parts = generate()
        (directory / f"{name}.md").write_text("\n\n".join([title, "<!-- Generated by tools/reference.py. Do not edit. -->", *parts]) + "\n")
    (directory / "execution.md").write_text(with_long_commands((support.ROOT / "docs/reference/execution.md").read_text()))


if __name__ == "__main__":
    main()
