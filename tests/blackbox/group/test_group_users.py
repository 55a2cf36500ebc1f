"""An acknowledged change of a group's users holds after failovers, and reaches members that were away."""

import contextlib
import urllib.error
import urllib.request
from pathlib import Path

import ports
import pytest
from cluster_kit import ask, field, kill, log_of, shut_down
from group_kit import ask_again, formed, is_closed, members, start_group, state, wipe
from lossless_kit import AOF
from support import Client, readable, wait_until
from users_kit import APP, acceptance, accepts, acl_file, hash_of, have_same_users, start_with_acl_file, take_away, wait_for_data

OLD_USERS = ("--user", "gone", "on", ">gone", "~*", "+@all", "--user", "app", "on", ">old", "~*", "+@all")


def change_old_users(primary):
    assert ask(primary, "ACL", "DELUSER", "gone") == 1
    assert ask(primary, "ACL", "SETUSER", "app", "resetpass", ">new") == b"OK"
    assert ask(primary, "ACL", "SETUSER", "added", *APP) == b"OK"


def assert_has_changed_users(member, port=None):
    logins = [("gone", "gone"), ("app", "old"), ("app", "new"), ("added", "app-secret")]
    assert [accepts(member, *login, port=port) for login in logins] == [False, False, True, True]


def test_users_and_roles_are_in_force_on_all_members_when_the_command_replies(servers):
    primary, *replicas = group = start_group(servers, *OLD_USERS)
    with Client(("127.0.0.1", replicas[0].port)) as connected:
        connected.must("AUTH", "gone", "gone")
        change_old_users(primary)
        assert is_closed(connected)
    for one in replicas:
        assert_has_changed_users(one)
    for words in [
        ("SETROLE", "reader", "%R~cache:*", "+@read", "%R~it's", "(+ping ~a)"),
        ("SETROLE", "unused", "+get"),
        ("SETUSER", "holder", "on", ">holder", "role=reader", "db=0,1", "(+set ~a)", "&news:*", "+config|get"),
        ("SETROLE", "reader", "-get"),
    ]:
        assert ask(primary, "ACL", *words) == b"OK"
        assert have_same_users(group)
    assert ask(primary, "ACL", "DELROLE", "unused") == 1
    expected = ask(primary, "ACL", "LIST")
    kill(primary)
    successor, replica = formed(replicas)
    assert ask(successor, "ACL", "LIST") == ask(replica, "ACL", "LIST") == expected
    assert ask(successor, "ACL", "DRYRUN", "holder", "STRLEN", "cache:a") == b"OK"
    assert b"no permissions" in ask(successor, "ACL", "DRYRUN", "holder", "GET", "cache:a")


def test_a_change_inside_a_transaction_is_shared_too(servers):
    primary, *replicas = start_group(servers)
    with primary.client() as client:
        replies = client.transaction([("SET", "a", 1), ("ACL", "SETUSER", "app", *APP), ("INCR", "a")])
    assert replies == [b"OK", b"OK", 2]
    assert acceptance(replicas, "app", "app-secret") == [True, True]


def test_a_change_waits_for_the_in_sync_set_and_is_not_acknowledged_without_a_majority(servers):
    primary, *replicas = group = start_group(servers, "--cluster-node-timeout", "3000")
    with primary.client() as client, replicas[0].suspended(), replicas[1].suspended():
        assert client.call("ACL", "SETUSER", "doubtful", *APP).startswith(b"MASTERDOWN")
    formed(group)
    wait_until(lambda: have_same_users(group), 20, "the members to agree")


def test_a_change_is_acknowledged_once_a_silent_replica_has_left_the_in_sync_set(servers):
    primary, replica, silent = group = start_group(servers)
    with silent.suspended():
        assert ask(primary, "ACL", "SETUSER", "app", *APP) == b"OK"
        assert "removing it from the in-sync set" in log_of(primary)
        assert accepts(replica, "app", "app-secret")
    formed(group)
    assert accepts(silent, "app", "app-secret")


