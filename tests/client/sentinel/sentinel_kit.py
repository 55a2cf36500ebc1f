"""Shared by the Sentinel tests: nodes with configuration files, single Sentinels, and the restart that ends a failover test."""

import contextlib
import json
import re
from pathlib import Path

import replication_kit as kit
import support
from replication_kit import equal
from support import wait_until

FAILOVER_SECONDS_MAX = 90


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


class Bench(kit.Bench):
    """Starts nodes from configuration files."""

    def __init__(self, options):
        super().__init__(options, "r", "r")

    def server(self, kind, arguments):
        return with_config_file(super().server(kind, arguments))

    def node(self, kind, *extra):
        self.nodes[-1] = Node(super().node(kind, *extra).server, kind)
        return self.nodes[-1]

    def sentinel(self, lines):
        """A Slotwise Sentinel, not yet started."""
        server = with_config_file(support.Server("sentinel", [self.options.slotwise, "--port", "{port}", "--bind", "127.0.0.1"]))
        server.command.append("--sentinel")
        config_file(server).write_text(config_file(server).read_text() + lines)
        self.nodes.append(kit.Node(server, "sentinel"))
        return self.nodes[-1]

    def __enter__(self):
        return self

    def __exit__(self, kind, *_):
        if kind is not None:
            print(self.logs(25))
        self.close()


def fields(flat):
    return dict(zip(flat[::2], flat[1::2]))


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
