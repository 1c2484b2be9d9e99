//! Announces commits to followers immediately while several nodes run transactions across partitions in the
//! same group.
//!
//! Each node's *coordinator*, which runs such transactions, learns from the node's replica that the locks it
//! waits for are free. Usually only the node that submitted an entry hears of its commit immediately, so a
//! waiting coordinator would stall until the next heartbeat. Pipelines do not wait for each other, so they
//! alone need no announcements.

use crate::replica::group::GroupReplica;
use quorate_consensus::{Outbox, ProtocolExt};
use quorate_core::base::{Instant, NodeId};
use quorate_resp::coordination::{OPCODE, has_only_pipelines};
use std::time::Duration;

/// Commits are announced for this long after entries of two different nodes have alternated. A waiting
/// coordinator repeats its request within this time, unless consensus is so slow that a heartbeat comes
/// first.
const CONTENDED_FOR: Duration = Duration::from_millis(500);

#[derive(Default)]
pub(in crate::replica) struct Contention {
    /// The node that submitted the last entry of a transaction.
    last: Option<NodeId>,
    /// Until when several nodes count as running transactions.
    shared_until: Instant,
    /// Until when some node may wait for locks.
    locking_until: Instant,
}

impl<E: ProtocolExt> GroupReplica<E> {
    #[inline]
    pub(super) fn announce_to_coordinators(&mut self, now: Instant, out: &mut Outbox) {
        let (mut is_due, Contention { last, shared_until, locking_until }) = (false, &mut self.contention);
        for commit in self.output.commits.iter().filter(|it| it.entry.body.bytes().first() == Some(&OPCODE)) {
            let node = commit.entry.origin.node;
            if last.replace(node).is_some_and(|last| last != node) {
                *shared_until = now.after(CONTENDED_FOR);
            }
            if !has_only_pipelines(commit.entry.body.bytes()) {
                *locking_until = now.after(CONTENDED_FOR);
            }
            is_due = now < *shared_until && now < *locking_until;
        }
        if is_due && self.engine.is_leader() {
            self.engine.announce_commit();
            self.settle(now, out);
        }
    }
}
