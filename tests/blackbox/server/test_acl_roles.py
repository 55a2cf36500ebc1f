"""The ACL roles of Valkey 9.2 give users the same permissions here, in commands, in the ACL file and in the configuration."""

from pathlib import Path

import pytest
from process_kit import is_closed, startup_error
from sentinel_kit import new_sentinel
from support import ErrorReply, wait_until
from test_acl import connect_as, pairs
from test_peer_config import ours

pytestmark = pytest.mark.shards(1, 4)

# The user comes first, although it needs the roles. The rules about Path Hash allow nothing here.
DEFINITIONS = """user app on nopass role=writer,reader +ping
role reader ~cache:* +@read +@pathhash -phset
role writer db=0 ~cache:* +set (+lpush ~queue:*)
"""
EXPECTED = {"GET cache:1": True, "SET cache:1 v": True, "LPUSH queue:1 v": True, "PING": True,
            "GET queue:1": False, "SET queue:1 v": False, "DEL cache:1": False}


def acl(client, line):
    return client.call("ACL", *line.split())


def allowed(server, user, lines):
    with connect_as(server, user) as client:
        return {line: not isinstance(client.call(*line.split()), ErrorReply) for line in lines}


def test_a_user_has_its_own_permissions_and_those_of_its_roles(server, client):
    for line in reversed(DEFINITIONS.splitlines()):
        assert acl(client, f"SET{line}") == b"OK"
    assert allowed(server, "app", EXPECTED) == EXPECTED
    acl(client, "SETUSER app -get")
    assert acl(client, "DRYRUN app GET cache:1") == b"OK", "a user cannot restrict its roles"
    with connect_as(server, "app") as app:
        acl(client, "SETUSER app +select")
        app.must("SELECT", 1)
        assert app.call("SET", "cache:1", "v").startswith(b"NOPERM"), "the role is limited to database 0"
    acl(client, "SETUSER app role=reader")
    assert allowed(server, "app", ["GET cache:1", "SET cache:1 v"]) == {"GET cache:1": True, "SET cache:1 v": False}
    for rule in ("resetroles", "reset on nopass"):
        acl(client, f"SETUSER app role=reader {rule}")
        assert allowed(server, "app", ["GET cache:1"]) == {"GET cache:1": False}


def test_a_change_of_a_role_is_in_force_for_every_holder_when_it_is_answered(server, client):
    acl(client, "SETROLE team +@all ~* &*")
    client.pipeline([("ACL", "SETUSER", f"user{number}", "on", "nopass", "role=team") for number in range(3000)])
    holders = [connect_as(server, f"user{number}") for number in range(0, 3000, 375)]
    for turn in range(6):
        is_allowed = turn % 2 == 1
        acl(client, "SETROLE team +get" if is_allowed else "SETROLE team -get")
        assert [holder.call("GET", f"key{turn}") is None for holder in holders] == [is_allowed] * len(holders)
    for holder in holders:
        holder.close()


@pytest.mark.parametrize("change", ["SETROLE listener resetchannels &other", "SETUSER app resetroles"])
def test_a_subscriber_that_loses_its_channel_is_closed(server, client, change):
    acl(client, "SETROLE listener +subscribe &news")
    acl(client, "SETUSER app on nopass role=listener")
    with connect_as(server, "app") as subscriber:
        subscriber.must("SUBSCRIBE", "news")
        acl(client, "SETROLE listener &more")
        assert client.must("PUBLISH", "news", "first") == 1
        assert subscriber.read()[0].value()[2] == b"first"
        acl(client, change)
        wait_until(lambda: is_closed(subscriber), 10, "the subscriber to be closed")


def test_sort_by_needs_a_role_with_all_keys(server, client):
    client.must("RPUSH", "list", 2, 1)
    acl(client, "SETROLE sorter +sort ~list")
    acl(client, "SETUSER app on nopass role=sorter")
    with connect_as(server, "app") as app:
        assert b"BY option of SORT denied" in app.call("SORT", "list", "BY", "weight*")
        acl(client, "SETROLE sorter allkeys")
        assert app.call("SORT", "list", "BY", "weight*") == [b"1", b"2"]


