//! [`Opened`]: a message whose type proves that its frame was authentic and well formed.

use super::Message;
use crate::base::{GroupId, NodeId};
use crate::crypto::Check;

/// A message whose frame was authentic and well formed, passed from the `open` agent to the replica. Only
/// `wire` creates one, by verifying a frame.
#[derive(Clone, Debug, PartialEq)]
pub struct Opened {
    /// The peer whose key authenticated the frame.
    pub from: NodeId,
    /// The group that the message belongs to.
    pub group: GroupId,
    /// The decoded message.
    pub message: Message,
    /// The signatures in the message that have already been verified.
    pub checks: Vec<Check>,
    proof: Proof,
}

/// A private field type, which prevents other modules from constructing an `Opened`.
#[derive(Clone, Copy, Debug, PartialEq)]
struct Proof;

impl Opened {
    pub(super) fn new(from: NodeId, group: GroupId, message: Message) -> Opened {
        Opened { from, group, message, checks: Vec::new(), proof: Proof }
    }
    /// Creates an `Opened` without verification. It is for the simulator, whose network carries values and
    /// forges none, and for unit tests of modules that never see bytes.
    pub fn assumed(from: NodeId, group: GroupId, message: Message) -> Opened {
        Opened::new(from, group, message)
    }
}
