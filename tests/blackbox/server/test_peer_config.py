"""Configuration files, directives and ACL rules of Redis 8.8 and Valkey 9.1 work in Slotwise.

The names and values come from the running peers, so a newer peer shows what is missing.
"""

import json
from pathlib import Path

import pytest
from process_kit import startup_error
from support import ErrorReply

pytestmark = pytest.mark.shards(4)

ADMIN = "enable-debug-command yes\nenable-protected-configs yes\n"
NO_DATABASE = b"NOPERM No permissions to access database"


def pairs(reply):
    """A flat RESP2 map as a dict."""
    return dict(zip(reply[::2], reply[1::2], strict=True))


def with_files(server, config, acl=None):
    """The server, not yet started, with a configuration file and perhaps an ACL file."""
    if acl is not None:
        Path(server.dir, "users.acl").write_text(acl)
        config += "aclfile users.acl\n"
    Path(server.dir, "server.conf").write_text(config)
    server.command.insert(1, "server.conf")
    return server


def ours(servers, config="", acl=None):
    return with_files(servers.slotwise(), config, acl)


def full_config(server):
    """The file that a server writes when it includes defaults and hidden directives."""
    with server.client() as client:
        client.must("DEBUG", "CONFIG-REWRITE-FORCE-ALL")
    return Path(server.dir, "server.conf").read_text()


def all_directives(server, client):
    """Names and values of all directives, including those that `*` does not match."""
    names = {line.split()[0] for line in full_config(server).splitlines() if line}
    return pairs(client.must("CONFIG", "GET", "*", *sorted(names)))


@pytest.mark.parametrize("kind", ["r8", "v"])
def test_every_directive_and_enum_value_is_accepted(servers, kind):
    with with_files(servers.of_kind(kind), ADMIN) as peer, ours(servers, full_config(peer)) as server, peer.client() as theirs, server.client() as client:
        directives = all_directives(peer, theirs)
        assert [name for name in directives if not client.must("CONFIG", "GET", name)] == [], "unknown directives"
        tried, refused = 0, set()
        for name, current in directives.items():
            if not current[:1].isalpha():
                continue
            # The second pair makes the command fail even if the directive takes any text.
            error = theirs.call("CONFIG", "SET", name, "?", "hz", "x")
            for value in error.partition(b"one of the following: ")[2].replace(b",", b"").split():
                tried += 1
                reply = client.call("CONFIG", "SET", name, value)
                if reply != b"OK":
                    assert b"does not support" in reply, reply
                    refused.add((name, value))
                client.must("CONFIG", "SET", name, current)
        assert tried > 50, tried
        assert refused - {(b"tls-auth-clients-user", b"URI")} == set(), "refused values"


def test_a_pattern_of_config_get_finds_what_it_finds_in_redis_8(servers, client):
    with servers.redis8() as peer, peer.client() as theirs:
        for pattern in ("*", "slowlog-*", "stream-*"):
            expected, found = (pairs(one.must("CONFIG", "GET", pattern)).keys() for one in (theirs, client))
            assert expected - found == set(), pattern


def test_newer_values_survive_a_rewrite(servers):
    lines = [
        'notify-keyspace-events "AnocE"', "cluster-slot-stats-enabled cpu net", "repl-diskless-load flushdb", "log-format json", "io-threads 256",
        "slot-migration-max-failover-repl-bytes 1mb", "shutdown-on-sigterm safe failover", 'rename-command ARSET ""', "cluster-databases 4",
    ]
    with ours(servers, ADMIN + "\n".join(lines)) as server:
        assert set(lines) - set(full_config(server).splitlines()) == set(), "lost lines"
        first = Path(server.log_path).read_text().splitlines()[0]
        assert list(json.loads(first)) == ["pid", "role", "timestamp", "level", "message"], "fields of a log line"


