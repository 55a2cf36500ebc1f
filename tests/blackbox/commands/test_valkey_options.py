"""The options that Valkey adds to Redis's commands. Those of 9.1 are compared with a running Valkey."""

import math
import random

import pytest
from process_kit import is_closed
from support import ErrorReply, wait_until

pytestmark = pytest.mark.shards(1, 4)

SYNTAX_ERROR = b"ERR syntax error"


@pytest.fixture
def run(client):
    """Runs a command that is given as one line."""
    return lambda line: client.call(*line.split())


@pytest.fixture
def both(servers, client):
    """Runs a command here and on Valkey, and returns the reply after checking that the two are equal."""
    with servers.valkey9() as peer, peer.client() as theirs:
        def compare(*words):
            reply = client.call(*words)
            assert reply == theirs.call(*words), words[:12]
            return reply
        yield compare


def test_hsetex_checks_whether_the_key_exists(both):
    script = [
        ("XX FIELDS 1 a 1", 0), ("NX FXX FIELDS 1 a 1", 0), ("NX EX 100 FIELDS 1 a 1", 1), ("NX FIELDS 1 b 2", 0),
        ("XX FNX FIELDS 1 a 2", 0), ("xx KEEPTTL FIELDS 2 a 3 b 4", 1), ("NX XX FIELDS 1 a 5", SYNTAX_ERROR),
    ]
    for options, expected in script:
        assert both("HSETEX", "hash", *options.split()) == expected, options
    assert both("HMGET", "hash", "a", "b") == [b"3", b"4"]
    assert both("HPERSIST", "hash", "FIELDS", 2, "a", "b") == [1, -1]


@pytest.mark.parametrize("members", [5, 5000])
def test_zscan_can_leave_out_the_scores(client, members):
    names = {b"member%d" % number for number in range(members)}
    client.must("ZADD", "ranks", *(word for name in names for word in (1.5, name)))
    cursor, found = client.must("ZSCAN", "ranks", 0, "NOSCORES", "COUNT", 100)
    while cursor != b"0":
        cursor, more = client.must("ZSCAN", "ranks", cursor, "COUNT", 100, "noscores")
        found += more
    assert sorted(found) == sorted(names)
    client.must("SADD", "set", "member")
    assert client.call("SSCAN", "set", 0, "NOSCORES") == SYNTAX_ERROR


# With 4,000 vertices, even a small index is long work and leaves the core.
@pytest.mark.parametrize("vertices", [3, 40, 4000])
def test_a_polygon_finds_the_same_members_as_in_valkey(both, seed, vertices):
    draw = random.Random(seed)
    both("GEOADD", "places", *(word for number in range(2000) for word in (draw.uniform(5, 15), draw.uniform(45, 55), number)))
    polygon = ["BYPOLYGON", vertices]
    for index in range(vertices):
        angle, radius = 2 * math.pi * index / vertices, draw.uniform(2, 4)
        polygon += [10 + radius * math.cos(angle), 50 + radius * math.sin(angle)]
    found = both("GEOSEARCH", "places", *polygon, "ASC", "WITHDIST", "WITHHASH")
    assert 50 < len(found) < 1500
    assert both("GEOSEARCH", "places", *polygon, "COUNT", 5, "DESC") == [member for member, *_ in found[:-6:-1]]
    assert both("GEOSEARCHSTORE", "inside", "places", *polygon) == len(found)
    assert len(both("ZRANGE", "inside", 0, -1, "WITHSCORES")) == 2 * len(found)


