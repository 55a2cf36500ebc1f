"""Do users get what their rules allow and nothing else, at once on every core, and do their files keep them?"""

import os
import time

import pytest
from process_kit import is_closed, startup_error
from sentinel_kit import new_sentinel
from support import ErrorReply, wait_until

pytestmark = pytest.mark.shards(1, 4)

PLAIN_DEFAULT = b"user default on nopass sanitize-payload ~* &* +@all"


def pairs(flat):
    return dict(zip(flat[::2], flat[1::2]))


def log_of(client, *args):
    return [pairs(entry) for entry in client.must("ACL", "LOG", *args)]


def connect_as(server, user, password="any"):
    client = server.client()
    assert client.call("AUTH", user, password) == b"OK", f"AUTH {user}"
    return client


def file_with(server, name, text):
    path = os.path.join(server.dir, name)
    with open(path, "w") as file:
        file.write(text)
    return path


def test_a_change_is_in_force_on_every_core_when_it_is_answered(server):
    with server.client() as boss:
        boss.must("ACL", "SETUSER", "u", "on", "nopass", "+@all", "~*", "&*")
        clients = [connect_as(server, "u") for _ in range(8)]
        for turn in range(20):
            boss.must("ACL", "SETUSER", "u", "-get" if turn % 2 == 0 else "+get")
            for client in clients:
                reply = client.call("GET", f"key{turn}")
                if turn % 2 == 0:
                    assert reply == b"NOPERM User u has no permissions to run the 'get' command"
                else:
                    assert reply is None
        for client in clients:
            client.close()


def test_clients_of_a_removed_user_are_closed_and_the_remover_reads_the_answer(server):
    with server.client() as boss:
        boss.must("ACL", "SETUSER", "u", "on", "nopass", "+@all", "~*")
        clients = [connect_as(server, "u") for _ in range(6)]
        assert clients[0].call("ACL", "DELUSER", "u", "nobody") == 1
        for client in clients:
            assert is_closed(client), "a client of a removed user goes on"
        assert boss.call("PING") == b"PONG"
        assert boss.call("ACL", "DELUSER", "default") == b"ERR The 'default' user cannot be removed"


def test_keys_of_other_shards_are_checked_in_pipelines_and_answers_keep_their_order(server):
    with server.client() as boss:
        boss.must("ACL", "SETUSER", "u", "on", "nopass", "+@all", "%R~r*", "%W~w*", "~a*")
        client = connect_as(server, "u")
        commands, expected = [], []
        for n in range(300):
            commands += [("SET", f"a{n}", n), ("GET", f"a{n}"), ("GET", f"w{n}"), ("LPUSH", f"w{n}", n), ("GET", f"r{n}")]
            no = b"NOPERM No permissions to access a key"
            expected += [b"OK", str(n).encode(), no, 1, None]
        assert client.pipeline(commands) == expected
        assert client.call("MGET", "a1", "a2", "b") == no
        assert client.call("COPY", "a1", "a2") == 0
        assert client.call("COPY", "r1", "w1") == 0
        assert client.call("COPY", "w1", "r1") == no
        assert client.call("SET", "w1", "x", "GET") == no
        assert len(log_of(boss)) == 10
        assert log_of(boss, 1)[0][b"object"] == b"w1"
        assert log_of(boss, 1)[0][b"reason"] == b"key"


def test_a_queue_is_asked_about_again_when_it_runs(server):
    with server.client() as boss:
        boss.must("ACL", "SETUSER", "u", "on", "nopass", "+@all", "~*")
        client = connect_as(server, "u")
        for keys in (["k1"], ["k1", "k2", "k3", "k4", "k5"]):
            client.must("MULTI")
            for key in keys:
                assert client.call("INCR", key) == b"QUEUED"
                assert client.call("EXISTS", key) == b"QUEUED"
            boss.must("ACL", "SETUSER", "u", "-incr")
            replies = client.call("EXEC")
            for refused, allowed in zip(replies[::2], replies[1::2]):
                assert refused == (b"NOPERM ACLs rules changed between the moment the transaction was accumulated and the EXEC"
                               b" call. This command is no longer allowed for the following reason: no permission to"
                               b" execute the command or subcommand")
                assert allowed == 0
            entry = log_of(boss, 1)[0]
            assert (entry[b"context"], entry[b"object"], entry[b"reason"]) == (b"multi", b"incr", b"command")
            assert b" cmd=exec user=u " in entry[b"client-info"], entry[b"client-info"]
            boss.must("ACL", "SETUSER", "u", "+incr")
        client.must("MULTI")
        boss.must("ACL", "SETUSER", "u", "-incr")
        assert client.call("INCR", "k1") == b"NOPERM User u has no permissions to run the 'incr' command"
        assert client.call("EXEC") == b"EXECABORT Transaction discarded because of previous errors."


