"""The alerting rules and the Grafana dashboard in deploy/ work on the metrics that real servers export.

promtool evaluates them on series made from two scrapes each of a primary, its replica, a node of a lossless cluster and a member of a group.
The other tests cause real faults, and evaluate the rules as if the scrapes from during a fault continued.
"""

import contextlib
import json
import re
import resource
import subprocess
import time
import urllib.request

import programs
import pytest
import support
import yaml
from cluster_kit import ask, configure, detect_failures, key_in, kill, node_id
from lossless_kit import LOSSLESS, PATIENT, join, wait_until_in_sync
from packaging_kit import run
from rebalance_kit import ON, QUICK, Counters, set_weight, wait_for_status
from replication_kit import NO_LPUSH
from support import wait_until
from web_kit import ClusterSite, Site, start_group_sites

RULES = support.ROOT / "deploy/prometheus/slotwise-rules.yml"
DASHBOARD = support.ROOT / "deploy/grafana/slotwise.json"
MINUTES = 40  # longer than any rule's `for`

# For each alert, the change to healthy metrics that must raise it: a value, or "START+STEP" per minute.
FAULTS = {
    "SlotwiseDown": {"up": "0"},
    "SlotwiseClusterDown": {"redis_cluster_state": "0"},
    "SlotwiseReplicationLinkDown": {"redis_master_link_up": "0"},
    "SlotwiseReplicaDiverged": {"slotwise_replica_diverged": "1"},
    "SlotwisePrimaryLostData": {"slotwise_replica_safety_copy": "1"},
    "SlotwiseReplicaLagging": {"redis_connected_slave_lag_seconds": "45"},
    "SlotwiseReplicaLost": {"redis_connected_slaves": "1 0"},
    "SlotwiseSnapshotFailing": {"redis_rdb_last_bgsave_status": "0"},
    "SlotwiseAofWriteFailing": {"redis_aof_last_write_status": "0"},
    "SlotwiseAofRewriteFailing": {"redis_aof_last_bgrewrite_status": "0"},
    "SlotwiseNearMaxmemory": {"redis_memory_used_bytes": "1000000000"},
    "SlotwiseNearMaxclients": {"redis_connected_clients": "9500"},
    "SlotwiseRejectingConnections": {"redis_rejected_connections_total": "0+1"},
    "SlotwiseHighFragmentation": {"redis_allocator_frag_ratio": "2", "redis_allocator_frag_bytes": "1000000000"},
    "SlotwiseShardSaturated": {"slotwise_shard_busy_seconds_total": "0+58"},
    "SlotwiseGroupDown": {"slotwise_group_state": "0"},
    "SlotwiseGroupMemberDown": {"slotwise_group_members_up": "2"},
    "SlotwiseGroupSingleCopy": {"slotwise_group_members_in_sync": "1"},
    "SlotwiseGroupMemberNotInSync": {"slotwise_group_in_sync": "0"},
    "SlotwiseGroupMembersDiffer": {"slotwise_group_difference": "1"},
    "SlotwiseLosslessNotOn": {"slotwise_lossless_starting": "1"},
    "SlotwiseLosslessUnavailable": {"slotwise_lossless_unavailable": "1"},
    "SlotwiseLosslessSingleCopy": {"slotwise_lossless_single_copy_groups": "1"},
    "SlotwiseLosslessNotInSync": {"slotwise_lossless_in_sync": "0"},
    "SlotwiseLosslessKeeperUnreachable": {"slotwise_lossless_keepers_reachable": "2"},
    "SlotwiseLosslessNoMajority": {"slotwise_lossless_keepers_reachable": "1"},
    "SlotwiseLosslessDependsOnOneHost": {"slotwise_lossless_survives_host_loss": "0"},
    "SlotwiseLosslessDependsOnOneZone": {"slotwise_lossless_survives_zone_loss": "0"},
    "SlotwiseLosslessUnhealthy": {"slotwise_lossless_healthy": "0"},
    "SlotwiseLosslessSlowCommits": {"slotwise_lossless_commit_seconds_total": "0+1000"},
    "SlotwiseClusterNodeFailed": {"slotwise_cluster_nodes_failed": "1"},
    "SlotwiseClusterNodeUnreachable": {"slotwise_cluster_nodes_unreachable": "1"},
    "SlotwiseClusterGroupWithoutReplica": {"slotwise_cluster_groups_without_replica": "1", "slotwise_cluster_replicas": "1", "slotwise_lossless_enabled": "0"},
    "SlotwiseClusterSlotOpen": {"slotwise_cluster_open_slots": "1"},
    "SlotwiseRebalanceBlocked": {"slotwise_rebalance_state": "1"},
    "SlotwiseRebalanceJobsFailing": {"slotwise_rebalance_failed_jobs_total": "0+1"},
    "SlotwiseRebalanceHotSlot": {"slotwise_rebalance_has_hot_slot": "1"},
    "SlotwiseRebalanceLargeSlot": {"slotwise_rebalance_has_large_slot": "1"},
    "SlotwiseTierErrors": {"slotwise_tier_disk_read_errors_total": "0+1"},
}


