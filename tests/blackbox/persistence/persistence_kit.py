"""Data directories that outlive servers, and the servers and tools that work in them."""

import glob
import os
import resource
import shutil
import signal
import subprocess
import tarfile
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from pathlib import Path

import programs
import pytest
from support import ROOT, default_slotwise, readable, scratch_root, wait_until

AOF = ("--appendonly", "yes")
DEBUG = ("--enable-debug-command", "yes")
# Redis's forms without listpacks, lists of single elements, compressed inner nodes.
LOOSE = (
    "--hash-max-listpack-entries", "0", "--zset-max-listpack-entries", "0", "--set-max-intset-entries", "0",
    "--list-max-listpack-size", "2", "--list-compress-depth", "1",
)
HOLD_US = 2_000_000_000  # a delay that outlasts any test
#: The disk is "full" for every file that would grow beyond this size. Manifests and the server's log stay below it.
FILE_BYTES_MAX = 60_000


def unpack_release(manifest_version, directory):
    """Unpacks the files that an earlier release wrote."""
    os.makedirs(directory, exist_ok=True)
    with tarfile.open(ROOT / f"tests/blackbox/stored/version-{manifest_version}.tar.xz") as archive:
        archive.extraction_filter = getattr(tarfile, "data_filter", None)  # Debian 12's Python has no filters
        archive.extractall(directory)


class Place:
    """A directory that outlives servers."""

    def __enter__(self):
        self.path = tempfile.mkdtemp(prefix="persistence-", dir=scratch_root())
        self.file = os.path.join(self.path, "dump.rdb")
        return self

    def __exit__(self, *_):
        shutil.rmtree(self.path, ignore_errors=True)

    def args(self, *more):
        return ("--dir", self.path, *more)

    def names(self):
        return sorted(name for name in os.listdir(self.path) if not name.endswith(".log"))


def start(servers, place, *more, shards=None):
    return servers.slotwise(*place.args(*more), shards=shards).start()


def kill(server):
    """SIGKILL. The server keeps its port and its log, and can be started again."""
    server.process.kill()
    server.process.wait()


def killed(server):
    server.stop(signal.SIGKILL)


@contextmanager
def running(servers, place, *more, shards=None):
    """A server that ends with SHUTDOWN NOSAVE: cleanly, and without replacing the snapshot that the test looks at."""
    server = start(servers, place, *more, shards=shards)
    yield server
    with server.client() as client, suppress(ConnectionError):
        client.call("SHUTDOWN", "NOSAVE")
    assert server.process.wait(60) == 0, server.log_tail()
    server.stop()


@contextmanager
def until_sigterm(server):
    """Starts a server, and ends it as an operator does unless the test has killed it."""
    yield server.start()
    server.stop()


def redis(servers, place, *more):
    """Redis 7, not yet started. It saves only when told to, and never postpones an AOF write for a pending fsync."""
    return servers.redis7(*place.args(*DEBUG, "--save", "", "--appendfsync", "no", *more))


def refusal(server):
    """What a server says that must not start."""
    with pytest.raises(RuntimeError, match=r"exit status 1\)") as error:
        server.start()
    return str(error.value)


@contextmanager
def in_threads(server, *jobs):
    """Runs each job(stop) on a thread, and yields their futures. If the test fails, killing the server ends them."""
    stop = threading.Event()
    with ThreadPoolExecutor(len(jobs)) as pool:
        futures = [pool.submit(job, stop) for job in jobs]
        try:
            yield futures
        except BaseException:
            kill(server)
            raise
        finally:
            stop.set()
        for future in futures:
            future.result()


@contextmanager
def failing_fsync(server, scratch, *options):
    # If strace ends during an injection, the server sees the result of the substituted call: 0 from getuid, instead of ENOSYS.
    fail = ["-f", "-o", scratch / "trace", "-e", "trace=fdatasync", "-e", "inject=fdatasync:error=ENOSPC:syscall=getuid", "-p", str(server.pid)]
    with subprocess.Popen([programs.require("strace"), *fail, *options], stderr=subprocess.PIPE) as tracer:
        try:
            assert b"attached" in tracer.stderr.readline()
            yield
        finally:
            tracer.kill()


def set_full(server, is_full):
    _, hard = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.prlimit(server.pid, resource.RLIMIT_FSIZE, (FILE_BYTES_MAX if is_full else hard, hard))


def large_value():
    return os.urandom(FILE_BYTES_MAX + 10_000)


def fail_append(server, *request):
    """Sends a write that does not fit on the full disk, and returns the client that waits for its reply."""
    def reports_error():
        # With `appendfsync always`, an INFO that arrives with the write waits too.
        with suppress(TimeoutError), server.client(timeout=1) as client:
            return info(client, "aof_last_write_status") == "err"
        return False

    writer = server.client()
    writer.send(*request)
    wait_until(reports_error, 20, "the append to fail")
    return writer


def is_stored(writer, observer, *request):
    """Sends a write. Returns False if its append has failed, so that its reply waits."""
    writer.send(*request)
    wait_until(lambda: readable(writer, 0.05) or info(observer, "aof_last_write_status") == "err", 20, "a reply or a failed append")
    return readable(writer) and bool(writer.read())


def terminate(server):
    """SIGTERM. Returns the exit status."""
    server.process.terminate()
    return server.process.wait(60)


def info(client, name):
    for line in client.must("INFO", "persistence").decode().splitlines():
        if line.startswith(name + ":"):
            return line.split(":", 1)[1]
    return None


def rewritten(client):
    fields = ("aof_rewrite_scheduled", "aof_rewrite_in_progress")
    return wait_until(lambda: all(info(client, field) == "0" for field in fields), 20, "the end of a rewrite")


def stall_rewrite(server):
    """Returns when all shards have switched to their next file. The bases wait until rdb-key-save-delay is reset."""
    def started():
        return Path(server.log_path).read_bytes().count(b"rewriting started")

    before = started()
    with server.client() as client:
        client.must("CONFIG", "SET", "rdb-key-save-delay", HOLD_US)
        client.must("BGREWRITEAOF")
    wait_until(lambda: started() > before, 20, "the rewrite to start")


def instant():
    """A time after all acknowledged writes and before all later ones. The margins cover the millisecond resolution."""
    chosen = time.time() + 0.003
    wait_until(lambda: time.time() > chosen + 0.003, 10, "the clock to advance")
    return f"{chosen:.3f}"


def files(directory, pattern):
    return sorted(glob.glob(os.path.join(directory, "appendonlydir", pattern)))


def tool(*words, answer=""):
    path = os.path.join(os.path.dirname(default_slotwise()), "slotwise-dump")
    return subprocess.run([path, *words], input=answer, capture_output=True, text=True, timeout=120)


def succeeds(*words):
    """Runs slotwise-dump, which must succeed."""
    done = tool(*map(str, words))
    assert done.returncode == 0, done.stderr
    return done


def fails(*words):
    """Runs slotwise-dump, which must refuse, and returns its error."""
    done = tool(*map(str, words))
    assert done.returncode in (1, 2), done.stdout + done.stderr
    return done.stderr


def redis_check(kind, file):
    """Redis 7's redis-check-rdb or redis-check-aof accepts the file."""
    program = programs.require(os.path.join(os.path.dirname(programs.peer("r")), f"redis-check-{kind}"))
    done = subprocess.run([program, file], capture_output=True, text=True, errors="replace", timeout=120)
    assert done.returncode == 0 and (kind != "rdb" or "RDB looks OK" in done.stdout), f"{program} {file}: {done.stdout[-600:]}"
