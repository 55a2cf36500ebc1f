"""Runs a suite whose tests compare Slotwise with Redis 8.8 ($REDIS8) and Valkey 9.1 ($VALKEY9)."""

import argparse
import os
import traceback

from support import default_slotwise


def same(found, wanted, what):
    assert found == wanted, f"{what}: {found!r} instead of {wanted!r}"


def pairs(reply):
    """A flat RESP2 map as a dict."""
    return dict(zip(reply[::2], reply[1::2], strict=True))


def run(description, tests):
    """Runs the tests that the command line selects, and returns the exit status."""
    parser = argparse.ArgumentParser(description=description, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--slotwise", default=default_slotwise())
    parser.add_argument("--redis", default=os.environ.get("REDIS8"))
    parser.add_argument("--valkey", default=os.environ.get("VALKEY9"))
    parser.add_argument("--shards", type=int, default=4)
    parser.add_argument("words", nargs="*", help="run only the tests whose names contain one of these")
    options = parser.parse_args()
    if not (options.redis and options.valkey):
        parser.error("set $REDIS8 and $VALKEY9, or pass --redis and --valkey")
    failed = 0
    for test in tests:
        if options.words and not any(word in test.__name__ for word in options.words):
            continue
        try:
            test(options)
            print(f"ok   {test.__name__}", flush=True)
        except (AssertionError, RuntimeError, OSError):
            failed += 1
            print(f"FAIL {test.__name__}\n{traceback.format_exc()}", flush=True)
    return 1 if failed else 0
