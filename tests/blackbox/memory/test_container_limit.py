"""In a container, maxmemory has a default, and buffers do not take the server beyond the container's limit."""

import contextlib
import signal
from pathlib import Path

import pytest
from cgroup_kit import with_mock_cgroup
from cluster_kit import field, log_of
from process_kit import MEGABYTE, connect, peak_bytes, read_to_end, wait_until_idle
from support import ErrorReply, encode, readable, wait_until

pytestmark = [pytest.mark.root, pytest.mark.jemalloc, pytest.mark.shards(2)]


@pytest.fixture
def contained(servers, tmp_path):
    """Makes a server, not yet started, whose cgroup has a limit of so many megabytes."""
    def create(megabytes, *arguments):
        set_limit(tmp_path, megabytes)
        return with_mock_cgroup(servers.slotwise(*arguments), tmp_path)

    return create


def set_limit(cgroup, megabytes):
    (cgroup / "next").write_text("max" if megabytes is None else str(megabytes * MEGABYTE))
    (cgroup / "next").replace(cgroup / "memory.max")


def limit_of(client):
    """The size of maxmemory in megabytes, and where it comes from."""
    info = dict(line.split(":", 1) for line in client.must("INFO", "memory").decode().splitlines() if ":" in line)
    assert client.must("CONFIG", "GET", "maxmemory")[1].decode() == info["maxmemory"]
    return int(info["maxmemory"]) / MEGABYTE, info["maxmemory_source"]


def fill(client, megabytes):
    """Writes 100 keys for each megabyte, and returns how many megabytes were accepted."""
    for done in range(megabytes):
        reply = client.call("MSET", *(word for n in range(100) for word in (f"key:{done}:{n}", b"v" * 10_200)))
        if isinstance(reply, ErrorReply):
            assert reply.startswith(b"OOM")
            return done
    return megabytes


def restart(server):
    with server.client() as client:
        client.must("SAVE")
    server.process.send_signal(signal.SIGTERM)
    assert server.process.wait(60) == 0
    server.start()


def test_writes_fail_at_four_fifths_of_the_limit(contained):
    with contained(50) as server, server.client() as client:
        assert limit_of(client) == (40, "cgroup")
        assert "80 % of the cgroup memory limit" in log_of(server) and "To leave room" not in log_of(server)
        assert 35 <= fill(client, 60) <= 41
        wait_until(lambda: "has reached the default maxmemory" in log_of(server), 20, "the warning")
        assert client.call("DEL", "key:0:0") == 1


def test_an_eviction_policy_applies_at_the_default_limit(contained):
    with contained(50, "--maxmemory-policy", "allkeys-lru") as server, server.client() as client:
        assert fill(client, 60) == 60
        assert field(server, "evicted_keys") > 1500


@pytest.mark.parametrize("megabytes", [0, 70])
def test_an_explicit_value_replaces_the_default(contained, megabytes):
    with contained(50, "--maxmemory", f"{megabytes}mb") as server, server.client() as client:
        assert limit_of(client) == (megabytes, "config")
        assert fill(client, 55) == 55


def test_the_default_follows_the_limit_and_an_explicit_value_does_not(contained, tmp_path):
    with contained(None) as server, server.client() as client:
        assert limit_of(client) == (0, "none")
        set_limit(tmp_path, 100)
        wait_until(lambda: field(server, "maxmemory") > 0, 20, "the new limit")
        client.must("CONFIG", "SET", "timeout", 100)
        client.must("REPLICAOF", "NO", "ONE")
        assert limit_of(client) == (80, "cgroup")
        client.must("CONFIG", "SET", "maxmemory", 0)
        set_limit(tmp_path, 200)
        wait_until(lambda: field(server, "cgroup_memory_limit") == 200 * MEGABYTE, 20, "the new limit")
        assert limit_of(client) == (0, "config")
        client.must("CONFIG", "SET", "maxmemory", "auto")
        assert limit_of(client) == (160, "cgroup")


def test_config_rewrite_saves_only_an_explicit_value(servers, tmp_path):
    path = tmp_path / "server.conf"
    path.write_text("timeout 5\n")
    set_limit(tmp_path, 100)
    server = servers.slotwise()
    server.command.insert(1, str(path))
    with with_mock_cgroup(server, tmp_path), server.client() as client:
        def saved():
            client.must("CONFIG", "REWRITE")
            return [line for line in path.read_text().splitlines() if line.startswith("maxmemory ")]

        assert saved() == []
        for value in ("0", "80mb", "auto"):
            client.must("CONFIG", "SET", "maxmemory", value)
            assert saved() == [f"maxmemory {value}"]


