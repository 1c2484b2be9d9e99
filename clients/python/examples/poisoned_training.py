"""Trains a classifier on four embedded PBFT nodes. Each node is a worker, and one of them poisons its gradients."""

import asyncio
import contextlib

import numpy as np
from numpy.typing import NDArray

import quorate

NODES = ["node1", "node2", "node3", "node4"]
POISONER, ROUNDS, FEATURES = 3, 30, 20
TRUE_WEIGHTS = np.linspace(-1, 1, FEATURES)


def samples(seed: int) -> tuple[NDArray[np.float64], NDArray[np.bool_]]:
    features = np.random.default_rng(seed).normal(size=(1000, FEATURES))
    return features, features @ TRUE_WEIGHTS > 0


def train(engine: quorate.ConsensusEngine, key: str, worker: int) -> NDArray[np.float32]:
    """Logistic regression on this worker's own data. Only gradients leave it."""
    model, (features, labels) = quorate.Model(engine, key), samples(worker)
    weights: NDArray[np.float32] = model.params(0)[1]
    for number in range(ROUNDS):
        predicted = (1 + np.tanh(features @ weights / 2)) / 2
        gradient = features.T @ (predicted - labels) / len(labels)
        model.push(number, worker, -10 * gradient if worker == POISONER else gradient)
        _, weights = model.params(number + 1, timeout=60)
    return weights


async def main() -> None:
    config = quorate.ConsensusConfig(quorate.ConsensusProtocol.PBFT, cluster_size=4, request_timeout_ms=30_000)
    async with contextlib.AsyncExitStack() as stack:
        engines = [await stack.enter_async_context(quorate.ConsensusEngine(config)) for _ in NODES]
        for engine, name in zip(engines, NODES, strict=True):
            await engine.start_node(name, NODES)
        for rule in ["mean", "mda"]:
            init = np.zeros(FEATURES)
            quorate.Model.create(engines[0], rule, init, workers=4, faulty=1, rule=rule, lr=1, one_worker_per_node=True)
            workers = (asyncio.to_thread(train, engine, rule, worker) for worker, engine in enumerate(engines))
            results, (features, labels) = await asyncio.gather(*workers), samples(len(NODES))
            accuracy = np.mean((features @ results[0] > 0) == labels)
            agreeing = sum(np.array_equal(weights, results[0]) for weights in results)
            print(f"{rule}: accuracy {accuracy:.0%}, with the same weights on {agreeing} nodes")


asyncio.run(main())
