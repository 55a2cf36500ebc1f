"""Does what Slotwise writes come back, here and in Redis, and does what Redis writes come back here?"""

import functools
import os
import subprocess
import time
from pathlib import Path

import programs
import pytest
from dataset_kit import Values, content, fill, same
from persistence_kit import AOF, DEBUG, HOLD_US, LOOSE, Place, in_threads, info, redis, redis_check, refusal, running, start
from support import ErrorReply, wait_until

pytestmark = pytest.mark.shards(1, 4)
expensive = pytest.mark.shards(4, soak=(1,))
encodings = pytest.mark.parametrize("extra", [(), LOOSE], ids=["packed", "loose"])

LOADING = b"LOADING Redis is loading the dataset in memory"
LIBRARY = "#!lua name=l\nredis.register_function('f', function() return 7 end)"


@expensive
@encodings
def test_dump_payloads_go_to_redis_and_back(servers, client, seed, size, extra):
    values = Values(seed)
    a, b = client, servers.redis7(*extra).start().client()
    for _, key in fill(b, values, size(60, 150), True):
        payload = b.must("DUMP", key)
        assert a.call("RESTORE", key, 0, payload) == b"OK", f"{key} of Redis is refused here"
        back = a.must("DUMP", key)
        answer = b.call("RESTORE", "copy", 0, back, "REPLACE")
        assert answer == b"OK", f"{key} is refused by Redis: {answer}"
        b.must("PERSIST", key)
        left, right = content(b, key), content(b, "copy")
        assert left == right, f"{key} came back another:\n  {str(left)[:600]}\n  {str(right)[:600]}"
        assert content(a, key) == left, f"{key} is another here"
    # What commands have made here.
    a.must("FLUSHALL")
    b.must("FLUSHALL")
    for _, key in fill(a, values, size(60, 150), True):
        b.must("RESTORE", key, 0, a.must("DUMP", key))
        a.must("PERSIST", key)
        assert content(a, key) == content(b, key), f"{key} is another in Redis"


@expensive
@pytest.mark.parametrize("policy", ["noeviction", "allkeys-lru", "allkeys-lfu"])
def test_a_snapshot_loads_in_redis_and_under_another_shard_count(servers, seed, size, policy):
    with Place() as place, running(servers, place, "--maxmemory-policy", policy) as ours:
        a = ours.client()
        made = fill(a, Values(f"{seed} {policy}"), size(25, 60), True, (0, 3, 15))
        assert a.call("SAVE") == b"OK", "SAVE failed"
        assert not [n for n in os.listdir(place.path) if n.startswith("temp")], "a temporary file remains"
        with running(servers, place, shards=servers.shards % 4 + 1) as again:
            same(a, again.client(), made, "saved here, loaded here by other shards")
        redis_check("rdb", place.file)
        with redis(servers, place) as theirs:
            same(a, theirs.client(), made, "saved here, loaded by Redis")


@expensive
@encodings
def test_a_snapshot_of_redis_loads_here_and_goes_back(servers, seed, size, extra):
    with Place() as place, redis(servers, place, *extra, "--maxmemory-policy", "allkeys-lru") as theirs:
        b = theirs.client()
        made = fill(b, Values(seed + 1), size(35, 60), True, (0, 2))
        assert b.call("SAVE") == b"OK", "Redis's SAVE failed"
        with running(servers, place) as ours:
            a = ours.client()
            same(b, a, made, "saved by Redis, loaded here")
            assert a.call("SAVE") == b"OK", "SAVE failed"
            with redis(servers, place) as back:
                same(b, back.client(), made, "saved by Redis, loaded and saved here, loaded by Redis")


def test_debug_reload_keeps_the_digest(servers, seed, size):
    a = servers.slotwise(*DEBUG).start().client()
    assert a.must("DEBUG", "DIGEST") == b"0" * 40, "the digest of nothing is not zero"
    fill(a, Values(seed + 2), size(60, 150), True, (0, 5))
    before = a.must("DEBUG", "DIGEST")
    for words in ((), ("NOSAVE",), ("NOFLUSH", "MERGE"), ("NOSAVE", "NOFLUSH", "MERGE")):
        assert a.call("DEBUG", "RELOAD", *words) == b"OK", f"DEBUG RELOAD {words} failed"
        assert a.must("DEBUG", "DIGEST") == before, f"DEBUG RELOAD {words} changes the data"
    a.must("SELECT", 0)
    refused = a.call("DEBUG", "RELOAD", "NOSAVE", "NOFLUSH")
    assert isinstance(refused, ErrorReply) and b"Error trying to load" in refused, f"duplicates pass: {refused}"
    refused = a.call("DEBUG", "RELOAD", "FOO")
    assert refused == b"ERR DEBUG RELOAD only supports the MERGE, NOFLUSH and NOSAVE options.", f"{refused}"
    assert a.must("DEBUG", "DIGEST") == before, "a refused RELOAD changes the data"


