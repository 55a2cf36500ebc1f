"""Suites of mocha, as the client libraries for Node have them: what passes with Redis has to pass here."""

import os
import re
import subprocess
import time
from collections import Counter

import programs
from left_out import left_out

NAMES_MAX = 200  # that --grep is given; above that all tests run again


def suite_of(name):
    """The suite whose hook has failed, in whose place no test has run; nothing if `name` is a test."""
    return next(iter(re.findall(r'^(.+?) "(?:before|after) \w+" hook', name)), None)


def pattern(name):
    """What --grep finds it by: the reporter leaves out some characters of a name."""
    suite = suite_of(name)
    return f"^{re.sub(r'[^A-Za-z0-9]+', '[^A-Za-z0-9]+', suite or name)}{'' if suite else '$'}"


def mocha(words, directory, seconds, names=(), **environment):
    """Runs tests, or only those `names`: the names of those that have passed, and by name what the others have said."""
    places = (place / "node_modules" / ".bin" / "mocha" for place in (directory, *directory.parents))
    command = [programs.node(), next(place for place in places if place.exists()), "--reporter", "tap", *words]
    if 0 < len(names) <= NAMES_MAX:
        command += ["--grep", "|".join(map(pattern, names))]
    end, begun = "", time.monotonic()
    try:
        run = subprocess.run(command, cwd=directory, capture_output=True, text=True, timeout=seconds, check=False,
                             env={**os.environ, **environment})
        text, end = run.stdout, run.stdout[-400:] + run.stderr[-400:]
    except subprocess.TimeoutExpired as late:
        text, end = (late.stdout or b"").decode(), f"it was ended after {seconds} s"
    passed, failed, current = [], {}, None
    for line in text.splitlines():
        found = re.match(r"(not ok|ok) \d+ (.*?)(?: # (SKIP).*)?$", line)
        if found:
            outcome, name, skipped = found.groups()
            current = None if outcome == "ok" or skipped else name
            if current is not None:
                failed[name] = []
            elif not skipped:
                passed.append(name)
        elif current is not None and line.startswith("  ") and len(failed[current]) < 2:
            failed[current].append(line.strip())
    if not re.search(r"^# pass \d+$", text, re.M):
        failed["the suite comes to its end"] = [end]
    print(f"    {len(passed)} passed, {len(failed)} failed, {time.monotonic() - begun:.0f} s", flush=True)
    return passed, failed


def compare(run):
    """Fails if a test passes with Redis only. `run` takes a kind of server ("s" or "r8"), and the names of tests if not all are to run.

    Redis is asked only for what has failed, and not for what needs a type that is left out.
    """
    passed, failed = run("s", ())
    said = {name: " ".join(words) for name, words in failed.items()}
    missing = {name: left_out(words) for name, words in said.items()}
    open_names = [name for name in failed if not missing[name]]
    worse = []
    if open_names:
        there, fails_there = run("r8", open_names)
        runs_there = lambda suite: suite and any(name.startswith(suite) for name in there)
        worse = [name for name in open_names if name in there or name == "the suite comes to its end"
                 or name not in fails_there and runs_there(suite_of(name))]
    print(f"{len(passed)} passed, {len(failed)} failed; {len(worse)} pass with Redis only", flush=True)
    for kind, count in Counter(filter(None, missing.values())).items():
        print(f"    {count} failed: they ask for {kind}")
    for name in open_names:
        print(f"    {name} {'passes with Redis only' if name in worse else 'fails'}: {said[name][:300]}", flush=True)
    assert worse == [], "tests that pass with Redis only"
    assert passed, "no test passed"
