"""The soak's operator, who does only what the manual says.

A command that has met a fault may fail. It is then repeated once, when all nodes are back. Any other failure ends the soak.
"""

import itertools
import json
import random
import shutil
import time
from collections.abc import Callable
from contextlib import closing

from local_cluster import Child, Node, wait_for

from .ledger import EventualLedger, Ledger
from .model import MeasureError, progress
from .soak_cluster import SoakCluster

# Injects a fault into one of the nodes, and returns when that runs again.
Fault = Callable[[list[Node]], None]
# An eventual class cannot be resized. The default class has the transactions and the libraries, so it gets more turns.
RESIZED = ("default", "pbft", "global", "multi-paxos", "default", "honeybadger", "paxos")
COMMAND_SECONDS_MAX = 300


class Operator:
    def __init__(self, cluster: SoakCluster, ledgers: list[Ledger]) -> None:
        self.cluster, self.ledgers = cluster, ledgers
        self.backup = cluster.box.dir / "last.backup"
        # The ledgers as they were when the last backup began.
        self.backed_up: list[Ledger] = []
        operations = {"resize": self._resize, "replace": self._replace, "rotate keys": self._rotate, "back up": self._back_up}
        self.counts = {name: {"done": 0, "disturbed": 0, "repeated": 0} for name in operations}
        self._turns, self._resized = itertools.cycle(operations.items()), itertools.cycle(RESIZED)
        # How long each took without a fault, so that faults can fall anywhere in it.
        self._seconds = dict.fromkeys(operations, 0.3)
        self._name = ""

    def start_shipping(self) -> list[object]:
        """Starts a continuous backup, and returns the flags that restore it."""
        cluster = self.cluster
        key, place = cluster.box.dir / "backup.key", cluster.box.dir / "continuous"
        public = cluster.box.run(cluster.program, "keygen", "--backup", key)["public_key"]
        cluster.ctl("backup", "start", "--to", place, "--encrypt-to", public, "--checkpoint-every", "5m", "--retention", "15m")
        return ["--from", place, "--identity", key]

    def finish_shipping(self) -> None:
        """Waits until the continuous backup has every write."""
        now_ms = time.time() * 1000
        # An eventual class has no log to ship.
        self.cluster.ctl("backup", "checkpoint")
        wait_for("the continuous backup", lambda: now_ms < (self.cluster.ctl("backup", "status")["restorable_ms"] or 0) or None)

    def backup_gaps(self) -> int:
        logs = self.cluster.box.dir.glob("node-*.log")
        return sum(log.read_text(errors="replace").count("name=backup_gap ") for log in logs)

    def has_done_everything(self) -> bool:
        return all(counts["done"] for counts in self.counts.values())

    def take_turn(self, fault: Fault | None) -> None:
        self._name, operation = next(self._turns)
        operation(fault)
        self.counts[self._name]["done"] += 1

    def _start(self, words: list[object]) -> Child:
        cluster = self.cluster
        progress(f"soak: {time.strftime('%T')} ctl {' '.join(map(str, words))}")
        return cluster.box.spawn("operator", [cluster.program, "ctl", *words, "--config", cluster.config(cluster.spared.id), "-o", "json"])

    def _run(self, words: list[object], fault: Fault | None, victims: list[Node]) -> str:
        began, child, is_disturbed = time.monotonic(), self._start(words), False
        if fault:
            time.sleep(random.uniform(0, self._seconds[self._name]))
            if is_disturbed := child.process.poll() is None:
                self.counts[self._name]["disturbed"] += 1
                fault(victims)
        text = child.output(COMMAND_SECONDS_MAX)
        child.stop()
        if not is_disturbed:
            self._seconds[self._name] = time.monotonic() - began
        if not child.process.returncode:
            return text
        failure = child.error(f"could not {self._name}: exit code {child.process.returncode} {text}".strip())
        if not is_disturbed:
            raise failure
        progress(f"soak: after a fault, the {failure}")
        return self._repeat(words, victims)

    def _repeat(self, words: list[object], victims: list[Node]) -> str:
        self.counts[self._name]["repeated"] += 1
        self.cluster.await_ready([node for node in victims if node in self.cluster.nodes])
        return self._run(words, None, victims)

    def _partitions(self, name: str) -> int:
        return sum(group["name"] == name and group["state"] == "active" for group in self.cluster.ctl("groups", "list")["groups"])

    def _resize(self, fault: Fault | None) -> None:
        name = next(self._resized)
        few, many = (2, 3) if name == "default" else (1, 2)
        wanted = many if self._partitions(name) == few else few
        self._run(["groups", "resize", "--name", name, "--partitions", wanted], fault, self.cluster.nodes)
        wait_for(f"the class {name} to have {wanted} partitions", lambda: self._partitions(name) == wanted or None)

    def _lose(self, node: Node) -> None:
        """An eventual write is durable on one node only, so this waits until another has them all."""
        self.cluster.serving = self.cluster.lasting
        (ledger,) = (ledger for ledger in self.ledgers if isinstance(ledger, EventualLedger))
        sessions = ledger.sessions
        wait_for("the eventual writer to change its node", lambda: ledger.sessions > sessions or None)
        written = ledger.so_far()
        with closing(self.cluster.connect(self.cluster.spared)) as client:
            wait_for("the eventual writes to spread", lambda: written.lost(client) == 0 or None)
        progress(f"soak: {time.strftime('%T')} kill node {node.id} for good")
        node.child.stop()

    def _replace(self, fault: Fault | None) -> None:
        """In a turn without another fault, the old node is dead."""
        cluster, old = self.cluster, self.cluster.nodes[0]
        if not fault:
            self._lose(old)
        new = cluster.start_joiner(cluster.spared, cluster.ctl("members")["next_id"], "--region", cluster.layout["regions"][0]["name"])
        self._run(["members", "replace", "--id", old.id, "--member", cluster.config(new.id)], fault, [new, *cluster.lasting])
        cluster.nodes[0] = new
        cluster.serving = list(cluster.nodes)
        old.child.output(60)
        if fault and old.child.process.returncode:
            raise old.child.error(f"exited with code {old.child.process.returncode} when it was replaced")
        old.child.stop()
        shutil.rmtree(old.dir)

    def _keys(self) -> set[str]:
        return {member["signing_key"] for member in self.cluster.ctl("members")["members"]}

    def _rotate(self, fault: Fault | None) -> None:
        before = self._keys()
        self._run(["keys", "rotate", "--all"], fault, self.cluster.nodes)
        wait_for("every node to have a new key", lambda: before.isdisjoint(self._keys()) or None)

    def _back_up(self, fault: Fault | None) -> None:
        self.backed_up = [ledger.so_far() for ledger in self.ledgers]
        words: list[object] = ["backup", "--to", self.backup, "--force"]
        result = json.loads(self._run(words, fault, self.cluster.nodes))
        # The command warns that such a backup may lack eventual writes.
        if fault and result["unreached"]:
            result = json.loads(self._repeat(words, self.cluster.nodes))
        if result["missing"] or result["unreached"]:
            raise MeasureError(f"the backup has gaps: {result}")
        self.cluster.box.run(self.cluster.program, "inspect", "backup", self.backup)
