"""The data of Valkey 9.2 loads: RDB version 81, and files that are compressed as a whole.

Valkey 9.2 is not among the peers. The files are made from those of 9.1, which encodes every type that Slotwise has in the same way, and
they are compressed by the programs lz4 and zstd.
"""

import os
import subprocess
from contextlib import closing
from pathlib import Path

import programs
import pytest
from persistence_kit import AOF, DEBUG, fails, refusal, succeeds
from power_kit import crc64
from replication_kit import FakePrimary
from support import encode, wait_until

pytestmark = pytest.mark.shards(1, 4)

# The number of each codec in the envelope, and a command that writes the same kind of frame as Valkey.
CODECS = {"lz4": (1, ["lz4", "-B4", "-BD", "-BX", "-c"]), "zstd": (2, ["zstd", "--check", "-c"])}
EVERY_FORM = pytest.mark.parametrize("codec", [None, *CODECS])
END = b"\xff" + bytes(8)
PATH_HASH_VALUE = b"\x01\x04/api\x01\x01f\x01v"
PATH_HASH_FILE = b"VALKEY081\xfe\x00\x00\x01a\x011\x17\x06routes" + PATH_HASH_VALUE + END
PATH_HASH_ERROR = "the key 'routes' of the unsupported type 'Path Hash'"


def packed(snapshot, codec):
    """The file that Valkey writes for a snapshot with this value of `rdbcompression`."""
    if codec is None:
        return snapshot
    number, (program, *options) = CODECS[codec]
    frame = subprocess.run([programs.require(program), *options], input=snapshot, capture_output=True, check=True).stdout
    return b"VCS\x01" + bytes([number]) + b"\x00\x01" + frame


def payload_81(body):
    body += (81).to_bytes(2, "little")
    return body + crc64(body).to_bytes(8, "little")


def contents(client):
    return [client.must("DEBUG", "DIGEST"), client.must("HPEXPIRETIME", "timed", "FIELDS", 2, "a", "b")]


@pytest.fixture
def valkey_data(servers):
    """A snapshot of version 81 with several megabytes of every type, and the contents of the server that had them."""
    with servers.valkey9(*DEBUG, "--rdbcompression", "no") as peer, peer.client() as client:
        client.must("DEBUG", "POPULATE", 20_000, "key", 100)
        members = [word for number in range(2000) for word in (number, f"member{number}")]
        client.pipeline([
            ("SET", "large", os.urandom(1_500_000), "PXAT", 4 * 10**12), ("ZADD", "ranks", *members), ("HSET", "table", *members),
            ("SADD", "set", *members), ("RPUSH", "list", *members), ("XADD", "stream", "1-1", "a", "b"), ("HSET", "timed", "a", 1, "b", 2),
            ("HPEXPIREAT", "timed", 4 * 10**12, "FIELDS", 1, "a"), ("SAVE",),
        ])
        snapshot = Path(peer.dir, "dump.rdb").read_bytes()
    assert snapshot.startswith(b"VALKEY080")
    # Valkey's digest covers the expiry of fields differently, so the expected one comes from loading the file of 9.1.
    server = servers.slotwise(*DEBUG)
    Path(server.dir, "dump.rdb").write_bytes(snapshot)
    with server, server.client() as client:
        assert client.must("DBSIZE") == 20_007
        return b"VALKEY081" + snapshot[9:-9] + END, contents(client)


def with_files(servers, files, *options):
    """A server, not yet started, whose directory has these files."""
    server = servers.slotwise(*DEBUG, *options)
    for name, content in files.items():
        path = Path(server.dir, name)
        path.parent.mkdir(exist_ok=True)
        path.write_bytes(content)
    return server


def aof_set(base, commands):
    manifest = b"file appendonly.aof.1.base.rdb seq 1 type b\nfile appendonly.aof.1.incr.aof seq 1 type i\n"
    names = {"appendonly.aof.manifest": manifest, "appendonly.aof.1.base.rdb": base, "appendonly.aof.1.incr.aof": commands}
    return {f"appendonlydir/{name}": content for name, content in names.items()}


@EVERY_FORM
def test_a_snapshot_loads_in_the_server_and_in_slotwise_dump(servers, scratch, valkey_data, codec):
    snapshot, expected = valkey_data
    file = packed(snapshot, codec)
    with with_files(servers, {"dump.rdb": file}) as server, server.client() as client:
        assert contents(client) == expected
        client.must("DEBUG", "RELOAD", "NOSAVE")
        assert contents(client) == expected
    (scratch / "dump.rdb").write_bytes(file)
    assert "db 0: 20007 keys" in succeeds("info", scratch / "dump.rdb").stdout
    succeeds("check", scratch)
    succeeds("restore", scratch / "dump.rdb", scratch / "restored")
    with servers.slotwise(*DEBUG, "--dir", str(scratch / "restored")) as server, server.client() as client:
        assert contents(client) == expected


@EVERY_FORM
@pytest.mark.parametrize("layout", ["set", "single file"])
def test_an_aof_loads_with_its_base(servers, valkey_data, codec, layout):
    snapshot, expected = valkey_data
    base, commands = packed(snapshot, codec), encode("SELECT", 0) + encode("SET", "later", 1)
    files = aof_set(base, commands) if layout == "set" else {"appendonly.aof": base + commands}
    with with_files(servers, files, *AOF) as server, server.client() as client:
        assert client.must("GETDEL", "later") == b"1"
        assert contents(client) == expected


