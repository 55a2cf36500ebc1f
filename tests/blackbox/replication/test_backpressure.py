"""A write burst that outruns the control core slows the writers down, and costs no full sync."""

import pytest
from cluster_kit import ask, field
from migration_kit import form


@pytest.mark.shards(2)
def test_a_burst_needs_no_full_sync(clusters):
    primary, replica = form(clusters, "s", replicas=[("s", 0)])
    burst = "local value = string.rep('x', 2^20) for _ = 1, 80 do redis.call('SET', KEYS[1], value) end"
    with primary.client() as client:
        client.must("EVAL", burst, 1, "large")
        assert [client.call("INCR", "counter") for _ in range(20)] == list(range(1, 21))
        assert client.call("WAIT", 1, 0) == 1
    assert (field(primary, "sync_full"), ask(replica, "DBSIZE")) == (1, 2)
