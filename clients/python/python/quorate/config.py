"""The settings of an engine."""

import enum
import os
from dataclasses import dataclass, field

from . import _native


class ConsensusProtocol(enum.StrEnum):
    """The protocols that an engine can run."""

    RAFT = "raft"
    PBFT = "pbft"
    PAXOS = "paxos"
    MULTI_PAXOS = "multi_paxos"
    HONEYBADGER = "honeybadger"


@dataclass(frozen=True)
class ConsensusConfig:
    """The settings of one node. Creating an invalid or contradictory one raises `ConfigError`."""

    protocol: ConsensusProtocol = ConsensusProtocol.RAFT
    cluster_size: int = 5
    """The number of nodes at the cluster's first start, this one included."""
    election_timeout_ms: tuple[int, int] = (150, 300)
    heartbeat_interval_ms: int = 50
    max_log_entries_per_append: int = 100
    snapshot_threshold: int = 10000
    """The number of entries after which the node takes a snapshot and compacts its log."""
    byzantine_tolerance: bool = False
    """Requires a protocol that tolerates Byzantine nodes."""
    max_byzantine_nodes: int = 1
    data_dir: str | os.PathLike[str] | None = None
    """Holds the log and the snapshots. With None, a temporary directory is used and removed at `stop`."""
    forward_proposals: bool = False
    """A follower forwards proposals to the leader instead of raising `NotLeaderError`."""
    trusted_transport: bool = False
    """The node opens no links. The caller delivers `request_vote` and `append_entries`."""
    join: bool = False
    """The node does not found a cluster, and waits for `add_node` on the leader."""
    request_timeout_ms: int = 5000
    listen: str | None = None
    """The address to bind, if it is not the node id."""
    peer_addresses: dict[str, str] = field(default_factory=dict)
    """The address of each node whose id is a name, or of a proxy. If it is empty, named nodes are in this process."""
    key_dir: str | os.PathLike[str] | None = None
    """Holds the files of `generate_keys`. Without keys, the node runs on loopback only."""

    def __post_init__(self) -> None:
        if isinstance(self.election_timeout_ms, list):
            object.__setattr__(self, "election_timeout_ms", tuple(self.election_timeout_ms))
        _native.validate(self)
        object.__setattr__(self, "protocol", ConsensusProtocol(self.protocol.strip().lower().replace("-", "_")))
