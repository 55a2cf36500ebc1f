"""The same random commands to the server under test and to redis-server, replies compared byte by byte.

Rounds of a few hundred steps, each on empty databases, in RESP2 or RESP3, with encoding thresholds small or as they
are by default. A step is a pipeline on one of two connections (so WATCH and MULTI meet writes from outside), or one
of the special checks for commands that answer at random. Only one step is under way at a time, hence both servers see
the same order. At the end of a round all keys are compared: type, encoding, time to live, content. A mismatch is
replayed and shortened (prefix, then delta debugging), and reported as a history.

What compares by more than bytes is stated in harness/grammar; differences between 7.0 and 7.2 in KNOWN_DIFFERENCES. A reference of
Redis 8 gets the commands that have come since (grammar/newer.py). $DIFFERENTIAL_ONLY, such as "XADD,XTRIM", limits the commands drawn.
"""

import dataclasses
import hashlib
import itertools
import os
import random
import re
import time

import grammar
import pytest
import support
from grammar import newer as grammar_newer
from grammar import scripts as grammar_scripts
from grammar import streams as grammar_streams
from support import encode

IDLE_RESOLUTION = 5  # seconds: access times come from coarse clocks
DBS = (0, 1, 2, 15)
SHRINK_SECONDS_MAX = 30.0
SMALL = [("hash-max-listpack-entries", 8), ("hash-max-listpack-value", 20), ("set-max-intset-entries", 8),
         ("zset-max-listpack-entries", 8), ("zset-max-listpack-value", 20), ("list-max-listpack-size", 6), ("stream-node-max-entries", 4),
         ("stream-node-max-bytes", 300), ("hll-sparse-max-bytes", 200)]
USUAL = [("hash-max-listpack-entries", 128), ("hash-max-listpack-value", 64), ("set-max-intset-entries", 512),
         ("zset-max-listpack-entries", 128), ("zset-max-listpack-value", 64), ("list-max-listpack-size", -2), ("stream-node-max-entries", 100),
         ("stream-node-max-bytes", 4096), ("hll-sparse-max-bytes", 3000)]
# Known to 7.2 only: set on the server under test, and left alone on the reference.
SMALL_7_2 = [("set-max-listpack-entries", 8), ("set-max-listpack-value", 20)]
USUAL_7_2 = [("set-max-listpack-entries", 128), ("set-max-listpack-value", 64)]

# Differences between the reference (7.0) and 7.2, which `compat-version 7.2` follows. Each: why, and what may then be accepted.
KNOWN_DIFFERENCES = {
    "scores": "7.2 writes a double in its shortest form, 7.0 with 17 digits: a score may differ in text, not in value",
    "set encoding": "7.2 keeps small sets of any members as listpack, where 7.0 says hashtable",
    "list encoding": "7.2 keeps small lists as listpack, where 7.0 says quicklist",
    "hinted encodings": "7.2 lets the number of words of a command, or a source of a STORE, decide before anything is added:"
                        " commands that can show it are left out of strict rounds, and encodings compare loosely in the others",
    "SORT of numbers": "Redis does not clear errno, so a SORT after some other command met a number near zero says that scores"
                       " cannot be converted, whatever they are; results of numbers are thus not stored",
    "access counters": "Redis 8 resets the counter of a key that it renames or moves, and Slotwise keeps it: not sent under LFU",
    "LPOS with the least RANK": "7.2 refuses a rank that it could not negate, 7.0 takes it: not sent",
    "XREAD with more keys than ids": "7.2 names the command in question and the sign it knows, 7.0 always XREAD and $",
    "COMMAND GETKEYS of PFMERGE without sources": "8.8 and Slotwise name the destination, 7.0 calls the arguments invalid: not sent",
    "ZRANK and ZREVRANK with four words": "7.2 has WITHSCORE and says syntax error, 7.0 counts arguments",
}
# Commands whose result has an encoding that 7.2 chooses otherwise than 7.0; and SORT, for which Redis changes the sorted set.
HINTED = {"SINTERSTORE", "SUNIONSTORE", "SDIFFSTORE", "SORT", "SORT_RO"}
# The same for scripts that call SORT, by text and by digest.
HINTED_SCRIPTS = {name.encode() for script in grammar_scripts.SCRIPTS if "'SORT'" in script
                  for digest in [hashlib.sha1(script.encode()).hexdigest()] for name in (script, digest, digest.upper())}
