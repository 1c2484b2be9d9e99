//! Runs the commands of a batch, of any number of clients, as one transaction of two rounds.

use super::link::Link;
use super::protocol::{Denial, Request, Share, lock};
use super::split::{self, Atomic, OK, group_of, is_dependent, reach};
use super::{program, search};
use crate::outcome::Outcome;
use crate::replies::order::failure_text;
use bytes::Bytes;
use quorate_core::base::{GroupId, ReadMode, SortedMap};
use quorate_core::catalog::Class;
use quorate_core::wire::hop::Failure;
use quorate_resp::batch::{Command, Frames, encode};
use quorate_resp::coordination::search::names_index;
use quorate_resp::coordination::{Scoped, locks, unnamed};
use quorate_resp::events::PEEK_IDS;
use quorate_resp::{Op, read};

/// A command in a share: its group, and its position there.
type Piece = (GroupId, usize);

enum Plan<'a> {
    Unchanged(Piece),
    Atomic(Box<Atomic<'a>>, Vec<Piece>),
    Watch(Vec<Piece>),
    Denied(Vec<u8>),
}

impl Plan<'_> {
    fn pieces(&self) -> &[Piece] {
        match self {
            Plan::Unchanged(piece) => std::slice::from_ref(piece),
            Plan::Atomic(_, pieces) | Plan::Watch(pieces) => pieces,
            Plan::Denied(_) => &[],
        }
    }
}

fn add<'r>(request: &'r mut Request<'_>, group: GroupId, command: &[u8]) -> (Piece, &'r mut Vec<u64>) {
    let Share { commands, count, locks } = request.shares.entry(group).or_default();
    commands.extend_from_slice(command);
    *count += 1;
    ((group, *count - 1), locks)
}

fn plan<'a>(
    class: &'a Class,
    request: &mut Request<'_>,
    (item, command): &(Scoped<'a>, Command<'a>),
) -> Plan<'a> {
    if command.op == Op::Watch {
        let watch = |(group, tickets, _)| {
            let keys = command.keys().filter(|key| group_of(class, key) == group);
            let args: Vec<&[u8]> = std::iter::once(tickets).chain(keys).collect();
            add(request, group, &[item.scope, &encode(Op::Watch, &args)].concat()).0
        };
        return Plan::Watch(split::watches(command).into_iter().map(watch).collect());
    }
    if let Some((group, false)) = reach(class, &unnamed(*command)) {
        let (piece, needed) = add(request, group, item.bytes);
        locks::of_command(*command, needed);
        return Plan::Unchanged(piece);
    }
    let (atomic, mut pieces) = (Box::new(Atomic::of(class, command)), Vec::new());
    for (group, share) in atomic.shares.iter() {
        let (piece, needed) = add(request, *group, &atomic.exec(*group, item.scope, command.flags));
        needed.extend(&share.locks);
        pieces.push(piece);
    }
    Plan::Atomic(atomic, pieces)
}

/// The replies to a batch.
#[derive(Default)]
struct Made(Vec<u8>, Vec<u32>);

impl Made {
    fn push(&mut self, item: &Scoped<'_>, reply: &[u8]) {
        for reply in &[OK, reply][2 - item.replies()..] {
            self.0.extend_from_slice(reply);
            self.1.push(self.0.len() as u32);
        }
    }
}

