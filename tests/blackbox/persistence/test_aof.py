"""The append-only files as an operator meets them."""

import contextlib
import os
import resource
import shutil
import signal
import time

import pytest
from persistence_kit import AOF, HOLD_US, files, info, is_stored, kill, redis_check, refusal, rewritten, stall_rewrite, until_sigterm
from support import ErrorReply, readable, wait_until

pytestmark = pytest.mark.shards(1, 4, "2-epoll", soak=(2,))
expensive = pytest.mark.shards(4, soak=(1, 2, "2-epoll"))


def run(servers, directory, *extra):
    return until_sigterm(servers.slotwise("--dir", directory, *extra))


def base_size(client):
    return int(info(client, "aof_base_size"))


def test_appendonly_and_appendfsync_change_at_run_time(servers, directory):
    with run(servers, directory) as server:
        with server.client() as client:
            for number in range(200):
                client.call("SET", f"before:{number}", str(number))
            assert info(client, "aof_enabled") == "0", "it is off"
            client.call("CONFIG", "SET", "appendonly", "yes")
            assert rewritten(client), "the first files are written"
            assert info(client, "aof_last_bgrewrite_status") == "ok", "and well"
            client.call("MSET", *[word for number in range(50) for word in (f"after:{number}", "x")])
            for policy in ("always", "no", "always", "everysec"):
                client.call("CONFIG", "SET", "appendfsync", policy)
                client.call("SET", f"under:{policy}", "1")
        kill(server)
    with run(servers, directory, *AOF) as server:
        with server.client() as client:
            assert client.call("DBSIZE") == 253, f"{client.call('DBSIZE')} keys of 253 are back"
            client.call("CONFIG", "SET", "appendonly", "no")
            client.call("SET", "unwritten", "1")
            assert wait_until(lambda: info(client, "aof_current_size") is None, 5, "the end of the logs"), "the files are closed"
        kill(server)
    with run(servers, directory, *AOF) as server:
        with server.client() as client:
            assert client.call("EXISTS", "unwritten") == 0, "what came after appendonly no is nowhere"
            assert client.call("DBSIZE") == 253, "the rest is"


def signal_during_the_first_rewrite(server, client, number=signal.SIGTERM):
    client.must("MSET", *(word for key in range(100) for word in (f"key:{key}", "x")))
    client.must("CONFIG", "SET", "rdb-key-save-delay", HOLD_US, "appendonly", "yes")
    assert client.call("SHUTDOWN") == b"ERR Errors trying to SHUTDOWN. Check logs."
    server.process.send_signal(number)
    wait_until(lambda: "The server stops when it is complete" in server.log_tail(20), 10, "the signal")


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_a_signal_during_the_first_rewrite_stops_the_server_afterward(servers, directory, number):
    with run(servers, directory, "--save", "") as server, server.client() as client:
        signal_during_the_first_rewrite(server, client, number)
        client.must("SET", "late", "x")
        client.send("CONFIG", "SET", "rdb-key-save-delay", 0)
        assert server.process.wait(60) == 0
    with run(servers, directory, *AOF) as server, server.client() as client:
        assert client.call("DBSIZE") == 101


def test_a_stop_that_waits_for_the_first_rewrite_can_be_aborted(servers, directory):
    with run(servers, directory) as server, server.client() as client:
        signal_during_the_first_rewrite(server, client)
        assert client.call("SHUTDOWN", "ABORT") == b"OK"
        client.must("CONFIG", "SET", "rdb-key-save-delay", 0)
        assert rewritten(client)
        assert client.call("SHUTDOWN", "ABORT") == b"ERR No shutdown in progress."


@pytest.mark.parametrize("way, status", [("force", 0), ("sigint", 1)])
def test_a_stop_that_waits_for_the_first_rewrite_can_be_forced(servers, directory, way, status):
    with run(servers, directory, "--save", "") as server, server.client() as client:
        signal_during_the_first_rewrite(server, client)
        if way == "force":
            client.send("SHUTDOWN", "FORCE")
        else:
            server.process.send_signal(signal.SIGINT)
        assert server.process.wait(60) == status


