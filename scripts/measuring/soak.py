"""Five Raft nodes under mixed load and repeated faults. Nothing acknowledged may be lost, and memory and disk must stay bounded."""

import functools
import hashlib
import itertools
import os
import random
import shutil
import signal
import statistics
import threading
import time
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from pathlib import Path

from local_cluster import Child, Node, Sandbox, sandbox, wait_for

from . import bench
from .clients import Resp, metrics
from .cluster import Cluster
from .ledger import EXPIRING_PREFIX, EXPIRY_MS, Ledger
from .model import ROOT, MeasureError, Report, Setup, progress

LOGS = ROOT / "target/soak"
LOAD = "--rate 40000 --reads 50"
SMOKE_LOAD = "--rate 4000 --reads 50 --keys 2000"
# A small log reaches its final size within seconds.
SMOKE_INIT, SMOKE_START = "--segment-bytes 4MiB", "--set raft.snapshot_threshold_bytes=1MiB --set raft.tail_bytes=1MiB"
FAULTS = [("kill", "leader"), ("pause", "follower"), ("kill", "follower"), ("pause", "leader")]
FAULT_INTERVAL_SECONDS_MAX = 30
WRITERS = 2
# A rise must exceed both limits to count as growth.
RISE_SHARE, RISE_BYTES = 0.05, 4 << 20
ALARMS = (
    "quorate_consistency_violations_total",
    "quorate_shard_states_diverged",
    "quorate_shard_states_disputed",
    "quorate_shard_state_repairs_total",
)

# Pairs of the share of the soak that has passed, and a size in bytes.
Samples = list[tuple[float, int]]


def late_medians(samples: Samples) -> list[float]:
    """The medians of the three thirds of the second half."""
    thirds = [[size for at, size in samples if sixth / 6 <= at < (sixth + 1) / 6] for sixth in (3, 4, 5)]
    if not all(thirds):
        raise MeasureError("a node has no sample in a sixth of the soak; raise --soak-minutes")
    return [statistics.median_low(third) for third in thirds]


def keeps_growing(medians: list[float]) -> bool:
    """One rise is no trend, because the log grows by whole segments to a new peak. It counts only if it doubles the size."""
    rises = [later - earlier > max(RISE_SHARE * earlier, RISE_BYTES) for earlier, later in itertools.pairwise(medians)]
    return all(rises) or (any(rises) and medians[-1] > 2 * medians[0])


def directory_bytes(directory: Path) -> int:
    """Allocated bytes. A running node may delete a file at any time."""
    total = 0
    for parent, _, names in os.walk(directory):
        for name in names:
            with suppress(FileNotFoundError):
                total += Path(parent, name).stat().st_blocks * 512
    return total


def state_of(client: Resp) -> tuple[str, int]:
    """A digest of all keys and values, and the number of keys that should have expired."""
    keys, cursor = set(), b"0"
    while True:
        cursor, found = client.call("SCAN", cursor, "COUNT", 1000)
        keys.update(found)
        if cursor == b"0":
            break
    lasting = sorted(key for key in keys if not key.startswith(EXPIRING_PREFIX.encode()))
    digest = hashlib.sha256()
    for first in range(0, len(lasting), 500):
        some = lasting[first : first + 500]
        digest.update(repr((some, client.call("MGET", *some))).encode())
    return digest.hexdigest(), client.call("DBSIZE") - len(lasting)


