"""Permissions end when they are revoked: within a transaction, for subscriptions and for MONITOR."""

import pytest
from process_kit import is_closed
from support import ErrorReply, encode

pytestmark = pytest.mark.shards(1, 4)

SECRETS = [f"secret:{number}" for number in range(8)]
LIBRARY = "#!lua name=library\nredis.register_function('leak', function() return redis.call('GET', 'secret:0') end)"
# For each kind of subscription: the request, and a request that publishes to it.
SUBSCRIPTIONS = {
    "channel": (("SUBSCRIBE", "private:1"), ("PUBLISH", "private:1", "text")),
    "pattern": (("PSUBSCRIBE", "private:*"), ("PUBLISH", "private:1", "text")),
    "shard": (("SSUBSCRIBE", "private:1"), ("SPUBLISH", "private:1", "text")),
}
REVOCATIONS = {
    "deleted": ("ACL", "DELUSER", "member"),
    "role removed": ("ACL", "SETUSER", "member", "resetroles"),
    "channels removed": ("ACL", "SETROLE", "listener", "resetchannels"),
    "commands removed": ("ACL", "SETROLE", "listener", "-@pubsub"),
    "file loaded": ("ACL", "LOAD"),
}


@pytest.fixture
def server(servers, scratch):
    """A server whose ACL file defines only `guest`, so that ACL LOAD deletes all other users."""
    (scratch / "users.acl").write_text("user guest on nopass +@all\n")
    return servers.slotwise("--aclfile", str(scratch / "users.acl")).start()


def log_in(server, name, resp=3):
    connection = server.client(resp=resp)
    connection.must("AUTH", name, "any")
    return connection


def add_member(admin):
    admin.must("ACL", "SETROLE", "listener", "&private:*", "+@all")
    admin.must("ACL", "SETUSER", "member", "on", "nopass", "role=listener")


@pytest.mark.parametrize("deletion", [("ACL", "DELUSER", "limited"), ("ACL", "LOAD")], ids=["deluser", "load"])
@pytest.mark.parametrize("default_password", ["", "strong"])
def test_a_transaction_that_deletes_its_user_runs_nothing_more(server, client, deletion, default_password):
    client.must("MSET", *(word for key in SECRETS for word in (key, "hidden")))
    client.must("FUNCTION", "LOAD", LIBRARY)
    client.must("ACL", "SETUSER", "limited", "on", "nopass", "~own:*", "+@all")
    limited = log_in(server, "limited")
    client.must("CONFIG", "SET", "requirepass", default_password)
    rest = [
        ("EVAL", "return redis.call('COPY', 'secret:0', 'own:copy')", 0), ("FCALL", "leak", 0), ("KEYS", "*"), ("SCAN", 0), ("RANDOMKEY",),
        ("MSET", *(word for number in range(8) for word in (f"own:{number}", 1))), ("ACL", "SETUSER", "limited", "on", "nopass", "~*", "+@all"),
    ]
    requests = [("MULTI",), ("SET", "own:before", 1), deletion, *rest, ("EXEC",)]
    limited.send_raw(b"".join(encode(*request) for request in [*requests, ("SET", "own:pipelined", 1)]))
    replies = [limited.read()[0].value() for _ in requests][-1]
    assert replies[0] == b"OK" and not isinstance(replies[1], ErrorReply)
    assert [reply[:6] for reply in replies[2:]] == [b"NOPERM"] * len(rest)
    assert is_closed(limited)
    assert client.must("KEYS", "own:*") == [b"own:before"]
    assert client.must("ACL", "GETUSER", "limited") is None


@pytest.mark.parametrize("change", [("ACL", "SETUSER", "app", "resetroles"), ("ACL", "SETROLE", "wide", "resetkeys")], ids=["user", "role"])
def test_a_transaction_that_narrows_its_user_continues_with_what_is_left(server, client, change):
    client.must("MSET", "secret", "hidden", "own:1", "shown")
    client.must("ACL", "SETROLE", "wide", "~*", "&*", "+@all")
    client.must("ACL", "SETUSER", "app", "on", "nopass", "~own:*", "+@all", "role=wide")
    rest = [("GET", "secret"), ("EVAL", "return redis.call('GET', 'secret')", 0), ("KEYS", "*"), ("SCAN", 0), ("RANDOMKEY",)]
    _, direct, scripted, *listed = log_in(server, "app").transaction([change, *rest])
    assert isinstance(direct, ErrorReply) and isinstance(scripted, ErrorReply)
    assert listed == [[b"own:1"], [b"0", [b"own:1"]], b"own:1"]


