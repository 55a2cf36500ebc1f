"""Active expiry finds due keys and hash fields wherever they are, and reports how far behind it is."""

import pytest
from support import wait_until

pytestmark = pytest.mark.shards(1, 4)

FILL = "for n = ARGV[1], ARGV[1] + 9999 do redis.call('set', ARGV[2] .. n, 'v', unpack(ARGV, 3)) end"


def field(client, name):
    return int(client.must("INFO", "stats").split(f"\n{name}:".encode())[1].split()[0])


@pytest.mark.parametrize("options", [(), ("EX", 3600)], ids=["persistent", "volatile"])
@pytest.mark.parametrize("prefix", ["key:", "{tag}"])
def test_a_few_due_keys_are_deleted_among_many_others_in_every_database(client, size, prefix, options):
    """A scan that stops when few keys are due would need minutes."""
    count = size(100_000, 2_000_000)
    for first in range(0, count, 10_000):
        client.must("EVAL", FILL, 0, first, prefix, *options)
    for db in (0, 1, 15):
        client.must("SELECT", db)
        client.pipeline([("SET", f"{prefix}timer:{n}", "v", "PX", 100) for n in range(100)])
        client.pipeline([("HSETEX", f"{prefix}hash:{n}", "PX", 100, "FIELDS", 1, "field", "v") for n in range(10)])
    wait_until(lambda: (field(client, "expired_keys"), field(client, "expired_subkeys")) == (300, 30), 20, "active expiry")
    client.must("SELECT", 0)
    assert client.must("DBSIZE") == count


def test_empty_databases_do_not_slow_expiry_down(servers):
    with servers.slotwise("--databases", "16384") as server, server.client() as client:
        for first in range(0, 50_000, 10_000):
            client.must("EVAL", FILL, 0, first, "key:", "PX", 500)
        wait_until(lambda: client.must("DBSIZE") == 0, 20, "active expiry")


@pytest.mark.parametrize("commands", [
    [("SET", "k", "v", "EX", 3600), ("PEXPIRE", "k", 100)],
    [("SET", "k", "v", "EX", 3600), ("SET", "k", "w", "PX", 100)],
    [("SET", "k", "v", "PX", 100), ("PEXPIRE", "k", 500)],
    [("SET", "k", "v", "PX", 300), ("RENAME", "k", "other")],
    [("SET", "k", "v", "PX", 300), ("MOVE", "k", 3)],
    [("SET", "k", "v", "PX", 300), ("SWAPDB", 0, 7)],
], ids=["shortened", "overwritten", "extended", "renamed", "moved", "swapped"])
def test_a_key_expires_actively_after_its_ttl_or_its_place_has_changed(client, commands):
    client.transaction(commands)
    wait_until(lambda: field(client, "expired_keys") == 1, 20, "active expiry")


def test_the_lag_grows_while_due_keys_stay_and_returns_to_zero(servers):
    with servers.slotwise("--enable-debug-command", "yes") as server, server.client() as client:
        client.must("SET", "later", "v", "EX", 3600)
        assert field(client, "expire_lag_milliseconds") == 0
        client.must("DEBUG", "SET-ACTIVE-EXPIRE", 0)
        client.must("SET", "due", "v", "PX", 1)
        wait_until(lambda: field(client, "expire_lag_milliseconds") > 300, 20, "a lag")
        client.must("DEBUG", "SET-ACTIVE-EXPIRE", 1)
        wait_until(lambda: field(client, "expire_lag_milliseconds") == 0, 20, "the end of the lag")
        assert client.must("DBSIZE") == 1


def test_avg_ttl_is_the_mean_of_all_keys(client):
    client.pipeline([("SET", f"k:{n}", "v", "EX", 1000 if n % 2 else 3000) for n in range(1000)])

    def mean():
        return int(client.must("INFO", "keyspace").split(b"avg_ttl=")[1].split(b",")[0])

    wait_until(lambda: 1_900_000 < mean() <= 2_000_000, 20, "the mean TTL")
