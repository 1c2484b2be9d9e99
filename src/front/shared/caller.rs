//! [`Caller`]: submits single batches to any group from outside the data plane.

pub use crate::outcome::Replies;

use crate::batching::destination::{Coordination, Destination};
use bytes::Bytes;
use quorate_catalog::shards::ShardMap;
use quorate_core::base::{GroupId, ReadMode};
use quorate_core::wire::hop::Failure;
use quorate_runtime::io::driver::Doorbell;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, SyncSender, TrySendError, sync_channel};

/// The number of calls that may wait for one shard. Further calls fail with [`Failure::Overloaded`].
pub(crate) const CALLS_MAX: usize = 1024;

/// Receives the outcome of a call.
pub(crate) type Callback = Box<dyn FnOnce(Result<Replies, Failure>) + Send>;

pub(crate) struct Call {
    pub to: Destination,
    pub batch: Bytes,
    pub is_write: bool,
    pub mode: ReadMode,
    pub callback: Callback,
}

/// Lets other threads submit batches to the shards, as a front end does. All clones are equivalent.
#[derive(Clone)]
pub struct Caller {
    /// One for each shard, followed by one for a coordinator.
    mailboxes: Arc<[Mailbox]>,
    map: ShardMap,
}

/// A queue of calls, and the doorbell that wakes the thread which empties it.
type Mailbox = (SyncSender<Call>, Arc<dyn Doorbell>);

impl Caller {
    pub(crate) fn new(doorbells: &[Arc<dyn Doorbell>], map: ShardMap) -> (Caller, Vec<Receiver<Call>>) {
        let connect = |doorbell: &Arc<dyn Doorbell>| {
            let (sender, receiver) = sync_channel(CALLS_MAX);
            ((sender, doorbell.clone()), receiver)
        };
        let (mailboxes, receivers): (Vec<_>, _) = doorbells.iter().map(connect).unzip();
        (Caller { mailboxes: mailboxes.into(), map }, receivers)
    }

    /// Submits `batch`, in `resp::batch` form, to `group`. A write goes through the log, and claims no memory from the group's quota.
    /// A read uses a read index, or the log if the group verifies replies.
    ///
    /// `callback` runs once, on a data-plane thread, so it must not block. It runs inside this call if the batch cannot be queued, and it
    /// is dropped without running if the node stops first.
    pub fn call(
        &self,
        group: GroupId,
        batch: Bytes,
        is_write: bool,
        callback: impl FnOnce(Result<Replies, Failure>) + Send + 'static,
    ) {
        self.send(Call {
            to: group.into(),
            batch,
            is_write,
            mode: ReadMode::default(),
            callback: Box::new(callback),
        });
    }

    /// Like [`Caller::call`] for a read, in any mode. The read is linearizable if the group verifies replies or has no replica here.
    pub fn read(
        &self,
        group: GroupId,
        batch: Bytes,
        mode: ReadMode,
        callback: impl FnOnce(Result<Replies, Failure>) + Send + 'static,
    ) {
        self.send(Call { to: group.into(), batch, is_write: false, mode, callback: Box::new(callback) });
    }

    /// Like [`Caller::call`] for a transaction over the partitions of the class that begins with `first_group`.
    pub fn coordinate(
        &self,
        first_group: GroupId,
        coordination: Coordination,
        batch: Bytes,
        callback: impl FnOnce(Result<Replies, Failure>) + Send + 'static,
    ) {
        let (to, mode) = (Destination::Class(first_group, coordination), ReadMode::default());
        self.send(Call { to, batch, is_write: true, mode, callback: Box::new(callback) });
    }

    fn send(&self, call: Call) {
        let (calls, doorbell) = &self.mailboxes[match call.to {
            Destination::Group(group) => self.map.of(group).into(),
            Destination::Class(..) => self.mailboxes.len() - 1,
        }];
        match calls.try_send(call) {
            Ok(()) => doorbell.ring(),
            Err(TrySendError::Full(call)) => (call.callback)(Err(Failure::Overloaded)),
            Err(TrySendError::Disconnected(call)) => (call.callback)(Err(Failure::Draining)),
        }
    }
}
