"""The TS.* commands: replies in both protocols, options, labels, permissions and bad input."""

import itertools

import pytest
from command_metadata import pairs
from support import ErrorReply, wait_until


def run(client, *lines):
    """The reply to the last line."""
    return [client.must(*line.split()) for line in lines][-1]


def rows(client, line):
    return " ".join(f"{time}:{b','.join(values).decode()}" for time, *values in run(client, line))


def wire(client, line):
    client.send(*line.split())
    return bytes(client.read()[1]).decode().replace("\r\n", " ").strip()


@pytest.fixture
def rooms(client):
    run(client, "TS.CREATE a LABELS kind temp floor 1", "TS.CREATE b LABELS kind temp floor 2", "TS.CREATE c LABELS kind temp floor 1 old yes",
        "TS.MADD a 10 1 b 10 2 c 10 4 a 15 3 a 40 8 c 20 nan")
    return client


def test_ranges_filter_and_aggregate(rooms):
    for line, expected in {
        "TS.RANGE a - +": "10:1 15:3 40:8",
        "TS.RANGE a 40 10": "",
        "TS.REVRANGE a - + COUNT 2": "40:8 15:3",
        "TS.RANGE a - + FILTER_BY_TS 40 10 11 FILTER_BY_VALUE 2 inf": "40:8",
        "TS.RANGE a - + AGGREGATION count 10 COUNT 1": "10:2",
        "TS.RANGE a - + AGGREGATION sum,last,avg 10 EMPTY": "10:4,3,2 20:0,3,NaN 30:0,3,NaN 40:8,8,8",
        "TS.RANGE a 3 + ALIGN start AGGREGATION max 10 BUCKETTIMESTAMP mid": "8:1 18:3 38:8",
        "TS.RANGE a 20 30 AGGREGATION twa 10 EMPTY": "20:5 30:6",
        "TS.RANGE c - + AGGREGATION count,countnan,countall 100": "0:1,1,2",
    }.items():
        assert rows(rooms, line) == expected, line


def test_values_are_written_as_in_redis(client):
    values = ["1.5", "100000", "1E21", "1E-5", "NaN", "-2.5E-1", "0", "291679.6542885905", "1.2345678E-4", "1E16"]
    for time, value in enumerate(values):
        run(client, f"TS.ADD a {time} {value}")
        assert wire(client, "TS.GET a") == f"*2 :{time} +{value}"


def test_duplicates_repetitions_and_retention(client):
    for policy, value in ("first", 5), ("last", 3), ("min", 3), ("max", 5), ("sum", 8):
        run(client, f"TS.ADD {policy} 1 5 DUPLICATE_POLICY {policy}", f"TS.ADD {policy} 1 3")
        assert rows(client, f"TS.RANGE {policy} - +") == f"1:{value}"
    assert run(client, "TS.ALTER last IGNORE 10 1 RETENTION 100", "TS.MADD last 11 4 last 12 4 last 105 0") == [1, 12, 105]
    assert rows(client, "TS.RANGE last - +") == "12:4 105:0"
    info = pairs(run(client, "TS.INFO last"))
    assert (info["totalSamples"], info["firstTimestamp"]) == (2, 12)
    assert run(client, "TS.MADD last 4 0 missing 1 1 sum 2 2") == [
        b"ERR TSDB: Timestamp is older than retention", b"ERR TSDB: the key is not a TSDB key", 2]


