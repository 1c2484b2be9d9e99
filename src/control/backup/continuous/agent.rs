//! Runs the continuous backup on the admin thread: follows the *plan* (the backup's settings in the catalog),
//! exchanges progress reports with the other nodes, and raises alerts.
//!
//! The *ledger* tracks how far each group is shipped, and decides what this node ships. A *barrier* is a
//! linearizable read, which shows that an idle group has no newer writes. *Eventual* groups are eventually
//! consistent.

use super::certificates::{Signers, signer};
use super::ledger::{Active, Ledger, Replica};
pub use super::routes::{Metrics, check, show, status, want_checkpoints};
use super::shipping::{Job, Shipping, describe_unsigned};
use super::{Plan, checkpoints, show_time, upload};
use quorate_core::base::{GROUP_ONE, GroupId, SortedMap, level, lock};
use quorate_replica::context::Context;
use quorate_replica::events::Event;
use quorate_replica::groups::backup_plan::Stopped;
use quorate_replica::groups::captures::Marker;
use quorate_replica::groups::{Directory, Group};
use quorate_replica::observations::Topic;
use quorate_replica::probe::{GroupAccess, Probe};
use quorate_replica::replica::agent::Question;
use quorate_replica::status::audit::now_ms;
use quorate_replica::sync::env;
use quorate_runtime::fs;
use quorate_runtime::io::driver::Doorbell;
use serde::{Deserialize, Serialize};
use std::io::{self, Write};
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

const TICK: Duration = Duration::from_secs(1);
/// The pause between ticks while there is news or a caller is waiting.
const SHORT_TICK: Duration = Duration::from_millis(100);
const POLL_PAUSE: Duration = Duration::from_millis(10);
/// How long a node that is leaving waits for the reports of its peers.
const LAST_REPORTS_WITHIN: Duration = Duration::from_millis(1500);
const REPORTS_PER_TICK: usize = 12;
/// This limit leaves most of a node's in-flight batches to clients.
const BARRIERS_PER_TICK: usize = 128;
/// The file in the data directory that saves the backup's progress, so that a restarted cluster needs no new
/// checkpoints.
const PROGRESS_FILE: &str = "backup.progress";
/// The file in the data directory that exists from a stop of the backup until its next start.
const STOPPED_FILE: &str = "backup.stopped";
const SAVE_PERIOD: Duration = Duration::from_secs(5);

/// The content of `STOPPED_FILE`.
#[derive(Serialize, Deserialize)]
struct StopRecord {
    #[serde(flatten)]
    stopped: Stopped,
    plan: Option<Plan>,
}

/// A running backup. Dropping it stops the workers.
struct Running {
    shipping: Arc<Shipping>,
    /// The last error, so that a failure is logged only when it begins.
    error: Option<String>,
    /// Whether the backup had a warning at the last tick, so that the alert is raised only once.
    is_old: bool,
    /// When the progress file was last written.
    saved: Instant,
    _signer: env::Task<()>,
}

impl Drop for Running {
    fn drop(&mut self) {
        self.shipping.stop();
    }
}

/// Gives the ledger the current members and local replica of each group.
fn observe(ledger: &mut Ledger, directory: &Directory, now: u64) {
    let (me, latest) = (directory.config().node.id, directory.membership().latest());
    // Read the applied slot before the catalog. The store publishes a catalog before it counts that entry as
    // applied, so the catalog has every change up to this slot. A witness has no applied slot, and relies on
    // the catalog alone.
    let has_first = latest.membership.nodes().without(latest.membership.witnesses).contains(me);
    let catalog_slot = if has_first { directory.latest().first().store.applied.get() } else { u64::MAX };
    let groups = directory.latest();
    // The groups of a replica set share their signers. Group 1 has its own.
    let mut of_sets = SortedMap::new();
    let mut facts = |group: &Group| {
        let of_set = of_sets.entry((group.class.first_group, group.id == GROUP_ONE));
        let signers = of_set
            .or_insert_with(|| Signers::of(&groups.catalog, &latest.membership, group.id).map(Arc::new));
        let signers = signers.clone().filter(|_| level::V6 <= group.store.level.get());
        let (current, goal) = (&group.placement.current, group.placement.goal());
        let (members, witnesses) = match group.id == GROUP_ONE {
            true => (latest.membership.nodes(), latest.membership.witnesses),
            false => (current.members.or(goal.members), current.witnesses.or(goal.witnesses)),
        };
        let replica = (group.is_member && members.without(witnesses).contains(me)).then(|| Replica {
            entries: group.usage.unshipped.clone(),
            applied: group.store.applied.clone(),
            state_bytes: group.store.memory.get(),
            is_sound: group.status.loaded.get() != 0 && group.status.repairing.get() == 0,
        });
        let is_owner = group.id == GROUP_ONE || groups.catalog.is_owner(&group.class);
        let is_eventual = group.class.protocol.capabilities().is_eventual();
        let is_moving = group.placement.target.is_some() || group.class.is_switching();
        Active { members, witnesses, is_moving, is_eventual, is_owner, replica, signers }
    };
    ledger.observe(now, groups.all.values().map(|group| (group.id.0, facts(group))).collect(), catalog_slot);
}

