"""Pytest reporting: a failure shows the server logs and the command that repeats it, and --fail-on-skip forbids skips."""

import os
import shlex

import pytest
import support

LOGS_MAX = 12  # of the most recent servers
VARIABLES = ("SLOTWISE_OPTIONS", "REPLICATION_ENDS", "DIFFERENTIAL_ONLY", "REDIS7", "REDIS8", "VALKEY9")  # that change what a test does
ENVIRONMENT = pytest.StashKey()


def pytest_addoption(parser):
    parser.getgroup("slotwise").addoption("--fail-on-skip", action="store_true", help="report a skipped test as failed, as CI does")


def pytest_configure(config):
    # Read now, because fixtures change some of them.
    config.stash[ENVIRONMENT] = [f"{name}={shlex.quote(os.environ[name])}" for name in VARIABLES if name in os.environ]


def fail_if_skipped(report, config):
    if report.skipped and config.option.fail_on_skip:
        reason = report.longrepr[2] if isinstance(report.longrepr, tuple) else "expected failure"
        report.outcome, report.longrepr = "failed", f"{reason} (--fail-on-skip)"
        vars(report).pop("wasxfail", None)


def repeat_command(item):
    option = item.config.option
    words = ["tools/test.sh", item.nodeid, f"--seed={option.seed}"]
    words += ["--soak"] * option.soak + [f"--shards={option.shards}"] * bool(option.shards)
    if os.environ["SLOTWISE"] != str(support.ROOT / "target" / "debug" / "slotwise"):
        words.append(f"--slotwise={os.environ['SLOTWISE']}")
    return " ".join([*item.config.stash[ENVIRONMENT], shlex.join(words)])


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_makereport(item):
    report = yield
    fail_if_skipped(report, item.config)
    if report.failed:
        for server in [one for one in support.SERVERS if one.process is not None][-LOGS_MAX:]:
            state = "running" if server.alive() else f"exit status {server.process.returncode}"
            report.sections.append((f"log of {server.name}, port {server.port}, {state}", server.log_tail()))
        report.sections.append((f"seed {item.config.option.seed}; to repeat", repeat_command(item)))
    return report


@pytest.hookimpl(wrapper=True, specname="pytest_make_collect_report")
def pytest_module_skip(collector):
    report = yield
    fail_if_skipped(report, collector.config)
    return report
