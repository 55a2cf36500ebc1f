"""A write whose append has failed is acknowledged only once it is stored, and reads continue meanwhile."""

import contextlib
import itertools

import pytest
from cluster_kit import key_in
from persistence_kit import AOF, DEBUG, fail_append, in_threads, info, kill, large_value, set_full, terminate
from support import ErrorReply, encode, readable, wait_until

KEYS = [key_in(slot) for slot in range(4)]
OPTIONS = (*AOF, *DEBUG, "--auto-aof-rewrite-percentage", "0")
VALUE = large_value()
SET_ALL = "for _, key in ipairs(KEYS) do redis.call('SET', key, ARGV[1]) end"
#: Pipelines that give all of KEYS the value VALUE, or only the last one.
WRITES = {
    **{f"set-{at}": [("SET", key, VALUE)] for at, key in enumerate(KEYS)},
    "mset": [("MSET", *(word for key in KEYS for word in (key, VALUE)))],
    "script": [("EVAL", SET_ALL, len(KEYS), *KEYS, VALUE)],
    "script-on-one-shard": [("EVAL", SET_ALL, 1, KEYS[3], VALUE)],
    "pipeline": [("SET", KEYS[3], VALUE), ("GET", "old"), ("PING",)],
}


def fail_pipeline(server, requests):
    writer = server.client()
    writer.socket.sendall(b"".join(encode(*request) for request in requests))
    wait_until(lambda: info(server.client(), "aof_last_write_status") == "err", 20, "the append to fail")
    return writer


def assert_reads_continue(server):
    with server.client(timeout=5) as client:
        assert client.must("MGET", "old", "none") == [b"1", None]
        assert client.must("DBSIZE") >= 1 and client.must("SCAN", 0)
        assert client.must("EVAL", "return redis.call('GET', KEYS[1])", 1, "old") == b"1"
        assert client.pipeline([("MULTI",), ("GET", "old"), ("EXEC",)])[-1] == [b"1"]
        assert client.must("PUBLISH", "channel", "message") == 0
        assert client.call("SET", "refused", 1).startswith(b"MISCONF")
        client.must("EXISTS", *KEYS)


@pytest.mark.shards(1, 4)
@pytest.mark.parametrize("fsync, disk", [("everysec", "fast"), ("no", "fast"), ("everysec", "slow")])
def test_a_reply_waits_until_its_write_is_stored(servers, fsync, disk):
    server = servers.slotwise(*OPTIONS, "--appendfsync", fsync).start()
    client = server.client()
    client.must("SET", "old", 1)
    if disk == "slow":
        client.must("DEBUG", "AOF-FLUSH-SLEEP", 120_000)
    for name, requests in WRITES.items():
        client.must("DEL", *KEYS)
        set_full(server, True)
        with fail_pipeline(server, requests) as writer:
            assert_reads_continue(server)
            assert not readable(writer, 0.15), name
            set_full(server, False)
            assert not isinstance(writer.read()[0].value(), ErrorReply), name
    kill(server)
    assert server.start().client().must("GET", KEYS[3]) == VALUE


@pytest.mark.shards(1, 4)
def test_a_transaction_the_pop_that_it_serves_and_waitaof_wait(servers):
    server = servers.slotwise(*OPTIONS).start()
    client, popper, writer = server.client(), server.client(), server.client()
    popper.send("BLPOP", KEYS[1], 0)
    wait_until(lambda: b"blocked_clients:1" in client.must("INFO", "clients"), 10, "the client to block")
    writer.pipeline([("MULTI",), ("RPUSH", KEYS[1], VALUE), ("SET", KEYS[2], 1)])
    set_full(server, True)
    writer.socket.sendall(encode("EXEC") + encode("WAITAOF", 1, 0, 0))
    wait_until(lambda: info(client, "aof_last_write_status") == "err", 20, "the append to fail")
    assert not readable(writer, 0.3) and not readable(popper)
    set_full(server, False)
    assert [writer.read()[0].value() for _ in range(2)] == [[1, b"OK"], [1, 0]]
    assert popper.read()[0].value()[1] == VALUE


