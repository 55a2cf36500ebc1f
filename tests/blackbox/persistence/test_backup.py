"""`slotwise-dump backup` and `restore`: every key comes back, bad backups are refused, and no data is overwritten."""

import json
import os
import signal
import socket
import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

import cluster_kit
import pytest
import tls_kit
from persistence_kit import AOF, DEBUG, fails, info, redis_check, succeeds
from process_kit import repeating
from sentinel_kit import new_sentinel, replicas_known_to
from support import default_slotwise, wait_until

AT_ONCE = ("--repl-diskless-sync-delay", "0")
LIBRARY = "#!lua name=library\nredis.register_function('answer', function() return 42 end)"
EMPTY_RDB = b"REDIS0010\xff" + bytes(8)
MARK = b"m" * 40


def fill(client):
    client.must("MSET", *(word for number in range(300) for word in (f"key:{number}", f"value {number}")))
    client.must("HSET", "hash", "field", "value")
    client.must("XADD", "stream", "1-1", "field", "value")
    client.must("SET", "long", os.urandom(600_000), "EX", 3600)
    client.must("FUNCTION", "LOAD", LIBRARY)
    client.must("SELECT", 3)
    client.must("RPUSH", "list", "a", "b")
    return client.must("DEBUG", "DIGEST")


def tree(directory):
    return {str(path.relative_to(directory)): path.read_bytes() for path in directory.rglob("*") if path.is_file()}


@pytest.fixture
def backup(servers, scratch):
    """A backup with one key."""
    with servers.slotwise(*AT_ONCE) as server, server.client() as client:
        client.must("SET", "key", "the value")
        succeeds("backup", "-p", server.port, scratch / "backup.rdb")
    return scratch / "backup.rdb"


@pytest.mark.parametrize("diskless", ["yes", "no"])
def test_a_backup_restores_into_another_shard_count(servers, scratch, diskless):
    with servers.slotwise(*DEBUG, *AT_ONCE, "--repl-diskless-sync", diskless, shards=4) as server, server.client() as client:
        digest = fill(client)
        done = succeeds("backup", "-h", "127.0.0.1", "-p", server.port, "--progress", scratch / "backup.rdb")
    assert "304 keys" in done.stdout and "checksum verified" in done.stdout
    assert "100%  304 keys" in done.stderr
    redis_check("rdb", str(scratch / "backup.rdb"))
    assert "304 keys" in succeeds("restore", scratch / "backup.rdb", scratch / "new").stdout
    with servers.slotwise(*DEBUG, *AOF, "--dir", str(scratch / "new"), shards=3) as server, server.client() as client:
        assert client.must("DEBUG", "DIGEST") == digest
        assert client.must("FCALL", "answer", 0) == 42


def test_a_backup_of_redis_restores(servers, scratch):
    with servers.redis7(*AT_ONCE) as server, server.client() as client:
        client.must("SET", "key", "value")
        assert succeeds("backup", "-s", server.socket_path, scratch / "backup").stderr == ""
    succeeds("restore", scratch / "backup", scratch / "new", "--dbfilename", "data.rdb")
    with servers.slotwise("--dir", str(scratch / "new"), "--dbfilename", "data.rdb") as server, server.client() as client:
        assert client.must("GET", "key") == b"value"


@pytest.mark.parametrize("kind", ["valkey9", "redis8", "slotwise"])
def test_a_backup_keeps_the_ttls_of_hash_fields(servers, scratch, kind):
    with getattr(servers, kind)(*AT_ONCE) as server, server.client() as client:
        client.must("HSETEX", "hash", "EX", 1000, "FIELDS", 1, "field", "value")
        succeeds("backup", "-p", server.port, scratch / "backup.rdb")
    succeeds("restore", scratch / "backup.rdb", scratch / "new")
    with servers.slotwise("--dir", str(scratch / "new")) as server, server.client() as client:
        assert client.must("HTTL", "hash", "FIELDS", 1, "field")[0] > 0


def test_a_backup_takes_a_uri(servers, scratch):
    with servers.slotwise(*AT_ONCE) as server, server.client() as client:
        client.must("CONFIG", "SET", "requirepass", "se@cret")
        command = ("backup", scratch / "backup.rdb", "--force", "-u")
        for login in ("redis://:se%40cret", "redis://default:se@cret", "valkey://se%40cret"):
            succeeds(*command, f"{login}@127.0.0.1:{server.port}/0")
        assert "cret" not in fails(*command, "redis://:secret@127.0.0.1:port")
        assert "rediss://" in fails(*command, f"redis://127.0.0.1:{server.port}", "--cacert", "ca.crt")


