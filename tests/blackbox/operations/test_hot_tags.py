"""INFO names the hot hash tags that share a shard."""

import binascii
import itertools
import re

import pytest
from support import wait_until

pytestmark = pytest.mark.shards(4)

QUEUES = [b"queue-%d-high" % number for number in range(4)]


def shard_of(tag):
    return binascii.crc_hqx(tag, 0) % 16


def hot_tags(client):
    lines = re.findall(rb"hot_tag_\d+:shard=(\d+),requests_per_sec=[1-9]\d*(?:,tag=\{(.*)\})?\r\n", client.must("INFO", "execution"))
    return sorted((int(shard), tag) for shard, tag in lines)


def test_info_names_the_queues_that_share_a_shard(servers):
    shard, jobs = shard_of(QUEUES[0]), itertools.count()
    odd = next(tag for number in itertools.count() if shard_of(tag := b"a,b=\r\n%d" % number) == shard)
    alone = next(tag for number in itertools.count() if shard_of(tag := b"alone%d" % number) != shard)
    expected = sorted((shard, tag) for tag in [*QUEUES, rb"a\x2cb\x3d\x0d\x0a" + odd[6:]])
    with servers.slotwise(shards=16) as server, server.client() as client:
        def after_load():
            # No single key is hot, and neither are the tags of users.
            for job in itertools.islice(jobs, 50):
                scripts = [("EVAL", "return 1", 1, b"{%s}:%d" % (tag, job)) for tag in QUEUES[:2]]
                client.pipeline(scripts + [("GET", b"{%s}:%d" % (tag, job)) for tag in [*QUEUES[2:], odd, alone, b"user%d" % job]])
            return hot_tags(client)

        wait_until(lambda: after_load() == expected, 60, "the hot tags")
        client.must("ACL", "SETUSER", "default", "-hotkeys")
        wait_until(lambda: after_load() == [(shard, b"")] * len(expected), 60, "hot tags without names")
