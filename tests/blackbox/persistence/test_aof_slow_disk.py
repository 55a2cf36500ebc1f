"""A slow disk holds up only the clients whose replies depend on unwritten data, and loses nothing acknowledged."""

import binascii
import itertools
import re
import socket
import struct
import time
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest
import support
from persistence_kit import AOF, DEBUG, HOLD_US, files, info, kill, rewritten
from process_kit import info_number, read_to_end
from support import ErrorReply, encode, of_threads, readable, wait_until

pytestmark = pytest.mark.shards(1, 4, "2-epoll", soak=(2,))

PINNED = ("--move-clients", "no")  # for tests about the core that a connection is on


def run(servers, directory, *extra):
    return servers.slotwise("--dir", directory, *AOF, *DEBUG, *extra)


def slot(key):
    return binascii.crc_hqx(key.encode(), 0) % 16384


def key_of(shard, shards, number):
    """The key number so-and-so of those that a shard has; no two in one slot."""
    names = (f"key:{n}" for n in itertools.count())
    return next(itertools.islice((key for key in names if slot(key) % shards == shard), number, None))


def answer(client):
    return client.read()[0].value()


def threads(server):
    """The threads that write logs."""
    return [name for name in of_threads(server.process.pid, "comm") if name.startswith("log-")]


def logged(directory, token):
    """In how many logs it is."""
    found = 0
    for path in files(directory, "*.aof*"):
        with open(path, "rb") as log:
            found += token.encode() in log.read()
    return found


def ask(server, *request):
    """The first reply to a request that is sent on new connections until one is answered.

    A request that a core runs just before it first meets unwritten data, in the same event-loop iteration, waits for the disk.
    """
    with ExitStack() as stack:
        asking = []

        def answered():
            asking.append(stack.enter_context(server.client()))
            asking[-1].send(*request)
            return next((one for one in asking if readable(one, 0.01)), None)
        return answer(wait_until(answered, 5, f"a reply to {request}"))


def counter(server, name):
    found = re.search(name.encode() + rb"(\d+)", ask(server, "INFO", "commandstats", "persistence"))
    return int(found[1]) if found else 0


def execute(server, connection, *command):
    """Sends a command and waits until it has been executed, but not for its reply."""
    calls = f"cmdstat_{command[0].lower()}:calls="
    before = counter(server, calls)
    connection.send(*command)
    wait_until(lambda: counter(server, calls) > before, 5, f"{command[0]} to be executed")


class SlowDisk:
    """A server whose logs are written by threads, and the values that it has acknowledged."""

    def __init__(self, servers, directory, *extra):
        self.servers, self.directory = servers, directory
        self.server = run(servers, directory, *extra).start()
        self.client = self.server.client()
        self.kept = {}
        self.hot, self.cold = key_of(0, servers.shards, 0), key_of(0, servers.shards, 1)
        self.every = [key_of(shard, servers.shards, 2) for shard in range(servers.shards)]
        self.colds = [self.cold] + [key_of(shard, servers.shards, 3) for shard in range(servers.shards)]
        for key in self.colds:
            self.put(key, "cold")
        self.slow_down(40_000)

    def put(self, key, value):
        assert self.client.call("SET", key, value) == b"OK", f"SET {key}"
        self.kept[key] = value.encode()

    def slow_down(self, us):
        self.client.must("DEBUG", "AOF-FLUSH-SLEEP", us)
        for key in self.every:
            self.put(key, "slow")
        wait_until(lambda: len(threads(self.server)) == len(self.every), 5, "a writer thread for each log")

    def survives_a_kill(self):
        """Kills the server, checks every acknowledged value, and returns a client of the next server."""
        kill(self.server)
        client = run(self.servers, self.directory).start().client()
        assert dict(zip(self.kept, client.must("MGET", *self.kept))) == self.kept
        return client


