"""CLIENT MAINT_NOTIFICATIONS: clients are told of new slot owners by SMIGRATED pushes."""

import contextlib
import subprocess
from concurrent.futures import ThreadPoolExecutor

import programs
import pytest
from cluster_kit import address, agree, ask, configure, fail_over, field, key_in, kill, reshard
from lossless_kit import lossless_cluster
from migration_kit import REDIS, form, migrate
from support import ROOT, encode, wait_until

pytestmark = pytest.mark.shards(4, soak=(1, "2-epoll"))

SUBSCRIBE = ("CLIENT", "MAINT_NOTIFICATIONS", "ON", "moving-endpoint-type", "internal-ip")
PATIENT_HANDOVER = ("--cluster-manual-failover-timeout", "60000")


@contextlib.contextmanager
def subscriber(node, resp=3):
    with node.client(resp=resp) as client:
        client.must(*SUBSCRIBE)
        yield client


def notice(client):
    """The ID and the moves of the next message, which must be a notice."""
    message = client.read()[0]
    assert message.kind == b">", message
    name, number, moves = message.value()
    assert name == b"SMIGRATED" and 0 <= number < 2**53
    return number, [tuple(word.decode() for word in move) for move in moves]


def slots_of(text):
    return [slot for part in text.split(",") for slot in range(int(part.split("-")[0]), int(part.split("-")[-1]) + 1)]


def has_no_notice(client):
    return client.call("PING") == b"PONG"


def test_the_command_checks_its_arguments_and_works_without_a_cluster(server):
    with server.client(resp=3) as client:
        for words in (("on",), ("OFF",), *(("ON", "MOVING-ENDPOINT-TYPE", kind) for kind in ("external-ip", "internal-fqdn", "external-fqdn", "none"))):
            assert client.call(*SUBSCRIBE[:2], *words) == b"OK"
        for words in (("maybe",), ("ON", "moving-endpoint-type"), ("ON", "moving-endpoint-type", "x"), ("ON", "x", "none"), (*SUBSCRIBE[2:], "x")):
            assert client.call(*SUBSCRIBE[:2], *words) == b"ERR syntax error"
        client.must("ACL", "SETUSER", "app", "on", "nopass", "+@connection")
        assert client.call("ACL", "DRYRUN", "app", *SUBSCRIBE) == b"OK"


@pytest.mark.shards(1, 4, "2-tls")
def test_all_survivors_announce_a_lossless_failover_under_one_id(clusters):
    old, other, new, _ = nodes = lossless_cluster(clusters, 2, 1)
    with contextlib.ExitStack() as stack:
        clients = [stack.enter_context(subscriber(node)) for node in nodes[1:] for _ in range(4)]
        kill(old)
        (number, moves), *rest = map(notice, clients)
    assert moves == [(address(old), address(new), "0-8191")]
    assert rest == [(number, moves)] * len(rest)
    assert ask(other, "GET", key_in(0)) == f"MOVED 0 {address(new)}".encode()


def test_each_handover_has_its_own_id_and_reaches_only_subscribers(clusters):
    first, other, second = nodes = form(clusters, "ss", PATIENT_HANDOVER, replicas=[("s", 0)])
    with contextlib.ExitStack() as stack:
        clients = [stack.enter_context(subscriber(node)) for node in nodes]
        off, reset, resp2 = (stack.enter_context(subscriber(other, resp)) for resp in (3, 3, 2))
        plain = stack.enter_context(other.client(resp=3))
        off.must("CLIENT", "MAINT_NOTIFICATIONS", "OFF")
        reset.pipeline([("RESET",), ("HELLO", 3)])
        numbers = set()
        for old, new in ((first, second), (second, first), (first, second)):
            wait_until(lambda: agree(nodes), 15, "everybody to agree")
            fail_over(nodes, new, "TAKEOVER")
            (number, moves), *rest = map(notice, clients)
            assert moves == [(address(old), address(new), "0-8191")] and rest == [(number, moves)] * 2
            numbers.add(number)
        assert len(numbers) == 3
        assert all(map(has_no_notice, [*clients, off, reset, resp2, plain]))


