//! `Resizer` changes the number of partitions or replicas of a class, by copying its keys into new groups.
//!
//! The phases are `Copying` (the old groups still serve), `Paused` (commands wait), `Frozen` (the last writes
//! are copied) and `Switched` (the new groups serve). The next step always follows from the catalog and the
//! nodes' reports, so another command can continue an interrupted resize. A *fence* makes a group refuse the
//! keys that it does not own in the current phase.

use super::catalog::Driver;
use super::nodes::ANSWER_WITHIN;
use super::settings::active_class;
use super::{Failure, Kind, PAUSE, with_retries};
use quorate_catalog::Catalog;
use quorate_catalog::change::ChangeError;
use quorate_catalog::resize::{Phase, Resize, Size};
use quorate_core::base::canary::{self, Canary};
use quorate_core::base::{GroupId, NodeId, NodeSet, SortedMap, level};
use quorate_core::wire::members::Membership;
use quorate_replica::groups::copies::{Copying, Report, StreamDigest};
use quorate_replica::sync::env;
use std::time::Duration;

/// The total number of attempts. After a failed copy, the next attempt starts with new groups.
const ATTEMPTS_MAX: usize = 3;
/// Clients are paused once a round of copying recent writes takes at most `ROUND_MS_AIM` milliseconds, or
/// after `ROUNDS_MAX` rounds.
const ROUND_MS_AIM: u64 = 100;
const ROUNDS_MAX: u64 = 12;
/// How long commands in flight get to finish. Later ones get `-TRYAGAIN`.
const DRAIN_WITHIN: Duration = Duration::from_secs(3);
/// How long a node that copies may be silent while clients are served.
const SILENCE_MAX: Duration = Duration::from_secs(5);
/// The old groups stay this long, for clients that are being sent a large value.
const RETIRE_AFTER: Duration = Duration::from_secs(2);
const PAUSED_POLL: Duration = Duration::from_millis(2);
const SHOW_EVERY: Duration = Duration::from_secs(1);

pub(super) struct Resizer<'a> {
    pub driver: &'a Driver,
    pub nodes: &'a Membership,
    pub level: u64,
    /// The newest committed catalog.
    pub catalog: &'a mut Catalog,
    /// The addresses that answered the last request. Only they are asked while clients are paused, so that a
    /// dead node does not lengthen the pause.
    pub answering: Vec<String>,
}

/// Refuses a change that a resize would lose or disturb.
pub fn check_not_resizing(catalog: &Catalog) -> Result<(), Failure> {
    let Some((class, resize)) = catalog.resizing().zip(catalog.resize()) else { return Ok(()) };
    let message = format!(
        "the {} of {} is unfinished; wait for it, or run `quorate ctl members resume` or `cancel`",
        resize.noun(),
        class.name
    );
    Err(Failure::new(Kind::ServerError, message))
}

