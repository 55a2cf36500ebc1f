"""Random array commands, valid and invalid, on a few keys whose indexes are dense, sparse or near 2^64."""

TOP = 2**64 - 2
#: For each key, where its indexes start and how far they spread.
KEYS = {"small": (0, 12), "edge": (4000, 200), "sparse": (0, 30_000), "top": (TOP - 40, 41), "middle": (2**63 - 10, 20)}
BAD_NUMBERS = ["-1", "", "x", "1.0", "+3", "007", "-0", 0, 2**64 - 1, 2**64]
TEXTS = ["", "a", "A", "ab", "a b", "a\nb", "Hello", "1234567x", "error: disk full", "é", "\0", "a*", "-0", "-0.0", "2.0", "1e3", "0x10",
         " 1", "nan", "1e-9", 2**61, -2**63, "xyz" * 30]
PATTERNS = r"""a a* ^a.b$ [a-c]+ [^a-z] \d{2,} (ab|lo)$ [[:upper:]] \bdisk\b \<b [\d] (?i)hello \Qa*\E \x61 ^..$ a{,1}b *a ) []] a| ?ell*
    error|hello ab|lo|xy \Bll \bisk (^|r)or r+or: disk.full 1234567x. (xyz){4}$ l?lo
    ( [a a{ a{2,1} a{256} a** (a)\1 \1 [b-a] [[:x:]] [[.a.]] (?=a) *""".split() + ["", "\\"]


def value(draw):
    return draw.choice([draw.choice(TEXTS), draw.randrange(-1000, 1000), f"{draw.uniform(-100, 100):.{draw.randrange(1, 5)}f}"])


def values(draw):
    return [value(draw) for _ in range(draw.choice([1, 1, 2, 3, 40]))]


def index(draw, key):
    start, spread = KEYS[key]
    return start + draw.randrange(spread)


def write(draw):
    key = draw.choice(list(KEYS))
    at = index(draw, key)
    name, *rest = draw.choices([
        ("ARSET", at, *values(draw)),
        ("ARMSET", *(word for one in values(draw) for word in (index(draw, key), one))),
        ("ARINSERT", *values(draw)),
        ("ARSEEK", at + draw.randrange(2)),
        ("ARDEL", at, index(draw, key)),
        ("ARDELRANGE", *(index(draw, key) for _ in range(draw.choice([2, 4])))),
        ("ARRING", draw.randrange(1, 14), *values(draw)),
    ], [5, 5, 3, 3, 4, 2, 8 if key == "small" else 0.5])[0]
    return [name, key, *rest]


def read(draw):
    key = draw.choice(list(KEYS))
    at = index(draw, key)
    span = draw.choice([(at, index(draw, key)), (at, index(draw, key)), (0, TOP), (TOP, 0)])
    predicates = [(draw.choice(["EXACT", "match", "GLOB", "RE", "RE"]), draw.choice(PATTERNS)) for _ in range(draw.choice([1, 1, 2]))]
    options = predicates + draw.sample([("AND",), ("OR",), ("NOCASE",), ("WITHVALUES",), ("LIMIT", 3)], draw.randrange(4))
    draw.shuffle(options)
    name, *rest = draw.choice([
        (draw.choice(["ARLEN", "ARCOUNT", "ARNEXT", "TYPE"]),),
        ("ARGET", at),
        ("ARMGET", *span),
        ("ARGETRANGE", at, at + draw.randrange(-20, 20)),
        ("ARLASTITEMS", draw.randrange(20), *draw.choice([(), ("rev",)])),
        ("ARSCAN", *span, *draw.choice([(), ("LIMIT", 5)])),
        ("AROP", *span, draw.choice(["SUM", "min", "MAX", "AND", "OR", "XOR", "USED"])),
        ("AROP", *span, *draw.choice([("MATCH", value(draw)), ("SUM",)])),
        ("ARGREP", *draw.choice([span, "-+", "+-", (at, "+")]), *(word for option in options for word in option)),
    ])
    return [name, key, *rest]


def command(draw):
    """A read or a write, sometimes with a mistake. The key `string` is expected to hold one."""
    words = draw.choice([read, read, write])(draw)
    if draw.random() < 0.1:
        words[1] = draw.choice(["string", "string", "other"])
    if draw.random() < 0.1:
        at = draw.randrange(2, len(words) + 1)
        words[at:at + 1] = draw.choice([[], [draw.choice(BAD_NUMBERS)]])
    return words if draw.random() < 0.99 else ["DEL", words[1], "other"]
