"""Feast, mem0 and LlamaIndex's key-value store. They need redis-py 5 or RedisVL 0.26, and so an environment of their own."""

import datetime

import feast
import pandas
from feast.types import Int64
from llama_index.storage.kvstore.redis import RedisKVStore
from words import DIMENSIONS, WORDS, embed


def test_feast_online_store(cluster, tmp_path):
    online = {"type": "redis", "connection_string": f"127.0.0.1:{cluster.port}", "key_ttl_seconds": 600}
    config = feast.RepoConfig(
        project="rides", provider="local", registry=str(tmp_path / "registry.db"), online_store=online
    )
    store = feast.FeatureStore(config=config)
    now = datetime.datetime.now(datetime.UTC)
    rows = pandas.DataFrame({"driver": [1, 2], "trips": [10, 20], "at": [now, now]})
    rows.to_parquet(tmp_path / "trips.parquet")
    driver = feast.Entity(name="driver", value_type=feast.ValueType.INT64)
    source = feast.FileSource(path=str(tmp_path / "trips.parquet"), timestamp_field="at")
    schema = [feast.Field(name="trips", dtype=Int64)]
    store.apply([driver, feast.FeatureView(name="totals", entities=[driver], schema=schema, source=source)])
    store.write_to_online_store("totals", rows[:1])
    cluster.kill_leader()
    store.write_to_online_store("totals", rows[1:])
    served = store.get_online_features(["totals:trips"], [{"driver": number} for number in (1, 2, 3)])
    assert served.to_dict()["trips"] == [10, 20, None]
    store.teardown()


def test_llamaindex_key_value_store(cluster):
    store = RedisKVStore(redis_uri=cluster.url)
    store.put_all([("a", {"n": 1}), ("b", {"n": 2})])
    cluster.kill_leader()
    assert store.delete("b")
    assert (store.get("a"), store.get_all()) == ({"n": 1}, {"a": {"n": 1}})


def test_mem0_vector_store(cluster, tmp_path, monkeypatch):
    # The import creates this directory.
    monkeypatch.setenv("MEM0_DIR", str(tmp_path))
    from mem0.utils.factory import VectorStoreFactory

    def payload(text, user):
        return {"data": text, "hash": text, "user_id": user, "created_at": "2026-01-01T00:00:00+00:00"}

    def recall(text):
        return [found.payload["data"] for found in store.search(text, embed(text), 5, {"user_id": "u1"})]

    store = VectorStoreFactory.create(
        "redis", {"redis_url": cluster.url, "collection_name": "m", "embedding_model_dims": DIMENSIONS}
    )
    store.insert(
        [embed(word) for word in WORDS], list(map(payload, WORDS, ["u1", "u1", "u2"], strict=True)), list(WORDS)
    )
    cluster.kill_leader()
    assert recall("cat rain") == ["cat", "pizza"]
    store.delete("cat")
    assert (recall("cat"), store.get("rain").payload["user_id"]) == (["pizza"], "u2")