def test_a_kill_during_the_first_rewrite_leaves_the_earlier_data(servers, directory):
    saved = 100
    with run(servers, directory) as server:
        with server.client() as client:
            for number in range(saved):
                client.call("SET", f"saved:{number}", "x")
            client.call("SAVE")
    for round_number in range(2):
        with run(servers, directory, "--rdb-key-save-delay", str(HOLD_US)) as server:
            with server.client() as client:
                assert client.call("DBSIZE") == saved, f"{client.call('DBSIZE')} keys in round {round_number}"
                client.call("CONFIG", "SET", "appendonly", "yes")
                assert wait_until(lambda: info(client, "aof_current_size") is not None, 5, "logs"), "they are begun"
                client.call("SET", f"lost:{round_number}", "x")
            kill(server)
    with run(servers, directory) as server:
        with server.client() as client:
            assert client.call("DBSIZE") == saved, "what was lost is lost"
            client.call("CONFIG", "SET", "appendonly", "yes")
            assert rewritten(client), "the first files are written"
            client.call("SET", "last", "x")
        kill(server)
    with run(servers, directory, *AOF) as server:
        with server.client() as client:
            found = client.call("DBSIZE"), client.call("EXISTS", "last", "lost:0", "lost:1")
            assert found == (saved + 1, 1), f"{found}"
        kill(server)
    shutil.rmtree(os.path.join(directory, "appendonlydir"))
    with run(servers, directory, "--rdb-key-save-delay", str(HOLD_US)) as server:
        with server.client() as client:
            client.call("CONFIG", "SET", "appendonly", "yes")
            assert wait_until(lambda: info(client, "aof_current_size") is not None, 5, "logs"), "they are begun"
            client.call("SET", "lost", "x")
        kill(server)
    with run(servers, directory, *AOF) as server:
        with server.client() as client:
            assert client.call("DBSIZE") == saved, "a start from what was begun serves the snapshot"


def test_the_results_of_a_rewrite_are_visible_as_soon_as_it_has_ended(servers, directory):
    with run(servers, directory, *AOF, "--appendfsync", "no") as server, server.client() as client:
        def first_info_without(flag):
            deadline = time.monotonic() + 20
            while time.monotonic() < deadline:  # no pause, to catch the first reply after the end
                fields = dict(line.split(":", 1) for line in client.must("INFO", "persistence").decode().splitlines() if ":" in line)
                if fields[flag] == "0":
                    return fields
            pytest.fail(f"{flag} stays set")

        for _ in range(10):
            client.pipeline([command for key in range(16) for command in (("SET", key, "x" * 20_000), ("SET", key, "x"))])
            stall_rewrite(server)
            client.pipeline([("SET", key, "y" * 500) for key in range(16)])
            client.must("CONFIG", "SET", "rdb-key-save-delay", 0)
            fields = first_info_without("aof_rewrite_in_progress")
            client.must("BGSAVE")
            assert 16 * 500 < int(fields["aof_base_size"]) <= int(fields["aof_current_size"]) < 20_000
            assert first_info_without("rdb_bgsave_in_progress")["rdb_changes_since_last_save"] == "0"


def test_a_rewrite_leaves_one_generation_of_small_files(servers, directory):
    extra = (*AOF, "--auto-aof-rewrite-min-size", "200kb", "--auto-aof-rewrite-percentage", "100")
    with run(servers, directory, *extra) as server:
        with server.client() as client:
            client.call("FUNCTION", "LOAD", "#!lua name=l\nredis.register_function('five', function() return 5 end)")
            client.pipeline([("INCR", "n"), ("RPUSH", "l", "x")] * 6000)
            assert wait_until(lambda: int(info(client, "aof_rewrites")) > 0, 20, "a rewrite"), "it is rewritten by itself"
            client.must("CONFIG", "SET", "auto-aof-rewrite-percentage", 0)  # from here on the test starts each rewrite
            assert rewritten(client), "that ends"
            assert client.call("BGREWRITEAOF") == b"Background append only file rewriting started", "and when asked for"
            client.call("SET", "during", "1")
            assert rewritten(client), "that ends too"
            # What comes during a rewrite belongs to the size that growth is measured against.
            stall_rewrite(server)
            client.must("SET", "meanwhile", "x" * 1000)
            client.must("CONFIG", "SET", "rdb-key-save-delay", 0)
            rewritten(client)
            assert base_size(client) > sum(os.path.getsize(path) for path in files(directory, "*.base.rdb")), "only the bases count"
            assert base_size(client) <= int(info(client, "aof_current_size")), "more than there is"
            client.call("DEL", "meanwhile")
            client.call("BGREWRITEAOF")
            assert rewritten(client), "the last one ends"
            bases, logs = files(directory, "*.base.rdb"), files(directory, "*.incr.aof")
            assert len(bases) == servers.shards and len(logs) == servers.shards, f"one generation: {bases} {logs}"
            size = sum(os.path.getsize(path) for path in bases + logs)
            assert size < 100_000, f"{size} bytes hold a counter and a list"
        kill(server)
    with run(servers, directory, *AOF) as server:
        with server.client() as client:
            assert client.call("GET", "n") == b"6000" and client.call("LLEN", "l") == 6000, "all of it is back"
            assert client.call("GET", "during") == b"1", "what came during the rewrite, too"
            assert client.call("FCALL", "five", "0") == 5, "and the functions"
            size = sum(os.path.getsize(path) for path in files(directory, "*.base.rdb"))
            assert base_size(client) == size, "after a start growth is measured against the bases"


