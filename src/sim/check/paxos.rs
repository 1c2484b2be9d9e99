//! The invariants of Paxos (Lamport, "Paxos Made Simple", 2001, section 2), for the Paxos and Multi-Paxos
//! cores. They are computed from the messages and from what has become durable, so they do not rely on a
//! core's own counting.
//!
//! - `paxos-durable-before-announced`: A promise or an acceptance is on the disk before its message leaves.
//! - `paxos-promise-is-kept`: An acceptor accepts no proposal below its promise.
//! - `paxos-acceptor-remembers`: An acceptor keeps its promise and its value for every undecided slot, also
//!   across restarts.
//! - `paxos-one-value-per-ballot`: A ballot proposes one value in each slot.
//! - `paxos-one-value-chosen`: Once a value is chosen, every higher ballot proposes it, and replicas commit
//!   no other.
//! - `paxos-committed-is-chosen`: A majority of a slot's voters has durably accepted its value in one ballot.
//!   A change of voters takes effect a fixed number of slots (alpha) after its entry.

use crate::coverage::{Coverage, Reached};
use crate::host::acceptor_history::AcceptorHistory;
use crate::host::replica::Replica;
use crate::machine::digest;
use crate::violation::{fail, hold};
use quorate_consensus::paxos::{self, Acceptor};
use quorate_core::base::{NodeId, NodeSet, Slot, SortedMap, Stamp};
use quorate_core::wire::members::Membership;
use quorate_core::wire::paxos::{Ballot, Kind, Message, Note};
use quorate_core::wire::{self, Entry, Record};
use quorate_replica::replica::Effects;

/// An acceptor announces only durable promises and acceptances (2.5).
const DURABLE: &str = "paxos-durable-before-announced";
/// An acceptor accepts no proposal below its promise (P1a).
const PROMISE_KEPT: &str = "paxos-promise-is-kept";
/// An acceptor keeps its promise and its value for every undecided slot, also across restarts.
const REMEMBERS: &str = "paxos-acceptor-remembers";
/// A ballot proposes one value in each slot.
const ONE_PROPOSAL: &str = "paxos-one-value-per-ballot";
/// Once a value is chosen, every higher ballot proposes it (P2b).
const ONE_CHOICE: &str = "paxos-one-value-chosen";
/// A majority of a slot's voters has durably accepted the committed value in one ballot.
const CHOSEN: &str = "paxos-committed-is-chosen";

/// A hash that identifies a value. It leaves out the timestamp, which a replica may raise when it learns the
/// value.
fn value_of(entry: &Entry) -> u64 {
    digest(&Entry { stamp: Stamp::ZERO, ..entry.clone() })
}

/// The checkers of one Paxos group.
#[derive(Default)]
pub(super) struct PaxosChecks {
    /// The hash of the value that each ballot has proposed in each slot.
    proposals: SortedMap<(Slot, Ballot), u64>,
    /// For each committed slot, the lowest ballot that is known to have chosen its value, and that value.
    chosen: SortedMap<Slot, (Ballot, u64)>,
    /// The newest membership in the history, and its slot.
    members: Option<(Slot, Membership)>,
}

impl PaxosChecks {
    /// Checks a replica after its turn.
    pub fn check_turn(
        &mut self,
        host: &Replica,
        core: &paxos::Replica,
        effects: &Effects,
        coverage: &mut Coverage,
    ) {
        let (id, disk) = (host.id(), &host.disk.acceptor);
        remembers(id, disk, core.acceptor(), core.commit());
        for (_, record) in &effects.records {
            if let Record::Paxos { note: Note::Accepted { ballot, entry, .. }, .. } = record
                && *ballot != Ballot::CHOSEN
            {
                keeps_promise(id, disk, entry.slot, *ballot);
                self.proposed(*ballot, entry, coverage);
            }
        }
        for sent in &effects.outgoing {
            let wire::Message::Paxos(message) = &sent.message else { continue };
            is_durable(id, disk, message);
            match &message.kind {
                Kind::Accept { entries } => {
                    entries.iter().for_each(|entry| self.proposed(message.ballot, entry, coverage));
                }
                Kind::Reject { .. } => coverage.saw(Reached::BallotRejected),
                Kind::HandOver { .. } => coverage.saw(Reached::Transferred),
                _ => (),
            }
        }
    }

