"""A group's users and the files of its members: saving, editing, and the procedures that go from member to member."""

from pathlib import Path

import pytest
from cluster_kit import ask, kill, log_of, shut_down
from group_kit import formed, members, start_group, wipe
from support import wait_until
from users_kit import (
    APP,
    acceptance,
    acl_file,
    config_file,
    hash_of,
    have_same_users,
    restart_all,
    restart_one_by_one,
    start_with_acl_file,
    start_with_config,
    take_away,
)

EVERYWHERE, NOWHERE = [True] * 3, [False] * 3
OLD_FILE = "user gone on >gone +@all\nuser app on >old +@all\n"


def in_order(group, order):
    return group if order == "primary first" else group[::-1]


def change_and_save(primary):
    assert ask(primary, "ACL", "DELUSER", "gone") == 1
    assert ask(primary, "ACL", "SETUSER", "app", "resetpass", ">new") == b"OK"
    assert ask(primary, "ACL", "SAVE") == b"OK"


def assert_has_saved_users(group):
    assert acceptance(group, "gone", "gone") == acceptance(group, "app", "old") == NOWHERE
    assert acceptance(group, "app", "new") == EVERYWHERE


def test_only_saved_changes_outlast_a_restart_of_all_members(servers):
    group = start_with_acl_file(servers, OLD_FILE)
    change_and_save(group[0])
    assert all(hash_of("new") in acl_file(one).read_bytes() for one in group)
    assert all(hash_of("new") not in Path(one.dir, "nodes.conf.users").read_bytes() for one in group)
    assert ask(group[0], "ACL", "SETUSER", "unsaved", *APP) == b"OK"
    assert ask(group[0], "ACL", "SETUSER", "app", "off") == b"OK"
    group = restart_all(group)
    assert_has_saved_users(group)
    assert acceptance(group, "unsaved", "app-secret") == NOWHERE


@pytest.mark.parametrize("way_back", ["alone", "with all members", "as a replacement"])
def test_a_member_that_has_missed_a_save_makes_up_for_it(servers, way_back):
    group = start_with_acl_file(servers, OLD_FILE)
    away = group[2]
    take_away(group, away)
    change_and_save(group[0])
    if way_back == "as a replacement":
        wipe(away)
        acl_file(away).write_text(OLD_FILE)
    if way_back == "with all members":
        restart_all(group)
    else:
        formed([*group[:2], away.start()])
    assert_has_saved_users(group)
    wait_until(lambda: acl_file(away).read_text() == acl_file(group[0]).read_text(), 20, "the member to save")


def test_a_returning_member_does_not_save_later_changes(servers):
    group = start_with_acl_file(servers, OLD_FILE)
    take_away(group, group[2])
    change_and_save(group[0])
    assert ask(group[0], "ACL", "SETUSER", "unsaved", *APP) == b"OK"
    formed([*group[:2], group[2].start()])
    group = restart_all(group)
    assert_has_saved_users(group)
    assert acceptance(group, "unsaved", "app-secret") == NOWHERE


def test_a_save_names_the_member_that_cannot_save(servers):
    primary, replica, broken = start_with_acl_file(servers, OLD_FILE)
    acl_file(broken).unlink()
    acl_file(broken).mkdir()
    assert ask(primary, "ACL", "SETUSER", "added", *APP) == b"OK"
    assert ask(primary, "ACL", "SAVE").startswith(f"ERR The users are saved on this member, but not on 127.0.0.1:{broken.port}: ".encode())
    assert "added" in acl_file(primary).read_text() and "added" in acl_file(replica).read_text()
    acl_file(broken).rmdir()
    assert ask(primary, "ACL", "SAVE") == b"OK"
    assert "added" in acl_file(broken).read_text()


def test_a_corrupt_file_of_saved_changes_is_ignored(servers):
    group = start_with_acl_file(servers, OLD_FILE)
    change_and_save(group[0])
    group = restart_all(group, lambda one: Path(one.dir, "nodes.conf.users").write_bytes(b"slotwise-users 1\n" + bytes(30)))
    assert "Ignoring nodes.conf.users: its checksum is wrong" in log_of(group[0])
    assert_has_saved_users(group)


