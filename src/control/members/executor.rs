//! [`Executor`] carries out the steps of a planned cluster change, in order.
//!
//! An operation is a change of one node that is recorded in the catalog while it is in progress. Several
//! executors may safely work on the same operation: catalog versions are published by compare-and-set, each
//! request to group 1 names its epoch, and an executor stops when the record of its operation is gone.

use super::balance::spread_leaders;
use super::catalog::Driver;
use super::edit::Rules;
use super::editor::{Editor, View};
use super::mover::{Mover, stages_max};
use super::observe::queued_writes;
use super::planner::{Observed, Plan, Step};
use super::remote::Remote;
use super::resize::Resizer;
use super::settings::await_quota;
use super::stages::withdrawn;
use super::{
    Control, Failure, Kind, Operator, Options, PAUSE, Request, Stopped, contended, nodes, rekey, with_retries,
};
use quorate_catalog::Catalog;
use quorate_catalog::operation::{Joiner, NodeChange};
use quorate_consensus::bft::{EpochCertificate, Vote};
use quorate_core::base::Arrange;
use quorate_core::base::canary::{self, Canary};
use quorate_core::wire::members::{MemberId, Membership};
use quorate_replica::identity::members::plan::{has_joined, has_left, is_member};
use quorate_replica::sync::env::{self, Client};
use quorate_runtime::http::client::{ClientError, HTTP_TIMEOUT};
use serde_json::Value;
use std::sync::Arc;
use std::time::Duration;

/// How long a node that is being removed gets to answer its last clients.
const LEAVE_WITHIN: Duration = Duration::from_secs(5);

pub(super) enum Ended {
    Complete,
    /// The catalog changed before the plan was recorded, so nothing was done.
    Outdated,
}

pub(super) struct Executor<'a> {
    control: &'a Control<'a>,
    remote: &'a Remote<'a>,
    operator: Option<Arc<dyn Operator>>,
    observed: &'a Observed,
    force: bool,
    /// The request's new node. It becomes `None` once the contents of its charter file have been passed to
    /// the caller.
    joiner: Option<&'a Joiner>,
    request: &'a Request,
    /// Whether a step that may change the cluster has been started.
    has_begun: bool,
    pub view: View,
    /// The newest committed catalog that this executor has seen.
    pub catalog: Catalog,
}