def test_denials_are_counted_and_logged_once_a_minute(server):
    with server.client() as boss:
        boss.must("ACL", "SETUSER", "u", "on", ">pw", "+get", "~a")
        start = time.monotonic()
        stranger = server.client()
        wrong = b"WRONGPASS invalid username-password pair or user is disabled."
        for _ in range(3):
            assert stranger.call("AUTH", "u", "no") == wrong
        assert stranger.call("HELLO", "3", "AUTH", "nobody", "no") == wrong
        client = connect_as(server, "u", "pw")
        client.call("GET", "b")
        client.call("DEL", "a")
        client.call("DEL", "a")
        entries = log_of(boss)
        shown = [(e[b"count"], e[b"reason"], e[b"object"], e[b"username"], e[b"entry-id"]) for e in entries]
        assert shown == [
            (2, b"command", b"del", b"u", 3), (1, b"key", b"b", b"u", 2),
            (1, b"auth", b"HELLO", b"nobody", 1), (3, b"auth", b"AUTH", b"u", 0),
        ]
        assert all(0 <= float(e[b"age-seconds"]) < time.monotonic() - start + 1 for e in entries), "the age of a new entry"
        assert all(e[b"timestamp-created"] <= e[b"timestamp-last-updated"] for e in entries), "the order of its times"
        info = boss.must("INFO", "stats")
        for field in (b"auth:4", b"cmd:2", b"key:1", b"channel:0"):
            assert b"acl_access_denied_" + field + b"\r\n" in info, field
        boss.must("CONFIG", "SET", "acllog-max-len", "2")
        client.call("TYPE", "a")
        assert len(log_of(boss)) == 2
        assert boss.call("ACL", "LOG", "RESET") == b"OK"
        assert log_of(boss) == []


def test_requirepass_is_the_default_users_password(server):
    with server.client() as client:
        client.must("CONFIG", "SET", "requirepass", "first")
    boss = server.client()
    assert boss.call("PING") == b"NOAUTH Authentication required."
    assert boss.call("AUTH", "first") == b"OK"
    assert boss.call("CONFIG", "SET", "requirepass", "second") == b"OK"
    assert boss.call("PING") == b"PONG", "who is in stays in"
    with server.client() as other:
        assert isinstance(other.call("AUTH", "first"), ErrorReply), "the old password"
        assert other.call("AUTH", "default", "second") == b"OK"
    assert boss.call("ACL", "SETUSER", "default", ">third") == b"OK"
    with server.client() as other:
        assert other.call("AUTH", "third") == b"OK"
    waiting = server.client()
    assert boss.call("CONFIG", "SET", "requirepass", "") == b"OK"
    assert boss.call("ACL", "LIST") == [PLAIN_DEFAULT]
    assert waiting.call("PING") == b"PONG", "nobody needs a password any more"
    assert isinstance(waiting.call("AUTH", "x"), ErrorReply), "AUTH without a password to prove"


def test_an_acl_file_is_loaded_saved_and_loaded_anew_whole_or_not_at_all(servers):
    server = servers.slotwise("--aclfile", "users.acl")
    path = file_with(server, "users.acl", "user alice on nopass ~a* +@all\n\nuser bob on >pw +get ~b (+set %W~w*)\n")
    with server, server.client() as boss:
        assert [line.split()[1] for line in boss.must("ACL", "LIST")] == [b"alice", b"bob", b"default"]
        alice = connect_as(server, "alice")
        boss.must("ACL", "SETUSER", "eve", "on", "nopass", "allcommands", "-debug", "&c", "%R~x")
        before = boss.must("ACL", "LIST")
        assert boss.call("ACL", "SAVE") == b"OK"
        with open(path, "rb") as file:
            assert file.read() == b"".join(line + b"\n" for line in before)
        assert os.listdir(server.dir).count("users.acl") == 1
        with open(path, "a") as file:
            file.write("user carl on +nosuch\nuser alice off\n")
        reply = boss.call("ACL", "LOAD")
        assert isinstance(reply, ErrorReply) and b"Duplicate user 'alice' found on line" in reply, reply
        assert b"users.acl:5: Error in applying operation '+nosuch': Unknown command or category name in ACL. " in reply, reply
        assert reply.endswith(b"no change to the previously active ACL rules was performed"), reply
        assert boss.must("ACL", "LIST") == before
        assert alice.call("PING") == b"PONG"
        file_with(server, "users.acl", "user alice on nopass ~a* +@all\n")
        assert boss.call("ACL", "LOAD") == b"OK"
        assert [line.split()[1] for line in boss.must("ACL", "LIST")] == [b"alice", b"default"]
        assert alice.call("PING") == b"PONG"


