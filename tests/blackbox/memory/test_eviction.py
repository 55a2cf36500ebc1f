"""Does the server stay within maxmemory, let the right keys go, and refuse only when none is left?

What is measured is used_memory of INFO. The slack is 1 MiB a shard, one value, and what is on its way in buffers.
"""

import random
import time
from pathlib import Path

import pytest
import support
from cluster_kit import field
from process_kit import repeating
from support import ErrorReply

pytestmark = pytest.mark.shards(4, soak=(1,))

MIB = 1 << 20
OOM = b"OOM command not allowed when used memory > 'maxmemory'."
EVICTING = [
    "allkeys-lru", "allkeys-lfu", "allkeys-random", "volatile-lru", "volatile-lfu", "volatile-random", "volatile-ttl",
]
ROOM = 12 * MIB
PIPELINE = 200
PIPELINE_BYTES = 2 * MIB  # what is on its way counts as well, and must not fill the room alone


def info(client, field, section="stats"):
    for line in client.must("INFO", section).splitlines():
        name, _, value = line.partition(b":")
        if name == field.encode():
            return value.decode()
    pytest.fail(f"INFO has no {field}")


def used(client):
    return int(info(client, "used_memory", "memory"))


@pytest.fixture
def scale(size):
    """By default, tests write the same volume as with --soak in this many times fewer, larger keys."""
    return size(5, 1)


def fresh(servers, policy, *extra, room=ROOM):
    """A started server whose limit leaves `room` for data."""
    server = servers.slotwise("--maxmemory-policy", policy, *extra).start()
    with server.client() as client:
        server.limit = used(client) + room
        client.must("CONFIG", "SET", "maxmemory", server.limit)
    server.slack = servers.shards * MIB + MIB
    return server


def write(client, commands, refusals=False):
    """Sends commands in pipelines; an error raises unless it is an OOM that may come. Returns how many were refused."""
    refused = 0
    for start in range(0, len(commands), PIPELINE):
        for reply in client.pipeline(commands[start:start + PIPELINE]):
            if isinstance(reply, ErrorReply):
                assert refusals and reply == OOM, f"unexpected error {reply!r}"
                refused += 1
    return refused


def alive(client, names):
    found = 0
    for start in range(0, len(names), PIPELINE):
        found += sum(client.pipeline([("EXISTS", name) for name in names[start:start + PIPELINE]]))
    return found


