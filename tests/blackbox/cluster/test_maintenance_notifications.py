"""CLIENT MAINT_NOTIFICATIONS: with `cluster-maint-notifications yes`, a SMIGRATED push names the successor of a failed primary."""

import contextlib
import subprocess

import programs
import pytest
from cluster_kit import (
    address, agree, ask, configure, detect_failures, fail_over, has_data, is_ok, is_primary, key_in, kill, know_each_other, node_id, reshard, shut_down,
)
from lossless_kit import LOSSLESS, PATIENT, lossless_cluster, wait_until_in_sync
from migration_kit import REDIS, form, migrate
from support import ROOT, encode, wait_until

pytestmark = pytest.mark.shards(4, soak=(1, "2-epoll"))

SUBSCRIBE = ("CLIENT", "MAINT_NOTIFICATIONS", "ON", "moving-endpoint-type", "internal-ip")
NOTICES = ("--cluster-maint-notifications", "yes")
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


def has_no_notice(client):
    """Whether the next message is the reply to a request. A node that has just become a replica may answer with LOADING."""
    client.send("PING")
    return client.read()[0].kind != b">"


def has_link_from(node, peer_id):
    return any(b"from" in link and peer_id in link for link in ask(node, "CLUSTER", "LINKS"))


def wait_until_settled(nodes):
    """Waits until all nodes agree on the owners. Their cores have then been given any notice of the change."""
    wait_until(lambda: agree(nodes) and all(map(is_ok, nodes)), 15, "all nodes to agree")


def crash_and_replace(old, new, others):
    """Kills a primary of a lossless cluster, and waits until its replica has taken over."""
    kill(old)
    wait_until(lambda: is_primary(new), 20, "the failover")
    wait_until_settled([new, *others])


def test_the_command_checks_its_arguments_and_works_without_a_cluster(server):
    with server.client(resp=3) as client:
        for words in (("on",), ("OFF",), *(("ON", "MOVING-ENDPOINT-TYPE", kind) for kind in ("external-ip", "internal-fqdn", "external-fqdn", "none"))):
            assert client.call(*SUBSCRIBE[:2], *words) == b"OK"
        for words in (("maybe",), ("ON", "moving-endpoint-type"), ("ON", "moving-endpoint-type", "x"), ("ON", "x", "none"), (*SUBSCRIBE[2:], "x")):
            assert client.call(*SUBSCRIBE[:2], *words) == b"ERR syntax error"
        client.must("ACL", "SETUSER", "app", "on", "nopass", "+@connection")
        assert client.call("ACL", "DRYRUN", "app", *SUBSCRIBE) == b"OK"


@pytest.mark.shards(1, 4, "2-tls")
def test_all_survivors_announce_a_lossless_failover_under_one_id_and_only_to_subscribers(clusters):
    old, other, new, _ = nodes = lossless_cluster(clusters, 2, 1)
    with contextlib.ExitStack() as stack:
        clients = [stack.enter_context(subscriber(node)) for node in nodes[1:] for _ in range(4)]
        off, reset, resp2 = (stack.enter_context(subscriber(other, resp)) for resp in (3, 3, 2))
        plain = stack.enter_context(other.client(resp=3))
        off.must("CLIENT", "MAINT_NOTIFICATIONS", "OFF")
        reset.pipeline([("RESET",), ("HELLO", 3)])
        configure(nodes, "cluster-maint-notifications", "yes")  # It also applies to the clients that are already connected.
        kill(old)
        (number, moves), *rest = map(notice, clients)
        assert all(map(has_no_notice, [*clients, off, reset, resp2, plain]))
    assert moves == [(address(old), address(new), "0-8191")]
    assert rest == [(number, moves)] * len(rest)
    assert ask(other, "GET", key_in(0)) == f"MOVED 0 {address(new)}".encode()


def test_by_default_a_failover_is_not_announced(clusters):
    old, other, new, other_replica = lossless_cluster(clusters, 2, 1)
    with subscriber(other) as client:
        crash_and_replace(old, new, [other, other_replica])
        assert has_no_notice(client)


