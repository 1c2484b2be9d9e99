//! Finds out whether this node was removed from the cluster, or is only cut off by a network split. The
//! members refuse connections from a node that was removed while it was away. So the node asks their admin
//! endpoints before it serves clients, and whenever it lacks links.

use super::handover::HandoverClient;
use super::replicas;
use crate::members::nodes::admins;
use quorate_core::base::hex::from_hex;
use quorate_core::base::{NodeId, NodeSet};
use quorate_core::wire::current_membership::Notice;
use quorate_core::wire::members::{MemberId, Membership};
use quorate_replica::context::Context;
use quorate_replica::events::{Event, EventSink};
use quorate_replica::groups::Directory;
use quorate_replica::identity::members::plan::has_left;
use quorate_replica::identity::members::{genesis, stored};
use quorate_replica::sync::env;
use quorate_runtime::http::client::Access;
use serde_json::Value;
use std::rc::Rc;
use std::time::Duration;

const PERIOD: Duration = Duration::from_secs(2);
/// How long the check at startup waits for members that do not answer. Later checks wait for `WAIT`.
const WAIT_AT_START: Duration = Duration::from_secs(1);
const WAIT: Duration = Duration::from_secs(3);

/// Asks once, before the node serves.
pub(super) fn check_at_start(directory: &Directory, events: &EventSink, access: &Access) {
    if let Some(membership) = stored::read(&directory.config().node.dir) {
        follow(directory, &membership, events);
    }
    env::block_on(check(directory, NodeSet::default(), WAIT_AT_START, events, access));
}

/// Repeats the check periodically. Once this node was removed, hands over the writes of its eventually
/// consistent replicas.
pub async fn run(context: Rc<Context>, events: EventSink) {
    let Some(directory) = context.probe.groups().map(|access| &access.directory) else { return };
    let membership = loop {
        if let Some(membership) = directory.removal() {
            break membership;
        }
        env::sleep(PERIOD).await;
        let peers = context.status.facts().peers;
        check(
            directory,
            peers.iter().filter(|peer| peer.up).map(|peer| NodeId(peer.node)).collect(),
            WAIT,
            &events,
            &context.admin_access,
        )
        .await;
    };
    follow(directory, &membership, &events);
    let handover_client =
        HandoverClient::new(directory, membership, context.admin_access.clone(), events).await;
    replicas::send(&context, directory, handover_client).await;
}

async fn check(directory: &Directory, linked: NodeSet, wait: Duration, events: &EventSink, access: &Access) {
    if directory.unlogged().removal.get().is_none()
        && let Some(membership) = inquire(directory, linked, wait, access).await
    {
        follow(directory, &membership, events);
    }
}

/// Stops serving clients, if this committed membership shows that the node was removed.
pub(super) fn follow(directory: &Directory, membership: &Membership, events: &EventSink) {
    if has_left(directory.config().member_id(), membership)
        && directory.unlogged().removal.set(membership.clone()).is_ok()
    {
        directory.routes().latest().front_ends.set_removed();
        let what = format!(
            "this node was removed from the cluster by epoch {}, and serves no more data",
            membership.epoch
        );
        events.emit(Event::Warning { what });
    }
}

/// Asks the members that this node knows, and returns the membership that has removed it, if any. If none of
/// them answers, it asks the members in its configuration, where the operator can name current ones.
async fn inquire(
    directory: &Directory,
    linked: NodeSet,
    wait: Duration,
    access: &Access,
) -> Option<Membership> {
    let (config, current) = (directory.config(), directory.membership().latest());
    let known = poll(directory, &current.membership, linked, wait, access).await?;
    let (configured, is_unknown) = (genesis(config), known.denials == 0 && linked.is_empty());
    match known.removal() {
        None if is_unknown && wait == WAIT && !admins(&configured).eq(admins(&current.membership)) => {
            poll(directory, &configured, linked, wait, access).await?.removal()
        }
        removal => removal,
    }
}

