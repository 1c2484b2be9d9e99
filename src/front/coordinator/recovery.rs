//! Finishes the transactions whose coordinators have fallen silent, and removes the records of committed
//! transactions.
//!
//! A *part* is one group's share of a transaction.

use super::program;
use super::runtime::{Runtime, answer_of, integer, to_all};
use super::transaction::{Transaction, Verdict};
use quorate_core::base::{GroupId, Instant, ReadMode, SortedMap};
use quorate_resp::coordination::{Id, Message, Verb, decode_groups};
use quorate_resp::read;
use std::sync::Arc;
use std::time::Duration;

const LOOK_EVERY: Duration = Duration::from_millis(50);
const FORGET_EVERY: Duration = Duration::from_millis(50);
/// The maximum number of recoveries that run at a time. Each is repeated only after the part's timeout.
const RECOVERIES_MAX: usize = 32;

/// A part in a local replica.
struct Listed<'a> {
    id: Id,
    /// A number that changes when the part makes progress. It is negative once the part has committed.
    progress: i64,
    timeout: Duration,
    groups: &'a [u8],
}

fn take_listed<'a>(items: &mut &'a [u8]) -> Option<Listed<'a>> {
    let (id, progress) = (read::item(items)?.bytes.try_into().ok()?, integer(items)?);
    Some(Listed {
        id,
        progress,
        timeout: Duration::from_millis(integer(items)? as u64),
        groups: read::item(items)?.bytes,
    })
}

/// The last progress of a part, since when it has been unchanged, and whether this node has tried to recover
/// it.
#[derive(Clone, Copy)]
struct Seen {
    progress: i64,
    since: Instant,
    is_tried: bool,
}

/// Polls the local replicas while they have open parts, and recovers the parts that have timed out.
pub(super) async fn watch(runtime: Arc<Runtime>) {
    let (front_ends, mut seen) =
        (runtime.routes().front_ends.clone(), SortedMap::<(Id, GroupId), Seen>::new());
    let mut running = Vec::<(Id, Vec<GroupId>)>::new();
    loop {
        runtime.until(&|| !front_ends.transactions().announced().is_empty()).await;
        runtime.sleep(LOOK_EVERY).await;
        let (routes, mut groups) = (runtime.routes(), front_ends.transactions().announced());
        groups.retain(|group| {
            routes.groups.get(group).is_some_and(|view| view.is_member && !view.is_loading())
        });
        let lists = runtime
            .call(to_all(&groups, Message::new(Verb::List, Id::default())), Some(ReadMode::Local))
            .await;
        let (now, before, silent) =
            (runtime.now(), std::mem::take(&mut seen), runtime.state().silent.clone());
        running.retain(|(id, _)| runtime.state().owned.contains(id));
        for (group, list) in groups.into_iter().zip(lists) {
            let Ok((_, items)) = answer_of(list) else { continue };
            let is_follower = ![0, runtime.node().0.into()].contains(&routes.groups[&group].leader.get());
            let mut items = &items[..];
            while let Some(Listed { id, progress, timeout, groups }) = take_listed(&mut items) {
                let unchanged = before.get(&(id, group)).filter(|part| part.progress == progress);
                let mut part = unchanged.copied().unwrap_or(Seen { progress, since: now, is_tried: false });
                if runtime.state().owned.contains(&id) || running.iter().any(|(other, _)| *other == id) {
                    part.since = now;
                } else if timeout <= now.since(part.since) && running.len() < RECOVERIES_MAX {
                    // Every replica sees the same parts, so a follower recovers only one part of a group at a
                    // time. A silent group may be overloaded, so it gets only one repeated recovery at a
                    // time.
                    let groups = decode_groups(groups);
                    let must_wait = |asked: &GroupId| {
                        (is_follower && *asked == group)
                            || (part.is_tried && silent.contains(asked) && groups.contains(asked))
                    };
                    if !running.iter().flat_map(|(_, groups)| groups).any(must_wait) {
                        runtime.spawn(Box::pin(recover(runtime.clone(), id, groups.clone(), progress < 0)));
                        running.push((id, groups));
                        (part.since, part.is_tried) = (now, true);
                    }
                }
                seen.insert((id, group), part);
            }
        }
    }
}

/// `is_old` says that the transaction has committed long ago, so that nobody waits for its replies.
async fn recover(runtime: Arc<Runtime>, id: Id, groups: Vec<GroupId>, is_old: bool) {
    let (routes, transaction) = (runtime.routes(), Transaction::foreign(&runtime, id, groups));
    let Some(class) = &transaction.groups.first().and_then(|group| routes.router.catalog().whole_of(group.0))
    else {
        return;
    };
    if is_old {
        transaction.set_committed();
        transaction.commit(&mut |_| ()).await;
        return;
    }
    match transaction.inquire().await {
        Verdict::Unknown => {}
        Verdict::Aborted => _ = runtime.ask(transaction.to_all(Verb::Abort)).await,
        Verdict::Committed(program) => {
            let has_all_steps =
                program.is_empty() || program::run(&transaction, class, &program).await.is_some();
            if has_all_steps && let Ok(order) = transaction.order(&mut |_| ()).await {
                transaction.finish(&order).await;
            }
        }
    }
}

/// Sends the `Forget` messages that no other message has carried in time. A group must remember a commit
/// until all others have it too.
pub(super) async fn forget_committed(runtime: Arc<Runtime>) {
    loop {
        runtime.until(&|| !runtime.state().forgets.is_empty()).await;
        runtime.sleep(FORGET_EVERY).await;
        let (now, mut round) = (runtime.now(), Vec::new());
        runtime.state().forgets.retain(|group, (since, batch)| {
            let is_due = since.after(FORGET_EVERY) <= now;
            round.extend(is_due.then(|| (*group, std::mem::take(batch).into())));
            !is_due
        });
        runtime.post(round);
    }
}
