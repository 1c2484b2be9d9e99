//! Adds, promotes, removes or replaces a node where group 1 has learners.

use super::nodes::{self, Nodes};
use super::steps::{Driver, PAUSE, Plan};
use super::{Failure, Kind, Mover, Progress, rekey};
use crate::identity::members::plan::{self, Action, Goal, Step};
use crate::identity::members::{self, approval};
use crate::status::Client;
use quorate_core::base::NodeId;
use quorate_core::catalog::Catalog;
use quorate_core::crypto::SigningKey;
use quorate_core::protocol::bft::{EpochCertificate, Vote};
use quorate_core::wire::members::{Member, MemberId, MemberRole, Membership};
use quorate_runtime::config::Resolved;
use quorate_runtime::http::client::ClientError;
use quorate_runtime::http::token::Token;
use serde_json::Value;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// A node that was started just before the command gets this long to answer.
const STARTS_WITHIN: Duration = Duration::from_secs(2);
/// How long a node that is being removed gets to answer its last clients.
const LEAVE_WITHIN: Duration = Duration::from_secs(5);

/// A node that joins.
pub struct Newcomer {
    /// Its id.
    pub id: MemberId,
    /// Its keys and addresses.
    pub member: Member,
    /// Where to write the membership that it starts from, if this host has its files.
    pub charter: Option<PathBuf>,
    /// The advice for the case that it does not run.
    pub how_to_start: String,
}

/// One command's change.
struct Change<'a> {
    goal: Goal,
    newcomer: Option<&'a Newcomer>,
    /// The signed catalog, which a new node must have before it gets a link.
    catalog: Option<Catalog>,
    /// The new node is not running, so the leader promotes it later by itself.
    is_staged: bool,
}

/// Reaches the goal. Returns the membership then, and the outcome in a sentence.
pub fn change(
    driver: &Driver,
    goal: Goal,
    newcomer: Option<&Newcomer>,
) -> Result<(Membership, String), Failure> {
    let answers = |new: &Newcomer| nodes::ask(&new.member.admin, "/members", driver.config).is_some();
    let has_started = |new: &Newcomer| {
        let begun = Instant::now();
        while !answers(new) {
            if STARTS_WITHIN <= begun.elapsed() {
                return false;
            }
            std::thread::sleep(PAUSE);
        }
        true
    };
    let will_vote = matches!(goal, Goal::Add { role: MemberRole::Voter | MemberRole::Witness, .. });
    // The leader can neither sign a promotion nor move other groups.
    let is_staged = will_vote
        && driver.key.is_none()
        && driver.nodes.has_one_group()
        && !newcomer.is_some_and(has_started);
    let catalog = newcomer.and_then(|_| driver.nodes.signed_catalog(driver.config));
    let change = Change { goal, newcomer, catalog, is_staged };
    let now = driver.reach(&change)?;
    let outcome = match &change.goal {
        Goal::Add { id, .. } | Goal::Promote(id) => {
            mover(driver, &now, |mover| mover.move_groups(None, Some(id.position())))?;
            let role = now.role_of(id.position()).map_or("member", MemberRole::name);
            match newcomer.filter(|new| now.learners.contains(id.position()) && (is_staged || !answers(new)))
            {
                Some(new) if is_staged => {
                    format!(
                        "node {id} is a learner, and is promoted when it has caught up; {}",
                        new.how_to_start
                    )
                }
                Some(new) => format!("node {id} is a learner; {}", new.how_to_start),
                None => format!("node {id} is a {role}"),
            }
        }
        Goal::Remove(id) => format!("node {id} was removed; if it is running, it stops by itself"),
        Goal::Replace { old, id, .. } => {
            format!("node {id} has replaced node {old}, which stops by itself if it is running")
        }
    };
    Ok((now, outcome))
}