def test_redis_check_accepts_rewritten_files(servers, directory):
    with run(servers, directory, *AOF) as server, server.client() as client:
        client.must("FUNCTION", "LOAD", "#!lua name=l\nredis.register_function('five', function() return 5 end)")
        client.pipeline([("INCR", "n"), ("RPUSH", "l", "x")] * 6000)
        client.must("BGREWRITEAOF")
        rewritten(client)
        client.must("MSET", *[word for number in range(50) for word in (f"after:{number}", "x")])
        kill(server)
    bases, logs = files(directory, "*.base.rdb"), files(directory, "*.incr.aof")
    assert len(bases) == len(logs) == servers.shards
    for path in bases:
        redis_check("rdb", path)
    for path in logs:
        redis_check("aof", path)


def test_waitaof_answers_when_the_logs_are_on_disk(servers, directory):
    with run(servers, directory, *AOF, "--appendfsync", "no") as server:
        with server.client() as client:
            client.call("MSET", "a", "1", "b", "2", "c", "3")
            assert client.call("WAITAOF", "1", "0", "0") == [1, 0], "the log is on disk"
            assert client.call("WAITAOF", "0", "0", "0") == [1, 0], "nothing is asked for, and the log is told of all the same"
            began = time.monotonic()
            assert client.call("WAITAOF", "1", "1", "100") == [1, 0], "there are no replicas"
            assert time.monotonic() - began >= 0.09, "it waited for them"
            client.call("CONFIG", "SET", "appendonly", "no")
            wait_until(lambda: info(client, "aof_current_size") is None, 5, "the end of the logs")
            answer = client.call("WAITAOF", "1", "0", "0")
            assert isinstance(answer, ErrorReply) and b"appendonly is disabled" in answer, f"no log: {answer}"


@pytest.mark.root
def test_a_full_disk_refuses_writes_until_there_is_room(servers, small_disk):
    directory = small_disk("3m")
    acknowledged = {}
    with run(servers, directory, *AOF) as server:
        with server.client() as client, server.client() as writer:
            ballast = os.path.join(directory, "ballast")
            with open(ballast, "wb") as file:
                file.write(b"x" * (2 << 20))
            for number in range(4000):
                if not is_stored(writer, client, "SET", f"k{number}", b"v" * 1000):
                    break
                acknowledged[f"k{number}"] = True
            refused = client.call("SET", "refused", 1)
            assert refused.startswith(b"MISCONF Errors writing to the AOF file: No space left"), f"{refused}"
            assert client.call("GET", "k0") == b"v" * 1000, "reading goes on"
            assert isinstance(client.call("PING"), ErrorReply), "PING tells"
            assert info(client, "aof_last_write_status") == "err", "and so does INFO"
            os.remove(ballast)
            went_on = wait_until(lambda: client.call("SET", "later", "1") == b"OK", 10, "room")
            assert went_on, "writes go on once there is room"
            acknowledged["later"] = True
            assert info(client, "aof_last_write_status") == "ok", "all is well again"
        kill(server)
    with run(servers, directory, *AOF) as server:
        with server.client() as client:
            missing = [key for key in acknowledged if client.call("EXISTS", key) != 1]
            assert not missing, f"{len(missing)} acknowledged keys are missing: {missing[:5]}"


def test_files_are_found_whatever_appendfilename_is(servers, directory):
    extra = (*AOF, "--appendfilename", " it's \n a name ")
    for round_number in range(3):
        with run(servers, directory, *extra) as server:
            with server.client() as client:
                assert client.call("DBSIZE") == round_number, f"keys at start {round_number}"
                client.call("SET", f"key:{round_number}", "x")
                if round_number == 1:
                    client.call("BGREWRITEAOF")
                    assert rewritten(client), "rewritten"
    assert files(directory, "*\n a name .*"), f"no file is called so: {files(directory, '*')}"


