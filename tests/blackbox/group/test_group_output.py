"""In a group, no output reveals an uncommitted write, whichever shards and databases its requests use."""

import contextlib
import itertools
import re
import shlex
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import pytest
from cluster_kit import DEBUG, ask, configure, field, key_in
from group_kit import start_group
from support import ErrorReply, encode, readable, wait_until

pytestmark = pytest.mark.shards(1, 4, 16, soak=("2-epoll",))

#: A stopped replica stays in sync, and its lease valid, for longer than any of these tests holds it.
LONG_LEASE = ("--cluster-lossless-timeout", "60000", "--cluster-node-timeout", "120000")
#: Committed keys on different shards.
CLEAN = [key_in(slot) for slot in range(4)]
CALL = "return redis.call(unpack(ARGV))"
#: The ways to send a request. The script declares no key.
FORMS = ("alone", "pipeline", "multi", "script")


class Case:
    """Requests, separated by semicolons, in which the words A, B and C stand for new keys on neighbouring shards."""

    def __init__(self, slots):
        self.keys = {name: key_in(next(slots)) for name in "ABC"}

    def requests(self, text):
        lines = [shlex.split(line) for line in text.split(";") if line]
        return [tuple(re.sub(r"\b[ABC]\b", lambda it: self.keys[it[0]], word) for word in line) for line in lines]


class Group:
    """A group whose commits can be held back, and the connections that must stay silent meanwhile."""

    def __init__(self, members, stack):
        self.primary, *self.replicas = members
        self.stack, self.slots = stack, itertools.count(len(CLEAN))
        self.admin = self.connect()
        self.admin.must("MSET", *itertools.chain(*((key, "clean") for key in CLEAN)))
        self.waiting, self.unconfirmed, self.replies = [], Counter(), {}

    def connect(self, *requests):
        client = self.stack.enter_context(self.primary.client())
        for request in requests:
            client.must(*request)
        return client

    def case(self, setup=""):
        case = Case(self.slots)
        replies = self.admin.pipeline([*case.requests(setup), ("SELECT", 0)])
        assert not any(isinstance(reply, ErrorReply) for reply in replies), (setup, replies)
        return case

    def calls(self):
        stats = self.admin.must("INFO", "commandstats").decode()
        return Counter({name: int(calls) for name, calls in re.findall(r"cmdstat_(\S+?):calls=(\d+)", stats)})

    def expect(self, label, client, before=0, after=0):
        """The reply after `before` clean values must wait for the commit. It is then stored under `label`."""
        self.waiting.append((label, client, before, after))

    def send(self, label, requests, form="alone", client=None):
        """Runs all requests but the last one at once, and sends that one."""
        client, (*preparations, request) = client or self.connect(), requests
        if form == "multi":
            preparations, request = [*preparations, ("MULTI",), request], ("EXEC",)
        elif form == "script":
            request = ("EVAL", CALL, 0, *request)
        for preparation in preparations:
            client.must(*preparation)
        reads = [("GET", key) for key in CLEAN] if form == "pipeline" else []
        client.socket.sendall(b"".join(encode(*it) for it in [*reads[:2], request, *reads[2:]]))
        self.unconfirmed[request[0].lower()] += 1
        self.expect(label, client, len(reads[:2]), len(reads[2:]))

    @contextlib.contextmanager
    def step(self):
        """Waits until the requests that are sent in it have run."""
        before = self.calls()
        yield
        wait_until(lambda: not self.unconfirmed - (self.calls() - before), 20, f"{self.unconfirmed} to run")
        self.unconfirmed.clear()

    def run(self, label, *requests, **options):
        with self.step():
            self.send(label, requests, **options)

    def assert_silent(self):
        readable(self.waiting[-1][1], 0.2)
        revealed = {}
        for label, client, before, _ in self.waiting:
            while readable(client) and (data := client.socket.recv(1 << 18)):
                client.buffer += data
            if len(client.buffer) > before * len(b"$5\r\nclean\r\n"):
                revealed[label] = bytes(client.buffer[:80])
        assert not revealed, "\n".join(map(str, revealed.items()))

    def assert_others_are_served(self):
        """Shows that the requests wait for their own keys, and that none of them holds a shard."""
        assert self.admin.call("MGET", *CLEAN) == [b"clean"] * len(CLEAN)
        assert self.admin.call("EVAL", CALL, 0, "EXISTS", *CLEAN) == len(CLEAN)

    @contextlib.contextmanager
    def uncommitted(self, replica=None):
        with (replica or self.replicas[0]).suspended():
            yield
            self.assert_silent()
        self.replies = {}
        for label, client, before, after in self.waiting:
            self.replies[label] = [client.read()[0].value() for _ in range(before + 1 + after)][before]
            client.close()
        self.waiting.clear()

    def assert_replicated(self):
        digest = self.admin.must("DEBUG", "DIGEST")
        assert [ask(replica, "DEBUG", "DIGEST") for replica in self.replicas] == [digest] * len(self.replicas)
        assert field(self.primary, "sync_full") == len(self.replicas)


