"""A Sentinel serves metrics, probes and the dashboard's data on its HTTP port, under the same rules as a server."""

import json
import socket

from process_kit import wait_for_clients
from sentinel_kit import ask, new_sentinel, shorten_periods
from support import wait_until
from web_kit import SentinelSite


def test_metrics_and_problems_follow_the_monitored_servers(servers):
    with servers.slotwise() as primary, SentinelSite(f'sentinel monitor "a\\"b" 127.0.0.1 {primary.port} 1\n') as site:
        name, labels = 'a"b', f'master_address="127.0.0.1:{primary.port}",master_name="a\\"b"'
        assert [site.get(path)[0] for path in ("/health", "/ready", "/")] == [200, 200, 200]
        found = site.metrics()
        assert (found["redis_up"], found["redis_sentinel_masters"], found["slotwise_sentinel_config_save_status"]) == ("1", "1", "1")
        assert found[f'redis_sentinel_master_status{{{labels},master_status="ok"}}'] == "1"
        assert [metric for metric in found if metric.startswith(("redis_db_", "redis_memory_", "slotwise_shard_"))] == []
        site.wait_for_problem("warning", "no reachable replica")

        shorten_periods([site.server])
        with servers.slotwise("--replicaof", f"127.0.0.1 {primary.port}"):
            wait_until(lambda: site.metrics()[f"redis_sentinel_master_ok_slaves{{{labels}}}"] == "1", 30, "the replica")
            site.wait_for_no_problems()
            ask(site.server, "SET", name, "quorum", 2)
            site.wait_for_problem("critical", "cannot fail over: 1 of the 2 required Sentinels")
            assert [value for metric, value in site.metrics().items() if "_ckquorum_status" in metric] == ["0"]

            primary.process.kill()
            ask(site.server, "SET", name, "down-after-milliseconds", 100)
            site.wait_for_problem("critical", rf"\(127.0.0.1:{primary.port}\) is down")
            assert site.metrics()[f'redis_sentinel_master_status{{{labels},master_status="sdown"}}'] == "0"
            assert site.get("/ready")[0] == 200, "clients still need this Sentinel"


def test_the_acl_users_of_the_sentinel_apply():
    with SentinelSite("") as site, site.server.client() as client:
        client.must("CLIENT", "SETNAME", "admin")
        client.must("ACL", "SETUSER", "watcher", "on", ">w", "+info")
        client.must("ACL", "SETUSER", "default", ">secret")
        users = (None, "watcher:wrong", "watcher:w", "default:secret")
        assert [site.get("/metrics", user=user)[0] for user in users] == [401, 401, 200, 200]
        assert site.get("/clients", user="watcher:w")[0] == 403
        assert "admin" in [one["name"] for one in json.loads(site.get("/clients", user="default:secret")[2])["shown"]]
        assert [site.get(path, user="default:secret")[0] for path in ("/keys", "/nodes", "/slowlog")] == [404, 404, 404]
        client.must("ACL", "DELUSER", "watcher")
        assert site.get("/metrics", user="watcher:w")[0] == 401


def test_metrics_answer_at_maxclients():
    with SentinelSite("maxclients 2\n") as site, site.server.client() as first:
        wait_for_clients(first, 1)
        with site.server.client() as second:
            assert second.call("PING") == b"PONG"
            site.wait_for_problem("critical", "New connections are refused")
            assert site.metrics()["redis_connected_clients"] == "2"


def test_a_sentinel_runs_although_its_http_port_is_taken(port):
    with socket.create_server(("127.0.0.1", port)), new_sentinel("s", f"http-port {port}\n") as sentinel:
        assert f"127.0.0.1:{port} cannot be bound" in sentinel.log_tail()