/// What the agent needs of its node.
struct Node {
    status: Arc<quorate_replica::status::Status>,
    probe: Arc<dyn Probe>,
}

pub async fn run(context: Rc<Context>) {
    run_with(context.status.clone(), context.probe.clone()).await;
}

/// Runs until the node stops.
pub async fn run_with(status: Arc<quorate_replica::status::Status>, probe: Arc<dyn Probe>) {
    let node = Node { status, probe };
    let Some(access) = node.probe.groups() else { return };
    let (directory, mut running) = (&access.directory, None::<Running>);
    let path = directory.config().node.dir.join(STOPPED_FILE);
    let saved = env::unblock(move || fs::read(&path)).await.unwrap_or_default();
    remember_stop(&node, serde_json::from_slice(&saved).ok());
    loop {
        let plan = Plan::of(&directory.latest().catalog);
        let is_replaced = |it: &Running| {
            plan.as_ref().is_none_or(|plan| plan.since_ms != lock(&it.shipping.ledger).plan.since_ms)
        };
        if let Some(mut ended) =
            running.take_if(|it| is_replaced(it) || it.shipping.signals.stops.is_pending())
        {
            ended.close(&node).await;
            if plan.is_none() {
                let last = ended.shipping.status();
                let retention_ms = last.plan.as_ref().map_or(0, |plan| plan.retention_ms);
                let stopped = Stopped { at_ms: now_ms(), restorable_ms: last.restorable_ms, retention_ms };
                record_stop(&node, directory, Some(StopRecord { stopped, plan: last.plan })).await;
                directory.latest().all.values().for_each(|group| group.usage.unshipped.clear());
            }
            if ended.shipping.signals.stops.is_pending() {
                return;
            }
            continue;
        }
        match (plan, &mut running) {
            (Some(plan), Some(running)) => {
                lock(&running.shipping.ledger).plan = plan;
                running.tick(&node).await;
                running.pause().await;
            }
            (Some(plan), None) => match Running::start(access, &node, plan).await {
                Ok(started) => {
                    running = Some(started);
                    record_stop(&node, directory, None).await;
                }
                Err(error) => {
                    warn(&node, format!("cannot start the continuous backup: {error}"));
                    env::sleep(TICK).await;
                }
            },
            (None, _) => env::sleep(TICK).await,
        }
    }
}

/// The first step of a node's graceful shutdown: checkpoints its eventual groups. Such a group has no shipped
/// log, and a draining replica cannot take a checkpoint.
pub async fn before_drain(directory: &Directory) {
    let Some(shipping) = Shipping::of(directory) else { return };
    lock(&shipping.ledger).states_wanted_ms = now_ms();
    let is_done = || shipping.is_stopped() || !lock(&shipping.ledger).awaits_states(now_ms());
    env::wait_until(directory.config().times.drain_within, POLL_PAUSE, async || is_done()).await;
}

/// The last step of a graceful shutdown, once the node acknowledges no more writes: ships the entries that
/// are only in memory, because a snapshot may already cover them.
pub async fn after_drain(directory: &Directory) {
    let Some(shipping) = Shipping::of(directory) else { return };
    shipping.signals.stops.add();
    shipping.signals.news.ring();
    let within = directory.config().times.drain_within + LAST_REPORTS_WITHIN + TICK;
    env::wait_until(within, POLL_PAUSE, async || shipping.is_stopped()).await;
}

