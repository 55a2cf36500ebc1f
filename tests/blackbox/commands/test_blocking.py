"""Blocking commands: every element is delivered once, to the client that waited longest, and a blocked client always gets a reply."""

import collections
import random
import socket
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
import support
from support import ErrorReply, encode

pytestmark = pytest.mark.shards(1, 4, "2-epoll")


class Pool:
    """The connections of a test, and one more that watches how many of them are blocked."""

    def __init__(self, server, watcher):
        self.server = server
        self.clients = []
        self.watcher = watcher

    def client(self, **options):
        client = self.server.client(**options)
        self.clients.append(client)
        return client

    def blocked(self, count):
        """Waits until so many clients are blocked."""
        def there():
            return info(self.watcher, "blocked_clients") == count

        support.wait_until(there, 10, f"{count} blocked clients")

    def block(self, *command):
        """A client that blocks in `command`, once it does."""
        before = info(self.watcher, "blocked_clients")
        client = self.client()
        client.send(*command)
        self.blocked(before + 1)
        return client

    def close_all(self):
        for client in self.clients:
            client.close()
        self.clients = []

    def wait_for_disconnects(self):
        """Waits until the server has dropped every connection but those of the pool."""
        support.wait_until(lambda: info(self.watcher, "connected_clients") == len(self.clients) + 1, 10, "closed connections to go")


@pytest.fixture
def pool(server, client):
    connections = Pool(server, client)
    yield connections
    connections.close_all()


def info(client, field):
    text = client.must("INFO", "clients").decode()
    return int(text.split(f"{field}:")[1].split("\r\n")[0])


def answer(client):
    return client.read()[0].value()


def keys(prefix, count):
    """So many keys, which fall on all shards."""
    return [f"{prefix}:{n}" for n in range(count)]


# --- one after the other ------------------------------------------------------------------------------------------------

def test_a_timeout_answers_null_in_both_protocols(pool):
    two, three = pool.client(), pool.client(resp=3)
    for command in (("BLPOP", "a", "b", "c"), ("BRPOP", "a"), ("BLMOVE", "a", "b", "LEFT", "RIGHT"),
                    ("BRPOPLPUSH", "a", "b"), ("BZPOPMIN", "a", "b"), ("BZPOPMAX", "c")):
        for client, null in ((two, b"*-1\r\n"), (three, b"_\r\n")):
            start = time.monotonic()
            client.send(*command, "0.05")
            _, raw = client.read()
            took = time.monotonic() - start
            assert raw == null, command[0]
            assert took >= 0.045, f"{command[0]} took {took} s"
    for name, word in (("BLMPOP", "LEFT"), ("BZMPOP", "MAX")):
        two.send(name, "0.01", "2", "a", "b", word, "COUNT", "5")
        assert two.read()[1] == b"*-1\r\n", name
    assert info(two, "clients_in_timeout_table") == 0


def test_timeouts_that_make_no_sense_are_refused(pool):
    client = pool.client()
    for timeout, error in (("-1", "timeout is negative"), ("x", "timeout is not a float or out of range"),
                           ("nan", "timeout is not a float or out of range"), ("1e400", "timeout is out of range"),
                           ("-inf", "timeout is negative"), ("0x7FFFFFFFFFFFFFFF", "timeout is out of range"),
                           ("9223372036854775", "timeout is out of range")):
        for command in (("BLPOP", "a", timeout), ("BLMPOP", timeout, "1", "a", "LEFT"),
                        ("BLMOVE", "a", "b", "LEFT", "LEFT", timeout), ("BZPOPMAX", "a", timeout)):
            assert client.call(*command) == ErrorReply(f"ERR {error}".encode()), str(command)


