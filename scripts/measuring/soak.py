"""Everything at once, under repeated faults. Nothing acknowledged may be lost, and memory and disk must stay bounded."""

import functools
import itertools
import json
import random
import shutil
import signal
import threading
import time
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from urllib.parse import urlencode

from local_cluster import Child, Node, Sandbox, sandbox, wait_for

from . import bench
from .growth import Samples, directory_bytes, late_medians
from .ledger import EXPIRY_MS, EventualLedger, Ledger, TransactionLedger
from .model import ROOT, MeasureError, Report, Setup, progress
from .soak_cluster import PASSWORD, SoakCluster, state_of
from .soak_damage import Damage
from .soak_operator import Operator
from .soak_verdict import violations
from .tools import TOOLS

LOGS = ROOT / "target/soak"
# Few but large values turn the log over at little cost in CPU.
LOAD = "--reads 50 -c 24 -P 4 --warm-up 0"
# The log must reach its final size in the first half, which a short soak manages only with larger values.
VALUES, SHORT_VALUES, SHORT_SECONDS_MAX = "--rate 200 --keys 5000 -d 4KiB", "--rate 100 --keys 50 -d 32KiB", 180
FAULTS = [("kill", "follower"), ("pause", "leader"), ("kill", "leader"), ("pause", "follower")]
FAULT_INTERVAL_SECONDS_MAX = 30
OVERRUN_SECONDS_MAX = 600
ALARMS = (
    "quorate_consistency_violations_total",
    "quorate_shard_states_diverged",
    "quorate_shard_states_disputed",
    "quorate_shard_state_repairs_total",
)


def _ledgers() -> list[Ledger]:
    return [
        Ledger("raft"),
        TransactionLedger("transactions"),
        *(Ledger(name, f"{name}:") for name in ("multi-paxos", "paxos", "pbft")),
        # These two cost the most CPU per write.
        Ledger("honeybadger", "honeybadger:", 1),
        Ledger("hierarchical", "global:", 0.5),
        # A member of a set takes far more memory than a byte.
        EventualLedger("eventual", "eventual:", 0.4),
    ]


def _inspect(cluster: SoakCluster, ledgers: list[Ledger]) -> list[Report]:
    """Reads each node's own copy."""
    time.sleep(2 * EXPIRY_MS / 1000)
    reports = []
    for node in cluster.nodes:
        cluster.await_caught_up(node)
        with closing(cluster.connect(node)) as client:
            client.call("CLIENT", "READMODE", "LOCAL")
            lost = {ledger.name: ledger.lost(client) for ledger in ledgers}
            digest, unexpired = state_of(client)
        reports.append({"id": node.id, "lost": lost, "digest": digest, "unexpired": unexpired, "enforces_users": cluster.enforces_users(node)})
    return reports


