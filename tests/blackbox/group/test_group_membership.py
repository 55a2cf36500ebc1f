"""How a standalone group forms, and how its members are lost and replaced."""

import subprocess
from pathlib import Path

import programs
import pytest
import tls_kit
from cluster_kit import ask, configure, field, kill, log_of, shut_down
from group_kit import NAME, ask_again, ask_sentinel, change_list, formed, listed, member, members, set_list, start_group, state, wait_for_reason, wipe
from lossless_kit import AOF
from ports import BUS_OFFSET, free_port
from support import wait_until


def seed(servers, one, *words):
    """Gives a member that is not started the files of a standalone server that has run this command."""
    with servers.slotwise(*AOF, "--dir", one.dir) as server:
        ask(server, *words)
        shut_down(server)


@pytest.mark.parametrize("count", [3, 5])
def test_a_group_waits_for_all_members_and_keeps_the_data_of_the_last(servers, count):
    *empty, late = members(servers, *AOF, count=count)
    seed(servers, late, "EVAL", "redis.call('SELECT', 2) redis.call('SET', 'kept', 1)", 0)
    for one in empty:
        one.start()
    wait_for_reason(empty[0], f"127.0.0.1:{late.port} does not answer")
    assert ask(empty[0], "SET", "a", 1).startswith(b"LOADING The group is not ready")
    assert ask(empty[0], "DBSIZE").startswith(b"LOADING")
    assert ask_sentinel(empty[0], "GET-MASTER-ADDR-BY-NAME", NAME).startswith(b"IDONTKNOW")
    assert formed([*empty, late.start()])[0] is late
    for one in empty:
        assert b"db2:keys=1" in ask(one, "INFO", "keyspace")


def test_an_operator_chooses_between_members_that_have_data(servers):
    first, second, empty = group = members(servers, *AOF)
    seed(servers, first, "SET", "from", "first")
    seed(servers, second, "SET", "from", "second")
    for one in group:
        one.start()
    wait_for_reason(empty, "have data. Send REPLICAOF NO ONE")
    assert ask(empty, "REPLICAOF", "NO", "ONE") == b"OK"
    wait_for_reason(first, "is empty, and would erase")
    assert ask(second, "REPLICAOF", "NO", "ONE") == b"OK"
    assert [ask(one, "GET", "from") for one in formed(group)] == [b"second"] * 3


@pytest.mark.parametrize("lost", [0, 1], ids=["primary", "replica"])
def test_members_that_return_empty_are_replaced_one_after_another(servers, lost):
    group = start_group(servers)
    ask(group[0], "SET", "kept", 1)
    for one in [group[lost], *group[2:], group[1 - lost]]:
        old_id = ask_sentinel(one, "MYID").decode()
        wipe(one)
        one.start()
        primary = formed(group)[0]
        wait_until(lambda: all(f"Forgetting node {old_id}" in log_of(it) for it in group if it is not one), 20, "the old ID to go")
        assert ask(primary, "GET", "kept") == b"1"
    assert [state(one)["members"] for one in group] == ["3"] * 3


@pytest.mark.parametrize("kept", [0, 1], ids=["primary", "replica"])
def test_two_empty_members_do_not_outvote_the_one_with_data(servers, kept):
    group = start_group(servers)
    ask(group[0], "SET", "kept", 1)
    survivor = group[kept]
    for one in group:
        kill(one)
    others = [one for one in group if one is not survivor]
    for one in others:
        wipe(one)
        one.start()
    wait_for_reason(others[0], "does not answer")
    survivor.start()
    wait_until(lambda: all(state(one)["epoch"] != "0" for one in group), 20, "the members to meet")
    assert all(ask_again(one, "SET", "a", 1).startswith((b"LOADING", b"READONLY")) for one in group)
    assert ask_sentinel(others[0], "FAILOVER", NAME, "TAKEOVER").startswith(b"ERR")
    assert ask_sentinel(survivor, "FAILOVER", NAME, "TAKEOVER") == b"OK"
    assert [ask(one, "GET", "kept") for one in formed(group)] == [b"1"] * 3


@pytest.mark.parametrize("stop", [kill, shut_down])
def test_a_whole_group_restarts_with_its_data(servers, stop):
    group = start_group(servers)
    ask(group[0], "MSET", "a", 1, "b", 2)
    for one in group:
        stop(one)
    assert ask(formed([one.start() for one in group])[0], "MGET", "a", "b") == [b"1", b"2"]


def test_a_member_is_replaced_by_one_at_another_address_and_the_group_grows_and_shrinks(servers):
    primary, stays, leaves = start_group(servers)
    ask(primary, "SET", "kept", 1)
    shut_down(leaves)
    group = [primary, stays]
    for added in ([member(servers, *AOF)], [member(servers, *AOF), member(servers, *AOF)]):
        change_list(group, group + added)
        for one in added:
            set_list(one, listed(group + added))
        group = formed(group + [one.start() for one in added])
    assert [ask(one, "GET", "kept") for one in group] == [b"1"] * 5
    leaving, staying = group[:2], group[2:]  # the primary leaves too
    change_list(group, staying)
    wait_until(lambda: all(state(one)["members"] == "3" for one in staying), 30, "three members")
    for one in leaving:
        wait_for_reason(one, "no longer a member")
        assert ask_sentinel(one, "GET-MASTER-ADDR-BY-NAME", NAME).startswith(b"IDONTKNOW")
        kill(one)
    primary, *replicas = formed(staying)
    kill(primary)
    assert ask(formed(replicas)[0], "INCR", "kept") == 2