def test_a_notice_names_nodes_as_redirections_do(clusters):
    old, other, new = nodes = form(clusters, "ss", PATIENT_HANDOVER, replicas=[("s", 0)])
    for node, name in ((old, "old"), (new, "new")):
        configure([node], "cluster-announce-hostname", f"{name}.example")
    configure([new], "cluster-announce-client-port", 4001)
    configure([new], "cluster-announce-client-tls-port", 4001)
    configure([other], "cluster-preferred-endpoint-type", "hostname")
    configure([old], "cluster-preferred-endpoint-type", "unknown-endpoint")
    wait_until(lambda: all(word in ask(other, "CLUSTER", "NODES") for word in (b"old.example", b"new.example", b":4001@")), 15, "the names")
    with subscriber(other) as client, subscriber(old) as without_addresses:
        fail_over(nodes, new)
        assert notice(client)[1] == [(f"old.example:{old.port}", "new.example:4001", "0-8191")]
        assert ask(other, "GET", key_in(0)) == b"MOVED 0 new.example:4001"
        assert has_no_notice(without_addresses)


def test_the_source_announces_a_migration_except_to_blocked_clients(clusters):
    source, target = form(clusters, "ss")
    with subscriber(source) as client, subscriber(source) as blocked, subscriber(target) as elsewhere:
        blocked.send("BLPOP", key_in(500), 0)
        wait_until(lambda: field(source, "blocked_clients"), 10, "the client to block")
        migrate(REDIS, source, target, (0, 9, 20, 20))
        assert notice(client)[1] == [(address(source), address(target), "0-9,20")]
        ask(source, "RPUSH", key_in(500), "job")
        assert blocked.read()[0].value() == [key_in(500).encode(), b"job"]
        assert has_no_notice(elsewhere)


def test_notices_of_a_resharding_name_each_slot_once_and_come_between_replies(clusters):
    source, target = nodes = form(clusters, "ss")
    keys, moved, count = [key_in(slot) for slot in range(1000, 1004)], [], 0
    requests = [("MULTI",), ("INCR", keys[0]), ("EXEC",), *(("INCR", key) for key in keys[1:])]
    with subscriber(source) as client, ThreadPoolExecutor(1) as pool:
        resharding = pool.submit(reshard, nodes, source, target, 30)

        def has_all_notices():
            nonlocal count
            count += 1
            client.send_raw(b"".join(encode(*request) for request in requests))
            replies = []
            while len(replies) < len(requests):
                message = client.read()[0]
                if message.kind == b">":
                    moved.extend(slots_of(message.value()[2][0][2].decode()))
                else:
                    replies.append(message.value())
            assert replies == [b"OK", b"QUEUED", [count], count, count, count]
            return len(moved) >= 30

        wait_until(has_all_notices, 60, "the notices")
        resharding.result()
    assert moved == list(range(30))


REDIS_PY = """
import sys, redis
client = redis.RedisCluster(host="127.0.0.1", port=int(sys.argv[1]), protocol=3)
for key in sys.stdin:
    client.incr(key.strip())
    print(client.get_node_from_key(sys.argv[2]).port, flush=True)
"""


def test_redis_py_learns_of_a_failover_without_contacting_the_old_primary(clusters):
    old, other, new = nodes = form(clusters, "ss", PATIENT_HANDOVER, replicas=[("s", 0)])
    command = [programs.require(ROOT / "target/venv-search/bin/python"), "-c", REDIS_PY, str(other.port), key_in(0)]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, bufsize=1) as library:
        def known_owner():
            library.stdin.write(key_in(16000) + "\n")
            return int(library.stdout.readline())

        assert known_owner() == old.port
        # It reloads the slots once, from any node. So all must agree before it reads the notice.
        with subscriber(other) as client:
            fail_over(nodes, new)
            notice(client)
        wait_until(lambda: agree(nodes), 15, "everybody to agree")
        wait_until(lambda: known_owner() == new.port, 15, "the library to know the new owner")
