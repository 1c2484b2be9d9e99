//! [`HoneyBadger`]: one replica of a HoneyBadgerBFT group. This file routes its inputs and follows the membership. An *epoch* is one run of the protocol, and each membership runs many epochs.

use super::Setup;
use super::catch_up::CatchUp;
use super::checkpoint::{Checkpointer, Event};
use super::epochs::Epochs;
use super::evidence::Evidence;
use super::job::EpochJob;
use super::ledger::Ledger;
use super::options::{Options, WINDOW};
use super::peers::Peers;
use super::proposal::PROPOSAL_BYTES_MAX;
use super::queue::Queue;
use super::reads::Reads;
use crate::bft::{quorum_of, report_bad_request, signed_batch};
use crate::task::Tasks;
use crate::{Input, Outbox, Protocol, RefusalKind, Refused, Target};
use quorate_core::base::{GroupId, Instant, JobId, NodeId, NodeSet, Origin, Prng, Stamp};
use quorate_core::crypto::sign::OPERATOR;
use quorate_core::crypto::{Check, ClusterId, Signature};
use quorate_core::wire::Batch;
use quorate_core::wire::honeybadger::{Message, membership_epoch};
use std::sync::Arc;

/// One replica of a HoneyBadgerBFT group. [`Recovery`](crate::registry::Recovery) builds it.
pub struct HoneyBadger {
    pub(super) options: Options,
    pub(super) cluster: ClusterId,
    pub(super) group: GroupId,
    pub(super) me: NodeId,
    /// This node's incarnation, which identifies the current run of its process.
    pub(super) boot: u64,
    /// The number of the membership that `setup`, `epochs` and `peers` belong to.
    pub(super) membership: u64,
    /// `None` while this replica has no threshold keys, because it is not a member.
    pub(super) setup: Option<Arc<Setup>>,
    pub(super) checkpointer: Checkpointer,
    pub(super) queue: Queue,
    pub(super) epochs: Epochs,
    pub(super) ledger: Ledger,
    pub(super) peers: Peers,
    pub(super) catch_up: CatchUp,
    pub(super) reads: Reads,
    pub(super) evidence: Evidence,
    pub(super) tasks: Tasks,
    /// The signatures of the next message that another thread has verified.
    pub(super) checks: Vec<Check>,
    /// The last reading of the wall clock, and when it was taken.
    pub(super) clock: (Stamp, Instant),
    pub(super) random: Prng,
    pub(super) last_job: JobId,
}

impl Protocol for HoneyBadger {
    type Message = Message;

    fn step(&mut self, now: Instant, input: Input<Message>, out: &mut Outbox) {
        match input {
            Input::Receive { from, message } => self.receive(now, from, message, out),
            Input::Propose { batch, clock } => {
                self.clock = (clock, now);
                let from = batch.origin.node;
                if let Err(why) = self.submit(from, batch.clone(), true, out) {
                    out.refuse(Refused::Batch(batch), why);
                }
            }
            Input::Request { from, batch } => _ = self.submit(from, batch, true, out),
            Input::Clock { clock } => self.clock = (clock, now),
            Input::Read { id } => self.read(id, out),
            Input::Durable { ticket } => self.ledger.set_durable(ticket),
            Input::Applied { slot } => self.ledger.set_applied(slot),
            Input::Fetched { job, found } if self.ledger.is_reading(job) => self.replay(found, out),
            Input::Fetched { job, found } if self.catch_up.is_reading(job) => self.serve(job, found, out),
            Input::Lost { peer } => {
                self.lost(now, peer, out);
                self.consult(now, input, out);
            }
            Input::Links { linked } => self.peers.linked = Some(linked),
            Input::Timeout => self.retransmit(now, out),
            Input::Fetched { .. }
            | Input::Digested { .. }
            | Input::Snapshotted { .. }
            | Input::Installed { .. }
            | Input::Rewound { .. }
            | Input::Wanted { .. }
            | Input::Poisoned { .. } => self.consult(now, input, out),
            Input::Wake | Input::Drain | Input::Transfer { .. } => (),
        }
    }