@pytest.fixture
def group(servers):
    members = start_group(servers, *LONG_LEASE)
    with contextlib.ExitStack() as stack:
        yield Group(members, stack)


STRINGS = "MSET A 1 B 2"
LISTS = "RPUSH A 1 2; RPUSH B 3 4"
SETS = "SADD A 1 2; SADD B 2 3"
ZSETS = "ZADD A 1 a 2 b; ZADD B 3 b 4 c"
GEO = "GEOADD A 13 38 here"
RULE = "TS.CREATE A; TS.CREATE B; TS.CREATERULE A B AGGREGATION sum 10; TS.ADD A 1 1"
STREAMS = "XADD A 1 f v; XADD B 1 f v; XGROUP CREATE A g 0; XGROUP CREATE B g 0"
#: Large enough for a worker thread, and for a loan in the AOF.
LARGE = "EVAL \"for i = 0, 8 do local t = {} for j = 1, 1000 do t[j] = 'm' .. i * 1000 + j end redis.call('SADD', KEYS[1], unpack(t)) end\" 1 A"

#: The setup, a write, and the keys that it changes, each with its database unless that is 0.
WRITES = [
    ("", "MSET A 1 B 2 C 3", "A B C"),
    ("", "MSETNX A 1 B 2", "A B"),
    ("", "MSETEX 2 A 1 B 2 EX 1000", "A B"),
    (STRINGS, "DEL A B C", "A B"),
    (STRINGS, "UNLINK C B", "B"),
    (STRINGS, "RENAME A B", "A B"),
    (STRINGS, "RENAMENX A C", "A C"),
    (STRINGS, "COPY A C", "C"),
    (STRINGS, "COPY A C DB 3", "C:3"),
    (STRINGS, "MOVE A 5", "A A:5"),
    ("SELECT 2; SET A 1", "SELECT 2; RENAME A B", "A:2 B:2"),
    (STRINGS, "BITOP OR C A B", "C"),
    ("SET C 1", "BITOP OR C A B", "C"),
    ("PFADD A 1; PFADD B 2", "PFMERGE C A B", "C"),
    (LISTS, "LMOVE A B LEFT RIGHT", "A B"),
    (LISTS, "BLMOVE A C LEFT RIGHT 0", "A C"),
    (LISTS, "RPOPLPUSH A C", "A C"),
    (LISTS, "BRPOPLPUSH A B 0", "A B"),
    (LISTS, "LMOVEM A B LEFT RIGHT COUNT 2 BULK", "A B"),
    (LISTS, "BLMOVEM A B LEFT RIGHT 0 EXACTLY 1 OBO", "A B"),
    (LISTS, "LMPOP 2 C B LEFT", "B"),
    (LISTS, "BLMPOP 0 2 C B LEFT", "B"),
    (LISTS, "BLPOP C B 0", "B"),
    (LISTS, "BRPOP C A 0", "A"),
    (LISTS, "SORT A STORE C", "C"),
    (LISTS, "SORT A BY weight* GET # GET value* STORE C", "C"),
    (SETS, "SMOVE A B 1", "A B"),
    (SETS, "SMOVE A B 2", "A"),
    *((SETS, f"{name} C A B", "C") for name in ("SINTERSTORE", "SUNIONSTORE", "SDIFFSTORE")),
    (LARGE, "SUNIONSTORE C A B", "C"),
    (LARGE, "SORT A ALPHA STORE B", "B"),
    (LARGE, "COPY A B", "B"),
    (LARGE, "RENAME A B", "A B"),
    *((ZSETS, f"{name} C 2 A B", "C") for name in ("ZINTERSTORE", "ZUNIONSTORE", "ZDIFFSTORE")),
    (ZSETS, "ZRANGESTORE C A 0 -1", "C"),
    (ZSETS, "ZMPOP 2 C B MIN", "B"),
    (ZSETS, "BZMPOP 0 2 C B MIN", "B"),
    (ZSETS, "BZPOPMIN C B 0", "B"),
    (ZSETS, "BZPOPMAX C A 0", "A"),
    (GEO, "GEORADIUS A 13 38 1 km STORE B", "B"),
    (GEO, "GEORADIUSBYMEMBER A here 1 km STOREDIST B", "B"),
    (GEO, "GEOSEARCHSTORE B A FROMMEMBER here BYRADIUS 1 km", "B"),
    (STREAMS, "XREADGROUP GROUP g c STREAMS A B > >", "A B"),
    ("", "JSON.MSET A $ 1 B $ 2", "A B"),
    ("CMS.INITBYDIM A 4 2; CMS.INITBYDIM B 4 2; CMS.INCRBY A x 1", "CMS.MERGE B 1 A", "B"),
    ("TDIGEST.CREATE A; TDIGEST.ADD A 1", "TDIGEST.MERGE B 1 A", "B"),
    ("TS.CREATE A; TS.CREATE B", "TS.MADD A 1 1 B 1 1", "A B"),
    ("TS.CREATE A; TS.CREATE B", "TS.CREATERULE A B AGGREGATION sum 10", "A B"),
    (RULE, "TS.DELETERULE A B", "A B"),
    (RULE, "TS.ADD A 11 1", "A B"),
    (RULE, "TS.MADD A 11 1", "A B"),
    (RULE, "TS.INCRBY A 1 TIMESTAMP 11", "A B"),
    (RULE + "; TS.ADD A 11 1", "TS.DEL A 0 5", "A B"),
    (RULE, "RENAME A C", "A B C"),
    (RULE, "RENAME B C", "A B C"),
]
#: Writes that are transactions already.
TRANSACTIONS = [
    ("", "MULTI; INCR A; INCR B; INCR C; EXEC", "A B C"),
    ("", "WATCH A; MULTI; INCR B; INCR C; EXEC", "B C"),
    ("", "MULTI; INCR A; SELECT 4; INCR B; EXEC", "A B:4"),
    ("", "MULTI; INCR A; CONFIG GET port; INCR B; EXEC", "A B"),
    ("", "EVAL \"redis.call('INCR', KEYS[1]) redis.call('INCR', KEYS[2])\" 2 A B", "A B"),
    ("", "EVAL \"redis.call('INCR', KEYS[1]) redis.call('INCR', ARGV[1])\" 1 A B", "A B"),
    ("", "EVAL \"redis.call('INCR', KEYS[1]) redis.call('SELECT', 6) redis.call('INCR', 'B') error('late')\" 1 A", "A B:6"),
]

