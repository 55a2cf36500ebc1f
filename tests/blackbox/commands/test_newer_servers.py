"""Features newer than Redis 7.2 survive payloads, files, replication and restarts, with Redis 8 or Valkey 9 at the other end."""

import os
import shutil
import time

import pytest
from support import ErrorReply, wait_until

pytestmark = pytest.mark.shards(3)
with_each_peer = pytest.mark.parametrize("peer", ["r8", "v"], ids=["redis8", "valkey9"])
with_and_without_redis = pytest.mark.parametrize("with_redis", [False, True], ids=["alone", "redis8"])

FAR = 4_000_000_000_000
DEBUG = ("--enable-debug-command", "yes")
NO_DELAY = ("--repl-diskless-sync-delay", "0")  # each full sync would wait five seconds


def fill(client):
    """Keys of every type, with what is new in them."""
    for form, entries in (("small", 512), ("big", 0)):
        client.call("CONFIG", "SET", "hash-max-listpack-entries", entries)
        client.call("HSET", f"hash:{form}", "a", 1, "b", "two", "c", "x" * 40, "17", 18)
        client.call("HPEXPIREAT", f"hash:{form}", FAR, "FIELDS", 1, "b")
        client.call("HPEXPIREAT", f"hash:{form}", FAR + 5, "FIELDS", 2, "a", "17")
        client.call("HSET", f"hash:{form}:plain", "a", 1, "b", "two")
    client.call("CONFIG", "SET", "hash-max-listpack-entries", 512)
    client.must("HSET", "hash:many", *(word for number in range(3000) for word in (f"field:{number}", number)))
    client.call("HPEXPIREAT", "hash:many", FAR, "FIELDS", 500, *(f"field:{number}" for number in range(500)))
    client.call("SET", "string", "value", "PXAT", FAR)
    client.call("RPUSH", "list", *range(20), "z" * 100)
    client.call("SADD", "set", "a", "b", 5)
    client.call("SADD", "numbers", 1, 2, 3)
    client.call("ZADD", "zset", 1, "a", 2.5, "b")
    for number in range(1, 5):
        client.call("XADD", "stream", f"{number}-1", "field", "value")
    client.call("XGROUP", "CREATE", "stream", "group", 0)
    client.call("XREADGROUP", "GROUP", "group", "consumer", "COUNT", 2, "STREAMS", "stream", ">")
    return sorted(client.call("KEYS", "*"))


def look(client, key):
    """What a key holds, fields with their times."""
    kind = client.call("TYPE", key)
    time_there = client.call("PEXPIRETIME", key)
    if kind == b"hash":
        pairs = client.call("HGETALL", key)
        fields = sorted(zip(pairs[::2], pairs[1::2]))
        names = [field for field, _ in fields]
        times = client.call("HPEXPIRETIME", key, "FIELDS", len(names), *names)
        return kind, time_there, fields, times
    if kind == b"stream":
        pending = [entry[:2] + entry[3:] for entry in client.call("XPENDING", key, "group", "-", "+", 10)]
        return kind, client.call("XRANGE", key, "-", "+"), pending
    read = {
        b"string": ("GET", key), b"list": ("LRANGE", key, 0, -1), b"set": ("SMEMBERS", key),
        b"zset": ("ZRANGE", key, 0, -1, "WITHSCORES"),
    }
    found = client.call(*read[kind])
    return kind, time_there, sorted(found) if kind == b"set" else found


def compare(one, other, keys):
    for key in keys:
        assert look(other, key) == look(one, key), f"{key.decode()} on the other side"


def reads_ours(peer):
    """Whether the peer reads files and payloads of ours with fields that expire: these have Redis's form, which Valkey does not take."""
    return peer != "v"


@with_each_peer
def test_dump_payloads_are_restored_in_both_directions(servers, peer):
    with servers.of_kind(peer) as there, servers.slotwise() as here:
        ours, theirs = here.client(), there.client()
        keys = fill(theirs)
        for key in keys:
            assert ours.call("RESTORE", key, 0, theirs.call("DUMP", key)) == b"OK", f"RESTORE of {key}"
            time_there = theirs.call("PEXPIRETIME", key)
            if time_there > 0:
                ours.call("PEXPIREAT", key, time_there)
        compare(theirs, ours, keys)
        theirs.call("FLUSHALL")
        for key in keys:
            reply = theirs.call("RESTORE", key, 0, ours.call("DUMP", key))
            is_timed = b"hash" in key and b"plain" not in key
            is_refused = is_timed and not reads_ours(peer)
            assert isinstance(reply, ErrorReply) == is_refused, f"RESTORE of {key}: {reply}"
            if not is_refused and ours.call("PEXPIRETIME", key) < 0:
                assert look(theirs, key) == look(ours, key), key


