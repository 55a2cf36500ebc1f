"""With `appendfsync always`, requests wait while the disk is full, and complete when it has space."""

import contextlib
import re
import resource
from pathlib import Path

import pytest
from persistence_kit import AOF, failing_fsync
from support import readable, wait_until

ALWAYS = (*AOF, "--appendfsync", "always", "--save", "")
#: One key for each of four shards.
KEYS = list("abcd")


def mset(value):
    return ("MSET", *(word for key in KEYS for word in (key, value)))


def refuses_writes(server):
    with contextlib.suppress(TimeoutError), server.client(timeout=1) as client:
        return client.call("PING").startswith(b"MISCONF")
    return False


def drop(path, value):
    """Zeroes a value in a file, as the kernel may after a failed fsync."""
    with path.open("r+b") as file:
        for found in re.finditer(value, file.read()):
            file.seek(found.start())
            file.write(bytes(len(value)))


@pytest.mark.root
@pytest.mark.shards("1-epoll", "4-epoll")
def test_data_that_a_failed_fsync_has_dropped_is_written_again(servers, scratch):
    server = servers.slotwise(*ALWAYS).start()
    with server.client() as writer:
        writer.must(*mset("first"))
        for value in (b"second", b"third"):
            with failing_fsync(server, scratch):
                writer.send(*mset(value))
                wait_until(lambda: refuses_writes(server), 10, "MISCONF")
                journals = list(Path(server.dir).glob("appendonlydir/*.journal"))
                for path in journals:
                    drop(path, value)
                wait_until(lambda paths=journals, value=value: any(value in it.read_bytes() for it in paths), 10, "the repair")
                assert not readable(writer)
            assert writer.read()[0].value() == b"OK"
            wait_until(lambda: writer.call("SET", "other", 1) == b"OK", 10, "writes to resume")
    server.process.kill()
    server.process.wait()
    with server.start().client() as client:
        assert client.call("MGET", *KEYS) == [b"third"] * 4


@pytest.mark.root
@pytest.mark.shards("1-epoll")
def test_a_log_whose_fsync_has_failed_is_repaired_from_the_journal(servers, scratch):
    server = servers.slotwise(*ALWAYS).start()
    [log] = Path(server.dir).glob("appendonlydir/*.aof")
    with failing_fsync(server, scratch, "-P", log):
        server.client().must("SET", "key", "value")
        wait_until(lambda: refuses_writes(server), 10, "MISCONF")
        drop(log, b"value")
        wait_until(lambda: b"value" in log.read_bytes(), 10, "the repair")
    wait_until(lambda: not refuses_writes(server), 10, "writes to resume")


@pytest.mark.shards(4)
def test_a_script_that_reads_a_failed_write_waits_for_its_retry(servers):
    server = servers.slotwise(*ALWAYS).start()
    limits = resource.getrlimit(resource.RLIMIT_FSIZE)
    with server.client() as writer, server.client() as reader:
        writer.must(*mset("x" * 100_000))
        wait_until(lambda: b"mem_aof_buffer:0" in writer.must("INFO", "memory"), 10, "the journal's write-back")
        resource.prlimit(server.pid, resource.RLIMIT_FSIZE, (100_000, limits[1]))
        writer.send(*mset("new" * 50_000))
        wait_until(lambda: "Error writing to the AOF" in server.log_tail(), 10, "the failed write")
        reader.send("EVAL_RO", "return redis.call('MGET', unpack(KEYS))", 4, *KEYS)
        assert not readable(reader, 0.3) and not readable(writer)
        resource.prlimit(server.pid, resource.RLIMIT_FSIZE, limits)
        assert writer.read()[0].value() == b"OK"
        assert reader.read()[0].value() == [b"new" * 50_000] * 4
