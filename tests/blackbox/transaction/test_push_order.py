"""Pushes keep their order relative to replies, and a command behind a slow script sees the time after that script."""

import itertools
import time
from contextlib import nullcontext

import pytest
from dataset_kit import must_all
from process_kit import repeating
from support import ErrorReply, encode, readable, wait_until

pytestmark = pytest.mark.shards(4, soak=(1, 2, 16))

KEYS = ["a", "b", "c", "d"]  # on four different shards
SPIN = "local start = os.clock() while os.clock() - start < tonumber(ARGV[1]) do end "
SLOW_READ = SPIN + "return redis.call('EXISTS', KEYS[1])"

# Each changes `key`. Some also change `other`, which is on another shard.
WRITES = {
    "SET": lambda key, other: [("SET", key, "new")],
    "MSET": lambda key, other: [("MSET", other, "new", key, "new")],
    "DEL": lambda key, other: [("DEL", other, key)],
    "RENAME": lambda key, other: [("RENAME", key, other)],
    "EXEC": lambda key, other: [("MULTI",), ("SET", other, "new"), ("SET", key, "new"), ("EXEC",)],
    "confined-script": lambda key, other: [("EVAL", "return redis.call('SET', KEYS[1], 'new')", 1, key)],
    "computed-key": lambda key, other: [("EVAL", "return redis.call('SET', KEYS[1] .. '', 'new')", 1, key)],
    "undeclared-key": lambda key, other: [("EVAL", "redis.call('SET', KEYS[1], 'new') return redis.call('SET', ARGV[1], 'new')", 1, other, key)],
}

# Each publishes one message to the channel `key`.
PUBLISHERS = {
    "PUBLISH": lambda key, other: [("PUBLISH", key, "text")],
    "SPUBLISH": lambda key, other: [("SPUBLISH", key, "text")],
    "EXEC": lambda key, other: [("MULTI",), ("SET", key, 1), ("PUBLISH", key, "text"), ("SET", other, 1), ("EXEC",)],
    "script": lambda key, other: [("EVAL", "redis.call('SET', KEYS[1], 1) return redis.call('PUBLISH', KEYS[1], 'text')", 1, key)],
    "restarted-script": lambda key, other: [("EVAL", "redis.call('PUBLISH', KEYS[1], 'text') return redis.call('SET', ARGV[1], 1)", 1, key, other)],
}


@pytest.fixture(params=["yes", "no"], ids=["borrow", "no-borrow"])
def borrow(request):
    return request.param


@pytest.fixture
def server(servers, borrow):
    return servers.slotwise("--move-clients", "no", "--borrow", borrow).start()  # keeps clients on every core


def unread_key(key):
    """A key on another shard that no test reads or subscribes to."""
    return f"{{{KEYS[KEYS.index(key) - 1]}}}other"


def later_commands(key):
    """Commands that a client may send to learn that its pushes have arrived. None of them tracks a key that a test changes."""
    return [("PING",), ("DBSIZE",), ("GET", f"{{{key}}}absent"), ("GET", unread_key(key) + ":absent")]


def send_all(client, commands):
    client.send_raw(b"".join(encode(*command) for command in commands))


def receive(client, count):
    """Reads `count` replies. Returns them, and each push among them as (number of replies before it, push)."""
    replies, pushes = [], []
    while len(replies) < count:
        node = client.read()[0]
        if node.kind == b">":
            pushes.append((len(replies), node.value()))
        else:
            assert not isinstance(node.value(), ErrorReply), node.value()
            replies.append(node.value())
    return replies, pushes


def assert_push_beside_its_cause(client, earlier, cause, later, push):
    """The push follows the replies to `earlier` and precedes the reply to `later`, all in one pipeline."""
    commands = [*earlier, *cause, later]
    send_all(client, commands)
    _, pushes = receive(client, len(commands))
    assert [content for _, content in pushes] == [push], f"pushes before the last reply to {commands}"
    assert pushes[0][0] >= len(commands) - 2, f"the push precedes the reply to an earlier request of {commands}"


def tracking_client(server):
    client = server.client(resp=3)
    client.must("CLIENT", "TRACKING", "ON")
    return client


def invalidation(key):
    return [b"invalidate", [key.encode()]]


