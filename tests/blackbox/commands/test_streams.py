"""Streams: blocked readers get each entry once and in order, or the right error; NACKed entries; idempotent producers."""

import contextlib
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from support import ErrorReply, wait_until

pytestmark = pytest.mark.shards(1, 4)

NEVER = "3600000"  # a BLOCK timeout that no test reaches


@pytest.fixture
def server(servers, request):
    """With the arguments that a test passes indirectly."""
    return servers.slotwise(*getattr(request, "param", ())).start()


with_debug_command = pytest.mark.parametrize("server", [("--enable-debug-command", "yes")], indirect=True, ids=["debug"])


@pytest.fixture
def admin(client):
    return client


@pytest.fixture
def waiting(server, admin):
    """waiting(*commands): connections that have sent these requests and are blocked, one after the other."""
    def block(*commands):
        clients = []
        for command in commands:
            before = blocked(admin)
            client = opened.enter_context(server.client())
            client.send(*command)
            wait_until(lambda: blocked(admin) == before + 1, 10.0, "the reader to be blocked")
            clients.append(client)
        return clients

    with contextlib.ExitStack() as opened:
        yield block
    wait_until(lambda: blocked(admin) == 0, 10.0, "all readers to be gone")


def blocked(client):
    """How many clients are blocked."""
    return int(client.must("INFO", "clients").split(b"blocked_clients:")[1].split()[0])


def reply_of(client):
    return client.read()[0].value()


def fields_of(reply):
    return dict(zip(reply[::2], reply[1::2]))


def entry(ident, *fields):
    return [ident, list(fields)]


def test_all_readers_of_a_stream_get_what_comes(admin, waiting):
    readers = waiting(*[("XREAD", "BLOCK", "0", "STREAMS", "s", "$")] * 5)
    admin.must("XADD", "s", "5-1", "f", "v")
    for reader in readers:
        assert reply_of(reader) == [[b"s", [entry(b"5-1", b"f", b"v")]]], "a reader from now on"
    assert blocked(admin) == 0, "blocked clients"


def test_a_dollar_means_the_last_id_when_the_reader_came(admin, waiting):
    admin.must("XADD", "s", "5-1", "f", "v")
    [reader] = waiting(("XREAD", "BLOCK", "0", "STREAMS", "s", "$"))
    # Both come at once: neither is the last one when the reader is looked at.
    admin.must("MULTI")
    admin.must("XADD", "s", "6-1", "f", "1")
    admin.must("XADD", "s", "7-1", "f", "2")
    admin.must("EXEC")
    assert reply_of(reader) == [[b"s", [entry(b"6-1", b"f", b"1"), entry(b"7-1", b"f", b"2")]]], "both entries"


def test_a_reader_of_many_streams_is_served_by_the_one_that_changes(admin, waiting):
    keys = [f"k{n}" for n in range(16)]
    for n in range(16):
        [reader] = waiting(("XREAD", "COUNT", "2", "BLOCK", NEVER, "STREAMS", *keys, *["$"] * 16))
        admin.must("XADD", f"k{n}", "1-1", "n", n)
        assert reply_of(reader) == [[b"k%d" % n, [entry(b"1-1", b"n", b"%d" % n)]]], f"stream {n}"


def test_an_entry_that_goes_within_the_same_transaction_serves_nobody(admin, waiting):
    [reader] = waiting(("XREAD", "BLOCK", NEVER, "STREAMS", "s", "$"))
    admin.must("MULTI")
    admin.must("XADD", "s", "5-1", "f", "v")
    admin.must("XDEL", "s", "5-1")
    admin.must("EXEC")
    assert blocked(admin) == 1, "the reader still waits"
    admin.must("XADD", "s", "5-2", "f", "v")
    assert reply_of(reader) == [[b"s", [entry(b"5-2", b"f", b"v")]]], "the entry that stayed"


def test_a_reader_gives_up_when_its_time_is_over(server):
    with server.client() as reader:
        began = time.monotonic()
        assert reader.call("XREAD", "BLOCK", "150", "STREAMS", "s", "t", "$", "$") is None, "nothing"
        assert time.monotonic() - began >= 0.14, "it waited"
    with server.client(resp=3) as reader:
        assert reader.call("XREAD", "BLOCK", "10", "STREAMS", "s", "$") is None, "nothing in RESP3"
    with server.client() as reader:
        reader.must("MULTI")
        reader.must("XREAD", "BLOCK", "0", "STREAMS", "s", "$")
        assert reader.must("EXEC") == [None], "EXEC never waits"