def test_data_that_is_there_is_taken_at_once_in_the_order_of_the_keys(pool):
    client = pool.client()
    for number in range(20):
        first, second = f"first:{number}", f"second:{number}"
        client.must("RPUSH", second, "x", "y")
        assert client.call("BLPOP", first, second, "0") == [second.encode(), b"x"]
        client.must("RPUSH", first, "a", "b", "c")
        assert client.call("BRPOP", first, second, "0") == [first.encode(), b"c"]
        assert client.call("BLMPOP", "0", "2", second, first, "RIGHT", "COUNT", "9") == [second.encode(), [b"y"]]
        assert client.call("BLMOVE", first, second, "LEFT", "RIGHT", "0") == b"a"
        assert client.call("BRPOPLPUSH", first, second, "0") == b"b"
        assert client.call("LRANGE", second, "0", "-1") == [b"b", b"a"]
        client.must("ZADD", "z" + first, "1", "a", "2.5", "b", "3", "c")
        assert client.call("BZPOPMIN", "z" + second, "z" + first, "0") == [b"z" + first.encode(), b"a", b"1"]
        assert client.call("BZPOPMAX", "z" + first, "0") == [b"z" + first.encode(), b"c", b"3"]
        assert client.call("BZMPOP", "0", "1", "z" + first, "MIN") == [b"z" + first.encode(), [[b"b", b"2.5"]]]


def test_clients_are_served_in_the_order_of_blocking(pool):
    pusher = pool.client()
    for number, many in ((0, False), (1, True), (2, False), (3, True)):
        key, other = f"fifo:{number}", f"elsewhere:{number}"
        waiting = [pool.block("BLPOP", *((key, other) if n % 2 else (other, key)), "0") for n in range(12)]
        elements = [str(n) for n in range(12)]
        if many:
            pusher.must("RPUSH", key, *elements)
        else:
            for element in elements:
                assert pusher.must("RPUSH", key, element) == 1
        for client, element in zip(waiting, elements):
            assert answer(client) == [key.encode(), element.encode()], "first come, first served"
        assert pusher.call("EXISTS", key) == 0
    assert info(pusher, "total_blocking_keys") == 0


def test_whatever_makes_a_key_serves_those_who_wait_for_it(pool):
    pusher = pool.client()
    ways = [
        lambda key: pusher.must("LPUSH", key, "v"),
        lambda key: (pusher.must("RPUSH", key + "x", "v"), pusher.must("RENAME", key + "x", key)),
        lambda key: (pusher.must("RPUSH", key + "x", "v"), pusher.must("COPY", key + "x", key)),
        lambda key: (pusher.must("RPUSH", key + "x", "v"), pusher.must("LMOVE", key + "x", key, "LEFT", "LEFT")),
        lambda key: pusher.transaction([("RPUSH", key + "y", "w"), ("RPUSH", key, "v")]),
        lambda key: pusher.transaction([("SET", key, "x"), ("DEL", key), ("RPUSH", key, "v")]),
        lambda key: (pusher.must("SELECT", "1"), pusher.must("RPUSH", key, "v"), pusher.must("MOVE", key, "0"),
                     pusher.must("SELECT", "0")),
        lambda key: (pusher.must("SELECT", "1"), pusher.must("RPUSH", key, "v"), pusher.must("SELECT", "0"),
                     pusher.must("SWAPDB", "0", "1")),
    ]
    for number, way in enumerate(ways):
        for repeat in range(4):
            key = f"made:{number}:{repeat}"
            client = pool.block("BRPOP", "never:" + key, key, "0")
            way(key)
            assert answer(client) == [key.encode(), b"v"], f"way {number}"
            assert pusher.call("EXISTS", key) == 0
    for key in keys("zmade", 4):
        client = pool.block("BZPOPMIN", key, "0")
        pusher.must("ZADD", key + "x", "1", "v")
        pusher.must("ZUNIONSTORE", key, "2", key + "x", key + "y")
        assert answer(client) == [key.encode(), b"v", b"1"]
    pusher.must("FLUSHALL")


