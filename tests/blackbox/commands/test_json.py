"""JSON documents as a value type: persistence, replication, scripts, generic commands and limits.

The unit tests in src/types/json/commands cover the replies of each command.
"""

import json
import random
import re
import shutil
import signal
import subprocess
from pathlib import Path

import migration_kit
import pytest
import support
from cluster_kit import ask
from process_kit import info_number
from replication_kit import DEBUG, Topology, digest, snapshot, wait_same_offset
from support import ErrorReply, wait_until

SMALL = {"name": "Ada", "visits": 1, "scores": [1.5, -2, 2**64 - 1], "note": 'é "\n', "none": None}
LARGE = {"visits": 1, "items": [{"id": n, "tags": ["a", "b"]} for n in range(6000)], "index": {f"k{n}": n for n in range(3000)}}
DOCUMENTS = {"small": SMALL, "large": LARGE, "scalar": 7, "long string": "x" * 100_000}
# What Redis 8.8 dumps for {"a":[1,2,{"b":"x1"}],"n":null,"s":"a1"}.
REDIS_PAYLOAD = b"\x07\x81E\xe2R8\xdf\x91,\x04\x05\x14\xa3aa\x83\x01\x02\xa1abbx1an\xf6asba1\x00\x0e\x00N\x10*\x06\xee\xed\x1c\xe0"


def store(client, documents=DOCUMENTS):
    for key, value in documents.items():
        client.must("JSON.SET", key, "$", json.dumps(value))


def read(client, key):
    return json.loads(client.must("JSON.GET", key))


def contents(client):
    return {key.decode(): read(client, key) for key in client.must("KEYS", "*")}


def edit(client, seed):
    """Runs every write command on the small and the large document."""
    draw = random.Random(seed).randrange
    for key in ("small", "large"):
        for command, *arguments in [
            ("SET", "$.new", '{"flag":true,"text":"a","list":[1,2,3],"n":2}'),
            ("MERGE", "$", json.dumps({f"m{draw(9)}": {"x": draw(99)}, f"m{draw(18)}": None})),
            ("NUMINCRBY", "$.visits", 0.1),
            ("NUMMULTBY", "new.n", draw(9)),
            ("NUMPOWBY", "$.new.n", 2),
            ("TOGGLE", "$..flag"),
            ("STRAPPEND", "$.new.text", '"b"'),
            ("ARRAPPEND", "$.new.list", draw(99)),
            ("ARRINSERT", "$.items", draw(1000), '{"id":-1}'),
            ("ARRPOP", "$.items", draw(1000)),
            ("ARRTRIM", "$.new.list", 1, -1),
            ("CLEAR", f"$.items[{draw(1000)}]"),
            ("DEL", f"$.index.k{draw(3000)}"),
        ]:
            client.must(f"JSON.{command}", key, *arguments)
    client.must("JSON.MSET", *(word for n in range(8) for word in (f"many:{n}", "$", draw(99))), "small", "$.name", '"Grace"')


@pytest.fixture
def server(servers):
    return servers.slotwise(*DEBUG).start()


@pytest.mark.parametrize("resp", [2, 3])
def test_documents_read_back_in_both_protocols(server, resp):
    with server.client(resp=resp) as client:
        store(client)
        assert contents(client) == DOCUMENTS
        assert client.must("JSON.GET", "large", "$.items[?(@.id>5997)].id") == b"[5998,5999]"
        assert client.must("JSON.MGET", *DOCUMENTS, "missing", "$.visits") == [b"[1]", b"[1]", b"[]", b"[]", None]
        assert client.must("JSON.NUMINCRBY", "large", "$.index.k2999", 1) == (b"[3000]" if resp == 2 else [3000])
        pretty = client.must("JSON.GET", "large", "INDENT", "  ", "NEWLINE", "\n", "SPACE", " ", ".items")
        assert pretty.decode() == json.dumps(LARGE["items"], indent=2)