#: The setup, an uncommitted write, and a request that changes nothing but can reveal it. The first key that it names is not written.
READS = [
    *((STRINGS, "DEL B", read) for read in ("MGET A B", "EXISTS A B", "TOUCH A B", "LCS A B", "DEL C B", "RENAME B A", "COPY B C")),
    *(("SET A 1", "SET B 1", read) for read in ("MSETNX C 1 B 1", "MSETEX 2 C 1 B 1 NX", "RENAMENX A B", "COPY A B")),
    ("SET A 1", "SELECT 3; SET B 1", "COPY A B DB 3"),
    ("SET A 1", "SELECT 3; SET A 1", "MOVE A 3"),
    ("PFADD A 1", "PFADD B 2", "PFCOUNT A B"),
    (LISTS, "SET B 1", "LMOVE A B LEFT LEFT"),
    (LISTS, "DEL B", "LMPOP 2 C B LEFT"),
    (LISTS, "DEL B", "BLPOP C B 0.01"),
    ("RPUSH A B", "SET B 1", "SORT A BY nosort GET *"),
    ("RPUSH A B C", "SET B 1", "SORT_RO A BY *"),
    *((SETS, "SADD B 1", read) for read in ("SINTER A B", "SUNION A B", "SDIFF A B", "SINTERCARD 2 A B", "SUNIONCARD 2 A B", "SDIFFCARD 2 A B")),
    (LARGE, "SADD B 1", "SUNION A B"),
    *((ZSETS, "ZADD B 1 a", f"{name} 2 A B") for name in ("ZINTER", "ZUNION", "ZDIFF", "ZINTERCARD")),
    (STREAMS, "XADD B 2 f v", "XREAD STREAMS A B 0 0"),
    ("JSON.SET A $ 1", "JSON.SET B $ 2", "JSON.MGET A B $"),
    *(("TS.CREATE A; TS.CREATE B", "TS.ADD B 1 1", f"{name} 2 A B - +") for name in ("TS.NRANGE", "TS.NREVRANGE")),
    *((RULE, "TS.ADD A 2 1", read) for read in ("TS.GET B LATEST", "TS.RANGE B - + LATEST", "TS.REVRANGE B - + LATEST")),
    (RULE, "DEL B", "TS.INFO A"),
    (RULE, "DEL A", "TS.INFO B"),
]
#: Commands with several keys that are not in these tables.
TESTED_SEPARATELY = {"eval", "eval_ro", "evalsha", "evalsha_ro", "fcall", "fcall_ro", "migrate", "watch", "ft.mget"}


