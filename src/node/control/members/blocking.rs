//! The blocking interface of earlier releases. Each item runs its asynchronous counterpart, so none may be called from a task.

#![allow(missing_docs)]

use super::nodes::{self, Nodes};
use super::poll::Answers;
use super::rounds::Rounds;
use super::stages::{self, Moves};
use super::survey::{Survey, Target};
use super::switch::{self, Switched};
use super::{
    ClassChange, Control, Failure, Joiner, Kind, Options, Outcome, Progress, Request, Signer, catalog,
    patiently, rekey,
};
use crate::identity::members::{self, plan::Goal};
use crate::sync::env::{self, block_on};
use quorate_core::base::{NodeId, NodeSet, level};
use quorate_core::catalog::moves::Move;
use quorate_core::catalog::{Catalog, change};
use quorate_core::crypto::{PublicKey, SigningKey, VerifyingKey};
use quorate_core::protocol::ProtocolKind;
use quorate_core::protocol::bft::{EpochCertificate, Vote};
use quorate_core::wire::members::{Member, MemberId, Membership};
use quorate_learn::adapt::policy::Trigger;
use quorate_runtime::config::Resolved;
use quorate_runtime::http::client::ClientError;
use quorate_runtime::http::token::Token;
use serde_json::Value;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// A cluster whose members are to change. See [`Control`].
pub struct Driver<'a> {
    pub config: &'a Resolved,
    pub nodes: Nodes,
    pub token: Token,
    pub key: Option<SigningKey>,
    pub wait: Duration,
    pub progress: Progress,
}

/// A node that joins, and where to write its charter.
pub struct Newcomer {
    pub id: MemberId,
    pub member: Member,
    pub charter: Option<PathBuf>,
    pub how_to_start: String,
}

/// A cluster whose groups other than group 1 are to move.
pub struct Mover<'a> {
    pub addresses: &'a [String],
    pub config: &'a Resolved,
    pub nodes: &'a Membership,
    pub token: Token,
    pub operator: Option<SigningKey>,
    pub faulty: Option<u8>,
    pub wait: Duration,
    pub progress: Progress,
}

fn signer(key: Option<&SigningKey>) -> Signer<'static> {
    key.map_or(Signer::None, |key| Signer::Key(Arc::new(key.clone())))
}

fn submit(driver: &Driver, request: &Request, new: Option<&Newcomer>) -> Result<Outcome, Failure> {
    let endpoints: Vec<String> = driver.nodes.answers.iter().map(|(address, _)| address.clone()).collect();
    let write = |charters: &[EpochCertificate], catalog: Option<&Catalog>| {
        new.and_then(|new| new.charter.as_ref())
            .map_or(Ok(()), |path| write_charters(charters, catalog, path))
    };
    let control = Control {
        endpoints: &endpoints,
        signer: signer(driver.key.as_ref()),
        progress: driver.progress,
        lost: driver.nodes.lost.clone(),
        admitted: Some(&write),
        ..Control::new(driver.config, driver.token.clone(), driver.wait)
    };
    let options = Options { how_to_start: new.map(|new| new.how_to_start.clone()), ..Options::default() };
    block_on(control.submit(request, &options)).map_err(|stopped| stopped.failure)
}

pub fn change(
    driver: &Driver,
    goal: Goal,
    newcomer: Option<&Newcomer>,
) -> Result<(Membership, String), Failure> {
    let request = match goal {
        Goal::Add { id, member, role } => Request::Add(Joiner { id, member, region: None }, role),
        Goal::Promote(id) => Request::Promote(id),
        Goal::Remove(id) => Request::Remove(id),
        Goal::Replace { old, id, member } => Request::Replace(old, Joiner { id, member, region: None }),
    };
    submit(driver, &request, newcomer).map(|outcome| (outcome.membership, outcome.summary))
}

pub fn rotate(driver: &Driver, id: MemberId) -> Result<Membership, Failure> {
    submit(driver, &Request::RotateKeys(id), None).map(|outcome| outcome.membership)
}

