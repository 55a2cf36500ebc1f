"""What it costs that a request's keys are on other cores: the CPU per request of a saturated server, on any host.

The server is suspended while 400 clients send, so that the load generator is not the limit. With more shards than CPUs, context switches
add to every request. The reference is therefore the same server when each client uses only the keys of its own core.
"""

import binascii
import contextlib
import random
import socket
import statistics
import time
from typing import NamedTuple

import support
from process_kit import cpu_seconds, read_exactly

CLIENTS, REQUESTS_PER_CLIENT, VALUE = 400, 64, b"v" * 64
KEYS = [b"key:%09d" % number for number in range(100_000)]
# Encoding each request anew would take longer than the measurement.
KEY = b"$13\r\n%s\r\n"
GET, SET, MGET = b"*2\r\n$3\r\nGET\r\n" + KEY, b"*3\r\n$3\r\nSET\r\n" + KEY + b"$64\r\n" + VALUE + b"\r\n", b"*11\r\n$4\r\nMGET\r\n" + 10 * KEY


class Workload(NamedTuple):
    name: str
    request: bytes  # with %s for each key
    depth: int = 1
    appendonly: str = "no"


WORKLOADS = [
    Workload("GET", GET),
    Workload("GET, pipeline 16", GET, 16),
    Workload("MGET of 10", MGET),
    Workload("SET with the AOF, pipeline 16", SET, 16, "yes"),
]


def sample(server: support.Server, inputs: dict[socket.socket, list[bytes]], replies: bytes, seconds: float) -> float:
    """Microseconds of CPU per pipeline."""
    count, cpu, end = 0, cpu_seconds(server.pid), time.monotonic() + seconds
    while time.monotonic() < end:
        with server.suspended():
            for connection, pipelines in inputs.items():
                connection.sendall(random.choice(pipelines))
        for connection in reversed(inputs):
            assert read_exactly(connection, len(replies)) == replies
        count += len(inputs)
    return float(cpu_seconds(server.pid) - cpu) / count * 1e6


def pipelines(workload: Workload, keys: list[bytes]) -> list[bytes]:
    form = workload.request * workload.depth
    return [form % tuple(random.choices(keys, k=form.count(b"%s"))) for _ in range(REQUESTS_PER_CLIENT // workload.depth)]


def measure(program: str, shards: int, workload: Workload, rounds: int, seconds: float) -> list[float]:
    """Microseconds of CPU per request with local keys, and with any keys."""
    by_shard: list[list[bytes]] = [[] for _ in range(shards)]
    for key in KEYS:
        by_shard[binascii.crc_hqx(key, 0) % 16384 % shards].append(key)
    options = ["--move-clients", "no", "--save", "", "--appendonly", workload.appendonly, "--auto-aof-rewrite-percentage", "0"]
    with support.slotwise(program, shards, options) as server, contextlib.ExitStack() as stack:
        local, spread = {}, {}
        support.load_pipelined(("127.0.0.1", server.port), (SET % key for key in KEYS), len(b"+OK\r\n"))
        for _ in range(CLIENTS):
            client = stack.enter_context(server.client())
            core = int(client.must("CLIENT", "INFO").partition(b"io-thread=")[2].split()[0])
            local[client.socket], spread[client.socket] = pipelines(workload, by_shard[core]), pipelines(workload, KEYS)
        client.send_raw(pipelines(workload, KEYS)[0])
        replies = b"".join(client.read()[1] for _ in range(workload.depth))
        samples = [[sample(server, inputs, replies, seconds) for inputs in (local, spread)] for _ in range(rounds)]
    return [statistics.median(column) / workload.depth for column in zip(*samples, strict=True)]
