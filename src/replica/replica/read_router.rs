//! [`ReadRouter`]: sends a non-member's bounded and local reads to the replica that adaptation has chosen, instead of through the log.
//!
//! Reads never go back in time, and see the node's own writes:
//!
//! - Each read names this node's newest batch that was answered or that carried such reads, and the replica
//!   applies that batch first.
//! - After a change of replica, the first read goes through the log, so the new replica has applied
//!   everything that the previous one has shown.
//! - If a reply is missing, all outstanding reads go through the log, in order.

use quorate_core::base::{Body, GroupId, Instant, NodeId, NodeSet, ReadMode, Tuning};
use quorate_core::wire::forward::{Message, Reply};
use quorate_core::wire::hop::{Answer, Outgoing};
use quorate_front::native::reply_ends;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// Enough for a round trip to the replica, and one from there to its leader.
const ANSWER_WITHIN: Duration = Duration::from_millis(750);

/// A batch of reads, with the front end's id.
pub(super) struct Read {
    pub id: u64,
    pub body: Body,
    pub mode: ReadMode,
}

#[derive(Default)]
pub(super) struct ReadRouter {
    /// Has the replica that adaptation has chosen.
    pub tuning: Option<Arc<Tuning>>,
    /// The replica that has the outstanding reads; 0 for none.
    replica: NodeId,
    /// Whether the link to that replica was lost. The replica may have restarted with an older state than it
    /// has shown.
    is_link_lost: bool,
    /// The sequence number of the batch that the replica must apply before these reads.
    after: u64,
    /// The outstanding reads with their submission times. The last `unsent` have not been sent yet.
    open: VecDeque<(Instant, Read)>,
    unsent: usize,
}

impl ReadRouter {
    pub fn takes(mode: ReadMode) -> bool {
        matches!(mode, ReadMode::Bounded(_) | ReadMode::Local)
    }
    pub fn len(&self) -> usize {
        self.open.len()
    }
    /// Later reads must see the batch with this sequence.
    pub fn must_follow(&mut self, sequence: u64) {
        self.after = self.after.max(sequence);
    }

    pub fn lost(&mut self, peer: NodeId) {
        self.is_link_lost |= peer == self.replica;
    }

    /// Queues a read for the chosen replica. Returns the reads that must go through the log instead, which is
    /// all of them if that replica has changed or `may_route` is false.
    pub fn submit(&mut self, now: Instant, read: Read, may_route: bool) -> Vec<Read> {
        let chosen = self.tuning.as_ref().filter(|_| may_route).map_or(0, |it| it.read_replica.load(Relaxed));
        self.open.push_back((now, read));
        self.unsent += 1;
        if chosen != 0 && NodeId(chosen) == self.replica && !self.is_link_lost {
            return Vec::new();
        }
        let logged = self.recall();
        self.replica = NodeId(chosen);
        logged
    }

    /// Returns all outstanding reads. Their late replies are ignored, because a read is routed only once.
    pub fn recall(&mut self) -> Vec<Read> {
        (self.replica, self.unsent, self.is_link_lost) = (NodeId(0), 0, false);
        self.open.drain(..).map(|(_, read)| read).collect()
    }

    pub fn deadline(&self) -> Option<Instant> {
        self.open.front().map(|(at, _)| at.after(ANSWER_WITHIN))
    }
    /// Like `recall`, but only if the replica is late or disconnected.
    pub fn expire(&mut self, now: Instant, linked: NodeSet) -> Vec<Read> {
        if self.deadline().is_none_or(|at| now < at && linked.contains(self.replica)) {
            return Vec::new();
        }
        if let Some(tuning) = &self.tuning {
            tuning.failed_replicas.fetch_or(NodeSet::from_iter([self.replica]).0, Relaxed);
        }
        self.recall()
    }

    pub fn send(&mut self, group: GroupId, boot: u64, out: &mut Vec<Outgoing>) {
        let first = self.open.len() - std::mem::take(&mut self.unsent);
        for (_, Read { id, body, mode }) in self.open.range(first..) {
            let bound_ms =
                if let ReadMode::Bounded(bound) = mode { bound.as_millis().max(1) as u32 } else { 0 };
            let message =
                Message::StaleRead { boot, id: *id, after: self.after, bound_ms, body: body.clone() };
            out.push(Outgoing { to: self.replica, group, message: message.into() });
        }
    }

    /// The answer to the oldest read, if this is its reply.
    pub fn receive(&mut self, from: NodeId, boot: u64, reply: &Reply) -> Option<Answer> {
        let (_, Read { id, body, .. }) = self.open.front().filter(|_| self.unsent < self.open.len())?;
        let is_expected = (from, reply.boot, reply.sequence) == (self.replica, boot, *id);
        let ends = reply_ends(body.bytes(), reply.body.bytes()).filter(|_| is_expected)?;
        let answer = Answer::Read { id: *id, replies: reply.body.bytes().clone(), ends };
        self.open.pop_front();
        Some(answer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_resp::{Op, batch};

    #[test]
    fn reads_keep_their_order_across_a_lost_reply_and_a_change_of_replica() {
        let tuning = Arc::new(Tuning { read_replica: 2.into(), ..Tuning::default() });
        let mut router = ReadRouter { tuning: Some(tuning.clone()), ..ReadRouter::default() };
        let ids = |reads: Vec<Read>| reads.iter().map(|read| read.id).collect::<Vec<_>>();
        let submit = |router: &mut ReadRouter, id| {
            let body = batch::encode(Op::Get, &[b"k"]);
            ids(router.submit(
                Instant::ZERO,
                Read { id, body: Body::new(body.into()), mode: ReadMode::Local },
                true,
            ))
        };
        let reply = |router: &mut ReadRouter, sequence| {
            let (leader, body) = (NodeId(1), Body::new(b"$-1\r\n".to_vec().into()));
            let reply = Reply { boot: 9, lane: 0, sequence, leader, epoch: 0, digest: body.hash(), body };
            router.receive(NodeId(2), 9, &reply).is_some()
        };
        assert_eq!(submit(&mut router, 1), [1], "the first read goes through the log");
        router.must_follow(7);
        assert!((2..=4).all(|id| submit(&mut router, id).is_empty()));
        let mut out = Vec::new();
        router.send(GroupId(2), 9, &mut out);
        assert!(matches!(
            out[2].message,
            quorate_core::wire::Message::Forward(Message::StaleRead { after: 7, .. })
        ));
        assert_eq!([2, 4].map(|id| reply(&mut router, id)), [true, false]);
        assert_eq!(ids(router.expire(Instant::ZERO.after(ANSWER_WITHIN), NodeSet(0b110))), [3, 4]);
        assert_eq!((reply(&mut router, 3), tuning.failed_replicas.load(Relaxed)), (false, 0b100));
        assert_eq!([5, 6].map(|id| submit(&mut router, id).len()), [1, 0]);
        tuning.read_replica.store(1, Relaxed);
        assert_eq!(submit(&mut router, 7), [6, 7]);
        router.lost(NodeId(1));
        assert_eq!([8, 9].map(|id| submit(&mut router, id).len()), [1, 0]);
    }
}