def test_a_replica_without_a_primary_changes_nothing(servers):
    *others, replica = start_group(servers, "--cluster-lossless-timeout", "1000")
    for one in others:
        kill(one)
    wait_until(lambda: state(replica)["state"] != "ok", 20, "the replica to miss the others")
    assert ask(replica, "ACL", "SETUSER", "app", *APP).startswith(b"MASTERDOWN")
    assert ask(replica, "ACL", "SETUSER", "other", *APP).startswith(b"MASTERDOWN No user was changed")
    assert not accepts(replica, "other", "app-secret")


@pytest.mark.parametrize("absence", ["partial resync", "full sync", "empty directory"])
def test_a_member_that_was_away_has_the_changes_before_it_serves(servers, absence):
    # The snapshot of a shutdown allows a partial resync.
    primary, _, away = group = start_group(servers, *OLD_USERS, "--appendonly", "no", "--save", "3600 1")
    ask(primary, "SET", "a", "before")
    full_syncs = int(field(primary, "sync_full"))
    take_away(group, away)
    change_old_users(primary)
    ask(primary, "SET", "a", "after")
    if absence == "full sync":
        ask(primary, "DEBUG", "CHANGE-REPL-ID")
    if absence == "empty directory":
        wipe(away)
    away.start()
    wait_until(lambda: ask_again(away, "GET", "a") in (b"before", b"after"), 30, "the first read")
    assert_has_changed_users(away)
    formed(group)
    assert_has_changed_users(away, away.sentinel_port)
    assert (int(field(primary, "sync_full")) == full_syncs) == (absence == "partial resync")


def is_ready(http_port):
    with contextlib.suppress(urllib.error.URLError), urllib.request.urlopen(f"http://127.0.0.1:{http_port}/ready", timeout=30):
        return True
    return False


def test_a_restarted_member_that_reaches_no_other_serves_no_data_and_later_ends_outdated_logins(servers):
    primary, replica, away = group = start_group(servers, *OLD_USERS)
    ask(primary, "SET", "a", 1)
    take_away(group, away)
    change_old_users(primary)
    http_port = ports.free_port()
    away.command += ["--http-port", str(http_port)]
    with contextlib.ExitStack() as stack:
        with primary.suspended(), replica.suspended():
            away.start()
            outdated = [stack.enter_context(Client(("127.0.0.1", port))) for port in (away.port, away.sentinel_port)]
            for client in outdated:
                client.must("AUTH", "app", "old")
            assert outdated[0].call("GET", "a").startswith(b"LOADING This member has restarted, and waits for the current users")
            assert not is_ready(http_port)
        wait_until(lambda: is_ready(http_port), 30, "the member to be ready")
        assert_has_changed_users(away)
        assert all(is_closed(client) for client in outdated)


@pytest.mark.parametrize("stop", [kill, shut_down])
def test_a_primary_that_restarts_and_is_promoted_again_has_the_changes(servers, stop):
    primary, *replicas = group = start_group(servers, *OLD_USERS)
    for one in replicas:
        ask(one, "CONFIG", "SET", "cluster-replica-no-failover", "yes")
    change_old_users(primary)
    ask(primary, "SET", "a", 1)
    stop(primary)
    primary.start()
    wait_for_data(primary, "a", b"1")
    assert_has_changed_users(primary)
    assert formed(group)[0] is primary


def test_a_member_that_was_away_learns_the_new_password_with_which_the_others_log_in(servers):
    group = members(servers, *AOF, "--requirepass", "old")
    for one in group:
        one.login = ("old",)
    primary, replica, away = group = formed([one.start() for one in group])
    take_away(group, away)
    assert ask(primary, "ACL", "SETUSER", "default", ">new") == b"OK"
    for one in (primary, replica):
        assert ask(one, "CONFIG", "SET", "masterauth", "new") == b"OK"
    away.start()
    formed(group)
    assert accepts(away, "new")


