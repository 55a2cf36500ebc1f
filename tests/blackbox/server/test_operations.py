"""Does the server do what its operators ask of it while it runs: listen elsewhere, show commands, sleep, come back?"""

import itertools
import re
import signal
import socket
import time

import pytest
import support
from process_kit import answers, in_parallel, read_to_end, repeating, terminate
from support import ErrorReply, wait_until

pytestmark = pytest.mark.shards(1, 4)


def spread_keys(count):
    """Keys of many slots: with several shards, some of each."""
    return [f"key:{number}" for number in range(count)]


# --- listening --------------------------------------------------------------------------------------------------------

def test_config_set_port_moves_the_listener_and_keeps_the_clients(server):
    with server.client() as client:
        old, new = server.port, support.free_port()
        assert client.call("CONFIG", "SET", "port", new) == b"OK"
        assert client.call("CONFIG", "GET", "port") == [b"port", str(new).encode()]
        assert answers(new), "the new port answers"
        assert not answers(old), "the old port is closed"
        assert client.call("PING") == b"PONG", "the client of the old port"
        assert f"tcp_port:{new}".encode() in client.must("INFO", "server"), "INFO tells the new port"
        assert client.call("CONFIG", "SET", "port", 0) == b"OK"
        assert not answers(new), "port 0 closes the listener"
        assert client.call("CONFIG", "SET", "port", old) == b"OK"
        assert answers(old), "the old port answers again"


@pytest.mark.root
@pytest.mark.usefixtures("private_network")
def test_config_set_bind_listens_on_the_new_addresses_of_the_same_port(server):
    with server.client() as client:
        port = server.port
        assert client.call("CONFIG", "SET", "bind", "127.0.0.2 127.0.0.3") == b"OK"
        assert answers(port, "127.0.0.2") and answers(port, "127.0.0.3"), "the new addresses answer"
        assert not answers(port), "the old address is closed"
        # Each of these stands in the other's way, so the old one has to go first.
        assert client.call("CONFIG", "SET", "bind", "* -::*") == b"OK"
        assert answers(port) and answers(port, "127.0.0.2"), "every address answers"
        assert client.call("CONFIG", "SET", "bind", "127.0.0.1") == b"OK"
        assert answers(port) and not answers(port, "127.0.0.2"), "only the one address answers"
        assert client.call("CONFIG", "SET", "bind", "127.0.0.1 -192.0.2.1") == b"OK", "an address that may be missing"
        assert answers(port), "the address that is there answers"


def title_of(server):
    with open(f"/proc/{server.pid}/cmdline", "rb") as file:
        return file.read().rstrip(b"\0").decode()


def test_ps_shows_where_the_server_listens(servers):
    with servers.slotwise() as server, server.client() as client:
        program = title_of(server).split(" ")[0]
        assert program.endswith("slotwise"), f"the program of {title_of(server)!r}"
        assert title_of(server) == f"{program} 127.0.0.1:{server.port}", "the title"
        long = "x" * 60
        assert client.call("CONFIG", "SET", "proc-title-template", f"{long} {{port}} {{server-mode}} ") == b"OK"
        assert title_of(server) == f"{long} {server.port}", "the title by a template, longer than the arguments"
        refused = client.call("CONFIG", "SET", "proc-title-template", "{who}")
        assert isinstance(refused, ErrorReply) and b"unknown variables" in refused, f"an unknown variable: {refused}"
    with servers.slotwise("--set-proc-title", "no") as server:
        assert f"--port\0{server.port}" in title_of(server), "the arguments, when no title is wanted"


