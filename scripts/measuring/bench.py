"""Runs `quorate bench`."""

import json
from collections.abc import Iterable
from pathlib import Path

from .model import Report, Setup
from .processes import Child, Sandbox, sandbox

# The bench prints a report and exits with this code when most commands fail.
MOST_FAILED = 4
RUN_SECONDS_MAX = 600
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


def start(box: Sandbox, program: Path, flags: str, *more: object, name: str = "bench") -> Child:
    # On SIGTERM the bench ends its own nodes.
    return box.spawn(name, [program, "bench", "-o", "json", "--no-results", *flags.split(), *more], grace_seconds=30)


def finish(child: Child, exit_codes: tuple[int, ...] = (0,)) -> Report:
    text = child.output(RUN_SECONDS_MAX)
    if child.process.returncode not in exit_codes or not text:
        raise child.error(f"failed with exit code {child.process.returncode}")
    return {name: value for name, value in json.loads(text).items() if name not in BULKY_FIELDS}


def _local(setup: Setup, program: Path, flags: str, *more: object) -> Report:
    with sandbox(setup.data_dir) as box:
        return finish(start(box, program, flags, "--dir", box.dir / "data", *more))


def local(setup: Setup, flags: str) -> Report:
    return _local(setup, setup.quorate, flags)


def old_release(setup: Setup, flags: str) -> Report:
    """Both releases get the same load generator, unless it holds the native client, which is part of a release."""
    if "--native" in flags.split():
        return _local(setup, setup.tools["old"], flags)
    return _local(setup, setup.quorate, flags, "--program", setup.tools["old"])


def attacked(setup: Setup, flags: str) -> Report:
    return _local(setup, setup.tools["byzantine"], flags)


def against(setup: Setup, box: Sandbox, endpoint: str, servers: Iterable[Child], flags: str) -> Report:
    """Loads servers that run in `box`."""
    pids = ",".join(str(server.process.pid) for server in servers)
    return finish(start(box, setup.quorate, flags, "--endpoints", endpoint, "--processes", pids))
