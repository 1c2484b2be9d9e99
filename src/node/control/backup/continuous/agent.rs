//! Runs the continuous backup on the admin thread: follows the catalog's plan, exchanges reports, raises alerts and answers the routes.

use super::ledger::{Active, Ledger, Replica};
pub(crate) use super::objects::Genesis;
use super::objects::Recipients;
use super::{Destination, Failure, Plan, Status, show_time, upload};
use crate::context::Context;
use crate::events::Event;
use crate::groups::backup_plan::Stopped;
use crate::groups::captures::Capture;
use crate::groups::{Directory, Group};
use crate::observations::wrap_backup_report;
use crate::probe::GroupAccess;
use crate::replica::agent::Question;
use crate::status::audit::now_ms;
use crate::sync::env;
use quorate_core::base::{GROUP_ONE, Number, SortedMap, lock};
use quorate_runtime::fs;
use quorate_runtime::http::message::{Request, Response};
use quorate_runtime::meter::{Metered, Report};
use std::rc::Rc;
use std::sync::{Arc, Mutex};
use std::time::Duration;

const TICK: Duration = Duration::from_secs(1);
const REPORTS_PER_TICK: usize = 8;
/// In the data directory. With it, a cluster that starts again needs no new checkpoints.
const PROGRESS_FILE: &str = "backup.progress";
/// In the data directory, from a stop until the next start.
const STOPPED_FILE: &str = "backup.stopped";
const SAVE_EVERY_TICKS: u64 = 5;
/// A request that takes longer counts as a failure, and a checkpoint that waits so long gives up the memory that it holds.
const STALL_MS: u64 = 120_000;

/// That of this process.
pub(crate) static GENESIS: Mutex<Option<Genesis>> = Mutex::new(None);

/// What the admin thread shares with the threads that upload.
pub(crate) struct Shipping {
    pub(super) access: GroupAccess,
    pub(super) ledger: Mutex<Ledger>,
    /// Of the log, and of checkpoints and retention.
    pub(super) workers: [Worker; 2],
    pub(super) capture: Mutex<Option<Capture>>,
    pub(super) failures: Number,
    pub(super) is_stopped: Number,
}

#[derive(Default)]
pub(super) struct Worker {
    pub error: Mutex<Option<String>>,
    /// When its request began; 0 between requests.
    pub busy_ms: Number,
    pub sent_bytes: Number,
}

impl Shipping {
    fn is_stalled(&self, worker: usize, now: u64) -> bool {
        (1..now.saturating_sub(STALL_MS)).contains(&self.workers[worker].busy_ms.get())
    }

    fn error(&self, worker: usize, now: u64) -> Option<String> {
        let stalled = self.is_stalled(worker, now).then(|| "the destination does not answer".into());
        lock(&self.workers[worker].error).clone().or(stalled)
    }

    fn status(&self) -> Status {
        let (ledger, now) = (lock(&self.ledger), now_ms());
        let restorable_ms = ledger.restorable_ms();
        Status {
            plan: Some(ledger.plan.clone()),
            restorable_ms,
            age_ms: now.saturating_sub(restorable_ms.unwrap_or(ledger.plan.since_ms)),
            gaps: ledger.gaps.clone(),
            error: self.error(0, now).or(self.error(1, now)),
            unshipped_bytes: self.access.directory.storage().unshipped_bytes.get(),
            checkpoints_due: ledger.checkpoints_due(now).count(),
            sent_log_bytes: self.workers[0].sent_bytes.get(),
            sent_checkpoint_bytes: self.workers[1].sent_bytes.get(),
            failures: self.failures.get(),
            stopped: None,
        }
    }
}

fn shipping(directory: &Directory) -> Option<Arc<Shipping>> {
    lock(&directory.storage().shipping).as_ref()?.upgrade()?.downcast().ok()
}

pub(crate) fn status(directory: &Directory) -> Status {
    // The threads follow the catalog only at the next tick.
    let plan = Plan::of(&directory.latest().catalog);
    let since = |plan: &Option<Plan>| plan.as_ref().map(|plan| plan.since_ms);
    let status = shipping(directory).map(|it| it.status()).filter(|it| since(&it.plan) == since(&plan));
    let age_ms = since(&plan).map_or(0, |since| now_ms().saturating_sub(since));
    Status { plan, ..status.unwrap_or(Status { age_ms, ..Status::default() }) }
}

/// Stops the threads when it is dropped.
struct Running {
    shipping: Arc<Shipping>,
    error: Option<String>,
    is_old: bool,
    ticks: u64,
}

impl Drop for Running {
    fn drop(&mut self) {
        self.shipping.is_stopped.set(1);
        *lock(&self.shipping.capture) = None;
    }
}

