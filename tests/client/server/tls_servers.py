"""TLS between servers: replication, Sentinels, the cluster's bus and MIGRATE, among our servers and with Redis's.

usage: tls_servers.py [WORD ...] [--shards N] [--slotwise PATH]

Every test is a function whose name is the sentence it proves. $REDIS7 names a redis-server built with BUILD_TLS=yes, or the one on the
path is taken; without one our servers are among themselves. No server listens for plain text but for the tests' own clients.
"""

import atexit
import functools
import os
import re
import shutil
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import runtime
import support
from runtime import equal, main, true
from support import free_port, wait_until
from tls_kit import Authority, TlsClient, arguments, context

TESTS = []
PLACE = Path(tempfile.mkdtemp(prefix="tls-", dir=support.scratch_root()))
atexit.register(shutil.rmtree, PLACE, True)


def test(function):
    TESTS.append(function)
    return function


def certificates():
    """Those that all servers use, made once: of one authority, and of another."""
    if not (PLACE / "ca.crt").exists():
        authority = Authority(PLACE)
        authority.sign("server")
        authority.sign("client")
        Authority(PLACE, "other").sign("stranger")
    return PLACE


@functools.cache
def redis7():
    """A redis-server that speaks TLS, if there is one."""
    path = os.environ.get("REDIS7") or shutil.which("redis-server")
    if path:
        words = [path, "--tls-port", "1", "--port", "0"]
        said = subprocess.run(words, capture_output=True, text=True, timeout=20, check=False).stdout
        return path if "Failed to configure TLS" in said else None
    return None


def server(house, kind, *extra, shards=None, certificate="server", authority="ca"):
    """A server of either kind. The tests speak plain text to it, other servers must not."""
    port = free_port()
    words = [*arguments(certificates(), certificate, authority, port), "--tls-replication", "yes", *extra]
    made = house.server(*words, shards=shards) if kind == "slotwise" else support.redis(redis7(), words)
    made.tls_port = port
    return made


def kinds():
    """Which servers meet: ours with ours, and ours with Redis's either way."""
    pairs = [("slotwise", "slotwise")]
    return pairs + ([("slotwise", "redis"), ("redis", "slotwise")] if redis7() else [])


def log_says(one, words):
    try:
        wait_until(lambda: words in one.log_tail(200), 20, "a line")
    except TimeoutError:
        raise AssertionError(f"no '{words}' in the log:\n{one.log_tail()}") from None


def is_up(client):
    return b"master_link_status:up" in client.must("INFO", "replication")


def offset(client):
    info = client.must("INFO", "replication")
    return int(re.search(rb"(?:slave_repl_offset|master_repl_offset):(\d+)", info)[1])


def fill(client, count=2000):
    client.pipeline([("SET", f"key:{n}", f"{n}" * (n % 90)) for n in range(count)])
    client.must("SET", "large", os.urandom(1 << 20) * 5)


def same(primary, replica):
    """Waits until the replica has what the primary has."""
    primary.must("SET", "last", str(time.monotonic()))
    last = primary.must("GET", "last")
    wait_until(lambda: replica.call("GET", "last") == last, 30, "the last write")
    names = ["large", *[f"key:{n}" for n in range(0, 2000, 7)]]
    assert (primary.pipeline([("GET", name) for name in names]) == replica.pipeline([("GET", name) for name in names])) == True, "the same data"
    assert primary.must("DBSIZE") == replica.must("DBSIZE")


# --- replication ------------------------------------------------------------------------------------------------------

def test_a_copy_and_the_stream_go_over_tls_in_every_way(house):
    for first, second in kinds():
        ways = [["--repl-diskless-sync", "no"], ["--repl-diskless-sync", "yes", "--repl-diskless-sync-delay", "0"]]
        for way in ways:
            with server(house, first, *way) as one, one.client() as primary:
                fill(primary)
                with server(house, second, "--repl-diskless-load", "swapdb") as two, two.client() as replica:
                    replica.must("REPLICAOF", "127.0.0.1", one.tls_port)
                    wait_until(lambda: is_up(replica), 40, f"the link of a {second} to a {first}")
                    same(primary, replica)
                    fill(primary, 500)
                    same(primary, replica)
                    assert primary.call("WAIT", 1, 20_000) == 1
                    listed = primary.must("INFO", "replication").decode()
                    assert f"port={two.tls_port}" in listed, listed


