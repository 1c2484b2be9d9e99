"""Checks PBFT against its performance targets, and exits with 7 if it misses one."""

import argparse
import math
from typing import NamedTuple

from .figures import Figure, Metric, field, markdown, median, rounded
from .model import Case, Runs, Section
from .sections import FULL_LOAD, MAC, PBFT
from .tables import P50, P999, RATE, own, throughput

NATIVE = f"{PBFT} --native {MAC}"
# Writes per second of Themis, the fastest other PBFT tried on two cores: four nodes, 16 bytes, no authentication, no disk.
BEST_PEER = 93_700
# The usual causes of a high tail latency.
STALLS = {title: own(Figure(field(f"{of}_standstills.total_ms"), "ms")) for title, of in (("Disk stalls", "disk"), ("CPU steal", "core"))}


class Target(NamedTuple):
    """Bounds for the median of a metric, or for its ratio to the median of `per`."""

    title: str
    case: str
    metric: Metric
    per: tuple[str, Metric] | None = None
    least: float = 0
    most: float = math.inf

    def value(self, runs: Runs) -> float:
        value, divisor = median(runs[self.case], self.metric), median(runs[self.per[0]], self.per[1]) if self.per else 1
        return value / divisor if value is not None and divisor else math.nan


def _part(name: str, rounds: int, defaults: str, cases: dict[str, str], *targets: Target) -> Section:
    def missed(runs: Runs) -> list[str]:
        # A refusal is quick, and would flatter every latency.
        refused = [f"no errors in `{case}`" for case, reports in runs.items() if any(report.get("errors") for report in reports)]
        return [target.title for target in targets if not target.least <= target.value(runs) <= target.most] + refused

    def render(cases: list[Case], runs: Runs) -> str:
        rows = []
        for target in targets:
            bound = f"at least {target.least:,g}" if target.least else f"at most {target.most:g}"
            rows.append([target.title, bound, rounded(target.value(runs)), "**no**" if target.title in missed(runs) else "yes"])
        return f"{throughput(STALLS)(cases, runs)}\n{markdown(['Figure', 'Target', 'Result', 'Met'], rows)}"

    return Section(name, [Case(case, f"`{case}`", flags) for case, flags in cases.items()], render, defaults, rounds, missed=missed)


HALF = f"{NATIVE} --rate {{half}}"
TAIL = (
    Target("p99.9 at half load, in ms", "half", P999.metric, most=100),
    Target("Its ratio to the p50", "half", P999.metric, ("half", P50.metric), most=10),
)
PARTS = [
    _part(
        "rate",
        5,
        "--nodes 4 -d 16 -t 2s",
        {"raft": "", FULL_LOAD: NATIVE, "half": f"{HALF} -t 15s"},
        Target("Writes/s", FULL_LOAD, RATE.metric, least=2.5 * BEST_PEER),
        Target("Their ratio to Raft's", FULL_LOAD, RATE.metric, ("raft", RATE.metric), least=0.5),
        *TAIL,
    ),
    _part(
        "lone",
        25,
        "--nodes 4 -d 16 -c 1 -P 1 --warm-up 500ms -t 1s",
        {"raft": "", "pbft": NATIVE, "raft-volatile": "--durability none", "pbft-volatile": f"{NATIVE} --durability none"},
        Target("Ratio of the p50 to Raft's", "pbft", P50.metric, ("raft", P50.metric), most=3),
        Target("The same without durability", "pbft-volatile", P50.metric, ("raft-volatile", P50.metric), most=2),
    ),
    _part(
        "limit",
        3,
        "-t 2s",
        {"four": f"{NATIVE} --nodes 4 -d 16 --limit", "sixteen": f"{NATIVE} --nodes 16 --limit"},
        *(Target(f"Ratio of {size} nodes to the baseline", size, field("share_of_limit"), least=0.1) for size in ("four", "sixteen")),
    ),
    _part(
        "large",
        5,
        "--nodes 16 -t 4s",
        {FULL_LOAD: NATIVE, "half": f"{HALF} -t 60s", "twenty": f"{NATIVE} --nodes 20 --rate 3500"},
        Target("Writes/s", FULL_LOAD, RATE.metric, least=35_000),
        *TAIL,
        Target("p50 of 20 nodes, in ms", "twenty", P50.metric, most=10),
    ),
    _part("long", 1, "--nodes 16 -t 4s", {FULL_LOAD: NATIVE, "half": f"{HALF} -t 600s"}, *TAIL),
]
BY_NAME = {part.name: part for part in PARTS}


def _named(name: str) -> Section:
    if name not in BY_NAME:
        raise argparse.ArgumentTypeError(f"unknown part `{name}`; choose from {', '.join(BY_NAME)}")
    return BY_NAME[name]


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("parts", nargs="*", type=_named, help=f"{', '.join(BY_NAME)} (default: all but the last)")


def sections(args: argparse.Namespace) -> list[Section]:
    return args.parts or PARTS[:-1]
