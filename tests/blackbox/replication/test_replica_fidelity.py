"""Details that a copy must share with its original: notifications, consumers' times, and the meaning of another server's writes."""

import random
import threading
from contextlib import closing

import pytest
from migration_kit import form
from replication_kit import FakePrimary, FakeReplica, snapshot
from search_kit import entries, run
from support import wait_until

QUICK = ("--repl-diskless-sync-delay", "0", "--enable-debug-command", "yes")


def follow(client, port):
    run(client, f"REPLICAOF 127.0.0.1 {port}")
    wait_until(lambda: b"link_status:up" in run(client, "INFO replication"), 30, "the full sync")


def events(subscriber):
    return sorted(iter(lambda: subscriber.read()[0].value()[2:], [b"__keyevent@0__:set", b"end"]))


def test_a_replica_sends_the_notifications_of_a_cross_shard_move(servers):
    primary, replica = (servers.slotwise(*QUICK, "--notify-keyspace-events", "EA", "--appendonly", "yes", shards=n).start() for n in (4, 1))
    with primary.client() as client, replica.client() as copy, primary.client() as first, replica.client() as second:
        follow(copy, primary.port)
        for subscriber in (first, second):
            run(subscriber, "PSUBSCRIBE *")
        moves = ("RPUSH a 1 2 3", "RENAME a b", "COPY b c", "LMOVE b a LEFT LEFT", "BRPOPLPUSH a d 0", "RENAMENX d a", "DEL a b c",
                 "SADD a 1 2", "SMOVE a b 1", "SUNIONSTORE {a}1 a", "DEL a", "RENAME b a", "SMOVE a z 1")
        run(client, *moves, "MULTI", *moves, "EXEC", "SET end 1")
        assert events(first) == events(second)
        assert run(client, "DEBUG LOADAOF", "DEBUG DIGEST") == run(copy, "DEBUG DIGEST")


@pytest.mark.parametrize("kind", ["r", "r8", "v"])
def test_active_times_are_restored_from_data_that_other_servers_still_read(servers, kind):
    def consumers(client, key):
        return [entries(group)["consumers"] for group in entries(run(client, f"XINFO STREAM {key} FULL"))["groups"]]

    server = servers.slotwise(*QUICK).start()
    with server.client() as client, servers.of_kind(kind) as peer, peer.client() as other:
        run(client, "XADD s 1 f v", "XGROUP CREATE s g 0", "XGROUP CREATE s h 0", "XREADGROUP GROUP g busy STREAMS s >",
            "XGROUP CREATECONSUMER s g unused", "XGROUP CREATECONSUMER s h unused")
        before, payload = consumers(client, "s"), run(client, "DUMP s")
        assert entries(before[1][0])["active-time"] == -1
        for target in (client, other):
            target.must("RESTORE", "copy", 0, payload)
        run(client, "DEBUG RELOAD")
        assert consumers(client, "s") == consumers(client, "copy") == before
        follow(other, server.port)
        assert run(other, "DBSIZE") == 2


@pytest.mark.parametrize("write", ["TDIGEST.ADD t {}", "TDIGEST.MERGE t 1 source"])
def test_a_restarted_replica_keeps_the_estimates_of_its_primary(servers, write):
    def values():
        return " ".join(str(source.random()) for _ in range(100))

    source = random.Random(1)
    primary = servers.slotwise(*QUICK).start()
    replica = servers.slotwise("--replicaof", f"127.0.0.1 {primary.port}").start()
    with primary.client() as client:
        assert run(client, "TDIGEST.CREATE t", "TDIGEST.CREATE source", "WAIT 1 30000") == 1
        assert run(client, f"TDIGEST.ADD source {values()}", f"TDIGEST.ADD t {values()}", write.format(values()), "WAIT 1 30000") == 1
        with replica.client() as copy:
            copy.send("SHUTDOWN", "SAVE")
            replica.process.wait(60)
        with replica.start().client() as copy:
            assert run(client, f"TDIGEST.ADD t {values()}", "WAIT 1 30000") == 1
            assert b"sync_full:1" in run(client, "INFO stats")
            assert run(copy, "DUMP t") == run(client, "DUMP t")


def test_a_reloaded_replica_and_its_own_replica_still_follow_redis_stack(servers):
    def serve(link):
        link.handshake()
        link.full("a" * 40, 0, snapshot(aux=[(b"redis-ver", b"7.4.0")]))
        ready.wait(120)
        for request in (("JSON.SET", "j", "$", '{"a":1}'), ("JSON.DEL", "j", "$.a"), ("SET", "end", 1)):
            link.send(*request)
        link.closed(120)

    ready = threading.Event()
    middle, last = (servers.slotwise(*QUICK).start() for _ in range(2))
    with closing(FakePrimary(serve)) as primary, middle.client() as first, last.client() as second:
        follow(first, primary.port)
        run(first, "DEBUG RELOAD")
        follow(second, middle.port)
        ready.set()
        wait_until(lambda: run(first, "GET end") and run(second, "GET end"), 30, "the writes")
        assert run(first, "JSON.GET j") == run(second, "JSON.GET j") == b"{}"
        assert len(primary.links) == 1


def test_a_redis_8_replica_in_a_cluster_gets_definitions_under_its_own_names(clusters):
    node, _ = form(clusters, ["s", "s"], QUICK[:2])
    with node.client() as client, closing(FakeReplica(node, capa=("psync2", "rdb-channel-repl")).sync()) as replica:
        wait_until(lambda: client.call("FT.CREATE", "idx", "SCHEMA", "t", "TEXT") == b"OK", 30, "the index")
        run(client, "FT.DICTADD words one", "SET b end")
        assert [request[0] for request in replica.until("SET", "b", "end") if b"FT." in request[0]] == [b"_FT._CREATEIFNX", b"_FT.DICTADD"]


@pytest.mark.parametrize("aof", ["yes", "no"])
def test_wait_covers_writes_from_before_the_first_replica(servers, aof):
    primary, replica = servers.slotwise(*QUICK).start(), servers.slotwise("--key-load-delay", "2000", "--appendonly", aof).start()
    with primary.client() as client, replica.client() as copy:
        client.pipeline([("SET", number, number) for number in range(200)])
        run(copy, f"REPLICAOF 127.0.0.1 {primary.port}")
        assert (run(client, "WAIT 1 0"), run(copy, "DBSIZE")) == (1, 200)
        assert run(client, "WAITAOF 0 1 0" if aof == "yes" else "WAITAOF 0 1 50") == [0, int(aof == "yes")]