def test_consumers_of_a_group_share_what_comes_in_the_order_of_waiting(admin, waiting):
    admin.must("XGROUP", "CREATE", "s", "g", "$", "MKSTREAM")
    readers = waiting(*[("XREADGROUP", "GROUP", "g", f"c{n}", "COUNT", "1", "BLOCK", "0", "STREAMS", "s", ">") for n in range(4)])
    for n in range(4):
        admin.must("XADD", "s", f"{n + 1}-0", "n", n)
        assert reply_of(readers[n]) == [[b"s", [entry(b"%d-0" % (n + 1), b"n", b"%d" % n)]]], f"consumer {n}"
    assert [row[1] for row in admin.must("XPENDING", "s", "g", "-", "+", "10")] == [b"c0", b"c1", b"c2", b"c3"], "owners"


def test_a_transaction_of_several_entries_serves_several_consumers(admin, waiting):
    admin.must("XGROUP", "CREATE", "s", "g", "$", "MKSTREAM")
    readers = waiting(*[("XREADGROUP", "GROUP", "g", f"c{n}", "COUNT", "1", "BLOCK", "0", "STREAMS", "s", ">") for n in range(3)])
    admin.must("MULTI")
    for n in range(1, 3):
        admin.must("XADD", "s", f"{n}-0", "n", n)
    admin.must("EXEC")
    for n in range(2):
        assert reply_of(readers[n]) == [[b"s", [entry(b"%d-0" % (n + 1), b"n", b"%d" % (n + 1))]]], f"consumer {n}"
    assert blocked(admin) == 1, "the third waits"
    admin.must("DEL", "s")
    assert reply_of(readers[2])[:7] == b"NOGROUP", "the third hears that there is no group"


def test_a_waiting_consumer_hears_that_key_group_or_type_are_gone(admin, waiting):
    gone = b"NOGROUP No such key 's' or consumer group 'g' in XREADGROUP with GROUP option"
    wrong = b"WRONGTYPE Operation against a key holding the wrong kind of value"
    for what, error in [(("DEL", "s"), gone), (("UNLINK", "s"), gone), (("XGROUP", "DESTROY", "s", "g"), gone),
                        (("SET", "s", "v"), wrong), (("RENAME", "s", "other"), gone), (("PEXPIRE", "s", "1"), gone),
                        (("FLUSHALL",), gone), (("FLUSHDB", "ASYNC"), gone), (("SWAPDB", "0", "9"), gone)]:
        admin.must("FLUSHALL")
        admin.must("XGROUP", "CREATE", "s", "g", "$", "MKSTREAM")
        readers = waiting(*[("XREADGROUP", "GROUP", "g", "c", "BLOCK", NEVER, "STREAMS", "s", ">")] * 2)
        admin.must(*what)
        for reader in readers:
            reply = reply_of(reader)
            assert isinstance(reply, ErrorReply), f"{what}: {reply!r}"
            assert bytes(reply) == error, str(what)
    admin.must("FLUSHALL")


def test_a_waiting_reader_outlives_the_key(admin, waiting):
    admin.must("XADD", "s", "5-1", "f", "v")
    [reader] = waiting(("XREAD", "BLOCK", NEVER, "STREAMS", "s", "$"))
    admin.must("DEL", "s")
    admin.must("SET", "s", "v")
    admin.must("DEL", "s")
    admin.must("XADD", "s", "4-1", "f", "below")
    assert blocked(admin) == 1, "an id below the one it waits for"
    admin.must("XADD", "s", "6-1", "f", "above")
    assert reply_of(reader) == [[b"s", [entry(b"6-1", b"f", b"above")]]], "what is above"


def test_a_stream_that_is_renamed_or_copied_to_the_key_serves_too(admin, waiting):
    for word in ("RENAME", "COPY"):
        admin.must("FLUSHALL")
        [reader] = waiting(("XREAD", "BLOCK", NEVER, "STREAMS", "to", "0"))
        admin.must("XADD", "from", "1-1", "f", "v")
        admin.must(word, "from", "to")
        assert reply_of(reader) == [[b"to", [entry(b"1-1", b"f", b"v")]]], word


