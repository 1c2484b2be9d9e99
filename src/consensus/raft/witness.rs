//! Raft witnesses. A witness is a voter without a state machine that the leader lets lag. It acknowledges
//! only what it holds, so Raft's usual safety argument applies.
//!
//! While the voters with data commit by themselves, the witness gets only an occasional *marker*: a committed
//! slot that a quorum of them holds. It installs a marker like a snapshot without content. When they stall,
//! the leader *feeds* it whole entries, which it keeps until a later marker covers them. If it wins an
//! election with such entries, it replicates them and transfers leadership.
//!
//! The voters with data count as stalled when an entry has waited two heartbeat intervals. Once the witness
//! holds `witness_bytes_max`, it gets only the entries already proposed, and configurations. The leader
//! refuses writes as overloaded until the voters with data have a quorum again. A new leader learns from the
//! witness's first answer whether it is at that limit.
//!
//! Any replica may compact a committed entry, and a witness that lacks the entry can then only get a marker
//! beyond it. So a change to voters that include a witness begins only when each of their quorums has a
//! holder of every committed entry. The leader commits nothing while the request waits for that, because a
//! distant voter would otherwise never reach the commit index under load.

use super::log_cache::{ENTRY_OVERHEAD, Mark};
use super::progress::Progress;
use super::{Raft, Role};
use crate::configuration::Configuration;
use crate::{FaultKind, Outbox, ReconfigError, Target};
use quorate_core::base::canary::{self, Canary};
use quorate_core::base::{Body, Instant, NodeId, Slot, Term};
use quorate_core::wire::members::Members;
use quorate_core::wire::raft::{AppendOutcome, Message, Signal};
use quorate_core::wire::{Entry, Record};
use std::collections::VecDeque;

/// The voters with data have stalled if an entry waits this many heartbeat intervals for them.
const STALL_HEARTBEATS: u32 = 2;
/// Markers are sent this many heartbeat intervals apart, unless something waits for one. Each costs the witness a write.
const MARKER_HEARTBEATS: u32 = 20;
/// A witness counts the bytes of its entries in runs of about this size.
const RUN_BYTES: u64 = 64 << 10;

/// The leader's state for serving witnesses.
#[derive(Clone, Debug, Default)]
pub(super) struct Witnessing {
    /// Whether the voting witnesses currently get whole entries.
    is_feeding: bool,
    /// An entry that a quorum of the voters with data does not hold yet, and since when.
    awaited: Option<(Slot, Instant)>,
    /// An upper bound on the slot of any witness's marker. A witness may have discarded the entries up to
    /// here.
    marked: Slot,
}

/// The size of the entries that a witness holds above its marker. It may be too high, because a run is
/// released only as a whole.
#[derive(Clone, Debug, Default)]
pub(super) struct Holdings {
    /// Runs of consecutive entries, each with its last slot and its size.
    runs: VecDeque<(Slot, u64)>,
    bytes: u64,
}

impl Holdings {
    pub(super) fn add(&mut self, entry: &Entry) {
        let bytes = ENTRY_OVERHEAD + entry.body.len() as u64;
        self.bytes += bytes;
        match self.runs.back_mut().filter(|(_, size)| *size < RUN_BYTES) {
            Some(run) => *run = (entry.slot, run.1 + bytes),
            None => self.runs.push_back((entry.slot, bytes)),
        }
    }
    /// Releases the runs up to `marker`, or all of them if the log is `reset`.
    pub(super) fn release(&mut self, marker: Slot, reset: bool) {
        while let Some(&(_, bytes)) = self.runs.front().filter(|(last, _)| reset || *last <= marker) {
            self.bytes -= bytes;
            self.runs.pop_front();
        }
    }
}

/// The leader's side.
impl Raft {
    /// Starts a new leader's state for witnesses. If it needed a witness's vote, it probably needs the
    /// witness's acknowledgements too, so it feeds the witness from the start.
    pub(super) fn begin_witnessing(&mut self) {
        let is_feeding = !self.is_quorum(self.votes.without(self.configurations.latest().witnesses));
        self.witnessing = Witnessing { is_feeding, awaited: None, marked: self.log.last() };
    }

