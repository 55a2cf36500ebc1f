"""How promptly client-side caches are invalidated. tests/blackbox/commands/test_pubsub.py checks the order."""

import pytest
from support import Server, readable


@pytest.mark.shards(1, 4)
@pytest.mark.parametrize("mode", [(), ("BCAST", "PREFIX", "cached:")], ids=["keys", "bcast"])
def test_three_in_four_invalidations_arrive_before_the_reply_to_the_write(server: Server, mode: tuple[str, ...]) -> None:
    late, count = 0, 200
    for _ in range(4):  # connections of several cores
        with server.client(resp=3) as client, server.client() as writer:
            client.must("CLIENT", "TRACKING", "ON", *mode)
            for number in range(count):
                key = f"cached:{number % 7}"
                client.must("GET", key)
                writes = [("SET", key, number), ("MSET", key, number, "more", number, "and", number),
                          ("EVAL", "return redis.call('set', KEYS[1], ARGV[1])", 1, key, number)]
                writer.must(*writes[number % 3])
                late += not readable(client)
                assert client.read()[0].value() == [b"invalidate", [key.encode()]]
    # Two sockets are written one after the other, and the system may stop the server in between.
    assert late < count, f"{late} of {4 * count} come later than the reply"
