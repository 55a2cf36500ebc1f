"""The HTTP port: metrics, the dashboard's data and the probes are correct, and are served only to users with permission.

test_monitors.py compares the metrics with those of Redis's exporter.
"""

import http.client
import json
import os
import re
import ssl
import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import programs
import pytest
import support
import tls_kit
from support import WAIT_SECONDS_MIN, wait_until
from web_kit import SentinelSite, Site


def test_metrics_follow_the_search_indexes(servers):
    with Site(servers) as site, site.server.client() as client:
        client.must("FT.CREATE", "idx", "SCHEMA", "n", "NUMERIC")
        client.pipeline([("HSET", "a", "n", 1), ("HSET", "b", "n", 2), ("HSET", "c", "n", "text"), ("FT.SEARCH", "idx", "*")])
        counts = {"indexes": "1", "documents": "2", "indexing_failures_total": "1", "queries_total": "1"}
        expected = {(f"slotwise_search_{name}", count) for name, count in counts.items()}
        wait_until(lambda: expected <= site.metrics().items(), 10, "the metrics of the index")
        client.must("FT.DROPINDEX", "idx")
        wait_until(lambda: site.metrics()["slotwise_search_memory_bytes"] == "0", 10, "the index to leave the metrics")


def test_metrics_count_what_clients_do(servers):
    with Site(servers) as site, site.server.client() as client:
        client.pipeline([("SET", f"key:{n}", n) for n in range(50)])
        client.call("NOSUCHCOMMAND")
        found = site.metrics()
        assert found['redis_db_keys{db="db0"}'] == "50"
        assert found['redis_commands_total{cmd="set"}'] == "50"
        assert found['redis_errors_total{err="ERR"}'] == "1"
        assert found["redis_up"] == "1"
        shards = [value for name, value in found.items() if name.startswith("slotwise_shard_keys")]
        assert (len(shards), sum(map(int, shards))) == (servers.shards, 50)


def test_only_a_user_who_may_run_info_sees_anything(servers):
    with Site(servers) as site, site.server.client() as client:
        client.must("CONFIG", "SET", "requirepass", "secret")
        client.must("ACL", "SETUSER", "watcher", "on", ">w", "+info", "+ping")
        client.must("ACL", "SETUSER", "other", "on", ">o", "~*", "+get")
        for path in ("/", "/metrics", "/clients", "/slowlog"):
            assert site.get(path)[0] == 401, path
            assert site.get(path, user="default:wrong")[0] == 401, path
            assert site.get(path, user="other:o")[0] == 403, path
            assert site.get(path, user="default:secret")[0] == 200, path
        assert site.get("/metrics", user="watcher:w")[0] == 200
        assert site.get("/clients", user="watcher:w")[0] == 403, "he may not list clients"
        assert site.get("/health")[0] == 200, "a probe has no password"


def test_each_route_needs_the_permission_of_its_command(servers):
    routes = {"/": "info", "/metrics": "info", "/slowlog": "slowlog|get", "/clients": "client|list", "/keys": "hotkeys|get",
              "/tags": "hotkeys|get", "/nodes": "cluster|nodes", "/cluster": "cluster|nodes"}
    with Site(servers, "--cluster-enabled", "yes", "--cluster-port", str(support.free_port())) as site, site.server.client() as client:
        for path, command in routes.items():
            client.must("ACL", "SETUSER", "viewer", "reset", "on", ">p", "+info", f"+{command}")
            assert site.get(path, user="viewer:p")[0] == 200, path
            client.must("ACL", "SETUSER", "viewer", "+@all", f"-{command}")
            assert site.get(path, user="viewer:p")[0] == 403, path
        assert site.get("/", user="viewer:wrong")[0] == 401

        def logged():
            return {entry[entry.index(b"object") + 1].decode() for entry in client.must("ACL", "LOG")}
        wait_until(lambda: logged() == {"AUTH", *routes.values()}, 20, "the denials in ACL LOG")


