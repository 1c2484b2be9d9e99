//! `Gate`: holds back each message that depends on a log write until that write is durable, for all protocols. A *ticket* is the sequence number of a log write.

use quorate_consensus::Send;
use quorate_core::base::{GroupId, Ticket};
use std::collections::VecDeque;

/// With this many messages waiting for a write, no more entries from peers are accepted. It far exceeds a
/// leader's windows, so it is reached only if the disk stalls while the network duplicates and reorders
/// messages.
pub const HELD_MAX: usize = 2048;

/// The messages that wait for their tickets to become durable, in the order in which they were produced.
#[derive(Default)]
pub(crate) struct Gate {
    /// Invariant: tickets are non-decreasing from front to back.
    held: VecDeque<(Ticket, Send)>,
    durable: Ticket,
}

impl Gate {
    /// Takes the messages of a turn. Those that depend on no pending write go to `free` immediately.
    pub fn admit(&mut self, sends: &mut Vec<Send>, free: &mut Vec<Send>) {
        for send in sends.drain(..) {
            match send.after {
                Some(ticket) if self.durable < ticket => {
                    assert!(self.held.back().is_none_or(|(last, _)| *last <= ticket), "tickets rise");
                    self.held.push_back((ticket, send));
                }
                Some(_) | None => free.push(send),
            }
        }
    }

    /// Releases the messages whose tickets are at most `durable`.
    pub fn open(&mut self, durable: Ticket, free: &mut Vec<Send>) {
        assert!(self.durable <= durable, "the watermark never falls");
        self.durable = durable;
        while self.held.front().is_some_and(|(ticket, _)| *ticket <= durable) {
            free.extend(self.held.pop_front().map(|(_, send)| send));
        }
    }

    /// Discards the messages of a group whose core was replaced.
    pub(super) fn forget(&mut self, group: GroupId) {
        self.held.retain(|(_, send)| send.group != group);
    }

    /// Whether input that would add more messages should wait.
    pub fn is_full(&self) -> bool {
        HELD_MAX <= self.held.len()
    }

    /// How many messages are held.
    pub fn len(&self) -> usize {
        self.held.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_consensus::Target;
    use quorate_core::base::{GROUP_ONE, NodeId, Term};
    use quorate_core::wire::raft::Message;

    fn send(after: Option<u64>) -> Send {
        let message = Message::TimeoutNow { term: Term(after.unwrap_or(0)) }.into();
        Send { group: GROUP_ONE, to: Target::One(NodeId(1)), after: after.map(Ticket), message }
    }

    #[test]
    fn a_message_leaves_when_its_ticket_is_durable_and_not_before() {
        let (mut gate, mut free) = (Gate::default(), Vec::new());
        gate.admit(&mut vec![send(None), send(Some(2)), send(Some(3)), send(None)], &mut free);
        assert_eq!(free.drain(..).map(|s| s.after).collect::<Vec<_>>(), [None, None]);
        gate.open(Ticket(1), &mut free);
        assert_eq!((free.len(), gate.len()), (0, 2));
        gate.open(Ticket(2), &mut free);
        assert_eq!(free.drain(..).map(|s| s.after).collect::<Vec<_>>(), [Some(Ticket(2))]);
        gate.admit(&mut vec![send(Some(2))], &mut free);
        assert_eq!(free.len(), 1, "already durable");
    }
}