def test_users_that_config_rewrite_has_saved_give_way_to_later_changes(servers):
    primary, replica, _ = group = start_with_config(servers, OLD_FILE)
    assert ask(primary, "ACL", "SETUSER", "app", "resetpass", ">saved") == b"OK"
    for one in group:
        assert ask(one, "CONFIG", "REWRITE") == b"OK"
    take_away(group, replica)
    assert ask(primary, "ACL", "SETUSER", "app", "resetpass", ">unsaved") == b"OK"
    replica.start()
    assert acceptance(formed(group), "app", "unsaved") == EVERYWHERE
    assert acceptance(restart_all(group), "app", "saved") == EVERYWHERE


@pytest.mark.parametrize("order", ["primary first", "primary last"])
def test_commands_that_go_from_member_to_member_get_the_replies_of_separate_servers(servers, order):
    group = in_order(start_group(servers), order)
    for words, expected in [
        (("SETROLE", "reader", "~a", "allkeys", "+get"), b"OK"),
        (("SETUSER", "app", "on", ">old", "(+get ~a)"), b"OK"),
        (("SETUSER", "app", ">new"), b"OK"),
        (("SETUSER", "app", "<old"), b"OK"),
    ]:
        assert [ask(one, "ACL", *words) for one in group] == [expected] * 3
    assert have_same_users(group)
    assert [line.count(b"(") for line in ask(group[0], "ACL", "LIST") if line.startswith(b"user app")] == [1]
    for one in group:
        assert ask(one, "ACL", "SETUSER", "app", ">newest") == ask(one, "ACL", "SETUSER", "app", "<new") == b"OK"
    assert acceptance(group, "app", "newest") == EVERYWHERE and acceptance(group, "app", "new") == NOWHERE
    assert b"does not exist" in ask(group[1], "ACL", "SETUSER", "app", "<new")
    assert [ask(one, "ACL", "DELUSER", "app", "unknown") for one in group] == [1, 1, 1]
    assert [ask(one, "ACL", "DELUSER", "app") for one in group] == [0, 0, 0]
    assert [ask(one, "ACL", "DELROLE", "reader") for one in group] == [1, 1, 1]


@pytest.mark.parametrize("order", ["primary first", "primary last"])
def test_an_edited_acl_file_is_loaded_member_by_member(servers, order):
    group = start_with_acl_file(servers, OLD_FILE)
    assert ask(group[0], "ACL", "SETUSER", "unsaved", *APP) == b"OK"
    for one in in_order(group, order):
        acl_file(one).write_text("user app on >new +@all\n")
        assert ask(one, "ACL", "LOAD") == b"OK"
        assert_has_saved_users(group)
    assert acceptance(group, "unsaved", "app-secret") == NOWHERE
    group = restart_one_by_one(group, lambda one: acl_file(one).write_text(OLD_FILE))
    assert acceptance(group, "gone", "gone") == acceptance(group, "app", "old") == EVERYWHERE


def test_a_file_that_only_the_primary_has_loaded_holds_after_it_is_lost(servers):
    primary, *replicas = start_with_acl_file(servers, OLD_FILE)
    acl_file(primary).write_text("user app on >new +@all\n")
    assert ask(primary, "ACL", "LOAD") == b"OK"
    shut_down(replicas[0])
    formed([primary, replicas[0].start(), replicas[1]])
    kill(primary)
    formed(replicas)
    assert acceptance(replicas, "app", "new") == [True, True] and acceptance(replicas, "gone", "gone") == [False, False]


@pytest.mark.parametrize("restart", [restart_one_by_one, restart_all])
def test_an_edited_configuration_is_in_force_after_a_restart(servers, restart):
    group = start_with_config(servers, OLD_FILE + "user changed on >old +@all\n")
    for name in ("changed", "unsaved"):
        assert ask(group[0], "ACL", "SETUSER", name, "reset", *APP) == b"OK"
    edited = "user app on >new +@all\nuser changed on >edited +@all\n"
    group = restart(group, lambda one: config_file(one).write_text(edited))
    # Neither another change nor another restart brings back the old users.
    assert ask(group[0], "ACL", "SETUSER", "later", *APP) == b"OK"
    shut_down(group[1])
    group = formed([group[0], group[1].start(), group[2]])
    assert_has_saved_users(group)
    assert acceptance(group, "changed", "edited") == EVERYWHERE and have_same_users(group)
    assert acceptance(group, "unsaved", "app-secret") == (EVERYWHERE if restart is restart_one_by_one else NOWHERE)


