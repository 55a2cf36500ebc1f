"""Do the programs that watch Redis read this server as they read Redis?

usage: monitors.py [WORD ...] [--shards N] [--slotwise PATH]

Each program reads a redis-server and this server after the same commands: what it reports must have the same names, and the
same values where both servers have the same data. A program that is missing is skipped. $MONITORS may name a folder into which
Debian's packages were unpacked (tools/test.sh does that).
"""

import contextlib
import http.client
import json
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
from support import wait_until

TESTS = []
UNPACKED = Path(os.environ.get("MONITORS", "/nonexistent"))
# What the exporter says of itself and of its own work.
OF_EXPORTER = re.compile(r"redis_(exporter_|target_scrape|last_key_groups)")
# Debian's exporter predates Redis 8: it takes a histogram of INFO keysizes for a number, and `subexpiry` for KeyDB's `cached_keys`.
MISREAD = re.compile(r"redis_db\d+_distrib_|redis_db_keys_cached")
# What depends on the machine, on the program and on the moment.
MEASURED = re.compile(
    r"allocator_|fork|cow_size|_cpu_|cpu_|duration|_usec|fragmentation|memory_(used|total|rss)|mem_clients|net_|process_id|slow|start_time|uptime|"
    r"avg_ttl|buffer|total_(reads|writes)_processed|last_io_seconds|lag_seconds|instance_info|_offset|backlog_history|cluster_messages|"
    r"last_save_timestamp|commands_total.*(cluster|replconf|ping|info)|percentiles.*(cluster|replconf|ping|info)|processed_total|"
    r"replica_(partial_)?resync|error|(rejected|failed)_calls_total.*replconf|connections_received")
# Names with `_sec` and `_ms` in the exporter, to which promtool prefers `_seconds`.
OF_NAMES = re.compile(r"redis_\w+_(sec|ms|ms_total) metric names should not contain abbreviated units")


def test(function):
    TESTS.append(function)
    return function


def program(name, *folders):
    """The path of a program, installed or unpacked, or None."""
    places = [UNPACKED / folder for folder in ("usr/bin", "usr/sbin", *folders)] + [Path("/", folder) for folder in ("usr/sbin", *folders)]
    return shutil.which(name) or next((str(place / name) for place in places if (place / name).exists()), None)


def environment():
    """Where unpacked programs find their libraries."""
    libraries = [str(path.parent) for path in UNPACKED.glob("usr/lib/*/libhiredis.so.*")]
    return {**os.environ, "LD_LIBRARY_PATH": ":".join(libraries), "PERL5LIB": str(UNPACKED / "usr/share/perl5")}


def fetch(port, path):
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=20)
    try:
        connection.request("GET", path)
        reply = connection.getresponse()
        text = reply.read().decode()
        assert reply.status == 200, text[:200]
        return text
    finally:
        connection.close()


def metrics(port, path="/metrics"):
    lines = [line for line in fetch(port, path).splitlines() if line and not line.startswith("#")]
    return {name: float(value) for name, value in (line.rsplit(" ", 1) for line in lines)}


def metrics_with_client(server, port):
    """/metrics with one client connected, because the exporter counts its own connection."""
    with server.client() as client:
        replication = client.must("INFO", "replication").decode()
        clients = 1 + replication.count("master_link_status:up")

        def current():
            # The replication and cluster metrics are refreshed ten times a second.
            found = metrics(port)
            online = sum('slave_state="online"' in name for name in found if name.startswith("redis_connected_slave_lag_seconds"))
            link_up = sum(value for name, value in found.items() if name.startswith("redis_master_link_up"))
            state = (found["redis_connected_clients"], online, link_up, found.get("redis_cluster_state", 1))
            return found if state == (clients, replication.count("state=online"), clients - 1, 1) else None
        return wait_until(current, 10, "/metrics to agree with INFO")


