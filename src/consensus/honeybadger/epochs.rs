//! Runs the HoneyBadgerBFT epochs that a replica takes part in: it proposes, logs its steps, and retires
//! epochs that nobody needs.
//!
//! An *epoch* is one run of the protocol, and the *window* is the range of epochs that a replica takes part
//! in at once. A *step* is one message within an epoch. A step is *binding* if the replica could not
//! reproduce it after a restart, and it is then logged before it is sent. After a restart an epoch begins
//! again with the logged steps as its first input. The replica never sends a second, different step under the
//! same `StepKey`, so a replica that has forgotten what it received is slow, but does not equivocate.
//!
//! The shards of the replica's own proposal follow from the logged plaintext, because the encryption's
//! randomness is derived from the replica's secret share, the label and the plaintext.
//!
//! A replica proposes in every epoch that another member has begun. If a batch waits, it begins an epoch
//! itself in three cases: no epoch is open, the previous epoch's subset is fixed, or the waiting batches fill
//! half a proposal. An epoch's cryptography costs the same for any size, so this rule keeps proposals large
//! under load.
//!
//! A replica that has finished an epoch keeps taking part, because it may be the only correct one that has.
//! It *retires* the epoch when `f + 1` correct replicas are certain to have logged the result. That holds
//! when `2f + 1` replicas report it in their `Status`, and for every epoch that lies a whole window behind
//! the last finished one.

use super::evidence::ShareReport;
use super::job::EpochJob;
use super::message::StepKey;
use super::options::{PIPELINE, WINDOW};
use super::proposal::Proposal;
use super::{Content, Epoch, HoneyBadger, Message, Output, Setup, Violation};
use crate::{FaultKind, Outbox, Target};
use quorate_core::base::canary::{self, Canary};
use quorate_core::base::{Body, Digest, GroupId, Instant, NodeId, NodeSet, Slot, SortedMap, Stamp};
use quorate_core::crypto::ClusterId;
use quorate_core::wire::Record;
use quorate_core::wire::honeybadger::{self as wire, Note, first_epoch, membership_epoch};
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use zeroize::Zeroizing;

/// A peer gets the steps of an epoch again at most this often, so that small requests cannot cause a flood of shards.
const RESEND_PAUSE: Duration = Duration::from_millis(100);

#[derive(Default)]
pub(super) struct Epochs {
    /// The epochs from `retired` to the end of the window.
    all: SortedMap<u64, Instance>,
    /// At least `f + 1` correct replicas have logged the result of each epoch below this one.
    pub retired: u64,
    /// The highest epoch that any member is known to have begun, within the window.
    pub begun: u64,
    /// The highest epoch in which this replica has sent a vote of the binary agreement.
    pub voted: u64,
    /// Whether the log's time should advance although no batch waits.
    wants_timestamp: bool,
    /// Whether epochs from the log wait for this replica to become active.
    is_suspended: bool,
}

/// This replica's state in one epoch, with what it must be able to send again.
#[derive(Default)]
struct Instance {
    /// `None` until the epoch is opened.
    epoch: Option<Epoch>,
    proposal: Option<Body>,
    /// The steps that were sent, by key and receiver. The receiver `None` stands for all members.
    steps: SortedMap<(StepKey, Option<NodeId>), Step>,
    resent_at: SortedMap<NodeId, Instant>,
}

/// A step that this replica has sent.
struct Step {
    payload: Body,
    is_binding: bool,
    /// The proposer, if the step holds a shard.
    shard_of: Option<NodeId>,
}

/// The id of an epoch, which is part of its coins' nonces and of its ciphertexts' labels.
pub(crate) fn epoch_id(cluster: ClusterId, group: GroupId, epoch: u64) -> Digest {
    let mut hasher = blake3::Hasher::new_derive_key("quorate v1 honeybadger epoch");
    Digest(
        hasher
            .update(&cluster.0)
            .update(&group.0.to_le_bytes())
            .update(&epoch.to_le_bytes())
            .finalize()
            .into(),
    )
}