def test_a_transaction_is_over_before_anybody_is_served(pool):
    pusher = pool.client()
    for key in keys("unit", 6):
        client = pool.block("BLPOP", key, "0")
        assert pusher.transaction([("RPUSH", key, "a"), ("LPUSH", key, "b"), ("SET", key + "s", "1"),
                                  ("LLEN", key)]) == [1, 2, b"OK", 2]
        assert answer(client) == [key.encode(), b"b"]
        client = pool.block("BRPOP", key + "n", "0")
        assert pusher.transaction([("RPUSH", key + "n", "a"), ("DEL", key + "n")]) == [1, 1]
        assert pusher.transaction([("RPUSH", key + "n", "a"), ("LPOP", key + "n")]) == [1, b"a"]
        pool.blocked(1)
        pusher.must("RPUSH", key + "n", "z")
        assert answer(client) == [key.encode() + b"n", b"z"]


def test_nobody_blocks_in_a_transaction(pool):
    client = pool.client()
    client.must("SET", "string", "x")
    for key in keys("multi", 4):
        assert client.transaction([("BLPOP", key, "0"), ("BLMOVE", key, key + "d", "LEFT", "LEFT", "0"),
                                  ("BLMPOP", "0", "2", key, key + "b", "LEFT"), ("BZPOPMIN", key, key + "z", "0"),
                                  ("WAIT", "1", "0"), ("BLPOP", key, "x", "0")]) == [None, None, None, None, 0, None]
        assert client.transaction([("BLPOP", key, "0")]) == [None]


def test_a_blocked_client_comes_before_the_next_command_even_when_its_element_goes_elsewhere(pool, seed):
    """The commands behind the push never see the element, wherever it was moved and whatever else goes on."""
    stop = threading.Event()

    def noise(number):
        with pool.server.client() as client:
            rand = random.Random(seed + number)
            while not stop.is_set():
                pairs = [word for key in rand.sample(keys("noise", 40), 6) for word in (key, "v")]
                client.must("MSET", *pairs)
                client.transaction([("INCR", f"n:{rand.randrange(20)}"), ("INCR", f"n:{rand.randrange(20)}"),
                                    ("LLEN", f"src:{rand.randrange(60)}"), ("LPOP", f"src:{rand.randrange(60)}")])

    threads = [threading.Thread(target=noise, args=(number,)) for number in range(3)]
    [thread.start() for thread in threads]
    try:
        pusher, mover, reader = pool.client(), pool.client(), pool.client()
        for number in range(60):
            source, target = f"src:{number}", f"dst:{number}"
            mover.send("BLMOVE", source, target, "LEFT", "RIGHT", "0")
            pool.blocked(1)
            if number % 3 == 0:
                replies = pusher.pipeline([("RPUSH", source, "v"), ("LLEN", source), ("LPOP", source)])
                assert replies == [1, 0, None], "the pipeline behind the push"
            elif number % 3 == 1:
                assert pusher.transaction([("RPUSH", source, "v"), ("LLEN", source), ("SET", target + "s", "1")]) == [1, 1, b"OK"]
                assert reader.call("LPOP", source) is None, "another client after EXEC"
            else:
                assert pusher.must("RPUSH", source, "v") == 1
                assert reader.call("LRANGE", source, "0", "-1") == [], "another client"
            assert answer(mover) == b"v"
            assert reader.call("LRANGE", target, "0", "-1") == [b"v"]
    finally:
        stop.set()
        [thread.join() for thread in threads]


def test_elements_go_along_chains_and_round_in_circles(pool):
    pusher = pool.client()
    for number in range(10):
        stops = [f"stop:{number}:{n}" for n in range(7)]
        movers = [pool.block("BLMOVE", stops[n], stops[n + 1], "RIGHT", "LEFT", "0") for n in reversed(range(6))]
        last = pool.block("BLPOP", stops[6], "0")
        assert pusher.must("RPUSH", stops[0], "v") == 1
        assert answer(last) == [stops[6].encode(), b"v"]
        for mover in movers:
            assert answer(mover) == b"v"
        assert pusher.call("EXISTS", *stops) == 0
        one, other = f"one:{number}", f"other:{number}"
        there, back = pool.block("BRPOPLPUSH", one, other, "0"), pool.block("BRPOPLPUSH", other, one, "0")
        itself = pool.block("BLMOVE", other, other, "LEFT", "RIGHT", "0")
        assert pusher.must("RPUSH", one, "v") == 1
        assert (answer(there), answer(back)) == (b"v", b"v")
        assert pusher.call("LRANGE", one, "0", "-1") == [b"v"]
        pusher.must("RPUSH", other, "w")
        assert answer(itself) == b"w"
        assert pusher.call("LRANGE", other, "0", "-1") == [b"w"]
        pool.close_all()
        pusher = pool.client()


