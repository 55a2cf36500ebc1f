"""A stalled disk delays the commands that need it, but not the control core."""

import contextlib
import fcntl
import os
import resource
import signal
from pathlib import Path

import pytest
import support
import tls_kit
from cluster_kit import DEBUG, ask, configure, detect_failures, first_slot, gossip_quickly, is_ok, is_primary, key_in, kill, lines, node_id
from support import readable, wait_until

NODE_TIMEOUT_MS = 5000


@contextlib.contextmanager
def stalled(node, path, *command):
    """Sends a command whose open() of `path` blocks on a file lease until the block ends. The command must succeed then."""
    with node.client() as client:
        with open(path, "ab") as file:
            fcntl.fcntl(file, fcntl.F_SETSIG, signal.SIGURG)  # ignored by default, unlike SIGIO
            fcntl.fcntl(file, fcntl.F_SETLEASE, fcntl.F_WRLCK)
            client.send(*command)
            wait_until(lambda: fcntl.fcntl(file, fcntl.F_GETLEASE) != fcntl.F_WRLCK, 10, f"the server to open {path}")
            yield
            assert not readable(client), f"{command} was answered during the stall"
        assert client.read()[1] == b"+OK\r\n"


def with_files(servers, scratch, *extra):
    """A server with a configuration file and an ACL file."""
    for name in ("server.conf", "users.acl"):
        (scratch / name).touch()
    server = servers.slotwise("--aclfile", str(scratch / "users.acl"), "--enable-protected-configs", "yes", *extra)
    server.command.insert(1, str(scratch / "server.conf"))
    return server.start()


def is_responsive(node):
    """Needs the control core both to accept the connection and to run the command."""
    return ask(node, "ROLE")[0] == b"master"


def test_a_primary_is_not_failed_over(clusters, scratch):
    users = scratch / "users.acl"
    users.touch()
    nodes = clusters.cluster("sss", extra=["--aclfile", str(users)])
    primary, name = nodes[0], node_id(nodes[0])
    replica = clusters.add_replica(nodes, primary)
    gossip_quickly([*nodes, replica], 200)
    configure([*nodes, replica], "cluster-node-timeout", NODE_TIMEOUT_MS)

    def last_pong_ms():
        return next(int(line[5]) for line in lines(replica) if line[0] == name)

    with stalled(primary, f"{users}.{primary.pid}.tmp", "ACL", "SAVE"):
        until_ms = last_pong_ms() + NODE_TIMEOUT_MS * 3 // 2
        wait_until(lambda: last_pong_ms() > until_ms, 8, "pongs for longer than the node timeout")
        assert (is_primary(primary), is_primary(replica), is_ok(replica)) == (True, False, True)


def test_a_primary_whose_aof_stalls_is_failed_over(clusters):
    nodes = clusters.cluster("sss", extra=[*DEBUG, "--appendonly", "yes"])
    primary, key = nodes[0], key_in(first_slot(nodes[0]))
    replica = clusters.add_replica(nodes, primary)
    detect_failures([*nodes, replica], replica, NODE_TIMEOUT_MS // 2)
    with primary.client() as client:
        client.must("DEBUG", "AOF-FLUSH-SLEEP", 200_000)
        client.must("INCR", key)  # a thread writes the log from here on, so no shard hangs
        client.send("DEBUG", "AOF-FLUSH-SLEEP", 600_000_000)  # its reply may wait for the disk too
        client.send("INCR", key)
        wait_until(lambda: is_primary(replica), 30, "a failover")
    kill(primary)


def test_a_node_that_cannot_save_nodes_conf_refuses_clients_until_it_can(clusters):
    node = clusters.cluster("sss")[0]
    key, limits = key_in(first_slot(node)), resource.getrlimit(resource.RLIMIT_FSIZE)
    configure([node], "cluster-node-timeout", 1000)
    resource.prlimit(node.pid, resource.RLIMIT_FSIZE, (10, limits[1]))
    with node.client() as client:
        client.send("CLUSTER", "SAVECONFIG")
        wait_until(lambda: ask(node, "SET", key, 1).startswith(b"CLUSTERDOWN"), 20, "CLUSTERDOWN")
        resource.prlimit(node.pid, resource.RLIMIT_FSIZE, limits)
        assert client.read()[0].value() == b"OK"
    wait_until(lambda: ask(node, "SET", key, 1) == b"OK", 20, "writes to resume")


@pytest.mark.parametrize("command", ["CONFIG REWRITE", "ACL LOAD", "dir", "tls"])
def test_other_clients_are_served(servers, scratch, command):
    node = with_files(servers, scratch, "--cluster-enabled", "yes")
    path, words = scratch / ("users.acl" if command == "ACL LOAD" else "server.conf"), command.split()
    if command == "dir":
        path, words = scratch / f"temp-{node.pid}.probe", ["CONFIG", "SET", "dir", str(scratch)]
    elif command == "tls":
        tls_kit.Authority(scratch).sign("server")
        words = ["CONFIG", "SET", *(word.removeprefix("--") for word in tls_kit.arguments(scratch, port=support.free_port()))]
        path = words[words.index("tls-cert-file") + 1]
    with stalled(node, path, *words):
        assert is_responsive(node)


def test_changes_made_during_a_stalled_config_set_are_kept(servers, scratch):
    node = with_files(servers, scratch)
    tls_kit.Authority(scratch).sign("server")
    words = [word.removeprefix("--") for word in tls_kit.arguments(scratch, port=support.free_port())]
    primary = servers.slotwise().start()
    with node.client() as other:
        with stalled(node, words[words.index("tls-cert-file") + 1], "CONFIG", "SET", *words):
            other.send("CONFIG", "SET", "timeout", 777)
            assert ask(node, "REPLICAOF", "127.0.0.1", primary.port) == b"OK"
        assert other.read()[1] == b"+OK\r\n"
        values = [other.must("CONFIG", "GET", name)[1].decode() for name in ("timeout", "replicaof", "tls-port")]
    assert values == ["777", f"127.0.0.1 {primary.port}", words[words.index("tls-port") + 1]]


def test_a_slot_change_takes_effect_only_after_nodes_conf_is_saved(clusters):
    node = clusters.node()
    assert ask(node, "CLUSTER", "ADDSLOTSRANGE", 0, 16383) == b"OK"
    wait_until(lambda: is_ok(node), 10, "a cluster that works")
    assert ask(node, "CLUSTER", "SAVECONFIG") == b"OK"
    with stalled(node, Path(node.dir, f"nodes.conf.tmp-{node.pid}"), "CLUSTER", "RESET"):
        assert is_responsive(node)
        assert ask(node, "GET", "key") is None
    assert "0-16383" not in Path(node.dir, "nodes.conf").read_text()
    assert "CLUSTERDOWN" in str(ask(node, "GET", "key"))


def test_a_stalled_log_loses_no_line(servers, scratch):
    os.mkfifo(scratch / "log")
    with open(os.open(scratch / "log", os.O_RDWR | os.O_NONBLOCK), "r+b", buffering=0) as log:
        node = servers.slotwise("--logfile", str(scratch / "log"), "--loglevel", "notice", "--enable-debug-command", "yes").start()
        while log.write(b"\n"):
            pass
        for _ in range(20):
            assert ask(node, "DEBUG", "CHANGE-REPL-ID") == b"OK"
        text = bytearray()

        def has_all_lines():
            text.extend(log.read(1 << 20) or b"")
            return text.count(b"control: Changing replication IDs") == 20

        wait_until(has_all_lines, 10, "the queued lines")
