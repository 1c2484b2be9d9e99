//! [`Execution`]: one attempt of a node to carry out a proposal, from wherever the cluster stands.

use super::approver::Approver;
use super::change::{Work, node_id};
use super::profile::Keys;
use super::roster::{Roster, first_rules};
use super::{Change, Proposal};
use crate::members::nodes::admins;
use crate::members::resize::check_not_resizing;
use crate::members::settings::check_not_rotating;
use crate::members::survey::{Survey, Target};
use crate::members::{ClassChange, Control, Edit, Failure, Joiner, Kind, Options, Request, Signer};
use quorate_catalog::Catalog;
use quorate_catalog::change::{self, ChangeError};
use quorate_catalog::operation::{NewKeys, NodeChange};
use quorate_catalog::organisations::{Governance, Organisation, Organisations, Progress};
use quorate_core::base::GROUP_ONE;
use quorate_core::crypto::{PublicKey, SigningKey};
use quorate_core::wire::members::{MemberId, MemberRole, Membership, NativeClient};
use quorate_replica::groups::Directory;
use quorate_runtime::http::client::Access;
use std::sync::Arc;
use std::time::Duration;

/// How long a step may make no progress.
const WAIT: Duration = Duration::from_secs(30);

pub(super) struct Execution<'a> {
    pub proposal: &'a Proposal,
    pub directory: &'a Directory,
    pub access: &'a Access,
    pub delegate: &'a SigningKey,
}

/// The cluster as enough nodes report it, and the means to change it.
struct State {
    survey: Survey,
    nodes: Membership,
    approver: Approver,
    /// The admin address of a node that is being expelled.
    expelled: Option<String>,
}

