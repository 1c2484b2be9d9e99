//! [`Control`] is the entry point for changing a cluster. It observes the nodes, plans the change, and gives
//! the plan to the executor.

use super::catalog::Driver;
use super::editor::{Editor, Group, View};
use super::executor::{Ended, Executor};
use super::nodes::{ANSWER_WITHIN, admins};
use super::operator::Rotating;
use super::planner::{self, Observed, Plan, Step};
use super::remote::Remote;
use super::settings::Setting;
use super::survey::{Survey, Target};
use super::{
    Edit, Failure, Kind, Operator, Options, Outcome, PAUSE, Progress, Request, Signer, Stopped, Trust,
    contended, rekey,
};
use quorate_catalog::Catalog;
use quorate_catalog::operation::{Joiner, NewKeys};
use quorate_catalog::resize::Phase;
use quorate_consensus::bft::EpochCertificate;
use quorate_core::wire::members::{MemberRole, Membership};
use quorate_replica::identity::members::has_learners;
use quorate_replica::identity::members::plan::has_joined;
use quorate_replica::sync::env::{self, Client};
use quorate_runtime::config::Resolved;
use quorate_runtime::config::units::show_size;
use quorate_runtime::http::client::Access;
use serde_json::Value;
use std::sync::Arc;
use std::time::Duration;

/// A plan is refused for a lack of nodes only when that has lasted this long, because peer connections take a
/// moment after a start or a key rotation.
const REFUSAL_AFTER: Duration = Duration::from_secs(2);
/// How often a change is planned again because another command has changed the catalog.
const PLANS_MAX: usize = 8;

/// Receives the content of a new node's *charter file*, from which the node learns the members when it
/// starts.
pub type Admitted<'a> = &'a dyn Fn(&[EpochCertificate], Option<&Catalog>) -> Result<(), Failure>;

/// The means to change a cluster.
#[derive(Clone)]
pub struct Control<'a> {
    /// The configuration of any node. Only a switch and a drain work without one.
    pub config: Option<&'a Resolved>,
    /// Admin endpoints, each of a different node. If there are none, they are found from `config`.
    pub endpoints: &'a [String],
    /// Includes the admin token.
    pub access: Access,
    /// Signs what needs the operator's signature.
    pub signer: Signer<'a>,
    /// How long to wait without progress.
    pub wait: Duration,
    /// Receives the progress lines.
    pub progress: Progress,
    /// The admin address of a node that is never asked, and counts as down.
    pub lost: Option<String>,
    /// Called once the request's new node has become a member.
    pub admitted: Option<Admitted<'a>>,
}

