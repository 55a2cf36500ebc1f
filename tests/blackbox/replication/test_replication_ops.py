"""What operators see of replication: INFO, ROLE, CLIENT LIST, the log, SHUTDOWN, redis-cli."""

import ctypes
import errno
import os
import re
import signal
import socket
import subprocess
import time

import programs
import pytest
from replication_helpers import tool, tool_command
from replication_kit import FakeReplica, Load, fill_all, same_data, starts, wait_same_offset
from support import STOP_SECONDS_MAX, WAIT_SECONDS_MIN, wait_until

pytestmark = pytest.mark.ends("both")


def sent_at_once(node, fake):
    """Whether the node has TCP_NODELAY on the connection to a replica made by hand."""
    pidfd_getfd = 438  # the same on every architecture; Python has no name for it
    libc = ctypes.CDLL(None, use_errno=True)
    process = os.pidfd_open(node.pid)
    try:
        for name in os.listdir(f"/proc/{node.pid}/fd"):
            taken = libc.syscall(pidfd_getfd, process, int(name), 0)
            if taken < 0:
                if ctypes.get_errno() in (errno.EPERM, errno.ENOSYS):
                    raise PermissionError(ctypes.get_errno(), "pidfd_getfd")
                continue
            try:
                theirs = socket.socket(fileno=os.dup(taken))
            except OSError:
                continue
            finally:
                os.close(taken)
            with theirs:
                try:
                    peer = theirs.getpeername()
                except OSError:
                    continue
                if peer == fake.socket.getsockname():
                    return theirs.getsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY) != 0
    finally:
        os.close(process)
    raise AssertionError(f"{node.kind} has no connection from {fake.socket.getsockname()}")


# --- what operators see -------------------------------------------------------------------------------------------------------------

PRIMARY_FIELDS = """role connected_slaves slave0 master_failover_state master_replid master_replid2 master_repl_offset
second_repl_offset repl_backlog_active repl_backlog_size repl_backlog_first_byte_offset repl_backlog_histlen""".split()
REPLICA_FIELDS = """role master_host master_port master_link_status master_last_io_seconds_ago master_sync_in_progress
slave_read_repl_offset slave_repl_offset slave_priority slave_read_only replica_announced connected_slaves
master_failover_state master_replid master_replid2 master_repl_offset second_repl_offset repl_backlog_active repl_backlog_size
repl_backlog_first_byte_offset repl_backlog_histlen""".split()
VALKEY_FIELDS = ("replicas_repl_buffer_size", "replicas_repl_buffer_peak", "replicas_waiting_psync")
SLOTWISE_FIELDS = ("replica_diverged", "replica_safety_copy", "replica_safety_copy_failed", "repl_throttled_milliseconds")
REDIS8_FIELDS = ("replica_full_sync_buffer_size", "replica_full_sync_buffer_peak", "master_current_sync_attempts",
                 "master_total_sync_attempts", "master_link_up_since_seconds", "total_disconnect_time_sec")


