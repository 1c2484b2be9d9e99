//! RequestVote and AppendEntries as calls from a trusted transport: [`Call`] becomes a protocol's message, and its reply an [`Answer`].

use crate::base::{Slot, Term};
use crate::protocol::ProtocolKind;
use crate::wire::raft::{self, AppendOutcome};
use crate::wire::{Entry, Message};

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
        /// The slot and the term of the entry before them.
        previous: (Slot, Term),
        /// Consecutive entries.
        entries: Vec<Entry>,
        /// The leader's commit index.
        commit: Slot,
    },
    /// Asks for the durable term and changes nothing. A core gives no reply to a call that violates its protocol; this one gets a refusal.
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

    /// The call in the protocol's terms; `None` if it has no such calls.
    pub fn into_message(self, protocol: ProtocolKind) -> Option<Message> {
        match protocol {
            ProtocolKind::Raft => Some(self.into_raft().into()),
            _ => None,
        }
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