def fetch(port, path):
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with opener.open(f"http://127.0.0.1:{port}{path}", timeout=support.WAIT_SECONDS_MIN) as reply:
        return reply.read().decode()


def scrape(name, port):
    """Samples by series, with the labels that Prometheus adds."""
    samples = re.findall(r"^(\w+)(?:\{(.*)\})? (\S+)$", fetch(port, "/metrics") + "up 1\n", re.M)
    return {f'{metric}{{job="slotwise",instance="{name}",{labels}}}': float(value) for metric, labels, value in samples}


def is_protected(samples):
    values = {series.split("{")[0].removeprefix("slotwise_lossless_"): value for series, value in samples.items()}
    return [values.get(name) for name in ("keepers_reachable", "group_copies", "unavailable", "survives_host_loss", "survives_zone_loss")] == [3, 3, 0, 1, 1]


@pytest.fixture
def healthy(servers, clusters):
    """Series as "START+STEP". Counters keep growing as they did between the two scrapes."""
    ports = {name: support.free_port() for name in ("primary", "replica", "node")}
    primary = servers.slotwise("--http-port", str(ports["primary"]), "--appendonly", "yes", "--maxmemory", "1gb", "--repl-diskless-sync-delay", "0",
                               "--tier-dir", ".", "--tier-max-size", "64mb").start()
    servers.slotwise("--http-port", str(ports["replica"]), "--replicaof", f"127.0.0.1 {primary.port}").start()
    hosts = {"127.0.0.2": ("--http-port", str(ports["node"])), "127.0.0.3": (), "127.0.0.4": ()}
    nodes = [clusters.node(extra=(*LOSSLESS, *PATIENT, "--bind", "127.0.0.1", ip, "--cluster-announce-ip", ip, "--availability-zone", ip, *extra))
             for ip, extra in hosts.items()]
    join(nodes, 1)
    wait_until_in_sync(nodes)

    def scrape_after_traffic():
        ask(nodes[0], "INCR", "key")
        with primary.client() as client:
            client.pipeline([("SET", "key", "value"), ("GET", "key"), ("GET", "missing"), ("INCR", "key")])
            client.must("EVAL", "return redis.call('mget', unpack(KEYS))", 20, *(f"key:{number}" for number in range(20)))  # needs several shards
        return {series: value for name, port in ports.items() for series, value in scrape(name, port).items()}

    def settled():
        found = scrape_after_traffic()
        up = [value for series, value in found.items() if series.startswith(("redis_master_link_up", "redis_cluster_state"))]
        present = all(any(label in series for series in found) for label in ('slave_state="online"', '"set",le="+Inf"'))
        return found if up == [1, 1] and present else None

    def histograms_advanced():  # they are refreshed once per second
        found = scrape_after_traffic()
        grown = " ".join(series for series, value in before.items() if found.get(series, 0) > value)
        return found if '"set",le="+Inf"' in grown and "lossless_commits_total" in grown and is_protected(found) else None

    members = start_group_sites(servers)

    def healthy_group():
        """Only the group's own metrics, since its members share one host."""
        for member in members:
            found = {series: value for series, value in scrape("member", member.port).items() if series.startswith("slotwise_group_")}
            if sorted(found.values()) == [*[0] * 8, 1, 1, 1, 3, 3, 3]:  # the primary, with all members in sync and no differences
                return found
        return None

    before = wait_until(settled, 30, "the replica and the cluster")
    after = wait_until(histograms_advanced, 30, "the latency histograms")
    steps = {series: after[series] - before.get(series, 0) for series in after if re.match(r"\w+_(total|bucket)\{", series)}
    steps = {series: min(step, 0.01) if re.search("(busy|commit)_seconds", series) else max(step, 0)  # even on a loaded machine
             for series, step in steps.items()}
    after |= wait_until(healthy_group, 30, "the group")
    return {series: f"{value:f}+{steps.get(series, 0):f}" for series, value in after.items()}