@pytest.mark.parametrize("appendonly", ["no", "yes"])
def test_a_larger_data_set_loads_with_its_index(contained, tmp_path, appendonly):
    with contained(None, "--appendonly", appendonly) as server:
        with server.client() as client:
            fill(client, 45)
            client.must("FT.CREATE", "index", "PREFIX", 1, "doc:", "SCHEMA", "number", "NUMERIC")
            client.pipeline([("HSET", f"doc:{n}", "number", n) for n in range(30_000)])
        set_limit(tmp_path, 50)
        restart(server)
        with server.client() as client:
            assert client.call("DBSIZE") == 34_500
            assert client.call("SET", "more", 1).startswith(b"OOM")
            assert client.call("FT.SEARCH", "index", "@number:[0 +inf]", "LIMIT", 0, 0) == [30_000]


def test_a_replica_takes_a_larger_data_set(contained, servers):
    with servers.slotwise("--repl-diskless-sync-delay", "0") as primary, primary.client() as client:
        fill(client, 45)
        with contained(50, "--replicaof", "127.0.0.1", str(primary.port), "--maxmemory-policy", "allkeys-lru") as replica:
            wait_until(lambda: client.call("WAIT", 1, 100) == 1, 60, "the full sync")
            client.must("SET", "later", 1)
            assert client.call("WAIT", 1, 20_000) == 1
            with replica.client() as reader:
                assert reader.call("DBSIZE") == 4501


def test_the_disk_tier_needs_an_explicit_limit(contained, tmp_path):
    with pytest.raises(RuntimeError, match="'tier-dir' needs 'maxmemory'"):
        contained(500, "--tier-dir", str(tmp_path), "--tier-max-size", "64mb").start()


@pytest.mark.parametrize("clients, replies", [(1, 1000), (8, 200)])
def test_unread_replies_stay_within_the_limit(contained, clients, replies):
    with contained(256) as server, server.client() as client, contextlib.ExitStack() as stack:
        fill(client, 195)
        client.must("RPUSH", "list", *[b"v" * 100] * 1000)
        for _ in range(clients):
            stack.enter_context(connect(server)).sendall(encode("LRANGE", "list", 0, -1) * replies)
        wait_until(lambda: field(server, "evicted_clients") > 0, 60, "a stalled client to be closed")
        assert field(server, "used_memory_peak") < 256 * MEGABYTE


@pytest.mark.parametrize("clients, replies", [(6, 1), (1, 6)])
def test_few_large_replies_that_are_not_read_stay_within_the_limit(contained, clients, replies):
    with contained(256) as server, server.client() as client, contextlib.ExitStack() as stack:
        for _ in range(25):
            client.must("RPUSH", "list", *[b"v" * 1000] * 1000)
        fill(client, 170)
        for _ in range(clients):
            stalled = stack.enter_context(server.client())
            stalled.send_raw(encode("LRANGE", "list", 0, -1) * replies)
            assert readable(stalled, 60)
        assert field(server, "used_memory_peak") < 256 * MEGABYTE
        stack.close()
        wait_until(lambda: not isinstance(client.call("LRANGE", "list", 0, -1), ErrorReply), 60, "room for the reply")


def test_pipelined_large_replies_do_not_count_on_the_same_free_memory(contained):
    with contained(256) as server, server.client() as client:
        for _ in range(25):
            client.must("RPUSH", "list", *[b"v" * 1000] * 1000)
        fill(client, 170)
        for _ in range(8):  # some of the connections are on the list's core, and some are not
            with server.client() as reader:
                reader.send_raw(encode("LRANGE", "list", 0, -1) * 6)
                assert readable(reader, 60)
                wait_until_idle(server.pid)
                assert field(server, "used_memory") < 232 * MEGABYTE, "the data and one reply"
            wait_until(lambda: field(server, "used_memory") < 200 * MEGABYTE, 60, "the reply to be freed")


def test_a_request_that_does_not_fit_closes_its_client(contained):
    with contained(128) as server, server.client() as client, connect(server) as sender:
        fill(client, 60)
        with contextlib.suppress(ConnectionError):
            sender.sendall(encode("MSET", *(word for n in range(30_000) for word in (n, b"v" * 5000))))
        assert read_to_end(sender) == b""
        assert client.call("DBSIZE") == 6000
        assert peak_bytes(server.pid) - field(server, "mem_mapped_files") < 136 * MEGABYTE


def test_a_replica_that_stops_is_closed_before_the_limit(contained, servers):
    with contained(128, "--repl-diskless-sync-delay", "0") as primary, primary.client() as client:
        with servers.slotwise("--replicaof", "127.0.0.1", str(primary.port)) as replica:
            wait_until(lambda: client.call("WAIT", 1, 100) == 1, 60, "the full sync")
            with replica.suspended():
                assert fill(client, 85) == 85
                wait_until(lambda: field(primary, "connected_slaves") == 0, 20, "the replica to be closed")
                assert "do not fit into the available memory" in Path(primary.log_path).read_text()
