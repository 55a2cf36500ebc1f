"""The merge of the shards' streams when the control thread has fallen behind. Its work is counted in `replication/merge.rs`."""

import pytest
from replication_kit import equal_digest, wait_same_offset

LISTS = [f"list:{number}" for number in range(16)]


def occupy_control_thread(client):
    """Sends a command that takes the control thread some tenths of a second, and leaves its reply unread."""
    client.send("ACL", "SETUSER", "busy", "reset", *[f"~pattern:{number}:*" for number in range(12000)])


@pytest.mark.ends("both", default=("s2:s2", "s16:s2"), soak=("s2:r", "s16:s16"))
def test_replication_catches_up_with_pipelined_cross_shard_moves(topology):
    primary, replica = topology.pair()
    moves = [("LMOVE", LISTS[at % 16], LISTS[(at + 1) % 16], "LEFT", "RIGHT") for at in range(800)]
    with primary.client() as admin, primary.client() as client:
        client.must("RPUSH", LISTS[0], *"abcdefgh")
        occupy_control_thread(admin)
        for _ in range(40):
            client.pipeline(moves)
        offset = int(primary.info()["master_repl_offset"])
        assert offset > 40 * len(moves) * len("LMOVE"), "INFO covers all acknowledged writes"
        assert admin.read()[1] == b"+OK\r\n"
    wait_same_offset(primary, replica)
    equal_digest(primary, replica)
    assert primary.stat("sync_full") == 1


@pytest.mark.ends("both", default=("s2:s1",), soak=("s4:r",))
def test_writes_keep_their_order_and_wait_covers_them_when_the_queues_overflow(topology):
    primary, replica = topology.pair()
    keys = [f"key:{number}" for number in range(1500)]
    with primary.client() as admin, primary.client() as client, replica.client() as monitor:
        monitor.must("MONITOR")
        occupy_control_thread(admin)
        for key in keys:
            client.must("SET", key, "value")
        assert client.call("WAIT", 1, 0) == 1
        assert replica.call("DBSIZE") == len(keys)
        applied = []
        while len(applied) < len(keys):
            applied += [word for word in monitor.read()[1].decode().split('"') if word.startswith("key:")]
        assert applied == keys
        assert admin.read()[1] == b"+OK\r\n"


@pytest.mark.ends("both", default=("s2:s1",), soak=("s16:r",))
def test_a_primary_that_is_demoted_while_its_stream_is_behind_follows_its_new_primary(topology, size):
    old, _ = topology.pair()
    new = topology.primary()
    with old.client() as client:
        client.must("SET", "large", "x" * (4 << 20))
        # Each command records the whole value, so 9 cause backpressure and 512 overflow the stream.
        count = size(17, 513)
        rewrite = ("EVAL", "redis.call('SET', KEYS[1], redis.call('GET', KEYS[1]))", 1, "large")
        client.transaction([*[rewrite] * count, ("REPLICAOF", "127.0.0.1", new.port)])
    old.wait_up()
    assert ("fell behind the replication stream" in old.log()) == (count >= 512)
    with new.client() as client:
        client.pipeline([("RPUSH", name, "element") for name in LISTS])
    wait_same_offset(new, old)
    equal_digest(new, old)
