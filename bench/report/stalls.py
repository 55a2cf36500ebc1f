"""How long an expensive command or a large value delays clients that use other keys."""

import select
import time
from contextlib import ExitStack

from support import Server, encode

FILL = """for i = ARGV[1], ARGV[2] do local c = redis.call
  c('set', 'key:' .. i, i) c('sadd', 'set:1', 'm' .. i) c('sadd', 'set:2', 'm' .. 2 * i) c('hset', 'hash', i, i)
  c('zadd', 'zset', i, 'm' .. i) c('rpush', 'list', i * 48271 % 2147483647) end"""
END = b"end of the reply\r\n"
CHUNK_BYTES = 1 << 20
STRING_BYTES_PER_ELEMENT = 64


def requests(elements: int) -> dict[str, bytes]:
    """By title, in the order in which they must run."""
    commands = {
        "HGETALL": "HGETALL hash", "LRANGE": "LRANGE list 0 -1", "SINTER": "SINTER set:1 set:2", "ZUNIONSTORE": "ZUNIONSTORE out 2 zset set:2",
        "SORT": "SORT list LIMIT 0 10", "COPY": "COPY hash out", "KEYS": "KEYS *", "DUMP": "DUMP hash",
        "SPOP of a tenth": f"SPOP set:1 {elements // 10}",
    }
    value = b"v" * (STRING_BYTES_PER_ELEMENT * elements)
    size = f"{len(value) / 1e6:g} MB"
    return {**{title: encode(*command.split()) for title, command in commands.items()},
            f"SET of {size}": encode("SET", "string", value), f"GET of {size}": encode("GET", "string")}


def fill(server: Server, elements: int) -> None:
    with server.client() as client:
        for first in range(0, elements, 10_000):
            client.must("EVAL", FILL, 0, first, min(first + 10_000, elements) - 1)


def measure(server: Server, request: bytes) -> tuple[float, float]:
    """The longest wait of four clients that read small keys in turn, and the time of the request, in milliseconds."""
    with ExitStack() as stack:
        slow, *others = (stack.enter_context(server.client()) for _ in range(5))
        for client in (slow, *others):
            client.must("PING")  # accepting a connection is not part of the wait
        unsent, tail = memoryview(request + encode("ECHO", END[:-2])), b""
        waits: list[float] = []
        begun = time.monotonic()
        while not tail.endswith(END):
            readable, writable, _ = select.select([slow.socket], [slow.socket] if unsent else [], [], 0)
            if writable:
                unsent = unsent[slow.socket.send(unsent[:CHUNK_BYTES]):]
            if readable:
                data = slow.socket.recv(CHUNK_BYTES)
                if not data or not tail and data.startswith(b"-"):
                    raise RuntimeError(f"{request[:50]!r} failed: {data!r}")
                tail = (tail + data[-len(END):])[-len(END):]
            sent = time.monotonic()
            others[len(waits) % len(others)].must("GET", f"key:{len(waits)}")
            waits.append(time.monotonic() - sent)
        seconds = time.monotonic() - begun
        slow.must("DEL", "out")  # otherwise the next request would also pay for freeing this result
        return 1000 * max(waits), 1000 * seconds
