"""The dashboard shows the server's state in a real browser, whatever users store.

Needs chromium. With $SHOTS, the name of a folder, each test leaves pictures there: look at them after a
change of the dashboard. $PAGE names a page.html to use in place of the server's own, so that a change needs no build.
"""

import base64
import contextlib
import http.client
import http.server
import json
import os
import re
import shutil
import socket
import subprocess
import tempfile
import threading
import time
from pathlib import Path

import programs
import pytest
import support
from cluster_kit import DEBUG, address, ask, configure, detect_failures, kill, node_id
from lossless_kit import LOSSLESS, PATIENT, join, wait_until_in_sync
from migration_kit import prevent_pause
from rebalance_kit import QUICK, set_weight
from support import wait_until
from web_kit import ClusterSite, SentinelSite, formed_sites, member_sites

WIDE, PHONE = (1280, 900), (390, 844)
HOSTILE = '<img src=x onerror="document.title=1">'
# The browser must reach nothing but the test's servers.
OFFLINE = ["--disable-background-networking", "--disable-component-update", "--disable-extensions", "--disable-sync", "--no-first-run",
           "--no-proxy-server", "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1"]
NO_DBUS = {"DBUS_SESSION_BUS_ADDRESS": "disabled:", "DBUS_SYSTEM_BUS_ADDRESS": "disabled:"}
# On a phone, a table may scroll sideways.
CLIPPED_HEADERS = """[...document.querySelectorAll('th')].filter(th => th.scrollWidth > th.clientWidth ||
    innerWidth > 1000 && th.getBoundingClientRect().right > th.closest('table').parentNode.getBoundingClientRect().right + 1).map(th => th.textContent)"""


class Browser:
    """A headless chromium, spoken to over a pipe in its debugging protocol."""

    def __init__(self):
        chromium = programs.require(next(filter(shutil.which, ("chromium", "chromium-browser", "google-chrome")), "chromium"))
        self.folder = tempfile.TemporaryDirectory(dir=support.scratch_root(), ignore_cleanup_errors=True)
        requests, self.requests = os.pipe()
        self.replies, replies = os.pipe()

        def before_exec():
            os.dup2(os.dup(requests), 3)
            os.dup2(os.dup(replies), 4)
        # Its own sandbox needs privileges that a container does not give, and it sees our page only.
        self.process = subprocess.Popen(
            [chromium, "--headless=new", "--no-sandbox", "--disable-gpu", "--hide-scrollbars", *OFFLINE,
             "--remote-debugging-pipe", f"--user-data-dir={self.folder.name}", "about:blank"],
            pass_fds=(3, 4, requests, replies), preexec_fn=before_exec, stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL, env={**os.environ, **NO_DBUS, "HOME": self.folder.name})
        os.close(requests)
        os.close(replies)
        self.number, self.buffer, self.session = 0, b"", None

    def open_tab(self):
        target = self.ask("Target.createTarget", url="about:blank")["targetId"]
        self.session = self.ask("Target.attachToTarget", targetId=target, flatten=True)["sessionId"]
        self.ask("Page.enable")

    def close(self):
        with contextlib.suppress(OSError, AssertionError):
            self.session = None
            self.ask("Browser.close")
        try:
            self.process.wait(support.STOP_SECONDS_MAX)
        except subprocess.TimeoutExpired:
            self.process.kill()
            self.process.wait()
        os.close(self.requests)
        os.close(self.replies)
        self.folder.cleanup()

    def ask(self, method, **parameters):
        """The result of one request; events on the way are passed over."""
        self.number += 1
        message = {"id": self.number, "method": method, "params": parameters}
        if self.session:
            message["sessionId"] = self.session
        os.write(self.requests, json.dumps(message).encode() + b"\0")
        while True:
            while b"\0" not in self.buffer:
                piece = os.read(self.replies, 1 << 20)
                assert piece, "chromium has ended"
                self.buffer += piece
            one, self.buffer = self.buffer.split(b"\0", 1)
            reply = json.loads(one)
            if reply.get("id") == self.number:
                assert "error" not in reply, f"{method}: {reply.get('error')}"
                return reply["result"]

    def show(self, port, size=WIDE, dark=False):
        """Opens the page of a server and waits until it is live."""
        width, height = size
        self.ask("Emulation.setDeviceMetricsOverride", width=width, height=height, deviceScaleFactor=1, mobile=size == PHONE)
        self.ask("Emulation.setEmulatedMedia", features=[{"name": "prefers-color-scheme", "value": "dark" if dark else "light"}])
        self.ask("Page.navigate", url=f"http://127.0.0.1:{port}/")
        wait_until(lambda: self.value("document.getElementById('state')?.textContent") == "live", 30, "the page")

    def value(self, expression):
        """What an expression gives in the page."""
        result = self.ask("Runtime.evaluate", expression=expression, awaitPromise=True, returnByValue=True)
        assert "exceptionDetails" not in result, f"{expression}: {result.get('exceptionDetails')}"
        return result["result"].get("value")

    def text(self):
        return self.value("document.body.innerText")

    def texts(self, selector):
        return self.value(f"[...document.querySelectorAll({json.dumps(selector)})].map(node => node.textContent)")

    def hover(self, selector, share):
        """Moves the mouse to a share of an element's width."""
        box = self.value(f"document.querySelector({json.dumps(selector)}).getBoundingClientRect().toJSON()")
        self.ask("Input.dispatchMouseEvent", type="mouseMoved", x=box["left"] + share * box["width"], y=box["top"] + box["height"] / 2)

    def wait_for(self, word, meanwhile=lambda: None):
        """Waits until the page shows a word, and does something again and again until then."""
        wait_until(lambda: meanwhile() or word in self.text(), 60, f"'{word}' on the page")

    def picture(self, name):
        """Leaves a picture of the whole page, and sees that nothing is wider than the screen."""
        assert self.value("document.documentElement.scrollWidth <= innerWidth"), "the page is wider than the screen"
        assert self.value(CLIPPED_HEADERS) == []
        if "SHOTS" in os.environ:
            shot = self.ask("Page.captureScreenshot", format="png", captureBeyondViewport=True)
            Path(os.environ["SHOTS"], f"{name}.png").write_bytes(base64.b64decode(shot["data"]))