/// A group can deny some commands, and then the others try again without them.
pub(super) async fn run(link: &Link, class: &Class, batch: &[u8]) -> Outcome {
    let items: Vec<_> = Scoped::all(batch).filter_map(|item| Some((item, item.frame.command()?))).collect();
    let mut request = Request::default();
    let mut plans: Vec<Plan<'_>> = items.iter().map(|item| plan(class, &mut request, item)).collect();
    let mut replies = Vec::new();
    while !request.shares.is_empty() {
        let denials = match lock(link, &request).await {
            Ok(transaction) => {
                replies = transaction.commit().await;
                break;
            }
            Err(denials) => denials,
        };
        request.shares.clear();
        for (item, old) in items.iter().zip(&mut plans).filter(|(_, old)| !old.pieces().is_empty()) {
            let concerns = |Denial { group, index, .. }: &&Denial| {
                old.pieces().iter().any(|piece| *piece == (*group, index.unwrap_or(piece.1)))
            };
            *old = match denials.iter().find(concerns) {
                Some(denial) => Plan::Denied(split::refusal(item.1.op, &denial.error)),
                None => plan(class, &mut request, item),
            };
        }
    }
    let mut rests: Vec<&[u8]> = vec![&[]; class.partitions as usize];
    let position = |group: &GroupId| (group.0 - class.first_group.0) as usize;
    request
        .shares
        .keys()
        .zip(&replies)
        .for_each(|(group, made)| rests[position(group)] = made.as_deref().unwrap_or_default());
    let (mut made, mut pieces) = (Made::default(), Vec::new());
    for ((item, command), plan) in items.iter().zip(&plans) {
        pieces.clear();
        for (group, _) in plan.pieces() {
            pieces.extend(
                std::iter::from_fn(|| read::reply(&mut rests[position(group)])).nth(item.replies() - 1),
            );
        }
        match plan {
            _ if pieces.len() < plan.pieces().len() => {
                made.push(item, failure_text(Failure::Indeterminate).as_bytes())
            }
            Plan::Denied(error) => made.push(item, error),
            Plan::Atomic(atomic, _) => made.push(item, &split::reply_of(command.op, &atomic.merge(&pieces))),
            Plan::Unchanged(_) | Plan::Watch(_) => {
                made.push(item, pieces.iter().find(|piece| **piece != OK).unwrap_or(&OK))
            }
        }
    }
    Outcome::Replies(made.0.into(), made.1)
}

/// Runs a batch of one command.
pub(super) async fn run_single(link: &Link, class: &Class, batch: &[u8]) -> Outcome {
    let Some((item, command)) =
        Scoped::all(batch).next().and_then(|item| Some((item, item.frame.command()?)))
    else {
        return Outcome::Failed(Failure::NoGroup);
    };
    let reply = if command.op == Op::Peek {
        peek(link, class, &command).await.unwrap_or_else(|why| failure_text(why).into())
    } else if names_index(command.op) {
        search::run(link, class, item.scope, &command).await.unwrap_or_else(|why| failure_text(why).into())
    } else if command.op == Op::Once
        || Frames::new(&split::steps_of(&command)).any(|step| is_dependent(class, &step))
    {
        run_program(link, class, (batch, &unnamed(command))).await
    } else {
        match run(link, class, batch).await {
            Outcome::Replies(replies, _) => replies[(item.replies() - 1) * OK.len()..].to_vec(),
            failed => return failed,
        }
    };
    // A blocked client tries again after a failure, and a watch must know of one.
    let failures =
        [Failure::Indeterminate, Failure::NoLeader, Failure::Overloaded, Failure::Behind, Failure::Draining];
    if let Some(why) = failures.into_iter().find(|why| failure_text(*why).as_bytes() == reply) {
        return Outcome::Failed(why);
    }
    let mut made = Made::default();
    made.push(&item, &reply);
    Outcome::Replies(made.0.into(), made.1)
}

async fn run_program(link: &Link, class: &Class, (program, command): (&[u8], &Command<'_>)) -> Vec<u8> {
    let mut shares = Atomic::of(class, command).shares;
    shares.values_mut().for_each(|share| share.commands = Vec::new());
    let transaction = match lock(link, &Request { shares, program, is_barrier: false }).await {
        Ok(transaction) => transaction,
        Err(denials) => return denials[0].error.to_vec(),
    };
    let Some(reply) = program::run(&transaction, class, program).await else {
        return failure_text(Failure::Indeterminate).into();
    };
    transaction.commit().await;
    reply
}

/// Asks for a blocked client whether an attempt is worth it. That needs no locks.
async fn peek(link: &Link, class: &Class, command: &Command<'_>) -> Result<Vec<u8>, Failure> {
    let (args, mut batches) = (Vec::from_iter(command.args()), SortedMap::<GroupId, Vec<u8>>::new());
    let [question, subject, keys @ ..] = &args[..] else { return Err(Failure::NoGroup) };
    for key in keys {
        batches.entry(group_of(class, key)).or_default().extend(encode(Op::Peek, &[question, subject, key]));
    }
    let groups = Vec::from_iter(batches.keys().copied());
    let results = link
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
