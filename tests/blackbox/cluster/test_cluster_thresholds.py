"""Cluster nodes with more keys, definitions, migrations or unsent packets than they handle in one step or accept."""

import pytest
from cluster_kit import ask, field, is_ok, kill, node_id
from migration_kit import REDIS, form, key, start_and_hold
from support import ErrorReply, readable, wait_until


def test_clusterscan_with_a_count_over_8192_returns_each_key_once(clusters):
    [node] = form(clusters, "s")
    with node.client() as client:
        client.must("DEBUG", "POPULATE", 20_000)
        pages = []
        cursor = b"0"
        while not pages or cursor != b"0":
            cursor, keys = client.must("CLUSTERSCAN", cursor, "COUNT", 1_000_000)
            pages.append(keys)
    assert max(map(len, pages)) < 9000
    assert sorted(name for page in pages for name in page) == sorted(b"key:%d" % number for number in range(20_000))


@pytest.mark.parametrize("length", [255, 256])
def test_a_node_with_a_long_name_restarts_and_stays_in_its_cluster(clusters, length):
    named, other = form(clusters, "ss")
    hostname = "h" * 255
    assert isinstance(ask(named, "CONFIG", "SET", "cluster-announce-hostname", hostname + "h"), ErrorReply)
    assert ask(named, "CONFIG", "SET", "cluster-announce-human-nodename", "n" * length, "cluster-announce-hostname", hostname) == b"OK"
    wait_until(lambda: hostname.encode() in ask(other, "CLUSTER", "NODES"), 20, "a packet with both names")
    for node in (named, other):
        assert ask(node, "CLUSTER", "SAVECONFIG") == b"OK"
        kill(node)
    for node in (named, other):
        node.start()
    wait_until(lambda: is_ok(named) and is_ok(other), 20, "a cluster that works")


def test_a_node_runs_at_most_64_migrations(clusters):
    source, target = form(clusters, "ss")
    target_id = node_id(target)

    def migrate_slots(slots):
        return ask(source, "CLUSTER", "MIGRATESLOTS", *(word for slot in slots for word in ("SLOTSRANGE", slot, slot, "NODE", target_id)))

    for slot in range(65):
        assert ask(source, "SET", key(slot), slot) == b"OK"
    assert isinstance(migrate_slots(range(65)), ErrorReply)
    with target.suspended():
        assert migrate_slots(range(64)) == b"OK"
        assert isinstance(migrate_slots([64]), ErrorReply)
        assert ask(source, "CLUSTER", "CANCELSLOTMIGRATIONS") == b"OK"
    assert migrate_slots([64]) == b"OK"
    wait_until(lambda: ask(target, "GET", key(64)) == b"64", 30, "the migration")
    assert [ask(source, "GET", key(slot)) for slot in range(64)] == [b"%d" % slot for slot in range(64)]


def test_a_new_node_gets_more_than_32_search_definitions(clusters):
    [first] = form(clusters, "s")
    names = [b"index%02d" % number for number in range(50)]
    for name in names:
        assert ask(first, "FT.CREATE", name, "SCHEMA", "t", "TEXT") == b"OK"
        assert ask(first, "FT.ALIASADD", b"alias of " + name, name) == b"OK"
    second = clusters.node()
    ask(second, "CLUSTER", "MEET", "127.0.0.1", first.port)
    wait_until(lambda: all(ask(second, "FT.ALIASLIST", name) == [b"alias of " + name] for name in names), 20, "the definitions")
    assert sorted(ask(second, "FT._LIST")) == names


def test_a_query_gets_megabytes_of_documents_from_another_node(clusters):
    near, far = form(clusters, "ss")
    assert ask(near, "FT.CREATE", "idx", "SCHEMA", "n", "NUMERIC") == b"OK"
    expected = [10]
    for number in range(10):
        name = key(16_383, number).encode()
        body = b"%d" % number * 300_000
        assert ask(far, "HSET", name, "n", number, "body", body) == 2
        expected += [name, [b"body", body]]
    assert ask(near, "FT.SEARCH", "idx", "*", "SORTBY", "n", "RETURN", 1, "body", "TIMEOUT", 0) == expected


@pytest.mark.shards(1)
def test_a_pattern_searches_its_first_200_terms_on_a_node_that_hides_imported_keys(clusters):
    source, target = form(clusters, "ss")
    assert ask(source, "FT.CREATE", "idx", "SCHEMA", "t", "TEXT") == b"OK"
    # Every third document is in a slot that is being imported, so the target has it too.
    names = [key(16_383 if number % 3 else 0, number) for number in range(900)]
    with source.client() as on_source, target.client() as on_target:
        for number, name in enumerate(names):
            (on_target if number % 3 else on_source).must("HSET", name, "t", f"word{number:03}")
    start_and_hold(REDIS, source, target)
    total, *found = ask(target, "FT.SEARCH", "idx", "word*", "NOCONTENT", "LIMIT", 0, 1000, "TIMEOUT", 0)
    assert total == 200
    assert sorted(name.decode() for name in found) == sorted(names[:200])


@pytest.mark.shards(2, "2-tls")
def test_messages_that_wait_for_a_stalled_node_arrive_in_order(clusters):
    """With TLS, the waiting packets are encrypted together, up to 64 KB at a time."""
    sender, receiver = form(clusters, "ss")
    messages = [b"%04d" % number * 2500 for number in range(1500)]
    with sender.client() as publisher, receiver.client() as subscriber:
        subscriber.must("SUBSCRIBE", "channel")
        with receiver.suspended():
            for message in messages:
                publisher.must("PUBLISH", "channel", message)
        for message in messages:
            assert subscriber.read()[0].value()[2] == message


def test_a_link_is_closed_when_its_unsent_packets_exceed_the_limit(clusters):
    sender, receiver = form(clusters, "ss", ["--cluster-link-sendbuf-limit", "1mb"])

    def closed_links():
        return int(field(sender, "total_cluster_links_buffer_limit_exceeded", ("CLUSTER", "INFO")))

    with sender.client() as publisher, receiver.client() as subscriber:
        assert closed_links() == 0
        with receiver.suspended():
            wait_until(lambda: publisher.must("PUBLISH", "lost", "x" * 500_000) == 0 and closed_links() > 0, 20, "the link to close")
        subscriber.must("SUBSCRIBE", "channel")
        wait_until(lambda: publisher.must("PUBLISH", "channel", "again") == 0 and readable(subscriber), 20, "a new link")
        assert subscriber.read()[0].value()[2] == b"again"
