//! [`Approvals`]: this node's part in the proposals of a cluster that organisations govern. It is not stored, so a
//! proposal must be submitted again to a node that has restarted.

use crate::sync::bell::Bell;
use quorate_catalog::organisations::ProposalId;
use quorate_core::base::{SortedMap, lock};
use quorate_core::crypto::{Signature, VerifyingKey};
use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard};
use std::time::Instant;

/// Other nodes ask for a signature within seconds, so only the newest are kept.
const SHARES_MAX: usize = 4096;

#[derive(Default)]
pub struct Approvals {
    /// Rings when a proposal begins to wait.
    pub bell: Bell,
    /// The messages that this node has signed with its delegate key.
    shares: Mutex<VecDeque<([u8; 32], Signature)>>,
    queue: Mutex<Queue>,
}

#[derive(Default)]
pub struct Queue {
    pub running: Option<Job>,
    pub waiting: Option<Job>,
    /// The last proposal that this node gave up, and why.
    pub failed: Option<(ProposalId, String)>,
    /// For each node, its last rotation of keys: when it was accepted, and the new signing key.
    pub rotations: SortedMap<u32, (Instant, VerifyingKey)>,
}

/// A proposal whose signatures have been verified.
#[derive(Clone)]
pub struct Job {
    pub id: ProposalId,
    /// A job does not wait behind one with a lower priority, unless that runs already.
    pub priority: u64,
    pub text: String,
}

impl Approvals {
    pub fn queue(&self) -> MutexGuard<'_, Queue> {
        lock(&self.queue)
    }

    pub fn share_of(&self, message: &[u8]) -> Option<Signature> {
        lock(&self.shares).iter().rev().find(|(signed, _)| signed == message).map(|(_, signature)| *signature)
    }

    pub fn add_share(&self, message: [u8; 32], signature: Signature) {
        let mut shares = lock(&self.shares);
        if SHARES_MAX <= shares.len() {
            shares.pop_front();
        }
        shares.push_back((message, signature));
    }
}
