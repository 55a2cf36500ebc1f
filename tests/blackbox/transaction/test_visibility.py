"""An administrative command has taken effect before the next command runs, also within MULTI."""

from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import pytest
from process_kit import read_to_end
from support import WAIT_SECONDS_MIN, ErrorReply, encode, readable, wait_until

pytestmark = pytest.mark.shards(1, 4)

# An EXEC without keys holds no shard; the others hold one or all.
HOLDING = [("PING",), ("EXISTS", "a"), ("DBSIZE",)]


@contextmanager
def primary_and_node(servers, *options):
    """A primary, and a second server with a configuration file."""
    node = servers.slotwise(*options)
    config = Path(node.dir, "node.conf")
    config.touch()
    node.command.insert(1, str(config))
    with servers.slotwise("--repl-diskless-sync-delay", "0") as primary, node:  # the default delays each full sync by 5 s
        yield primary, node, config


def wait_for_link(client):
    wait_until(lambda: b"master_link_status:up" in client.must("INFO", "replication"), 10, "the link")


def test_a_transaction_saves_and_reports_the_role_that_it_has_set(servers):
    with primary_and_node(servers) as (primary, node, config), node.client() as client:
        checks = [("CONFIG", "REWRITE"), ("CONFIG", "GET", "replicaof"), ("ROLE",), ("INFO", "replication")]
        for holding in HOLDING:
            *_, setting, role, info = client.transaction([holding, ("REPLICAOF", "127.0.0.1", primary.port), *checks])
            assert (setting[1], role[:3]) == (b"127.0.0.1 %d" % primary.port, [b"slave", b"127.0.0.1", primary.port]), holding
            assert b"role:slave" in info and "replicaof" in config.read_text(), f"demoted beside {holding}"
            wait_for_link(client)
            *_, setting, role, info = client.transaction([holding, ("SLAVEOF", "NO", "ONE"), *checks])
            assert (setting[1], role[0]) == (b"", b"master"), holding
            assert b"role:master" in info and "replicaof" not in config.read_text(), f"promoted beside {holding}"
            assert client.call("MSET", "a", 1, "b", 2) == b"OK"


def test_writes_after_a_promotion_survive_a_restart(servers):
    with primary_and_node(servers, "--appendonly", "yes") as (primary, node, _):
        with node.client() as client:
            client.transaction([("REPLICAOF", "127.0.0.1", primary.port), ("CONFIG", "REWRITE")])
            wait_for_link(client)
            assert client.transaction([("SLAVEOF", "NO", "ONE"), ("CONFIG", "REWRITE")]) == [b"OK", b"OK"]
            client.must("SET", "acknowledged", 1)
            wait_until(lambda: client.call("WAITAOF", 1, 0, 1000) == [1, 0], 10, "the AOF")
        node.process.kill()
        node.process.wait()
        with node.start().client() as client:
            assert (client.call("ROLE")[0], client.call("GET", "acknowledged")) == (b"master", b"1")


def test_a_server_that_confirms_or_reports_its_promotion_accepts_writes(servers):
    with primary_and_node(servers) as (primary, node, _), ExitStack() as stack:
        admin, *others = [stack.enter_context(node.client()) for _ in range(4)]
        for _ in range(5):
            admin.must("REPLICAOF", "127.0.0.1", primary.port)
            wait_for_link(admin)
            admin.send("REPLICAOF", "NO", "ONE")
            for other in others[1:]:
                other.send("REPLICAOF", "NO", "ONE")
                other.send("SET", "a", 1)
            replies = others[0].pipeline([("ROLE",), ("SET", "b", 1)] * 20)
            for role, written in zip(replies[::2], replies[1::2], strict=True):
                assert role[0] == b"slave" or written == b"OK", f"a primary replied {written}"
            assert [other.read()[0].value() for other in [admin, *others[1:] * 2]] == [b"OK"] * 5


@pytest.mark.parametrize("holding", HOLDING, ids=lambda command: command[0])
def test_no_write_is_accepted_between_failover_abort_and_replicaof(holding, servers):
    with primary_and_node(servers) as (primary, node, _), node.client() as replica, primary.client() as admin, primary.client() as writer:
        replica.must("REPLICAOF", "127.0.0.1", primary.port)
        wait_until(lambda: b"state=online" in admin.must("INFO", "replication"), 10, "the replica")
        with node.suspended():
            admin.must("FAILOVER", "TO", "127.0.0.1", node.port, "FORCE", "TIMEOUT", 1)
            wait_until(lambda: b"failover-in-progress" in admin.must("INFO", "replication"), 10, "the handover")
            writer.send("SET", "lost", 1)
            assert admin.transaction([holding, ("FAILOVER", "ABORT"), ("REPLICAOF", "127.0.0.1", node.port)])[1:] == [b"OK", b"OK"]
            assert writer.read()[0].value()[:8] == b"READONLY"
            assert admin.pipeline([("REPLICAOF", "NO", "ONE"), ("SET", "kept", 1)]) == [b"OK", b"OK"]


