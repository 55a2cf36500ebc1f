"""Whatever has failed and in whichever order, writes resume once the disk has room, and a shutdown never loses one silently."""

import contextlib
import itertools
import random
import time
from pathlib import Path

import programs
import pytest
from cluster_kit import key_in
from persistence_kit import AOF, FILE_BYTES_MAX, fail_append, failing_fsync, files, info, kill, large_value, rewritten, set_full, terminate
from support import wait_until
from threshold_kit import clients_on_core

KEYS = [key_in(slot) for slot in range(4)]
OPTIONS = (*AOF, "--save", "", "--auto-aof-rewrite-percentage", "0")


def fail_rewrite(client):
    """Runs a rewrite on a full disk. An automatic one may be running instead."""
    failures = int(info(client, "aof_rewrites_consecutive_failures"))
    client.call("BGREWRITEAOF")
    wait_until(lambda: int(info(client, "aof_rewrites_consecutive_failures")) > failures, 20, "the rewrite to fail")


def wait_for_writes(client):
    wait_until(lambda: client.call("SET", "probe", 1) == b"OK", 20, "writes to resume")


@pytest.mark.shards(1, 4)
@pytest.mark.parametrize("end", [kill, terminate])
def test_writes_resume_without_a_rewrite_after_several_have_failed(servers, end):
    server = servers.slotwise(*OPTIONS).start()
    client = server.client()
    value = large_value()
    set_full(server, True)
    fail_append(server, "MSET", *(word for key in KEYS for word in (key, value)))
    for _ in range(4):
        fail_rewrite(client)
    assert client.call("SET", "refused", 1).startswith(b"MISCONF")
    set_full(server, False)
    wait_for_writes(client)
    assert info(client, "aof_rewrites") == "4"
    assert end(server) in (None, 0)
    assert server.start().client().must("MGET", *KEYS, "probe") == [value] * 4 + [b"1"]


@pytest.mark.shards(1, 4)
def test_automatic_rewrites_resume_when_a_full_disk_has_room_again(servers):
    server = servers.slotwise(*OPTIONS).start()
    client = server.client()
    set_full(server, True)
    fail_append(server, "SET", "key", large_value())
    for _ in range(6):  # the next automatic rewrite would now wait for eight minutes
        fail_rewrite(client)
    set_full(server, False)
    wait_for_writes(client)
    client.must("CONFIG", "SET", "auto-aof-rewrite-min-size", 1, "auto-aof-rewrite-percentage", 100)
    wait_until(lambda: info(client, "aof_last_bgrewrite_status") == "ok", 30, "an automatic rewrite")


@pytest.mark.shards(1, 4)
def test_a_rewrite_stores_a_write_that_its_log_cannot_take(servers):
    server = servers.slotwise(*OPTIONS).start()
    client = server.client()
    compressible = b"x" * 2 * FILE_BYTES_MAX
    set_full(server, True)
    writer = fail_append(server, "APPEND", "key", compressible)
    client.must("BGREWRITEAOF")
    assert writer.read()[0].value() == len(compressible)
    wait_for_writes(client)
    assert terminate(server) == 0
    assert server.start().client().must("GET", "key") == compressible


@pytest.mark.shards(1, 4)
@pytest.mark.parametrize("has_room_again", [False, True])
def test_a_shutdown_stores_a_failed_write_or_says_that_it_could_not(servers, has_room_again):
    server = servers.slotwise(*OPTIONS).start()
    client = server.client()
    client.must("SET", "earlier", 1)
    set_full(server, True)
    fail_append(server, "SET", "last", large_value())
    set_full(server, not has_room_again)
    assert terminate(server) == (0 if has_room_again else 1)
    assert ("could not be written to the AOF" in server.log_tail()) != has_room_again
    assert server.start().client().must("EXISTS", "earlier", "last") == 1 + has_room_again


