"""Writes to the types of Redis's modules, as Redis propagates them and as its replicas need them."""

from contextlib import closing

import pytest
from replication_helpers import fed
from replication_kit import QUICK, FakeReplica
from support import encode, wait_until


def test_an_item_that_a_full_filter_refused_on_the_primary_is_no_divergence(topology):
    _, replica, link = fed(topology)
    lines = ["BF.RESERVE f 0.01 1 NONSCALING", "BF.ADD f a", "BF.ADD f b", "MULTI", "BF.ADD f c", "BF.MADD f d e", "EXEC", "SET {f}done 1"]
    link.raw(b"".join(encode(*line.split()) for line in lines))
    wait_until(lambda: replica.call("GET", "{f}done"), 20, "the writes")
    assert (replica.info()["replica_diverged"], replica.must("BF.CARD", "f")) == ("0", 1)


@pytest.mark.shards(1, 4)
def test_a_copy_that_redis_would_refuse_is_propagated_by_value(servers):
    server = servers.slotwise(*QUICK).start()
    by_value = ["BF.ADD a x", "CF.ADD a x", "CMS.INITBYDIM a 5 2", "TOPK.RESERVE a 3", "TDIGEST.CREATE a", "FT.SUGADD a x 1", "VADD a VALUES 1 1 x"]
    with server.client() as client, closing(FakeReplica(server).sync()) as replica:
        for line in [*by_value, "JSON.SET a $ 1", "TS.ADD a 1 1", "HSET a f v"]:
            client.pipeline([line.split(), ("COPY", "a", "b"), ("DEL", "a", "b"), ("SET", "done", 1)])
            names = {request[0] for request in replica.until("SET", "done", "1")}
            assert names & {b"COPY", b"RESTORE"} == {b"RESTORE" if line in by_value else b"COPY"}, line
