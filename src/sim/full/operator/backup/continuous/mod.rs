//! Runs the production code of the continuous backup against a [`Bucket`], and restores to each *claim*: a
//! time that a node's status reports as restorable. A *gap* is a period that the status reports as not
//! restorable.

mod bucket;
mod scenarios;

use super::{Acknowledged, Source};
use crate::full::node::{admin_access, operator_key};
use crate::full::world::MS;
use crate::full::{Swarm, World};
use crate::violation::{fail, hold};
use bucket::{ADDRESS, Bucket};
use quorate_control::backup::continuous::{self, Anchor, Identities, PATH, Plan, Status, Verification};
use quorate_control::backup::file::Reader;
use quorate_control::members::nodes::admins;
use quorate_control::members::survey::{Survey, Target};
use quorate_control::members::{Control, Failure, Signer};
use quorate_control::offline::continuous::{Extraction, extract_from};
use quorate_core::base::{NodeSet, Prng};
use quorate_replica::sync::env;
use quorate_runtime::config::Resolved;
use quorate_runtime::io::scratch::Scratch;
use std::io::Cursor;
use std::sync::Arc;
use std::time::Duration;

/// A restore to a claimed time has every write that a consensus class had acknowledged before it. The same
/// holds for any earlier time outside the gaps. An eventual class has the writes up to its own claimed time.
const RESTORABLE: &str = "claimed times are restorable";
/// Once the cluster and the destination work, the backup reaches the present.
const CATCHES_UP: &str = "the backup catches up";

const STEP_MS: u64 = 100;
const CATCH_UP_MS: u64 = 40_000;
/// The time within which an eventually consistent write reaches all replicas, while all nodes are up and
/// connected.
const SPREAD_MS: u64 = 2000;
const WAIT: Duration = Duration::from_secs(10);

/// A world with a continuous backup. All times except claims are simulated milliseconds.
struct Run {
    world: World,
    bucket: Bucket,
    prng: Prng,
    plan: Plan,
    /// What had been acknowledged after each step.
    history: Vec<(u64, Acknowledged)>,
    /// The first claim of any node.
    first_claim: Option<u64>,
    /// The newest claim that was restored.
    checked_claim: u64,
    /// The pause between two restores, and when the next is due.
    check_every_ms: u64,
    check_at: u64,
    /// Since when all nodes have been up and connected. `None` under random faults.
    whole_since: Option<u64>,
    /// The claims of the eventual classes, each with when it was made.
    class_claims: Vec<(u64, u64)>,
    /// The age at which the bucket's lifecycle rule deletes an object.
    lifetime_ms: u64,
    restores: u64,
    /// Whether the last restore has checked signatures.
    was_verified: bool,
}

/// `quorate ctl backup start`.
async fn start(config: &Resolved, addresses: &[String], plan: &str) -> Result<(), Failure> {
    let signer = Signer::Key(Arc::new(operator_key()));
    let control = Control { endpoints: addresses, signer, ..Control::new(config, admin_access(), WAIT) };
    let client = env::Client::new(&addresses[0], WAIT, &control.access);
    client.post_body(&format!("{PATH}/check?create"), plan.as_bytes()).await?;
    let survey =
        Survey::take(&Target { addresses, config: Some(config), access: &control.access }, false, WAIT)
            .await?;
    let (driver, mut catalog) = (control.catalog_driver(&survey).await?, survey.catalog);
    while catalog.sections.backup.is_none() {
        catalog = driver.commit(&catalog, catalog.with_backup(Some(plan.into()))).await?.0;
    }
    driver.distribute(&catalog, "?durable", driver.needed).await;
    Ok(())
}

