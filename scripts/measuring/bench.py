"""Runs `quorate bench`."""

import json
import re
import shlex
from collections.abc import Iterable
from pathlib import Path

from local_cluster import Child, Sandbox, sandbox

from .model import Report, Setup
from .tools import version_of

# The bench prints a report and exits with this code when most commands fail.
MOST_FAILED = 4
# What a run may take beyond its measured time.
OVERHEAD_SECONDS_MAX = 600
# That of the bench's own clusters.
SEGMENT_SIZE = "32MiB"
# For comparisons with systems that do not encrypt.
UNENCRYPTED = "--set peer.encrypt=false"
UNIT_SECONDS = {"ms": 0.001, "s": 1, "m": 60, "h": 3600}
BULKY_FIELDS = ("timeline", "stages", "operations", "command")


def with_defaults(flags: str, defaults: str) -> str:
    """Adds each pair of a flag and its value from `defaults` that `flags` lacks."""
    words, pairs = flags.split(), defaults.split()
    for flag, value in zip(pairs[::2], pairs[1::2], strict=True):
        if flag not in words:
            words += [flag, value]
    return " ".join(words)


def shortened(flags: str) -> str:
    """The same configuration for about a second, to test this script."""
    words = with_defaults(flags, "-t 1s --warm-up 0 --keys 1000").split()
    # An attack takes a third of the run, and on a WAN the first reply can take seconds.
    duration = "4s" if "--wan" in words or "--attack" in words else "1s"
    # The bench can begin before all nodes of a large Byzantine-tolerant cluster are connected.
    warm_up = "2s" if "pbft" in words or "honeybadger" in words else "0"
    keys = str(min(1000, int(words[words.index("--keys") + 1])))
    short = {"-t": duration, "--warm-up": warm_up, "--keys": keys, "--kill-leader-at": "100ms", "--idle-groups": "100"}
    return " ".join(short.get(flag, word) for flag, word in zip(["", *words], words, strict=False))


def start(box: Sandbox, program: Path, flags: str, *more: object, name: str = "bench", env: dict[str, str] | None = None) -> Child:
    words = [*shlex.split(flags), *more]
    results = [] if "--results" in words else ["--no-results"]
    # On SIGTERM the bench ends its own nodes.
    return box.spawn(name, [program, "bench", "-o", "json", *results, *words], env, grace_seconds=30)


def finish(child: Child, exit_codes: tuple[int, ...] = (0,)) -> Report:
    duration = re.search(r" (?:-t|--duration)[ =]?([\d.]+)(ms|s|m|h)", " ".join(child.command))
    text = child.output(OVERHEAD_SECONDS_MAX + (float(duration[1]) * UNIT_SECONDS[duration[2]] if duration else 0))
    if child.process.returncode not in exit_codes or not text:
        raise child.error(f"failed with exit code {child.process.returncode}")
    report = json.loads(text)
    report["last_success_ms"] = max((moment["at_ms"] for moment in report.get("timeline", []) if moment["ok"]), default=0)
    return {name: value for name, value in report.items() if name not in BULKY_FIELDS}


def _local(setup: Setup, program: Path, flags: str, *more: object, exit_codes: tuple[int, ...] = (0,)) -> Report:
    with sandbox(setup.data_dir) as box:
        directory = [] if "--dir" in flags else ["--dir", box.dir / "data"]
        return finish(start(box, program, flags, *directory, *more), exit_codes)


def local(setup: Setup, flags: str) -> Report:
    return _local(setup, setup.quorate, flags)


def may_stall(setup: Setup, flags: str) -> Report:
    return _local(setup, setup.quorate, flags, exit_codes=(0, MOST_FAILED))


def previous_release(setup: Setup, flags: str) -> Report:
    """Both releases get the same load generator, unless it holds the native client, which is part of a release."""
    program = setup.tools["previous"]
    if "--native" in flags.split():
        report = _local(setup, program, flags, "--set", f"log.segment_bytes={SEGMENT_SIZE}")
    else:
        report = _local(setup, setup.quorate, flags, "--program", program)
    return report | {"version": version_of(program)["version"]}


def attacked(setup: Setup, flags: str) -> Report:
    return _local(setup, setup.tools["byzantine"], flags)


def against(setup: Setup, box: Sandbox, endpoint: str, servers: Iterable[Child], flags: str) -> Report:
    """Loads servers that run in `box`."""
    pids = ",".join(str(server.process.pid) for server in servers)
    return finish(start(box, setup.quorate, flags, "--endpoints", endpoint, "--processes", pids))
