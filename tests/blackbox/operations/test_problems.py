"""The dashboard's status banner names each problem with its remedy, and clears when the remedy is applied.

These tests read the event stream. test_dashboard.py checks the banner in a browser, for a cluster that is down.
"""

import contextlib
import random
import resource

import pytest
from cluster_kit import configure
from lossless_kit import LOSSLESS, PATIENT
from process_kit import wait_for_clients
from replication_kit import NO_LPUSH, Proxy
from support import wait_until
from web_kit import ClusterSite, Site


def test_a_replica_reports_a_lost_link_and_divergence(servers):
    with servers.slotwise("--repl-diskless-sync-delay", "0") as primary, primary.client() as writer, \
            Site(servers, "--replicaof", f"127.0.0.1 {primary.port}", *NO_LPUSH) as site, site.server.client() as client:
        wait_until(lambda: site.get("/ready")[0] == 200, 30, "the link")
        site.wait_for_no_problems()
        writer.must("LPUSH", "list", 1)
        site.wait_for_problem("critical", "diverged.*CLIENT KILL TYPE master")
        client.must("CLIENT", "KILL", "TYPE", "master")
        site.wait_for_no_problems()
        primary.process.kill()
        site.wait_for_problem("critical", f"link to the primary 127.0.0.1:{primary.port} is down.*masterauth")


def test_a_primary_reports_a_dead_replica_until_it_is_replaced(servers):
    with Site(servers, "--repl-diskless-sync-delay", "0") as site:
        follow = ("--replicaof", f"127.0.0.1 {site.server.port}")
        with servers.slotwise(*follow) as replica:
            wait_until(lambda: site.metrics()["redis_connected_slaves"] == "1", 30, "the replica")
            replica.process.kill()
            site.wait_for_problem("warning", f"replica 127.0.0.1:{replica.port} has disconnected")
        with servers.slotwise(*follow):
            site.wait_for_no_problems()


def test_a_primary_names_the_replica_that_slows_its_writers_down(servers):
    options = ("--repl-diskless-sync-delay", "0", "--repl-throttling-enabled", "yes", "--client-output-buffer-limit", "replica 4mb 0 0")
    with Site(servers, *options) as site, site.server.client() as client, contextlib.closing(Proxy(site.server.port)) as proxy, \
            servers.slotwise("--replicaof", f"127.0.0.1 {proxy.port}") as replica:
        wait_until(lambda: client.pipeline([("SET", "first", 1), ("WAIT", 1, 100)])[1] == 1, 30, "the replica")
        gauge = f'slotwise_replica_throttling{{slave_ip="127.0.0.1",slave_port="{replica.port}"}}'
        wait_until(lambda: site.metrics().get(gauge) == "0", 20, "the gauge")
        proxy.rate = 2 << 20
        client.must("SET", "large", bytes(64 << 20))
        site.wait_for_problem("warning", f"Writes are slowed down, because the replica 127.0.0.1:{replica.port} cannot keep up")
        wait_until(lambda: site.metrics()[gauge] == "1", 20, "the gauge to rise")
        proxy.rate = 0
        site.wait_for_no_problems()
        assert float(site.metrics()["slotwise_replication_throttled_seconds_total"]) > 0


def test_a_primary_reports_too_few_replicas(servers):
    with Site(servers, "--min-replicas-to-write", "1") as site, site.server.client() as client:
        site.wait_for_problem("critical", "0 of the 1 required replicas.*min-replicas-to-write")
        client.must("CONFIG", "SET", "min-replicas-to-write", 0)
        site.wait_for_no_problems()


def test_a_failed_snapshot_is_reported_until_one_succeeds(servers, scratch):
    data = scratch / "data"
    data.mkdir()
    with Site(servers, "--dir", str(data)) as site, site.server.client() as client:
        data.rename(scratch / "moved")
        client.must("BGSAVE")
        site.wait_for_problem("critical", "snapshot failed. Writes are refused.*BGSAVE")
        client.must("CONFIG", "SET", "stop-writes-on-bgsave-error", "no")
        site.wait_for_problem("critical", "snapshot failed. Check")
        (scratch / "moved").rename(data)
        client.must("BGSAVE")
        site.wait_for_no_problems()


