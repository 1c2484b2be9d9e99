//! [`Report`]: what one node's fault detection currently suspects, and why. Nodes are identified by their position, which is their number in status and metrics.

use serde::{Serialize, Serializer};

/// Scores range from 0 to 1. A score of at least this value makes its subject a suspect.
pub const THRESHOLD: f32 = 0.5;

/// Why something is suspected. Messages encode a cause as its index in this enum. When observers disagree
/// evenly, the earlier cause wins.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Cause {
    /// Probes get no answer.
    Unreachable,
    /// A quorum of observers gets no answer from a node, but others do.
    Split,
    /// Messages break the protocol's rules.
    Violations,
    /// The connection is lost again and again.
    Flapping,
    /// Probes take longer than usual.
    SlowResponse,
    /// Log writes take longer than usual.
    SlowDisk,
    /// Probes get answers, but consensus messages do not.
    Silent,
    /// The wall clock differs from the other nodes' clocks.
    ClockSkew,
    /// A user's own model has reported a high score.
    External,
    /// A worker's vectors are far from the aggregates.
    Outlier,
    /// A client sends far more than it used to, and than other clients do.
    Flooding,
    /// A client's host keeps failing to authenticate, or sending malformed commands.
    Errors,
}

impl Cause {
    /// Every cause.
    pub const ALL: [Cause; 12] = [
        Cause::Unreachable,
        Cause::Split,
        Cause::Violations,
        Cause::Flapping,
        Cause::SlowResponse,
        Cause::SlowDisk,
        Cause::Silent,
        Cause::ClockSkew,
        Cause::External,
        Cause::Outlier,
        Cause::Flooding,
        Cause::Errors,
    ];

    /// The name in JSON and metrics.
    pub fn name(self) -> &'static str {
        match self {
            Cause::Unreachable => "unreachable",
            Cause::Split => "partitioned",
            Cause::Violations => "protocol-violations",
            Cause::Flapping => "flapping",
            Cause::SlowResponse => "slow-response",
            Cause::SlowDisk => "slow-disk",
            Cause::Silent => "silent",
            Cause::ClockSkew => "clock-skew",
            Cause::External => "external",
            Cause::Outlier => "outlier",
            Cause::Flooding => "flooding",
            Cause::Errors => "errors",
        }
    }
}

impl Serialize for Cause {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.name())
    }
}

/// What all kinds of suspects have in common.
#[derive(Clone, PartialEq, Debug)]
pub struct Suspicion {
    /// From [`THRESHOLD`] to 1.
    pub score: f32,
    /// The main cause.
    pub cause: Cause,
    /// The time since which the suspicion has had this cause, in milliseconds since the Unix epoch.
    pub since: u64,
    /// The measurements behind the suspicion, as text for operators.
    pub explanation: String,
}

/// A node that a quorum of observers accuses.
#[derive(Clone, PartialEq, Debug)]
pub struct Suspect {
    pub node: u8,
    /// The nodes that accuse it.
    pub observers: Vec<u8>,
    pub suspicion: Suspicion,
}

/// A link that one or both of its ends accuse, while neither end is a suspect.
#[derive(Clone, PartialEq, Debug)]
pub struct SuspectLink {
    /// Its ends, the lower one first.
    pub nodes: [u8; 2],
    /// The ends that accuse it.
    pub observers: Vec<u8>,
    pub suspicion: Suspicion,
}

/// A gradient worker of a model that this node has a replica of.
#[derive(Clone, PartialEq, Debug)]
pub struct SuspectWorker {
    /// The model's key, escaped. It is user data.
    pub model: String,
    /// The worker's number in that model.
    pub worker: u16,
    pub suspicion: Suspicion,
}

/// A client connection of this node.
#[derive(Clone, PartialEq, Debug)]
pub struct SuspectClient {
    /// The connection's id in `CLIENT LIST`.
    pub client: u64,
    pub address: String,
    pub suspicion: Suspicion,
}

impl SuspectClient {
    /// The client's address without the port.
    pub fn host(&self) -> &str {
        host_of(&self.address)
    }
}

pub(super) fn host_of(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(host, _)| host)
}

/// The anomaly score that one node (the observer) gives to one peer.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Opinion {
    /// The peer.
    pub node: u8,
    /// From 0 to 1.
    pub score: f32,
    /// The feature that contributes most to the score.
    pub cause: Cause,
    /// The score comes from a forecast of that feature.
    pub is_forecast: bool,
    /// The recent value of that feature.
    pub value: f32,
    /// Its usual value.
    pub usual: f32,
    /// The last round-trip time.
    pub rtt_ms: Option<f32>,
}

/// One row of the matrix of who suspects whom.
#[derive(Clone, PartialEq, Debug)]
pub struct Row {
    /// The observing node, or `None` for the scores that a user has posted.
    pub observer: Option<u8>,
    /// One opinion for each peer.
    pub opinions: Vec<Opinion>,
}

/// One node's conclusions at one moment.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Report {
    /// Whether detection runs. Otherwise everything else is empty.
    pub is_active: bool,
    /// When the report was made, in milliseconds since the Unix epoch.
    pub at: u64,
    /// How many observers must accuse a node: `f + 1`.
    pub quorum: usize,
    /// The combined score of each member.
    pub scores: Vec<(u8, f32)>,
    /// The suspected nodes.
    pub suspects: Vec<Suspect>,
    /// The suspected links.
    pub links: Vec<SuspectLink>,
    /// The suspected gradient workers.
    pub workers: Vec<SuspectWorker>,
    /// The suspected clients.
    pub clients: Vec<SuspectClient>,
    /// The rows of the observers that have reported recently.
    pub matrix: Vec<Row>,
}