@pytest.mark.parametrize("query", [("DBSIZE",), ("KEYS", "*")], ids=lambda query: query[0])
def test_commands_for_the_whole_database_see_the_move_that_a_push_has_caused(pool, query):
    pusher = pool.client()
    for number in range(24):
        source, target = f"from:{number}", f"to:{number}"
        mover = pool.block("BLMOVE", source, target, "LEFT", "LEFT", "0")
        _, found = pusher.pipeline([("RPUSH", source, "moved", "left"), query])
        assert found in (2, [source.encode(), target.encode()], [target.encode(), source.encode()])
        assert answer(mover) == b"moved"
        assert pusher.must("DEL", source, target) == 2


def test_a_target_of_the_wrong_type_loses_nothing(pool):
    pusher = pool.client()
    for number in range(12):
        source, target = f"from:{number}", f"to:{number}"
        pusher.must("SET", target, "string")
        mover = pool.block("BLMOVE", source, target, "LEFT", "LEFT", "0")
        popper = pool.block("BLPOP", source, "0")
        pusher.must("RPUSH", source, "v")
        assert str(answer(mover)).startswith("b'WRONGTYPE"), "an error"
        assert answer(popper) == [source.encode(), b"v"]
        pool.close_all()
        pusher = pool.client()


def test_a_key_of_another_type_serves_nobody(pool):
    pusher = pool.client()
    for key in keys("type", 4):
        lists, sets = pool.block("BLPOP", key, "0"), pool.block("BZPOPMIN", key, "0")
        pusher.must("SET", key, "x")
        pusher.must("DEL", key)
        pusher.must("ZADD", key, "1", "m")
        assert answer(sets) == [key.encode(), b"m", b"1"]
        pusher.must("RPUSH", key, "e")
        assert answer(lists) == [key.encode(), b"e"]


def test_a_key_of_another_type_stops_who_looks_at_it_before_the_one_that_has_come(pool):
    pusher = pool.client()
    push = {"BLPOP": ("RPUSH", "{}", "e"), "BZPOPMAX": ("ZADD", "{}", "1", "e"), "XREAD": ("XADD", "{}", "*", "f", "e")}
    for command, words in push.items():
        for wrong, good in ((0, 2), (1, 2), (2, 1), (0, 1)):
            names = keys(f"mixed:{command}", 3)
            pusher.must("DEL", *names)
            streams = ("BLOCK", "0", "STREAMS", *names, *["0"] * 3)
            client = pool.block(command, *(streams if command == "XREAD" else (*names, "0")))
            pusher.must("SET", names[wrong], "x")
            pusher.must(*[word.format(names[good]) for word in words])
            found = answer(client)
            if wrong < good or command == "XREAD":
                assert str(found).startswith("b'WRONGTYPE"), f"{command} {wrong} {good}: {found}"
            else:
                assert names[good].encode() in str(found).encode(), f"{command} {wrong} {good}: {found}"
        # What was of another type and is no longer stops nobody.
        pusher.must("DEL", *names)
        client = pool.block(command, *(streams if command == "XREAD" else (*names, "0")))
        pusher.must("SET", names[0], "x")
        pusher.must("DEL", names[0])
        pusher.must(*[word.format(names[1]) for word in words])
        assert "WRONGTYPE" not in str(answer(client)), f"{command} after DEL"


