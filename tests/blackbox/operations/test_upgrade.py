"""The previous release is upgraded to the server under test: its files open, and groups and clusters upgrade one node at a time under load.

These tests need the binary of that release, so they run only with --soak and $SLOTWISE_PREVIOUS.
"""

import itertools
import os
import random
import threading

import pytest
import redis
import stored_formats
import support
from cluster_kit import ask, configure, is_ok, is_primary, join, kill, ready, shut_down
from dataset_kit import BATCH, Values, contents, fill
from group_kit import NAME, formed, members
from lossless_kit import AOF, LOSSLESS, PATIENT, wait_until_in_sync
from support import wait_until

pytestmark = [pytest.mark.soak, pytest.mark.shards(1, 16)]

BUS_PROTECTION = "cluster-bus-port-protected-mode"
WRITERS = 3
WRITES_PER_PIPELINE = 50
VALUE_SIZES = [16] * 95 + [4096] * 4 + [200_000]


@pytest.fixture
def previous_release():
    return os.environ.get("SLOTWISE_PREVIOUS") or pytest.skip("set $SLOTWISE_PREVIOUS to the binary of the previous release")


def start_with(server, binary):
    server.command[0] = binary
    return server.start()


def upgrade(server, *options):
    shut_down(server)
    server.command += options
    start_with(server, support.default_slotwise())


class Load:
    """Threads that send pipelines of writes through redis-py without a pause, and remember which of them were acknowledged."""

    def __init__(self, connect):
        self.connect = connect
        self.acknowledged = [[] for _ in range(WRITERS)]  # the keys of each writer
        self.stop = threading.Event()
        self.threads = [threading.Thread(target=self.write, args=(writer,)) for writer in range(WRITERS)]

    @staticmethod
    def value_of(key):
        size = random.Random(key).choice(VALUE_SIZES)
        return key.encode().ljust(size, b".")

    def write(self, writer):
        keys = (f"load:{writer}:{number}" for number in itertools.count())
        client = None
        while not self.stop.is_set():
            batch = list(itertools.islice(keys, WRITES_PER_PIPELINE))
            try:
                client = client or self.connect()
                pipeline = client.pipeline(transaction=False)
                for key in batch:
                    pipeline.set(key, self.value_of(key))
                pipeline.execute()
            except (redis.RedisError, redis.exceptions.RedisClusterException):
                client = None
                self.stop.wait(0.05)
            else:
                self.acknowledged[writer] += batch

    def wait_for_progress(self):
        targets = [len(keys) + 10 * WRITES_PER_PIPELINE for keys in self.acknowledged]
        wait_until(lambda: all(len(keys) >= target for keys, target in zip(self.acknowledged, targets, strict=True)), 30, "acknowledged writes")

    def check(self):
        keys = list(itertools.chain(*self.acknowledged))
        client = self.connect()
        for first in range(0, len(keys), 1000):
            batch = keys[first:first + 1000]
            pipeline = client.pipeline(transaction=False)
            for key in batch:
                pipeline.get(key)
            lost = [key for key, value in zip(batch, pipeline.execute(), strict=True) if value != self.value_of(key)]
            assert lost == []
        print(f"All {len(keys)} acknowledged writes are there.")

    def __enter__(self):
        for thread in self.threads:
            thread.start()
        return self

    def __exit__(self, failure, *_):
        self.stop.set()
        for thread in self.threads:
            thread.join()
        if not failure:
            self.check()


def stored_data(server, keys):
    """The keys of the core types, the serialized samples of all types, and what a search index and a function return."""
    with server.client() as client:
        return {
            "keys": [contents(client, keys[first:first + BATCH]) for first in range(0, len(keys), BATCH)],
            "key count": client.must("DBSIZE"),
            "samples": {key: client.must("DUMP", key) for key in stored_formats.SAMPLES if "stream" not in key},
            "search": client.must("FT.SEARCH", "index", "@color:{red}"),
            "function": client.must("FCALL", "one", 0),
        }


