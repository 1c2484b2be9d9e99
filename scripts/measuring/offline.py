"""Prints the figures of docs/reference/evaluation.md that need no cluster. The simulations of adaptation build this checkout, and take half an hour."""

import argparse
from functools import partial

from .figures import markdown, problems
from .model import ROOT, Case, MeasureError, Report, Runs, Section, Setup
from .tools import output_of


def _detectors(setup: Setup, _: str) -> Report:
    short = ["--runs", "1", "--clean-minutes", "1"] if setup.is_smoke else []
    return {"text": output_of(setup.quorate, "detect", "eval", "--half", "held-out", *short)}


def _adaptation(seeds: int, columns: list[str], setup: Setup, test: str) -> Report:
    command = [setup.tools["cargo"], *f"test --quiet --profile ci -p quorate-sim {test} -- --nocapture".split()]
    output = output_of("env", f"QUORATE_ADAPT_SEEDS={1 if setup.is_smoke else seeds}", *map(str, command), cwd=ROOT)
    rows = [line.strip("| ").split(" | ") for line in output.splitlines() if line.startswith("| ")]
    if not rows:
        raise MeasureError(f"the test {test} printed no table")
    return {"text": markdown(["Load", *columns], rows)}


def _python(setup: Setup, arguments: str) -> Report:
    return {"text": output_of("env", "OPENBLAS_NUM_THREADS=1", setup.tools["package"], "-B", *arguments.split(), cwd=ROOT)}


LEADERS = partial(_adaptation, 40, ["Against the default", "Against the best static leader", "Share of the oracle's gain"])
BATCHING = partial(_adaptation, 10, ["`bandit`", "Best fixed setting"])
CASES = [
    Case("detectors", "", run=_detectors, once=True),
    Case("leaders", "", "full_tier_floors_hold_for_leaders", run=LEADERS, needs=("cargo",), once=True),
    Case("bandit", "", "full_tier_floors_hold_for_batching", run=BATCHING, needs=("cargo",), once=True),
    Case("accuracy", "", "examples/federated/attacks.py --seeds 2", run=_python, needs=("package",), once=True),
    Case("aggregation", "", "clients/python/tests/speed.py", run=_python, needs=("package",), once=True),
]


def _render(cases: list[Case], runs: Runs) -> str:
    reports = runs[cases[0].name]
    return str(reports[0].get("text") or "; ".join(problems(reports)) + "\n")


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--only", nargs="+", choices=[case.name for case in CASES], help="only these tables")


def sections(args: argparse.Namespace) -> list[Section]:
    return [Section(case.name, [case], _render) for case in CASES if not args.only or case.name in args.only]
