//! Handles a network split: detects it, and queues writes until their groups are reachable again.
//!
//! - `gossip` learns from heartbeats which nodes reach each other. `monitor` is the thread that sends the
//!   heartbeats, and publishes a `detect::Connectivity`.
//! - `removal` finds out whether links are missing because this node was removed.
//! - `queue` holds the queued writes and their results, `journal` stores them, and `submitter` is the task
//!   that submits them.
//! - `delivery` submits a batch of queued writes to the groups that own their keys now.
//! - After this node was removed, `handover` sends its queued writes to a member, and `replicas` sends the
//!   writes of its eventually consistent classes. `former_nodes` authorises both at the member.

mod delivery;
pub mod former_nodes;
mod gossip;
pub mod handover;
mod journal;
mod monitor;
mod queue;
pub mod removal;
pub mod replicas;
mod submitter;

pub(crate) use queue::Queue;

use crossbeam::channel::{Sender, bounded};
use futures_lite::future::or;
use quorate_replica::context::Context;
use quorate_replica::error::{MORE_PROCESSES, RunError, machine};
use quorate_replica::events::EventSink;
use quorate_replica::sync::env;
use quorate_runtime::config::Resolved;

pub(crate) fn open_queue(config: &Resolved) -> Result<Queue, RunError> {
    let path = config.node.dir.join(journal::FILE_NAME);
    let cure = "check the disk, or move the file away to give up its writes";
    Queue::open(&path, config.client.deferred_bytes_max)
        .map_err(machine(format!("cannot read the queued writes in {}", path.display()), cure))
}

/// Opens the queue, and connects it to the front ends. Returns the function that runs the submitter task.
pub fn connect_queue(
    context: &mut Context,
    events: &EventSink,
) -> Result<impl AsyncFnOnce() + Send + use<>, RunError> {
    let access = context.probe.groups().expect("a node's probe reaches its groups");
    let mut queue = open_queue(access.directory.config())?;
    queue.skip_to(quorate_replica::status::audit::now_ms());
    let (counts, task) = submitter::connect(queue, (access, context.admin_access.clone()), events);
    context.own.push(counts);
    Ok(task)
}

/// Opens the queue and starts the threads. They end when the returned value is dropped.
pub fn start(context: &mut Context, events: &EventSink) -> Result<Sender<()>, RunError> {
    let ((running, stop), task) = (bounded(0), connect_queue(context, events)?);
    let directory = context.probe.groups().expect("a node's probe reaches its groups").directory.clone();
    let cannot_start = || machine("cannot start the threads for network splits", MORE_PROCESSES);
    removal::check_at_start(&directory, events, &context.admin_access);
    let metrics = monitor::start(context, &directory, events, &stop).map_err(cannot_start())?;
    context.own.push(metrics);
    let work = move || env::block_on(or(env::unblock(move || _ = stop.recv()), task()));
    std::thread::Builder::new().name("deferred".into()).spawn(work).map_err(cannot_start())?;
    Ok(running)
}
