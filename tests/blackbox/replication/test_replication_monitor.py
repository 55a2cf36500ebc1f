"""A replica reports each command of its primary once: to monitors, in its statistics and as keyspace events."""

from collections import Counter

import pytest
from replication_kit import wait_same_offset

KEYS = [f"key:{number}" for number in range(12)]


def words_until(reader, last):
    """The quoted words of each line that a monitor receives before the one with the argument `last`."""
    lines = iter(lambda: reader.read()[1].decode().split('"')[1::2], ["SET", last, "1"])
    return [words for words in lines if words[0].upper() != "PING"]


@pytest.mark.ends("replica", default=("s1:s1", "s4:s4"), soak=("r:s4", "r:r"))
def test_a_replica_reports_each_command_once(topology):
    primary, replica = topology.pair()
    commands = [
        ["SELECT", "1"], *(["SET", key, "1"] for key in KEYS), ["MSET", *(word for key in KEYS for word in (key, "2"))],
        *(["RENAME", key, f"new:{key}"] for key in KEYS), *(["DEL", f"new:{key}"] for key in KEYS), ["PUBLISH", "channel", "text"], ["FLUSHDB"],
        ["MULTI"], *(["INCR", key] for key in KEYS), ["EXEC"],
    ]
    with primary.client() as client, replica.client() as admin, replica.client() as monitor, replica.client() as subscriber:
        client.must("SET", "first", 1)
        wait_same_offset(primary, replica)
        admin.must("CONFIG", "SET", "notify-keyspace-events", "EA")
        admin.must("CONFIG", "RESETSTAT")
        subscriber.must("PSUBSCRIBE", "__keyevent@1__:*")
        monitor.must("MONITOR")
        for command in [*commands, ["SET", "last", "1"]]:
            client.must(*command)
        assert words_until(monitor, "last") == commands

        events = Counter(event.decode().partition(":")[2] for _, _, event, _ in events_until(subscriber, b"last"))
        assert events == {"set": 2 * len(KEYS), **dict.fromkeys(("rename_from", "rename_to", "del", "incrby"), len(KEYS))}
        wait_same_offset(primary, replica)
        stats = admin.must("INFO", "commandstats").decode()
        for name, calls in Counter(command[0].lower() for command in [*commands, ["SET"]]).items():
            assert f"cmdstat_{name}:calls={calls}," in stats


def events_until(subscriber, key):
    """The keyspace events before that of `key`."""
    while (message := subscriber.read()[0].value())[-1] != key:
        yield message
