"""Renders a section, and replaces it between its markers in a page."""

import re
from collections.abc import Iterable
from pathlib import Path

from .model import ROOT, MeasureError, Section
from .runner import Result
from .sections import OVERVIEW, SECTIONS

PAGE = ROOT / "docs/reference/performance.md"


def _provenance(section: Section, result: Result) -> str:
    """Only the overview describes the machine in full. The disk's speed varies most, so each table has it."""
    host = result["host"]
    single = ", or 1 where there is no range" if result["rounds"] > 1 and any(case.once for case in section.cases) else ""
    sentences = [f"Runs per row: {result['rounds']}{single}."]
    # The page names its release once. Other suites compare builds within a release.
    if section.name not in SECTIONS or "version" not in result:
        sentences.insert(0, f"Measured at {result['build']}.")
    elif section.name == OVERVIEW.name:
        sentences.insert(0, f"Measured with Quorate {result['version']}.")
    if result["is_smoke"]:
        sentences.insert(0, "**A smoke test: these figures mean nothing.**")
    if section.name == OVERVIEW.name:
        parts = [f"{host['cores']} cores ({host['cpu']})", f"{host['memory_bytes'] / 2**30:.0f} GiB", f"Linux {host['kernel']}"]
        if host.get("filesystem"):
            parts.append(host["filesystem"]["kind"])
        sentences.append(f"Hardware: {', '.join(parts)}.")
    if host.get("sync_write_us"):
        sentences.append(f"A synced 4 KiB write took {host['sync_write_us']:.0f} us.")
    return " ".join(sentences) + "\n"


def without_defaults(flags: str, defaults: str) -> str:
    """Both are flags of `quorate bench`, and each flag of `defaults` has a value."""
    words, flags = defaults.split(), f" {flags} "
    for flag, value in zip(words[::2], words[1::2], strict=True):
        flags = flags.replace(f" {flag} {value} ", " ")
    return flags.strip()


def render(section: Section, result: Result) -> str:
    """On the page, the flags that rows have by default stand once, below their table."""
    cases = [case for case in section.cases if case.name in result["runs"]]
    defaults = section.defaults if section.name in SECTIONS and not result["is_smoke"] else ""
    runs = {
        name: [report | {"flags": without_defaults(report.get("flags", ""), defaults)} for report in reports]
        for name, reports in result["runs"].items()
    }
    note = f"Default flags: `{defaults}`. " if defaults else ""
    return f"{section.render(cases, runs)}\n{note}{_provenance(section, result)}"


def _around(page: Path, name: str) -> tuple[str, str]:
    """The text of the page before and after a section's figures. Markers without a name are the overview's."""
    text = page.read_text(encoding="utf-8")
    label = f"(?: {name})?" if name == OVERVIEW.name else f" {name}"
    begin, end = (list(re.finditer(f"<!-- scripts/measure: {edge}{label} -->", text)) for edge in ("begin", "end"))
    if len(begin) != 1 or len(end) != 1 or end[0].start() < begin[0].end():
        raise MeasureError(
            f"{page} needs the lines <!-- scripts/measure: begin {name} --> and <!-- scripts/measure: end {name} -->, once each"
        )
    return text[: begin[0].end()], text[end[0].start() :]


def check(page: Path, names: Iterable[str]) -> None:
    for name in names:
        _around(page, name)


def replace(page: Path, name: str, text: str) -> None:
    before, after = _around(page, name)
    page.write_text(f"{before}\n\n{text}\n{after}", encoding="utf-8")