def test_a_notice_comes_between_the_replies_of_a_busy_client(clusters):
    old, other, new, _ = lossless_cluster(clusters, 2, 1, (*NOTICES, "--cluster-require-full-coverage", "no"))
    keys = [key_in(slot) for slot in range(16000, 16004)]
    requests = [("MULTI",), ("INCR", keys[0]), ("EXEC",), *(("INCR", key) for key in keys[1:])]
    pushes = []
    count = 0
    with subscriber(other) as client:
        def run_pipeline():
            nonlocal count
            count += 1
            client.send_raw(b"".join(encode(*request) for request in requests))
            replies = []
            while len(replies) < len(requests):
                message = client.read()[0]
                (pushes if message.kind == b">" else replies).append(message.value())
            assert replies == [b"OK", b"QUEUED", [count], count, count, count]

        def has_notice_after_more_pipelines():
            for _ in range(100):
                run_pipeline()
            return pushes

        kill(old)
        wait_until(has_notice_after_more_pipelines, 20, "the notice")
        run_pipeline()
    [(name, _, moves)] = pushes
    assert (name, moves) == (b"SMIGRATED", [[address(old).encode(), address(new).encode(), b"0-8191"]])


def test_the_keepers_announce_the_successor_of_a_frozen_primary_but_that_primary_does_not(clusters):
    """The links of a frozen node stay open, and it is replaced long before the node timeout flags it."""
    old, other, new = nodes = form(clusters, "ss", (*NOTICES, *LOSSLESS, *PATIENT), replicas=[("s", 0)])
    wait_until_in_sync(nodes)
    with subscriber(other) as client, subscriber(old) as client_of_old:
        with old.suspended():
            assert notice(client)[1] == [(address(old), address(new), "0-8191")]
        wait_until_in_sync(nodes)
        assert has_no_notice(client_of_old)

        # The former primary answers again, so its later handover is not taken for another failure.
        fail_over(nodes, old)
        wait_until_in_sync(nodes)
        fail_over(nodes, new)
        wait_until_settled(nodes)
        assert has_no_notice(client)


def test_an_election_after_the_node_timeout_is_announced(clusters):
    old, other, _, new = nodes = form(clusters, "sss", NOTICES, replicas=[("s", 0)])
    with subscriber(other) as client, old.suspended():
        detect_failures(nodes[1:], new)
        assert notice(client)[1] == [(address(old), address(new), "0-5460")]


def test_a_notice_names_nodes_as_redirections_do(clusters):
    old, other, new = form(clusters, "ss", NOTICES, replicas=[("s", 0)])
    for node, name in ((old, "old"), (new, "new")):
        configure([node], "cluster-announce-hostname", f"{name}.example")
    configure([new], "cluster-announce-client-port", 4001)
    configure([new], "cluster-announce-client-tls-port", 4001)
    configure([other], "cluster-preferred-endpoint-type", "hostname")
    configure([new], "cluster-preferred-endpoint-type", "unknown-endpoint")
    wait_until(lambda: all(word in ask(other, "CLUSTER", "NODES") for word in (b"old.example", b"new.example", b":4001@")), 15, "the names")
    wait_until(lambda: has_data(new), 20, "a replica with its data")
    old_id = node_id(old).encode()
    with subscriber(other) as client, subscriber(new) as without_addresses:
        kill(old)
        wait_until(lambda: not any(has_link_from(node, old_id) for node in (other, new)), 15, "the links to close")
        assert ask(new, "CLUSTER", "FAILOVER", "TAKEOVER") == b"OK"
        assert notice(client)[1] == [(f"old.example:{old.port}", "new.example:4001", "0-8191")]
        assert ask(other, "GET", key_in(0)) == b"MOVED 0 new.example:4001"
        assert has_no_notice(without_addresses)


@pytest.mark.parametrize("mode", [(), (*LOSSLESS, *PATIENT)], ids=["default", "lossless"])
def test_a_handover_is_not_announced(clusters, mode):
    first, _, second = nodes = form(clusters, "ss", (*NOTICES, *PATIENT_HANDOVER, *mode), replicas=[("s", 0)])
    with contextlib.ExitStack() as stack:
        clients = [stack.enter_context(subscriber(node)) for node in nodes]
        for successor, options in ((second, ()), (first, ("FORCE",)), (second, ("TAKEOVER",))):
            if mode:
                wait_until_in_sync(nodes)
            fail_over(nodes, successor, *options)
            wait_until_settled(nodes)
            assert all(map(has_no_notice, clients)), options


def test_a_handover_at_shutdown_is_not_announced(clusters):
    old, other, new, other_replica = lossless_cluster(clusters, 2, 1, NOTICES)
    with subscriber(other) as client, subscriber(old):
        shut_down(old)
        wait_until_settled([other, new, other_replica])
        assert is_primary(new) and has_no_notice(client)


