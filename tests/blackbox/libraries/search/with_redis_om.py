"""redis-om: hash and JSON models, their migration, and query expressions."""

import struct

from redis_om import EmbeddedJsonModel, Field, HashModel, JsonModel, KNNExpression, Migrator, NotFoundError, VectorFieldOptions
from scenario import DIMENSIONS, Scenario, embed

VECTOR = VectorFieldOptions.flat(type=VectorFieldOptions.TYPE.FLOAT32, dimension=DIMENSIONS, distance_metric=VectorFieldOptions.DISTANCE_METRIC.COSINE)


class Reader(HashModel, index=True):
    name: str = Field(index=True)
    age: int = Field(index=True, sortable=True)
    about: str = Field(index=True, full_text_search=True)


class Shelf(EmbeddedJsonModel, index=True):
    room: str = Field(index=True)


class Book(JsonModel, index=True):
    name: str = Field(index=True)
    topics: list[str] = Field(index=True)
    lent: bool = Field(index=True)
    shelf: Shelf
    embedding: list[float] = Field([], vector_options=VECTOR)
    distance: float | None = Field(None, index=False)


def names(found):
    return [model.name for model in found.all()]


class Models(Scenario):
    def setUp(self):
        super().setUp()
        Migrator().run()

    def test_hash_models(self):
        Reader(name="Ann Lee", age=31, about="runs a book club").save()
        Reader(name="Bo", age=9, about="likes comics").save()
        oldest = Reader(name="Annika", age=70, about="running and poetry").save()
        for condition, expected in [
            (Reader.name == "Ann Lee", ["Ann Lee"]),
            (Reader.name << ["Bo", "Annika"], ["Annika", "Bo"]),
            (Reader.name.startswith("Ann") & (Reader.age > 31), ["Annika"]),
            (Reader.name.endswith("ika") | Reader.name.contains("Le"), ["Annika", "Ann Lee"]),
            (~(Reader.age >= 10), ["Bo"]),
            (Reader.about % "run", ["Annika", "Ann Lee"]),
        ]:
            self.assertEqual(names(Reader.find(condition).sort_by("-age")), expected)
        oldest.update(age=71)
        self.assertEqual(Reader.find(Reader.age == 71).first(), oldest)
        Reader.find(Reader.age > 50).delete()
        self.assertEqual(Reader.find().count(), 2)
        self.assertRaises(NotFoundError, Reader.get, oldest.pk)

    def test_json_models(self):
        for name, topics, lent, room in [("Sea birds", ["nature", "coast"], True, "east wing"), ("Old maps", ["coast"], False, "attic")]:
            Book(name=name, topics=topics, lent=lent, shelf=Shelf(room=room), embedding=embed(name)).save()
        self.assertEqual(names(Book.find(Book.shelf.room == "east wing")), ["Sea birds"])
        self.assertEqual(names(Book.find(Book.topics << ["coast"], Book.lent == False)), ["Old maps"])  # noqa: E712
        vector = struct.pack(f"<{DIMENSIONS}f", *embed("maps"))
        nearest = KNNExpression(k=1, vector_field=Book.embedding, score_field=Book.distance, reference_vector=vector)
        self.assertEqual(names(Book.find(knn=nearest)), ["Old maps"])
