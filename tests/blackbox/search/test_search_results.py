"""Details of results on which applications that come from Redis rely."""

import pytest
from search_kit import CREATE, error, fill, found, info, run, vector


def last_values(reply):
    return [row[-1] for row in reply[1:]]


@pytest.mark.shards(1, 4)
def test_json_values_in_dialect_3_compute_as_their_first_match(client):
    run(client, "FT.CREATE idx ON JSON SCHEMA $price AS price NUMERIC")
    for key, price in (("a", "8"), ("b", "300"), ("c", "[40,1]")):
        client.must("JSON.SET", key, "$", f'{{"price":{price}}}')
    for steps, expected in (("GROUPBY 0 REDUCE SUM 1 @price", [b"348"]), ("FILTER @price>10", [b"[300]", b"[[40,1]]"]),
                            ("SORTBY 1 @price APPLY @price*2 AS twice", [b"16", b"80", b"600"])):
        for load in ("LOAD 1 @price", ""):
            assert last_values(run(client, f"FT.AGGREGATE idx * {load} {steps} DIALECT 3")) == expected


@pytest.mark.shards(1, 4)
def test_tags_change_the_ranking(client):
    run(client, CREATE, "HSET d:1 t lamp g plain", "HSET d:2 t lamp g plain,sale", "HSET d:3 t lamp g new")
    for scorer in ("BM25STD", "TFIDF"):
        run(client, f"CONFIG SET search-default-scorer {scorer}")
        for query, best in (("lamp ~@g:{new}", b"d:3"), ("@g:{plain|sale}", b"d:2"), ("@g:{new}=>{$weight:9} | @g:{sale}", b"d:3")):
            assert client.must("FT.SEARCH", "idx", query, "DIALECT", 2)[1] == best
    assert run(client, "FT.SEARCH idx @g:{new} WITHSCORES NOCONTENT") == [1, b"d:3", b"2"]


def test_an_index_filter_rejects_comparisons_with_missing_fields(client):
    run(client, "HSET bill state 1 paid 5 due 5", "HSET other color green")
    for condition, keys in (("@state!=3", ["bill"]), ("@paid==@due", ["bill"]), ("@state==NULL", ["other"]), ("!exists(@due)", ["other"])):
        run(client, f"FT.CREATE {condition} FILTER {condition} SCHEMA state NUMERIC")
        assert found(client, index=condition) == keys


def test_keys_and_numbers_are_returned_and_cursors_omit_deleted_keys(client):
    run(client, CREATE, "HSET d:1 n 1.0", "HSET d:2 n 12345678901234567891", "HSET d:3 n 3")
    assert run(client, "FT.SEARCH idx * RETURN 4 __key AS id n LIMIT 0 2")[2::2] == [
        [b"id", b"d:1", b"n", b"1"], [b"id", b"d:2", b"n", b"12345678901234567891"]]
    assert run(client, "FT.SEARCH idx * SORTBY n")[2] == [b"n", b"1.0"]
    _, cursor = run(client, "FT.AGGREGATE idx * LOAD 1 @__key WITHCURSOR COUNT 1")
    page, cursor = run(client, "DEL d:2", f"FT.CURSOR READ idx {cursor} COUNT 2")
    assert last_values(page) == [b"d:3"]
    assert run(client, "FT.CURSOR GC idx 0") == 0
    page, cursor = run(client, f"FT.CURSOR READ idx {cursor}")
    assert (last_values(page), cursor) == ([], 0)


def test_default_limits_and_empty_sums(client):
    run(client, CREATE)
    fill(client, 12)
    assert len(last_values(run(client, "FT.AGGREGATE idx * LOAD 1 @n SORTBY 0"))) == 12
    assert len(run(client, "FT.AGGREGATE idx * GROUPBY 0 REDUCE COLLECT 6 FIELDS 1 @n SORTBY 1 @n")[1][1]) == 10
    assert last_values(run(client, "FT.AGGREGATE idx * GROUPBY 0 REDUCE SUM 1 @g")) == [b"nan"]
    assert list(info(client)).index("percent_indexed") == 26


