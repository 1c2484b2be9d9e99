//! [`Event`]: what the whole-node simulator schedules in virtual time.
//!
//! A `run_id` is the number of the node's start that scheduled the event, so that an event from before a
//! crash is ignored. A *carried* message is one that the simulator delivers itself, bypassing the
//! connections.

use quorate_runtime::io::Token;
use std::cmp::Ordering;

/// What is going to happen.
#[derive(Debug)]
pub(super) enum Event {
    /// A node's timer is due.
    Wake { node: usize, run_id: u64 },
    /// A node continues work that its last turn left unfinished.
    GoOn { node: usize, run_id: u64 },
    /// A node is started.
    Start { node: usize },
    /// The disk operations of a node's startup have completed.
    Up { node: usize, run_id: u64 },
    /// A disk operation completes.
    File { node: usize, run_id: u64, operation: u64 },
    /// A segment of a stream arrives.
    Arrive { stream: u64, from: usize },
    /// A node's attempt to connect arrives.
    Connect { node: usize, run_id: u64, token: Token, address: String },
    /// The result of a connection attempt reaches the node.
    Connected { node: usize, run_id: u64, token: Token, made: Result<u64, std::io::ErrorKind> },
    /// Carried messages arrive.
    Deliver { node: usize },
    /// A node may learn that a carried message was lost.
    Lost { from: usize, to: usize },
    /// A client sends a request or checks its timeout.
    Client { index: usize, timer: u64 },
    /// A node's graceful shutdown ends.
    Gone { node: usize, run_id: u64 },
    /// A command on the operator's machine is due.
    Process { id: u64 },
    /// Stopped nodes start, and the network heals.
    OutagesEnd,
    /// A disk's faults end.
    DiskWell { node: usize },
    /// The disks have more than their reserve again.
    SpaceReturns,
    /// An operator's pause ends.
    Operator { index: usize },
    /// The next batch of the counter workload, or for an eventually consistent group, is due.
    Load,
    /// The simulated client that trains a model ends its pause.
    Trainer,
}

/// An event in the queue. `serial` orders those with equal times.
pub(super) struct Planned {
    pub at: u64,
    pub serial: u64,
    pub event: Event,
}

impl PartialEq for Planned {
    fn eq(&self, other: &Planned) -> bool {
        self.serial == other.serial
    }
}
impl Eq for Planned {}
impl PartialOrd for Planned {
    fn partial_cmp(&self, other: &Planned) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}
impl Ord for Planned {
    fn cmp(&self, other: &Planned) -> Ordering {
        (self.at, self.serial).cmp(&(other.at, other.serial))
    }
}
