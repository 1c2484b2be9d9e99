"""Flower's own training loop with `QuorateStrategy`, a cluster of processes, and clients that run in this process."""

import numpy as np
import pytest
from binary import needs_binary, processes

pytest.importorskip("flwr")

from flwr.app import Array, ArrayRecord, Error, Message, MetricRecord, RecordDict
from flwr.supercore.task_identity import TaskIdentity

from quorate.flower import QuorateStrategy

pytestmark = needs_binary

TARGET = {"weight": np.array([[1, 2], [3, 4]], np.float32), "bias": np.array([-1.0]), "steps": np.array(8)}


def record(tensors):
    return ArrayRecord({name: Array(np.asarray(tensor)) for name, tensor in tensors.items()})


def content(tensors, **metrics):
    return RecordDict({"arrays": record(tensors), "metrics": MetricRecord({"num-examples": 10, **metrics})})


def honest(weights):
    return content({name: (weights[name] + TARGET[name]) / 2 for name in TARGET})


class Grid:
    def __init__(self, clients):
        self.clients = dict(enumerate(clients, 100))

    def get_node_ids(self):
        return list(self.clients)

    def send_and_receive(self, messages, timeout=None):
        replies = []
        for message in messages:
            weights = {name: array.numpy() for name, array in message.content["arrays"].items()}
            if (answer := self.clients[message.metadata.dst_node_id](weights)) is not None:
                replies.append(Message(answer, reply_to=message))
        return replies


@pytest.fixture(scope="module")
def nodes(tmp_path_factory):
    TaskIdentity.run_id, TaskIdentity.node_id, TaskIdentity.task_id = 1, 1, 1
    with processes(tmp_path_factory.mktemp("flower")) as running:
        yield list(running)


def train(nodes, key, faulty_clients):
    strategy = QuorateStrategy(nodes, key, workers=7, faulty=2, rule="trimmed-mean", nnm=True, fraction_evaluate=0.0)
    grid = Grid([honest] * (7 - len(faulty_clients)) + faulty_clients)
    start = record({name: np.zeros_like(tensor) for name, tensor in TARGET.items()})
    return strategy, strategy.start(grid, start, num_rounds=12)


NOT_AN_ARRAY = Array(dtype="float32", shape=(1,), stype="numpy.ndarray", data=b"PK\x03\x04")
FAULTS = {
    "poison": lambda weights: content({name: np.full(np.shape(it), 1e30) for name, it in weights.items()}, loss=0),
    "nan": lambda weights: content({**weights, "bias": [np.nan]}),
    "shape": lambda weights: content({**weights, "bias": [1.0, 2.0]}),
    "bytes": lambda weights: RecordDict({"arrays": ArrayRecord({"bias": NOT_AN_ARRAY})}),
    "empty": lambda weights: RecordDict(),
    "error": lambda weights: Error(0, "out of memory"),
    "silence": lambda weights: None,
}


@pytest.mark.parametrize("fault", FAULTS)
def test_training_converges_with_faulty_clients(nodes, fault):
    strategy, result = train(nodes, fault, [FAULTS[fault]] * 2)
    assert list(result.arrays) == list(TARGET)
    for name, target in TARGET.items():
        assert result.arrays[name].numpy().dtype == target.dtype
        np.testing.assert_allclose(result.arrays[name].numpy(), target, atol=0.01)
    assert strategy.model.info()["round"] == 12


def test_a_round_with_too_few_replies_is_skipped(nodes):
    strategy, result = train(nodes, "few", [FAULTS["silence"]] * 3)
    assert not result.arrays and strategy.model.info()["round"] == 0


def test_an_inconsistent_evaluation_is_dropped(nodes):
    strategy = QuorateStrategy(nodes, "unused", workers=3, faulty=1, rule="median")
    request = Message(RecordDict(), dst_node_id=100, message_type="evaluate")
    good = Message(RecordDict({"metrics": MetricRecord({"num-examples": 10, "loss": 2.0})}), reply_to=request)
    assert strategy.aggregate_evaluate(1, [good, good])["loss"] == 2.0
    assert strategy.aggregate_evaluate(1, [good, Message(RecordDict(), reply_to=request)]) is None
