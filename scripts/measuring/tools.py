"""Finds the optional programs that some cases need."""

import json
import os
import shutil
import subprocess
from pathlib import Path
from typing import Any, NamedTuple

from .model import ROOT, MeasureError


class Tool(NamedTuple):
    title: str
    remedy: str


TOOLS = {
    "previous": Tool("an earlier release", "build it with `cargo build --release`, and pass that binary as --previous-binary"),
    "byzantine": Tool("a build with attacks", "build with `--release --features byzantine`, and pass that binary as --byzantine-binary"),
    "redis-server": Tool("Redis", "install it (Debian: redis-server), or pass --redis-server"),
    "redis-benchmark": Tool("`redis-benchmark`", "install it (Debian: redis-tools)"),
    "etcd": Tool("etcd", "install it (Debian: etcd-server), or pass --etcd"),
    "go": Tool("Go", "install Go 1.27 or newer"),
    "java": Tool("Java", "install a JDK 25 or newer"),
    "javac": Tool("a JDK", "install a JDK 25 or newer"),
    "mvn": Tool("Maven", "install Maven 3.10 or newer"),
    "libraries": Tool("the client libraries", "run `scripts/check-libraries prepare`, or pass --libraries-python"),
    "package": Tool("the Python package", "install the wheel, scikit-learn, matplotlib and byzfl, and pass that Python as --package-python"),
    "vectors": Tool("a Python for vectors", "install faiss-cpu, onnxruntime, tokenizers<1, huggingface_hub and psycopg, and pass --vectors-python"),
    "initdb": Tool("PostgreSQL with pgvector", "install them (conda-forge: pgvector), and put `initdb` on the PATH"),
    "cargo": Tool("Cargo", "install Rust"),
}
NOT_ON_PATH = ("previous", "byzantine", "libraries", "package", "vectors")
LIBRARIES_PYTHON = ROOT / "target/libraries/full/bin/python"


def executable(path: Path, remedy: str) -> Path:
    if not (path.is_file() and os.access(path, os.X_OK)):
        raise MeasureError(f"{path} is not an executable; {remedy}")
    return path.absolute()


def output_of(*command: str | Path, cwd: Path | None = None) -> str:
    try:
        done = subprocess.run(command, cwd=cwd, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False)
    except OSError as error:
        raise MeasureError(f"cannot run {command[0]}: {error}") from error
    if done.returncode != 0:
        why = (done.stderr or done.stdout).strip()[-600:]
        raise MeasureError(f"`{' '.join(map(str, command))}` failed with exit code {done.returncode}: {why}")
    return done.stdout


def version_of(quorate: Path) -> dict[str, Any]:
    try:
        version: dict[str, Any] = json.loads(output_of(quorate, "version", "-o", "json"))
    except ValueError as error:
        raise MeasureError(f"{quorate} is not a build of Quorate: it printed no version") from error
    return version


def find(quorate: Path, named: dict[str, Path | None]) -> dict[str, Path]:
    """The programs that the caller has named, and otherwise those on the PATH."""
    found = {"byzantine": quorate} if "byzantine" in version_of(quorate)["features"] else {}
    if LIBRARIES_PYTHON.exists():
        found["libraries"] = LIBRARIES_PYTHON
    for name, tool in TOOLS.items():
        if path := named.get(name):
            found[name] = executable(path, tool.remedy)
        elif name not in NOT_ON_PATH and (on_path := shutil.which(name)):
            found[name] = Path(on_path)
    return found
