//! Checks that Raft's votes and acknowledgements are durable: "a server ... persists its current term and
//! vote" and entries "before responding" (Raft thesis 3.8, figure 3.1: "updated on stable storage before
//! responding to RPCs"). So no sent message refers to a vote or an entry that a power failure would now undo.

use crate::host::replica::Replica;
use crate::violation::hold;
use quorate_consensus::raft::Raft;
use quorate_core::base::NodeId;
use quorate_core::wire::raft::{AppendOutcome, Message};

const PROPERTY: &str = "promises";

/// Checks a message that `host` sends to `to`.
pub fn check(host: &Replica, core: &Raft, to: NodeId, message: &Message) {
    let promised = match message {
        Message::Vote { term, pre: false, .. } => Some((*term, host.id())),
        Message::VoteReply { term, granted: true, pre: false } => Some((*term, to)),
        // An entry that was acknowledged to the leader of an earlier term was durable then, and may have been
        // truncated since. Such a reply is late, not false.
        Message::AppendReply { term, outcome: AppendOutcome::Matched { slot }, .. }
            if *term == core.term() =>
        {
            hold!(PROPERTY, host.disk.holds_some(*slot), "node {} speaks of slot {slot}", host.id());
            None
        }
        _ => None,
    };
    if let Some((term, candidate)) = promised {
        let (durable, vote) = host.disk.vote();
        let holds = term < durable || (term == durable && vote == Some(candidate));
        hold!(PROPERTY, holds, "node {} speaks of its vote for {candidate} in term {term}", host.id());
    }
}
