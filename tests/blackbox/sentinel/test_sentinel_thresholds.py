"""A Sentinel with more host names, unanswered requests or unread replies than it allows at a time."""

import contextlib

import pytest
from process_kit import info_number, read_to_end, wait_for_clients
from sentinel_kit import NEVER_MS, ask, fields, new_sentinel
from support import encode, wait_until

pytestmark = pytest.mark.shards(1)


def test_a_sentinel_starts_with_more_than_64_host_names(server):
    """The C library resolves each of these names to 127.0.0.1 without a name server."""
    hosts = ["127." + "0" * zeros + "1" for zeros in range(70)]
    lines = [f"sentinel monitor primary{number} {host} {server.port} 2\n" for number, host in enumerate(hosts)]
    sentinel = new_sentinel("s", "sentinel resolve-hostnames yes\n" + "".join(lines)).start()
    wait_until(lambda: all(fields(primary)[b"runid"] for primary in ask(sentinel, "MASTERS")), 30, "a reply from each primary")
    for number in range(len(hosts)):
        assert ask(sentinel, "GET-MASTER-ADDR-BY-NAME", f"primary{number}") == [b"127.0.0.1", b"%d" % server.port]


def test_a_sentinel_stops_at_100_unanswered_requests_and_goes_on_when_they_are_answered(server):
    sentinel = new_sentinel("s", f"sentinel monitor mine 127.0.0.1 {server.port} 2\nsentinel down-after-milliseconds mine 600000\n").start()

    def primary(name):
        return fields(ask(sentinel, "MASTER", "mine"))[name]

    wait_until(lambda: primary(b"runid"), 10, "the first reply")
    with server.suspended():
        ask(sentinel, "DEBUG", "ping-period", 1, "tilt-trigger", NEVER_MS)
        wait_until(lambda: int(primary(b"link-pending-commands")) >= 100, 50, "100 unanswered requests")
        silence_ms = int(primary(b"last-ping-reply"))
        wait_until(lambda: int(primary(b"last-ping-reply")) > silence_ms + 500, 10, "several more periods")
        assert int(primary(b"link-pending-commands")) <= 102, "the last period may add INFO and a hello to its PING"
    with server.client() as client:
        wait_until(lambda: info_number(client, "stats", "total_commands_processed") > 100, 10, "the requests to run")
        wait_until(lambda: int(primary(b"link-pending-commands")) < 10, 10, "the replies")
        client.must("CONFIG", "RESETSTAT")
        wait_until(lambda: b"cmdstat_ping" in client.must("INFO", "commandstats"), 10, "another PING")
    assert primary(b"flags") == b"master"


def test_a_sentinel_disconnects_a_client_with_32_megabytes_of_unread_replies():
    sentinel = new_sentinel("s", "").start()
    text = b"x" * 500_000
    with sentinel.client() as client, sentinel.client() as observer:
        assert client.pipeline([("PING", text)] * 40) == [text] * 40
        with contextlib.suppress(ConnectionError):
            for _ in range(160):
                client.send_raw(encode("PING", text))
        wait_for_clients(observer, 1)
        assert len(read_to_end(client.socket)) < 160 * len(text)