WORDS_OF_FIELDS = "8.6 says otherwise than 8.2, which Slotwise follows, what is wrong with the arguments"
# Raw inputs for which 7.2's reply is known to differ from 7.0's: input -> reason. Closing must agree even so.
RAW_DIFFERENCES = {
    b"scan 0 type nosuch\r\n": "with several shards a cursor leads from one to the next",
    b"wait\r\n": "WAIT comes with replication",
    b"config set notify-keyspace-events Q\r\n": "8.8 lists more event classes",
    b"config set loglevel loud\r\n": "7.2 lists one more level, nothing",
    b"config set maxmemory-policy bogus\r\n": "volatile-lrm and allkeys-lrm came with 8.6",
    b"xread streams a b c\r\n": "see XREAD above",
    b"xreadgroup streams a b c d e\r\n": "see XREAD above",
    b"xreadgroup group g c streams a b c\r\n": "see XREAD above",
    b"xread block 9223372036854775807 streams a 0\r\n": "7.2 says that the time-out is out of range, 7.0 waits",
    b"xadd k 5-18446744073709551615 a b\r\nxadd k 5-* a b\r\n": "7.2 says that the id is too small, 7.0 that the elements are too large",
    b"set k v\r\nobject freq k\r\n": "without an LFU policy Redis has an error, and this server a number",
    b"multi\r\nclient reply off\r\nexec\r\n": "Redis has sent the array's header when it falls silent",
    b"hset h f v\r\nhexpire h 1 nx xx fields 1 f\r\n": WORDS_OF_FIELDS,
    b"hset h f v\r\nhexpire h 1 fields 2 f\r\n": WORDS_OF_FIELDS,
    b"hgetex h ex 1 persist fields 1 f\r\n": WORDS_OF_FIELDS,
    b"hsetex h fields 2 f v\r\n": WORDS_OF_FIELDS,
}
# The raw input that the reference never answers. It keeps the connection open.
RAW_UNANSWERED = b"xread block 9223372036854775807 streams a 0\r\n"
ENCODING_TWINS = {(b"hashtable", b"listpack"), (b"quicklist", b"listpack")}
# Redis 8 has a name for small hashes with fields that expire, and embeds strings up to another length.
REDIS_8_TWINS = {(b"listpackex", b"listpack"), (b"raw", b"embstr"), (b"embstr", b"raw")}
# What may be met beside these in rounds that are not strict (see HINTED).
HINTED_TWINS = {(b"listpack", b"skiplist"), (b"listpack", b"hashtable"), (b"intset", b"listpack"), (b"intset", b"hashtable"),
                (b"hashtable", b"intset"), (b"skiplist", b"listpack")}
# Commands that 7.2 or Valkey takes with a number of words for which 7.0 has another error: not sent so.
NEWER_WORDS = {("ZRANK", 3), ("ZREVRANK", 3), ("BITCOUNT", 2)}
# These have the same error, but since Valkey's options it comes at EXEC instead of when the command is queued.
NEWER_WORDS |= {("MOVE", 3), ("SISMEMBER", 3)}
# An extra argument would become the timeout of these, and 0 means for ever.
TIMEOUT_LAST = {"BLPOP", "BRPOP", "BZPOPMIN", "BZPOPMAX"}
BLOCKING = TIMEOUT_LAST | {"BLMPOP", "BZMPOP", "BLMOVE", "BRPOPLPUSH"}


class Mismatch(Exception):
    """The two servers disagree."""


class Draw(grammar.Draw):
    """Draws times to live that are all at least 900 s apart, so that GT and LT do not depend on when a server runs a command."""

    def __init__(self, random, strict):
        super().__init__(random, many=not strict)
        self.strict = strict
        self.used = set()

    def far_seconds(self):
        while (thousands := self.random.randint(1, 100_000)) in self.used:
            pass
        self.used.add(thousands)
        return b"%d" % (thousands * 1000 + self.random.randrange(100))

    def far_ms(self):
        return self.far_seconds() + b"%03d" % self.random.randrange(1000)