@pytest.fixture(scope="module")
def shared_browser():
    """The browser that all tests share, since it takes long to start."""
    with contextlib.closing(Browser()) as browser:
        browser.open_tab()
        yield browser


@pytest.fixture
def browser(shared_browser):
    yield shared_browser
    shared_browser.ask("Page.navigate", url="about:blank")


@contextlib.contextmanager
def site(servers, *extra, shards=None):
    """A server and the port of its page, or of one that has $PAGE instead."""
    port = support.free_port()
    with servers.slotwise("--http-port", str(port), *extra, shards=shards) as server:
        if "PAGE" not in os.environ:
            yield server, port
            return

        class Other(http.server.BaseHTTPRequestHandler):
            def do_GET(self):
                if self.path == "/":
                    self.send_response(200)
                    self.send_header("Content-Type", "text/html; charset=utf-8")
                    self.end_headers()
                    self.wfile.write(Path(os.environ["PAGE"]).read_bytes())
                    return
                connection = http.client.HTTPConnection("127.0.0.1", port, timeout=60)
                connection.request("GET", self.path)
                reply = connection.getresponse()
                self.send_response(reply.status)
                self.send_header("Content-Type", reply.headers["Content-Type"])
                self.end_headers()
                with contextlib.suppress(OSError, http.client.HTTPException):  # either end has gone
                    while piece := reply.read1(65536):
                        self.wfile.write(piece)
                        self.wfile.flush()

            def log_message(self, *_):
                pass
        other = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Other)
        other.daemon_threads = True
        threading.Thread(target=other.serve_forever, daemon=True).start()
        try:
            yield server, other.server_port
        finally:
            other.shutdown()