@with_each_peer
def test_migrate_moves_keys_there_and_back(servers, peer):
    began = time.monotonic()
    with servers.of_kind(peer) as there, servers.slotwise() as here:
        ours, theirs = here.client(), there.client()
        keys = fill(ours)
        before = [look(ours, key) for key in keys]
        for source, target, client in ((ours, there, theirs), (theirs, here, ours)):
            for key in keys:
                assert source.call("MIGRATE", "127.0.0.1", target.port, key, 0, 60_000) == b"OK", f"MIGRATE of {key}"
            assert source.call("DBSIZE") == 0, "keys that stayed"
            for key, known in zip(keys, before):
                found = look(client, key)
                # A key's own expiry travels as the time that is left, so it shifts by the time in transit.
                if known[1] != found[1] and isinstance(found[1], int) and abs(found[1] - known[1]) <= (time.monotonic() - began) * 1000:
                    found = (found[0], known[1], *found[2:])
                assert found == known, key


@with_each_peer
def test_snapshots_are_loaded_in_both_directions(servers, peer):
    with servers.of_kind(peer) as there:
        theirs = there.client()
        keys = fill(theirs)
        theirs.call("SAVE")
        here = servers.slotwise()
        shutil.copy(os.path.join(there.dir, "dump.rdb"), here.dir)
        with here:
            ours = here.client()
            compare(theirs, ours, keys)
            ours.call("SAVE")
            with open(os.path.join(here.dir, "dump.rdb"), "rb") as file:
                assert file.read(9) == b"REDIS0012", "the version of a file with fields that expire"
            if reads_ours(peer):
                back = servers.of_kind(peer)
                shutil.copy(os.path.join(here.dir, "dump.rdb"), back.dir)
                with back:
                    compare(ours, back.client(), keys)
            for key in keys:
                if key.startswith(b"hash:") and not key.endswith(b"plain"):
                    ours.call("DEL", key)
            wait_until(lambda: saved_version(ours, here) == b"REDIS0010", 10, "a file that older servers read")


def saved_version(client, server):
    client.call("SAVE")
    with open(os.path.join(server.dir, "dump.rdb"), "rb") as file:
        return file.read(9)


COMMANDS = """HSET h a 1 b 2 c 3 d 4
HPEXPIREAT h 4000000000000 FIELDS 2 a none
HEXPIRE h 1000 NX FIELDS 2 a b
HPEXPIRE h 40 FIELDS 1 c
HINCRBY h a 5
HINCRBYFLOAT h b 0.5
HSETEX h EX 1000 FIELDS 2 e 5 f 6
HSETEX h KEEPTTL FIELDS 1 e 7
HSETEX h PXAT 1 FIELDS 1 f 7
HGETEX h PERSIST FIELDS 1 a
HGETEX h PX 1000000 FIELDS 1 d
HPERSIST h FIELDS 2 b none
HGETDEL h FIELDS 2 a none
HSET last x 1
HPEXPIRE last 40 FIELDS 1 x
HSET gone x 1
HPEXPIREAT gone 1 FIELDS 1 x""".splitlines()


def lead(primary, replica, what):
    """Data before and after the copy arrive, and so does what time does to them."""
    first, second = primary.client(), replica.client()
    keys = fill(first)
    second.call("REPLICAOF", "127.0.0.1", primary.port)
    wait_until(lambda: b"master_link_status:up" in second.call("INFO", "replication"), 30, f"{what}: the copy")
    compare(first, second, keys)
    for command in COMMANDS:
        first.must(*command.split())
    assert first.call("WAIT", 1, 0) == 1
    wait_until(lambda: first.call("HLEN", "h") == 3 and first.call("EXISTS", "last", "gone") == 0, 10, f"{what}: expiry")
    wait_until(lambda: second.call("HLEN", "h") == 3 and second.call("EXISTS", "last", "gone") == 0, 10, f"{what}: HDEL")
    compare(first, second, [*keys, b"h"])
    second.call("REPLICAOF", "NO", "ONE")


