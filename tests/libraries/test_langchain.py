"""LangChain's chat histories, caches, key-value store and vector store."""

import langchain_community.cache
import langchain_community.chat_message_histories
import langchain_redis
import pytest
import redis
from langchain_community.storage import RedisStore
from langchain_core.embeddings import Embeddings
from langchain_core.outputs import Generation
from redisvl.query.filter import Tag
from words import embed


class Words(Embeddings):
    def embed_documents(self, texts):
        return [embed(text) for text in texts]

    def embed_query(self, text):
        return embed(text)


@pytest.mark.parametrize("package", ["community", "redis"])
def test_chat_history(cluster, package):
    if package == "community":
        history = langchain_community.chat_message_histories.RedisChatMessageHistory("s-1", url=cluster.url, ttl=600)
    else:
        history = langchain_redis.RedisChatMessageHistory("s-1", redis_url=cluster.url, ttl=600)
    history.add_user_message("hello")
    cluster.kill_leader()
    history.add_ai_message("hi")
    assert [(message.type, message.content) for message in history.messages] == [("human", "hello"), ("ai", "hi")]
    history.clear()
    assert history.messages == []


@pytest.mark.parametrize("kind", ["community", "redis", "semantic"])
def test_cache(cluster, kind):
    cache = {
        "community": lambda: langchain_community.cache.RedisCache(redis.Redis.from_url(cluster.url), ttl=600),
        "redis": lambda: langchain_redis.RedisCache(cluster.url, ttl=600),
        "semantic": lambda: langchain_redis.RedisSemanticCache(Words(), redis_url=cluster.url),
    }[kind]()
    cache.update("pizza?", "model", [Generation(text="yes")])
    cluster.kill_leader()
    assert [generation.text for generation in cache.lookup("pizza?", "model")] == ["yes"]
    assert cache.lookup("rain?", "model") is None
    cache.clear()
    assert cache.lookup("pizza?", "model") is None


def test_store(cluster):
    store = RedisStore(redis_url=cluster.url, ttl=600, namespace="documents")
    store.mset([("a", b"1"), ("b", b"2")])
    cluster.kill_leader()
    store.mdelete(["b"])
    assert (store.mget(["a", "b"]), list(store.yield_keys())) == ([b"1", None], ["a"])


@pytest.mark.parametrize(("storage", "algorithm"), [("hash", "FLAT"), ("json", "HNSW")])
def test_vector_store(cluster, storage, algorithm):
    config = langchain_redis.RedisConfig(
        index_name="notes",
        redis_url=cluster.url,
        storage_type=storage,
        indexing_algorithm=algorithm,
        metadata_schema=[{"name": "user", "type": "tag"}],
    )
    store = langchain_redis.RedisVectorStore(Words(), config=config)
    store.add_texts(["pizza", "cat"], [{"user": "ann"}, {"user": "ann"}])
    cluster.kill_leader()
    store.add_texts(["pizza in the rain"], [{"user": "bob"}])
    assert [found.page_content for found in store.similarity_search("pizza", k=2)] == ["pizza", "pizza in the rain"]
    of_bob = store.similarity_search("pizza", filter=Tag("user") == "bob")
    assert [found.page_content for found in of_bob] == ["pizza in the rain"]
