"""The types that all modules share."""

import sys
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parents[2]

# The result of one run, mostly the JSON of `quorate bench`. A run without figures has only the field `failure` or `skipped`.
Report = dict[str, Any]
# For each case, one report per round.
Runs = dict[str, list[Report]]


class MeasureError(Exception):
    """A run or a request failed. The message is for the user."""


@dataclass(frozen=True)
class Setup:
    quorate: Path
    # The optional programs that were found, by their names in `tools.TOOLS`.
    tools: dict[str, Path]
    data_dir: Path
    is_smoke: bool
    soak_minutes: float


@dataclass(frozen=True)
class Case:
    """One configuration, which runs once per round."""

    name: str
    title: str
    flags: str = ""
    # The case of the same section that this one is compared with.
    base: str = ""
    # Gets the setup and the flags. The default is `quorate bench` on a cluster of its own.
    run: Callable[[Setup, str], Report] | None = None
    needs: tuple[str, ...] = ()
    # Runs only in the first round, because it is slow.
    once: bool = False


@dataclass(frozen=True)
class Section:
    """Cases that run in turns, and give one table."""

    name: str
    cases: list[Case]
    render: Callable[[list[Case], Runs], str]
    # Flags of each case that does not set them itself.
    defaults: str = ""
    # Unless --rounds is given.
    rounds: int = 3
    # How many cases run at the same time.
    jobs: int = 1
    # Returns the performance targets that the runs have missed.
    missed: Callable[[Runs], list[str]] | None = None


def progress(text: str) -> None:
    print(text, file=sys.stderr, flush=True)
