"""Runs each family on servers of its own, and renders the items that are slow."""

import json
import statistics
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from typing import NamedTuple

from local_cluster import LOOPBACK, Sandbox, free_ports, sandbox, wait_for

from ..clients import ErrorReply, Resp
from ..cluster import Cluster
from ..figures import markdown, rounded
from ..model import ROOT, Case, Report, Runs, Section, Setup
from ..peers import Redis
from ..tools import output_of
from . import commands, engines, situations
from .method import Process, Server, Survey

SIZES, SMOKE_SIZES = (1000, 100_000), (100, 1000)
# An item is slow beyond this many times Redis's CPU time, or if it grows this many times as much as in Redis. Cache misses and deeper
# trees explain a growth of up to 4.
COST_MAX, GROWTH_MAX = 3, 5
SLOW_ITEMS_MAX, WORST_COST_MAX = 25, 8

Family = Callable[[Survey], None]
PIPELINES: dict[str, Family] = {
    "Strings": commands.strings,
    "Keys": commands.keys,
    "Hashes": commands.hashes,
    "Expiring fields": commands.expiring_fields,
    "Lists": commands.lists,
    "Sets": commands.sets,
    "Sorted sets": commands.sorted_sets,
    "Streams": commands.streams,
    "Bitmaps": commands.bitmaps,
    "HyperLogLog": commands.hyperloglogs,
    "Geo": commands.positions,
    "Scripts": commands.scripts,
    "Channels": situations.channels,
    "Blocked clients": situations.blocking,
}
# Redis has these only with modules, so only their growth counts.
WITHOUT_REDIS: dict[str, Family] = {"JSON": commands.documents, "Search": commands.search}
ONLY_LARGE: dict[str, Family] = {"Bulk removal": situations.removal, "Mass expiry": situations.expiry, "Connections": situations.connections}
THROUGH_NATIVE_CLIENT = (commands.strings, commands.hashes, commands.lists, commands.sorted_sets)


@contextmanager
def _beside_redis(setup: Setup) -> Iterator[tuple[Sandbox, ExitStack, Server]]:
    with sandbox(setup.data_dir) as box, ExitStack() as stack:
        redis = Redis(setup, box, "--appendonly", "yes", "--appendfsync", "always", "--auto-aof-rewrite-percentage", 0)
        yield box, stack, Server("redis", redis.child, redis.port, stack)


def _surveyed(setup: Setup, servers: Sequence[Server], family: Family, labels: Sequence[str] = ("small", "large")) -> Report:
    for server in servers:
        server.await_calm()
        server.idle_rate = min(server.rate(0.05 if setup.is_smoke else 1) for _ in range(2))
    items: dict[str, dict[str, dict[str, float]]] = {}
    sizes = dict(zip(("small", "large"), SMOKE_SIZES if setup.is_smoke else SIZES, strict=True))
    for label in labels:
        survey = Survey(setup, servers, sizes[label], label == "large")
        survey.fill(["FLUSHALL"])
        family(survey)
        for name, costs in survey.costs.items():
            items.setdefault(name, {})[label] = costs
    return {"items": items}


def _on_one_node(setup: Setup, title: str) -> Report:
    with _beside_redis(setup) as (box, stack, redis):
        cluster = Cluster(setup, box, size=1)
        node = Server("quorate", cluster.nodes[0].child, cluster.nodes[0].port, stack)
        family = (PIPELINES | WITHOUT_REDIS | ONLY_LARGE).get(title, lambda survey: situations.tools(survey, box, cluster))
        labels = ("small", "large") if title in PIPELINES | WITHOUT_REDIS else ("large",)
        return _surveyed(setup, [node] if title in WITHOUT_REDIS else [node, redis], family, labels)


def _native_client(setup: Setup, _flags: str) -> Report:
    """Only the client's own CPU time counts. It does not know the sizes of values, so pipelines on large ones would exceed an entry's limits."""

    def families(survey: Survey) -> None:
        for family in THROUGH_NATIVE_CLIENT:
            part = Survey(setup, survey.servers, survey.size, survey.is_large)
            part.fill(["FLUSHALL"])
            family(part)
            survey.costs |= {f"{family.__name__.replace('_', ' ')}: {name}": costs for name, costs in part.costs.items()}

    def read() -> bool | None:
        with closing(Resp(port)) as probe:
            probe.send([Cluster.PROBE])
            return None if isinstance(probe.receive(), ErrorReply) else True

    with _beside_redis(setup) as (box, stack, redis):
        cluster, port = Cluster(setup, box, "--protocol pbft --clients 1", size=4), free_ports(1)
        flags = ["--config", cluster.config(1), "--key-file", next(cluster.dir.rglob("client-64.key")), "--listen", f"{LOOPBACK}:{port}"]
        client = box.spawn("client", [setup.quorate, "client", "--stop-with-stdin", *flags])
        wait_for("the native client", read)
        return _surveyed(setup, [Server("quorate", client, port, stack), redis], families, ("small",))


