"""Passwords, ACLs and TLS cover the three ports of a group's members."""

import contextlib
import socket

import programs
import pytest
import redis
import tls_kit
from cluster_kit import ask, kill, log_of, shut_down
from group_kit import NAME, formed, members, sentinel, set_list, wait_for_reason
from ports import BUS_OFFSET
from support import Client, ProtocolError, encode, wait_until


def with_password(servers, *extra):
    group = members(servers, "--requirepass", "secret", *extra)
    for one in group:
        one.login = ("secret",)
    return group


def anonymous(server):
    return Client(("127.0.0.1", server.sentinel_port))


def greet(server, user, password):
    """The answer of the bus to a greeting with these credentials."""
    with Client(("127.0.0.1", server.port + BUS_OFFSET)) as link:
        return link.call("slotwise-group-1", user, password, NAME, "another list", "a" * 40)


def test_one_password_covers_all_ports(servers):
    primary, *replicas = formed([one.start() for one in with_password(servers)])
    with anonymous(primary) as client:
        for words in [("SENTINEL", "MASTERS"), ("SUBSCRIBE", "+switch-master"), ("INFO",), ("PING",), ("HELLO", 3)]:
            assert client.call(*words).startswith(b"NOAUTH")
        assert client.call("AUTH", "wrong").startswith(b"WRONGPASS")
        assert client.call("HELLO", 2, "AUTH", "default", "secret")[9] == b"sentinel"
        assert len(client.call("SENTINEL", "MASTERS")) == 1
    assert greet(primary, "default", "wrong").startswith(b"the password or the user is wrong")
    assert greet(primary, "default", "secret").startswith(b"'group-members' differs")
    with socket.create_connection(("127.0.0.1", primary.port + BUS_OFFSET), 60) as link:
        link.sendall(encode("PING"))
        assert link.recv(100) == b""
    ask(primary, "SET", "a", 1)
    kill(primary)
    assert ask(formed(replicas)[0], "GET", "a") == b"1"


def test_a_member_with_another_password_is_told_so(servers):
    first, _, odd = group = with_password(servers)
    odd.command += ["--masterauth", "other"]
    for one in group:
        one.start()
    wait_for_reason(odd, "refuses this member: the password or the user is wrong")
    wait_until(lambda: "Refusing a bus link from 127.0.0.1: the password" in log_of(first), 10, "the log line")
    assert ask(first, "SET", "a", 1).startswith(b"LOADING")


def test_any_user_finds_the_primary_but_failovers_and_the_bus_need_permissions(servers):
    peer = ["--user", "peer", "on", ">shared", "+psync", "+replconf", "+ping", "--masteruser", "peer", "--masterauth", "shared"]
    primary, *_ = formed([one.start() for one in with_password(servers, *peer)])
    assert ask(primary, "ACL", "SETUSER", "app", "on", ">app", "~*", "+@all", "-@admin") == b"OK"
    assert greet(primary, "app", "app") == b"'masteruser' lacks the permission +psync"
    with anonymous(primary) as client:
        wait_until(lambda: client.call("AUTH", "app", "app") == b"OK", 10, "the new user")
        assert client.call("SENTINEL", "GET-MASTER-ADDR-BY-NAME", NAME)[1] == str(primary.port).encode()
        assert client.call("SENTINEL", "FAILOVER", NAME).startswith(b"NOPERM")
        assert client.call("CLIENT", "KILL", "TYPE", "pubsub").startswith(b"NOPERM")
        client.must("SUBSCRIBE", "+switch-master")
        assert ask(primary, "ACL", "DELUSER", "app") == 1
        with pytest.raises(ConnectionError):
            client.read()


def test_a_public_sentinel_port_serves_discovery_only(servers):
    primary, *_ = formed([one.start() for one in with_password(servers, "--group-sentinel-public", "yes")])
    found = redis.Sentinel([("127.0.0.1", primary.sentinel_port)], password="secret")
    assert found.master_for(NAME).incr("a") == 1
    with anonymous(primary) as client:
        assert client.call("HELLO", 2, "SETNAME", "app")[9] == b"sentinel"
        assert client.call("SENTINEL", "FAILOVER", NAME).startswith(b"NOAUTH")
        assert client.call("SUBSCRIBE", "+switch-master")[0] == b"subscribe"
    with sentinel(primary) as client:
        assert client.call("SENTINEL", "FAILOVER", NAME) == b"OK"


def test_a_group_with_host_names_speaks_tls_between_members_and_on_its_sentinel_ports(servers, scratch):
    programs.require("openssl")
    directory = tls_kit.issue_certificates(scratch)
    group = members(servers, "--tls-replication", "yes", "--tls-cluster", "yes")
    secure = {one: tls_kit.free_port() for one in group}
    for one in group:
        one.command += tls_kit.arguments(directory, port=secure[one])
        set_list(one, [f"localhost:{port}" for port in secure.values()])
        one.start()
    formed(group)
    files = {"ssl_ca_certs": "ca.crt", "ssl_certfile": "client.crt", "ssl_keyfile": "client.key"}
    options = {"ssl": True, "ssl_check_hostname": False, **{name: directory / file for name, file in files.items()}}
    found = redis.Sentinel([("127.0.0.1", one.sentinel_port) for one in group], sentinel_kwargs=options, **options)
    host, port = found.discover_master(NAME)
    assert host == "localhost" and found.master_for(NAME).incr("a") == 1
    for plain in (group[0].sentinel_port, port + BUS_OFFSET):
        with Client(("127.0.0.1", plain)) as client, contextlib.suppress(ConnectionError, ProtocolError):
            assert b"TLS" in client.call("PING")
    [primary] = (one for one in group if secure[one] == port)
    kill(primary)
    formed([one for one in group if one is not primary])
    assert found.master_for(NAME).incr("a") == 2


def test_members_with_another_password_say_so_and_advise_no_takeover(servers):
    primary, *replicas = formed([one.start() for one in with_password(servers)])
    for count, replica in enumerate(replicas, 1):
        shut_down(replica)
        replica.command += ["--requirepass", "new"]
        replica.login = ("new",)
        replica.start()
        for changed in replicas[:count]:
            assert "TAKEOVER" not in wait_for_reason(changed, "refuses this member: the password or the user is wrong")
    assert ask(primary, "SET", "a", 1) == b"OK"
    kill(primary)
    wait_for_reason(replicas[0], "This member cannot reach the primary")  # the refusal no longer explains the outage


def test_the_password_can_be_changed_while_the_group_serves(servers):
    group = formed([one.start() for one in with_password(servers)])
    for one in group:
        assert ask(one, "ACL", "SETUSER", "default", ">new") == b"OK"
    for one in group:
        assert ask(one, "CONFIG", "SET", "masterauth", "new") == b"OK"
    for one in group:
        assert ask(one, "CONFIG", "SET", "requirepass", "new", "masterauth", "") == b"OK"
        one.command += ["--requirepass", "new"]
        one.login = ("new",)
        assert ask(group[0], "INCR", "writes") > 0
    kill(group[0])
    assert ask(formed([*group[1:], group[0].start()])[0], "GET", "writes") == b"3"
