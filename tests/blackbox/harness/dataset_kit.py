"""Random data sets of every type and encoding, and their comparison between servers."""

import itertools
import random

from support import ErrorReply

BATCH = 50  # keys per pipeline


class Values:
    """Random commands that make keys of every type."""

    def __init__(self, seed):
        self.random = random.Random(seed)

    def word(self):
        r = self.random
        kind = r.randrange(7)
        if kind == 0:
            return str(r.randrange(-200, 70000)).encode()
        if kind == 1:
            return str(r.randrange(-2**63, 2**63)).encode()
        if kind == 2:
            return bytes([97 + r.randrange(3)]) * r.randrange(1, 300)
        if kind == 3:
            return bytes(r.randrange(256) for _ in range(r.randrange(20)))
        if kind == 4:
            return b"member:%d" % r.randrange(5000)
        if kind == 5:
            return b"0" + str(r.randrange(1000)).encode()
        return bytes(r.choices(range(97, 123), k=r.randrange(1, 60)))

    def score(self):
        r = self.random
        return r.choice([
            str(r.randrange(-5, 5)), repr(r.uniform(-1e6, 1e6)), "inf", "-inf", "1e300", "0.1", "3.0", "-0.0", "1e17",
        ])

    def commands(self, key, streams):
        """Commands that make `key`."""
        r = self.random
        count = r.choice([1, 3, 30, 200, 700])
        kind = r.randrange(8 if streams else 7)
        made = []
        if kind == 0:
            made.append(["SET", key, r.choice([self.word(), self.word() * 50, b"x" * 20000])])
        elif kind == 1:
            made += [["RPUSH", key] + [self.word() for _ in range(r.randrange(1, 20))] for _ in range(count // 10 + 1)]
            if r.random() < 0.2:
                made.append(["LPUSH", key, b"big" * 9000])
        elif kind == 2:
            bits = r.choice([7, 15, 31, 62])
            made.append(["SADD", key] + [r.randrange(-2**bits, 2**bits) for _ in range(count)])
        elif kind == 3:
            made.append(["SADD", key] + [self.word() for _ in range(count)])
        elif kind == 4:
            for _ in range(count // 10 + 1):
                made.append(["HSET", key] + [self.word() for _ in range(20)])
        elif kind == 5:
            made.append(["ZADD", key] + [x for _ in range(count) for x in (self.score(), self.word())])
        elif kind == 6:
            made.append(["APPEND", key, str(r.randrange(10**6))])
            made.append(["APPEND", key, self.word()])
        else:
            made += self.stream(key, count)
        if r.random() < 0.3:
            made.append(["PEXPIREAT", key, 4000000000000 + r.randrange(10**9)])
        return made

    def stream(self, key, count):
        r = self.random
        made = []
        for n in range(1, count + 1):
            fields = [b"a", self.word(), b"b", self.word()] if r.random() < 0.8 else [self.word(), self.word()]
            made.append(["XADD", key, f"{n}-{r.randrange(1, 5)}"] + fields)
        made += [["XDEL", key, f"{r.randrange(1, count + 1)}-{r.randrange(1, 5)}"] for _ in range(count // 5)]
        made.append(["XGROUP", "CREATE", key, "g", "0"])
        made.append(["XGROUP", "CREATE", key, "empty", "$"])
        for name in ("c1", "c2"):
            made.append(["XREADGROUP", "GROUP", "g", name, "COUNT", r.randrange(1, 20), "STREAMS", key, ">"])
        made.append(["XGROUP", "CREATECONSUMER", key, "g", "idle"])
        made.append(["XTRIM", key, "MAXLEN", "~", max(1, count // 2)])
        return made


def must_all(client, commands):
    """The replies to a pipeline. An error reply raises, as with Client.must."""
    replies = client.pipeline(commands)
    for command, reply in zip(commands, replies):
        if isinstance(reply, ErrorReply):
            raise RuntimeError(f"{command[0]} failed: {reply.decode('utf-8', 'replace')}")
    return replies


# For each type: the commands that read a key, and what makes their replies comparable.
READERS = {
    b"string": (lambda key: [("GET", key)], lambda value: value),
    b"list": (lambda key: [("LRANGE", key, 0, -1)], lambda value: value),
    b"set": (lambda key: [("SMEMBERS", key)], sorted),
    b"hash": (lambda key: [("HGETALL", key)], lambda flat: sorted(zip(flat[::2], flat[1::2]))),
    b"zset": (lambda key: [("ZRANGE", key, 0, -1, "WITHSCORES")], lambda flat: list(zip(flat[::2], map(float, flat[1::2])))),
    b"stream": (
        lambda key: [("XRANGE", key, "-", "+"), ("XINFO", "STREAM", key, "FULL", "COUNT", 0)],
        lambda entries, info: [entries, steady(info)],
    ),
}
NO_READER = (lambda key: [], lambda: None)


def contents(client, keys):
    """content() of each key, in two round trips."""
    heads = must_all(client, [(command, key) for key in keys for command in ("TYPE", "PEXPIRETIME")])
    kinds, expiries = heads[::2], heads[1::2]
    readers = [READERS.get(kind, NO_READER) for kind in kinds]
    reads = [commands(key) for key, (commands, _) in zip(keys, readers)]
    replies = iter(must_all(client, [command for read in reads for command in read]))
    values = [comparable(*itertools.islice(replies, len(read))) for read, (_, comparable) in zip(reads, readers)]
    return list(zip(kinds, expiries, values))


def content(client, key):
    """What a key holds, in a form that is equal for equal values."""
    return contents(client, [key])[0]


#: What XINFO says of producers that may repeat themselves, which Redis 7 does not know.
PRODUCERS = (b"idmp-duration", b"idmp-maxsize", b"pids-tracked", b"iids-tracked", b"iids-added", b"iids-duplicates")


def steady(info):
    """XINFO STREAM FULL without what belongs to the structure or the clock, or what Redis 7 does not say."""
    named = dict(zip(info[::2], info[1::2]))
    for name in (b"radix-tree-keys", b"radix-tree-nodes", b"entries", *PRODUCERS):
        named.pop(name, None)
    groups = []
    for group in named.pop(b"groups", []):
        group = dict(zip(group[::2], group[1::2]))
        group.pop(b"nacked-count", None)
        consumers = []
        for consumer in group.pop(b"consumers"):
            consumer = dict(zip(consumer[::2], consumer[1::2]))
            consumer.pop(b"active-time", None)  # version 10 has none
            consumers.append(sorted(consumer.items()))
        groups.append((sorted(group.items()), consumers))
    return sorted(named.items()), groups


def commands_of(client):
    return {name.lower() for name in client.must("COMMAND", "LIST")}


def fill(client, values, keys, streams, dbs=(0,)):
    names = []
    for db in dbs:
        client.must("SELECT", db)
        for n in range(keys):
            key = f"key:{db}:{n}"
            client.pipeline(values.commands(key, streams))
            if client.must("EXISTS", key):
                names.append((db, key))
    return names


def in_both(left, right, names):
    """The keys of `names`, each with both servers at its database."""
    db = None
    for wanted, key in names:
        if wanted != db:
            db = wanted
            left.must("SELECT", db)
            right.must("SELECT", db)
        yield key


def same(left, right, names, what, view=lambda value: value):
    """Two servers hold the same keys, as `view` sees them, and no others."""
    for db, group in itertools.groupby(names, key=lambda name: name[0]):
        left.must("SELECT", db)
        right.must("SELECT", db)
        keys = [key for _, key in group]
        for first in range(0, len(keys), BATCH):
            batch = keys[first:first + BATCH]
            for key, a, b in zip(batch, contents(left, batch), contents(right, batch)):
                if a != b and view(a) != view(b):
                    raise AssertionError(f"{what}: {key} differs:\n{difference(view(a), view(b))}")
    sizes = [command for db in range(16) for command in (("SELECT", db), ("DBSIZE",))]
    assert must_all(left, sizes)[1::2] == must_all(right, sizes)[1::2], f"{what}: the sizes of the databases differ"


def difference(a, b):
    """Both values as text, around their first difference."""
    a, b = str(a), str(b)
    at = next((n for n, pair in enumerate(zip(a, b)) if pair[0] != pair[1]), 0)
    around = slice(max(0, at - 100), at + 500)
    return f"  {a[around]}\n  {b[around]}"


def timeless(value):
    """Without when a stream's consumer was last seen: replaying sees it. A consumer that has claimed nothing is there
    since 7.2 only."""
    if isinstance(value, (list, tuple)):
        value = [one for one in value if not (isinstance(one, list) and one[1:2] == [(b"pel-count", 0)])]
        return [timeless(one) for one in value if not (isinstance(one, tuple) and one and one[0] == b"seen-time")]
    return value


def drop_what_expires(client):
    """Keys with little time left would make the two looks differ."""
    for db in range(16):
        client.call("SELECT", str(db))
        keys = client.call("KEYS", "*")
        for key, left in zip(keys, client.pipeline([("PTTL", key) for key in keys])):
            if isinstance(left, int) and 0 <= left < 60_000:
                client.call("DEL", key)
    client.call("SELECT", "0")
