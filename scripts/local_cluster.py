"""Starts local clusters and other child processes, for the scripts and the Python tests. It signals only its own children."""

import itertools
import json
import os
import queue
import random
import re
import socket
import subprocess
import tempfile
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

LOOPBACK = "127.0.0.1"
# Below the ports of `quorate bench`, and below the ephemeral range, so that no connection takes the port of a stopped node.
# The offset avoids the ports of the Rust tests, which use the same step.
PORTS = range(10_020, 19_000, 250)
# A node's cluster port is this far above its client port. That of `init` lies outside the reserved block, among other programs' ports.
CLUSTER_PORT_OFFSET = 50
_port_turns = itertools.count(random.randrange(len(PORTS)))
_reservations: queue.SimpleQueue[socket.socket] = queue.SimpleQueue()


class LaunchError(Exception):
    """A process failed, or did not get ready. The message is for the user."""


class Child:
    """A process whose standard output is read by lines, and whose standard error goes to `log`."""

    def __init__(self, command: Sequence[object], log: Path, env: dict[str, str]) -> None:
        self.name, self.log, self.command = log.stem, log, [str(word) for word in command]
        # Variables such as QUORATE_RAFT__HEARTBEAT would change what is measured without a trace in the page.
        inherited = {name: value for name, value in os.environ.items() if not name.startswith(("QUORATE_", "ETCD_"))}
        with log.open("a") as errors:
            self.process = subprocess.Popen(
                self.command,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=errors,
                text=True,
                env=inherited | env,
            )
        self.lines: queue.Queue[str | None] = queue.Queue()
        threading.Thread(target=self._read, daemon=True).start()

    def _read(self) -> None:
        assert self.process.stdout
        with self.process.stdout as output:
            for line in output:
                self.lines.put(line)
        self.lines.put(None)

    def error(self, what: str) -> LaunchError:
        last = " / ".join(self.log.read_text(errors="replace").strip().splitlines()[-3:])
        return LaunchError(f"{self.name} {what}" + (f": {last}" if last else ""))

    def _next_line(self, deadline: float, awaited: str) -> str | None:
        try:
            return self.lines.get(timeout=max(0, deadline - time.monotonic()))
        except queue.Empty:
            raise self.error(f"timed out before {awaited}") from None

    def expect(self, word: str, seconds: float = 60) -> str:
        """Waits for a line that contains `word`, and returns what follows it."""
        deadline = time.monotonic() + seconds
        while (line := self._next_line(deadline, f"it printed `{word}`")) is not None:
            if word in line:
                return line.partition(word)[2]
        raise self.error(f"exited with code {self.process.wait()} before it printed `{word}`")

    def output(self, seconds: float) -> str:
        """Waits for the process to exit, and returns what it has printed."""
        deadline = time.monotonic() + seconds
        text = "".join(iter(lambda: self._next_line(deadline, "it exited"), None))
        self.process.wait()
        return text

    def tell(self, line: str) -> None:
        print(line, file=self.process.stdin, flush=True)

    def check_alive(self) -> None:
        if self.process.poll() is not None:
            raise self.error(f"exited with code {self.process.returncode}")

    def cpu_seconds(self) -> float:
        fields = Path(f"/proc/{self.process.pid}/stat").read_text().rpartition(")")[2].split()
        return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")

    def resident_bytes(self) -> int:
        return int(Path(f"/proc/{self.process.pid}/statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE")

    def stop(self, grace_seconds: float = 0) -> None:
        if grace_seconds:
            self.process.terminate()
            with suppress(subprocess.TimeoutExpired):
                self.process.wait(grace_seconds)
        self.process.kill()
        self.process.wait()
        assert self.process.stdin
        with suppress(BrokenPipeError):
            self.process.stdin.close()


class Sandbox:
    """A temporary directory, and the processes that end before it is removed."""

    def __init__(self, directory: Path, stack: ExitStack) -> None:
        self.dir, self._stack = directory, stack

    def spawn(self, name: str, command: Sequence[object], env: dict[str, str] | None = None, grace_seconds: float = 0) -> Child:
        child = Child(command, self.dir / f"{name}.log", env or {})
        self._stack.callback(child.stop, grace_seconds)
        return child

    def run(self, program: str | Path, subcommand: str, *flags: object) -> Any:
        """Runs a subcommand of `quorate` to its end, and returns its JSON."""
        child = self.spawn(subcommand, [program, subcommand, *flags, "-o", "json"], grace_seconds=30)
        text = child.output(600)
        child.stop()
        if child.process.returncode:
            raise child.error(f"failed with exit code {child.process.returncode} {text}".strip())
        return json.loads(text)


@contextmanager
def sandbox(parent: Path) -> Iterator[Sandbox]:
    with tempfile.TemporaryDirectory(prefix="quorate-", dir=parent) as directory, ExitStack() as stack:
        yield Sandbox(Path(directory), stack)
    # Freeing the blocks keeps the disk busy, which must not fall into the next run.
    descriptor = os.open(parent, os.O_RDONLY)
    os.fsync(descriptor)
    os.close(descriptor)


def _reserve(base: int) -> None:
    """Keeps other processes from the last eight blocks of ports that this one has chosen. Raises OSError if the block is taken."""
    with socket.socket(socket.AF_UNIX) as name:
        name.bind(f"\0quorate-ports-{base}")
        _reservations.put(name.dup())
    if _reservations.qsize() > 8:
        _reservations.get().close()


def free_ports(count: int = 250) -> int:
    """The first of `count` ports that are free for TCP and UDP. Calls take turns, because a caller may bind its ports much later."""
    for _ in PORTS:
        base = PORTS[next(_port_turns) % len(PORTS)]
        with suppress(OSError):
            _reserve(base)
            for port in range(base, base + count):
                for kind in (socket.SOCK_STREAM, socket.SOCK_DGRAM):
                    with socket.socket(socket.AF_INET, kind) as probe:
                        # Like the servers, ignore connections in TIME_WAIT.
                        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, kind == socket.SOCK_STREAM)
                        probe.bind((LOOPBACK, port))
            return base
    raise LaunchError(f"found no {count} consecutive free ports from 10000 to 20000; stop the programs that use them")


