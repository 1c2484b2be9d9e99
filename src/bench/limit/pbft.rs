//! The baseline's PBFT message pattern (Castro and Liskov, TOCS 2002, 4.3), with the optimizations that real
//! replicas use by default. The primary sends new commands to all backups, and each replica sends a prepare
//! once it has stored them. In a small group, prepares go to everyone, and a replica replies once it has them
//! from all (`group.fast_path`). In a large group they go to the primary (`group.collect_from`), and replicas
//! reply when it reports that all have stored. The client side, which waits for `f + 1` replies, runs in the
//! primary's process.
//!
//! Pre-prepares are sent before they are stored, so only one write per replica, all in parallel, lies between
//! a command and its replies. Commands that arrive during a write share the next write and its messages.

use super::log::Log;
use super::node::{Link, Node, Step};
use bytes::Bytes;
use quorate_consensus::bft::Quorum;
use quorate_runtime::io::{BufferId, Driver};

/// The size of every message without a pre-prepare's commands. It equals that of a real frame with one vote.
pub(crate) const MESSAGE_BYTES: usize = 128;

/// A message that reports a step for the stream up to `end`.
struct Message {
    step: Step,
    end: u64,
    /// The encoded message, followed by the commands in a pre-prepare.
    parts: Vec<Bytes>,
}

/// A message to send once the log is durable up to `until`.
#[derive(Default)]
pub(super) struct PendingVote {
    message: Option<Message>,
    until: u64,
}

impl Message {
    fn new(step: Step, end: u64, commands: Option<Bytes>) -> Message {
        let numbers = [step as u64, end, commands.as_ref().map_or(0, Bytes::len) as u64];
        let mut header = numbers.map(u64::to_le_bytes).concat();
        header.resize(MESSAGE_BYTES, 0);
        Message { step, end, parts: [header.into()].into_iter().chain(commands).collect() }
    }
}

impl Node {
    /// Ends a turn: starts one write, sends once to each replica, and replies to clients.
    pub(super) fn agree(&mut self) {
        let quorum = Quorum::most(self.options.nodes);
        let uses_collector = self.options.pbft.is_some_and(|collect_from| collect_from <= self.options.nodes);
        loop {
            if self.pending_vote.message.is_none() {
                self.compose();
            }
            if self.pending_vote.message.is_none() || !self.is_written() {
                break;
            }
            self.send_vote(uses_collector);
        }
        let decided = match uses_collector {
            true => self.stored_by_all(),
            false => self.reached(Step::Stored, self.options.nodes),
        };
        self.reply(decided);
        if self.leads() {
            self.clients.release(self.reached(Step::Done, quorum.weak()), &mut self.driver);
        }
        self.send();
    }

    /// Returns the offset that all replicas have stored. The primary computes and broadcasts it.
    fn stored_by_all(&mut self) -> u64 {
        let all = Step::AllStored;
        if let Some(primary) = self.primary() {
            return primary.offsets[all as usize];
        }
        let end = self.reached(Step::Stored, self.options.nodes);
        if self.offsets[all as usize] < end {
            self.offsets[all as usize] = end;
            let parts = Message::new(all, end, None).parts;
            self.links.iter_mut().for_each(|link| link.queue.extend_from_slice(&parts));
        }
        end
    }

    /// Prepares the next vote, and notes how much of the log must be durable before it is sent.
    fn compose(&mut self) {
        let assigned = match self.primary() {
            Some(primary) => primary.offsets[Step::Assigned as usize],
            None => self.assign(),
        };
        if self.offsets[Step::Stored as usize] < assigned {
            self.pending_vote.message = Some(Message::new(Step::Stored, assigned, None));
        }
        self.pending_vote.until = self.log.as_ref().map_or(0, Log::appended);
    }

    /// Sends all new commands to the backups, and returns their end offset.
    fn assign(&mut self) -> u64 {
        if let Some(commands) = self.clients.gather(self.received) {
            let parts = Message::new(Step::Assigned, self.received, Some(commands)).parts;
            self.links.iter_mut().for_each(|link| link.queue.extend_from_slice(&parts));
        }
        self.received
    }

    /// Starts the write that the pending vote needs, if the disk is free. Returns whether that data is
    /// durable.
    fn is_written(&mut self) -> bool {
        let Some(log) = &mut self.log else { return true };
        log.write(&mut self.driver);
        self.pending_vote.until <= log.durable()
    }

    /// Sends the pending vote to all replicas, or in a large group to the primary, whose link is the last.
    /// The primary then sends nothing.
    fn send_vote(&mut self, uses_collector: bool) {
        let first = if uses_collector { self.options.nodes - 2 + usize::from(self.leads()) } else { 0 };
        if let Some(message) = self.pending_vote.message.take() {
            self.offsets[message.step as usize] = message.end;
            self.links[first..].iter_mut().for_each(|link| link.queue.extend_from_slice(&message.parts));
        }
    }

    /// Reports that the stream is committed up to `end`.
    fn reply(&mut self, end: u64) {
        if self.offsets[Step::Done as usize] < end {
            self.offsets[Step::Done as usize] = end;
            if let Some(primary) = self.primary() {
                primary.queue.extend(Message::new(Step::Done, end, None).parts);
            }
        }
    }

    /// The link to the primary, which is the last to connect; none at the primary itself.
    fn primary(&mut self) -> Option<&mut Link> {
        if self.leads() { None } else { self.links.get_mut(self.options.nodes - 2) }
    }

    /// Parses bytes from another replica. A message counts once it is complete.
    pub(super) fn receive_from_replica(&mut self, index: usize, buffer: BufferId, len: usize) {
        if let Some(log) = &mut self.log {
            log.reserve(&mut self.driver, len);
        }
        let (link, mut bytes) = (&mut self.links[index], self.driver.received(buffer, len));
        while !bytes.is_empty() {
            let (head, rest) = bytes.split_at(bytes.len().min(MESSAGE_BYTES - link.partial.len()));
            link.partial.extend_from_slice(head);
            let Some([step, end, total]) = numbers(&link.partial) else { break };
            let (commands, rest) = rest.split_at(rest.len().min(total as usize - link.commands));
            if let Some(log) = &mut self.log {
                log.append(commands);
            }
            link.commands += commands.len();
            if link.commands == total as usize {
                link.offsets[step as usize] = end;
                link.partial.clear();
                link.commands = 0;
            }
            bytes = rest;
        }
    }
}

/// Decodes a message header, once it is complete.
fn numbers(header: &[u8]) -> Option<[u64; 3]> {
    let number = |at: usize| u64::from_le_bytes(header[at..at + 8].try_into().expect("eight bytes"));
    (header.len() == MESSAGE_BYTES).then(|| [number(0), number(8), number(16)])
}
