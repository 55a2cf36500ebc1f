"""Shared by the Sentinel tests and bench/cluster/failover.py: nodes with configuration files, Sentinels, and the restart that ends a failover test.

A short `down-after-milliseconds` makes a loaded machine fail over by itself. Sentinels therefore run with a long one, and get the short
one only while a test waits for them to replace a primary that is really gone.
"""

import contextlib
import json
import re
from pathlib import Path

import programs
import replication_kit as kit
import support
from replication_kit import same_data, wait_same_offset
from support import wait_until

FAILOVER_SECONDS_MAX = 90
WAIT_MS = 50_000  # for WAIT; less than a client's timeout
SENTINEL_KINDS = ("s", "r", "s")
DOWN_AFTER_MS = 2000
NEVER_MS = 600_000
CONFIGURATION = f"""sentinel monitor mine {{host}} {{primary}} 2
sentinel down-after-milliseconds mine {NEVER_MS}
sentinel failover-timeout mine 6000
sentinel parallel-syncs mine 1
"""


def config_file(server):
    return Path(server.dir, "server.conf")


def with_config_file(server):
    """Moves the options of a server that has not started into a file, so that CONFIG REWRITE decides its role after a restart."""
    program, *options = server.command
    text = "".join(f"\n{word[2:]}" if word.startswith("--") else f" {json.dumps(word, ensure_ascii=False)}" for word in options)
    config_file(server).write_text(text + "\n")
    server.command = [program, str(config_file(server))]
    return server


class Node(kit.Node):
    """Retries more often: each Sentinel that reconfigures a node disconnects its clients, even during AUTH."""

    def call(self, *args):
        for _ in range(3):
            with contextlib.suppress(ConnectionError):
                return super().call(*args)
        return super().call(*args)


class Deployment(kit.Topology):
    """Starts nodes from configuration files. `kinds` are those of the primary and its replicas, such as "s4,r,s1"."""

    def __init__(self, servers, kinds):
        self.kinds = kinds.split(",")
        super().__init__(servers, self.kinds[0], self.kinds[-1])

    def server(self, kind, arguments):
        return with_config_file(super().server(kind, arguments))

    def node(self, kind, *extra):
        self.nodes[-1] = Node(super().node(kind, *extra).server, kind)
        return self.nodes[-1]

    def sentinel(self, lines):
        """A Slotwise Sentinel, not yet started."""
        self.nodes.append(kit.Node(new_sentinel("s", lines), "sentinel"))
        return self.nodes[-1]


def sentinel_program(kind):
    return support.default_slotwise() if kind == "s" else programs.peer(kind)


def new_sentinel(kind, lines):
    """The server of a Slotwise ("s") or Redis ("r") Sentinel with these lines in its file, not yet started."""
    server = with_config_file(support.Server("sentinel", [sentinel_program(kind), "--port", "{port}", "--bind", "127.0.0.1"]))
    server.command.append("--sentinel")
    config_file(server).write_text(config_file(server).read_text() + lines)
    return server


def fields(flat):
    return dict(zip(flat[::2], flat[1::2]))


def ask(sentinel, *words):
    with sentinel.client() as client:
        return client.must("SENTINEL", *words)


def replicas_known_to(sentinel):
    """The fields of each replica, by its port."""
    return {int(one[b"port"]): one for one in map(fields, ask(sentinel, "REPLICAS", "mine"))}


def all_known(sentinels, replicas=2):
    """Whether the Sentinels know each other and have heard from so many replicas."""
    return all(int(fields(ask(one, "MASTER", "mine"))[b"num-other-sentinels"]) == len(sentinels) - 1
               and [bool(known[b"runid"]) for known in replicas_known_to(one).values()] == [True] * replicas for one in sentinels)


def shorten_periods(sentinels):
    """Saves the 10 to 20 s that discovery and the demotion of an old primary take, and the 30 s of TILT after a stall."""
    for one in sentinels:
        ask(one, "DEBUG", "info-period", 1000, "publish-period", 500, "tilt-trigger", NEVER_MS)


def restore_publish_period(sentinels):
    """For a failover: a Sentinel demotes a new primary unless it learns of the promotion within four of these periods."""
    for one in sentinels:
        ask(one, "DEBUG", "publish-period", 2000)


def set_down_after(sentinels, milliseconds):
    for one in sentinels:
        ask(one, "SET", "mine", "down-after-milliseconds", milliseconds)


def agreed_port(sentinels):
    """The port that all Sentinels name, or None."""
    ports = set(map(named_port, sentinels))
    return ports.pop() if len(ports) == 1 else None


def wait_switch(sentinels, old_port):
    """Waits until all Sentinels name the same new primary, and returns its port."""
    port = wait_until(lambda: (port := agreed_port(sentinels)) != old_port and port, FAILOVER_SECONDS_MAX, "the Sentinels to name another primary")
    shorten_periods(sentinels)
    return port


def replace_primary(sentinels, old_port):
    """Lets the Sentinels notice that the primary is gone, and returns the port of its successor."""
    restore_publish_period(sentinels)
    set_down_after(sentinels, DOWN_AFTER_MS)
    wait_until(lambda: any(named_port(one) != old_port for one in sentinels), FAILOVER_SECONDS_MAX, "a promotion")
    set_down_after(sentinels, NEVER_MS)
    return wait_switch(sentinels, old_port)


