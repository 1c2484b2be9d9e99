//! Delivers the admin thread's requests to the data plane.

use crossbeam::channel::Sender;
use quorate_core::base::{GroupId, NodeId};
use quorate_replica::probe::{Answer, Ask, GroupAccess, Probe};
use quorate_replica::replica::agent::{MoveRequest, Question};
use quorate_replica::sync::bell::Give;

use quorate_core::crypto::SecretKey;
use quorate_runtime::io::driver::Doorbell;
use std::sync::Arc;

/// Sends requests to the replica agent of one shard.
pub struct DataPlaneProbe {
    ask: Sender<Question>,
    doorbell: Arc<dyn Doorbell>,
}

impl DataPlaneProbe {
    /// The replica reads the other end of `ask`, and `doorbell` wakes its thread.
    pub(crate) fn new(ask: Sender<Question>, doorbell: Arc<dyn Doorbell>) -> DataPlaneProbe {
        DataPlaneProbe { ask, doorbell }
    }
    /// Gives the replica this node's next key, with which it signs once the group's membership lists that
    /// key.
    pub(crate) fn hold(&self, key: &SecretKey) {
        // If the channel is full, the replica is stalled anyway. The key is on disk, and is loaded at the
        // next start.
        self.send(Question::Hold(key.signing()));
    }
    /// Sends a request. If the channel is full, the request is dropped, which the caller notices because its
    /// reply channel closes.
    pub fn send(&self, question: Question) {
        if self.ask.try_send(question).is_ok() {
            self.doorbell.ring();
        }
    }
}

impl Probe for DataPlaneProbe {
    fn ask(&self, ask: Ask, answer: Give<Answer>) {
        let question = match ask {
            Ask::LinearizableRead => {
                let on_success = move || answer.give(Ok("a linearizable read succeeded".to_string()));
                Question::Read(Box::new(on_success))
            }
            Ask::TransferLeader { to } => {
                Question::Transfer { to, answer: Box::new(|verdict| answer.give(verdict)) }
            }
            Ask::Excuse { nodes } => {
                Question::Excuse { nodes, answer: Box::new(|verdict| answer.give(verdict)) }
            }
            Ask::ReconfigureSigned { batch } => {
                Question::ReconfigureSigned { batch, answer: Box::new(|verdict| answer.give(verdict)) }
            }
        };
        self.send(question);
    }
    fn question(&self, _shard: u8, question: Question) {
        self.send(question);
    }
}

/// Reaches every shard and group of a node.
pub(crate) struct NodeProbe {
    shards: Vec<Arc<DataPlaneProbe>>,
    groups: GroupAccess,
}

impl NodeProbe {
    pub fn new(shards: Vec<Arc<DataPlaneProbe>>, groups: GroupAccess) -> NodeProbe {
        NodeProbe { shards, groups }
    }
}

impl Probe for NodeProbe {
    fn ask(&self, ask: Ask, answer: Give<Answer>) {
        self.shards[0].ask(ask, answer);
    }
    fn transfer_in(&self, group: GroupId, to: Option<NodeId>, answer: Give<Answer>) {
        let shard = &self.shards[usize::from(self.groups.directory.shard_of(group))];
        shard.send(Question::TransferIn { group, to, answer: Box::new(|verdict| answer.give(verdict)) });
    }
    fn advance_moves(&self, shard: u8, request: MoveRequest) {
        self.shards[usize::from(shard)].send(Question::Move(request));
    }
    fn question(&self, shard: u8, question: Question) {
        self.shards[usize::from(shard)].send(question);
    }
    fn groups(&self) -> Option<&GroupAccess> {
        Some(&self.groups)
    }
}