@pytest.mark.parametrize("options, stop", [
    pytest.param((), shut_down, id="snapshot"),
    pytest.param(AOF, shut_down, id="aof"),
    pytest.param(AOF, kill, id="aof-after-a-crash"),
    pytest.param((*AOF, "--appendfsync", "always"), kill, id="journal-after-a-crash"),
])
def test_the_files_of_the_previous_release_open(servers, previous_release, seed, options, stop):
    server = start_with(servers.slotwise(*options), previous_release)
    with server.client() as client:
        keys = [key for _, key in fill(client, Values(seed), keys=1000, streams=False)]
        client.must("SET", "large", random.Random(seed).randbytes(5_000_000))
        client.must("RENAME", "large", "renamed")
        stored_formats.create(client, stored_formats.SAMPLES)
        keys += ["renamed", "stream", "idempotent-stream"]
        client.must("FT.CREATE", "index", "PREFIX", 1, "doc:", "SCHEMA", "color", "TAG")
        client.must("HSET", "doc:1", "color", "red")
        client.must("FUNCTION", "LOAD", "#!lua name=library\nredis.register_function('one', function() return 1 end)")
    expected = stored_data(server, keys)
    stop(server)
    assert stored_data(start_with(server, support.default_slotwise()), keys) == expected


def with_password(nodes, password):
    if password:
        for node in nodes:
            node.command += ["--requirepass", password, "--masterauth", password]
            node.login = (password,)
    return nodes


@pytest.mark.parametrize("password", [None, "secret"])
@pytest.mark.parametrize("primary_is_last", [True, False], ids=["primary-last", "primary-first"])
def test_a_group_is_upgraded_one_member_at_a_time(servers, previous_release, primary_is_last, password):
    group = formed([start_with(member, previous_release) for member in with_password(members(servers, *AOF), password)])
    sentinels = [("127.0.0.1", member.sentinel_port) for member in group]
    options = {"password": password, "socket_timeout": 10}
    with Load(lambda: redis.Sentinel(sentinels, sentinel_kwargs=options, **options).master_for(NAME)) as load:
        load.wait_for_progress()
        for member in reversed(group) if primary_is_last else group:
            upgrade(member)
            formed(group)
            load.wait_for_progress()


@pytest.mark.parametrize("password", [None, "secret"])
@pytest.mark.parametrize("is_lossless", [True, False], ids=["lossless", "default-mode"])
def test_a_cluster_is_upgraded_one_node_at_a_time(servers, previous_release, is_lossless, password):
    options = (*AOF, "--cluster-allow-replica-migration", "no", *((*LOSSLESS, *PATIENT) if is_lossless else ()))
    options += ("--cluster-enabled", "yes", "--repl-diskless-sync-delay", "0", "--cluster-ping-interval", "500")
    nodes = [start_with(node, previous_release) for node in with_password([servers.slotwise(*options) for _ in range(6)], password)]
    open_bus = (f"--{BUS_PROTECTION}", "no") if password else ()
    join(nodes, primaries=3)

    def settle():
        ready(nodes, 3)
        wait_until(lambda: all(map(is_ok, nodes)), 30, "the cluster")
        if is_lossless:
            wait_until_in_sync(nodes)
        load.wait_for_progress()

    startup_nodes = [redis.cluster.ClusterNode("127.0.0.1", node.port) for node in nodes]
    with Load(lambda: redis.RedisCluster(startup_nodes=startup_nodes, password=password, socket_timeout=10)) as load:
        settle()
        for primary, replica in zip(nodes[:3], nodes[3:], strict=True):
            upgrade(replica, *open_bus)
            settle()
            assert ask(replica, "CLUSTER", "FAILOVER") == b"OK"
            wait_until(lambda replica=replica: is_primary(replica), 30, "the failover")
            settle()
            upgrade(primary, *open_bus)
            settle()
        for node in nodes:
            configure([node], BUS_PROTECTION, "yes")
            load.wait_for_progress()
            settle()


def test_a_group_keeps_the_users_that_are_changed_during_its_upgrade(servers, previous_release):
    group = formed([start_with(member, previous_release) for member in members(servers, *AOF)])
    names = []
    for member in reversed(group):
        upgrade(member)
        formed(group)
        names.append(f"user-{len(names)}")
        assert [ask(one, "ACL", "SETUSER", names[-1], "on", ">secret") for one in group] == [b"OK"] * 3
    for member in group:
        assert ask(member, "ACL", "USERS") == [b"default", *map(str.encode, names)]
