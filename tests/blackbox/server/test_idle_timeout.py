"""`timeout` closes idle clients only. A client that waits for the server is not idle."""

import re
import time

import pytest
from support import encode, readable, wait_until

pytestmark = pytest.mark.shards(4, soak=(1, "2-epoll"))

WAIT_MS = 2500  # longer than the timeout and a check of the connections
SPIN = "local function ms() local t = redis.call('time') return t[1] * 1000 + t[2] / 1000 end " \
       "local from = ms() repeat until ms() - from > 0 + ARGV[1] return 1"


def start(servers, *options):
    return servers.slotwise("--enable-debug-command", "yes", *options).start()


def limit_idle_time(client, *commands):
    """Sets the timeout, and sends the commands in the same write, so that this client cannot be idle in between."""
    client.send_raw(b"".join(encode(*command) for command in [("CONFIG", "SET", "timeout", 1), *commands]))


def replies(client, count):
    return [client.read()[0].value() for _ in range(count)]


def assert_closed(client):
    wait_until(lambda: readable(client), 10, "the idle client to be closed")
    assert client.socket.recv(1) == b""


@pytest.mark.parametrize("mode", ["WRITE", "ALL"])
def test_a_paused_request_is_answered(servers, mode):
    client = start(servers).client()
    limit_idle_time(client, ("CLIENT", "PAUSE", WAIT_MS, mode), *(("INCR", name) for name in "abcd"))
    assert replies(client, 6) == [b"OK", b"OK", 1, 1, 1, 1]
    assert_closed(client)


@pytest.mark.parametrize(
    ("command", "reply"),
    [(("BLPOP", "list", WAIT_MS / 1000), None), (("WAIT", 1, WAIT_MS), 0), (("WAITAOF", 0, 1, WAIT_MS), [0, 0]),
     (("EVAL", SPIN, 0, WAIT_MS), 1), (("DEBUG", "SLEEP", WAIT_MS / 1000), b"OK")],
    ids=["BLPOP", "WAIT", "WAITAOF", "EVAL", "SLEEP"],
)
def test_a_request_that_follows_a_long_wait_is_answered(servers, command, reply):
    client = start(servers).client()
    limit_idle_time(client, command, *(("INCR", name) for name in "abcd"))
    assert replies(client, 6) == [b"OK", reply, 1, 1, 1, 1]


def test_idle_time_starts_at_the_reply(server, client):
    assert client.call("BLPOP", "list", WAIT_MS / 1000) is None
    with server.client() as other:
        age, idle = re.search(rb"age=(\d+) idle=(\d+) .* cmd=blpop", other.call("CLIENT", "LIST")).groups()
    assert int(idle) <= int(age) - 2


def test_a_reply_that_waits_for_the_disk_is_sent(servers):
    client = start(servers, "--appendonly", "yes", "--appendfsync", "always").client()
    limit_idle_time(client, ("DEBUG", "AOF-FLUSH-SLEEP", WAIT_MS * 1000), ("INCR", "a"))
    assert replies(client, 3) == [b"OK", b"OK", 1]


@pytest.mark.shards(1, "2-epoll")
def test_a_request_that_arrives_during_a_stall_is_answered(server, client):
    client.must("CONFIG", "SET", "timeout", 3)
    with server.suspended():
        client.send("INCR", "a")
        time.sleep(4)  # the length of the stall
    assert replies(client, 1) == [1]
