"""INFO group, the metrics and the dashboard name the settings in which the members of a group differ."""

import hashlib

import pytest
from cluster_kit import ask, kill
from group_kit import formed, members, start_group, state
from support import wait_until
from web_kit import start_group_sites

pytestmark = pytest.mark.shards(1)


def differences(member):
    """For each setting that differs, the value of each member by its port."""
    found = {}
    fields = state(member)
    for number in range(int(fields["differences"])):
        values = dict(pair.split("=") for pair in fields[f"difference{number}"].split(","))
        setting = values.pop("setting")
        found[setting] = {int(address.rpartition(":")[2]): value for address, value in values.items()}
    return found


def wait_for_differences(group, expected):
    wait_until(lambda: all(differences(one) == expected for one in group), 20, f"the differences {expected}")


def test_each_difference_is_named_with_the_values_of_the_members(servers):
    first, second, odd = group = start_group(servers, "--maxmemory", "0", "--save", "")
    for setting, usual, value in [
        ("maxmemory", "0", "1073741824"), ("maxmemory-policy", "noeviction", "allkeys-lru"),
        ("appendfsync", "everysec", "always"), ("appendonly", "yes", "no"),
    ]:
        assert ask(odd, "CONFIG", "SET", setting, value) == b"OK"
        wait_for_differences(group, {setting: {first.port: usual, second.port: usual, odd.port: value}})
        assert ask(odd, "CONFIG", "SET", setting, usual) == b"OK"
        wait_for_differences(group, {})


def test_snapshots_count_only_without_an_aof_and_appendfsync_only_with_one(servers):
    first, second, odd = group = start_group(servers, "--save", "")
    ask(odd, "CONFIG", "SET", "save", "3600 1", "maxmemory-policy", "allkeys-lru")
    wait_until(lambda: list(differences(first)) == ["maxmemory-policy"], 20, "only the policy to differ")
    ask(odd, "CONFIG", "SET", "appendfsync", "no", "maxmemory-policy", "noeviction")
    for one in group:
        assert ask(one, "CONFIG", "SET", "appendonly", "no") == b"OK"
    wait_for_differences(group, {"save": {first.port: "no", second.port: "no", odd.port: "yes"}})


def test_users_are_compared_whatever_their_order_and_without_showing_hashes(servers, scratch):
    many = [f"user user{number} on >password{number} ~app:{number}:* +@read" for number in range(10_000)]
    group = members(servers)
    for number, one in enumerate(group):
        own = "user app on >one >two ~a:* ~b:* +get" if number else "user app on >two >one ~b:* ~a:* +get"
        path = scratch / f"users{number}.acl"
        path.write_text("\n".join([own, *many] if number else [*reversed(many), own]) + "\n")
        one.command += ["--aclfile", str(path)]
    first, second, odd = group = formed([one.start() for one in group])
    assert ask(odd, "CONFIG", "SET", "requirepass", "secret", "masterauth", "") == b"OK"
    odd.login = ("secret",)
    values = wait_until(lambda: differences(odd).get("users"), 20, "the users to differ")
    assert values[first.port] == values[second.port] != values[odd.port]
    assert set(values.values()) == {"set-1", "set-2"}
    assert hashlib.sha256(b"secret").hexdigest() not in str(state(odd))


def test_the_metric_and_the_dashboard_show_a_difference_while_the_member_is_up(servers):
    primary, _, odd = start_group_sites(servers)
    metric = 'slotwise_group_difference{setting="maxmemory-policy"}'
    assert primary.metrics()[metric] == "0"
    ask(odd.server, "CONFIG", "SET", "maxmemory-policy", "allkeys-lru")
    primary.wait_for_problem("warning", f"The members differ in maxmemory-policy: .*127.0.0.1:{odd.server.port} has allkeys-lru")
    assert primary.metrics()[metric] == "1"
    kill(odd.server)
    wait_until(lambda: primary.metrics()[metric] == "0", 20, "the member to be down")