impl Epochs {
    pub fn len(&self) -> usize {
        self.all.len()
    }
    pub fn get(&self, number: u64) -> Option<&Epoch> {
        self.all.get(&number)?.epoch.as_ref()
    }
    pub fn has_proposed(&self, number: u64) -> bool {
        self.all.get(&number).is_some_and(|instance| instance.proposal.is_some())
    }
    /// Returns this replica's proposals from epoch `first` on.
    pub fn proposals_from(&self, first: u64) -> impl Iterator<Item = Proposal> {
        self.all
            .range(first..)
            .filter_map(|(_, open)| Proposal::decode(open.proposal.as_ref()?.bytes().clone()))
    }
    /// Requests an epoch that advances the log's time, unless one is under way, which advances it anyway.
    pub fn want_timestamp(&mut self, next: u64) {
        self.wants_timestamp |= self.begun < next;
    }

    pub fn restore_proposal(&mut self, number: u64, proposal: Body) {
        self.restored(number).proposal = Some(proposal);
    }
    pub fn restore_step(&mut self, number: u64, message: &Message, payload: Body) {
        self.restored(number);
        self.remember(number, None, message, payload);
    }
    fn restored(&mut self, number: u64) -> &mut Instance {
        (self.begun, self.is_suspended) = (self.begun.max(number), true);
        self.all.entry(number).or_default()
    }

    fn remember(&mut self, number: u64, to: Option<NodeId>, message: &Message, payload: Body) {
        if let Content::Vote(..) = message.content {
            self.voted = self.voted.max(number);
        }
        let (is_binding, shard_of) =
            (message.content.is_binding(), message.content.has_shard().then_some(message.proposer));
        let steps = &mut self.all.entry(number).or_default().steps;
        steps.insert((message.key(), to), Step { payload, is_binding, shard_of });
    }

    pub fn retire_below(&mut self, number: u64) {
        if self.retired < number {
            self.retired = number;
            self.all = self.all.split_off(&number);
        }
    }

    /// Retires all epochs of the memberships before this one.
    pub fn enter(&mut self, membership: u64) {
        self.retire_below(first_epoch(membership));
    }

    pub fn check(&self, next: u64) {
        assert!(self.all.keys().all(|number| self.retired <= *number));
        let is_bounded = self.all.len() as u64 <= 2 * WINDOW && next <= self.retired + WINDOW;
        assert!(is_bounded || canary::on(Canary::KeepFutureEpochs));
    }
}

impl HoneyBadger {
    /// Handles a peer's step. A step beyond the window or of another membership is dropped, and noted so that
    /// it is requested again later.
    pub(super) fn on_step(&mut self, from: NodeId, number: u64, payload: &Body, out: &mut Outbox) {
        if number < self.epochs.retired {
            return;
        }
        let is_admitted = number < self.window_end() || canary::on(Canary::KeepFutureEpochs);
        let Some(setup) =
            self.active().filter(|_| is_admitted && membership_epoch(number) == self.membership)
        else {
            return self.peers.miss(from, number, number);
        };
        let Some(message) = Message::decode(payload) else { return out.fault(from, FaultKind::Malformed) };
        self.note_begun(number);
        self.drive(&setup, number, out, |epoch, output| epoch.receive(&setup, from, message, output));
    }

    pub(super) fn note_begun(&mut self, number: u64) {
        self.epochs.begun = self.epochs.begun.max(number.min(self.window_end() - 1));
    }

    /// Opens the epochs that the log held at startup.
    pub(super) fn resume_epochs(&mut self, out: &mut Outbox) {
        if self.epochs.is_suspended
            && let Some(setup) = self.active()
        {
            self.epochs.is_suspended = false;
            for number in Vec::from_iter(self.epochs.all.keys().copied()) {
                self.drive(&setup, number, out, |_, _| ());
            }
        }
    }