def test_info_tells_both_sides_of_a_link(topology):
    primary, replica = topology.pair()
    began = time.monotonic()
    primary.must("SET", "a", 1)
    wait_same_offset(primary, replica)
    found = primary.info()
    assert [name for name in found if name not in VALKEY_FIELDS + SLOTWISE_FIELDS] == PRIMARY_FIELDS, "fields of the primary"
    assert re.fullmatch(rf"ip=127\.0\.0\.1,port={replica.port},state=online,offset=\d+,lag=\d+(,type=replica)?", found["slave0"]), \
        found["slave0"]
    assert (found["role"], found["master_replid2"], found["second_repl_offset"], found["repl_backlog_active"]) == ("master", "0" * 40, "-1", "1")
    assert re.fullmatch("[0-9a-f]{40}", found["master_replid"]), found["master_replid"]
    assert int(found["repl_backlog_first_byte_offset"]) + int(found["repl_backlog_histlen"]) == int(found["master_repl_offset"]) + 1, \
        "the end of the backlog"
    found = replica.info()
    own = [name for name in found if "_flow" in name or name in VALKEY_FIELDS + REDIS8_FIELDS + SLOTWISE_FIELDS]
    assert [name for name in found if name not in own] == REPLICA_FIELDS, "fields of the replica"
    assert (found["role"], found["master_host"], found["master_port"], found["master_link_status"], found["master_sync_in_progress"],
           found["slave_priority"], found["slave_read_only"], found["replica_announced"]) == \
        ("slave", "127.0.0.1", str(primary.port), "up", "0", "100", "1", "1")
    assert found["slave_repl_offset"] == found["master_repl_offset"]
    assert found["repl_backlog_active"] == "1"
    assert 0 <= int(found["master_last_io_seconds_ago"]) <= time.monotonic() - began + 2
    stats = primary.info("stats")
    assert int(stats["total_net_repl_output_bytes"]) > 100, "bytes to replicas"
    assert int(replica.info("stats")["total_net_repl_input_bytes"]) > 100, "bytes from the primary"
    memory = primary.info("memory")
    assert int(memory["mem_replication_backlog"]) > 0 and int(memory["mem_total_replication_buffers"]) > 0, str(memory)
    primary.end(signal.SIGKILL)
    wait_until(lambda: replica.info()["master_link_status"] == "down", 10, "the replica to notice")
    found = replica.info()
    assert "master_link_down_since_seconds" in found and int(found["master_link_down_since_seconds"]) >= 0, str(found)
    assert found["master_last_io_seconds_ago"] == "-1", found["master_last_io_seconds_ago"]


@pytest.mark.ends("primary")
def test_info_of_a_lone_primary_tells_that_nothing_is_kept(topology):
    primary = topology.primary()
    found = primary.info()
    assert (found["connected_slaves"], found["repl_backlog_active"], found["repl_backlog_size"], found["repl_backlog_first_byte_offset"],
           found["repl_backlog_histlen"], found["second_repl_offset"]) == ("0", "0", str(1 << 20), "0", "0", "-1")
    assert primary.must("ROLE") == [b"master", 0, []]


def test_role_tells_both_sides_of_a_link(topology):
    primary, replica = topology.pair()
    primary.must("SET", "a", 1)
    wait_until(lambda: primary.must("ROLE")[2] == [[b"127.0.0.1", b"%d" % replica.port, b"%d" % primary.must("ROLE")[1]]], 10,
               "ROLE of the primary")
    wait_until(lambda: replica.must("ROLE") == [b"slave", b"127.0.0.1", primary.port, b"connected", primary.must("ROLE")[1]], 10,
               "ROLE of the replica")
    primary.end(signal.SIGKILL)
    wait_until(lambda: replica.must("ROLE")[3] in (b"connect", b"connecting"), 10, "the link's end")
    assert replica.must("ROLE")[4] == -1


def test_clients_of_the_link_are_listed_by_their_type(topology):
    primary, replica = topology.pair()
    line = primary.must("CLIENT", "LIST", "TYPE", "replica").decode()
    assert line.count("\n") == 1, line
    assert " flags=S " in line and " cmd=" in line, line
    assert primary.must("CLIENT", "LIST", "TYPE", "slave").decode().count("\n") == 1
    assert primary.must("CLIENT", "LIST", "TYPE", "master") == b""
    line = replica.must("CLIENT", "LIST", "TYPE", "master").decode()
    assert line.count("\n") == 1, line
    assert " flags=M " in line and f"addr=127.0.0.1:{primary.port}" in line, line
    assert replica.must("CLIENT", "KILL", "TYPE", "replica") == 0
    assert primary.must("CLIENT", "KILL", "TYPE", "normal", "SKIPME", "yes") >= 0
    assert primary.info()["connected_slaves"] == "1", "CLIENT KILL TYPE normal leaves replicas"


def test_announced_addresses_are_told_and_hidden(topology):
    primary = topology.primary()
    replica = topology.replica(primary, "--replica-announce-ip", "10.1.2.3", "--replica-announce-port", "4321", "--replica-priority", "7",
                            "--replica-announced", "no")
    starts(primary.info()["slave0"].encode(), b"ip=10.1.2.3,port=4321,state=online", "INFO")
    assert primary.must("ROLE")[2][0][:2] == [b"10.1.2.3", b"4321"]
    found = replica.info()
    assert (found["slave_priority"], found["replica_announced"]) == ("7", "0")


