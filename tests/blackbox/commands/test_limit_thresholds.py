"""Commands and scripts at the limits of their work, their memory and their counters."""

import json
import struct

import programs
import pytest
from cluster_kit import log_of
from support import ErrorReply, free_port, wait_until
from threshold_kit import RELOADABLE, Twins, repeat


def is_error(reply, text):
    return isinstance(reply, ErrorReply) and text.encode() in reply


def scan_pages(client, count):
    pages = []
    cursor = b"0"
    while not pages or cursor != b"0":
        cursor, keys = client.must("SCAN", cursor, "COUNT", count)
        pages.append(keys)
    return pages


@pytest.mark.shards(1, 3)
def test_scan_pauses_in_a_long_run_of_empty_buckets_and_misses_no_key(client):
    repeat(client, 4000, "'SET', '{tag}' .. n, n")
    keys = [key for page in scan_pages(client, 100) for key in page]
    client.must("DEL", *keys[1000:1800])
    pages = scan_pages(client, 1)
    assert sorted(key for page in pages for key in page) == sorted(keys[:1000] + keys[1800:])
    filled = [number for number, page in enumerate(pages) if page]
    assert [] in pages[filled[0]:filled[-1]]


#: The state of a library, and how a function changes it. A mutable table makes the analysis start over, and a variable does not.
LIBRARY_STATES = {"table": ("{}", "state[#state + 1] = keys[1] return #state"), "variable": ("0", "state = state + 1 return state")}


@pytest.mark.shards(3)
@pytest.mark.parametrize("state", LIBRARY_STATES)
def test_a_library_that_is_too_large_to_analyze_shares_its_state_and_reaches_any_key(servers, client, state):
    """Functions are analyzed in the order of their names. Those named `costly` use up the limit on the work for the whole library."""
    initial_state, change = LIBRARY_STATES[state]
    variables = ", ".join(f"v{number}" for number in range(150))
    branches = "\n".join(f"if args[{number}] then v{number % 150} = keys[1] end" for number in range(1, 3000))
    library = f"""#!lua name=large
        local function costly(keys, args)
            local {variables}
            {branches}
            return v1
        end
        local state = {initial_state}
        redis.register_function('before', function(keys, args) return redis.call('INCR', args[1]) end)
        for number = 1, 60 do redis.register_function('costly' .. number, costly) end
        redis.register_function('remember', function(keys) {change} end)
        redis.register_function('recall', function() return state end)
        redis.register_function('undeclared', function(keys, args) return redis.call('INCR', args[1]) end)"""
    with servers.redis8().start().client() as reference:
        twins = Twins(client, reference)
        assert twins.call("FUNCTION", "LOAD", library) == b"large"
        for number in range(20):
            key = f"key{number}"
            assert twins.call("FCALL", "remember", 1, key) == number + 1
            for function in ("before", "costly60", "recall", "undeclared"):
                twins.call("FCALL", function, 1, key, "counter")
        assert twins.call("GET", "counter") == b"40"


@pytest.mark.jemalloc
@pytest.mark.shards(1)
def test_a_script_returns_a_reply_that_raises_its_budget_as_far_as_possible(servers):
    """The budget grows by 16 times an aggregate reply, but at most by a quarter of the available memory, and at most by 512 MB."""
    server = servers.slotwise("--request-memory-limit", "4mb")
    server.command[:0] = [programs.require("prlimit"), f"--as={2100 << 20}"]
    elements = [bytes([ord("A") + number]) * (1 << 20) for number in range(34)]
    with server.start().client() as client:
        for element in elements:
            client.must("RPUSH", "list", element)
        is_complete = client.must("EVAL", "return redis.call('LRANGE', KEYS[1], 0, -1)", 1, "list") == elements
        assert is_complete
        assert is_error(client.call("EVAL", "return #string.rep('x', 30e6)", 0), "memory")


@pytest.mark.shards(1)
def test_cjson_encodes_a_marked_array_of_over_a_million_elements_unless_most_are_holes(client):
    marked_array = "cjson.decode_array_with_array_mt(true) local array = cjson.decode('[]') "
    dense = marked_array + "for index = 1, ARGV[1] do array[index] = true end return cjson.encode(array)"
    length = 2**20 + 1
    is_complete = json.loads(client.must("EVAL", dense, 0, length)) == [True] * length
    assert is_complete
    # Lua finds the length of a table by doubling an index until it has no value.
    sparse = marked_array + "for power = ARGV[1], 0, -1 do array[2 ^ power] = true end return #cjson.encode(array)"
    assert client.must("EVAL", sparse, 0, 20) == len("[]") + len("null,") * 2**20 - 1
    assert is_error(client.call("EVAL", sparse, 0, 21), "excessively sparse array")