@contextlib.contextmanager
def load(server, hot="user:1000"):
    """Clients that work as long as this is open."""
    ends = threading.Event()

    def work(number):
        with server.client() as client:
            client.must("CLIENT", "SETNAME", f"worker-{number}")
            turn = 0
            while not ends.is_set():
                turn += 1
                client.pipeline([("GET", hot), ("INCR", f"hits:{turn % 50}"), ("SET", f"page:{turn % 5000}", "x" * 200, "EX", 3600),
                                 ("GET", f"page:{turn * 7 % 6000}"), ("ZADD", "board", turn, f"m{turn % 100}"), ("HSET", "h", turn % 9, 1)] * 3)
                time.sleep(0.002 if "SHOTS" in os.environ else 0.1)
    threads = [threading.Thread(target=work, args=(number,), daemon=True) for number in range(3)]
    for thread in threads:
        thread.start()
    try:
        yield
    finally:
        ends.set()
        for thread in threads:
            thread.join()


def test_an_empty_server_has_a_readable_dashboard(servers, browser):
    with site(servers) as (_, port):
        browser.show(port)
        browser.wait_for("core 0")
        assert browser.texts("#banner > div") == ["OK No problems detected."]
        browser.picture("empty")
        browser.show(port, PHONE, dark=True)
        browser.picture("empty-phone-dark")


def test_a_dashboard_under_load_names_what_is_busy(servers, browser):
    with site(servers, "--slowlog-log-slower-than", "500", "--maxmemory", "64mb") as (server, port), load(server):
        browser.show(port)
        browser.wait_for("user:1000")
        browser.wait_for("zadd")
        if "SHOTS" in os.environ:
            time.sleep(8)  # for the curves
        browser.value("document.getElementById('slow').click(); document.getElementById('who').click()")
        browser.wait_for("worker-1")
        assert browser.texts("svg[aria-label=Memory] .limit") == ["maxmemory"] and browser.texts("svg[aria-label=Memory] .y text")[-1] == "64 MB"
        browser.picture("load")
        assert browser.value("document.querySelectorAll('#cores > div').length") == servers.shards
        for name, size, dark in (("load-dark", WIDE, True), ("load-phone", PHONE, False)):
            browser.show(port, size, dark)
            browser.wait_for("zadd")
            browser.picture(name)


def test_search_indexes_are_listed_with_their_measured_recall(servers, browser):
    with site(servers, "--shards", "1") as (server, port), server.client() as client:
        client.must("FT.CREATE", HOSTILE, *"SCHEMA v VECTOR HNSW 10 TYPE UINT8 DIM 2 DISTANCE_METRIC L2 M 4 EF_CONSTRUCTION 10".split())
        client.pipeline([("HSET", n, "v", n.to_bytes(2, "big")) for n in range(2000)])
        query = ("FT.SEARCH", HOSTILE, "*=>[KNN 1 @v $v]", "PARAMS", 2, "v", b"\1\1", "DIALECT", 2)
        browser.show(port)
        browser.wait_for(HOSTILE)
        wait_until(lambda: client.pipeline([query] * 20) and browser.texts("#indexes td")[-1].endswith("%"), 20, "a measured recall")
        assert browser.value("document.querySelectorAll('img').length") == 0
        browser.picture("search")


def test_tiers_show_their_sizes_hit_rates_and_load_times(servers, browser):
    options = ("--tier-stress", "yes", "--value-compression", "yes", "--tier-dir", ".", "--tier-max-size", "128mb")
    with site(servers, *options) as (server, port), server.client() as client:
        client.must("SET", "key", "v" * 2048)
        browser.show(port)
        browser.wait_for("time per load")
        wait_until(lambda: client.must("GET", "key") and browser.texts("#tiers td")[-1].endswith("s"), 20, "a load time")
        assert browser.texts("#tiers td")[7:9] == ["disk", "1"]
        browser.picture("tiers")
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port)) as connection:
            connection.request("GET", "/metrics")
            assert b"\nslotwise_tier_disk_value_bytes 2048\n" in connection.getresponse().read()


