"""The layouts of the page's tables."""

from collections.abc import Callable
from typing import NamedTuple

from .figures import (
    Figure,
    field,
    markdown,
    median,
    problems,
    ratio,
    rounded,
    summary,
    values,
)
from .model import Case, Report, Runs

Render = Callable[[list[Case], Runs], str]
# Makes a cell from the reports of a case and those of its base.
Column = Callable[[list[Report], list[Report]], str]

FLAGS, SHARE = "`quorate bench` flags", "Share"
RATE = Figure(field("achieved_per_s"), with_range=True)
P50, P999 = Figure(field("latency_us.p50", 1e-3), "ms"), Figure(field("latency_us.p999", 1e-3), "ms")
CPU = Figure(field("cpu_us_per_op.nodes"), "us")


def own(figure: Figure) -> Column:
    return lambda reports, _: figure.of(reports)


def share(figure: Figure) -> Column:
    return lambda reports, base: ratio(reports, figure.metric, base, figure.metric, "%")


def flags(reports: list[Report], _: list[Report]) -> str:
    return f"`{reports[0]['flags']}`" if reports[0].get("flags") else ""


def notes(reports: list[Report]) -> str:
    found = []
    if (recovery := median(reports, field("recovery_ms"))) is not None:
        found.append(f"writes resume after {recovery:.0f} ms")
    if outages := [fault["outage_ms"] for report in reports for fault in report.get("faults", []) if "outage_ms" in fault]:
        found.append(f"the longest time without a reply is {max(outages):.0f} ms")
    if rates := values(reports, field("uniform_twin.achieved_per_s")):
        found.append(f"its uniform twin makes {summary(rates, with_range=True)}")
    if hit_rates := values(reports, field("hit_rate", 100)):
        found.append(f"hit rate {min(hit_rates):.0f} %")
    if (memory := median(reports, field("at_rest.memory_bytes_per_node", 1e-6))) is not None:
        cpu = summary(values(reports, field("at_rest.cores_per_node", 100)), "%")
        found.append(f"at rest, a node takes {rounded(memory)} MB and {cpu} of a core")
    return "; ".join(found + problems(reports))


def title(case: Case, reports: list[Report]) -> str:
    version = next((report["version"] for report in reports if "version" in report), "")
    return case.title.replace(" {version}", f" {version}".rstrip())


def by_case(first: str, columns: dict[str, Column]) -> Render:
    """One row per case."""

    def render(cases: list[Case], runs: Runs) -> str:
        rows = []
        for case in cases:
            reports, base = runs[case.name], runs.get(case.base, [])
            rows.append([title(case, reports), *(column(reports, base) for column in columns.values()), notes(reports)])
        return markdown([first, *columns, "Notes"], rows)

    return render


def throughput(more: dict[str, Column] | None = None) -> Render:
    usual = {"Commands/s": own(RATE), SHARE: share(RATE), "p50": own(P50), "p99.9": own(P999), "CPU per command": own(CPU)}
    return by_case("Configuration", {FLAGS: flags, **usual, **(more or {})})


class Comparison(NamedTuple):
    title: str
    case: str
    figure: Figure
    reference_title: str
    reference_case: str
    # The default is `figure`.
    reference_figure: Figure | None = None


def by_comparison(*comparisons: Comparison) -> Render:
    """One row per pair of figures."""

    def render(_cases: list[Case], runs: Runs) -> str:
        rows = []
        for row in comparisons:
            # Results that an earlier release saved lack some cases.
            if row.reference_case not in runs:
                continue
            ours, theirs = runs[row.case], runs[row.reference_case]
            figure, reference = row.figure, row.reference_figure or row.figure
            quotient = ratio(ours, figure.metric, theirs, reference.metric)
            name = title(Case("", row.reference_title), theirs)
            remarks = notes(ours if theirs is ours else ours + theirs)
            rows.append([row.title, flags(ours, []), figure.of(ours), name, reference.of(theirs), quotient, remarks])
        return markdown(["Figure", FLAGS, "Quorate", "Compared with", "Its figure", "Ratio", "Notes"], rows)

    return render


