"""A group refuses the promotions that would lose the writes of a running server, and does not advise them."""

import pytest
from cluster_kit import ask, shut_down
from group_kit import NAME, ask_again, ask_sentinel, formed, members, start_group, state, wait_for_reason
from lossless_kit import AOF, in_sync, lossless_cluster, primary_first
from support import wait_until

pytestmark = pytest.mark.shards(1)

#: With a user that does not exist, a replica cannot connect to its primary again. Its bus links stay open.
CUT_OFF = [("CONFIG", "SET", "masteruser", "nobody", "masterauth", "wrong"), ("CLIENT", "KILL", "TYPE", "master")]


def wait_for_link(member, status):
    wait_until(lambda: f"master_link_status:{status}".encode() in ask(member, "INFO", "replication"), 20, f"the link to be {status}")


def replicating_members(servers, *options):
    old = servers.slotwise("--repl-diskless-sync-delay", "0", *options).start()
    ask(old, "SET", "key", "first")
    return old, [one.start() for one in members(servers, *AOF, "--replicaof", "127.0.0.1", str(old.port))]


def test_a_member_is_promoted_only_after_the_server_that_it_replicates_has_stopped(servers):
    old, group = replicating_members(servers)
    for one in group:
        wait_for_link(one, "up")
    reason = wait_for_reason(group[0], "which is still running")
    assert reason.index("stop that server") < reason.index("REPLICAOF NO ONE")
    assert b"is still running" in ask(group[0], "REPLICAOF", "NO", "ONE")
    assert ask(old, "SET", "key", "last") == b"OK"
    shut_down(old)
    wait_for_reason(group[0], "is not connected to it")
    assert ask(group[0], "REPLICAOF", "NO", "ONE") == b"OK"
    assert ask_again(formed(group)[0], "GET", "key") == b"last"


def test_a_member_is_not_promoted_before_its_first_full_sync(servers):
    old, group = replicating_members(servers, "--repl-diskless-sync-delay", "600")
    wait_until(lambda: b"connected_slaves:3" in ask(old, "INFO", "replication"), 20, "the members to wait for their full sync")
    assert b"is still running" in ask(group[0], "REPLICAOF", "NO", "ONE")


def test_a_group_does_not_form_while_another_member_still_hears_the_old_primary(servers):
    old, group = replicating_members(servers)
    for one in group:
        wait_for_link(one, "up")
    ask(group[0], "REPLICAOF", "127.0.0.1", servers.slotwise().port)  # this server never starts
    wait_for_link(group[0], "down")
    assert ask(group[0], "REPLICAOF", "NO", "ONE") == b"OK"
    wait_for_reason(group[0], "which is still running")
    assert ask(old, "SET", "key", "last") == b"OK"
    shut_down(old)
    reason = wait_for_reason(group[0], "has newer data")
    [named] = (one for one in group if reason.endswith(f":{one.port}"))
    assert ask(named, "REPLICAOF", "NO", "ONE") == b"OK"
    assert ask_again(formed(group)[0], "GET", "key") == b"last"


def test_a_member_that_lacks_writes_cannot_take_over_from_a_running_primary(servers):
    primary, outdated, _ = start_group(servers)
    for words in CUT_OFF:
        ask(outdated, *words)
    assert ask(primary, "SET", "key", "kept") == b"OK"
    wait_until(lambda: state(outdated)["in_sync"] == "0", 20, "the member to leave the in-sync set")
    assert b"running with all acknowledged writes" in ask_sentinel(outdated, "FAILOVER", NAME, "TAKEOVER")
    assert ask(primary, "GET", "key") == b"kept"


def test_a_node_that_lacks_writes_cannot_take_over_from_a_running_primary(clusters):
    primary, outdated, _ = primary_first(lossless_cluster(clusters))
    for words in CUT_OFF:
        ask(outdated, *words)
    assert ask(primary, "SET", "key", "kept") == b"OK"
    wait_until(lambda: len(in_sync(outdated)) == 2, 20, "the node to leave the in-sync set")
    assert b"running with all acknowledged writes" in ask(outdated, "CLUSTER", "FAILOVER", "TAKEOVER")
    assert ask(primary, "GET", "key") == b"kept"


def test_a_member_that_the_others_refuse_cannot_take_over(servers):
    primary, odd, _ = start_group(servers)
    shut_down(odd)
    odd.command += ["--group-name", "other"]
    wait_for_reason(odd.start(), "refuses this member")
    assert b"could lose the writes of a running member" in ask_sentinel(odd, "FAILOVER", "other", "TAKEOVER")
    assert ask(primary, "SET", "key", "kept") == b"OK"
