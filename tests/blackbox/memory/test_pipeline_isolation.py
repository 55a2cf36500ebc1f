"""Backpressure lets no other client run between the requests of a pipeline for one hash slot."""

import contextlib

import pytest
from support import encode

pytestmark = [
    pytest.mark.shards(1, 3),
    pytest.mark.parametrize("limit", [("--maxmemory", "256mb"), ("--in-flight-memory-limit", "4kb")], ids=["idle", "backpressure"]),
]
CLIENTS = 20


def race(server, pipeline):
    """The replies to a pipeline that new connections send at the same moment."""
    with contextlib.ExitStack() as stack:
        clients = [stack.enter_context(server.client()) for _ in range(CLIENTS)]
        for client in clients:
            client.must("PING")
        with server.suspended():
            for client in clients:
                client.send_raw(b"".join(encode(*request) for request in pipeline))
        return [[client.read()[0].value() for _ in pipeline] for client in clients]


def test_workers_that_read_and_trim_a_list_get_each_job_once(servers, limit):
    jobs = [b"%01000d" % n for n in range(CLIENTS * 30)]
    statistics = [("LLEN", "jobs"), ("TTL", "jobs"), ("GET", "paused")]
    with servers.slotwise(*limit, "--move-clients", "no") as server, server.client() as client:
        client.must("RPUSH", "jobs", *jobs)
        replies = race(server, [*statistics, ("LRANGE", "jobs", 0, 29), ("LTRIM", "jobs", 30, -1)])
        assert sorted(int(job) for each in replies for job in each[-2]) == list(range(len(jobs)))


@pytest.mark.parametrize(
    "between",
    [[("GET", "{n}text")] * 30, [("MGET", "{n}text", "other")] * 8, [("MULTI",), ("GET", "{n}text"), ("EXEC",)] * 8],
    ids=["GET", "MGET", "MULTI"],
)
def test_increments_around_reads_are_consecutive(servers, limit, between):
    with servers.slotwise(*limit, "--move-clients", "no") as server, server.client() as client:
        client.must("SET", "{n}text", bytes(300))
        replies = race(server, [("INCR", "n"), *between, ("INCR", "n")])
        assert [each[-1] - each[0] for each in replies] == [1] * CLIENTS


def test_reads_behind_large_replies_return_to_the_input_and_run_once(servers, limit):
    lengths = [1, 3000, 2, 9000, 3, 9000, 9000, 4] * 4
    with servers.slotwise(*limit, "--move-clients", "no") as server, server.client() as client:
        client.must("RPUSH", "list", *(b"%01000d" % n for n in range(max(lengths))))
        for _ in range(3):  # the connections are on different cores
            with server.client() as reader:
                reader.send_raw(b"".join(encode("LRANGE", "list", 0, length - 1) for length in lengths) + encode("ECHO", "end"))
                assert [len(reader.read()[0].value()) for _ in lengths] == lengths
                assert reader.read()[0].value() == b"end"
        assert f"cmdstat_lrange:calls={3 * len(lengths)},".encode() in client.must("INFO", "commandstats")