def test_unblocking_answers_as_told_and_once(pool):
    watcher = pool.client()
    for key in keys("unblock", 4):
        for command in (("BLPOP", key, key + "2", "0"), ("BLMOVE", key, key + "2", "LEFT", "LEFT", "0"),
                        ("BZPOPMIN", key, "0"), ("WAIT", "3", "0")):
            client = pool.client()
            number = client.must("CLIENT", "ID")
            assert watcher.call("CLIENT", "UNBLOCK", number) == 0
            for reason in ((), ("TIMEOUT",), ("ERROR",)):
                client.send(*command)
                pool.blocked(1)
                assert watcher.call("CLIENT", "UNBLOCK", number, *reason) == 1
                assert watcher.call("CLIENT", "UNBLOCK", number, *reason) == 0
                if reason == ("ERROR",):
                    expected = ErrorReply(b"UNBLOCKED client unblocked via CLIENT UNBLOCK")
                else:
                    expected = 0 if command[0] == "WAIT" else None
                assert answer(client) == expected, f"{command} {reason}"
            assert client.call("PING") == b"PONG"
    assert (info(watcher, "blocked_clients"), info(watcher, "total_blocking_keys")) == (0, 0)


def test_unblocking_and_pushing_at_once_have_one_winner(pool):
    killer, pusher, client = pool.client(), pool.client(), pool.client()
    name = client.must("CLIENT", "ID")
    for number in range(150):
        key = f"race:{number % 10}"
        client.send("BLPOP", key, "elsewhere", "0")
        pool.blocked(1)
        killer.send("CLIENT", "UNBLOCK", name)
        pusher.send("RPUSH", key, "v")
        unblocked, length = answer(killer), answer(pusher)
        assert length == 1
        left = pusher.must("LLEN", key)
        assert answer(client) == (None if unblocked else [key.encode(), b"v"])
        assert left == unblocked, "the element is where the winner says"
        pusher.must("DEL", key)


def test_what_follows_a_blocking_command_waits_for_it(pool):
    client, pusher = pool.client(), pool.client()
    for number in range(10):
        key = f"pipe:{number}"
        client.send_raw(b"".join(encode(*command) for command in (
            ("SET", "before" + key, "1"), ("BLPOP", key, "0"), ("SET", "after" + key, "1"),
            ("BLPOP", key, "0.01"), ("INCR", "count" + key), ("BLMOVE", key + "m", key, "LEFT", "LEFT", "0"), ("PING",))))
        pool.blocked(1)
        assert pusher.call("EXISTS", "before" + key, "after" + key) == 1
        pusher.must("RPUSH", key, "v")
        assert [answer(client) for _ in range(5)] == [b"OK", [key.encode(), b"v"], b"OK", None, 1]
        pool.blocked(1)
        pusher.must("RPUSH", key + "m", "w")
        assert [answer(client) for _ in range(2)] == [b"w", b"PONG"]


def test_a_long_pipeline_behind_a_blocked_client_is_kept_and_its_end_is_noticed(pool):
    pusher = pool.client()
    client = pool.client()
    flood = encode("SET", "flood", "x" * 1000) * 2000
    client.send("BLPOP", "dam", "0")
    pool.blocked(1)
    client.send_raw(flood)
    time.sleep(0.1)
    assert pusher.call("EXISTS", "flood") == 0
    pusher.must("RPUSH", "dam", "v")
    assert answer(client) == [b"dam", b"v"]
    assert {answer(client) for _ in range(2000)} == {b"OK"}
    client.send("BLPOP", "dam", "0")
    client.send_raw(flood)
    pool.blocked(1)
    client.close()
    pool.blocked(0)


