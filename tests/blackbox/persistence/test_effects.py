"""Does the log tell the story? Random commands of every kind, then a kill, then a start with another number of shards:
the data set is the same, key by key, with its expiry and what groups of streams know.
"""

import random

import grammar
import pytest
from dataset_kit import drop_what_expires
from grammar.writes import MORE, MORE_WEIGHTS, SKIPPED
from persistence_kit import AOF, DEBUG, kill
from support import encode


def facts_of(client):
    """Everything that is to be the same afterwards: for each database and key its digest, expiry and groups."""
    facts = {}
    for db in range(16):
        client.call("SELECT", str(db))
        for key in client.call("KEYS", "*"):
            expiry, (digest,), kind = client.pipeline([("PEXPIRETIME", key), ("DEBUG", "DIGEST-VALUE", key), ("TYPE", key)])
            info = client.call("XINFO", "STREAM", key, "FULL", "COUNT", "0") if kind == b"stream" else None
            facts[db, bytes(key)] = (kind, bytes(digest), expiry, info)
    client.call("SELECT", "0")
    return facts


def same(a, b):
    return a[:3] == b[:3] and (a[3] is None or plain(a[3]) == plain(b[3]))


def plain(info):
    """A stream's facts without times of sight, and without when a consumer was active, which bases cannot hold."""
    if not isinstance(info, list):
        return repr(info)
    kept = [one for at, one in enumerate(info) if not (at and info[at - 1] == b"active-time")]
    return [plain(one) for one in kept if not isinstance(one, int) or one < 10**12]


def load(server, source, commands, history):
    clients = [server.client() for _ in range(3)]
    draw = grammar.Draw(source)
    table = [(name, arguments) for name, arguments, _, _ in grammar.COMMANDS if name.split()[0].upper() not in SKIPPED]
    weights = [weight for name, _, _, weight in grammar.COMMANDS if name.split()[0].upper() not in SKIPPED]
    table += MORE
    weights += MORE_WEIGHTS
    sent = 0
    while sent < commands:
        client = source.choice(clients)
        batch = []
        for name, arguments in source.choices(table, weights, k=source.randint(1, 20)):
            batch.append((name, *arguments(draw)))
        if source.random() < 0.15:
            batch = [("MULTI",), *[one for one in batch if one[0] not in ("MULTI", "EXEC", "DISCARD", "WATCH")], ("EXEC",)]
        client.send_raw(b"".join(encode(*one) for one in batch))
        for one in batch:
            history.append((one, client.read()))
        sent += len(batch)
    for client in clients:
        for word in ("DISCARD", "UNWATCH"):
            client.call(word)
        client.close()


def round_of(server, base, source, commands, number):
    shards = source.choice((1, 2, 3, 4, 5))
    server.command = base + ["--shards", str(shards)]
    server.start()
    history = []
    load(server, source, commands, history)
    with server.client() as client:
        if source.random() < 0.7:
            client.call("BGREWRITEAOF")
            load(server, source, commands // 4, history)
        drop_what_expires(client)
        before = facts_of(client)
    kill(server)
    again = source.choice((1, 2, 3, 4, 5))
    server.command = base + ["--shards", str(again)]
    server.start()
    with server.client() as client:
        after = facts_of(client)
    kill(server)
    for key in sorted(set(before) | set(after)):
        was, now = before.get(key), after.get(key)
        if was is None or now is None or not same(was, now):
            touching = [entry for entry in history if any(isinstance(word, bytes) and word == key[1] for word in entry[0])]
            tail = "\n".join(f"  {str(entry)[:300]}" for entry in touching[-12:])
            pytest.fail(
                f"round {number}, {shards} shards then {again}: {key}\n was {str(was)[:600]}\n now {str(now)[:600]}\n{tail}"
            )
    return len(before)


@pytest.mark.timeout(1800)
def test_replaying_random_commands_restores_the_data_set(servers, seed, size):
    source = random.Random(seed)
    server = servers.slotwise(*AOF, *DEBUG)
    base = list(server.command)
    compared = [round_of(server, base, source, size(2000, 3000), number) for number in range(size(3, 40))]
    assert sum(compared) > 0, "no key was left to compare"
