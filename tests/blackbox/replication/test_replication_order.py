"""Replicas get the commands of pipelines, transactions and scripts in request order, whichever shards they use."""

import random

import pytest
from replication_kit import FakeReplica, wait_same
from support import encode, wait_until

SCRIPT = "for _, key in ipairs(KEYS) do redis.call('SET', key, 1) redis.call('PUBLISH', 'channel', key) end"
CONFINED = "redis.call('SET', KEYS[1], 1) redis.call('DEL', KEYS[1])"
UNDECLARED = "redis.call('SET', KEYS[1], 1) for _, key in ipairs(ARGV) do redis.call('SET', key, 1) end"
KEYS = [f"key:{number}" for number in range(16)]


def random_batch(draw, prefix):
    """A pipeline with transactions. Most have only commands that take the split path."""
    is_split, batch = draw.random() < 0.6, []
    for _ in range(draw.randint(1, 3)):
        commands = []
        for _ in range(draw.randint(1, 12)):
            keys = [prefix + key for key in draw.choices(KEYS, k=draw.randint(2, 7))]
            pairs = [word for key in keys for word in (key, "v" * draw.choice([1] * 50 + [3000, 8000, 40_000]))]
            choices = [
                ("SET", *pairs[:2]),
                ("APPEND", keys[0], "x"),
                ("GET", keys[0]),
                ("MSET", *pairs),
                ("DEL", *keys),
                ("UNLINK", *keys),
                ("PUBLISH", "channel", keys[0]),
                ("EVAL", CONFINED, 1, keys[0]),
                ("SELECT", draw.randrange(2)),
            ]
            if not is_split:
                choices += [("RENAME", *keys[:2]), ("MSETNX", *pairs), ("EVAL", SCRIPT, len(keys), *keys), ("EVAL", UNDECLARED, 1, *keys)]
            commands.append(draw.choice(choices))
        batch += draw.choice([commands, [("MULTI",), *commands, ("EXEC",)]])
    return batch


def messages(primary, observed, seed):
    """The events and messages on `observed` for each of three concurrent clients of `primary`."""
    draw = random.Random(seed)
    observed.config(notify_keyspace_events="EA")
    with observed.client() as subscriber, primary.client() as a, primary.client() as b, primary.client() as c:
        subscriber.must("PSUBSCRIBE", "*")
        for _ in range(60):
            batches = [(client, random_batch(draw, prefix)) for client, prefix in zip((a, b, c), "abc")]
            for client, batch in batches:
                client.send_raw(b"".join(encode(*command) for command in batch))
            for client, batch in batches:
                for _ in batch:
                    client.read()
        a.must("PUBLISH", "channel", "end")
        found = []
        while (message := subscriber.read()[0].value()[2:])[1] != b"end":
            found.append(message)
    return sorted(found, key=lambda message: message[1][0])


def stream(primary, fake):
    """The commands since the last call, without SELECT."""
    primary.must("SET", "end", 1)
    return [b" ".join(words).decode() for words in fake.until("SET", "end", 1) if words[0] != b"SELECT"]


@pytest.mark.ends("both", default=("s4:r8", "s16:s1"), soak=("r8:r8", "s2:r8"))
@pytest.mark.parametrize("seed", range(3))
def test_a_replica_sends_events_and_messages_in_the_same_order_as_redis(topology, seed):
    (primary, replica), reference = topology.pair(), topology.node("r8")
    assert messages(primary, replica, seed) == messages(reference, reference, seed)
    wait_same(primary, replica)


def test_a_multi_key_write_is_one_command(topology):
    primary = topology.primary()
    fake = topology.keep(FakeReplica(primary).sync())
    keys, pairs = " ".join(KEYS), " ".join(f"{key} 1" for key in KEYS)
    documents = " ".join(f"{key} $ 1" for key in KEYS)
    for line in f"MSET {pairs}", f"DEL {keys}", f"MSETNX {pairs}", f"UNLINK {keys}", f"JSON.MSET {documents}":
        primary.must(*line.split())
        assert stream(primary, fake) == [line.replace("MSETNX", "MSET")]


def test_a_command_for_all_shards_is_sent_once_even_without_the_aof(topology):
    primary = topology.primary()
    fake = topology.keep(FakeReplica(primary).sync())
    primary.must("EVAL", "redis.set_repl(redis.REPL_REPLICA) redis.call('SWAPDB', 0, 1)", 0)
    assert stream(primary, fake) == ["SWAPDB 0 1"]


@pytest.mark.parametrize("is_exec", [False, True])
def test_an_expired_key_precedes_its_request_and_a_served_client_follows_it(topology, is_exec):
    primary = topology.primary()
    primary.must("DEBUG", "SET-ACTIVE-EXPIRE", 0)
    fake = topology.keep(FakeReplica(primary).sync())
    sets = [f"SET {key} 1" for key in KEYS]
    with primary.client() as client, primary.client() as blocked:
        client.must("SET", "expired", 1, "PX", 1)
        client.must("DEBUG", "SLEEP", 0.005)
        blocked.send("BLPOP", "list", 0)
        wait_until(lambda: primary.info("clients")["blocked_clients"] == "1", 10, "the client to block")
        stream(primary, fake)
        lines = [*sets, "INCR expired", "RPUSH list a", *sets]
        client.pipeline([line.split() for line in (["MULTI", *lines, "EXEC"] if is_exec else lines) + sets])
        rest = [*sets, "LPOP list"] if is_exec else ["LPOP list", *sets]
        found = [line for line in stream(primary, fake) if line not in ("MULTI", "EXEC")]
        assert found == [*sets, "DEL expired", "INCR expired", "RPUSH list a", *rest, *sets]