@pytest.mark.root
@pytest.mark.usefixtures("private_network")
def test_an_address_that_cannot_be_had_changes_nothing(server):
    with server.client() as client, socket.socket() as taken:
        taken.bind(("127.0.0.1", support.free_port()))
        taken.listen()
        used = taken.getsockname()[1]
        before = client.must("CONFIG", "GET", "port", "bind", "maxmemory", "dir")
        refused = b"ERR CONFIG SET failed (possibly related to argument 'port') - Unable to listen on this port. " \
                  b"Check server logs."
        assert client.call("CONFIG", "SET", "maxmemory", "100mb", "port", used) == refused
        assert client.call("CONFIG", "SET", "port", used) == refused
        assert client.call("CONFIG", "SET", "bind", "127.0.0.1 192.0.2.1") == \
            b"ERR CONFIG SET failed (possibly related to argument 'bind') - Failed to bind to specified addresses."
        assert client.call("CONFIG", "SET", "bind", "* 192.0.2.1") == \
            b"ERR CONFIG SET failed (possibly related to argument 'bind') - Failed to bind to specified addresses."
        assert client.must("CONFIG", "GET", "port", "bind", "maxmemory", "dir") == before
        assert answers(server.port), "the old address answers"


def test_a_restart_right_after_a_kill_gets_the_same_port(server):
    for _ in range(3):
        clients = [server.client() for _ in range(8)]
        for client in clients:
            assert client.call("PING") == b"PONG"
        terminate(server, signal.SIGKILL)
        server.start()  # raises if the port cannot be had
        for client in clients:
            client.close()
        assert answers(server.port), "the new server answers"


# --- what is shown ----------------------------------------------------------------------------------------------------

def monitor(server):
    """A connection that monitors."""
    client = server.client()
    assert client.call("MONITOR") == b"OK"
    return client


def shown(client, count):
    """The next lines, without the time: (address and database, words)."""
    lines = []
    while len(lines) < count:
        line = client.read()[0].value().decode()
        found = re.fullmatch(r"\d+\.\d{6} \[(\d+ [^\]]+)\] (.*)", line)
        assert found, f"a line of MONITOR: {line}"
        lines.append((found[1], found[2]))
    return lines


def test_monitor_shows_exec_in_the_database_that_the_transaction_has_selected(server):
    with monitor(server) as watcher, server.client() as client:
        client.transaction([("SELECT", "2"), ("SET", "a", "v")])
        databases = [(source.split()[0], words.split()[0]) for source, words in shown(watcher, 4)]
        assert databases == [("0", '"MULTI"'), ("2", '"SELECT"'), ("2", '"SET"'), ("2", '"EXEC"')]


def test_monitor_shows_the_commands_of_exec_between_multi_and_exec(server):
    with monitor(server) as watcher, server.client() as client:
        peer = "%s:%d" % client.socket.getsockname()
        keys = spread_keys(8)
        commands = [("SET", key, "v") for key in keys] + [("CONFIG", "GET", "maxmemory"), ("SELECT", "2"), ("DBSIZE",)]
        client.transaction(commands)
        client.transaction([("GET", keys[0])])  # everything on one shard
        client.transaction([("GET", keys[1])])
        expected = ["MULTI"] + [f'SET" "{key}" "v' for key in keys] + ["SELECT", "DBSIZE", "EXEC"]
        expected += ["MULTI", f'GET" "{keys[0]}', "EXEC", "MULTI", f'GET" "{keys[1]}', "EXEC"]
        lines = [words for source, words in shown(watcher, len(expected)) if source.endswith(peer)]
        assert [line.strip('"').split('" "2')[0] for line in lines] == expected


def test_monitor_keeps_the_order_of_each_connection_and_of_each_key(server):
    rounds, writers = 200, 3
    with monitor(server) as watcher:
        def write(name):
            with server.client() as client:
                client.pipeline([("SET", f"key:{number % 7}", f"{name}:{number}") for number in range(rounds)])

        in_parallel(write, writers)
        lines = [words.strip('"').split('" "') for _, words in shown(watcher, rounds * writers)]
    last = {}
    for name in range(writers):
        own = [int(words[2].split(":")[1]) for words in lines if words[2].startswith(f"{name}:")]
        assert own == list(range(rounds)), f"order of connection {name}"
    for words in lines:
        last[words[1]] = words[2]
    with server.client() as client:
        for key, value in last.items():
            assert client.call("GET", key) == value.encode(), f"the last line of {key} is what it holds"


