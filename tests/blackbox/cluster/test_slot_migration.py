"""Atomic slot migration between Slotwise nodes, in the Redis and the Valkey dialect: what clients see, and what failures leave."""

import os
import re
from pathlib import Path

import pytest
from cluster_kit import agree, ask, configure, field, is_ok, kill, node_id
from migration_kit import (
    FINAL_STATES, MOVING, OTHER, RANGES, REDIS, STAYING, VALKEY, Writers, assert_serves, cancel, fill, finish, form,
    hold_at_takeover, jobs, key, migrate, prevent_pause, reason, start, start_and_hold, stored, wait_for_state,
)
from support import ErrorReply, encode, readable, wait_until

AOF = ("--appendonly", "yes")
PAUSE_TIMEOUT = "cluster-slot-migration-write-pause-timeout"
LONG_PAUSE = (f"--{PAUSE_TIMEOUT}", "600000")  # for tests that hold a handoff
both_dialects = pytest.mark.parametrize("dialect", [REDIS, VALKEY])


def info(node, name):
    return field(node, f"cluster_slot_migration_{name}", ("CLUSTER", "INFO"))


def reply_of(client):
    return client.read()[0].value()


def restart(node):
    kill(node)
    node.start()
    wait_until(lambda: is_ok(node), 20, "the restarted node")


@both_dialects
def test_importing_keys_are_invisible_and_neither_evicted_nor_expired(clusters, dialect):
    source, target = form(clusters, "ss")
    data = fill(source)
    ask(target, "SET", key(OTHER), "own")
    start_and_hold(dialect, source, target)
    wait_until(lambda: stored(target) == len(data) + 1, 10, "the imported keys")
    with target.client() as client:
        assert client.call("DBSIZE") == 1
        assert client.call("KEYS", "*") == [key(OTHER).encode()]
        assert {client.call("RANDOMKEY") for _ in range(20)} == {key(OTHER).encode()}
        cursor, seen = client.call("SCAN", 0, "COUNT", 10**6)
        while cursor != b"0":
            cursor, more = client.call("SCAN", cursor, "COUNT", 10**6)
            seen += more
        assert seen == [key(OTHER).encode()]
        assert client.call("GET", key(0, 0)).startswith(b"MOVED")

        # Only the source may decide that a key has expired.
        ask(source, "DEBUG", "SET-ACTIVE-EXPIRE", 0)
        ask(source, "SET", key(0, "brief"), 1, "PX", 1)
        wait_until(lambda: stored(target) == len(data) + 2, 10, "the write to arrive")
        client.must("SET", key(OTHER, "brief"), 1, "PX", 50)
        wait_until(lambda: field(target, "expired_keys") == 1, 10, "active expiry")

        client.must("CONFIG", "SET", "maxmemory-policy", "allkeys-random", "maxmemory", 1)
        wait_until(lambda: client.call("SET", key(OTHER), "x").startswith(b"OOM"), 10, "a full target")
        assert stored(target) == len(data) + 1
        client.must("CONFIG", "SET", "maxmemory", 0)
    prevent_pause(source, False)
    finish(dialect, source, target)
    assert_serves(target, data)
    assert ask(source, "DBSIZE") == 0
    wait_until(lambda: stored(source) == 0, 10, "the source to delete its keys")


