"""Programs that monitor Redis read this server as they read Redis.

Each program reads a redis-server and this server after the same commands: what it reports must have the same names, and the
same values where both servers have the same data. The programs are installed, or unpacked from Debian's packages into
target/monitors (or $MONITORS).
"""

import contextlib
import http.client
import json
import os
import re
import shutil
import subprocess
import tempfile
from pathlib import Path

import programs
import pytest
import support
from sentinel_kit import new_sentinel
from support import WAIT_SECONDS_MIN, wait_until

UNPACKED = Path(os.environ.get("MONITORS", support.ROOT / "target" / "monitors"))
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


def program(name, *folders):
    """The path of a program, installed or unpacked. Skips the test without it."""
    places = [UNPACKED / folder for folder in ("usr/bin", "usr/sbin", *folders)] + [Path("/", folder) for folder in ("usr/sbin", *folders)]
    return shutil.which(name) or programs.require(next((str(place / name) for place in places if (place / name).exists()), name))


def environment():
    """Where unpacked programs find their libraries."""
    libraries = [str(path.parent) for path in UNPACKED.glob("usr/lib/*/libhiredis.so.*")]
    return {**os.environ, "LD_LIBRARY_PATH": ":".join(libraries), "PERL5LIB": str(UNPACKED / "usr/share/perl5")}


def fetch(port, path):
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=WAIT_SECONDS_MIN)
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


def wait_for_disconnects(port):
    """Waits until the server has seen the test's connections close, so that a monitor counts only its own."""
    def done():
        found = metrics(port)
        return found["redis_connected_clients"] == sum(value for name, value in found.items() if name.startswith("redis_master_link_up"))
    wait_until(done, 10, "the test's connections to close")


@contextlib.contextmanager
def beside_redis(servers, *extra):
    """This server with its HTTP port, and a redis-server, both after the same commands."""
    port = support.free_port()
    with servers.slotwise("--http-port", str(port), *extra) as ours, servers.redis7(*extra) as theirs:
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
        wait_for_disconnects(port)
        yield ours, theirs, port


@contextlib.contextmanager
def exporter():
    """A running exporter: gives a function that scrapes a server through it."""
    port = support.free_port()
    process = subprocess.Popen([program("prometheus-redis-exporter"), "-redis.addr", "", "-web.listen-address", f"127.0.0.1:{port}",
                                "-connection-timeout", "60s"], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)

    def answers():
        try:
            return fetch(port, "/")
        except OSError:
            return None
    try:
        wait_until(answers, 20, "the exporter")
        yield lambda server: metrics(port, f"/scrape?target=redis://127.0.0.1:{server.port}")
    finally:
        process.kill()
        process.wait()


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


@pytest.mark.parametrize("extra", [(), ("--cluster-enabled", "yes")], ids=["standalone", "cluster"])
def test_the_usual_exporter_reads_the_same_from_here_and_from_redis_and_so_does_prometheus_itself(servers, extra):
    with exporter() as scrape, beside_redis(servers, *extra) as (ours, theirs, port):
        from_redis, from_here = scrape(theirs), scrape(ours)
        compare(from_here, from_redis, "the exporter")
        direct = metrics_with_client(ours, port)
        compare(direct, from_redis, "/metrics")
        compare(direct, from_here, "/metrics and the exporter")


def test_primaries_and_replicas_look_the_same_to_the_usual_exporter(servers):
    with exporter() as scrape, beside_redis(servers) as (ours, theirs, port):
        other = support.free_port()
        with servers.slotwise("--http-port", str(other), "--replicaof", f"127.0.0.1 {ours.port}") as our_replica, \
                servers.redis7("--replicaof", f"127.0.0.1 {theirs.port}") as their_replica:
            for server in (our_replica, their_replica):
                with server.client() as client:
                    wait_until(lambda client=client: b"master_link_status:up" in client.must("INFO", "replication"), 30, "the link")
            for server in (ours, theirs):
                with server.client() as client:
                    wait_until(lambda client=client: b"state=online" in client.must("INFO", "replication"), 30, "the replica")
            for here, there, http_port, what in ((ours, theirs, port, "a primary"), (our_replica, their_replica, other, "a replica")):
                wait_for_disconnects(http_port)
                from_redis, from_here = scrape(there), scrape(here)
                compare(from_here, from_redis, f"{what} through the exporter")
                compare(metrics_with_client(here, http_port), from_redis, what)


def test_a_sentinel_has_the_metrics_that_the_exporter_reads_from_it(servers, port):
    with exporter() as scrape, servers.slotwise() as primary:
        lines = f"sentinel monitor enough 127.0.0.1 {primary.port} 1\nsentinel monitor short 127.0.0.1 {primary.port} 2\n"
        with new_sentinel("s", f"http-port {port}\n{lines}") as sentinel:
            direct = metrics(port)
            # The last of these is a debugging aid.
            expected = {name: value for name, value in scrape(sentinel).items() if re.match("redis_sentinel_(?!simulate)", name)}
            assert len(expected) >= 16, expected
            assert {name: direct.get(name) for name in expected} == expected


def test_promtool_finds_nothing_but_names_that_are_the_exporters(servers):
    promtool = program("promtool")
    with beside_redis(servers) as (_, _, port):
        text = fetch(port, "/metrics")
        found = subprocess.run([promtool, "check", "metrics"], input=text, capture_output=True, text=True, timeout=60, check=False)
        lines = (found.stdout + found.stderr).splitlines()
        assert [line for line in lines if line and not OF_NAMES.search(line)] == []