def test_a_polygon_of_any_size_finds_all_of_its_members_also_after_a_restart(servers, seed):
    """Valkey misses members of very wide polygons, so a model decides. The corners lie between the rows and columns of the members."""
    draw = random.Random(seed)
    places = [(longitude + 0.5, latitude + 0.5) for longitude in range(-180, 180, 4) for latitude in range(-84, 84, 4)]
    rectangles = [(-180, 180, -85, 85), *((*sorted(draw.sample(range(-180, 181), 2)), *sorted(draw.sample(range(-85, 86), 2))) for _ in range(60))]
    with servers.slotwise("--appendonly", "yes", "--enable-debug-command", "yes") as server, server.client() as client:
        client.must("GEOADD", "places", *(word for number, place in enumerate(places) for word in (*place, number)))
        counts = []
        for west, east, south, north in rectangles:
            polygon = ["BYPOLYGON", 4, west, south, east, south, east, north, west, north]
            expected = [number for number, (longitude, latitude) in enumerate(places) if west < longitude < east and south < latitude < north]
            assert sorted(map(int, client.must("GEOSEARCH", "places", *polygon))) == expected, polygon
            client.must("GEOSEARCHSTORE", f"inside{len(counts)}", "places", *polygon)
            counts.append(len(expected))
        client.must("DEBUG", "LOADAOF")
        assert [client.must("ZCARD", f"inside{number}") for number in range(len(counts))] == counts


@pytest.mark.parametrize("options", [
    "BYPOLYGON 2 1 1 2 2", "BYPOLYGON 4 1 1 2 2 3 1", "BYPOLYGON x 1 1 2 2 3 1", "BYPOLYGON 3 1 1 2 2 3 99",
    "FROMLONLAT 1 1 BYPOLYGON 3 1 1 2 2 3 1", "BYPOLYGON 3 1 1 2 2 3 1 FROMMEMBER none", "BYPOLYGON 3 1 1 2 2 3 1 BYRADIUS 1 km",
])
def test_an_invalid_polygon_is_refused_as_in_valkey(both, options):
    both("GEOADD", "places", 1, 1, "a")
    assert isinstance(both("GEOSEARCH", "places", *options.split()), ErrorReply)


@pytest.mark.parametrize("options", [
    "NAME worker", "LIB-NAME library", "LIB-VER 1.2", "DB 3", "FLAGS b", "CAPA r", "NOT-DB 0", "NOT-NAME bystander", "NOT-FLAGS N",
    "IP 127.0.0.1 NOT-ID {bystander}", "ID {worker} 999999", "ID {worker} ID 999999", "TYPE normal NOT-LIB-NAME other NOT-ID {bystander}",
])
def test_client_kill_takes_the_filters_of_client_list(server, client, run, options):
    with server.client() as worker, server.client() as bystander:
        for line in ("CLIENT SETNAME worker", "CLIENT SETINFO LIB-NAME library", "CLIENT SETINFO LIB-VER 1.2", "CLIENT CAPA redirect", "SELECT 3"):
            worker.must(*line.split())
        bystander.must("CLIENT", "SETNAME", "bystander")
        options = options.format(worker=worker.must("CLIENT", "ID"), bystander=bystander.must("CLIENT", "ID"))
        worker.send("BLPOP", "queue", 0)
        wait_until(lambda: run("CLIENT LIST FLAGS b"), 10, "the worker to block")
        assert run(f"CLIENT KILL {options} IDLE 1000") == 0
        assert run(f"CLIENT KILL {options}") == 1
        wait_until(lambda: is_closed(worker), 10, "the worker's connection to close")
        assert bystander.must("PING") == client.must("PING") == b"PONG"


def test_client_kill_closes_the_caller_only_if_it_passes_every_filter(run, client):
    run("CLIENT SETNAME caller")
    assert run("CLIENT KILL NAME caller") == 0
    assert run("CLIENT KILL NAME other SKIPME no") == 0
    assert run("CLIENT KILL NAME caller SKIPME no") == 1
    wait_until(lambda: is_closed(client), 10, "the connection to close")


def test_client_kill_with_an_empty_value_closes_no_unnamed_client(server, client):
    with server.client() as unnamed:
        unnamed.must("PING")
        assert [client.must("CLIENT", "KILL", option, "") for option in ("NAME", "LIB-NAME", "LIB-VER")] == [0, 0, 0]


