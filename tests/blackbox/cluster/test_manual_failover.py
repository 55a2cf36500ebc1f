"""The offset that a primary announces for CLUSTER FAILOVER is its last: a replica waits for exactly that offset."""

import socket
import struct

import pytest
from cluster_kit import ask, field, is_ok, lines, node_id, pipelined_load
from support import wait_until

HEADER_BYTES, MFSTART, PAUSED = 2256, 8, 1


def announced_offset(primary, replica):
    """Sends MFSTART as the first packet of a link, as a Redis replica may, and returns the offset of the answer."""
    own = next(line for line in lines(primary) if "myself" in line[2])
    bus_port = int(own[1].split("@")[1].split(",")[0])
    request = struct.pack(">4sIHHHH24x40s2048x40s", b"RCmb", HEADER_BYTES, 1, replica.port, MFSTART, 0,
                          node_id(replica).encode(), node_id(primary).encode())
    with socket.create_connection(("127.0.0.1", bus_port), timeout=30) as link:
        link.sendall(request.ljust(HEADER_BYTES, b"\0"))
        answer = link.makefile("rb").read(HEADER_BYTES)
    assert answer[HEADER_BYTES - 3] & PAUSED
    return struct.unpack_from(">Q", answer, 32)[0]


@pytest.mark.shards(2)
def test_no_write_follows_the_offset_that_is_announced_on_a_new_link(clusters):
    primary = clusters.node(extra=("--cluster-manual-failover-timeout", "60000"))
    ask(primary, "CLUSTER", "ADDSLOTSRANGE", 0, 16383)
    wait_until(lambda: is_ok(primary), 20, "a cluster that works")
    replica = clusters.add_replica([primary], primary)
    with pipelined_load(primary, 20):
        offset = announced_offset(primary, replica)
        wait_until(lambda: field(primary, "blocked_clients") >= 18, 20, "the writers to be paused")
        assert field(primary, "master_repl_offset") == offset
