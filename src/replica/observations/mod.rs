//! What the data plane and the admin thread share for fault detection. The algorithms are in `quorate_learn::detect`.

pub mod calls;
pub(crate) mod history;
mod mail;
mod monitors;
mod sides;
mod subscriptions;

pub use mail::{Mail, Topic};
pub(crate) use monitors::Reports;
pub use sides::{Connectivity, CutLink, Observation, Side};
pub use subscriptions::Subscriptions;

use crate::sync::bell::Bell;
use history::History;
use quorate_core::base::{Latest, NodeId, lock};
use quorate_learn::detect::{Activity, Queue, Report, Window};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

/// One per node, in its `Directory`.
pub struct Detection {
    /// Messages from the admin threads of other nodes.
    pub mail: Mail,
    /// Requests to other nodes that await a reply.
    pub calls: calls::Calls,
    /// The measurements of each interval, from the replica agent of shard 0. That agent probes its peers only
    /// if this queue has a consumer.
    pub windows: Queue<Window>,
    /// Like `windows`, for adaptation.
    pub adapt_windows: Queue<Window>,
    /// Wakes the consumers when a window has been queued.
    pub measured: Bell,
    /// What clients and gradient workers have done.
    pub activity: Activity,
    /// The suspicion scores for nodes that a user has posted, and how long each is valid.
    pub posted: Queue<(NodeId, f32, Duration)>,
    pub report: Latest<Report>,
    history: Mutex<History>,
}

impl Detection {
    pub(crate) fn new(activity: Activity) -> Detection {
        let (mail, windows, measured, posted, history) = Default::default();
        Detection {
            mail,
            windows,
            adapt_windows: Queue::default(),
            calls: calls::Calls::default(),
            measured,
            activity,
            posted,
            report: Latest::new(Report::default()),
            history,
        }
    }

    pub(crate) fn wants_windows(&self) -> bool {
        self.windows.is_consumed() || self.adapt_windows.is_consumed()
    }

    /// This node's current suspicions.
    pub fn report(&self) -> Arc<Report> {
        self.report.latest()
    }

    /// Only the admin thread takes this lock.
    pub fn history(&self) -> MutexGuard<'_, History> {
        lock(&self.history)
    }
}