def test_hostile_names_stay_text(servers, browser):
    with site(servers, "--slowlog-log-slower-than", "0") as (server, port), server.client() as client:
        client.must("CLIENT", "SETNAME", HOSTILE.replace(" ", "/"))

        def ask():
            client.pipeline([("SET", HOSTILE, HOSTILE), ("GET", HOSTILE), ("GET", b"\xff\x00\xfe" * 200), ("GET", "W" * 900)] * 10)
        browser.show(port)
        browser.wait_for(HOSTILE, ask)
        browser.value("document.getElementById('slow').click(); document.getElementById('who').click()")
        browser.wait_for(HOSTILE.replace(" ", "/"))
        assert browser.value("document.querySelectorAll('img').length") == 0
        assert browser.value("document.title") == "Slotwise"
        browser.picture("hostile")
        browser.show(port, PHONE)
        browser.wait_for(HOSTILE, ask)
        browser.picture("hostile-phone")


@pytest.mark.min_shards(2)
def test_execution_paths_name_what_needs_several_shards(servers, browser):
    keys = [f"key:{number}" for number in range(20)]
    with site(servers) as (server, port), server.client() as client, load(server):
        sha = client.must("SCRIPT", "LOAD", "return redis.call('mget', unpack(KEYS))").decode()
        client.must("FUNCTION", "LOAD", "#!lua name=counting\nlocal n = 0 redis.register_function('count_calls', function() n = n + 1 end)")

        def shown():
            client.pipeline([("EVALSHA", sha, len(keys), *keys), ("FCALL", "count_calls", 0), *(("COPY", keys[0], key) for key in keys[1:])])
            shares, commands, scripts = browser.value("""['paths', 'cross-commands', 'cross-scripts'].map(id =>
                [...document.getElementById(id).rows].slice(1).map(row => [...row.cells].map(cell => cell.textContent)))""")
            advice = {name: text for name, _, text in commands + scripts}
            return {"copy", sha, "count_calls"} <= set(advice) and ({name: float(share.rstrip(" %")) for name, share, *_ in shares}, advice)
        for name, size, dark in (("paths", WIDE, False), ("paths-phone-dark", PHONE, True)):
            browser.show(port, size, dark)
            shares, advice = wait_until(shown, 60, "COPY and both scripts on the dashboard")
            assert sum(shares.values()) == pytest.approx(100, abs=0.5) and shares["exclusive: cross shard"] > 0
            assert "hash tag" in advice["copy"] and "hash tag" in advice[sha] and "variables" in advice["count_calls"]
            browser.picture(name)


def test_a_primary_and_its_replica_show_each_other(servers, browser):
    with site(servers) as (primary, port), site(servers, "--replicaof", f"127.0.0.1 {primary.port}") as (replica, other), load(primary):
        browser.show(port)
        browser.wait_for(f"127.0.0.1:{replica.port}")
        assert " · primary · " in browser.texts("#about")[0]
        browser.picture("primary")
        browser.show(other)
        browser.wait_for(f"127.0.0.1:{primary.port}")
        browser.wait_for("core 0")
        assert " · replica · " in browser.texts("#about")[0]
        browser.picture("replica")


def test_the_lag_chart_follows_a_stalled_replica(servers, browser):
    def lag():
        return browser.texts(".chart:has(svg[aria-label='Lag of the slowest replica']):not([hidden]) .now")

    with site(servers, "--repl-diskless-sync-delay", "0") as (primary, port), primary.client() as client:
        browser.show(port)
        browser.wait_for("core 0")
        assert lag() == [], "no chart without replicas"
        with servers.slotwise("--replicaof", f"127.0.0.1 {primary.port}") as replica:
            wait_until(lambda: lag() == ["0 B"], 30, "a replica that has caught up")
            with replica.suspended():
                client.must("SET", "large", bytes(3 << 20))
                wait_until(lambda: lag() == ["3.0 MB"], 30, "the unacknowledged write")
                browser.picture("lag")
            wait_until(lambda: lag() == ["0 B"], 30, "the replica to catch up")


