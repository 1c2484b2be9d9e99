//! What the data plane and the admin thread share for fault detection. The algorithms are in `quorate_learn::detect`.

pub(crate) mod calls;
pub(crate) mod history;
mod mail;
mod monitors;
mod sides;
mod subscriptions;

pub(crate) use mail::{Mail, Topic};
pub(crate) use mail::{unwrap_subscriptions, wrap_backup_report, wrap_subscriptions};
pub(crate) use monitors::Reports;
pub use sides::{Connectivity, CutLink, Observation, Side};
pub(crate) use subscriptions::Subscriptions;

use crate::sync::bell::Bell;
use history::History;
use quorate_core::base::{Latest, NodeId, lock};
use quorate_learn::detect::{Activity, Queue, Report, Window};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

/// One per node, in its `Directory`.
pub(crate) struct Detection {
    /// Messages from the admin threads of other nodes.
    pub mail: Mail,
    pub(crate) calls: calls::Calls,
    /// From the replica agent of shard 0, which rings `measured`. It probes only if the queue has a consumer.
    pub(crate) windows: Queue<Window>,
    /// The same for adaptation.
    pub(crate) adapt_windows: Queue<Window>,
    pub(crate) measured: Bell,
    pub(crate) activity: Activity,
    /// A user's scores, and for how long each counts.
    pub(crate) posted: Queue<(NodeId, f32, Duration)>,
    pub(crate) report: Latest<Report>,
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
    pub(crate) fn history(&self) -> MutexGuard<'_, History> {
        lock(&self.history)
    }
}
