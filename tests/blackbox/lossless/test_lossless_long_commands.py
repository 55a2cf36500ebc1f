"""A write that runs on a worker thread delays no pause, and so no handover."""

import contextlib
from pathlib import Path

import pytest
from cluster_kit import ask, fail_over
from lossless_kit import lossless_cluster
from support import readable, wait_until

pytestmark = pytest.mark.shards(1, 4)

MEMBERS = 10_000


def is_working(node):
    with contextlib.suppress(OSError):  # a thread has ended
        return any("(long-command) R" in path.read_text() for path in Path(f"/proc/{node.pid}/task").glob("*/stat"))
    return False


def pause_during_long_write(node, writer):
    """Repeats with more work if the write ends before the pause arrives."""
    writer.must("SADD", "{a}in", *range(MEMBERS))
    for count in (30, 120, 480):
        writer.send("ZUNIONSTORE", "{a}out", count, *["{a}in"] * count)
        wait_until(lambda: is_working(node) or readable(writer), 30, "the worker")
        assert ask(node, "CLIENT", "PAUSE", 600_000, "WRITE") == b"OK"
        if ask(node, "EXISTS", "{a}out") == 0:
            wait_until(lambda: not is_working(node), 60, "the worker's result")
            assert not readable(writer, 0.1) and ask(node, "EXISTS", "{a}out") == 0
            return
        ask(node, "CLIENT", "UNPAUSE")
        writer.read()
        writer.must("DEL", "{a}out")
    pytest.fail("every pause has waited for the write")


def test_a_long_write_takes_effect_after_a_pause_unless_its_node_was_replaced(clusters):
    primary, replica = lossless_cluster(clusters, 1, 1)
    with primary.client() as writer:
        pause_during_long_write(primary, writer)
        ask(primary, "CLIENT", "UNPAUSE")
        assert writer.read()[0].value() == MEMBERS
        assert writer.call("DEL", "{a}out") == 1
        pause_during_long_write(primary, writer)
        fail_over([primary, replica], replica)
        ask(primary, "CLIENT", "UNPAUSE")
        with contextlib.suppress(ConnectionError):
            assert writer.read()[0].value().startswith((b"MOVED", b"READONLY"))
    assert ask(replica, "KEYS", "*") == ask(primary, "KEYS", "*") == [b"{a}in"]
