"""A Flower strategy whose aggregator is a Quorate cluster. It needs `pip install 'quorate[flower]'`."""

import logging
from collections.abc import Iterable
from typing import Any

import numpy as np
from flwr.app import Array, ArrayRecord, ConfigRecord, Message, MetricRecord
from flwr.serverapp import Grid
from flwr.serverapp.exception import InconsistentMessageReplies
from flwr.serverapp.strategy import FedAvg
from flwr.serverapp.strategy.strategy_utils import validate_message_reply_consistency

from ._tensors import Layout, Vector
from .errors import InvalidArgumentError
from .model import Cluster, Model

__all__ = ["QuorateStrategy"]

_log = logging.getLogger("flwr")
_BAD_METRICS = (InconsistentMessageReplies, TypeError, ValueError, ZeroDivisionError)


class QuorateStrategy(FedAvg):
    """Trains on `workers` clients per round, of which `faulty` may send anything, and aggregates on a cluster.

    The strategy creates the model `key` in its first round. It pushes each client's change of the weights, so `clip`
    bounds a change. Clients count equally, because a faulty one can claim any number of examples. A missing or
    malformed reply counts as no change and as one of the `faulty`; with more of them, the round is skipped.
    Other options are those of `FedAvg`.
    """

    def __init__(
        self,
        cluster: Cluster,
        key: str,
        *,
        workers: int,
        faulty: int,
        rule: str,
        nnm: bool = False,
        clip: float | None = None,
        **options: Any,
    ) -> None:
        super().__init__(**{"min_train_nodes": workers, "min_available_nodes": workers, **options})
        self._cluster, self._key, self._workers, self._faulty = cluster, key, workers, faulty
        self._method: dict[str, Any] = {"rule": rule, "nnm": nnm, "clip": clip}
        self._weights: dict[str, Any] = {}
        self._sampled: list[int] = []
        self._round = 0
        self.model: Model | None = None
        """The model on the cluster. Its `info(round)` shows each client's distance and weight."""

    def configure_train(
        self, server_round: int, arrays: ArrayRecord, config: ConfigRecord, grid: Grid
    ) -> Iterable[Message]:
        self._weights = {name: array.numpy() for name, array in arrays.items()}
        if self.model is None:
            self.model = Model.create(
                self._cluster, self._key, self._weights, workers=self._workers, faulty=self._faulty, **self._method
            )
        messages = list(super().configure_train(server_round, arrays, config, grid))[: self._workers]
        self._sampled = sorted(message.metadata.dst_node_id for message in messages)
        return messages

    def aggregate_train(
        self, server_round: int, replies: Iterable[Message]
    ) -> tuple[ArrayRecord | None, MetricRecord | None]:
        assert self.model is not None, "configure_train comes first"
        layout = Layout.of(self._weights)
        weights = layout.flatten(self._weights)
        by_node = {reply.metadata.src_node_id: reply for reply in replies if not reply.has_error()}
        changes = [_change(by_node.get(node), layout, weights) for node in self._sampled]
        usable = [by_node[node] for node, change in zip(self._sampled, changes, strict=True) if change is not None]
        if len(usable) < self._workers - self._faulty:
            needed = self._workers - self._faulty
            _log.warning("Round %d is skipped: %d usable replies, but %d are needed", server_round, len(usable), needed)
            return None, None

        for worker, change in enumerate(changes + [None] * (self._workers - len(changes))):
            self.model.push(self._round, worker, np.zeros_like(weights) if change is None else change)
        tensors = layout.unflatten(weights + layout.flatten(self.model.aggregate(self._round)))
        self._round += 1
        # Torch and Keras assign weights by position, so the order of the names must stay.
        arrays = {name: Array(_as_type(tensors[name], old.dtype)) for name, old in self._weights.items()}
        return ArrayRecord(arrays), self._metrics(usable)

    def aggregate_evaluate(self, server_round: int, replies: Iterable[Message]) -> MetricRecord | None:
        try:
            return super().aggregate_evaluate(server_round, replies)
        except _BAD_METRICS as error:
            _log.warning("The evaluation metrics are dropped: %s", error)
            return None

    def _metrics(self, replies: list[Message]) -> MetricRecord | None:
        """The clients' own claims, which are not robust. One inconsistent claim must not end the training."""
        contents = [reply.content for reply in replies]
        try:
            validate_message_reply_consistency(contents, self.weighted_by_key, check_arrayrecord=False)
            return self.train_metrics_aggr_fn(contents, self.weighted_by_key)
        except _BAD_METRICS as error:
            _log.warning("The training metrics are dropped: %s", error)
            return None


def _change(reply: Message | None, layout: Layout, weights: Vector) -> Vector | None:
    if reply is None:
        return None
    try:
        (record,) = reply.content.array_records.values()
        with np.errstate(over="ignore"):
            change = layout.flatten({name: array.numpy() for name, array in record.items()}) - weights
        if not np.isfinite(change).all():
            raise InvalidArgumentError("a value is not finite")
    # numpy's loader raises the errors of zipfile, tokenize and others on bad bytes.
    except Exception as error:  # noqa: BLE001
        _log.warning("The reply of node %d is ignored: %r", reply.metadata.src_node_id, str(error))
        return None
    return change


def _as_type(values: Vector, dtype: np.dtype[Any]) -> Any:
    return np.asarray(values if dtype.kind == "f" else np.rint(values), dtype)
