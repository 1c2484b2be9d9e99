//! Gives a running node new identity keys. The node creates them itself, so the private keys never leave it.
//!
//! First every Byzantine-tolerant class lists the new signing key. Then group 1 lists the keys in its next
//! epoch, and the node reconnects. If a peer refuses the current key, the node presents its previous key, so
//! that a peer that was down can catch up.

use super::nodes::{self, ask_all};
use super::{Failure, Kind, PAUSE};
use quorate_core::crypto::{PublicKey, VerifyingKey};
use quorate_core::wire::current_membership::Notice;
use quorate_core::wire::members::{Member, MemberId, Membership};
use quorate_replica::identity::members::has_learners;
use quorate_replica::identity::members::plan;
use quorate_replica::sync::env::{self, Client};
use quorate_runtime::config::Resolved;
use quorate_runtime::http::client::{Access, ClientError, HTTP_TIMEOUT};
use serde_json::Value;
use std::time::Duration;

/// How long a node may take to apply its previous key rotation.
const LAG_MAX: Duration = Duration::from_secs(5);
/// How long to wait for a node's peer connections to come up again.
const RELINK_WITHIN: Duration = Duration::from_secs(5);

/// The member with this id, if it can be asked for new keys.
pub fn member(id: MemberId, now: &Membership) -> Result<&Member, Failure> {
    let position = plan::position_of(id, now).map_err(|why| Failure::new(Kind::Usage, why))?;
    let member = now.members.iter().find(|member| member.id == position && !member.admin.is_empty());
    member
        .ok_or_else(|| Failure::new(Kind::Usage, format!("node {id} has no admin address in the membership")))
}

/// Asks a node for its next keys, and returns the member with these keys. The node returns the same keys
/// until they are in force.
pub(crate) async fn with_next_keys(
    id: MemberId,
    member: &Member,
    access: &Access,
) -> Result<Member, Failure> {
    let client = Client::new(&member.admin, HTTP_TIMEOUT, access);
    let ask = async || {
        let body = client.post("/keys/next").await?.body;
        let answer: Value = serde_json::from_str(&body).unwrap_or_default();
        let text = |name: &str| answer[name].as_str().unwrap_or_default();
        let signing_key = VerifyingKey::parse(text("signing_key")).ok().filter(VerifyingKey::is_valid);
        let Some((key, signing_key)) = PublicKey::parse(text("key")).ok().zip(signing_key) else {
            let message = format!("{} did not return valid keys: {body}", member.admin);
            return Err(Failure::new(Kind::ServerError, message));
        };
        Ok(Member { key, signing_key, ..member.clone() })
    };
    let is_unchanged = |next: &Member| next.key == member.key;
    let next = env::poll(LAG_MAX, PAUSE, ask, |next| !next.as_ref().is_ok_and(is_unchanged)).await?;
    if is_unchanged(&next) {
        let message =
            format!("node {id} has not yet applied its previous key rotation; try again in a moment");
        return Err(Failure::new(Kind::Unhealthy, message));
    }
    Ok(next)
}

/// Sends a committed membership to a node's admin endpoint. The node may have no peer connections, because it
/// knows only revoked keys of its peers.
pub(super) async fn hand_over(
    address: &str,
    membership: &Membership,
    access: &Access,
) -> Result<(), ClientError> {
    let client = Client::new(address, nodes::ANSWER_WITHIN, access);
    client.post_body("/members?notice", &Notice::encode(membership)).await.map(drop)
}

/// Waits until every member that answers would refuse the revoked keys, even after a restart. Returns the
/// members that have not confirmed this.
pub async fn await_members(
    now: &Membership,
    config: &Resolved,
    access: &Access,
    wait: Duration,
) -> Vec<MemberId> {
    let (mut asked, mut current, started): (Vec<String>, Vec<String>, _) =
        (nodes::admins(now).collect(), Vec::new(), env::now());
    let mut is_late = false;
    while !asked.is_empty() {
        let answers = ask_all(&std::mem::take(&mut asked), "/members?stored", config, access).await;
        for (address, answer) in answers {
            let epoch = answer["stored_epoch"].as_u64().or(answer["epoch"].as_u64());
            if Some(now.epoch) <= epoch {
                current.push(address);
            } else if env::since(started) < wait {
                if is_late && has_learners(config) && answer["epoch"].as_u64() < Some(now.epoch) {
                    // Ignore the result, because the next round shows whether the node has the membership.
                    let _ = hand_over(&address, now, access).await;
                }
                asked.push(address);
            }
        }
        is_late = true;
        env::sleep(if asked.is_empty() { Duration::ZERO } else { 4 * PAUSE }).await;
    }
    let behind = now.members.iter().filter(|member| !current.contains(&member.admin));
    behind.map(|member| now.id_at(member.id)).collect()
}

/// Waits briefly for a node to reconnect with its new keys, so that two nodes are never disconnected at once.
pub async fn await_links(member: &Member, config: &Resolved, access: &Access) {
    let is_down = |peer: &Value| peer["up"] == false;
    let has_link_down =
        |status: Value| status["peers"].as_array().is_some_and(|peers| peers.iter().any(is_down));
    let is_linked =
        async || !nodes::ask(&member.admin, "/statusz", config, access).await.is_some_and(has_link_down);
    env::wait_until(RELINK_WITHIN, PAUSE, is_linked).await;
}
