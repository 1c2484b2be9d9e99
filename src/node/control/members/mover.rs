//! [`Mover`]: the part of a change of members or keys that concerns groups other than group 1.
//!
//! It publishes the targets of a [`Move`], lets [`Rounds`] change the members of each group, and publishes the result. It keeps no state
//! of its own, so a repeated command continues where an interrupted one stopped.

use super::catalog::Driver;
use super::dealer::deal_catalog;
use super::rounds::{Ended, Rounds};
use super::survey::{Survey, Target};
use super::switch::{await_quorum, check_members};
use super::{Failure, Kind, Progress, nodes};
use crate::identity::members::has_learners;
use quorate_core::base::{GroupId, NodeId, NodeSet, level};
use quorate_core::catalog::moves::{Move, MoveError};
use quorate_core::catalog::{Catalog, Class, Configuration, Placement};
use quorate_core::crypto::{PublicKey, SigningKey, VerifyingKey};
use quorate_core::protocol::bft::Quorum;
use quorate_core::wire::members::{MemberRole, Membership};
use quorate_runtime::config::Resolved;
use quorate_runtime::http::token::Token;
use std::time::{Duration, Instant};

/// How often a step is planned again because another command has changed the catalog.
const ATTEMPTS_MAX: usize = 32;
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// A cluster whose groups are to move.
pub struct Mover<'a> {
    /// The admin endpoints of all nodes, including one that joins.
    pub addresses: &'a [String],
    /// The configuration of any node.
    pub config: &'a Resolved,
    /// The verified members of group 1, including a node that joins.
    pub nodes: &'a Membership,
    /// The admin token.
    pub token: Token,
    /// Needed once the catalog is signed.
    pub operator: Option<SigningKey>,
    /// `--f`: the Byzantine members that the named class, or else the default class, is to tolerate.
    pub faulty: Option<u8>,
    /// How long to wait without progress.
    pub wait: Duration,
    /// Receives the progress.
    pub progress: Progress,
}

/// A change of one class. The nodes are members of group 1.
#[derive(Clone, Copy, Debug)]
pub enum ClassChange {
    /// The node joins in this role.
    Add(NodeId, MemberRole),
    /// The learner becomes a voter.
    Promote(NodeId),
    /// The node leaves.
    Remove(NodeId),
    /// The second node takes the role of the first.
    Replace(NodeId, NodeId),
}

