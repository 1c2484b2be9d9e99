//! Checks Raft's safety properties (Raft thesis, figure 3.2) after every turn of every node.

use super::{
    election_safety, leader_append_only, leader_completeness, log_matching, membership, monotonic, one_vote,
    promises,
};
use crate::coverage::{Coverage, Reached};
use crate::host::replica::Replica;
use quorate_consensus::raft::Raft;
use quorate_core::base::{NodeId, Slot, SortedMap};
use quorate_core::wire::{Entry, Message, Record, raft};
use quorate_replica::replica::Effects;

/// The checkers of Raft's state and messages.
#[derive(Default)]
pub struct RaftChecks {
    election_safety: election_safety::ElectionSafety,
    /// By generation, which counts the members that have had a node position. A member that takes over a
    /// position is not bound by the votes of its predecessor.
    one_vote: SortedMap<u32, one_vote::OneVote>,
    leader_append_only: leader_append_only::LeaderAppendOnly,
    log_matching: log_matching::LogMatching,
    leader_completeness: leader_completeness::LeaderCompleteness,
    monotonic: monotonic::Monotonic,
    /// By node: its incarnation, and the newest slot that it wrote.
    newest: SortedMap<NodeId, (u64, Slot)>,
}

impl RaftChecks {
    /// Checks a node after its turn.
    pub fn check_turn(&mut self, host: &Replica, core: &Raft, effects: &Effects, coverage: &mut Coverage) {
        self.monotonic.observe(host, core);
        self.one_vote.entry(host.generation).or_default().holds(host, core);
        if core.is_leader() && self.election_safety.leads(core.term(), host.id()) {
            self.leader_completeness.elected(core);
        }
        for (_, record) in &effects.records {
            if let Record::Entry { entry, .. } = record {
                self.log_matching.observe(core, entry);
                self.leader_append_only.appended(host, core, entry);
                self.cuts(host, entry, coverage);
                coverage.saw_times(Reached::WitnessFed, core.is_witness().into());
            }
        }
        self.leader_append_only.observe(host, core);
        if core.is_witness() {
            membership::check_stateless(host.id(), core.is_leader().then_some(core.term()), effects);
        }
        for sent in &effects.outgoing {
            assert_eq!(sent.group, host.group);
            let Message::Raft(message) = &sent.message else { continue };
            promises::check(host, core, sent.to, message);
            match message {
                raft::Message::VoteReply { term, granted: true, pre: false } => {
                    self.one_vote.entry(host.generation).or_default().granted(*term, host.id(), sent.to);
                    coverage.saw_times(Reached::GenerationVotes, (0 < host.generation).into());
                }
                raft::Message::AppendReply { outcome: raft::AppendOutcome::Conflict { .. }, .. } => {
                    coverage.saw(Reached::Conflict);
                }
                raft::Message::TimeoutNow { .. } => {
                    coverage.saw(Reached::Transferred);
                    coverage.saw_times(Reached::WitnessLed, core.is_witness().into());
                }
                raft::Message::Signal { signal: raft::Signal::Holdings { full: true }, .. } => {
                    coverage.saw(Reached::WitnessFull);
                }
                _ => (),
            }
        }
    }

    /// Counts a truncation: an entry at or below the newest slot that the node wrote in this incarnation.
    fn cuts(&mut self, host: &Replica, entry: &Entry, coverage: &mut Coverage) {
        let newest = self.newest.entry(host.id()).or_default();
        if newest.0 == host.incarnation && entry.slot <= newest.1 {
            coverage.saw(Reached::Cut);
        }
        *newest = (host.incarnation, entry.slot);
    }

    /// Records the first report of `entry` as committed.
    pub fn committed(&mut self, core: &Raft, entry: &Entry, coverage: &mut Coverage) {
        if core.is_leader() && entry.term < core.term() {
            coverage.saw(Reached::OlderTerm);
        }
        self.leader_completeness.committed(core.term(), entry);
    }
}