APP = "user app on nopass ~* &* +@all\n"


def with_acl_file(server, text):
    server.command += ["--aclfile", file_with(server, "users.acl", text)]
    return server.start()


def load(server, text):
    file_with(server, "users.acl", text)
    with server.client() as client:
        client.must("ACL", "LOAD")


@pytest.mark.parametrize("kind", ["s", "r8"])
def test_acl_load_interrupts_no_client_of_a_remaining_user(servers, kind):
    server = with_acl_file(servers.of_kind(kind, "--repl-diskless-sync-delay", "0"), APP)
    servers.of_kind(kind, "--replicaof", "127.0.0.1", str(server.port), "--masteruser", "app", "--masterauth", "any").start()
    boss, subscriber, worker, queuing, monitor = (connect_as(server, "app") for _ in range(5))
    subscriber.must("SUBSCRIBE", "events")
    worker.send("BLPOP", "jobs", 0)
    queuing.pipeline([("WATCH", "key"), ("MULTI",), ("INCR", "key")])
    monitor.must("MONITOR")
    wait_until(lambda: all(text in boss.must("INFO") for text in (b"state=online", b"blocked_clients:1")), 30, "the replica and the worker")

    def connections():
        return {line.split()[0] for line in boss.must("CLIENT", "LIST").splitlines() if b" user=app " in line}

    before = connections()
    for text in (APP, "user added on\n" + APP.replace("nopass", ">rotated"), "user app off ~key ~jobs &ev* +@all\n"):
        load(server, text)
        assert connections() == before and len(before) == 6, text
    assert boss.call("GET", "other").startswith(b"NOPERM")
    assert boss.pipeline([("PUBLISH", "events", "news"), ("LPUSH", "jobs", "job"), ("WAIT", 1, 0)]) == [1, 1, 1]
    assert subscriber.read()[0].value() == [b"message", b"events", b"news"]
    assert worker.read()[0].value() == [b"jobs", b"job"]
    assert queuing.call("EXEC") == [1]
    load(server, "")
    assert all(map(is_closed, (boss, subscriber, worker, queuing)))
    with server.client() as client:
        wait_until(lambda: b" user=app " not in client.must("CLIENT", "LIST"), 10, "the deleted user's replica to be closed")


@pytest.mark.parametrize("kind", ["s", "r8"])
def test_acl_load_revokes_permissions_of_connected_clients(servers, kind):
    server = with_acl_file(servers.of_kind(kind), APP)
    boss, (worker, queuing, *subscribers) = server.client(), (connect_as(server, "app") for _ in range(5))
    for subscriber, command in zip(subscribers, ("SUBSCRIBE", "PSUBSCRIBE", "SSUBSCRIBE")):
        subscriber.must(command, "events")
    queuing.pipeline([("MULTI",), ("INCR", "key")])
    worker.send("BLPOP", "jobs", 0)
    wait_until(lambda: b"blocked_clients:1" in boss.must("INFO"), 10, "the worker to block")
    load(server, "user app on nopass ~other &other +@all -incr\n")
    assert all(map(is_closed, subscribers))
    assert queuing.call("EXEC")[0].startswith(b"NOPERM ACLs rules changed")
    boss.must("LPUSH", "jobs", "job")
    assert worker.read()[0].value() == b"NOPERM No permissions to access a key"
    assert boss.call("LLEN", "jobs") == 1


@pytest.mark.parametrize("kind", ["s", "r8"])
@pytest.mark.parametrize("change", ["ACL LOAD", "ACL SETUSER app resetchannels"])
def test_a_subscriber_that_revokes_its_own_channel_gets_the_reply_first(servers, kind, change):
    server = with_acl_file(servers.of_kind(kind), APP)
    with server.client(resp=3) as client:
        client.pipeline([("AUTH", "app", "any"), ("SUBSCRIBE", "events")])
        file_with(server, "users.acl", APP.replace("&*", "&other"))
        assert client.call(*change.split()) == b"OK"
        assert is_closed(client)


@pytest.mark.shards(1)
def test_acl_load_on_a_sentinel_closes_only_clients_of_deleted_users(servers):
    sentinel = with_acl_file(new_sentinel("s", ""), APP + APP.replace("app", "deleted"))
    kept, deleted = connect_as(sentinel, "app"), connect_as(sentinel, "deleted")
    kept.must("SUBSCRIBE", "+switch-master")
    load(sentinel, APP)
    assert is_closed(deleted) and not is_closed(kept)


