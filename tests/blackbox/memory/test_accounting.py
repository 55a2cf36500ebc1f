"""used_memory returns to its baseline after each feature, whichever threads allocate and free; only data displaces keys."""

import contextlib
import http.client
import re

import migration_kit
import pytest
import support
import tls_kit
from cluster_kit import DEBUG
from process_kit import info_number
from support import ErrorReply, wait_until

pytestmark = pytest.mark.jemalloc

MIB = 1 << 20
# The slot arrays and the buffers that are kept for reuse take about 2 MB. A round of most features below moves 3 MB or more.
TOLERANCE = 4 * MIB
OPTIONS = (*DEBUG, "--save", "", "--repl-diskless-sync-delay", "0", "--repl-backlog-size", "16kb")
AOF = ("--appendonly", "yes", "--auto-aof-rewrite-percentage", "0")
BALLAST = "{ballast}"


def used(client):
    return info_number(client, "memory", "used_memory")


def must_all(client, commands):
    assert not [reply for reply in client.pipeline(commands) if isinstance(reply, ErrorReply)]


def data(tag=""):
    """Commands that write about 3 MB: small keys, a long string and large collections."""
    members = [f"member:{n:040}" for n in range(3000)]
    pairs = [word for n, member in enumerate(members) for word in (n, member)]
    return [*(("SET", f"{tag}key:{n}", "v" * 500) for n in range(2000)), ("SET", f"{tag}long", "x" * MIB),
            ("RPUSH", f"{tag}list", *members), ("SADD", f"{tag}set", *members), ("HSET", f"{tag}hash", *pairs),
            ("ZADD", f"{tag}zset", *pairs)]


def delete_data(client, tag=""):
    client.must("UNLINK", *(command[1] for command in data(tag)))


def wait_for_info(client, *lines):
    wait_until(lambda: all(line.encode() in client.must("INFO") for line in lines), 30, lines)


class Subject:
    """A server whose used_memory is compared with the baseline that it had when this object was created."""

    def __init__(self, server, ballast=BALLAST):
        self.server, self.client = server, server.client()
        self.client.must("SET", ballast, "b" * 2 * TOLERANCE)  # used_memory is never negative, which would hide a downward drift
        self.baseline = used(self.client)

    def check(self):
        try:
            wait_until(lambda: abs(used(self.client) - self.baseline) < TOLERANCE, 5, "the baseline")
        except TimeoutError:
            pytest.fail(f"used_memory is {used(self.client) - self.baseline:+} bytes from its baseline")


class Lab:
    """Starts the servers of one feature."""

    def __init__(self, servers, clusters, scratch, rounds):
        self.servers, self.clusters, self.scratch, self.rounds = servers, clusters, scratch, range(rounds)
        self.subjects = []

    def watch(self, server, **options):
        self.subjects.append(Subject(server, **options))
        return self.subjects[-1]

    def start(self, *extra):
        return self.watch(self.servers.slotwise(*OPTIONS, *extra).start())

    def with_data(self, client):
        """Iterates over the rounds. The data exists during each."""
        for number in self.rounds:
            must_all(client, data())
            yield number
            delete_data(client)


def lazy_free_and_expiry(lab):
    client = lab.start().client
    for _ in lab.with_data(client):
        must_all(client, [("COPY", command[1], "copy:" + command[1], "DB", 1) for command in data()])
        must_all(client, [("SELECT", 1), ("FLUSHDB", "ASYNC"), ("SELECT", 0)])
        must_all(client, [("PEXPIRE", command[1], 1) for command in data()[::2]])


def slow_disk(lab):
    client = lab.start(*AOF).client
    client.must("DEBUG", "AOF-FLUSH-SLEEP", 7000)
    for _ in lab.rounds:
        for _ in range(20):
            client.must("SET", "key", "x" * 200_000)
    client.must("DEL", "key")
    client.must("DEBUG", "AOF-FLUSH-SLEEP", 0)
    wait_for_info(client, "mem_aof_buffer:0\r")
    assert "in the background" in lab.subjects[0].server.log_tail(1000)


def fsync_policies(lab):
    client = lab.start(*AOF).client
    for number in lab.with_data(client):
        client.must("CONFIG", "SET", "appendfsync", ("always", "everysec")[number % 2])


def snapshots(lab):
    client = lab.start().client
    for _ in lab.with_data(client):
        client.must("SAVE")
        client.must("BGSAVE")
        must_all(client, data())
        wait_for_info(client, "rdb_bgsave_in_progress:0")