def test_a_consumer_is_seen_when_it_asks_and_active_when_it_gets_something(admin, waiting):
    admin.must("XGROUP", "CREATE", "s", "g", "$", "MKSTREAM")
    [reader] = waiting(("XREADGROUP", "GROUP", "g", "c", "BLOCK", NEVER, "STREAMS", "s", ">"))

    def consumer():
        return fields_of(admin.must("XINFO", "CONSUMERS", "s", "g")[0])

    def seen_time():
        [group] = fields_of(admin.must("XINFO", "STREAM", "s", "FULL"))[b"groups"]
        return fields_of(fields_of(group)[b"consumers"][0])[b"seen-time"]

    assert (consumer()[b"name"], consumer()[b"inactive"]) == (b"c", -1), "a consumer that waits"
    asked = seen_time()
    wait_until(lambda: consumer()[b"idle"] >= 20, 5.0, "time to pass")
    admin.must("XADD", "s", "*", "f", "v")
    reply_of(reader)
    assert seen_time() > asked, "seen again"
    seen = consumer()
    assert seen[b"idle"] == seen[b"inactive"] >= 0, f"seen and active at once: {seen}"


def test_each_entry_reaches_one_consumer_under_load(server, admin):
    keys = [f"q{n}" for n in range(4)]
    for key in keys:
        admin.must("XGROUP", "CREATE", key, "g", "$", "MKSTREAM")
    total, consumers = 1200, 8
    got = []

    def consume(number):
        with server.client() as client:
            while True:
                reply = client.must("XREADGROUP", "GROUP", "g", f"c{number}", "COUNT", "3", "BLOCK", NEVER, "STREAMS", *keys, *[">"] * 4)
                entries = [(key, ident, fields[1]) for key, items in reply for ident, fields in items]
                for key, ident, _ in entries:
                    client.must("XACK", key, "g", ident)
                got.extend([value for _, _, value in entries if value != b"end"])
                if any(value == b"end" for _, _, value in entries):
                    return

    with ThreadPoolExecutor(consumers) as threads:
        running = [threads.submit(consume, n) for n in range(consumers)]
        try:
            for n in range(total):
                admin.must("XADD", keys[n % 4], "*", "n", n)
            wait_until(lambda: len(got) >= total or any(one.done() for one in running), 30.0, "all entries to be read")
        finally:
            admin.pipeline([("XADD", keys[0], "*", "n", "end")] * consumers * 3)  # a consumer takes at most three
        for one in running:
            one.result()
    assert sorted(int(value) for value in got) == list(range(total)), "each entry once"
    for key in keys:
        group = admin.must("XINFO", "GROUPS", key)[0]
        assert dict(zip(group[::2], group[1::2]))[b"pending"] == 0, "nothing is pending"


def test_a_waiting_consumer_takes_over_what_others_have_left(admin, waiting):
    for key in ("s", "t"):
        admin.must("XGROUP", "CREATE", key, "g", "$", "MKSTREAM")
    admin.must("XADD", "s", "1-1", "f", "v")
    admin.must("XREADGROUP", "GROUP", "g", "lost", "STREAMS", "s", ">")
    # It is not observed while blocked: that lasts only until the entry has been idle for 300 ms.
    reply = admin.must("XREADGROUP", "GROUP", "g", "first", "BLOCK", NEVER, "CLAIM", "300", "STREAMS", "t", "s", ">", ">")
    [[key, [[ident, fields, idle, deliveries]]]] = reply
    assert (key, ident, fields, deliveries) == (b"s", b"1-1", [b"f", b"v"], 1), "what was left"
    assert idle >= 300, f"it was pending for {idle} ms"
    [second] = waiting(("XREADGROUP", "GROUP", "g", "second", "BLOCK", NEVER, "CLAIM", NEVER, "STREAMS", "s", ">"))
    admin.must("XNACK", "s", "g", "FAIL", "IDS", "1", "1-1")
    [[_, [[ident, fields, idle, deliveries]]]] = reply_of(second)
    assert (ident, fields, deliveries) == (b"1-1", [b"f", b"v"], 2), "what was given back"
    assert idle > 1_000_000_000_000, "as if it had been delivered in 1970"


