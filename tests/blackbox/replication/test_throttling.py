"""With `repl-throttling-enabled yes`, writers wait for a replica that works, and it needs no further full sync."""

import contextlib
import itertools
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
from replication_kit import FakeReplica, Proxy, wait_same
from support import wait_until

MEGABYTE = 1 << 20
LIMIT_BYTES = 8 * MEGABYTE
LIMITED = ("--client-output-buffer-limit", f"replica {LIMIT_BYTES} 0 0", "--save", "")
THROTTLED = (*LIMITED, "--repl-throttling-enabled", "yes")
VALUE = b"x" * 50_000
#: More than the limit and the sockets' buffers together.
BEYOND_THE_LIMIT = 4 * LIMIT_BYTES


def slow_replica(topology, primary):
    """A replica that takes the stream at 8 MB per second, and the proxy that slows it down."""
    proxy = topology.keep(Proxy(primary.port))
    proxy.rate = 8 * MEGABYTE
    replica = topology.replica()
    replica.must("REPLICAOF", "127.0.0.1", proxy.port)
    replica.wait_up()
    wait_until(lambda: "Started streaming" in primary.log(), 15, "the stream")
    return replica, proxy


@contextlib.contextmanager
def writers(primary, count=8):
    """Runs clients that write as fast as they can. Yields the number of pipelines that each has completed."""
    stop, pipelines = threading.Event(), [0] * count

    def write(number):
        with primary.client(timeout=120) as client:
            for round_number in itertools.takewhile(lambda _: not stop.is_set(), itertools.count()):
                assert client.pipeline([("SET", f"key:{number}", VALUE), ("INCR", f"count:{number}")]) == [b"OK", round_number + 1]
                pipelines[number] += 1

    with ThreadPoolExecutor(count) as pool:
        running = [pool.submit(write, number) for number in range(count)]
        try:
            yield pipelines
        finally:
            stop.set()
        for writer in running:
            writer.result()


def wait_for_writes(pipelines, byte_count):
    goal = sum(pipelines) + byte_count // len(VALUE)
    wait_until(lambda: sum(pipelines) >= goal, 30, f"{byte_count} bytes to be written")


def test_by_default_a_slow_replica_is_dropped_and_the_log_names_the_directive(topology):
    primary = topology.primary(*LIMITED)
    slow_replica(topology, primary)[1].rate = MEGABYTE // 4
    with writers(primary):
        wait_until(lambda: "'repl-throttling-enabled yes' makes writers wait" in primary.log(), 30, "the replica to be dropped")
    assert primary.info()["repl_throttled_milliseconds"] == "0"


@pytest.mark.ends("primary", default=("s1:s1", "s16:s16", "s4:r"))
def test_all_writers_slow_down_for_a_slow_replica(topology):
    primary = topology.primary(*THROTTLED)
    replica, _ = slow_replica(topology, primary)
    with writers(primary) as pipelines:
        wait_until(lambda: primary.info().get("repl_throttled_by") == f"127.0.0.1:{replica.port}", 30, "INFO to name the replica")
        before = list(pipelines)
        wait_for_writes(pipelines, BEYOND_THE_LIMIT)
        assert all(now > earlier for now, earlier in zip(pipelines, before, strict=True)), "a writer has starved"
    wait_same(primary, replica)
    assert (primary.stat("sync_full"), primary.stat("client_output_buffer_limit_disconnections")) == (1, 0)
    assert int(primary.info()["repl_throttled_milliseconds"]) > 0
    wait_until(lambda: "repl_throttled_by" not in primary.info(), 10, "the throttle to end")


def test_a_write_beyond_the_limit_holds_later_writes_but_no_reads(topology):
    primary = topology.primary(*THROTTLED)
    primary.must("SET", "other", 1)
    replica, proxy = slow_replica(topology, primary)
    proxy.rate = 2 * MEGABYTE
    primary.must("SET", "large", bytes(2 * BEYOND_THE_LIMIT))
    with primary.client(timeout=120) as writer:
        wait_until(lambda: "repl_throttled_by" in primary.info(), 10, "the throttle")

        def is_held():
            writer.send("INCR", "later")
            return primary.info("clients")["blocked_clients"] == "1"

        wait_until(is_held, 10, "a write to wait")
        assert primary.must("GET", "other") == b"1"
        # A Sentinel whose hello waited would get no answer to its next PING either, and start a failover.
        assert primary.must("PUBLISH", "__sentinel__:hello", "hello") == 0
        assert primary.info("clients")["blocked_clients"] == "1"
        proxy.rate = 0
        assert writer.read()[0].value() == 1
    wait_same(primary, replica)
    assert primary.stat("sync_full") == 1


