"""WAIT, WAITAOF and FAILOVER."""

import re
import threading
import time

import pytest
from replication_helpers import error
from replication_kit import NO_PINGS, WAIT_MS, fill_all, starts, wait_same, wait_same_offset
from support import ErrorReply, of_threads, wait_until

pytestmark = pytest.mark.ends("both")


# --- WAIT ----------------------------------------------------------------------------------------------------------------------

def test_wait_counts_the_replicas_that_have_the_write(topology):
    primary, replica = topology.pair(*NO_PINGS)
    with primary.client() as client:
        client.must("SET", "a", 1)
        assert client.must("WAIT", 0, 0) in (0, 1), "WAIT 0 0"
        assert client.must("WAIT", 1, WAIT_MS) == 1, "WAIT 1"
        assert client.must("WAIT", 0, 0) == 1, "WAIT 0 0 after it"
        began = time.monotonic()
        assert client.must("WAIT", 2, 300) == 1, "WAIT 2 with one replica"
        assert time.monotonic() - began > 0.25, "the time-out of 300 ms"
        second = topology.replica(primary)
        client.must("SET", "a", 2)
        assert client.must("WAIT", 2, WAIT_MS) == 2, "WAIT 2"
        assert second.must("GET", "a") == b"2", "what WAIT promised"
        assert replica.must("GET", "a") == b"2", "what WAIT promised"
        assert client.transaction([("SET", "a", 3), ("WAIT", 2, 0)])[1] in (0, 1, 2), "WAIT in MULTI does not wait"
        assert client.must("WAIT", 2, 0) == 2, "without time-out"
        assert client.must("WAIT", -1, 0) == 2, "a negative count"


def test_wait_does_not_return_for_a_replica_that_stands_still(topology):
    primary, replica = topology.pair(*NO_PINGS)
    with primary.client() as client, primary.client() as other, primary.client() as third:
        client.must("SET", "a", 1)
        third.must("SET", "b", 1)
        assert [client.must("WAIT", 1, WAIT_MS) for client in (client, third)] == [1, 1]
        replica.stop_running()
        try:
            client.must("SET", "a", 2)
            assert client.must("WAIT", 1, 300) == 0
            assert other.must("WAIT", 1, 300) == 1, "a client that has written nothing"
            if topology.primary_kind != "r":  # 7.0 remembers the offset behind every command, 7.2 behind the last change
                assert third.must("WAIT", 1, 300) == 1, "a client that has written nothing since its last WAIT"
            third.must("SET", "b", 2)
            assert [third.must("WAIT", 1, 100) for _ in range(2)] == [0, 0], "a client that has written since"
            client.send("WAIT", 1, 0)
            wait_until(lambda: primary.info("clients")["blocked_clients"] == "1", 5, "the client to wait")
        finally:
            replica.go_on()
        assert client.read()[0].value() == 1, "the WAIT that was blocked"


def test_wait_does_not_wait_for_what_others_have_written_since(topology):
    primary, replica = topology.pair(*NO_PINGS)
    with primary.client() as client, primary.client() as other:
        client.must("SET", "a", 1)
        offset = int(primary.info()["master_repl_offset"])
        wait_until(lambda: int(re.search(r"offset=(\d+)", primary.info()["slave0"])[1]) >= offset, 10, "the acknowledgement")
        replica.stop_running()
        try:
            other.must("SET", "b", 1)
            assert other.must("WAIT", 1, 100) == 0, "the replica stands still"
            assert client.must("WAIT", 1, 100) == 1, "a client whose write has been acknowledged before"
            if topology.primary_kind != "r":  # see above
                assert client.must("WAIT", 1, 100) == 1, "and once more"
            client.must("SET", "a", 2)
            assert client.must("WAIT", 1, 100) == 0, "the same client after another write"
        finally:
            replica.go_on()


def test_waits_may_be_pipelined_and_many(topology):
    primary, replica = topology.pair()
    with primary.client() as client:
        commands = [word for n in range(30) for word in (("SET", f"k:{n}", n), ("WAIT", 1, WAIT_MS))]
        assert client.pipeline(commands) == [b"OK", 1] * 30, "SET and WAIT, thirty times"
    clients = [primary.client() for _ in range(20)]
    for client in clients:
        client.send_raw(b"".join([b"*3\r\n$3\r\nSET\r\n$1\r\nw\r\n$1\r\n1\r\n", b"*3\r\n$4\r\nWAIT\r\n$1\r\n1\r\n$5\r\n60000\r\n"]))
    for client in clients:
        assert [client.read()[0].value(), client.read()[0].value()] == [b"OK", 1]
        client.close()
    wait_same(primary, replica)


