"""The index of bench/, the scaling benchmark and the report: plans for described hosts, short runs, and their output."""

import importlib
import json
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


RATIO = r"\**[\d.]+, (better|worse|no clear difference)\**"

# Stands in for Dragonfly. It records its flags, stores strings, and refuses scripts.
MOCK_DRAGONFLY = r"""
import json, socketserver, sys

flags = dict(argument.partition("=")[::2] for argument in sys.argv[1:])
with open(sys.argv[0] + ".flags", "w") as record:
    json.dump(flags, record)
strings = {}


def bulk(value):
    return b"$%d\r\n%s\r\n" % (len(value), value)


def answer(command, *arguments):
    if command == b"PING":
        return b"+PONG\r\n"
    if command == b"INFO":
        return bulk(b"redis_version:7.4.0\r\ndragonfly_version:df-v1.2.3\r\n")
    if command in (b"SET", b"MSET"):
        strings.update(zip(arguments[::2], arguments[1::2]))
        return b"+OK\r\n"
    if command == b"GET":
        return bulk(strings[arguments[0]])
    if command == b"MGET":
        return b"*%d\r\n" % len(arguments) + b"".join(bulk(strings[key]) for key in arguments)
    return b"-ERR unknown command\r\n"


class Connection(socketserver.StreamRequestHandler):
    def handle(self):
        while header := self.rfile.readline():
            request = [self.rfile.read(int(self.rfile.readline()[1:]) + 2)[:-2] for _ in range(int(header[1:]))]
            self.wfile.write(answer(*request))


class Server(socketserver.ThreadingTCPServer):
    allow_reuse_address = True
    request_queue_size = 128


assert flags["--bind"] == "127.0.0.1"
Server((flags["--bind"], int(flags["--port"])), Connection).serve_forever()
"""


def quick_report(directory, *arguments, dragonfly=""):
    command = [sys.executable, BENCH / "run.py", "report", "--quick", "--out", directory, *arguments]
    environment = dict(os.environ, SLOTWISE=support.default_slotwise(), SLOTWISE_OPTIONS="", REDIS8=programs.peer("r8"), VALKEY9=programs.peer("v"),
                       DRAGONFLY=str(dragonfly))
    return subprocess.run(command, env=environment, capture_output=True, text=True, timeout=600)


def has_row(report, title, *cells):
    return re.search(rf"^\| {' [|] '.join([title, *cells])} \|$", report, re.M) is not None


def test_the_report_compares_three_servers(scratch):
    sections = ("--only", "writes", "aof", "stalls", "persistence")
    done = quick_report(scratch, *sections)
    assert done.returncode == 0, done.stderr
    report = (scratch / "performance.md").read_text()
    assert re.search(r"Slotwise \S+, Redis 8\S+ and Valkey 9", report) and "Dragonfly was not measured in this run" in report
    for title in ("SET in pipelines of 16, `appendfsync everysec`, with a replica", "SET, `appendfsync always`", "SET from one client, `always`"):
        assert has_row(report, title, RATIO, RATIO), report
    for title in ("HGETALL", "Duration of BGSAVE, in seconds"):
        assert has_row(report, title, r"[\d,.]+", RATIO, RATIO), report
    assert quick_report(scratch, *sections, "--resume").returncode == 0
    assert (scratch / "performance.md").read_text() == report, "finished sections are kept"


def test_dragonfly_is_a_further_peer_where_it_can_do_the_work(scratch):
    mock = scratch / "dragonfly"
    mock.write_text(f"#!{sys.executable}{MOCK_DRAGONFLY}")
    mock.chmod(0o755)
    done = quick_report(scratch, "--only", "throughput", "values", dragonfly=mock)
    assert done.returncode == 0, done.stderr
    report = (scratch / "performance.md").read_text()
    for title in ("GET", "MGET of 10 keys", "GET of 4 KB in pipelines of 16", "SET of 32 KB"):
        assert has_row(report, title, RATIO, RATIO, RATIO), report
    for title in ("EVAL on one key in pipelines of 16", "SET of 32 KB with `appendfsync always`"):
        assert has_row(report, title, RATIO, RATIO, "not measured"), report

    flags = json.loads((scratch / "dragonfly.flags").read_text())
    shards = re.search(r"Slotwise\s+had\s+(\d+)\s+shards", report)[1]
    assert (flags["--bind"], flags["--version_check"], flags["--proactor_threads"]) == ("127.0.0.1", "false", shards)
    assert f"Dragonfly 1.2.3 ran with {shards} threads" in report

    without_dragonfly = quick_report(scratch, "--only", "throughput", "values", "--resume")
    assert without_dragonfly.returncode == 1 and "The earlier run had other servers" in without_dragonfly.stderr


def test_another_program_is_not_taken_for_dragonfly(scratch):
    done = quick_report(scratch, "--only", "memory", "--dragonfly", "false")
    assert done.returncode == 1 and "does not run as a Dragonfly server" in done.stderr


def test_a_stall_is_compared_only_among_servers_that_do_the_same_work(monkeypatch, servers):
    monkeypatch.syspath_prepend(support.ROOT)
    sections, stalls = (importlib.import_module(f"bench.report.{name}") for name in ("sections", "stalls"))
    started = {"slotwise": servers.slotwise().start(), "redis": servers.redis8().start(), "valkey": servers.valkey9().start(),
               "dragonfly": servers.redis8("--rename-command", "COPY", "").start()}  # a stand-in that lacks a command
    for server in started.values():
        stalls.fill(server, 100)
    with started["dragonfly"].client() as client:
        client.must("DEL", "key:0")  # so that its reply to KEYS is shorter
    requests = stalls.requests(100)
    assert [name for name, request in requests.items() if "dragonfly" not in sections.servers_that_agree(started, name, request)] == ["copy", "keys"]
    assert {stalls.outcome(started["slotwise"], requests["spop"]) for _ in range(13)} == {b"*10"}, "every round pops from a full set"


def test_the_report_has_the_sections_that_the_manual_links_to(monkeypatch):
    monkeypatch.syspath_prepend(support.ROOT)
    page, sections = (importlib.import_module(f"bench.report.{name}") for name in ("page", "sections"))
    assert list(page.WRITERS) == list(sections.SECTIONS)
    headings = [*(heading for heading, _ in page.WRITERS.values()), page.HOW_TO_READ, page.SETUP, page.MEASURE_YOUR_OWN]
    anchors = {heading.lower().replace(",", "").replace(" ", "-") for heading in headings}
    manual = "".join(path.read_text() for path in [support.ROOT / "README.md", *support.ROOT.glob("docs/**/*.md")])
    assert set(re.findall(r"performance\.md#([\w-]+)", manual)) <= anchors
