"""The index of bench/, the scaling benchmark and the report: plans for described hosts, short runs, and their output."""

import importlib
import os
import re
import subprocess
import sys
from xml.etree import ElementTree

import programs
import pytest
import support

BENCH = support.ROOT / "bench"


def test_the_benchmarks_import_and_are_in_the_index(monkeypatch):
    monkeypatch.syspath_prepend(support.ROOT)
    modules = importlib.import_module("bench.run").benchmarks()
    assert sorted(re.findall(r"\| `(\w+)` \|", (BENCH / "README.md").read_text())) == sorted(modules)
    del modules["vectors"]  # needs numpy, which the tests do not install
    for module in modules.values():
        importlib.import_module(module)


@pytest.fixture
def planning(monkeypatch):
    monkeypatch.syspath_prepend(support.ROOT)
    return importlib.import_module("bench.throughput.scaling_plan")


def describe(directory, cores, threads, nodes):
    """Writes the sysfs files of a host whose siblings are adjacent and whose cores alternate between the nodes."""
    for cpu in range(cores * threads):
        core, topology = cpu // threads, directory / f"cpu{cpu}" / "topology"
        topology.mkdir(parents=True)
        (topology.parent / f"node{core % nodes}").mkdir()
        (topology / "thread_siblings_list").write_text(f"{core * threads}-{(core + 1) * threads - 1}\n")
    return set(range(cores * threads)), directory


@pytest.mark.parametrize("cores, threads, nodes, largest", [(8, 1, 1, 5), (32, 2, 1, 21), (96, 1, 1, 64), (128, 2, 2, 85), (256, 1, 4, 170)])
def test_a_large_host_keeps_the_load_off_the_servers_cores(planning, scratch, cores, threads, nodes, largest):
    host = planning.read_host(*describe(scratch, cores, threads, nodes))
    counts = host.default_shard_counts()
    assert (counts[:3], counts[-1]) == ([1, 2, 4], largest)
    for shards in counts:
        placement = host.place(shards)
        server_cores = {cpu // threads for cpu in placement.server_cpus}
        assert len(server_cores) == shards
        assert server_cores.isdisjoint(cpu // threads for cpu in placement.load_cpus)
        assert len({core % nodes for core in server_cores}) == -(-shards * nodes // cores), "as few NUMA nodes as possible"
        assert shards / 2 <= placement.load_processes <= len(placement.load_cpus)


def test_the_load_takes_siblings_before_it_shares_cpus(planning, scratch):
    host = planning.read_host(*describe(scratch, 64, 2, 2))
    assert sorted(host.place(64).load_cpus) == list(range(1, 128, 2))
    assert host.place(128).is_shared and host.place(128).load_processes == 64


def test_an_unsaturated_server_is_reported_with_the_reason(planning, scratch):
    host = planning.read_host({2, 3, 6, 7}, scratch)
    assert host.default_shard_counts() == [1, 2, 4]
    assert host.place(2).saturation(1.95, 0.5) == "yes"
    assert host.place(2).saturation(1.2, 0.99) == "no: load generator busy"
    assert host.place(2).saturation(1.2, 0.5) == "no: partly idle"
    assert host.place(4).saturation(3.0, 0.5) == "no: CPUs shared with the load"


def test_one_command_prints_the_curve_and_writes_the_chart(scratch):
    shards, chart = min(2, len(os.sched_getaffinity(0))), scratch / "new" / "chart.svg"
    options = f"--shards {shards} --rows set --variants default --keys 200 --depth 10 --rounds 1 --seconds 0.05".split()
    command = [sys.executable, BENCH / "run.py", "scaling", "--slotwise", support.default_slotwise(), "--chart", chart, *options]
    done = subprocess.run(command, capture_output=True, text=True, timeout=300)
    assert done.returncode == 0, done.stderr
    rows = [line.split(" | ") for line in done.stdout.splitlines() if line.startswith("| SET")]
    assert [int(row[1]) for row in rows] == list(range(1, shards + 1))
    assert all(row[-1].startswith(("yes", "no: ")) for row in rows)
    assert len(ElementTree.parse(chart).findall("{*}g/{*}circle")) == 2 * shards


def test_the_report_compares_three_servers(scratch):
    command = [sys.executable, BENCH / "run.py", "report", "--quick", "--only", "writes", "stalls", "persistence", "--out", scratch]
    environment = dict(os.environ, SLOTWISE=support.default_slotwise(), SLOTWISE_OPTIONS="", REDIS8=programs.peer("r8"), VALKEY9=programs.peer("v"))
    done = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=300)
    assert done.returncode == 0, done.stderr
    report = (scratch / "performance.md").read_text()
    assert re.search(r"Slotwise \S+, Redis 8\S+ and Valkey 9", report)
    for title in ("SET ×16, replica", "SET, `always`", "HGETALL"):
        assert re.search(rf"^\| {title}( \| [≈*\d,.]+){{3}} \| [\d.]+ \| [≈*\d,.]+ \([\d,.]+\) \|$", report, re.M), report
    subprocess.run([*command, "--resume"], env=environment, check=True, timeout=300)
    assert (scratch / "performance.md").read_text().partition("##")[2] == report.partition("##")[2], "finished sections are kept"


def test_the_report_has_the_sections_that_the_manual_links_to(monkeypatch):
    monkeypatch.syspath_prepend(support.ROOT)
    anchors = {heading.lower().replace(" ", "-") for heading, _ in importlib.import_module("bench.report.sections").SECTIONS.values()}
    manual = "".join(page.read_text() for page in [support.ROOT / "README.md", *support.ROOT.glob("docs/**/*.md")])
    assert set(re.findall(r"performance\.md#([\w-]+)", manual)) <= anchors
