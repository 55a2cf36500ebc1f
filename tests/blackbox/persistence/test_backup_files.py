"""`slotwise-dump` with pipes, special files and permissions, and `restore` with a server's configuration."""

import json
import lzma
import os
import pty
import shutil
import socket
import stat
import struct
import subprocess
from pathlib import Path

import cluster_kit
import programs
import pytest
import support
from persistence_kit import AOF, fails, succeeds
from support import WAIT_SECONDS_MIN, default_slotwise, wait_until

AT_ONCE = ("--repl-diskless-sync-delay", "0")
MARK = b"0123456789abcdef0123456789abcdef01234567"
SET_COMMAND = b"*3\r\n$3\r\nSET\r\n$1\r\na\r\n$1\r\nb\r\n"


def snapshot(value=b"the value", db=0):
    """A snapshot without a checksum, of one key."""
    return b"REDIS0010\xfe" + bytes([db]) + b"\x00\x03key\x80" + len(value).to_bytes(4, "big") + value + b"\xff" + bytes(8)


@pytest.fixture
def backup(scratch):
    (scratch / "backup.rdb").write_bytes(snapshot())
    return scratch / "backup.rdb"


@pytest.fixture
def shell(scratch):
    """Runs a bash script in the scratch directory, where `dump` is slotwise-dump."""
    def run(script, status=0, **options):
        prologue = 'set -e -o pipefail; umask 022; dump() { "$DUMP" "$@"; }; '
        done = subprocess.run(["timeout", str(WAIT_SECONDS_MIN), "bash", "-c", prologue + script], cwd=scratch, capture_output=True,
                              env={**os.environ, "DUMP": f"{default_slotwise()}-dump"}, **options)
        assert done.returncode == status, done.stderr
        return done
    return run


def value_in(servers, *arguments):
    """The value of `key` in a server that starts with these options."""
    with servers.slotwise(*map(str, arguments)) as server, server.client() as client:
        return client.must("GET", "key")


def value_with(servers, config):
    """The same with nothing but a configuration file and an address."""
    server = servers.slotwise()
    server.command[1:] = [str(config), "--port", str(server.port), "--bind", "127.0.0.1", "--shards", "2"]
    with server, server.client() as client:
        if b"cluster_enabled:1" in client.must("INFO", "cluster"):
            wait_until(lambda: cluster_kit.is_ok(server), 20, "the cluster")
        return client.must("GET", "key")


def access(path):
    facts = path.stat()
    return facts.st_uid, facts.st_gid, stat.S_IMODE(facts.st_mode)


def test_a_backup_goes_to_every_kind_of_stream(servers, scratch, shell):
    with servers.slotwise(*AT_ONCE, "--rdbchecksum", "no") as server, server.client() as client:
        client.must("SET", "key", os.urandom(300_000))
        backup = f"dump backup -p {server.port}"
        for script in (f"{backup} - | cat >out.rdb", f"{backup} - >out.rdb", f"{backup} /dev/stdout --force >out.rdb",
                       f"{backup} /dev/stdout | cat >out.rdb", f"{backup} /dev/fd/3 3>out.rdb", f"{backup} >(cat >out.rdb); wait $!",
                       f"mkfifo fifo; cat fifo >out.rdb & {backup} fifo --force; wait; test -p fifo; rm fifo"):
            done = shell(script)
            assert done.stdout == b"" and b"1 keys" in done.stderr, script
            assert os.listdir(scratch) == ["out.rdb"]
            assert (scratch / "out.rdb").read_bytes()[-8:] != bytes(8), "the checksum is added in a stream too"
            shell("dump restore out.rdb new; rm -r out.rdb new")
        assert b"Broken pipe" in shell(f"{backup} - | head -c 10", status=1).stderr
        assert b"No space left" in shell(f"{backup} - >/dev/full", status=1).stderr
        assert b"is a directory" in shell(f"{backup} --cluster -", status=1).stderr
        assert os.listdir(scratch) == []


