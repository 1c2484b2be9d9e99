//! Raft's messages: a leader copies whatever has come to its followers, all append and sync, followers say how far they are, and the leader
//! replies to what a majority has stored.

use super::log::Log;
use super::node::{Node, Step};
use bytes::Bytes;
use quorate_runtime::io::{BufferId, Driver};

/// An acknowledgement: up to which byte of the stream.
const NUMBER_BYTES: usize = size_of::<u64>();

impl Node {
    /// After all that has come was taken in: one write, one send a follower, and whatever has become durable is told.
    pub(super) fn replicate(&mut self) {
        let is_free = self.log.as_ref().is_none_or(Log::is_free);
        if let Some(log) = &mut self.log {
            log.write(&mut self.driver);
        }
        let durable = self.log.as_ref().map_or(self.received, Log::durable);
        if !self.leads() {
            return self.acknowledge(durable);
        }
        if is_free {
            if let Some(commands) = self.clients.gather(self.received) {
                self.links.iter_mut().for_each(|link| link.queue.push(commands.clone()));
            }
            self.send();
        }
        self.said[Step::Stored as usize] = durable;
        let stored = self.reached(Step::Stored, self.options.nodes / 2 + 1);
        self.clients.release(stored, &mut self.driver);
    }

    /// A follower tells its leader how far it is.
    fn acknowledge(&mut self, durable: u64) {
        let said = &mut self.said[Step::Stored as usize];
        if let Some(leader) = self.links.last_mut()
            && !leader.sending
            && *said < durable
        {
            *said = durable;
            leader.queue.push(Bytes::copy_from_slice(&durable.to_le_bytes()));
            self.send();
        }
    }

    /// Takes in how far a follower is: numbers, of which the last counts.
    pub(super) fn hear_follower(&mut self, index: usize, buffer: BufferId, len: usize) {
        let link = &mut self.links[index];
        link.partial.extend_from_slice(self.driver.received(buffer, len));
        let whole = link.partial.len() / NUMBER_BYTES * NUMBER_BYTES;
        if let Some(last) = link.partial[..whole].rchunks_exact(NUMBER_BYTES).next() {
            link.said[Step::Stored as usize] = u64::from_le_bytes(last.try_into().expect("eight bytes"));
        }
        link.partial.drain(..whole);
    }
}