pub fn mover<T>(driver: &Driver, nodes: &Membership, work: impl FnOnce(&Mover) -> T) -> T {
    let Driver { config, wait, progress, .. } = *driver;
    let (addresses, token, operator) =
        (&Vec::from_iter(nodes::admins(nodes)), driver.token.clone(), driver.key.clone());
    work(&Mover { addresses, config, nodes, token, operator, faulty: None, wait, progress })
}

impl Mover<'_> {
    pub fn move_groups(&self, from: Option<NodeId>, to: Option<NodeId>) -> Result<(), Failure> {
        let joiner = self.nodes.members.iter().find(|member| to == Some(member.id));
        let region = joiner.and_then(|member| region(&member.admin, self.config));
        let [from, to] = [from, to].map(|node| node.map(|node| self.nodes.id_at(node)));
        block_on(self.run(Move { region, ..stages::between(self.nodes, from, to) })).map(drop)
    }

    pub fn rekey(&self, node: NodeId, (link_key, key): (PublicKey, VerifyingKey)) -> Result<(), Failure> {
        let (key, link_key) = (Some((node, key)), Some(link_key));
        block_on(self.run(Move { key, link_key, ..stages::between(self.nodes, None, None) })).map(drop)
    }

    pub fn change_class(&self, name: &str, change: ClassChange) -> Result<Catalog, Failure> {
        let id = |node| self.nodes.id_at(node);
        let change = match change {
            ClassChange::Add(node, role) => ClassChange::Add(id(node), role),
            ClassChange::Promote(node) => ClassChange::Promote(id(node)),
            ClassChange::Remove(node) => ClassChange::Remove(id(node)),
            ClassChange::Replace(from, to) => ClassChange::Replace(id(from), id(to)),
        };
        block_on(self.run(stages::within(self.nodes, name, change)?))
    }

    async fn run(&self, request: Move) -> Result<Catalog, Failure> {
        let Mover { addresses, config, nodes, faulty, wait, progress, .. } = *self;
        let target = Target { addresses, config: Some(config) };
        let survey = patiently(wait, || Survey::take(&target, false, wait)).await?;
        let driver =
            &catalog::Driver::new(&survey, self.token.clone(), self.operator.clone(), wait, progress);
        let (mut catalog, level) = (driver.believe(survey.catalog)?, survey.cluster.level);
        if level::GROUPS <= level {
            let joiner: NodeSet = request.to.iter().map(|(id, _)| id.position()).collect();
            let mut mover = super::mover::Mover { driver, config, nodes, up: joiner, level };
            let answering = Rounds::new(&mover).answering(None).await?;
            mover.up = answering.or(joiner);
            let fence = request.class.is_none().then_some(catalog.version);
            mover
                .run(
                    &Moves { request: Some(Move { faulty, ..request }), operation: None, fence },
                    &mut catalog,
                )
                .await?;
        }
        Ok(catalog)
    }
}

/// Writes the file from which a new node starts. Epoch 0 is in its configuration.
pub fn write_charter(membership: &Membership, catalog: Option<&Catalog>, path: &Path) -> Result<(), Failure> {
    let charter =
        (0 < membership.epoch).then(|| EpochCertificate::unsigned(Vote::default(), membership.clone()));
    if charter.is_none() && catalog.is_none() {
        Ok(())
    } else {
        write_charters(charter.as_slice(), catalog, path)
    }
}

/// Writes a charter file with these certificates.
pub fn write_charters(
    charters: &[EpochCertificate],
    catalog: Option<&Catalog>,
    path: &Path,
) -> Result<(), Failure> {
    members::write_with(charters, catalog, path).map_err(|error| {
        let path = path.display();
        Failure::new(
            Kind::Io,
            format!("{path}: cannot write it ({error}); check the path, its owner and free space"),
        )
    })
}