@pytest.mark.parametrize("revocation", REVOCATIONS)
@pytest.mark.parametrize("login", [None, ("AUTH", "guest", "any"), ("HELLO", 3, "AUTH", "default", "any")], ids=["same", "auth", "hello"])
def test_a_subscription_ends_with_the_right_of_the_user_that_made_it(server, client, revocation, login):
    for subscribe, publish in SUBSCRIPTIONS.values():
        add_member(client)
        subscriber = log_in(server, "member")
        subscriber.must(*subscribe)
        if login:
            subscriber.must(*login)
        client.must("ACL", "SETUSER", "member", "&other")
        assert client.must(*publish) == 1 and subscriber.read()[0].value()[-1] == b"text"
        client.must(*REVOCATIONS[revocation])
        assert is_closed(subscriber)


def test_a_user_that_has_the_name_of_a_deleted_one_does_not_inherit_its_subscriptions(server, client):
    add_member(client)
    subscriber = log_in(server, "member")
    subscriber.pipeline([("SUBSCRIBE", "private:1"), ("AUTH", "guest", "any")])
    client.transaction([("ACL", "DELUSER", "member"), ("ACL", "SETUSER", "member", "on", "nopass", "role=listener")])
    assert is_closed(subscriber)


@pytest.mark.parametrize("release", [("UNSUBSCRIBE", "private:1"), ("SUBSCRIBE", "private:1"), ("RESET",)], ids=lambda request: request[0])
def test_a_connection_that_no_longer_relies_on_an_earlier_user_outlives_it(server, client, release):
    add_member(client)
    subscriber = log_in(server, "member")
    subscriber.pipeline([("SUBSCRIBE", "private:1"), ("AUTH", "default", "any"), ("SUBSCRIBE", "public"), release])
    client.must("ACL", "DELUSER", "member")
    assert not is_closed(subscriber)


def test_a_subscriber_that_deletes_its_own_user_gets_no_later_message(server, client):
    add_member(client)
    subscriber = log_in(server, "member")
    subscriber.must("SUBSCRIBE", "private:1")
    replies = subscriber.transaction([("ACL", "DELUSER", "member"), ("AUTH", "default", "any"), ("PUBLISH", "private:1", "text")])
    assert replies[:2] == [1, b"OK"]
    assert is_closed(subscriber)


@pytest.mark.parametrize("revocation", [("ACL", "DELUSER", "member"), ("ACL", "SETROLE", "listener", "-monitor")], ids=["deleted", "narrowed"])
@pytest.mark.parametrize("changes_user", [False, True])
def test_monitor_ends_with_the_right_of_the_user_that_sent_it(server, client, revocation, changes_user):
    add_member(client)
    monitor = log_in(server, "member")
    monitor.must("MONITOR")
    if changes_user:
        monitor.send("AUTH", "guest", "any")
        while monitor.read()[0].value() != b"OK":
            pass
    client.must("ACL", "SETUSER", "member", "&other")
    assert b"flags=O" in client.must("CLIENT", "LIST")
    client.must(*revocation)
    client.must("SET", "key", "confidential")
    with pytest.raises(ConnectionError):
        while True:
            assert b"confidential" not in monitor.read()[1]


def test_wait_and_waitaof_are_blocking_commands(server, client):
    client.must("ACL", "SETUSER", "app", "on", "nopass", "+@all", "-@blocking")
    replies = log_in(server, "app").pipeline([("WAIT", 0, 1), ("WAITAOF", 0, 0, 1)])
    assert all(isinstance(reply, ErrorReply) and reply.startswith(b"NOPERM") for reply in replies)