/// Runs `work` on the groups other than group 1.
pub fn mover<T>(driver: &Driver, nodes: &Membership, work: impl FnOnce(&Mover) -> T) -> T {
    let admins = nodes::admins(nodes).filter(|address| !driver.nodes.is_lost(address));
    let (addresses, token, operator) =
        (&admins.collect::<Vec<_>>(), driver.token.clone(), driver.key.clone());
    work(&Mover {
        addresses,
        config: driver.config,
        nodes,
        token,
        operator,
        faulty: None,
        wait: driver.wait,
        progress: driver.progress,
    })
}

impl Change<'_> {
    fn ids(&self) -> (Option<MemberId>, Option<MemberId>) {
        match self.goal {
            Goal::Add { id, .. } | Goal::Promote(id) => (None, Some(id)),
            Goal::Remove(old) => (Some(old), None),
            Goal::Replace { old, id, .. } => (Some(old), Some(id)),
        }
    }

    /// A node without the signed catalog would accept a forged one from a faulty member, so it must have stored it before it is added.
    fn hand_over_catalog(&self, driver: &Driver) -> Result<(), Failure> {
        let Some((new, catalog)) = self.newcomer.zip(self.catalog.as_ref()) else { return Ok(()) };
        let (begun, mut has_reported) = (Instant::now(), false);
        loop {
            match driver.client(&new.member.admin).post_body("/catalog/adopt?durable", &catalog.encode()) {
                Ok(_) => return Ok(()),
                Err(ClientError::Connect { .. } | ClientError::Refused { status: 503, .. })
                    if begun.elapsed() < driver.wait => {}
                Err(error) => {
                    let message =
                        format!("node {} must store the signed catalog before it is added: {error}", new.id);
                    return Err(Failure::new(Failure::from(error).kind, message));
                }
            }
            if !std::mem::replace(&mut has_reported, true) {
                driver.report(&format!(
                    "waiting until node {} has stored the signed catalog; {}",
                    new.id, new.how_to_start
                ));
            }
            std::thread::sleep(PAUSE);
        }
    }
}

impl Plan for Change<'_> {
    fn step(&self, now: &Membership) -> Result<Step, String> {
        let staged = self.ids().1.filter(|_| self.is_staged).map(MemberId::position);
        Ok(match (plan::next_step(&self.goal, now)?, staged) {
            (Step::Submit(Action::Admit, mut next), Some(node)) => {
                next.staged.insert(node);
                Step::Submit(Action::Admit, next)
            }
            (Step::Submit(..), Some(node)) if now.staged.contains(node) => Step::Done,
            (step, _) => step,
        })
    }

    fn prepare(&self, driver: &Driver, action: Action, now: &Membership) -> Result<String, Failure> {
        let (old, new) = self.ids();
        if action == Action::Admit {
            self.hand_over_catalog(driver)?;
            // A spare may have waited through many key rotations. A node that is not running gets the members in its charter file.
            if let Some(new) = self.newcomer.filter(|_| 0 < now.epoch) {
                let _ = rekey::hand_over(&new.member.admin, now, &driver.token);
            }
        } else if let Some(old) = old {
            mover(driver, now, |mover| mover.move_groups(Some(old.position()), new.map(MemberId::position)))?;
            if action == Action::Retire {
                ask_to_leave(driver, old, now);
            }
        }
        let [old, new] = [old, new].map(|id| id.map_or(0, MemberId::get));
        Ok(match action {
            Action::Admit => format!("adding node {new} as a learner"),
            Action::Promote => format!("node {new} has caught up; promoting it"),
            Action::Swap => format!("node {new} has caught up; giving it the vote of node {old}"),
            Action::Demote => format!("demoting node {old} to a learner"),
            Action::Retire => format!("removing node {old}"),
        })
    }

    fn observe(&self, now: &Membership) -> Result<(), Failure> {
        // Only for a learner: a node does not vote until its log has reached the membership in this file.
        let is_learner = |new: &&Newcomer| {
            plan::has_joined(new.id, &new.member, now) && now.learners.contains(new.member.id)
        };
        match self.newcomer.filter(is_learner).and_then(|new| new.charter.as_ref()) {
            Some(charter) => write_charter(now, self.catalog.as_ref(), charter),
            None => Ok(()),
        }
    }

    fn newcomer(&self) -> Option<(NodeId, String)> {
        let hint = self.newcomer.map_or("start it".into(), |new| new.how_to_start.clone());
        self.ids().1.map(|id| (id.position(), hint))
    }
}

