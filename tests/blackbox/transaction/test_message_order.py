"""Messages agree with the data in common uses of pub/sub. test_message_history.py checks random histories."""

import random
import re

import pytest
from process_kit import repeating
from support import ErrorReply, encode

pytestmark = pytest.mark.shards(4, soak=(1, 2, 16, "2-epoll"))

SET_AND_PUBLISH = "redis.call('SET', KEYS[1], ARGV[1]) redis.call('PUBLISH', 'changes', ARGV[1])"
PUBLISH_NEXT = "redis.call('PUBLISH', 'numbers', redis.call('INCR', KEYS[1]))"


@pytest.fixture(params=[(), ("--appendonly", "yes", "--appendfsync", "always")], ids=["default", "always"])
def server(servers, request):
    server = servers.slotwise(*request.param).start()
    with server.client() as client:
        client.call("CONFIG", "SET", "move-clients", "no")  # keeps clients on every core; Redis refuses it
    return server


def in_form(form, commands):
    return [("MULTI",), *commands, ("EXEC",)] if form == "EXEC" else commands


def send(client, commands):
    client.send_raw(b"".join(encode(*command) for command in commands))


def receive(client, count=1):
    """The last of the next `count` replies or messages."""
    for _ in range(count):
        value = client.read()[0].value()
        assert not isinstance(value, ErrorReply)
    return value


@pytest.mark.parametrize("form", ["EXEC", "pipeline", "script"])
def test_a_mirror_ends_on_the_stored_value(server, form, seed, size):
    rng, mirror, writers = random.Random(seed), server.client(), [server.client() for _ in range(8)]
    mirror.must("SUBSCRIBE", "changes")
    for race in range(size(600, 5000)):
        key, racers = f"doc:{race % 50}", rng.sample(writers, rng.choice([2, 2, 3]))
        for value, writer in enumerate(racers):
            if form == "script":
                commands = [("EVAL", SET_AND_PUBLISH, 1, key, value)]
            else:
                commands = in_form(form, [("SET", key, value), ("PUBLISH", "changes", value)])
            send(writer, commands)
        for writer in racers:
            receive(writer, len(commands))
        assert receive(mirror, len(racers))[2] == racers[0].must("GET", key), f"race {race}"


@pytest.mark.parametrize("form", ["EXEC", "pipeline"])
def test_a_job_is_announced_before_any_reaction_to_it(server, form, seed, size):
    """Once a worker has the job, "queued" precedes its "done" and a subscriber's next reply, and no new subscriber receives it."""
    rng, subscriber, clients = random.Random(seed), server.client(), [server.client() for _ in range(8)]
    queued, done = ([b"message", b"status", text] for text in (b"queued", b"done"))
    other_writes = [("HSET", f"part:{part}", "field", 1) for part in range(100)]
    for job in range(size(160, 2000)):
        queue, (producer, worker) = f"queue:{job % 49}", rng.sample(clients, 2)
        worker.send("BRPOP", queue, 0)
        assert subscriber.must("SUBSCRIBE", "status")[0] == b"subscribe"
        commands = in_form(form, [("PUBLISH", "status", "queued"), ("LPUSH", queue, job), *other_writes])
        send(producer, commands)
        receive(worker)
        reaction = rng.choice(["PUBLISH", "SUBSCRIBE", "UNSUBSCRIBE", "PING"])
        if reaction == "PUBLISH":
            worker.must("PUBLISH", "status", "done")
            assert [receive(subscriber), receive(subscriber)] == [queued, done]
        elif reaction == "SUBSCRIBE":
            assert worker.must("SUBSCRIBE", "status")[0] == b"subscribe"
            assert receive(subscriber) == queued
            assert worker.must("UNSUBSCRIBE")[0] == b"unsubscribe"
        else:
            assert subscriber.must(reaction) == queued
            receive(subscriber)
        receive(producer, len(commands))