@pytest.mark.parametrize("rules, works", [(["+get"], "new"), (["+get", "+set"], "new"), (["off"], None)])
def test_a_command_during_a_rolling_edit_does_not_keep_the_old_password(servers, rules, works):
    primary, *replicas = group = start_with_acl_file(servers, "user app on >old +ping\n")
    for one in group:
        acl_file(one).write_text("user app on >new +ping\n")
    for one in replicas:
        shut_down(one)
        one.start()
        formed(group)
    for rule in rules:
        assert ask(primary, "ACL", "SETUSER", "app", rule) == b"OK"
    shut_down(primary)
    primary.start()
    wait_until(lambda: have_same_users(formed(group)), 30, "the same users")
    for password in ("old", "new"):
        assert acceptance(group, "app", password) == (EVERYWHERE if password == works else NOWHERE)


@pytest.mark.parametrize("before, after", [("resetchannels", "allchannels"), ("allchannels", "resetchannels")])
def test_another_default_for_channels_is_no_edit_of_the_users(servers, before, after):
    lines = "acl-pubsub-default {}\nuser gone on >gone +@all (+get)\nuser app on >old +@all\n"
    group = start_with_config(servers, lines.format(before))
    assert ask(group[0], "ACL", "DELUSER", "gone") == 1
    assert ask(group[0], "ACL", "SETUSER", "app", "resetpass", ">new") == b"OK"
    assert_has_saved_users(restart_one_by_one(group, lambda one: config_file(one).write_text(lines.format(after))))


def test_a_deleted_user_does_not_return_from_a_file_that_was_edited_before(servers):
    primary, replica, _ = group = start_with_acl_file(servers, "")
    acl_file(replica).write_text("user app on >app-secret ~* +@all\n")
    assert ask(primary, "ACL", "SETUSER", "app", *APP) == b"OK"
    assert ask(primary, "ACL", "DELUSER", "app") == 1
    shut_down(replica)
    replica.start()
    assert acceptance(formed(group), "app", "app-secret") == NOWHERE


def test_three_rolling_restarts_change_the_password(servers):
    group = start_with_config(servers, "requirepass old\n", login=("old",))
    assert ask(group[0], "ACL", "SETUSER", "unsaved", *APP) == b"OK"
    assert ask(group[0], "ACL", "SETUSER", "default", ">temporary") == b"OK"
    both = "user default on >old >new ~* &* +@all\n"
    for text, login in [("requirepass old\n" + both, "old"), ("requirepass new\n" + both, "new"), ("requirepass new\n", "new")]:
        def edit(one, text=text, login=login):
            config_file(one).write_text(text)
            one.login = (login,)
        group = restart_one_by_one(group, edit)
    assert acceptance(group, "old") == acceptance(group, "temporary") == NOWHERE
    assert acceptance(group, "new") == acceptance(group, "unsaved", "app-secret") == EVERYWHERE


def test_the_password_is_changed_at_run_time_starting_with_the_replicas(servers):
    group = start_with_config(servers, "requirepass old\n", login=("old",))[::-1]
    for words in [("ACL", "SETUSER", "default", ">new"), ("CONFIG", "SET", "masterauth", "new")]:
        assert [ask(one, *words) for one in group] == [b"OK"] * 3
    for one in group:
        assert ask(one, "CONFIG", "SET", "requirepass", "new", "masterauth", "") == b"OK"
        one.login = ("new",)
        config_file(one).write_text("requirepass new\n")
    assert acceptance(group, "old") == NOWHERE
    group = restart_one_by_one(group[::-1])
    assert acceptance(group, "old") == NOWHERE and acceptance(group, "new") == EVERYWHERE


def test_users_can_be_defined_before_the_group_has_formed(servers):
    first, *others = group = members(servers)
    assert ask(first.start(), "ACL", "SETUSER", "app", *APP) == b"OK"
    formed([first, *(one.start() for one in others)])
    assert acceptance(group, "app", "app-secret") == EVERYWHERE
