"""Commands and options of Redis 8.10, as its documentation specifies them."""

import itertools

import pytest
from support import ErrorReply, wait_until

pytestmark = pytest.mark.shards(1, 4)


@pytest.fixture
def run(servers):
    """Runs a command that is given as one line."""
    with servers.slotwise().start().client() as client:
        yield lambda line, *more: client.call(*line.split(), *more)


def test_lmovem_orders_elements_and_replays_from_the_aof(servers):
    with servers.slotwise("--appendonly", "yes", "--enable-debug-command", "yes").start().client() as client:
        ends = ("LEFT", "RIGHT")
        for number, (start, end, order, count, same) in enumerate(itertools.product(ends, ends, ("OBO", "BULK"), (2, 9), (False, True))):
            source = f"source{number}"
            target = source if same else f"target{number}"
            lists = {target: [b"x"], source: [b"a", b"b", b"c"]}
            for key, elements in lists.items():
                client.pipeline([("RPUSH", key, *elements), ("EXPIRE", key, 9999)])
            popped = [lists[source].pop(0 if start == "LEFT" else -1) for _ in range(min(count, 3))]
            moved = sorted(popped) if order == "BULK" else popped[::-1] if end == "LEFT" else popped
            lists[target] = moved + lists[target] if end == "LEFT" else lists[target] + moved
            assert client.must("LMOVEM", source, target, start, end, "COUNT", count, order) == moved
            assert {key: client.must("LRANGE", key, 0, -1) for key in lists} == lists
        digest = client.must("DEBUG", "DIGEST")
        client.must("DEBUG", "LOADAOF")
        assert client.must("DEBUG", "DIGEST") == digest


def test_lmovem_moves_nothing_unless_it_can_move_all(run):
    run("RPUSH a 1 2")
    run("SET string x")
    assert run("LMOVEM a b LEFT LEFT EXACTLY 3 BULK") is None
    assert run("LMOVEM none b LEFT LEFT") is None
    assert run("BLMOVEM a b LEFT LEFT 0.01 EXACTLY 3 OBO") is None
    for rest in ("string LEFT LEFT", "b LEFT LEFT COUNT 0 OBO", "b LEFT LEFT COUNT 1", "b LEFT LEFT COUNT 1 ANY"):
        assert isinstance(run(f"LMOVEM a {rest}"), ErrorReply)
    assert run("LMOVEM a b LEFT LEFT") == [b"1"]


def test_blmovem_waits_for_exactly_its_count(server):
    with server.client() as waiter, server.client() as client:
        waiter.send("BLMOVEM", "a", "b", "LEFT", "RIGHT", 0, "EXACTLY", 3, "BULK")
        wait_until(lambda: b"blocked_clients:1" in client.must("INFO", "clients"), 10, "the client to block")
        assert [client.must("RPUSH", "a", number) for number in range(4)] == [1, 2, 3, 1]
        assert waiter.read()[0].value() == client.must("LRANGE", "b", 0, -1) == [b"0", b"1", b"2"]


def test_unions_and_differences_are_counted(run):
    keys = [f"set{number}" for number in range(12)]
    for number, key in enumerate(keys):
        run("SADD", key, *range(number, 300, number + 2), *["text"] * (number % 2))
    for name, chosen in itertools.product(("SUNION", "SDIFF"), (keys[:1], keys[:3], keys, [*keys, "none", *keys], ["none", keys[0]])):
        count = len(run(name, *chosen))
        assert run(f"{name}CARD", len(chosen), *chosen) == count
        assert run(f"{name}CARD", len(chosen), *chosen, "LIMIT", 5) == min(count, 5)
    assert run("SUNIONCARD 1 set0 APPROX LIMIT 0") == 150
    assert run("SDIFFCARD 1 set0 APPROX") == b"ERR syntax error"