@pytest.mark.shards(4)
@pytest.mark.parametrize("key", KEYS[:3])
@pytest.mark.parametrize("has_room_again", [False, True])
def test_a_shutdown_retries_the_append_of_a_shard_that_is_lent(servers, key, has_room_again):
    server = servers.slotwise(*OPTIONS, "--enable-debug-command", "yes").start()
    client = server.client()
    assert client.must("DEBUG", "STALL-SHARD", 3, 0) == b"OK"
    set_full(server, True)
    fail_append(server, "SET", key, large_value())
    client.send("DEBUG", "STALL-SHARD", 3, 2)
    time.sleep(0.5)  # The next retry gathers the other shards, and waits for the stalled one.
    set_full(server, not has_room_again)
    assert terminate(server) == (0 if has_room_again else 1)
    assert server.start().client().must("EXISTS", key) == has_room_again


@pytest.mark.shards(4)
def test_a_shutdown_retries_the_append_of_a_shard_that_returns_after_its_core_has_stopped(servers):
    server = servers.slotwise(*OPTIONS, "--enable-debug-command", "yes", "--move-clients", "no").start()
    with contextlib.ExitStack() as stack:
        [client] = clients_on_core(stack, server, 3, 1)
        set_full(server, True)
        fail_append(server, "SET", KEYS[1], large_value())
        for request in [("MULTI",), ("EXISTS", KEYS[1]), ("DEBUG", "STALL-SHARD", 3, 2)]:
            client.must(*request)
        client.send("EXEC")
        time.sleep(0.5)  # The last core now sleeps with the second shard.
        set_full(server, False)
        assert terminate(server) == 0
    assert server.start().client().must("EXISTS", KEYS[1]) == 1


@pytest.mark.shards(1, 4)
@pytest.mark.parametrize("has_room_again", [False, True])
def test_turning_the_aof_off_stores_a_failed_write_or_says_that_it_could_not(servers, has_room_again):
    server = servers.slotwise(*OPTIONS).start()
    client = server.client()
    set_full(server, True)
    fail_append(server, "SET", "last", large_value())
    set_full(server, not has_room_again)
    assert client.pipeline([("CONFIG", "SET", "appendonly", "no"), ("SET", "next", 1)]) == [b"OK", b"OK"]
    assert terminate(server) == 0
    assert ("ends without the last writes" in server.log_tail()) != has_room_again
    assert server.start().client().must("EXISTS", "last") == has_room_again


def without_the_first_aof(servers):
    """A server without save points, whose only key is in no file because the disk is full."""
    server = servers.slotwise("--save", "").start()
    client = server.client()
    client.must("SET", "key", large_value())
    set_full(server, True)
    client.must("CONFIG", "SET", "appendonly", "yes")
    wait_until(lambda: info(client, "aof_last_bgrewrite_status") == "err", 20, "the rewrite to fail")
    return server


@pytest.mark.shards(2)
def test_a_shutdown_waits_for_room_if_the_first_aof_could_not_be_written(servers):
    server = without_the_first_aof(servers)
    assert server.client().call("SHUTDOWN") == b"ERR Errors trying to SHUTDOWN. Check logs."
    set_full(server, False)
    assert terminate(server) == 0
    assert servers.slotwise(*OPTIONS, "--dir", server.dir).start().client().must("EXISTS", "key") == 1


@pytest.mark.shards(2)
@pytest.mark.parametrize("option", ["NOSAVE", "FORCE"])
def test_a_shutdown_says_that_the_first_aof_could_not_be_written(servers, option):
    server = without_the_first_aof(servers)
    server.client().send("SHUTDOWN", option)
    assert server.process.wait(60) == 1
    assert "the AOF could not be created" in server.log_tail()


