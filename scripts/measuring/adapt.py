"""Compares adaptation with static configurations on frozen workloads, for docs/reference/evaluation.md."""

import argparse
import math
import re
import tempfile
import time
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

from local_cluster import LaunchError, sandbox, wait_for

from . import bench, tables
from .cluster import Cluster
from .figures import Figure, field, median, rounded
from .model import Case, MeasureError, Report, Runs, Section, Setup
from .tables import by_case, own, share

SITES = {1: "Virginia", 2: "Oregon", 3: "London", 4: "Stockholm", 5: "Tokyo"}
ROUND_TRIP_MS = {
    (1, 2): 70, (1, 3): 76, (1, 4): 110, (1, 5): 150,
    (2, 3): 130, (2, 4): 160, (2, 5): 100,
    (3, 4): 30, (3, 5): 190,
    (4, 5): 200,
}  # fmt: skip
# Five times the longest round trip. Adaptive runs start from the same values.
ELECTIONS = "--set raft.election_min=1s --set raft.election_max=2s"
# The default of adapt.cooldown, so that the script's own transfer does not delay the first move.
REST_S = 5
# Commands per second. It is low because waiting for a core adds to the latency of all clusters that run together.
RATE = 15
# The latency under a fixed leader does not change within a segment, so a sample stands for it. The default runs in full, because it may heal.
SAMPLE_S = 10
FIXED = ("plain", "eager", "patient", "shallow", "small")


@dataclass(frozen=True)
class Segment:
    """A stretch of constant load: commands per second by sites that share them, and the round trip added to node 1's links."""

    seconds: float
    load: dict[tuple[int, ...], int]
    slow_ms: int = 0


@dataclass(frozen=True)
class Wan:
    """A workload on five sites. With `members`, it makes local reads from a class on those nodes; otherwise it writes."""

    about: str
    segments: list[Segment]
    members: tuple[int, ...] = ()