pub fn sign_present(
    (addresses, config): (&[String], Option<&Resolved>),
    token: &Token,
    key: &SigningKey,
    wait: Duration,
    progress: Progress,
) -> Result<(), Failure> {
    block_on(Control { config, progress, ..Control::at(addresses, token.clone(), wait) }.countersign(key))
}

impl catalog::Driver {
    pub fn publish(&self, current: &Catalog, next: Catalog) -> Result<(Catalog, bool), Failure> {
        block_on(self.commit(current, next))
    }
    pub fn reread(&self, current: &Catalog) -> Result<Catalog, Failure> {
        block_on(self.refresh(current))
    }
    pub fn carry_out(&self, change: &mut change::Change, current: Catalog) -> Result<Catalog, Failure> {
        block_on(self.apply(change, current))
    }
    pub fn hand_out(&self, catalog: &Catalog, query: &str, needed: usize) -> Answers {
        block_on(self.distribute(catalog, query, needed))
    }
}

impl Nodes {
    pub fn find(config: &Resolved, seeds: &[String]) -> Nodes {
        block_on(Nodes::discover(config, seeds, None))
    }
    pub fn signed_catalog(&self, config: &Resolved) -> Option<Catalog> {
        block_on(self.fetch_signed_catalog(config))
    }
}

impl Survey {
    pub fn ask(
        target: &Target<'_>,
        request: Option<&change::Request>,
        wait: Duration,
    ) -> Result<Survey, Failure> {
        let adds_byzantine = matches!(request, Some(change::Request::Create(new)) if new.protocol.capabilities().is_byzantine());
        Survey::ask_before(target, adds_byzantine, wait)
    }
    pub fn ask_before(target: &Target<'_>, adds_byzantine: bool, wait: Duration) -> Result<Survey, Failure> {
        block_on(Survey::take(target, adds_byzantine, wait))
    }
}

pub fn poll(
    addresses: &[String],
    at_once: usize,
    grace: Duration,
    ask: impl Fn(&str) -> Result<Value, ClientError> + Send + Sync + 'static,
    is_enough: impl Fn(&Answers) -> bool,
) -> Answers {
    let ask = Arc::new(ask);
    let ask = |address: &str| {
        let (ask, address) = (ask.clone(), address.to_owned());
        env::unblock(move || ask(&address))
    };
    block_on(super::poll::poll(addresses, at_once, grace, ask, is_enough))
}

pub fn ask(address: &str, path: &str, config: &Resolved) -> Option<Value> {
    block_on(nodes::ask(address, path, config))
}
pub fn ask_all(addresses: &[String], path: &str, config: &Resolved) -> Vec<(String, Value)> {
    block_on(nodes::ask_all(addresses, path, config))
}
pub fn region(address: &str, config: &Resolved) -> Option<String> {
    block_on(nodes::region(address, config))
}
pub fn with_next_keys(id: MemberId, member: &Member, token: &Token) -> Result<Member, Failure> {
    block_on(rekey::with_next_keys(id, member, token))
}
pub fn await_members(now: &Membership, config: &Resolved, token: &Token, wait: Duration) -> Vec<MemberId> {
    block_on(rekey::await_members(now, config, token, wait))
}
pub fn await_links(member: &Member, config: &Resolved) {
    block_on(rekey::await_links(member, config));
}
pub fn set_protocol(
    driver: &catalog::Driver,
    survey: &Survey,
    name: &str,
    protocol: ProtocolKind,
) -> Result<Switched, Failure> {
    block_on(switch::set_protocol(driver, survey, name, protocol))
}
pub fn revoke(driver: &catalog::Driver, survey: &Survey) -> Result<Catalog, Failure> {
    block_on(super::permit::revoke(driver, survey))
}
pub fn permit(
    driver: &catalog::Driver,
    survey: &Survey,
    name: &str,
    switches: &[(ProtocolKind, Trigger)],
) -> Result<(), Failure> {
    block_on(super::permit::permit(driver, survey, name, switches))
}