@pytest.mark.parametrize("primary, sentinel", [("s", "r"), ("r", "s")])
def test_a_sentinel_does_not_take_a_backup_for_a_replica(servers, primary, sentinel):
    with servers.of_kind(primary, "--repl-diskless-sync-delay", "1000") as server, server.client() as client, \
            server.client() as backup, servers.slotwise("--replicaof", f"127.0.0.1 {server.port}") as replica:
        backup.must("REPLCONF", "capa", "eof", "rdb-only", 1)
        backup.send("SYNC")
        wait_until(lambda: b"sync_full:2" in client.must("INFO", "stats"), 10, "both requests")
        with new_sentinel(sentinel, f"sentinel monitor mine 127.0.0.1 {server.port} 1\n") as watcher:
            assert list(wait_until(lambda: replicas_known_to(watcher), 10, "the replica")) == [replica.port]
        server.process.kill()


@pytest.mark.shards(1, 4)
def test_writes_wait_for_a_slow_backup_instead_of_aborting_it(servers, scratch):
    limits = ("--client-output-buffer-limit", "replica 1mb 0 0", "--snapshot-memory-limit", "1mb", "--rdbcompression", "no")
    with servers.slotwise(*DEBUG, *AT_ONCE, *limits) as server, server.client() as client, server.client() as writer, ThreadPoolExecutor(1) as pool:
        client.must("DEBUG", "POPULATE", 2000, "key", 10_000)
        with subprocess.Popen([f"{default_slotwise()}-dump", "backup", "-s", server.socket_path, "-"], stdout=subprocess.PIPE) as process:
            assert process.stdout.read(5) == b"REDIS"
            writes = pool.submit(lambda: [writer.must("SET", f"key:{number}", "overwritten") for number in range(2000)])
            wait_until(lambda: writes.done() or b"blocked_clients:1" in client.must("INFO", "clients"), 30, "the writer to wait")
            assert info(client, "rdb_bgsave_in_progress") == "1" and not writes.done()
            assert b"overwritten" not in process.stdout.read()
        assert process.returncode == 0 and len(writes.result()) == 2000


def test_a_shutdown_saves_without_waiting_for_a_stalled_backup(servers, scratch):
    options = ("--dir", str(scratch), "--save", "3600 1", "--shutdown-timeout", "600", "--rdbcompression", "no")
    with servers.slotwise(*DEBUG, *AT_ONCE, *options) as server, server.client() as client:
        client.must("DEBUG", "POPULATE", 2000, "key", 10_000)
        with subprocess.Popen([f"{default_slotwise()}-dump", "backup", "-s", server.socket_path, "-"], stdout=subprocess.PIPE) as process:
            assert process.stdout.read(5) == b"REDIS"
            client.must("SET", "last", "write")
            os.kill(server.pid, signal.SIGTERM)
            wait_until(lambda: not server.alive(), 30, "the shutdown")
            process.stdout.read()
        assert process.returncode != 0
    with servers.slotwise(*options) as server, server.client() as client:
        assert client.must("GET", "last") == b"write"


def test_a_backup_during_writes_is_consistent(servers, scratch):
    keys = [f"key:{number}" for number in range(200)]
    with servers.slotwise(*AT_ONCE, "--rdb-key-save-delay", "200", shards=4) as server, server.client() as client:
        with repeating(lambda _, turn: client.must("MSET", *(word for key in keys for word in (key, turn)))) as turns:
            wait_until(turns, 10, "the first write")
            succeeds("backup", "-p", server.port, scratch / "dump.rdb")
    with servers.slotwise("--dir", str(scratch)) as server, server.client() as client:
        values = set(client.must("MGET", *keys))
        assert len(values) == 1 and None not in values


