"""Subkey notifications equal those of Redis 8.8, in content and order."""

import random

import pytest
from support import wait_until

KEYS = ["a", "b", "c", "with|bar", "with\nnewline"]
FIELDS = ["x", "y", "", "1:a,b", "new\nline", 12]


def hash_write(draw):
    fields = draw.choices(FIELDS, k=draw.randint(1, 3))
    pairs = [word for field in fields for word in (field, 1)]
    listed = ("FIELDS", len(fields), *fields)
    name, *rest = draw.choice([
        (draw.choice(["HSET", "HMSET"]), *pairs),
        (draw.choice(["HSETNX", "HINCRBY", "HINCRBYFLOAT"]), *pairs[:2]),
        ("HSETEX", *draw.choice([(), ("FNX",), ("FXX",), ("KEEPTTL",), ("EX", 9999), ("PXAT", 1)]), "FIELDS", len(fields), *pairs),
        ("HEXPIRE", draw.choice([0, 9999]), *draw.choice([(), ("NX",), ("XX",)]), *listed),
        ("HGETEX", *draw.choice([(), ("PERSIST",), ("EX", 9999), ("PXAT", 1)]), *listed),
        (draw.choice(["HPERSIST", "HGETDEL"]), *listed),
        draw.choice([("HDEL", *fields), ("HDEL", *fields), ("DEL",)]),
    ])
    return name, draw.choice(KEYS), *rest


def assert_same_messages(servers, flags, act, pattern="*"):
    def messages(server):
        with server.start().client() as client, server.client() as subscriber:
            subscriber.pipeline([("SUBSCRIBE", "end"), ("PSUBSCRIBE", pattern)])
            client.must("SELECT", 3)
            act(client)
            client.must("PUBLISH", "end", "")
            return list(iter(lambda: subscriber.read()[0].value()[-2:], [b"end", b""]))

    options = ("--notify-keyspace-events", flags, "--enable-debug-command", "yes")
    found = messages(servers.slotwise(*options))
    assert found == messages(servers.redis8(*options))
    return found


@pytest.mark.shards(4)
@pytest.mark.parametrize("flags, pattern", [("AKESTIV", "*"), ("hSI", "__subkey*"), ("hTV", "__subkey*"), ("gSTIV", "*")])
def test_hash_writes_name_their_fields(servers, seed, flags, pattern):
    draw = random.Random(seed)
    commands = [hash_write(draw) for _ in range(400)]
    found = assert_same_messages(servers, flags, lambda client: client.pipeline(commands), pattern)
    assert bool(found) == (flags != "gSTIV")


def test_expired_fields_are_named(servers):
    def expire(client):
        client.must("HSETEX", "active", "PX", 1, "FIELDS", 1, "x", 1)
        wait_until(lambda: client.must("EXISTS", "active") == 0, 10, "active expiry")
        client.must("DEBUG", "SET-ACTIVE-EXPIRE", 0)
        client.must("HSETEX", "lazy", "PX", 1, "FIELDS", 6, *(word for field in "abcdef" for word in (field, 1)))
        wait_until(lambda: client.must("HGETALL", "lazy") == [], 10, "the fields to expire")
        client.must("HSET", "lazy", "kept", 1)  # Redis 8.8.0 omits the event if HINCRBY expires the last field
        for name, *rest in ("HGET", "a"), ("HMGET", "c", "b"), ("HEXISTS", "d"), ("HSTRLEN", "e"), ("HINCRBY", "f", 1):
            client.must(name, "lazy", *rest)

    assert [b"__subkeyspace@3__:lazy", b"hexpired|1:c,1:b"] in assert_same_messages(servers, "hSTIV", expire)
