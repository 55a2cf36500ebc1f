"""A standalone group as applications see it: an ordinary primary, found through Sentinel's commands or an HTTP probe."""

import urllib.error
import urllib.request

import ports
import pytest
from cluster_kit import ask, configure, kill, shut_down
from group_kit import NAME, ask_again, ask_sentinel, formed, is_closed, members, sentinel, start_group, state, wait_for_reason
from lossless_kit import AOF
from support import wait_until

pytestmark = pytest.mark.shards(1, 4)


def fields(reply):
    return {name.decode(): value.decode() for name, value in zip(reply[::2], reply[1::2], strict=True)}


def place(server):
    return [b"127.0.0.1", str(server.port).encode()]


def test_the_primary_is_a_standalone_server_and_its_writes_survive_a_kill(servers):
    primary, *replicas = start_group(servers)
    with primary.client() as client:
        assert b"redis_mode:standalone" in client.call("INFO", "server")
        assert b"cluster_enabled:0" in client.call("INFO", "cluster")
        assert client.call("CLUSTER", "INFO").startswith(b"ERR This instance has cluster support disabled")
        client.must("SELECT", 3)
        client.must("MSET", "a", 1, "b", 2, "c", 3)
        assert client.transaction([("INCR", "a"), ("RENAME", "b", "d")]) == [2, b"OK"]
        assert client.call("EVAL", "redis.call('RPUSH', 'queue', 'job') return redis.call('INCR', KEYS[1])", 1, "c") == 4
        client.must("SELECT", 0)
        client.must("FT.CREATE", "index", "SCHEMA", "title", "TEXT")
        client.must("HSET", "doc", "title", "lossless")
    assert ask(replicas[0], "SET", "a", 1).startswith(b"READONLY")
    kill(primary)
    with formed(replicas)[0].client() as client:
        assert client.call("FT.SEARCH", "index", "lossless", "NOCONTENT") == [1, b"doc"]
        client.must("SELECT", 3)
        assert client.call("MGET", "a", "b", "c", "d") == [b"2", None, b"4", b"2"]
        assert client.call("RPUSH", "queue", "next") == 2
    assert formed([primary.start(), *replicas])[0] is not primary


