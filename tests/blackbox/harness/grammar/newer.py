"""The commands of Redis 7.4 to 8.8 that test_differential.py sends to a reference that knows them, and what they work on.

Redis 8 answers some older commands otherwise than 7.2, which Slotwise follows: those are not here. Times to live are in the far
future, or past.
"""

import grammar
from grammar import streams as grammar_streams

POLICIES = ["KEEPREF", "DELREF", "ACKED"]
# DIGEST of a, b and hello.
DIGESTS = [b"e6c632b61e964e1f", b"575a0b1c44d8843f", b"9555e8555c62dcfd"]


def fields(d, names=None):
    """`FIELDS number name ...`, at times with another number or none."""
    names = names or [d.member() for _ in range(d.random.choice([1, 1, 2, 3]))]
    number = b"%d" % len(names)
    if d.chance(0.02):
        number = d.random.choice([b"0", b"-1", b"x", b"99", b"1"])
    words = [d.case("FIELDS"), number, *names]
    return words[:-1] if d.chance(0.01) else words


def condition(d):
    return [d.case(d.random.choice(["NX", "XX", "GT", "LT"]))] if d.chance(0.35) else []


def wrong_time(d):
    return d.random.choice([b"-1", b"x", b"", b"9223372036854775807", b"70368744177664", b"99999999999999999999"])


def expire(far):
    """HEXPIRE and its kin, with a time drawn by `far`."""
    def words(d):
        time = wrong_time(d) if d.chance(0.03) else b"0" if d.chance(0.08) else far(d)
        return [d.key("h"), time, *condition(d), *fields(d)]
    return words


def far_unix_ms(d):
    return b"%d" % (4_000_000_000_000 + 1000 * d.random.randrange(5))


def expiry(d, last):
    """EX, PX, EXAT and PXAT, or the word that only one command has."""
    if d.chance(0.4):
        return []
    return d.random.choice([[d.case("EX"), d.far_seconds()], [d.case("PX"), d.far_ms()], [d.case("EXAT"), b"4000000000"],
                            [d.case("PXAT"), far_unix_ms(d)], [d.case("EX"), wrong_time(d)], [d.case(last)], [d.case(last)]])


def hsetex(d):
    names = [d.member() for _ in range(d.random.choice([1, 1, 2, 3]))]
    found = [d.case(d.random.choice(["FNX", "FXX"]))] if d.chance(0.25) else []
    pairs = [word for name in names for word in (name, d.bytes())]
    words = [*found, *expiry(d, "KEEPTTL")]
    return [d.key("h"), *words, d.case("FIELDS"), b"%d" % len(names), *pairs]


def ids(d):
    """`IDS number id ...`, at times with another number or none."""
    found = [grammar_streams.entry_id(d, 0.1) for _ in range(d.random.choice([1, 1, 2, 3, 8]))]
    number = d.random.choice([b"0", b"-1", b"x", b"99", b"1"]) if d.chance(0.03) else b"%d" % len(found)
    return [d.case("IDS"), number, *found]


def policy(d, share=0.8):
    words = [d.case(d.random.choice(POLICIES))] if d.chance(share) else []
    return words * 2 if d.chance(0.01) else words


def trim(d, needed):
    """A trim with a policy. Beside `~`, 8.2 does nothing for DELREF and ACKED, which 8.8 has mended."""
    words = grammar_streams.trim(d, needed)
    if b"~" in words:
        return words + ([b"KEEPREF"] if d.chance(0.3) else [])
    found = policy(d)
    return found + words if d.chance(0.5) else words + found


def xadd(d):
    rising = d.__dict__.setdefault("stream_ids", [0])
    return [d.key("r"), *trim(d, d.chance(0.3)), grammar_streams.new_id(d, rising), *grammar_streams.fields(d)]


def bitop(d):
    word = d.random.choice(["DIFF", "DIFF1", "ANDOR", "ONE", "one", "AND"])
    return [word.encode(), b"b%d" % d.random.randrange(3), *(d.random.choice([d.key("s"), b"b%d" % d.random.randrange(3)])
                                                              for _ in range(d.random.randint(1, 4)))]