@pytest.mark.shards(4)
@pytest.mark.parametrize(("extra", "text", "words"), [
    (("--aclfile", "users.acl"), "user alice on\nuser alice on\n", "Duplicate user 'alice' found on line 2"),
    (("--aclfile", "users.acl"), "nonsense\n", "users.acl:1 should start with user keyword"),
    (("--aclfile", "users.acl"), "user alice on >secret allkyes\n", "users.acl:1: Error in applying operation 'allkyes': Syntax error"),
    (("--aclfile", "users.acl"), "user alice on > secret\n", "users.acl:1: Syntax error"),
    (("--aclfile", "missing.acl"), "", "missing.acl"),
    (("--user", "foo", "--user", "foo"), "", "Duplicate user"),
    (("--user", "foo", "on", "nonsense"), "", "Syntax error"),
], ids=["duplicate in file", "bad line", "misspelled rule", "detached password", "missing file", "duplicate option", "bad rule"])
def test_a_bad_acl_file_or_user_line_stops_the_start(servers, extra, text, words):
    server = servers.slotwise(*extra)
    file_with(server, "users.acl", text)
    startup_error(server)
    assert words in server.log_tail()


@pytest.mark.shards(4)
@pytest.mark.parametrize("file, line", [
    *((file, f"user alice on {rules}") for file in ("users.acl", "start.conf") for rules in ("hunter2", "#hunter2", "(+nosuch >hunter2)")),
    ("users.acl", "user alice\ton\t>hunter2"), ("start.conf", 'user alice on ">hunter2'), ("start.conf", "requirepass my hunter2"),
])
def test_a_mistyped_password_is_not_logged(servers, file, line):
    server = servers.slotwise("--aclfile" if file == "users.acl" else "--include", file)
    file_with(server, file, line + "\n")
    startup_error(server)
    assert "hunter2" not in server.log_tail()
    assert any(place in server.log_tail() for place in ("users.acl:1", "'alice'", "(redacted)"))


def test_users_of_a_configuration_are_rewritten_into_it(servers):
    first = servers.slotwise()
    path = file_with(first, "start.conf", "user alice on nopass ~a* +@all -flushall\n# mine\n")
    first.command.insert(1, path)
    with first, first.client() as boss:
        boss.must("ACL", "SETUSER", "bob", "on", ">pw", "+get", "(+set ~b)")
        boss.must("ACL", "SETUSER", "default", "-flushdb")
        assert boss.call("CONFIG", "REWRITE") == b"OK"
        users = boss.must("ACL", "LIST")
        with open(path, "rb") as file:
            text = file.read()
        for line in users:
            assert line + b"\n" in text, f"{line} is not in {text}"
        second = servers.slotwise()
        second.command.insert(1, file_with(second, "again.conf", text.decode()))
        second.command.remove("--dir")
        second.command.remove(second.dir)
        with second, second.client() as client:
            assert client.must("ACL", "LIST") == users
            assert client.call("FLUSHDB") == b"NOPERM User default has no permissions to run the 'flushdb' command"


def test_new_users_may_use_the_channels_that_the_configuration_says(server):
    with server.client() as boss:
        boss.must("ACL", "SETUSER", "a")
        boss.must("CONFIG", "SET", "acl-pubsub-default", "allchannels")
        boss.must("ACL", "SETUSER", "b")
        boss.must("ACL", "SETUSER", "a", "on")
        shown = {name: pairs(boss.must("ACL", "GETUSER", name))[b"channels"] for name in ("a", "b")}
        assert shown == {"a": b"", "b": b"&*"}


def test_clients_are_listed_and_killed_by_user(server):
    with server.client() as boss:
        boss.must("ACL", "SETUSER", "u", "on", "nopass", "+@all")
        client = connect_as(server, "u")
        assert b" user=u " in client.must("CLIENT", "LIST"), "CLIENT LIST names the user"
        assert boss.call("CLIENT", "KILL", "USER", "nobody") == b"ERR No such user 'nobody'"
        assert boss.call("CLIENT", "KILL", "USER", "u") == 1
        wait_until(lambda: b" user=u " not in boss.must("CLIENT", "LIST"), 5, "the client's end")
        assert is_closed(client), "a killed client goes on"