class Pair:
    """The server under test and the reference, with two connections each for steps and one for checks."""

    def __init__(self, tested, reference):
        self.servers = (tested, reference)
        with reference.client() as client:
            self.version = tuple(map(int, client.must("INFO", "server").split(b"redis_version:")[1].split(b".")[:2]))
        self.clients = None

    def connect(self, resp):
        self.close()
        self.clients = [[server.client(resp=resp) for server in self.servers] for _ in range(2)]
        self.admin = [server.client() for server in self.servers]
        self.queued = [None, None]  # per connection: how the commands of an open MULTI compare
        self.db = [0, 0]

    def close(self):
        if self.clients:
            for client in [client for pair in self.clients for client in pair] + self.admin:
                client.close()
            self.clients = None

    def prepare(self, small, lfu, strict):
        """Empties both servers and sets the thresholds of a round."""
        self.lfu = lfu
        self.twins = ENCODING_TWINS | (set() if strict else HINTED_TWINS) | (REDIS_8_TWINS if self.version >= (8, 0) else set())
        self.began = time.monotonic()
        self.stored_expired = 0  # keys that each server counts until its own expiry cycle finds them
        for client in self.admin:
            client.must("FLUSHALL")
            # With this factor every access counts, and without decay no clock does, so that the counters of both servers agree.
            client.must("CONFIG", "SET", "maxmemory-policy", "allkeys-lfu" if lfu else "volatile-lru", "lfu-log-factor", "0",
                        "lfu-decay-time", "0" if lfu else "1")
            for name, value in SMALL if small else USUAL:
                client.must("CONFIG", "SET", name, value)
        self.admin[1].must("CONFIG", "SET", "maxmemory", "8gb")  # see the fixture `pair`
        for name, value in SMALL_7_2 if small else USUAL_7_2:
            for client in self.admin:
                client.call("CONFIG", "SET", name, value)  # a reference of 7.0 does not know them
        if lfu:
            # The reference keeps argument objects of scripts for the next one, with the access time of an earlier round,
            # which is no counter (mended in 7.2). Once they are values they go with them.
            self.admin[1].must("EVAL", "redis.call('MSET', unpack(ARGV)) redis.call('SETEX', 'k', 9, 'v')", "0", *"kv" * 15)
            self.admin[1].must("FLUSHALL")

    def elapsed(self):
        """Seconds since the round began: the most by which the moments can differ at which the servers ran a command of it."""
        return time.monotonic() - self.began

    def same_ttl(self, left, right, per_second):
        """Whether two times to live, or two deadlines, can stem from the same commands. One second is for rounding."""
        return left == right or (left > 0 and right > 0 and abs(left - right) <= (self.elapsed() + 1) * per_second)

    def ask(self, *command):
        """The same command on both check connections: two values."""
        for client in self.admin:
            client.send(*command)
        return [client.read()[0].value() for client in self.admin]


# --- comparing ---------------------------------------------------------------------------------------------------------

def same_number(a, b):
    try:
        return a is not None and b is not None and float(a) == float(b)
    except ValueError:
        return False


def same_scores(a, b):
    """Equal trees, where a leaf may also be an equal number in another notation."""
    if a[0] != b[0]:
        return False
    if isinstance(a[1], tuple) and isinstance(b[1], tuple):
        return len(a[1]) == len(b[1]) and all(same_scores(x, y) for x, y in zip(a[1], b[1]))
    return a[1] == b[1] or (a[0] in b"$," and same_number(a[1], b[1]))


def same(how, a, b, pair):
    """Whether two Nodes agree under a comparison of the grammar. Node a is the tested server's."""
    if a == b:
        return True
    if how.startswith(grammar_newer.REWORDED):
        return a[0] == b[0] == b"-" or same(how.removeprefix(grammar_newer.REWORDED), a, b, pair)
    if how in ("sorted", "pairs") and a[0] == b[0] and isinstance(a[1], tuple) and isinstance(b[1], tuple):
        left, right = list(a[1]), list(b[1])
        if how == "pairs":
            left, right = pairs(left), pairs(right)
        return sorted(left, key=repr) == sorted(right, key=repr)
    if how in ("sort", "loose sort"):
        if b[0] == b"-" and b[1].startswith(b"ERR One or more scores"):
            return a[0] == b"*"
        return how == "loose sort" and same("sorted", a, b, pair)
    if how in ("ttl", "pttl") and a[0] == b[0] == b":":
        return pair.same_ttl(int(a[1]), int(b[1]), 1000 if how == "pttl" else 1)
    if how in ("ttls", "pttls") and isinstance(a[1], tuple) and isinstance(b[1], tuple) and len(a[1]) == len(b[1]):
        return all(same(how[:-1], x, y, pair) for x, y in zip(a[1], b[1]))
    if how == "idle":
        return a[0] == b[0] == b":" and abs(int(a[1]) - int(b[1])) <= pair.elapsed() + IDLE_RESOLUTION
    if how == "size":
        return a[0] == b[0] == b":" and abs(int(a[1]) - int(b[1])) <= pair.stored_expired
    if how == "score":
        return same_scores(a, b)
    if a[0] == b[0] == b"-" and a[1].startswith(b"ERR Unbalanced '") and b[1].startswith(b"ERR Unbalanced XREAD"):
        return True
    if how == "clock":
        return grammar_streams.same_but_for_clock(a, b)
    if how == "freq":
        return a[0] == b":" and b[0] == b"-" and b[1].startswith(b"ERR An LFU maxmemory policy")
    if how == "encoding":
        return (b[1], a[1]) in pair.twins
    if how == "refcount":
        # Shared small integers report 2^31-1; which numbers are shared is no promise, nor is their encoding's name here.
        return (a[0] == b[0] == b":") or (b[1], a[1]) in pair.twins
    return False