fn warn(node: &Node, what: String) {
    node.status.audit.log(Event::Warning { what });
}

/// Stores the stop record in memory. Returns whether it has changed.
fn remember_stop(node: &Node, record: Option<StopRecord>) -> bool {
    let (memory, stopped) = (&mut *node.status.health.lock(), record.as_ref().map(|it| it.stopped));
    memory.stopped_backup_plan = record.and_then(|it| it.plan);
    std::mem::replace(&mut memory.stopped_backup, stopped) != stopped
}

async fn record_stop(node: &Node, directory: &Directory, record: Option<StopRecord>) {
    let text = record.as_ref().map(|record| serde_json::json!(record).to_string());
    if !remember_stop(node, record) {
        return;
    }
    let path = directory.config().node.dir.join(STOPPED_FILE);
    let store = move || text.map_or_else(|| fs::remove(&path), |text| fs::replace(&path, text, 0o600));
    if let Err(error) = env::unblock(store).await {
        warn(node, format!("cannot update {STOPPED_FILE}: {error}"));
    }
}

/// Writes the progress file without syncing, because losing it only causes more checkpoints.
fn write_progress(path: &Path, mut report: Vec<u8>) -> io::Result<()> {
    report.extend(blake3::hash(&report).as_bytes());
    let mut file = fs::File::open_or_create(path, 0o600)?;
    file.write_all(&report).and_then(|()| file.set_len(report.len() as u64))
}

impl Running {
    async fn start(access: &GroupAccess, node: &Node, plan: Plan) -> io::Result<Running> {
        let (directory, now) = (&access.directory, now_ms());
        let (me, path) = (directory.config().node.id, directory.config().node.dir.join(PROGRESS_FILE));
        let mut ledger = Ledger::new(me, plan, now);
        observe(&mut ledger, directory, now);
        let saved = env::unblock(move || fs::read(&path)).await.unwrap_or_default();
        if let Some((report, _)) =
            saved.split_last_chunk().filter(|(it, sum)| blake3::hash(it).as_bytes() == *sum)
        {
            ledger.hear(now, me, report);
        }
        // Discard the queued reports, which may be of any age.
        directory.detection().mail.take(Topic::Backup);
        let shipping = Arc::new(Shipping::new(access.clone(), node.probe.clone(), ledger));
        let _signer = env::spawn(signer::serve(shipping.clone()));
        let running =
            Running { shipping: shipping.clone(), error: None, is_old: false, saved: env::now(), _signer };
        *lock(&directory.storage().shipping) = Some(Arc::downgrade(&shipping) as _);
        let for_log = shipping.clone();
        env::detach_apart("backup-log", move || upload::run(for_log))?;
        env::detach_apart("backup-state", move || checkpoints::run(shipping))?;
        Ok(running)
    }

    /// Waits for the next tick. During a flush it waits only briefly, and asks for another upload.
    async fn pause(&self) {
        env::sleep(SHORT_TICK).await;
        if lock(&self.shipping.ledger).is_flushing(now_ms()) {
            return self.shipping.signals.rounds.add();
        }
        env::timeout(TICK - SHORT_TICK, self.shipping.signals.news.rung()).await;
    }

    /// Takes the reports that have arrived, sends this node's, and starts the barriers that the ledger asks
    /// for.
    fn exchange(&self, node: &Node) {
        let (shipping, now) = (&self.shipping, now_ms());
        let GroupAccess { directory, caller } = &shipping.access;
        let (me, nodes) = (directory.config().node.id, directory.membership().latest().membership.nodes());
        let mut ledger = lock(&shipping.ledger);
        ledger.is_failing = shipping.error(Job::Log, now).is_some();
        for (from, report) in directory.detection().mail.take(Topic::Backup) {
            nodes.contains(from).then(|| ledger.hear(now, from, &report));
        }
        observe(&mut ledger, directory, now);
        let (reports, barriers) =
            (ledger.reports(now, REPORTS_PER_TICK), ledger.barriers(now, BARRIERS_PER_TICK));
        drop(ledger);
        let (to, groups) = (nodes.without([me].into_iter().collect()), directory.latest());
        for report in reports {
            node.probe.question(0, Question::Send { to, body: Topic::Backup.wrap(&report) });
        }
        for (id, confirmed_ms) in barriers {
            let Some(group) = groups.all.get(&GroupId(id)) else { continue };
            // A marker is the read that starts a capture of the state. No capture waits for this one, so it
            // is a plain read.
            let (read, is_ordered) =
                (Marker([0; 32]).batch(), group.class.protocol.capabilities().is_byzantine());
            caller.call(group.id, read, is_ordered, move |result| {
                result.into_iter().for_each(|_| confirmed_ms.set(confirmed_ms.get().max(now)));
            });
        }
    }

