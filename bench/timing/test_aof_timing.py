"""Time bounds of the append-only file."""

import pytest
from programs import Servers


@pytest.mark.shards(1, 4, "2-epoll")
def test_a_core_waits_for_a_slow_disk_only_once(servers: Servers, shards: int) -> None:
    """The first slow write hands the log to a thread, so later ones cost the event loop nothing."""
    delay_us = 200_000
    with servers.slotwise("--appendonly", "yes", "--enable-debug-command", "yes") as server, server.client() as client:
        client.must("DEBUG", "AOF-FLUSH-SLEEP", delay_us)
        for number in range(16):
            client.must("SET", f"key:{number}", "slow")
        client.must("MSET", *[word for number in range(16) for word in (f"key:{number}", "together")])
        client.must("BGREWRITEAOF")
        client.must("SET", "key:0", "during")
        client.must("CONFIG", "SET", "appendfsync", "always")
        client.must("SET", "key:0", "always")
        spent_us = int(client.must("INFO", "debug").split(b"eventloop_duration_aof_sum:")[1].split()[0])
    assert spent_us < delay_us * (shards + 1) + 400_000