def test_logins_and_streams_end_when_access_is_revoked(servers):
    changes = [("loaded:p", "ACL LOAD", 401), ("deleted:p", "ACL DELUSER deleted", 401), ("off:p", "ACL SETUSER off off", 401),
               ("rotated:p", "ACL SETUSER rotated resetpass >q", 401), ("limited:p", "ACL SETUSER limited -info", 403),
               (None, "CONFIG SET requirepass secret", 401)]
    lines = [f"user {name} on >p +@all\n" for name in ("loaded", "deleted", "off", "rotated", "limited", "kept")]
    with tempfile.TemporaryDirectory(dir=support.scratch_root()) as directory:
        users = Path(directory, "users.acl")
        users.write_text("".join(lines))
        with Site(servers, "--aclfile", str(users)) as site, site.server.client() as client:
            users.write_text("".join(lines[1:]))
            kept, streams = site.events("kept:p"), {}
            for user, change, status in changes:
                streams[change] = site.events(user)
                assert site.get("/clients", user=user)[0] == 200, change
                client.must(*change.split())
                for path in ("/clients", "/metrics"):
                    assert site.get(path, user=user)[0] == status, f"{path} after {change}"
            client.must("CONFIG", "SET", "maxmemory", 987654321)  # marks later events
            assert any(b"987654321" in kept.readline() for _ in range(200)), "an unaffected stream continues"
            for change, stream in streams.items():
                for line in stream:
                    assert b"987654321" not in line, f"an event after {change}"
            kept.close()


def test_trouble_does_not_hide_the_metrics(servers):
    with Site(servers, "--busy-reply-threshold", "100") as site, site.server.client() as client, site.server.client() as busy:
        assert site.get("/metrics")[0] == 200
        client.must("ACL", "SETUSER", "watcher", "on", ">w", "+info")
        client.must("ACL", "SETUSER", "other", "on", ">o", "+get")
        busy.send("EVAL", "while true do redis.call('GET', KEYS[1]) end", 1, "key")
        wait_until(lambda: client.call("GET", "key") is not None, 30, "the server to be BUSY")
        assert site.get("/metrics", user="watcher:w")[0] == 200, "he may run INFO, though nobody can now"
        assert site.get("/metrics", user="other:o")[0] == 403
        assert site.get("/clients")[0] == 503
        client.must("SCRIPT", "KILL")
        busy.read()
        client.must("ACL", "SETUSER", "newcomer", "on", ">n", "+info")
        client.must("CLIENT", "PAUSE", 600_000)
        for user in (None, "watcher:w", "newcomer:n"):
            assert site.get("/metrics", user=user)[0] == 200, "paused"


def test_the_client_list_and_the_metrics_work_at_maxclients(servers):
    with Site(servers) as site, site.server.client() as client:
        client.must("ACL", "SETUSER", "watcher", "on", ">w", "+info", "+client|list")
        client.must("CONFIG", "SET", "maxclients", 1)
        assert [site.get("/clients", user=user)[0] for user in (None, "watcher:w")] == [200, 200]
        with support.Client(("127.0.0.1", site.server.port)) as refused:
            assert b"max number of clients" in refused.socket.recv(100)
        for user in (None, "watcher:w"):
            assert int(site.metrics(user=user)["redis_total_system_memory_bytes"]) > 0


def test_metrics_do_not_queue_behind_a_paused_command_of_the_dashboard(servers):
    with Site(servers) as site, site.server.client() as client, ThreadPoolExecutor(3) as pool:
        client.must("CLIENT", "PAUSE", 600_000)
        # Each of these occupies the dashboard's connection for five seconds, one after the other.
        waiting = [pool.submit(site.get, "/clients") for _ in range(3)]
        wait_until(lambda: site.metrics()["redis_connected_clients"] == "2", 20, "the dashboard's connection")
        assert not all(request.done() for request in waiting)
        site.server.process.kill()


