"""Files, streams and configurations of Redis Stack 6.2 to Redis 8.10. The module data is built here, field by field."""

import string
import struct
from contextlib import closing

import pytest
from cluster_kit import ask
from migration_kit import form, reason, wait_for_state, VALKEY
from persistence_kit import kill, refusal
from replication_kit import FakePrimary
from search_kit import entries, found, run
from support import encode, wait_until

OVERRIDE = "rdb-skip-unsupported-module-data"


def length(number):
    return bytes([number]) if number < 64 else b"\x81" + struct.pack(">Q", number)


def field(value):
    """A str gets a final NUL, as the search module writes it."""
    if isinstance(value, int):
        return b"\2" + length(value % 2**64)
    if isinstance(value, float):
        return b"\4" + struct.pack("<d", value)
    data = value.encode() + b"\0" if isinstance(value, str) else value
    return b"\5" + length(len(data)) + data


def module(name, version, fields):
    alphabet = string.ascii_uppercase + string.ascii_lowercase + string.digits + "-_"
    number = sum(alphabet.index(letter) << 58 - 6 * at for at, letter in enumerate(name))
    return length(number | version) + b"".join(map(field, fields)) + b"\0"


def index(name, version, condition=None):
    """An index with an alias and, if the version has vectors, an HNSW field."""
    def since(first, *fields):
        return fields if version >= first else ()

    capacity = [1024] if version < 25 else []
    vector = ["v", 0, 0x10, 0, -1, *since(20, 16), *(since(22, 2, 1, 1024) or [1]), 0, 4, 0, *since(21, 0), *capacity, 16, 200, 10]
    fields = [1 + (version >= 19), *since(19, *vector), *since(25, 0.01), *since(27, 1), "n", *since(18, 0), 2, 0, -1]
    rule = ["HASH", 1, "", *([1, condition] if condition else [0]), 0, 0, 0, 1.0, 0, *since(24, 0)]
    return [name, 0x53, *fields, *rule, -1000, 1, f"{name}:alias"]


def indexes(version, *definitions):
    return b"\xf7" + module("ft_index0", version, [1, len(definitions), *(value for one in definitions for value in one)])


def snapshot(body):
    return b"REDIS0011" + body + b"\xff" + bytes(8)


def restore(client, key, value):
    client.must("RESTORE", key, 0, value + b"\x0f\0" + bytes(8), "REPLACE")


PARTLY_USABLE = snapshot(indexes(26, index("bad", 26, "((("), index("good", 26)))


def test_indexes_of_every_encoding_version_load(servers, tmp_path):
    versions = range(17, 28)
    (tmp_path / "dump.rdb").write_bytes(snapshot(b"".join(indexes(it, index(f"v{it}", it)) for it in versions)))
    with servers.slotwise("--dir", str(tmp_path)) as server, server.client() as client:
        client.must("HSET", "doc", "n", 5, "v", bytes(16))
        for version in versions:
            assert found(client, "@n:[5 5]", f"v{version}:alias") == ["doc"]


@pytest.mark.parametrize(("name", "appendonly"), [("dump.rdb", "no"), ("appendonly.aof", "yes")])
def test_a_load_that_would_lose_an_index_fails_and_names_the_override(servers, tmp_path, name, appendonly):
    (tmp_path / name).write_bytes(PARTLY_USABLE)
    options = ("--dir", str(tmp_path), "--appendonly", appendonly)
    message = refusal(servers.slotwise(*options))
    assert OVERRIDE in message and "index 'bad'" in message
    with servers.slotwise(*options, f"--{OVERRIDE}", "yes") as server, server.client() as client:
        assert client.must("FT._LIST") == [b"good"]


@pytest.mark.parametrize(("override", "diverged"), [("no", 1), ("yes", 0)])
def test_a_replica_that_lacks_an_index_has_diverged(client, override, diverged):
    def serve(link):
        link.stays = True
        link.handshake()
        link.full("a" * 40, 0, PARTLY_USABLE)
        link.send("_FT._ALIASADDIFNX", "streamed", "good")

    with closing(FakePrimary(serve)) as primary:
        run(client, f"CONFIG SET {OVERRIDE} {override}", f"REPLICAOF 127.0.0.1 {primary.port}")
        wait_until(lambda: client.call("FT.SEARCH", "streamed", "*") == [0], 30, "the alias")
        assert b"replica_diverged:%d" % diverged in client.must("INFO", "replication")


def test_an_aof_of_redis_8_is_replayed(servers, tmp_path):
    lines = ["_FT._CREATEIFNX idx SCHEMA t TEXT", "_FT._ALTERIFNX idx SCHEMA ADD n NUMERIC", "_FT.SYNUPDATE idx group red ruby",
             "_FT.DICTADD words one two", "_FT.DICTDEL words one", "_FT._CREATEIFNX gone SCHEMA t TEXT",
             "_FT._DROPINDEXIFX gone _FORCEKEEPDOCS", "HSET doc t red n 1", *(f"TS.INCRBY s 1 LABELS a b TIMESTAMP {n}" for n in (1, 2))]
    (tmp_path / "appendonly.aof").write_bytes(b"".join(encode(*line.split()) for line in lines))
    with servers.slotwise("--dir", str(tmp_path), "--appendonly", "yes") as server, server.client() as client:
        assert (run(client, "FT._LIST"), found(client, "ruby @n:[1 1]")) == ([b"idx"], ["doc"])
        assert run(client, "TS.MRANGE - + WITHLABELS FILTER a=b") == [[b"s", [[b"a", b"b"]], [[1, b"1"], [2, b"2"]]]]
        run(client, "SAVE")
        after_keys = 2  # Redis refuses dictionaries with the other phase
        assert module("scdtype00", 1, [after_keys, 1, "words", 1, "two", 1.0]) in (tmp_path / "dump.rdb").read_bytes()


