"""What the three programs share: the cluster's URL, a retry loop, and a stand-in for an embedding model."""

import contextlib
import re
import sys
import time
import zlib
from collections.abc import Callable

from redis import RedisError
from redisvl.exceptions import RedisVLError

# Every node is a Sentinel, and the service is named `default`.
URL = sys.argv[1] if len(sys.argv) > 1 else "redis+sentinel://127.0.0.1:7001,127.0.0.1:7002,127.0.0.1:7003/default"


def retry[**P, T](call: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T:
    """Repeats a call for up to 30 s. A call that failed may have taken effect, so it must be safe to run twice.

    The option `retry` of redis-py 8.2 is no substitute: it reconnects to the dead node without asking the Sentinels.
    """
    deadline = time.monotonic() + 30
    while time.monotonic() < deadline:
        with contextlib.suppress(RedisError, RedisVLError):
            return call(*args, **kwargs)
        time.sleep(0.2)
    return call(*args, **kwargs)


def embed(text: str) -> list[float]:
    """Counts words. Call your embedding model here."""
    counts = [0.0] * 256
    for word in re.findall(r"\w+", text.lower()):
        counts[zlib.crc32(word.encode()) % len(counts)] += 1
    return counts
