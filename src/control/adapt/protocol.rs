//! Takes the next step of a protocol switch that the operator has permitted in advance (`groups::permit`),
//! once its *trigger*, the condition that the operator has chosen, holds.
//!
//! A *permit* is the operator's signature on a future version of the catalog, including that version's
//! threshold keys. Each signature is split among the `n` members, and `n - f` shares restore it. A member
//! *releases* its share by sending it to the others.
//!
//! A member releases its share on its own evidence. It also does so when `f + 1` others have, because one of
//! those is correct. So faulty members cannot restore a signature that the correct ones never get, and keep
//! it for later. A faulty member can set off the trigger `Threat` by misbehaving, but that switch only
//! strengthens the class.

use super::Tick;
use quorate_core::base::{NodeId, NodeSet, lock};
use quorate_learn::adapt::policy::{Evidence, Trigger};
use quorate_learn::detect::{Cause, THRESHOLD};
use quorate_replica::groups::permit::Permit;
use quorate_replica::status::Client;
use quorate_runtime::http::client::HTTP_TIMEOUT;
use serde_json::json;
use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;
use std::thread::JoinHandle;

#[derive(Default)]
pub(super) struct Policy {
    /// The version of the catalog for which `next` was read.
    version: Option<u64>,
    next: Option<Next>,
    /// The request that commits the step. It blocks while group 1 has no quorum.
    publishing: Option<JoinHandle<()>>,
}

/// The next permitted step, and the progress towards it.
struct Next {
    permit: Permit,
    /// This node's observations that bear on the trigger.
    evidence: Evidence,
    /// The genuine shares that were released, by position.
    shares: BTreeMap<u8, String>,
}

impl Policy {
    /// Returns this node's share, once it is released.
    pub fn step(&mut self, tick: &Tick<'_>) -> Option<String> {
        self.load(tick);
        let next = self.next.as_mut()?;
        next.observe(tick);
        if !next.shares.contains_key(&tick.me()) {
            let (reason, step) = (next.reason(tick)?, &next.permit.step);
            let verb = if step.when == Trigger::Switched { "end the switch of" } else { "switch" };
            tick.record("adapt-protocol", format!("votes to {verb} {} to {}: {reason}", step.class, step.to));
            next.shares.insert(tick.me(), next.permit.share.clone());
        }
        if self.publishing.as_ref().is_none_or(JoinHandle::is_finished)
            && let Some(catalog) = next.permit.step.combine(&next.shares)
            && let Some(own) = tick.nodes.members.iter().find(|member| member.id.0 == tick.me())
        {
            let client = Client::new(&own.admin, HTTP_TIMEOUT, &tick.host.admin_access);
            // A failure is tried again in a later period.
            let publish = move || drop(client.post_body("/catalog", &catalog));
            self.publishing = std::thread::Builder::new().name("adapt switch".into()).spawn(publish).ok();
        }
        Some(next.permit.share.clone())
    }

    /// Reads the permit for the next version of the catalog, if the catalog has changed or a permit has
    /// arrived.
    fn load(&mut self, tick: &Tick<'_>) {
        let (catalog, shared) = (&tick.groups.catalog, &tick.host.status.adapt);
        let has_new = shared.has_new_permit.swap(false, Relaxed) && self.next.is_none();
        if self.version.replace(catalog.version) == Some(catalog.version) && !has_new {
            return;
        }
        let permit = super::permit_file::read_permit(&tick.config.node.dir, catalog.version + 1)
            .filter(|it| it.step.follows(catalog));
        *lock(&shared.permit) = json!(
            permit
                .as_ref()
                .map(|Permit { step, .. }| json!({ "class": step.class, "to": step.to, "when": step.when }))
        );
        for tuning in tick.groups.all.values().filter_map(|group| group.tuning.as_ref()) {
            tuning.failed_primaries.store(0, Relaxed);
        }
        let evidence =
            Evidence::new(tick.now.as_millis() as u64, tick.config.adapt.protocol_window.as_millis() as u64);
        self.next = permit.map(|permit| Next { permit, evidence, shares: BTreeMap::new() });
    }
}

impl Next {
    fn observe(&mut self, tick: &Tick<'_>) {
        let (step, now_ms) = (&self.permit.step, tick.now.as_millis() as u64);
        let shares = tick.peer_gossip.iter().filter_map(|(from, it)| Some((*from, it.share.clone()?)));
        self.shares.extend(shares.filter(|(from, share)| step.is_share_of(*from, share)));
        for (_, tuning) in
            tick.groups.catalog.named(&step.class).into_iter().flat_map(|it| tick.groups_of(it))
        {
            let failed = NodeSet(tuning.failed_primaries.swap(0, Relaxed));
            failed.iter().for_each(|primary| self.evidence.note_failure(now_ms, primary.0));
        }
        let late_ms = tick.config.group.request_timeout.as_secs_f32() * 1e3;
        tick.windows
            .iter()
            .for_each(|window| self.evidence.observe(now_ms, window, &step.members(), late_ms));
    }

    /// Why this node releases its share now, if it does.
    fn reason(&self, tick: &Tick<'_>) -> Option<String> {
        let (step, now_ms) = (&self.permit.step, tick.now.as_millis() as u64);
        let (faulty, seconds) = (step.faulty(), tick.config.adapt.protocol_window.as_secs());
        let own = match step.when {
            // Only a quorum that has the state may end a switch, so other members' votes are not a reason to
            // release the share.
            Trigger::Switched => {
                let class = tick.groups.catalog.named(&step.class)?;
                let has_switched =
                    tick.groups_of(class).all(|(group, _)| group.handover.has_entered(class.era.number));
                return has_switched.then(|| "all its replicas run the new protocol".into());
            }
            Trigger::ViewChanges => self.evidence.failed_primaries(now_ms, faulty).map(|count| {
                format!(
                    "{count} primaries have failed within {seconds} s, and at most {faulty} can be faulty"
                )
            }),
            Trigger::Calm => (self.evidence.is_calm(now_ms, faulty))
                .then(|| format!("for {seconds} s, at most {faulty} members have answered late")),
            Trigger::Threat => threat(tick, faulty),
        };
        let count = self.shares.len();
        own.or_else(|| {
            (faulty < count)
                .then(|| format!("{count} members have voted for it, so a correct one has evidence"))
        })
    }
}

/// Why the trigger `Threat` holds, if it does: a member is proven Byzantine, or more than f nodes see one
/// break the protocol. Scores that were posted to the admin endpoint do not count, because a faulty member
/// has the admin token.
fn threat(tick: &Tick<'_>, faulty: usize) -> Option<String> {
    let (facts, report) = (tick.host.status.facts(), tick.host.directory.detection().report());
    let proven = facts.convicted.iter().find(|it| tick.nodes.nodes().contains(NodeId(it.node)));
    // A suspect's cause is only the most common one among its observers, so count the observers that report
    // violations themselves.
    let observers = |node: u8| {
        let opinions =
            report.matrix.iter().filter(|row| row.observer.is_some()).flat_map(|row| &row.opinions);
        opinions
            .filter(|it| it.node == node && it.cause == Cause::Violations && THRESHOLD <= it.score)
            .count()
    };
    let accused = report.suspects.iter().find(|it| faulty < observers(it.node));
    proven.map(|it| format!("there is proof that node {} is Byzantine", tick.id(it.node))).or_else(|| {
        accused.map(|it| {
            format!("{} nodes see node {} break the protocol", observers(it.node), tick.id(it.node))
        })
    })
}