class Soak:
    def __init__(self, cluster: Cluster, seconds: float) -> None:
        self.cluster, self.seconds = cluster, seconds
        # A restart frees leaked memory, so one node is never killed.
        self.spared = cluster.nodes[-1]
        self.ledgers = [Ledger(str(number)) for number in range(WRITERS)]
        self.memory: dict[int, Samples] = {node.id: [] for node in cluster.nodes}
        self.disk: dict[int, Samples] = {node.id: [] for node in cluster.nodes}
        self.faults: Counter[str] = Counter()
        self.alarms: set[str] = set()
        self.catch_up_seconds_max = 0.0
        self.began = time.monotonic()

    def elapsed(self) -> float:
        return time.monotonic() - self.began

    def _sample_until(self, stop: threading.Event) -> None:
        while not stop.wait(min(1, self.seconds / 120)):
            at = self.elapsed() / self.seconds
            for node in self.cluster.nodes:
                self.disk[node.id].append((at, directory_bytes(node.dir)))
                with suppress(FileNotFoundError, ProcessLookupError):
                    if resident := node.child.resident_bytes():
                        self.memory[node.id].append((at, resident))

    @contextmanager
    def _writing_and_sampling(self) -> Iterator[None]:
        stop = threading.Event()
        connectors = [functools.partial(self.cluster.connect, node, 3) for node in self.cluster.nodes]
        with ThreadPoolExecutor(WRITERS + 1) as pool:
            try:
                tasks = [pool.submit(ledger.write_until, stop, list(connectors)) for ledger in self.ledgers]
                tasks.append(pool.submit(self._sample_until, stop))
                yield
            finally:
                stop.set()
        for task in tasks:
            task.result()

    def _read_alarms(self) -> None:
        """Also before each fault, because a restart resets a node's counters."""
        for node in self.cluster.nodes:
            node.child.check_alive()
            values = wait_for(f"the metrics of node {node.id}", functools.partial(metrics, node.admin_port))
            if missing := [name for name in ALARMS if name not in values]:
                raise MeasureError(f"node {node.id} has no metric {missing[0]}")
            self.alarms.update(f"node {node.id} reported `{name}`" for name in ALARMS if values[name])

    def _inject(self, kind: str, role: str, seconds: float) -> Node:
        node = self.cluster.leader()
        if role == "follower":
            node = random.choice([other for other in self.cluster.nodes if other not in (node, self.spared)])
        if kind == "kill" and node is not self.spared:
            node.child.stop()
            time.sleep(seconds)
            self.cluster.restart(node)
        else:
            kind = "pause"
            node.child.process.send_signal(signal.SIGSTOP)
            time.sleep(seconds)
            node.child.process.send_signal(signal.SIGCONT)
        self.faults[f"{kind} {role}"] += 1
        return node

    def _show_progress(self) -> None:
        memory, disk = (max(samples[-1][1] for samples in kind.values() if samples) / 1e6 for kind in (self.memory, self.disk))
        progress(
            f"soak: {self.elapsed() / 60:.1f} of {self.seconds / 60:g} min, {self.faults.total()} faults, "
            f"{self.acknowledged():,} recorded writes; largest node: {memory:.0f} MB of memory, {disk:.0f} MB of disk"
        )

    def acknowledged(self) -> int:
        return sum(ledger.acknowledged.count(1) for ledger in self.ledgers)

    def run_faults(self, generator: Child) -> None:
        interval = min(FAULT_INTERVAL_SECONDS_MAX, self.seconds / 8)
        with self._writing_and_sampling():
            for kind, role in itertools.cycle(FAULTS):
                time.sleep(interval * random.uniform(0.5, 1))
                if self.elapsed() > self.seconds - interval / 2:
                    break
                generator.check_alive()
                self._read_alarms()
                # The longer faults outlast the log that the leader keeps, so the node needs a snapshot.
                node = self._inject(kind, role, interval * random.uniform(0.05, 0.5))
                resumed = time.monotonic()
                self.cluster.await_caught_up(node)
                self.catch_up_seconds_max = max(self.catch_up_seconds_max, time.monotonic() - resumed)
                self._show_progress()
            time.sleep(max(0, self.seconds - self.elapsed()))

    def _inspect(self, node: Node) -> Report:
        self.cluster.await_caught_up(node)
        with closing(self.cluster.connect(node)) as client:
            client.call("CLIENT", "READMODE", "LOCAL")
            lost = sum(ledger.lost(client) for ledger in self.ledgers)
            digest, unexpired = state_of(client)
        report: Report = {"id": node.id, "is_spared": node is self.spared, "lost": lost, "digest": digest, "unexpired": unexpired}
        for name, samples in (("memory", self.memory[node.id]), ("disk", self.disk[node.id])):
            report[name] = {"late_medians": late_medians(samples), "peak": max(size for _, size in samples), "samples": samples[::10]}
        return report

    def report(self, load: Report) -> Report:
        nodes = [self._inspect(node) for node in self.cluster.nodes]
        self._read_alarms()
        return {
            "minutes": self.seconds / 60,
            "load": load,
            "faults": dict(self.faults),
            "catch_up_seconds_max": self.catch_up_seconds_max,
            "sent": sum(len(ledger.acknowledged) for ledger in self.ledgers),
            "acknowledged": self.acknowledged(),
            "stale_reads": sum(ledger.stale_reads for ledger in self.ledgers),
            "alarms": sorted(self.alarms),
            "nodes": nodes,
        }


def violations(report: Report) -> list[str]:
    found = list(report["alarms"])
    for node in report["nodes"]:
        if node["lost"]:
            found.append(f"node {node['id']} lacks {node['lost']:,} acknowledged writes")
        if node["unexpired"]:
            found.append(f"node {node['id']} holds {node['unexpired']:,} keys that should have expired")
        found += [
            f"the {name} of node {node['id']} keeps growing" for name in ("memory", "disk") if keeps_growing(node[name]["late_medians"])
        ]
    if len({node["digest"] for node in report["nodes"]}) > 1:
        found.append("the nodes hold different data")
    if report["stale_reads"]:
        found.append(f"{report['stale_reads']:,} reads missed an acknowledged write")
    # Without writes or faults, the other checks would pass trivially.
    if report["acknowledged"] <= report["sent"] / 2:
        found.append(f"only {report['acknowledged']:,} of {report['sent']:,} recorded writes were acknowledged")
    if not any(fault.startswith("kill") for fault in report["faults"]):
        found.append("no node was killed")
    return found


def _run(setup: Setup, box: Sandbox) -> Report:
    seconds = setup.soak_minutes * 60
    cluster = Cluster(setup, box, SMOKE_INIT, SMOKE_START) if setup.is_smoke else Cluster(setup, box)
    flags = f"{SMOKE_LOAD if setup.is_smoke else LOAD} --warm-up 0 -t {seconds:.0f}s"
    generator = bench.start(box, setup.quorate, flags, "--endpoints", ",".join(node.endpoint for node in cluster.nodes))
    soak = Soak(cluster, seconds)
    soak.run_faults(generator)
    load = bench.finish(generator)
    progress("soak: reading everything back from each node")
    time.sleep(2 * EXPIRY_MS / 1000)
    report = soak.report(load)
    return report | {"violations": violations(report)}


def _keep_logs(box: Sandbox) -> None:
    LOGS.mkdir(parents=True, exist_ok=True)
    for log in box.dir.glob("*.log"):
        shutil.copy(log, LOGS)
    progress(f"soak: the logs are in {LOGS}")


def run(setup: Setup, _flags: str) -> Report:
    with sandbox(setup.data_dir) as box:
        try:
            return _run(setup, box)
        finally:
            _keep_logs(box)