def wait_for[T](what: str, attempt: Callable[[], T | None], seconds: float = 60) -> T:
    """Repeats `attempt` while it returns None or cannot connect."""
    deadline = time.monotonic() + seconds
    while time.monotonic() < deadline:
        with suppress(OSError):
            if (result := attempt()) is not None:
                return result
        time.sleep(0.1)
    raise LaunchError(f"waited {seconds:g} s in vain for {what}")


@dataclass(eq=False)
class Node:
    id: int
    port: int
    admin_port: int
    dir: Path
    child: Child

    @property
    def endpoint(self) -> str:
        return f"{LOOPBACK}:{self.port}"


class LocalCluster:
    """Nodes that end with their sandbox. They listen once the constructor returns, but may have no leader yet."""

    def __init__(self, program: str | Path, box: Sandbox, size: int, init_flags: str = "", start_flags: str = "") -> None:
        self.dir, self.program, self.box = box.dir / "cluster", program, box
        self._start_flags, self._base_port = start_flags.split(), free_ports()
        self.layout = self.create("--nodes", size, *init_flags.split())
        self.before_start()
        self.nodes = [self._start(node) for node in self.layout["nodes"]]
        for node in self.nodes:
            node.child.expect("ready")

    def create(self, *flags: object) -> Any:
        """Writes the cluster's files. Lets a subclass restore a backup instead."""
        return self._init(*flags)

    def before_start(self) -> None:
        """Lets a subclass change the configurations."""

    def flags_of(self, _node_id: int) -> list[str]:
        """Lets a subclass start one node differently."""
        return self._start_flags

    def config(self, node_id: int) -> Path:
        return self.dir / f"node-{node_id}.toml"

    def join(self) -> Node:
        """Starts one more node, which is not a member yet."""
        self.nodes.append(self.start_joiner(self.nodes[0], len(self.nodes) + 1))
        return self.nodes[-1]

    def start_joiner(self, model: Node, node_id: int, *flags: object) -> Node:
        """Starts a node with the settings of `model`, and leaves it out of `nodes`."""
        node = self._start(self._init("--join", self.config(model.id), "--id", node_id, *flags))
        node.child.expect("ready")
        return node

    def restart(self, node: Node) -> None:
        node.child = self._spawn(node.id)
        node.child.expect("ready")

    def _init(self, *flags: object) -> Any:
        return self.box.run(self.program, "init", "--dir", self.dir, "--base-port", self._base_port, *flags)

    def _start(self, node: dict[str, Any]) -> Node:
        port, admin_port = (int(node[address].rpartition(":")[2]) for address in ("client", "admin"))
        config = self.config(node["id"])
        text = re.sub(r"(?m)^cluster_port = \d+$", f"cluster_port = {port + CLUSTER_PORT_OFFSET}", config.read_text(encoding="utf-8"))
        config.write_text(text, encoding="utf-8")
        return Node(node["id"], port, admin_port, self.dir / f"node-{node['id']}", self._spawn(node["id"]))

    def _spawn(self, node_id: int) -> Child:
        command = [self.program, "start", "--config", self.config(node_id), "--stop-with-stdin", *self.flags_of(node_id)]
        return self.box.spawn(f"node-{node_id}", command)