class Soak:
    def __init__(self, cluster: SoakCluster, seconds: float) -> None:
        self.cluster, self.seconds = cluster, seconds
        self.interval = min(FAULT_INTERVAL_SECONDS_MAX, seconds / 16)
        self.ledgers = _ledgers()
        self.operator, self.damage = Operator(cluster, self.ledgers), Damage(cluster)
        # In the order of the nodes. A new node continues the samples of the one that it replaces.
        self.memory: list[Samples] = [[] for _ in cluster.nodes]
        self.disk: list[Samples] = [[] for _ in cluster.nodes]
        self.faults: Counter[str] = Counter()
        self.alarms: set[str] = set()
        self.catch_up_seconds_max, self.cold_reads = 0.0, 0
        self.began = time.monotonic()

    def elapsed(self) -> float:
        return time.monotonic() - self.began

    def _sample_until(self, stop: threading.Event) -> None:
        while not stop.wait(min(1, self.seconds / 120)):
            at = self.elapsed() / self.seconds
            for node, memory, disk in zip(self.cluster.nodes, self.memory, self.disk, strict=True):
                disk.append((at, directory_bytes(node.dir)))
                with suppress(FileNotFoundError, ProcessLookupError):
                    if resident := node.child.resident_bytes():
                        memory.append((at, resident))

    @contextmanager
    def _writing_and_sampling(self) -> Iterator[list[Future[None]]]:
        stop = threading.Event()
        with ThreadPoolExecutor(len(self.ledgers) + 1) as pool:
            try:
                tasks = [pool.submit(ledger.write_until, stop, self.cluster.connect_writer) for ledger in self.ledgers]
                tasks.append(pool.submit(self._sample_until, stop))
                yield tasks
            finally:
                stop.set()
        for task in tasks:
            task.result()

    def _read_alarms(self) -> None:
        """Also before each fault, because a restart resets a node's counters."""
        for node in self.cluster.nodes:
            node.child.check_alive()
            values = wait_for(f"the metrics of node {node.id}", functools.partial(self.cluster.metrics, node))
            if missing := [name for name in ALARMS if name not in values]:
                raise MeasureError(f"node {node.id} has no metric {missing[0]}")
            self.alarms.update(f"node {node.id} reported `{name}`" for name in ALARMS if values[name])
            if node is self.cluster.spared:
                self.cold_reads = int(values["quorate_cold_reads_total"])

    def _inject(self, kind: str, role: str, leader: Node, victims: list[Node]) -> None:
        node = leader
        if role == "follower" or leader not in victims:
            role, node = "follower", random.choice([other for other in victims if other not in (leader, self.cluster.spared)])
        if node is self.cluster.spared:
            kind = "pause"
        # The longer faults outlast the log that the leader keeps, so the node needs a snapshot.
        seconds = self.interval * random.uniform(0.05, 0.5)
        progress(f"soak: {time.strftime('%T')} {kind} node {node.id} for {seconds:.1f} s")
        node.child.check_alive()
        if kind == "kill":
            node.child.stop()
            time.sleep(seconds)
            self.cluster.restart(node)
        else:
            node.child.process.send_signal(signal.SIGSTOP)
            time.sleep(seconds)
            node.child.process.send_signal(signal.SIGCONT)
        self.faults[f"{kind} {role}"] += 1

    def _step(self, number: int) -> None:
        """Faults and operations alternate, and two operations of three get a fault too. Every second fault is followed by damage."""
        turn, is_operation = divmod(number, 2)
        kind, role = random.choice(FAULTS) if is_operation else FAULTS[turn % len(FAULTS)]
        fault = functools.partial(self._inject, kind, role, self.cluster.leader())
        if is_operation:
            self.operator.take_turn(fault if turn % 3 else None)
        else:
            fault(self.cluster.nodes)
        resumed = time.monotonic()
        self.cluster.await_ready(self.cluster.nodes)
        self.catch_up_seconds_max = max(self.catch_up_seconds_max, time.monotonic() - resumed)
        if not is_operation and (turn % 2 or self.elapsed() > self.seconds):
            self.damage.take_turn()
            self.cluster.await_ready(self.cluster.nodes)

    def _show_progress(self) -> None:
        memory, disk = (max(samples[-1][1] for samples in kind if samples) / 1e6 for kind in (self.memory, self.disk))
        progress(
            f"soak: {self.elapsed() / 60:.1f} of {self.seconds / 60:g} min, {self.faults.total()} faults, "
            f"{sum(map(Ledger.acknowledged, self.ledgers)):,} recorded writes; largest node: {memory:.0f} MB of memory, {disk:.0f} MB of disk"
        )

    def run(self, clients: list[Child]) -> None:
        """A soak that is too short for one operation and one damaged file of each kind runs over, by at most `OVERRUN_SECONDS_MAX`."""
        with self._writing_and_sampling() as tasks:
            for number in itertools.count():
                time.sleep(self.interval * random.uniform(0.5, 1))
                is_done = self.operator.has_done_everything() and self.damage.has_done_everything()
                if self.elapsed() > self.seconds + (-self.interval / 2 if is_done else OVERRUN_SECONDS_MAX):
                    break
                for client in clients:
                    if client.process.poll():
                        client.check_alive()
                for task in filter(Future.done, tasks):
                    task.result()
                self._read_alarms()
                self._step(number)
                self._show_progress()
            time.sleep(max(0, self.seconds - self.elapsed()))

    def inspect_nodes(self) -> list[Report]:
        nodes = _inspect(self.cluster, self.ledgers)
        self._read_alarms()
        notes = {self.cluster.nodes[0].id: "and those it replaced", self.cluster.spared.id: "never killed"}
        for node, memory, disk in zip(nodes, self.memory, self.disk, strict=True):
            node["note"] = notes.get(node["id"], "")
            for name, samples in (("memory", memory), ("disk", disk)):
                node[name] = {"late_medians": late_medians(samples), "peak": max(size for _, size in samples), "samples": samples[::10]}
        return nodes

    def report(self) -> Report:
        return {
            "minutes": self.seconds / 60,
            "faults": dict(self.faults),
            "catch_up_seconds_max": self.catch_up_seconds_max,
            "ledgers": {ledger.name: ledger.report() for ledger in self.ledgers},
            "operations": self.operator.counts,
            "damaged": self.damage.counts,
            "cold_reads": self.cold_reads,
            "alarms": sorted(self.alarms),
        }


