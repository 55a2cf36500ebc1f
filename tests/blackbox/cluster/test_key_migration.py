"""Key-by-key migration beside deletions, pauses and failovers."""

import contextlib
import queue
import threading

import pytest
from cluster_kit import address, ask, cli, configure, fail_over, field, is_ok, is_primary, kill, log_of, node_id, shut_down, up_to_date
from lossless_kit import AOF, delete_data, lossless_cluster, primary_first, status, wait_until_in_sync
from migration_kit import form, key
from replication_kit import Proxy
from support import readable, wait_until

pytestmark = pytest.mark.shards(2, soak=(1, 16))

SLOT = 1
TRIES_UNLOCKED = 2  # as in key_copy.rs
KEY, OTHER = key(SLOT, "key"), key(SLOT, "other")


class Delay(Proxy):
    """Holds back the replies, or else the requests, until `release`. The end of a connection is not passed on."""

    def __init__(self, port, of_replies):
        self.of_replies, self.has_data, self.replies = of_replies, threading.Event(), queue.Queue()
        super().__init__(port)
        self.hold()

    def pump(self, source, target, down):
        while data := self.receive(source):
            if down:
                for line in data.splitlines():
                    self.replies.put(line)
            if down == self.of_replies:
                self.has_data.set()
                self.flowing.wait()
            with contextlib.suppress(OSError):
                target.sendall(data)

    @staticmethod
    def receive(source):
        with contextlib.suppress(OSError):
            return source.recv(1 << 16)


def migrate(target, *words):
    return ("MIGRATE", "127.0.0.1", target.port, "", 0, 60000, *words)


@contextlib.contextmanager
def held_migrate(source, target, *words, of_replies=True):
    """Yields the proxy that holds back a MIGRATE, and the client that waits for it."""
    with contextlib.closing(Delay(target.port, of_replies)) as proxy, source.client() as client:
        client.send(*migrate(proxy, *words))
        assert proxy.has_data.wait(20)
        yield proxy, client


def finish(proxy, client):
    proxy.release()
    return client.read()[0].value()


def open_slot(source, target, *writes):
    for write in writes:
        ask(source, *write)
    assert ask(target, "CLUSTER", "SETSLOT", SLOT, "IMPORTING", node_id(source)) == b"OK"
    assert ask(source, "CLUSTER", "SETSLOT", SLOT, "MIGRATING", node_id(target)) == b"OK"


def asking(node, *command):
    with node.client() as client:
        return client.pipeline([("ASKING",), command])[1]


@pytest.mark.parametrize("kind", ["s", "r8", "v"])
def test_a_key_that_is_deleted_does_not_reappear(clusters, kind):
    source, target = form(clusters, ["s", kind])
    lock, jobs, renewed, large = names = [key(SLOT, name) for name in ("lock", "jobs", "renewed", "large")]
    open_slot(source, target, ("MSET", lock, 1, renewed, 1), ("RPUSH", jobs, "job"), ("SADD", large, *range(5000)))
    with held_migrate(source, target, "KEYS", *names) as held:
        assert ask(source, "DEL", lock, renewed, large) == 3
        assert [ask(source, "LPOP", jobs) for _ in range(2)] == [b"job", None]
        assert ask(source, "CLUSTER", "COUNTKEYSINSLOT", SLOT) == len(ask(source, "CLUSTER", "GETKEYSINSLOT", SLOT, 9)) == 4
        assert ask(source, "SET", renewed, 2, "NX") == b"OK"
        assert finish(*held) == b"OK"
    assert all(ask(source, "EXISTS", name).startswith(b"ASK") for name in names)
    assert [asking(target, "GET", name) for name in names] == [None, None, b"2", None]


def test_a_target_without_free_memory_deletes_its_copy(clusters):
    source, target = form(clusters, "ss")
    open_slot(source, target, ("MSET", KEY, 1, OTHER, 1))
    with held_migrate(source, target, "KEYS", KEY, OTHER) as held:
        wait_until(lambda: ask(target, "DBSIZE") == 2, 20, "the copies")
        configure([target], "maxmemory", 1)
        assert ask(source, "DEL", KEY, OTHER) == 2
        assert finish(*held) == b"OK"
    assert ask(target, "DBSIZE") == 0


