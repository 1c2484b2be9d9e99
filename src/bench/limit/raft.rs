//! The baseline's Raft message pattern. The leader copies new commands to its followers, and all append and
//! sync them. Followers acknowledge their durable offset, and the leader replies to what a majority has
//! stored.

use super::log::Log;
use super::node::{Node, Step};
use bytes::Bytes;
use quorate_runtime::io::{BufferId, Driver};

/// The size of an acknowledgement, which is a stream offset.
const NUMBER_BYTES: usize = size_of::<u64>();

impl Node {
    /// Ends a turn: starts one write, sends once to each follower, and reports what has become durable.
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
        self.offsets[Step::Stored as usize] = durable;
        let stored = self.reached(Step::Stored, self.options.nodes / 2 + 1);
        self.clients.release(stored, &mut self.driver);
    }

    /// Sends a follower's durable offset to its leader.
    fn acknowledge(&mut self, durable: u64) {
        let offsets = &mut self.offsets[Step::Stored as usize];
        if let Some(leader) = self.links.last_mut()
            && !leader.sending
            && *offsets < durable
        {
            *offsets = durable;
            leader.queue.push(Bytes::copy_from_slice(&durable.to_le_bytes()));
            self.send();
        }
    }

    /// Parses a follower's acknowledgements, of which the last counts.
    pub(super) fn receive_from_follower(&mut self, index: usize, buffer: BufferId, len: usize) {
        let link = &mut self.links[index];
        link.partial.extend_from_slice(self.driver.received(buffer, len));
        let whole = link.partial.len() / NUMBER_BYTES * NUMBER_BYTES;
        if let Some(last) = link.partial[..whole].rchunks_exact(NUMBER_BYTES).next() {
            link.offsets[Step::Stored as usize] = u64::from_le_bytes(last.try_into().expect("eight bytes"));
        }
        link.partial.drain(..whole);
    }
}