def test_the_cases_include_every_command_with_several_keys(servers):
    commands = ask(servers.slotwise().start(), "COMMAND")
    wide = {name.decode() for name, _, flags, first, last, *_ in commands if (first != last or b"movablekeys" in flags) and b"pubsub" not in flags}
    requests = [write for _, write, _ in WRITES] + [read for *_, read in READS]
    assert wide - {it.split(";")[-1].split()[0].lower() for it in requests} == TESTED_SEPARATELY


def dump(case, place):
    name, _, db = place.partition(":")
    return case.requests(f"SELECT {db or 0}; DUMP {name}")


@pytest.mark.parametrize("form", FORMS)
def test_a_write_and_the_reads_of_all_keys_that_it_changes_wait(group, form):
    table = WRITES + (TRANSACTIONS if form == "alone" else [])
    cases = [(group.case(setup), write, places.split()) for setup, write, places in table]
    reads = {(number, write, place): dump(case, place) for number, (case, write, places) in enumerate(cases) for place in places}
    reader = group.connect()
    before = {label: reader.pipeline(read)[-1] for label, read in reads.items()}
    with group.uncommitted():
        with group.step():
            for number, (case, write, _) in enumerate(cases):
                group.send((number, write), case.requests(write), form)
        with group.step():
            for label, read in reads.items():
                group.send(label, read, form)
        group.assert_others_are_served()
    for label, read in reads.items():
        after = reader.pipeline(read)[-1]
        assert after != before[label], label
        assert group.replies[label] == ([after] if form == "multi" else after), label
    group.assert_replicated()


@pytest.mark.parametrize("form", FORMS)
def test_a_read_waits_for_each_key_that_it_uses(group, form):
    cases = [(group.case(setup), write, read) for setup, write, read in READS]
    with group.uncommitted():
        with group.step():
            for number, (case, write, _) in enumerate(cases):
                group.send((number, write), case.requests(write))
        with group.step():
            for case, write, read in cases:
                group.send((write, read), case.requests(read), form)
        group.assert_others_are_served()
    group.assert_replicated()