def test_a_refused_key_leaves_no_outdated_copy_of_another(clusters):
    source, target = form(clusters, "ss")
    open_slot(source, target, ("MSET", KEY, 1, OTHER, 1))
    assert asking(target, "SET", OTHER, "theirs") == b"OK"
    with held_migrate(source, target, "KEYS", KEY, OTHER) as held:
        assert ask(source, "DEL", KEY) == 1
        assert b"BUSYKEY" in finish(*held)
    assert [asking(target, "GET", name) for name in (KEY, OTHER)] == [None, b"theirs"]
    assert ask(source, "GETDEL", OTHER) == b"1"
    assert ask(source, "GET", OTHER).startswith(b"ASK")


def test_a_key_that_is_migrated_twice_arrives_once(clusters):
    source, target = form(clusters, "ss")
    open_slot(source, target, ("SET", KEY, 1))
    words = ("REPLACE", "KEYS", KEY, KEY)
    with held_migrate(source, target, *words) as held, source.client() as second:
        assert second.pipeline([("MULTI",), migrate(target, *words), ("EXEC",)])[2][0].startswith(b"TRYAGAIN")
        second.send(*migrate(target, *words))
        assert not readable(second, 0.2)
        assert finish(*held) == b"OK"
        assert second.read()[0].value() == b"NOKEY"
    assert asking(target, "GET", KEY) == b"1"


def test_no_key_is_deleted_during_a_pause(clusters):
    source, target = form(clusters, "ss")
    open_slot(source, target, ("SET", KEY, 1))
    with held_migrate(source, target, "KEYS", KEY) as (proxy, client):
        assert ask(source, "CLIENT", "PAUSE", 60000, "WRITE") == b"OK"
        proxy.release()
        assert not readable(client, 0.3)
        assert ask(source, "GET", KEY) == b"1"
        assert ask(source, "CLIENT", "UNPAUSE") == b"OK"
        assert finish(proxy, client) == b"OK"
    assert ask(source, "GET", KEY).startswith(b"ASK")


def test_a_manual_failover_lets_migrate_finish(clusters):
    source, target, replica = form(clusters, "ss", replicas=[("s", 0)])
    open_slot(source, target, ("RPUSH", KEY, "job"))
    with held_migrate(source, target, "KEYS", KEY) as held:
        assert ask(replica, "CLUSTER", "FAILOVER") == b"OK"
        assert not readable(held[1], 0.2)
        assert finish(*held) == b"OK"
    wait_until(lambda: is_primary(replica), 20, "the failover")
    assert [ask(node, "DBSIZE") for node in (replica, target)] == [0, 1]


@pytest.mark.parametrize("kind", ["s", "r"])
def test_the_target_learns_the_successor_of_the_source(clusters, kind):
    source, target, replica = nodes = form(clusters, [kind, "s"], replicas=[(kind, 0)])
    open_slot(source, target)
    fail_over(nodes, replica)
    wait_until(lambda: ask(target, "GET", KEY) == f"MOVED {SLOT} {address(replica)}".encode(), 20, "the new owner")
    assert is_ok(target) and f"[{SLOT}-<-{node_id(replica)}]".encode() in ask(target, "CLUSTER", "NODES")


def test_the_source_learns_the_successor_of_the_target(clusters):
    source, target, replica = nodes = form(clusters, "ss", replicas=[("s", 1)])
    open_slot(source, target)
    fail_over(nodes, replica)
    wait_until(lambda: ask(source, "GET", KEY) == f"ASK {SLOT} {address(replica)}".encode(), 20, "the new target")


def test_a_source_that_has_become_a_replica_keeps_the_key(clusters):
    source, target, replica = nodes = form(clusters, "ss", replicas=[("s", 0)])
    open_slot(source, target, ("SET", KEY, 1))
    up_to_date(source)
    with held_migrate(source, target, "KEYS", KEY) as held:
        fail_over(nodes, replica, "FORCE")
        assert finish(*held).startswith(b"READONLY")
    wait_until(lambda: ask(source, "DBSIZE") == ask(replica, "DBSIZE") == 1, 20, "both to have the key")


def test_a_late_request_of_a_replaced_source_overwrites_nothing(clusters):
    nodes = lossless_cluster(clusters, 2, 1)
    (source, successor), (target, its_replica) = primary_first(nodes[0::2]), primary_first(nodes[1::2])
    open_slot(source, target, ("SET", KEY, 1))
    words = ("REPLACE", "KEYS", KEY)
    with held_migrate(source, target, *words, of_replies=False) as (proxy, _):
        kill(source)
        primary_first([successor])
        wait_until(lambda: ask(successor, *migrate(target, *words)) == b"OK", 20, "the successor to move the key")
        assert asking(target, "INCR", KEY) == 2
        proxy.release()
        assert [proxy.replies.get(timeout=20).split()[0] for _ in range(2)] == [b"+OK", b"-TRYAGAIN"]
    kill(target)
    source.start()
    primary_first([its_replica])
    wait_until(lambda: asking(its_replica, "GET", KEY) == b"2", 20, "the replicated value")


