"""`compat-version` selects the version that clients see, but not the format of stored data."""

import pytest
from cluster_kit import ask, is_ok
from support import wait_until


@pytest.mark.parametrize("setting, version, json_version", [(None, b"8.8.0", 80800), ("8.2", b"8.2.3", 80211), ("7.4", b"7.4.0", 80211)])
def test_every_place_reports_the_selected_version(servers, setting, version, json_version):
    with servers.slotwise(*(("--compat-version", setting) if setting else ())).start().client(3) as client:
        hello, info = client.must("HELLO"), client.must("INFO", "server", "modules")
        assert hello[b"version"] == client.must("EVAL", "return redis.REDIS_VERSION", 0) == version
        assert {module[b"name"]: module[b"ver"] for module in hello[b"modules"]}[b"ReJSON"] == json_version
        assert b"redis_version:" + version in info and b"name=ReJSON,ver=%d," % json_version in info
        client.must("XADD", "stream", "*", "field", "value")
        assert (b"idmp-duration" in client.must("XINFO", "STREAM", "stream")) == version.startswith(b"8")


def test_redis_7_loads_the_snapshots_and_payloads_of_the_default_version(servers, scratch):
    with servers.slotwise("--dir", str(scratch)).start().client() as client:
        payload = client.pipeline([("XADD", "stream", "*", "field", "value"), ("SAVE",), ("DUMP", "stream")])[-1]
    with servers.redis7("--dir", str(scratch)).start().client() as client:
        assert client.pipeline([("XLEN", "stream"), ("RESTORE", "copy", 0, payload)]) == [1, b"OK"]


def test_the_default_version_behaves_like_redis_8_8(servers):
    def transcript(server):
        with server.start().client() as client, server.client() as listener:
            client.pipeline([("DEBUG", "SET-ACTIVE-EXPIRE", 0), ("SET", "k", 1), ("HSETEX", "h", "PX", 1, "FIELDS", 1, "f", "v")])
            # Redis's HTTL reports the expiry before HGET acts on it, so wait for a key that expires later.
            client.must("SET", "later", 1, "PX", 5)
            wait_until(lambda: not client.must("EXISTS", "later"), 10, "the field to expire")
            assert client.must("HTTL", "h", "FIELDS", 1, "f") == [-2]
            listener.must("SUBSCRIBE", "__keyspace@0__:h")
            calls = ["call('WAITAOF', 0, 1, 0)", "call('XREAD', 'BLOCK', 0, 'STREAMS', 's', '$')", "acl_check_cmd('GET')"]
            return client.pipeline([
                ("OBJECT", "REFCOUNT", "k"), ("SET", "k", 2, "PXAT", 1, "GET"), ("HGET", "h", "f"), ("DBSIZE",),
                *(("EVAL", f"return redis.{call}", 0) for call in calls), ("CONFIG", "SET", "maxmemory", 1), ("SUBSCRIBE", "news"),
            ]), listener.read()[1]

    options = ("--enable-debug-command", "yes", "--notify-keyspace-events", "KA")
    assert transcript(servers.slotwise(*options)) == transcript(servers.redis8(*options))


def test_a_cluster_accepts_what_stays_within_one_slot(clusters):
    primary = clusters.node()
    ask(primary, "CLUSTER", "ADDSLOTSRANGE", 0, 16383)
    replica = clusters.add_replica([primary], primary)
    wait_until(lambda: is_ok(primary) and is_ok(replica), 30, "the cluster")
    with primary.client() as client:
        client.pipeline([("RPUSH", "{a}", 1, 2), ("MSET", "{a}1", 9, "{a}2", 3)])
        assert client.must("SORT", "{a}", "BY", "{a}*", "GET", "{a}*", "GET", "#") == [b"3", b"2", b"9", b"1"]
        for pattern in ("{b}*", "*{a}", "{a*}", "a*"):
            assert client.call("SORT", "{a}", "BY", pattern).startswith(b"ERR BY option of SORT denied")
    with replica.client() as client:
        assert client.transaction([("SPUBLISH", "a", "hello")]) == [0]
        assert client.pipeline([("MULTI",), ("SPUBLISH", "a", "hello"), ("GET", "a")])[2].startswith(b"MOVED")