@expensive
def test_digests_are_those_of_redis(servers, seed):
    a = servers.slotwise(*DEBUG).start().client()
    b = servers.redis8(*DEBUG).start().client()  # Redis 7.0 writes scores with 17 digits
    for _, key in fill(a, Values(seed + 2), 150, True):
        b.must("RESTORE", key, max(a.must("PEXPIRETIME", key), 0), a.must("DUMP", key), "ABSTTL")
        assert a.must("DEBUG", "DIGEST-VALUE", key) == b.must("DEBUG", "DIGEST-VALUE", key), f"digests of {key} differ: {content(b, key)}"
    assert a.must("DEBUG", "DIGEST") == b.must("DEBUG", "DIGEST"), "digests of all data differ"


SOON, LATER = 4_000_000_000_000, 4_100_000_000_000


def write_sample(client):
    client.must("MSET", "a", "1", "b", "2")
    client.must("SET", "soon", "x", "PXAT", SOON)
    client.must("SET", "later", "x", "PXAT", LATER)


def saved_sample(servers, place):
    """The bytes of a snapshot of four keys and a function."""
    with running(servers, place) as ours, ours.client() as a:
        write_sample(a)
        a.must("FUNCTION", "LOAD", LIBRARY)
        a.must("SAVE")
    return Path(place.file).read_bytes()


def test_lastsave_and_info_count_saves_and_changes(servers):
    before = int(time.time())
    a = servers.slotwise().start().client()
    began = a.must("LASTSAVE")
    assert before - 1 <= began <= time.time() + 1, "LASTSAVE begins with the start"
    write_sample(a)
    assert int(info(a, "rdb_changes_since_last_save")) == 4, "changes are not counted"
    wait_until(lambda: int(a.must("TIME")[0]) > began, 2, "the next second")
    a.must("SAVE")
    assert a.must("LASTSAVE") > began, "LASTSAVE does not move"
    assert info(a, "rdb_changes_since_last_save") == "0", "changes are still counted after SAVE"
    assert info(a, "rdb_saves") == "1", "the save is not counted"
    a.must("MULTI")
    assert a.call("SAVE") == b"ERR Command not allowed inside a transaction", "SAVE inside MULTI"


def test_startup_loads_keys_and_functions_but_not_expired_keys(servers):
    with Place() as place:
        whole = saved_sample(servers, place)
        # One key's time has passed since the save. A checksum of zero is not verified.
        Path(place.file).write_bytes(whole.replace(SOON.to_bytes(8, "little"), (1000).to_bytes(8, "little"))[:-8] + bytes(8))
        with running(servers, place) as ours:
            a = ours.client()
            assert sorted(a.must("KEYS", "*")) == [b"a", b"b", b"later"], "other keys than were saved"
            assert a.must("FCALL", "f", 0) == 7, "a function is lost"
            assert a.must("PEXPIRETIME", "later") == LATER, "an expiry is lost"
            assert info(a, "rdb_last_load_keys_loaded") == "3", "loaded keys are not counted"
            assert info(a, "rdb_last_load_keys_expired") == "1", "expired keys are not counted"
        os.remove(place.file)
        with running(servers, place) as ours:
            assert ours.client().must("DBSIZE") == 0, "keys out of nowhere"


def test_redis_loads_the_functions_of_a_snapshot(servers):
    with Place() as place:
        saved_sample(servers, place)
        with redis(servers, place) as theirs:
            assert theirs.client().must("FCALL", "f", 0) == 7


def test_save_to_a_read_only_directory_fails_and_keeps_the_old_file(servers):
    with Place() as place:
        whole = saved_sample(servers, place)
        server = servers.slotwise(*place.args())
        if os.geteuid() == 0:  # root may write anywhere unless it gives up this capability
            server.command[:0] = [programs.require("setpriv"), "--bounding-set=-dac_override", "--inh-caps=-dac_override"]
        client = server.start().client()
        client.must("SET", "new", "x")
        os.chmod(place.path, 0o500)
        try:
            assert client.call("SAVE") == b"ERR"
        finally:
            os.chmod(place.path, 0o700)
        assert Path(place.file).read_bytes() == whole


def flip(data, at):
    return data[:at] + bytes([data[at] ^ 1]) + data[at + 1:]