def test_monitor_does_not_show_what_a_broken_watch_kept_from_running(server):
    with monitor(server) as watcher, server.client() as client, server.client() as other:
        for key in spread_keys(6):
            client.call("WATCH", key)
            other.call("SET", key, "other")
            client.call("MULTI")
            client.call("SET", key, "mine")
            assert client.call("EXEC") is None
            lines = [words.split('"')[1] for _, words in shown(watcher, 4)]
            assert lines == ["WATCH", "SET", "MULTI", "EXEC"]


def test_asking_does_not_use_up_memory(server):
    with server.client() as client:
        def used():
            lines = client.must("INFO", "memory").decode().splitlines()
            return int(next(line for line in lines if line.startswith("used_memory:")).split(":")[1])

        for _ in range(10):
            client.must("INFO")
        before = used()
        for _ in range(300):
            client.must("INFO")
        assert used() - before < 200_000, f"used_memory after many INFO: {before} -> {used()}"


def test_the_slow_log_bears_the_clients_address_and_name_whichever_core_ran_the_command(server):
    with server.client() as client:
        peer = b"%s:%d" % (client.socket.getsockname()[0].encode(), client.socket.getsockname()[1])
        client.must("CLIENT", "SETNAME", "slowpoke")
        client.must("CONFIG", "SET", "slowlog-log-slower-than", "0", "slowlog-max-len", "1000")
        client.must("SLOWLOG", "RESET")
        for key in spread_keys(20):
            client.must("SET", key, "v")
            client.transaction([("GET", key)])
        client.must("KEYS", "*")
        client.must("MGET", *spread_keys(5))
        client.must("CONFIG", "SET", "slowlog-log-slower-than", "10000")
        entries = client.must("SLOWLOG", "GET", "1000")
        for entry in entries:
            assert entry[4:6] == [peer, b"slowpoke"], f"entry {entry[3]}"
        names = [entry[3][0] for entry in entries]
        assert (names.count(b"SET"), names.count(b"GET"), names.count(b"KEYS"), names.count(b"MGET")) == (20, 20, 1, 1)
        assert b"EXEC" not in names, "EXEC is not in the slow log, its commands are"


def session(client):
    """What HOTKEYS GET says, as dicts."""
    [found] = client.must("HOTKEYS", "GET")
    found = dict(zip(found[::2], found[1::2]))
    for name in (b"by-cpu-time-us", b"by-net-bytes"):
        if name in found:
            found[name] = dict(zip(found[name][::2], found[name][1::2]))
    return found


def test_hotkeys_names_the_keys_that_cost_most_while_it_runs(server):
    with server.client() as client, server.client() as other:
        client.must("SET", "before", "x" * 10_000)
        client.must("HOTKEYS", "START", "METRICS", 2, "CPU", "NET", "COUNT", 5)
        value = "x" * 1000
        other.pipeline([("SET", f"big:{n % 3}", value) for n in range(300)])
        client.pipeline([("SET", f"small:{n}", 1) for n in range(300)])
        client.must("RPUSH", "list", *range(20_000))
        for _ in range(20):
            client.must("LPOS", "list", "none")  # much work, few bytes
        client.must("MSET", "{x}a", value * 150, "{y}b", value * 150)
        client.must("MULTI")
        client.must("SET", "in:exec", value * 400)
        client.must("EXEC")
        client.must("EVAL", "return redis.call('SET', KEYS[1], ARGV[1])", 1, "in:script", value * 500)

        def list_costs_most():
            """Preemption inflates the time of whichever command it hits, so the list may need more work to lead."""
            client.must("LPOS", "list", "none")
            return next(iter(session(client)[b"by-cpu-time-us"])) == b"list"

        wait_until(list_costs_most, 5, "the key with the most work to lead")
        found = session(client)
        assert (found[b"tracking-active"], found[b"sample-ratio"], found[b"selected-slots"]) == (1, 1, [[0, 16383]])
        by_bytes = found[b"by-net-bytes"]
        assert list(by_bytes)[:2] == [b"in:script", b"in:exec"]
        assert set(list(by_bytes)[2:]) == {b"{x}a", b"{y}b", b"list"}, "the rest of five"
        assert by_bytes[b"in:exec"] - 400_000 in range(100), by_bytes
        assert sum(by_bytes.values()) <= found[b"total-net-bytes"] == found[b"net-bytes-all-commands-all-slots"], found
        client.must("HOTKEYS", "STOP")
        client.must("SET", "after", value * 1000)
        again = session(client)
        assert (again[b"tracking-active"], again[b"by-net-bytes"]) == (0, by_bytes)
        client.must("HOTKEYS", "RESET")
        assert client.call("HOTKEYS", "GET") is None


