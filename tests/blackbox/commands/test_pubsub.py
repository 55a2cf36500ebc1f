"""Do messages reach all their subscribers, once, in order and counted, whatever cores publishers and subscribers are on?

Keyspace events are compared with those of Redis 7.
"""

import random
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest
import support
from process_kit import repeating
from support import ErrorReply, encode, readable, wait_until

pytestmark = pytest.mark.shards(4, soak=(1,))


def read(client):
    """The next message or reply."""
    return client.read()[0].value()


def subscribe(client, *words):
    """Sends a (P|S)SUBSCRIBE or its opposite and takes the confirmations."""
    client.send(*words)
    return [read(client) for _ in words[1:]]


# --- messages ---------------------------------------------------------------------------------------------------------

def test_a_message_reaches_every_subscriber_once_and_all_are_counted(server):
    subscribers = [server.client(resp=2 + n % 2) for n in range(40)]
    for n, client in enumerate(subscribers):
        assert subscribe(client, "SUBSCRIBE", "c", f"c{n}") == [[b"subscribe", b"c", 1], [b"subscribe", b"c%d" % n, 2]]
        if n % 4 == 0:
            assert subscribe(client, "PSUBSCRIBE", "c*") == [[b"psubscribe", b"c*", 3]]
    with server.client() as publisher:
        assert publisher.call("PUBLISH", "c", "hello") == 50
        assert publisher.call("PUBLISH", "c7", "you") == 11
        assert publisher.call("PUBLISH", "nobody", "m") == 0
        assert publisher.call("PUBSUB", "NUMSUB", "c", "c3", "x") == [b"c", 40, b"c3", 1, b"x", 0]
        assert publisher.call("PUBSUB", "NUMPAT") == 1
        assert len(publisher.call("PUBSUB", "CHANNELS")) == 41
        for n, client in enumerate(subscribers):
            got = [read(client) for _ in range(2 + (n % 4 == 0) + (n == 7) - 1)]
            assert got[0] == [b"message", b"c", b"hello"]
            if n % 4 == 0:
                assert got[1] == [b"pmessage", b"c*", b"c", b"hello"]
            if n == 7:
                assert got[1] == [b"message", b"c7", b"you"]
        for client in subscribers:
            client.close()
        wait_until(lambda: publisher.call("PUBSUB", "CHANNELS") == [], 5, "the subscriptions to end")
        assert publisher.call("PUBLISH", "c", "hello") == 0


def test_shard_channels_are_a_world_of_their_own(server):
    with server.client() as one, server.client(resp=3) as two, server.client() as publisher:
        assert subscribe(one, "SSUBSCRIBE", "s") == [[b"ssubscribe", b"s", 1]]
        assert subscribe(one, "SUBSCRIBE", "s") == [[b"subscribe", b"s", 1]]
        assert subscribe(two, "SSUBSCRIBE", "s", "t") == [[b"ssubscribe", b"s", 1], [b"ssubscribe", b"t", 2]]
        assert publisher.call("SPUBLISH", "s", "m") == 2
        assert publisher.call("PUBLISH", "s", "n") == 1
        assert [read(one), read(one)] == [[b"smessage", b"s", b"m"], [b"message", b"s", b"n"]]
        assert read(two) == [b"smessage", b"s", b"m"]
        assert publisher.call("PUBSUB", "SHARDNUMSUB", "s", "t") == [b"s", 2, b"t", 1]
        assert sorted(publisher.call("PUBSUB", "SHARDCHANNELS")) == [b"s", b"t"]
        assert publisher.call("PUBSUB", "SHARDCHANNELS", "t*") == [b"t"]
        two.send("SUNSUBSCRIBE")
        assert sorted([read(two)[1], read(two)[1]]) == [b"s", b"t"]
        assert publisher.call("SPUBLISH", "t", "m") == 0


def test_every_subscriber_sees_the_same_order_and_each_publishers_own(server, size):
    publishers, each = 6, size(400, 5000)
    subscribers = [server.client(resp=2 + n % 2) for n in range(9)]
    for n, client in enumerate(subscribers):
        subscribe(client, *(("PSUBSCRIBE", "ord*") if n % 3 == 2 else ("SUBSCRIBE", "order1", "order2")))

    def publish(number):
        commands = [("PUBLISH", f"order{1 + n % 2}", f"{number}:{n}") for n in range(each)]
        with server.client() as client:
            return sum(client.pipeline(commands) if number % 2 else (client.call(*command) for command in commands))

    with ThreadPoolExecutor(publishers) as pool:
        counts = pool.map(publish, range(publishers))
        seen = [[read(client)[-2:] for _ in range(publishers * each)] for client in subscribers]
    assert sum(counts) == publishers * each * len(subscribers), "receivers"
    for other in seen[1:]:
        assert other == seen[0], "two subscribers saw different orders"
    last = {}
    for _, payload in seen[0]:
        number, n = payload.split(b":")
        assert int(n) == last.get(number, -1) + 1, "the next message of a publisher"
        last[number] = int(n)
    for client in subscribers:
        client.close()


