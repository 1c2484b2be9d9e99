"""Sixteen honest workers, and four attackers that see the honest gradients before they send their own."""

from collections.abc import Callable

import network
import numpy as np
from network import Data, Floats, Tensors

WORKERS, FAULTY = 20, 4
HONEST = WORKERS - FAULTY
BATCH, MOMENTUM = 32, 0.9
ATTACKS = ["none", "sign-flip", "inner-product", "alie", "optimal-alie", "mimic", "gaussian", "label-flip", "huge"]


class Workers:
    """`rule` aggregates vectors as the cluster does. The attack `optimal-alie` uses it to choose its strength."""

    def __init__(self, shares: list[Data], attack: str, rule: Callable[[Floats], Floats], seed: int) -> None:
        self._shares, self._attack, self._rule = shares, attack, rule
        self._random = np.random.default_rng(seed)
        self._momenta: Floats | float = 0.0

    def gradients(self, params: Tensors) -> Floats:
        """One row per worker, with the attackers last."""
        shares = self._shares
        if self._attack == "label-flip":
            shares = shares + [Data(share.images, 9 - share.labels) for share in shares[:FAULTY]]
        fresh = np.stack([self._gradient(params, share) for share in shares])
        # Momentum averages out the noise in which attackers can hide.
        rows = self._momenta = MOMENTUM * self._momenta + (1 - MOMENTUM) * fresh
        sent = rows if self._attack == "label-flip" else _with_attackers(rows, self._poison(rows))
        # A model that an attack has destroyed yields NaN, which the cluster would refuse.
        return np.nan_to_num(sent).astype(np.float32)

    def _gradient(self, params: Tensors, share: Data) -> Floats:
        gradient = network.gradient(params, share.take(self._random.integers(len(share.labels), size=BATCH)))
        return np.concatenate([gradient[name].reshape(-1) for name in sorted(gradient)])

    def _poison(self, honest: Floats) -> Floats:
        mean, deviation = honest.mean(axis=0), honest.std(axis=0)

        def harm(poison: Floats) -> float:
            return float(np.linalg.norm(self._rule(np.nan_to_num(_with_attackers(honest, poison))) - mean))

        attacks: dict[str, Callable[[], Floats]] = {
            "none": lambda: mean,
            "sign-flip": lambda: -4 * mean,
            # Xie et al. 2019
            "inner-product": lambda: -0.5 * mean,
            # "A little is enough", Baruch et al. 2019
            "alie": lambda: mean + 1.5 * deviation,
            "optimal-alie": lambda: max((mean + z * deviation for z in (0.5, 1, 1.5, 2, 3, 5, 10, 30)), key=harm),
            # Karimireddy et al. 2022
            "mimic": lambda: honest[0],
            "gaussian": lambda: self._random.normal(size=(FAULTY, len(mean))).astype(np.float32),
            "huge": lambda: np.full_like(mean, 1e30),
        }
        return attacks[self._attack]()


def _with_attackers(honest: Floats, poison: Floats) -> Floats:
    return np.concatenate([honest, np.broadcast_to(poison, (FAULTY, honest.shape[1]))])