def test_a_stalled_disk_holds_up_only_replies_that_depend_on_it(servers, directory):
    disk = SlowDisk(servers, directory)
    disk.put(disk.hot, "acknowledged")
    staller, writer, other = (disk.server.client() for _ in range(3))
    execute(disk.server, staller, "DEBUG", "AOF-FLUSH-SLEEP", HOLD_US)
    execute(disk.server, writer, "SET", disk.hot, "never acknowledged")
    execute(disk.server, other, "GET", disk.hot)
    # An epoch is due while the one before it is not on disk.
    before = counter(disk.server, "aof_delayed_fsync:")
    wait_until(lambda: counter(disk.server, "aof_delayed_fsync:") > before, 5, "a delayed fsync to be counted")
    light = [("PING",), ("ECHO", "x"), ("MGET", *disk.colds), ("CONFIG", "GET", "maxmemory"), ("CLIENT", "ID"),
             ("INFO", "clients"), ("EXISTS", *disk.colds), ("CLIENT", "LIST"), ("GET", disk.cold)]
    for request in light:
        assert not isinstance(ask(disk.server, *request), ErrorReply), request
    assert not readable(writer), "a write was acknowledged before it was written"
    assert not readable(other), "a write was seen before it was written"
    del disk.kept[disk.hot]
    assert disk.survives_a_kill().call("GET", disk.hot) in (b"acknowledged", b"never acknowledged")


def sockets_of(server):
    count = 0
    for path in Path(f"/proc/{server.pid}/fd").iterdir():
        with suppress(FileNotFoundError):
            count += path.readlink().name.startswith("socket:")
    return count


@pytest.mark.parametrize("policy", ["everysec", "always"])
def test_clients_that_leave_during_a_stall_free_their_sockets_and_their_requests_still_run(servers, directory, policy):
    disk = SlowDisk(servers, directory, "--maxclients", "40")
    disk.client.must("CONFIG", "SET", "appendfsync", policy)
    server, keys = disk.server, [key_of(shard, servers.shards, 4) for shard in range(servers.shards)]
    increments = b"".join(encode("INCR", key) for key in keys)
    script = encode("EVAL", "for _, key in ipairs(KEYS) do redis.call('INCR', key) end", len(keys), *keys)
    requests = [increments, encode("MULTI") + increments + encode("EXEC"), script] * 4
    disk.put("long", "." * 500_000)
    staller, patient, releaser, *idle = (server.client() for _ in range(20))
    for client in idle:
        client.must("PING")
    sockets = sockets_of(server)
    staller.send_raw(encode("DEBUG", "AOF-FLUSH-SLEEP", HOLD_US) + encode("DEBUG", "LOG", "stall begins"))
    wait_until(lambda: "stall begins" in Path(server.log_path).read_text(), 10, "the stall")  # under `always`, INFO would wait too
    patient.send("SET", disk.hot, 1)
    for _ in range(3):  # more clients in all than maxclients allows
        with ExitStack() as stack:
            resetter, *leaving = (stack.enter_context(server.client()) for _ in range(1 + len(requests)))
            resetter.socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            resetter.send("DEL", *disk.every)
            for client, request in zip(leaving, requests):
                client.send_raw(request)
            for client in leaving:
                client.send_raw(encode("GET", "long") + encode("DBSIZE") + increments)
                client.socket.shutdown(socket.SHUT_WR)
            for client in leaving:
                assert b":" not in read_to_end(client.socket), "a write was acknowledged before it was written"
        wait_until(lambda: sockets_of(server) <= sockets, 30, "the sockets to be closed")
    releaser.must("DEBUG", "AOF-FLUSH-SLEEP", 0)
    assert answer(patient) == b"OK"
    wait_until(lambda: set(patient.call("MGET", *keys)) == {b"%d" % (6 * len(requests))}, 30, "all requests to run")
    wait_until(lambda: patient.call("CLIENT", "LIST").count(b"\n") == 21, 30, "the connections to be freed")
    assert info_number(patient, "clients", "connected_clients") == 21


def test_a_half_closed_client_gets_its_reply_from_a_slow_disk(servers, directory):
    disk = SlowDisk(servers, directory)
    disk.client.must("DEBUG", "AOF-FLUSH-SLEEP", 1_500_000)
    disk.client.send("INCR", disk.hot)
    disk.client.socket.shutdown(socket.SHUT_WR)
    assert read_to_end(disk.client.socket) == b":1\r\n"
    kill(disk.server)


def test_a_value_is_in_the_log_before_a_reader_sees_it(servers, directory):
    disk = SlowDisk(servers, directory)
    writer, other = disk.server.client(), disk.server.client()
    disk.client.must("DEBUG", "AOF-FLUSH-SLEEP", 200_000)
    for number in range(6):
        value = f"value-{number}-"
        is_ordered = number % 2 == 0
        if is_ordered:
            execute(disk.server, writer, "SET", disk.hot, value)
        else:
            writer.send("SET", disk.hot, value)
        if other.call("GET", disk.hot) == value.encode():
            assert logged(directory, value) == 1, "a write was seen before it was written"
        else:
            assert not is_ordered, "GET misses a SET that was executed before it"
        assert answer(writer) == b"OK", "SET"
        disk.kept[disk.hot] = value.encode()
    disk.survives_a_kill()


