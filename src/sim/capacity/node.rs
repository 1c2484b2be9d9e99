//! [`Node`] models one shard of a node for the capacity planner. The shard's partitions share its turns
//! (passes of the event loop), its network frames and its log.

use super::Setup;
use super::load::Pipeline;
use super::partition::{Frame, Partition, Turn, Write};
use super::roles::RoleWork;
use quorate_core::base::{GROUP_ONE, Instant, NodeId, Stamp};
use quorate_core::wire::hop::Opened;
use quorate_runtime::config::cores::Role;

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
    /// The number of partitions on all shards of the node.
    partition_count: usize,
    pub partitions: Vec<Partition<'a>>,
    /// The records that wait because the log has `LOG_WINDOW` writes in flight.
    unwritten: Write,
    /// The number of log writes in flight.
    writing: usize,
}

impl Input {
    /// Adds the work of receiving this input.
    pub fn count(&self, setup: &Setup, work: &mut RoleWork) {
        match self {
            Input::Frame(_, (messages, bytes)) => {
                work.add_frame([Role::Rx, Role::Open], messages.len(), *bytes)
            }
            Input::Durable(_) => (),
            Input::Pipeline(pipeline) => {
                let (commands, shards, take) =
                    (pipeline.commands as f64, setup.shards as f64, &mut work[Role::Take]);
                take.frame += 1.0;
                take.request += commands;
                // A value travels once between client and node, in the request or in the reply.
                take.kilobyte += commands * (super::COMMAND_BYTES + setup.value_bytes as f64) / 1000.0;
                // Most connections are served by another shard than the one that hosts their group, and that
                // shard wakes this one.
                take.turn += (shards - 1.0) / shards;
            }
        }
    }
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

    /// Runs one turn. The returned work excludes that of receiving the inputs.
    pub fn turn(&mut self, now: Instant, inputs: Vec<Input>) -> Turn {
        let mut turn = Turn { write: std::mem::take(&mut self.unwritten), ..Turn::default() };
        inputs.into_iter().for_each(|input| self.take(now, input, &mut turn.work));
        self.partitions.iter_mut().for_each(|partition| partition.turn(now, &mut turn));
        if self.writing == LOG_WINDOW {
            self.unwritten = std::mem::take(&mut turn.write);
        }
        let writes = !turn.write.tickets.is_empty();
        self.writing += usize::from(writes);
        for (_, (messages, bytes)) in &turn.frames {
            turn.work.add_frame([Role::Tx, Role::Seal], messages.len(), *bytes);
        }
        turn.work[Role::Reply].frame += turn.pipelines.len() as f64;
        turn.work[Role::Log].kilobyte += turn.write.bytes as f64 / 1000.0;
        turn.work[Role::Log].sync += f64::from(self.setup.is_durable && writes);
        turn
    }

    fn take(&mut self, now: Instant, input: Input, work: &mut RoleWork) {
        match input {
            Input::Frame(from, (messages, _)) => {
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
