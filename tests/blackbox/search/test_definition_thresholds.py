"""Index definitions, synonyms, dictionaries and word positions at their limits."""

import json

import pytest
from cluster_kit import ask, configure
from dataset_kit import must_all
from migration_kit import form
from rebalance_kit import eventually, set_weight, slots_of
from search_kit import found, run
from support import ErrorReply


@pytest.mark.shards(1)
def test_a_server_has_at_most_10000_indexes(client):
    def create(number):
        return "FT.CREATE", f"index{number}", "PREFIX", 1, f"{number % 100}:", "SKIPINITIALSCAN", "SCHEMA", "n", "NUMERIC"

    must_all(client, [create(number) for number in range(10_000)])
    assert b"Maximum number of indexes" in client.call(*create(10_000))
    assert len(client.must("FT._LIST")) == 10_000
    client.must("FT.DROPINDEX", "index0")
    client.must(*create(10_000))
    for number in (1, 9999, 10_000):
        key = b"%d:key" % (number % 100)
        client.must("HSET", key, "n", number)
        assert client.must("FT.SEARCH", f"index{number}", "*", "NOCONTENT", "TIMEOUT", 0) == [1, key]


@pytest.mark.shards(1, 3)
def test_synonyms_whose_copies_of_the_group_id_exceed_maxmemory_are_refused(client):
    run(client, "CONFIG SET maxmemory 32mb", "FT.CREATE idx SCHEMA t TEXT", "HSET document t word1")
    group = b"g" * 70_000
    terms = [f"word{number}" for number in range(1000)]
    reply = client.call("FT.SYNUPDATE", "idx", group, *terms)
    assert isinstance(reply, ErrorReply) and reply.startswith(b"OOM"), reply
    assert client.must("FT.SYNDUMP", "idx") == []
    client.must("FT.SYNUPDATE", "idx", group, *terms[:2])
    assert client.must("FT.SYNDUMP", "idx") == [b"word0", [group], b"word1", [group]]
    assert found(client, "word0") == ["document"]


@pytest.mark.shards(1)
@pytest.mark.parametrize("distance", [2**30, 2**32 - 1])
def test_phrases_are_found_in_values_whose_positions_would_exceed_32_bits(client, distance):
    run(client, f"CONFIG SET search-multi-text-slop {distance}", "FT.CREATE idx ON JSON SCHEMA $.texts[*] AS t TEXT")
    client.must("JSON.SET", "document", "$", json.dumps({"texts": [f"first{number} second{number}" for number in range(8)]}))
    for number in range(8):
        assert found(client, f'"first{number} second{number}"') == ["document"]
        assert found(client, f'"second{number} first{number}"') == []
        assert found(client, f'"first0 second{number + 1}"') == []
    assert found(client, '"second0 first1"') == []


def test_a_dictionary_of_over_1000_terms_follows_the_slots_in_a_mixed_cluster(clusters):
    drained, other, *_ = form(clusters, "sssr")
    terms = [b"term%04d" % number for number in range(2001)]
    assert ask(drained, "FT.DICTADD", "words", *terms) == len(terms)
    assert ask(other, "FT.DICTDUMP", "words") == []
    configure([drained, other], "cluster-rebalance-interval", 200)
    configure([drained, other], "cluster-rebalance", "on")
    set_weight(drained, 0)
    eventually(drained, lambda: not slots_of(drained), "the drain")
    assert sorted(ask(other, "FT.DICTDUMP", "words")) == terms
