"""Sends the commands of models and versions to a cluster or to an engine."""

from collections.abc import Callable, Iterable
from typing import Any

import redis
from redis.client import NEVER_DECODE

from ._calls import block_on
from .engine import ConsensusEngine
from .errors import InvalidArgumentError, ModelError
from .redis import Redis

Client = redis.Redis | ConsensusEngine
type Cluster = Client | str | Iterable[str]
"""A Redis client, a running engine, or the client addresses of one or more nodes."""

_REFUSALS = frozenset({"BUSYKEY", "CONFLICT", "EARLY", "FORK", "NOPARENT", "NOVERSION", "STALE", "WRONGTYPE"})


def connect(cluster: Cluster) -> Client:
    if isinstance(cluster, Client):
        return cluster
    # A vector of hundreds of megabytes takes longer than the default socket timeout.
    return Redis(nodes=[cluster] if isinstance(cluster, str) else cluster, socket_timeout=20, retry_timeout=60)


def execute(client: Client, name: str, key: str, *words: object, is_bound: bool = False, wait_ms: int = 0) -> Any:
    if isinstance(client, ConsensusEngine):
        first, *rest = (word if isinstance(word, bytes) else str(word).encode() for word in (key, *words))
        return block_on(client._native.store_call(name, first, rest, is_bound, wait_ms))
    if is_bound:
        raise InvalidArgumentError("one_worker_per_node is for engines; on a cluster, give each worker its own user")
    send: Callable[..., Any] = client.execute_command
    try:
        return send(name, key, *words, *(("BLOCK", wait_ms) if wait_ms else ()), **{NEVER_DECODE: True})
    except redis.ResponseError as error:
        # redis-py removes the prefix ERR, and has subclasses for most prefixes that are not about the command itself.
        prefix = str(error).partition(" ")[0]
        is_prefix = prefix in {"INDETERMINATE", "OVERLOADED", "UNVERIFIED"}
        if isinstance(error, redis.exceptions.NoPermissionError):
            prefix = "NOPERM"
        elif is_prefix or type(error) is not redis.ResponseError:
            raise
        elif prefix not in _REFUSALS:
            prefix = "ERR"
        refusal = ModelError(str(error))
        refusal.code = prefix
        raise refusal from None


def as_dict(reply: Any) -> dict[str, Any]:
    pairs = reply.items() if isinstance(reply, dict) else zip(reply[::2], reply[1::2], strict=True)
    return {name.decode(): value for name, value in pairs}