    fn proposed(&mut self, ballot: Ballot, entry: &Entry, coverage: &mut Coverage) {
        let (slot, value) = (entry.slot, value_of(entry));
        if let Some(known) = self.proposals.insert((slot, ballot), value) {
            return hold!(ONE_PROPOSAL, known == value, "{ballot:?} proposes two values in slot {slot}");
        }
        coverage.saw_times(Reached::ValueAdopted, (entry.term != ballot.term()).into());
        self.check_choice(slot);
    }

    /// Checks that every ballot from the one that chose `slot` on proposes the chosen value.
    fn check_choice(&self, slot: Slot) {
        let Some(&(since, value)) = self.chosen.get(&slot) else { return };
        for ((_, ballot), proposed) in self.proposals.range((slot, since)..=(slot, Ballot::CHOSEN)) {
            hold!(
                ONE_CHOICE,
                *proposed == value,
                "{since:?} chose slot {slot}, and {ballot:?} proposes another value"
            );
        }
    }

    /// Checks an `entry` that extends the history, whose newest membership is then `members`. A change of
    /// voters takes effect `alpha` slots later.
    pub fn committed(
        &mut self,
        hosts: &[impl AsRef<Replica>],
        entry: &Entry,
        members: Option<&(Slot, Membership)>,
        alpha: u64,
    ) {
        let (slot, value) = (entry.slot, value_of(entry));
        let voters = match &self.members {
            None => hosts[0].as_ref().members,
            Some((since, now)) if now.is_joint() && slot.0 < since.0 + alpha => now.outgoing,
            Some((_, now)) => now.voters(),
        };
        let is_majority = |ballot: Ballot| {
            let has_accepted = |host: &&Replica| host.disk.acceptor.accepted(slot).contains(&ballot);
            let nodes: NodeSet =
                hosts.iter().map(AsRef::as_ref).filter(has_accepted).map(Replica::id).collect();
            voters.len() < 2 * nodes.and(voters).len()
        };
        let mut proposals = self.proposals.range((slot, Ballot::ZERO)..=(slot, Ballot::CHOSEN));
        let Some((&(_, ballot), &chosen)) = proposals.find(|((_, ballot), _)| is_majority(*ballot)) else {
            fail(
                CHOSEN,
                format_args!("slot {slot} is committed, but no ballot has a majority of {voters:?}"),
            );
        };
        hold!(ONE_CHOICE, chosen == value, "{ballot:?} chose slot {slot}, and another value is committed");
        self.chosen.insert(slot, (ballot, value));
        self.check_choice(slot);
        if members.is_some_and(|(since, _)| *since == slot) {
            self.members = members.cloned();
        }
    }
}

/// Checks that the promise or acceptance in a sent message is on disk. A replica may also acknowledge a slot
/// that it knows to be chosen.
fn is_durable(id: NodeId, disk: &AcceptorHistory, message: &Message) {
    let ballot = message.ballot;
    match message.kind {
        Kind::Promise { slot, .. } => {
            hold!(DURABLE, ballot <= disk.promised_at(slot), "node {id} promises {ballot:?} for slot {slot}");
        }
        Kind::Accepted { first, last } => {
            for slot in (first.max(message.commit.next()).0..=last.0).map(Slot) {
                let is_held = disk.accepted(slot).last().is_some_and(|newest| ballot <= *newest);
                hold!(DURABLE, is_held, "node {id} acknowledges {ballot:?} in slot {slot}");
            }
        }
        _ => (),
    }
}

fn keeps_promise(id: NodeId, disk: &AcceptorHistory, slot: Slot, ballot: Ballot) {
    let promised = disk.promised_at(slot);
    hold!(
        PROMISE_KEPT,
        promised <= ballot,
        "node {id} promised {promised:?}, and accepts {ballot:?} in slot {slot}"
    );
}