def test_a_promotion_just_before_a_full_sync_is_loaded_completes_with_data(servers):
    options = ("--appendonly", "yes", "--enable-debug-command", "yes")
    with primary_and_node(servers, *options) as (primary, node, _), node.client() as client, primary.client() as source:
        source.must("MSET", *range(10_000))
        source.must("CONFIG", "SET", "rdb-key-save-delay", 50_000)  # the transfer lasts until this is lifted
        client.must("SET", "own", 1)
        client.must("REPLICAOF", "127.0.0.1", primary.port)
        wait_until(lambda: b"master_sync_in_progress:1" in client.must("INFO", "replication"), 10, "the full sync")
        # The transaction holds all shards while the transfer ends. On a slow machine the load may come first.
        queued = client.pipeline([("MULTI",), ("DBSIZE",), ("DEBUG", "SLEEP", 1), ("REPLICAOF", "NO", "ONE")])
        assert queued == [b"OK"] + [b"QUEUED"] * 3
        client.send("EXEC")
        source.must("CONFIG", "SET", "rdb-key-save-delay", 0)
        replies = client.read()[0].value()
        if isinstance(replies, ErrorReply):
            assert b"LOADING" in replies
            wait_until(lambda: client.call("REPLICAOF", "NO", "ONE") == b"OK", 10, "the load")
        assert client.must("DBSIZE") in (1, 5000), "the old data set or the new one"
        assert client.call("SET", "a", 1) == b"OK"


def test_a_pause_of_all_clients_ends_while_a_failover_waits(servers):
    with primary_and_node(servers) as (primary, node, _), node.client() as replica, primary.client() as admin:
        replica.must("REPLICAOF", "127.0.0.1", primary.port)
        wait_until(lambda: b"state=online" in admin.must("INFO", "replication"), 10, "the replica")
        with node.suspended():
            commands = [("SET", "a", 1), ("FAILOVER",), ("CLIENT", "PAUSE", 50), ("GET", "a"), ("FAILOVER", "ABORT")]
            assert [admin.call(*command) for command in commands] == [b"OK", b"OK", b"OK", b"1", b"OK"]


def test_only_one_of_several_concurrent_sentinel_transactions_runs(servers):
    with primary_and_node(servers) as (_, node, _):
        commands = [("MULTI",), ("SLAVEOF", "NO", "ONE"), ("CONFIG", "REWRITE"), ("CLIENT", "KILL", "TYPE", "normal"), ("EXEC",), ("QUIT",)]
        for count in range(1, 6):
            with ExitStack() as stack:
                clients = [stack.enter_context(node.client(resp=3)) for _ in range(4)]
                for client in clients:
                    with suppress(ConnectionError):
                        client.send_raw(b"".join(encode(*command) for command in commands))
                for client in clients:
                    read_to_end(client.socket, WAIT_SECONDS_MIN)
            with node.client() as client:
                assert b"cmdstat_client|kill:calls=%d," % count in client.must("INFO", "commandstats"), "one CLIENT KILL per round"


def test_config_set_applies_to_the_rest_of_its_transaction(server):
    with server.client() as client:
        for key in "abcd":
            for limit, encoding in [(0, b"hashtable"), (128, b"listpack")]:
                commands = [("CONFIG", "SET", "hash-max-listpack-entries", limit), ("HSET", key, "f", "v"), ("OBJECT", "ENCODING", key), ("DEL", key)]
                assert client.transaction(commands) == [b"OK", 1, encoding, 1]


def test_a_transaction_may_subscribe_before_it_asks_other_cores(servers):
    with servers.slotwise() as server:
        for first in [("SUBSCRIBE", "news"), ("CLIENT", "TRACKING", "ON")]:
            with server.client(resp=3) as client:
                assert client.transaction([first, ("CONFIG", "SET", "timeout", 0)])[1] == b"OK"


def test_a_user_deleted_during_its_own_slow_script_is_disconnected(servers):
    with servers.slotwise("--busy-reply-threshold", "300") as server, ExitStack() as stack:
        user, killer, *admins = [stack.enter_context(server.client()) for _ in range(6)]
        killer.must("ACL", "SETUSER", "doomed", "on", "nopass", "+@all")
        user.must("AUTH", "doomed", "any")
        user.send("EVAL", "while true do end", 0)
        for admin in admins:
            admin.send("ACL", "DELUSER", "doomed")
        wait_until(lambda: readable(user) or killer.call("SCRIPT", "KILL") == b"OK", 10, "the script's end")
        replies = [admin.read()[0].value() for admin in admins]
        assert all(reply in (0, 1) or reply.startswith(b"BUSY") for reply in replies), replies
        if 1 not in replies:
            wait_until(lambda: killer.call("ACL", "DELUSER", "doomed") == 1, 10, "the deletion")
        read_to_end(user.socket, WAIT_SECONDS_MIN)
        assert b"user=doomed" not in killer.must("CLIENT", "LIST"), "the deleted user has no connection"
