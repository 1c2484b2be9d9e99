"""Trains a digit classifier with 20 workers, 4 of them attacking, on four PBFT nodes, and kills one of the nodes.

pip install ./clients/python -r examples/federated/requirements.txt
python examples/federated/train.py --quorate target/release/quorate
"""

import argparse
import contextlib
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import network
import numpy as np
from matplotlib.figure import Figure
from workers import ATTACKS, FAULTY, HONEST, WORKERS, Workers

import quorate
from quorate.redis import Redis

LEARNING_RATE = 0.3


@contextlib.contextmanager
def cluster(binary: str, base_port: int, native: list[str]) -> Iterator[dict[str, subprocess.Popen[bytes]]]:
    """Four PBFT nodes in a temporary directory, by their client addresses. Native clients listen at `native`."""
    nodes = {}
    with tempfile.TemporaryDirectory() as directory, contextlib.ExitStack() as stack:
        init = ["init", "--protocol", "pbft", "--nodes", "4", "--base-port", str(base_port), "--dir", directory]
        subprocess.run([binary, *init, "--clients", str(len(native))], check=True, stdout=subprocess.DEVNULL)
        for number in range(1, 5):
            log = stack.enter_context(open(f"{directory}/node-{number}.log", "wb"))
            start = [binary, "start", "--config", f"{directory}/node-{number}.toml"]
            process = stack.enter_context(subprocess.Popen(start, stdout=log, stderr=log))
            stack.callback(process.kill)
            nodes[f"127.0.0.1:{base_port + number}"] = process
        for number, address in enumerate(native, 64):
            files = ["--config", f"{directory}/node-1.toml", "--key-file", f"{directory}/client-{number}.key"]
            start = [binary, "client", *files, "--listen", address]
            process = stack.enter_context(subprocess.Popen(start, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL))
            stack.callback(process.kill)
        yield nodes


class Training:
    """One model and its workers."""

    def __init__(self, clients: list[Redis], rule: str, nnm: bool, arguments: argparse.Namespace) -> None:
        self.name = f"NNM + {rule}" if nnm else rule
        random = np.random.default_rng(arguments.seed)
        data, self._test = network.digits(random)
        self._params = network.initial(random)
        method: dict[str, Any] = {"nnm": nnm, "clip": 1.0 if rule == "centered-clip" else None}
        self.model = quorate.Model.create(
            clients[0], self.name, self._params, workers=WORKERS, faulty=FAULTY, rule=rule, lr=LEARNING_RATE, **method
        )
        self._models = [quorate.Model(clients[worker % len(clients)], self.name) for worker in range(WORKERS)]
        shares = network.split(data, HONEST, arguments.dirichlet, random)
        self._workers = Workers(
            shares, arguments.attack, lambda rows: quorate.aggregate(rows, rule, FAULTY, **method), arguments.seed
        )
        self.accuracies = [network.accuracy(self._params, self._test)]

    def run_round(self, round: int, pool: ThreadPoolExecutor) -> None:
        gradients = self._workers.gradients(self._params)
        list(pool.map(lambda worker: self._models[worker].push(round, worker, gradients[worker]), range(WORKERS)))
        _, self._params = self.model.params(round + 1, timeout=120)
        self.accuracies.append(network.accuracy(self._params, self._test))


def plot(trainings: list[Training], killed_at: int, attack: str, path: Path) -> None:
    figure = Figure(figsize=(7, 4), layout="constrained")
    axes = figure.subplots()
    for training, style in zip(trainings, ("--", "-"), strict=True):
        axes.plot(100 * np.array(training.accuracies), style, label=training.name)
    axes.axvline(killed_at, color="grey", linestyle=":", label="primary killed")
    axes.set(xlabel="round", ylabel="test accuracy (%)", ylim=(0, 100))
    axes.set_title(f"Digits on four PBFT nodes; {FAULTY} of {WORKERS} workers attack ({attack})")
    axes.legend(loc="center right")
    figure.savefig(path)


def parse() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--quorate", default="quorate", help="the quorate binary")
    parser.add_argument("--base-port", type=int, default=7000, help="as in quorate init")
    parser.add_argument("--rule", default="trimmed-mean", help="the robust rule, which follows mixing (NNM)")
    parser.add_argument("--attack", choices=ATTACKS, default="sign-flip")
    parser.add_argument("--dirichlet", type=float, metavar="ALPHA", help="give the workers unequal data, such as 0.3")
    parser.add_argument("--rounds", type=int, default=250)
    parser.add_argument("--seed", type=int, default=0)
    parser.add_argument("--plot", type=Path, default=Path("accuracy.png"))
    parser.add_argument("--native", action="store_true", help="give each worker a `quorate client` of its own")
    arguments = parser.parse_args()
    if shutil.which(arguments.quorate) is None:
        parser.error(f"{arguments.quorate} is not a program; pass --quorate target/release/quorate")
    return arguments


def main() -> None:
    arguments = parse()
    killed_at = arguments.rounds // 3
    # The attack makes the model of the mean overflow.
    np.seterr(all="ignore")
    native = [f"127.0.0.1:{arguments.base_port + 10 + worker}" for worker in range(WORKERS) if arguments.native]
    with (
        cluster(arguments.quorate, arguments.base_port, native) as nodes,
        Redis(nodes=list(nodes), retry_timeout=120) as client,
        ThreadPoolExecutor(WORKERS) as pool,
    ):
        clients = [Redis(nodes=[address], retry_timeout=120) for address in native] or [client]
        trainings = [Training(clients, "mean", False, arguments), Training(clients, arguments.rule, True, arguments)]
        for round in range(arguments.rounds):
            if round == killed_at:
                primaries = (node for node in nodes if Redis(nodes=[node]).info().get("role") == "master")
                victim = next(primaries, next(iter(nodes)))
                nodes[victim].kill()
                print(f"round {round}: killed the primary, {victim}", flush=True)
            for training in trainings:
                training.run_round(round, pool)
            if round % 25 == 24 or round + 1 == arguments.rounds:
                scores = ", ".join(f"{it.name} {it.accuracies[-1]:.1%}" for it in trainings)
                print(f"round {round + 1}: {scores}", flush=True)
    plot(trainings, killed_at, arguments.attack, arguments.plot)
    print(f"wrote {arguments.plot}")


if __name__ == "__main__":
    try:
        main()
    except quorate.QuorateError as error:
        sys.exit(f"error: {error}")