    /// Proposes in the next epoch that needs it. Returns whether there was one.
    pub(super) fn propose(&mut self, now: Instant, out: &mut Outbox) -> bool {
        let Some(setup) = self.active().filter(|_| !self.is_reconfiguring()) else { return false };
        // An epoch that a correct replica has finished needs no more proposals.
        let first = self.ledger.next_epoch.max(self.peers.finished_by(setup.quorum.weak()));
        let Some(number) = (first..self.window_end()).find(|number| !self.epochs.has_proposed(*number))
        else {
            return false;
        };
        if self.epochs.begun < number && !self.should_begin(number) {
            return false;
        }
        let clock = Stamp(self.clock.0.0.saturating_add(now.since(self.clock.1).as_millis() as u64));
        let batches = self.queue.select(number, setup.live(), &self.options, &mut self.random);
        let proposal =
            Body::new(Proposal { clock, memory_mib_max: self.options.memory_mib_max, batches }.encode());
        self.note_begun(number);
        self.epochs.wants_timestamp = false;
        self.log(
            Note::Proposed { place: self.ledger.last.next(), epoch: number, proposal: proposal.clone() },
            out,
        );
        self.drive(&setup, number, out, |epoch, output| broadcast(&setup, epoch, &proposal, output));
        self.epochs.all.entry(number).or_default().proposal = Some(proposal);
        true
    }

    /// Whether to begin an epoch that no other member has begun. An epoch's cryptography costs the same for
    /// any size, so epochs overlap fully only when their proposals are large.
    fn should_begin(&self, number: u64) -> bool {
        let next = self.ledger.next_epoch;
        if next + PIPELINE <= number {
            return false;
        }
        let waiting = self.queue.unproposed_bytes();
        let is_due = number == next || self.epochs.get(number - 1).is_some_and(Epoch::is_fixed);
        if is_due {
            0 < waiting || self.epochs.wants_timestamp
        } else {
            self.options.proposal_bytes / 2 < waiting
        }
    }

    pub(super) fn complete(&mut self, job: EpochJob, out: &mut Outbox) {
        let EpochJob { epoch: number, setup, outcome, .. } = job;
        if self.epochs.get(number).is_some() {
            let outcome = outcome.expect("the job has run");
            self.drive(&setup, number, out, |epoch, output| epoch.complete(&setup, outcome, output));
        }
    }

    /// Opens an epoch if necessary and lets `act` work on it. Then logs and sends the resulting steps, feeds
    /// this replica's own steps back into the epoch, reports faults and queues the cryptographic jobs.
    fn drive(
        &mut self,
        setup: &Arc<Setup>,
        number: u64,
        out: &mut Outbox,
        act: impl FnOnce(&mut Epoch, &mut Output),
    ) {
        let mut output = Output::default();
        let mut epoch = match self.epochs.all.entry(number).or_default().epoch.take() {
            Some(epoch) => epoch,
            None => self.open(setup, number, &mut output),
        };
        act(&mut epoch, &mut output);
        let mut sends = VecDeque::from(std::mem::take(&mut output.sends));
        while let Some((to, message)) = sends.pop_front() {
            let is_new = to == Some(self.me) || self.send_step(number, to, &message, out);
            if is_new && to.is_none_or(|to| to == self.me) {
                epoch.receive(setup, self.me, message, &mut output);
                sends.extend(output.sends.drain(..));
            }
        }
        for (peer, violation) in output.faults {
            out.fault(peer, fault_of(violation));
            if let Violation::InvalidShare(invalid) = violation {
                let report = ShareReport { group: self.group, accused: peer, epoch: number, invalid };
                out.fault_proofs.extend(self.evidence.keep(&report));
            }
        }
        for job in epoch.take_jobs() {
            self.tasks.push(EpochJob { epoch: number, setup: setup.clone(), job: Some(job), outcome: None });
        }
        self.epochs.all.entry(number).or_default().epoch = Some(epoch);
    }

    /// Creates an epoch, and replays the steps and the proposal that this replica logged for it before a
    /// restart.
    fn open(&self, setup: &Setup, number: u64, output: &mut Output) -> Epoch {
        let (mut epoch, instance) =
            (Epoch::with_jobs(setup, epoch_id(self.cluster, self.group, number)), &self.epochs.all[&number]);
        for message in instance.steps.values().filter_map(|step| Message::decode(&step.payload)) {
            epoch.receive(setup, self.me, message, output);
        }
        if let Some(proposal) = &instance.proposal {
            broadcast(setup, &mut epoch, proposal, output);
        }
        epoch
    }

