"""Start a server, speak to it, stop it: what every client-side suite and the bench stand on.

Only the standard library is used. The RESP client is our own, because the suites compare exact bytes and no library
hands those over. Invariants: a server is ended by its process id and never by name, it listens on loopback only, its
files live in a temporary directory that goes with it, and every wait has a bound.
"""

import contextlib
import os
import re
import resource
import select
import shutil
import signal
import socket
import subprocess
import tempfile
import threading
import time
from pathlib import Path

from ports import free_port

ROOT = Path(__file__).resolve().parents[3]
CRASH = re.compile(rb"panicked at|ERROR: \w+Sanitizer")
FATAL_SIGNALS = (signal.SIGSEGV, signal.SIGBUS, signal.SIGILL, signal.SIGFPE, signal.SIGABRT)
START_SECONDS_MAX = 60.0
STOP_SECONDS_MAX = 60.0
WAIT_SECONDS_MIN = 60.0  # a wait only detects a hang, so it must hold on a loaded machine
TLS = None  # a tls_kit.Everywhere while all servers and clients of a test use TLS
SERVERS = []  # every server created since the current test began
EXTRA_ARGUMENTS = []  # for every server; empty in tests, which use default settings


def end_all(*_):
    """Kills all servers when the run is terminated."""
    for server in SERVERS:
        if server.alive():
            server.process.kill()
    os._exit(128 + signal.SIGTERM)


if threading.current_thread() is threading.main_thread():
    signal.signal(signal.SIGTERM, end_all)


def default_slotwise():
    """Path of the server under test: $SLOTWISE (which pytest sets), else the quick build, else the release build."""
    named = os.environ.get("SLOTWISE")
    if named:
        return named
    quick = ROOT / "target" / "quick" / "slotwise"
    return str(quick if quick.exists() else ROOT / "target" / "release" / "slotwise")


def scratch_root():
    """The directory under which all temporary directories are made: target/tmp of this checkout."""
    path = ROOT / "target" / "tmp"
    path.mkdir(parents=True, exist_ok=True)
    return path




class Server:
    """One server process. `command` may hold {port}, {socket} and {dir}; use `slotwise()` or `redis()` to make one."""

    def __init__(self, name, command, cpus=None, env=None):
        self.name = name
        self.port = free_port()
        self.dir = tempfile.mkdtemp(prefix=f"{name}-", dir=scratch_root())
        # A socket path is at most 107 bytes, and a checkout may lie deep: so it stands in the system's own place.
        self.socket_dir = tempfile.mkdtemp(prefix="sw-")  # removed by stop()
        self.socket_path = os.path.join(self.socket_dir, "s")
        places = {"port": str(self.port), "socket": self.socket_path, "dir": self.dir}
        self.command = [fill(word, places) for word in command]
        self.cpus = cpus
        self.env = env
        self.log_path = os.path.join(self.dir, "server.log")
        self.process = None
        self.login = ()  # what client() says after AUTH, where the server wants it
        self.may_crash = False  # set by a test that provokes a panic or a fatal signal
        self.final_log = ""  # the log's tail, kept after stop() has removed the file
        self.crash = None  # the crash report found by stop()
        SERVERS.append(self)

    def start(self):
        """Starts the process and waits until it answers PING; raises RuntimeError with the log's end if it does not."""
        environment = dict(os.environ, **(self.env or {}))
        raise_file_limit()
        pin = None if self.cpus is None else lambda: os.sched_setaffinity(0, self.cpus)  # without it, Popen can use vfork
        with open(self.log_path, "ab") as log:
            self.process = subprocess.Popen(
                self.command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, cwd=self.dir,
                env=environment, preexec_fn=pin, start_new_session=True,
            )
        limit = time.monotonic() + START_SECONDS_MAX
        while time.monotonic() < limit:
            if self.process.poll() is not None:
                break
            try:
                with self.client(timeout=2.0) as client:
                    if client.call("PING") == b"PONG":
                        return self
            except (OSError, ConnectionError):
                pass
            time.sleep(0.01)
        tail = self.log_tail()
        status = self.process.poll()
        self.stop()
        raise RuntimeError(f"{self.name} did not start (exit status {status}): {' '.join(self.command)}\n{tail}")

    def log_tail(self, lines=30):
        """The last lines the server wrote; if it panicked, the first ones from there on, which say where and why."""
        try:
            with open(self.log_path, "rb") as log:
                written = log.read().splitlines()
            panic = next((at for at, line in enumerate(written) if CRASH.search(line)), None)
            shown = written[-lines:] if panic is None else written[panic:panic + lines]
            return b"\n".join(shown).decode("utf-8", "replace")
        except OSError:
            return self.final_log

    def alive(self):
        """Whether the process still runs."""
        return self.process is not None and self.process.poll() is None

    @property
    def pid(self):
        return self.process.pid

    def suspend(self):
        """Sends SIGSTOP and waits until every thread has stopped. Until then the server can still answer requests."""
        self.process.send_signal(signal.SIGSTOP)

        def states():
            return {text.rsplit(")", 1)[1].split()[0] for text in of_threads(self.pid, "stat")}
        wait_until(lambda: states() == {"T"}, 5, "the threads to stop")

    def resume(self):
        self.process.send_signal(signal.SIGCONT)

    @contextlib.contextmanager
    def suspended(self):
        try:
            self.suspend()
            yield
        finally:
            self.resume()

    def client(self, resp=2, timeout=WAIT_SECONDS_MIN, unix=False):
        """A new connection to this server."""
        address = self.socket_path if unix else ("127.0.0.1", self.port)
        client = Client(address, timeout=timeout, resp=resp)
        if self.login:
            client.must("AUTH", *self.login)
        return client

    def stop(self, number=signal.SIGTERM):
        """Ends the process (with this signal, then SIGKILL) and removes its directory. Returns its exit status."""
        status = None
        if self.process is not None:
            if self.process.poll() is None:
                self.process.send_signal(number)
                try:
                    self.process.wait(STOP_SECONDS_MAX)
                except subprocess.TimeoutExpired:
                    self.process.kill()
                    self.process.wait(STOP_SECONDS_MAX)
            status = self.process.returncode
            self.final_log = self.log_tail()
            if CRASH.search(self.final_log.encode()) or -status in FATAL_SIGNALS:
                self.crash = f"{self.name} crashed (exit status {status}):\n{self.final_log}"
        shutil.rmtree(self.dir, ignore_errors=True)
        shutil.rmtree(self.socket_dir, ignore_errors=True)
        return status

    def __enter__(self):
        return self.start()

    def __exit__(self, *_):
        self.stop(signal.SIGKILL)  # a graceful shutdown would save a snapshot that nobody reads