def test_generic_commands_treat_documents_as_values(client):
    store(client)
    assert [client.must("TYPE", "small"), client.must("OBJECT", "ENCODING", "large")] == [b"ReJSON-RL", b"raw"]
    assert sorted(client.must("SCAN", 0, "TYPE", "ReJSON-RL", "COUNT", 1000)[1]) == sorted(key.encode() for key in DOCUMENTS)
    assert client.call("GET", "small").startswith(b"WRONGTYPE")
    for key in ("small", "large"):
        length = len(client.must("JSON.GET", key))
        assert length < client.must("MEMORY", "USAGE", key, "SAMPLES", 0) < 1.5 * length + 64
        for number in range(4):  # some of these names are on other shards
            assert client.must("COPY", key, f"copy:{number}", "REPLACE") == 1
            client.must("RENAME", f"copy:{number}", f"renamed:{number}")
            client.must("JSON.SET", f"renamed:{number}", "$.visits", 2)
            assert read(client, f"renamed:{number}") == {**DOCUMENTS[key], "visits": 2}
        assert read(client, key) == DOCUMENTS[key]


def test_dump_and_restore_use_the_format_of_redis(client):
    store(client)
    for key, value in DOCUMENTS.items():
        payload = client.must("DUMP", key)
        assert payload.startswith(b"\x07\x81E\xe2R8\xdf\x91,\x03\x05"), "ReJSON-RL, version 3"
        client.must("RESTORE", "restored", 0, payload, "REPLACE")
        assert read(client, "restored") == value
        assert len(set(client.must("DEBUG", "DIGEST-VALUE", key, "restored"))) == 1
    assert len(set(client.must("DEBUG", "DIGEST-VALUE", *DOCUMENTS))) == len(DOCUMENTS)
    client.must("RESTORE", "cbor", 0, REDIS_PAYLOAD)
    assert read(client, "cbor") == {"a": [1, 2, {"b": "x1"}], "n": None, "s": "a1"}


def test_a_snapshot_has_the_documents_of_its_start(servers, server, client, seed):
    store(client)
    client.must("CONFIG", "SET", "rdb-key-save-delay", 1_000_000)
    client.must("BGSAVE")
    edit(client, seed)
    client.must("CONFIG", "SET", "rdb-key-save-delay", 0)
    wait_until(lambda: info_number(client, "persistence", "rdb_bgsave_in_progress") == 0, 20, "the snapshot")
    restarted = servers.slotwise()
    for file in Path(server.dir).glob("*.rdb"):
        shutil.copy(file, restarted.dir)
    with restarted.start().client() as loaded:
        assert contents(loaded) == DOCUMENTS


def test_the_aof_replays_every_write_after_a_crash(servers, seed):
    server = servers.slotwise("--appendonly", "yes", "--appendfsync", "always").start()
    with server.client() as client:
        store(client)
        client.must("BGREWRITEAOF")
        edit(client, seed)
        wait_until(lambda: info_number(client, "persistence", "aof_rewrite_in_progress") == 0, 20, "the rewrite")
        edit(client, seed + 1)
        expected = contents(client)
    server.process.send_signal(signal.SIGKILL)
    server.process.wait()
    with server.start().client() as client:
        assert contents(client) == expected


def test_a_replica_gets_documents_by_full_sync_and_by_the_stream(servers, seed):
    topology = Topology(servers, "s", "s3")
    try:
        primary = topology.primary()
        with primary.client(resp=3) as client:
            store(client)
            replica = topology.replica(primary)
            edit(client, seed)
            client.must("JSON.ARRPOP", "large", "FORMAT", "EXPAND", "$.items")
            client.must("JSON.DEL", "scalar")
        wait_same_offset(primary, replica)
        assert digest(replica) == digest(primary)
        assert replica.call("JSON.SET", "small", "$", 1).startswith(b"READONLY")
    finally:
        topology.close()


def test_documents_move_with_their_slots(clusters):
    source, target = migration_kit.form(clusters, "ss")
    documents = {migration_kit.key(0, name): value for name, value in DOCUMENTS.items()}
    with source.client() as client:
        store(client, documents)
    assert ask(source, "JSON.MGET", migration_kit.key(0), migration_kit.key(1), "$").startswith(b"CROSSSLOT")
    migration_kit.migrate(migration_kit.VALKEY, source, target)
    with target.client() as client:
        assert contents(client) == documents