def test_wait_refuses_what_it_does_not_understand(topology):
    primary, replica = topology.pair()
    error(primary, "ERR timeout is negative", "WAIT", 1, -1)
    error(primary, "ERR timeout is not an integer or out of range", "WAIT", 1, "x")
    error(primary, "ERR value is not an integer or out of range", "WAIT", "x", 0)
    since = b"" if replica.kind == "v" else b"since Redis 4.0 "
    starts(replica.call("WAIT", 0, 0), b"ERR WAIT cannot be used with replica instances. Please also note that " + since +
           b"if a replica is configured to be writable", "WAIT on a replica")


def test_a_promotion_unblocks_nobody_and_a_demotion_those_who_wait(topology):
    primary, replica = topology.pair()
    with primary.client() as client, primary.client() as popper:
        replica.stop_running()
        client.must("SET", "a", 1)
        client.send("WAIT", 1, 0)
        popper.send("BLPOP", "list", 0)
        wait_until(lambda: primary.info("clients")["blocked_clients"] == "2", 5, "both to wait")
        replica.go_on()
        assert client.read()[0].value() == 1
        other = topology.primary()
        primary.follow(other)
        starts(bytes(popper.read()[0].value()), b"UNBLOCKED force unblock from blocking operation, instance state changed (master -> replica?)",
               "the blocked client")


@pytest.mark.ends("both", only=lambda primary, _: primary != "r")  # Redis 7.0 has no WAITAOF
def test_waitaof_counts_what_is_on_disk(topology):
    primary, replica = topology.primary(), topology.replica()
    error(primary, "ERR WAITAOF cannot be used when numlocal is set but appendonly is disabled.", "WAITAOF", 1, 0, 0)
    error(primary, "ERR value is out of range, value must between 0 and 1", "WAITAOF", 2, 0, 0)
    error(primary, "ERR value is out of range, must be positive", "WAITAOF", 0, -1, 0)
    replica.follow(primary)
    replica.wait_up()
    if replica.kind != "r":
        starts(replica.call("WAITAOF", 0, 0, 0), b"ERR WAITAOF cannot be used with replica instances.", "WAITAOF on a replica")
    primary.config(appendonly="yes")
    with primary.client() as client:
        client.must("SET", "a", 1)
        assert client.must("WAITAOF", 1, 0, WAIT_MS) == [1, 0], "the local fsync"
        assert client.must("WAITAOF", 0, 1, 200) == [1, 0], "a replica without append-only files"
        if replica.kind != "r":
            replica.config(appendonly="yes")
            wait_until(lambda: replica.info("persistence")["aof_rewrite_in_progress"] == "0", 10, "the rewrite")
            client.must("SET", "a", 2)
            assert client.must("WAITAOF", 1, 1, WAIT_MS) == [1, 1], "both fsyncs"
            assert client.transaction([("SET", "a", 3), ("WAITAOF", 1, 1, 0)])[0] == b"OK", "in MULTI"


# --- FAILOVER --------------------------------------------------------------------------------------------------------------------

def swapped(primary, replica):
    return replica.info()["role"] == "master" and primary.info()["role"] == "slave" and primary.link_up()


@pytest.mark.ends("chain")
def test_a_failover_swaps_the_roles_and_loses_nothing(topology):
    primary, replica = topology.pair()
    fill_all(primary, keys=4)
    old = primary.info()["master_replid"]
    stop, counts, problems = threading.Event(), {}, []

    def write(number):
        with primary.client() as client:
            while not stop.is_set():
                reply = client.call("INCR", f"count:{number}")
                if isinstance(reply, ErrorReply):
                    if not reply.startswith((b"READONLY", b"UNBLOCKED")):
                        problems.append(reply)
                    return
                counts[number] = reply

    threads = [threading.Thread(target=write, args=(n,)) for n in range(3)]
    for thread in threads:
        thread.start()
    try:
        wait_until(lambda: len(counts) == 3 and min(counts.values()) >= 100, 10, "the writers")
        assert primary.must("FAILOVER") == b"OK"
        wait_until(lambda: swapped(primary, replica), 15, "the roles to be swapped")
    finally:
        stop.set()
        for thread in threads:
            thread.join()
    assert problems == [], "errors of writers"
    for number, count in counts.items():
        assert int(replica.must("GET", f"count:{number}")) == count, "an acknowledged write"
    assert replica.syncs()[:2] == (0, 1), "full and partial syncs of the new primary"
    assert primary.info()["master_failover_state"] == "no-failover"
    assert replica.info()["master_replid2"] == old
    wait_same(replica, primary)
    # And back.
    assert replica.must("FAILOVER", "TO", "127.0.0.1", primary.port, "TIMEOUT", WAIT_MS) == b"OK"
    wait_until(lambda: swapped(replica, primary), 15, "the roles to be swapped back")
    primary.must("SET", "back", "1")
    wait_same(primary, replica)
    assert primary.syncs()[:2] == (1, 1), "full and partial syncs of the first primary"