@with_each_peer
def test_field_expiry_is_replicated_from_the_peer(servers, peer):
    with servers.of_kind(peer, *NO_DELAY) as there, servers.slotwise() as here:
        lead(there, here, "a replica of the other server")


@with_each_peer
@pytest.mark.parametrize("diskless", ["yes", "no"], ids=["diskless", "from-disk"])
def test_field_expiry_is_replicated_to_the_peer(servers, peer, diskless):
    with servers.of_kind(peer) as there, servers.slotwise("--repl-diskless-sync", diskless, *NO_DELAY) as here:
        lead(here, there, "a primary of the other server")
        calls = here.client().call("INFO", "commandstats").split(b"cmdstat_replconf:")[1].split()[0]
        assert calls.rsplit(b",", 2)[1:] == [b"rejected_calls=0", b"failed_calls=0"], "what the replica said of itself"


def wait_for_background_saves(client):
    def idle():
        info = client.must("INFO", "persistence")
        return all(name + b":0" in info for name in (b"rdb_bgsave_in_progress", b"aof_rewrite_in_progress", b"aof_rewrite_scheduled"))

    wait_until(idle, 30, "snapshots and rewrites to end")


@pytest.mark.parametrize("appendonly", ["yes", "no"], ids=["aof", "snapshot"])
def test_fields_keep_their_times_over_a_restart_and_expire_meanwhile(servers, appendonly):
    with servers.slotwise("--appendonly", appendonly) as here:
        ours = here.client()
        keys = fill(ours)
        before = [look(ours, key) for key in keys]
        ours.call("HSET", "short", "a", 1, "b", 2)
        ours.call("HPEXPIRE", "short", 1500, "FIELDS", 1, "a")
        expired = time.monotonic() + 1.6
        ours.must("BGREWRITEAOF" if appendonly == "yes" else "SAVE")
        ours.call("HSET", "later", "a", 1)
        ours.call("HPEXPIREAT", "later", FAR, "FIELDS", 1, "a")
        wait_for_background_saves(ours)
        ours.must(*(("WAITAOF", 1, 0, 0) if appendonly == "yes" else ("SAVE",)))
        here.process.kill()
        here.process.wait()
        time.sleep(max(0, expired - time.monotonic()))
        here.start()
        ours = here.client()
        assert [look(ours, key) for key in keys] == before, "after a restart"
        assert ours.call("HPEXPIRETIME", "later", "FIELDS", 1, "a") == [FAR], "a time in the log"
        assert ours.call("HGETALL", "short") == [b"b", b"2"], "a field whose time came"
        wait_until(lambda: ours.call("HLEN", "short") == 1, 5, "its removal")


def test_rdb_version_and_compat_version_serve_older_servers_and_clients(servers):
    with servers.slotwise("--rdb-version", "10", "--compat-version", "7.2") as here:
        ours = here.client()
        assert ours.call("HELLO")[3] == b"7.2.4", "the version in HELLO"
        ours.call("XGROUP", "CREATE", "stream", "group", 0, "MKSTREAM")
        full = ours.call("XINFO", "STREAM", "stream", "FULL")
        assert [len(ours.call("XINFO", "STREAM", "stream")), len(full), len(full[-1][0])] == [20, 18, 14], "the XINFO fields of 7.2"
        sent(ours, "producer", "1")
        assert len(ours.call("XINFO", "STREAM", "stream")) == 32, "the XINFO fields of a stream with an idempotent producer"
        ours.call("HSET", "hash", "a", 1, "b", "two")
        ours.call("HPEXPIREAT", "hash", FAR, "FIELDS", 1, "a")
        file = os.path.join(os.fsdecode(ours.call("CONFIG", "GET", "dir")[1]), "dump.rdb")
        for save in ("SAVE", "BGSAVE"):
            if os.path.exists(file):
                os.remove(file)
            ours.call(save)
            wait_until(lambda: os.path.exists(file), 10, save)
            with open(file, "rb") as opened:
                assert opened.read(9) == b"REDIS0010", f"the version of a file by {save}"
        here.process.kill()
        here.process.wait()
        here.start()
        ours = here.client()
        assert ours.call("HPEXPIRETIME", "hash", "FIELDS", 2, "a", "b") == [-1, -1], "times that were left out"


