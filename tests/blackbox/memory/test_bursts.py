"""Bursts get backpressure: they evict no key, make no request fail, and take a bounded amount of memory."""

import functools
import os
import random
import resource

import burst_kit
import pytest
from burst_kit import BURSTS, FAN_OUTS, LIMIT, MIB, RESIDENT_MAX
from cluster_kit import DEBUG, field
from support import ErrorReply, encode, readable, wait_until

pytestmark = pytest.mark.jemalloc

CACHE = (*DEBUG, "--save", "", "--maxmemory", str(LIMIT), "--maxmemory-policy", "allkeys-lru")
TIER = ("--tier-dir", ".", "--tier-max-size", "400mb")
FORMS = ("alone", "pipelined", "in MULTI", "in a script")
SEED = os.environ.get("SLOTWISE_BURST_SEED", "0")


@pytest.fixture
def cache(servers):
    with servers.slotwise(*CACHE) as server:
        burst_kit.fill(server)
        yield server


@pytest.mark.shards(1, 16)
@pytest.mark.parametrize("tier", [(), TIER], ids=["memory", "tier"])
def test_random_bursts_cost_no_keys(servers, shards, tier):
    draw = random.Random(f"{SEED} {shards} {tier}")
    with servers.slotwise(*CACHE, *tier) as server, server.client() as client:
        burst_kit.fill(server)
        reads = burst_kit.large_reads(server)
        assert len(reads) >= 20
        bursts = {name: functools.partial(burst_kit.burst, server, BURSTS[name]) for name in draw.sample(sorted(BURSTS), 2)}
        for name in draw.sample(sorted(reads), 2):
            form = draw.choice(FORMS)
            request = burst_kit.wrapped(form, reads[name])
            bursts[f"{name} {form}"] = functools.partial(burst_kit.burst, server, lambda _, request=request: request)
        client.must("CONFIG", "RESETSTAT")
        for name, burst in bursts.items():
            assert burst() < RESIDENT_MAX, name
            assert (field(server, "evicted_keys"), field(server, "total_error_replies")) == (0, 0), name
        wait_until(lambda: field(server, "mem_in_flight") < MIB // 8, 20, "the buffers to be freed")


@pytest.mark.shards(1, 4)
def test_overwriting_the_values_of_unsent_replies_costs_no_keys(cache):
    def request_of(number):
        if number % 2:
            return b"".join(encode("GET", key) for key in burst_kit.keys(number, 1000))
        return b"".join(encode("SET", key, bytes(burst_kit.VALUE_BYTES)) for key in burst_kit.keys(number, 200))

    assert burst_kit.burst(cache, request_of, 100) < RESIDENT_MAX
    assert field(cache, "evicted_keys") == 0


@pytest.mark.shards(1, 4)
def test_editing_the_long_values_of_unsent_replies_takes_bounded_memory(servers):
    def request_of(number):
        keys = [f"key:{n}" for n in random.Random(number).sample(range(800), 80)]
        return b"".join(encode("GET", key) for key in keys) + b"".join(encode("SETRANGE", key, 0, "edited") for key in keys)

    with servers.slotwise(*CACHE) as server, server.client() as client:
        client.must("DEBUG", "POPULATE", 800, "key", 100_000)
        assert burst_kit.burst(server, request_of, 100) < RESIDENT_MAX
        assert field(server, "evicted_keys") == 0


@pytest.mark.shards(1, 4)
def test_messages_to_many_clients_cost_no_keys(cache):
    for name, (listen, requests) in FAN_OUTS.items():
        assert burst_kit.fan_out(cache, listen, requests) < RESIDENT_MAX, name
        assert field(cache, "evicted_keys") == 0, name


@pytest.mark.shards(4)
def test_a_burst_of_command_docs_costs_no_keys(cache):
    assert burst_kit.burst(cache, lambda _: encode("COMMAND", "DOCS") * 2, 400) < RESIDENT_MAX
    assert field(cache, "evicted_keys") == 0


@pytest.mark.shards(4)
def test_input_behind_blocked_commands_is_held_once_and_costs_no_keys(cache):
    request = encode("BLPOP", "none", 1.5) + BURSTS["SET pipelines"](0)
    assert burst_kit.burst(cache, lambda _: request, 200) < RESIDENT_MAX + 200 * len(request)
    assert field(cache, "evicted_keys") == 0


@pytest.mark.shards(4)
def test_pipelines_that_switch_to_large_values_take_bounded_memory(cache):
    sockets = burst_kit.connect_all(cache, 200)
    requests = {sock: BURSTS["GET pipelines"](number) + encode("ECHO", "end") for number, sock in enumerate(sockets)}
    for sock in sockets:
        sock.sendall(encode("GET", "a") + encode("GET", "b"))
    assert all(sock.makefile("rb").read(10) == b"$-1\r\n" * 2 for sock in sockets)
    assert burst_kit.run(cache, requests) < RESIDENT_MAX
    assert field(cache, "evicted_keys") == 0


@pytest.mark.shards(1, 4)
def test_monitors_cost_no_keys_and_get_every_line(cache):
    with cache.client() as writer:
        monitors = [cache.client() for _ in range(100)]
        assert all(monitor.call("MONITOR") == b"OK" for monitor in monitors)
        writer.pipeline([("SET", "text", "x" * 5000 + str(n)) for n in range(100)])
        for monitor in monitors:
            assert all(monitor.read()[0].value().endswith(b'x%d"' % n) for n in range(100))
    assert field(cache, "evicted_keys") == 0


@pytest.mark.shards(2)
def test_a_blocked_client_that_disconnects_under_backpressure_is_noticed(servers):
    with servers.slotwise("--in-flight-memory-limit", "256kb") as server:
        with server.client(timeout=120) as client:
            client.send_raw(encode("BLPOP", "none", 0) + BURSTS["SET pipelines"](0) * 3)
            wait_until(lambda: field(server, "blocked_clients") == 1, 20, "the client to block")
        wait_until(lambda: field(server, "blocked_clients") == 0, 60, "its disconnection")


@pytest.mark.shards(2)
@pytest.mark.parametrize("resp", [2, 3])
def test_shared_messages_arrive_whole_and_in_order(server, client, resp):
    payloads = [random.Random(size).randbytes(size) for size in (20_000, 5, 3 * MIB, 16_384, 16_383)]
    with server.client(resp=resp) as subscriber:
        for words in (("SUBSCRIBE", "news"), ("PSUBSCRIBE", "n*")):
            subscriber.send(*words)
            subscriber.read()
        assert client.pipeline([("PUBLISH", "news", payload) for payload in payloads]) == [2] * len(payloads)
        for payload in payloads:
            for words in (("message", "news", payload), ("pmessage", "n*", "news", payload)):
                assert subscriber.read()[1] == (b"*" if resp == 2 else b">") + encode(*words)[1:]


@pytest.mark.shards(1, 4)
def test_a_client_that_does_not_read_stops_no_other_and_evicts_nothing(cache):
    with cache.client() as slow, cache.client() as other:
        slow.send_raw(encode("LRANGE", "list", 0, -1) * 60)
        wait_until(lambda: field(cache, "used_memory") > LIMIT or field(cache, "evicted_clients") > 0, 20, "its replies")
        assert len(other.call("LRANGE", "list", 0, -1)) == burst_kit.ELEMENTS
        wait_until(lambda: field(cache, "evicted_clients") == 1 and field(cache, "mem_in_flight") < MIB, 60, "the client to be closed")
        assert field(cache, "evicted_keys") == 0


@pytest.mark.shards(1, 4)
def test_a_client_that_reads_only_after_its_whole_pipeline_is_served(servers):
    with servers.slotwise("--in-flight-memory-limit", "1mb") as server, server.client(timeout=120) as client:
        value = bytes(20_000)
        client.send_raw(b"".join(encode("SET", n % 9, value) + encode("GET", n % 9) for n in range(1500)))
        assert [client.read()[0].value() for _ in range(3000)] == [b"OK", value] * 1500


@pytest.mark.shards(2)
def test_abandoned_uploads_stop_no_other(servers):
    with servers.slotwise("--in-flight-memory-limit", "256kb") as server, server.client(timeout=120) as client:
        request, uploads = encode("SET", "key", bytes(100_000)), [server.client() for _ in range(8)]
        for upload in uploads:
            upload.send_raw(request[:-10])
        assert client.call("SET", "other", bytes(MIB)) == b"OK"
        for upload in uploads:
            assert not readable(upload)
            upload.send_raw(request[-10:])
            assert upload.read()[0].value() == b"OK"


@pytest.mark.shards(1, 2)
@pytest.mark.parametrize("ends", [(encode("MULTI"), encode("EXEC")), (b"", b"")], ids=["transaction", "pipeline"])
def test_replies_that_would_exhaust_the_address_space_are_refused(servers, ends):
    server = servers.slotwise("--save", "")
    server.command = ["prlimit", f"--as={2 << 30}", *server.command]
    with server, server.client(timeout=120) as client, server.client() as greedy:
        assert resource.prlimit(server.pid, resource.RLIMIT_AS)[0] == 2 << 30
        client.pipeline([("HSET", key, "field", bytes(8 * MIB)) for key in "ab"])
        greedy.send_raw(ends[0] + (encode("HGET", "a", "field") + encode("HGET", "b", "field")) * 200 + ends[1] + encode("SET", "done", 1))
        wait_until(lambda: client.call("GET", "done") == b"1", 90, "the requests to run")
        assert b"errorstat_OOM" in client.must("INFO", "errorstats")
        assert not isinstance(client.call("HGET", "a", "field"), ErrorReply)
