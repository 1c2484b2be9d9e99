//! A node during a partition.
//!
//! - `gossip` learns from heartbeats who reaches whom. `monitor` is the thread that sends them, and publishes a `detect::Connectivity`.
//! - `removal` finds out whether links are missing because this node was removed.
//! - `queue` holds the queued writes and their results, `journal` stores them, and `submitter` is the thread that submits them.
//! - `handover` takes them to a member after this node was removed.

mod gossip;
pub(crate) mod handover;
mod journal;
mod monitor;
mod queue;
mod removal;
mod submitter;

pub(crate) use queue::Queue;

use crate::context::Context;
use crate::error::{MORE_PROCESSES, RunError, machine};
use crate::events::EventSink;
use crossbeam::channel::{Sender, bounded};
use quorate_runtime::config::Resolved;

pub(crate) fn open_queue(config: &Resolved) -> Result<Queue, RunError> {
    let path = config.node.dir.join(journal::FILE_NAME);
    let cure = "check the disk, or move the file away to give up its writes";
    Queue::open(&path, config.client.deferred_bytes_max)
        .map_err(machine(format!("cannot read the queued writes in {}", path.display()), cure))
}

/// Opens the queue and starts the threads. They end when the returned value is dropped.
pub(crate) fn start(context: &mut Context, events: &EventSink) -> Result<Sender<()>, RunError> {
    let (running, stop) = bounded(0);
    let access = context.probe.groups().expect("a node's probe reaches its groups").clone();
    let config = access.directory.config();
    let mut queue = open_queue(config)?;
    queue.skip_to(crate::status::audit::now_ms());
    let cannot_start = || machine("cannot start the threads for network splits", MORE_PROCESSES);
    removal::start(&access.directory, &context.status, events, &stop).map_err(cannot_start())?;
    context.own.push(
        submitter::start(queue, (&access, context.token.clone()), events, &stop).map_err(cannot_start())?,
    );
    let metrics = monitor::start(context, &access.directory, events, &stop).map_err(cannot_start())?;
    context.own.push(metrics);
    Ok(running)
}