def test_openmetrics_is_valid_and_prometheus_gets_the_labels_of_the_exporter(servers):
    def scrape(accept):
        _, headers, text = site.get("/metrics", headers={"Accept": accept})
        return headers["Content-Type"].split(";")[0], set(re.findall(r'quantile="(.*?)"', text))

    open_metrics = "application/openmetrics-text"
    with Site(servers) as site, site.server.client() as client:
        client.must("SET", "key", 1)
        wait_until(lambda: scrape("*/*")[1], 20, "the percentiles")
        for accept in ("*/*", f"{open_metrics};version=1.0.0,text/plain;version=0.0.4;q=0.5,*/*;q=0.1", f"{open_metrics};q=0"):
            assert scrape(accept) == ("text/plain", {"50", "99", "99.9"}), accept
        for accept in (f"{open_metrics}; version=1.0.0", f"{open_metrics}, text/plain; q=0"):
            assert scrape(accept) == (open_metrics, {"0.5", "0.99", "0.999"}), accept


def test_network_totals_include_replication_once(servers):
    size = 200_000
    with Site(servers, "--repl-diskless-sync-delay", "0") as primary, primary.server.client() as client:
        client.must("SET", "in the full sync", os.urandom(size))
        with Site(servers, "--replicaof", f"127.0.0.1 {primary.server.port}") as replica:
            wait_until(lambda: replica.get("/ready")[0] == 200, 30, "the link")
            client.must("SET", "in the stream", os.urandom(size))
            assert client.must("WAIT", 1, 0) == 1
            for site, metric in ((primary, "redis_net_output_bytes_total"), (replica, "redis_net_input_bytes_total")):
                wait_until(lambda site=site, metric=metric: int(site.metrics()[metric]) > 2 * size, 20, metric)
                assert int(site.metrics()[metric]) < 3 * size, metric

            def has_rate():
                client.must("SET", "key", "x" * 1000)
                return b"instantaneous_output_repl_kbps:0.00" not in client.must("INFO", "stats")
            wait_until(has_rate, 20, "the replication rate")


def test_the_startup_log_has_the_url_of_the_dashboard(servers):
    for site in (Site(servers), SentinelSite("")):
        with site:
            assert f"Dashboard at http://127.0.0.1:{site.port}/ " in site.server.log_tail(100)


def test_what_users_store_stays_text(servers):
    name = "<img/src=x/onerror=alert(1)>"
    with Site(servers, "--slowlog-log-slower-than", "0") as site, site.server.client() as client:
        client.must("CLIENT", "SETNAME", name)
        client.must("SET", "<script>", "</script>")
        _, headers, text = site.get("/clients")
        assert headers["Content-Type"] == "application/json"
        assert name in [one["name"] for one in json.loads(text)["shown"]], text
        words = [one["words"] for one in json.loads(site.get("/slowlog")[2])]
        assert ["SET", "<script>", "</script>"] in words, words
        status, headers, page = site.get("/")
        assert status == 200
        assert "connect-src 'self'" in headers["Content-Security-Policy"], headers
        assert re.findall(r"""(?:src|href)=["']?(\w+:)?//""", page) == [], "requests to anywhere else"


def test_the_hottest_keys_are_known_at_any_time(servers):
    with Site(servers) as site, site.server.client() as client:
        client.must("ACL", "SETUSER", "watcher", "on", ">w", "+info", "+ping")
        assert site.get("/keys", user="watcher:w")[0] == 403, "he may not see keys"
        hot = ["<b>hot</b>", b"\xff\x00hot", "{a}hot", "{b}hot"]

        def told():
            client.pipeline([("GET", key) for key in hot] * 200 + [("GET", f"other:{n}") for n in range(800)])
            return json.loads(site.get("/keys")[2])
        names = {"<b>hot</b>", "\\xff\\x00hot", "{a}hot", "{b}hot"}
        wait_until(lambda: {one["key"] for one in told()[:4]} == names, 20, "the hot keys on top")
        assert client.call("OBJECT", "FREQ", hot[0]) is None, "there is no such key"
        client.must("SET", hot[0], 1)
        # The counter follows the recent request rate, so the requests go on.
        wait_until(lambda: told() and client.must("OBJECT", "FREQ", hot[0]) > 50, 20, "the counter that redis-cli --hotkeys asks for")