def _total_cpu(report: Report) -> float | None:
    return float(sum(report["busy"]["cpu_us_per_op"].values())) if "busy" in report else None


PEER_RATE = Figure(field("busy.achieved_per_s"), with_range=True)
PEER_SINGLE = Figure(field("single.latency_us.p50", 1e-3), "ms")
PEER_COSTS = {
    "p50": Figure(field("busy.latency_us.p50", 1e-3), "ms"),
    "p99.9": Figure(field("busy.latency_us.p999", 1e-3), "ms"),
    "CPU per write": Figure(_total_cpu, "us"),
    "p50 with one in flight": PEER_SINGLE,
}


def _advantages(reports: list[Report], base: list[Report]) -> str:
    found = []
    for name, figure in {"throughput": PEER_RATE, **PEER_COSTS}.items():
        theirs, ours = median(reports, figure.metric), median(base, figure.metric)
        if theirs is not None and ours is not None and (theirs > ours if figure is PEER_RATE else theirs < ours):
            found.append(name)
    return ", ".join(found) or ("nothing" if values(reports, PEER_RATE.metric) and base else "")


PEERS = by_case(
    "System",
    {
        "Writes/s": own(PEER_RATE),
        "Raft's ratio to it": lambda reports, base: ratio(base, PEER_RATE.metric, reports, PEER_RATE.metric),
        **{name: own(figure) for name, figure in PEER_COSTS.items()},
        "Beats Quorate's Raft in": _advantages,
    },
)


def soak(cases: list[Case], runs: Runs) -> str:
    (report,) = runs[cases[0].name]
    if "nodes" not in report:
        return "**The soak failed** before its final checks.\n"
    load, faults, restored, shipped = (report[name] for name in ("load", "faults", "restored", "shipped"))
    kills, pauses = ([faults.get(f"{kind} {role}", 0) for role in ("leader", "follower")] for kind in ("kill", "pause"))
    libraries = [f"{name} {one['done']:,} of {one['begun']:,}" for name, one in report["libraries"].items()]
    facts = [
        ("Result", f"**failed:** {'; '.join(report['violations'])}" if report["violations"] else "passed"),
        ("Duration", f"{report['minutes']:g} min"),
        ("Reads and writes", f"{rounded(load['achieved_per_s'])}/s answered of {load['offered_per_s']:,}/s offered; p50 {P50.of([load])}"),
        ("Failed, or with an unknown outcome", f"{load['errors'] + load['indeterminate']:,} commands"),
        ("`kill -9` and restart", f"{kills[0]} of the leader, {kills[1]} of a follower"),
        ("`SIGSTOP`", f"{pauses[0]} of the leader, {pauses[1]} of a follower"),
        ("Longest catch-up after a fault", f"{report['catch_up_seconds_max']:.1f} s"),
        ("Rounds of client libraries", ", ".join(libraries) or "not measured: needs the client libraries"),
        ("Damaged files", ", ".join(f"{kind} {count}" for kind, count in report["damaged"].items())),
        ("Values read from disk", f"{report['cold_reads']:,}"),
        ("Continuous backup, restored", f"{shipped['lost']:,} lost of {shipped['acknowledged']:,} recorded writes"),
        ("Last backup, restored", f"{restored['lost']:,} lost of {restored['acknowledged']:,} recorded writes"),
    ]
    ledgers, nodes, operations = report["ledgers"].values(), report["nodes"], report["operations"].values()
    done, disturbed, repeated = (sum(one[count] for one in operations) for count in ("done", "disturbed", "repeated"))
    memory, disk = (rounded(max(node[kind]["peak"] for node in nodes) / 1e6) for kind in ("memory", "disk"))
    facts += [
        ("Longest stall of a ledger", f"{max(one['gap_seconds_max'] for one in ledgers):.1f} s"),
        ("Operations", f"{done}, of which {disturbed} met a fault and {repeated} were repeated"),
        ("Peak of a node", f"{memory} MB of memory, {disk} MB of disk"),
    ]
    return markdown(["Figure", "Value"], facts)