def fill(word, places):
    """Replaces {port}, {socket} and {dir}; other braces stay as they are."""
    for name, value in places.items():
        word = word.replace("{" + name + "}", value)
    return word




def common_arguments():
    """Where a server listens and keeps its files. Every other setting has its default."""
    listen = ["--port", "{port}"] if TLS is None else ["--port", "0", "--tls-port", "{port}", *TLS.arguments]
    return [*listen, "--bind", "127.0.0.1", "--dir", "{dir}", "--unixsocket", "{socket}", *EXTRA_ARGUMENTS]


def secured(connection, is_server=False):
    """A connection that has been made, over TLS if all speak it."""
    if TLS is None:
        return connection
    return (TLS.server if is_server else TLS.client).wrap_socket(connection, server_side=is_server)




def slotwise(path=None, shards=1, extra=(), cpus=None, name="slotwise"):
    """A Slotwise server, not yet started. $SLOTWISE_OPTIONS come before `extra`: `--io-backend epoll` for example."""
    binary = path or default_slotwise()
    binary = os.path.abspath(binary) if os.sep in binary else binary
    number = [] if shards is None else ["--shards", str(shards)]  # `None`: as many as it chooses itself
    own = [] if is_redis(binary) else [*number, *os.environ.get("SLOTWISE_OPTIONS", "").split()]
    return Server(name, [binary, *common_arguments(), *own, *extra], cpus=cpus)


def redis(path="redis-server", extra=(), cpus=None, name="redis"):
    """A redis-server, not yet started: the reference."""
    return Server(name, [path, *common_arguments(), *extra], cpus=cpus)


def is_redis(binary):
    """Whether the path names redis-server itself, so that every suite can be proved against the reference."""
    return re.match(r"redis\d*-server", os.path.basename(binary)) is not None


