"""Functions that use library state run once per request and on one copy of it; other functions of the library do not need to."""

import re

import pytest

pytestmark = pytest.mark.shards(1, 4)

LIBRARY = """#!lua name=mixed
local STEPS = {small = {by = 1}, large = {by = 10}}
local count, seen = 0, {}
local function add(key, step) return redis.call('INCRBY', key, STEPS[step].by) end
local function spread() for i = 1, 20 do add('spread' .. i, 'small') end end
redis.register_function('count', function(k) add(k[1], 'small') count = count + 1 spread() return count end)
redis.register_function('remember', function(k) table.insert(seen, k[1]) spread() return #seen end)
redis.register_function('read', function() return {count, #seen} end)
redis.register_function('spread', function(k) add(k[1], 'large') spread() return add(k[1], 'small') end)
redis.register_function('suffix', function(k, a) return add(k[1] .. a[1], 'large') end)
"""


def restarts(client):
    return sum(map(int, re.findall(rb"scripts_again=(\d+)", client.must("INFO", "shards"))))


def test_writers_and_readers_of_state_run_once_on_one_copy(servers):
    client = servers.slotwise("--move-clients", "no").start().client()
    client.must("FUNCTION", "LOAD", LIBRARY)
    requests = [("FCALL", name, 1, f"key{number}") for number in range(50) for name in ("count", "remember", "read")]
    assert client.pipeline(requests) == [reply for number in range(1, 51) for reply in (number, number, [number, number])]
    assert restarts(client) == 0


@pytest.mark.shards(4)
def test_a_stateless_function_of_the_same_library_starts_with_the_shard_of_its_key(client):
    client.must("FUNCTION", "LOAD", LIBRARY)
    assert client.must("FCALL", "spread", 1, "key") == 11
    assert client.must("MGET", *(f"spread{number}" for number in range(1, 21))) == [b"1"] * 20
    assert restarts(client) == 1


@pytest.mark.parametrize("key", ["{tag}", "plain", "{open", "{}{tag}"])
def test_a_function_may_append_to_a_key_with_or_without_a_hash_tag(client, key):
    client.must("FUNCTION", "LOAD", LIBRARY)
    suffixes = [f"{number}}}" for number in range(30)]
    assert client.pipeline([("FCALL", "suffix", 1, key, suffix) for suffix in suffixes]) == [10] * 30
    assert client.must("MGET", *(key + suffix for suffix in suffixes)) == [b"10"] * 30