@both_dialects
def test_the_handoff_pauses_only_writes_to_the_migrating_slots_and_then_redirects_everybody(clusters, dialect):
    source, target = form(clusters, "ss", LONG_PAUSE)
    moved = b"MOVED 0 127.0.0.1:%d" % target.port
    ask(source, "SET", key(0), "old")
    writer, queuer, blocked, watcher, events = (source.client() for _ in range(5))
    subscriber, tracker = source.client(), source.client(resp=3)
    blocked.send("BLPOP", key(0, "list"), 0)
    watcher.must("WATCH", key(0))
    subscriber.must("SSUBSCRIBE", key(0))
    tracker.must("CLIENT", "TRACKING", "ON")
    tracker.must("GET", key(0))
    ask(source, "CONFIG", "SET", "notify-keyspace-events", "Eg")
    events.must("SUBSCRIBE", "__keyevent@0__:del")

    hold_at_takeover(dialect, source, target)
    assert info(source, "paused_slots") == len(MOVING)
    writer.send("SET", key(0), "new")
    assert queuer.pipeline([("MULTI",), ("INCR", key(0, "counter"))]) == [b"OK", b"QUEUED"]
    queuer.send("EXEC")
    wait_until(lambda: field(source, "blocked_clients") == 3, 10, "the writers to wait")
    assert ask(source, "GET", key(0)) == b"old"
    assert ask(source, "SET", key(STAYING), 1) == b"OK"
    assert ask(source, "CLUSTER", "MIGRATION", "CANCEL", "ALL") == 0, "the target may have taken the slots"
    assert not readable(writer) and not readable(queuer)

    ask(target, "DEBUG", "SLOTMIGRATION", "PREVENT-FAILOVER", 0)
    assert reply_of(writer) == reply_of(queuer) == reply_of(blocked) == moved
    assert reply_of(subscriber) == [b"sunsubscribe", key(0).encode(), 0]
    assert reply_of(tracker) == [b"invalidate", [key(0).encode()]]
    assert watcher.call("MULTI") == b"OK" and watcher.call("EXEC") is None
    ask(source, "DEL", key(STAYING))
    assert reply_of(events)[2] == key(STAYING).encode(), "moved keys are not reported as deleted"
    assert ask(target, "GET", key(0)) == b"old"


@both_dialects
def test_writers_are_throttled_while_the_target_lags_and_the_backlog_is_bounded(clusters, dialect):
    source, target = form(clusters, "ss", LONG_PAUSE)
    start_and_hold(dialect, source, target)
    ask(target, "CLIENT", "PAUSE", 60_000, "WRITE")
    value, written = os.urandom(256 * 1024), 0
    with source.client() as writer:
        while True:
            writer.send("SET", key(0, written % 4), value + b"%d" % written)
            wait_until(lambda: readable(writer, 0.01) or info(source, "paused_slots"), 10, "a reply or the throttle")
            if not readable(writer, 0.2):
                break
            assert reply_of(writer) == b"OK"
            written += 1
            assert written < 1000, "the writer is never throttled"
        assert info(source, "backlog_bytes") < 8 << 20
        assert ask(source, "SET", key(STAYING), 1) == b"OK"
        ask(target, "CLIENT", "UNPAUSE")
        assert reply_of(writer) == b"OK"
    prevent_pause(source, False)
    finish(dialect, source, target)
    assert ask(target, "GET", key(0, written % 4)) == value + b"%d" % written


@pytest.mark.shards(1, 4)
def test_throttled_workers_that_read_and_trim_a_list_get_each_job_once(clusters):
    source, target = form(clusters, "ss", LONG_PAUSE)
    queue = key(0, "jobs")
    ask(source, "RPUSH", queue, 1, 2)
    start_and_hold(REDIS, source, target)
    ask(target, "CLIENT", "PAUSE", 600_000, "WRITE")
    with source.client() as first, source.client() as second, source.client() as writer:
        writer.send("EVAL", "for n = 1, 64 do redis.call('SET', KEYS[1], ARGV[1]) end", 1, key(0), os.urandom(256 * 1024))
        assert reply_of(writer) is None
        wait_until(lambda: info(source, "paused_slots"), 20, "the throttle")
        for worker in (first, second):
            worker.send_raw(encode("LRANGE", queue, 0, 0) + encode("LTRIM", queue, 1, -1))
        wait_until(lambda: int(field(source, "blocked_clients")) == 2, 20, "the workers to wait")
        ask(target, "CLIENT", "UNPAUSE")
        assert sorted(reply_of(first) + reply_of(second)) == [b"1", b"2"]


@pytest.mark.shards(1, 4)
def test_large_values_and_a_large_slot_move_while_they_change(clusters):
    source, target = form(clusters, "ss")
    with source.client() as client:
        client.must("SET", key(0, "string"), os.urandom(3 << 20))
        for first in range(0, 60_000, 10_000):
            numbers = range(first, first + 10_000)
            client.must("MSET", *(part for number in numbers for part in (key(49, number), number)))
            client.must("ZADD", key(0, "sorted"), *(part for number in numbers for part in (number, f"member:{number}")))
            client.must("HSET", key(300, "hash"), *(part for number in numbers for part in (number, number)))
        names = [key(0, "string"), key(0, "sorted"), key(300, "hash"), key(49, 0), key(49, 59_999)]
        digests = client.must("DEBUG", "DIGEST-VALUE", *names)
    with Writers(source, target) as writers:
        writers.advance(600)  # their lists and sets are large too
        migrate(VALKEY, source, target)
    assert ask(target, "DEBUG", "DIGEST-VALUE", *names) == digests
    assert ask(target, "CLUSTER", "COUNTKEYSINSLOT", 49) == 60_000 + 6