def mostly(site: int, seconds: float, rate: int = RATE) -> Segment:
    """Puts four fifths of the load at one site."""
    return Segment(seconds, {(site,): rate * 4 // 5, tuple(other for other in SITES if other != site): rate // 5})


TUNING = {
    "step": Wan("80 % of the writes come from Oregon, then from Stockholm.", [mostly(2, 12), mostly(4, 12)]),
    "ramp": Wan(
        "The writes shift from Virginia to Tokyo in five steps.",
        [Segment(6, {(1,): RATE - rate, (5,): rate}) for rate in (1, 4, 7, 11, 14)],
    ),
    "daily-curve": Wan(
        "80 % of the writes come from Tokyo, Stockholm, London, Virginia and Oregon in turn, at a rate that rises and falls.",
        [mostly(site, 8, rate) for site, rate in ((5, 10), (4, 15), (3, 25), (1, 15), (2, 10))],
    ),
}
TEST = {
    "moving-clients": Wan(
        "80 % of the writes come from London, Tokyo and Oregon in turn.", [mostly(site, 60) for site in (3, 5, 2)]
    ),
    "slow-replica": Wan(
        "All sites write equally. Midway, the round trips of Virginia grow by 150 ms.",
        [Segment(60, {tuple(SITES): RATE}, slow_ms) for slow_ms in (0, 150)],
    ),
    "steady-wan": Wan("80 % of the writes come from Virginia throughout.", [mostly(1, 15)]),
    "far-reads": Wan(
        "Stockholm (80 %) and Tokyo make local reads from a class that has its members at the other three sites.",
        [Segment(10, {(4,): RATE * 4 // 5, (5,): RATE // 5})],
        members=(1, 2, 3),
    ),
}
# Settings in which batching matters. These belong to the test half.
BATCHING = {
    "slow-syncs": "--nodes 3 --flush-delay 10ms -c 32 -P 4",
    "batches-over-wan": "--nodes 3 --wan continent -c 32 -P 4",
    "epochs": "--protocol honeybadger --nodes 4 --flush-delay 2ms -c 32 -P 16",
}
ONE_HOST = {"steady-host": "--nodes 3 --keys 10000", "mixed-value-sizes": "--nodes 3 --keys 10000 --workload agent-memory"}
HALVES = {"tuning": [*TUNING, *ONE_HOST], "test": [*TEST, "timeouts", *BATCHING]}
WORKLOADS = [name for half in HALVES.values() for name in half]


def shapes(slow_ms: int) -> dict[str, str]:
    """Returns the proxy's setting for each directed link."""
    return {
        link: f"latency={(ms + (slow_ms if a == 1 else 0)) // 2}ms"
        for (a, b), ms in ROUND_TRIP_MS.items()
        for link in (f"{a}>{b}", f"{b}>{a}")
    }


class WanCluster(Cluster):
    """One node per site, behind a proxy."""

    def before_start(self) -> None:
        self.links = shapes(0)
        self.start_proxy(self.links)

    def slow_down(self, slow_ms: int) -> None:
        for link, shape in shapes(slow_ms).items() - self.links.items():
            self.shape(link, shape)
        self.links = shapes(slow_ms)

    def move_leader(self, group: str, node: int) -> None:
        def leads() -> bool | None:
            # Both requests fail during an election.
            with suppress(LaunchError):
                if self.ctl("leader", "--group", group)["leader"] == node:
                    return True
                self.ctl("leader", "transfer", "--group", group, "--to", node)
            return None

        wait_for(f"node {node} to lead group {group}", leads)


def _combined(parts: list[Report]) -> Report:
    """The mean latency of parts, weighted by their commands."""
    weight = sum(part["weight"] for part in parts)
    value = sum(part["value"] * part["weight"] for part in parts) / weight if weight else math.inf
    failed = sum(part.get("errors", 0) + part.get("indeterminate", 0) for part in parts)
    return {"value": value, "weight": weight, "errors": failed, "parts": parts}


def _offer(setup: Setup, cluster: WanCluster, segment: Segment, flags: str, is_sample: bool) -> Report:
    cluster.slow_down(segment.slow_ms)
    seconds = 1 if setup.is_smoke else min(segment.seconds, SAMPLE_S if is_sample else math.inf)
    flags += f" --warm-up 0 -t {seconds}s --in-flight 256 --pipeline 1 --keys 100"
    generators, parts = {}, []
    for sites, rate in segment.load.items():
        results, endpoints = Path(tempfile.mkdtemp(dir=cluster.dir)), ",".join(cluster.nodes[site - 1].endpoint for site in sites)
        load = f"{flags} --rate {rate} -c {len(sites)} --endpoints {endpoints}"
        generators[results] = bench.start(cluster.box, setup.quorate, load, "--results", results)
    for results, generator in generators.items():
        report = bench.finish(generator, (0, bench.MOST_FAILED))
        # The JSON report has no mean.
        found = re.search(r"Mean *= *([\d.]+).*Total count *= *(\d+)", (results / "latency.hgrm").read_text(), re.DOTALL)
        if not found:
            raise MeasureError("latency.hgrm has no mean")
        parts.append(report | {"value": float(found[1]), "weight": int(found[2]) * segment.seconds / seconds})
    for node in cluster.nodes:
        node.child.check_alive()
    return _combined(parts)


def cpu_ticks() -> tuple[int, int]:
    """Returns the host's idle time and its total time."""
    ticks = [int(field) for field in Path("/proc/stat").read_text().split()[1:9]]
    return ticks[3] + ticks[4], sum(ticks)


def _over_wan(wan: Wan, leader: int, setup: Setup, settings: str) -> Report:
    with sandbox(setup.data_dir) as box:
        cluster = WanCluster(setup, box, "--segment-bytes 4MiB", f"{ELECTIONS} {settings}", len(SITES))
        cluster.move_leader("1", 1 if wan.members else leader)
        if wan.members:
            cluster.ctl("groups", "create", "--name=far", "--protocol=raft", "--prefix=key:", "--nodes", ",".join(map(str, wan.members)))
            cluster.move_leader("far", leader)
        time.sleep(0 if setup.is_smoke else REST_S)
        before = cpu_ticks()
        flags = "--reads 100 --read-mode local" if wan.members else ""
        parts = [_offer(setup, cluster, segment, flags, is_sample=leader != 1) for segment in wan.segments]
        idle, total = (end - start for start, end in zip(before, cpu_ticks(), strict=True))
        return _combined(parts) | {"host_busy": 1 - idle / total}


def _comparison(name: str, about: str, static: list[Case], adaptive: list[Case]) -> Section:
    """The first of `static` is the default. The oracle takes the best static run of each segment."""
    value = Figure(field("value"), with_range=True)
    columns = {
        "Mean latency in ms": own(value),
        "Share of the best static": share(value),
        "By segment, in the first run": lambda reports, _: " / ".join(rounded(part["value"]) for part in reports[0].get("parts", [])),
        "CPUs busy": own(Figure(field("host_busy", 100), "%")),
    }

    def render(cases: list[Case], runs: Runs) -> str:
        if all("parts" in report for case in static for report in runs[case.name]):
            best = min(static, key=lambda case: median(runs[case.name], value.metric) or 0)
            runs = runs | {"oracle": []}
            for reports in zip(*(runs[case.name] for case in static), strict=True):
                segments = zip(*(report["parts"] for report in reports), strict=True)
                runs["oracle"].append(_combined([min(parts, key=lambda part: part["value"]) for parts in segments]))
            cases = [replace(case, base=best.name) for case in (*static, Case("oracle", "Oracle"), *adaptive)]
        return f"{about} The first row is the default.\n\n{by_case('Configuration', columns)(cases, runs)}"

    return Section(name, adaptive + static, render)


def _section(name: str, jobs: int) -> Section:
    if wan := (TUNING | TEST).get(name):
        static = [Case(SITES[node], f"Leader in {SITES[node]}", run=partial(_over_wan, wan, node)) for node in wan.members or SITES]
        adaptive = [
            Case(forecast, f"`adapt=true`, `{forecast}`", f"--set adapt=true --set adapt.forecast={forecast}", run=static[0].run)
            for forecast in (("average", "trend") if name in TUNING else ("average",))
        ]
        return replace(_comparison(name, wan.about, static, adaptive), jobs=jobs)
    if flags := (BATCHING | ONE_HOST).get(name):
        # The bandit needs time to learn. Short runs can be faster, so each length has its own reference.
        cases = [
            Case("plain", "`plain`", "-t 40s"),
            Case("bandit", "`bandit`", "--set adapt.batching=bandit -t 40s", "plain"),
            Case("brief", "`plain`, briefly", "-t 2s"),
            *(Case(rule, f"`{rule}`", f"--set adapt.batching={rule} -t 2s", "brief") for rule in FIXED if rule != "plain"),
        ]
        return Section(name, cases, by_case("Setting", {"Writes/s": own(tables.RATE), "Share": share(tables.RATE)}), f"{flags} --warm-up 1s")
    recovery = Figure(field("recovery_ms"), "ms", with_range=True)
    cases = [Case("fixed", "1 s to 2 s", ELECTIONS), Case("adapted", "Adapted", f"{ELECTIONS} --set adapt.timeouts=true", "fixed")]
    table = by_case("Election timeout", {"Recovery": own(recovery), "Share": share(recovery)})
    return Section(name, cases, table, "--nodes 3 --wan continent --rate 500 --warm-up 0 -t 10s --kill-leader-at 6s")


def _workloads(text: str) -> list[str]:
    names = [name.strip().lower().replace(" ", "-") for name in text.split(",")]
    if unknown := [name for name in names if name not in WORKLOADS]:
        raise argparse.ArgumentTypeError(f"unknown workload {', '.join(unknown)}; choose from {', '.join(WORKLOADS)}")
    return names


def add_arguments(parser: argparse.ArgumentParser) -> None:
    add = parser.add_argument
    add("--half", choices=HALVES, default="test", help="the workloads for tuning, or those to publish (default)")
    add("--only", dest="workloads", type=_workloads, metavar="NAME,...", help=f"these workloads, of either half: {', '.join(WORKLOADS)}")
    add("--jobs", type=int, default=3, help="WAN clusters that run at the same time; busy CPUs inflate all latencies (default: 3)")


def sections(args: argparse.Namespace) -> list[Section]:
    if args.jobs < 1:
        raise MeasureError(f"--jobs is {args.jobs}, but it must be at least 1")
    return [_section(name, args.jobs) for name in args.workloads or HALVES[args.half]]
