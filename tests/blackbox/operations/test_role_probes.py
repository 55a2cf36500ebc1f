"""The probes for load balancers answer 200 only for the role and the group that a request names."""

from cluster_kit import kill
from support import wait_until
from web_kit import Site, formed_sites, start_group_sites


def statuses(sites, path):
    return [site.get(path)[0] for site in sites]


def test_only_the_named_group_answers(servers):
    sites = start_group_sites(servers)
    primary, replica, _ = sites
    member = f"127.0.0.1%3A{replica.server.port}"
    for query in ("", "?group=jobs", "?group=%6Aobs&member=127.0.0.1", f"?member={member}&group=jobs", "?group=jobs&cache=1"):
        wait_until(lambda: statuses(sites, f"/primary{query}") == [200, 503, 503], 30, f"one primary for {query}")
        wait_until(lambda: statuses(sites, f"/replica{query}") == [503, 200, 200], 30, f"two replicas for {query}")

    for query in ("group=mail", "group=", "group=job", "group=jobs&member=127.0.0.2", "group=jobs&member=127.0.0.1:1", "group=jobs&group=mail"):
        for path in ("/primary", "/replica", "/ready"):
            assert statuses(sites, f"{path}?{query}") == [503] * 3, query
    assert "jobs" not in primary.get("/primary?group=mail")[2]


def test_a_server_outside_any_group_is_not_taken_for_a_member(servers):
    with Site(servers) as site:
        wait_until(lambda: site.get("/primary")[0] == 200, 30, "the server to be ready")
        for path in ("/primary?group=jobs", "/primary?group=", "/primary?member=127.0.0.1", "/replica"):
            assert site.get(path)[0] == 503, path


def test_the_probes_follow_a_failover(servers):
    sites = start_group_sites(servers)
    old, *survivors = sites
    kill(old.server)
    wait_until(lambda: sorted(statuses(survivors, "/primary?group=jobs")) == [200, 503], 30, "a new primary")
    old.server.start()
    sites = formed_sites(sites)
    wait_until(lambda: statuses(sites, "/replica?group=jobs") == [503, 200, 200], 30, "two replicas")
