"""INFO requests divides the latency that clients see into stages."""
import re

STAGES = ("queue", "execution", "disk", "commit")


def spent(client, *requests):
    """Microseconds by stage."""
    client.must("CONFIG", "RESETSTAT")
    client.pipeline(requests)
    found = {stage: int(us) for stage, us in re.findall(r"request_latency_(\w+):count=\d+,usec=(\d+)", client.must("INFO", "requests").decode())}
    assert 0 <= found["total"] - sum(found[stage] for stage in STAGES) <= len(STAGES)
    return found


def test_each_wait_counts_for_its_stage(servers):
    writes = [("SET", f"key:{n}", n) for n in range(20)]
    with servers.slotwise() as server, server.client() as client:
        plain = spent(client, *writes)
        assert (plain["execution"] > 0, plain["disk"], plain["commit"]) == (True, 0, 0)
        assert spent(client, *writes, ("WAIT", 1, 100))["commit"] > 0
        client.must("CONFIG", "SET", "latency-tracking", "no")
        assert spent(client, *writes)["total"] == 0
    with servers.slotwise("--appendonly", "yes", "--appendfsync", "always") as server, server.client() as client:
        assert spent(client, *writes)["disk"] > 0