def case(name, series, text, expectations):
    """A promtool test with the series that `text` mentions. It expects each expression to have results, or to have none."""
    mentioned = set(re.findall(r"\w+", text))
    inputs = [{"series": one, "values": f"{values if '+' in values else values + '+0'}x{MINUTES}"}
              for one, values in series.items() if one.split("{")[0] in mentioned]
    tests = [{"expr": f"group({expression})", "eval_time": f"{MINUTES}m", "exp_samples": [{"labels": "{}", "value": 1}] if found else []}
             for expression, found in expectations.items()]
    return {"name": name, "interval": "1m", "input_series": inputs, "promql_expr_test": tests}


@pytest.mark.min_shards(2)
def test_alerts_fire_on_their_fault_only_and_every_dashboard_query_has_data(healthy, scratch):
    promtool = programs.monitor("promtool")
    run(promtool, "check", "rules", "--lint-fatal", RULES)
    rules = RULES.read_text()
    assert [rule["alert"] for rule in yaml.safe_load(rules)["groups"][0]["rules"]] == list(FAULTS)
    cases = [case("healthy", healthy, rules, {"ALERTS": False})]
    for alert, changes in FAULTS.items():
        series = {one: changes.get(one.split("{")[0], values) for one, values in healthy.items()}
        cases.append(case(alert, series, rules, {f'ALERTS{{alertname="{alert}",alertstate="firing"}}': True, f'ALERTS{{alertname!="{alert}"}}': False}))

    dashboard = json.loads(DASHBOARD.read_text())
    targets = [target for panel in dashboard["panels"] if panel["type"] != "row" for target in panel["targets"]]
    assert len(targets) >= 20
    queries = {}
    for target in targets:
        query = target["expr"].replace("$instance", ".+").replace("$__rate_interval", "5m")
        for label in re.findall(r"\{\{(\w+)\}\}", target["legendFormat"]):  # a number, not NaN, with this label
            if label == "reason":
                continue  # a healthy node has none
            queries[f'label_replace(({query}) >= 0, "found", "yes", "{label}", ".+") and on (found) label_replace(vector(1), "found", "yes", "", "")'] = True
    variable = next(one for one in dashboard["templating"]["list"] if one["name"] == "instance")
    queries[re.fullmatch(r"label_values\((\w+), instance\)", variable["query"])[1]] = True
    cases.append(case("dashboard", healthy, " ".join(queries), queries))
    (scratch / "test.yml").write_text(json.dumps({"rule_files": [str(RULES)], "evaluation_interval": "5m", "tests": cases}))  # JSON is YAML
    run(promtool, "test", "rules", scratch / "test.yml")