def test_a_slot_import_creates_the_indexes_of_its_source(clusters):
    source, target = form(clusters, ["v", "s"])
    with target.client() as channel:
        channel.must("CLUSTER", "SYNCSLOTS", "ESTABLISH", "SOURCE", ask(source, "CLUSTER", "MYID"), "NAME", "a" * 40, "SLOTSRANGE", 0, 0)
        for _ in range(2):
            channel.send("_FT._RESTOREIFNX", "SCHEMA", 27, b"".join(map(field, index("idx", 27))))
        channel.send("_FT.DICTADD", "words", "one")
        channel.send("_FT._RESTOREIFNX", "SCHEMA", 99, "")
        assert "version 99" in reason(wait_for_state(VALKEY, target, "failed"))
    assert (ask(target, "FT._LIST"), ask(target, "FT.DICTDUMP", "words")) == ([b"idx"], [b"one"])


def test_older_series_load_with_the_state_of_their_rules(client):
    for version in range(3, 9):
        def series(name, source, rules, version=version):
            ignore = [0, 0.0] if version >= 8 else []
            chunk = [10, 1, 16, struct.pack("<qd", 10, 1.5)]
            return b"\7" + module("TSDB-TYPE", version, [name, 0, 4096, 1, 10, 1.5, 1, 0, *source, *ignore, 0, *rules, 1, *chunk])

        alignment, reset_flag = [0] * (version >= 6), [0] * (version < 7)
        restore(client, "raw", series(b"raw", [0], [1, b"sum", 10, *alignment, 3, 10, 1.5, *reset_flag]))
        restore(client, "sum", series(b"sum", [1, b"raw"], [0]))
        assert run(client, "TS.MADD raw 11 2 raw 20 0", "TS.RANGE sum - +") == [[10, b"3.5"]]


def test_suggestions_of_redis_8_8_load_and_are_saved_for_every_redis(client):
    restore(client, "s", b"\7" + module("trietype0", 2, [1, "hello", 1.0, "", 0]))
    assert run(client, "DUMP s")[1:-10] == module("trietype0", 1, [1, "hello", 1.0, ""])


def test_hash_templates_are_restored_as_hashes(client):
    for names in ("00 0d 0d000000 0200 816102 816202 ff", "01 02 0161 0162"):
        for kind, values in (("1d", "0d 0d000000 0300 0501 0101 0201 ff"), ("1f", "0131 c002")):
            restore(client, "h", bytes.fromhex(kind + names + values))
            assert run(client, "HGETALL h") == [b"a", b"1", b"b", b"2"]


def test_options_after_labels_survive_a_restart(servers, tmp_path):
    with servers.slotwise("--dir", str(tmp_path), "--appendonly", "yes", "--appendfsync", "always") as server:
        with server.client() as client:
            run(client, "TS.CREATE s", "TS.ALTER s LABELS a b RETENTION 70")
        kill(server)
        with server.start().client() as client:
            assert entries(run(client, "TS.INFO s"))["retentionTime"] == 70


def test_idmpauto_recognizes_a_retry_across_a_switch(servers, client):
    with servers.redis8() as peer, peer.client() as redis:
        for key, old, new in (("in", redis, client), ("back", client, redis)):
            add = f"XADD {key} IDMPAUTO producer * a 1 b 22 a 1"
            first = run(old, f"XADD {key} 1 f v", f"XCFGSET {key} IDMP-DURATION 3600", add)
            new.must("RESTORE", key, 0, old.must("DUMP", key))
            assert run(new, add) == first


@pytest.mark.parametrize("kind", ["v", "r8"])
def test_a_replica_follows_zrangestore_with_a_negative_offset(servers, client, kind):
    with servers.of_kind(kind, "--repl-diskless-sync-delay", "0") as peer, peer.client() as primary:
        run(client, f"REPLICAOF 127.0.0.1 {peer.port}")
        wait_until(lambda: b"link_status:up" in run(client, "INFO replication"), 30, "the full sync")
        for size in (5, 200):
            primary.must("ZADD", "z", *(word for n in range(size) for word in (n, n)))
            for key, bounds in (("new", "1 4 BYSCORE"), ("old", "4 1 BYSCORE REV")):
                assert run(primary, "ZADD old 1 x", f"ZRANGESTORE {key} z {bounds} LIMIT -3 2", "WAIT 1 30000") == 1
                assert run(client, f"ZRANGE {key} 0 -1") == run(primary, f"ZRANGE {key} 0 -1")