def wait_reconfigured(sentinels, promoted, others):
    """Until a Sentinel has seen a node follow the new primary, it may reconfigure the node, which disconnects its clients."""
    def has_seen(sentinel):
        known = replicas_known_to(sentinel)
        return all(node.port in known and int(known[node.port][b"master-port"]) == promoted.port
                   and known[node.port][b"master-link-status"] == b"ok" for node in others)
    wait_until(lambda: all(map(has_seen, sentinels)), FAILOVER_SECONDS_MAX, "the Sentinels to see the replicas follow the new primary")


def named_port(sentinel):
    """The port that a Sentinel gives to clients."""
    with sentinel.client() as client:
        _, [name] = client.must("ROLE")
        return int(client.must("SENTINEL", "GET-MASTER-ADDR-BY-NAME", name)[1])


def saved_primary(node):
    """The port of `replicaof` in a node's file, or None."""
    found = re.search(r'^replicaof \S+ "?(\d+)', config_file(node.server).read_text(), re.MULTILINE)
    return int(found[1]) if found else None


def survives_restart(promoted, nodes, sentinels):
    """Kills and restarts every running process. The Sentinels start last, so they cannot repair a role that was not saved."""
    replicas = [node for node in nodes if node is not promoted and node.alive()]
    wait_until(lambda: all(saved_primary(node) == promoted.port for node in replicas), FAILOVER_SECONDS_MAX,
               "the replicas to save their new primary")
    for server in sentinels:
        server.process.kill()
        server.process.wait()
    wait_until(lambda: promoted.call("SET", "before the restart", 1) == b"OK", 30, "the new primary to accept a write")
    wait_until(lambda: promoted.call("SAVE") == b"OK", 30, "a snapshot")
    keys = promoted.must("DBSIZE")
    for node in (promoted, *replicas):
        node.end(9)
    for node in (promoted, *replicas):
        node.start()
    assert promoted.info()["role"] == "master", "the role of the promoted node after a restart"
    for node in replicas:
        assert node.info().get("master_port") == str(promoted.port), "the primary of a restarted replica"
        node.wait_up()
    for node in (promoted, *replicas):
        assert (node.must("DBSIZE"), node.must("GET", "before the restart")) == (keys, b"1"), "the data after a restart"
    for server in sentinels:
        assert named_port(server.start()) == promoted.port, "the primary of a restarted Sentinel"


class Watched:
    """A primary, two replicas, and three Sentinels that know all of them. `lines` go into the Sentinels' files; `login` is what
    the test's own clients say after AUTH, to servers and Sentinels. Without `quick` the Sentinels keep their default periods.

    If there was a failover, leaving the `with` block checks that its result survives a restart."""

    def __init__(self, deployment, *extra, lines="", host="127.0.0.1", login=(), sentinels=SENTINEL_KINDS, quick=True):
        self.promoted = None
        deployment.login = login
        self.nodes = [deployment.node(kind, *extra) for kind in deployment.kinds]
        self.primary, self.replicas = self.nodes[0], self.nodes[1:]
        for replica in self.replicas:
            replica.follow(self.primary)
            replica.must("CONFIG", "REWRITE")
        for replica in self.replicas:
            replica.wait_up()
        self.sentinels = [new_sentinel(kind, CONFIGURATION.format(host=host, primary=self.primary.port) + lines) for kind in sentinels]
        for server in self.sentinels:
            server.login = login
            server.start()
        if quick:
            shorten_periods(self.sentinels)
        wait_until(self.all_known, 30, "the sentinels to know each other and the replicas")

    def ask(self, number, *words):
        return ask(self.sentinels[number], *words)

    def facts(self, number):
        return fields(self.ask(number, "MASTER", "mine"))

    def all_known(self):
        return all_known(self.sentinels)

    def address(self):
        return agreed_port(self.sentinels)

    def wait_failover(self, manual=False):
        port = (wait_switch if manual else replace_primary)(self.sentinels, self.primary.port)
        promoted = next(node for node in self.nodes if node.port == port)
        wait_until(lambda: promoted.info()["role"] == "master", 20, "the promoted one to be a primary")
        self.promoted = promoted
        return promoted

    def __enter__(self):
        return self

    def __exit__(self, kind, *_):
        if kind is None and self.promoted is not None:
            survives_restart(self.promoted, self.nodes, self.sentinels)


def write_for_sure(node, key, count):
    with node.client() as client:
        assert client.pipeline([("SET", f"{key}:{n}", n) for n in range(count)]) == [b"OK"] * count
        assert client.must("WAIT", 2, WAIT_MS) == 2, "both replicas"


def failed_over(watched, promoted, *gone):
    """All but those that are gone follow the promoted one, and hold the same."""
    others = [node for node in watched.nodes if node not in (promoted, *gone)]
    wait_reconfigured(watched.sentinels, promoted, others)
    for node in others:
        wait_until(lambda: node.info().get("master_port") == str(promoted.port) and node.link_up(), FAILOVER_SECONDS_MAX,
                   f"{node.kind} {node.port} to follow the promoted one")
    with promoted.client() as client:
        client.must("SET", "by the new primary", 1)
        assert client.must("WAIT", len(others), WAIT_MS) == len(others)
    wait_same_offset(promoted, *others)
    for node in others:
        same_data(promoted, node)