    fn settle(&mut self, now: Instant, out: &mut Outbox) {
        self.deliver(out);
        self.checkpointer.settle(now, out);
        self.follow_checkpointer(out);
        // Each of these steps can enable the others, so repeat them until none has work left.
        loop {
            self.resume_epochs(out);
            self.append_decided(out);
            let has_proposed = self.propose(now, out);
            match self.tasks.pop_done::<EpochJob>() {
                Some(job) => self.complete(job, out),
                None if has_proposed => (),
                None => break,
            }
        }
        self.retire();
        self.request_missed(out);
        self.catch_up_if_far_behind(now, out);
        self.answer_reads(out);
        self.announce(now, out);
    }

    fn deadline(&self) -> Option<Instant> {
        self.peers.retry_at.into_iter().chain(self.checkpointer.deadline()).min()
    }

    fn check(&self) {
        self.queue.check();
        self.checkpointer.check();
        self.ledger.check();
        self.epochs.check(self.ledger.next_epoch);
    }
}

impl HoneyBadger {
    /// The number of epochs whose messages this replica holds. It is at most twice [`WINDOW`].
    pub fn open_epochs(&self) -> usize {
        self.epochs.len()
    }

    /// Whether a reconfiguration request is under way, as far as this replica knows.
    pub fn has_pending_reconfiguration(&self) -> bool {
        let mut proposed = self.epochs.proposals_from(self.ledger.next_epoch).flat_map(|it| it.batches);
        self.is_reconfiguring()
            || self.queue.holds_any_of(OPERATOR)
            || proposed.any(|batch| batch.origin.node == OPERATOR)
    }

    /// The setup, while this replica is a member and has reached the epochs of its membership.
    pub(super) fn active(&self) -> Option<Arc<Setup>> {
        self.setup.clone().filter(|_| membership_epoch(self.ledger.next_epoch) == self.membership)
    }

    /// The first epoch that this replica does not take part in yet.
    pub(super) fn window_end(&self) -> u64 {
        self.ledger.next_epoch + WINDOW
    }

    pub(super) fn others(&self) -> NodeSet {
        let members = self.setup.as_ref().map(|setup| setup.members).unwrap_or_default();
        members.without(NodeSet::from_iter([self.me]))
    }

    pub(super) fn next_job(&mut self) -> JobId {
        self.last_job.0 += 1;
        self.last_job
    }

    fn receive(&mut self, now: Instant, from: NodeId, message: Message, out: &mut Outbox) {
        match message {
            Message::Checkpointing { body } => {
                self.checkpointer.receive(now, from, &body, out);
                self.follow_checkpointer(out);
            }
            Message::Status { next, begun, wants_reply } => {
                self.on_status(from, (next, begun), wants_reply, out);
            }
            // The sender belongs to an earlier or a later membership.
            _ if !self.others().contains(from) => (),
            Message::Step { epoch, payload } => self.on_step(from, epoch, &payload, out),
            Message::Resend { epoch, delivered } => self.resend(now, from, epoch, delivered, out),
            Message::Request { batch } if self.queue.holds(&batch) => (),
            Message::Request { batch } => _ = self.submit(from, batch, false, out),
            Message::ReadQuery { boot, id } => {
                out.send(Target::One(from), Message::ReadReply { boot, id, voted: self.voted() });
            }
            Message::ReadReply { boot, id, voted } if boot == self.boot => self.reads.reply(from, id, voted),
            Message::ReadReply { .. } => (),
            Message::Fetch { from: slot, wants_bodies } => {
                self.checkpointer.retain_for(now, from);
                self.on_fetch(from, slot, wants_bodies, out);
            }
            Message::Entries { entries, is_last } => self.catch_up.on_entries(from, entries, is_last),
            Message::Digests { from: slot, digests } => self.catch_up.on_digests(from, slot, &digests),
        }
    }