@pytest.mark.parametrize(("config", "message"), [
    ("repl-rdb-chanel no", "Bad directive"),
    ("cluster-slot-stats-enabled cpu nett", "must be one of"),
    ("cluster-databases 4\ncluster-enabled yes", "'cluster-databases' in cluster mode"),
    ("user app -json.sett", "Unknown command"),
    ("repl-compression lz4", "does not support compression of the replication stream"),
    ("maxclients-reserved 10", "does not support connections that are reserved"),
    ("hotkeys-top-k 10", "does not support hot key detection"),
    ("tls-alt-cert-file second.crt", "does not support a second server certificate"),
    ("cluster-enabled yes\ncluster-replica-priority 3", "does not support priorities"),
    ("cluster-enabled yes\ncluster-replica-no-failover if-empty", "does not support a failover that only empty replicas decline"),
])
def test_typos_and_missing_features_stop_the_startup(servers, config, message):
    assert message in startup_error(ours(servers, config))


def test_slot_stats_report_the_selected_metrics(servers):
    with ours(servers, "cluster-enabled yes") as server, server.client() as client:
        client.must("CLUSTER", "ADDSLOTS", 0)
        for value, metrics in [("no", []), ("cpu", [b"cpu-usec"]), ("net", [b"network-bytes-in", b"network-bytes-out"])]:
            client.must("CONFIG", "SET", "cluster-slot-stats-enabled", value)
            assert client.must("CLUSTER", "SLOT-STATS", "SLOTSRANGE", 0, 0)[0][1][::2] == [b"key-count", *metrics], value


def test_config_get_can_be_written_back(servers):
    with with_files(servers.redis8(), ADMIN) as peer, peer.client() as theirs:
        # Redis checks for immutable directives before it reaches the unknown one, and changes nothing.
        immutable = {name for name in all_directives(peer, theirs) if b"immutable" in theirs.call("CONFIG", "SET", name, "", "unknown", "")}
    for config in ("", "cluster-enabled yes"):
        with ours(servers, ADMIN + config) as server, server.client() as client:
            before = all_directives(server, client)
            settable = [pair for pair in before.items() if pair[0] not in immutable]
            assert len(settable) > 200, len(settable)
            assert [reply for pair in settable if (reply := client.call("CONFIG", "SET", *pair)) != b"OK"] == [], "one by one"
            client.must("CONFIG", "SET", *(word for pair in settable for word in pair))
            assert all_directives(server, client) == before, "values"
            assert b"immutable" in client.call("CONFIG", "SET", "compat-version", "7.2")


@pytest.mark.parametrize("kind", ["r8", "v"])
def test_every_acl_name_is_accepted_and_kept(servers, kind):
    with with_files(servers.of_kind(kind), "", acl="") as peer, peer.client() as theirs:
        names = theirs.must("COMMAND", "LIST") + [b"@" + name for name in theirs.must("ACL", "CAT")]
        # Containers first, since a rule about one replaces those about its subcommands.
        names.sort(key=len)
        theirs.must("ACL", "SETUSER", "allowed", *(b"+" + name for name in names))
        theirs.must("ACL", "SETUSER", "denied", "+@all", *(b"-" + name for name in names), "(~a* +get)")
        theirs.must("ACL", "SAVE")
        text = Path(peer.dir, "users.acl").read_text()
        for server, save, file in [(ours(servers, acl=text), "ACL SAVE", "users.acl"), (ours(servers, text), "CONFIG REWRITE", "server.conf")]:
            with server, server.client() as client:
                for command in ("ACL LIST", "ACL GETUSER allowed", "ACL GETUSER denied"):
                    assert client.must(*command.split()) == theirs.must(*command.split()), command
                Path(server.dir, file).write_text("")
                client.must(*save.split())
                lost = set(text.splitlines()) - set(Path(server.dir, file).read_text().splitlines())
                assert [line for line in lost if not line.startswith("user default")] == [], save


def test_rules_about_missing_commands_grant_nothing(servers):
    rules = "+@array +@json +@search +@bloom +@cuckoo +@cms +@topk +@tdigest +@timeseries +json.get +ft.config -ft.config|set +client|import-source"
    with ours(servers, acl=f"# A comment.\nuser app on ~* {rules}") as server, server.client() as client:
        assert pairs(client.must("ACL", "GETUSER", "app"))[b"commands"].decode() == "-@all " + rules, "rules"
        for command in ("GET k", "PING", "SCRIPT FLUSH"):
            assert b"no permissions" in client.must("ACL", "DRYRUN", "app", *command.split()), command
        for typo in ("-vad", "-@jsno", "+ft.serach", "+cluster|migratio", "+ft.config|sett", "alldb"):
            assert isinstance(client.call("ACL", "SETUSER", "app", typo), ErrorReply), typo