def test_a_slow_disk_loses_nothing_in_a_rewrite_and_is_reported(servers, directory):
    disk = SlowDisk(servers, directory, "--latency-monitor-threshold", "20")
    client = disk.client
    client.must("DEBUG", "AOF-FLUSH-SLEEP", 200_000)
    assert client.call("MSET", *[word for key in disk.every for word in (key, "step")]) == b"OK"
    disk.kept.update((key, b"step") for key in disk.every)
    client.must("BGREWRITEAOF")
    disk.put(disk.hot, "during")
    rewritten(client)
    assert info(client, "aof_last_bgrewrite_status") == "ok", "the rewrite"
    disk.put(disk.hot, "after")
    # Under always an answer waits for write and sync.
    client.must("CONFIG", "SET", "appendfsync", "always")
    disk.put(disk.hot, "always")
    client.must("CONFIG", "SET", "appendfsync", "everysec")
    assert b"aof-write" in [event[0] for event in client.call("LATENCY", "LATEST")]
    disk.survives_a_kill()


def test_writer_threads_end_when_the_disk_is_fast_and_return_when_it_is_slow(servers, directory):
    disk = SlowDisk(servers, directory)
    disk.client.must("DEBUG", "AOF-FLUSH-SLEEP", 0)

    def is_well():
        for key in disk.every:
            disk.put(key, "well")
        return not threads(disk.server) and info(disk.client, "aof_buffer_length") == "0"
    wait_until(is_well, 10, "the threads to end, with nothing left to write")
    disk.slow_down(40_000)
    disk.put(disk.hot, "slow again")
    disk.survives_a_kill()


def test_writes_are_refused_beyond_aof_buffer_limit(servers, directory):
    disk = SlowDisk(servers, directory, "--aof-buffer-limit", "100kb")
    client, cold, kept = disk.client, disk.cold, disk.kept
    reader, other, *crowd = (disk.server.client() for _ in range(10))
    keys = [key_of(0, servers.shards, 10 + number) for number in range(len(crowd))]
    # The disk gets slower until the writes pile up faster than it takes them.
    for us in (200_000 << n for n in range(7)):
        client.must("DEBUG", "AOF-FLUSH-SLEEP", us)
        for key, one in zip(keys, crowd):
            one.send("SET", key, "x" * 40_000)
        for _ in range(5):
            reader.call("GET", cold)
        refused = other.call("SET", cold, "refused")
        if refused == b"OK":
            kept[cold] = b"refused"
        else:
            assert refused.startswith(b"MISCONF The disk is slow"), f"{refused}"
            assert reader.call("GET", cold) == kept[cold], "a refused command has done something"
        for key, one in zip(keys, crowd):
            said = answer(one)
            if said == b"OK":
                kept[key] = b"x" * 40_000
            else:
                assert said.startswith(b"MISCONF The disk is slow"), f"{said}"
        if refused != b"OK":
            break
    assert isinstance(refused, ErrorReply), "nothing is refused"
    wait_until(lambda: other.call("SET", disk.hot, "room") == b"OK", 5, "writes to be accepted again")
    kept[disk.hot] = b"room"
    disk.survives_a_kill()


@pytest.mark.shards(4, soak=(3,))
@pytest.mark.min_shards(3)
def test_a_reply_waits_for_the_logs_of_other_shards(servers, shards, directory):
    """An answer that rests on what other shards have not written waits for that, whatever else the connection does."""
    every = [key_of(shard, shards, 0) for shard in range(shards)]
    with run(servers, directory, *PINNED) as server:
        with server.client() as client, server.client() as writer:
            client.call("DEBUG", "AOF-FLUSH-SLEEP", "120000")
            for key in every:
                assert client.call("SET", key, "slow") == b"OK", "SET"
            assert wait_until(lambda: len(threads(server)) == shards, 5, "threads that write"), "no threads write"
            delay = 1.5
            client.call("DEBUG", "AOF-FLUSH-SLEEP", str(int(delay * 1e6)))
            # The connection is at home on one shard: one of the pairs leaves that out.
            pairs = [every[:2], every[-2:]] if shards > 3 else [every[:2], every[1:], every[::2]]
            for pair in pairs:
                began = time.monotonic()
                writer.send("MSET", *[word for key in pair for word in (key, "step")])
                for _ in range(6):
                    time.sleep(0.05)
                    writer.send("PING")  # it has to do with the connection, and nothing is to come of it
                    early = readable(writer, 0.02)
                    # If this test was kept from running until then, it says nothing.
                    assert not early or time.monotonic() > began + delay, "an answer left before what it rests on was written"
                assert answer(writer) == b"OK", "MSET"
                assert [answer(writer) for _ in range(6)] == [b"PONG"] * 6, "PING"
            client.call("DEBUG", "AOF-FLUSH-SLEEP", "0")


