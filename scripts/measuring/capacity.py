"""Every operation on a cluster whose data is many times its cache, under load and with kills."""

import hashlib
import json
import random
import re
import shutil
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

from local_cluster import Child, Node, Sandbox, sandbox, wait_for

from .clients import TRANSIENT, Command, ErrorReply
from .cluster import Cluster
from .figures import markdown, rounded
from .model import Case, MeasureError, Report, Runs, Setup, progress

DATA_BYTES, CACHE_BYTES = 6 * 10**9, 512 << 20
SMOKE_DIVISOR = 60
# For each kind of value, its size and its share of the data. Fields are those of one hash.
KINDS = {"small": (200, 0.02), "medium": (4000, 0.38), "field": (4000, 0.15), "long": (100_000, 0.2), "large": (10**7, 0.25)}
BATCH_BYTES, BATCH_COMMANDS_MAX = 1 << 20, 1000
STEP_SECONDS_MAX = 1200
WAIT = ("--wait", STEP_SECONDS_MAX)


class Item(NamedTuple):
    kind: str
    number: int

    def value(self) -> bytes:
        return hashlib.shake_128(repr(self).encode()).digest(KINDS[self.kind][0])

    def read(self) -> Command:
        return ("HGET", "data:hash", self.number) if self.kind == "field" else ("GET", f"data:{self.kind}:{self.number}")

    def write(self) -> Command:
        return ("HSET" if self.kind == "field" else "SET", *self.read()[1:], self.value())