impl Mover<'_> {
    /// Takes `from` out of every class, and puts `to` in its place. Without `from`, `to` joins the default class in its role in group 1.
    pub fn move_groups(&self, from: Option<NodeId>, to: Option<NodeId>) -> Result<(), Failure> {
        let role = |node| self.nodes.role_of(node).unwrap_or(MemberRole::Voter);
        let joiner = self.nodes.members.iter().find(|member| to == Some(member.id));
        let region = joiner.and_then(|member| nodes::region(&member.admin, self.config));
        self.run(&Move { region, ..self.request(None, from, to.map(|node| (node, role(node)))) }).map(drop)
    }

    /// Gives every Byzantine-tolerant class the next keys of a node.
    pub fn rekey(&self, node: NodeId, (link_key, key): (PublicKey, VerifyingKey)) -> Result<(), Failure> {
        let request =
            Move { key: Some((node, key)), link_key: Some(link_key), ..self.request(None, None, None) };
        self.begin_eras(&request)?;
        self.run(&request).map(drop)
    }

    /// Gives the key to the classes with fixed members, one after another. It first completes the switch of an interrupted rotation.
    fn begin_eras(&self, request: &Move) -> Result<(), Failure> {
        let by_era = |class: &&Class| class.protocol.capabilities().changes_keys_by_era();
        let survey = self.survey()?;
        let count = survey.catalog.active().filter(by_era).count();
        if count == 0 || survey.cluster.level < level::GROUPS {
            return Ok(());
        }
        let driver = self.driver(&survey)?;
        let mut catalog = driver.believe(survey.catalog)?;
        for _ in 0..2 * count + ATTEMPTS_MAX {
            let next = if let Some(class) = catalog.active().filter(by_era).find(|class| class.is_switching())
            {
                driver.hand_out(&catalog, "", driver.needed);
                await_quorum(&driver, self.addresses, class)?;
                catalog.end_switch(class)
            } else if let Some(next) = request.begin_era(&catalog)? {
                for class in next.active().filter(by_era).filter(|class| class.is_switching()) {
                    check_members(self.addresses, class)?;
                    driver.progress(&format!("restarting the groups of {} with the new key", class.name));
                }
                next
            } else {
                return Ok(());
            };
            catalog = patiently(self.wait, || driver.publish(&catalog, next.clone()))?.0;
        }
        Err(contended())
    }

    /// Changes the members of one class, and returns the catalog after that.
    pub fn change_class(&self, name: &str, change: ClassChange) -> Result<Catalog, Failure> {
        let (from, to) = match change {
            ClassChange::Add(node, role) => (None, Some((node, role))),
            ClassChange::Promote(node) => (None, Some((node, MemberRole::Voter))),
            ClassChange::Remove(node) => (Some(node), None),
            ClassChange::Replace(from, to) => (Some(from), Some((to, MemberRole::Voter))),
        };
        if let Some((node, _)) = to {
            self.check_joiner(node, from)?;
        }
        let request = Move {
            must_be_member: matches!(change, ClassChange::Promote(_)),
            ..self.request(Some(name), from, to)
        };
        self.run(&request)
    }

    fn check_joiner(&self, node: NodeId, replaced: Option<NodeId>) -> Result<(), Failure> {
        let id = self.nodes.id_at(node);
        let why = match self.nodes.role_of(node) {
            None => format!("node {id} is not in the cluster; first add it without --group"),
            _ if replaced == Some(node) => format!("node {id} cannot replace itself; name another node"),
            _ => return Ok(()),
        };
        Err(Failure::new(Kind::Usage, why))
    }

    fn request(&self, class: Option<&str>, from: Option<NodeId>, to: Option<(NodeId, MemberRole)>) -> Move {
        let joiner = self.nodes.members.iter().find(|member| to.is_some_and(|(node, _)| node == member.id));
        // A node of a crash-tolerant cluster need not list its signing key. Its classes have it then.
        let key = joiner.map(|member| (member.id, member.signing_key));
        Move {
            class: class.map(String::from),
            from: from.map(|node| self.nodes.id_at(node)),
            to: to.map(|(node, role)| (self.nodes.id_at(node), role)),
            key: key.filter(|(_, key)| *key != VerifyingKey::default()),
            link_key: joiner.map(|member| member.key),
            faulty: self.faulty,
            nodes: self.nodes.nodes(),
            ..Move::default()
        }
    }

    /// Returns the catalog after the move.
    fn run(&self, request: &Move) -> Result<Catalog, Failure> {
        let survey = self.survey()?;
        if survey.cluster.level < level::GROUPS {
            return Ok(survey.catalog);
        }
        if let Some(preceding) = request.preceding(&survey.catalog) {
            self.carry_out(&preceding, survey)?;
            return self.carry_out(request, self.survey()?);
        }
        self.carry_out(request, survey)
    }

    /// A witness, and a node that replays its log, report an old feature level and version 0 of the catalog. A change by joint
    /// consensus proves that the level has risen, so this then waits for an answer from another node.
    fn survey(&self) -> Result<Survey, Failure> {
        let target = Target { addresses: self.addresses, config: Some(self.config) };
        let (has_risen, begun) = (has_learners(self.config) && 0 < self.nodes.epoch, Instant::now());
        loop {
            let survey = patiently(self.wait, || Survey::ask(&target, None, self.wait))?;
            if !has_risen || level::GROUPS <= survey.cluster.level {
                return Ok(survey);
            }
            if self.wait <= begun.elapsed() {
                let why = "no node with data could read the catalog of groups; start a majority of the voters, and repeat the command";
                return Err(Failure::new(Kind::Unhealthy, why));
            }
            std::thread::sleep(RETRY_PAUSE);
        }
    }

    fn carry_out(&self, request: &Move, survey: Survey) -> Result<Catalog, Failure> {
        let driver = self.driver(&survey)?;
        let (mut catalog, mut rounds) =
            (driver.believe(survey.catalog)?, Rounds::new(self, &driver, request.from));
        for _ in 0..ATTEMPTS_MAX {
            let earlier = request.waits_for(&catalog)?;
            if !earlier.is_empty() {
                driver.progress("finishing an earlier change of members first");
                catalog =
                    complete(&driver, &mut rounds, catalog, |class, _| earlier.contains(&class.first_group))?;
                continue;
            }
            let next = deal_catalog(request.begin(&catalog)?)?;
            check_quorums(&mut rounds, request, &catalog, &next)?;
            let has_won;
            (catalog, has_won) = patiently(self.wait, || driver.publish(&catalog, next.clone()))?;
            if has_won {
                return complete(&driver, &mut rounds, catalog, |class, placement| {
                    request.concerns(class, placement)
                });
            }
        }
        Err(contended())
    }

    fn driver(&self, survey: &Survey) -> Result<Driver, Failure> {
        let operator = survey.is_signed.then(|| self.operator_key(survey)).transpose()?;
        Ok(Driver::new(survey, self.token.clone(), operator, self.wait, self.progress))
    }

    fn operator_key(&self, survey: &Survey) -> Result<SigningKey, Failure> {
        let why = match (&self.operator, survey.cluster.operator) {
            (Some(key), Some(expected)) if key.public() == expected => return Ok(key.clone()),
            (Some(key), Some(expected)) => format!(
                "the given operator key has the public key {}, but the cluster's is {expected}; pass the right file with --operator-key",
                key.public()
            ),
            _ => "this change needs the operator's signature, because the cluster has or had a Byzantine-tolerant group; \
                  pass --operator-key FILE"
                .to_string(),
        };
        Err(Failure::new(Kind::Usage, why))
    }
}