def test_standard_streams_may_be_sockets_but_not_terminals(backup):
    command = [f"{default_slotwise()}-dump", "merge", "/dev/stdin", "/dev/stdout"]
    ours, theirs = socket.socketpair()
    with ours, theirs:
        ours.sendall(snapshot())
        ours.shutdown(socket.SHUT_WR)
        subprocess.run(command, stdin=theirs, stdout=theirs, check=True, timeout=WAIT_SECONDS_MIN)
        assert b"the value" in ours.recv(1000)
    terminal = pty.openpty()
    with backup.open("rb") as source:
        done = subprocess.run(command, stdin=source, stdout=terminal[1], stderr=subprocess.PIPE, timeout=WAIT_SECONDS_MIN)
    for descriptor in terminal:
        os.close(descriptor)
    assert done.returncode == 1 and b"terminal" in done.stderr


@pytest.mark.parametrize("mark", [b"", MARK], ids=["plain", "delimiter"])
def test_every_subcommand_reads_every_kind_of_stream(servers, scratch, shell, mark):
    value = os.urandom(1_500_000)
    (scratch / "in").write_bytes(snapshot(value) + mark)
    for source in ("cat in | dump {} -", "dump {} - <in", "cat in | dump {} /dev/stdin", "dump {} <(cat in)", "dump {} in",
                   "rm -f fifo; mkfifo fifo; cat in >fifo & dump {} fifo"):
        assert b"Everything is OK" in shell(source.format("check")).stdout, source
        assert b"db 0: 1 keys" in shell(source.format("info")).stdout
        for command in ("restore", "export"):
            assert b"1 keys" in shell(f"rm -rf {command}; {source.format(command)} {command}").stdout
        assert value in shell(f"{source.format('merge')} -").stdout
    assert (scratch / "restore/dump.rdb").read_bytes()[:-8] == snapshot(value)[:-8]
    assert value_in(servers, "--dir", scratch / "restore") == value


@pytest.mark.parametrize("contents", [b"", snapshot()[:4], snapshot()[:-12], snapshot()[:-1], snapshot()[:-8] + MARK, snapshot() + MARK[:20],
                                      snapshot() + MARK + b"x", snapshot()[:-8] + b"checksum", SET_COMMAND],
                         ids=lambda contents: f"{len(contents)}-bytes")
def test_a_truncated_or_corrupt_stream_is_a_failure(scratch, shell, contents):
    for command in ("check -", "info -", "restore - new", "merge - new", "export - new"):
        shell(f"dump {command}", status=1, input=contents)
        assert os.listdir(scratch) == []


@pytest.mark.parametrize("program, suffix", [("gzip", "gz"), ("zstd", "zst")])
def test_compressed_backups_are_exchanged_with_the_usual_tools(servers, scratch, shell, program, suffix):
    programs.require(program)
    value = os.urandom(200_000) + b"".join(b"user:%d," % number for number in range(120_000))
    with servers.slotwise(*AT_ONCE, "--rdbcompression", "no") as server, server.client() as client:
        client.must("SET", "key", value)
        shell(f"dump backup -p {server.port} ours.{suffix}; {program} -dc ours.{suffix} >plain")
    assert (scratch / f"ours.{suffix}").stat().st_size < len(value) * 0.6
    shell(f"dump merge plain - --compress {program} | {program} -t; (head -c 3 plain | {program}; tail -c +4 plain | {program} -9) >theirs")
    for source in (f"ours.{suffix}", "theirs", "- <theirs"):
        assert b"db 0: 1 keys" in shell(f"dump check {source}; dump info {source}; dump restore {source} new --force").stdout
        assert (scratch / "new/dump.rdb").read_bytes() == (scratch / "plain").read_bytes()
    assert value_in(servers, "--dir", scratch / "new") == value
    assert b"a server cannot load it" in shell("cp theirs new/dump.rdb; dump check new", status=1).stderr