@pytest.mark.shards(2)
@pytest.mark.parametrize("fsync", ["everysec", "always"])
def test_the_connection_is_closed_if_the_disk_stays_full(servers, fsync):
    server = servers.slotwise(*OPTIONS, "--appendfsync", fsync).start()
    earlier_writer = server.client()
    earlier_writer.must("SET", "old", 1)
    set_full(server, True)
    writer = fail_append(server, "SET", "key", VALUE * 3)
    assert readable(writer, 60)
    with pytest.raises(ConnectionError):
        writer.read()
    assert "without a reply" in server.log_tail()
    assert info(earlier_writer, "aof_last_write_status") == "err", "an answered write closes no connection"
    set_full(server, False)
    wait_until(lambda: earlier_writer.call("SET", "new", 1) == b"OK", 20, "writes to resume")


#: More than the journal's preallocated space.
TOO_LARGE = VALUE * 30
OTHER_KEYS = [key_in(slot) for slot in range(16, 32)]


def waiting(server, *requests):
    client = server.client()
    client.socket.sendall(b"".join(encode(*request) for request in requests))
    return client


@pytest.mark.shards(1, 4, 16)
@pytest.mark.parametrize("write", [("SET", KEYS[0], TOO_LARGE), ("MSET", KEYS[0], TOO_LARGE, KEYS[1], 1)], ids=["set", "mset"])
def test_with_always_only_the_reads_of_unstored_writes_wait(servers, write):
    server = servers.slotwise(*OPTIONS, "--appendfsync", "always").start()
    server.client().must("MSET", *(word for key in OTHER_KEYS for word in (key, 1)))
    server.client().must("DEBUG", "SET-ACTIVE-EXPIRE", 0)
    server.client().must("SET", KEYS[2], 1, "PX", 1)
    set_full(server, True)
    writer = fail_append(server, *write)
    other, changed = ("GET", OTHER_KEYS[0]), ("EXISTS", KEYS[0])
    pipelines = [[changed], [other, changed], [changed, other], [("EXISTS", OTHER_KEYS[1], KEYS[0])], [("DBSIZE",), other],
                 [("EVAL", "return redis.call('EXISTS', ARGV[1])", 1, OTHER_KEYS[0], KEYS[0]), other]]
    readers = [waiting(server, *requests) for requests in pipelines]
    expirer = waiting(server, ("GET", KEYS[2]))  # its deletion is appended after the failure
    for _ in range(4):  # on several cores
        with server.client(timeout=5) as client:
            assert [client.must("GET", key) for key in OTHER_KEYS] == [b"1"] * len(OTHER_KEYS)
            assert client.pipeline([("GET", key) for key in OTHER_KEYS] * 10) == [b"1"] * 10 * len(OTHER_KEYS)
            assert client.must("MGET", *OTHER_KEYS) == [b"1"] * len(OTHER_KEYS)
            assert client.call("PING").startswith(b"MISCONF") and client.call("SET", "refused", 1).startswith(b"MISCONF")
            assert client.must("INFO") and client.must("CONFIG", "GET", "dir") and client.must("CONFIG", "SET", "timeout", 0)
            assert client.must(*other) == b"1"
    assert not readable(writer, 0.2) and not readable(expirer)
    for reader, requests in zip(readers, pipelines):
        if requests[0] == other and readable(reader):
            assert reader.read()[0].value() == b"1"
        assert not readable(reader), requests
    set_full(server, False)
    assert writer.read()[0].value() == b"OK" and readers[0].read()[0].value() == 1


@pytest.mark.shards(1, 4)
def test_with_always_an_unstored_flush_delays_all_reads(servers):
    server = servers.slotwise(*OPTIONS, "--appendfsync", "always", "--save", "").start()
    server.client().must("SET", OTHER_KEYS[0], 1)
    set_full(server, True)
    fail_append(server, "EVAL", "redis.call('FLUSHALL') redis.call('SET', KEYS[1], ARGV[1])", 1, KEYS[0], TOO_LARGE)
    reader = waiting(server, ("GET", OTHER_KEYS[0]))
    assert not readable(reader, 0.3)
    set_full(server, False)
    assert reader.read()[0].value() is None