CORRUPTIONS = {
    "truncated": lambda whole: whole[:-20],
    "no-checksum": lambda whole: whole[:-8],
    "flipped-bit": lambda whole: flip(whole, 40),
    "wrong-checksum": lambda whole: flip(whole, len(whole) - 3),
    "wrong-magic": lambda whole: b"REDOS" + whole[5:],
    "future-version": lambda whole: whole[:5] + b"0099" + whole[9:],
    "empty": lambda whole: b"",
}


@pytest.mark.parametrize("corruption", CORRUPTIONS)
def test_a_corrupt_snapshot_stops_startup_and_is_left_alone(servers, corruption):
    with Place() as place:
        damaged = CORRUPTIONS[corruption](saved_sample(servers, place))
        Path(place.file).write_bytes(damaged)
        assert "Terminating server after rdb file reading failure" in refusal(servers.slotwise(*place.args()))
        assert Path(place.file).read_bytes() == damaged, "a damaged file was touched"


def test_a_snapshot_with_too_many_databases_stops_startup(servers):
    with Place() as place:
        Path(place.file).write_bytes(saved_sample(servers, place)[:9] + b"\xfe\x14\x00\x01a\x01b\xff" + bytes(8))
        assert "more than 16 databases" in refusal(servers.slotwise(*place.args()))


def launch(server):
    """Starts the process and connects to it, without waiting for it to load."""
    def connected():
        try:
            return server.client()
        except ConnectionError:
            return None

    with open(server.log_path, "ab") as log:
        server.process = subprocess.Popen(
            server.command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, cwd=server.dir, start_new_session=True,
        )
    return wait_until(connected, 20, "a connection")


def test_commands_are_refused_while_startup_loads(servers):
    with Place() as place:
        saved_sample(servers, place)
        client = launch(servers.slotwise(*place.args("--key-load-delay", str(HOLD_US))))
        assert client.call("GET", "a") == LOADING
        assert info(client, "loading") == "1"
        assert float(info(client, "loading_loaded_perc")) <= 100, "more than all is loaded"


@expensive
def test_all_keys_are_there_when_the_first_command_is_served(servers, size):
    with Place() as place:
        count = size(100000, 300000)
        with running(servers, place, *DEBUG) as ours:
            a = ours.client()
            a.must("DEBUG", "POPULATE", count, "key", 80)
            a.must("SADD", "set", *range(100000))
            a.must("RPUSH", "list", *[b"x" * 100] * 50000)
            digest, value = a.must("DEBUG", "DIGEST"), a.must("GET", "key:1")
            a.must("SAVE")
        client = launch(servers.slotwise(*place.args(*DEBUG)))
        while (answer := client.call("GET", "key:1")) == LOADING:
            assert float(info(client, "loading_loaded_perc") or 0) <= 100, "more than all is loaded"
        assert answer == value
        assert client.must("DBSIZE") == count + 2, "keys are missing when commands are served"
        assert client.must("DEBUG", "DIGEST") == digest, "the data is another"


ASKED = [
    ("GET", "k:1"), ("SET", "k:1", "x"), ("DBSIZE",), ("MGET", "k:1", "k:2"), ("PING",), ("EVAL", "return 1", "0"),
    ("FUNCTION", "LIST"), ("WAIT", "0", "0"), ("SAVE",), ("KEYS", "*"), ("BLPOP", "none", "1"), ("ECHO", "x"),
    ("CONFIG", "GET", "port"), ("CONFIG", "SET", "appendonly", "yes"), ("CLIENT", "SETNAME", "x"), ("SELECT", "1"),
    ("SELECT", "0"), ("LASTSAVE",), ("ROLE",), ("COMMAND", "COUNT"), ("SLOWLOG", "LEN"), ("ACL", "WHOAMI"), ("TIME",),
    ("MULTI",), ("GET", "k:1"), ("EXEC",), ("NOSUCH",), ("GET",),
]


def told(server):
    """What is answered while DEBUG RELOAD reads, as far as servers can agree on it."""
    with server.client() as a, server.client() as b, server.client() as c, server.client() as queueing:
        # Loading would take 200 s. Redis answers between keys if each fills its interval of 1024 bytes.
        a.must("DEBUG", "POPULATE", 10000, "k", 1100)
        a.must("CONFIG", "SET", "rdbcompression", "no", "key-load-delay", 20_000)
        for request in (("MULTI",), ("GET", "k:1")):
            queueing.must(*request)
        a.send("DEBUG", "RELOAD")
        wait_until(lambda: info(b, "loading") == "1", 20, "INFO telling of a file that is loaded")
        answers = []
        for request in ASKED:
            reply = c.call(*request)
            answers.append((request, reply if isinstance(reply, ErrorReply) else type(reply)))
        answers.append(("EXEC", queueing.call("EXEC")))
        assert b.call("CLIENT", "INFO")[:3] == b"id=", "CLIENT INFO is not answered"
        assert info(b, "loading") == "1", "everything was loaded before all had been asked"
        assert int(info(b, "loading_loaded_bytes")) <= int(info(b, "loading_total_bytes")), "more is loaded than there is"
    return answers