@with_and_without_redis
def test_a_trim_that_skips_entries_keeps_the_highest_deleted_id_on_replicas_and_in_the_aof(servers, with_redis):
    def deleted_id(client):
        info = client.must("XINFO", "STREAM", "stream")
        return info[info.index(b"max-deleted-entry-id") + 1]

    with servers.slotwise(*DEBUG, *NO_DELAY, "--appendonly", "yes") as here, servers.redis8() if with_redis else servers.slotwise() as there:
        ours, theirs = here.client(), there.client()
        theirs.must("REPLICAOF", "127.0.0.1", here.port)
        wait_until(lambda: b"master_link_status:up" in theirs.call("INFO", "replication"), 30, "the full sync")
        ours.pipeline([("XADD", "stream", f"{number}-1", "field", "value") for number in range(1, 4)])
        ours.must("XGROUP", "CREATE", "stream", "group", 0)
        ours.must("XREADGROUP", "GROUP", "group", "consumer", "STREAMS", "stream", ">")
        ours.must("XACK", "stream", "group", "2-1")
        assert ours.pipeline([("XTRIM", "stream", "MAXLEN", 1, "ACKED"), ("WAIT", 1, 0)]) == [1, 1]
        assert deleted_id(ours) == b"0-0"
        assert deleted_id(theirs) == (b"0-1" if with_redis else b"0-0"), "no command makes Redis reset the ID"
        ours.must("DEBUG", "LOADAOF")
        assert deleted_id(ours) == b"0-0"


@with_and_without_redis
def test_nacked_and_trimmed_entries_are_alike_on_replicas_and_after_a_reload(servers, with_redis):
    newest = servers.redis8().start() if with_redis else None
    with servers.slotwise(*DEBUG, *NO_DELAY, "--appendonly", "yes") as here, servers.slotwise(shards=1) as there:
        ours, theirs = here.client(), there.client()
        theirs.call("REPLICAOF", "127.0.0.1", here.port)
        wait_until(lambda: b"master_link_status:up" in theirs.call("INFO", "replication"), 30, "the copy")
        for number in range(1, 7):
            ours.call("XADD", "stream", f"{number}-1", "field", "value")
        ours.call("XGROUP", "CREATE", "stream", "group", 0)
        ours.call("XREADGROUP", "GROUP", "group", "consumer", "COUNT", 5, "STREAMS", "stream", ">")
        ours.call("XACK", "stream", "group", "2-1", "4-1")
        assert ours.call("XTRIM", "stream", "MAXLEN", 1, "ACKED") == 2, "entries that went"
        assert ours.call("XNACK", "stream", "group", "FAIL", "IDS", 2, "1-1", "3-1") == 2, "entries given back"
        assert ours.call("XACKDEL", "stream", "group", "DELREF", "IDS", 1, "5-1") == [1], "XACKDEL"
        ours.call("XREADGROUP", "GROUP", "group", "", "STREAMS", "stream", ">")

        def shown(client):
            asked = (("XRANGE", "stream", "-", "+"), ("XPENDING", "stream", "group"), ("XINFO", "GROUPS", "stream"))
            # What was given back is idle for -1 ms, and the rest for as long as this takes.
            listed = [client.call("XPENDING", "stream", "group", "-", "+", 9, *consumer) for consumer in ([], [""])]
            return [*(client.call(*command) for command in asked), *([(i, name, min(idle, 0), n) for i, name, idle, n in lines] for lines in listed)]

        def follows(server, what):
            client = server.client()
            client.call("REPLICAOF", "127.0.0.1", here.port)
            wait_until(lambda: b"master_link_status:up" in client.call("INFO", "replication"), 30, what)
            wait_until(lambda: shown(client) == shown(ours), 10, what)
            assert ours.call("XNACK", "stream", "group", "FAIL", "IDS", 1, "6-1") == 1, "an entry more that is given back"
            wait_until(lambda: shown(client) == shown(ours), 10, what)
            ours.call("XCLAIM", "stream", "group", "", 9000000, "6-1", "RETRYCOUNT", 1)
            wait_until(lambda: shown(client) == shown(ours), 10, what)
            client.call("REPLICAOF", "NO", "ONE")
            ours.call("DEL", "copy")
            assert ours.call("RESTORE", "copy", 0, client.call("DUMP", "stream")) == b"OK", f"a payload of {what}"
            assert ours.call("XPENDING", "copy", "group") == ours.call("XPENDING", "stream", "group"), f"a payload of {what}"

        before = shown(ours)
        assert before[3] == [(b"1-1", b"", -1, 1), (b"3-1", b"", -1, 1), (b"6-1", b"", 0, 1)], "what is pending"
        assert before[4] == [(b"6-1", b"", 0, 1)], "what the consumer with the empty name has"
        assert ours.call("WAIT", 1, 0) == 1
        wait_until(lambda: shown(theirs) == before, 10, "the replica")
        for command in (("DEBUG", "RELOAD"), ("DEBUG", "LOADAOF")):
            wait_for_background_saves(ours)
            ours.must(*command)
            assert shown(ours) == before, " ".join(command)
        if with_redis:
            follows(newest, "a replica of Redis 8.8")


