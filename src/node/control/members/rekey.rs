//! Gives a running node new identity keys. The node creates them itself, so the private halves never leave it.

use super::joint::mover;
use super::nodes::{self, ask_all};
use super::steps::{Driver, PAUSE, Plan};
use super::{Failure, Kind};
use crate::identity::members::has_learners;
use crate::identity::members::plan::{self, Action, Step};
use crate::status::Client;
use quorate_core::crypto::{PublicKey, VerifyingKey};
use quorate_core::wire::members::{Member, MemberId, Membership};
use quorate_core::wire::roster::Notice;
use quorate_runtime::config::Resolved;
use quorate_runtime::http::client::{ClientError, PATIENCE};
use quorate_runtime::http::token::Token;
use serde_json::Value;
use std::time::{Duration, Instant};

/// How long a node may lag behind its previous rotation.
const LAG_MAX: Duration = Duration::from_secs(5);
/// How long the links of a node get to come up again.
const RELINK_WITHIN: Duration = Duration::from_secs(5);

/// The member with this id, if it can be asked for new keys.
pub fn member(id: MemberId, now: &Membership) -> Result<&Member, Failure> {
    let position = plan::position_of(id, now).map_err(|why| Failure::new(Kind::Usage, why))?;
    let member = now.members.iter().find(|member| member.id == position && !member.admin.is_empty());
    member
        .ok_or_else(|| Failure::new(Kind::Usage, format!("node {id} has no admin address in the membership")))
}

/// Asks a node for its next keys, and returns the member with them. It gives the same keys until they are in force.
pub fn with_next_keys(id: MemberId, member: &Member, token: &Token) -> Result<Member, Failure> {
    let (client, begun) = (Client::new(&member.admin, PATIENCE, Some(token.clone())), Instant::now());
    loop {
        let body = client.post("/keys/next")?.body;
        let answer: Value = serde_json::from_str(&body).unwrap_or_default();
        let text = |name: &str| answer[name].as_str().unwrap_or_default();
        let signing_key = VerifyingKey::parse(text("signing_key")).ok().filter(VerifyingKey::is_valid);
        let Some((key, signing_key)) = PublicKey::parse(text("key")).ok().zip(signing_key) else {
            let message = format!("{} did not return valid keys: {body}", member.admin);
            return Err(Failure::new(Kind::ServerError, message));
        };
        if key != member.key {
            return Ok(Member { key, signing_key, ..member.clone() });
        }
        if LAG_MAX <= begun.elapsed() {
            let message =
                format!("node {id} has not yet applied its previous key rotation; try again in a moment");
            return Err(Failure::new(Kind::Unhealthy, message));
        }
        std::thread::sleep(PAUSE);
    }
}

/// Rotates a node's keys where group 1 has learners, and returns the membership after that.
pub fn rotate(driver: &Driver, id: MemberId) -> Result<Membership, Failure> {
    // The leader's members are committed, and a pending change is over.
    let now = driver.reach(&Rekey { id, change: None })?;
    let old = member(id, &now)?;
    let new = with_next_keys(id, old, &driver.token)?;
    // The node keeps its old key until the next rotation, so the classes can change one after another.
    mover(driver, &now, |mover| mover.rekey(new.id, (new.key, new.signing_key)))?;
    driver.reach(&Rekey { id, change: Some((old.key, new)) })
}

struct Rekey {
    id: MemberId,
    /// The key to revoke, and the member after that.
    change: Option<(PublicKey, Member)>,
}

impl Plan for Rekey {
    fn step(&self, now: &Membership) -> Result<Step, String> {
        plan::position_of(self.id, now)?;
        if now.is_joint() {
            return Ok(Step::Wait);
        }
        let mut next = Membership { approval: Vec::new(), ..now.clone() };
        // Only the old key is replaced. After two rotations by other commands, the new key is itself a revoked one.
        let Some((old, new)) = &self.change else { return Ok(Step::Done) };
        let Some(listed) = next.members.iter_mut().find(|member| member.id == new.id && member.key == *old)
        else {
            return Ok(Step::Done);
        };
        *listed = new.clone();
        Ok(Step::Submit(Action::Admit, Box::new(now.change_to(next))))
    }

    fn prepare(&self, _: &Driver, _: Action, _: &Membership) -> Result<String, Failure> {
        Ok(format!("listing the new keys of node {}", self.id))
    }
}

/// Hands a committed membership to a node that may have no link, because it knows only revoked keys of its peers.
pub(super) fn hand_over(address: &str, membership: &Membership, token: &Token) -> Result<(), ClientError> {
    let client = Client::new(address, nodes::ANSWER_WITHIN, Some(token.clone()));
    client.post_body("/members?notice", &Notice::encode(membership)).map(drop)
}

/// Waits until every member that answers would refuse the revoked keys, also after a restart. Returns the members that may not.
pub fn await_members(now: &Membership, config: &Resolved, token: &Token, wait: Duration) -> Vec<MemberId> {
    let (mut asked, mut current, begun): (Vec<String>, Vec<String>, _) =
        (nodes::admins(now).collect(), Vec::new(), Instant::now());
    let mut is_late = false;
    while !asked.is_empty() {
        let answers = ask_all(&std::mem::take(&mut asked), "/members?stored", config);
        for (address, answer) in answers {
            let epoch = answer["stored_epoch"].as_u64().or(answer["epoch"].as_u64());
            if Some(now.epoch) <= epoch {
                current.push(address);
            } else if begun.elapsed() < wait {
                if is_late && has_learners(config) && answer["epoch"].as_u64() < Some(now.epoch) {
                    // The next round shows whether it has helped.
                    let _ = hand_over(&address, now, token);
                }
                asked.push(address);
            }
        }
        is_late = true;
        std::thread::sleep(if asked.is_empty() { Duration::ZERO } else { 4 * PAUSE });
    }
    let behind = now.members.iter().filter(|member| !current.contains(&member.admin));
    behind.map(|member| now.id_at(member.id)).collect()
}

/// Gives a node a moment to link with its new keys, so that two nodes are not without links at once.
pub fn await_links(member: &Member, config: &Resolved) {
    let is_down = |peer: &Value| peer["up"] == false;
    let has_link_down =
        |status: Value| status["peers"].as_array().is_some_and(|peers| peers.iter().any(is_down));
    let begun = Instant::now();
    while nodes::ask(&member.admin, "/statusz", config).is_some_and(has_link_down)
        && begun.elapsed() < RELINK_WITHIN
    {
        std::thread::sleep(PAUSE);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::base::NodeId;

    #[test]
    fn a_delayed_command_does_not_list_a_key_that_was_revoked_meanwhile() {
        let keyed = |key| Member { key: PublicKey([key; 32]), ..Member::bare(NodeId(1)) };
        let listing = |key| Membership { epoch: 1, members: vec![keyed(key)], ..Membership::default() };
        let rekey = Rekey { id: MemberId::new(1).unwrap(), change: Some((keyed(1).key, keyed(2))) };
        let next = Box::new(Membership { epoch: 2, ..listing(2) });
        assert_eq!(rekey.step(&listing(1)), Ok(Step::Submit(Action::Admit, next)));
        assert_eq!([2, 3].map(|key| rekey.step(&listing(key))), [Ok(Step::Done), Ok(Step::Done)]);
    }
}