    /// Queues a batch that `from` has submitted, or has passed on from its own queue. `is_responsible` is set
    /// in the first case: this replica must then propose the batch until it takes effect.
    fn submit(
        &mut self,
        from: NodeId,
        batch: Batch,
        is_responsible: bool,
        out: &mut Outbox,
    ) -> Result<(), RefusalKind> {
        if self.setup.is_none() {
            return Err(RefusalKind::NotLeader { leader: None });
        }
        if batch == Batch::default() {
            self.epochs.want_timestamp(self.ledger.next_epoch);
            return Ok(());
        }
        self.queue.admit(&batch)?;
        if batch.origin.node == OPERATOR {
            self.checkpointer.validate_reconfig(&batch).map_err(|_| RefusalKind::Void)?;
        } else if (from, batch.origin.node) != (self.me, self.me) {
            // A MAC would convince only this replica, and all must reach the same verdict on a proposal.
            if batch.signature == Signature::NONE {
                return Err(RefusalKind::Unsigned);
            }
            if !self.is_signed(&batch) {
                report_bad_request(self.group, from, out);
                return Err(RefusalKind::Void);
            }
        }
        if self.queue.add(batch, is_responsible) { Ok(()) } else { Err(RefusalKind::Void) }
    }

    fn is_signed(&self, batch: &Batch) -> bool {
        let (keys, node, message) =
            (self.checkpointer.keys(), batch.origin.node, signed_batch(self.group, batch));
        let is_checked = |key| self.checks.iter().any(|check| check.shows(key, &message, &batch.signature));
        keys.listed(node).is_some_and(is_checked) || keys.verify(node, &message, &batch.signature)
    }

    pub(super) fn sign(&self, batch: &mut Batch) {
        batch.signature = self.checkpointer.keys().sign(&signed_batch(self.group, batch));
    }

    /// Sends the batches that have missed the epochs up to `epoch` to all replicas.
    pub(super) fn share_missed(&mut self, epoch: u64, out: &mut Outbox) {
        for mut batch in self.queue.end_epoch(epoch, self.epochs.has_proposed(epoch)) {
            // This node's key may have changed since it signed.
            if batch.origin.node == self.me {
                self.sign(&mut batch);
            }
            out.send(Target::Others, Message::Request { batch });
        }
    }

    /// Passes an input to the checkpointer, and handles the resulting events.
    fn consult(&mut self, now: Instant, input: Input<Message>, out: &mut Outbox) {
        self.checkpointer.input(now, input, out);
        self.follow_checkpointer(out);
    }

    /// Handles the checkpointer's events.
    pub(super) fn follow_checkpointer(&mut self, out: &mut Outbox) {
        while let Some(event) = self.checkpointer.next_event() {
            match event {
                Event::Installed { position, settled } => {
                    self.ledger.jump_to(position);
                    self.catch_up.cancel();
                    self.queue.retain(|node| node != OPERATOR);
                    self.recall_sessions(settled);
                    self.share_missed(self.ledger.next_epoch - 1, out);
                }
                Event::Reconfigured { position } => self.ledger.jump_to(position),
                Event::Compact { slot, .. } => {
                    self.log_epochs_above(slot, out);
                    self.checkpointer.log_compaction(out);
                }
            }
        }
        if self.membership != self.checkpointer.membership().epoch {
            self.enter_membership();
        }
        self.retire();
    }

    /// Tells the queue which batches a snapshot already covers, given the last applied sequence number of
    /// each submitter.
    pub(super) fn recall_sessions(&mut self, sessions: Vec<(Origin, u64)>) {
        for (origin, last) in sessions {
            if origin.node != OPERATOR && self.checkpointer.keys().knows(origin.node) {
                self.queue.settle(origin, last);
            }
        }
    }

    /// Switches to the checkpointer's membership. The open epochs of earlier memberships are void.
    pub(super) fn enter_membership(&mut self) {
        let (membership, keys, me) = (self.checkpointer.membership(), self.checkpointer.keys(), self.me);
        self.membership = membership.epoch;
        self.setup = self.checkpointer.dealt().cloned().map(|dealt| {
            let (members, quorum) = (membership.nodes(), quorum_of(membership));
            let (coin, encryption) = (dealt.coin, dealt.encryption);
            Arc::new(Setup { me, members, quorum, coin, encryption, proposal_bytes_max: PROPOSAL_BYTES_MAX })
        });
        // A proposal with one signature of a revoked key would be invalid as a whole. The origins send their batches again.
        self.queue.retain(|node| node == me);
        self.queue.forget_proposals();
        self.queue.retain_sessions(|node| keys.knows(node));
        self.epochs.enter(membership.epoch);
        self.peers.reset();
        self.catch_up.cancel();
        self.reads.restart();
    }
}