def test_clients_that_vanish_take_nothing_with_them(pool):
    pusher = pool.client()
    for number in range(40):
        key = f"gone:{number}"
        client = pool.block("BLPOP", key, key + "2", "0")
        if number % 4 == 0:
            client.close()
        elif number % 4 == 1:
            client.socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, b"\1\0\0\0\0\0\0\0")
            client.close()  # by a reset
        elif number % 4 == 2:
            client.socket.shutdown(socket.SHUT_WR)
        else:
            support.wait_until(lambda: pusher.must("CLIENT", "LIST").count(b" cmd=blpop ") == 1, 10, "the earlier clients to go")
            listed = [line for line in pusher.must("CLIENT", "LIST").decode().split("\n") if " cmd=blpop " in line]
            assert len(listed) == 1 and " flags=b " in listed[0], str(listed)
            assert pusher.must("CLIENT", "KILL", "ID", listed[0].split()[0].split("=")[1]) == 1
        pool.blocked(0)
        pusher.must("RPUSH", key, "v")
        assert pusher.call("LRANGE", key, "0", "-1") == [b"v"]
    assert info(pusher, "total_blocking_keys") == 0


def test_nobody_waits_for_a_client_that_vanished_while_its_command_was_on_its_way(pool):
    # Its keys are on several shards, which other transactions keep busy: it is gone before they are together.
    pusher, busy = pool.client(), pool.client()
    with busy.socket:
        for number in range(300):
            busy.send_raw(encode("MSET", *[f"busy:{n}" for n in range(16)]) * 4)
            key = f"left:{number}"
            client = pool.server.client()
            client.send("BLPOP", *[f"{key}:{n}" for n in range(6)], "0")
            client.close()
            pusher.must("RPUSH", f"{key}:0", "v")
        pool.wait_for_disconnects()
        pool.blocked(0)
    assert info(pusher, "total_blocking_keys") == 0


def test_a_script_is_over_before_anybody_is_served_and_blocks_nobody(pool):
    pusher = pool.client()
    push = "redis.call('RPUSH', KEYS[1], 'a', 'b'); return redis.call('LLEN', KEYS[1])"
    for key in keys("script", 6):
        client = pool.block("BRPOP", key, "0")
        assert pusher.pipeline([("EVAL", push, "1", key), ("LRANGE", key, "0", "-1")]) == [2, [b"a"]]
        assert answer(client) == [key.encode(), b"b"]
        mover = pool.block("BLMOVE", key + "m", key + "t", "LEFT", "LEFT", "0")
        assert pusher.pipeline([("EVAL", push, "1", key + "m"), ("LLEN", key + "m")]) == [2, 1]
        assert answer(mover) == b"a"
        block = "return {redis.call('BLPOP', KEYS[1], 0), redis.call('BLMOVE', KEYS[1], 'd', 'LEFT', 'LEFT', 0), 'end'}"
        assert pusher.call("EVAL", block, "1", key + "none") == [None, None, b"end"]


def test_the_time_blocked_is_no_time_of_the_command_and_it_counts_once(pool):
    watcher = pool.client()
    watcher.must("CONFIG", "SET", "slowlog-log-slower-than", "100000")
    began, pause, names = time.monotonic(), 0.15, keys("stats", 6)
    for key in names:
        client = pool.block("BLPOP", key, "0")
        time.sleep(pause)
        watcher.must("RPUSH", key, "v")
        assert answer(client) == [key.encode(), b"v"]
        client.call("BLPOP", key, "0.001")
        number = client.must("CLIENT", "ID")
        client.send("BLPOP", key, "0")
        pool.blocked(1)
        assert watcher.must("CLIENT", "UNBLOCK", number, "ERROR") == 1
        answer(client)
    # However slow the machine is, BLPOP can have run only outside the pauses.
    unblocked_usec = (time.monotonic() - began - pause * len(names)) * 1e6
    line = [line for line in watcher.must("INFO", "commandstats").decode().split("\r\n") if line.startswith("cmdstat_blpop:")]
    facts = dict(part.split("=") for part in line[0].split(":")[1].split(","))
    assert (facts["calls"], facts["rejected_calls"], facts["failed_calls"]) == ("18", "0", "6")
    assert int(facts["usec"]) <= unblocked_usec, str(facts)
    logged = [entry[2] for entry in watcher.must("SLOWLOG", "GET", "50") if entry[3][0] == b"BLPOP"]
    assert sum(logged) <= unblocked_usec, str(logged)