def test_a_backup_with_slotwise_dump_restores_documents(servers, server, client, scratch):
    store(client)
    tool, restored = Path(support.default_slotwise()).with_name("slotwise-dump"), servers.slotwise()
    backup = scratch / "backup.rdb"
    for arguments in (["backup", "-p", str(server.port), backup], ["check", backup], ["restore", backup, restored.dir]):
        subprocess.run([tool, *arguments], check=True, capture_output=True, timeout=60)
    with restored.start().client() as loaded:
        assert contents(loaded) == DOCUMENTS


@pytest.mark.min_shards(2)
@pytest.mark.parametrize("key", ["small", "large"])
def test_a_restarted_script_writes_once(client, key):
    store(client)
    # The undeclared keys restart the script with all shards, which undoes its first writes.
    script = """redis.call('JSON.NUMINCRBY', KEYS[1], '$.visits', 1)
                for n = 1, 20 do redis.call('JSON.GET', 'other' .. n) end
                return redis.call('JSON.GET', KEYS[1], '.visits')"""
    assert client.must("EVAL", script, 1, key) == b"2"
    assert read(client, key) == {**DOCUMENTS[key], "visits": 2}


@pytest.mark.min_shards(2)
def test_only_small_documents_are_used_on_a_borrowed_shard(servers):
    with servers.slotwise("--move-clients", "no") as server, server.client() as client:
        def borrowed_by(command, name, *arguments):
            """Runs a command on keys of all shards, and counts the runs on a borrowed one."""
            def count():
                return sum(map(int, re.findall(rb"borrowed_ops=(\d+)", client.must("INFO", "everything"))))

            before = count()
            for number in range(16):
                client.must(command, f"{name}:{number}", *arguments)
            return count() - before

        assert borrowed_by("JSON.SET", "large", "$", json.dumps(LARGE)) == 0
        assert borrowed_by("JSON.GET", "large", "$..id") == 0
        wait_until(lambda: borrowed_by("JSON.SET", "small", "$", json.dumps(SMALL)) > 0, 10, "a write on a borrowed shard")
        wait_until(lambda: borrowed_by("JSON.GET", "small") > 0, 10, "a read on a borrowed shard")