def test_many_cores_are_all_in_sight(servers, browser):
    with site(servers, shards=48) as (_, port):
        browser.show(port, PHONE)
        browser.wait_for("the busiest is core")
        assert browser.value("document.querySelectorAll('#cores > div').length") == 48
        assert browser.value("(cores => cores.scrollWidth <= cores.clientWidth)(document.getElementById('cores'))"), "some are out of sight"
        browser.picture("many-cores")


def test_a_cluster_shows_its_nodes_and_slots(servers, browser):
    cluster = ("--cluster-enabled", "yes")
    with site(servers, *cluster) as (one, port), site(servers, *cluster) as (two, _), site(servers, *cluster) as (three, _):
        slots = [(0, 5460), (5461, 10922), (10923, 16383)]
        for server, (first, last) in zip((one, two, three), slots, strict=True):
            with server.client() as client:
                client.must("CLUSTER", "ADDSLOTSRANGE", first, last)
                client.must("CLUSTER", "MEET", "127.0.0.1", one.port)
        with one.client() as client:
            wait_until(lambda: b"cluster_state:ok" in client.must("CLUSTER", "INFO"), 60, "the cluster")
        browser.show(port)
        browser.wait_for("10923-16383")
        browser.picture("cluster")
        browser.show(port, PHONE)
        browser.wait_for("10923-16383")
        browser.picture("cluster-phone")


def test_the_cluster_view_shows_the_plan_migrations_and_failures(clusters, browser):
    cluster = ClusterSite(clusters, "ssssss", 3, *DEBUG, *QUICK, "--cluster-rebalance", "dry-run")
    first, second, third, *_, replica = cluster.nodes
    set_weight(first, 2)
    browser.show(cluster.port)
    wait_until(lambda: browser.texts("#moves td:nth-child(2)") == [address(first)] * 2, 30, "the plan")
    prevent_pause(second)
    prevent_pause(third)
    configure(cluster.nodes, "cluster-rebalance", "on")
    wait_until(lambda: browser.texts("#transfers td:first-child") == ["atomic"], 30, "the job")
    browser.picture("cluster-moving")
    wait_until(lambda: ask(first, "CLUSTER", "SETSLOT", 7, "MIGRATING", node_id(second)) == b"OK", 20, "an open slot")
    kill(replica)
    detect_failures(cluster.nodes[:-1])
    expected = [address(third), "no replica", address(replica), "failed"]
    for name, size, dark in (("cluster-failed", WIDE, False), ("cluster-failed-phone-dark", PHONE, True)):
        browser.show(cluster.port, size, dark)
        wait_until(lambda: browser.texts("#nodes td:nth-child(-n+2)")[:4] == expected, 30, "the affected group to come first")
        browser.wait_for("key by key")
        browser.wait_for(f"Node {address(replica)} is failing")
        browser.picture(name)


def test_the_cluster_view_has_room_for_hundreds_of_nodes(servers, browser):
    def node(number):
        is_primary = number < 128
        resources = {"cores": 8, "cpu": number * 7 % 60, "busiest_core": number * 7 % 60 + 35, "memory": 3 << 30, "memory_limit": 8 << 30, "keys": 1 << 24}
        return {"id": str(number), "address": f"10.0.0.{number}:6379", "hostname": f"slotwise-{number}.slotwise.shop.svc", "lag": number,
                "health": "failed" if number == 228 else "ok", "lacks_replica": number == 100, "resources": None if number == 228 else resources,
                "role": "primary" if is_primary else "replica", "primary": None if is_primary else str(number - 128),
                "slots": [[first, first + 31] for first in range(number * 32, 16384, 4096) if is_primary]}

    rebalance = {"state": "idle", "reason": HOSTILE, "moves": [], "nodes": [], "hot_slot": 0, "hot_key": HOSTILE, "large_slot": None}
    view = {"myself": "0", "nodes": list(map(node, range(256))), "jobs": [], "open_slots": [], "rebalance": rebalance}
    with site(servers) as (_, port):  # not in cluster mode, so nothing replaces this view
        for name, size in (("cluster-large", WIDE), ("cluster-large-phone", PHONE)):
            browser.show(port, size)
            browser.value(f"el('cluster').hidden = false; cluster({json.dumps(view)})")
            assert browser.texts("#covered") == ["256 nodes, 16384 of 16384 slots, 1 failed, 1 without a replica"]
            assert browser.texts("#nodes td:first-child")[:4] == [f"10.0.0.{number}:6379" for number in (100, 228, 0, 128)]
            assert browser.value("el('cluster').offsetHeight < innerHeight")
            assert f"Hot slot: 0, key {HOSTILE}" in browser.text() and browser.texts("img") == []
            browser.picture(name)