def pairs(items):
    return list(zip(items[0::2], items[1::2]))


def compare(pair, which, command, replies):
    """Compares one reply of each server to a command, and follows MULTI, EXEC and SELECT on that connection."""
    (a, raw_a), (b, raw_b) = replies
    name = command[0].upper()
    how = how_of(command)
    queue = pair.queued[which]
    if name == "SET" and any(word.upper() in (b"EXAT", b"PXAT") and when == b"1" for word, when in zip(command[3:], command[4:])):
        pair.stored_expired += 1
    if name == "EXEC" and queue is not None:
        agreed = raw_a == raw_b or (
            a[0] == b[0] == b"*" and a[1] is not None and b[1] is not None and len(a[1]) == len(b[1]) == len(queue)
            and all(same(how, x, y, pair) for how, x, y in zip(queue, a[1], b[1])))
    else:
        agreed = raw_a == raw_b or same(how, a, b, pair)
    if not agreed and name == "EXEC" and queue is not None and b[1] and a[0] == b[0] == b"*" and a[1]:
        for number, (how, x, y) in enumerate(zip(queue, a[1], b[1])):
            if x != y and not same(how, x, y, pair):
                raise Mismatch(f"EXEC, reply {number} of {len(queue)}\n  tested:    {clip(repr(x).encode())}\n"
                               f"  reference: {clip(repr(y).encode())}")
    if not agreed:
        raise Mismatch(f"{show(command)}\n  tested:    {clip(raw_a)}\n  reference: {clip(raw_b)}")
    if name == "MULTI" and b == (b"+", b"OK"):
        pair.queued[which] = []
    elif name in ("EXEC", "DISCARD", "RESET"):
        pair.queued[which] = None
    elif queue is not None and b == (b"+", b"QUEUED"):
        queue.append(how)


def how_of(command):
    name = command[0].upper()
    if name == "OBJECT":
        sub = bytes(command[1]).upper() if len(command) > 1 else b""
        return {b"ENCODING": "encoding", b"IDLETIME": "idle", b"FREQ": "freq", b"REFCOUNT": "refcount"}.get(sub, "exact")
    if name in ("SORT", "SORT_RO") and grammar.loose_sort(command[1:]):
        return "loose sort"
    if name == "XGROUP" and grammar_streams.LENIENT and len(command) > 1 and bytes(command[1]).upper() == b"CREATECONSUMER":
        return "refcount"  # 7.0 does not make a consumer that asks and gets nothing
    how = grammar_newer.HOW.get(name) or grammar.HOW.get(name, "exact")
    return grammar_newer.REWORDED + how if name in grammar_newer.reworded else how


def show(command):
    return " ".join(repr(word)[1:] if isinstance(word, bytes) else word for word in command)[:2000]


def clip(raw):
    text = repr(raw)[1:]
    return text if len(text) < 1500 else f"{text[:1000]} ... {text[-300:]} ({len(raw)} bytes)"


# --- steps -------------------------------------------------------------------------------------------------------------

def draw_step(draw, names, weights):
    """One step: ("pipeline", connection, commands) or (special name, database, arguments)."""
    roll = draw.random.random()
    if roll < 0.06:
        special = draw.random.choices([name for name, _ in grammar.SPECIALS], [w for _, w in grammar.SPECIALS])[0]
        kind = {"SPOP": "t", "SRANDMEMBER": "t", "HSCAN": "h", "SSCAN": "t", "ZSCAN": "z",
                "HRANDFIELD": "h", "ZRANDMEMBER": "z"}.get(special)
        key = draw.key(kind)
        count = draw.random.choice([None, 0, 1, 2, 5, 1000, -1, -7])
        return special, draw.random.choice([0, 0, 0, 1]), (key, count, draw.random.randint(1, 30))
    which = 0 if draw.random.random() < 0.7 else 1
    length = 1 if roll < 0.6 else draw.random.randint(2, 30)
    commands = []
    for _ in range(length):
        name, arguments, _, _ = draw.random.choices(names, cum_weights=weights)[0]
        words = arguments(draw)
        while draw.strict and name.startswith("EVAL") and words[0] in HINTED_SCRIPTS:
            words = arguments(draw)
        if draw.random.random() < 0.01 and words:
            words = list(words[:-1]) if draw.random.random() < 0.5 or name in TIMEOUT_LAST else [*words, draw.member()]
        if (name, len(words)) in NEWER_WORDS or (name == "COMMAND" and len(words) == 5 and (words[1].decode(), 3) in NEWER_WORDS):
            words = words[:-1]
        if name == "COMMAND" and len(words) == 2:
            words.append(b"x")  # see grammar.command_words
        if name == "COMMAND" and len(words) == 3 and words[1] == b"PFMERGE":
            words.append(b"p0")  # see KNOWN_DIFFERENCES
        commands.append((name, *words))
    return "pipeline", which, commands