def test_two_servers_never_write_in_one_directory(servers, directory):
    extra = AOF
    with run(servers, directory, *extra) as server:
        with server.client() as client:
            client.call("SET", "a", "1")
        assert "another server" in refusal(servers.slotwise("--dir", directory, *extra))
        with run(servers, directory) as third, third.client() as client:
            client.call("CONFIG", "SET", "appendonly", "yes")
            wait_until(lambda: info(client, "aof_last_bgrewrite_status") == "err", 5, "a refusal")
            third.process.send_signal(signal.SIGTERM)
            wait_until(lambda: not third.alive(), 10, "its end, although the append-only files could not be begun")
        kill(server)
    with run(servers, directory, *extra) as server:
        with server.client() as client:
            assert client.call("GET", "a") == b"1", "the data are there"


@expensive
@pytest.mark.parametrize("appendfsync", ["everysec", "always"])
def test_config_set_dir_keeps_the_data_in_both_directories(servers, directory, appendfsync):
    old, new = (os.path.join(directory, f"{appendfsync}-{name}") for name in ("old", "new"))
    os.mkdir(old)
    os.mkdir(new)
    config = os.path.join(directory, f"{appendfsync}.conf")
    with open(config, "w") as file:
        # No save points: a snapshot from SIGTERM could stand in for an AOF that is not found.
        file.write(f'dir {old}\nappendonly yes\nappendfsync {appendfsync}\nsave ""\nenable-protected-configs local\n')

    def configured(*extra):
        server = servers.slotwise(*extra)
        at = server.command.index("--dir")
        del server.command[at:at + 2]
        server.command.insert(1, config)
        return until_sigterm(server)

    def keys(count, *extra):
        with configured(*extra) as server:
            with server.client() as client:
                assert client.call("DBSIZE") == count, f"{client.call('DBSIZE')} keys of {count} with {extra}"
            kill(server)

    with configured() as server:
        with server.client() as client:
            client.call("MSET", *[word for number in range(50) for word in (f"old:{number}", "x")])
            client.must("CONFIG", "SET", "dir", new)
            client.call("SET", "between", "1")
        server.process.send_signal(signal.SIGTERM)
        server.process.wait()
    keys(51)
    keys(51, "--dir", new)
    with configured() as server:
        with server.client() as client:
            client.must("CONFIG", "SET", "dir", new)
            client.must("BGREWRITEAOF")
            assert rewritten(client) and info(client, "aof_last_bgrewrite_status") == "ok", "it is written anew"
            assert not files(old, "*.aof"), f"nothing of it is left there: {files(old, '*')}"
            assert len(files(new, "*.base.rdb")) == servers.shards, f"all of it is here: {files(new, '*')}"
            client.call("SET", "after", "1")
        kill(server)
    keys(52)
    with configured() as server:
        with server.client() as client:
            client.must("CONFIG", "SET", "dir", new)
            client.must("CONFIG", "REWRITE")
            client.call("SET", "last", "1")
        kill(server)
    keys(53)
    with configured() as server, server.client() as client:
        assert client.call("CONFIG", "GET", "dir") == [b"dir", new.encode()], "the new one is configured"
        client.must("BGREWRITEAOF")
        assert rewritten(client), "it is written anew"
    shutil.rmtree(old)
    keys(53)
    other = os.path.join(directory, f"{appendfsync}-other")
    shutil.copytree(new, other)
    with configured() as server:
        with server.client() as client:
            client.call("SET", "newest", "1")
            client.must("CONFIG", "SET", "dir", other)
            reply = client.call("CONFIG", "REWRITE")
            assert "describes another data set" in str(reply), f"a start there would find other data: {reply}"
        kill(server)
    keys(54)


def test_bgrewriteaof_replaces_removed_files(servers, directory):
    with run(servers, directory, *AOF) as server:
        with server.client() as client:
            for round_number in range(2):
                client.call("MSET", *[word for number in range(50) for word in (f"{round_number}:{number}", "x")])
                logs = os.path.join(directory, "appendonlydir")
                if round_number == 0:
                    shutil.rmtree(logs)
                else:
                    os.remove(files(directory, "*.incr.aof")[-1])
                client.must("BGREWRITEAOF")
                assert rewritten(client) and info(client, "aof_last_bgrewrite_status") == "ok", "they are written anew"
            client.call("SET", "after", "1")
        kill(server)
    with run(servers, directory, *AOF) as server:
        with server.client() as client:
            assert client.call("DBSIZE") == 101, f"{client.call('DBSIZE')} keys of 101"
        kill(server)