fn active(directory: &Directory) -> SortedMap<u32, Active> {
    let (groups, roll) = (directory.latest(), directory.roster().latest());
    let facts = |group: &Group| {
        let (members, witnesses) = match group.id == GROUP_ONE {
            true => (roll.membership.nodes(), roll.membership.witnesses),
            false => (group.placement.current.members, group.placement.current.witnesses),
        };
        let has_data = group.is_member && members.without(witnesses).contains(directory.config().node.id);
        let replica = has_data.then(|| Replica {
            entries: group.usage.unshipped.clone(),
            applied: group.store.applied.clone(),
            state_bytes: group.store.memory.get(),
            is_sound: group.told.loaded.get() != 0 && group.told.repairing.get() == 0,
        });
        let is_owner = group.id == GROUP_ONE || groups.catalog.is_owner(&group.class);
        Active { members, is_eventual: group.class.protocol.capabilities().is_eventual(), is_owner, replica }
    };
    groups.all.values().map(|group| (group.id.0, facts(group))).collect()
}

pub(crate) async fn run(context: Rc<Context>) {
    let Some(access) = context.probe.groups() else { return };
    let (directory, mut running) = (&access.directory, None::<Running>);
    let path = directory.config().node.dir.join(STOPPED_FILE);
    let saved = env::unblock(move || fs::read(&path)).await.unwrap_or_default();
    context.status.health.lock().stopped_backup = serde_json::from_slice(&saved).ok();
    loop {
        let plan = Plan::of(&directory.latest().catalog);
        let since = |it: &mut Running| lock(&it.shipping.ledger).plan.since_ms;
        let ended = running.take_if(|it| plan.as_ref().is_none_or(|plan| plan.since_ms != since(it)));
        if let Some(last) = ended.map(|it| it.shipping.status()).filter(|_| plan.is_none()) {
            let retention_ms = last.plan.map_or(0, |plan| plan.retention_ms);
            let stopped = Stopped { at_ms: now_ms(), restorable_ms: last.restorable_ms, retention_ms };
            record_stop(&context, directory, Some(stopped)).await;
            // The stores may have recorded entries for a moment longer.
            env::sleep(TICK).await;
            directory.latest().all.values().for_each(|group| group.usage.unshipped.trim(u64::MAX));
        }
        match (plan, &mut running) {
            (Some(plan), Some(running)) => running.tick(&context, plan).await,
            (Some(plan), None) => match Running::start(access, plan).await {
                Ok(started) => {
                    running = Some(started);
                    record_stop(&context, directory, None).await;
                }
                Err(error) => context
                    .status
                    .audit
                    .log(Event::Warning { what: format!("cannot start the continuous backup: {error}") }),
            },
            (None, _) => {}
        }
        env::sleep(TICK).await;
    }
}

async fn record_stop(context: &Context, directory: &Directory, stopped: Option<Stopped>) {
    if std::mem::replace(&mut context.status.health.lock().stopped_backup, stopped) == stopped {
        return;
    }
    let path = directory.config().node.dir.join(STOPPED_FILE);
    let store = move || match stopped {
        Some(stopped) => fs::replace(&path, serde_json::json!(stopped).to_string(), 0o600),
        None => fs::remove(&path),
    };
    if let Err(error) = env::unblock(store).await {
        context.status.audit.log(Event::Warning { what: format!("cannot update {STOPPED_FILE}: {error}") });
    }
}

impl Running {
    async fn start(access: &GroupAccess, plan: Plan) -> std::io::Result<Running> {
        let (directory, now) = (&access.directory, now_ms());
        let (me, path) = (directory.config().node.id, directory.config().node.dir.join(PROGRESS_FILE));
        let mut ledger = Ledger::new(me, plan, now);
        ledger.observe(now, active(directory));
        let saved = env::unblock(move || fs::read(&path)).await.unwrap_or_default();
        if let Some((report, _)) =
            saved.split_last_chunk().filter(|(it, sum)| blake3::hash(it).as_bytes() == *sum)
        {
            ledger.hear(now, me, report);
        }
        let (workers, capture, failures, is_stopped) = Default::default();
        let shipping = Arc::new(Shipping {
            access: access.clone(),
            ledger: Mutex::new(ledger),
            workers,
            capture,
            failures,
            is_stopped,
        });
        let running = Running { shipping, error: None, is_old: false, ticks: 0 };
        upload::start(&running.shipping)?;
        *lock(&directory.storage().shipping) = Some(Arc::downgrade(&running.shipping) as _);
        Ok(running)
    }

