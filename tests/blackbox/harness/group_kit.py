"""Standalone groups: starting them, their state according to INFO, and their Sentinel ports."""

import contextlib
import shutil
import threading
from pathlib import Path

import ports
from cluster_kit import DEBUG, ask, kill
from lossless_kit import AOF, PATIENT
from support import WAIT_SECONDS_MIN, Client, wait_until

NAME = "jobs"


def member(servers, *extra, **options):
    """A member, not yet started, and without a member list."""
    sentinel_port = ports.free_port()
    server = servers.slotwise("--group-name", NAME, "--group-sentinel-port", str(sentinel_port), *PATIENT, *DEBUG, *extra, **options)
    server.sentinel_port = sentinel_port
    return server


def listed(members):
    return [f"127.0.0.1:{one.port}" for one in members]


def set_list(server, words):
    """Sets the member list for the next start."""
    if "--group-members" in server.command:
        at = server.command.index("--group-members")
        del server.command[at:at + 2]
    server.command += ["--group-members", " ".join(words)]


def members(servers, *extra, count=3):
    """The members of a group, not yet started."""
    group = [member(servers, *extra) for _ in range(count)]
    for one in group:
        set_list(one, listed(group))
    return group


def start_group(servers, *extra, count=3):
    """A group with the AOF in which every member is in sync, its primary first."""
    return formed([one.start() for one in members(servers, *AOF, *extra, count=count)])


def ask_again(server, *words):
    """Repeats a request whose connection the member closes, as it does when its role changes."""
    for _ in range(3):
        with contextlib.suppress(ConnectionError):
            return ask(server, *words)
    return ask(server, *words)


def change_list(running, group):
    """Gives running members the list of `group`. The change can move the primary, and so close their connections."""
    for one in running:
        assert ask_again(one, "CONFIG", "SET", "group-members", " ".join(listed(group))) == b"OK"


def state(server):
    """INFO group, without the prefix of its fields."""
    lines = ask_again(server, "INFO", "group").decode().splitlines()[1:]
    return dict(line.removeprefix("group_").split(":", 1) for line in lines if line)


def formed(group):
    """Waits until these members agree on a serving primary and are in sync, and returns them with the primary first.

    The replicas must also be connected. Right after a promotion, a replica still counts as in sync even if it is about to need a
    full sync, which removes it from the in-sync set.
    """
    seen = []

    def agreed():
        try:
            roles = [ask(one, "ROLE") for one in group]
            seen[:] = map(state, group)
        except OSError:  # a member closes its clients when its role changes
            return False
        if any(role[0] == b"slave" and role[3] != b"connected" for role in roles):
            return False
        primaries = [one for one, role in zip(group, roles, strict=True) if role[0] == b"master"]
        is_ready = all((one["state"], one["in_sync"], one["members_in_sync"]) == ("ok", "1", str(len(group))) for one in seen)
        return is_ready and len({one["epoch"] for one in seen}) == 1 == len(primaries) and primaries[0]

    try:
        primary = wait_until(agreed, 20, "the group to be in sync")
    except TimeoutError as error:
        raise AssertionError("\n".join(map(str, [error, *seen]))) from None
    return sorted(group, key=lambda one: one is not primary)


def wait_for_reason(server, part):
    return wait_until(lambda: part in (reason := state(server).get("reason", "")) and reason, 20, f"the reason {part!r}")


def sentinel(server, resp=2):
    """A new connection to a member's Sentinel port."""
    client = Client(("127.0.0.1", server.sentinel_port), timeout=WAIT_SECONDS_MIN, resp=resp)
    if server.login:
        client.must("AUTH", *server.login)
    return client


def ask_sentinel(server, *words):
    with sentinel(server) as client:
        return client.call("SENTINEL", *words)


def wipe(server):
    """Kills a member and deletes all its files, as when a container without a volume is replaced."""
    kill(server)
    for path in Path(server.dir).iterdir():
        if path.is_dir():
            shutil.rmtree(path)
        elif path.name != "server.log":
            path.unlink()


def is_closed(client):
    """Waits until the server closes a connection. False if it replies instead."""
    try:
        client.read()
    except ConnectionError:
        return True
    return False


class Writer:
    """An application that writes on a thread of its own. A subclass defines `write`, which notes each acknowledged write."""

    def __init__(self):
        self.acknowledged = []
        self.stops = threading.Event()

    def wait_for_writes(self):
        count = len(self.acknowledged)
        wait_until(lambda: len(self.acknowledged) > count + 20, 20, "the application to write")

    @contextlib.contextmanager
    def running(self):
        thread = threading.Thread(target=self.write)
        thread.start()
        try:
            yield
        finally:
            self.stops.set()
            thread.join()