@pytest.mark.root
def test_startup_on_a_full_disk_serves_reads_until_there_is_room(servers, small_disk):
    directory = small_disk("3m")
    ballast = os.path.join(directory, "ballast")

    def fill():
        with open(ballast, "wb", buffering=0) as file:
            try:
                while file.write(b"x" * 4096):
                    pass
            except OSError:
                pass

    written = 0
    # The first files of all are written at the second start: from a snapshot.
    for extra, last in [((), False), (AOF, False), ((*AOF, "--appendfsync", "always"), True)]:
        with run(servers, directory, *extra) as server:
            with server.client() as client:
                if extra:
                    assert client.call("DBSIZE") == written, f"{client.call('DBSIZE')} keys of {written}"
                    answer = client.call("SET", "refused", "1")
                    assert isinstance(answer, ErrorReply) and answer.startswith(b"MISCONF"), f"no room: {answer}"
                    assert client.call("PING") == b"PONG", "a probe is content"
                    os.remove(ballast)
                    wait_until(lambda client=client: client.call("SET", f"room:{written}", "1") == b"OK", 20, "writes once there is room")
                    written += 1
                    client.must("SET", "expires", "1", "PX", "300")
                client.call("MSET", *[word for number in range(20) for word in (f"{extra}:{number}", "x")])
                written += 20
                if not extra:
                    client.must("SAVE")
                wait_until(lambda client=client: client.call("EXISTS", "expires") == 0, 5, "the end of a key")
            if not last:
                fill()
            kill(server)
    with run(servers, directory, *AOF) as server:
        with server.client() as client:
            assert client.call("DBSIZE") == written, f"{client.call('DBSIZE')} keys of {written} in the end"
        kill(server)


# Takes from one account and would give to another, but does not come to that.
HALF = "redis.call('DECRBY', 'from', 50) redis.call('RPUSH', 'queue', 'x') while true do end"
HALF_FUNCTION = f"#!lua name=half\nredis.register_function('half', function() {HALF} end)"


def not_saved(server, client):
    """A signal wants a last snapshot, which the script holds up; so the operator does without."""
    server.process.send_signal(signal.SIGTERM)
    wait_until(lambda: "User requested shutdown" in server.log_tail(20), 10, "the signal")
    client.send("SHUTDOWN", "NOSAVE")


REQUESTS = {
    "EVAL": [("EVAL", HALF, 0)],
    "FCALL": [("FCALL", "half", 0)],
    "EXEC": [("MULTI",), ("SET", "first", "1"), ("EVAL", HALF, 0), ("SET", "last", "1"), ("EXEC",)],
}
WAYS = {
    "nosave": lambda server, client: client.send("SHUTDOWN", "NOSAVE"),
    "nosave-now-force": lambda server, client: client.send("SHUTDOWN", "NOSAVE", "NOW", "FORCE"),
    "sigterm": lambda server, client: server.process.send_signal(signal.SIGTERM),
    "sigint": lambda server, client: server.process.send_signal(signal.SIGINT),
    "nosave-after-sigterm": not_saved,
}
# The script burns a CPU for the second that these ways wait for the replica, so by default only some requests take them.
SOAK_ONLY = {("FCALL", "nosave"), ("FCALL", "sigterm"), ("FCALL", "sigint"), ("EXEC", "nosave"), ("EXEC", "sigint")}
ROUNDS = [pytest.param(name, way, "everysec", marks=[pytest.mark.soak] * ((name, way) in SOAK_ONLY)) for name in REQUESTS for way in WAYS]