@pytest.mark.shards(1, 3)
def test_queries_by_label_in_both_protocols(server, rooms):
    for filters, expected in ("kind=temp", b"abc"), ("floor=(2,1) old=", b"ab"), ("kind=temp old!=", b"c"), ("kind=temp floor!=(1,3)", b"b"):
        assert b"".join(run(rooms, f"TS.QUERYINDEX {filters}")) == expected
    grouped = "TS.MREVRANGE - 15 WITHLABELS FILTER floor=1 GROUPBY kind REDUCE sum"
    assert run(rooms, grouped) == [[b"kind=temp", [[b"kind", b"temp"], [b"__reducer__", b"sum"], [b"__source__", b"a,c"]], [[15, b"3"], [10, b"5"]]]]
    assert rooms.transaction([grouped.split()]) == [run(rooms, grouped)]
    assert wire(rooms, "TS.MGET SELECTED_LABELS old FILTER floor=2") == "*1 *3 $1 b *1 *2 $3 old $-1 *2 :10 +2"
    with server.client(3) as client:
        assert wire(client, "TS.MGET FILTER old=yes") == "%1 $1 c *2 %0 *2 :20 ,nan"
        assert wire(client, "TS.MRANGE - + AGGREGATION max 5 FILTER floor=2") == "%1 $1 b *3 %0 %1 $11 aggregators *1 $3 max *1 *2 :10 ,2"
        assert "%1 $8 reducers *1 $3 sum %1 $7 sources *2 $1 a $1 c" in wire(client, grouped)


@pytest.mark.shards(3)
def test_the_label_index_follows_keys(rooms):
    rooms.must("RESTORE", "r", 0, rooms.must("DUMP", "a"))
    for line, expected in [("RENAME a d", b"cdr"), ("COPY d e", b"cder"), ("SET c x", b"der"), ("TS.ALTER b LABELS floor 1", b"bder"),
                           ("TS.ALTER d LABELS", b"ber"), ("PEXPIREAT e 1", b"br"), ("MOVE r 1", b"b"), ("SWAPDB 0 1", b"r"), ("FLUSHALL", b"")]:
        assert b"".join(run(rooms, line, "TS.QUERYINDEX floor=1")) == expected, line


def test_key_patterns_apply_to_queries_by_label(server, rooms):
    run(rooms, "ACL SETUSER reader on nopass +@timeseries %R~b %W~a")
    with server.client() as reader:
        assert run(reader, "AUTH reader any", "TS.QUERYINDEX kind=temp") == [b"b"]
        assert len(run(reader, "TS.MGET FILTER floor=2")) == 1
        assert b"read permission" in reader.call("TS.MRANGE", "-", "+", "FILTER", "kind=temp")


@pytest.mark.shards(3)
def test_rules_send_events_break_watches_and_end_with_their_keys(server, rooms):
    run(rooms, "CONFIG SET notify-keyspace-events Kd", "TS.CREATE sums LABELS kind sum")
    with server.client() as subscriber, server.client() as watcher:
        run(subscriber, "SUBSCRIBE __keyspace@0__:sums")
        run(rooms, "TS.CREATERULE a sums AGGREGATION sum 100", "TS.MADD a 100 1 a 110 2")
        run(watcher, "WATCH sums")
        run(rooms, "TS.ADD a 200 7")
        assert watcher.transaction([("PING",)]) is None
        assert [subscriber.read()[0].value()[2] for _ in range(2)] == [b"ts.createrule:dest", b"ts.add:dest"]
    assert rows(rooms, "TS.RANGE sums - + LATEST") == "100:3 200:7"
    assert run(rooms, "TS.MGET LATEST FILTER kind=sum")[0][2] == [200, b"7"]
    assert pairs(run(rooms, "RENAME sums totals", "TS.INFO a"))["rules"] == [[b"totals", 100, b"SUM", 0]]
    assert pairs(run(rooms, "COPY a copy", "TS.INFO copy"))["rules"] == []
    assert run(rooms, "DEL totals", "TS.CREATE totals", "TS.ADD a 300 1", "TS.GET totals") == []


@pytest.mark.shards(3)
def test_the_compaction_policy_gives_rules_to_implicit_series(client):
    assert isinstance(client.call("CONFIG", "SET", "ts-compaction-policy", "avg:0s:1d"), ErrorReply)
    run(client, "CONFIG SET ts-compaction-policy max:1s:1h;sum:1M:0d:5m", "TS.ADD cpu 10 2 LABELS host x", "TS.INCRBY cpu 1 TIMESTAMP 70000")
    assert run(client, "TS.MGET FILTER host=x aggregation!=") == [[b"cpu_MAX_1000", [], [0, b"2"]], [b"cpu_SUM_60000_5", [], [5, b"2"]]]


