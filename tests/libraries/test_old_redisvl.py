"""Two vector stores that need an older RedisVL or redis-py, and so an environment of their own."""

from langchain_community.vectorstores.redis import Redis, RedisNum
from langchain_core.embeddings import Embeddings
from llama_index.core.schema import TextNode
from llama_index.core.vector_stores import VectorStoreQuery
from llama_index.vector_stores.redis import RedisVectorStore
from words import DIMENSIONS, WORDS, embed


class Words(Embeddings):
    def embed_documents(self, texts):
        return [embed(text) for text in texts]

    def embed_query(self, text):
        return embed(text)


def test_llamaindex_vector_store(cluster):
    def padded(text):
        return embed(text) + [0.0] * (1536 - DIMENSIONS)

    def nearest(text):
        return [
            node.text for node in store.query(VectorStoreQuery(query_embedding=padded(text), similarity_top_k=5)).nodes
        ]

    store = RedisVectorStore(redis_url=cluster.url)
    store.add([TextNode(id_=word, text=word, embedding=padded(word)) for word in WORDS])
    cluster.kill_leader()
    assert nearest("cat cat rain") == ["cat", "rain", "pizza"]
    store.delete_nodes(["cat"])
    assert nearest("cat cat rain") == ["rain", "pizza"]


def test_langchain_community_vector_store(cluster):
    store = Redis.from_texts(list(WORDS), Words(), [{"year": year} for year in (1, 2, 3)], redis_url=cluster.url)
    cluster.kill_leader()
    found = store.similarity_search("pizza pizza rain", filter=RedisNum("year") > 1)
    assert [document.page_content for document in found] == ["rain", "cat"]