def test_maxcount_and_maxsize_limit_the_entries_of_all_streams(run):
    def counts(line):
        return [len(entries) for _, entries in run(line)]

    for key in "ab":
        run(f"XGROUP CREATE {key} g 0 MKSTREAM")
        for _ in range(3):
            run(f"XADD {key} * f", "x" * 1000)
    assert counts("XREAD COUNT 2 MAXCOUNT 3 STREAMS a b 0 0") == [2, 1]
    assert counts("XREAD MAXSIZE 1 STREAMS a b 0 0") == [1]
    assert counts("XREAD MAXSIZE 3500 STREAMS a b 0 0") == [3, 1]
    assert counts("XREADGROUP GROUP g c MAXSIZE 1500 STREAMS a b > >") == [2]
    assert counts("XREADGROUP GROUP g c MAXCOUNT 2 STREAMS a b > >") == [1, 1]
    assert [run(f"XPENDING {key} g")[0] for key in "ab"] == [3, 1]
    assert counts("XREADGROUP GROUP g c MAXCOUNT 2 STREAMS a b 0 0") == [2]
    assert counts("XREADGROUP GROUP g d MAXCOUNT 5 CLAIM 0 STREAMS a b > >") == [3, 2]
    for options in ("MAXCOUNT 0", "MAXSIZE -1", "COUNT 2 MAXCOUNT 1"):
        assert run(f"XREAD {options} STREAMS a 0").startswith(b"ERR MAX")


def test_json_reads_compute_projections(run):
    run("JSON.SET order $", '{"price":6,"sizes":[4,1],"tags":{"new":1},"old~":7}')
    for path, expected in [("$.price / 4", b"[1.5]"), ("-$.price", b"[-6]"), ("price * 2", b"[12]"), ("max($.sizes)", b"[4.0]"),
                           ("$.sizes.append($.price)", b"[4,1,6]"), ("$.tags~", b'["new"]'), ("$.old~", b"[7]"), ("$.tags + 1", b"[]")]:
        assert run("JSON.GET order", path) == expected
        assert run("JSON.MGET order none", path) == [expected, None]
    assert run("JSON.GET order price", "price - 1") == b'{"price":6,"price - 1":[5]}'
    assert run("JSON.RESP order $.sizes.length()") == [2]
    assert isinstance(run("JSON.GET order", "$.price +"), ErrorReply)
    assert isinstance(run("JSON.DEL order $.sizes.first()"), ErrorReply)


def test_himport_replaces_hashes_with_the_fieldset_of_its_connection(servers):
    server = servers.slotwise("--appendonly", "yes", "--enable-debug-command", "yes").start()
    with server.client() as client, server.client() as other:
        client.pipeline([("HSET", 0, "old", 1), ("EXPIRE", 0, 9999), ("SET", "text", 1)])
        requests = [request for n in range(8) for request in (("HIMPORT", "PREPARE", "f", "a", n), ("HIMPORT", "SET", n, "f", "x", "y"))]
        assert client.pipeline(requests[:8]) == client.transaction(requests[8:]) == [b"OK"] * 8
        client.must("DEBUG", "LOADAOF")
        assert [client.must("HGETALL", n) for n in range(8)] == [[b"a", b"x", b"%d" % n, b"y"] for n in range(8)]
        assert client.must("TTL", 0) == -1
        assert b"no such fieldset" in other.call("HIMPORT", "SET", "k", "f", 1, 2)
        for line, message in (("SET k f 1", b"value count"), ("SET text f 1 2", b"WRONGTYPE"), ("PREPARE f a a", b"duplicate")):
            assert message in client.call("HIMPORT", *line.split())
        lines = ("PREPARE g a", "DISCARD f", "DISCARD f", "DISCARDALL", "PREPARE f a")
        assert [client.must("HIMPORT", *line.split()) for line in lines] == [b"OK", 1, 0, 1, b"OK"]
        client.must("RESET")
        assert b"no such fieldset" in client.call("HIMPORT", "SET", "k", "f", 1)
