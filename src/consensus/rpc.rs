//! Lets a trusted transport make RequestVote and AppendEntries calls. A [`Call`] is converted to a protocol's
//! message, and the reply to an [`Answer`].

use crate::ProtocolKind;
use quorate_core::base::{Slot, Term};
use quorate_core::wire::members::MemberId;
use quorate_core::wire::paxos::{self, Ballot, Kind};
use quorate_core::wire::raft::{self, AppendOutcome};
use quorate_core::wire::{Entry, Message};

/// A request that a transport delivers on behalf of a member.
#[derive(Clone, Debug, PartialEq)]
pub enum Call {
    /// Asks for a vote.
    Vote {
        /// The candidate's term.
        term: Term,
        /// The slot and the term of the candidate's last entry.
        last: (Slot, Term),
    },
    /// Appends entries.
    Append {
        /// The leader's term.
        term: Term,
        /// The slot and the term of the entry before `entries`.
        previous: (Slot, Term),
        /// Consecutive entries.
        entries: Vec<Entry>,
        /// The leader's commit index.
        commit: Slot,
    },
    /// Asks for the durable term and changes nothing. A core does not reply to a call that violates its
    /// protocol, but it always answers this one, with a refusal.
    Term,
}

/// A core's reply. It leaves the core only when what it states is durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Answer {
    /// The vote in this term is granted.
    Granted(Term),
    /// The log agrees with that of this term's leader up to the slot.
    Matched(Term, Slot),
    /// The call is refused. The term is the replica's own.
    Refused(Term),
}

impl Call {
    /// Whether the protocol has such calls.
    pub fn is_supported(protocol: ProtocolKind) -> bool {
        Call::Term.into_message(protocol).is_some()
    }

    /// Converts the call to the protocol's message. Returns `None` if the protocol has no such calls.
    pub(crate) fn into_message(self, protocol: ProtocolKind) -> Option<Message> {
        match protocol {
            ProtocolKind::Raft => Some(self.into_raft().into()),
            _ => None,
        }
    }

    /// Whether the protocol has [`Call::Vote`]. Under Paxos it is a Prepare.
    pub fn has_vote(protocol: ProtocolKind) -> bool {
        matches!(protocol, ProtocolKind::Raft | ProtocolKind::Paxos | ProtocolKind::MultiPaxos)
    }

    /// Converts a replica's term to the term that calls use. Under Multi-Paxos, that is the round in
    /// [`Ballot::term`].
    pub fn term_of(protocol: ProtocolKind, term: u64) -> u64 {
        if protocol == ProtocolKind::MultiPaxos { term / 64 } else { term }
    }

    /// Like `into_message`, also for Paxos. The term is the round of the sender's ballot.
    pub fn into_message_from(self, sender: MemberId, protocol: ProtocolKind) -> Option<Message> {
        let (term, kind) = match (&self, protocol) {
            (Call::Vote { term, last }, ProtocolKind::Paxos) => (term, Kind::Prepare { slot: last.0.next() }),
            (Call::Vote { term, last }, ProtocolKind::MultiPaxos) => {
                (term, Kind::PrepareFrom { slot: last.0.next(), is_handed_over: true })
            }
            _ => return self.into_message(protocol),
        };
        let (ballot, generation) = (Ballot::new(term.0.try_into().ok()?, sender), sender.generation());
        Some(paxos::Message { ballot, commit: Slot::ZERO, recorded: Slot::ZERO, generation, kind }.into())
    }

    fn into_raft(self) -> raft::Message {
        let vote = |term, (last_slot, last_term), pre: bool| {
            // `transfer` makes a replica answer although it has recently heard a leader. A caller would otherwise wait in vain.
            raft::Message::Vote { term, last_slot, last_term, pre, transfer: !pre }
        };
        match self {
            Call::Vote { term, last } => vote(term, last, false),
            Call::Term => vote(Term::ZERO, (Slot::ZERO, Term::ZERO), true),
            Call::Append { term, previous: (prev_slot, prev_term), entries, commit } => {
                raft::Message::Append { term, prev_slot, prev_term, commit, entries, round: 0 }
            }
        }
    }
}

impl Answer {
    /// The answer that a message holds, if it is a reply to a [`Call`].
    pub fn of(message: &Message) -> Option<Answer> {
        if let Message::Paxos(message) = message {
            let round = Term(message.ballot.round().into());
            // An answer cannot carry accepted values, so a candidate that lacks some must not count the promise.
            return match &message.kind {
                Kind::Promise { slot, entries, .. } if entries.is_empty() && message.commit < *slot => {
                    Some(Answer::Granted(round))
                }
                Kind::Promise { .. } | Kind::Reject { .. } => Some(Answer::Refused(round)),
                _ => None,
            };
        }
        let Message::Raft(message) = message else { return None };
        Some(match *message {
            raft::Message::VoteReply { term, granted: true, pre: false } => Answer::Granted(term),
            raft::Message::VoteReply { term, granted: false, .. } => Answer::Refused(term),
            raft::Message::AppendReply { term, outcome: AppendOutcome::Matched { slot }, .. } => {
                Answer::Matched(term, slot)
            }
            raft::Message::AppendReply { term, .. } => Answer::Refused(term),
            _ => return None,
        })
    }
}
