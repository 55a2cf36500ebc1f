"""After CONFIG REWRITE or ACL SAVE has replied OK, a restart has the same settings and users. Otherwise the files stay as they were."""

from pathlib import Path

import pytest
from config_kit import ADMIN, accepted, assert_refused, configured, run, start, start_as_admin
from sentinel_kit import config_file

pytestmark = pytest.mark.shards(1)


def assert_survives(server, question, save="CONFIG REWRITE"):
    """The reply to `question` is the same after a restart. A second round shows that the rewritten files can be rewritten."""
    expected = run(server, question)
    for _ in range(2):
        assert run(server, save) == b"OK"
        assert run(start(server, *server.login), question) == expected


@pytest.mark.parametrize("is_in_main_file", [False, True])
@pytest.mark.parametrize("name, included, value", [
    ("requirepass", "old", "new"),
    ("requirepass", "old", ""),
    ("masterauth", "old", ""),
    ("appendonly", "no", "yes"),
    ("maxmemory-policy", "allkeys-lru", "noeviction"),
    ("maxmemory", "1gb", "0"),
    ("save", "900 1", "60 5 30 7"),
    ("save", "900 1", ""),
    ("client-output-buffer-limit", "normal 1mb 1mb 1", "normal 0 0 0"),
    ("notify-keyspace-events", "KEA", ""),
    ("latency-tracking-info-percentiles", "10", "50 99.99999999"),
])
def test_a_setting_overrides_an_included_file(servers, name, included, value, is_in_main_file):
    line = f"{name} {included}\n"
    server = start_as_admin(configured(servers, ADMIN + line * is_in_main_file + "include more.conf\n", files={"more.conf": line}))
    assert run(server, ("CONFIG", "SET", name, value)) == b"OK"
    assert_survives(server, "CONFIG GET *")
    assert Path(server.dir, "more.conf").read_text() == line


def test_a_promotion_overrides_an_included_file(servers):
    primary = servers.slotwise().start()
    server = start(configured(servers, "include more.conf\n", files={"more.conf": f"replicaof 127.0.0.1 {primary.port}\n"}))
    assert run(server, "REPLICAOF NO ONE", "CONFIG REWRITE") == b"OK"
    assert run(start(server), "ROLE")[0] == b"master"


def test_unchanged_settings_of_an_included_file_are_not_copied(servers):
    server = start(configured(servers, "include secret.conf\n", files={"secret.conf": "requirepass old\n"}), "old")
    config_file(server).chmod(0o640)
    assert run(server, "CONFIG REWRITE") == b"OK"
    assert config_file(server).stat().st_mode & 0o777 == 0o640
    Path(server.dir, "secret.conf").write_text("requirepass new\n")
    assert accepted(start(server, "new"), "old", "new") == ["new"]


def test_the_defaults_of_a_sentinel_are_not_written(servers):
    sentinel = start(configured(servers, kind="sentinel"))
    assert run(sentinel, "SENTINEL FLUSHCONFIG") == b"OK"
    assert "protected-mode" not in config_file(sentinel).read_text()


def test_a_relative_include_is_still_found_after_dir_has_changed(servers, scratch):
    server = start(configured(servers, "enable-protected-configs yes\ninclude more.conf\n", files={"more.conf": "timeout 77\n"}))
    assert run(server, ("CONFIG", "SET", "dir", str(scratch))) == b"OK"
    assert_survives(server, "CONFIG GET dir timeout")


def test_dir_overrides_an_included_file(servers, scratch):
    (scratch / "data").mkdir()
    (scratch / "more.conf").write_text(f"dir {scratch}/data\n")
    server = start(configured(servers, f"enable-protected-configs yes\ninclude {scratch}/more.conf\n"))
    assert run(server, ("CONFIG", "SET", "dir", str(scratch))) == b"OK"
    assert_survives(server, "CONFIG GET dir")


def test_options_that_build_on_the_file_yield_the_same_settings(servers):
    server = configured(servers, "", "--dir", "data", "--save", "60", "1")
    Path(server.dir, "data").mkdir()
    assert_survives(start(server), "CONFIG GET dir save")