async fn poll(
    directory: &Directory,
    membership: &Membership,
    linked: NodeSet,
    wait: Duration,
    access: &Access,
) -> Option<Tally> {
    let config = directory.config();
    let others = || membership.members.iter().filter(|member| member.id != config.node.id);
    let is_byzantine = directory.needs_signed_nodes() || config.group.protocol.capabilities().is_byzantine();
    let mut tally = Tally::new(config.member_id(), others().count(), is_byzantine);
    let (sender, answers) = env::channel(membership.members.len());
    let mut pending = 0;
    for member in others().filter(|member| !linked.contains(member.id) && !member.admin.is_empty()) {
        let (client, sender) = (env::Client::reader(&member.admin, wait, access), sender.clone());
        let (cluster, own) = (config.cluster.id.to_string(), config.node.id.0);
        pending += 1;
        env::detach(async move {
            let reply = env::timeout(wait, client.get("/members")).await.and_then(Result::ok);
            let answer = reply.and_then(|reply| serde_json::from_str::<Value>(&reply.body).ok());
            // Another node may have taken over the member's address.
            sender.send(answer.filter(|answer| answer["cluster"] == cluster && answer["node"] != own)).await;
        });
    }
    // At startup, stop waiting once this node is probably still a member. Later checks wait for every answer,
    // because the first may be out of date.
    while 0 < pending && !(wait == WAIT_AT_START && tally.is_likely_member()) {
        pending -= 1;
        answers.recv().await?.iter().for_each(|answer| tally.add(answer));
    }
    Some(tally)
}

/// The answers of distinct members.
struct Tally {
    me: MemberId,
    others: usize,
    is_byzantine: bool,
    /// The memberships in the answers that say that this node was removed.
    removals: Vec<Membership>,
    /// The number of answers that do not say so.
    denials: usize,
    /// The positions that the answers have named. Two addresses may lead to one node.
    answered: Vec<u64>,
}

impl Tally {
    fn new(me: MemberId, others: usize, is_byzantine: bool) -> Tally {
        Tally { me, others, is_byzantine, removals: Vec::new(), denials: 0, answered: Vec::new() }
    }

    fn add(&mut self, answer: &Value) {
        if answer["node"].as_u64().is_some_and(|node| self.answered.contains(&node)) {
            return;
        }
        self.answered.extend(answer["node"].as_u64());
        // The first Byzantine-tolerant class may be newer than this node's catalog.
        self.is_byzantine |= answer["needs_signature"] == true;
        let notice =
            answer["membership"].as_str().and_then(from_hex).and_then(|bytes| Notice::decode(&bytes));
        match notice.filter(|notice| has_left(self.me, &notice.0)) {
            Some(Notice(membership)) => self.removals.push(membership),
            None => self.denials += 1,
        }
    }

    /// Half of the other members, rounded up. That is more than can be Byzantine, and intersects every quorum
    /// that could remove this node.
    fn half(&self) -> usize {
        self.others.div_ceil(2)
    }

    fn is_likely_member(&self) -> bool {
        self.removals.is_empty() && self.half() <= self.denials
    }

    fn removal(&self) -> Option<Membership> {
        let needed = if self.is_byzantine { self.half() } else { 1 };
        let count = |one: &Membership| self.removals.iter().filter(|other| *other == one).count();
        self.removals.iter().find(|one| needed <= count(one)).cloned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::base::hex::to_hex;
    use quorate_core::wire::members::Member;
    use serde_json::json;

    fn without(node: u8, epoch: u64, needs_signature: bool) -> Value {
        let members = (1..=5).map(|id| Member::bare(NodeId(id))).collect();
        let mut membership = Membership { epoch, members, ..Membership::default() };
        membership.retire(NodeId(node));
        json!({"membership": to_hex(&Notice::encode(&membership)), "needs_signature": needs_signature})
    }

    #[test]
    fn one_member_is_believed_only_where_none_may_be_byzantine() {
        for (is_byzantine, answers, epoch) in [
            (false, [without(1, 2, false), without(5, 1, false)], Some(2)),
            (false, [without(1, 2, false), without(5, 1, true)], None),
            (true, [without(1, 2, false), json!({"membership": "zz"})], None),
            (true, [without(1, 9, true), without(1, 2, true)], None),
            (true, [without(1, 2, true), without(1, 2, true)], Some(2)),
        ] {
            let mut tally = Tally::new(MemberId::new(1).unwrap(), 4, is_byzantine);
            answers.iter().for_each(|answer| tally.add(answer));
            assert_eq!(tally.removal().map(|membership| membership.epoch), epoch, "{answers:?}");
        }
    }
}