    pub(super) fn is_witness_peer(&self, id: NodeId) -> bool {
        let pending = self.configurations.pending().map(|it| it.witnesses).unwrap_or_default();
        self.configurations.committed().witnesses.or(pending).contains(id)
    }

    /// The highest slot that a quorum holds without any witness.
    fn held_with_data(&self) -> Slot {
        let own = if self.is_witness() { Slot::ZERO } else { self.writes.slot() };
        self.quorum_value(own, |p| if p.is_witness { Slot::ZERO } else { p.matched })
    }

    /// Decides whether the witness gets entries.
    #[inline]
    pub(super) fn watch_data_voters(&mut self, now: Instant) {
        if self.configurations.latest().witnesses.is_empty() {
            return;
        }
        let (held, last) = (self.held_with_data(), self.log.last());
        let witnessing = &mut self.witnessing;
        if let Some((slot, since)) = witnessing.awaited {
            let is_late = self.options.heartbeat * STALL_HEARTBEATS <= now.since(since);
            if held < slot {
                witnessing.is_feeding |= is_late;
                return;
            }
            witnessing.is_feeding &= is_late && held < last;
        }
        witnessing.awaited = (held < last).then_some((last, now));
    }

    /// Whether only a witness that is at its limit could complete a quorum.
    #[inline]
    pub(super) fn is_witness_full(&self) -> bool {
        self.witnessing.is_feeding && self.peers.iter().any(|p| p.is_full && self.gets_entries(p))
    }

    fn gets_entries(&self, p: &Progress) -> bool {
        self.witnessing.is_feeding && self.configurations.latest().voters().contains(p.id)
    }

    /// Sends a witness a marker if one is due. `beat` means that a heartbeat is due. Returns whether the
    /// witness should get entries too.
    pub(super) fn mark_witness(&mut self, now: Instant, peer: usize, beat: bool, out: &mut Outbox) -> bool {
        let (p, compacted) = (&self.peers[peer], self.log.compacted());
        let (is_fed, committed) = (self.gets_entries(p), self.configurations.committed());
        // A witness that lacks committed entries can skip to the commit index: they were committed without
        // it, so a quorum of the voters with data has them. During a joint configuration, a quorum of the new
        // voters may not.
        let is_joint = !self.configurations.latest().outgoing.is_empty();
        let skips_to_commit = (p.next <= self.commit && !is_joint) || canary::on(Canary::MarkerAtCommit);
        let slot = if skips_to_commit { self.commit } else { self.held_with_data().min(self.commit) };
        // Entries that have left the log cannot be sent.
        let slot = if p.next <= compacted.slot { slot.max(compacted.slot) } else { slot };
        let lacks = p.next <= slot;
        let is_awaited = is_fed || p.next <= compacted.slot.max(committed.slot) || self.quiescence.is_idle();
        let interval = self.options.heartbeat * MARKER_HEARTBEATS;
        let is_due = beat && p.marked.0 < slot && (p.is_full || interval <= now.since(p.marked.1));
        if !(is_due || (lacks && is_awaited)) || slot < compacted.slot {
            return is_fed;
        }
        let term = self.log.term_at(slot).expect("the slot is between the compaction and commit indexes");
        let stamp = self.log.get(slot).map_or(compacted.stamp, |entry| entry.stamp);
        let members = Body::new(committed.state().into());
        out.send(
            Target::One(p.id),
            Message::Marker { term: self.term, slot, slot_term: term, stamp, members },
        );
        self.witnessing.marked = self.witnessing.marked.max(slot);
        let p = &mut self.peers[peer];
        p.marked = (slot, now);
        if lacks {
            (p.next, p.fetch) = (slot.next(), None);
            p.replicate();
        }
        is_fed
    }

    /// Whether `next` has a witness, and also a quorum in which no voter holds all committed entries.
    pub(super) fn lacks_committed_entries(&self, next: &Configuration) -> bool {
        let held = self.holdings().chain([(self.me, self.writes.slot())]);
        let lacking = held.filter(|(id, slot)| next.incoming.contains(*id) && *slot < self.commit);
        next.data_voters() != next.incoming && next.incoming.len() < 2 * lacking.count()
    }

