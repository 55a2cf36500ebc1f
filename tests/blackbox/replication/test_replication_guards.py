"""Passwords, read-only and stale replicas, min-replicas-to-write, and a replica's memory and disk limits."""

import signal
import subprocess
import time

import programs
import pytest
from replication_helpers import error
from replication_kit import NO_PINGS, starts, wait_same, wait_same_offset
from support import ErrorReply, wait_until

pytestmark = pytest.mark.ends("both")

READONLY = b"READONLY You can't write against a read only replica."
MASTERDOWN = b"MASTERDOWN Link with MASTER is down and replica-serve-stale-data is set to 'no'."
NOREPLICAS = b"NOREPLICAS Not enough good replicas to write."


# --- passwords -------------------------------------------------------------------------------------------------------------------

def test_a_replica_gives_the_password(topology):
    primary = topology.primary()
    primary.must("SET", "a", 1)
    primary.config(requirepass="secret word")
    replica = topology.replica()
    with primary.client() as client:
        client.must("AUTH", "secret word")
        replica.must("REPLICAOF", "127.0.0.1", primary.port)
        wait_until(lambda: b"errorstat_NOAUTH" in client.must("INFO", "errorstats"), 10, "the refusal")
        assert replica.info()["master_link_status"] == "down", "without a password"
        replica.config(masterauth="wrong")
        replica.logged("Unable to AUTH to MASTER")
        assert replica.info()["master_link_status"] == "down", "with the wrong one"
        assert client.must("PING") == b"PONG"
        replica.config(masterauth="secret word")
        replica.wait_up(10)
        assert replica.must("GET", "a") == b"1"


def test_a_replica_logs_in_as_a_user_that_may_nothing_else(topology):
    primary = topology.primary()
    primary.must("SET", "a", 1)
    primary.must("ACL", "SETUSER", "feed", "on", ">pw", "+psync", "+replconf", "+ping")
    primary.must("ACL", "SETUSER", "blind", "on", ">pw", "+get")
    primary.must("ACL", "SETUSER", "default", "resetkeys", "-@all", "+info", "+ping", "+acl", "+set", "+client", "allkeys")
    replica = topology.replica(None, "--masteruser", "blind", "--masterauth", "pw")
    replica.must("REPLICAOF", "127.0.0.1", primary.port)
    wait_until(lambda: "errorstat_NOPERM" in primary.info("errorstats"), 10, "the refusal")
    assert replica.info()["master_link_status"] == "down", "as a user without the right"
    replica.config(masteruser="feed")
    replica.wait_up(10)
    primary.must("SET", "b", 2)
    wait_until(lambda: replica.must("GET", "b") == b"2", 10, "the stream")


def test_the_acl_of_the_replica_does_not_concern_its_stream(topology):
    primary = topology.primary()
    replica = topology.replica()
    with replica.client() as admin:
        admin.must("ACL", "SETUSER", "admin", "on", ">pw", "allkeys", "allcommands")
        admin.must("AUTH", "admin", "pw")
        admin.must("REPLICAOF", "127.0.0.1", primary.port)
        admin.must("ACL", "SETUSER", "default", "off")
        primary.must("SET", "a", 1)
        wait_until(lambda: admin.call("GET", "a") == b"1", 10, "the write")


@pytest.mark.ends("replica", only=lambda _, replica: replica != "r")  # Redis has no primaryauth
def test_the_newer_names_of_the_password_are_known_too(topology):
    replica = topology.replica()
    primary = topology.primary()
    primary.config(requirepass="secret")
    with primary.client() as client:
        client.must("AUTH", "secret")
        client.must("ACL", "SETUSER", "feed", "on", ">pw", "+psync", "+replconf", "+ping")
    replica.config(primaryuser="feed", primaryauth="pw")
    assert [replica.must("CONFIG", "GET", name) for name in ("masteruser", "primaryauth")] == \
        [[b"masteruser", b"feed"], [b"primaryauth", b"pw"]], "either name"
    replica.follow(primary)
    replica.wait_up(10)
    again = topology.replica(None, "--primaryuser", "feed", "--primaryauth", "pw", "--replicaof", f"127.0.0.1 {primary.port}")
    again.wait_up(10)


# --- guards ----------------------------------------------------------------------------------------------------------------------