@pytest.mark.parametrize("program", ["gzip", "zstd"])
def test_a_corrupt_compressed_backup_is_refused(scratch, shell, program):
    whole = shell(programs.require(program), input=snapshot()).stdout
    for contents in (whole[:5], whole[:-12], whole[:-1], whole[:-1] + bytes([whole[-1] ^ 1]), whole + b"garbage"):
        (scratch / "bad").write_bytes(contents)
        for command in ("check bad", "restore bad new", "merge bad new"):
            assert f"corrupt {program} data".encode() in shell(f"dump {command} 2>&1", status=1).stdout
        assert os.listdir(scratch) == ["bad"]


@pytest.mark.parametrize("contents, error", [(lzma.compress(snapshot()), b"compressed with xz"), (b"<html>Forbidden</html>", b"not a valid snapshot")],
                         ids=["xz", "html"])
def test_a_file_of_another_format_is_not_called_a_corrupt_aof(scratch, shell, contents, error):
    (scratch / "backup").write_bytes(contents)
    output = shell("dump check backup", status=1).stdout
    assert error in output and b"--fix" not in output


@pytest.mark.jemalloc
def test_running_out_of_memory_gives_a_message_and_changes_nothing(scratch, backup, shell):
    (scratch / "large.aof").write_bytes(support.encode("SETRANGE", "key", 500_000_000, "x"))
    shell("dump restore backup.rdb data")
    assert b"Out of memory" in shell("ulimit -d 300000; dump restore large.aof data --force", status=1).stderr
    assert os.listdir(scratch / "data") == ["dump.rdb"]


def test_an_aof_in_a_stream_and_an_empty_backup_are_refused(shell):
    assert b"must be read from a file" in shell("dump merge - new", status=1, input=snapshot() + SET_COMMAND).stderr
    shell(": >backup; dump check backup", status=1)


@pytest.mark.parametrize("kind", ["slotwise", "redis7"])
@pytest.mark.parametrize("cli", ["r", "r8"])
def test_the_output_of_redis_cli_is_accepted(servers, scratch, shell, kind, cli):
    with getattr(servers, kind)(*AT_ONCE) as server, server.client() as client:
        client.must("SET", "key", "the value")
        rdb = f"'{Path(programs.peer(cli)).with_name('redis-cli')}' -p {server.port} --rdb"
        for diskless in ("no", "yes"):
            client.must("CONFIG", "SET", "repl-diskless-sync", diskless)
            shell(f"{rdb} file.rdb; {rdb} - | tee piped.rdb | dump check -; {rdb} - | dump restore - new --force; "
                  "for name in file.rdb piped.rdb; do dump check $name; dump restore $name new --force; done")
    assert value_in(servers, "--dir", scratch / "new") == b"the value"


@pytest.mark.parametrize("command", ["backup", "merge", "export", "restore"])
def test_a_replaced_snapshot_keeps_its_owner_and_permissions(servers, scratch, backup, shell, command):
    out = scratch / "data/dump.rdb"
    out.parent.mkdir()
    out.write_bytes(snapshot(b"old"))
    out.chmod(0o640)
    if os.geteuid() == 0:
        os.chown(out, 1234, 5678)
    before = access(out)
    with servers.slotwise(*AT_ONCE) as server, server.client() as client:
        client.must("SET", "key", "the value")
        operands = {"backup": f"-p {server.port} data/dump.rdb", "merge": "backup.rdb data/dump.rdb"}.get(command, "backup.rdb data")
        shell(f"dump {command} {operands} --force")
    assert b"the value" in out.read_bytes()
    assert {access(file) for file in (out, *out.parent.glob("appendonlydir/*.rdb"), *out.parent.glob("appendonlydir/*.aof"))} == {before}


def test_a_repair_keeps_owners_and_permissions(servers, scratch):
    with servers.slotwise(*AOF, "--dir", str(scratch)) as server, server.client() as client:
        client.must("SET", "key", "the value")
    logs = scratch / "appendonlydir"
    for file in logs.iterdir():
        file.write_bytes(file.read_bytes().replace(b"*3\r\n$3\r\nSET", b"?3\r\n$3\r\nSET"))
        file.chmod(0o640)
        if os.geteuid() == 0:
            os.chown(file, 1234, 5678)
    succeeds("check", logs, "--fix", "--yes")
    assert list(logs.glob("*.before-fix-*")) and len({access(file) for file in logs.iterdir()}) == 1