    /// Every quorum of `next` must include a voter that has the entries which a witness may have discarded.
    pub(super) fn check_witnessed_entries(&self, next: &Configuration) -> Result<(), ReconfigError> {
        let (needed, witnesses) = (self.witnessing.marked, next.incoming.and(next.witnesses));
        let held = || self.holdings().chain([(self.me, self.writes.slot())]);
        let lacking = || held().filter(|(id, slot)| next.data_voters().contains(*id) && *slot < needed);
        let is_quorum = next.incoming.len() < 2 * (lacking().count() + witnesses.len());
        match lacking().max_by_key(|(_, slot)| *slot) {
            Some((node, matched)) if is_quorum && !witnesses.is_empty() => {
                Err(ReconfigError::Behind { node, matched, needed })
            }
            _ => Ok(()),
        }
    }
}

/// The witness's side.
impl Raft {
    /// Whether this replica has no state machine. It emits no commits, and refuses proposals and reads.
    pub fn is_witness(&self) -> bool {
        self.holdings.is_some()
    }
    /// At a witness, the bytes of the entries that it holds.
    pub(crate) fn witness_bytes(&self) -> u64 {
        self.holdings.as_ref().map_or(0, |holdings| holdings.bytes)
    }

    /// Tells the leader whether this witness is at its limit: with each heartbeat reply, and at the limit with each acknowledgement.
    #[inline]
    pub(super) fn report_holdings(&mut self, leader: NodeId, is_heartbeat: bool, out: &mut Outbox) {
        let full = self.options.witness_bytes_max <= self.witness_bytes();
        if self.is_witness() && (full || is_heartbeat) {
            self.signal(leader, Signal::Holdings { full }, out);
        }
    }

    /// Handles the leader's marker: installs it if it is new and plausible, and acknowledges it.
    pub(super) fn on_marker(
        &mut self,
        now: Instant,
        from: NodeId,
        term: Term,
        mark: Mark,
        members: &Body,
        out: &mut Outbox,
    ) {
        if !self.accept_leader(now, from, term, out) {
            return self.refuse_append(from, AppendOutcome::Stale, 0, out);
        }
        assert_eq!(self.role, Role::Follower);
        let agrees = self.log.term_at(mark.slot) == Some(mark.term);
        if self.log.compacted().slot < mark.slot {
            let is_possible = mark.term <= term
                && (agrees || self.verified < mark.slot)
                && (self.is_witness() || self.log.last() == Slot::ZERO);
            let configuration = Members::decode(members.bytes()).as_ref().and_then(Configuration::of_state);
            let Some(configuration) = configuration.filter(|_| is_possible) else {
                return out.fault(from, FaultKind::Disordered { slot: mark.slot });
            };
            self.install_marker(mark, !agrees, configuration, out);
        }
        self.verified = self.verified.max(mark.slot);
        self.owe_acknowledgement(from, 0, true);
    }

    /// Logs a marker and compacts the log up to it. With `reset`, the log does not match the marker, and is
    /// discarded.
    fn install_marker(&mut self, mark: Mark, reset: bool, configuration: Configuration, out: &mut Outbox) {
        if reset {
            self.configurations.cut(Slot::ZERO);
        }
        self.configurations.adopt(configuration);
        self.configurations.commit(mark.slot);
        self.configuration_changed();
        let Mark { slot, term, stamp } = mark;
        let members = Body::new(self.configurations.committed().state().into());
        let ticket = out.append(Record::Marker { group: out.group(), slot, term, stamp, reset, members });
        if reset {
            self.log.reset(mark);
            self.writes.cut(self.verified.next());
            self.writes.entry(ticket, slot);
        } else {
            self.log.compact(slot);
        }
        self.holdings.get_or_insert_default().release(slot, reset);
        self.verified = self.verified.max(slot);
        self.commit_to(slot, out);
    }
}