def test_receivers_are_counted_exactly_while_subscribers_come_and_go(server, seed, size):
    stop = threading.Event()

    def churn(number):
        generator, count, cycles = random.Random(f"{seed} {number}"), 0, 0
        with server.client(resp=2 + number % 2) as client:
            while not stop.is_set() and (cycles < size(200, 5000) or count < 20):
                cycles += 1
                kind = generator.choice(["", "P"])
                client.send(kind + "SUBSCRIBE", "churn")
                ended = False
                while True:
                    what = read(client)
                    if what[0].endswith(b"message"):
                        count += 1
                    elif what[0].endswith(b"unsubscribe"):
                        break
                    if not ended and (what[0].endswith(b"message") or generator.random() < 0.5):
                        client.send(kind + "UNSUBSCRIBE", "churn")
                        ended = True
                    elif not ended:
                        client.send("PING") if client.resp == 3 else None
                        client.send(kind + "UNSUBSCRIBE", "churn")
                        ended = True
                        if client.resp == 3:
                            while (answer := client.read()[0]).kind != b"+":
                                count += answer.value()[0].endswith(b"message")
        return count

    def publish():
        try:
            with server.client() as client:
                total = 0
                while not stop.is_set():
                    total += client.call("PUBLISH", "churn", "m")
            return total
        finally:
            stop.set()

    with ThreadPoolExecutor(9) as pool:
        try:
            publishers = [pool.submit(publish) for _ in range(3)]
            received = list(pool.map(churn, range(6)))
        finally:
            stop.set()
        published = [job.result() for job in publishers]
    assert sum(published) > 100, f"only {sum(published)} messages were received"
    assert sum(received) == sum(published), "messages read against receivers counted"


def test_a_subscription_hears_what_is_published_after_it_though_nobody_awaits_its_confirmation(server, shards):
    publishers = [server.client() for _ in range(max(shards, 2))]
    for turn in range(200):
        with server.client() as subscriber:
            assert subscriber.call("PING") == b"PONG"  # a connection that is not accepted has said nothing
            # One by one, as applications do that join channels.
            for number in range(turn % 7):
                subscriber.send("SUBSCRIBE", f"before:{number}")
            subscriber.send(*[("SUBSCRIBE", "last"), ("PSUBSCRIBE", "la*")][turn % 2])
            publisher = publishers[turn % len(publishers)]
            if turn % 3 == 0:
                assert publisher.call("PUBLISH", "last", "m") == 1, f"turn {turn}"
            elif turn % 3 == 1:
                publisher.send_raw(b'PUBLISH "last" "m"\r\n')  # which is rewritten before it runs
                assert read(publisher) == 1, f"turn {turn}"
            else:
                assert publisher.pipeline([("MULTI",), ("PUBLISH", "last", "m"), ("EXEC",)])[2] == [1], f"turn {turn}"
            seen = [read(subscriber) for _ in range(turn % 7 + 2)]
            assert (seen[-1][0].endswith(b"message"), seen[-1][-1]) == (True, b"m")
            assert [entry[2] for entry in seen[:-1]] == list(range(1, turn % 7 + 2)), "confirmations in order"


@pytest.mark.shards(1, 4)
def test_an_unconfirmed_subscription_comes_first_even_if_the_kernel_reports_the_publisher_first(server, shards):
    publisher = server.client()
    script = "return redis.call('PUBLISH', ARGV[1], 'm')"
    for channel in range(4 * shards):
        request = encode("EVAL", script, 0, channel) if channel < 2 * shards else encode("PUBLISH", channel, "m")
        subscriber = server.client()
        subscriber.must("PING")
        publisher.must("PING")
        with server.suspended():
            publisher.send_raw(request[:1])
            subscriber.send("SUBSCRIBE", channel)
            publisher.send_raw(request[1:])
        assert read(publisher) == 1