@contextlib.contextmanager
def beside_redis(house, *extra):
    """This server with its HTTP port, and a redis-server, both after the same commands."""
    port = support.free_port()
    with house.server("--http-port", str(port), *extra) as ours, support.redis(extra=extra) as theirs:
        for server in (ours, theirs):
            with server.client() as client:
                if "--cluster-enabled" in extra:
                    client.must("CLUSTER", "ADDSLOTSRANGE", 0, 16383)
                    wait_until(lambda client=client: b"cluster_state:ok" in client.must("CLUSTER", "INFO"), 20, "the cluster")
                client.pipeline([("SET", f"key:{n}", n) for n in range(50)])
                client.must("SET", "brief", 1, "EX", 1000)
                client.must("RPUSH", "list", 1, 2, 3)
                client.call("GET", "key:1")
                client.call("GET", "none")
                client.call("INCR", "list")
                client.call("NOSUCHCOMMAND")
        yield ours, theirs, port


@contextlib.contextmanager
def exporter():
    """A running exporter: gives a function that scrapes a server through it."""
    port = support.free_port()
    process = subprocess.Popen([program("prometheus-redis-exporter"), "-redis.addr", "", "-web.listen-address", f"127.0.0.1:{port}"],
                               stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)

    def answers():
        try:
            return fetch(port, "/")
        except OSError:
            return None
    try:
        wait_until(answers, 20, "the exporter")
        yield lambda server: metrics(port, f"/scrape?target=redis://127.0.0.1:{server.port}")
    finally:
        process.terminate()
        process.wait(20)


def shape(name):
    """A metric with its labels, but for the values of those that name a server."""
    return re.sub(r'((?:slave|master)_(?:ip|host|port)|instance_info.*|exporter_.*)="[^"]*"', r"\1", name)


def compare(one, other, what):
    """All metrics of the second are in the first, with the same values where they do not depend on the server."""
    one = {shape(name): value for name, value in one.items()}
    other = {shape(name): value for name, value in other.items() if not OF_EXPORTER.match(name) and not MISREAD.match(name)}
    missing = {name for name in set(other) - set(one) if not name.startswith("redis_instance_info")}
    assert sorted(missing) == [], f"{what}: missing"
    assert len(other) > 150, f"{what}: {len(other)} metrics"
    differ = {name: (one[name], value) for name, value in other.items()
              if name in one and one[name] != value and not MEASURED.search(name)}
    assert differ == {}, f"{what}: other values"


def test_the_usual_exporter_reads_the_same_from_here_and_from_redis_and_so_does_prometheus_itself(house):
    if program("prometheus-redis-exporter") is None:
        return "prometheus-redis-exporter is missing"
    with exporter() as scrape:
        for extra in ((), ("--cluster-enabled", "yes")):
            with beside_redis(house, *extra) as (ours, theirs, port):
                from_redis, from_here = scrape(theirs), scrape(ours)
                compare(from_here, from_redis, f"the exporter, {extra}")
                direct = metrics_with_client(ours, port)
                compare(direct, from_redis, f"/metrics, {extra}")
                compare(direct, from_here, f"/metrics and the exporter, {extra}")
    return None


def test_primaries_and_replicas_look_the_same_to_the_usual_exporter(house):
    if program("prometheus-redis-exporter") is None:
        return "prometheus-redis-exporter is missing"
    with exporter() as scrape, beside_redis(house) as (ours, theirs, port):
        other = support.free_port()
        with house.server("--http-port", str(other), "--replicaof", f"127.0.0.1 {ours.port}") as our_replica, \
                support.redis(extra=("--replicaof", f"127.0.0.1 {theirs.port}")) as their_replica:
            for server in (our_replica, their_replica):
                with server.client() as client:
                    wait_until(lambda client=client: b"master_link_status:up" in client.must("INFO", "replication"), 30, "the link")
            for server in (ours, theirs):
                with server.client() as client:
                    wait_until(lambda client=client: b"state=online" in client.must("INFO", "replication"), 30, "the replica")
            for here, there, http_port, what in ((ours, theirs, port, "a primary"), (our_replica, their_replica, other, "a replica")):
                from_redis, from_here = scrape(there), scrape(here)
                compare(from_here, from_redis, f"{what} through the exporter")
                compare(metrics_with_client(here, http_port), from_redis, what)
    return None


def test_promtool_finds_nothing_but_names_that_are_the_exporters(house):
    promtool = program("promtool")
    if promtool is None:
        return "promtool is missing"
    with beside_redis(house) as (_, _, port):
        text = fetch(port, "/metrics")
        found = subprocess.run([promtool, "check", "metrics"], input=text, capture_output=True, text=True, timeout=60, check=False)
        lines = (found.stdout + found.stderr).splitlines()
        assert [line for line in lines if line and not OF_NAMES.search(line)] == []
    return None