@pytest.mark.root
@pytest.mark.shards("2-epoll")
def test_the_rewrite_after_a_failed_fsync_is_repeated_without_piling_up_files(servers, scratch):
    server = servers.slotwise(*OPTIONS).start()
    client = server.client()
    value = large_value()
    client.must("SET", KEYS[0], value)
    client.must("WAITAOF", 1, 0, 0)
    set_full(server, True)
    with failing_fsync(server, scratch, *paths_of_logs(server)):
        client.must("SET", KEYS[1], 1)
        wait_until(lambda: info(client, "aof_last_write_status") == "err", 20, "the failed fsync")
    while int(info(client, "aof_rewrites_consecutive_failures")) < 6:
        fail_rewrite(client)
    assert len(files(server.dir, "*.incr.aof")) <= 3 * 2, "those of the start, of the first attempt, and of a running one"
    set_full(server, False)
    wait_for_writes(client)
    kill(server)
    assert server.start().client().must("MGET", *KEYS[:2]) == [value, b"1"]


def paths_of_logs(server):
    return [word for path in files(server.dir, "*.incr.aof") for word in ("-P", path)]


class Story:
    """A server that meets one event after another, and the writes that it has acknowledged."""

    def __init__(self, servers, scratch):
        self.server = servers.slotwise(*OPTIONS).start()
        self.client = self.server.client()
        self.scratch = scratch
        self.is_full = False
        self.acknowledged = {}
        self.write(KEYS[0], large_value())  # no rewrite fits on the full disk

    def write(self, key, value):
        is_accepted = False
        # On a full disk the reply may wait.
        with contextlib.suppress(TimeoutError), self.server.client(timeout=2 if self.is_full else 20) as client:
            is_accepted = client.call("SET", key, value) == b"OK"
        if is_accepted:
            self.acknowledged[key] = value
        return is_accepted

    def fill_disk(self):
        self.is_full = True
        set_full(self.server, True)

    def fail_append(self):
        self.fill_disk()
        fail_append(self.server, "SET", KEYS[1], large_value()).close()

    def fail_sync(self):
        log = Path(self.server.log_path)
        failures = log.read_bytes().count(b"Fail to fsync")
        with failing_fsync(self.server, self.scratch, *paths_of_logs(self.server)):
            # Without a write there is no fsync, and there is none either while another append fails.
            if self.write(KEYS[2], b"small"):
                wait_until(lambda: log.read_bytes().count(b"Fail to fsync") > failures or self.is_refusing(), 20, "the failed fsync")

    def is_refusing(self):
        return info(self.client, "aof_last_write_status") == "err"

    def fail_rewrite(self):
        rewritten(self.client)
        self.fill_disk()
        for _ in range(3):
            fail_rewrite(self.client)

    def free_space(self):
        self.is_full = False
        set_full(self.server, False)
        wait_for_writes(self.client)

    def restart(self):
        status = terminate(self.server)
        has_warned = "The last " in self.server.log_tail(5)
        command = self.server.command
        if self.is_full:
            self.server.command = [programs.require("prlimit"), f"--fsize={FILE_BYTES_MAX}:", *command]
        self.client = self.server.start().client()
        self.server.command = command
        found = {key: self.client.must("GET", key) for key in self.acknowledged}
        assert (status, has_warned) == (1, True) or (status, found == self.acknowledged) == (0, True)
        self.acknowledged = {key: value for key, value in found.items() if value is not None}
        return status


ORDERS = list(itertools.permutations(["fail_append", "fail_sync", "fail_rewrite", "restart", "free_space"]))


@pytest.mark.root
@pytest.mark.shards("4-epoll")
@pytest.mark.parametrize("share", range(4))
def test_no_order_of_failures_loses_a_write_silently_or_prolongs_the_outage(servers, scratch, seed, size, share):
    """A soak run tries all orders. The unit tests of the state machine always do."""
    orders = ORDERS[share::4]
    for order in random.Random(seed).sample(orders, size(2, len(orders))):
        print(order)
        story = Story(servers, scratch)
        for event in order:
            getattr(story, event)()
        story.free_space()
        assert story.restart() == 0
        kill(story.server)
