"""Is a script one step for everybody, whatever keys it touches, and does the server live while one runs too long?"""

import binascii
import contextlib
import random
import re
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from process_kit import cpu_seconds
from support import readable, wait_until
from threshold_kit import clients_on_core, key_on_shard

pytestmark = pytest.mark.shards(1, 4)


def text(reply):
    """A reply as text, errors too."""
    return reply.decode() if isinstance(reply, bytes) else str(reply)


# --- one step ---------------------------------------------------------------------------------------------------------

ACCOUNTS = 40

TRANSFERS = [
    # Undeclared keys, plainly.
    """local a, b = 'acc:' .. ARGV[1], 'acc:' .. ARGV[2]
       redis.call('DECRBY', a, ARGV[3]) redis.call('INCRBY', b, ARGV[3]) return 1""",
    # Within pcall, after a command that fails.
    """local ok = pcall(function()
         redis.pcall('LPUSH', 'acc:' .. ARGV[1], 'x')
         redis.call('DECRBY', 'acc:' .. ARGV[1], ARGV[3]) redis.call('INCRBY', 'acc:' .. ARGV[2], ARGV[3])
       end) return ok and 1 or 0""",
    # Within a comparator, which cannot yield.
    """local done = false
       local t = {3, 1, 2}
       table.sort(t, function(x, y)
         if not done then done = true
           redis.call('DECRBY', 'acc:' .. ARGV[1], ARGV[3]) redis.call('INCRBY', 'acc:' .. ARGV[2], ARGV[3]) end
         return x < y end)
       return 1""",
    # Declared keys, and a coroutine.
    """local co = coroutine.wrap(function()
         redis.call('DECRBY', KEYS[1], ARGV[3]) coroutine.yield() redis.call('INCRBY', KEYS[2], ARGV[3]) end)
       co() co() return 1""",
]


def test_transfers_by_undeclared_keys_are_seen_whole_or_not_at_all(server, seed, size):
    with server.client() as client:
        client.call("MSET", *[word for n in range(ACCOUNTS) for word in (f"acc:{n}", 1000)])

    def transfer(number):
        rng = random.Random(f"{seed} {number}")
        with server.client() as client:
            for _ in range(size(150, 5000)):
                a, b = rng.sample(range(ACCOUNTS), 2)
                script = rng.choice(TRANSFERS)
                keys = [f"acc:{a}", f"acc:{b}"] if "KEYS[1]" in script else []
                assert client.call("EVAL", script, len(keys), *keys, a, b, rng.randrange(1, 10)) == 1

    def read():
        with server.client() as client:
            for _ in range(size(75, 2500)):
                values = client.transaction([("GET", f"acc:{n}") for n in range(ACCOUNTS)])
                assert sum(int(value) for value in values) == 1000 * ACCOUNTS
                by_script = client.call("EVAL", """local s = 0
                    for n = 0, ARGV[1] - 1 do s = s + redis.call('GET', 'acc:' .. n) end return s""", 0, ACCOUNTS)
                assert by_script == 1000 * ACCOUNTS

    with ThreadPoolExecutor(10) as pool:
        for job in [pool.submit(read) for _ in range(2)] + [pool.submit(transfer, number) for number in range(8)]:
            job.result()