def test_what_the_documents_say_to_alert_on_works_for_several_servers(house):
    promtool = program("promtool")
    if promtool is None:
        return "promtool is missing"
    text = (support.ROOT / "docs" / "monitoring.md").read_text(encoding="utf-8").split("## What to alert on")[1].split("\n\n")[1]
    asked = [expression for line in text.splitlines()[2:] for expression in re.findall("`([^`]+)`", line.split("|")[1])]
    assert len(asked) >= 10, asked
    series = [f'{name}{{instance="{server}"}}' for name in sorted(set(re.findall(r"(?:redis|slotwise)_\w+", " ".join(asked)))) for server in ("a", "b")]
    with tempfile.TemporaryDirectory(dir=support.scratch_root()) as folder:
        # JSON is YAML.
        rules = [{"record": f"alert:{number}", "expr": expression} for number, expression in enumerate(asked)]
        Path(folder, "rules.yml").write_text(json.dumps({"groups": [{"name": "documents", "rules": rules}]}))
        samples = [{"expr": f'count(alert:{number}{{instance="b"}})', "eval_time": "9m", "exp_samples": [{"labels": "{}", "value": 1}]}
                   for number in range(len(asked))]
        case = {"interval": "1m", "input_series": [{"series": one, "values": "1+1x10"} for one in series], "promql_expr_test": samples}
        Path(folder, "test.yml").write_text(json.dumps({"rule_files": ["rules.yml"], "tests": [case]}))
        ran = subprocess.run([promtool, "test", "rules", f"{folder}/test.yml"], capture_output=True, text=True, timeout=60, check=False)
        assert ran.returncode == 0, ran.stdout + ran.stderr
    return None


def test_prometheus_scrapes_all_of_it(house):
    prometheus = program("prometheus")
    if prometheus is None:
        return "prometheus is missing"
    with beside_redis(house) as (_, _, port), tempfile.TemporaryDirectory(dir=support.scratch_root()) as folder:
        config, own = Path(folder, "prometheus.yml"), support.free_port()
        config.write_text("global: {scrape_interval: 1s}\nscrape_configs:\n  - job_name: slotwise\n    static_configs:\n"
                          f"      - targets: ['127.0.0.1:{port}']\n")
        process = subprocess.Popen([prometheus, f"--config.file={config}", f"--storage.tsdb.path={folder}/data",
                                    f"--web.listen-address=127.0.0.1:{own}"], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)

        def ask(query):
            try:
                found = json.loads(fetch(own, f"/api/v1/query?query={query}"))["data"]["result"]
                return found and float(found[0]["value"][1])
            except (OSError, AssertionError):
                return None  # it is starting
        try:
            wait_until(lambda: ask("up") == 1, 60, "Prometheus to accept what it gets")
            assert ask("sum(redis_db_keys)") == 52.0
            assert ask("redis_commands_total%7Bcmd=%22set%22%7D") == 51.0
            assert ask("scrape_samples_scraped") == float(len(metrics(port)))
        finally:
            process.terminate()
            process.wait(30)
    return None