NEW = [
    ("HEXPIRE", expire(lambda d: d.far_seconds()), "exact", 3),
    ("HPEXPIRE", expire(lambda d: d.far_ms()), "exact", 2),
    ("HEXPIREAT", expire(lambda d: b"%d" % (4_000_000_000 + d.random.randrange(5))), "exact", 3),
    ("HPEXPIREAT", expire(far_unix_ms), "exact", 3),
    ("HTTL", lambda d: [d.key("h"), *fields(d)], "ttls", 1),
    ("HPTTL", lambda d: [d.key("h"), *fields(d)], "pttls", 1),
    ("HEXPIRETIME", lambda d: [d.key("h"), *fields(d)], "ttls", 1),
    ("HPEXPIRETIME", lambda d: [d.key("h"), *fields(d)], "pttls", 1),
    ("HPERSIST", lambda d: [d.key("h"), *fields(d)], "exact", 1),
    ("HGETEX", lambda d: [d.key("h"), *expiry(d, "PERSIST"), *fields(d)], "exact", 3),
    ("HSETEX", hsetex, "exact", 4),
    ("HGETDEL", lambda d: [d.key("h"), *fields(d)], "exact", 2),
    ("BITOP", bitop, "exact", 3),
    ("XADD", xadd, "exact", 14),
    ("XTRIM", lambda d: [key, *trim(d, True)] if (key := grammar_streams.key(d)) else [], "exact", 3),
    ("XDELEX", lambda d: [grammar_streams.key(d), *policy(d, 0.7), *ids(d)], "exact", 4),
    ("XACKDEL", lambda d: [grammar_streams.key(d), grammar_streams.group(d), *policy(d, 0.7), *ids(d)], "exact", 5),
]

def comparison(d):
    word = d.random.choice(["IFEQ", "IFNE", "IFDEQ", "IFDNE"])
    value = d.random.choice([*DIGESTS, b"x", b"0" * 16]) if "D" in word else d.bytes()
    return [d.case(word), value]


def compared_set(d):
    """With GET, 8.8 answers twice when the digest is none."""
    words = comparison(d)
    return [d.key("s"), d.bytes(), *words, *(d.options(d.option("GET"), share=0.3) if words[1] != b"x" else [])]


def msetex(d):
    keys = d.keys("s", 1, 3)
    number = d.random.choice([b"0", b"x", b"9"]) if d.chance(0.03) else b"%d" % len(keys)
    options = [d.case(d.random.choice(["NX", "XX"]))] if d.chance(0.3) else []
    return [number, *(word for key in keys for word in (key, d.bytes())), *options, *expiry(d, "KEEPTTL")]


def xnack(d):
    words = [grammar_streams.key(d), grammar_streams.group(d), d.case(d.random.choice(["SILENT", "FAIL", "FATAL"])), *ids(d)]
    return words + d.options(d.option("FORCE"), d.option("RETRYCOUNT", d.index), share=0.2)


def increx(d):
    """A step, bounds and an expiry; integers and floats seldom mix."""
    kind, value = (b"BYFLOAT", d.float) if d.chance(0.3) else (b"BYINT", d.number)
    options = [d.option("SATURATE"), d.option("LBOUND", value), d.option("UBOUND", value), d.option("ENX"), d.option(kind.decode(), value)]
    return [d.key("s"), *d.options(*options, share=0.4), *expiry(d, "PERSIST")]


def counted_union(d):
    """Scores that are numbers of sets."""
    return [*grammar.numkeys(d, "z"), d.case("AGGREGATE"), d.case("COUNT"), d.case("WITHSCORES")]


def claim(d):
    """Takes over what was given back, in the order in which that happened. Nothing is pending for as long as it asks otherwise."""
    words = [d.case("GROUP"), grammar_streams.group(d), grammar_streams.consumer(d), d.case("CLAIM"), b"10000000"]
    return [*words, *d.options(d.option("COUNT", lambda: b"2")), d.case("STREAMS"), grammar_streams.key(d), b">"]


def xadd_once(d):
    """An entry that its producer may have sent before. Ids of the far future are never too old, and come one after the other."""
    producer = d.random.choice([b"p0", b"p1", b"p0", b""] if d.chance(0.02) else [b"p0", b"p1"])
    own = d.random.choice([b"a", b"b", b"c", b"d", b"17", b"*", b""] if d.chance(0.03) else [b"a", b"b", b"c", b"d", b"17", b"*"])
    sender = [d.case("IDMP"), producer, own] if d.chance(0.6) else [d.case("IDMPAUTO"), producer]
    if d.chance(0.02):
        sender += sender
    pairs = [(b"f", b"1"), (b"f", b"2"), (b"g", b"1"), (b"", b"f1")]
    fields = [word for _ in range(d.random.choice([1, 1, 2, 3])) for word in d.random.choice(pairs)]
    words = [sender, *([policy] for policy in [d.case("KEEPREF")] if d.chance(0.1)), grammar_streams.trim(d, False)]
    d.random.shuffle(words)
    ident = b"*" if d.chance(0.96) else grammar_streams.entry_id(d)
    # `*` where there is no stream would be the time.
    return [b"f%d" % d.random.randrange(2), b"NOMKSTREAM", *(word for option in words for word in option), ident, *fields]


