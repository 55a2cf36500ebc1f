"""Unmodified cluster clients work with a cluster while slots move and a replica takes over.

redis-py, ioredis, node-redis and valkey-glide each write and read keys all over the slots (with --soak, in every slot), send pipelines and
transactions, subscribe to a sharded channel, and go on writing while slots are moved under them and a manual failover changes a primary.
"""

import asyncio
import itertools
import os
import subprocess
import threading
import time

import programs
import pytest
import support
from cluster_kit import SLOTS, fail_over, key_in, reshard
from support import wait_until

NODE_HOME = support.ROOT / "target" / "node"
SCRIPT = support.ROOT / "tests" / "blackbox" / "libraries" / "node" / "cluster.js"


@pytest.fixture
def moved(size):
    """How many slots move."""
    return size(8, 60)


@pytest.fixture
def keys(size, moved):
    """Keys all over the slots. By default a quarter of them are in the slots that move."""
    tagged = [f"{{{key_in(slot)}}}{number}" for slot in range(moved) for number in range(20)]
    return [key_in(slot) for slot in range(0, SLOTS, size(32, 1))] + tagged


@pytest.fixture
def nodes(clusters):
    """Three primaries."""
    return clusters.cluster("sss")


@pytest.fixture
def move_about(clusters, nodes, moved):
    """A function that moves slots of the first node to the second and back; then a replica takes the first one's place."""
    replica = clusters.add_replica(nodes, nodes[0])

    def move():
        for source, target in (nodes[:2], nodes[1::-1]):
            reshard(nodes, source, target, moved)
        fail_over([*nodes, replica], replica)
        time.sleep(0.2)  # some writes meet the new primary

    return move


@pytest.mark.parametrize("library", ["ioredis", "redis"])
def test_a_node_js_client_loses_nothing(nodes, move_about, keys, scratch, library):
    if not (NODE_HOME / "node_modules" / library).exists():
        pytest.skip(f"{library} is not installed; run {programs.INSTALL}")
    path, errors = scratch / "keys", scratch / "errors"
    path.write_text("\n".join(keys))
    command = [programs.node(), str(SCRIPT), library, str(path), *(str(node.port) for node in nodes)]
    with errors.open("w") as file, subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=file, text=True,
                                                    env=dict(os.environ, NODE_MODULES_HOME=str(NODE_HOME))) as process:
        try:
            assert process.stdout.readline().strip() == "moving", errors.read_text()
            move_about()
            process.communicate("over\n")
        finally:
            process.kill()
    assert process.returncode == 0, errors.read_text()


def test_redis_py_loses_nothing(nodes, move_about, keys):
    redis = pytest.importorskip("redis")
    from redis.backoff import ConstantBackoff
    from redis.cluster import ClusterNode, RedisCluster
    from redis.retry import Retry

    start = [ClusterNode("127.0.0.1", node.port) for node in nodes]
    client = RedisCluster(startup_nodes=start, decode_responses=True,
                          retry=Retry(ConstantBackoff(0.05), 20), socket_timeout=60)
    pipe = client.pipeline()
    for key in keys:
        pipe.set(key, f"v:{key}")
    assert all(pipe.execute()), "every key is set"
    for key in keys:
        pipe.get(key)
    assert pipe.execute() == [f"v:{key}" for key in keys]
    assert client.mget_nonatomic(keys[:200]) == [f"v:{key}" for key in keys[:200]]
    pubsub = client.pubsub()
    pubsub.ssubscribe("{tag}news")
    wait_until(lambda: pubsub.get_sharded_message(timeout=0.1), 5, "the confirmation")
    assert client.execute_command("SPUBLISH", "{tag}news", "hello") == 1
    message = wait_until(lambda: pubsub.get_sharded_message(timeout=0.1), 5, "the message")
    assert (message["type"], message["data"]) == ("smessage", "hello")
    pubsub.close()

    written, over, problems, numbers = {}, threading.Event(), [], itertools.count()

    def write():
        try:
            while not over.wait(0.001):
                number = next(numbers)
                key, value = keys[number * 37 % len(keys)], str(number)
                try:
                    client.set(key, value)
                    written[key] = value
                    assert client.get(key) == value
                except (redis.exceptions.ClusterDownError, redis.exceptions.ConnectionError,
                        redis.exceptions.TimeoutError, redis.exceptions.TryAgainError):
                    written.pop(key, None)  # whether it was written is not known
        except Exception as problem:  # the thread that waits for it tells
            problems.append(problem)

    writer = threading.Thread(target=write)
    writer.start()
    try:
        move_about()
    finally:
        over.set()
        writer.join()
    assert not problems, f"{problems}"
    lost = [key for key, value in written.items() if client.get(key) != value]
    assert not lost, f"{len(lost)} of {len(written)} keys are lost or old: {lost[:5]}"
    client.close()


