"""No client stays on the wrong member of a group: each one loses its connection, and is told where to look next."""

import time

import pytest
from cluster_kit import ask, configure, kill
from group_kit import NAME, ask_again, ask_sentinel, formed, is_closed, start_group, state, wait_for_reason, wipe
from support import wait_until

pytestmark = pytest.mark.shards(1, 4)

#: MISDIRECTED_FOR_MS in the server.
MISDIRECTED_SECONDS = 10
SCRIPT = "return redis.call('SET', KEYS[1], 1)"


def address(server):
    return [b"127.0.0.1", str(server.port).encode()]


@pytest.mark.parametrize("how", ["handover", "crash"])
def test_only_the_promoted_replica_closes_its_clients(servers, how):
    old, *replicas = start_group(servers)
    ask(old, "SET", "key", 1)
    readers = {replica: replica.client() for replica in replicas}
    subscribers = {replica: replica.client() for replica in replicas}
    for replica in replicas:
        assert readers[replica].call("GET", "key") == b"1"
        subscribers[replica].must("SUBSCRIBE", "news")
    if how == "crash":
        kill(old)
    else:
        assert ask_sentinel(old, "FAILOVER", NAME) == b"OK"
        wait_until(lambda: state(old)["primary"] != f"127.0.0.1:{old.port}", 20, "the handover")
    new, *others = formed(replicas if how == "crash" else [*replicas, old])
    assert is_closed(readers[new]) and is_closed(subscribers[new])
    assert readers[others[0]].call("GET", "key") == b"1"
    ask(new, "PUBLISH", "news", "hello")
    assert subscribers[others[0]].read()[0].value() == [b"message", b"news", b"hello"]


def test_a_replica_answers_and_then_closes_each_client_that_writes(servers):
    primary, replica, _ = start_group(servers)
    ask(primary, "MSET", *(word for key in "abcd" for word in (key, key)))
    scripts = [("EVAL", f"{shebang}{SCRIPT}", 1, key) for key in "abcd" for shebang in ("", "#!lua\n")]
    with replica.client() as reader:
        for write in [("SET", "a", 1), ("BLPOP", "queue", 0), *scripts]:
            with replica.client() as client:
                before, refusal, after = client.pipeline([("MGET", *"abcd"), write, ("GET", "b")])
                assert (before, after) == ([b"a", b"b", b"c", b"d"], b"b") and refusal.startswith(b"READONLY")
                assert is_closed(client), write
        with replica.client() as client:
            assert client.pipeline([("MULTI",), ("INCR", "a"), ("EXEC",)])[2].startswith(b"EXECABORT")
            assert is_closed(client)
        assert reader.call("EVAL", "return redis.call('GET', KEYS[1])", 1, "c") == reader.call("GET", "c") == b"c"


@pytest.mark.shards(1)
def test_a_replica_closes_only_the_publishers_that_came_just_after_it_became_one(servers):
    _, replica, _ = start_group(servers)
    kill(replica)
    started = time.monotonic()
    with replica.start().client() as early:
        is_early = time.monotonic() - started < MISDIRECTED_SECONDS
        wait_until(lambda: early.call("ROLE")[3] == b"connected", 20, "the link")
        time.sleep(MISDIRECTED_SECONDS)
        assert early.call("PUBLISH", "news", "lost") == 0
        assert not is_early or is_closed(early)
    with replica.client() as late:
        assert [late.call("PUBLISH", "news", "local") for _ in range(3)] == [0, 0, 0]


def test_a_primary_that_is_cut_off_refuses_its_clients_and_does_not_name_itself(servers):
    primary, *replicas = start_group(servers)
    configure([primary], "cluster-node-timeout", 600_000)
    configure([primary], "cluster-lossless-timeout", 400)
    with replicas[0].suspended(), replicas[1].suspended(), primary.client() as client:
        client.send("SET", "key", 1)
        assert is_closed(client)
        wait_until(lambda: (ask_again(primary, "GET", "key") or b"").startswith(b"MASTERDOWN"), 20, "the refusal")
        reason = wait_for_reason(primary, "cannot reach most members")
        assert "TAKEOVER" not in reason
        assert ask_sentinel(primary, "GET-MASTER-ADDR-BY-NAME", NAME).startswith(b"IDONTKNOW")
    formed([primary, *replicas])


@pytest.mark.shards(1)
def test_a_member_never_denies_its_group(servers):
    primary, restarted, emptied = group = start_group(servers)
    for one in group:
        one.suspend()
    kill(restarted)
    wipe(emptied)
    assert ask_sentinel(restarted.start(), "GET-MASTER-ADDR-BY-NAME", NAME) == address(primary)
    assert ask_sentinel(emptied.start(), "GET-MASTER-ADDR-BY-NAME", NAME).startswith(b"IDONTKNOW")
    primary.resume()
