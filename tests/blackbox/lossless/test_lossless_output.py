"""In lossless mode, output waits for the writes that it depends on, and for nothing else."""

import contextlib
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
from cluster_kit import ask, configure, fail_over, field, key_in, node_id
from lossless_kit import lossless_cluster
from support import readable, wait_until

pytestmark = pytest.mark.shards(1, 4, soak=("2-epoll",))

#: A stopped replica stays in sync, and its lease valid, for longer than any of these tests takes.
LONG_LEASE = ("--cluster-lossless-timeout", "20000")
#: One key for each of four shards.
KEYS = [key_in(slot) for slot in range(4)]
LIBRARY = "#!lua name=library\nredis.register_function('one', function() return 1 end)"


class Held:
    """Connections whose next output must arrive only after the replica has resumed."""

    def __init__(self, primary, stack):
        self.primary, self.stack, self.expected = primary, stack, []

    def connect(self, *requests):
        client = self.stack.enter_context(self.primary.client())
        for request in requests:
            client.call(*request)
        return client

    def calls(self, command):
        lines = ask(self.primary, "INFO", "commandstats").decode().splitlines()
        return [line for line in lines if line.startswith(f"cmdstat_{command.lower()}")]

    def run(self, request, reply, client=None):
        """Sends a request and waits until it has been executed."""
        client, before = client or self.connect(), self.calls(request[0])
        client.send(*request)
        wait_until(lambda: self.calls(request[0]) != before, 10, f"{request} to run")
        self.expect(client, reply)

    def expect(self, client, reply):
        self.expected.append((client, reply))

    def assert_silent(self):
        for number, (client, reply) in enumerate(self.expected):
            assert not readable(client, 0 if number else 0.2), f"output {number} was not held: {reply}"

    @contextlib.contextmanager
    def without(self, replica):
        with replica.suspended():
            yield
            self.assert_silent()
        for client, reply in self.expected:
            assert client.read()[0].value() == reply
        self.expected.clear()


@pytest.fixture
def group(clusters):
    primary, replica = lossless_cluster(clusters, 1, 1, LONG_LEASE)
    with contextlib.ExitStack() as stack:
        yield primary, replica, Held(primary, stack)


def test_replies_wait_only_for_the_slots_that_they_use(group):
    primary, replica, held = group
    clean = [key_in(slot) for slot in range(4, 8)]
    for key in clean:
        ask(primary, "SET", key, "committed")
    with held.without(replica):
        for key in KEYS:
            held.run(("SET", key, "new"), b"OK")
            held.run(("GET", key), b"new")
            held.run(("MGET", key, f"{{{key}}}missing"), [b"new", None])
            held.run(("SETNX", key, "other"), 0)
            held.run(("EVAL", "return redis.call('GET', KEYS[1])", 1, key), b"new")
        held.run(("DBSIZE",), 8)
        held.run(("KEYS", KEYS[1]), [KEYS[1].encode()])
        held.run(("CLUSTER", "COUNTKEYSINSLOT", 2), 1)
        held.run(("CLUSTER", "GETKEYSINSLOT", 2, 1), [KEYS[2].encode()])
        free = held.connect()
        assert free.pipeline([("GET", key) for key in clean]) == [b"committed"] * 4
        assert free.call("MGET", clean[1]) == [b"committed"]
        assert free.call("MGET", *KEYS).startswith(b"CROSSSLOT")
        for request in ("PING", "INFO everything", "CLUSTER NODES", "CONFIG GET port", "CLIENT LIST", "ROLE"):
            assert free.call(*request.split())


def test_every_kind_of_write_waits(group):
    primary, replica, held = group
    with held.without(replica):
        for number, key in enumerate(KEYS):
            held.run(("EXEC",), [1], held.connect(("MULTI",), ("INCR", key)))
            held.run(("EXEC",), [1, []], held.connect(("MULTI",), ("INCR", key_in(4 + number)), ("CONFIG", "GET", "nothing")))
            held.run(("EVAL", "return redis.call('INCR', KEYS[1])", 1, key_in(8 + number)), 1)
            blocked, queue = held.connect(), key_in(12 + number)
            blocked.send("BLPOP", queue, 0)
            wait_until(lambda: field(primary, "blocked_clients") == 1, 10, "BLPOP to block")
            held.run(("RPUSH", queue, "job"), 1)
            wait_until(lambda: field(primary, "blocked_clients") == 0, 10, "BLPOP to be served")
            held.expect(blocked, [queue.encode(), b"job"])
    with held.without(replica):
        held.run(("FUNCTION", "LOAD", LIBRARY), b"library")
    with held.without(replica):
        held.run(("FLUSHALL",), b"OK")
        held.run(("SCAN", 0, "COUNT", 100000), [b"0", []])
        for key in KEYS:
            held.run(("GET", key), None)


