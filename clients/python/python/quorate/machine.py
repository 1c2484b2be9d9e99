"""State machines that are written in Python."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Protocol

from . import _codec


@dataclass(frozen=True, slots=True)
class Context:
    """What a machine may know about the command that it applies. It is equal on all replicas."""

    index: int
    timestamp: float
    """The log's time in Unix seconds. Use it instead of a clock."""


class StateMachine(Protocol):
    """The replicated state. Arguments and results are JSON values, bytes, numpy values or dataclasses.

    The methods must be deterministic: no clock, randomness, I/O, or iteration over a set. The engine calls them on a
    thread of its own, one at a time. They must not call the engine.
    """

    def apply(self, command: Any, context: Context, /) -> object:
        """Executes a committed command and returns its result. An exception reaches the proposer."""

    def query(self, query: Any, /) -> object:
        """Answers a read without changing the state."""

    def snapshot(self) -> object:
        """Returns the whole state. Replicas compare its encoding, so equal states must give equal values."""

    def restore(self, snapshot: Any, /) -> None:
        """Loads what `snapshot` returned into a new machine."""


class Adapter:
    """Gives the native module a machine that takes and returns bytes."""

    def __init__(self, factory: Callable[[], StateMachine]) -> None:
        self._machine = factory()
        missing = [name for name in ("apply", "query", "snapshot", "restore") if not hasattr(self._machine, name)]
        if missing:
            raise TypeError(f"the state machine {type(self._machine).__name__} lacks {', '.join(missing)}")

    def apply(self, command: bytes, index: int, time_ms: int) -> bytes:
        try:
            return _codec.encode(self._machine.apply(_codec.decode(command), Context(index, time_ms / 1000)))
        except MemoryError:
            # Other replicas may have succeeded, so this one must stop.
            raise
        except Exception as error:  # noqa: BLE001 - a command that raises must not stop every replica
            return _codec.encode_error(error)

    def query(self, query: bytes) -> bytes:
        try:
            return _codec.encode(self._machine.query(_codec.decode(query)))
        except Exception as error:  # noqa: BLE001 - the reader gets it
            return _codec.encode_error(error)

    def snapshot(self) -> bytes:
        return _codec.encode(self._machine.snapshot(), is_state=True)

    def restore(self, snapshot: bytes) -> None:
        self._machine.restore(_codec.decode_state(snapshot))
