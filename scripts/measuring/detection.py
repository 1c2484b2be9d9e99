"""Scores the fault detectors on real clusters, for docs/reference/evaluation.md. With --load it scores saved traces with another build."""

import argparse
import itertools
import json
import statistics
import tempfile
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from .figures import markdown
from .model import Case, MeasureError, Report, Runs, Section
from .tools import output_of
from .traces import HALVES, SITES, record

DETECTORS = ("cusum", "forest", "autoencoder")
# Clients suffer once the median of five writes in a row stays this much above the usual.
HARM_MS = 100


@dataclass
class Outcome:
    is_found: bool
    false_alarms: int
    # Seconds from the start of the fault to the alarm, and from the alarm until clients suffer.
    delay: float | None
    lead: float | None


def _replay(program: Path, report: Report) -> list[Report]:
    with tempfile.NamedTemporaryFile("w") as file:
        print(report["features"], file=file, flush=True)
        flags = ["--f=1"] if report["is_byzantine"] else []
        return list(json.loads(output_of(program, "detect", "replay", "-o", "json", file.name, *flags))["suspicions"])


def _harm_ms(report: Report) -> float | None:
    usual = statistics.median([took for at, took in report["writes"] if at < report["start_ms"]] or [0])
    later = [write for write in report["writes"] if write[0] >= report["start_ms"]]
    backwards = (later[at : at + 5] for at in reversed(range(len(later) - 4)))
    slow = itertools.takewhile(lambda five: statistics.median(took for _, took in five) > usual + HARM_MS, backwards)
    return min((five[2][0] for five in slow), default=None)


def judge(report: Report, suspicions: list[Report]) -> Outcome:
    """Overlapping suspicions of one subject are one alarm. What a faulty node believes does not count."""
    culprit, start = report["culprit"], report["start_ms"]
    found, false_alarms, until = None, sum([node] != culprit for node in report["convicted"]), dict[str, float]()
    for one in sorted(suspicions, key=lambda one: one["from_ms"]):
        begun, subject = one["from_ms"], str(one["nodes"])
        if begun > report["end_ms"] or (begun >= start and [one["observer"]] == culprit):
            continue
        if begun >= start and one["nodes"] == culprit:
            found = found or begun
        else:
            false_alarms += begun > until.get(subject, 0)
            until[subject] = max(one["to_ms"], until.get(subject, 0))
    is_found, harm = bool(found) or culprit in ([node] for node in report["convicted"]), _harm_ms(report)
    return Outcome(is_found, false_alarms, found and (found - start) / 1000, found and harm and (harm - found) / 1000)


def _cell(outcomes: list[Outcome], is_clean: bool, grows: bool) -> str:
    delays, leads = [one.delay for one in outcomes if one.delay], [one.lead for one in outcomes if one.lead and grows]
    parts = [] if is_clean else [f"{sum(one.is_found for one in outcomes)}/{len(outcomes)}"]
    parts += [f"{statistics.median(delays):.1f} s"] if delays else []
    parts += [f"{statistics.median(leads):.0f} s ahead in {len(leads)}"] if leads else []
    false_alarms = sum(one.false_alarms for one in outcomes)
    return ", ".join(parts + ([f"{false_alarms} false"] if false_alarms or is_clean else []))


def _total(outcomes: list[Outcome], node_hours: float | None) -> str:
    found, false_alarms = sum(one.is_found for one in outcomes), sum(one.false_alarms for one in outcomes)
    if node_hours:
        return f"{false_alarms} in {node_hours:.1f} node-hours"
    return f"precision {found / max(found + false_alarms, 1):.2f}, recall {found / max(len(outcomes), 1):.2f}"


def _render(program: Path, half: str, _cases: list[Case], runs: Runs) -> str:
    rows, hours, totals = [], 0.0, {name: list[Outcome]() for name in DETECTORS}
    for kind in HALVES[half]:
        reports = [report for site in kind.sites for report in runs.get(f"{kind.name} {site}", []) if "features" in report]
        replays, row = [(report, _replay(program, report)) for report in reports], [f"`{kind.name}`"]
        for name in DETECTORS:
            outcomes = [judge(report, [one for one in found if one["detector"] == name]) for report, found in replays]
            totals[name] += outcomes
            row.append(_cell(outcomes, half == "clean", kind.grows))
        rows += [row] if reports else []
        hours += sum(report["node_seconds"] for report in reports) / 3600
    rows.append(["All", *(_total(totals[name], hours if half == "clean" else None) for name in DETECTORS)])
    return markdown([half.capitalize(), *(f"`{name}`" for name in DETECTORS)], rows)


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--half", nargs="+", choices=HALVES, default=[*HALVES], help="the kinds of run (default: all)")
    parser.add_argument("--sites", nargs="+", choices=SITES, default=[*SITES], help="the clusters (default: all)")
    parser.add_argument("--jobs", type=int, default=8, help="clusters that run at the same time, and so disturb each other (default: 8)")


def sections(args: argparse.Namespace) -> list[Section]:
    if args.jobs < 1:
        raise MeasureError(f"--jobs is {args.jobs}, but it must be at least 1")

    def cases(half: str) -> list[Case]:
        pairs = ((kind, site) for kind in HALVES[half] for site in kind.sites if site in args.sites)
        return [
            Case(f"{kind.name} {site}", "", run=partial(record, kind, SITES[site]), needs=("byzantine",) if kind.attack else ())
            for kind, site in pairs
        ]

    return [Section(half, cases(half), partial(_render, args.program, half), rounds=3, jobs=args.jobs) for half in args.half]