def test_a_mass_insertion_is_held_back_instead_of_being_buffered(topology):
    primary = topology.primary(*THROTTLED, "--client-query-buffer-limit", "1mb")
    replica, _ = slow_replica(topology, primary)
    count = BEYOND_THE_LIMIT // len(VALUE)
    with primary.client(timeout=120) as client:
        assert client.pipeline([("SET", f"key:{number % 10}", VALUE) for number in range(count)]) == [b"OK"] * count
    wait_same(primary, replica)
    assert primary.stat("sync_full") == 1 and int(primary.info()["repl_throttled_milliseconds"]) > 0
    assert int(primary.info("clients")["client_recent_max_input_buffer"]) < LIMIT_BYTES


def test_a_huge_transaction_costs_no_full_sync(topology, size):
    primary = topology.primary(*LIMITED)
    topology.replica(primary)
    primary.must("CONFIG", "SET", "repl-throttling-enabled", "yes")
    with primary.client(timeout=300) as client:
        client.must("SET", "large", bytes(4 * MEGABYTE))
        # Each command records the whole value. Without throttling, 513 of them exceed what may wait for the control thread.
        rewrite = ("EVAL", "redis.call('SET', KEYS[1], redis.call('GET', KEYS[1]))", 1, "large")
        client.transaction([rewrite] * size(17, 513))
        assert client.pipeline([("SET", "last", 1), ("WAIT", 1, 0)]) == [b"OK", 1]
    assert primary.stat("sync_full") == 1


def test_a_replica_that_stops_is_dropped_and_writes_continue(topology):
    primary = topology.primary(*THROTTLED)
    replica = topology.replica(primary)
    with writers(primary) as pipelines, replica.server.suspended():
        wait_until(lambda: primary.stat("client_output_buffer_limit_disconnections") == 1, 30, "the replica to be dropped")
        wait_for_writes(pipelines, BEYOND_THE_LIMIT)


def test_a_full_sync_completes_under_load(topology):
    primary = topology.primary(*THROTTLED, "--rdb-key-save-delay", "2000")
    primary.must("DEBUG", "POPULATE", 4000)
    with writers(primary) as pipelines:
        wait_for_writes(pipelines, MEGABYTE)
        replica = topology.replica(primary)
        wait_for_writes(pipelines, BEYOND_THE_LIMIT)
    wait_same(primary, replica)
    assert primary.stat("sync_full") == 1 and int(primary.info()["repl_throttled_milliseconds"]) > 0


@pytest.mark.parametrize("snapshot_megabytes", [0, 64], ids=["while loading", "during the transfer"])
def test_a_replica_that_stops_in_its_full_sync_is_dropped_long_before_the_timeout(topology, snapshot_megabytes):
    primary = topology.primary(*THROTTLED, "--repl-timeout", "3600", "--rdbcompression", "no")
    primary.must("SET", "large", bytes(snapshot_megabytes * MEGABYTE))
    stopped = topology.keep(FakeReplica(primary, capa=("eof", "psync2")))
    assert stopped.psync().startswith(b"+FULLRESYNC")
    with writers(primary) as pipelines:
        wait_until(lambda: primary.stat("client_output_buffer_limit_disconnections") == 1, 30, "the replica to be dropped")
        wait_for_writes(pipelines, BEYOND_THE_LIMIT)


def test_a_replica_does_not_wait_for_its_own_replicas(topology):
    primary = topology.primary("--save", "")
    middle = topology.replica(primary, *THROTTLED)
    slow_replica(topology, middle)[1].rate = MEGABYTE // 4
    with writers(primary):
        wait_until(lambda: middle.stat("client_output_buffer_limit_disconnections") > 0, 30, "the last replica to be dropped")
    assert "repl-throttling-enabled" not in middle.log()