def test_a_replaced_snapshot_keeps_its_acl_and_inherits_none(scratch, backup):
    unused = 0xFFFFFFFF
    entries = [(0x01, 6, unused), (0x02, 4, 1234), (0x04, 0, unused), (0x10, 4, unused), (0x20, 0, unused)]  # only user 1234 may read
    acl = struct.pack("<I", 2) + b"".join(struct.pack("<HHI", *entry) for entry in entries)
    with_acl, without = scratch / "with.rdb", scratch / "without.rdb"
    with_acl.touch()
    without.touch(0o640)
    os.setxattr(with_acl, "system.posix_acl_access", acl)
    os.setxattr(scratch, "system.posix_acl_default", acl)
    for out in (with_acl, without):
        succeeds("merge", backup, out, "--force")
    assert os.getxattr(with_acl, "system.posix_acl_access") == acl
    assert "system.posix_acl_access" not in os.listxattr(without)


@pytest.mark.root
def test_a_user_does_not_take_over_the_file_of_another(scratch, backup, shell):
    shell("cp $DUMP tool; chmod 777 .; chmod a+r backup.rdb; echo old >dump.rdb; chown 1234 . dump.rdb; chmod 600 dump.rdb")
    for command, error in (("merge backup.rdb dump.rdb", b"keep the owner"), ("restore backup.rdb . --dbfilename dump.rdb", b"could not read")):
        done = subprocess.run(["./tool", *command.split(), "--force"], cwd=scratch, user=4321, group=4321, extra_groups=[],
                              capture_output=True, timeout=WAIT_SECONDS_MIN)
        assert done.returncode == 1 and error in done.stderr
    assert (scratch / "dump.rdb").read_text() == "old\n" and sorted(os.listdir(scratch)) == ["backup.rdb", "dump.rdb", "tool"]


def test_symbolic_links_and_fifos_are_not_replaced(servers, scratch, backup, shell):
    shell("mkdir far data pipes; ln -s far/new.rdb link; ln -s ../far/dump.rdb data/dump.rdb; mkfifo pipes/dump.rdb; ln -s loop loop")
    with servers.slotwise(*AT_ONCE) as server, server.client() as client:
        shell(f"dump backup -p {server.port} link; dump backup -p {server.port} link --force; dump merge backup.rdb link --force")
        client.must("SAVE")
        (scratch / "live").symlink_to(Path(server.dir) / "dump.rdb")
        assert "running server" in fails("merge", backup, scratch / "live", "--force")
    shell("dump export backup.rdb data --force")
    assert b"the value" in (scratch / "far/new.rdb").read_bytes() and b"the value" in (scratch / "far/dump.rdb").read_bytes()
    for command, out in (("restore", "data"), ("restore", "pipes"), ("export", "pipes"), ("merge", "loop")):
        fails(command, backup, scratch / out, "--force")
    shell("test -L link; test -L loop; test -L data/dump.rdb; test -p pipes/dump.rdb; test ! -L data/appendonlydir/*.base.rdb")


def test_a_restore_leaves_a_linked_aof_directory_in_place(servers, scratch, backup, shell):
    shell("mkdir data disk; ln -s ../disk data/appendonlydir")
    with servers.slotwise(*AOF, "--dir", str(scratch / "data")) as server, server.client() as client:
        client.must("SET", "key", "newer")
    succeeds("restore", backup, scratch / "data", "--force")
    assert value_in(servers, *AOF, "--dir", scratch / "data") == b"the value"
    assert (scratch / "data/appendonlydir").is_symlink() and list(scratch.glob("disk/before-restore-*/*.aof"))


@pytest.mark.parametrize("appendonly", ["no", "yes"])
@pytest.mark.parametrize("encode", [str.encode, lambda text: text.upper()[:3].encode() + text[3:].replace("\n", " \r\n").encode(),
                                    lambda text: text.encode("utf-8-sig")], ids=["plain", "crlf", "bom"])