def test_a_session_of_hotkeys_ends_by_itself(server):
    with server.client() as client:
        client.must("HOTKEYS", "START", "METRICS", 1, "NET", "DURATION", 1, "SAMPLE", 10)
        wait_until(lambda: session(client)[b"tracking-active"] == 0, 10, "its end")
        client.must("SET", "key", "value")
        found = session(client)
        assert (found[b"collection-duration-ms"], found[b"by-net-bytes"]) == (1000, {})
        assert b"by-cpu-time-us" not in found and found[b"sample-ratio"] == 10, found
        client.must("HOTKEYS", "START", "METRICS", 1, "CPU")


def test_a_command_that_every_shard_answers_for_itself_counts_once(server):
    with server.client() as client:
        client.must("CONFIG", "RESETSTAT")
        for _ in range(5):
            client.must("KEYS", "*")
            client.must("DBSIZE")
        stats = client.must("INFO", "commandstats").decode()
        for name in ("keys", "dbsize", "config|resetstat"):
            calls = int(re.search(rf"cmdstat_{re.escape(name)}:calls=(\d+)", stats)[1])
            assert calls == (1 if name.startswith("config") else 5), name


# --- what is held back ------------------------------------------------------------------------------------------------

def test_debug_sleep_makes_the_whole_server_unresponsive(servers, shards):
    def ping(number, _):
        sent = time.monotonic()
        assert others[number].call("PING") == b"PONG"
        pings[number].append((sent, time.monotonic()))
        time.sleep(0.02)

    # Every core must keep its clients.
    with servers.slotwise("--enable-debug-command", "yes", "--move-clients", "no") as server, server.client() as sleeper:
        others = [server.client() for _ in range(2 * shards)]
        pings = [[] for _ in others]
        for key, other in zip(spread_keys(len(others)), others):
            assert other.call("SET", key, "v") == b"OK"
        with repeating(ping, len(others)) as turns:
            wait_until(lambda: turns() > 0, 5, "a PING of each client before the sleep")
            began = time.monotonic()
            assert sleeper.call("DEBUG", "SLEEP", "1") == b"OK"
            ended = time.monotonic()
            wait_until(lambda: turns() and all(times[-1][0] > ended for times in pings), 5, "a PING of each client after it")
        assert ended - began >= 1
        for times in pings:
            # From one request to the reply to the next: a slow machine can only lengthen this.
            assert max(answered - sent for (sent, _), (_, answered) in itertools.pairwise(times)) > 0.5, "nobody is served meanwhile"
        stats = sleeper.must("INFO", "commandstats").decode()
        counted = int(re.search(r"cmdstat_debug:calls=1,usec=(\d+)", stats)[1])
        assert counted >= 980_000, f"its time is counted, but as {counted} us"  # by the cycle counter, scaled
        for other in others:
            other.close()