@pytest.mark.shards(1, 4)
def test_a_shutdown_does_not_answer_a_write_that_it_cannot_store(servers):
    server = servers.slotwise(*OPTIONS, "--save", "").start()
    set_full(server, True)
    writer = fail_append(server, "SET", KEYS[1], VALUE)
    assert terminate(server) == 1
    with pytest.raises(ConnectionError):
        writer.read()


@pytest.mark.shards(2)
def test_a_write_that_the_end_of_the_aof_drops_is_not_answered(servers):
    server = servers.slotwise(*OPTIONS, "--save", "").start()
    set_full(server, True)
    writer = fail_append(server, "SET", KEYS[1], VALUE)
    server.client().must("CONFIG", "SET", "appendonly", "no")
    with pytest.raises(ConnectionError):
        writer.read()


@pytest.mark.shards(1, 4)
def test_no_acknowledged_write_is_lost_while_the_disk_fills_and_empties(servers):
    server = servers.slotwise(*OPTIONS).start()
    acknowledged = []

    def write(kind):
        def job(stop):
            with contextlib.suppress(OSError), server.client() as client:
                for number in itertools.count():
                    keys = [f"{kind}:{number}:{part}" for part in range(3)]
                    requests = {
                        "set": [("SET", key, "v" * 500) for key in keys],
                        "mset": [("MSET", *(word for key in keys for word in (key, "v" * 500)))],
                        "eval": [("EVAL", SET_ALL, len(keys), *keys, "v" * 500)],
                        "exec": [("MULTI",), *(("SET", key, "v" * 500) for key in keys), ("EXEC",)],
                    }[kind]
                    if not any(isinstance(reply, ErrorReply) for reply in client.pipeline(requests)):
                        acknowledged.extend(keys)
                    if stop.is_set():
                        return
        return job

    with in_threads(server, *map(write, ["set", "mset", "eval", "exec"])):
        client = server.client()
        for _ in range(4):
            set_full(server, False)
            wanted = len(acknowledged) + 300
            wait_until(lambda wanted=wanted: len(acknowledged) > wanted, 30, "writes")
            set_full(server, True)
            wait_until(lambda: info(client, "aof_last_write_status") == "err", 30, "an append to fail")
        kill(server)
    assert server.start().client().must("EXISTS", *acknowledged) == len(acknowledged)


@pytest.mark.shards(1, 4)
def test_always_reveals_no_unstored_write_while_the_disk_fills_and_empties(servers):
    server = servers.slotwise(*OPTIONS, "--appendfsync", "always").start()
    seen = dict.fromkeys(KEYS, 0)

    def write(keys):
        def job(stop):
            with contextlib.suppress(OSError), server.client() as client:
                while not stop.is_set():
                    client.pipeline([("MULTI",), *(("INCR", key) for key in keys), ("SET", "large", VALUE), ("EXEC",)])
        return job

    def read(key):
        def job(stop):
            while not stop.is_set():
                with contextlib.suppress(OSError), server.client(timeout=0.2) as client:
                    while not stop.is_set():
                        seen[key] = int(client.pipeline([("GET", OTHER_KEYS[0]), ("GET", key)])[1] or 0)
        return job

    def has_failed():
        with contextlib.suppress(TimeoutError), server.client(timeout=0.5) as client:
            return info(client, "aof_last_write_status") == "err"

    with in_threads(server, write(KEYS[:1]), write(KEYS[1:]), *map(read, KEYS)):
        for _ in range(3):
            set_full(server, False)
            wanted = max(seen.values()) + 20
            wait_until(lambda wanted=wanted: min(seen.values()) > wanted, 60, "writes")
            set_full(server, True)
            wait_until(has_failed, 30, "an append to fail")
        readable(waiting(server, ("DBSIZE",)), 0.6)  # meanwhile the readers try again
        kill(server)
    recovered = server.start().client().must("MGET", *KEYS)
    assert all(int(value) >= seen[key] for key, value in zip(KEYS, recovered))
