"""The probes, the metrics, the status banner and the recent events of a standalone group speak of a group, not of a cluster."""

import re

from cluster_kit import ask, kill
from support import wait_until
from web_kit import formed_sites, member_sites, start_group_sites

CLUSTER_WORDS = re.compile(r"cluster|slot|keeper|\bnode", re.I)


def wait_for_probe(site, path, status, text):
    wait_until(lambda: (reply := site.get(path))[0] == status and text in reply[2], 30, f"{path} to answer {status} {text!r}")


def wait_for_metrics(site, **expected):
    def have_values():
        found = site.metrics()
        states = [name.split('"')[1] for name, value in found.items() if name.startswith("slotwise_group_state") and value == "1"]
        return all(states == [value] if name == "state" else found[f"slotwise_group_{name}"] == str(value) for name, value in expected.items())
    wait_until(have_values, 30, f"the metrics {expected}")


def wait_for_event(site, text):
    wait_until(lambda: any(text in one["text"] for one in site.event()["timeline"]), 30, f"the event {text!r}")


def assert_no_cluster(site):
    event = site.event()
    assert event["lossless"] is None and site.get("/cluster")[0] == 404
    assert not CLUSTER_WORDS.search(" ".join([*site.problems(), *(one["text"] for one in event["timeline"])]))
    assert not [name for name in site.metrics() if re.match(r"redis_cluster_(state|slots)|slotwise_(cluster|rebalance|lossless_(keepers|starting))", name)]


def test_a_member_is_unready_until_its_group_has_formed(servers):
    first, *others = sites = member_sites(servers)
    first.server.start()
    wait_for_probe(first, "/ready", 503, "The group has not formed yet.")
    first.wait_for_problem("critical", "The group is not ready, because .*the same group-name")
    wait_for_metrics(first, state="forming", members=3, members_up=1, members_in_sync=0, in_sync=0, is_primary=0)
    runbook = first.get("/runbook")[2]
    assert ">## Standalone group" in runbook and "## Lossless cluster" not in runbook and "## Cluster in the default mode" not in runbook
    assert_no_cluster(first)

    for site in others:
        site.server.start()
    primary, *replicas = formed_sites(sites)
    for site in sites:
        wait_for_probe(site, "/ready", 200, "ready")
        wait_for_metrics(site, state="ok", members_up=3, members_in_sync=3, in_sync=1, is_primary=int(site is primary))
        assert_no_cluster(site)
    wait_for_probe(primary, "/primary", 200, "ready")
    assert [site.get("/primary")[0] for site in replicas] == [503, 503]
    wait_until(lambda: list(primary.problems().values()) == ["notice"], 30, "only the notice about the shared host")
    primary.wait_for_problem("notice", "The loss of one host would stop the group")
    wait_until(lambda: ask(primary.server, "INCR", "key") and float(primary.metrics()["slotwise_lossless_commits_total"]) > 0, 30, "a commit")


def test_lost_members_are_named_with_remedies_that_work_in_a_group(servers):
    old, *replicas = start_group_sites(servers)
    name = f"127.0.0.1:{old.server.port}"
    for site in replicas:
        wait_until(lambda site=site: site.event()["work"], 30, "the first samples")
    kill(old.server)
    primary, replica = formed_sites(replicas)
    for site in replicas:
        site.wait_for_problem("warning", f"Member {name} is down.*start an empty server")
        assert_no_cluster(site)

    kill(replica.server)
    primary.wait_for_problem("critical", "Members .* are down.*cannot reach most members.*SENTINEL FAILOVER <name> TAKEOVER")
    wait_for_event(primary, f"127.0.0.1:{replica.server.port} went down.")
    wait_for_probe(primary, "/ready", 503, "no working primary")
    wait_for_metrics(primary, state="down", members_up=1, is_primary=0)
    assert len(primary.problems()) == 1
    assert_no_cluster(primary)
