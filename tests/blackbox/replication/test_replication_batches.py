"""A replica that is far behind applies transactions of every size and kind atomically and in order."""

import random

import pytest
from process_kit import repeating
from replication_helpers import fed
from support import encode, wait_until

pytestmark = pytest.mark.ends("replica")

ACCOUNTS = [f"account:{number}" for number in range(16)]


def transaction(chance, transfers):
    """Commands that keep the sum of the accounts, and record their order."""
    commands = []
    for _ in range(transfers):
        payer, payee = chance.sample(ACCOUNTS, 2)
        commands += [("DECR", payer), ("APPEND", f"log:{payer}", payee[-1]), ("INCR", payee)]
    others = [
        [("MSET", "a", transfers, "b", chance.randrange(100)), ("DEL", "c", "d")],
        [("SELECT", 2), ("INCR", "other"), ("SELECT", 0)],
        [("PUBLISH", "news", chance.randrange(10**6))],
        [("SET", "{t}a", transfers), ("RENAME", "{t}a", "{t}b")],
    ]
    if chance.random() < 0.3:
        commands[1:1] = chance.choice(others)
    if chance.random() < 0.002:
        commands[1:1] = [("COPY", "a", "c", "REPLACE"), ("COPY", "b", "d", "REPLACE")]
    return [("MULTI",), *commands, ("EXEC",)]


def test_a_burst_of_transactions_has_the_same_effects_as_on_a_primary(topology):
    chance = random.Random(1)
    sizes = [chance.choice([1, 2, 5, 20]) for _ in range(1500)] + [400, 400, 3000]
    chance.shuffle(sizes)
    commands = [command for size in sizes for command in [*transaction(chance, size), ("INCR", "count")]]
    stream, messages = b"".join(encode(*it) for it in commands), [b"%d" % it[2] for it in commands if it[0] == "PUBLISH"]
    _, replica, link = fed(topology)
    with replica.client() as reader, replica.client() as subscriber:
        def check_sum(*_):
            assert sum(int(it or 0) for it in reader.must("MGET", *ACCOUNTS)) == 0

        def data():
            keys = [*ACCOUNTS, *(f"log:{it}" for it in ACCOUNTS), "a", "b", "c", "d", "{t}b", "count"]
            return reader.pipeline([("MGET", *keys), ("SELECT", 2), ("GET", "other"), ("SELECT", 0)])

        subscriber.must("SUBSCRIBE", "news")
        with repeating(check_sum):
            link.raw(stream)
            wait_until(lambda: int(replica.info()["slave_repl_offset"]) == 100 + len(stream), 60, "the whole stream")
        assert [subscriber.read()[0].value()[2] for _ in messages] == messages
        assert b"cmdstat_exec:calls=%d," % len(sizes) in reader.must("INFO", "commandstats")
        replicated = data()
        reader.must("REPLICAOF", "NO", "ONE")
        reader.must("FLUSHALL")
        for start in range(0, len(commands), 1000):
            reader.pipeline(commands[start:start + 1000])
        assert replicated == data()


def test_the_offset_follows_the_data_while_a_replica_catches_up(topology):
    """Otherwise WAIT and sub-replicas would stall, and the replica would keep the whole stream in memory."""
    writes = [("SET", f"key:{number}", "v" * 64) for number in range(100)]
    unit = b"".join(encode(*it) for it in [("MULTI",), *writes, ("INCR", "count"), ("EXEC",)])
    units, lags = 10_000, []
    _, replica, link = fed(topology)
    with replica.client() as reader:
        def executed():
            return len(unit) * int(reader.must("GET", "count") or 0)

        def applied():
            return int(replica.info()["slave_repl_offset"]) - 100

        def sample(*_):
            before, offset, after = executed(), applied(), executed()
            assert offset <= after, "the offset covers only what has run"
            lags.append(before - offset)

        with repeating(sample):
            link.raw(unit * units)
            with replica.client() as client:  # the connection of `applied` belongs to the other thread
                end = b"slave_repl_offset:%d\r" % (100 + len(unit) * units)
                wait_until(lambda: end in client.must("INFO", "replication"), 60, "the whole stream")
    assert max(lags) < 3 << 20
