"""A command or an EXEC has one time on all its shards."""

import concurrent.futures
import time

import pytest
import support

pytestmark = pytest.mark.shards(4, soak=(2, 16))

KEYS = ["a", "b", "c", "d"]  # on four different shards
SPIN = "redis.call('get', KEYS[1]) local start = os.clock() while os.clock() - start < tonumber(ARGV[1]) do end"


def soon(client, milliseconds):
    seconds, microseconds = map(int, client.must("TIME"))
    return seconds * 1000 + microseconds // 1000 + milliseconds


def existing(reply):
    """How many of KEYS a reply has found."""
    return reply if isinstance(reply, int) else sum(value is not None for value in reply)


@pytest.mark.parametrize("request_", [
    [("MGET", *KEYS)], [("EXISTS", *KEYS)], [("DEL", *KEYS)], [("KEYS", "?")], [("MULTI",), *(("GET", key) for key in KEYS), ("EXEC",)],
], ids=lambda commands: commands[0][0])
def test_keys_that_expire_together_are_all_found_or_none_when_one_shard_is_late(server, client, request_):
    """The GET behind the script runs before the request, and must not delete its key as expired."""
    client.must("EVAL", SPIN, 1, "a", 0)
    with server.client() as reader:
        for late in KEYS:
            deadline = soon(client, 80)
            client.transaction([("SET", key, 1, "PXAT", deadline) for key in KEYS])
            client.send_raw(support.encode("EVAL", SPIN, 1, late, 0.12) + support.encode("GET", late))
            time.sleep(0.02)
            assert existing(reader.pipeline(request_)[-1]) in (0, len(KEYS))
            client.read()
            client.read()


def test_one_exec_gives_equal_ttls_the_same_deadline_beside_slow_scripts(server, size):
    def slow(key):
        with server.client() as client:
            for _ in range(size(60, 600)):
                client.must("EVAL", SPIN, 1, key, 0.003)

    def write(number):
        keys = [f"{{{key}}}{number}" for key in KEYS]
        # RENAME makes the pipeline take its shards exclusively.
        before = [("SET", keys[0], 1), ("RENAME", keys[0], keys[1])] if number % 2 else []
        with server.client() as client:
            for _ in range(size(150, 1500)):
                client.pipeline([*before, ("MULTI",), *(("SET", key, 1, "EX", 100) for key in keys), ("EXEC",)])
                assert len(set(client.pipeline([("PEXPIRETIME", key) for key in keys]))) == 1

    with concurrent.futures.ThreadPoolExecutor(6) as pool:
        for future in [*(pool.submit(slow, key) for key in KEYS[:2]), *(pool.submit(write, number) for number in range(4))]:
            future.result()


def test_a_command_behind_a_slow_script_sees_the_time_after_it_although_an_mget_came_first(client):
    client.must("EVAL", SPIN, 1, "a", 0)
    client.must("SET", "a", 1, "PX", 50)
    assert client.pipeline([("MGET", *KEYS), ("EVAL", SPIN, 1, "a", 0.2), ("GET", "a")])[-1] is None
