"""RedisVL's index and semantic cache."""

import array

from redisvl.extensions.cache.llm import SemanticCache
from redisvl.index import SearchIndex
from redisvl.query import CountQuery, FilterQuery, VectorQuery, VectorRangeQuery
from redisvl.query.filter import Num, Tag, Text
from redisvl.utils.vectorize import CustomVectorizer
from words import DIMENSIONS, embed

VECTOR = {"dims": DIMENSIONS, "algorithm": "flat", "distance_metric": "cosine", "datatype": "float32"}
FIELDS = [
    {"name": "text", "type": "text"},
    {"name": "user", "type": "tag"},
    {"name": "year", "type": "numeric"},
    {"name": "v", "type": "vector", "attrs": VECTOR},
]


def note(text, user, year):
    return {"text": text, "user": user, "year": year, "v": array.array("f", embed(text)).tobytes()}


def test_index(cluster):
    index = SearchIndex.from_dict({"index": {"name": "notes", "prefix": "n"}, "fields": FIELDS}, redis_url=cluster.url)
    index.create()
    index.load([note("pizza", "ann", 2020), note("two cats", "ann", 2021)])
    cluster.kill_leader()
    index.load([note("pizza in the rain", "bob", 2022)])

    def texts(query):
        return [found["text"] for found in index.query(query)]

    assert texts(VectorQuery(embed("pizza"), "v", ["text"], num_results=2)) == ["pizza", "pizza in the rain"]
    assert texts(VectorQuery(embed("pizza"), "v", ["text"], Tag("user") == "ann")) == ["pizza", "two cats"]
    assert texts(VectorRangeQuery(embed("cat"), "v", ["text"], distance_threshold=0.1)) == ["two cats"]
    assert texts(FilterQuery((Num("year") > 2020) & (Text("text") % "cat"), ["text"])) == ["two cats"]
    assert index.query(CountQuery(Tag("user") != "ann")) == 1
    index.delete(drop=True)
    assert (index.exists(), index.client.keys("n:*")) == (False, [])


def test_semantic_cache(cluster):
    cache = SemanticCache("answers", redis_url=cluster.url, vectorizer=CustomVectorizer(embed), ttl=600)
    cache.store("where is pizza from?", "Naples")
    cluster.kill_leader()
    assert [hit["response"] for hit in cache.check("who invented pizza?")] == ["Naples"]
    assert cache.check("will it rain?") == []