@pytest.mark.parametrize("form", ["EXEC", "script"])
def test_a_subscriber_joins_and_leaves_a_numbered_stream_without_gaps(server, form, seed, size):
    """A counter holds the last number. Reading it before and after each subscription change bounds the first and the last message."""
    rng, clients = random.Random(seed), [server.client() for _ in range(6)]
    publishers = [server.client() for _ in range(3 if form == "script" else 1)]

    def publish(thread, turn):
        commands = []
        for number in range(4 * turn - 3, 4 * turn + 1):
            if form == "script":
                commands.append(("EVAL", PUBLISH_NEXT, 1, "last"))
            else:
                commands += in_form(form, [("SET", "last", number), ("PUBLISH", "numbers", number), ("SET", f"item:{number % 50}", 1)])
        send(publishers[thread], commands)
        receive(publishers[thread], len(commands))

    with repeating(publish, len(publishers)):
        for _ in range(size(200, 3000)):
            subscriber, reader = rng.sample(clients, 2)
            last = lambda: int(reader.must("GET", "last") or 0)
            before = last()
            assert subscriber.must("SUBSCRIBE", "numbers")[0] == b"subscribe"
            joined = last()
            numbers = [int(receive(subscriber)[2]) for _ in range(rng.randint(1, 6))]
            leaving = last()
            subscriber.send("UNSUBSCRIBE")
            while (message := receive(subscriber))[0] == b"message":
                numbers.append(int(message[2]))
            assert numbers == list(range(numbers[0], numbers[-1] + 1))
            assert before < numbers[0] <= joined + 1
            assert leaving <= numbers[-1] <= last()
            assert subscriber.must("PING") == b"PONG"


@pytest.mark.shards(4, soak=(2, 16, "2-epoll"))
def test_subscribers_and_tracking_clients_move_between_cores_and_miss_nothing(servers):
    server = servers.slotwise("--enable-debug-command", "yes").start()
    writer, subscriber, cache = server.client(), server.client(), server.client(resp=3)
    cores = {client.must("CLIENT", "ID"): [] for client in (subscriber, cache)}
    subscriber.must("SUBSCRIBE", "changes")
    cache.must("CLIENT", "TRACKING", "ON")
    writer.must("DEBUG", "MOVE-CLIENTS", "1")
    for turn in range(50000):
        key = f"doc:{turn % 50}".encode()
        cache.must("GET", key)
        send(writer, [("SET", key, turn), *(("PUBLISH", "changes", 5 * turn + part) for part in range(5))])
        assert receive(writer, 6) == 1
        assert [int(receive(subscriber)[2]) for _ in range(5)] == list(range(5 * turn, 5 * turn + 5))
        assert list(receive(cache)) == [b"invalidate", [key]]
        if turn % 10 == 0:
            for client, seen in cores.items():
                core = re.search(rb"io-thread=(\d+)", writer.must("CLIENT", "LIST", "ID", client))[1]
                seen += [core] * (seen[-1:] != [core])
            if min(map(len, cores.values())) > 5:
                break
    else:
        pytest.fail(f"the clients stayed on these cores: {cores}")
    writer.must("DEBUG", "MOVE-CLIENTS", "0")
    assert subscriber.must("UNSUBSCRIBE") == [b"unsubscribe", b"changes", 0]
    assert writer.must("PUBLISH", "changes", "last") == 0


@pytest.mark.shards(1, 2)
def test_a_subscriber_that_moves_gets_the_events_of_background_expiry(servers):
    server = servers.slotwise("--enable-debug-command", "yes", "--notify-keyspace-events", "Ex", "--hz", "500").start()
    writer, subscriber = server.client(), server.client()
    subscriber.must("SUBSCRIBE", "__keyevent@0__:expired")
    writer.must("DEBUG", "MOVE-CLIENTS", "1")
    for turn in range(20):
        keys = [f"session:{turn}:{number}".encode() for number in range(1000)]
        writer.pipeline([("SET", key, 1, "PX", 1 + number // 20) for number, key in enumerate(keys)])
        assert {receive(subscriber)[2] for _ in keys} == set(keys)


def test_a_resp3_subscriber_reads_the_value_of_its_last_message(server, size):
    writers, reader, keys = [server.client() for _ in range(2)], server.client(resp=3), [f"doc:{number}" for number in range(8)]
    reader.must("SUBSCRIBE", *keys)
    receive(reader, len(keys) - 1)

    def write(thread, turn):
        key, value = keys[turn % len(keys)], f"{thread}:{turn}"
        writers[thread].pipeline(in_form("EXEC", [("SET", key, value), ("PUBLISH", key, value)]))

    mirror = {}
    with repeating(write, len(writers)):
        for turn in range(size(600, 10000)):
            wanted = keys[turn % len(keys) :][: 1 if turn % 3 else 8]
            reader.send("MGET", *wanted)
            while (reply := receive(reader))[0] == b"message":
                mirror[reply[1].decode()] = reply[2]
            assert reply == [mirror.get(key) for key in wanted]
