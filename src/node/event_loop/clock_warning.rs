//! Warns operators when this node's clock disagrees with its peers' clocks or with the time of the log.

use quorate_replica::events::{Event, EventSink};
use quorate_replica::groups::status::ReplicaStatus;

/// The state of the warning, which is checked once a second.
#[derive(Default)]
pub(crate) struct ClockWarning {
    /// Whether the node's clock was wrong, and whether the log was ahead, at the last check.
    seen: (bool, bool),
    /// The same two flags, as last logged.
    logged: (bool, bool),
}

impl ClockWarning {
    /// Returns the current warning. A condition must hold for two checks, because a node that was paused
    /// reads its peers' clocks late.
    pub fn look(&mut self, status: &ReplicaStatus, events: &EventSink) -> Option<String> {
        let (skew_ms, lead_ms) = (status.clock_skew_ms.get() as i64, status.log_lead_ms.get());
        let now = (skew_ms != 0, lead_ms != 0);
        let lasting = (now.0 && self.seen.0, now.1 && self.seen.1);
        self.seen = now;
        let skew = lasting.0.then(|| {
            let (seconds, direction) =
                (skew_ms.unsigned_abs() / 1000, if 0 < skew_ms { "ahead of" } else { "behind" });
            format!("this node's clock is {seconds} s {direction} the clocks of a majority; correct it (check NTP)")
        });
        let lead = lasting.1.then(|| {
            format!(
                "the log's time is {} s ahead of the clock: keys with an absolute deadline expire early, and TTLs run at 90 % of real \
                 time until the clock has caught up",
                lead_ms / 1000
            )
        });
        let warning = skew.into_iter().chain(lead).reduce(|first, second| format!("{first}; {second}"));
        if std::mem::replace(&mut self.logged, lasting) != lasting {
            let what =
                warning.clone().unwrap_or_else(|| "the clock agrees with the cluster's time again".into());
            events.emit(Event::Warning { what });
        }
        warning
    }
}