def wake_until_it_replies(client, admin):
    """Redis notices a timeout only when it wakes, which an idle one does every 100 ms."""
    def replied():
        admin.call("PING")
        return client.buffer or support.readable(client, 0.001)

    support.wait_until(replied, 10, "the reply to a blocking command")


def run_step(pair, step):
    kind, which, body = step
    if kind == "pipeline":
        data = b"".join(encode(*command) for command in body)
        for client in pair.clients[which]:
            client.send_raw(data)
        for command in body:
            replies = []
            for side, client in zip(("tested", "reference"), pair.clients[which]):
                try:
                    if side == "reference" and command[0] in BLOCKING:
                        wake_until_it_replies(client, pair.admin[1])
                    replies.append(client.read())
                except (OSError, support.ProtocolError) as problem:
                    raise Mismatch(f"{show(command)}\n  {side}: {type(problem).__name__}: {problem}") from None
            compare(pair, which, command, replies)
        return
    pair.ask("SELECT", str(which))
    SPECIAL_CHECKS[kind](pair, *body)


def require(condition, what, a, b):
    if not condition:
        raise Mismatch(f"{what}\n  tested:    {clip(repr(a).encode())}\n  reference: {clip(repr(b).encode())}")


def flat(value):
    return value if isinstance(value, list) else [] if value is None else [value]


def check_spop(pair, key, count, _):
    """The two servers pop different members: same number, all of them members, and then both lose the union."""
    before = pair.ask("SMEMBERS", key)
    command = ("SPOP", key) if count is None else ("SPOP", key, str(count))
    a, b = pair.ask(*command)
    if isinstance(b, bytes) and isinstance(b, support.ErrorReply) or isinstance(a, support.ErrorReply):
        require(type(a) is type(b) and a == b, show(command), a, b)
        return
    require(type(a) is type(b) and len(flat(a)) == len(flat(b)), f"{show(command)} (number of members)", a, b)
    require(len(set(flat(a))) == len(flat(a)) and set(flat(a)) <= set(before[0]), f"{show(command)} (members)", a, before[0])
    both = sorted(set(flat(a)) | set(flat(b)))
    if both:
        pair.ask("SREM", key, *both)


def check_srandmember(pair, key, count, _):
    command = ("SRANDMEMBER", key) if count is None else ("SRANDMEMBER", key, str(count))
    a, b = pair.ask(*command)
    if isinstance(b, support.ErrorReply) or isinstance(a, support.ErrorReply):
        require(type(a) is type(b) and a == b, show(command), a, b)
        return
    require(type(a) is type(b) and len(flat(a)) == len(flat(b)), f"{show(command)} (number of members)", a, b)
    members = pair.ask("SMEMBERS", key)[0]
    require(set(flat(a)) <= set(members), f"{show(command)} (members)", a, members)
    if count is not None and count > 0:
        require(len(set(a)) == len(a), f"{show(command)} (repeated member)", a, b)


def check_random_pairs(name, whole, option):
    """HRANDFIELD and ZRANDMEMBER: as SRANDMEMBER, and with values or scores those of the members drawn."""
    def check(pair, key, count, number):
        command = (name, key) if count is None else (name, key, str(count))
        valued = count is not None and number % 2 == 0
        a, b = pair.ask(*command, option) if valued else pair.ask(*command)
        if isinstance(b, support.ErrorReply) or isinstance(a, support.ErrorReply):
            require(type(a) is type(b) and a == b, show(command), a, b)
            return
        require(type(a) is type(b) and len(flat(a)) == len(flat(b)), f"{show(command)} (number of members)", a, b)
        there = dict(pairs(pair.ask(*[word for word in whole(key)])[0]))
        drawn = pairs(a) if valued else [(member, there.get(member)) for member in flat(a)]
        require(all(there.get(member, False) == value for member, value in drawn), f"{show(command)} (members)", a, there)
        if count is not None and count > 0:
            require(len({member for member, _ in drawn}) == len(drawn), f"{show(command)} (repeated member)", a, b)
    return check


def check_randomkey(pair, *_):
    a, b = pair.ask("RANDOMKEY")
    require((a is None) == (b is None), "RANDOMKEY", a, b)
    if a is not None:
        require(pair.ask("EXISTS", a) == [1, 1], "EXISTS of the tested server's RANDOMKEY", a, b)


