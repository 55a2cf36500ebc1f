"""What the scenarios share: an empty server, and embeddings that need no model."""

import os
import re
import unittest

import redis
from langchain_core.embeddings import Embeddings

URL = os.environ["REDIS_URL"]
DIMENSIONS = 256
VOCABULARY = {}


def embed(text, **_):
    """A bag of words: texts are close if they share words."""
    vector = [0.001] * DIMENSIONS
    for word in re.findall(r"\w+", text.lower()):
        vector[VOCABULARY.setdefault(word, len(VOCABULARY))] += 1.0
    return vector


class WordEmbeddings(Embeddings):
    def embed_query(self, text):
        return embed(text)

    def embed_documents(self, texts):
        return [embed(text) for text in texts]


class Scenario(unittest.TestCase):
    def setUp(self):
        with redis.Redis.from_url(URL) as client:
            client.flushall()