def test_a_link_that_was_cut_goes_on_where_it_stopped(house):
    for first, second in kinds():
        with server(house, first, "--repl-backlog-size", "100mb") as one, one.client() as primary, \
                server(house, second) as two, two.client() as replica:
            fill(primary)
            replica.must("REPLICAOF", "127.0.0.1", one.tls_port)
            wait_until(lambda: is_up(replica), 40, "the link")
            for _ in range(3):
                primary.must("CLIENT", "KILL", "TYPE", "replica")
                fill(primary, 300)
                wait_until(lambda: is_up(replica), 40, "the link again")
                same(primary, replica)
            stats = primary.must("INFO", "stats")
            assert b"sync_full:1\r\n" in stats, "no second full copy"


def test_parallel_flows_go_over_tls(house):
    with server(house, "slotwise", "--repl-parallel-flows", "yes", shards=2) as one, one.client() as primary:
        with server(house, "slotwise", "--repl-parallel-flows", "yes", shards=2) as two, two.client() as replica:
            replica.must("REPLICAOF", "127.0.0.1", one.tls_port)
            wait_until(lambda: is_up(replica), 40, "the link")
            wait_until(lambda: "parallel flows" in one.log_tail(), 20, "the flows")
            fill(primary)
            same(primary, replica)


def test_who_speaks_plain_text_or_is_of_another_authority_gets_no_stream(house):
    with server(house, "slotwise") as one, one.client():
        for words, port, said in [
                (["--tls-replication", "no"], one.tls_port, "this port speaks TLS only"),
                ([], one.port, "TLS handshake: it does not speak TLS"),
        ]:
            with server(house, "slotwise", *words) as two, two.client() as replica:
                replica.must("REPLICAOF", "127.0.0.1", port)
                log_says(two, said)
                assert not is_up(replica), "no link"
        with server(house, "slotwise", certificate="stranger") as two, two.client() as replica:
            replica.must("REPLICAOF", "127.0.0.1", one.tls_port)
            log_says(one, "unable to get local issuer certificate")
            assert not is_up(replica), "no link"


# --- Sentinels --------------------------------------------------------------------------------------------------------

def test_sentinels_watch_over_tls_and_fail_over(house):
    def sentinel(kind, port):
        at = Path(tempfile.mkdtemp(prefix="sentinel-", dir=PLACE))
        words = arguments(certificates(), port=port)
        lines = [f"{name[2:]} {value}" for name, value in zip(words[::2], words[1::2])]
        lines += ["port 0", "tls-replication yes", f"dir {at}", f"sentinel monitor one 127.0.0.1 {one.tls_port} 2",
                  "sentinel down-after-milliseconds one 1500", "sentinel failover-timeout one 10000"]
        (at / "sentinel.conf").write_text("\n".join(lines) + "\n")
        binary = support.default_slotwise() if kind == "slotwise" else redis7()
        with open(at / "log", "wb") as log:
            return subprocess.Popen([binary, str(at / "sentinel.conf"), "--sentinel"], stdout=log, stderr=log)

    with server(house, "slotwise") as one, one.client() as primary, server(house, "slotwise") as two, \
            two.client() as replica:
        fill(primary, 100)
        replica.must("REPLICAOF", "127.0.0.1", one.tls_port)
        wait_until(lambda: is_up(replica), 40, "the link")
        ports = [free_port() for _ in range(3)]
        which = ["slotwise", "slotwise", "redis" if redis7() else "slotwise"]
        watching = [sentinel(kind, port) for kind, port in zip(which, ports)]
        try:
            made = context(certificates())

            def ask(port, *words):
                try:
                    with TlsClient(port, made, timeout=5) as client:
                        return client.call(*words)
                except OSError:
                    return None

            def knows_all(port):
                known = ask(port, "SENTINEL", "MASTER", "one")
                known = dict(zip(known[::2], known[1::2])) if isinstance(known, list) else {}
                return (known.get(b"num-slaves"), known.get(b"num-other-sentinels")) == (b"1", b"2")

            wait_until(lambda: all(knows_all(port) for port in ports), 60, "all to know each other")
            one.process.kill()
            there = [b"127.0.0.1", str(two.tls_port).encode()]
            wait_until(lambda: all(ask(port, "SENTINEL", "GET-MASTER-ADDR-BY-NAME", "one") == there for port in ports), 60,
                       "the failover")
            with two.client() as client:  # the Sentinels have ended the others
                wait_until(lambda: client.call("SET", "key", "value") == b"OK", 20, "the new primary")
        finally:
            for process in watching:
                process.terminate()
                process.wait(20)


# --- the cluster ------------------------------------------------------------------------------------------------------

