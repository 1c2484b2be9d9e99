//! PBFT's messages (Castro and Liskov, TOCS 2002, 4.3), with the short cuts that real replicas take by default. The primary gives whatever
//! has come to all others, and each says once it has stored it (prepare). Few say that to each other, and whoever hears it from all replies
//! (`group.fast_path`). Many say it to the primary (`group.collect_from`), and reply when it tells that all have. The clients'
//! side, which believes `f + 1` replies, is at the primary's process.
//!
//! Pre-prepares are early: one write of each replica, all at the same time, lies between a command and its replies. What has come during a
//! write shares the next one, and its messages.

use super::log::Log;
use super::node::{Link, Node, Step};
use bytes::Bytes;
use quorate_consensus::bft::Quorum;
use quorate_runtime::io::{BufferId, Driver};

/// Bytes of every message, without the commands of a pre-prepare: as many as a frame with one vote has.
pub(crate) const MESSAGE_BYTES: usize = 128;

/// A message: it says a step of everything before `end` of the stream.
struct Message {
    step: Step,
    end: u64,
    /// Its bytes; behind those of a pre-prepare its commands.
    parts: Vec<Bytes>,
}

/// What is said when the log is durable up to `until`.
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
    /// After all that has come was taken in: one write, one send a replica, and clients are answered.
    pub(super) fn agree(&mut self) {
        let quorum = Quorum::most(self.options.nodes);
        let are_many = self.options.pbft.is_some_and(|collect_from| collect_from <= self.options.nodes);
        loop {
            if self.unspoken.message.is_none() {
                self.compose();
            }
            if self.unspoken.message.is_none() || !self.is_written() {
                break;
            }
            self.speak(are_many);
        }
        let decided = match are_many {
            true => self.stored_by_all(),
            false => self.reached(Step::Stored, self.options.nodes),
        };
        self.reply(decided);
        if self.leads() {
            self.clients.release(self.reached(Step::Done, quorum.weak()), &mut self.driver);
        }
        self.send();
    }

    /// How far all have stored, as the primary counts and tells.
    fn stored_by_all(&mut self) -> u64 {
        let all = Step::AllStored;
        if let Some(primary) = self.primary() {
            return primary.said[all as usize];
        }
        let end = self.reached(Step::Stored, self.options.nodes);
        if self.said[all as usize] < end {
            self.said[all as usize] = end;
            let parts = Message::new(all, end, None).parts;
            self.links.iter_mut().for_each(|link| link.queue.extend_from_slice(&parts));
        }
        end
    }

    /// Finds what there is to say, and what must be stored before.
    fn compose(&mut self) {
        let brought = match self.primary() {
            Some(primary) => primary.said[Step::Assigned as usize],
            None => self.assign(),
        };
        if self.said[Step::Stored as usize] < brought {
            self.unspoken.message = Some(Message::new(Step::Stored, brought, None));
        }
        self.unspoken.until = self.log.as_ref().map_or(0, Log::appended);
    }

    /// Gives all that has come to the backups; how far that is.
    fn assign(&mut self) -> u64 {
        if let Some(commands) = self.clients.gather(self.received) {
            let parts = Message::new(Step::Assigned, self.received, Some(commands)).parts;
            self.links.iter_mut().for_each(|link| link.queue.extend_from_slice(&parts));
        }
        self.received
    }

    /// Writes what must be stored before the next word, if the disk takes it; whether it is stored.
    fn is_written(&mut self) -> bool {
        let Some(log) = &mut self.log else { return true };
        log.write(&mut self.driver);
        self.unspoken.until <= log.durable()
    }

    /// To all, or where these are many to the primary, whose link is the last, and which need not tell itself.
    fn speak(&mut self, are_many: bool) {
        let first = if are_many { self.options.nodes - 2 + usize::from(self.leads()) } else { 0 };
        if let Some(message) = self.unspoken.message.take() {
            self.said[message.step as usize] = message.end;
            self.links[first..].iter_mut().for_each(|link| link.queue.extend_from_slice(&message.parts));
        }
    }

    /// Everything before `end` is committed.
    fn reply(&mut self, end: u64) {
        if self.said[Step::Done as usize] < end {
            self.said[Step::Done as usize] = end;
            if let Some(primary) = self.primary() {
                primary.queue.extend(Message::new(Step::Done, end, None).parts);
            }
        }
    }

    /// The link to the primary, which is the last to connect; none at the primary itself.
    fn primary(&mut self) -> Option<&mut Link> {
        if self.leads() { None } else { self.links.get_mut(self.options.nodes - 2) }
    }

    /// Takes in what another replica says. It counts when it has come whole.
    pub(super) fn hear_replica(&mut self, index: usize, buffer: BufferId, len: usize) {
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
                link.said[step as usize] = end;
                link.partial.clear();
                link.commands = 0;
            }
            bytes = rest;
        }
    }
}

/// What a message says, once all of it but the commands is there.
fn numbers(header: &[u8]) -> Option<[u64; 3]> {
    let number = |at: usize| u64::from_le_bytes(header[at..at + 8].try_into().expect("eight bytes"));
    (header.len() == MESSAGE_BYTES).then(|| [number(0), number(8), number(16)])
}
