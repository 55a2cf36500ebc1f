"""How long an expensive command or a large value delays clients that use other keys."""

import select
import time
from contextlib import ExitStack
from typing import NamedTuple

from support import Client, Server, encode

FILL = """for i = tonumber(ARGV[1]), tonumber(ARGV[2]) do local c = redis.call
  c('set', 'key:' .. i, i) c('sadd', 'set:1', 'm' .. i) c('sadd', 'set:2', 'm' .. 2 * i) c('hset', 'hash', i, i)
  c('zadd', 'zset', i, 'm' .. i) c('rpush', 'list', i * 48271 % 2147483647) end"""
END = b"end of the reply\r\n"
CHUNK_BYTES = 1 << 20
STRING_BYTES_PER_ELEMENT = 64


class Request(NamedTuple):
    encoded: bytes
    preparation: tuple[str, ...] = ()  # a command that runs before each sample, and is not timed


def requests(elements: int) -> dict[str, Request]:
    """By name, in the order in which they must run. Each request finds the same data in every round."""
    commands = {
        "hgetall": "HGETALL hash", "lrange": "LRANGE list 0 -1", "sinter": "SINTER set:1 set:2", "zunionstore": "ZUNIONSTORE out 2 zset set:2",
        "sort": "SORT list LIMIT 0 10", "copy": "COPY hash out", "keys": "KEYS *", "dump": "DUMP hash",
    }
    return {
        **{name: Request(encode(*command.split())) for name, command in commands.items()},
        "spop": Request(encode("SPOP", "out", elements // 10), preparation=("SUNIONSTORE", "out", "set:1")),
        "set": Request(encode("SET", "string", b"v" * (STRING_BYTES_PER_ELEMENT * elements))),
        "get": Request(encode("GET", "string")),
    }


def fill(server: Server, elements: int) -> None:
    with server.client() as client:
        for first in range(0, elements, 10_000):
            client.must("EVAL", FILL, 0, first, min(first + 10_000, elements) - 1)


def receive(client: Client) -> bytes:
    if not (data := client.socket.recv(CHUNK_BYTES)):
        raise ConnectionError("the server closed the connection")
    return data


def outcome(server: Server, request: Request) -> bytes:
    """Runs the request once, and returns the first line of its reply: an error, a count or a length. Servers that do the same work agree on it."""
    with server.client() as client:
        if request.preparation:
            client.must(*request.preparation)
        client.send_raw(request.encoded + encode("ECHO", END[:-2]))
        reply = bytearray()
        while not reply.endswith(END):
            reply += receive(client)
        client.must("DEL", "out")
    first_line = bytes(reply[:reply.index(b"\r\n")])
    if request.encoded.startswith(b"*2\r\n$4\r\nDUMP") and first_line.startswith(b"$"):
        return b"$"  # each server has its own encodings, so the payloads differ in length
    return first_line


def measure(server: Server, request: Request) -> tuple[float, float]:
    """The longest wait of four clients that read small keys in turn, and the time of the request, in milliseconds."""
    with ExitStack() as stack:
        slow, *others = (stack.enter_context(server.client()) for _ in range(5))
        if request.preparation:
            slow.must(*request.preparation)
        for client in (slow, *others):
            client.must("PING")  # accepting a connection is not part of the wait
        unsent, tail = memoryview(request.encoded + encode("ECHO", END[:-2])), b""
        waits: list[float] = []
        begun = time.monotonic()
        while not tail.endswith(END):
            readable, writable, _ = select.select([slow.socket], [slow.socket] if unsent else [], [], 0)
            if writable:
                unsent = unsent[slow.socket.send(unsent[:CHUNK_BYTES]):]
            if readable:
                data = receive(slow)
                if not tail and data.startswith(b"-"):
                    raise RuntimeError(f"{request.encoded[:50]!r} failed: {data!r}")
                tail = (tail + data[-len(END):])[-len(END):]
            sent = time.monotonic()
            others[len(waits) % len(others)].must("GET", f"key:{len(waits)}")
            waits.append(time.monotonic() - sent)
        seconds = time.monotonic() - begun
        slow.must("DEL", "out")  # otherwise the next request would also pay for freeing this result
        return 1000 * max(waits), 1000 * seconds