def test_matched_terms_has_expansions_and_spellcheck_respects_fields(client):
    run(client, "FT.CREATE idx SCHEMA a TEXT b TEXT", "HSET 1 a 'shoes shorts' b shore")
    assert last_values(run(client, "FT.AGGREGATE idx @a:sho* APPLY matched_terms() AS terms")) == [[b"shoes", b"shorts"]]
    assert run(client, "FT.SPELLCHECK idx shoes DISTANCE 2") == []
    assert run(client, "FT.SPELLCHECK idx @b:shoes DISTANCE 2") == [[b"TERM", b"shoes", [[b"1", b"shore"]]]]


def test_directives_change_how_text_is_indexed(client):
    run(client, "CONFIG SET search-multi-text-slop 3 search-min-phonetic-term-len 5",
        "FT.CREATE idx ON JSON SCHEMA $.t TEXT PHONETIC dm:en", """JSON.SET 1 $ '{"t":["john","philip"]}'""")
    queries = ("filip", "jon", "(john philip)=>{$slop:2}", "(john philip)=>{$slop:1}")
    assert [found(client, query) for query in queries] == [["1"], [], ["1"], []]


def test_hybrid_search_takes_combine_among_its_steps_and_checks_its_policy(client):
    run(client, f"{CREATE} v VECTOR FLAT 6 TYPE FLOAT32 DIM 1 DISTANCE_METRIC L2", "HSET d:1 t lamp v AAAA")
    hybrid = "FT.HYBRID idx SEARCH lamp VSIM @v $v {} PARAMS 2 v AAAA"
    assert run(client, hybrid.format("LIMIT 0 5 COMBINE RRF 2 CONSTANT 3"))[3] == [[b"__key", b"d:1", b"__score", b"0.5"]]
    assert "POLICY" in error(client, hybrid.format("FILTER 3 lamp POLICY nonsense"))


def test_a_backslash_before_a_letter_separates_words(client):
    run(client, CREATE, "HSET d:1 t 'two words'", r"HSET d:2 t 'two\words\'", r"HSET d:3 t 'two\\words'")
    assert found(client, r"two\words") == found(client, r'"two\words"') == found(client, r"@t:\wor*") == ["d:1", "d:2"]
    assert found(client, r"two\\words") == ["d:3"]


def test_parentheses_do_not_change_what_slop_measures(client):
    run(client, CREATE, "HSET d:1 t 'red x green blue'", "HSET d:2 t 'red x green x blue'")
    for query in ("'red green blue'", "'(red green) blue'", "'red green blu*'", "'red (green (blue))' DIALECT 2"):
        assert run(client, f"FT.SEARCH idx {query} SLOP 1 INORDER NOCONTENT") == [1, b"d:1"], query
    assert found(client, "(green blue)=>{$slop: 0} red") == ["d:1"]


@pytest.mark.shards(1, 4)
def test_a_descending_sort_reverses_ties(client):
    run(client, CREATE)
    fill(client, 12)
    assert run(client, "FT.SEARCH idx * SORTBY g DESC LIMIT 0 3 NOCONTENT") == [12, b"d:11", b"d:8", b"d:5"]


def test_a_filter_skips_documents_that_lack_its_field(client):
    run(client, CREATE, "HSET d:1 t red n 3", "HSET d:2 t blue")
    assert run(client, "FT.AGGREGATE idx * FILTER @n>2") == [1, [b"n", b"3"]]


@pytest.mark.parametrize("text", ["t TEXT", ""], ids=["text", "no text"])
def test_withscores_does_not_change_the_order(client, text):
    run(client, f"FT.CREATE idx SCHEMA {text} g TAG n NUMERIC v VECTOR FLAT 6 TYPE UINT8 DIM 2 DISTANCE_METRIC L2")
    client.pipeline([("HSET", n, "t", "red " * (n * 7 % 11), "g", f"g{n % 2},h{n % 3}", "n", n, "v", 10 + n % 90) for n in range(200)])
    for query in ["*", "@g:{g1}", "@g:{g1|h1}", "@g:{g1} @g:{h0} @n>9", "@g:{g1}=>[KNN 9 @v $v]", "red=>[KNN 9 @v $v]", "*=>[KNN 9 @v $v]"]:
        for scorer in "BM25STD", "TFIDF":
            line = f"FT.SEARCH idx '{query}' NOCONTENT SCORER {scorer} PARAMS 2 v 55 DIALECT 2 TIMEOUT 0"
            assert run(client, line)[1:] == run(client, f"{line} WITHSCORES")[1::2], line


