"""Upper bounds on the time that blocking commands take and report. Run them on an idle machine."""

import time

import pytest
from support import Client, Server, wait_until

pytestmark = pytest.mark.shards(1, 4, "2-epoll")


def wait_until_blocked(watcher: Client) -> None:
    wait_until(lambda: b"blocked_clients:1\r" in watcher.must("INFO", "clients"), 10, "the client to block")


@pytest.mark.parametrize("resp", [2, 3])
def test_a_timeout_of_50_ms_ends_within_5_s(server: Server, resp: int) -> None:
    with server.client(resp) as client:
        for command in ("BLPOP a b c", "BRPOP a", "BLMOVE a b LEFT RIGHT", "BRPOPLPUSH a b", "BZPOPMIN a b", "BZPOPMAX c"):
            began = time.monotonic()
            assert client.call(*command.split(), "0.05") is None
            assert time.monotonic() - began < 5, command


def test_18_blocking_calls_count_less_than_100_ms(server: Server, client: Client) -> None:
    client.must("CONFIG", "SET", "slowlog-log-slower-than", "100000")
    for key in (f"stats:{n}" for n in range(6)):
        with server.client() as popper:
            number = popper.must("CLIENT", "ID")
            popper.send("BLPOP", key, "0")
            wait_until_blocked(client)
            time.sleep(0.15)
            client.must("RPUSH", key, "v")
            popper.read()
            popper.call("BLPOP", key, "0.001")
            popper.send("BLPOP", key, "0")
            wait_until_blocked(client)
            client.must("CLIENT", "UNBLOCK", number, "ERROR")
            popper.read()
    line = client.must("INFO", "commandstats").decode().split("cmdstat_blpop:")[1].split()[0]
    stats = dict(part.split("=") for part in line.split(","))
    assert stats["calls"] == "18"
    assert int(stats["usec"]) < 100_000
    assert b"BLPOP" not in [entry[3][0] for entry in client.must("SLOWLOG", "GET", "50")]


def test_a_consumer_that_was_just_served_is_idle_for_less_than_20_ms(server: Server, client: Client) -> None:
    def consumer() -> dict[bytes, int]:
        reply = client.must("XINFO", "CONSUMERS", "s", "g")[0]
        return dict(zip(reply[::2], reply[1::2]))

    client.must("XGROUP", "CREATE", "s", "g", "$", "MKSTREAM")
    with server.client() as reader:
        reader.send("XREADGROUP", "GROUP", "g", "c", "BLOCK", "20000", "STREAMS", "s", ">")
        wait_until_blocked(client)
        wait_until(lambda: consumer()[b"idle"] >= 20, 5, "time to pass")
        client.must("XADD", "s", "*", "f", "v")
        reader.read()
    seen = consumer()
    assert seen[b"idle"] < 20 and 0 <= seen[b"inactive"] < 20


def test_an_entry_idle_for_300_ms_is_claimed_within_3_s(client: Client) -> None:
    for key in ("s", "t"):
        client.must("XGROUP", "CREATE", key, "g", "$", "MKSTREAM")
    client.must("XADD", "s", "1-1", "f", "v")
    client.must("XREADGROUP", "GROUP", "g", "lost", "STREAMS", "s", ">")
    [[_, [[_, _, idle, _]]]] = client.must("XREADGROUP", "GROUP", "g", "first", "BLOCK", "20000", "CLAIM", "300", "STREAMS", "t", "s", ">", ">")
    assert 300 <= idle < 3000
