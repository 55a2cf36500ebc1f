"""CLIENT TRACKING with BCAST names only keys that the tracking client's user may read."""

import pytest

pytestmark = pytest.mark.shards(1, 4)

KEYS = [b"log:1", b"session:1", b"shop:1"]


def log_in(server, admin, name, *rules, resp=3):
    admin.must("ACL", "SETUSER", name, "on", "nopass", "+@all", "&*", *rules)
    client = server.client(resp=resp)
    client.must("AUTH", name, "any")
    return client


def track(server, admin, name, *rules, options=()):
    cache = log_in(server, admin, name, *rules)
    cache.must("CLIENT", "TRACKING", "ON", "BCAST", *options)
    return cache


def write(client, keys=KEYS):
    client.must("MSET", *(word for key in keys for word in (key, "new")))


def invalidated(receiver):
    """The keys of all invalidations so far. They are sent before the writer gets its reply, so they precede the reply to PING."""
    receiver.send("PING")
    keys = []
    while (message := receiver.read()[0].value()) not in (b"PONG", [b"pong", b""]):
        assert message[-1], "an invalidation names at least one key"
        keys += message[-1]
    return sorted(keys)


@pytest.mark.parametrize("options", [(), ("NOLOOP",)], ids=["plain", "noloop"])
def test_each_user_is_told_of_the_keys_that_it_may_read(server, client, options):
    expected = {
        ("~shop:*",): [b"shop:1"],
        ("~*",): KEYS,
        ("%R~*",): KEYS,
        ("%R~shop:*", "%W~session:*"): [b"shop:1"],
        ("~shop:*", "(%R~log:* +get)"): [b"log:1", b"shop:1"],
        (): [],
    }
    # Each user has two clients, which do not connect one after the other.
    caches = [(track(server, client, f"user{number}", *rules, options=options), keys)
              for _ in range(2) for number, (rules, keys) in enumerate(expected.items())]
    write(client)
    for cache, keys in caches:
        assert invalidated(cache) == keys


def test_an_expired_key_is_filtered_too(server, client):
    cache = track(server, client, "shop", "~shop:*", options=("NOLOOP",))
    client.must("SET", "session:{1}", "value", "PX", 1)
    cache.must("SET", "shop:{1}", "value", "PX", 50)
    assert list(cache.read()[0].value()) == [b"invalidate", [b"shop:{1}"]]
    assert invalidated(cache) == []


def test_a_key_counts_in_the_database_in_which_it_has_changed(server, client):
    cache = track(server, client, "first", "~*", "db=1")
    client.transaction([("SET", "zero", 1), ("SELECT", 1), ("SET", "one", 1), ("SET", "both", 1), ("SELECT", 0), ("SET", "both", 1)])
    assert invalidated(cache) == [b"both", b"one"]


def test_a_change_of_the_permissions_applies_at_once(server, client):
    cache = track(server, client, "shop", "~*")
    for rule, keys in [("~shop:*", [b"shop:1"]), ("~log:*", [b"log:1"]), ("~*", KEYS)] * 10:
        client.must("ACL", "SETUSER", "shop", "resetkeys", rule)
        write(client)
        assert invalidated(cache) == keys


def test_a_client_that_becomes_another_user_gets_the_keys_of_that_user(server, client):
    client.must("ACL", "SETUSER", "log", "on", "nopass", "+@all", "~log:*")
    cache = track(server, client, "shop", "~shop:*")
    for commands, keys in [
        ([("AUTH", "log", "any")], [b"log:1"]),
        ([("HELLO", 3, "AUTH", "default", "any")], KEYS),
        ([("MULTI",), ("AUTH", "shop", "any"), ("EXEC",)], [b"shop:1"]),
    ]:
        cache.pipeline(commands)
        write(client)
        assert invalidated(cache) == keys


@pytest.mark.parametrize("target_rule", ["~*", "resetkeys"])
def test_with_a_redirection_the_user_of_the_tracking_client_counts(server, client, target_rule):
    target = log_in(server, client, "listener", target_rule, resp=2)
    target_id = target.must("CLIENT", "ID")
    target.must("SUBSCRIBE", "__redis__:invalidate")
    with track(server, client, "shop", "~shop:*", options=("REDIRECT", target_id)):
        write(client)
        assert invalidated(target) == [b"shop:1"]
        client.must("ACL", "DELUSER", "shop")
        write(client)
        assert invalidated(target) == []
