//! Gives each replica of this node the timeout that the delay to a quorum of its group calls for.
//!
//! The delay is the round trip and log sync of the slowest peer that a quorum needs, plus the lateness of this node's timers. PBFT's
//! timeout falls below the configured one only as far as the slowest reachable voter allows, so faulty peers cannot shorten it.

use super::{Tick, positions};
use quorate_catalog::Class;
use quorate_learn::adapt::timeouts::Rule;
use quorate_runtime::config::Resolved;
use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// The timeouts in milliseconds, by voters and by whether they may be Byzantine. Classes that are equal in both share a decision.
#[derive(Default)]
pub(super) struct Timeouts(BTreeMap<(u64, bool), u64>);

/// The timeout of a class before any adaptation. `None` if it has none that adapts.
pub fn configured_ms(config: &Resolved, class: &Class) -> Option<u64> {
    let capabilities = class.protocol.capabilities();
    let has_none =
        capabilities.is_asynchronous() || capabilities.is_eventual() || capabilities.needs_regions();
    let timeout =
        if capabilities.is_byzantine() { config.group.request_timeout } else { config.raft.election_min };
    (!has_none).then_some(timeout.as_millis() as u64)
}

impl Timeouts {
    pub fn step(&mut self, tick: &Tick<'_>) {
        let before = std::mem::take(&mut self.0);
        for class in tick.groups.catalog.active() {
            let Some(configured) = configured_ms(tick.config, class) else { continue };
            for (group, tuning) in tick.groups_of(class).filter(|(group, _)| group.is_member) {
                let (voters, is_byzantine) =
                    (tick.voters(group).0, class.protocol.capabilities().is_byzantine());
                let timeout = *self.0.entry((voters.0, is_byzantine)).or_insert_with_key(|key| {
                    let current = before.get(key).copied().unwrap_or(configured);
                    adjust(tick, class, &positions(voters), current).unwrap_or(current)
                });
                tuning.timeout_ms.store(timeout, Relaxed);
            }
        }
    }
}

/// Returns the new timeout in milliseconds and records it in the audit trail, or returns `None` if it stays
/// at `current`.
fn adjust(tick: &Tick<'_>, class: &Class, voters: &[u8], current: u64) -> Option<u64> {
    let (adapt, ms) = (&tick.config.adapt, |time: Duration| time.as_secs_f32() * 1e3);
    // The slowest peers that the group can do without have no influence, so faulty ones cannot stretch the timeout.
    let (name, dispensable, rule) = match class.protocol.capabilities().is_byzantine() {
        true => (
            "view-change",
            (voters.len() - 1) / 3,
            Rule::view_change(ms(adapt.view_timeout_min), ms(adapt.timeout_max)),
        ),
        false => {
            let (heartbeat, min) = (ms(tick.config.raft.heartbeat), ms(adapt.election_timeout_min));
            ("election", (voters.len() - 1) / 2, Rule::election(heartbeat, min, ms(adapt.timeout_max)))
        }
    };
    let mut delay = tick.links.quorum_delay_ms(voters, voters.len() - dispensable - 1)?;
    if class.protocol.capabilities().is_byzantine() {
        // Faulty peers must not shorten the timeout either, by answering probes quickly and withholding
        // votes. So below the configured timeout, the slowest voter counts.
        let slowest = (1..voters.len()).rev().find_map(|count| tick.links.quorum_delay_ms(voters, count))?;
        delay = delay.max(slowest.min(rule.delay_for(configured_ms(tick.config, class)?)));
    }
    let next = rule.next(current, delay)?;
    let text = format!(
        "changes the {name} timeout of {}, and of classes with the same members, from {current} ms to {next} ms: in the last 30 s, a round \
         trip to a quorum with a log sync has taken up to {delay:.1} ms",
        class.name
    );
    tick.record("adapt-timeout", text);
    Some(next)
}