@pytest.mark.parametrize("write", WRITES)
def test_an_own_invalidation_follows_earlier_replies_and_precedes_later_ones(server, write):
    with tracking_client(server) as client:
        for key, is_read_pipelined in itertools.product(KEYS, (False, True)):
            for later in later_commands(key):
                client.must("SET", key, "old")
                earlier = [("GET", key), ("GET", unread_key(key) + ":absent")]
                if not is_read_pipelined:
                    client.must(*earlier.pop(0))
                assert_push_beside_its_cause(client, earlier, WRITES[write](key, unread_key(key)), later, invalidation(key))


def test_a_key_that_leaves_a_full_tracking_table_is_invalidated_after_the_reply_that_read_it(servers):
    commands = [("SET", "{a}1", 2), ("MGET", "{c}0", "{b}0"), ("GET", "{d}0"), ("MGET", "{b}1", "{d}1")]
    read_at = {key.encode(): index for index, command in enumerate(commands[1:], 1) for key in command[1:]}
    with servers.slotwise("--tracking-table-max-keys", "4", shards=16) as server, server.client() as writer:
        for _ in range(10):
            with tracking_client(server) as client:
                send_all(client, commands)
                _, pushes = receive(client, len(commands))
                writer.must("MSET", *(word for key in read_at for word in (key, 1)))
                send_all(client, [("PING",)])
                pushes += [(len(commands), push) for _, push in receive(client, 1)[1]]
            assert {key for position, (_, keys) in pushes for key in keys if position > read_at[key]} == set(read_at)


