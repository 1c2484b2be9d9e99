"""Measures a release build and prints the tables of docs/reference/performance.md, section by section.

On two cores the soak takes an hour, and all other sections together about 45 minutes. Use an otherwise idle machine.
A row whose optional program is missing is marked as not measured. Exits with 1 if a run or a check of the soak fails.
"""

import argparse
import dataclasses
import json
import os
import shutil
import signal
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

from local_cluster import LaunchError

from . import (
    adapt,
    aims,
    chart,
    compare,
    detection,
    offline,
    page,
    plan_accuracy,
    protocols,
    runner,
    tools,
)
from .model import ROOT, MeasureError, Section, Setup, progress
from .runner import Result
from .sections import FULL_LOAD, OVERVIEW, PEERS, ROWS, SECTIONS
from .survey.section import FAMILIES, SURVEY

FORMAT = "quorate measurements 1"
# Each has `add_arguments(parser)` and `sections(args)`.
SUITES = {
    "adapt": adapt,
    "aims": aims,
    "compare": compare,
    "compare-protocols": protocols,
    "detection": detection,
    "offline": offline,
    "plan-accuracy": plan_accuracy,
}
EXIT_TARGET_MISSED = 7


def _page_parser() -> argparse.ArgumentParser:
    epilog = f"sections:\n  {' '.join(SECTIONS)}\n\nrows of the overview:\n  {' '.join(ROWS)}"
    epilog += f"\n\nother suites, each with its own --help (measure SUITE ...):\n  {' '.join(SUITES)}"
    parser = argparse.ArgumentParser(description=__doc__, epilog=epilog, formatter_class=argparse.RawDescriptionHelpFormatter)
    add = parser.add_argument
    add("--only", nargs="+", choices=[*SECTIONS, *ROWS, *FAMILIES], metavar="SECTION", help="only these sections, rows of the overview, or families of the survey")
    add("--skip", nargs="+", choices=list(SECTIONS), default=[], metavar="SECTION", help="all but these sections")
    add(
        "--write",
        nargs="?",
        const=page.PAGE,
        type=Path,
        metavar="PAGE",
        help="replace the sections in docs/reference/performance.md or PAGE, and peers.svg beside it",
    )
    add("--soak-minutes", type=float, metavar="MINUTES", help="length of the soak (default: 60, and 1 with --smoke)")
    return parser


def _add_common_arguments(parser: argparse.ArgumentParser) -> None:
    add = parser.add_argument
    binary = os.environ.get("QUORATE", ROOT / "target/release/quorate")
    add("--program", type=Path, default=binary, metavar="FILE", help="the binary to measure (default: $QUORATE, or the release build)")
    add("--save", type=Path, metavar="FILE", help="store the raw results as JSON; other sections in FILE stay")
    add("--load", type=Path, metavar="FILE", help="take the results from such a file instead of measuring")
    add("--rounds", type=int, help="runs per row (default: 3, unless a suite sets its own)")
    add("--smoke", action="store_true", help="short runs that test this script; their figures mean nothing")
    add("--dir", type=Path, help="where servers store their data (default: the temporary directory, or /var/tmp if that is in memory)")
    add = parser.add_argument_group("optional programs").add_argument
    add("--previous-binary", type=Path, metavar="FILE", help="an earlier release")
    add("--byzantine-binary", type=Path, metavar="FILE", help="a build with the feature `byzantine`, if the measured one lacks it")
    add(
        "--redis-server",
        type=Path,
        default=os.environ.get("QUORATE_REDIS_SERVER"),
        metavar="FILE",
        help="default: $QUORATE_REDIS_SERVER, or from the PATH",
    )
    add("--etcd", type=Path, metavar="FILE", help="default: from the PATH")
    add("--libraries-python", type=Path, metavar="FILE", help="a Python with the soak's client libraries (default: that of scripts/check-libraries)")
    add("--vectors-python", type=Path, metavar="FILE", help="a Python with faiss-cpu, onnxruntime, tokenizers<1, huggingface_hub and psycopg")
    add("--package-python", type=Path, metavar="FILE", help="a Python with the measured build's wheel, scikit-learn, matplotlib and byzfl")


def _arguments() -> argparse.Namespace:
    words = sys.argv[1:]
    if suite := SUITES.get(words[0]) if words else None:
        parser = argparse.ArgumentParser(prog=f"measure {words.pop(0)}", description=suite.__doc__)
        parser.set_defaults(sections=suite.sections, only=None, write=None, soak_minutes=None)
        suite.add_arguments(parser)
    else:
        parser = _page_parser()
        parser.set_defaults(sections=_selected)
    _add_common_arguments(parser)
    end = words.index("--") if suite is compare and "--" in words else len(words)
    parser.set_defaults(bench_flags=words[end + 1 :])
    args = parser.parse_intermixed_args(words[:end])
    if args.soak_minutes is None:
        args.soak_minutes = 1 if args.smoke else 60
    if args.rounds is not None and args.rounds < 1:
        parser.error("--rounds must be at least 1")
    if not 0.5 <= args.soak_minutes <= 1440:
        parser.error(f"--soak-minutes is {args.soak_minutes:g}, but it must be from 0.5 to 1440")
    if args.load and (args.save or args.smoke):
        parser.error("--load measures nothing; omit --save and --smoke")
    if args.only and "half" in args.only and not {FULL_LOAD, OVERVIEW.name} & set(args.only):
        parser.error(f"the row `half` needs the row `{FULL_LOAD}`")
    return args