@both_dialects
def test_an_interrupted_job_leaves_the_source_untouched_and_the_target_empty(clusters, dialect):
    source, target = form(clusters, "ss", AOF)
    data = fill(source)

    def flush_target():
        ask(target, "FLUSHALL")

    def fill_target():
        ask(target, "CONFIG", "SET", "maxmemory", 1)
        ask(source, "SET", key(0, 0), data[key(0, 0)])

    for interrupt, why in [(None, ""), (flush_target, "Data was flushed"), (fill_target, "OOM")]:
        start_and_hold(dialect, source, target)
        wait_until(lambda: stored(target) == len(data), 10, "the imported keys")
        if interrupt:
            interrupt()
            wait_until(lambda: why in (reason(jobs(dialect, target)[0]) or ""), 10, "the failure")
        if dialect == REDIS or not interrupt:
            cancel(dialect, source, target)
        wait_until(lambda: stored(target) == info(source, "active_tasks") == info(target, "active_tasks") == 0, 10, "the cleanup")
        ask(target, "CONFIG", "SET", "maxmemory", 0)
        assert_serves(source, data)
    restart(target)
    assert stored(target) == 0 and agree([source, target])

    start_and_hold(dialect, source, target)
    ask(source, "FLUSHALL")
    wait_until(lambda: stored(target) == 0, 10, "the cleanup")
    prevent_pause(source, False)
    if dialect == VALKEY:
        assert reason(wait_for_state(dialect, source, "failed")) == "Data was flushed"
    else:
        assert wait_for_state(dialect, target, "completed")["retries"] >= 1
    assert stored(target) == 0


@both_dialects
def test_crashes_leave_no_orphans_in_memory_or_in_the_aof(clusters, dialect):
    source, target = form(clusters, "ss", AOF)
    data = fill(source)
    start_and_hold(dialect, source, target)
    restart(target)
    wait_until(lambda: stored(target) == 0, 10, "the target to delete the imported keys")
    assert agree([source, target])
    wait_for_state(dialect, source, "failed")

    # The source dies after the grant, before the target has used it.
    prevent_pause(source, False)
    hold_at_takeover(dialect, source, target)
    kill(source)
    wait_for_state(dialect, target, "failed")
    ask(target, "DEBUG", "SLOTMIGRATION", "PREVENT-FAILOVER", 0)
    source.start()
    if dialect == VALKEY:  # the other dialect retries by itself
        wait_until(lambda: is_ok(source), 20, "the source")
        start(dialect, source, target)
    wait_for_state(dialect, target, "completed", "success")
    wait_until(lambda: stored(source) == 0, 10, "the source to delete its keys")
    for node in (source, target):
        restart(node)
    assert stored(source) == 0 and agree([source, target])
    assert_serves(target, data)


def test_an_old_snapshot_does_not_bring_back_keys_that_have_moved(clusters):
    source, target = form(clusters, "ss", ("--save", ""))
    fill(source)
    ask(source, "SAVE")
    migrate(REDIS, source, target)
    ask(source, "CLUSTER", "SAVECONFIG")
    restart(source)
    wait_until(lambda: stored(source) == 0, 10, "the source to delete the old keys")
    assert agree([source, target])


@both_dialects
def test_a_target_that_was_frozen_during_the_handoff_does_not_take_the_slots_late(clusters, dialect):
    source, target, third = form(clusters, "sss", LONG_PAUSE)
    ask(source, "SET", key(0), "old")
    hold_at_takeover(dialect, source, target)
    with target.suspended():
        configure([source], PAUSE_TIMEOUT, 1000)
        assert ask(source, "SET", key(0), "new") == b"OK"  # waits for the timeout
        prevent_pause(source)
    configure([target], PAUSE_TIMEOUT, 1000)
    ask(target, "DEBUG", "SLOTMIGRATION", "PREVENT-FAILOVER", 0)
    wait_until(lambda: info(target, "stats_failed") > 0 and agree([source, target, third]), 10, "the target to give up")
    assert ask(source, "GET", key(0)) == b"new"


