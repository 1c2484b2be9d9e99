"""Turns reports into figures, and figures into Markdown."""

import statistics
from collections.abc import Callable, Iterable, Sequence
from decimal import Decimal
from typing import NamedTuple

from .model import Report

Metric = Callable[[Report], float | None]


def field(path: str, scale: float = 1) -> Metric:
    """The number at a dotted path, or None where a report lacks it."""

    def read(report: Report) -> float | None:
        *parents, name = path.split(".")
        for parent in parents:
            report = report.get(parent) or {}
        return None if report.get(name) is None else float(report[name]) * scale

    return read


def rounded(value: float) -> str:
    """Three significant digits, without an exponent."""
    value = float(f"{value:.3g}")
    return f"{value:,.0f}" if abs(value) >= 100 else f"{Decimal(f'{value:g}'):f}"


def values(reports: list[Report], metric: Metric) -> list[float]:
    return [value for value in map(metric, reports) if value is not None]


def median(reports: list[Report], metric: Metric) -> float | None:
    found = values(reports, metric)
    return statistics.median(found) if found else None


def ratios(reports: list[Report], metric: Metric, references: list[Report], reference_metric: Metric) -> list[float]:
    """One ratio per round, so that both of its sides met the machine at the same speed."""
    pairs = zip(map(metric, reports), map(reference_metric, references), strict=False)
    return [value / reference for value, reference in pairs if value is not None and reference]


def ratio(reports: list[Report], metric: Metric, references: list[Report], reference_metric: Metric, unit: str = "") -> str:
    """The ratio of the two medians, so that a reader can check it, with the range of the rounds' own ratios."""
    ours, theirs = median(reports, metric), median(references, reference_metric)
    if ours is None or not theirs:
        return ""
    scale = 100 if unit == "%" else 1
    text, rounds = f"{rounded(scale * ours / theirs)} {unit}".strip(), ratios(reports, metric, references, reference_metric)
    return f"{text} ({rounded(scale * min(rounds))} to {rounded(scale * max(rounds))})" if len(rounds) > 1 else text


def summary(found: Sequence[float], unit: str = "", with_range: bool = False) -> str:
    if not found:
        return ""
    text = f"{rounded(statistics.median(found))} {unit}".strip()
    return f"{text} ({rounded(min(found))} to {rounded(max(found))})" if with_range and len(found) > 1 else text


class Figure(NamedTuple):
    metric: Metric
    unit: str = ""
    with_range: bool = False

    def of(self, reports: list[Report]) -> str:
        return summary(values(reports, self.metric), self.unit, self.with_range)


def problems(reports: list[Report]) -> list[str]:
    """What a reader must know before trusting the figures of these runs."""
    found = sorted({f"not measured: needs {report['skipped']}" for report in reports if "skipped" in report})
    if failures := sum("failure" in report for report in reports):
        found.append(f"**{failures} of {len(reports)} runs failed**")
    parts = [part for report in reports for part in (report, report.get("busy", {}), report.get("single", {}))]
    if failed := max((part.get("errors", 0) + part.get("indeterminate", 0) for part in parts), default=0):
        found.append(f"up to {failed:,} commands failed or have an unknown outcome")
    return found


def markdown(head: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    """A table without its empty columns."""
    body = list(rows)
    used = [column for column in range(len(head)) if any(row[column] for row in body)]
    lines = ["| " + " | ".join(row[column] for column in used) + " |\n" for row in (head, *body)]
    return "".join([lines[0], "|---" * len(used) + "|\n", *lines[1:]])
