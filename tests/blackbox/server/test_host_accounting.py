"""How the server follows its cgroup's memory limit, and how the kernel accounts for its idle threads."""

import os
import re
from pathlib import Path

import pytest
from cgroup_kit import with_mock_cgroup
from process_kit import MEGABYTE, info_number
from support import ErrorReply, wait_until


@pytest.mark.root
@pytest.mark.shards(2)
def test_the_budgets_follow_a_cgroup_limit_that_is_lowered_after_startup(servers, tmp_path):
    (tmp_path / "memory.max").write_text("max\n")
    (tmp_path / "memory.high").write_text(f"{800 * MEGABYTE}\n")
    with with_mock_cgroup(servers.slotwise(), tmp_path) as server, server.client() as client:
        assert info_number(client, "memory", "cgroup_memory_limit") == 800 * MEGABYTE
        client.must("HSET", "hash", "field", "x" * MEGABYTE)
        large_read = ("HMGET", "hash", *["field"] * 70)
        assert len(client.must(*large_read)) == 70

        (tmp_path / "memory.max").write_text(f"{200 * MEGABYTE}\n")
        wait_until(lambda: info_number(client, "memory", "cgroup_memory_limit") == 200 * MEGABYTE, 10, "the new limit")
        assert info_number(client, "memory", "mem_in_flight_limit") == 16 * MEGABYTE
        wait_until(lambda: isinstance(client.call(*large_read), ErrorReply), 10, "a reply above 64 MB to be refused")


@pytest.mark.shards(64)
def test_idle_cores_do_not_count_as_waiting_for_io(client, shards):
    kernel = tuple(map(int, re.findall(r"\d+", os.uname().release)[:2]))
    if kernel < (6, 15) or b"io_backend:io_uring" not in client.must("INFO", "server"):
        pytest.skip("needs io_uring on Linux 6.15")

    def blocked_tasks():
        return int(re.search(r"procs_blocked (\d+)", Path("/proc/stat").read_text())[1])

    # The count covers the whole machine, so other programs may raise it for a while.
    wait_until(lambda: blocked_tasks() < shards // 2, 10, "fewer blocked tasks than idle cores")
