//! Requests from the admin thread to the data plane. `startup::probe` delivers them.

use crate::groups::Directory;
use crate::replica::agent::{MoveRequest, Question};
use crate::sync::bell::Give;
use quorate_core::base::{GroupId, NodeId, NodeSet};
use quorate_core::wire::Batch;
use quorate_front::shared::caller::Caller;

/// A request to the data plane.
#[derive(Clone, PartialEq, Debug)]
pub enum Ask {
    /// Check that a linearizable read that starts now completes.
    LinearizableRead,
    /// Transfer leadership to `to`, or to the most up-to-date member.
    TransferLeader {
        /// The preferred successor, if any.
        to: Option<NodeId>,
    },
    /// Order an operator's signed reconfiguration through consensus.
    ReconfigureSigned {
        /// The signed batch that carries the reconfiguration request.
        batch: Batch,
    },
    /// Vote for a higher feature level without waiting for some members.
    Excuse {
        /// The members to skip, which are down.
        nodes: NodeSet,
    },
}

/// The outcome of a request. In both cases it is a sentence for the operator.
pub type Answer = Result<String, String>;

/// Sends requests to the data plane without blocking. The caller times out if no answer comes.
pub trait Probe: Send + Sync {
    /// Submits the request. Dropping `answer` means that the data plane could not accept it.
    fn ask(&self, ask: Ask, answer: Give<Answer>);
    /// Like `Ask::TransferLeader`, in any group.
    fn transfer_in(&self, _group: GroupId, _to: Option<NodeId>, _answer: Give<Answer>) {}
    /// Hands a step in the move of a replica between nodes to the replica agent of a shard.
    fn advance_moves(&self, _shard: u8, _request: MoveRequest) {}
    /// Hands a question to the replica agent of a shard.
    fn question(&self, _shard: u8, _question: Question) {}
    /// The node's groups. Without them the routes under `/groups` and `/catalog` answer 503.
    fn groups(&self) -> Option<&GroupAccess> {
        None
    }
}

/// What the admin endpoint needs to show and change groups.
#[derive(Clone)]
pub struct GroupAccess {
    /// The node's groups.
    pub directory: Directory,
    /// Sends batches to them.
    pub caller: Caller,
}