def test_members_that_log_in_as_different_users_share_their_users(servers):
    accounts = [word for number in range(3) for word in ("--user", f"peer{number}", "on", ">peer", "+psync", "+replconf", "+ping")]
    group = members(servers, *accounts, "--masterauth", "peer")
    for number, one in enumerate(group):
        one.command += ["--masteruser", f"peer{number}"]
    primary, *replicas = formed([one.start() for one in group])
    assert ask(primary, "ACL", "SETUSER", "app", *APP) == b"OK"
    assert acceptance(replicas, "app", "app-secret") == [True, True]


def received_stream(client, marker):
    """The bytes that follow a PSYNC, up to a marker."""
    received = b""
    while marker not in received:
        assert readable(client, 30)
        chunk = client.socket.recv(1 << 16)
        assert chunk
        received += chunk
        if b"FULLRESYNC" in received:
            client.send("REPLCONF", "ACK", 0)
    return received


def test_password_hashes_stay_out_of_data_files_and_of_the_streams_of_other_replicas(servers):
    primary, replica, _ = group = start_group(servers, "--repl-diskless-sync-delay", "0", "--rdbcompression", "no")
    assert ask(primary, "ACL", "SETUSER", "early", *APP) == b"OK"
    ask(primary, "SET", "a", "in the snapshot")
    outsider = servers.slotwise("--replicaof", "127.0.0.1", str(primary.port)).start()
    with primary.client() as direct, replica.client() as chained:
        for client in (direct, chained):
            client.must("REPLCONF", "listening-port", replica.port)
            client.send("PSYNC", "?", "-1")
        streams = [received_stream(client, b"in the snapshot") for client in (direct, chained)]
        assert ask(primary, "ACL", "SETUSER", "late", *APP) == b"OK"
        ask(primary, "SET", "a", "in the stream")
        streams += [received_stream(client, b"in the stream") for client in (direct, chained)]
    wait_for_data(outsider, "a", b"in the stream")
    assert ask(outsider, "ACL", "USERS") == [b"default"]
    for one in group:
        assert ask(one, "SAVE") == b"OK"
    files = [path.read_bytes() for one in group for path in Path(one.dir).rglob("*") if path.is_file()]
    for content in streams + files:
        assert hash_of("app-secret") not in content and b"app-secret" not in content


def test_a_change_cannot_be_larger_than_a_message(servers):
    primary, *replicas = start_group(servers)
    assert ask(primary, "ACL", "SETUSER", "large", "~" + "k" * (8 << 20)).startswith(b"ERR No user was changed")
    assert ask(primary, "ACL", "SETUSER", "large", "~" + "k" * (1 << 20)) == b"OK"
    assert have_same_users([primary, *replicas])


def test_ten_thousand_users_reach_running_and_restarted_members(servers):
    primary, _, away = group = start_with_acl_file(servers, "")
    epoch = state(primary)["epoch"]
    users = "".join(f"user u{number} on >p{number} ~k{number} role=reader\n" for number in range(10_000))
    acl_file(primary).write_text("role reader +get\n" + users)
    with primary.client(timeout=120) as client:
        client.must("CONFIG", "SET", "cluster-node-timeout", 120_000)
        assert client.call("ACL", "LOAD") == b"OK"
        assert acceptance(group, "u9999", "p9999") == [True] * 3
        take_away(group, away)
        assert client.pipeline([("ACL", "DELUSER", f"u{number}") for number in range(100)]) == [1] * 100
        assert client.call("ACL", "SETROLE", "reader", "+set") == b"OK"
    away.start()
    wait_until(lambda: ask_again(away, "GET", "a") is None, 120, "the member to catch up")
    assert have_same_users(group)
    assert state(primary)["epoch"] == epoch