def test_a_user_that_is_off_keeps_its_clients_but_gets_no_new_ones(server):
    with server.client() as boss:
        boss.must("ACL", "SETUSER", "u", "on", "nopass", "+@all", "~*")
        client = connect_as(server, "u")
        boss.must("ACL", "SETUSER", "u", "off")
        assert client.call("GET", "x") is None
        with server.client() as other:
            assert isinstance(other.call("AUTH", "u", "x"), ErrorReply), "AUTH as a user that is off"
        boss.must("ACL", "SETUSER", "default", "off")
        with server.client() as other:
            assert other.call("PING") == b"NOAUTH Authentication required."
        assert boss.call("PING") == b"PONG"


def test_changes_from_many_clients_all_happen(server):
    clients = [server.client() for _ in range(6)]
    for n, client in enumerate(clients):
        for m in range(20):
            client.send("ACL", "SETUSER", f"u{n}-{m}", "on", "nopass", "+get", f"~{n}:*")
    for client in clients:
        for _ in range(20):
            assert client.read()[0].value() == b"OK"
    assert len(clients[0].must("ACL", "USERS")) == 121
    names = [f"u{n}-{m}" for n in range(6) for m in range(20)]
    assert clients[1].must("ACL", "DELUSER", *names) == 120
    for client in clients:
        assert client.must("ACL", "LIST") == [PLAIN_DEFAULT]


def test_subscribers_that_lose_their_channel_are_closed_and_others_are_not(server):
    with server.client() as boss:
        no = b"NOPERM No permissions to access a channel"
        for name, command, channel in (("a", "SUBSCRIBE", "foo:1"), ("b", "PSUBSCRIBE", "bar:*"), ("c", "SSUBSCRIBE", "foo:2")):
            boss.must("ACL", "SETUSER", name, "on", "nopass", "+@all", "&foo:*", "&bar:*")
            kept, lost = connect_as(server, name), connect_as(server, name)
            assert lost.call("PUBLISH", "zap", "x") == no
            assert lost.call(command, "zap") == no
            for client in (kept, lost):
                client.send(command, channel if client is lost else "bar:*")
                assert client.read()[0].value()[0] == command.lower().encode(), "the confirmation"
            boss.must("ACL", "SETUSER", name, "&more")
            boss.must("CLIENT", "LIST")
            boss.must("ACL", "SETUSER", name, "resetchannels", "&bar:*", "&more")
            assert not is_closed(kept), f"a client that keeps its channel is closed after {command}"
            if command == "PSUBSCRIBE":
                boss.must("ACL", "SETUSER", name, "resetchannels", "&foo:*")
            assert is_closed(lost), f"a client goes on listening after {command}"


def test_a_blocked_client_that_loses_its_key_reads_why(server):
    with server.client() as boss:
        boss.must("ACL", "SETUSER", "u", "on", "nopass", "+@all", "~*")
        client = connect_as(server, "u")
        for key in ("k1", "k2", "k3", "k4"):
            client.send("BLPOP", key, "0")
            wait_until(lambda: b"blocked_clients:1" in boss.must("INFO", "clients"), 5, "the block")
            boss.must("ACL", "SETUSER", "u", "resetkeys")
            boss.must("LPUSH", key, "x")
            assert client.read()[0].value() == b"NOPERM No permissions to access a key"
            assert boss.call("LLEN", key) == 1
            boss.must("ACL", "SETUSER", "u", "~*")
            assert client.call("LPOP", key) == b"x"
        info = boss.must("INFO", "commandstats")
        assert b"cmdstat_blpop:calls=0," in info and b"rejected_calls=4,failed_calls=0" in info, info


def test_scripts_run_what_their_caller_may(server):
    with server.client() as boss:
        boss.must("ACL", "SETUSER", "u", "on", "nopass", "+eval", "+get", "~a*")
        client = connect_as(server, "u")
        for n in range(5):
            assert client.call("EVAL", "return redis.call('get', KEYS[1])", "1", f"a{n}") is None
        reply = client.call("EVAL", "return redis.call('incr', 'a')", "0")
        assert b"ACL failure in script: User u has no permissions to run the 'incr' command" in reply, reply
        reply = client.call("EVAL", "return redis.pcall('get', 'b').err", "0")
        assert b"ACL failure in script: No permissions to access a key" in reply, reply
        check = "return {redis.acl_check_cmd('get', 'a') and 1 or 0, redis.acl_check_cmd('get', 'b') and 1 or 0}"
        assert client.call("EVAL", check, "0") == [1, 0]
        shown = [(e[b"context"], e[b"object"]) for e in log_of(boss)]
        assert shown == [(b"lua", b"b"), (b"lua", b"incr")]
        assert b" cmd=eval user=u " in log_of(boss, 1)[0][b"client-info"], "who called the script"
