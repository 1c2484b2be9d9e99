//! Settles a transaction on the states of a stopped cluster. Unlike running groups, those may lack entries that were committed.

use super::program;
use super::runtime::Runtime;
use super::transaction::{Transaction, status};
use crate::outcome::Replies;
use crate::shared::routes::Routes;
use crate::shared::transactions::Signal;
use bytes::Bytes;
use quorate_core::base::{GroupId, Instant, Latest};
use quorate_core::wire::hop::{Demand, Failure};
use quorate_resp::coordination::{Id, Status, Verb};
use quorate_resp::read;
use quorate_runtime::io::driver::NoDoorbell;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

/// What has become of a transaction.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Settlement {
    /// The transaction has run in all its groups.
    Finished,
    /// The transaction has run in no group.
    Undone,
    /// Some group lacks its part of the transaction.
    Partial,
}

/// Applies a batch to a group. `None` if no state of the group is left.
type Call<'a> = &'a mut dyn FnMut(GroupId, Bytes) -> Option<quorate_core::machine::Replies>;

/// Finishes a transaction if any of its groups has begun to run it, and undoes it otherwise.
pub fn settle_offline(routes: Latest<Routes>, id: Id, groups: Vec<GroupId>, call: Call<'_>) -> Settlement {
    let (runtime, mut now) = (Runtime::new(routes, Signal::new(Arc::new(NoDoorbell))), Instant::ZERO);
    let mut task = std::pin::pin!(settle(&runtime, id, groups));
    loop {
        runtime.begin_turn(now);
        let poll = task.as_mut().poll(&mut Context::from_waker(Waker::noop()));
        let outbox = std::mem::take(&mut runtime.state().outbox);
        if outbox.is_empty() {
            now = runtime.state().wake_at.unwrap_or(now);
        }
        for (group, request, ticket) in outbox {
            let Demand::Write { body, .. } = request else {
                unreachable!("the steps of a transaction are writes")
            };
            let replies = call(group, body.bytes().clone()).ok_or(Failure::NoGroup);
            runtime.answer(ticket, replies.map(|it| Replies { bytes: it.bytes.into(), ends: it.ends }));
        }
        if let Poll::Ready(settlement) = poll {
            return settlement;
        }
    }
}

async fn settle(runtime: &Runtime, id: Id, groups: Vec<GroupId>) -> Settlement {
    let transaction = Transaction::foreign(runtime, id, groups);
    let parts = runtime.ask(transaction.to_all(Verb::Inquire)).await;
    let has_run = |answer| matches!(status(answer), Ok(Status::Running | Status::Committed));
    if !parts.iter().any(has_run) {
        runtime.ask(transaction.to_all(Verb::Abort)).await;
        return Settlement::Undone;
    }
    transaction.set_committed();
    let program = parts[0].as_ref().ok().and_then(|(_, items)| {
        let mut items = &items[..];
        read::item(&mut items).and_then(|_| read::item(&mut items)).map(|program| program.bytes)
    });
    let class = runtime.routes().router.catalog().whole_of(transaction.groups[0].0);
    let mut is_whole = match program.filter(|program| !program.is_empty()).zip(class) {
        Some((program, class)) => program::run(&transaction, &class, program).await.is_some(),
        None => true,
    };
    // The state of the first group may be too old to have ordered a pipeline, or even to have its part.
    runtime.ask(transaction.to_all(Verb::Confirm)).await;
    let order = transaction.order(&mut |_| ()).await.unwrap_or_default();
    let answers = transaction.finish(if order.is_empty() { &id } else { &order }).await;
    is_whole &= answers.iter().all(|it| matches!(status(it), Ok(Status::Ok | Status::Committed)));
    if is_whole { Settlement::Finished } else { Settlement::Partial }
}
