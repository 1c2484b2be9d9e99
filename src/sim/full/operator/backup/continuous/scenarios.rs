//! Scenarios for a cluster with a continuous backup: operator commands, random faults, and lost objects.

use super::Run;
use crate::full::{GroupMix, Swarm, World};
use crate::options::{Faults, Options, ProtocolName};
use quorate_catalog::Definition;
use quorate_consensus::ProtocolKind;
use quorate_core::base::GroupId;
use quorate_core::wire::{Entry, EntryKind};
use quorate_replica::groups::unshipped::{self, Budget};

const HOUR_MS: u64 = 3_600_000;

fn begin_with(protocol: ProtocolKind, retention_ms: u64) -> Run {
    let nodes = if protocol.capabilities().is_byzantine() { 4 } else { 3 };
    let options = Options { faults: Faults::NONE, nodes: Some(nodes), ..Options::of(0) };
    let mut swarm = Swarm::of(0, &options.with_operations());
    let pbft = swarm.groups.take().and_then(|mix| mix.pbft).filter(|_| nodes == 4);
    swarm.groups =
        Some(GroupMix { switches: true, pbft, ..GroupMix::of(vec![Definition::new("a", protocol, "a:")]) });
    (swarm.protocol, swarm.pbft, swarm.regions, swarm.skew_ms) = (ProtocolName::Raft, None, 0, 1);
    Run::begin(0, swarm, retention_ms, false)
}

impl World {
    /// One node after another is cut off from its peers, but not from the destination. Its groups then seem
    /// idle to it, and it must not claim that the present is restorable.
    pub fn backup_from_an_isolated_node() {
        let mut run = begin_with(ProtocolKind::Raft, HOUR_MS);
        (run.check_every_ms, run.whole_since) = (0, None);
        for node in 0..3 {
            run.world.network.split(1 << node);
            // Wait long. The node first waits for its peers, and a false claim is detected only if a write
            // follows their last round of backup.
            run.run_for(15_000);
            run.world.end_outages();
            run.catch_up();
        }
    }

    /// One member of a PBFT class after another empties the entries that it keeps for the backup.
    pub fn backup_from_a_lying_node() {
        let mut run = begin_with(ProtocolKind::Pbft, HOUR_MS);
        run.check_every_ms = 0;
        for node in 0..4 {
            for _ in 0..40 {
                run.step();
                run.world.empty_unshipped(node);
            }
            run.catch_up();
        }
        assert!(run.was_verified && !run.status().gaps.is_empty());
    }

