"""Compaction rules whose source and destinations move to another node key by key."""

import contextlib
import itertools
from concurrent.futures import ThreadPoolExecutor
from threading import Event

import pytest
from cluster_kit import Follower, ask, fail_over, is_ok, kill, node_id, reshard, up_to_date
from lossless_kit import AOF
from migration_kit import form, key
from replication_kit import Proxy
from support import ErrorReply, wait_until

pytestmark = pytest.mark.shards(2, soak=(1, 16))

SLOT = 1
RAW, SUM, MAX = (key(SLOT, name) for name in ("raw", "sum", "max"))
SCRIPT = "redis.call('TS.ADD', KEYS[1], 12, 1)"
WRITES = [("TS.ADD", RAW, 11, 1), ("TS.ADD", RAW, 0, 1), ("TS.MADD", RAW, 11, 1), ("TS.INCRBY", RAW, 1, "TIMESTAMP", 11),
          ("TS.DECRBY", RAW, 1, "TIMESTAMP", 11), ("TS.DEL", RAW, 0, 5), ("EVAL", SCRIPT, 1, RAW)]


def create(node):
    for request in (("TS.CREATE", RAW), ("TS.CREATE", SUM), ("TS.CREATE", MAX), ("TS.CREATERULE", RAW, SUM, "AGGREGATION", "sum", 10),
                    ("TS.CREATERULE", RAW, MAX, "AGGREGATION", "max", 10), ("TS.ADD", RAW, 1, 1)):
        assert not isinstance(ask(node, *request), ErrorReply)


def open_slot(source, target):
    assert ask(target, "CLUSTER", "SETSLOT", SLOT, "IMPORTING", node_id(source)) == b"OK"
    assert ask(source, "CLUSTER", "SETSLOT", SLOT, "MIGRATING", node_id(target)) == b"OK"


def close_slot(source, target):
    for node in (target, source):
        assert ask(node, "CLUSTER", "SETSLOT", SLOT, "NODE", node_id(target)) == b"OK"


def move(source, target, *names):
    assert ask(source, "MIGRATE", "127.0.0.1", target.port, "", 0, 60000, "KEYS", *names) == b"OK"


def asking(node, *requests):
    with node.client() as client:
        return client.pipeline([("ASKING",), *requests])[-1]


def buckets(node, name):
    with node.client() as client:
        client.must("READONLY")
        return [(time, int(value)) for time, value in client.must("TS.RANGE", name, "-", "+")]


def assert_refuses_writes(node):
    for write in WRITES:
        assert asking(node, write).startswith(b"TRYAGAIN"), write
    assert asking(node, ("MULTI",), ("EXPIRE", RAW, 1000), WRITES[0], ("EXEC",)).startswith((b"TRYAGAIN", b"EXECABORT"))
    assert asking(node, ("TTL", RAW)) == -1
    assert asking(node, ("TS.RANGE", RAW, "-", "+")) == [[1, b"1"]]
    info = asking(node, ("TS.INFO", RAW))
    assert len(info[info.index(b"rules") + 1]) == 2


def finish_and_check(source, target):
    assert asking(target, ("TS.ADD", RAW, 11, 2)) == 11
    close_slot(source, target)
    assert ask(target, "TS.ADD", RAW, 21, 3) == 21
    assert buckets(target, SUM) == buckets(target, MAX) == [(0, 1), (10, 2)]


@pytest.mark.parametrize("order", [(RAW, SUM, MAX), (SUM, RAW, MAX), (SUM, MAX, RAW)], ids=["source first", "source second", "source last"])
def test_writes_wait_until_the_series_of_a_rule_are_together_again(clusters, order):
    source, target, replica = form(clusters, "ss", AOF, replicas=[("s", 1)])
    create(source)
    open_slot(source, target)
    for count in (1, 2):
        move(source, target, order[count - 1])
        assert_refuses_writes(target if RAW in order[:count] else source)
    move(source, target, order[2])
    finish_and_check(source, target)
    up_to_date(target)
    kill(target)
    target.start()
    wait_until(lambda: is_ok(target), 20, "the target to serve its slots")
    assert buckets(replica, SUM) == buckets(target, SUM) == [(0, 1), (10, 2)]