def test_one_word_is_not_close_to_itself(client):
    run(client, "FT.CREATE idx SCHEMA t TEXT", "HSET 1 t 'very good'", "HSET 2 t 'very very good'")
    assert run(client, "FT.SEARCH idx 'very very' SLOP 0 NOCONTENT") == [1, b"2"]


@pytest.mark.shards(1, 4)
def test_normalized_scores_count_only_the_nearest_documents(client):
    """The farther a document is, the higher is its score."""
    run(client, "FT.CREATE idx SCHEMA t TEXT v VECTOR FLAT 6 TYPE FLOAT32 DIM 1 DISTANCE_METRIC L2")
    for number in range(40):
        client.must("HSET", f"d:{number}", "t", "red " * (number + 1) + "blue " * (40 - number), "v", vector(number))
    query = ("idx", "(red)=>[KNN 3 @v $near]", "PARAMS", 2, "near", vector(0), "DIALECT", 2, "SCORER", "BM25STD.NORM")
    searched = [float(score) for score in client.must("FT.SEARCH", *query, "NOCONTENT", "WITHSCORES")[2::2]]
    rows = client.must("FT.AGGREGATE", *query, "ADDSCORES", "SORTBY", 2, "@__score", "DESC")[1:]
    assert [float(row[row.index(b"__score") + 1]) for row in rows] == pytest.approx(searched)
    assert searched[0] == 1


@pytest.mark.shards(1, 4)
@pytest.mark.parametrize("language", ["LANGUAGE chinese", "LANGUAGE_FIELD language"])
def test_traditional_and_simplified_chinese_match_each_other(client, language):
    run(client, f"FT.CREATE idx {language} STOPWORDS 1 這個 SCHEMA t TEXT g TAG", "FT.SYNUPDATE idx 1 電腦 计算机")
    texts = {"simplified": "这个经济发展需要时间，看着电脑", "traditional": "這個經濟發展需要時間，看著電腦"}
    for name, text in texts.items():
        client.must("HSET", name, "t", text, "g", text[2:4], "language", "chinese")

    def search(query, *options):
        return client.must("FT.SEARCH", "idx", query, "LANGUAGE", "chinese", "DIALECT", 2, *options)

    for query in ("经济 經濟 經济 经* 經* *濟 *间* w'經?' w'经?' %經齊% 經濟發* \"经济发展\" \"經濟發展\" \"这个经济\" \"這個經濟\" "
                  "看着 看著 计算机 計算機 电脑").split():
        assert search(query, "NOCONTENT")[0] == 2, query
        assert search(f"-({query})", "NOCONTENT")[0] == 0, query
    for word in ("时间", "時間"):
        assert search("$word", "NOCONTENT", "PARAMS", 2, "word", word)[0] == 2
        reply = search(word, "RETURN", 1, "t", "HIGHLIGHT", "TAGS", "[", "]")
        assert [fields[1].decode() for fields in reply[2::2]] == ["这个经济发展需要[时间]，看着电脑", "這個經濟發展需要[時間]，看著電腦"]
    assert search("这个", "NOCONTENT") == search("這個", "NOCONTENT") == [0]
    assert found(client, "經濟") == list(texts), "the query has the language of the index"
    assert found(client, "@g:{經濟}") == ["traditional"]
    assert "電腦".encode() in run(client, "FT.SYNDUMP idx")
    assert run(client, "FT.DICTADD known 飛機", "FT.SPELLCHECK idx 飛機 TERMS EXCLUDE known") == []


def test_an_index_of_another_language_keeps_chinese_characters_apart(client):
    run(client, "FT.CREATE idx SCHEMA t TEXT", "HSET simplified t 后", "HSET traditional t 後")
    assert found(client, "後") == ["traditional"]