#: Commands that report on connections, the server or the cluster, or that control them. All others must wait for uncommitted data.
WITHOUT_DATA = """acl asking auth bgrewriteaof bgsave client cluster command commandlog config debug discard echo exec failover ft.config
    backup function|kill function|stats hello himport|discard himport|discardall himport|prepare
    info lastsave latency lolwut memory module monitor multi pfselftest ping psubscribe psync
    pubsub punsubscribe quit readonly readwrite replconf replicaof reset role save script select shutdown slaveof slowlog ssubscribe
    subscribe sunsubscribe sync time unsubscribe unwatch wait waitaof watch""".split()
READ = "return redis.call('GET', KEYS[1])"


def every_data_command(node):
    """Valid requests for the commands that need special arguments, and one for each entry of the command table. Writes come last."""
    sha = ask(node, "SCRIPT", "LOAD", READ)
    special = [("eval", READ, 1, 1), ("eval_ro", READ, 1, 1), ("evalsha", sha, 1, 1), ("evalsha_ro", sha, 1, 1),
               ("fcall", "get", 1, 1), ("fcall_ro", "get", 1, 1), ("migrate", "127.0.0.1", node.port, "{1}missing", 0, 1),
               ("scan", 0), ("json.debug", "memory", 1), ("xread", "streams", 1, 0),
               ("xreadgroup", "group", 1, 1, "streams", 1, 0),
               ("memory", "usage", 1), ("debug", "digest"), ("debug", "object", 1), ("cluster", "slot-stats", "orderby", "key-count")]
    table = [entry for command in ask(node, "COMMAND") for entry in command[9] or [command]]
    generic = []
    for name, arity, *_ in sorted(table, key=lambda entry: b"write" in entry[2]):
        words = name.decode().split("|")
        if not {words[0], name.decode()} & {*WITHOUT_DATA, *(request[0] for request in special)} and words[-1] != "help":
            generic.append((*words, *[1] * (abs(arity) - len(words))))
    return special + generic


@pytest.mark.parametrize("in_multi", [False, True], ids=["alone", "multi"])
def test_no_command_reveals_an_uncommitted_write(group, in_multi):
    primary, replica, held = group
    ask(primary, "FUNCTION", "LOAD", "#!lua name=reader\nredis.register_function{function_name='get', flags={'no-writes'}, "
        f"callback=function(KEYS) {READ} end}}")
    clients = {request: held.connect() for request in every_data_command(primary)}
    if in_multi:
        clients = {request: client for request, client in clients.items() if client.pipeline([("MULTI",), request])[1] == b"QUEUED"}
    assert len(clients) > 300
    with held.without(replica):
        for key in (1, *KEYS):  # a command without keys may read any one shard
            held.run(("SET", key, "uncommitted"), b"OK")
        for request, client in clients.items():
            client.send(*(("EXEC",) if in_multi else request))
        held.run(("GET", "{1}missing"), None)
        held.assert_silent()
        answered = {request: client.read()[0].value() for request, client in clients.items() if readable(client, 0)}
    assert not answered


def test_monitor_and_the_command_logs_show_a_write_only_when_it_is_committed(group):
    primary, replica, held = group
    configure([primary], "slowlog-log-slower-than", 0)
    configure([primary], "commandlog-request-larger-than", 1)
    reports = ("SLOWLOG GET -1", "COMMANDLOG GET -1 LARGE-REQUEST", "INFO everything", "CLIENT LIST")
    for number, key in enumerate(KEYS):
        secret, watcher = f"secret{number}", held.connect(("WATCH", key), ("MULTI",))
        write = ("SET", key, secret) if number % 2 else ("EVAL", "return redis.call('SET', KEYS[1], ARGV[1])", 1, key, secret)
        ask(primary, "SLOWLOG", "RESET")
        with primary.client() as monitor:
            monitor.call("MONITOR")
            with held.without(replica):
                held.run(write, b"OK")
                held.run(("EXEC",), None, watcher)
                for report in reports:
                    assert secret not in str(ask(primary, *report.split())), report
                while readable(monitor, 0):
                    assert secret.encode() not in monitor.read()[0].value()
            while secret.encode() not in monitor.read()[0].value():
                pass
        wait_until(lambda secret=secret: all(secret in str(ask(primary, *it.split())) for it in reports[:2]), 10, "the log entries")