def _batches(data_bytes: int) -> list[list[Item]]:
    batches = []
    for kind, (size, share) in KINDS.items():
        items = [Item(kind, number) for number in range(int(data_bytes * share / size))]
        step = min(max(BATCH_BYTES // size, 1), BATCH_COMMANDS_MAX)
        batches += [items[first : first + step] for first in range(0, len(items), step)]
    random.shuffle(batches)
    return batches


def _peak_bytes(child: Child) -> int:
    """0 if the process has ended."""
    with suppress(OSError):
        if found := re.search(r"VmHWM:\s*(\d+)", Path(f"/proc/{child.process.pid}/status").read_text()):
            return int(found[1]) << 10
    return 0


class _Cluster(Cluster):
    PROBE = ("DBSIZE",)

    def __init__(self, setup: Setup, box: Sandbox, cache_bytes: int, restore: Callable[..., object] | None = None) -> None:
        self._restore = restore
        flags = "--group data:raft:data: --maxmemory 64GiB"
        super().__init__(setup, box, "" if restore else flags, f"--set store.cache_bytes={cache_bytes}", size=3)

    def create(self, *flags: object) -> Any:
        return self._restore("--dir", self.dir, "--base-port", self._base_port, *flags) if self._restore else super().create(*flags)

    def ask(self, commands: list[Command]) -> list[Any]:
        """Repeats the commands, which must be idempotent, until some node has answered all."""

        def attempt() -> list[Any] | None:
            with closing(self.connect(random.choice(self.nodes), 60)) as client:
                client.send(commands)
                replies = [client.receive() for _ in commands]
            errors = [reply.text for reply in replies if isinstance(reply, ErrorReply)]
            if lasting := [text for text in errors if not text.startswith(TRANSIENT)]:
                raise MeasureError(f"{commands[0][0]!s} was refused: {lasting[0]}")
            return None if errors else replies

        return wait_for("a node to answer", attempt, 120)

    def write(self, items: list[Item]) -> None:
        self.ask([item.write() for item in items])

    def verify(self, items: list[Item]) -> None:
        for item, reply in zip(items, self.ask([item.read() for item in items]), strict=True):
            if reply != item.value():
                raise MeasureError(f"{item} has a wrong value")


class _Run:
    def __init__(self, setup: Setup, box: Sandbox) -> None:
        divisor = SMOKE_DIVISOR if setup.is_smoke else 1
        self.setup, self.box, self.cache_bytes = setup, box, CACHE_BYTES // divisor
        self.batches = _batches(DATA_BYTES // divisor)
        self.cluster = _Cluster(setup, box, self.cache_bytes)
        self.steps: list[Report] = []
        self._node_peak = self._tool_peak = 0

    @contextmanager
    def step(self, title: str) -> Iterator[None]:
        progress(f"capacity: {time.strftime('%T')} {title}")
        for node in self.cluster.nodes:
            with suppress(OSError):
                Path(f"/proc/{node.child.process.pid}/clear_refs").write_text("5")
        began, self._node_peak, self._tool_peak = time.monotonic(), 0, 0
        yield
        for node in self.cluster.nodes:
            node.child.check_alive()
        peak = max(self._node_peak, *(_peak_bytes(node.child) for node in self.cluster.nodes))
        self.steps.append({"title": title, "seconds": time.monotonic() - began, "node_bytes": peak, "tool_bytes": self._tool_peak})
        progress(f"capacity: {self.steps[-1]}")

    @contextmanager
    def load(self) -> Iterator[None]:
        """One client reads random values, and writes them again."""
        stop = threading.Event()

        def work() -> None:
            while not stop.wait(0.02):
                items = random.choice(self.batches)[:20]
                self.cluster.verify(items)
                self.cluster.write(items)

        with ThreadPoolExecutor(1) as pool:
            done = pool.submit(work)
            try:
                yield
            finally:
                stop.set()
            done.result()

    def kill(self, node: Node) -> None:
        self._node_peak = max(self._node_peak, _peak_bytes(node.child))
        node.child.stop()

    def tool(self, *words: object) -> Any:
        environment = {"QUORATE_STORE__CACHE_BYTES": str(self.cache_bytes)}
        child = self.box.spawn("tool", [self.setup.quorate, *words, "-o", "json"], environment)
        while child.process.poll() is None:
            self._tool_peak = max(self._tool_peak, _peak_bytes(child))
            time.sleep(0.05)
        text = child.output(10)
        if child.process.returncode:
            raise child.error(f"failed with exit code {child.process.returncode} {text}".strip())
        return json.loads(text)

    def ctl(self, *words: object) -> None:
        self.tool("ctl", *words, "--config", self.cluster.config(1))

    def verify(self) -> None:
        for batch in self.batches:
            self.cluster.verify(batch)

    def fill(self) -> None:
        """Each node is down for a ninth of the writes, so it needs a snapshot."""
        ninths = [self.batches[first::9] for first in range(9)]
        for number, node in enumerate(self.cluster.nodes):
            before, during, after = ninths[3 * number : 3 * number + 3]
            for batch in before:
                self.cluster.write(batch)
            self.kill(node)
            for batch in during:
                self.cluster.write(batch)
            self.cluster.restart(node)
            for batch in after:
                self.cluster.write(batch)
            self.cluster.await_caught_up(node)

    def operate(self, backup: Path) -> None:
        cluster = self.cluster
        with self.step("Restart all nodes after `kill -9`"):
            for node in cluster.nodes:
                self.kill(node)
            for node in cluster.nodes:
                cluster.restart(node)
            cluster.await_ready(cluster.nodes)
        with self.step("Switch to Multi-Paxos"), self.load():
            self.ctl("groups", "set-protocol", "--name", "data", "--to", "multi-paxos", *WAIT)
        with self.step("Resize to 4 partitions"), self.load():
            self.ctl("groups", "resize", "--name", "data", "--partitions", 4, *WAIT)
        with self.step("Back up, with a node down"), self.load():
            self.kill(cluster.nodes[2])
            self.ctl("backup", "--to", backup)
            cluster.restart(cluster.nodes[2])
            cluster.await_ready(cluster.nodes)
        with self.step("Add a node"), self.load():
            joiner = cluster.start_joiner(cluster.nodes[0], 4)
            self.ctl("members", "add", "--member", cluster.config(joiner.id), *WAIT)
            self.ctl("members", "add", "--group", "data", "--id", joiner.id, *WAIT)
            cluster.nodes.append(joiner)
        with self.step("Read and check all values"):
            self.verify()
        with self.step("`FLUSHALL` and `ctl compact`"):
            cluster.ask([("FLUSHALL",)])
            self.ctl("compact", *WAIT)

    def copy(self, backup: Path) -> None:
        dump = self.box.dir / "dump.rdb"
        with self.step("Export the backup"):
            self.tool("export", "--from", backup, "--to", dump)
        with self.step("Import, which compares all values"):
            self.tool("import", "--from", dump, "--config", self.cluster.config(1))
        dump.unlink()
        for node in self.cluster.nodes:
            node.child.stop()
        shutil.rmtree(self.cluster.dir)
        with self.step("Restore, and check all values"):
            self.cluster = _Cluster(self.setup, self.box, self.cache_bytes, partial(self.tool, "restore", "--from", backup))
            self.verify()


def run(setup: Setup, _flags: str) -> Report:
    with sandbox(setup.data_dir) as box:
        one, backup = _Run(setup, box), box.dir / "data.backup"
        with one.step("Write all values, and kill each node once"):
            one.fill()
        one.operate(backup)
        one.copy(backup)
        return {"steps": one.steps}


def table(cases: list[Case], runs: Runs) -> str:
    (report,) = runs[cases[0].name]
    if "steps" not in report:
        return "**The run failed.**\n"
    rows = [
        [step["title"], *(f"{rounded(step[of] / 1e6)} MB" if step[of] else "" for of in ("node_bytes", "tool_bytes"))]
        for step in report["steps"]
    ]
    return markdown(["Step", "Peak memory of a node", "Peak memory of the command"], rows)