def test_replies_during_debug_reload_are_those_of_redis(servers):
    with servers.slotwise(*DEBUG, "--compat-version", "7.2") as ours:
        mine = told(ours)
    with servers.redis7(*DEBUG, "--loading-process-events-interval-bytes", "1024") as theirs:
        assert mine == told(theirs)


def count(server, number, counts, refused, ended):
    """Counts on two keys in one step for as long as it may: what is acknowledged stays, and nothing else comes to it."""
    names = (f"count:{number}", f"beside:{number}")
    with server.client() as client:
        while not ended.is_set():
            client.must("MULTI")
            queued = [client.call("INCR", name) for name in names]
            reply = client.call("EXEC")
            if reply == [counts[number] + 1] * 2:
                counts[number] += 1
            else:
                assert LOADING in queued or reply == b"EXECABORT Transaction discarded because of: " + LOADING, f"{counts[number]} times, then {reply}"
                refused.append(reply)
                time.sleep(0.001)
        assert [int(value or 0) for value in client.must("MGET", *names)] == [counts[number]] * 2


def test_debug_reload_and_loadaof_lose_no_concurrent_write(servers, size):
    keys = size(33000, 100000)
    with servers.slotwise(*AOF, *DEBUG) as ours, ours.client() as a:
        for first in range(0, keys, 500):
            a.must("MSET", *[word for n in range(first, first + 500) for word in (f"k:{n}", "x")])
        for what in ("RELOAD", "LOADAOF"):
            assert a.must("MULTI") == b"OK" and a.must("DEBUG", what) and a.must("GET", "k:1"), "MULTI"
            assert a.must("EXEC") == [b"OK", b"x"], f"DEBUG {what} in MULTI"
        counts, refused = [0] * 6, []

        def reload_both_ways():
            for what in ("RELOAD", "LOADAOF"):
                before = list(counts)
                wait_until(lambda: all(now > was + 5 or writer.done() for now, was, writer in zip(counts, before, writers)), 20, "writes")
                assert a.must("DEBUG", what) == b"OK", f"DEBUG {what}"
                # Whoever has read that knows that all keys are there, wherever it is connected.
                for _ in range(4):
                    with ours.client() as b:
                        assert b.call("GET", "k:1") == b"x", "a key is refused after the end of the reading"
                        assert info(b, "loading") == "0"
            return refused or any(writer.done() for writer in writers)

        with in_threads(ours, *(functools.partial(count, ours, n, counts, refused) for n in range(len(counts)))) as writers:
            reload_both_ways()
            wait_until(reload_both_ways, 20, "a writer to meet a reload")
        assert refused, "nobody was ever told that data are loaded"
        assert a.must("DBSIZE") == keys + 2 * len(counts), "keys are missing"


@pytest.mark.parametrize("aof", [AOF, ()], ids=["aof", "rdb"])
def test_sigterm_during_debug_reload_loses_nothing(servers, aof):
    with Place() as place:
        ours = start(servers, place, *aof, *DEBUG)
        a, b = ours.client(), ours.client()
        a.must("MSET", *[word for n in range(4000) for word in (f"k:{n}", "x")])
        a.must("CONFIG", "SET", "key-load-delay", 50_000)  # 200 s in all
        a.send("DEBUG", "RELOAD")
        wait_until(lambda: info(b, "loading") == "1", 20, "INFO telling of a file that is loaded")
        ours.process.terminate()
        assert ours.process.wait(60) == 0, "a server that reads its data again does not stop in order"
        assert start(servers, place, *aof).client().must("DBSIZE") == 4000


def test_a_replica_that_saves_during_a_full_sync_loads_the_primarys_data(servers):
    primary = servers.slotwise("--repl-diskless-sync-delay", "0").start()
    replica = servers.slotwise().start()
    a, b = primary.client(), replica.client()
    a.must("SET", "theirs", "1")

    def save(ended):
        with replica.client() as client:
            while not ended.is_set():
                client.call("SAVE")

    for attempt in range(3):
        b.must("REPLICAOF", "NO", "ONE")
        b.must("MSET", *[word for n in range(30000) for word in (f"own:{n}", "x")])
        with in_threads(replica, save, save):
            b.must("REPLICAOF", "127.0.0.1", primary.port)
            wait_until(lambda: b"master_link_status:up" in b.must("INFO", "replication"), 30, "the link")
        assert b.must("KEYS", "*") == [b"theirs"], f"{b.must('DBSIZE')} keys after a copy of one (number {attempt})"
