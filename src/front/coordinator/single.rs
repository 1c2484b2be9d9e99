//! Runs a batch of one command across partitions, which may need several rounds under its locks. It also runs
//! the *barrier* of a backup: a read in every partition while no transaction is partly applied.

use super::batch::{self, push_reply};
use super::locking::{Request, Tries};
use super::runtime::Runtime;
use super::split::{self, Atomic, OK, group_of, needs_program};
use super::{Job, listing, program, search};
use crate::outcome::Outcome;
use crate::replies::order::failure_text;
use bytes::Bytes;
use quorate_catalog::Class;
use quorate_core::base::{GroupId, ReadMode, SortedMap, level};
use quorate_core::wire::hop::Failure;
use quorate_resp::batch::{Command, encode};
use quorate_resp::coordination::search::names_index;
use quorate_resp::coordination::{PartKind, Scoped, balance, unnamed};
use quorate_resp::events::PEEK_IDS;
use quorate_resp::{Op, read};

pub(super) async fn run(job: &Job, class: &Class, batch: &[u8]) -> Outcome {
    let Some((item, command)) =
        Scoped::all(batch).next().and_then(|item| Some((item, item.frame.command()?)))
    else {
        return Outcome::Failed(Failure::NoGroup);
    };
    let runtime = &job.runtime;
    let reply = if command.op == Op::Peek {
        peek(runtime, class, &command).await.unwrap_or_else(|why| failure_text(why).into())
    } else if names_index(command.op) {
        search::run(job, class, item.scope, &command).await.unwrap_or_else(|why| failure_text(why).into())
    } else if balance::can_report(command.op) {
        listing::run(job, class, command.op, item.bytes).await
    } else if command.op == Op::Once || needs_program(class, &split::steps_of(&command)) {
        run_program(job, class, (batch, &unnamed(command))).await
    } else {
        match batch::run(job, class, batch, None).await {
            Outcome::Replies(replies, _) => replies[(item.replies() - 1) * OK.len()..].to_vec(),
            failed => return failed,
        }
    };
    // Report these as failures of the batch: a blocked client tries again after a failure, and a `WATCH` must
    // learn of one.
    let failures =
        [Failure::Indeterminate, Failure::NoLeader, Failure::Overloaded, Failure::Behind, Failure::Draining];
    if let Some(why) = failures.into_iter().find(|why| failure_text(*why).as_bytes() == reply) {
        return Outcome::Failed(why);
    }
    let (mut bytes, mut ends) = (Vec::new(), Vec::new());
    push_reply((&mut bytes, &mut ends), !item.scope.is_empty(), &reply);
    Outcome::Replies(bytes.into(), ends)
}

/// Runs a command as a program of numbered steps (see `program`): gets its locks, runs the steps and commits.
/// It tries again if the transaction was aborted before anything ran.
async fn run_program(job: &Job, class: &Class, (program, command): (&[u8], &Command<'_>)) -> Vec<u8> {
    let mut shares = Atomic::of(class, command).shares;
    shares.values_mut().for_each(|share| share.commands = Vec::new());
    let routes = job.runtime.routes();
    let can_undo = |group| routes.groups.get(group).is_some_and(|it| level::V6 <= it.level.get());
    let program = &program::encode(program, !command.op.is_read() && shares.keys().all(can_undo));
    let (request, mut tries) = (Request { shares, program, kind: PartKind::Exclusive }, Tries::new(job));
    loop {
        let transaction = match tries.lock_whole(&request).await {
            Ok(transaction) => transaction,
            Err(error) => return error.to_vec(),
        };
        if let Some(reply) = program::run(&transaction, class, program).await {
            transaction.commit(&mut |_| job.delay()).await;
            return reply;
        }
        if !transaction.abort_if_unrun() {
            return failure_text(Failure::Indeterminate).into();
        }
        tries.count_timeout();
        tries.pause(&Request::default()).await;
    }
}

/// Runs a read in every partition while no transaction is partly applied. Fails with `Indeterminate` if the
/// reads may have run without that guarantee.
pub(super) async fn barrier(job: &Job, class: &Class, read: Bytes) -> Outcome {
    let Ok(barrier) = Tries::new(job).lock_whole(&Request::barrier(class)).await else {
        return Outcome::Failed(Failure::NoLeader);
    };
    // If a class is spread so that no node has every partition, the read goes through the log, so that the
    // other members see it too.
    let mode = (!job.runtime.routes().router.catalog().is_spread(class)).then_some(ReadMode::Linearizable);
    let reads = job.runtime.call(class.groups().map(|group| (group, read.clone())).collect(), mode).await;
    match listing::release(barrier).await && reads.iter().all(Result::is_ok) {
        true => Outcome::Replies(Bytes::new(), Vec::new()),
        false => Outcome::Failed(Failure::Indeterminate),
    }
}

/// Asks the partitions, on behalf of a blocked client, whether another attempt could succeed. That needs no
/// locks.
async fn peek(runtime: &Runtime, class: &Class, command: &Command<'_>) -> Result<Vec<u8>, Failure> {
    let (args, mut batches) = (Vec::from_iter(command.args()), SortedMap::<GroupId, Vec<u8>>::new());
    let [question, subject, keys @ ..] = &args[..] else { return Err(Failure::NoGroup) };
    for key in keys {
        batches.entry(group_of(class, key)).or_default().extend(encode(Op::Peek, &[question, subject, key]));
    }
    let groups = Vec::from_iter(batches.keys().copied());
    let results = runtime
        .call(
            batches.into_iter().map(|(group, batch)| (group, batch.into())).collect(),
            Some(ReadMode::Linearizable),
        )
        .await;
    let replies: Vec<Bytes> =
        results.into_iter().map(|result| Ok(result?.bytes)).collect::<Result<_, _>>()?;
    let (mut rests, mut ids, mut unread) =
        (Vec::from_iter(replies.iter().map(|bytes| &bytes[..])), Vec::new(), None);
    for key in keys {
        match read::reply(&mut rests[groups.partition_point(|group| *group < group_of(class, key))])
            .unwrap_or_default()
        {
            b":0\r\n" => {}
            [b'+', id @ .., _, _] if *question == PEEK_IDS => ids.push(id),
            [b'+', has_unread, id @ .., _, _] => {
                unread = unread.max(Some(*has_unread));
                ids.push(id);
            }
            other => return Ok(other.to_vec()),
        }
    }
    Ok(if ids.is_empty() {
        b":0\r\n".to_vec()
    } else {
        [b"+", unread.as_slice(), &ids.join(&b' '), b"\r\n"].concat()
    })
}
