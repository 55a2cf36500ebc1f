"""Bursts of many clients that read their replies promptly, and what they do to a cache."""

import multiprocessing
import os
import random
import selectors
import socket

from cluster_kit import field
from process_kit import resident_bytes
from support import ErrorReply, encode, wait_until

MIB = 1 << 20
LIMIT = 128 * MIB
# The sizing rule of docs/memory.md.
RESIDENT_MAX = 1.5 * LIMIT + 32 * MIB
END = b"$3\r\nend\r\n"
VALUE_BYTES = 10_000
ELEMENTS = 1000
# One key of about 1 MB for each group of commands.
FILL = {
    "string": "redis.call('APPEND', KEYS[1], text)", "hash": "redis.call('HSET', KEYS[1], i, text)",
    "list": "redis.call('RPUSH', KEYS[1], text)", "set": "redis.call('SADD', KEYS[1], text)",
    "sorted-set": "redis.call('ZADD', KEYS[1], i, text)", "stream": "redis.call('XADD', KEYS[1], i, 'f', text)",
}
ARGUMENTS = {"start": (0, "-", "-"), "min": (0, "-inf", "-"), "stop": (-1,) * 3, "end": (-1, "+", "+"), "max": (-1, "+inf", "+"),
             "count": (ELEMENTS,) * 3, "numkeys": (1,) * 3}


