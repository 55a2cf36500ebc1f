"""langgraph-checkpoint-redis: graphs that resume from checkpoints, and the store."""

import asyncio
import operator
from typing import Annotated, TypedDict

from langgraph.checkpoint.redis import AsyncRedisSaver, RedisSaver, ShallowRedisSaver
from langgraph.graph import START, StateGraph
from langgraph.store.redis import RedisStore
from langgraph.types import Command, interrupt
from scenario import DIMENSIONS, URL, Scenario, WordEmbeddings

THREAD = {"configurable": {"thread_id": "order-1"}}
INDEX = {"dims": DIMENSIONS, "embed": WordEmbeddings(), "fields": ["text"]}


class Order(TypedDict):
    log: Annotated[list[str], operator.add]


def workflow(saver):
    graph = StateGraph(Order)
    graph.add_node("quote", lambda _: {"log": ["quoted"]})
    graph.add_node("approve", lambda _: {"log": [interrupt("approve?")]})
    graph.add_edge(START, "quote")
    graph.add_edge("quote", "approve")
    return graph.compile(checkpointer=saver)


class Savers(Scenario):
    def interrupt_and_resume(self, kind):
        with kind.from_conn_string(URL, ttl={"default_ttl": 60}) as saver:
            saver.setup()
            workflow(saver).invoke({"log": ["new"]}, THREAD)
        with kind.from_conn_string(URL) as saver:
            saver.setup()
            graph = workflow(saver)
            self.assertEqual(graph.get_state(THREAD).next, ("approve",))
            self.assertEqual(graph.invoke(Command(resume="yes"), THREAD), {"log": ["new", "quoted", "yes"]})
            return [len(state.values["log"]) for state in graph.get_state_history(THREAD)]

    def test_the_saver_keeps_the_history_of_a_thread(self):
        self.assertEqual(self.interrupt_and_resume(RedisSaver), [3, 2, 1, 0])
        with RedisSaver.from_conn_string(URL) as saver:
            saver.setup()
            self.assertEqual(len(list(saver.list(THREAD, filter={"source": "loop", "step": 1}))), 1)
            saver.delete_thread("order-1")
            self.assertEqual(list(saver.list(THREAD)), [])

    def test_the_shallow_saver_keeps_the_last_checkpoint(self):
        self.assertEqual(self.interrupt_and_resume(ShallowRedisSaver), [3])

    def test_the_asynchronous_saver(self):
        async def run():
            async with AsyncRedisSaver.from_conn_string(URL) as saver:
                await saver.asetup()
                await workflow(saver).ainvoke({"log": []}, THREAD)
                return await workflow(saver).ainvoke(Command(resume="no"), THREAD)

        self.assertEqual(asyncio.run(run()), {"log": ["quoted", "no"]})


class Stores(Scenario):
    def test_the_store(self):
        ann, bo = ("users", "u-1"), ("users", "u-2")
        with RedisStore.from_conn_string(URL, index=INDEX) as store:
            store.setup()
            store.put(ann, "drink", {"text": "prefers coffee", "sure": False})
            store.put(ann, "drink", {"text": "prefers green tea", "sure": True})
            store.put(ann, "seat", {"text": "sits by the window", "sure": False})
            store.put(bo, "pet", {"text": "brings a dog", "sure": True})
            self.assertEqual(store.get(ann, "drink").value["text"], "prefers green tea")
            self.assertEqual(sorted(item.key for item in store.search(ann)), ["drink", "seat"])
            self.assertEqual([item.key for item in store.search(ann, filter={"sure": True})], ["drink"])
            self.assertEqual([item.key for item in store.search(("users",), query="dog", limit=1)], ["pet"])
            self.assertEqual(store.list_namespaces(prefix=("users",)), [ann, bo])
            store.delete(ann, "drink")
            self.assertIsNone(store.get(ann, "drink"))
