"""Replays commands whose replies were recorded from Redis 8.8 with its modules, by `compare_modules.py --record --commands 600`."""

import json
import lzma

import pytest
from compare_modules import FAMILIES, RECORDING, replies
from module_replies import difference
from support import parse


@pytest.fixture(scope="module")
def recording():
    return json.loads(lzma.decompress(RECORDING.read_bytes()))


@pytest.mark.shards(4)
@pytest.mark.parametrize("family", FAMILIES)
def test_replies_agree_with_those_of_redis(servers, recording, family):
    server, found = servers.slotwise("--search-timeout", "0", "--save", "").start(), []
    assert {it["resp"] for it in recording[family]} == {2, 3}
    for episode in recording[family]:
        commands = [[it if isinstance(it, str) else bytes.fromhex(it["hex"]) for it in command] for command, _ in episode["exchanges"]]
        expected = [parse(raw.encode("latin-1"), 0)[0].value() for _, raw in episode["exchanges"]]
        with server.client(episode["resp"]) as client:
            found += filter(None, map(difference, commands, (reply for reply, _ in replies(client, commands)), expected))
    assert not found, "\n".join(found)