def raise_file_limit():
    """Lifts the soft limit of open files to the hard one: thousands of connections are part of the work."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    wanted = hard if hard != resource.RLIM_INFINITY else 65536
    if soft < wanted:
        resource.setrlimit(resource.RLIMIT_NOFILE, (min(wanted, 65536), hard))


def of_threads(pid, file):
    """The text of /proc/PID/task/THREAD/FILE for each thread that still runs: one may end while the others are read."""
    for task in os.listdir(f"/proc/{pid}/task"):
        try:
            yield Path(f"/proc/{pid}/task/{task}/{file}").read_text().strip()
        except OSError:
            continue


def ready_sockets(sockets, seconds, event=select.POLLIN):
    """Those of `sockets` that are ready within `seconds`. Unlike select(), poll() accepts descriptors above 1023."""
    poller = select.poll()
    for sock in sockets:
        poller.register(sock, event)
    ready = dict(poller.poll(1000 * seconds))
    return [sock for sock in sockets if sock.fileno() in ready]


def readable(client, seconds=0.0):
    """Whether something comes for a client within so long."""
    return bool(ready_sockets([client.socket], seconds))


def wait_until(condition, seconds, what):
    """Polls `condition` and returns its first true value.

    `seconds` is a generous estimate for an idle machine. TimeoutError is raised after four times that, and never before
    WAIT_SECONDS_MIN.
    """
    began = time.monotonic()
    seconds = max(seconds * 4, WAIT_SECONDS_MIN)
    while not (value := condition()):
        waited = time.monotonic() - began
        if waited > seconds:
            raise TimeoutError(f"after {seconds} s still waiting for {what}")
        time.sleep(min(0.005 + waited / 10, 0.1))
    return value


class Beside:
    """Runs `watch` on a thread of its own for as long as a `with` lasts."""

    def __init__(self):
        self.stop, self.thread = threading.Event(), threading.Thread(target=self.watch)

    def __enter__(self):
        self.thread.start()
        return self

    def __exit__(self, *_):
        self.stop.set()
        self.thread.join()


class ErrorReply(bytes):
    """An error a server sent, without the leading minus."""


class Node(tuple):
    """One parsed reply: (type byte, payload). Aggregates hold a tuple of Nodes; types make `:1` and `$1` differ."""

    __slots__ = ()

    @property
    def kind(self):
        return self[0]

    @property
    def payload(self):
        return self[1]

    def value(self):
        """The reply as plain Python: bytes, int, float, bool, None, list, or dict for a map."""
        kind, payload = self
        if kind == b"$" or kind == b"+":
            return payload
        if kind == b":" or kind == b"(":
            return int(payload)
        if kind in (b"*", b"~", b">"):
            return None if payload is None else [child.value() for child in payload]
        if kind == b"%":
            items = [child.value() for child in payload]
            return {freeze(items[i]): items[i + 1] for i in range(0, len(items), 2)}
        if kind == b",":
            return float(payload)
        if kind == b"#":
            return payload == b"t"
        if kind == b"_":
            return None
        if kind in (b"-", b"!"):
            return ErrorReply(payload)
        if kind == b"=":
            return payload[4:]
        return payload


def freeze(value):
    """Makes a parsed value usable as a dict key."""
    if isinstance(value, list):
        return tuple(freeze(item) for item in value)
    return value


class ProtocolError(Exception):
    """The server sent bytes that are not RESP."""


class Incomplete(Exception):
    """More bytes are needed."""


# Types by their first byte. Parsing and encoding take a large part of the tests' CPU time, so they avoid copies.
LINES, BULKS, AGGREGATES = ({byte: bytes([byte]) for byte in kinds} for kinds in (b"+-:,#(_", b"$=!", b"*~>%|"))
BULK_HEADERS = [b"$%d\r\n" % size for size in range(256)]


def parse(buffer, start):
    """Parses one reply at `start`: (Node, end). Raises Incomplete or ProtocolError. Attributes are skipped."""
    end_of_line = buffer.find(b"\r\n", start)
    if end_of_line < 0:
        raise Incomplete
    first, line, after = buffer[start], buffer[start + 1:end_of_line], end_of_line + 2
    if first in LINES:
        return Node((LINES[first], bytes(line))), after
    if first in BULKS:
        size = int(line)
        if size == -1:
            return Node((BULKS[first], None)), after
        end = after + size
        if len(buffer) < end + 2:
            raise Incomplete
        if buffer[end] != 13 or buffer[end + 1] != 10:
            raise ProtocolError(f"bulk of {size} bytes does not end in CRLF")
        return Node((BULKS[first], bytes(buffer[after:end]))), end + 2
    if kind := AGGREGATES.get(first):
        count = int(line)
        if count == -1:
            return Node((kind, None)), after
        children = []
        for _ in range(count * 2 if first in b"%|" else count):
            child, after = parse(buffer, after)
            children.append(child)
        if kind == b"|":
            return parse(buffer, after)
        return Node((kind, tuple(children))), after
    raise ProtocolError(f"unknown reply type at {bytes(buffer[start:start + 60])!r}")


def encode(*args):
    """One request as a RESP array of bulks. Text becomes UTF-8, numbers their decimal form."""
    parts = [b"*%d\r\n" % len(args)]
    for arg in args:
        if type(arg) is str:
            arg = arg.encode()
        elif type(arg) is int:
            arg = b"%d" % arg
        elif not isinstance(arg, (bytes, bytearray)):
            arg = str(arg).encode()
        size = len(arg)
        parts += BULK_HEADERS[size] if size < 256 else b"$%d\r\n" % size, arg, b"\r\n"
    return b"".join(parts)


class Client:
    """A blocking connection that keeps the exact bytes of each reply."""

    def __init__(self, address, timeout=WAIT_SECONDS_MIN, resp=2):
        family = socket.AF_UNIX if isinstance(address, str) else socket.AF_INET6 if ":" in address[0] else socket.AF_INET
        self.socket = socket.socket(family, socket.SOCK_STREAM)
        self.socket.settimeout(timeout)
        try:
            self.socket.connect(address)
        except OSError:
            self.socket.close()
            raise
        if family == socket.AF_INET:
            self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            self.socket = secured(self.socket)
        self.buffer = bytearray()
        self.resp = 2
        if resp == 3:
            answer = self.call("HELLO", "3")
            if isinstance(answer, ErrorReply):
                raise ConnectionError(f"HELLO 3 refused: {answer!r}")
            self.resp = 3

    def send_raw(self, data):
        self.socket.sendall(data)

    def send(self, *args):
        self.socket.sendall(encode(*args))

    def read(self):
        """The next reply: (Node, exact bytes). Raises ConnectionError at end of stream, TimeoutError when it is late."""
        while True:
            if self.buffer:
                try:
                    node, end = parse(self.buffer, 0)
                except Incomplete:
                    pass
                else:
                    raw = bytes(self.buffer[:end])
                    del self.buffer[:end]
                    return node, raw
            data = self.socket.recv(1 << 18)
            if not data:
                raise ConnectionError("the server closed the connection")
            self.buffer += data
            # To parse a long reply again with each piece of it would take the square of its length.
            wanted = len(self.buffer) * 5 // 4 if len(self.buffer) > 1 << 17 else 0
            while data and len(self.buffer) < wanted and ready_sockets([self.socket], 0):
                data = self.socket.recv(1 << 18)
                self.buffer += data

    def call(self, *args):
        """Sends one command and returns its reply as plain Python; an error comes back as an ErrorReply value."""
        self.send(*args)
        return self.read()[0].value()

    def must(self, *args):
        """Like call, but an error reply raises."""
        value = self.call(*args)
        if isinstance(value, ErrorReply):
            raise RuntimeError(f"{args[0]} failed: {value.decode('utf-8', 'replace')}")
        return value

    def pipeline(self, commands):
        """Sends many commands at once and returns their replies as plain Python."""
        self.socket.sendall(b"".join(encode(*command) for command in commands))
        return [self.read()[0].value() for _ in commands]

    def transaction(self, commands):
        """MULTI, the commands, EXEC, in one write; returns EXEC's reply (None when a watched key changed)."""
        return self.pipeline([("MULTI",), *commands, ("EXEC",)])[-1]

    def close(self):
        self.socket.close()

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.close()


def load_pipelined(address, requests, reply_bytes, batch=4000):
    """Writes an iterable of encoded requests whose replies all have `reply_bytes` bytes; returns how many were sent.

    Replies are only counted, never parsed, which makes this quick enough to fill a server with millions of keys.
    """
    with Client(address, timeout=120.0) as client:
        sent = 0
        unread = 0
        chunk = []

        def flush():
            nonlocal sent, unread, chunk
            client.send_raw(b"".join(chunk))
            drain(client, unread)  # one batch stays in flight, so that neither side waits for the other
            unread = len(chunk) * reply_bytes
            sent += len(chunk)
            chunk = []

        for request in requests:
            chunk.append(request)
            if len(chunk) == batch:
                flush()
        flush()
        drain(client, unread)
        return sent


def drain(client, count):
    """Reads exactly `count` reply bytes; an error reply in front raises."""
    left = count
    while left > 0:
        data = client.socket.recv(min(left, 1 << 20))
        if not data:
            raise ConnectionError("the server closed the connection while it was loaded")
        if data[:1] == b"-":
            raise RuntimeError(f"error while loading: {data[:200]!r}")
        left -= len(data)
