"""Turning `appendonly` on and off around rewrites."""

import random
import time

import pytest
from persistence_kit import AOF, HOLD_US, info, kill, rewritten, stall_rewrite, until_sigterm
from support import ErrorReply, wait_until

pytestmark = pytest.mark.shards(1, 4)
policies = pytest.mark.parametrize("policy", ["everysec", "always"])


def run(servers, directory, *options):
    return until_sigterm(servers.slotwise("--dir", directory, "--save", "", *options))


def recovered(servers, directory, *keys):
    with run(servers, directory, *AOF) as server, server.client() as client:
        return client.must("MGET", *keys)


@policies
@pytest.mark.parametrize("appendonly", ["no", "yes"])
def test_writes_are_logged_after_enabling_the_aof_during_a_rewrite(servers, directory, policy, appendonly):
    with run(servers, directory, "--appendonly", appendonly, "--appendfsync", policy) as server, server.client() as client:
        client.must("SET", "before", 1)
        stall_rewrite(server)
        client.must("CONFIG", "SET", "appendonly", "no")
        client.must("SET", "during", 1)
        client.must("CONFIG", "SET", "appendonly", "yes")
        assert info(client, "aof_last_bgrewrite_status") == "ok"
        assert isinstance(client.call("SHUTDOWN"), ErrorReply)
        client.must("CONFIG", "SET", "rdb-key-save-delay", 0)
        rewritten(client)
        client.must("SET", "after", 1)
        kill(server)
    assert recovered(servers, directory, "before", "during", "after") == [b"1"] * 3


@policies
def test_new_logs_do_not_continue_an_outdated_base(servers, directory, policy):
    with run(servers, directory, "--appendfsync", policy) as server, server.client() as client:
        client.must("SET", "text", "a")
        client.must("BGREWRITEAOF")
        rewritten(client)
        client.must("APPEND", "text", "b")
        client.must("CONFIG", "SET", "rdb-key-save-delay", HOLD_US, "appendonly", "yes")
        wait_until(lambda: info(client, "aof_current_size") is not None, 20, "the logs to begin")
        client.must("APPEND", "text", "c")
        kill(server)
    assert recovered(servers, directory, "text") == [b"a"]


@policies
def test_the_aof_is_complete_after_any_sequence_of_changes(servers, directory, policy, size):
    chance, count = random.Random(1), 0
    changes = ["BGREWRITEAOF", "CONFIG SET appendonly no", "CONFIG SET appendonly yes"]
    for _ in range(size(4, 100)):
        with run(servers, directory, *AOF, "--appendfsync", policy) as server, server.client() as client:
            for change in [*chance.choices(changes, k=12), changes[-1]]:
                client.call(*change.split())
                count += 1
                assert client.must("INCR", "count") == count
                time.sleep(chance.choice([0, 0.002, 0.02]))
            assert client.must("WAITAOF", 1, 0, 0) == [1, 0]
            kill(server)
    assert recovered(servers, directory, "count") == [b"%d" % count]