@pytest.mark.shards(2)
@pytest.mark.parametrize("codec", CODECS)
def test_a_truncated_or_corrupt_compressed_file_is_refused(servers, scratch, codec):
    value = os.urandom(300_000)
    file = packed(b"VALKEY081\xfe\x00\x00\x01k\x80" + len(value).to_bytes(4, "big") + value + END, codec)

    def flipped(offset):
        return file[:offset] + bytes([file[offset] ^ 1]) + file[offset + 1:]

    bad_frame = f"truncated or corrupt {codec} data"
    # The last bytes are the checksum of the frame, which follows the end of the snapshot.
    cases = [(file[:5], "ends within its header"), (flipped(3), "corrupt or too new"), (file[:200_000], bad_frame), (file[:-1], bad_frame),
             (flipped(200_000), bad_frame), (flipped(len(file) - 1), bad_frame)]
    for damaged, message in cases:
        assert message in refusal(with_files(servers, {"dump.rdb": damaged}))
        assert message in refusal(with_files(servers, aof_set(damaged, b""), *AOF))
        (scratch / "dump.rdb").write_bytes(damaged)
        assert message in fails("restore", scratch / "dump.rdb", scratch / "restored")


def test_a_dump_payload_is_restored(servers, client):
    with servers.valkey9() as peer, peer.client() as theirs:
        theirs.must("HSETEX", "timed", "PXAT", 4 * 10**12, "FIELDS", 1, "a", 1)
        body = theirs.must("DUMP", "timed")[:-10]
    client.must("RESTORE", "timed", 0, payload_81(body))
    assert client.must("HPEXPIRETIME", "timed", "FIELDS", 1, "a") == [4 * 10**12]
    assert PATH_HASH_ERROR.encode() in client.call("RESTORE", "routes", 0, payload_81(b"\x17" + PATH_HASH_VALUE))


@pytest.mark.parametrize(("files", "options", "message"), [
    ({"dump.rdb": PATH_HASH_FILE}, (), PATH_HASH_ERROR),
    (aof_set(PATH_HASH_FILE, b""), AOF, PATH_HASH_ERROR),
    (aof_set(b"VALKEY081" + END, encode("PHSET", "routes", "/api", "FIELDS", 1, "f", "v")), AOF, PATH_HASH_ERROR),
    ({"dump.rdb": b"VALKEY081\xf2" + encode("DEL", "key") + END}, (), "forkless full sync"),
    ({"dump.rdb": b"VALKEY082" + END}, (), "RDB format version 82"),
], ids=["snapshot", "base", "command", "inline update", "newer version"])
def test_what_cannot_be_loaded_is_named(servers, files, options, message):
    assert message in refusal(with_files(servers, files, *options))


def primary_with(snapshot, stream=b"", diskless=False):
    """A primary that sends a snapshot and then a stream of commands."""
    def serve(link):
        link.handshake()
        link.full("a" * 40, 0, snapshot, diskless)
        link.wait_ack(0)
        link.raw(stream)
        link.wait_ack(len(stream) + 1, seconds=600)

    return closing(FakePrimary(serve))


@pytest.mark.parametrize("diskless", [False, True])
def test_a_replica_applies_the_full_sync_and_the_stream(servers, valkey_data, diskless):
    snapshot, expected = valkey_data
    lines = [
        "SELECT 1", "SET moved old", "SELECT 2", "SET moved new", "MOVE moved 1 REPLACE", "SELECT 1", "INCREX count NX BYINT 5",
        "INCREX count XX UBOUND 5 SATURATE", "SET text a", "SET text b IFNE c", "SET gone 1", "DELEX gone IFNE 2",
        "HSETEX hash NX FIELDS 1 f v", "SET done 1",
    ]
    with primary_with(snapshot, b"".join(encode(*line.split()) for line in lines), diskless) as primary:
        with servers.slotwise(*DEBUG, "--replicaof", "127.0.0.1", str(primary.port)) as replica, replica.client() as client:
            client.call("SELECT", 1)
            wait_until(lambda: client.call("GET", "done") == b"1", 60, "the stream to be applied")
            assert client.must("MGET", "moved", "count", "text", "gone") == [b"new", b"5", b"b", None]
            assert client.must("HGET", "hash", "f") == b"v"
            assert "CRITICAL" not in replica.log_tail(100)
            client.pipeline([("REPLICAOF", "NO", "ONE"), ("FLUSHDB",), ("SELECT", 0)])
            assert contents(client) == expected
        options = [words[1:] for words in primary.links[0].requests if words[0] == b"REPLCONF"]
    assert [b"version", b"9.2.0"] in options
    capabilities = {value for words in options for name, value in zip(words[::2], words[1::2], strict=True) if name == b"capa"}
    assert capabilities == {b"eof", b"psync2", b"flows:0", b"identify"}


def test_a_replica_keeps_its_data_and_names_the_path_hash_of_its_primary(server, client):
    client.must("SET", "mine", 1)
    with primary_with(PATH_HASH_FILE) as primary:
        client.must("REPLICAOF", "127.0.0.1", primary.port)
        wait_until(lambda: PATH_HASH_ERROR in server.log_tail(), 20, "the error in the log")
    assert client.must("GET", "mine") == b"1"
