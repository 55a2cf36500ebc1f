"""In lossless mode, MIGRATE moves keys that never stop changing, and loses none of their writes."""

import contextlib
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import pytest
from cluster_kit import DEBUG, ask, key_in, reshard
from lossless_kit import lossless_cluster
from support import wait_until

pytestmark = pytest.mark.shards(4, soak=(1, "2-epoll"))

LONG_LEASE = ("--cluster-lossless-timeout", "20000")
#: One key for each of four shards, so that a pipeline needs them all.
STAYING = [key_in(slot) for slot in range(1000, 1004)]
SCRIPT = "return redis.call('INCR', ARGV[1])"


@contextlib.contextmanager
def load(node, requests, clients=8):
    """Repeats a pipeline on several connections. Yields the number of integer replies for each last argument."""
    requests = [*requests, *(("INCR", key) for key in STAYING)]
    counts, lock, stop = Counter(), threading.Lock(), threading.Event()

    def write():
        with node.client() as client:
            while not stop.is_set():
                replies = client.pipeline(requests)
                with lock:
                    counts.update(request[-1] for request, reply in zip(requests, replies, strict=True) if isinstance(reply, int))

    with ThreadPoolExecutor(clients) as pool:
        writers = [pool.submit(write) for _ in range(clients)]
        try:
            wait_until(lambda: counts[STAYING[0]] > 4 * clients, 30, "the load")
            yield counts
        finally:
            stop.set()
        for writer in writers:
            writer.result()


def migrate(client, target, key, in_multi):
    request = ("MIGRATE", "127.0.0.1", target.port, key, 0, 20000)
    return client.transaction([request])[0] if in_multi else client.call(*request)


def test_redis_cli_reshards_under_pipelined_writes(clusters):
    source, target, *_ = nodes = lossless_cluster(clusters, 2, 1, LONG_LEASE)
    keys = [key_in(slot) for slot in range(20)]
    with load(source, [("INCR", key) for key in keys]) as counts:
        reshard(nodes, source, target, len(keys), bound=120)
    assert [int(ask(target, "GET", key)) for key in keys] == [counts[key] for key in keys]


@pytest.mark.parametrize("in_multi", [False, True], ids=["alone", "in_multi"])
@pytest.mark.parametrize("write", [("INCR",), ("EVAL", SCRIPT, 1, "{hot}declared"), ("EVAL", SCRIPT, 0)], ids=["command", "script", "keyless_script"])
def test_migrate_moves_a_hot_counter(clusters, servers, write, in_multi):
    source, _ = lossless_cluster(clusters, 1, 1, LONG_LEASE)
    target, moved = servers.slotwise().start(), 0
    with load(source, [(*write, "hot")]) as counts, source.client() as client:
        for _ in range(10):
            wait_until(lambda: client.must("EXISTS", "hot"), 30, "the next write")
            assert migrate(client, target, "hot", in_multi) == b"OK"
            moved += int(ask(target, "GETDEL", "hot"))
    assert moved + int(ask(source, "GET", "hot") or 0) == counts["hot"]


@pytest.mark.parametrize("in_multi", [False, True], ids=["alone", "in_multi"])
def test_migrate_moves_a_hash_whose_fields_keep_expiring_to_a_slow_target(clusters, servers, in_multi):
    source, _ = lossless_cluster(clusters, 1, 1, LONG_LEASE)
    target = servers.slotwise(*DEBUG, shards=1).start()
    with load(target, [("DEBUG", "SLEEP", "0.2")], clients=1), source.client() as client:
        client.must("HSET", "hash", "lasting", 1)
        client.must("EVAL", "for i = 1, 20000 do redis.call('HSETEX', KEYS[1], 'PX', 5 * i, 'FIELDS', 1, i, i) end", 1, "hash")
        assert migrate(client, target, "hash", in_multi) == b"OK"
    assert (ask(source, "EXISTS", "hash"), ask(target, "HGET", "hash", "lasting")) == (0, b"1")
    assert int(ask(target, "INFO", "commandstats").split(b"cmdstat_restore-asking:calls=")[1].split(b",")[0]) <= 3