def fill(server, share=0.8):
    """Stores values of this share of the limit, and returns the number of keys."""
    with server.client(timeout=120) as client:
        client.must("DEBUG", "POPULATE", int(share * LIMIT - 8 * MIB) // 10_400, "key", VALUE_BYTES)
        for key, add in FILL.items():
            client.must("EVAL", f"for i = 1, {ELEMENTS} do local text = string.rep('x', 1000) .. i {add} end", 1, key)
        return client.must("DBSIZE")


def large_reads(server):
    """A request with a large reply for each read in the command table that has one with its required arguments."""
    found = {}
    with server.client(resp=3) as client:
        for name, docs in sorted(client.must("COMMAND", "DOCS", *client.must("COMMAND", "LIST", "FILTERBY", "ACLCAT", "read")).items()):
            key = docs[b"group"].decode().replace("generic", "list")
            for variant in range(3 if key in FILL else 0):
                words = [name.decode()]
                for argument in docs.get(b"arguments", []):
                    label = argument[b"name"].decode()
                    if label in ("count", "sorting") or b"optional" not in argument.get(b"flags", []):
                        words += [argument[b"token"]] if b"token" in argument else []
                        if argument[b"type"] != b"pure-token":
                            words.append(key if argument[b"type"] == b"key" else ARGUMENTS.get(label, (0,) * 3)[variant])
                reply = client.call(*words)
                if not isinstance(reply, ErrorReply) and len(repr(reply)) > MIB // 2:
                    found[words[0]] = words
                    break
    return found


def wrapped(form, words):
    """The bytes of a request in one of its forms."""
    return {
        "alone": encode(*words),
        "pipelined": b"".join(encode("GET", f"key:{n}") + encode(*words) for n in range(2)),
        "in MULTI": encode("MULTI") + encode("INCR", "counter") + encode(*words) + encode("EXEC"),
        "in a script": encode("EVAL", "return redis.call(unpack(ARGV))", 0, *words),
    }[form]


def keys(number, count):
    return [f"key:{n}" for n in random.Random(number).sample(range(8000), count)]


# What the client with a number sends. None of it adds much data.
BURSTS = {
    "GET pipelines": lambda number: b"".join(encode("GET", key) for key in keys(number, 100)),
    "MGET": lambda number: encode("MGET", *keys(number, 100)),
    "GET in MULTI": lambda number: encode("MULTI") + BURSTS["GET pipelines"](number) + encode("EXEC"),
    "SET pipelines": lambda _: b"".join(encode("SET", f"key:{n}", bytes(VALUE_BYTES)) for n in range(100)),
    "SET in MULTI": lambda number: encode("MULTI") + BURSTS["SET pipelines"](number) + encode("EXEC"),
    "MSET": lambda _: encode("MSET", *(word for n in range(100) for word in (f"key:{n}", bytes(VALUE_BYTES)))),
    "GET and SET pipelines": lambda number: b"".join(encode("GET", key) + encode("SET", key, bytes(VALUE_BYTES)) for key in keys(number, 50)),
    "SET with GET": lambda _: encode("SET", "string", bytes(MIB), "GET"),
    "large SET": lambda _: encode("SET", "string", bytes(MIB)) + encode("GET", "string"),
}


def connect_all(server, count):
    return [socket.create_connection(("127.0.0.1", server.port), 120) for _ in range(count)]


def run(server, requests):
    """Sends each socket its bytes while it reads them all, up to END. Returns the peak of resident memory, without mapped files.

    The clients run in a session of their own, as the server does. Linux shares the CPUs between sessions, so in the session of the
    other tests they could be much slower than the server, and a server keeps the replies of slow clients in memory.
    """
    processes = multiprocessing.get_context("fork")
    peak, has_session = processes.RawValue("q"), processes.Event()

    def play_clients():
        os.setsid()
        has_session.set()
        peak.value = exchange(server, unsent)

    clients = processes.Process(target=play_clients, daemon=True)
    with server.suspended():
        for sock in requests:
            sock.setblocking(False)
        unsent = {sock: memoryview(request)[sock.send(request):] for sock, request in requests.items()}
        clients.start()
        for sock in requests:
            sock.close()
        assert has_session.wait(60), "the clients have not started"
    clients.join()
    assert clients.exitcode == 0, "the clients have failed; see their standard error"
    return peak.value - field(server, "mem_mapped_files")


def exchange(server, unsent):
    """Sends the rest of the requests and reads all replies. Returns the peak of the server's resident memory."""
    peak = 0
    with selectors.DefaultSelector() as selector:
        for sock, rest in unsent.items():
            selector.register(sock, selectors.EVENT_READ | selectors.EVENT_WRITE, {"unsent": rest, "tail": b""})
        buffer = bytearray(MIB)
        while selector.get_map():
            ready = selector.select(60)
            assert ready, "the server has stopped answering"
            for (sock, _, _, state), events in ready:
                peak = max(peak, resident_bytes(server.pid))
                if events & selectors.EVENT_WRITE:
                    state["unsent"] = state["unsent"][sock.send(state["unsent"]):]
                    if not state["unsent"]:
                        selector.modify(sock, selectors.EVENT_READ, state)
                if events & selectors.EVENT_READ:
                    count = sock.recv_into(buffer)
                    assert count, "a client was disconnected"
                    state["tail"] = (state["tail"] + buffer[max(0, count - len(END)):count])[-len(END):]
                    if state["tail"] == END:
                        selector.unregister(sock)
                        sock.close()
    return peak


def burst(server, request_of, clients=200):
    return run(server, {sock: request_of(number) + encode("ECHO", "end") for number, sock in enumerate(connect_all(server, clients))})


def fan_out(server, listen, requests, clients=200):
    """Has clients send `listen`, and then another one the `requests`, whose last message must be "end"."""
    sender, *listeners = connect_all(server, clients + 1)
    for sock in listeners:
        sock.sendall(encode(*listen))
    wait_until(lambda: field(server, "pubsub_clients") + field(server, "blocked_clients") == clients, 30, "the listeners")
    return run(server, {sender: requests + encode("ECHO", "end"), **dict.fromkeys(listeners, b"")})


FAN_OUTS = {
    "small messages": (("SUBSCRIBE", "news"), encode("PUBLISH", "news", bytes(2000)) * 500 + encode("PUBLISH", "news", "end")),
    "large messages": (("PSUBSCRIBE", "n*"), encode("PUBLISH", "news", bytes(MIB)) + encode("PUBLISH", "news", "end")),
    "keyspace events": (("PSUBSCRIBE", "*"), encode("CONFIG", "SET", "notify-keyspace-events", "KE$")
                        + encode("INCR", "n" * 500) * 500 + encode("PUBLISH", "news", "end")),
    "stream readers": (("XREAD", "BLOCK", 0, "STREAMS", "events", "$"), encode("XADD", "events", "*", "f", bytes(MIB), "g", "end")),
}
