"""What tools and applications assume of Redis and Valkey, although the protocol does not promise it."""

import re
import subprocess
from pathlib import Path

import pytest
import support
from support import wait_until


def test_the_log_has_the_line_that_test_harnesses_wait_for(server):
    log = Path(server.log_path)
    wait_until(lambda: f" * Ready to accept connections {'tls' if support.TLS else 'tcp'}\n" in log.read_text(), 20, "Redis's line")
    assert f"Ready to accept connections on port {server.port}" in log.read_text()


@pytest.mark.parametrize(("name", "product"), [("redis-server", "Redis"), ("valkey-server", "Valkey"), ("slotwise", "Slotwise")])
def test_the_version_names_the_product_that_was_invoked(name, product):
    version = subprocess.check_output([name, "--version"], executable=support.default_slotwise(), text=True)
    assert version.startswith(f"{product} server v=8.8.0 ") and " slotwise=" in version


@pytest.mark.parametrize(("scan", "write", "elements"), [
    ("'SCAN'", "SET {tag}:# v", 600), ("'HSCAN', 'k'", "HSET k f# v", 1200), ("'SSCAN', 'k'", "SADD k m#", 600), ("'ZSCAN', 'k'", "ZADD k # m#", 1200),
])
def test_cursors_fit_32_bits_and_survive_lua(client, scan, write, elements):
    client.pipeline([write.replace("#", str(n)).split() for n in range(600)])
    script = f"""
        local cursor, seen, largest = 0, 0, 0
        repeat
            local page = redis.call({scan}, tostring(cursor))
            cursor, seen = tonumber(page[1]), seen + #page[2]
            largest = math.max(largest, cursor)
        until cursor == 0
        return {{seen, largest}}"""
    seen, largest = client.must("EVAL", script, 0)
    assert seen == elements and 0 < largest < 2**31


def test_bitcount_without_an_end_agrees_with_valkey(servers, client):
    commands = [("SET", "k", "foobar"), *(("BITCOUNT", key, start) for key in ("k", "none") for start in (0, 2, 6, -1, -100, "x"))]
    with servers.valkey9().start().client() as valkey:
        assert client.pipeline(commands) == valkey.pipeline(commands)


def listed_names(server):
    filters = """
        NAME worker; NOT-NAME worker; DB 3; NOT-DB 3; LIB-NAME lib; NOT-LIB-NAME lib LIB-VER 2; LIB-VER 2; FLAGS b; FLAGS N; NOT-FLAGS P; FLAGS bP;
        USER app; NOT-USER app; TYPE normal SKIPME yes; NOT-TYPE normal; TYPE primary; CAPA r; NOT-CAPA r; IP 127.0.0.1 DB 0; NOT-IP 127.0.0.1;
        ID {id} 999999 TYPE normal; NOT-ID 999999 {id}; ADDR {addr}; NOT-ADDR {addr}; LADDR {laddr}; NOT-LADDR {laddr}; MAXAGE 9999; IDLE 9999;
        NAME admin NAME worker; DB 99; DB x; IDLE 0; MAXAGE x; FLAGS Z; CAPA x; USER none; NAME; SKIPME maybe; NOT-IDLE 1"""
    with server.client() as admin, server.client() as worker, server.client() as listener:
        admin.pipeline([("CLIENT", "SETNAME", "admin"), ("ACL", "SETUSER", "app", "on", "nopass", "+@all", "~*")])
        worker.pipeline([("CLIENT", "SETNAME", "worker"), ("AUTH", "app", "x"), ("SELECT", 3), ("CLIENT", "SETINFO", "LIB-NAME", "lib")])
        listener.pipeline([("CLIENT", "SETNAME", "listener"), ("CLIENT", "CAPA", "redirect"), ("CLIENT", "SETINFO", "LIB-VER", 2), ("SUBSCRIBE", "c")])
        fields = dict(it.split("=") for it in worker.must("CLIENT", "INFO").decode().split())
        worker.send("BLPOP", "queue", 0)
        wait_until(lambda: b"name=worker" in admin.must("CLIENT", "LIST", "FLAGS", "b", "IDLE", 1, "MAXAGE", 1), 20, "an idle worker")
        replies = {it: admin.call("CLIENT", "LIST", *it.format(**fields).split()) for it in filters.split(";")}
    return {it: reply if isinstance(reply, support.ErrorReply) else sorted(re.findall(rb" name=(\w+)", reply)) for it, reply in replies.items()}


def test_the_filters_of_client_list_agree_with_valkey(servers, server):
    assert listed_names(server) == listed_names(servers.valkey9().start())