def test_large_documents_are_freed_completely(client):
    def used():
        return info_number(client, "memory", "used_memory")

    text = json.dumps([LARGE] * 10)
    client.must("JSON.SET", "key", "$", text)
    client.must("DEL", "key")
    wait_until(lambda: info_number(client, "memory", "lazyfree_pending_objects") == 0, 10, "lazy free")
    before = used()
    for removal in (("UNLINK", "key"), ("JSON.SET", "key", "$", 1), ("JSON.ARRTRIM", "key", "$", 1, 0), ("JSON.DEL", "key", "$[*]")):
        client.must("JSON.SET", "key", "$", text)
        client.must(*removal)
        wait_until(lambda: used() < before + len(text) // 4, 10, f"the memory after {removal[0]}")


def test_writes_notify_and_break_watches_only_if_they_change_the_document(server, client):
    client.must("CONFIG", "SET", "notify-keyspace-events", "Kdo")
    with server.client() as listener, server.client() as watcher:
        listener.must("SUBSCRIBE", "__keyspace@0__:key")
        client.must("JSON.SET", "key", "$", "[]")
        client.must("JSON.SET", "key", "$", "[true]")
        for command, is_change in [(("JSON.TOGGLE", "key", "$"), False), (("JSON.TOGGLE", "key", "$[0]"), True)]:
            watcher.must("WATCH", "key")
            client.must(*command)
            assert (watcher.transaction([("PING",)]) is None) == is_change
        client.must("JSON.FORGET", "key", "$[0]")
        assert [listener.read()[0].value()[2] for _ in range(4)] == [b"json.set", b"json.set", b"json.toggle", b"json.del"]


def test_the_acl_category_and_the_documentation_cover_all_commands(server, client):
    names = client.must("ACL", "CAT", "json")
    assert len(names) == 25 and sorted(names) == sorted(client.must("COMMAND", "LIST", "FILTERBY", "PATTERN", "json.*"))
    with server.client(resp=3) as reader:
        assert {(docs[b"group"], docs[b"module"]) for docs in reader.must("COMMAND", "DOCS", *names).values()} == {(b"module", b"ReJSON")}
        store(client)
        client.must("ACL", "SETUSER", "reader", "on", "nopass", "~small", "+@json", "-@write")
        reader.must("AUTH", "reader", "any")
        assert read(reader, "small") == SMALL
        for command in (("JSON.DEL", "small"), ("JSON.MGET", "small", "large", "$"), ("JSON.DEBUG", "MEMORY", "large")):
            assert reader.call(*command).startswith(b"NOPERM")


def test_bad_input_is_refused_and_leaves_the_key_unchanged(client):
    def nested(depth):
        return "[" * depth + "]" * depth

    client.must("CONFIG", "SET", "proto-max-bulk-len", "1mb")
    text = f'{{"deep":{nested(126)},"text":["{"é" * 9000}"]}}'
    client.must("JSON.SET", "key", "$", text)
    for command, error in [
        (("SET", "$", '{"a":1} x'), b"trailing characters at line 1 column 9"),
        (("SET", "$", b'"\xff"'), b"Couldn't parse as UTF-8 string"),
        (("SET", "$", nested(128)), b"recursion limit exceeded at line 1 column 128"),
        (("SET", "$", "[" * 500_000), b"recursion limit exceeded at line 1 column 128"),
        (("SET", "$.new", nested(127)), b"ERR recursion limit exceeded"),
        (("MERGE", "$.deep", nested(127)), b"ERR recursion limit exceeded"),
        (("ARRAPPEND", "$.deep..*", "[]"), b"ERR recursion limit exceeded"),
        (("ARRAPPEND", "$.deep..*", json.dumps("x" * 10_000)), b"ERR JSON document exceeds maximum allowed size (proto-max-bulk-len or maxmemory)"),
        (("DEL", "$" + "..*" * 12), b"ERR JSONPath is too complex for this document"),
        (("DEL", r'$.text[?(@=~"\\b(.{50}){20}x")]'), b"ERR JSONPath is too complex for this document"),
        (("DEL", '$.text[?(@=~"(a{1000}){1000}")]'), b"ERR regular expression is too large"),
        (("GET", "INDENT", " " * 100_000), b"ERR JSON reply is too large"),
    ]:
        reply = client.call(f"JSON.{command[0]}", "key", *command[1:])
        assert isinstance(reply, ErrorReply) and reply == error
    assert client.must("JSON.GET", "key").decode() == text


def test_arithmetic_on_array_elements_is_exact_up_to_64_unsigned_bits(client):
    client.must("JSON.SET", "k", "$", f"[{2**63 - 1},{2**64 - 3}]")
    assert json.loads(client.must("JSON.NUMINCRBY", "k", "$[*]", 2)) == [2**63 + 1, 2**64 - 1]
    assert client.call("JSON.NUMINCRBY", "k", "$[*]", 1) == b"ERR numeric overflow"


@pytest.mark.parametrize("version, expected", [("7.4.0", b"{}"), ("8.0.0", None)])
def test_an_emptied_root_is_kept_if_the_writer_of_an_aof_keeps_it(servers, scratch, version, expected):
    commands = [("JSON.SET", key, "$", '{"a":1}') for key in "abcd"] + [("JSON.DEL", key, "$.a") for key in "abcd"]
    (scratch / "appendonly.aof").write_bytes(snapshot(aux=[("redis-ver", version)]) + b"".join(support.encode(*it) for it in commands))
    with servers.slotwise("--dir", str(scratch), "--appendonly", "yes").start().client() as client:
        assert client.must("JSON.MGET", *"abcd", ".") == [expected] * 4