@pytest.mark.soak  # valkey-glide is a large download: a core in Rust under bindings for Python
def test_valkey_glide_loses_nothing(nodes, move_about, keys):
    pytest.importorskip("glide")
    asyncio.run(with_glide(nodes, move_about, keys))


async def with_glide(nodes, move_about, keys):
    from glide import (
        ClosingError, ClusterBatch, ConnectionError, GlideClusterClient, GlideClusterClientConfiguration, NodeAddress,
        RequestError, TimeoutError,
    )

    def configuration(**options):
        start = [NodeAddress("127.0.0.1", node.port) for node in nodes]
        return GlideClusterClientConfiguration(start, request_timeout=60_000, **options)

    client = await GlideClusterClient.create(configuration())
    for first in range(0, len(keys), 1024):
        some = keys[first:first + 1024]
        assert await client.mset({key: f"v:{key}" for key in some}) == "OK"
        assert await client.mget(some) == [f"v:{key}".encode() for key in some]
    batch = ClusterBatch(is_atomic=True)
    batch.set("{tag}one", "1")
    batch.incr("{tag}one")
    batch.get("{tag}one")
    assert await client.exec(batch, raise_on_error=True) == ["OK", 2, b"2"]
    batch = ClusterBatch(is_atomic=False)
    for key in keys[:500]:
        batch.get(key)
    assert await client.exec(batch, raise_on_error=True) == [f"v:{key}".encode() for key in keys[:500]]

    kinds = GlideClusterClientConfiguration.PubSubChannelModes
    wanted = GlideClusterClientConfiguration.PubSubSubscriptions(
        channels_and_patterns={kinds.Sharded: {"{tag}news"}}, callback=None, context=None)
    listener = await GlideClusterClient.create(configuration(pubsub_subscriptions=wanted))
    limit, message = time.monotonic() + 60, None
    while message is None and time.monotonic() < limit:
        await client.publish("hello", "{tag}news", sharded=True)
        await asyncio.sleep(0.05)
        message = listener.try_get_pubsub_message()
    assert (message and message.message) == b"hello"
    await listener.close()

    written, over, numbers = {}, asyncio.Event(), itertools.count()

    async def write():
        while not over.is_set():
            number = next(numbers)
            key, value = keys[number * 37 % len(keys)], str(number)
            try:
                await client.set(key, value)
                written[key] = value
                assert await client.get(key) == value.encode()
            except (ClosingError, ConnectionError, RequestError, TimeoutError) as problem:
                assert any(word in str(problem) for word in PASSING), f"{problem!r}"
                written.pop(key, None)  # whether it was written is not known

    writer = asyncio.create_task(write())
    await asyncio.to_thread(move_about)
    over.set()
    await writer
    lost = [key for key, value in written.items() if await client.get(key) != value.encode()]
    assert not lost, f"{len(lost)} of {len(written)} keys are lost or old: {lost[:5]}"
    await client.close()


# What the library gives up with while a slot or a primary changes.
PASSING = ("imed out", "onnection", "TRYAGAIN", "TryAgain", "ClusterDown", "CLUSTERDOWN", "MOVED", "Moved", "ASK", "Ask")