def check_completion(source, target):
    """Completes a migration in which both keys were copied, and KEY was deleted afterwards."""
    assert ask(source, "GET", KEY) is None
    assert ask(source, "INCR", OTHER) == 2
    assert ask(source, *migrate(target, "KEYS", OTHER)) == b"OK"
    assert b"still hold keys" in ask(source, "CLUSTER", "SETSLOT", SLOT, "NODE", node_id(target))
    assert ask(source, "CLUSTER", "GETKEYSINSLOT", SLOT, 9) == [KEY.encode()]
    assert ask(source, *migrate(target, "KEYS", KEY)) == b"OK"
    assert ask(source, "CLUSTER", "COUNTKEYSINSLOT", SLOT) == 0
    assert [asking(target, "GET", name) for name in (KEY, OTHER)] == [None, b"2"]


def test_a_key_stays_deleted_after_a_failover_and_a_full_sync(clusters):
    nodes = lossless_cluster(clusters, 2, 1)
    (source, successor), (target, _) = primary_first(nodes[0::2]), primary_first(nodes[1::2])
    moved = key(SLOT, "moved")
    open_slot(source, target, ("MSET", KEY, 1, OTHER, 1, moved, 1))
    assert ask(source, *migrate(target, "KEYS", moved)) == b"OK"
    with held_migrate(source, target, "KEYS", KEY, OTHER):
        wait_until(lambda: ask(target, "DBSIZE") == 3, 20, "the copies")
        kill(source)
    wait_until(lambda: ask(successor, "DEL", KEY) == 1, 20, "the failover")
    assert ask(successor, "GET", KEY) is None
    assert ask(successor, "GET", moved).startswith(b"ASK")
    delete_data(source)
    source.start()
    wait_until_in_sync(nodes)
    fail_over(nodes, source)
    wait_until_in_sync(nodes)
    check_completion(source, target)


def time_out(source, proxy, *names):
    return ask(source, "MIGRATE", "127.0.0.1", proxy.port, "", 0, 200, "KEYS", *names).startswith(b"IOERR")


def interrupt_migrate(source, target):
    """Lets a MIGRATE time out after the target has stored its keys, and then deletes KEY."""
    open_slot(source, target, ("MSET", KEY, 1, OTHER, 1))
    with contextlib.closing(Delay(target.port, of_replies=True)) as proxy:
        wait_until(lambda: time_out(source, proxy, KEY, OTHER) and ask(target, "DBSIZE") == 2, 20, "the copies")
    assert ask(source, "DEL", KEY) == 1


@pytest.mark.parametrize("stored_in", ["snapshot", "log", "base"])
def test_a_key_stays_deleted_after_a_restart_with_other_shards(clusters, stored_in):
    source, target = nodes = lossless_cluster(clusters, 2, 0, ("--save", "3600 1") if stored_in == "snapshot" else AOF)
    interrupt_migrate(source, target)
    if stored_in == "base":
        assert b"started" in ask(source, "BGREWRITEAOF")
        wait_until(lambda: field(source, "aof_rewrite_in_progress", ("INFO",)) == 0, 20, "the rewrite")
    shut_down(source)
    source.command += ["--shards", "3"]
    source.start()
    wait_until_in_sync(nodes)
    check_completion(source, target)


def test_a_key_stays_deleted_after_lossless_mode_is_turned_off(clusters):
    source, target = nodes = lossless_cluster(clusters, 2, 0)
    interrupt_migrate(source, target)
    configure(nodes, "cluster-lossless", "no")
    wait_until(lambda: all(status(node)["state"] == "off" for node in nodes), 20, "the default mode")
    check_completion(source, target)


def test_a_key_stays_deleted_after_a_timeout_and_a_manual_failover_in_the_default_mode(clusters):
    source, target, replica = nodes = form(clusters, "ss", replicas=[("s", 0)])
    interrupt_migrate(source, target)
    assert b"keys on two nodes" in ask(target, "TS.QUERYINDEX", "a=b")
    fail_over(nodes, replica)
    wait_until(lambda: is_ok(replica) and is_ok(target), 20, "a working cluster")
    check_completion(replica, target)
    assert ask(target, "TS.QUERYINDEX", "a=b") == []