@expensive
@pytest.mark.parametrize("name, way, policy", [*ROUNDS, ("EVAL", "sigterm", "always")])
def test_a_script_interrupted_by_shutdown_has_no_effect(servers, directory, name, way, policy):
    # A signal ends a server with a busy script only if no snapshot is due.
    save = ("--save", "") if way in ("sigterm", "sigint") else ()
    timeout = () if WAYS[way] is not_saved else ("--shutdown-timeout", "1")
    extra = (*AOF, "--appendfsync", policy, "--busy-reply-threshold", "50", "--repl-diskless-sync-delay", "0", *save, *timeout)
    with run(servers, directory, *extra) as server, servers.slotwise() as replica:
        with server.client() as runner, server.client() as other, server.client() as waiter, replica.client() as copy:
            runner.call("MSET", "from", "100", "to", "0")
            runner.call("FUNCTION", "LOAD", HALF_FUNCTION)
            copy.call("REPLICAOF", "127.0.0.1", str(server.port))
            wait_until(lambda: copy.call("GET", "from") == b"100", 20, "the copy")
            waiter.send("BLPOP", "queue", 0)
            wait_until(lambda: b"blocked_clients:1" in other.call("INFO", "clients"), 10, "the one who waits")
            for request in REQUESTS[name]:
                runner.send(*request)
            wait_until(lambda: bytes(other.call("PING")).startswith(b"BUSY"), 10, "a script over its time")
            refused = other.call("SHUTDOWN")
            assert bytes(refused).startswith(b"BUSY"), f"SHUTDOWN alone is refused: {refused}"
            WAYS[way](server, other)
            wait_until(lambda: not server.alive(), 20, f"the end by {way}")
            for client in (runner, waiter):
                rest = left(client)
                assert b"\nx\r" not in rest and b"*4" not in rest, f"{name}, {way}: nobody hears of the half: {rest}"
            found = copy.call("MGET", "from", "to", "first", "last")
            assert found == [b"100", b"0", None, None], f"{name}, {way}: the replica has {found}"
    assert not os.path.exists(os.path.join(directory, "dump.rdb")), f"{name}, {way}: no snapshot of the half"
    with run(servers, directory, *AOF) as server:
        with server.client() as client:
            found = client.call("MGET", "from", "to", "first", "last"), client.call("EXISTS", "queue")
            assert found == ([b"100", b"0", None, None], 0), f"{name}, {way}: {found}"
        kill(server)


def left(client):
    """What a server has sent until it ended the connection."""
    received = b""
    try:
        while data := client.socket.recv(1 << 16):
            received += data
    except ConnectionError:
        pass
    return received


def test_a_torn_command_is_cut_off_unless_aof_load_truncated_is_no(servers, directory):
    with run(servers, directory, *AOF) as server:
        with server.client() as client:
            for number in range(100):
                client.call("SET", f"k{number}", "value")
        kill(server)
    torn = max(files(directory, "*.incr.aof"), key=os.path.getsize)
    with open(torn, "ab") as file:
        file.write(b"*3\r\n$3\r\nSET\r\n$4\r\nhal")
    said = refusal(servers.slotwise("--dir", directory, *AOF, "--aof-load-truncated", "no"))
    assert "Unexpected end of file" in said
    with run(servers, directory, *AOF) as server:
        with server.client() as client:
            assert client.call("DBSIZE") == 100, "everything but the torn end is there"


@pytest.mark.parametrize("gets_space", [True, False])
def test_appendfsync_always_holds_a_reply_while_the_disk_is_full(servers, gets_space):
    server = servers.slotwise(*AOF, "--appendfsync", "always", "--save", "").start()
    limits, keys = resource.getrlimit(resource.RLIMIT_FSIZE), list("abcd")
    resource.prlimit(server.pid, resource.RLIMIT_FSIZE, (100_000, limits[1]))

    def reports_error():
        with contextlib.suppress(TimeoutError), server.client(timeout=1) as client:  # a request that arrives with the write waits too
            ping, write, status = client.call("PING"), client.call("DEL", "other"), info(client, "aof_last_write_status")
            return status == "err" and ping.startswith(b"MISCONF") and write.startswith(b"MISCONF")
        return False

    with server.client() as writer:
        writer.send("MSET", *(word for key in keys for word in (key, "x" * (200_000 if key == "a" else 1))))
        wait_until(reports_error, 5, "the error by which a Sentinel detects it")
        assert not readable(writer)
        if gets_space:
            resource.prlimit(server.pid, resource.RLIMIT_FSIZE, limits)
            assert writer.read()[0].value() == b"OK"
            server.process.kill()
        else:
            server.process.terminate()
            with pytest.raises(ConnectionError):
                writer.read()
    server.process.wait(30)
    with server.start().client() as client:
        assert client.call("EXISTS", *keys) == (4 if gets_space else 0)


@pytest.mark.shards(2)
def test_turning_the_aof_off_cancels_a_scheduled_rewrite(servers):
    client = servers.slotwise("--rdb-key-save-delay", "600000000").start().client()
    client.must("SET", "k", "v")
    client.must("BGSAVE")
    for appendonly, scheduled in ("yes", 1), ("no", 0):
        client.must("CONFIG", "SET", "appendonly", appendonly)
        assert b"aof_rewrite_scheduled:%d" % scheduled in client.must("INFO", "persistence")