def test_a_backup_logs_in_over_tls(servers, scratch, monkeypatch):
    authority = tls_kit.Authority(scratch)
    authority.sign("server")
    authority.sign("client")
    tls_kit.Authority(scratch, "other")
    with tls_kit.with_tls_port(servers.slotwise, scratch, *AT_ONCE) as server, server.client() as client:
        client.must("SET", "key", os.urandom(300_000))
        client.must("ACL", "SETUSER", "backup", "on", ">secret", "+sync", "+replconf", "+info")
        client.must("ACL", "SETUSER", "weak", "on", ">secret", "+info")
        client.must("CONFIG", "SET", "requirepass", "another")
        out, identity = scratch / "backup.rdb", ("--cert", scratch / "client.crt", "--key", scratch / "client.key")
        plain = ("backup", out, "-p", server.tls_port)
        secure = (*plain, "--tls", "--cacert", scratch / "ca.crt", *identity)
        assert "--tls" in fails(*plain)
        assert "--cacert" in fails(*plain, "--tls")
        assert "TLS handshake" in fails(*plain, "--tls", "--cacert", scratch / "other.crt", *identity)
        assert "REDISCLI_AUTH" in fails(*secure)
        assert "WRONGPASS" in fails(*secure, "-a", "wrong")
        assert "+sync" in fails(*secure, "--user", "weak", "-a", "secret")
        assert not list(scratch.glob("*.rdb"))
        assert "1 keys" in succeeds(*secure, "-a", "another").stdout
        uri = ("backup", out, "--force", "-u", f"rediss://backup:secret@127.0.0.1:{server.tls_port}")
        assert "--cacert" in fails(*uri)
        assert "1 keys" in succeeds(*uri, "--cacert", scratch / "ca.crt", *identity).stdout
        monkeypatch.setenv("REDISCLI_AUTH", "secret")
        assert "1 keys" in succeeds(*secure, "--user", "backup", "--force").stdout


@contextmanager
def mock_server(pieces):
    """Answers a backup's commands, sends `pieces` in reply to SYNC, and closes. Yields its port."""
    def serve():
        connection, _ = listener.accept()
        with connection:
            while b"SYNC" not in (request := connection.recv(1000)):
                assert request
                connection.sendall(b"+OK\r\n")
            for piece in pieces:
                connection.sendall(piece)

    with socket.create_server(("127.0.0.1", 0)) as listener, ThreadPoolExecutor(1) as pool:
        listener.settimeout(30)
        served = pool.submit(serve)
        yield listener.getsockname()[1]
        served.result()


@pytest.mark.parametrize("reply, error", [
    (b"$100\r\n" + EMPTY_RDB[:9], "closed the connection at offset 9"),
    (b"$EOF:" + MARK + b"\r\n" + EMPTY_RDB, "closed the connection"),
    (b"$EOF:" + MARK + b"\r\n" + EMPTY_RDB[:9] + MARK, "unexpected end at offset 9"),
    (b"\n\n$18\r\n" + EMPTY_RDB[:10] + b"checksum", "is not a valid snapshot"),
    (b"-LOADING the data set is loading\r\n", "LOADING"),
    (b"HTTP/1.1 400 Bad Request\r\n", "Unexpected reply"),
], ids=["short", "no delimiter", "truncated", "checksum", "error", "other protocol"])
def test_a_failed_transfer_keeps_the_previous_backup(scratch, reply, error):
    (scratch / "backup.rdb").write_bytes(b"previous")
    with mock_server([reply]) as port:
        assert error in fails("backup", "-p", port, "--force", scratch / "backup.rdb")
    assert tree(scratch) == {"backup.rdb": b"previous"}


def test_a_backup_streams_in_constant_memory(scratch):
    megabytes, peak = 96, []

    def pieces():
        yield b"$EOF:" + MARK + b"\r\nREDIS0010\x00\x01k\x80" + (megabytes << 20).to_bytes(4, "big")
        yield from [bytes(1 << 20)] * megabytes
        status = Path(f"/proc/{process.pid}/status").read_text()
        peak.append(int(status.split("VmHWM:")[1].split()[0]) >> 10)
        yield EMPTY_RDB[9:] + MARK

    with mock_server(pieces()) as port:
        process = subprocess.Popen([f"{default_slotwise()}-dump", "backup", "-p", str(port), scratch / "backup.rdb"])
        assert process.wait(60) == 0
    assert (scratch / "backup.rdb").stat().st_size > megabytes << 20
    assert peak[0] < megabytes // 2


def test_a_backup_replaces_nothing_unasked(servers, scratch, port):
    (scratch / "backup.rdb").write_bytes(b"previous")
    with servers.slotwise(*AT_ONCE) as server:
        assert "--force" in fails("backup", "-p", server.port, scratch / "backup.rdb")
        assert "running server" in fails("backup", "-p", server.port, "--force", Path(server.dir) / "dump.rdb")
        assert "cluster support disabled" in fails("backup", "-p", server.port, "--cluster", scratch / "cluster")
    assert f"Can't connect to 127.0.0.1:{port}" in fails("backup", "-p", port, scratch / "other.rdb")
    assert os.listdir(scratch) == ["backup.rdb"] and tree(scratch) == {"backup.rdb": b"previous"}