def test_a_migration_is_not_announced_even_if_it_moves_all_slots_to_a_new_primary(clusters):
    source, target = nodes = form(clusters, "ss", NOTICES)
    with subscriber(source) as at_source, subscriber(target) as at_target:
        migrate(REDIS, source, target, (0, 9, 20, 20))
        reshard(nodes, source, target, 5)
        wait_until_settled(nodes)

        empty = clusters.node(extra=NOTICES)
        nodes.append(empty)
        ask(empty, "CLUSTER", "MEET", "127.0.0.1", source.port)
        wait_until(lambda: know_each_other(nodes), 20, "the nodes to meet")
        wait_until_settled(nodes)
        migrate(REDIS, source, empty, (15, 19, 21, 8191))
        wait_until_settled(nodes)
        assert ask(target, "GET", key_in(8191)) == f"MOVED 8191 {address(empty)}".encode()
        assert has_no_notice(at_source) and has_no_notice(at_target)


#: Subscribes to a channel with the default settings of redis-py 8. It then prints the result of each function that its input names.
REDIS_PY = """
import socket, sys, redis
port, channel, key = sys.argv[1:]
client = redis.RedisCluster(host="127.0.0.1", port=int(port))
subscription = client.pubsub()
subscription.subscribe(channel)
assert subscription.get_message(timeout=60)["type"] == "subscribe"

def write_and_name_owner():
    client.incr(key)
    return client.get_node_from_key(channel).port

def has_unread_last_message():
    return int(b"last" in subscription.connection._sock.recv(65536, socket.MSG_PEEK))

def count_messages():
    count = 0
    while (message := subscription.get_message(timeout=60)) and message["type"] == "message" and message["data"] != b"last":
        count += 1
    return count

for name in sys.stdin:
    print(globals()[name.strip()](), flush=True)
"""


class RedisPy:
    """A client that subscribes at the owner of slot 0, and writes to the owner of slot 16000."""

    def __init__(self, stack, node):
        self.channel = key_in(0)
        python = programs.require(ROOT / "target/venv-search/bin/python")
        command = [python, "-c", REDIS_PY, str(node.port), self.channel, key_in(16000)]
        self.process = stack.enter_context(subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, bufsize=1))
        stack.callback(self.process.kill)

    def call(self, function):
        self.process.stdin.write(function + "\n")
        return int(self.process.stdout.readline())

    def known_owner(self):
        """The port of the node that it takes for the owner of slot 0, after a request that lets it read any notice."""
        return self.call("write_and_name_owner")

    def publish_unread_messages(self, node, count):
        for message in [*range(count), "last"]:
            assert ask(node, "PUBLISH", self.channel, message) == 1
        wait_until(lambda: self.call("has_unread_last_message"), 10, "the messages to arrive")


def test_a_subscriber_of_redis_py_keeps_its_messages_through_a_migration_and_a_handover(clusters):
    old, other, new = nodes = form(clusters, "ss", (*NOTICES, *PATIENT_HANDOVER), replicas=[("s", 0)])
    with contextlib.ExitStack() as stack:
        library = RedisPy(stack, other)
        assert library.known_owner() == old.port
        migrate(REDIS, old, other, (1, 1))
        wait_until_settled(nodes)
        fail_over(nodes, new)
        wait_until_settled(nodes)
        library.publish_unread_messages(old, 20)
        library.known_owner()
        assert library.call("count_messages") == 20


def test_by_default_a_subscriber_of_redis_py_keeps_the_messages_of_a_crashed_primary(clusters):
    old, other, new, other_replica = lossless_cluster(clusters, 2, 1)
    with contextlib.ExitStack() as stack:
        library = RedisPy(stack, other)
        assert library.known_owner() == old.port
        library.publish_unread_messages(old, 20)
        crash_and_replace(old, new, [other, other_replica])
        library.known_owner()
        assert library.call("count_messages") == 20


def test_with_notices_redis_py_learns_of_a_failover_without_contacting_the_old_primary(clusters):
    old, other, new, other_replica = lossless_cluster(clusters, 2, 1, NOTICES)
    with contextlib.ExitStack() as stack:
        library = RedisPy(stack, other)
        assert library.known_owner() == old.port
        # It reloads the slots once, from any node. So all must agree before it reads the notice.
        crash_and_replace(old, new, [other, other_replica])
        wait_until(lambda: library.known_owner() == new.port, 15, "the library to know the new owner")