def cluster(house, nodes):
    """Nodes of these kinds that know each other over TLS, the first with all slots."""
    made = [server(house, kind, "--cluster-enabled", "yes", "--tls-cluster", "yes", "--cluster-node-timeout", "3000")
            for kind in nodes]
    [one.start() for one in made]
    clients = [one.client() for one in made]
    clients[0].must("CLUSTER", "ADDSLOTSRANGE", 0, 16383)
    for other in made[1:]:
        clients[0].must("CLUSTER", "MEET", "127.0.0.1", other.tls_port)
    wait_until(lambda: all(b"cluster_state:ok" in client.must("CLUSTER", "INFO")
                           and f"cluster_known_nodes:{len(made)}".encode() in client.must("CLUSTER", "INFO")
                           for client in clients), 60, "the nodes to know each other")
    return made, clients


def test_nodes_speak_tls_and_tell_each_client_its_own_port(house):
    nodes = ["slotwise", "slotwise", "redis" if redis7() else "slotwise"]
    made, clients = cluster(house, nodes)
    try:
        for one in made:
            for port, expected in [(one.port, made[0].port), (one.tls_port, made[0].tls_port)]:
                with support.Client(("127.0.0.1", port)) if port == one.port else \
                        TlsClient(port, context(certificates())) as client:
                    assert client.must("CLUSTER", "SLOTS")[0][2][1] == expected
                    assert f":{expected}@".encode() in client.must("CLUSTER", "NODES"), "the port in front"
                    if one is not made[0]:
                        assert client.call("GET", "key") == f"MOVED 12539 127.0.0.1:{expected}".encode()
        shards = clients[0].must("CLUSTER", "SHARDS")
        assert str(made[1].tls_port) in str(shards), "both ports"
        replica = clients[1]
        replica.must("CLUSTER", "REPLICATE", clients[0].must("CLUSTER", "MYID"))
        wait_until(lambda: is_up(replica), 40, "the replica")
        replica.must("CLUSTER", "FAILOVER")
        wait_until(lambda: b"role:master" in replica.must("INFO", "replication"), 30, "the failover")
        wait_until(lambda: is_up(clients[0]), 40, "the old primary to follow")
    finally:
        [one.stop() for one in made]


def test_a_replica_that_starts_again_finds_its_primary_over_tls(house):
    made, clients = cluster(house, ["slotwise", "slotwise"])
    try:
        clients[1].must("CLUSTER", "REPLICATE", clients[0].must("CLUSTER", "MYID"))
        wait_until(lambda: is_up(clients[1]), 40, "the replica")
        made[1].process.terminate()
        made[1].process.wait(40)
        made[1].start()
        with made[1].client() as again:
            wait_until(lambda: is_up(again), 40, "the replica after its start")
    finally:
        [one.stop() for one in made]


def test_each_client_is_told_the_port_that_is_announced_for_it(house):
    announced = ["--cluster-announce-port", "7001", "--cluster-announce-tls-port", "7002", "--cluster-announce-bus-port", "7003"]
    with server(house, "slotwise", "--cluster-enabled", "yes", "--tls-cluster", "yes", *announced) as one, one.client() as plain, \
            TlsClient(one.tls_port, context(certificates())) as client:
        plain.must("CLUSTER", "ADDSLOTSRANGE", 0, 16383)
        for asks, expected in [(plain, 7001), (client, 7002)]:
            wait_until(lambda: asks.must("CLUSTER", "SLOTS"), 20, "the slots")
            assert asks.must("CLUSTER", "SLOTS")[0][2][1] == expected
            assert f":{expected}@7003".encode() in asks.must("CLUSTER", "NODES"), asks.must("CLUSTER", "NODES")
        client.must("CONFIG", "SET", "cluster-announce-tls-port", 0)
        wait_until(lambda: client.must("CLUSTER", "SLOTS")[0][2][1] == one.tls_port, 10, "the port that it listens on")


def test_keys_migrate_over_tls(house):
    for first, second in kinds():
        made, clients = cluster(house, [first, second])
        try:
            value = os.urandom(3_000_000)
            clients[0].pipeline([("SET", "{key}large", value), ("SET", "key", "value")])
            there, here = clients[1].must("CLUSTER", "MYID"), clients[0].must("CLUSTER", "MYID")
            clients[1].must("CLUSTER", "SETSLOT", 12539, "IMPORTING", here)
            clients[0].must("CLUSTER", "SETSLOT", 12539, "MIGRATING", there)
            for name in ["{key}large", "key"]:
                assert clients[0].call("MIGRATE", "127.0.0.1", made[1].tls_port, name, 0, 20_000) == b"OK", f"{first} to {second}"
            clients[1].must("ASKING")
            assert (clients[1].call("GET", "{key}large") == value) == True
        finally:
            [one.stop() for one in made]


if __name__ == "__main__":
    runtime.TESTS[:] = TESTS
    sys.exit(main())
