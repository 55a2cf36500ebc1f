"""Is what a client sends in one go done one after the other, whatever others do and whatever is refused in between?"""


import pytest
import support
from process_kit import connect, exchange, read_exactly
from support import WAIT_SECONDS_MIN, ErrorReply, drain, encode, wait_until

pytestmark = pytest.mark.shards(4, soak=(1,))

# What many clients send at the same time, each in one write: its commands, and what they answer when nobody interrupts.
# With four shards and with two, A, B and K are on several of them.
ROWS = [
    ([("SET", "A", "1"), ("SET", "B", "1"), ("HSET", "K", "f", "v"), ("GET", "A"), ("DEL", "A"), ("DEL", "B"), ("DEL", "K")],
     b"+OK\r\n+OK\r\n:1\r\n$1\r\n1\r\n:1\r\n:1\r\n:1\r\n"),
    ([("SET", "A", "1"), ("PING",), ("GET", "A"), ("EXISTS", "A"), ("DEL", "A")],
     b"+OK\r\n+PONG\r\n$1\r\n1\r\n:1\r\n:1\r\n"),
    ([("RPUSH", "A", "x"), ("RPUSH", "B", "y"), ("LPOP", "A"), ("LPOP", "B")],
     b":1\r\n:1\r\n$1\r\nx\r\n$1\r\ny\r\n"),
    ([("INCR", "A"), ("MULTI",), ("INCR", "A"), ("INCR", "B"), ("EXEC",), ("DEL", "A"), ("DEL", "B")],
     b":1\r\n+OK\r\n+QUEUED\r\n+QUEUED\r\n*2\r\n:2\r\n:1\r\n:1\r\n:1\r\n"),
    ([("SET", "K", "1"), ("MSET", "A", "1", "K", "2"), ("GET", "K"), ("RENAME", "K", "B"), ("DEL", "A", "B")],
     b"+OK\r\n+OK\r\n$1\r\n2\r\n+OK\r\n:2\r\n"),
    ([("SET", "B", "1"), ("EVAL", "return redis.call('INCR', KEYS[1])", "1", "B"), ("GET", "B"), ("DEL", "B")],
     b"+OK\r\n:2\r\n$1\r\n2\r\n:1\r\n"),
]


def read_until(sock, marker):
    """Reads until `marker` has come."""
    found = b""
    while marker not in found:
        data = sock.recv(65536)
        assert data, f"the connection closed after {found[-200:]}"
        found += data
    return found


def answers(sock, data, count):
    """What the server answers to `data`, which is so many bytes if all is well: fewer when it falls silent."""
    sock.sendall(data)
    return read_exactly(sock, count)


def interrupted(server, row, clients=12, rounds=40):
    """How many clients do not read what they would read alone."""
    commands, expected = row
    data = b"".join(encode(*words) for words in commands)
    socks = [connect(server) for _ in range(clients)]
    wrong = []
    for _ in range(rounds):
        for sock in socks:
            sock.sendall(data)
        for sock in socks:
            # An answer that differs may be longer or shorter: the one to ECHO ends it.
            sock.sendall(encode("ECHO", "over"))
            found = read_until(sock, b"$4\r\nover\r\n")
            if found[:-10] != expected:
                wrong.append(found[:-10])
    for sock in socks:
        sock.close()
    return wrong


# --- nobody in between ------------------------------------------------------------------------------------------------

@pytest.mark.parametrize("options", [(), ("--borrow", "no")], ids=["default", "no-borrow"])
def test_what_one_write_brings_for_a_shard_is_not_interrupted_by_others(options, servers, size):
    with servers.slotwise(*options) as server:
        for row in ROWS:
            wrong = interrupted(server, row, rounds=size(20, 40))
            assert len(wrong) == 0, f"{row[0]}, interrupted, as in {wrong[:1]}"


