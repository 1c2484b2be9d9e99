//! [`Answers`]: what this replica has replied to the last *questions*, the reads that nodes put into the log in order to
//! prove their results. All correct replicas execute a question in the same state, so they can sign the same reply.

use bytes::Bytes;
use quorate_core::base::{Digest, NodeId, Slot, SortedMap, Stamp, lock};
use std::collections::VecDeque;
use std::sync::{Arc, Mutex};

/// A question's batch ends with these bytes.
pub const SUFFIX: &[u8] = b" quorate question";
/// Each node has its own list, so that a faulty one cannot displace the answers to another.
const PER_NODE_MAX: usize = 8;
/// After an answer, a node's questions are ignored for one millisecond of log time for each so many bytes. Otherwise a faulty
/// node could keep the replica busy with hashing.
const BYTES_PER_MS: u64 = 32 << 10;

#[derive(Clone)]
pub struct Answer {
    pub question: Digest,
    pub slot: Slot,
    pub time: Stamp,
    pub digest: Digest,
    /// Only on the node that has asked, until it takes the reply.
    pub reply: Option<Bytes>,
}

/// All clones are the same lists.
#[derive(Clone, Default)]
pub struct Answers(Arc<Mutex<SortedMap<NodeId, Asker>>>);

#[derive(Default)]
struct Asker {
    answers: VecDeque<Answer>,
    ignored_until: Stamp,
}

impl Answers {
    pub(crate) fn may_ask(&self, node: NodeId, now: Stamp) -> bool {
        lock(&self.0).get(&node).is_none_or(|asker| asker.ignored_until <= now)
    }

    pub(crate) fn add(&self, node: NodeId, answer: Option<Answer>, (now, bytes): (Stamp, usize)) {
        let mut all = lock(&self.0);
        let asker = all.entry(node).or_default();
        asker.ignored_until = Stamp(now.0.saturating_add(bytes as u64 / BYTES_PER_MS));
        asker.answers.extend(answer);
        if PER_NODE_MAX < asker.answers.len() {
            asker.answers.pop_front();
        }
    }

    /// The answer to the question in this slot.
    pub fn at(&self, slot: Slot, question: Digest) -> Option<Answer> {
        let all = lock(&self.0);
        all.values().flat_map(|it| &it.answers).find(|it| (it.slot, it.question) == (slot, question)).cloned()
    }

    /// The newest answer to a question of this node, with its reply.
    pub fn take_own(&self, question: Digest) -> Option<Answer> {
        let mut all = lock(&self.0);
        let own = all
            .values_mut()
            .flat_map(|it| it.answers.iter_mut().rev())
            .find(|it| it.question == question && it.reply.is_some())?;
        Some(Answer { reply: own.reply.take(), ..own.clone() })
    }
}