def sent(client, producer, own, *, key="stream"):
    return client.call("XADD", key, "IDMP", producer, own, "*", "field", "value")


@with_and_without_redis
def test_idempotent_producers_are_known_wherever_the_stream_goes(servers, with_redis):
    """Whoever has the data knows what was sent before: replicas of both kinds, files, logs and payloads."""
    newest = servers.redis8(*NO_DELAY).start() if with_redis else None
    extra = (*DEBUG, *NO_DELAY, "--appendonly", "yes", "--stream-idmp-duration", "5000")
    with servers.slotwise(*extra) as here, servers.slotwise(shards=1) as there:
        ours = here.client()
        followers = [there.client()]
        if with_redis:
            followers.append(newest.client())
        known = {own: sent(ours, "before", own) for own in ("1", "b", "x" * 40)}
        for client in followers:
            client.call("REPLICAOF", "127.0.0.1", here.port)
            wait_until(lambda: b"master_link_status:up" in client.call("INFO", "replication"), 30, "the copy")
        known |= {own: sent(ours, "after", own) for own in ("c", "d")}
        gone = ours.call("XADD", "stream", "IDMP", "after", "gone", "MAXLEN", "0", "*", "field", "value")
        known["e"] = ours.call("XADD", "stream", "MAXLEN", "~", "5", "IDMP", "after", "e", "KEEPREF", "*", "field", "value")
        assert sent(ours, "after", "gone") == gone, "an entry that was trimmed at once"
        alone = ours.call("XADD", "alone", "IDMPAUTO", "p", "*", "a", "1", "b", "2")
        assert ours.call("XADD", "alone", "IDMPAUTO", "p", "*", "b", "2", "a", "1") == alone, "the same content"

        def shown(client):
            found = [client.call("XINFO", "STREAM", key, "FULL") for key in ("stream", "alone")]
            return [{k: v for k, v in zip(reply[::2], reply[1::2]) if not k.startswith(b"radix")} for reply in found]

        def remembers(client, what):
            for own, ident in known.items():
                assert sent(client, "before" if own in ("1", "b", "x" * 40) else "after", own) == ident, f"{own} at {what}"
            assert client.must("XADD", "alone", "IDMP", "p", "new", "*", "a", "1") > alone, what

        before = shown(ours)
        assert before[0][b"idmp-duration"] == 5000, "from the configuration"
        assert ours.call("WAIT", len(followers), 0) == len(followers)
        for client in followers:
            wait_until(lambda: shown(client)[1] == before[1], 10, "a replica")
            found = shown(client)[0]
            # Redis counts what is told to it of an entry that has gone as well.
            assert {**found, b"iids-added": 0} == {**before[0], b"iids-added": 0}, "a replica"
        for command in (("DEBUG", "RELOAD"), ("DEBUG", "LOADAOF"), ("BGREWRITEAOF",), ("DEBUG", "LOADAOF")):
            wait_for_background_saves(ours)
            ours.must(*command)
            wait_for_background_saves(ours)
            assert shown(ours) == before, " ".join(command)
        assert saved_version(ours, here) == b"REDIS0013", "the version of a file with producers"
        for client in followers:
            client.call("REPLICAOF", "NO", "ONE")
            assert ours.call("RESTORE", "copy", 0, client.call("DUMP", "stream")) == b"OK", "a payload"
            assert sent(ours, "after", "d", key="copy") == known["d"], "an entry that is known from a payload"
            ours.call("DEL", "copy")
            remembers(client, "a replica that was promoted")
        if with_redis:
            ours.call("REPLICAOF", "127.0.0.1", newest.port)
            wait_until(lambda: b"master_link_status:up" in ours.call("INFO", "replication"), 30, "the copy of Redis")
            last = [sent(followers[1], "last", own) for own in ("1", "2", "1")]
            for _ in range(2):
                followers[1].call("XADD", "alone", "IDMPAUTO", "p", "*", "a", "9")
            wait_until(lambda: shown(ours) == shown(followers[1]), 10, "a replica of Redis")
            ours.call("REPLICAOF", "NO", "ONE")
            assert sent(ours, "last", "2") == last[1], "what Redis was sent before"
        ours.call("DEL", "stream", "alone")
        wait_until(lambda: saved_version(ours, here) == b"REDIS0010", 10, "a file that older servers read")