def test_nothing_is_seen_of_what_a_script_did_before_it_left_the_shards_of_its_keys(servers):
    """Each script is new, so that none is known to reach further than its keys; most do."""
    script = """redis.call('INCR', KEYS[1]) redis.call('RPUSH', KEYS[2], ARGV[1]) redis.call('DEL', KEYS[3])
        redis.call('PUBLISH', 'news', ARGV[1]) redis.pcall('SET', 'far:' .. ARGV[1], 'x') return redis.call('GET', KEYS[1]) -- %d"""
    options = ("--notify-keyspace-events", "KEA", "--appendonly", "yes", "--enable-debug-command", "yes")
    with servers.slotwise(*options) as server:
        client, listener, monitor, reader = (server.client(), server.client(), server.client(), server.client(resp=3))
        client.call("SET", "{t}n", 0)
        client.call("RPUSH", "{t}list", *range(5000))
        for word in ("news", "__keyevent@0__:incrby", "__keyevent@0__:rpush", "__keyevent@0__:del"):
            listener.call("SUBSCRIBE", word)
        assert monitor.call("MONITOR") == b"OK"
        rounds = 24
        for n in range(rounds):
            client.call("SET", "{t}gone", n)
            reader.call("CLIENT", "TRACKING", "ON")
            assert reader.call("GET", "{t}n") == str(n).encode()
            assert client.call("EVAL", script % n, 3, "{t}n", "{t}list", "{t}gone", n) == str(n + 1).encode(), "the first attempt is gone"
            invalid = reader.read()[0].value()
            assert invalid == [b"invalidate", [b"{t}n"]], "who has read the key is told"
            assert [listener.read()[0].value()[1:] for _ in range(4)] == \
                [
                [b"__keyevent@0__:incrby", b"{t}n"], [b"__keyevent@0__:rpush", b"{t}list"],
                [b"__keyevent@0__:del", b"{t}gone"], [b"news", str(n).encode()]]
            lines = []
            while not lines or b'"GET" "{t}n"' not in lines[-1] or b"lua" not in lines[-1]:
                lines.append(monitor.read()[0].value())
            assert sum(b'"INCR"' in line and b" lua]" in line for line in lines) == 1, "MONITOR shows what stays"
        assert client.call("LLEN", "{t}list") == 5000 + rounds
        assert client.call("DBSIZE") == 2 + rounds
        digest = client.call("DEBUG", "DIGEST")
        assert client.call("DEBUG", "LOADAOF") == b"OK"
        assert client.call("DEBUG", "DIGEST") == digest, "the append-only files say the same"