@pytest.mark.shards(1)
def test_the_delivery_count_of_a_pending_entry_stops_at_its_maximum(servers):
    largest = 2**63 - 1
    with servers.slotwise(*RELOADABLE).start().client() as client:
        client.must("XADD", "stream", "1-1", "field", "value")
        client.must("XGROUP", "CREATE", "stream", "group", 0)
        client.must("XCLAIM", "stream", "group", "consumer", 0, "1-1", "FORCE", "RETRYCOUNT", largest - 1)
        for command in (
            ("XCLAIM", "stream", "group", "consumer", 0, "1-1"),
            ("XCLAIM", "stream", "group", "consumer", 0, "1-1"),
            ("XAUTOCLAIM", "stream", "group", "consumer", 0, 0),
            ("XREADGROUP", "GROUP", "group", "consumer", "STREAMS", "stream", 0),
            ("DEBUG", "RELOAD"),
        ):
            client.must(*command)
            [[_, _, _, deliveries]] = client.must("XPENDING", "stream", "group", "-", "+", 1)
            assert deliveries == largest, command


@pytest.mark.shards(1, 3)
def test_sets_of_integers_with_a_configured_limit_that_no_intset_can_reach(servers, client):
    with servers.redis8().start().client() as reference:
        twins = Twins(client, reference)
        twins.call("CONFIG", "SET", "set-max-intset-entries", 2**40)
        twins.pipeline([("SADD", "twos", *range(0, 6000, 2)), ("SADD", "threes", *range(0, 6000, 3))])
        for command in ("SINTERSTORE", "SUNIONSTORE", "SDIFFSTORE"):
            twins.pipeline([(command, "result", "twos", "threes"), ("OBJECT", "ENCODING", "result"), ("SMEMBERS", "result")])


@pytest.mark.shards(1)
def test_debug_makes_no_string_longer_than_the_longest_argument(servers):
    longest = 1 << 20
    with servers.slotwise(*RELOADABLE, "--proto-max-bulk-len", str(longest)).start().client() as client:
        assert is_error(client.call("DEBUG", "POPULATE", 1, "key", longest + 1), "maximum allowed size")
        assert client.must("DBSIZE") == 0
        client.must("DEBUG", "POPULATE", 1, "key", longest)
        assert client.must("STRLEN", "key:0") == longest
        assert client.must("DEBUG", "STRINGMATCH-LEN", 2**62, "a" * longest) == 1


@pytest.mark.shards(1)
def test_a_json_document_over_32_megabytes_can_be_queried_and_changed(client):
    """The work that a path may do grows with its document up to that size. Strings may be longer than any document here."""
    client.must("CONFIG", "SET", "proto-max-bulk-len", "4gb")
    length = 33 << 20
    client.must("JSON.SET", "document", "$", b'{"numbers":[1,2,3],"text":"' + b"x" * length + b'"}')
    assert client.must("JSON.NUMINCRBY", "document", "$.numbers[?(@>1)]", 10) == b"[12,13]"
    assert client.must("JSON.GET", "document", "$..numbers") == b"[[1,12,13]]"
    assert client.must("JSON.STRLEN", "document", "$.text") == [length]


@pytest.mark.shards(1)
def test_a_vector_that_is_nearest_to_more_others_than_it_has_links_leaves_the_graph_connected(client):
    """None of the hub's 40 links is redundant, and the search for a redundant one ends after 32."""
    dimension = 200
    for number in range(dimension):
        vector = [1.0] + [0.0] * (dimension - 1)
        vector[number] = 1 - number / 1000
        client.must("VADD", "vectors", "FP32", struct.pack(f"<{dimension}f", *vector), number, "NOQUANT", "M", 20)
    # A payload has the complete graph, which VADD may still be building.
    client.must("RESTORE", "copy", 0, client.must("DUMP", "vectors"))
    replies = client.pipeline([("VLINKS", "copy", number) for number in range(dimension)])
    links = [{int(name) for name in levels[-1]} for levels in replies]
    assert len(links[0]) == max(map(len, links)) == 40
    assert all(number in links[other] for number in range(dimension) for other in links[number])
    reached = {0}
    for _ in range(dimension):
        reached = reached.union(*(links[number] for number in reached))
    assert len(reached) == dimension


@pytest.mark.shards(1)
def test_a_tls_file_has_at_most_64_megabytes(servers, scratch, shared_certificates):
    server = servers.slotwise(*shared_certificates.arguments, "--tls-port", str(free_port())).start()
    with server.client() as client:
        before = client.must("CONFIG", "GET", "tls-cert-file")
        with open(scratch / "large.crt", "wb") as file:
            file.truncate((64 << 20) + 1)
        assert isinstance(client.call("CONFIG", "SET", "tls-cert-file", str(scratch / "large.crt")), ErrorReply)
        assert client.must("CONFIG", "GET", "tls-cert-file") == before
    wait_until(lambda: "larger than 64 MB" in log_of(server), 10, "the reason in the log")