def test_a_backup_has_a_checksum_even_if_the_server_writes_none(servers, scratch):
    with servers.slotwise(*AT_ONCE, "--rdbchecksum", "no") as server, server.client() as client:
        client.must("SET", "key", "the value")
        assert "rdbchecksum no" in succeeds("backup", "-p", server.port, scratch / "backup.rdb").stdout
    succeeds("restore", scratch / "backup.rdb", scratch / "good")
    (scratch / "bad.rdb").write_bytes((scratch / "backup.rdb").read_bytes().replace(b"the value", b"the valve"))
    assert "checksum" in fails("restore", scratch / "bad.rdb", scratch / "bad").lower()


def test_a_truncated_or_corrupt_backup_is_refused_with_file_and_offset(backup, scratch):
    whole, data = backup.read_bytes(), scratch / "data"
    data.mkdir()
    (data / "dump.rdb").write_bytes(b"current")
    for name, contents in [("empty", b""), ("short.rdb", whole[:-12]), ("changed.rdb", whole.replace(b"value", b"valve")), ("longer", whole + b"x")]:
        (scratch / name).write_bytes(contents)
        error = fails("restore", scratch / name, data, "--force")
        assert f"'{scratch / name}' is not a valid snapshot" in error and "at offset" in error
        assert tree(data) == {"dump.rdb": b"current"}
    fails("restore", scratch / "empty", scratch / "new")
    assert not (scratch / "new").exists()


def test_a_restore_keeps_existing_data_and_spares_a_running_server(servers, backup, scratch):
    data = scratch / "data"
    data.mkdir()
    with servers.slotwise(*AOF, "--dir", str(data)) as server, server.client() as client:
        client.must("SET", "key", "newer")
        client.must("SAVE")
        for directory in (data, data / "appendonlydir"):
            assert "running server" in fails("restore", backup, directory, "--force")
    before = tree(data)
    assert "--force" in fails("restore", backup, data)
    assert tree(data) == before
    done = succeeds("restore", backup, data, "--force")
    [aside] = data.glob("before-restore-*")
    assert tree(aside) == before and all(f"Moved {data / name} to {aside / name}" in done.stdout for name in os.listdir(aside))
    with servers.slotwise(*AOF, "--dir", str(data)) as server, server.client() as client:
        assert client.must("GET", "key") == b"the value"


def test_backup_and_restore_of_a_cluster_keep_every_key(clusters, scratch):
    nodes, saved = clusters.cluster("sss"), scratch / "backup"
    cluster_kit.filled(nodes, 300)
    command = ("backup", "-p", nodes[1].port, "--cluster", saved)

    slot = cluster_kit.first_slot(nodes[0])
    assert cluster_kit.ask(nodes[0], "CLUSTER", "SETSLOT", slot, "MIGRATING", cluster_kit.node_id(nodes[2])) == b"OK"
    assert "is migrating" in fails(*command) and not saved.exists()
    cluster_kit.ask(nodes[0], "CLUSTER", "SETSLOT", slot, "STABLE")

    succeeds(*command)
    assert sum(node["keys"] for node in json.loads((saved / "cluster.json").read_text())["nodes"]) == 300
    assert "already exists" in fails(*command)

    succeeds(*command[:-1], scratch / "packed", "--compress", "zstd")
    assert (scratch / "packed/node-3.rdb.zst").exists() and "OK" in succeeds("check", scratch / "packed").stdout
    succeeds("restore", scratch / "packed", scratch / "new")
    succeeds("restore", saved, scratch / "third", "--node", 3)
    copies = [clusters.node(extra=["--dir", str(scratch / name), "--shards", "3"]) for name in ("new/node-1", "new/node-2", "third")]
    cluster_kit.gossip_quickly(copies)
    for copy in copies[1:]:
        cluster_kit.ask(copies[0], "CLUSTER", "MEET", "127.0.0.1", copy.port)
    wait_until(lambda: all(map(cluster_kit.is_ok, copies)), 20, "the restored cluster")
    follower = cluster_kit.Follower(copies)
    assert [follower.call(key, "GET", key) for key in (f"key:{number}" for number in range(300))] == [b"%d" % number for number in range(300)]
    assert len(cluster_kit.lines(copies[0])) == len(cluster_kit.lines(nodes[0])) == 3, "the copy must not join the original"

    assert "nodes 1 to 3" in fails("restore", saved, scratch / "bad", "--node", 4)
    (saved / "node-2.rdb").write_bytes((saved / "node-1.rdb").read_bytes())
    assert "node-2.rdb' does not belong" in fails("restore", saved, scratch / "bad")
    (saved / "cluster.json").unlink()
    assert "cluster.json" in fails("restore", saved, scratch / "bad")
    assert tree(scratch / "bad") == {}
