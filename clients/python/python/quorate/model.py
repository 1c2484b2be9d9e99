"""`Model`: the `MODEL.*` commands, with numpy arrays and named tensors."""

import math
import os
import time
from typing import Any

import numpy as np
import safetensors.numpy

from ._store import Cluster, as_dict, connect, execute
from ._tensors import FLOAT32, Layout, Tensors
from .errors import InvalidArgumentError

__all__ = ["Cluster", "Model"]

# One blocking command must end well before the client's socket timeout.
_BLOCK_SECONDS_MAX = 1.0
# The name of the only tensor in the file of a model without named tensors.
_UNNAMED_TENSOR = "parameters"
_FRACTIONS = frozenset({"clip", "lr", "momentum", "distances", "weights"})
_TEXTS = frozenset({"rule", "state", "digest"})


class Model:
    """A model on a cluster. The constructor opens an existing one; `create` and `load` make a new one.

    Results are float32, and have the form of the model's `init`: one array, or a dict of named tensors.
    Threads may share a `Model`. Its methods block, also on an engine; `asyncio.to_thread` keeps an event loop free.
    """

    def __init__(self, cluster: Cluster, key: str) -> None:
        self.client: Any = connect(cluster)
        self.key = key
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
        arc: bool = False,
        bucket: int | None = None,
        trusted: int | None = None,
        one_worker_per_node: bool = False,
    ) -> Model:
        """`init` is version 0 of the parameters, and fixes the names and shapes. `deadline` is in seconds."""
        client, layout = connect(cluster), Layout.of(init)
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
            "BUCKET": None if bucket is None else int(bucket),
            "TRUSTED": None if trusted is None else int(trusted),
            "META": layout.encode(),
            "INIT": layout.flatten(init).tobytes(),
        }
        words = [word for option in options.items() if option[1] is not None for word in option]
        flags = [name for name, is_set in {"NNM": nnm, "ARC": arc}.items() if is_set]
        execute(client, "MODEL.CREATE", key, *words, *flags, is_bound=one_worker_per_node)
        return cls(client, key)

    @classmethod
    def load(cls, cluster: Cluster, key: str, path: str | os.PathLike[str], **options: Any) -> Model:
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
        execute(self.client, "MODEL.PUSH", self.key, int(round), int(worker), data)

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
        reply = execute(self.client, "MODEL.INFO", self.key, *(() if round is None else ("ROUND", int(round))))
        return {name: _info_value(name, value) for name, value in as_dict(reply).items()}

    def close(self, round: int) -> bool:
        """Aggregates the open round without its missing workers. Returns False if the round had closed already."""
        return bool(execute(self.client, "MODEL.CLOSE", self.key, int(round)))

    def abandon(self, round: int) -> bool:
        """Like `close`, but drops the round's vectors, and leaves the parameters as they are."""
        return bool(execute(self.client, "MODEL.CLOSE", self.key, int(round), "ABANDON"))

    def delete(self) -> None:
        """Removes the model from the cluster."""
        execute(self.client, "DEL", self.key)

    def _tensors(self, data: bytes) -> Any:
        # The copy makes the arrays writable.
        return self._layout.unflatten(np.frombuffer(data, FLOAT32).copy())

    def _wait(self, timeout: float | None, state: str, command: str, *words: object) -> Any:
        end = math.inf if timeout is None else time.monotonic() + timeout
        while True:
            wait_ms = max(math.ceil(min(end - time.monotonic(), _BLOCK_SECONDS_MAX) * 1000), 0)
            if (reply := execute(self.client, command, self.key, *words, wait_ms=wait_ms)) is not None:
                return reply
            if not wait_ms:
                raise TimeoutError(f"model {self.key!r}: {state} after {timeout} s")


def _info_value(name: str, value: Any) -> Any:
    if value is None:
        return None
    if name in _FRACTIONS:
        return [float(item) for item in value] if isinstance(value, list) else float(value)
    if name in {"nnm", "arc"}:
        return bool(value)
    if name == "deadline":
        return value / 1000
    return value.decode() if name in _TEXTS else value
