"""Bursts of writes beyond the output buffer limit slow the writers of a group or a lossless cluster down, and cost no copy."""

from concurrent.futures import ThreadPoolExecutor

import pytest
from cluster_kit import ask, field, kill, log_of
from group_kit import formed, start_group
from lossless_kit import lossless_cluster, primary_first

MEGABYTE = 1 << 20
LIMITED = ("--client-output-buffer-limit", "replica 4mb 0 0")


def write_burst(primary, clients, values_per_client, value_bytes):
    """Has the clients write at the same time, and returns the keys. All are in one slot."""
    def write(client_number):
        keys = [f"{{burst}}:{client_number}:{number}" for number in range(values_per_client)]
        with primary.client(timeout=120) as client:
            assert client.pipeline([("SET", key, bytes(value_bytes)) for key in keys]) == [b"OK"] * len(keys)
        return keys

    with ThreadPoolExecutor(clients) as pool:
        return [key for keys in pool.map(write, range(clients)) for key in keys]


def assert_no_replica_was_dropped(primary):
    assert field(primary, "client_output_buffer_limit_disconnections") == 0
    assert "removing it from the in-sync set" not in log_of(primary)


@pytest.mark.shards(1, 16)
@pytest.mark.parametrize(("clients", "values_per_client", "value_bytes"), [(24, 1, 2 * MEGABYTE), (1, 1, 48 * MEGABYTE), (8, 600, 10_000)],
                         ids=["many large values", "one huge value", "long pipelines"])
def test_a_burst_survives_the_death_of_the_primary(servers, clients, values_per_client, value_bytes):
    primary, *replicas = start_group(servers, *LIMITED)
    keys = write_burst(primary, clients, values_per_client, value_bytes)
    assert_no_replica_was_dropped(primary)
    kill(primary)
    assert ask(formed(replicas)[0], "EXISTS", *keys) == len(keys)


@pytest.mark.shards(4)
def test_a_lossless_cluster_keeps_its_replicas_through_a_burst(clusters):
    primary, *replicas = primary_first(lossless_cluster(clusters, extra=LIMITED))
    keys = write_burst(primary, 24, 1, 2 * MEGABYTE)
    assert_no_replica_was_dropped(primary)
    assert [ask(replica, "DBSIZE") for replica in replicas] == [len(keys)] * 2


@pytest.mark.shards(4)
def test_a_replica_that_stops_during_a_burst_leaves_the_set_alone(servers):
    primary, stopped, healthy = start_group(servers, *LIMITED)
    with stopped.suspended():
        keys = write_burst(primary, 24, 1, 2 * MEGABYTE)
        assert ask(healthy, "EXISTS", *keys) == len(keys)
        assert log_of(primary).count("removing it from the in-sync set") == 1
    assert ask(formed([primary, stopped, healthy])[2], "DBSIZE") == len(keys)