def rewrites(lab):
    client = lab.start(*AOF).client
    for _ in lab.with_data(client):
        client.must("BGREWRITEAOF")
        must_all(client, data())
        wait_for_info(client, "aof_rewrite_in_progress:0", "aof_rewrite_scheduled:0")


def reloads(lab):
    client = lab.start(*AOF).client
    for _ in lab.with_data(client):
        client.must("DEBUG", "RELOAD")
        client.must("DEBUG", "LOADAOF")


def restarts(lab):
    for extra in ((), AOF):
        subject = lab.start(*extra)
        must_all(subject.client, data())
        subject.client.send("SHUTDOWN", "SAVE")
        assert subject.server.process.wait(support.WAIT_SECONDS_MIN) == 0
        subject.client = subject.server.start().client()
        assert used(subject.client) > subject.baseline + 2 * MIB
        delete_data(subject.client)


def replication(lab):
    primary, replica = lab.start(), lab.start()
    for number in lab.with_data(primary.client):
        primary.client.must("CONFIG", "SET", "repl-diskless-sync", ("yes", "no")[number % 2])
        replica.client.must("CONFIG", "SET", "repl-diskless-load", ("swapdb", "disabled", "disabled")[number % 3])
        replica.client.must("REPLICAOF", "127.0.0.1", primary.server.port)
        wait_for_info(replica.client, "master_link_status:up")
        must_all(primary.client, data())
        wait_until(lambda: primary.client.must("WAIT", 1, 100) == 1, 30, "the replica to catch up")
        replica.client.must("REPLICAOF", "NO", "ONE")
        delete_data(replica.client)


def key_migration(lab):
    source, target = lab.start(), lab.start()
    for _ in lab.with_data(source.client):
        keys = [command[1] for command in data()]
        source.client.must("MIGRATE", "127.0.0.1", target.server.port, "", 0, 60_000, "KEYS", *keys)
        delete_data(target.client)


def slot_migration(lab):
    nodes = migration_kit.form(lab.clusters, "ss", OPTIONS)
    subjects = [lab.watch(node, ballast=migration_kit.key(slot)) for node, slot in zip(nodes, (8000, 16000))]
    tag = migration_kit.key(0)
    must_all(subjects[0].client, data(tag))
    for _ in lab.rounds:
        for source, target in (nodes, nodes[::-1]):
            migration_kit.migrate(migration_kit.REDIS, source, target, (0, 0))
            wait_until(lambda source=source: migration_kit.stored(source) == 1, 30, "the source to delete its keys")
    delete_data(subjects[0].client, tag)


def tls_handshakes(lab):
    authority = tls_kit.Authority(lab.scratch)
    authority.sign("server")
    port = support.free_port()
    lab.start(*tls_kit.arguments(lab.scratch, port=port))
    context = tls_kit.context(lab.scratch, "server")
    for _ in lab.rounds:
        for _ in range(5):
            with tls_kit.TlsClient(port, context) as client:
                client.must("ECHO", "x" * 50_000)


def metrics(lab):
    port = support.free_port()
    lab.start("--http-port", str(port))
    for _ in lab.rounds:
        for path in ("/metrics", "/") * 20:
            connection = http.client.HTTPConnection("127.0.0.1", port, timeout=support.WAIT_SECONDS_MIN)
            connection.request("GET", path)
            assert connection.getresponse().read()
            connection.close()


def scripts(lab):
    subject = lab.start()
    for _ in lab.rounds:
        subject.client.must("FUNCTION", "LOAD", LIBRARY)
        for call in CALLS.values():
            with subject.server.client() as client:
                client.must(*call, 1, "count", DOCUMENT)
        must_all(subject.client, [("SCRIPT", "FLUSH"), ("FUNCTION", "FLUSH")])


def clients(lab):
    subject = lab.start()
    for _ in lab.rounds:
        with subject.server.client() as subscriber, subject.server.client() as blocked, subject.server.client() as partial:
            subscriber.must("SUBSCRIBE", "channel")
            blocked.send("BLPOP", *(f"list:{n}" for n in range(100)), 0)
            partial.send_raw(b"*2\r\n$4\r\nECHO\r\n$8000000\r\n" + b"x" * MIB)
            must_all(subject.client, [("PUBLISH", "channel", "m" * 10_000)] * 300)


FEATURES = [lazy_free_and_expiry, slow_disk, fsync_policies, snapshots, rewrites, reloads, restarts, replication, key_migration,
            slot_migration, tls_handshakes, metrics, scripts, clients]


