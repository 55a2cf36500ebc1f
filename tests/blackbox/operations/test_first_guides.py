"""The examples of "Getting started" and "How Slotwise works" give the results that those guides state."""

import re
import subprocess
import sys

import programs
import pytest
from manual_kit import commands, program_text
from support import ROOT

GETTING_STARTED = "docs/getting-started.md"
HOW_IT_WORKS = "docs/how-it-works.md"


def replies_in_comments(lines):
    return [line.rpartition(" # ")[2] for line in lines]


def start_server(machine):
    """Starts the server as the guide does. Returns the commands that follow in that section."""
    start, *first_commands = commands(GETTING_STARTED, "Run the server")
    machine.run_line(f"{start} --dir /tmp --http-port 9121")
    return first_commands


def run_program(machine, interpreter, language, file_name):
    """Runs the guide's program in this language against the server, and returns its output."""
    path = machine.root / file_name
    path.write_text(program_text(GETTING_STARTED, language).replace("6379", str(machine.ports[6379])))
    return subprocess.run([interpreter, path], check=True, stdout=subprocess.PIPE, text=True, timeout=120).stdout.strip()


def test_the_first_commands_give_the_replies_in_their_comments(machine):
    lines = start_server(machine) + commands(GETTING_STARTED, "Try JSON and search") + commands(GETTING_STARTED, "Open the dashboard")
    assert machine.run(lines) == replies_in_comments(lines)


def test_the_python_program_prints_what_the_guide_says(machine):
    start_server(machine)
    output = run_program(machine, sys.executable, "python", "example.py")
    assert f"prints `{output}`" in (ROOT / GETTING_STARTED).read_text()
    assert machine.contents() == {b"points:alice": b"90", b"points:bob": b"110"}


def test_the_node_program_prints_what_the_guide_says(machine):
    node = programs.node()
    packages = ROOT / "target/node/node_modules"
    if not (packages / "redis").is_dir():
        pytest.skip(f"node-redis is not installed in {packages}; run {programs.INSTALL}")
    (machine.root / "node_modules").symlink_to(packages)
    start_server(machine)
    output = run_program(machine, node, "js", "example.mjs")
    assert f"prints `{output}`" in (ROOT / GETTING_STARTED).read_text()
    assert machine.call("TTL", "session:42") > 0


def test_the_benchmark_writes_to_every_shard(machine):
    machine.wrap("redis-benchmark", programs.require("redis-benchmark"), "-p", machine.ports[6379])
    machine.run_line("slotwise --shards 4")
    [benchmark] = commands(GETTING_STARTED, "Run redis-benchmark")
    output = machine.run_line(re.sub(r"-n \d+", "-n 10000", benchmark))
    assert re.findall(r"(\w+): [\d.]+ requests per second", output) == ["SET", "GET"]
    key_counts = re.findall(r"^shard\d+:.*?\bkeys=(\d+)", machine.call("INFO", "shards").decode(), re.M)
    assert len(key_counts) == 4 and all(int(count) > 1000 for count in key_counts)


@pytest.mark.parametrize("heading, exclusive_requests", [("What crossing shards costs", 1), ("When hash tags help", 0)])
def test_a_hash_tag_keeps_lmove_off_the_exclusive_path(machine, heading, exclusive_requests):
    *_, moved_element, execution_info = machine.run(commands(HOW_IT_WORKS, heading))
    assert moved_element == "book"
    assert f"requests_exclusive:{exclusive_requests}" in execution_info.split()
