"""The aggregation rules as their papers state them, in float64 numpy, and ByzFL's versions of them."""

import importlib
import importlib.util
import itertools
import sys
import types
from unittest import mock

import numpy as np


def squared_distances(x):
    return ((x[:, None, :] - x[None, :, :]) ** 2).sum(axis=2)


def krum_order(x, f):
    neighbours = max(len(x) - f - 2, 1)
    scores = np.sort(squared_distances(x), axis=1)[:, 1 : neighbours + 1].sum(axis=1)
    return np.argsort(scores, kind="stable")


def geometric_median(x):
    point = np.median(x, axis=0)
    for _ in range(2000):
        weights = 1 / np.maximum(np.linalg.norm(x - point, axis=1), 1e-12)
        point = weights @ x / weights.sum()
    return point


def clipped(x, radius):
    return x * np.minimum(1, radius / np.maximum(np.linalg.norm(x, axis=1), 1e-300))[:, None]


def bulyan(x, f):
    rest, chosen = list(range(len(x))), []
    while len(chosen) < len(x) - 2 * f:
        chosen.append(rest.pop(krum_order(x[rest], f)[0]))
    kept = x[chosen]
    nearest = np.argsort(np.abs(kept - np.median(kept, axis=0)), axis=0)[: len(x) - 4 * f]
    return np.take_along_axis(kept, nearest, axis=0).mean(axis=0)


def best_subset(x, f, cost):
    squares = squared_distances(x)
    subset = min(itertools.combinations(range(len(x)), len(x) - f), key=lambda it: cost(squares[np.ix_(it, it)]))
    return x[list(subset)].mean(axis=0)


def top_eigenvalue(squares):
    centering = np.eye(len(squares)) - 1 / len(squares)
    return np.linalg.eigvalsh(-centering @ squares @ centering)[-1]


def meamed(x, f):
    nearest = np.argsort(np.abs(x - np.median(x, axis=0)), axis=0)[: len(x) - f]
    return np.take_along_axis(x, nearest, axis=0).mean(axis=0)


def caf(x, f):
    masses, turns = np.ones(len(x)), []
    while masses.sum() > len(x) - 2 * f:
        mean = np.average(x, axis=0, weights=masses)
        _, values, axes = np.linalg.svd(np.sqrt(masses / masses.sum())[:, None] * (x - mean), full_matrices=False)
        turns.append((values[0], mean))
        scores = ((x - mean) @ axes[0]) ** 2 * (masses > 0)
        masses = masses * (1 - scores / max(scores.max(), 1e-300)) * scores.any()
    return min(turns, key=lambda turn: turn[0])[1]


def shuffled(n, seed):
    x = np.arange(1, n + 1, dtype=np.uint64) * np.uint64(0x9E3779B97F4A7C15) + np.uint64(seed)
    x = (x ^ x >> 30) * np.uint64(0xBF58476D1CE4E5B9)
    x = (x ^ x >> 27) * np.uint64(0x94D049BB133111EB)
    return np.argsort(x ^ x >> 31)


def aggregate(vectors, rule, f, *, nnm=False, clip=None, previous=None):
    x = np.asarray(vectors, dtype=np.float64)
    n = len(x)
    if clip is not None and rule != "centered-clip":
        x = clipped(x, clip)
    if nnm:
        x = x[np.argsort(squared_distances(x), axis=1)[:, : n - f]].mean(axis=1)
    center = np.zeros(x.shape[1]) if previous is None else np.asarray(previous, dtype=np.float64)
    return {
        "mean": lambda: x.mean(axis=0),
        "median": lambda: np.median(x, axis=0),
        "trimmed-mean": lambda: np.sort(x, axis=0)[f : n - f].mean(axis=0),
        "krum": lambda: x[krum_order(x, f)[0]],
        "multi-krum": lambda: x[krum_order(x, f)[: n - f]].mean(axis=0),
        "geometric-median": lambda: geometric_median(x),
        "centered-clip": lambda: center + clipped(x - center, clip).mean(axis=0),
        "bulyan": lambda: bulyan(x, f),
        "mda": lambda: best_subset(x, f, np.max),
        "smea": lambda: best_subset(x, f, top_eigenvalue),
        "monna": lambda: x[np.argsort(squared_distances(x)[0])[: n - f]].mean(axis=0),
        "meamed": lambda: meamed(x, f),
        "caf": lambda: caf(x, f),
    }[rule]()


def byzfl():
    """ByzFL's aggregators, or None. Their numpy path needs neither torch, which is gigabytes, nor the rest of ByzFL."""
    spec = importlib.util.find_spec("byzfl")
    if spec is None:
        return None
    importlib.import_module("scipy.spatial.distance")
    torch = mock.MagicMock(Tensor=type("Tensor", (), {}))
    stand_ins = {"byzfl": importlib.util.module_from_spec(spec), "torch": torch, "torch.linalg": torch.linalg}
    stand_ins["byzfl.utils"] = types.ModuleType("byzfl.utils")
    stand_ins["byzfl.utils"].__path__ = [f"{spec.submodule_search_locations[0]}/utils"]
    with mock.patch.dict(sys.modules, stand_ins):
        return importlib.import_module("byzfl.aggregators")