def test_an_exec_that_is_refused_says_so_and_ends_the_transaction(server):
    aborted = b"EXECABORT Transaction discarded because of: "
    with server.client() as client, server.client() as boss:
        client.must("SUBSCRIBE", "channel")
        assert client.call("EXEC") == (aborted + b"Can't execute 'exec': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT"
                                             b" / RESET are allowed in this context")
        client.must("RESET")
        boss.must("ACL", "SETUSER", "u", "on", "nopass", "+@all", "-exec", "~*")
        client.must("AUTH", "u", "x")
        denied = b"NOPERM User u has no permissions to run the 'exec' command"
        assert client.call("EXEC") == aborted + denied
        client.must("MULTI")
        assert client.call("INCR", "k") == b"QUEUED"
        assert client.call("EXEC") == aborted + denied
        assert client.call("PING") == b"PONG", "nothing is queued any more"
        boss.must("CONFIG", "SET", "requirepass", "x")
        with server.client() as stranger:
            assert stranger.call("EXEC") == aborted + b"NOAUTH Authentication required."


def test_client_reply_within_exec_silences_what_follows_it(server):
    keys = spread_keys(3)

    def rest(client):
        """All that the server still sends."""
        client.socket.shutdown(socket.SHUT_WR)
        return read_to_end(client.socket)

    def raw(*commands):
        """The bytes of EXEC's reply, with a mark behind it."""
        with server.client() as client:
            client.must("MSET", keys[0], "0", keys[1], "1", keys[2], "2")
            client.send("MULTI")
            assert client.read()[0].value() == b"OK"
            for command in commands:
                client.send(*command)
                assert client.read()[0].value() == b"QUEUED"
            client.send_raw(support.encode("EXEC") + support.encode("GET", keys[2]) + support.encode("ECHO", "end"))
            return rest(client)

    get = [("GET", key) for key in keys]
    off, on, skip = [("CLIENT", "REPLY", word) for word in ("OFF", "ON", "SKIP")]
    value = [b"$1\r\n%d\r\n" % number for number in range(3)]
    end = value[2] + b"$3\r\nend\r\n"
    assert raw(get[0], on, get[1]) == b"*3\r\n" + value[0] + b"+OK\r\n" + value[1] + end
    assert raw(get[0], off, get[1], on, get[2]) == b"*5\r\n" + value[0] + b"+OK\r\n" + value[2] + end
    assert raw(get[0], skip, get[1]) == b"*3\r\n" + value[0] + value[1] + b"$3\r\nend\r\n", "SKIP is for the next command"
    with server.client() as client:
        client.send_raw(b"".join(support.encode(*words) for words in
                                 [("CLIENT", "REPLY", "OFF"), ("MULTI",), get[0], on, get[1], ("EXEC",)]))
        assert rest(client) == b"+OK\r\n" + value[1], "the array's header fell into the silence"


# --- whether it tells the truth ---------------------------------------------------------------------------------------

def test_tools_that_put_back_what_config_get_gave_are_not_refused_for_our_directives(server, shards):
    with server.client() as client:
        for name in ("shards", "pin", "io-backend", "borrow", "pipeline-order"):
            value = client.must("CONFIG", "GET", name)[1]
            assert client.call("CONFIG", "SET", name, value) == b"OK", name
        wrong = client.call("CONFIG", "SET", "shards", str(shards + 1))
        assert isinstance(wrong, ErrorReply) and b"immutable" in wrong, wrong


def test_client_list_counts_the_request_that_asks(server):
    with server.client() as client:
        line = client.must("CLIENT", "LIST", "ID", client.must("CLIENT", "ID")).decode()
        length = len(support.encode("CLIENT", "LIST", "ID", re.search(r"id=(\d+)", line)[1]))
        assert f" qbuf={length} " in line, line
        wait_until(lambda: f" qbuf={len(support.encode('CLIENT', 'INFO'))} " in client.must("CLIENT", "INFO").decode(),
                   2, "qbuf of CLIENT INFO")