impl<'a> Executor<'a> {
    pub fn new(
        control: &'a Control<'a>,
        remote: &'a Remote<'a>,
        operator: Option<Arc<dyn Operator>>,
        (observed, view): (&'a Observed, View),
        (request, options): (&'a Request, &Options),
    ) -> Result<Executor<'a>, Failure> {
        let (catalog, force) = (observed.catalog.clone(), options.force);
        let executor = Executor {
            control,
            remote,
            operator,
            observed,
            force,
            joiner: request.joiner(),
            request,
            has_begun: false,
            view,
            catalog,
        };
        executor.driver().believe(observed.catalog.clone())?;
        Ok(executor)
    }

    pub async fn run(&mut self, plan: &Plan) -> Result<Ended, Stopped> {
        self.hand_out_charter()?;
        for (at, step) in plan.steps.iter().enumerate() {
            let end = plan.steps[at..].iter().find(|it| matches!(it, Step::Record(_) | Step::Finish(_)));
            let operation = if let Some(Step::Finish(change)) = end { Some(change) } else { None };
            let failure = match Box::pin(self.take(step, operation, plan)).await {
                Ok(Ended::Complete) => continue,
                Ok(Ended::Outdated) => return Ok(Ended::Outdated),
                Err(failure) => failure,
            };
            let cure = match operation {
                Some(change) if !self.has_record(change) => {
                    self.view = self.editor(None).settled().await.map_err(Stopped::midway)?;
                    if is_complete(change, &self.view.membership) {
                        continue;
                    }
                    String::new()
                }
                Some(change) => format!(
                    "; {change} is unfinished, so repeat the command to continue, or see `quorate ctl status`"
                ),
                None if self.has_begun && failure.kind == Kind::Unknown => {
                    "; repeat the command to continue".into()
                }
                None => String::new(),
            };
            let is_late_refusal = canary::on(Canary::ChangeBeforeCheck) && matches!(step, Step::Classes(..));
            let failure = Failure::new(failure.kind, failure.message + &cure);
            return Err(Stopped { failure, has_begun: self.has_begun && !is_late_refusal });
        }
        self.hand_out_charter().map_err(Stopped::midway)?;
        Ok(Ended::Complete)
    }

    /// Carries out one step. `operation` is the recorded operation that the step belongs to, if any.
    async fn take(
        &mut self,
        step: &Step,
        operation: Option<&NodeChange>,
        plan: &Plan,
    ) -> Result<Ended, Failure> {
        let (driver, wait) = (self.driver(), self.control.wait);
        if let Some(change) = operation {
            if matches!(step, Step::Members(..) | Step::Release { .. }) {
                self.catalog = with_retries(wait, || driver.refresh(&self.catalog)).await?;
            }
            self.has_record(change).then_some(()).ok_or_else(|| withdrawn(change))?;
        }
        if !matches!(step, Step::Check(_) | Step::HandOver(_)) {
            self.has_begun = true;
            driver.progress(&step.to_string());
        }
        match step {
            Step::Check(edit) => self.view = self.editor(None).check(edit).await?,
            Step::HandOver(new) => self.hand_over(new).await?,
            Step::Record(operations) => {
                let next = self.catalog.with_operations(operations.clone());
                let (committed, has_won) =
                    with_retries(wait, || driver.commit(&self.catalog, next.clone())).await?;
                // An earlier attempt whose answer was lost may have committed the record.
                if !has_won && committed.sections.operations != *operations {
                    return Ok(Ended::Outdated);
                }
                self.catalog = committed;
                driver.announce(&self.catalog).await;
            }
            Step::Members(edit, faulty) => {
                self.view = self.editor(*faulty).commit(edit).await?;
                self.hand_out_charter()?;
            }
            Step::Classes(moves, _) => {
                self.print_charter_hint(operation);
                let mover = Mover {
                    driver: &driver,
                    config: self.remote.config,
                    nodes: &self.view.membership,
                    up: plan.up,
                };
                mover.run(moves, &mut self.catalog).await?;
            }
            Step::Release { node, accepts_loss } => self.release(*node, *accepts_loss).await?,
            Step::Trust(change) => change.commit(&driver, &mut self.catalog).await?,
            Step::Set(setting) => setting.commit(&driver, &mut self.catalog).await?,
            Step::AwaitQuota(name, replicas) => await_quota(&driver, &self.catalog, name, *replicas).await?,
            Step::Resize(name, size) => self.resizer(&driver).run(name, *size).await?,
            Step::Restore(_) => {
                let Request::Restore(backup) = self.request else {
                    unreachable!("only a restore has this step")
                };
                self.resizer(&driver).restore(backup, plan.up).await?
            }
            Step::SpreadLeaders => driver.progress(
                &spread_leaders(&self.view.membership, plan.up, &|address| self.client(address)).await,
            ),
            Step::Finish(change) => self.finish(&driver, change).await?,
            Step::MakeKeys(_) | Step::Switch(..) | Step::Drain { .. } => {
                unreachable!("`Control::submit` takes this step")
            }
        }
        Ok(Ended::Complete)
    }

    fn resizer<'r>(&'r mut self, driver: &'r Driver) -> Resizer<'r> {
        let (nodes, level, answering) =
            (&self.view.membership, self.observed.level, driver.addresses.clone());
        Resizer { driver, nodes, level, catalog: &mut self.catalog, answering }
    }

    /// Removes the operation's record from the catalog.
    async fn finish(&mut self, driver: &Driver, change: &NodeChange) -> Result<(), Failure> {
        for _ in 0..stages_max(&self.catalog) {
            if !self.has_record(change) {
                driver.announce(&self.catalog).await;
                return Ok(());
            }
            let others = self.catalog.sections.operations.iter().filter(|it| it.change != *change);
            let next = self.catalog.with_operations(others.cloned().collect());
            self.catalog = with_retries(driver.wait, || driver.commit(&self.catalog, next.clone())).await?.0;
        }
        Err(contended())
    }

    /// Sends the signed catalog to a new node, and waits until the node has stored it. This must happen
    /// before the node is added, because a node without it would accept a forged catalog from a faulty
    /// member.
    async fn hand_over(&self, new: &Joiner) -> Result<(), Failure> {
        let (client, started, mut has_reported) = (self.client(&new.member.admin), env::now(), false);
        while self.catalog.signature.is_some() {
            match client.post_body("/catalog/adopt?durable", &self.catalog.encode()).await {
                Ok(_) => break,
                Err(ClientError::Connect { .. } | ClientError::Refused { status: 503, .. })
                    if env::since(started) < self.control.wait => {}
                Err(error) => {
                    let message =
                        format!("node {} must store the signed catalog before it is added: {error}", new.id);
                    return Err(Failure::new(Failure::from(error).kind, message));
                }
            }
            if !std::mem::replace(&mut has_reported, true) {
                let (id, advice) = (new.id, self.remote.how_to_start);
                (self.control.progress)(&format!(
                    "waiting until node {id} has stored the signed catalog; {advice}"
                ));
            }
            env::sleep(PAUSE).await;
        }
        // Also send the membership, because a spare may have missed many key rotations while it waited. A
        // node that is not running gets the members from its charter file.
        if 0 < self.view.membership.epoch {
            let _ = rekey::hand_over(&new.member.admin, &self.view.membership, &self.control.access).await;
        }
        Ok(())
    }

    /// Tells the operator how to write the new node's charter file when an operation is resumed, because only
    /// the original command knows the file's path.
    fn print_charter_hint(&self, operation: Option<&NodeChange>) {
        if let Some(new) = operation.and_then(NodeChange::joiner)
            && matches!(self.request, Request::Resume)
            && !self.remote.rules.protocol.has_learners()
        {
            (self.control.progress)(&format!(
                "if node {} lacks its node.charter_file, write that with `quorate ctl members charter --to FILE`",
                new.id
            ));
        }
    }

    /// Once the new node is a member, gives the caller the contents of its *charter file*, from which the
    /// node learns the members when it starts.
    fn hand_out_charter(&mut self) -> Result<(), Failure> {
        let View { membership: now, certificates, .. } = &self.view;
        let joined = self.joiner.take_if(|new| has_joined(new.id, &new.member, now));
        let Some((new, admitted)) = joined.zip(self.control.admitted) else { return Ok(()) };
        if !self.remote.rules.protocol.has_learners() {
            admitted(certificates, None)?;
            if !self.observed.has_one_group() {
                let (id, advice) = (new.id, self.remote.how_to_start);
                (self.control.progress)(&format!(
                    "node {id} is a member of group 1; if it is not running, {advice}"
                ));
            }
        } else if now.learners.contains(new.member.id) {
            // Only a learner gets the file, because a node does not vote until its log has reached the
            // membership in it.
            let catalog = Some(&self.catalog).filter(|catalog| catalog.signature.is_some());
            admitted(&[EpochCertificate::unsigned(Vote::default(), now.clone())], catalog)?;
        }
        Ok(())
    }

    /// Waits until a leaving node has run its queued writes and answered its last clients. The node may have
    /// queued writes since the plan was made, and may queue more while it answers those clients.
    async fn release(&self, id: MemberId, accepts_loss: bool) -> Result<(), Failure> {
        let Ok(member) = rekey::member(id, &self.view.membership) else { return Ok(()) };
        let (client, mut asked, started) = (self.client(&member.admin), None, env::now());
        let mut has_left = !self.remote.rules.protocol.has_learners();
        while let Some(status) =
            nodes::ask(&member.admin, "/statusz", self.remote.config, &self.control.access).await
        {
            match queued_writes(&status) {
                count if 0 < count && !accepts_loss && self.control.wait <= env::since(started) => {
                    let message = format!(
                        "node {id} holds {count} queued writes that have not run; reconnect or restart it, or pass --accept-data-loss to risk them"
                    );
                    return Err(Failure::new(Kind::Unhealthy, message));
                }
                1.. if !accepts_loss => (),
                _ if has_left || LEAVE_WITHIN <= env::since(*asked.get_or_insert_with(env::now)) => break,
                _ => {
                    has_left = match client.post(&format!("/members/leave?id={id}")).await {
                        Ok(reply) => {
                            !serde_json::from_str(&reply.body).is_ok_and(|it: Value| it["connections"] != 0)
                        }
                        // 503 means that the node has not learned of its demotion yet.
                        Err(error) => !matches!(error, ClientError::Refused { status: 503, .. }),
                    }
                }
            }
            env::sleep(PAUSE).await;
        }
        Ok(())
    }

    fn has_record(&self, change: &NodeChange) -> bool {
        self.catalog.sections.operations.iter().any(|operation| operation.change == *change)
    }

    fn editor(&self, faulty: Option<u8>) -> Editor<'_, Remote<'_>> {
        let rules = Rules { faulty, force: self.force, ..self.remote.rules };
        Editor { rules, ..self.control.editor(self.remote, self.operator.as_deref()) }
    }

    /// Returns a driver for the current members, with the members that are most likely to answer first.
    fn driver(&self) -> Driver {
        let (now, Control { access, wait, progress, .. }) = (&self.view.membership, self.control);
        let serving = now.voters().without(now.witnesses).and(self.observed.up());
        let mut members: Vec<_> = now.members.iter().collect();
        members.arrange_by_key(|member| !serving.contains(member.id));
        let mut addresses = Vec::new();
        for member in members {
            let address = self.observed.addresses.get(&member.id).unwrap_or(&member.admin);
            if !address.is_empty()
                && !addresses.contains(address)
                && self.control.lost.as_ref() != Some(address)
            {
                addresses.push(address.clone());
            }
        }
        let needed = if self.operator.is_some() { (now.members.len() - 1) / 3 + 1 } else { 1 };
        let (access, operator) = (access.clone(), self.operator.clone());
        Driver {
            addresses,
            nodes: now.nodes(),
            needed,
            access,
            was_signed: operator.is_some(),
            operator,
            wait: *wait,
            progress: *progress,
            answered: Default::default(),
        }
    }

    fn client(&self, address: &str) -> Client {
        Client::new(address, HTTP_TIMEOUT, &self.control.access)
    }
}

/// Whether an operation whose record is gone was finished by another executor, and not cancelled.
fn is_complete(change: &NodeChange, now: &Membership) -> bool {
    match change {
        NodeChange::Add(new, role) => is_member(new.id, now) && now.role_of(new.member.id) == Some(*role),
        NodeChange::Promote(id) => now.voters().contains(id.position()),
        NodeChange::Remove(id) => has_left(*id, now),
        NodeChange::Replace(old, new) => has_left(*old, now) && is_member(new.id, now),
        NodeChange::Rekey(keys) => now.members.iter().any(|member| member.key == keys.key),
    }
}