def test_a_function_call_waits_for_its_library_and_for_the_values_that_it_keeps(group):
    primary, replica, held = group
    calls = [("FCALL", "one", 0), *(("FCALL", "one", 1, key) for key in KEYS)]
    with held.without(replica):
        held.run(("FUNCTION", "LOAD", LIBRARY), b"library")
        for call in calls:
            held.run(call, 1)
    with held.without(replica):
        held.run(("SET", KEYS[0], "unrelated"), b"OK")
        assert ask(primary, *calls[-1]) == 1
        held.run(("FUNCTION", "DELETE", "library"), b"OK")
        held.run(("FUNCTION", "LIST"), [])
        for call in calls:
            held.run(call, b"ERR Function not found")
    ask(primary, "FUNCTION", "LOAD", "#!lua name=cache\nlocal kept\n"
        "redis.register_function('cached', function(keys) kept = kept or redis.call('GET', keys[1]) return kept end)")
    with held.without(replica):
        held.run(("SET", KEYS[0], "new"), b"OK")
        for key in KEYS:
            held.run(("FCALL", "cached", 1, key), b"new")


def test_a_search_waits_for_the_writes_that_it_can_see(group):
    primary, replica, held = group
    with held.without(replica):
        held.run(("FT.CREATE", "idx", "SCHEMA", "t", "TEXT"), b"OK")
        held.run(("FT._LIST",), [b"idx"])
    for key in KEYS:
        query, expected = ("FT.SEARCH", "idx", "red", "NOCONTENT"), [1, key.encode()]
        with held.without(replica):
            held.run(("HSET", key, "t", "red"), 1)
            held.run(query, expected)
            held.run(("EXEC",), [expected], held.connect(("MULTI",), query))
        ask(primary, "DEL", key)


def test_a_miss_waits_for_the_eviction_of_its_key(group):
    primary, replica, held = group
    ask(primary, "SET", KEYS[1], "value")
    with held.without(replica):
        ask(primary, "CONFIG", "SET", "maxmemory-policy", "allkeys-random", "maxmemory", 1)
        wait_until(lambda: field(primary, "evicted_keys") == 1, 10, "the eviction")
        held.run(("GET", KEYS[1]), None)


def test_pushes_wait_for_the_writes_before_them(group):
    primary, replica, held = group
    configure([primary], "notify-keyspace-events", "KA")
    with held.without(replica):
        for key in KEYS:
            channel = f"__keyspace@0__:{key}".encode()
            held.expect(held.connect(("SUBSCRIBE", channel)), [b"message", channel, b"set"])
            held.expect(held.connect(("HELLO", 3), ("CLIENT", "TRACKING", "ON"), ("GET", key)), [b"invalidate", [key.encode()]])
            held.run(("SET", key, "value"), b"OK")
        held.expect(held.connect(("SUBSCRIBE", "news")), [b"message", b"news", b"text"])
        held.run(("PUBLISH", "news", "text"), 1)


def test_a_connection_with_held_output_runs_no_more_requests(group):
    primary, replica, held = group
    writer = held.connect()
    with held.without(replica):
        held.run(("INCR", KEYS[1]), 1, writer)
        held.assert_silent()
        for count in range(2, 5000):
            writer.send("INCR", KEYS[1])
            held.expect(writer, count)
        held.assert_silent()
        assert field(primary, "rdb_changes_since_last_save") < 2500


@pytest.mark.shards(4, "2-tls", soak=(1,))
@pytest.mark.parametrize("fsync", ["everysec", "always"])
def test_the_replica_has_each_write_when_it_is_answered(clusters, fsync):
    primary, replica = lossless_cluster(clusters, 1, 1, (*LONG_LEASE, "--appendonly", "yes", "--appendfsync", fsync))
    with primary.client() as writer, replica.client() as reader:
        reader.call("READONLY")
        for count in range(1, 30):
            writer.pipeline([("RPUSH", key, "x" * 3000) for key in KEYS] + [("INCR", key_in(5))])
            assert reader.pipeline([("LLEN", key) for key in KEYS]) == [count] * 4
        assert writer.pipeline([("INCR", key_in(5)), ("WAIT", 1, 0)]) == [30, 1]