def test_a_restore_follows_the_configuration(servers, scratch, backup, appendonly, encode):
    data, config = scratch / "my data", scratch / "server.conf"
    data.mkdir()
    (scratch / "names.inc").write_bytes(encode('dbfilename "my snapshot"\nappendfilename log\nappenddirname logs\n'))
    config.write_bytes(encode(f'dir "{data}"\ndbfilename early.rdb\nappendonly {appendonly}\ninclude "{scratch}/*.inc"\n'))
    (data / "log").write_bytes(SET_COMMAND)  # the single AOF of Redis 6
    assert "--force" in fails("restore", backup, "--config", config)
    for _ in range(2):  # the second time, the server's own files are there
        succeeds("restore", backup, "--config", config, "--force")
        assert not (data / "logs").exists()
        assert value_with(servers, config) == b"the value"


def test_a_restore_with_a_configuration_spares_the_files_of_other_servers(servers, scratch, backup):
    data = scratch / "data"
    data.mkdir()
    options = [(*AOF, "--dir", str(data), "--dbfilename", f"{name}.rdb", "--appendfilename", name) for name in ("a.aof", "a.aof.b")]
    for one in options:
        with servers.slotwise(*one) as server, server.client() as client:
            client.must("SET", "key", "before")
            client.must("SAVE")
    assert "AOF of another server" in fails("restore", backup, data, "--force", "--dbfilename", "a.aof.rdb")
    succeeds("restore", backup, "--force", "--", *options[0])
    assert [value_in(servers, *one) for one in options] == [b"the value", b"before"]


@pytest.mark.parametrize("lines, arguments, error", [
    ("dir {data}", ["{data}-other"], "its dir is"),
    ("dir {data}", ["--dbfilename", "other.rdb"], "its dbfilename is 'dump.rdb'"),
    ('dir {data}\ndbfilename ""', [], "would load no snapshot"),
    ("dir {data}\ndatabases 3", [], "'databases 4' or more"),
    ("dir {data}\ncluster-enabled yes", [], "only database 0"),
    ("dir ./", [], "no absolute 'dir'"),
    ("dir {data}\ndbfilname x", [], "at line 2"),
    ("dir {data}\ninclude missing.conf", [], "missing.conf"),
])
def test_a_restore_refuses_what_the_server_would_not_load(scratch, backup, lines, arguments, error):
    data = scratch / "data"
    data.mkdir()
    (data / "dump.rdb").write_bytes(b"current")
    backup.write_bytes(snapshot(db=3))
    (scratch / "server.conf").write_text(lines.format(data=f'"{data}"'))
    assert error in fails("restore", backup, *(word.format(data=data) for word in arguments), "--config", scratch / "server.conf", "--force")
    assert os.listdir(data) == ["dump.rdb"] and (data / "dump.rdb").read_bytes() == b"current"


def test_a_relative_dir_and_options_of_the_server_can_be_given(servers, scratch, backup, shell):
    (scratch / "server.conf").write_text("dir ./\ndbfilename first.rdb\n")
    shell("dump restore backup.rdb one --config server.conf; dump restore - --config <(cat server.conf) -- --dir $PWD/two --dbfilename x <backup.rdb")
    assert os.listdir(scratch / "one") == ["first.rdb"] and os.listdir(scratch / "two") == ["x"]


@pytest.mark.parametrize("name, form", [("dump_6000.rdb", "one"), ("snapshot", "one"), ("dump_6000.rdb", "per-shard")])
def test_a_restore_does_not_assume_dump_rdb_beside_another_snapshot(servers, scratch, backup, name, form):
    data = scratch / "data"
    data.mkdir()
    with servers.slotwise("--dir", str(data), "--dbfilename", name, "--snapshot-files", form) as server, server.client() as client:
        client.must("SAVE")
    assert f"--dbfilename {name}" in fails("restore", backup, data, "--force")
    (data / "dump.rdb").write_bytes(snapshot(b"older"))
    assert f"--dbfilename {name}" in fails("restore", backup, data, "--force")
    succeeds("restore", backup, data, "--force", "--dbfilename", name)
    assert value_in(servers, "--dir", data, "--dbfilename", name) == b"the value"