def whole_scan(client, command, options):
    """Follows a cursor to its end: the items, or the error."""
    cursor, items = b"0", []
    for _ in range(100_000):
        reply = client.call(*command, cursor, *options)
        if isinstance(reply, support.ErrorReply):
            return reply
        cursor, part = reply
        if int(cursor) >= 2**53:
            raise Mismatch(f"{show(command)}: cursor {cursor!r} is not below 2^53")
        items += part
        if cursor == b"0":
            return items
    raise Mismatch(f"{show(command)}: the cursor did not come back to 0")


def check_scan(name):
    def check(pair, key, count, number):
        command = ("SCAN",) if name == "SCAN" else (name, key)
        options = []
        if pair.lfu and (count is None or count > 0):
            count = 1_000_000  # one call each: every call is a use of the key
        if count is not None:
            options += ["COUNT", str(count)]
        if number % 3 == 0:
            options += ["MATCH", ["*", "m*", "?1", "s*", "[0-9]*"][number % 5]]
        if name == "SCAN" and number % 4 == 0:
            options += ["TYPE", ["string", "hash", "LIST", "zset", "nosuch"][number % 5]]
        a, b = (whole_scan(client, command, options) for client in pair.admin)
        if not isinstance(a, support.ErrorReply) and not isinstance(b, support.ErrorReply):
            # An item may come twice, but none may be missing.
            if name in ("HSCAN", "ZSCAN"):
                a, b = dict(pairs(a)), dict(pairs(b))
                if name == "ZSCAN":
                    a, b = ({member: float(score) for member, score in side.items()} for side in (a, b))
            else:
                a, b = set(a), set(b)
        require(type(a) is type(b) and a == b, f"{name} {show((*command, *options))}, followed to its end", a, b)
    return check


def check_short_expiry(pair, key, _, number):
    """A time to live that ends: both must forget the key. Both are asked by access, since the cycle has its own pace."""
    pair.ask("PEXPIRE", key, str(number))
    time.sleep((number + 10) / 1000)
    require(pair.ask("EXISTS", key) == [0, 0], f"EXISTS {key!r} after PEXPIRE {number}", *pair.ask("EXISTS", key))


SPECIAL_CHECKS = {
    "HRANDFIELD": check_random_pairs("HRANDFIELD", lambda key: ("HGETALL", key), "WITHVALUES"),
    "ZRANDMEMBER": check_random_pairs("ZRANDMEMBER", lambda key: ("ZRANGE", key, "0", "-1", "WITHSCORES"), "WITHSCORES"),
    "SPOP": check_spop, "SRANDMEMBER": check_srandmember, "RANDOMKEY": check_randomkey, "SCAN": check_scan("SCAN"),
    "HSCAN": check_scan("HSCAN"), "SSCAN": check_scan("SSCAN"), "ZSCAN": check_scan("ZSCAN"),
    "SHORT_EXPIRY": check_short_expiry,
}


def compare_stream(pair, key):
    """What XRANGE does not show: counters, groups, consumers, pending entries."""
    command = ("XINFO", "STREAM", key, "FULL", "COUNT", "0")
    for client in pair.admin:
        client.send(*command)
    a, b = (client.read()[0] for client in pair.admin)
    require(grammar_streams.same_but_for_clock(a, b), show(command), a, b)


def compare_databases(pair):
    """All keys of all databases used: type, encoding, time to live, content in the order that is promised."""
    for db in DBS:
        pair.ask("SELECT", str(db))
        a, b = (sorted(flat(keys)) for keys in pair.ask("KEYS", "*"))
        require(a == b, f"KEYS * in database {db}", a, b)
        # DBSIZE counts a key whose time has come until the cycle finds it.
        support.wait_until(lambda: pair.ask("DBSIZE") == [len(a), len(a)], 3, f"DBSIZE of database {db} to be {len(a)}, as KEYS finds")
        for key in a:
            kind, other = pair.ask("TYPE", key)
            require(kind == other, f"TYPE {key!r}", kind, other)
            mine, encoding = pair.ask("OBJECT", "ENCODING", key)
            require(mine == encoding or (encoding, mine) in pair.twins, f"OBJECT ENCODING {key!r}", mine, encoding)
            left, right = pair.ask("PTTL", key)
            require(pair.same_ttl(left, right, 1000), f"PTTL {key!r}", left, right)
            read = {b"string": ("GET", key), b"list": ("LRANGE", key, "0", "-1"), b"hash": ("HGETALL", key),
                    b"set": ("SMEMBERS", key), b"zset": ("ZRANGE", key, "0", "-1", "WITHSCORES"),
                    b"stream": ("XRANGE", key, "-", "+")}[kind]
            left, right = pair.ask(*read)
            if kind == b"hash" and encoding in (b"hashtable", b"listpackex"):
                left, right = sorted(pairs(left)), sorted(pairs(right))
            if kind == b"set" and encoding != b"intset":
                left, right = sorted(left), sorted(right)
            if kind == b"zset":
                left, right = ([(member, float(score)) for member, score in pairs(side)] for side in (left, right))
            require(left == right, f"{show(read)} ({encoding.decode()}) in database {db}", left, right)
            if kind == b"stream":
                compare_stream(pair, key)