@pytest.mark.parametrize("policy", EVICTING)
def test_writing_several_times_maxmemory_never_fails_and_stays_near_the_limit(servers, size, policy):
    with_ttl = policy.startswith("volatile")
    server = fresh(servers, policy)
    with server.client() as one, server.client() as two:
        worst = 0
        for length, count in ((64, size(3200, 60000)), (5000, size(4800, 12000)), (300000, size(48, 120))):
            value = b"v" * length
            batch = min(PIPELINE, PIPELINE_BYTES // length)
            for start in range(0, count, 2 * batch):
                for client in (one, two):
                    names = [f"k:{length}:{start}:{client is one}:{n}" for n in range(batch)]
                    if length == 64 and start % (8 * batch) == 0:
                        commands = []
                        for name in names:
                            commands.append(("RPUSH", name, value, value, value))
                            if with_ttl:
                                commands.append(("EXPIRE", name, 10000))
                    elif with_ttl:
                        commands = [("SET", name, value, "EX", 10000 + n) for n, name in enumerate(names)]
                    else:
                        commands = [("SET", name, value) for name in names]
                    write(client, commands)
                    worst = max(worst, used(client) - server.limit)
        assert one.must("DBSIZE") > 0
        assert int(info(one, "evicted_keys")) > 1000
        assert worst < server.slack, f"memory went {worst} bytes beyond the limit"


@pytest.mark.parametrize("policy", ["allkeys-lru", "allkeys-lfu", "volatile-lru", "volatile-lfu"])
def test_keys_that_are_read_survive_while_others_are_written(servers, scale, policy):
    server = fresh(servers, policy)
    tail = ("EX", 10000) if policy.startswith("volatile") else ()
    hot = [f"hot:{n}" for n in range(2000 // scale)]
    value = b"v" * 250 * scale
    with server.client() as client:
        write(client, [("SET", name, value, *tail) for name in hot])
        for turn in range(8):
            write(client, [("GET", name) for name in hot for _ in range(3)])
            if policy.endswith("lru"):
                time.sleep(1.05)  # the clock of LRU counts seconds
            write(client, [("SET", f"cold:{turn}:{n}", value, *tail) for n in range(8000 // scale)])
        assert int(info(client, "evicted_keys")) > 10000 // scale, "too few keys were evicted to tell"
        assert alive(client, hot) / len(hot) > 0.9


def test_volatile_ttl_evicts_the_keys_that_expire_first(servers, scale, seed):
    server = fresh(servers, "volatile-ttl")
    value = b"v" * 250 * scale
    count, sample = 140000 // scale, 10000 // scale
    with server.client() as client:
        order = list(range(count))
        random.Random(seed).shuffle(order)
        write(client, [("SET", f"k:{n}", value, "EX", 10000 + n) for n in order])
        early = alive(client, [f"k:{n}" for n in range(sample)]) / sample
        late = alive(client, [f"k:{n}" for n in range(count - sample, count)]) / sample
        assert early < 0.3 and late > 0.8, f"{early:.2f} of the first to expire and {late:.2f} of the last stay"


@pytest.mark.parametrize("policy", [policy for policy in EVICTING if policy.startswith("volatile")])
def test_volatile_policies_spare_keys_without_a_ttl_and_then_answer_oom(servers, scale, policy):
    server = fresh(servers, policy)
    value = b"v" * 500 * scale
    stays = [f"stays:{n}" for n in range(6000 // scale)]
    goes = [f"goes:{n}" for n in range(30000 // scale)]
    with server.client() as client:
        write(client, [("SET", name, value) for name in stays])
        write(client, [("SET", name, value, "EX", 10000) for name in goes])
        assert alive(client, stays) == len(stays), "a lasting key has gone"
        assert write(client, [("SET", f"more:{n}", value) for n in range(30000 // scale)], refusals=True) > 1000 // scale
        assert alive(client, stays) == len(stays), "a lasting key has gone"
        assert alive(client, goes) == 0, "refused with keys left to evict"


def test_turning_eviction_on_under_cross_shard_load_refuses_nothing(servers):
    copies = [("COPY", f"a{n}", f"b{n * 7 % 200}", "REPLACE") for n in range(200)]
    with servers.slotwise(shards=16) as server, server.client() as client:
        writers = [server.client() for _ in range(4)]
        write(client, [("SET", f"a{n}", n) for n in range(200)])
        with repeating(lambda thread, _: write(writers[thread], copies), len(writers)) as turns:
            for _ in range(5):
                client.must("CONFIG", "SET", "maxmemory", 0, "maxmemory-policy", "noeviction")
                write(client, [("SET", f"volatile:{n}", b"v" * 16_000, "EX", 10000) for n in range(1000)])
                client.must("CONFIG", "SET", "maxmemory-policy", "volatile-lru", "maxmemory", used(client) - 4 * MIB)
                goal = turns() + 2
                support.wait_until(lambda goal=goal: turns() >= goal, 20, "more copies")
        assert int(info(client, "evicted_keys")) > 0
        for writer in writers:
            writer.close()


def test_noeviction_answers_oom_only_to_commands_that_need_memory_also_in_transactions(servers):
    server = fresh(servers, "noeviction")
    value = b"v" * 1000
    with server.client() as client, server.client() as other:
        for turn in range(100):
            if write(client, [("SET", f"k:{turn}:{n}", value) for n in range(1000)], refusals=True):
                break
        else:
            pytest.fail("never refused")
        # Buffers that the server frees from now on must not make room.
        other.must("CONFIG", "SET", "maxmemory", server.limit - ROOM // 2)
        for command in (
            ("SET", "a", "b"), ("INCR", "n"), ("LPUSH", "l", "x"), ("HSET", "h", "f", "v"), ("SADD", "s", "m"),
            ("ZADD", "z", "1", "m"), ("APPEND", "a", "b"), ("MSET", "a", "b", "c", "d"),
            ("SUNIONSTORE", "to", "a", "b", "c"), ("COPY", "k:0:0", "k:new"),
        ):
            reply = client.call(*command)
            assert reply == OOM, f"{command[0]} answered {reply!r}"
        for n in range(50):  # each on some shard
            assert client.call("GET", f"k:0:{n}") == value, "GET is refused"
        assert client.call("EXPIRE", "k:0:0", 1000) == 1, "EXPIRE is refused"
        assert client.call("PING") == b"PONG", "PING is refused"

        # A transaction: refused when queued, and then as a whole.
        assert client.must("MULTI") == b"OK", "MULTI"
        assert client.call("SET", "a", "b") == OOM, "SET is queued"
        assert client.call("EXEC").startswith(b"EXECABORT"), "EXEC runs what was refused"
        assert client.must("MULTI") == b"OK", "MULTI"
        assert client.call("GET", "a") == b"QUEUED", "a read is refused"
        assert client.must("DISCARD") == b"OK", "DISCARD"

        # Queued while there was room, run when there is none.
        other.must("CONFIG", "SET", "maxmemory", server.limit * 4)
        client.must("MULTI")
        assert client.must("SET", "k:0:1", "b") == b"QUEUED", "SET is not queued"
        other.must("CONFIG", "SET", "maxmemory", server.limit // 2)
        reply = client.call("EXEC")
        assert reply == b"EXECABORT Transaction discarded because of: " + OOM, f"EXEC answered {reply!r}"
        client.must("MULTI")
        assert client.call("EXEC") == [], "an empty EXEC is refused"
        other.must("CONFIG", "SET", "maxmemory", server.limit)

        # Room again after keys were deleted.
        for filled in range(turn + 1):
            write(client, [("DEL", f"k:{filled}:{n}") for n in range(1000)])
        support.wait_until(lambda: client.call("SET", "a", "b") == b"OK", 2, "a write after memory was freed")
        assert int(info(client, "evicted_keys")) == 0, "noeviction has evicted"


@pytest.mark.parametrize("policy", ["allkeys-lru", "allkeys-random", "volatile-ttl"])
def test_clients_of_all_cores_can_write_when_one_shard_holds_all_data(servers, shards, size, policy):
    server = fresh(servers, policy, "--move-clients", "no")  # keeps clients on every core
    value = b"v" * size(3000, 1000)
    clients = [server.client() for _ in range(4 * shards)]
    worst = 0
    for turn in range(size(10, 40)):
        for number, client in enumerate(clients):
            names = [f"{{tag}}:{turn}:{number}:{n}" for n in range(size(50, 100) if shards > 1 else 300)]
            write(client, [("SET", name, value, "EX", 10000) for name in names])
            if turn % 10 == 5:  # a few keys elsewhere, so that there is something to compare
                write(client, [("SET", f"else:{turn}:{number}:{n}", value, "EX", 10000) for n in range(5)])
            worst = max(worst, used(client) - server.limit)
    assert int(info(clients[0], "evicted_keys")) > 1000
    assert worst < server.slack, f"memory went {worst} bytes beyond the limit"
    assert clients[0].must("DBSIZE") > 2000


def test_lowering_maxmemory_evicts_with_and_without_a_writer(servers, scale):
    server = fresh(servers, "allkeys-lru", room=200 * MIB)
    value = b"v" * 350 * scale
    count = 150000 // scale
    with server.client() as client, server.client() as writer:
        write(client, [("SET", f"k:{n}", value) for n in range(count)])
        goal = used(client) - 30 * MIB
        client.must("CONFIG", "SET", "maxmemory", goal)

        def write_and_measure():
            assert writer.call("SET", "other", value) == b"OK", "a writer is refused"
            return used(client) <= goal

        support.wait_until(write_and_measure, 10, "eviction beside a writer")
        assert 0 < client.must("DBSIZE") < count, "no key went"
        # With nobody writing it goes on by itself.
        goal -= 10 * MIB
        client.must("CONFIG", "SET", "maxmemory", goal)
        support.wait_until(lambda: used(client) <= goal, 10, "eviction without a writer")


def test_lowering_maxmemory_evicts_a_key_that_holds_nearly_everything(servers, scale):
    with servers.slotwise("--maxmemory-policy", "allkeys-lru") as server, server.client() as client:
        empty = used(client)
        for start in range(0, 200000 // scale, 1000):
            client.must("SADD", "big", *[f"member:{n}".ljust(40 * scale) for n in range(start, start + 1000)])
        assert used(client) > empty + 5 * MIB
        client.must("CONFIG", "SET", "maxmemory", used(client) - 5 * MIB)
        support.wait_until(lambda: client.must("EXISTS", "big") == 0, 5, "the eviction of a big set")
        support.wait_until(lambda: client.call("SET", "a", "b") == b"OK", 5, "a write after that")


def test_the_oldest_keys_are_evicted_first_when_they_are_in_a_small_database(servers):
    with servers.slotwise("--maxmemory-policy", "allkeys-lru", "--enable-debug-command", "yes") as server, server.client() as client:
        client.must("SELECT", 5)
        client.must("DEBUG", "POPULATE", 40, "old", 500_000)
        support.wait_until(lambda: client.must("OBJECT", "IDLETIME", "old:39") >= 2, 20, "idle keys")
        client.must("SELECT", 0)
        client.must("DEBUG", "POPULATE", 100_000, "newer")
        client.must("CONFIG", "SET", "maxmemory", used(client))
        for number in range(500):
            client.must("SET", f"new:{number}", b"x" * 10_000)
        client.must("SELECT", 5)
        support.wait_until(lambda: client.must("DBSIZE") <= 33, 20, "the eviction of old keys")
        assert int(info(client, "evicted_keys")) < 2000


def test_keys_that_expire_together_are_removed_without_being_accessed(client, scale):
    write(client, [("SET", f"k:{n}", "v", "PX", 1500) for n in range(60000 // scale)])
    write(client, [("SET", f"stays:{n}", "v") for n in range(1000)])
    support.wait_until(lambda: client.must("DBSIZE") == 1000, 20, "the end of expired keys")
    assert alive(client, [f"stays:{n}" for n in range(1000)]) == 1000, "a lasting key has gone"


@pytest.mark.parametrize(("policy", "long"), [("allkeys-lru", "list"), ("allkeys-random", "string")])
def test_maxmemory_clients_closes_clients_that_do_not_read_before_keys_are_evicted(servers, policy, long):
    server = fresh(servers, policy, "--maxmemory-clients", "8mb", room=60 * MIB)
    slow = [server.client() for _ in range(16)]
    with server.client() as client:
        client.must("CLIENT", "NO-EVICT", "ON")
        names = [f"k:{n}" for n in range(20000)]
        write(client, [("SET", name, b"v" * 1000) for name in names])
        client.must("SET", "string", b"v" * MIB)
        client.must("RPUSH", "list", *[b"v" * 200] * 5000)
        ask = support.encode("GET", "string") if long == "string" else support.encode("LRANGE", "list", 0, -1)
        for reader in slow:
            reader.send_raw(ask * 10)
        support.wait_until(lambda: int(info(client, "evicted_clients")) >= 8, 60, "the end of slow readers")
        for turn in range(20):
            write(client, [("SET", f"more:{turn}:{n}", b"v" * 1000) for n in range(50)])
        evicted = int(info(client, "evicted_keys"))
        # What is just being freed may count for a moment: less than half of one of the 160 replies.
        assert evicted < 300, f"{evicted} keys went for replies that nobody reads"


def test_shards_rarely_wake_while_idle_below_maxmemory(servers, shards):
    """Counts voluntary context switches, which other load on the machine does not add to."""
    with servers.slotwise("--maxmemory", "100mb") as server, server.client() as client:
        def sleeps():
            return sum(int(path.read_text().split("nonvoluntary")[0].rsplit(":", 1)[1].split()[0])
                       for path in Path(f"/proc/{server.pid}/task").glob("*/status")
                       if "shard-" in path.read_text().split("\n")[0])

        client.must("SET", "a", "b")
        time.sleep(1.5)
        began, woken = time.monotonic(), sleeps()
        time.sleep(3)
        wakes = (sleeps() - woken) / (time.monotonic() - began) / shards
        assert woken > 0, "no shard thread was found"
        assert wakes < 4, f"each shard wakes {wakes:.1f} times a second"


@pytest.mark.shards(2, 16)
@pytest.mark.parametrize("name", ["a", "b"])
def test_a_growing_list_outlives_idle_keys_on_other_shards(servers, name):
    server, value = fresh(servers, "allkeys-lru", room=50 * MIB), b"v" * 8000
    with server.client() as client:
        write(client, [("SET", f"idle:{n}", value) for n in range(5500)])
        time.sleep(1.05)  # the clock of LRU counts seconds
        for _ in range(15):
            client.pipeline([("RPUSH", name, value)] * 250)
        assert client.must("LLEN", name) == 3750
        support.wait_until(lambda: used(client) <= server.limit, 10, "memory below the limit")


@pytest.mark.shards(4, 16)
@pytest.mark.parametrize("policy", ["allkeys-lru", "allkeys-lfu"])
def test_a_hot_hash_tag_displaces_idle_keys_on_other_shards(servers, policy):
    server, value = fresh(servers, policy, room=40 * MIB), b"v" * 8000
    hot = [f"{{hot}}:{n}" for n in range(2000)]
    with server.client() as client:
        write(client, [("SET", f"idle:{n}", value) for n in range(5000)])
        time.sleep(1.05)  # the clock of LRU counts seconds
        for start in range(0, len(hot), 500):
            client.pipeline([command for name in hot[start:start + 500] for command in (("SET", name, value), ("STRLEN", name))])
        assert alive(client, hot) / len(hot) > 0.97


@pytest.mark.parametrize(("command", "running"), [("BGSAVE", "rdb_bgsave_in_progress"), ("BGREWRITEAOF", "aof_rewrite_in_progress")])
def test_a_snapshot_of_a_full_cache_evicts_few_keys(servers, command, running):
    server = fresh(servers, "allkeys-lru", room=24 * MIB)
    value, written = random.Random(1).randbytes(4000), 0
    with server.client() as client:
        while info(client, "evicted_keys") == "0":
            write(client, [("SET", f"key:{written + number}", value) for number in range(50)])
            written += 50
        keys = client.must("DBSIZE")
        client.must(command)
        support.wait_until(lambda: info(client, running, "persistence") == "0", 30, "the end of the snapshot")
        assert client.must("DBSIZE") > keys * 0.8


def test_a_key_on_an_idle_shard_is_evicted_with_its_invalidation_and_log_entry(servers):
    options = ("--appendonly", "yes", "--maxmemory-policy", "volatile-random", "--enable-debug-command", "yes")
    with servers.slotwise(*options) as server, server.client() as client, server.client() as cache:
        cache.must("HELLO", 3)
        cache.must("CLIENT", "TRACKING", "ON")
        client.must("SETRANGE", "ballast", 4 * MIB, "x")  # no single value may exceed maxmemory
        for key in (b"a", b"b", b"c", b"d"):  # one on each of four shards
            client.must("CONFIG", "SET", "maxmemory", 0)
            client.must("DEL", "large")
            client.must("SET", key, 1, "EX", 10_000)
            cache.must("GET", key)
            client.must("CONFIG", "SET", "maxmemory", used(client) + MIB // 2)
            client.must("SETBIT", "large", 8 * MIB, 1)
            assert cache.read()[0].value() == [b"invalidate", [key]]
        client.must("CONFIG", "SET", "maxmemory", 0)
        client.must("DEBUG", "LOADAOF")
        assert sorted(client.must("KEYS", "*")) == [b"ballast", b"large"]


def test_a_write_on_an_idle_shard_usually_evicts_before_the_next_request(servers):
    with servers.slotwise("--maxmemory-policy", "volatile-random") as server, server.client() as client:
        client.must("SETRANGE", "ballast", MIB, "x")  # no single value may exceed maxmemory
        survivors = 0
        for number in range(40):
            client.must("CONFIG", "SET", "maxmemory", used(client) + 100_000)
            client.must("SET", "volatile", 1, "EX", 10_000)
            time.sleep(0.02)  # a core that is awake evicts concurrently
            client.must("SETBIT", f"large:{number}", 1_600_000, 0)
            survivors += client.must("EXISTS", "volatile")
            client.must("CONFIG", "SET", "maxmemory", 0)
        assert survivors < 10


def test_a_new_limit_is_never_applied_with_the_previous_policy(servers):
    with servers.slotwise() as server, server.client() as client:
        for key in "abcd":  # one on each of four shards
            client.must("SETRANGE", key, MIB, "x")
        low, high = used(client) - 100_000, used(client) + 8 * MIB
        for _ in range(200):
            client.must("CONFIG", "SET", "maxmemory-policy", "allkeys-lru", "maxmemory", high)
            time.sleep(0.001)  # the cores go to sleep
            client.must("CONFIG", "SET", "maxmemory-policy", "noeviction", "maxmemory", low)
            assert client.must("DBSIZE") == 4


@pytest.mark.jemalloc
@pytest.mark.shards(1, 4)
def test_invalidations_of_evicted_keys_evict_no_further_keys(server, client):
    keys = [f"{number:01000}" for number in range(600)]
    client.pipeline([("SET", key, 1) for key in keys])
    trackers = [server.client(resp=3) for _ in range(20)]
    for tracker in trackers:
        tracker.must("CLIENT", "TRACKING", "ON")
        tracker.pipeline([("GET", key) for key in keys])
    support.wait_until(lambda: field(server, "mem_in_flight") < 50_000, 20, "the buffers to be freed")
    limit = field(server, "mem_stored") - 200_000
    client.must("CONFIG", "SET", "maxmemory-policy", "allkeys-lru", "maxmemory-eviction-tenacity", 100, "maxmemory", limit)
    support.wait_until(lambda: field(server, "mem_stored") < limit + 50_000, 20, "the eviction")
    assert 400 < client.call("DBSIZE") < 600
