"""SENTINEL FAILOVER with a primary that cooperates, and with one that cannot.

`failover-timeout` keeps its default and `down-after-milliseconds` is longer than any wait, so neither can rescue a stalled handover.
"""

import contextlib
import threading
from concurrent.futures import ThreadPoolExecutor

import support
from sentinel_kit import FAILOVER_SECONDS_MAX, NEVER_MS, WAIT_MS, fields, saved_primary, survives_restart
from support import wait_until


class Pair:
    """A primary and a replica behind a password, with one Sentinel."""

    def __init__(self, deployment):
        deployment.login = ("pw",)
        passwords = ("--requirepass", "pw", "--masterauth", "pw")
        self.old = deployment.node(deployment.primary_kind, *passwords)
        self.new = deployment.node(deployment.replica_kind, *passwords, "--replicaof", "127.0.0.1", str(self.old.port))
        with self.old.client() as client:
            client.must("SET", "count", 0)
            assert client.must("WAIT", 1, WAIT_MS) == 1
        self.sentinel = deployment.sentinel(f"sentinel monitor mine 127.0.0.1 {self.old.port} 1\nsentinel auth-pass mine pw\n"
                                       f"sentinel down-after-milliseconds mine {NEVER_MS}\n").start()
        self.shorten_periods()
        wait_until(lambda: [fields(one)[b"master-link-status"] for one in self.sentinel.must("SENTINEL", "REPLICAS", "mine")] == [b"ok"],
                   30, "the Sentinel to know the replica")

    def shorten_periods(self):
        self.sentinel.must("SENTINEL", "DEBUG", "info-period", 1000, "ping-period", 1000, "publish-period", 200, "tilt-trigger", NEVER_MS)

    def request(self, *option):
        wait_until(lambda: self.sentinel.call("SENTINEL", "FAILOVER", "mine", *option) == b"OK", 30, "SENTINEL FAILOVER to be accepted")

    def wait_switch(self):
        wait_until(lambda: int(fields(self.sentinel.must("SENTINEL", "MASTER", "mine"))[b"port"]) == self.new.port, FAILOVER_SECONDS_MAX,
                   "the failover to end")
        assert saved_primary(self.new) is None, "replicaof in the file of the new primary"

    def finish(self):
        """The old primary ends as an ordinary replica, and a restart changes nothing."""
        self.wait_switch()
        wait_until(lambda: saved_primary(self.old) == self.new.port, FAILOVER_SECONDS_MAX, "the old primary to save its role")
        assert self.old.info()["master_failover_state"] == "no-failover"
        self.old.must("PUBLISH", "probe", "blocks while writes are paused")
        self.old.config(masterauth="pw")
        self.old.must("CONFIG", "REWRITE")
        survives_restart(self.new, [self.old], [self.sentinel.server])


def increment_until_demoted(node, stop):
    """Returns the last acknowledged value."""
    last = 0
    with node.client() as client, contextlib.suppress(ConnectionError):
        while not stop.is_set() and isinstance(reply := client.call("INCR", "count"), int):
            last = reply
            support.readable(client, 0.002)
    return last


def loses_no_write(deployment, masterauth):
    stop = threading.Event()
    with ThreadPoolExecutor(1) as pool, contextlib.ExitStack() as cleanup:
        cleanup.callback(stop.set)
        pair = Pair(deployment)
        pair.old.config(masterauth=masterauth)
        clients = [deployment.keep(node.client()) for node in (pair.old, pair.old, pair.new)]
        clients[0].must("SUBSCRIBE", "news")
        writer = pool.submit(increment_until_demoted, pair.old, stop)
        wait_until(lambda: pair.new.must("GET", "count") != b"0", 30, "the first write")
        pair.request("COORDINATED")
        pair.wait_switch()
        assert int(pair.new.must("GET", "count")) == writer.result(FAILOVER_SECONDS_MAX), "the last acknowledged write"
        for client in clients:
            assert client.socket.recv(1) == b"", "a client is disconnected"
        pair.finish()


