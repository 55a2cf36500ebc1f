"""A password that was given is never ignored, and saving the users or the configuration never makes its sources contradict each other."""

import os
from pathlib import Path

import pytest
from config_kit import ADMIN, accepted, assert_refused, check_config, configured, run, start, start_as_admin
from process_kit import startup_error
from sentinel_kit import config_file

pytestmark = pytest.mark.shards(1)

KINDS = pytest.mark.parametrize("kind", ["server", "sentinel"])
STORES = pytest.mark.parametrize("store", ["users.acl", "server.conf"])


def with_users(servers, store, users, lines="", *options, **more):
    """A server whose users, and the administrator, are in the file `store`."""
    if store == "users.acl":
        return configured(servers, lines + "aclfile users.acl\n", *options, files={store: ADMIN + users}, **more)
    return configured(servers, lines + ADMIN + users, *options, **more)


def save_command(store, kind):
    return "ACL SAVE" if store == "users.acl" else {"server": "CONFIG REWRITE", "sentinel": "SENTINEL FLUSHCONFIG"}[kind]


@KINDS
@pytest.mark.parametrize("users, expected", [("", ["given"]), ("user default on >other >given +@all\n", ["given", "other"])])
def test_the_password_applies_beside_an_acl_file(servers, kind, users, expected):
    server = start_as_admin(with_users(servers, "users.acl", users, "requirepass given\n", kind=kind))
    assert accepted(server, "given", "other") == expected
    assert run(server, "ACL LOAD") == b"OK"
    assert accepted(server, "given", "other") == expected


@KINDS
@STORES
@pytest.mark.parametrize("rule", ["nopass", ">hunter3"])
@pytest.mark.parametrize("source", ["of '", "the command line", "SLOTWISE_PASSWORD"], ids=["file", "option", "variable"])
def test_a_contradiction_stops_startup_and_names_both_sources(servers, kind, store, rule, source):
    server = with_users(servers, store, f"user default on {rule} +@all\n", "requirepass hunter2\n" if source == "of '" else "",
                        *(["--requirepass", "hunter2"] if source == "the command line" else []),
                        kind=kind, password="hunter2" if source == "SLOTWISE_PASSWORD" else None)
    checked = check_config(server)
    assert checked.returncode == 1
    startup_error(server)
    for message in (checked.stderr, server.log_tail()):
        password_part, user_part = message.split("but 'user default' in", 1)
        assert source in password_part and store in user_part and "hunter" not in message


@KINDS
@STORES
def test_a_disabled_default_user_is_not_open_once_it_is_enabled(servers, kind, store):
    server = start_as_admin(with_users(servers, store, "user default off nopass +@all\n", "requirepass given\n", kind=kind))
    assert accepted(server, "given") == []
    assert run(server, "ACL SETUSER default on") == b"OK"
    assert accepted(server, "given") == ["given"]


@STORES
def test_an_empty_password_contradicts_nothing(servers, store):
    server = start(with_users(servers, store, "user default on nopass +@all\n", 'requirepass ""\n', password=""))
    assert accepted(server) == [None]


def test_acl_load_keeps_the_password_of_config_set(servers):
    server = start_as_admin(with_users(servers, "users.acl", ""))
    assert run(server, "CONFIG SET requirepass given", "ACL LOAD") == b"OK"
    assert accepted(server, "given") == ["given"]
    for rule in ("nopass", ">other"):
        Path(server.dir, "users.acl").write_text(f"{ADMIN}user default on {rule} +@all\n")
        assert_refused(server, "ACL LOAD", "requirepass", "users.acl")
        assert accepted(server, "given", "other") == ["given"]
    assert run(server, "CONFIG SET requirepass other", "ACL LOAD") == b"OK"


def test_config_set_applies_the_same_password_again(servers):
    server = start_as_admin(configured(servers, ADMIN + "requirepass given\n"))
    assert run(server, "ACL SETUSER default nopass", "CONFIG SET requirepass given") == b"OK"
    assert accepted(server, "given") == ["given"]
    assert run(server, "ACL SETUSER default >second", "CONFIG SET requirepass given") == b"OK"
    assert accepted(server, "given", "second") == ["given", "second"]


@KINDS
@STORES
@pytest.mark.parametrize("rules, expected", [
    ("resetpass >new", ["new"]), (">new <old", ["new"]), (">new", ["old", "new"]), ("nopass", [None]), ("resetpass", []), ("off", []),
    ("off resetpass", []),
])
def test_a_saved_change_of_the_default_user_survives_a_restart(servers, kind, store, rules, expected):
    server = start_as_admin(with_users(servers, store, "", "requirepass old\n", kind=kind))
    assert run(server, f"ACL SETUSER default {rules}", save_command(store, kind)) == b"OK"
    if store == "users.acl":
        assert run(server, "ACL LOAD") == b"OK"
    assert accepted(server, "old", "new") == expected
    assert accepted(start_as_admin(server), "old", "new") == expected


