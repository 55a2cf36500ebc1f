"""redisvl: indexes, filters, each kind of query, the semantic cache, the router and message history."""

import asyncio

import numpy
from redisvl import query
from redisvl.extensions.cache.llm import SemanticCache
from redisvl.extensions.message_history import SemanticMessageHistory
from redisvl.extensions.router import Route, SemanticRouter
from redisvl.index import AsyncSearchIndex, SearchIndex
from redisvl.query.filter import Geo, GeoRadius, Num, Tag, Text
from redisvl.utils.vectorize import CustomVectorizer
from scenario import DIMENSIONS, URL, Scenario, embed

TRAILS = [
    {"name": "ridge", "level": "hard", "km": 21, "start": "11.39,47.27", "notes": "steep climbing over loose rock"},
    {"name": "lake", "level": "easy", "km": 5, "start": "11.41,47.26", "notes": "flat walk around a quiet lake"},
    {"name": "gorge", "level": "semi-hard", "km": 9, "start": "13.04,47.80", "notes": "shaded walk beside wet rock"},
    {"name": "moor", "km": 14, "start": "-3.90,50.57", "notes": "open heather with ponies"},
]


def names(results):
    return [result["name"] for result in results]


def create_index(storage, algorithm):
    index = SearchIndex.from_dict({
        "index": {"name": "trails", "prefix": "trail", "storage_type": storage},
        "fields": [
            {"name": "name", "type": "tag"},
            {"name": "level", "type": "tag", "attrs": {"index_missing": True}},
            {"name": "km", "type": "numeric", "attrs": {"sortable": True}},
            {"name": "start", "type": "geo"},
            {"name": "notes", "type": "text"},
            {"name": "embedding", "type": "vector", "attrs": {"dims": DIMENSIONS, "algorithm": algorithm, "distance_metric": "cosine"}},
        ],
    }, redis_url=URL)
    index.create(overwrite=True, drop=True)
    encode = list if storage == "json" else lambda vector: numpy.array(vector, dtype=numpy.float32).tobytes()
    index.load([{**trail, "embedding": encode(embed(trail["notes"]))} for trail in TRAILS], id_field="name")
    return index


def indexes():
    yield create_index("hash", "flat")
    yield create_index("json", "hnsw")


class Indexes(Scenario):
    def test_an_index_is_listed_reopened_cleared_and_deleted(self):
        for index in indexes():
            self.assertEqual(index.listall(), ["trails"])
            self.assertEqual(int(index.info()["num_docs"]), 4)
            reopened = SearchIndex.from_existing("trails", redis_url=URL)
            self.assertEqual(reopened.schema.to_dict(), index.schema.to_dict())
            self.assertEqual(reopened.fetch("lake")["level"], "easy")
            self.assertEqual(index.clear(), 4)
            index.delete()
            self.assertFalse(index.exists())

    def test_filters(self):
        for index in indexes():
            for condition, expected in [
                (Tag("level") == ["easy", "semi-hard"], ["lake", "gorge"]),
                (Tag("level") != "easy", ["gorge", "moor", "ridge"]),
                (Tag("level").is_missing(), ["moor"]),
                ((Num("km") > 9) & (Text("notes") % "climb*"), ["ridge"]),
                ((Num("km") == 14) | (Text("notes") == "quiet lake"), ["lake", "moor"]),
                (Text("notes") % "%heathr%", ["moor"]),
                (Geo("start") == GeoRadius(11.4, 47.27, 10, "km"), ["lake", "ridge"]),
            ]:
                self.assertEqual(names(index.query(query.FilterQuery(condition, ["name"], sort_by="km"))), expected, str(condition))
                self.assertEqual(index.query(query.CountQuery(condition)), len(expected))
            pages = index.paginate(query.FilterQuery(Num("km") > 0, ["name"], sort_by="km"), page_size=3)
            self.assertEqual([names(page) for page in pages], [["lake", "gorge", "moor"], ["ridge"]])

    def test_vector_text_and_hybrid_queries(self):
        vector, fields = embed("quiet lake walk"), {"return_fields": ["name"]}
        both = {"text": "wet rock", "text_field_name": "notes", "vector": vector, "vector_field_name": "embedding", "stopwords": None, **fields}
        for index in indexes():
            for request, expected in [
                (query.VectorQuery(vector, "embedding", num_results=2, **fields), ["lake", "gorge"]),
                (query.VectorQuery(vector, "embedding", num_results=1, filter_expression=Num("km") > 5, **fields), ["gorge"]),
                (query.VectorRangeQuery(vector, "embedding", distance_threshold=0.5, **fields), ["lake"]),
                (query.TextQuery("wet rocks", "notes", stopwords=None, **fields), ["gorge", "ridge"]),
                (query.MultiVectorQuery([query.Vector(vector=vector, field_name="embedding")], num_results=1, **fields), ["lake"]),
                (query.AggregateHybridQuery(num_results=2, **both), ["gorge", "lake"]),
                (query.HybridQuery(num_results=4, combination_method="RRF", **both), ["gorge", "lake", "ridge", "moor"]),
                (query.HybridQuery(num_results=1, combination_method="LINEAR", linear_alpha=0.01, **both), ["lake"]),
            ]:
                self.assertEqual(names(index.query(request)), expected, type(request))

    def test_the_asynchronous_index(self):
        async def nearest():
            async with await AsyncSearchIndex.from_existing("trails", redis_url=URL) as index:
                return await index.query(query.VectorQuery(embed("ponies"), "embedding", ["name"], num_results=1))

        create_index("hash", "hnsw")
        self.assertEqual(names(asyncio.run(nearest())), ["moor"])


class Extensions(Scenario):
    def setUp(self):
        super().setUp()
        self.options = {"vectorizer": CustomVectorizer(embed, lambda texts, **_: [embed(text) for text in texts]), "redis_url": URL}

    def test_the_semantic_cache(self):
        cache = SemanticCache("answers", distance_threshold=0.3, ttl=3600, filterable_fields=[{"name": "user", "type": "tag"}], **self.options)
        cache.store("how long is the ridge trail", "21 km", filters={"user": "ann"})
        self.assertEqual(cache.check("how long is that ridge trail")[0]["response"], "21 km")
        self.assertEqual(cache.check("how long is the ridge trail", filter_expression=Tag("user") == "bo"), [])
        self.assertEqual(cache.check("where can we park"), [])

    def test_the_semantic_router(self):
        router = SemanticRouter("topics", [
            Route(name="weather", references=["will it rain today", "wind forecast"], distance_threshold=0.6),
            Route(name="travel", references=["next bus to town"], distance_threshold=0.6),
        ], **self.options)
        self.assertEqual(router("will it rain tomorrow").name, "weather")
        self.assertIsNone(router("cheese sandwich").name)
        self.assertEqual([match.name for match in router.route_many("next bus to town wind forecast", max_k=2)], ["travel", "weather"])

    def test_message_history(self):
        history = SemanticMessageHistory("chat", distance_threshold=0.5, **self.options)
        for text in "pack warm gloves", "bring a map", "leave early":
            history.add_message({"role": "user", "content": text})
        self.assertEqual(history.get_recent(top_k=2, as_text=True), ["bring a map", "leave early"])
        self.assertEqual(history.get_relevant("warm gloves", as_text=True), ["pack warm gloves"])
