"""If a server admits only some local users, its HTTP port shows keys, arguments and clients to no others."""

import os

import programs
import pytest
import support
import tls_kit
from support import wait_until
from web_kit import Site

pytestmark = pytest.mark.shards(2)

DATA_PATHS = ["/slowlog", "/keys", "/tags", "/clients"]
OPEN_PATHS = ["/", "/metrics", "/health", "/ready"]


def statuses(site, paths, **options):
    return {site.get(path, **options)[0] for path in paths}


def close_plain_port(site):
    with site.server.client(unix=True) as client:
        client.must("CONFIG", "SET", "port", 0, "slowlog-log-slower-than", 0)
        client.must("SET", "login:1", "confidential")
        client.must("ACL", "SETUSER", "viewer", "on", ">secret", "+@all")
        client.must("ACL", "SETUSER", "open", "on", "nopass", "+@all")
    wait_until(lambda: site.get("/slowlog", user="open:x")[0] == 401 and site.get("/slowlog", user="viewer:secret")[0] == 200, 10, "the change")


def test_a_private_unix_socket_keeps_data_from_requests_without_a_password(servers):
    with Site(servers, "--unixsocketperm", "700") as site:
        assert statuses(site, DATA_PATHS) == {200}
        close_plain_port(site)
        for user in (None, "default:anything", "open:anything", "viewer:wrong"):
            assert statuses(site, DATA_PATHS, user=user) == {401}, user
        assert statuses(site, OPEN_PATHS) == {200}
        assert not site.event()["permitted"]["keys"]
        assert site.event("viewer:secret")["permitted"]["keys"]
        assert statuses(site, DATA_PATHS, user="viewer:secret") == {200}
        assert "confidential" in site.get("/slowlog", user="viewer:secret")[2]


def test_a_unix_socket_is_open_only_if_everybody_can_reach_it(servers):
    with Site(servers, "--unixsocketperm", "777") as site:
        close_plain_port(site)
        assert statuses(site, DATA_PATHS) == {401}, "the socket's directory is private"
        os.chmod(site.server.socket_dir, 0o755)
        assert statuses(site, DATA_PATHS) == {200}


def test_client_certificates_keep_data_from_plain_requests(servers, scratch):
    programs.require("openssl")
    directory = tls_kit.issue_certificates(scratch)
    with Site(servers, *tls_kit.arguments(directory, port=support.free_port())) as site:
        close_plain_port(site)
        assert statuses(site, DATA_PATHS) == {401}
        assert statuses(site, OPEN_PATHS) == {200}
        assert statuses(site, DATA_PATHS, context=tls_kit.context(directory)) == {200}
        with site.server.client(unix=True) as client:
            client.must("CONFIG", "SET", "tls-auth-clients", "optional")
        wait_until(lambda: statuses(site, DATA_PATHS) == {200}, 10, "the change")
