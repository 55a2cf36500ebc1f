"""Numbered writes that go to four shards in turn, so that a test can tell whether recovery has kept a prefix of them."""

from cluster_kit import key_in

KEYS = [key_in(slot) for slot in range(4)]


def write_turns(client, count, padding=b"", first=0):
    for turn in range(first, first + count):
        client.must("RPUSH", KEYS[turn % 4], b"turn %d;" % turn + padding)


def kept_turns(server):
    """The number of writes of `write_turns` that the server has, which must be the first ones."""
    client = server.client()
    turns = sorted(int(item[5:].partition(b";")[0]) for key in KEYS for item in client.must("LRANGE", key, 0, -1))
    assert turns == list(range(len(turns)))
    return len(turns)
