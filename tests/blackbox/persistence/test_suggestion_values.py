"""Suggestion dictionaries as values: the AOF, replication, copies, scripts and slot migration."""

import pytest
from migration_kit import MOVING, REDIS, finish, form, key, prevent_pause, start_and_hold
from persistence_kit import kill, rewritten, succeeds
from support import wait_until

DEBUG = ("--enable-debug-command", "yes")


def add(client, name="words", count=1500):
    client.pipeline([("FT.SUGADD", name, f"Word {n}", (n + 1) / 7, "INCR", "PAYLOAD", "p" * (n % 3)) for n in range(count)])
    assert client.must("FT.SUGDEL", name, f"Word {count // 2}") == 1


def digest(client, name="words"):
    assert client.must("TYPE", name) == b"trietype0"
    return client.must("DEBUG", "DIGEST-VALUE", name)


def test_a_dictionary_survives_a_rewrite_a_full_sync_and_a_crash(servers):
    server = servers.slotwise(*DEBUG, "--appendonly", "yes", "--repl-diskless-sync-delay", "0").start()
    with server.client() as client, servers.slotwise(*DEBUG, shards=3).start().client() as replica:
        add(client)
        client.must("BGREWRITEAOF")
        replica.must("REPLICAOF", "127.0.0.1", server.port)
        add(client)
        wait_until(lambda: rewritten(client) and b"master_link_status:up" in replica.must("INFO", "replication"), 20, "the rewrite and the full sync")
        add(client, count=10)
        assert client.must("WAIT", 1, 0) == 1
        expected = digest(client)
        assert digest(replica) == expected
    kill(server)
    succeeds("check", server.dir)
    with server.start().client() as client:
        assert digest(client) == expected


@pytest.mark.shards(4)
def test_copies_are_independent_and_a_restarted_script_writes_once(servers):
    with servers.slotwise(*DEBUG).start().client() as client:
        add(client)
        assert len(set(client.must("FT.SUGGET", "words", "ward", "FUZZY", "MAX", 5000))) == 1499
        assert 100_000 < client.must("MEMORY", "USAGE", "words") < 300_000
        client.must("RESTORE", "restored", 0, client.must("DUMP", "words"))
        client.must("COPY", "words", "copy")
        client.must("RENAME", "copy", "renamed")
        client.must("EVAL", "redis.call('FT.SUGADD', KEYS[1], 'a', 1, 'INCR') for n = 1, 20 do redis.call('EXISTS', 'k' .. n) end", 1, "words")
        assert digest(client, "renamed") == digest(client, "restored") != digest(client)
        client.must("FT.SUGADD", "restored", "a", 1)
        client.must("UNLINK", "renamed")
        assert digest(client, "restored") == digest(client)


def test_slot_migration_moves_a_dictionary_that_is_being_written(clusters):
    source, target = form(clusters, ["s2", "s3"])
    name = key(MOVING[0])
    with source.client() as client, target.client() as moved:
        add(client, name)
        start_and_hold(REDIS, source, target)
        add(client, name, 10)
        expected = client.must("DUMP", name)
        prevent_pause(source, False)
        finish(REDIS, source, target)
        assert moved.must("DUMP", name) == expected