def test_bad_input_is_refused_and_changes_nothing(rooms):
    run(rooms, "TS.CREATERULE a b AGGREGATION avg 10", f"TS.ADD c {2**63 - 1} 1", "SET text x")
    before = [rooms.must("DUMP", name) for name in "abc"]
    for line, message in {
        "TS.CREATE a": "already exists",
        "TS.ADD a 10 2": "BLOCK",
        "TS.ADD text 1 1": "not a TSDB key",
        "TS.GET text": "WRONGTYPE",
        "TS.ADD new -1 1": "nonnegative",
        f"TS.ADD new {2**63} 1": "invalid timestamp",
        "TS.ADD new 1 inf": "invalid value",
        "TS.ADD new 1 1 CHUNK_SIZE 50": "multiple of 8",
        "TS.ADD new 1 1 LABELS " + "a b " * 5000: "4096 labels",
        "TS.QUERYINDEX kind=(temp,,wind)": "parsing labels",
        "TS.ALTER a RETENTION 5 IGNORE -1 0": "negative",
        "TS.INCRBY a 1 TIMESTAMP 5": "equal to or higher",
        "TS.MADD a 50 1 b": "wrong number",
        "TS.CREATERULE a a AGGREGATION avg 10": "should be different",
        "TS.CREATERULE b a AGGREGATION avg 10": "already has a source rule",
        "TS.CREATERULE c a AGGREGATION avg 10": "already has a dst rule",
        "TS.CREATERULE c b AGGREGATION avg 10": "already has a src rule",
        "TS.DELETERULE b a": "does not exist",
        "TS.RANGE a - + AGGREGATION avg 0": "greater than zero",
        "TS.RANGE a - + AGGREGATION": "AGGREGATION",
        "TS.RANGE c - + AGGREGATION avg 1 EMPTY": "EMPTY would add",
        "TS.MREVRANGE - + AGGREGATION avg 1 EMPTY FILTER kind=temp": "EMPTY would add",
        "TS.MGET FILTER kind!=temp": "at least one matcher",
        "TS.QUERYINDEX kind=(a": "failed parsing",
        "TS._APPLY b a UNLINK": "append-only file",
    }.items():
        reply = rooms.call(*line.split())
        assert isinstance(reply, ErrorReply) and message in reply.decode(), line[:80]
    assert [rooms.must("DUMP", name) for name in "abc"] == before
    assert run(rooms, "DBSIZE") == 4


@pytest.mark.shards(1)
@pytest.mark.parametrize("query", ["TS.RANGE a - + {}", "TS.MRANGE - + {} FILTER kind=long"])
def test_a_long_query_sees_one_version_of_a_series_that_is_being_written(server, client, query):
    run(client, "TS.ADD a 0 0 DUPLICATE_POLICY sum LABELS kind long", "TS.ADD a 30000 0")
    with server.client() as reader:
        reader.send(*query.format("AGGREGATION sum 1 EMPTY").split())
        counter = f"cmdstat_{query.split()[0].lower()}:calls=1".encode()
        wait_until(lambda: counter in run(client, "TS.MADD a 0 1 a 30000 1", "INFO commandstats"), 30, "the query")
        reply = reader.read()[0].value()
    samples = reply[0][2] if "FILTER" in query else reply
    assert [time for time, _ in samples] == list(range(30001))
    assert samples[0][1] == samples[-1][1]


def test_options_take_effect_after_labels(client):
    info = pairs(run(client, "TS.CREATE a LABELS encoding utf8 RETENTION 60 UNCOMPRESSED DUPLICATE_POLICY sum", "TS.INFO a"))
    assert (info["retentionTime"], info["chunkType"], info["duplicatePolicy"]) == (60, b"uncompressed", b"sum")
    assert info["labels"][0] == [b"encoding", b"utf8"]
    assert run(client, "TS.INCRBY b 1 LABELS site lab TIMESTAMP 700") == 700
    assert "RETENTION" in wire(client, "TS.ALTER a LABELS site lab RETENTION soon")


