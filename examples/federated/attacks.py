"""Prints the test accuracy under every attack. It aggregates in this process, with the same results as a cluster."""

import argparse

import network
import numpy as np
from network import Floats
from train import LEARNING_RATE
from workers import ATTACKS, FAULTY, HONEST, Workers

import quorate


def final_accuracy(rule: str, nnm: bool, attack: str, alpha: float | None, rounds: int, seed: int) -> float:
    def aggregate(rows: Floats) -> Floats:
        return quorate.aggregate(rows, rule, FAULTY, nnm=nnm)

    random = np.random.default_rng(seed)
    data, test = network.digits(random)
    params = network.initial(random)
    workers = Workers(network.split(data, HONEST, alpha, random), attack, aggregate, seed)
    for _ in range(rounds):
        step = LEARNING_RATE * aggregate(workers.gradients(params))
        for name in sorted(params):
            part, step = np.split(step, [params[name].size])
            params[name] = params[name] - part.reshape(params[name].shape)
    return network.accuracy(params, test)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=250)
    parser.add_argument("--seeds", type=int, default=5, help="how many runs to average")
    arguments = parser.parse_args()
    np.seterr(all="ignore")
    print(f"| data | rule | {' | '.join(ATTACKS)} |\n|---|---|{'---|' * len(ATTACKS)}")
    for data, alpha in [("IID", None), ("Dirichlet(0.3)", 0.3)]:
        for name, rule, nnm in [("mean", "mean", False), ("NNM + trimmed mean", "trimmed-mean", True)]:
            runs = [
                [final_accuracy(rule, nnm, attack, alpha, arguments.rounds, seed) for seed in range(arguments.seeds)]
                for attack in ATTACKS
            ]
            print(f"| {data} | {name} | {' | '.join(f'{100 * np.mean(run):.1f}' for run in runs)} |", flush=True)


if __name__ == "__main__":
    main()
