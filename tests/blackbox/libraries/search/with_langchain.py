"""langchain-redis: the vector store, both caches and the chat history."""

from langchain_core.language_models import FakeListLLM
from langchain_redis import RedisCache, RedisChatMessageHistory, RedisConfig, RedisSemanticCache, RedisVectorStore
from redisvl.query.filter import Tag
from scenario import URL, Scenario, WordEmbeddings

SOUP, SALAD, CAKE = TEXTS = ["hot tomato soup", "tomato and basil salad", "lemon cake"]


def contents(documents):
    return [document.page_content for document in documents]


class LangChain(Scenario):
    def test_the_vector_store(self):
        for storage in "hash", "json":
            config = RedisConfig(index_name=f"menu_{storage}", redis_url=URL, storage_type=storage, metadata_schema=[{"name": "course", "type": "tag"}])
            store = RedisVectorStore(WordEmbeddings(), config=config)
            store.add_texts(TEXTS, [{"course": course} for course in ("starter", "side", "dessert")], keys=["1", "2", "3"])
            self.assertEqual(contents(store.similarity_search("tomato soup", k=2)), [SOUP, SALAD])
            self.assertEqual(contents(store.similarity_search("tomato soup", filter=Tag("course") == "side")), [SALAD])
            [(document, distance)] = store.similarity_search_with_score(CAKE, k=1)
            self.assertEqual(document.metadata["course"], "dessert")
            self.assertAlmostEqual(distance, 0, places=5)
            self.assertEqual(contents(store.max_marginal_relevance_search("tomato soup", k=2, lambda_mult=0.1)), [SOUP, CAKE])
            self.assertEqual(contents(store.get_by_ids(["3"])), [CAKE])
            store.delete(["1"])
            self.assertEqual(contents(store.as_retriever(search_kwargs={"k": 1}).invoke("tomato soup")), [SALAD])

    def test_the_caches(self):
        question = "what is the soup of the day"
        for cache, repeated in [(RedisCache(redis_url=URL, ttl=3600), question), (RedisSemanticCache(WordEmbeddings(), redis_url=URL), f"so {question}")]:
            model = FakeListLLM(responses=["first", "second", "third"], cache=cache)
            self.assertEqual([model.invoke(prompt) for prompt in (question, repeated, "any cake left")], ["first", "first", "second"])
            cache.clear()
            self.assertEqual(model.invoke(question), "third")

    def test_the_chat_history(self):
        # The class reads FT.INFO of an existing index as RESP2, and redis-py 8 defaults to RESP3.
        history, other = (RedisChatMessageHistory(session, redis_url=f"{URL}?protocol=2") for session in ("table-1", "table-2"))
        history.add_user_message("two soups please")
        history.add_ai_message("coming right up")
        other.add_user_message("one soup")
        self.assertEqual([message.content for message in history.messages], ["two soups please", "coming right up"])
        self.assertEqual([message["content"] for message in history.search_messages("soup")], ["two soups please"])
        history.clear()
        self.assertEqual((len(history), len(other)), (0, 1))
