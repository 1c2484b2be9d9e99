"""`ConsensusEngine`: a real node inside this process."""

import atexit
import contextlib
import enum
import functools
import json
import os
import weakref
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Any, Self

from . import _codec, _native
from ._calls import block_on, wait
from .config import ConsensusConfig
from .errors import InvalidArgumentError, QuorateError
from .machine import Adapter, StateMachine


class NodeState(enum.StrEnum):
    """The role of a node. The primary of a PBFT view is its leader."""

    FOLLOWER = "follower"
    CANDIDATE = "candidate"
    LEADER = "leader"


@dataclass(frozen=True, slots=True)
class LogEntry:
    """A command at its place in the log."""

    term: int
    index: int
    command: Any
    """The value that was proposed."""
    timestamp: float = 0.0
    """The log's time in Unix seconds."""
    client_id: str = ""


class ConsensusEngine:
    """One node of a cluster. It runs on threads of its own from `start_node` until `stop`.

    `state_machine` creates the initial state, and is usually a class. The default is a map of JSON values. Any event
    loop may use an engine, and `async with` stops it at the end. Cancelling a call does not withdraw its request.
    """

    def __init__(
        self, config: ConsensusConfig | None = None, state_machine: Callable[[], StateMachine] | None = None
    ) -> None:
        self._config = ConsensusConfig() if config is None else config
        if not isinstance(self._config, ConsensusConfig):
            raise TypeError(f"config must be a ConsensusConfig, not {type(config).__name__}")
        new_adapter = None
        self._decode_reply: Callable[[bytes], Any] = _codec.decode_json
        if state_machine is not None:
            if not callable(state_machine):
                name = type(state_machine).__name__
                raise TypeError(f"state_machine must create machines; pass the class {name}, not an instance")
            new_adapter = functools.partial(Adapter, state_machine)
            # A faulty factory raises here, and not on a thread of the node.
            new_adapter()
            self._decode_reply = _codec.decode_reply
        self._native = _native.Engine(self._config, new_adapter)
        _engines.add(self)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *exception: object) -> None:
        await self.stop()

    async def start_node(self, node_id: str, peers: Iterable[str]) -> None:
        """Starts the node, and returns once it listens. Its id and those of its `peers` are `host:port` or names."""
        await wait(self._native.start_node(node_id, _node_ids(peers)))

    async def stop(self) -> None:
        """Stops the node, if it runs. `start_node` may follow."""
        await wait(self._native.stop())

    async def propose(self, command: object, client_id: str = "") -> LogEntry:
        """Replicates a command, and returns its entry once this node has applied it.

        Raises `NotLeaderError` on a follower, unless `forward_proposals` is set. After `IndeterminateError` the command
        may or may not take effect. `client_id` is only recorded in the entry.
        """
        entry, _ = await self.execute(command, client_id)
        return entry

    async def execute(self, command: object, client_id: str = "") -> tuple[LogEntry, Any]:
        """Like `propose`, but also returns the state machine's result."""
        entry, reply = await wait(self._native.execute(_codec.encode(command), client_id))
        return _entry(*entry), self._decode_reply(reply)

    async def read(self, query: object = None) -> Any:
        """Asks the state machine. The read is linearizable on any member."""
        return self._decode_reply(await wait(self._native.read(_codec.encode(query))))

    async def read_local(self, query: object = None) -> Any:
        """Asks this replica's state machine, which may be stale. It needs no quorum."""
        return self._decode_reply(await wait(self._native.read_local(_codec.encode(query))))

    async def request_vote(
        self, candidate_id: str, term: int, last_log_index: int, last_log_term: int
    ) -> tuple[int, bool]:
        """Delivers a RequestVote, and returns the durable answer `(term, granted)`.

        Without `trusted_transport` it returns `(current_term, False)`. Under Paxos it is a Prepare.
        """
        _check_unsigned(term=term, last_log_index=last_log_index, last_log_term=last_log_term)
        return await wait(self._native.request_vote(candidate_id, term, (last_log_index, last_log_term)))

    async def append_entries(
        self,
        leader_id: str,
        term: int,
        prev_log_index: int,
        prev_log_term: int,
        entries: Iterable[LogEntry],
        leader_commit: int,
    ) -> tuple[int, bool]:
        """Delivers an AppendEntries, and returns the durable answer `(term, success)`.

        Without `trusted_transport` it returns `(current_term, False)`. Protocols other than Raft raise `UnsupportedError`.
        """
        _check_unsigned(
            term=term, prev_log_index=prev_log_index, prev_log_term=prev_log_term, leader_commit=leader_commit
        )
        encoded = []
        for entry in entries:
            if not isinstance(entry, LogEntry):
                raise TypeError(f"entries must hold LogEntry objects, not {type(entry).__name__}")
            _check_unsigned(term=entry.term, index=entry.index)
            encoded.append((entry.term, entry.index, _codec.encode(entry.command), entry.timestamp, entry.client_id))
        previous = (prev_log_index, prev_log_term)
        return await wait(self._native.append_entries(leader_id, term, previous, encoded, leader_commit))

    async def get_leader(self) -> str | None:
        """The id of the leader that this node knows now."""
        return await wait(self._native.get_leader())

    async def wait_for_leader(self, timeout: float = 10.0) -> str:
        """Returns the id of the leader, or raises `UnavailableError` after `timeout` seconds."""
        return await wait(self._native.wait_for_leader(int(min(max(timeout, 0), 2**32) * 1000)))

    async def add_node(self, node_id: str) -> bool:
        """On the leader: makes a started node a voter. Returns False if it is a member already."""
        return await wait(self._native.add_node(node_id))

    async def remove_node(self, node_id: str) -> bool:
        """On the leader: removes a node, which may be the leader. Returns False if it is not a member."""
        return await wait(self._native.remove_node(node_id))

    async def create_snapshot(self) -> bytes:
        """Takes a durable snapshot, compacts the log, and returns the snapshot."""
        return await wait(self._native.create_snapshot())

    def get_metrics(self) -> dict[str, Any]:
        """The node's position, members and counters, as JSON values."""
        metrics: dict[str, Any] = json.loads(self._native.metrics_json())
        return metrics

    @property
    def config(self) -> ConsensusConfig:
        return self._config

    @property
    def node_id(self) -> str | None:
        return self._native.node_id()

    @property
    def state(self) -> NodeState:
        return NodeState(self._native.state())

    @property
    def current_term(self) -> int:
        return self._native.current_term()

    @property
    def voted_for(self) -> str | None:
        return self._native.voted_for()

    @property
    def log(self) -> list[LogEntry]:
        """A copy of the entries after the newest snapshot. The protocol's own entries leave gaps in the indexes."""
        return [_entry(*entry) for entry in self._native.log()]

    @property
    def commit_index(self) -> int:
        return self._native.commit_index()

    @property
    def last_applied(self) -> int:
        return self._native.last_applied()


