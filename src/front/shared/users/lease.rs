//! A lease on the table of users. With it a login needs no read of group 1, which may be far away.
//!
//! The node reads group 1 in the background. A read that began at time T returns every change that was
//! committed before T. A change is acknowledged [`CHANGE_DELAY`] after its commit, so until T plus that delay
//! the node has every acknowledged change.

use super::Users;
use crate::shared::caller::Caller;
use crate::shared::routes::Routes;
use quorate_catalog::Class;
use quorate_core::base::{GROUP_ONE, Instant};
use quorate_resp::{Op, batch};
use std::sync::atomic::Ordering;
use std::time::Duration;

/// How long the reply to a change of users waits. It must exceed the time of a linearizable read over a WAN
/// plus the pause between two renewals.
pub(crate) const CHANGE_DELAY: Duration = Duration::from_millis(1500);

/// Whether some keys are meant to be served without a round trip to the other nodes.
fn has_local_keys(routes: &Routes) -> bool {
    let catalog = routes.router.catalog();
    let is_eventual = |class: &Class| class.protocol.capabilities().is_eventual();
    !catalog.regions.is_empty() || catalog.classes.iter().any(is_eventual)
}

impl Users {
    /// How long the reply to a change of users must wait, if other nodes may hold leases.
    pub fn change_delay(&self, routes: &Routes, now: Instant) -> Option<Duration> {
        // Leases may still be valid for a moment after the last eventually consistent class was dropped.
        (has_local_keys(routes) || self.is_leased(now)).then_some(CHANGE_DELAY)
    }

    /// Whether a table that is fetched after this call has every change that was acknowledged before `now`.
    pub(crate) fn is_leased(&self, now: Instant) -> bool {
        now.0 < self.0.leased_until.load(Ordering::Acquire)
    }

    /// Records the success of a linearizable read of group 1 that has begun at `begun`.
    pub(crate) fn extend_lease(&self, begun: Instant, drift_percent: u8) {
        let until = begun.after(CHANGE_DELAY * (100 - u32::from(drift_percent)) / 100);
        self.confirm();
        self.0.leased_until.fetch_max(until.0, Ordering::AcqRel);
    }

    /// Starts a renewal, if the cluster uses leases. Call it a few times per second.
    pub fn renew_lease(&self, routes: &Routes, caller: &Caller, now: Instant) {
        let first = &routes.groups[&GROUP_ONE];
        let is_needed = !self.is_confirmed() || self.0.table.latest().has_rules();
        let can_read = first.leader.get() != 0 && !routes.front_ends.split_state().is_node_cut_off();
        if !(is_needed && can_read && !first.is_below_level() && has_local_keys(routes)) {
            return;
        }
        let (mut read, users, drift_percent) = (Vec::new(), self.clone(), first.availability.drift_percent);
        batch::write(&mut read, Op::Users, 0, std::iter::empty());
        caller.call(GROUP_ONE, read.into(), false, move |outcome| {
            if outcome.is_ok_and(|replies| replies.bytes.starts_with(b"+")) {
                users.extend_lease(now, drift_percent);
            }
        });
    }
}