@pytest.mark.ends("chain")
def test_a_failover_names_its_target(topology):
    primary, replica = topology.pair()
    other = topology.primary()
    other.follow(primary)
    wait_until(lambda: other.online_at(primary), 15, "the other replica to be online")
    wait_same_offset(primary, replica, other)
    assert primary.must("FAILOVER", "TO", "127.0.0.1", other.port) == b"OK"
    wait_until(lambda: swapped(primary, other), 15, "the roles to be swapped")
    assert replica.info()["role"] == "slave"
    other.must("SET", "new", "1")
    wait_same(other, primary)
    wait_until(lambda: replica.must("GET", "new") == b"1", 10, "the other replica, now below the old primary")


@pytest.mark.ends("primary")
def test_a_failover_refuses_what_cannot_be(topology):
    primary = topology.primary()
    error(primary, "ERR No failover in progress.", "FAILOVER", "ABORT")
    error(primary, "ERR FAILOVER timeout must be greater than 0", "FAILOVER", "TIMEOUT", 0)
    error(primary, "ERR syntax error", "FAILOVER", "NOW")
    error(primary, "ERR FAILOVER requires connected replicas.", "FAILOVER")
    replica = topology.replica(primary)
    error(primary, "ERR FAILOVER with force option requires both a timeout and target HOST and IP.", "FAILOVER", "FORCE")
    error(primary, "ERR FAILOVER with force option requires both a timeout and target HOST and IP.",
          "FAILOVER", "TO", "127.0.0.1", replica.port, "FORCE")
    error(primary, "ERR FAILOVER target HOST and PORT is not a replica.", "FAILOVER", "TO", "127.0.0.1", primary.port)
    error(primary, "ERR value is not an integer or out of range", "FAILOVER", "TO", "127.0.0.1", "x")


@pytest.mark.ends("replica")
def test_a_replica_refuses_to_fail_over(topology):
    _, replica = topology.pair()
    error(replica, "ERR FAILOVER is not valid when server is a replica.", "FAILOVER")


def test_a_failover_to_one_that_stands_still_ends_with_its_time(topology):
    primary, replica = topology.pair()
    replica.stop_running()
    try:
        with primary.client() as writer:
            primary.must("SET", "before", 1)
            began = time.monotonic()
            assert primary.must("FAILOVER", "TO", "127.0.0.1", replica.port, "TIMEOUT", 1000) == b"OK"
            assert writer.call("SET", "paused", 1) == b"OK", "the write that was held back"
            assert time.monotonic() - began > 0.5, "it was held back for the second"
        assert primary.info()["master_failover_state"] == "no-failover"
        assert primary.must("FAILOVER") == b"OK"
        assert primary.info()["master_failover_state"] == "waiting-for-sync"
        error(primary, "ERR FAILOVER already in progress.", "FAILOVER")
        error(primary, "ERR REPLICAOF not allowed while failing over.", "REPLICAOF", "127.0.0.1", replica.port)
        assert primary.must("FAILOVER", "ABORT") == b"OK"
        assert primary.info()["master_failover_state"] == "no-failover"
        assert primary.must("SET", "after", 1) == b"OK"
    finally:
        replica.go_on()
    wait_same(primary, replica)
    assert primary.syncs()[0] == 1, "full syncs"


def test_a_forced_failover_does_not_wait_and_can_be_aborted(topology):
    primary, replica = topology.pair()
    replica.stop_running()
    try:
        primary.must("SET", "before", 1)
        assert primary.must("FAILOVER", "TO", "127.0.0.1", replica.port, "TIMEOUT", 300, "FORCE") == b"OK"
        wait_until(lambda: primary.info()["master_failover_state"] == "failover-in-progress", 5, "the forced step")
        assert primary.info()["role"] == "slave", "role meanwhile"
        assert primary.must("FAILOVER", "ABORT") == b"OK"
        assert (primary.info()["master_failover_state"], primary.info()["role"]) == ("no-failover", "master")
        assert primary.must("SET", "after", 1) == b"OK"
    finally:
        replica.go_on()
    wait_until(lambda: replica.link_up() and replica.must("GET", "after") == b"1", 20, "the replica to follow again")
    wait_same(primary, replica)


@pytest.mark.ends("both", default=("s2:s2",), soak=())
def test_acknowledgements_for_wait_do_not_wake_the_control_core(topology):
    def wakeups():
        [status] = [text for text in of_threads(primary.pid, "status") if text.startswith("Name:\tcontrol\n")]
        return int(re.search(r"\nvoluntary_ctxt_switches:\s*(\d+)", status)[1])

    def is_rarely_woken():
        before = wakeups()
        for n in range(200):
            assert client.pipeline([("SET", f"key:{n}", n), ("WAIT", 1, 0)]) == [b"OK", 1]
        return wakeups() - before < 20

    primary, _ = topology.pair()
    with primary.client() as client:
        wait_until(is_rarely_woken, 60, "WAIT without the control core")