@pytest.mark.shards(1, 2, 16)
@pytest.mark.parametrize("backend", ["auto", "epoll"])
def test_an_unconfirmed_subscription_comes_first_while_all_cores_are_busy(servers, shards, backend):
    with servers.slotwise("--io-backend", backend) as server, ExitStack() as stack:
        publishers, loads = ([stack.enter_context(server.client()) for _ in range(count)] for count in (shards, 40))
        pipeline = b"".join(encode("SET", f"key:{n}", "v") + encode("PUBLISH", "other", "m") for n in range(100))

        def load(*_):
            for client in loads:
                client.send_raw(pipeline)
            for client in loads:
                assert [read(client) for _ in range(200)] == [b"OK", 0] * 100

        with repeating(load) as rounds:
            for turn in range(120):
                with server.client() as subscriber:
                    subscriber.must("PING")  # ordering holds only for connections that the server has accepted
                    request = encode("SUBSCRIBE", turn)
                    subscriber.send_raw(request[:turn % len(request)])
                    subscriber.send_raw(request[turn % len(request):])
                    commands = [("PUBLISH", turn, "m"), ("PING",)][:1 + turn % 2]
                    assert publishers[turn // 2 % shards].pipeline(commands)[0] == 1, f"turn {turn}"
                    assert [read(subscriber)[0] for _ in range(2)] == [b"subscribe", b"message"]
            wait_until(lambda: rounds() > 0, 30, "the load")


@pytest.mark.shards(2, 16)
@pytest.mark.parametrize("words", [("SUBSCRIBE", "PUBLISH"), ("SSUBSCRIBE", "SPUBLISH")], ids=["channel", "shard channel"])
@pytest.mark.parametrize("form", ["pipeline", "exec", "sequential"])
def test_a_pipeline_over_many_shards_counts_and_reaches_unconfirmed_subscribers(server, shards, words, form):
    """The count grows from one digit to two, between long replies and the replies to other clients of the same core."""
    publishers, value = [server.client() for _ in range(2 * shards)], b"v" * 100_000
    keys = [f"key:{n}" for n in range(4)]
    publishers[0].must("MSET", *(word for key in keys for word in (key, value)))
    for channel in range(10):
        with ExitStack() as stack:
            subscribers = [stack.enter_context(server.client()) for _ in range(12)]
            for subscriber in subscribers:
                subscriber.must("PING")  # ordering holds only for connections that the server has accepted
            subscribe(subscribers[0], words[0], channel)
            with server.suspended():
                for subscriber in subscribers[1:]:
                    subscriber.send(words[0], channel)
                for number, publisher in enumerate(publishers):
                    commands = [it for key in keys for it in [(words[1], channel, f"{number} {key}"), ("GET", key)]]
                    commands = {
                        "pipeline": commands,
                        "exec": [("MULTI",), *commands, ("EXEC",)],
                        "sequential": [("COPY", "absent", "other"), *commands],
                    }[form]
                    publisher.send_raw(b"".join(encode(*it) for it in commands))
            for publisher in publishers:
                replies = [read(publisher) for _ in commands]
                assert (replies[-1] if form == "exec" else replies[-2 * len(keys):]) == [len(subscribers), value] * len(keys)
            for subscriber in subscribers[1:]:
                assert read(subscriber)[2] == 1
            for subscriber in subscribers:
                messages = [read(subscriber)[2].decode().split() for _ in range(len(publishers) * len(keys))]
                assert sorted(messages, key=lambda it: int(it[0])) == [[str(n), key] for n in range(len(publishers)) for key in keys]
                assert subscriber.call("PING") == [b"pong", b""], "no message arrives twice"


def test_a_script_publishes_to_an_unconfirmed_subscription_and_counts_it(server, shards):
    publishers = [server.client() for _ in range(max(shards, 2))]
    script = "return {redis.call('PUBLISH', ARGV[1], 'first'), redis.call('PUBLISH', ARGV[1], 'second')}"
    for turn in range(200):
        with server.client() as subscriber:
            subscriber.must("PING")  # ordering holds only for connections that the server has accepted
            subscriber.send("SUBSCRIBE", f"channel:{turn}")
            text = f"{script} -- {turn // 2}"  # every other one is not cached yet
            assert publishers[turn // 3 % len(publishers)].call("EVAL", text, 0, f"channel:{turn}") == [1, 1], f"turn {turn}"
            assert [read(subscriber)[2] for _ in range(3)] == [1, b"first", b"second"]


@pytest.mark.min_shards(2)
def test_subscriptions_of_clients_that_move_hear_what_is_published_after_them_too(servers, shards):
    with servers.slotwise("--enable-debug-command", "yes") as server, ExitStack() as stack:
        publishers = [stack.enter_context(server.client()) for _ in range(shards)]
        subscribers = [stack.enter_context(server.client()) for _ in range(8)]
        for subscriber in subscribers:
            subscriber.must("PING")  # ordering holds only for connections that the server has accepted
        publishers[0].must("DEBUG", "MOVE-CLIENTS", "1")
        for turn in range(250):
            for subscriber in subscribers:
                subscriber.send("SUBSCRIBE", "all")
            publisher = publishers[turn % len(publishers)]
            assert publisher.call("PUBLISH", "all", "m") == len(subscribers), f"turn {turn}"
            for subscriber in subscribers:
                assert [read(subscriber), read(subscriber)] == [[b"subscribe", b"all", 1], [b"message", b"all", b"m"]]
                subscriber.send("UNSUBSCRIBE")  # clients with subscriptions don't move
            for subscriber in subscribers:
                assert read(subscriber) == [b"unsubscribe", b"all", 0]


def test_subscriptions_in_a_row_are_confirmed_in_order_and_what_follows_comes_after(server):
    with server.client(resp=3) as client:
        for _ in range(20):
            client.send_raw(b"".join(encode("SUBSCRIBE", f"c{number}") for number in range(50)) + encode("PUBLISH", "c7", "m")
                            + encode("UNSUBSCRIBE") + encode("ECHO", "over"))
            seen = [read(client) for _ in range(50)]
            assert [entry[1:] for entry in seen] == [[b"c%d" % number, number + 1] for number in range(50)]
            assert [read(client), read(client)] == [1, [b"message", b"c7", b"m"]]
            assert {read(client)[0] for _ in range(50)} == {b"unsubscribe"}
            assert read(client) == b"over"


def test_thousands_of_subscribers_get_a_message_and_leave(server, size):
    support.raise_file_limit()
    count = size(2_000, 9_990)  # maxclients is 10,000
    subscribers = [server.client() for _ in range(count)]
    for client in subscribers:
        client.send("SUBSCRIBE", "crowd")
    for client in subscribers:
        assert read(client) == [b"subscribe", b"crowd", 1]
    with server.client() as publisher:
        for n in range(3):
            assert publisher.call("PUBLISH", "crowd", f"m{n}") == count
        for client in subscribers:
            assert [read(client)[2] for _ in range(3)] == [b"m0", b"m1", b"m2"]
        for client in subscribers:
            client.close()
        wait_until(lambda: publisher.call("PUBSUB", "NUMSUB", "crowd") == [b"crowd", 0], 10, "them to leave")


def test_a_client_subscribes_to_thousands_of_channels_at_once(server):
    names = [f"many:{n}" for n in range(5000)]
    with server.client() as client, server.client() as publisher:
        client.send("SUBSCRIBE", *names)
        assert [read(client)[2] for _ in names] == list(range(1, 5001))
        for n in range(0, 5000, 500):
            assert publisher.call("PUBLISH", names[n], n) == 1
            assert read(client) == [b"message", names[n].encode(), b"%d" % n]
        client.send("UNSUBSCRIBE")
        assert [read(client)[2] for _ in names] == list(range(4999, -1, -1))
        assert client.call("PING") == b"PONG"


# --- the subscribed client --------------------------------------------------------------------------------------------

def test_a_resp2_client_with_subscriptions_may_send_few_commands(server):
    with server.client() as client:
        subscribe(client, "SUBSCRIBE", "c")
        for words in (["GET", "k"], ["PUBLISH", "c", "m"], ["MULTI"], ["CLIENT", "LIST"], ["HELLO", "3"], ["PUBSUB", "NUMPAT"]):
            name = "client|list" if words[0] == "CLIENT" else "pubsub|numpat" if words[0] == "PUBSUB" else words[0].lower()
            assert client.call(*words) == ErrorReply(
                b"ERR Can't execute '%s': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in "
                b"this context" % name.encode())
        assert client.call("PING") == [b"pong", b""]
        assert client.call("PING", "x") == [b"pong", b"x"]
        assert client.call("UNSUBSCRIBE", "none") == [b"unsubscribe", b"none", 1]
        assert client.call("PUNSUBSCRIBE") == [b"punsubscribe", None, 1]
        assert client.call("UNSUBSCRIBE") == [b"unsubscribe", b"c", 0]
        assert client.call("GET", "k") is None
        subscribe(client, "PSUBSCRIBE", "c*")
        assert client.call("RESET") == b"RESET"
        assert client.call("PUBLISH", "c", "m") == 0
    with server.client() as client:
        subscribe(client, "SUBSCRIBE", "c")
        assert client.call("QUIT") == b"OK"


def test_a_resp3_client_with_subscriptions_does_everything_and_hears_itself_after_the_reply(server):
    with server.client(resp=3) as client:
        assert subscribe(client, "SUBSCRIBE", "c") == [[b"subscribe", b"c", 1]]
        assert client.call("SET", "k", "v") == b"OK"
        client.send("PUBLISH", "c", "m")
        assert [read(client), read(client)] == [1, [b"message", b"c", b"m"]]
        client.send_raw(encode("PUBLISH", "c", "a") + encode("GET", "k") + encode("PUBLISH", "c", "b"))
        got = [client.read()[0] for _ in range(5)]
        assert [one.value() for one in got if one.kind != b">"] == [1, b"v", 1]
        assert [one.value()[2] for one in got if one.kind == b">"] == [b"a", b"b"]
        client.send_raw(encode("MULTI") + encode("PUBLISH", "c", "x") + encode("SUBSCRIBE", "d")
                        + encode("PUBLISH", "d", "y") + encode("UNSUBSCRIBE", "c") + encode("EXEC"))
        assert [read(client) for _ in range(5)] == [b"OK"] + [b"QUEUED"] * 4
        assert read(client) == [1, [b"subscribe", b"d", 2], 1, [b"unsubscribe", b"c", 1]]
        assert [read(client), read(client)] == [[b"message", b"c", b"x"], [b"message", b"d", b"y"]]
        assert client.call("PING") == b"PONG"


def test_client_reply_off_does_not_hold_messages_back(server):
    with server.client(resp=3) as client, server.client() as publisher:
        client.send_raw(encode("CLIENT", "REPLY", "OFF") + encode("SUBSCRIBE", "c") + encode("GET", "k"))
        assert read(client) == [b"subscribe", b"c", 1]
        assert publisher.call("PUBLISH", "c", "m") == 1
        assert read(client) == [b"message", b"c", b"m"]
        client.send("CLIENT", "REPLY", "ON")
        assert read(client) == b"OK"


def test_lists_filters_and_counts_know_subscribers(server):
    with server.client() as client, server.client(resp=3) as other, server.client() as admin:
        number = client.call("CLIENT", "ID")
        subscribe(client, "SUBSCRIBE", "a", "b")
        subscribe(client, "PSUBSCRIBE", "p*")
        subscribe(other, "SSUBSCRIBE", "s")
        lines = admin.call("CLIENT", "LIST", "TYPE", "PUBSUB").decode().splitlines()
        assert len(lines) == 2
        line = next(line for line in lines if f"id={number} " in line)
        assert " sub=2 psub=1 ssub=0 " in line and " flags=P " in line, line
        assert any(" sub=0 psub=0 ssub=1 " in line for line in lines), lines
        wait_until(lambda: len(admin.call("CLIENT", "LIST", "TYPE", "NORMAL").splitlines()) == 1, 5, "one normal client to be left")
        info = dict(line.split(":") for line in admin.call("INFO").decode().splitlines() if ":" in line)
        assert [info[name] for name in ("pubsub_channels", "pubsub_patterns", "pubsubshard_channels", "pubsub_clients")] == ["2", "1", "1", "2"]
        assert admin.call("CLIENT", "KILL", "TYPE", "PUBSUB") == 2
        wait_until(lambda: admin.call("PUBLISH", "a", "m") == 0, 5, "the subscription to end")


def test_a_subscriber_that_does_not_read_is_closed_at_its_limit(servers):
    with servers.slotwise("--client-output-buffer-limit", "pubsub 4mb 0 0") as server, server.client() as publisher:
        slow, quick = server.client(), server.client()
        subscribe(slow, "SUBSCRIBE", "flood")
        subscribe(quick, "SUBSCRIBE", "flood")
        for _ in range(400):
            receivers = publisher.call("PUBLISH", "flood", b"x" * 100_000)
            assert read(quick) == [b"message", b"flood", b"x" * 100_000]
            if receivers == 1:
                break
        assert receivers == 1, "the slow subscriber was not closed"
        assert publisher.call("PUBLISH", "flood", "end") == 1
        assert read(quick) == [b"message", b"flood", b"end"]


def test_a_soft_limit_closes_a_subscriber_after_its_time(servers):
    with servers.slotwise("--client-output-buffer-limit", "pubsub 0 1mb 3600") as server, server.client() as publisher:
        with server.client() as slow:
            subscribe(slow, "SUBSCRIBE", "flood")
            for _ in range(80):
                publisher.call("PUBLISH", "flood", b"x" * 100_000)
            assert publisher.call("PUBLISH", "flood", "m") == 1
            publisher.must("CONFIG", "SET", "client-output-buffer-limit", "pubsub 0 1mb 1")
            wait_until(lambda: publisher.call("PUBLISH", "flood", "m") == 0, 5, "the subscriber to be closed")


# --- events of the keyspace -------------------------------------------------------------------------------------------

EVENTS = """
SET a 1 | SET a 2 | SET a 3 EX 100 | SET a 4 KEEPTTL | SET a 5 XX | SET a 6 NX | SET a 7 GET | GETSET a 8 | GETEX a PERSIST
GETEX a EX 100 | GETEX a | GETDEL a | GETDEL a | SETEX a 100 v | PSETEX a 100000 v | SETNX a v | SETNX b v | APPEND b x
SETRANGE b 3 yy | SETRANGE nob 0 "" | INCR n | DECR n | INCRBY n 5 | DECRBY n 2 | INCRBYFLOAT n 1.5 | MSET a 1 b 2 c 3
MSETNX a 1 d 2 | MSETNX d 1 e 2 | GET nokey | MGET a nokey b | EXISTS nokey | STRLEN nokey | TTL nokey | TYPE nokey
TOUCH nokey | OBJECT ENCODING nokey | GETRANGE nokey 0 1 | LLEN nokey | SCARD nokey | HGET nokey f | ZCARD nokey
EXPIRE a 100 | EXPIRE a 100 NX | PEXPIRE a 100000 | EXPIREAT a 9999999999 | PERSIST a | PERSIST a | EXPIRE b -1
EXPIRE nokey 100 | DEL a b nokey c | UNLINK d e | SET a 1 | RENAME a b | RENAMENX b c | RENAME c c | SET b 1 | RENAME c b
COPY b c | COPY b c REPLACE | COPY b d DB 1 | MOVE b 1 | MOVE nokey 1 | DEL b c n
LPUSH l a b c | RPUSH l d | LPUSHX l e | RPUSHX nol e | LPOP l | RPOP l 2 | LSET l 0 z | LINSERT l BEFORE z y
LINSERT l BEFORE nope y | LREM l 1 y | LREM l 1 y | LTRIM l 0 0 | LTRIM l 5 9 | RPUSH l a b c | LMOVE l m LEFT RIGHT
RPOPLPUSH l m | LMOVE l l LEFT RIGHT | LMPOP 2 no l LEFT COUNT 5 | LPOP m 5 | RPOPLPUSH l m | LPOP l
SADD s a b c | SADD s a | SREM s a | SREM s nope | SMOVE s t b | SMOVE s t b | SPOP t | SADD s d e f g | SPOP s 2 | SPOP s 100
SADD s a b c | SADD t b c d | SINTERSTORE u s t | SUNIONSTORE u s t | SDIFFSTORE u s s | SDIFFSTORE u s s | SMOVE s s a
SINTERSTORE s no1 no2 | DEL t
HSET h f 1 g 2 | HSET h f 1 | HSETNX h f 2 | HSETNX h i 2 | HMSET h j 1 | HINCRBY h f 1 | HINCRBYFLOAT h f 1.5 | HDEL h f g
HDEL h nope | HDEL h i j | HGETALL h
ZADD z 1 a 2 b | ZADD z 1 a | ZADD z XX CH 5 a | ZADD z NX 7 a | ZADD z INCR 1 a | ZINCRBY z 1 a | ZINCRBY z 1 new
ZREM z a | ZREM z nope | ZPOPMIN z | ZPOPMAX z | ZADD z 1 a 2 b 3 c 4 d 5 e | ZREMRANGEBYRANK z 0 0 | ZREMRANGEBYSCORE z 2 2
ZREMRANGEBYLEX z [c [c | ZRANGESTORE y z 0 -1 | ZUNIONSTORE x 2 z y | ZINTERSTORE x 2 z nokey | ZDIFFSTORE x 1 z
ZINTERSTORE x 2 no1 no2 | ZMPOP 1 z MIN COUNT 10 | ZRANGESTORE y nokey 0 -1 | ZADD z 1 a | ZREM z a | DEL y x z
SET k v PX 20 | SLEEP | GET k | SET k v PX 20 | SLEEP | SET k w | SET k v PX 20 | SLEEP | DEL k | LPUSH k a | PEXPIRE k 20 | SLEEP
LPUSH k b | PEXPIRE k 20 | SLEEP | EXISTS k | SET k v EXAT 1 | SET k v | GETEX k EXAT 1 | SELECT 3 | SET k v | SELECT 0
MULTI | SET k 1 | INCR k | PUBLISH __keyspace@0__:m x | DEL k | EXEC | MSET a 1 b 2 c 3 d 4 e 5 f 6 | DEL f e d c b a | FLUSHALL
SET a 1 | SET b 2 | MSET b 1 a 2 x 3 y 4 | RENAME a b | RENAME x y | SWAPDB 0 1 | SWAPDB 0 1 | FLUSHDB
"""


def events_of(server, classes, commands):
    """What a subscriber to all events hears of the commands."""
    with server.client() as client, server.client() as listener:
        client.must("CONFIG", "SET", "notify-keyspace-events", classes)
        client.must("DEBUG", "SET-ACTIVE-EXPIRE", "0")
        subscribe(listener, "PSUBSCRIBE", "__key*")
        for words in commands:
            if words == ["SLEEP"]:
                time.sleep(0.03)
            else:
                client.call("PUBLISH", "__key", " ".join(words))
                client.call(*[word.strip('"') for word in words])
        client.call("PUBLISH", "__key", "end")
        heard = []
        while (what := read(listener)[2:]) != [b"__key", b"end"]:
            heard.append(what)
        return heard


@pytest.mark.parametrize("classes", ["KEAmn", "KA", "E$lg", "Kxm", "Ehn", "An", pytest.param("", id="none")])
def test_events_of_the_keyspace_are_those_of_redis(servers, classes):
    commands = [line.split() for line in EVENTS.replace("\n", " | ").split(" | ") if line.split()]
    arguments = ["--enable-debug-command", "yes"]
    with servers.redis7(*arguments) as redis, servers.slotwise(*arguments, "--compat-version", "7.2") as server:
        expected = events_of(redis, classes, commands)
        found = events_of(server, classes, commands)
    for n, (one, other) in enumerate(zip(expected, found)):
        if one != other:
            before = next(what for what in reversed(expected[:n + 1]) if what[0] == b"__key")
            around = slice(max(n - 2, 0), n + 8)
            assert found[around] == expected[around], f"events of {before[1]}"
    assert len(found) == len(expected)


@pytest.mark.jemalloc
def test_keys_expired_and_evicted_between_requests_are_told_of(servers):
    with servers.slotwise("--notify-keyspace-events", "Exe") as server, server.client() as client, server.client() as listener:
        subscribe(listener, "PSUBSCRIBE", "__keyevent@0__:*")
        client.pipeline([("SET", f"k:{n}", "v", "PX", 30) for n in range(200)])
        got = [read(listener) for _ in range(200)]
        assert {what[2] for what in got} == {b"__keyevent@0__:expired"}
        assert {what[3] for what in got} == {b"k:%d" % n for n in range(200)}
        client.call("CONFIG", "SET", "maxmemory-policy", "allkeys-lru")
        for n in range(200):
            client.call("SET", f"e:{n}", "v" * 1000)
        client.call("CONFIG", "SET", "maxmemory", "100kb")  # half of what the keys take
        assert read(listener)[2] == b"__keyevent@0__:evicted"


# --- caches of clients ------------------------------------------------------------------------------------------------

def pushes(client, count):
    """The next so many messages, which are pushes."""
    got = []
    for _ in range(count):
        node = client.read()[0]
        assert node.kind == b">", f"{node} is no push"
        got.append(node.value())
    return got


def test_a_client_hears_once_of_each_key_that_it_has_read_and_others_change(server):
    keys = [f"t:{n}" for n in range(30)]
    with server.client(resp=3) as client, server.client() as writer:
        client.call("CLIENT", "TRACKING", "ON")
        for key in keys:
            client.call("GET", key)
        assert client.call("MGET", *keys[:5]) == [None] * 5
        for key in keys:
            writer.call("SET", key, 1)
            writer.call("SET", key, 2)
        assert pushes(client, 30) == [[b"invalidate", [key.encode()]] for key in keys]
        assert client.call("PING") == b"PONG"
        client.call("GET", keys[0])
        client.send("SET", keys[0], 3)
        assert [read(client), read(client)] == [b"OK", [b"invalidate", [keys[0].encode()]]]
        client.call("MGET", *keys)
        writer.call("MSET", *(word for key in keys for word in (key, 3)))
        assert sorted(push[1][0] for push in pushes(client, 30)) == sorted(key.encode() for key in keys)
        client.call("GET", keys[3])
        writer.call("FLUSHALL")
        assert pushes(client, 1) == [[b"invalidate", None]]
        assert client.transaction([("SET", "gone", 1, "PX", 30), ("GET", "gone")]) == [b"OK", b"1"]  # time stands still in EXEC
        assert pushes(client, 1) == [[b"invalidate", [b"gone"]]]
        client.call("CLIENT", "TRACKING", "OFF")
        client.call("GET", keys[0])
        writer.call("SET", keys[0], 4)
        assert client.call("PING") == b"PONG"


TRACKING_MODES = pytest.mark.parametrize("mode", [(), ("BCAST", "PREFIX", "cached:")], ids=["keys", "bcast"])


def read_and_overwrite(client, writer, number):
    """One client reads a key, and the other gets the reply to a write of it. Returns the push that is due."""
    key = f"cached:{number % 7}"
    client.must("GET", key)
    writes = [("SET", key, number), ("MSET", key, number, "more", number, "and", number),
              ("EVAL", "return redis.call('set', KEYS[1], ARGV[1])", 1, key, number)]
    writer.must(*writes[number % 3])
    return [b"invalidate", [key.encode()]]


@TRACKING_MODES
def test_after_the_reply_to_a_write_the_invalidation_precedes_any_later_reply(server, size, mode):
    with server.client(resp=3) as client, server.client() as writer:
        client.must("CLIENT", "TRACKING", "ON", *mode)
        for number in range(size(60, 800)):
            due = read_and_overwrite(client, writer, number)
            client.send("PING")
            assert pushes(client, 1) == [due]
            assert read(client) == b"PONG"


@TRACKING_MODES
@pytest.mark.shards(4)
@pytest.mark.min_shards(3)
def test_the_reply_to_a_write_waits_until_another_core_has_sent_the_invalidation(servers, size, mode):
    # A new client goes to the core with the fewest, and must stay there. Unix sockets deliver within the send call.
    with servers.slotwise("--move-clients", "no") as server, server.client(resp=3, unix=True) as one, server.client(resp=3, unix=True) as two:
        for client, writer in ((one, two), (two, one)):
            client.must("CLIENT", "TRACKING", "ON", *mode)
            for number in range(size(150, 400)):
                due = read_and_overwrite(client, writer, number)
                assert readable(client), f"write {number} was answered first"
                assert pushes(client, 1) == [due]
            client.must("CLIENT", "TRACKING", "OFF")


def test_a_client_that_listens_to_prefixes_hears_of_all_their_keys_but_its_own(server):
    with server.client(resp=3) as client, server.client(resp=3) as own, server.client() as writer:
        assert client.call("CLIENT", "TRACKING", "ON", "BCAST", "PREFIX", "a", "PREFIX", "b") == b"OK"
        assert own.call("CLIENT", "TRACKING", "ON", "BCAST", "NOLOOP") == b"OK"
        writer.call("SET", "a1", 1)
        assert (pushes(client, 1), pushes(own, 1)) == ([[b"invalidate", [b"a1"]]],) * 2
        writer.call("SET", "c1", 1)
        assert pushes(own, 1) == [[b"invalidate", [b"c1"]]]
        own.call("SET", "b1", 1)
        assert pushes(client, 1) == [[b"invalidate", [b"b1"]]]
        writer.call("FLUSHALL")
        assert (pushes(client, 1), pushes(own, 1)) == ([[b"invalidate", None]],) * 2
        info = writer.call("INFO").decode()
        assert "tracking_clients:2\r" in info and "tracking_total_prefixes:3\r" in info, info
        assert own.call("PING") == b"PONG"


def test_a_resp2_client_has_another_one_told_and_learns_when_it_has_gone(server):
    with server.client() as client, server.client(resp=3) as third, server.client() as writer:
        told = server.client()
        number = told.call("CLIENT", "ID")
        subscribe(told, "SUBSCRIBE", "__redis__:invalidate")
        assert client.call("CLIENT", "TRACKING", "ON", "REDIRECT", number) == b"OK"
        assert third.call("CLIENT", "TRACKING", "ON", "REDIRECT", number) == b"OK"
        assert client.call("CLIENT", "GETREDIR") == number
        client.call("GET", "k")
        writer.call("SET", "k", 1)
        assert read(told) == [b"message", b"__redis__:invalidate", [b"k"]]
        writer.call("FLUSHALL")
        assert [read(told), read(told)] == [[b"message", b"__redis__:invalidate", None]] * 2
        third.call("GET", "k")
        told.close()
        wait_until(lambda: b"id=%d " % number not in writer.call("CLIENT", "LIST"), 5, "the other one to go")
        writer.call("SET", "k", 2)
        assert pushes(third, 1) == [[b"tracking-redir-broken", number]]
        assert b" flags=tR " in third.call("CLIENT", "INFO"), "the flags say so"
        assert b" redir=%d " % number in third.call("CLIENT", "INFO"), "and the number"
        assert client.call("CLIENT", "TRACKING", "ON", "REDIRECT", number) == \
            ErrorReply(b"ERR The client ID you want redirect to does not exist")


def test_opt_in_and_opt_out_concern_the_next_command_or_transaction(server):
    with server.client(resp=3) as client, server.client() as writer:
        client.call("CLIENT", "TRACKING", "ON", "OPTIN")
        client.call("GET", "a")
        client.call("CLIENT", "CACHING", "YES")
        client.call("GET", "b")
        client.call("GET", "c")
        client.call("CLIENT", "CACHING", "YES")
        for words in (["MULTI"], ["GET", "d"], ["GET", "e"], ["EXEC"]):
            client.call(*words)
        for key in "abcde":
            writer.call("SET", key, 1)
        assert [push[1] for push in pushes(client, 3)] == [[b"b"], [b"d"], [b"e"]]
        client.call("CLIENT", "TRACKING", "OFF")
        client.call("CLIENT", "TRACKING", "ON", "OPTOUT")
        client.call("CLIENT", "CACHING", "NO")
        client.call("GET", "a")
        client.call("GET", "b")
        for key in "ab":
            writer.call("SET", key, 2)
        assert pushes(client, 1) == [[b"invalidate", [b"b"]]]
        assert client.call("PING") == b"PONG"


def test_keys_beyond_the_limit_are_forgotten_and_told_of(server):
    with server.client(resp=3) as client, server.client() as writer:
        client.call("CLIENT", "TRACKING", "ON")
        for n in range(400):
            client.call("GET", f"many:{n}")
        writer.call("CONFIG", "SET", "tracking-table-max-keys", "100")
        got = pushes(client, 300)
        assert len({push[1][0] for push in got}) == 300
        wait_until(lambda: b"tracking_total_keys:100\r" in writer.call("INFO"), 5, "a hundred keys to be left")


def test_a_tracking_limit_that_shards_count_in_batches_is_reached_exactly(servers):
    with servers.slotwise("--tracking-table-max-keys", "20000", shards=4) as server, server.client(resp=3) as client:
        client.call("CLIENT", "TRACKING", "ON")
        client.call("EXISTS", *range(20_000))
        client.send("EXISTS", *range(20_000, 20_010))
        assert [read(client) for _ in range(11)].count(0) == 1
        with server.client() as other:
            wait_until(lambda: b"tracking_total_keys:20000\r" in other.call("INFO"), 30, "the table to be at its limit")


def test_the_tracking_limit_applies_to_the_sum_over_all_shards(server):
    with server.client(resp=3) as client, server.client() as writer:
        def expect_tracked(count):
            wait_until(lambda: b"tracking_total_keys:%d\r" % count in writer.call("INFO"), 30, f"{count} tracked keys")

        def invalidated_by_reading(keys, count):
            client.send("MGET", *keys)
            replies = [read(client) for _ in range(count + 1)]
            assert client.call("PING") == b"PONG"
            replies.remove([None] * len(keys))
            return [reply[1][0] for reply in replies]

        for limit in (1, 2, 3, 200):
            expect_tracked(0)
            writer.call("CONFIG", "SET", "tracking-table-max-keys", limit)
            client.call("CLIENT", "TRACKING", "ON")
            assert invalidated_by_reading([f"{{one-shard}}{n}" for n in range(limit)], 0) == []
            expect_tracked(limit)
            evicted = invalidated_by_reading([f"spread:{n}" for n in range(20)], 20)
            assert len(set(evicted)) == 20
            expect_tracked(limit)
            client.call("CLIENT", "TRACKING", "OFF")
        assert sum(key.startswith(b"{one-shard}") for key in evicted) > 10, "the fullest shard makes room for the others"