@dataclasses.dataclass
class Mode:
    """How a round goes."""

    resp: int
    small: bool  # encoding thresholds
    lfu: bool  # access counters instead of access times
    strict: bool  # encodings must agree but for the names that are new in 7.2

    @classmethod
    def drawn(cls, random):
        return cls(random.choice([2, 3]), random.random() < 0.6, random.random() < 0.3, random.random() < 0.4)

    def table(self, commands):
        """The commands of such a round, and their cumulative weights."""
        if self.strict:
            commands = [entry for entry in commands if entry[0] not in HINTED]
        return commands, list(itertools.accumulate(entry[3] for entry in commands))


# --- rounds ------------------------------------------------------------------------------------------------------------

def play(pair, mode, steps):
    """Runs steps on emptied servers. Returns the index of the failing step and its Mismatch, or None."""
    pair.connect(mode.resp)
    pair.prepare(mode.small, mode.lfu, mode.strict)
    for index, step in enumerate(steps):
        try:
            run_step(pair, step)
        except (Mismatch, OSError) as problem:
            return index, problem
    try:
        for which in (0, 1):  # an open MULTI holds nothing back, but its writes must not appear
            for client in pair.clients[which]:
                client.call("DISCARD")
        compare_databases(pair)
    except (Mismatch, OSError) as problem:
        return len(steps), problem
    return None


