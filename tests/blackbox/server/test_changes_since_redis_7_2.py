"""Behavior that Redis has changed between 7.2 and 8.8, and that random commands do not reach. Each test also runs on Redis 8.8."""

import functools

import pytest
from cluster_kit import ask, is_ok
from process_kit import info_number
from support import wait_until

OOM = b"OOM command not allowed when used memory > 'maxmemory'."


@pytest.fixture(params=["s1", "s4", "r8"])
def create(request, servers):
    return functools.partial(servers.of_kind, request.param)


@pytest.mark.parametrize("is_pipelined", [True, False])
def test_transactions_can_read_and_delete_above_maxmemory(create, is_pipelined):
    def transaction(*commands):
        commands = [("MULTI",), *commands, ("EXEC",)]
        return client.pipeline(commands) if is_pipelined else [client.call(*command) for command in commands]

    with create() as server, server.client() as client:
        client.pipeline([("MSET", "a", 1, "b", 2, "c", 3), ("CONFIG", "SET", "maxmemory", 1)])
        assert transaction(("GET", "a"), ("GET", "b"), ("DEL", "c"))[-1] == [b"1", b"2", 1]
        for shebang in ("", "#!lua flags=no-writes\n", "#!lua flags=allow-oom\n"):
            assert transaction(("EVAL", shebang + "return redis.call('GET', KEYS[1])", 1, "a"))[-1] == [b"1"]
        assert transaction(("EVAL", "return redis.call('SET', KEYS[1], 0)", 1, "a"))[-1][0].startswith(OOM)
        for write in (("SET", "a", 0), ("EVAL", "#!lua\nreturn 1", 1, "a")):
            assert client.call(*write) == OOM
            assert transaction(("DEL", "a"), write)[1:] == [b"QUEUED", OOM, b"EXECABORT Transaction discarded because of previous errors."]
        assert client.call("GET", "a") == b"1"


def test_unread_replies_are_limited_until_a_client_authenticates(create):
    with create() as server, server.client() as admin:
        admin.must("CONFIG", "SET", "requirepass", "secret")
        for _ in range(3):  # a sender that is not reset blocks only if its window is full at that moment
            with server.client() as client, pytest.raises(ConnectionError):
                for _ in range(1000):
                    client.send_raw(b"PING\r\n" * 10_000)
        assert info_number(admin, "stats", "client_output_buffer_limit_disconnections") == 3
        with server.client() as client:
            value = b"x" * 1_000_000
            assert all(reply.startswith(b"NOAUTH") for reply in client.pipeline([("PING",)] * 300))
            assert client.pipeline([("AUTH", "secret"), ("SET", "a", value), ("GET", "a"), ("GET", "a")])[2:] == [value] * 2


def test_a_disabled_acl_log_counts_no_repeated_denial(create):
    with create() as server, server.client() as client:
        for length in (128, 0):
            client.must("CONFIG", "SET", "acllog-max-len", length)
            assert client.call("AUTH", "nobody", "wrong").startswith(b"WRONGPASS")
        assert client.call("ACL", "LOG") == []


def test_an_address_that_cannot_be_announced_is_refused(create):
    with create() as server, server.client() as client:
        for address in ("10.0.0.1", "::1", "node-1.example", ""):
            client.must("CONFIG", "SET", "cluster-announce-ip", address)
        assert client.call("CONFIG", "SET", "cluster-announce-ip", "a b").endswith(b"only contain alphanumeric characters, hyphens or dots")
        assert client.call("CONFIG", "SET", "cluster-announce-ip", "a" * 46).endswith(b"must be less than 46 characters")


def test_memory_stats_has_the_newer_fields(create):
    with create() as server, server.client(3) as client:
        assert client.must("MEMORY", "STATS").keys() >= {b"allocator.muzzy", b"db.dict.rehashing.count", b"overhead.db.hashtable.lut",
                                                         b"overhead.db.hashtable.rehashing", b"replica.fullsync.buffer", b"script.VMs"}


def test_a_script_is_told_why_the_cluster_refuses_its_command(create):
    def mget(*keys):
        return ask(node, "EVAL", "return redis.pcall('MGET', unpack(ARGV)).err", 0, *keys)

    node, other = (create("--cluster-enabled", "yes").start() for _ in range(2))
    assert mget("a") == b"ERR Script attempted to access a slot not served"
    ask(node, "CLUSTER", "ADDSLOTSRANGE", 0, 16383)
    ask(node, "CLUSTER", "MEET", "127.0.0.1", other.port)
    wait_until(lambda: is_ok(node), 30, "the cluster")
    assert mget("a", "b") == b"ERR Command 'mget' in script attempted to access keys that don't hash to the same slot"
    ask(node, "SET", "a", 1)
    migrate = ("CLUSTER", "SETSLOT", ask(node, "CLUSTER", "KEYSLOT", "a"), "MIGRATING", ask(other, "CLUSTER", "MYID"))
    wait_until(lambda: ask(node, *migrate) == b"OK", 30, "the other node")
    assert mget("a", "{a}moved").startswith(b"ERR Unable to execute command 'mget' in script because undeclared keys")
