"""What the tests of a group's shared users have in common."""

import contextlib
import hashlib
from pathlib import Path

from cluster_kit import ask, kill, shut_down
from group_kit import formed, members, state
from lossless_kit import AOF
from support import Client, wait_until

APP = ("on", ">app-secret", "~*", "+@all")


def hash_of(password):
    return hashlib.sha256(password.encode()).hexdigest().encode()


def accepts(server, *login, port=None):
    """Whether a new connection can log in."""
    with Client(("127.0.0.1", port or server.port)) as client:
        return client.call("AUTH", *login) == b"OK"


def acceptance(group, *login):
    return [accepts(one, *login) for one in group]


def have_same_users(group):
    lists = [ask(one, "ACL", "LIST") for one in group]
    return all(users == lists[0] for users in lists)


def acl_file(server):
    return Path(server.dir, "users.acl")


def start_with_acl_file(servers, text):
    """A group in which each member has its own ACL file with this text, the primary first."""
    group = members(servers, *AOF, "--aclfile", "users.acl")
    for one in group:
        acl_file(one).write_text(text)
    return formed([one.start() for one in group])


def config_file(server):
    return Path(server.dir, "member.conf")


def start_with_config(servers, text, login=()):
    """A group in which each member has its own configuration file with this text, the primary first."""
    group = members(servers, *AOF)
    for one in group:
        config_file(one).write_text(text)
        one.command.insert(1, str(config_file(one)))
        one.login = login
    return formed([one.start() for one in group])


def wait_for_in_sync(primary, count):
    wait_until(lambda: state(primary)["members_in_sync"] == str(count), 30, f"{count} members in sync")


def take_away(group, member):
    """Stops a replica, and waits until the primary has gone on without it."""
    shut_down(member)
    wait_for_in_sync(group[0], len(group) - 1)


def restart_one_by_one(group, prepare=lambda member: None):
    """A rolling restart, the primary last. `prepare` runs while a member is down. Returns the group with its new primary first."""
    for one in reversed(group):
        shut_down(one)
        prepare(one)
        one.start()
        result = formed(group)
    return result


def restart_all(group, prepare=lambda member: None):
    """Kills all members before any of them starts again."""
    for one in group:
        if one.alive():
            kill(one)
        prepare(one)
    return formed([one.start() for one in group])


def wait_for_data(server, key, value):
    """Waits for the first read that the member serves with this value."""
    def is_served():
        with contextlib.suppress(ConnectionError):
            return ask(server, "GET", key) == value
        return False
    wait_until(is_served, 30, f"the member to serve {key}")
