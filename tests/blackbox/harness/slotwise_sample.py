"""The pytest option --sample=N: a short run that reaches every test file and needs nothing from the machine.

It takes the first N tests of each file that are not known to need root or a peer, each in the variant with the most shards. A test that then
asks for another program is skipped, even if that is installed, so that the run is the same everywhere. Each folder must still pass a test.
"""

import re
from collections import Counter, defaultdict
from pathlib import PurePath

import programs
import pytest
from slotwise_fixtures import shard_count

PEER = re.compile(r"\b(s*[rv][srv]*|r8|redis[78]?|valkey9?)\b")  # in the name of a variant, such as s4:r or ssv


def pytest_addoption(parser):
    parser.getgroup("slotwise").addoption("--sample", type=int, metavar="N", help="run the first N tests of each file, without root or peers")


def pytest_configure(config):
    if config.option.sample is not None:
        programs.ALLOWED = {"slotwise-dump", "openssl"}
        config.pluginmanager.register(Sample(config))


def shards_of(item):
    return shard_count(str(item.callspec.params.get("shards", 0))) if hasattr(item, "callspec") else 0


class Sample:
    def __init__(self, config):
        self.config = config
        self.left_out = 0
        self.folders = defaultdict(Counter)  # how many tests had each outcome
        self.skips = Counter()  # by reason

    @pytest.hookimpl(trylast=True)
    def pytest_collection_modifyitems(self, items):
        files = defaultdict(lambda: defaultdict(list))
        for item in items:
            if not item.get_closest_marker("root") and not PEER.search(item.name.partition("[")[2]):
                files[item.path][item.originalname].append(item)
        chosen = {max(variants, key=shards_of) for tests in files.values() for variants in list(tests.values())[:self.config.option.sample]}
        self.left_out = len(items) - len(chosen)
        self.config.hook.pytest_deselected(items=[item for item in items if item not in chosen])
        items[:] = [item for item in items if item in chosen]
        if hasattr(self.config, "workeroutput"):
            self.config.workeroutput["left_out"] = self.left_out

    @pytest.hookimpl(optionalhook=True)
    def pytest_testnodedown(self, node):
        self.left_out = getattr(node, "workeroutput", {}).get("left_out", self.left_out)

    def pytest_runtest_logreport(self, report):
        if report.when == "call" or not report.passed:
            self.folders[PurePath(report.nodeid.split("::")[0]).parent.name][report.outcome] += 1
        if report.skipped and isinstance(report.longrepr, tuple):
            self.skips[report.longrepr[2].removeprefix("Skipped: ")] += 1

    def untested(self):
        return [folder for folder, outcomes in sorted(self.folders.items()) if not outcomes["passed"]]

    def pytest_sessionfinish(self, session):
        if self.untested() and not hasattr(self.config, "workerinput") and session.exitstatus == pytest.ExitCode.OK:
            session.exitstatus = pytest.ExitCode.TESTS_FAILED

    def pytest_terminal_summary(self, terminalreporter):
        for folder, outcomes in sorted(self.folders.items()):
            terminalreporter.line(f"folder {folder}: " + ", ".join(f"{count} {outcome}" for outcome, count in sorted(outcomes.items())))
        for reason, count in self.skips.most_common():
            terminalreporter.line(f"SKIPPED [{count}] {reason}")
        for folder in self.untested():
            terminalreporter.line(f"FAILED {folder}: no test of this folder passed")
        terminalreporter.line(f"not in the sample: {self.left_out} tests and variants, including all that need root")
