"""No other client runs within a short pipeline on one hash slot, whatever its requests or those of other clients have to wait for."""

import contextlib
import itertools
from concurrent.futures import ThreadPoolExecutor

import pytest
from cluster_kit import field
from process_kit import repeating
from support import encode, wait_until

pytestmark = pytest.mark.shards(1, 3)
LONG = 10_000  # a command on 8,192 elements or more is long
WORKERS = 6  # connections are spread over the cores, so these include some on the keys' own core
STEADY = ("--move-clients", "no")


@contextlib.contextmanager
def sending(server, *pipelines):
    """Sends each pipeline again and again on a connection of its own. Yields the numbers of the answered ones."""
    counts = [0] * len(pipelines)
    with contextlib.ExitStack() as stack:
        clients = [stack.enter_context(server.client()) for _ in pipelines]

        def send(index, turn):
            clients[index].pipeline(pipelines[index](turn - 1))
            counts[index] = turn

        completed = stack.enter_context(repeating(send, len(pipelines)))
        wait_until(completed, 60, "the other clients to begin")
        yield counts


def connect(stack, server):
    clients = [stack.enter_context(server.client()) for _ in range(WORKERS)]
    for client in clients:
        client.must("PING")
    return clients


def at_once(clients, pipeline):
    """The replies to a pipeline that all clients send before any reads."""
    for client in clients:
        client.send_raw(b"".join(encode(*request) for request in pipeline))
    return [[client.read()[0].value() for _ in pipeline] for client in clients]


LONG_REQUESTS = {
    "read": [("LRANGE", "{t}list", 0, -1)],
    "several-reads": [("LRANGE", "{t}list", 0, -1), ("LLEN", "{t}list"), ("ZRANGE", "{t}zset", 0, -1)],
    "read-of-several-keys": [("ZINTERCARD", 2, "{t}zset", "{t}zset")],
    "write": [("ZUNIONSTORE", "{t}copy", 1, "{t}zset")],
    "removal": [("ZUNIONSTORE", "{t}copy", 1, "{t}zset"), ("ZREMRANGEBYRANK", "{t}copy", 0, LONG - 100), ("ZCARD", "{t}copy")],
    "read-and-transaction": [("LRANGE", "{t}list", 0, -1), ("MULTI",), ("LSET", "{t}list", 0, 0), ("EXEC",)],
}


def fill(client):
    client.must("RPUSH", "{t}list", *range(LONG))
    client.must("ZADD", "{t}zset", *itertools.chain.from_iterable((n, n) for n in range(LONG)))


@pytest.mark.parametrize("last", [("GET", "{t}n"), ("INCRBY", "{t}n", 0)], ids=["then-read", "then-write"])
@pytest.mark.parametrize("between", LONG_REQUESTS.values(), ids=LONG_REQUESTS)
def test_a_long_command_lets_no_other_client_into_its_pipeline(servers, between, last):
    with servers.slotwise(*STEADY) as server, contextlib.ExitStack() as stack:
        clients = connect(stack, server)
        fill(clients[0])
        with sending(server, lambda _: [("INCR", "{t}n")]):
            for client in clients:
                replies = client.pipeline([("GET", "{t}n"), *between, last])
                assert int(replies[0]) == int(replies[-1])


def test_draining_a_long_list_loses_no_element(servers):
    with servers.slotwise(*STEADY) as server, contextlib.ExitStack() as stack:
        clients = connect(stack, server)
        drained = []
        with sending(server, lambda count: [("RPUSH", "buffer", count)]) as pushed:
            for client in clients:
                client.must("LPUSH", "buffer", *["old"] * LONG)
                drained += client.pipeline([("LRANGE", "buffer", 0, -1), ("DEL", "buffer")])[0]
        drained += clients[0].must("LRANGE", "buffer", 0, -1)
        assert [int(element) for element in drained if element != b"old"] == list(range(pushed[0]))


def test_a_long_write_and_the_deletion_of_its_source_lose_no_member(servers):
    with servers.slotwise(*STEADY) as server, contextlib.ExitStack() as stack:
        clients = connect(stack, server)
        with sending(server, lambda count: [("SADD", "{t}new", f"added:{count}")]) as added:
            for n, client in enumerate(clients):
                client.must("SADD", "{t}new", *range(LONG))
                client.pipeline([("SUNIONSTORE", f"{{t}}{n}", "{t}new"), ("DEL", "{t}new")])
        assert clients[0].must("SUNIONSTORE", "{t}all", "{t}new", *(f"{{t}}{n}" for n in range(WORKERS))) == LONG + added[0]