impl Run {
    /// Returns once some time is restorable. The operator does nothing yet.
    fn begin(seed: u64, mut swarm: Swarm, retention_ms: u64, has_faults: bool) -> Run {
        swarm.groups.iter_mut().for_each(|mix| (mix.shards, mix.operators) = (1, 0));
        (swarm.clients, swarm.force, swarm.has_large_values, swarm.has_continuous_backup) =
            (0, 0, false, true);
        let (bucket, mut world) = (Bucket::new(seed), World::new(seed, swarm));
        world.operators[0].operations = &[];
        world.run_for(1200);
        let mut plan = Plan::default();
        (plan.to, plan.since_ms, plan.buffer_bytes) =
            (ADDRESS.into(), world.nodes[0].clock(world.now).0, 64 << 20);
        (plan.retention_ms, plan.checkpoint_ms, plan.alert_ms) = (retention_ms, 10_000, 60_000);
        let text = serde_json::to_string(&plan).expect("plain data");
        let (config, addresses) =
            (world.common.config.clone(), Vec::from_iter(admins(world.members.newest())));
        world.spawn_process(async move {
            while start(&config, &addresses, &text).await.is_err() {
                env::sleep(WAIT / 10).await;
            }
        });
        let mut run = Run {
            prng: Prng::from_seed(world.prng.next_u64()),
            world,
            bucket,
            plan,
            history: Vec::new(),
            first_claim: None,
            checked_claim: 0,
            check_every_ms: 3000,
            check_at: 0,
            whole_since: Some(0),
            class_claims: Vec::new(),
            lifetime_ms: 2 * retention_ms,
            restores: 0,
            was_verified: false,
        };
        // Random faults may keep a group without a quorum for any time, so such a run is checked once they have ended.
        if has_faults {
            run.wait_for_present();
        } else {
            run.catch_up();
        }
        run
    }

    fn now_ms(&self) -> u64 {
        self.world.now / MS
    }

    /// The time at which the fastest clock showed `claim`.
    fn time_of(&self, claim: u64) -> u64 {
        claim.saturating_sub(self.world.nodes.iter().map(|node| node.wall).max().unwrap_or(0))
    }

    /// The statuses of the running nodes.
    fn statuses(&mut self) -> Vec<Status> {
        let now = self.world.now;
        let of = |node: &mut crate::full::node::Node| {
            let (local, wall, instance) = (node.local(now), node.clock(now), node.instance.as_ref()?);
            let _entered = instance.admin_thread.process.enter(
                local.max(instance.driver.now),
                wall,
                &mut node.data_disk,
            );
            Some(continuous::status(&instance.directory))
        };
        self.world.nodes.iter_mut().filter_map(of).collect()
    }

    /// The status with the latest claim.
    fn status(&mut self) -> Status {
        self.statuses().into_iter().max_by_key(|it| it.restorable_ms).unwrap_or_default()
    }

    /// Runs for `STEP_MS`. When a check is due, restores to the newest claim, and to a random earlier time.
    fn step(&mut self) {
        self.world.run_for(STEP_MS);
        let (now, status) = (self.now_ms(), self.status());
        self.history.push((now, self.world.acknowledged()));
        let mut bucket = self.bucket.state();
        bucket.now_ms = now;
        bucket.objects.retain(|_, (_, written_ms)| now <= *written_ms + self.lifetime_ms);
        drop(bucket);
        let Some(claim) = status.restorable_ms.filter(|_| self.check_at <= now) else { return };
        let first = *self.first_claim.get_or_insert(claim);
        let class_claim = status.class_times.iter().map(|it| it.restorable_ms).min().flatten();
        let has_spread =
            |claim: &u64| self.whole_since.is_some_and(|since| since + 2 * SPREAD_MS < self.time_of(*claim));
        self.class_claims.extend(class_claim.filter(has_spread).map(|claim| (now, claim)));
        if claim <= self.checked_claim {
            return;
        }
        (self.checked_claim, self.check_at) = (claim, now + self.check_every_ms);
        self.restore(claim, true);
        // Stay a second inside the retention period, because the clocks of the node that deletes and of the
        // one that claims may differ.
        let oldest = first.max((status.now_ms + 1000).saturating_sub(self.plan.retention_ms));
        let earlier = oldest + self.prng.below(claim.saturating_sub(oldest) + 1);
        if earlier < claim && !status.gaps.iter().any(|[from, to]| (*from..=*to).contains(&earlier)) {
            self.restore(earlier, false);
        }
    }

    fn run_for(&mut self, millis: u64) {
        (0..millis / STEP_MS).for_each(|_| self.step());
    }

    /// Waits until the backup has all writes so far, and every node has heard of its gaps.
    fn catch_up(&mut self) -> Status {
        hold!(CATCHES_UP, self.wait_for_present(), "{:#?}", self.statuses());
        self.status()
    }

    /// Returns whether a node has claimed the present time within `CATCH_UP_MS`.
    fn wait_for_present(&mut self) -> bool {
        let wanted = self.now_ms();
        (0..CATCH_UP_MS / STEP_MS).any(|_| {
            self.step();
            self.status().restorable_ms.is_some_and(|claim| wanted <= self.time_of(claim))
        })
    }

