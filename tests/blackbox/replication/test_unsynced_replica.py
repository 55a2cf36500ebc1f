"""An empty replica that has not synced answers reads of keys with MASTERDOWN, instead of claiming that the keys do not exist."""

import signal

import pytest
from replication_kit import starts
from support import ErrorReply, wait_until

NOT_SYNCED = b"MASTERDOWN This replica has no data"
READS = [
    "GET a", "MGET a b c", "EXISTS a", "TTL a", "TYPE a", "DBSIZE", "KEYS *", "SCAN 0", "RANDOMKEY", "SUNION a b", "SORT_RO a", "PFCOUNT a",
    "XREAD BLOCK 0 STREAMS a 0", "JSON.GET a", "BF.EXISTS a b", "TS.MGET FILTER a=b", "TS.QUERYINDEX a=b", "FT.SEARCH index *", "FT._LIST", "VCARD a",
]


def waiting_replica(topology, *options, kind="s4"):
    """A replica whose primary has a key, and postpones the full sync."""
    primary = topology.primary("--repl-diskless-sync-delay", "3600")
    primary.must("SET", "a", 1)
    return primary, topology.node(kind, "--replicaof", "127.0.0.1", str(primary.port), *options)


@pytest.mark.parametrize("kind", ["s1", "s16"])
def test_reads_are_refused_until_the_first_sync(topology, kind):
    primary, replica = waiting_replica(topology, kind=kind)
    with replica.client() as client:
        for read in READS:
            starts(client.call(*read.split()), NOT_SYNCED, read)
        for reply in client.pipeline([("GET", number) for number in range(100)]):
            starts(reply, NOT_SYNCED)
        for command in ("EVAL", "EVAL_RO"):
            starts(client.call(command, "return redis.call('GET', KEYS[1])", 1, "a"), NOT_SYNCED)
        replies = client.pipeline([("MULTI",), ("GET", "a"), ("EXEC",)])
        starts(replies[1], NOT_SYNCED)
        starts(replies[2], b"EXECABORT")
    primary.config(repl_diskless_sync_delay=0)
    replica.wait_up()
    assert replica.must("GET", "a") == b"1"


def test_commands_without_data_work(topology):
    _, replica = waiting_replica(topology)
    for command in ("PING", "INFO", "ROLE", "CONFIG GET port", "PUBLISH channel 1", "CLIENT LIST", "SELECT 0", "EVAL return(1) 0", "SUBSCRIBE channel"):
        replica.must(*command.split())


def test_a_promotion_ends_the_refusal_and_a_demotion_begins_it(topology):
    primary, replica = waiting_replica(topology)
    replica.must("REPLICAOF", "NO", "ONE")
    assert replica.must("GET", "a") is None
    replica.follow(primary)
    starts(replica.call("GET", "a"), NOT_SYNCED)
    replica.must("REPLICAOF", "NO", "ONE")
    replica.must("SET", "own", 1)
    replica.follow(primary)
    assert replica.must("GET", "own") == b"1", "a former primary serves its keys"


def test_a_replica_of_an_empty_primary_serves_without_its_link(topology):
    primary, replica = topology.pair()
    primary.end(signal.SIGKILL)
    wait_until(lambda: not replica.link_up(), 10, "the link to end")
    assert (replica.must("GET", "a"), replica.must("DBSIZE")) == (None, 0)


@pytest.mark.parametrize("appendonly", ["no", "yes"])
def test_only_files_with_keys_count_after_a_restart(topology, appendonly):
    primary, replica = waiting_replica(topology, "--save", "3600 1", "--appendonly", appendonly)
    replica.end()
    starts(replica.start().call("GET", "a"), NOT_SYNCED)
    primary.config(repl_diskless_sync_delay=0)
    replica.wait_up()
    wait_until(lambda: replica.info("persistence")["aof_rewrite_in_progress"] == "0", 10, "the rewrite")
    primary.end(signal.SIGKILL)
    replica.end()
    assert replica.start().must("GET", "a") == b"1"


def test_a_sync_that_fails_after_the_flush_leaves_no_answers(topology):
    _, replica = topology.pair()
    replica.must("REPLICAOF", "NO", "ONE")
    replica.must("SET", "own", 1)
    replica.config(repl_diskless_load="flush-before-load")
    slow = topology.primary("--rdb-key-save-delay", "20000", "--rdbcompression", "no")
    slow.must("DEBUG", "POPULATE", 2000, "key", 20_000)
    replica.follow(slow)
    wait_until(lambda: replica.info("persistence")["loading"] == "1", 20, "the load")
    slow.end(signal.SIGKILL)
    wait_until(lambda: isinstance(reply := replica.call("GET", "key:0"), ErrorReply) and reply.startswith(NOT_SYNCED), 10, "the refusal")