impl<'a> Control<'a> {
    /// Creates a `Control` without the operator's key, and without progress reports.
    pub fn new(config: &'a Resolved, access: Access, wait: Duration) -> Control<'a> {
        Control { config: Some(config), ..Control::at(&[], access, wait) }
    }

    /// Like `new`, but with admin endpoints instead of a configuration.
    pub fn at(endpoints: &'a [String], access: Access, wait: Duration) -> Control<'a> {
        Control {
            config: None,
            endpoints,
            access,
            signer: Signer::None,
            wait,
            progress: |_| {},
            lost: None,
            admitted: None,
        }
    }

    /// Plans a request, and carries it out. A request that was interrupted continues when it is submitted again.
    pub async fn submit(&self, request: &Request, options: &Options) -> Result<Outcome, Stopped> {
        match request {
            Request::Switch(name, protocol) => Box::pin(self.switch(name, *protocol, options)).await,
            Request::Drain { node, undo } => Box::pin(self.drain(*node, *undo, options)).await,
            Request::Edit(Edit::Readdress(moved)) => Box::pin(self.readdress(moved, options)).await,
            Request::Trust(Trust::Enable(_)) => {
                Box::pin(self.prepare_signatures(options)).await?;
                Box::pin(self.change(request, options)).await
            }
            _ => Box::pin(self.change(request, options)).await,
        }
    }

    /// Does for the first policy of an unsigned catalog what the first Byzantine-tolerant class would do.
    async fn prepare_signatures(&self, options: &Options) -> Result<(), Failure> {
        let target =
            Target { addresses: &self.addresses().await?, config: self.config, access: &self.access };
        if !Survey::take(&target, false, self.wait).await?.is_signed {
            let survey = Survey::take(&target, true, self.wait).await?;
            if !options.dry_run {
                self.catalog_driver(&survey).await?;
            }
        }
        Ok(())
    }

    /// Plans and executes a request, and plans again if another command changes the catalog first.
    pub(super) async fn change(&self, request: &Request, options: &Options) -> Result<Outcome, Stopped> {
        planner::check_supported(self.config()?.group.protocol.capabilities(), request, options)?;
        let mut remote = Remote::connect(self).await?;
        remote.how_to_start = options.how_to_start.as_deref().unwrap_or(remote.how_to_start);
        for _ in 0..PLANS_MAX {
            let (mut observed, view, mut plan) = match self.plan(&remote, request, options).await {
                Err(why) if !options.dry_run => {
                    return Err(self.hand_out_charter_if_joined(&remote, request, why).await.into());
                }
                planned => planned?,
            };
            if let Request::Organisations(all) = request
                && plan.steps.iter().any(|step| matches!(step, Step::Set(Setting::BeginRotation(..))))
            {
                self.check_delegates(all, &observed.catalog, &view.membership).await?;
            }
            if options.dry_run {
                let (View { membership, certificates, .. }, catalog) = (view, Some(observed.catalog));
                return Ok(Outcome { plan, membership, certificates, catalog, ..Outcome::default() });
            }
            let is_signed = remote.needs_signature
                || observed.catalog.needs_signature(&observed.catalog)
                || matches!(request, Request::Trust(_));
            let operator = match request {
                _ if plan.steps.is_empty() => None,
                Request::RotateOperator(new) => {
                    let old = self.outgoing(&remote, &observed.catalog)?;
                    Some(Arc::new(Rotating { old, new: (**new).clone() }) as Arc<dyn Operator>)
                }
                Request::Organisations(_) => Some(self.outgoing(&remote, &observed.catalog)?),
                _ => is_signed.then(|| self.operator_of(&remote)).transpose()?,
            };
            if let Some(&Step::MakeKeys(id)) = plan.steps.first() {
                let old = rekey::member(id, &view.membership)?;
                let new = rekey::with_next_keys(id, old, &self.access).await?;
                observed.next_keys =
                    Some(NewKeys { id, old: old.key, key: new.key, signing_key: new.signing_key });
                plan = planner::plan(&observed, request, options)?;
            }
            let mut executor = Executor::new(self, &remote, operator, (&observed, view), (request, options))?;
            if let Ended::Complete = executor.run(&plan).await? {
                let Executor { view: View { membership, certificates, .. }, catalog, .. } = executor;
                let summary = summary(request, &observed, (&membership, &catalog), remote.how_to_start);
                return Ok(Outcome {
                    plan,
                    membership,
                    certificates,
                    catalog: Some(catalog),
                    summary,
                    unreached: Vec::new(),
                });
            }
        }
        Err(contended().into())
    }

    /// After planning has failed, passes on the contents of the charter file for a node that an interrupted
    /// command has already added. That node is a voter, so the quorum that the plan needs may depend on
    /// starting it.
    async fn hand_out_charter_if_joined(
        &self,
        remote: &Remote<'_>,
        request: &Request,
        why: Failure,
    ) -> Failure {
        let Some((new, admitted)) = request.joiner().zip(self.admitted) else { return why };
        if remote.rules.protocol.has_learners() {
            return why;
        }
        let Ok(view) = remote.view(None).await else { return why };
        if !has_joined(new.id, &new.member, &view.membership) {
            return why;
        }
        admitted(&view.certificates, None).err().unwrap_or_else(|| {
            let (id, advice) = (new.id, remote.how_to_start);
            let cure = format!(
                "; node {id} is a member already, so if it is not running, {advice}, and repeat the command"
            );
            Failure::new(why.kind, why.message + &cure)
        })
    }

    pub(super) async fn plan(
        &self,
        remote: &Remote<'_>,
        request: &Request,
        options: &Options,
    ) -> Result<(Observed, View, Plan), Failure> {
        let mut refused = None;
        loop {
            let (observed, view) = self.observe(remote, request).await?;
            match planner::plan(&observed, request, options) {
                Err(why)
                    if why.kind == Kind::Unhealthy
                        && env::since(*refused.get_or_insert_with(env::now)) < REFUSAL_AFTER =>
                {
                    env::sleep(5 * PAUSE).await
                }
                plan => return Ok((observed, view, plan?)),
            }
        }
    }

    /// The members of group 1, verified where they are signed.
    pub async fn members(&self) -> Result<Membership, Failure> {
        Ok(Remote::connect(self).await?.membership())
    }

    /// Loads the operator, and checks that its key is the cluster's current operator key.
    pub async fn operator(&self) -> Result<Arc<dyn Operator>, Failure> {
        self.operator_of(&Remote::connect(self).await?)
    }

    fn operator_of(&self, remote: &Remote<'_>) -> Result<Arc<dyn Operator>, Failure> {
        let Membership { epoch, operator, .. } = remote.membership();
        match remote.rules.protocol.has_learners() {
            true => self.signer.load(remote.rules.operator, "the cluster's operator key"),
            false => self.signer.load(Some(operator), &format!("the operator key of epoch {epoch}")),
        }
    }

    /// Loads the operator key that a rotation replaces.
    fn outgoing(&self, remote: &Remote<'_>, catalog: &Catalog) -> Result<Arc<dyn Operator>, Failure> {
        match &catalog.sections.rotations.pending {
            // Group 1 may have the new key already.
            Some(pending) => {
                self.signer.load(Some(pending.old), "the key that the unfinished rotation replaces")
            }
            None => self.operator_of(remote),
        }
    }

    /// Returns a driver that publishes the catalog versions of a change that starts from `survey`.
    pub async fn catalog_driver(&self, survey: &Survey) -> Result<Driver, Failure> {
        let mut driver = Driver::new(survey, self.access.clone(), None, self.wait, self.progress);
        if survey.is_signed {
            let operator = self.signer.load(survey.cluster.operator, "the cluster's operator key")?;
            self.countersign(&*operator).await?;
            driver.operator = Some(operator);
        }
        Ok(driver)
    }

    /// Has the operator sign the current membership. From the first signed version of the catalog on, nodes
    /// accept only signed memberships.
    pub(super) async fn countersign(&self, operator: &dyn Operator) -> Result<(), Failure> {
        if self.config.is_none() {
            for address in self.endpoints {
                let reply = Client::reader(address, ANSWER_WITHIN, &self.access).get("/members").await.ok();
                let answer: Value =
                    reply.and_then(|it| serde_json::from_str(&it.body).ok()).unwrap_or_default();
                if answer["needs_signature"] == false && answer["epoch"] != 0 {
                    let message = "the cluster's nodes have changed, and this change must sign them; pass --config FILE";
                    return Err(Failure::usage(message));
                }
            }
        } else if self.config.is_some_and(has_learners) {
            let mut remote = Remote::connect(self).await?;
            remote.rules.operator = Some(operator.public());
            if !remote.needs_signature && !remote.rules.is_approved(&remote.membership()) {
                (self.progress)(&Edit::Countersign.to_string());
                self.editor(&remote, Some(operator)).commit(&Edit::Countersign).await?;
            }
        }
        Ok(())
    }

    pub(super) fn editor<'e>(
        &self,
        group: &'e Remote<'e>,
        operator: Option<&'e dyn Operator>,
    ) -> Editor<'e, Remote<'e>> {
        Editor { group, rules: group.rules, operator, wait: self.wait, progress: self.progress }
    }

    pub(crate) fn config(&self) -> Result<&'a Resolved, Failure> {
        self.config
            .ok_or_else(|| Failure::usage("this change needs a node's configuration; pass --config FILE"))
    }

