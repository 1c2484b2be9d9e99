"""Clusters of real engines on loopback, with a TCP relay on each link so that tests can cut it."""

import asyncio
import contextlib
import itertools
import time
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any

from local_cluster import free_ports

from quorate import (
    ConsensusConfig,
    ConsensusEngine,
    Context,
    IndeterminateError,
    LogEntry,
    NodeState,
    NotLeaderError,
    StateMachine,
    UnavailableError,
)

# Long enough that a busy machine does not depose a leader.
TIMES: dict[str, Any] = {"election_timeout_ms": (800, 1600), "request_timeout_ms": 10_000}
NEVER = (60_000, 120_000)
WAIT_SECONDS = 60


async def until[T](condition: Callable[[], T | None], what: str) -> T:
    deadline = time.monotonic() + WAIT_SECONDS
    while not (result := condition()):
        assert time.monotonic() < deadline, f"timed out waiting for {what}"
        await asyncio.sleep(0.01)
    return result


class Journal:
    """Keeps all commands in order, and answers each with its position."""

    def __init__(self) -> None:
        self.commands: list[Any] = []

    def apply(self, command: Any, context: Context) -> int:
        self.commands.append(command)
        return len(self.commands)

    def query(self, query: Any) -> Any:
        return len(self.commands) if query == "length" else self.commands

    def snapshot(self) -> list[Any]:
        return self.commands

    def restore(self, snapshot: list[Any]) -> None:
        self.commands = snapshot


class Relay:
    """Forwards TCP connections to a port, until it is cut."""

    def __init__(self, port: int) -> None:
        self._port = port
        self._writers: set[asyncio.StreamWriter] = set()
        self.is_cut = False

    async def start(self) -> str:
        self._server = await asyncio.start_server(self._serve, "127.0.0.1", 0)
        return f"127.0.0.1:{self._server.sockets[0].getsockname()[1]}"

    def cut(self) -> None:
        self.is_cut = True
        for writer in self._writers:
            writer.transport.abort()

    def close(self) -> None:
        self.cut()
        self._server.close()

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.suppress(OSError), contextlib.closing(writer):
            target_reader, target_writer = await asyncio.open_connection("127.0.0.1", self._port)
            await asyncio.gather(self._copy(reader, target_writer), self._copy(target_reader, writer))

    async def _copy(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._writers.add(writer)
        with contextlib.suppress(OSError), contextlib.closing(writer):
            while not self.is_cut and (data := await reader.read(1 << 16)) and not self.is_cut:
                writer.write(data)
                await writer.drain()
        self._writers.discard(writer)


class Cluster:
    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._base = free_ports()
        self._relays: dict[tuple[str, str], tuple[Relay, str]] = {}
        self._options: dict[str, Any] = {}
        self._machine: Callable[[], StateMachine] | None = Journal
        self.ids: list[str] = []
        self.nodes: dict[str, ConsensusEngine] = {}
        """The running nodes."""

    def id(self, number: int) -> str:
        return f"127.0.0.1:{self._base + number}"

    async def plan(
        self, size: int, *, relayed: bool = False, machine: Callable[[], StateMachine] | None = Journal, **options: Any
    ) -> None:
        self.ids = [self.id(number) for number in range(size)]
        self._options, self._machine = {**TIMES, "cluster_size": size, **options}, machine
        for source, target in itertools.permutations(self.ids if relayed else (), 2):
            relay = Relay(int(target.rpartition(":")[2]))
            self._relays[source, target] = relay, await relay.start()

    async def start(self, size: int, **options: Any) -> ConsensusEngine:
        """Starts all nodes and returns the leader."""
        await self.plan(size, **options)
        for node_id in self.ids:
            await self.start_node(node_id)
        return await self.leader()

    async def start_node(
        self, node_id: str, machine: Callable[[], StateMachine] | None = None, **options: Any
    ) -> ConsensusEngine:
        """Starts a new engine on the node's directory."""
        addresses = {target: address for (source, target), (_, address) in self._relays.items() if source == node_id}
        data_dir = self._directory / node_id.rpartition(":")[2]
        config = ConsensusConfig(**{"peer_addresses": addresses, **self._options, **options}, data_dir=data_dir)
        node = self.nodes[node_id] = ConsensusEngine(config, machine or self._machine)
        await node.start_node(node_id, [peer for peer in self.ids if peer != node_id])
        return node

    async def stop_node(self, node_id: str) -> None:
        await self.nodes.pop(node_id).stop()

    async def close(self) -> None:
        await asyncio.gather(*(self.stop_node(node_id) for node_id in list(self.nodes)))
        for relay, _ in self._relays.values():
            relay.close()
        await asyncio.sleep(0.05)

    def isolate(self, side: Iterable[str]) -> None:
        """Cuts all links between these nodes and the others."""
        inside = set(side)
        for (source, target), (relay, _) in self._relays.items():
            if (source in inside) != (target in inside):
                relay.cut()

    def heal(self) -> None:
        for relay, _ in self._relays.values():
            relay.is_cut = False

    def others(self, *excluded: str | None) -> list[str]:
        return [node_id for node_id in self.nodes if node_id not in excluded]

    async def leader(self, among: Iterable[str] | None = None) -> ConsensusEngine:
        """Waits until these nodes follow one of them."""
        ids = list(self.nodes if among is None else among)

        def agreed() -> ConsensusEngine | None:
            known = {self.nodes[node_id].get_metrics()["leader"] for node_id in ids}
            leader = known.pop()
            is_agreed = not known and leader in ids and self.nodes[leader].state is NodeState.LEADER
            return self.nodes[leader] if is_agreed else None

        return await until(agreed, f"a leader among {ids}")

    async def commit(self, command: object, among: Iterable[str] | None = None) -> LogEntry:
        """Proposes at the leader, and repeats a proposal that has certainly failed."""
        ids = None if among is None else list(among)
        while True:
            with contextlib.suppress(NotLeaderError, UnavailableError):
                return await (await self.leader(ids)).propose(command, "test")
            await asyncio.sleep(0.05)

    async def state(self, index: int, among: Iterable[str] | None = None) -> Any:
        """The state of the replicas once they have applied `index`. It must be equal on all."""
        nodes = [self.nodes[node_id] for node_id in (self.nodes if among is None else among)]
        await until(lambda: all(node.last_applied >= index for node in nodes), f"all to apply index {index}")
        first, *rest = [await node.read_local() for node in nodes]
        assert all(state == first for state in rest)
        return first


def id_of(node: ConsensusEngine) -> str:
    assert node.node_id is not None
    return node.node_id


NOT_COMMITTED = (IndeterminateError, NotLeaderError, UnavailableError)
