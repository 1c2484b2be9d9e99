"""Prints the milliseconds of each rule beside ByzFL's numpy code and careful numpy. Run it with OPENBLAS_NUM_THREADS=1.

Twenty vectors of a million float32 values, four of them faulty. The three take turns, and each figure is a median.
"""

import itertools
import statistics
import time

import numpy as np
import reference

import quorate

N, F, RADIUS, SECONDS = 20, 4, 100.0, 2
SUBSETS = np.array(list(itertools.combinations(range(N), N - F)))


def gram(x):
    """A float32 Gram matrix is only accurate near the origin."""
    centered = x - x.mean(axis=0)
    return (centered @ centered.T).astype(np.float64)


def squared_distances(x):
    products = gram(x)
    return np.diag(products)[:, None] + np.diag(products) - 2 * products


def krum_order(distances):
    return np.argsort(np.sort(distances, axis=1)[:, 1 : max(len(distances) - F - 1, 2)].sum(axis=1))


def mean_of(x, rows):
    return np.isin(np.arange(N), rows).astype(np.float32) / len(rows) @ x


def trimmed_mean(x, trim=F):
    columns = x.T.copy()
    columns.sort(axis=1)
    return columns[:, trim:-trim] @ np.full(N - 2 * trim, 1 / (N - 2 * trim), np.float32)


def geometric_median(x):
    products, weights = gram(x), np.full(N, 1 / N)
    for _ in range(50):
        weights = np.maximum(np.diag(products) - 2 * products @ weights + weights @ products @ weights, 1e-12) ** -0.5
        weights /= weights.sum()
    return weights.astype(np.float32) @ x


def centered_clip(x):
    return np.minimum(1, RADIUS / np.sqrt([row @ row for row in x])).astype(np.float32) / N @ x


def mixed(x):
    matrix = np.zeros((N, N), np.float32)
    np.put_along_axis(matrix, np.argsort(squared_distances(x), axis=1)[:, : N - F], 1 / (N - F), axis=1)
    return matrix @ x


def meamed(x):
    ordered = np.sort(x, axis=0)
    twice_median = ordered[(N - 1) // 2] + ordered[N // 2]
    low, high = ordered[:F], ordered[-F:]
    return (ordered[F:-F].sum(axis=0) + np.where(low + high < twice_median, high, low).sum(axis=0)) / (N - F)


def monna(x):
    return mean_of(x, np.argsort([(offset := row - x[0]) @ offset for row in x])[: N - F])


def best_subset(x, cost):
    return mean_of(x, SUBSETS[cost(squared_distances(x)[SUBSETS[:, :, None], SUBSETS[:, None, :]]).argmin()])


def top_eigenvalues(squares):
    centering = np.eye(N - F) - 1 / (N - F)
    return np.linalg.eigvalsh(-centering @ squares @ centering)[:, -1]


def caf(x):
    """Runs on N points with the same distances. Tiny extra coordinates carry the weights along."""
    values, axes = np.linalg.eigh(gram(x))
    points = np.hstack([axes * np.sqrt(np.abs(values)), 1e-9 * np.eye(N)])
    return (1e9 * reference.caf(points, F)[N:]).astype(np.float32) @ x


def adaptive_clip(x):
    norms = np.sqrt([row @ row for row in x])
    return np.minimum(1, np.sort(norms)[N - 1 - 2 * F * (N - F) // N] / norms) / N @ x


def main():
    byzfl = reference.byzfl()
    x = np.random.default_rng(0).normal(size=(N, 1_000_000)).astype(np.float32)
    x *= np.geomspace(0.5, 2, N, dtype=np.float32)[:, None]
    print("| rule | Quorate | ByzFL | careful numpy |\n|---|---|---|---|")
    for rule, options, theirs, careful in [
        ("mean", {}, byzfl.Average(), lambda x: mean_of(x, range(N))),
        ("median", {}, byzfl.Median(), lambda x: trimmed_mean(x, N // 2 - 1)),
        ("trimmed-mean", {}, byzfl.TrMean(F), trimmed_mean),
        ("krum", {}, byzfl.Krum(F), lambda x: x[krum_order(squared_distances(x))[0]].copy()),
        ("multi-krum", {}, byzfl.MultiKrum(F), lambda x: mean_of(x, krum_order(squared_distances(x))[: N - F])),
        ("geometric-median", {}, byzfl.GeometricMedian(), geometric_median),
        ("centered-clip", {"clip": RADIUS}, lambda x: byzfl.CenteredClipping(tau=RADIUS)(x), centered_clip),
        ("trimmed-mean", {"nnm": True}, lambda x: byzfl.TrMean(F)(byzfl.NNM(F)(x)), lambda x: trimmed_mean(mixed(x))),
        ("mean", {"arc": True}, lambda x: byzfl.Average()(byzfl.ARC(F)(x.copy())), adaptive_clip),
        ("meamed", {}, byzfl.Meamed(F), meamed),
        ("monna", {}, byzfl.MoNNA(F), monna),
        ("mda", {}, byzfl.MDA(F), lambda x: best_subset(x, lambda squares: squares.max(axis=(1, 2)))),
        ("caf", {}, byzfl.CAF(F), caf),
        # ByzFL reads all vectors for each of the 4,845 subsets, which takes minutes.
        ("smea", {}, None, lambda x: best_subset(x, top_eigenvalues)),
    ]:

        def ours(x, rule=rule, options=options):
            return quorate.aggregate(x, rule, F, **options)

        assert np.abs(ours(x) - careful(x)).mean() < 1e-4, rule
        times = {ours: [], theirs: [], careful: []}
        end = time.perf_counter() + SECONDS
        while time.perf_counter() < end:
            # In every order, because each call leaves part of the input in the cache for the next.
            for function in filter(None, itertools.chain(*itertools.permutations(times))):
                begun = time.perf_counter()
                function(x)
                times[function].append(1000 * (time.perf_counter() - begun))
        cells = " | ".join(f"{statistics.median(taken):.2f}" if taken else "" for taken in times.values())
        stages = "".join(f"{name.upper()} + " for name, value in options.items() if value is True)
        print(f"| {stages}{rule} | {cells} |", flush=True)


if __name__ == "__main__":
    main()
