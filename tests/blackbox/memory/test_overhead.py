"""Scripts, databases and subscriptions take memory in proportion to their use, whatever the shard count, and give it back."""

import hashlib
import re

import pytest
from support import ErrorReply, encode, wait_until

pytestmark = [pytest.mark.shards(4), pytest.mark.jemalloc]

MIB = 1 << 20


def field(client, name):
    return int(re.search(rf"^{name}:(\d+)", client.must("INFO").decode(), re.MULTILINE)[1])


def test_only_the_last_500_scripts_of_eval_are_kept(server, client):
    def sha(text):
        return hashlib.sha1(text.encode()).hexdigest()

    idle, used, promoted, loaded = (f"return '{name}'" for name in ("idle", "used", "promoted", "loaded"))
    others = [server.client() for _ in range(4)]
    for other in others:
        assert other.pipeline([("EVAL", text, 0) for text in (idle, used, promoted)]) == [b"idle", b"used", b"promoted"]
    client.pipeline([("SCRIPT", "LOAD", promoted), ("SCRIPT", "LOAD", loaded)])
    before = field(client, "used_memory")
    for turn in range(100):
        numbers = list(range(100 * turn, 100 * turn + 100))
        assert others[turn % 4].pipeline([("EVAL", f"local note = '{n:02000}' return {n}", 0) for n in numbers]) == numbers
        assert client.call("EVALSHA", sha(used), 0) == b"used"
    assert (field(client, "number_of_cached_scripts"), field(client, "evicted_scripts")) == (502, 9502)
    assert field(client, "used_memory") - before < 12 * MIB, "the scripts have 20 MB of text, and as much again compiled"
    for other in others:
        assert other.call("EVALSHA", sha(idle), 0).startswith(b"NOSCRIPT")
        assert other.pipeline([("EVALSHA", sha(text), 0) for text in (promoted, loaded)]) == [b"promoted", b"loaded"]
    assert [other.call("EVAL", idle, 0) for other in others] == [b"idle"] * 4
    client.must("CONFIG", "RESETSTAT")
    assert field(client, "evicted_scripts") == 0


def test_a_pipeline_of_megabytes_leaves_no_receive_buffers_behind(client):
    before = field(client, "used_memory")
    assert set(client.pipeline([("SET", "key", b"v" * 8000)] * 4000)) == {b"OK"}
    wait_until(lambda: field(client, "used_memory") - before < MIB, 5, "the buffers are freed")


def test_a_small_database_takes_little_memory(servers):
    with servers.slotwise("--databases", "500").start().client() as client:
        before = field(client, "used_memory")
        writes = [*(("SET", f"key:{n}", 1, "EX", 999) for n in range(20)), ("HSETEX", "hash", "EX", 999, "FIELDS", 1, "f", "v")]
        for db in range(500):
            assert not any(isinstance(reply, ErrorReply) for reply in client.pipeline([("SELECT", db), *writes]))
        assert field(client, "used_memory") - before < 500 * 30_000


@pytest.mark.shards(1, 8)
@pytest.mark.parametrize("command", ["SUBSCRIBE", "PSUBSCRIBE", "SSUBSCRIBE"])
def test_subscriptions_take_little_memory_and_give_it_back(server, client, command):
    count, before = 25_000, field(client, "used_memory")
    with server.client() as subscriber:
        for start in range(0, count, 1000):
            subscriber.pipeline([(command, f"channel:{n}") for n in range(start, start + 1000)])
        assert field(client, "used_memory") - before < count * 350
    wait_until(lambda: field(client, "used_memory") - before < MIB, 10, "the memory to be freed")


@pytest.mark.shards(1, 4)
def test_a_burst_of_pipelines_leaves_no_memory_behind(servers):
    with servers.slotwise() as server, server.client() as client:
        def used():
            return int(client.call("INFO", "memory").split(b"used_memory:")[1].split()[0])

        before, clients = used(), [server.client() for _ in range(150)]
        for one in clients:
            one.socket.sendall(b"".join(encode("SET", f"key{n}", "v" * 20_000) + encode("GET", f"key{n}") for n in range(8)))
        for one in clients:
            assert [len(one.read()[0].value()) for _ in range(16)] == [2, 20_000] * 8
            one.close()
        client.must("FLUSHALL")
        wait_until(lambda: used() < before + (1 << 20), 20, "the buffers to be freed")
