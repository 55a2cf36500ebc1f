"""Data files and backups are not readable by everyone, and a file that is replaced keeps its mode."""

import os
import stat
from pathlib import Path

import pytest
from cluster_kit import ask, is_ok
from persistence_kit import AOF, DEBUG, info, kill, rewritten, succeeds
from support import wait_until

pytestmark = pytest.mark.shards(1, 4)


@pytest.fixture(autouse=True)
def usual_umask():
    """Servers and tools inherit the umask. A test may change it."""
    before = os.umask(0o022)
    yield
    os.umask(before)


def mode_of(path):
    return stat.S_IMODE(path.stat().st_mode) & 0o777


def modes(paths):
    return {mode_of(path) for path in paths}


def background_save(client):
    client.must("BGSAVE")
    wait_until(lambda: info(client, "rdb_bgsave_in_progress") == "0", 20, "the save")


def rewrite(client):
    client.must("BGREWRITEAOF")
    rewritten(client)


@pytest.mark.parametrize("umask", [0o000, 0o022, 0o077], ids=oct)
def test_new_files_and_directories_keep_other_users_out(clusters, scratch, umask):
    os.umask(umask)
    node = clusters.node(extra=(*AOF, "--appendfsync", "always", "--aof-retention-seconds", "3600", "--dir", str(scratch)))
    ask(node, "CLUSTER", "ADDSLOTSRANGE", 0, 16383)
    wait_until(lambda: is_ok(node), 20, "the cluster")
    client = node.client()
    client.must("SET", "key", "value")
    rewrite(client)
    client.must("SAVE")
    client.must("BACKUP", "START")
    wait_until(lambda: b"incrementing" in client.must("BACKUP", "STATUS"), 20, "the backup's base")
    client.must("BACKUP", "SEAL")
    succeeds("backup", "--single-node", "-p", node.port, scratch / "one.rdb")
    succeeds("backup", "-p", node.port, "--cluster", scratch / "new/cluster")
    succeeds("merge", scratch / "one.rdb", scratch / "merged.rdb")
    succeeds("restore", scratch / "one.rdb", scratch / "restored")
    succeeds("export", scratch / "one.rdb", scratch / "exported")
    kill(node)  # a shutdown would remove the journal
    found = {str(path.relative_to(scratch)): (path.is_dir(), mode_of(path)) for path in scratch.rglob("*")}
    for part in ("dump.rdb", "nodes.conf", ".base.", ".incr.", "manifest", "journal", "retained", "backup"):
        assert any(part in name for name in found), part
    assert found == {name: (is_directory, (0o750 if is_directory else 0o640) & ~umask) for name, (is_directory, _) in found.items()}


@pytest.mark.parametrize("mode", [0o600, 0o664, 0o400], ids=oct)
def test_a_snapshot_keeps_its_mode_in_every_form(servers, scratch, mode):
    client = servers.slotwise("--dir", str(scratch)).start().client()
    client.must("SAVE")
    (scratch / "dump.rdb").chmod(mode)
    for form in ("one", "per-shard", "per-shard", "one"):
        client.must("CONFIG", "SET", "snapshot-files", form)
        for save in (background_save, lambda connection: connection.must("SAVE")):
            save(client)
            assert modes(scratch.glob("dump*.rdb")) == {mode}


def test_an_unfinished_snapshot_is_as_private_as_the_one_that_it_replaces(servers, scratch):
    client = servers.slotwise(*DEBUG, "--dir", str(scratch), "--save", "").start().client()
    client.must("DEBUG", "POPULATE", 1000)
    client.must("SAVE")
    (scratch / "dump.rdb").chmod(0o600)
    client.must("CONFIG", "SET", "rdb-key-save-delay", 1_000_000)
    client.must("BGSAVE")
    wait_until(lambda: list(scratch.glob("temp-*")), 20, "the temporary file")
    assert modes(scratch.glob("temp-*")) == {0o600}
    client.must("CONFIG", "SET", "rdb-key-save-delay", 0)


def test_a_full_sync_keeps_the_mode_of_the_snapshots_on_both_sides(servers):
    nodes = primary, replica = [servers.slotwise("--repl-diskless-sync", "no", "--repl-diskless-load", "disabled").start() for _ in range(2)]
    ask(primary, "SET", "key", "value")
    snapshots = [Path(node.dir, "dump.rdb") for node in nodes]
    for node, snapshot in zip(nodes, snapshots):
        ask(node, "SAVE")
        snapshot.chmod(0o600)
    ask(replica, "REPLICAOF", "127.0.0.1", primary.port)
    wait_until(lambda: b"master_link_status:up" in ask(replica, "INFO", "replication"), 30, "the full sync")
    assert b"value" in snapshots[1].read_bytes() and modes(snapshots) == {0o600}


@pytest.mark.parametrize("mode", [0o600, 0o660], ids=oct)
def test_the_aof_keeps_its_mode_through_rewrites_and_restarts(servers, scratch, mode):
    arguments = (*AOF, "--appendfsync", "always", "--dir", str(scratch))
    with servers.slotwise(*arguments) as server, server.client() as client:
        client.must("SET", "key", "value")
        for path in (scratch / "appendonlydir").iterdir():
            path.chmod(mode)
        rewrite(client)
    with servers.slotwise(*arguments) as server, server.client() as client:
        client.must("SET", "key", "other")
        rewrite(client)
    assert modes((scratch / "appendonlydir").iterdir()) == {mode}


def test_nodes_conf_and_the_acl_file_keep_their_modes(clusters, scratch):
    users = scratch / "users.acl"
    users.touch()
    node = clusters.node(extra=("--aclfile", str(users)))
    replaced = [users, Path(node.dir, "nodes.conf")]
    for mode in (0o600, 0o664):
        for path in replaced:
            path.chmod(mode)
        assert ask(node, "ACL", "SAVE") == ask(node, "CLUSTER", "SAVECONFIG") == b"OK"
        assert modes(replaced) == {mode}