def test_a_silent_target_times_out_and_key_by_key_migration_still_works(clusters):
    source, target = form(clusters, "ss")
    data = fill(source, 3, [0])
    start_and_hold(VALKEY, source, target)
    assert b"active atomic slot migration" in ask(source, "CLUSTER", "SETSLOT", 0, "MIGRATING", node_id(target))
    configure([source], "repl-timeout", 1)
    with target.suspended():
        assert "Timed out" in reason(wait_for_state(VALKEY, source, "failed"))
    wait_for_state(VALKEY, target, "failed")
    assert ask(target, "CLUSTER", "SETSLOT", 0, "IMPORTING", node_id(source)) == b"OK"
    assert ask(source, "CLUSTER", "SETSLOT", 0, "MIGRATING", node_id(target)) == b"OK"
    assert ask(source, "MIGRATE", "127.0.0.1", target.port, "", 0, 60_000, "KEYS", *data) == b"OK"
    assert ask(target, "DBSIZE") == len(data)
    assert ask(target, "CLUSTER", "MIGRATION", "IMPORT", 1, 1).startswith(b"ERR all slot states must be STABLE")
    for node in (target, source):
        assert ask(node, "CLUSTER", "SETSLOT", 0, "NODE", node_id(target)) == b"OK"
    assert_serves(target, data)


def test_status_history_and_overlapping_jobs(clusters):
    source, target = form(clusters, "ss", ("--cluster-slot-migration-max-archived-tasks", "2"))
    fill(source)
    start_and_hold(REDIS, source, target)
    assert ask(target, "CLUSTER", "MIGRATION", "IMPORT", 49, 60) == b"ERR overlapping import exists for slot range: 49-60"
    assert ask(target, "CLUSTER", "MIGRATION", "IMPORT", 60, 60) == b"ERR another ASM task is already in progress"
    assert ask(source, "CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", 5, 5, "NODE", node_id(target)) == b"ERR I am already migrating slot 5."
    start(VALKEY, source, target, (60, 69))
    prevent_pause(source, False)
    wait_until(lambda: info(source, "stats_completed") == info(target, "stats_completed") == 2, 20, "both jobs")
    job = next(job for job in jobs(REDIS, source) if job["slots"] == "0-49 300-300")
    assert (job["source"], job["dest"], job["operation"]) == (node_id(source), node_id(target), "migrate")
    assert len(ask(target, "CLUSTER", "MIGRATION", "STATUS", "ID", job["id"])) == 1
    assert job["transferred_bytes"] == info(source, "stats_sent_bytes") == info(target, "stats_received_bytes") > 0
    for ranges in (RANGES, (60, 60)):
        wait_until(lambda: agree([source, target]), 10, "one view of the slots")
        migrate(REDIS, target, source, ranges)
    assert [job["slots"] for job in jobs(REDIS, source)][:2] == ["60-60", "0-49 300-300"]
    assert len(jobs(REDIS, source)) == 3, "two of the Redis dialect, and the other one"


def test_flushslot_and_trimslots_delete_the_keys_of_slots(clusters):
    node, _, replica = form(clusters, "ss", AOF, replicas=[("s", 0)])
    fill(node, 30, [0, 1, 2])
    assert ask(node, "CLUSTER", "FLUSHSLOT", 0) == b"OK"
    assert ask(node, "TRIMSLOTS", "RANGES", 1, 1, 1) == b"ERR the slot 1 is served by this node"
    with node.client() as client:
        assert client.pipeline([("CLUSTER", "DELSLOTS", 1), ("TRIMSLOTS", "RANGES", 1, 1, 1), ("CLUSTER", "ADDSLOTS", 1)]) == [b"OK"] * 3
    wait_until(lambda: stored(node) == stored(replica) == 10, 10, "the deletions")
    restart(node)
    assert stored(node) == 10


