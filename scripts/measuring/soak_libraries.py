"""The soak's traffic of real client libraries. It runs in the environment of scripts/check-libraries, and takes the nodes' URLs.

After a line on its standard input it prints a report. Each round has keys of its own, because a write of a failed round can still land later.
"""

# The environment of the lints lacks the libraries.
# mypy: disable-error-code="import-not-found, import-untyped"

import array
import itertools
import json
import operator
import random
import select
import sys
import time
import traceback
from collections import Counter
from typing import Annotated, Any, TypedDict

import limits
import redis
import rq
from django.core.cache.backends.redis import RedisCache
from langgraph.checkpoint.redis import RedisSaver
from langgraph.graph import START, StateGraph
from redisvl.index import SearchIndex
from redisvl.query import VectorQuery
from redisvl.query.filter import Tag

from .clients import TRANSIENT

PAUSE_SECONDS = 0.4
# Removes what failed rounds leave behind.
TTL_SECONDS = 300


class Chat(TypedDict):
    said: Annotated[list[str], operator.add]


def expect(found: object, wanted: object) -> None:
    if found != wanted:
        raise ValueError(f"got {found!r} instead of {wanted!r}")


class Libraries:
    """The clients of one node."""

    def __init__(self, url: str) -> None:
        self.client = redis.Redis.from_url(url)
        self.cache = RedisCache(url, {})
        self.limiter = limits.strategies.MovingWindowRateLimiter(limits.storage.storage_from_string(url))
        vector = {"dims": 2, "algorithm": "flat", "distance_metric": "l2", "datatype": "float32"}
        fields = [{"name": "round", "type": "tag"}, {"name": "v", "type": "vector", "attrs": vector}]
        self.index = SearchIndex.from_dict({"index": {"name": "notes", "prefix": "note"}, "fields": fields}, redis_client=self.client)
        self.index.create()
        self.saver = RedisSaver(redis_client=self.client, ttl={"default_ttl": TTL_SECONDS / 60})
        self.saver.setup()
        graph = StateGraph(Chat).add_node("echo", lambda state: {"said": [state["said"][-1].upper()]})
        self.chat = graph.add_edge(START, "echo").compile(checkpointer=self.saver)

    def redis_py(self, name: str) -> None:
        holder, other = (self.client.lock(name, timeout=TTL_SECONDS) for _ in range(2))
        expect([holder.acquire(blocking=False), other.acquire(blocking=False)], [True, False])
        entry = self.client.xadd("events", {"round": name}, maxlen=100)
        expect([fields for _, fields in self.client.xrange("events", entry, entry)], [{b"round": name.encode()}])
        holder.release()

    def django(self, name: str) -> None:
        page, visits = f"{name}:page", f"{name}:visits"
        self.cache.set_many({page: ["a"], visits: 1}, TTL_SECONDS)
        self.cache.incr(visits)
        expect(self.cache.get_many([page, visits]), {page: ["a"], visits: 2})
        self.cache.delete_many([page, visits])

    def rate_limit(self, name: str) -> None:
        rate = limits.RateLimitItemPerSecond(2, TTL_SECONDS)
        expect([self.limiter.hit(rate, name) for _ in range(3)], [True, True, False])
        self.limiter.clear(rate, name)

    def job_queue(self, name: str) -> None:
        """Takes the job as a worker does. A real worker would swallow the errors that tell a fault from a wrong answer."""
        queue = rq.Queue(name, connection=self.client)
        queue.enqueue("math.sqrt", 9, ttl=TTL_SECONDS)
        job, _ = rq.Queue.dequeue_any([queue], 1, connection=self.client)
        expect(job.perform(), 3)
        job.delete()
        self.client.delete(queue.intermediate_queue_key)
        queue.delete(delete_jobs=False)

    def redisvl(self, name: str) -> None:
        keys = self.index.load([{"round": name, "v": array.array("f", [x, 0]).tobytes()} for x in range(3)], ttl=TTL_SECONDS)
        nearest = self.index.query(VectorQuery([0, 0], "v", ["round"], Tag("round") == name, num_results=2))
        expect([keys.index(note["id"]) for note in nearest], [0, 1])
        self.index.drop_keys(keys)

    def langgraph(self, name: str) -> None:
        thread = {"configurable": {"thread_id": name}}
        self.chat.invoke({"said": ["a"]}, thread)
        expect(self.chat.get_state(thread).values, {"said": ["a", "A"]})
        self.saver.delete_thread(name)


ROUNDS = {
    "redis-py": Libraries.redis_py,
    "Django": Libraries.django,
    "limits": Libraries.rate_limit,
    "RQ": Libraries.job_queue,
    "RedisVL": Libraries.redisvl,
    "LangGraph": Libraries.langgraph,
}


def is_transient(error: BaseException | None) -> bool:
    """Whether a fault explains the error, or one that it wraps. redis-py strips the prefixes for which it has classes."""
    if error is None or isinstance(error, redis.AuthenticationError):
        return False
    kinds = (redis.ConnectionError, redis.TimeoutError, redis.exceptions.ClusterDownError, redis.exceptions.TryAgainError)
    return isinstance(error, kinds) or any(word in str(error) for word in TRANSIENT) or is_transient(error.__cause__ or error.__context__)


def main() -> None:
    nodes = [Libraries(url) for url in sys.argv[1:]]
    report: dict[str, Any] = {library: {"begun": 0, "done": 0, "problems": Counter()} for library in ROUNDS}
    print("ready", flush=True)
    for number, (library, run) in enumerate(itertools.cycle(ROUNDS.items())):
        if select.select([sys.stdin], [], [], PAUSE_SECONDS)[0]:
            break
        report[library]["begun"] += 1
        try:
            run(random.choice(nodes), f"round{number}")
            report[library]["done"] += 1
        except Exception as error:  # noqa: BLE001 - Each library has exceptions of its own.
            text = f"{type(error).__name__}: {error}"
            print(time.strftime("%T"), library, text, file=sys.stderr)
            if not is_transient(error):
                report[library]["problems"][text[:200]] += 1
                traceback.print_exc()
    print("report", json.dumps(report))


if __name__ == "__main__":
    main()