    fn empty_unshipped(&self, node: usize) {
        let directory = &self.nodes[node].instance.as_ref().expect("no node is down").directory;
        let (entries, mut bytes) = (&directory.latest().all[&GroupId(2)].usage.unshipped, Vec::new());
        unshipped::copy(&entries.after(0, usize::MAX), &mut bytes);
        entries.clear();
        let (budget, mut bytes) =
            (Budget { used: directory.storage().unshipped_bytes.clone(), limit: u64::MAX }, bytes.into());
        while let Some(entry) = unshipped::decode(&mut bytes) {
            entries.record(&Entry { kind: EntryKind::Empty, body: Default::default(), ..entry }, &budget);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::full::operator::Operation::{self, *};
    use crate::options::Fault;
    use crate::violation::violates;
    use quorate_core::crypto::threshold::with_stand_in;

    /// A retention period. Within it, the nodes compare their records with the bucket eight times.
    const SHORT_RETENTION_MS: u64 = 24_000;
    /// The nodes detect a loss within this time.
    const DETECTION_MS: u64 = 5000;

    impl Run {
        /// Deletes the objects that `choose` selects from those with this prefix, which it receives in write
        /// order.
        fn lose(&mut self, prefix: &str, choose: fn(&[String]) -> &[String]) {
            let mut bucket = self.bucket.state();
            let mut found =
                Vec::from_iter(bucket.objects.iter().filter(|(name, _)| name.starts_with(prefix)));
            found.sort_by_key(|(_, (_, written_ms))| *written_ms);
            let names = Vec::from_iter(found.into_iter().map(|(name, _)| name.clone()));
            choose(&names).iter().for_each(|name| _ = bucket.objects.remove(name).expect("it was listed"));
            drop(bucket);
            self.check_at = self.now_ms() + DETECTION_MS;
            self.class_claims.clear();
            self.run_for(DETECTION_MS);
            self.catch_up();
        }
    }

    /// The `usual` ones, unless `QUORATE_BACKUP_SEEDS` has a range such as `1..20`.
    fn seeds(usual: &[u64]) -> Vec<u64> {
        let range =
            |text: String| text.split_once("..").map(|(from, to)| from.parse().unwrap()..to.parse().unwrap());
        std::env::var("QUORATE_BACKUP_SEEDS").ok().and_then(range).map_or(usual.into(), Vec::from_iter)
    }

    /// Starts a run with the first swarm from `seed` on that satisfies `is_wanted`.
    fn begin(seed: u64, faults: Faults, is_wanted: fn(&Swarm) -> bool) -> Run {
        println!("seed {seed}");
        let options = Options { faults, ..Options::of(0).with_operations() };
        let swarm = (1000 * seed..).map(|seed| Swarm::of(seed, &options)).find(is_wanted).unwrap();
        Run::begin(seed, swarm, HOUR_MS, faults != Faults::NONE)
    }

    fn operate(run: &mut Run, operations: &'static [Operation], name: &str) {
        run.whole_since = Some(u64::MAX / 2);
        println!("{name} at {} ms", run.now_ms());
        run.world.operators[0].operations = operations;
        run.world.operators[0].completed.clear();
        let has_succeeded = (0..900).any(|_| {
            run.step();
            run.world.operators[0].completed.contains(name)
        });
        assert!(has_succeeded, "{name}: {}", run.world.operators[0].failure);
        run.world.operators[0].operations = &[];
        while run.world.is_operating() {
            run.step();
        }
    }

    /// In this seed, a transaction has run in one partition while it still waits for its locks in the other.
    #[test]
    fn operations_and_orderly_restarts_leave_no_gap_beside_all_seven_kinds_of_class() {
        operate_beside_all_kinds(&[2]);
    }

    /// In seed 7, a script has committed in one partition before it has run in the other.
    #[test]
    fn full_tier_operations_and_orderly_restarts_leave_no_gap_in_further_seeds() {
        operate_beside_all_kinds(&[0, 7]);
    }

    fn operate_beside_all_kinds(usual: &[u64]) {
        let has_all =
            |it: &Swarm| it.initial() == 5 && it.groups.as_ref().is_some_and(|mix| mix.classes.len() == 7);
        let steps: [(&[Operation], _); 5] = [
            (&[Rotate], "rotate"),
            (&[Replace], "replace"),
            (&[Switch], "switch"),
            (&[Resize], "resize"),
            (&[Move], "move"),
        ];
        for seed in seeds(usual) {
            with_stand_in(|| {
                let mut run = begin(seed, Faults::NONE, has_all);
                run.check_every_ms = 5000;
                for (operations, name) in steps {
                    operate(&mut run, operations, name);
                    assert_eq!(run.status().gaps, [[0; 2]; 0], "after {name}");
                }
                run.restart_in_order(&[1]);
                run.restart_in_order(&Vec::from_iter(0..run.world.nodes.len()));
                assert_eq!(run.catch_up().gaps, [[0; 2]; 0]);
                run.restore(run.checked_claim, false);
                assert!(5 < run.restores && run.was_verified);
            });
        }
    }

    #[test]
    fn claims_hold_under_crashes_and_network_splits_with_a_destination_that_fails_and_lags() {
        let faults =
            Faults::NONE.with(Fault::Crash).with(Fault::Blackout).with(Fault::Split).with(Fault::Pause);
        for seed in seeds(&[0]) {
            with_stand_in(|| {
                let is_small = |it: &Swarm| {
                    it.initial() == 3 && it.groups.as_ref().is_some_and(|mix| mix.classes.len() <= 3)
                };
                let mut run = begin(seed, faults, is_small);
                run.world.operators[0].operations = &[Switch, Resize, Move, Rotate];
                (run.whole_since, run.check_every_ms) = (None, 2500);
                for _ in 0..4 {
                    let [failing, latency] =
                        [[0, 50, 300, 1000], [40, 40, 1000, 4000]].map(|all| all[run.prng.below(4) as usize]);
                    (run.bucket.state().failing_per_mille, run.bucket.state().latency_ms_max) =
                        (failing, latency);

                    run.run_for(8000);
                }
                (run.bucket.state().failing_per_mille, run.bucket.state().latency_ms_max) = (0, 40);
                run.world.operators[0].operations = &[];
                run.world.swarm.heal();
                run.world.end_outages();
                run.catch_up();
                run.run_for(4000);
            });
        }
    }

    #[cfg(feature = "canaries")]
    #[test]
    fn a_claim_of_an_isolated_node_is_a_violation() {
        use quorate_core::base::canary::{self, Canary};
        violates("claimed times are restorable", || {
            canary::with(Canary::BackupTrustsSilence, World::backup_from_an_isolated_node)
        });
    }

    #[test]
    fn one_resize_switch_and_move_after_another_leaves_no_gap() {
        // In seed 2, a class with transactions switches to a Byzantine-tolerant protocol.
        for seed in seeds(&[0, 2]) {
            with_stand_in(|| {
                let is_small = |it: &Swarm| {
                    it.initial() == 4
                        && it.pbft.is_none()
                        && it.groups.as_ref().is_some_and(|mix| mix.classes.len() == 2)
                };
                let mut run = begin(seed, Faults::NONE, is_small);
                (run.world.operators[0].operations, run.whole_since) =
                    (&[Resize, Resize, Switch, Move], None);
                run.run_for(15_000);
                // Some seeds draw slow operations.
                while run.world.catalog().version <= 20 && run.now_ms() < 60_000 {
                    run.step();
                }
                run.world.operators[0].operations = &[];
                assert_eq!(run.catch_up().gaps, [[0; 2]; 0]);
                assert!(20 < run.world.catalog().version, "{:?}", run.world.catalog());
            });
        }
    }

    #[test]
    fn lost_objects_are_replaced_or_named_as_gaps() {
        let mut run = begin_with(ProtocolKind::Eventual, SHORT_RETENTION_MS);
        run.check_every_ms = 1000;
        run.run_for(5000);
        run.lose("log/", |all| &all[all.len() - 3..]);
        let gaps = run.status().gaps;
        assert!(!gaps.is_empty(), "the lost entries are no gap");
        for prefix in ["parts/1-", "checkpoints/1-", "checkpoints/2-"] {
            run.lose(prefix, |all| &all[all.len() - 1..]);
        }
        run.lose("parts/", |all| &all[..2]);
        for prefix in ["quorate-backup.json", "nodes/", ""] {
            run.lose(prefix, |all| all);
        }
        assert!(run.status().gaps.last() > gaps.last(), "the lost past is no gap");
    }

    #[test]
    fn a_checkpoint_that_an_eventual_class_loses_while_the_nodes_are_down_is_a_gap() {
        let mut run = begin_with(ProtocolKind::Eventual, 2 * SHORT_RETENTION_MS);
        let checkpoints = |run: &Run| {
            let bucket = run.bucket.state();
            let times = bucket.objects.keys().filter_map(|name| name.strip_prefix("checkpoints/2-"));
            Vec::from_iter(times.map(|name| name.split_once('-').unwrap().0.parse::<u64>().unwrap()))
        };
        while checkpoints(&run).len() < 3 {
            run.step();
        }
        let lost_ms = checkpoints(&run)[1];
        run.check_at = u64::MAX;
        run.restart_in_order(&[0, 1, 2]);
        // Nothing remains of it, and no node has listed it.
        run.bucket.state().objects.retain(|name, _| !name.contains(&format!("/2-{lost_ms}-")));
        run.run_for(3 * DETECTION_MS);
        run.check_at = 0;
        let status = run.catch_up();
        let [[from, to]] = status.gaps[..] else { panic!("{status:?}") };
        assert_eq!(from, lost_ms);
        for time in [from - 1, to, status.restorable_ms.unwrap()] {
            run.restore(time, false);
        }
        violates("claimed times are restorable", || run.restore(from + 5000, false));
    }

    #[test]
    fn a_lifecycle_rule_of_twice_the_retention_costs_nothing() {
        let mut run = begin_with(ProtocolKind::Eventual, SHORT_RETENTION_MS);
        // Stop the load, so that no group has changes that call for a new checkpoint.
        run.world.is_healing = true;
        run.run_for(3 * SHORT_RETENTION_MS);
        let status = run.catch_up();
        assert!(status.gaps.is_empty() && status.failures == 0, "{status:?}");
    }

    #[test]
    fn a_backup_that_stands_still_is_a_violation() {
        violates("the backup catches up", || {
            let mut run = begin_with(ProtocolKind::Raft, HOUR_MS);
            (run.bucket.state().failing_per_mille, run.world.is_healing) = (1000, true);
            run.run_for(1000);
            run.catch_up();
        });
    }
}
