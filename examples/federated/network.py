"""A perceptron with one hidden layer for scikit-learn's digits, and the split of the data among workers."""

from dataclasses import dataclass

import numpy as np
from numpy.typing import NDArray
from sklearn.datasets import load_digits  # type: ignore[import-untyped]

type Floats = NDArray[np.float32]
type Tensors = dict[str, Floats]

PIXELS, HIDDEN, CLASSES = 64, 32, 10


@dataclass
class Data:
    images: Floats
    labels: NDArray[np.int64]

    def take(self, rows: NDArray[np.int64]) -> Data:
        return Data(self.images[rows], self.labels[rows])


def digits(random: np.random.Generator) -> tuple[Data, Data]:
    """The training data and the test data."""
    images, labels = load_digits(return_X_y=True)
    data = Data(((images - images.mean()) / images.std()).astype(np.float32), labels)
    order = random.permutation(len(labels))
    return data.take(order[360:]), data.take(order[:360])


def split(data: Data, workers: int, alpha: float | None, random: np.random.Generator) -> list[Data]:
    """Splits evenly, or each class by a Dirichlet distribution: the lower `alpha`, the more the workers differ."""
    if alpha is None:
        return [data.take(rows) for rows in np.array_split(np.arange(len(data.labels)), workers)]
    while True:
        shares = random.dirichlet([alpha] * workers, CLASSES)
        owners = np.array([random.choice(workers, p=shares[label]) for label in data.labels])
        if len(set(owners)) == workers:
            return [data.take(np.flatnonzero(owners == worker)) for worker in range(workers)]


def initial(random: np.random.Generator) -> Tensors:
    return {
        "hidden.weight": random.normal(0, PIXELS**-0.5, (PIXELS, HIDDEN)).astype(np.float32),
        "hidden.bias": np.zeros(HIDDEN, np.float32),
        "output.weight": random.normal(0, HIDDEN**-0.5, (HIDDEN, CLASSES)).astype(np.float32),
        "output.bias": np.zeros(CLASSES, np.float32),
    }


def _forward(params: Tensors, images: Floats) -> tuple[Floats, Floats]:
    hidden = np.maximum(images @ params["hidden.weight"] + params["hidden.bias"], 0)
    return hidden, hidden @ params["output.weight"] + params["output.bias"]


def accuracy(params: Tensors, data: Data) -> float:
    return float(np.mean(_forward(params, data.images)[1].argmax(axis=1) == data.labels))


def gradient(params: Tensors, batch: Data) -> Tensors:
    """The gradient of the cross-entropy."""
    hidden, logits = _forward(params, batch.images)
    error = np.exp(logits - logits.max(axis=1, keepdims=True))
    error /= error.sum(axis=1, keepdims=True)
    error[np.arange(len(error)), batch.labels] -= 1
    error /= len(error)
    back = (error @ params["output.weight"].T) * (hidden > 0)
    return {
        "hidden.weight": batch.images.T @ back,
        "hidden.bias": back.sum(axis=0),
        "output.weight": hidden.T @ error,
        "output.bias": error.sum(axis=0),
    }