    fn acknowledged_before(&self, time: u64) -> Option<&Acknowledged> {
        self.history[..self.history.partition_point(|(at, _)| *at < time)].last().map(|(_, it)| it)
    }

    /// The writes that a restore to `claim` must have. Those of eventually consistent classes count only if
    /// `with_eventual` is set.
    fn expected(&self, claim: u64, with_eventual: bool) -> Acknowledged {
        let time = self.time_of(claim);
        let counters = self.acknowledged_before(time).map_or_default(|it| it.counters.clone());
        let class_claim = self.class_claims.iter().rfind(|(made, _)| *made < time && with_eventual);
        let spread =
            class_claim.and_then(|(_, claim)| self.acknowledged_before(self.time_of(*claim) - SPREAD_MS));
        let violate: fn(String) -> ! = |what| fail(RESTORABLE, format_args!("{what}"));
        Acknowledged { violate, counters, histories: spread.map_or_default(|it| it.histories.clone()) }
    }

    fn extract(&self, claim: u64, verification: &Verification) -> Result<Vec<u8>, Failure> {
        let (scratch, mut file) = (Scratch::new("simulated-restore"), Cursor::new(Vec::new()));
        let wanted = Extraction {
            destination: &self.bucket.reader(),
            identities: &Identities::default(),
            verification,
            until_ms: Some(claim),
            accepts_gaps: false,
            is_wanted: &|_, _| true,
            scratch: scratch.path(),
            cache_bytes: 1 << 30,
        };
        let genesis = (&self.world.common.config, &self.world.common.sizes);
        extract_from(&wanted, Some(genesis), &mut file, &mut ()).map(|_| file.into_inner())
    }

    fn restore(&mut self, claim: u64, with_eventual: bool) {
        let (config, catalog) = (&self.world.common.config, self.world.catalog());
        let verified = catalog
            .has_byzantine_group()
            .then(|| self.extract(claim, &Verification::Required(Anchor::of(config))));
        // After a switch of protocol, a class has nothing that its members have signed until its next checkpoint.
        let has_switched = catalog.classes.iter().any(|class| class.era != Default::default());
        let verified = verified.filter(|outcome| outcome.is_ok() || !has_switched);
        self.was_verified = verified.is_some();
        let extracted = verified.unwrap_or_else(|| self.extract(claim, &Verification::Skipped));
        hold!(
            RESTORABLE,
            extracted.is_ok(),
            "{claim} at {} ms: {:?}\n{:?}",
            self.now_ms(),
            extracted.as_ref().err(),
            self.statuses()
        );
        let (file, expected) = (extracted.unwrap_or_default(), self.expected(claim, with_eventual));
        let manifest =
            Reader::new(&file[..], "backup".as_ref()).expect("it was just written").header.manifest;
        self.world.check_source((&manifest, Source::File(file)), (NodeSet::default(), &[]), expected);
        self.restores += 1;
    }

    /// Shuts nodes down gracefully, as on a signal, and waits until all are up again.
    #[cfg(test)]
    fn restart_in_order(&mut self, nodes: &[usize]) {
        self.whole_since = self.whole_since.map(|_| u64::MAX / 2);
        let mut stopping = Vec::new();
        for node in nodes {
            let Some(instance) = &self.world.nodes[*node].instance else { continue };
            let (directory, ending, has_stopped) = (
                instance.directory.clone(),
                instance.ending.clone(),
                std::rc::Rc::new(std::cell::Cell::new(false)),
            );
            stopping.push((*node, has_stopped.clone()));
            instance.admin_thread.process.spawn(async move {
                continuous::before_drain(&directory).await;
                ending.drain.set(1);
                let began = env::now();
                while ending.replica.get() == 0 && env::since(began) < directory.config().times.drain_within {
                    env::sleep(Duration::from_millis(1)).await;
                }
                continuous::after_drain(&directory).await;
                has_stopped.set(true);
            });
        }
        while !stopping.is_empty() {
            self.step();
            for (node, _) in stopping.extract_if(.., |(_, has_stopped)| has_stopped.get()) {
                self.world.crash(node, false);
                self.world.outside[node].is_stopped = true;
            }
        }
        self.world.end_outages();
        self.run_for(1000);
        self.whole_since = self.whole_since.map(|_| self.now_ms());
    }
}
