//! The admin routes and the metrics of the continuous backup.

use super::objects::{NODES, Recipients};
use super::shipping::Shipping;
use super::{Destination, Failure, Plan, Status};
use quorate_core::base::lock;
use quorate_replica::context::Context;
use quorate_replica::groups::Directory;
use quorate_replica::status::audit::now_ms;
use quorate_replica::sync::env;
use quorate_runtime::http::message::{Request, Response};
use quorate_runtime::io::driver::Doorbell;
use quorate_runtime::meter::{Metered, Report};
use std::time::Duration;

const POLL_PAUSE: Duration = Duration::from_millis(20);
/// How long a check waits for the comparison that it has asked for.
const COMPARISON_WITHIN: Duration = Duration::from_secs(1);

/// The backup as this node sees it.
pub fn status(directory: &Directory) -> Status {
    // Take the plan from the catalog, because the running backup adopts a new one only at its next tick.
    let (plan, now_ms) = (Plan::of(&directory.latest().catalog), now_ms());
    let since = |plan: &Option<Plan>| plan.as_ref().map(|plan| plan.since_ms);
    let status = Shipping::of(directory).map(|it| it.status()).filter(|it| since(&it.plan) == since(&plan));
    let age_ms = since(&plan).map_or(0, |since| now_ms.saturating_sub(since));
    Status { plan, ..status.unwrap_or(Status { age_ms, now_ms, ..Status::default() }) }
}

/// `GET /backup/continuous`.
pub fn show(context: &Context) -> Response {
    let mut status = context.probe.groups().map_or_default(|access| status(&access.directory));
    if status.plan.is_none() {
        let memory = context.status.health.lock();
        (status.stopped, status.stopped_plan) = (memory.stopped_backup, memory.stopped_backup_plan.clone());
    }
    Response::json(200, &serde_json::json!(status))
}

/// `POST /backup/continuous/checkpoint`. With `?flush`, it asks only for what the backup needs to have every write so far.
pub fn want_checkpoints(context: &Context, request: &Request) -> Response {
    let directory = context.probe.groups().map(|access| &access.directory);
    let Some(directory) = directory.filter(|it| Plan::of(&it.latest().catalog).is_some()) else {
        return Response::text(409, "no continuous backup runs; begin one with `quorate ctl backup start`\n");
    };
    // A backup that is only starting takes all checkpoints anyway.
    let now = now_ms();
    if let Some(shipping) = Shipping::of(directory) {
        let ledger = &mut *lock(&shipping.ledger);
        (ledger.flush_ms, ledger.states_wanted_ms) = (now, now);
        if request.parameter("flush").is_none() {
            ledger.wanted_ms = now;
        }
        shipping.signals.comparisons.add();
        shipping.signals.news.ring();
    }
    Response::json(200, &serde_json::json!(Status { now_ms: now, ..status(directory) }))
}

fn is_running(directory: &Directory, plan: &Plan) -> bool {
    Plan::of(&directory.latest().catalog).is_some_and(|current| current.to == plan.to)
}

/// Fails unless this node can use the destination of a plan.
pub(crate) async fn try_destination(
    directory: &Directory,
    plan: Plan,
    may_create: bool,
) -> std::io::Result<()> {
    let (config, is_running) = (directory.config(), is_running(directory, &plan));
    let (cluster, name) = (config.cluster.id.to_string(), format!("{NODES}/check-{}", config.node.id));
    let try_all = move || -> Result<(), Failure> {
        Recipients::parse(&plan.recipients)?;
        let destination = Destination::parse(&plan.to, plan.credentials_file.as_deref())?;
        // Do not create the directory of a running backup. If it is missing, its file system is no longer
        // mounted.
        destination.claim(&cluster, may_create && !(is_running && destination.lacks_directory()))?;
        destination.put(&name, b"check")?;
        destination.list(NODES)?;
        destination.delete(&name)
    };
    env::unblock_apart(move || try_all().map_err(std::io::Error::other)).await
}

/// `POST /backup/continuous/check`: whether this node can use the destination of a plan. With `?create`, it may be a new one.
pub async fn check(context: &Context, request: &Request) -> Response {
    let (Some(access), Ok(plan)) = (context.probe.groups(), serde_json::from_slice::<Plan>(&request.body))
    else {
        return Response::text(400, "the request is invalid; use `quorate ctl backup start`\n");
    };
    let (may_create, is_running) =
        (request.parameter("create").is_some(), is_running(&access.directory, &plan));
    if let Err(why) = try_destination(&access.directory, plan, may_create).await {
        return Response::text(409, format!("{why}\n"));
    }
    // Compare again, because the volume may be a new one.
    if let Some(shipping) = Shipping::of(&access.directory).filter(|_| is_running) {
        let requests = &shipping.signals.comparisons;
        requests.add();
        if may_create {
            shipping.doubt();
        }
        env::wait_until(COMPARISON_WITHIN, POLL_PAUSE, async || !requests.is_pending()).await;
    }
    Response::text(200, "")
}

/// The metrics of the continuous backup. There are none while it is off.
pub struct Metrics(pub Directory);

impl Metered for Metrics {
    fn report(&self, to: &mut dyn Report) {
        let Some(status) = Shipping::of(&self.0).map(|it| it.status()) else { return };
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
