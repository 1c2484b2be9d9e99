"""Embeds a Quorate node in a Python program. `quorate.redis` has a Redis client that never applies a command twice."""

from ._native import VERSION as __version__
from .config import ConsensusConfig, ConsensusProtocol
from .engine import ConsensusEngine, LogEntry, NodeState, generate_keys
from .errors import (
    AlreadyRunningError,
    ConfigError,
    IndeterminateError,
    InvalidArgumentError,
    MembershipError,
    NodeFailedError,
    NotLeaderError,
    NotRunningError,
    QuorateError,
    StateMachineError,
    UnavailableError,
    UnsupportedError,
)
from .machine import Context, StateMachine

__all__ = [
    "AlreadyRunningError",
    "ConfigError",
    "ConsensusConfig",
    "ConsensusEngine",
    "ConsensusProtocol",
    "Context",
    "IndeterminateError",
    "InvalidArgumentError",
    "LogEntry",
    "MembershipError",
    "NodeFailedError",
    "NodeState",
    "NotLeaderError",
    "NotRunningError",
    "QuorateError",
    "StateMachine",
    "StateMachineError",
    "UnavailableError",
    "UnsupportedError",
    "__version__",
    "generate_keys",
]