def test_every_member_says_why_a_group_without_a_complete_copy_is_down(servers):
    group = formed([one.start() for one in members(servers, "--save", "")])
    for one in group:
        one.suspend()
    for one in group:
        kill(one)
    for one in group:
        one.start()
    for one in group:
        wait_for_reason(one, "restarted without all acknowledged writes")
        assert (state(one)["state"], state(one)["in_sync"]) == ("down", "0")
    successor = next(one for one in reversed(group) if ask_sentinel(one, "FAILOVER", NAME, "TAKEOVER") == b"OK")  # one with the best copy
    assert formed(group)[0] is successor


def test_members_return_at_swapped_addresses(servers):
    first, second, _ = group = start_group(servers)
    ask(first, "SET", "kept", 1)
    for one in (first, second):
        kill(one)
    first.command += ["--dir", second.dir]
    second.command += ["--dir", first.dir]
    first.start()
    second.start()
    assert ask(formed(group)[0], "INCR", "kept") == 2


@pytest.mark.parametrize("change", ["tls", "client ports"])
def test_members_that_return_on_the_same_bus_ports_are_replicated_on_their_new_client_ports(servers, scratch, change):
    programs.require("openssl")
    directory = tls_kit.issue_certificates(scratch)
    group = members(servers, *AOF)
    secure = {one: tls_kit.free_port() for one in group}
    buses = {one: one.port + BUS_OFFSET for one in group}
    other_ports = {one: secure[one] if change == "tls" else free_port() for one in group}
    for one in group:
        one.command += [*tls_kit.arguments(directory, port=secure[one]), "--cluster-port", str(buses[one])]

    def restart(client_ports, tls):
        for one in group:
            if tls == "no":
                one.port = client_ports[one]
            one.command += ["--port", str(one.port), "--tls-replication", tls, "--tls-cluster", tls]
            set_list(one, [f"127.0.0.1:{client_ports[listed]}@{buses[listed]}" for listed in group])
            one.start()
        count = ask_again(formed(group)[0], "INCR", "restarts")
        for one in group:
            kill(one)
        return count

    first_ports = {one: one.port for one in group}
    assert restart(first_ports, "no") == 1
    assert restart(other_ports, "yes" if change == "tls" else "no") == 2
    assert restart(first_ports, "no") == 3


@pytest.mark.parametrize("what", ["group-name", "group-members"])
def test_settings_that_disagree_are_named(servers, what):
    first, second, odd = group = members(servers)
    if what == "group-name":
        odd.command += ["--group-name", "other"]
    else:
        set_list(odd, listed([first, odd, member(servers)]))
    for one in group:
        one.start()
    for one in (first, second):
        wait_for_reason(one, f"127.0.0.1:{odd.port} refuses this member: '{what}' differs")
    wait_until(lambda: f"'{what}' differs" in log_of(odd), 10, "the log line")


@pytest.mark.parametrize(("options", "error"), [
    ("--group-name g", "three or five members, including this server, but 0 are listed"),
    ("--group-name g --group-members a b", "but 2 are listed"),
    ("--group-name g --group-members a b b:6379", "b:6379 is listed twice"),
    ("--group-name g --group-members a,b,c:x", "'c:x' is not host"),
    ("--group-name g --group-members 7001 7002 7003", "'7001' is a port without a host"),
    ("--group-name g --group-members a 7001 b 7001 c 7001", "'7001' is a port without a host"),
    ("--group-name g --group-members a b 10.0.0.300", "'10.0.0.300' is not a valid IPv4 address"),
    ("--group-name g --group-members a b 10.0.0.1.2", "'10.0.0.1.2' is not a valid IPv4 address"),
    ("--group-name g --group-members a b 0.0.0.0", "'0.0.0.0' is the wildcard address"),
    ("--group-name g --group-members a b ::", "'::' is the wildcard address"),
    ("--group-name g --group-members a a:16379 b", "both need port 16379"),
    ("--group-name g --group-members a b c:7000@7000", "the same port for clients and the bus"),
    ("--group-name g --group-members a b c --group-sentinel-port 6379", "the Sentinel port must differ"),
    ("--group-name g --group-members a b c --group-sentinel-port 16379", "the Sentinel port must differ"),
    ("--group-name g --group-members a b c --cluster-port 26379", "the Sentinel port must differ"),
    ("--group-members a b c", "it needs 'group-name'"),
    ("--group-name a,b --group-members a b c", "a group name has"),
    ("--group-name g --group-members a b c --cluster-enabled yes", "a group is not a cluster"),
    ("--group-name g --group-members a b c --tls-replication yes", "the same value as 'tls-replication'"),
])
def test_a_wrong_configuration_is_refused(servers, options, error):
    check = subprocess.run([servers.slotwise().command[0], "--check-config", *options.split()], capture_output=True, text=True, timeout=60)
    assert check.returncode == 1 and error in check.stderr, check.stderr