def test_a_pause_holds_back_who_would_push_and_time_goes_on_for_who_waits(pool):
    pusher, admin = pool.client(), pool.client()
    waiting = pool.block("BLPOP", "paused", "0")
    giving_up = pool.client()
    giving_up.send("BLPOP", "paused", "0.2")
    support.wait_until(lambda: info(admin, "blocked_clients") == 2 or support.readable(giving_up), 10, "the second BLPOP to have run")
    admin.must("CLIENT", "PAUSE", "600000", "WRITE")
    pusher.send("RPUSH", "paused", "v", "w")
    assert answer(giving_up) is None
    assert not support.readable(pusher), "the push is held back"
    admin.must("CLIENT", "UNPAUSE")
    assert answer(pusher) == 2
    assert answer(waiting) == [b"paused", b"v"]


def test_waiting_for_replicas_ends_with_its_time(pool):
    client = pool.client()
    start = time.monotonic()
    assert client.call("WAIT", "1", "60") == 0
    assert time.monotonic() - start >= 0.055, "it waited"
    assert client.call("WAIT", "0", "0") == 0
    assert client.call("WAITAOF", "0", "1", "20") == [0, 0]
    assert client.call("WAITAOF", "1", "0", "0") == ErrorReply(b"ERR WAITAOF cannot be used when numlocal is set but appendonly is disabled.")


def test_many_clients_on_one_key_are_all_served(pool):
    count = 500
    support.raise_file_limit()
    pusher = pool.client()
    clients = [pool.client() for _ in range(count)]
    for client in clients:
        client.send("BLPOP", "crowd", "crowd:2", "crowd", "0")
    pool.blocked(count)
    assert info(pusher, "total_blocking_keys") == 2
    for start in range(0, count, 50):
        pusher.must("RPUSH", "crowd" if start % 100 else "crowd:2", *(str(n) for n in range(start, start + 50)))
    assert sorted(int(answer(client)[1]) for client in clients) == list(range(count))
    pool.blocked(0)


# --- all at once ---------------------------------------------------------------------------------------------------------

class Account:
    """Who pushed and who got what."""

    def __init__(self):
        self.lock = threading.Lock()
        self.next = 0
        self.pushed = set()
        self.got = collections.Counter()

    def fresh(self, count):
        with self.lock:
            names = [f"e{n}" for n in range(self.next, self.next + count)]
            self.next += count
        return names

    def push(self, names):
        with self.lock:
            self.pushed.update(names)

    def get(self, names):
        with self.lock:
            self.got.update(names)


def pushing(pool, account, lists, seed, count):
    rand = random.Random(seed)
    with pool.server.client() as client:
        for _ in range(count):
            names = account.fresh(rand.choice((1, 1, 1, 2, 5)))
            account.push(names)
            key, other = rand.choice(lists), rand.choice(lists)
            way = rand.randrange(6)
            if way <= 2:
                client.must(rand.choice(("LPUSH", "RPUSH")), key, *names)
            elif way == 3:
                client.transaction([("RPUSH", key, *names[:1]), *([("LPUSH", other, *names[1:])] if names[1:] else [])])
            elif way == 4:
                temporary = f"temporary:{seed}"
                client.must("RPUSH", temporary, *names)
                client.must("RENAMENX", temporary, key)
                while (moved := client.call("LMOVE", temporary, key, "LEFT", "LEFT")) is not None:
                    assert not isinstance(moved, ErrorReply), str(moved)
            else:
                client.pipeline([("RPUSH", rand.choice(lists), name) for name in names])
            if rand.random() < 0.3:
                time.sleep(rand.random() * 0.003)