@pytest.mark.ends("replica")
def test_a_replica_is_read_only_unless_told_otherwise(topology):
    primary, replica = topology.pair()
    primary.must("SET", "a", 1)
    wait_same_offset(primary, replica)
    for command in (("SET", "a", 2), ("DEL", "nothing"), ("FLUSHALL",), ("PFADD", "h", 1), ("XADD", "x", "*", "a", "b"), ("FUNCTION", "FLUSH")):
        error(replica, READONLY, *command)
    error(replica, READONLY, "EVAL", "#!lua\nreturn 1", 0)
    starts(replica.call("EVAL", "return redis.call('SET', KEYS[1], 1)", 1, "a"), READONLY, "a write of a script")
    assert replica.must("EVAL", "#!lua flags=no-writes\nreturn redis.call('GET', KEYS[1])", 1, "a") == b"1"
    with replica.client() as client:
        client.must("MULTI")
        assert bytes(client.call("SET", "a", 2)) == READONLY, "queued"
        starts(bytes(client.call("EXEC")), b"EXECABORT", "EXEC")
        assert client.must("PUBLISH", "c", "m") == 0, "PUBLISH is no write"
    replica.config(replica_read_only="no")
    assert replica.must("SET", "own", 1) == b"OK"
    assert replica.info()["slave_read_only"] == "0"


def test_a_writable_replica_keeps_its_writes_to_itself(topology):
    primary = topology.primary(*NO_PINGS)
    primary.must("DEBUG", "SET-ACTIVE-EXPIRE", 0)  # a late DEL would remove the replica's own write
    replica = topology.replica(primary, "--replica-read-only", "no")
    bottom = topology.replica(replica)
    primary.must("SET", "expired", "old", "PX", 100)
    wait_same_offset(primary, replica)
    before = replica.info()["master_repl_offset"]
    with replica.client() as client:
        client.must("SET", "own", 1)
        client.must("SET", "short", 1, "PX", 200)
        client.must("LPUSH", "list", 1, 2, 3)
        client.must("SELECT", 4)
        client.must("SET", "short", 1, "PX", 200)
        wait_until(lambda: client.must("DBSIZE") == 0, 5, "the key's end in database 4")
        client.must("SELECT", 0)
        assert client.must("GET", "short") is None
        client.must("APPEND", "expired", "new")
        assert client.must("GET", "expired") == b"new", "a write to a key whose time has come"
    after = int(replica.info()["master_repl_offset"])
    assert after - int(before) < 200, f"{after - int(before)} bytes more in the stream"
    primary.must("SET", "from above", 1)
    wait_until(lambda: bottom.must("GET", "from above") == b"1", 10, "the stream at the last")
    assert (bottom.must("EXISTS", "own"), bottom.must("EXISTS", "list"), replica.must("EXISTS", "own")) == (0, 0, 1)
    # A full sync takes what was written here.
    other = topology.primary()
    replica.follow(other)
    wait_until(lambda: replica.link_up() and replica.info()["master_replid"] == other.info()["master_replid"], 20, "the other primary")
    wait_same(other, replica)


@pytest.mark.ends("replica")
def test_stale_data_is_served_or_not(topology):
    primary = topology.primary()
    replica = topology.replica(primary)
    primary.must("SET", "a", 1)
    wait_same_offset(primary, replica)
    primary.end(signal.SIGKILL)
    wait_until(lambda: replica.info()["master_link_status"] == "down", 10, "the replica to notice")
    assert replica.must("GET", "a") == b"1", "stale data"
    with replica.client() as client:
        client.must("CONFIG", "SET", "replica-serve-stale-data", "no")
        for command in (("GET", "a"), ("PING",), ("EVAL", "return 1", 0), ("KEYS", "*")):
            assert bytes(client.call(*command)) == MASTERDOWN, " ".join(map(str, command))
        assert bytes(client.call("SET", "a", 1)) == READONLY, "a write is refused for what it is"
        for command in (("INFO",), ("SELECT", 0), ("CONFIG", "GET", "port"), ("COMMAND", "COUNT"), ("ROLE",), ("LASTSAVE",), ("REPLCONF",)):
            assert not isinstance(client.call(*command), ErrorReply), f"{command} is answered"
        client.must("MULTI")
        assert bytes(client.call("GET", "a")) == MASTERDOWN, "queued"
        starts(bytes(client.call("EXEC")), b"EXECABORT", "EXEC")
        client.must("SUBSCRIBE", "c")
    with replica.client() as client:
        client.must("REPLICAOF", "NO", "ONE")
        assert client.must("GET", "a") == b"1"