/// Brings the moving classes that `is_chosen` selects to their targets, and ends their moves. Returns the catalog after that.
fn complete(
    driver: &Driver,
    rounds: &mut Rounds<'_>,
    mut catalog: Catalog,
    is_chosen: impl Fn(&Class, &Placement) -> bool,
) -> Result<Catalog, Failure> {
    for _ in 0..ATTEMPTS_MAX {
        driver.hand_out(&catalog, "?durable", driver.needed);
        let classes: Vec<(&Class, &Placement)> =
            catalog.moving().filter(|(class, placement)| is_chosen(class, placement)).collect();
        if classes.is_empty() {
            return Ok(catalog);
        }
        let target =
            |(class, placement): &(&Class, &Placement)| (class.first_group, placement.goal().clone());
        let targets: Vec<(GroupId, Configuration)> = classes.iter().map(target).collect();
        catalog = match rounds.run(&catalog, &classes)? {
            Ended::Reached => {
                patiently(driver.wait, || driver.publish(&catalog, catalog.end_moves(&targets)))?.0
            }
            Ended::Outdated => patiently(driver.wait, || driver.reread(&catalog))?,
        };
    }
    Err(contended())
}

/// Waits for a node that is to host groups, and refuses a move that some class could not complete with the nodes that answer.
fn check_quorums(
    rounds: &mut Rounds<'_>,
    request: &Move,
    before: &Catalog,
    next: &Catalog,
) -> Result<(), Failure> {
    let classes = || next.moving().filter(|(class, placement)| request.concerns(class, placement));
    if classes().next().is_none() {
        return Ok(());
    }
    let joiner = request.to.map(|(node, _)| node);
    let answering =
        rounds.answering(joiner.filter(|node| classes().any(|(_, placed)| placed.host(*node).is_some())))?;
    for (class, placement) in classes() {
        let name = &class.name;
        let short = |configuration| shortage(class, configuration, answering);
        // Some groups of an interrupted move may have left the current members behind.
        if let Some(why) = short(&placement.current).filter(|_| before.placement(class).target.is_none()) {
            let why = format!(
                "the group {name:?} has no quorum: {why}; start its members, or drop it with its keys"
            );
            return Err(Failure::new(Kind::Unhealthy, why));
        }
        if let Some(why) = short(placement.goal()) {
            let why = format!(
                "the group {name:?} would lose its quorum: {why}; start or replace the other members first"
            );
            return Err(Failure::new(Kind::Unhealthy, why));
        }
    }
    Ok(())
}

/// The numbers, if too few of the voters answer.
fn shortage(class: &Class, configuration: &Configuration, answering: NodeSet) -> Option<String> {
    let (voters, reachable) = (configuration.voters().len(), configuration.voters().and(answering).len());
    let needed = match class.protocol.capabilities().is_byzantine() {
        true => Quorum::new(voters, configuration.faulty.into())?.strong(),
        false => voters / 2 + 1,
    };
    (reachable < needed)
        .then(|| format!("{reachable} of {voters} voters are reachable, and {needed} are needed"))
}

/// Repeats a step while group 1 does not serve. It is often between two leaders when a node has just joined or died.
fn patiently<T>(wait: Duration, step: impl Fn() -> Result<T, Failure>) -> Result<T, Failure> {
    let begun = Instant::now();
    loop {
        match step() {
            Err(why) if matches!(why.kind, Kind::Unhealthy | Kind::Unknown) && begun.elapsed() < wait => {
                std::thread::sleep(RETRY_PAUSE);
            }
            result => return result,
        }
    }
}

fn contended() -> Failure {
    let message =
        format!("other commands changed the catalog {ATTEMPTS_MAX} times during this one; repeat it");
    Failure::new(Kind::ServerError, message)
}

impl From<MoveError> for Failure {
    fn from(error: MoveError) -> Failure {
        let is_state =
            matches!(error, MoveError::Creating(_) | MoveError::StillHost { .. } | MoveError::TooLarge(_));
        Failure::new(if is_state { Kind::ServerError } else { Kind::Usage }, error.to_string())
    }
}