def popping(pool, account, lists, seed, done):
    rand = random.Random(seed)
    client = pool.server.client()
    try:
        while not done.is_set():
            wanted = rand.sample(lists, rand.choice((1, 2, 3)))
            timeout = rand.choice(("0.002", "0.02", "0.2"))
            way = rand.randrange(8)
            if way <= 2:
                command = (rand.choice(("BLPOP", "BRPOP")), *wanted, timeout)
            elif way == 3:
                command = ("BLMPOP", timeout, str(len(wanted)), *wanted, rand.choice(("LEFT", "RIGHT")), "COUNT", "3")
            elif way <= 5:
                command = ("BLMOVE", wanted[0], rand.choice(lists), "LEFT", rand.choice(("LEFT", "RIGHT")), timeout)
            elif way == 6:
                command = ("LPOP", wanted[0])
            else:
                command = ("BRPOPLPUSH", wanted[0], wanted[-1], timeout)
            client.send(*command)
            reply = answer(client)
            if reply is None or command[0] in ("BLMOVE", "BRPOPLPUSH"):
                continue
            if isinstance(reply, ErrorReply):
                if not reply.startswith(b"UNBLOCKED"):
                    raise AssertionError(f"{command}: {reply}")
                continue
            taken = [reply] if command[0] == "LPOP" else reply[1] if command[0] == "BLMPOP" else reply[1:]
            account.get(name.decode() for name in taken)
    finally:
        client.close()


def vanishing(pool, account, lists, seed, count):
    """Clients that block at keys of their own, where nothing must be lost, and go while elements come."""
    rand = random.Random(seed)
    with pool.server.client() as own:
        for _ in range(count):
            key = f"vanish:{seed}:{rand.randrange(1000)}"
            client = pool.server.client()
            number = client.must("CLIENT", "ID")
            client.send("BLMOVE", key, rand.choice(lists), "LEFT", "LEFT", "0")
            (name,) = account.fresh(1)
            account.push([name])
            time.sleep(rand.random() * 0.004)
            if rand.random() < 0.5:
                client.close()
                own.must("RPUSH", key, name)
            else:
                own.send_raw(encode("RPUSH", key, name) + encode("CLIENT", "KILL", "ID", str(number)))
                answer(own), answer(own)
                client.close()
            # It was moved, or it is there.
            own.call("LMOVE", key, rand.choice(lists), "LEFT", "RIGHT")


def unblocking(pool, account, lists, seed, done):
    rand = random.Random(seed)
    with pool.server.client() as client:
        while not done.is_set():
            lines = client.must("CLIENT", "LIST").decode().split("\n")
            numbers = [line.split()[0][3:] for line in lines if " flags=b " in line]
            for number in rand.sample(numbers, min(3, len(numbers))):
                client.must("CLIENT", "UNBLOCK", number, rand.choice(("TIMEOUT", "ERROR")))
            time.sleep(0.003)


def test_every_element_is_given_out_once_whatever_clients_do(pool, seed, size):
    """Many clients push, block, time out, are unblocked and vanish at random; then each element is accounted for."""
    account, lists, done = Account(), keys("list", 9), threading.Event()
    rand = random.Random(seed)
    pushes = size(400, 10_000)
    with ThreadPoolExecutor(14) as threads:
        def start(work, bound):
            return threads.submit(work, pool, account, lists, rand.randrange(1 << 30), bound)

        try:
            consumers = [start(work, done) for work in [popping] * 8 + [unblocking]]
            for producer in [start(work, count) for work, count in [(pushing, pushes)] * 3 + [(vanishing, pushes // 3)] * 2]:
                producer.result()
        finally:
            done.set()
        for consumer in consumers:
            consumer.result()
    client = pool.client()
    pool.wait_for_disconnects()
    pool.blocked(0)
    left = []
    for key in client.must("KEYS", "*"):
        left.extend(name.decode() for name in client.must("LRANGE", key, "0", "-1"))
    account.get(left)
    twice = [name for name, count in account.got.items() if count > 1]
    assert twice == [], "given out twice"
    assert sorted(account.pushed - set(account.got)) == [], "lost"
    assert sorted(set(account.got) - account.pushed) == [], "out of nowhere"
    support.wait_until(lambda: info(client, "total_blocking_keys") == 0, 5, "no blocking keys")