@pytest.mark.parametrize("write", WRITES, ids=lambda write: write[0])
def test_a_write_fails_after_its_transaction_has_moved_a_destination(clusters, write):
    source, target = form(clusters, "ss")
    create(source)
    open_slot(source, target)
    with source.client() as client:
        migrate = ("MIGRATE", "127.0.0.1", target.port, SUM, 0, 60000)
        moved, refused, kind = client.pipeline([("MULTI",), migrate, write, ("TYPE", RAW), ("EXEC",)])[-1]
    assert (moved, kind) == (b"OK", b"TSDB-TYPE") and refused.startswith(b"TRYAGAIN")
    assert_refuses_writes(source)
    move(source, target, RAW, MAX)
    finish_and_check(source, target)


def test_latest_needs_the_source(clusters):
    source, target = form(clusters, "ss")
    create(source)
    open_slot(source, target)
    move(source, target, RAW)
    assert ask(source, "TS.GET", SUM) == []
    for read in (("TS.GET", SUM, "LATEST"), ("TS.RANGE", SUM, "-", "+", "LATEST"), ("TS.NRANGE", 1, SUM, "-", "+", "LATEST")):
        assert ask(source, *read).startswith(b"TRYAGAIN"), read
    move(source, target, SUM)
    assert asking(target, ("TS.GET", SUM, "LATEST")) == [0, b"1"]


@pytest.mark.parametrize("event", ["restart", "failover"])
def test_a_rule_survives_when_the_source_node_forgets_what_it_has_moved(clusters, event):
    source, target, replica = nodes = form(clusters, "ss", AOF, replicas=[("s", 0)])
    create(source)
    open_slot(source, target)
    move(source, target, SUM)
    if event == "restart":
        kill(source)
        source.start()
    else:
        fail_over(nodes, replica)
        source = replica
    wait_until(lambda: all(is_ok(node) for node in nodes) and ask(source, "EXISTS", RAW) == 1, 20, "the cluster")
    assert_refuses_writes(source)
    move(source, target, RAW, MAX)
    finish_and_check(source, target)


@pytest.mark.parametrize("is_written_on_source", [False, True])
@pytest.mark.parametrize("moment", ["before the migration", "on the source", "on the target"])
def test_a_deleted_destination_does_not_block_its_source(clusters, moment, is_written_on_source):
    source, target = form(clusters, "ss")
    create(source)
    if moment == "before the migration":
        ask(source, "DEL", MAX)
    open_slot(source, target)
    if moment == "on the source":
        ask(source, "DEL", MAX)
    if is_written_on_source:
        assert ask(source, "TS.ADD", RAW, 11, 2) == 11
    move(source, target, RAW, SUM, MAX)
    if moment == "on the target":
        assert asking(target, ("DEL", MAX)) == 1
    assert asking(target, ("TS.ADD", RAW, 21, 3)) == 21
    close_slot(source, target)
    assert buckets(target, SUM) == [(0, 1), (10, 2)][:1 + is_written_on_source]


def test_a_source_stays_until_its_changed_destination_has_been_sent_again(clusters):
    source, target = form(clusters, "ss")
    create(source)
    open_slot(source, target)
    with contextlib.closing(Proxy(target.port)) as proxy, source.client() as mover:
        proxy.hold()
        mover.send("MIGRATE", "127.0.0.1", proxy.port, "", 0, 60000, "KEYS", RAW, SUM, MAX)
        wait_until(lambda: b"cmd=migrate" in ask(source, "CLIENT", "LIST"), 20, "the MIGRATE")
        assert ask(source, "TS.ALTER", SUM, "RETENTION", 1000) == b"OK"
        proxy.release()
        assert mover.read()[0].value() == b"OK"
    assert b"cmdstat_restore-asking:calls=5," in ask(target, "INFO", "commandstats")
    finish_and_check(source, target)


def test_resharding_under_writes_loses_no_bucket(clusters):
    source, target = nodes = form(clusters, "ss")
    names = [key(slot, number) for slot in range(2) for number in range(20)]
    with source.client() as client:
        for name in names:
            client.pipeline([("TS.CREATE", name), ("TS.CREATE", f"{name}:sum"), ("TS.CREATERULE", name, f"{name}:sum", "AGGREGATION", "sum", 1)])
    is_done = Event()

    def write(name):
        follower = Follower(nodes)
        for time in itertools.count():
            assert follower.call(name, "TS.ADD", name, time, 1) == time
            if is_done.is_set():
                return time

    written = names[::5]
    with ThreadPoolExecutor(len(written)) as pool:
        last_times = pool.map(write, written)
        try:
            for giver, taker in ((source, target), (target, source), (source, target)):
                reshard(nodes, giver, taker, 2)
        finally:
            is_done.set()
        for name, last_time in zip(written, last_times):
            assert buckets(target, f"{name}:sum") == [(time, 1) for time in range(last_time)]
