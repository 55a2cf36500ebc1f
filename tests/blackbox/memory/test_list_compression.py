"""list-compress-depth saves memory and changes no reply."""

import random

import pytest

pytestmark = pytest.mark.shards(2)

LINE = '{"id":%d,"level":"info","service":"checkout","message":"order accepted"}'


def push_lines(client, key, count):
    client.must("RPUSH", key, *(LINE % number for number in range(count)))


def test_a_compressed_list_is_smaller_also_after_a_reload_and_a_copy(servers):
    with servers.slotwise("--enable-debug-command", "yes").start().client() as client:
        push_lines(client, "plain", 10_000)
        plain = client.must("MEMORY", "USAGE", "plain", "SAMPLES", 0)
        client.must("CONFIG", "SET", "list-compress-depth", 1)
        push_lines(client, "pushed", 10_000)
        client.must("COPY", "pushed", "copied")
        client.must("RESTORE", "restored", 0, client.must("DUMP", "plain"))
        for key in ("pushed", "copied", "restored"):
            assert client.must("MEMORY", "USAGE", key) < plain / 4
            assert client.must("DUMP", key) == client.must("DUMP", "plain")
        client.must("DEBUG", "RELOAD")
        assert client.must("MEMORY", "USAGE", "plain", "SAMPLES", 0) < plain / 4


def test_commands_reply_as_without_compression_while_the_depth_changes(servers, seed):
    chance = random.Random(seed)
    with servers.slotwise().start().client() as plain, servers.slotwise("--list-compress-depth", "1").start().client() as compressed:
        for client in (plain, compressed):
            client.must("CONFIG", "SET", "list-max-listpack-size", 8)
            push_lines(client, "list", 400)
        for step in range(1500):
            line, other, index = LINE % chance.randrange(400), LINE % chance.randrange(400), chance.randrange(-300, 300)
            request = chance.choice([
                ("LPUSH", "list", line, other), ("RPUSH", "list", *[line] * 9), ("LPOP", "list"), ("RPOP", "list", 10),
                ("LINDEX", "list", index), ("LSET", "list", index, line), ("LINSERT", "list", "AFTER", line, other),
                ("LREM", "list", index % 3 - 1, line), ("LRANGE", "list", index, index + 30), ("LTRIM", "list", 1, -2),
                ("LPOS", "list", line, "RANK", -1, "COUNT", 0), ("LMOVE", "list", "list", "RIGHT", "LEFT"),
                ("SORT", "list", "BY", "nosort", "DESC", "LIMIT", 50, 20),
            ])
            assert compressed.call(*request) == plain.call(*request), request
            if step % 300 == 299:
                compressed.must("CONFIG", "SET", "list-compress-depth", step // 300 % 3)
        assert compressed.must("LRANGE", "list", 0, -1) == plain.must("LRANGE", "list", 0, -1)