def node_colors(browser):
    """The color of each node in the cluster view, as red, green and blue."""
    return dict(browser.value("""[...document.querySelectorAll('#nodes .key')].map(key =>
        [key.parentNode.textContent, getComputedStyle(key).backgroundColor.match(/\\d+/g).map(Number)])"""))


def red_nodes(browser):
    return [node for node, (red, green, blue, *_) in node_colors(browser).items() if red > max(green, blue)]


def test_a_lossless_failover_gives_one_banner_and_keeps_the_colors(clusters, browser, port):
    nodes = [clusters.node(extra=(*LOSSLESS, *PATIENT, *extra)) for extra in (("--http-port", str(port)), (), (), (), (), ())]
    failed, successor = address(nodes[1]), address(nodes[4])
    browser.show(port)
    browser.wait_for("Lossless mode is not on yet: ")
    join(nodes, 3)
    wait_until_in_sync(nodes)
    wait_until(lambda: not browser.texts("#banner :is(.warning, .critical)"), 20, "the warnings to end")
    browser.wait_for("5 of 5 keepers reachable")
    wait_until(lambda: ask(nodes[0], "INCR", "b") and "commit latency p50" in browser.text(), 20, "the commit latency")
    browser.show(port)
    wait_until(lambda: len(browser.texts("#nodes .replica")) == 3, 20, "the replicas")
    colors = node_colors(browser)
    assert colors.pop(failed) == colors[successor] and len(set(map(tuple, colors.values()))) == 3 and red_nodes(browser) == []

    kill(nodes[1])
    wait_until(lambda: browser.texts("#groups .single td") == [successor, "5461", "1", successor], 20, "the group with a single copy")
    detect_failures([nodes[0], *nodes[2:]])
    for name, size in (("lossless", WIDE), ("lossless-phone", PHONE)):
        if size == PHONE:
            browser.show(port, size)
        browser.wait_for(f"Node {failed} has failed.")
        wait_until(lambda: red_nodes(browser) == [failed], 20, "only the failed node to be red")
        assert node_colors(browser).items() >= colors.items()
        wait_until(lambda: f"{successor} took over from {failed}." in browser.texts("#timeline td"), 20, "the failover among the events")
        assert re.search(r"\d:\d\d:\d\d", browser.texts("#timeline td")[0])
        [banner] = browser.texts("#banner > div")
        assert f"single copy of their data: 1 of 3 (on {successor})" in banner and "Restart" in banner
        browser.picture(name)

    kill(nodes[4])
    browser.show(port)
    browser.wait_for("CLUSTER FAILOVER TAKEOVER")
    assert len(browser.texts("#banner > div")) == len(browser.texts("#banner > .critical")) == 1
    browser.picture("lossless-down")
    browser.ask("Page.navigate", url=browser.value("document.querySelector('#banner a').href"))
    wait_until(lambda: "TAKEOVER" in "".join(browser.texts("code")), 20, "the runbook")
    assert browser.texts("h2")[0] == "Lossless cluster" and "Cluster in the default mode" not in browser.texts("h2")
    browser.picture("runbook")
    assert "When slots stay down" in browser.texts("a[href='#when-slots-stay-down']") and browser.texts("h3#when-slots-stay-down")
    assert "(docs/memory.md#bursts)" in browser.text()