def test_each_own_write_of_a_pipeline_invalidates_the_read_before_it(server):
    keys = KEYS * 10
    with tracking_client(server) as client:
        send_all(client, [*(command for key in keys for command in (("GET", key), ("INCR", key))), ("PING",)])
        _, pushes = receive(client, 2 * len(keys) + 1)
    assert [((position - 1) // 2, push) for position, push in pushes] == [(index, invalidation(key)) for index, key in enumerate(keys)]


@pytest.mark.parametrize("publisher", PUBLISHERS)
def test_an_own_message_follows_earlier_replies_and_precedes_later_ones(server, publisher):
    prefix = "S" if publisher == "SPUBLISH" else ""
    with server.client(resp=3) as client:
        for key in KEYS:
            client.must(prefix + "SUBSCRIBE", key)
            message = [prefix.lower().encode() + b"message", key.encode(), b"text"]
            for earlier, later in itertools.product(([], [("GET", other) for other in KEYS]), later_commands(key)):
                assert_push_beside_its_cause(client, earlier, PUBLISHERS[publisher](key, unread_key(key)), later, message)


@pytest.mark.parametrize("write", ["SET", "MSET", "EXEC", "undeclared-key"])
def test_an_own_keyspace_event_follows_earlier_replies_and_precedes_later_ones(server, write):
    with server.client(resp=3) as client:
        client.must("CONFIG", "SET", "notify-keyspace-events", "K$")
        for key in KEYS:
            channel = f"__keyspace@0__:{key}".encode()
            client.must("SUBSCRIBE", channel)
            for later in later_commands(key):
                assert_push_beside_its_cause(client, [("GET", key)], WRITES[write](key, unread_key(key)), later, [b"message", channel, b"set"])


def start_slow_script(client, key, before=(), after=()):
    send_all(client, [*before, ("EVAL", SLOW_READ, 1, key, 0.02), *after])
    time.sleep(0.005)  # lets the script start; the tests also hold if it has not


@pytest.mark.parametrize("write", ["SET", "MSET"])
def test_a_client_that_waits_for_a_script_is_sent_an_invalidation_before_the_writer_gets_its_reply(server, shards, write):
    writers = [server.client() for _ in range(min(shards, 4))]
    with tracking_client(server) as tracker:
        for (cached, busy), writer in itertools.product(["ab", "bc", "cd"], writers):
            tracker.must("GET", cached)
            start_slow_script(tracker, f"{{{busy}}}busy")
            must_all(writer, WRITES[write](cached, f"{{{cached}}}other"))
            writer.must("PING")  # one event-loop iteration may send to its clients in any order
            while readable(tracker):
                tracker.buffer += tracker.socket.recv(1 << 16) or pytest.fail("the server closed the connection")
            assert b"invalidate" in tracker.buffer, f"{cached} was written during a script on {busy}"
            tracker.send("PING")
            assert [push for _, push in receive(tracker, 2)[1]] == [invalidation(cached)]


@pytest.mark.parametrize("read", ["before", "after"])
def test_an_invalidation_never_precedes_the_reply_that_it_invalidates(server, shards, read):
    """The reply to a read waits for a slow script of its pipeline. A client would cache the old value forever if the push passed it."""
    writers = [server.client() for _ in range(min(shards, 4))]
    for (cached, busy), writer in itertools.product(["ab", "bc", "cd"], writers):
        writer.must("SET", cached, "old")
        with tracking_client(server) as tracker:
            start_slow_script(tracker, f"{{{busy}}}busy", **{read: [("GET", cached)]})
            writer.must("SET", cached, "new")
            tracker.send("PING")
            replies, pushes = receive(tracker, 3)
        index = 0 if read == "before" else 1
        if replies[index] == b"old":
            assert [(position > index, push) for position, push in pushes] == [(True, invalidation(cached))]
        else:
            assert (replies[index], pushes) == (b"new", [])


def milliseconds(time_reply):
    return int(time_reply[0]) * 1000 + int(time_reply[1]) // 1000


REPORT_TIME = "redis.call('EXISTS', KEYS[1]) return redis.call('TIME')"
BACKTRACK = "string.find(string.rep('a', ARGV[1] * 130000), '.-b') "  # quadratic, and slow without a loop


@pytest.mark.parametrize("borrow", ["yes"])
@pytest.mark.parametrize("case", ["first-run", "later-run", "usually-quick", "without-loop", "TIME-between", "beside-MGET"])
def test_commands_behind_a_slow_script_see_the_time_after_it(server, client, case):
    """Every comparison is with a time that the server has reported earlier in the same pipeline."""
    lease_ms = 100_000
    between = [("TIME",)] if case == "TIME-between" else []
    with server.client() as reader, repeating(lambda *_: reader.must("MGET", *KEYS)) if case == "beside-MGET" else nullcontext():
        for busy in KEYS:
            script = (BACKTRACK if case == "without-loop" else SPIN) + REPORT_TIME + f" -- {busy}"
            earlier_runs = {"first-run": [], "usually-quick": [0] * 50}.get(case, [0.01])
            for seconds in earlier_runs:
                client.must("EVAL", script, 1, busy, seconds)
            deadline = milliseconds(client.must("TIME")) + 15
            must_all(client, [("SET", key, 1, "PXAT", deadline) for key in KEYS])
            locks = [f"{{{key}}}lock:{busy}" for key in KEYS]
            clocks = [("EVAL", script, 1, busy, 0.03), *between]
            replies = must_all(client, [*clocks, *(("GET", key) for key in KEYS), *(("SET", lock, 1, "NX", "PX", lease_ms) for lock in locks)])
            times = [milliseconds(reply) for reply in replies[:len(clocks)]]
            values = replies[len(clocks):-len(locks)]
            assert times == sorted(times)
            now = times[-1] - 1  # the clocks of TIME and of expiry may round differently
            assert now <= deadline or values == [None] * len(KEYS), f"keys were read {now - deadline} ms after they had expired"
            starts = [end - lease_ms for end in client.pipeline([("PEXPIRETIME", lock) for lock in locks])]
            assert min(starts) >= now, f"a TTL counts from {now - min(starts)} ms before the end of the script on {busy}"


@pytest.mark.shards(4)
def test_a_tracking_client_that_cannot_receive_invalidations_still_gets_its_replies(client):
    client.must("CLIENT", "TRACKING", "on")  # RESP2, without REDIRECT
    for number in range(50):
        one, other = f"a{number}", f"b{number}"
        assert client.pipeline([("GET", one), ("SET", one, 1), ("GET", one)]) == [None, b"OK", b"1"]
        client.must("RENAME", one, other)


@pytest.mark.parametrize("aof", ["no", "yes"])
def test_the_reply_to_an_unblocked_command_precedes_its_invalidation(servers, borrow, aof):
    server = servers.slotwise("--move-clients", "no", "--borrow", borrow, "--appendonly", aof, "--appendfsync", "always").start()
    producer, workers = server.client(), [server.client(resp=3) for _ in KEYS]
    for worker, source, target in itertools.product(workers, KEYS, KEYS[:2]):
        active = f"{{{target}}}active"
        must_all(worker, [("CLIENT", "TRACKING", "ON"), ("LLEN", active)])
        worker.send("BLMOVE", source, active, "LEFT", "RIGHT", 0)
        wait_until(lambda: b"blocked_clients:1" in producer.must("INFO", "clients"), 10, "the worker to block")
        producer.must("RPUSH", source, "job")
        received = b""
        while b"job\r\n" not in received or b"active\r\n" not in received:
            received += worker.socket.recv(4096) or pytest.fail("the worker was disconnected")
        assert received.startswith(b"$3\r\njob\r\n>"), (source, active)