def test_a_compaction_policy_creates_its_series_uncommitted(group):
    configure([group.primary], "ts-compaction-policy", "sum:10m:0")
    names = [f"series{number}" for number in range(4)]
    with group.uncommitted():
        for name in names:
            group.run(("add", name), ("TS.ADD", name, 1, 1))
            group.run(name, ("EXISTS", f"{name}_SUM_10"))
    assert [group.replies[name] for name in names] == [1] * len(names)
    group.assert_replicated()


def test_a_broken_watch_waits_for_the_write_on_another_shard(group):
    case = group.case()
    watchers = [group.connect(*case.requests(f"WATCH A B; MULTI; {queued}")) for queued in ("GET A", "INCR C", "PING")]
    with group.uncommitted():
        group.run("write", *case.requests("SET B 1"))
        for number, watcher in enumerate(watchers):
            group.run(number, ("EXEC",), client=watcher)
    assert [group.replies[number] for number in range(len(watchers))] == [None] * len(watchers)


@pytest.mark.parametrize("form", FORMS)
def test_changes_of_whole_databases_wait(group, form):
    for write, db, count in [("SWAPDB 1 2", 2, 1), ("SELECT 1; FLUSHDB", 1, 0), ("SELECT 1; FLUSHDB ASYNC", 1, 0)]:
        case = group.case("SELECT 2; FLUSHDB; SELECT 1; MSET A 1 B 1 C 1")
        with group.uncommitted():
            group.run(write, *case.requests(write), form="alone" if form == "pipeline" else form)
            with group.step():
                for read in ("EXISTS A", "EXISTS B", "EXISTS C", "DBSIZE", "SCAN 0 COUNT 100000", "RANDOMKEY"):
                    group.send(read, case.requests(f"SELECT {db}; {read}"))
        assert [group.replies[f"EXISTS {name}"] for name in "ABC"] == [count] * 3
    group.assert_replicated()


#: The setup, a request that blocks, the write that serves it, and the keys that it then changes.
BLOCKED = [
    ("", "BLPOP A B 0", "RPUSH B 1 2", "B"),
    ("", "BLMPOP 0 3 A B C LEFT", "RPUSH C 1 2", "C"),
    ("", "BLMOVE A B LEFT LEFT 0", "RPUSH A 1", "B"),
    ("", "BRPOPLPUSH B A 0", "RPUSH B 1", "A"),
    ("", "BLMOVEM A B LEFT RIGHT 0 EXACTLY 2 OBO", "RPUSH A 1 2", "B"),
    ("RPUSH C 1", "BLMOVE A B LEFT LEFT 0", "RENAME C A", "B"),
    ("SELECT 1; RPUSH A 1", "BLMOVE A B LEFT LEFT 0", "SELECT 1; MOVE A 0", "B"),
    ("", "BZPOPMIN A B 0", "ZADD B 1 a 2 b", "B"),
    ("", "XREAD BLOCK 0 STREAMS A B $ $", "XADD B 1 f v", "B"),
    ("XGROUP CREATE A g $ MKSTREAM; XGROUP CREATE B g $ MKSTREAM", "XREADGROUP GROUP g c BLOCK 0 STREAMS A B > >", "XADD B 1 f v", "B"),
    (RULE, "TS.READ B - BLOCK 0 1", "TS.ADD A 11 1", "B"),
]


@pytest.mark.parametrize("form", FORMS)
def test_a_blocked_client_and_the_reads_of_its_destination_wait(group, form):
    cases = [(group.case(setup), group.connect(), *rest) for setup, *rest in BLOCKED]
    for case, client, request, *_ in cases:
        client.send(*case.requests(request)[0])
    wait_until(lambda: field(group.primary, "blocked_clients") == len(cases), 10, "the clients to block")
    with group.uncommitted():
        with group.step():
            for case, client, request, write, _ in cases:
                group.send((write, request), case.requests(write), form)
                group.expect((request, write), client)
        wait_until(lambda: field(group.primary, "blocked_clients") == 0, 10, "the clients to be served")
        with group.step():
            for case, _, request, write, name in cases:
                group.send((request, write, name), case.requests(f"EXISTS {name}"))
        group.assert_others_are_served()
    for _, request, write, name in BLOCKED:
        assert group.replies[request, write] and not isinstance(group.replies[request, write], ErrorReply), request
        assert group.replies[request, write, name] == 1, request
    group.assert_replicated()