def test_an_aof_write_error_is_reported_until_writes_resume(servers):
    site = Site(servers, "--appendonly", "yes")
    site.server.command = ["sh", "-c", 'trap "" XFSZ; exec "$@"', "sh", *site.server.command]
    with site, site.server.client() as client, site.server.client() as writer:
        client.must("SET", "key", 1)
        limits = resource.prlimit(site.server.pid, resource.RLIMIT_FSIZE)
        resource.prlimit(site.server.pid, resource.RLIMIT_FSIZE, (50_000, limits[1]))
        writer.send("SET", "key", "x" * 100_000)
        site.wait_for_problem("critical", "AOF cannot be written: File too large.*Free space")
        resource.prlimit(site.server.pid, resource.RLIMIT_FSIZE, limits)
        site.wait_for_no_problems()


def test_the_severity_near_maxmemory_depends_on_the_policy(servers):
    with Site(servers) as site, site.server.client() as client:
        client.must("SETRANGE", "key", 20_000_000, "x")
        wait_until(lambda: int(site.metrics()["redis_memory_used_bytes"]) > 20_000_000, 10, "the metrics to include the value")
        used = int(site.metrics()["redis_memory_used_bytes"])
        for policy, share, severity, text in [("noeviction", 0.95, "warning", "writes fail with OOM"), ("volatile-lru", 0.95, "warning", "TTL"),
                                              ("allkeys-lru", 0.95, "notice", "normal for a cache"), ("noeviction", 1.1, "critical", "OOM")]:
            client.must("CONFIG", "SET", "maxmemory-policy", policy, "maxmemory", int(used / share))
            site.wait_for_problem(severity, f"% of maxmemory.*{text}")
        client.must("CONFIG", "SET", "maxmemory", int(used / 0.8))
        site.wait_for_no_problems()


def test_maxclients_is_reported_before_and_when_it_is_reached(servers):
    with Site(servers, "--maxclients", "10") as site:
        clients = [site.server.client() for _ in range(9)]
        wait_for_clients(clients[0], 9)
        site.wait_for_problem("warning", "Connections: 9, with maxclients 10.*CLIENT LIST")
        clients.append(site.server.client())
        site.wait_for_problem("critical", "New connections are refused")
        for client in clients:
            client.close()
        site.wait_for_no_problems()


def test_a_busy_script_is_reported_until_it_is_killed(servers):
    with Site(servers, "--busy-reply-threshold", "10") as site, site.server.client() as client, site.server.client() as busy:
        busy.send("EVAL", "while true do end", 0)
        site.wait_for_problem("critical", "BUSY.*SCRIPT KILL")
        client.must("SCRIPT", "KILL")
        site.wait_for_no_problems()


@pytest.mark.jemalloc
def test_fragmentation_is_reported_when_most_values_are_deleted(servers, seed):
    keys = [f"key:{number}" for number in range(40_000)]
    with Site(servers) as site, site.server.client() as client:
        client.must("CONFIG", "SET", "activedefrag", "no")
        for first in range(0, len(keys), 1000):
            client.must("MSET", *(word for key in keys[first:first + 1000] for word in (key, b"x" * 3400)))
        assert site.problems() == {}
        client.must("DEL", *random.Random(seed).sample(keys, 30_000))
        site.wait_for_problem("warning", "fragmentation is high.*activedefrag")
        client.must("FLUSHALL")
        site.wait_for_no_problems()


def test_a_lossless_cluster_on_one_host_or_in_one_zone_gets_a_notice_until_it_is_spread(clusters):
    def has_notice(domain):
        return any(f"loss of one {domain}" in text for text in site.problems())

    site = ClusterSite(clusters, "sss", 1, *LOSSLESS, *PATIENT)
    site.wait_for_problem("notice", "loss of one host would stop some slots. Spread the nodes")
    assert not has_notice("zone"), "no node has a zone"
    configure(site.nodes, "availability-zone", "a")
    site.wait_for_problem("notice", "loss of one zone would stop some slots")
    for node, zone in zip(site.nodes, "abc"):
        configure([node], "availability-zone", zone)
    wait_until(lambda: not has_notice("zone"), 20, "the notice to disappear")