def test_a_manual_failover_is_refused_while_migrate_is_stuck(clusters):
    source, target, replica = form(clusters, "ss", replicas=[("s", 0)])
    open_slot(source, target, ("SET", KEY, 1))
    with held_migrate(source, target, "KEYS", KEY) as held:
        assert ask(replica, "CLUSTER", "FAILOVER") == b"OK"
        wait_until(lambda: "Manual failover refused" in log_of(source), 20, "the refusal")
        assert ask(source, "DEL", KEY) == 1
        assert finish(*held) == b"OK"
    assert asking(target, "GET", KEY) is None


def test_lossless_mode_refuses_migrate_within_multi(clusters):
    source, target = lossless_cluster(clusters, 2, 0)
    open_slot(source, target, ("SET", KEY, 1))
    with source.client() as client:
        assert b"outside the transaction" in client.transaction([migrate(target, "KEYS", KEY)])[0]
    assert [ask(node, "DBSIZE") for node in (source, target)] == [1, 0]


def test_setslot_within_multi_leaves_no_concurrent_write_behind(clusters):
    source, target = form(clusters, "ss")
    name = node_id(target)
    ask(source, "SET", KEY, 1)
    with source.client() as operator, source.client() as writer:
        assert b"still hold keys" in operator.transaction([("CLUSTER", "SETSLOT", SLOT, "NODE", name)])[0]
        assert operator.transaction([("CLUSTER", "SETSLOT", 2, "NODE", name)]) == [b"OK"]
        for slot in range(3, 40):
            operator.pipeline([("MULTI",), ("CLUSTER", "SETSLOT", slot, "NODE", name)])
            operator.send("EXEC")
            is_written = writer.call("SET", key(slot), 1) == b"OK"
            assert (operator.read()[0].value() == [b"OK"]) != is_written


def test_only_a_copied_key_keeps_its_intent(clusters):
    source, target = lossless_cluster(clusters, 2, 0)
    open_slot(source, target, ("SET", KEY, 1))
    assert asking(target, "SET", KEY, "theirs") == b"OK"
    for _ in range(2):
        assert b"BUSYKEY" in ask(source, *migrate(target, "KEYS", KEY))
    assert b"only accepted from a primary" in ask(source, "MIGRATE-INTENT", KEY, "BEGIN")
    assert ask(source, "DEL", KEY) == 1
    assert ask(source, "CLUSTER", "COUNTKEYSINSLOT", SLOT) == 0


@pytest.mark.parametrize("is_deleted", [False, True], ids=["late-value", "late-deletion"])
def test_a_late_request_of_a_timed_out_migrate_changes_nothing(clusters, is_deleted):
    source, target = lossless_cluster(clusters, 2, 0)
    interrupt_migrate(source, target)
    name = KEY if is_deleted else OTHER
    with contextlib.closing(Delay(target.port, of_replies=False)) as proxy:
        wait_until(lambda: time_out(source, proxy, name) and proxy.has_data.is_set(), 20, "a delayed request")
        assert ask(source, "SET", name, "newer") == b"OK"
        assert ask(source, *migrate(target, "KEYS", name)) == b"OK"
        proxy.release()
        while not proxy.replies.get(timeout=20).startswith(b"-TRYAGAIN"):
            pass
    assert asking(target, "GET", name) == b"newer"


def test_a_source_overtakes_the_fencing_token_of_a_faster_clock(clusters):
    source, target = lossless_cluster(clusters, 2, 0)
    open_slot(source, target, ("SET", KEY, 1))
    assert ask(target, "RESTORE-ASKING", OTHER, 0, ask(source, "DUMP", KEY), "SOURCE", node_id(source), 1 << 62) == b"OK"
    assert ask(source, *migrate(target, "KEYS", KEY)) == b"OK"
    assert asking(target, "GET", KEY) == b"1"


@pytest.mark.parametrize("is_abandoned", [False, True], ids=["open", "abandoned"])
@pytest.mark.parametrize("larger", [0, 1], ids=["source-has-more", "target-has-more"])
def test_fix_loses_nothing_after_an_interrupted_migration(clusters, larger, is_abandoned):
    source, target = nodes = lossless_cluster(clusters, 2, 0)
    added, moved = [key(SLOT, number) for number in range(5)], key(SLOT, "moved")
    assert [ask(source, "SET", name, 1) for name in (moved, *added)] == [b"OK"] * 6
    interrupt_migrate(source, target)
    assert ask(source, "INCR", OTHER) == 2
    assert ask(source, *migrate(target, "KEYS", moved, *added * larger)) == b"OK"
    assert ask(target, "CLUSTER", "COUNTKEYSINSLOT", SLOT) == 3 + 5 * larger
    if is_abandoned:
        assert [ask(node, "CLUSTER", "SETSLOT", SLOT, "STABLE") for node in nodes] == [b"OK"] * 2
        assert all(b"keys of a hash slot on two nodes" in asking(node, "INCR", moved) for node in nodes)
    cli("--cluster", "fix", address(source), "--cluster-yes")
    wait_until(lambda: ask(nodes[larger], "MGET", KEY, OTHER, moved, *added) == [None, b"2", *[b"1"] * 6], 20, "all keys on the owner")
    assert ask(nodes[1 - larger], "CLUSTER", "COUNTKEYSINSLOT", SLOT) == 0


