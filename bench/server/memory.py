"""Resident memory of Slotwise, Redis and Valkey for data of many shapes, and after most keys are deleted.

Each figure comes from a fresh server with one shard: the growth of its resident set, half a second after the last write, divided
by the number of items. $REDIS8 and $VALKEY9 name the peers; by default they are those that tools/test.sh --all installs.
"""

import argparse
import time
from typing import NamedTuple

import programs
import support

from bench.common.measure import rss_bytes

PEERS = {"Redis 8.8": "r8", "Valkey 9.1": "v"}
BATCH = 2000
LOG_LINE = """'{"id":'..i..',"level":"info","service":"checkout","message":"order accepted","user":'..(i*7)%9973 ..'}'"""


class Shape(NamedTuple):
    title: str
    items: int
    statement: str  # Lua that adds item i; `items` is their number, and name(prefix, n) appends n with twelve digits
    options: tuple[str, ...] = ()


SHAPES = [
    Shape("Strings of 64 bytes", 1_000_000, "call('set',name('key:',i),string.rep('v',64))"),
    Shape("The same with a TTL", 1_000_000, "call('set',name('key:',i),string.rep('v',64),'ex',9000)"),
    Shape("Counters", 1_000_000, "call('incrby',name('key:',i),i)"),
    Shape("Strings of 1 KB", 200_000, "call('set',name('key:',i),string.rep('v',1024))"),
    Shape("Hashes of 5 fields", 500_000,
          "call('hset',name('user:',i),'name','n'..i,'email',i..'@example.org','created',1700000000+i,'plan','free','visits',i%100)"),
    Shape("Hashes of 5 fields, one of 200 bytes", 200_000,
          "call('hset',name('job:',i),'name','n'..i,'data',string.rep('d',200),'created',1700000000+i,'state','done','tries',1)"),
    Shape("Fields of one large hash", 1_000_000, "call('hset','h',name('f',i),name('v',i))"),
    Shape("Members of one large set", 1_000_000, "call('sadd','s',name('m',i))"),
    Shape("Members of sets of 2,000 integers", 2_000_000, "call('sadd',name('s',i%1000),i)"),
    Shape("Members of one large sorted set", 1_000_000, "call('zadd','z',(i*7919)%1000003,name('m',i))"),
    Shape("Members of sorted sets of 5", 1_000_000, "call('zadd',name('z',i%200000),i,name('m',i))"),
    Shape("Elements of lists of 3", 900_000, "call('rpush',name('l',i%math.ceil(items/3)),name('e',i))"),
    Shape("JSON lines in a list, `list-compress-depth 1`", 1_000_000, f"call('rpush','l',{LOG_LINE})", ("--list-compress-depth", "1")),
    Shape("Entries of streams of 3", 300_000, "call('xadd',name('x',i%100000),'*','a',i)"),
]


def run_for_items(client: support.Client, items: int, statement: str) -> None:
    script = ("local call=redis.call local function name(prefix,n) return string.format('%s%012d',prefix,n) end "
              f"local items={items} for i=0+ARGV[1],ARGV[2]-1 do {statement} end")
    for first in range(0, items, BATCH):
        client.must("EVAL", script, 0, first, min(items, first + BATCH))


def make_server(product: str, slotwise: str, options: tuple[str, ...] = ()) -> support.Server:
    if product in PEERS:
        return support.redis(programs.peer(PEERS[product]), options, name=PEERS[product])
    return support.slotwise(slotwise, 1, options)


def bytes_per_item(server: support.Server, shape: Shape) -> float:
    with server, server.client() as client:
        run_for_items(client, 100, shape.statement)  # makes the code and the buffers resident
        client.must("FLUSHALL")
        empty = rss_bytes(server.pid)
        run_for_items(client, shape.items, shape.statement)
        time.sleep(0.5)
        return (rss_bytes(server.pid) - empty) / shape.items


def get_p99_ms(client: support.Client, seconds: float) -> float:
    """Of one GET every millisecond."""
    waits, end = [], time.monotonic() + seconds
    while (start := time.monotonic()) < end:
        client.call("GET", "key:000000000000")
        waits.append(time.monotonic() - start)
        time.sleep(0.001)
    return 1000 * sorted(waits)[len(waits) * 99 // 100]


def after_deletes(server: support.Server, seconds: float) -> str:
    """A table row for two million strings of 300 bytes, of which nine in ten are deleted."""
    with server, server.client() as client:
        if isinstance(client.call("CONFIG", "SET", "activedefrag", "yes"), support.ErrorReply):
            return "built without defragmentation | | | |"
        run_for_items(client, 2_000_000, "call('set',name('key:',i),string.rep('v',300))")
        before = get_p99_ms(client, 2)
        run_for_items(client, 2_000_000, "if i%10~=0 then call('del',name('key:',i)) end")
        worst = max(get_p99_ms(client, 2) for _ in range(round(seconds / 2)))
        used = next(int(line[12:]) for line in client.must("INFO", "memory").splitlines() if line.startswith(b"used_memory:"))
        resident = rss_bytes(server.pid)
        return f"{used >> 20} | {resident >> 20} | {resident / used:.2f} | {before:.2f} | {worst:.2f}"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add = parser.add_argument
    add("--slotwise", metavar="PATH", default=support.default_slotwise())
    add("--only", metavar="TEXT", default="", help="only shapes whose title contains this text; `deletes` selects the second table")
    add("--products", nargs="+", choices=["Slotwise", *PEERS], default=["Slotwise", *PEERS])
    add("--seconds", type=float, default=30, help="time after the deletes (default: %(default)s)")
    options = parser.parse_args()
    products = options.products
    if shapes := [shape for shape in SHAPES if options.only.lower() in shape.title.lower()]:
        print("| Bytes per item | " + " | ".join(products) + " | Ratio to the best peer |\n|---|" + "--:|" * (len(products) + 1))
    for shape in shapes:
        sizes = {product: bytes_per_item(make_server(product, options.slotwise, shape.options), shape) for product in products}
        peers = [size for product, size in sizes.items() if product in PEERS]
        ratio = f"{sizes['Slotwise'] / min(peers):.2f}" if peers and "Slotwise" in sizes else ""
        print(f"| {shape.title} | " + " | ".join(f"{size:.1f}" for size in sizes.values()) + f" | {ratio} |", flush=True)
    if options.only in ("", "deletes"):
        print("\n| After the deletes | Used MB | Resident MB | Ratio | GET p99 before, ms | Worst p99 of 2 s after, ms |\n|---|" + "--:|" * 5)
        for product in products:
            print(f"| {product} | {after_deletes(make_server(product, options.slotwise), options.seconds)} |", flush=True)


if __name__ == "__main__":
    main()
