"""Do files, payloads and streams of servers newer than Redis 7.2 arrive here whole, and ours there?

    payloads  values with what is new in them, by DUMP and RESTORE in both directions
    moves     MIGRATE takes them there and back
    files     a data set saved there starts Slotwise, and the other way round
    follow    Slotwise follows the other server and is followed by it: the copy, then commands on fields that expire
    restart   fields keep their times over a restart from our own files, and are gone when their time came meanwhile
    back      rdb-version 10 writes what older servers read; compat-version decides what clients are told
    producers what producers have added under ids of their own is known to replicas, files, logs and payloads of both servers
    streams   what XNACK has given back, and an acknowledged entry that XTRIM has passed over, are alike on a replica and after a restart
    details   what Redis 8 changed in older commands: key flags, redaction, cjson arrays, lazy-free counts

The peer is a redis-server of 7.4 or later, or a valkey-server of 9.0 or later.

    tests/run.py newer --peer PATH [--slotwise PATH] [--shards N] [CHECK ...]
"""

import argparse
import os
import shutil
import sys
import time

from support import ErrorReply, Server, default_slotwise, slotwise, wait_until

FAR = 4_000_000_000_000
DEBUG = ("--enable-debug-command", "yes")


class Failure(Exception):
    """A promise that was not kept."""


def expect(found, wanted, what):
    if found != wanted:
        raise Failure(f"{what}: {found!r} instead of {wanted!r}")


def peer(path, extra=()):
    """The other server, not yet started."""
    arguments = ["--port", "{port}", "--bind", "127.0.0.1", "--save", "", "--dir", "{dir}", "--repl-diskless-sync-delay", "0"]
    return Server("peer", [path, *arguments, *DEBUG, *extra])


def fill(client):
    """Keys of every type, with what is new in them."""
    for form, entries in (("small", 512), ("big", 0)):
        client.call("CONFIG", "SET", "hash-max-listpack-entries", entries)
        client.call("HSET", f"hash:{form}", "a", 1, "b", "two", "c", "x" * 40, "17", 18)
        client.call("HPEXPIREAT", f"hash:{form}", FAR, "FIELDS", 1, "b")
        client.call("HPEXPIREAT", f"hash:{form}", FAR + 5, "FIELDS", 2, "a", "17")
        client.call("HSET", f"hash:{form}:plain", "a", 1, "b", "two")
    client.call("CONFIG", "SET", "hash-max-listpack-entries", 512)
    for number in range(3000):
        client.call("HSET", "hash:many", f"field:{number}", number)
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


def reads_ours(name):
    """Whether the peer reads files and payloads of ours with fields that expire: these have Redis's form, which Valkey does not take."""
    return "valkey" not in os.path.basename(name)


def payloads(options):
    with peer(options.peer) as there, slotwise(options.slotwise, options.shards, DEBUG) as here:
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
            if isinstance(reply, ErrorReply):
                is_timed = b"hash" in key and b"plain" not in key
                assert (is_timed, reads_ours(options.peer)) == (True, False), f"RESTORE of {key}: {reply}"
            elif ours.call("PEXPIRETIME", key) < 0:
                assert look(theirs, key) == look(ours, key), key


def moves(options):
    with peer(options.peer) as there, slotwise(options.slotwise, options.shards, DEBUG) as here:
        ours, theirs = here.client(), there.client()
        keys = fill(ours)
        before = [look(ours, key) for key in keys]
        for source, target, client in ((ours, there, theirs), (theirs, here, ours)):
            for key in keys:
                assert source.call("MIGRATE", "127.0.0.1", target.port, key, 0, 5000) == b"OK", f"MIGRATE of {key}"
            assert source.call("DBSIZE") == 0, "keys that stayed"
            for key, known in zip(keys, before):
                found = look(client, key)
                # A key's own expiry travels as the time that is left.
                if known[1] != found[1] and isinstance(found[1], int) and abs(found[1] - known[1]) < 5000:
                    found = (found[0], known[1], *found[2:])
                assert found == known, key


