"""Tells whether memory or disk use stays bounded."""

import itertools
import os
import statistics
from contextlib import suppress
from pathlib import Path

from .model import MeasureError

# A rise must exceed both limits to count as growth.
RISE_SHARE, RISE_BYTES = 0.05, 4 << 20

# Pairs of the share of the soak that has passed, and a size in bytes.
Samples = list[tuple[float, int]]


def late_medians(samples: Samples) -> list[float]:
    """The medians of the three thirds of the second half."""
    thirds = [[size for at, size in samples if sixth / 6 <= at < (sixth + 1) / 6] for sixth in (3, 4, 5)]
    if not all(thirds):
        raise MeasureError("a node has no sample in a sixth of the soak; raise --soak-minutes")
    return [statistics.median_low(third) for third in thirds]


def keeps_growing(medians: list[float]) -> bool:
    """One rise is no trend, because the log grows by whole segments to a new peak. It counts only if it doubles the size."""
    rises = [later - earlier > max(RISE_SHARE * earlier, RISE_BYTES) for earlier, later in itertools.pairwise(medians)]
    return all(rises) or (any(rises) and medians[-1] > 2 * medians[0])


def directory_bytes(directory: Path) -> int:
    """Allocated bytes. A running node may delete a file at any time."""
    total = 0
    for parent, _, names in os.walk(directory):
        for name in names:
            with suppress(FileNotFoundError):
                total += Path(parent, name).stat().st_blocks * 512
    return total
