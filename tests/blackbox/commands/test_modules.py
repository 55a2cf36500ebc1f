"""The built-in modules: how clients and configurations see them, and what happens when another server lacks their types."""

import pytest
from cluster_kit import ask
from command_metadata import pairs
from migration_kit import REDIS, VALKEY, assert_serves, fill, form, key, migrate, reason, start, start_and_hold, wait_for_state
from support import ErrorReply

#: A module, the name of one of its types, and a command that creates a key of that type.
TYPES = pytest.mark.parametrize(
    ("module", "type_name", "command"),
    [("ReJSON", "ReJSON-RL", "JSON.SET {} $ [1]"), ("bf", "MBbloom--", "BF.ADD {} item"), ("timeseries", "TSDB-TYPE", "TS.ADD {} 1 1")],
    ids=["json", "bloom", "series"],
)
FOREIGN = pytest.mark.parametrize(("dialect", "peer"), [(REDIS, "r8"), (VALKEY, "v")])


def create(node, command, name):
    with node.client() as client:
        client.must(*command.format(name).split())


@pytest.mark.parametrize("resp", [2, 3])
def test_module_list_hello_and_info_name_the_same_modules(server, resp):
    with server.client(resp) as client:
        listed = client.must("MODULE", "LIST")
        modules = [pairs(module) for module in listed]
        assert [module["name"] for module in modules] == [b"timeseries", b"bf", b"search", b"ReJSON", b"vectorset"]
        assert pairs(client.must("HELLO"))["modules"] == listed
        for module in modules:
            assert list(module) == ["name", "ver", "path", "args"]
            assert b"\r\nmodule:name=%s,ver=%d," % (module["name"], module["ver"]) in client.must("INFO")


@TYPES
def test_commands_and_keys_are_described_as_those_of_a_module(server, module, type_name, command):
    name = command.split()[0].lower().encode()
    create(server, command, "typed")
    with server.client() as client:
        assert name in client.must("COMMAND", "LIST", "FILTERBY", "MODULE", module)
        assert b"module" in client.must("COMMAND", "INFO", name)[0][2]
        docs = pairs(client.must("COMMAND", "DOCS", name)[1])
        assert (docs["group"], docs["module"]) == (b"module", module.encode())
        assert (client.must("TYPE", "typed"), client.must("OBJECT", "ENCODING", "typed")) == (type_name.encode(), b"raw")
        assert client.must("SCAN", 0, "TYPE", type_name.lower())[1] == [b"typed"]


def test_loadmodule_lines_for_built_in_modules_are_accepted(servers, tmp_path):
    lines = "loadmodule /opt/modules/rejson.so\nloadmodule /opt/modules/redisbloom.so\n"
    file = tmp_path / "server.conf"
    file.write_text(lines)
    with servers.slotwise("--include", str(file), "--enable-module-command", "yes") as server, server.client() as client:
        assert server.log_tail(1000).count("its types and commands are built in") == 2
        assert b"can't unload" in client.call("MODULE", "UNLOAD", "ReJSON")


@TYPES
def test_migrate_to_a_server_without_the_module_keeps_the_key(servers, server, module, type_name, command):
    create(server, command, "typed")
    with servers.redis8() as peer, server.client() as client:
        reply = client.call("MIGRATE", "127.0.0.1", peer.port, "typed", 0, 5000)
        assert isinstance(reply, ErrorReply)
        assert f"Bad data format (a value of the type {type_name}, which needs the module {module})".encode() in reply
        assert client.must("EXISTS", "typed") == 1


@FOREIGN
@TYPES
@pytest.mark.parametrize("is_forwarded", [False, True], ids=["copied", "forwarded"])
def test_slots_stay_if_the_target_lacks_a_module(clusters, dialect, peer, module, type_name, command, is_forwarded):
    source, target = form(clusters, ["s", peer])
    data, name = fill(source), key(1, "typed")
    if is_forwarded:
        start_and_hold(dialect, source, target)
        create(source, command, name)
    else:
        create(source, command, name)
        start(dialect, source, target)
    assert f"{type_name}, which needs the module {module}" in reason(wait_for_state(dialect, source, "failed"))
    assert ask(source, "TYPE", name) == type_name.encode()
    assert_serves(source, data)
    assert "Can't ask the target" not in source.log_tail(1000)


@TYPES
@pytest.mark.parametrize("dialect", [REDIS, VALKEY])
def test_module_values_migrate_to_slotwise(clusters, dialect, module, type_name, command):
    source, target = form(clusters, "ss")
    name = key(1, "typed")
    create(source, command, name)
    payload = ask(source, "DUMP", name)
    migrate(dialect, source, target)
    assert ask(target, "DUMP", name) == payload