def test_workers_get_each_job_once_while_other_clients_read_the_whole_queue(servers):
    with servers.slotwise(*STEADY) as server, contextlib.ExitStack() as stack:
        workers = connect(stack, server)
        workers[0].must("RPUSH", "jobs", *range(2 * LONG))
        with sending(server, *[lambda _: [("LRANGE", "jobs", 0, -1)]] * 2):
            rounds = [at_once(workers, [("LRANGE", "jobs", 0, 4), ("LTRIM", "jobs", 5, -1)]) for _ in range(20)]
        taken = [int(job) for replies in rounds for jobs, _ in replies for job in jobs]
        assert sorted(taken) == list(range(20 * WORKERS * 5))


def test_long_readers_of_several_keys_do_not_starve_a_pipeline_that_writes_them_all(servers):
    keys = [f"{{t}}{n}" for n in range(4)]
    with servers.slotwise(*STEADY) as server, contextlib.ExitStack() as stack:
        writers = connect(stack, server)
        for key in keys:
            writers[0].must("RPUSH", key, *range(5 * LONG))
        readers = [lambda _, key=key: [("SORT_RO", key, "DESC", "LIMIT", 0, 1)] for key in keys]
        with sending(server, *readers):
            for replies in at_once(writers, [("RPUSH", key, 1) for key in keys]):
                assert len(set(replies)) == 1


def test_other_clients_run_between_the_windows_of_a_long_pipeline_of_long_commands(servers):
    pipeline = [("INCR", "{t}n"), ("ZINTERCARD", 2, "{t}zset", "{t}zset")] * 64
    with servers.slotwise(*STEADY) as server, contextlib.ExitStack() as stack:
        clients = connect(stack, server)
        fill(clients[0])
        with sending(server, lambda _: [("INCR", "{t}n")]):
            for client in clients[:3]:
                def has_gap():
                    counters = client.pipeline(pipeline)[::2]
                    windows = [counters[first:first + 16] for first in range(0, 64, 16)]
                    assert [window[-1] - window[0] for window in windows] == [15] * 4
                    return counters[-1] - counters[0] > 63

                wait_until(has_gap, 60, "another client between two windows")


@pytest.mark.parametrize("reads", [[("GET", "n")], [("GET", "n"), ("EXISTS", "n", "{n}text"), ("MGET", "{n}text", "n")]], ids=["GET", "mixed"])
def test_the_first_reads_of_a_connection_see_one_state(servers, reads):
    pipeline = [*reads * 8, ("GET", "n")]
    with servers.slotwise(*STEADY, "--maxmemory", "64mb") as server, server.client() as client, contextlib.ExitStack() as stack:
        client.must("SET", "n", 0)
        for _ in range(5):
            clients = [stack.enter_context(server.client()) for _ in range(20)]
            writers = [stack.enter_context(server.client()) for _ in range(20)]
            with server.suspended():
                for reader, writer in zip(clients, writers):
                    reader.send_raw(b"".join(encode(*request) for request in pipeline))
                    writer.send_raw(encode("INCR", "n"))
            for reader in clients:
                replies = [reader.read()[0].value() for _ in pipeline]
                assert replies[0] == replies[-1]


def test_workers_get_each_job_once_across_a_pause_of_writes(servers):
    with servers.slotwise(*STEADY) as server, server.client() as client, contextlib.ExitStack() as stack, ThreadPoolExecutor() as pool:
        workers = connect(stack, server)
        client.must("RPUSH", "jobs", *range(100))
        client.must("CLIENT", "PAUSE", 600_000, "WRITE")
        replies = pool.submit(at_once, workers, [("LRANGE", "jobs", 0, 0), ("LTRIM", "jobs", 1, -1)])
        wait_until(lambda: field(server, "blocked_clients") == WORKERS, 60, "the workers to wait")
        client.must("CLIENT", "UNPAUSE")
        assert sorted(int(jobs[0]) for jobs, _ in replies.result()) == list(range(WORKERS))


