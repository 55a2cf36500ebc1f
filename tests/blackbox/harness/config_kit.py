"""Servers with configuration files, restarts, and the question of who can log in."""

import os
import subprocess
from pathlib import Path

import support
from sentinel_kit import config_file, new_sentinel, with_config_file
from support import WAIT_SECONDS_MIN, ErrorReply

# The administrator of these tests, whose login does not depend on the default user.
ADMIN = "user admin on >admin-secret ~* &* +@all\n"


def configured(servers, lines="", *options, kind="server", files=None, password=None):
    """A server or Sentinel that has not started. `files` are created in its directory, and `password` is its SLOTWISE_PASSWORD."""
    server = new_sentinel("s", "") if kind == "sentinel" else with_config_file(servers.slotwise())
    config_file(server).write_text(config_file(server).read_text() + lines)
    for name, text in (files or {}).items():
        Path(server.dir, name).write_text(text)
    server.command += options
    server.env = {} if password is None else {"SLOTWISE_PASSWORD": password}
    return server


def start(server, *login):
    """Starts or restarts a server. Its clients log in with these arguments of AUTH."""
    if server.alive():
        server.process.kill()
        server.process.wait()
    server.login = login
    return server.start()


def start_as_admin(server):
    return start(server, "admin", "admin-secret")


def run(server, *commands):
    """Runs commands on one connection, and returns the last reply. The others must succeed. A command is a string or a tuple."""
    *earlier, last = (command.split() if isinstance(command, str) else command for command in commands)
    with server.client() as client:
        for command in earlier:
            client.must(*command)
        return client.call(*last)


def accepted(server, *passwords):
    """Those of the passwords that log in as the default user, preceded by None if a client needs no password."""
    def works(*command):
        with support.Client(("127.0.0.1", server.port)) as client:
            return not isinstance(client.call(*command), ErrorReply)

    return [None] if works("PING") else [password for password in passwords if works("AUTH", password)]


def check_config(server):
    """The result of --check-config with the server's arguments and environment."""
    return subprocess.run([*server.command, "--check-config"], cwd=server.dir, env=os.environ | server.env, stdin=subprocess.DEVNULL,
                          capture_output=True, text=True, timeout=WAIT_SECONDS_MIN)


def assert_refused(server, command, *expected):
    """The command replies with an error that has all expected texts, and changes neither the configuration file nor an ACL file."""
    def texts():
        return {path: path.read_bytes() for path in Path(server.dir).iterdir() if path.suffix in (".conf", ".acl")}

    before = texts()
    reply = run(server, command)
    assert isinstance(reply, ErrorReply) and all(text.encode() in reply for text in expected), reply
    assert texts() == before