def test_a_member_shows_its_group_and_no_cluster(servers, browser):
    sites = member_sites(servers)
    sites[0].server.start()
    browser.show(sites[0].port)
    browser.wait_for("forming · 1 of 3 members up")
    assert browser.texts("#group-reason")[0].startswith("The group is not ready, because") and browser.texts("#group-name") == ["jobs"]
    browser.picture("group-forming")

    for one in sites[1:]:
        one.server.start()
    primary, *replicas = formed_sites(sites)
    names = {one: f"127.0.0.1:{one.server.port}" for one in sites}

    def row(one):
        cells = browser.texts("#members td")
        return next(cells[at:at + 5] for at in range(0, len(cells), 5) if cells[at].split()[0] == names[one])

    browser.show(replicas[0].port)
    browser.wait_for("ok · 3 of 3 members up, 3 in sync")
    wait_until(lambda: row(replicas[0]) == [f"{names[replicas[0]]} (this server)", "replica", "up", "yes", "0 B"], 20, "this member's row")
    assert row(primary) == [names[primary], "primary", "up", "yes", ""]
    assert browser.texts(":is(#cluster, #lossless, #rebalancer, #group-reason):not([hidden])") == []
    browser.picture("group")

    kill(primary.server)
    wait_until(lambda: row(primary)[1:] == ["replica", "down", "no", "–"], 20, "the failover")
    browser.wait_for(f"took over from {names[primary]}.")


def test_loading_shows_how_far_it_is(servers, browser, port):
    with servers.slotwise("--http-port", str(port)) as server:
        with server.client() as client:
            client.pipeline([("SET", f"key:{n}", "x" * 50) for n in range(2000)])
            client.must("SAVE")
        server.process.kill()
        server.process.wait()
        # At a second per key, loading outlasts the test. start() would wait for its end.
        with open(server.log_path, "ab") as log:
            server.process = subprocess.Popen([*server.command, "--key-load-delay", "1000000"], stdin=subprocess.DEVNULL, stdout=log, stderr=log)

        def listens():
            with socket.socket() as probe:
                return probe.connect_ex(("127.0.0.1", port)) == 0
        wait_until(listens, 30, "the HTTP port")
        browser.show(port)
        browser.wait_for("Loading the data")
        assert "s left" in browser.value("document.getElementById('loading').innerText")
        wait_until(lambda: browser.value("document.querySelector('#loading progress').value") > 0, 30, "the progress bar to move")
        browser.picture("loading")


def test_the_banner_follows_the_state_of_a_cluster_and_of_the_connection(servers, browser):
    with site(servers, "--cluster-enabled", "yes") as (server, port), server.client() as client:
        browser.show(port)
        browser.wait_for("The cluster is down: 16384 of 16384 slots are not assigned")
        assert "redis-cli --cluster create" in browser.texts("#banner .critical p")[0]
        assert browser.value("document.title") == "Critical · Slotwise"
        browser.picture("cluster-down")
        client.must("CLUSTER", "ADDSLOTSRANGE", 0, 16383)
        browser.wait_for("No problems detected")
        assert browser.value("document.title") == "Slotwise"
        server.process.kill()
        browser.wait_for("The values below are out of date")
        browser.picture("disconnected")