@pytest.mark.parametrize("change, expected", [
    ("CONFIG SET requirepass new", ["new"]), (("CONFIG", "SET", "requirepass", ""), [None]), ("ACL SETUSER default resetpass >new", ["new"]),
    ("ACL SETUSER default off resetpass", []),
])
def test_config_rewrite_waits_for_acl_save_if_the_acl_file_has_the_old_password(servers, change, expected):
    server = start_as_admin(with_users(servers, "users.acl", "user default on >old +@all\n", "requirepass old\n"))
    assert run(server, change) == b"OK"
    assert_refused(server, "CONFIG REWRITE", "ACL SAVE first")
    assert run(server, "ACL SAVE") == b"OK"
    assert check_config(server).returncode == 0
    assert run(server, "CONFIG REWRITE") == b"OK"
    assert accepted(start_as_admin(server), "old", "new") == expected


def test_acl_load_does_not_bring_back_a_replaced_password(servers):
    server = start_as_admin(with_users(servers, "users.acl", "", "requirepass old\n"))
    assert run(server, "ACL SETUSER default >new <old") == b"OK"
    assert_refused(server, "ACL LOAD", "does not define the default user")
    assert accepted(server, "old", "new") == ["new"]
    assert run(server, "CONFIG SET requirepass new", "ACL LOAD") == b"OK"
    assert accepted(server, "old", "new") == ["new"]


def test_config_rewrite_does_not_drop_the_only_saved_password(servers):
    server = start_as_admin(with_users(servers, "users.acl", "", "requirepass old\n"))
    assert run(server, "ACL SETUSER default resetpass >new") == b"OK"
    assert_refused(server, "CONFIG REWRITE", "ACL SAVE first")


@STORES
@pytest.mark.parametrize("change", ["CONFIG SET requirepass new", "ACL SETUSER default resetpass >new", "ACL SETUSER default nopass"])
@pytest.mark.parametrize("source", ["the command line", "SLOTWISE_PASSWORD"])
def test_a_password_that_the_next_startup_would_override_is_not_saved(servers, store, change, source):
    is_option = source == "the command line"
    server = with_users(servers, store, "", "", *(["--requirepass", "old"] if is_option else []), password=None if is_option else "old")
    assert run(start_as_admin(server), change) == b"OK"
    for command in {"CONFIG REWRITE", save_command(store, "server")}:
        assert_refused(server, command, source, "requirepass")


def test_a_sentinel_saves_its_state_even_if_it_cannot_save_its_users(servers):
    server = start_as_admin(configured(servers, ADMIN, kind="sentinel", password="old"))
    assert run(server, "ACL SETUSER default resetpass >new", f"SENTINEL MONITOR mine 127.0.0.1 {servers.slotwise().start().port} 2") == b"OK"
    assert b"SLOTWISE_PASSWORD" in run(server, "SENTINEL FLUSHCONFIG")
    assert len(run(start_as_admin(server), "SENTINEL MASTERS")) == 1


@pytest.mark.parametrize("password", [b"plain", b"--port", b"a \"b\" 'c'\n\\\xff"])
def test_the_variable_overrides_the_file_and_the_options(servers, password):
    server = configured(servers, "requirepass file\nmasterauth file\n", "--requirepass", "option", password=os.fsdecode(password))
    start(server, password)
    assert accepted(server, "file", "option", password) == [password]
    assert run(server, "CONFIG GET masterauth") == [b"masterauth", password]


@KINDS
def test_the_variable_can_be_set_and_changed_after_the_file_was_rewritten(servers, kind):
    monitor = f"sentinel monitor mine 127.0.0.1 {servers.slotwise().start().port} 2\n"
    server = configured(servers, "include more.conf\n", kind=kind, files={"more.conf": monitor if kind == "sentinel" else ""})
    for variable, expected in (("", None), ("first", "first"), ("second", "second"), ("", "second")):
        server.env = {"SLOTWISE_PASSWORD": variable}
        start(server, *filter(None, [expected]))
        assert accepted(server, "first", "second") == [expected]
        assert run(server, save_command("server.conf", kind)) == b"OK"
        if expected:
            peer_password = f"sentinel auth-pass mine {expected}" if kind == "sentinel" else f'masterauth "{expected}"'
            assert peer_password in config_file(server).read_text().splitlines()


def test_a_second_password_is_accepted_while_it_is_set_and_never_saved(servers):
    server = configured(servers, ADMIN, password="first")
    server.env["SLOTWISE_SECOND_PASSWORD"] = "second one"
    start_as_admin(server)
    assert accepted(server, "first", "second one", "third") == ["first", "second one"]
    assert run(server, "CONFIG GET masterauth") == [b"masterauth", b"first"]
    assert run(server, "CONFIG REWRITE") == b"OK"

    server.env = {"SLOTWISE_PASSWORD": "second one", "SLOTWISE_SECOND_PASSWORD": ""}
    assert accepted(start_as_admin(server), "first", "second one") == ["second one"]


@pytest.mark.parametrize("lines, password, advice", [
    ("", None, "Set both"),
    ("aclfile users.acl\n", "hunter2", "give that user both passwords there"),
    ("user default on >hunter2 +@all\n", "hunter2", "Duplicate user"),
])
def test_a_second_password_that_cannot_apply_stops_startup(servers, lines, password, advice):
    server = configured(servers, lines, files={"users.acl": ADMIN}, password=password)
    server.env["SLOTWISE_SECOND_PASSWORD"] = "hunter3"
    checked = check_config(server)
    assert checked.returncode == 1
    assert advice in checked.stderr and "hunter" not in checked.stderr