impl Execution<'_> {
    /// Takes the remaining steps. A proposal of several organisations is recorded as begun before the first, and
    /// as complete after the last.
    pub async fn run(&self) -> Result<(), Failure> {
        let (proposal, state) = (self.proposal, self.observe().await?);
        if proposal.is_own_business() {
            return self.carry_out(&state, false).await;
        }
        let governance = &state.survey.catalog.sections.governance;
        match governance.progress(&proposal.id()) {
            Progress::Open => {}
            Progress::Complete => return Ok(()),
            Progress::New | Progress::Past => {
                proposal.check(&state.survey.catalog)?;
                self.carry_out(&state, true).await?;
                self.record(&state, proposal.begun_in(governance)?).await?;
            }
        }
        self.carry_out(&self.observe().await?, false).await?;
        let mut state = self.observe().await?;
        let governance = state.survey.catalog.sections.governance.clone();
        if governance.progress(&proposal.id()) != Progress::Open {
            return Ok(());
        }
        state.approver.proposal = None;
        self.record(&state, Governance { is_complete: true, ..governance }).await
    }

    async fn observe(&self) -> Result<State, Failure> {
        let (config, known) = (self.directory.config(), self.directory.latest().catalog.clone());
        let members = self.directory.membership().latest().membership.clone();
        let expelled = self.proposal.change.leaver(&members, &known);
        let addresses = Vec::from_iter(admins(&members).filter(|address| Some(address) != expelled.as_ref()));
        let control = Control {
            endpoints: &addresses,
            lost: expelled.clone(),
            ..Control::new(config, self.access.clone(), WAIT)
        };
        let nodes = control.members().await?;
        let target = Target { addresses: &addresses, config: Some(config), access: self.access };
        let survey = Survey::among(&target, Some(nodes.members.len()), false, WAIT).await?;
        let keys = survey.catalog.organisations().and_then(Organisations::delegates);
        let approver = Approver {
            key: self.delegate.clone(),
            keys: keys.ok_or_else(|| Failure::usage("no organisations govern this cluster"))?,
            addresses,
            access: self.access.clone(),
            node: Some(self.directory.clone()),
            proposal: (!self.proposal.is_own_business()).then(|| self.proposal.id()),
            created_ms: self.proposal.created_ms(),
            seed: self.proposal.digest(),
            collected: Arc::default(),
        };
        Ok(State { survey, nodes, approver, expelled })
    }

    fn control<'s>(&'s self, state: &'s State) -> Control<'s> {
        Control {
            endpoints: &state.approver.addresses,
            signer: Signer::Key(Arc::new(state.approver.clone())),
            lost: state.expelled.clone(),
            ..Control::new(self.directory.config(), self.access.clone(), WAIT)
        }
    }

    async fn submit(&self, state: &State, request: Request, options: Options) -> Result<(), Failure> {
        let options = Options { by_proposal: true, ..options };
        Box::pin(self.control(state).submit(&request, &options))
            .await
            .map(drop)
            .map_err(|stopped| stopped.failure)
    }

    async fn record(&self, state: &State, governance: Governance) -> Result<(), Failure> {
        self.publish(state, state.survey.catalog.with_governance(governance)).await
    }

    async fn publish(&self, state: &State, next: Catalog) -> Result<(), Failure> {
        let driver = self.control(state).catalog_driver(&state.survey).await?;
        let (committed, has_won) = driver.commit(&state.survey.catalog, next).await?;
        driver.announce(&committed).await;
        if has_won { Ok(()) } else { Err(Failure::new(Kind::Unknown, "another change came first")) }
    }

    /// With `dry_run` it only refuses what it can tell in advance. Otherwise it succeeds if the change has been made already.
    async fn carry_out(&self, state: &State, dry_run: bool) -> Result<(), Failure> {
        let (change, catalog) = (&self.proposal.change, &state.survey.catalog);
        // Otherwise an organisation could block all changes with a rotation that it never finishes.
        let is_rotating =
            catalog.sections.operations.iter().any(|it| matches!(it.change, NodeChange::Rekey(_)));
        if is_rotating && !self.proposal.is_own_business() {
            let mut state = self.observe().await?;
            state.approver.proposal = None;
            self.submit(&state, Request::Resume, Options::default()).await?;
            return Err(Failure::new(Kind::Unknown, "a rotation of keys had to be finished first"));
        }
        let mut options = Options { dry_run, ..Options::default() };
        match *change {
            Change::Organisations { .. } => return self.change_organisations(state, dry_run).await,
            Change::Backup { ref plan } => {
                check_not_rotating(catalog)?;
                if let Some(text) = plan.as_ref().filter(|_| dry_run) {
                    let plan = serde_json::from_str(text)
                        .map_err(|why| Failure::usage(format!("the plan is invalid: {why}")))?;
                    let tried = crate::backup::continuous::try_destination(self.directory, plan, false).await;
                    tried.map_err(|why| Failure::usage(why.to_string()))?;
                }
                let is_due = !dry_run && catalog.sections.backup != *plan;
                return if is_due {
                    self.publish(state, catalog.with_backup(plan.clone())).await
                } else {
                    Ok(())
                };
            }
            Change::RotateKeys { node, old, new } => match next_keys(state, node_id(node)?, old, new)? {
                None => return Ok(()),
                keys => options.next_keys = keys,
            },
            Change::ClassMembers { f, accept_data_loss, .. } => {
                (options.faulty, options.accept_data_loss) = (f, accept_data_loss)
            }
            _ => {}
        }
        match change.work()? {
            Work::Members(request) => self.submit(state, request, options).await,
            Work::Classes(request) => self.change_classes(state, request, dry_run).await,
            Work::Own => unreachable!("these have returned"),
        }
    }

    async fn change_classes(
        &self,
        state: &State,
        request: change::Request,
        dry_run: bool,
    ) -> Result<(), Failure> {
        let (survey, change) = (&state.survey, &self.proposal.change);
        if matches!(&request, change::Request::Drop(name) if !dry_run && survey.catalog.named(name).is_none())
        {
            return Ok(());
        } else if matches!(request, change::Request::Create(_)) {
            check_not_rotating(&survey.catalog).and_then(|()| check_not_resizing(&survey.catalog))?;
        }
        let replicas = if let Change::CreateClass { replicas, .. } = change { *replicas } else { None };
        let accepts_loss = matches!(change, Change::DropClass { accept_data_loss: true, .. });
        let mut change = survey.begin_change(request, Default::default(), replicas, accepts_loss)?;
        if dry_run {
            return change.prepare(&survey.catalog).map(drop).map_err(|why: ChangeError| why.into());
        }
        let driver = self.control(state).catalog_driver(survey).await?;
        let catalog = driver.apply(&mut change, driver.believe(survey.catalog.clone())?).await?;
        let name = change.request().name();
        let query = catalog.named(name).map_or_default(|_| format!("?group={name}"));
        let answers = driver.distribute(&catalog, &query, driver.needed).await;
        if answers.confirmations() < driver.needed { Err(answers.failure(driver.needed)) } else { Ok(()) }
    }

    /// Gives the place of `old` to another node in each class that would be too small without it. Otherwise a class could
    /// block an expulsion.
    async fn keep_classes_whole(&self, old: MemberId, organisations: &Organisations) -> Result<(), Failure> {
        let State { survey: Survey { catalog, .. }, nodes, .. } = self.observe().await?;
        for set in catalog.active().filter(|set| set.first_group != GROUP_ONE) {
            let members = catalog.members_of(set, &nodes);
            let voters = members.voters();
            if !voters.contains(old.position()) || 3 * usize::from(members.faulty) + 1 < voters.len() {
                continue;
            }
            let votes = |owner: &&Organisation| {
                owner.nodes.iter().filter(|(id, _)| voters.contains(id.position())).count()
            };
            let is_free = |id: &MemberId| nodes.nodes().without(members.members).contains(id.position());
            let candidates = organisations
                .all
                .iter()
                .flat_map(|owner| owner.nodes.iter().map(move |(id, _)| (votes(&owner), *id)));
            if let Some((_, new)) = candidates.filter(|(_, id)| is_free(id)).min() {
                let request = Request::Class(catalog.title(set), ClassChange::Replace(old, new));
                self.submit(
                    &self.observe().await?,
                    request,
                    Options { accept_data_loss: true, ..Options::default() },
                )
                .await?;
            }
        }
        Ok(())
    }

    /// A new client gets its rules before it may connect.
    async fn change_clients(
        &self,
        state: &State,
        organisations: &Organisations,
        clients: Vec<NativeClient>,
    ) -> Result<(), Failure> {
        let is_listed =
            |id| organisations.all.iter().flat_map(|it| &it.clients).any(|(listed, _)| *listed == id);
        let gone =
            state.nodes.clients.iter().filter(|it| !is_listed(it.id)).map(|it| Edit::RemoveClient(it.id));
        let has_rules =
            |id| state.survey.catalog.policy().is_some_and(|policy| policy.writers.rules.contains_key(id));
        for (name, (id, _)) in
            organisations.all.iter().flat_map(|it| std::iter::repeat(&it.name).zip(&it.clients))
        {
            if !has_rules(id) && state.nodes.clients.iter().all(|client| client.id != *id) {
                self.submit(
                    &self.observe().await?,
                    Request::Trust(first_rules(name, *id)),
                    Options::default(),
                )
                .await?;
            }
        }
        for edit in gone.chain(clients.into_iter().map(Edit::AddClient)) {
            self.submit(&self.observe().await?, Request::Edit(edit), Options::default()).await?;
        }
        Ok(())
    }

    /// Publishes the new list of organisations first, so that an expelled one loses its rights at once. Then it makes
    /// the members and native clients match that list.
    async fn change_organisations(&self, state: &State, dry_run: bool) -> Result<(), Failure> {
        let Change::Organisations { f, .. } = self.proposal.change else {
            unreachable!("the caller has matched it")
        };
        let Roster { organisations, mut new_nodes, clients } =
            roster(&self.proposal.change, &state.survey.catalog, &state.nodes, dry_run)?;
        let ids = state.nodes.nodes().iter().map(|position| state.nodes.id_at(position));
        let mut leavers = Vec::from_iter(ids.filter(|id| organisations.owner_of(*id).is_none()));
        if dry_run && f.is_some_and(|f| f != state.nodes.faulty) && leavers.is_empty() && new_nodes.is_empty()
        {
            return Err(Failure::usage("f changes only together with the nodes; leave out --f"));
        }
        self.submit(
            state,
            Request::Organisations(organisations.clone()),
            Options { dry_run, ..Options::default() },
        )
        .await?;
        if dry_run {
            return Ok(());
        }
        self.change_clients(state, &organisations, clients).await?;
        // An interrupted change of nodes may have altered the members already, so it is not among those below.
        if !state.survey.catalog.sections.operations.is_empty() {
            self.submit(
                &self.observe().await?,
                Request::Resume,
                Options { accept_data_loss: true, ..Options::default() },
            )
            .await?;
        }
        let mut count = state.nodes.members.len();
        new_nodes.reverse();
        loop {
            let joiner = new_nodes.pop().map(|(id, member)| Joiner { id, member, region: None });
            let request = match (leavers.pop(), joiner) {
                (None, None) => return Ok(()),
                (Some(old), Some(new)) => Request::Replace(old, new),
                (Some(old), None) => {
                    self.keep_classes_whole(old, &organisations).await?;
                    Request::Remove(old)
                }
                (None, Some(new)) => Request::Add(new, MemberRole::Voter),
            };
            count = count + usize::from(matches!(request, Request::Add(..)))
                - usize::from(matches!(request, Request::Remove(_)));
            let faulty = f.map(|f| f.min((count.saturating_sub(1) / 3) as u8));
            self.submit(
                &self.observe().await?,
                request,
                Options { faulty, accept_data_loss: true, ..Options::default() },
            )
            .await?;
        }
    }
}