@pytest.mark.parametrize("is_replaced", [False, True], ids=["restart", "failover"])
def test_a_key_stays_deleted_after_a_crash_of_the_source_in_the_default_mode(clusters, is_replaced):
    source, target, replica = form(clusters, "ss", AOF, replicas=[("s", 0)])
    open_slot(source, target, ("MSET", KEY, 1, OTHER, 1))
    assert ask(source, "CLUSTER", "SAVECONFIG") == b"OK"
    with held_migrate(source, target, "KEYS", KEY, OTHER):
        wait_until(lambda: ask(target, "DBSIZE") == 2, 20, "the copies")
        up_to_date(source)
        kill(source)
    if is_replaced:
        assert ask(replica, "CLUSTER", "FAILOVER", "TAKEOVER") == b"OK"
        source = replica
    else:
        source.start()
    wait_until(lambda: is_ok(target) and ask(source, "DEL", KEY) == 1, 20, "a working cluster")
    check_completion(source, target)


@pytest.mark.parametrize("publish", [("SPUBLISH", KEY, "m"), ("PUBLISH", "news", "m")], ids=["spublish", "publish"])
def test_a_pipelined_exec_that_publishes_does_not_recreate_a_moved_key(clusters, shards, publish):
    source, target = form(clusters, "ss")
    open_slot(source, target, ("RPUSH", KEY, "old"))
    assert ask(source, *migrate(target, "KEYS", KEY)) == b"OK"
    for number in range(4 * shards):
        with source.client() as client:
            first = ("SET", key(SLOT + 1 + number // 2, "first"), "v")
            assert client.pipeline([first, ("MULTI",), ("RPUSH", KEY, "new"), publish, ("EXEC",)])[0] == b"OK"
        assert ask(source, "CLUSTER", "COUNTKEYSINSLOT", SLOT) == 0


class Steps(Delay):
    """Calls `step` before it passes on each reply."""

    def __init__(self, port, step):
        self.step = step
        super().__init__(port, True)

    def pump(self, source, target, down):
        while data := self.receive(source):
            if down:
                self.step()
            with contextlib.suppress(OSError):
                target.sendall(data)


def test_a_shard_that_was_lent_when_its_slot_began_to_migrate_does_not_recreate_a_moved_key(clusters, shards):
    source, target = form(clusters, "ss", extra=["--move-clients", "no"])
    assert ask(target, "CLUSTER", "SETSLOT", SLOT, "IMPORTING", node_id(source)) == b"OK"
    migrating = ("CLUSTER", "SETSLOT", SLOT, "MIGRATING", node_id(target))
    with contextlib.ExitStack() as stack:
        clients = [stack.enter_context(source.client()) for _ in range(4 * shards + 4)]
        holder, admin = [it for it in clients if f"io-thread={SLOT % shards} ".encode() not in it.call("CLIENT", "INFO")][:2]
        tries = 0

        def step():
            """A MIGRATE whose key keeps changing holds the shard during its last try."""
            nonlocal tries
            tries += 1
            if tries <= TRIES_UNLOCKED:
                admin.must("INCR", OTHER)
            else:
                admin.must(*migrating)

        proxy = stack.enter_context(contextlib.closing(Steps(target.port, step)))
        for _ in range(20):
            tries = 0
            admin.must("CLUSTER", "SETSLOT", SLOT, "STABLE")
            admin.must("MSET", KEY, "old", OTHER, 0)
            replies = holder.pipeline([migrate(proxy, "REPLACE", "KEYS", OTHER), migrate(target, "REPLACE", "KEYS", KEY), ("SET", KEY, "new")])
            assert replies[:2] == [b"OK", b"OK"] and tries > TRIES_UNLOCKED
            assert ask(source, "CLUSTER", "COUNTKEYSINSLOT", SLOT) == 0, replies