@contextmanager
def _logged_sandbox(setup: Setup, logs: Path) -> Iterator[Sandbox]:
    with sandbox(setup.data_dir) as box:
        try:
            yield box
        finally:
            logs.mkdir(parents=True, exist_ok=True)
            for log in logs.glob("*.log"):
                log.unlink()
            for log in box.dir.glob("*.log"):
                shutil.copy(log, logs)
            progress(f"soak: the logs are in {logs}")


def _start_libraries(setup: Setup, cluster: SoakCluster) -> Child | None:
    if "libraries" not in setup.tools:
        progress(f"soak: running without {TOOLS['libraries'].title}; {TOOLS['libraries'].remedy}")
        return None
    options = urlencode({"ssl_ca_certs": cluster.layout["ca_file"], "socket_timeout": 5})
    urls = [f"rediss://app:{PASSWORD}@{node.endpoint}?{options}" for node in cluster.lasting]
    # No library may report to its maker.
    env = {"PYTHONPATH": str(ROOT / "scripts"), "DO_NOT_TRACK": "1", "LANGSMITH_TRACING": "false"}
    child = cluster.box.spawn("libraries", [setup.tools["libraries"], "-B", "-m", "measuring.soak_libraries", *urls], env)
    child.expect("ready", 120)
    return child


def _start_load(cluster: SoakCluster, seconds: float) -> Child:
    endpoints = ",".join(f"rediss://{node.endpoint}" for node in cluster.lasting)
    values = SHORT_VALUES if seconds <= SHORT_SECONDS_MAX else VALUES
    flags = f"{LOAD} {values} -t {seconds:.0f}s --user app --password {PASSWORD} --endpoints {endpoints}"
    return bench.start(cluster.box, Path(cluster.program), flags, "--cacert", cluster.layout["ca_file"])


def _restore(setup: Setup, name: str, backup: list[object], ledgers: list[Ledger]) -> Report:
    with _logged_sandbox(setup, LOGS / name) as box:
        nodes = _inspect(SoakCluster(setup, box, backup), ledgers)
    lost = max(sum(node["lost"].values()) for node in nodes)
    return {"nodes": nodes, "lost": lost, "acknowledged": sum(map(Ledger.acknowledged, ledgers))}


def run(setup: Setup, _flags: str) -> Report:
    with _logged_sandbox(setup, LOGS) as box:
        cluster, seconds = SoakCluster(setup, box), setup.soak_minutes * 60
        libraries, generator = _start_libraries(setup, cluster), _start_load(cluster, seconds)
        soak = Soak(cluster, seconds)
        shipped = soak.operator.start_shipping()
        soak.run([generator, libraries] if libraries else [generator])
        report: Report = {"load": bench.finish(generator), "libraries": {}}
        if libraries:
            libraries.tell("stop")
            report["libraries"] = json.loads(libraries.expect("report "))
        progress("soak: reading everything back from each node")
        report["nodes"] = soak.inspect_nodes()
        soak.operator.finish_shipping()
        report["backup_gaps"] = soak.operator.backup_gaps()
        for node in cluster.nodes:
            node.child.stop()
        progress("soak: restoring the last backup, and the continuous one")
        report["restored"] = _restore(setup, "restored", ["--from", soak.operator.backup], soak.operator.backed_up)
        report["shipped"] = _restore(setup, "shipped", shipped, soak.ledgers)
    report |= soak.report()
    return report | {"violations": violations(report)}
