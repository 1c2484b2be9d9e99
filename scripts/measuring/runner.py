"""Measures one section, and records where and on what."""

import time
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime
from typing import NotRequired, TypedDict

from local_cluster import LaunchError

from . import bench
from .model import ROOT, Case, MeasureError, Report, Runs, Section, Setup, progress
from .sections import FULL_LOAD
from .tools import TOOLS, output_of, version_of


class Result(TypedDict):
    runs: Runs
    rounds: int
    is_smoke: bool
    date: str
    seconds: int
    build: str
    version: NotRequired[str]
    host: Report


def describe_build(setup: Setup) -> str:
    """The commit that the binary has recorded, or else that of this checkout."""
    version = version_of(setup.quorate)
    features = "".join(f", with the feature `{feature}`" for feature in version["features"])
    if version["commit"]:
        return f"commit {version['commit']}{features}"
    try:
        commit = output_of("git", "rev-parse", "--short", "HEAD", cwd=ROOT).strip()
        changes = output_of("git", "status", "--porcelain", "--", "src", "Cargo.toml", "Cargo.lock", cwd=ROOT)
    except MeasureError:
        return f"an unknown commit{features}"
    return f"commit {commit}{' plus uncommitted changes' if changes else ''}{features}"


def _half_load(runs: Runs) -> int:
    rates = [report["achieved_per_s"] for report in runs.get(FULL_LOAD, []) if "achieved_per_s" in report]
    if not rates:
        raise MeasureError(f"half load is unknown, because the case `{FULL_LOAD}` failed")
    return max(1, int(float(f"{rates[0] / 2:.2g}")))


def _run(setup: Setup, section: Section, case: Case, earlier: Runs) -> Report:
    if missing := [TOOLS[name].title for name in case.needs if name not in setup.tools]:
        return {"skipped": " and ".join(missing)}
    try:
        flags = case.flags.format(half=_half_load(earlier)) if "{half}" in case.flags else case.flags
        flags = bench.with_defaults(flags, section.defaults)
        # Only the sections with defaults have flags of `quorate bench`. The others shorten their runs themselves.
        if setup.is_smoke and section.defaults:
            flags = bench.shortened(flags)
        return (case.run or bench.local)(setup, flags) | {"flags": flags}
    except (MeasureError, LaunchError, OSError) as error:
        progress(f"{section.name}: {case.name} failed: {error}")
        return {"failure": str(error)}


def measure(setup: Setup, section: Section, rounds: int, build: str) -> Result:
    """Runs all cases once per round, so that a slow minute of the machine does not fall on one case alone."""
    began = time.monotonic()
    host = bench.local(setup, "--nodes 1 -c 1 -P 1 --warm-up 0 -t 500ms")["host"]
    rounds = 1 if all(case.once for case in section.cases) else rounds
    runs: Runs = {}

    def run(case: Case) -> Report:
        progress(f"{section.name}, round {len(runs.get(case.name, [])) + 1} of {rounds}: {case.name}")
        return _run(setup, section, case, runs)

    with ThreadPoolExecutor(section.jobs) as pool:
        for done in range(rounds):
            cases = [case for case in section.cases if not (done and case.once)]
            # Only the main thread is interrupted by a signal.
            for case, report in zip(cases, pool.map(run, cases) if section.jobs > 1 else map(run, cases), strict=True):
                runs.setdefault(case.name, []).append(report)
    seconds = round(time.monotonic() - began)
    progress(f"{section.name} took {seconds} s")
    date = datetime.now(UTC).date().isoformat()
    version = version_of(setup.quorate)["version"]
    return Result(runs=runs, rounds=rounds, is_smoke=setup.is_smoke, date=date, seconds=seconds, build=build, version=version, host=host)


def failures(name: str, result: Result) -> list[str]:
    reports = [(case, report) for case, reports in result["runs"].items() for report in reports]
    return [f"{name}: {case}: {why}" for case, report in reports for why in report.get("violations", [report.get("failure")]) if why]