/// The organisations after `change`, checked. Unless `is_new`, the change may have been made in part.
pub(super) fn roster(
    change: &Change,
    catalog: &Catalog,
    nodes: &Membership,
    is_new: bool,
) -> Result<Roster, Failure> {
    let Change::Organisations { threshold, f, expel, admit } = change else {
        unreachable!("the caller has matched it")
    };
    let before = catalog.organisations();
    if let Some(name) = expel.iter().find(|name| is_new && before.and_then(|all| all.named(name)).is_none()) {
        return Err(Failure::usage(format!(
            "there is no organisation named {name:?}; `quorate ctl organisations` lists them"
        )));
    } else if let Some(both) = admit.iter().find(|profile| expel.contains(&profile.name)) {
        return Err(Failure::usage(format!(
            "{} is both expelled and admitted; admit it alone to replace its keys and nodes",
            both.name
        )));
    }
    let threshold =
        threshold.or(before.map(|all| all.threshold)).ok_or_else(|| Failure::usage("pass --threshold"))?;
    let with_rules = catalog.policy().into_iter().flat_map(|policy| policy.writers.rules.keys().copied());
    let mut roster = Roster::new(before, nodes, threshold, admit, with_rules).map_err(Failure::usage)?;
    roster.organisations.all.retain(|it| !expel.contains(&it.name));
    // While the nodes change, either value of f may be in force.
    let both = [f.unwrap_or(nodes.faulty), f.map_or(nodes.faulty, |f| f.min(nodes.faulty))];
    both.into_iter().try_for_each(|faulty| roster.organisations.check(faulty)).map_err(Failure::usage)?;
    catalog.check_classes(&roster.organisations).map_err(Failure::usage)?;
    Ok(roster)
}

