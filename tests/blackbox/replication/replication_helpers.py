"""What several replication test modules share: a well-behaved fake primary, error checks, Redis's command-line tools."""

import subprocess

import programs
import support
from replication_kit import FakePrimary, snapshot
from support import WAIT_SECONDS_MIN, ErrorReply

REPLID = "0123456789abcdef0123456789abcdef01234567"


def good(keys=(("new", "1"),), offset=100, stream=b"", diskless=False, stream_db=0, replid=REPLID):
    """Behaves: a full sync, then the link is left to the test."""
    def behave(link):
        link.handshake()
        link.full(replid, offset, snapshot(keys, stream_db=stream_db), diskless)
        if diskless:
            link.wait_ack(offset)
        link.raw(stream)
        link.stays = True
    return behave


def fed(topology, behave=None, *extra, **options):
    """A replica that has had a full sync by a primary made by hand: (primary, replica, link)."""
    replica = topology.replica(None, *extra)
    primary = topology.keep(FakePrimary(behave or good(**options)))
    replica.must("REPLICAOF", "127.0.0.1", primary.port)
    link = primary.wait_link(0)
    assert link.done.wait(WAIT_SECONDS_MIN), "the sync did not come to its end"
    replica.wait_up()
    return primary, replica, link


def error(node, text, *command):
    found = node.call(*command)
    assert isinstance(found, ErrorReply), f"{command}: {found} is no error"
    assert bytes(found) == (text.encode() if isinstance(text, str) else text), " ".join(map(str, command))


def tool_command(program, node, *arguments):
    """The command line that connects redis-cli or redis-benchmark to a node."""
    return [programs.require(program), "-p", str(node.port), *(support.TLS.tool if support.TLS else ()), *map(str, arguments)]


def tool(program, node, *arguments):
    return subprocess.run(tool_command(program, node, *arguments), capture_output=True, timeout=4 * WAIT_SECONDS_MIN)


def postpone_expiry(client):
    """Gives keys that would expire within ten minutes an hour, so that none expires while data sets are compared."""
    for db in range(16):
        keys = client.pipeline([("SELECT", db), ("KEYS", "*")])[1]
        left = client.pipeline([("PTTL", key) for key in keys])
        client.pipeline([("EXPIRE", key, 3600) for key, ms in zip(keys, left) if 0 <= ms < 600_000])
    client.must("SELECT", 0)
