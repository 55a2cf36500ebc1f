"""With `appendfsync always`, requests wait while the disk is full, and complete when it has space."""

import contextlib
import resource
import subprocess
from pathlib import Path

import programs
import pytest
from persistence_kit import AOF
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


@contextlib.contextmanager
def failing_fsync(server, scratch):
    # If strace ends during an injection, the server sees the result of the substituted call: 0 from getuid, instead of ENOSYS.
    fail = ["-f", "-o", scratch / "trace", "-e", "trace=fdatasync", "-e", "inject=fdatasync:error=ENOSPC:syscall=getuid", "-p", str(server.pid)]
    with subprocess.Popen([programs.require("strace"), *fail], stderr=subprocess.PIPE) as tracer:
        try:
            assert b"attached" in tracer.stderr.readline()
            yield
        finally:
            tracer.kill()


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
                logs = [path for path in Path(server.dir).glob("appendonlydir/*.aof") if value in path.read_bytes()]
                with logs[0].open("r+b") as file:
                    file.seek(file.read().index(value))
                    file.write(bytes(len(value)))
                wait_until(lambda log=logs[0]: log.read_bytes().count(0) == 0, 10, "the repair")
                assert not readable(writer)
            assert writer.read()[0].value() == b"OK"
            wait_until(lambda: writer.call("SET", "other", 1) == b"OK", 10, "writes to resume")
    server.process.kill()
    server.process.wait()
    with server.start().client() as client:
        assert client.call("MGET", *KEYS) == [b"third"] * 4


@pytest.mark.shards(4)
def test_a_failed_write_is_retried_while_a_transaction_holds_its_shard(servers):
    """The script gets all shards, and then waits for the MSET to be logged on them."""
    server = servers.slotwise(*ALWAYS).start()
    limits = resource.getrlimit(resource.RLIMIT_FSIZE)
    with server.client() as writer, server.client() as reader:
        writer.must(*mset("x" * 100_000))
        resource.prlimit(server.pid, resource.RLIMIT_FSIZE, (100_000, limits[1]))
        writer.send(*mset("new"))
        wait_until(lambda: "Error writing to the AOF" in server.log_tail(), 10, "the failed write")
        reader.send("EVAL_RO", "return redis.call('MGET', unpack(KEYS))", 4, *KEYS)
        assert not readable(reader, 0.3) and not readable(writer)
        resource.prlimit(server.pid, resource.RLIMIT_FSIZE, limits)
        assert writer.read()[0].value() == b"OK"
        assert reader.read()[0].value() == [b"new"] * 4