def test_a_pipeline_is_not_interrupted_while_a_monitor_is_attached(servers):
    with servers.slotwise() as server, server.client() as monitor:
        monitor.must("MONITOR")  # which makes all commands go the long way
        for row in ROWS[:3]:
            wrong = interrupted(server, row, clients=6, rounds=20)
            assert len(wrong) == 0, f"{row[0]}, interrupted, as in {wrong[:1]}"


def test_a_blocked_client_is_served_by_a_pipeline_over_several_shards(server):
    with server.client() as first, server.client() as second, server.client() as pusher:
        first.send("BLMOVE", "A", "B", "LEFT", "LEFT", "0")
        second.send("BLPOP", "K", "0")
        wait_until(lambda: b"blocked_clients:2" in pusher.must("INFO", "clients"), 10, "two blocked clients")
        found = pusher.pipeline([("SET", "x", "1"), ("RPUSH", "A", "a"), ("RPUSH", "K", "k"), ("LPOP", "A"),
                                 ("LPOP", "K"), ("LPOP", "B")])
        assert found == [b"OK", 1, 1, None, None, b"a"]
        assert first.read()[0].value() == b"a"
        assert second.read()[0].value() == [b"K", b"k"]


# --- whose turn it is -------------------------------------------------------------------------------------------------

def test_a_request_is_judged_by_what_the_client_is_when_its_turn_comes(servers):
    many = encode("MSET", *[word for number in range(8) for word in (f"k{number}", "v")])
    long = encode("SET", "long", "x" * 20_000)
    with servers.slotwise() as server, server.client() as admin:
        admin.must("CONFIG", "SET", "requirepass", "secret")
        for door in (encode("AUTH", "secret"), encode("HELLO", "2", "AUTH", "default", "secret"), b'AUTH "secret"\r\n'):
            for request in (many, long):
                found = exchange(server, door + request + encode("QUIT"), WAIT_SECONDS_MIN)
                assert found.endswith(b"+OK\r\n+OK\r\n") and b"unauth" not in found, f"{door} {found[-80:]}"
        refused = exchange(server, encode("AUTH", "wrong") + many, WAIT_SECONDS_MIN)
        assert refused.endswith(b"-ERR Protocol error: unauthenticated multibulk length\r\n"), refused


def test_a_refused_command_uses_up_client_reply_skip(server):
    with connect(server) as sock:
        for refused in (b"nosuch", b"get", b"config nosuch", b"incr a b", b"client", b"set k", b"multi x", b"exec x"):
            found = answers(sock, b"client reply skip\r\n" + refused + b"\r\nping one\r\nping two\r\n", 18)
            assert found == b"$3\r\none\r\n$3\r\ntwo\r\n", refused
        with server.client() as admin:
            admin.must("ACL", "SETUSER", "reader", "on", "nopass", "+@all", "-get")
        found = answers(sock, b"auth reader x\r\nclient reply skip\r\nget k\r\nping one\r\nping two\r\n", 23)
        assert found == b"+OK\r\n$3\r\none\r\n$3\r\ntwo\r\n", "a command that its user may not run"


def test_a_refused_command_uses_up_client_caching(server):
    for mode, word, tracked in (("OPTOUT", "NO", True), ("OPTIN", "YES", False)):
        for refused in (("NOSUCH",), ("GET",), ("CONFIG", "NOSUCH"), ("EXEC", "x")):
            with server.client(resp=3) as client, server.client() as other:
                client.must("CLIENT", "TRACKING", "ON", mode)
                client.must("CLIENT", "CACHING", word)
                assert isinstance(client.call(*refused), ErrorReply), refused
                client.call("GET", "cached")
                other.must("SET", "cached", "new")
                client.send_raw(encode("ECHO", "over"))
                found = read_until(client.socket, b"over\r\n")
                assert (b"invalidate" in found) == tracked, f"{mode} {word} {refused}"


