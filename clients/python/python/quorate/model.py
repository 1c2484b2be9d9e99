"""`Model`: the `MODEL.*` commands, with numpy arrays and named tensors."""

import math
import os
import time
from collections.abc import Callable, Iterable
from typing import Any, TypeAlias

import numpy as np
import redis
import safetensors.numpy
from redis.client import NEVER_DECODE

from ._tensors import FLOAT32, Layout, Tensors
from .errors import InvalidArgumentError, ModelError
from .redis import Redis

Cluster: TypeAlias = redis.Redis | str | Iterable[str]
"""A Redis client, or the client addresses of one or more nodes."""

# One blocking command must end well before the client's socket timeout.
_BLOCK_SECONDS_MAX = 1.0
# The name of the only tensor in the file of a model without named tensors.
_UNNAMED_TENSOR = "parameters"
_REFUSALS = frozenset({"BUSYKEY", "CONFLICT", "EARLY", "STALE", "WRONGTYPE"})
_FRACTIONS = frozenset({"clip", "lr", "momentum", "distances", "weights"})
_TEXTS = frozenset({"rule", "state", "digest"})


class Model:
    """A model on a cluster. The constructor opens an existing one; `create` and `load` make a new one.

    Results are float32, and have the form of the model's `init`: one array, or a dict of named tensors.
    Threads may share a `Model`.
    """

    def __init__(self, cluster: Cluster, key: str) -> None:
        self.client, self.key = _connect(cluster), key
        info = self.info()
        self._layout = Layout.decode(info["meta"] or b"", info["dim"])

    @classmethod
    def create(
        cls,
        cluster: Cluster,
        key: str,
        init: Tensors,
        *,
        workers: int,
        faulty: int,
        rule: str,
        nnm: bool = False,
        clip: float | None = None,
        lr: float | None = None,
        momentum: float | None = None,
        deadline: float | None = None,
        staleness: int | None = None,
    ) -> "Model":
        """`init` is version 0 of the parameters, and fixes the names and shapes. `deadline` is in seconds."""
        client, layout = _connect(cluster), Layout.of(init)
        options = {
            "DIM": layout.size,
            "WORKERS": int(workers),
            "FAULTY": int(faulty),
            "RULE": rule,
            "CLIP": None if clip is None else float(clip),
            "LR": None if lr is None else float(lr),
            "MOMENTUM": None if momentum is None else float(momentum),
            "DEADLINE": None if deadline is None else math.ceil(deadline * 1000),
            "STALENESS": None if staleness is None else int(staleness),
            "META": layout.encode(),
            "INIT": layout.flatten(init).tobytes(),
        }
        words = [word for option in options.items() if option[1] is not None for word in option]
        _execute(client, "MODEL.CREATE", key, *words, *(["NNM"] if nnm else []))
        return cls(client, key)

    @classmethod
    def load(cls, cluster: Cluster, key: str, path: str | os.PathLike[str], **options: Any) -> "Model":
        """Creates a model whose version 0 is a safetensors file. The options are those of `create`."""
        try:
            tensors = safetensors.numpy.load_file(path)
        except (safetensors.SafetensorError, TypeError) as error:
            raise InvalidArgumentError(f"{path} is not a safetensors file with numpy types: {error}") from error
        with safetensors.safe_open(path, "numpy") as file:
            is_unnamed = (file.metadata() or {}).get("quorate.named") == "false" and _UNNAMED_TENSOR in tensors
        return cls.create(cluster, key, tensors[_UNNAMED_TENSOR] if is_unnamed else tensors, **options)

    def save(self, path: str | os.PathLike[str], version: int | None = None) -> int:
        """Writes a version of the parameters, by default the newest, as a safetensors file. Returns that version."""
        version, tensors = self.params(version, timeout=0)
        is_named = isinstance(tensors, dict)
        metadata = {"quorate.version": str(version), "quorate.named": str(is_named).lower()}
        safetensors.numpy.save_file(tensors if is_named else {_UNNAMED_TENSOR: tensors}, path, metadata)
        return version

    def push(self, round: int, worker: int, vector: Tensors) -> None:
        """Submits a worker's vector for a round. Repeating the call is harmless."""
        data = self._layout.flatten(vector).tobytes()
        _execute(self.client, "MODEL.PUSH", self.key, int(round), int(worker), data)

    def aggregate(self, round: int, timeout: float | None = None) -> Any:
        """Waits until the round has closed and returns its aggregate. Raises `TimeoutError` after `timeout` seconds."""
        data = self._wait(timeout, f"round {round} is still open", "MODEL.AGGREGATE", int(round))
        return self._tensors(data)

    def params(self, version: int | None = None, timeout: float | None = None) -> tuple[int, Any]:
        """The version and the parameters: the newest, or `version` once it exists. `timeout` is as in `aggregate`."""
        words = () if version is None else ("VERSION", int(version))
        found, data = self._wait(timeout, f"version {version} does not exist yet", "MODEL.PARAMS", *words)
        return found, self._tensors(data)

    def info(self, round: int | None = None) -> dict[str, Any]:
        """The settings and state of the model, or the workers, distances and weights of a round."""
        reply = _execute(self.client, "MODEL.INFO", self.key, *(() if round is None else ("ROUND", int(round))))
        pairs = reply.items() if isinstance(reply, dict) else zip(reply[::2], reply[1::2], strict=True)
        return {name.decode(): _info_value(name.decode(), value) for name, value in pairs}

    def delete(self) -> None:
        """Removes the model from the cluster."""
        _execute(self.client, "DEL", self.key)

    def _tensors(self, data: bytes) -> Any:
        # The copy makes the arrays writable.
        return self._layout.unflatten(np.frombuffer(data, FLOAT32).copy())

    def _wait(self, timeout: float | None, state: str, command: str, *words: object) -> Any:
        end = math.inf if timeout is None else time.monotonic() + timeout
        while True:
            milliseconds = math.ceil(min(end - time.monotonic(), _BLOCK_SECONDS_MAX) * 1000)
            block = ("BLOCK", milliseconds) if milliseconds > 0 else ()
            if (reply := _execute(self.client, command, self.key, *words, *block)) is not None:
                return reply
            if not block:
                raise TimeoutError(f"model {self.key!r}: {state} after {timeout} s")


def _connect(cluster: Cluster) -> redis.Redis:
    if isinstance(cluster, redis.Redis):
        return cluster
    # A vector of hundreds of megabytes takes longer than the default socket timeout.
    return Redis(nodes=[cluster] if isinstance(cluster, str) else cluster, socket_timeout=20, retry_timeout=60)


def _execute(client: redis.Redis, *words: object) -> Any:
    execute: Callable[..., Any] = client.execute_command
    try:
        return execute(*words, **{NEVER_DECODE: True})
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


def _info_value(name: str, value: Any) -> Any:
    if value is None:
        return None
    if name in _FRACTIONS:
        return [float(item) for item in value] if isinstance(value, list) else float(value)
    if name == "nnm":
        return bool(value)
    if name == "deadline":
        return value / 1000
    return value.decode() if name in _TEXTS else value
