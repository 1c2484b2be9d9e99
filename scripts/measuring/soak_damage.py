"""Damages a node's files, as a failing disk would."""

import itertools
import random
import time
from contextlib import suppress
from pathlib import Path

from local_cluster import Node, wait_for

from .model import progress
from .soak_cluster import SoakCluster

# Patterns within a data directory.
FILES = {"values": "values*/*", "snapshots": "snapshots*/**/*.qs", "log": "wal*/*"}
BLOCK_BYTES = 4096
FOUND = b"name=disk_damage"
# Longer than a pass of the scrubber with its pause.
FOUND_WITHIN_SECONDS = 10


def _flip(file: Path, count: int) -> bool:
    """Inverts `count` bytes of a block that is not empty, if there is one."""
    with suppress(FileNotFoundError), file.open("r+b", buffering=0) as opened:
        data = opened.readall()
        if used := [at for at in range(0, len(data), BLOCK_BYTES) if any(data[at : at + 64])]:
            start = random.choice(used)
            at = random.randrange(start, min(start + BLOCK_BYTES, len(data)), count)
            opened.seek(at)
            opened.write(bytes(byte ^ 0xFF for byte in data[at : at + count]))
            return True
    return False


def _damage(kind: str, files: list[Path]) -> Path | None:
    """Returns the damaged file or directory."""
    random.shuffle(files)
    if kind != "log":
        return next((file for file in files if _flip(file, 1)), None)
    # Nearly all bytes of a log are in free files or in entries that a snapshot covers, where damage is harmless. A block has headers too.
    log = files[0].parent
    flipped = [_flip(file, BLOCK_BYTES) for file in files if file.parent == log]
    return log if any(flipped) else None


class Damage:
    def __init__(self, cluster: SoakCluster) -> None:
        self.cluster, self._kinds = cluster, itertools.cycle(FILES)
        # The damage that a node has reported.
        self.counts = dict.fromkeys(FILES, 0)

    def has_done_everything(self) -> bool:
        return all(self.counts.values())

    def take_turn(self) -> None:
        """The bytes may be garbage, which no node reports."""
        kind, node = next(self._kinds), random.choice([node for node in self.cluster.nodes if node is not self.cluster.spared])
        before, files = self._reports(node), [file for file in node.dir.glob(FILES[kind]) if file.is_file()]
        if damaged := _damage(kind, files):
            progress(f"soak: {time.strftime('%T')} damage {damaged.relative_to(self.cluster.dir)}")
            deadline = time.monotonic() + FOUND_WITHIN_SECONDS
            while self._reports(node) == before and time.monotonic() < deadline:
                time.sleep(0.2)
            self.counts[kind] += self._reports(node) > before
            wait_for(f"the repair of node {node.id}", lambda: self.cluster.metrics(node)["quorate_replicas_suspended"] == 0 or None)

    @staticmethod
    def _reports(node: Node) -> int:
        return node.child.log.read_bytes().count(FOUND)