def test_reset_is_the_last_thing_that_a_monitor_reads(server):
    with server.client() as busy:
        for _ in range(30):
            with connect(server) as sock:
                assert answers(sock, encode("MONITOR"), 5) == b"+OK\r\n"
                busy.send_raw(b"".join(encode("SET", f"k{number}", "v") for number in range(50)))
                sock.sendall(encode("RESET"))
                found = read_until(sock, b"+RESET\r\n")
                drain(busy, 50 * len(b"+OK\r\n"))
                after = found.split(b"+RESET\r\n")[1] + answers(sock, encode("PING"), 7)
                assert after == b"+PONG\r\n"
                assert support.ready_sockets([sock], 0) == [], "nothing more"


def test_a_question_about_slow_commands_knows_those_before_it_in_its_pipeline(servers):
    with servers.slotwise("--enable-debug-command", "yes") as server, server.client() as client:
        client.must("CONFIG", "SET", "slowlog-log-slower-than", "50000")
        client.must("CLIENT", "SETNAME", "asker")
        client.must("CONFIG", "SET", "latency-monitor-threshold", "50")
        sleep = ("DEBUG", "SLEEP", "0.06")
        entries = client.pipeline([("SLOWLOG", "RESET"), sleep, ("SLOWLOG", "GET", "1")])[2]
        assert [(entry[3], entry[5]) for entry in entries] == [([word.encode() for word in sleep], b"asker")]
        found = client.pipeline([("LATENCY", "RESET"), sleep, ("LATENCY", "LATEST"), ("LATENCY", "HISTORY", "command")])
        assert [event[0] for event in found[2]] == [b"command"]
        assert found[3], "a time and a duration"


# --- watched keys -----------------------------------------------------------------------------------------------------

def pause_and_watch_before_expiry(admin, client, key):
    """Sets a key with a TTL, pauses writes and watches the key. The TTL is doubled until it outlasts these commands."""
    for ttl_ms in (60 << doublings for doublings in range(10)):
        admin.must("SET", key, "v", "PX", ttl_ms)
        admin.must("CLIENT", "PAUSE", 600_000, "WRITE")
        client.must("WATCH", key)
        if client.must("EXISTS", key):
            return
        client.must("UNWATCH")
        admin.must("CLIENT", "UNPAUSE")
    pytest.fail(f"{key} always expired before WATCH")


def test_a_watched_key_that_expires_during_a_pause_breaks_the_watch(server):
    with server.client() as admin, server.client() as client:
        for key in ("A", "B"):  # of two shards, so that one of them is not the client's own
            pause_and_watch_before_expiry(admin, client, key)
            wait_until(lambda key=key: client.call("GET", key) is None, 10, "the key's end")
            assert client.pipeline([("MULTI",), ("PING",), ("EXEC",)])[2] is None, "its time came after WATCH"
            client.must("WATCH", key)
            assert client.pipeline([("MULTI",), ("PING",), ("EXEC",)])[2] == [b"PONG"], "it was over before WATCH"
            client.must("WATCH", key)
            admin.must("CLIENT", "UNPAUSE")
            assert client.call("EXISTS", key) == 0
            assert client.pipeline([("MULTI",), ("PING",), ("EXEC",)])[2] == [b"PONG"], "that it is deleted is no change"


@pytest.mark.parametrize(("name", "tag"), [("'TIME'", "{a}"), ("'TIME'", "{b}"), ("ARGV[1]", "")], ids=["shard-a", "shard-b", "all-shards"])
def test_commands_behind_a_slow_one_see_the_time_after_it(server, name, tag):
    """The script runs for over 30 ms on any machine, and returns the Unix time 30 ms after its start."""
    slow = f"local time = redis.call({name}) for _ = 1, 5e7 do end return time[1] * 1000 + math.floor(time[2] / 1000) + 30"
    keys, lock = [f"{tag}key:{number}" for number in range(6)], f"{tag}lock"
    with server.client() as client:
        for key in keys[:2]:  # the second time, the script is cached and can join a batch
            replies = client.pipeline([*(("SET", old, 1, "PX", 20) for old in keys), ("EVAL", slow, 1, key, "TIME"),
                                       *(("GET", old) for old in keys), ("SET", lock, 1, "PX", 600_000), ("PEXPIRETIME", lock)])
            assert replies[7:13] == [None] * 6
            assert replies[-1] >= replies[6] + 600_000


