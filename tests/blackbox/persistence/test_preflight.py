"""slotwise-dump preflight."""

from contextlib import closing

import pytest
from persistence_kit import fails, succeeds, tool
from replication_kit import FakePrimary
from search_kit import run


def resp(value):
    if isinstance(value, list):
        return b"*%d\r\n" % len(value) + b"".join(map(resp, value))
    return f"${len(value)}\r\n{value}\r\n".encode()


def check(replies):
    """Runs preflight against a server that has one reply for each command."""
    def serve(link):
        while True:
            link.raw(resp(replies[link.request()[0]]))

    with closing(FakePrimary(serve)) as peer:
        return tool("preflight", "-p", str(peer.port))


@pytest.mark.parametrize("kind", ["redis7", "redis8", "valkey9"])
def test_an_ordinary_server_passes_and_only_gets_reads(servers, kind):
    with getattr(servers, kind)() as peer, peer.client() as client:
        run(client, "CONFIG RESETSTAT")
        assert "No problems" in succeeds("preflight", "-u", f"redis://127.0.0.1:{peer.port}").stdout
        sent = {line.split(":")[0].removeprefix("cmdstat_") for line in run(client, "INFO commandstats").decode().splitlines()[1:]}
        assert sent == {"config|resetstat", "info", "config|get", "module|list"}


def test_supported_indexes_pass(server, client):
    run(client, "FT.CREATE idx ON JSON FILTER @n>1 LANGUAGE german SCHEMA $.n AS n NUMERIC SORTABLE $.t TEXT NOSTEM "
                "$.v AS v VECTOR HNSW 6 TYPE FLOAT32 DIM 2 DISTANCE_METRIC L2")
    assert "No problems" in succeeds("preflight", "-p", server.port).stdout


def test_a_check_that_cannot_run_fails(server, client):
    run(client, "ACL SETUSER default resetpass >secret -config")
    assert "REDISCLI_AUTH" in fails("preflight", "-p", server.port)
    done = tool("preflight", "-p", str(server.port), "-a", "secret")
    assert done.returncode == 1 and "Not checked: the configuration" in done.stdout


def test_every_kind_of_problem_is_listed():
    vector = ["identifier", "v", "type", "VECTOR", "algorithm", "SVS-VAMANA", "data_type", "FLOAT32", "dim", "2", "distance_metric", "L2"]
    replies = {
        b"INFO": "redis_version:9.0.1\r\ncmdstat_get:calls=5,usec=1\r\ncmdstat_CL.THROTTLE:calls=3,usec=1\r\ncmdstat_script|debug:calls=1,usec=1",
        b"CONFIG": ["maxmemory", "100", "search-friso-ini", "/secret", "invented", "secret"],
        b"MODULE": [["name", "cell"], ["name", "search", "args", ["INVENTED", "1"]]],
        b"FT._LIST": ["idx"],
        b"FT.INFO": ["index_definition", ["key_type", "HASH", "default_language", "klingon"], "attributes", [vector]],
    }
    done = check(replies)
    refused = ["command CL.THROTTLE", "directive invented", "directive search-friso-ini", "index idx", "module cell", "module search", "version"]
    expected = [*(f"Refused: {it}" for it in refused), "Different: command SCRIPT DEBUG", "Different: index idx", "Problems found: 9"]
    assert [line[: len(start)] for line, start in zip(done.stdout.splitlines()[1:], expected, strict=True)] == expected
    assert done.returncode == 1 and "secret" not in done.stdout


def test_cluster_queries_and_the_categories_of_module_commands_are_reported():
    done = check({
        b"INFO": "redis_version:8.8.0\r\ncluster_enabled:1\r\ncmdstat_ts.mget:calls=5,usec=1",
        b"CONFIG": [],
        b"MODULE": [["name", "search"]],
        b"FT._LIST": ["idx"],
        b"FT.INFO": ["index_definition", ["key_type", "HASH"], "attributes", [["identifier", "t", "type", "TEXT"]]],
        b"ACL": ["user default on #secret ~* +@all", "user app on #secret ~* +@all -@slow"],
    })
    found = [line.split(": ")[1] for line in done.stdout.splitlines() if line.startswith("Different")]
    assert found == ["command TS.MGET (calls", "index idx", "user app"]
    assert done.returncode == 1 and "queries fail while both" in done.stdout and "secret" not in done.stdout


def test_the_missing_features_of_valkey_9_2_are_reported():
    info = ["redis_version:7.2.4", "valkey_version:9.2.0", "cluster_enabled:1", "cmdstat_phget:calls=2,usec=1", "cmdstat_exec:calls=7,usec=1",
            "cmdstat_acl|setrole:calls=1,usec=1", "db0:keys=5,expires=0", "db3:keys=5,expires=0"]
    directives = {"repl-compression": "lz4", "rdbcompression": "zstd", "cluster-databases": "4", "forkless-policy": "require-fork"}
    pages = iter([["17", []], ["0", []], ["5", []], ["9", ["routes"]]])

    def serve(link):
        while True:
            match link.request():
                case [b"INFO", _]:
                    reply = "\r\n".join(info)
                case [b"CONFIG", b"GET", pattern]:
                    reply = [word for pair in directives.items() if pattern in (b"*", pair[0].encode()) for word in pair]
                case [b"SCAN", _, b"TYPE", b"pathhash", *_]:
                    reply = next(pages)
                case [b"SELECT", b"3"]:
                    reply = "OK"
                case _:
                    reply = []
            link.raw(resp(reply))

    with closing(FakePrimary(serve)) as peer:
        done = tool("preflight", "-p", str(peer.port))
    expected = [
        "Refused: command PHGET (calls: 2): the type Path Hash", "Refused: db3 has the key 'routes' of the unsupported type 'Path Hash'",
        "Refused: directive cluster-databases", "Refused: directive repl-compression", "Refused: keys in db3", "Note: command EXEC: the conditions",
        "Note: directive rdbcompression", "Note: this is one node", "Problems found: 5",
    ]
    assert [line[: len(start)] for line, start in zip(done.stdout.splitlines()[1:], expected, strict=True)] == expected
