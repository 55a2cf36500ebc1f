"""Background work, eviction and other clients' pipelines make progress while pipelines saturate the server.

A load ends only when its goal is reached, so starvation shows as a timeout. Other bounds count requests or bytes.
"""

from contextlib import ExitStack, contextmanager

import pytest
from dataset_kit import must_all
from process_kit import MEGABYTE, in_parallel, info_number, repeating
from support import encode, wait_until

pytestmark = pytest.mark.shards(2, soak=(4, 16))

OPTIONS = ("--move-clients", "no", "--enable-debug-command", "yes", "--save", "")  # keeps clients on every core
TAGS = "abcd"  # on four different shards; neighbours are on different shards of two
CLIENTS = 8
DEPTH = 200
END = b"end of the pipeline"


def key(number, name="load"):
    return f"{{{TAGS[number % len(TAGS)]}}}{name}:{number}"


def encode_all(commands):
    return b"".join(encode(*command) for command in commands)


def raw_replies(client, requests):
    """The replies to encoded requests, as bytes. Parsing them would keep the test from saturating the server."""
    client.send_raw(requests + encode("ECHO", END))
    replies = bytearray()
    while not replies.endswith(END + b"\r\n"):
        data = client.socket.recv(MEGABYTE)
        assert data, "the server closed the connection"
        replies += data
    return replies


def assert_no_error(replies):
    error = (b"\n" + replies).partition(b"\n-")[2][:200]
    assert not error, error


@contextmanager
def saturated(server, commands):
    """CLIENTS connections repeat a pipeline while the `with` body runs."""
    requests = encode_all(commands)
    with ExitStack() as stack:
        clients = [stack.enter_context(server.client()) for _ in range(CLIENTS)]
        with repeating(lambda number, _: assert_no_error(raw_replies(clients[number], requests)), CLIENTS) as rounds:
            wait_until(rounds, 10, "the load to start")
            yield


def single_key_scripts(loops):
    return [("EVAL", f"for i = 1, {loops} do end return redis.call('INCR', KEYS[1])", 1, key(number % 16)) for number in range(DEPTH)]


TRANSFER = "for i = 1, 500 do end redis.call('DECR', KEYS[1]) return redis.call('INCR', KEYS[2])"
CROSS_SHARD_LOADS = {
    "scripts": [("EVAL", TRANSFER, 2, key(number % 16), key((number + 1) % 16)) for number in range(DEPTH)],
    "LMOVE": [("RPUSH", key(0), "job"), *(("LMOVE", key(number % 16), key((number + 1) % 16), "LEFT", "RIGHT") for number in range(10 * DEPTH))],
}


@pytest.fixture
def server(servers):
    return servers.slotwise(*OPTIONS).start()


@pytest.fixture(params=CROSS_SHARD_LOADS)
def load(request):
    return CROSS_SHARD_LOADS[request.param]


def create_large_hashes(client):
    hashes = [key(number, "hash") for number in range(2)]
    must_all(client, [("EVAL", "for i = 1, 30000 do redis.call('HSET', KEYS[1], i, i) end", 1, name) for name in hashes])
    return hashes


def save(client):
    client.must("BGSAVE")
    wait_until(lambda: info_number(client, "persistence", "rdb_bgsave_in_progress") == 0, 10, "the snapshot")
    assert b"rdb_last_bgsave_status:ok" in client.must("INFO", "persistence")
    assert info_number(client, "persistence", "rdb_saves") == 1


def test_keys_expire_under_cross_shard_pipelines(server, client, load):
    client.must("DEBUG", "SET-ACTIVE-EXPIRE", 0)
    client.must("EVAL", "for i = 1, 5000 do redis.call('SET', 'volatile:' .. i, i, 'PX', 1) end", 0)
    with saturated(server, load):
        client.must("DEBUG", "SET-ACTIVE-EXPIRE", 1)
        wait_until(lambda: info_number(client, "stats", "expired_keys") == 5000, 10, "active expiry")


def test_unlinked_values_are_freed_under_cross_shard_pipelines(server, client, load):
    hashes = create_large_hashes(client)
    with saturated(server, load):
        assert client.call("UNLINK", *hashes) == len(hashes)
        wait_until(lambda: info_number(client, "memory", "lazyfreed_objects") >= len(hashes), 10, "lazy freeing")
        wait_until(lambda: info_number(client, "memory", "lazyfree_pending_objects") == 0, 10, "the end of lazy freeing")


def test_bgsave_completes_under_cross_shard_pipelines(server, client, load):
    client.must("DEBUG", "POPULATE", 20_000)
    with saturated(server, load):
        save(client)


