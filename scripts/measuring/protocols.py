"""Measures five protocols on a LAN and on a WAN, with and without faults, for docs/reference/evaluation.md. It takes about five minutes."""

import argparse

from . import bench
from .figures import Figure, field, markdown, problems
from .model import Case, Report, Runs, Section
from .sections import LONG_TIMEOUTS
from .tables import P50, RATE

# The fewest nodes that tolerate one fault.
NODES = {"raft": 3, "multi-paxos": 3, "paxos": 3, "pbft": 4, "honeybadger": 4}
LAN = "--warm-up 1s -P 16"
# A closed loop is limited to its commands in flight per round trip, so a WAN needs many more.
WAN = f"--warm-up 3s -P 1024 --wan world {LONG_TIMEOUTS}"
CONDITIONS = {
    "LAN": LAN,
    "LAN, one node silent": f"{LAN} --silent-nodes 1",
    "LAN, leader killed: writes resume after": f"{LAN} --kill-leader-at 500ms",
    "WAN": WAN,
    "WAN, one node silent": f"{WAN} --silent-nodes 1",
    "WAN, leader always delayed": f"{WAN} --delay-leader",
}


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("program", metavar="binary", help="the binary to measure")
    parser.add_argument("seconds", nargs="?", type=seconds, default=5.0, help="measured time of each run (default: 5)")
    parser.add_argument("--protocol", action="append", choices=list(NODES), help="only this protocol (repeatable)")


def seconds(text: str) -> float:
    if not 2 <= float(text) <= 3600:
        raise argparse.ArgumentTypeError(f"it is {text}, but must be from 2 to 3600")
    return float(text)


def _cell(case: Case, reports: list[Report]) -> str:
    if any("failure" in report for report in reports):
        return "run failed"
    if "--kill-leader-at" in case.flags:
        return Figure(field("recovery_ms"), "ms").of(reports) or "not in this run"
    # What was in flight when the delay began can still be answered, so the first second does not count.
    if "--delay-leader" in case.flags and all(report["last_success_ms"] < 1000 for report in reports):
        return "stalls"
    return ", ".join([RATE.of(reports), P50.of(reports), *problems(reports)])


def _render(cases: list[Case], runs: Runs) -> str:
    rows: dict[str, list[str]] = {}
    for case in cases:
        rows.setdefault(case.title, [f"`{case.title}`", str(NODES[case.title])]).append(_cell(case, runs[case.name]))
    return markdown(["Protocol", "Nodes", *CONDITIONS], rows.values())


def sections(args: argparse.Namespace) -> list[Section]:
    cases = []
    for protocol in dict.fromkeys(args.protocol or NODES):
        for condition, load in CONDITIONS.items():
            flags = f"--protocol {protocol} --nodes {NODES[protocol]} {load}"
            # In PBFT, most of that many writes would time out.
            flags = flags.replace("-P 1024", "-P 64") if protocol == "pbft" else flags
            cases.append(Case(f"{protocol}, {condition}", protocol, flags, run=bench.may_stall))
    return [Section("compare-protocols", cases, _render, f"-c 64 -t {args.seconds * 1000:.0f}ms", rounds=1)]
