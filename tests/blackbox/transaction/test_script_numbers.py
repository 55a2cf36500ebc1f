"""Scripts convert numbers and draw random numbers as Redis does, on any thread."""

import re

import pytest
from process_kit import in_parallel

NUMBERS = ["-zero", "math.ceil(-0.2)", "0", "-1", "0.1", "-2.5", "1/3", "1e-7", "5e-324", "1e7", "1e15", "1e15+0.5", "1e17", "2^31",
           "2^53+2", "2^62", "2^62+1024", "2^63", "-2^63", "2^64", "1e21", "1.5e300", "1/zero", "-1/zero",
           "math.abs(zero/zero)", "-math.abs(zero/zero)"]  # the sign of 0/0 itself depends on the CPU
USES = ["return redis.call('ECHO', x)", "redis.call('DEL', 'n') return redis.pcall('INCRBY', 'n', x)", "return {x, {double = x}}",
        "redis.setresp(3) return {double = x}", "return tostring(x)", "return cjson.encode({x})", "return cmsgpack.pack(x)",
        "return struct.pack('>d', x)", "return bit.tobit(x)", "error({err = x})"]
LIBRARY = "#!lua name=dice\nredis.register_function('draw', function() return tostring(math.random()) end)"
DRAW = "return tostring(math.random())"
DRAW_MANY = "local t = {} for i = 1, ARGV[1] do t[i] = tostring(math.random()) end return t"


@pytest.mark.parametrize("resp", [2, 3])
def test_numbers_are_converted_as_in_redis(servers, server, resp):
    scripts = [f"local zero = tonumber('0') local x = {number} {use}" for use in USES for number in NUMBERS]
    ours, theirs = (one.client(resp).pipeline([("EVAL", script, 0) for script in scripts])
                    for one in (server, servers.redis8().start()))
    assert [case for case in zip(scripts, ours, theirs) if repr(case[1]) != repr(case[2])] == []


@pytest.mark.shards(1, 4)
def test_all_threads_continue_one_random_sequence_as_in_redis(servers):
    steps = [("FUNCTION", "LOAD", LIBRARY), ("EVAL", DRAW, 0), ("FCALL", "draw", 0), ("EVAL", DRAW_MANY, 0, 2500), ("SCRIPT", "FLUSH"),
             ("EVAL", DRAW, 0), ("EVAL", "math.random() error('failed')", 0), ("FCALL", "draw", 0), ("FUNCTION", "FLUSH")]
    seeds = [("EVAL", f"math.random() math.randomseed({seed}) " + DRAW_MANY, 0, count) for seed, count in ((7, 0), (7, 1500), (-1, 1))]
    requests = steps * 3 + [request for seed in seeds for request in (seed, *steps)]

    def replies(server):
        clients = [server.client() for _ in range(8)]
        return [clients[number % 8].call(*request) for number, request in enumerate(requests)]
    assert replies(servers.slotwise("--move-clients", "no").start()) == replies(servers.redis8().start())


@pytest.mark.shards(4)
def test_a_script_that_is_retried_draws_the_same_numbers_again(servers, client):
    script = "local x = tostring(math.random()) for i = 1, 20 do redis.call('SET', 'key' .. i, x) end return x"
    requests = [("EVAL", f"{script} -- {number}", 1, "key1") for number in range(5)]
    reference = servers.redis8().start().client()
    assert [client.must(*request) for request in requests] == [reference.must(*request) for request in requests]
    assert re.search(rb"scripts_again=[1-9]", client.must("INFO", "everything"))


@pytest.mark.shards(4)
def test_parallel_scripts_draw_different_numbers_unless_they_use_the_same_seed(server):
    def draw(script):
        def work(_):
            with server.client() as client:
                return client.pipeline([("EVAL", script, 0, 1500)] * 10)
        return [tuple(numbers) for replies in in_parallel(work, 8) for numbers in replies]
    # Single numbers have 31 bits and may coincide; pairs do not.
    pairs = [pair for numbers in draw(DRAW_MANY) for pair in zip(numbers, numbers[1:])]
    assert len(set(pairs)) == len(pairs) == 80 * 1499
    assert len(set(draw("math.randomseed(1) " + DRAW_MANY))) == 1


@pytest.mark.shards(4)
def test_shards_and_threads_have_their_own_generators_for_commands(server):
    clients = [server.client() for _ in range(8)]
    keys = [f"set:{number}" for number in range(8)]
    for key in keys:
        clients[0].must("SADD", key, *range(500))
    for command in (("SRANDMEMBER", -20), ("SPOP", 20)):
        assert len({repr(client.must(command[0], key, command[1])) for client, key in zip(clients, keys)}) == 8
    assert len({repr(client.pipeline([("RANDOMKEY",)] * 50)) for client in clients}) == 8
    assert len({client.must("ACL", "GENPASS") for client in clients}) == 8
