"""Judges the report of a soak."""

from collections.abc import Iterator

from .growth import keeps_growing
from .model import Report

# Four times the longest fault.
GAP_SECONDS_MAX = 60
BACKUPS = {"restored": "backup", "shipped": "continuous backup"}


def _of_replicas(nodes: list[Report], title: str) -> Iterator[str]:
    for node in nodes:
        who = f"{title} {node['id']}"
        yield from (f"{who} lacks {count:,} acknowledged writes of the ledger {name}" for name, count in node["lost"].items() if count)
        if node["unexpired"]:
            yield f"{who} holds {node['unexpired']:,} keys that should have expired"
        if not node["enforces_users"]:
            yield f"{who} does not enforce the users' rules"
    if len({node["digest"] for node in nodes}) > 1:
        yield f"the {title}s hold different data"


def _of_idleness(report: Report) -> Iterator[str]:
    """Without work or faults, the other checks would pass trivially."""
    for name, ledger in report["ledgers"].items():
        if ledger["acknowledged"] <= ledger["sent"] / 2:
            yield f"only {ledger['acknowledged']:,} of {ledger['sent']:,} writes of the ledger {name} were acknowledged"
        if ledger["gap_seconds_max"] > GAP_SECONDS_MAX:
            yield f"the ledger {name} could not write for {ledger['gap_seconds_max']:.0f} s"
    for name, library in report["libraries"].items():
        if library["done"] <= library["begun"] / 2:
            yield f"only {library['done']:,} of {library['begun']:,} rounds of {name} succeeded"
    yield from (f"the operator did not {name}" for name, counts in report["operations"].items() if not counts["done"])
    if not any(counts["disturbed"] for counts in report["operations"].values()):
        yield "no operation met a fault"
    yield from (f"no node got a {kind}" for kind in ("kill", "pause") if not any(fault.startswith(kind) for fault in report["faults"]))
    yield from (f"the {name} had no recorded write" for key, name in BACKUPS.items() if not report[key]["acknowledged"])
    yield from (f"no node found damage in its {kind}" for kind, count in report["damaged"].items() if not count)
    if not report["cold_reads"]:
        yield "no value was read from disk"


def violations(report: Report) -> list[str]:
    found = [*report["alarms"], *_of_replicas(report["nodes"], "node")]
    for key, name in BACKUPS.items():
        found += _of_replicas(report[key]["nodes"], f"{name}'s restored node")
    if report["backup_gaps"]:
        found.append(f"the continuous backup has {report['backup_gaps']} gaps")
    for node in report["nodes"]:
        found += [f"the {name} of node {node['id']} keeps growing" for name in ("memory", "disk") if keeps_growing(node[name]["late_medians"])]
    for name, client in (report["ledgers"] | report["libraries"]).items():
        found += [f"{name}: {problem} ({count:,} times)" for problem, count in client["problems"].items()]
    return [*found, *_of_idleness(report)]
