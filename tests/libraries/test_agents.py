"""The sessions, chat stores and caches of OpenAI Agents, LlamaIndex, LiteLLM and AutoGen."""

import asyncio

import redis


def test_openai_agents_session(cluster):
    from agents.extensions.memory import RedisSession

    async def run():
        session = RedisSession.from_url("s-1", url=cluster.url, ttl=600)
        items = [{"role": "user", "content": text} for text in ("a", "b" * 100_000, "c")]
        await session.add_items(items[:2])
        cluster.kill_leader()
        await session.add_items(items[2:])
        assert await session.get_items(limit=2) == items[1:]
        assert await session.pop_item() == items[2]
        await session.clear_session()
        assert await session.get_items() == []
        await session.close()

    asyncio.run(run())


def test_llamaindex_chat_store(cluster):
    from llama_index.core.llms import ChatMessage
    from llama_index.storage.chat_store.redis import RedisChatStore

    store = RedisChatStore(redis_url=cluster.url, ttl=600)
    store.set_messages("ann", [ChatMessage(content="a"), ChatMessage(content="b")])
    cluster.kill_leader()
    store.add_message("ann", ChatMessage(content="c"))
    store.add_message("ann", ChatMessage(content="d"))
    store.delete_last_message("ann")
    assert [message.content for message in store.get_messages("ann")] == ["a", "b", "c"]
    assert store.get_keys() == ["ann"]


def test_litellm_cache_and_counters(cluster):
    from litellm.caching.redis_cache import RedisCache

    cache = RedisCache(host="127.0.0.1", port=cluster.port)
    cache.set_cache("prompt", '{"answer": 42}', ttl=600)
    assert cache.increment_cache("requests", 1, ttl=600) == 1
    cluster.kill_leader()
    assert cache.get_cache("prompt") == {"answer": 42}
    assert asyncio.run(cache.async_increment("requests", 0.5, ttl=600)) == 1.5


def test_autogen_store(cluster):
    from autogen_ext.cache_store.redis import RedisStore

    store = RedisStore(redis.Redis.from_url(cluster.url))
    store.set("prompt", ["answer"])
    cluster.kill_leader()
    assert (store.get("prompt"), store.get("other", "default")) == (["answer"], "default")