def test_manual_failover_loses_no_write_and_disconnects_clients(deployment):
    loses_no_write(deployment, "pw")


def test_manual_failover_of_a_primary_with_a_wrong_masterauth(deployment):
    """Its FAILOVER never ends by itself."""
    loses_no_write(deployment, "wrong")


def test_manual_failover_of_a_primary_without_masterauth(deployment):
    pair = Pair(deployment)
    pair.old.config(masterauth="")
    pair.request()
    pair.finish()


def test_manual_failover_of_a_paused_primary(deployment):
    pair = Pair(deployment)
    pair.old.must("CLIENT", "PAUSE", 600_000, "WRITE")
    wait_until(lambda: int(fields(pair.sentinel.must("SENTINEL", "MASTER", "mine"))[b"link-pending-commands"]) > 2, 30,
               "the pause to block the Sentinel's connection")
    pair.request()
    pair.wait_switch()
    pair.old.must("CLIENT", "UNPAUSE")
    pair.finish()


def test_manual_failover_of_a_frozen_primary_is_not_undone_when_it_wakes(deployment):
    pair = Pair(deployment)
    pair.old.stop_running()
    pair.request()
    pair.wait_switch()
    pair.new.must("SET", "meanwhile", 1)
    pair.old.go_on()
    pair.finish()
    assert pair.old.must("GET", "meanwhile") == b"1"
    assert "FAILOVER requested" not in pair.old.log(), "no FAILOVER was queued for the frozen primary"


def test_manual_failover_of_a_primary_that_stops_during_the_handover(deployment):
    pair = Pair(deployment)
    pair.old.config(masterauth="wrong")  # keeps the handover from completing
    pair.request()
    pair.old.logged("FAILOVER requested")
    pair.old.end()
    pair.wait_switch()
    pair.old.start()
    pair.finish()


def test_manual_failover_of_a_primary_that_freezes_during_the_handover(deployment):
    pair = Pair(deployment)
    pair.request()
    pair.old.logged("FAILOVER requested")
    pair.old.stop_running()
    pair.wait_switch()
    pair.new.must("SET", "meanwhile", 1)
    pair.old.go_on()
    pair.finish()
    assert pair.old.must("GET", "meanwhile") == b"1"


def test_manual_failover_to_a_frozen_replica_unpauses_the_primary(deployment):
    pair = Pair(deployment)
    # A replica that has been silent for a few of these periods is not selected.
    pair.sentinel.must("SENTINEL", "DEBUG", "info-period", NEVER_MS, "ping-period", NEVER_MS)
    pair.new.stop_running()
    pair.request()
    pair.old.logged("FAILOVER requested")
    pair.shorten_periods()
    wait_until(lambda: pair.old.call("SET", "unpaused", 1) == b"OK", 30, "the primary to accept writes again")
    pair.new.go_on()
    pair.finish()


def test_manual_failover_is_completed_after_the_sentinel_crashes(deployment):
    pair = Pair(deployment)
    pair.old.config(masterauth="wrong")
    pair.sentinel.must("SENTINEL", "SIMULATE-FAILURE", "crash-after-promotion")
    pair.request()
    assert pair.sentinel.server.process.wait(FAILOVER_SECONDS_MAX) == 99
    pair.sentinel.start()
    pair.shorten_periods()
    pair.finish()


def test_manual_failover_is_saved_after_the_sentinel_crashes_during_the_handover(deployment):
    pair = Pair(deployment)
    pair.sentinel.must("SENTINEL", "SET", "mine", "down-after-milliseconds", 3000)
    pair.sentinel.end(9)
    pair.old.must("FAILOVER")  # the Sentinel's last request
    wait_until(lambda: pair.new.info()["role"] == "master", 30, "the handover")
    pair.sentinel.start()
    pair.shorten_periods()
    pair.wait_switch()
    pair.sentinel.must("SENTINEL", "SET", "mine", "down-after-milliseconds", NEVER_MS)
    pair.finish()