impl Resizer<'_> {
    /// Resizes the class to `size`. With `None`, it only ends the resize in progress, by rolling it back if
    /// that is still possible.
    pub async fn run(&mut self, name: &str, size: Option<Size>) -> Result<(), Failure> {
        let (mut failures, nodes_changed, mut paused) =
            (Vec::<String>::new(), self.catalog.nodes_changed, None);
        let (mut longest_pause, first) = (Duration::ZERO, active_class(self.catalog, name)?.first_group);
        for _ in 0..32 * ATTEMPTS_MAX {
            let Some(resize) = self.catalog.resize().cloned() else {
                longest_pause = longest_pause.max(paused.take().map(env::since).unwrap_or_default());
                let class = active_class(self.catalog, name)?;
                if size.is_none() && class.first_group != first {
                    let message =
                        format!("the new groups of {name} had taken over, so nothing was taken back");
                    return Err(Failure::new(Kind::ServerError, message));
                }
                let Some(size) = size.filter(|size| !self.catalog.has_size(class, *size)) else {
                    self.driver.announce(self.catalog).await;
                    return Ok(());
                };
                if let Some(why) = failures.get(ATTEMPTS_MAX - 1) {
                    return Err(Failure::new(
                        Kind::Unhealthy,
                        format!("{name} is as it was, because the resize failed {ATTEMPTS_MAX} times: {why}"),
                    ));
                } else if self.catalog.nodes_changed != nodes_changed {
                    return Err(ChangeError::NodesChanged.into());
                }
                let next = self.catalog.begin_resize(class, size, self.nodes, self.level);
                self.publish(self.driver.deal(next.map_err(|why| Failure::new(Kind::ServerError, why))?)?)
                    .await?;
                continue;
            };
            if self.catalog.resizing().is_some_and(|class| class.name != name) {
                return check_not_resizing(self.catalog);
            }
            let back = (resize.phase == Phase::Frozen).then_some(Phase::Cancelled);
            let next = match resize.phase {
                Phase::Switched => {
                    let pause = paused.take().map(|since| {
                        format!(
                            "; commands waited for at most {} ms",
                            env::since(since).max(longest_pause).as_millis()
                        )
                    });
                    self.driver.progress(&format!("the new groups serve{}", pause.unwrap_or_default()));
                    self.driver.announce(self.catalog).await;
                    env::sleep(RETIRE_AFTER).await;
                    None
                }
                Phase::Cancelled => self.fence(resize.from.start).await.map(|()| None)?,
                _ if size.is_none() => back,
                Phase::Copying if resize.restore.is_some() => back,
                Phase::Frozen if resize.restore.is_some() => {
                    self.switch_restore().await?;
                    continue;
                }
                _ => self.advance(&resize).await.map(Some).unwrap_or_else(|why| {
                    self.driver.progress(&format!("taking the resize back: {why}"));
                    failures.push(why);
                    back
                }),
            };
            paused = if next == Some(Phase::Paused) { Some(env::now()) } else { paused };
            if !self.publish(self.catalog.with_phase(next)).await?
                && self.catalog.resize().is_none_or(|now| now.phase == Phase::Cancelled)
            {
                // Another command has ended the resize, perhaps in order to cancel it, so do not try again.
                failures.resize(ATTEMPTS_MAX, "another command has cancelled it".into());
            }
        }
        Err(super::contended())
    }

    /// Proposes `next`. Returns whether it was committed, and not another command's version.
    pub(super) async fn publish(&mut self, next: Catalog) -> Result<bool, Failure> {
        let (committed, has_won) =
            with_retries(self.driver.wait, || self.driver.commit(self.catalog, next.clone())).await?;
        *self.catalog = committed;
        Ok(has_won)
    }

    /// Fences the old groups, and switches to the restored ones. The nodes may be doing this themselves, so a
    /// failure does not roll the restore back.
    async fn switch_restore(&mut self) -> Result<(), Failure> {
        let (driver, version) = (self.driver, self.catalog.version);
        let old = self.catalog.resize().map_or(0, |resize| resize.from.start);
        match self.fence(old).await {
            Ok(()) => self.publish(self.catalog.with_phase(Some(Phase::Switched))).await.map(drop),
            Err(why) => {
                *self.catalog = with_retries(driver.wait, || driver.refresh(self.catalog)).await?;
                if version < self.catalog.version { Ok(()) } else { Err(why) }
            }
        }
    }

    /// Does the work of a phase, and returns the next.
    async fn advance(&mut self, resize: &Resize) -> Result<Phase, String> {
        match resize.phase {
            Phase::Copying => {
                self.fence(resize.to.start).await.map_err(|why| why.message)?;
                self.begin_copies(resize).await?;
                self.await_copies(resize, |copy| {
                    ROUNDS_MAX <= copy.rounds || 0 < copy.rounds && copy.round_ms <= ROUND_MS_AIM
                })
                .await?;
                Ok(Phase::Paused)
            }
            Phase::Paused => {
                let all_have_paused = async || self.ask(false).await.iter().all(|it| it.has_paused);
                env::wait_until(DRAIN_WITHIN, PAUSED_POLL, all_have_paused).await;
                Ok(Phase::Frozen)
            }
            _ if canary::on(Canary::ResizeWithoutFreeze) => Ok(Phase::Switched),
            _ => {
                self.fence(resize.from.start).await.map_err(|why| why.message)?;
                self.await_copies(resize, |copy| copy.is_done).await?;
                self.compare_digests(resize).await.map(|()| Phase::Switched)
            }
        }
    }

    /// Makes the groups of a class install the fences that the catalog now prescribes. `class` is the id of
    /// its first group.
    pub(super) async fn fence(&self, class: u32) -> Result<(), Failure> {
        let path = &format!("/catalog/resize?fence={class}");
        with_retries(self.driver.wait, || self.driver.step(path, self.catalog.encode(), &[])).await.map(drop)
    }

    /// The reports of all nodes, or of those that answered last, in the order of `answering`.
    async fn ask_whole(&mut self, asks_all: bool) -> Vec<Report> {
        let addresses = if asks_all { self.driver.addresses.clone() } else { self.answering.clone() };
        let reports = env::join_all(addresses.iter().map(|address| self.post(address, String::new()))).await;
        let (answering, reports) =
            addresses.into_iter().zip(reports).filter_map(|(address, it)| Some((address, it?))).unzip();
        self.answering = answering;
        reports
    }

    /// Like `ask_whole`, with only the copies that nodes send and may send.
    pub(super) async fn ask(&mut self, asks_all: bool) -> Vec<Report> {
        let mut reports = self.ask_whole(asks_all).await;
        for (address, report) in self.answering.iter().zip(&mut reports) {
            report.copies.retain(|copy| !copy.is_check && self.may_copy(address));
        }
        reports
    }

    /// Whether all replicas compute the copy, so that the node that sends it is not trusted.
    fn is_checked(&self) -> bool {
        level::V6 <= self.level
            && self.catalog.resizing().is_some_and(|class| self.catalog.is_guarded(class.first_group))
    }

    /// The node at an admin address, which it could misstate in its report.
    fn node_at(&self, address: &str) -> Option<NodeId> {
        self.nodes.members.iter().find(|it| it.admin == address).map(|it| it.id)
    }

    /// Waits until, for each old group and each new one that shares keys with it, more than f replicas of the new
    /// group have received the pieces that more than f replicas of the old group have computed.
    async fn compare_digests(&mut self, resize: &Resize) -> Result<(), String> {
        if !self.is_checked() || canary::on(Canary::ResizeUnverified) {
            return Ok(());
        }
        let (old, new) = self
            .catalog
            .whole_of(resize.from.start)
            .zip(self.catalog.whole_of(resize.to.start))
            .expect("the resize is valid");
        let targets = |from: GroupId| {
            new.group_of_slot(*old.slots(from).start()).0..=new.group_of_slot(*old.slots(from).end()).0
        };
        let mut open =
            Vec::from_iter(old.groups().flat_map(|from| targets(from).map(move |to| (from.0, to))));
        let began = env::now();
        loop {
            let reports = self.ask_whole(false).await;
            let is_vouched = |group: u32, says: &dyn Fn(&Report) -> bool| {
                let members = self.catalog.members_of(
                    self.catalog.class_of(GroupId(group)).expect("the resize is valid"),
                    self.nodes,
                );
                let nodes = self
                    .answering
                    .iter()
                    .zip(&reports)
                    .filter(|(_, report)| says(report))
                    .filter_map(|(address, _)| self.node_at(address));
                usize::from(members.faulty) < NodeSet::from_iter(nodes).and(members.voters()).len()
            };
            let is_agreed = |stream: &StreamDigest| {
                is_vouched(stream.to, &|it| it.imported.contains(stream))
                    && is_vouched(stream.from, &|it| {
                        it.copies.iter().any(|copy| copy.digests.contains(stream))
                    })
            };
            let streams =
                || reports.iter().flat_map(|it| it.imported.iter().take(resize.from.len() + resize.to.len()));
            open.retain(|pair| {
                !streams().any(|stream| (stream.from, stream.to) == *pair && is_agreed(stream))
            });
            match open.first() {
                None => return Ok(()),
                Some((from, to)) if DRAIN_WITHIN < env::since(began) => {
                    return Err(format!(
                        "too few replicas confirm that group {to} has received the keys of group {from}; a node is faulty or has restarted"
                    ));
                }
                Some(_) => env::sleep(PAUSED_POLL).await,
            }
        }
    }

    /// Whether the node at `address` may copy the class under the zero-trust policy. The node is identified
    /// by its address, because it could claim the id of another node.
    fn may_copy(&self, address: &str) -> bool {
        let is_guarded =
            self.catalog.resizing().is_some_and(|class| self.catalog.is_guarded(class.first_group));
        self.catalog.policy().filter(|_| is_guarded).is_none_or(|policy| {
            self.node_at(address).is_some_and(|node| policy.writers.copiers.contains(node))
        })
    }

    async fn post(&self, address: &str, query: String) -> Option<Report> {
        let (path, body) = (format!("/catalog/resize{query}"), self.catalog.encode());
        serde_json::from_value(self.driver.post(address, &path, &body, ANSWER_WITHIN).await.ok()?).ok()
    }

    /// Assigns each old group that no node is copying yet to one of its members, preferring those with the
    /// fewest assignments.
    async fn begin_copies(&mut self, resize: &Resize) -> Result<(), String> {
        let reports = self.ask(true).await;
        let mut orders = vec![Vec::new(); reports.len()];
        for id in resize
            .from
            .clone()
            .filter(|id| !reports.iter().flat_map(|it| &it.copies).any(|copy| copy.group == *id))
        {
            let members = self
                .catalog
                .members_of(self.catalog.class_of(GroupId(id)).expect("the resize is valid"), self.nodes);
            let has_data = |at: &usize| {
                members.voters().without(members.witnesses).iter().any(|it| it == NodeId(reports[*at].node))
            };
            // The catalog version differs in each attempt, so each attempt starts with another node.
            let rank =
                |at: &usize| (orders[*at].len(), (*at + self.catalog.version as usize / 2) % reports.len());
            let at = (0..reports.len())
                .filter(|at| has_data(at) && self.may_copy(&self.answering[*at]))
                .min_by_key(rank)
                .ok_or(format!("no member of group {id} answers"))?;
            orders[at].push(id.to_string());
        }
        let query = |(address, ids): (&String, &Vec<String>)| {
            let leader = self.node_at(address).filter(|_| self.is_checked());
            format!("?copy={}{}", ids.join(","), leader.map_or_default(|node| format!("&by={node}")))
        };
        let orders = Vec::from_iter(
            self.answering.iter().zip(&orders).filter(|(_, ids)| !ids.is_empty()).map(|it| (it.0, query(it))),
        );
        // The other replicas must wait for a copy's first marker before its node sends that.
        for (leader, query) in orders.iter().filter(|_| self.is_checked()) {
            env::join_all(
                self.answering
                    .iter()
                    .filter(|it| it != leader)
                    .map(|address| self.post(address, query.clone())),
            )
            .await;
        }
        env::join_all(orders.iter().map(|(address, query)| self.post(address, query.clone()))).await;
        Ok(())
    }

    /// Polls the nodes until the copy of every old group `is_ready`. Fails if a copy reports an error, or its
    /// node stops answering.
    async fn await_copies(&mut self, resize: &Resize, is_ready: fn(&Copying) -> bool) -> Result<(), String> {
        let (is_serving, mut last_seen, mut shown) = (resize.phase == Phase::Copying, env::now(), env::now());
        loop {
            let reports = self.ask(is_serving).await;
            let all = reports
                .iter()
                .flat_map(|report| report.copies.iter().map(|copy| (copy.group, (report.node, copy))));
            let copies: SortedMap<u32, (u8, &Copying)> = all.collect();
            if let Some((node, copy, why)) =
                copies.values().find_map(|(node, it)| Some((node, it, it.error.as_ref()?)))
            {
                return Err(format!("node {node} cannot copy group {}: {why}", copy.group));
            }
            match resize.from.clone().find(|id| !copies.contains_key(id)) {
                None if copies.values().all(|(_, copy)| is_ready(copy)) => return Ok(()),
                None => last_seen = env::now(),
                Some(_) if is_serving && env::since(last_seen) < SILENCE_MAX => {}
                Some(id) => return Err(format!("the node that copies group {id} has stopped")),
            }
            if SHOW_EVERY <= env::since(shown) {
                let sum = |of: fn(&Copying) -> u64| {
                    copies.values().fold(0_u64, |sum, (_, copy)| sum.saturating_add(of(copy)))
                };
                let percent = sum(|copy| copy.percent.into()) / resize.from.len() as u64;
                self.driver.progress(&format!(
                    "copied {percent} % of the keys, {} MiB with later writes",
                    sum(|copy| copy.bytes) >> 20
                ));
                shown = env::now();
            }
            env::sleep(if is_serving { 2 * PAUSE } else { PAUSED_POLL }).await;
        }
    }
}