def test_queries_wait_for_a_write_on_any_shard(group):
    group.admin.must("FT.CREATE", "index", "SCHEMA", "t", "TEXT")
    queries = ["FT.SEARCH index red", "FT.AGGREGATE index red", "FT.MGET index A B", "TS.MGET FILTER l=v", "TS.MRANGE - + FILTER l=v",
               "TS.QUERYINDEX l=v", "KEYS B"]
    for form in ("alone", "multi"):
        case = group.case()
        with group.uncommitted():
            group.run("write", *case.requests("HSET B t red"))
            with group.step():
                for query in queries:
                    group.send(query, case.requests(query), form)
        assert not any(isinstance(reply, ErrorReply) for reply in group.replies.values())
    with group.uncommitted():
        group.run("drop", ("FT.DROPINDEX", "index", "DD"))
        group.run("document", *case.requests("EXISTS B"))
    assert group.replies["document"] == 0
    group.assert_replicated()


def test_a_miss_waits_for_the_expiry_or_eviction_of_its_key(group):
    case = group.case("SELECT 7; SET A 1; SET B 1 EX 100000")
    reads = {name: group.connect(("SELECT", 7)) for name in "AB"}
    group.admin.must("DEBUG", "SET-ACTIVE-EXPIRE", 0)
    group.admin.pipeline(case.requests("SELECT 7; PEXPIRE A 1; SELECT 0"))
    deadline = group.admin.must("TIME")
    wait_until(lambda: int(group.admin.must("TIME")[0]) > int(deadline[0]) + 1, 10, "the expiry time")
    with group.uncommitted():
        group.run("expired", *case.requests("MGET C A"), client=reads["A"])
        group.admin.must("CONFIG", "SET", "maxmemory-policy", "volatile-random", "maxmemory", 1)
        wait_until(lambda: field(group.primary, "evicted_keys") == 1, 10, "the eviction")
        group.admin.must("CONFIG", "SET", "maxmemory", 0)
        group.run("evicted", *case.requests("MGET C B"), client=reads["B"])
    assert group.replies == {"expired": [None, None], "evicted": [None, None]}
    group.assert_replicated()


@pytest.mark.parametrize("form", FORMS)
def test_pushes_wait_for_writes_across_shards(group, form):
    configure([group.primary], "notify-keyspace-events", "KA")
    writes = [(STRINGS, "RENAME A B", 0), (STRINGS, "MSET A 3 B 4", 0), (STRINGS, "COPY A B DB 3", 3), (RULE, "TS.ADD A 11 1", 0)]
    cases = [(group.case(setup), write, db) for setup, write, db in writes]
    for case, write, db in cases:
        group.expect(("event", write), group.connect(*case.requests(f"SUBSCRIBE __keyspace@{db}__:B")))
        group.expect(("key", write), group.connect(*case.requests("HELLO 3; CLIENT TRACKING ON; EXISTS B")))
        group.expect(("prefix", write), group.connect(*case.requests("HELLO 3; CLIENT TRACKING ON BCAST PREFIX B")))
    group.expect("message", group.connect(("SUBSCRIBE", "news")))
    with group.replicas[1].client() as remote:
        remote.must("SUBSCRIBE", "news")
        with group.uncommitted():
            with group.step():
                for case, write, _ in cases:
                    group.send(write, case.requests(write), form)
            group.run("publish", ("PUBLISH", "news", "text"), form=form)
            group.assert_others_are_served()
        group.admin.must("PUBLISH", "news", "last")
        assert [remote.read()[0].value()[2] for _ in range(2)] == [b"text", b"last"]
    assert group.replies["message"] == [b"message", b"news", b"text"]
    for _, write, _ in cases:
        assert [group.replies[kind, write][0] for kind in ("event", "key", "prefix")] == [b"message", b"invalidate", b"invalidate"]