/// Writes the file from which a new node starts. Epoch 0 is in its configuration.
pub fn write_charter(membership: &Membership, catalog: Option<&Catalog>, path: &Path) -> Result<(), Failure> {
    let charter = EpochCertificate::unsigned(Vote::default(), membership.clone());
    let charters = Vec::from_iter((0 < membership.epoch).then_some(charter));
    if charters.is_empty() && catalog.is_none() {
        return Ok(());
    }
    members::write_with(&charters, catalog, path).map_err(|error| {
        let message = format!(
            "{}: cannot write it ({error}); check the path, its owner and free space",
            path.display()
        );
        Failure::new(Kind::Io, message)
    })
}

/// Lets a learner answer its last clients. It may be dead, so nothing here fails.
fn ask_to_leave(driver: &Driver, id: MemberId, now: &Membership) {
    let member = now.members.iter().find(|member| member.id == id.position());
    let Some(member) = member.filter(|member| !driver.nodes.is_lost(&member.admin)) else { return };
    let (client, begun) = (driver.client(&member.admin), Instant::now());
    while begun.elapsed() < LEAVE_WITHIN {
        match client.post(&format!("/members/leave?id={id}")) {
            Ok(reply)
                if serde_json::from_str(&reply.body)
                    .is_ok_and(|answer: Value| answer["connections"] != 0) => {}
            // It has not heard of its demotion yet.
            Err(ClientError::Refused { status: 503, .. }) => (),
            _ => return,
        }
        std::thread::sleep(PAUSE);
    }
}

/// Commits the present members again, with the operator's signature.
struct Countersign<'a> {
    config: &'a Resolved,
}

impl Plan for Countersign<'_> {
    fn step(&self, now: &Membership) -> Result<Step, String> {
        Ok(match now {
            _ if now.is_joint() => Step::Wait,
            _ if nodes::is_signed(now, self.config) => Step::Done,
            // The leader could not sign a promotion, so nothing stays staged.
            _ => Step::Submit(
                Action::Admit,
                Box::new(now.change_to(Membership { staged: Default::default(), ..now.clone() })),
            ),
        })
    }
    fn prepare(&self, _: &Driver, _: Action, now: &Membership) -> Result<String, Failure> {
        Ok(format!("signing the members of epoch {}", now.epoch))
    }
}

/// Call it before the first signed version of the catalog, after which nodes follow only signed memberships.
pub fn sign_present(
    (addresses, config): (&[String], Option<&Resolved>),
    token: &Token,
    key: &SigningKey,
    wait: Duration,
    progress: Progress,
) -> Result<(), Failure> {
    let Some(config) = config else {
        let is_unsigned = |address: &String| {
            let reply = Client::new(address, nodes::ANSWER_WITHIN, None).get("/members");
            let answer: Value =
                reply.ok().and_then(|reply| serde_json::from_str(&reply.body).ok()).unwrap_or_default();
            answer["needs_signature"] == false && answer["epoch"] != 0
        };
        let message = "the cluster's nodes have changed, and this change must sign them; pass --config FILE";
        return if addresses.iter().any(is_unsigned) {
            Err(Failure::new(Kind::Usage, message))
        } else {
            Ok(())
        };
    };
    if !members::has_learners(config) {
        return Ok(());
    }
    let nodes = Nodes::find(config, addresses);
    if nodes.needs_signature
        || nodes.membership.epoch == 0
        || approval::is_signed(&nodes.membership, config.cluster.id, key.public())
    {
        return Ok(());
    }
    let driver = Driver { config, nodes, token: token.clone(), key: Some(key.clone()), wait, progress };
    driver.reach(&Countersign { config }).map(drop)
}