@pytest.mark.parametrize("command", ["TRIMSLOTS RANGES 1 1 1", "CLUSTER FLUSHSLOT 1 ASYNC"])
def test_other_clients_are_served_while_an_unowned_slot_is_emptied(clusters, command):
    node, _, replica = form(clusters, "ss", AOF, replicas=[("s", 0)])
    fill(node, 10, [2])
    script = "for i = 1, 20000 do redis.call('SET', KEYS[1] .. i, i) end"
    with node.client() as client, node.client() as observer:

        def observes_progress():
            client.pipeline([("CLUSTER", "ADDSLOTS", 1)])
            wait_until(lambda: is_ok(node), 20, "all slots")
            client.must("EVAL", script, 1, key(1, ""))
            client.must("CLUSTER", "DELSLOTS", 1)
            client.send(*command.split())
            counts = [observer.must("CLUSTER", "COUNTKEYSINSLOT", 1)]
            while counts[-1]:
                counts.append(observer.must("CLUSTER", "COUNTKEYSINSLOT", 1))
            assert reply_of(client) == b"OK"
            return any(0 < count < 20_000 for count in counts)

        assert any(observes_progress() for _ in range(10))
        client.must("CLUSTER", "ADDSLOTS", 1)
    wait_until(lambda: stored(node) == stored(replica) == 10, 10, "the deletions")
    restart(node)
    assert stored(node) == 10


def test_the_internal_user_needs_the_secret_of_a_known_node(clusters):
    node = clusters.node("s")
    ask(node, "CONFIG", "SET", "requirepass", "password")
    for password in ("", "0" * 40, "password"):
        assert ask(node, "AUTH", "internal connection", password).startswith(b"WRONGPASS")
    assert isinstance(ask(node, "CLUSTER", "SYNCSLOTS", "CONF", "NODE-ID", "0" * 40), ErrorReply)