@pytest.mark.ends("replica")
def test_expired_keys_are_hidden_on_a_replica_but_not_deleted(topology):
    primary, replica = topology.pair()
    with primary.client() as client:
        client.must("DEBUG", "SET-ACTIVE-EXPIRE", 0)
        client.must("SET", "s", "v", "PX", 100)
        client.must("RPUSH", "l", 1)
        client.must("PEXPIRE", "l", 100)
        client.must("SET", "kept", "v")
    wait_same_offset(primary, replica)
    primary.stop_running()  # no DELs from there
    try:
        time.sleep(0.2)
        with replica.client() as client:
            asked = [("GET", "s"), ("EXISTS", "s", "l"), ("TTL", "s"), ("PTTL", "l"), ("TYPE", "l"), ("KEYS", "*"), ("DUMP", "s"),
                     ("RANDOMKEY",), ("LLEN", "l"), ("STRLEN", "s"), ("OBJECT", "ENCODING", "s"), ("PEXPIRETIME", "s"), ("TOUCH", "s")]
            expected = [None, 0, -2, -2, b"none", [b"kept"], None, b"kept", 0, 0, None, -2, 0]
            for command, answer in zip(asked, expected):
                assert client.call(*command) == answer, " ".join(command)
            cursor, found = b"0", []
            while True:
                cursor, keys = client.must("SCAN", cursor)
                found += keys
                if cursor == b"0":
                    break
            assert found == [b"kept"], "SCAN"
            assert client.must("EVAL", "return redis.call('GET', KEYS[1])", 1, "s") is None, "GET in a script"
            assert client.must("DBSIZE") == 3, "DBSIZE counts them"
            replica.must("REPLICAOF", "NO", "ONE")
            wait_until(lambda: client.must("DBSIZE") == 1, 5, "expiry after the promotion")
    finally:
        primary.go_on()


def test_a_primary_without_enough_good_replicas_takes_no_writes(topology):
    primary = topology.primary("--min-replicas-to-write", "1", "--min-replicas-max-lag", "60")
    error(primary, NOREPLICAS, "SET", "a", 1)
    starts(primary.call("EVAL", "return redis.call('SET', KEYS[1], 1)", 1, "a"), NOREPLICAS, "a write of a script")
    assert primary.must("GET", "a") is None
    with primary.client() as client:
        client.must("MULTI")
        assert bytes(client.call("SET", "a", 1)) == NOREPLICAS, "queued"
        starts(bytes(client.call("EXEC")), b"EXECABORT", "EXEC")
    assert primary.info()["min_slaves_good_slaves"] == "0"
    replica = topology.replica(primary)
    wait_until(lambda: primary.call("SET", "a", 1) == b"OK", 10, "the replica to be good")
    assert primary.info()["min_slaves_good_slaves"] == "1"
    replica.stop_running()
    try:
        primary.config(min_replicas_max_lag=2)
        wait_until(lambda: primary.call("SET", "a", 2) == NOREPLICAS, 10, "the lag")
    finally:
        replica.go_on()
    wait_until(lambda: primary.call("SET", "a", 3) == b"OK", 10, "the end of the lag")
    wait_same(primary, replica)
    assert replica.call("GET", "a") == b"3"
    replica.config(min_replicas_to_write=3, replica_read_only="no")
    assert replica.must("SET", "on a replica", 1) == b"OK", "the guard is for primaries"


@pytest.mark.ends("replica")
def test_a_replica_evicts_nothing_unless_it_is_to_mind_its_own_limit(topology):
    primary, replica = topology.pair()
    replica.config(maxmemory="512kb", maxmemory_policy="allkeys-random")
    with primary.client() as client:
        client.pipeline([("SET", f"key:{n}", b"v" * 10_000) for n in range(300)])
        wait_same(primary, replica)
        assert replica.info("stats")["evicted_keys"] == "0", "evicted while it leaves that to its primary"
        replica.config(replica_ignore_maxmemory="no", maxmemory_policy="allkeys-lru")
        client.pipeline([("SET", f"more:{n}", b"v" * 10_000) for n in range(100)])
        wait_until(lambda: replica.must("DBSIZE") < 300, 20, "its own eviction")
        assert int(replica.info("stats")["evicted_keys"]) > 0, "evicted keys are counted"
        assert [client.must("DBSIZE"), primary.info("stats")["evicted_keys"]] == [400, "0"], "the primary's keys"
        # What it did by itself stands in no stream: it still agrees with its primary about where that is.
        wait_same_offset(primary, replica)
        assert primary.info()["connected_slaves"] == "1"


