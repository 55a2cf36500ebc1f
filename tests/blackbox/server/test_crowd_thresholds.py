"""More clients, subscriptions and messages than a core handles in one step. No request or message may get lost."""

import contextlib
import re
import socket

import pytest
from cluster_kit import log_of
from process_kit import info_number, read_exactly, read_to_end, sending
from support import encode, ready_sockets, wait_until
from threshold_kit import HOLD_MICROSECONDS, clients_on_core, key_on_shard

DEBUG = ("--enable-debug-command", "yes")
PINNED = (*DEBUG, "--move-clients", "no", "--borrow", "no")


@pytest.fixture
def stack():
    with contextlib.ExitStack() as stack:
        yield stack


def connect_many(stack, server, count):
    """Connects in groups, so that the listener's backlog never overflows."""
    clients = []
    for number in range(count):
        clients.append(stack.enter_context(server.client()))
        if number % 100 == 99:
            clients[-1].must("PING")
    return clients


def next_reply(client):
    return client.read()[0].value()


def moves(client):
    """How often a client has moved to another core."""
    return sum(map(int, re.findall(rb"taken_over=(\d+)", client.must("INFO", "everything"))))


def stall_shard(stack, server, shard):
    """Stops the core of a shard for a second. What a test expects must also hold if the stall begins late or ends early."""
    [staller] = clients_on_core(stack, server, shard, 1)
    staller.send("DEBUG", "STALL-SHARD", shard, 1)


@pytest.mark.shards(1)
def test_the_timeout_closes_more_than_4096_idle_clients_and_no_blocked_one(stack, server, client):
    idle = [one.socket for one in connect_many(stack, server, 4200)]
    client.send_raw(encode("CONFIG", "SET", "timeout", 1) + encode("BLPOP", "list", 0))
    assert next_reply(client) == b"OK"
    assert {read_to_end(one) for one in idle} == {b""}

    def push():
        """The timeout may also close this connection."""
        with contextlib.suppress(ConnectionError), server.client() as pusher:
            return pusher.must("RPUSH", "list", "job")

    wait_until(push, 10, "the push")
    assert next_reply(client) == [b"list", b"job"]


@pytest.mark.shards(1)
def test_the_writes_of_more_than_4096_clients_that_leave_during_a_disk_stall_all_run(stack, servers):
    """The server closes the sockets of 4,096 such clients after ten seconds. The others keep theirs, and get their replies."""
    server = servers.slotwise(*DEBUG, "--appendonly", "yes", "--appendfsync", "always", "--maxclients", "4300").start()
    staller, releaser, *leaving = connect_many(stack, server, 4202)
    staller.must("DEBUG", "AOF-FLUSH-SLEEP", 40_000)
    staller.must("SET", "slow", 1)
    staller.send_raw(encode("DEBUG", "AOF-FLUSH-SLEEP", HOLD_MICROSECONDS) + encode("DEBUG", "LOG", "stall begins"))
    wait_until(lambda: "stall begins" in log_of(server), 10, "the stall")
    for number, one in enumerate(leaving):
        one.send_raw(encode("INCR", number) + encode("DEBUG", "LOG", "has written"))
    wait_until(lambda: log_of(server).count("has written") == len(leaving), 30, "the first writes")
    for number, one in enumerate(leaving):
        one.send("INCR", number)  # it does not run while the first reply waits for the disk
        one.socket.shutdown(socket.SHUT_WR)
    sockets = [one.socket for one in leaving]
    wait_until(lambda: len(ready_sockets(sockets, 0)) >= 4096, 40, "the sockets to be closed")
    releaser.must("DEBUG", "AOF-FLUSH-SLEEP", 0)
    assert sorted(read_to_end(one) for one in sockets) == [b""] * 4096 + [b":1\r\n+OK\r\n:2\r\n"] * 104
    wait_until(lambda: releaser.must("CLIENT", "LIST").count(b"\n") == 2, 30, "the connections to be freed")
    assert releaser.must("MGET", *range(4200)) == [b"2"] * 4200
    assert info_number(releaser, "clients", "connected_clients") == 2


@pytest.mark.shards(2)
def test_more_than_4096_clients_of_a_core_move_and_keep_their_requests(stack, servers):
    server = servers.slotwise(*DEBUG).start()
    boss, *clients = connect_many(stack, server, 8300)
    boss.must("DEBUG", "MOVE-CLIENTS", 1)
    for number, one in enumerate(clients):
        one.send("INCRBY", number, number)
    wait_until(lambda: moves(boss) > 4096, 30, "the clients to move")
    boss.must("DEBUG", "MOVE-CLIENTS", 0)
    for number, one in enumerate(clients):
        one.send("INCR", number)
    for number, one in enumerate(clients):
        assert [next_reply(one), next_reply(one)] == [number, number + 1]