def test_other_nodes_learn_only_of_committed_writes(clusters):
    source, target, replica, _ = lossless_cluster(clusters, 2, 1, LONG_LEASE)
    deleted, moved = KEYS[1], f"{{{KEYS[1]}}}moved"
    ask(source, "MSET", deleted, "old", moved, "old")
    assert ask(target, "CLUSTER", "SETSLOT", 1, "IMPORTING", node_id(source)) == b"OK"
    assert ask(source, "CLUSTER", "SETSLOT", 1, "MIGRATING", node_id(target)) == b"OK"
    with contextlib.ExitStack() as stack:
        held = Held(source, stack)
        with held.without(replica):
            held.run(("DEL", deleted), 1)
            for _ in KEYS:  # one connection for each core
                held.run(("GET", deleted), f"ASK 1 127.0.0.1:{target.port}".encode())
            assert ask(source, "GET", key_in(16000)).startswith(b"MOVED")
            held.expect(Held(target, stack).connect(("SUBSCRIBE", "news")), [b"message", b"news", b"text"])
            held.run(("PUBLISH", "news", "text"), 0)
            held.run(("SET", moved, "new"), b"OK")
            mover = held.connect()
            mover.send("MIGRATE", "127.0.0.1", target.port, moved, 0, 20000)
            held.expect(mover, b"OK")
            held.assert_silent()
            assert ask(target, "DBSIZE") == 0
    with target.client() as client:
        assert client.pipeline([("ASKING",), ("GET", moved)])[1] == b"new"


def test_migrate_within_multi_sends_only_committed_writes(group, servers):
    primary, replica, held = group
    target = servers.slotwise().start()

    def migrate(key):
        return ("MIGRATE", "127.0.0.1", target.port, key, 0, 20000)

    for write in [("SET", "{a}1", "own"), ("EVAL", "return redis.call('SET', KEYS[1], 'own')", 1, "{a}1")]:
        written, refused = held.connect(("MULTI",), write, migrate("{a}1")).call("EXEC")
        assert written == b"OK" and b"MIGRATE cannot follow a write" in refused
    mover = held.connect(("MULTI",), migrate("{a}1"), migrate("{a}2"), ("SET", "{a}3", "moved"))
    with held.without(replica):
        held.run(("MSET", "{a}1", "new", "{a}2", "new"), b"OK")
        mover.send("EXEC")
        held.expect(mover, [b"OK"] * 3)
        held.assert_silent()
        assert [ask(primary, "GET", key) for key in KEYS] == [None] * 4, "it holds no shard while it waits"
        held.run(("SET", "{a}2", "newer"), b"OK")
        assert ask(target, "DBSIZE") == 0
    assert ask(target, "MGET", "{a}1", "{a}2") == [b"new", b"newer"]
    for key in KEYS:
        assert mover.pipeline([("SET", key, 1), ("MULTI",), migrate(key), ("EXEC",)])[-1] == [b"OK"]
    assert ask(primary, "KEYS", "*") == [b"{a}3"]


def test_a_token_for_another_epoch_is_refused(group):
    primary, replica, held = group
    assert ask(primary, "REPLCONF", "lossless-token", "nonsense").startswith(b"ERR syntax")
    client = held.connect(("REPLCONF", "lossless-token", f"{node_id(replica)}:1:{node_id(primary)}:1000"))
    assert client.call("PSYNC", "?", -1).startswith(b"NOMASTERLINK")


def test_a_manual_failover_under_load_closes_no_connection(group):
    primary, replica, held = group
    done = threading.Event()

    def increment(client, key):
        count = 0
        while not done.is_set():
            count += sum(isinstance(reply, int) for reply in client.pipeline([("INCR", key), ("GET", KEYS[0])] * 8))
        return b"%d" % count

    with ThreadPoolExecutor(len(KEYS)) as pool:
        counts = [pool.submit(increment, held.connect(), key) for key in KEYS]
        try:
            wait_until(lambda: ask(primary, "DBSIZE") == len(KEYS), 10, "the load")
            fail_over([primary, replica], replica)
        finally:
            done.set()
    assert [ask(replica, "GET", key) for key in KEYS] == [count.result() for count in counts]
    assert field(replica, "sync_full") == 0