def test_a_pipeline_over_several_shards_is_answered_with_one_write(servers):
    with servers.slotwise("--borrow", "no") as server, server.client() as client:
        def writes():
            return int(client.call("INFO", "stats").split(b"total_writes_processed:")[1].split()[0])

        sock, rounds, before = connect(server), 20, writes()
        for first in range(rounds):  # some begin with a key of the client's own core, some do not
            pipeline = b"".join(encode("GET", f"key:{first + number}") for number in range(20))
            assert answers(sock, pipeline, 100) == b"$-1\r\n" * 20
        assert writes() - before == rounds + 1, "one for each pipeline, and one for INFO"
        sock.close()


@pytest.mark.shards(2)
@pytest.mark.parametrize(("command", "keys", "rounds_max"), [
    (("BITCOUNT",), ["hot"], 4),
    (("EVAL", "return redis.call('BITCOUNT', KEYS[1])", 1), ["a", "b"], 1.5),  # a key on each shard
], ids=["forwarded", "split"])
def test_the_clients_of_one_core_do_not_starve_those_of_another(servers, command, keys, rounds_max):
    """One iteration serves each client of its core once, so it must not run many pipelines of each other client."""
    clients, depth = 128, 50
    with servers.slotwise("--move-clients", "no") as server, server.client() as admin:
        for key in keys:
            admin.must("SETRANGE", key, 50_000, "\0")
        pipeline = b"".join(encode(*command, keys[number % len(keys)]) for number in range(depth))
        assert admin.call(*command, keys[0]) == 0
        due = {connect(server): 0 for _ in range(clients)}
        ready = list(due)
        for _ in range(20 * clients):
            while not ready:
                readable = support.ready_sockets(list(due), WAIT_SECONDS_MIN)
                assert readable, "no reply"
                for sock in readable:
                    due[sock] -= len(sock.recv(65536))
                ready = [sock for sock in readable if due[sock] == 0]
            sock = ready.pop()
            sock.sendall(pipeline)
            due[sock] = len(b":0\r\n") * depth
        longest = int(admin.must("INFO", "debug").split(b"eventloop_cmd_per_cycle_max:")[1].split()[0])
        for sock in due:
            sock.close()
        assert longest < rounds_max * clients * depth


def test_requests_behind_a_blocking_pop_run_once_and_only_after_it(servers):
    queues = [f"queue:{n}" for n in range(8)]
    ready = [request for queue in queues for request in [("RPUSH", queue, "job"), ("BLPOP", queue, 0), ("INCR", "done")]]
    waiting = [request for queue in queues for request in [("BLPOP", queue, 0), ("INCR", "done")]]
    with servers.slotwise("--shards", "4") as server, server.client() as worker, server.client() as producer:
        worker.send_raw(b"".join(encode(*it) for it in [*ready, *waiting, ("SET", "long", "x" * 200_000), ("SELECT", 1), ("DBSIZE",)]))
        assert [worker.read()[0].value() for _ in ready][2::3] == list(range(1, 9))
        for done, queue in enumerate(queues, 8):
            wait_until(lambda: b"cmd=blpop" in producer.must("CLIENT", "LIST"), 10, "the blocked worker")
            assert int(producer.must("GET", "done")) == done
            producer.must("RPUSH", queue, "late")
            assert [worker.read()[0].value(), worker.read()[0].value()] == [[queue.encode(), b"late"], done + 1]
        assert [worker.read()[0].value() for _ in range(3)][2] == 0
        assert producer.must("STRLEN", "long") == 200_000


def test_writes_after_a_pause_do_not_continue_expired_keys(server):
    keys = [f"paused:{n}" for n in range(32)]
    with server.client() as client:
        for _ in range(40):
            client.transaction([*(("SET", key, 100, "PX", 2) for key in keys), ("CLIENT", "PAUSE", 10, "WRITE")])
            assert client.pipeline([("INCR", key) for key in keys]) == [1] * len(keys)
            assert client.must("DEL", *keys) == len(keys)
