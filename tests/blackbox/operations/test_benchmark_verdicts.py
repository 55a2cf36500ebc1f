"""How the report turns samples into ratios, verdicts and the README's table, and when it refuses to publish.

No server starts: the samples and the host's counters are given.
"""

import dataclasses
import importlib
import itertools
import math
import os
import random
import re
import statistics
import sys
from collections import defaultdict
from types import SimpleNamespace
from xml.etree import ElementTree

import pytest
import support

ROUNDS = 13


@pytest.fixture
def bench(monkeypatch):
    monkeypatch.syspath_prepend(support.ROOT)
    names = ("common.paired", "report.interference", "report.page", "report.readme", "report.report", "report.samples", "report.tables")
    return SimpleNamespace(**{name.split(".")[1]: importlib.import_module(f"bench.{name}") for name in names})


def test_every_round_samples_each_server_once_in_random_order(bench):
    calls = itertools.count()
    samples = bench.paired.alternate("abc", lambda name: (name, next(calls)), 300)
    assert [[(name, call // 3) for name, call in own] for own in samples] == [[(name, number) for number in range(300)] for name in "abc"]
    assert len({tuple(call % 3 for _, call in one_round) for one_round in zip(*samples)}) == 6


def test_drift_cancels_and_outliers_do_not_move_the_interval(bench):
    theirs = [100 * 2**number for number in range(11)]
    ours = [factor * rate for factor, rate in zip([0.1, 9, 0.2, 8, *[1.25] * 7], theirs)]
    assert bench.paired.ratio(ours, theirs) == (1.25, 1.25, 1.25)


@pytest.mark.parametrize("count", range(5, 40))
def test_the_interval_is_the_narrowest_that_has_the_confidence(bench, count):
    def coverage(rank):
        return sum(math.comb(count, below) for below in range(rank, count - rank + 1)) / 2**count

    median, low, high = bench.paired.ratio(range(count, 0, -1), [1] * count)
    assert median == (count + 1) / 2 == (low + high) / 2
    assert coverage(int(low)) >= 0.9 > coverage(int(low) + 1)


def test_few_rounds_give_the_range_and_zero_is_a_valid_sample(bench):
    assert bench.paired.ratio([3], [2]) == (1.5, 1.5, 1.5)
    assert bench.paired.ratio([0, 0, 1], [1, 0, 0]) == (1, 0, math.inf)
    with pytest.raises(ValueError):
        bench.paired.ratio([1, 2], [1])


@pytest.mark.parametrize("ratio, as_rate, as_time", [
    ((0.8, 0.6, 1.1), "no clear difference", "no clear difference"),
    ((0.9, 0.8, 0.98), "no clear difference", "no clear difference"),
    ((1.02, 1.01, 1.025), "no clear difference", "no clear difference"),
    ((1.2, 1.02, 1.4), "no clear difference", "no clear difference"),
    ((0.9, 0.8, 0.96), "worse", "better"),
    ((1.1, 1.04, 1.2), "better", "worse"),
])
def test_a_difference_is_clear_only_if_the_whole_interval_is_beyond_the_margin(bench, ratio, as_rate, as_time):
    assert [bench.paired.Ratio(*ratio).verdict(is_rate) for is_rate in (True, False)] == [as_rate, as_time]


@pytest.mark.parametrize("ours, cell", [
    (1.034, "1.03 (1.03–1.03), no clear difference"), (1.036, "1.04 (1.04–1.04), better"),
    (0.966, "0.97 (0.97–0.97), no clear difference"), (0.964, "**0.96 (0.96–0.96), worse**"),
])
def test_the_verdict_follows_from_the_printed_interval(bench, ours, cell):
    assert bench.tables.ratio_cell([ours] * 5, [1] * 5, is_rate=True) == cell


def test_a_rate_appears_only_as_the_paired_ratio(bench):
    rounds = {"slotwise": [10_100, 20_200, 25_000, 40_400, 50_500], "valkey": [10_000, 20_000, 28_200, 40_000, 50_000]}
    assert statistics.median(rounds["slotwise"]) / statistics.median(rounds["valkey"]) < 0.9, "the medians tell another story than the pairs"
    lines = str(bench.tables.Comparison("Rate", {"GET": rounds}, "{}", is_rate=True)).splitlines()
    assert lines == ["| Rate (higher is better) | Ratio to Valkey |", "|---|---|", "| GET | 1.01 (0.89–1.01), no clear difference |"]
    with pytest.raises(AssertionError):
        bench.tables.Comparison("Rate", {"GET": rounds}, "{}", is_rate=True, shows_median=True)


def test_each_peer_counts_with_its_better_setting_and_a_missing_peer_gets_no_figure(bench):
    rows = {"first": {"slotwise": [30], "redis": [60], "redis+io-threads": [20], "valkey": [40], "valkey+io-threads": [90], "dragonfly": [30]},
            "second": {"slotwise": [1234], "redis": [1234], "valkey": [123_400]}}
    assert str(bench.tables.Comparison("Time", rows, "{}", shows_median=True)).splitlines() == [
        "| Time (lower is better) | Slotwise | Ratio to Redis | Ratio to Valkey | Ratio to Dragonfly |",
        "|---|---|---|---|---|",
        "| first | 30 | **1.50, worse** | 0.75, better | 1.00, no clear difference |",
        "| second | 1,230 | 1.00, no clear difference | 0.010, better | not measured |",
    ]


def conditions(bench, **changes):
    return bench.samples.Conditions(**{
        "versions": {"slotwise": "1", "redis": "2", "valkey": "3"}, "build_times": {}, "library_versions": dict.fromkeys(("bullmq", "celery", "rq"), "4"),
        "cpus": 4, "cpu_model": "a CPU", "kernel": "7", "shards": 4, "io_backend": "io_uring",
        "is_quick": False, "rounds": ROUNDS, "seconds": 0.35, "keys": 100_000, "elements": 250_000,
    } | changes)


def given_sections(bench, drift=lambda: 1):
    """Samples for every section. Slotwise has 1.25 times the rates of its peers and 0.8 of their costs, but it loses with Celery.

    `drift` gives the host's speed for each round.
    """
    def rounds(**values):
        speeds = [drift() for _ in range(ROUNDS)]
        return {server: [value * speed for speed in speeds] for server, value in values.items()}

    def section(workloads, *costs):
        return {workload: {"rate": rounds(slotwise=125_000, redis=100_000, valkey=80_000),
                           **{figure: rounds(slotwise=8, redis=10, valkey=16) for figure in costs}} for workload in workloads}

    workloads, stalls = bench.page.workloads, bench.page.stalls
    by_count = {"1": 1, "2": 2, "4": 4}
    sections = {
        "throughput": section(workloads.IN_MEMORY, "cpu_us") | {"slotwise-alone": {"rate": rounds(**{"get": 54_000, "get-pipelined": 636_000})}},
        "values": section(workloads.LARGE_VALUES, "cpu_us"),
        "writes": section(workloads.DURABLE, "cpu_us"),
        "aof": {name: {"rate": rounds(off=100, everysec=80, always=50), "cpu_us": rounds(off=1, everysec=1.5, always=2)} for name in workloads.AOF_COST},
        "queues": section(("bullmq", "rq"), "cpu_us") | {"celery": {"cpu_us": rounds(slotwise=143, redis=100, valkey=110)}},
        "latency": section(("plain", "wait"), *bench.page.fixed_rate.FIGURES),
        "stalls": section(stalls.requests(10), "wait_ms", "command_ms"),
        "memory": section(("strings", "strings-ttl", "hashes", "set", "sorted-set", "lists"), "bytes"),
        "persistence": section(["strings"], "bgsave_s", "longest_write_ms", "extra_memory_percent", "full_sync_s", "snapshot_startup_s", "aof_startup_s"),
        "failover": section(("killed", "paused", "killed-lossless", "paused-lossless"), "seconds"),
        "scaling": {name: dict.fromkeys(("sharded_rate", "separate_rate"), rounds(**by_count))
                    | dict.fromkeys(("sharded_cpus_used", "separate_cpus_used"), {count: [used] for count, used in by_count.items()})
                    | {"full_syncs": {"slotwise": [0]}}
                    for name in ("get", "set", "mset", "eval", "set-replica")},
        "cost": {workload.name: dict.fromkeys(("local_keys_cpu_us", "any_keys_cpu_us"), rounds(**by_count)) for workload in bench.page.shard_cost.WORKLOADS},
        "lossless": {},
    }
    for load in ("one-client", "many-clients", "pipelined"):
        figures = section([load], "cpu_us")[load]  # the three modes share their rounds
        sections["lossless"] |= {f"{load}-{mode}": {name: dict(values) for name, values in figures.items()} for mode in ("plain", "wait", "lossless")}
    return sections


def table_columns(page):
    """The cells of all tables of a page, by the heading of their section and the heading of their column."""
    columns = defaultdict(list)
    for section in page.split("\n## "):
        for table in re.findall(r"(?:^\|.*\n)+", section, re.M):
            head, _, *lines = (line.strip("| ").split(" | ") for line in table.splitlines())
            for line in lines:
                for heading, cell in zip(head[1:], line[1:], strict=True):
                    columns[section.partition("\n")[0], heading].append(cell)
    return columns


def test_drift_changes_no_ratio_and_no_peer_has_an_absolute_figure(bench):
    generator = random.Random(1)
    steady, drifting = (bench.samples.Results(conditions(bench), given_sections(bench, drift)) for drift in (lambda: 1, lambda: generator.uniform(0.3, 3)))
    expected, columns = (table_columns(bench.page.page(results, "")) for results in (steady, drifting))
    assert {section for section, _ in columns} == {heading for name, (heading, _) in bench.page.WRITERS.items() if name != "cost"}
    assert {key for key in columns if columns[key] != expected[key]} == {
        ("Throughput", "Requests per second (higher is better)"),  # the one table of absolute rates, whose rows share their rounds
        *((section, "Slotwise") for section in ("Latency at a fixed rate", "Stalls", "Memory", "Snapshots, restarts and full syncs", "Failover")),
    }
    assert columns["What the AOF costs", "Requests per second (higher is better)"] == ["**0.80 (0.80–0.80), worse**", "**0.50 (0.50–0.50), worse**"] * 2
    markers = bench.readme.BEGIN + bench.readme.END
    assert bench.readme.with_figures(markers, drifting) == bench.readme.with_figures(markers, steady)


def test_every_table_says_which_direction_is_better(bench):
    page = bench.page.page(bench.samples.Results(conditions(bench), given_sections(bench)), "")
    heads = re.findall(r"^(\|.*)\n\|---", page, re.M)
    assert len(heads) > 13 and [head for head in heads if not re.search(r"\((higher|lower) is better\)", head)] == []


@pytest.mark.parametrize("section, workload, server", [("aof", "saturated", "everysec"), ("lossless", "pipelined-lossless", "slotwise")])
def test_the_page_says_so_if_extra_work_seems_to_make_writes_faster(bench, section, workload, server):
    results = bench.samples.Results(conditions(bench), given_sections(bench))
    assert "came out higher" not in bench.page.page(results, "")
    results.sections[section][workload]["rate"][server] = [200_000] * ROUNDS
    assert "came out higher" in bench.page.page(results, "")


def test_the_charts_have_a_point_for_each_ratio(bench):
    charts = bench.page.charts(bench.samples.Results(conditions(bench), given_sections(bench)))
    points = {chart.file: len(ElementTree.fromstring(chart.svg).findall("{*}g/{*}circle")) for chart in charts}
    assert points == {"scaling.svg": 5 * 2 * 3, "shard-cost.svg": 4 * 2 * 3}  # workloads, lines and shard counts


def readme_rows(bench, results):
    return re.findall(r"^\| (.*) \| .* \| (.*) \|$", bench.readme.with_figures(bench.readme.BEGIN + bench.readme.END, results), re.M)[1:]


def test_the_readme_gets_six_figures_in_plain_words_and_keeps_its_other_text(bench):
    results = bench.samples.Results(conditions(bench), given_sections(bench))
    results.sections["throughput"]["get"]["rate"]["valkey+io-threads"] = [124_000] * ROUNDS
    results.sections["writes"]["set-pipelined"]["rate"]["slotwise"] = [202_000] * ROUNDS
    results.sections["stalls"]["hgetall"]["wait_ms"]["slotwise"] = [0.39] * ROUNDS
    rows = readme_rows(bench, results)
    assert [words for _, words in rows] == [
        "no clear difference", "better: 25 % higher", "better: 2.02 times as high", "better: 96.1 % lower", "better: 20 % lower", "**worse: 43 % higher**"]
    assert "without pipelining" in rows[0][0] and "Celery" in rows[-1][0]
    begin, end, old = bench.readme.BEGIN, bench.readme.END, (support.ROOT / "README.md").read_text()
    new = bench.readme.with_figures(old, results)
    assert "| 2.02 (2.02–2.02) | better: 2.02 times as high |" in new
    assert new.startswith(old.split(begin)[0] + begin) and new.endswith(end + old.split(end)[1])


def test_the_readme_shows_the_clearest_loss_and_not_the_noisiest(bench):
    results = bench.samples.Results(conditions(bench), given_sections(bench))
    results.sections["latency"]["plain"]["p99_us"]["slotwise"] = [11] * 5 + [50] * 8  # five times the peer's, but perhaps only 1.1 times
    assert "Celery" in readme_rows(bench, results)[-1][0]
    results.sections["values"]["set-32k-always"]["rate"]["slotwise"] = [60_000] * ROUNDS
    assert readme_rows(bench, results)[-1] == ("Requests per second: SET of 32 KB with `appendfsync always`", "**worse: 40 % lower**")


def test_a_fixed_figure_that_is_a_loss_is_not_repeated(bench):
    results = bench.samples.Results(conditions(bench), given_sections(bench))
    del results.sections["queues"]["celery"]
    results.sections["throughput"]["get"]["rate"]["slotwise"] = [50_000] * ROUNDS
    assert [words.startswith("**worse") for _, words in readme_rows(bench, results)] == [True, False, False, False, False]


def test_other_programs_exclude_the_benchmarks_descendants_and_the_kernel(bench, scratch):
    (scratch / "stat").write_text("cpu  100 10 50 800 20 1 4 15 7 0\ncpu0 1 1 1 1 1 1 1 1 0 0\n")
    kernel = bench.interference.KERNEL_THREAD
    for pid, parent, flags, ticks in ((1, 0, 0, 1), (2, 0, kernel, 1000), (10, 1, 0, 2000), (11, 10, 0, 3000), (12, 11, 0, 4000), (20, 1, 0, 10)):
        (scratch / str(pid)).mkdir()
        (scratch / str(pid) / "stat").write_text(f"{pid} (a) b) S {parent} 0 0 0 -1 {flags} 9 9 9 9 {ticks} {ticks} {ticks} {ticks} 20 0\n")
    (scratch / "30").mkdir()  # has exited since the listing
    assert bench.interference.read(10, scratch) == (1000, 165, 15, 44)


def test_a_burst_is_not_averaged_away(bench):
    readings = [bench.interference.Reading(1000 * at, 0, 40 * (at > 80), 1000 * (at > 50)) for at in range(100)]
    assert bench.interference.worst_window(readings) == (0.25, 0.01)
    assert bench.interference.worst_window(readings[50:52]) == (1, 0)


IDLE = (0.02, 0.01)


@pytest.fixture
def publishing(bench, monkeypatch, scratch):
    """Publishes given samples into a scratch checkout. `host` lists the interference before the run and during the first sections."""
    report = bench.report
    state = SimpleNamespace(measured=[], conditions=conditions(bench), sections=given_sections(bench), names=list(report.SECTIONS))

    def measurement(name):
        def measure(_):
            state.measured.append(name)
            return state.sections[name]
        return measure

    def publish(host, *arguments):
        shares = (bench.interference.Interference(*pair) for pair in itertools.chain(host, itertools.repeat(IDLE)))
        monkeypatch.setattr(bench.interference, "while_idle", lambda: next(shares))
        monkeypatch.setattr(bench.interference, "during", lambda work: (work(), next(shares)))
        monkeypatch.setattr(sys, "argv", ["report", "--publish", *map(str, arguments)])
        report.main()

    def files():
        paths = [scratch / "README.md", *scratch.glob("docs/*"), *scratch.glob("bench/report/*")]
        return {path.name: path.read_text() for path in paths}

    (scratch / "bench" / "report").mkdir(parents=True)
    (scratch / "docs").mkdir()
    (scratch / "docs" / "scaling.svg").touch()
    (scratch / "README.md").write_text(bench.readme.BEGIN + bench.readme.END)
    for variable in ("SLOTWISE", "REDIS8", "VALKEY9"):
        monkeypatch.setenv(variable, sys.executable)  # any executable: no server starts
    for variable in ("SLOTWISE_OPTIONS", "DRAGONFLY"):
        monkeypatch.delenv(variable, raising=False)
    monkeypatch.setattr(support, "ROOT", scratch)
    monkeypatch.setattr(report.signal, "signal", lambda *_: None)
    monkeypatch.setattr(report, "SECTIONS", {name: measurement(name) for name in state.names})
    monkeypatch.setattr(report, "installed_libraries", lambda: report.LIBRARIES)
    monkeypatch.setattr(report, "find_conditions", lambda _: state.conditions)
    state.run, state.files = publish, files
    return state


@pytest.mark.parametrize("arguments, remedy", [
    ("--rounds 10", "--rounds 11"), ("--seconds 0.3", "--seconds 0.35"), ("--quick", "a complete run"),
    ("--from-samples samples.json --resume", "cannot be combined"),
])
def test_publishing_refuses_unsuitable_options(publishing, capsys, arguments, remedy):
    with pytest.raises(SystemExit):
        publishing.run([], *arguments.split())
    assert remedy in capsys.readouterr().err and not publishing.measured


@pytest.mark.parametrize("name", ["missing", "README.md", "docs"])
def test_dragonfly_must_be_an_executable(publishing, capsys, monkeypatch, scratch, name):
    monkeypatch.setenv("DRAGONFLY", str(scratch / name))
    with pytest.raises(SystemExit):
        publishing.run([])
    assert f"{name} is not an executable: give --dragonfly or $DRAGONFLY" in capsys.readouterr().err and not publishing.measured


def test_publishing_needs_every_queue_library(bench, publishing, monkeypatch, capsys):
    monkeypatch.setattr(bench.report, "installed_libraries", lambda: {"bullmq": bench.report.LIBRARIES["bullmq"]})
    with pytest.raises(SystemExit):
        publishing.run([])
    assert "needs Celery, RQ: run tools/install-test-deps.sh" in capsys.readouterr().err


@pytest.mark.parametrize("busy", [(0.2, 0), (0, 0.2)])
def test_publishing_does_not_begin_on_a_busy_host(publishing, busy):
    with pytest.raises(SystemExit, match="needs an idle host.* 20 %.*Stop the other programs"):
        publishing.run([busy])
    assert not publishing.measured


@pytest.mark.parametrize("busy", [(0.2, 0), (0, 0.2)])
def test_a_disturbed_section_is_measured_again_before_anything_is_published(publishing, busy):
    before = publishing.files()
    with pytest.raises(SystemExit, match=r"these sections: values\..*--resume"):
        publishing.run([IDLE, IDLE, busy])
    assert publishing.files() == before
    publishing.run([], "--resume")
    assert publishing.measured == [*publishing.names, "values"]
    files = publishing.files()
    assert sorted(files) == ["README.md", "performance.md", "published.json", "scaling.svg", "shard-cost.svg"]
    assert "Dragonfly was not measured in this run" in files["performance.md"] and "**worse: 43 % higher**" in files["README.md"]


def test_a_chart_of_an_earlier_run_is_removed_if_the_host_has_too_few_cpus_for_it(publishing, scratch):
    for figures in publishing.sections["scaling"].values():
        for by_count in figures.values():
            by_count.pop("4", None)
    publishing.run([])
    assert sorted(os.listdir(scratch / "docs")) == ["performance.md", "shard-cost.svg"]


def test_nothing_is_published_without_a_loss_for_the_readme(publishing):
    before = publishing.files()
    del publishing.sections["queues"]["celery"]
    with pytest.raises(SystemExit, match="the README must show a loss"):
        publishing.run([])
    assert publishing.files() == before


def test_resuming_notices_a_further_peer(publishing):
    publishing.run([])
    publishing.conditions = dataclasses.replace(publishing.conditions, versions=publishing.conditions.versions | {"dragonfly": "5"})
    with pytest.raises(SystemExit, match="other servers.*dragonfly.*without --resume"):
        publishing.run([], "--resume")


def test_new_wording_is_published_from_the_saved_samples(bench, publishing, monkeypatch, scratch):
    publishing.run([])
    before = publishing.files()
    monkeypatch.setattr(bench.page, "CPU", "Work per request")
    monkeypatch.setenv("SLOTWISE", str(scratch / "missing"))
    publishing.run([(1, 1)], "--from-samples", scratch / bench.report.PUBLISHED_SAMPLES)
    after = publishing.files()
    assert publishing.measured == publishing.names
    assert "| Work per request" in after["performance.md"]
    assert after | {"performance.md": after["performance.md"].replace("Work per request", "CPU time per request")} == before


@pytest.mark.parametrize("spoil, message", [
    (lambda results: results.sections.pop("memory"), "lack these sections: memory"),
    (lambda results: setattr(results, "conditions", dataclasses.replace(results.conditions, is_quick=True)), "quick check"),
    (lambda results: setattr(results, "conditions", dataclasses.replace(results.conditions, rounds=3)), "too few"),
])
def test_saved_samples_must_also_be_complete_and_reliable(bench, publishing, scratch, spoil, message):
    before, results = publishing.files(), bench.samples.Results(publishing.conditions, publishing.sections)
    spoil(results)
    results.save(scratch / "samples.json")
    with pytest.raises(SystemExit, match=f"Nothing was published.*{message}"):
        publishing.run([], "--from-samples", scratch / "samples.json")
    assert publishing.files() == before