def xcfgset(d):
    number = lambda: d.random.choice([b"1", b"2", b"3", b"100", b"100", b"86400", b"0", b"10001", d.index()])
    words = d.options(d.option("IDMP-MAXSIZE", number), d.option("IDMP-DURATION", number), share=0.7)
    return [d.key("r") if d.chance(0.2) else b"f%d" % d.random.randrange(2), *words, *([b"BOGUS"] if d.chance(0.03) else [])]


def xidmprecord(d):
    key = grammar_streams.key(d)
    ident = b"%d-%d" % (grammar_streams.FAR + d.random.randrange(5), d.random.randrange(3)) if key.startswith(b"f") else grammar_streams.entry_id(d)
    # Entries of other streams are from 1970: what was added under their ids is forgotten at once.
    return [b"f%d" % d.random.randrange(2), d.random.choice([b"p0", b"p1", b"p2"]), d.random.choice([b"a", b"b", b"e"]), ident]


# What XINFO says of a stream since these versions.
LABELS = {
    (8, 6): {b"idmp-duration", b"idmp-maxsize", b"pids-tracked", b"iids-tracked", b"iids-added", b"iids-duplicates"},
    (8, 8): {b"nacked-count"},
}

# By the version that brought them.
LATER = {
    (8, 4): [
        ("XREADGROUP", claim, "clock", 2),
        ("SET", compared_set, "exact", 4),
        ("DELEX", lambda d: [d.key(), *(comparison(d) if d.chance(0.9) else [])], "exact", 3),
        ("DIGEST", lambda d: [d.key()], "exact", 2),
        ("MSETEX", msetex, "exact", 3),
    ],
    (8, 6): [("XADD", xadd_once, "exact", 6), ("XCFGSET", xcfgset, "exact", 1), ("XIDMPRECORD", xidmprecord, "exact", 1)],
    (8, 8): [
        ("XNACK", xnack, "exact", 4),
        ("INCREX", increx, "exact", 5),
        ("ZUNION", counted_union, "score", 1),
        ("ZINTER", counted_union, "score", 1),
    ],
}

# What makes the values that the new commands work on, and shows them. Redis 8 has other words for an unbalanced XREAD.
OLDER = {"HSET", "HDEL", "HGET", "HGETALL", "HLEN", "HSETNX", "HINCRBY", "HEXISTS", "SET", "DEL", "GET", "COPY", "RENAME", "MULTI", "EXEC",
         "ZADD", "XGROUP", "XREADGROUP", "XACK", "XDEL", "XPENDING", "XINFO", "XRANGE", "XLEN", "XCLAIM", "XAUTOCLAIM"}
COMMANDS = NEW + [entry for entry in grammar.COMMANDS if entry[0] in OLDER]


def commands(version):
    """What a server of this version knows: (major, minor)."""
    return COMMANDS + [entry for since, entries in LATER.items() if since <= version for entry in entries]

HOW = {name: how for name, _, how, _ in NEW if how != "exact"}

# Slotwise says as 8.8 what is wrong with the arguments of these, and earlier versions say it otherwise: there an error agrees with any other.
REWORDED = "reworded "
WITH_FIELDS = {name for name, *_ in NEW if name.startswith("H")}
reworded = ()  # those of them whose words the present reference has changed

RAW_INPUTS = [
    b"hexpire h 1 fields 1 f\r\n", b"hset h f v\r\nhexpire h 1 f\r\n", b"hset h f v\r\nhexpire h 1 nx xx fields 1 f\r\n",
    b"hset h f v\r\nhexpire h 1 fields 2 f\r\n", b"httl h f\r\n", b"hgetex h ex 1 persist fields 1 f\r\n", b"hsetex h fnx fxx fields 1 f v\r\n",
    b"hsetex h fields 2 f v\r\n", b"hgetdel h fields 0 f\r\n", b"set k v\r\nhexpire k 1 fields 1 f\r\nhgetex k fields 1 f\r\n",
    b"bitop diff d a\r\n", b"bitop one d a\r\n", b"hscan h 0 novalues\r\n", b"sscan s 0 novalues\r\n", b"client kill maxage x\r\n",
    b"client kill maxage 0\r\n", b"xdelex s ids 1 1-1\r\n", b"xdelex s keepref acked ids 1 1-1\r\n", b"xdelex s ids 0 1-1\r\n",
    b"xdelex s ids 2 1-1\r\n", b"xdelex s ids 1 1-1 2-2\r\n", b"xdelex s 1 2 3\r\n", b"xackdel s g ids 1 1-1\r\n", b"xackdel s g foo 1 1-1\r\n",
    b"xadd s 1-1 a b\r\nxdelex s ids 1 x\r\n", b"set k v\r\nxdelex k foo 1 x\r\nxackdel k g foo 1 x\r\n",
    b"xadd s keepref delref 1-1 a b\r\n", b"xtrim s keepref maxlen\r\n", b"xtrim s maxlen 1 acked delref\r\n",
]