def test_a_name_from_elsewhere_is_not_served_to_this_machine(servers):
    with Site(servers) as site:
        assert site.get("/metrics", headers={"Host": "page.example"})[0] == 403
        assert site.get("/metrics", headers={"Host": f"localhost:{site.port}"})[0] == 200
        assert site.get("/nowhere")[0] == 404


def test_where_clients_speak_tls_so_do_browsers(servers):
    programs.require("openssl")
    with tempfile.TemporaryDirectory(dir=support.scratch_root()) as place:
        authority = tls_kit.Authority(place)
        authority.sign("server")
        authority.sign("client")
        with Site(servers, *tls_kit.arguments(place, port=support.free_port())) as site:
            known, stranger = tls_kit.context(place), tls_kit.context(place, certificate=None)
            for path in ("/", "/metrics", "/health"):
                assert site.get(path, context=known)[0] == 200, path
                assert site.get(path)[0] == 200, f"{path} in plain text"
            for wrong in (stranger, tls_kit.context(place, version=ssl.TLSVersion.TLSv1_2, certificate=None)):
                with pytest.raises((OSError, http.client.HTTPException)):
                    site.get("/", context=wrong)
            with site.server.client() as client:
                client.must("CONFIG", "SET", "tls-auth-clients", "no")
                assert site.get("/metrics", context=stranger)[0] == 200, "none is asked for"
                client.must("CONFIG", "SET", "port", 0)
                assert site.get("/metrics")[0] == 200, "this machine may use plain text"


def test_a_replica_is_ready_when_it_follows(servers):
    with servers.slotwise() as primary, Site(servers, "--replicaof", f"127.0.0.1 {primary.port}") as site:
        wait_until(lambda: site.get("/ready")[0] == 200, 30, "the link")
        primary.stop()
        wait_until(lambda: site.get("/ready")[0] == 503, 30, "the loss of it to show")
        assert site.get("/health")[0] == 200


def test_an_open_dashboard_gets_the_history_and_then_live_events(servers):
    with Site(servers) as site, site.server.client() as client:
        connection = http.client.HTTPConnection("127.0.0.1", site.port, timeout=WAIT_SECONDS_MIN)
        connection.request("GET", "/events")
        reply = connection.getresponse()
        assert reply.headers["Content-Type"] == "text/event-stream"

        def event():
            while not (line := reply.readline()).startswith(b"data: "):
                assert line, "the stream goes on"
            return json.loads(line[6:])
        assert "history" in event(), "the past comes first"
        work = wait_until(lambda: event().get("work"), 20, "the first measured second")
        assert len(work["cores"]) == servers.shards
        client.pipeline([("SET", "key", n) for n in range(1000)])
        wait_until(lambda: "set" in [one["name"] for one in event()["work"]["commands"]], 20, "an event that names SET")
        connection.close()


def test_the_dashboard_lists_only_the_indexes_that_its_user_may_inspect(servers):
    def names(event):
        return {index["name"] for index in (event["work"] or {}).get("indexes", ())}

    with Site(servers) as site, site.server.client() as client:
        for name, *prefixes in (("own", "app:"), ("other", "other:"), ("both", "app:", "other:")):
            client.must("FT.CREATE", name, "PREFIX", len(prefixes), *prefixes, "SCHEMA", "text", "TEXT")
        wait_until(lambda: names(site.event()) == {"own", "other", "both"}, 20, "all indexes for the default user")
        for rules, expected in (("~*", set()), ("~* +ft.info", set()), ("~* +ft._list", set()), ("%W~* +@all", set()),
                                ("~app:* +ft._list +ft.info", {"own"})):
            client.must("ACL", "SETUSER", "app", "reset", "on", ">p", "+info", *rules.split())
            assert names(site.event("app:p")) == expected, rules
        with site.events(None), site.events("app:p") as stream:
            client.must("ACL", "SETUSER", "app", "resetkeys", "~other:*")
            events = (json.loads(line.removeprefix(b"data: ")) for line in stream if line.strip())
            wait_until(lambda: names(next(events)) == {"other"}, 20, "an open stream to follow the new rules")