def assert_firing(scratch, alerts, series, minutes=MINUTES):
    test = case(alerts, series, RULES.read_text(), {f'ALERTS{{alertname="Slotwise{name}",alertstate="firing"}}': True for name in alerts.split()})
    for expectation in test["promql_expr_test"]:
        expectation["eval_time"] = f"{minutes}m"
    (scratch / "fault.yml").write_text(json.dumps({"rule_files": [str(RULES)], "tests": [test]}))
    run(programs.monitor("promtool"), "test", "rules", scratch / "fault.yml")


def rates_during(port, work, prefix):
    """The growth per second, around `work`, of each series that starts with `prefix`."""
    before, began = scrape("server", port), time.monotonic()
    work()
    seconds = time.monotonic() - began
    return {series: (value - before.get(series, 0)) / seconds for series, value in scrape("server", port).items() if series.startswith(prefix)}


def continued(rates):
    return {series: f"0+{60 * rate:f}" for series, rate in rates.items()}


@pytest.fixture
def fires(scratch):
    """fires(port, alerts, **metrics) waits until each metric has its value or passes its test, and asserts that the alerts fire.

    The rules see the scrape `before` once, if it is given, and then the current one for `minutes`.
    """
    def check(port, alerts, before=None, minutes=MINUTES, **metrics):
        def faulty():
            samples = scrape("server", port)
            values = {series.split("{")[0]: value for series, value in samples.items()}
            return all(test(values.get(name, 0)) if callable(test) else values.get(name) == test for name, test in metrics.items()) and samples

        samples = wait_until(faulty, 30, f"the metrics of {alerts}")
        series = {name: f"{(before or samples).get(name, value):f} {value:f}" for name, value in samples.items()}
        assert_firing(scratch, alerts, series, minutes)
    return check


def test_a_killed_server_raises_its_alert(servers, scratch, port):
    """Prometheus itself produces `up`."""
    def up_series(value):
        with contextlib.suppress(OSError):  # until it has started
            return re.search(rf"^(up{{.*}}) {value} ", fetch(port, "/federate?match[]=up"), re.M)

    with Site(servers) as site:
        job = {"job_name": "slotwise", "scrape_interval": "1s", "static_configs": [{"targets": [f"127.0.0.1:{site.port}"]}]}
        (scratch / "prometheus.yml").write_text(json.dumps({"scrape_configs": [job]}))
        options = ["--config.file=prometheus.yml", "--storage.tsdb.path=data", f"--web.listen-address=127.0.0.1:{port}"]
        with subprocess.Popen([programs.monitor("prometheus"), *options], cwd=scratch) as prometheus:
            try:
                wait_until(lambda: up_series(1), 30, "a scrape")
                kill(site.server)
                series = wait_until(lambda: up_series(0), 30, "a failed scrape")[1]
            finally:
                prometheus.kill()
    assert_firing(scratch, "Down", {series: "0"})


def test_a_saturated_shard_raises_its_alert(servers, scratch):
    spin = "for _ = 1, 1e8 do end"
    with Site(servers) as site, site.server.client() as client:
        def saturated():
            rates = rates_during(site.port, lambda: client.must("EVAL", spin, 0), "slotwise_shard_busy_seconds_total")
            return max(rates.values()) > 0.91 and rates
        assert_firing(scratch, "ShardSaturated", continued(wait_until(saturated, 30, "a busy shard")))


@pytest.mark.jemalloc
def test_fragmentation_raises_its_alert(servers, fires):
    """With the default, `activedefrag yes`, the condition would end long before the rule's 30 minutes."""
    with Site(servers, "--activedefrag", "no") as site, site.server.client() as client:
        for statement in ("redis.call('SET', '{a}' .. i, ARGV[2])", "if i % 8 > 0 then redis.call('DEL', '{a}' .. i) end"):
            for first in range(0, 200_000, 2000):
                client.must("EVAL", f"for i = ARGV[1], ARGV[1] + 1999 do {statement} end", 1, "{a}", first, "x" * 1700)
        fires(site.port, "HighFragmentation", redis_allocator_frag_bytes=lambda size: size > 256 << 20)