def generate_keys(directory: str | os.PathLike[str], node_ids: Iterable[str]) -> None:
    """Writes key files for these nodes, for `ConsensusConfig.key_dir`."""
    _native.generate_keys(directory, _node_ids(node_ids))


def _node_ids(ids: Iterable[str]) -> list[str]:
    if isinstance(ids, str):
        raise TypeError(f"expected a list of node ids, not one str; pass [{ids!r}]")
    return list(ids)


def _entry(term: int, index: int, command: bytes, timestamp: float, client_id: str) -> LogEntry:
    return LogEntry(term, index, _codec.decode(command), timestamp, client_id)


def _check_unsigned(**numbers: int) -> None:
    for name, number in numbers.items():
        if not isinstance(number, int) or not 0 <= number < 2**64:
            raise InvalidArgumentError(f"{name} is {number!r}, but must be an int from 0 to 2**64 - 1")


_engines: weakref.WeakSet[ConsensusEngine] = weakref.WeakSet()
# A child has none of the node's threads, so it must not wait for them at its exit.
os.register_at_fork(after_in_child=_engines.clear)


@atexit.register
def _stop_all() -> None:
    # A node's thread must not call a state machine while the interpreter shuts down.
    for engine in list(_engines):
        with contextlib.suppress(QuorateError):
            block_on(engine._native.stop())
