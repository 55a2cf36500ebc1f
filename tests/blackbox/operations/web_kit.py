"""Servers and Sentinels with an HTTP port, and requests to it."""

import base64
import http.client
import json
import re

import group_kit
import support
from cluster_kit import gossip_quickly, is_ok, ready
from lossless_kit import AOF, join
from sentinel_kit import new_sentinel
from support import WAIT_SECONDS_MIN, wait_until


class Site:
    """A server with an HTTP port."""

    def __init__(self, servers, *extra):
        self.port = support.free_port()
        self.server = servers.slotwise("--http-port", str(self.port), *extra)

    def __enter__(self):
        self.server.start()
        return self

    def __exit__(self, *_):
        self.server.__exit__()

    def get(self, path, user=None, headers=None, timeout=WAIT_SECONDS_MIN, context=None):
        """Status, headers and text."""
        headers = dict(headers or {})
        if user:
            headers["Authorization"] = "Basic " + base64.b64encode(user.encode()).decode()
        if context:
            connection = http.client.HTTPSConnection("127.0.0.1", self.port, timeout=timeout, context=context)
        else:
            connection = http.client.HTTPConnection("127.0.0.1", self.port, timeout=timeout)
        try:
            connection.request("GET", path, headers=headers)
            reply = connection.getresponse()
            return reply.status, reply.headers, reply.read().decode()
        finally:
            connection.close()

    def events(self, user):
        """An open event stream."""
        connection = http.client.HTTPConnection("127.0.0.1", self.port, timeout=WAIT_SECONDS_MIN)
        login = {"Authorization": "Basic " + base64.b64encode(user.encode()).decode()} if user else {}
        connection.request("GET", "/events", headers={"Connection": "close", **login})
        reply = connection.getresponse()
        assert reply.status == 200
        return reply

    def metrics(self, **options):
        status, _, text = self.get("/metrics", **options)
        assert status == 200, text[:200]
        return dict(line.rsplit(" ", 1) for line in text.splitlines() if line and not line.startswith("#"))

    def event(self, user=None):
        """The first event of a new stream."""
        with self.events(user) as stream:
            return json.loads(stream.readline().removeprefix(b"data: "))

    def problems(self, user=None):
        """The status banner: the severity of each problem, by its text."""
        return {" ".join([one["summary"], *one.get("consequences", ()), one["remedy"]]): one["severity"] for one in self.event(user)["problems"]}

    def wait_for_problem(self, severity, pattern):
        def shown():
            return any(re.search(pattern, text) and level == severity for text, level in self.problems().items())
        wait_until(shown, 20, f"the {severity} problem {pattern!r}")

    def wait_for_no_problems(self):
        wait_until(lambda: not self.problems(), 20, "the problems to disappear")


class ClusterSite(Site):
    """A running cluster, laid out by join(). Only the node at `index` has an HTTP port."""

    def __init__(self, clusters, kinds, primaries, *extra, index=0):
        self.port = support.free_port()
        http = ("--http-port", str(self.port), "--cluster-rebalance-interval", "200")  # the interval also speeds up its polls
        self.nodes = [clusters.node(kind, (*extra, *http) if number == index else extra) for number, kind in enumerate(kinds)]
        self.server = self.nodes[index]
        gossip_quickly(self.nodes, 200)
        join(self.nodes, primaries)
        ready(self.nodes, len(kinds) - primaries)
        wait_until(lambda: all(map(is_ok, self.nodes)) and self.get("/ready")[0] == 200, 20, "the cluster to be up")


class MemberSite(Site):
    """A member of a group with an HTTP port, not yet started."""

    def __init__(self, servers):
        self.port = support.free_port()
        self.server = group_kit.member(servers, *AOF, "--http-port", str(self.port))


def member_sites(servers):
    """Three members that list each other, not yet started."""
    sites = [MemberSite(servers) for _ in range(3)]
    for site in sites:
        group_kit.set_list(site.server, group_kit.listed(one.server for one in sites))
    return sites


def formed_sites(sites):
    """Waits until these members are in sync, and returns them with the primary first."""
    order = group_kit.formed([site.server for site in sites])
    return sorted(sites, key=lambda site: order.index(site.server))


def start_group_sites(servers):
    """A group in which every member is in sync, its primary first."""
    sites = member_sites(servers)
    for site in sites:
        site.server.start()
    return formed_sites(sites)


class SentinelSite(Site):
    """A Sentinel with an HTTP port, and these lines in its file."""

    def __init__(self, lines):
        self.port = support.free_port()
        self.server = new_sentinel("s", f"http-port {self.port}\n{lines}")
