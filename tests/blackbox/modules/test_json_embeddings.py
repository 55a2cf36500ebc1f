"""Long arrays of floats in JSON documents."""

import json
import random
import struct

import pytest


def embedding(dimensions):
    draw = random.Random(dimensions)
    return [draw.gauss(0, 0.04) for _ in range(dimensions)]


@pytest.mark.parametrize("dimensions", [128, 768, 3072])
@pytest.mark.parametrize(("code", "options", "element_bytes"), [("d", [], 8), ("f", [], 4), ("d", ["FPHA", "FP32"], 5), ("d", ["FPHA", "FP16"], 3)])
def test_an_embedding_takes_about_the_memory_of_its_floats(client, dimensions, code, options, element_bytes):
    vector = [struct.unpack(code, struct.pack(code, it))[0] for it in embedding(dimensions)]
    client.must("JSON.SET", "whole", "$", json.dumps({"v": vector}), *options)
    client.must("JSON.SET", "added", "$", "{}")
    client.must("JSON.SET", "added", "$.v", json.dumps(vector), *options)
    client.must("RESTORE", "loaded", 0, client.must("DUMP", "whole"))
    for key in "whole", "added", "loaded":
        assert json.loads(client.must("JSON.GET", key, ".v")) == (pytest.approx(vector, abs=1e-3) if options else vector)
        assert client.must("MEMORY", "USAGE", key) <= dimensions * element_bytes + 450


@pytest.mark.parametrize("options", [[], ["FPHA", "FP32"], ["FPHA", "FP16"]])
def test_whitespace_does_not_change_the_numbers(client, seed, options):
    draw = random.Random(seed)
    numbers = [f"{draw.gauss(0, 10 ** -draw.randrange(8)):.{draw.randrange(27)}{draw.choice('ffffe')}}" for _ in range(5000)]
    replies = set()
    # Line breaks rule out the parser's shortcuts.
    for separator in ",", ", ", ",\n":
        client.must("JSON.SET", "k", "$", f"[{separator.join(['0.5', *numbers])}]", *options)
        replies.add(client.must("JSON.GET", "k"))
    assert len(replies) == 1


def test_an_embedding_can_be_searched_and_edited(client):
    vector = embedding(768)
    client.must(*"FT.CREATE i ON JSON SCHEMA $.v AS v VECTOR FLAT 6 TYPE FLOAT64 DIM 768 DISTANCE_METRIC L2".split())
    client.must("JSON.SET", "k", "$", json.dumps({"v": vector}))
    client.must("COPY", "k", "copy")
    assert client.must("JSON.ARRINDEX", "k", ".v", repr(vector[700])) == 700
    assert json.loads(client.must("JSON.GET", "k", "$.v[?(@>0.1)]")) == [it for it in vector if it > 0.1]
    client.must("JSON.NUMINCRBY", "k", "$.v[0]", 1)
    assert json.loads(client.must("JSON.ARRPOP", "k", ".v")) == vector[-1]
    assert json.loads(client.must("JSON.GET", "k", ".v")) == [vector[0] + 1, *vector[1:-1]]
    query = ["*=>[KNN 2 @v $q AS d]", "PARAMS", 2, "q", struct.pack("768d", *vector), "RETURN", 1, "d", "DIALECT", 2, "TIMEOUT", 0]
    assert client.must("FT.SEARCH", "i", *query) == [1, b"copy", [b"d", b"0"]]