def test_charts_have_axes_hover_values_and_a_time_range(servers, browser):
    def label_distance():
        first, second = (sum(int(part) * unit for part, unit in zip(label.split(":"), (3600, 60, 1), strict=False))
                         for label in browser.texts(f"{clients} .x text")[:2])
        return (second - first) % 86400

    clients, core_load = "svg[aria-label=Clients]", "svg[aria-label='Core load']"
    with site(servers) as (server, port), contextlib.ExitStack() as stack:
        for _ in range(7):
            stack.enter_context(server.client()).must("PING")
        browser.show(port)
        wait_until(lambda: browser.texts(f"{clients} .y text") == ["0", "2", "4", "6", "8"], 20, "an axis that fits 7 clients")

        assert browser.texts(f"{core_load} .y text") == ["0 %", "25 %", "50 %", "75 %", "100 %"], "even on an idle server"
        bars = browser.value("[...document.querySelectorAll('#cores > div')].map(core => [core.title, core.querySelector('b').style.height])")
        assert len(bars) == servers.shards
        for title, height in bars:
            assert float(height.rstrip("%")) == pytest.approx(float(re.search(r"([\d.]+) % busy", title)[1]), abs=0.1)

        browser.hover(clients, 0.99)
        wait_until(lambda: browser.texts(".tooltip:not([hidden]) > span") == ["7"], 20, "the value under the pointer")
        assert re.fullmatch(r"\d\d:\d\d:\d\d", browser.texts(".tooltip:not([hidden]) > small")[0])
        assert len(browser.texts(".cursor line")) == len(browser.texts(".chart:not([hidden])")), "all charts mark the same moment"
        browser.hover("h1", 0.5)
        wait_until(lambda: not browser.texts(".tooltip:not([hidden]), .cursor line"), 20, "the values to disappear")

        for index, name, distance in ((4, "1h", 900), (1, "1m", 15)):
            browser.value(f"document.getElementById('ranges').children[{index}].click()")
            assert (browser.texts("#ranges [aria-pressed=true]"), label_distance()) == ([name], distance)
            assert browser.value("location.hash") == f"#{name}"


def test_hot_tags_that_share_a_shard_are_named(servers, browser):
    tags = [f"{{<img src=x>queue-{number}-high}}" for number in range(4)]
    with site(servers, shards=16) as (server, port), server.client() as client:
        browser.show(port)
        assert browser.value("document.getElementById('skew').hidden")

        def are_shown():
            client.pipeline([("GET", f"{tag}:{job}") for job in range(100) for tag in tags])
            return sorted(browser.texts("#tags td")[::3]) == tags

        wait_until(are_shown, 60, "the hot tags")
        assert len(set(browser.texts("#tags td")[1::3])) == 1 and browser.texts("img") == []
        browser.picture("hot-tags")
        for loads, helps in (([.1, 0], False), ([.9, .8], False), ([.9, .2], True)):
            assert browser.value(f"cores({loads}.map(busy => ({{ busy }}))), isOverloaded(0)") == helps


def test_a_long_hot_key_is_shown_whole(servers, browser):
    key = "application:production:session:0123456789abcdef"
    with site(servers) as (server, port), load(server, hot=key):
        browser.show(port)
        browser.wait_for(key)
        assert browser.value("[...document.querySelectorAll('#hottest td')].every(td => td.scrollWidth <= td.clientWidth)")


def test_a_dashboard_does_not_poll_what_its_user_may_not_see(servers, browser):
    with site(servers, "--cluster-enabled", "yes") as (server, port), server.client() as client:
        client.must("ACL", "SETUSER", "default", "-hotkeys", "-cluster|nodes")
        browser.show(port)
        browser.wait_for("needs the ACL permission +hotkeys|get")
        browser.wait_for("needs the ACL permission +cluster|nodes")
        browser.value("Promise.all([hottest(), nodes()])")  # what the timers call
        assert client.must("ACL", "LOG") == []


def test_a_sentinel_shows_its_primaries(servers, browser):
    with servers.slotwise() as primary, SentinelSite(f"sentinel monitor <img/src=x> 127.0.0.1 {primary.port} 2\n") as sentinel:
        browser.show(sentinel.port)
        browser.wait_for("<img/src=x> cannot fail over")
        assert browser.texts("#primaries td") == ["<img/src=x>", f"127.0.0.1:{primary.port}", "up", "0 of 0", "1 of 1", "2"]
        assert browser.texts("img") == []
        assert "Persistence" not in browser.text()
        browser.picture("sentinel")


def test_the_tables_load_with_credentials_in_the_url(servers, browser):
    with site(servers) as (server, port), server.client() as client:
        client.must("CLIENT", "SETNAME", "the-client")
        client.must("CONFIG", "SET", "requirepass", "secret")
        browser.ask("Page.navigate", url=f"http://default:secret@127.0.0.1:{port}/")
        wait_until(lambda: browser.value("document.getElementById('state')?.textContent") == "live", 30, "the page")
        browser.value("document.getElementById('who').click()")
        browser.wait_for("the-client")