def test_a_label_in_lower_case_is_never_an_option(client):
    run(client, "TS.CREATE a LABELS retention 30", "TS.ALTER a LABELS retention 20", "TS.MADD a 1 1 a 1000 2")
    assert rows(client, "TS.RANGE a - +") == "1:1 1000:2"
    assert run(client, "TS.INCRBY b 1 LABELS timestamp 5") > 5


def test_a_rule_cannot_be_moved_onto_a_key_that_its_user_cannot_read(client):
    run(client, "TS.CREATE own", "TS.CREATE own:copy", "TS.CREATERULE own own:copy AGGREGATION last 1",
        "ACL SETUSER sensor on nopass +@all %W~secret ~own*", "ACL SETUSER owner on nopass +@all ~own*", "AUTH sensor any")
    for request in (("RENAME", "own", "secret"), ("RENAMENX", "own", "secret"), ("RESTORE", "secret", 0, run(client, "DUMP own")),
                    ("EVAL", "return redis.call('RENAME', 'own', 'secret')", 0)):
        assert b"write-only keys" in client.call(*request)
    assert run(client, "AUTH owner any", "RENAME own own:renamed") == b"OK"


def test_ignore_applies_whenever_the_policy_of_a_write_is_last(client):
    run(client, "TS.ADD a 200 20 IGNORE 50 2", "TS.ADD a 210 21 ON_DUPLICATE LAST", "TS.INCRBY a 1 TIMESTAMP 220", "TS.ADD a 230 21")
    assert rows(client, "TS.RANGE a - +") == "200:20 230:21"


def test_the_average_of_the_greatest_values_is_exact(client):
    run(client, *(f"TS.ADD a {time} 1.7976931348623157E308" for time in range(3)))
    assert rows(client, "TS.RANGE a - + AGGREGATION avg 5") == "0:1.7976931348623157E308"


def test_values_may_have_a_plus_sign_or_leading_zeros(client):
    run(client, "TS.ADD a 1 +1", "TS.ADD a 2 000042", "TS.MADD a 3 -01.5")
    assert rows(client, "TS.RANGE a - +") == "1:1 2:42 3:-1.5"


def test_values_that_redis_refuses_are_refused(client):
    for value in ("1.", ".5", "1.e3", "0x1"):
        assert wire(client, f"TS.ADD a 1 {value}") == "-ERR TSDB: invalid value"


@pytest.mark.shards(1, 4)
def test_ended_rules_do_not_count_toward_the_limit(client):
    run(client, "TS.CREATE a")
    lines = [line for n in range(1030) for line in (f"TS.CREATE {n}", f"TS.CREATERULE a {n} AGGREGATION avg 10", f"DEL {n}")]
    assert set(client.pipeline([line.split() for line in lines])) == {b"OK", 1}
    assert client.must("RESTORE", "a", 0, run(client, "DUMP a"), "REPLACE") == b"OK"


def test_rules_and_policies_obey_key_permissions(client):
    run(client, "TS.ADD secret 1 1 LABELS a b", "TS.CREATE own", "CONFIG SET ts-compaction-policy max:1M:1d",
        "ACL SETUSER sensor on nopass +@all %W~secret ~own* ~cpu", "AUTH sensor any")
    for line in ("TS.CREATERULE secret own AGGREGATION last 1", "TS.MGET FILTER a=b", "TS.ADD cpu 1 1", "TS.INCRBY cpu 1"):
        assert wire(client, line).startswith("-NOPERM"), line
    assert b"permission" in client.call("EVAL", "return redis.call('TS.ADD', KEYS[1], 1, 1)", 1, "cpu")
    assert run(client, "TS.QUERYLABELS LABELS") == []
    assert run(client, "TS.ADD own:cpu 1 1", "KEYS *_MAX_*") == [b"own:cpu_MAX_60000"]


