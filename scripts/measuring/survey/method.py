"""Times items on a Quorate server and on Redis, in turns."""

import itertools
import random
import re
import select
import socket
import statistics
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass, field

from local_cluster import LOOPBACK, Child

from ..clients import Command, Resp
from ..model import MeasureError, Setup

TIMEOUT_SECONDS = 120
END = b"end-of-round"
# A pipeline is lengthened until it takes this much CPU time, or has this many items.
ROUND_SECONDS_MIN, DEPTH_MAX = 0.002, 256
ROUNDS, ITEM_SECONDS = 5, 0.1
# A server without clients that uses this share of a core is doing background work.
BUSY_RATE = 0.2

Line = str | Command


def words(command: Line) -> Command:
    return command.split() if isinstance(command, str) else command


def batches(head: str, count: int, element: Callable[[int], Command]) -> list[Line]:
    """Commands that each add 500 of `count` elements."""
    return [[*head.split(), *(word for at in part for word in element(at))] for part in itertools.batched(range(count), 500, strict=False)]


def cpu_seconds(child: Child) -> float:
    """In nanosecond resolution, and including the threads that have ended. The number is Linux's id of the process's CPU clock."""
    return time.clock_gettime(~child.process.pid << 3 | 2)


class Process:
    """A process whose CPU time counts for one side, "quorate" or "redis"."""

    def __init__(self, side: str, child: Child) -> None:
        self.side, self.child, self.idle_rate = side, child, 0.0

    def rate(self, seconds: float) -> float:
        """CPU seconds per second."""
        began, before = time.monotonic(), cpu_seconds(self.child)
        time.sleep(seconds)
        return (cpu_seconds(self.child) - before) / (time.monotonic() - began)

    def await_calm(self) -> None:
        deadline = time.monotonic() + 4
        while self.rate(0.05) > 0.03 and time.monotonic() < deadline:
            pass

    def spend(self, work: Callable[[], object]) -> float:
        """The CPU seconds of `work`, less those that the idle process would have taken."""
        began, before = time.monotonic(), cpu_seconds(self.child)
        work()
        # A thread's time is booked when it sleeps.
        time.sleep(0.001)
        used = cpu_seconds(self.child) - before
        return max(used - self.idle_rate * (time.monotonic() - began), used / 4)


class Server(Process):
    def __init__(self, side: str, child: Child, port: int, stack: ExitStack) -> None:
        super().__init__(side, child)
        self.port = port
        self.client = stack.enter_context(closing(Resp(port, TIMEOUT_SECONDS)))
        self._socket = stack.enter_context(socket.create_connection((LOOPBACK, port), TIMEOUT_SECONDS))
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)

    def send(self, request: bytes) -> None:
        """Sends a pipeline, and skips its replies without parsing them. Raises MeasureError if they begin with an error."""
        rest, first, last = memoryview(request + Resp.encode([("ECHO", END)])), b"", b""
        while not last.endswith(END + b"\r\n"):
            readable, writable, _ = select.select([self._socket], [self._socket] if rest else [], [], TIMEOUT_SECONDS)
            if writable:
                rest = rest[self._socket.send(rest[: 1 << 16]) :]
            if readable or not writable:
                if not (received := self._socket.recv(1 << 20)):
                    raise ConnectionError("the server closed the connection")
                first, last = first or received[:4096], (last + received[-32:])[-32:]
        if error := re.search(rb"(?:^|\r\n)-([A-Z]{3,}[^\r]*)", first):
            raise MeasureError(f"{self.side} refused a command: {error[1].decode(errors='replace')}")

    def fill(self, commands: Iterable[Line]) -> None:
        for part in itertools.batched(commands, 2000, strict=False):
            self.send(Resp.encode([words(command) for command in part]))

    def number(self, section: str, name: str) -> int:
        """A field of `INFO`."""
        return int(dict(re.findall(r"(\w+):(\S*)", self.client.call("INFO", section).decode()))[name])

    @contextmanager
    def crowd(self, count: int, command: Callable[[int], Line]) -> Iterator[list[Resp]]:
        """Connections that have each sent a command."""
        with ExitStack() as stack:
            clients = [stack.enter_context(closing(Resp(self.port, TIMEOUT_SECONDS))) for _ in range(count)]
            for at, client in enumerate(clients):
                client.send([words(command(at))])
            yield clients


@dataclass
class Survey:
    """One family at one size."""

    setup: Setup
    # Quorate comes first. Redis is left out for the commands of modules.
    servers: Sequence[Server]
    size: int
    is_large: bool
    # The microseconds of CPU time, by item and side.
    costs: dict[str, dict[str, float]] = field(default_factory=dict)

    def note(self, name: str, side: str, seconds: float) -> None:
        self.costs.setdefault(name, {})[side] = seconds * 1e6

    def fill(self, commands: Sequence[Line]) -> None:
        for server in self.servers:
            server.fill(commands)
        self.servers[0].await_calm()

    def time(self, name: str, process: Process, work: Callable[[], object], count: int = 1, rounds: int = 3) -> None:
        """`work` does `count` operations."""
        self.note(name, process.side, statistics.median_low(process.spend(work) for _ in range(rounds)) / count)

    def items(self, table: str, **values: str | bytes) -> None:
        """Each line of `table` has commands separated by semicolons, optionally after a name and a colon.

        {i} is a random element, {j} the ninth after it, {m} the middle one, {n} the size, and {u} is unique. `values` replace whole words.
        """
        for line in filter(None, map(str.strip, table.splitlines())):
            name, _, text = line.rpartition(": ")
            name = name or " + ".join(command.split()[0] for command in text.split("; "))
            for server in self.servers:
                uniques = itertools.count()
                cost = self._cost(server, text, values, uniques)
                # A snapshot that earlier items have caused would count for this one.
                if not self.setup.is_smoke and server.rate(0.01) > BUSY_RATE:
                    server.await_calm()
                    cost = self._cost(server, text, values, uniques)
                self.note(name, server.side, cost)

    def _cost(self, server: Server, text: str, values: dict[str, str | bytes], uniques: Iterator[int]) -> float:
        def one_round(depth: int) -> float:
            chosen = (random.randrange(1, max(2, self.size - 10)) for _ in range(depth))
            lines = (text.format(i=i, j=i + 9, m=self.size // 2, n=self.size, last=self.size - 1, u=next(uniques)) for i in chosen)
            request = Resp.encode([[values.get(word, word) for word in command.split()] for line in lines for command in line.split("; ")])
            return server.spend(lambda: server.send(request)) / depth

        # The first command may pay for work that the previous item has left.
        deadline, depth, costs = time.monotonic() + ITEM_SECONDS, 1, [min(one_round(1), one_round(1))]
        while depth < DEPTH_MAX and costs[0] * depth < ROUND_SECONDS_MIN and not self.setup.is_smoke:
            depth = min(DEPTH_MAX, int(2.5 * ROUND_SECONDS_MIN / max(costs[0], 1e-7)))
            costs = [one_round(depth)]
        while len(costs) < ROUNDS and time.monotonic() < deadline and not self.setup.is_smoke:
            costs.append(one_round(depth))
        return statistics.median_low(costs)
