"""Whatever addresses a client finds it, even while it moves to another core.

DEBUG MOVE-CLIENTS moves all clients ten times a second. Each test repeats its check during several of these rounds.
"""

import random
import re
import time
from contextlib import ExitStack

import pytest
from process_kit import info_number, is_closed, repeating, wait_for_clients
from support import wait_until

pytestmark = pytest.mark.shards(4, soak=(2, 16, "2-epoll"))

INVALIDATIONS = b"__redis__:invalidate"
THREADS = 12


@pytest.fixture
def server(servers):
    server = servers.slotwise("--enable-debug-command", "yes").start()
    with server.client() as client:
        client.must("DEBUG", "MOVE-CLIENTS", 1)
    return server


@pytest.fixture
def pause(seed):
    """Waits for a random part of a round, so that the next request arrives at any stage of a move."""
    rng = random.Random(seed)
    return lambda: time.sleep(rng.random() * 0.03)


@pytest.fixture
def during_moves(server, size):
    """Repeats step(thread, turn) on some threads until an idle subscriber has been seen to move several times."""
    observer, witness = server.client(), server.client()
    witness_id = witness.must("CLIENT", "ID")
    witness.must("SUBSCRIBE", "witness")

    def run(step, threads=THREADS):
        cores = []
        with repeating(step, threads) as completed:
            def has_moved_enough():
                core = re.search(rb"io-thread=(\d+)", observer.must("CLIENT", "LIST", "ID", witness_id))[1]
                if cores[-1:] != [core]:
                    cores.append(core)
                return completed() >= 5 and len(cores) > size(10, 100)

            wait_until(has_moved_enough, size(15, 150), "the subscriber to move")

    with observer, witness:
        yield run


def subscribe(client, channel):
    """Subscribes to a channel, and to many others, which make the client's move take longer."""
    channels = [channel, *(f"other:{number}" for number in range(200))]
    client.send("SUBSCRIBE", *channels)
    for _ in channels:
        client.read()


def test_the_target_of_a_redirection_gets_its_invalidations(server, during_moves, pause):
    writers = [server.client() for _ in range(THREADS)]

    def step(thread, turn):
        key = f"key:{thread}:{turn}".encode()
        with server.client() as target, server.client() as reader:
            target_id = target.must("CLIENT", "ID")
            target.must("SUBSCRIBE", INVALIDATIONS)
            pause()
            reader.must("CLIENT", "TRACKING", "ON", "REDIRECT", target_id)
            reader.must("GET", key)
            writers[thread].must("SET", key, "new")
            assert target.must("PING") == [b"message", INVALIDATIONS, [key]]

    during_moves(step)


def test_a_tracking_client_learns_that_its_target_has_gone(server, during_moves, pause):
    writers = [server.client() for _ in range(THREADS)]

    def step(thread, turn):
        key = f"key:{thread}:{turn}"
        with server.client() as target, server.client(resp=3) as reader:
            target_id = target.must("CLIENT", "ID")
            reader.must("CLIENT", "TRACKING", "ON", "REDIRECT", target_id)
            reader.must("GET", key)
            assert writers[thread].must("CLIENT", "KILL", "ID", target_id) == 1
            pause()
            writers[thread].must("SET", key, "new")
            assert list(reader.read()[0].value()) == [b"tracking-redir-broken", target_id]

    during_moves(step)


@pytest.mark.parametrize("request_words", ["ACL SETUSER {} resetchannels", "ACL DELUSER {}", "CLIENT KILL USER {}"])
def test_a_subscriber_is_closed_when_it_must_be(server, during_moves, pause, request_words):
    admins = [server.client() for _ in range(THREADS)]

    def step(thread, _):
        name = f"user{thread}"
        admins[thread].must("ACL", "SETUSER", name, "on", "nopass", "+@all", "&*")
        with server.client() as subscriber:
            subscriber.must("AUTH", name, "any")
            subscribe(subscriber, name)
            pause()
            admins[thread].must(*request_words.format(name).split())
            assert admins[thread].must("PUBLISH", name, "secret") in (0, 1)
            assert is_closed(subscriber)

    during_moves(step)


def test_info_and_client_list_count_every_client_once(server, during_moves):
    with ExitStack() as stack:
        clients = [stack.enter_context(server.client(resp=3)) for _ in range(61)]
        asker = clients.pop()
        for subscriber in clients[:20]:
            subscriber.must("SUBSCRIBE", "news")
        for cache in clients[20:40]:
            cache.must("CLIENT", "TRACKING", "ON")
        wait_for_clients(asker, 63)

        def step(_, turn):
            counts = dict(re.findall(r"(\w+)_clients:(\d+)", asker.must("INFO", "clients").decode()))
            assert [counts[name] for name in ("connected", "pubsub", "tracking")] == ["63", "21", "20"]
            if turn % 50 == 0:
                assert len(asker.must("CLIENT", "LIST").splitlines()) == 63

        during_moves(step, threads=1)
        for client in clients:
            client.close()
        wait_for_clients(asker, 3)
        assert [info_number(asker, "clients", name) for name in ("pubsub_clients", "tracking_clients")] == [1, 0]

        def clients_of_cores():
            return sum(map(int, re.findall(r":clients=(\d+)", asker.must("INFO", "threads").decode())))

        wait_until(lambda: clients_of_cores() == 3, 10, "the counts of the cores to add up")