@pytest.mark.parametrize("routes", [((0, 1), (0, 2), (1, 0), (2, 0)), ((0, 1), (1, 2), (1, 0), (2, 1))], ids=["fan", "chain"])
def test_concurrent_jobs_all_succeed(clusters, routes):
    nodes = form(clusters, "sss")
    for turn in range(6):
        slots = [16384 * source // 3 + 2 * turn + index for index, (source, _) in enumerate(routes[:2])]
        for pair in (routes[:2], routes[2:]):
            moves = [(nodes[source], nodes[target], slot) for (source, target), slot in zip(pair, slots)]
            for source, _, slot in moves:
                assert ask(source, "SET", key(slot), 0) == b"OK"
            for source, target, slot in moves:
                start(VALKEY, source, target, (slot, slot))
            wait_until(lambda: all(job["state"] in FINAL_STATES for node in nodes for job in jobs(VALKEY, node)), 20, "the jobs")
            wait_until(lambda: agree(nodes), 10, "one view of the slots")
            assert [ask(target, "INCR", key(slot)) for _, target, slot in moves] == [1, 1], [jobs(VALKEY, node) for node in nodes]


def test_a_replica_that_restarts_during_an_import_deletes_the_keys_when_it_is_promoted(clusters):
    source, target, replica = form(clusters, "ss", AOF, replicas=[("s", 1)])
    data = fill(source)
    start_and_hold(VALKEY, source, target)
    wait_until(lambda: stored(replica) == len(data), 10, "the keys on the replica")
    wait_until(lambda: field(replica, "aof_rewrite_scheduled") == field(replica, "aof_rewrite_in_progress") == 0, 20, "the replica's AOF")
    kill(target)
    kill(replica)
    replica.start()
    assert ask(replica, "DBSIZE") == 0 < stored(replica)
    assert ask(replica, "CLUSTER", "FAILOVER", "TAKEOVER") == b"OK"
    wait_until(lambda: stored(replica) == 0, 10, "the cleanup")
    assert_serves(source, data)


def test_an_idle_target_syncs_its_import_under_appendfsync_always(clusters):
    # Without the fsync, the target would wait for it in silence for longer than repl-timeout, in every attempt.
    source, target = form(clusters, "ss", (*AOF, "--appendfsync", "always", "--repl-timeout", "4"))
    data = fill(source)
    start(REDIS, source, target)
    wait_until(lambda: ask(source, "DBSIZE") == 0, 60, "the handoff")  # a request to the target would start the fsync
    assert_serves(target, data)


def test_a_failed_primary_follows_its_successor_although_that_has_imported_slots(clusters):
    source, old, new = form(clusters, "ss", ("--cluster-allow-replica-migration", "no"), replicas=[("s", 1)])
    data = fill(source)
    kill(old)
    assert ask(new, "CLUSTER", "FAILOVER", "TAKEOVER") == b"OK"
    wait_until(lambda: ask(source, "GET", key(OTHER)).endswith(b":%d" % new.port), 20, "the takeover")
    migrate(REDIS, source, new)
    old.start()
    wait_until(lambda: ask(old, "DBSIZE") == len(data), 30, "the old primary to replicate its successor")


def test_a_slot_can_return_key_by_key_right_after_its_import(clusters):
    source, target = form(clusters, "ss", LONG_PAUSE)
    configure([source, target], "cluster-ping-interval", 5000)  # so that the target hears nothing from the source in between
    migrate(REDIS, source, target)
    wait_until(lambda: ask(source, "CLUSTER", "SETSLOT", 0, "IMPORTING", node_id(target)) == b"OK", 20, "the source to import")
    assert ask(target, "CLUSTER", "SETSLOT", 0, "MIGRATING", node_id(source)) == b"OK"
    assert ask(source, "CLUSTER", "SETSLOT", 0, "NODE", node_id(source)) == b"OK"
    wait_until(lambda: ask(target, "GET", key(0)).startswith(b"MOVED"), 10, "the target to accept the claim")


def test_a_replaced_primary_hands_over_more_slots_than_its_successor_knew(clusters):
    source, old, new = form(clusters, "ss", AOF, replicas=[("s", 1)])
    migrate(REDIS, old, source, (8192, OTHER - 1))
    data = fill(source)
    wait_until(lambda: agree([source, old, new]), 20, "one view of the slots")
    assert ask(new, "CLUSTER", "SAVECONFIG") == b"OK"
    kill(new)
    migrate(REDIS, source, old)
    kill(old)
    kill(source)
    conf = Path(new.dir, "nodes.conf")
    conf.write_text(re.sub(r"currentEpoch \d+", "currentEpoch 100", conf.read_text()))  # as if it had heard of other elections
    new.start()
    assert ask(new, "CLUSTER", "FAILOVER", "TAKEOVER") == b"OK"
    source.start()
    old.start()
    wait_until(lambda: ask(old, "ROLE")[0] == b"slave" and is_ok(new), 30, "the old primary to replicate its successor")
    assert_serves(new, data)


def test_an_import_from_valkey_waits_for_a_handoff_of_its_target(clusters):
    middle, last, valkey = form(clusters, "ssv")
    configure([middle, last], PAUSE_TIMEOUT, 600000)
    data = fill(valkey, slots=[OTHER])
    hold_at_takeover(VALKEY, middle, last)
    start(VALKEY, valkey, middle, (OTHER, OTHER))
    wait_until(lambda: stored(middle) == len(data), 20, "the snapshot")
    began = field(middle, "uptime_in_seconds", ("INFO",))
    wait_until(lambda: field(middle, "uptime_in_seconds", ("INFO",)) >= began + 2, 20, "longer than a takeover would wait")
    ask(last, "DEBUG", "SLOTMIGRATION", "PREVENT-FAILOVER", 0)
    finish(VALKEY, valkey, middle)
    assert_serves(middle, data)


def test_info_shows_the_buffers_of_a_migration(clusters):
    source, target = form(clusters, "ss", ("--cluster-node-timeout", "60000"))
    unsent, unapplied, peak = (f"mem_cluster_slot_migration_{name}" for name in ("output_buffer", "input_buffer", "input_buffer_peak"))
    fill(source)
    assert field(target, peak) == 0
    start_and_hold(REDIS, source, target)
    value = "x" * 20_000_000  # more than the sockets hold
    with target.suspended():
        assert ask(source, "SET", key(0, "long"), value) == b"OK"
        wait_until(lambda: field(source, unsent) >= len(value), 10, "the write to wait on the source")
    prevent_pause(source, False)
    finish(REDIS, source, target)
    wait_until(lambda: field(source, unsent) == field(target, unapplied) == 0, 10, "empty buffers")
    assert field(target, peak) >= len(value)