# By the version that brought their commands. An entry of the far future makes the next ids those of both servers.
FIRST = b"xadd s 9999999999999-1 a b\r\n"
RAW_LATER = {
    (8, 6): [
        b"xadd s idmp p * f v\r\n", b"xadd s idmp p i 1-1 f v\r\n", b"xadd s idmp p i 1-* f v\r\n", b"xadd s idmp p i 0-0 f v\r\n",
        b"xadd s idmp p i idmp p i * f v\r\n", b"xadd s idmpauto p idmp p i * f v\r\n", b"xadd s idmp \"\" i * f v\r\n", b"xadd s idmp p \"\" * f v\r\n",
        b"xadd s idmpauto \"\" * f v\r\n", b"xadd s idmp p i * f\r\n", b"xadd s idmp p i *\r\n", b"xadd s idmpauto p x f v\r\n",
        b"xadd s nomkstream idmp p\r\n", b"xadd s nomkstream idmp p i * f v\r\nexists s\r\n", b"xadd s idmp p i maxlen 5 limit 5 1-1 f v\r\n",
        FIRST + b"xadd s idmp p i * f v\r\nxadd s idmp p i * f w\r\nxrange s - +\r\nxinfo stream s\r\n",
        FIRST + b"xadd s idmpauto p * f v g w\r\nxadd s idmpauto p * g w f v\r\nxadd s idmpauto p * g w f v f v\r\nxadd s idmpauto q * f v g w\r\n",
        FIRST + b"xadd s idmp p i * f v\r\nxtrim s maxlen 0\r\nxadd s idmp p i maxlen 0 * f v\r\nxlen s\r\nxinfo stream s\r\n",
        FIRST + b"xadd s idmp p i * f v\r\ncopy s t\r\nxadd t idmp p i * f w\r\nrename t u\r\nxadd u idmp p i * f w\r\nxinfo stream u full\r\n",
        FIRST + b"xadd s idmp p i * f v\r\nxsetid s 18446744073709551615-18446744073709551615\r\nxadd s idmp p i * f v\r\nxadd s idmp p j * f v\r\n",
        FIRST + b"xcfgset s idmp-maxsize 2\r\nxadd s idmp p 1 * f v\r\nxadd s idmp p 2 * f v\r\nxadd s idmp p 3 * f v\r\nxadd s idmp p 1 * f v\r\n"
                b"xadd s idmp p 3 * f v\r\nxinfo stream s\r\nxcfgset s idmp-maxsize 3\r\nxadd s idmp p 3 * f v\r\nxinfo stream s\r\n",
        b"xcfgset s\r\n", b"xcfgset s idmp-duration 0\r\n", b"set s v\r\nxcfgset s foo\r\nxadd s idmp p i * f v\r\nxidmprecord s p i 1-1\r\n",
        FIRST + b"xcfgset s\r\nxcfgset s foo\r\nxcfgset s idmp-duration\r\nxcfgset s idmp-duration x\r\nxcfgset s idmp-duration 0\r\n"
                b"xcfgset s idmp-duration 86401\r\nxcfgset s idmp-maxsize 10001\r\nxcfgset s idmp-maxsize -1\r\n"
                b"xcfgset s idmp-maxsize 5 idmp-maxsize x\r\nxcfgset s idmp-duration 5 idmp-duration 0\r\nxcfgset s idmp-duration 5 foo\r\nxinfo stream s\r\n",
        FIRST + b"xidmprecord s p i 9999999999999-1\r\nxidmprecord s p i 9999999999999-1\r\nxidmprecord s p j 9999999999999-2\r\nxidmprecord s \"\" j 1-1\r\n"
                b"xidmprecord s p \"\" 1-1\r\nxidmprecord s p j x\r\nxidmprecord none p j 1-1\r\nxidmprecord none \"\" j x\r\nxidmprecord none p j x\r\n"
                b"xadd s idmp p i * f v\r\nxadd s 9999999999999-7 f v\r\nxidmprecord s p i 9999999999999-7\r\nxinfo stream s\r\n",
        b"config set stream-idmp-duration 0\r\n", b"config set stream-idmp-maxsize 10001\r\n", b"config get stream-idmp-duration\r\n",
    ],
}