@pytest.mark.shards(4, soak=(3,))
@pytest.mark.min_shards(3)
def test_output_behind_two_gates_leaves_with_the_later_one(servers, shards, directory):
    """A step over two shards, and then a message of a third: the connection is behind a gate for each. Which log is written
    first depends on which thread is at a write already."""
    own = [key_of(shard, shards, 0) for shard in range(shards)]
    pushed = [f"pushed:{next(n for n in itertools.count() if slot(f'pushed:{n}') % shards == shard)}" for shard in range(shards)]
    with run(servers, directory, *PINNED) as server, ExitStack() as stack:
        client, stepping, telling, *busy = (stack.enter_context(server.client()) for _ in range(5))
        assert stepping.call("HELLO", "3") and stepping.call("CLIENT", "TRACKING", "ON", "BCAST", "PREFIX", "pushed:") == b"OK", "TRACKING"
        client.call("DEBUG", "AOF-FLUSH-SLEEP", "120000")
        for key in own:
            assert client.call("SET", key, "slow") == b"OK", "SET"
        assert wait_until(lambda: len(threads(server)) == shards, 5, "threads that write"), "no threads write"

        def attempt(step, message, delay, message_first):
            """Whether the log of the message is written before those of the step (or after), as is wanted here."""
            client.call("DEBUG", "AOF-FLUSH-SLEEP", str(int(delay * 1e6)))
            late = step if message_first else [message]
            for connection, key in zip(busy, late):
                connection.send("SET", own[key], "late")
            time.sleep(delay / 5)
            attempt.number += 1
            stepped, told = f"step-{attempt.number}-", f"told-{attempt.number}-"
            stepping.send("MSET", *[word for key in step for word in (own[key], stepped)])
            time.sleep(delay / 5)
            telling.send("SET", pushed[message], told)
            left, at_step, is_told, early = [], None, False, False
            while len(left) < 2 or not is_told:
                waiting = [stepping.socket, telling.socket]
                ready = support.ready_sockets(waiting, 0 if stepping.buffer else 60)
                ready += [stepping.socket] if stepping.buffer and stepping.socket not in ready else []
                assert ready, "nothing comes any more"
                if telling.socket in ready:
                    assert answer(telling) == b"OK", "SET"
                    is_told = True
                if stepping.socket in ready:
                    left.append(answer(stepping))
                    if left[-1] == b"OK":
                        assert logged(directory, stepped) == 2, "an answer left before all it rests on was written"
                        at_step = is_told
                    else:
                        assert left[-1] == [b"invalidate", [pushed[message].encode()]], f"{left[-1]}"
                        early = logged(directory, told) == 0
            for connection, _ in zip(busy, late):
                assert answer(connection) == b"OK", "SET"
            early_ones[message] |= early
            # A busy machine may have had it in another order.
            return left[0] == b"OK" and at_step == message_first

        attempt.number = 0
        # A message of the shard that the connection is at home on rests on that one's log; one from another core is said as
        # soon as it is known, and waits for what the connection's own core waits for.
        early_ones = [False] * shards
        for message in range(shards):
            step = [shard for shard in range(shards) if shard != message][-2:]
            for message_first in (True, False):
                delays = (0.25, 0.25, 0.5, 1, 2, 4, 8)  # slower until the order comes about; each attempt is checked
                assert any(attempt(step, message, delay, message_first) for delay in delays), "the logs are never in this order"
        assert not all(early_ones), "messages of the own core leave before what they tell of is written"
        client.call("DEBUG", "AOF-FLUSH-SLEEP", "0")