    /// Logs and sends a step, unless this replica has sent one with the same key. Returns whether the step
    /// was new.
    fn send_step(&mut self, number: u64, to: Option<NodeId>, message: &Message, out: &mut Outbox) -> bool {
        if self.epochs.all[&number].steps.contains_key(&(message.key(), to)) {
            return false;
        }
        let payload = message.encode();
        if message.content.is_binding() {
            self.log(
                Note::Sent { place: self.ledger.last.next(), epoch: number, payload: payload.clone() },
                out,
            );
        }
        self.epochs.remember(number, to, message, payload.clone());
        self.peers.has_progressed |= number == self.ledger.next_epoch;
        // A group's only member runs many epochs in one `settle`. Their steps would fill the node's send
        // queue and delay its other groups.
        if !self.others().is_empty() {
            send_durably(to.map_or(Target::Others, Target::One), number, payload, out);
        }
        true
    }

    /// Sends this replica's steps of an epoch again, without the shards of the `delivered` proposals.
    pub(super) fn resend(
        &mut self,
        now: Instant,
        peer: NodeId,
        number: u64,
        delivered: NodeSet,
        out: &mut Outbox,
    ) {
        let Some(instance) = self.epochs.all.get_mut(&number) else { return };
        if instance.resent_at.get(&peer).is_some_and(|at| now.since(*at) < RESEND_PAUSE) {
            return;
        }
        instance.resent_at.insert(peer, now);
        for ((_, to), step) in &instance.steps {
            if to.is_none_or(|to| to == peer) && !step.shard_of.is_some_and(|id| delivered.contains(id)) {
                send_durably(Target::One(peer), number, step.payload.clone(), out);
            }
        }
    }

    /// Forgets the epochs whose results a lagging replica can get from `f + 1` correct ones.
    pub(super) fn retire(&mut self) {
        let next = self.ledger.next_epoch;
        // At least `f + 1` correct replicas took part in the last finished epoch, which was within their windows.
        self.epochs.retire_below(next.saturating_sub(WINDOW));
        if let Some(setup) = self.active() {
            let reported = self.peers.finished_by(2 * setup.quorum.f());
            self.epochs.retire_below(reported.min(self.ledger.durable_epoch()));
        }
    }

    /// Logs the state of the open epochs again, because compaction is about to remove the records up to `compacted`.
    pub(super) fn log_epochs_above(&self, compacted: Slot, out: &mut Outbox) {
        let place = compacted.max(self.ledger.last).next();
        self.log(Note::Retired { place, epoch: self.epochs.retired }, out);
        for (&epoch, instance) in &self.epochs.all {
            if let Some(proposal) = instance.proposal.clone() {
                self.log(Note::Proposed { place, epoch, proposal }, out);
            }
            for step in instance.steps.values().filter(|step| step.is_binding) {
                self.log(Note::Sent { place, epoch, payload: step.payload.clone() }, out);
            }
        }
    }

    fn log(&self, note: Note, out: &mut Outbox) {
        out.append(Record::HoneyBadger { group: self.group, note });
    }
}

/// Begins the broadcast of this replica's proposal. The seed is fixed, so the shards are the same after a
/// restart.
fn broadcast(setup: &Setup, epoch: &mut Epoch, proposal: &Body, output: &mut Output) {
    if !Proposal::has_batches(proposal.bytes()) {
        return epoch.propose_plain(setup, proposal.bytes(), output);
    }
    let secret = setup.encryption.1.to_bytes();
    let seed = Zeroizing::new(blake3::derive_key("quorate v1 honeybadger proposal seed", &*secret));
    epoch.propose_encrypted(setup, proposal.bytes().clone(), &seed, output);
}

/// Sends a step once all records so far are durable, because it may follow from any earlier step of this
/// replica.
fn send_durably(to: Target, epoch: u64, payload: Body, out: &mut Outbox) {
    out.send_after(out.last_ticket(), to, wire::Message::Step { epoch, payload });
}

fn fault_of(violation: Violation) -> FaultKind {
    match violation {
        Violation::WrongSender => FaultKind::Malformed,
        Violation::InvalidShard => FaultKind::InvalidShard,
        Violation::InvalidEncoding => FaultKind::InvalidEncoding,
        Violation::InvalidCiphertext => FaultKind::InvalidCiphertext,
        Violation::InvalidShare(_) => FaultKind::InvalidShare,
        Violation::Equivocation => FaultKind::ConflictingSteps,
    }
}