def test_database_rules_work_as_in_valkey(servers):
    script = [
        "GET a", "DBSIZE", "WATCH a", "PING", "PUBLISH c m", "SPUBLISH c m", "EVAL return(1) 0", "SELECT 3", "SELECT x", "SWAPDB 1 2", "SWAPDB 1 0",
        "MULTI", "SELECT 1", "SET a 1", "EXEC", "MSET a 1 b 2 c 3", "MOVE a 0", "MOVE a 2", "COPY b d DB 0", "COPY b d DB 2", "FLUSHALL", "FLUSHDB",
        "MULTI", "SELECT 0", "EXEC", "EVAL return(redis.acl_check_cmd('get','a')) 0", "EVAL return(redis.pcall('select',0)) 0",
        "SELECT 5", "GET a", "GET b",
    ]
    with servers.valkey9() as peer, ours(servers) as server:
        transcripts = []
        for one in (server, peer):
            with one.client() as admin, one.client() as client:
                replies = []
                for rule in ("alldbs", "DB=2,1,1", "resetdbs", "db=", "db=1,", "db=-1", "db=a", "db=99999999999", "db=3"):
                    replies.append((rule, admin.call("ACL", "SETUSER", "u", rule), admin.must("ACL", "GETUSER", "u"), admin.must("ACL", "LIST")[1]))
                admin.must("ACL", "SETUSER", "u", "on", "nopass", "~*", "&*", "+@all", "db=1,2", "(db=5 ~a +get +select)")
                client.must("AUTH", "u", "x")
                replies += [(line, client.call(*line.split())) for line in script]
                assert client.call("SET", "a", 1).startswith(b"NOPERM")
                transcripts.append(replies)
        assert [pair for pair in zip(*transcripts, strict=True) if pair[0] != pair[1]] == [], "replies"


def test_database_rules_cover_indirect_access(servers):
    with ours(servers, "user u on nopass ~* &* +@all db=1,99") as server, server.client() as admin, server.client() as client:
        admin.must("SET", "secret", "x")
        client.must("AUTH", "u", "x")
        assert client.pipeline([("GET", f"key:{n}") for n in range(40)]) == [NO_DATABASE] * 40, "a pipeline"
        for line in ("MOVE secret 1", "COPY secret copy DB 1", "SCAN 0", "RANDOMKEY", "MEMORY USAGE secret"):
            assert client.call(*line.split()) == NO_DATABASE, line
        assert client.transaction([("SELECT", 99), ("GET", "secret")])[1] == NO_DATABASE, "after a SELECT that fails"
        client.must("SELECT", 1)
        for line in ("COPY a b REPLACE DB 0", "COPY a b DB 1 DB 0"):
            assert client.call(*line.split()) == NO_DATABASE, line
        client.pipeline([("MULTI",), ("SET", "a", 1)])
        admin.must("ACL", "SETUSER", "u", "resetdbs")
        assert client.call("EXEC") == [NO_DATABASE], "after the rule has changed"
        assert pairs(admin.must("ACL", "LOG", 1)[0])[b"reason"] == b"database", "ACL LOG"
        assert b"acl_access_denied_db:49\r\n" in admin.must("INFO", "stats")


def test_the_directives_of_valkey_9_2_are_accepted_and_survive_a_rewrite(servers):
    lines = [
        "rdbcompression zstd", "forkless-infrastructure-enabled yes", "forkless-policy prefer-forkless", "bgsave-default-method forkless",
        "repl-compression no", "priority-preemptive-poll-interval-us 500", 'priority-subnets "10.0.0.0/8 ::1/128"', "maxclients-reserved 0",
        "maxmemory-scripts 10%", "hotkeys-top-k 0", "hotkeys-sampling-percentage 10", "hotkeys-window-seconds 5", "cluster-replica-priority 3",
        "cluster-replica-no-failover if-empty", "commandlog-reply-larger-than 2mb",
    ]
    with ours(servers, ADMIN + "notify-keyspace-events Kpg\n" + "\n".join(lines)) as server:
        assert set(lines) - set(full_config(server).splitlines()) == set(), "lost lines"