@pytest.mark.shards(4)
@pytest.mark.parametrize("feature", FEATURES)
def test_used_memory_returns_to_its_baseline(feature, servers, clusters, scratch, size):
    lab = Lab(servers, clusters, scratch, size(3, 150))
    feature(lab)
    for subject in lab.subjects:
        subject.check()


def full_cache(servers, policy, free, *extra):
    """A server with 10 MB of keys and `free` bytes left, and a connection to it."""
    server = servers.slotwise(*OPTIONS, "--maxmemory-policy", policy, "--move-clients", "no", *extra).start()
    client = server.client()
    must_all(client, [("SET", f"cached:{n}", "v" * 5000) for n in range(2000)])
    client.must("CONFIG", "SET", "maxmemory", used(client) + free)
    return server, client


DOCUMENT = "[" + ",".join(f'{{"id":{n},"name":"n{n}"}}' for n in range(20_000)) + "]"
LIBRARY = """#!lua name=documents
redis.register_function('count', function(keys, args) return redis.call('set', keys[1], #cjson.decode(args[1])) end)"""
CALLS = {"EVAL": ("EVAL", "return redis.call('set', KEYS[1], #cjson.decode(ARGV[1]))"), "FCALL": ("FCALL", "count")}


@pytest.mark.shards(16, soak=(1,))
@pytest.mark.parametrize("policy", ["allkeys-lru", "noeviction"])
@pytest.mark.parametrize("call", CALLS)
def test_the_garbage_of_scripts_displaces_no_data(servers, shards, policy, call):
    server, client = full_cache(servers, policy, 4 * MIB)
    client.must("FUNCTION", "LOAD", LIBRARY)
    for number in range(32):
        with server.client() as other:
            other.must(*CALLS[call], 1, f"count:{number}", DOCUMENT)
            other.must("SET", "key", "value")
    assert info_number(client, "stats", "evicted_keys") == 0
    assert info_number(client, "memory", "used_memory_vm_total") < shards * MIB // 2, "the garbage is collected"


@pytest.mark.shards(1)
def test_data_that_waits_for_a_slow_disk_displaces_no_keys(servers):
    server, client = full_cache(servers, "allkeys-lru", 6 * MIB, *AOF)
    client.must("DEBUG", "AOF-FLUSH-SLEEP", 20_000)
    wait_until(lambda: client.must("SET", "key", "") and "in the background" in server.log_tail(1000), 10, "the writer thread")
    client.must("DEBUG", "AOF-FLUSH-SLEEP", 600_000_000)  # the disk stalls for the rest of the test

    def queued():
        # An INFO that runs in the same iteration as the first stalled write waits for the disk too.
        with contextlib.suppress(TimeoutError), server.client(timeout=1) as observer:
            return info_number(observer, "persistence", "aof_buffer_length")
        return 0

    writers = [server.client() for _ in range(50)]
    for count, writer in enumerate(writers, 1):
        writer.send("SET", "key", "x" * 200_000)
        wait_until(lambda count=count: queued() > count * 200_000, 10, "the write")
    assert info_number(client, "memory", "mem_aof_buffer") > 9 * MIB
    assert info_number(client, "stats", "evicted_keys") == 0


@pytest.mark.shards(8)
def test_concurrent_purges_leave_the_decay_time_unchanged(servers):
    server = servers.slotwise("--move-clients", "no").start()
    connections = [server.client() for _ in range(8)]
    for _ in range(20):
        for connection in connections:
            connection.send_raw(support.encode("MEMORY", "PURGE") * 50)
        assert {connection.read()[0].value() for connection in connections for _ in range(50)} == {b"OK"}
    report = connections[0].must("MEMORY", "MALLOC-STATS").decode()
    assert set(re.findall(r"^\s*dirty:\s+(\d+)\s", report, re.MULTILINE)) == {"500"}


@pytest.mark.shards(1)
def test_flushing_many_scripts_hides_no_data(client):
    client.must("SET", BALLAST, b"x" * (20 * MIB))
    before = used(client)
    for _ in range(5):
        must_all(client, [("SCRIPT", "LOAD", f"return '{number:0100000}'") for number in range(50)])
        must_all(client, [("SCRIPT", "FLUSH"), ("EVAL", "return 1", 0)])
    wait_until(lambda: abs(used(client) - before) < TOLERANCE, 10, "used_memory to return to its baseline")
