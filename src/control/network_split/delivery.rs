//! Submits *queued writes*, which a node has stored while their group was unreachable, to the groups that own
//! their keys.
//!
//! Each write names the group for which it was queued, its *origin*. If a resize has replaced that group, the
//! write goes to the groups that own its keys now. The new groups have a copy of the origin's record of
//! executed writes, so they recognise a duplicate. If the keys are now in several partitions, one partition
//! *claims* the write. A transaction then runs the write inside a `ONCE` command, whose id is derived from
//! that claim.

use super::queue::encode;
use quorate_catalog::{Class, Router};
use quorate_core::base::{GROUP_ONE, GroupId, SortedMap, level};
use quorate_core::wire::hop::Failure;
use quorate_front::shared::caller::Replies;
use quorate_front::shared::network_split::Write;
use quorate_front::shared::transactions::Coordination;
use quorate_replica::groups::Directory;
use quorate_replica::probe::GroupAccess;
use quorate_replica::sync::bell::once;
use quorate_replica::sync::env;
use quorate_resp::coordination::allows_transactions;
use quorate_resp::deferred::{Condition, DeferredHeader, HANDED_OVER, Outcome, Status, command_of};
use quorate_resp::named::{ClientId, NAME_BYTES_MAX, Name, Owner};
use quorate_resp::{Op, batch};
use quorate_store::commands::system::deferred::{DROPPED, claimed_at};

const SPLIT: &str =
    "CROSSSLOT a resize has put the keys of this write into several partitions; it was not executed";

/// The oldest pending writes of one origin, with their sequence numbers. Never empty.
pub(super) struct Batch {
    /// The id of the queue that holds the writes.
    pub queue: u64,
    pub writes: Vec<(u64, Write)>,
    /// Whether the queue is that of a removed node.
    pub is_handed_over: bool,
}

/// The results in the replies to a batch, up to the first write that was not executed.
pub(super) fn outcomes(replies: &Replies) -> impl Iterator<Item = Outcome> {
    let spans = std::iter::once(&0).chain(&replies.ends).zip(&replies.ends);
    spans.map_while(|(start, end)| Outcome::of_reply(replies.bytes.get(*start as usize..*end as usize)?))
}

/// Whether the group was dropped, or replaced by a resize.
pub(super) fn is_gone(directory: &Directory, group: GroupId) -> bool {
    let routes = directory.routes().latest();
    let catalog = routes.router.catalog();
    catalog.has_dropped(group) || catalog.class_of(group).is_some_and(|class| !catalog.is_owner(class))
}

pub(super) fn keys(write: &Write) -> Vec<&[u8]> {
    command_of(&write.command).map(|command| command.keys().collect()).unwrap_or_default()
}

/// The class that owns the first key of the write now.
pub(super) fn class_of<'a>(router: &'a Router, write: &Write) -> &'a Class {
    router.class_of(keys(write).first().copied().unwrap_or_default())
}

async fn call(access: &GroupAccess, group: GroupId, body: Vec<u8>, is_write: bool) -> Option<Replies> {
    let (give, take) = once();
    access.caller.call(group, body.into(), is_write, move |result| give.give(result));
    take.await?.ok()
}

/// Whether a linearizable read succeeds. Unlike a write, it leaves no entry in a minority's log.
pub(super) async fn probe(access: &GroupAccess, group: GroupId) -> bool {
    call(access, group, batch::encode(Op::Dbsize, &[]), false).await.is_some()
}

/// Brings this node's users and catalog up to date, and returns whether writes may be submitted. They may be
/// even if group 1 is unreachable, provided that the node has confirmed the users at least once since it
/// started.
pub(super) async fn confirm_users(access: &GroupAccess) -> bool {
    let users = access.directory.routes().latest().front_ends.users().clone();
    if probe(access, GROUP_ONE).await {
        users.confirm();
    }
    users.is_confirmed()
}

impl Batch {
    fn origin(&self) -> GroupId {
        self.writes[0].1.group
    }

    /// Encodes some of the batch's writes for `group`.
    fn encode<'a>(
        &self,
        access: &GroupAccess,
        group: GroupId,
        writes: impl Iterator<Item = &'a (u64, Write)>,
        condition: Condition,
    ) -> Vec<u8> {
        let (routes, mut body) = (access.directory.routes().latest(), Vec::new());
        let quota = routes.groups.get(&group).map_or(0, |view| view.memory_max);
        let min_pending = self.writes[0].0 | if self.is_handed_over { HANDED_OVER } else { 0 };
        let origin = (group != self.origin()).then(|| self.origin());
        for (sequence, write) in writes {
            let header = DeferredHeader {
                queue: self.queue,
                sequence: *sequence,
                min_pending,
                quota,
                condition,
                origin,
            };
            encode(write, header, routes.front_ends.users(), &mut body);
        }
        body
    }
}

