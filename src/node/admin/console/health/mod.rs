//! Computes the cluster's health verdict ([`Health`]). No other code decides whether a cluster is healthy.
//!
//! - `symptoms` finds the reasons for failing writes that a node sees itself. Peers get them with its
//!   summary.
//! - `failures` turns the symptoms of all nodes, and their connectivity, into findings.
//! - `warnings` finds problems that need attention although writes are served.
//!
//! The alerts use the same findings, but each node uses only its own symptoms for them. So they need no
//! messages, and work without a quorum.

mod failures;
mod symptoms;
mod warnings;

pub(super) use failures::Reach;
pub(super) use symptoms::of_node;

use quorate_replica::context::Context;
use quorate_replica::probe::GroupAccess;
use quorate_replica::status::health::{Cause, Finding, Health, NodeHealth};
use quorate_replica::status::overview::MemberView;
use quorate_replica::status::usage::Usage;
use quorate_replica::sync::env;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::{Duration, Instant};

const LOOK_EVERY: Duration = Duration::from_secs(1);
/// How long writes must fail before the alert is raised. This is longer than a failed write stays in the
/// verdict, so that an election raises no alert.
const ALERT_AFTER: Duration = Duration::from_secs(15);

/// The status that the members have reported about themselves.
pub(super) struct Reports<'a> {
    pub members: &'a [MemberView],
    pub usage: &'a Usage,
    /// By member id.
    pub nodes: &'a BTreeMap<u32, NodeHealth>,
}

pub(super) async fn verdict(
    context: &Context,
    access: &GroupAccess,
    reach: &Reach,
    reports: &Reports<'_>,
) -> Health {
    let mut findings = failures::find(&access.directory, reach, reports.nodes);
    findings.extend(warnings::find(context, access, reach, reports).await.into_iter().map(Finding::warning));
    Health::of(findings)
}

/// Keeps `quorate_writes_failing` current, and raises the alert `writes_fail`.
pub(in crate::admin) async fn watch_health(context: Rc<Context>) {
    let Some(access) = context.probe.groups() else { return };
    let (directory, me) = (&access.directory, access.directory.config().member_id().get());
    // Since when each cause has lasted, and whether its alert is raised.
    let mut lasting = BTreeMap::<(Option<Cause>, Option<String>), (Instant, bool)>::new();
    loop {
        env::sleep(LOOK_EVERY).await;
        let (reach, own) = (Reach::of(&context.status, directory), of_node(&context.status, directory));
        let failing = failures::find(directory, &reach, &BTreeMap::from([(me, own)]));
        let (before, mut due) = (std::mem::take(&mut lasting), Vec::new());
        for finding in &failing {
            let key = (finding.cause, finding.class.clone());
            let (since, is_raised) = before.get(&key).copied().unwrap_or((env::now(), false));
            // Every node on one side of a network split sees the missing quorum, and one alert is enough.
            let is_responsible = finding.cause != Some(Cause::NoQuorum) || reach.ids.first() == Some(&me);
            let is_due = !is_raised && is_responsible && ALERT_AFTER <= env::since(since);
            due.extend(is_due.then(|| finding.clone()));
            lasting.insert(key, (since, is_raised || is_due));
        }
        if !due.is_empty() {
            context.status.audit.alert("writes_fail", None, Health::of(due).summary);
        }
        context.status.health.lock().failing = failing;
    }
}
