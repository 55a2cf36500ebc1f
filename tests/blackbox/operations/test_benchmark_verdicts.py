"""How the report turns samples into ratios and ties, and when it refuses to publish. The samples and the host's counters are given."""

import importlib
import itertools
import math
import os
import sys
from types import SimpleNamespace
from xml.etree import ElementTree

import pytest
import support


@pytest.fixture
def bench(monkeypatch):
    monkeypatch.syspath_prepend(support.ROOT)
    names = ("common.paired", "report.interference", "report.page", "report.report")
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
    ((0.8, 0.6, 1.1), "tie", "tie"), ((0.9, 0.8, 0.98), "tie", "tie"), ((1.02, 1.01, 1.025), "tie", "tie"), ((1.2, 1.02, 1.4), "tie", "tie"),
    ((0.9, 0.8, 0.96), "loss", "win"), ((1.1, 1.04, 1.2), "win", "loss"),
])
def test_only_an_interval_clear_of_a_tie_is_a_win_or_a_loss(bench, ratio, as_rate, as_time):
    assert [bench.paired.Ratio(*ratio).verdict(is_rate) for is_rate in (True, False)] == [as_rate, as_time]


def test_the_readme_gets_marked_figures_and_keeps_its_other_text(bench):
    page, old = bench.page, (support.ROOT / "README.md").read_text()
    rows = [page.Row("", [[12345] * 5, [9000] * 5, [20000] * 5], True, "slower"), page.Row("", [[2.5] * 5, [3] * 5, [1] * 5], False, "later"),
            page.Row("", [[80, 80, 80, 90, 110], [100] * 5, [50] * 5], True, "noisy"), page.Row("", [[1], [2], [4]], False, "smaller"),
            page.Row("no headline", [[1], [2], [3]])]
    new = page.with_headlines(old, "a host", ["A", "B", "C"], {"Title": page.Section("", rows)})
    assert ("| slower | **12,300** | 9,000 | 20,000 | 0.62 (0.62–0.62) |\n| later | **2.5** | 3 | 1 | 2.50 (2.50–2.50) |\n"
            "| noisy | ≈80 | 100 | 50 | 0.80 (0.80–1.10) |\n| smaller | 1 | 2 | 4 | 0.50 |\n\n") in new
    assert new.startswith(old.split(page.BEGIN)[0] + page.BEGIN) and new.endswith(page.END + old.split(page.END)[1])


def test_a_later_column_is_compared_with_its_own_better_peer(bench):
    rows = [bench.page.Row("GET", [[30], [20], [10]], True), bench.page.Row("GET", [[6], [8], [5]])]
    assert bench.page.comparison(["A", "B", "C"], rows, ["Rate", "CPU"]).endswith("\n| GET | 30 | 20 | 10 | 1.50 | **6** (5) |")


def test_the_cost_chart_has_a_point_for_each_ratio(bench):
    pair = [bench.paired.Ratio(1.2, 1.1, 1.3), bench.paired.Ratio(2, 1.5, 2.5)]
    assert len(ElementTree.fromstring(bench.page.cost_chart({"GET": dict.fromkeys((1, 2, 4), pair)})).findall("{*}g/{*}circle")) == 6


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


@pytest.fixture
def publishing(bench, monkeypatch, scratch):
    """Publishes two given sections into a scratch checkout. `host` lists the interference before the run and during each section."""
    report, measured = bench.report, []

    def section(name):
        def measure(_):
            measured.append(name)
            return bench.page.Section("", [bench.page.Row(name, [[1], [2], [3]], False, name)])
        return name, measure

    def publish(host, *arguments):
        shares = (bench.interference.Interference(*pair) for pair in host)
        monkeypatch.setattr(bench.interference, "while_idle", lambda: next(shares))
        monkeypatch.setattr(bench.interference, "during", lambda work: (work(), next(shares)))
        monkeypatch.setattr(sys, "argv", ["report", "--publish", *arguments])
        report.main()

    (scratch / "docs").mkdir()
    (scratch / "docs" / "scaling.svg").touch()
    (scratch / "README.md").write_text(bench.page.BEGIN + bench.page.END)
    for variable in ("SLOTWISE", "REDIS8", "VALKEY9"):
        monkeypatch.setenv(variable, sys.executable)  # any executable: no server starts
    monkeypatch.delenv("SLOTWISE_OPTIONS", raising=False)
    monkeypatch.setattr(support, "ROOT", scratch)
    monkeypatch.setattr(report.signal, "signal", lambda *_: None)
    monkeypatch.setattr(report, "SECTIONS", {name: section(name) for name in ("first", "second")})
    monkeypatch.setattr(report, "installed_libraries", report.LIBRARIES.values)
    monkeypatch.setattr(report, "start", lambda _: range(3))
    monkeypatch.setattr(report, "info", lambda *_: dict.fromkeys(("slotwise_version", "redis_version", "valkey_version", "io_backend"), "1"))
    return SimpleNamespace(run=publish, measured=measured, docs=lambda: os.listdir(scratch / "docs"), readme=(scratch / "README.md").read_text)


@pytest.mark.parametrize("arguments, remedy", [("--rounds 10", "--rounds 11"), ("--seconds 0.3", "--seconds 0.35"), ("--quick", "a complete run")])
def test_publishing_refuses_too_few_or_too_short_samples(publishing, capsys, arguments, remedy):
    with pytest.raises(SystemExit):
        publishing.run([], *arguments.split())
    assert remedy in capsys.readouterr().err and not publishing.measured


def test_publishing_needs_every_queue_library(bench, publishing, monkeypatch, capsys):
    monkeypatch.setattr(bench.report, "installed_libraries", lambda: [bench.report.LIBRARIES["bullmq"]])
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
    idle, readme = (0.02, 0.01), publishing.readme()
    with pytest.raises(SystemExit, match=r"these sections: second\..*--resume"):
        publishing.run([idle, idle, busy])
    assert (publishing.docs(), publishing.readme()) == (["scaling.svg"], readme)
    publishing.run([idle, idle], "--resume")
    assert publishing.measured == ["first", "second", "second"]
    assert publishing.docs() == ["performance.md"] and "| second | 1 | 2 | 3 | 0.50 |" in publishing.readme()