def shrink(pair, mode, steps, seconds):
    """The shortest failing history found in the time given: cut after the failure, single commands, then ddmin."""
    limit = time.monotonic() + seconds
    split = []
    for kind, which, body in steps:
        split += [(kind, which, [command]) for command in body] if kind == "pipeline" else [(kind, which, body)]
    failed = play(pair, mode, split)
    best = split[:failed[0] + 1] if failed else steps
    parts = 2
    while len(best) > 1 and time.monotonic() < limit:
        size = max(1, len(best) // parts)
        for begin in range(0, len(best), size):
            if time.monotonic() > limit:
                break
            candidate = best[:begin] + best[begin + size:]
            failed = play(pair, mode, candidate)
            if failed:
                best = candidate[:failed[0] + 1]
                parts = max(2, parts - 1)
                break
        else:
            if size == 1:
                break
            parts = min(len(best), parts * 2)
    return best


def raw_output(server, data):
    """What a server answers to raw bytes and two markers behind them, and whether it closed the connection."""
    if b"reply off" in data:
        data += b"client reply on\r\n"
    received = b""
    with server.client() as client:
        try:
            # The second round trip shows whether anything follows the first marker, be it bytes or the end of the connection.
            for request, marker in ((data + b"PING END\r\n", b"$3\r\nEND\r\n"), (b"PING LAST\r\n", b"$4\r\nLAST\r\n")):
                client.send_raw(request)
                while marker not in received:
                    if not (part := client.socket.recv(65536)):
                        return received, True
                    received += part
        except ConnectionError:
            return received, True
        except TimeoutError:
            pytest.fail(f"{server.name} neither answered nor closed after {data[:100]!r}; it sent {clip(received)}")
    return received, False


def raw_twins(data, a, b):
    """Replies that hold a number of the server's own: a size, a client id, a time."""
    if not data.startswith((b"slowlog", b"memory usage", b"client list", b"hello", b"multi\r\nhello")):
        return False
    # HELLO also lists the built-in modules, which Redis 7 does not have.
    own = re.compile(rb"[*%]\d\r\n\$4\r\nname\r\n\$\d+\r\n\w+\r\n\$3\r\nver\r\n.*?args\r\n\*0\r\n|\d", re.S)
    return a[1] == b[1] and own.sub(b"", a[0]) == own.sub(b"", b[0])


def report(pair, mode, steps, failed):
    """The mismatch as found, then the shortened history that leads to it."""
    index, problem = failed
    lines = [f"mismatch in step {index} ({mode})", str(problem)]
    history = steps[max(0, index - 5):index + 1]
    try:
        if play(pair, mode, steps[:index + 1]):
            history = shrink(pair, mode, steps[:index + 1], SHRINK_SECONDS_MAX)
            final = play(pair, mode, history)
            lines.append(f"shortest history found, {len(history)} steps, ending in: {final[1] if final else problem}")
        else:
            lines.append("not seen again on replay: it depends on time or chance; last steps before:")
    except OSError as error:
        lines.append(f"no replay, a server is gone ({error}); last steps before:")
    for kind, which, body in history:
        if kind == "pipeline":
            lines += [f"  connection {which}: {show(command)}" for command in body]
        else:
            lines.append(f"  check {kind} in database {which}: {body}")
    return "\n".join(lines)


# --- tests -------------------------------------------------------------------------------------------------------------

@pytest.fixture
def pair(servers, reference, monkeypatch):
    """Slotwise and a reference of this kind, with the grammar's comparisons set for the reference's version."""
    # With a memory limit and a policy that needs each key's own clock, the reference shares no integers between keys: a
    # shared one has one access time for all of them.
    other = servers.of_kind(reference, "--maxmemory", "8gb", "--maxmemory-policy", "volatile-lru").start()
    both = Pair(servers.slotwise("--compat-version", "7.2" if reference == "r" else "8.8").start(), other)
    left_out = grammar_streams.LEFT_OUT.union(*(labels for since, labels in grammar_newer.LABELS.items() if both.version < since))
    if both.version < (8, 0):
        left_out |= {b"lag", b"entries-read"}  # what a group has yet to read is counted as Redis 8 does
    monkeypatch.setattr(grammar_streams, "LEFT_OUT", left_out)
    monkeypatch.setattr(grammar_streams, "LENIENT", both.version < (7, 2))
    monkeypatch.setattr(grammar_newer, "reworded", grammar_newer.WITH_FIELDS if both.version < (8, 8) else ())
    yield both
    both.close()


with_both = pytest.mark.parametrize("reference", ["r", "r8"], ids=["redis7", "redis8"])
with_redis_8 = pytest.mark.parametrize("reference", ["r8"], ids=["redis8"])


def compare_raw_inputs(pair, inputs):
    """Protocol errors, inline commands and error texts."""
    pair.connect(2)
    failures = []
    for data in inputs:
        assert pair.ask("FLUSHALL") == [b"OK", b"OK"]
        a = raw_output(pair.servers[0], data)
        b = (b"", False) if data == RAW_UNANSWERED else raw_output(pair.servers[1], data)
        if a != b and not (data in RAW_DIFFERENCES and a[1] == b[1]) and not raw_twins(data, a, b):
            failures.append(f"raw input {data[:100]!r}\n  tested:    {clip(a[0])} closed={a[1]}\n"
                            f"  reference: {clip(b[0])} closed={b[1]}")
    assert not failures, "\n".join(failures)


def compare_rounds(pair, table, seed, rounds, length, specials):
    if only := os.environ.get("DIFFERENTIAL_ONLY"):
        table, specials = [entry for entry in table if entry[0] in only.upper().split(",")], False
        if not table:
            pytest.skip(f"this grammar has none of the commands {only}")
    for number in range(rounds):
        generator = random.Random(seed + number)
        mode = Mode.drawn(generator)
        draw = Draw(generator, mode.strict)
        resets_counter = ("RENAME", "RENAMENX", "MOVE") if mode.lfu and pair.version >= (8, 0) else ()  # see KNOWN_DIFFERENCES
        names, weights = mode.table([entry for entry in table if entry[0] not in resets_counter])
        steps = [draw_step(draw, names, weights) for _ in range(length)]
        steps = [step for step in steps if specials or step[0] == "pipeline"]
        if failed := play(pair, mode, steps):
            pytest.fail(f"round {number}, which comes first if {number} is added to --seed: {report(pair, mode, steps, failed)}", pytrace=False)


@with_both
@pytest.mark.shards(1, 3, soak=(2, 5, 8))
def test_raw_inputs_get_the_replies_of_redis(pair):
    compare_raw_inputs(pair, grammar.RAW_INPUTS)


@with_redis_8
@pytest.mark.shards(2)
def test_raw_inputs_with_newer_commands_get_the_replies_of_redis(pair):
    later = [line for since, lines in grammar_newer.RAW_LATER.items() if since <= pair.version for line in lines]
    compare_raw_inputs(pair, grammar_newer.RAW_INPUTS + later)


@with_both
@pytest.mark.shards(3, "2-disk", soak=(1, 2, 5, 8, "1-zstd", "4-zstd-disk-epoll"))
@pytest.mark.timeout(1800)  # for --soak
def test_random_commands_get_the_replies_of_redis(pair, shards, seed, size):
    # Each shard count gets rounds of its own.
    compare_rounds(pair, grammar.COMMANDS, seed + 1000 * shards, rounds=size(12, 40), length=size(400, 1500), specials=True)


@with_redis_8
@pytest.mark.shards(2)
@pytest.mark.timeout(1800)  # for --soak
def test_random_newer_commands_get_the_replies_of_redis(pair, seed, size):
    compare_rounds(pair, grammar_newer.commands(pair.version), seed, rounds=size(12, 40), length=size(400, 1500), specials=False)
