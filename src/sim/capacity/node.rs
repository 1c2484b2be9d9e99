//! [`Node`]: one thread of a node. Its partitions share its turns, its frames and its log.

use super::load::Pipeline;
use super::partition::{Frame, Partition, Turn, Write};
use super::{Setup, Work};
use quorate_core::base::{GROUP_ONE, Instant, NodeId, Stamp};
use quorate_core::wire::hop::Opened;

/// The writes that a log has in flight.
const LOG_WINDOW: usize = 4;

pub(super) enum Input {
    Frame(usize, Frame),
    Durable(Write),
    /// A request at a node, or its replies at the generator.
    Pipeline(Pipeline),
}

pub(super) struct Node<'a> {
    setup: &'a Setup,
    /// Of all threads of the node.
    partition_count: usize,
    pub partitions: Vec<Partition<'a>>,
    unwritten: Write,
    writing: usize,
}

impl<'a> Node<'a> {
    pub fn new(setup: &'a Setup, partition_count: usize, partitions: Vec<Partition<'a>>) -> Node<'a> {
        Node { setup, partition_count, partitions, unwritten: Write::default(), writing: 0 }
    }

    pub fn term(&self) -> u64 {
        self.partitions.iter().map(Partition::term).max().unwrap_or(0)
    }

    pub fn deadline(&self) -> Option<Instant> {
        self.partitions.iter().filter_map(Partition::deadline).min()
    }

    pub fn turn(&mut self, now: Instant, inputs: Vec<Input>) -> Turn {
        let work = Work { turn: 1.0, ..Work::default() };
        let mut turn = Turn { work, write: std::mem::take(&mut self.unwritten), ..Turn::default() };
        inputs.into_iter().for_each(|input| self.take(now, input, &mut turn.work));
        self.partitions.iter_mut().for_each(|partition| partition.turn(now, &mut turn));
        if self.writing == LOG_WINDOW {
            self.unwritten = std::mem::take(&mut turn.write);
        }
        let writes = !turn.write.tickets.is_empty();
        self.writing += usize::from(writes);
        let sent: usize = turn.frames.iter().map(|(_, (_, bytes))| bytes).sum();
        turn.work.kilobyte += (sent + turn.write.bytes) as f64 / 1000.0;
        turn.work.frame += (turn.frames.len() + turn.pipelines.len()) as f64;
        turn.work.sync += f64::from(self.setup.is_durable && writes);
        turn
    }

    fn take(&mut self, now: Instant, input: Input, work: &mut Work) {
        match input {
            Input::Frame(from, (messages, bytes)) => {
                work.frame += 1.0;
                work.message += messages.len() as f64;
                work.kilobyte += bytes as f64 / 1000.0;
                for (place, message) in messages {
                    let opened = Opened::assumed(NodeId(from as u8 + 1), GROUP_ONE, message);
                    self.partitions[place].host.shard.receive(now, Stamp(now.millis()), opened);
                }
            }
            Input::Durable(write) => {
                self.writing -= 1;
                for (place, ticket) in write.tickets {
                    let host = &mut self.partitions[place].host;
                    if let Some(watermark) = host.disk.finish(ticket) {
                        host.shard.durable(now, watermark);
                    }
                }
            }
            Input::Pipeline(pipeline) => self.partitions
                [pipeline.connection % self.partition_count / self.setup.shards]
                .take(pipeline, work),
        }
    }
}