@with_debug_command
def test_what_was_given_back_belongs_to_nobody_and_not_to_a_consumer_with_the_empty_name(admin):
    for number in range(1, 5):
        admin.must("XADD", "s", f"{number}-1", "f", "v")
    admin.must("XGROUP", "CREATE", "s", "g", "0")
    admin.must("XREADGROUP", "GROUP", "g", "a", "COUNT", "3", "STREAMS", "s", ">")
    admin.must("XREADGROUP", "GROUP", "g", "", "STREAMS", "s", ">")
    assert admin.must("XNACK", "s", "g", "FAIL", "IDS", "1", "2-1") == 1, "one of two"
    assert admin.must("XNACK", "s", "g", "FAIL", "IDS", "1", "1-1") == 1, "the other"
    for _ in range(2):
        assert admin.must("XREADGROUP", "GROUP", "g", "", "STREAMS", "s", "0") == [[b"s", [entry(b"4-1", b"f", b"v")]]], "its own entries"
        assert admin.must("XPENDING", "s", "g") == [4, b"1-1", b"4-1", [[b"", b"1"], [b"a", b"1"]]], "who has how many"
        assert [line[:2] for line in admin.must("XPENDING", "s", "g", "-", "+", "9", "")] == [[b"4-1", b""]], "what it has"
        found = admin.must("XPENDING", "s", "g", "IDLE", "9000000", "-", "+", "9")
        assert found == [[b"1-1", b"", -1, 1], [b"2-1", b"", -1, 1]], "what nobody has"
        admin.must("DEBUG", "RELOAD")
    assert admin.must("XGROUP", "DELCONSUMER", "s", "g", "") == 1, "its entries go with a consumer"
    [[_, taken]] = admin.must("XREADGROUP", "GROUP", "g", "b", "CLAIM", "9000000", "STREAMS", "s", ">")
    assert [line[0] for line in taken] == [b"2-1", b"1-1"], "the first one given back comes first"


def described(client, key):
    """XINFO STREAM of a key, by name."""
    found = client.must("XINFO", "STREAM", key)
    return dict(zip(found[::2], found[1::2]))


@with_debug_command
def test_an_order_that_is_sent_again_after_a_broken_connection_is_added_once(server, admin):
    first = admin.must("XADD", "s", "IDMP", "shop", "order:1", "*", "sum", "5")
    with server.client() as again:
        assert again.must("XADD", "s", "IDMP", "shop", "order:1", "*", "sum", "5") == first, "the same order"
    assert admin.must("XADD", "s", "IDMP", "other", "order:1", "*", "sum", "5") != first, "another producer's"
    auto = admin.must("XADD", "s", "IDMPAUTO", "shop", "*", "sum", "7", "for", "me")
    assert admin.must("XADD", "s", "IDMPAUTO", "shop", "*", "for", "me", "sum", "7") == auto, "the same content"
    assert admin.must("XLEN", "s") == 3, "entries"
    admin.must("MULTI")
    admin.must("XADD", "s", "IDMP", "shop", "order:2", "*", "sum", "6")
    admin.must("XADD", "s", "IDMP", "shop", "order:2", "*", "sum", "6")
    second, repeated = admin.must("EXEC")
    assert second == repeated, "within a transaction"
    script = "return redis.call('XADD', KEYS[1], 'IDMP', 'shop', 'order:2', '*', 'sum', '6')"
    assert admin.must("EVAL", script, 1, "s") == second, "within a script"
    admin.must("DEBUG", "RELOAD")
    assert admin.must("XADD", "s", "IDMP", "shop", "order:1", "*", "sum", "5") == first, "after a restart"
    found = described(admin, "s")
    assert [found[name] for name in (b"pids-tracked", b"iids-tracked", b"iids-added", b"iids-duplicates")] == [2, 4, 4, 5], "what XINFO says"


def test_what_a_producer_has_added_is_forgotten_when_its_time_is_over(admin):
    admin.must("XADD", "s", "1-1", "f", "v")
    assert admin.must("XCFGSET", "s", "IDMP-DURATION", "1") == b"OK", "one second"
    first = admin.must("XADD", "s", "IDMP", "p", "1", "*", "f", "v")
    wait_until(lambda: described(admin, "s")[b"iids-tracked"] == 0, 20.0, "it to be forgotten")
    assert admin.must("XADD", "s", "IDMP", "p", "1", "*", "f", "v") != first, "a new entry"
    assert described(admin, "s")[b"length"] == 3, "entries"


def test_a_reader_that_goes_away_takes_nothing_with_it(admin, waiting):
    admin.must("XGROUP", "CREATE", "s", "g", "$", "MKSTREAM")
    gone, stays = waiting(*[("XREADGROUP", "GROUP", "g", f"c{n}", "BLOCK", NEVER, "STREAMS", "s", ">") for n in range(2)])
    gone.close()
    wait_until(lambda: blocked(admin) == 1, 10.0, "the connection's end to be noticed")
    admin.must("XADD", "s", "1-1", "f", "v")
    assert reply_of(stays) == [[b"s", [entry(b"1-1", b"f", b"v")]]], "the one who stayed"
    assert admin.must("XPENDING", "s", "g")[3] == [[b"c1", b"1"]], "the owner"