def test_an_aof_rewrite_completes_under_cross_shard_pipelines(servers, load):
    with servers.slotwise(*OPTIONS, "--appendonly", "yes", "--auto-aof-rewrite-percentage", "0") as server, server.client() as client:
        client.must("DEBUG", "POPULATE", 20_000)
        before = info_number(client, "persistence", "aof_rewrites")
        with saturated(server, load):
            client.must("BGREWRITEAOF")
            wait_until(lambda: info_number(client, "persistence", "aof_rewrites") > before, 10, "the rewrite to start")
            wait_until(lambda: info_number(client, "persistence", "aof_rewrite_in_progress") == 0, 10, "the rewrite")
        assert b"aof_last_bgrewrite_status:ok" in client.must("INFO", "persistence")


def test_long_replies_are_sent_under_cross_shard_pipelines(server, client, load):
    requests = [encode("HGETALL", name) for name in create_large_hashes(client)]
    expected = [sorted(raw_replies(client, request).split()) for request in requests]
    with saturated(server, load):
        replies = [raw_replies(client, request) for request in requests]
    assert [sorted(reply.split()) for reply in replies] == expected


@pytest.mark.shards(1, soak=(2,))
def test_bgsave_completes_when_event_loop_iterations_are_long(server, client):
    """A fixed amount of work per iteration would take more than a minute here."""
    client.must("DEBUG", "POPULATE", 600_000, "key", 50)
    with saturated(server, single_key_scripts(loops=20_000)):
        save(client)


@pytest.mark.parametrize("command", [("DBSIZE",), ("PUBLISH", "news", "text"), ("CLIENT", "LIST", "ID", 1)], ids=lambda command: command[0])
def test_a_pipeline_does_not_wait_for_other_pipelines_once_per_command(server, client, command):
    """The load counts its pipelines in a key, so the server itself reports how many ran meanwhile."""
    count = 100
    subscribers = [server.client() for _ in range(4)]
    for subscriber in subscribers:
        subscriber.must("SUBSCRIBE", "news")
    read_counter = ("EVAL", "return tonumber(redis.call('GET', KEYS[1]))", 1, "pipelines")
    with saturated(server, [*single_key_scripts(loops=4000), ("INCR", "pipelines")]):
        before, *_, after = must_all(client, [read_counter, *[command] * count, read_counter])
    assert after - before < count


# Each writer stores VALUE_BYTES under each of the given keys, with requests that are much smaller.
VALUE_BYTES = 4000
STORE = f"for _, name in ipairs(names) do redis.call('SETRANGE', name, {VALUE_BYTES - 1}, 'v') end"
LIBRARY = f"#!lua name=writers\nredis.register_function('store', function(names) {STORE} end)"
WRITERS = {
    "declared-keys": lambda names: [("EVAL", f"local names = KEYS {STORE}", len(names), *names)],
    "undeclared-keys": lambda names: [("EVAL", f"local names = ARGV {STORE}", 0, *names)],
    "FCALL": lambda names: [("FCALL", "store", len(names), *names)],
    "EXEC": lambda names: [("WATCH", names[0]), ("MULTI",), *(("SETRANGE", name, VALUE_BYTES - 1, "v") for name in names), ("EXEC",)],
    "COPY": lambda names: [("SETRANGE", names[0], VALUE_BYTES - 1, "v"), *(("COPY", names[0], name) for name in names[1:])],
}


@pytest.mark.jemalloc
@pytest.mark.shards(4, soak=(2, 16))
@pytest.mark.parametrize("policy", ["allkeys-lru", "noeviction"])
@pytest.mark.parametrize("writer", WRITERS)
def test_maxmemory_holds_under_cross_shard_writes(servers, shards, size, writer, policy):
    """Clients write several times the limit. With eviction, no write may be refused either."""
    limit = 8 * MEGABYTE
    allowed = limit + limit // 8 + 2 * MEGABYTE * shards  # by docs/internals/design/memory.md, "Eviction"
    bound = allowed + 2 * MEGABYTE  # for client buffers and the writes that cross the threshold
    keys_per_write = 8
    rounds = size(4, 40) * bound // (CLIENTS * DEPTH * keys_per_write * VALUE_BYTES) + 1
    template = encode_all(
        command for write in range(DEPTH) for command in WRITERS[writer]([f"@@@@@@:{write}:{number}" for number in range(keys_per_write)])
    )

    def write_all(number):
        with server.client() as connection:
            for turn in range(rounds):
                replies = raw_replies(connection, template.replace(b"@@@@@@", b"%02d%04d" % (number, turn)))
                if policy != "noeviction":
                    assert_no_error(replies)

    with servers.slotwise(*OPTIONS, "--maxmemory", str(limit), "--maxmemory-policy", policy) as server, server.client() as client:
        client.must("FUNCTION", "LOAD", LIBRARY)
        samples = []
        with repeating(lambda *_: samples.append(info_number(client, "memory", "used_memory"))):
            in_parallel(write_all, CLIENTS)
        assert limit // 2 < max(*samples, info_number(client, "memory", "used_memory_peak")) <= bound
        if policy == "noeviction":
            assert b"errorstat_OOM" in client.must("INFO", "errorstats")
        else:
            assert info_number(client, "stats", "evicted_keys") > 0
