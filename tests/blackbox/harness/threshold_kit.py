"""Helpers for the tests that cross a size threshold: a comparison with Redis, and a snapshot that waits for the test's writes."""

import binascii
import contextlib
import itertools

from dataset_kit import difference
from process_kit import info_number
from support import wait_until

#: The arguments of a server whose snapshots a test can hold and reload.
RELOADABLE = ("--enable-debug-command", "yes", "--save", "")
#: A delay for each key that outlasts any test.
HOLD_MICROSECONDS = 2_000_000_000


class Twins:
    """One connection to Slotwise and one to Redis, which get the same commands and must give the same replies."""

    def __init__(self, tested, reference):
        self.tested = tested
        self.reference = reference

    def pipeline(self, commands):
        """Returns the common replies."""
        replies = self.tested.pipeline(commands)
        expected_replies = self.reference.pipeline(commands)
        for command, reply, expected in zip(commands, replies, expected_replies):
            is_same = reply == expected
            assert is_same, f"{str(command)[:200]}:\n{difference(reply, expected)}"
        return replies

    def call(self, *command):
        return self.pipeline([command])[0]


def repeat(client, count, lua_arguments):
    """Runs `redis.call(lua_arguments)` for each n from 1 to `count`. A script is much quicker than a pipeline from Python."""
    client.must("EVAL", f"for n = 1, {count} do redis.call({lua_arguments}) end", 0)


def flatten(pairs):
    return [item for pair in pairs for item in pair]


@contextlib.contextmanager
def snapshot_in_progress(client):
    """Starts BGSAVE, and keeps it from ending before the `with` body has. The server needs the arguments RELOADABLE."""
    client.must("CONFIG", "SET", "rdb-key-save-delay", HOLD_MICROSECONDS)
    client.must("BGSAVE")
    yield
    assert info_number(client, "persistence", "rdb_bgsave_in_progress") == 1
    client.must("CONFIG", "SET", "rdb-key-save-delay", 0)
    wait_until(lambda: info_number(client, "persistence", "rdb_bgsave_in_progress") == 0, 30, "the end of the snapshot")
    assert b"rdb_last_bgsave_status:ok" in client.must("INFO", "persistence")


def key_on_shard(shard, shards):
    """A key of this shard. It is a hash tag, so all keys that begin with it are on the same shard."""
    return next(f"{{{tag}}}" for tag in itertools.count() if binascii.crc_hqx(b"%d" % tag, 0) % 16384 % shards == shard)


def clients_on_core(stack, server, core, count):
    """Connects until `count` clients are on this core, and returns those. `stack` closes them all. The server needs `move-clients no`."""
    clients = (stack.enter_context(server.client()) for _ in itertools.count())
    on_core = (client for client in clients if b"io-thread=%d" % core in client.must("CLIENT", "INFO").split())
    return list(itertools.islice(on_core, count))