/// Returns the results of the first writes of the batch, or none after a failure.
pub(super) async fn submit(access: &GroupAccess, batch: &Batch) -> Vec<Outcome> {
    if is_gone(&access.directory, batch.origin()) {
        return follow(access, batch).await;
    }
    let body = batch.encode(access, batch.origin(), batch.writes.iter(), Condition::Always);
    call(access, batch.origin(), body, true).await.iter().flat_map(outcomes).collect()
}

/// Like `submit`, after a resize has replaced the origin: sends the writes to the groups that own their keys
/// now.
async fn follow(access: &GroupAccess, batch: &Batch) -> Vec<Outcome> {
    let routes = access.directory.routes().latest();
    let class = class_of(&routes.router, &batch.writes[0].1);
    // In these cases the class cannot have the origin's records, so the writes fail here. Any other group
    // that lacks the records reports that itself.
    if class.level < level::V6
        || class.first_group < batch.origin()
        || class.protocol.capabilities().is_eventual()
    {
        let lost = batch
            .writes
            .iter()
            .take_while(|(_, write)| class_of(&routes.router, write).first_group == class.first_group);
        return lost.map(|_| Outcome::error(Status::Failed, DROPPED)).collect();
    }
    let owner = |(_, write): &(u64, Write)| {
        let mut groups = keys(write).into_iter().map(|key| routes.router.group_of(key));
        groups.next().filter(|first| class.ids().contains(&first.0) && groups.all(|other| other == *first))
    };
    let owners = Vec::from_iter(batch.writes.iter().map_while(owner));
    if owners.is_empty() {
        return Vec::from_iter(run_across_partitions(access, batch, class).await);
    }
    let run = async |group: GroupId| {
        let own =
            batch.writes.iter().zip(&owners).filter(|(_, owner)| **owner == group).map(|(write, _)| write);
        let replies = call(access, group, batch.encode(access, group, own, Condition::Always), true).await;
        (group, Vec::from_iter(replies.iter().flat_map(outcomes)).into_iter())
    };
    let groups = std::collections::BTreeSet::from_iter(owners.iter().copied());
    let mut results = SortedMap::from_iter(env::join_all(groups.into_iter().map(run)).await);
    owners.iter().map_while(|group| results.get_mut(group)?.next()).collect()
}

/// Runs the first write of the batch, whose keys are now in several partitions.
async fn run_across_partitions(access: &GroupAccess, batch: &Batch, class: &Class) -> Option<Outcome> {
    let (routes, (sequence, write)) = (access.directory.routes().latest(), &batch.writes[0]);
    let home = routes.router.group_of(keys(write).first().copied().unwrap_or_default());
    let body = batch.encode(access, home, batch.writes.iter().take(1), Condition::Claim);
    let claim = outcomes(&call(access, home, body, true).await?).next()?;
    let Some(time) = claimed_at(&claim) else { return Some(claim) };
    let is_one_class =
        keys(write).iter().all(|key| routes.router.class_of(key).first_group == class.first_group);
    let can_coordinate = allows_transactions(class.partitions, class.protocol.capabilities());
    let command =
        command_of(&write.command).filter(|_| write.version.is_none() && is_one_class && can_coordinate);
    let Some(command) = command else { return Some(Outcome::error(Status::Failed, SPLIT)) };
    let id = format!("{}-{:x}-{sequence:x}", time.0, batch.queue);
    let quota = routes.groups.get(&home).map_or(0, |view| view.memory_max);
    let name =
        Name { op: command.op, is_full: false, sequence: 1, quota, client: ClientId::parse(id.as_bytes())? };
    let scope =
        routes.front_ends.users().admit_queued(write).map(|mut both| both.split_off(write.command.len()));
    let (mut buffer, mut body) = ([0; NAME_BYTES_MAX], scope.unwrap_or_default());
    let args = std::iter::once(name.owned_by(Owner::NODES).encode(&mut buffer)).chain(command.args());
    batch::write(&mut body, Op::Once, 0, args);
    let (give, take) = once::<Result<Replies, Failure>>();
    access
        .caller
        .coordinate(class.first_group, Coordination::Single, body.into(), move |result| give.give(result));
    let Replies { bytes, ends } = take.await?.ok()?;
    let reply = bytes.get(ends.iter().rev().nth(1).map_or(0, |end| *end as usize)..)?;
    let is_transient = ["-TRYAGAIN", "-INDETERMINATE", "-CLUSTERDOWN", "-LOADING", "-OVERLOADED"];
    let status = if reply.starts_with(b"-") { Status::Failed } else { Status::Applied };
    // These commands reply with a status or an integer, which both versions of RESP write alike.
    (!is_transient.iter().any(|code| reply.starts_with(code.as_bytes())))
        .then(|| Outcome { status, replies: [reply.to_vec(), reply.to_vec()] })
}
