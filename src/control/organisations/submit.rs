//! The side of `quorate ctl`: submits a proposal and follows it, or hands a cluster to organisations.

use super::approver::Approver;
use super::execute::roster;
use super::profile::{Keys, Profile};
use super::{Change, Proposal};
use crate::members::nodes::{ANSWER_WITHIN, admins};
use crate::members::poll::{object, poll};
use crate::members::survey::{Survey, Target};
use crate::members::{Control, Failure, Kind, Options, Request, Signer, rekey};
use quorate_catalog::Catalog;
use quorate_catalog::organisations::{Organisations, Progress};
use quorate_core::base::hex::to_hex;
use quorate_core::crypto::SigningKey;
use quorate_core::crypto::joint::KeySet;
use quorate_core::wire::members::{MemberId, Membership};
use quorate_replica::sync::env::{self, Client};
use quorate_runtime::http::client::HTTP_TIMEOUT;
use serde_json::Value;
use std::sync::Arc;
use std::time::Duration;

const PAUSE: Duration = Duration::from_millis(200);

impl Control<'_> {
    /// The members and the catalog, as more than f nodes report them.
    pub async fn governed(&self) -> Result<(Membership, Catalog), Failure> {
        let nodes = self.members().await?;
        let addresses = self.askable(admins(&nodes));
        let target = Target { addresses: &addresses, config: self.config, access: &self.access };
        let catalog = Survey::among(&target, Some(nodes.members.len()), false, HTTP_TIMEOUT).await?.catalog;
        Ok((nodes, catalog))
    }

    /// Makes a proposal, after checking what a command can check.
    pub async fn propose(&self, change: Change, lifetime: Duration) -> Result<Proposal, Failure> {
        let proposal = Proposal::new(self.config()?.cluster.id, change, lifetime)?;
        if matches!(proposal.change, Change::Organisations { .. }) {
            let (nodes, catalog) = self.governed().await?;
            roster(&proposal.change, &catalog, &nodes, true)?;
        }
        Ok(proposal)
    }

    /// Has one's own node make its next keys, and returns the signed proposal that lists them.
    pub async fn propose_rotation(&self, id: MemberId, key: &SigningKey) -> Result<Proposal, Failure> {
        let (nodes, catalog) = self.governed().await?;
        let member = rekey::member(id, &nodes)?;
        match catalog.organisations().and_then(|all| all.owner_of(id)) {
            Some(owner) if owner.key == key.public() => {}
            owner => {
                let owner = owner.map_or("no organisation", |it| &it.name);
                return Err(Failure::usage(format!(
                    "node {id} belongs to {owner}, and only its own key can rotate that node's keys"
                )));
            }
        }
        let next = rekey::with_next_keys(id, member, &self.access).await?;
        let change = Change::RotateKeys {
            node: id.get(),
            old: member.key,
            new: Keys { link: next.key, signing: next.signing_key },
        };
        let mut proposal = Proposal::new(catalog.cluster, change, Duration::from_hours(1))?;
        proposal.sign(key);
        Ok(proposal)
    }

    /// Gives a proposal to every node, and waits until they have carried it out. Returns the members afterwards.
    pub async fn submit_proposal(&self, proposal: &Proposal) -> Result<Membership, Failure> {
        let (nodes, catalog) = self.governed().await?;
        proposal.check(&catalog)?;
        // Only this organisation's node prepares the destination, so that the others notice if theirs is another.
        if let (Change::Backup { plan: Some(plan) }, Some(own)) =
            (&proposal.change, self.config.and_then(|it| it.own_member().admin.as_ref()))
        {
            let path = format!("{}/check?create", crate::backup::continuous::PATH);
            Client::new(own, HTTP_TIMEOUT, &self.access).post_body(&path, plan.as_bytes()).await?;
        }
        let needed = catalog.organisations().map_or(1, |all| all.threshold.into());
        let (lost, text, id) =
            (proposal.change.leaver(&nodes, &catalog), &proposal.to_toml(), to_hex(&proposal.id()));
        let addresses = Vec::from_iter(admins(&nodes).filter(|address| Some(address) != lost.as_ref()));
        let others = Control { endpoints: &addresses, lost, ..self.clone() };
        let post = |address| async move {
            object(
                address,
                &Client::new(address, HTTP_TIMEOUT, &self.access)
                    .post_body("/proposals", text.as_bytes())
                    .await?,
            )
        };
        let answers = poll(&addresses, usize::MAX, Duration::ZERO, post, |_| false).await;
        if answers.values.len() < needed {
            return Err(answers.failure(needed));
        }
        let (mut shown, mut changed_at) = ((catalog.version, nodes.epoch), env::now());
        loop {
            env::sleep(PAUSE).await;
            // The nodes are asked first, so that one that has stopped because it is done is not taken for one that has failed.
            let reports = self.reports(&addresses).await;
            if let Ok((nodes, catalog)) = others.governed().await {
                if is_done(proposal, &nodes, &catalog) {
                    return Ok(nodes);
                } else if shown != (catalog.version, nodes.epoch) {
                    (shown, changed_at) = ((catalog.version, nodes.epoch), env::now());
                    let doing = catalog.unfinished().first().map_or_default(|what| format!(": {what}"));
                    (self.progress)(&format!("epoch {}, version {} of the catalog{doing}", shown.1, shown.0));
                }
                let is_active = |report: &&Value| {
                    report["active"].as_array().is_some_and(|all| all.contains(&id.as_str().into()))
                };
                if reports.iter().filter(is_active).count() <= nodes.faulty.into() {
                    return Err(given_up(&reports, &id));
                }
            }
            if self.wait < env::since(changed_at) {
                let why = format!(
                    "nothing has changed for {} s, but the nodes go on; submit the proposal again to follow it",
                    self.wait.as_secs()
                );
                return Err(Failure::new(Kind::Unknown, why));
            }
        }
    }

    /// What the nodes that answer say about proposals.
    async fn reports(&self, addresses: &[String]) -> Vec<Value> {
        let ask = |address| async move {
            object(address, &Client::reader(address, ANSWER_WITHIN, &self.access).get("/approvals").await?)
        };
        env::join_all(addresses.iter().map(String::as_str).map(ask)).await.into_iter().flatten().collect()
    }

    /// Refuses new organisations unless the running nodes of enough of them hold their delegate keys. Otherwise nobody
    /// could sign the version that completes the change, and it cannot be taken back.
    pub(crate) async fn check_delegates(
        &self,
        next: &Organisations,
        catalog: &Catalog,
        nodes: &Membership,
    ) -> Result<(), Failure> {
        let mut count = 0;
        for organisation in &next.all {
            let members = organisation.nodes.iter().filter_map(|(id, _)| rekey::member(*id, nodes).ok());
            let reports = self.reports(&self.askable(members.map(|member| member.admin.clone()))).await;
            count += usize::from(
                reports.iter().any(|report| report["delegate"] == organisation.delegate.to_string()),
            );
        }
        // One of them may go back on its word, which only a higher threshold could not absorb.
        let rises = catalog.organisations().is_some_and(|now| now.threshold < next.threshold);
        let needed = usize::from(next.threshold) + usize::from(rises);
        if needed <= count {
            return Ok(());
        }
        let why = format!(
            "the nodes of {count} organisations run with their delegate keys, but this change needs {needed}; start them with the admin.token of `quorate org create`, and raise a threshold only after admissions"
        );
        Err(Failure::new(Kind::Unhealthy, why))
    }

    /// Hands a cluster that the key `operator` governs to the organisations of `profiles`, which must share out its nodes and
    /// native clients. It continues after an interruption.
    pub async fn hand_over(
        &self,
        operator: SigningKey,
        threshold: u8,
        profiles: Vec<Profile>,
    ) -> Result<Organisations, Failure> {
        let (nodes, catalog) = self.governed().await?;
        let change =
            Change::Organisations { threshold: Some(threshold), f: None, expel: Vec::new(), admit: profiles };
        let roster = roster(&change, &catalog, &nodes, true)?;
        let is_owned =
            |id| roster.organisations.all.iter().flat_map(|it| &it.clients).any(|(owned, _)| *owned == id);
        let why = if catalog.organisations().is_some() {
            "organisations govern this cluster already; change them with `quorate ctl organisations change`"
                .into()
        } else if let Some((_, new)) = roster.new_nodes.first() {
            format!(
                "no member has the admin address {}; run `quorate org create --config` with the configuration of a member",
                new.admin
            )
        } else if let Some(id) = nodes
            .nodes()
            .iter()
            .map(|it| nodes.id_at(it))
            .find(|id| roster.organisations.owner_of(*id).is_none())
        {
            format!("node {id} belongs to none of the organisations; add its public file, or remove the node")
        } else if let Some(client) = nodes
            .clients
            .iter()
            .find(|it| !is_owned(it.id))
            .or(roster.clients.iter().find(|it| !nodes.clients.contains(it)))
        {
            format!(
                "native client {} must be in the cluster and in one public file; pass its key to `quorate org create --client-key`",
                client.id
            )
        } else {
            let keys = KeySet::new(1, [operator.public()]);
            let approver = Approver {
                keys: keys.ok_or_else(|| {
                    Failure::usage(
                        "a post-quantum cluster cannot be handed to organisations, whose keys are classical",
                    )
                })?,
                key: operator,
                addresses: admins(&nodes).collect(),
                access: self.access.clone(),
                node: None,
                proposal: None,
                created_ms: env::unix_time().as_millis() as u64,
                seed: env::random_bytes(),
                collected: Arc::default(),
            };
            let (control, request) = (
                Control { signer: Signer::Key(Arc::new(approver)), ..self.clone() },
                Request::Organisations(roster.organisations.clone()),
            );
            return control
                .submit(&request, &Options::default())
                .await
                .map(|_| roster.organisations)
                .map_err(|stopped| stopped.failure);
        };
        Err(Failure::usage(why))
    }
}

fn is_done(proposal: &Proposal, nodes: &Membership, catalog: &Catalog) -> bool {
    match &proposal.change {
        Change::RotateKeys { new, .. } => {
            nodes.members.iter().any(|it| it.key == new.link) && catalog.sections.operations.is_empty()
        }
        _ => catalog.sections.governance.progress(&proposal.id()) == Progress::Complete,
    }
}

/// The reason that most nodes give.
fn given_up(reports: &[Value], id: &str) -> Failure {
    let reasons = Vec::from_iter(
        reports.iter().filter(|it| it["failed"]["id"] == id).filter_map(|it| it["failed"]["error"].as_str()),
    );
    let why = reasons.iter().max_by_key(|why| reasons.iter().filter(|other| other == why).count());
    let why = String::from_iter(
        why.unwrap_or(&"they have restarted or stopped").chars().filter(|it| !it.is_control()).take(1000),
    );
    Failure::new(
        Kind::ServerError,
        format!("the nodes have not completed the proposal: {why}; once that is cured, submit it again"),
    )
}
