"""What it costs that a request's keys are on other cores: the CPU per request of a saturated server, on any host.

The server is suspended while 400 clients send, so that the load generator is not the limit. With more shards than CPUs, context switches
add to every request. The reference is therefore the same server when each client uses only the keys of its own core.
"""

import binascii
import contextlib
import random
import socket
import time
from argparse import Namespace
from typing import NamedTuple

import support
from process_kit import read_exactly

from bench.common import paired
from bench.common.measure import server_cpu_ns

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
    Workload("get", GET),
    Workload("get-pipelined", GET, 16),
    Workload("mget", MGET),
    Workload("set-pipelined-aof", SET, 16, "yes"),
]


class Traffic(NamedTuple):
    server: support.Server
    inputs: dict[socket.socket, list[bytes]]  # the pipelines that each client may send
    replies: bytes  # to any of them


def sample(traffic: Traffic, seconds: float) -> float:
    """Microseconds of CPU per pipeline."""
    server, inputs, replies = traffic
    count, cpu, end = 0, server_cpu_ns(server.pid)[0], time.monotonic() + seconds
    while not count or time.monotonic() < end:
        with server.suspended():
            for connection, pipelines in inputs.items():
                connection.sendall(random.choice(pipelines))
        for connection in reversed(inputs):
            assert read_exactly(connection, len(replies)) == replies
        count += len(inputs)
    return float(server_cpu_ns(server.pid)[0] - cpu) / count / 1e3


def pipelines(workload: Workload, keys: list[bytes]) -> list[bytes]:
    form = workload.request * workload.depth
    return [form % tuple(random.choices(keys, k=form.count(b"%s"))) for _ in range(REQUESTS_PER_CLIENT // workload.depth)]


def connect(stack: contextlib.ExitStack, program: str, shards: int, workload: Workload) -> list[Traffic]:
    """Starts a server. Returns its traffic with local keys, and with any keys."""
    by_shard: list[list[bytes]] = [[] for _ in range(shards)]
    for key in KEYS:
        by_shard[binascii.crc_hqx(key, 0) % 16384 % shards].append(key)
    options = ["--move-clients", "no", "--save", "", "--appendonly", workload.appendonly, "--auto-aof-rewrite-percentage", "0"]
    server = stack.enter_context(support.slotwise(program, shards, options))
    local, spread = {}, {}
    support.load_pipelined(("127.0.0.1", server.port), (SET % key for key in KEYS), len(b"+OK\r\n"))
    for _ in range(CLIENTS):
        client = stack.enter_context(server.client())
        core = int(client.must("CLIENT", "INFO").partition(b"io-thread=")[2].split()[0])
        local[client.socket], spread[client.socket] = pipelines(workload, by_shard[core]), pipelines(workload, KEYS)
    client.send_raw(pipelines(workload, KEYS)[0])
    replies = b"".join(client.read()[1] for _ in range(workload.depth))
    return [Traffic(server, inputs, replies) for inputs in (local, spread)]


def measure(counts: list[int], workload: Workload, options: Namespace) -> dict[int, list[list[float]]]:
    """For each shard count, the microseconds of CPU per request in each round: with local keys, and with any keys. `counts` begins with 1."""
    with contextlib.ExitStack() as stack:
        # With one shard, every key is local.
        traffics = [traffic for shards in counts for traffic in connect(stack, options.slotwise, shards, workload)][1:]
        for traffic in traffics:
            sample(traffic, options.seconds / 2)  # warm-up
        one, *others = paired.alternate(traffics, lambda traffic: sample(traffic, options.seconds / 2) / workload.depth, options.rounds)
    return {1: [one, one], **{shards: others[2 * at:2 * at + 2] for at, shards in enumerate(counts[1:])}}