def test_a_slow_lossless_replica_raises_its_alert(clusters, scratch, port):
    primary, replica = nodes = [clusters.node(extra=(*LOSSLESS, *PATIENT, *extra)) for extra in (("--http-port", str(port)), ())]
    join(nodes, 1)
    wait_until_in_sync(nodes)

    def delayed_write():
        with primary.client() as client:
            with replica.suspended():
                client.send("INCR", "key")
                support.readable(client, 0.3)
            client.read()

    def slow():
        rates = rates_during(port, delayed_write, ("slotwise_lossless_commit_seconds_total", "slotwise_lossless_commits_total"))
        seconds, commits = (rates[series] for series in sorted(rates))
        return commits and seconds / commits > 0.1 and rates
    assert_firing(scratch, "LosslessSlowCommits", continued(wait_until(slow, 30, "a slow commit")))


def test_replication_faults_raise_their_alerts(servers, fires):
    with Site(servers) as primary, Site(servers, "--replicaof", f"127.0.0.1 {primary.server.port}", *NO_LPUSH) as replica:
        wait_until(lambda: replica.get("/ready")[0] == 200, 30, "the link")
        ask(primary.server, "LPUSH", "list", 1)
        fires(replica.port, "ReplicaDiverged", slotwise_replica_diverged=1)
        with replica.server.suspended():
            # This series ends after repl-timeout, so a single scrape must be enough.
            fires(primary.port, "ReplicaLagging", minutes=0, redis_connected_slave_lag_seconds=lambda lag: lag > 10)
            primary.wait_for_problem("warning", "stopped acknowledging")
            before = scrape("server", primary.port)
            ask(primary.server, "CLIENT", "KILL", "TYPE", "replica")
            fires(primary.port, "ReplicaLost", before, redis_connected_slaves=0)
            kill(primary.server)
        fires(replica.port, "ReplicationLinkDown", redis_master_link_up=0)


def test_a_full_disk_raises_its_alerts(servers, fires):
    site = Site(servers, "--appendonly", "yes")
    site.server.command = ["sh", "-c", 'trap "" XFSZ; exec "$@"', "sh", *site.server.command]
    with site, site.server.client() as client:
        client.must("SETRANGE", "key", 10_000_000, "x")
        resource.prlimit(site.server.pid, resource.RLIMIT_FSIZE, (50_000, 50_000))
        client.must("BGREWRITEAOF")
        fires(site.port, "AofRewriteFailing", redis_aof_last_bgrewrite_status=0, redis_aof_rewrite_in_progress=0)
        client.send("SET", "other", "x" * 100_000)
        fires(site.port, "AofWriteFailing", redis_aof_last_write_status=0)
        ask(site.server, "BGSAVE", "SCHEDULE")
        fires(site.port, "SnapshotFailing", redis_rdb_last_bgsave_status=0)
        kill(site.server)


def test_exhausted_limits_raise_their_alerts(servers, fires):
    with Site(servers) as site, site.server.client() as client:
        client.must("SETRANGE", "key", 10_000_000, "x")
        client.must("CONFIG", "SET", "maxmemory", 10_000_000, "maxclients", 1)
        fires(site.port, "NearMaxmemory NearMaxclients", redis_max_clients=1, redis_memory_used_bytes=lambda used: used > 10_000_000)
        before = scrape("server", site.port)
        with support.Client(("127.0.0.1", site.server.port)):
            fires(site.port, "RejectingConnections", before, minutes=1, redis_rejected_connections_total=1)


