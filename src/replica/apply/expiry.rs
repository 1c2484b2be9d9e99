//! Keeps linearizable reads from returning a key or field after its deadline.
//!
//! Keys expire by log time, which does not advance between entries. A read must not use this node's clock
//! instead, because the key would reappear under a leader whose clock is behind. So a read that finds a
//! deadline between log time and the local clock waits while the replica submits a *marker*: an entry without
//! effect, which only advances log time. The read runs once log time passes its deadlines, or else after that
//! marker. In the latter case the leader timestamped the marker after the read arrived, which shows that the
//! group's clock had not reached the deadlines.

use super::HostedMachine;
use super::hosted::Hosted;
use super::shared::Shared;
use bytes::Bytes;
use quorate_core::base::canary::{self, Canary};
use quorate_core::base::{Instant, Slot, Stamp};
use quorate_core::wire::hop::Feedback;
use std::time::Duration;

/// Markers are not delivered reliably, so they are requested again after this time.
const RETRY_AFTER: Duration = Duration::from_millis(250);

/// A batch of reads in the store.
#[derive(Clone)]
pub(super) struct Read {
    /// Its read index.
    pub slot: Slot,
    pub id: u64,
    pub body: Bytes,
    pub arrived: Instant,
    /// The wall clock when the read arrived, or zero if it need not wait for a deadline.
    clock: Stamp,
}

impl Read {
    pub fn new(shared: &Shared, slot: Slot, id: u64, body: Bytes, allows_stale: bool) -> Read {
        let clock = if allows_stale { Stamp::ZERO } else { shared.clock };
        Read { slot, id, body, arrived: shared.now, clock }
    }
}

/// The markers that a group's reads have requested.
#[derive(Default)]
pub(super) struct Markers {
    /// When the last one was requested.
    requested: Option<Instant>,
    /// When the newest of this node's applied markers was sent.
    pub applied: Instant,
}

impl Markers {
    /// When a waiting read retries or gives up.
    pub fn deadline(&self, now: Instant) -> Option<Instant> {
        self.requested.map(|at| at.after(RETRY_AFTER)).filter(|at| now < *at)
    }
}

impl<M: HostedMachine> Hosted<M> {
    /// Whether log time is recent enough for a read whose slot is applied. Once true, this stays true,
    /// because any later write is concurrent with the read.
    #[inline]
    pub(super) fn is_log_time_recent(&mut self, read: &mut Read) -> bool {
        let is_recent = read.arrived <= self.markers.applied
            || !self.applier().machine().meets_deadline(&read.body, read.clock)
            || canary::on(Canary::ReadIgnoresClock);
        if is_recent {
            read.clock = Stamp::ZERO;
        }
        is_recent
    }

    /// Requests a marker for the oldest read, unless one is in flight. Returns false if the read has timed
    /// out.
    #[cold]
    pub(super) fn await_marker(&mut self, shared: &mut Shared, read: &Read) -> bool {
        let since_request =
            self.markers.requested.filter(|at| read.arrived <= *at).map(|at| shared.now.since(at));
        if since_request.is_none_or(|elapsed| RETRY_AFTER <= elapsed) {
            if since_request.is_some() && self.read_wait(shared) <= shared.now.since(read.arrived) {
                return false;
            }
            self.markers.requested = Some(shared.now);
            let is_queued =
                |it: &Feedback| matches!(it, Feedback::MarkerWanted { group, .. } if *group == self.id);
            shared.unsent_feedback.retain(|it| !is_queued(it));
            shared.unsent_feedback.push_back(Feedback::MarkerWanted { group: self.id, at: shared.now });
        }
        true
    }

    /// How long a read of this group may wait for a leader.
    fn read_wait(&self, shared: &Shared) -> Duration {
        let groups = shared.directory.latest();
        let Some(group) = groups.all.get(&self.id) else { return 4 * RETRY_AFTER };
        shared.directory.config().times.waits(group.class.protocol.capabilities()).0
    }
}