def files(options):
    with peer(options.peer) as there:
        theirs = there.client()
        keys = fill(theirs)
        theirs.call("SAVE")
        here = slotwise(options.slotwise, options.shards, DEBUG)
        shutil.copy(os.path.join(there.dir, "dump.rdb"), here.dir)
        with here:
            ours = here.client()
            compare(theirs, ours, keys)
            ours.call("SAVE")
            with open(os.path.join(here.dir, "dump.rdb"), "rb") as file:
                assert file.read(9) == b"REDIS0012", "the version of a file with fields that expire"
            if reads_ours(options.peer):
                back = peer(options.peer)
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
        reply = first.call(*command.split())
        if isinstance(reply, ErrorReply):
            raise Failure(f"{command}: {reply}")
    wait_until(lambda: first.call("HLEN", "h") == 3 and first.call("EXISTS", "last", "gone") == 0, 10, f"{what}: expiry")
    wait_until(lambda: second.call("HLEN", "h") == 3 and second.call("EXISTS", "last", "gone") == 0, 10, f"{what}: HDEL")
    compare(first, second, [*keys, b"h"])
    second.call("REPLICAOF", "NO", "ONE")


def follow(options):
    with peer(options.peer) as there, slotwise(options.slotwise, options.shards, DEBUG) as here:
        lead(there, here, "a replica of the other server")
    for diskless in ("yes", "no"):
        how = (*DEBUG, "--repl-diskless-sync", diskless, "--repl-diskless-sync-delay", "0")
        with peer(options.peer) as there, slotwise(options.slotwise, options.shards, how) as here:
            lead(here, there, "a primary of the other server")
            calls = here.client().call("INFO", "commandstats").split(b"cmdstat_replconf:")[1].split()[0]
            assert calls.rsplit(b",", 2)[1:] == [b"rejected_calls=0", b"failed_calls=0"], "what the replica said of itself"


def restart(options):
    for extra in (("--appendonly", "yes"), ("--appendonly", "no")):
        here = slotwise(options.slotwise, options.shards, (*DEBUG, *extra))
        with here:
            ours = here.client()
            keys = fill(ours)
            ours.call("HSET", "short", "a", 1, "b", 2)
            ours.call("HPEXPIRE", "short", 1500, "FIELDS", 1, "a")
            before = [look(ours, key) for key in keys]
            ours.call("BGREWRITEAOF" if extra[1] == "yes" else "SAVE")
            ours.call("HSET", "later", "a", 1)
            ours.call("HPEXPIREAT", "later", FAR, "FIELDS", 1, "a")
            if extra[1] == "no":
                ours.call("SAVE")
            time.sleep(1.2)
            here.process.kill()
            here.process.wait()
            time.sleep(0.6)
            here.start()
            ours = here.client()
            assert [look(ours, key) for key in keys] == before, f"after a restart {extra}"
            assert ours.call("HPEXPIRETIME", "later", "FIELDS", 1, "a") == [FAR], "a time in the log"
            assert ours.call("HGETALL", "short") == [b"b", b"2"], "a field whose time came"
            wait_until(lambda: ours.call("HLEN", "short") == 1, 5, "its removal")


def back(options):
    here = slotwise(options.slotwise, options.shards, (*DEBUG, "--rdb-version", "10", "--compat-version", "7.2"))
    with here:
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


def streams(options):
    with slotwise(options.slotwise, options.shards, (*DEBUG, "--appendonly", "yes")) as here, slotwise(options.slotwise, 1) as there:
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
        wait_until(lambda: shown(theirs) == before, 10, "the replica")
        for command in (("DEBUG", "RELOAD"), ("DEBUG", "LOADAOF")):
            ours.call(*command)
            assert shown(ours) == before, " ".join(command)
        with peer(options.peer) as newest:
            if newest.client().call("COMMAND", "INFO", "XNACK") != [None]:
                follows(newest, "a replica of Redis 8.8")


def sent(client, producer, own, *, key="stream"):
    return client.call("XADD", key, "IDMP", producer, own, "*", "field", "value")