def test_client_kill_by_user_spares_the_link_to_the_primary(servers, client):
    with servers.slotwise("--repl-diskless-sync-delay", "0") as primary:
        client.must("REPLICAOF", "127.0.0.1", primary.port)
        wait_until(lambda: client.must("CLIENT", "LIST", "TYPE", "master"), 30, "the link to the primary")
        assert client.must("CLIENT", "KILL", "USER", "default") == 0


def test_hello_has_the_availability_zone_if_one_is_set(run):
    assert b"availability_zone" not in run("HELLO 2")
    run("CONFIG SET availability-zone zone-a")
    assert run("HELLO 2")[-2:] == [b"availability_zone", b"zone-a"]


def test_move_can_replace_the_destination_also_in_the_aof(servers):
    with servers.slotwise("--appendonly", "yes", "--enable-debug-command", "yes") as server, server.client() as client:
        script = [
            ("SELECT 1", b"OK"), ("RPUSH key old", 1), ("SET kept 1", b"OK"), ("SELECT 0", b"OK"), ("SET key new EX 1000", b"OK"),
            ("SET free 1", b"OK"), ("MOVE key 1", 0), ("MOVE key 1 REPLACE", 1), ("MOVE free 1 replace", 1),
            ("MOVE kept 1 REPLACE", 0), ("DEBUG LOADAOF", b"OK"), ("DBSIZE", 0), ("SELECT 1", b"OK"),
            ("MGET key free kept", [b"new", b"1", b"1"]), ("PERSIST key", 1),
        ]
        for line, expected in script:
            assert client.call(*line.split()) == expected, line


def test_sismember_with_xx_tells_a_missing_key_from_a_missing_member(run):
    run("SADD set member")
    lines = ["set member XX", "set other xx", "none member XX", "none member"]
    assert [run(f"SISMEMBER {line}") for line in lines] == [1, 0, -1, 0]


@pytest.mark.parametrize("line", ["move key 1 OVER", "move key 1 REPLACE REPLACE", "sismember set a b", "sismember set a XX XX"])
def test_an_argument_that_is_no_option_gets_the_error_of_redis(run, line):
    assert run(line) == b"ERR wrong number of arguments for '%s' command" % line.split()[0].encode()


@pytest.mark.parametrize(("resp", "null"), [(2, b"*-1\r\n"), (3, b"_\r\n")])
def test_a_range_with_xx_tells_a_missing_key_from_an_empty_range(server, resp, null):
    empty_ranges = {
        "ZRANGE": "5 6", "ZREVRANGE": "5 6 WITHSCORES", "ZRANGEBYSCORE": "5 6 LIMIT 0 1", "ZREVRANGEBYSCORE": "6 5",
        "ZRANGEBYLEX": "[x [y", "ZREVRANGEBYLEX": "[y [x",
    }
    with server.client(resp) as client:
        client.must("ZADD", "ranks", 1, "a")
        for command, options in empty_ranges.items():
            assert client.must(command, "ranks", *options.split(), "XX") == client.must(command, "none", *options.split()) == []
            client.send(command, "none", *options.split(), "XX")
            assert client.read()[1] == null
        assert client.must("ZRANGE", "ranks", 0, 9, "XX", "BYSCORE") == [b"a"]
        assert client.call("ZRANGESTORE", "copy", "ranks", 0, -1, "XX") == SYNTAX_ERROR


def test_a_path_hash_command_names_the_type_and_the_key(run):
    assert run("PHSET routes /api FIELDS 1 f v") == b"ERR unknown command 'PHSET', for the key 'routes' of the unsupported type 'Path Hash'"


def test_an_exec_with_a_condition_runs_nothing(run):
    replies = [run(line) for line in ("MULTI", "SET key 1", "EXEC NX key", "EXISTS key")]
    assert replies[2].startswith(b"EXECABORT") and replies[3] == 0
