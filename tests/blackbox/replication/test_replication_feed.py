"""The replica's side byte by byte, fed by a primary made by hand: handshake, acknowledgements, odd streams, bad input."""

import os
import re
import threading
import time
from pathlib import Path

import pytest
from process_kit import resident_bytes
from replication_helpers import REPLID, fed, good
from replication_kit import GETACK, NO_PINGS, PING, FakePrimary, FakeReplica, Wire, snapshot, starts, wait_same
from support import WAIT_SECONDS_MIN, encode, readable, wait_until

pytestmark = pytest.mark.ends("replica")
not_for_redis = pytest.mark.ends("replica", only=lambda _, replica: replica != "r")

OTHER = "fedcba9876543210fedcba9876543210fedcba98"


def applied(replica):
    return int(replica.info()["slave_repl_offset"])


# --- handshake ---------------------------------------------------------------------------------------------------------------------

def test_the_handshake_is_what_primaries_expect(topology):
    primary, replica, link = fed(topology)
    words = [one for one in link.requests]
    assert words[0] == [b"PING"]
    assert words[1] == [b"REPLCONF", b"listening-port", b"%d" % replica.port]
    assert words[2][:5] == [b"REPLCONF", b"capa", b"eof", b"capa", b"psync2"]
    psync = words[-1]
    assert psync[0] == b"PSYNC" and len(psync) == 3, str(psync)
    assert psync[1:] == [b"?", b"-1"] or (re.fullmatch(rb"[0-9a-f]{40}", psync[1]) and psync[2] == b"1"), str(psync)
    assert link.bytes_in.startswith(b"*1\r\n$4\r\nPING\r\n*3\r\n$8\r\nREPLCONF\r\n$14\r\nlistening-port\r\n"), str(link.bytes_in[:100])
    assert replica.must("GET", "new") == b"1"
    found = replica.info()
    assert (found["master_replid"], found["master_repl_offset"], found["master_replid2"]) == (REPLID, "100", "0" * 40)
    assert replica.must("ROLE") == [b"slave", b"127.0.0.1", primary.port, b"connected", 100]


def test_passwords_and_addresses_are_told_in_order(topology):
    _, _, link = fed(topology, None, "--masterauth", "pw", "--masteruser", "joe", "--replica-announce-ip", "1.2.3.4", "--replica-announce-port", "77")
    words = [one for one in link.requests if one[0] != b"PING"]
    assert words[0] == [b"AUTH", b"joe", b"pw"]
    assert words[1] == [b"REPLCONF", b"listening-port", b"77"]
    assert words[2] == [b"REPLCONF", b"ip-address", b"1.2.3.4"]
    assert words[3][:2] == [b"REPLCONF", b"capa"]


def test_a_primary_that_knows_little_is_followed(topology):
    """Errors to REPLCONF are no reason to give up, nor is -NOAUTH to PING."""
    def behave(link):
        link.handshake({b"PING": b"-NOAUTH Authentication required.\r\n", b"REPLCONF": b"-ERR unknown command\r\n"})
        link.full(REPLID, 5, snapshot([("k", "v")]))
        link.stays = True
    _, replica, _ = fed(topology, behave)
    assert replica.must("GET", "k") == b"v"


def test_an_answer_to_psync_that_is_unknown_falls_back_to_sync(topology):
    def behave(link):
        link.handshake()
        link.raw(b"-ERR unknown command 'PSYNC'\r\n")
        assert link.handshake()[0].upper() == b"SYNC", "SYNC after an error to PSYNC"
        link.transfer(snapshot([("k", "v")]))
        link.raw(encode("SET", "by", "stream"))
        link.stays = True
    _, replica, link = fed(topology, behave)
    assert link.inline_sync, "SYNC was sent"
    assert replica.must("GET", "k") == b"v"
    wait_until(lambda: replica.must("GET", "by") == b"stream", 5, "the stream")


def test_refusals_that_pass_are_tried_again(topology):
    answers = [b"-LOADING Redis is loading the dataset in memory\r\n", b"-NOMASTERLINK Can't SYNC while not connected with my master\r\n"]
    checked = threading.Event()

    def behave(link):
        if link.number == 0:
            link.request()
            link.raw(b"-LOADING later\r\n")  # to PING
            return
        link.handshake()
        if link.number <= len(answers):
            link.raw(answers[link.number - 1])
            assert link.closed(), "the link after a refusal"
            return
        checked.wait(WAIT_SECONDS_MIN)
        link.full(REPLID, 5, snapshot([("k", "v")]))
        link.stays = True
    replica = topology.replica()
    replica.must("SET", "old", 1)
    primary = topology.keep(FakePrimary(behave))
    replica.must("REPLICAOF", "127.0.0.1", primary.port)
    primary.wait_link(2)
    assert replica.must("GET", "old") == b"1"
    checked.set()
    primary.wait_link(3)
    replica.wait_up()
    assert replica.must("KEYS", "*") == [b"k"]
    assert primary.problems == []