def test_the_log_tells_what_operators_look_for(topology):
    primary, replica = topology.pair()
    primary.must("SET", "a", 1)
    wait_same_offset(primary, replica)
    address = f"127.0.0.1:{replica.port}"
    replica.logged("MASTER <-> REPLICA sync: Finished with success")
    for text in (f"Replica {address} asks for synchronization", f"Synchronization with replica {address} succeeded"):
        primary.logged(text)
    primary.must("CLIENT", "KILL", "TYPE", "replica")
    wait_until(lambda: primary.syncs()[1] == 1, 10, "the partial resync")
    primary.logged(f"Connection with replica {address} lost.")
    primary.logged(f"Partial resynchronization request from {address} accepted. Sending ")
    replica.logged("Connection with master lost.")
    replica.logged("Successful partial resynchronization with master.")
    replica.must("REPLICAOF", "NO", "ONE")
    replica.logged("MASTER MODE enabled (user request from '")
    replica.must("SET", "own", 1)
    replica.follow(primary)
    wait_until(lambda: primary.syncs()[0] == 2, 10, "the full sync")
    primary.logged("Partial resynchronization not accepted: ")
    replica.logged(f"REPLICAOF 127.0.0.1:{primary.port} enabled (user request from '")


@pytest.mark.ends("primary")
def test_a_copy_begins_early_when_enough_replicas_wait_for_it(topology):
    primary = topology.primary("--repl-diskless-sync-delay", "3600", "--repl-diskless-sync-max-replicas", "2")
    first, second, third = (topology.replica() for _ in range(3))
    primary.must("SET", "a", 1)
    first.follow(primary)
    wait_until(lambda: "state=wait_bgsave" in primary.info().get("slave0", ""), 10, "the first to wait")
    assert primary.info("persistence")["rdb_bgsave_in_progress"] == "0", "a copy for the first alone"
    second.follow(primary)
    for replica in (first, second):
        replica.wait_up()
        assert replica.must("GET", "a") == b"1"
    primary.logged("done reading from pipe, 2 replicas still up")
    third.follow(primary)
    wait_until(lambda: any("state=wait_bgsave" in line for line in primary.info().values()), 10, "the third to wait")
    primary.config(repl_diskless_sync_delay=0)
    third.wait_up()


@pytest.mark.ends("primary")
def test_segments_are_sent_at_once_or_gathered(topology):
    primary = topology.primary()
    eager = topology.keep(FakeReplica(primary)).sync()
    try:
        assert sent_at_once(primary, eager), "repl-disable-tcp-nodelay no"
    except PermissionError:
        pytest.skip("pidfd_getfd is not permitted")
    primary.config(repl_disable_tcp_nodelay="yes")
    assert sent_at_once(primary, eager), "one that came before"
    thrifty = topology.keep(FakeReplica(primary)).sync()
    assert not sent_at_once(primary, thrifty), "repl-disable-tcp-nodelay yes"


@pytest.mark.ends("replica")
def test_a_sync_shows_its_progress(topology):
    primary, replica = topology.primary("--repl-diskless-sync-delay", "3600"), topology.replica()
    primary.must("SET", "a", 1)
    replica.follow(primary)
    wait_until(lambda: primary.info().get("slave0", "").find("state=wait_bgsave") > 0, 5, "the replica to wait for the snapshot")
    assert replica.info()["master_link_status"] == "down"
    primary.config(repl_diskless_sync_delay=0)
    replica.wait_up()
    assert replica.info()["master_sync_in_progress"] == "0"


LONG_SHUTDOWN = ("--shutdown-timeout", "3600")
SHUTDOWN_WAITS = "Waiting for replicas before shutting down."


def test_a_shutdown_waits_for_a_lagging_replica(topology):
    primary, replica = topology.pair(*LONG_SHUTDOWN)
    with Load(primary) as load:
        load.advance(15)
        load.stop()
    wait_same_offset(primary, replica)
    replica.stop_running()
    primary.must("SET", "last", "1")
    primary.server.process.send_signal(signal.SIGTERM)
    try:
        primary.logged(SHUTDOWN_WAITS)
        time.sleep(1.0)
        assert primary.alive(), "it ended before the replica had everything"
    finally:
        replica.go_on()
    assert primary.server.process.wait(STOP_SECONDS_MAX) == 0, "exit status"
    primary.forget()
    assert replica.must("GET", "last") == b"1", "the last write"