/// The keys that a rotation lists, or `None` if it is complete.
fn next_keys(state: &State, id: MemberId, old: PublicKey, new: Keys) -> Result<Option<NewKeys>, Failure> {
    let (nodes, keys) = (&state.nodes, NewKeys { id, old, key: new.link, signing_key: new.signing });
    let member = crate::members::rekey::member(id, nodes)?;
    let others = nodes
        .members
        .iter()
        .map(|it| (it.key, it.signing_key))
        .chain(nodes.clients.iter().map(|it| (it.key, it.signing_key)));
    if state.survey.catalog.sections.operations.iter().any(|it| it.change == NodeChange::Rekey(keys)) {
        Ok(Some(keys))
    } else if (member.key, member.signing_key) == (new.link, new.signing) {
        Ok(None)
    } else if member.key != old {
        Err(Failure::new(
            Kind::CheckFailed,
            format!("node {id} no longer has the keys that this rotation replaces"),
        ))
    } else if !new.is_valid()
        || others.into_iter().any(|(link, signing)| link == new.link || signing == new.signing)
    {
        Err(Failure::new(Kind::CheckFailed, format!("the new keys of node {id} are invalid or in use")))
    } else if !state.survey.catalog.unfinished().is_empty() {
        Err(Failure::usage("another change is unfinished; rotate the keys when it has ended"))
    } else {
        Ok(Some(keys))
    }
}
