"""The dashboard's list of recent events. test_dashboard.py checks it in the browser."""

import pytest
from cluster_kit import address, ask, node_id
from support import wait_until
from web_kit import ClusterSite, SentinelSite, Site

pytestmark = pytest.mark.shards(2)


def events(site, kind, user=None):
    return [event["text"] for event in site.event(user)["timeline"] if event["kind"] == kind]


def wait_for(site, kind, text):
    wait_until(lambda: text in events(site, kind), 30, f"the event {text!r}")


def wait_for_comparison(site):
    """Waits until the server has seen its present state."""
    wait_until(lambda: site.get("/metrics")[0] == 200, 30, "the first state")
    samples = len(site.event()["history"])
    wait_until(lambda: len(site.event()["history"]) >= samples + 2, 30, "two samples")


def test_a_full_sync_and_a_promotion_are_listed_newest_first(servers):
    with Site(servers, "--repl-diskless-sync-delay", "0") as primary, Site(servers) as replica:
        wait_for_comparison(replica)
        assert replica.event()["timeline"] == []
        ask(replica.server, "REPLICAOF", "127.0.0.1", primary.server.port)
        wait_for(primary, "full sync", "A replica or backup requested a full sync.")
        wait_for(replica, "replication", f"The link to {address(primary.server)} came up.")
        ask(replica.server, "REPLICAOF", "NO", "ONE")
        wait_for(replica, "role", "This server became a primary.")
        assert events(replica, "role")[1:] == [f"This server became a replica of {address(primary.server)}."]


def test_continued_eviction_is_one_event(servers):
    with Site(servers, "--maxmemory", "8mb", "--maxmemory-policy", "allkeys-lru") as site, site.server.client() as client:
        for batch in range(2):
            for number in range(200):
                client.must("SET", f"{batch}:{number}", "v" * 60_000)
            wait_for_comparison(site)
            assert events(site, "eviction") == ["Eviction started, with the policy allkeys-lru."]


def test_migrations_add_up_and_addresses_need_permission(clusters):
    site = ClusterSite(clusters, "sss", 3, index=2)
    source, target, _ = site.nodes
    wait_for_comparison(site)
    for first, last in ((0, 9), (10, 14)):
        ask(source, "CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", first, last, "NODE", node_id(target))
        wait_for(site, "migration", f"{last + 1} slots moved from {address(source)} to {address(target)}.")
    ask(site.server, "ACL", "SETUSER", "watcher", "on", ">secret", "+info")
    assert events(site, "migration", "watcher:secret") == [f"15 slots moved from {node_id(source)[:8]} to {node_id(target)[:8]}."]
    assert events(site, "failover") == []


def test_a_sentinel_lists_a_failover_that_another_announces(servers, server, port):
    with servers.slotwise() as successor, SentinelSite(f"sentinel monitor mine 127.0.0.1 {server.port} 2\n") as site:
        wait_for_comparison(site)
        ask(site.server, "PUBLISH", "__sentinel__:hello", f"127.0.0.1,{port},{'a' * 40},1,mine,127.0.0.1,{successor.port},1")
        wait_for(site, "failover", f"mine: {address(successor)} took over from {address(server)}.")