def test_every_member_answers_as_a_sentinel(servers):
    primary, *replicas = group = start_group(servers)
    for one in group:
        assert ask_sentinel(one, "GET-MASTER-ADDR-BY-NAME", NAME) == place(primary)
        [shown] = map(fields, ask_sentinel(one, "MASTERS"))
        assert (shown["name"], shown["flags"], shown["num-slaves"], shown["num-other-sentinels"]) == (NAME, "master", "2", "2")
        assert {int(fields(it)["port"]) for it in ask_sentinel(one, "REPLICAS", NAME)} == {it.port for it in replicas}
        others = {it.sentinel_port for it in group if it is not one}
        assert {int(fields(it)["port"]) for it in ask_sentinel(one, "SENTINELS", NAME)} == others
        assert ask_sentinel(one, "CKQUORUM", NAME).startswith(b"OK 3 usable")
    with sentinel(primary) as client:
        assert client.call("ROLE") == [b"sentinel", [NAME.encode()]]
        assert b"redis_mode:sentinel" in client.call("INFO") and b"status=ok" in client.call("INFO", "sentinel")
        assert client.call("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "other") is None
        assert client.call("SENTINEL", "MASTER", "other") == b"ERR No such master with that name"
        assert client.call("SENTINEL", "MASTER").startswith(b"ERR wrong number of arguments")
        assert b"monitors itself" in client.call("SENTINEL", "REMOVE", NAME)
        assert client.call("COMMAND", "COUNT") > 0 and b"cmd=client|list" in client.call("CLIENT", "LIST")
        for words in [("GET", "a"), ("SHUTDOWN",), ("ACL", "SETUSER", "x"), ("PUBLISH", "+switch-master", "x")]:
            assert client.call(*words).startswith(b"ERR unknown")
    with sentinel(primary, resp=3) as client:
        assert client.pipeline([("CLIENT", "TRACKING", "ON", "OPTIN"), ("CLIENT", "NO-EVICT", "ON")]) == [b"OK", b"OK"]


@pytest.mark.parametrize("asked", [0, 1], ids=["primary", "replica"])
def test_sentinel_failover_hands_over_and_closes_the_clients_of_the_old_primary(servers, asked):
    old, *_ = group = start_group(servers)
    with old.client() as idle, old.client() as worker, old.client() as subscriber, sentinel(old) as watcher:
        idle.must("SET", "a", 1)
        worker.send("BLPOP", "queue", 0)
        subscriber.must("SUBSCRIBE", "news")
        watcher.must("SUBSCRIBE", "+switch-master")
        assert ask_sentinel(group[asked], "FAILOVER", NAME) == b"OK"
        event = watcher.read()[0].value()
        new = formed(group)[0]
        assert event == [b"message", b"+switch-master", b" ".join([NAME.encode(), *place(old), *place(new)])]
        assert new is not old and all(map(is_closed, (idle, worker, subscriber)))
    assert ask(new, "INCR", "a") == 2
    assert ask(old, "SET", "a", 1).startswith(b"READONLY")


def test_a_stopping_primary_hands_over_and_roles_cannot_be_set_by_hand(servers):
    old, *replicas = start_group(servers, "--cluster-lossless-timeout", "60000", "--cluster-manual-failover-timeout", "60000")
    for words in [("REPLICAOF", "NO", "ONE"), ("REPLICAOF", "127.0.0.1", old.port), ("FAILOVER",)]:
        assert b"The group chooses its primary" in ask(replicas[0], *words)
    ask(old, "SET", "a", 1)
    shut_down(old)
    assert ask(formed(replicas)[0], "INCR", "a") == 2


def test_a_replica_that_is_cut_off_names_the_last_primary(servers):
    primary, survivor, other = start_group(servers)
    kill(other)
    kill(primary)
    wait_for_reason(survivor, "cannot reach most members")
    assert ask_sentinel(survivor, "GET-MASTER-ADDR-BY-NAME", NAME) == place(primary)
    shown = fields(ask_sentinel(survivor, "MASTER", NAME))
    assert "s_down" in shown["flags"] and "s-down-time" in shown
    assert ask_sentinel(survivor, "CKQUORUM", NAME).startswith(b"NOQUORUM")
    assert state(survivor)["state"] == "down"


def test_the_http_probe_is_true_only_on_the_primary(servers):
    group = members(servers, *AOF)
    for one in group:
        one.http_port = ports.free_port()
        one.command += ["--http-port", str(one.http_port)]

    def status(server):
        try:
            return urllib.request.urlopen(f"http://127.0.0.1:{server.http_port}/primary", timeout=30).status
        except urllib.error.HTTPError as error:
            return error.code

    assert status(group[0].start()) == 503
    primary, *replicas = formed([group[0], *(one.start() for one in group[1:])])
    wait_until(lambda: [status(one) for one in (primary, *replicas)] == [200, 503, 503], 10, "the probe")
    with primary.suspended():
        new, other = formed(replicas)
        wait_until(lambda: (status(new), status(other)) == (200, 503), 10, "the probe of the successor")
    assert status(primary) == 503


@pytest.mark.parametrize("is_requested", [True, False], ids=["on-request", "by-itself"])
def test_a_primary_in_an_endless_script_is_replaced(servers, is_requested):
    old, *replicas = start_group(servers, "--busy-reply-threshold", "10")
    ask(old, "SET", "a", 1)
    configure([old], "cluster-node-timeout", 600_000 if is_requested else 4000)
    configure([old], "cluster-lossless-timeout", 1000)
    configure(replicas, "cluster-manual-failover-timeout", 2000)
    with old.client() as client:
        client.send("EVAL", "redis.call('INCR', 'a') while true do end", 0)
        wait_until(lambda: ask(old, "PING").startswith(b"BUSY"), 20, "the script to be slow")

        def is_replaced():
            if is_requested:
                ask_sentinel(replicas[0], "FAILOVER", NAME)
            return any(ask_again(one, "ROLE")[0] == b"master" for one in replicas)

        wait_until(is_replaced, 30, "a successor")
        kill(old)
    assert ask(formed(replicas)[0], "GET", "a") == b"1"
