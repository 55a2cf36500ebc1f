"""Indexes, documents and queries for the tests of search."""

import shlex
import struct

from support import wait_until

CREATE = "FT.CREATE idx PREFIX 1 d: SCHEMA t TEXT g TAG n NUMERIC SORTABLE"
WORDS = ["red", "green", "running", "shoes", "rain", "coats", "quick"]
#: With more keys than this in a shard, queries do not wait for the backfill of a new index.
SMALL_KEYS_MAX = 10_000


def run(client, *lines):
    """Runs commands that are written as in a shell, and returns the last reply."""
    return [client.must(*shlex.split(line)) for line in lines][-1]


def error(client, line):
    return client.call(*shlex.split(line)).decode()


def found(client, query="*", index="idx"):
    """The sorted keys of all matches."""
    total, *keys = client.must("FT.SEARCH", index, query, "NOCONTENT", "LIMIT", 0, 100_000, "DIALECT", 2, "TIMEOUT", 0)
    assert total == len(keys)
    return sorted(key.decode() for key in keys)


def count(client, query="*", index="idx"):
    return client.must("FT.SEARCH", index, query, "LIMIT", 0, 0, "TIMEOUT", 0)[0]


def entries(reply):
    """A map of either protocol."""
    pairs = reply.items() if isinstance(reply, dict) else zip(reply[::2], reply[1::2])
    return {key.decode(): value for key, value in pairs}


def info(client, index="idx"):
    return entries(client.must("FT.INFO", index))


def wait_for_backfill(client, index="idx"):
    wait_until(lambda: info(client, index)["indexing"] == 0, 30, "the backfill")


def fill(client, documents, prefix="d:"):
    def text(number):
        return " ".join(word for position, word in enumerate(WORDS) if number >> position & 1)

    client.pipeline([("HSET", f"{prefix}{n}", "t", text(n), "g", f"g{n % 3}", "n", n) for n in range(documents)])


def vector(*elements):
    return struct.pack(f"<{len(elements)}f", *elements)