def test_a_shutdown_can_be_aborted_or_hurried(topology):
    primary, replica = topology.pair(*LONG_SHUTDOWN)
    replica.stop_running()
    try:
        primary.must("SET", "a", "1")
        with primary.client() as client:
            client.send("SHUTDOWN")
            primary.logged(SHUTDOWN_WAITS)
            with primary.client() as other:
                assert other.must("SHUTDOWN", "ABORT") == b"OK"
                starts(bytes(other.call("SHUTDOWN", "ABORT")), b"ERR No shutdown in progress", "a second ABORT")
            starts(bytes(client.read()[0].value()), b"ERR Errors trying to SHUTDOWN. Check logs.", "the SHUTDOWN that was aborted")
        assert primary.must("SET", "a", "2") == b"OK"
        primary.config(shutdown_timeout=1)
        began = time.monotonic()
        primary.end()
        assert time.monotonic() - began > 0.5, "shutdown-timeout of a second"
    finally:
        replica.go_on()


def test_a_shutdown_now_does_not_wait(topology):
    primary, replica = topology.pair(*LONG_SHUTDOWN)
    replica.stop_running()
    try:
        primary.must("SET", "a", "1")
        with primary.client() as client:
            client.send("SHUTDOWN", "NOW")
            assert primary.server.process.wait(STOP_SECONDS_MAX) == 0, "exit status"
        primary.forget()
    finally:
        replica.go_on()


# --- tools -------------------------------------------------------------------------------------------------------------------------

@pytest.mark.ends("primary")
def test_redis_cli_takes_a_snapshot_that_redis_loads(topology):
    primary = topology.primary()
    fill_all(primary, keys=10)
    for diskless in ("yes", "no"):
        primary.config(repl_diskless_sync=diskless)
        file = f"{primary.server.dir}/taken-{diskless}.rdb"
        done = tool("redis-cli", primary, "--rdb", file)
        assert done.returncode == 0, done.stderr + done.stdout
        done = subprocess.run([programs.require("redis-check-rdb"), file], capture_output=True, timeout=WAIT_SECONDS_MIN)
        assert done.returncode == 0 and b"RDB looks OK" in done.stdout, done.stdout[-400:]
        other = topology.node("r", "--dir", primary.server.dir, "--dbfilename", f"taken-{diskless}.rdb")
        same_data(primary, other)
        other.end(signal.SIGKILL)
    wait_until(lambda: primary.info()["connected_slaves"] == "0", 10, "the client's end")


@pytest.mark.ends("primary")
def test_redis_cli_takes_the_functions_alone(topology):
    primary = topology.primary()
    fill_all(primary, keys=3)
    file = f"{primary.server.dir}/functions.rdb"
    done = tool("redis-cli", primary, "--functions-rdb", file)
    assert done.returncode == 0, done.stderr + done.stdout
    other = topology.node("r", "--dir", primary.server.dir, "--dbfilename", "functions.rdb")
    assert other.must("DBSIZE") == 0
    assert [library[1] for library in other.must("FUNCTION", "LIST")] == [library[1] for library in primary.must("FUNCTION", "LIST")]


@pytest.mark.ends("primary")
def test_redis_cli_listens_as_a_replica(topology, scratch):
    primary = topology.primary()
    printed = scratch / "printed"
    with printed.open("wb") as output:
        process = subprocess.Popen(tool_command("redis-cli", primary, "--replica"), stdout=output, stderr=subprocess.DEVNULL)
    try:
        wait_until(lambda: primary.info()["connected_slaves"] == "1", 10, "the client to attach")
        wait_until(lambda: "state=online" in primary.info().get("slave0", ""), 10, "the client to be online")
        with primary.client() as client:
            client.must("SELECT", 3)
            client.must("SET", "listened", "1")
        wait_until(lambda: b"listened" in printed.read_bytes(), 10, "redis-cli to print the write")
    finally:
        process.kill()
        process.wait()