@pytest.mark.shards(2)
def test_subscribers_with_more_channels_than_move_at_once_all_move_and_miss_no_message(stack, servers):
    """About 16,384 registrations move at once, and a channel has one on each shard."""
    server = servers.slotwise(*DEBUG).start()
    publisher, *subscribers = connect_many(stack, server, 13)
    channels = [b"%d" % number for number in range(2200)]
    for subscriber in subscribers:
        subscriber.send("SUBSCRIBE", *channels)
        assert [next_reply(subscriber)[1] for _ in channels] == channels
    publisher.must("DEBUG", "MOVE-CLIENTS", 1)
    messages = []
    places = set()

    def publish_until_all_have_moved():
        channel = channels[len(messages) * 97 % len(channels)]
        text = b"%d" % len(messages)
        assert publisher.must("PUBLISH", channel, text) == len(subscribers)
        messages.append([b"message", channel, text])
        places.update(re.findall(rb"(?m)^id=(\d+) .* io-thread=(\d+)", publisher.must("CLIENT", "LIST", "TYPE", "pubsub")))
        return len(places) == 2 * len(subscribers)

    wait_until(publish_until_all_have_moved, 40, "each subscriber to have been on both cores")
    publisher.must("DEBUG", "MOVE-CLIENTS", 0)
    assert publisher.must("PUBSUB", "NUMSUB", *channels)[1::2] == [len(subscribers)] * len(channels)
    for subscriber in subscribers:
        assert [next_reply(subscriber) for _ in messages] == messages
        assert subscriber.call("PING") == [b"pong", b""]


@pytest.mark.shards(2)
def test_more_than_16384_subscriptions_that_wait_for_a_stalled_core_are_confirmed_in_order(stack, servers):
    server = servers.slotwise(*PINNED).start()
    [subscriber] = clients_on_core(stack, server, 0, 1)
    channels = [b"%05d" % number for number in range(18_000)]
    requests = [b"SUBSCRIBE %s\r\n" % channel for channel in channels]
    expected = [b"*3\r\n$9\r\nsubscribe\r\n$5\r\n%s\r\n:%d\r\n" % (channel, count) for count, channel in enumerate(channels, 1)]
    stall_shard(stack, server, 1)
    with sending(subscriber.socket, b"".join(requests)):
        received = read_exactly(subscriber.socket, sum(map(len, expected)))
    assert received.splitlines() == b"".join(expected).splitlines()
    with server.client() as publisher:
        assert publisher.must("PUBLISH", channels[-1], "last") == 1
    assert next_reply(subscriber) == [b"message", channels[-1], b"last"]


@pytest.mark.shards(2)
def test_more_than_64_megabytes_of_notifications_for_a_stalled_core_all_arrive(stack, servers):
    """The writer's core runs no requests until the other core has caught up."""
    server = servers.slotwise(*PINNED, "--notify-keyspace-events", "E$", "--client-output-buffer-limit", "pubsub 0 0 0").start()
    [subscriber] = clients_on_core(stack, server, 1, 1)
    writer, bystander = clients_on_core(stack, server, 0, 2)
    channel = "__keyevent@0__:incrby"
    subscriber.must("SUBSCRIBE", channel)
    short_key = key_on_shard(0, 2)
    long_key = short_key + "x" * (1 << 20)
    stall_shard(stack, server, 1)
    writer.send_raw(encode("EVAL", "for n = 1, 66 do redis.call('INCR', KEYS[1]) end", 1, long_key) + encode("INCR", short_key))
    assert bystander.must("ECHO", "served") == b"served"
    for key in [long_key] * 66 + [short_key]:
        expected = encode("message", channel, key)
        is_expected = read_exactly(subscriber.socket, len(expected)) == expected
        assert is_expected
    assert [next_reply(writer), next_reply(writer)] == [None, 1]
    assert writer.must("GET", long_key) == b"66"


@pytest.mark.shards(3)
def test_a_subscription_behind_a_megabyte_of_other_input_precedes_a_later_publish(stack, servers):
    server = servers.slotwise(*PINNED).start()
    [publisher] = clients_on_core(stack, server, 0, 1)
    staller, subscriber, *writers = clients_on_core(stack, server, 1, 100)
    key = key_on_shard(1, 3)
    value = b"x" * 40_000
    for number in range(4):  # the core adds receive buffers in the first rounds
        channel = b"channel%d" % number
        with server.suspended():
            staller.send_raw(encode("DEBUG", "LOG", channel) + encode("DEBUG", "STALL-SHARD", 1, 0.2))
            for writer in writers:
                writer.send("SET", key, value)
            subscriber.send("SUBSCRIBE", channel)
        wait_until(lambda: channel.decode() in log_of(server), 10, "the core to have received its input")
        assert publisher.must("PUBLISH", channel, "message") == 1
        assert next_reply(subscriber) == [b"subscribe", channel, number + 1]
        assert next_reply(subscriber) == [b"message", channel, b"message"]
        assert {next_reply(writer) for writer in writers} == {b"OK"}