def _engine(setup: Setup, language: str) -> Report:
    program: list[str | Path]
    if language == "Python":
        program = [setup.tools["package"], "-B", "-P", Path(__file__).with_name("python_engine.py")]
    else:
        messages = output_of(setup.tools["cargo"], "build", "--release", "--bench", "engine", "--message-format=json", cwd=ROOT)
        built = (json.loads(line) for line in messages.splitlines())
        program = [next(it["executable"] for it in built if it.get("executable") and it["target"]["name"] == "engine"), "--survey"]
    with _beside_redis(setup) as (box, _, redis):
        engine = Process("quorate", box.spawn("engine", [*program, f"{LOOPBACK}:{free_ports(1)}", box.dir / "engine"]))
        engine.child.expect("ready")
        engine.await_calm()
        engine.idle_rate = engine.rate(1)
        return _surveyed(setup, [redis], lambda survey: engines.run(survey, engine))


class Item(NamedTuple):
    name: str
    # The higher ratio to Redis at the two sizes.
    cost: float | None
    # From the small size to the large one, divided by Redis's growth. None if the item's work depends on the size in Redis too.
    growth: float | None

    @property
    def grows(self) -> bool:
        return (self.growth or 0) > GROWTH_MAX

    @property
    def is_slow(self) -> bool:
        return self.grows or (self.cost or 0) > COST_MAX


def _item(name: str, rounds: list[dict[str, dict[str, float]]]) -> Item:
    costs = {(size, side): statistics.median(it[size][side] for it in rounds) for size, sides in rounds[0].items() for side in sides}
    ratios = [cost / costs[size, "redis"] for (size, side), cost in costs.items() if side == "quorate" and costs.get((size, "redis"))]
    ours, theirs = (costs["large", side] / costs["small", side] if {("small", side), ("large", side)} <= costs.keys() else None for side in ("quorate", "redis"))
    return Item(name, max(ratios, default=None), ours / max(theirs or 1, 1) if ours and (theirs or 1) < GROWTH_MAX else None)


def _items(reports: list[Report]) -> list[Item]:
    measured = [report["items"] for report in reports if "items" in report]
    return [_item(name, [items[name] for items in measured]) for name in (measured[0] if measured else ())]


def _cell(value: float | None) -> str:
    return "" if value is None else rounded(value)


def _table(cases: list[Case], runs: Runs) -> str:
    families, slow = [], []
    for case in cases:
        items, first = _items(runs[case.name]), runs[case.name][0]
        costs, growths = ([value for value in column if value is not None] for column in ([it.cost for it in items], [it.growth for it in items]))
        figures = (statistics.median(costs) if costs else None, max(costs, default=None), max(growths, default=None))
        count = str(len(items)) if items else f"not measured: needs {first['skipped']}" if "skipped" in first else "**failed**"
        families.append([case.title, count, *map(_cell, figures)])
        slow += [[case.title, it.name, _cell(it.cost), _cell(it.growth)] for it in items if it.is_slow]
    text = markdown(["Family", "Items", "Median cost", "Highest cost", "Highest growth"], families)
    return text + (f"\n{markdown(['Family', 'Slow item', 'Cost', 'Growth'], slow)}" if slow else "")


def _missed(runs: Runs) -> list[str]:
    slow = [(family, item) for family, reports in runs.items() for item in _items(reports) if item.is_slow]
    missed = [f"{family}: {it.name} grows, or costs over {WORST_COST_MAX} times Redis's" for family, it in slow if it.grows or (it.cost or 0) > WORST_COST_MAX]
    return missed + [f"{len(slow)} items are slow, and the target is {SLOW_ITEMS_MAX}"] * (len(slow) > SLOW_ITEMS_MAX)


SURVEY = Section(
    "survey",
    [
        *(
            Case(f"survey-{title.lower().replace(' ', '-')}", title, title, run=_on_one_node, needs=("redis-server",))
            for title in (*PIPELINES, *WITHOUT_REDIS, *ONLY_LARGE, "Tools")
        ),
        Case("survey-native-client", "The native client's own work", run=_native_client, needs=("redis-server",)),
        Case("survey-rust-engine", "The Rust engine", "Rust", run=_engine, needs=("redis-server", "cargo")),
        Case("survey-python-engine", "The Python engine", "Python", run=_engine, needs=("redis-server", "package")),
    ],
    _table,
    missed=_missed,
)
FAMILIES = {case.name: case for case in SURVEY.cases}