fn remembers(id: NodeId, disk: &AcceptorHistory, acceptor: &Acceptor, commit: Slot) {
    hold!(
        REMEMBERS,
        disk.promised <= acceptor.promised(),
        "node {id} forgets its promise {:?}",
        disk.promised
    );
    for (&slot, &ballot) in disk.promises.range(commit.next()..) {
        let accepted = acceptor.accepted(slot).map(|(ballot, _)| ballot);
        let is_promised = ballot <= acceptor.promised_at(slot) || accepted == Some(Ballot::CHOSEN);
        hold!(REMEMBERS, is_promised, "node {id} forgets its promise {ballot:?} for slot {slot}");
        let durable = disk.accepted(slot).last().copied();
        hold!(REMEMBERS, durable <= accepted, "node {id} forgets what it accepted in slot {slot}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::testing::{entry, hosts};
    use crate::host::{Host, bare_membership};
    use crate::options::ProtocolName;
    use crate::violation::violates;

    const LOW: Ballot = Ballot(1 << 32 | 1);
    const HIGH: Ballot = Ballot(1 << 32 | 2);

    fn accept(host: &mut Host, ballot: Ballot, entry: &Entry) {
        host.disk.acceptor.keep(&Note::Accepted { ballot, commit: Slot::ZERO, entry: entry.clone() });
    }

    #[test]
    fn an_acceptor_is_held_to_its_disk() {
        let (id, slot, mut disk) = (NodeId(1), Slot(1), AcceptorHistory::default());
        let says =
            |kind| Message { ballot: HIGH, commit: Slot::ZERO, recorded: Slot::ZERO, generation: 0, kind };
        let promise = says(Kind::Promise { slot, accepted: Ballot::ZERO, entries: vec![], has_more: false });
        violates("paxos-durable-before-announced", || is_durable(id, &disk, &promise));
        keeps_promise(id, &disk, slot, LOW);
        disk.keep(&Note::PromisedSlot { slot, ballot: HIGH });
        is_durable(id, &disk, &promise);
        let accepted = says(Kind::Accepted { first: slot, last: slot });
        violates("paxos-durable-before-announced", || is_durable(id, &disk, &accepted));
        violates("paxos-promise-is-kept", || keeps_promise(id, &disk, slot, LOW));
        violates("paxos-acceptor-remembers", || remembers(id, &disk, &Acceptor::default(), Slot::ZERO));
        remembers(id, &disk, &Acceptor::default(), slot);
    }

    #[test]
    fn a_slot_has_one_value_in_a_ballot_and_from_its_choice_on() {
        let (mut hosts, mut checks) = (hosts(ProtocolName::Paxos, 3), PaxosChecks::default());
        let (x, y, coverage) = (entry(1, 1, b"x"), entry(1, 1, b"y"), &mut Coverage::default());
        checks.proposed(LOW, &x, coverage);
        accept(&mut hosts[0], LOW, &x);
        accept(&mut hosts[1], HIGH, &x);
        violates("paxos-committed-is-chosen", || checks.committed(&hosts, &x, None, 1));
        accept(&mut hosts[2], LOW, &x);
        violates("paxos-one-value-chosen", || checks.committed(&hosts, &y, None, 1));
        checks.committed(&hosts, &x, None, 1);
        violates("paxos-one-value-chosen", || checks.proposed(HIGH, &y, coverage));
        violates("paxos-one-value-per-ballot", || checks.proposed(LOW, &y, coverage));
    }

    #[test]
    fn new_voters_govern_alpha_slots_after_their_entry() {
        let (mut hosts, mut checks) = (hosts(ProtocolName::Paxos, 3), PaxosChecks::default());
        let only_first = Membership { learners: NodeSet(0b1100), ..bare_membership(3) };
        checks.members = Some((Slot(1), bare_membership(3).change_to(only_first)));
        let x = entry(1, 3, b"x");
        checks.proposed(LOW, &x, &mut Coverage::default());
        accept(&mut hosts[0], LOW, &x);
        violates("paxos-committed-is-chosen", || checks.committed(&hosts, &x, None, 3));
        checks.committed(&hosts, &x, None, 2);
    }
}