def test_the_redis_plugin_of_collectd_reads_the_same_from_here_and_from_redis(house):
    collectd = program("collectd")
    plugins = [place for place in (UNPACKED / "usr/lib/collectd", Path("/usr/lib/collectd")) if (place / "redis.so").exists()]
    if collectd is None or not plugins:
        return "collectd is missing"
    with beside_redis(house) as (ours, theirs, _), tempfile.TemporaryDirectory(dir=support.scratch_root()) as folder:
        nodes = "".join(
            f'<Node "{name}">\nHost "127.0.0.1"\nPort "{server.port}"\nReportCommandStats true\n'
            '<Query "LLEN list">\nType "queue_length"\nInstance "list"\n</Query>\n</Node>\n'
            for name, server in (("ours", ours), ("theirs", theirs)))
        types = [place / "usr/share/collectd/types.db" for place in (UNPACKED, Path("/"))]
        types = next(place for place in types if place.exists())
        config = Path(folder, "collectd.conf")
        config.write_text(
            f'Hostname "host"\nInterval 1\nBaseDir "{folder}"\nPluginDir "{plugins[0]}"\nTypesDB "{types}"\nLoadPlugin csv\n'
            f'LoadPlugin redis\n<Plugin csv>\nDataDir "{folder}/csv"\n</Plugin>\n<Plugin redis>\n{nodes}</Plugin>\n')
        process = subprocess.Popen([collectd, "-f", "-C", str(config), "-P", f"{folder}/pid"], env=environment(),
                                   stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        try:
            wait_until(lambda: all(len(list(Path(folder, "csv").glob(f"host/redis-{name}/*"))) > 20 for name in ("ours", "theirs")), 30,
                       "values from collectd")
            time.sleep(1.5)  # all of the second round
        finally:
            process.terminate()
            process.wait(30)

        def read(name):
            files = Path(folder, "csv", "host", f"redis-{name}").glob("*")
            return {re.sub(r"-\d{4}-\d\d-\d\d$", "", file.name): file.read_text().splitlines()[1].split(",", 1)[1] for file in files}
        here, there = read("ours"), read("theirs")
        assert sorted(set(there) - set(here)) == [], "values that are missing"
        for name in ("current_connections-clients", "records-db0", "queue_length-list", "blocked_clients"):
            if name in there:
                assert float(here[name]) == float(there[name]), name
        assert float(here["queue_length-list"]) == 3
    return None


def test_the_nagios_check_judges_here_as_it_judges_redis(house):
    check = program("check_redis", "usr/lib/nagios/plugins")
    if check is None:
        return "check_redis is missing"

    def judge(server, *options):
        """Status, and what the check says without its numbers."""
        ran = subprocess.run(["perl", check, "-H", "127.0.0.1", "-p", str(server.port), *options], env=environment(), capture_output=True,
                             text=True, timeout=60, check=False)
        assert "Can't locate" not in ran.stderr, ran.stderr[:300]
        # The uptime is left out: each server's has its own units.
        text = re.sub(r"\bup\b.*?(-|$)", r"up \1", ran.stdout.partition("|")[0].strip())
        return ran.returncode, re.sub(r"\d+(\.\d+)?[a-zA-Z%]*", "N", text), ran.stdout

    with beside_redis(house) as (ours, theirs, _):
        for expected, options in [
            (0, ("-a", "rdb_last_bgsave_status,role,loading", "-w", "!ok,!master,0", "-c", "!ok,!master,1")),
            (1, ("-a", "connected_clients", "-w", "0", "-c", "1000")),
            (2, ("-a", "connected_clients", "-w", "^0", "-c", "0")),
            (1, ("-R", "<90,<10", "-A")),
            (0, ("-m", "90,95", "-M", "8G", "-T", "5,9")),
            (2, ("-q", "LLEN,list,WARN:1,CRIT:2")),
            (0, ("-q", "GET,brief,WARN:5,CRIT:9")),
        ]:
            here, there = judge(ours, *options), judge(theirs, *options)
            assert here[:2] == there[:2], f"{options}: {here[2]} and {there[2]}"
            assert here[0] == expected, f"{options}: {here[2]}"
    return None


def test_redis_py_parses_info_into_the_same_types(house):
    try:
        from redis._parsers.helpers import parse_info
    except ImportError:
        return "redis-py is missing"
    with beside_redis(house) as (ours, theirs, _):
        with ours.client() as one, theirs.client() as other:
            here, there = (parse_info(client.must("INFO", "everything")) for client in (one, other))
        kinds = {name: (type(here[name]), type(value)) for name, value in there.items() if name in here and type(here[name]) is not type(value)}
        numbers = {name for name, (a, b) in kinds.items() if {a, b} == {int, float}}  # 1 or 1.5
        assert {name: kind for name, kind in kinds.items() if name not in numbers} == {}, "types that differ"
        assert set(there) - set(here) - {"redis_build_id", "monotonic_clock", "gcc_version"} == set(), "fields that are missing"
        assert here["db0"]["keys"] == there["db0"]["keys"]
        assert here["cmdstat_set"]["calls"] == there["cmdstat_set"]["calls"]
    return None


if __name__ == "__main__":
    runtime.TESTS[:] = TESTS
    sys.exit(main())
