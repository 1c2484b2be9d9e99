"""Clusters of processes of the `quorate` binary, which QUORATE names."""

import contextlib
import os
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
from support import free_ports

from quorate.redis import Redis

BINARY = os.environ.get("QUORATE") or shutil.which("quorate") or ""
needs_binary = pytest.mark.skipif(not BINARY, reason="set QUORATE to the path of the quorate binary")


@contextlib.contextmanager
def processes(directory: Path, *flags: str, size: int = 3) -> Iterator[dict[str, "subprocess.Popen[bytes]"]]:
    """Running nodes by their client addresses."""
    base = free_ports(offsets=(0, 100, 200))
    init = ["init", "--nodes", str(size), "--base-port", str(base), "--segment-bytes", "4MiB", "--dir", str(directory)]
    subprocess.run([BINARY, *init, *flags], check=True, capture_output=True)
    nodes = {}
    try:
        for number, config in enumerate(sorted(directory.glob("node*.toml")), 1):
            command = [BINARY, "start", "--config", str(config)]
            nodes[f"127.0.0.1:{base + number}"] = subprocess.Popen(command, stdout=subprocess.DEVNULL)
        for node in nodes:
            with Redis(nodes=[node], retry_timeout=60) as client:
                client.dbsize()
        yield nodes
    finally:
        for process in nodes.values():
            process.kill()
            process.wait()
