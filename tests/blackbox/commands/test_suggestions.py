"""Suggestion dictionaries and spell checking."""

import pytest
from support import ErrorReply


def test_completions_are_ranked_by_score_and_length(server, client):
    assert [client.must("FT.SUGADD", "s", *more) for more in [("Éclair", 4, "PAYLOAD", "cake"), ("écl", 1), ("éclats", 2), ("école", 9)]] == [1, 2, 3, 4]
    cake, exact, shards, school = (word.encode() for word in ("Éclair", "écl", "éclats", "école"))
    assert client.must("FT.SUGGET", "s", "ÉCL", "WITHSCORES", "WITHPAYLOADS") == [exact, b"2147483648", None, cake, b"2", b"cake", shards, b"1", None]
    assert client.must("FT.SUGGET", "s", "écl", "FUZZY") == [exact, cake, shards, school]
    assert client.must("FT.SUGADD", "s", cake, 4, "INCR") == 4
    with server.client(resp=3) as modern:
        assert modern.must("FT.SUGGET", "s", "écl", "MAX", 2, "WITHSCORES", "WITHPAYLOADS")[3:] == [cake, 4.0, b"cake"]
    assert [client.must("FT.SUGDEL", "s", word) for word in (cake, cake, exact, shards, school)] == [1, 0, 1, 1, 1]
    assert client.pipeline([("EXISTS", "s"), ("FT.SUGLEN", "s"), ("FT.SUGGET", "s", "a")]) == [0, 0, []]


def test_bad_requests_change_nothing(client):
    client.must("SET", "string", "x")
    client.must("FT.SUGADD", "s", "top", "inf")
    for request in ("SUGADD new a x", "SUGADD new a 1 PAYLOAD", f"SUGADD new {'a' * 1025} 1", "SUGADD s top -inf INCR", "SUGGET s a MAX 0",
                    "SUGGET s a SOON", "SUGADD string a 1", "SUGGET string a", "SUGDEL string a", "SUGLEN string"):
        assert isinstance(client.call(*f"FT.{request}".split()), ErrorReply), request
    assert client.must("DBSIZE") == 2 and client.must("FT.SUGGET", "s", "t", "WITHSCORES") == [b"top", b"inf"]


@pytest.mark.shards(1, 4)
def test_spell_checking_uses_the_terms_of_all_shards_and_dictionaries(server, client):
    client.must("FT.CREATE", "i", "SCHEMA", "t", "TEXT")
    client.pipeline([("HSET", f"d{n}", "t", text) for n, text in enumerate(["cart", "cart", "card", "wheel"])])
    found = [[b"0.5", b"cart"], [b"0.25", b"card"]]
    assert client.must("FT.SPELLCHECK", "i", "carx wheel whale") == [[b"TERM", b"carx", found], [b"TERM", b"whale", []]]
    assert client.must("FT.DICTADD", "d", "carp", "whale", "cart", "carp") == 3
    assert client.must(*"FT.SPELLCHECK i carx|whale TERMS INCLUDE d TERMS EXCLUDE d".split()) == [[b"TERM", b"carx", [*found, [b"0", b"carp"]]]]
    with server.client(resp=3) as modern:
        assert modern.must("FT.SPELLCHECK", "i", "whaal", "DISTANCE", 2) == {b"results": {b"whaal": [{b"wheel": 0.25}]}}
    assert client.must("FT.DICTDEL", "d", "cart", "absent") == 1
    assert client.must("FT.DICTDUMP", "d") == [b"carp", b"whale"]
    assert client.must("FT.DICTDEL", "d", "carp", "whale") == 2
    assert b"Dict does not exist" in client.call(*"FT.SPELLCHECK i carx TERMS INCLUDE d".split())
    assert b"bad distance" in client.call(*"FT.SPELLCHECK i carx DISTANCE 5".split())