    async fn tick(&mut self, node: &Node) {
        let (shipping, audit) = (&self.shipping, &node.status.audit);
        lock(&shipping.capture).take_if(|_| shipping.is_stalled(Job::State, now_ms()));
        self.exchange(node);
        let gaps = std::mem::take(&mut lock(&shipping.ledger).new_gaps);
        for [from, to] in gaps.iter().map(|gap| gap.map(show_time)) {
            audit.alert("backup_gap", None, format!("the continuous backup lacks the writes from {from} to {to}, so no restore can end in that time"));
        }
        let status = shipping.status();
        // A node that has just started knows nothing yet.
        let warning = super::warning(&status).filter(|_| lock(&shipping.ledger).has_listened(status.now_ms));
        if !std::mem::replace(&mut self.is_old, warning.is_some()) && lock(&shipping.ledger).is_first() {
            warning.into_iter().for_each(|text| audit.alert("backup_old", None, text));
        }
        if let (None, Some(why)) = (std::mem::replace(&mut self.error, status.error), &self.error) {
            warn(node, format!("continuous backup: {why}"));
        }
        if SAVE_PERIOD <= env::since(self.saved) {
            self.save().await;
        }
    }

    async fn save(&mut self) {
        let path = self.shipping.access.directory.config().node.dir.join(PROGRESS_FILE);
        let report = lock(&self.shipping.ledger).save(now_ms());
        let _ = env::unblock(move || write_progress(&path, report)).await;
        self.saved = env::now();
    }

    /// Ships the end of the log, and tells the other nodes to take over.
    async fn close(&mut self, node: &Node) {
        let (shipping, began) = (self.shipping.clone(), env::now());
        let within = LAST_REPORTS_WITHIN + shipping.access.directory.config().times.drain_within;
        // Consume the queued reports first, because they predate the shutdown.
        self.exchange(node);
        let leaving_ms = *lock(&shipping.ledger).leaving_ms.insert(now_ms() + 1);
        env::wait_until(LAST_REPORTS_WITHIN, SHORT_TICK, async || {
            self.exchange(node);
            lock(&shipping.ledger).has_heard_all_since(leaving_ms)
        })
        .await;
        lock(&shipping.ledger).flush_ms = leaving_ms;
        let rounds = &shipping.signals.rounds;
        while env::since(began) < within {
            rounds.add();
            env::wait_until(within.saturating_sub(env::since(began)), POLL_PAUSE, async || {
                !rounds.is_pending()
            })
            .await;
            self.exchange(node);
            if !lock(&shipping.ledger).has_more_to_close(now_ms())
                || shipping.error(Job::Log, now_ms()).is_some()
            {
                break;
            }
        }
        let late = rounds.is_pending().then(|| "it takes longer than times.drain_within".into());
        let unsigned = lock(&shipping.ledger).unsigned_group(now_ms(), 0).map(describe_unsigned);
        if let Some(why) = shipping.error(Job::Log, now_ms()).or(late).or(unsigned) {
            warn(
                node,
                format!("this node has not shipped the end of its log to the continuous backup: {why}"),
            );
        }
        self.save().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_record_of_a_stop_keeps_its_format() {
        let fixture = r#"{"at_ms":3,"restorable_ms":2,"retention_ms":1,"plan":{"to":"/b","alert_ms":4}}"#;
        let StopRecord { stopped, plan } = serde_json::from_str(fixture).unwrap();
        assert_eq!(stopped, Stopped { at_ms: 3, restorable_ms: Some(2), retention_ms: 1 });
        assert_eq!(plan, Some(Plan { to: "/b".into(), alert_ms: 4, ..Plan::default() }));
    }
}
