"""A name server for tests that run in a network namespace of their own."""

import contextlib
import socket
import struct
import threading

import programs
from support import wait_until


class NameServer:
    """Answers while `answers` is set, after `delay` seconds. Every name except unknown.test is 127.0.0.N, with N from `hosts` or 1.

    A name has several addresses if its entry in `hosts` is a list. Queries for the names in `ignored` get no answer.
    """

    def __init__(self, directory):
        self.directory, self.delay, self.queries, self.repliers = directory, 0, [], []
        self.hosts, self.ignored = {}, set()
        self.answers, self.stops = threading.Event(), threading.Event()
        self.socket = socket.socket(type=socket.SOCK_DGRAM)
        self.socket.bind(("127.0.0.1", 53))
        self.socket.settimeout(0.1)
        (directory / "resolv.conf").write_text("nameserver 127.0.0.1\nsearch .\noptions timeout:30 attempts:5\n")
        (directory / "nsswitch.conf").write_text("hosts: dns\n")
        self.thread = threading.Thread(target=self.serve)
        self.thread.start()

    def serve(self):
        while not self.stops.is_set():
            with contextlib.suppress(TimeoutError):
                self.repliers.append(threading.Thread(target=self.reply, args=self.socket.recvfrom(512)))
                self.repliers[-1].start()

    def reply(self, query, peer):
        self.queries.append(query)
        self.answers.wait()
        self.stops.wait(self.delay)
        question, exists = query[12:query.index(0, 12) + 5], b"unknown" not in query
        is_ipv4 = question[-3] == 1
        name = question[1:1 + question[0]].decode()
        if name in self.ignored:
            return
        entry = self.hosts.get(name, 1)
        hosts = entry if isinstance(entry, list) else [entry]
        records = [struct.pack(">3HIH4B", 0xC00C, 1, 1, 0, 4, 127, 0, 0, host) for host in hosts if exists and is_ipv4]
        header = query[:2] + struct.pack(">5H", 0x8180 if exists else 0x8183, 1, len(records), 0, 0)
        self.socket.sendto(header + question + b"".join(records), peer)

    def wait_for_query(self, label):
        wait_until(lambda: any(label in query for query in self.queries), 30, f"the lookup of {label}")

    def used_by(self, server):
        script = 'for file in resolv.conf nsswitch.conf; do mount --bind "$0/$file" "/etc/$file" || exit; done; exec "$@"'
        server.command[:0] = [programs.require("unshare"), "--mount", "sh", "-c", script, str(self.directory)]
        return server

    def close(self):
        self.stops.set()
        self.answers.set()
        self.thread.join()
        for thread in self.repliers:
            thread.join()
        self.socket.close()
