"""Records what the nodes of a real cluster measure during one fault, or during one ordinary disturbance."""

import json
import os
import random
import signal
import sys
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from dataclasses import dataclass, replace
from pathlib import Path

from local_cluster import Node, Sandbox, sandbox

from . import bench
from .clients import request
from .cluster import Cluster
from .model import Report, Setup

BASELINE_SECONDS = 12
GROWTH_MS_PER_SECOND = 5


@dataclass(frozen=True)
class Site:
    protocol: str
    size: int
    load: str
    one_way_ms: int = 0

    @property
    def is_byzantine(self) -> bool:
        return self.protocol in ("pbft", "honeybadger")


SITES = {
    "raft": Site("raft", 3, "--workload agent-memory --rate 40"),
    "multi-paxos-wan": Site("multi-paxos", 5, "--reads 50% -d 4KiB --rate 20", 15),
    "pbft": Site("pbft", 4, "--rate 20"),
    "pbft-wan": Site("pbft", 4, "--reads 90% --rate 20", 15),
    "honeybadger": Site("honeybadger", 4, "--rate 1"),
}


class Trial(Cluster):
    """The faults are methods. Each yields the seconds until its next step."""

    def __init__(self, setup: Setup, box: Sandbox, site: Site, attack: str | None) -> None:
        self.site, self.attack, self.rows = site, attack, ""
        self.victim, self.other = random.sample(range(1, site.size + 1), 2)
        settings = "--set healing.mode=off --set raft.snapshot_threshold=300"
        super().__init__(setup, box, f"--protocol {site.protocol} --segment-bytes 4MiB", settings, site.size)
        self.node, self.link = self.nodes[self.victim - 1], f"{self.victim}>{self.other}"

    def before_start(self) -> None:
        self.start_proxy({"*": self.latency(0)})

    def flags_of(self, node_id: int) -> list[str]:
        lies = [f"--byzantine={self.attack}", "--byzantine-waits"] if self.attack and node_id == self.victim else []
        return super().flags_of(node_id) + lies

    def latency(self, more_ms: float) -> str:
        return f"latency={self.site.one_way_ms + round(more_ms)}ms"

    def export(self, node: Node) -> None:
        self.rows += "".join(request(node.admin_port, f"/features?kind={kind}") for kind in ("peers", "observers"))

    def delay(self, part: str, ms: float) -> None:
        if part == "disk":
            request(self.node.admin_port, f"/flush-delay?to={round(ms)}ms", (self.dir / "admin.token").read_text().strip())
        else:
            self.shape(self.link if part == "link" else f"{self.victim}>*", self.latency(ms))

    def slow(self, part: str) -> Iterator[float]:
        self.delay(part, random.uniform(50, 300))
        yield 0

    def degrade(self, part: str) -> Iterator[float]:
        for second in range(1, 1000):
            self.delay(part, GROWTH_MS_PER_SECOND * second)
            yield 1

    def signal(self, number: int) -> Iterator[float]:
        self.export(self.node)
        self.node.child.process.send_signal(number)
        yield 0

    def alternate(self, switch: Callable[[bool], None]) -> Iterator[float]:
        while True:
            switch(True)
            yield random.uniform(0.4, 1)
            switch(False)
            yield random.uniform(1, 2)

    def stall_link(self) -> Iterator[float]:
        self.shape(self.link, "stall")
        yield 0

    def operate(self, command: str) -> Iterator[float]:
        self.ctl(*command.split())
        yield 0

    def load_in_bulk(self) -> Iterator[float]:
        bench.finish(bench.start(self.box, Path(self.program), f"--endpoints {self.node.endpoint} -c 4 -d 4KiB --keys 5000 -t 8s"))
        yield 0

    def occupy_host(self) -> Iterator[float]:
        for _ in os.sched_getaffinity(0):
            self.box.spawn("busy", [sys.executable, "-c", "while True: pass"])
        yield 0

    def write_until(self, done: threading.Event) -> list[tuple[float, float]]:
        """The end and the latency of each write through the victim, in milliseconds."""
        writes = []
        with suppress(OSError), closing(self.connect(self.node, 3)) as client:
            while not done.wait(0.4):
                begun = time.time()
                client.send([("SET", "probe", "value")])
                client.receive()
                writes.append((1000 * time.time(), 1000 * (time.time() - begun)))
        return writes


