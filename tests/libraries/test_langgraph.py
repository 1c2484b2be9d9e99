"""LangGraph's checkpointer, store and node cache."""

import asyncio
import operator
from typing import Annotated, TypedDict

import redis
from langgraph.cache.redis import RedisCache
from langgraph.checkpoint.redis import RedisSaver
from langgraph.checkpoint.redis.aio import AsyncRedisSaver
from langgraph.graph import START, StateGraph
from langgraph.store.redis import RedisStore
from langgraph.types import CachePolicy, Command, interrupt
from words import DIMENSIONS, embed


class State(TypedDict):
    said: Annotated[list[str], operator.add]


def graph(node, **options):
    return StateGraph(State).add_node("node", node, **options).add_edge(START, "node")


def echo(state):
    return {"said": [state["said"][-1].upper()]}


def thread(name):
    return {"configurable": {"thread_id": name}}


def test_a_conversation_goes_on(cluster):
    long = "x" * 200_000
    with RedisSaver.from_conn_string(cluster.url) as saver:
        saver.setup()
        chat = graph(echo).compile(checkpointer=saver)
        chat.invoke({"said": ["a"]}, thread("ann-1"))
        chat.invoke({"said": [long]}, thread("bob"))
        cluster.kill_leader()
        assert chat.invoke({"said": ["b"]}, thread("ann-1"))["said"] == ["a", "A", "b", "B"]
        assert [len(state.values["said"]) for state in chat.get_state_history(thread("ann-1"))] == [4, 3, 2, 2, 1, 0]
        saver.delete_thread("ann-1")
        assert list(saver.list(thread("ann-1"))) == []
        assert chat.get_state(thread("bob")).values["said"] == [long, long.upper()]


def test_an_interrupted_graph_resumes(cluster):
    async def run():
        async with AsyncRedisSaver.from_conn_string(cluster.url) as saver:
            await saver.asetup()
            approval = graph(lambda _: {"said": [interrupt("may I?")]}).compile(checkpointer=saver)
            assert "__interrupt__" in await approval.ainvoke({"said": ["a"]}, thread("t"))
            cluster.kill_leader()
            assert (await approval.ainvoke(Command(resume="yes"), thread("t")))["said"] == ["a", "yes"]

    asyncio.run(run())


def test_the_store_finds_memories_by_key_and_by_meaning(cluster):
    index = {"dims": DIMENSIONS, "embed": lambda texts: [embed(text) for text in texts], "fields": ["text"]}
    with RedisStore.from_conn_string(cluster.url, index=index) as store:
        store.setup()
        store.put(("ann", "memories"), "food", {"text": "likes pizza"})
        store.put(("bob", "memories"), "food", {"text": "pizza"})
        cluster.kill_leader()
        store.put(("ann", "memories"), "pet", {"text": "has a cat"})
        assert store.get(("ann", "memories"), "food").value == {"text": "likes pizza"}
        assert [item.key for item in store.search(("ann", "memories"), query="pizza")] == ["food", "pet"]
        assert sorted(store.list_namespaces()) == [("ann", "memories"), ("bob", "memories")]
        store.delete(("ann", "memories"), "food")
        assert [item.key for item in store.search(("ann",))] == ["pet"]


def test_a_cached_node_runs_once(cluster):
    calls = []
    counted = graph(lambda state: calls.append(state) or echo(state), cache_policy=CachePolicy(ttl=600))
    cached = counted.compile(cache=RedisCache(redis.Redis.from_url(cluster.url)))
    first = cached.invoke({"said": ["a"]})
    cluster.kill_leader()
    assert (cached.invoke({"said": ["a"]}), len(calls)) == (first, 1)
    cached.clear_cache()
    cached.invoke({"said": ["a"]})
    assert len(calls) == 2