@pytest.fixture
def small_disk(scratch):
    """A file system of 3 MB."""
    done = subprocess.run([programs.require("mount"), "-t", "tmpfs", "-o", "size=3m", "tmpfs", scratch], capture_output=True, text=True)
    if done.returncode:
        pytest.skip(f"cannot mount a tmpfs: {done.stderr.strip()}")
    yield scratch
    subprocess.run(["umount", "-l", scratch], check=True)


@pytest.mark.root
@pytest.mark.ends("replica")
def test_a_replica_that_cannot_write_its_log_waits_or_is_told_to_go_on(topology, small_disk):
    primary = topology.primary()
    replica = topology.replica(primary, "--dir", str(small_disk), "--appendonly", "yes", "--replica-ignore-disk-write-errors", "yes")
    with primary.client() as client:
        def fill(name):
            client.pipeline([("SET", f"{name}:{n}", b"v" * 10_000) for n in range(400)])
        fill("first")
        wait_same(primary, replica)
        wait_until(lambda: replica.info("persistence")["aof_last_write_status"] == "err", 20, "the disk to be full")
        fill("second")
        wait_same(primary, replica)
        replica.logged("Replica is applying a command even though it is unable to write to disk.")
        replica.config(replica_ignore_disk_write_errors="no")
        wait_until(lambda: replica.info()["master_link_status"] == "down", 20, "the replica to disconnect")
        replica.logged("Replica was unable to write command to disk.")
        client.must("SET", "third", 1)
        subprocess.run(["mount", "-o", "remount,size=64m", small_disk], check=True)
        wait_same(primary, replica)


@pytest.mark.ends("replica")
def test_replicaof_answers_as_it_should(topology):
    primary, replica = topology.pair()
    assert replica.must("REPLICAOF", "127.0.0.1", primary.port) == b"OK Already connected to specified master"
    error(replica, "ERR Invalid master port", "REPLICAOF", "127.0.0.1", "x")
    error(replica, "ERR Invalid master port", "REPLICAOF", "127.0.0.1", 70000)
    error(replica, "ERR wrong number of arguments for 'replicaof' command", "REPLICAOF", "x")
    assert replica.must("SLAVEOF", "no", "one") == b"OK"
    assert replica.must("REPLICAOF", "NO", "ONE") == b"OK", "twice"
    with replica.client() as client:
        for _ in range(5):
            # Whoever has read EXEC's reply finds the new role, whichever core has the key.
            assert client.transaction([("SET", "a", 1), ("REPLICAOF", "127.0.0.1", primary.port)]) == [b"OK", b"OK"], "in MULTI"
            for number in range(8):
                error(replica, "READONLY You can't write against a read only replica.", "SET", f"k{number}", 1)
            # Refused, as in Redis, for the moment in which the copy is loaded.
            wait_until(lambda: client.transaction([("REPLICAOF", "NO", "ONE")]) == [b"OK"], 5, "the promotion")
            for number in range(8):
                assert replica.call("SET", f"k{number}", 1) == b"OK"
        assert client.transaction([("REPLICAOF", "127.0.0.1", primary.port)]) == [b"OK"]
    replica.wait_up()
    wait_same(primary, replica)


@pytest.mark.ends("replica")
def test_the_configuration_names_the_primary_and_is_rewritten(topology):
    primary = topology.primary()
    with primary.client() as client:
        client.must("CONFIG", "SET", "requirepass", "pw")
    replica = topology.replica(None, "--slaveof", f"127.0.0.1 {primary.port}", "--masterauth", "pw")
    replica.wait_up()
    assert replica.must("CONFIG", "GET", "replicaof") == [b"replicaof", b"127.0.0.1 %d" % primary.port]
    assert replica.must("CONFIG", "GET", "slaveof") == [b"slaveof", b"127.0.0.1 %d" % primary.port]
    assert replica.must("CONFIG", "GET", "masterauth") == [b"masterauth", b"pw"]
    starts(bytes(replica.call("CONFIG", "SET", "replicaof", f"127.0.0.1 {primary.port}")), b"ERR", "CONFIG SET replicaof")
    replica.must("REPLICAOF", "NO", "ONE")
    assert replica.must("CONFIG", "GET", "replicaof") == [b"replicaof", b""]
