//! Tests the log with random runs: writes by several groups, completions in any order, and crashes that keep
//! any subset of sectors.
//!
//! A `World` is a log on an in-memory disk, with the `history` of its records. `restart_and_check` recovers
//! the log, checks that it holds a prefix of the history with every durable record, and truncates the history
//! to that prefix. A record's `place` is its slot, and a `Floor` record compacts a group's log.

use super::*;
use proptest::prelude::*;
use quorate_core::base::{JobId, Prng};
use quorate_core::wire::hop::LogFetch;

/// One action of a run. `back` and `ahead` place an action before or after the group's last slot, and `keep`
/// is the number of entries that a compaction leaves. `Rest` runs until everything is durable.
#[derive(Clone, Debug)]
enum Act {
    Entries { group: u8, count: u8, bytes: u16, back: u8 },
    Note { group: u8, ahead: u8, is_value: bool },
    Vote { group: u8 },
    Compact { group: u8, keep: u8, reset: bool },
    Turns(u8),
    Rest,
    Fetch { group: u8, back: u8 },
    LosePower { seed: u64, garbage: bool },
    Kill { seed: u64 },
}

fn acts() -> impl Strategy<Value = Vec<Act>> {
    let act = prop_oneof![
        8 => (0..3u8, 1..12u8, 0..5000u16, 0..4u8)
            .prop_map(|(group, count, bytes, back)| Act::Entries { group, count, bytes, back }),
        4 => (0..3u8, 0..6u8, any::<bool>())
            .prop_map(|(group, ahead, is_value)| Act::Note { group, ahead, is_value }),
        2 => (0..3u8).prop_map(|group| Act::Vote { group }),
        3 => (0..3u8, 0..12u8, prop::bool::weighted(0.1))
            .prop_map(|(group, keep, reset)| Act::Compact { group, keep, reset }),
        8 => (1..6u8).prop_map(Act::Turns),
        2 => Just(Act::Rest),
        2 => (0..3u8, 0..20u8).prop_map(|(group, back)| Act::Fetch { group, back }),
        1 => (any::<u64>(), any::<bool>()).prop_map(|(seed, garbage)| Act::LosePower { seed, garbage }),
        1 => any::<u64>().prop_map(|seed| Act::Kill { seed }),
    ];
    prop::collection::vec(act, 1..120)
}

impl World {
    /// The group's compaction point and last slot in the model.
    fn last(&self, group: GroupId) -> (u64, u64) {
        let states = model_states(&self.history);
        let state = states.get(&group).cloned().unwrap_or_default();
        let compacted = state.compaction.map_or(0, |f| f.place.0);
        (compacted, state.entries.keys().next_back().copied().unwrap_or(compacted))
    }
    fn act(&mut self, act: &Act, seed: u64) {
        match *act {
            Act::Entries { group, count, bytes, back } => {
                let (compacted, last) = self.last(GroupId(group.into()));
                let from = last.saturating_sub(u64::from(back / 2)).max(compacted) + 1;
                for place in from..from + u64::from(count) {
                    self.entry(GroupId(group.into()), place, bytes.into());
                }
            }
            Act::Note { group, ahead, is_value } => {
                let (compacted, last) = self.last(GroupId(group.into()));
                let place = compacted.max(last.saturating_sub(3)) + 1 + u64::from(ahead);
                let kind = if is_value { RecordKind::Value } else { RecordKind::Note };
                self.push(GroupId(group.into()), kind, place, vec![ahead; 9]);
            }
            Act::Vote { group } => self.push(GroupId(group.into()), RecordKind::Vote, 0, vec![group]),
            Act::Compact { group, keep, reset } => {
                let (compacted, last) = self.last(GroupId(group.into()));
                let place = last.saturating_sub(u64::from(keep)).max(compacted) + if reset { 7 } else { 0 };
                let kind = if reset { RecordKind::Reset } else { RecordKind::Floor };
                self.push(GroupId(group.into()), kind, place, vec![]);
            }
            Act::Turns(count) => self.turns(count.into()),
            Act::Rest => {
                self.driver.set_order(Order::Submitted);
                self.run_until_durable();
                self.write_marker();
                self.driver.set_order(Order::Shuffled(Prng::from_seed(seed)));
            }
            Act::Fetch { group, back } => self.check_fetch(GroupId(group.into()), back.into()),
            Act::LosePower { seed, garbage } => {
                let mut prng = Prng::from_seed(seed);
                let fates = [Survival::Old, Survival::New, Survival::Garbage];
                self.lose_power(|_| fates[prng.below(if garbage { 3 } else { 2 }) as usize]);
                self.restart_shuffled(seed);
            }
            Act::Kill { seed } => {
                let mut prng = Prng::from_seed(seed);
                self.disk.borrow_mut().kill(&mut |_| prng.chance(1, 2));
                self.restart_shuffled(seed);
            }
        }
        self.driver.advance(Duration::from_millis(3));
    }
    /// Restarts the node, and lets its disk complete operations in a random order.
    fn restart_shuffled(&mut self, seed: u64) {
        self.restart_and_check();
        self.driver.set_order(Order::Shuffled(Prng::from_seed(seed)));
    }
    fn check_fetch(&mut self, group: GroupId, back: u64) {
        let states = model_states(&self.history[..self.taken.saturating_sub(1)]);
        let Some(last) = states.get(&group).and_then(|s| s.entries.keys().next_back().copied()) else {
            return;
        };
        if !self.log.can_fetch() {
            return;
        }
        let from = Slot(last.saturating_sub(back));
        self.log.fetch(LogFetch { job: JobId(0), group, from, count: 5, bytes: 9000 });
        self.turns(20);
        while let Some(fetched) = self.log.take_fetched() {
            // Each returned record was once written for its slot, and the answer has no gaps.
            for pair in fetched.records.windows(2) {
                assert_eq!(pair[0].place.next(), pair[1].place);
            }
            assert!(fetched.records.iter().all(|r| self.history.contains(r)));
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 256, max_shrink_iters: 2000, failure_persistence: None, ..ProptestConfig::default() })]
    #[test]
    fn every_restart_recovers_a_prefix_of_the_written_records(acts in acts(), seed in any::<u64>()) {
        let mut world = World::new();
        world.driver.set_order(Order::Shuffled(Prng::from_seed(seed)));
        for act in &acts {
            world.act(act, seed);
            prop_assert!(world.log.failed().is_none());
        }
        world.lose_power(|_| Survival::Old);
        world.restart_and_check();
        world.run_until_durable();
    }
}
