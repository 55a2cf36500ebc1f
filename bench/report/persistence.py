"""The duration of snapshots, full syncs and restarts, and what a snapshot costs a client that writes meanwhile."""

import contextlib
import os
import random
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import support
from support import Client, Server

VALUE = b"v" * 64
SET = b"*3\r\n$3\r\nSET\r\n$16\r\nkey:%012d\r\n$64\r\n" + VALUE + b"\r\n"
OK = b"+OK\r\n"
WRITES_PER_SECOND, DEPTH = 10_000, 10
POLL_SECONDS, SECONDS_MAX = 0.02, 600


def fill(server: Server, keys: int) -> None:
    support.load_pipelined(("127.0.0.1", server.port), (SET % number for number in range(keys)), len(OK))


def proportional_sizes(server: Server) -> Iterator[int]:
    """The Pss of the server and of its forked children, so that shared pages count once. Each server has a session of its own."""
    for pid in filter(str.isdigit, os.listdir("/proc")):
        with contextlib.suppress(OSError, IndexError):  # the process has exited
            if os.getsid(int(pid)) == server.pid:
                yield int(Path(f"/proc/{pid}/smaps_rollup").read_text().split("\nPss:")[1].split()[0])


def write_until(writer: Client, keys: int, is_done: Callable[[], bool]) -> tuple[float, float]:
    """Overwrites random keys at a fixed rate. Returns the seconds until `is_done`, and the longest wait in milliseconds."""
    begun = due = polled = time.monotonic()
    longest = 0.0
    while (now := time.monotonic()) < begun + SECONDS_MAX:
        if now > polled + POLL_SECONDS:
            if is_done():
                return now - begun, 1000 * longest
            polled = time.monotonic()
        pipeline = b"".join(SET % random.randrange(keys) for _ in range(DEPTH))
        sent = time.monotonic()
        writer.send_raw(pipeline)
        support.drain(writer, DEPTH * len(OK))
        longest = max(longest, time.monotonic() - sent)
        due += DEPTH / WRITES_PER_SECOND
        time.sleep(max(0, due - time.monotonic()))
    raise TimeoutError(f"not finished after {SECONDS_MAX} s")


def snapshot(server: Server, keys: int) -> tuple[float, float, float]:
    """The seconds of a BGSAVE, the writer's longest wait in milliseconds, and the extra memory in percent."""
    with server.client() as control, server.client() as writer:
        sizes = [sum(proportional_sizes(server))]

        def is_saved() -> bool:
            if len(sizes) == 1 and (reply := control.read()[1]).startswith(b"-"):
                raise RuntimeError(f"BGSAVE failed: {reply!r}")
            sizes.append(sum(proportional_sizes(server)))
            return b"rdb_bgsave_in_progress:0" in control.must("INFO", "persistence")

        control.send("BGSAVE")  # the reply is read later, so that the writer meets a fork
        return *write_until(writer, keys, is_saved), 100 * (max(sizes) / sizes[0] - 1)


def full_sync(primary: Server, replica: Server, keys: int) -> float:
    """The seconds until a new replica, which is started and stopped here, has loaded the data."""
    with replica, replica.client() as control, primary.client() as writer:
        control.must("REPLICAOF", "127.0.0.1", primary.port)
        return write_until(writer, keys, lambda: b"master_link_status:up" in control.must("INFO", "replication"))[0]


def restart(server: Server, keys: int) -> float:
    """Kills the server. Returns the seconds from its next start until it serves all keys."""
    server.process.kill()
    server.process.wait()
    begun = time.monotonic()
    with server.start().client() as client:
        support.wait_until(lambda: client.call("DBSIZE") == keys, 10, "all keys to be loaded")
    return time.monotonic() - begun