    /// Returns the given endpoints, or the members' admin addresses if none were given.
    pub(crate) async fn addresses(&self) -> Result<Vec<String>, Failure> {
        match self.endpoints {
            [] => Ok(self.askable(admins(&self.members().await?))),
            given => Ok(given.to_vec()),
        }
    }

    /// Leaves out the address of the `lost` node.
    pub(crate) fn askable(&self, addresses: impl Iterator<Item = String>) -> Vec<String> {
        addresses.filter(|address| self.lost.as_ref() != Some(address)).collect()
    }
}

fn summary(
    request: &Request,
    before: &Observed,
    (now, catalog): (&Membership, &Catalog),
    how_to_start: &str,
) -> String {
    let (has_learners, unfinished) = (before.rules.protocol.has_learners(), before.catalog.unfinished());
    match request {
        Request::Add(new, _) | Request::Replace(_, new) if !has_learners => match before.has_one_group() {
            true => format!("node {} is a member; {how_to_start}", new.id),
            false => format!("node {} is a member", new.id),
        },
        Request::Add(Joiner { id, .. }, _) | Request::Promote(id) => match now.role_of(id.position()) {
            _ if now.staged.contains(id.position()) => {
                format!("node {id} is a learner, and is promoted when it has caught up; {how_to_start}")
            }
            Some(MemberRole::Learner) if !before.joiner_runs => {
                format!("node {id} is a learner; {how_to_start}")
            }
            role => format!("node {id} is a {}", role.map_or("member", MemberRole::name)),
        },
        Request::Remove(id) if has_learners => {
            format!("node {id} was removed; if it is running, it stops by itself")
        }
        Request::Remove(id) => format!("node {id} was removed; stop its process"),
        Request::Replace(old, new) => {
            format!("node {} has replaced node {old}, which stops by itself if it is running", new.id)
        }
        Request::Resize { name, .. } => match catalog.named(name) {
            Some(class) => format!("{name}: {}", catalog.size_of(class)),
            None => "the change is complete".into(),
        },
        Request::Restore(backup) => format!("{} is restored", backup.name()),
        Request::Resume
            if before
                .catalog
                .resize()
                .is_some_and(|it| it.restore.is_some() && it.phase == Phase::Copying) =>
        {
            "took back an interrupted restore; repeat `quorate restore-class`".into()
        }
        Request::Trust(Trust::Enable(_)) => "zero trust is on".into(),
        Request::Rebalance => super::balance::describe(catalog, now),
        Request::Quota(name, 0, _) => format!("{name}: no memory quota"),
        Request::Quota(name, bytes, Some(policy)) => {
            format!("{name}: the memory quota is {}, with {}", show_size(*bytes), policy.name())
        }
        Request::Quota(name, bytes, None) => format!("{name}: the memory quota is {}", show_size(*bytes)),
        Request::RotateKeys(id) => format!("node {id} has new keys; its old ones are revoked"),
        Request::Resume | Request::Cancel if unfinished.is_empty() => "no change is unfinished".into(),
        Request::Resume => format!("finished {}", unfinished.join("; ")),
        Request::Cancel if before.catalog.sections.operations.first().is_some_and(|it| !it.is_undo) => {
            format!("cancelled {}", unfinished[0])
        }
        Request::Cancel => "the change is cancelled".into(),
        _ => "the change is complete".into(),
    }
}
