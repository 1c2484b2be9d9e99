"""Embeds a Quorate node in a Python program, and trains models on a cluster.

`quorate.redis` has a Redis client that never applies a command twice, and `quorate.flower` a strategy for Flower.
"""

from ._native import VERSION as __version__
from ._values import register
from .aggregation import aggregate
from .config import ConsensusConfig, ConsensusProtocol
from .engine import ConsensusEngine, LogEntry, NodeState, generate_keys
from .errors import (
    AlreadyRunningError,
    ConfigError,
    IndeterminateError,
    InvalidArgumentError,
    MembershipError,
    ModelError,
    NodeFailedError,
    NotLeaderError,
    NotRunningError,
    QuorateError,
    StateMachineError,
    UnavailableError,
    UnsupportedError,
)
from .machine import Context, StateMachine
from .model import Model
from .versions import Versions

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
    "Model",
    "ModelError",
    "NodeFailedError",
    "NodeState",
    "NotLeaderError",
    "NotRunningError",
    "QuorateError",
    "StateMachine",
    "StateMachineError",
    "UnavailableError",
    "UnsupportedError",
    "Versions",
    "__version__",
    "aggregate",
    "generate_keys",
    "register",
]
