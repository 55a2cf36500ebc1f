"""How long one expensive command delays clients that use other keys.

Four connections read small keys in turn while the command runs. The table has their longest wait and the command's own time, in
milliseconds, as medians of the rounds. Slotwise has a shard for each CPU.
"""

import argparse
import os
import select
import statistics
import time
from contextlib import ExitStack

from support import Server, encode, redis, slotwise

FILL = """for i = ARGV[1], ARGV[2] do local c = redis.call
  c('set', 'key:' .. i, i) c('sadd', 'set:1', 'm' .. i) c('sadd', 'set:2', 'm' .. 2 * i) c('hset', 'hash', i, i)
  c('zadd', 'zset', i, 'm' .. i) c('rpush', 'list', i * 48271 % 2147483647) c('rpush', 'ids', i) end"""
COMMANDS = [
    "HGETALL hash", "SINTER set:1 set:2", "ZUNIONSTORE out 2 zset set:2", "SORT list LIMIT 0 10", "COPY hash out REPLACE", "KEYS *",
    "SCAN 0 MATCH none* COUNT 9999999", "DUMP hash", "LREM list 0 none", "SPOP set:1 100000", "ZREMRANGEBYRANK zset 0 99999",
    "SORT_RO ids BY key:* DESC GET key:*",
]
END = b"end of the reply\r\n"


def fill(server: Server, elements: int) -> None:
    with server.client() as client:
        for first in range(0, elements, 10_000):
            client.must("EVAL", FILL, 0, first, min(first + 10_000, elements) - 1)


def measure(server: Server, command: str) -> tuple[float, float]:
    """The longest wait of the other clients, and the time of the command."""
    with ExitStack() as stack:
        slow, *others = (stack.enter_context(server.client()) for _ in range(5))
        slow.send_raw(encode(*command.split()) + encode("ECHO", END[:-2]))
        begun, tail = time.monotonic(), b""
        waits: list[float] = []
        while not tail.endswith(END):
            sent = time.monotonic()
            others[len(waits) % len(others)].must("GET", f"key:{len(waits)}")
            waits.append(time.monotonic() - sent)
            if select.select([slow.socket], [], [], 0)[0]:
                data = slow.socket.recv(1 << 20)
                if not data or not tail and data.startswith(b"-"):
                    raise SystemExit(f"{command} failed: {data!r}")
                tail = (tail + data[-len(END):])[-len(END):]
        return 1000 * max(waits), 1000 * (time.monotonic() - begun)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--redis", default="redis-server", metavar="PATH")
    parser.add_argument("--elements", type=int, default=1_000_000)
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    with slotwise(shards=len(os.sched_getaffinity(0))) as ours, redis(options.redis) as theirs:
        for server in (ours, theirs):
            fill(server, options.elements)
        print("| Milliseconds | Slotwise: others wait | takes | Redis: others wait | takes |\n|---|--:|--:|--:|--:|")
        for command in COMMANDS:
            rounds = [(*measure(ours, command), *measure(theirs, command)) for _ in range(options.rounds)]
            cells = (f"{statistics.median(column):,.0f}" for column in zip(*rounds, strict=True))
            print(f"| {command.split()[0]} | {' | '.join(cells)} |", flush=True)


if __name__ == "__main__":
    main()