def test_roles_are_shown_and_deleted(client):
    assert b"roles" not in acl(client, "GETUSER default"), "without roles, the reply is that of Redis"
    for line in ("SETROLE b +get ~b (+set ~c)", "SETROLE a", "SETROLE unused", "SETUSER app role=b,a,b"):
        assert acl(client, line) == b"OK"
    assert acl(client, "ROLES") == [b"a", b"b", b"unused"]
    assert pairs(acl(client, "GETROLE b")) == {
        b"commands": b"-@all +get", b"keys": b"~b", b"channels": b"", b"users": [b"app"],
        b"selectors": [[b"commands", b"-@all +set", b"keys", b"~c", b"channels", b""]],
    }
    assert [pairs(acl(client, f"GETUSER {user}"))[b"roles"] for user in ("app", "default")] == [[b"a", b"b"], []]
    assert acl(client, "LIST")[1:4:2] == [b"role b ~b resetchannels -@all +get (~c resetchannels -@all +set)",
                                          b"user app off sanitize-payload resetchannels -@all role=a,b"]
    assert acl(client, "DELROLE unused b") == b"ERR Role 'b' is assigned to one or more users. Remove it from them first."
    acl(client, "DELUSER app")
    assert acl(client, "DELROLE unused b b none") == 2
    assert acl(client, "GETROLE b") is None and acl(client, "ROLES") == [b"a"]


def test_an_invalid_change_changes_nothing(client):
    acl(client, "SETROLE kept +get")
    acl(client, "SETUSER app role=kept")
    before = acl(client, "LIST")
    refusals = [
        *((("SETROLE", "kept", "+set", rule), b"SETROLE modifier") for rule in (">secret", "on", "nopass", "reset", "role=kept", "resetroles", "+nope")),
        (("SETROLE", "kept", "(+set"), b"Unmatched parenthesis"), (("SETROLE", ""), b"can't be empty"),
        (("SETROLE", "a b"), b"printable ASCII"), (("SETROLE", "a,b"), b"commas"), (("SETROLE", "a'b"), b"quotes or backslashes"),
        (("SETUSER", "app", "role=kept,none"), b"role does not exist"), (("SETUSER", "app", "role=kept,"), b"Syntax error"),
        (("SETUSER", "app", "role="), b"Syntax error"),
    ]
    for words, message in refusals:
        assert message in client.call("ACL", *words), words
    assert acl(client, "LIST") == before


@pytest.mark.parametrize(("config", "acl_file", "save"), [(DEFINITIONS, None, "CONFIG REWRITE"), ("", DEFINITIONS, "ACL SAVE")], ids=["config", "aclfile"])
def test_roles_load_from_a_file_and_are_saved_to_it(servers, config, acl_file, save):
    with ours(servers, config, acl_file) as server, server.client() as client:
        assert allowed(server, "app", EXPECTED) == EXPECTED
        for line in ("SETROLE added.later=1 +del ~*", "SETUSER default role=added.later=1", "SETUSER app role=reader", "DELROLE writer"):
            client.must("ACL", *line.split())
        client.must(*save.split())
        expected = acl(client, "LIST")
        saved = Path(server.dir, "users.acl" if acl_file else "server.conf").read_text()
    with ours(servers, *(("", saved) if acl_file else (saved.replace(server.dir, "."), None))) as server, server.client() as client:
        assert acl(client, "LIST") == expected


def test_acl_load_applies_a_changed_role_to_connected_clients(servers):
    with ours(servers, acl=DEFINITIONS) as server, server.client() as client, connect_as(server, "app") as app:
        Path(server.dir, "users.acl").write_text(DEFINITIONS.replace("+@read", "+@read -get"))
        client.must("ACL", "LOAD")
        assert app.call("GET", "cache:1").startswith(b"NOPERM") and app.call("STRLEN", "cache:1") == 0


@pytest.mark.parametrize(("config", "acl_file", "message"), [
    ("role twice\nrole twice", None, "Duplicate role"), ("", "role twice\nrole twice", "Duplicate role"),
    ("role team >secret", None, "Error in role declaration 'team'"), ("", "role team >secret", "Syntax error (rule 1)"),
    ("user app role=none", None, "role does not exist"), ("", "user app role=none", "role does not exist"),
    ("role a,b", None, "commas"), ("", "role a,b", "invalid role name"), ("", "role", "requires a role name"),
    ("role team\n", "user app", "Move the 'role' lines"),
])
def test_an_invalid_definition_stops_the_startup(servers, config, acl_file, message):
    error = startup_error(ours(servers, config, acl_file))
    assert message in error and "secret" not in error


def test_a_sentinel_has_roles():
    with new_sentinel("s", "role watcher +ping\nuser app on nopass role=watcher\n") as sentinel, sentinel.client() as client:
        assert allowed(sentinel, "app", ["PING", "INFO"]) == {"PING": True, "INFO": False}
        client.must("ACL", "SETROLE", "watcher", "+info")
        assert allowed(sentinel, "app", ["INFO"]) == {"INFO": True}
