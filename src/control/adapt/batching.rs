//! Tells the front ends how to batch the commands of each class. The setting is either the configured one, or
//! the one that the class's tuner, a multi-armed bandit, has chosen.

use super::Tick;
use quorate_core::base::{GroupId, SortedMap};
use quorate_learn::adapt::batching::{Decision, Period, SETTINGS, Tuner};
use std::sync::atomic::Ordering::Relaxed;

/// The tuner of each class, by the class's first group.
#[derive(Default)]
pub(super) struct Batching(SortedMap<GroupId, Tuner>);

impl Batching {
    pub fn step(&mut self, tick: &Tick<'_>) {
        let fixed = SETTINGS.iter().position(|setting| setting.name == tick.config.adapt.batching);
        self.0.retain(|first, _| tick.groups.all.contains_key(first));
        for class in tick.groups.catalog.active() {
            let setting = fixed.unwrap_or_else(|| {
                let mut period = Period { seconds: tick.seconds, ..Period::default() };
                for (_, tuning) in tick.groups_of(class) {
                    period.commands += tuning.writes.swap(0, Relaxed);
                    period.bytes += tuning.write_bytes.swap(0, Relaxed);
                    period.latency_us += tuning.write_us.swap(0, Relaxed);
                }
                let tuner = self.0.entry(class.first_group).or_default();
                if let Some(decision) = tuner.step(period) {
                    let (name, rate) =
                        (SETTINGS[tuner.setting()].name, period.commands as f32 / period.seconds);
                    let text = format!(
                        "uses the batch setting {name} for {} at {rate:.0} writes a second",
                        class.name
                    );
                    tick.record("adapt-batching", format!("{text}: {}", explain(decision)));
                }
                tuner.setting()
            });
            tick.groups_of(class).for_each(|(_, tuning)| tuning.batching.store(setting, Relaxed));
        }
    }
}

fn explain(decision: Decision) -> String {
    match decision {
        Decision::Adopted { gain_percent, trials } => {
            format!("in {trials} trials it has lowered latency divided by throughput by {gain_percent:.0} %")
        }
        Decision::Reverted { before_ms, after_ms } => {
            format!(
                "it was the last good one, and its successor has raised the mean latency from {before_ms:.1} ms to {after_ms:.1} ms"
            )
        }
        Decision::Kept { trials } => format!("{trials} trials of the others have found none better"),
        Decision::Recalled => "it has won under this kind of load before".into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_runtime::config::knobs::{self, Kind};

    #[test]
    fn the_setting_names_every_arm_and_the_bandit() {
        let Kind::OneOf(names) = knobs::find("adapt.batching").unwrap().kind else { panic!() };
        assert!(SETTINGS.iter().map(|setting| setting.name).chain(["bandit"]).eq(names.iter().copied()));
    }
}
