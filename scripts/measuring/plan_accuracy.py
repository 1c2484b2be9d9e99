"""Calibrates the planner, and prints its predictions beside measurements, for docs/reference/evaluation.md."""

import argparse
import statistics
from functools import partial
from pathlib import Path

from local_cluster import sandbox

from . import bench
from .figures import Figure, field, rounded, values
from .model import ROOT, Case, Report, Runs, Section, Setup
from .tables import P50, P999, RATE, Column, by_case, own

# The width of the band was chosen on these.
TUNING = [
    "--nodes 5",
    "--nodes 7 -d 64",
    "--nodes 3 -d 4096",
    "--nodes 5 -c 8 -P 1",
    "--nodes 5 --reads 90",
    "--nodes 3 --wan continent -P 64",
    "--regions 3 --across raft --wan world",
    "--protocol multi-paxos --nodes 5",
    "--protocol paxos --nodes 3",
    "--protocol pbft --nodes 7",
    "--protocol pbft --nodes 16",
    "--protocol honeybadger --nodes 7 -P 64",
    "--nodes 3 --partitions 4",
    "--nodes 3 --partitions 2 --shards 2",
]
HELD_OUT = [
    "--nodes 3",
    "--nodes 9 -d 128",
    "--nodes 5 -d 2048 -P 8",
    "--nodes 3 -c 16 -P 2",
    "--nodes 3 --reads 50",
    "--nodes 5 --wan continent",
    "--nodes 3 --partitions 16",
    "--nodes 5 --partitions 8 -P 32",
    "--nodes 3 --partitions 4 --shards 2 -d 512",
    "--protocol multi-paxos --nodes 3 --partitions 2",
    "--protocol paxos --nodes 5",
    "--protocol pbft --nodes 10",
    "--protocol pbft --nodes 4 --partitions 4",
    "--protocol pbft --nodes 4 --wan continent -P 32",
    "--protocol honeybadger --nodes 5 -P 32",
]
HALVES = {"tuning": TUNING, "held-out": HELD_OUT}


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--half", choices=HALVES, default="held-out", help="the configurations (default: held-out)")
    parser.add_argument("--calibration", type=Path, default=ROOT / "target/calibration.json", help="where to keep the calibration")


def _calibrate(file: Path, setup: Setup, _flags: str) -> Report:
    with sandbox(setup.data_dir) as box:
        return {"calibration": box.run(setup.quorate, "plan", "calibrate", "--calibration", file, "--dir", box.dir)}


def _compare(plan_flags: list[object], setup: Setup, flags: str) -> Report:
    with sandbox(setup.data_dir) as box:
        return {"plan": box.run(setup.quorate, "plan", *plan_flags)} | bench.local(setup, flags)


def _error_percent(report: Report) -> float | None:
    return 100 * (report["plan"]["predicted_per_s"] / report["achieved_per_s"] - 1) if report.get("achieved_per_s") else None


def _band(report: Report, name: str) -> list[float]:
    return list(report.get("plan", {}).get("band", {}).get(name, []))


def _render(cases: list[Case], runs: Runs) -> str:
    cases = [case for case in cases if case.name != "calibration"]
    figures = {"Predicted/s": Figure(field("plan.predicted_per_s")), "Measured/s": RATE, "Error": Figure(_error_percent, "%")}
    for name, key, measured in (("p50", "p50", P50), ("p99.9", "p999", P999)):
        figures |= {f"Predicted {name}": Figure(field(f"plan.latency_us.{key}", 1e-3), "ms"), f"Measured {name}": measured}
    band: dict[str, Column] = {"Band/s": lambda reports, _: " to ".join(map(rounded, _band(reports[0], "per_s")))}
    text = by_case("Flags", band | {name: own(figure) for name, figure in figures.items()})(cases, runs)
    if errors := [abs(statistics.median(found)) for case in cases if (found := values(runs[case.name], _error_percent))]:
        text += f"\nThe error in throughput is {statistics.median(errors):.0f} % in the median, and {max(errors):.0f} % at worst.\n"
    for name, metric in (("per_s", RATE.metric), ("p50_us", field("latency_us.p50"))):
        pairs = [(_band(report, name), metric(report)) for case in cases for report in runs[case.name]]
        held = [ends[0] <= value <= ends[1] for ends, value in pairs if ends and value]
        text += f"The band `{name}` holds {sum(held)} of {len(held)} measurements.\n"
    return text


def sections(args: argparse.Namespace) -> list[Section]:
    cases = [Case("calibration", "", run=partial(_calibrate, args.calibration), once=True)]
    for flags in HALVES[args.half]:
        cases.append(Case(flags, f"`{flags}`", flags, run=partial(_compare, [*flags.split(), "--calibration", args.calibration])))
    return [Section("plan-accuracy", cases, _render, "-t 2s --warm-up 1s")]