def producers(options):
    """Whoever has the data knows what was sent before: replicas of both kinds, files, logs and payloads."""
    extra = (*DEBUG, "--appendonly", "yes", "--stream-idmp-duration", "5000")
    with slotwise(options.slotwise, options.shards, extra) as here, slotwise(options.slotwise, 1) as there, peer(options.peer) as newest:
        ours = here.client()
        followers = [there.client()]
        if newest.client().call("COMMAND", "INFO", "XCFGSET") != [None]:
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
            assert (client.call("XADD", "alone", "IDMP", "p", "new", "*", "a", "1") > alone) == True, what

        before = shown(ours)
        assert before[0][b"idmp-duration"] == 5000, "from the configuration"
        for client in followers:
            wait_until(lambda: shown(client)[1] == before[1], 10, "a replica")
            found = shown(client)[0]
            # Redis counts what is told to it of an entry that has gone as well.
            assert {**found, b"iids-added": 0} == {**before[0], b"iids-added": 0}, "a replica"
        for command in (("DEBUG", "RELOAD"), ("DEBUG", "LOADAOF"), ("BGREWRITEAOF",), ("DEBUG", "LOADAOF")):
            ours.call(*command)
            wait_until(lambda: b"aof_rewrite_in_progress:0" in ours.call("INFO", "persistence"), 30, "the rewrite")
            assert shown(ours) == before, " ".join(command)
        assert saved_version(ours, here) == b"REDIS0013", "the version of a file with producers"
        for client in followers:
            client.call("REPLICAOF", "NO", "ONE")
            assert ours.call("RESTORE", "copy", 0, client.call("DUMP", "stream")) == b"OK", "a payload"
            assert sent(ours, "after", "d", key="copy") == known["d"], "an entry that is known from a payload"
            ours.call("DEL", "copy")
            remembers(client, "a replica that was promoted")
        if len(followers) > 1:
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


def details(options):
    with slotwise(options.slotwise, options.shards, ("--slowlog-log-slower-than", "0")) as here:
        ours = here.client()
        for command, flags in (("SET k v IFNE w", b"RW update"), ("SET k v IFEQ w GET", b"RW access update"),
                               ("SET k IFEQ", b"OW update"), ("DELEX k", b"RM delete"), ("DELEX k IFDEQ 0", b"RW delete")):
            assert ours.call("COMMAND", "GETKEYSANDFLAGS", *command.split()) == [[b"k", flags.split()]], command
        for subcommand in (b"GETUSER", b"DELUSER"):
            ours.call("ACL", subcommand, "alice")
            assert ours.call("SLOWLOG", "GET", 1)[0][3] == [b"ACL", subcommand, b"(redacted)"], "a user name in the slow log"

        def lua(marks, code):
            return ours.call("EVAL", f"cjson.decode_array_with_array_mt({marks}) {code}", 0)

        round_trip = "return cjson.encode(cjson.decode('[[],{},[7]]'))"
        assert lua("true", round_trip) == b"[[],{},[7]]", "marked arrays"
        assert lua("false", round_trip) == b"[{},{},[7]]", "unmarked arrays"
        assert lua("false", "return cjson.encode(setmetatable({}, {__is_cjson_array = 1}))") == b"[]", "a script's own mark"
        refused = lua("true", "rawset(getmetatable(cjson.decode('[1]')), 'leak', 1)")
        assert ("readonly table" in str(refused)) == True, f"writing to the array metatable ({refused})"

        for number in range(50):
            ours.call("SET", number, "value")
        ours.call("SADD", "big", *(f"member:{number}" for number in range(1000)))
        ours.call("FLUSHALL", "ASYNC")
        wait_until(lambda: b"lazyfreed_objects:51\r" in ours.call("INFO", "memory"), 30, "one freed object per flushed key")


CHECKS = {"details": details, "producers": producers,
          "payloads": payloads, "moves": moves, "files": files, "follow": follow, "restart": restart, "back": back, "streams": streams}


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--slotwise", default=default_slotwise())
    parser.add_argument("--peer", default=os.environ.get("REDIS8"))
    parser.add_argument("--shards", type=int, default=3)
    parser.add_argument("checks", nargs="*", choices=[[], *CHECKS], metavar="CHECK")
    options = parser.parse_args()
    if not options.peer:
        print("skipped: it needs --peer, or a program in $REDIS8")
        return 0
    failed = 0
    for name in options.checks or CHECKS:
        try:
            CHECKS[name](options)
            print(f"ok   {name}", flush=True)
        except (Failure, RuntimeError, TimeoutError) as error:
            failed += 1
            print(f"FAIL {name}: {error}", flush=True)
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
