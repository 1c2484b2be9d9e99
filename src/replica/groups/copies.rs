//! [`Copying`]: how far this node has copied a group for a resize.

use serde::{Deserialize, Serialize};

/// The state of one copy, as `POST /catalog/resize` reports it. The first pass copies all keys, and each
/// later one those that have changed meanwhile.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Copying {
    pub group: u32,
    /// The first new group, which identifies the resize.
    pub resize: u32,
    pub bytes: u64,
    /// The progress of the first pass.
    pub percent: u8,
    /// The completed passes, and how long the last one took.
    pub rounds: u64,
    pub round_ms: u64,
    pub is_done: bool,
    pub error: Option<String>,
    /// The node only computes the pieces that another sends.
    #[serde(default)]
    pub is_check: bool,
    /// Once it is done, with zero trust.
    #[serde(default)]
    pub digests: Vec<StreamDigest>,
}

/// The digest of the pieces from one old group to one new group.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct StreamDigest {
    pub from: u32,
    pub to: u32,
    pub digest: [u8; 32],
}

/// The answer to `POST /catalog/resize`.
#[derive(Serialize, Deserialize)]
pub struct Report {
    pub node: u8,
    /// Whether the node's front ends have paused and have no command of the class in flight.
    pub has_paused: bool,
    pub copies: Vec<Copying>,
    /// What the node's replicas of the new groups have received.
    #[serde(default)]
    pub imported: Vec<StreamDigest>,
}