def _selected(args: argparse.Namespace) -> list[Section]:
    names = args.only or list(SECTIONS)
    sections = [section for name, section in SECTIONS.items() if name in names]
    if OVERVIEW.name not in names and (rows := [case for name, case in ROWS.items() if name in names]):
        sections.insert(0, dataclasses.replace(OVERVIEW, cases=rows))
    if SURVEY.name not in names and (families := [case for name, case in FAMILIES.items() if name in names]):
        sections.append(dataclasses.replace(SURVEY, cases=families))
    return [section for section in sections if section.name not in args.skip]


def _data_dir(named: Path | None) -> Path:
    candidates = [named] if named else [Path(tempfile.gettempdir()), Path("/var/tmp")]
    for directory in candidates:
        if not directory.is_dir():
            raise MeasureError(f"{directory} is not a directory; pass another as --dir")
        if tools.output_of("stat", "-f", "-c", "%T", directory).strip() not in ("tmpfs", "ramfs"):
            return directory.resolve()
    raise MeasureError(f"{candidates[-1]} is in memory, where a sync costs nothing; pass a directory on a disk as --dir")


def _load(file: Path) -> dict[str, Result]:
    try:
        content = json.loads(file.read_text())
    except ValueError:
        content = None
    if not isinstance(content, dict) or content.get("format") != FORMAT:
        raise MeasureError(f"{file} was not written by --save; name another file")
    return dict(content["sections"])


def _save(file: Path, results: dict[str, Result]) -> None:
    earlier = _load(file) if file.exists() else {}
    unfinished = file.with_name(f"{file.name}.tmp")
    unfinished.write_text(json.dumps({"format": FORMAT, "sections": earlier | results}) + "\n")
    unfinished.replace(file)


def _measured(args: argparse.Namespace, sections: list[Section]) -> Iterator[tuple[Section, Result]]:
    quorate = tools.executable(Path(shutil.which(args.program) or args.program), "run `cargo build --release`, or set QUORATE")
    named = {"byzantine": args.byzantine_binary, "redis-server": args.redis_server, "etcd": args.etcd}
    named |= {"previous": args.previous_binary, "libraries": args.libraries_python, "package": args.package_python, "vectors": args.vectors_python}
    setup = Setup(quorate, tools.find(quorate, named), _data_dir(args.dir), args.smoke, args.soak_minutes)
    for name, tool in tools.TOOLS.items():
        users = [section.name for section in sections if any(name in case.needs for case in section.cases)]
        if users and name not in setup.tools:
            progress(f"measure: rows of {', '.join(users)} will not be measured without {tool.title}; {tool.remedy}")
    build = runner.describe_build(setup)
    if args.save:
        _save(args.save, {})  # Fail now, not after the first section.
    for section in sections:
        result = runner.measure(setup, section, args.rounds or section.rounds, build)
        if args.save:
            _save(args.save, {section.name: result})
        yield section, result


def _check_page(path: Path, sections: list[Section], is_smoke: bool) -> None:
    is_partial = any(section.cases != SECTIONS[section.name].cases for section in sections)
    if path.resolve() == page.PAGE and (is_smoke or is_partial):
        raise MeasureError("docs/reference/performance.md takes only whole sections, and no smoke test; name another PAGE")
    page.check(path, (section.name for section in sections))


def _loaded(args: argparse.Namespace, sections: list[Section]) -> list[tuple[Section, Result]]:
    saved, found = _load(args.load), []
    for section in sections:
        if result := saved.get(section.name):
            found.append((dataclasses.replace(section, cases=[case for case in section.cases if case.name in result["runs"]]), result))
        elif args.only:
            raise MeasureError(f"{args.load} has no section `{section.name}`; measure it with --save")
    return found


def _run(args: argparse.Namespace) -> int:
    sections = args.sections(args)
    loaded = _loaded(args, sections) if args.load else []
    if args.load:
        sections = [section for section, _ in loaded]
    if not sections:
        raise MeasureError("no section is left; check --only, --skip and --load")
    if args.write:
        _check_page(args.write, sections, args.smoke or any(result["is_smoke"] for _, result in loaded))
    failures, missed = [], []
    for section, result in loaded or _measured(args, sections):
        text = page.render(section, result)
        print(f"## {section.name}\n\n{text}\n" if len(sections) > 1 else text, end="", flush=True)
        failures += runner.failures(section.name, result)
        missed += [f"{section.name}: missed: {target}" for target in section.missed(result["runs"])] if section.missed else []
        if args.write:
            page.replace(args.write, section.name, text)
            if section.name == PEERS.name:
                args.write.with_name("peers.svg").write_text(chart.draw(result), encoding="utf-8")
    for problem in failures + missed:
        progress(f"measure: {problem}")
    return 1 if failures else EXIT_TARGET_MISSED if missed else 0


def main() -> int:
    args = _arguments()
    # Exiting by an exception ends the children and removes their directories.
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        if signal.getsignal(number) != signal.SIG_IGN:
            signal.signal(number, lambda received, _: sys.exit(128 + received))
    try:
        return _run(args)
    except (MeasureError, LaunchError, OSError) as error:
        progress(f"measure: {error}")
        return 1