@pytest.mark.shards(1, 4)
def test_series_are_joined_by_time(rooms):
    assert run(rooms, "TS.NRANGE 2 b a - 15") == [[10, [b"2", b"1"]], [15, [b"NaN", b"3"]]]
    assert run(rooms, "TS.NREVRANGE 2 b a - + COUNT 1") == [[40, [b"NaN", b"8"]]]
    assert run(rooms, "TS.NRANGE 2 a b - + AGGREGATION min,max sum 20") == [[0, [b"1", b"3", b"2"]], [40, [b"8", b"8", b"NaN"]]]
    for rest in ("0 a - +", "2 a - +", "2 a b - + AGGREGATION min 20", "1 a - + AGGREGATION min", "2 a missing - +"):
        assert wire(rooms, f"TS.NRANGE {rest}").startswith("-ERR"), rest


def test_labels_are_listed_and_empty_series_excluded(rooms):
    assert run(rooms, "TS.QUERYLABELS LABELS") == [b"floor", b"kind", b"old"]
    assert run(rooms, "TS.QUERYLABELS VALUES floor FILTER kind=temp") == [b"1", b"2"]
    assert [entry[0] for entry in run(rooms, "TS.MRANGE 15 + FILTER kind=temp EXCLUDEEMPTY")] == [b"a", b"c"]


@pytest.mark.shards(1, 4)
def test_read_waits_for_samples_a_timeout_or_a_deletion(server, rooms):
    assert rows(rooms, "TS.READ a - MAX_COUNT 2") == "10:1 15:3"
    assert rows(rooms, "TS.READ a + BLOCK 20 5") == "40:8"
    assert rows(rooms, "TS.READ missing - BLOCK 20 1") == ""
    with server.client() as reader:
        for writes, expected in [(["TS.ADD a 50 1", "TS.MADD b 60 1 a 60 2"], [[50, b"1"], [60, b"2"]]), (["DEL a"], [])]:
            reader.send("TS.READ", "a", "$", "BLOCK", 0, 2)
            wait_until(lambda: b"blocked_clients:1" in run(rooms, "INFO clients"), 30, "the reader to block")
            run(rooms, *writes)
            assert reader.read()[0].value() == expected


@pytest.mark.shards(1, 4)
def test_queries_by_labels_see_all_or_nothing_of_a_write(server, client):
    """Each series has several chunks, so a query of its whole range yields. The destinations are on other shards than their sources."""
    names = [f"s{number}" for number in range(1500)]
    for name in names:
        client.pipeline([("TS.CREATE", name, "CHUNK_SIZE", 48, "ENCODING", "UNCOMPRESSED", "LABELS", "kind", "raw"),
                         ("TS.CREATE", f"{name}:last", "LABELS", "kind", "last"),
                         ("TS.CREATERULE", name, f"{name}:last", "AGGREGATION", "last", 1_000_000),
                         ("TS.MADD", *(word for time in range(8) for word in (name, time, time)))])
    newest_values = {
        "TS.MGET FILTER kind=raw": lambda entry: entry[2][1],
        "TS.MGET LATEST FILTER kind=last": lambda entry: entry[2][1],
        "TS.MRANGE - + AGGREGATION max 1000000 FILTER kind=raw": lambda entry: entry[2][0][1],
        "TS.MREVRANGE - + LATEST COUNT 1 FILTER kind=last": lambda entry: entry[2][0][1],
    }
    times = itertools.count(8)
    with server.client() as writer:
        for query, newest_value in newest_values.items():
            for _ in range(4):
                writes = [("TS.MADD", *(word for name in names for word in (name, time, time))) for time in itertools.islice(times, 3)]
                writer.send(*writes[0])
                client.send(*query.split())
                writer.pipeline(writes[1:])
                writer.read()
                reply = client.read()[0].value()
                assert len(reply) == len(names) and len({newest_value(entry) for entry in reply}) == 1, query
        for turn in range(6):
            relabeling = [("TS.ALTER", name, "LABELS", "turn", turn) for name in names]
            writer.pipeline([("MULTI",), *relabeling])
            client.send("TS.QUERYINDEX", f"turn={turn}")
            writer.must("EXEC")
            assert len(client.read()[0].value()) in (0, len(names))
