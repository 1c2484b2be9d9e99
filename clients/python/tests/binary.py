"""Clusters of processes of the `quorate` binary, which QUORATE names."""

import contextlib
import os
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
from local_cluster import LocalCluster, sandbox

from quorate.redis import Redis

BINARY = os.environ.get("QUORATE") or shutil.which("quorate") or ""
needs_binary = pytest.mark.skipif(not BINARY, reason="set QUORATE to the path of the quorate binary")


@contextlib.contextmanager
def processes(directory: Path, *flags: str, size: int = 3) -> Iterator[dict[str, subprocess.Popen[str]]]:
    """Running nodes by their client addresses."""
    with sandbox(directory) as box:
        cluster = LocalCluster(BINARY, box, size, " ".join(["--segment-bytes 4MiB", *flags]))
        nodes = {node.endpoint: node.child.process for node in cluster.nodes}
        for node in nodes:
            with Redis(nodes=[node], retry_timeout=60) as client:
                client.dbsize()
        yield nodes