def test_workers_get_each_job_once_while_a_snapshot_delays_writes(servers):
    queues = 100
    with servers.slotwise(*STEADY, "--snapshot-memory-limit", "1mb", "--rdb-key-save-delay", "2000") as server, contextlib.ExitStack() as stack:
        workers = connect(stack, server)
        for n in range(queues):
            workers[0].pipeline([("SETRANGE", f"{{{n}}}state", 300_000, "x"), ("RPUSH", f"{{{n}}}jobs", *range(WORKERS))])
        workers[0].must("BGSAVE")
        for n in range(queues):
            replies = at_once(workers, [("SET", f"{{{n}}}state", "busy"), ("LRANGE", f"{{{n}}}jobs", 0, 0), ("LTRIM", f"{{{n}}}jobs", 1, -1)])
            assert sorted(int(jobs[0]) for _, jobs, _ in replies) == list(range(WORKERS))


def test_increments_are_consecutive_while_eviction_delays_writes(servers):
    cache = ("--maxmemory", "40mb", "--maxmemory-policy", "volatile-lru", "--maxmemory-eviction-tenacity", "0")
    with servers.slotwise(*STEADY, *cache) as server, contextlib.ExitStack() as stack:
        clients = connect(stack, server)
        for n in range(8):
            clients[0].pipeline([("SET", f"{n}:{key}", bytes(2000), "EX", 1000) for key in range(3000)])
            pipeline = [("INCR", "{t}n"), ("SETBIT", "{t}large", 8 * 6_000_000, 1), ("INCR", "{t}n"), ("DEL", "{t}large")]
            assert [replies[2] - replies[0] for replies in at_once(clients, pipeline)] == [1] * WORKERS
        assert field(server, "evicted_keys") > 0


@pytest.mark.parametrize("write", [[("SET", "{t}a", 1)], [("MSET", "{t}a", 1, "{t}b", 2)], [("MULTI",), ("SET", "{t}a", 1), ("EXEC",)]],
                         ids=["SET", "MSET", "EXEC"])
def test_a_refused_write_neither_divides_its_pipeline_nor_is_stored(servers, write):
    with servers.slotwise(*STEADY) as server, contextlib.ExitStack() as stack:
        workers = connect(stack, server)
        workers[0].must("RPUSH", "{t}jobs", *range(40 * WORKERS))
        workers[0].must("CONFIG", "SET", "maxmemory", 1)
        pipeline = [("LPOP", "{t}jobs"), *write, ("LPOP", "{t}jobs")]
        for _ in range(20):
            for first, *between, second in at_once(workers, pipeline):
                assert any(b"OOM" in reply for reply in between) and int(second) == int(first) + 1
        assert workers[0].must("EXISTS", "{t}a") == 0


@pytest.mark.parametrize("write", [[("MSET", "{t}a", 1, "{t}b", 2)], [("MULTI",), ("SET", "{t}a", 1), ("EXEC",)]], ids=["MSET", "EXEC"])
def test_a_deletion_makes_room_for_a_write_to_its_slot_on_a_full_server(servers, write):
    with servers.slotwise(*STEADY) as server, contextlib.ExitStack() as stack:
        for client in connect(stack, server):
            client.must("CONFIG", "SET", "maxmemory", 0)
            client.must("SETRANGE", "{t}large", 8_000_000, "x")
            client.must("CONFIG", "SET", "maxmemory", field(server, "used_memory") - 4_000_000)
            assert client.pipeline([("DEL", "{t}large"), *write])[-1] in (b"OK", [b"OK"])


def test_two_reads_of_a_slot_wait_for_a_paused_write_between_them(servers):
    with servers.slotwise(*STEADY) as server, server.client() as client, contextlib.ExitStack() as stack, ThreadPoolExecutor() as pool:
        readers = connect(stack, server)
        client.must("CLIENT", "PAUSE", 600_000, "WRITE")
        replies = pool.submit(at_once, readers, [("GET", "n"), ("SET", "other", 1), ("GET", "n")])
        wait_until(lambda: field(server, "blocked_clients") == WORKERS, 60, "the readers to wait")
        client.pipeline([("CLIENT", "UNPAUSE"), ("INCR", "n")])
        assert all(first == second for first, _, second in replies.result())