def test_conditional_commands_have_the_key_flags_of_redis_8(client):
    for command, flags in (("SET k v IFNE w", b"RW update"), ("SET k v IFEQ w GET", b"RW access update"),
                           ("SET k IFEQ", b"OW update"), ("DELEX k", b"RM delete"), ("DELEX k IFDEQ 0", b"RW delete")):
        assert client.call("COMMAND", "GETKEYSANDFLAGS", *command.split()) == [[b"k", flags.split()]], command


def test_user_names_are_redacted_in_the_slow_log(client):
    client.must("CONFIG", "SET", "slowlog-log-slower-than", "0")
    for subcommand in (b"GETUSER", b"DELUSER"):
        client.call("ACL", subcommand, "alice")
        assert client.call("SLOWLOG", "GET", 1)[0][3] == [b"ACL", subcommand, b"(redacted)"], "a user name in the slow log"


def test_cjson_marks_arrays_with_a_read_only_metatable(client):
    def lua(marks, code):
        return client.call("EVAL", f"cjson.decode_array_with_array_mt({marks}) {code}", 0)

    round_trip = "return cjson.encode(cjson.decode('[[],{},[7]]'))"
    assert lua("true", round_trip) == b"[[],{},[7]]", "marked arrays"
    assert lua("false", round_trip) == b"[{},{},[7]]", "unmarked arrays"
    assert lua("false", "return cjson.encode(setmetatable({}, {__is_cjson_array = 1}))") == b"[]", "a script's own mark"
    refused = lua("true", "rawset(getmetatable(cjson.decode('[1]')), 'leak', 1)")
    assert "readonly table" in str(refused), "writing to the array metatable"


def test_an_asynchronous_flush_counts_one_freed_object_per_key(client):
    for number in range(50):
        client.call("SET", number, "value")
    client.call("SADD", "big", *(f"member:{number}" for number in range(1000)))
    client.call("FLUSHALL", "ASYNC")
    wait_until(lambda: b"lazyfreed_objects:51\r" in client.call("INFO", "memory"), 30, "one freed object per flushed key")


def test_sort_deletes_the_expired_field_that_it_reads(servers):
    with servers.slotwise(*DEBUG) as server, server.client() as client:
        client.pipeline([line.split() for line in ("DEBUG SET-ACTIVE-EXPIRE 0", "RPUSH ids 1", "HSET h1 a 1 b 2", "HPEXPIRE h1 1 FIELDS 1 a")])
        wait_until(lambda: client.must("SORT", "ids", "GET", "h*->a") == [None], 20, "the field to expire")
        assert client.must("HLEN", "h1") == 1


@pytest.mark.parametrize("kind", ["slotwise", "redis8"])
def test_a_field_that_is_named_twice_is_gone_the_second_time(servers, kind):
    with getattr(servers, kind)() as server, server.client() as client:
        for words, expected in [
            ("HGETEX h PXAT 1", [b"1", b"2", None]),
            ("HGETEX h EX 0", [b"1", b"2", None]),
            ("HGETDEL h", [b"1", b"2", None]),
            ("HPEXPIREAT h 1", [2, 2, -2]),
            ("HGETEX h EX 100", [b"1", b"2", b"1"]),
            ("HPERSIST h", [1, 1, -1]),
        ]:
            client.must("HSETEX", "h", "EX", 1000, "FIELDS", 3, "a", 1, "b", 2, "c", 3)
            assert client.must(*words.split(), "FIELDS", 3, "a", "b", "a") == expected, words