def test_a_setting_that_an_option_overrides_is_saved_with_a_warning(servers):
    primary = servers.slotwise().start()
    server = start(configured(servers, "", "--replicaof", "127.0.0.1", str(primary.port), "--timeout", "77"))
    assert run(server, "REPLICAOF NO ONE", "CONFIG REWRITE") == b"OK"
    assert "the command line would override the running value of 'replicaof'" in server.log_tail()
    server.command = server.command[:2]
    assert run(start(server), "CONFIG GET replicaof timeout") == [b"replicaof", b"", b"timeout", b"77"]


def test_a_file_that_would_not_load_is_not_written(servers):
    server = start(configured(servers, "include more.conf\n", files={"more.conf": ""}))
    Path(server.dir, "more.conf").write_text("requirepass my hunter2\n")
    assert_refused(server, "CONFIG REWRITE", "more.conf", "(redacted)")
    Path(server.dir, "more.conf").unlink()
    assert_refused(server, "CONFIG REWRITE", "more.conf")


@pytest.mark.parametrize("save", ["CONFIG REWRITE", "ACL SAVE"])
def test_unusual_names_and_patterns_are_saved(servers, save):
    server = start(configured(servers, "aclfile users.acl\n" if save == "ACL SAVE" else "", files={"users.acl": ""}))
    selectors = ['("~it\'s" +get)', "('~\"a\"' +get)", "(~a) &b) +get)", "(+select|0))"]
    rules = ["~it's:*", '%R~"a"', "&it's", "~back\\slash", "~\u00e9", "+select|'", *selectors]
    for name in ("o'brien", '"quoted"', "#hash", ""):
        assert run(server, ("ACL", "SETUSER", name, "on", ">secret", *rules)) == b"OK"
    assert run(server, ("ACL", "SETROLE", "reader", *rules)) == b"OK"
    assert_survives(server, "ACL LIST", save)
    assert run(server, "ACL SETUSER merged on nopass +get ~a %R~* %W~* ~b", save) == b"OK"
    assert run(start(server), "ACL DRYRUN merged GET any") == b"OK"


def test_a_rule_cannot_add_rules_to_a_saved_file(server):
    with server.client() as client:
        assert b"Syntax error" in client.call("ACL", "SETUSER", "app", "+select|0 +@all")


@pytest.mark.parametrize("kind, save", [("server", "CONFIG REWRITE"), ("sentinel", "SENTINEL FLUSHCONFIG")])
def test_users_and_roles_of_other_sources_are_not_repeated(servers, kind, save):
    included = "role reader +ping\nuser included on >secret role=reader\nuser default on nopass +@all\n"
    server = start(configured(servers, "include users.conf\n", "--user", "option", "on", "+ping", kind=kind, files={"users.conf": included}))
    assert run(server, "ACL SETUSER added on role=reader") == b"OK"
    assert_survives(server, "ACL LIST", save)


@pytest.mark.parametrize("change, expected", [
    ("ACL SETUSER included resetpass >new", ("user 'included'", "users.conf")),
    ("ACL DELUSER included", ("user 'included'", "users.conf")),
    ("ACL SETROLE reader +get", ("role 'reader'", "users.conf")),
    ("ACL SETUSER option off", ("user 'option'", "the command line")),
])
def test_a_change_of_a_definition_in_another_source_is_refused(servers, change, expected):
    included = "role reader +ping\nuser included on >secret\n"
    server = start(configured(servers, "include users.conf\n", "--user", "option", "on", files={"users.conf": included}))
    assert run(server, change) in (b"OK", 1)
    assert_refused(server, "CONFIG REWRITE", *expected)


@pytest.mark.parametrize("edit", ["user report on >secret +get\n", "no-such-directive\n"], ids=["new-user", "mistake"])
def test_a_new_role_is_saved_even_if_the_rest_is_refused(servers, port, edit):
    server = start(configured(servers, f"replicaof 127.0.0.1 {port}\ninclude more.conf\n", files={"more.conf": ""}))
    included = Path(server.dir, "more.conf")
    for command, role in [("REPLICAOF NO ONE", b"master"), (f"REPLICAOF 127.0.0.1 {port}", b"slave")]:
        included.write_text(edit)
        assert_refused(server, "CONFIG REWRITE")
        with server.client() as client:
            *_, [_, reply] = client.pipeline([("MULTI",), command.split(), ("CONFIG", "REWRITE"), ("EXEC",)])
        assert b"Only 'replicaof' was saved" in reply
        assert_refused(server, "CONFIG REWRITE")
        included.write_text("")
        assert run(start(server), "ROLE")[0] == role