def test_a_restore_without_a_configuration_spares_the_files_of_other_servers(scratch, backup, shell):
    shell("mkdir data; cp backup.rdb data/6379.rdb; cp backup.rdb data/6380.rdb")
    command = ("restore", backup, scratch / "data", "--force", "--dbfilename", "6379.rdb")
    succeeds(*command)
    assert [file.name for file in scratch.glob("data/before-restore-*/*")] == ["6379.rdb"]
    (scratch / "data/appendonly.aof").write_bytes(SET_COMMAND)
    assert "AOF of another server" in fails(*command)


def test_a_backup_in_the_data_directory_does_not_count_as_its_snapshot(scratch, backup):
    succeeds("restore", backup, scratch)
    assert sorted(os.listdir(scratch)) == ["backup.rdb", "dump.rdb"]


def test_a_cluster_restore_follows_cluster_config_file(servers, clusters, scratch):
    node, saved, data, config = clusters.node(), scratch / "backup", scratch / "data", scratch / "server.conf"
    cluster_kit.ask(node, "CLUSTER", "ADDSLOTSRANGE", 0, 16383)
    wait_until(lambda: cluster_kit.is_ok(node), 20, "the cluster")
    cluster_kit.ask(node, "SET", "key", "the value")
    succeeds("backup", "-p", node.port, "--cluster", saved)
    config.write_text(f'dir "{data}"\n')
    assert "cluster-enabled yes" in fails("restore", saved, "--config", config, "--node", 1)
    for name in ("nodes-6379.conf", scratch / "elsewhere.conf"):
        config.write_text(f'dir "{data}"\ncluster-enabled yes\ncluster-config-file "{name}"\n')
        assert "--node" in fails("restore", saved, "--config", config)
        for _ in range(2):
            succeeds("restore", saved, "--config", config, "--node", 1, "--force")
        assert value_with(servers, config) == b"the value"
    assert "--cluster-config-file nodes-6379.conf" in fails("restore", saved, data, "--node", 1, "--force")
    succeeds("restore", saved, scratch / "all", "--cluster-config-file", "own.conf")
    assert sorted(os.listdir(scratch / "all/node-1")) == ["dump.rdb", "own.conf"]


def test_a_check_verifies_every_file_of_a_cluster_backup(clusters, scratch):
    nodes, saved, copy = clusters.cluster("sss"), scratch / "backup", scratch / "copy"
    cluster_kit.filled(nodes, 30)
    succeeds("backup", "-p", nodes[0].port, "--cluster", saved)
    assert "Everything is OK" in succeeds("check", saved).stdout
    index, second = json.loads((saved / "cluster.json").read_text()), (saved / "node-2.rdb").read_bytes()
    for changes, error in [
        ({"node-3.rdb": None}, "node-3.rdb' is missing"),
        ({"node-1.rdb": None, "node-3.rdb": None}, "node-1.rdb' is missing"),
        ({"cluster.json": None}, "cluster.json' is missing"),
        ({"cluster.json": None, "node-1.rdb": None, "node-3.rdb": None}, "cluster.json' is missing"),
        ({"cluster.json": b"{"}, "cluster.json"),
        ({"cluster.json": json.dumps({**index, "nodes": index["nodes"][:2]}).encode()}, "does not list it"),
        ({"node-2.rdb": second[:-1]}, "not a valid snapshot"),
        ({"node-3.rdb": second}, "does not belong"),
    ]:
        shutil.rmtree(copy, ignore_errors=True)
        shutil.copytree(saved, copy)
        for name, contents in changes.items():
            (copy / name).unlink() if contents is None else (copy / name).write_bytes(contents)
        assert error in fails("check", copy)
        assert error in fails("restore", copy, scratch / "new")
        fails("merge", copy, scratch / "merged.rdb")
    (saved / "node-1.rdb").unlink()
    succeeds("restore", saved, scratch / "second", "--node", 2)