@dataclass(frozen=True)
class Kind:
    name: str
    steps: Callable[[Trial], Iterator[float]]
    sites: tuple[str, ...] = ("raft", "multi-paxos-wan", "pbft", "honeybadger")
    attack: str | None = None

    @property
    def grows(self) -> bool:
        return self.name.startswith("degrading")


def _attack(name: str, *sites: str) -> Kind:
    return Kind(f"byzantine-{name}", lambda it: it.signal(signal.SIGUSR1), sites or ("pbft", "pbft-wan"), name)


HALVES = {
    "tuning": [
        Kind("crash", lambda it: it.signal(signal.SIGKILL)),
        Kind("slow-disk", lambda it: it.slow("disk")),
        Kind("slow-node", lambda it: it.slow("node")),
        Kind("slow-link", lambda it: it.slow("link")),
        Kind("flapping-link", lambda it: it.alternate(lambda on: it.shape(it.link, "cut" if on else it.latency(0)))),
        Kind("degrading-disk", lambda it: it.degrade("disk")),
        _attack("silent"),
        _attack("mutating"),
        _attack("bad-shards", "honeybadger"),
    ],
    "held-out": [
        Kind("freeze", lambda it: it.signal(signal.SIGSTOP)),
        Kind("pausing-node", lambda it: it.alternate(lambda on: it.node.child.process.send_signal(signal.SIGSTOP if on else signal.SIGCONT))),
        Kind("stalling-disk", lambda it: it.alternate(lambda on: it.delay("disk", 500 * on))),
        Kind("one-way-link", Trial.stall_link),
        Kind("degrading-link", lambda it: it.degrade("link")),
        Kind("degrading-node", lambda it: it.degrade("node")),
        _attack("two-faced"),
        _attack("flooding"),
        _attack("bad-shares", "honeybadger"),
    ],
    "clean": [
        Kind("resize", lambda it: it.operate("groups resize --name default --partitions 2")),
        Kind("key-rotation", lambda it: it.operate("keys rotate --all")),
        Kind("bulk-load", Trial.load_in_bulk),
        Kind("busy-host", Trial.occupy_host),
    ],
}


def record(kind: Kind, site: Site, setup: Setup, _flags: str) -> Report:
    setup, done = replace(setup, quorate=setup.tools["byzantine"]) if kind.attack else setup, threading.Event()
    with sandbox(setup.data_dir) as box, ThreadPoolExecutor(1) as pool:
        trial = Trial(setup, box, site, kind.attack)
        endpoints = ",".join(node.endpoint for node in trial.nodes)
        load = bench.start(box, setup.quorate, f"{site.load} --endpoints {endpoints} -c {site.size} --pipeline 1 --keys 20 -t 1h")
        writes = pool.submit(trial.write_until, done)
        try:
            time.sleep(3 if setup.is_smoke else BASELINE_SECONDS)
            load.check_alive()
            start, steps = time.time(), kind.steps(trial)
            while time.time() < start + (3 if setup.is_smoke else 35 if kind.grows else 20):
                time.sleep(next(steps, 0.5))
        finally:
            end = time.time()
            done.set()
            load.stop()
        trial.node.child.process.send_signal(signal.SIGCONT)
        convicted = set()
        for node in (node for node in trial.nodes if node != trial.node or node.child.process.poll() is None):
            trial.export(node)
            convicted |= {one["node"] for one in json.loads(request(node.admin_port, "/statusz"))["convicted"]}
        culprit = sorted([trial.victim, trial.other]) if kind.name.endswith("link") else [trial.victim]
        labels = {"start_ms": 1000 * start, "end_ms": 1000 * end, "culprit": None if kind in HALVES["clean"] else culprit}
        cluster = {"node_seconds": site.size * (BASELINE_SECONDS + end - start), "is_byzantine": site.is_byzantine}
        return labels | cluster | {"features": trial.rows, "convicted": sorted(convicted), "writes": writes.result()}