def test_replicas_and_files_agree_with_scripts_that_leave_the_shards_of_their_keys(servers, seed):
    script = """for place = 1, #ARGV do
        local key = ARGV[place]
        redis.call('INCR', key) redis.call('RPUSH', 'list:' .. key, key) redis.call('PEXPIRE', key, 1000000)
        if place == 2 then redis.call('SELECT', 3) redis.call('SADD', 'set:' .. key, place) redis.call('SELECT', 0) end
        redis.call('PUBLISH', 'news', key)
    end return #ARGV -- %d"""
    debug = ("--enable-debug-command", "yes")
    with servers.slotwise("--appendonly", "yes", "--repl-diskless-sync-delay", "0", *debug) as primary:  # saves 5 s
        with servers.slotwise("--replicaof", f"127.0.0.1 {primary.port}", *debug) as replica:
            client, follower = primary.client(), replica.client()
            wait_until(lambda: b"master_link_status:up" in follower.call("INFO", "replication"), 20, "the replica")

            def run(number):
                random_of, own = random.Random(f"{seed} {number}"), primary.client()
                for n in range(80):
                    keys = [f"key:{random_of.randrange(12)}" for _ in range(random_of.randrange(1, 5))]
                    declared = keys[:random_of.randrange(0, 3)]
                    assert own.call("EVAL", script % (1000 * number + n // 2), len(declared), *declared, *keys) == len(keys)

            with ThreadPoolExecutor(4) as pool:
                list(pool.map(run, range(4)))
            digest = client.call("DEBUG", "DIGEST")
            wait_until(lambda: follower.call("DEBUG", "DIGEST") == digest, 10, "the replica to have the same data")
        assert client.call("DEBUG", "LOADAOF") == b"OK"
        assert client.call("DEBUG", "DIGEST") == digest, "the append-only files say the same"


def test_a_script_that_runs_on_the_core_of_its_keys_knows_its_client(servers):
    script = """local number = redis.call('INCR', KEYS[1])
        local other = redis.pcall('GETDEL', '{' .. KEYS[1] .. '}')
        return {number, other and other.err or 'read'}"""
    with servers.slotwise("--borrow", "no") as server:
        admin, monitor = server.client(), server.client()
        admin.call("ACL", "SETUSER", "few", "on", ">few", "+@all", "~n:*")
        clients = [server.client() for _ in range(6)]
        for client in clients[3:]:
            assert client.call("AUTH", "few", "few") == b"OK"
            assert client.call("SELECT", 2) == b"OK"
        assert monitor.call("MONITOR") == b"OK"
        for turn in range(10):
            keys = [f"n:{number * 40 + turn}" for number in range(6)]
            for key, client in zip(keys, clients):
                client.send("EVAL", script, 1, key)
            replies = [client.read()[0].value() for client in clients]
            for number, reply in enumerate(replies):
                last = b"read" if number < 3 else b"ERR ACL failure in script: No permissions to access a key"
                assert reply == [1, last]
            for key in keys:
                assert admin.call("SELECT", 0 if int(key[2:]) < 120 else 2) == b"OK"
                assert admin.call("GET", key) == b"1"
        lines = []
        while sum(b'"EVAL"' in line for line in lines) < 60 or sum(b"lua]" in line and b'"INCR"' in line for line in lines) < 60:
            lines.append(monitor.read()[0].value())
        evals = [at for at, line in enumerate(lines) if b'"EVAL"' in line]
        assert all(b"lua]" in lines[at + 1] and b'"INCR"' in lines[at + 1] for at in evals), "a script's commands follow it"


def test_a_script_in_a_transaction_is_part_of_it(server):
    with server.client() as client, server.client() as other:
        client.call("MULTI")
        client.call("EVAL", "return redis.call('SET', KEYS[1], ARGV[1])", 1, "a", "1")
        client.call("EVAL", "redis.call('SET', 'b', '2') return redis.call('DBSIZE')", 0)
        client.call("GET", "b")
        assert client.call("EXEC") == [b"OK", 2, b"2"]
        client.call("WATCH", "w")
        other.call("EVAL", "return redis.call('SET', 'w', '1')", 0)
        client.call("MULTI")
        client.call("GET", "w")
        assert client.call("EXEC") is None, "a script breaks a watch"


def test_commands_about_all_keys_see_all_of_them(server):
    with server.client() as client:
        client.call("MSET", *[word for n in range(300) for word in (f"k{n}", n)])
        assert client.call("EVAL", "return redis.call('DBSIZE')", 0) == 300
        assert client.call("EVAL", "return #redis.call('KEYS', '*')", 0) == 300
        seen = client.call("EVAL", """local c, n = '0', 0
            repeat local r = redis.call('SCAN', c, 'COUNT', 50) c = r[1] n = n + #r[2] until c == '0'
            return n""", 0)
        assert seen == 300
        assert client.call("EVAL", "return redis.call('RANDOMKEY')", 0).startswith(b"k"), "RANDOMKEY gives a key"
        assert client.call("EVAL", "redis.call('FLUSHALL') return redis.call('DBSIZE')", 0) == 0


def test_time_stands_still_in_a_script(server):
    with server.client() as client:
        reply = client.call("EVAL", """redis.call('SET', 'k', 'v', 'PX', 1)
            for i = 1, 300000 do local x = i * 2 end
            return {redis.call('GET', 'k'), redis.call('EXISTS', 'k')}""", 0)
        assert reply == [b"v", 1]


def test_time_stands_still_in_a_script_until_it_is_over_its_time(servers):
    with servers.slotwise("--busy-reply-threshold", "600000") as server, server.client() as client:
        assert client.call("EVAL", """local first = redis.call('TIME')
            for i = 1, 100000 do local x = i * 2 end
            local last = redis.call('TIME')
            return first[1] == last[1] and first[2] == last[2]""", 0) == 1
        client.must("CONFIG", "SET", "busy-reply-threshold", 100)
        assert client.call("EVAL", """local function now() local t = redis.call('TIME') return t[1] * 1000000 + t[2] end
            redis.call('SET', 'k', 'v', 'PX', 1)
            local first = now()
            while now() - first < 300000 do end
            return redis.call('GET', 'k')""", 0) == b"v", "it ends, and a key that it has seen is still there"


# --- what all cores know ----------------------------------------------------------------------------------------------

def test_a_cached_script_is_known_on_every_core_at_once_and_so_is_its_end(servers, seed):
    server = servers.slotwise("--move-clients", "no").start()  # keeps clients on every core
    rng = random.Random(seed)
    clients = [server.client() for _ in range(8)]
    for round_ in range(30):
        script = f"return {round_}"
        sha = rng.choice(clients).call("SCRIPT", "LOAD", script)
        for client in clients:
            assert client.call("EVALSHA", sha, 0) == round_
            assert client.call("SCRIPT", "EXISTS", sha, "0" * 40) == [1, 0]
        assert rng.choice(clients).call("SCRIPT", "FLUSH") == b"OK"
        for client in clients:
            assert text(client.call("EVALSHA", sha, 0)).startswith("NOSCRIPT"), "a flushed script is gone"


def test_a_library_is_known_on_every_core_at_once_and_so_is_its_end(servers, seed):
    server = servers.slotwise("--move-clients", "no").start()  # keeps clients on every core
    rng = random.Random(seed)
    clients = [server.client() for _ in range(8)]
    clients[0].call("FUNCTION", "FLUSH")
    for round_ in range(15):
        code = f"#!lua name=lib\nredis.register_function('f', function(keys, args) return {round_} end)"
        assert rng.choice(clients).call("FUNCTION", "LOAD", "REPLACE", code) == b"lib"
        for client in clients:
            assert client.call("FCALL", "f", 0) == round_
    payload = clients[1].call("FUNCTION", "DUMP")
    assert clients[2].call("FUNCTION", "DELETE", "lib") == b"OK"
    for client in clients:
        assert text(client.call("FCALL", "f", 0)) == "ERR Function not found"
    assert clients[3].call("FUNCTION", "RESTORE", payload) == b"OK"
    for client in clients:
        assert "write flag" in text(client.call("FCALL_RO", "f", 0)), "it has not said that it only reads"
        assert client.call("FCALL", "F", 0) == 14
    assert text(clients[4].call("FUNCTION", "RESTORE", payload)).startswith("ERR Library lib already exists"), "APPEND refuses"
    clients[0].call("FUNCTION", "FLUSH")


def test_a_library_whose_name_is_taken_is_refused_before_its_code_runs(server):
    with server.client() as client:
        code = "#!lua name=taken\nredis.register_function('f', function() return 1 end)"
        client.call("FUNCTION", "FLUSH")
        assert client.call("FUNCTION", "LOAD", code) == b"taken"
        for other in ("x = 1", "", "this is no Lua"):
            reply = client.call("FUNCTION", "LOAD", f"#!lua name=taken\n{other}")
            assert text(reply) == "ERR Library 'taken' already exists"
        assert "nonexistent" in text(client.call("FUNCTION", "LOAD", "REPLACE", "#!lua name=taken\nx = y")), "now it runs"
        client.call("FUNCTION", "FLUSH")


def test_who_has_asked_for_the_debugger_does_not_write_by_the_next_script(server):
    missing = "ERR the Lua debugger is not available in Slotwise, see docs/compatibility.md"
    with server.client() as client, server.client() as other:
        for mode in ("YES", "sync"):
            assert text(client.call("SCRIPT", "DEBUG", mode)) == missing
            assert other.call("EVAL", "return redis.call('DEL', 'debugged')", 0) == 0, "other clients are not concerned"
            assert text(client.call("EVAL", "return redis.call('SET', KEYS[1], '1')", 1, "debugged")) == missing
            assert client.call("EXISTS", "debugged") == 0
            assert client.call("EVAL", "return 1", 0) == 1, "once is enough"
        client.call("SCRIPT", "DEBUG", "YES")
        assert client.call("SCRIPT", "DEBUG", "NO") == b"OK"
        assert client.call("EVAL", "return 1", 0) == 1


# --- scripts that run long --------------------------------------------------------------------------------------------

def keys_by_shard(shards, count=3):
    """Some keys of each shard."""
    found = [[] for _ in range(shards)]
    for number in range(100 * shards * count):
        key = f"key:{number}"
        found[binascii.crc_hqx(key.encode(), 0) % 16384 % shards].append(key)
    return [keys[:count] for keys in found]


@pytest.mark.min_shards(2)
def test_a_script_that_never_ends_holds_up_only_its_own_core_and_shard(servers, shards, size):
    rounds = size(1, 3)
    keys = keys_by_shard(shards)
    for own in range(min(shards, 3)):
        others = [names for shard, names in enumerate(keys) if shard != own]
        with servers.slotwise("--busy-reply-threshold", "0", "--move-clients", "no") as server:
            cores = {client: b" io-thread=%d " % own in client.call("CLIENT", "INFO") for client in (server.client() for _ in range(4 * shards))}
            runner = next(client for client, is_on_own in cores.items() if is_on_own)
            clients = [client for client, is_on_own in cores.items() if not is_on_own]
            before = cpu_seconds(server.pid)
            runner.send("EVAL", "redis.call('SET', KEYS[1], 'half') while true do end", 1, keys[own][0])
            wait_until(lambda: cpu_seconds(server.pid) > before + 0.05, 10, "the script to spin")
            waiting = clients.pop()
            waiting.send("GET", keys[own][0])
            for round_ in range(rounds):
                for client in clients:
                    assert client.call("PING") == b"PONG"
                    value = f"{round_}.{id(client)}".encode()
                    for one, other, counter in others:
                        assert client.pipeline([("SET", one, value), ("GET", one)]) == [b"OK", value]
                        assert client.transaction([("SET", other, value), ("GET", other)]) == [b"OK", value]
                        client.call("INCR", counter)
                    assert client.call("MGET", *[one for one, _, _ in others]) == [value] * len(others)
            for _, _, counter in others:
                assert clients[0].call("GET", counter) == str(rounds * len(clients)).encode()
            assert not readable(runner), "the script runs on"
            if readable(waiting):
                assert waiting.read()[0].value() is None, "it came before the script"


def test_what_has_waited_for_a_long_script_runs_after_it(servers, shards, size):
    keys = keys_by_shard(shards)
    with servers.slotwise("--busy-reply-threshold", "0") as server:
        clients = [server.client() for _ in range(3 * shards)]
        runner = clients.pop()
        for round_ in range(2 * shards):
            own = keys[round_ % shards]
            everywhere = [shard[1] for shard in keys]
            runner.send("EVAL", """redis.call('SET', KEYS[1], 'half')
                local first = os.clock() while os.clock() - first < tonumber(ARGV[2]) do redis.call('GET', KEYS[1]) end
                redis.call('SET', KEYS[1], ARGV[1]) return ARGV[1]""", 1, own[0], round_, size(0.08, 0.3))
            time.sleep(0.02)  # usually the script comes first; either order is valid
            for number, client in enumerate(clients):
                # What needs the script's shard stands before, between and behind what does not.
                client.send("GET", own[0])
                client.send("INCR", own[2])
                for shard in keys:
                    client.send("SET", shard[1], number)
                client.send("MGET", *everywhere)
                client.send("EVAL", "return redis.call('INCR', KEYS[1])", 1, own[2])
                client.send("MSET", *[word for key in everywhere for word in (key, number)])
                client.send("GET", own[0])
            assert runner.read()[0].value() == str(round_).encode()
            for client in clients:
                replies = [client.read()[0].value() for _ in range(6 + len(keys))]
                assert replies[0] != b"half" and replies[-1] != b"half", "nobody sees half of the script"
                assert replies[2:2 + len(keys)] == [b"OK"] * len(keys)
                assert replies[-3] > replies[1], "the client's requests run in their order"
            assert clients[0].call("GET", own[0]) == str(round_).encode()
            assert clients[0].call("GET", own[2]) == str(2 * len(clients) * (1 + round_ // shards)).encode()


def test_a_command_that_a_script_calls_is_not_charged_with_what_the_script_computes(servers):
    with servers.slotwise() as server, server.client() as client:
        client.call("EVAL", "local first = os.clock() while os.clock() - first < 0.3 do end return redis.call('GET', KEYS[1])", 1, "k")
        spent = {name: int(re.search(rf"cmdstat_{name}:calls=1,usec=(\d+)", text(client.call("INFO", "commandstats")))[1])
                 for name in ("eval", "get")}
        assert spent["eval"] - spent["get"] > 150_000, f"microseconds: {spent}"


# --- scripts that run too long ----------------------------------------------------------------------------------------

def test_a_script_over_its_time_leaves_every_client_an_answer_and_can_be_killed(servers):
    with servers.slotwise("--busy-reply-threshold", "150") as server:
        clients = [server.client() for _ in range(8)]
        runner = clients[0]
        for loop in ("while true do end", "while true do pcall(function() while true do end end) end"):
            runner.send("EVAL", loop, 0)
            runner.send("PING")
            wait_until(lambda: text(clients[1].call("PING")).startswith("BUSY"), 10, "the script is over its time")
            for client in clients[1:]:
                assert text(client.call("GET", f"key:{id(client)}")).startswith("BUSY"), "GET is refused"
                assert client.call("MULTI") == b"OK"
                assert text(client.call("SET", "a", "b")).startswith("BUSY"), "a command is not queued"
                assert text(client.call("EXEC")).startswith("EXECABORT"), "EXEC gives up"
            with server.client() as late:
                assert text(late.call("GET", "x")).startswith("BUSY"), "one that comes later is refused too"
            assert text(clients[2].call("FUNCTION", "KILL")).startswith("BUSY"), "FUNCTION KILL is not for scripts"
            assert clients[3].call("SCRIPT", "KILL") == b"OK"
            assert "killed by user" in text(runner.read()[0].value()), "the script ends by an error"
            assert runner.read()[0].value() == b"PONG"
            for client in clients:
                assert client.call("PING") == b"PONG"
            assert text(clients[4].call("SCRIPT", "KILL")).startswith("NOTBUSY"), "nothing is left to kill"


@pytest.mark.shards(4)
def test_one_script_kill_ends_the_busy_scripts_of_all_cores(servers):
    with servers.slotwise("--busy-reply-threshold", "5000", "--move-clients", "no") as server:  # both must start within it
        runners, killer = [server.client() for _ in range(2)], server.client()
        for runner in runners:
            runner.must("SCRIPT", "LOAD", "while true do end")  # an unknown script might publish, so it would wait for the busy core
        for runner in runners:
            runner.send("EVAL", "while true do end", 0)
        wait_until(lambda: server.log_tail().count("Slow script detected") == 2, 10, "both scripts are over their time")
        assert text(killer.call("DBSIZE")).startswith("BUSY")
        assert killer.call("SCRIPT", "KILL") == b"OK"
        for runner in runners:
            assert "killed by user" in text(runner.read()[0].value())
        assert killer.call("DBSIZE") == 0


@pytest.mark.shards(4)
@pytest.mark.parametrize("aof", ["no", "yes"])
def test_a_pipeline_that_waits_for_a_script_is_answered_when_the_script_becomes_busy(servers, aof):
    with servers.slotwise("--busy-reply-threshold", "300", "--appendonly", aof, "--move-clients", "no") as server:
        runner, *clients = [server.client() for _ in range(5)]
        runner.send("EVAL", "while true do redis.call('GET', KEYS[1]) end", 1, "a")
        written = dict.fromkeys("abcd", 0)

        def increment_all():
            for client in clients:
                client.socket.sendall(b"".join(b"INCR %s\r\n" % key.encode() for key in written))
            replies = [(key, client.read()[0].value()) for client in clients for key in written]
            for key, reply in replies:
                assert isinstance(reply, int) or text(reply).startswith("BUSY")
                written[key] += isinstance(reply, int)
            return not any(isinstance(reply, int) for _, reply in replies)

        wait_until(increment_all, 10, "all requests to be refused")
        clients[0].must("SCRIPT", "KILL")
        assert "killed" in text(runner.read()[0].value())
        runner.must("MSET", "{a}later", 1, "{b}later", 1)
        if aof == "yes":
            server.process.kill()
            server.process.wait()
            runner = server.start().client()
        assert [int(value or 0) for value in runner.must("MGET", *written, "{a}later")] == [*written.values(), 1]


@pytest.mark.parametrize("aof", ["no", "yes"])
def test_watch_is_answered_beside_a_busy_script(servers, aof):
    with servers.slotwise("--busy-reply-threshold", "300", "--appendonly", aof, "--appendfsync", "always", "--move-clients", "no") as server:
        runner, *watchers = [server.client() for _ in range(5)]
        runner.send_raw(b"SET a 1\r\nEVAL \"while true do redis.call('GET', KEYS[1]) end\" 1 a\r\n")

        def watch_all():
            was_busy = "Slow script detected" in server.log_tail()
            for request in (("UNWATCH",), ("WATCH", *"abcd")):
                for watcher in watchers:
                    watcher.send(*request)
                assert [watcher.read()[0].value() for watcher in watchers] == [b"OK"] * len(watchers)
            return was_busy

        wait_until(watch_all, 10, "WATCH while the script is busy")
        watchers[0].must("SCRIPT", "KILL")
        assert runner.read()[0].value() == b"OK"
        assert "killed" in text(runner.read()[0].value())
        runner.must("SET", "a", 2)
        assert [watcher.transaction([("GET", "a")]) for watcher in watchers] == [None] * len(watchers)


@pytest.mark.shards(4)
def test_a_request_that_arrives_just_before_a_script_is_answered_when_the_script_becomes_busy(servers):
    """The script has to start while its core is sending replies to other cores, which happens in about 2 % of the rounds."""
    with servers.slotwise("--busy-reply-threshold", "5", "--move-clients", "no") as server, contextlib.ExitStack() as stack:
        killer, runner = clients_on_core(stack, server, 0, 2)
        watchers = [clients_on_core(stack, server, core, 1)[0] for core in range(3)]
        keys = [key_on_shard(shard, 4) for shard in range(4)]
        for number in range(300):
            killer.send("PING")  # wakes the script's core
            for watcher in watchers:
                watcher.send("WATCH", *keys)
            # A script that is known to be slow would not run on a borrowed shard, so each round has a new one.
            runner.send("EVAL", f"while true do end -- {number}", 1, keys[3])
            assert [watcher.read()[0].value() for watcher in watchers] == [b"OK"] * len(watchers)
            killer.read()
            wait_until(lambda: killer.call("SCRIPT", "KILL") == b"OK", 10, "the script to be killed")
            assert "killed" in text(runner.read()[0].value())
            for watcher in watchers:
                watcher.must("UNWATCH")


def refused_meanwhile(running, probe, error):
    """Polls until `probe` is refused with `error` (True), or until the command sent on `running` has ended unnoticed (False)."""
    return wait_until(lambda: error if text(probe.call("GET", "k")).startswith(error) else readable(running), 10, error) == error


@pytest.mark.parametrize(("written", "expected"), [("other", [b"OK"]), ("k", None)], ids=["other-key", "watched-key"])
def test_a_watch_that_comes_while_a_script_is_over_its_time_is_kept(written, expected, servers):
    with servers.slotwise("--busy-reply-threshold", "20", "--move-clients", "no") as server:
        runner, other, *watchers = [server.client() for _ in range(6)]
        # Nothing can tell a script to go on, so it is made longer until WATCH arrives while it runs.
        for length in (10_000_000 << doublings for doublings in range(8)):
            runner.send("EVAL", f"for i = 1, {length} do end redis.call('SET', KEYS[1], 'by the script')", 1, written)
            if not refused_meanwhile(runner, other, "BUSY"):
                runner.read()
                continue
            for watcher in watchers:
                watcher.must("WATCH", "k")
                watcher.must("WATCH", *"abcd")
            is_over = other.call("PING") == b"PONG"
            runner.read()
            found = [watcher.transaction([("SET", "result", "1")]) for watcher in watchers]
            if not is_over:
                assert found == [expected] * len(watchers), f"the script has then written {written}"
                break
        else:
            pytest.fail("WATCH never arrived while the script was over its time")
        assert other.transaction([("ECHO", "on")]) == [b"on"], "transactions go on"


def test_a_watch_that_comes_while_files_are_read_again_is_kept(servers):
    with servers.slotwise("--enable-debug-command", "yes") as server:
        loader, watcher = server.client(), server.client()
        loader.pipeline([("SET", f"key:{number}", "v") for number in range(1000)])
        # The reload is made slower until it is seen in progress.
        for delay_us in (1000 << doublings for doublings in range(6)):
            loader.must("CONFIG", "SET", "key-load-delay", delay_us)
            loader.send("DEBUG", "RELOAD")
            if refused_meanwhile(loader, watcher, "LOADING"):
                break
            assert loader.read()[0].value() == b"OK"
        else:
            pytest.fail("no command was refused during DEBUG RELOAD")
        watcher.send("WATCH", "k")
        assert loader.read()[0].value() == b"OK"
        assert watcher.read()[0].value() == b"OK"
        assert watcher.transaction([("SET", "k", "1")]) == [b"OK"]
        assert loader.transaction([("GET", "k")]) == [b"1"]


def test_what_is_on_its_way_when_a_script_begins_is_answered_before_it_ends(servers, size):
    def ask(number):
        with server.client() as client:
            while not over.is_set():
                turn = answered[number] + 1
                for key in range(8):
                    client.send("GET" if key % 3 else "INCR", f"key:{(number * 31 + turn * 7 + key) % 1000}")
                for _ in range(8):
                    client.read()
                # Sent separately: an ordered batch that has begun on another shard would wait for the script to end.
                if turn % 5 == 0:
                    client.transaction([("INCR", f"t{turn}")])
                answered[number] = turn

    def wait_for_answers(turns, what):
        goals = [count + turns for count in answered]
        wait_until(lambda: any(job.done() for job in jobs) or all(count >= goal for count, goal in zip(answered, goals)), 10, what)

    with servers.slotwise("--busy-reply-threshold", "50") as server:
        control, runner = server.client(), server.client()
        for _ in range(size(4, 30)):
            over, answered = threading.Event(), [0] * 12
            with ThreadPoolExecutor(12) as pool:
                jobs = [pool.submit(ask, number) for number in range(12)]
                try:
                    wait_for_answers(5, "everybody to be under way")
                    runner.send("EVAL", "while true do end", 0)
                    wait_until(lambda: text(control.call("PING")).startswith("BUSY"), 10, "the script is over its time")
                    wait_for_answers(1, "everybody to go on being answered")
                finally:
                    over.set()
                assert control.call("SCRIPT", "KILL") == b"OK"
                for job in jobs:
                    job.result()
            runner.read()


def test_a_function_over_its_time_is_told_of_and_killed(servers):
    with servers.slotwise("--busy-reply-threshold", "150") as server:
        runner, other = server.client(), server.client()
        runner.call("FUNCTION", "LOAD", "#!lua name=l\nredis.register_function('spin', function() while true do end end)")
        runner.send("FCALL", "spin", 0)
        wait_until(lambda: text(other.call("PING")).startswith("BUSY"), 10, "the function is over its time")
        stats = other.call("FUNCTION", "STATS")
        assert stats[1][:4] == [b"name", b"spin", b"command", [b"FCALL", b"spin", b"0"]]
        assert text(other.call("SCRIPT", "KILL")).startswith("BUSY"), "SCRIPT KILL is not for functions"
        assert other.call("FUNCTION", "KILL") == b"OK"
        assert "killed by user" in text(runner.read()[0].value()), "the function ends by an error"
        assert other.call("PING") == b"PONG"


def test_a_script_that_has_written_cannot_be_killed_and_the_server_can_be_stopped(servers):
    with servers.slotwise("--busy-reply-threshold", "150") as server:
        runner, other = server.client(), server.client()
        runner.send("EVAL", "redis.call('SET', 'a', '1') while true do end", 0)
        wait_until(lambda: text(other.call("PING")).startswith("BUSY"), 10, "the script is over its time")
        assert text(other.call("SCRIPT", "KILL")).startswith("UNKILLABLE"), "it has written"
        other.send("SHUTDOWN", "NOSAVE")
        wait_until(lambda: not server.alive(), 10, "the server stops")


def test_the_client_of_a_long_script_may_vanish(servers):
    with servers.slotwise("--busy-reply-threshold", "100") as server:
        runner, other = server.client(), server.client()
        runner.send("EVAL", "while true do end", 0)
        wait_until(lambda: text(other.call("PING")).startswith("BUSY"), 10, "the script is over its time")
        runner.socket.close()
        time.sleep(0.1)  # usually the server notices the close first; either order is valid
        assert other.call("SCRIPT", "KILL") == b"OK"
        wait_until(lambda: other.call("PING") == b"PONG", 10, "the server serves on")


@pytest.mark.shards(4, soak=(1,))
def test_a_script_that_uses_up_memory_gets_an_error_and_the_next_one_runs(servers):
    with servers.slotwise() as server, server.client() as client:
        reply = client.call("EVAL", "local t, s = {}, string.rep('x', 1e6) while true do t[#t + 1] = s .. #t end", 0)
        assert "not enough memory" in text(reply), f"it is told so: {text(reply)}"
        assert client.call("EVAL", "return 1", 0) == 1


def test_script_show_returns_the_source_of_a_cached_script(client):
    source = b"#!lua flags=no-writes\nreturn 1"
    sha = client.must("SCRIPT", "LOAD", source)
    assert client.must("SCRIPT", "SHOW", sha.upper()) == source
    client.must("SCRIPT", "FLUSH")
    for unknown in (sha, "x"):
        assert client.call("SCRIPT", "SHOW", unknown).decode() == "NOSCRIPT No matching script."