@pytest.mark.parametrize(("lines", "answer"), [
    ("group-members 10.0.0.1 \\\n  10.0.0.2 \\\n  10.0.0.3", "A backslash does not continue a line"),
    ("group-members 10.0.0.1\n  10.0.0.2 10.0.0.3", "Bad directive"),
    ("group-members 127.1:7001 127.1:7002 127.1:7003", "is valid"),
    ("group-members 0.0.0.0:7001 0.0.0.0:7002 0.0.0.0:7003", "is valid"),
])
def test_a_member_list_in_a_file_is_checked(servers, tmp_path, lines, answer):
    path = tmp_path / "slotwise.conf"
    path.write_text(f"group-name g\n{lines}\n")
    check = subprocess.run([servers.slotwise().command[0], "--check-config", path], capture_output=True, text=True, timeout=60)
    assert answer in check.stdout + check.stderr


def test_the_directory_of_a_cluster_node_is_refused(clusters, servers):
    node = clusters.node()
    assert ask(node, "CLUSTER", "ADDSLOTSRANGE", 0, 5000) == b"OK"
    shut_down(node)
    with pytest.raises(RuntimeError, match="belongs to a cluster whose slots are divided"):
        members(servers, "--dir", node.dir)[0].start()


def test_files_that_a_plain_server_has_changed_do_not_replace_those_in_sync(servers):
    group = start_group(servers)
    ask(group[0], "SET", "kept", 1)
    for one in group:
        one.suspend()
    for one in group:
        kill(one)
    seed(servers, group[0], "MSET", "kept", "changed", "padding", "x" * 10_000)
    assert ask(formed([one.start() for one in group])[0], "GET", "kept") == b"1"


def test_members_that_leave_stay_in_sync_until_the_new_ones_are(servers):
    primary, *leaving = group = start_group(servers)
    ask(primary, "MSET", "kept", 1, *range(2000))
    configure([primary], "rdb-key-save-delay", 1_000_000)
    added = [member(servers, *AOF) for _ in range(2)]
    change_list(group, [primary, *added])
    for one in added:
        set_list(one, listed([primary, *added]))
        one.start()
    wait_until(lambda: int(field(primary, "sync_full")) >= 4 and state(primary)["members_up"] == "5", 20, "the full syncs to begin")
    assert ask(primary, "INCR", "kept") == 2
    assert state(primary)["members_in_sync"] == "3"
    record, names = Path(leaving[0].dir, "nodes.conf.raft"), [ask_sentinel(one, "MYID") for one in added]
    wait_until(lambda: all(name in record.read_bytes() for name in names), 20, "the new members to be keepers")
    kill(primary)
    wait_until(lambda: any(ask_again(one, "ROLE")[0] == b"master" and ask_again(one, "GET", "kept") == b"2" for one in leaving), 20, "a successor")
    set_list(primary, listed([primary, *added]))
    staying = [primary.start(), *added]
    wait_until(lambda: all(state(one)["members"] == "3" for one in staying), 30, "three members")
    assert ask(formed(staying)[0], "INCR", "kept") == 3


def test_new_members_join_while_the_primary_leaves(servers):
    *leaving, stays = group = start_group(servers)
    ask(group[0], "SET", "kept", 1)
    added = [member(servers, *AOF) for _ in range(2)]
    change_list(group, [stays, *added])
    for one in added:
        set_list(one, listed([stays, *added]))
        one.start()
    wait_until(lambda: all(state(one)["members"] == "3" and state(one)["in_sync"] == "1" for one in [stays, *added]), 30, "three members")
    for one in leaving:
        wait_for_reason(one, "no longer a member")
        kill(one)
    assert ask(formed([stays, *added])[0], "INCR", "kept") == 2


def test_a_member_that_is_listed_again_votes_in_the_next_failover(servers):
    def wait_until_forgotten(one):
        line = f"Forgetting node {ask_sentinel(one, 'MYID').decode()}"
        wait_until(lambda: line in log_of(primary) and line in log_of(stays), 20, "the member to be forgotten")

    primary, stays, returns = group = start_group(servers)
    ask(primary, "SET", "kept", 1)
    temporary = member(servers, *AOF)
    set_list(temporary, listed([primary, stays, temporary]))
    change_list(group, [primary, stays, temporary])
    temporary.start()
    wait_until_forgotten(returns)
    change_list([*group, temporary], group)
    wait_until_forgotten(temporary)
    formed(group)
    kill(temporary)
    kill(primary)
    assert ask(formed([stays, returns])[0], "INCR", "kept") == 2


def test_a_replacement_votes_as_soon_as_it_reports_being_in_sync(servers):
    primary, *replicas = group = start_group(servers)
    ask(primary, "SET", "kept", 1)
    wipe(replicas[0])
    replicas[0].start()
    kill(formed(group)[0])
    assert ask(formed([one for one in group if one is not primary])[0], "INCR", "kept") == 2