def test_wait_does_not_release_a_write_that_only_one_replica_has(group):
    case, client = group.case(), group.connect()
    with group.uncommitted():
        with group.step():
            client.socket.sendall(b"".join(encode(*it) for it in case.requests("MSET A 1 B 2; WAIT 1 0")))
            group.unconfirmed["mset"] += 1
        group.expect("write", client, after=1)
        wait_until(lambda: ask(group.replicas[1], "EXISTS", *case.keys.values()) == 2, 10, "the other replica")
    assert group.replies["write"] == b"OK"


def acknowledged(primary, replica):
    return int(re.search(rf"port={replica.port},state=online,offset=(\d+)", ask(primary, "INFO", "replication").decode())[1])


@pytest.mark.parametrize("form", ["alone", "multi", "multi_select"])
def test_migrate_sends_only_committed_values(group, servers, form):
    target, case = servers.slotwise(shards=1).start(), group.case("SELECT 3; SET A old")
    migrate = f"MIGRATE 127.0.0.1 {target.port} '' 0 60000 KEYS A B"
    *preparations, request = case.requests({"alone": f"SELECT 3; {migrate}", "multi": f"SELECT 3; MULTI; {migrate}; EXEC",
                                            "multi_select": f"MULTI; SELECT 3; {migrate}; EXEC"}[form])
    mover, (first, second) = group.connect(*preparations), group.replicas
    with first.suspended():
        group.run("first", *case.requests("SELECT 3; SET B first"))
        mover.send(*request)
        group.expect("migrate", mover)
        wait_until(lambda: ask(second, "INFO", "keyspace").count(b"db3:keys=2"), 10, "the other replica")
        offset = field(group.primary, "master_repl_offset")
        wait_until(lambda: acknowledged(group.primary, second) >= offset, 10, "its acknowledgement")
        group.assert_silent()
        group.assert_others_are_served()
        assert ask(target, "DBSIZE") == 0
        with group.uncommitted(second):
            group.run("second", *case.requests("SELECT 3; SET B second"))
            first.resume()  # commits only the first write
            _, writer, *_ = group.waiting.pop(0)
            assert writer.read()[0].value() == b"OK"
            group.assert_silent()
            assert ask(target, "GET", case.keys["B"]) in (None, b"first")
    assert ask(target, "MGET", case.keys["A"], case.keys["B"]) == [b"old", b"second"]
    group.assert_replicated()


@pytest.mark.shards(4, soak=(1, 16))
@pytest.mark.parametrize("in_multi", [False, True], ids=["alone", "multi"])
@pytest.mark.parametrize("setup, write", [("SET B 0", "INCR B"), (re.sub(r"\bA\b", "C", RULE), "TS.ADD C {time} 1")], ids=["counter", "compaction"])
def test_migrate_moves_a_hot_key_that_is_not_its_first_to_a_slow_target(group, servers, setup, write, in_multi):
    target, case = servers.slotwise(*DEBUG, shards=1).start(), group.case(f"SET A 1; {setup}")
    times, stop = itertools.count(10, 10), threading.Event()

    def load(server, text):
        with server.client() as client:
            while not stop.is_set():
                client.must(*case.requests(text.format(time=next(times)))[0])

    request = case.requests(f"MIGRATE 127.0.0.1 {target.port} '' 0 60000 KEYS A B")[0]
    changes = field(group.primary, "rdb_changes_since_last_save")
    with ThreadPoolExecutor(5) as pool:
        writers = [pool.submit(load, target, "DEBUG SLEEP 0.1"), *(pool.submit(load, group.primary, write) for _ in range(4))]
        try:
            wait_until(lambda: field(group.primary, "rdb_changes_since_last_save") > changes + 20, 10, "the load")
            assert (group.admin.transaction([request])[0] if in_multi else group.admin.call(*request)) == b"OK"
        finally:
            stop.set()
    for writer in writers:
        writer.result()
    assert ask(target, "DBSIZE") == 2
