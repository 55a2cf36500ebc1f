"""The dashboard's lists and its connections, with more entries than it shows or keeps."""

import contextlib
import json

from support import wait_until
from web_kit import Site


def test_the_list_of_clients_shows_200_and_counts_all(servers):
    with Site(servers) as site, contextlib.ExitStack() as stack:
        clients = [stack.enter_context(site.server.client()) for _ in range(250)]
        ids = {str(client.must("CLIENT", "ID")) for client in clients}
        listed = json.loads(site.get("/clients")[2])
        assert listed["total"] >= 250
        assert len(listed["shown"]) == 200
        assert len({client["id"] for client in listed["shown"]} - ids) <= listed["total"] - 250


def test_more_than_16_users_each_keep_their_own_permissions(servers):
    with Site(servers) as site, site.server.client() as client:
        for number in range(20):
            client.must("ACL", "SETUSER", f"user{number}", "on", ">secret", "+@all", *(["-client|list"] if number % 2 else []))
        for _ in range(2):
            assert [site.get("/clients", user=f"user{number}:secret")[0] for number in range(20)] == [200, 403] * 10


def test_the_20_largest_indexes_are_shown(servers):
    with Site(servers) as site, site.server.client() as client:
        for number in range(25):
            client.must("FT.CREATE", f"index{number}", "PREFIX", 1, f"{number}:", "SCHEMA", "t", "TEXT")
        for number in range(5, 25):
            client.pipeline([("HSET", f"{number}:{document}", "t", f"word{document}") for document in range(50)])

        def shown():
            work = site.event()["work"] or {}
            return {index["name"] for index in work.get("indexes", ())}

        wait_until(lambda: shown() == {f"index{number}" for number in range(5, 25)}, 10, "the largest indexes")
