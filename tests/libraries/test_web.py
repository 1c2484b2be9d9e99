"""Django's cache, `limits`, and redis-py's lock."""

import limits
import pytest
import redis
from django.core.cache.backends.redis import RedisCache


def test_django_cache(cluster):
    cache = RedisCache(cluster.url, {})
    cache.set_many({"page": ["a"], "visits": 1}, timeout=600)
    cluster.kill_leader()
    assert (cache.add("page", "other"), cache.incr("visits")) == (False, 2)
    assert cache.get_many(["page", "visits", "none"]) == {"page": ["a"], "visits": 2}
    cache.clear()
    assert cache.get("page") is None


@pytest.mark.parametrize("strategy", ["fixed-window", "moving-window", "sliding-window-counter"])
def test_a_rate_limit_counts_the_hits_from_before(cluster, strategy):
    limiter = limits.strategies.STRATEGIES[strategy](limits.storage.storage_from_string(cluster.url))
    rate = limits.parse("3/hour")
    assert limiter.hit(rate, "ann") and limiter.hit(rate, "ann")
    cluster.kill_leader()
    assert [limiter.hit(rate, "ann"), limiter.hit(rate, "ann"), limiter.hit(rate, "bob")] == [True, False, True]


def test_a_lock_keeps_its_holder(cluster):
    holder, other = (redis.Redis.from_url(cluster.url).lock("door", timeout=600) for _ in range(2))
    assert holder.acquire(blocking=False)
    cluster.kill_leader()
    assert not other.acquire(blocking=False)
    assert holder.extend(60)
    holder.release()
    assert other.acquire(blocking=False)