# --- transfers ---------------------------------------------------------------------------------------------------------------------

@pytest.mark.parametrize("diskless", [False, True], ids=["length", "mark"])
@pytest.mark.parametrize("load", ["disabled", "swapdb", "on-empty-db"])
def test_both_forms_of_transfer_are_taken(topology, diskless, load):
    keys = [(f"k:{n}", "x" * (n % 300)) for n in range(2000)]
    _, replica, _ = fed(topology, None, "--repl-diskless-load", load, keys=keys, diskless=diskless,
                        stream=encode("SET", "after", "1"))
    wait_until(lambda: replica.must("EXISTS", "after"), 5, "the stream")
    assert replica.must("DBSIZE") == 2001, f"keys, diskless {diskless}, {load}"
    assert replica.must("GET", "k:299") == b"x" * 299


@pytest.mark.parametrize("slow", ["answer", "snapshot", "transfer"])
def test_newlines_keep_a_slow_primary_alive(topology, slow):
    """One phase outlasts repl-timeout: the wait for the answer to PSYNC, the wait for the snapshot, or its transfer."""
    def behave(link):
        link.handshake()
        data = b"$%d\r\n" % len(rdb) + rdb
        for phase, parts in (
            ("answer", [b"\n"] * 70 + [b"+FULLRESYNC %s 7\r\n" % REPLID.encode()]),
            ("snapshot", [b"\n"] * 70),
            ("transfer", [data[len(data) * n // 70:len(data) * (n + 1) // 70] for n in range(70)]),
        ):
            for part in parts:
                link.raw(part)
                time.sleep(0.1 if phase == slow else 0)
        while True:  # until the test closes the link
            link.raw(PING)
            time.sleep(0.1)
    rdb = snapshot([(f"k:{n}", "v") for n in range(100)])
    replica = topology.replica(None, "--repl-timeout", "5")
    primary = topology.keep(FakePrimary(behave))
    replica.must("REPLICAOF", "127.0.0.1", primary.port)
    replica.wait_up()
    assert (replica.must("DBSIZE"), len(primary.links)) == (100, 1), "keys and connections"


def test_a_transfer_shows_its_progress(topology):
    def behave(link):
        link.handshake()
        link.raw(b"+FULLRESYNC %s 7\r\n$%d\r\n" % (REPLID.encode(), len(rdb)) + rdb[:len(rdb) // 2])
        link.stays = True
    rdb = snapshot([(f"k:{n}", "v" * 100) for n in range(5000)])
    replica = topology.replica()
    primary = topology.keep(FakePrimary(behave))
    began = time.monotonic()
    replica.must("REPLICAOF", "127.0.0.1", primary.port)
    assert primary.wait_link(0).done.wait(WAIT_SECONDS_MIN)
    half = len(rdb) // 2
    wait_until(lambda: replica.info().get("master_sync_read_bytes") == str(half), 10, "half of the bytes in INFO")
    found = replica.info()
    assert (found["master_sync_in_progress"], found["master_sync_total_bytes"], found["master_sync_left_bytes"]) == \
        ("1", str(len(rdb)), str(len(rdb) - half))
    assert found["master_sync_perc"] == f"{100 * half / len(rdb):.2f}"
    assert int(found["master_sync_last_io_seconds_ago"]) <= time.monotonic() - began + 1, str(found)
    assert replica.must("ROLE")[3] == b"sync"
    primary.links[0].raw(rdb[half:])
    replica.wait_up()
    assert replica.info()["master_sync_in_progress"] == "0"
    assert replica.must("DBSIZE") == 5000


def test_a_primary_that_falls_silent_in_a_transfer_is_dropped(topology):
    def behave(link):
        link.stays = True
        link.handshake()
        if link.number == 0:
            return  # silent after PSYNC
        link.raw(b"+FULLRESYNC %s 7\r\n$%d\r\nREDIS" % (REPLID.encode(), 1000))
        if link.number >= 2:
            checked.wait(WAIT_SECONDS_MIN)
            link.raw(rdb[5:])
    checked = threading.Event()
    rdb = snapshot([("k", "v" * (1000 - len(snapshot([("k", "v" * 100)])) + 100))])
    assert len(rdb) == 1000
    replica = topology.replica(None, "--repl-timeout", "2")
    replica.must("SET", "old", 1)
    primary = topology.keep(FakePrimary(behave))
    replica.must("REPLICAOF", "127.0.0.1", primary.port)
    primary.wait_link(1)
    assert replica.must("GET", "old") == b"1", "the old data"
    primary.wait_link(2)
    replica.config(repl_timeout=60)
    checked.set()
    assert primary.links[0].closed() and primary.links[1].closed(), "the links dropped"
    replica.wait_up()
    assert replica.must("KEYS", "*") == [b"k"]


# --- the stream ----------------------------------------------------------------------------------------------------------------------

def test_acknowledgements_come_each_second_and_when_asked(topology):
    _, replica, link = fed(topology, offset=1000)
    link.wait_ack(1000)
    command = encode("SET", "a", "1")
    link.raw(command)
    assert link.wait_ack(1000 + len(command)) == 1000 + len(command)
    now = 1000 + len(command)
    for _ in range(3):
        now += len(PING)
        began = time.monotonic()
        link.raw(PING + GETACK)
        while (words := link.request())[:2] != [b"REPLCONF", b"ACK"] or int(words[2]) < now:
            pass
        assert int(words[2]) == now, "the answer to GETACK leaves out its own bytes, unlike the periodic acknowledgement"
        now += len(GETACK)
    assert link.wait_ack(now) == now, "the next one has them"
    for _ in range(3):
        words = link.request()
        assert (words[:2], int(words[2])) == ([b"REPLCONF", b"ACK"], now)
    assert time.monotonic() - began > 1.5, "no more than one a second"
    assert applied(replica) == now


def test_a_transaction_counts_when_it_ends(topology):
    _, replica, link = fed(topology, offset=1000)
    start = encode("MULTI") + encode("SET", "a", "1") + encode("SELECT", 3) + encode("SET", "b", "2")
    link.raw(start)
    link.wait_ack(1000)
    wait_until(lambda: int(replica.info()["slave_read_repl_offset"]) >= 1000 + len(start), 5, "the replica to read it")
    time.sleep(1.2)
    assert (applied(replica), replica.must("GET", "a")) == (1000, None), "in the middle of a transaction"
    assert int(replica.info()["slave_read_repl_offset"]) == 1000 + len(start)
    link.raw(encode("EXEC") + encode("SET", "c", "3"))
    total = len(start) + len(encode("EXEC")) + len(encode("SET", "c", "3"))
    wait_until(lambda: applied(replica) == 1000 + total, 5, "the offset after EXEC")
    assert replica.must("GET", "a") == b"1"
    replica.must("SELECT", 3)
    assert replica.must("MGET", "b", "c") == [b"2", b"3"], "the database selected inside stays"
    replica.must("SELECT", 0)


@not_for_redis
def test_a_save_that_waits_behind_a_shutdown_does_not_crash_it(topology):
    _, replica, link = fed(topology)
    link.raw(encode("SET", "a", "1") + encode("MULTI") + encode("INCR", "a"))  # snapshots wait for EXEC
    wait_until(lambda: replica.must("GET", "a") == b"1", 5, "the stream")
    with replica.client() as stopper, replica.client() as saver:
        for client, command in ((stopper, ("SHUTDOWN", "SAVE")), (saver, ("BGSAVE",))):
            client.must("PING")  # consumes TLS session tickets
            client.send(*command)
            assert not readable(client, 0.2)
        link.raw(encode("EXEC"))
        assert replica.server.process.wait(WAIT_SECONDS_MIN) == 0


def test_a_link_lost_within_a_transaction_resumes_before_it(topology):
    def behave(link):
        link.handshake()
        if link.number == 0:
            link.full(REPLID, 1000, snapshot([("a", "0")]))
        else:
            link.raw(b"+CONTINUE\r\n")
        link.stays = True
    primary, replica, link = fed(topology, behave)
    first = encode("SET", "a", "1")
    link.raw(first + encode("MULTI") + encode("INCR", "a") + encode("INCR", "a"))
    wait_until(lambda: replica.must("GET", "a") == b"1", 5, "what comes before")
    time.sleep(0.2)
    link.socket.shutdown(2)
    link = primary.wait_link(1)
    assert link.done.wait(WAIT_SECONDS_MIN)
    assert link.psync == [b"PSYNC", REPLID.encode(), b"%d" % (1001 + len(first))], "where it asks to go on"
    link.raw(encode("MULTI") + encode("INCR", "a") + encode("INCR", "a") + encode("EXEC"))
    wait_until(lambda: replica.must("GET", "a") == b"3", 5, "the transaction, once")


def test_a_link_lost_within_a_command_resumes_before_it(topology):
    def behave(link):
        link.handshake()
        if link.number == 0:
            link.full(REPLID, 1000, snapshot([("a", "0")], stream_db=0))
        else:
            link.raw(b"+CONTINUE %s\r\n" % (REPLID if link.number == 1 else OTHER).encode())
        link.stays = True
    primary, replica, link = fed(topology, behave)
    whole = encode("SELECT", 4) + encode("INCR", "n")
    link.raw(whole + encode("SET", "n", "x" * 100)[:50])
    replica.must("SELECT", 4)
    wait_until(lambda: replica.must("GET", "n") == b"1", 5, "what comes before")
    link.socket.shutdown(2)
    link = primary.wait_link(1)
    assert link.done.wait(WAIT_SECONDS_MIN)
    assert link.psync[2] == b"%d" % (1001 + len(whole)), "where it asks to go on"
    link.raw(encode("INCR", "n"))
    wait_until(lambda: replica.must("GET", "n") == b"2", 5, "the same database as before")
    # A history that goes on under another name.
    link.socket.shutdown(2)
    link = primary.wait_link(2)
    assert link.done.wait(WAIT_SECONDS_MIN)
    at = 1000 + len(whole) + len(encode("INCR", "n"))
    assert link.psync[1:] == [REPLID.encode(), b"%d" % (at + 1)]
    replica.wait_up()
    found = replica.info()
    assert (found["master_replid"], found["master_replid2"], int(found["second_repl_offset"])) == (OTHER, REPLID, at + 1)


def test_the_snapshot_names_the_database_of_the_stream(topology):
    _, replica, _ = fed(topology, stream_db=3, stream=encode("SET", "k", "v"))
    replica.must("SELECT", 3)
    wait_until(lambda: replica.must("GET", "k") == b"v", 5, "the write in database 3")


def test_streams_of_other_servers_are_understood(topology):
    future = 4_000_000_000_000
    stream = [
        (b"SELECT", b"0"), (b"zadd", b"geo", b"nx", b"ch", b"3479099956230698", b"P"), (b"RPUSH", b"l", b"1", b"2", b"3"),
        (b"lmove", b"l", b"l2", b"left", b"right"), (b"SADD", b"s", b"1", b"2", b"3", b"4"), (b"SREM", b"s", b"1", b"2"), (b"UNLINK", b"none", b"new"),
        (b"MULTI",), (b"SELECT", b"2"), (b"SET", b"in2", b"1"), (b"SELECT", b"0"), (b"SET", b"in0", b"1"), (b"EXEC",),
        (b"MULTI",), (b"EXEC",), (b"MULTI",), (b"PUBLISH", b"c", b"m"), (b"EXEC",), (b"ping",), (b"PING",),
        (b"XADD", b"x", b"MAXLEN", b"=", b"5", b"1-1", b"f", b"v"),
        (b"XADD", b"x", b"MINID", b"=", b"1-1", b"LIMIT", b"5", b"2-1", b"f", b"v"), (b"XGROUP", b"CREATE", b"x", b"g", b"0"),
        (b"XCLAIM", b"x", b"g", b"c", b"0", b"1-1", b"TIME", b"1700000000000", b"RETRYCOUNT", b"1", b"FORCE", b"JUSTID", b"LASTID", b"1-1"),
        (b"XGROUP", b"SETID", b"x", b"g", b"2-1", b"ENTRIESREAD", b"2"), (b"XGROUP", b"CREATECONSUMER", b"x", b"g", b"idle"),
        (b"SET", b"k", b"v", b"PXAT", b"%d" % future), (b"PEXPIREAT", b"in0", b"%d" % future), (b"SET", b"gone", b"v", b"PXAT", b"1"), (b"DEL", b"gone"),
        (b"SET", b"f", b"10.5", b"KEEPTTL"), (b"SET", b"k2", b"v", b"GET"), (b"SET", b"late", b"v", b"PXAT", b"1000"), (b"HSET", b"h", b"f", b"6.5"),
        (b"MSET", *[b"%c:%d" % (c, n) for n in range(30) for c in b"kv"]), (b"COPY", b"k", b"k", b"DB", b"5", b"REPLACE"), (b"SWAPDB", b"5", b"6"),
        (b"LPOP", b"l", b"1"),
        (b"FUNCTION", b"LOAD", b"#!lua name=l\nredis.register_function{function_name='f', callback=function() return 7 end, flags={'no-writes'}}"),
        (b"SET", b"\x00\r\n", b""), (b"SET", b"", b"\xff" * 100_000), (b"PFADD", b"hll", b"a", b"b"), (b"PFCOUNT", b"hll"),
        (b"DEL", b"none at all"), (b"SPUBLISH", b"c", b"m"), (b"SELECT", b"9"), (b"SET", b"last", b"1"), (b"SELECT", b"0"),
    ]
    data = b"".join(encode(*one) for one in stream)
    _, replica, link = fed(topology, offset=0)
    for start in range(0, len(data), 7777):  # commands are cut anywhere
        link.raw(data[start:start + 7777])
        time.sleep(0.01)
    wait_until(lambda: applied(replica) == len(data), 10, f"the offset {len(data)}")
    with replica.client() as client:
        assert client.must("ZCARD", "geo") == 1
        assert (client.must("LRANGE", "l2", 0, -1), client.must("LRANGE", "l", 0, -1)) == ([b"1"], [b"3"])
        assert sorted(client.must("SMEMBERS", "s")) == [b"3", b"4"]
        assert client.must("MGET", "new", "in0", "k", "gone", "f", "k2", "late", b"\x00\r\n") == \
            [None, b"1", b"v", None, b"10.5", b"v", None, b""]
        assert (client.must("PEXPIRETIME", "k"), client.must("PEXPIRETIME", "in0")) == (future, future)
        assert client.must("STRLEN", "") == 100_000
        assert client.must("XPENDING", "x", "g")[0] == 1
        assert client.must("XINFO", "GROUPS", "x")[0][7] == b"2-1", "last-delivered-id"
        assert client.must("FCALL_RO", "f", 0) == 7
        assert client.must("MGET", "k:0", "k:29") == [b"v:0", b"v:29"]
        client.must("SELECT", 2)
        assert client.must("GET", "in2") == b"1"
        client.must("SELECT", 6)
        assert client.must("GET", "k") == b"v"
        client.must("SELECT", 9)
        assert client.must("GET", "last") == b"1"
    assert replica.info("stats")["unexpected_error_replies"] == "0", "commands that failed"


def test_keys_expire_by_the_primarys_word_alone(topology):
    _, replica, link = fed(topology, offset=0)
    past = b"%d" % (int(time.time() * 1000) - 1000)
    data = encode("SET", "k", "v") + encode("PEXPIREAT", "k", past) + encode("SET", "m", "v", "PXAT", past)
    link.raw(data)
    wait_until(lambda: applied(replica) == len(data), 5, "the offset")
    assert (replica.must("GET", "k"), replica.must("EXISTS", "m"), replica.must("DBSIZE")) == (None, 0, 3), "hidden but there"
    # For the primary they are still there.
    more = encode("APPEND", "k", "w") + encode("PERSIST", "k") + encode("RENAME", "m", "m2") + encode("PERSIST", "m2")
    link.raw(more)
    wait_until(lambda: applied(replica) == len(data + more), 5, "the offset")
    assert (replica.must("GET", "k"), replica.must("GET", "m2")) == (b"vw", b"v"), "the stream's view"


def test_a_stream_that_fails_is_told_and_gone_on_with(topology):
    _, replica, link = fed(topology, offset=0)
    data = encode("SET", "k", "v") + encode("LPUSH", "k", "1") + encode("NOSUCHCOMMAND", "x") + encode("SET", "after", "1")
    link.raw(data)
    wait_until(lambda: replica.must("GET", "after") == b"1", 5, "what follows")
    assert int(replica.info("stats")["unexpected_error_replies"]) >= 1, "unexpected_error_replies"
    wait_until(lambda: applied(replica) == len(data), 5, "the offset")
    replica.logged("== CRITICAL == This replica is sending an error to its master")


def test_a_stream_that_fails_ends_the_replica_where_that_is_configured(topology):
    _, replica, link = fed(topology, None, "--propagation-error-behavior", "panic-on-replicas", offset=0)
    replica.must("CONFIG", "SET", "replica-read-only", "no")
    link.raw(encode("NOSUCHCOMMAND", "x") + encode("SET", "after", "1"))
    wait_until(lambda: replica.must("GET", "after") == b"1", 5, "a writable replica goes on")
    replica.must("CONFIG", "SET", "replica-read-only", "yes")
    replica.server.may_crash = True
    link.raw(encode("NOSUCHCOMMAND", "x"))
    wait_until(lambda: not replica.alive(), 10, "the replica's end")


def test_requests_of_the_stream_are_not_answered(topology):
    _, replica, link = fed(topology, offset=0)
    link.wait_ack(0)
    data = encode("GET", "new") + encode("PING") + encode("INFO") + encode("SET", "after", "1")
    link.raw(data)
    wait_until(lambda: replica.must("GET", "after") == b"1", 5, "the write")
    complete = 0
    while complete < 2:
        words = link.request()
        assert words[:2] == [b"REPLCONF", b"ACK"], "what the replica says"
        complete += int(words[2]) == len(data)


def test_the_stream_is_passed_on_byte_for_byte(topology):
    _, replica, link = fed(topology, lambda link: good(offset=500, stream_db=2)(link) if link.number == 0 else None, *NO_PINGS)
    sub = topology.keep(FakeReplica(replica).sync())
    assert (sub.replid, sub.offset) == (REPLID, 500)
    data = (PING + encode("set", "k", "v") + encode("MULTI") + encode("SELECT", 7) + encode("Set", "x", "1") + encode("EXEC") + GETACK
            + encode("SET", "big", "y" * 200_000) + encode("DEL", "none") + encode("SET", "end", "1"))
    for start in range(0, len(data), 999):
        link.raw(data[start:start + 999])
    assert sub.exactly(len(data)) == data, "the bytes passed on"
    assert int(replica.info()["master_repl_offset"]) == 500 + len(data)
    link.socket.shutdown(2)
    replica.must("REPLICAOF", "NO", "ONE")
    assert sub.closed(), "a promotion disconnects sub-replicas"
    again = topology.keep(FakeReplica(replica))
    starts(again.psync(REPLID, 501 + len(data)), b"+CONTINUE ", "and they resume")
    with replica.client() as client:
        client.must("SET", "own", "1")
    assert [again.next(), again.next()] == [[b"SELECT", b"0"], [b"SET", b"own", b"1"]]


# --- bad input -----------------------------------------------------------------------------------------------------------------------

def misfed(topology, wrong, *extra, load="disabled", links=1, seconds=20):
    """A replica with data meets a primary that goes wrong `links` times and then behaves."""
    released = []

    def behave(link):
        if link.number < links:
            wrong(link)
        elif not released:
            link.close()  # nothing more, until the test has looked
        else:
            good()(link)
    replica = topology.replica(None, "--repl-diskless-load", load, *extra)
    replica.must("SET", "old", 1)
    primary = topology.keep(FakePrimary(behave))
    replica.must("REPLICAOF", "127.0.0.1", primary.port)
    wait_until(lambda: len(primary.links) > links, seconds, "the replica to try again")
    assert replica.must("PING") == b"PONG", "the replica answers"
    assert replica.must("GET", "old") == b"1", "the old data"
    assert replica.info()["master_link_status"] == "down"
    released.append(True)
    replica.wait_up()
    assert replica.must("KEYS", "*") == [b"new"]
    assert primary.problems == [], "what went wrong in the primary made by hand"
    return replica


@pytest.mark.parametrize("garbage", [b"\x16\x03\x01\x02\x00\x01garbage\r\n", b"HTTP/1.1 400 Bad Request\r\n\r\n"], ids=["tls", "http"])
def test_garbage_instead_of_answers_is_no_primary(topology, garbage):
    misfed(topology, lambda link: (link.request(), link.raw(garbage)))


def test_garbage_instead_of_a_snapshot_leaves_the_data(topology):
    def behave(link):
        link.handshake()
        link.raw(b"+FULLRESYNC %s 5\r\n+no length\r\n" % REPLID.encode())
        link.closed()
    misfed(topology, behave)


@pytest.mark.parametrize("answer", [b"+FULLRESYNC\r\n", b"+FULLRESYNC short 5\r\n"], ids=["no_id", "short_id"])
def test_an_odd_answer_to_psync_leaves_the_data(topology, answer):
    def behave(link):
        link.handshake()
        link.raw(answer)
        link.closed(3)
    misfed(topology, behave)


@pytest.mark.parametrize("load", ["disabled", "swapdb"])
def test_a_snapshot_cut_short_leaves_the_data(topology, load):
    rdb = snapshot([(f"k:{n}", "v" * 50) for n in range(1000)])

    def behave(link):
        link.handshake()
        link.raw(b"+FULLRESYNC %s 5\r\n$%d\r\n" % (REPLID.encode(), len(rdb)) + rdb[:-500])
    misfed(topology, behave, load=load)


@pytest.mark.parametrize("load", ["disabled", "swapdb"])
def test_a_marked_snapshot_cut_short_leaves_the_data(topology, load):
    rdb = snapshot([(f"k:{n}", "v" * 50) for n in range(1000)])

    def behave(link):
        link.handshake()
        link.raw(b"+FULLRESYNC %s 5\r\n$EOF:" % REPLID.encode() + b"m" * 40 + b"\r\n" + rdb[:-500])
    misfed(topology, behave, load=load)


def corrupt(how):
    rdb = bytearray(snapshot([(f"k:{n}", "v" * 50) for n in range(1000)]))
    if how == "checksum":
        rdb[-8:] = b"\x01\x02\x03\x04\x05\x06\x07\x08"
    elif how == "magic":
        rdb[:5] = b"RUDIS"
    elif how == "version":
        rdb[5:9] = b"0099"
    elif how == "opcode":
        rdb[rdb.index(b"k:500") - 2] = 0x6b
    elif how == "cut":
        del rdb[-3000:]
    return bytes(rdb)


def corrupted(topology, how, load):
    rdb = corrupt(how)

    def behave(link):
        link.handshake()
        link.full(REPLID, 5, rdb, diskless=load != "disabled")
        if how != "cut" or load == "disabled":  # else the parser may take the end mark for data, and wait for more until repl-timeout
            link.closed()
    misfed(topology, behave, load=load)


@pytest.mark.parametrize("how", ["magic", "version", "opcode"])
def test_a_wrong_snapshot_from_the_socket_is_dropped_and_asked_for_again(topology, how):
    corrupted(topology, how, "swapdb")


@not_for_redis  # it exits on a wrong checksum
@pytest.mark.parametrize("how", ["checksum", "cut"])
def test_a_snapshot_from_the_socket_with_a_wrong_end_is_dropped_and_asked_for_again(topology, how):
    corrupted(topology, how, "swapdb")


@not_for_redis  # it exits on a file that does not load
@pytest.mark.parametrize("how", ["checksum", "magic", "version", "opcode", "cut"])
def test_a_wrong_snapshot_by_file_does_not_end_the_replica(topology, how):
    corrupted(topology, how, "disabled")


@not_for_redis  # it has flushed its data when it finds out
@pytest.mark.parametrize(("load", "log"), [("disabled", "no"), ("disabled", "yes"), ("swapdb", "no")], ids=["file", "file-aof", "swapdb"])
def test_a_copy_of_a_newer_server_costs_a_replica_nothing(topology, load, log):
    rdb = snapshot([("new", "1")]).replace(b"REDIS0010", b"REDIS0016")
    assert rdb.startswith(b"REDIS0016"), str(rdb[:9])
    attempts = []

    def behave(link):
        attempts.append(time.monotonic())
        link.handshake()
        link.full(REPLID, 5, rdb, diskless=link.number % 2 == 0)
        link.closed()
    replica = topology.replica(None, "--repl-diskless-load", load, "--appendonly", log)
    replica.must("SET", "old", 1)
    replica.must("SAVE")
    file = os.path.join(replica.server.dir, "dump.rdb")
    before = Path(file).read_bytes()
    primary = topology.keep(FakePrimary(behave))
    replica.must("REPLICAOF", "127.0.0.1", primary.port)
    replica.logged("can't handle RDB format version 16")
    time.sleep(5)
    primary.wait_link(1)
    assert sum(at < attempts[0] + 5 for at in attempts) < 4, "full syncs in the first five seconds"
    assert (replica.must("GET", "old"), Path(file).read_bytes() == before) == (b"1", True), "the old data, and their file"
    wait_until(lambda: not any("temp" in name for name in os.listdir(replica.server.dir)), 10, "temporary files to be removed")
    replica.end(9)
    replica.start()
    assert replica.must("GET", "old") == b"1", "the old data after a start"


@not_for_redis  # it allocates as much as the number says, and exits when that fails
def test_an_endless_bulk_in_the_stream_does_not_take_all_memory(topology):
    _, replica, link = fed(topology, offset=0)
    before = resident_bytes(replica.pid)
    link.raw(b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$900000000000\r\n" + b"x" * 1_000_000)
    time.sleep(0.5)
    assert replica.must("PING") == b"PONG"
    assert resident_bytes(replica.pid) < before + 100_000_000, "memory for what has not come"


def test_an_endless_request_line_is_refused(topology):
    _, replica, link = fed(topology, offset=0)
    link.socket.settimeout(2)  # a peer that closes with a full receive window sends no reset
    try:
        for _ in range(200):
            link.raw(b"x" * 65536)
        link.closed()
    except OSError:
        pass
    wait_until(lambda: len(link.owner.links) > 1, 10, "the link to be closed")
    replica.wait_up()  # it is sent all anew, and says LOADING meanwhile
    assert replica.must("PING") == b"PONG"
    assert replica.must("GET", "new") == b"1"


@pytest.mark.parametrize("bad", [b"SET k v\r\n", b"*1\r\n+PING\r\n", b"*abc\r\n", b"*2\r\n$3\r\nGET\r\n$-5\r\n", b"\x01\x02\x03\r\n"],
                         ids=["inline", "no_bulk", "bad_count", "negative_length", "binary"])
def test_inline_and_malformed_data_end_the_link(topology, bad):
    primary, replica, link = fed(topology, lambda link: good(offset=0)(link) if link.number == 0 else None)
    link.raw(encode("SET", "a", "1") + bad)
    assert link.closed(), f"the link after {bad}"
    wait_until(lambda: len(primary.links) > 1, 10, "the replica's return")
    assert (replica.must("GET", "a"), replica.must("GET", "new")) == (b"1", b"1"), "the data"


def test_a_primary_that_is_the_replica_itself_harms_nobody(topology):
    replica = topology.replica()
    replica.must("SET", "a", 1)
    replica.must("REPLICAOF", "127.0.0.1", replica.port)
    time.sleep(1.5)
    assert replica.must("GET", "a") == b"1"
    assert replica.info()["master_link_status"] == "down"
    replica.must("REPLICAOF", "NO", "ONE")
    assert replica.must("SET", "a", 2) == b"OK"


@pytest.mark.ends("both")
def test_two_that_follow_each_other_harm_nobody(topology):
    primary, replica = topology.pair()
    primary.must("SET", "a", 1)
    primary.must("REPLICAOF", "127.0.0.1", replica.port)
    time.sleep(1.5)
    for node in (primary, replica):
        assert node.must("PING") == b"PONG"
    primary.must("REPLICAOF", "NO", "ONE")
    replica.must("REPLICAOF", "NO", "ONE")
    replica.follow(primary)
    replica.wait_up()
    primary.must("SET", "b", 1)
    wait_same(primary, replica)


def test_a_name_that_cannot_be_found_and_a_port_that_refuses_are_tried_again(topology, port):
    replica = topology.replica()
    replica.must("SET", "a", 1)
    replica.must("REPLICAOF", "no..such.host.invalid", port)  # the empty label fails without a DNS query
    time.sleep(0.5)
    assert replica.must("GET", "a") == b"1"
    replica.must("REPLICAOF", "127.0.0.1", port)
    time.sleep(0.5)
    assert (replica.must("GET", "a"), replica.info()["master_link_status"]) == (b"1", "down")
    primary = topology.keep(FakePrimary(good()))
    replica.must("REPLICAOF", "localhost", primary.port)
    replica.wait_up()
    assert replica.must("GET", "new") == b"1"


def test_commands_meanwhile_say_that_it_loads(topology):
    """In the middle of a transfer that is parsed as it comes, the old data is gone and the new not yet there."""
    rdb = snapshot([(f"k:{n}", "v" * 100) for n in range(30_000)])

    def behave(link):
        link.handshake()
        link.raw(b"+FULLRESYNC %s 5\r\n$EOF:" % REPLID.encode() + b"m" * 40 + b"\r\n")
        at = 0
        while at + 20_000 < len(rdb) and not (seen.is_set() and at > len(rdb) // 2):  # slowly, and the rest when it was looked at
            link.raw(rdb[at:at + 20_000])
            at += 20_000
            time.sleep(0.02)
        seen.wait(WAIT_SECONDS_MIN)
        link.raw(rdb[at:] + b"m" * 40)
        link.stays = True
    seen = threading.Event()
    replica = topology.replica(None, "--repl-diskless-load", "on-empty-db")
    replica.call("CONFIG", "SET", "loading-process-events-interval-bytes", "10240")  # hidden in Redis
    primary = topology.keep(FakePrimary(behave))
    replica.must("REPLICAOF", "127.0.0.1", primary.port)
    wait_until(lambda: replica.info("persistence")["loading"] == "1", 10, "loading")
    starts(replica.call("GET", "k:1"), b"LOADING ", "GET while it loads")
    wire = topology.keep(Wire.to(replica.port))
    starts(wire.ask("PSYNC", "?", -1), b"-LOADING ", "PSYNC while it loads")
    seen.set()
    replica.wait_up()
    assert replica.must("DBSIZE") == 30_000


def test_promotion_in_the_middle_of_a_transfer_ends_it(topology):
    rdb = snapshot([(f"k:{n}", "v" * 100) for n in range(30_000)])

    def behave(link):
        link.handshake()
        link.raw(b"+FULLRESYNC %s 5\r\n$%d\r\n" % (REPLID.encode(), len(rdb)) + rdb[:1_000_000])
        link.stays = True
    replica = topology.replica()
    replica.must("SET", "old", 1)
    primary = topology.keep(FakePrimary(behave))
    replica.must("REPLICAOF", "127.0.0.1", primary.port)
    assert primary.wait_link(0).done.wait(WAIT_SECONDS_MIN)
    wait_until(lambda: replica.info()["master_sync_in_progress"] == "1", 10, "the transfer")
    assert replica.must("REPLICAOF", "NO", "ONE") == b"OK"
    assert replica.must("GET", "old") == b"1"
    assert replica.must("SET", "own", 1) == b"OK"
    assert primary.links[0].closed(), "the link"