def test_what_the_documents_say_to_alert_on_works_for_several_servers():
    promtool = program("promtool")
    section = (support.ROOT / "docs" / "monitoring.md").read_text(encoding="utf-8").split("## What to alert on")[1]
    text = next(block for block in section.split("\n\n") if block.startswith("|"))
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


def test_prometheus_scrapes_all_of_it(servers):
    prometheus = program("prometheus")
    with beside_redis(servers) as (_, _, port), tempfile.TemporaryDirectory(dir=support.scratch_root()) as folder:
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
            # A scrape that takes longer than the interval fails and marks all series stale until the next one.
            wait_until(lambda: ask("up") == 1, 60, "Prometheus to accept what it gets")
            assert wait_until(lambda: ask("sum(redis_db_keys)"), 20, "the keys") == 52.0
            assert wait_until(lambda: ask("redis_commands_total%7Bcmd=%22set%22%7D"), 20, "the calls") == 51.0
            wait_until(lambda: ask("scrape_samples_scraped") == len(metrics(port)), 20, "a scrape with every sample")
        finally:
            process.kill()
            process.wait()


def test_the_redis_plugin_of_collectd_reads_the_same_from_here_and_from_redis(servers):
    collectd = program("collectd")
    plugins = [place for place in (UNPACKED / "usr/lib/collectd", Path("/usr/lib/collectd")) if (place / "redis.so").exists()]
    if not plugins:
        pytest.skip(f"collectd's redis plugin is not installed; run {programs.INSTALL}")
    with beside_redis(servers) as (ours, theirs, _), tempfile.TemporaryDirectory(dir=support.scratch_root()) as folder:
        nodes = "".join(
            f'<Node "{name}">\nHost "127.0.0.1"\nPort "{server.port}"\nTimeout 60000\nReportCommandStats true\n'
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

        def rounds(name):
            """The query comes last in a round."""
            return sum(len(file.read_text().splitlines()[1:]) for file in Path(folder, "csv").glob(f"host/redis-{name}/queue_length-list-*"))
        try:
            wait_until(lambda: min(rounds("ours"), rounds("theirs")) >= 2, 30, "two rounds of collectd")
        finally:
            process.terminate()
            process.wait(support.STOP_SECONDS_MAX)

        def read(name):
            files = Path(folder, "csv", "host", f"redis-{name}").glob("*")
            return {re.sub(r"-\d{4}-\d\d-\d\d$", "", file.name): file.read_text().splitlines()[1].split(",", 1)[1] for file in files}
        here, there = read("ours"), read("theirs")
        assert min(len(here), len(there)) > 20
        # collectd takes "db17" within a random ID for a database.
        assert [name for name in set(there) - set(here) if not name.startswith("records-")] == [], "values that are missing"
        for name in ("current_connections-clients", "records-0", "queue_length-list", "blocked_clients"):
            assert float(here[name]) == float(there[name]), name
        assert float(here["queue_length-list"]) == 3


def test_the_nagios_check_judges_here_as_it_judges_redis(servers):
    check = program("check_redis", "usr/lib/nagios/plugins")

    def judge(server, *options):
        """Status, and what the check says without its numbers."""
        ran = subprocess.run([programs.require("perl"), check, "-H", "127.0.0.1", "-p", str(server.port), "-t", "60", *options],
                             env=environment(), capture_output=True, text=True, timeout=120, check=False)
        assert "Can't locate" not in ran.stderr, ran.stderr[:300]
        # The uptime is left out: each server's has its own units.
        text = re.sub(r"\bup\b.*?(-|$)", r"up \1", ran.stdout.partition("|")[0].strip())
        return ran.returncode, re.sub(r"\d+(\.\d+)?[a-zA-Z%]*", "N", text), ran.stdout

    with beside_redis(servers) as (ours, theirs, _):
        for expected, options in [
            (0, ("-a", "rdb_last_bgsave_status,role,loading", "-w", "!ok,!master,0", "-c", "!ok,!master,1")),
            (1, ("-a", "connected_clients", "-w", "0", "-c", "1000")),
            (2, ("-a", "connected_clients", "-w", "^0", "-c", "0")),
            (1, ("-R", "<90,<10", "-A")),
            (0, ("-m", "90,95", "-M", "8G", "-T", "60,90")),
            (2, ("-q", "LLEN,list,WARN:1,CRIT:2")),
            (0, ("-q", "GET,brief,WARN:5,CRIT:9")),
        ]:
            here, there = judge(ours, *options), judge(theirs, *options)
            assert here[:2] == there[:2], f"{options}: {here[2]} and {there[2]}"
            assert here[0] == expected, f"{options}: {here[2]}"


def test_redis_py_parses_info_into_the_same_types(servers):
    parse_info = pytest.importorskip("redis._parsers.helpers").parse_info
    with beside_redis(servers) as (ours, theirs, _):
        with ours.client() as one, theirs.client() as other:
            here, there = (parse_info(client.must("INFO", "everything")) for client in (one, other))
        kinds = {name: (type(here[name]), type(value)) for name, value in there.items() if name in here and type(here[name]) is not type(value)}
        numbers = {name for name, (a, b) in kinds.items() if {a, b} == {int, float}}  # 1 or 1.5
        assert {name: kind for name, kind in kinds.items() if name not in numbers} == {}, "types that differ"
        assert set(there) - set(here) - {"redis_build_id", "monotonic_clock", "gcc_version"} == set(), "fields that are missing"
        assert here["db0"]["keys"] == there["db0"]["keys"]
        assert here["cmdstat_set"]["calls"] == there["cmdstat_set"]["calls"]
