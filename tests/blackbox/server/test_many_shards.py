"""Shards that a request does not need cost it nothing, and idle ones cost little."""

import re
import time
from pathlib import Path

import large_host_kit
import pytest
import support
from large_host_kit import client_on_each_core, key_on_each_shard
from process_kit import MEGABYTE, info_number, resident_bytes, wakeups
from support import wait_until

pytestmark = pytest.mark.shards(128, soak=("128-epoll",))


@pytest.fixture
def server(shards):
    server = support.slotwise(shards=shards, extra=large_host_kit.OPTIONS)
    server.env = large_host_kit.environment(shards)
    with server:
        yield server


def wait_until_rarely_woken(server):
    def is_quiet():
        start, before = time.monotonic(), wakeups(server.pid)
        time.sleep(1.5)
        return wakeups(server.pid) - before < 200 * (time.monotonic() - start)

    wait_until(is_quiet, 10, "fewer than 200 wakeups per second")


@pytest.mark.jemalloc
def test_an_empty_server_is_small_after_traffic_between_all_cores_and_info_explains_its_memory(server, shards):
    clients = client_on_each_core(server, shards)
    clients[0].must("CONFIG", "SET", "borrow", "no")
    large_host_kit.exchange_between_all_pairs(clients, 10)

    def field(name):
        return info_number(clients[0], "memory", name)

    # Mapped files and their relocated pages are left out, because the size of the program depends on the build.
    of_files = re.findall(r"^\w+-\w+ .* /.*\n(?:.*\n)*?Anonymous: +(\d+)", Path(f"/proc/{server.pid}/smaps").read_text(), re.M)
    relocated = 1024 * sum(map(int, of_files))
    wait_until(lambda: resident_bytes(server.pid) - field("mem_mapped_files") - relocated < 50 * MEGABYTE, 10, "memory to be returned")
    clients[0].must("MEMORY", "PURGE")
    parts = ("used_memory", "used_memory_vm_total", "mem_startup", "mem_receive_buffers", "allocator_thread_caches")
    assert abs(field("allocator_allocated") - sum(map(field, parts))) < 2 * MEGABYTE
    large_host_kit.exchange_between_all_pairs(clients, 1)  # the released buffers still work


def test_idle_cores_sleep_until_a_key_is_due(server, client, shards):
    keys = key_on_each_shard(shards)
    client.pipeline([("SET", key, "v", "EX", 10_000) for key in keys])
    wait_until_rarely_woken(server)
    client.pipeline([("EXPIRE", key, 100_000) for key in keys])
    wait_until(lambda: int(re.search(rb"avg_ttl=(\d+)", client.must("INFO", "keyspace"))[1]) > 99_000_000, 5, "avg_ttl")
    client.pipeline([("PEXPIRE", key, 200) for key in keys])
    wait_until(lambda: info_number(client, "stats", "expired_keys") == shards, 5, "active expiry")


def test_publish_without_subscribers_wakes_no_other_core(server, shards):
    clients = client_on_each_core(server, shards)
    wait_until_rarely_woken(server)
    start, before = time.monotonic(), wakeups(server.pid)
    for _ in range(1000):
        assert clients[0].call("PUBLISH", "channel", "m") == 0
    timers = 400 * (time.monotonic() - start + 1)
    assert wakeups(server.pid) - before < 1000 + timers


def test_a_publish_follows_an_unconfirmed_subscription_on_an_idle_core(server, shards):
    publisher, *subscribers = client_on_each_core(server, shards)
    wait_until_rarely_woken(server)
    for number, subscriber in enumerate(subscribers * 3):
        subscriber.send("SUBSCRIBE", number)
        assert publisher.call("PUBLISH", number, "m") == 1, f"subscription {number}"


@pytest.mark.jemalloc
def test_eviction_reaches_the_limit_while_most_cores_sleep(client):
    client.pipeline([("SET", f"old:{n}", "v" * 1000) for n in range(20_000)])
    wait_until(lambda: client.must("OBJECT", "IDLETIME", "old:19999") >= 2, 5, "the keys to age")
    limit = info_number(client, "memory", "used_memory")
    client.must("CONFIG", "SET", "maxmemory", limit, "maxmemory-policy", "allkeys-lru")
    new = [f"{{hot}}:{n}" for n in range(5000)]
    assert client.pipeline([("SET", key, "v" * 1000) for key in new]) == [b"OK"] * len(new)
    wait_until(lambda: info_number(client, "memory", "used_memory") <= limit, 10, "eviction")
    assert client.must("EXISTS", *new) > 0.95 * len(new)
