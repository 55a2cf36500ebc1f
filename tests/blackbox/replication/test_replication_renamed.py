"""`rename-command` restricts clients. The commands that a server generates for its replicas, its AOF and slot migrations still apply."""

import migration_kit
import pytest
from cluster_kit import ask
from replication_helpers import fed
from replication_kit import NO_LPUSH, digest, starts, wait_same_offset
from support import encode, wait_until

GENERATED = ["RESTORE", "DEL", "UNLINK", "SET", "PEXPIREAT", "SREM", "LPOP", "LMOVE", "MULTI", "EXEC", "SELECT", "FLUSHALL"]
#: For each configuration: its renames in order, and the name of SET.
CONFIGURATIONS = {
    "disabled": ([(name, "") for name in GENERATED], None),
    "renamed": ([(name, f"my-{name}") for name in GENERATED], "my-set"),
    "swapped": ([("SET", "spare"), ("GET", "SET"), ("spare", "GET"), ("DEL", ""), ("UNLINK", "DEL")], "GET"),
}


def options(renames):
    return [word for pair in renames for word in ("--rename-command", *pair)]


def write(call, prefix, set_name):
    """Sends commands that are propagated as others."""
    lines = ["SADD @set 1 2 3", "SPOP @set", "SUNIONSTORE @union @set", "ZUNIONSTORE @ranking 1 @set", "EXPIRE @set 3600", "SETEX @string 3600 1",
             "INCRBYFLOAT @float 1.5", "MSET @a 1 @b 2 @c 3", "GETDEL @a", "PEXPIRE @b -1", "RPUSH @list 1 2 3", "BLPOP @list 0",
             "BLMOVE @list @other LEFT LEFT 0"]
    for line in lines + [f"{set_name} @plain 1"] * bool(set_name):
        call(*line.replace("@", prefix).split())
    call("EVAL", "redis.call('INCR', KEYS[1]) redis.call('INCR', KEYS[2])", 2, f"{prefix}x", f"{prefix}y")


@pytest.mark.parametrize("kind", ["s4", "r8"])
@pytest.mark.parametrize("configuration", CONFIGURATIONS)
def test_a_chain_of_replicas_and_their_aofs_get_all_writes(topology, configuration, kind):
    renames, set_name = CONFIGURATIONS[configuration]
    extra = [*options(renames), "--appendonly", "yes"]
    primary, control = topology.node(kind, *extra), topology.node("s1")
    replica = topology.replica(primary, *extra)
    below = topology.node("s1", *extra)
    below.follow(replica)
    below.wait_up()
    for number in range(8):
        write(primary.must, f"{number}:", set_name)
        write(control.must, f"{number}:", set_name and "SET")
    wait_same_offset(primary, replica, below)
    expected = digest(replica)
    assert sorted(replica.must("KEYS", "*")) == sorted(control.must("KEYS", "*"))
    for node in (replica, below):
        assert (node.info()["replica_diverged"], node.must("SCARD", "0:set")) == ("0", 2)
        starts(node.call("UNLINK", "key"), b"ERR unknown command")
    assert primary.stat("sync_full") == 1
    for node in [below, replica] + [primary] * (kind == "s4"):
        assert digest(node) == expected
        wait_until(lambda node=node: node.info("persistence")["aof_rewrite_in_progress"] == "0", 30, "the AOF")
        node.end()
        assert digest(node.start()) == expected


def test_a_primary_can_use_only_disabled_commands_that_are_propagated(topology):
    _, replica, link = fed(topology, None, *options([("FLUSHALL", ""), ("REPLCONF", ""), ("EVAL", "")]))
    link.raw(encode("SET", "old", 1) + encode("FLUSHALL") + encode("REPLCONF", "GETACK", "*") + encode("SET", "last", 1))
    wait_until(lambda: replica.must("EXISTS", "last"), 10, "the stream")
    assert (replica.must("KEYS", "*"), replica.info()["replica_diverged"]) == ([b"last"], "0")
    link.raw(encode("EVAL", "return 1", 0))
    wait_until(lambda: replica.info()["replica_diverged"] == "1", 10, "the refusal")


def test_an_ambiguous_name_is_logged(topology):
    topology.primary(*NO_LPUSH).logged("rename-command gives LSET the name LPUSH")


@pytest.mark.parametrize("configuration", CONFIGURATIONS)
@pytest.mark.parametrize("dialect", [migration_kit.REDIS, migration_kit.VALKEY])
def test_an_atomic_slot_migration_moves_all_writes(clusters, dialect, configuration):
    renames, set_name = CONFIGURATIONS[configuration]
    source, target, replica = migration_kit.form(clusters, "ss", options(renames), replicas=[("s", 1)])
    with source.client() as client:
        write(client.must, migration_kit.key(0), set_name)
        migration_kit.start_and_hold(dialect, source, target)
        write(client.must, migration_kit.key(1), set_name)
    expected = ask(source, "DEBUG", "DIGEST")
    migration_kit.prevent_pause(source, False)
    migration_kit.finish(dialect, source, target)
    assert ask(target, "DEBUG", "DIGEST") == expected
    wait_until(lambda: ask(replica, "DEBUG", "DIGEST") == expected, 20, "the target's replica")