    async fn tick(&mut self, context: &Context, plan: Plan) {
        let (shipping, now) = (&self.shipping, now_ms());
        let directory = &shipping.access.directory;
        let (me, nodes) = (directory.config().node.id, directory.roster().latest().membership.nodes());
        lock(&shipping.capture).take_if(|_| shipping.is_stalled(1, now));
        self.ticks += 1;
        let (reports, gaps, is_first, saved) = {
            let mut ledger = lock(&shipping.ledger);
            (ledger.plan, ledger.is_failing) = (plan, shipping.error(0, now).is_some());
            let mail = directory.detection().mail.take_backup_reports();
            mail.iter()
                .filter(|(from, _)| nodes.contains(*from))
                .for_each(|(from, report)| _ = ledger.hear(now, *from, report));
            ledger.observe(now, active(directory));
            let saved = self.ticks.is_multiple_of(SAVE_EVERY_TICKS).then(|| ledger.save(now));
            (
                ledger.reports(now, REPORTS_PER_TICK),
                std::mem::take(&mut ledger.new_gaps),
                ledger.is_first(now),
                saved,
            )
        };
        let others = nodes.without([me].into_iter().collect());
        reports.iter().for_each(|report| {
            context.probe.question(0, Question::Send { to: others, body: wrap_backup_report(report) })
        });
        let (status, audit) = (shipping.status(), &context.status.audit);
        for [from, to] in gaps.iter().map(|gap| gap.map(show_time)) {
            audit.alert("backup_gap", None, format!("the continuous backup lacks the writes from {from} to {to}, so no restore can end in that time"));
        }
        let warning = status.warning();
        if !std::mem::replace(&mut self.is_old, warning.is_some()) && is_first {
            warning.into_iter().for_each(|text| audit.alert("backup_old", None, text));
        }
        if let (None, Some(why)) = (std::mem::replace(&mut self.error, status.error), &self.error) {
            audit.log(Event::Warning { what: format!("continuous backup: {why}") });
        }
        if let Some(report) = saved {
            let path = directory.config().node.dir.join(PROGRESS_FILE);
            // Without it, a start only causes more checkpoints. So it is not synced either.
            let _ = env::unblock(move || {
                std::fs::write(path, [&report[..], blake3::hash(&report).as_bytes()].concat())
            })
            .await;
        }
    }
}

/// `GET /backup/continuous`.
pub(crate) fn show(context: &Context) -> Response {
    let status = context.probe.groups().map(|access| status(&access.directory));
    Response::json(200, &serde_json::json!(status.unwrap_or_default()))
}

/// `POST /backup/continuous/checkpoint`.
pub(crate) fn want_checkpoints(context: &Context) -> Response {
    let directory = context.probe.groups().map(|access| &access.directory);
    let Some(directory) = directory.filter(|it| Plan::of(&it.latest().catalog).is_some()) else {
        return Response::text(409, "no continuous backup runs; begin one with `quorate ctl backup start`\n");
    };
    // A backup that is only starting takes all checkpoints anyway.
    shipping(directory).into_iter().for_each(|shipping| lock(&shipping.ledger).wanted_ms = now_ms());
    show(context)
}

/// `POST /backup/continuous/check`: whether this node can use the destination of a plan. With `?create`, it may be a new one.
pub(crate) async fn check(context: &Context, request: &Request) -> Response {
    let (Some(access), Ok(plan)) = (context.probe.groups(), serde_json::from_slice::<Plan>(&request.body))
    else {
        return Response::text(400, "the request is invalid; use `quorate ctl backup start`\n");
    };
    let (config, may_create) = (access.directory.config(), request.parameter("create").is_some());
    let (cluster, name) =
        (config.cluster.id.to_string(), format!("{}/check-{}", super::objects::NODES, config.node.id));
    let try_all = move || -> Result<(), Failure> {
        Recipients::parse(&plan.recipients)?;
        let destination = Destination::parse(&plan.to, plan.credentials_file.as_deref())?;
        destination.claim(&cluster, may_create)?;
        destination.put(&name, b"check")?;
        destination.list(super::objects::NODES)?;
        destination.delete(&name)
    };
    match env::unblock_apart(move || try_all().map_err(std::io::Error::other)).await {
        Ok(()) => Response::text(200, ""),
        Err(why) => Response::text(409, format!("{why}\n")),
    }
}

/// There are none while it is off.
pub(crate) struct Metrics(pub Directory);

impl Metered for Metrics {
    fn report(&self, to: &mut dyn Report) {
        let Some(status) = shipping(&self.0).map(|it| it.status()) else { return };
        let help = "Time since the newest moment that the continuous backup can restore.";
        to.gauge("quorate_backup_age_seconds", help, &[], status.age_ms as f64 / 1000.0);
        let help = "Spans within the retention time that it cannot restore, up to 16.";
        to.gauge("quorate_backup_gaps", help, &[], status.gaps.len() as f64);
        let help = "Memory of the entries that are not shipped yet.";
        to.gauge("quorate_backup_unshipped_bytes", help, &[], status.unshipped_bytes as f64);
        for (kind, bytes) in [("log", status.sent_log_bytes), ("checkpoint", status.sent_checkpoint_bytes)] {
            to.counter(
                "quorate_backup_sent_bytes_total",
                "Bytes that this node has shipped.",
                &[("kind", kind)],
                bytes,
            );
        }
        to.counter(
            "quorate_backup_failures_total",
            "Attempts to ship that have failed.",
            &[],
            status.failures,
        );
    }
}