def test_the_faults_of_a_lossless_cluster_raise_their_alerts(clusters, fires):
    ports = [support.free_port() for _ in range(3)]
    nodes = [clusters.node(extra=(*LOSSLESS, *PATIENT, "--http-port", str(port))) for port in ports]
    fires(ports[0], "ClusterDown LosslessNotOn", redis_cluster_state=0, slotwise_lossless_starting=1)
    join(nodes, 2)
    wait_until_in_sync(nodes)
    fires(ports[0], "LosslessSingleCopy LosslessDependsOnOneHost", slotwise_lossless_single_copy_groups=1)
    kill(nodes[1])
    fires(ports[0], "LosslessKeeperUnreachable", slotwise_lossless_keepers_reachable=2)
    kill(nodes[2])
    fires(ports[0], "LosslessNoMajority LosslessUnavailable", slotwise_lossless_keepers_reachable=1, slotwise_lossless_unavailable=1)


def test_a_lossless_replica_without_a_full_sync_raises_its_alert(clusters, fires, port):
    join([clusters.node(extra=(*LOSSLESS, *PATIENT, *extra)) for extra in (("--repl-diskless-sync-delay", "1000"), ("--http-port", str(port)))], 1)
    fires(port, "LosslessNotInSync", slotwise_lossless_starting=0, slotwise_lossless_in_sync=0, redis_master_link_up=0)


def test_the_faults_of_a_group_raise_their_alerts(servers, fires):
    primary, first, second = start_group_sites(servers)
    ask(first.server, "CONFIG", "SET", "maxmemory-policy", "allkeys-lru")
    primary.wait_for_problem("warning", "The members differ")
    fires(primary.port, "GroupMembersDiffer")
    kill(first.server)
    fires(primary.port, "GroupMemberDown", slotwise_group_members_up=2, slotwise_group_members_in_sync=2)
    kill(second.server)
    fires(primary.port, "GroupDown", slotwise_group_members_up=1, slotwise_group_is_primary=0, slotwise_group_state=1)


def test_cluster_faults_raise_their_alerts(clusters, fires):
    site = ClusterSite(clusters, "ssss", 2, *ON)
    first, second, _, replica = site.nodes
    ask(first, "CLUSTER", "SETSLOT", 7, "MIGRATING", node_id(second))
    site.wait_for_problem("notice", "rebalancer is blocked. Slot 7 is open")
    fires(site.port, "ClusterSlotOpen RebalanceBlocked", slotwise_cluster_open_slots=1)
    kill(replica)
    detect_failures(site.nodes[:3])
    fires(site.port, "ClusterNodeFailed ClusterGroupWithoutReplica", slotwise_cluster_nodes_failed=1, slotwise_cluster_groups_without_replica=1)
    kill(second)
    fires(site.port, "ClusterNodeUnreachable", slotwise_cluster_nodes_unreachable=1)


def test_slots_that_cannot_be_split_raise_their_alerts(clusters, fires):
    site = ClusterSite(clusters, "sss", 3, *QUICK, "--cluster-rebalance", "dry-run", "--cluster-rebalance-cpu-threshold", "0")
    ask(site.server, "SETRANGE", key_in(5), 40_000_000, "x")
    with Counters(site.nodes, [77]):
        fires(site.port, "RebalanceHotSlot RebalanceLargeSlot", slotwise_rebalance_has_hot_slot=1, slotwise_rebalance_has_large_slot=1)


def test_failing_rebalance_jobs_raise_their_alert(clusters, fires):
    site = ClusterSite(clusters, "ss", 2, *QUICK, "--masterauth", "wrong", "--masteruser", "nobody")
    before = scrape("server", site.port)
    configure([site.server], "cluster-rebalance", "on")
    wait_for_status(site.server, "idle")  # it is now the coordinator
    set_weight(site.server, 3)
    configure(site.nodes, "cluster-rebalance", "on")
    fires(site.port, "RebalanceJobsFailing", before, slotwise_rebalance_failed_jobs_total=lambda count: count >= 3)
