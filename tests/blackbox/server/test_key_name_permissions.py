"""Commands that list key names show only the keys that the user may read or write."""

import pytest
from cluster_kit import ask, is_ok, key_slot
from support import ErrorReply, wait_until

pytestmark = pytest.mark.shards(1, 4)

GROUPS = {prefix: {f"{prefix}:{number}".encode() for number in range(5)} for prefix in ("app", "log", "login")}
EVERYTHING = set().union(*GROUPS.values())
SCRIPT = "return redis.call(unpack(ARGV))"
# The ways in which a request can be sent.
WAYS = {
    "alone": lambda client, *request: client.must(*request),
    "pipeline": lambda client, *request: client.pipeline([("EXISTS", "app:0"), ("EXISTS", "app:1"), request, ("PING",)])[2],
    "transaction": lambda client, *request: client.transaction([request])[0],
    "script": lambda client, *request: client.must("EVAL", SCRIPT, 0, *request),
}
# So many keys that RANDOMKEY needs several rounds of samples.
MANY = 250_000


def log_in(server, admin, *rules):
    admin.must("ACL", "SETUSER", "app", "reset", "on", "nopass", "+@all", *rules)
    connection = server.client()
    connection.must("AUTH", "app", "any")
    return connection


def store(client, keys):
    client.pipeline([("SET", key, 1) for key in keys])


def scan(send, client, *options, command="SCAN"):
    cursor, keys = 0, set()
    while cursor != b"0":
        cursor, found = send(client, command, cursor, *options)
        keys.update(found)
    return keys


@pytest.mark.parametrize("way", WAYS)
def test_each_user_is_shown_the_keys_that_it_may_read_or_write(server, client, way):
    send = WAYS[way]
    store(client, EVERYTHING)
    client.must("ACL", "SETROLE", "logger", "~log:*")
    both = GROUPS["app"] | GROUPS["log"]
    expected = {
        ("~app:*",): GROUPS["app"],
        ("%R~app:*", "%W~log:*"): both,
        ("~app:*", "(+get ~log:*)"): both,
        ("~app:*", "role=logger"): both,
        ("~app:*", "(+@all ~* db=1)"): GROUPS["app"],
        ("~*", "db=0"): EVERYTHING,
        ("%W~*",): EVERYTHING,
        ("~*", "-flushall"): EVERYTHING,
        (): set(),
    }
    for rules, keys in expected.items():
        app = log_in(server, client, *rules)
        assert set(send(app, "KEYS", "*")) == keys, rules
        # The largest COUNT makes SCAN a query.
        for count in (1, 10, 1_000_000):
            assert scan(send, app, "COUNT", count) == keys, rules
        assert scan(send, app, "MATCH", "l*", "TYPE", "string") == keys - GROUPS["app"], rules
        assert {send(app, "RANDOMKEY") for _ in range(20)} <= (keys or {None}), rules


def test_the_database_and_user_of_each_request_decide(server, client):
    store(client, EVERYTHING)
    client.must("SELECT", 1)
    store(client, EVERYTHING)
    log_in(server, client, "~app:0", "(+@all ~log:0 db=1)")
    listing = ("SCAN", 0, "COUNT", 100)
    requests = [listing, ("AUTH", "app", "any"), listing, ("SELECT", 1), listing]
    for replies in (server.client().pipeline(requests), server.client().transaction(requests)):
        assert [set(keys) for _, keys in replies[::2]] == [EVERYTHING, {b"app:0"}, {b"app:0", b"log:0"}]


def test_randomkey_can_return_each_permitted_key_and_no_expired_one(servers):
    server = servers.slotwise("--enable-debug-command", "yes").start()
    client = server.client()
    client.must("DEBUG", "SET-ACTIVE-EXPIRE", 0)
    store(client, [*EVERYTHING, *(f"other:{number}" for number in range(2000))])
    client.must("SET", "app:expired", 1, "PX", 1)
    expired_ms = int(client.must("TIME")[0]) * 1000 + 1001
    wait_until(lambda: int(client.must("TIME")[0]) * 1000 >= expired_ms, 10, "the key to expire")
    app = log_in(server, client, "~app:*")
    assert set(app.pipeline([("RANDOMKEY",)] * 1000)) == GROUPS["app"]


def test_randomkey_finds_the_only_permitted_key_among_many(servers):
    server = servers.slotwise("--enable-debug-command", "yes").start()
    client = server.client()
    client.must("DEBUG", "POPULATE", MANY // 2, "other")
    client.must("DEBUG", "POPULATE", MANY // 2, "{one slot}")
    app = log_in(server, client, "~*app")
    assert [send(app, "RANDOMKEY") for send in WAYS.values()] == [None] * len(WAYS)
    for key in (b"app", b"{one slot}app"):
        client.must("SET", key, 1)
        assert app.pipeline([("RANDOMKEY",)] * 3) == [key] * 3
        assert [send(app, "RANDOMKEY") for send in WAYS.values()] == [key] * len(WAYS)
        assert app.must("KEYS", "*") == [key]
        client.must("DEL", key)


@pytest.mark.parametrize("way", WAYS)
def test_a_cluster_node_lists_only_permitted_keys(clusters, way):
    send, node = WAYS[way], clusters.node()
    ask(node, "CLUSTER", "ADDSLOTSRANGE", 0, 16383)
    wait_until(lambda: is_ok(node), 20, "the cluster")
    client = node.client()
    permitted = {b"{tag}app:1", b"{tag}app:2"}
    store(client, [*permitted, *(f"{{tag}}login:{number}" for number in range(200)), "login"])
    app = log_in(node, client, "~{tag}app:*")
    assert scan(send, app) == set(send(app, "KEYS", "*")) == permitted
    assert send(app, "RANDOMKEY") in permitted
    assert scan(send, app, "SLOT", key_slot("tag"), command="CLUSTERSCAN") == permitted
    assert set(send(app, "CLUSTER", "GETKEYSINSLOT", key_slot("tag"), 2)) == permitted
    assert send(app, "CLUSTER", "GETKEYSINSLOT", key_slot("login"), 10) == []
    for invalid in ((16384, 1), ("x", 1), (0, -1)):
        refusal = app.call("CLUSTER", "GETKEYSINSLOT", *invalid)
        assert isinstance(refusal, ErrorReply) and refusal == client.call("CLUSTER", "GETKEYSINSLOT", *invalid)
